//! Decides how a start that goes back corrects its sinks: one that [undoes](Undo) later definitions, or one from an earlier checkpoint
//! (ADR 75). Nothing here refuses a start. A sink that cannot be corrected gets a warning.

use super::Decider;
use crate::backfill::catch_up::Positions;
use crate::backfill::derived::is_derived;
use crate::backfill::history::History;
use crate::backfill::lineages::sink_columns;
use crate::backfill::roles::{Correction, KnownKeys, holds_rows};
use crate::backfill::sink_keys::KeyedSink;
use crate::backfill::supply::{Supplies, Supply};
use crate::backfill::undo::{Rereads, Undo, has_target, is_append_only};
use crate::changed_sinks::first_unpublished;
use highwater_checkpoint::manifest::Manifest;
use highwater_checkpoint::sink_keys::SinkKeys;
use highwater_core::error::Result;
use highwater_core::time::{Epoch, format_micros};
use highwater_plan::copies::source_of;
use highwater_plan::{Action, Emit, SinkStep, StepId};
use std::collections::{BTreeMap, BTreeSet};

const KEEPS_OTHER_KEYS: &str = "may keep keys that only the newer version has written";

const KEEPS_EARLIER_VALUES: &str = "keeps the newer version's rows for the input before the savepoint, which is gone";

const MAY_LOSE_REPEATED_KEYS: &str = "is corrected only since the savepoint, because the earlier input is gone: \
                                      an earlier row is deleted if only the newer version has written its key again";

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

/// The rows since an earlier checkpoint that one step takes.
pub(super) struct Need<'a> {
    /// The sources to read again; none if they are read from their beginning anyway.
    rereads: Option<(Epoch, &'a Rereads)>,
    /// For each shard, the checkpoint after which it takes rows; none if it takes no rows. One entry stands for all shards.
    since: Vec<Option<Epoch>>,
}

/// Keys that a sink has at another checkpoint than the restored one.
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

    /// True if the start undoes all that later definitions have done to the states, so that the ones which it drops are no loss.
    pub(super) fn undoes_all_states(&self) -> bool {
        self.undo().is_some_and(|undo| self.plan.outputs().all(|output| self.has_undone_states(output, undo)))
    }

    /// Gives the append-only sink `id` the rows that its target lacks. Returns false if it is left to the rules of any edit.
    fn undo_appended_rows(&mut self, id: StepId, sink: &SinkStep, undo: &'a Undo, newest: &Manifest) -> Result<bool> {
        if !has_target(newest, self.plan, id, sink) {
            return Ok(self.catch_up_from_savepoint(id, undo, "gets the rows that it has missed since"));
        }
        if self.is_new(id) {
            return Ok(false);
        }

        let repeats_rows = self.recompute_unpublished_rows(id, sink, undo)?;
        let kept = self.describe_appended_rows(id, newest, repeats_rows.is_some());
        let repeated = (repeats_rows == Some(true)).then(|| "may get some rows a second time".to_owned());
        let warning = Vec::from_iter(kept.into_iter().chain(repeated)).join(", and ");
        self.decision.outdated.extend((!warning.is_empty()).then_some((id, warning)));
        Ok(true)
    }

    /// Computes the rows again that the append-only sink `id` has not published. Returns none if it keeps its records, or else whether its
    /// target may have some of these rows already.
    fn recompute_unpublished_rows(&mut self, id: StepId, sink: &SinkStep, undo: &'a Undo) -> Result<Option<bool>> {
        let Some(unpublished) = undo.unpublished.get(&id) else { return Ok(None) };
        let Some(since) = &unpublished.since else { return Ok(None) };
        let rereads = unpublished.input.as_ref().map(|(epoch, rereads)| (*epoch, rereads));
        if rereads.is_none() {
            // Rows from state have no time, so only those that are computed from all input can be told from the published ones.
            let supplies = self.suppliers.of_inputs(id)?;
            let is_computed = |supply: &Supply| {
                matches!(supply, Supply::Nothing | Supply::Passed | Supply::Repeated | Supply::Reread { .. })
            };
            if !supplies.is_complete() || !supplies.by_step.values().all(is_computed) || undo.unrepeatable.contains(&id)
            {
                return Ok(None);
            }
            self.fill(id, &supplies, "is backfilled");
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
        let past = "gets the rows that the newer version has not published, as this version computes them";
        self.decision.pasts.insert(id, past.to_owned());
        Ok(Some(repeats_rows))
    }

    /// The rows that another query has left in the append-only sink `id` up to the checkpoint `newest`, in words. None if there are none.
    fn describe_appended_rows(&self, id: StepId, newest: &Manifest, drops_unpublished: bool) -> Option<String> {
        let step = &self.plan.steps[id].name;
        let Some(appended) = newest.appended.get(step).filter(|rows| rows.query != self.lineages[&id].rows) else {
            return Some("keeps the rows that the newer version has written".to_owned());
        };
        let waiting = newest.waiting.iter().filter(|rows| rows.step == *step && drops_unpublished);
        let rows = appended.rows.saturating_sub(waiting.map(|waiting| waiting.rows).sum());
        let (first, last) = appended.times.filter(|_| rows > 0)?;
        let unit = if rows == 1 { "row" } else { "rows" };
        let [first, last] = [first, last].map(|time| format_micros(time - time % 1_000_000));
        Some(format!("keeps {rows} {unit} that the newer version has written from {first} to {last}"))
    }

    /// Lets sink `id` take its rows since the savepoint, if it can. `what` is the beginning of its note.
    fn catch_up_from_savepoint(&mut self, id: StepId, undo: &'a Undo, what: &str) -> bool {
        let Some(((name, saved), rereads)) = undo.savepoint.as_ref().zip(undo.since_savepoint.get(&id)) else {
            return false;
        };
        self.needs.insert(id, Need { rereads: Some((saved.epoch, rereads)), since: vec![Some(saved.epoch)] });
        self.decision.superseded.insert(id);
        self.decision.pasts.insert(id, format!("{what} savepoint {name}"));
        true
    }

    /// Corrects the keyed sink `id`, with all its rows or with those since the savepoint. Returns false if neither can be had.
    fn undo_keyed_rows(
        &mut self,
        id: StepId,
        sink: &SinkStep,
        undo: &'a Undo,
        newest: &'a Manifest,
        has_stopped: bool,
    ) -> Result<bool> {
        let is_written = has_target(newest, self.plan, id, sink);
        let needs_correction =
            !is_written || self.is_outdated(id) || self.follows_new_changelog(id) || undo.unpublished.contains_key(&id);
        if !needs_correction || !self.has_undone_states(id, undo) || undo.unrepeatable.contains(&id) {
            return Ok(false);
        }
        let supplies = self.suppliers.of_inputs(id)?;
        // A version that has not written the sink again has touched it only since the savepoint.
        let has_earlier_rows = !is_written || self.stored.get(&id).is_some_and(|stored| stored.rows.is_empty());
        let can_catch_up = undo.since_savepoint.contains_key(&id);
        let is_exact_since_savepoint = !is_written || (has_earlier_rows && self.keeps_earlier_keys_apart(id, sink));
        let writes_all_rows =
            supplies.is_complete() && !(reads_sources(&supplies) && can_catch_up && is_exact_since_savepoint);
        if !writes_all_rows && !can_catch_up {
            return Ok(false);
        }

        let (recent, is_since_savepoint) = self.recent_keys(id, newest).unzip();
        let mut knows_keys = !is_written || self.has_same_keys(id) || is_since_savepoint == Some(true);
        let mut other_keys: OtherKeys = Vec::new();
        if writes_all_rows {
            let correction = self.correction(id, sink).filter(|_| is_written && !self.is_new(id));
            knows_keys |= correction.is_some();
            if correction.is_none() {
                other_keys.extend(recent.map(|keys| (newest, keys)));
                other_keys
                    .extend(undo.savepoint.iter().filter_map(|(_, saved)| Some((saved, self.keys_in(saved, id)?))));
            }
            self.write_again(id, &supplies, correction);
        } else {
            self.catch_up_from_savepoint(id, undo, "is written again since");
            // The state of open windows has rows that no later input writes again.
            let states = supplies.by_step.iter().filter(|(_, supply)| {
                matches!(supply, Supply::State | Supply::StateAndRepeated | Supply::PartOfState(_))
            });
            self.decision.backfill.from_state.extend(states.map(|(state, _)| *state));
            self.decision.backfill.catch_up.keyed_sinks.insert(id);
            other_keys.extend(
                recent.filter(|_| has_earlier_rows && is_since_savepoint == Some(true)).map(|keys| (newest, keys)),
            );
        }

        // The target may still have keys that its unpublished records delete. Records that wait for a slow target are not in the way.
        if let Some(unpublished) = undo.unpublished.get(&id).filter(|rows| rows.since.is_some() || !has_stopped) {
            self.decision.superseded.insert(id);
            let published = unpublished.since.iter().flat_map(BTreeMap::values).collect::<BTreeSet<_>>();
            let checkpoints = published.into_iter().map(|epoch| &undo.published[epoch]).chain([newest]);
            other_keys
                .extend(checkpoints.filter(|_| writes_all_rows).filter_map(|at| Some((at, self.keys_in(at, id)?))));
            knows_keys &= unpublished.since.is_some() || self.plan.steps[id].emit != Emit::Updating;
        }
        self.decision.superseded.extend((!is_written).then_some(id));
        self.delete_other_keys(id, other_keys);

        if !writes_all_rows && !has_earlier_rows {
            self.leave_inexact(id, KEEPS_EARLIER_VALUES);
        } else if !writes_all_rows && !is_exact_since_savepoint {
            // Keys seldom repeat, and no later command could tell whether they have, so the sink does not count as outdated.
            self.decision.outdated.insert(id, MAY_LOSE_REPEATED_KEYS.to_owned());
            self.decision.stay_wrong.insert(id);
        } else if !knows_keys {
            self.leave_inexact(id, KEEPS_OTHER_KEYS);
        }
        Ok(true)
    }

    /// True if the other query of sink `id` has written no key that the present one wrote only before the change.
    fn keeps_earlier_keys_apart(&self, id: StepId, sink: &SinkStep) -> bool {
        let steps = &self.plan.steps;
        if self.has_same_keys(id) {
            return true;
        }
        // The key of a window's result is written once, or only while the window is open.
        let columns = sink_columns(&steps[id], &self.plan.traces()[id]);
        let has_same_value = |column: &usize| {
            let name = steps[id].schema.field(*column).name();
            self.stored.get(&id).is_some_and(|stored| stored.sink_columns.get(name) == columns.get(name))
        };
        self.has_unique_key(id, sink)
            && sink.key.iter().all(has_same_value)
            && !self.upstream(id).any(|before| steps[before].forgets())
    }

    /// The keys that sink `id` had at the checkpoint `manifest`.
    fn keys_in(&self, manifest: &Manifest, id: StepId) -> Option<SinkKeys> {
        let sink = KeyedSink::of(self.plan, id)?;
        sink.with_present_columns(manifest.sink_keys.get(step_of_target(manifest, sink.step)?)?)
    }

    /// The keys that sink `id` has got since its last edit before the checkpoint `manifest`, and whether that edit replaced its present query.
    fn recent_keys(&self, id: StepId, manifest: &Manifest) -> Option<(SinkKeys, bool)> {
        let sink = KeyedSink::of(self.plan, id)?;
        let recent = manifest.recent_keys.get(step_of_target(manifest, sink.step)?)?;
        Some((sink.with_present_columns(&recent.keys)?, recent.replaced_query == self.lineages[&id].rows))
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

    fn leave_inexact(&mut self, id: StepId, warning: &str) {
        self.decision.outdated.insert(id, warning.to_owned());
        self.decision.backfill.outdated.insert(id, KnownKeys::default());
        self.decision.backfill.needs_refill.insert(id);
        self.decision.stay_wrong.insert(id);
    }

    /// Removes from sink `id` what was written after the restored checkpoint, up to the `abandoned` one.
    fn correct_abandoned_rows(
        &mut self,
        id: StepId,
        sink: &SinkStep,
        abandoned: &Manifest,
        history: &History,
    ) -> Result<()> {
        let plan = self.plan;
        let Some(later) = step_of_target(abandoned, sink).and_then(|step| abandoned.lineages.get(step)) else {
            return Ok(());
        };
        let is_spoilt = !later.is_exact() && self.is_up_to_date(id);
        let has_other_rows = is_spoilt || !later.is_of_query(&self.lineages[&id].rows);
        if is_append_only(plan, id, sink) {
            let kept = self.describe_appended_rows(id, abandoned, true).filter(|_| has_other_rows);
            self.decision
                .outdated
                .extend(kept.map(|kept| (id, format!("{kept}, and gets the rows since the savepoint again"))));
            return Ok(());
        }

        // The same query writes the same keys again by itself, unless a snapshot takes the place of the changes in between.
        let read = plan.sources_of(id);
        let sources = plan.sources().filter(|(source, _)| read.contains(source));
        let have_logs = Vec::from_iter(sources.map(|(_, step)| step.source.log().is_some()));
        let may_skip_changes = have_logs.contains(&true);
        // After a gap, the later keys may be all that is left of some input.
        let may_lose_rows = self.options.accept_gap && have_logs.contains(&false);
        if !has_other_rows && !may_skip_changes {
            return Ok(());
        }

        let supplies = self.suppliers.of_inputs(id)?;
        let is_filled = self.filled.contains(&id);
        let writes_all_rows =
            sink.replaces_by_key() && supplies.is_complete() && (is_filled || !reads_sources(&supplies));
        let (recent, is_since_change) = self.recent_keys(id, abandoned).unzip();
        let recent = recent.filter(|_| writes_all_rows || (is_since_change == Some(true) && !later.is_exact()));
        let keys = self.keys_in(abandoned, id).filter(|_| writes_all_rows).or(recent).filter(|_| !may_lose_rows);
        let keys = match keys {
            Some(keys) if history.is_intact(abandoned, &keys.state)? => Some(keys),
            _ => None,
        };
        if writes_all_rows && !is_filled {
            self.write_again(id, &supplies, self.correction(id, sink).filter(|it| matches!(it, Correction::Keys(_))));
        }

        let has_same_keys = later.keys == self.lineages[&id].keys && !may_skip_changes;
        let is_exact = (has_same_keys || keys.is_some())
            && (writes_all_rows || (!later.is_exact() && (has_same_keys || self.has_unique_key(id, sink))));
        if !is_exact && has_other_rows {
            self.leave_inexact(id, "may keep rows that the newer version has written");
        }
        let step = step_of_target(abandoned, sink).cloned().unwrap_or_default();
        let first =
            first_unpublished(abandoned, &step).into_values().min().filter(|_| writes_all_rows && keys.is_some());
        let published = first.map_or(Ok(None), |first| history.before(first))?;
        let mut other_keys = Vec::from_iter(keys.map(|keys| (abandoned, keys)));
        if let Some((published, keys)) = published.as_ref().and_then(|at| Some((at, self.keys_in(at, id)?)))
            && history.is_intact(published, &keys.state)?
        {
            other_keys.push((published, keys));
        }
        if !other_keys.is_empty() && !writes_all_rows {
            self.decision.backfill.catch_up.keyed_sinks.insert(id);
        }
        self.delete_other_keys(id, other_keys);
        Ok(())
    }

    fn has_unique_key(&self, id: StepId, sink: &SinkStep) -> bool {
        self.plan.steps.properties(self.plan.steps[id].inputs[0].from).keys.is_unique(&sink.key)
    }

    /// Completes the decision of a start that goes back. All steps have been decided.
    pub(super) fn finish_going_back(&mut self) {
        match self.going_back {
            GoingBack::No => {}
            GoingBack::Undo { undo, .. } => {
                self.catch_up(undo);
                self.note_uncorrected(undo);
            }
            GoingBack::Restore { .. } => {
                let is_replaceable =
                    |id: &StepId| is_derived(self.plan, *id) && self.output_missing_changes(*id).is_none();
                let tables =
                    self.states.keys().filter(|id| is_replaceable(id)).filter_map(|id| source_of(self.plan, *id));
                self.decision.snapshots_after_gap = tables.map(|step| step.table.clone()).collect();
            }
        }
    }

    /// Gives the rewound states, and the sinks that need it, the input since their checkpoints.
    fn catch_up(&mut self, undo: &'a Undo) {
        let plan = self.plan;
        let mut checkpoints: BTreeMap<Epoch, &Manifest> =
            undo.published.iter().map(|(epoch, at)| (*epoch, at)).collect();
        if let Some((name, saved)) = &undo.savepoint {
            checkpoints.insert(saved.epoch, saved);
            for id in undo.rewound.keys() {
                let rereads = Some((saved.epoch, &undo.since_savepoint[id]));
                self.needs.insert(*id, Need { rereads, since: vec![Some(saved.epoch)] });
                let past = format!("is restored from savepoint {name}, and gets the input since then");
                self.decision.pasts.extend(undo.affected.contains(id).then_some((*id, past)));
            }
            self.decision.savepoint = Some(name.clone());
            let catch_up = &mut self.decision.backfill.catch_up;
            catch_up.savepoint = (!undo.rewound.is_empty()).then(|| saved.clone());
            catch_up.rewound.clone_from(&undo.rewound);
        }

        let needs = std::mem::take(&mut self.needs);
        let mut with_rereads = Vec::from_iter(needs.iter().filter_map(|(id, need)| Some((*id, need.rereads?))));
        with_rereads.sort_by_key(|(_, (from, _))| *from);
        for (id, (_, rereads)) in with_rereads {
            let steps = Vec::from_iter(self.upstream(id));
            if steps.iter().any(|step| self.has_other_past(*step, undo)) {
                self.decision.conflicts.extend(rereads.keys());
            }
            let backfill = &mut self.decision.backfill;
            backfill.takers.extend(steps.into_iter().filter(|step| !rereads.contains_key(step)));
            for (source, splits) in rereads.iter().filter(|(_, splits)| !splits.is_empty()) {
                backfill.rereads.entry(*source).or_insert_with(|| splits.clone());
            }
        }

        let stops = Vec::from_iter(BTreeSet::from_iter(needs.values().flat_map(|need| need.since.iter().flatten())));
        let backfill = &mut self.decision.backfill;
        for (source, step) in plan.sources() {
            let Some(splits) = backfill.rereads.get_mut(&source) else { continue };
            for positions in stops.iter().map(|epoch| Positions::of(checkpoints[epoch], &step.table)) {
                splits.iter_mut().for_each(|split| split.stops.push(positions.stop_of(split.start.id())));
            }
        }
        let segment_after =
            |since: &Option<Epoch>| 1 + since.map_or(stops.len(), |since| stops.partition_point(|stop| **stop < since));
        backfill.catch_up.stops = stops.len();
        backfill.catch_up.first_segments =
            needs.iter().map(|(id, need)| (*id, need.since.iter().map(segment_after).collect())).collect();
    }

    /// True if step `id` gives its past in a way that cannot be combined with catching up.
    fn has_other_past(&self, id: StepId, undo: &Undo) -> bool {
        let backfill = &self.decision.backfill;
        let is_rebuilt =
            backfill.repeated.contains(&id) || self.completed.contains(&id) || self.suppliers.empty.contains(&id);
        backfill.kept_by.contains_key(&id) || (undo.rewound.contains_key(&id) && is_rebuilt)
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
}

/// True if `supplies` read a source from its beginning.
fn reads_sources(supplies: &Supplies) -> bool {
    supplies.by_step.values().any(|supply| matches!(supply, Supply::Reread { .. }))
}

/// The step that wrote the target of `sink` at the checkpoint `manifest`.
fn step_of_target<'m>(manifest: &'m Manifest, sink: &SinkStep) -> Option<&'m String> {
    let mut named = manifest.targets.present.iter().filter(|(_, target)| target.is_written_by(sink));
    named.next().map(|(step, _)| step)
}
