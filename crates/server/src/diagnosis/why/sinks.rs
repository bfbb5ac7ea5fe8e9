//! Diagnoses why rows that have reached a sink are not yet visible in its target.

use super::{Analyzer, Cause, Detail, Reason, STALL_SECONDS, seconds, sum};
use highwater_connector::delay::DelayKind;
use highwater_core::time::Micros;
use highwater_runtime::metrics::Role;
use highwater_runtime::metrics::facts::{DeliveryFacts, Publishing, Release, StepFacts};

/// Seconds after which a publisher's unfinished job is reported.
const PUBLISH_AGE: f64 = 5.0;

/// Seconds beyond the checkpoint interval after which rows that wait for their target are reported.
const BACKLOG_AGE: f64 = 5.0;

/// The number of sinks that are named for one kind of cause. A mirror may have a thousand.
const SINKS_MAX: usize = 5;

impl Analyzer<'_> {
    /// Sinks whose target delays or refuses rows, or does not respond.
    pub(super) fn unwritten(&self) -> Vec<Cause> {
        let stuck = self.steps().filter(|(_, step)| step.role != Role::Source).filter_map(|(id, step)| {
            let kept =
                "look at the broker, disk or service that it writes to; checkpoints keep the rows until it takes them";
            let cause = match step.workers.iter().find_map(|worker| worker.retry.as_ref()) {
                Some(retry) if step.release == Release::AtCheckpoint => {
                    let text = format!("{} cannot publish, and tries again: {}", step.name, retry.error);
                    Cause::new(Reason::CannotPublish, text).detail(Detail::Retrying).since(retry.since).help(kept)
                }
                Some(retry) => {
                    let text = format!("{} cannot write, and tries again: {}", step.name, retry.error);
                    Cause::new(Reason::CannotWrite, text)
                        .detail(Detail::Retrying)
                        .since(retry.since)
                        .help("look at the broker or database that it writes to")
                }
                None if self.delay(id).is_some() || self.is_behind(step) => return None,
                None => {
                    let since = self.publishing_since(step, |state| state.busy_since, PUBLISH_AGE)?;
                    let text = format!("{} waits for its target to take the rows of a checkpoint", step.name);
                    Cause::new(Reason::CannotPublish, text).since(since).help(kept)
                }
            };
            Some(cause.step(id))
        });
        self.steps().filter_map(|(id, _)| self.delay(id)).chain(stuck).collect()
    }

    /// True if committed rows of sink `step` have waited for its target for much longer than a checkpoint takes to come.
    fn is_behind(&self, step: &StepFacts) -> bool {
        let patience = self.0.checkpoint_interval.unwrap_or_default() + BACKLOG_AGE;
        step.delivery().untaken_since.is_some_and(|since| since <= self.ago(patience))
    }

    /// The sinks whose targets are furthest behind.
    pub(super) fn backlogs(&self) -> Vec<Cause> {
        let behind = self.steps().filter(|(_, step)| self.is_behind(step));
        let mut behind = Vec::from_iter(behind.map(|(id, step)| (id, step, step.delivery())));
        behind.sort_by_key(|(_, _, delivery)| delivery.untaken_since);
        // The advice is given once, and not for a sink that has a more specific cause.
        let is_only_slow = |id: usize, step: &StepFacts| {
            self.delay(id).is_none() && step.workers.iter().all(|worker| worker.retry.is_none())
        };
        let advised = behind.iter().find(|(id, step, _)| is_only_slow(*id, step)).map(|(id, ..)| *id);
        let cause = |(id, step, delivery): (usize, &StepFacts, DeliveryFacts)| {
            let rows = if delivery.waiting_rows == 1 { "row waits" } else { "rows wait" };
            let age = seconds(delivery.waiting_seconds(self.0.at));
            let text = format!("{} is {age} behind: {} {rows} for its target", step.name, delivery.waiting_rows);
            let help = "speed up the target, or send it more at a time; a new version takes the waiting rows over";
            let cause = Cause::new(Reason::SlowSink, text).detail(Detail::Backlog).step(id);
            let cause = if advised == Some(id) { cause.help(help) } else { cause };
            delivery.untaken_since.into_iter().fold(cause, Cause::since)
        };
        behind.into_iter().take(SINKS_MAX).map(cause).collect()
    }

    /// The first source that is paused for the backlog of a sink. The others have the same remedy.
    pub(super) fn paused_source(&self) -> Option<Cause> {
        self.steps().find_map(|(id, step)| {
            let sink = self.0.steps.get(step.workers.iter().find_map(|worker| worker.paused_by)?)?;
            let unread = match sum(step, |worker| worker.lag.unwrap_or_default()) {
                0 | 1 => String::new(),
                rows => format!("; {rows} rows are unread"),
            };
            let text = format!("table \"{}\" is paused until {} catches up{unread}", self.0.table(id), sink.name);
            let help = "its other sinks and views wait, too; a longer 'sink_backlog' lets them go on, and keeps more rows in checkpoints";
            Some(Cause::new(Reason::SlowSink, text).detail(Detail::Backlog).step(id).help(help))
        })
    }

    /// Sinks whose targets another copy of the pipeline writes, too.
    pub(super) fn other_copies(&self) -> Vec<Cause> {
        let shared = self.steps().filter(|(_, step)| step.delivery().other_copy_seen.is_some());
        let cause = |(id, step): (usize, &StepFacts)| {
            let text = format!(
                "another pipeline of this name also writes the target of {}, so rows may arrive twice",
                step.name
            );
            let help = "it has another checkpoint store: was the definition submitted to a second server, or started with \
                        `highwater run`? Stop one of the two, or give them different names if both are meant to write";
            Cause::new(Reason::CannotPublish, text).detail(Detail::OtherCopy).step(id).help(help)
        };
        shared.take(SINKS_MAX).map(cause).collect()
    }

    /// Sinks that have left out refused rows. The option that allows it lasts as long as the run, and so does this cause.
    pub(super) fn skipped(&self) -> Vec<Cause> {
        let skipping = self.steps().map(|(id, step)| (id, step, step.delivery().skipped_rows));
        let cause = |(id, step, count): (usize, &StepFacts, u64)| {
            let rows = if count == 1 { "row" } else { "rows" };
            let text = format!("{} has skipped {count} {rows} that its target refused", step.name);
            let help = "--skip-refused stays in force until the next restart; the log has the target's reasons";
            Cause::new(Reason::BadRecords, text).detail(Detail::SkippedRows).step(id).help(help)
        };
        skipping.filter(|(.., count)| *count > 0).take(SINKS_MAX).map(cause).collect()
    }

    /// The condition for which the target of sink `id` delays its writes.
    fn delay(&self, id: usize) -> Option<Cause> {
        let (_, delay) = self.0.delays.iter().chain(&self.0.locks).find(|(sink, _)| *sink == id)?;
        let step = &self.0.steps[id];
        let reason = if step.release == Release::AtCheckpoint { Reason::CannotPublish } else { Reason::CannotWrite };
        let (detail, state) = match delay.kind {
            DelayKind::Throttled => (Detail::Throttled, "is throttled by a quota"),
            DelayKind::MissingReplicas => (Detail::MissingReplicas, "waits for missing replicas"),
            DelayKind::Locked => (Detail::Locked, "waits for a lock"),
        };
        let text = format!("{} {state}: {}", step.name, delay.detail);
        Some(Cause::new(reason, text).detail(detail).step(id).help(&delay.advice))
    }

    /// The earliest `time` of the step's publishers, if it is at least `age` seconds ago.
    fn publishing_since(&self, step: &StepFacts, time: fn(Publishing) -> Option<Micros>, age: f64) -> Option<Micros> {
        step.workers.iter().filter_map(|worker| time(worker.publishing)).min().filter(|since| *since <= self.ago(age))
    }

    /// Sinks whose rows are behind an open transaction of another writer.
    pub(super) fn behind_transactions(&self) -> Vec<Cause> {
        let hidden = self.steps().filter_map(|(id, step)| {
            let open = self.0.open_transactions.iter().filter(|open| open.step == id).min_by_key(|open| open.since)?;
            // a publisher that is busy has a transaction of its own
            if self.publishing_since(step, |state| state.busy_since, STALL_SECONDS).is_some() {
                return None;
            }
            let text = format!("read_committed consumers do not see what {} writes after an open transaction at {}", step.name, open.place);
            let help = "`kafka-transactions.sh describe-producers` names its producer; the broker aborts it after its transaction.timeout.ms";
            Some(Cause { since_first_seen: true, ..Cause::new(Reason::OpenTransaction, text).since(open.since).step(id).help(help) })
        });
        hidden.collect()
    }

    /// Sinks with rows in a file that is not complete.
    pub(super) fn open_files(&self) -> Vec<Cause> {
        let open = self.steps().filter_map(|(id, step)| {
            let since = self.publishing_since(step, |state| state.file_open_since, STALL_SECONDS)?;
            // a publisher that is stuck cannot complete its file, and is a cause of its own
            if self.publishing_since(step, |state| state.busy_since, STALL_SECONDS).is_some() {
                return None;
            }
            let text = format!("{} has rows in a file that appears only when it is complete", step.name);
            let help = "in a directory, 'sink.rolling.interval' = '1 min' completes a file each minute; a single file appears at the end";
            Some(Cause::new(Reason::FileOpen, text).since(since).step(id).help(help))
        });
        open.collect()
    }
}
