//! The orders that the [metronome](crate::coordinator::metronome) sends to the workers.

use highwater_connector::SplitStart;
use highwater_core::time::{Ceiling, Epoch, Micros, Report, Watermark};
use highwater_plan::StepId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// An order of the metronome to one worker.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Order {
    /// Read these splits of a source, besides those that it reads already. The first orders are one of this kind for each
    /// source, even if the worker gets none of its splits.
    Read {
        /// The source's step.
        source: u32,
        /// The splits.
        splits: Vec<AssignedSplit>,
        /// Wall clock at the beginning of the first epoch.
        wall: Micros,
    },
    /// Forget these splits of a source once they have ended.
    Forget {
        /// The source's step.
        source: u32,
        /// The numbers of the splits, ascending.
        splits: Vec<u32>,
    },
    /// All of a source's snapshot is in closed epochs: the splits that follow it may be read.
    SnapshotRead {
        /// The source's step.
        source: u32,
        /// The highest watermark of the snapshot's splits.
        watermark: Watermark,
    },
    /// The open epoch ends.
    Close {
        /// The epoch that ends.
        epoch: Epoch,
        /// True if it ends with a checkpoint.
        checkpoint: bool,
        /// Wall clock at the beginning of the next epoch.
        wall: Micros,
    },
    /// The open epoch ends and is the last one.
    Stop {
        /// True if all sources count as ended, so that every window closes.
        drain: bool,
        /// The sinks whose backlog is left to the next run.
        left: BTreeSet<StepId>,
    },
    /// The splits that a search has found are assigned, so the watermarks from before it are released. For worker 0 only.
    Release {
        /// The source's step.
        source: u32,
        /// The source's new ceiling.
        ceiling: Ceiling,
    },
    /// These [commits](crate::source::commits) of a lake table may be read.
    Admit {
        /// The source's step.
        source: u32,
        /// For each commit, the number after that of its last split.
        ends: Vec<u32>,
    },
    /// Record from now on what a follower needs.
    Record {
        /// The follower's number; `None` ends the recording.
        follower: Option<u64>,
    },
    /// In a follower: read the rows of the open epoch as the primary has, and end it.
    Replay {
        /// The splits to open first.
        new: Vec<AssignedSplit>,
        /// The report that ends the epoch, with the number of rows of each split.
        report: Box<Report>,
    },
    /// In a follower: the open epoch is empty, and the last before the takeover.
    GoLive {
        /// The next epoch.
        first: Epoch,
        /// The processing time of the last replayed epoch.
        wall: Micros,
        /// The manifest of the primary's last checkpoint, as JSON, if sinks are corrected from it.
        former: Option<String>,
        /// The [records](highwater_start::inheritance::Inheritance) that the primary has left, as JSON.
        inheritance: String,
    },
}

/// A split that is assigned to a worker.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct AssignedSplit {
    /// The split's number, by which reports refer to it.
    pub number: u32,
    /// The split's name and the position to begin at.
    pub start: SplitStart,
    /// The split's watermark so far; [`Watermark::END`] if it was read to its end.
    pub watermark: Watermark,
}

impl AssignedSplit {
    /// A split with this number and name, of which nothing was read.
    pub(crate) fn whole((number, name): (u32, String)) -> Self {
        AssignedSplit { number, start: SplitStart::whole(name), watermark: Watermark::NONE }
    }
}

/// Orders, each with the number of the worker that it is for.
pub type Orders = Vec<(u64, Order)>;
