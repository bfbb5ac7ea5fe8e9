//! Chooses the changed steps that are recomputed without `--recompute`, and notes why any other is not.
//!
//! A query is recomputed as a whole or not at all, because a recomputed step replays its rows to all its readers. So is a group of
//! queries that share a changed step.

use super::{Change, Decider};
use crate::backfill::derived::{depends_on_history, is_derived};
use crate::backfill::roles::{holds_rows, input_states, retracts};
use crate::backfill::supply::{Supplies, Supply};
use crate::backfill::verdict::{Reason, Unrepeatable};
use highwater_core::error::Result;
use highwater_plan::copies::source_of;
use highwater_plan::{Action, StepId};
use std::collections::{BTreeMap, BTreeSet};

impl Decider<'_> {
    /// True if step `id` is recomputed, provided that it is outdated.
    pub(super) fn recomputes(&self, id: StepId) -> bool {
        self.is_told_to_recompute(id) || self.recomputed_by_default.contains(&id)
    }

    /// Chooses the steps that are recomputed by default, and notes the columns that the other outdated queries hold.
    pub(super) fn choose_recomputed(&mut self) -> Result<()> {
        if self.options.recompute || self.suppliers.manifest.predates_lineages() {
            return Ok(());
        }
        let is_affected =
            |output: &StepId| self.has_new_target(*output) || self.upstream(*output).any(|id| self.is_outdated(id));
        let affected: BTreeMap<StepId, BTreeSet<StepId>> =
            self.plan.outputs().filter(is_affected).map(|output| (output, self.steps_to_rebuild(output))).collect();
        // a restart of the same definition must not undo an earlier --from-now
        let is_edited = |output: &StepId| {
            self.has_new_target(*output)
                || self.upstream(*output).any(|id| self.edited.contains_key(&id) || self.is_affected(id))
        };
        let has_work = |output: &StepId| !self.takes_no_past(*output) || affected[output].len() > 1;
        let mut chosen: BTreeSet<StepId> = affected
            .keys()
            .copied()
            .filter(|output| {
                self.is_refilled(*output) || (!self.options.from_now && is_edited(output) && has_work(output))
            })
            .collect();
        loop {
            let mut kept = BTreeSet::new();
            for (output, steps) in affected.iter().filter(|(output, _)| !chosen.contains(output)) {
                kept.extend(steps.iter().copied().filter(|id| !self.is_new(*id)));
                let holders = self.upstream(*output).filter(|id| self.is_outdated(*id) && !self.is_new(*output));
                Vec::from_iter(holders).into_iter().for_each(|id| self.suppliers.note_held_columns(id));
            }
            self.recomputed_by_default = chosen.iter().flat_map(|output| &affected[output]).copied().collect();
            let count = chosen.len();
            for output in Vec::from_iter(chosen.iter().copied().filter(|output| !self.is_refilled(*output))) {
                let steps = &affected[&output];
                let is_shared = !steps.is_disjoint(&kept);
                let reason = self.reason_not_to_rebuild(output, steps)?.or(is_shared.then_some(Reason::OutdatedState));
                if let Some(reason) = reason {
                    chosen.remove(&output);
                    self.reasons.insert(output, reason);
                }
            }
            if chosen.len() == count {
                return Ok(());
            }
        }
    }

    /// The steps that start empty if `output` is recomputed, and `output` itself.
    fn steps_to_rebuild(&self, output: StepId) -> BTreeSet<StepId> {
        let states: BTreeSet<StepId> = self.upstream(output).filter(|id| holds_rows(&self.plan.steps[*id])).collect();
        let mut rebuilt = BTreeSet::from([output]);
        for id in states {
            if self.is_new(id)
                || self.edited.contains_key(&id)
                || (self.is_outdated(id) && (self.loses_no_history(id) || self.is_affected(id)))
                || input_states(self.plan, id).any(|before| rebuilt.contains(&before))
            {
                rebuilt.insert(id);
            }
        }
        rebuilt
    }

    /// True if `output` is a sink whose rows are history, so that only the states before it are computed again.
    fn takes_no_past(&self, output: StepId) -> bool {
        let has_events = matches!(self.plan.steps[output].action, Action::Sink(_)) && self.plan.has_events(output);
        self.is_continued_sink(output) || (has_events && !self.is_new(output) && !self.has_new_target(output))
    }

    /// The reason why rebuilding `steps` would not give `output` the rows of a fresh run, or would take something from other queries.
    pub(super) fn reason_not_to_rebuild(&mut self, output: StepId, steps: &BTreeSet<StepId>) -> Result<Option<Reason>> {
        let is_derived = steps.iter().all(|id| self.loses_no_history(*id));
        let is_undo = self.undo().is_some();
        // The history that the steps of an undo have recorded is the mistake. Their sink is corrected as far as it can be.
        let is_allowed = match self.undo() {
            Some(undo) => steps.is_disjoint(&undo.unrepeatable),
            None => is_derived || self.change != Change::Unedited,
        };
        if !is_allowed {
            return Ok(Some(Reason::Unrepeatable(Unrepeatable::Arrival)));
        }

        let mut suppliers = self.suppliers.clone();
        suppliers.empty.extend(steps);
        if self.reopens_by_default() {
            suppliers.empty.extend(self.upstream(output).filter(|id| self.can_reopen(*id)));
        }
        let takes_past = !is_undo && !self.takes_no_past(output);
        let mut reason = None;
        for &id in steps.iter().filter(|id| (**id == output) == takes_past) {
            let supplies = suppliers.of_inputs(id)?;
            let disturbs_others = |(table, supply): (&StepId, &Supply)| {
                matches!(supply, Supply::StateAndSnapshot(_))
                    && (suppliers.held.contains(table) || self.output_missing_changes(*table).is_some())
            };
            reason = reason
                .or_else(|| self.objection_to(id, &supplies, is_derived || is_undo))
                .or_else(|| supplies.by_step.iter().any(disturbs_others).then_some(Reason::DisturbsOthers));
        }
        // A source is asked only once.
        let is_source = |id: &StepId| matches!(self.plan.steps[*id].action, Action::Source(_));
        self.suppliers.known.extend(suppliers.known.into_iter().filter(|(id, _)| is_source(id)));

        let needs_correction = takes_past
            && matches!(self.plan.steps[output].action, Action::Sink(_))
            && self.is_outdated(output)
            && !self.has_new_target(output)
            && !self.keeps_no_rows(output);
        let is_uncorrectable = needs_correction && !self.can_correct(output);
        Ok(reason.or_else(|| is_uncorrectable.then(|| Reason::UnknownRows(self.key_change(output)))))
    }

    /// The reason not to compute step `id` from `supplies` unasked. If it `may_differ`, only missing rows count.
    fn objection_to(&self, id: StepId, supplies: &Supplies, may_differ: bool) -> Option<Reason> {
        let missing = supplies.gone().cloned().map(Reason::InputGone);
        let missing = missing.or_else(|| supplies.has_loss().then_some(Reason::PartOfInput));
        if missing.is_some() || may_differ {
            return missing;
        }
        let of_earlier_runs = self.rows_of_earlier_runs(supplies).map(Reason::InputGone);
        of_earlier_runs.or_else(|| self.unrepeatable_part(id, supplies).map(Reason::Unrepeatable))
    }

    /// True if neither the old nor the new rows of step `id` are a record of append-only input or of other history.
    fn loses_no_history(&self, id: StepId) -> bool {
        let plan = self.plan;
        let step = &plan.steps[id];
        if source_of(plan, id).is_some() {
            return !depends_on_history(step);
        }
        let Some(stored) = self.stored.get(&id) else { return is_derived(plan, id) || self.reads_only_new_tables(id) };
        let was_derived = stored.is_derived.unwrap_or(!stored.input_states.is_empty());
        was_derived && is_derived(plan, id) && step.inputs.iter().all(|input| retracts(plan, input.from))
    }

    fn reads_only_new_tables(&self, id: StepId) -> bool {
        let read = self.plan.sources_of(id);
        self.plan.sources().all(|(source, step)| !read.contains(&source) || !self.suppliers.has_read(&step.table))
    }

    /// The past of step `id`, which has a further aggregate or column, or else the reason why it gets none.
    pub(super) fn past_for_added_values(&mut self, id: StepId) -> Result<std::result::Result<Supplies, Reason>> {
        if self.suppliers.manifest.predates_lineages() {
            return Ok(Err(Reason::EarlierRelease));
        }
        let is_undone = self.undo().is_some_and(|undo| undo.affected.contains(&id) && !undo.unrepeatable.contains(&id));
        let is_forced = self.is_told_to_recompute(id) || self.options.drop_state;
        let is_exact = !self.is_outdated(id) && self.stored[&id].is_exact();
        let gives_same_rows = is_exact && !self.depends_on_arrival(id);
        if !is_forced && !is_undone && !gives_same_rows {
            if !is_exact {
                return Ok(Err(Reason::OutdatedState));
            }
            if self.change == Change::Unedited {
                return Ok(Err(Reason::Unrepeatable(Unrepeatable::Arrival)));
            }
        }

        let supplies = self.suppliers.of_inputs(id)?;
        if gives_same_rows && supplies.is_complete() {
            self.with_same_rows.insert(id);
        }
        let reason = self.objection_to(id, &supplies, is_forced || is_undone || gives_same_rows);
        Ok(match reason {
            Some(Reason::PartOfInput) if is_forced => Ok(supplies),
            Some(reason) => Err(reason),
            None => Ok(supplies),
        })
    }

    /// True if step `id` may get other results from the same input, if only because other rows are late.
    fn depends_on_arrival(&self, id: StepId) -> bool {
        let mut steps = self.upstream(id).map(|before| &self.plan.steps[before]);
        steps.any(|step| !matches!(step.action, Action::Source(_)) && depends_on_history(step))
            || self.plan.depends_on_arrival(id)
    }
}
