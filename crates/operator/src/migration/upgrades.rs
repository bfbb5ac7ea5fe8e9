//! Converts the tables that an older version of an operator has stored. This happens before their columns are mapped.

use highwater_core::error::Result;
use highwater_core::state::Delta;
use highwater_plan::state::StateDescriptor;

/// Converts a delta to the next version of its operator. It keeps the columns of the stored descriptor in their places, and each row
/// in its key group. A spilled state comes as many deltas, each with all rows of some keys.
type Convert = fn(&StateDescriptor, Delta) -> Result<Delta>;

/// The name of a kind of state, the version that is converted, and the conversion.
type Upgrade = (&'static str, u32, Convert);

/// All upgrades, in ascending order of versions. A new version that restores the tables of its predecessor needs no entry.
pub(super) const ALL: &[Upgrade] = &[];

/// Applies those of `upgrades` to `delta` that follow the version which has `stored` it.
pub(super) fn upgrade(upgrades: &[Upgrade], stored: &StateDescriptor, delta: Delta) -> Result<Delta> {
    let mut due = upgrades.iter().filter(|(kind, version, _)| *kind == stored.kind && *version >= stored.version);
    due.try_fold(delta, |delta, (.., convert)| convert(stored, delta))
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::datatypes::Schema;
    use highwater_core::batch::Batch;
    use highwater_core::state::Table;

    fn add_table<const NAME: char>(_: &StateDescriptor, mut delta: Delta) -> Result<Delta> {
        delta.push(Table::new(&NAME.to_string(), Batch::new_empty(Schema::empty().into()), Vec::new()));
        Ok(delta)
    }

    #[test]
    fn upgrades_run_in_order_from_the_stored_version() {
        let upgrades: [Upgrade; 4] = [
            ("top", 1, add_table::<'a'>),
            ("top", 2, add_table::<'b'>),
            ("join", 2, add_table::<'c'>),
            ("top", 3, add_table::<'d'>),
        ];
        let stored = StateDescriptor { kind: "top".into(), version: 2, ..StateDescriptor::default() };
        let tables = upgrade(&upgrades, &stored, Delta::new()).unwrap();
        assert_eq!(tables.into_iter().map(|table| table.name).collect::<String>(), "bd");
    }
}
