//! Finds the keys that each sink had at the checkpoint, and decides how the run goes on recording them (ADR 48).

use super::{Decider, GoingBack};
use crate::backfill::roles::{Correction, KeyRecord, LogRole, back_to_state, holds_rows};
use crate::backfill::sink_keys::KeyedSink;
use crate::backfill::verdict::KeyChange;
use crate::changed_sinks::SinkChange;
use highwater_checkpoint::sink_keys::{RECENT_KEYS_MAX, RecentKeys, SinkKeys};
use highwater_plan::copies::keeps_only_keys;
use highwater_plan::{Action, StepId};
use std::collections::BTreeSet;

impl Decider<'_> {
    /// The name in the checkpoint of the step that wrote the target of sink `id`.
    fn former_name(&self, id: StepId) -> Option<&String> {
        match self.sink_changes.of(id) {
            SinkChange::Same | SinkChange::Readdressed | SinkChange::Moved(_) => Some(&self.plan.steps[id].name),
            SinkChange::Renamed(former) => Some(former),
            SinkChange::Returned | SinkChange::New => None,
        }
    }

    /// True if the target of sink `id` had the keys that the present query gives.
    pub(super) fn has_same_keys(&self, id: StepId) -> bool {
        let stored = self.stored.get(&id).or_else(|| self.suppliers.manifest.lineages.get(self.former_name(id)?));
        stored.is_some_and(|stored| stored.keys == self.lineages[&id].keys) && self.has_same_routing(id)
    }

    fn stored_keys(&self, id: StepId) -> Option<&SinkKeys> {
        let manifest = self.suppliers.manifest;
        if let (SinkChange::Returned, Action::Sink(sink)) = (self.sink_changes.of(id), &self.plan.steps[id].action) {
            let target = manifest.targets.former.iter().find(|target| target.is_written_by(sink))?;
            return Some(&target.kept_keys.as_ref()?.keys);
        }
        manifest.keys_of(self.former_name(id)?)
    }

    /// The keys that the target of sink `id` had at the checkpoint, with their columns in the order of the present key.
    pub(super) fn former_keys(&self, id: StepId) -> Option<SinkKeys> {
        let sink = KeyedSink::of(self.plan, id)?;
        let has_same_keys = self.has_same_keys(id);
        let Some(stored) = self.stored_keys(id) else {
            // earlier releases did not say where the keys are, but a plain copy has those of its table
            let (step, keys) = sink.keys_in_state().filter(|_| has_same_keys)?;
            let is_table = matches!(self.plan.steps[step].action, Action::Upsert { .. });
            return Some(SinkKeys { state: self.states.get(&step).filter(|_| is_table)?.clone(), ..keys });
        };
        // columns with other names but the same values were only renamed
        let is_renamed = has_same_keys && stored.columns.len() == sink.key.len();
        sink.with_present_columns(stored).or_else(|| is_renamed.then(|| stored.clone()))
    }

    /// The change of the PRIMARY KEY of sink `id`, if its former keys are of no use for that reason.
    pub(super) fn key_change(&self, id: StepId) -> Option<KeyChange> {
        let old = &self.stored_keys(id).filter(|_| self.former_keys(id).is_none())?.columns;
        let sink = KeyedSink::of(self.plan, id).filter(|sink| sink.step.sink.destination_column().is_none())?;
        let new = &sink.describe_columns(0..);
        let [old, new] = [old, new].map(|key| Vec::from_iter(key.iter().map(|column| column.name.as_str())).join(", "));
        Some(KeyChange { old, new })
    }

    /// Chooses the state in which the run's checkpoints have the keys of each sink. All other decisions have been made.
    pub(super) fn record_keys(&mut self) {
        let mut replayed = BTreeSet::new();
        for sink in KeyedSink::all(self.plan) {
            let is_partly_written = self.decision.backfill.catch_up.keyed_sinks.contains(&sink.id);
            let record = if is_partly_written { None } else { self.choose_record(&sink, &mut replayed) };
            if let Some(record) = record.or_else(|| self.log_of_recent_keys(&sink).map(KeyRecord::Log)) {
                self.decision.backfill.key_records.insert(sink.id, record);
            }
        }
        let backfill = &mut self.decision.backfill;
        for id in replayed {
            let role = if holds_rows(&self.plan.steps[id]) { &mut backfill.from_state } else { &mut backfill.takers };
            role.insert(id);
        }
    }

    /// The log of a limited number of keys for `sink`, whose keys no state bounds. It has all of them if the sink gets all its rows in this
    /// run, and otherwise those that a rollback of its edit has to delete.
    fn log_of_recent_keys(&self, sink: &KeyedSink) -> Option<LogRole> {
        let manifest = self.suppliers.manifest;
        let id = sink.id;
        let backfill = &self.decision.backfill;
        let is_first = self.is_new(id) && *self.sink_changes.of(id) == SinkChange::New;
        let loses_other_keys = !matches!(backfill.corrected.get(&id), None | Some(Correction::OtherKeys))
            || self.decision.empty_targets.contains_key(&id);
        let is_complete = is_first || (loses_other_keys && !backfill.catch_up.keyed_sinks.contains(&id));

        let is_changed = self.edited.contains_key(&id) || self.with_other_input.contains(&id);
        if let Some(stored) = self.stored.get(&id).filter(|_| is_changed) {
            // An undo is logged, too, because the version that it returns to may be undone next.
            let is_logged = is_complete || !matches!(self.going_back, GoingBack::Restore { .. });
            return is_logged.then(|| self.new_log(sink).limited(stored.query().to_owned(), is_complete));
        }
        let recent = self.former_name(id).and_then(|name| manifest.recent_keys.get(name));
        if is_complete {
            let replaced_query = recent.map(|recent| recent.replaced_query.clone());
            return Some(self.new_log(sink).limited(replaced_query.unwrap_or_default(), true));
        }

        let RecentKeys { replaced_query, is_complete, keys } = recent?;
        let sections = manifest.state.iter().flat_map(|object| &object.sections);
        let entries: u64 = sections.filter(|section| section.step == keys.state).map(|section| section.rows).sum();
        let log = LogRole { name: keys.state.clone(), is_new: false, ..self.new_log(sink) };
        (entries < RECENT_KEYS_MAX && *keys == sink.keys_in_log(&keys.state))
            .then(|| log.limited(replaced_query.clone(), *is_complete))
    }

    /// An empty log for `sink`. Objects have the entries of dropped logs until they are folded, so it needs another name than these.
    fn new_log(&self, sink: &KeyedSink) -> LogRole {
        let manifest = self.suppliers.manifest;
        let sections = manifest.state.iter().flat_map(|object| &object.sections);
        let logs = manifest.sink_keys.values().chain(manifest.recent_keys.values().map(|recent| &recent.keys));
        sink.new_log(&sections.map(|section| &section.step).chain(logs.map(|keys| &keys.state)).collect())
    }

    /// None if the keys of `sink` are unknown from now on. Adds the steps to `replayed` that have to fill a new log from their state.
    fn choose_record(&self, sink: &KeyedSink, replayed: &mut BTreeSet<StepId>) -> Option<KeyRecord> {
        let backfill = &self.decision.backfill;
        let is_corrected = backfill.corrected.contains_key(&sink.id);
        let former = self.former_keys(sink.id).filter(|_| !is_corrected);
        // all rows that the pipeline knows of in the target are then written in this run
        let starts_over = is_corrected || (self.is_new(sink.id) && former.is_none());
        let has_keys_of_query = if starts_over {
            !self.decision.incomplete.contains(&sink.id)
        } else {
            let has_gap =
                self.decision.lossy.contains(&sink.id) || self.stored.get(&sink.id).is_some_and(|old| old.has_gap);
            // after a backfill from a part of the input, the sink may keep keys of the other part
            (!has_gap || former.is_none()) && !self.upstream(sink.id).any(|id| backfill.outdated.contains_key(&id))
        };
        if let Some((step, keys)) = sink.keys_in_state() {
            let restored = self.states.get(&step).filter(|_| !self.suppliers.empty.contains(&step));
            let is_unchanged =
                former.as_ref().is_some_and(|old| Some(&old.state) == restored && old.columns == keys.columns);
            if has_keys_of_query || is_unchanged {
                return Some(KeyRecord::State);
            }
        }
        if !sink.can_have_log() {
            return None;
        }
        let mut log = self.new_log(sink);
        // in an outdated sink an update may add a key
        log.sums_weights &= has_keys_of_query;
        Some(KeyRecord::Log(match former {
            Some(old) if old == sink.keys_in_log(&old.state) => LogRole { name: old.state, is_new: false, ..log },
            Some(old) => LogRole { copied: Some(old), sums_weights: false, ..log },
            None if starts_over || (has_keys_of_query && self.filled.contains(&sink.id)) => log,
            None if log.sums_weights => {
                replayed.extend(self.steps_to_replay(sink)?);
                log
            }
            None => return None,
        }))
    }

    /// The further steps that have to emit their past so that the query of `sink` gives all its rows. None if state does not have the
    /// rows, or if they would reach a step that is backfilled in another way.
    fn steps_to_replay(&self, sink: &KeyedSink) -> Option<Vec<StepId>> {
        let backfill = &self.decision.backfill;
        let reads = |reader: StepId, id: StepId| self.plan.steps[reader].inputs.iter().any(|input| input.from == id);
        let can_replay = |id: &StepId| {
            let gives_other_past = backfill.repeated.contains(id) || backfill.kept_by.contains_key(id);
            let is_read = backfill.takers.iter().chain(&backfill.repeated).any(|reader| reads(*reader, *id));
            !gives_other_past && !keeps_only_keys(self.plan, *id) && (backfill.emits(*id) || !is_read)
        };
        let query: Vec<StepId> = back_to_state(self.plan, sink.id).filter(|id| *id <= sink.query()).collect();
        let is_possible = self.follows_from_state(sink.id) && query.iter().all(can_replay);
        is_possible.then(|| query.into_iter().filter(|id| !backfill.emits(*id)).collect())
    }
}
