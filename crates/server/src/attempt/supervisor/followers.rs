//! The supervisor's actions for followers.

use super::{Done, Supervisor};
use crate::attempt::handover::log_update;
use crate::child::ExitReport;
use crate::cluster::decide::LocalFollower;
use crate::cluster::handover::{FollowerEnd, NO_MEMORY, Update};
use crate::cluster::record::Name;
use crate::cluster::state::Pipeline;
use crate::problem::Problem;
use crate::restarts::End;
use highwater_core::error::{Cause, Error, ErrorKind, Result};
use nix::sys::signal::Signal;
use std::time::Duration;

impl Supervisor {
    pub(super) fn lead_handover(&self, name: &Name, update: &Update) -> Result<Done> {
        if self.server.append_leading(|state| update.event(state, name))?.is_some() {
            log_update(name, update);
        }
        Ok(Done::Yes)
    }

    pub(super) fn start_follower(&mut self, name: &Name, pipeline: &Pipeline) -> Done {
        let Some(follower) = pipeline.followers.back() else { return Done::Yes };
        let mut local = LocalFollower { number: follower.number(), is_killed: false, end: None };
        match self.launch(name, pipeline, &follower.attempt) {
            Ok(None) => return Done::Pending,
            Ok(Some(running)) => drop(self.following.insert(name.clone(), running)),
            Err(error) => local.end = Some(FollowerEnd::Failed(Problem::of(&error))),
        }
        self.followers.insert(name.clone(), local);
        Done::Yes
    }

    pub(super) fn kill_follower(&mut self, name: &Name) -> Done {
        if let Some((local, running)) = self.followers.get_mut(name).zip(self.following.get(name)) {
            running.process.signal(Signal::SIGKILL);
            local.is_killed = true;
        }
        Done::Yes
    }

    pub(super) fn follower_ended(&mut self, name: &Name, end: End, report: ExitReport) {
        if let Some(local) = self.followers.get_mut(name) {
            local.end = Some(classify(end, report));
        }
    }

    pub(super) fn record_follower_end(&mut self, name: &Name) -> Result<Done> {
        // The followers of a server that shuts down end with its membership.
        if let Some(LocalFollower { number, is_killed: false, end: Some(end) }) = self.followers.get(name)
            && self.stopping.is_none()
        {
            self.server.update_handover(name, &Update::End(*number, Box::new(end.clone())))?;
        }
        self.followers.remove(name);
        Ok(Done::Yes)
    }

    pub(super) fn adopt(&mut self, name: &Name, pipeline: &Pipeline, attempt: u64) -> Done {
        self.followers.remove(name);
        if let Some(running) = self.following.remove(name) {
            self.set_running(name, running);
            tracing::info!(pipeline = name.as_str(), attempt, "takes over");
        } else {
            let error = Error::unavailable("its follower has ended just before the takeover");
            self.fail_start(name, pipeline, attempt, &error, Duration::ZERO);
        }
        Done::Yes
    }
}

fn classify(end: End, report: ExitReport) -> FollowerEnd {
    if let Some(reason) = report.replan {
        return FollowerEnd::Interrupted(reason);
    }
    let or_exit = |error: Option<Problem>, how: String| error.unwrap_or_else(|| Problem::of(&Error::unavailable(how)));
    match (end, report.error) {
        (_, Some(error)) if error.clone().into_error().kind() == ErrorKind::Fenced => {
            FollowerEnd::Obstacle(error.detail)
        }
        // The version may fit once it has the node to itself.
        (_, Some(error)) if error.cause == Some(Cause::ContainerFull) => FollowerEnd::Obstacle(NO_MEMORY.to_owned()),
        (End::Success | End::SignalledEarly { .. }, _) => FollowerEnd::Interrupted("it was stopped".to_owned()),
        (End::Fatal(code), error) => FollowerEnd::Fatal(or_exit(error, format!("it ended with code {code}"))),
        (End::Restartable { how, .. }, error) => FollowerEnd::Failed(or_exit(error, how)),
    }
}
