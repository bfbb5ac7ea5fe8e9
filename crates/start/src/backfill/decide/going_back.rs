//! The decisions of a start that goes back (ADR 75): one that [undoes](Undo) later definitions, or one from an earlier checkpoint.
//! None of them refuses the start. A sink that cannot be corrected gets a warning.

mod abandoned_rows;
mod catching_up;
mod undone_sinks;

pub(super) use catching_up::Need;

use super::Decider;
use crate::backfill::derived::is_derived;
use crate::backfill::history::History;
use crate::backfill::roles::{Correction, KnownKeys, holds_rows, is_append_only};
use crate::backfill::sink_keys::KeyedSink;
use crate::backfill::undo::{Undo, step_of_target};
use crate::backfill::verdict::{AppendedRows, Caveat};
use highwater_checkpoint::manifest::Manifest;
use highwater_checkpoint::sink_keys::SinkKeys;
use highwater_core::error::Result;
use highwater_core::time::format_micros;
use highwater_plan::copies::source_of;
use highwater_plan::{Action, SinkStep, SourceStep, StepId};

/// The way in which a start goes back.
#[derive(Clone, Copy, Default)]
pub(crate) enum GoingBack<'a> {
    /// It does not.
    #[default]
    No,
    /// It restores the `newest` checkpoint, but for what it undoes. The last run `has_stopped` in an orderly way, or else has failed.
    Undo { undo: &'a Undo, newest: &'a Manifest, has_stopped: bool },
    /// It restores an earlier checkpoint or a savepoint in place of the `abandoned` one.
    Restore { abandoned: &'a Manifest, history: &'a History },
}

/// Keys that a sink has at other checkpoints than the restored one.
type OtherKeys<'m> = Vec<(&'m Manifest, SinkKeys)>;

impl<'a> Decider<'a> {
    pub(super) fn undo(&self) -> Option<&'a Undo> {
        if let GoingBack::Undo { undo, .. } = self.going_back { Some(undo) } else { None }
    }

    /// True if the start is to undo what later definitions have done to step `id`.
    pub(super) fn is_affected(&self, id: StepId) -> bool {
        self.undo().is_some_and(|undo| undo.affected.contains(&id))
    }

    /// Decides for sink `id`, whether or not the start goes back.
    pub(super) fn any_sink(&mut self, id: StepId, sink: &SinkStep) -> Result<()> {
        match self.going_back {
            _ if self.is_refilled(id) => self.sink(id, sink),
            GoingBack::Undo { undo, newest, has_stopped } if undo.affected.contains(&id) => {
                let is_decided = if is_append_only(self.plan, id, sink) {
                    self.undo_appended_rows(id, sink, undo, newest)?
                } else {
                    sink.replaces_by_key() && self.undo_keyed_rows(id, sink, undo, newest, has_stopped)?
                };
                if is_decided { Ok(()) } else { self.sink(id, sink) }
            }
            GoingBack::Restore { abandoned, history } => {
                self.sink(id, sink)?;
                self.correct_abandoned_rows(id, sink, abandoned, history)
            }
            _ => self.sink(id, sink),
        }
    }

    /// Completes the decision of a start that goes back. All steps have been decided.
    pub(super) fn finish_going_back(&mut self) {
        match self.going_back {
            GoingBack::No => {}
            GoingBack::Undo { undo, .. } => {
                self.catch_up(undo);
                self.note_uncorrected(undo);
            }
            GoingBack::Restore { abandoned, .. } => {
                self.note_restored_outputs(abandoned);
                for step in self.replaceable_tables() {
                    // The log of a table was released when a later definition read another one.
                    let later = abandoned.sources.iter().find(|later| later.table == step.table);
                    if later.is_some_and(|later| later.input.is_some() && later.input != step.source.input()) {
                        self.decision.snapshots.insert(step.table.clone());
                    }
                    self.decision.snapshots_after_gap.insert(step.table.clone());
                }
            }
        }
    }

    /// Notes that the checkpoint is a savepoint. If that is another pipeline's, the logs of its tables may have moved on.
    pub(super) fn note_savepoint(&mut self) {
        let tables = self.replaceable_tables();
        self.decision.restores_savepoint = true;
        self.decision.snapshots_after_gap.extend(tables.iter().map(|step| step.table.clone()));
    }

    /// The restored tables for which a new snapshot can stand in for their changes since the checkpoint.
    fn replaceable_tables(&self) -> Vec<&'a SourceStep> {
        let is_replaceable = |id: &StepId| is_derived(self.plan, *id) && self.output_missing_changes(*id).is_none();
        self.states.keys().filter(|id| is_replaceable(id)).filter_map(|id| source_of(self.plan, *id)).collect()
    }

    /// True if the start undoes all that later definitions have done to the states, so that the ones which it drops are no loss.
    pub(super) fn undoes_all_states(&self) -> bool {
        self.undo().is_some_and(|undo| self.plan.outputs().all(|output| self.has_undone_states(output, undo)))
    }

    /// True if all states upstream of step `id` are what they would be without the later definitions.
    fn has_undone_states(&self, id: StepId, undo: &Undo) -> bool {
        let is_undone = |state: StepId| {
            let is_whole = !self.decision.incomplete.contains(&state) && !self.decision.lossy.contains(&state);
            undo.rewound.contains_key(&state) || (self.suppliers.empty.contains(&state) && is_whole)
        };
        self.upstream(id)
            .filter(|before| holds_rows(&self.plan.steps[*before]) && undo.affected.contains(before))
            .all(is_undone)
    }

    /// Notes the views and sinks that keep results of the later definitions, and the sinks that keep records of theirs.
    fn note_uncorrected(&mut self, undo: &Undo) {
        for id in self.plan.outputs() {
            let keeps_changes = match &self.plan.steps[id].action {
                Action::Sink(sink) if self.is_affected(id) && !is_append_only(self.plan, id, sink) => {
                    self.decision.backfill.outdated.contains_key(&id) && !self.decision.pasts.contains_key(&id)
                        || self.decision.backfill.needs_refill.contains(&id)
                }
                _ => false,
            };
            if keeps_changes || !self.has_undone_states(id, undo) {
                self.decision.stay_wrong.insert(id);
            }
        }
        let unpublished = undo.unpublished.keys().copied();
        self.decision.keep_records = unpublished.filter(|id| !self.decision.superseded.contains(id)).collect();
    }

    /// The rows that another query has left in the append-only sink `id` up to the checkpoint `newest`. None if there are none.
    fn appended_rows(&self, id: StepId, newest: &Manifest, drops_unpublished: bool) -> Option<AppendedRows> {
        let step = &self.plan.steps[id].name;
        // A query over another input has the same digest.
        let has_other_input = newest.lineages.get(step).is_some_and(|stored| stored.has_gap);
        let appended =
            newest.appended.get(step).filter(|rows| has_other_input || rows.query != self.lineages[&id].rows);
        let Some(appended) = appended else {
            return Some(AppendedRows::Uncounted);
        };
        let waiting = newest.waiting.iter().filter(|rows| rows.step == *step && drops_unpublished);
        let rows = appended.rows.saturating_sub(waiting.map(|waiting| waiting.rows).sum());
        let (first, last) = appended.times.filter(|_| rows > 0)?;
        Some(AppendedRows::Counted(rows, [first, last].map(|time| format_micros(time - time % 1_000_000))))
    }

    /// True if the key of sink `id` has a bound of a window, so that it is written only until that window closes.
    fn has_window_in_key(&self, id: StepId) -> bool {
        KeyedSink::of(self.plan, id).is_some_and(|sink| sink.has_window_in_key())
    }

    /// The keys that sink `id` had at the checkpoint `manifest`.
    fn keys_in(&self, manifest: &Manifest, id: StepId) -> Option<SinkKeys> {
        let sink = KeyedSink::of(self.plan, id)?;
        sink.with_present_columns(manifest.keys_of(step_of_target(manifest, self.plan, id)?)?)
    }

    /// The keys that sink `id` has got since its last edit before the checkpoint `manifest`, and the query that this edit has replaced.
    fn recent_keys<'m>(&self, id: StepId, manifest: &'m Manifest) -> Option<(SinkKeys, &'m str)> {
        let sink = KeyedSink::of(self.plan, id)?;
        let recent = manifest.recent_keys.get(step_of_target(manifest, self.plan, id)?)?;
        Some((sink.with_present_columns(&recent.keys)?, &recent.replaced_query))
    }

    /// Deletes the `keys` from sink `id`, unless it gets rows for them.
    fn delete_other_keys(&mut self, id: StepId, keys: OtherKeys) {
        let backfill = &mut self.decision.backfill;
        // Retractions of whole rows do not mix with deletions by key.
        if keys.is_empty() || matches!(backfill.corrected.get(&id), Some(Correction::Rows(_))) {
            return;
        }
        backfill.corrected.entry(id).or_insert(Correction::OtherKeys);
        for (manifest, keys) in keys {
            backfill.other_checkpoints.entry(manifest.epoch).or_insert_with(|| manifest.clone());
            backfill.other_keys.entry(id).or_default().push((manifest.epoch, keys));
        }
    }

    fn leave_inexact(&mut self, id: StepId, caveat: Caveat) {
        self.decision.caveats.insert(id, caveat);
        self.decision.backfill.outdated.insert(id, KnownKeys::default());
        self.decision.backfill.needs_refill.insert(id);
        self.decision.stay_wrong.insert(id);
    }
}
