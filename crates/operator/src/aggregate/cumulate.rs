//! GROUP BY in cumulating windows, at a cost in proportion to rows and results.
//!
//! The windows that start together are a period. A partial result is kept once, under the first open window that it lies in, and counts
//! for all later windows of the period. When a window closes its partial results are added to the totals of the period, which are then its
//! results. Lateness and the order of windows are those of [`Aggregate`](super::windowed::Aggregate). A delta has the partial results that
//! came since the last delta, each under its first window.

use super::grouped_accumulators::{Drained, GroupedAccumulators, restored_partials};
use super::open_panes::{OpenPanes, Partials, drain};
use super::panes::Span;
use super::windowed::{
    self, Bounds, Feed, accumulators_of, cut_partials, keys_and_states, output_columns, partials_of,
};
use crate::results::{RESULT_ROWS, push_sliced};
use arrow::array::ArrayRef;
use arrow::compute::concat_batches;
use arrow::datatypes::SchemaRef;
use highwater_core::batch::{Batch, batch_of, from_arrow};
use highwater_core::error::{Error, Result};
use highwater_core::state::{Delta, Table};
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::expr::{Accumulators, Groups};
use highwater_plan::operator::{MultiInputOperator, Output};
use highwater_plan::{Aggregation, Windows};
use std::sync::Arc;

/// Name of the table in a delta.
pub(crate) const TABLE: &str = "panes";

/// The half after the exchange. It reads partial results by pane, or rows.
pub struct CumulateAggregate {
    spec: Arc<Aggregation>,
    feed: Feed,
    windows: Windows,
    schema: SchemaRef,
    /// Partial results that are not in the totals yet, by their first window.
    panes: OpenPanes,
    /// The totals of the period that has both closed and open windows, and the first open one.
    totals: Option<(Span, Totals)>,
    /// Partial results that count for one window only. Earlier releases stored a copy for each window.
    copies: Partials,
    mark: Watermark,
    late_rows: u64,
}

/// The aggregates of a period up to its last closed window.
struct Totals {
    groups: Groups,
    accumulators: Accumulators,
    /// The results, until more is added.
    results: Option<Drained>,
}

impl CumulateAggregate {
    /// Makes the operator of `spec`, which groups by `windows`. Its results have the columns of `schema`.
    pub fn new(spec: Arc<Aggregation>, windows: Windows, schema: SchemaRef) -> Self {
        CumulateAggregate {
            spec,
            feed: Feed::Partials,
            windows,
            schema,
            panes: OpenPanes::default(),
            totals: None,
            copies: Partials::new(),
            mark: Watermark::NONE,
            late_rows: 0,
        }
    }

    /// Sets whether it reads rows or, as by default, partial results.
    pub fn with_feed(self, feed: Feed) -> Self {
        CumulateAggregate { feed, ..self }
    }

    /// The first open window of the period of `span` that does not end before it. None if the period has closed.
    fn first_open(&self, span: Span) -> Option<Span> {
        let period = self.windows.last_of(span.start);
        let mark = self.mark.micros();
        let end = if span.end > mark { span.end } else { self.windows.pane_of(mark).end };
        (period.end > mark).then_some(Span { start: period.start, end })
    }

    /// The next window with rows, if the watermark has reached its end.
    fn next_closed(&self) -> Option<Span> {
        let of_totals = self.totals.as_ref().map(|(window, _)| window);
        let firsts = [of_totals, self.panes.first(), self.copies.keys().next()];
        firsts.into_iter().flatten().min().copied().filter(|window| window.end <= self.mark.micros())
    }

    /// The results of `window`, which is the next one with rows.
    fn close(&mut self, window: Span) -> Result<Drained> {
        let mut totals = match self.totals.take() {
            Some((_, totals)) => totals,
            None => Totals::new(&self.spec)?,
        };
        if let Some((_, pane)) = self.panes.pop(window.end)? {
            totals.add(&pane)?;
        }
        let results = match self.copies.remove(&window) {
            None => totals.results()?,
            Some(mut copy) if totals.groups.is_empty() => return copy.drain_results(),
            Some(mut copy) => {
                let states = totals.read(Accumulators::states_of)?;
                copy.merge(&states.keys, &states.values, states.rows)?;
                copy.drain_results()?
            }
        };
        if window.end < self.windows.last_of(window.start).end {
            self.totals = Some((Span { end: window.end.saturating_add(self.windows.slide), ..window }, totals));
        }
        Ok(results)
    }

    /// The table `name` of a delta, with the partial results of some windows.
    fn table(&self, name: &str, partials: Vec<(Span, Drained)>) -> Result<Option<Table>> {
        let schema = self.spec.partial_schema()?;
        let until = partials.iter().map(|(window, _)| self.windows.last_of(window.start).end).max();
        let batches = partials.into_iter().map(|(window, states)| partials_of(window, states, true, &schema));
        let table = Table::of_batches(name, &schema, &batches.collect::<Result<Vec<_>>>()?, self.spec.partial_keys())?;
        Ok(table.map(|table| Table { until, ..table }))
    }
}

impl MultiInputOperator for CumulateAggregate {
    fn on_batch(&mut self, _: usize, batch: Batch, _: &mut Output) -> Result<()> {
        for (pane, rows) in self.feed.cut(&self.spec, batch)? {
            let Some(window) = self.first_open(pane) else {
                self.late_rows += self.feed.input_rows(&self.spec, &rows)?;
                continue;
            };
            self.feed.add(&self.spec, &rows, self.panes.for_new_rows(window, &self.spec)?)?;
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
            self.panes.remove_closed(self.windows, Watermark::at(window.end));
        }
        push_sliced(concat_batches(&self.schema, &batches).map_err(from_arrow)?, out);
        Ok(self.next_closed().is_some())
    }

    fn take_late_rows(&mut self) -> u64 {
        std::mem::take(&mut self.late_rows)
    }

    fn track(&mut self) {
        self.panes.track();
    }

    fn delta(&mut self) -> Result<Delta> {
        let unsaved = self.panes.take_delta()?;
        Ok(self.table(TABLE, unsaved)?.into_iter().collect())
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        let schema = self.spec.partial_schema()?;
        for table in saved {
            let (name, partials) = match table.name.as_str() {
                windowed::TABLE => (windowed::TABLE, &mut self.copies),
                _ => (TABLE, &mut self.panes.partials),
            };
            for (window, rows) in cut_partials(&self.spec, restored_partials(table, name, &schema)?)? {
                let last = window.end.saturating_sub(1);
                if window != (Span { start: self.windows.last_of(last).start, end: self.windows.pane_of(last).end }) {
                    return Err(Error::corrupt("the saved state has a window that is not one of this CUMULATE"));
                }
                let (keys, states) = keys_and_states(&self.spec, &rows);
                accumulators_of(partials, window, &self.spec)?.merge(keys, states, rows.num_rows())?;
            }
        }
        Ok(())
    }

    fn restored(&mut self, mark: Watermark) -> Result<()> {
        self.mark = mark;
        self.copies.retain(|window, _| window.end > mark.micros());
        let closed: Vec<_> = self.panes.partials.extract_if(.., |window, _| window.end <= mark.micros()).collect();
        for (window, mut pane) in closed {
            let Some(window) = self.first_open(window) else { continue };
            let Drained { rows, keys, values } = pane.drain_states()?;
            accumulators_of(&mut self.panes.partials, window, &self.spec)?.merge(&keys, &values, rows)?;
        }
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        let mut panes = drain(&mut self.panes.partials)?;
        if let Some((window, mut totals)) = self.totals.take() {
            panes.push((window, totals.read(Accumulators::states_of)?));
        }
        let copies = drain(&mut self.copies)?;
        Ok(self.table(TABLE, panes)?.into_iter().chain(self.table(windowed::TABLE, copies)?).collect())
    }

    fn state_bytes(&self) -> usize {
        let totals = self.totals.iter().map(|(_, totals)| totals.groups.bytes() + totals.accumulators.bytes());
        self.panes.bytes() + self.copies.values().map(GroupedAccumulators::bytes).chain(totals).sum::<usize>()
    }
}

impl Totals {
    fn new(spec: &Aggregation) -> Result<Self> {
        let accumulators = Accumulators::new(&spec.calls)?;
        Ok(Totals { groups: Groups::new(spec.key_schema())?, accumulators, results: None })
    }

    fn add(&mut self, partials: &Drained) -> Result<()> {
        self.results = None;
        let mut numbers = Vec::new();
        self.groups.intern(&partials.keys, partials.rows, &mut numbers)?;
        self.accumulators.merge(&partials.values, &numbers, self.groups.len())
    }

    fn results(&mut self) -> Result<Drained> {
        if let Some(results) = &self.results {
            return Ok(results.clone());
        }
        let results = self.read(Accumulators::results_of)?;
        Ok(self.results.insert(results).clone())
    }

    /// The keys of all groups, and the columns that `values_of` reads for them.
    fn read(&mut self, values_of: fn(&mut Accumulators, &[usize]) -> Result<Vec<ArrayRef>>) -> Result<Drained> {
        let all = Vec::from_iter(0..self.groups.len());
        Ok(Drained {
            rows: all.len(),
            keys: self.groups.keys_of(&all)?,
            values: values_of(&mut self.accumulators, &all)?,
        })
    }
}
