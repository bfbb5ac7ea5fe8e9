//! GROUP BY in hopping windows with many slides, where a result costs a constant number of merges however many panes its window has.
//!
//! A pane is kept once, until its last window closes, and windows are put together from `TwoStacks` of panes. Lateness and the order of
//! windows are those of [`Aggregate`](super::windowed::Aggregate). A delta has the partial results that came since the last delta. Each has
//! the start of its pane and the end of its first open window, at which spilled state is due.

pub(super) mod two_stacks;

use super::cumulate::TABLE;
use super::grouped_accumulators::{Drained, GroupedAccumulators, restored_partials};
use super::open_panes::{OpenPanes, Partials, drain};
use super::panes::Span;
use super::windowed::{
    self, Bounds, Feed, accumulators_of, cut_partials, keys_and_states, output_columns, partials_of,
};
use crate::results::{RESULT_ROWS, push_sliced};
use arrow::compute::concat_batches;
use arrow::datatypes::SchemaRef;
use highwater_core::batch::{Batch, batch_of, from_arrow};
use highwater_core::error::Result;
use highwater_core::state::{Delta, Table};
use highwater_core::time::{Epoch, Micros, Watermark};
use highwater_plan::operator::{MultiInputOperator, Output};
use highwater_plan::{Aggregation, Windows};
use std::collections::VecDeque;
use std::sync::Arc;
use two_stacks::TwoStacks;

/// The half after the exchange. It reads partial results by pane, or rows.
pub struct HopAggregate {
    spec: Arc<Aggregation>,
    feed: Feed,
    windows: Windows,
    schema: SchemaRef,
    /// Partial results by pane that are not in the stacks yet.
    arrived: OpenPanes,
    /// Those that are, sorted by pane. A pane with late rows is here more than once.
    stacked: VecDeque<(Span, Drained)>,
    stacked_bytes: usize,
    stacks: Option<TwoStacks>,
    /// Partial results that count for one window only: of late rows whose pane the older stack already has, and from stores that have a
    /// copy for each window.
    copies: Partials,
    /// Windows that end at or before this time have been emitted. Between epochs it is the watermark.
    closed: Micros,
    mark: Watermark,
    late_rows: u64,
}

impl HopAggregate {
    /// Makes the operator of `spec`, which groups by `windows`. Its results have the columns of `schema`.
    pub fn new(spec: Arc<Aggregation>, windows: Windows, schema: SchemaRef) -> Self {
        HopAggregate {
            spec,
            feed: Feed::Partials,
            windows,
            schema,
            arrived: OpenPanes::default(),
            stacked: VecDeque::new(),
            stacked_bytes: 0,
            stacks: None,
            copies: Partials::new(),
            closed: Micros::MIN,
            mark: Watermark::NONE,
            late_rows: 0,
        }
    }

    /// Sets whether it reads rows or, as by default, partial results.
    pub fn with_feed(self, feed: Feed) -> Self {
        HopAggregate { feed, ..self }
    }

    /// The first open window that covers `pane`. None if all have closed.
    fn first_open(&self, pane: Span) -> Option<Span> {
        let last = self.windows.last_of(pane.start);
        let after = self.closed.max(pane.start);
        (last.end > after).then(|| {
            let back = (last.end - after - 1) / self.windows.slide * self.windows.slide;
            Span { start: last.start.saturating_sub(back), end: last.end - back }
        })
    }

    /// The next window with rows, if the watermark has reached its end.
    fn next_closed(&self) -> Option<Span> {
        let panes = [self.stacked.front().map(|(pane, _)| pane), self.arrived.first()];
        let of_panes = panes.into_iter().flatten().filter_map(|pane| self.first_open(*pane));
        of_panes.chain(self.copies.keys().next().copied()).min().filter(|window| window.end <= self.mark.micros())
    }

    /// Moves the first arrived pane to `stacked`, if it ends at or before `until`, and returns its partial results.
    fn stack_next(&mut self, until: Micros) -> Result<Option<Drained>> {
        let Some((pane, states)) = self.arrived.pop(until)? else { return Ok(None) };
        self.stacked_bytes += states.bytes();
        self.stacked.insert(self.stacked.partition_point(|(other, _)| *other <= pane), (pane, states.clone()));
        Ok(Some(states))
    }

    /// The stacks with all panes of `window`, except for late rows that go to `copies`.
    fn stacks_of(&mut self, window: Span) -> Result<TwoStacks> {
        let boundary = TwoStacks::boundary_in(window, self.windows);
        let mut stacks = match self.stacks.take().filter(|stacks| stacks.boundary() == boundary) {
            Some(stacks) => stacks,
            None => {
                while self.stack_next(boundary)?.is_some() {}
                TwoStacks::new(&self.spec, boundary, self.stacked.iter())?
            }
        };
        while let Some((pane, Drained { rows, keys, values })) = self.arrived.pop(boundary)? {
            for open in self.windows.covering(pane).filter(|covering| covering.end >= window.end) {
                accumulators_of(&mut self.copies, open, &self.spec)?.merge(&keys, &values, rows)?;
            }
        }
        while let Some(states) = self.stack_next(window.end)? {
            stacks.push(&states)?;
        }
        Ok(stacks)
    }

    /// The results of `window`, which is the next one with rows.
    fn close(&mut self, window: Span) -> Result<Drained> {
        let mut stacks = self.stacks_of(window)?;
        let results = match self.copies.remove(&window) {
            None => stacks.results(window.start)?,
            Some(mut copy) => {
                if let Some(Drained { rows, keys, values }) = stacks.states(window.start)? {
                    copy.merge(&keys, &values, rows)?;
                }
                copy.drain_results()?
            }
        };
        self.closed = window.end;
        while let Some((_, states)) = self.stacked.front().filter(|(pane, _)| self.first_open(*pane).is_none()) {
            self.stacked_bytes -= states.bytes();
            self.stacked.pop_front();
        }
        self.stacks = (!self.stacked.is_empty()).then_some(stacks);
        Ok(results)
    }

    /// The table `name` of a delta.
    fn table(&self, name: &str, partials: Vec<(Span, Drained)>) -> Result<Option<Table>> {
        let schema = self.spec.partial_schema()?;
        let until = partials.iter().map(|(span, _)| self.windows.last_of(span.start).end).max();
        let batches = partials.into_iter().map(|(span, states)| partials_of(span, states, true, &schema));
        let table = Table::of_batches(name, &schema, &batches.collect::<Result<Vec<_>>>()?, self.spec.partial_keys())?;
        Ok(table.map(|table| Table { until, ..table }))
    }

    /// The table of a delta with those of `panes` that have an open window.
    fn table_of_panes(&self, panes: Vec<(Span, Drained)>) -> Result<Option<Table>> {
        let stored = |(pane, states): (Span, Drained)| Some((Span { end: self.first_open(pane)?.end, ..pane }, states));
        self.table(TABLE, panes.into_iter().filter_map(stored).collect())
    }
}

impl MultiInputOperator for HopAggregate {
    fn on_batch(&mut self, _: usize, batch: Batch, _: &mut Output) -> Result<()> {
        for (pane, rows) in self.feed.cut(&self.spec, batch)? {
            if self.first_open(pane).is_none() {
                self.late_rows += self.feed.input_rows(&self.spec, &rows)?;
                continue;
            }
            self.feed.add(&self.spec, &rows, self.arrived.for_new_rows(pane, &self.spec)?)?;
        }
        Ok(())
    }

    fn on_epoch(&mut self, _: Epoch, mark: Watermark, _: &mut Output) -> Result<()> {
        self.mark = mark;
        Ok(())
    }

    fn emit_next(&mut self, out: &mut Output) -> Result<bool> {
        let mut batches = Vec::new();
        let mut rows = 0;
        while let Some(window) = self.next_closed().filter(|_| rows < RESULT_ROWS) {
            let results = self.close(window)?;
            let count = results.rows;
            let columns = output_columns(&self.spec, Bounds::One(window), results);
            batches.push(batch_of(Arc::clone(&self.schema), columns, count)?);
            rows += count;
            self.arrived.remove_closed(self.windows, Watermark::at(window.end));
        }
        push_sliced(concat_batches(&self.schema, &batches).map_err(from_arrow)?, out);
        let has_more = self.next_closed().is_some();
        if !has_more {
            self.closed = self.mark.micros();
        }
        Ok(has_more)
    }

    fn take_late_rows(&mut self) -> u64 {
        std::mem::take(&mut self.late_rows)
    }

    fn track(&mut self) {
        self.arrived.track();
    }

    fn delta(&mut self) -> Result<Delta> {
        let unsaved = self.arrived.take_delta()?;
        Ok(self.table_of_panes(unsaved)?.into_iter().collect())
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        let schema = self.spec.partial_schema()?;
        for table in saved {
            let has_copies = table.name == windowed::TABLE;
            let name = if has_copies { windowed::TABLE } else { TABLE };
            for (span, rows) in cut_partials(&self.spec, restored_partials(table, name, &schema)?)? {
                let accumulators = if has_copies {
                    accumulators_of(&mut self.copies, span, &self.spec)?
                } else {
                    accumulators_of(&mut self.arrived.partials, self.windows.pane_of(span.start), &self.spec)?
                };
                let (keys, states) = keys_and_states(&self.spec, &rows);
                accumulators.merge(keys, states, rows.num_rows())?;
            }
        }
        Ok(())
    }

    fn restored(&mut self, mark: Watermark) -> Result<()> {
        self.mark = mark;
        self.closed = mark.micros();
        self.copies.retain(|window, _| window.end > mark.micros());
        self.arrived.remove_closed(self.windows, mark);
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        let mut panes = drain(&mut self.arrived.partials)?;
        panes.extend(self.stacked.drain(..));
        self.stacked_bytes = 0;
        self.stacks = None;
        let copies = drain(&mut self.copies)?;
        Ok(self.table_of_panes(panes)?.into_iter().chain(self.table(windowed::TABLE, copies)?).collect())
    }

    fn state_bytes(&self) -> usize {
        let stacks = self.stacks.iter().map(TwoStacks::bytes);
        self.stacked_bytes
            + self.arrived.bytes()
            + self.copies.values().map(GroupedAccumulators::bytes).chain(stacks).sum::<usize>()
    }
}
