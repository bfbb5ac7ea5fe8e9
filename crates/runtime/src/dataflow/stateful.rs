//! Builds the steps that see whole epochs: their exchange, their watermarks and their part in checkpoints.

use super::Dataflow;
use crate::checkpointing::projected_rows::{read_projected_rows, restored_projection};
use crate::dataflow::coalesce::coalesce;
use crate::dataflow::join_filter::JoinFilter;
use crate::epochs::reports::Reports;
use crate::epochs::watermarks::Watermarks;
use crate::exchange::routes::{is_exchanged, route_of};
use crate::state::operator_state::OperatorState;
use crate::state::step_checkpoint::{SharedOutbox, StepCheckpointer};
use crate::steps::stateful::{Prelude, StatefulStep, StepOutputs, stateful};
use crate::steps::{Rows, Site, router};
use arrow::datatypes::SchemaRef;
use highwater_core::error::{Error, Result};
use highwater_core::time::{Epoch, Watermark};
use highwater_operator::ordered::top::local::LocalTop;
use highwater_plan::{Action, Old, Route, StepId};
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use timely::dataflow::Stream;
use timely::dataflow::channels::pact::{DistributorPact, Pipeline};
use timely::dataflow::operators::{Concatenate, ConnectLoop, Feedback};

/// What a stateful operator reads.
pub(super) struct Feed<'scope> {
    /// The rows of each input.
    pub rows: Vec<Rows<'scope>>,
    pub reports: Stream<'scope, Epoch, Reports>,
    pub watermarks: Watermarks,
}

impl<'scope> Dataflow<'scope, '_> {
    /// Builds a step with an operator of its own.
    pub(super) fn stateful(&mut self, id: StepId) -> Result<Rows<'scope>> {
        let step = &self.plan.steps[id];
        let state = self.states.remove(&id).ok_or_else(|| Error::internal("a stateful step has no operator"))?;
        let mark = self.local.beginning().mark_of(&step.name);
        let checkpointer = self.checkpointer(id, None).filter(|_| !step.action.over_collections() || state.is_index());
        let state = Rc::new(RefCell::new(state));
        let from = step.inputs[0].from;
        let (Action::Upsert { every, .. }, Some(held)) = (&step.action, self.held_epochs.remove(&from)) else {
            return self.add_operator(id, state, mark, checkpointer);
        };
        let (feedback, emitted) = self.scope.feedback(0);
        let (completed, dead_letters) = held.complete(Rc::clone(&state), emitted, *every, &self.site(id))?;
        self.outputs[from] = Some(self.scope.concatenate([self.output(from), completed]));
        self.dead_letters.entry(from).or_default().push(dead_letters);
        let rows = self.add_operator(id, state, mark, checkpointer)?;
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

    pub(super) fn checkpointer(&self, step: StepId, outbox: Option<SharedOutbox>) -> Option<StepCheckpointer> {
        let checkpoints = self.local.mode.checkpoints_to()?;
        let name = checkpoints.beginning.state_name(&self.plan.steps[step].name).to_owned();
        Some(StepCheckpointer { step, name, outbox })
    }

    /// Builds a step that sees whole epochs, from the watermark `mark` on. Its inputs are routed as the plan says.
    pub(super) fn add_operator(
        &mut self,
        id: StepId,
        state: Rc<RefCell<OperatorState>>,
        mark: Watermark,
        checkpointer: Option<StepCheckpointer>,
    ) -> Result<Rows<'scope>> {
        // a sink has nothing to replay, and its corrections come before those rounds
        let is_sink = matches!(self.plan.steps[id].action, Action::Sink(_));
        let rounds = if is_sink { 0..0 } else { self.replay_rounds.clone() };
        let mut feed = self.feed(id, mark);
        let of_first_phase = self.add_first_phase(id, &mut feed, &mut state.borrow_mut())?;
        let built = self.operator(id, feed, state, checkpointer, Prelude::Replay(rounds));
        self.ends.step_deltas.push(built.step_deltas);
        Ok(match of_first_phase {
            Some(results) => self.scope.concatenate([results, built.rows]),
            None => built.rows,
        })
    }

    /// The inputs of step `id`, from the watermark `mark` on.
    pub(super) fn feed(&mut self, id: StepId, mark: Watermark) -> Feed<'scope> {
        let rows =
            self.plan.operator_inputs(id).into_iter().map(|(reader, n)| self.filtered_input(reader, n)).collect();

        // staged records belong to the epoch of the checkpoint that stores them, also where their own sources have ended before it
        let is_sink = matches!(self.plan.steps[id].action, Action::Sink(_));
        let never_ends = |source: &StepId| match &self.plan.steps[*source].action {
            Action::Source(step) if !step.source.bounded() => {
                self.shared.sources.logs.number_of(*source).is_some() || self.plan.is_of_topic_mirror(&step.table)
            }
            _ => false,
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
        Feed { rows, reports, watermarks: self.watermarks(id, &followed).from(mark) }
    }

    /// The watermarks of step `id`, which follows the reports of `sources`.
    pub(super) fn watermarks(&self, id: StepId, sources: &[StepId]) -> Watermarks {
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
    pub(super) fn operator(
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
            Some(restored) => {
                let mut rows = rows.into_iter();
                let first = self.scope.concatenate([restored].into_iter().chain(rows.next()));
                [first].into_iter().chain(rows).collect()
            }
            None => rows,
        };
        let of_first_phase = std::iter::repeat_n(&Route::Forward, schemas.len() - state.borrow().planned_inputs);
        let inputs = rows.into_iter().zip(schemas);
        let routes = self.plan.operator_inputs(id).into_iter().map(|(reader, n)| route_of(self.plan, reader, n));

        // projected rows are not partitioned like the step's input
        let planned_route = restored_projection(self.local, id).map(|_| &step.inputs[0].route);
        let routes = routes.map(|route| planned_route.unwrap_or(route)).chain(of_first_phase);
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
}
