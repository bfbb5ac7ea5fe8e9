//! Lets epochs end between the commits of lake tables, whose files all workers read.
//!
//! ```text
//! metronome     assigns splits when they are found, and admits them in *rounds* of whole commits; checkpoints are between rounds
//! each worker   delays the end of its epoch until it has read its share of the round
//! ```
//! All workers get a round in the same epoch, so they need not talk to each other. A worker whose share is too large for one epoch ends the
//! epoch anyway and says so in its report. Views do not show such an epoch.
//!
//! The initial snapshot of an append-only source is read like a commit. But it may take hours, so checkpoints and stops do not wait for it.

use super::logs::TurnEnd;
use highwater_core::time::{Report, Watermark};
use highwater_plan::{Plan, SourceStep, StepId, Tick};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// A round takes no further commit of a source once it has so many of its splits, so that a backlog has checkpoints.
const ROUND_SPLITS: usize = 256;

/// Time without progress after which an epoch no longer waits for a commit, so that the other sources go on.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// True if the epochs of `plan` end between the commits of `step`.
pub fn has_whole_commits(plan: &Plan, step: &SourceStep) -> bool {
    step.source.keeps_commits_whole() && matches!(plan.settings.tick, Tick::Every(_))
}

/// The metronome's side.
#[derive(Default)]
pub struct Rounds {
    /// For each source, the commits that are not admitted yet.
    waiting: BTreeMap<StepId, VecDeque<Commit>>,
    /// The splits of the current round whose ends have not been reported.
    unread: BTreeSet<(StepId, u32)>,
    /// Those of them that a checkpoint has to wait for.
    awaited: BTreeSet<(StepId, u32)>,
    /// True from the start of a round until an epoch has ended after it, which could have a checkpoint.
    is_open: bool,
}

struct Commit {
    splits: Vec<u32>,
    /// True if a checkpoint may have a part of it.
    is_divisible: bool,
}

impl Rounds {
    /// Adds `splits` of `source`, each as its number and its commit. Checkpoints do not wait for splits without a commit.
    pub fn add(&mut self, source: StepId, splits: &[(u32, Option<i64>)]) {
        for commit in splits.chunk_by(|one, next| one.1 == next.1) {
            let splits = commit.iter().map(|(number, _)| *number).collect();
            self.waiting.entry(source).or_default().push_back(Commit { splits, is_divisible: commit[0].1.is_none() });
        }
    }

    /// Begins a round if the last one is over. Returns the [ends](CommitReader::admit) of the commits of each source in it. Other sources
    /// wait for all commits of one that `is_awaited`.
    pub fn begin(&mut self, is_awaited: impl Fn(StepId) -> bool) -> Vec<(StepId, Vec<u32>)> {
        let mut round = Vec::new();
        if self.is_open {
            return round;
        }
        for (source, commits) in self.waiting.iter_mut().filter(|(_, commits)| !commits.is_empty()) {
            let limit = if is_awaited(*source) { usize::MAX } else { self.unread.len() + ROUND_SPLITS };
            let mut ends = Vec::new();
            while self.unread.len() < limit
                && let Some(Commit { splits, is_divisible }) = commits.pop_front()
            {
                ends.extend(splits.last().map(|last| last + 1));
                let splits = splits.iter().map(|number| (*source, *number));
                self.unread.extend(splits.clone());
                if !is_divisible {
                    self.awaited.extend(splits);
                } else if !is_awaited(*source) {
                    // A commit behind the snapshot would make checkpoints wait for both.
                    break;
                }
            }
            round.push((*source, ends));
        }
        self.is_open = !round.is_empty();
        round
    }

    /// Notes the splits that have ended.
    pub fn on_report(&mut self, report: &Report) {
        for split in report.splits.iter().filter(|split| split.watermark == Watermark::END) {
            let split = (report.source as StepId, split.split);
            self.unread.remove(&split);
            self.awaited.remove(&split);
        }
    }

    /// True while a worker may be inside a commit, so that no checkpoint may be taken.
    pub fn is_reading(&self) -> bool {
        !self.awaited.is_empty()
    }

    /// Notes that the metronome has ended an epoch.
    pub fn on_tick(&mut self) {
        self.is_open = !self.unread.is_empty();
    }
}

/// The side of one source on one worker.
#[derive(Default)]
pub(super) struct CommitReader {
    /// The numbers of the splits before which an epoch may end, ascending. The first is the *target*: the end of the commit that has begun.
    ends: VecDeque<u32>,
    /// The last target that an epoch could not wait for. No later epoch tries.
    missed: u32,
    /// The time of the last progress, while the end of the epoch waits for the target.
    awaited_since: Option<Duration>,
}

impl CommitReader {
    /// Begins a round. Each of `ends` is the number after the last split of a commit. Only a worker that reads all splits `in_sequence` can
    /// choose a commit to stop at.
    pub fn admit(&mut self, ends: Vec<u32>, in_sequence: bool) {
        self.ends = if in_sequence { ends.into() } else { ends.last().copied().into_iter().collect() };
    }

    fn target(&self) -> u32 {
        self.ends.front().copied().unwrap_or(0)
    }

    /// The number of the first split that must not be read now.
    pub fn limit(&self) -> u32 {
        if self.is_awaited() { self.target() } else { self.ends.back().copied().unwrap_or(0) }
    }

    /// Notes that split `number` has given rows or has ended.
    pub fn on_progress(&mut self, number: u32, now: Duration) {
        while self.ends.pop_front_if(|end| *end <= number).is_some() {}
        self.awaited_since = self.awaited_since.and(Some(now));
    }

    /// True if an epoch that ends before split `unread` has a part of a commit.
    pub fn is_inside(&self, unread: Option<u32>) -> bool {
        unread.is_some_and(|number| number < self.target())
    }

    /// Decides whether the end of the epoch has to wait. `unread` is the first split that has not ended.
    pub fn delays_end(&mut self, unread: Option<u32>, now: Duration) -> bool {
        let delays = self.is_inside(unread) && self.missed < self.target();
        self.awaited_since = self.awaited_since.or(Some(now)).filter(|_| delays);
        delays
    }

    pub fn is_awaited(&self) -> bool {
        self.awaited_since.is_some()
    }

    /// Records how a turn has ended for which the epoch waits.
    pub fn end_turn(&mut self, end: TurnEnd, now: Duration) {
        match end {
            TurnEnd::Progressing => self.awaited_since = Some(now),
            TurnEnd::Empty if self.awaited_since.is_none_or(|since| now.saturating_sub(since) < STALL_TIMEOUT) => {}
            TurnEnd::Empty | TurnEnd::EpochFull => self.missed = self.target(),
        }
    }
}
