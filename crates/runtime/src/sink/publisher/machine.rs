//! The rules of exactly-once publishing, for every kind of sink. They do no I/O and read no clock.
//!
//! A checkpoint is *committed* when the pipeline's log has it, and *delivered* when the target has taken its records. It is *published*
//! when readers see them, which may be later: a file appears only when it is complete.
//!
//! ```text
//!         a piece of work, a commit, a due check, the end            success of the last task
//!   Idle ────────────────────────────────────────────────▶ Attempting ───────────────────────▶ Finished
//!     ▲─────────────────────── success ─────────────────────┘ │    ▲
//!                                   an outage, refused records ▼    │ the same task, after a pause
//!                                                              Pausing
//! ```
//! There is one task at a time, and it is repeated until it succeeds. Only a failure that repetition cannot fix ends the run, or a stop
//! that has waited too long.

use highwater_connector::RefusedRecords;
use highwater_connector::groups::REPUBLISH_PAUSE;
use highwater_connector::schema_change::NarrowColumn;
use highwater_core::error::{Cause, Error, ErrorKind, Result};
use highwater_core::time::{Backoff, Epoch};
use std::time::Duration;

/// The pause between two attempts at a task.
const BACKOFF: Backoff = Backoff { first: Duration::from_millis(100), longest: Duration::from_secs(5) };

/// The time for which a run that is stopping waits for a target that takes nothing.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// The [interval](Rules::check_interval) for a target that can tell whether it has lost its marker.
pub const MARKER_CHECK_INTERVAL: Duration = Duration::from_secs(10);

const UNDO_ADVICE: &str = "if the last change is the cause, run the former definition, which computes these rows again";

const SKIP_ADVICE: &str = "start with --skip-refused to continue without such records, which loses them";

/// The settings of one publisher.
#[derive(Default)]
pub struct Rules {
    /// The table that errors name. None if there are several.
    pub table: Option<String>,
    /// The first epoch of this run. Earlier checkpoints are those of earlier runs.
    pub first_epoch: Epoch,
    /// The longest time between two checks of the target.
    pub check_interval: Option<Duration>,
    /// True if the user has allowed leaving out records that the target refuses.
    pub skips_refused: bool,
    /// The time from which an outage ends the run.
    pub deadline: Option<Duration>,
}

/// The reason why no further checkpoint will be committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// A later run may continue.
    Stopped,
    InputEnded,
}

/// The instructions that come with a piece of work, or without one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Task {
    /// The last checkpoint that this run has committed. Without a piece of work, no further records belong to it.
    pub committed: Option<Epoch>,
    /// True if the target is to check that it has not lost what was published.
    pub checks_target: bool,
    /// Set if all checkpoints are delivered, and the target is to publish the records that it holds back.
    pub end: Option<End>,
}

/// One attempt at a task.
pub struct Job<P> {
    pub task: Task,
    /// Only the first attempt has the piece of work. The target's thread keeps it for the others.
    pub piece: Option<P>,
    /// Records to leave out from now on.
    pub leave_out: Option<Box<Refusal>>,
}

/// The next thing for the machine's owner to do.
pub enum Action<P> {
    /// Attempt the job, and report its outcome.
    Attempt(Job<P>),
    /// Ask again after this time.
    Pause(Duration),
    /// Ask again after the next event, and now and then for the timeouts.
    Wait,
    /// Nothing is left to publish.
    Finish,
}

/// The outcome of a successful attempt.
#[derive(Default)]
pub struct Progress {
    /// The last checkpoint whose records the target has taken.
    pub delivered: Option<Epoch>,
    /// For each shard, the last checkpoint that is known to be published.
    pub published: Vec<Option<Epoch>>,
    /// The last checkpoint up to which readers see all records, if that is known.
    pub visible: Option<Epoch>,
    pub remainder: Remainder,
    /// The numbers of the records that were left out since the last success, each with the index of its shard.
    pub skipped: Vec<(usize, u64)>,
    /// The indexes of the shards whose tables another copy of the pipeline has just written.
    pub other_copies: Vec<usize>,
    /// True if the work itself has done all that a check of the target would.
    pub has_checked: bool,
}

/// The work that a successful attempt has left.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Remainder {
    #[default]
    None,
    /// More can be done at once.
    Ready,
    /// Records wait for those of a later checkpoint, or for another writer.
    Blocked,
    /// Records are in a file that is not complete. After a failure they are written again.
    OpenFile,
}

/// The outcome of a failed attempt.
pub enum Failure {
    /// The task is repeated.
    Transient(Error),
    Refused(Box<Refusal>),
    /// The run ends.
    Final(Error),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error.kind() {
            // A publisher can be fenced by an earlier generation or by a timeout. Only the log can tell that the run was replaced.
            ErrorKind::Unavailable | ErrorKind::Fenced => Failure::Transient(error),
            _ => Failure::Final(error),
        }
    }
}

/// Records that the target will never accept. They are in a checkpoint, so a repetition does not change them.
pub struct Refusal {
    pub error: Error,
    /// The records, each with the index of its shard. There is at least one entry.
    pub records: Vec<(usize, RefusedRecords)>,
    /// The table of the first records, if the publisher has several.
    pub table: Option<String>,
    /// True if a recent change of the pipeline may be the cause, and undoing it is up to the user. A server gives its own advice.
    pub advises_undo: bool,
}

impl Refusal {
    /// The error that ends the run, with the ways to continue.
    fn into_error(self) -> Error {
        let undo = self.advises_undo.then(|| UNDO_ADVICE.to_owned());
        let skip = (!NarrowColumn::is_cause_of(&self.error)).then(|| SKIP_ADVICE.to_owned());
        let remedies = [self.error.advice().map(str::to_owned), undo, skip];
        let help = Vec::from_iter(remedies.into_iter().flatten()).join("; or ");
        let (_, first) = &self.records[0];
        let error = self
            .error
            .help(help)
            .with_cause(Cause::RefusedRecords { checkpoint: first.epoch })
            .within(format!("checkpoint {}, {}", first.epoch, count_records(first)));
        within_table(error, self.table.as_deref())
    }
}

#[derive(Default)]
enum Phase {
    #[default]
    Idle,
    Attempting(Task),
    Pausing {
        task: Task,
        until: Duration,
        leave_out: Option<Box<Refusal>>,
    },
    Finished,
}

/// The state of one publisher. Times are those of a monotonic clock.
#[derive(Default)]
pub struct Machine {
    rules: Rules,
    phase: Phase,
    /// The last checkpoint that this run has committed.
    committed: Option<Epoch>,
    end: Option<End>,
    /// The outcome of the last successful attempt.
    progress: Progress,
    /// The pause before the last retry. It is zero while the target works.
    backoff: Duration,
    /// None until the first task, whose opening of the target is a check.
    checked_at: Option<Duration>,
    stop_timer: StopTimer,
}

impl Machine {
    /// A publisher whose shards had `published` these checkpoints when the run began.
    pub fn new(rules: Rules, published: Vec<Option<Epoch>>) -> Self {
        // The target is opened without waiting for records, which fences earlier publishers and shows a wrong login early.
        let progress = Progress { published, remainder: Remainder::Ready, ..Progress::default() };
        Machine { rules, progress, ..Machine::default() }
    }

    /// True once the target has taken a checkpoint of this run, with records or without. Then the sink counts as having worked.
    ///
    /// The records need not be published yet, or a sink that completes a file each hour would not have worked for an hour.
    /// An at-least-once sink has no publisher. It has worked with the first commit, because a checkpoint waits for its writes.
    pub fn has_worked(&self) -> bool {
        self.progress.delivered >= Some(self.rules.first_epoch)
    }

    /// True from a transient failure until the target has shown that it works again.
    pub fn is_retrying(&self) -> bool {
        !self.backoff.is_zero()
    }

    /// True from the first attempt at a task until its success.
    pub fn is_busy(&self) -> bool {
        matches!(self.phase, Phase::Attempting(_) | Phase::Pausing { .. })
    }

    /// For each shard, the last checkpoint that is known to be published.
    pub fn published(&self) -> &[Option<Epoch>] {
        &self.progress.published
    }

    /// See [`Progress::visible`].
    pub fn visible(&self) -> Option<Epoch> {
        self.progress.visible
    }

    /// The first epoch that is not known to be committed.
    pub fn next_epoch(&self) -> Epoch {
        self.rules.first_epoch.max(self.committed.map_or(0, |epoch| epoch + 1))
    }

    pub fn has_finished(&self) -> bool {
        matches!(self.phase, Phase::Finished)
    }

    pub fn on_commit(&mut self, epoch: Epoch) {
        self.committed = self.committed.max(Some(epoch));
    }

    /// Learns that no further checkpoint or piece of work will come.
    pub fn on_end(&mut self, end: End) {
        self.end = Some(end);
    }

    /// Learns that a long attempt is advancing. A stop waits for it, unless attempts advance only to fail again.
    pub fn on_advance(&mut self) {
        if !self.is_retrying() {
            self.stop_timer.reset();
        }
    }

    /// Learns that the run is stopping, and that the next one would publish the rest. Fails if the stop has waited too long.
    pub fn on_stopping(&mut self, now: Duration) -> Result<()> {
        if !self.is_busy() {
            return Ok(());
        }
        self.stop_timer.check(now).map_err(|error| self.locate(error))
    }

    pub fn on_success(&mut self, progress: Progress, now: Duration) {
        let task = self.attempted_task();
        self.stop_timer.reset();
        if task.checks_target || progress.has_checked {
            self.checked_at = Some(now);
        }

        // Putting the same records into a new file shows nothing about the target.
        if progress.remainder != Remainder::OpenFile || progress.published != self.progress.published {
            self.backoff = Duration::ZERO;
        }

        self.phase = match (task.end, progress.remainder) {
            (None, _) | (_, Remainder::Ready) => Phase::Idle,
            // No commit will come that offers the blocked records again.
            (Some(_), Remainder::Blocked) => Phase::Pausing { task, until: now + REPUBLISH_PAUSE, leave_out: None },
            // A file that waits for the end of the input stays open at a stop.
            (Some(_), Remainder::None | Remainder::OpenFile) => Phase::Finished,
        };
        self.progress = Progress { visible: progress.visible.max(self.progress.visible), ..progress };
    }

    /// Returns the error if it is that of an outage, after which the task is repeated. Fails if the run has to end.
    pub fn on_failure(&mut self, failure: Failure, now: Duration) -> Result<Option<Error>> {
        let task = self.attempted_task();
        match failure {
            Failure::Transient(error) if self.rules.deadline.is_none_or(|deadline| now < deadline) => {
                self.backoff = BACKOFF.after(self.backoff);
                self.phase = Phase::Pausing { task, until: now + self.backoff, leave_out: None };
                Ok(Some(error))
            }
            Failure::Refused(refusal) if self.rules.skips_refused => {
                self.phase = Phase::Pausing { task, until: now, leave_out: Some(refusal) };
                Ok(None)
            }
            Failure::Refused(refusal) => Err(self.locate(refusal.into_error())),
            Failure::Transient(error) | Failure::Final(error) => Err(self.locate(error)),
        }
    }

    /// Decides what to do. `next_piece` is called only if a new task can begin.
    pub fn next_action<P>(&mut self, now: Duration, next_piece: impl FnOnce() -> Option<P>) -> Action<P> {
        let job = match &mut self.phase {
            Phase::Finished => return Action::Finish,
            Phase::Attempting(_) => return Action::Wait,
            Phase::Pausing { until, .. } if now < *until => return Action::Pause(*until - now),
            Phase::Pausing { task, leave_out, .. } => Job { task: *task, piece: None, leave_out: leave_out.take() },
            Phase::Idle => {
                let piece = next_piece();
                let Some(task) = self.next_task(piece.is_some(), now) else { return Action::Wait };
                Job { task, piece, leave_out: None }
            }
        };
        self.phase = Phase::Attempting(job.task);
        Action::Attempt(job)
    }

    fn next_task(&mut self, has_piece: bool, now: Duration) -> Option<Task> {
        // A checkpoint without records is delivered, too: records that the target holds back may be due by now.
        let is_behind = has_piece || self.committed > self.progress.delivered;
        let end = self.end.filter(|_| !is_behind);

        // After a mere stop, the next run checks the target.
        let checked_at = *self.checked_at.get_or_insert(now);
        let is_check_due = self.rules.check_interval.is_some_and(|interval| now >= checked_at + interval);
        let checks_target = is_check_due || end == Some(End::InputEnded);

        let is_due = is_behind || checks_target || end.is_some() || self.progress.remainder == Remainder::Ready;
        is_due.then_some(Task { committed: self.committed, checks_target, end })
    }

    fn attempted_task(&self) -> Task {
        let Phase::Attempting(task) = self.phase else { unreachable!("only an attempt has an outcome") };
        task
    }

    /// Adds the publisher's table to an `error` that ends the run.
    pub fn locate(&self, error: Error) -> Error {
        within_table(error, self.rules.table.as_deref())
    }
}

/// Measures for how long a target has taken nothing since the request to stop. At-least-once sinks use it, too.
#[derive(Default)]
pub struct StopTimer {
    since: Option<Duration>,
}

impl StopTimer {
    /// Records that the target has taken something.
    pub fn reset(&mut self) {
        self.since = None;
    }

    /// Starts the timer unless it is running, and fails after [`STOP_TIMEOUT`].
    pub fn check(&mut self, now: Duration) -> Result<()> {
        if now < *self.since.get_or_insert(now) + STOP_TIMEOUT {
            return Ok(());
        }
        let error = Error::unavailable("the run has stopped with rows that the target has not taken");
        Err(error.help("the next run resumes from the last checkpoint, and writes them"))
    }
}

/// Refuses a target whose `marker` is before a checkpoint that it had `published`.
pub fn check_history(marker: Option<Epoch>, published: Option<Epoch>) -> Result<()> {
    let Some(before) = published.filter(|_| marker < published) else { return Ok(()) };
    let now = marker.map_or("of none".to_owned(), |epoch| format!("of {epoch}"));
    Err(Error::invalid(format!(
        "the sink's history is lost: checkpoint {before} was published, but the target system knows {now}"
    ))
    .help("was a topic, a table or a file deleted, or did the target fail over to a lagging replica? it is no longer known what was published: start with a new checkpoint store, from the input that should be written again"))
}

/// Refuses a target whose `marker` is after the last checkpoint that is `committed`. It would skip the records up to its marker.
pub fn check_not_ahead(marker: Option<Epoch>, committed: Option<Epoch>) -> Result<()> {
    let Some(ahead) = marker.filter(|_| marker > committed) else { return Ok(()) };
    let last = committed.map_or("has none yet".to_owned(), |epoch| format!("ends with {epoch}"));
    Err(Error::invalid(format!("checkpoint {ahead} is already published in the target system, but the store's log {last}"))
        .help("was the checkpoint store restored from a backup? the sink would take new rows for ones that it has written, and drop them. Make a savepoint with `highwater state save`, and start with --from-savepoint NAME, which writes the rows since the backup again"))
}

/// The number of `refused` records with its unit, for messages.
pub fn count_records(refused: &RefusedRecords) -> String {
    let count = refused.numbers.len();
    format!("{count} {}", if count == 1 { "record" } else { "records" })
}

/// Adds `table` to the places of `error`, if there is one.
pub fn within_table(error: Error, table: Option<&str>) -> Error {
    let Some(table) = table else { return error };
    error.within_sink(table)
}

#[cfg(test)]
mod tests;
