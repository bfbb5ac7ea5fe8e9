//! Partial results of a GROUP BY, made before rows are exchanged.
//!
//! A hot key so costs one row for each worker and epoch. Where keys hardly repeat, aggregation would cost more than it saves, and rows are
//! exchanged as they are, each as a partial result of its own.

use super::grouped_accumulators::GroupedAccumulators;
use super::panes::Span;
use super::windowed::{cut_rows, partials_of};
use crate::results::push_sliced;
use arrow::datatypes::SchemaRef;
use highwater_core::batch::Batch;
use highwater_core::error::Result;
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::Aggregation;
use highwater_plan::expr::AggregateCall;
use highwater_plan::operator::{Operator, Output};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

/// Number of groups above which a worker sends its partial results before the epoch ends, so that memory stays bounded.
const GROUPS_MAX: usize = 1 << 20;

/// Number of groups above which the panes that the input has moved past are sent. While a backlog is read an epoch has hundreds of panes,
/// and their tables would take fresh pages and leave the processor's cache before they are read.
const GROUPS_CACHED: usize = 1 << 13;

/// A worker's decision whether aggregation before the exchange pays. It costs more than it saves if keys hardly repeat within an epoch:
/// then each row is better exchanged as a partial result of its own. One epoch of `EPOCHS_PER_SAMPLE` is always aggregated and decides for
/// the others.
#[derive(Default)]
pub struct PreAggregation {
    /// The number of epochs until the next sample.
    epochs_to_skip: AtomicU32,
    /// The columns of partial results, whose names would take long to format for each epoch.
    schema: OnceLock<SchemaRef>,
}

/// Number of epochs from one sample to the next.
const EPOCHS_PER_SAMPLE: u32 = 16;

/// Aggregation pays if it leaves at most one partial result for this many rows.
const ROWS_PER_RESULT_MIN: usize = 2;

/// Aggregation pays if a key has one of this many rows or more: its rows would all go to one worker.
const ROWS_OF_A_HOT_KEY: usize = 8;

impl PreAggregation {
    /// True if the next epoch's rows are exchanged without aggregation.
    fn skips(&self) -> bool {
        let step = |left: u32| left.checked_sub(1);
        self.epochs_to_skip.try_update(Ordering::Relaxed, Ordering::Relaxed, step).is_ok()
    }

    /// Decides by a sample: `rows` of an epoch gave `results`. If `hot`, one of its keys has many of them.
    pub fn decide(&self, rows: usize, results: usize, hot: bool) {
        let skipped = if !hot && rows < ROWS_PER_RESULT_MIN * results { EPOCHS_PER_SAMPLE - 1 } else { 0 };
        self.epochs_to_skip.store(skipped, Ordering::Relaxed);
    }
}

/// The half before the exchange: makes partial results of one epoch, or of all epochs if results leave at the end of the input. Emits them
/// on `on_epoch`, and earlier when there are too many groups.
pub struct PreAggregate {
    spec: Arc<Aggregation>,
    schema: SchemaRef,
    blocks: BTreeMap<Span, GroupedAccumulators>,
    groups: usize,
    sample: Option<Sample>,
    /// Makes the states of single rows, if the epoch's rows are not aggregated.
    of_rows: Option<GroupedAccumulators>,
}

/// Statistics of an epoch that decides for others.
struct Sample {
    decision: Arc<PreAggregation>,
    rows: usize,
    results: usize,
    hot: bool,
}

impl PreAggregate {
    /// Makes the operator of `spec`.
    pub fn new(spec: Arc<Aggregation>) -> Result<Self> {
        let schema = spec.partial_schema()?;
        Ok(PreAggregate::with_schema(spec, schema))
    }

    fn with_schema(spec: Arc<Aggregation>, schema: SchemaRef) -> Self {
        PreAggregate { schema, spec, blocks: BTreeMap::new(), groups: 0, sample: None, of_rows: None }
    }

    /// Makes the operator of an epoch, which aggregates if `decision` says that it pays.
    pub fn of_an_epoch(spec: &Arc<Aggregation>, decision: &Arc<PreAggregation>) -> Result<Self> {
        let schema = match decision.schema.get() {
            Some(schema) => schema,
            None => spec.partial_schema().map(|schema| decision.schema.get_or_init(|| schema))?,
        };
        let mut operator = PreAggregate::with_schema(Arc::clone(spec), Arc::clone(schema));
        // where windows overlap, each partial result is merged into several
        if spec.overlapping() || spec.keys.is_empty() || !spec.calls.iter().all(AggregateCall::has_states_of_rows) {
            return Ok(operator);
        }
        match decision.skips() {
            true => operator.of_rows = Some(GroupedAccumulators::new(spec)?),
            false => operator.sample = Some(Sample { decision: Arc::clone(decision), rows: 0, results: 0, hot: false }),
        }
        Ok(operator)
    }

    /// Sends the partial results of all panes but those in `active`, which is sorted.
    fn send(&mut self, active: &[Span], out: &mut Output) -> Result<()> {
        for (span, mut block) in self.blocks.extract_if(.., |span, _| active.binary_search(span).is_err()) {
            self.groups -= block.len();
            if let Some(sample) = &mut self.sample {
                sample.results += block.len();
            }
            push_sliced(partials_of(span, block.drain_states()?, self.spec.windowed(), &self.schema)?, out);
        }
        Ok(())
    }
}

impl Operator for PreAggregate {
    fn on_batch(&mut self, batch: Batch, out: &mut Output) -> Result<()> {
        let panes = cut_rows(&self.spec, &batch)?;
        if self.groups > GROUPS_CACHED {
            self.send(&panes.iter().map(|(span, _)| *span).collect::<Vec<_>>(), out)?;
        }
        for (span, rows) in panes {
            if let Some(of_rows) = &mut self.of_rows {
                out.push(partials_of(span, of_rows.states_of_rows(&rows)?, self.spec.windowed(), &self.schema)?);
                continue;
            }
            let block = match self.blocks.entry(span) {
                std::collections::btree_map::Entry::Occupied(entry) => entry.into_mut(),
                std::collections::btree_map::Entry::Vacant(entry) => {
                    entry.insert(GroupedAccumulators::new(&self.spec)?)
                }
            };
            let before = block.len();
            block.update(&rows)?;
            self.groups += block.len() - before;
            if let Some(sample) = &mut self.sample {
                if sample.rows == 0 {
                    sample.hot = block.most_rows_of_a_group() * ROWS_OF_A_HOT_KEY >= rows.num_rows();
                }
                sample.rows += rows.num_rows();
            }
        }
        if self.groups > GROUPS_MAX { self.send(&[], out) } else { Ok(()) }
    }

    fn on_epoch(&mut self, _: Epoch, _: Watermark, out: &mut Output) -> Result<()> {
        self.send(&[], out)?;
        if let Some(Sample { decision, rows, results, hot }) = &self.sample {
            decision.decide(*rows, *results, *hot);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pre_aggregation_is_skipped_for_mostly_distinct_keys_without_a_hot_one() {
        let decision = PreAggregation::default();
        let skipped = || (0..100).take_while(|_| decision.skips()).count();
        assert_eq!(skipped(), 0, "the first epoch is a sample");
        for (rows, results, hot, expected) in
            [(1000, 600, false, 15), (1000, 600, true, 0), (1000, 10, false, 0), (0, 0, false, 0)]
        {
            decision.decide(rows, results, hot);
            assert_eq!(skipped(), expected, "{rows} rows gave {results}, hot: {hot}");
        }
    }
}
