//! Deduplication by event time: the first row of a key is emitted once, when the watermark has passed it.
//!
//! A duplicate is dropped on arrival, or with the emission of its key. If it waited for the watermark, it could outlive a key that is
//! [forgotten](crate::forgetting), and pass as a first row.
//!
//! State: the emitted keys, and the waiting rows of all others. A delta has the new ones of both.

use super::earliest::Earliest;
use crate::event_time::event_times;
use crate::rows::waiting::{TrackedWaiting, earlier_by, without_late_rows};
use arrow::datatypes::{Schema, SchemaRef};
use highwater_core::batch::{Batch, batch_of};
use highwater_core::error::Result;
use highwater_core::state::{Delta, Table};
use highwater_core::time::{Epoch, Micros, Watermark};
use highwater_plan::operator::{Operator, Output};
use highwater_plan::{EarliestStep, Position};
use std::sync::Arc;

/// Name of the state table with the waiting rows.
pub const WAITING: &str = highwater_plan::state::tables::WAITING;

/// The operator. Its output has the columns of its input, the [`Position`] of the row if the schema has a column for it, and the row number.
pub struct EarliestByTime {
    input: SchemaRef,
    /// The columns of the output without the row number.
    unnumbered: SchemaRef,
    keys: Vec<usize>,
    /// The event-time column.
    time: usize,
    first: Earliest,
    /// The rows that wait. Those of emitted keys are removed lazily.
    waiting: TrackedWaiting,
    /// The watermark of the last complete epoch.
    mark: Watermark,
    grace: Micros,
    late_rows: u64,
}

impl EarliestByTime {
    /// Makes the operator for rows with the columns of `input`, whose event time is in column `time`.
    pub fn new(spec: &EarliestStep, time: usize, input: SchemaRef, output: SchemaRef) -> Result<Self> {
        let unnumbered = Arc::new(Schema::new(&output.fields()[..output.fields().len() - 1]));
        Ok(EarliestByTime {
            first: Earliest::new(spec, Arc::clone(&unnumbered), output)?,
            input,
            unnumbered,
            keys: spec.keys.clone(),
            time,
            waiting: TrackedWaiting::default(),
            mark: Watermark::NONE,
            grace: 0,
            late_rows: 0,
        })
    }

    /// Accepts rows that are up to `grace` microseconds behind the watermark: see [`Step::grace`](highwater_plan::Step::grace).
    pub fn with_grace(self, grace: Micros) -> Self {
        Self { grace, ..self }
    }

    fn with_positions(&self, rows: &Batch) -> Result<Batch> {
        let mut columns = rows.columns().to_vec();
        if columns.len() < self.unnumbered.fields().len() {
            columns.push(Position::of_peers(event_times(rows.column(self.time))?.chunks(1)));
        }
        batch_of(Arc::clone(&self.unnumbered), columns, rows.num_rows())
    }

    /// The rows of `batches` whose keys are not emitted.
    fn candidates(&mut self, batches: &[Batch]) -> Result<Vec<Batch>> {
        batches.iter().map(|rows| self.first.without_duplicates(rows)).collect()
    }

    fn table(&mut self, batches: &[Batch]) -> Result<Option<Table>> {
        let candidates = self.candidates(batches)?;
        Table::of_batches(WAITING, &self.input, &candidates, self.keys.clone())
    }
}

impl Operator for EarliestByTime {
    fn on_batch(&mut self, batch: Batch, _: &mut Output) -> Result<()> {
        let (timely, late_rows) = without_late_rows(&batch, earlier_by(self.mark, self.grace), self.time)?;
        self.late_rows += late_rows;
        self.waiting.push(self.first.without_duplicates(&timely)?);
        Ok(())
    }

    fn on_epoch(&mut self, epoch: Epoch, mark: Watermark, out: &mut Output) -> Result<()> {
        self.mark = mark;
        while let Some(due) = self.waiting.take_due(mark, self.time, &self.input)? {
            self.first.on_batch(self.with_positions(&due.rows)?, out)?;
            self.first.on_epoch(epoch, due.mark, out)?;
        }
        self.first.on_epoch(epoch, mark, out)
    }

    fn take_late_rows(&mut self) -> u64 {
        std::mem::take(&mut self.late_rows)
    }

    fn track(&mut self) {
        self.first.track();
        self.waiting.track();
    }

    fn delta(&mut self) -> Result<Delta> {
        let unsaved = self.waiting.delta();
        Ok(self.table(&unsaved)?.into_iter().chain(self.first.delta()?).collect())
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        for table in saved {
            if table.name == WAITING {
                self.waiting.restore(table.into_rows(WAITING, &self.input)?);
            } else {
                self.first.restore(vec![table])?;
            }
        }
        Ok(())
    }

    fn restored(&mut self, mark: Watermark) -> Result<()> {
        self.mark = mark;
        let restored = self.waiting.take_all();
        self.candidates(&restored)?.into_iter().for_each(|rows| self.waiting.restore(rows));
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        let waiting = self.waiting.take_all();
        Ok(self.table(&waiting)?.into_iter().chain(self.first.snapshot()?).collect())
    }

    fn state_bytes(&self) -> usize {
        self.first.state_bytes() + self.waiting.bytes()
    }
}
