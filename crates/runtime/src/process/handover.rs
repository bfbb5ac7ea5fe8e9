//! The requests by which a server steers a handover, and the progress that it sees.

use highwater_checkpoint::log::Order;
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, ErrorKind};
use highwater_start::inheritance::Successor;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

/// How far a follower has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Progress {
    /// The primary has not admitted it yet.
    Waiting,
    /// It reads the state of its checkpoint.
    Restoring,
    /// Its new steps are being backfilled.
    Backfilling,
    /// It replays the primary's epochs.
    CatchingUp {
        /// The primary's processing time between the last replayed checkpoint and the latest one.
        behind: Duration,
    },
    /// A later takeover would make no shorter pause.
    Ready,
    /// It has fenced the primary.
    TakingOver,
    /// It is the running generation.
    Live,
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Progress::Waiting => "waiting for a checkpoint",
            Progress::Restoring => "restoring state",
            Progress::Backfilling => "backfilling",
            Progress::CatchingUp { behind } if behind.as_secs() > 0 => {
                let behind = humantime::format_duration(Duration::from_secs(behind.as_secs()));
                return write!(f, "catching up, {behind} behind");
            }
            Progress::CatchingUp { .. } => "catching up",
            Progress::Ready => "ready",
            Progress::TakingOver => "taking over",
            Progress::Live => "live",
        })
    }
}

/// The handover state of a run. Only the process with worker 0 acts on requests.
#[derive(Default)]
pub struct Handover {
    /// The follower that this run is to feed.
    pub(crate) admitted: Mutex<Option<u64>>,
    /// This run's own number, if it has begun as a follower.
    pub(crate) number: OnceLock<u64>,
    pub(crate) promotion: OnceLock<Order>,
    progress: Mutex<Option<Progress>>,
    pub(crate) successor: Mutex<Option<Successor>>,
}

impl Handover {
    /// Lets this run feed the follower with this number, and dismisses any other. A dismissed follower is never admitted again.
    pub fn admit(&self, follower: Option<u64>) {
        *lock(&self.admitted) = follower;
    }

    /// Announces the run that follows the next stop. That stop does not wait for slow sinks whose backlog the `successor` can publish.
    pub fn announce(&self, successor: Successor) {
        *lock(&self.successor) = Some(successor);
    }

    /// Lets this follower fence its primary and take over, on behalf of `order`.
    pub fn promote(&self, order: Order) {
        self.promotion.get_or_init(|| order);
    }

    /// `None` unless the run has begun as a follower.
    pub fn progress(&self) -> Option<Progress> {
        *lock(&self.progress)
    }

    /// True for a follower until it is [live](Progress::Live).
    pub fn is_following(&self) -> bool {
        self.progress().is_some_and(|progress| progress != Progress::Live)
    }

    /// Makes the run a follower. No worker must have moved yet.
    pub(crate) fn follow(&self, number: u64) {
        self.number.get_or_init(|| number);
        self.set_progress(Progress::Waiting);
    }

    pub(crate) fn set_progress(&self, progress: Progress) {
        *lock(&self.progress) = self.number.get().and(Some(progress));
    }

    /// The error with which the run ends. A promoted follower has no primary to leave the pipeline to, so it asks for a restart.
    pub(crate) fn final_error(&self, error: Error) -> Error {
        let is_taking_over = self.promotion.get().is_some() && self.is_following();
        if is_taking_over && error.kind() == ErrorKind::Fenced { Error::unavailable(error.to_string()) } else { error }
    }
}

/// The error with which a follower gives up, although a restart may succeed.
pub(crate) fn give_up(reason: impl fmt::Display) -> Error {
    Error::new(ErrorKind::Fenced, reason.to_string())
}
