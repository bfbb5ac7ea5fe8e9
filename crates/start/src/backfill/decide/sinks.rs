//! Decides which sinks are filled, written again or corrected.

use super::{Decider, lineages_with};
use crate::backfill::empty_targets::EmptyTarget;
use crate::backfill::refusal::{Reason, advise_refill};
use crate::backfill::roles::{Correction, FormerStates, KnownKeys, back_to_state, holds_rows, input_states};
use crate::backfill::sink_keys::{KeyedSink, can_delete, can_replace_contents};
use crate::backfill::supply::{Supplies, has_results_in_state};
use crate::captions::describe_output;
use crate::changed_sinks::{STOP_FIRST, SinkChange, has_unpublished};
use highwater_connector::Changes;
use highwater_core::error::{Error, Result};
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
                let remedy = if sink.replaces_by_key() {
                    format!("pass --refill {}", sink.table)
                } else {
                    "rename the table, too".to_owned()
                };
                let note = "is at another address, and resumes as after a failover";
                self.decision.outdated.insert(id, format!("{note}; to fill another system, {remedy}"));
            }
            SinkChange::Moved(former) if !sink.replaces_by_key() => return self.moved_sink(id, sink, former),
            SinkChange::Renamed(former) => {
                self.decision
                    .pasts
                    .insert(id, format!("is {} renamed: its target has the earlier rows", describe_output(former)));
            }
            _ => {}
        }
        // events are history: a new snapshot adds its differences to them, and nothing is written again
        if self.plan.has_events(id) && !matches!(change, SinkChange::Moved(_)) && !self.follows_new_changelog(id) {
            return Ok(());
        }
        let is_outdated = self.is_outdated(id) || matches!(change, SinkChange::Moved(_));
        // rows that were appended are history, whatever the query is now
        if !sink.replaces_by_key() && self.plan.steps[id].emit != Emit::Updating {
            let note = "has another query or target: it gets the rows to come, and no earlier ones";
            self.decision.outdated.extend(is_outdated.then(|| (id, note.to_owned())));
            return Ok(());
        }
        if is_outdated || self.follows_new_changelog(id) {
            return self.changed_sink(id, sink, is_outdated);
        }
        self.describe_key_change(id).map_or(Ok(()), |key_change| self.sink_with_other_key(id, sink, key_change))
    }

    /// Decides for sink `id`, which has the same query but another PRIMARY KEY.
    fn sink_with_other_key(&mut self, id: StepId, sink: &SinkStep, key_change: String) -> Result<()> {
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

        let note =
            format!("{key_change}, and its rows are not written again; if they have to be, {}", advise_refill(sink));
        self.decision.outdated.insert(id, note);
        self.reasons.insert(id, reason);
        Ok(())
    }

    /// Decides for sink `id`, which has a key or takes a changelog. It `is_outdated`, or else reads the changes of a backfilled step.
    fn changed_sink(&mut self, id: StepId, sink: &SinkStep, is_outdated: bool) -> Result<()> {
        let has_same_keys = sink.replaces_by_key() && self.has_same_keys(id);
        let correction = self.correction(id, sink);
        let is_correctable = has_same_keys || correction.is_some();
        let key_change = self.describe_key_change(id);
        if is_outdated && self.recomputes(id) {
            let supplies = self.suppliers.of_inputs(id)?;
            match supplies.gone() {
                None if is_correctable => {
                    self.write_again(id, &supplies, correction);
                    return Ok(());
                }
                None if self.has_new_target(id) => {
                    let advice = format!("the rows of the old query are unknown, so {}", advise_refill(sink));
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
            _ if is_correctable_later => "; --recompute corrects it".to_owned(),
            _ if is_correctable => "; --recompute corrects it only together with this change".to_owned(),
            Some(key_change) => format!("; {key_change}, so {}", advise_refill(sink)),
            None if sink.target.name.is_empty() => String::new(),
            None => format!("; to correct it, {}", advise_refill(sink)),
        };
        self.keep_outdated(id, KnownKeys { keys: has_same_keys, keys_of_state }, &remedy);
        Ok(())
    }

    /// True if a keyed sink that has to be written again from `supplies` also loses its other keys. It keeps those whose input is gone.
    fn may_delete_keys(&self, supplies: &Supplies, has_same_keys: bool) -> bool {
        supplies.is_complete() && (has_same_keys || !self.options.from_now)
    }

    pub(super) fn write_again(&mut self, id: StepId, supplies: &Supplies, correction: Option<Correction>) {
        let what = match correction {
            Some(_) if self.undo().is_some() => "loses the rows of the newer version, and is written again",
            Some(_) => "loses the rows of the old query, and is written again",
            None => "is written again",
        };
        self.decision.backfill.corrected.extend(correction.map(|correction| (id, correction)));
        self.fill(id, supplies, what);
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
                let warning = "is corrected by key, without the values of its old rows; its readers must declare the PRIMARY KEY, \
                               or they count rows twice";
                self.decision.outdated.entry(id).or_insert_with(|| warning.to_owned());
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
        let SinkStep { table, target, .. } = sink;
        let step = &self.plan.steps[id];
        let moved = format!("writes '{}' in place of '{former}'", target.name);
        let is_in_doubt = has_unpublished(self.suppliers.manifest, &step.name);
        if step.emit == Emit::Updating && (self.recomputes(id) || self.follows_new_changelog(id)) {
            if is_in_doubt {
                let error = Error::invalid(format!(
                    "table \"{table}\" {moved}, but records for the old target may not be published yet"
                ));
                self.decision.refusals.push(error.help(STOP_FIRST));
            }
            let advice = format!(
                "empty it first; or if '{former}' was moved there, pass --from-now, which writes only the changes to come"
            );
            self.decision.empty_targets.insert(id, EmptyTarget { sink: sink.clone(), advice });
            return self.new_step(id);
        }
        let mut note = format!("{moved}: it gets the rows to come");
        if is_in_doubt {
            note.push_str(", and those that the last run may not have published");
        }
        if step.emit == Emit::Updating {
            note.push_str(", also retractions of earlier ones");
            self.decision.backfill.outdated.insert(id, KnownKeys::default());
        }
        self.decision.outdated.insert(id, note);
        Ok(())
    }

    fn new_sink(&mut self, id: StepId, sink: &SinkStep) -> Result<()> {
        let is_appended = !sink.replaces_by_key() && self.plan.steps[id].emit != Emit::Updating;
        if is_appended && self.options.from_now {
            // no backfill from operator state either: the target may already have those rows
            let supplies = Supplies::none(id, "it gets only the rows to come");
            self.fill(id, &supplies, "is backfilled");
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
            let note =
                "has a target that an earlier definition wrote, and rows that were deleted since then stay there";
            self.decision.outdated.insert(id, format!("{note}; to remove them, {}", advise_refill(sink)));
        }
        if sink.replaces_by_key() || !self.filled.contains(&id) {
            return Ok(());
        }
        let remedy =
            if is_appended { "pass --from-now, which gives it only the rows to come" } else { "name another target" };
        if *self.sink_changes.of(id) == SinkChange::Returned && !sink.always_backfills {
            let SinkStep { table, target, .. } = sink;
            let error = format!(
                "the new table \"{table}\" would get rows twice: an earlier definition has written '{}'",
                target.name
            );
            self.refused.insert(id);
            self.decision.refusals.push(Error::invalid(error).help(format!(
                "delete the rows in the target, and give the table the option 'backfill' = 'always' to write them all again; or {remedy}"
            )));
            return Ok(());
        }
        let advice = format!(
            "{}empty the target; the table's option 'backfill' = 'always' adds the earlier rows to the existing ones; or {remedy}",
            self.advice_on_moved_targets(sink)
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
