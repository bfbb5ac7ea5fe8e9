//! Simulated followers: they are admitted, restore, backfill and catch up, and may die or freeze at any time.

use super::{BACKFILL, Machine, Process, RESTORE, Server, TICK, World, ended};
use highwater_core::error::Error;
use highwater_runtime::handover::Progress;
use highwater_server::cluster::decide::{LocalFollower, LocalState};
use highwater_server::cluster::handover::watchdog::{Primary, Watchdog};
use highwater_server::cluster::handover::{FollowerEnd, Update};
use highwater_server::cluster::record::{Name, Outcome};
use highwater_server::cluster::state::{Course, Follower, Pipeline, State};
use highwater_server::problem::Problem;
use std::time::Duration;

/// The versions whose followers meet an obstacle, and fail, in their backfills.
pub const OBSTRUCTED: u64 = 4;
pub const BROKEN: u64 = 5;

const CATCH_UP: Duration = Duration::from_secs(1);

/// The time after which a server kills a process that does not answer.
pub const FROZEN_TIMEOUT: Duration = Duration::from_secs(30);

pub struct FollowerProcess {
    number: u64,
    process: Process,
    /// The time for which it has worked since its admission.
    worked: Option<Duration>,
    /// If it is frozen, the time at which it is killed.
    pub killed_at: Option<Duration>,
    watchdog: Watchdog,
}

impl FollowerProcess {
    fn progress(&self) -> Progress {
        let ready = self.process.startup + CATCH_UP;
        match self.worked {
            None => Progress::Waiting,
            Some(worked) if worked < RESTORE => Progress::Restoring,
            Some(worked) if worked < self.process.startup => Progress::Backfilling,
            Some(worked) if worked < ready => Progress::CatchingUp { behind: ready - worked },
            Some(_) => Progress::Ready,
        }
    }

    fn failure(&self, now: Duration) -> Option<FollowerEnd> {
        let error = || Problem::of(&Error::unavailable("it has failed"));
        let is_halfway = self.progress() == Progress::Backfilling && self.worked > Some(BACKFILL / 2);
        match self.process.deployment.version {
            OBSTRUCTED if is_halfway => Some(FollowerEnd::Obstacle("the results differ".to_owned())),
            BROKEN if is_halfway => Some(FollowerEnd::Fatal(error())),
            _ => self.killed_at.filter(|at| *at <= now).map(|_| FollowerEnd::Failed(error())),
        }
    }
}

impl Server {
    pub(super) fn record_follower_end(&mut self, name: &Name, has_store: bool, now: Duration) {
        let LocalFollower { number, is_killed, end } = self.followers[name].clone();
        if !is_killed && !self.shutting_down {
            if !has_store {
                return;
            }
            let update = Update::End(number, Box::new(end.unwrap()));
            self.append(now, |state| update.event(state, name));
        }
        self.followers.remove(name);
    }

    pub(super) fn adopt(&mut self, name: &Name, pipeline: &Pipeline, attempt: u64, now: Duration) {
        assert!(pipeline.attempts.iter().all(|before| before.number == attempt || before.end.is_some()));
        let is_killed = self.followers.remove(name).is_some_and(|local| local.is_killed);
        assert!(!is_killed || self.shutting_down, "a follower of {name} was dismissed, and is adopted");
        let Some(follower) = self.following.remove(name).filter(|it| !is_killed && it.killed_at.is_none()) else {
            self.ended.insert(name.clone(), ended(Outcome::Failed, true, 0));
            self.local.insert(name.clone(), LocalState::Ended { attempt });
            return;
        };
        let open = pipeline.open().unwrap();
        assert_eq!((Some(follower.number), follower.process.attempt), (open.follower, attempt));
        assert!(follower.process.index > 0 || follower.worked.is_some(), "it was never admitted");
        let startup = follower.process.startup.saturating_sub(follower.worked.unwrap_or_default());
        let process = Process { met: now, begins: now, startup, ..follower.process };
        assert!(self.processes.insert(name.clone(), process).is_none(), "{name} runs twice on a machine");
        self.local.insert(name.clone(), LocalState::Running { attempt, stop_mode: None });
    }

    fn admit_followers(&mut self) {
        let state = self.state();
        for (name, process) in self.processes.iter_mut().filter(|(name, it)| state.is_open(name, it.attempt)) {
            let wanted = state.follower(&state.pipelines[name]).map(Follower::number);
            if let Some(number) = wanted.filter(|_| wanted != process.admitted) {
                assert!(number > process.last_admitted, "follower {number} was dismissed, and is admitted again");
                process.last_admitted = number;
            }
            process.admitted = wanted;
        }
    }
}

impl World {
    pub(super) fn servers(&self) -> impl Iterator<Item = &Server> {
        self.machines.iter().filter_map(|machine| machine.server.as_ref())
    }

    /// Process 0 of pipeline `name`, if it writes results now.
    pub(super) fn writer(&self, name: &Name) -> Option<&Process> {
        self.machines.iter().filter(|machine| machine.frozen <= self.now && machine.has_store).find_map(|machine| {
            let process = machine.server.as_ref()?.processes.get(name)?;
            let is_newest = process.index == 0 && process.begun && self.begun[name] == process.attempt;
            (is_newest && machine.clock >= process.begins + process.startup).then_some(process)
        })
    }

    pub(super) fn start_follower(&mut self, machine: usize, name: &Name, pipeline: &Pipeline, begins: Duration) {
        let follower = pipeline.followers.back().unwrap();
        let number = follower.number();
        let index = follower.attempt.index_of(&self.machines[machine].name).unwrap();
        assert!(self.started_followers.insert((number, index)), "follower {number} starts twice");
        let process = Process::new(pipeline, &follower.attempt, index, begins);
        let process = FollowerProcess { number, process, worked: None, killed_at: None, watchdog: Watchdog::default() };
        let server = self.machines[machine].server.as_mut().unwrap();
        assert!(server.following.insert(name.clone(), process).is_none(), "{name} has two followers on a machine");
        server.followers.insert(name.clone(), LocalFollower { number, is_killed: false, end: None });
    }

    pub(super) fn run_followers(&mut self, machine: usize) {
        let Some(server) = &mut self.machines[machine].server else { return };
        server.admit_followers();
        for name in Vec::from_iter(server.following.keys().cloned()) {
            let (dies, freezes) = (self.happens(0.002), self.happens(0.001));
            let admitted = self.writer(&name).and_then(|primary| primary.admitted);
            let Machine { server: Some(server), clock, has_store, .. } = &mut self.machines[machine] else { return };
            let state = server.state();
            let local = server.followers.get_mut(&name).unwrap();
            let follower = server.following.get_mut(&name).unwrap();
            if dies || local.is_killed {
                follower.killed_at = Some(*clock);
            } else if freezes {
                follower.killed_at.get_or_insert(*clock + FROZEN_TIMEOUT);
            }
            local.end = follower.failure(*clock);
            if local.end.is_some() {
                server.following.remove(&name);
                continue;
            }
            let answers = follower.killed_at.is_none() && *clock >= follower.process.begins;
            if answers && *has_store && (follower.worked.is_some() || admitted == Some(follower.number)) {
                *follower.worked.get_or_insert_default() += TICK;
            }
            let recorded = state.follower(&state.pipelines[&name]).filter(|it| it.number() == follower.number);
            let progress = answers.then(|| follower.progress());
            if let Some(recorded) = recorded.filter(|_| follower.process.index == 0 && *has_store)
                && let Some(update) = follower.watchdog.observe(recorded, progress, Primary::Working, *clock)
            {
                server.append(*clock, |state| update.event(state, &name));
            }
        }
    }

    /// A handover that has not ended, a process of another deployment, or a follower that is no proper standby.
    pub(super) fn follower_trouble(&self, state: &State, name: &Name) -> Option<String> {
        let pipeline = &state.pipelines[name];
        let spec = &pipeline.spec.as_ref()?.spec;
        let mut running = self.servers().filter_map(|server| server.processes.get(name));
        if state.course(pipeline) == Some(Course::HandOver) || running.any(|it| it.deployment != spec.deployment()) {
            return Some(format!("{name} does not run {}: {:?}", spec.deployment(), pipeline.followers.back()));
        }
        let mut following = self.servers().filter(|server| server.following.contains_key(name));
        following
            .any(|server| !spec.standby || !pipeline.is_wanted() || server.processes.contains_key(name))
            .then(|| format!("{name} has a stray follower: {:?}", pipeline.followers.back()))
    }
}
