//! Recursive queries: a part of the plan that reads its own results of the previous round, until a round gives nothing new.
//!
//! Inside a recursion every step is a collection of whole rows, whose time is an epoch and a round. A change of the input takes
//! as many rounds as its consequences need, both for insertions and for retractions.

use super::edge::{self, Output, When};
use super::join::{Shape, global_distinct, join};
use super::layout::{self, Indexed};
use super::reduce::reduce_in_rounds;
use super::{Collected, Nulls, Row, Split};
use crate::context::local::Local;
use crate::steps::{Rows, Site};
use arrow::array::{ArrayRef, AsArray, Int64Array};
use arrow::datatypes::{Int64Type, SchemaRef};
use differential_dataflow::AsCollection;
use differential_dataflow::operators::iterate::Variable;
use highwater_core::batch::coder::Coder;
use highwater_core::batch::{Batch, batch_of, with_weight};
use highwater_core::error::{Error, Result};
use highwater_core::time::Epoch;
use highwater_operator::transform::Transforms;
use highwater_plan::operator::{Operator, Output as OperatorOutput};
use highwater_plan::{Action, StepId};
use std::collections::BTreeMap;
use std::sync::Arc;
use timely::dataflow::Scope;
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::generic::Operator as _;
use timely::order::Product;

/// Number of rounds after which a query counts as endless.
const ROUNDS_MAX: u64 = 10_000;

/// An epoch and a round.
type Round = Product<Epoch, u64>;

type Whole<'scope> = Collected<'scope, Round, Row>;

/// Builds the recursive step `id` and returns its rows. `outer` has the rows of all steps outside that are read inside, the
/// seed included.
pub fn recurse<'scope>(
    scope: Scope<'scope, Epoch>,
    id: StepId,
    outer: BTreeMap<StepId, Rows<'scope>>,
    local: &Local,
) -> Result<Rows<'scope>> {
    let step = &local.plan.steps[id];
    let Action::Recurse { round, distinct } = step.action else { return Err(Error::internal("no recursive step")) };
    let site = |id: StepId, input: SchemaRef| Site { id, input, counters: local.counters(id), local: local.clone() };
    let mut entered = BTreeMap::new();
    for (from, rows) in outer {
        let outside = site(id, super::edge_schema(&local.plan, from));
        // rows stay on their worker: steps inside exchange them as they need
        entered.insert(from, edge::enter_unkeyed(rows, outside, &local.plan.steps[from].schema)?);
    }
    let rows = scope.scoped::<Round, _, _>(&step.name, |inner| {
        let summary = Product::new(Default::default(), 1);
        let (variable, before) = Variable::new(inner, summary);
        let mut built: BTreeMap<StepId, Whole<'_>> =
            entered.into_iter().map(|(from, rows)| (from, rows.enter(inner))).collect();
        built.insert(round, bounded(before, site(id, Arc::clone(&step.schema))));
        let [seed, body] = [0, 1].map(|n| step.inputs[n].from);
        build(body, &mut built, local)?;
        let all = built[&seed].clone().concat(built[&body].clone());
        let all = if distinct { global_distinct(all) } else { all.consolidate() };
        variable.set(all.clone());
        Ok::<_, Error>(all.leave(scope))
    })?;
    let width = step.schema.fields().len();
    let output = Output { coder: Coder::new(&step.schema, (0..width).collect())?, places: (0..width).collect() };
    // rows are distributed by a hash of all their bytes, not by the key of the next step
    Ok(edge::leave(edge::gathered(rows), output, When::Complete, site(id, Arc::clone(&step.schema))))
}

/// Fails the run if there are too many rounds.
fn bounded<'scope>(rows: Whole<'scope>, site: Site) -> Whole<'scope> {
    rows.inspect(move |(_, time, _)| {
        if time.inner > ROUNDS_MAX {
            site.attempt(|| {
                Err::<(), _>(Error::data(format!("the recursion has not converged in {ROUNDS_MAX} rounds")).help(
                    "write UNION instead of UNION ALL, so that a row that is known already is not followed again, or bound its depth",
                ))
            });
        }
    })
}

/// Builds step `id` and the steps that it reads, unless they are built already.
fn build<'scope>(id: StepId, built: &mut BTreeMap<StepId, Whole<'scope>>, local: &Local) -> Result<()> {
    if built.contains_key(&id) {
        return Ok(());
    }
    let step = &local.plan.steps[id];
    step.inputs.iter().try_for_each(|input| build(input.from, built, local))?;
    let input = |n: usize| built[&step.inputs[n].from].clone();
    let schema = |n: usize| Arc::clone(&local.plan.steps[step.inputs[n].from].schema);
    let site = || Site { id, input: Arc::clone(&step.schema), counters: local.counters(id), local: local.clone() };
    let rows = match &step.action {
        Action::Transform(stages) => {
            transform(input(0), Transforms::new(stages, true), &schema(0), &step.schema, site())?
        }
        Action::Union => (1..step.inputs.len()).fold(input(0), |all, n| all.concat(input(n))),
        Action::Join(spec) if step.action.over_collections() => {
            let side = |side: usize| {
                let nulls = if spec.nulls_equal { Nulls::Equal } else { Nulls::OfSide(side as u8 + 1) };
                let split = Split::new(&schema(side), &spec.sides[side].keys)?;
                by_key(input(side), &schema(side), split, nulls, site())
            };
            let shape = Shape::new(spec, &[schema(0), schema(1)], site())?;
            let output = shape.output()?;
            let coder = Coder::new(&step.schema, (0..step.schema.fields().len()).collect())?;
            let (left, right, rows, schema) = (side(0)?, side(1)?, site(), Arc::clone(&step.schema));
            map(join(shape, left, right), rows, move |rows| {
                let decoded = output.coder.decode(rows.iter().map(AsRef::as_ref))?;
                let columns = output.places.iter().map(|place| Arc::clone(&decoded[*place])).collect();
                coder.encode_each(&batch_of(Arc::clone(&schema), columns, rows.len())?)
            })
        }
        Action::Reduce(spec) => {
            let split = Split::ordered(&schema(0), &spec.keys, spec.order())?;
            let rows = by_key(input(0), &schema(0), split, Nulls::Equal, site())?;
            reduce_in_rounds(spec, &schema(0), &step.schema, rows, site())?
        }
        _ => {
            let error = Error::invalid(format!("step \"{}\" cannot be part of a recursion", step.name));
            return Err(
                error.help("a recursion can contain filters, projections, joins without windows, UNION and aggregates")
            );
        }
    };
    built.insert(id, rows);
    Ok(())
}

/// Decodes rows that have the columns of `schema`.
fn decoded(coder: &Coder, schema: &SchemaRef, rows: &[Row]) -> Result<Batch> {
    let columns = coder.decode(rows.iter().map(AsRef::as_ref))?;
    batch_of(Arc::clone(schema), columns, rows.len())
}

/// Arranges rows by their key, which also decides their worker.
fn by_key<'scope>(
    rows: Whole<'scope>,
    schema: &SchemaRef,
    split: Split,
    nulls: Nulls,
    site: Site,
) -> Result<Indexed<'scope, Round>> {
    let whole = Coder::new(schema, (0..schema.fields().len()).collect())?;
    let schema = Arc::clone(schema);
    let keyed = map(rows, site, move |rows| {
        let batch = decoded(&whole, &schema, rows)?;
        let keys = edge::keys_of(&batch, &split, nulls)?;
        Ok(keys.iter().map(Row::from).zip(split.rest.encode_each(&batch)?).collect())
    });
    Ok(layout::by_key(keyed, layout::spread(), "rows by key"))
}

/// Replaces each row by one other, many rows in one call.
fn map<'scope, D: Clone + 'static>(
    rows: Whole<'scope>,
    site: Site,
    mut of: impl FnMut(&[Row]) -> Result<Vec<D>> + 'static,
) -> Collected<'scope, Round, D> {
    let stream = rows.inner.unary(Pipeline, "map", move |_, _| {
        move |input, output| {
            input.for_each(|capability, updates: &mut Vec<(Row, Round, i64)>| {
                let (rows, rest): (Vec<Row>, Vec<(Round, i64)>) =
                    updates.drain(..).map(|(row, time, weight)| (row, (time, weight))).unzip();
                if let Some(produced) = site.attempt(|| of(&rows)) {
                    let produced = produced.into_iter().zip(rest).map(|(row, (time, weight))| (row, time, weight));
                    output.session(&capability).give_iterator(produced);
                }
            });
        }
    });
    stream.as_collection()
}

/// Applies stateless stages. Instead of a weight their input carries the number of each row, by which a result gets the time
/// and weight of its row.
fn transform<'scope>(
    rows: Whole<'scope>,
    mut stages: Transforms,
    input: &SchemaRef,
    output: &SchemaRef,
    site: Site,
) -> Result<Whole<'scope>> {
    let from = Coder::new(input, (0..input.fields().len()).collect())?;
    let to = Coder::new(output, (0..output.fields().len()).collect())?;
    let (input, width) = (with_weight(input), output.fields().len());
    let stream = rows.inner.unary(Pipeline, "transform", move |_, _| {
        move |incoming, outgoing| {
            incoming.for_each(|capability, updates: &mut Vec<(Row, Round, i64)>| {
                let produced = site.attempt(|| {
                    let mut columns = from.decode(updates.iter().map(|(row, _, _)| row.as_ref()))?;
                    let numbers: ArrayRef = Arc::new(Int64Array::from_iter_values(0..updates.len() as i64));
                    columns.push(numbers);
                    let mut emitted = OperatorOutput::default();
                    stages.on_batch(batch_of(Arc::clone(&input), columns, updates.len())?, &mut emitted)?;
                    let mut produced = Vec::new();
                    for batch in emitted.drain() {
                        let numbers = batch.column(width).as_primitive::<Int64Type>().values().to_vec();
                        produced.extend(to.encode_each(&batch)?.into_iter().zip(numbers));
                    }
                    Ok(produced)
                });
                let produced = produced.unwrap_or_default().into_iter().map(|(row, number)| {
                    let (_, time, weight) = &updates[number as usize];
                    (row, *time, *weight)
                });
                outgoing.session(&capability).give_iterator(produced);
            });
        }
    });
    Ok(stream.as_collection())
}
