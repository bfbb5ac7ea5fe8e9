//! Creates a plan's stateful operators, for the workers that run them and for folding their state.

use crate::aggregate::cumulate::CumulateAggregate;
use crate::aggregate::distinct::DistinctKeys;
use crate::aggregate::expiring::ExpiringAggregate;
use crate::aggregate::hop::HopAggregate;
use crate::aggregate::late::late_rows;
use crate::aggregate::open_windows::OpenWindows;
use crate::aggregate::session::SessionAggregate;
use crate::aggregate::session::assign::AssignSessions;
use crate::aggregate::updating::UpdatingAggregate;
use crate::aggregate::windowed::{Aggregate, Feed};
use crate::changes::collection_input::CollectionInput;
use crate::changes::consolidate::Consolidate;
use crate::changes::drop_closed::DropClosed;
use crate::changes::emit_at_end::EmitAtEnd;
use crate::changes::emit_on_close::EmitOnClose;
use crate::changes::expire::Expire;
use crate::changes::held_rows::HeldRows;
use crate::changes::kept_results::KeptResults;
use crate::changes::match_retractions::MatchRetractions;
use crate::changes::net_changes::NetChanges;
use crate::changes::of_touched_keys::OfTouchedKeys;
use crate::changes::passing::Passing;
use crate::changes::renewals::Renewals;
use crate::changes::upsert::Upsert;
use crate::current_watermark::CurrentWatermark;
use crate::forgetting::{Forgettable, Forgetting};
use crate::join::append_join::AppendJoin;
use crate::join::as_of::TemporalJoin;
use crate::join::bounded_join::BoundedJoin;
use crate::join::forgetting_join::{ForgettingJoin, JoinInput};
use crate::join::interval_join::IntervalJoin;
use crate::join::updating_join::UpdatingJoin;
use crate::join::window_join::Join;
use crate::ordered::earliest::Earliest;
use crate::ordered::earliest_by_time::EarliestByTime;
use crate::ordered::keyed_function::KeyedCalls;
use crate::ordered::match_recognize::MatchRecognize;
use crate::ordered::over_time::OverTime;
use crate::ordered::over_within_ttl::OverWithinTtl;
use crate::ordered::rank::Rank;
use crate::ordered::sort::Sort;
use crate::ordered::top::Top;
use crate::ordered::top_within_ttl::TopWithinTtl;
use crate::ordered::updating_over::UpdatingOver;
use crate::ordered::updating_rank::UpdatingRank;
use crate::ordered::updating_top::UpdatingTop;
use crate::processing_time::ProcessingTime;
use crate::range_filter::RangeFilter;
use crate::rows::change_order::ChangeOrder;
use arrow::datatypes::{Field, Fields, Schema, SchemaRef};
use highwater_core::batch::with_weight;
use highwater_core::error::{Error, Result};
use highwater_core::time::Micros;
use highwater_plan::expr::Expr;
use highwater_plan::operator::{MultiInputOperator, OneInput, Operator};
use highwater_plan::{
    Action, AggregateAlgorithm, Aggregation, Emit, Expiry, JoinAlgorithm, JoinScope, JoinStep, Plan, PresentEpochs,
    ReduceAlgorithm, RetractionMatching, Step, StepId, copies, upstream,
};
use std::sync::Arc;

/// An operator, with the columns of its inputs.
pub struct StepOperator {
    /// The operator, without state.
    pub operator: Box<dyn MultiInputOperator>,
    /// The columns of each input, weights included.
    pub inputs: Vec<SchemaRef>,
}

/// The operator of step `id` on `worker` of `workers`; `None` for steps without state of their own.
pub fn operator_of(plan: &Plan, id: StepId, worker: usize, workers: usize) -> Result<Option<StepOperator>> {
    let step = &plan.steps[id];
    let plain = plain_operator(plan, id, worker, workers)?;
    let forgets_by_itself = matches!(&step.action, Action::Join(spec) if spec.scope == JoinScope::Remembered);
    let inputs = match plain {
        Some(plain) if step.forgets() && !forgets_by_itself => plain.inputs,
        plain => return Ok(plain),
    };
    let keys_of = |(port, input): (usize, &SchemaRef)| match &step.action {
        Action::Aggregate(spec) if merges_rows_directly(plan, step.inputs[0].from, workers) => {
            spec.keys.iter().map(|(key, _)| key.clone()).collect()
        }
        _ => keys_of_input(step, port).into_iter().map(|key| Expr::column(input.field(key).name(), key)).collect(),
    };
    let first = &plan.steps[step.inputs[0].from].schema;
    let key = |key: usize| Field::new("key", first.field(key).data_type().clone(), true);
    let own_plan = plan.clone();
    let make = move || {
        let made = plain_operator(&own_plan, id, worker, workers)?;
        Ok(made.ok_or_else(|| Error::internal("a step that forgets has no operator"))?.operator)
    };
    let operator = Forgetting::new(Forgettable {
        make: Box::new(make),
        key_schema: Arc::new(Schema::new(routed_by(step).into_iter().map(key).collect::<Fields>())),
        keys: inputs.iter().enumerate().map(keys_of).collect(),
        ttl: forgets_after(step)[0],
        is_renewed_by_output: matches!(step.action, Action::Top(_) | Action::Earliest(_)),
        waiting: plan.declaration(id).tables.waiting,
        retracts: matches!(step.action, Action::CollectionInput(_)),
    })?;
    Ok(Some(StepOperator { operator: Box::new(operator), inputs }))
}

/// For each input of `step`, the time after which its state is forgotten.
fn forgets_after(step: &Step) -> [Option<Micros>; 2] {
    match step.expiry {
        Some(Expiry::Forget(ttls)) => ttls,
        _ => [None; 2],
    }
}

/// True if a step behind step `id` forgets.
fn is_forgotten_later(plan: &Plan, id: StepId) -> bool {
    let follows = |later: StepId| upstream(&plan.steps, later, |step| &step.inputs).any(|before| before == id);
    (id + 1..plan.steps.len()).any(|later| plan.steps[later].forgets() && follows(later))
}

/// Input `side` of a `join` that forgets.
fn forgetting_join_input<'a>(plan: &'a Plan, join: &Step, side: usize) -> JoinInput<'a> {
    let from = join.inputs[side].from;
    let properties = plan.steps.properties(from);
    let may_miss_retractions = properties.changelog.retracts && properties.retention.may_forget;
    JoinInput {
        schema: &plan.steps[from].schema,
        stamps: plan.unmatched_stamps(from),
        unique_key: properties.keys.first_unique().filter(|_| may_miss_retractions),
        ttl: forgets_after(join)[side],
        order: order_of_changes(plan, from),
    }
}

/// The order in which a step that forgets applies the changes of step `id`.
fn order_of_changes(plan: &Plan, id: StepId) -> ChangeOrder {
    // the planner defers matching only where all other retractions are of older rows
    if plan.steps.properties(id).changelog.retracts_only_older_rows || !plan.unmatched_stamps(id).is_empty() {
        ChangeOrder::RetractionsFirst
    } else {
        ChangeOrder::Net
    }
}

/// As [`operator_of`], without the [`Forgetting`] around it.
fn plain_operator(plan: &Plan, id: StepId, worker: usize, workers: usize) -> Result<Option<StepOperator>> {
    let step = &plan.steps[id];
    let input = |n: usize| edge_schema(plan, step.inputs[n].from);
    let rows = |n: usize| Arc::clone(&plan.steps[step.inputs[n].from].schema);
    let output = Arc::clone(&step.schema);
    let operator: Box<dyn MultiInputOperator> = match &step.action {
        Action::Aggregate(spec) => return aggregate_operator(plan, id, spec, worker, workers).map(Some),
        Action::AssignSessions(spec) => one(AssignSessions::new(spec, input(0), output)?),
        Action::LateRows { lateness, .. } => Box::new(OneInput(late_rows(lateness, &input(0), output)?)),
        Action::Join(spec) => return join_operator(plan, id, spec),

        Action::Rank(spec) => one(Rank::new(Arc::clone(spec), input(0), output)?),
        Action::Top(spec) => one(Top::new(Arc::clone(spec), input(0), &output)?),
        Action::TopWithinTtl(spec, ttl) => one(TopWithinTtl::new(Arc::clone(spec), *ttl, input(0), &output)?),
        Action::Earliest(spec) if let Some(time) = spec.time => {
            one(EarliestByTime::new(spec, time, input(0), output)?.with_grace(step.grace))
        }
        Action::Earliest(spec) => one(Earliest::new(spec, input(0), output)?),
        Action::OverTime(spec) => one(OverTime::new(spec, step.row_ttl(), input(0), output)?.with_grace(step.grace)),
        Action::OverWithinTtl(spec) => {
            one(OverWithinTtl::new(Arc::clone(spec), plan.bounded_ranks(id, &spec.reduce), rows(0), &output)?)
        }
        Action::Match(spec) => one(MatchRecognize::new(Arc::clone(spec), input(0), output)?.with_grace(step.grace)),
        Action::Sort(order) => one(Sort::new(order, input(0))?),
        Action::Reduce(spec) => match plan.reduce_algorithm(id, spec) {
            ReduceAlgorithm::Top(top) => one(UpdatingTop::new(top, rows(0), &output)?),
            ReduceAlgorithm::Rank(ranks) => one(UpdatingRank::new(spec, ranks, rows(0), &output)?),
            ReduceAlgorithm::Over(calls) => one(UpdatingOver::new(spec, calls, rows(0), &output)?),
            ReduceAlgorithm::Differential => return Ok(None),
        },

        Action::CurrentWatermark => one(CurrentWatermark::new(output)),
        Action::ProcessingTime => one(ProcessingTime::new(edge_schema(plan, id), output.fields().len() - 1)),
        Action::TemporalFilter(spec) => Box::new(RangeFilter::temporal(spec, step)?),

        Action::CollectionInput(_) if step.forgets() => {
            let from = step.inputs[0].from;
            one(HeldRows::new(&rows(0), routed_by(step), &plan.unmatched_stamps(from), order_of_changes(plan, from))?)
        }
        Action::CollectionInput(spec) => match (spec.presence, spec.ttl) {
            (PresentEpochs::Last, Some(ttl)) => one(Expire::new(&rows(0), routed_by(step), ttl)),
            (PresentEpochs::Own, _) => one(Passing::new(&output, routed_by(step))),
            _ => {
                let is_updating = plan.steps[step.inputs[0].from].emit == Emit::Updating;
                one(CollectionInput::new(&rows(0), is_updating, routed_by(step), spec))
            }
        },
        Action::OfTouchedKeys => {
            let Action::Reduce(spec) = &plan.steps[step.inputs[0].from].action else {
                return Err(Error::internal("the changes of touched keys are not those of a reduction"));
            };
            let renewals = is_forgotten_later(plan, id).then(|| Renewals::new(spec, &rows(1), &output)).transpose()?;
            let operator = OfTouchedKeys::new([0, 1, 2].map(|port| keys_of_input(step, port)), &rows(1), renewals)?;
            return Ok(Some(StepOperator { operator: Box::new(operator), inputs: vec![input(0), input(1), input(2)] }));
        }
        Action::Consolidate => one(Consolidate::new(&output).with_net_input(plan.has_net_input(id))),
        Action::EmitOnClose(windows) => one(EmitOnClose::new(&output, *windows, routed_by(step))),
        Action::DropClosed(spec) => one(DropClosed::new(spec.clone())),
        Action::EmitAtEnd => one(EmitAtEnd::new(&output, routed_by(step))),
        Action::Upsert { key, every, stable_positions } => {
            let time = copies::source_of(plan, id).and_then(|source| source.time.as_ref());
            one(Upsert::new(key, *every, input(0), &output)?
                .with_forwarded_deletions(copies::forwards_deletions(plan, id))
                .with_tombstones(time.filter(|_| plan.emits_tombstones(id)).map(|time| time.column))
                .with_stable_positions(stable_positions.clone())
                .with_only_keys(copies::keeps_only_keys(plan, id))
                .with_repeats(is_forgotten_later(plan, id)))
        }
        Action::MatchRetractions(matching) => {
            let keeps_order =
                step.forgets() || matches!(matching, RetractionMatching::Lookups | RetractionMatching::UntilExpired(_));
            let order = if keeps_order { order_of_changes(plan, step.inputs[0].from) } else { ChangeOrder::Net };
            one(MatchRetractions::new(&output, routed_by(step), *matching, order)?)
        }
        Action::NetChanges(spec) => {
            let sink =
                plan.sinks().find(|(sink, _)| plan.steps[*sink].inputs[0].from == id).map(|(_, step)| &step.sink);
            let has_equivalent_keys = sink.is_some_and(|sink| sink.equivalent_keys().is_some());
            // a new row replaces the old one only in the same target
            let mut spec = spec.clone();
            spec.key.extend(sink.and_then(|sink| sink.destination_column()));
            let operator = NetChanges::new(&spec, &output)?.with_deletions_first(has_equivalent_keys);
            one(operator.with_kept_additions(plan.keeps_additions(id)))
        }

        Action::KeptResults(spec) => one(KeptResults::new(spec, &output)?),
        Action::Keyed(spec) => one(KeyedCalls::new(Arc::clone(spec), step.row_ttl(), input(0), output)?),
        Action::Custom(custom) => Box::new(OneInput(custom.operator(&rows(0))?)),

        Action::Source(_)
        | Action::DeadLetters
        | Action::Lookup(_)
        | Action::Round
        | Action::Recurse { .. }
        | Action::Transform(_)
        | Action::Union
        | Action::PreAggregate(_)
        | Action::Sink(_)
        | Action::View(_) => return Ok(None),
    };
    Ok(Some(StepOperator { operator, inputs: vec![input(0)] }))
}

/// Adapts an `operator` with one input.
fn one(operator: impl Operator + 'static) -> Box<dyn MultiInputOperator> {
    Box::new(OneInput(Box::new(operator)))
}

fn aggregate_operator(
    plan: &Plan,
    id: StepId,
    spec: &Arc<Aggregation>,
    worker: usize,
    workers: usize,
) -> Result<StepOperator> {
    let step = &plan.steps[id];
    let from = step.inputs[0].from;
    let (feed, input) = if merges_rows_directly(plan, from, workers) {
        (Feed::Rows, Arc::clone(&spec.input))
    } else {
        (Feed::Partials, spec.partial_schema()?)
    };
    let spec = Arc::clone(spec);
    let output = Arc::clone(&step.schema);
    let operator: Box<dyn MultiInputOperator> = match step.aggregate_algorithm(&spec) {
        AggregateAlgorithm::Expiring(keep) => {
            let Action::PreAggregate(in_panes) = &plan.steps[from].action else {
                return Err(Error::internal("an aggregate has no partial half"));
            };
            let aggregate = ExpiringAggregate::new(Arc::clone(in_panes), keep, &output)?;
            let operator = one(aggregate.with_initial_result(worker == 0 && step.begins_with_result));
            return Ok(StepOperator { operator, inputs: vec![edge_schema(plan, from)] });
        }
        AggregateAlgorithm::Cumulate(windows) => {
            Box::new(CumulateAggregate::new(spec, windows, output).with_feed(feed))
        }
        AggregateAlgorithm::Hop(windows) => Box::new(HopAggregate::new(spec, windows, output).with_feed(feed)),
        AggregateAlgorithm::OpenWindows => Box::new(OpenWindows::new(spec, feed, &output)?),
        AggregateAlgorithm::Session => {
            one(SessionAggregate::new(spec, feed, output)?.with_changes(step.updates_open_windows()))
        }
        AggregateAlgorithm::DistinctKeys => one(DistinctKeys::new(spec, feed, output)?),
        AggregateAlgorithm::Updating => one(UpdatingAggregate::new(spec, feed, &output)?
            .with_empty_result(worker == 0, step.begins_with_result)
            .with_forgetting(plan.gets_unknown_retractions(id).then(|| order_of_changes(plan, from)))),
        AggregateAlgorithm::Windowed | AggregateAlgorithm::Final => {
            let aggregate = Aggregate::new(spec, feed, output);
            // without keys all rows go to worker 0
            one(if worker == 0 { aggregate.with_empty_result() } else { aggregate })
        }
    };
    Ok(StepOperator { operator, inputs: vec![input] })
}

/// None for a join that differential dataflow runs.
fn join_operator(plan: &Plan, id: StepId, spec: &Arc<JoinStep>) -> Result<Option<StepOperator>> {
    let step = &plan.steps[id];
    let inputs = [0, 1].map(|side| edge_schema(plan, step.inputs[side].from));
    let (spec, output, of_inputs) = (Arc::clone(spec), Arc::clone(&step.schema), inputs.clone());
    let operator: Box<dyn MultiInputOperator> = match spec.scope {
        JoinScope::InWindows(windows) => Box::new(Join::new(spec, windows, of_inputs, output)),
        JoinScope::AsOf(as_of) => {
            let mut join = TemporalJoin::new(spec, as_of, of_inputs, edge_schema(plan, id))?
                .with_ttl(step.row_ttl())
                .with_grace(step.grace);
            if step.joins_changes_with_versions() {
                join = join.with_changing_rows(plan.key_of_updates(id).as_deref(), plan.version_history(step))?;
            }
            Box::new(if plan.ends_versions_at_tombstones(step) { join.with_tombstones() } else { join })
        }
        JoinScope::WithTable { table } => Box::new(BoundedJoin::new(spec, table, of_inputs, output)),
        JoinScope::Always => match plan.join_algorithm(step) {
            Some(JoinAlgorithm::Append) => Box::new(AppendJoin::new(spec, [&inputs[0], &inputs[1]], output)?),
            Some(JoinAlgorithm::Updating) => return updating_join_operator(plan, id),
            Some(JoinAlgorithm::Range) => {
                let condition = spec.range_condition().expect("the algorithm was chosen for this condition");
                let rows = [0, 1].map(|side| &plan.steps[step.inputs[side].from].schema);
                Box::new(RangeFilter::join(&spec, condition, rows, step)?)
            }
            Some(JoinAlgorithm::Differential) | None => return Ok(None),
        },
        JoinScope::Interval(bounds) => Box::new(IntervalJoin::new(spec, bounds, of_inputs, output)?),
        JoinScope::Remembered => {
            let sides = [0, 1].map(|side| forgetting_join_input(plan, step, side));
            Box::new(
                ForgettingJoin::new(spec, sides, &output, &plan.unmatched_stamps(id), step.emit == Emit::Updating)?
                    .with_repeats(is_forgotten_later(plan, id) || plan.infers_for_keyed_sink(id))
                    .with_forgotten_rows(plan.forgotten_rows(id)),
            )
        }
    };
    Ok(Some(StepOperator { operator, inputs: inputs.to_vec() }))
}

/// None for a join whose work the operator of a later one does.
fn updating_join_operator(plan: &Plan, id: StepId) -> Result<Option<StepOperator>> {
    let Some(chain) = plan.join_chain(id).filter(|_| plan.fused_into(id).is_none()) else { return Ok(None) };
    let edges = chain.inputs.iter().map(|input| input.edge);
    let inputs = edges.map(|(join, side)| edge_schema(plan, plan.steps[join].inputs[side].from)).collect();
    let step = &plan.steps[id];
    let operator = UpdatingJoin::new(chain, Arc::clone(&step.schema), step.emit == Emit::Updating)?;
    Ok(Some(StepOperator { operator: Box::new(operator), inputs }))
}

/// The key columns by which the rows of a step with one input are exchanged; empty if all go to one worker.
fn routed_by(step: &Step) -> Vec<usize> {
    keys_of_input(step, 0)
}

/// As [`routed_by`], for input `port`.
fn keys_of_input(step: &Step, port: usize) -> Vec<usize> {
    step.inputs[port].route.key().to_vec()
}

/// The columns of step `id`'s output, weight included.
pub fn edge_schema(plan: &Plan, id: StepId) -> SchemaRef {
    let step = &plan.steps[id];
    match step.emit {
        Emit::Updating => with_weight(&step.schema),
        Emit::Append | Emit::Final => Arc::clone(&step.schema),
    }
}

/// True if step `id` is a pre-aggregation that is skipped. With a single worker nothing is exchanged, so rows go straight into
/// the aggregate. But if it copies panes into windows, pre-aggregating saves work even then, and an aggregate under a time to live
/// reads nothing but panes. A sum of changes that forgets needs single rows, to tell which of them it has forgotten; their first columns
/// are its keys. Grouping sets are derived from partial results.
pub fn merges_rows_directly(plan: &Plan, id: StepId, workers: usize) -> bool {
    match &plan.steps[id].action {
        Action::PreAggregate(spec) if spec.present.is_some() && plan.gets_unknown_retractions(id + 1) => true,
        Action::PreAggregate(_) if plan.grouping_sets(id).is_some() => false,
        Action::PreAggregate(spec) => {
            workers == 1 && !copies_panes(&plan.steps[id + 1], spec) && plan.steps[id + 1].row_ttl().is_none()
        }
        _ => false,
    }
}

/// True if the aggregate `step` merges each pane into several windows.
fn copies_panes(step: &Step, spec: &Aggregation) -> bool {
    spec.overlapping() && step.aggregate_algorithm(spec) == AggregateAlgorithm::Windowed
}
