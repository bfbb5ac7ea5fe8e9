//! A year in fast motion: a pipeline with each kind of step, whose keys and files come and go, needs no more at its end than in its spring.
//!
//! Input comes in *deliveries*, between which event time and the wall clock skip ahead. `HIGHWATER_YEAR_DELIVERIES` is their number.

use crate::support::clock::SkippingClock;
use crate::support::kafka::{produce, producer};
use crate::support::landing::{Run, land, newest_manifest, write_lines};
use crate::support::pipeline::{Shape, run_with};
use crate::{ALLOCATED, ALONE, FREED};
use highwater::connector::builtin::Builtin;
use highwater_broker::{Broker, Config};
use highwater_checkpoint::log::Log;
use highwater_checkpoint::store::{Fault, Faults, Operation, Store};
use highwater_runtime::{Environment, Maintenance};
use highwater_testkit::depth;
use rdkafka::producer::BaseProducer;
use serde_json::json;
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tempfile::TempDir;

const YEAR: Duration = Duration::from_secs(360 * 24 * 60 * 60);

/// Rows that each table gets with a delivery. Steps clean up after some thousand dead keys, and a quarter has to see that happen.
const ROWS: usize = 1200;

/// Number of deliveries after which the files of one are deleted.
const FILES_KEPT: usize = 2;

/// What grows with age is more than three times as large in the last quarter as in the first.
const TOLERANCE: f64 = 1.5;

/// `users` has no time to live: its state goes with its deleted keys.
const QUERIES: [&str; 17] = [
    "SELECT k, count(DISTINCT v) FROM tumble(clicks, ts, INTERVAL '10' SECOND) GROUP BY window_start, k",
    "SELECT k, sum(v) FROM hop(orders, ts, INTERVAL '5' SECOND, INTERVAL '20' SECOND) GROUP BY window_start, k",
    "SELECT k, array_agg(v) FROM clicks GROUP BY k, SESSION(ts, INTERVAL '1' MINUTE)",
    "SELECT a.v, b.v AS other FROM clicks a FULL JOIN orders b ON a.k = b.k AND b.ts BETWEEN a.ts AND a.ts + INTERVAL '20' SECOND",
    "SELECT a.v, b.v AS other FROM clicks a ASOF JOIN orders b ON a.k = b.k AND a.ts >= b.ts",
    "SELECT a.v, b.v AS other FROM orders a JOIN users FOR SYSTEM_TIME AS OF a.ts AS b ON a.v = b.v",
    "SELECT a.v, b.v AS other FROM clicks a LEFT JOIN users b ON a.k = b.k",
    "SELECT sum(v) OVER (PARTITION BY k ORDER BY ts RANGE INTERVAL '1' MINUTE PRECEDING) FROM orders EMIT ON WINDOW CLOSE",
    "SELECT lag(v) OVER (PARTITION BY k ORDER BY v) FROM clicks",
    "SELECT * FROM clicks MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts MEASURES b.v AS v
       PATTERN (a b+ c) WITHIN INTERVAL '1' MINUTE DEFINE b AS b.v > a.v)",
    "SELECT k, sum(v), max(v) FROM facts GROUP BY k",
    "SELECT DISTINCT k FROM orders",
    "SELECT v FROM clicks QUALIFY row_number() OVER (PARTITION BY k ORDER BY v DESC) <= 2",
    "SELECT k, sum(v), count(*) FROM users GROUP BY k",
    "SELECT k, max(v), count(DISTINCT v) FROM users GROUP BY k",
    "SELECT v FROM users QUALIFY rank() OVER (PARTITION BY k ORDER BY v) <= 2",
    "SELECT count(*) FROM lines",
];

/// Counts the requests to a store.
#[derive(Default)]
struct Requests {
    gets: AtomicUsize,
    creates: AtomicUsize,
    manifests: AtomicUsize,
}

impl Faults for Requests {
    fn before(&self, operation: Operation, path: &str) -> Option<Fault> {
        self.gets.fetch_add(usize::from(operation == Operation::Get), Relaxed);
        self.creates.fetch_add(usize::from(operation == Operation::Create), Relaxed);
        self.manifests.fetch_add(usize::from(operation == Operation::Create && path.contains("manifest")), Relaxed);
        None
    }
}

/// Everything around the pipeline.
struct Outside {
    folder: TempDir,
    producer: BaseProducer,
    broker: Broker,
    clock: Arc<SkippingClock>,
    store: Store,
    requests: Arc<Requests>,
    /// The rows that the pipeline has copied exactly once.
    copies: usize,
}

impl Outside {
    fn new() -> Self {
        // the broker's records are on the same heap
        let config = Config { listen: "127.0.0.1:0".into(), memory_limit: 1 << 20, ..Config::default() };
        let broker = Broker::start(config).unwrap();
        broker.create_topic("orders", 1).unwrap();
        let clock = Arc::new(SkippingClock::default());
        let outside = Outside {
            folder: tempfile::tempdir().unwrap(),
            producer: producer(&broker.address(), &[]),
            broker,
            store: Store::in_memory_by("year", clock.clone()),
            clock,
            requests: Arc::default(),
            copies: 0,
        };
        ["clicks", "users", "lines", "copies"].iter().for_each(|table| fs::create_dir(outside.path(table)).unwrap());
        outside.insert_facts("WHERE v < 0", 0, 0);
        outside
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Each `version` has a step that the others do not have.
    fn definition(&self, version: usize, state_memory: &str) -> String {
        let columns = "k BIGINT, v BIGINT, ts TIMESTAMP(6), WATERMARK FOR ts AS ts";
        let followed = |connector: &str, name: &str| {
            format!(
                "'connector' = '{connector}', 'path' = '{}/', 'scan.follow' = 'true', 'scan.follow.interval' = '100 ms'",
                self.path(name).display()
            )
        };
        let of_version = format!("SELECT k + {version}, min(v) FROM orders GROUP BY k + {version}");
        let queries = QUERIES.into_iter().chain([of_version.as_str()]).enumerate();
        let sinks = queries.map(|(n, query)| format!("CREATE TABLE o{n} WITH ('connector' = 'blackhole') AS {query};"));
        format!(
            "SET 'tick' = '100 ms'; SET 'inflight_epochs' = '2'; SET 'checkpoint_interval' = '1 epochs'; SET 'idle_timeout' = 'off';
             SET 'state_memory' = '{state_memory}'; SET 'unbounded_state' = 'true';
             CREATE TABLE clicks ({columns}) WITH ({}, 'format' = 'json', 'state.ttl' = '1 h');
             CREATE TABLE users ({columns}, PRIMARY KEY (v) NOT ENFORCED) WITH ({}, 'format' = 'debezium-json');
             CREATE TABLE lines (line STRING) WITH ({}, 'format' = 'raw');
             CREATE TABLE facts ({columns}) WITH ({}, 'state.ttl' = '1 h');
             CREATE TABLE orders ({columns}) WITH (
               'connector' = 'kafka', 'properties.bootstrap.servers' = '{}', 'topic' = 'orders', 'format' = 'json', 'state.ttl' = '1 h');
             CREATE TABLE copies WITH ('connector' = 'file', 'path' = '{}/', 'format' = 'json', 'sink.rolling.interval' = '1 ms')
               AS SELECT v FROM clicks;
             {}",
            followed("file", "clicks"),
            followed("file", "users"),
            followed("file", "lines"),
            followed("delta", "facts"),
            self.broker.address(),
            self.path("copies").display(),
            sinks.collect::<String>(),
        )
    }

    fn start(&self, version: usize, workers: usize, state_memory: &str) -> Run {
        let mut environment = Environment {
            store: Some(Store::faulty(self.store.clone(), self.requests.clone())),
            // a delivery stands for many checkpoints
            maintenance: Maintenance { deltas_min: 2, merge_every: 4, sweep_every: 1, ..Maintenance::default() },
            ..Environment::new(self.clock.clone())
        };
        environment.start_options.drop_state = true;
        Run::start_in(&self.definition(version, state_memory), Builtin::default(), workers, environment)
    }

    fn insert_facts(&self, condition: &str, first: usize, second: u64) {
        let rows: Vec<String> = (first..first + ROWS).map(|v| format!("({v})")).collect();
        let text = format!(
            "CREATE TABLE facts (k BIGINT, v BIGINT, ts TIMESTAMP(6)) WITH ('connector' = 'delta', 'path' = '{}');
             INSERT INTO facts SELECT v / 4, v, to_timestamp_seconds({second}) FROM (VALUES {}) AS t (v) {condition};",
            self.path("facts").display(),
            rows.join(", ")
        );
        run_with(&text, &Builtin::default(), Shape::Threads(1)).1.unwrap();
    }

    /// Gives each table rows with new keys, and deletes old users and old files.
    fn deliver(&self, number: usize, interval: Duration) {
        self.clock.skip(interval);
        let (first, second) = (number * ROWS, number as u64 * interval.as_secs());
        let row = |v: usize| {
            let time = std::time::UNIX_EPOCH + Duration::from_secs(second + (v % ROWS) as u64);
            json!({"k": v / 4, "v": v, "ts": humantime::format_rfc3339(time).to_string()})
        };
        let rows: Vec<String> = (first..first + ROWS).map(|v| row(v).to_string()).collect();
        let change = |v: usize| match v.checked_sub(ROWS + 1) {
            Some(old) if v % 2 == 1 => json!({"op": "d", "before": row(old)}).to_string(),
            _ => json!({"op": "c", "after": row(v)}).to_string(),
        };
        let changes: Vec<String> = (first..first + ROWS).map(change).collect();
        for (table, file, lines) in [("clicks", "0.gz", &rows), ("users", "0.gz", &changes), ("lines", "0.txt", &rows)]
        {
            let folder = |number: usize| self.path(table).join(format!("{number:05}"));
            land(&folder(number), |folder| write_lines(&folder.join(file), lines));
            number.checked_sub(FILES_KEPT).into_iter().for_each(|old| fs::remove_dir_all(folder(old)).unwrap());
        }
        produce(&self.producer, "orders", 0, rows.iter().map(|row| (Some(row.as_bytes()), 0)));
        self.insert_facts("", first, second);
    }

    /// Reads the finished files of the table `copies`, and deletes them.
    fn consume(&mut self) {
        for entry in fs::read_dir(self.path("copies")).unwrap().map(Result::unwrap) {
            if entry.file_name().to_string_lossy().starts_with("part-") {
                self.copies += fs::read_to_string(entry.path()).unwrap().lines().count();
                fs::remove_file(entry.path()).unwrap();
            }
        }
    }

    /// The sizes of all that could grow.
    fn measure(&self, run: &Run) -> Vec<(&'static str, usize)> {
        let objects = self.store.list("").unwrap();
        let mut manifest = newest_manifest(&self.store).unwrap();
        // The number of deltas awaiting compaction varies with the machine's load. The totals of the store still include them.
        manifest.state.retain(|object| object.base);
        let metrics = run.running.metrics().exposition().unwrap();
        let samples = || metrics.lines().filter(|line| !line.starts_with('#'));
        let state = samples().filter(|line| {
            ["highwater_step_state_bytes", "highwater_step_spilled_bytes"].iter().any(|name| line.starts_with(name))
        });
        let value = |line: &str| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap() as usize;
        let entries = |folder| fs::read_dir(folder).map_or(1, Iterator::count);
        let checkpoints = self.requests.manifests.swap(0, Relaxed).max(1);
        vec![
            ("bytes of state", state.map(value).sum()),
            ("objects in the store", objects.len()),
            ("bytes in the store", objects.iter().map(|object| object.bytes as usize).sum()),
            ("bytes of the manifest without deltas", serde_json::to_vec(&manifest).unwrap().len()),
            ("bytes of its bases and outputs", manifest.objects().map(|object| object.bytes as usize).sum()),
            ("records of the log", Log::read(&self.store).unwrap().records().len()),
            ("writes of a checkpoint", self.requests.creates.swap(0, Relaxed) / checkpoints),
            ("series", samples().count()),
            ("descriptors", entries("/proc/self/fd")),
            ("threads", entries("/proc/self/task")),
        ]
    }
}

fn heap() -> usize {
    let freed = FREED.load(Relaxed);
    ALLOCATED.load(Relaxed) - freed
}

/// Lives through a year. `restart` gives the workers and the `state_memory` of the new version that begins a month, if one does.
fn check_year(restart: impl Fn(usize) -> Option<(usize, &'static str)>) {
    let _alone = ALONE.lock();
    let deliveries = std::env::var("HIGHWATER_YEAR_DELIVERIES").map_or(depth(36, 48), |text| text.parse().unwrap());
    let (per_month, interval) = (deliveries / 12, YEAR / deliveries as u32);
    let mut outside = Outside::new();
    let (mut run, mut first_delivery) = (outside.start(0, 2, "1 GiB"), 0);
    let mut sizes: BTreeMap<&str, [Vec<usize>; 12]> = BTreeMap::new();
    for (month, number) in (0..12 * per_month).map(|number| (number / per_month, number)) {
        let mut note = |what, size| sizes.entry(what).or_default()[month].push(size);
        if let Some((workers, state_memory)) = restart(month).filter(|_| number % per_month == 1) {
            run.stop();
            outside.requests.gets.store(0, Relaxed);
            (run, first_delivery) = (outside.start(month + 1, workers, state_memory), number);
            run.wait_until("an epoch", || run.running.snapshot().epochs > 0);
            note("reads of a restart", outside.requests.gets.load(Relaxed));
        }
        outside.deliver(number, interval);
        run.wait_for_input((number + 1 - first_delivery) * ROWS);
        let epoch = run.running.snapshot().epochs;
        run.wait_until("more epochs", || run.running.snapshot().epochs > epoch + 2);
        run.wait_until("a checkpoint", || newest_manifest(&outside.store).is_some());
        outside.consume();
        outside.measure(&run).into_iter().for_each(|(what, size)| note(what, size));
        note("bytes on the heap", heap());
    }
    run.stop();
    outside.consume();
    assert_eq!(outside.copies, 12 * per_month * ROWS);
    let mut grown = Vec::new();
    for (what, months) in &sizes {
        let mean = |months: &[Vec<usize>]| months.concat().iter().sum::<usize>() / months.concat().len();
        let (early, late) = (mean(&months[1..4]), mean(&months[9..]));
        println!("{what}: {early} in months 2 to 4, {late} in months 10 to 12");
        grown.extend((early == 0 || late as f64 > TOLERANCE * early as f64).then_some((what, months)));
    }
    assert!(grown.is_empty(), "{grown:?}");
}

#[test]
fn nothing_grows_in_a_run_of_a_year() {
    check_year(|_| None);
}

#[test]
#[ignore = "slow"]
fn nothing_grows_with_a_new_version_each_month() {
    check_year(|month| Some([(1, "1 GiB"), (3, "0"), (2, "1 GiB")][month % 3]));
}
