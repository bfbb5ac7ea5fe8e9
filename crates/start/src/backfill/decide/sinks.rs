//! Decides which sinks are filled, written again or corrected.

use super::{Decider, lineages_with};
use crate::backfill::empty_targets::EmptyTarget;
use crate::backfill::roles::{Correction, FormerStates, KnownKeys, back_to_state, holds_rows, input_states};
use crate::backfill::sink_keys::{KeyedSink, can_delete, can_replace_contents};
use crate::backfill::supply::{Supplies, has_results_in_state};
use crate::backfill::verdict::{Caveat, Fill, KeyChange, Past, Reason, RefillAdvice, Refusal, Remedy};
use crate::backfill::wording::advise_without_backfill;
use crate::captions::describe_output;
use crate::changed_sinks::{SinkChange, has_unpublished};
use highwater_connector::Changes;
use highwater_core::error::Result;
use highwater_plan::{Action, Emit, SinkStep, StepId, is_volatile};
use std::collections::BTreeSet;

impl Decider<'_> {
    pub(super) fn sink(&mut self, id: StepId, sink: &SinkStep) -> Result<()> {
        if self.is_refilled(id) && sink.replaces_by_key() {
            return self.refill(id, sink);
        }
        if self.is_new(id) {
            return self.new_sink(id, sink);
        }
        let change = self.sink_changes.of(id);
        match change {
            SinkChange::Readdressed => {
                let keyed = sink.replaces_by_key().then(|| sink.table.clone());
                self.decision.caveats.insert(id, Caveat::Readdressed(keyed));
            }
            SinkChange::Moved(former) if !sink.replaces_by_key() => return self.moved_sink(id, sink, former),
            SinkChange::Renamed(former) => _ = self.decision.pasts.insert(id, Past::InTarget(former.clone())),
            _ => {}
        }
        // events are history: a new snapshot adds its differences to them, and nothing is written again
        if self.plan.has_events(id) && !matches!(change, SinkChange::Moved(_)) && !self.follows_new_changelog(id) {
            return Ok(());
        }
        let is_outdated = self.is_outdated(id) || matches!(change, SinkChange::Moved(_));
        // rows that were appended are history, whatever the query is now
        if !sink.replaces_by_key() && self.plan.steps[id].emit != Emit::Updating {
            self.decision.caveats.extend(is_outdated.then_some((id, Caveat::AppendsFromNow)));
            return Ok(());
        }
        if is_outdated || self.follows_new_changelog(id) {
            return self.changed_sink(id, sink, is_outdated);
        }
        self.key_change(id).map_or(Ok(()), |key_change| self.sink_with_other_key(id, sink, key_change))
    }

    /// Decides for sink `id`, which has the same query but another PRIMARY KEY.
    fn sink_with_other_key(&mut self, id: StepId, sink: &SinkStep, key_change: KeyChange) -> Result<()> {
        // A table has each old row under its new key, too. Any other target would keep them under the old keys.
        let reason = if self.refuses_mixed_results() && can_replace_contents(sink) {
            self.reason_not_to_rebuild(id, &[id].into())?
        } else {
            Some(Reason::UnknownRows(Some(key_change.clone())))
        };
        let Some(reason) = reason else {
            let supplies = self.suppliers.of_inputs(id)?;
            self.write_again(id, &supplies, None);
            return Ok(());
        };

        self.decision.caveats.insert(id, Caveat::OtherKey(key_change, RefillAdvice::of(sink)));
        self.reasons.insert(id, reason);
        Ok(())
    }

    /// Decides for sink `id`, which has a key or takes a changelog. It `is_outdated`, or else reads the changes of a backfilled step.
    fn changed_sink(&mut self, id: StepId, sink: &SinkStep, is_outdated: bool) -> Result<()> {
        let has_same_keys = sink.replaces_by_key() && self.has_same_keys(id);
        let correction = self.correction(id, sink);
        let is_correctable = has_same_keys || correction.is_some();
        let key_change = self.key_change(id);
        if is_outdated && self.recomputes(id) {
            let supplies = self.suppliers.of_inputs(id)?;
            match supplies.gone() {
                None if is_correctable => {
                    self.write_again(id, &supplies, correction);
                    return Ok(());
                }
                None if self.has_new_target(id) => {
                    let advice = format!("the rows of the old query are unknown, so {}", RefillAdvice::of(sink));
                    self.decision.empty_targets.insert(id, EmptyTarget { sink: sink.clone(), advice });
                    self.write_again(id, &supplies, None);
                    return Ok(());
                }
                Some(gone) => _ = self.reasons.insert(id, Reason::InputGone(gone.clone())),
                None => _ = self.reasons.insert(id, Reason::UnknownRows(key_change.clone())),
            }
        }
        let follows_new_changelog = self.follows_new_changelog(id);
        // a changelog has those rows already, and needs only the differences that a snapshot finds
        let has_past = !sink.replaces_by_key() && self.replays_same_rows(id);
        if follows_new_changelog && !has_past {
            let supplies = self.suppliers.of_inputs(id)?;
            let is_corrected = if sink.replaces_by_key() {
                self.may_delete_keys(&supplies, has_same_keys)
            } else {
                // a changelog would have the same rows twice
                self.stored[&id].is_of_query(&self.lineages[&id].rows) || self.follows_other_state(id)
            };
            self.write_again(id, &supplies, correction.clone().filter(|_| is_corrected));
            if has_same_keys || (is_corrected && is_correctable) {
                return Ok(());
            }
        } else if !is_outdated {
            return Ok(());
        }
        // a later --recompute can retract the sink's rows only if the same states go on feeding it
        let is_restored = |(step, state): (&StepId, &String)| self.states.get(step) == Some(state);
        let keys_of_state =
            !follows_new_changelog && self.former_states(id, sink).is_some_and(|former| former.iter().all(is_restored));
        let has_log =
            self.former_keys(id).is_some() && KeyedSink::of(self.plan, id).is_some_and(|sink| sink.can_have_log());
        let is_correctable_later = has_same_keys || keys_of_state || has_log;
        if !is_correctable_later {
            self.decision.backfill.needs_refill.insert(id);
        }
        let remedy = match key_change {
            _ if is_correctable_later => Remedy::RecomputeSink,
            _ if is_correctable => Remedy::RecomputeNow,
            None if sink.target.name.is_empty() => Remedy::None,
            key_change => Remedy::Refill(key_change, RefillAdvice::of(sink)),
        };
        self.keep_outdated(id, KnownKeys { keys: has_same_keys, keys_of_state }, remedy);
        Ok(())
    }

    /// True if a keyed sink that has to be written again from `supplies` also loses its other keys. It keeps those whose input is gone.
    fn may_delete_keys(&self, supplies: &Supplies, has_same_keys: bool) -> bool {
        supplies.is_complete() && (has_same_keys || !self.options.from_now)
    }

    pub(super) fn write_again(&mut self, id: StepId, supplies: &Supplies, correction: Option<Correction>) {
        let fill = match correction {
            Some(_) if self.undo().is_some() => Fill::RemoveNewerRows,
            Some(_) => Fill::RemoveOldRows,
            None => Fill::Rewrite,
        };
        self.decision.backfill.corrected.extend(correction.map(|correction| (id, correction)));
        self.fill(id, supplies, fill);
    }

    /// True if writing sink `id` again leaves exactly the rows of its new query.
    pub(super) fn can_correct(&self, id: StepId) -> bool {
        let Action::Sink(sink) = &self.plan.steps[id].action else { return false };
        (sink.replaces_by_key() && self.has_same_keys(id)) || self.correction(id, sink).is_some()
    }

    /// The way to remove what the old query has written to sink `id`, which is not new.
    pub(super) fn correction(&self, id: StepId, sink: &SinkStep) -> Option<Correction> {
        let keys = self.former_keys(id).map(Correction::Keys);
        let rows = || self.former_states(id, sink).map(Correction::Rows);
        match sink.sink.changes() {
            // the new query would route the retraction of an old row to another target
            _ if !self.has_same_routing(id) => keys,
            _ if sink.replaces_by_key() && self.has_same_keys(id) => keys,
            // its deletions have the old row, if that is known
            Changes::Paired => rows().or(keys),
            _ => keys.or_else(rows),
        }
    }

    /// False if sink `id` chooses the target of each row by a column that is computed differently than before.
    pub(super) fn has_same_routing(&self, id: StepId) -> bool {
        let step = &self.plan.steps[id];
        let Action::Sink(sink) = &step.action else { return true };
        let Some(column) = sink.sink.destination_column() else { return true };
        let former = self.stored.get(&id).and_then(|stored| stored.sink_columns.get(step.schema.field(column).name()));
        former == Some(&self.plan.traces()[id].columns[column])
    }

    /// Warns of each keyed changelog that is written again while only the keys of its old rows are known.
    pub(super) fn warn_readers_of_rewritten_changelogs(&mut self) {
        for (id, _) in
            self.plan.sinks().filter(|(_, sink)| sink.replaces_by_key() && sink.sink.changes() == Changes::Paired)
        {
            if matches!(self.decision.backfill.corrected.get(&id), Some(Correction::Keys(_))) {
                self.decision.caveats.entry(id).or_insert(Caveat::CorrectedByKey);
            }
        }
    }

    /// Makes the decisions about sinks that depend on those about all other steps.
    pub(super) fn finish_sinks(&mut self) {
        self.replace_copies();
        self.await_snapshots();
        self.record_keys();
    }

    /// Decides for sink `id`, which has no key and wrote the target `former`.
    fn moved_sink(&mut self, id: StepId, sink: &SinkStep, former: &str) -> Result<()> {
        let step = &self.plan.steps[id];
        let target = sink.target.name.clone();
        let is_in_doubt = has_unpublished(self.suppliers.manifest, &step.name);
        let has_retractions = step.emit == Emit::Updating;
        if has_retractions && (self.recomputes(id) || self.follows_new_changelog(id)) {
            if is_in_doubt {
                self.refuse(id, Refusal::Unpublished { target, former: former.to_owned() });
            }
            let advice = format!(
                "empty it first; or if '{former}' was moved there, pass --from-now, which writes only the changes to come"
            );
            self.decision.empty_targets.insert(id, EmptyTarget { sink: sink.clone(), advice });
            return self.new_step(id);
        }
        if has_retractions {
            self.decision.backfill.outdated.insert(id, KnownKeys::default());
        }
        let moved = Caveat::Moved { target, former: former.to_owned(), has_unpublished: is_in_doubt, has_retractions };
        self.decision.caveats.insert(id, moved);
        Ok(())
    }

    fn new_sink(&mut self, id: StepId, sink: &SinkStep) -> Result<()> {
        let is_appended = !sink.replaces_by_key() && self.plan.steps[id].emit != Emit::Updating;
        if is_appended && self.options.from_now {
            // no backfill from operator state either: the target may already have those rows
            let supplies = Supplies::none(id, "it gets only the rows to come");
            self.fill(id, &supplies, Fill::Backfill);
            return Ok(());
        }
        self.new_step(id)?;
        // a renamed table has the keys that were written under its former name, and one that returns those that it has left
        if let Some(keys) = self.former_keys(id) {
            let supplies = self.suppliers.of_inputs(id)?;
            if self.may_delete_keys(&supplies, self.has_same_keys(id)) {
                self.decision.backfill.corrected.insert(id, Correction::Keys(keys));
            } else {
                self.decision.backfill.outdated.insert(id, KnownKeys::default());
            }
        }
        let is_corrected = self.decision.backfill.corrected.contains_key(&id);
        if sink.replaces_by_key() && !is_corrected && *self.sink_changes.of(id) == SinkChange::Returned {
            self.decision.caveats.insert(id, Caveat::Returned(RefillAdvice::of(sink)));
        }
        if sink.replaces_by_key() || !self.filled.contains(&id) {
            return Ok(());
        }
        if *self.sink_changes.of(id) == SinkChange::Returned && !sink.always_backfills {
            self.refuse(id, Refusal::WrittenBefore { target: sink.target.name.clone(), is_append_only: is_appended });
            return Ok(());
        }
        let advice = format!(
            "{}empty the target; the table's option 'backfill' = 'always' adds the earlier rows to the existing ones; or {}",
            self.advice_on_moved_targets(sink),
            advise_without_backfill(is_appended)
        );
        self.decision.empty_targets.insert(id, EmptyTarget { sink: sink.clone(), advice });
        Ok(())
    }

    /// A prefix for the help text of the new `sink`. It names the removed sinks whose targets may have been renamed to this one.
    fn advice_on_moved_targets(&self, sink: &SinkStep) -> String {
        let left = self.suppliers.manifest.targets.present.iter().filter(|(_, old)| old.is_left_by(self.plan));
        let left = left.filter(|(_, old)| old.connector == sink.connector);
        let steps: Vec<String> = left.map(|(step, _)| describe_output(step)).collect();
        if steps.is_empty() {
            return String::new();
        }
        format!("if the target of {} was moved there, keep its SQL name in this change; otherwise ", steps.join(" or "))
    }

    /// The states that have produced the old rows of sink `id`, by its stored lineage. At most one step may map to a state that it does
    /// not restore: a dropped one, or one that now belongs to another query.
    fn former_states(&self, id: StepId, sink: &SinkStep) -> Option<FormerStates> {
        let stored = self.stored.get(&id).filter(|_| can_delete(self.plan, id, sink) && self.follows_from_state(id))?;
        let (plan, states) = (self.plan, &self.suppliers.manifest.steps);
        let last: BTreeSet<StepId> = input_states(plan, id).collect();
        let own: FormerStates = last.iter().filter_map(|step| Some((*step, self.states.get(step)?.clone()))).collect();
        let descriptors = plan.state_descriptors();
        let pairs = last.iter().flat_map(|step| states.iter().map(move |state| (*step, state)));
        let fitting =
            pairs.filter(|(step, state)| descriptors[step].fit(&plan.steps[*step], &state.descriptor).is_some());
        let others = fitting.map(|(step, state)| own.clone().into_iter().chain([(step, state.name.clone())]).collect());
        [own.clone()].into_iter().chain(others).find(|former: &FormerStates| {
            former.len() == last.len() && lineages_with(plan, former)[&id].keys_of_state == stored.keys_of_state
        })
    }

    /// True if the rows of sink `id` follow from state alone.
    pub(super) fn follows_from_state(&self, id: StepId) -> bool {
        let gives_former_rows = |before: StepId| {
            let step = &self.plan.steps[before];
            match &step.action {
                _ if holds_rows(step) => (has_results_in_state(step) || step.keeps_distinct_keys()) && !step.forgets(),
                Action::Transform(stages) => !stages.iter().any(is_volatile),
                Action::Source(_) | Action::Lookup(_) | Action::LateRows { .. } | Action::ProcessingTime => false,
                _ => true,
            }
        };
        back_to_state(self.plan, id).all(gives_former_rows)
    }
}
