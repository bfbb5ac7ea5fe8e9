//! Rows that a checkpoint has only once, in the state of the table or the aggregate that emitted them.

use super::keyed_sinks::store_of;
use super::{World, rows_of_view, view, wait_for_rows, with};
use crate::support::landing::newest_manifest;
use crate::support::pipeline::for_seeds;
use highwater_checkpoint::manifest::Manifest;
use highwater_runtime::StartOptions;
use rand::RngExt;

const USERS: &str = "SELECT age, team FROM users";
const SPILL: &str = "SET 'state_memory' = '0 B';";

fn manifest(world: &World) -> Manifest {
    newest_manifest(&store_of(world)).unwrap()
}

/// The bytes that a restore reads of the rows that the inputs of collections have stored themselves.
fn kept_bytes(world: &World) -> u64 {
    let manifest = manifest(world);
    let sections = manifest.state_objects().flat_map(|object| {
        let is_hidden = |step: &str| manifest.spilled.iter().any(|spilled| spilled.hides(object, step));
        Vec::from_iter(object.sections.iter().filter(|section| !is_hidden(&section.step)))
    });
    let is_kept = |name: &str| {
        manifest.steps.iter().any(|state| state.name == name && state.descriptor.kind == "collection_input")
    };
    sections.filter(|section| is_kept(&section.step)).map(|section| section.bytes).sum()
}

/// Runs a view of `query` over the changes of `users`, until it has the `expected` rows.
fn check_view(
    world: &mut World,
    query: &str,
    options: StartOptions,
    users: &[(i64, Option<(i64, i64)>)],
    expected: &str,
) {
    world.change_users(users);
    let expected = world.fresh(expected);
    let run = world.start(&view("v", query), options);
    wait_for_rows(&run, "source users", users.len());
    run.wait_until(&format!("{expected:?} in {query}"), || rows_of_view(&run, "v") == expected);
    run.stop();
}

#[test]
fn columns_of_tables_and_aggregates_are_stored_once_and_restored_on_any_number_of_workers() {
    let queries = [
        USERS,
        "SELECT count(*) AS n, team FROM users GROUP BY CAST(age % 2 AS STRING), team",
        "SELECT u.id, t.spent FROM users u LEFT JOIN totals t ON u.age = t.user_id",
        "SELECT max(amount) AS most, min(id) AS first FROM events GROUP BY nullif(user_id, 1)",
    ];
    for_seeds(1, |rng| {
        let mut world = World::new();
        world.maintenance.deltas_min = rng.random_range(1..6);
        world.maintenance.merge_every = 2;
        let statements: String = (0..).zip(queries).map(|(n, query)| view(&format!("v{n}"), query)).collect();
        for settings in ["", "", SPILL, SPILL, ""] {
            world.workers = rng.random_range(1..4);
            world.settings = settings.into();
            let mut user = |_| {
                let row = rng.random_bool(0.6).then(|| (rng.random_range(0..9), rng.random_range(0..9)));
                (rng.random_range(0..24), row)
            };
            world.change_users(&Vec::from_iter((0..20).map(&mut user)));
            let events = Vec::from_iter((0..6).map(|_| (rng.random_range(0..9), rng.random_range(0..99))));
            let run = world.run(&statements, StartOptions::default(), &events);
            wait_for_rows(&run, "source users", 20);
            for (n, query) in (0..).zip(queries) {
                let expected = world.fresh(query);
                run.wait_until(query, || rows_of_view(&run, &format!("v{n}")) == expected);
            }
            run.stop();
            assert_eq!(kept_bytes(&world), 0, "{:#?}", manifest(&world).steps);
            assert!(manifest(&world).steps.iter().any(|state| state.projection.is_some()));
        }
    });
}

#[test]
fn a_view_that_keeps_the_rows_of_its_old_query_stores_them_from_then_on() {
    for settings in ["", SPILL] {
        let mut world = World::new();
        world.settings = settings.into();
        check_view(&mut world, USERS, StartOptions::default(), &[(1, Some((1, 2))), (2, Some((1, 6)))], USERS);
        let adults = format!("{USERS} WHERE age > 4");
        for id in [3, 4] {
            check_view(&mut world, &adults, with(|options| options.from_now = true), &[(id, Some((2, 7)))], USERS);
            assert!(kept_bytes(&world) > 0);
            assert!(manifest(&world).steps.iter().all(|state| state.projection.is_none()));
        }
        check_view(&mut world, USERS, with(|options| options.recompute = true), &[(1, None)], USERS);
        assert_eq!(kept_bytes(&world), 0);
    }
}

#[test]
fn stored_rows_are_dropped_once_they_are_a_projection_and_do_not_come_back() {
    // with this setting, the state of a sum is wider than its result
    let wide_sums = "SET 'expression_errors' = 'null';";
    let query = "SELECT * FROM totals";
    for memory in ["", SPILL] {
        let mut world = World::new();
        for (user, sums) in (1..).zip([wide_sums, "", "", wide_sums, wide_sums]) {
            world.workers = 1 + user as usize % 3;
            world.settings = format!("{memory}{sums}");
            world.happen(&[(0, 1), (user, 5)]);
            check_view(&mut world, query, StartOptions::default(), &[], query);
            assert_eq!(kept_bytes(&world) == 0, sums.is_empty(), "run {user} with {}", world.settings);
        }
    }
}
