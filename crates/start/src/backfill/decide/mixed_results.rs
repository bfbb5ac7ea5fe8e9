//! Refuses an edit that would leave a view or sink with the results of neither its old query nor its new one (ADR 88).

use super::{Change, Decider};
use crate::backfill::lineages::tables_of;
use crate::backfill::roles::{back_to_state, emits_by_watermark, holds_rows};
use crate::backfill::verdict::{Reason, RefillAdvice, Refusal};
use crate::comparison::{removed_sources, successor_of};
use highwater_plan::{Action, SourceStep, StepId};
use std::collections::BTreeSet;

impl Decider<'_> {
    /// False if the user has accepted mixed results, or has not caused them. A rollback goes on in any case, and warns.
    pub(super) fn refuses_mixed_results(&self) -> bool {
        let options = self.options;
        let accepts_losses = options.drop_state && self.states.len() < self.suppliers.manifest.steps.len();
        options.recompute
            || (self.change == Change::Edit && !options.from_now && !accepts_losses && self.undo().is_none())
    }

    /// Adds a refusal for each view and sink that cannot get the results of a fresh run. All steps have been decided.
    pub(super) fn refuse_mixed_results(&mut self) {
        if !self.refuses_mixed_results() {
            return;
        }
        // Where several outputs share the step that is the cause, only those with a changed query are named.
        let is_unchanged =
            |id: &StepId| self.stored.get(id).is_some_and(|old| old.is_of_query(&self.lineages[id].rows));
        let (unchanged, changed): (Vec<StepId>, Vec<StepId>) = self.plan.outputs().partition(is_unchanged);
        let mut named = BTreeSet::new();
        for output in changed.iter().chain(&unchanged).copied() {
            let Some((cause, reason)) = self.why_not_fresh(output) else { continue };
            if named.insert(cause) || changed.contains(&output) {
                let refill = self.plan.sinks().find(|(id, _)| *id == output).map(|(_, sink)| RefillAdvice::of(sink));
                let loses_results = self.loses_results(output);
                self.refuse(output, Refusal::MixedResults { reason, refill, loses_results });
            }
        }
    }

    /// The reason why `output` will differ from a fresh run because of this start, and the step that is the cause.
    fn why_not_fresh(&self, output: StepId) -> Option<(StepId, Reason)> {
        let steps = BTreeSet::from_iter(self.upstream(output));
        if steps.iter().any(|id| self.decision.refused.contains_key(id)) {
            return None;
        }
        let keeps_no_rows = self.keeps_no_rows(output);
        if !keeps_no_rows && let Some(reason) = self.objection_to_other_input(output) {
            return Some((output, reason));
        }

        let known = steps.iter().find_map(|id| Some((*id, self.reasons.get(id)?.clone())));
        let known = known.filter(|(_, reason)| match reason {
            Reason::UnknownRows(_) => !keeps_no_rows,
            Reason::SharesClosedWindows => !self.is_continued_sink(output),
            _ => true,
        });
        let inexact = steps.iter().find(|id| self.becomes_inexact(**id) && !(keeps_no_rows && **id == output));
        let reason_of = |id: StepId| match self.plan.steps[id].action {
            Action::Sink(_) => Reason::UnknownRows(self.key_change(id)),
            _ => Reason::OutdatedState,
        };
        known.or_else(|| inexact.map(|id| (*id, reason_of(*id))))
    }

    /// True if `output` is a sink without a target, where no row could stay wrong.
    pub(super) fn keeps_no_rows(&self, output: StepId) -> bool {
        let Action::Sink(sink) = &self.plan.steps[output].action else { return false };
        matches!(sink.connector.as_str(), "print" | "blackhole")
    }

    /// True if this start leaves step `id` with other rows than a fresh run has. What an earlier start has left has been accepted.
    pub(super) fn becomes_inexact(&self, id: StepId) -> bool {
        let is_idle = self.plan.sinks().any(|(own, sink)| own == id && self.plan.idle_sinks.contains(&sink.table));
        if is_idle || self.is_continued_sink(id) {
            return false;
        }
        if self.suppliers.empty.contains(&id) {
            return self.decision.incomplete.contains(&id)
                || (self.edited.contains_key(&id)
                    && self.decision.caveats.contains_key(&id)
                    && self.is_left_outdated(id));
        }
        self.decision.backfill.outdated.contains_key(&id)
            && (self.edited.contains_key(&id) || self.has_new_target(id) || self.follows_new_changelog(id))
    }

    /// True if step `id` is written again, and stays outdated although no step before it is.
    fn is_left_outdated(&self, id: StepId) -> bool {
        Vec::from_iter(self.upstream(id).filter(|step| self.decision.backfill.outdated.contains_key(step))) == [id]
    }

    /// True if a state that has fed `output` fits no step any more, and does not follow from other states.
    fn loses_results(&self, output: StepId) -> bool {
        let Some(name) = self.stored_names.get(&output) else { return false };
        let manifest = self.suppliers.manifest;
        let dropped = manifest.steps.iter().filter(|state| !self.states.values().any(|taken| *taken == state.name));
        dropped
            .filter_map(|state| manifest.lineages.get(&state.name))
            .any(|lineage| lineage.outputs.contains(name) && lineage.is_derived != Some(true))
    }

    /// The reason to refuse `output` for reading another input than before. A table that keeps its name is refused as such.
    fn objection_to_other_input(&self, output: StepId) -> Option<Reason> {
        let replacement = self.replacement_of_source(output);
        if !self.options.recompute {
            return replacement;
        }

        // Closed windows are not written again, but any other row would be.
        let passes_rows_on = |id: StepId| {
            let step = &self.plan.steps[id];
            matches!(step.action, Action::Source(_)) || (holds_rows(step) && !emits_by_watermark(step))
        };
        let has_other_input = replacement.is_some() || self.with_other_input.contains(&output);
        (has_other_input && self.is_continued_sink(output) && back_to_state(self.plan, output).any(passes_rows_on))
            .then_some(Reason::RepeatsRows)
    }

    /// Names the tables if `output` no longer reads one, and reads one that is new to the pipeline.
    fn replacement_of_source(&self, output: StepId) -> Option<Reason> {
        let stored = self.stored.get(&output)?;
        // A snapshot is all that a table of a database has, so it can only replace the rows of another.
        let may_continue = |table: &&SourceStep| table.source.log().is_none() || self.is_continued_sink(output);
        let manifest = self.suppliers.manifest;
        let successors = removed_sources(manifest, self.plan).filter_map(|old| successor_of(old, manifest, self.plan));
        let renamed = BTreeSet::from_iter(successors.map(|table| &table.table));
        let new = tables_of(self.plan, output).filter(may_continue).find(|table| {
            !self.suppliers.has_read(&table.table)
                && !renamed.contains(&table.table)
                && !self.suppliers.with_other_input.contains(&table.table)
                && !self.plan.is_of_mirror(&table.table)
        })?;
        let is_left = |former: &&String| tables_of(self.plan, output).all(|table| table.identity() != *former);
        let former = if stored.sources.is_empty() {
            removed_sources(manifest, self.plan).map(|saved| &saved.table).next()
        } else {
            stored.sources.iter().find(is_left)
        };
        Some(Reason::OtherSource { former: former?.clone(), present: new.table.clone() })
    }
}
