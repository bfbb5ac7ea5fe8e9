//! The part that each step has in a backfill, as worker 0 tells it to all workers.

use super::dropped_tables::DroppedTable;
use highwater_checkpoint::manifest::Manifest;
use highwater_checkpoint::sink_keys::SinkKeys;
use highwater_checkpoint::spilled::SpilledState;
use highwater_connector::SplitStart;
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::{Action, Emit, Grouping, JoinScope, Plan, SinkStep, Step, StepId, upstream};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// Epochs that a run leaves free before its first one, if it reads sources again or corrects sinks.
const RESERVED_EPOCHS: Epoch = 100_000;

/// Those of them in which state is read.
const STATE_EPOCHS: Epoch = 10_000;

/// For the nearest steps with state before a sink: the name of the state in the checkpoint from which its former rows follow.
pub type FormerStates = BTreeMap<StepId, String>;

/// The origin of what the former query has written to a sink.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Correction {
    /// The checkpoint has the keys.
    Keys(SinkKeys),
    /// The last steps before the sink, which have not changed, compute whole rows from these states.
    Rows(FormerStates),
    /// Only [other checkpoints](Backfill::other_keys) have keys.
    OtherKeys,
    /// It need not be known, because the target loses all its rows when it gets the new ones (ADR 76).
    All,
}

/// The way in which a run's checkpoints record the keys of a sink.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum KeyRecord {
    /// They are the keys of the last state before the sink.
    State,
    /// They are written to a key log.
    Log(LogRole),
}

/// The way in which a run writes a key log.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LogRole {
    /// The name of the log in objects.
    pub name: String,
    /// False if it continues a log of the checkpoint.
    pub is_new: bool,
    /// The former keys with which a new log begins.
    pub copied: Option<SinkKeys>,
    /// True if it adds up the changelog of the query; false if it records each change that the sink gets.
    pub sums_weights: bool,
    /// Set if it has only the [keys since an edit](highwater_checkpoint::sink_keys::RecentKeys): the digest of the query before that.
    pub replaced_query: Option<String>,
    /// True if such a log nevertheless has all keys of the sink, until it is full.
    pub is_complete: bool,
}

impl LogRole {
    /// This log as one of a limited number of keys.
    pub(super) fn limited(self, replaced_query: String, is_complete: bool) -> LogRole {
        LogRole { sums_weights: false, replaced_query: Some(replaced_query), is_complete, ..self }
    }
}

/// The watermark at which a step ends a [segment](CatchUp) of its past. It never passes it before.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PastMark {
    /// The watermark.
    pub limit: Watermark,
    /// True if the step goes there even if its sources lag, because an earlier run has emitted all results up to it.
    pub is_exact: bool,
}

/// The part of a backfill that takes only the input since earlier checkpoints (ADR 75).
///
/// Sources that are read again stop at the positions of each of these checkpoints. That divides their past into *segments*, which have
/// times of their own, so that a step can leave out those whose rows it has had.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct CatchUp {
    /// The savepoint that has the rewound states. Its paths are those in the pipeline's store.
    pub savepoint: Option<Manifest>,
    /// For each step that is restored from it, the name of its state there.
    pub rewound: BTreeMap<StepId, String>,
    /// The number of stops. There is one segment more.
    pub stops: usize,
    /// For the steps that leave out segments: the first one that each shard takes. One entry stands for all workers.
    pub first_segments: BTreeMap<StepId, Vec<usize>>,
    /// The keyed sinks that are corrected without getting all their rows again.
    pub keyed_sinks: BTreeSet<StepId>,
}

/// A run's backfill. By default no step has a part in it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Backfill {
    /// The steps that take the rows before the first epoch, to fill their state or to pass them on.
    pub takers: BTreeSet<StepId>,
    /// The restored steps that emit all their rows.
    pub from_state: BTreeSet<StepId>,
    /// The restored steps whose earlier results are computed once more, by an operator beside their own.
    pub repeated: BTreeSet<StepId>,
    /// Maps a step to the step whose restored state is replayed as its earlier output.
    pub kept_by: BTreeMap<StepId, StepId>,
    /// The sources that are read again.
    pub rereads: BTreeMap<StepId, Vec<PastSplit>>,
    /// The sources whose past is the stored rows of their table, cast to its new types.
    pub converted: BTreeMap<StepId, DroppedTable>,
    /// The keyed sinks that are not corrected, but whose changes also wait until the new snapshots are read.
    pub deferred: BTreeSet<StepId>,
    /// The mirrored sources whose copies may wait beyond a checkpoint. The next start writes them again if this run has not.
    pub rewritten_later: BTreeSet<StepId>,
    /// The new database tables that corrected sinks wait for. Their first snapshots count as new ones: no checkpoint has a part of them.
    pub awaited_tables: BTreeSet<String>,
    /// The sources of a reprocess that corrected sinks wait for. No checkpoint is taken until they have read the rows that they had at the start.
    pub reprocessed: BTreeSet<StepId>,
    /// The former watermark of each of these sources whose windows or other results wait for it. Checkpoints also wait until it is reached again.
    pub awaited_watermarks: BTreeMap<StepId, Watermark>,
    /// The steps whose state gets the columns that it lacks, each with these.
    pub completed_columns: BTreeMap<StepId, Vec<usize>>,
    /// The new steps that read a table whose state lacks some of its columns until they are filled in, each with these.
    pub awaited_columns: BTreeMap<StepId, Vec<usize>>,
    /// The steps whose state goes on lacking columns, each with their names.
    pub(super) null_columns: BTreeMap<StepId, BTreeSet<String>>,
    /// The sinks from which the keys of the former query are deleted.
    pub corrected: BTreeMap<StepId, Correction>,
    /// For some of them, further keys to delete, each with the epoch of the checkpoint that has them.
    pub other_keys: BTreeMap<StepId, Vec<(Epoch, SinkKeys)>>,
    /// Those checkpoints.
    pub other_checkpoints: BTreeMap<Epoch, Manifest>,
    /// The steps that take only a recent part of the past.
    pub catch_up: CatchUp,
    /// For some steps that close windows in the past: the watermark at the end of each segment.
    pub past_marks: BTreeMap<StepId, Vec<Option<PastMark>>>,
    /// The sinks whose keys are known.
    pub key_records: BTreeMap<StepId, KeyRecord>,
    /// The checkpoint with all its state; only if the run reads state that no step restores, such as the former keys of a sink.
    pub former: Option<Manifest>,
    /// The indexes of joins and views that the checkpoint has, which spare their steps a replay.
    pub indexes: Vec<SpilledState>,
    /// The steps that hold other rows than their queries give, each with what is still known of them.
    pub(super) outdated: BTreeMap<StepId, KnownKeys>,
    /// Those of them that only lack results for earlier input.
    pub(super) began_late: BTreeSet<StepId>,
    /// The outdated sinks that a later `--recompute` cannot correct.
    pub(super) needs_refill: BTreeSet<StepId>,
    /// The steps that were filled from what was left in a source, in this run or an earlier one.
    pub(super) with_gaps: BTreeSet<StepId>,
}

/// Which [digests](highwater_plan::Lineage) of an outdated sink are true all the same.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct KnownKeys {
    pub keys: bool,
    pub keys_of_state: bool,
}

/// A split to read again.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PastSplit {
    /// Its number among the splits of its source.
    pub number: u32,
    /// The position at which reading begins.
    pub start: SplitStart,
    /// The position at which the checkpoint goes on.
    pub end: u64,
    /// The watermark at that position.
    pub watermark: Watermark,
    /// The ends of all [segments](CatchUp) but the last.
    pub stops: Vec<Stop>,
}

/// How far a split had been read at a checkpoint.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Stop {
    /// The position of its next row.
    pub position: u64,
    /// Its watermark.
    pub watermark: Watermark,
}

impl PastSplit {
    /// The end of the `segment` with this number.
    pub fn end_of(&self, segment: usize) -> Stop {
        let stop = self.stops.get(segment).copied().unwrap_or(Stop { position: self.end, watermark: self.watermark });
        Stop { position: stop.position.min(self.end), watermark: stop.watermark.min(self.watermark) }
    }
}

impl Backfill {
    /// True if any step takes rows before the first epoch for it.
    pub fn is_active(&self) -> bool {
        !self.takers.is_empty()
    }

    /// True if step `id` may emit rows before the first epoch for it.
    pub fn emits(&self, id: StepId) -> bool {
        [&self.takers, &self.from_state, &self.repeated].iter().any(|steps| steps.contains(&id))
            || self.kept_by.contains_key(&id)
            || self.rereads.contains_key(&id)
            || self.converted.contains_key(&id)
    }

    /// True if the results of the past are not yet those of the tables, so that views must not show them.
    pub fn has_incomplete_rows(&self) -> bool {
        !self.awaited_columns.is_empty() || !self.deferred.is_empty() || !self.converted.is_empty()
    }

    /// True if step `id` has the rows of a fresh run, with all their columns.
    pub fn has_exact_rows(&self, id: StepId) -> bool {
        !self.outdated.contains_key(&id)
            && !self.with_gaps.contains(&id)
            && !self.null_columns.contains_key(&id)
            && !self.completed_columns.contains_key(&id)
    }

    /// True if the contents of the target of sink `id` are replaced.
    pub fn replaces(&self, id: StepId) -> bool {
        matches!(self.corrected.get(&id), Some(Correction::All))
    }

    /// True if it reads what the former queries have written to sinks.
    pub fn reads_former_output(&self) -> bool {
        let copies_keys = |record: &KeyRecord| matches!(record, KeyRecord::Log(LogRole { copied: Some(_), .. }));
        !self.corrected.is_empty() || self.key_records.values().any(copies_keys)
    }

    /// The number of epochs that it needs between the checkpoint and the first epoch.
    pub fn epochs(&self) -> Epoch {
        if self.rereads.is_empty() && !self.reads_former_output() { 0 } else { RESERVED_EPOCHS }
    }

    /// The times at which steps emit restored rows, in a run that begins with epoch `first`.
    pub fn state_times(&self, first: Epoch) -> Range<Epoch> {
        match self.epochs() {
            0 => 0..first,
            reserved => first - reserved..first - reserved + STATE_EPOCHS,
        }
    }

    /// The times at which sources are read again.
    pub fn reread_times(&self, first: Epoch) -> Range<Epoch> {
        self.state_times(first).end..first
    }

    /// The part of these times that belongs to a [`segment`](CatchUp). It is empty after the last one.
    pub fn segment_times(&self, first: Epoch, segment: usize) -> Range<Epoch> {
        let all = self.reread_times(first);
        let length = (all.end - all.start) / (self.catch_up.stops as Epoch + 1);
        let start_of =
            |segment| if segment > self.catch_up.stops { all.end } else { all.start + segment as Epoch * length };
        start_of(segment)..start_of(segment + 1)
    }

    /// The [`past_marks`](Backfill::past_marks) of step `id`, by the last epochs of their segments.
    pub fn past_marks_of(&self, id: StepId, first: Epoch) -> BTreeMap<Epoch, PastMark> {
        let marks = self.past_marks.get(&id).into_iter().flatten().enumerate();
        marks.filter_map(|(segment, mark)| Some((self.segment_times(first, segment).end - 1, (*mark)?))).collect()
    }

    /// The times whose rows step `id` has had already: on one `worker`, or else on all.
    pub fn skipped_times(&self, id: StepId, worker: Option<usize>, first: Epoch) -> Range<Epoch> {
        let Some(segments) = self.catch_up.first_segments.get(&id) else { return 0..0 };
        let own = worker.and_then(|worker| segments.get(worker)).or(segments.iter().min());
        // A keyed sink also takes the rows that rewound states emit.
        let start = if self.catch_up.keyed_sinks.contains(&id) { self.reread_times(first).start } else { 0 };
        start..self.segment_times(first, own.copied().unwrap_or_default()).start
    }

    /// The backfill of a dataflow that gives the former rows of `sinks`.
    pub fn of_former_rows(plan: &Plan, sinks: &[StepId]) -> Backfill {
        let steps = sinks.iter().flat_map(|sink| back_to_state(plan, *sink));
        let (from_state, takers) = steps.partition(|id| holds_rows(&plan.steps[*id]));
        Backfill { takers, from_state, ..Backfill::default() }
    }
}

/// True if the state of `step` is made of the rows that it has got. Late rows are those of their moment, and a sort keeps none.
pub(super) fn holds_rows(step: &Step) -> bool {
    step.has_state() && !matches!(step.action, Action::Sort(_) | Action::LateRows { .. })
}

/// True if `sink`, step `id`, can only be added to.
pub(super) fn is_append_only(plan: &Plan, id: StepId, sink: &SinkStep) -> bool {
    !sink.replaces_by_key() && plan.steps[id].emit != Emit::Updating
}

/// True if the watermark decides when `step` emits its results.
pub(super) fn emits_by_watermark(step: &Step) -> bool {
    match &step.action {
        Action::Aggregate(spec) => !matches!(spec.grouping, Grouping::Updating | Grouping::Final),
        Action::Join(join) => {
            matches!(join.scope, JoinScope::InWindows(_) | JoinScope::Interval(_) | JoinScope::AsOf(_))
        }
        Action::Earliest(spec) => spec.time.is_some(),
        Action::AssignSessions(_)
        | Action::Rank(_)
        | Action::Match(_)
        | Action::OverTime(_)
        | Action::EmitOnClose(_)
        | Action::Keyed(_) => true,
        _ => false,
    }
}

/// True if step `id` retracts earlier rows. Partial sums of changes do, although they are only appended.
pub(super) fn retracts(plan: &Plan, id: StepId) -> bool {
    let step = &plan.steps[id];
    step.emit == Emit::Updating
        || (matches!(step.action, Action::PreAggregate(_)) && retracts(plan, step.inputs[0].from))
}

/// The steps before step `id`, as far as the nearest ones that hold rows.
pub(super) fn back_to_state(plan: &Plan, id: StepId) -> impl Iterator<Item = StepId> + '_ {
    let before = |from| upstream(&plan.steps, from, |step| if holds_rows(step) { &[] } else { &step.inputs });
    plan.steps[id].inputs.iter().flat_map(move |input| before(input.from))
}

/// The nearest steps before step `id` that hold rows.
pub(super) fn input_states(plan: &Plan, id: StepId) -> impl Iterator<Item = StepId> + '_ {
    back_to_state(plan, id).filter(|before| holds_rows(&plan.steps[*before]))
}
