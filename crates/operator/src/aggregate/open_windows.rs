//! GROUP BY in windows with `EMIT CHANGES`. Each open window is an [`UpdatingAggregate`], which is dropped when the window closes.
//!
//! Where windows overlap, an epoch's rows are aggregated by pane first, and `TwoStacks` combines these panes into one increment for each
//! window. So an epoch costs its rows plus the results that it changes. Lateness is that of [`Aggregate`](super::windowed::Aggregate).
//! A delta has the present partial results of the groups that have changed, with their windows. They replace earlier ones, because a sum
//! of increments could be rounded differently from the result that has to be retracted.

use super::grouped_accumulators::{Drained, GroupedAccumulators, restored_partials};
use super::hop::two_stacks::TwoStacks;
use super::open_panes::{Partials, drain};
use super::panes::Span;
use super::updating::UpdatingAggregate;
use super::windowed::{Bounds, Feed, accumulators_of, cut_partials};
use crate::results::RESULT_ROWS;
use arrow::compute::concat_batches;
use arrow::datatypes::SchemaRef;
use highwater_core::batch::{BATCH_ROWS, Batch, batch_of, from_arrow, with_weight};
use highwater_core::error::Result;
use highwater_core::state::{Delta, Table};
use highwater_core::time::{Epoch, Micros, Watermark};
use highwater_plan::operator::{MultiInputOperator, Operator, Output};
use highwater_plan::{Aggregation, Grouping, OutputColumn, Windows};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Name of the table in a delta, which is also that of each window's aggregate.
pub const TABLE: &str = highwater_plan::state::tables::RESULTS;

/// The half after the exchange.
pub struct OpenWindows {
    spec: Arc<Aggregation>,
    feed: Feed,
    /// The output's columns and the weight.
    schema: SchemaRef,
    /// The columns of a delta.
    partials: SchemaRef,
    per_window: PerWindow,
    open: BTreeMap<Span, UpdatingAggregate>,
    /// The windows whose changes in this epoch have not been emitted.
    unemitted: BTreeSet<Span>,
    /// The windows that have changed since the last delta; None if the pipeline takes no deltas.
    unsaved: Option<BTreeSet<Span>>,
    /// Where windows overlap: the rows of the open epoch by pane, and those of the complete one.
    panes: Partials,
    increments: Option<Increments>,
    /// The last complete epoch and its watermark.
    epoch: Epoch,
    mark: Watermark,
    late_rows: u64,
}

/// The aggregation within one window, and its columns, which lack the bounds.
struct PerWindow {
    spec: Arc<Aggregation>,
    feed: Feed,
    results: SchemaRef,
    partials: SchemaRef,
}

impl OpenWindows {
    /// Makes the operator of `spec`, whose results have the columns of `schema`, followed by the weight.
    pub fn new(spec: Arc<Aggregation>, feed: Feed, schema: &SchemaRef) -> Result<Self> {
        let is_value = |column: &usize| matches!(spec.output[*column], OutputColumn::Key(_) | OutputColumn::Call(_));
        let values = Vec::from_iter((0..spec.output.len()).filter(is_value));
        let output = values.iter().map(|column| spec.output[*column]).collect();
        let updating = Aggregation { grouping: Grouping::Updating, output, ..spec.as_ref().clone() };
        let per_window = PerWindow {
            feed: if spec.overlapping() { Feed::Partials } else { feed },
            results: Arc::new(schema.project(&values).map_err(from_arrow)?),
            partials: updating.partial_schema()?,
            spec: Arc::new(updating),
        };
        Ok(OpenWindows {
            feed,
            schema: with_weight(schema),
            partials: spec.partial_schema()?,
            per_window,
            open: BTreeMap::new(),
            unemitted: BTreeSet::new(),
            unsaved: None,
            panes: Partials::new(),
            increments: None,
            epoch: 0,
            mark: Watermark::NONE,
            late_rows: 0,
            spec,
        })
    }

    fn overlapping_windows(&self) -> Option<Windows> {
        match self.spec.grouping {
            Grouping::Windowed { windows, .. } if windows.overlap() => Some(windows),
            _ => None,
        }
    }

    /// The aggregate of `window`, which is created on first use.
    fn aggregate_of(&mut self, window: Span) -> Result<&mut UpdatingAggregate> {
        Ok(match self.open.entry(window) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let PerWindow { spec, feed, results, .. } = &self.per_window;
                let aggregate = entry.insert(UpdatingAggregate::new(Arc::clone(spec), *feed, results)?);
                if self.unsaved.is_some() {
                    aggregate.track();
                }
                aggregate
            }
        })
    }

    /// Ends the epoch in `window`, and returns its changes.
    fn complete(&mut self, window: Span) -> Result<Vec<Batch>> {
        let mut changes = Output::default();
        if let Some(increments) = &mut self.increments
            && let Some(Drained { rows, keys, values }) = increments.of_window(window, &self.spec)?
        {
            let partials = batch_of(Arc::clone(&self.per_window.partials), [keys, values].concat(), rows)?;
            self.aggregate_of(window)?.on_batch(partials, &mut changes)?;
        }
        if let Some(aggregate) = self.open.get_mut(&window) {
            aggregate.on_epoch(self.epoch, self.mark, &mut changes)?;
        }
        if window.end <= self.mark.micros() {
            self.open.remove(&window);
        } else if let Some(unsaved) = &mut self.unsaved {
            unsaved.insert(window);
        }
        changes.drain().map(|changes| self.with_bounds(window, &changes)).collect()
    }

    /// Inserts the bounds of `window` into the `changes` of its aggregate.
    fn with_bounds(&self, window: Span, changes: &Batch) -> Result<Batch> {
        let rows = changes.num_rows();
        let bounds = Bounds::One(window);
        let mut columns = changes.columns().to_vec();
        for (index, column) in self.spec.output.iter().enumerate() {
            match column {
                OutputColumn::WindowStart => columns.insert(index, bounds.starts(rows)),
                OutputColumn::WindowEnd => columns.insert(index, bounds.ends(rows)),
                OutputColumn::WindowTime => columns.insert(index, bounds.times(rows)),
                OutputColumn::Key(_) | OutputColumn::Call(_) => {}
            }
        }
        batch_of(Arc::clone(&self.schema), columns, rows)
    }

    fn remove_closed(&mut self) {
        while let Some(entry) = self.open.first_entry().filter(|entry| entry.key().end <= self.mark.micros()) {
            entry.remove();
        }
    }

    /// Makes one table of the state that `read` returns for each of `windows` that is open.
    fn delta_of(
        &mut self,
        windows: BTreeSet<Span>,
        read: fn(&mut UpdatingAggregate) -> Result<Delta>,
    ) -> Result<Delta> {
        let until = windows.last().map(|window| window.end);
        let mut batches = Vec::new();
        for window in windows {
            let Some(aggregate) = self.open.get_mut(&window) else { continue };
            for table in read(aggregate)? {
                let rows = table.rows.num_rows();
                let bounds = [Bounds::One(window).starts(rows), Bounds::One(window).ends(rows)];
                batches.push(batch_of(Arc::clone(&self.partials), [&bounds[..], table.rows.columns()].concat(), rows)?);
            }
        }
        let table = Table::of_batches(TABLE, &self.partials, &batches, self.spec.partial_keys())?;
        Ok(Vec::from_iter(table.map(|table| Table { until, ..table })))
    }
}

impl MultiInputOperator for OpenWindows {
    fn on_batch(&mut self, _: usize, batch: Batch, out: &mut Output) -> Result<()> {
        let overlapping = self.overlapping_windows();
        for (span, rows) in self.feed.cut(&self.spec, batch)? {
            if overlapping.map_or(span, |windows| windows.last_of(span.start)).end <= self.mark.micros() {
                self.late_rows += self.feed.input_rows(&self.spec, &rows)?;
            } else if overlapping.is_some() {
                self.feed.add(&self.spec, &rows, accumulators_of(&mut self.panes, span, &self.spec)?)?;
            } else {
                let rows = if self.feed == Feed::Partials { without_bounds(&rows)? } else { rows };
                self.aggregate_of(span)?.on_batch(rows, out)?;
                self.unemitted.insert(span);
            }
        }
        Ok(())
    }

    fn on_epoch(&mut self, epoch: Epoch, mark: Watermark, _: &mut Output) -> Result<()> {
        if let Some(windows) = self.overlapping_windows() {
            let mut listed_until = self.mark.micros();
            for pane in self.panes.keys() {
                self.unemitted.extend(windows.covering(*pane).rev().take_while(|window| window.end > listed_until));
                listed_until = windows.last_of(pane.start).end;
            }
            self.increments = Some(Increments { windows, panes: drain(&mut self.panes)?, stacks: None, pushed: 0 });
        }
        self.epoch = epoch;
        self.mark = mark;
        Ok(())
    }

    fn emit_next(&mut self, out: &mut Output) -> Result<bool> {
        let mut batches = Vec::new();
        let mut rows = 0;
        while rows < RESULT_ROWS
            && let Some(window) = self.unemitted.pop_first()
        {
            let changes = self.complete(window)?;
            rows += changes.iter().map(Batch::num_rows).sum::<usize>();
            batches.extend(changes);
        }
        for small in batches.chunk_by(|one, next| one.num_rows() + next.num_rows() < BATCH_ROWS) {
            out.push(concat_batches(&self.schema, small).map_err(from_arrow)?);
        }
        if self.unemitted.is_empty() {
            self.increments = None;
            self.remove_closed();
        }
        Ok(!self.unemitted.is_empty())
    }

    fn take_late_rows(&mut self) -> u64 {
        std::mem::take(&mut self.late_rows)
    }

    fn track(&mut self) {
        self.unsaved.get_or_insert_default();
        self.open.values_mut().for_each(Operator::track);
    }

    fn delta(&mut self) -> Result<Delta> {
        let changed = self.unsaved.as_mut().map(std::mem::take).unwrap_or_default();
        self.delta_of(changed, Operator::delta)
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        for table in saved {
            let partials = restored_partials(table, TABLE, &self.partials)?;
            for (window, rows) in cut_partials(&self.spec, partials)? {
                let table = Table::new(TABLE, without_bounds(&rows)?, self.per_window.spec.partial_keys());
                self.aggregate_of(window)?.restore(vec![table])?;
            }
        }
        Ok(())
    }

    fn restored(&mut self, mark: Watermark) -> Result<()> {
        self.mark = mark;
        self.remove_closed();
        self.open.values_mut().try_for_each(|aggregate| aggregate.restored(mark))
    }

    fn snapshot(&mut self) -> Result<Delta> {
        self.delta_of(self.open.keys().copied().collect(), Operator::snapshot)
    }

    fn emit_results(&mut self, out: &mut Output) -> Result<()> {
        let mut results = Output::default();
        for window in Vec::from_iter(self.open.keys().copied()) {
            self.aggregate_of(window)?.emit_results(&mut results)?;
            for rows in results.drain() {
                out.push(self.with_bounds(window, &rows)?);
            }
        }
        Ok(())
    }

    fn state_bytes(&self) -> usize {
        let windows = self.open.values().map(|aggregate| size_of_val(aggregate) + aggregate.state_bytes());
        windows.chain(self.panes.values().map(GroupedAccumulators::bytes)).sum()
    }
}

fn without_bounds(partials: &Batch) -> Result<Batch> {
    partials.project(&Vec::from_iter(2..partials.num_columns())).map_err(from_arrow)
}

/// The partial results that one epoch adds to overlapping windows.
struct Increments {
    windows: Windows,
    /// Sorted by time.
    panes: Vec<(Span, Drained)>,
    stacks: Option<TwoStacks>,
    /// The index of the first pane after those in the stacks.
    pushed: usize,
}

impl Increments {
    /// Combines the panes of `window`. Windows must come in the order of their ends.
    fn of_window(&mut self, window: Span, spec: &Aggregation) -> Result<Option<Drained>> {
        let first_from = |time: Micros| self.panes.partition_point(|(pane, _)| pane.start < time);
        let covered = first_from(window.start)..first_from(window.end);
        if let [(_, only)] = &self.panes[covered.clone()] {
            return Ok(Some(only.clone()));
        }
        let boundary = TwoStacks::boundary_in(window, self.windows);
        let mut stacks = match self.stacks.take().filter(|stacks| stacks.boundary() == boundary) {
            Some(stacks) => stacks,
            None => {
                self.pushed = first_from(boundary);
                TwoStacks::new(spec, boundary, self.panes[covered.start..self.pushed].iter())?
            }
        };
        self.panes[self.pushed..covered.end].iter().try_for_each(|(_, partials)| stacks.push(partials))?;
        self.pushed = covered.end;
        self.stacks.insert(stacks).states(window.start)
    }
}
