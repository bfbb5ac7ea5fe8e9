//! What a start does with each step, and why. [`wording`](super::wording) has the words for all of it.

use super::sink_keys::can_replace_contents;
use super::supply::Gone;
use highwater_plan::SinkStep;

/// What a start does with one step.
#[derive(Debug, Clone, Copy)]
pub enum Verdict<'a> {
    /// It goes on with the rows that it has, which are those of a fresh run.
    Restore,
    /// It gets all its rows from state, a snapshot or input that is read again.
    Fill(&'a Past),
    /// It gets the rows since an earlier checkpoint.
    CatchUp(&'a Past),
    /// Its query applies only to the rows to come. A new step then lacks its past, and any other keeps its old rows.
    FromNow(Option<&'a Past>),
    /// It keeps the plan from starting.
    Refuse(&'a Refusal),
}

/// The way in which a step gets the rows from before the start.
#[derive(Debug, Clone)]
pub enum Past {
    /// It starts empty. `origins` names the places that have its rows, and `missing` says why some are in none.
    Filled { fill: Fill, cause: Cause, origins: Vec<String>, missing: Option<String> },
    /// It gets none, because the checkpoint does not tell whether its readers have them.
    Unknown,
    /// It is a sink whose target has them from the step with this name.
    InTarget(String),
    /// It is an output that had other results at the checkpoint which the start abandons.
    FromRestoredCheckpoint,
    /// It gets them as the input is reprocessed, and then loses its other keys.
    Reprocessed,
    /// It has those up to the savepoint with this name.
    SinceSavepoint(CatchUp, String),
    /// It is a sink that has those which its target has taken.
    Unpublished,
}

/// What filling a step means for it.
#[derive(Debug, Clone, Copy)]
pub enum Fill {
    /// It had no such rows or values.
    Backfill,
    /// Its state is replaced.
    Recompute,
    /// Its rows are only compared.
    Show,
    /// Its target gets all rows again.
    Rewrite,
    /// The same, and the rows of the former query are deleted.
    RemoveOldRows,
    /// The same, and the rows of the version that is undone are deleted.
    RemoveNewerRows,
    /// The same, and all other rows are deleted.
    Replace,
}

/// The steps that take the input since a savepoint.
#[derive(Debug, Clone, Copy)]
pub enum CatchUp {
    State,
    RemovedSink,
    KeyedSink,
}

/// The reason why a step is filled.
#[derive(Debug, Clone)]
pub enum Cause {
    /// It and all its outputs are new.
    New,
    Refill,
    GoingBack,
    Upgrade,
    Edit(Edit),
    NewTarget,
    NewKey(KeyChange),
    /// An earlier start has left it with rows of an older query.
    Outdated,
    /// It has these further aggregates or columns.
    AddedValues(Vec<String>),
    /// A later step needs the windows that it has closed.
    ClosedWindows,
    /// A step before it is filled, and emits all its rows again.
    InputFilled,
}

/// The difference between the query of a step and the one that has made its rows.
#[derive(Debug, Clone)]
pub enum Edit {
    Rows,
    Columns(Vec<String>),
    Input,
    Ties,
    /// The checkpoint tells no more than that there is one.
    Query,
}

/// The columns of a sink's former and present PRIMARY KEY.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyChange {
    pub old: String,
    pub new: String,
}

/// The way in which the rows of a step differ, or may differ, from those of a fresh run.
#[derive(Debug, Clone)]
pub enum Caveat {
    OldRows(OldRows, Remedy),
    /// The rows that wait in it have NULL in the `added` columns.
    NullInWaitingRows {
        added: Vec<String>,
        reason: Reason,
    },
    /// Its `added` aggregates count only the rows to come.
    LateValues {
        added: Vec<String>,
        reason: Reason,
        remedy: Remedy,
    },
    /// Its stored rows have no order of arrival.
    NoArrivalOrder,
    /// The checkpoint does not tell whether the sink is new.
    MayBeNew,
    /// The sink's server has another address. It has the sink's name if that has a key.
    Readdressed(Option<String>),
    /// The append-only sink has another query or target.
    AppendsFromNow,
    OtherKey(KeyChange, RefillAdvice),
    /// The changelog gets deletions without the old values.
    CorrectedByKey,
    /// The sink without a key writes `target` in place of `former`.
    Moved {
        target: String,
        former: String,
        has_unpublished: bool,
        has_retractions: bool,
    },
    /// The keyed sink was removed and is back, and its former keys are unknown.
    Returned(RefillAdvice),
    /// The refilled sink cannot lose its other keys.
    UnknownKeys,
    /// The sink keeps its other keys through a reprocess.
    KeysOutlastReprocess,
    /// The append-only sink has rows of a version that the start goes back from, or gets some of its rows again.
    Appended(Option<AppendedRows>, Option<Repeats>),
    /// The keyed sink may have rows of that version.
    NewerRows,
    /// The keyed sink may have keys of that version.
    NewerKeys(Remedy),
    /// The keyed sink has that version's rows for the input before the savepoint.
    EarlierValues,
    /// The keyed sink is corrected only since the savepoint, although its keys may repeat.
    RepeatedKeys,
}

/// The rows that a step keeps although its query does not give them.
#[derive(Debug, Clone)]
pub enum OldRows {
    Edited(Edit),
    BeganLate,
    OlderQuery,
    OtherTarget,
    OldQuery,
}

/// The rows of a later version in an append-only sink.
#[derive(Debug, Clone)]
pub enum AppendedRows {
    Uncounted,
    /// Their number, and the times of the first and the last one.
    Counted(u64, [String; 2]),
}

/// The rows that an append-only sink gets twice.
#[derive(Debug, Clone, Copy)]
pub enum Repeats {
    Some,
    SinceCheckpoint,
}

/// The way to correct an outdated step.
#[derive(Debug, Clone)]
pub enum Remedy {
    None,
    RecomputeState,
    RecomputeSink,
    /// `--recompute` helps only at this start.
    RecomputeNow,
    Refill(Option<KeyChange>, RefillAdvice),
}

/// The way to correct a sink whose former rows are unknown. Two of them have its name.
#[derive(Debug, Clone)]
pub enum RefillAdvice {
    Replace(String),
    EmptyFirst(String),
    NewTable,
}

impl RefillAdvice {
    pub(super) fn of(sink: &SinkStep) -> RefillAdvice {
        if can_replace_contents(sink) {
            RefillAdvice::Replace(sink.table.clone())
        } else if sink.replaces_by_key() {
            RefillAdvice::EmptyFirst(sink.table.clone())
        } else {
            RefillAdvice::NewTable
        }
    }
}

/// The reason why a step would not have the rows of a fresh run after an edit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reason {
    /// Rows that it needs cannot be read again.
    InputGone(Gone),
    /// Compaction has removed some of them, or the user has accepted a gap for another purpose.
    PartOfInput,
    /// The same input would give other results now, or cost something again.
    Unrepeatable(Unrepeatable),
    /// The rows that the old query has written to a sink are unknown. It has the change of the sink's key, if that is the cause.
    UnknownRows(Option<KeyChange>),
    /// Its state keeps rows of an earlier query, or is shared with an output that does.
    OutdatedState,
    /// It needs a new snapshot of a table, whose changes another query would then miss.
    DisturbsOthers,
    /// It reads the table `present` in place of `former`.
    OtherSource { former: String, present: String },
    /// It is an append-only sink, and would get the rows of a corrected input beside those that it has.
    RepeatsRows,
    /// A new source adds to closed windows, which one of its outputs needs and another must not get again.
    SharesClosedWindows,
    /// The checkpoint does not record its queries.
    EarlierRelease,
}

/// What keeps a query from being repeated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Unrepeatable {
    /// It looks rows up in a table.
    Lookup,
    /// It calls the function of this name outside the engine.
    Function(String),
    /// It has random values.
    Chance,
    /// It depends on when, or in which versions, the rows were read.
    Arrival,
}

/// The reason why a step keeps the plan from starting.
#[derive(Debug, Clone)]
pub enum Refusal {
    /// The output would have the results of neither query. It `loses_results` if the new one cannot continue its states.
    MixedResults { reason: Reason, refill: Option<RefillAdvice>, loses_results: bool },
    /// The new step cannot get its past.
    NoPast(Gone, Option<Recomputable>),
    /// The past of the step would be looked up in the table with this name before that is read.
    LookupInNewTable(String),
    /// The table needs a snapshot, and the output with this caption needs its changes.
    SkipsChanges(String),
    /// The sink writes `target` in place of `former`, for which it has records.
    Unpublished { target: String, former: String },
    /// The new sink has a `target` that an earlier definition wrote.
    WrittenBefore { target: String, is_append_only: bool },
    /// `--refill` cannot give the sink all its rows.
    RefillLacksRows(Gone),
    /// `--refill` names a sink whose query a migration has broken.
    RefillOfIdleSink,
    /// A new release needs a snapshot of the table.
    UpgradeNeedsSnapshot,
    /// A new release computes the key of the sink differently.
    UpgradeChangesKeys,
    /// A new release lets the rows of the sink leave as time passes.
    UpgradeDeletesHistory,
}

/// The part of a new step's past that `--recompute` would give it.
#[derive(Debug, Clone, Copy)]
pub enum Recomputable {
    Columns,
    ClosedWindows,
}
