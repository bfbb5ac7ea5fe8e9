//! The part of a [`Start`](crate::Start) that every worker needs: the state to restore, and the positions to resume.

use crate::backfill::roles::{Backfill, KeyRecord, LogRole};
use crate::backfill::sink_keys::KeyedSink;
use crate::suspect::Skip;
use highwater_checkpoint::decide::Match;
use highwater_checkpoint::feed::{ComparedStates, FollowerId};
use highwater_checkpoint::log::{Log, Record};
use highwater_checkpoint::manifest::{Manifest, SplitState, StepState, Targets};
use highwater_checkpoint::object::ObjectRef;
use highwater_checkpoint::sink_keys::{RecentKeys, SinkKeys};
use highwater_checkpoint::spilled::SpilledState;
use highwater_connector::table_status::TableStatus;
use highwater_core::time::{Epoch, Micros, Rewind, Watermark};
use highwater_plan::state::Migration;
use highwater_plan::{Plan, SourceStep, StepId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The start of a run, as worker 0 announces it to all workers.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Beginning {
    /// Number of this generation.
    pub generation: u64,
    /// See [`ShardName::incarnation`](highwater_connector::ShardName::incarnation).
    pub incarnation: String,
    /// The fingerprint of the plan. Empty if no checkpoint is taken.
    pub fingerprint: String,
    /// The first epoch of the run; higher than any that was ever committed.
    pub first: Epoch,
    /// The checkpoint to restore from. Its split positions are where reading begins. Steps whose state is dropped are removed
    /// from it.
    pub manifest: Option<Manifest>,
    /// The processing time of the checkpoint's last epoch, if the log has recorded it.
    pub wall: Option<Micros>,
    /// Maps each stateful step to the name of its state in checkpoints. Empty without a `manifest`.
    pub states: BTreeMap<String, String>,
    /// For each step whose state was stored with another layout, how it is converted.
    pub migrations: BTreeMap<String, Migration>,
    /// True if the input had ended in an earlier run: nothing is left to do.
    pub finished: bool,
    /// Rows to leave out, from the pipeline's log.
    pub skips: Vec<Skip>,
    /// See [`StartOptions::skip_refused`](crate::StartOptions::skip_refused).
    pub skip_refused: bool,
    /// True if the start has found no other store's markers in its targets, so that one which appears belongs to a simultaneous start.
    pub is_only_copy: bool,
    /// The tables whose watermarks the start has [lowered](crate::lowered_watermarks), each with its new one.
    pub lowered_tables: BTreeMap<String, Watermark>,
    /// The steps whose watermarks went back with those, each with the one that it had at the checkpoint.
    pub former_watermarks: BTreeMap<String, Watermark>,
    /// See [`StartFrom::Input`](crate::StartFrom::Input).
    pub rewind: Option<Rewind>,
    /// The tables that [take a new snapshot](highwater_connector::Source::wants_new_snapshot). Their positions are removed from the checkpoint.
    pub new_snapshots: BTreeSet<String>,
    /// The sources that take their snapshots while the others go on, each with the source whose connection it then joins.
    pub absent: BTreeMap<StepId, StepId>,
    /// The mirrored topics that are not read, because their copies have refused a row in the generation before.
    pub halted: BTreeMap<String, TableStatus>,
    /// The targets of the run's sinks.
    pub targets: Targets,
    /// See [`Manifest::earlier_versions`].
    pub earlier_versions: Vec<String>,
    /// How new steps get their past.
    pub backfill: Backfill,
    /// Set if the run begins as a follower. It is not a generation yet.
    pub follower: Option<FollowerRole>,
}

/// The part of a [`Beginning`] that only a follower has.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct FollowerRole {
    /// The number by which its server knows it.
    pub number: u64,
    /// The processing time at its checkpoint.
    pub wall: Micros,
    /// The sinks that get the rows from before the takeover, too, because the primary does not write these rows.
    pub filled_sinks: BTreeSet<StepId>,
    /// The states whose results are compared with the primary's.
    pub compared: ComparedStates,
}

impl Beginning {
    /// The beginning of a replay, which is no generation of the pipeline. `first` is its first epoch, `manifest` the checkpoint
    /// before that, and `states` has the names of the steps' states in it.
    pub fn for_replay(
        manifest: Option<Manifest>,
        states: BTreeMap<String, String>,
        first: Epoch,
        skips: Vec<Skip>,
    ) -> Self {
        Beginning { first, manifest, states, skips, ..Beginning::default() }
    }

    /// The identity of a run that begins as a follower.
    pub fn follower_id(&self) -> Option<FollowerId> {
        self.follower.as_ref().map(|role| FollowerId { generation: self.generation, number: role.number })
    }

    /// A function that gives the path of the run's object for an epoch and a name.
    pub fn object_paths(&self) -> impl Fn(Epoch, &str) -> String + Copy + Send + use<> {
        let generation = self.generation;
        let follower = self.follower_id();
        move |epoch: Epoch, name: &str| match follower {
            Some(follower) => follower.path(epoch, name, "hw"),
            None => format!("g{generation}/e{epoch}/{name}.hw"),
        }
    }

    /// The name of `step`'s state in checkpoints.
    pub fn state_name<'a>(&'a self, step: &'a str) -> &'a str {
        self.states.get(step).map_or(step, String::as_str)
    }

    /// The steps that take the state called `name` in checkpoints. Only a dataflow that corrects sinks may have several.
    pub fn steps_of<'a>(&'a self, name: &'a str) -> Vec<&'a str> {
        if self.manifest.is_none() {
            return vec![name];
        }
        self.states.iter().filter(|(_, state)| *state == name).map(|(step, _)| step.as_str()).collect()
    }

    /// The objects with the operators' state.
    pub fn state(&self) -> Vec<ObjectRef> {
        self.manifest.as_ref().map(|manifest| manifest.state.clone()).unwrap_or_default()
    }

    /// The state that is in sorted runs.
    pub fn spilled(&self) -> &[SpilledState] {
        self.manifest.as_ref().map_or(&[], |manifest| &manifest.spilled)
    }

    /// The checkpoint's entry for the state that `step` restores.
    pub fn state_of(&self, step: &str) -> Option<&StepState> {
        let name = self.states.get(step)?;
        self.manifest.as_ref()?.steps.iter().find(|state| state.name == *name)
    }

    /// How the run records the keys of `sink`; none if it does not.
    pub fn key_record(&self, sink: &KeyedSink) -> Option<KeyRecord> {
        match self.manifest {
            Some(_) => self.backfill.key_records.get(&sink.id).cloned(),
            None => Some(sink.first_record()),
        }
    }

    /// The watermark of `step` at the checkpoint.
    pub fn mark_of(&self, step: &str) -> Watermark {
        self.state_of(step).map_or(Watermark::NONE, |state| state.watermark)
    }

    /// True if the checkpoint has state for `step` to restore.
    pub fn has_state(&self, step: &str) -> bool {
        self.state_of(step).is_some()
    }

    /// Positions of the splits of `table`; `None` if the table was not read before.
    pub fn splits(&self, table: &str) -> Option<&[SplitState]> {
        let sources = self.manifest.iter().flat_map(|manifest| &manifest.sources);
        sources.clone().find(|source| source.table == table).map(|source| source.splits.as_slice())
    }

    /// True if the checkpoint may have been taken inside a transaction of database table `table`. Releases that did not end epochs at
    /// commits are recognized by the missing `input` in their manifests.
    pub fn may_split_transaction(&self, table: &str) -> bool {
        let mut sources = self.manifest.iter().flat_map(|manifest| &manifest.sources);
        sources.any(|source| source.table == table && source.input.is_none())
    }

    /// The highest watermark of the splits of `table` that had ended at the checkpoint.
    pub fn reached(&self, table: &str) -> Watermark {
        let mut sources = self.manifest.iter().flat_map(|manifest| &manifest.sources);
        sources.find(|source| source.table == table).map_or(Watermark::NONE, |source| source.reached)
    }

    /// The common watermark of `tables` at the checkpoint: the least of all splits that have not ended.
    pub fn mark_of_tables<'a>(&self, tables: impl Iterator<Item = &'a SourceStep>) -> Watermark {
        let of_table = |step: &SourceStep| match self.splits_of(&step.table).iter().map(|split| split.watermark).min() {
            Some(Watermark::END) if step.source.discovery_interval().is_some() => self.reached(&step.table),
            least => least.unwrap_or(Watermark::NONE),
        };
        tables.map(of_table).min().unwrap_or(Watermark::NONE)
    }

    /// As [`Beginning::splits`], but empty if the table was not read before.
    pub fn splits_of(&self, table: &str) -> &[SplitState] {
        self.splits(table).unwrap_or_default()
    }
}

/// The rows that `log` lists as left out.
pub fn skips(log: &Log) -> Vec<Skip> {
    let skip = |record: &Record| match record {
        Record::SkipRow { table, split, position, reason } => {
            Some(Skip { table: table.clone(), split: split.clone(), position: *position, reason: reason.clone() })
        }
        _ => None,
    };
    log.records().iter().filter_map(|(_, record)| skip(record)).collect()
}

/// The migrations of the states that `matches` keep, by the names of their steps.
pub fn migrations(matches: &[Match]) -> BTreeMap<String, Migration> {
    let kept = matches.iter().filter(|matched| matched.takes.is_some());
    kept.filter_map(|matched| Some((matched.step.clone(), matched.migration.clone()?))).collect()
}

/// The [`sink_keys`](Manifest::sink_keys) and the [`recent_keys`](Manifest::recent_keys) of a run's checkpoints.
pub fn describe_sink_keys(
    plan: &Plan,
    beginning: &Beginning,
) -> (BTreeMap<String, SinkKeys>, BTreeMap<String, RecentKeys>) {
    let mut all = BTreeMap::new();
    let mut recent = BTreeMap::new();
    for sink in KeyedSink::all(plan) {
        let step = plan.steps[sink.id].name.clone();
        match beginning.key_record(&sink) {
            Some(KeyRecord::Log(LogRole { name, replaced_query: Some(replaced_query), is_complete, .. })) => {
                recent.insert(step, RecentKeys { replaced_query, is_complete, keys: sink.keys_in_log(&name) });
            }
            Some(KeyRecord::Log(log)) => _ = all.insert(step, sink.keys_in_log(&log.name)),
            Some(KeyRecord::State) => {
                let Some((_, keys)) = sink.keys_in_state() else { continue };
                all.insert(step, SinkKeys { state: beginning.state_name(&keys.state).to_owned(), ..keys });
            }
            None => {}
        }
    }
    (all, recent)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_gets_no_state_by_its_name_alone() {
        let manifest = serde_json::json!({
            "version": 2, "generation": 1, "epoch": 1, "workers": 1, "fingerprint": "", "created": 0,
            "steps": [{ "name": "join by id", "identity": "", "watermark": Watermark::NONE }],
            "sources": [], "sinks": [], "state": [], "outputs": [],
        });
        let states = [("join by id #2".to_owned(), "join by id".to_owned())].into();
        let beginning = Beginning::for_replay(serde_json::from_value(manifest).unwrap(), states, 2, Vec::new());
        assert!(beginning.has_state("join by id #2") && !beginning.has_state("join by id"));
        // objects have dropped states until they are folded
        assert_eq!(beginning.steps_of("first 5 rows"), [""; 0]);
    }
}
