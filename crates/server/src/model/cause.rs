//! The causes for which a pipeline waits, as the API shows them.

use highwater_core::time::{Micros, format_micros};
use highwater_runtime::metrics::facts::SplitFacts;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Something that a pipeline waits for
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Cause {
    /// Kind of the cause
    pub cause: Reason,
    /// A more specific kind, if there is one. Later versions may add kinds
    #[serde(default)]
    pub detail: Option<Detail>,
    /// The verdict on a pipeline that has only this cause
    #[serde(default)]
    pub health: Health,
    /// Description for people
    pub text: String,
    /// Since when, in RFC 3339
    pub since: Option<String>,
    /// True if `since` is the time at which the cause was first seen: it may be older
    pub since_first_seen: bool,
    /// Index of the step
    pub step: Option<usize>,
    /// Name of the split that the step reads
    pub split: Option<String>,
    /// Advice
    pub help: Option<String>,
}

/// A more specific kind of a cause
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Detail {
    /// State is loaded from the checkpoint, or rebuilt
    Restoring,
    /// An error is being retried
    Retrying,
    /// The target of a sink enforces a quota
    Throttled,
    /// The target of a sink has too few replicas in sync
    MissingReplicas,
    /// Another session of a sink's database holds a lock that the sink needs
    Locked,
    /// A database keeps its log for the replication slot of a pipeline that does not run
    RetainedLog,
    /// Sources are slowed because memory is short
    MemoryPressure,
    /// Some rows are dropped, but most are not
    SomeRows,
    /// A table cannot be copied, and the others go on
    SetAside,
    /// The snapshot of a table is being read
    Snapshotting,
    /// The copy of a table is being compared with it and repaired
    Repairing,
    /// A follower catches up while the pipeline keeps running
    Handover,
    /// The pipeline runs, but its standby is not ready
    Standby,
    /// Processing time stands still, because the clock is behind it
    ClockBehind,
    /// The target of a sink takes rows more slowly than they come
    Backlog,
    /// Another pipeline of the same name writes the target of a sink
    OtherCopy,
    /// Rows that the target of a sink refuses are left out
    SkippedRows,
    /// The view of another pipeline does not change
    Upstream,
    /// The checkpoint store takes seconds for each write
    SlowStore,
    /// A kind that a later version has added
    #[serde(other)]
    Other,
}

// The last release's client cannot parse a reason that they do not know, so a new kind of cause is a `Detail`.
/// Kind of a cause
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    /// The pipeline has failed and waits for a person
    Failed,
    /// Somebody has stopped it
    Stopped,
    /// The input has ended
    Finished,
    /// The process died, and the next one begins soon
    Restarting,
    /// The process begins or ends, or its node does not answer
    NoAnswer,
    /// The server cannot read or write the store, or the store is too slow for the checkpoints
    StoreUnavailable,
    /// The leader sends no heartbeats, and no other node has taken over yet
    NoLeader,
    /// No node can take the pipeline
    NotPlaced,
    /// A process of the pipeline exists, and does not answer
    SilentProcess,
    /// The process restores its state, or has not opened its sources yet
    Opening,
    /// New steps get their past, and all others wait for that
    Backfill,
    /// A sink that is written at least once tries again after an error
    CannotWrite,
    /// The target of a sink refuses committed records, or does not answer
    CannotPublish,
    /// A sink does not take rows as fast as they come
    SlowSink,
    /// A service that is looked up in does not answer as fast as rows come
    SlowLookup,
    /// A step takes more time than there is
    SlowStep,
    /// One worker has most of the work of a step: a key with many rows
    SlowWorker,
    /// No rows come
    NoRows,
    /// A split without rows holds the watermark back
    SilentSplit,
    /// A split has rows that cannot be read yet: an open transaction, or a broker that is out of reach
    UnreadableSplit,
    /// A split with a backlog holds the watermark back
    SplitBehind,
    /// Rows come, but their times are old
    OldTimes,
    /// No row passes a step
    NothingPasses,
    /// Rows come after their window has closed
    LateRows,
    /// Records of a source are bad
    BadRecords,
    /// The window is not over yet
    WindowOpen,
    /// Results leave when the input has ended
    WaitsForEnd,
    /// Rows leave with the next checkpoint
    WaitsForCheckpoint,
    /// Readers of a sink's topic wait for the open transaction of another producer
    OpenTransaction,
    /// Rows are in a file that is not complete yet
    FileOpen,
    /// No checkpoint was committed for several intervals
    CheckpointOverdue,
    /// Old checkpoints cannot be removed from the store
    CannotSweep,
    /// Rows come and do not leave, and none of the other causes says why
    Unknown,
}

impl Reason {
    /// The name that the API has for it.
    pub fn name(self) -> String {
        api_name(self)
    }
}

impl Detail {
    /// The name that the API has for it.
    pub fn name(self) -> String {
        api_name(self)
    }
}

fn api_name(variant: impl Serialize) -> String {
    serde_json::to_value(variant).ok().and_then(|name| name.as_str().map(str::to_owned)).unwrap_or_default()
}

impl Cause {
    /// This cause as one that healthy pipelines have now and then, if it `is_small`.
    pub(crate) fn harmless_if(self, is_small: bool) -> Self {
        Cause { health: if is_small { Health::Healthy } else { self.health }, ..self }
    }

    pub(crate) fn new(cause: Reason, text: String) -> Cause {
        Cause {
            health: cause.health(),
            cause,
            detail: None,
            text,
            since: None,
            since_first_seen: false,
            step: None,
            split: None,
            help: None,
        }
    }

    pub(crate) fn since(self, since: Micros) -> Cause {
        Cause { since: Some(format_micros(since - since.rem_euclid(1000))), ..self }
    }

    pub(crate) fn detail(self, detail: Detail) -> Cause {
        Cause { detail: Some(detail), ..self }
    }

    pub(crate) fn step(self, step: usize) -> Cause {
        Cause { step: Some(step), ..self }
    }

    pub(crate) fn split(self, split: &SplitFacts) -> Cause {
        Cause { step: Some(split.source), split: Some(split.split.clone()), ..self }
    }

    pub(crate) fn help(self, help: impl Into<String>) -> Cause {
        Cause { help: Some(help.into()), ..self }
    }
}

/// Whether a pipeline does its work
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Health {
    /// Recent input rows were written or filtered, or are buffered as the query requires, as in an open window
    Healthy,
    /// It is stopped or finished, or no rows come
    Idle,
    /// It is starting, or it is not known what became of its rows
    #[default]
    Unknown,
    /// Rows are held up or dropped
    Unhealthy,
}

impl Health {
    /// The worst verdict that one of `causes` gives.
    pub fn of(causes: &[Cause]) -> Health {
        causes.iter().map(|cause| cause.health).max().unwrap_or(Health::Healthy)
    }

    /// Name of the verdict, for display.
    pub fn text(self) -> &'static str {
        match self {
            Health::Healthy => "healthy",
            Health::Idle => "idle",
            Health::Unknown => "unknown",
            Health::Unhealthy => "unhealthy",
        }
    }
}

impl Reason {
    /// The verdict on a pipeline that has only this cause, unless that is small.
    fn health(self) -> Health {
        use Reason::*;
        match self {
            WindowOpen | WaitsForEnd | WaitsForCheckpoint | FileOpen | NothingPasses | OldTimes => Health::Healthy,
            Stopped | Finished | NoRows => Health::Idle,
            NoAnswer | Opening | Backfill | Unknown => Health::Unknown,
            Failed | Restarting | StoreUnavailable | NoLeader | NotPlaced | SilentProcess | CannotWrite
            | CannotPublish | SlowSink | SlowLookup | SlowStep | SlowWorker | SilentSplit | UnreadableSplit
            | SplitBehind | BadRecords | LateRows | OpenTransaction | CheckpointOverdue | CannotSweep => {
                Health::Unhealthy
            }
        }
    }
}
