//! Handovers and standbys with one fault at a time, judged by the longest gap in the output.

use super::followers::{BROKEN, FROZEN_TIMEOUT, OBSTRUCTED};
use super::{BACKFILL, FAULTS, MACHINES, RESTORE, TICK, World, pipeline};
use highwater::error::Error;
use highwater_server::cluster::log::ClusterLog;
use highwater_server::cluster::record::{Deployment, Ended, Event, FollowerPhase, Outcome, Spec, Upgrade};
use highwater_server::cluster::state::{Attempt, Pipeline};
use highwater_server::problem::Problem;
use highwater_server::restarts::Restarts;
use highwater_testkit::depth;
use std::time::Duration;

fn version(version: u64) -> Spec {
    Spec::running(Deployment { version, workers: 1, processes: 1 })
}

/// Three nodes without random faults, and one pipeline.
struct Scene {
    world: World,
    log: ClusterLog,
    gap: Duration,
    longest_gap: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    FollowerDies,
    FollowerFreezes,
    FollowersNodeDies,
    FollowersNodeFreezes,
    PrimarysNodeDies,
    PrimarysNodeFreezes,
}

impl Scene {
    fn new(seed: u64, spec: &Spec) -> Scene {
        let mut world = World { now: FAULTS, upgrades: false, off: (3..MACHINES).collect(), ..World::new(seed) };
        world.run_for(RESTORE);
        world.submit(0, &pipeline(0), spec);
        world.run_for(5 * RESTORE);
        let log = ClusterLog::in_store(world.store.clone()).unwrap();
        Scene { world, log, gap: Duration::ZERO, longest_gap: Duration::ZERO }
    }

    fn submit(&mut self, spec: &Spec) {
        self.world.submit(0, &pipeline(0), spec);
    }

    fn pipeline(&self) -> Pipeline {
        self.log.state().pipelines[&pipeline(0)].clone()
    }

    fn machine_of(&self, attempt: &Attempt) -> usize {
        self.world.machines.iter().position(|machine| attempt.index_of(&machine.name) == Some(0)).unwrap()
    }

    fn drain_primary(&mut self) {
        let machine = self.machine_of(self.pipeline().open().unwrap());
        let machine = &mut self.world.machines[machine];
        machine.server.as_mut().unwrap().append(machine.clock, |_| Some(Event::Drain { node: machine.name.clone() }));
    }

    fn run_until(&mut self, is_done: impl Fn(&Scene) -> bool) {
        for _ in 0..1000 {
            self.world.tick();
            self.log.refresh().unwrap();
            self.gap = if self.world.writer(&pipeline(0)).is_some() { Duration::ZERO } else { self.gap + TICK };
            self.longest_gap = self.longest_gap.max(self.gap);
            if is_done(self) {
                return;
            }
        }
        panic!("it does not get there: {:#?}", self.pipeline());
    }

    fn run_until_phase(&mut self, phase: FollowerPhase) {
        self.run_until(|scene| {
            scene.world.servers().any(|server| !server.following.is_empty())
                && scene.pipeline().recent_followers().next().is_some_and(|follower| follower.phase >= phase)
        });
    }

    fn run_until_version(&mut self, version: u64) {
        self.run_until(|scene| scene.world.writer(&pipeline(0)).is_some_and(|it| it.deployment.version == version));
    }

    fn inject(&mut self, fault: Fault) {
        let known = self.pipeline();
        let index = self.machine_of(match fault {
            Fault::PrimarysNodeDies | Fault::PrimarysNodeFreezes => known.last().unwrap(),
            _ => &known.followers.back().unwrap().attempt,
        });
        let machine = &mut self.world.machines[index];
        match fault {
            Fault::FollowerDies | Fault::FollowerFreezes => {
                let delay = if fault == Fault::FollowerFreezes { FROZEN_TIMEOUT } else { Duration::ZERO };
                let follower = machine.server.as_mut().unwrap().following.get_mut(&pipeline(0)).unwrap();
                follower.killed_at = Some(machine.clock + delay);
            }
            Fault::FollowersNodeDies | Fault::PrimarysNodeDies => machine.server = None,
            Fault::FollowersNodeFreezes | Fault::PrimarysNodeFreezes => drop(self.world.off.insert(index)),
        }
    }
}

#[test]
fn either_side_may_die_or_freeze_in_each_phase() {
    use {Fault::*, FollowerPhase::*};
    let faults =
        [FollowerDies, FollowerFreezes, FollowersNodeDies, FollowersNodeFreezes, PrimarysNodeDies, PrimarysNodeFreezes];
    for (seed, fault) in (0..depth(6, 60)).zip(faults.into_iter().cycle()) {
        for phase in [Starting, Restoring, Backfilling, CatchingUp, Ready] {
            let mut scene = Scene::new(seed, &version(1));
            // The drain puts the follower on another node.
            scene.drain_primary();
            scene.submit(&version(2));
            scene.run_until_phase(phase);
            scene.inject(fault);
            scene.run_until_version(2);
            let limit = match (fault, phase) {
                (PrimarysNodeDies | PrimarysNodeFreezes, Starting) => 2 * BACKFILL,
                (PrimarysNodeDies | PrimarysNodeFreezes, _) => BACKFILL,
                // The primary is stopping already.
                // A frozen node keeps its port open, so it is found lost later. A second backfill would still exceed the limit.
                (FollowersNodeFreezes, Ready) => 2 * (BACKFILL + RESTORE),
                (_, Ready) => 2 * BACKFILL,
                _ => RESTORE,
            };
            assert!(scene.longest_gap < limit, "seed {seed}, {fault:?} in {phase:?}: {:?}", scene.longest_gap);
        }
    }
}

#[test]
fn a_version_that_fails_or_is_called_off_leaves_the_running_attempt_alone() {
    let mut scene = Scene::new(0, &version(1));
    scene.submit(&version(BROKEN));
    scene.run_until(|scene| scene.pipeline().spec.unwrap().spec.rollback.is_some());
    scene.submit(&version(2));
    scene.run_until_phase(FollowerPhase::Backfilling);
    scene.submit(&version(1));
    let end = scene.world.now + BACKFILL;
    scene.run_until(|scene| scene.world.now > end);
    assert_eq!(scene.world.trouble(&scene.log.state()), None);
    assert_eq!((scene.pipeline().attempts.len(), scene.longest_gap), (1, Duration::ZERO));
}

#[test]
fn retries_never_turn_a_return_back_into_the_later_version() {
    let mut scene = Scene::new(0, &version(2));
    scene.run_until_version(2);
    for (previous, is_rolled_back) in [(1, true), (3, false)] {
        let mut known = scene.pipeline();
        let mut attempt = known.attempts.pop_back().unwrap();
        let end = Ended {
            how: Outcome::Failed,
            error: Some(Problem::of(&Error::unavailable("the disk is full"))),
            checkpoint: attempt.checkpoint,
            restart: true,
            pause_ms: 0,
            restarts: Restarts::default(),
            is_undone: false,
        };
        attempt.end = Some((0, 0, end));
        known.attempts = vec![attempt; 3].into();
        let upgrade = Upgrade { savepoint: true, previous: Some(version(previous).deployment()) };
        known.spec.as_mut().unwrap().spec.upgrade = Some(upgrade);
        assert_eq!(known.rollback().is_some(), is_rolled_back, "after version {previous}");
    }
}

#[test]
fn an_obstacle_leads_to_a_restart() {
    let mut scene = Scene::new(0, &version(1));
    scene.submit(&version(OBSTRUCTED));
    scene.run_until_version(OBSTRUCTED);
    assert_eq!(scene.pipeline().attempts[0].restart.as_ref().unwrap().1, "the results differ");
}

#[test]
fn a_standby_takes_over_and_is_replaced() {
    let mut scene = Scene::new(0, &Spec { standby: true, ..version(1) });
    scene.inject(Fault::FollowerDies);
    scene.run_until(|scene| scene.pipeline().followers.len() == 2);
    for (attempt, fault) in (2..).zip([Some(Fault::PrimarysNodeDies), None, Some(Fault::PrimarysNodeFreezes)]) {
        scene.run_until_phase(FollowerPhase::Ready);
        let standby = scene.pipeline().followers.back().unwrap().number();
        match fault {
            Some(fault) => scene.inject(fault),
            None => scene.drain_primary(),
        }
        scene.run_until(|scene| scene.world.writer(&pipeline(0)).is_some_and(|it| it.attempt == attempt));
        assert_eq!(scene.pipeline().last().unwrap().follower, Some(standby), "{fault:?}");
    }
}
