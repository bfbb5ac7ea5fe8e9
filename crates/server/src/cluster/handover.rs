//! The rules of handovers and standbys (ADR 70). Like [`decide`](super::decide), they are pure.
//!
//! ```text
//! Follow ─▶ Reached(ready) ─▶ the open attempt stops ─▶ Place adopts the follower
//!    └▶ Ended ─┬▶ Follow, after a backoff
//!              ├▶ a rollback, which keeps the open attempt
//!              └▶ Restart: the open attempt stops, and Place starts new processes
//! ```

pub mod watchdog;

use super::load::Loads;
use super::placement::Placement;
use super::record::{Ended, Event, FollowerPhase, HandoverStep, Name, Outcome};
use super::state::{Course, Follower, Node, Pipeline, State};
use crate::problem::Problem;
use crate::restarts::Restarts;
use highwater_core::error::{Error, ErrorKind};
use std::time::Duration;

/// Number of ended successors after which an attempt is restarted instead.
const SUCCESSORS_MAX: usize = 3;

/// The first backoff after the end of a successor, of a standby, and of a standby that has met an obstacle. Each further end doubles it.
const SUCCESSOR_BACKOFF: Duration = Duration::from_millis(500);
const STANDBY_BACKOFF: Duration = Duration::from_secs(2);
const OBSTACLE_BACKOFF: Duration = Duration::from_secs(60);
const BACKOFF_MAX: Duration = Duration::from_secs(3600);

/// The obstacle of a pipeline that does not fit twice.
pub(crate) const NO_MEMORY: &str = "there is not enough memory for a second copy of the pipeline";

/// The reason why a follower has ended before a takeover.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FollowerEnd {
    /// The pipeline cannot be handed over, for the reason in this clause.
    Obstacle(String),
    /// An error that a retry may fix.
    Failed(Problem),
    /// An error that a retry would repeat.
    Fatal(Problem),
    /// A cause that says nothing about its version, such as the loss of its node.
    Interrupted(String),
}

/// A change of a handover that a server wants to append.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Update {
    /// Place a follower.
    Follow(Placement),
    /// The follower with this number has reached a phase.
    Reached(u64, FollowerPhase),
    /// The follower with this number has ended, or has to.
    End(u64, Box<FollowerEnd>),
    /// The attempt with this number stops without a follower, for this reason.
    Restart(u64, String),
}

impl Update {
    /// The event for pipeline `name`, unless `state` has made the update obsolete.
    pub fn event(&self, state: &State, name: &Name) -> Option<Event> {
        let pipeline = state.pipelines.get(name)?;
        let follower = |number: u64| state.follower(pipeline).filter(|follower| follower.number() == number);
        let step = match self {
            Update::Follow(placement) => follow_step(state, pipeline, placement)?,
            Update::Reached(number, phase) => {
                follower(*number).filter(|follower| follower.phase < *phase)?;
                HandoverStep::Reached { follower: *number, phase: *phase }
            }
            Update::End(number, end) => {
                HandoverStep::Ended { follower: *number, end: Box::new(end.to_record(pipeline, follower(*number)?)) }
            }
            Update::Restart(attempt, reason) => {
                if !state.is_open(name, *attempt) || state.course(pipeline)? != Course::HandOver {
                    return None;
                }
                HandoverStep::Restart { attempt: *attempt, reason: reason.clone() }
            }
        };
        Some(Event::Handover { pipeline: name.clone(), step })
    }
}

fn follow_step(state: &State, pipeline: &Pipeline, placement: &Placement) -> Option<HandoverStep> {
    let Placement { attempt, spec, deployment, node, members, .. } = placement.clone();
    let open = pipeline.open().filter(|open| open.number + 1 == attempt)?;
    let desired = &pipeline.spec.as_ref().filter(|recorded| recorded.record == spec)?.spec;
    let course = state.course(pipeline).filter(|course| *course != Course::Stop)?;
    // A follower begins at a checkpoint of the open attempt, which has used up the options that it was given.
    let first = desired.first_start.as_ref().is_some_and(|options| open.first_start.as_ref() != Some(&options.key));
    let standby = course == Course::Continue;
    let step = HandoverStep::Follow { attempt, spec, deployment, node, members, first, standby };
    let is_obsolete = state.follower(pipeline).is_some() || pipeline.rollback().is_some();
    (!is_obsolete).then_some(step)
}

impl FollowerEnd {
    fn to_record(&self, pipeline: &Pipeline, follower: &Follower) -> Ended {
        // Only the outcome `Failed` counts towards a rollback.
        let (how, error) = match self.clone() {
            FollowerEnd::Obstacle(reason) => (Outcome::Stopped, Problem::of(&Error::new(ErrorKind::Fenced, reason))),
            FollowerEnd::Failed(error) | FollowerEnd::Fatal(error) => (Outcome::Failed, error),
            FollowerEnd::Interrupted(reason) => (Outcome::Abandoned, Problem::of(&Error::unavailable(reason))),
        };
        let restart = matches!(self, FollowerEnd::Failed(_) | FollowerEnd::Interrupted(_));
        let first_pause = match (follower.is_standby, restart) {
            (false, _) => SUCCESSOR_BACKOFF,
            (true, true) => STANDBY_BACKOFF,
            (true, false) => OBSTACLE_BACKOFF,
        };
        let doublings = recent_ends(pipeline, follower.is_standby).count() as u32;
        let pause_ms = (first_pause * 2_u32.pow(doublings)).min(BACKOFF_MAX).as_millis() as u64;
        Ended {
            how,
            error: Some(error),
            checkpoint: None,
            restart,
            pause_ms,
            restarts: Restarts::default(),
            is_undone: false,
        }
    }
}

/// The ends of the open attempt's standbys or successors, the newest first.
pub(crate) fn recent_ends(pipeline: &Pipeline, standby: bool) -> impl Iterator<Item = &Ended> {
    let followers = pipeline.recent_followers().filter(move |follower| follower.is_standby == standby);
    followers.filter_map(|follower| follower.attempt.end.as_ref()).map(|(_, _, end)| end)
}

/// The reason to try no further successor.
pub(super) fn reason_to_give_up(pipeline: &Pipeline) -> Option<String> {
    let last = recent_ends(pipeline, false).next()?;
    if let Some(obstacle) = last.obstacle() {
        return Some(obstacle.to_owned());
    }
    let error = last.error.as_ref()?;
    let is_hopeless = !last.restart || recent_ends(pipeline, false).count() >= SUCCESSORS_MAX;
    is_hopeless.then(|| format!("the follower has failed: {}", error.detail))
}

/// Places a follower of `pipeline` on the nodes that are `ready`, or returns the reason why there is no room.
///
/// A successor goes where a restart would, so the slots of the open attempt count as free. Its memory and its ports do not.
pub(crate) fn place_follower(
    state: &State,
    pipeline: &Pipeline,
    mut ready: Vec<&Node>,
    planned: &[Placement],
) -> Result<Placement, &'static str> {
    let open = pipeline.open().ok_or("the pipeline does not run")?;
    if state.course(pipeline) == Some(Course::Continue) {
        ready.retain(|node| open.index_of(&node.node.name).is_none());
    }
    let others = Loads::of_others(state, pipeline);
    let ideal = Placement::choose(state, pipeline, ready.clone(), &others, planned).ok_or("no other node is ready")?;
    let mut taken = planned.to_vec();
    taken.push(Placement { members: open.members.clone(), loads: Loads::default(), ..ideal.clone() });
    let present = planned.iter().fold(others.clone(), |all, other| all.plus(&other.loads));
    let present = present.plus(&Loads::of_pipeline(state, pipeline));
    let mut obstacle = "there are not enough free mesh ports for a second copy of the pipeline";
    loop {
        let placement = Placement::choose(state, pipeline, ready.clone(), &others, &taken);
        let placement = placement.filter(|found| found.nodes().count() >= ideal.nodes().count()).ok_or(obstacle)?;
        let candidates = ready.len();
        ready.retain(|Node { node, .. }| {
            let needed = placement.loads.on(&node.name).memory;
            needed == 0 || present.on(&node.name).memory_shortage(node, needed) == 0
        });
        if ready.len() == candidates {
            return Ok(placement);
        }
        obstacle = NO_MEMORY;
    }
}

/// The next attempt of `pipeline` on the processes of its follower, if that can continue where the last attempt has ended.
pub(super) fn adoption(state: &State, pipeline: &Pipeline, ready: &[&Node]) -> Option<Placement> {
    let follower = state.follower(pipeline).filter(|follower| follower.phase > FollowerPhase::Starting)?;
    let last = pipeline.last()?;
    let (_, _, end) = last.end.as_ref()?;
    let can_continue = match end.how {
        Outcome::Abandoned => true,
        // Only a new process reads its secrets again, or isolates a poison row.
        Outcome::Failed => !end.is_refusal() && end.restarts.suspect().is_none(),
        // An attempt that has stopped by itself wants to be planned again.
        Outcome::Stopped => !pipeline.is_current(last) || state.is_evicted(last),
        Outcome::Finished => false,
    };
    let next = &follower.attempt;
    if !can_continue || !next.nodes().all(|name| ready.iter().any(|node| node.node.name == *name)) {
        return None;
    }
    Some(Placement {
        attempt: next.number,
        spec: next.spec,
        deployment: next.deployment?,
        follower: Some(follower.number()),
        node: next.node.clone()?,
        members: next.members.clone(),
        // The cluster's load includes the follower already.
        loads: Loads::default(),
    })
}
