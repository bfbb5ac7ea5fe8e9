//! GROUP BY in cumulating windows, at a cost in proportion to rows and results.
//!
//! The windows that start together are a period. A partial result is kept once, under the first open window that it lies in, and counts
//! for all later windows of the period. When a window closes its partial results are added to the totals of the period, which are then its
//! results. Lateness and the order of windows are those of [`Aggregate`](super::windowed::Aggregate). A delta has the partial results that
//! came since the last delta, each under its first window.

use super::grouped_accumulators::{Drained, GroupedAccumulators, restored_partials};
use super::panes::Span;
use super::windowed::{
    self, Bounds, RESULT_ROWS, accumulators_of, cut_partials, keys_and_states, output_columns, partials_of,
    push_sliced, rows_in_partials,
};
use arrow::array::ArrayRef;
use arrow::compute::concat_batches;
use arrow::datatypes::SchemaRef;
use highwater_core::batch::{Batch, batch_of, from_arrow};
use highwater_core::error::{Error, Result};
use highwater_core::state::{Delta, Table};
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::expr::{Groups, RunningAccumulators};
use highwater_plan::operator::{MultiInputOperator, Output};
use highwater_plan::{Aggregation, Windows};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Name of the table in a delta.
pub(super) const TABLE: &str = "panes";

/// Partial results by window.
pub(super) type Partials = BTreeMap<Span, GroupedAccumulators>;

/// The half after the exchange. It reads partial results by pane.
pub struct CumulateAggregate {
    spec: Arc<Aggregation>,
    windows: Windows,
    schema: SchemaRef,
    /// Partial results that are not in the totals yet, by their first window.
    panes: Partials,
    /// The totals of the period that has both closed and open windows, and the first open one.
    totals: Option<(Span, Totals)>,
    /// Partial results that count for one window only. Earlier releases stored a copy for each window.
    copies: Partials,
    /// Partial results since the last delta, by their first window; None if the pipeline takes no deltas.
    unsaved: Option<Partials>,
    mark: Watermark,
    late_rows: u64,
}

/// The aggregates of a period up to its last closed window.
struct Totals {
    groups: Groups,
    accumulators: RunningAccumulators,
    /// The results, until more is added.
    results: Option<Drained>,
}

impl CumulateAggregate {
    /// Makes the operator of `spec`, which groups by `windows`. Its results have the columns of `schema`.
    pub fn new(spec: Arc<Aggregation>, windows: Windows, schema: SchemaRef) -> Self {
        CumulateAggregate {
            spec,
            windows,
            schema,
            panes: Partials::new(),
            totals: None,
            copies: Partials::new(),
            unsaved: None,
            mark: Watermark::NONE,
            late_rows: 0,
        }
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
        let firsts = [of_totals, self.panes.keys().next(), self.copies.keys().next()];
        firsts.into_iter().flatten().min().copied().filter(|window| window.end <= self.mark.micros())
    }

    /// The results of `window`, which is the next one with rows.
    fn close(&mut self, window: Span) -> Result<Drained> {
        let mut totals = match self.totals.take() {
            Some((_, totals)) => totals,
            None => Totals::new(&self.spec)?,
        };
        if let Some(mut pane) = self.panes.remove(&window) {
            totals.add(&pane.drain_states()?)?;
        }
        let results = match self.copies.remove(&window) {
            None => totals.results()?,
            Some(mut copy) if totals.groups.is_empty() => return copy.drain_results(),
            Some(mut copy) => {
                let states = std::mem::replace(&mut totals, Totals::new(&self.spec)?).into_states()?;
                totals.add(&states)?;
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
        for (pane, rows) in cut_partials(&self.spec, batch)? {
            let Some(window) = self.first_open(pane) else {
                self.late_rows += rows_in_partials(&self.spec, &rows)?;
                continue;
            };
            let (keys, states) = keys_and_states(&self.spec, &rows);
            for partials in [Some(&mut self.panes), self.unsaved.as_mut()].into_iter().flatten() {
                accumulators_of(partials, window, &self.spec)?.merge(keys, states, rows.num_rows())?;
            }
        }
        Ok(())
    }

    fn on_epoch(&mut self, _: Epoch, mark: Watermark, _: &mut Output) -> Result<()> {
        self.mark = mark;
        if let Some(unsaved) = &mut self.unsaved {
            unsaved.retain(|window, _| self.windows.last_of(window.start).end > mark.micros());
        }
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
        }
        push_sliced(concat_batches(&self.schema, &batches).map_err(from_arrow)?, out);
        Ok(self.next_closed().is_some())
    }

    fn take_late_rows(&mut self) -> u64 {
        std::mem::take(&mut self.late_rows)
    }

    fn track(&mut self) {
        self.unsaved.get_or_insert_default();
    }

    fn delta(&mut self) -> Result<Delta> {
        let unsaved = self.unsaved.as_mut().map(std::mem::take).unwrap_or_default();
        Ok(self.table(TABLE, drain(unsaved)?)?.into_iter().collect())
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        let schema = self.spec.partial_schema()?;
        for table in saved {
            let (name, partials) = match table.name.as_str() {
                windowed::TABLE => (windowed::TABLE, &mut self.copies),
                _ => (TABLE, &mut self.panes),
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
        let closed: Vec<_> = self.panes.extract_if(.., |window, _| window.end <= mark.micros()).collect();
        for (window, mut pane) in closed {
            let Some(window) = self.first_open(window) else { continue };
            let Drained { rows, keys, values } = pane.drain_states()?;
            accumulators_of(&mut self.panes, window, &self.spec)?.merge(&keys, &values, rows)?;
        }
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        let mut panes = drain(std::mem::take(&mut self.panes))?;
        if let Some((window, totals)) = self.totals.take() {
            panes.push((window, totals.into_states()?));
        }
        let copies = drain(std::mem::take(&mut self.copies))?;
        Ok(self.table(TABLE, panes)?.into_iter().chain(self.table(windowed::TABLE, copies)?).collect())
    }

    fn state_bytes(&self) -> usize {
        let partials = [&self.panes, &self.copies].into_iter().chain(&self.unsaved).flat_map(Partials::values);
        let totals = self.totals.iter().map(|(_, totals)| totals.groups.bytes() + totals.accumulators.bytes());
        partials.map(GroupedAccumulators::bytes).chain(totals).sum()
    }
}

impl Totals {
    fn new(spec: &Aggregation) -> Result<Self> {
        let accumulators = RunningAccumulators::new(&spec.calls)?;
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
        let results = Drained { rows: self.groups.len(), keys: self.keys()?, values: self.accumulators.results()? };
        Ok(self.results.insert(results).clone())
    }

    /// The keys in the order of their groups, which stay as they are.
    fn keys(&mut self) -> Result<Vec<ArrayRef>> {
        let rows = self.groups.len();
        let keys = self.groups.drain()?;
        self.groups.intern(&keys, rows, &mut Vec::new())?;
        Ok(keys)
    }

    fn into_states(mut self) -> Result<Drained> {
        Ok(Drained { rows: self.groups.len(), keys: self.groups.drain()?, values: self.accumulators.into_states()? })
    }
}

/// The states of each span of `partials`.
pub(super) fn drain(partials: Partials) -> Result<Vec<(Span, Drained)>> {
    partials.into_iter().map(|(window, mut states)| Ok((window, states.drain_states()?))).collect()
}
