//! Decides what an [undo](Undo) writes to the sinks that later definitions have affected.

use super::{Need, OtherKeys};
use crate::backfill::decide::Decider;
use crate::backfill::lineages::sink_columns;
use crate::backfill::roles::Correction;
use crate::backfill::supply::{Supplies, Supply};
use crate::backfill::undo::{Undo, step_of_target};
use crate::backfill::verdict::{CatchUp, Caveat, Fill, Past, RefillAdvice, Remedy, Repeats};
use highwater_checkpoint::manifest::Manifest;
use highwater_core::error::Result;
use highwater_plan::{Emit, SinkStep, StepId};
use std::collections::{BTreeMap, BTreeSet};

impl<'a> Decider<'a> {
    /// Gives the append-only sink `id` the rows that its target lacks. Returns false if it is left to the rules of any edit.
    pub(super) fn undo_appended_rows(
        &mut self,
        id: StepId,
        sink: &SinkStep,
        undo: &'a Undo,
        newest: &Manifest,
    ) -> Result<bool> {
        if step_of_target(newest, self.plan, id).is_none() {
            return self.give_missed_rows(id, undo);
        }
        if self.is_new(id) {
            return Ok(false);
        }

        let repeats_rows = self.recompute_unpublished_rows(id, sink, undo)?;
        let kept = self.appended_rows(id, newest, repeats_rows.is_some());
        self.decision.keep_appended_rows.extend(kept.is_some().then_some(id));
        let repeats = (repeats_rows == Some(true)).then_some(Repeats::Some);
        if kept.is_some() || repeats.is_some() {
            self.decision.caveats.insert(id, Caveat::Appended(kept, repeats));
        }
        Ok(true)
    }

    /// Gives the append-only sink `id` the rows since its removal, which need not have been the first of the changes.
    fn give_missed_rows(&mut self, id: StepId, undo: &'a Undo) -> Result<bool> {
        let last = undo.later_with_target(self.plan, id).next();
        let later = last.map(|(name, saved, _)| (name, saved.epoch));
        if !self.catch_up_from_savepoint(id, undo, later, CatchUp::RemovedSink) {
            // Its states are not rewound if another sink needs all input. It then leaves out the part that it has had.
            let has_target = |(_, saved): &&(String, Manifest)| step_of_target(saved, self.plan, id).is_some();
            let first = undo.savepoint.as_ref().filter(has_target).map(|(name, saved)| (name, saved.epoch));
            let Some((name, since)) = later.or(first) else { return Ok(false) };
            if !self.fill_from_all_input(id, undo)? {
                return Ok(false);
            }
            self.needs.insert(id, Need { rereads: None, since: vec![Some(since)] });
            self.decision.pasts.insert(id, Past::SinceSavepoint(CatchUp::RemovedSink, name.clone()));
        }
        let edited = last.filter(|(.., stored)| !stored.is_of_query(&self.lineages[&id].rows));
        if let Some(kept) = edited.and_then(|(_, saved, _)| self.appended_rows(id, saved, false)) {
            self.decision.keep_appended_rows.insert(id);
            self.decision.caveats.insert(id, Caveat::Appended(Some(kept), None));
        }
        Ok(true)
    }

    /// Lets the append-only sink `id` take its past from all input. Returns false if some of it comes from state: such rows have no time,
    /// and so cannot be told from those that the sink has had.
    fn fill_from_all_input(&mut self, id: StepId, undo: &Undo) -> Result<bool> {
        let supplies = self.suppliers.of_inputs(id)?;
        let is_computed = |supply: &Supply| {
            matches!(supply, Supply::Nothing | Supply::Passed | Supply::Repeated | Supply::Reread { .. })
        };
        let is_possible =
            supplies.is_complete() && supplies.by_step.values().all(is_computed) && !undo.unrepeatable.contains(&id);
        if is_possible {
            self.fill(id, &supplies, Fill::Backfill);
        }
        Ok(is_possible)
    }

    /// Computes the rows again that the append-only sink `id` has not published. Returns none if it keeps its records, or else whether its
    /// target may have some of these rows already.
    fn recompute_unpublished_rows(&mut self, id: StepId, sink: &SinkStep, undo: &'a Undo) -> Result<Option<bool>> {
        let Some(unpublished) = undo.unpublished.get(&id) else { return Ok(None) };
        let Some(since) = &unpublished.since else { return Ok(None) };
        let rereads = unpublished.input.as_ref().map(|(epoch, rereads)| (*epoch, rereads));
        if rereads.is_none() && !self.fill_from_all_input(id, undo)? {
            return Ok(None);
        }

        let workers = self.suppliers.manifest.workers as usize;
        let shards = if sink.sink.single() { 1 } else { workers };
        let mut of_shards = Vec::from_iter((0..shards).map(|shard| since.get(&shard).copied()));
        let has_other_shards = shards > 1 && self.suppliers.context.workers != workers;
        let has_no_markers = sink.sink.staging().is_some_and(|staging| staging.repeats());
        let repeats_rows = has_no_markers || (has_other_shards && of_shards.iter().any(|since| *since != of_shards[0]));
        if has_other_shards {
            of_shards = vec![since.values().min().copied()];
        }
        self.needs.insert(id, Need { rereads, since: of_shards });
        self.decision.superseded.insert(id);
        self.decision.pasts.insert(id, Past::Unpublished);
        Ok(Some(repeats_rows))
    }

    /// Corrects the keyed sink `id`, with all its rows or with those since the savepoint. Returns false if neither can be had.
    pub(super) fn undo_keyed_rows(
        &mut self,
        id: StepId,
        sink: &SinkStep,
        undo: &'a Undo,
        newest: &'a Manifest,
        has_stopped: bool,
    ) -> Result<bool> {
        let is_written = step_of_target(newest, self.plan, id).is_some();
        let needs_correction =
            !is_written || self.is_outdated(id) || self.follows_new_changelog(id) || undo.unpublished.contains_key(&id);
        if !needs_correction || !self.has_undone_states(id, undo) || undo.unrepeatable.contains(&id) {
            return Ok(false);
        }

        // A version that has not written the sink again has touched it only since the savepoint.
        let query = &self.lineages[&id].rows;
        let between = Vec::from_iter(undo.later_with_target(self.plan, id).map(|(.., stored)| stored));
        let has_earlier_rows = (!is_written || self.stored.get(&id).is_some_and(|stored| stored.rows.is_empty()))
            && between.iter().all(|stored| stored.rows.is_empty() || stored.rows == *query);
        let was_edited_between = between.iter().any(|stored| !stored.is_of_query(query));
        let can_catch_up = undo.since_savepoint.contains_key(&id);
        let is_exact_since_savepoint = !is_written || (has_earlier_rows && self.keeps_earlier_keys_apart(id, sink));
        let supplies = self.suppliers.of_inputs(id)?;
        let spares_sources = supplies.reads_sources() && can_catch_up && is_exact_since_savepoint;
        let knows_keys = if supplies.is_complete() && !spares_sources {
            self.write_all_rows(id, sink, &supplies, undo, newest, has_stopped)
        } else if can_catch_up {
            let knows_keys = self.write_rows_since_savepoint(id, &supplies, undo, newest, has_earlier_rows);
            if !has_earlier_rows {
                self.leave_inexact(id, Caveat::EarlierValues);
                return Ok(true);
            }
            if !is_exact_since_savepoint {
                // Keys seldom repeat, and no later command could tell whether they have, so the sink does not count as outdated.
                self.decision.caveats.insert(id, Caveat::RepeatedKeys);
                self.decision.stay_wrong.insert(id);
            }
            knows_keys
        } else {
            return Ok(false);
        };

        if !is_written {
            // Its records are those of another target.
            self.decision.superseded.insert(id);
            if was_edited_between {
                self.leave_inexact(id, Caveat::NewerKeys(Remedy::None));
            }
        } else if !knows_keys {
            // A target that was replaced with another key takes no rows at all until it is replaced again.
            let remedy = self.key_change(id).map(|change| Remedy::Refill(Some(change), RefillAdvice::of(sink)));
            self.leave_inexact(id, Caveat::NewerKeys(remedy.unwrap_or(Remedy::None)));
        }
        Ok(true)
    }

    /// Writes the keyed sink `id` again from `supplies`. Returns true if it also loses all other keys that it has got.
    fn write_all_rows(
        &mut self,
        id: StepId,
        sink: &SinkStep,
        supplies: &Supplies,
        undo: &Undo,
        newest: &Manifest,
        has_stopped: bool,
    ) -> bool {
        let is_written = step_of_target(newest, self.plan, id).is_some();
        let correction = self.correction(id, sink).filter(|_| is_written);
        let (recent, is_since_savepoint) = self.keys_since_edits(id, undo, newest);
        let mut knows_keys = correction.is_some() || self.has_same_keys(id) || is_since_savepoint;
        let mut other_keys = OtherKeys::new();
        if correction.is_none() {
            other_keys.extend(recent);
            other_keys.extend(undo.savepoint.iter().filter_map(|(_, saved)| Some((saved, self.keys_in(saved, id)?))));
        }
        let retracts_whole_rows = matches!(correction, Some(Correction::Rows(_)));
        self.write_again(id, supplies, correction);

        // The target may still have keys that its unpublished records delete. Records that only wait for a slow target can stay instead.
        let unpublished = undo.unpublished.get(&id).filter(|rows| rows.since.is_some() || !has_stopped);
        if let Some(unpublished) = unpublished.filter(|_| !retracts_whole_rows) {
            self.decision.superseded.insert(id);
            let published = BTreeSet::from_iter(unpublished.since.iter().flat_map(BTreeMap::values));
            let checkpoints = published.into_iter().map(|epoch| &undo.published[epoch]).chain([newest]);
            other_keys.extend(checkpoints.filter_map(|at| Some((at, self.keys_in(at, id)?))));
            knows_keys &= unpublished.since.is_some() || self.plan.steps[id].emit != Emit::Updating;
        }
        self.delete_other_keys(id, other_keys);
        knows_keys
    }

    /// Gives the keyed sink `id` its rows since the savepoint. If it still `has_earlier_rows`, it loses the other keys since then.
    /// Returns true if these are known.
    fn write_rows_since_savepoint(
        &mut self,
        id: StepId,
        supplies: &Supplies,
        undo: &'a Undo,
        newest: &Manifest,
        has_earlier_rows: bool,
    ) -> bool {
        self.catch_up_from_savepoint(id, undo, None, CatchUp::KeyedSink);
        // The state of open windows has rows that no later input writes again.
        let is_in_state =
            |supply: &Supply| matches!(supply, Supply::State | Supply::StateAndRepeated | Supply::PartOfState(_));
        let states = supplies.by_step.iter().filter(|(_, supply)| is_in_state(supply));
        self.decision.backfill.from_state.extend(states.map(|(state, _)| *state));
        self.decision.backfill.catch_up.keyed_sinks.insert(id);

        let (recent, is_since_savepoint) = self.keys_since_edits(id, undo, newest);
        if !is_since_savepoint || !has_earlier_rows {
            return self.has_same_keys(id);
        }
        self.delete_other_keys(id, recent);
        true
    }

    /// The keys that sink `id` has got since its edits, and whether they go back to the edit of its present query. The checkpoint `newest`
    /// has those of the last edit, and the savepoint before each edit has those of the one before it.
    fn keys_since_edits<'m>(&self, id: StepId, undo: &'m Undo, newest: &'m Manifest) -> (OtherKeys<'m>, bool)
    where
        'a: 'm,
    {
        let mut all = OtherKeys::new();
        let mut savepoints = undo.later_with_target(self.plan, id);
        let mut checkpoint = Some(newest);
        while let Some(at) = checkpoint
            && let Some((keys, replaced_query)) = self.recent_keys(id, at)
        {
            all.push((at, keys));
            if replaced_query == self.lineages[&id].rows {
                return (all, true);
            }
            checkpoint = savepoints.find(|(.., stored)| stored.is_of_query(replaced_query)).map(|(_, saved, _)| saved);
        }
        (all, false)
    }

    /// True if the other query of sink `id` has written no key that the present one wrote only before the change.
    fn keeps_earlier_keys_apart(&self, id: StepId, sink: &SinkStep) -> bool {
        let steps = &self.plan.steps;
        if self.has_same_keys(id) {
            return true;
        }
        let columns = sink_columns(&steps[id], &self.plan.traces()[id]);
        let has_same_value = |column: &usize| {
            let name = steps[id].schema.field(*column).name();
            self.stored.get(&id).is_some_and(|stored| stored.sink_columns.get(name) == columns.get(name))
        };
        self.has_window_in_key(id) && sink.key.iter().all(has_same_value)
    }
}
