//! Reads the column of event times.

use arrow::array::{ArrayRef, AsArray, TimestampMicrosecondArray};
use arrow::compute::cast;
use arrow::datatypes::TimestampMicrosecondType;
use highwater_core::error::{Error, Result};
use highwater_core::time::Micros;

/// The event times in a column. A NULL is an error: a source refuses rows without event time.
pub fn event_times(column: &ArrayRef) -> Result<arrow::buffer::ScalarBuffer<Micros>> {
    if column.null_count() > 0 {
        return Err(Error::data("a row has no event time (NULL), so it lies in no window"));
    }
    Ok(timestamps(column)?.values().clone())
}

/// The timestamps in a column, which may be NULL.
pub fn timestamps(column: &ArrayRef) -> Result<TimestampMicrosecondArray> {
    match column.as_primitive_opt::<TimestampMicrosecondType>() {
        Some(times) => Ok(times.clone()),
        None => {
            let times =
                cast(column, &highwater_core::batch::event_time_type()).map_err(highwater_core::batch::from_arrow)?;
            Ok(times.as_primitive::<TimestampMicrosecondType>().clone())
        }
    }
}
