//! Changes that a follower brings while the former definition goes on reading and writing.

use super::{COPY, KeyedTable, Output, TOTALS, World, change, keyed, rows_of_view, view, with};
use crate::support::landing::{Run, net_rows};
use crate::support::pipeline::{for_seeds, random_state_memory};
use arrow::array::RecordBatch;
use arrow::datatypes::{Schema, SchemaRef};
use highwater::connector::{Context, Publisher, Shard, ShardName, Stager, Staging};
use highwater::error::{Error, ErrorKind, Result};
use highwater_checkpoint::feed::FollowerId;
use highwater_checkpoint::log::Order;
use highwater_checkpoint::store::Store;
use highwater_runtime::StartOptions;
use highwater_runtime::handover::Progress;
use rand::RngExt;
use rand::rngs::StdRng;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

impl Staging for KeyedTable {
    fn how(&self) -> &'static str {
        "by key"
    }

    fn repeats(&self) -> bool {
        true
    }

    fn records(&self) -> SchemaRef {
        Arc::new(Schema::empty())
    }

    fn stager(&self, _: usize, _: usize, _: &Context) -> Result<Box<dyn Stager>> {
        Ok(Box::new(self.clone()))
    }

    fn publisher(&self, _: &ShardName, _: &Context) -> Result<Box<dyn Publisher>> {
        Ok(Box::new(TablePublisher(self.clone(), None)))
    }
}

impl Stager for KeyedTable {
    fn stage(&mut self, rows: RecordBatch) -> Result<RecordBatch> {
        Ok(rows)
    }
}

struct TablePublisher(KeyedTable, Option<u64>);

impl Publisher for TablePublisher {
    fn published(&self) -> Option<u64> {
        self.1
    }

    fn publish(&mut self, epoch: u64, records: &mut dyn Iterator<Item = Result<RecordBatch>>) -> Result<()> {
        for batch in records {
            self.0.write(batch?)?;
        }
        self.1 = Some(epoch);
        Ok(())
    }
}

fn staged_world() -> World {
    World { stages_tables: true, ..World::new() }
}

/// Starts `statements` as follower `number` of `primary`, and waits until it is ready or has failed.
fn follow(world: &mut World, primary: &Run, number: u64, statements: &str, options: StartOptions) -> Run {
    primary.running.control().handover().admit(Some(number));
    let follower = world.start_as(Some(number), statements, options);
    wait_for(&follower, Progress::Ready);
    follower
}

fn wait_for(run: &Run, progress: Progress) {
    let control = run.running.control();
    run.wait_until(&progress.to_string(), || control.handover().progress() == Some(progress) || control.failed());
}

fn promote(follower: &Run) {
    follower.running.control().handover().promote(Order::default());
    wait_for(follower, Progress::Live);
}

fn wait_for_copies(world: &World, run: &Run) {
    run.wait_until("all events", || net_rows(&world.log.batches()).len() as i64 >= world.events);
}

/// Adds events and changes of users, and waits until `run` has read them.
fn feed(world: &mut World, run: &Run, rng: &mut StdRng) {
    let mut user =
        || (rng.random_range(0..8), rng.random_bool(0.8).then(|| (rng.random_range(0..3), rng.random_range(0..9))));
    let last = 100 + world.events;
    world.change_users(&[user(), user(), user(), (last, Some((0, 1)))]);
    world.happen(&Vec::from_iter(
        (0..rng.random_range(1..12)).map(|_| (rng.random_range(0..8), rng.random_range(0..12))),
    ));
    wait_for_copies(world, run);
    run.wait_until("all users", || rows_of_view(run, "ids").contains(&last.to_string()));
}

#[test]
fn after_any_changes_that_followers_bring_views_and_tables_equal_those_of_a_fresh_run() {
    for_seeds(4, |rng| {
        let mut world = staged_world();
        let mut outputs = Vec::new();
        let mut names = (0..).map(|number| format!("t{number}"));
        let options = || with(|options| (options.drop_state, options.recompute) = (true, true));
        let statements = |outputs: &[Output]| {
            let outputs: String = outputs.iter().map(Output::statement).collect();
            format!("{COPY} {} {outputs}", view("ids", "SELECT id FROM users"))
        };
        let mut primary = world.start(&statements(&outputs), options());
        for number in 1..rng.random_range(3..7) {
            feed(&mut world, &primary, rng);
            let mut changed = outputs.clone();
            change(&mut changed, &mut names, rng);
            world.settings =
                random_state_memory(rng).map_or(String::new(), |bytes| format!("SET 'state_memory' = '{bytes} B';"));
            world.workers = rng.random_range(1..4);
            let follower = follow(&mut world, &primary, number, &statements(&changed), options());
            if let Some(error) = follower.running.control().error() {
                println!("no handover: {error}");
                assert!(
                    ["cannot be corrected", "is not written again", "former query"]
                        .iter()
                        .any(|text| error.to_string().contains(text)),
                    "{error}"
                );
                continue;
            }
            feed(&mut world, &primary, rng);
            feed(&mut world, &primary, rng);
            primary.stop();
            promote(&follower);
            (primary, outputs) = (follower, changed);
        }
        feed(&mut world, &primary, rng);
        // A restart shows that the followers have stored their state.
        primary.stop();
        let run = world.start(&statements(&outputs), StartOptions::default());
        run.running.control().drain();
        run.wait_until("the end", || run.running.finished());
        for output in &outputs {
            let rows =
                if output.is_view { rows_of_view(&run, &output.name) } else { world.tables[&output.name].rows() };
            assert_eq!(rows, output.expected(&world), "{} of\n{}", output.name, statements(&outputs));
        }
        run.finish();
        assert_eq!(net_rows(&world.log.batches()), world.fresh("SELECT id, amount FROM events"));
    });
}

#[test]
fn a_corrected_table_loses_the_keys_that_the_primary_writes_during_the_handover() {
    let above = |least: i64| {
        keyed("t", &format!("SELECT user_id, count(*) FROM events WHERE amount > {least} GROUP BY user_id"))
    };
    let mut world = staged_world();
    let primary = world.run(&above(0), StartOptions::default(), &[(1, 1), (2, 9)]);
    let changed = above(5) + &keyed("t_new", TOTALS);
    let follower = follow(&mut world, &primary, 1, &changed, with(|options| options.recompute = true));
    world.happen(&[(3, 1), (2, 1), (4, 9)]);
    primary.wait_until("the old query's rows", || world.tables["t"].rows() == ["1 1", "2 2", "3 1", "4 1"]);
    primary.stop();
    assert!(world.tables["t_new"].rows().is_empty(), "a follower writes nothing");
    promote(&follower);
    follower.stop();
    assert_eq!(world.tables["t"].rows(), ["2 1", "4 1"]);
    assert_eq!(world.tables["t_new"].rows(), ["1 1", "2 10", "3 1", "4 9"]);
}

#[test]
fn followers_take_over_steps_with_two_phases_on_any_number_of_workers() {
    let queries = [
        ("t_leaders", "SELECT user_id, spent FROM totals WHERE spent % 5 > 0 ORDER BY spent DESC, user_id LIMIT 3"),
        (
            "t_distinct",
            "SELECT min(id), count(DISTINCT amount) FROM tumble(events, ts, INTERVAL '12' SECOND) GROUP BY window_start, window_end",
        ),
        (
            "t_joined",
            "SELECT /*+ BROADCAST(b) */ a.id, b.amount FROM events a
             ASOF JOIN events b MATCH_CONDITION (a.ts > b.ts) ON a.user_id = b.user_id",
        ),
    ];
    let tables: String = queries.iter().map(|(table, query)| keyed(table, query)).collect();
    let statements = format!("{COPY} {} {tables}", view("ids", "SELECT id FROM users"));
    for_seeds(1, |rng| {
        let mut world = World { settings: "SET 'state_memory' = '1 GiB';".into(), ..staged_world() };
        let mut primary = world.start(&statements, StartOptions::default());
        for (number, workers) in (1..).zip([1, 3, 2]) {
            feed(&mut world, &primary, rng);
            world.workers = workers;
            let follower = follow(&mut world, &primary, number, &statements, StartOptions::default());
            feed(&mut world, &primary, rng);
            feed(&mut world, &primary, rng);
            primary.stop();
            promote(&follower);
            assert!(follower.running.control().error().is_none(), "{:?}", follower.running.control().error());
            primary = follower;
        }
        feed(&mut world, &primary, rng);
        primary.drain();
        for (table, query) in queries {
            assert_eq!(world.tables[table].rows(), world.fresh(query), "{query}");
        }
    });
}

#[test]
fn a_follower_whose_results_differ_gives_up() {
    let lottery = keyed(
        "t",
        "SELECT user_id, sum(n) FROM (SELECT user_id, CAST(random() * 1e15 AS BIGINT) AS n FROM events) GROUP BY user_id",
    );
    let mut world = staged_world();
    let primary = world.run(&lottery, StartOptions::default(), &[(1, 1)]);
    let follower = follow(&mut world, &primary, 1, &lottery, StartOptions::default());
    world.happen(&[(2, 1)]);
    let error = follower.error();
    assert!(error.kind() == ErrorKind::Fenced && error.to_string().contains("gives other results"), "{error}");
    primary.stop();
    assert_eq!(world.tables["t"].rows().len(), 2);
}

#[test]
fn aggregates_in_another_order_need_no_restart() {
    let version = |calls: &str| {
        let groups = format!("SELECT user_id, {calls} FROM events GROUP BY user_id");
        keyed("t", &format!("SELECT user_id, 100 * n + spent FROM ({groups})"))
    };
    let swapped = version("sum(amount) AS spent, count(*) AS n");
    let mut world = staged_world();
    let primary =
        world.run(&version("count(*) AS n, sum(amount) AS spent"), StartOptions::default(), &[(1, 5), (2, 7)]);
    let follower = follow(&mut world, &primary, 1, &swapped, StartOptions::default());
    world.happen(&[(1, 3)]);
    primary.wait_until("the new row", || world.tables["t"].rows() == ["1 208", "2 107"]);
    primary.stop();
    promote(&follower);
    follower.stop();
    world.run(&swapped, StartOptions::default(), &[(1, 1), (2, 2)]).stop();
    assert_eq!(world.tables["t"].rows(), ["1 309", "2 209"]);
}

#[test]
fn an_edited_step_that_keeps_its_state_needs_a_restart() {
    let distinct =
        |least: i64| format!("INSERT INTO log SELECT DISTINCT user_id, 0 FROM events WHERE amount > {least};");
    let mut world = staged_world();
    let primary = world.run(&distinct(5), StartOptions::default(), &[(1, 9)]);
    let error = follow(&mut world, &primary, 1, &distinct(0), StartOptions::default()).error();
    assert!(error.kind() == ErrorKind::Fenced && error.to_string().contains("is not written again"), "{error}");
    primary.stop();
}

#[test]
fn a_standby_keeps_few_objects_and_a_dismissed_one_none() {
    let statements = format!("SET 'pipeline.name' = 'p'; {}", keyed("t", TOTALS));
    let mut world = staged_world();
    world.workers = 1;
    world.maintenance.deltas_min = 2;
    world.maintenance.sweep_every = 1;
    world.maintenance.sweep_age = Duration::ZERO;
    let primary = world.run(&statements, StartOptions::default(), &[(1, 1)]);
    let store = Store::open(&world.folder.path().join("store").display().to_string(), "p").unwrap();
    let owners = || {
        Vec::from_iter(
            store.list("").unwrap().iter().filter_map(|entry| Some(FollowerId::of_path(&entry.path)?.number)),
        )
    };
    let dismissed = follow(&mut world, &primary, 1, &statements, StartOptions::default());
    let standby = follow(&mut world, &primary, 2, &statements, StartOptions::default());
    for total in 2..=40 {
        world.happen(&[(1, 1)]);
        primary.wait_until("the total", || world.tables["t"].rows() == [format!("1 {total}")]);
    }
    assert_eq!(dismissed.error().kind(), ErrorKind::Fenced);
    standby.wait_until("the sweep", || owners().len() < 25 && BTreeSet::from_iter(owners()) == [2].into());
    primary.running.control().fail(Error::internal("killed"));
    primary.error();
    promote(&standby);
    standby.stop();
    world.run(&statements, StartOptions::default(), &[(1, 1)]).stop();
    assert_eq!(world.tables["t"].rows(), ["1 41"]);
}
