//! The newest rows that each sink was given, in memory only.

use super::Metrics;
use arrow::datatypes::SchemaRef;
use highwater_core::batch::Batch;
use highwater_core::error::poison::lock;
use highwater_core::time::Micros;
use std::collections::VecDeque;
use std::sync::Mutex;

/// Number of rows that are kept of a sink.
pub const NEWEST_ROWS_MAX: usize = 20;

/// The tail of a sink's input on one worker: zero-copy slices with their arrival times, oldest first.
#[derive(Debug, Default)]
pub(crate) struct NewestRows(Mutex<VecDeque<(Micros, Batch)>>);

impl NewestRows {
    /// Adds `rows` at wall clock time `now`, and drops the batches that are not needed for the newest rows.
    pub fn add(&self, rows: &Batch, now: Micros) {
        let count = rows.num_rows().min(NEWEST_ROWS_MAX);
        if count == 0 {
            return;
        }
        let mut batches = lock(&self.0);
        batches.push_back((now, rows.slice(rows.num_rows() - count, count)));
        while batches.iter().skip(1).map(|(_, rows)| rows.num_rows()).sum::<usize>() >= NEWEST_ROWS_MAX {
            batches.pop_front();
        }
    }
}

/// The newest rows of a sink in one process.
#[derive(Debug)]
pub struct SinkRows {
    /// The table's name.
    pub table: String,
    /// The table's columns. Batches of a changelog have the weight as a further column.
    pub schema: SchemaRef,
    /// Batches with their arrival times, ordered within each worker only.
    pub batches: Vec<(Micros, Batch)>,
}

impl Metrics {
    /// The newest rows of each sink, in the plan's order.
    pub fn newest_rows(&self) -> Vec<SinkRows> {
        let sinks = self.steps.iter().filter_map(|step| {
            let (table, schema) = step.written.clone()?;
            let batches = step.counters().flat_map(|(_, cells)| lock(&cells.newest_rows.0).clone()).collect();
            Some(SinkRows { table, schema, batches })
        });
        sinks.collect()
    }
}
