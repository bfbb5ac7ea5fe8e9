//! Restart policy for pipelines whose process died, shared by the supervisor of `highwater run` and the server.
//!
//! This is the one place that decides which failures are final. Connectors only say what an error is, by its kind and by
//! [`Error::external`]. A restart is a new process, so it reads all secrets and certificates again.

use crate::child::{ExitReport, UNAVAILABLE};
use highwater_checkpoint::log::{Log, Record};
use highwater_checkpoint::store::Store;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::{Backoff, Epoch};
use highwater_runtime::Suspect;
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

/// Pause before the second restart, doubled for each later one. The first restart has none.
pub const BACKOFF: Backoff = Backoff { first: Duration::from_secs(1), longest: Duration::from_secs(60) };

/// A process that has lived this long was healthy: the next restart has no pause.
const HEALTHY: Duration = Duration::from_secs(60);

/// A process that was refused this soon has met the same refusal as the one before, even if it has committed a checkpoint: a sink writes
/// only after the commit.
const SAME_REFUSAL: Duration = Duration::from_secs(20);

/// Crashes in a row, without a checkpoint between them, after which a restart would be useless.
const CRASHES_MAX: u32 = 3;

/// A burst of migrations may end this many runs in a row before their first checkpoints. After that each adds a second to the pause.
const IMMEDIATE_REPLANS: u32 = 5;

/// Exit code for a bug in Highwater.
const INTERNAL: i32 = 1;

/// The end of a process that ran a pipeline.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum End {
    /// The process succeeded.
    Success,
    /// With an error that a restart would repeat. The process has reported it.
    Fatal(i32),
    /// By SIGTERM or SIGINT before it could handle signals: the run had not begun.
    SignalledEarly {
        /// Human-readable description of the exit.
        how: String,
    },
    /// With an error that a restart may fix.
    Restartable {
        /// Human-readable description of the exit.
        how: String,
        /// True for a crash of the program itself.
        crashed: bool,
    },
}

impl End {
    /// Makes a fatal end restartable if `report` says that an external system has refused a version that has worked.
    ///
    /// While `store` cannot tell, the version is taken to have worked; the question comes up again after the next attempt.
    #[must_use]
    pub fn with_report(self, report: &ExitReport, store: Option<&Store>) -> End {
        let (End::Fatal(_), Some(version)) = (&self, &report.refused) else { return self };
        if store.is_some_and(|store| matches!(version.has_worked(store), Ok(false))) {
            return self;
        }
        End::Restartable { how: "this definition has worked before, so the error may pass".into(), crashed: false }
    }

    /// Classifies an exit status.
    pub fn of(status: ExitStatus) -> End {
        match (status.code(), status.signal()) {
            (Some(0), _) => End::Success,
            (Some(UNAVAILABLE), _) => End::Restartable { how: "it could not continue".into(), crashed: false },
            (Some(INTERNAL), _) => End::Restartable { how: "it failed".into(), crashed: true },
            (Some(code), _) => End::Fatal(code),
            (None, signal) => {
                let number = signal.unwrap_or_default();
                let name = Signal::try_from(number).map_or_else(|_| number.to_string(), |signal| signal.to_string());
                let how = format!("it was killed by {name}");
                match Signal::try_from(number) {
                    Ok(Signal::SIGTERM | Signal::SIGINT) => End::SignalledEarly { how },
                    // SIGKILL comes from outside; the other signals are crashes of the program itself
                    signal => End::Restartable { how, crashed: signal != Ok(Signal::SIGKILL) },
                }
            }
        }
    }
}

/// A process's termination, as input of the restart policy.
#[derive(Debug, Clone, Default)]
pub struct Termination {
    /// True for a crash of the program itself.
    pub crashed: bool,
    /// True if the process has committed a checkpoint.
    pub advanced: bool,
    /// True if an [external](Error::external) error has ended the process.
    pub refused: bool,
    /// Lifetime of the process.
    pub uptime: Duration,
    /// The rows that it read last.
    pub read: Option<Suspect>,
}

/// Decision of the restart policy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Next {
    /// Restart after a backoff. `leave_out` is a poison row to skip from now on.
    Restart {
        /// The backoff.
        pause: Duration,
        /// The poison row.
        leave_out: Option<Suspect>,
    },
    /// No restart until a user intervenes. `row` is the row that ends the process each time, if it is known.
    GiveUp {
        /// The poison row.
        row: Option<Suspect>,
    },
}

/// Consecutive crashes, and the backoff that follows from them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restarts {
    /// Crashes since the last checkpoint.
    #[serde(rename = "deaths")]
    crashes: u32,
    /// Pause before the restart after the next one, in seconds.
    pause_s: u64,
    /// The rows after which processes have died. If known, the next one reads row by row.
    suspect: Option<Suspect>,
    /// Runs since the last checkpoint that have ended to be planned again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    replans: Option<u32>,
}

impl Restarts {
    /// The rows that the next process reads one by one.
    pub fn suspect(&self) -> Option<&Suspect> {
        self.suspect.as_ref()
    }

    /// True if the last termination was a crash of the program.
    pub fn has_crashed(&self) -> bool {
        self.crashes > 0 || self.suspect.is_some()
    }

    /// Records that a run has ended to be [planned again](Error::replan), and returns the pause before the next one.
    pub fn after_replan(&mut self, has_advanced: bool) -> Duration {
        let replans = if has_advanced { 0 } else { self.replans.unwrap_or(0) + 1 };
        *self = Restarts { replans: Some(replans), ..Restarts::default() };
        let pause = Duration::from_secs(replans.saturating_sub(IMMEDIATE_REPLANS).into()).min(BACKOFF.longest);
        if !pause.is_zero() {
            tracing::warn!(
                "the pipeline was planned again {replans} times without a checkpoint; it waits for {pause:?}"
            );
        }
        pause
    }

    /// Records a termination. `tolerates` tells whether a table's bad rows may be left out.
    pub fn next(&mut self, termination: Termination, tolerates: impl Fn(&str) -> bool) -> Next {
        self.crashes = match termination.crashed {
            true if termination.advanced => 1,
            true => self.crashes + 1,
            false => 0,
        };
        let mut leave_out = None;
        if self.crashes >= CRASHES_MAX {
            match termination.read.filter(|read| self.suspect.is_some() && read.rows == 1) {
                Some(row) if tolerates(&row.table) => leave_out = Some(row),
                row => return Next::GiveUp { row },
            }
            (self.crashes, self.suspect) = (0, None);
        } else if self.crashes == CRASHES_MAX - 1 {
            self.suspect = termination.read;
        }
        let is_still_refused = termination.refused && termination.uptime < SAME_REFUSAL;
        if (termination.advanced && !is_still_refused) || termination.uptime >= HEALTHY {
            self.pause_s = 0;
        }
        let pause = Duration::from_secs(self.pause_s);
        self.pause_s = BACKOFF.after(pause).as_secs();
        Next::Restart { pause, leave_out }
    }
}

/// Records in the pipeline's log that the row is left out from now on.
pub fn leave_out(store: &Store, row: &Suspect) -> Result<()> {
    let mut log = Log::read(store)?;
    tracing::error!(
        table = row.table,
        "the row at {} crashes the process each time: it is left out from now on",
        row.place
    );
    let reason = format!("it crashed the process {CRASHES_MAX} times");
    let (table, split, position) = (row.table.clone(), row.split.clone(), row.from);
    log.append(log.generation(), Record::SkipRow { table, split, position, reason }).map(drop)
}

/// The error for a crash loop. `how` describes the last exit, `checkpoint` is the newest checkpoint.
pub fn crash_loop_error(how: &str, checkpoint: Option<Epoch>, row: Option<&Suspect>) -> Error {
    let after =
        checkpoint.map_or("before its first checkpoint".to_owned(), |epoch| format!("after checkpoint {epoch}"));
    let error = Error::new(ErrorKind::Internal, format!("it died {CRASHES_MAX} times {after}; the last time: {how}"));
    match row {
        Some(row) => error.within(row.place.clone()).within(format!("table \"{}\"", row.table)).help(
            "this row crashes the process each time: set on_error of the table to 'skip' or a dead letter, and the row is left out when the pipeline resumes",
        ),
        None => error.help("its messages say why; what is committed is safe, and the pipeline resumes from there when it is run again"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(rows: u64) -> Option<Suspect> {
        let place = "split 0, row 7".to_owned();
        Some(Suspect { table: "t".into(), split: "0".into(), from: 7, to: 7 + rows, rows, place })
    }

    /// Terminations as words: `crash`, `kill`, `refusal`, with `+` after a checkpoint, with a number those rows were read last.
    /// Returns the pauses.
    fn check(crashes: &str, tolerates: bool, wanted: &str) {
        let mut restarts = Restarts::default();
        let next = |word: &str| {
            let (word, rows) = word.split_once(':').map_or((word, None), |(word, rows)| (word, rows.parse().ok()));
            let termination = Termination {
                crashed: word.starts_with("crash"),
                advanced: word.ends_with('+'),
                refused: word.starts_with("refusal"),
                uptime: Duration::from_secs(1),
                read: rows.and_then(row),
            };
            match restarts.next(termination, |_| tolerates) {
                Next::Restart { pause, leave_out: None } => pause.as_secs().to_string(),
                Next::Restart { leave_out: Some(row), .. } => format!("without {}", row.place),
                Next::GiveUp { row } => format!("gives up{}", if row.is_some() { " at a row" } else { "" }),
            }
        };
        assert_eq!(crashes.split(' ').map(next).collect::<Vec<_>>().join(", "), wanted);
    }

    #[test]
    fn backoff_grows_until_a_checkpoint_is_committed() {
        check("kill kill kill kill kill+ kill", true, "0, 1, 2, 4, 0, 1");
        check("kill kill kill kill kill kill kill kill kill", true, "0, 1, 2, 4, 8, 16, 32, 60, 60");
    }

    #[test]
    fn backoff_grows_if_each_checkpoint_is_followed_by_a_refusal() {
        check("refusal+ refusal+ refusal refusal+ kill+", true, "0, 1, 2, 4, 0");
    }

    #[test]
    fn crash_loop_stops_restarts() {
        check("crash crash crash", true, "0, 1, gives up");
        check("crash crash+ crash kill crash crash crash", true, "0, 0, 1, 2, 4, 8, gives up");
    }

    #[test]
    fn poison_row_is_isolated_and_skipped_if_allowed() {
        check("crash:100 crash:80 crash:1 crash", true, "0, 1, without split 0, row 7, 4");
        check("crash:100 crash:80 crash:1", false, "0, 1, gives up at a row");
        check("crash:100 crash:80 crash:2", true, "0, 1, gives up");
    }
}
