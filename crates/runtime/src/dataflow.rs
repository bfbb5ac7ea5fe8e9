//! Builds the dataflow of a plan, step by step, the same on every worker.
//!
//! ```text
//! source ─▶ stateless steps ─▶ exchange ─▶ stateful steps ─▶ views and sinks ─▶ writer ─▶ committer ─▶ publishers
//! └─────── this file ──────┘   └────── stateful.rs ──────┘   └──────────────────── ends.rs ───────────────────┘
//! ```
//! After a change of the plan, `backfill.rs` puts the past before the output of a step, and corrections before the input of a sink.

mod backfill;
pub(crate) mod coalesce;
mod ends;
pub(crate) mod join_filter;
mod key_logs;
mod phases;
mod staged_sinks;
mod stateful;
mod tombstones;
mod unknown_deletions;

pub use crate::{exchange, operators};

use crate::collections::Collections;
use crate::collections::recursion::recurse;
use crate::context::local::Local;
use crate::coordinator::Coordinator;
use crate::coordinator::metronome::metronome;
use crate::dataflow::coalesce::coalesce;
use crate::epochs::reports::{Reports, broadcast, first_receivers};
use crate::materialized::shard_updates::ShardUpdates;
use crate::materialized::view_store::ViewStore;
use crate::metrics::StepCounters;
use crate::operators::{edge_schema, merges_rows_directly};
use crate::process::io_thread::Offload;
use crate::source::omitted_values::HeldEpochs;
use crate::source::restarts::restart_after_refusal;
use crate::source::shared::Sources;
use crate::source::source;
use crate::state::indexes::Indexes;
use crate::state::operator_state::OperatorState;
use crate::state::restore::operator_states;
use crate::steps::async_calls::async_calls;
use crate::steps::async_lookup::async_lookup;
use crate::steps::failing_rows::screen;
use crate::steps::{Pact, Rows, Site, of_an_epoch, routed, stateless, until_the_end};
use arrow::datatypes::SchemaRef;
use backfill::Past;
use ends::Ends;
use highwater_core::batch::with_weight;
use highwater_core::error::Result;
use highwater_core::time::{Epoch, Report};
use highwater_operator::aggregate::grouping_sets::RollUp;
use highwater_operator::aggregate::pre_aggregate::{PreAggregate, PreAggregation};
use highwater_operator::aggregate::session::PreSessions;
use highwater_operator::transform::{AddWeights, Transforms};
use highwater_plan::{Action, Aggregation, Emit, Grouping, GroupingSets, LookupStep, Plan, SourceStep, Stage, StepId};
use highwater_start::tables::is_lookup_table;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use timely::dataflow::channels::pact::{DistributorPact, Pipeline};
use timely::dataflow::operators::{Concatenate, Exchange, Inspect};
use timely::dataflow::{Scope, Stream};

/// The state that only some operators of a worker get.
pub(crate) struct Shared {
    pub sources: Rc<Sources>,
    /// Only worker 0 has one.
    pub coordinator: Option<Rc<Coordinator>>,
    /// The rows of materialized views, for queries.
    pub view_store: Arc<ViewStore>,
    /// The shards of those views, on their way into the store.
    pub shard_updates: Arc<ShardUpdates>,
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
    dataflow.undo_former_rows(orders)?;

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
    /// The restored states of the steps that are still to be built.
    states: BTreeMap<StepId, OperatorState>,
    indexes: Indexes,
    /// The times of the rounds in which spilled rows are replayed. They are the same for all steps, so that the inputs of a join replay the
    /// same keys together.
    replay_rounds: Range<Epoch>,
    /// The output of each step so far; `None` for sinks, views, and steps inside a recursion or a chain of joins.
    outputs: Vec<Option<Rows<'scope>>>,
    reports: BTreeMap<StepId, Stream<'scope, Epoch, Reports>>,
    /// For each source of changes with a key, the epochs that wait for the state of the step that reads it.
    held_epochs: BTreeMap<StepId, HeldEpochs<'scope>>,
    /// For each source: its own dead letters, and those of the steps behind it.
    dead_letters: BTreeMap<StepId, Vec<Rows<'scope>>>,
    /// The inputs of the steps that leave out failing or refused rows, without these rows, and those that a key log reads, too.
    screened: BTreeMap<StepId, Rows<'scope>>,
    /// The pre-aggregations that compute grouping sets from the finest one.
    grouping_sets: BTreeMap<StepId, GroupingSets>,
    collections: Collections<'scope>,
    ends: Ends<'scope, 'a>,
    past: Past<'scope>,
    deletions: Deletions<'scope>,
}

/// Deletions that only some readers of a step take, and that its stream in `outputs` therefore lacks.
#[derive(Default)]
struct Deletions<'scope> {
    /// For each table that has copies: the deleted keys that it had no row of, and their columns.
    unknown: BTreeMap<StepId, (Rows<'scope>, SchemaRef)>,
    /// The whole output of each step that emits tombstones.
    with_tombstones: BTreeMap<StepId, Rows<'scope>>,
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
            states,
            indexes,
            replay_rounds,
            outputs: vec![None; local.plan.steps.len()],
            reports: BTreeMap::new(),
            dead_letters: BTreeMap::new(),
            held_epochs: BTreeMap::new(),
            screened: BTreeMap::new(),
            grouping_sets: (0..local.plan.steps.len())
                .filter_map(|id| Some((id, local.plan.grouping_sets(id)?)))
                .collect(),
            collections: Collections::default(),
            ends: Ends::new(local),
            past: Past::default(),
            deletions: Deletions::default(),
        })
    }

    /// Builds step `id` and records its output, unless a backfill has needed it earlier.
    fn add_step(&mut self, id: StepId) -> Result<()> {
        if self.outputs[id].is_some() {
            return Ok(());
        }
        let Some(rows) = self.step(id)? else { return Ok(()) };
        let rows = self.with_past(id, rows)?;
        let rows = self.without_unknown_deletions(id, rows)?;
        self.outputs[id] = Some(self.without_tombstones(id, rows));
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
            Action::Source(definition) => Some(self.source(id, definition)),
            Action::DeadLetters => {
                self.dead_letters.remove(&step.inputs[0].from).map(|all| self.scope.concatenate(all))
            }
            Action::Transform(stages) => Some(self.transform(id, stages)),
            Action::Union => Some(self.union(id)),
            Action::PreAggregate(spec) => Some(self.pre_aggregate(id, Arc::clone(spec))?),
            Action::Lookup(definition) => Some(self.lookup(id, definition)?),
            Action::Recurse { .. } => {
                let outer = plan.recursion_inputs(id).into_iter().map(|from| (from, self.output(from)));
                Some(recurse(self.scope, id, outer.collect(), self.local)?)
            }
            action if action.over_collections() && !self.states.contains_key(&id) => {
                let inputs = (0..step.inputs.len()).map(|n| self.input(id, n)).collect();
                Some(self.collections.step(id, inputs, self.local)?)
            }
            Action::View(_) => {
                self.view(id);
                None
            }
            Action::Sink(definition) => {
                self.sink(id, definition)?;
                None
            }
            _ => Some(self.stateful(id)?),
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
        let rows = self.without_unwanted_past(id, n, self.output_for(id, n));
        self.with_corrections(id, self.with_unknown_deletions(id, rows))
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

    /// The site of step `id` for a further operator, whose rows the step would otherwise count twice.
    fn uncounted_site(&self, id: StepId) -> Site {
        Site { counters: Arc::new(StepCounters::new()), ..self.site(id) }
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
        streams.rows
    }

    fn transform(&self, id: StepId, stages: &[Stage]) -> Rows<'scope> {
        // The first branch passes the input of all grouping sets on as it is, and the others stay empty.
        if let Some(sets) = self.grouping_sets.values().find(|sets| sets.branches.contains(&id)) {
            return self.scope.concatenate((sets.branches[0] == id).then(|| self.input(id, 0)));
        }
        let (step, rows) = (&self.plan.steps[id], self.input(id, 0));
        if self.grouping_sets.values().any(|sets| sets.copies.contains(&id)) {
            return rows;
        }

        if let (Some(concurrency), Offload::Threads) = (step.action.concurrency(), &self.local.budget.offload) {
            let busy_times = Rc::clone(&self.shared.sources.async_busy_times);
            return async_calls(rows, self.site(id), stages, concurrency, busy_times);
        }
        let updating = self.plan.steps[step.inputs[0].from].emit == Emit::Updating;
        stateless(rows, self.site(id), Transforms::new(stages, updating))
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
}

/// Passes on messages that are addressed to workers, and shows each to `observe`.
fn observed<'scope, T: Clone + 'static>(
    messages: Stream<'scope, Epoch, Vec<(u64, T)>>,
    observe: impl Fn(&T) + 'static,
) -> Stream<'scope, Epoch, Vec<(u64, T)>> {
    Inspect::<Epoch, Vec<(u64, T)>>::inspect(messages, move |(_, message)| observe(message))
}
