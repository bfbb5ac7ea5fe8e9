//! Incremental checkpoints of a temporal join.
//!
//! A delta holds the newly buffered probe rows, and the full version list of each changed key. If the join retains old versions, these
//! lists grow with time, so a key that was only appended to writes just its new versions.

use super::versions::{Key, Version};
use super::{Keys, TemporalJoin};
use crate::event_time::event_times;
use crate::rows::waiting::pending_rows;
use arrow::array::TimestampMicrosecondArray;
use arrow::datatypes::{Field, Fields, Schema, SchemaRef};
use highwater_core::batch::{Batch, batch_of, event_time_type, from_arrow};
use highwater_core::error::Result;
use highwater_core::state::{Delta, Table};
use highwater_core::time::Micros;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The table of the rows that wait for the watermark.
pub const WAITING: &str = highwater_plan::state::tables::WAITING;
/// The table with all versions of some keys. They replace the earlier ones.
pub const VERSIONS: &str = "versions";
/// The table of new versions, which a restore appends to the lists of their keys.
const APPENDED: &str = "appended versions";
/// The table of keys without versions.
pub(crate) const DELETED: &str = highwater_plan::state::tables::DELETED;

/// Name of the last column of [`VERSIONS`] in a join that reads tombstones or changing rows.
pub const DELETED_AT: &str = "__deleted_at";

/// The changes since the last delta.
#[derive(Default)]
pub(super) struct Unsaved {
    pub rows: Vec<Batch>,
    /// The keys whose whole version lists the next delta rewrites.
    pub dirty_keys: BTreeSet<Key>,
    /// Maps each key that was appended to, to the event time of its first unsaved version.
    pub appended: BTreeMap<Key, Micros>,
}

/// The columns of `versions`, and [`DELETED_AT`].
pub(crate) fn with_deleted_at(versions: &Schema) -> SchemaRef {
    let deleted_at = Arc::new(Field::new(DELETED_AT, event_time_type(), false));
    Arc::new(Schema::new(versions.fields().iter().cloned().chain([deleted_at]).collect::<Fields>()))
}

impl TemporalJoin {
    pub(super) fn take_delta(&mut self) -> Result<Delta> {
        let Unsaved { rows, dirty_keys, appended } = self.unsaved.as_mut().map(std::mem::take).unwrap_or_default();
        let waiting = pending_rows(&rows, self.mark.micros(), self.due_column())?;
        let mut delta = self.delta_of(&waiting, &dirty_keys)?;
        let appended = appended.iter().filter(|(key, _)| !dirty_keys.contains(*key));
        let appended = Vec::from_iter(appended.flat_map(|(key, time)| self.versions.since(key, *time)).copied());
        delta.extend(self.table_of(APPENDED, &appended)?);
        Ok(delta)
    }

    pub(super) fn take_snapshot(&mut self) -> Result<Delta> {
        let waiting = std::mem::take(&mut self.waiting).into_batches();
        self.delta_of(&waiting, &self.versions.keys.keys().cloned().collect())
    }

    pub(super) fn apply_delta(&mut self, saved: Delta) -> Result<()> {
        let (deleted, mut versions) = (self.key_schema()?, Vec::new());
        for table in saved {
            match table.name.as_str() {
                DELETED => {
                    let rows = table.into_rows(DELETED, &deleted)?;
                    self.remove_keys(&Keys::new(&self.keys, rows.columns())?, rows.num_rows())?;
                }
                VERSIONS => {
                    let rows = table.into_rows(VERSIONS, &self.stored_versions)?;
                    self.remove_keys(&self.keys_of(&rows, 1)?, rows.num_rows())?;
                    versions.push(rows);
                }
                APPENDED => versions.push(table.into_rows(APPENDED, &self.stored_versions)?),
                _ => self.waiting.arrived.push(table.into_rows(WAITING, &self.inputs[0])?),
            }
        }
        // insert after all removals, as the versions of a key may be spread over several tables
        versions.iter().try_for_each(|rows| self.restore_versions(rows))
    }

    fn remove_keys(&mut self, keys: &Keys, rows: usize) -> Result<()> {
        (0..rows as u32).filter_map(|row| keys.get(row)).try_for_each(|key| self.versions.remove(key))
    }

    fn restore_versions(&mut self, rows: &Batch) -> Result<()> {
        let (keys, times) = (self.keys_of(rows, 1)?, event_times(rows.column(self.as_of.times[1]))?);
        let (columns, deletions) = rows.columns().split_at(self.inputs[1].fields().len());
        let deletions = deletions.first().map(event_times).transpose()?;
        let mut numbers = Vec::with_capacity(rows.num_rows());
        for (row, time) in (0..).zip(times.iter()) {
            let key: Key = keys.get(row).unwrap_or_default().into();
            numbers.push(self.versions.number(&key, *time));
            if let Some(deletions) = &deletions {
                self.versions.restore_deletion(&key, *time, deletions[row as usize]);
            }
        }
        self.versions.rows.put(numbers, columns.to_vec())
    }

    /// Makes a delta of `waiting` rows and the versions of `keys`; keys without versions are listed as deleted.
    fn delta_of(&self, waiting: &[Batch], keys: &BTreeSet<Key>) -> Result<Delta> {
        let (mut deleted, mut kept) = (Vec::new(), Vec::new());
        for key in keys {
            match self.versions.of(key) {
                Some(versions) => kept.extend_from_slice(versions),
                None => deleted.push(key),
            }
        }
        let mut delta = Delta::new();
        if !deleted.is_empty() {
            let schema = self.key_schema()?;
            let rows =
                batch_of(Arc::clone(&schema), self.keys.decode(deleted.iter().map(|key| &***key))?, deleted.len())?;
            delta.push(Table::new(DELETED, rows, (0..schema.fields().len()).collect()));
        }
        delta.extend(self.table_of(VERSIONS, &kept)?);
        delta.extend(Table::of_batches(WAITING, &self.inputs[0], waiting, self.route(0))?);
        Ok(delta)
    }

    fn table_of(&self, name: &str, versions: &[Version]) -> Result<Option<Table>> {
        if versions.is_empty() {
            return Ok(None);
        }
        let mut columns = self.versions.rows.get(versions.iter().map(|version| version.number as usize))?;
        if columns.len() < self.stored_versions.fields().len() {
            let times = versions.iter().map(|version| version.deleted_at);
            columns.push(Arc::new(TimestampMicrosecondArray::from_iter_values(times)));
        }
        let rows = batch_of(Arc::clone(&self.stored_versions), columns, versions.len())?;
        Ok(Some(Table::new(name, rows, self.route(1))))
    }

    fn key_schema(&self) -> Result<SchemaRef> {
        self.inputs[1].project(&self.spec.sides[1].keys).map(Arc::new).map_err(from_arrow)
    }

    fn route(&self, side: usize) -> Vec<usize> {
        self.spec.route(side).key().to_vec()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::{ArrayRef, AsArray, Int64Array};
    use arrow::datatypes::Int64Type;
    use highwater_core::time::Watermark;
    use highwater_plan::operator::{MultiInputOperator, Output};
    use highwater_plan::{AsOf, JoinKind, JoinScope, JoinSide, JoinStep};
    use rand::prelude::*;

    /// Changes of versions, each as its key, time, value and weight.
    fn batch(changes: &[[i64; 4]]) -> Batch {
        let values = |column: usize| changes.iter().map(move |change| change[column]);
        let numbers = |column: usize| Arc::new(values(column).collect::<Int64Array>()) as ArrayRef;
        let times = TimestampMicrosecondArray::from_iter_values(values(1)).with_data_type(event_time_type());
        let columns = [numbers(0), Arc::new(times), numbers(2), numbers(3)];
        let named = ["key", "time", "value", "weight"].into_iter().zip(columns);
        Batch::try_from_iter_with_nullable(named.map(|(name, column)| (name, column, false))).unwrap()
    }

    fn operator(history: Micros, ttl: Option<Micros>) -> TemporalJoin {
        let (as_of, schema) = (AsOf { times: [1, 1], before: false, changes: true }, batch(&[]).schema());
        let sides = [0, 1].map(|_| JoinSide { keys: vec![0], output: Vec::new() });
        let scope = JoinScope::AsOf(as_of);
        let spec = Arc::new(JoinStep { kind: JoinKind::Left, scope, sides, condition: None, nulls_equal: false });
        let join = TemporalJoin::new(spec, as_of, [Arc::clone(&schema), Arc::clone(&schema)], schema).unwrap();
        let mut join = join.with_ttl(ttl).with_changing_rows(None, history).unwrap();
        join.track();
        join
    }

    fn run_epoch(join: &mut TemporalJoin, changes: &[[i64; 4]], mark: Micros) -> Delta {
        let out = &mut Output::default();
        join.on_batch(1, batch(changes), out).unwrap();
        join.on_epoch(0, Watermark::at(mark), out).unwrap();
        while join.emit_next(out).unwrap() {}
        join.delta().unwrap()
    }

    fn value_at(join: &TemporalJoin, key: i64, time: Micros) -> Option<i64> {
        let keys = join.keys_of(&batch(&[[key, 0, 0, 0]]), 1).unwrap();
        let number = join.versions.at(keys.get(0)?, time, false)?;
        Some(join.versions.rows.get([number as usize].into_iter()).unwrap()[2].as_primitive::<Int64Type>().value(0))
    }

    #[test]
    fn a_delta_does_not_grow_with_the_history() {
        let mut join = operator(Micros::MAX, None);
        for time in 0..100 {
            let delta = run_epoch(&mut join, &[[1, time, time, 1]], time);
            assert_eq!(delta.iter().map(|table| table.rows.num_rows()).sum::<usize>(), 1);
        }
        assert!((0..100).all(|time| value_at(&join, 1, time) == Some(time)));
    }

    #[test]
    fn a_row_that_is_inserted_again_is_not_hidden_by_its_deleted_version() {
        let mut join = operator(Micros::MAX, None);
        run_epoch(&mut join, &[[1, 10, 7, 1]], 10);
        run_epoch(&mut join, &[[1, 10, 7, -1]], 20);
        assert_eq!([15, 25].map(|time| value_at(&join, 1, time)), [Some(7), None]);
        run_epoch(&mut join, &[[1, 10, 7, 1]], 30);
        assert_eq!(value_at(&join, 1, 35), Some(7));
    }

    #[test]
    fn deltas_restore_the_same_history() {
        for seed in 0..300 {
            let mut random = StdRng::seed_from_u64(seed);
            let (history, ttl) = *[(Micros::MAX, None), (6, None), (6, Some(6))].choose(&mut random).unwrap();
            let (mut join, mut restored) = (operator(history, ttl), operator(history, ttl));
            let (mut present, mut mark) = ([None; 2], 0);
            for value in 0..20 {
                let key = random.random_range(0..2);
                let new = random.random_bool(0.8).then(|| (mark + random.random_range(-3..5), value));
                let old = std::mem::replace(&mut present[key as usize], new);
                let change = |(row, weight): (Option<(Micros, i64)>, i64)| row.map(|row| [key, row.0, row.1, weight]);
                mark += random.random_range(0..4);
                let changes = Vec::from_iter([(old, -1), (new, 1)].into_iter().filter_map(change));
                restored.restore(run_epoch(&mut join, &changes, mark)).unwrap();
            }
            restored.restored(Watermark::at(mark)).unwrap();
            for (key, time) in (0..2).flat_map(|key| (-3..mark + 5).map(move |time| (key, time))) {
                assert_eq!(value_at(&restored, key, time), value_at(&join, key, time), "seed {seed}: {key} at {time}");
            }
        }
    }
}
