//! Window functions over event time: `sum(x) OVER (PARTITION BY k ORDER BY ts …)`, where no frame goes beyond the current row.

use crate::SortColumn;
use crate::expr::OverCall;
use highwater_core::time::Micros;

/// Emits each row when the watermark has passed it, with the final results of window functions.
///
/// Columns are indexes into the input. All of them stay, and one for each function is added.
#[derive(Debug, Clone)]
pub struct OverTimeStep {
    /// The columns of PARTITION BY. If empty, all rows have the same key.
    pub keys: Vec<usize>,
    /// The columns of ORDER BY, the event time first.
    pub order: Vec<SortColumn>,
    /// The functions. Without any, the step only sorts by event time.
    pub calls: Vec<OverCall>,
    /// The past rows that are kept for each key.
    pub past: Past,
}

impl OverTimeStep {
    /// The event-time column.
    pub fn time(&self) -> usize {
        self.order[0].column
    }
}

/// The past rows of a key that the frames of later rows may contain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Past {
    /// The last n rows.
    Rows(usize),
    /// The rows whose event time is at most this much earlier, in microseconds.
    Time(Micros),
    /// All past rows that a time to live of this many microseconds has not removed yet.
    Ttl(Micros),
    /// All past rows.
    All,
}
