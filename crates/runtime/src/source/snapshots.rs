//! Tracks, on worker 0, the snapshots of databases that sources are reading: see [`Phase`].
//!
//! A database keeps a snapshot only as long as its connection lives. Hence no checkpoint has a part of one: a run that dies before the end has
//! committed nothing of it, and its successor takes a new one. The exception is a first snapshot that is
//! [resumable](Phase::ResumableSnapshot) (ADR 33).
//!
//! The backlog of a source that is [reprocessed](highwater_start::backfill::roles::Backfill::reprocessed) delays checkpoints in the same way.

use crate::epochs::watermarks::Watermarks;
use highwater_checkpoint::log::Binding;
use highwater_connector::Phase;
use highwater_core::time::{Report, Watermark};
use highwater_plan::StepId;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use tracing::warn;

/// Number of epochs that are recorded one by one while a snapshot delays the checkpoint.
const BINDINGS_MAX: usize = 10_000;

/// The snapshots whose end has not been broadcast to the workers yet.
#[derive(Default)]
pub struct Snapshots {
    by_source: RefCell<BTreeMap<u32, Snapshot>>,
    /// The reprocessed sources, each with a worker that still has rows from before the start.
    backlogs: RefCell<BTreeSet<(u32, u32)>>,
    /// The reprocessed sources whose watermarks are behind the former ones.
    behind: RefCell<BTreeMap<u32, (Watermarks, Watermark)>>,
    warned: Cell<bool>,
}

struct Snapshot {
    /// The [number](super::logs::Logs::number_of) of the log that follows it.
    log: Option<usize>,
    /// The splits that have not ended.
    open: BTreeSet<u32>,
    /// True if a checkpoint may have a part of it.
    is_resumable: bool,
    /// The highest watermark of the splits that have ended.
    watermark: Watermark,
}

impl Snapshots {
    /// Begins to track `source`, if any of its numbered `splits` has a phase. A snapshot that `is_compared` with kept rows is never resumable:
    /// its keys are noted in memory.
    pub fn watch(
        &self,
        source: StepId,
        log: Option<usize>,
        is_compared: bool,
        splits: impl Iterator<Item = (u32, Phase)>,
    ) {
        let mut by_source = self.by_source.borrow_mut();
        for (number, phase) in splits.filter(|(_, phase)| *phase != Phase::Any) {
            let new = Snapshot { log, open: BTreeSet::new(), is_resumable: !is_compared, watermark: Watermark::NONE };
            let snapshot = by_source.entry(source as u32).or_insert(new);
            snapshot.open.extend((phase != Phase::AfterSnapshot).then_some(number));
            snapshot.is_resumable &= phase != Phase::Snapshot;
        }
    }

    /// Delays checkpoints until all `workers` have read the rows that `source` has now, and its watermark is at the `former` one or it is idle.
    pub fn await_backlog(&self, source: StepId, workers: usize, former: Option<Watermark>) {
        let source = source as u32;
        self.backlogs.borrow_mut().extend((0..workers as u32).map(|worker| (source, worker)));
        self.behind
            .borrow_mut()
            .extend(former.map(|former| (source, (Watermarks::new(&[source], workers, 0), former))));
    }

    fn is_reprocessing(&self) -> bool {
        !self.backlogs.borrow().is_empty() || !self.behind.borrow().is_empty()
    }

    /// Notes the watermarks and the ends of splits.
    pub fn on_report(&self, report: &Report) {
        if !report.loading || report.ended {
            self.backlogs.borrow_mut().remove(&(report.source, report.worker));
        }
        self.behind.borrow_mut().retain(|source, (marks, former)| {
            *source != report.source || (marks.complete([report.clone()]) < *former && !marks.rests(*source))
        });
        let mut by_source = self.by_source.borrow_mut();
        let Some(snapshot) = by_source.get_mut(&report.source) else { return };
        snapshot.watermark = snapshot.watermark.max(report.reached);
        for split in report.splits.iter().filter(|split| split.watermark == Watermark::END) {
            snapshot.open.remove(&split.split);
        }
    }

    /// Removes the snapshots that are read to their ends, those of one log together. Returns source and watermark of each.
    pub fn take_read(&self) -> Vec<(u32, Watermark)> {
        let mut by_source = self.by_source.borrow_mut();
        let unread = by_source.values().filter(|snapshot| !snapshot.open.is_empty());
        let waiting_logs: BTreeSet<usize> = unread.filter_map(|snapshot| snapshot.log).collect();
        let read = by_source.extract_if(.., |_, snapshot| {
            snapshot.open.is_empty() && snapshot.log.is_none_or(|log| !waiting_logs.contains(&log))
        });
        read.map(|(source, snapshot)| (source, snapshot.watermark)).collect()
    }

    /// True until the splits that follow all snapshots may be read.
    pub fn pending(&self) -> bool {
        !self.by_source.borrow().is_empty()
    }

    /// True while no checkpoint may be taken.
    pub fn delay_checkpoint(&self) -> bool {
        self.is_reprocessing() || self.by_source.borrow().values().any(|snapshot| !snapshot.is_resumable)
    }

    /// True until the splits that follow the snapshot of `source` may be read.
    pub fn is_pending(&self, source: StepId) -> bool {
        self.by_source.borrow().contains_key(&(source as u32))
    }

    /// True if a stop, which ends with a checkpoint, has to wait. Warns of it once. After a `drain` no run would resume a snapshot.
    pub fn delay_stop(&self, drain: bool) -> bool {
        if !drain && !self.delay_checkpoint() {
            return false;
        }
        if self.is_reprocessing() {
            if !self.warned.replace(true) {
                warn!(
                    "the pipeline stops once its input has been reprocessed; if it is killed, it keeps its former state"
                );
            }
            return true;
        }
        let reading = self.by_source.borrow().values().any(|snapshot| !snapshot.open.is_empty());
        if reading && !self.warned.replace(true) {
            warn!(
                "the pipeline stops once its snapshot has been read; if it is killed, the next run takes a new snapshot"
            );
        }
        self.pending()
    }
}

/// Merges the last two epochs if there are too many for one record of the log, as after a snapshot that takes hours.
pub fn limit_bindings(bindings: &mut Vec<Binding>) {
    if bindings.len() <= BINDINGS_MAX {
        return;
    }
    let earlier = bindings.remove(bindings.len() - 2);
    let later = &mut bindings.last_mut().expect("there are many").sources;
    for source in earlier.sources {
        let Some(same) = later.iter_mut().find(|other| other.source == source.source) else {
            later.push(source);
            continue;
        };
        for split in source.splits {
            match same.splits.iter_mut().find(|other| other.split == split.split) {
                Some(other) => other.rows += split.rows,
                None => same.splits.push(split),
            }
        }
    }
}
