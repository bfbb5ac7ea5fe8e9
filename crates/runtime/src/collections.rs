//! Collections: the part of a dataflow whose rows may be retracted, on differential dataflow.
//!
//! A row is encoded as bytes, which compare as its values do. Batches enter by the key of the step that reads them, and are
//! *arranged*: indexed by that key. All steps that read the same rows by the same key share an arrangement. The results of a
//! step leave as batches when their epoch is complete. They are consolidated, so an epoch's output is exactly the change of the
//! result.
//!
//! Collections have no state in checkpoints. After a restart, the steps in front of them (`Action::CollectionInput`)
//! send all rows again, at times before the first epoch, and everything is computed from these. The results of those
//! times were sent in an earlier run, so they are dropped where rows leave collections permanently
//! ([`edge::drop_replayed`]).

mod cold;
pub mod edge;
mod join;
mod large_groups;
mod layout;
pub mod recursion;
mod reduce;
mod slab;
mod sorting;
mod tactics;

use crate::context::local::Local;
use crate::operators::edge_schema;
use crate::steps::{Pact, Rows, Site, routed};
use arrow::array::{ArrayRef, UInt32Array};
use arrow::compute::take_arrays;
use arrow::datatypes::{Schema, SchemaRef};
use cold::Cold;
use edge::When;
use highwater_core::batch::coder::Coder;
use highwater_core::batch::{Batch, batch_of, from_arrow};
use highwater_core::error::{Error, Result};
use highwater_core::time::Epoch;
use highwater_plan::{Action, Emit, JoinStep, ReduceStep, Route, SortColumn, StepId, compared};
use layout::Indexed;
use slab::Slice;
use std::collections::HashMap;
use std::sync::Arc;
use timely::dataflow::channels::pact::{DistributorPact, Pipeline};

/// An encoded row, or some columns of one.
pub type Row = Box<[u8]>;

/// A collection of differential dataflow: rows with weights.
pub type Collected<'scope, T, D> = differential_dataflow::VecCollection<'scope, T, D, i64>;

/// Comparison of keys with a NULL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Nulls {
    /// NULL equals NULL.
    Equal,
    /// NULL equals nothing. Such a key begins with this mark, which no other side of the join uses, so it matches none of their
    /// rows.
    OfSide(u8),
}

/// Divides the columns of a step's rows into those of a key and the others.
pub struct Split {
    pub key: Coder,
    pub rest: Coder,
    /// Number of columns of the rows. The coders may have more, as a column may be in the key twice.
    pub width: usize,
}

impl Split {
    /// Takes `keys` as the key columns of `schema`.
    pub fn new(schema: &Schema, keys: &[usize]) -> Result<Self> {
        Split::ordered(schema, keys, &[])
    }

    /// As [`Split::new`], but the other columns compare in the given `order` first, and then by all of them.
    pub fn ordered(schema: &Schema, keys: &[usize], order: &[SortColumn]) -> Result<Self> {
        let rest = compared(order, schema.fields().len(), keys);
        let (key, rest) = (Coder::new(schema, keys.to_vec())?, Coder::ordered(schema, rest)?);
        Ok(Split { key, rest, width: schema.fields().len() })
    }

    /// For each column of the rows, its place in an encoded row: the key's columns come first, then the others.
    pub fn places(&self) -> Vec<usize> {
        let encoded = self.key.columns().iter().chain(self.rest.columns());
        let mut places = vec![0; self.width];
        encoded.enumerate().for_each(|(place, column)| places[*column] = place);
        places
    }

    /// Decodes the keys of an arrangement, which begin with the mark of [`Nulls`].
    fn decode_keys(&self, keys: &[Slice]) -> Result<Vec<ArrayRef>> {
        self.key.decode(keys.iter().map(|key| &key.0[1..]))
    }

    /// Decodes `rows` of an arrangement into a batch of `schema`. Row r has the key `keys[key_of_row[r]]`.
    fn decode(&self, schema: &SchemaRef, keys: &[Slice], key_of_row: Vec<u32>, rows: &[Slice]) -> Result<Batch> {
        let keys = self.decode_keys(keys)?;
        let mut columns = take_arrays(&keys, &UInt32Array::from(key_of_row), None).map_err(from_arrow)?;
        columns.extend(self.rest.decode(rows.iter().map(|row| row.0))?);
        let columns = self.places().into_iter().map(|place| Arc::clone(&columns[place])).collect();
        batch_of(Arc::clone(schema), columns, rows.len())
    }
}

/// The step whose rows are arranged, their reader if it cannot share them, and their key and order.
type ArrangementKey = (StepId, Option<StepId>, Route, Nulls, Vec<SortColumn>);

/// The arrangements of one dataflow, shared by its steps.
#[derive(Default)]
pub struct Collections<'scope> {
    arranged: HashMap<ArrangementKey, Indexed<'scope, Epoch>>,
}

impl<'scope> Collections<'scope> {
    /// Builds step `id`, an [`Action::Join`] of collections or an [`Action::Reduce`], and returns its output.
    pub fn step(&mut self, id: StepId, inputs: Vec<Rows<'scope>>, local: &Local) -> Result<Rows<'scope>> {
        match &local.plan.steps[id].action {
            Action::Join(spec) => self.join(id, spec, inputs, local),
            Action::Reduce(spec) => self.reduce(id, spec, inputs, local),
            _ => Err(Error::internal("no step over collections")),
        }
    }

    /// Input `n` of step `id`, arranged by `keys`. The rows of a key are sorted by `order`.
    fn indexed(
        &mut self,
        id: StepId,
        n: usize,
        (keys, order): (&[usize], &[SortColumn]),
        nulls: Nulls,
        rows: Rows<'scope>,
        local: &Local,
    ) -> Result<Indexed<'scope, Epoch>> {
        let input = &local.plan.steps[id].inputs[n];
        let schema = edge_schema(&local.plan, input.from);
        let values = &local.plan.steps[input.from].schema;
        let nullable = keys.iter().any(|key| values.field(*key).is_nullable());
        let nulls = if nullable { nulls } else { Nulls::Equal };
        let by = Route::by_key(keys.to_vec());
        // a step that leaves out failing rows reads other rows than its neighbours
        let has_own_rows = local.plan.source_of_failing_rows(id).is_some();
        let known = (input.from, has_own_rows.then_some(id), by, nulls, order.to_vec());
        if let Some(arranged) = self.arranged.get(&known) {
            return Ok(arranged.clone());
        }
        let site = Site { id, input: schema, counters: local.counters(id), local: local.clone() };
        let split = Split::ordered(values, keys, order)?;
        let encoded = routed(rows, &input.route, site.clone(), |rows, pact, site| match pact {
            Pact::Pipeline => edge::enter(rows, Pipeline, site, split, nulls),
            Pact::Exchange(router) => edge::enter(rows, DistributorPact(|_| *router), site, split, nulls),
        });
        let name = format!("arrange {}", local.plan.steps[input.from].name);
        let arranged = layout::of_epochs(encoded, &name);
        Cold::default().attach(&arranged, site);
        self.arranged.insert(known, arranged.clone());
        Ok(arranged)
    }

    fn join(&mut self, id: StepId, spec: &JoinStep, inputs: Vec<Rows<'scope>>, local: &Local) -> Result<Rows<'scope>> {
        let step = &local.plan.steps[id];
        let schemas = [0, 1].map(|side| Arc::clone(&local.plan.steps[step.inputs[side].from].schema));
        let mut indexed = Vec::new();
        for (side, rows) in inputs.into_iter().enumerate() {
            let nulls = if spec.nulls_equal { Nulls::Equal } else { Nulls::OfSide(side as u8 + 1) };
            indexed.push(self.indexed(id, side, (&spec.sides[side].keys, &[]), nulls, rows, local)?);
        }
        let (Some(right), Some(left)) = (indexed.pop(), indexed.pop()) else {
            return Err(Error::internal("a join has two inputs"));
        };
        let site = Site { id, input: Arc::clone(&step.schema), counters: local.counters(id), local: local.clone() };
        let shape = join::Shape::new(spec, &schemas, site.clone())?;
        let output = shape.output()?;
        // if an input has retractions, a pair may be cancelled out in the same epoch
        let append_only = step.inputs.iter().all(|input| local.plan.steps[input.from].emit != Emit::Updating);
        let when = if append_only { When::AtOnce } else { When::Complete };
        Ok(match shape.is_plain_equijoin() {
            true => edge::leave(join::pairs(&site, left, right), output, when, site),
            false => edge::leave(edge::gathered(join::join(shape, left, right)), output, When::Complete, site),
        })
    }

    fn reduce(
        &mut self,
        id: StepId,
        spec: &ReduceStep,
        inputs: Vec<Rows<'scope>>,
        local: &Local,
    ) -> Result<Rows<'scope>> {
        let step = &local.plan.steps[id];
        let rows = inputs.into_iter().next().ok_or_else(|| Error::internal("a reduction has an input"))?;
        let indexed = self.indexed(id, 0, (&spec.keys, spec.order()), Nulls::Equal, rows, local)?;
        let input = Arc::clone(&local.plan.steps[step.inputs[0].from].schema);
        let site = Site { id, input: Arc::clone(&step.schema), counters: local.counters(id), local: local.clone() };
        let coder = Coder::new(&step.schema, (0..step.schema.fields().len()).collect())?;
        let places = (0..step.schema.fields().len()).collect();
        let rows = reduce::reduce(spec, &input, &step.schema, indexed, site.clone())?;
        Ok(edge::leave(edge::gathered(rows), edge::Output { coder, places }, When::Complete, site))
    }
}
