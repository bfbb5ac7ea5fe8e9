//! Turns the progress of a follower into updates of the log, and gives up a follower that will never be ready.
//!
//! A restore and a backfill have no limit: a restart would take as long, with the output stopped.

use super::{FollowerEnd, Update};
use crate::cluster::record::FollowerPhase;
use crate::cluster::state::Follower;
use highwater_runtime::handover::Progress;
use std::time::Duration;

/// Time for the processes to fetch their files, plan and connect.
const START_TIMEOUT: Duration = Duration::from_secs(6 * 60);

/// Time for a working primary to admit its follower, and for one that has no output to protect.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(60);
const STALLED_TIMEOUT: Duration = Duration::from_secs(3);

/// Time within which a follower that is behind must come closer than it has been. One that is only slow reports itself ready long before.
const GAIN_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// The condition of a primary that has not admitted its follower yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Primary {
    /// It processes its input.
    Working,
    /// It is starting, failing or stuck.
    Stalled,
    /// It is restoring its state in order to run during the handover.
    Resuming,
}

/// A limit on a wait, and the obstacle after it.
type Limit = (Duration, &'static str);

/// Watches one follower.
#[derive(Debug, Default)]
pub struct Watchdog {
    limit: Option<Limit>,
    since: Duration,
    /// The follower's least distance during the present wait.
    closest: Duration,
}

impl Watchdog {
    /// The update that is due for `follower`. `progress` is none if its process does not answer.
    pub fn observe(
        &mut self,
        follower: &Follower,
        progress: Option<Progress>,
        primary: Primary,
        now: Duration,
    ) -> Option<Update> {
        if let Some(obstacle) = self.find_obstacle(progress, primary, now) {
            return Some(Update::End(follower.number(), Box::new(FollowerEnd::Obstacle(obstacle.to_owned()))));
        }
        let phase = match progress? {
            Progress::Waiting => FollowerPhase::Starting,
            Progress::Restoring => FollowerPhase::Restoring,
            Progress::Backfilling => FollowerPhase::Backfilling,
            Progress::CatchingUp { .. } => FollowerPhase::CatchingUp,
            Progress::Ready | Progress::TakingOver | Progress::Live => FollowerPhase::Ready,
        };
        (phase > follower.phase).then(|| Update::Reached(follower.number(), phase))
    }

    fn find_obstacle(&mut self, progress: Option<Progress>, primary: Primary, now: Duration) -> Option<&'static str> {
        let limit = match (progress, primary) {
            (None | Some(Progress::Waiting), Primary::Stalled) => {
                Some((STALLED_TIMEOUT, "the running attempt makes no progress"))
            }
            (None, _) => Some((START_TIMEOUT, "the follower does not start")),
            (Some(Progress::Waiting), Primary::Working) => {
                Some((ADMISSION_TIMEOUT, "the running attempt takes no checkpoint"))
            }
            (Some(Progress::CatchingUp { .. }), _) => Some((GAIN_TIMEOUT, "the follower does not catch up")),
            _ => None,
        };
        let behind = if let Some(Progress::CatchingUp { behind }) = progress { behind } else { Duration::ZERO };
        if limit != self.limit || behind < self.closest {
            *self = Watchdog { limit, since: now, closest: behind };
        }
        limit.filter(|(timeout, _)| now >= self.since + *timeout).map(|(_, obstacle)| obstacle)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second of the first hour at which a follower with this `progress` is given up.
    fn given_up_at(primary: Primary, progress: impl Fn(u64) -> Progress) -> Option<u64> {
        let mut watchdog = Watchdog::default();
        (0..3600).find(|at| watchdog.find_obstacle(Some(progress(*at)), primary, Duration::from_secs(*at)).is_some())
    }

    #[test]
    fn only_a_follower_that_gets_no_closer_is_given_up() {
        let behind = |seconds| Progress::CatchingUp { behind: Duration::from_secs(seconds) };
        assert_eq!(given_up_at(Primary::Working, |at| behind(4000 - at + at % 7 * 3)), None);
        assert_eq!(given_up_at(Primary::Working, |at| behind(50 + at.abs_diff(100))), Some(1000));
        assert_eq!(given_up_at(Primary::Working, |at| if at % 60 == 5 { Progress::Ready } else { behind(9) }), None);
        assert_eq!(given_up_at(Primary::Stalled, |_| Progress::Backfilling), None);
        let primaries = [Primary::Stalled, Primary::Working, Primary::Resuming];
        assert_eq!(primaries.map(|primary| given_up_at(primary, |_| Progress::Waiting)), [Some(3), Some(60), None]);
    }
}
