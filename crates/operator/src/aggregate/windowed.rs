//! GROUP BY in windows, or over a whole bounded input.
//!
//! The aggregation has two halves, around the exchange. [`PreAggregate`] makes the partial results of one epoch. [`Aggregate`] merges them
//! by key and emits a window's results in the epoch whose watermark reaches its end, windows in the order of their ends. A row is late when
//! every window that it belongs to closed in an *earlier* epoch, so an epoch's output does not depend on the order of its rows. State: keys
//! and accumulators of each open window. A delta has the partial results, by window, of the rows that came since the
//! last delta. A GROUP BY without windows over a bounded input is one window that never ends.
//!
//! [`PreAggregate`]: super::pre_aggregate::PreAggregate

use super::grouped_accumulators::{Drained, GroupedAccumulators, restored_partials};
use super::panes::{Span, cut_by_pane, cut_by_span};
use crate::event_time::event_times;
use crate::results::push_sliced;
use arrow::array::{ArrayRef, AsArray, TimestampMicrosecondArray};
use arrow::datatypes::{Int64Type, SchemaRef};
use highwater_core::batch::{Batch, batch_of, bytes_of};
use highwater_core::error::{Error, Result};
use highwater_core::state::{Delta, Table};
use highwater_core::time::{Epoch, Micros, Watermark};
use highwater_plan::operator::{Operator, Output};
use highwater_plan::{Aggregation, Grouping, OutputColumn};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

/// Name of the table in a delta.
pub(crate) const TABLE: &str = "partials";

/// From this many keys on a window has a table of a delta to itself: copying so many is not worth having fewer tables.
const LARGE: usize = 1 << 15;

/// Number of partial results of a pane from which they no longer wait for the end of their epoch.
const DEFERRED_ROWS_MAX: usize = 1 << 15;

/// Makes a batch of partial results with the columns of `schema`. If `windowed`, the bounds of their window are the first columns.
pub(crate) fn partials_of(span: Span, drained: Drained, windowed: bool, schema: &SchemaRef) -> Result<Batch> {
    let Drained { rows, keys, values } = drained;
    let mut columns = Vec::with_capacity(schema.fields().len());
    if windowed {
        columns.extend([constant(span.start, rows), constant(span.end, rows)]);
    }
    columns.extend(keys.into_iter().chain(values));
    batch_of(Arc::clone(schema), columns, rows)
}

/// The key columns and the state columns of partial results.
pub(super) fn keys_and_states<'a>(spec: &Aggregation, partials: &'a Batch) -> (&'a [ArrayRef], &'a [ArrayRef]) {
    partials.columns()[if spec.windowed() { 2 } else { 0 }..].split_at(spec.keys.len())
}

/// Splits partial results by window; without windows they stay one piece.
pub(super) fn cut_partials(spec: &Aggregation, partials: Batch) -> Result<Vec<(Span, Batch)>> {
    match spec.windowed() {
        true => cut_by_span(&partials, &event_times(partials.column(0))?, &event_times(partials.column(1))?),
        false if partials.num_rows() == 0 => Ok(Vec::new()),
        false => Ok(vec![(Span::ALL, partials)]),
    }
}

/// The kind of rows that an [`Aggregate`] reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feed {
    /// Input rows, if nothing is aggregated before the exchange.
    Rows,
    /// Partial results, made before the exchange.
    Partials,
}

impl Feed {
    /// Splits `batch` by pane or window.
    pub(super) fn cut(self, spec: &Aggregation, batch: Batch) -> Result<Vec<(Span, Batch)>> {
        match self {
            Feed::Rows => cut_rows(spec, &batch),
            Feed::Partials => cut_partials(spec, batch),
        }
    }

    /// Adds `batch` to `accumulators`.
    pub(super) fn add(self, spec: &Aggregation, batch: &Batch, accumulators: &mut GroupedAccumulators) -> Result<()> {
        match self {
            Feed::Rows => accumulators.update(batch),
            Feed::Partials => {
                let (keys, states) = keys_and_states(spec, batch);
                accumulators.merge(keys, states, batch.num_rows())
            }
        }
    }

    /// The number of input rows that `batch` stands for.
    pub(super) fn input_rows(self, spec: &Aggregation, batch: &Batch) -> Result<u64> {
        match self {
            Feed::Rows => Ok(batch.num_rows() as u64),
            Feed::Partials => rows_in_partials(spec, batch),
        }
    }
}

/// The half after the exchange: merges partial results, and emits those of the windows that the watermark closes.
pub struct Aggregate {
    spec: Arc<Aggregation>,
    feed: Feed,
    schema: SchemaRef,
    /// True until the operator has emitted the one result of an input without rows, if it is to emit one.
    emits_empty_result: bool,
    open: BTreeMap<Span, GroupedAccumulators>,
    /// Restored partial results, oldest first. They are merged when the watermark tells which of their windows are still open.
    restored: Vec<(Span, Batch)>,
    /// Partial results of the open epoch by pane, with their number. Merged in order at its end, a window that begins and ends within the
    /// epoch is filled and closed while it is in the processor's cache, and the next one reuses its memory.
    deferred: BTreeMap<Span, (usize, Vec<Batch>)>,
    /// Where windows overlap: partial results of panes that are not in their windows yet. A pane gets rows in many epochs, but is merged into
    /// each of its windows only when the watermark reaches its end, or a delta is taken.
    held: BTreeMap<Span, GroupedAccumulators>,
    /// The watermark of the last complete epoch: windows that end at or before it have closed.
    mark: Watermark,
    late_rows: u64,
    tracked: bool,
}

impl Aggregate {
    /// Makes the operator of `spec`, whose results have the columns of `schema`. `feed` says whether it reads rows or partial results.
    pub fn new(spec: Arc<Aggregation>, feed: Feed, schema: SchemaRef) -> Self {
        Aggregate {
            spec,
            feed,
            schema,
            emits_empty_result: false,
            open: BTreeMap::new(),
            restored: Vec::new(),
            deferred: BTreeMap::new(),
            held: BTreeMap::new(),
            mark: Watermark::NONE,
            late_rows: 0,
            tracked: false,
        }
    }

    /// Makes this operator emit a result for an input without rows, as SQL wants it of a GROUP BY without keys. Only one worker's operator
    /// may do so.
    pub fn with_empty_result(mut self) -> Self {
        self.emits_empty_result = self.spec.grouping == Grouping::Final && self.spec.keys.is_empty();
        self
    }

    fn add(&mut self, span: Span, rows: &Batch) -> Result<()> {
        let spans: Vec<Span> = match self.spec.grouping {
            Grouping::Windowed { windows, .. } => windows.covering(span).collect(),
            _ => vec![span],
        };
        let mut taken = false;
        for span in spans {
            if span.end <= self.mark.micros() && self.spec.windowed() {
                continue;
            }
            taken = true;
            let window = accumulators_of(&mut self.open, span, &self.spec)?;
            if self.tracked {
                window.track()?;
            }
            self.feed.add(&self.spec, rows, window)?;
        }
        if !taken {
            self.late_rows += self.feed.input_rows(&self.spec, rows)?;
        }
        Ok(())
    }

    /// Adds partial results of `pane`, now or at the end of the epoch.
    fn defer(&mut self, pane: Span, partials: Batch) -> Result<()> {
        if self.open.contains_key(&pane) {
            return self.add(pane, &partials);
        }
        let (rows, batches) = self.deferred.entry(pane).or_default();
        *rows += partials.num_rows();
        batches.push(partials);
        if *rows < DEFERRED_ROWS_MAX {
            return Ok(());
        }
        let (_, batches) = self.deferred.remove(&pane).unwrap_or_default();
        self.add_pane(pane, &batches)
    }

    /// Adds batches of partial results of `pane`. If several windows cover it, they are held.
    fn add_pane(&mut self, pane: Span, batches: &[Batch]) -> Result<()> {
        if !self.spec.overlapping() {
            return batches.iter().try_for_each(|partials| self.add(pane, partials));
        }
        let held = accumulators_of(&mut self.held, pane, &self.spec)?;
        batches.iter().try_for_each(|partials| Feed::Partials.add(&self.spec, partials, held))
    }

    /// Merges the held panes that end at or before `until` into their windows.
    fn release_held(&mut self, until: Micros) -> Result<()> {
        while let Some(entry) = self.held.first_entry().filter(|entry| entry.key().end <= until) {
            let (pane, mut held) = entry.remove_entry();
            self.add(pane, &partials_of(pane, held.drain_states()?, true, &self.spec.partial_schema()?)?)?;
        }
        Ok(())
    }

    /// Emits the results of the windows that end at or before `until`.
    fn close(&mut self, until: Micros, out: &mut Output) -> Result<()> {
        self.release_held(until)?;
        while let Some(entry) = self.open.first_entry() {
            if entry.key().end > until {
                break;
            }
            let (span, mut window) = entry.remove_entry();
            let drained = window.drain_results()?;
            let rows = drained.rows;
            push_sliced(
                batch_of(Arc::clone(&self.schema), output_columns(&self.spec, Bounds::One(span), drained), rows)?,
                out,
            );
        }
        Ok(())
    }

    fn merge_restored(&mut self) -> Result<()> {
        for (span, partials) in std::mem::take(&mut self.restored) {
            Feed::Partials.add(&self.spec, &partials, accumulators_of(&mut self.open, span, &self.spec)?)?;
        }
        Ok(())
    }

    /// Makes a delta of the partial results that `of_window` returns for each open window.
    fn delta_of(&mut self, of_window: impl Fn(&mut GroupedAccumulators) -> Result<Option<Drained>>) -> Result<Delta> {
        self.release_held(Micros::MAX)?;
        let (schema, windowed) = (self.spec.partial_schema()?, self.spec.windowed());
        let (mut delta, mut small, mut until) = (Vec::new(), Vec::new(), None);
        for (span, window) in &mut self.open {
            let Some(partials) = of_window(window)? else { continue };
            let rows = partials_of(*span, partials, windowed, &schema)?;
            let end = windowed.then_some(span.end);
            if rows.num_rows() < LARGE {
                small.push(rows);
                until = until.max(end);
            } else {
                delta.push(Table { until: end, ..Table::new(TABLE, rows, self.spec.partial_keys()) });
            }
        }
        let small = Table::of_batches(TABLE, &schema, &small, self.spec.partial_keys())?;
        delta.extend(small.map(|table| Table { until, ..table }));
        Ok(delta)
    }
}

impl Operator for Aggregate {
    fn on_batch(&mut self, batch: Batch, _: &mut Output) -> Result<()> {
        match self.feed {
            Feed::Rows => cut_rows(&self.spec, &batch)?.into_iter().try_for_each(|(pane, rows)| self.add(pane, &rows)),
            Feed::Partials => {
                cut_partials(&self.spec, batch)?.into_iter().try_for_each(|(pane, rows)| self.defer(pane, rows))
            }
        }
    }

    fn on_epoch(&mut self, _: Epoch, mark: Watermark, out: &mut Output) -> Result<()> {
        for (pane, (_, batches)) in std::mem::take(&mut self.deferred) {
            // a window that ends before this pane does gets nothing from it or from those that follow
            self.close(mark.micros().min(pane.end.saturating_sub(1)), out)?;
            self.add_pane(pane, &batches)?;
        }
        // by the watermark before, which decides what is late
        self.release_held(mark.micros())?;
        self.mark = mark;
        if self.emits_empty_result && mark == Watermark::END {
            self.emits_empty_result = false;
            if self.open.is_empty() {
                self.open.insert(Span::ALL, GroupedAccumulators::of_nothing(&self.spec)?);
            }
        }
        self.close(mark.micros(), out)
    }

    fn take_late_rows(&mut self) -> u64 {
        std::mem::take(&mut self.late_rows)
    }

    fn track(&mut self) {
        self.tracked = true;
    }

    fn delta(&mut self) -> Result<Delta> {
        if self.tracked { self.delta_of(GroupedAccumulators::take_delta) } else { Ok(Delta::default()) }
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        let schema = self.spec.partial_schema()?;
        for table in saved {
            self.restored.extend(cut_partials(&self.spec, restored_partials(table, TABLE, &schema)?)?);
        }
        Ok(())
    }

    fn restored(&mut self, mark: Watermark) -> Result<()> {
        self.mark = mark;
        self.open.retain(|span, _| span.end > mark.micros());
        self.restored.retain(|(span, _)| span.end > mark.micros());
        // after the end of the input all results have left, that of an input without rows included
        self.emits_empty_result &= mark != Watermark::END;
        self.merge_restored()
    }

    fn snapshot(&mut self) -> Result<Delta> {
        self.merge_restored()?;
        self.delta_of(|window| (!window.is_empty()).then(|| window.drain_states()).transpose())
    }

    fn state_bytes(&self) -> usize {
        let merged: usize = self.open.values().chain(self.held.values()).map(GroupedAccumulators::bytes).sum();
        merged + bytes_of(self.restored.iter().map(|(_, partials)| partials))
    }
}

/// The accumulators of `span` in `spans`, which are created on first use.
pub(super) fn accumulators_of<'a>(
    spans: &'a mut BTreeMap<Span, GroupedAccumulators>,
    span: Span,
    spec: &Arc<Aggregation>,
) -> Result<&'a mut GroupedAccumulators> {
    Ok(match spans.entry(span) {
        Entry::Occupied(entry) => entry.into_mut(),
        Entry::Vacant(entry) => entry.insert(GroupedAccumulators::new(spec)?),
    })
}

/// The windows that results belong to.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Bounds<'a> {
    /// Results without windows.
    None,
    /// One window for all results.
    One(Span),
    /// A window for each result.
    Each(&'a [Span]),
}

impl Bounds<'_> {
    /// The column of the windows' starts.
    pub fn starts(self, rows: usize) -> ArrayRef {
        self.column(rows, |span| span.start)
    }

    /// The column of the windows' ends.
    pub fn ends(self, rows: usize) -> ArrayRef {
        self.column(rows, |span| span.end)
    }

    /// The column of the windows' last microseconds.
    pub fn times(self, rows: usize) -> ArrayRef {
        self.column(rows, |span| span.end - 1)
    }

    fn column(self, rows: usize, bound: impl Fn(Span) -> Micros) -> ArrayRef {
        match self {
            Bounds::None => constant(0, rows),
            Bounds::One(span) => constant(bound(span), rows),
            Bounds::Each(spans) => {
                Arc::new(TimestampMicrosecondArray::from_iter_values(spans.iter().map(|span| bound(*span))))
            }
        }
    }
}

/// The output columns, in the plan's order.
pub(crate) fn output_columns(spec: &Aggregation, bounds: Bounds, drained: Drained) -> Vec<ArrayRef> {
    let Drained { rows, keys, values } = drained;
    let column = |column: &OutputColumn| match *column {
        OutputColumn::Key(n) => Arc::clone(&keys[n]),
        OutputColumn::Call(n) => Arc::clone(&values[n]),
        OutputColumn::WindowStart => bounds.starts(rows),
        OutputColumn::WindowEnd => bounds.ends(rows),
        OutputColumn::WindowTime => bounds.times(rows),
    };
    spec.output.iter().map(column).collect()
}

/// Splits input rows by pane or window; without windows they stay one piece.
pub(crate) fn cut_rows(spec: &Aggregation, rows: &Batch) -> Result<Vec<(Span, Batch)>> {
    match spec.grouping {
        Grouping::Windowed { time, windows } => cut_by_pane(rows, &event_times(rows.column(time))?, windows),
        Grouping::Attached { start, end } => {
            cut_by_span(rows, &event_times(rows.column(start))?, &event_times(rows.column(end))?)
        }
        Grouping::Session { .. } => Err(Error::internal("sessions are not cut by time")),
        Grouping::Final | Grouping::Updating => Ok(vec![(Span::ALL, rows.clone())]),
    }
}

/// The number of input rows behind partial results. It is exact only for windowed aggregations, which always count their rows.
pub(crate) fn rows_in_partials(spec: &Aggregation, partials: &Batch) -> Result<u64> {
    let mut column = if spec.windowed() { 2 } else { 0 } + spec.keys.len();
    for call in spec.calls.iter() {
        if call.counts_rows() {
            let counts = partials.column(column).as_primitive::<Int64Type>();
            return Ok(arrow::compute::sum(counts).unwrap_or(0) as u64);
        }
        column += call.state_fields()?.len();
    }
    Ok(partials.num_rows() as u64)
}

fn constant(micros: Micros, rows: usize) -> ArrayRef {
    Arc::new(TimestampMicrosecondArray::from_value(micros, rows))
}
