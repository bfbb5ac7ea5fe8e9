//! Temporal filters in running pipelines: restarts, edits, stores of earlier releases, and what they cost over time.

use crate::support::clock::SkippingClock;
use crate::support::landing::{Run, net_rows, newest_manifest};
use crate::support::pipeline::{LIMIT, plan};
use highwater::connector::builtin::Builtin;
use highwater::runtime::Workers;
use highwater::sql::Text;
use highwater::time::Clock;
use highwater_checkpoint::store::Store;
use highwater_plan::{Choices, Rules};
use highwater_runtime::{Environment, Maintenance, StartOptions, start_with};
use std::fs;
use std::io::Write;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tempfile::TempDir;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

const COUNT: &str = "CREATE MATERIALIZED VIEW v AS SELECT count(*) AS n FROM t WHERE ts > now() - INTERVAL '2' DAY;";

/// A file that table `t` follows and table `once` reads to its end, a store, and a clock.
struct World {
    folder: TempDir,
    clock: Arc<SkippingClock>,
}

impl World {
    fn new() -> Self {
        World { folder: tempfile::tempdir().unwrap(), clock: Arc::default() }
    }

    /// Appends rows with the present time.
    fn append(&self, keys: Range<usize>) {
        let second = self.clock.wall() / 1_000_000;
        let lines: String = keys.map(|key| format!("{key},{second}\n")).collect();
        let file = fs::OpenOptions::new().create(true).append(true).open(self.folder.path().join("t.csv"));
        file.unwrap().write_all(lines.as_bytes()).unwrap();
    }

    fn text(&self, statements: &str) -> String {
        let folder = self.folder.path().display();
        let table = format!(
            "(k BIGINT, s BIGINT, ts AS TIMESTAMP '1970-01-01 00:00:00' + s * INTERVAL '1' SECOND)
             WITH ('connector' = 'file', 'path' = '{folder}/t.csv', 'format' = 'csv'"
        );
        format!(
            "SET 'tick' = '20 ms'; SET 'checkpoint_interval' = '1 epochs'; SET 'idle_timeout' = 'off';
             SET 'checkpoint_store' = '{folder}/store';
             CREATE TABLE t {table}, 'scan.follow' = 'true'); CREATE TABLE once {table}); {statements}"
        )
    }

    fn environment(&self) -> Environment {
        Environment {
            maintenance: Maintenance { deltas_min: 2, ..Maintenance::default() },
            ..Environment::new(self.clock.clone())
        }
    }

    fn start(&self, statements: &str, workers: usize, start_options: StartOptions) -> Run {
        Run::start_in(
            &self.text(statements),
            Builtin::default(),
            workers,
            Environment { start_options, ..self.environment() },
        )
    }
}

fn wait_for_view(run: &Run, view: &str, expected: &str) {
    let rows = || run.running.views().query(&format!("SELECT * FROM {view}")).map(|answer| net_rows(&answer.batches));
    run.wait_until(&format!("{expected} in {view}"), || rows().is_ok_and(|rows| rows == [expected]));
}

/// Runs `text` by `rules` until view `v` has the `expected` row.
fn run_with_rules(world: &World, text: &str, rules: Rules, recompute: bool, expected: &str) {
    let choices = Choices { rules, ..Choices::default() };
    let plan =
        highwater_sql::plan_with(Text { name: "test.sql", sql: text }, &[], &choices, &Builtin::default()).unwrap();
    let mut environment = world.environment();
    environment.start_options.recompute = recompute;
    let running = start_with(plan, Workers::Threads(1), environment).unwrap();
    let rows = || running.views().query("SELECT * FROM v").map(|answer| net_rows(&answer.batches));
    let is_right = || rows().is_ok_and(|rows| rows == [expected]);
    let began = Instant::now();
    while !is_right() && !running.finished() && began.elapsed() < LIMIT {
        std::thread::sleep(Duration::from_millis(10));
    }
    let found = rows();
    running.control().stop();
    running.wait().1.unwrap();
    assert_eq!(found.unwrap(), [expected]);
}

fn wait_for_epochs(run: &Run, count: u64) {
    let first = run.running.snapshot().epochs;
    run.wait_until("more epochs", || run.running.snapshot().epochs > first + count);
}

#[test]
fn rows_of_an_ended_table_leave_while_the_pipeline_runs() {
    let world = World::new();
    for key in 0..2 {
        world.clock.skip(DAY);
        world.append(key..key + 1);
    }
    let statements =
        COUNT.replace("FROM t", "FROM once") + "CREATE MATERIALIZED VIEW other AS SELECT max(k) AS k FROM t;";
    for (workers, before, after) in [(2, "2", "1"), (1, "1", "0")] {
        let run = world.start(&statements, workers, StartOptions::default());
        wait_for_view(&run, "v", before);
        wait_for_epochs(&run, 5);
        world.clock.skip(DAY);
        wait_for_view(&run, "v", after);
        run.stop();
    }
}

#[test]
fn added_and_edited_views_are_backfilled() {
    let world = World::new();
    world.append(0..2);
    world.clock.skip(3 * DAY);
    world.append(2..5);
    let run = world.start(COUNT, 2, StartOptions::default());
    wait_for_view(&run, "v", "3");
    run.stop();

    let added = format!("{COUNT} {}", COUNT.replace("v AS SELECT count(*)", "w AS SELECT count(DISTINCT ts)"));
    let run = world.start(&added, 3, StartOptions::default());
    wait_for_view(&run, "w", "1");
    run.stop();

    let recompute = StartOptions { recompute: true, drop_state: true, ..StartOptions::default() };
    let run = world.start(&added.replace("'2' DAY", "'4' DAY"), 1, recompute);
    wait_for_view(&run, "v", "5");
    world.clock.skip(5 * DAY);
    wait_for_view(&run, "v", "0");
    wait_for_view(&run, "w", "0");
    run.stop();
}

#[test]
fn a_restored_view_keeps_its_meaning_until_it_is_recomputed() {
    let world = World::new();
    world.append(0..2);
    let text = world.text(COUNT);
    run_with_rules(&world, &text, Rules::OF_0_3, false, "2");

    world.clock.skip(3 * DAY);
    world.append(2..3);
    let warnings = plan(&text, &Builtin::default()).warnings.concat();
    assert!(warnings.contains("--recompute") && warnings.contains("PROCTIME()"), "{warnings}");
    let run = world.start(COUNT, 2, StartOptions::default());
    wait_for_view(&run, "v", "3");
    run.stop();

    // the flag --recompute also plans by the current rules
    run_with_rules(&world, &text, Rules::default(), true, "1");
    assert_eq!(plan(&text, &Builtin::default()).warnings, [""; 0]);
}

#[test]
fn checkpoints_do_not_grow_in_a_year_and_are_skipped_while_no_row_moves() {
    const ROWS: usize = 500;
    let world = World::new();
    world.append(0..0);
    let statements = "CREATE MATERIALIZED VIEW recent AS SELECT k FROM t WHERE ts > now() - INTERVAL '2' DAY;
        CREATE MATERIALIZED VIEW counts AS SELECT k, count(*) AS n FROM recent GROUP BY k;
        CREATE MATERIALIZED VIEW v AS SELECT min(k) + sum(n) AS next FROM recent JOIN counts USING (k);";
    let store = Store::in_memory_by("year", world.clock.clone());
    let environment = Environment { store: Some(store.clone()), ..world.environment() };
    let run = Run::start_in(&world.text(statements), Builtin::default(), 1, environment);
    let mut sizes = Vec::new();
    for delivery in 0..24 {
        world.clock.skip(15 * DAY);
        world.append(delivery * ROWS..(delivery + 1) * ROWS);
        wait_for_view(&run, "v", &((delivery + 1) * ROWS).to_string());
        let bases =
            newest_manifest(&store).into_iter().flat_map(|manifest| manifest.state).filter(|object| object.base);
        sizes.push(bases.map(|object| object.bytes).sum::<u64>());
    }
    let first = sizes.iter().find(|bytes| **bytes > 0).expect("deltas are folded");
    assert!(sizes.iter().all(|bytes| *bytes < 3 * first), "{sizes:?}");
    run.wait_until("epochs without a checkpoint", || {
        run.running.snapshot().epochs > newest_manifest(&store).unwrap().epoch + 20
    });
    run.stop();
}

#[test]
fn a_restored_view_of_keyed_tables_follows_the_clock_after_recompute_alone() {
    let world = World::new();
    let path = world.folder.path().join("invoices.json");
    let due = world.clock.wall() / 1_000_000 + DAY.as_secs() as i64;
    let line = |id: i64, due: i64| format!("{{\"op\":\"c\",\"after\":{{\"id\":{id},\"due\":{due}}}}}\n");
    fs::write(&path, line(1, 0) + &line(2, due)).unwrap();
    let statements = format!(
        "CREATE TABLE invoices (id INT, due BIGINT, PRIMARY KEY (id) NOT ENFORCED)
         WITH ('connector' = 'file', 'path' = '{}', 'format' = 'debezium-json', 'scan.follow' = 'true');
         CREATE MATERIALIZED VIEW v AS
         SELECT count(*) AS n FROM invoices a JOIN invoices b ON a.id = b.id WHERE a.due < unix_timestamp();",
        path.display()
    );
    run_with_rules(&world, &world.text(&statements), Rules::OF_0_3, false, "1");
    world.clock.skip(2 * DAY);
    run_with_rules(&world, &world.text(&statements), Rules::default(), true, "2");
}
