//! The desired state that a submission leads to, and whether the open attempt is kept, handed over or restarted for it.

use super::Accepted;
use crate::cluster::handover::{NO_MEMORY, place_follower};
use crate::cluster::record::{Deployment, DesiredStatus, Event, FirstStart, Name, Record, Spec};
use crate::cluster::state::{Course, Pipeline, State};
use crate::definition::submission::Submission;
use crate::definition::upgrade::{DryRun, upgrade_options};
use crate::node::Server;
use highwater_core::time::Epoch;

/// The reason for a restart that a user has asked for.
pub(super) const REQUESTED: &str = "a restart was requested";

impl Server {
    /// The desired state after `submission`, whose definition is `version`; none if nothing changes. `checkpoint` is the newest one, and
    /// `obstacle` the reason why the new plan cannot follow it.
    pub(super) fn replacement(
        &self,
        state: &State,
        accepted: &Accepted,
        submission: &Submission,
        version: u64,
        checkpoint: Option<Epoch>,
        obstacle: Option<String>,
    ) -> Option<Spec> {
        let known = state.pipelines.get(&accepted.name).filter(|known| known.is_listed());
        let before = known.and_then(|known| known.spec.as_ref()).map(|recorded| &recorded.spec);
        let workers = submission.workers.or(before.map(|spec| spec.workers)).unwrap_or(1);
        let autoscale = submission.autoscale.or_else(|| before?.autoscale.filter(|_| submission.workers.is_none()));
        let workers = autoscale.map_or(workers, |bounds| workers.max(bounds.min).min(bounds.max));
        let processes = submission.processes.or(before.map(|spec| spec.processes)).unwrap_or(1);
        let standby = submission.standby.or(before.map(|spec| spec.standby)).unwrap_or(false);
        // options of a first start that has not committed anything still apply
        let first_start = accepted
            .first_start
            .clone()
            .or_else(|| Some(before?.first_start.as_ref()?.inherited(before?.version == version)));
        let owner = submission.owner.clone().map(Box::new).or_else(|| before?.owner.clone());
        let status = before.filter(|_| submission.keep_stopped).map_or(DesiredStatus::Running, |spec| spec.state);
        let deployment = Deployment { version, workers, processes };
        let mut spec = Spec { state: status, first_start, autoscale, standby, owner, ..Spec::running(deployment) };
        let is_same = before.is_some_and(|before| before.persistent() == spec);
        spec.repair = accepted.first_start.as_ref().and_then(FirstStart::describe_repairs);
        spec.upgrade = known.and_then(|known| upgrade_options(known, &spec, checkpoint, !submission.no_savepoint));
        let Some((known, open)) = known.zip(known.and_then(Pipeline::open)) else { return Some(spec) };
        let course = state.course(known)?;
        if is_same && !(submission.restart && course == Course::HandOver) {
            return None;
        }
        // A version that still runs has nothing to undo.
        let has_options =
            accepted.first_start.as_ref().is_some_and(|options| !options.only_undoes() || known.is_current(open));
        if !submission.restart && !has_options && state.attempt_to_keep(known, &spec).is_some() {
            spec.keeps = Some(open.number);
            // The options of a change that this submission calls off go with it.
            return Some(if known.is_current(open) { spec } else { Spec { first_start: None, upgrade: None, ..spec } });
        }
        let options =
            spec.first_start.as_ref().filter(|_| accepted.first_start.is_some() || known.is_first_start(checkpoint));
        let reason = if submission.restart {
            Some(REQUESTED)
        } else if course == Course::Stop {
            Some("the running attempt is stopping already")
        } else if checkpoint.is_none() || (known.is_current(open) && known.pending_upgrade(checkpoint).is_some()) {
            Some("the running version has no checkpoint yet")
        } else {
            options.and_then(option_obstacle)
        };
        spec.restart =
            reason.map(str::to_owned).or(obstacle).or_else(|| self.cluster_obstacle(state, &accepted.name, &spec));
        Some(spec)
    }

    /// Completes `dry_run` with the way in which `submission` would replace the open attempt.
    pub(super) fn predict_handover(
        &self,
        mut dry_run: DryRun,
        accepted: &Accepted,
        submission: &Submission,
        checkpoint: Option<Epoch>,
    ) -> DryRun {
        let obstacle = dry_run.restart_reason.take();
        let state = self.state();
        let pipeline = accepted.name.clone();
        let known = state.pipelines.get(&pipeline);
        let mut versions = known.into_iter().flat_map(|known| &known.versions);
        let same = versions.rfind(|(_, known)| known.definition.is_same(&accepted.definition));
        let version = same.map_or(u64::MAX, |(version, _)| *version);
        let define = Event::Define { pipeline, version, definition: accepted.definition.clone() };

        let defined = state_after(&state, define);
        let Some(spec) = self.replacement(&defined, accepted, submission, version, checkpoint, obstacle) else {
            return dry_run;
        };
        if known.and_then(Pipeline::open).is_some() {
            dry_run.handover = spec.keeps.is_none() && spec.restart.is_none();
            dry_run.restart_reason.clone_from(&spec.restart);
        }
        dry_run
    }

    /// The reason why the cluster could not run a follower for `spec` beside the open attempt of pipeline `name`.
    fn cluster_obstacle(&self, state: &State, name: &Name, spec: &Spec) -> Option<String> {
        let state = state_after(state, Event::SetSpec { pipeline: name.clone(), spec: spec.clone(), request: None });
        let pipeline = state.pipelines.get(name)?;
        // A server knows only the use of its own memory. Other nodes find out while the follower restores.
        if state.nodes.len() == 1 && !self.has_memory_for_copy(name, pipeline.open()?.number) {
            return Some(NO_MEMORY.to_owned());
        }
        let nodes = state.nodes.values().filter(|node| node.drained.is_none()).collect();
        state
            .follower_obstacle(pipeline)
            .or_else(|| place_follower(&state, pipeline, nodes, &[]).err().map(str::to_owned))
    }
}

/// The state if `event` were appended.
fn state_after(state: &State, event: Event) -> State {
    let mut state = state.clone();
    state.apply(state.records().last().map_or(1, |last| last + 1), &Record { at: 0, by: None, event });
    state
}

/// The reason why a start with `options` does not continue the running attempt.
fn option_obstacle(options: &FirstStart) -> Option<&'static str> {
    let obstacles = [
        (options.from_savepoint.is_some(), "it starts from a savepoint"),
        (options.reprocess.is_some(), "it reads its input again"),
        (options.accept_gap, "it may skip input that is gone"),
        (options.skip_refused, "it may skip refused records"),
        (!options.skip_record.is_empty(), "it skips a record"),
        (!options.reset_watermark.is_empty(), "it resets a watermark"),
        (options.take_over, "it is taken over from another server"),
    ];
    obstacles.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
}
