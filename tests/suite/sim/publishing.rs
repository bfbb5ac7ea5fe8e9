//! Rules of publishing that must hold for shards, groups and lakes alike.

use super::database::Database;
use super::lake::Lake;
use super::target::{self, Target};
use super::world::{Swarm, World};
use super::{CALM_STEPS, Definition, Generation};
use crate::support::pipeline::Table;
use crate::support::queries::text;
use highwater_checkpoint::log::Log;
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::sync::Arc;

/// With this size a lake completes no file and makes no commit before the end.
const HUGE_FILES: usize = 3_000_000;

/// A pipeline that copies its input with a checkpoint after each row, so that it runs for many of them.
fn copying(target: &Arc<dyn Target>, rng: &mut StdRng) -> Definition {
    let mut definition = Definition::random(rng, target);
    let table =
        std::iter::repeat_with(|| Table::random(rng)).find(|table| table.splits.iter().any(|rows| rows.len() > 100));
    let table = Table { tick: 1, ..table.expect("the search has no end") };
    let sql = format!("SET 'checkpoint_store' = 'memory'; SET 'checkpoint_interval' = '1 epochs'; {}", text(&table, 0));
    definition.plan = super::plan_for(&sql, &table, target, false);
    definition.plan.settings.inflight_epochs = 1;
    definition.single = false;
    definition.records_max = HUGE_FILES;
    definition
}

/// Moves `run` until `is_done` holds.
fn run_until(run: &mut Generation, target: &Arc<dyn Target>, rng: &mut StdRng, is_done: impl Fn(&Generation) -> bool) {
    for _ in 0..CALM_STEPS {
        if is_done(run) {
            return;
        }
        assert!(run.end().is_none(), "the run has ended too early: {:?}", run.end());
        target.world().tick(rng);
        target.tick(rng);
        run.step(rng);
    }
    panic!("the run does not get there:\n{}", target.world().trace(|trace| trace.text()));
}

fn has_checkpoints(world: &World, count: usize) -> bool {
    Log::read(world.store()).unwrap().checkpoints().count() >= count
}

#[test]
fn a_run_has_not_worked_before_its_target_has_taken_a_checkpoint() {
    for kind in 0..3 {
        let rng = &mut StdRng::seed_from_u64(3);
        // Every request to the target is lost until the world calms down.
        let world = World::new(Swarm { target: 1.0, ..Swarm::default() });
        let target = target::of_seed(kind, &world, rng);
        let mut run = copying(&target, rng).start(&target, 1, 2, rng);
        run_until(&mut run, &target, rng, |_| has_checkpoints(&world, 2));
        assert!(!run.sim.control().has_worked(), "kind {kind}");

        world.calm_down();
        run_until(&mut run, &target, rng, |run| run.sim.control().has_worked());
    }
}

#[test]
fn a_lake_has_worked_before_a_commit_that_is_not_due() {
    let rng = &mut StdRng::seed_from_u64(3);
    let target: Arc<dyn Target> = Lake::new(&World::new(Swarm::default()));
    let mut run = copying(&target, rng).start(&target, 1, 2, rng);
    run_until(&mut run, &target, rng, |run| run.sim.control().has_worked());
    assert_eq!(target.published(), [""; 0]);
}

#[test]
fn leftovers_are_not_dropped_for_a_marker_that_is_ahead_of_the_store() {
    let rng = &mut StdRng::seed_from_u64(3);
    let lake = Lake::new(&World::new(Swarm { target: 1.0, ..Swarm::default() }));
    let database = Database::new(&World::new(Swarm { target: 1.0, ..Swarm::default() }));
    let targets: [(_, Arc<dyn Target>); 2] = [(Arc::clone(&lake.tables), lake), (Arc::clone(&database.0), database)];
    for (tables, target) in targets {
        let definition = copying(&target, rng);
        let mut first = definition.start(&target, 1, 2, rng);
        run_until(&mut first, &target, rng, |_| has_checkpoints(target.world(), 2));
        first.kill();

        // With one worker, only the publication of the leftovers looks at the second shard.
        tables.set_marker(1, 1_000_000);
        target.world().calm_down();
        let mut second = definition.start(&target, 2, 1, rng);
        run_until(&mut second, &target, rng, |run| run.end().is_some());
        let error = second.end().unwrap().expect_err("the start is refused");
        assert!(error.to_string().contains("checkpoint 1000000 is already published"), "{error}");
    }
}

#[test]
fn a_marker_of_a_lost_future_is_refused_even_after_the_checkpoints_have_passed_it() {
    let rng = &mut StdRng::seed_from_u64(3);
    let lake = Lake::new(&World::new(Swarm { target: 1.0, ..Swarm::default() }));
    let database = Database::new(&World::new(Swarm { target: 1.0, ..Swarm::default() }));
    let targets: [(_, Arc<dyn Target>); 2] = [(Arc::clone(&lake.tables), lake), (Arc::clone(&database.0), database)];
    for (tables, target) in targets {
        let definition = copying(&target, rng);
        let last_epoch = || Log::read(target.world().store()).unwrap().last_epoch();
        let mut first = definition.start(&target, 1, 2, rng);
        run_until(&mut first, &target, rng, |_| last_epoch().is_some());
        first.kill();

        // The second run never reaches the target.
        let marker = last_epoch().unwrap() + 3;
        tables.set_marker(0, marker);
        let mut second = definition.start(&target, 2, 2, rng);
        run_until(&mut second, &target, rng, |_| last_epoch() > Some(marker));
        second.kill();

        target.world().calm_down();
        for life in [3, 4] {
            let mut next = definition.start(&target, life, 2, rng);
            run_until(&mut next, &target, rng, |run| run.end().is_some());
            let error = next.end().unwrap().expect_err("the marker is refused");
            assert!(error.to_string().contains(&format!("checkpoint {marker} is already published")), "{error}");
        }
    }
}
