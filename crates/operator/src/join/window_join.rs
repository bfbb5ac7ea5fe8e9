//! Window join: joins the rows of two inputs window by window.
//!
//! A window's pairs are emitted in the epoch whose watermark, the lesser of both inputs', reaches its end. A row is late when its window
//! closed in an *earlier* epoch. A closed window is joined in slices, because it may have many more pairs than rows: one side is built into
//! a hash table by key, the other probes it batch by batch. State: the rows of open windows. A delta has the rows that came since the last
//! delta for windows that are still open.

use super::hash_join::HashJoin;
use crate::aggregate::panes::{Span, cut_by_span};
use crate::event_time::event_times;
use crate::rows::batch_buffer::BatchBuffer;
use arrow::datatypes::SchemaRef;
use highwater_core::batch::Batch;
use highwater_core::error::Result;
use highwater_core::state::{self, Delta};
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::operator::{MultiInputOperator, Output};
use highwater_plan::{JoinStep, WindowBounds};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Slices of work done before the output so far must be passed on.
pub(crate) const SLICES: usize = 16;

/// Names of the tables in a delta, one for each input.
pub const TABLES: [&str; 2] = highwater_plan::state::tables::SIDES;

/// The window join operator.
pub struct Join {
    spec: Arc<JoinStep>,
    windows: [WindowBounds; 2],
    inputs: [SchemaRef; 2],
    schema: SchemaRef,
    open: BTreeMap<Span, [BatchBuffer; 2]>,
    /// Rows that came for the open windows since the last delta; None if the pipeline takes no deltas.
    unsaved: Option<BTreeMap<Span, [Vec<Batch>; 2]>>,
    /// Windows that have closed and whose pairs have not been emitted yet.
    closed: VecDeque<[BatchBuffer; 2]>,
    working: Option<HashJoin>,
    /// The watermark of the last complete epoch: windows that end at or before it have closed.
    mark: Watermark,
    late_rows: u64,
}

impl Join {
    /// Makes the operator of `spec` over rows of `inputs`, whose window bounds are in the columns `windows`. The output has the columns of
    /// `schema`.
    pub fn new(spec: Arc<JoinStep>, windows: [WindowBounds; 2], inputs: [SchemaRef; 2], schema: SchemaRef) -> Self {
        Join {
            spec,
            windows,
            inputs,
            schema,
            open: BTreeMap::new(),
            unsaved: None,
            closed: VecDeque::new(),
            working: None,
            mark: Watermark::NONE,
            late_rows: 0,
        }
    }

    /// Splits rows of input `port` by window.
    fn cut(&self, port: usize, rows: &Batch) -> Result<Vec<(Span, Batch)>> {
        let WindowBounds { start, end } = self.windows[port];
        cut_by_span(rows, &event_times(rows.column(start))?, &event_times(rows.column(end))?)
    }

    /// Makes a delta of rows of each input.
    fn delta_of(&self, batches: [Vec<Batch>; 2]) -> Result<Delta> {
        let table = |port: usize| {
            let keys = self.spec.route(port).key().to_vec();
            state::Table::of_batches(TABLES[port], &self.inputs[port], &batches[port], keys)
        };
        Ok([table(0)?, table(1)?].into_iter().flatten().collect())
    }
}

impl MultiInputOperator for Join {
    fn on_batch(&mut self, port: usize, batch: Batch, _: &mut Output) -> Result<()> {
        for (span, rows) in self.cut(port, &batch)? {
            if span.end <= self.mark.micros() {
                self.late_rows += rows.num_rows() as u64;
            } else {
                if let Some(unsaved) = &mut self.unsaved {
                    unsaved.entry(span).or_default()[port].push(rows.clone());
                }
                self.open.entry(span).or_default()[port].push(rows)?;
            }
        }
        Ok(())
    }

    fn on_epoch(&mut self, _: Epoch, mark: Watermark, _: &mut Output) -> Result<()> {
        self.mark = mark;
        while let Some(entry) = self.open.first_entry().filter(|entry| entry.key().end <= mark.micros()) {
            self.closed.push_back(entry.remove());
        }
        if let Some(unsaved) = &mut self.unsaved {
            while let Some(entry) = unsaved.first_entry().filter(|entry| entry.key().end <= mark.micros()) {
                entry.remove();
            }
        }
        Ok(())
    }

    fn emit_next(&mut self, out: &mut Output) -> Result<bool> {
        for _ in 0..SLICES {
            if self.working.is_none() {
                let Some(window) = self.closed.pop_front() else { return Ok(false) };
                self.working = HashJoin::new(&self.spec, &self.inputs, &self.schema, window)?;
            }
            if let Some(matching) = &mut self.working
                && !matching.work(out)?
            {
                self.working = None;
            }
        }
        Ok(self.working.is_some() || !self.closed.is_empty())
    }

    fn take_late_rows(&mut self) -> u64 {
        std::mem::take(&mut self.late_rows)
    }

    fn track(&mut self) {
        self.unsaved.get_or_insert_default();
    }

    fn delta(&mut self) -> Result<Delta> {
        let mut batches = <[Vec<Batch>; 2]>::default();
        for [left, right] in self.unsaved.as_mut().map(std::mem::take).unwrap_or_default().into_values() {
            batches[0].extend(left);
            batches[1].extend(right);
        }
        self.delta_of(batches)
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        for table in saved {
            let port = usize::from(table.name != TABLES[0]);
            let rows = table.into_rows(TABLES[port], &self.inputs[port])?;
            for (span, rows) in self.cut(port, &rows)? {
                self.open.entry(span).or_default()[port].push(rows)?;
            }
        }
        Ok(())
    }

    fn restored(&mut self, mark: Watermark) -> Result<()> {
        self.mark = mark;
        self.open.retain(|span, _| span.end > mark.micros());
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        let mut batches = <[Vec<Batch>; 2]>::default();
        for [left, right] in std::mem::take(&mut self.open).into_values() {
            batches[0].extend(left.into_batches()?);
            batches[1].extend(right.into_batches()?);
        }
        self.delta_of(batches)
    }

    fn state_bytes(&self) -> usize {
        self.open.values().chain(&self.closed).flatten().map(BatchBuffer::bytes).sum::<usize>()
            + self.working.as_ref().map_or(0, HashJoin::bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::{ArrayRef, AsArray, Int64Array, TimestampMicrosecondArray};
    use arrow::datatypes::{DataType, Field, Int64Type, Schema};
    use highwater_core::batch::{BATCH_ROWS, event_time_type};
    use highwater_plan::{JoinKind, JoinScope, JoinSide};

    fn schema() -> SchemaRef {
        let bound = |name: &str| Field::new(name, event_time_type(), false);
        Arc::new(Schema::new(vec![bound("start"), bound("end"), Field::new("n", DataType::Int64, true)]))
    }

    fn rows(end: i64, values: std::ops::Range<i64>) -> Batch {
        let count = (values.end - values.start) as usize;
        let bound = |micros| Arc::new(TimestampMicrosecondArray::from_value(micros, count)) as ArrayRef;
        let columns = vec![bound(0), bound(end), Arc::new(Int64Array::from_iter_values(values)) as ArrayRef];
        Batch::try_new(schema(), columns).unwrap()
    }

    fn join(kind: JoinKind, keys: Vec<usize>) -> Join {
        let side = || JoinSide { keys: keys.clone(), output: vec![2] };
        let windows = [WindowBounds { start: 0, end: 1 }; 2];
        let number = |name: &str| Field::new(name, DataType::Int64, true);
        let output = Arc::new(Schema::new(vec![number("a"), number("b")]));
        let scope = JoinScope::InWindows(windows);
        let spec = JoinStep { kind, scope, sides: [side(), side()], condition: None, nulls_equal: false };
        Join::new(Arc::new(spec), windows, [schema(), schema()], output)
    }

    #[test]
    fn pairs_are_emitted_in_slices() {
        let mut join = join(JoinKind::Inner, Vec::new());
        let mut out = Output::default();
        for part in 0..3 {
            join.on_batch(0, rows(10, part * 1000..(part + 1) * 1000), &mut out).unwrap();
        }
        join.on_batch(1, rows(10, 0..2000), &mut out).unwrap();
        join.on_epoch(0, Watermark::at(10), &mut out).unwrap();
        assert_eq!(out.drain().count(), 0, "a closed window is worked off later");
        let (mut pairs, mut sum) = (0, 0_i128);
        let mut more = true;
        while more {
            more = join.emit_next(&mut out).unwrap();
            let mut emitted = 0;
            for batch in out.drain() {
                assert!(batch.num_rows() <= BATCH_ROWS);
                emitted += batch.num_rows();
                let values = |column: usize| batch.column(column).as_primitive::<Int64Type>().values().iter();
                sum += values(0).zip(values(1)).map(|(a, b)| i128::from(a * 10_000 + b)).sum::<i128>();
            }
            assert!(emitted <= SLICES * BATCH_ROWS, "{emitted} rows at once");
            pairs += emitted;
        }
        assert_eq!(pairs, 3000 * 2000);
        let numbers = |count: i128| count * (count - 1) / 2;
        assert_eq!(sum, numbers(3000) * 10_000 * 2000 + numbers(2000) * 3000);
    }

    #[test]
    fn a_row_is_late_when_its_window_closed_in_an_earlier_epoch() {
        let mut join = join(JoinKind::Full, vec![2]);
        let mut out = Output::default();
        join.on_batch(0, rows(10, 0..3), &mut out).unwrap();
        join.on_batch(1, rows(20, 0..2), &mut out).unwrap();
        join.on_epoch(0, Watermark::at(15), &mut out).unwrap();
        assert!(!join.emit_next(&mut out).unwrap());
        assert_eq!(out.drain().map(|batch| batch.num_rows()).sum::<usize>(), 3);
        join.on_batch(1, rows(10, 0..4), &mut out).unwrap();
        join.on_batch(0, rows(20, 1..3), &mut out).unwrap();
        join.on_epoch(1, Watermark::END, &mut out).unwrap();
        assert_eq!(join.take_late_rows(), 4);
        while join.emit_next(&mut out).unwrap() {}
        assert_eq!(out.drain().map(|batch| batch.num_rows()).sum::<usize>(), 3, "0, 1 with 1, 2");
    }
}
