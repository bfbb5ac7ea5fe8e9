//! Handovers and standbys as the API shows them.

use crate::cluster::handover::{place_follower, recent_ends};
use crate::cluster::record::{FollowerPhase, Name};
use crate::cluster::state::{Course, Pipeline, State};
use crate::problem::Problem;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Processes that catch up beside the running attempt, in order to take over from it
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FollowerView {
    /// True if it takes over only after a failure; false for a handover
    pub standby: bool,
    /// The version that runs meanwhile
    pub running_version: u64,
    /// Its progress; null while it has no processes
    pub phase: Option<FollowerPhase>,
    /// The nodes with its processes
    pub nodes: Vec<String>,
    /// The error that has ended the follower before it, until this one is ready
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<Problem>,
    /// Description for people
    pub text: String,
}

impl FollowerView {
    /// The follower that `pipeline` has or should have.
    pub(crate) fn of(state: &State, pipeline: &Pipeline) -> Option<FollowerView> {
        let open = pipeline.open()?;
        let spec = &pipeline.spec.as_ref()?.spec;
        let follower = state.follower(pipeline);
        let standby = match state.course(pipeline)? {
            Course::Continue if spec.standby => true,
            Course::HandOver => false,
            Course::Stop if follower.is_some() => false,
            _ => return None,
        };
        let phase = follower.map(|follower| follower.phase);
        let nodes: Vec<String> =
            follower.iter().flat_map(|follower| follower.attempt.nodes()).map(Name::to_string).collect();
        let last_end = recent_ends(pipeline, standby).next().filter(|_| phase != Some(FollowerPhase::Ready));
        let error = last_end.and_then(|end| end.error.clone());
        let progress = match (phase, &error) {
            (Some(phase), _) => format!("is {} on {}", phase.text(), nodes.join(", ")),
            (None, Some(error)) => format!("has to start again: {}", error.detail),
            (None, None) => {
                let ready = state.nodes.values().filter(|node| node.drained.is_none()).collect();
                let no_room = place_follower(state, pipeline, ready, &[]).err().map(str::to_owned);
                let obstacle = state.follower_obstacle(pipeline).or(no_room);
                obstacle.map_or("is not placed yet".to_owned(), |obstacle| format!("cannot start: {obstacle}"))
            }
        };
        let text = if standby {
            format!("its standby {progress}")
        } else if open.version == spec.version {
            format!("it keeps running, and its successor {progress}")
        } else {
            format!("version {} keeps running, and version {} {progress}", open.version, spec.version)
        };
        Some(FollowerView { standby, running_version: open.version, phase, nodes, error, text })
    }
}

/// The reason, if the last change or move of `pipeline` was a restart instead of a handover.
pub(crate) fn restart_reason(pipeline: &Pipeline) -> Option<String> {
    let recorded = pipeline.spec.as_ref()?;
    let newest = pipeline.attempts.iter().rfind(|attempt| attempt.restart.is_some() || attempt.follower.is_some());
    match newest.map(|attempt| (attempt.record, &attempt.restart)) {
        Some((_, Some((record, reason)))) if *record > recorded.record => Some(reason.clone()),
        Some((adopted, None)) if adopted > recorded.record => None,
        _ => recorded.spec.restart.clone(),
    }
}
