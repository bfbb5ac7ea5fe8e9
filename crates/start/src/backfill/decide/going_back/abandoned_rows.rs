//! Corrects the sinks of a start from a savepoint or an earlier checkpoint. The checkpoint that it abandons tells what they have got since.

use super::OtherKeys;
use crate::backfill::decide::Decider;
use crate::backfill::history::History;
use crate::backfill::roles::{Correction, is_append_only};
use crate::backfill::undo::step_of_target;
use crate::backfill::verdict::{Caveat, Past, Repeats};
use crate::changed_sinks::first_unpublished;
use highwater_checkpoint::manifest::Manifest;
use highwater_core::error::Result;
use highwater_plan::{Action, SinkStep, StepId};

impl Decider<'_> {
    /// Notes the views and keyed sinks that had other results at the `abandoned` checkpoint, and that no backfill accounts for.
    pub(super) fn note_restored_outputs(&mut self, abandoned: &Manifest) {
        for id in self.plan.outputs() {
            let step = &self.plan.steps[id];
            let keeps_rows = matches!(&step.action, Action::Sink(sink) if !sink.replaces_by_key());
            let has_other_query =
                abandoned.lineages.get(&step.name).is_some_and(|later| !later.is_of_query(&self.lineages[&id].rows));
            if has_other_query && !keeps_rows {
                self.decision.pasts.entry(id).or_insert(Past::FromRestoredCheckpoint);
            }
        }
    }

    /// Removes from sink `id` what was written after the restored checkpoint, up to the `abandoned` one.
    pub(super) fn correct_abandoned_rows(
        &mut self,
        id: StepId,
        sink: &SinkStep,
        abandoned: &Manifest,
        history: &History,
    ) -> Result<()> {
        let plan = self.plan;
        let Some(step) = step_of_target(abandoned, plan, id) else { return Ok(()) };
        let Some(later) = abandoned.lineages.get(step) else { return Ok(()) };
        let is_spoilt = !later.is_exact() && self.is_up_to_date(id);
        let has_other_rows = is_spoilt || !later.is_of_query(&self.lineages[&id].rows);
        if is_append_only(plan, id, sink) {
            if let Some(kept) = self.appended_rows(id, abandoned, true).filter(|_| has_other_rows) {
                self.decision.keep_appended_rows.insert(id);
                self.decision.caveats.insert(id, Caveat::Appended(Some(kept), Some(Repeats::SinceCheckpoint)));
            } else if !has_other_rows {
                self.decision.caveats.entry(id).or_insert(Caveat::Appended(None, Some(Repeats::SinceCheckpoint)));
            }
            return Ok(());
        }

        // The same query writes the same keys again by itself, unless a snapshot takes the place of the changes in between.
        let read = plan.sources_of(id);
        let sources = plan.sources().filter(|(source, _)| read.contains(source));
        let have_logs = Vec::from_iter(sources.map(|(_, step)| step.source.log().is_some()));
        let may_skip_changes = have_logs.contains(&true);
        if !has_other_rows && !may_skip_changes {
            return Ok(());
        }

        let supplies = self.suppliers.of_inputs(id)?;
        let is_filled = self.filled.contains(&id);
        let writes_all_rows =
            sink.replaces_by_key() && supplies.is_complete() && (is_filled || !supplies.reads_sources());
        if writes_all_rows && !is_filled {
            self.write_again(id, &supplies, self.correction(id, sink).filter(|it| matches!(it, Correction::Keys(_))));
        }

        // A version that has not written the sink again has touched it only since its edit.
        let has_earlier_rows = !later.is_exact();
        let recent = self.recent_keys(id, abandoned);
        let recent = recent
            .filter(|(_, replaced)| writes_all_rows || (*replaced == self.lineages[&id].rows && has_earlier_rows));
        let keys = self.keys_in(abandoned, id).filter(|_| writes_all_rows).or(recent.map(|(keys, _)| keys));
        // After a gap, the later keys may be all that is left of some input.
        let may_lose_rows = self.options.accept_gap && have_logs.contains(&false);
        let mut other_keys = OtherKeys::from_iter(keys.filter(|_| !may_lose_rows).map(|keys| (abandoned, keys)));
        // The target may still have keys that its unpublished records delete.
        let first =
            first_unpublished(abandoned, step).into_values().min().filter(|_| writes_all_rows && !may_lose_rows);
        let published = first.map_or(Ok(None), |first| history.before(first))?;
        other_keys.extend(published.iter().filter_map(|at| Some((at, self.keys_in(at, id)?))));
        for (at, keys) in &other_keys.clone() {
            if !history.is_intact(at, &keys.state)? {
                other_keys.retain(|(other, _)| other.epoch != at.epoch);
            }
        }

        let has_same_keys = later.keys == self.lineages[&id].keys && !may_skip_changes;
        let knows_keys = has_same_keys || other_keys.iter().any(|(at, _)| at.epoch == abandoned.epoch);
        let restores_values = writes_all_rows || (has_earlier_rows && (has_same_keys || self.has_window_in_key(id)));
        if has_other_rows && !(knows_keys && restores_values) {
            self.decision.caveats.insert(id, Caveat::NewerRows);
            self.decision.stay_wrong.insert(id);
        }
        if !other_keys.is_empty() && !writes_all_rows {
            self.decision.backfill.catch_up.keyed_sinks.insert(id);
        }
        self.delete_other_keys(id, other_keys);
        Ok(())
    }
}
