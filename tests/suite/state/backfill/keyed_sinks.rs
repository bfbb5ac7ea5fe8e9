//! Edits of the query before a keyed sink. It has to lose exactly the keys that only the old query wrote.

use super::{World, keyed, view, wait_for_rows, with};
use crate::support::landing::{Run, newest_manifest};
use crate::support::pipeline::for_seeds;
use highwater_checkpoint::log::{Log, Record};
use highwater_checkpoint::manifest::{Manifest, ManifestRef};
use highwater_checkpoint::store::Store;
use highwater_runtime::StartOptions;
use rand::RngExt;
use rand::seq::SliceRandom;
use std::collections::BTreeSet;

type User = (i64, Option<(i64, i64)>);

const COPY: &str = "SELECT id, age FROM users";
const ADULTS: &str = "SELECT id, age FROM users WHERE age > 4";
const MINORS: &str = "SELECT id, age FROM users WHERE age <= 4";
const TEAMS: &str = "SELECT team, sum(age) FROM users GROUP BY team";
const USERS: [User; 4] = [(1, Some((1, 2))), (2, Some((1, 6))), (3, Some((7, 8))), (4, Some((8, 3)))];

fn recompute() -> StartOptions {
    with(|options| (options.recompute, options.drop_state) = (true, true))
}

fn refill(table: &str) -> StartOptions {
    StartOptions { refill: [table.to_owned()].into(), ..StartOptions::default() }
}

fn start(world: &mut World, statements: &str, options: StartOptions) -> Run {
    world.start(&format!("{} {statements}", view("everyone", "SELECT id, team, age FROM users")), options)
}

/// Runs `statements` until they have read the changes of `users`.
fn run(world: &mut World, statements: &str, options: StartOptions, users: &[User]) {
    world.change_users(users);
    let run = start(world, statements, options);
    wait_for_rows(&run, "source users", users.len());
    run.stop();
}

/// Runs `query` into table `t`, and checks its rows and the deletions that it got.
#[track_caller]
fn check_correction(world: &mut World, query: &str) {
    let table = world.tables.entry("t".into()).or_default().clone();
    let keys = || table.rows.lock().unwrap().keys().cloned().collect::<BTreeSet<_>>();
    let before = keys();
    table.deletions.lock().unwrap().clear();
    run(world, &into_t(query), recompute(), &[]);
    assert_eq!(table.rows(), world.fresh(query), "{query}");
    let mut deletions = table.deletions.lock().unwrap().clone();
    deletions.sort();
    assert_eq!(deletions, Vec::from_iter(&before - &keys()), "{query}");
}

fn into_t(query: &str) -> String {
    keyed("t", query)
}

pub(super) fn store_of(world: &World) -> Store {
    Store::existing(&world.folder.path().join("store").display().to_string(), "pipeline").unwrap()
}

/// The number of entries that the newest checkpoint has in the key log of its only sink; none if that has no log.
fn logged_entries(world: &World) -> Option<u64> {
    let manifest = newest_manifest(&store_of(world)).unwrap();
    let log = manifest.sink_keys.values().find(|keys| keys.is_log)?;
    let sections = manifest.state.iter().flat_map(|object| &object.sections);
    Some(sections.filter(|section| section.step == log.state).map(|section| section.rows).sum())
}

#[test]
fn any_edit_deletes_exactly_the_keys_that_only_the_old_query_wrote() {
    for_seeds(2, |rng| {
        let mut queries = [
            COPY,
            ADULTS,
            TEAMS,
            "SELECT team, sum(age) FROM users GROUP BY team HAVING count(*) > 1",
            "SELECT age, max(id) FROM users GROUP BY age",
            "SELECT id + team, count(*) FROM users GROUP BY 1",
            "SELECT a.id, b.age FROM users a JOIN users b ON b.id = a.team",
            "SELECT id, age FROM (SELECT id, age, row_number() OVER (ORDER BY age, id) AS n FROM users) WHERE n <= 3",
        ];
        queries.shuffle(rng);
        let mut world = World::new();
        for query in queries {
            world.workers = rng.random_range(1..4);
            world.maintenance.part_bytes = if rng.random() { 1 } else { 1 << 20 };
            world.maintenance.deltas_min = rng.random_range(1..20);
            world.maintenance.merge_every = 2;
            world.settings = if rng.random() { "SET 'state_memory' = '0 B';".into() } else { String::new() };
            check_correction(&mut world, query);
            let mut user = || {
                let row = rng.random_bool(0.7).then(|| (rng.random_range(0..9), rng.random_range(0..9)));
                (rng.random_range(0..16), row)
            };
            run(&mut world, &into_t(query), StartOptions::default(), &Vec::from_iter((0..12).map(|_| user())));
        }
    });
}

#[test]
fn a_copy_and_a_group_by_need_no_log() {
    for query in [COPY, TEAMS] {
        let mut world = World::new();
        run(&mut world, &into_t(query), StartOptions::default(), &USERS);
        run(&mut world, &into_t(query), StartOptions::default(), &[(4, None)]);
        assert_eq!(logged_entries(&world), None, "{query}");
        check_correction(&mut world, ADULTS);
    }
}

#[test]
fn there_is_no_log_behind_state_that_is_forgotten() {
    let mut world = World::new();
    world.settings = "SET 'table.exec.state.ttl' = '1 h';".into();
    let statements = into_t("SELECT user_id, count(*) FROM events GROUP BY user_id HAVING count(*) < 5");
    world.run(&statements, StartOptions::default(), &[(1, 1)]).stop();
    assert!(newest_manifest(&store_of(&world)).unwrap().sink_keys.is_empty());
}

#[test]
fn updates_add_nothing_to_a_log_and_folds_remove_its_deleted_keys() {
    let mut world = World::new();
    world.workers = 1;
    run(&mut world, &into_t(ADULTS), StartOptions::default(), &USERS);
    run(&mut world, &into_t(ADULTS), StartOptions::default(), &[(2, Some((1, 7)))]);
    assert_eq!(logged_entries(&world), Some(2));

    let running = start(&mut world, &into_t(ADULTS), StartOptions::default());
    let mut entries = logged_entries(&world);
    for id in 10.. {
        world.change_users(&[(id - 1, None), (id, Some((1, 9)))]);
        running.wait_until("a checkpoint of the change", || logged_entries(&world) != entries);
        let before = std::mem::replace(&mut entries, logged_entries(&world));
        if entries < before {
            wait_for_rows(&running, "source users", 2 * (id as usize - 9));
            break;
        }
        assert!(id < 1000, "the log is never folded");
    }
    running.stop();
    check_correction(&mut world, MINORS);
}

#[test]
fn entries_beyond_the_memory_are_written_as_parts_of_the_next_checkpoint() {
    let mut world = World::new();
    world.maintenance.part_bytes = 1;
    world.maintenance.deltas_min = 1000;
    run(&mut world, &into_t(ADULTS), StartOptions::default(), &USERS);
    run(&mut world, &into_t(ADULTS), StartOptions::default(), &[(2, None)]);
    assert!(newest_manifest(&store_of(&world)).unwrap().state.iter().any(|object| object.path.contains("/keys-")));
    check_correction(&mut world, MINORS);
}

#[test]
fn an_outdated_sink_can_be_corrected_later() {
    for query in [ADULTS, TEAMS] {
        let mut world = World::new();
        run(&mut world, &into_t(query), StartOptions::default(), &USERS);
        let from_now = || with(|options| (options.from_now, options.drop_state) = (true, true));
        // the update of a row that the sink never got adds its key
        run(&mut world, &into_t(MINORS), from_now(), &[(4, Some((8, 1))), (5, Some((1, 1))), (1, None)]);
        run(&mut world, &into_t(MINORS), from_now(), &[(5, None), (6, Some((1, 1)))]);
        assert_ne!(world.tables["t"].rows(), world.fresh(MINORS));
        check_correction(&mut world, "SELECT id, age FROM users WHERE age = 6");
    }
}

#[test]
fn a_checkpoint_without_a_log_gets_one_from_state_and_the_sink_is_not_written() {
    for query in [ADULTS, "SELECT a.id, b.age FROM users a JOIN users b ON b.id = a.team"] {
        let mut world = World::new();
        run(&mut world, &into_t(query), StartOptions::default(), &USERS);
        // a node of 0.3.0 leaves the entries in their objects, but does not name them in its manifests
        let store = store_of(&world);
        let old = newest_manifest(&store).unwrap();
        let mut log = Log::read(&store).unwrap();
        let generation = log.start(old.workers, &old.fingerprint, "0.3.0").unwrap();
        let epoch = old.epoch + 1;
        let ManifestRef { path: manifest, blake3, bytes } =
            Manifest { generation, epoch, sink_keys: Default::default(), ..old }.write(&store).unwrap();
        let bindings = Vec::new();
        let record =
            Record::Checkpoint { generation, epoch, manifest, blake3, bytes, ended: false, stopped: true, bindings };
        log.append(generation, record).unwrap();

        let table = world.tables.remove("t").unwrap();
        run(&mut world, &into_t(query), StartOptions::default(), &[]);
        assert_eq!(world.tables.insert("t".into(), table).unwrap().rows(), [""; 0]);
        assert_eq!(logged_entries(&world), Some(2));
        check_correction(&mut world, MINORS);
    }
}

#[test]
fn former_keys_are_found_after_their_type_is_widened() {
    let mut world = World::new();
    run(&mut world, &into_t(ADULTS).replace("k BIGINT", "k INT"), StartOptions::default(), &USERS);
    check_correction(&mut world, "SELECT id, age FROM users WHERE age < 7");
}

#[test]
fn a_changed_primary_key_is_named_and_the_advice_fills_the_table() {
    let mut world = World::new();
    run(&mut world, &into_t(ADULTS), StartOptions::default(), &USERS);
    let by_both = |name: &str| keyed(name, MINORS).replace("KEY (k)", "KEY (k, v)");
    let error = start(&mut world, &by_both("t"), recompute()).error();
    assert!(error.to_string().contains("PRIMARY KEY has changed from (k) to (k, v)"), "{error}");
    assert!(error.advice().unwrap().contains("empty its target and pass --refill t"));
    world.tables.remove("t");
    run(&mut world, &by_both("t"), refill("t"), &[]);
    assert_eq!(world.tables["t"].rows(), world.fresh(MINORS));
}

#[test]
fn a_refill_writes_all_rows_into_a_target_that_cannot_be_replaced() {
    let mut world = World::new();
    run(&mut world, &into_t(TEAMS), StartOptions::default(), &USERS);
    world.tables["t"].rows.lock().unwrap().clear();
    let error = start(&mut world, &into_t(TEAMS), refill("everyone")).error();
    assert!(error.to_string().contains("\"everyone\" cannot be refilled"), "{error}");
    run(&mut world, &into_t(TEAMS), refill("t"), &[]);
    assert_eq!(world.tables["t"].rows(), world.fresh(TEAMS));
}

/// The key of the sink is not known to be unique, so the source gives positions to both queries.
#[test]
fn an_added_aggregate_is_backfilled_although_a_sink_needs_the_arrival_order() {
    let statements = |added: &str| {
        let rollup = format!("SELECT coalesce(user_id, -1), sum(amount) {added} FROM events GROUP BY ROLLUP (user_id)");
        let maxima = format!("SELECT user_id, max(amount) {added} FROM events GROUP BY user_id");
        format!("{}{}", keyed("totals_of_sets", &rollup), keyed("tops", &maxima))
    };
    let mut world = World::new();
    world.run(&statements(""), StartOptions::default(), &[(1, 100), (1, 50), (2, 70)]).stop();
    world.run(&statements("+ count(*)"), StartOptions::default(), &[(2, 10)]).stop();
    assert_eq!(world.tables["totals_of_sets"].rows(), ["-1 234", "1 152", "2 82"]);
    assert_eq!(world.tables["tops"].rows(), ["1 102", "2 72"]);
}
