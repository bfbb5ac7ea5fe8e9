//! Derives the partial results of all grouping sets from those of the finest one.
//!
//! Each set is merged from the smallest set that has all of its keys, so only the finest one costs anything for each input row.
//! State: none from one batch to the next.

use super::grouped_accumulators::{Drained, GroupedAccumulators};
use super::panes::Span;
use super::windowed::{cut_partials, keys_and_states, partials_of};
use arrow::array::ArrayRef;
use arrow::compute::concat_batches;
use arrow::datatypes::{Schema, SchemaRef};
use highwater_core::batch::{BATCH_ROWS, Batch, batch_of, from_arrow};
use highwater_core::error::Result;
use highwater_plan::operator::{Operator, Output};
use highwater_plan::{Aggregation, GroupingSets, SetKey, Windows};
use std::cmp::Reverse;
use std::sync::Arc;

/// The operator that turns partial results of the finest set into those of all sets.
pub struct RollUp {
    finest: Arc<Aggregation>,
    /// The sets with more keys come first.
    sets: Vec<GroupingSet>,
    windows: Option<Windows>,
    schema: SchemaRef,
}

struct GroupingSet {
    /// The key columns of its output.
    output: Vec<SetKey>,
    /// The keys of the finest set that it groups by, in ascending order.
    keys: Vec<usize>,
    /// Empty between two batches.
    accumulators: GroupedAccumulators,
}

/// The partial results of a set, and the keys of the finest set that they have.
struct SetPartials {
    keys: Vec<usize>,
    partials: Drained,
}

impl SetPartials {
    fn key(&self, key: usize) -> ArrayRef {
        Arc::clone(&self.partials.keys[self.keys.binary_search(&key).expect("a set has the keys that are read of it")])
    }
}

impl GroupingSet {
    fn new(output: &[SetKey], finest: &Aggregation) -> Result<Self> {
        let is_grouped = |n: &usize| output.iter().any(|key| key.is_grouped(*n));
        let keys: Vec<usize> = (0..finest.keys.len()).filter(is_grouped).collect();
        let spec = Aggregation { keys: keys.iter().map(|key| finest.keys[*key].clone()).collect(), ..finest.clone() };
        Ok(GroupingSet { output: output.to_vec(), keys, accumulators: GroupedAccumulators::new(&Arc::new(spec))? })
    }

    /// Computes its partial results from the smallest of the `computed` sets that has its keys.
    fn merge(&mut self, computed: &[SetPartials]) -> Result<SetPartials> {
        let parents = computed.iter().filter(|set| self.keys.iter().all(|key| set.keys.contains(key)));
        let parent = parents.min_by_key(|set| set.partials.rows).expect("the finest set has all keys");
        let partials = if parent.keys == self.keys {
            parent.partials.clone()
        } else {
            let keys: Vec<ArrayRef> = self.keys.iter().map(|key| parent.key(*key)).collect();
            self.accumulators.merge(&keys, &parent.partials.values, parent.partials.rows)?;
            self.accumulators.drain_states()?
        };
        Ok(SetPartials { keys: self.keys.clone(), partials })
    }

    /// Its `merged` results, with the constant keys among the others.
    fn with_constants(&self, merged: &SetPartials) -> Result<Drained> {
        let rows = merged.partials.rows;
        let no_columns = batch_of(Arc::new(Schema::empty()), Vec::new(), rows)?;
        let column = |key: &SetKey| match key {
            SetKey::Grouped(key) => Ok(merged.key(*key)),
            SetKey::Constant(value) => value.evaluate(&no_columns),
        };
        let keys = self.output.iter().map(column).collect::<Result<_>>()?;
        Ok(Drained { rows, keys, values: merged.partials.values.clone() })
    }
}

impl RollUp {
    /// Makes the operator of `spec`, whose partial results have the columns of `schema`.
    pub fn new(spec: &GroupingSets, schema: SchemaRef) -> Result<Self> {
        let mut sets = spec.sets.iter().map(|set| GroupingSet::new(set, &spec.finest)).collect::<Result<Vec<_>>>()?;
        sets.sort_by_key(|set| Reverse(set.keys.len()));
        Ok(RollUp { finest: Arc::clone(&spec.finest), sets, windows: spec.windows, schema })
    }

    /// The partial results of all sets, for those that the `finest` one has in `span`.
    fn roll_up(&mut self, span: Span, finest: &Batch) -> Result<Vec<Batch>> {
        let (keys, states) = keys_and_states(&self.finest, finest);
        let partials = Drained { rows: finest.num_rows(), keys: keys.to_vec(), values: states.to_vec() };
        let mut computed = vec![SetPartials { keys: (0..keys.len()).collect(), partials }];
        let mut batches = Vec::new();
        for set in &mut self.sets {
            let merged = set.merge(&computed)?;
            batches.push(partials_of(span, set.with_constants(&merged)?, self.finest.windowed(), &self.schema)?);
            computed.push(merged);
        }
        // coarse sets have few rows, and each batch is a message
        let (small, mut batches): (Vec<Batch>, Vec<Batch>) =
            batches.into_iter().partition(|batch| batch.num_rows() < BATCH_ROWS / 8);
        batches.push(concat_batches(&self.schema, &small).map_err(from_arrow)?);
        Ok(batches)
    }
}

impl Operator for RollUp {
    fn on_batch(&mut self, batch: Batch, out: &mut Output) -> Result<()> {
        for (span, finest) in cut_partials(&self.finest, batch)? {
            for partials in self.roll_up(span, &finest)? {
                let Some(windows) = self.windows.filter(Windows::overlap) else {
                    out.push(partials);
                    continue;
                };
                let (keys, states) = partials.columns()[2..].split_at(self.sets[0].output.len());
                let of_pane = Drained { rows: partials.num_rows(), keys: keys.to_vec(), values: states.to_vec() };
                for window in windows.covering(span) {
                    out.push(partials_of(window, of_pane.clone(), true, &self.schema)?);
                }
            }
        }
        Ok(())
    }
}
