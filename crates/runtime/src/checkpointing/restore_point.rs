//! The checkpoint that a run begins from and its store, shared by all workers. `startup.rs` chooses it.

use crate::backfill::roles::Backfill;
use crate::process::io_thread::Offload;
use crate::sink::threads::SinkThreads;
use crate::source::leftovers::Leftovers;
use crate::source::start_positions::StartPositions;
use crate::source::suspect::{Skip, Suspect};
use highwater_checkpoint::decide::{Match, Verdict};
use highwater_checkpoint::feed::{ComparedStates, FollowerId};
use highwater_checkpoint::log::{Log, Record};
use highwater_checkpoint::manifest::{Manifest, SplitState, StepState, Targets};
use highwater_checkpoint::object::{ObjectRef, SectionKind};
use highwater_checkpoint::spilled::SpilledState;
use highwater_checkpoint::store::Store;
use highwater_core::time::{Epoch, Micros, Rewind, Watermark};
use highwater_plan::state::Migration;
use highwater_plan::{SourceStep, StepId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The start of a run, as worker 0 announces it to all workers.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Beginning {
    /// Number of this generation.
    pub generation: u64,
    /// See [`ShardName::incarnation`](highwater_connector::ShardName::incarnation).
    pub incarnation: String,
    /// The fingerprint of the plan. Empty if no checkpoint is taken.
    pub(crate) fingerprint: String,
    /// The first epoch of the run; higher than any that was ever committed.
    pub first: Epoch,
    /// The checkpoint to restore from. Its split positions are where reading begins. Steps whose state is dropped are removed
    /// from it.
    pub(crate) manifest: Option<Manifest>,
    /// The processing time of the checkpoint's last epoch, if the log has recorded it.
    #[serde(default)]
    pub(crate) wall: Option<Micros>,
    /// Maps each stateful step to the name of its state in checkpoints. Empty without a `manifest`.
    pub(crate) states: BTreeMap<String, String>,
    /// For each step whose state was stored with another layout, how it is converted.
    #[serde(default)]
    pub(crate) migrations: BTreeMap<String, Migration>,
    /// True if the input had ended in an earlier run: nothing is left to do.
    pub finished: bool,
    /// Rows to leave out, from the pipeline's log.
    pub skips: Vec<Skip>,
    /// See [`StartOptions::skip_refused`](crate::StartOptions::skip_refused).
    pub skip_refused: bool,
    /// See [`StartFrom::Input`](crate::StartFrom::Input).
    pub rewind: Option<Rewind>,
    /// The tables that [take a new snapshot](highwater_connector::Source::wants_new_snapshot). Their positions are removed from the checkpoint.
    pub new_snapshots: BTreeSet<String>,
    /// The sources that take their snapshots while the others go on, each with the source whose connection it then joins.
    #[serde(default)]
    pub(crate) absent: BTreeMap<StepId, StepId>,
    /// The targets of the run's sinks.
    pub(crate) targets: Targets,
    /// How new steps get their past.
    pub(crate) backfill: Backfill,
    /// Set if the run begins as a follower. It is not a generation yet.
    #[serde(default)]
    pub(crate) follower: Option<FollowerRole>,
}

/// The part of a [`Beginning`] that only a follower has.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct FollowerRole {
    pub number: u64,
    /// The processing time at its checkpoint.
    pub wall: Micros,
    /// The sinks that get the rows from before the takeover, too, because the primary does not write these rows.
    pub filled_sinks: BTreeSet<StepId>,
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
        let incarnation = String::new();
        Beginning {
            generation: 0,
            incarnation,
            fingerprint: String::new(),
            first,
            manifest,
            wall: None,
            states,
            migrations: BTreeMap::new(),
            finished: false,
            skips,
            skip_refused: false,
            rewind: None,
            new_snapshots: BTreeSet::new(),
            absent: BTreeMap::new(),
            targets: Targets::default(),
            backfill: Backfill::default(),
            follower: None,
        }
    }

    pub(crate) fn follower_id(&self) -> Option<FollowerId> {
        self.follower.as_ref().map(|role| FollowerId { generation: self.generation, number: role.number })
    }

    /// A function that gives the path of the run's object for an epoch and a name.
    pub(crate) fn object_paths(&self) -> impl Fn(Epoch, &str) -> String + Copy + Send + use<> {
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

    /// The objects with staged records, not all of which are published.
    pub fn outputs(&self) -> Vec<ObjectRef> {
        self.manifest.as_ref().map(|manifest| manifest.outputs.clone()).unwrap_or_default()
    }

    /// The checkpoint's entry for the state that `step` restores.
    pub(crate) fn state_of(&self, step: &str) -> Option<&StepState> {
        let name = self.states.get(step)?;
        self.manifest.as_ref()?.steps.iter().find(|state| state.name == *name)
    }

    /// The watermark of `step` at the checkpoint.
    pub fn mark_of(&self, step: &str) -> Watermark {
        self.state_of(step).map_or(Watermark::NONE, |state| state.watermark)
    }

    /// The last checkpoint that `shard` of sink step `step` is known to have published.
    pub fn published(&self, step: &str, shard: usize) -> Option<Epoch> {
        let sinks = self.manifest.iter().flat_map(|manifest| &manifest.sinks);
        let sink = sinks.clone().find(|sink| sink.step == step)?;
        sink.shards.get(shard).copied().flatten()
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
    pub(crate) fn may_split_transaction(&self, table: &str) -> bool {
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

/// Checkpoint store and restored checkpoint, shared by the workers of a process.
pub struct Checkpoints {
    /// The checkpoint store.
    pub store: Store,
    /// The start of the run, with the checkpoint that it restores.
    pub beginning: Beginning,
    /// Runs background work outside the workers.
    pub offload: Offload,
    /// The threads on which the worker's sinks do that work.
    pub(crate) threads: SinkThreads,
    /// The names of all splits; filled only in worker 0's process.
    pub names: SplitNames,
    /// The rows after which earlier generations died. If set, sources read row by row.
    pub isolate: Option<Suspect>,
    /// Maintenance of committed checkpoints: folding and sweeping.
    pub maintenance: Maintenance,
    /// The reservations to release after the first commit; only on worker 0.
    pub leftovers: Option<Leftovers>,
    /// The start positions of tables that the checkpoint does not have; only on worker 0.
    pub(crate) starts: StartPositions,
}

impl Checkpoints {
    /// For a dataflow that restores `beginning` from `store`, and takes no checkpoints.
    pub(crate) fn for_reading(store: Store, beginning: Beginning) -> Self {
        let (offload, threads, names, maintenance, starts) = Default::default();
        Checkpoints { store, beginning, offload, threads, names, isolate: None, maintenance, leftovers: None, starts }
    }

    /// The positions from which `table` is resumed; `None` if this run chooses where it starts.
    pub(crate) fn resumed_splits(&self, table: &str) -> Option<&[SplitState]> {
        self.beginning.splits(table).or_else(|| self.starts.splits(table))
    }
}

/// Settings for compaction (folding) and garbage collection (sweeping) of checkpoints. Simulations do both more often than the defaults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Maintenance {
    /// Up to this number, deltas are not folded unless they are large. Above it they are folded into a new base once that is expected to
    /// halve their size.
    pub deltas_min: usize,
    /// Number of small delta objects that are merged into one while no fold is due.
    pub merge_every: usize,
    /// Checkpoints between two sweeps, which delete objects that nothing needs any more; at least 1.
    pub sweep_every: u64,
    /// Objects that were written or needed within this time are not swept: a manifest may be about to name them, or they may have a reader.
    pub sweep_age: Duration,
    /// Limit for a sink's staged records in memory, in bytes. Above it they are written as a part of the next checkpoint,
    /// before that is due.
    pub part_bytes: usize,
    /// Whether committed positions are reported to the sources' external systems, for example to a Kafka consumer group.
    pub follow: bool,
}

impl Default for Maintenance {
    fn default() -> Self {
        let sweep_age = Duration::from_secs(10 * 60);
        Maintenance { deltas_min: 128, merge_every: 32, sweep_every: 16, sweep_age, part_bytes: 32 << 20, follow: true }
    }
}

/// The names of splits, by source and number. Reports have only the number.
#[derive(Clone, Default)]
pub struct SplitNames(Arc<Mutex<BTreeMap<(u32, u32), String>>>);

impl SplitNames {
    /// The name of split `number` of `source`; empty if it was never assigned.
    pub fn name(&self, source: u32, number: u32) -> String {
        self.lock().get(&(source, number)).cloned().unwrap_or_default()
    }

    /// Records the name of split `number` of `source`.
    pub fn note(&self, source: StepId, number: u32, name: &str) {
        self.lock().insert((source as u32, number), name.to_owned());
    }

    /// Removes the name of split `number` of `source`.
    pub fn forget(&self, source: u32, number: u32) {
        self.lock().remove(&(source, number));
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<(u32, u32), String>> {
        // a panic cannot leave a wrong name behind
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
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

/// Removes the state that no step of `matches` takes from `manifest`.
pub fn retain_taken(manifest: &mut Manifest, matches: &[Match]) {
    manifest.steps.retain(|state| matches.iter().any(|matched| matched.takes.as_ref() == Some(&state.name)));
    manifest.spilled.retain(|spilled| manifest.steps.iter().any(|state| state.name == spilled.step));
}

/// The migrations of the states that `matches` keep, by the names of their steps.
pub fn migrations(matches: &[Match]) -> BTreeMap<String, Migration> {
    let kept = matches.iter().filter(|matched| matched.takes.is_some());
    kept.filter_map(|matched| Some((matched.step.clone(), matched.migration.clone()?))).collect()
}

/// For each step of `matches`, the name that checkpoints will use for its state. A step that takes over existing state keeps
/// that state's name. Any other gets a name that no state in `manifest` has, because objects contain dropped state until they
/// are folded.
pub fn state_names(manifest: &Manifest, matches: &[Match]) -> BTreeMap<String, String> {
    let sections = manifest.state.iter().flat_map(|object| &object.sections);
    let states = sections.filter(|section| section.kind == SectionKind::State).map(|section| &section.step);
    let mut taken: BTreeSet<String> = states.chain(manifest.steps.iter().map(|state| &state.name)).cloned().collect();
    let mut names = BTreeMap::new();
    for Match { step, takes, verdict, .. } in matches.iter().filter(|matched| matched.verdict != Verdict::Dropped) {
        debug_assert_eq!(takes.is_some(), *verdict == Verdict::Kept);
        let free = || {
            let numbered = (2..).map(|number| format!("{step} #{number}"));
            std::iter::once(step.clone()).chain(numbered).find(|name| !taken.contains(name))
        };
        let name = takes.clone().or_else(free).expect("there are fewer states than numbers");
        taken.insert(name.clone());
        names.insert(step.clone(), name);
    }
    names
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
