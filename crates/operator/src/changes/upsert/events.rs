//! The changelog of a table with the [event column](highwater_plan::events): all changes of an epoch, in the order of the database's log.

use super::{EpochKeys, Upsert};
use crate::rows::equality::RowEquality;
use arrow::array::{ArrayRef, Int64Array};
use arrow::compute::interleave;
use highwater_core::batch::changes::weights;
use highwater_core::batch::{BATCH_ROWS, Batch, batch_of, from_arrow, with_weight};
use highwater_core::error::Result;
use highwater_plan::events::Operation;
use highwater_plan::operator::Output;
use std::sync::Arc;

/// A row of the epoch or a kept one, as `interleave` takes it.
type Place = (usize, usize);
const OF_EPOCH: usize = 0;
const KEPT: usize = 1;

impl Upsert {
    /// Emits the change that each of `rows` makes. `kept` has the rows that its `keys` had before the epoch, and `event` is the event column.
    pub(super) fn emit_every_change(
        &self,
        rows: &Batch,
        keys: &EpochKeys,
        kept: &[ArrayRef],
        event: usize,
        out: &mut Output,
    ) -> Result<()> {
        // only positions follow the event column
        let equality = RowEquality::new(kept, &rows.columns()[..event])?;
        let is_read_again = |old: Place, row: usize| {
            old.0 == KEPT
                && Operation::Read.is_at(rows.column(event), row)
                && equality.are_equal(old.1 as u32, row as u32)
        };
        let has_positions = event + 1 < self.schema.fields().len();
        let replaced = self.replaced_rows(rows, keys);
        // both rows of an update stay in one batch
        for start in (0..rows.num_rows()).step_by(BATCH_ROWS / 2) {
            let mut values = Vec::new();
            let mut events = Vec::new();
            let mut signs: Vec<i64> = Vec::new();
            for (row, (old, weight)) in replaced.iter().zip(weights(rows)).enumerate().skip(start).take(BATCH_ROWS / 2)
            {
                let adds = *weight > 0;
                if let Some(old) = *old {
                    if adds && !has_positions && is_read_again(old, row) {
                        continue;
                    }
                    values.push(old);
                    events.push(if adds { old } else { (OF_EPOCH, row) });
                    signs.push(-1);
                }
                if adds {
                    values.push((OF_EPOCH, row));
                    events.push((OF_EPOCH, row));
                    signs.push(1);
                }
            }
            if values.is_empty() {
                continue;
            }
            let gather = |column: usize| {
                let of_epoch = rows.column(column);
                let arrays = [of_epoch.as_ref(), kept.get(column).unwrap_or(of_epoch).as_ref()];
                interleave(&arrays, if column == event { &events } else { &values }).map_err(from_arrow)
            };
            let mut columns = (0..self.schema.fields().len()).map(gather).collect::<Result<Vec<_>>>()?;
            columns.push(Arc::new(Int64Array::from(signs)));
            out.push(batch_of(with_weight(&self.schema), columns, values.len())?);
        }
        Ok(())
    }

    /// For each of `rows`, the row that its key has just before it.
    fn replaced_rows(&self, rows: &Batch, keys: &EpochKeys) -> Vec<Option<Place>> {
        let weights = weights(rows);
        let if_added = |row: u32| (weights[row as usize] > 0).then_some((OF_EPOCH, row as usize));
        let mut replaced: Vec<_> = keys.previous.iter().map(|previous| previous.and_then(if_added)).collect();
        let with_rows = keys.newest.iter().filter(|(_, key)| self.keys.slots[*key as usize].has_row);
        for (place, &(mut first, _)) in with_rows.enumerate() {
            while let Some(previous) = keys.previous[first as usize] {
                first = previous;
            }
            replaced[first as usize] = Some((KEPT, place));
        }
        replaced
    }
}
