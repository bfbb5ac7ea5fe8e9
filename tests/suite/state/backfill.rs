//! Queries that are added to a pipeline or changed in it, against a run that has had them from the beginning.

mod edits;
mod fresh_results;
mod handover;
mod keyed_sinks;
mod open_windows;
mod previews;
mod projections;
mod reprocess;
mod undo;
mod verdicts;

use crate::support::landing::{Run, net_rows, newest_manifest};
use crate::support::pipeline::{for_seeds, random_state_memory, texts};
use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use highwater::connector::builtin::Builtin;
use highwater::connector::memory::MemorySink;
use highwater::connector::{Changes, Context, Shard, Sink, Staging};
use highwater::error::{Error, Result};
use highwater::time::SystemClock;
use highwater_checkpoint::manifest::Manifest;
use highwater_checkpoint::store::Store;
use highwater_runtime::{Environment, Maintenance, StartOptions};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tempfile::TempDir;

/// A table of two columns whose rows replace each other by the first.
#[derive(Clone, Default)]
struct KeyedTable {
    rows: Arc<Mutex<BTreeMap<String, String>>>,
    /// The key of each deletion that it got.
    deletions: Arc<Mutex<Vec<String>>>,
    is_staged: bool,
}

impl KeyedTable {
    fn rows(&self) -> Vec<String> {
        let mut rows: Vec<String> = self.rows.lock().unwrap().values().cloned().collect();
        rows.sort();
        rows
    }
}

impl Sink for KeyedTable {
    fn single(&self) -> bool {
        false
    }

    fn open(&self, _: usize, _: usize, _: &Context) -> Result<Box<dyn Shard>> {
        Ok(Box::new(self.clone()))
    }

    fn changes(&self) -> Changes {
        Changes::Keyed
    }

    fn staging(&self) -> Option<&dyn Staging> {
        self.is_staged.then_some(self as &dyn Staging)
    }

    fn deletes_by_key_alone(&self) -> bool {
        true
    }
}

impl Shard for KeyedTable {
    fn write(&mut self, batch: RecordBatch) -> Result<()> {
        let weights = batch.columns().get(2).map(|weights| weights.as_primitive::<Int64Type>());
        let (keys, rows) = (texts(&batch.project(&[0]).unwrap()), texts(&batch.project(&[0, 1]).unwrap()));
        let mut table = self.rows.lock().unwrap();
        for (n, (key, row)) in keys.into_iter().zip(rows).enumerate() {
            _ = if weights.is_some_and(|weights| weights.value(n) < 0) {
                self.deletions.lock().unwrap().push(key.clone());
                table.remove(&key)
            } else {
                table.insert(key, row)
            };
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<bool> {
        Ok(true)
    }
}

/// Events that are appended to one file, changes of users in another, and the tables that all runs have written.
struct World {
    folder: TempDir,
    events: i64,
    tables: BTreeMap<String, KeyedTable>,
    log: MemorySink,
    settings: String,
    workers: usize,
    maintenance: Maintenance,
    /// True if the keyed tables are written exactly once.
    stages_tables: bool,
}

impl World {
    fn new() -> World {
        let folder = tempfile::tempdir().unwrap();
        ["events.csv", "users.json"].iter().for_each(|file| fs::write(folder.path().join(file), "").unwrap());
        World {
            folder,
            events: 0,
            tables: BTreeMap::new(),
            log: MemorySink::new(),
            settings: String::new(),
            workers: 2,
            maintenance: Maintenance::default(),
            stages_tables: false,
        }
    }

    fn append(&self, file: &str, text: &str) {
        let mut file = OpenOptions::new().append(true).open(self.folder.path().join(file)).unwrap();
        file.write_all(text.as_bytes()).unwrap();
    }

    /// Appends an event for each user and amount, one in a second.
    fn happen(&mut self, events: &[(i64, i64)]) {
        let lines = (self.events..).zip(events).map(|(id, (user, amount))| format!("{id},{user},{amount}\n"));
        self.append("events.csv", &lines.collect::<String>());
        self.events += events.len() as i64;
    }

    /// Gives each user a team and an age, or deletes it.
    fn change_users(&self, users: &[(i64, Option<(i64, i64)>)]) {
        let line = |(id, row): &(i64, Option<(i64, i64)>)| match row {
            Some((team, age)) => format!("{{\"op\":\"c\",\"after\":{{\"id\":{id},\"team\":{team},\"age\":{age}}}}}\n"),
            None => format!("{{\"op\":\"d\",\"before\":{{\"id\":{id}}}}}\n"),
        };
        self.append("users.json", &users.iter().map(line).collect::<String>());
    }

    fn text(&self, statements: &str, is_followed: bool) -> String {
        let (folder, settings) = (self.folder.path().display(), &self.settings);
        format!(
            "SET 'unbounded_state' = 'true'; SET 'tick' = '10 ms'; {settings}
             CREATE TABLE events (id BIGINT NOT NULL, user_id BIGINT NOT NULL, amount BIGINT NOT NULL, ts AS to_timestamp_seconds(id),
               WATERMARK FOR ts AS ts - INTERVAL '1' SECOND)
             WITH ('connector' = 'file', 'path' = '{folder}/events.csv', 'format' = 'csv', 'scan.follow' = '{is_followed}');
             CREATE TABLE users (id BIGINT NOT NULL, team BIGINT, age BIGINT, seen AS PROCTIME(), PRIMARY KEY (id) NOT ENFORCED)
             WITH ('connector' = 'file', 'path' = '{folder}/users.json', 'format' = 'debezium-json', 'scan.follow' = '{is_followed}');
             CREATE TABLE log (k BIGINT, v BIGINT) WITH ('connector' = 'memory');
             CREATE VIEW totals AS SELECT user_id, sum(amount) AS spent FROM events GROUP BY user_id;
             CREATE VIEW windows AS SELECT min(id) AS id, sum(amount) AS spent, window_time AS ts
               FROM tumble(events, ts, INTERVAL '5' SECOND) GROUP BY window_start, window_end, window_time;
             CREATE VIEW largest AS SELECT id, amount, n FROM
               (SELECT *, row_number() OVER (PARTITION BY user_id ORDER BY amount DESC, id) AS n FROM events) WHERE n <= 2;
             {statements}"
        )
    }

    fn connectors(&mut self, statements: &str) -> Builtin {
        let mut connectors = Builtin::default().with_sink("log", Arc::new(self.log.clone()));
        for name in keyed_tables(statements) {
            let table = self.tables.entry(name.to_owned()).or_default().clone();
            connectors = connectors.with_sink(name, Arc::new(KeyedTable { is_staged: self.stages_tables, ..table }));
        }
        connectors
    }

    fn with_store(&self, statements: &str) -> String {
        let folder = self.folder.path().display();
        format!("SET 'checkpoint_store' = '{folder}/store'; SET 'checkpoint_interval' = '20 ms';{statements}")
    }

    /// Starts `statements`, which write the keyed `tables` that are called `t…`.
    fn start(&mut self, statements: &str, start_options: StartOptions) -> Run {
        self.start_as(None, statements, start_options)
    }

    fn start_as(&mut self, follower: Option<u64>, statements: &str, start_options: StartOptions) -> Run {
        let connectors = self.connectors(statements);
        let environment = Environment {
            start_options,
            maintenance: self.maintenance,
            ..Environment::new(Arc::new(SystemClock::default()))
        };
        Run::start_as(follower, &self.text(&self.with_store(statements), true), connectors, self.workers, environment)
    }

    /// Runs `statements` until they have read `events`, which happen meanwhile.
    fn run(&mut self, statements: &str, start_options: StartOptions, events: &[(i64, i64)]) -> Run {
        self.happen(events);
        let run = self.start(statements, start_options);
        wait_for_rows(&run, "source events", events.len());
        run
    }

    /// The rows of `query` over the files as they are.
    fn fresh(&self, query: &str) -> Vec<String> {
        let statements =
            format!("CREATE TABLE out (k BIGINT, v BIGINT) WITH ('connector' = 'memory'); INSERT INTO out {query};");
        Run::start(&self.text(&statements, false), 1, None).finish()
    }
}

fn wait_for_rows(run: &Run, source: &str, rows: usize) {
    let has_read = || run.running.snapshot().steps.iter().all(|step| step.name != source || step.rows >= rows as u64);
    run.wait_until(&format!("{rows} rows of {source}"), has_read);
}

fn keyed_tables(statements: &str) -> impl Iterator<Item = &str> {
    statements.split("CREATE TABLE ").filter_map(|rest| rest.split(' ').next()).filter(|name| name.starts_with('t'))
}

fn keyed(table: &str, query: &str) -> String {
    format!(
        "CREATE TABLE {table} (k BIGINT NOT NULL, v BIGINT, PRIMARY KEY (k) NOT ENFORCED) WITH ('connector' = 'memory');
         INSERT INTO {table} {query};"
    )
}

fn view(name: &str, query: &str) -> String {
    format!("CREATE MATERIALIZED VIEW {name} AS {query};")
}

fn rows_of_view(run: &Run, name: &str) -> Vec<String> {
    net_rows(&run.running.views().query(&format!("SELECT * FROM {name}")).unwrap().batches)
}

fn with(set: impl FnOnce(&mut StartOptions)) -> StartOptions {
    let mut options = StartOptions::default();
    set(&mut options);
    options
}

const TOTALS: &str = "SELECT * FROM totals";
const COPY: &str = "INSERT INTO log SELECT id, amount FROM events;";

/// Queries with a key and a value. `@` is a number that changes.
const QUERIES: [&str; 26] = [
    "SELECT user_id, spent + @ FROM totals",
    "SELECT 0, max(spent) + @ FROM totals",
    "SELECT spent % (@ + 2), count(*) FROM totals GROUP BY 1",
    "SELECT user_id, count(*) FROM events WHERE amount > 3 * @ GROUP BY user_id",
    "SELECT user_id, max(amount * @) FROM events GROUP BY user_id",
    "SELECT user_id, amount + @ FROM events",
    "SELECT id, team + @ FROM users",
    "SELECT id, age FROM users WHERE age > 2 * @",
    "SELECT coalesce(team, 0), sum(age) FROM users WHERE id > @ GROUP BY 1",
    "SELECT u.id, u.age + t.spent FROM users u JOIN totals t ON u.id = t.user_id WHERE u.age > @",
    "SELECT e.id, u.team FROM (SELECT * FROM events WHERE amount > 3 * @) e LEFT JOIN users u ON u.id = e.user_id",
    "SELECT id, spent * @ FROM windows",
    "SELECT min(id), sum(spent + @) FROM tumble(windows, ts, INTERVAL '15' SECOND) GROUP BY window_start, window_end",
    "SELECT id, CAST(n AS BIGINT) + @ FROM largest",
    "SELECT a.id, count(*) + @ FROM events a JOIN events b ON a.user_id = b.user_id AND b.ts BETWEEN a.ts - INTERVAL '9' SECOND AND a.ts \
     GROUP BY a.id",
    "SELECT id, sum(amount + @) OVER (PARTITION BY user_id ORDER BY ts) FROM events",
    "SELECT DISTINCT amount, 0 FROM events WHERE user_id > 2 * @",
    "SELECT amount, count(*) FROM (SELECT DISTINCT user_id, amount FROM events WHERE user_id > @) GROUP BY amount",
    // the states behind these have equal identities
    "SELECT user_id, sum(amount) FROM events GROUP BY user_id",
    "SELECT user_id, sum(id) FROM events GROUP BY user_id",
    "SELECT user_id, sum(id) FILTER (WHERE amount > @) FROM events GROUP BY user_id",
    // these share their kept rows, and read them by different keys
    "SELECT a.id, sum(b.id + b.user_id + a.user_id) + @ FROM events a JOIN events b ON a.amount = b.amount GROUP BY a.id",
    "SELECT a.id, sum(b.id + b.amount + a.amount) + @ FROM events a JOIN events b ON a.user_id = b.user_id GROUP BY a.id",
    "SELECT spent, max(user_id) + @ FROM totals GROUP BY spent",
    "SELECT user_id, sum(spent) OVER (ORDER BY user_id) + @ FROM totals",
    "SELECT user_id, count(*) + @ FROM (SELECT user_id FROM totals UNION ALL SELECT user_id FROM events) GROUP BY user_id",
];

/// A query of [`QUERIES`] in a definition.
#[derive(Clone)]
struct Output {
    name: String,
    is_view: bool,
    query: usize,
    number: i64,
}

impl Output {
    fn query(&self) -> String {
        format!("SELECT * FROM ({}) AS q (k, v)", QUERIES[self.query].replace('@', &self.number.to_string()))
    }

    fn statement(&self) -> String {
        if self.is_view { view(&self.name, &self.query()) } else { keyed(&self.name, &self.query()) }
    }

    /// The rows that it has to have. Of a key's appended rows a table keeps the last.
    fn expected(&self, world: &World) -> Vec<String> {
        let last = "SELECT user_id, amount + @ FROM events WHERE id IN (SELECT max(id) FROM events GROUP BY user_id)";
        match self.query {
            5 if !self.is_view => world.fresh(&last.replace('@', &self.number.to_string())),
            _ => world.fresh(&self.query()),
        }
    }
}

/// Adds, removes, changes and reorders some of `outputs`. New ones take their names from `names`.
fn change(outputs: &mut Vec<Output>, names: &mut impl Iterator<Item = String>, rng: &mut StdRng) {
    outputs.retain(|_| rng.random_bool(0.9));
    outputs
        .iter_mut()
        .for_each(|output| output.number = if rng.random_bool(0.3) { rng.random_range(1..4) } else { output.number });
    for name in names.take(rng.random_range(1..3)) {
        outputs.push(Output { name, is_view: rng.random(), query: rng.random_range(0..QUERIES.len()), number: 1 });
    }
    outputs.shuffle(rng);
}

#[test]
fn after_any_changes_and_kills_views_and_tables_equal_those_of_a_fresh_run() {
    for_seeds(5, |rng| {
        let (mut world, mut outputs) = (World::new(), Vec::new());
        let mut names = (0..).map(|number| format!("t{number}"));
        let options = || with(|options| (options.drop_state, options.recompute) = (true, true));
        let rounds = rng.random_range(2..6);
        for round in 1..=rounds {
            change(&mut outputs, &mut names, rng);
            let memory =
                random_state_memory(rng).map_or(String::new(), |bytes| format!("SET 'state_memory' = '{bytes} B';"));
            world.settings = format!("{memory} SET 'inflight_bytes' = '{} B';", [64, 1 << 20][rng.random_range(0..2)]);
            world.workers = rng.random_range(1..4);
            let statements = |outputs: &[Output]| {
                // both tables are read in every round
                format!(
                    "{COPY} {} {}",
                    view("ids", "SELECT id FROM users"),
                    outputs.iter().map(Output::statement).collect::<String>()
                )
            };
            // a table that cannot be corrected gives way to an empty one; then runs are killed, early or late
            for has_begun in [true, false] {
                let run = world.start(&statements(&outputs), options());
                match has_begun {
                    true => run.wait_until("a generation", || {
                        run.running.control().generation() > 0 || run.running.control().failed()
                    }),
                    false => std::thread::sleep(Duration::from_millis(rng.random_range(0..80))),
                }
                run.running.control().fail(Error::internal("killed"));
                let error = run.error().each().map(Error::to_string).collect::<String>();
                assert!(
                    error == "killed" || error.contains("cannot be corrected"),
                    "{error}\n{}",
                    statements(&outputs)
                );
                let is_refused =
                    |output: &Output| error.contains(&format!("table \"{}\" cannot be corrected", output.name));
                outputs
                    .iter_mut()
                    .filter(|output| is_refused(output))
                    .for_each(|output| output.name = names.next().unwrap());
            }
            let mut user = || {
                (rng.random_range(0..8), rng.random_bool(0.8).then(|| (rng.random_range(0..3), rng.random_range(0..9))))
            };
            let users: Vec<_> = (0..6).map(|_| user()).collect();
            world.change_users(&users);
            let events: Vec<_> =
                (0..rng.random_range(1..25)).map(|_| (rng.random_range(0..8), rng.random_range(0..12))).collect();
            let run = world.run(&statements(&outputs), options(), &events);
            wait_for_rows(&run, "source users", users.len());
            run.stop();
            if round < rounds {
                continue;
            }
            // without flags, which would repair a step that takes another's state
            outputs.shuffle(rng);
            let run = world.start(&statements(&outputs), StartOptions::default());
            run.running.control().drain();
            run.wait_until("the end", || run.running.finished());
            for output in &outputs {
                let rows =
                    if output.is_view { rows_of_view(&run, &output.name) } else { world.tables[&output.name].rows() };
                assert_eq!(rows, output.expected(&world), "{} of\n{}", output.name, statements(&outputs));
            }
            run.finish();
        }
        assert_eq!(
            net_rows(&world.log.batches()),
            world.fresh("SELECT id, amount FROM events"),
            "an old table got rows twice"
        );
    });
}

#[test]
fn earlier_rows_are_not_looked_up_in_a_table_that_is_still_to_be_read() {
    let mut world = World::new();
    world.change_users(&[(1, Some((7, 30)))]);
    world.run(COPY, StartOptions::default(), &[(1, 100)]).stop();
    let lookup = "SELECT e.amount, team FROM events AS e LEFT JOIN users FOR SYSTEM_TIME AS OF PROCTIME() AS u ON user_id = u.id";
    let added = format!("{COPY}{}", keyed("t", lookup));
    let error = world.start(&added, StartOptions::default()).error();
    assert!(error.to_string().contains("looked up in the new table \"users\" while it is still empty"), "{error}");
    world.run(&added, with(|options| options.from_now = true), &[(1, 5)]).stop();
    assert_eq!(world.tables["t"].rows(), ["5 7"]);
}

#[test]
fn a_chain_of_joins_is_backfilled_rescaled_and_spilled() {
    let query = "SELECT u.id, age + 100 * spent + 10000 * coalesce(n, 0) FROM users u JOIN totals t ON t.user_id = u.id
        LEFT JOIN (SELECT user_id, count(*) AS n FROM events WHERE amount > 5 GROUP BY user_id) c ON c.user_id = u.id";
    let mut world = World::new();
    world.run(COPY, StartOptions::default(), &[(1, 7), (2, 3), (3, 9)]).stop();
    let added = format!("{COPY}{}", keyed("t", query));
    for (workers, settings, users, event, expected) in [
        (3, "", [(1, Some((0, 30))), (2, Some((0, 40)))], (1, 1), ["1 10830", "2 340"]),
        (2, "SET 'state_memory' = '1 B';", [(1, None), (3, Some((0, 50)))], (2, 6), ["2 10940", "3 10950"]),
        (1, "", [(2, Some((0, 41))), (4, Some((0, 60)))], (3, 8), ["2 10941", "3 21750"]),
    ] {
        world.workers = workers;
        world.settings = settings.to_owned();
        world.change_users(&users);
        let run = world.run(&added, StartOptions::default(), &[event]);
        wait_for_rows(&run, "source users", users.len());
        let steps = run.running.snapshot().steps;
        let first_join = steps.iter().find(|step| step.name == "join by id").unwrap();
        assert_eq!(first_join.rows, 0, "the last join reads all inputs");
        run.stop();
        assert_eq!(world.tables["t"].rows(), expected, "on {workers} workers");
    }
}

#[test]
fn a_view_of_an_aggregate_needs_no_source() {
    let mut world = World::new();
    world.run(&keyed("t", TOTALS), StartOptions::default(), &[(1, 100), (1, 5), (2, 7)]).stop();
    let added = format!("{}{}", keyed("t", TOTALS), view("most", "SELECT max(spent) FROM totals"));
    let run = world.start(&added, with(|options| options.from_now = true));
    assert_eq!(rows_of_view(&run, "most"), ["105"]);
    run.stop();
}

#[test]
fn closed_windows_reach_a_new_table_and_the_old_one_gets_each_once() {
    let mut world = World::new();
    let old = "INSERT INTO log SELECT id, spent FROM windows;";
    world.run(old, StartOptions::default(), &[(1, 1); 13]).stop();
    let added = format!("{old}{}", keyed("t", "SELECT id, spent FROM windows"));
    world.run(&added, StartOptions::default(), &[]).stop();
    assert_eq!(world.tables["t"].rows(), ["0 5", "5 5"]);
    world.run(&added, StartOptions::default(), &[(1, 1); 4]).drain();
    assert_eq!(world.tables["t"].rows(), ["0 5", "10 5", "15 2", "5 5"]);
    assert_eq!(net_rows(&world.log.batches()), world.tables["t"].rows());
}

#[test]
fn a_filter_that_is_changed_from_now_leaves_the_rows_until_they_are_computed_again() {
    let above = |least: i64| format!("SELECT user_id, count(*) FROM events WHERE amount > {least} GROUP BY user_id");
    for is_keyed in [true, false] {
        let mut world = World::new();
        let statements =
            |least| if is_keyed { keyed("t", &above(least)) } else { format!("INSERT INTO log {};", above(least)) };
        let rows = |world: &World| if is_keyed { world.tables["t"].rows() } else { net_rows(&world.log.batches()) };
        world.run(&statements(0), StartOptions::default(), &[(1, 1), (2, 1), (2, 9)]).stop();
        world.run(&statements(5), with(|options| options.from_now = true), &[(2, 9), (3, 1)]).stop();
        assert_eq!(rows(&world), ["1 1", "2 3"]);
        world.run(&statements(5), with(|options| options.recompute = true), &[(4, 9)]).stop();
        assert_eq!(rows(&world), ["2 2", "4 1"]);
    }
}

#[test]
fn a_past_that_is_gone_is_refused_unless_the_step_may_begin_now() {
    let mut world = World::new();
    world.run(COPY, StartOptions::default(), &[(1, 1), (1, 2)]).stop();
    let path = world.folder.path().join("events.csv");
    let moved = world.folder.path().join("moved.csv");
    fs::rename(&path, &moved).unwrap();
    let added = format!("{COPY}{}", view("v", TOTALS));
    let error = world.start(&added, StartOptions::default()).error();
    let needs = "GROUP BY user_id for view \"v\" needs the rows that were read so far, but table \"events\" no longer has all of them";
    assert!(error.to_string().starts_with(needs) && error.to_string().contains("events.csv"), "{error}");
    fs::rename(&moved, &path).unwrap();
    let run = world.run(&added, with(|options| options.from_now = true), &[(1, 4)]);
    run.wait_until("the new row alone", || rows_of_view(&run, "v") == ["1 4"]);
    run.stop();
    let run = world.start(&added, with(|options| options.recompute = true));
    assert_eq!(rows_of_view(&run, "v"), ["1 7"]);
    run.stop();
}

#[test]
fn a_new_ranking_of_changes_under_flinks_time_to_live_gets_its_past() {
    let mut world = World::new();
    world.settings = "SET 'table.exec.state.ttl' = '1 h';".to_owned();
    world.change_users(&[(1, Some((1, 5))), (2, Some((1, 6)))]);
    let old = "INSERT INTO log SELECT id, age FROM users;";
    let run = world.start(old, StartOptions::default());
    wait_for_rows(&run, "source users", 2);
    run.stop();
    let oldest = "SELECT 1, id FROM (SELECT id FROM users ORDER BY age DESC LIMIT 1)";
    let added = format!("{old}{}", keyed("t", oldest));
    world.start(&added, StartOptions::default()).stop();
    assert_eq!(world.tables["t"].rows(), ["1 2"]);
}

#[test]
fn a_renamed_table_without_a_key_gets_no_row_twice() {
    let mut world = World::new();
    world.run(COPY, StartOptions::default(), &[(1, 1)]).stop();
    let renamed = "CREATE TABLE out (k BIGINT, v BIGINT) WITH ('connector' = 'memory'); INSERT INTO out SELECT id, 2 * amount FROM events;";
    assert_eq!(world.run(renamed, StartOptions::default(), &[(1, 2)]).stop(), ["1 4"]);
}

#[test]
fn a_changelog_in_files_has_each_row_once_when_its_table_is_renamed_or_moved() {
    // the tables and their folders in each version, and whether it is computed again
    let versions: [(&[(&str, &str)], bool); 7] = [
        (&[("a", "x")], false),
        (&[("b", "./x")], false),
        (&[("c", "y")], false),
        (&[("c", "z")], true),
        (&[("d", "z"), ("c", "w")], false),
        (&[("c", "z"), ("d", "w")], true),
        (&[("c", "z"), ("d", "w")], false),
    ];
    let mut world = World::new();
    let folder = world.folder.path().to_owned();
    let declare = |name: &str, path: &str| {
        let path = folder.join(path).display().to_string();
        format!(
            "CREATE TABLE {name} (k BIGINT, v BIGINT) WITH ('connector' = 'file', 'path' = '{path}/', 'format' = 'debezium-json');"
        )
    };
    for (user, (tables, recompute)) in (1..).zip(versions) {
        let statements: String =
            tables.iter().map(|(name, path)| format!("{} INSERT INTO {name} {TOTALS};", declare(name, path))).collect();
        world.run(&statements, with(|options| options.recompute = recompute), &[(0, 1), (user, 5)]).stop();
        for (_, path) in tables {
            let read = "CREATE TABLE out (k BIGINT, v BIGINT) WITH ('connector' = 'memory'); INSERT INTO out SELECT * FROM written;";
            let written = Run::start(&(declare("written", path) + read), 1, None).finish();
            assert_eq!(written, world.fresh(TOTALS), "{tables:?}");
        }
    }
}

#[test]
fn a_target_that_was_written_before_is_not_filled_again() {
    let mut world = World::new();
    let folder = world.folder.path().display().to_string();
    let declare = |name: &str, path: &str| {
        format!(
            "CREATE TABLE {name} (id BIGINT) WITH ('connector' = 'file', 'path' = '{folder}/{path}/', 'format' = 'csv');"
        )
    };
    let copy = |name: &str, path: &str| format!("{} INSERT INTO {name} SELECT id FROM events;", declare(name, path));
    world.run(&copy("a", "x"), StartOptions::default(), &[(1, 1)]).stop();
    world.run(&copy("b", "y"), StartOptions::default(), &[(1, 1)]).stop();
    let error = world.start(&copy("c", "x"), StartOptions::default()).running.wait().1.unwrap_err();
    assert!(error.to_string().contains("would get rows twice"), "{error}");
    world.run(&copy("c", "x"), with(|options| options.from_now = true), &[(1, 1)]).stop();
    let read = "CREATE TABLE out (id BIGINT) WITH ('connector' = 'memory'); INSERT INTO out SELECT * FROM written;";
    assert_eq!(Run::start(&(declare("written", "x") + read), 1, None).finish(), ["0", "2"]);
}

#[test]
fn a_folder_or_lake_table_that_was_moved_gets_no_row_twice() {
    let targets = [
        ("'connector' = 'file', 'format' = 'csv', 'path' = '@/'", "SELECT id, amount FROM events"),
        ("'connector' = 'file', 'format' = 'debezium-json', 'path' = '@/'", TOTALS),
        ("'connector' = 'delta', 'path' = '@/'", "SELECT id, amount FROM events"),
    ];
    for (options, query) in targets {
        let mut world = World::new();
        let folder = world.folder.path().to_owned();
        let declare = |name: &str, path: &str| {
            let options = options.replace('@', folder.join(path).to_str().unwrap());
            format!("CREATE TABLE {name} (k BIGINT, v BIGINT) WITH ({options});")
        };
        let write = |name: &str, path: &str| format!("{} INSERT INTO {name} {query};", declare(name, path));
        world.run(&write("a", "x"), StartOptions::default(), &[(1, 1)]).stop();
        fs::rename(folder.join("x"), folder.join("y")).unwrap();
        for name in ["b"].into_iter().chain((query == TOTALS).then_some("a")) {
            let error = world.start(&write(name, "y"), StartOptions::default()).error();
            assert!(error.to_string().contains("may get rows twice"), "{options}: {error}");
        }
        world.run(&write("a", "y"), with(|options| options.from_now = true), &[(1, 2)]).stop();
        world.run(&write("b", "y"), StartOptions::default(), &[(2, 3)]).stop();
        let read = "CREATE TABLE out (k BIGINT, v BIGINT) WITH ('connector' = 'memory'); INSERT INTO out SELECT * FROM written;";
        assert_eq!(Run::start(&(declare("written", "y") + read), 1, None).finish(), world.fresh(query), "{options}");
    }
}

#[test]
fn a_moved_folder_has_rows_whatever_its_partitions_are() {
    for (partitions, has_markers) in [(["", "PARTITIONED BY (v)"], true), (["PARTITIONED BY (v)", ""], false)] {
        let mut world = World::new();
        let folder = world.folder.path().to_owned();
        let write = |name: &str, partitions: &str| {
            format!(
                "CREATE TABLE {name} (k BIGINT, v BIGINT) {partitions} WITH ('connector' = 'file', 'path' = '{}/{name}/', 'format' = 'csv');
                 INSERT INTO {name} SELECT id, amount FROM events;",
                folder.display()
            )
        };
        world.run(&write("a", partitions[0]), StartOptions::default(), &[(1, 1)]).stop();
        fs::rename(folder.join("a"), folder.join("b")).unwrap();
        if !has_markers {
            fs::remove_dir_all(folder.join("b/.highwater")).unwrap();
        }
        let error = world.start(&write("b", partitions[1]), StartOptions::default()).error();
        assert!(error.to_string().contains("may get rows twice"), "{partitions:?}: {error}");
    }
}

#[test]
fn a_former_target_gets_no_rows_from_state_again() {
    let mut world = World::new();
    let folder = world.folder.path().display().to_string();
    let write = |name: &str, path: &str, format: &str, query: &str| {
        format!(
            "CREATE TABLE {name} (k BIGINT, v BIGINT) WITH ('connector' = 'file', 'path' = '{folder}/{path}/', 'format' = '{format}');
             INSERT INTO {name} {query};"
        )
    };
    let users = |name, path| write(name, path, "csv", "SELECT DISTINCT user_id, amount FROM events");
    let changes = |name, path| write(name, path, "debezium-json", TOTALS);
    world.run(&(users("a", "u1") + &changes("c", "c1")), StartOptions::default(), &[(1, 1)]).stop();
    world.run(&(users("b", "u2") + &changes("d", "c2")), StartOptions::default(), &[(2, 1)]).stop();
    let from_now = || with(|options| options.from_now = true);
    for (name, options) in [("c", from_now()), ("d", with(|options| options.recompute = true))] {
        let error = world.start(&(users("b", "u2") + &changes(name, "c1")), options).error();
        assert!(error.to_string().contains("get rows twice"), "{error}");
    }
    world.run(&(users("a", "u1") + &changes("d", "c2")), from_now(), &[(3, 1)]).stop();
    let read = format!(
        "CREATE TABLE written (k BIGINT, v BIGINT) WITH ('connector' = 'file', 'path' = '{folder}/u1/', 'format' = 'csv');
         CREATE TABLE out (k BIGINT, v BIGINT) WITH ('connector' = 'memory'); INSERT INTO out SELECT * FROM written;"
    );
    assert_eq!(Run::start(&read, 1, None).finish(), ["1 1", "3 1"]);
}

#[test]
fn a_folder_that_is_written_at_least_once_keeps_its_rows_over_restarts() {
    let mut world = World::new();
    let folder = world.folder.path().join("x");
    let declare = format!(
        "CREATE TABLE a (id BIGINT) WITH ('connector' = 'file', 'path' = '{}/', 'format' = 'csv', 'delivery' = 'at-least-once', 'sink.overwrite' = 'true');",
        folder.display()
    );
    let copy = "INSERT INTO a SELECT id FROM events;";
    world.run(&format!("{} {copy}", declare.replace("/x/", "/former/")), StartOptions::default(), &[(1, 1)]).stop();
    // another writer's part in the new target is replaced, and the pipeline's own are not
    fs::create_dir(&folder).unwrap();
    fs::write(folder.join("part-0-0.csv"), "99\n").unwrap();
    for _ in 0..2 {
        world.run(&format!("{declare} {copy}"), StartOptions::default(), &[(1, 1)]).stop();
    }
    let read = "CREATE TABLE out (id BIGINT) WITH ('connector' = 'memory'); INSERT INTO out SELECT * FROM a;";
    assert_eq!(Run::start(&(declare + read), 1, None).finish(), ["1", "2"]);
}

#[test]
fn a_single_file_that_is_written_at_least_once_appears_at_each_stop_with_the_rows_from_before_a_crash() {
    let mut world = World::new();
    let path = world.folder.path().join("x.csv");
    let statements = format!(
        "CREATE TABLE a WITH ('connector' = 'file', 'path' = '{}', 'format' = 'csv', 'delivery' = 'at-least-once')
         AS SELECT id + 0 / amount FROM events;",
        path.display()
    );
    let run = world.run(&statements, StartOptions::default(), &[(1, 1)]);
    let store = Store::existing(&world.folder.path().join("store").display().to_string(), "pipeline").unwrap();
    let has_position = |manifest: Manifest| {
        manifest.sources.iter().flat_map(|source| &source.splits).any(|split| split.start.position > Some(0))
    };
    run.wait_until("a checkpoint with the row", || newest_manifest(&store).is_some_and(has_position));
    world.happen(&[(1, 0)]);
    run.error();
    let statements = statements.replace("0 / amount", "0");
    world.happen(&[(1, 1)]);
    let run = world.start(&statements, StartOptions::default());
    wait_for_rows(&run, "source events", 2);
    run.stop();
    assert_eq!(fs::read_to_string(&path).unwrap(), "0\n1\n2\n");
    world.start(&statements, StartOptions::default()).stop();
    assert_eq!(fs::read_to_string(&path).unwrap(), "0\n1\n2\n");
    fs::remove_file(&path).unwrap();
    world.run(&statements, StartOptions::default(), &[(1, 1), (1, 1)]).stop();
    assert_eq!(fs::read_to_string(&path).unwrap(), "3\n4\n");
    world.run(&statements.replace("x.csv", "y.csv"), StartOptions::default(), &[(1, 1)]).stop();
    world.run(&statements.replace("x.csv", "y.csv"), StartOptions::default(), &[(1, 1)]).stop();
    let second = format!("y-{}.csv", newest_manifest(&store).unwrap().epoch);
    assert_eq!(["y.csv", &second].map(|name| fs::read_to_string(path.with_file_name(name)).unwrap()), ["5\n", "6\n"]);
}

#[test]
fn only_the_table_s_own_option_adds_the_past_to_a_target_with_rows() {
    let mut world = World::new();
    let path = world.folder.path().join("x").display().to_string();
    let declare =
        |options: &str| format!("CREATE TABLE a (id BIGINT) WITH ('connector' = 'delta', 'path' = '{path}'{options});");
    Run::start(&(declare("") + "INSERT INTO a VALUES (7);"), 1, None).finish();
    world.run(COPY, StartOptions::default(), &[(1, 1)]).stop();
    let added = |options: &str| format!("{COPY} {} INSERT INTO a SELECT id FROM events;", declare(options));
    let error = world.start(&added(""), with(|options| options.recompute = true)).error();
    assert!(error.advice().is_some_and(|advice| advice.contains("'backfill' = 'always'")), "{error}");
    world.run(&added(", 'backfill' = 'always'"), StartOptions::default(), &[(1, 1)]).stop();
    let read = "CREATE TABLE out (id BIGINT) WITH ('connector' = 'memory'); INSERT INTO out SELECT * FROM a;";
    assert_eq!(Run::start(&(declare("") + read), 1, None).finish(), ["0", "1", "7"]);
}

#[test]
fn a_target_that_was_written_after_the_restored_checkpoint_is_not_filled_again() {
    let mut world = World::new();
    let path = world.folder.path().join("x").display().to_string();
    let added =
        format!("{COPY} CREATE TABLE a WITH ('connector' = 'delta', 'path' = '{path}') AS SELECT id FROM events;");
    world.run(COPY, StartOptions::default(), &[(1, 1)]).stop();
    let (store, before) = (world.folder.path().join("store"), world.folder.path().join("before"));
    assert!(std::process::Command::new("cp").arg("-a").args([&store, &before]).status().unwrap().success());
    world.run(&added, StartOptions::default(), &[(1, 1)]).stop();
    fs::remove_dir_all(&store).unwrap();
    fs::rename(before, store).unwrap();
    let error = world.start(&added, StartOptions::default()).error();
    assert!(error.to_string().contains("may get rows twice"), "{error}");
}

#[test]
fn a_folder_beneath_a_file_ends_the_run() {
    let mut world = World::new();
    let path = world.folder.path().join("events.csv/out").display().to_string();
    let statements = format!(
        "CREATE TABLE a WITH ('connector' = 'file', 'path' = '{path}/', 'format' = 'csv') AS SELECT id FROM events;"
    );
    let error = world.start(&statements, StartOptions::default()).error();
    assert!(error.advice().is_some_and(|advice| advice.contains("a part of its path is a file")), "{error}");
}

#[test]
fn a_column_that_no_query_has_read_is_never_null_for_one_that_is_new_or_computed_again() {
    let by_age = "SELECT age, 100 / coalesce(age, 0) * count(*) FROM users GROUP BY age";
    for is_new in [true, false] {
        let mut world = World::new();
        world.change_users(&[(1, Some((1, 10))), (2, Some((1, 10))), (3, Some((1, 50)))]);
        let old = keyed("t", "SELECT id, team FROM users");
        let run = world.start(&old, StartOptions::default());
        wait_for_rows(&run, "source users", 3);
        run.stop();
        let changed = old.replace("team FROM", "age FROM");
        if !is_new {
            world.start(&changed, with(|options| options.from_now = true)).stop();
        }
        let statements = if is_new { old + &keyed("t2", by_age) } else { changed };
        world.start(&statements, with(|options| options.recompute = !is_new)).stop();
        let (table, expected) =
            if is_new { ("t2", &["10 20", "50 2"][..]) } else { ("t", &["1 10", "2 10", "3 50"][..]) };
        assert_eq!(world.tables[table].rows(), expected);
    }
}

#[test]
fn a_new_table_takes_neither_the_state_of_a_query_that_stays_nor_the_results_of_one_that_goes() {
    let count =
        |table: &str, rows: &str| keyed(table, &format!("SELECT user_id, count(*) FROM {rows} GROUP BY user_id"));
    let mut world = World::new();
    let old = count("t", "events");
    world.run(&old, StartOptions::default(), &[(1, 1), (1, 9)]).stop();
    let twin = count("t2", "(SELECT user_id, id FROM events)");
    world.run(&format!("{twin}{old}"), with(|options| options.from_now = true), &[(1, 9)]).stop();
    assert_eq!(world.tables["t"].rows(), ["1 3"]);
    world.run(&count("t3", "events WHERE amount > 5"), with(|options| options.drop_state = true), &[]).stop();
    assert_eq!(world.tables["t3"].rows(), ["1 2"]);
}

#[test]
fn a_table_is_corrected_from_the_state_that_it_shared_with_a_query_that_stays() {
    for_seeds(2, |rng| {
        let counts = |rows: &str| format!("SELECT user_id, count(*) FROM {rows} GROUP BY user_id");
        let statements = |rows| keyed("t", &counts("events")) + &keyed("t2", &counts(rows));
        let mut world = World::new();
        world.settings =
            random_state_memory(rng).map_or(String::new(), |bytes| format!("SET 'state_memory' = '{bytes} B';"));
        world.run(&statements("events"), StartOptions::default(), &[(1, 1), (2, 1), (2, 9)]).stop();
        world.run(&statements("events WHERE amount > 5"), with(|options| options.recompute = true), &[(3, 9)]).stop();
        assert_eq!(
            [world.tables["t"].rows(), world.tables["t2"].rows()],
            [&["1 1", "2 2", "3 1"][..], &["2 1", "3 1"]]
        );
    });
}

#[test]
fn a_table_is_corrected_from_a_dropped_state_when_its_query_becomes_that_of_another() {
    let counts = |rows: &str| format!("SELECT user_id, count(*) FROM {rows} GROUP BY user_id");
    let large = "events WHERE amount > 5";
    let statements = |rows| keyed("t", &counts(large)) + &keyed("t2", &counts(rows));
    let mut world = World::new();
    world.run(&statements("events"), StartOptions::default(), &[(1, 1), (2, 1), (2, 9)]).stop();
    let options = with(|options| (options.drop_state, options.recompute) = (true, true));
    world.run(&statements(large), options, &[(3, 9)]).stop();
    assert_eq!(world.tables["t2"].rows(), ["2 1", "3 1"]);
}

#[test]
fn a_new_keyed_table_looks_rows_up_in_state_without_positions() {
    let mut world = World::new();
    world.change_users(&[(1, Some((1, 10))), (2, Some((2, 10))), (1, Some((3, 10)))]);
    let old = format!("{COPY}{}", keyed("t", "SELECT id, team FROM users"));
    let run = world.run(&old, StartOptions::default(), &[(1, 9), (2, 5), (1, 7), (2, 6)]);
    wait_for_rows(&run, "source users", 3);
    run.stop();
    let last = keyed("t2", "SELECT coalesce(team, 0), amount FROM events e JOIN users u ON u.id = e.user_id");
    world.run(&format!("{old}{last}"), StartOptions::default(), &[(2, 1)]).stop();
    assert_eq!(world.tables["t2"].rows(), ["2 1", "3 7"]);
}

#[test]
fn a_new_query_gets_the_order_of_a_tables_rows_while_the_others_keep_their_state() {
    let old = "INSERT INTO log SELECT id, age FROM users;";
    let newest = keyed("t", "SELECT coalesce(team, 0), id FROM users ON CONFLICT DO DEDUPLICATE");
    for_seeds(2, |rng| {
        for from_now in [false, true] {
            let mut world = World::new();
            world.settings =
                random_state_memory(rng).map_or(String::new(), |bytes| format!("SET 'state_memory' = '{bytes} B';"));
            let users = [(3, Some((1, 7))), (1, Some((1, 7))), (2, Some((1, 7))), (4, Some((1, 7))), (4, None)];
            world.change_users(&users);
            let first = if from_now { old.replace("age", "team") } else { old.to_owned() };
            let run = world.start(&first, StartOptions::default());
            wait_for_rows(&run, "source users", users.len());
            run.stop();
            let (written, statements) = (world.log.batches().len(), format!("{first}{newest}"));
            world.start(&statements, with(|options| options.from_now = from_now)).stop();
            assert_eq!(world.log.batches().len(), written, "the old table got rows again");
            assert!(from_now || world.tables["t"].rows() == ["1 2"], "{:?}", world.tables["t"].rows());
            world.change_users(&[(2, None), (3, None)]);
            let run = world.start(&statements, StartOptions::default());
            wait_for_rows(&run, "source users", 2);
            run.stop();
            assert_eq!(world.tables["t"].rows(), ["1 1"]);
            assert_eq!(net_rows(&world.log.batches()), [if from_now { "1 1" } else { "1 7" }]);
        }
    });
}

#[test]
fn reading_a_table_again_changes_nothing_that_other_queries_hold() {
    let newest = keyed("t", "SELECT coalesce(team, 0), id FROM users ON CONFLICT DO DEDUPLICATE");
    let old = format!("INSERT INTO log SELECT id, CAST(date_part('microsecond', seen) AS BIGINT) FROM users; {newest}");
    let statements = format!("{old}{}", keyed("t2", "SELECT id, age FROM users"));
    let mut world = World::new();
    world.change_users(&[(2, Some((1, 5))), (1, Some((2, 6))), (1, Some((1, 7))), (1, Some((1, 8)))]);
    let run = world.start(&old, StartOptions::default());
    wait_for_rows(&run, "source users", 4);
    run.stop();
    world.start(&statements, StartOptions::default()).stop();
    assert_eq!([world.tables["t"].rows(), world.tables["t2"].rows()], [&["1 1"][..], &["1 8", "2 5"]]);
    world.change_users(&[(1, None), (2, None)]);
    let run = world.start(&statements, StartOptions::default());
    wait_for_rows(&run, "source users", 2);
    run.stop();
    assert_eq!([net_rows(&world.log.batches()), world.tables["t"].rows(), world.tables["t2"].rows()].concat(), [""; 0]);
}

#[test]
fn a_changed_computed_column_is_filled_again_but_not_under_a_query_that_holds_it() {
    let statements = |added: i64, others: &str| {
        format!(
            "CREATE TABLE ranked (id BIGINT NOT NULL, team BIGINT, place AS team + {added}, PRIMARY KEY (id) NOT ENFORCED)
             WITH ('connector' = 'file', 'path' = '@/users.json', 'format' = 'debezium-json', 'scan.follow' = 'true');
             {}{others}",
            keyed("t", "SELECT 0, sum(place) FROM ranked")
        )
    };
    let mut world = World::new();
    let folder = world.folder.path().display().to_string();
    let statements = |added, others| statements(added, others).replace('@', &folder);
    world.change_users(&[(1, Some((10, 0))), (2, Some((20, 0)))]);
    let run = world.start(&statements(1, ""), StartOptions::default());
    wait_for_rows(&run, "source ranked", 2);
    run.stop();
    let places = keyed("t2", "SELECT id, place FROM ranked");
    world.start(&statements(2, ""), with(|options| options.from_now = true)).stop();
    let error = world.start(&statements(2, &places), StartOptions::default()).error();
    assert!(error.to_string().ends_with("the state of table \"ranked\" lacks columns (place)"), "{error}");
    world.start(&statements(2, &places), with(|options| options.recompute = true)).stop();
    assert_eq!([world.tables["t"].rows(), world.tables["t2"].rows()], [&["0 34"][..], &["1 12", "2 22"]]);
}

#[test]
fn other_code_of_a_function_and_other_options_of_a_format_are_computed_again() {
    let mut world = World::new();
    let folder = world.folder.path().to_owned();
    let statements = |null: &str| {
        format!(
            "CREATE TABLE sales (id BIGINT, user_id BIGINT, amount BIGINT)
             WITH ('connector' = 'file', 'path' = '{0}/events.csv', 'format' = 'csv', 'csv.null' = '{null}', 'scan.follow' = 'true');
             CREATE FUNCTION fee(a BIGINT, b BIGINT) RETURNS BIGINT LANGUAGE wasm AS '{0}/fee.wasm';
             {1}",
            folder.display(),
            keyed("t", "SELECT 0, sum(paid) FROM (SELECT fee(amount, 100) AS paid FROM sales WHERE amount IS NOT NULL)")
        )
    };
    let mut code = include_bytes!("../../../examples/wasm/fee.wasm").to_vec();
    fs::write(folder.join("fee.wasm"), &code).unwrap();
    world.happen(&[(1, 1000), (1, 2000)]);
    let run = world.start(&statements("-"), StartOptions::default());
    wait_for_rows(&run, "source sales", 2);
    run.stop();
    assert_eq!(world.tables["t"].rows(), ["0 300"]);
    // its divisor, `i64.const 1000`, becomes 500
    let divisor = code.windows(3).position(|bytes| bytes == b"\x42\xe8\x07").unwrap();
    code[divisor..divisor + 3].copy_from_slice(b"\x42\xf4\x03");
    fs::write(folder.join("fee.wasm"), &code).unwrap();
    for (null, expected) in [("-", "0 600"), ("1000", "0 400")] {
        world.start(&statements(null), with(|options| options.recompute = true)).stop();
        assert_eq!(world.tables["t"].rows(), [expected]);
    }
}

#[test]
fn a_table_is_corrected_when_its_groups_of_changes_get_a_maximum() {
    let mut world = World::new();
    let by_team = |value: &str| keyed("t", &format!("SELECT team, {value} FROM users GROUP BY team"));
    world.change_users(&[(1, Some((10, 3))), (2, Some((10, 4)))]);
    let run = world.start(&by_team("sum(age)"), StartOptions::default());
    wait_for_rows(&run, "source users", 2);
    run.stop();
    let options = StartOptions { recompute: true, drop_state: true, ..StartOptions::default() };
    world.start(&by_team("sum(age) + max(age)"), options).stop();
    assert_eq!(world.tables["t"].rows(), ["10 11"]);
}

#[test]
fn a_view_loses_the_groups_of_a_dropped_aggregate_whose_successor_begins_now() {
    let mut world = World::new();
    world.run(&view("v", TOTALS), StartOptions::default(), &[(1, 10), (2, 20)]).stop();
    let options = StartOptions { from_now: true, drop_state: true, ..StartOptions::default() };
    let run =
        world.run(&view("v", "SELECT user_id, max(amount) AS spent FROM events GROUP BY user_id"), options, &[(1, 4)]);
    run.wait_until("the new group alone", || rows_of_view(&run, "v") == ["1 4"]);
    run.stop();
}

#[test]
fn a_sum_of_groups_follows_the_aggregate_that_replaces_theirs() {
    let total = |call: &str| {
        keyed("t", &format!("SELECT 0, sum(n) FROM (SELECT {call}(amount) AS n FROM events GROUP BY user_id)"))
    };
    for (from_now, expected) in [(false, "0 60"), (true, "0 40")] {
        let mut world = World::new();
        world.run(&total("sum"), StartOptions::default(), &[(1, 10), (1, 7), (2, 20)]).stop();
        let options = StartOptions { from_now, drop_state: true, ..StartOptions::default() };
        world.run(&total("max"), options, &[(1, 40)]).stop();
        assert_eq!(world.tables["t"].rows(), [expected]);
    }
}

#[test]
fn a_union_loses_the_groups_of_a_replaced_part_but_no_rows_to_an_added_one() {
    let part = |call: &str| format!("SELECT user_id, {call}(amount) AS n FROM events GROUP BY user_id");
    let options = || StartOptions { from_now: true, drop_state: true, ..StartOptions::default() };
    let with_counts = |call| view("v", &format!("{} UNION ALL {}", part("count"), part(call)));
    let mut world = World::new();
    world.run(&with_counts("sum"), StartOptions::default(), &[(1, 10), (2, 20)]).stop();
    let run = world.run(&with_counts("max"), options(), &[(1, 4)]);
    run.wait_until("no sums", || rows_of_view(&run, "v") == ["1 2", "1 4", "2 1"]);
    run.stop();

    let old = format!("{} UNION ALL SELECT user_id, amount FROM events", part("count"));
    let mut world = World::new();
    world.run(&view("v", &old), StartOptions::default(), &[(1, 10)]).stop();
    let run = world.run(&view("v", &format!("{old} UNION ALL {}", part("-max"))), options(), &[(1, 4)]);
    run.wait_until("the earlier row, too", || rows_of_view(&run, "v") == ["1 -4", "1 10", "1 2", "1 4"]);
    run.stop();
}

#[test]
fn the_rows_that_a_view_keeps_of_a_source_are_the_past_of_other_queries() {
    let all = view("kept", "SELECT * FROM events");
    // the queries of events alone, besides the ranking, which needs their order
    for query in QUERIES.iter().filter(|query| !query.contains("users") && !query.contains("largest")) {
        let query = format!("SELECT * FROM ({}) AS q (k, v)", query.replace('@', "1"));
        let mut world = World::new();
        let events: Vec<_> = (0..20).map(|n| (n % 4, n % 7)).collect();
        world.run(&all, StartOptions::default(), &events).stop();
        world.workers = 3;
        let added = format!("{}{all}", view("v", &query));
        let run = world.run(&added, with(|options| options.from_now = true), &[(3, 9)]);
        run.running.control().drain();
        run.wait_until("the end", || run.running.finished());
        assert_eq!(rows_of_view(&run, "v"), world.fresh(&query), "{query}");
        assert_eq!(rows_of_view(&run, "kept").len(), 21);
        run.finish();
    }
}

#[test]
fn kept_rows_find_their_partners_by_another_key() {
    let pairs = |on: &str| {
        format!("SELECT a.user_id + a.spent AS k, b.user_id + b.spent AS v FROM totals a JOIN totals b ON {on}")
    };
    for settings in ["", "SET 'state_memory' = '1 B';"] {
        let mut world = World { settings: settings.to_owned(), ..World::new() };
        for (round, on) in
            (0..).zip(["a.user_id = b.user_id", "a.spent = b.spent", "a.spent < b.spent", "a.spent = b.user_id"])
        {
            world.workers = 2 + round as usize % 2;
            let events: Vec<_> = (0..12 - 3 * round).map(|user| (user, user % 3)).collect();
            let run = world.run(&view("v", &pairs(on)), StartOptions::default(), &events);
            let expected = world.fresh(&pairs(on));
            run.wait_until(on, || rows_of_view(&run, "v") == expected);
            run.stop();
        }
    }
}

#[test]
fn queries_that_differ_only_in_a_joins_condition_keep_their_own_states_in_any_order() {
    let pairs =
        |key: &str| format!("SELECT a.amount, count(*) FROM events a JOIN events b ON a.user_id = b.{key} GROUP BY 1");
    let (old, new) = (keyed("t1", &pairs("user_id")), keyed("t2", &pairs("amount")));
    let mut world = World::new();
    for statements in [old.clone(), format!("{new}{old}"), format!("{new}{old}"), format!("{old}{new}")] {
        world.run(&statements, StartOptions::default(), &[(1, 1), (1, 2), (1, 3)]).stop();
        assert_eq!(world.tables["t1"].rows(), world.fresh(&pairs("user_id")));
    }
    assert_eq!(world.tables["t2"].rows(), world.fresh(&pairs("amount")));
}

#[test]
fn equal_queries_with_different_pasts_keep_their_own_states() {
    let total = |name: &str| view(name, &format!("SELECT sum({name}.amount) AS s FROM events {name}"));
    let (early, late) = (total("early"), total("later"));
    let mut world = World::new();
    world.run(&format!("{COPY}{early}"), StartOptions::default(), &[(1, 100)]).stop();
    world.run(&format!("{COPY}{late}{early}"), with(|options| options.from_now = true), &[(1, 1)]).stop();
    for statements in [format!("{late}{early}"), format!("{early}{late}"), late.clone()] {
        let run = world.start(&format!("{COPY}{statements}"), with(|options| options.drop_state = true));
        assert_eq!(rows_of_view(&run, "later"), ["1"], "{statements}");
        run.stop();
    }
}

#[test]
fn views_keep_the_rows_that_they_shared_when_a_new_query_reads_a_further_column() {
    let old = view("one", "SELECT user_id, ts FROM events")
        + &view("two", "SELECT a.ts, b.ts AS other FROM events a JOIN events b ON a.user_id = b.user_id");
    let mut world = World::new();
    world.run(&old, StartOptions::default(), &[(1, 1), (1, 2)]).stop();
    let run = world.start(&(view("v", TOTALS) + &old), with(|options| options.from_now = true));
    assert_eq!(["one", "two"].map(|name| rows_of_view(&run, name).len()), [2, 4]);
    run.stop();
}

#[test]
fn queries_that_become_equal_share_the_state_that_has_the_whole_past() {
    let query = |from: &str| format!("SELECT user_id, sum(amount) AS s FROM {from} GROUP BY user_id");
    let mut world = World::new();
    for from in ["events e WHERE amount < 50", "events e", "events"] {
        let statements = view("edited", &query(from)) + &view("same", &query("events"));
        let run = world.run(&statements, StartOptions::default(), &[(1, 100), (1, 1)]);
        let expected = world.fresh(&query("events"));
        run.wait_until(from, || rows_of_view(&run, "same") == expected);
        assert!(from != "events" || rows_of_view(&run, "edited") == expected);
        run.stop();
    }
}

#[test]
fn a_changelog_has_each_row_once_when_it_comes_to_share_another_state() {
    let query = |from: &str| format!("SELECT user_id, sum(amount) FROM {from} GROUP BY user_id");
    let both = |one, other| format!("{} INSERT INTO log {};", keyed("t", &query(one)), query(other));
    let mut world = World::new();
    for statements in [both("events e WHERE amount < 50", "events WHERE amount < 50"), both("events e", "events")] {
        world.run(&statements, StartOptions::default(), &[(1, 1)]).stop();
    }
    world.run(&both("events", "events"), StartOptions::default(), &[(1, 1)]).stop();
    assert_eq!(net_rows(&world.log.batches()), ["1 3"]);
}

#[test]
fn edits_that_plans_do_not_print_are_computed_again() {
    for calls in [
        ["sum(amount - user_id - 1)", "sum(amount - (user_id - 1))"],
        [
            "first_value(amount ORDER BY nullif(id, 0) NULLS FIRST)",
            "first_value(amount ORDER BY nullif(id, 0) NULLS LAST)",
        ],
    ] {
        let [old, new] = calls.map(|call| format!("SELECT user_id, {call} FROM events GROUP BY user_id"));
        let mut world = World::new();
        world.run(&keyed("t", &old), StartOptions::default(), &[(1, 100), (1, 7)]).stop();
        world.run(&keyed("t", &new), with(|options| options.recompute = true), &[]).stop();
        assert_eq!(world.tables["t"].rows(), world.fresh(&new), "{new}");
    }
}

#[test]
fn a_view_that_leaves_a_shared_state_from_now_begins_without_results() {
    let mut world = World::new();
    let with_query = |query| format!("{}{}", keyed("t", TOTALS), view("v", query));
    world.run(&with_query(TOTALS), StartOptions::default(), &[(1, 10), (2, 20)]).stop();
    let changed = with_query("SELECT user_id, sum(amount) AS spent FROM events WHERE amount > 1 GROUP BY user_id");
    let run = world.run(&changed, with(|options| options.from_now = true), &[(1, 4)]);
    run.wait_until("the new group alone", || rows_of_view(&run, "v") == ["1 4"]);
    run.stop();
    assert_eq!(world.tables["t"].rows(), ["1 14", "2 20"]);
}

#[test]
fn a_table_of_appended_rows_is_corrected_when_a_left_join_adds_a_value() {
    let mut world = World::new();
    world.change_users(&[(1, Some((10, 3)))]);
    let with_users = |query: &str| view("v", "SELECT * FROM users") + &keyed("t", query);
    let run = world.run(&with_users("SELECT id, amount FROM events"), StartOptions::default(), &[(1, 10), (2, 20)]);
    wait_for_rows(&run, "source users", 1);
    run.stop();
    let joined = "SELECT e.id, amount + coalesce(age, 0) FROM events e LEFT JOIN users u ON u.id = user_id";
    world.start(&with_users(joined), with(|options| options.recompute = true)).stop();
    assert_eq!(world.tables["t"].rows(), ["0 13", "1 20"]);
}

#[test]
fn tables_with_different_states_are_corrected_when_they_get_the_same_query() {
    let counts = |table, condition| {
        keyed(table, &format!("SELECT user_id, count(*) FROM events WHERE {condition} GROUP BY user_id"))
    };
    let staying = counts("t", "amount < 3") + &counts("t2", "amount > 7");
    let statements = |one, other| format!("{staying}{}{}", counts("t3", one), counts("t4", other));
    let mut world = World::new();
    world.run(&statements("amount < 3", "amount > 7"), StartOptions::default(), &[(1, 1), (2, 5), (3, 9)]).stop();
    world.run(&statements("amount = 5", "amount = 5"), with(|options| options.recompute = true), &[(4, 5)]).stop();
    let rows = ["t", "t2", "t3", "t4"].map(|table| world.tables[table].rows().join(", "));
    assert_eq!(rows, ["1 1", "3 1", "2 1, 4 1", "2 1, 4 1"]);
}

#[test]
fn a_table_behind_distinct_is_corrected() {
    // in the second a key has several rows, which are sorted by their arrival
    for (value, expected) in [("0", ["2 0", "3 0"]), ("amount", ["2 7", "3 9"])] {
        let statements =
            |least| keyed("t", &format!("SELECT DISTINCT user_id, {value} FROM events WHERE amount > {least}"));
        let mut world = World::new();
        world.run(&statements(0), StartOptions::default(), &[(1, 1), (2, 9), (2, 7), (2, 1)]).stop();
        world.run(&statements(5), with(|options| options.recompute = true), &[(3, 9)]).stop();
        assert_eq!(world.tables["t"].rows(), expected);
    }
}

#[test]
fn a_copy_deletes_a_row_from_before_its_changes_began() {
    let (copy, counts) =
        ("SELECT id, 42 / coalesce(team, 0) FROM users", "INSERT INTO log SELECT 0, count(*) FROM users;");
    for others in ["", counts] {
        let mut world = World::new();
        let filled = [("1", "1 5"), ("2", "2 5"), ("3", "3 5")].map(|(key, row)| (key.to_owned(), row.to_owned()));
        world
            .tables
            .insert("t".into(), KeyedTable { rows: Arc::new(Mutex::new(filled.into())), ..KeyedTable::default() });
        world.change_users(&[(1, None), (2, Some((6, 0))), (2, None), (4, Some((7, 0)))]);
        // Debezium fills a deletion's other columns with blank values
        world.append("users.json", "{\"op\":\"d\",\"before\":{\"id\":5,\"team\":0}}\n");
        let run = world.start(&(keyed("t", copy) + others), StartOptions::default());
        wait_for_rows(&run, "source users", 5);
        run.stop();
        assert_eq!(world.tables["t"].rows(), ["3 5", "4 6"]);
        assert_eq!(net_rows(&world.log.batches()).concat(), if others.is_empty() { "" } else { "0 1" });
    }
}

#[test]
fn rows_keep_their_order_and_can_be_deleted_after_a_change_of_on_conflict() {
    let mut world = World::new();
    let phases = [
        ("NOTHING", [(1, Some((1, 7))), (2, Some((1, 7))), (1, Some((1, 8)))], "1 1"),
        ("DEDUPLICATE", [(5, Some((2, 7))), (1, None), (2, None)], "2 5"),
        ("DEDUPLICATE", [(4, Some((2, 7))), (3, Some((2, 7))), (6, Some((2, 7)))], "2 6"),
        ("NOTHING", [(5, None), (6, Some((2, 8))), (4, Some((2, 8)))], "2 4"),
    ];
    for (action, users, expected) in phases {
        world.change_users(&users);
        let insert = keyed("t", &format!("SELECT coalesce(team, 0), id FROM users ON CONFLICT DO {action}"));
        let run = world.start(&insert, with(|options| options.drop_state = true));
        wait_for_rows(&run, "source users", users.len());
        run.stop();
        assert_eq!(world.tables["t"].rows(), [expected], "{action}");
    }
}

#[test]
fn a_row_with_null_in_a_new_column_leaves_a_refilled_sink_if_the_first_epoch_deletes_it() {
    let mut world = World::new();
    world.append("users.json", "{\"op\":\"c\",\"after\":{\"id\":1,\"team\":1}}\n");
    world.change_users(&[(2, Some((1, 10)))]);
    let run = world.start(&keyed("t", "SELECT id, team FROM users"), StartOptions::default());
    wait_for_rows(&run, "source users", 2);
    run.stop();
    world.change_users(&[(1, None), (3, Some((1, 30)))]);
    let run = world.start(&keyed("t", "SELECT id, age FROM users"), with(|options| options.recompute = true));
    run.wait_until("the new row", || world.tables["t"].rows().contains(&"3 30".to_owned()));
    run.stop();
    assert_eq!(world.tables["t"].rows(), ["2 10", "3 30"]);
}
