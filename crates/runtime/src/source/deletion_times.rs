//! Gives the retractions of a keyed table the event times at which their rows end, for temporal joins (ADR 41).
//!
//! A deletion time depends only on the split's records, not on batch or epoch boundaries.

use arrow::array::TimestampMicrosecondArray;
use highwater_core::batch::changes::weights;
use highwater_core::batch::{Batch, batch_of, select_rows, with_types};
use highwater_core::error::Result;
use highwater_core::time::Watermark;
use highwater_operator::event_time::{event_times, timestamps};
use highwater_plan::TimeAttribute;
use std::sync::Arc;

/// `changes`, in which the old row of an update has the time of the new one. A deletion has its own time, or the watermark of its split
/// if that is later. `mark` is that watermark before the first row, and `records` has the record of each row.
pub(super) fn time_deletions(
    changes: Batch,
    time: &TimeAttribute,
    records: &[usize],
    mark: Watermark,
) -> Result<Batch> {
    let weights = weights(&changes);
    if weights.iter().all(|weight| *weight > 0) {
        return Ok(changes);
    }
    let mut times: Vec<Option<i64>> = timestamps(changes.column(time.column))?.iter().collect();
    let raises_mark = |row: &u32| time.follows_rows && weights[*row as usize] > 0 && times[*row as usize].is_some();
    let raising: Vec<u32> = (0..changes.num_rows() as u32).filter(raises_mark).collect();
    let marks = event_times(&time.watermark.evaluate(&select_rows(&changes, raising.clone())?)?)?;
    let mut marks = raising.into_iter().zip(marks.iter().copied()).peekable();
    let mut mark = (!mark.is_none()).then(|| mark.micros());
    for row in (0..times.len()).filter(|row| weights[*row] < 0) {
        while let Some((_, raised)) = marks.next_if(|(earlier, _)| (*earlier as usize) < row) {
            mark = mark.max(Some(raised));
        }
        let is_update = records.get(row + 1) == Some(&records[row]);
        times[row] = if is_update { times[row + 1] } else { times[row].max(mark) };
    }
    let mut columns = changes.columns().to_vec();
    columns[time.column] = Arc::new(TimestampMicrosecondArray::from(times));
    batch_of(changes.schema(), with_types(&columns, changes.schema_ref())?, changes.num_rows())
}
