//! The parts of a dataflow that only a [backfill](crate::backfill) has.

use super::Dataflow;
use super::stateful::Feed;
use crate::backfill::closed_windows::{OnlyClosed, at_end_of_past, with_window_ends};
use crate::backfill::deferred_changes::defer_changes;
use crate::backfill::edges::{OnlyInsertions, Undo, before};
use crate::backfill::former_keys::{UndoEntries, read_former_keys};
use crate::backfill::incomplete_rows::hold_incomplete;
use crate::backfill::reread::{end_past_at, reread};
use crate::collections::edge::{drop_replayed, keep_epochs};
use crate::context::checkpoints::Checkpoints;
use crate::context::local::Local;
use crate::context::mode::Mode;
use crate::epochs::orders::Orders;
use crate::epochs::reports::{Reports, broadcast, first_receivers};
use crate::operators::{edge_schema, operator_of};
use crate::sink::staging::ReplacementEpoch;
use crate::sink::takes_insertions_only;
use crate::source::tracked;
use crate::state::operator_state::OperatorState;
use crate::steps::failing_rows::screen;
use crate::steps::stateful::Prelude;
use crate::steps::{Rows, Site, router, stateless};
use highwater_checkpoint::sink_keys::SinkKeys;
use highwater_connector::Changes;
use highwater_core::batch::with_weight;
use highwater_core::error::{Error, Result};
use highwater_core::time::Epoch;
use highwater_operator::transform::AddWeights;
use highwater_plan::{Action, Emit, Route, SourceStep, StepId, upstream};
use highwater_start::backfill::dropped_tables::{ConvertRows, DroppedTable, with_stored_types};
use highwater_start::backfill::roles::{Backfill, Correction, FormerStates};
use highwater_start::backfill::sink_keys::KeyedSink;
use highwater_start::beginning::Beginning;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use timely::dataflow::Stream;
use timely::dataflow::operators::Concatenate;

/// The streams that carry the past of a changed plan.
#[derive(Default)]
pub(super) struct Past<'scope> {
    /// In a follower, the metronome's orders, which tell when the former keys of sinks are final.
    orders: Option<Stream<'scope, Epoch, Orders>>,
    /// The reports of the sources that are read again, before the first epoch.
    reports: BTreeMap<StepId, Stream<'scope, Epoch, Reports>>,
    /// For each sink that is corrected, the changes that remove its former rows.
    corrections: BTreeMap<StepId, Rows<'scope>>,
    /// The sinks whose targets are replaced.
    pub replacements: BTreeMap<StepId, ReplacementEpoch>,
}

impl<'scope> Dataflow<'scope, '_> {
    /// The `rows` of step `id`, and before them those of its past that new steps need.
    pub(super) fn with_past(&mut self, id: StepId, rows: Rows<'scope>) -> Result<Rows<'scope>> {
        let Action::Source(definition) = &self.plan.steps[id].action else { return self.with_repetition(id, rows) };
        let rows = self.with_reread(id, definition, rows);
        self.with_converted_rows(id, definition, rows)
    }

    /// The `rows` of input `n` of step `id`, without those of the past that the step has had, or cannot take yet.
    pub(super) fn without_unwanted_past(&self, id: StepId, n: usize, mut rows: Rows<'scope>) -> Rows<'scope> {
        let (from, first) = (self.plan.steps[id].inputs[n].from, self.local.first_epoch());
        // After a restart, collections output all their rows again at times before the first epoch. Earlier runs have passed these on.
        let backfill = self.local.backfill();
        let may_be_early = first > 0 && (self.plan.is_recomputed(from) || backfill.emits(from));
        if may_be_early && !self.plan.gets_replay(id, n) && !backfill.takers.contains(&id) {
            rows = drop_replayed(rows, first);
        }
        let skipped = backfill.skipped_times(id, None, first);
        if !skipped.is_empty() && !self.plan.gets_replay(id, n) {
            rows = keep_epochs(rows, move |epoch| !skipped.contains(&epoch));
        }
        self.without_incomplete_rows(id, from, rows)
    }

    /// In a follower, removes the rows from the input of sink `id` that the primary writes.
    pub(super) fn drop_rows_of_primary(&mut self, id: StepId) {
        if self.local.beginning().follower.as_ref().is_some_and(|role| !role.filled_sinks.contains(&id)) {
            let local = self.local.clone();
            let rows = keep_epochs(self.input(id, 0), move |epoch| !local.mode.is_before_takeover(epoch));
            self.screened.insert(id, rows);
        }
    }

    /// The entries that the former query has left in `keys`.
    pub(super) fn former_keys(&self, keys: SinkKeys, site: Site) -> Rows<'scope> {
        read_former_keys(self.scope.concatenate(self.past.orders.clone()), keys, None, site)
    }

    /// The `rows` of source step `id`, and before them those that it reads again.
    fn with_reread(&mut self, id: StepId, definition: &SourceStep, rows: Rows<'scope>) -> Rows<'scope> {
        if !self.local.backfill().rereads.contains_key(&id) {
            return rows;
        }
        let receivers = first_receivers(&self.local.workers, self.scope.peers());
        let tracked = tracked(definition.clone(), &self.shared.sources.last_read, self.local);
        let (past, reports) = reread(self.scope, id, &tracked, receivers, self.local);
        self.past.reports.insert(id, broadcast(reports, &self.local.workers));
        self.scope.concatenate([past, rows])
    }

    /// The `rows` of source step `id`, and before them the stored rows of its table if those are converted to new types.
    fn with_converted_rows(&mut self, id: StepId, definition: &SourceStep, rows: Rows<'scope>) -> Result<Rows<'scope>> {
        let Some(checkpoints) = self.local.mode.restores_from() else { return Ok(rows) };
        let Beginning { backfill, first, .. } = &checkpoints.beginning;
        let Some(&DroppedTable { step, ref state, .. }) = backfill.converted.get(&id) else { return Ok(rows) };
        let times = backfill.state_times(*first);
        let names = [(self.plan.steps[step].name.clone(), state.name.clone())].into();
        let mut beginning = Beginning::for_replay(backfill.former.clone(), names, *first, Vec::new());
        beginning.backfill.from_state.insert(step);
        let local = Local {
            plan: Arc::new(with_stored_types(self.plan, step, state)),
            mode: Mode::Former(Arc::new(Checkpoints::for_reading(checkpoints.store.clone(), beginning))),
            ..self.local.clone()
        };

        let mut former = Dataflow::new(self.scope, &local, self.shared)?;
        former.states.values_mut().for_each(OperatorState::hide_from_metrics);
        // the steps of the run take no rows before these times
        former.replay_rounds = times.start..times.end.min(times.start + former.replay_rounds.end);
        let convert = ConvertRows {
            key: definition.key.clone(),
            schema: edge_schema(self.plan, step),
            output: edge_schema(self.plan, id),
        };
        let past = stateless(former.rows_in_state(step)?, former.uncounted_site(step), convert);
        self.past.reports.insert(id, end_past_at(self.scope, id, state.watermark, self.local));
        Ok(self.scope.concatenate([past, rows]))
    }

    /// If step `id` is backfilled from another step's state, builds that step, and prepends its restored rows to the output of `id`.
    pub(super) fn prepend_kept_rows(&mut self, id: StepId) -> Result<()> {
        let Some(&state) = self.local.backfill().kept_by.get(&id) else { return Ok(()) };
        let needed: BTreeSet<StepId> = upstream(&self.plan.steps, state, |step| &step.inputs).collect();
        needed.into_iter().try_for_each(|step| self.add_step(step))?;
        let past = before(self.output(state), self.local.first_epoch());
        self.outputs[id] = Some(self.scope.concatenate([past, self.output(id)]));
        Ok(())
    }

    /// The reports of those of `sources` that are read again.
    pub(super) fn past_reports_of(&self, sources: &[StepId]) -> Stream<'scope, Epoch, Reports> {
        self.scope.concatenate(sources.iter().filter_map(|source| self.past.reports.get(source).cloned()))
    }

    /// The `rows` of step `id`, and before them its earlier ones if it repeats those.
    fn with_repetition(&self, id: StepId, rows: Rows<'scope>) -> Result<Rows<'scope>> {
        let (plan, local) = (self.plan, self.local);
        if !local.backfill().repeated.contains(&id) {
            return Ok(rows);
        }
        let step = &plan.steps[id];
        let extended =
            step.updates_open_windows().then(|| Local { plan: Arc::new(with_window_ends(plan, id)), ..local.clone() });
        let own = extended.as_ref().unwrap_or(local);
        let operator = operator_of(&own.plan, id, local.worker, local.context.workers)?;
        let operator = operator.ok_or_else(|| Error::internal("a step to repeat has no operator"))?;
        let mut state = OperatorState::new(id, operator, false, own);
        state.hide_from_metrics();
        let past = (0..plan.steps[id].inputs.len()).map(|n| before(self.output_for(id, n), local.first_epoch()));
        let screened = |rows| match plan.source_of_failing_rows(id) {
            Some(source) => screen(rows, self.site(id), source).rows,
            None => rows,
        };
        let sources = plan.watermark_sources(id);
        let (reports, watermarks) = (self.past_reports_of(&sources), self.watermarks(id, &sources));
        let feed = Feed { rows: past.map(screened).collect(), reports, watermarks };
        let mark = local.beginning().mark_of(&step.name);
        let repeated = self.operator(id, feed, Rc::new(RefCell::new(state)), None, Prelude::Repetition(mark)).rows;
        if extended.is_none() {
            return Ok(self.scope.concatenate([repeated, rows]));
        }
        let site = Site { input: edge_schema(&own.plan, id), ..self.uncounted_site(id) };
        let closed = stateless(repeated, site, OnlyClosed(step.operator_mark(mark)));
        Ok(self.scope.concatenate([closed, at_end_of_past(rows, local.first_epoch())]))
    }

    /// Builds the changes that undo what the former queries have written to the corrected sinks.
    pub(super) fn undo_former_rows(&mut self, orders: Stream<'scope, Epoch, Orders>) -> Result<()> {
        self.past.orders = Some(orders).filter(|_| self.local.is_following());
        let mut sinks_of_states: BTreeMap<&FormerStates, Vec<StepId>> = BTreeMap::new();
        for (sink, correction) in &self.local.backfill().corrected {
            match correction {
                Correction::Keys(keys) => self.undo_keys_of(*sink, Some(keys))?,
                Correction::OtherKeys => self.undo_keys_of(*sink, None)?,
                Correction::Rows(states) => sinks_of_states.entry(states).or_default().push(*sink),
                Correction::All => {
                    self.past.corrections.insert(*sink, self.scope.concatenate(None::<Rows>));
                    self.past.replacements.insert(*sink, ReplacementEpoch::default());
                }
            }
        }
        sinks_of_states.into_iter().try_for_each(|(states, sinks)| self.undo_rows_of(states, &sinks))
    }

    /// Builds the corrections of sink `id` from its former `keys`, and from those that other checkpoints have.
    fn undo_keys_of(&mut self, id: StepId, keys: Option<&SinkKeys>) -> Result<()> {
        let sink =
            KeyedSink::of(self.plan, id).ok_or_else(|| Error::internal("a sink cannot delete its former keys"))?;
        let site = Site { input: sink.entry_schema(), ..self.uncounted_site(id) };
        let others = self.local.backfill().other_keys.get(&id).into_iter().flatten();
        let others = others.map(|(epoch, keys)| {
            read_former_keys(self.scope.concatenate(None), keys.clone(), Some(*epoch), site.clone())
        });
        let entries = self.scope.concatenate(
            keys.map(|keys| self.former_keys(keys.clone(), site.clone())).into_iter().chain(others).collect::<Vec<_>>(),
        );
        let undo = UndoEntries { key: sink.key, schema: self.site(id).input };
        self.past.corrections.insert(id, stateless(entries, site, undo));
        Ok(())
    }

    /// Builds the last steps before `sinks` a second time, over the `states` that their former query has left.
    fn undo_rows_of(&mut self, states: &FormerStates, sinks: &[StepId]) -> Result<()> {
        let Some(checkpoints) = self.local.mode.restores_from() else { return Ok(()) };
        let Beginning { backfill, first, .. } = &checkpoints.beginning;
        let names = states.iter().map(|(id, state)| (self.plan.steps[*id].name.clone(), state.clone())).collect();
        // its rows come before all others
        let before_all =
            Beginning::for_replay(backfill.former.clone(), names, backfill.state_times(*first).start, Vec::new());
        let descriptors = self.plan.state_descriptors();
        let migration_of = |id: &StepId| {
            let step = &self.plan.steps[*id];
            let fit = descriptors[id].fit(step, &before_all.state_of(&step.name)?.descriptor)?;
            Some((step.name.clone(), fit.migration?))
        };
        let migrations = states.keys().filter_map(migration_of).collect();
        let beginning = Beginning { backfill: Backfill::of_former_rows(self.plan, sinks), migrations, ..before_all };
        let checkpoints = Checkpoints::for_reading(checkpoints.store.clone(), beginning);
        let local = Local { mode: Mode::Former(Arc::new(checkpoints)), ..self.local.clone() };

        let mut former = Dataflow::new(self.scope, &local, self.shared)?;
        former.states.values_mut().for_each(OperatorState::hide_from_metrics);
        for id in (0..self.plan.steps.len()).filter(|id| local.backfill().emits(*id)) {
            former.outputs[id] = match local.backfill().from_state.contains(&id) {
                true => Some(former.rows_in_state(id)?),
                false => former.step(id)?,
            };
        }
        for (id, sink) in self.plan.sinks().filter(|(id, _)| sinks.contains(id)) {
            let rows = self.with_weights(id, former.output(self.plan.steps[id].inputs[0].from));
            self.past
                .corrections
                .insert(id, stateless(rows, self.uncounted_site(id), Undo { by_key: sink.replaces_by_key() }));
        }
        Ok(())
    }

    /// The input `rows` of sink `id`, with a weight of 1 if they have none.
    pub(super) fn with_weights(&self, id: StepId, rows: Rows<'scope>) -> Rows<'scope> {
        let from = &self.plan.steps[self.plan.steps[id].inputs[0].from];
        if from.emit == Emit::Updating {
            return rows;
        }
        let site = Site { input: Arc::clone(&from.schema), ..self.uncounted_site(id) };
        stateless(rows, site, AddWeights(with_weight(&from.schema)))
    }

    /// The rows that the restored state of step `id` has, and no others.
    fn rows_in_state(&mut self, id: StepId) -> Result<Rows<'scope>> {
        let state = self.states.remove(&id).ok_or_else(|| Error::internal("a stateful step has no operator"))?;
        let watermarks = self.watermarks(id, &[]);
        let feed = Feed { rows: Vec::new(), reports: self.past_reports_of(&[]), watermarks };
        Ok(self
            .operator(id, feed, Rc::new(RefCell::new(state)), None, Prelude::Replay(self.replay_rounds.clone()))
            .rows)
    }

    /// The input `rows` of step `id`, and before them its corrections if it is a sink that has some. They all have weights then.
    pub(super) fn with_corrections(&self, id: StepId, rows: Rows<'scope>) -> Rows<'scope> {
        let step = &self.plan.steps[id];
        let (Some(corrections), Action::Sink(sink)) = (self.past.corrections.get(&id), &step.action) else {
            return self.with_deferral(id, rows);
        };
        let rows = match takes_insertions_only(self.plan, step.inputs[0].from, sink) {
            true => stateless(rows, self.uncounted_site(id), OnlyInsertions),
            false => self.with_weights(id, rows),
        };
        self.with_deferral(id, self.scope.concatenate([corrections.clone(), rows]))
    }

    /// The `rows` that step `id` reads of step `from`. Those that lack a column wait until it is filled in.
    fn without_incomplete_rows(&self, id: StepId, from: StepId, rows: Rows<'scope>) -> Rows<'scope> {
        let Some(columns) = self.local.backfill().awaited_columns.get(&id) else {
            return rows;
        };
        let source = self.plan.steps[from].inputs[0].from;
        let has_snapshot =
            self.plan.sources().any(|(id, step)| id == source && self.local.takes_new_snapshot(&step.table));
        hold_incomplete(rows, self.reports[&source].clone(), columns.clone(), has_snapshot, self.uncounted_site(id))
    }

    /// The input `rows` of step `id`. If it is a keyed sink that is written again, they wait until its new rows are complete.
    fn with_deferral(&self, id: StepId, rows: Rows<'scope>) -> Rows<'scope> {
        let Action::Sink(step) = &self.plan.steps[id].action else { return rows };
        let is_deferred = match self.local.backfill().corrected.get(&id) {
            Some(Correction::Keys(_) | Correction::OtherKeys | Correction::All) => true,
            // the reader of a changelog needs the retraction of each old row
            Some(Correction::Rows(_)) => step.replaces_by_key() && step.sink.changes() == Changes::Keyed,
            None => self.local.backfill().deferred.contains(&id),
        };
        if !is_deferred {
            return rows;
        }
        let read = self.plan.sources_of(id);
        let is_awaited = |source: &StepId, step: &SourceStep| {
            self.local.takes_new_snapshot(&step.table) || self.local.backfill().reprocessed.contains(source)
        };
        let sources = self.plan.sources().filter(|(source, step)| read.contains(source) && is_awaited(source, step));
        let sources: Vec<u32> = sources.map(|(source, _)| source as u32).collect();
        let reports = self.scope.concatenate(sources.iter().map(|source| self.reports[&(*source as StepId)].clone()));
        let site = self.uncounted_site(id);
        // a former key has to reach the shard that gets the later changes of that key
        let by_equivalent_keys = step.sink.equivalent_keys().map(|_| Arc::clone(&step.sink));
        let router = router(&Route::Key(step.key.clone()), &site.input, &site).by_partitions_of(by_equivalent_keys);
        let due = self.past.replacements.get(&id).cloned().unwrap_or_default();
        let key = step.key.iter().copied().chain(step.sink.destination_column()).collect();
        defer_changes(rows, router, reports, sources, key, due, site)
    }
}
