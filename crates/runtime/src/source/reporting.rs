//! The report with which a source ends an epoch: the position, the watermark and the idleness of each split.

use super::Reader;
use super::bootstrap::Backlog;
use crate::epochs::watermarks::least_active;
use crate::metrics::SplitProgress;
use highwater_core::time::{Micros, Report, SplitReport, Watermark};
use highwater_plan::{Tick, WhenAllIdle};
use std::sync::Arc;
use std::time::Duration;

impl Reader {
    /// Ends the open epoch, at wall clock time `wall`, and reports the position and watermark of every split.
    pub(super) fn close(&mut self, checkpoint: bool, ended: bool, last: bool, wall: Micros) -> Report {
        let now = self.local.context.clock.monotonic();
        let clock = self.local.context.clock.wall();
        let mut progress = Vec::new();
        let mut floors = Vec::new();

        // epochs that end after a number of rows wait for those rows: there no split is idle, so the reports are the same in
        // every run
        let by_rows = matches!(self.local.plan.settings.tick, Tick::Rows(_));
        let idle_timeout = self.step.idle_timeout.filter(|_| !by_rows);
        // without event time idleness means nothing, and a split that has ended permanently is not idle
        let timed = self.step.time.is_some() || self.step.when_all_idle == WhenAllIdle::FollowWallClock;
        let grows = self.step.source.discovery_interval().is_some();

        let splits = self.splits.iter_mut().flatten().map(|open| {
            let rows = std::mem::take(&mut open.rows_in_epoch);
            let source_watermark = open.split.watermark();
            if source_watermark > open.watermark {
                // a split that has raised its watermark by itself is not idle
                open.watermark = source_watermark;
                open.empty_since = None;
            }

            if open.split.is_queued() {
                // it has rows, so the wait must not look like an outage or an open transaction
                open.last_row = clock;
            }
            let since_rows = if rows > 0 { 0 } else { clock.saturating_sub(open.last_row).max(0).unsigned_abs() };
            let quiet_for = open.empty_since.map(|_| Duration::from_micros(since_rows));
            let part = open.description.as_ref().unwrap_or(&open.name);
            open.backlog = if open.ended {
                Backlog::Read
            } else {
                open.backlog.after_poll(open.split.as_ref(), &self.step.table, part, quiet_for)
            };

            let caught_up = if open.ended {
                grows
            } else {
                open.split.caught_up() || (open.is_idle && rows == 0 && open.split.is_failing_over())
            };
            if !caught_up {
                // rows that cannot be read yet do not count as idle time: after an outage the split has the whole
                // timeout to deliver them
                open.empty_since = None;
            }

            let timed_out = idle_timeout.is_some_and(|timeout| open.quiet_for(now, clock) >= timeout);
            let report = SplitReport {
                split: open.number,
                position: open.split.position(),
                rows,
                watermark: open.watermark,
                idle: timed_out && timed && caught_up,
            };
            open.is_idle = report.idle;
            if rows > 0 {
                open.last_row = clock;
                open.has_read_rows = true;
            }
            if report.idle && !open.ended && open.split.ends_silently() {
                self.reached = self.reached.max(open.watermark);
            }
            if !report.idle && open.watermark.is_none() {
                floors.push(open.floor);
            }

            progress.push(SplitProgress {
                name: Arc::clone(&open.name),
                description: open.description.clone(),
                position: report.position,
                lag_rows: open.split.lag_rows(),
                lag_bytes: open.split.lag_bytes(),
                watermark: report.watermark,
                last_row: open.last_row,
                has_read_rows: open.has_read_rows,
                caught_up: open.ended || caught_up,
                idle: report.idle,
            });
            report
        });

        let splits: Vec<SplitReport> = splits.collect();
        self.counters.set_splits(progress);
        self.counters.set_next_epoch(Some(self.epoch + 1), now);

        // A worker without splits becomes idle, too, if its source may find more.
        let bare = self.splits.as_ref().is_some_and(Vec::is_empty);
        self.without_splits_since = self.without_splits_since.or(Some(now)).filter(|_| bare);
        let passed = |timeout| self.without_splits_since.is_some_and(|since| now.saturating_sub(since) >= timeout);
        let waits = grows && timed && idle_timeout.is_some_and(passed);
        let when_all_idle = match (self.step.when_all_idle, idle_timeout) {
            (WhenAllIdle::FollowWallClock, Some(timeout)) => {
                Watermark::at(wall.saturating_sub(timeout.as_micros() as i64))
            }
            (WhenAllIdle::Highest, _) => {
                let marks = splits.iter().map(|split| split.watermark);
                marks.filter(|mark| *mark != Watermark::END).max().unwrap_or(Watermark::NONE)
            }
            _ => Watermark::NONE,
        };

        let mut cursors = Vec::new();
        let holds_log = self.sources.absent.holds_logs() && self.sources.logs.number_of(self.id).is_some();
        for open in self.splits.iter_mut().flatten() {
            cursors.extend(open.split.cursor().map(|cursor| (open.number, cursor)));
            if !holds_log {
                self.sources.acknowledgements.add(self.epoch, open.split.acknowledgement());
            }
        }

        self.epoch += 1;
        let is_inside_commit =
            self.commits.as_ref().is_some_and(|commits| commits.is_inside(self.first_unread_split()));
        let mut report = Report {
            source: self.id as u32,
            worker: self.worker as u32,
            splits,
            cursors,
            reached: self.reached,
            floor: floors.into_iter().min(),
            ceiling: self.ceiling.filter(|_| !ended),
            grows,
            waits,
            waking: false,
            loading: is_inside_commit
                || self.splits.as_ref().is_none_or(|splits| splits.iter().any(|open| open.backlog != Backlog::Read)),
            when_all_idle,
            wall: self.wall,
            checkpoint,
            ended,
            last,
            reset: self.reset.take(),
        };

        report.waking = self.waking.update(&report, now);
        if report.waking {
            // the idle time begins after the grace period, so that the watermark moves in between
            let splits = self.splits.iter_mut().flatten().zip(&report.splits);
            splits.filter(|(_, split)| !split.idle).for_each(|(open, _)| open.empty_since = None);
        }

        self.show_watermark(&report);
        if checkpoint || !self.local.takes_checkpoints() {
            self.forget_obsolete(&report, timed && idle_timeout.is_some());
        }
        report
    }

    /// Drops the obsolete splits that have ended by `report`, so that a manifest has had each of them. Where splits `become_idle`, one
    /// stays until it is: it keeps its source from being idle.
    fn forget_obsolete(&mut self, report: &Report, become_idle: bool) {
        let Some(splits) = &mut self.splits else { return };
        let mut are_idle = report.splits.iter().map(|split| split.idle || !become_idle);
        splits.retain(|open| !(are_idle.next() == Some(true) && open.ended && open.is_obsolete));
    }

    /// Shows the watermark of this worker's splits in the metrics.
    pub(super) fn show_watermark(&self, report: &Report) {
        let at_end = if report.grows && !report.ended { report.reached } else { Watermark::END };
        let has_ended_split = report.splits.iter().any(|split| !split.idle);
        if let Some(mark) = least_active(report).or(has_ended_split.then_some(at_end)) {
            self.counters.set_watermark(mark);
        }
    }
}
