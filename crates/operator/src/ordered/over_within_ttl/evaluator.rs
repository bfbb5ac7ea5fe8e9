//! Computes the results of each pane over a partition of its own: the rows that it sees, as far as the functions read them.

use super::pane::{Pane, Row};
use crate::event_time::event_times;
use crate::ordered::frames::{Frames, Run};
use crate::ordered::group::GroupFunction;
use arrow::array::UInt32Array;
use arrow::compute::take_arrays;
use arrow::datatypes::SchemaRef;
use highwater_core::batch::changes::added;
use highwater_core::batch::coder::Coder;
use highwater_core::batch::{BATCH_ROWS, Batch, batch_of, from_arrow, take_rows, with_types, with_weight};
use highwater_core::error::Result;
use highwater_plan::expr::FrameCall;
use highwater_plan::{OverWithinTtlStep, Ranks, Reduction};
use std::sync::Arc;

/// A pushed-down limit on the rows or the ranks of a partition.
#[derive(Clone, Copy)]
enum Limit {
    Rows(usize),
    Ranks(Ranks),
}

impl Limit {
    /// The prefix of the sorted `rows` that is within the limit.
    fn of<'a>(self, rows: impl Iterator<Item = &'a Row>) -> impl Iterator<Item = &'a Row> {
        let (mut number, mut rank, mut peers) = (0, 0, None);
        rows.take_while(move |row| {
            number += 1;
            match self {
                Limit::Rows(limit) => number <= limit as u64,
                Limit::Ranks(Ranks { is_dense, max, .. }) => {
                    if peers.replace(row.peers()) != Some(row.peers()) {
                        rank = if is_dense { rank + 1 } else { number };
                    }
                    rank <= max
                }
            }
        })
    }
}

/// Computes the results of panes.
pub(super) struct Evaluator {
    spec: Arc<OverWithinTtlStep>,
    pub input: SchemaRef,
    /// The columns of results.
    schema: SchemaRef,
    /// The columns of results, followed by the weight.
    pub output: SchemaRef,
    pub coder: Coder,
    function: GroupFunction,
    /// The incremental form of the functions, if all have one.
    incremental: Option<Vec<FrameCall>>,
    limit: Limit,
    /// See [`Lookahead::rows`](highwater_plan::Lookahead::rows).
    pub lookahead: usize,
}

impl Evaluator {
    /// `coder` decodes the stored rows. `ranks` is a pushed-down limit.
    pub fn new(
        spec: &Arc<OverWithinTtlStep>,
        ranks: Option<Ranks>,
        coder: Coder,
        input: SchemaRef,
        schema: &SchemaRef,
    ) -> Result<Self> {
        let reduce = &spec.reduce;
        Ok(Evaluator {
            spec: Arc::clone(spec),
            coder,
            input,
            schema: Arc::clone(schema),
            output: with_weight(schema),
            incremental: match &reduce.reduction {
                Reduction::Over { calls, .. } => calls.iter().map(|call| call.incremental().cloned()).collect(),
                _ => None,
            },
            function: GroupFunction::new(reduce, Arc::clone(schema))?,
            limit: ranks.map_or(Limit::Rows(reduce.needs().unwrap_or(usize::MAX)), Limit::Ranks),
            lookahead: spec.lookahead().rows,
        })
    }

    /// The results of `panes`, as insertions. Each comes with all panes of its key.
    pub fn results<'a>(&mut self, panes: impl Iterator<Item = (&'a Pane, &'a [Pane])>) -> Result<Vec<Batch>> {
        let (mut panes, mut results) = (panes.peekable(), Vec::new());
        while panes.peek().is_some() {
            let (mut rows, mut ends, mut numbers) = (Vec::new(), Vec::new(), Vec::new());
            while let Some((pane, of_key)) = panes.next_if(|_| rows.len() < BATCH_ROWS) {
                rows.extend(self.partition(pane, of_key));
                ends.push(rows.len());
                numbers.push(pane.number);
            }
            results.push(added(&self.evaluate(&self.decode(&rows)?, &ends, &numbers)?, &self.output)?);
        }
        Ok(results)
    }

    /// The results of the panes with these `numbers`, whose partitions in `rows` have these `ends`.
    fn evaluate(&mut self, rows: &Batch, ends: &[usize], numbers: &[i64]) -> Result<Batch> {
        let Some(calls) = self.incremental.as_ref().filter(|_| rows.num_rows() > 0) else {
            let (all, ends) = self.function.evaluate(rows, ends)?;
            return take_rows(&all, self.own_rows(&all, &ends, numbers)?);
        };
        let mut runs = Vec::from_iter((0..).zip(ends).filter(|(_, end)| **end > 0).map(|(key, &end)| Run { key, end }));
        runs.dedup_by_key(|run| run.end);
        let totals = Frames::new(calls.iter().cloned(), &self.input, None)?.advance(rows, &runs)?;
        let own = UInt32Array::from(self.own_rows(rows, ends, numbers)?);
        let mut columns = take_arrays(rows.columns(), &own, None).map_err(from_arrow)?;
        for (call, totals) in calls.iter().zip(totals) {
            columns.push(call.results(&totals.take(&own)?)?);
        }
        batch_of(Arc::clone(&self.schema), with_types(&columns, &self.schema)?, own.len())
    }

    /// The indexes of those `rows` of each partition that lie in its own pane.
    fn own_rows(&self, rows: &Batch, ends: &[usize], numbers: &[i64]) -> Result<Vec<u32>> {
        let (times, length) = (event_times(rows.column(self.spec.ttl.time))?, self.spec.pane_length());
        let (mut own, mut start) = (Vec::new(), 0);
        for (&end, &number) in ends.iter().zip(numbers) {
            own.extend((start..end).filter(|row| times[*row].div_euclid(length) == number).map(|row| row as u32));
            start = end;
        }
        Ok(own)
    }

    /// The rows of `panes` on which the results of `pane` depend, in order.
    fn partition<'a>(&self, pane: &Pane, panes: &'a [Pane]) -> impl Iterator<Item = &'a Row> {
        let mut rows = Vec::from_iter(
            pane.neighbours(panes).iter().flat_map(|other| self.limit.of(pane.visible_rows(&other.rows))),
        );
        rows.sort_by_key(|row| &row.bytes);
        let end = rows.partition_point(|row| pane.rows.last().is_some_and(|last| row.peers() <= last.peers()));
        self.limit.of(rows.into_iter().take(end.saturating_add(self.lookahead)))
    }

    fn decode(&self, rows: &[&Row]) -> Result<Batch> {
        let columns = self.coder.decode_in_schema_order(rows.iter().map(|row| row.bytes.as_ref()))?;
        batch_of(Arc::clone(&self.input), with_types(&columns, &self.input)?, rows.len())
    }
}
