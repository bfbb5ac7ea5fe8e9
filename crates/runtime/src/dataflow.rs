//! Builds the dataflow of a plan, step by step, the same on every worker.

mod backfill;
pub(crate) mod coalesce;
pub(crate) mod join_filter;
mod key_logs;
mod tombstones;
mod unknown_deletions;

pub use crate::{exchange, operators};

use crate::checkpointing::projected_rows::{read_projected_rows, restored_projection};
use crate::checkpointing::writer::{self, writer};
use crate::collections::Collections;
use crate::collections::edge::{drop_replayed, keep_epochs};
use crate::collections::recursion::recurse;
use crate::context::local::Local;
use crate::coordinator::Coordinator;
use crate::coordinator::committer::committer;
use crate::coordinator::metronome::metronome;
use crate::dataflow::coalesce::coalesce;
use crate::dataflow::join_filter::JoinFilter;
use crate::epochs::orders::Orders;
use crate::epochs::reports::{Reports, broadcast, first_receivers};
use crate::epochs::watermarks::Watermarks;
use crate::exchange::Router;
use crate::exchange::routes::{is_exchanged, route_of};
use crate::materialized::serve::{ViewInput, serve};
use crate::materialized::view_store::ViewStore;
use crate::operators::{StepOperator, edge_schema, merges_rows_directly};
use crate::process::io_thread::Offload;
use crate::sink::exactly_once::ExactlyOnceSinks;
use crate::sink::refused_rows::RefusedRows;
use crate::sink::sink;
use crate::sink::tap::tap;
use crate::source::omitted_values::HeldEpochs;
use crate::source::restarts::restart_after_refusal;
use crate::source::shared::Sources;
use crate::source::source;
use crate::state::indexes::Indexes;
use crate::state::operator_state::OperatorState;
use crate::state::restore::operator_states;
use crate::state::step_checkpoint::{SharedOutbox, StepCheckpointer, StepDelta};
use crate::steps::async_calls::async_calls;
use crate::steps::async_lookup::async_lookup;
use crate::steps::failing_rows::{screen, screen_by};
use crate::steps::stateful::{Prelude, StatefulStep, StepOutputs, stateful};
use crate::steps::{Pact, Rows, Site, of_an_epoch, routed, router, stateless, until_the_end};
use arrow::datatypes::SchemaRef;
use highwater_checkpoint::object::ObjectRef;
use highwater_connector::Delivery;
use highwater_core::batch::with_weight;
use highwater_core::error::{Error, Result};
use highwater_core::time::{Epoch, Report, Watermark};
use highwater_operator::aggregate::grouping_sets::RollUp;
use highwater_operator::aggregate::pre_aggregate::{PreAggregate, PreAggregation};
use highwater_operator::aggregate::session::PreSessions;
use highwater_operator::ordered::top::local::LocalTop;
use highwater_operator::transform::{AddWeights, Transforms};
use highwater_plan::{
    Action, Aggregation, Emit, Grouping, GroupingSets, LookupStep, Old, Plan, Route, SinkStep, SourceStep, StepId,
};
use highwater_start::tables::is_lookup_table;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use timely::dataflow::channels::pact::{DistributorPact, Pipeline};
use timely::dataflow::operators::{Concatenate, ConnectLoop, Exchange, Feedback, Inspect, Probe};
use timely::dataflow::{Scope, Stream};

/// The state that only some operators of a worker get.
pub(crate) struct Shared {
    pub sources: Rc<Sources>,
    /// Only worker 0 has one.
    pub coordinator: Option<Rc<Coordinator>>,
    /// The rows of materialized views, for queries.
    pub view_store: Arc<ViewStore>,
}

/// Builds all operators of `local`'s plan in `scope`, with the state of the checkpoint from which the run begins. Returns the times at
/// which spilled rows are replayed.
pub(crate) fn build(scope: Scope<'_, Epoch>, local: &Local, shared: &Shared) -> Result<Range<Epoch>> {
    let absent = Rc::clone(&shared.sources.absent);
    let set_aside = move |error, id, local: &Local| restart_after_refusal(error, id, &absent, local);
    _ = local.origins.set_aside.set(Box::new(set_aside));

    let orders = metronome(scope, shared.coordinator.as_ref(), local)?.exchange(|(worker, _)| *worker);
    let mut dataflow = Dataflow::new(scope, local, shared)?;
    let (worker, sources) = (local.clone(), Rc::clone(&shared.sources));
    let orders = observed(orders, move |order| {
        worker.on_order(order);
        sources.inboxes.deliver(order);
    });
    if local.is_following() {
        dataflow.orders = orders;
    }
    dataflow.undo_former_rows()?;
    let plan = &local.plan;
    // dead letters come from later steps, too; a sink that is written exactly once follows the reports of all sources
    let mut sinks = Vec::new();
    for is_behind_dead_letters in [false, true] {
        for id in (0..plan.steps.len()).filter(|id| plan.is_behind_dead_letters(*id) == is_behind_dead_letters) {
            if let Action::Sink(definition) = &plan.steps[id].action {
                dataflow.screen_sink(id, definition)?;
                sinks.push(id);
            } else {
                dataflow.add_step(id)?;
            }
        }
    }
    sinks.into_iter().try_for_each(|id| dataflow.add_step(id))?;
    let replay_rounds = dataflow.replay_rounds.clone();
    dataflow.finish()?;
    Ok(replay_rounds)
}

/// A dataflow under construction: the streams that later steps and the operators at its end connect to.
struct Dataflow<'scope, 'a> {
    scope: Scope<'scope, Epoch>,
    local: &'a Local,
    plan: &'a Plan,
    shared: &'a Shared,
    /// In a follower, the metronome's orders; otherwise empty.
    orders: Stream<'scope, Epoch, Orders>,
    /// The restored states of the steps that are still to be built.
    states: BTreeMap<StepId, OperatorState>,
    indexes: Indexes,
    /// The times of the rounds in which spilled rows are replayed. They are the same for all steps, so that the inputs of a join replay the
    /// same keys together.
    replay_rounds: Range<Epoch>,
    /// The output of each step so far; `None` for sinks, views, and steps inside a recursion or a chain of joins.
    outputs: Vec<Option<Rows<'scope>>>,
    reports: BTreeMap<StepId, Stream<'scope, Epoch, Reports>>,
    /// The reports of the sources that are read again, before the first epoch.
    past_reports: BTreeMap<StepId, Stream<'scope, Epoch, Reports>>,
    /// For each sink that is corrected, the changes that remove its former rows.
    corrections: BTreeMap<StepId, Rows<'scope>>,
    /// For each table that has copies: the deleted keys that it had no row of, and their columns.
    unknown_deletions: BTreeMap<StepId, (Rows<'scope>, SchemaRef)>,
    /// The whole output of each step that emits tombstones; `outputs` has it without them.
    with_tombstones: BTreeMap<StepId, Rows<'scope>>,
    /// For each source of changes with a key, the epochs that wait for the state of the step that reads it.
    held_epochs: BTreeMap<StepId, HeldEpochs<'scope>>,
    /// For each source: its own dead letters, and those of the steps behind it.
    dead_letters: BTreeMap<StepId, Vec<Rows<'scope>>>,
    /// The inputs of the steps that leave out failing or refused rows, without these rows, and those that a key log reads, too.
    screened: BTreeMap<StepId, Rows<'scope>>,
    /// The pre-aggregations that compute grouping sets from the finest one.
    grouping_sets: BTreeMap<StepId, GroupingSets>,
    collections: Collections<'scope>,
    step_deltas: Vec<Stream<'scope, Epoch, Vec<StepDelta>>>,
    /// Brings the parts that key logs write early to the writer of checkpoints.
    log_parts: (Sender<ObjectRef>, Receiver<ObjectRef>),
    /// Streams without rows, whose frontiers tell how far at-least-once sinks have written, and exactly-once sinks staged.
    written: Vec<Rows<'scope>>,
    staged: Vec<Rows<'scope>>,
    exactly_once: ExactlyOnceSinks<'a>,
    /// In a replay: the inputs of the sinks, which are shown instead of written.
    tapped: Vec<(Rows<'scope>, Router, Site)>,
    views: Vec<ViewInput<'scope>>,
}

/// What a stateful operator reads.
struct Feed<'scope> {
    /// The rows of each input.
    rows: Vec<Rows<'scope>>,
    reports: Stream<'scope, Epoch, Reports>,
    watermarks: Watermarks,
}

impl<'scope, 'a> Dataflow<'scope, 'a> {
    fn new(scope: Scope<'scope, Epoch>, local: &'a Local, shared: &'a Shared) -> Result<Self> {
        let mut indexes = Indexes::of(local);
        let states = operator_states(local, &mut indexes)?;
        let to_replay = states.values().map(OperatorState::bytes_to_replay).sum::<u64>();
        let times = local.backfill().state_times(local.first_epoch());
        let rounds = local.budget.replay_rounds(to_replay);
        let replay_rounds = times.start..times.end.min(times.start + rounds);
        Ok(Dataflow {
            scope,
            local,
            plan: &local.plan,
            shared,
            orders: scope.concatenate([]),
            states,
            indexes,
            replay_rounds,
            outputs: vec![None; local.plan.steps.len()],
            reports: BTreeMap::new(),
            past_reports: BTreeMap::new(),
            corrections: BTreeMap::new(),
            unknown_deletions: BTreeMap::new(),
            with_tombstones: BTreeMap::new(),
            dead_letters: BTreeMap::new(),
            held_epochs: BTreeMap::new(),
            screened: BTreeMap::new(),
            grouping_sets: (0..local.plan.steps.len())
                .filter_map(|id| Some((id, local.plan.grouping_sets(id)?)))
                .collect(),
            collections: Collections::default(),
            step_deltas: Vec::new(),
            log_parts: channel(),
            written: Vec::new(),
            staged: Vec::new(),
            exactly_once: ExactlyOnceSinks::new(local),
            tapped: Vec::new(),
            views: Vec::new(),
        })
    }

    /// Builds step `id` and records its output, unless a backfill has needed it earlier.
    fn add_step(&mut self, id: StepId) -> Result<()> {
        if self.outputs[id].is_some() {
            return Ok(());
        }
        self.outputs[id] = self.step(id)?.map(|rows| self.without_tombstones(id, rows));
        self.prepend_kept_rows(id)
    }

    /// Builds step `id` and returns its output.
    fn step(&mut self, id: StepId) -> Result<Option<Rows<'scope>>> {
        let plan = self.plan;
        let step = &plan.steps[id];
        if let Some(source) = plan.source_of_failing_rows(id) {
            let screened = screen(self.input(id, 0), self.site(id), source);
            self.dead_letters.entry(source).or_default().push(screened.dead_letters);
            if matches!(step.action, Action::Transform(_)) {
                return Ok(Some(screened.rows));
            }
            self.screened.insert(id, screened.rows);
        }
        Ok(match &step.action {
            // steps inside a recursion or a chain of joins are built by the step that ends it
            _ if plan.is_in_recursion(id) || plan.fused_into(id).is_some() => None,
            Action::Recurse { .. } => {
                let outer = plan.recursion_inputs(id).into_iter().map(|from| (from, self.output(from)));
                Some(recurse(self.scope, id, outer.collect(), self.local)?)
            }
            Action::Source(definition) => {
                let rows = self.source(id, definition);
                Some(self.with_converted_rows(id, definition, rows)?)
            }
            Action::DeadLetters => {
                self.dead_letters.remove(&step.inputs[0].from).map(|all| self.scope.concatenate(all))
            }
            // the first branch passes the input of all grouping sets on as it is, and the others stay empty
            Action::Transform(_)
                if let Some(sets) = self.grouping_sets.values().find(|sets| sets.branches.contains(&id)) =>
            {
                Some(self.scope.concatenate((sets.branches[0] == id).then(|| self.input(id, 0))))
            }
            Action::Transform(_) if self.grouping_sets.values().any(|sets| sets.copies.contains(&id)) => {
                Some(self.input(id, 0))
            }
            Action::Transform(stages)
                if let (Some(concurrency), Offload::Threads) =
                    (step.action.concurrency(), &self.local.budget.offload) =>
            {
                Some(async_calls(
                    self.input(id, 0),
                    self.site(id),
                    stages,
                    concurrency,
                    Rc::clone(&self.shared.sources.async_busy_times),
                ))
            }
            Action::Transform(stages) => {
                let updating = plan.steps[step.inputs[0].from].emit == Emit::Updating;
                Some(stateless(self.input(id, 0), self.site(id), Transforms::new(stages, updating)))
            }
            Action::Union => Some(self.union(id)),
            Action::PreAggregate(spec) => Some(self.pre_aggregate(id, Arc::clone(spec))?),
            Action::Lookup(definition) => Some(self.lookup(id, definition)?),
            action if action.over_collections() && !self.states.contains_key(&id) => {
                let inputs = (0..step.inputs.len()).map(|n| self.input(id, n)).collect();
                Some(self.collections.step(id, inputs, self.local)?)
            }
            Action::View(_) => {
                self.view(id);
                None
            }
            Action::Sink(definition) => {
                self.add_key_log(id)?;
                self.drop_rows_of_primary(id);
                self.sink(id, definition)?;
                None
            }
            _ => {
                let rows = self.stateful(id)?;
                let rows = self.with_repetition(id, rows)?;
                Some(self.without_unknown_deletions(id, rows)?)
            }
        })
    }

    fn output(&self, id: StepId) -> Rows<'scope> {
        self.outputs[id].clone().expect("no step reads a sink, a view, or the inside of a recursion")
    }

    /// The rows of input `n` of step `id`.
    fn input(&self, id: StepId, n: usize) -> Rows<'scope> {
        if let Some(rows) = self.screened.get(&id) {
            return rows.clone();
        }
        let (from, first) = (self.plan.steps[id].inputs[n].from, self.local.first_epoch());
        // after a restart, collections output all their rows again at times before the first epoch; earlier runs have passed these on
        let backfill = self.local.backfill();
        let may_be_early = first > 0 && (self.plan.is_recomputed(from) || backfill.emits(from));
        let rows = match may_be_early && !self.plan.gets_replay(id, n) && !backfill.takers.contains(&id) {
            true => drop_replayed(self.output_for(id, n), first),
            false => self.output_for(id, n),
        };
        let rows = self.without_incomplete_rows(id, from, rows);
        let rows = self.with_corrections(id, self.with_unknown_deletions(id, rows));
        self.with_deferral(id, rows)
    }

    /// The rows of the only input of step `id`, ready to take its route.
    fn coalesced_input(&self, id: StepId) -> Rows<'scope> {
        let site = self.site(id);
        coalesce(self.input(id, 0), &self.plan.steps[id].inputs[0].route, &site.input, &site)
    }

    /// The site of step `id`, with the columns of its first input.
    fn site(&self, id: StepId) -> Site {
        let from = self.plan.steps[id].inputs[0].from;
        let input = match self.local.backfill().corrected.contains_key(&id) {
            true => with_weight(&self.plan.steps[from].schema),
            false => edge_schema(self.plan, from),
        };
        Site { id, input, counters: self.local.counters(id), local: self.local.clone() }
    }

    fn source(&mut self, id: StepId, definition: &SourceStep) -> Rows<'scope> {
        let receivers = first_receivers(&self.local.workers, self.scope.peers());
        let streams = source(self.scope, id, definition, Rc::clone(&self.shared.sources), receivers, self.local);
        let reports = broadcast(streams.reports, &self.local.workers);
        let (sources, coordinator) = (Rc::clone(&self.shared.sources), self.shared.coordinator.clone());
        let may_be_awaited = is_lookup_table(self.plan, id);
        let observe = move |report: &Report| {
            coordinator.iter().for_each(|coordinator| coordinator.on_report(report));
            if may_be_awaited {
                sources.bootstrap.on_report(report);
            }
        };
        self.reports.insert(id, observed(reports, observe));
        self.held_epochs.extend(streams.held_epochs.map(|held| (id, held)));
        self.dead_letters.insert(id, vec![streams.dead_letters]);
        self.with_reread(id, definition, streams.rows)
    }

    fn union(&self, id: StepId) -> Rows<'scope> {
        let step = &self.plan.steps[id];
        let rows = |n: usize| match self.plan.steps[step.inputs[n].from].emit {
            Emit::Append | Emit::Final if step.emit == Emit::Updating => {
                let site = Site { input: Arc::clone(&step.schema), ..self.site(id) };
                stateless(self.input(id, n), site, AddWeights(with_weight(&step.schema)))
            }
            _ => self.input(id, n),
        };
        self.scope.concatenate((0..step.inputs.len()).map(rows))
    }

    fn pre_aggregate(&self, id: StepId, spec: Arc<Aggregation>) -> Result<Rows<'scope>> {
        let rows = self.input(id, 0);
        if merges_rows_directly(self.plan, id, self.scope.peers()) {
            return Ok(rows);
        }
        let Some(sets) = self.grouping_sets.get(&id) else { return self.partial_results(rows, self.site(id), spec) };
        let site = Site { input: Arc::clone(&sets.finest.input), ..self.site(id) };
        let finest = self.partial_results(rows, site, Arc::clone(&sets.finest))?;
        let site = Site { input: sets.finest.partial_schema()?, ..self.uncounted_site(id) };
        Ok(stateless(finest, site, RollUp::new(sets, spec.partial_schema()?)?))
    }

    fn partial_results(&self, rows: Rows<'scope>, site: Site, spec: Arc<Aggregation>) -> Result<Rows<'scope>> {
        Ok(match spec.grouping {
            // there are no results before the end, so partial ones may be collected until then, unless checkpoints need them
            Grouping::Final if self.local.mode.restores_from().is_none() => {
                until_the_end(rows, site, PreAggregate::new(spec)?)
            }
            Grouping::Session { .. } => of_an_epoch(rows, site, move || PreSessions::new(Arc::clone(&spec))),
            _ => {
                let decision = Arc::new(PreAggregation::default());
                of_an_epoch(rows, site, move || PreAggregate::of_an_epoch(&spec, &decision))
            }
        })
    }

    fn lookup(&self, id: StepId, definition: &LookupStep) -> Result<Rows<'scope>> {
        let step = &self.plan.steps[id];
        let room = Rc::clone(&self.shared.sources.lookup_room);
        routed(self.coalesced_input(id), &step.inputs[0].route, self.site(id), |rows, pact, site| match pact {
            Pact::Pipeline => async_lookup(rows, Pipeline, definition, room, site),
            Pact::Exchange(router) => async_lookup(rows, DistributorPact(|_| *router), definition, room, site),
        })
    }

    /// Builds a step with an operator of its own.
    fn stateful(&mut self, id: StepId) -> Result<Rows<'scope>> {
        let step = &self.plan.steps[id];
        let state = self.states.remove(&id).ok_or_else(|| Error::internal("a stateful step has no operator"))?;
        let mark = self.local.beginning().mark_of(&step.name);
        let checkpointer = self.checkpointer(id, None).filter(|_| !step.action.over_collections() || state.is_index());
        let state = Rc::new(RefCell::new(state));
        let from = step.inputs[0].from;
        let (Action::Upsert { every, .. }, Some(held)) = (&step.action, self.held_epochs.remove(&from)) else {
            return Ok(self.add_operator(id, state, mark, checkpointer));
        };
        let (feedback, emitted) = self.scope.feedback(0);
        let (completed, dead_letters) = held.complete(Rc::clone(&state), emitted, *every, &self.site(id))?;
        self.outputs[from] = Some(self.scope.concatenate([self.output(from), completed]));
        self.dead_letters.entry(from).or_default().push(dead_letters);
        let rows = self.add_operator(id, state, mark, checkpointer);
        rows.clone().connect_loop(feedback);
        Ok(rows)
    }

    /// As [`Dataflow::input`], without rows that need not be exchanged.
    fn filtered_input(&self, id: StepId, n: usize) -> Rows<'scope> {
        match JoinFilter::of(self.plan, id, n).filter(|_| self.scope.peers() > 1) {
            Some(filter) => filter.build(self.input(id, n), self.input(id, 1 - n), self.site(id)),
            None => self.input(id, n),
        }
    }

    fn checkpointer(&self, step: StepId, outbox: Option<SharedOutbox>) -> Option<StepCheckpointer> {
        let checkpoints = self.local.mode.checkpoints_to()?;
        let name = checkpoints.beginning.state_name(&self.plan.steps[step].name).to_owned();
        Some(StepCheckpointer { step, name, outbox })
    }

    /// Builds a step that sees whole epochs, from the watermark `mark` on. Its inputs are routed as the plan says.
    fn add_operator(
        &mut self,
        id: StepId,
        state: Rc<RefCell<OperatorState>>,
        mark: Watermark,
        checkpointer: Option<StepCheckpointer>,
    ) -> Rows<'scope> {
        let rows =
            self.plan.operator_inputs(id).into_iter().map(|(reader, n)| self.filtered_input(reader, n)).collect();
        // staged records belong to the epoch of the checkpoint that stores them, also where their own sources have ended before it
        let is_sink = matches!(self.plan.steps[id].action, Action::Sink(_));
        let never_ends = |source: &StepId| {
            let is_bounded = matches!(&self.plan.steps[*source].action, Action::Source(step) if step.source.bounded());
            self.shared.sources.logs.number_of(*source).is_some() && !is_bounded
        };
        let mut sources = self.plan.watermark_sources(id);
        if is_sink && !sources.iter().any(never_ends) {
            sources = self.reports.keys().copied().collect();
        }
        let mut followed = self.plan.clock_sources(id);
        followed.retain(|source| !sources.contains(source));
        followed.extend(&sources);
        let live = followed.iter().filter_map(|source| self.reports.get(source).cloned());
        let past = (self.local.backfill().takers.contains(&id) && !is_sink).then(|| self.past_reports_of(&sources));
        let mut streams = Vec::from_iter(live.chain(past));
        let reports = if streams.len() == 1 { streams.remove(0) } else { self.scope.concatenate(streams) };
        let feed = Feed { rows, reports, watermarks: self.watermarks(id, &followed).from(mark) };
        // a sink has nothing to replay, and its corrections come before those rounds
        let rounds = if is_sink { 0..0 } else { self.replay_rounds.clone() };
        let built = self.operator(id, feed, state, checkpointer, Prelude::Replay(rounds));
        self.step_deltas.push(built.step_deltas);
        built.rows
    }

    /// The watermarks of step `id`, which follows the reports of `sources`.
    fn watermarks(&self, id: StepId, sources: &[StepId]) -> Watermarks {
        let step = &self.plan.steps[id];
        let followed: Vec<u32> = sources.iter().map(|&source| source as u32).collect();
        let timed: Vec<u32> = self.plan.event_time_sources(id).iter().map(|&source| source as u32).collect();
        let stays_finite = step.retracts_expired_rows() && !step.rules.has(Old::FewerTtls);
        Watermarks::new(&followed, self.scope.peers(), step.lateness)
            .timed_by(&timed)
            .staying_finite(stays_finite)
            .with_grace(step.grace)
    }

    /// Builds an operator for step `id`.
    fn operator(
        &self,
        id: StepId,
        Feed { rows, reports, watermarks }: Feed<'scope>,
        state: Rc<RefCell<OperatorState>>,
        checkpointer: Option<StepCheckpointer>,
        prelude: Prelude,
    ) -> StepOutputs<'scope> {
        let step = &self.plan.steps[id];
        let schemas = state.borrow().inputs.clone();
        let site = Site { input: Arc::clone(&schemas[0]), ..self.site(id) };
        let replayed = (!self.indexes.unreplayed.contains(&id)).then(|| self.uncounted_site(id));
        let rows = match replayed.and_then(|site| read_projected_rows(self.scope, site)) {
            Some(restored) => vec![self.scope.concatenate([restored].into_iter().chain(rows))],
            None => rows,
        };
        let inputs = rows.into_iter().zip(schemas);
        let routes = self.plan.operator_inputs(id).into_iter().map(|(reader, n)| route_of(self.plan, reader, n));
        // projected rows are not partitioned like the step's input
        let planned_route = restored_projection(self.local, id).map(|_| &step.inputs[0].route);
        let routes = routes.map(|route| planned_route.unwrap_or(route));
        let stateful_step = StatefulStep::new(site.clone(), state, watermarks, checkpointer, prelude);
        if self.scope.peers() == 1 || !routes.clone().any(|route| is_exchanged(self.plan, id, route)) {
            stateful(inputs.map(|(rows, _)| (rows, Pipeline)).collect(), reports, stateful_step)
        } else {
            let exchanged = |((rows, schema), route): ((Rows<'scope>, SchemaRef), &Route)| {
                let local_top = match &step.action {
                    Action::Top(spec) => site.attempt(|| LocalTop::new(spec, &schema)),
                    _ => None,
                };
                let router = router(route, &schema, &site).with_local_top(local_top);
                (coalesce(rows, route, &schema, &site), DistributorPact(|_| router))
            };
            stateful(inputs.zip(routes).map(exchanged).collect(), reports, stateful_step)
        }
    }

    fn view(&mut self, id: StepId) {
        let site = self.site(id);
        let router = router(&Route::Single, &site.input, &site);
        if let Some(replay) = self.local.mode.recorded() {
            let tapped = replay.extras.views.then(|| (self.input(id, 0), router, site));
            return self.tapped.extend(tapped);
        }
        let sources = self.plan.watermark_sources(id);
        let followed: Vec<u32> = sources.iter().map(|source| *source as u32).collect();
        let tables = self.plan.sources().filter(|(source, _)| sources.contains(source)).map(|(_, source)| source);
        let mark = self.local.beginning().mark_of_tables(tables);
        let watermarks = Watermarks::new(&followed, self.scope.peers(), 0).from(mark);
        let index = self.indexes.stored.remove(&id);
        self.views.push(ViewInput { rows: self.input(id, 0), router, site, watermarks, index });
    }

    /// In a follower, removes the rows from the input of sink `id` that the primary writes.
    fn drop_rows_of_primary(&mut self, id: StepId) {
        if self.local.beginning().follower.as_ref().is_some_and(|role| !role.filled_sinks.contains(&id)) {
            let local = self.local.clone();
            let rows = keep_epochs(self.input(id, 0), move |epoch| !local.mode.is_before_takeover(epoch));
            self.screened.insert(id, rows);
        }
    }

    /// Removes the rows that sink `id` would refuse from its input, if they are not to end the run.
    fn screen_sink(&mut self, id: StepId, definition: &SinkStep) -> Result<()> {
        let Some(refused) = RefusedRows::of(definition, self.site(id))? else { return Ok(()) };
        let source = refused.source;
        let screened = screen_by(self.input(id, 0), self.site(id), move |rows, _| refused.split(rows));
        if let Some(source) = source {
            self.dead_letters.entry(source).or_default().push(screened.dead_letters);
        }
        self.screened.insert(id, screened.rows);
        Ok(())
    }

    fn sink(&mut self, id: StepId, definition: &'a SinkStep) -> Result<()> {
        let (site, input) = (self.site(id), &self.plan.steps[id].inputs[0]);
        if self.local.mode.recorded().is_some() {
            self.tapped.push((self.input(id, 0), router(&Route::Single, &site.input, &site), site));
        } else if definition.delivery == Delivery::ExactlyOnce {
            let (staging, outbox) = self.exactly_once.stage(id, definition)?;
            let operator = StepOperator { operator: Box::new(staging), inputs: vec![site.input] };
            let state = Rc::new(RefCell::new(OperatorState::new(id, operator, false, self.local)));
            let staged = self.add_operator(id, state, Watermark::NONE, self.checkpointer(id, outbox));
            self.staged.push(staged);
        } else {
            self.written.push(routed(self.coalesced_input(id), &input.route, site, |rows, pact, site| match pact {
                Pact::Pipeline => sink(rows, Pipeline, definition, input.from, site),
                Pact::Exchange(router) => sink(rows, DistributorPact(|_| *router), definition, input.from, site),
            }));
        }
        Ok(())
    }

    /// Builds the operators behind the steps: the probe, and those that write, commit and publish checkpoints.
    fn finish(mut self) -> Result<()> {
        let Dataflow { scope, local, shared, staged: mut done, .. } = self;
        let reports = || scope.concatenate(self.reports.values().cloned());
        if let Some(replay) = local.mode.recorded() {
            let mut tapped = self.tapped;
            tapped.sort_by_key(|(_, _, site)| site.id);
            done.push(tap(scope, tapped, replay.results.clone(), local));
        }
        if !self.views.is_empty() {
            let partial_epochs =
                shared.coordinator.as_ref().map(|own| Rc::clone(&own.partial_epochs)).unwrap_or_default();
            let (store, absent) = (Arc::clone(&shared.view_store), Rc::clone(&shared.sources.absent));
            let served = serve(scope, self.views, reports(), store, partial_epochs, absent, local)?;
            done.push(served.rows);
            self.step_deltas.push(served.step_deltas);
        }
        let written = scope.concatenate(self.written);
        done.push(written.clone());
        scope.concatenate(done).probe_with(&local.probe);

        let Some(checkpoints) = local.mode.checkpoints_to() else { return Ok(()) };
        let inputs = writer::Inputs {
            step_deltas: scope.concatenate(self.step_deltas),
            reports: reports(),
            done: written,
            log_parts: self.log_parts.1,
        };
        let reports = inputs.reports.clone();
        let outboxes = self.exactly_once.outboxes.clone().into_iter();
        let acks = writer(scope, inputs, outboxes.collect(), local, checkpoints)?;
        let sources = Rc::clone(&shared.sources);
        let outputs = Rc::new(RefCell::new(Arc::new(checkpoints.beginning.outputs())));
        let commits = committer(acks, reports, Rc::clone(&outputs), shared.coordinator.as_ref(), local, checkpoints)?;
        let commits = observed(commits, move |committed| sources.acknowledgements.run(|epoch| epoch <= *committed));
        self.exactly_once.publish(&commits, &outputs, checkpoints);
        Ok(())
    }
}

/// Passes on messages that are addressed to workers, and shows each to `observe`.
fn observed<'scope, T: Clone + 'static>(
    messages: Stream<'scope, Epoch, Vec<(u64, T)>>,
    observe: impl Fn(&T) + 'static,
) -> Stream<'scope, Epoch, Vec<(u64, T)>> {
    Inspect::<Epoch, Vec<(u64, T)>>::inspect(messages, move |(_, message)| observe(message))
}
