//! Append-only deduplication: `row_number() OVER (PARTITION BY key ORDER BY PROCTIME()) <= n`, or `= 1` by event time.

use crate::{SortColumn, Ttl};

/// The rows of each key that come first. Later rows cannot displace them, so the output is append-only.
///
/// Columns are indexes into the input. All of them stay, and the row's number is added as the last one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EarliestStep {
    /// The columns of PARTITION BY. If empty, all rows have the same key.
    pub keys: Vec<usize>,
    /// The sort order within an epoch. Rows that are equal in it are ordered by all their columns.
    pub order: Vec<SortColumn>,
    /// Row limit for each key.
    pub limit: usize,
    /// The event-time column, if a row waits until the watermark has passed it. Then the limit is 1.
    pub time: Option<usize>,
    /// `state_ttl`: a key expires this long after the event time of its first row. Mutually exclusive with `time`.
    pub ttl: Option<Ttl>,
    /// The event-time column, if the column of `ttl` is shifted to give each row a time to live of its own.
    pub unshifted_time: Option<usize>,
}

impl EarliestStep {
    /// A step for rows that come in order, and whose keys do not expire by event time.
    pub fn new(keys: Vec<usize>, order: Vec<SortColumn>, limit: usize) -> Self {
        EarliestStep { keys, order, limit, time: None, ttl: None, unshifted_time: None }
    }
}
