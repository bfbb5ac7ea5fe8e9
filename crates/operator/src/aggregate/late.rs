//! Emits the late rows of windows, if a query asks for them. The aggregate itself only counts them.
//!
//! This step reads the same rows as the aggregate. It emits the late ones, each with the start and the end of the last window that it lies
//! in, and the watermark at its arrival. For windows with fixed bounds the watermark of the previous epoch decides what is late. For
//! sessions this step keeps their spans a second time, without results. So it and the aggregate always agree on what is late. State: these
//! sessions, saved and restored like those of the aggregate.

use super::grouped_accumulators::restored_partials;
use super::panes::Span;
use super::session::open::{Item, OpenSessions};
use super::session::{TABLE, delta_of, restore_sessions, span_of};
use super::windowed::Bounds;
use crate::event_time::event_times;
use arrow::datatypes::{Field, Schema, SchemaRef};
use highwater_core::batch::{Batch, batch_of, event_time_type, take_rows};
use highwater_core::error::Result;
use highwater_core::state::Delta;
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::operator::{Operator, Output};
use highwater_plan::{Lateness, Windows};
use std::sync::Arc;

/// The operator for windows with fixed bounds.
pub struct LateRows {
    time: usize,
    windows: Windows,
    schema: SchemaRef,
    mark: Watermark,
}

impl LateRows {
    /// Makes the operator for rows whose event time is column `time`. The output has the columns of `schema`.
    pub fn new(time: usize, windows: Windows, schema: SchemaRef) -> Self {
        LateRows { time, windows, schema, mark: Watermark::NONE }
    }
}

impl Operator for LateRows {
    fn on_batch(&mut self, batch: Batch, out: &mut Output) -> Result<()> {
        let times = event_times(batch.column(self.time))?;
        let mut late = Vec::new();
        let mut spans = Vec::new();
        // a window ends after its rows, so most rows need no closer look
        for (row, &time) in times.iter().enumerate().filter(|(_, time)| **time < self.mark.micros()) {
            let span = self.windows.last_of(time);
            if span.end <= self.mark.micros() {
                late.push(row as u32);
                spans.push(span);
            }
        }
        give(&batch, late, &spans, self.mark, &self.schema, out)
    }

    fn on_epoch(&mut self, _: Epoch, mark: Watermark, _: &mut Output) -> Result<()> {
        self.mark = mark;
        Ok(())
    }

    fn restored(&mut self, mark: Watermark) -> Result<()> {
        self.mark = mark;
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        Ok(Delta::default())
    }
}

/// The operator for sessions.
pub struct LateSessions {
    time: usize,
    gap: i64,
    keys: Vec<usize>,
    schema: SchemaRef,
    open: OpenSessions,
    items: Vec<Item>,
    batches: Vec<Batch>,
    numbers: Vec<usize>,
    mark: Watermark,
    /// The columns in a delta: start, end and key.
    saved: SchemaRef,
}

impl LateSessions {
    /// Makes the operator for rows with the columns of `input`, whose event time is column `time`, and whose sessions are by the columns
    /// `keys`. The output has the columns of `schema`.
    pub fn new(time: usize, gap: i64, keys: Vec<usize>, input: &Schema, schema: SchemaRef) -> Result<Self> {
        let of_key: Vec<Field> = keys.iter().map(|key| input.field(*key).clone()).collect();
        let bound = |name: &str| Field::new(name, event_time_type(), false);
        let bounds = [bound("window_start"), bound("window_end")];
        let saved = Arc::new(Schema::new(bounds.into_iter().chain(of_key.iter().cloned()).collect::<Vec<_>>()));
        Ok(LateSessions {
            time,
            gap,
            keys,
            schema,
            open: OpenSessions::new(Arc::new(Schema::new(of_key)))?,
            items: Vec::new(),
            batches: Vec::new(),
            numbers: Vec::new(),
            mark: Watermark::NONE,
            saved,
        })
    }
}

impl Operator for LateSessions {
    fn on_batch(&mut self, batch: Batch, _: &mut Output) -> Result<()> {
        let times = event_times(batch.column(self.time))?;
        let keys: Vec<_> = self.keys.iter().map(|key| Arc::clone(batch.column(*key))).collect();
        self.open.number(&keys, batch.num_rows(), &mut self.numbers)?;
        let first = self.items.len();
        self.items.extend(self.numbers.iter().enumerate().map(|(row, &key)| Item {
            key: key as u32,
            row: (first + row) as u32,
            span: span_of(times[row], self.gap),
        }));
        self.batches.push(batch);
        Ok(())
    }

    fn on_epoch(&mut self, _: Epoch, mark: Watermark, out: &mut Output) -> Result<()> {
        let joined = self.open.merge(std::mem::take(&mut self.items));
        let mut part_of = joined.part_of.as_slice();
        for batch in self.batches.drain(..) {
            let (own, rest) = part_of.split_at(batch.num_rows());
            part_of = rest;
            let late = |row: &u32| joined.parts[own[*row as usize] as usize].session.is_none();
            let late: Vec<u32> = (0..own.len() as u32).filter(late).collect();
            let spans: Vec<Span> = late.iter().map(|row| joined.parts[own[*row as usize] as usize].span).collect();
            give(&batch, late, &spans, self.mark, &self.schema, out)?;
        }
        self.mark = mark;
        self.open.close(mark).map(drop)
    }

    fn track(&mut self) {
        self.open.track();
    }

    fn delta(&mut self) -> Result<Delta> {
        delta_of(&self.open.take_changed(), &self.open, Vec::new(), &self.saved)
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        for table in saved {
            restore_sessions(&restored_partials(table, TABLE, &self.saved)?, self.keys.len(), &mut self.open)?;
        }
        Ok(())
    }

    fn restored(&mut self, mark: Watermark) -> Result<()> {
        self.mark = mark;
        self.open.close(mark).map(drop)
    }

    fn snapshot(&mut self) -> Result<Delta> {
        delta_of(&self.open.all(), &self.open, Vec::new(), &self.saved)
    }

    fn state_bytes(&self) -> usize {
        self.open.bytes()
    }
}

/// Emits the `late` rows of `batch`, each with its window and the watermark.
fn give(
    batch: &Batch,
    late: Vec<u32>,
    spans: &[Span],
    mark: Watermark,
    schema: &SchemaRef,
    out: &mut Output,
) -> Result<()> {
    if late.is_empty() {
        return Ok(());
    }
    let rows = late.len();
    let mut columns = take_rows(batch, late)?.columns().to_vec();
    let (window, watermark) = (Bounds::Each(spans), Bounds::One(Span { start: mark.micros(), end: mark.micros() }));
    columns.extend([window.starts(rows), window.ends(rows), watermark.ends(rows)]);
    out.push(batch_of(Arc::clone(schema), columns, rows)?);
    Ok(())
}

/// Makes the operator that finds rows that are late by `lateness`, among rows with the columns of `input`. The output has the columns of
/// `schema`.
pub fn late_rows(lateness: &Lateness, input: &Schema, schema: SchemaRef) -> Result<Box<dyn Operator>> {
    Ok(match lateness {
        Lateness::Windows { time, windows } => Box::new(LateRows::new(*time, *windows, schema)),
        Lateness::Sessions { time, gap, keys } => {
            Box::new(LateSessions::new(*time, *gap, keys.clone(), input, schema)?)
        }
    })
}
