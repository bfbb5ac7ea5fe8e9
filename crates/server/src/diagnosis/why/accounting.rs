//! Checks that rows and checkpoints are accounted for where no cause is in sight. Without them the absence of a cause would pass for health.

use super::{Analyzer, Cause, Detail, LATELY_SECONDS, Reason, SLOW_LOOKUP_HELP, seconds, sum};
use highwater_core::time::format_micros;
use highwater_runtime::metrics::Role;
use highwater_runtime::metrics::facts::SplitFacts;

/// Seconds for which a split with rows gives none before that is reported.
const UNREAD_SECONDS: f64 = 10.0;

/// A checkpoint is overdue after so many intervals and seconds.
const OVERDUE_INTERVALS: f64 = 3.0;
const OVERDUE_SECONDS: f64 = 30.0;

/// Lag in rows from which a split counts as having a backlog.
const BACKLOG_ROWS: u64 = 10_000;

/// A source falls behind if its lag has grown for so many seconds, to so many rows.
const GROWTH_SECONDS: f64 = 30.0;
const GROWTH_ROWS: u64 = 1000;

impl Analyzer<'_> {
    /// A split that is not at its end and gives no rows, although it need not wait for the backlog of another one.
    pub(super) fn unread(&self) -> Option<Cause> {
        let behind = || self.0.splits.iter().filter(|split| !split.ended && !split.caught_up);
        let is_read = |split: &SplitFacts| split.has_read_rows && split.silent < UNREAD_SECONDS;
        let has_backlog = |split: &SplitFacts| !split.caught_up && split.lag.is_none_or(|lag| lag >= BACKLOG_ROWS);
        if self.0.splits.iter().any(|split| is_read(split) && (split.ended || has_backlog(split))) {
            return None;
        }
        let split = behind().find(|split| split.silent >= UNREAD_SECONDS && !self.is_set_aside(split))?;
        let text = format!("{} is unreadable, and has given no rows for {}", self.place(split), seconds(split.silent));
        let cause = Cause::new(Reason::UnreadableSplit, text).since(self.ago(split.silent)).split(split);
        Some(cause.help(
            "is its server out of reach, or a producer's transaction open? The pipeline's log names a fetch quota",
        ))
    }

    /// The first source that cannot look for new splits.
    pub(super) fn unlisted(&self) -> Option<Cause> {
        self.steps().filter(|(_, step)| step.role == Role::Source).find_map(|(id, step)| {
            let retry = step.workers.iter().find_map(|worker| worker.retry.as_ref())?;
            let text =
                format!("table \"{}\" cannot look for new files or partitions: {}", self.0.table(id), retry.error);
            let cause = Cause::new(Reason::UnreadableSplit, text).detail(Detail::Retrying).since(retry.since).step(id);
            Some(cause.help("is its bucket or broker out of reach?"))
        })
    }

    /// The first step that holds rows for a watermark that stands, although more rows come.
    pub(super) fn standing(&self) -> Option<Cause> {
        self.steps().filter(|(_, step)| step.waits_for_watermark).find_map(|(id, step)| {
            let age = step.workers.iter().map(|worker| worker.watermark_age).fold(0.0, f64::max);
            let came_since = |split: &&SplitFacts| split.silent < LATELY_SECONDS && age - split.silent >= LATELY_SECONDS;
            let is_fed = self.0.splits.iter().filter(came_since).any(|split| self.reads(id, split.source));
            if !is_fed || sum(step, |worker| worker.rows_in) == 0 {
                return None;
            }
            let mark = step.watermark().map_or("its beginning".to_owned(), format_micros);
            let text = format!("rows come, but the watermark of {} has stood at {mark} for {}", step.name, seconds(age));
            let help = "do the times of the rows advance, in each of its tables? The pipeline's page has the watermark of each split";
            Some(Cause::new(Reason::Unknown, text).since(self.ago(age)).step(id).help(help))
        })
    }

    /// The first source whose lag keeps growing. Behind a lookup no epoch is late then, since sources read only what it can answer soon.
    pub(super) fn falls_behind(&self) -> Option<Cause> {
        self.steps().find_map(|(id, step)| {
            let growth = step.workers.iter().map(|worker| worker.lag_growth).fold(0.0, f64::max);
            let lag = sum(step, |worker| worker.lag.unwrap_or_default());
            if growth < GROWTH_SECONDS || lag < GROWTH_ROWS {
                return None;
            }
            let mut readers = self.steps().filter(|(later, step)| !step.functions.is_empty() && self.reads(*later, id));
            if let Some(cause) = readers.next().map(|(later, _)| self.busy(later).step(later)) {
                return Some(cause.since(self.ago(growth)));
            }
            let text =
                format!("the lag of table \"{}\" has grown for {}, to {lag} rows", self.0.table(id), seconds(growth));
            let cause = match self.steps().find(|(later, step)| step.role == Role::Lookup && self.reads(*later, id)) {
                Some((lookup, step)) => Cause::new(Reason::SlowLookup, format!("{} cannot keep up: {text}", step.name))
                    .step(lookup)
                    .help(SLOW_LOOKUP_HELP),
                None => Cause::new(Reason::Unknown, text)
                    .step(id)
                    .help("is the link to its server slow, or does the table wait for the watermark of another one?"),
            };
            Some(cause.since(self.ago(growth)))
        })
    }

    pub(super) fn unswept(&self) -> Option<Cause> {
        let failure = self.0.sweep_error.as_ref()?;
        let text = format!("old checkpoints cannot be removed, so the store grows: {}", failure.error);
        Some(
            Cause::new(Reason::CannotSweep, text)
                .since(failure.since)
                .help("may it list and delete in its checkpoint store?"),
        )
    }

    pub(super) fn overdue_checkpoint(&self) -> Option<Cause> {
        let age = self.checkpoint_age();
        let is_overdue = age >= self.0.checkpoint_interval? * OVERDUE_INTERVALS + OVERDUE_SECONDS;
        (is_overdue && self.0.epoch.is_some()).then(|| {
            let help =
                "is the checkpoint store within reach? There is also none while the snapshot of a database is read";
            Cause::new(Reason::CheckpointOverdue, format!("it has committed no checkpoint for {}", seconds(age)))
                .since(self.ago(age))
                .help(help)
        })
    }
}
