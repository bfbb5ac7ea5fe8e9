//! The manifest of a checkpoint: its objects, source positions, watermarks, and what the sinks have published.

pub mod legacy;

use self::legacy::{Digests, StoredTable};
use crate::object::{ObjectRef, checked};
use crate::seal::{checksum, seal, unseal};
use crate::sink_keys::{KeptKeys, RecentKeys, SinkKeys};
use crate::spilled::SpilledState;
use crate::store::Store;
use highwater_connector::SplitStart;
use highwater_core::error::{Error, Result};
use highwater_core::time::{Epoch, Micros, Watermark};
use highwater_plan::state::{Formula, StateDescriptor};
use highwater_plan::{LeavingOut, Plan, is_comparable_fingerprint};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashSet};

/// Version of the format. The earlier ones have a part of its contents.
pub const VERSION: u32 = 3;

/// The contents of a checkpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// Version of the format.
    pub version: u32,
    /// The generation that took it.
    pub generation: u64,
    /// The last epoch whose rows are in the checkpoint.
    pub epoch: Epoch,
    /// Number of workers of that generation. It is larger while further shards of an earlier one have unpublished records.
    pub workers: u32,
    /// The plan's [fingerprint](Plan::stored_fingerprint). Empty if it is of no plan.
    pub fingerprint: String,
    /// False if it was written without descriptors, until it is [translated](crate::legacy::translate()).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_descriptors: bool,
    /// The steps that have a state or a watermark.
    pub steps: Vec<StepState>,
    /// Positions of the sources.
    pub sources: Vec<SourceState>,
    /// Progress of the sinks that publish after the commit, as far as it was known.
    pub sinks: Vec<SinkState>,
    /// Objects with state, in the order in which they are restored.
    pub state: Vec<ObjectRef>,
    /// State that is in sorted runs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub spilled: Vec<SpilledState>,
    /// Objects whose records are not all published; some may be in `state`, too.
    pub outputs: Vec<ObjectRef>,
    /// The rows from which the unpublished records were made, in the order of their checkpoints. Empty where an older program has written the manifest.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waiting: Vec<WaitingRows>,
    /// What became of the changing rows for which an expression failed.
    #[serde(default, skip_serializing_if = "FailingRows::is_empty")]
    pub failing_rows: FailingRows,
    /// What the rows of each state, sink and view were made by. Empty where an older program has written the manifest.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub lineages: BTreeMap<String, StoredLineage>,
    /// The targets of the sinks. Empty where an older program has written the manifest.
    #[serde(default, skip_serializing_if = "Targets::is_empty")]
    pub targets: Targets,
    /// The keys that sinks have, by the names of their steps. A sink is missing if they are unknown.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sink_keys: BTreeMap<String, SinkKeys>,
    /// For some other keyed sinks, the keys since their beginning or their last edit.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub recent_keys: BTreeMap<String, RecentKeys>,
    /// For the append-only sinks whose queries were edited, the rows since then.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub appended: BTreeMap<String, AppendedRows>,
    /// A digest of each earlier definition that has not been rolled back, the oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier_versions: Vec<String>,
    /// The choices with which the plan was made. None in a manifest without descriptors.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub choices: Option<highwater_plan::Choices>,
    /// The number of the rules of the plan, which some manifests without `choices` have. It is only read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<u32>,
    /// The number of the [follower](crate::feed) that may take over at this checkpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub follower: Option<u64>,
    /// Time of the checkpoint, by the wall clock.
    pub created: Micros,
}

/// A step's [lineage](highwater_plan::Lineage). A digest is empty if no query is known that gives exactly those rows or keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredLineage {
    /// Digest of the rows.
    #[serde(default, rename = "lineage")]
    pub rows: String,
    /// Of a sink: digest of its keys.
    #[serde(default, rename = "key_lineage", skip_serializing_if = "String::is_empty")]
    pub keys: String,
    /// Of a sink: digest of the way in which its keys follow from state.
    #[serde(default, rename = "key_lineage_from_state", skip_serializing_if = "String::is_empty")]
    pub keys_of_state: String,
    /// Of the newest rows of a table: the columns that some lack, because no query had read them then or they were computed otherwise.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub null_columns: BTreeSet<String>,
    /// The names of the nearest states upstream.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub input_states: BTreeSet<String>,
    /// The names of the sinks and views that the rows reach.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub outputs: BTreeSet<String>,
    /// Of a sink or view: the [identities](highwater_plan::SourceStep::identity) of the tables that it reads.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub sources: BTreeSet<String>,
    /// Digest of the step's query at this checkpoint. Set only if the state is outdated, when `rows` is empty.
    #[serde(default, rename = "latest_lineage", skip_serializing_if = "String::is_empty")]
    pub latest_query: String,
    /// True if the step was filled from a source that no longer had all rows.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_gap: bool,
    /// True if `rows` is empty only because the step, or one of its aggregates, started without the earlier input.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub began_late: bool,
    /// True if `rows` is empty, but the results become right by themselves as windows close or rows expire.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ages_out: bool,
    /// True for an outdated sink that `--recompute` cannot correct.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_refill: bool,
    /// True if the rows follow from the states upstream, or from a database's snapshot. None in a manifest without descriptors.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub is_derived: Option<bool>,
    /// The step in the words of its definition, for messages about a definition that no longer has it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub caption: String,
    /// Of a sink: digest of its rows without their columns.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub sink_rows: String,
    /// Of a sink: the digest of each column, by its name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sink_columns: BTreeMap<String, String>,
    /// The digests of a manifest without descriptors.
    #[serde(flatten)]
    pub legacy: Digests,
}

impl StoredLineage {
    /// True if `rows` is the digest of the step's query at this checkpoint, even if its state is outdated.
    pub fn is_of_query(&self, rows: &str) -> bool {
        self.rows == rows || self.latest_query == rows
    }

    /// The digest of the step's query at this checkpoint.
    pub fn query(&self) -> &str {
        if self.rows.is_empty() { &self.latest_query } else { &self.rows }
    }

    /// True if the state is that of a fresh run: its backfill was complete, and its query has not changed since.
    pub fn is_exact(&self) -> bool {
        !self.rows.is_empty() && !self.has_gap
    }
}

/// The targets that a pipeline has written.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Targets {
    /// Those of its sinks, by the names of their steps.
    pub present: BTreeMap<String, StoredTarget>,
    /// Those that only earlier definitions wrote, the latest first.
    pub former: Vec<StoredTarget>,
    /// A copy of the [pins](crate::pins), for a savepoint that is restored into another store.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pins: highwater_connector::pins::Pins,
}

impl Targets {
    /// True if there are none.
    pub fn is_empty(&self) -> bool {
        self.present.is_empty() && self.former.is_empty()
    }

    /// Forgets the keys of removed sinks that are `unwanted`.
    pub fn drop_kept_keys(&mut self, unwanted: impl Fn(&KeptKeys) -> bool) {
        for target in &mut self.former {
            target.kept_keys.take_if(|kept| unwanted(kept));
        }
    }

    fn kept_keys(&self) -> impl Iterator<Item = &KeptKeys> {
        self.former.iter().filter_map(|target| target.kept_keys.as_ref())
    }
}

/// A sink's [target](highwater_plan::Target).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredTarget {
    /// The connector, which decides the form of staged records.
    pub connector: String,
    /// Its path or name.
    pub name: String,
    /// Digest of its system's address.
    pub address: String,
    /// Of a path: the table's name in the markers there, which stays when the table is renamed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub marker_name: Option<String>,
    /// True for a single file, which is not published at a stop.
    pub waits_for_end: bool,
    /// True if the log shows that all its records were published after the checkpoint was taken.
    #[serde(skip)]
    pub is_published: bool,
    /// The keys that it had when its sink was removed, for a while.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept_keys: Option<KeptKeys>,
}

impl StoredTarget {
    /// True if it is the target of `sink`.
    pub fn is_written_by(&self, sink: &highwater_plan::SinkStep) -> bool {
        sink.target.has_name(&self.name) && sink.target.address == self.address
    }

    /// True if it has a name, and no sink of `plan` writes it.
    pub fn is_left_by(&self, plan: &Plan) -> bool {
        !self.name.is_empty() && !plan.sinks().any(|(_, sink)| self.is_written_by(sink))
    }
}

/// What became of the rows for which an expression failed, if they may still be retracted. A retraction must be treated as its row was.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailingRows {
    /// The rows that steps have left out, by a digest of the step's expressions.
    pub left_out: BTreeMap<String, LeftOutRows>,
    /// True if some may have passed with NULL for a value.
    pub made_null: bool,
    /// The expressions whose TRY_CAST or NULLIF may have let some pass with NULL, in this or an earlier definition.
    #[serde(default)]
    pub guards: BTreeSet<Formula>,
    /// Always written empty, because the last release requires the field.
    pub guarded: BTreeSet<String>,
}

/// The rows that a step has left out, and that have not been retracted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeftOutRows {
    /// Name of the step.
    pub step: String,
    /// The [digest](LeavingOut::digest) of its expressions.
    #[serde(default)]
    pub expressions: String,
    /// The net number of these rows; never 0.
    pub count: i64,
}

impl FailingRows {
    fn is_empty(&self) -> bool {
        *self == FailingRows::default()
    }

    /// Adds `count` rows, or takes them away if it is negative, for `step`, which is called `name`.
    pub fn add(&mut self, step: &LeavingOut, name: &str, count: i64) {
        let count = count + self.left_out.remove(&step.digest).map_or(0, |rows| rows.count);
        if count != 0 {
            let rows = LeftOutRows { step: name.to_owned(), expressions: step.digest.clone(), count };
            self.left_out.insert(step.digest.clone(), rows);
        }
    }
}

/// A step with a state or a watermark.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepState {
    /// Name of the step in the plan.
    pub name: String,
    /// Decides whether and how a step of another plan can restore this state.
    #[serde(default, skip_serializing_if = "StateDescriptor::is_unknown")]
    pub descriptor: StateDescriptor,
    /// The step for which the translation of an older manifest has described this state.
    #[serde(skip)]
    pub successor: Option<String>,
    /// The digests that older manifests have in place of a descriptor. It is written empty, because the last release requires the field.
    pub identity: String,
    /// The tables of a state without a descriptor, by name, once they are [read](crate::legacy::read_tables).
    #[serde(skip)]
    pub tables: BTreeMap<String, StoredTable>,
    /// The step's watermark.
    pub watermark: Watermark,
    /// The columns by which a collection's input is hash-partitioned. None for other steps, and in manifests of earlier releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition_key: Option<Vec<usize>>,
    /// Set if the step stores no rows of its own, because another state has them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub projection: Option<Projection>,
}

/// Rows that are some columns of another state (ADR 52). They can be read without the plan that wrote it: the last row of a key decides.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Projection {
    /// The name of the other state.
    pub state: String,
    /// The columns, as indexes into the descriptor of that state.
    pub columns: Vec<usize>,
    /// The column of that state that is above 0 if the key has a row. None if every key has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub count_column: Option<usize>,
}

/// Position of a source that has been read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceState {
    /// Table of the source.
    pub table: String,
    /// The [input](highwater_connector::Source::input) that the table named. None also where an older program has written the manifest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub input: Option<String>,
    /// Splits of the source, in order of their numbers.
    pub splits: Vec<SplitState>,
    /// The highest watermark of the splits that have ended.
    #[serde(default, skip_serializing_if = "Watermark::is_none")]
    pub reached: Watermark,
    /// Positions from which the input of the open windows can be read again, the oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier: Vec<EarlierPositions>,
}

/// The positions of a source at an earlier checkpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlierPositions {
    /// No row before them has a later event time.
    pub latest: Micros,
    /// The number of splits that had been found.
    pub found: u32,
    /// Those that had not ended, each with its number.
    pub open: Vec<(u32, SplitStart)>,
}

/// Position of a split that has been read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SplitState {
    /// Number of the split within its source.
    pub number: u32,
    /// Position from which to continue.
    pub start: SplitStart,
    /// Watermark of the split.
    pub watermark: Watermark,
    /// True if the split was idle, and so left out of the source's watermark.
    pub idle: bool,
}

/// Progress of a sink that publishes after the commit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SinkState {
    /// Step of the sink.
    pub step: String,
    /// Table of the sink.
    pub table: String,
    /// By shard: the last checkpoint whose records were all published.
    pub shards: Vec<Option<Epoch>>,
    /// The shards whose markers had not been [compared](crate::markers) yet, each with the first epoch that they cannot have published.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unchecked: BTreeMap<u32, Epoch>,
}

/// The rows that one shard has staged for one checkpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingRows {
    /// Step of the sink.
    pub step: String,
    /// The shard.
    pub shard: u32,
    /// The checkpoint.
    pub epoch: Epoch,
    /// Their number. A record may hold several.
    pub rows: u64,
    /// The time at which the first of them has reached the sink.
    pub since: Micros,
    /// The number of workers after the shard's own whose rows it has taken, too.
    #[serde(default)]
    pub other_workers: u32,
}

/// The rows that an append-only sink has got from its present query. A rollback cannot remove them, and names them instead.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppendedRows {
    /// The digest of the sink's rows.
    pub query: String,
    /// Their number, with the [waiting](Manifest::waiting) ones.
    pub rows: u64,
    /// The times of the first and the last checkpoint with such rows.
    pub times: Option<(Micros, Micros)>,
}

/// Reference to a manifest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ManifestRef {
    /// Path below the pipeline's folder.
    pub path: String,
    /// Checksum, in 64 hex digits.
    pub blake3: String,
    /// Size in bytes.
    pub bytes: u64,
}

impl Manifest {
    /// True if a run of `plan` has written it.
    pub fn is_of_plan(&self, plan: &Plan) -> bool {
        if is_comparable_fingerprint(&self.fingerprint) {
            return self.fingerprint == plan.stored_fingerprint();
        }
        (plan.earlier_fingerprint.as_ref() == Some(&self.fingerprint) && plan.original.is_none())
            || (!self.fingerprint.is_empty() && self.has_descriptors && self.has_queries_of(plan))
    }

    /// Marks the staged records as published, as they are after a graceful stop. The exceptions are the sinks whose backlog was
    /// `handed_over` to the next run, and single files, which are published only at the end of the input.
    pub fn mark_published(&mut self, handed_over: &BTreeSet<String>) {
        let targets = &mut self.targets.present;
        targets
            .iter_mut()
            .for_each(|(step, target)| target.is_published = !target.waits_for_end && !handed_over.contains(step));
        self.waiting.retain(|rows| !targets.get(&rows.step).is_some_and(|target| target.is_published));
    }

    /// Lowers the watermarks of the splits of each table in `lowered` to its value there. Those of the steps stay.
    pub fn lower_splits(&mut self, lowered: &BTreeMap<String, Watermark>) {
        for source in &mut self.sources {
            let Some(to) = lowered.get(&source.table) else { continue };
            let marks = source.splits.iter_mut().map(|split| &mut split.watermark).chain([&mut source.reached]);
            marks.filter(|mark| **mark != Watermark::END).for_each(|mark| *mark = (*mark).min(*to));
        }
    }

    /// The distinct objects with state: deltas, bases and SSTables.
    pub fn state_objects(&self) -> impl Iterator<Item = &ObjectRef> {
        // workers share SSTables after their number has changed
        let mut seen = HashSet::new();
        self.state
            .iter()
            .chain(self.spilled.iter().flat_map(SpilledState::objects).filter(move |object| seen.insert(&object.path)))
    }

    /// The stored indexes of joins, rankings and views (ADR 71). They belong to no state.
    pub fn indexes(&self) -> impl Iterator<Item = &SpilledState> {
        self.spilled.iter().filter(|spilled| self.steps.iter().all(|state| state.name != spilled.step))
    }

    /// All objects. One with both state and records comes twice.
    pub fn objects(&self) -> impl Iterator<Item = &ObjectRef> {
        self.state_objects().chain(&self.outputs).chain(self.targets.kept_keys().flat_map(KeptKeys::objects))
    }

    /// All keys that sink `step` has, if they are known.
    pub fn keys_of(&self, step: &str) -> Option<&SinkKeys> {
        let recent = self.recent_keys.get(step).filter(|recent| recent.is_complete);
        self.sink_keys.get(step).or(recent.map(|recent| &recent.keys))
    }

    /// The keys of sink `step`, in the form in which they outlast the sink.
    pub fn keys_to_keep(&self, step: &str) -> Option<KeptKeys> {
        let keys = SinkKeys { kept_from: Some(self.epoch), ..self.keys_of(step)?.clone() };
        let mut state = self.state.clone();
        state.iter_mut().for_each(|object| object.sections.retain(|section| section.step == keys.state));
        // a base hides older objects even if it has no rows of the state
        state.retain(|object| object.base || !object.sections.is_empty());
        let spilled = self.spilled.iter().filter(|spilled| spilled.step == keys.state).cloned().collect();
        Some(KeptKeys { keys, state, spilled, since: self.created })
    }

    /// The checkpoint from which the state of `keys` is read: this one, or what it has kept of an earlier one.
    pub fn with_state_of(&self, keys: &SinkKeys) -> Result<Cow<'_, Manifest>> {
        if keys.kept_from.is_none() {
            return Ok(Cow::Borrowed(self));
        }
        let is_wanted = |kept: &&KeptKeys| kept.keys.kept_from == keys.kept_from && kept.keys.state == keys.state;
        let kept = self.targets.kept_keys().find(is_wanted);
        let kept = kept.ok_or_else(|| Error::unavailable("the keys of the removed sink have just expired"))?;
        Ok(Cow::Owned(Manifest { state: kept.state.clone(), spilled: kept.spilled.clone(), ..self.clone() }))
    }

    /// All references to the objects of a savepoint, to change their paths.
    pub(crate) fn objects_mut(&mut self) -> impl Iterator<Item = &mut ObjectRef> {
        self.state
            .iter_mut()
            .chain(self.spilled.iter_mut().flat_map(SpilledState::objects_mut))
            .chain(&mut self.outputs)
    }

    /// Writes the manifest. It is committed once a record of the log refers to it.
    pub fn write(&self, store: &Store) -> Result<ManifestRef> {
        let bytes = seal(self)?;
        let blake3 = checksum(&bytes);
        // after a failed append the manifest of an epoch may be written again, with other contents
        let path = format!("g{}/e{}/manifest-{}.json", self.generation, self.epoch, &blake3[..16]);
        let written = ManifestRef { path, blake3, bytes: bytes.len() as u64 };
        store.put(&written.path, bytes)?;
        Ok(written)
    }

    /// Reads the manifest that a record of the log refers to.
    ///
    /// # Errors
    /// `Corrupt` if it is missing or differs from what was written.
    pub fn read(store: &Store, known: &ManifestRef) -> Result<Manifest> {
        let bytes = checked(store, &known.path, known.bytes, &known.blake3)?;
        Manifest::parse(&bytes).map_err(|error| store.about(&known.path, error))
    }

    /// Parses a manifest.
    pub(crate) fn parse(bytes: &[u8]) -> Result<Manifest> {
        let manifest: Manifest = unseal(bytes)?;
        match manifest.version {
            1..=VERSION => Ok(manifest.with_old_digests()),
            other => Err(Error::corrupt(format!("it has version {other}, and this program knows {VERSION}"))),
        }
    }
}
