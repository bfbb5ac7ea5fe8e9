//! Nodes that join and return while nothing else goes wrong.

use super::{FAULTS, MACHINES, REBALANCE_AFTER, World, pipeline};
use highwater_server::cluster::record::{Deployment, Event, Spec};
use highwater_server::cluster::transitions::TRANSITION_TIMEOUT;
use highwater_testkit::depth;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

impl World {
    /// A world without faults, in which the first machine runs pipelines with these numbers of processes.
    fn on_one_node(seed: u64, processes: &[u16]) -> World {
        let mut world = World { now: FAULTS, upgrades: false, off: (1..MACHINES).collect(), ..World::new(seed) };
        world.tick();
        let machine = &mut world.machines[0];
        for (number, &processes) in processes.iter().enumerate() {
            let spec = Spec::running(Deployment { version: 1, workers: 1, processes });
            let event = Event::SetSpec { pipeline: pipeline(number), spec, request: None };
            machine.server.as_mut().unwrap().append(machine.clock, |_| Some(event.clone()));
        }
        world.tick();
        world
    }

    pub(super) fn run_for(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.tick();
        }
    }

    /// The number of pipelines on each machine that is on.
    fn pipelines_by_node(&self) -> Vec<usize> {
        self.machines.iter().filter_map(|machine| Some(machine.server.as_ref()?.processes.len())).collect()
    }
}

#[test]
fn work_spreads_over_nodes_that_join_or_return() {
    for seed in 0..depth(4, 100) {
        println!("seed {seed}");
        let mut world = World::on_one_node(seed, &[1, 1, 3, 1, 1, 1, 1]);
        world.off = (3..MACHINES).collect();
        world.run_for(REBALANCE_AFTER / 2);
        assert_eq!(world.pipelines_by_node(), [7, 0, 0]);
        world.run_for(MINUTE);
        assert_eq!((world.pipelines_by_node(), world.moves.len()), (vec![3, 3, 3], 5));
        world.assert_single_moves(FAULTS);

        let machine = seed as usize % 3;
        if seed.is_multiple_of(2) {
            world.machines[machine].server = None;
        }
        world.off.insert(machine);
        world.run_for(MINUTE / 2);
        world.off.remove(&machine);
        let moves = world.moves.len();
        let start = world.now;
        world.run_for(MINUTE);
        assert!(world.moves.len() > moves);
        assert_eq!(world.pipelines_by_node(), [3, 3, 3]);
        world.assert_single_moves(start);
    }
}

#[test]
fn a_node_that_keeps_failing_stops_getting_pipelines() {
    let mut world = World::on_one_node(0, &[1, 1]);
    for _ in 0..8 {
        world.off.remove(&1);
        world.run_for(3 * REBALANCE_AFTER);
        world.off.insert(1);
        world.run_for(2 * REBALANCE_AFTER);
    }
    // the delay doubles from the second loss on
    assert!((2..=4).contains(&world.moves.len()), "{:?}", world.moves);
}

#[test]
fn an_upgraded_node_attracts_no_pipelines_from_older_ones() {
    let mut world = World { upgrades: true, runs: 100, ..World::on_one_node(0, &[1, 1]) };
    world.off.remove(&1);
    world.run_for(MINUTE);
    assert_eq!(world.pipelines_by_node(), [2, 0]);
}

#[test]
fn a_restore_that_never_ends_delays_moves_only_until_the_timeout() {
    let mut world = World { stuck: Some(pipeline(0)), ..World::on_one_node(0, &[1, 1]) };
    world.off.remove(&1);
    world.run_for(TRANSITION_TIMEOUT / 2);
    assert_eq!(world.pipelines_by_node(), [2, 0]);
    world.run_for(TRANSITION_TIMEOUT);
    assert_eq!(world.pipelines_by_node(), [1, 1]);
}
