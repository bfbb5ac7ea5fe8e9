//! A restart reads only the state that its first rows need, and the savepoint before a change is copied afterwards.

use crate::support::clock::SkippingClock;
use crate::support::landing::{Run, net_rows, newest_manifest};
use highwater::connector::builtin::Builtin;
use highwater_checkpoint::log::Log;
use highwater_checkpoint::savepoint::open_savepoint;
use highwater_checkpoint::store::{Fault, Faults, Operation, Store};
use highwater_runtime::{Environment, Maintenance, StartFrom, StartOptions};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tempfile::NamedTempFile;

/// A growing file of keys and values, and a checkpoint store.
struct Pipeline {
    input: NamedTempFile,
    /// The file of the table that ends.
    bounded: NamedTempFile,
    store: Store,
    clock: Arc<SkippingClock>,
}

impl Pipeline {
    fn new() -> Self {
        let clock = Arc::new(SkippingClock::default());
        let [input, bounded] = [(); 2].map(|()| NamedTempFile::new().unwrap());
        Pipeline { input, bounded, store: Store::in_memory_by("lazy", clock.clone()), clock }
    }

    fn add(&self, rows: impl IntoIterator<Item = (usize, i64)>) {
        let lines: String = rows.into_iter().map(|(k, v)| format!("{{\"k\":{k},\"v\":{v}}}\n")).collect();
        self.input.as_file().write_all(lines.as_bytes()).unwrap();
    }

    fn start(
        &self,
        queries: &str,
        state_memory: &str,
        workers: usize,
        store: Option<Store>,
        start_options: StartOptions,
    ) -> Run {
        let table = |name: &str, follows: bool| {
            let path = if follows { &self.input } else { &self.bounded }.path().display();
            format!(
                "CREATE TABLE {name} (k BIGINT, v BIGINT, wide AS repeat(md5(CAST(k AS STRING)), 32))
                 WITH ('connector' = 'file', 'path' = '{path}', 'format' = 'json', 'scan.follow' = '{follows}');"
            )
        };
        let text = format!(
            "SET 'tick' = '20 ms'; SET 'checkpoint_interval' = '1 epochs'; SET 'checkpoint_retain' = '1';
             SET 'unbounded_state' = 'true'; SET 'state_memory' = '{state_memory}'; {} {} {} {queries}",
            table("t", true),
            table("u", true),
            table("bounded", false)
        );
        let maintenance = Maintenance { deltas_min: 2, sweep_every: 1, ..Maintenance::default() };
        let environment = Environment { store, maintenance, start_options, ..Environment::new(self.clock.clone()) };
        Run::start_in(&text, Builtin::default(), workers, environment)
    }

    fn resume(&self, queries: &str, state_memory: &str, workers: usize) -> Run {
        self.start(queries, state_memory, workers, Some(self.store.clone()), StartOptions::default())
    }

    /// Waits for a checkpoint after the next `rows`, and lets all garbage become old enough for the sweep.
    fn commit(&self, run: &Run, rows: impl IntoIterator<Item = (usize, i64)>) {
        let newest = || Log::read(&self.store).unwrap().last_epoch();
        let before = newest();
        self.add(rows);
        run.wait_until("a checkpoint", || newest() > before);
        self.clock.skip(Duration::from_secs(3600));
    }
}

/// Stops `run` after it has read so many `rows`, and returns its answer to `query`.
fn final_answer(run: Run, rows: usize, query: &str) -> Vec<String> {
    run.wait_for_input(rows);
    let views = run.running.views();
    run.stop();
    net_rows(&views.query(query).unwrap().batches)
}

/// Counts the bytes of state that are read. It refuses downloads in the background, so no result can depend on them.
#[derive(Default)]
struct Meter(AtomicUsize);

impl Faults for Meter {
    fn before(&self, _: Operation, _: &str) -> Option<Fault> {
        (std::thread::current().name() == Some("download")).then_some(Fault::Crash)
    }

    fn on_read(&self, path: &str, bytes: usize) {
        self.0.fetch_add(if path.ends_with(".hw") { bytes } else { 0 }, Relaxed);
    }
}

/// Restarts a view of `query` over 2 and over 16 MiB of rows, each with the value 1. A further row of key 7 then has the value 2, after which
/// the view must have the `expected` values for that key.
fn check_reads(query: &str, expected: &[&str]) {
    let view = format!("CREATE MATERIALIZED VIEW result AS {query};");
    let probe = "SELECT v FROM result WHERE k = 7";
    let bytes = [2_000, 16_000].map(|keys| {
        // a directory does not compress deltas, and behind the meter it is read like a bucket
        let folder = tempfile::tempdir().unwrap();
        let pipeline =
            Pipeline { store: Store::open(folder.path().to_str().unwrap(), "lazy").unwrap(), ..Pipeline::new() };
        pipeline.add((0..keys).map(|k| (k, 1)));
        std::fs::copy(pipeline.input.path(), pipeline.bounded.path()).unwrap();
        let run = pipeline.resume(&view, "64 KiB", 1);
        let count = || run.running.views().query("SELECT count(*) FROM result").map(|answer| net_rows(&answer.batches));
        run.wait_until("all rows", || count().is_ok_and(|count| count == [keys.to_string()]));
        run.running.views().query(probe).unwrap();
        run.stop();
        pipeline.add([(7, 2)]);
        let meter = Arc::new(Meter::default());
        let store = Store::faulty(pipeline.store.clone(), meter.clone());
        let run = pipeline.start(&view, "64 KiB", 1, Some(store), StartOptions::default());
        assert_eq!(final_answer(run, 1, probe), expected);
        meter.0.load(Relaxed)
    });
    // each further run or layer costs a few pages
    assert!(bytes[1] < bytes[0] + (1 << 20), "{bytes:?}");
}

#[test]
fn a_restart_reads_little_of_an_aggregate() {
    check_reads("SELECT k, sum(v) AS v, max(wide) AS wide FROM t GROUP BY k", &["3"]);
}

#[test]
fn a_restart_reads_little_of_an_inner_join() {
    check_reads("SELECT t.k, t.v + u.v AS v, u.wide FROM t JOIN u ON t.k = u.k", &["2", "3", "3", "4"]);
}

#[test]
fn a_restart_reads_little_of_a_left_join() {
    check_reads("SELECT t.k, t.v + u.v AS v, u.wide FROM t LEFT JOIN u ON t.k = u.k", &["2", "3", "3", "4"]);
}

#[test]
fn a_restart_reads_little_of_a_table_that_arrived_in_one_epoch() {
    check_reads("SELECT t.k, t.v + b.v AS v, b.wide FROM t JOIN bounded b ON t.k = b.k", &["2", "3"]);
}

#[test]
fn a_restart_reads_little_of_a_top_n() {
    let ranked = "SELECT *, row_number() OVER (PARTITION BY k ORDER BY v DESC) AS place FROM t";
    check_reads(&format!("SELECT k, v, wide FROM ({ranked}) WHERE place <= 2"), &["1", "2"]);
}

#[test]
fn a_restart_reads_little_of_a_deduplication() {
    let ranked = "SELECT *, row_number() OVER (PARTITION BY k ORDER BY PROCTIME() DESC) AS place FROM t";
    check_reads(&format!("SELECT k, v, wide FROM ({ranked}) WHERE place = 1"), &["2"]);
}

/// A large join, and behind it small rankings with and without a key, which stay in memory.
const GROUP: &str = "
    CREATE VIEW sums AS SELECT k, sum(v) AS v FROM t GROUP BY k;
    CREATE MATERIALIZED VIEW joined AS SELECT s.k, s.v, u.v AS other FROM sums s LEFT JOIN u ON s.k = u.k + 1;
    CREATE MATERIALIZED VIEW best AS SELECT k, v, other FROM (
      SELECT *, row_number() OVER (PARTITION BY k % 5 ORDER BY v, k, other) AS place FROM joined WHERE k < 30) WHERE place <= 2;
    CREATE MATERIALIZED VIEW least AS SELECT k, v, other FROM joined WHERE k < 60 ORDER BY v, k, other LIMIT 5;";

#[test]
fn opened_indexes_match_a_fresh_run_across_rescales_edits_and_sweeps() {
    let mut random = StdRng::seed_from_u64(highwater_testkit::seed());
    let all = "SELECT 0 AS n, * FROM joined UNION ALL SELECT 1, * FROM best UNION ALL SELECT 2, * FROM least";
    let pipeline = Pipeline::new();
    let edited = GROUP.replace("k < 30", "k < 40");
    let mut total = 0;
    // the return to the first definition must not find the indexes that it had
    for (queries, workers) in [(GROUP, 2), (GROUP, 2), (GROUP, 3), (GROUP, 1), (edited.as_str(), 1), (GROUP, 2)] {
        let run = pipeline.resume(queries, "32 KiB", workers);
        for _ in 0..4 {
            pipeline.commit(&run, (0..250).map(|_| (random.random_range(0..2000), random.random_range(-9..9))));
        }
        total += 1000;
        let expected = final_answer(pipeline.start(queries, "1 GiB", 1, None, StartOptions::default()), total, all);
        assert_eq!(final_answer(run, 1000, all), expected);
        let idle = pipeline.resume(queries, "32 KiB", workers);
        assert_eq!(net_rows(&idle.running.views().query(all).unwrap().batches), expected);
        let replayed: u64 = idle.running.snapshot().steps.iter().map(|step| step.rows).sum();
        assert_eq!(replayed, 0);
        idle.stop();
    }
    let manifest = newest_manifest(&pipeline.store).unwrap();
    assert!(manifest.indexes().flat_map(|index| &index.tables).any(|table| table.name == "(recording)"));
}

/// Lets the copy of a savepoint fail after its first object.
#[derive(Default)]
struct BrokenCopy(AtomicUsize);

impl Faults for BrokenCopy {
    fn before(&self, operation: Operation, path: &str) -> Option<Fault> {
        (operation == Operation::Create && path.contains("/objects/") && self.0.fetch_add(1, Relaxed) > 0)
            .then_some(Fault::Crash)
    }
}

#[test]
fn the_savepoint_before_a_change_can_be_restored_before_and_after_its_copy() {
    let view = "CREATE MATERIALIZED VIEW result AS SELECT k, sum(v) AS v, max(wide) AS wide FROM t GROUP BY k;";
    let total = "SELECT sum(v) FROM result";
    let pipeline = Pipeline::new();
    let store = &pipeline.store;
    pipeline.add((0..1000).map(|k| (k, 1)));
    assert_eq!(final_answer(pipeline.resume(view, "64 KiB", 1), 1000, total), ["1000"]);
    let saved = newest_manifest(store).unwrap();
    let name = format!("before-change-{}", saved.epoch);
    let is_copied = || open_savepoint(&name, store).unwrap().0.location() != store.location();
    let is_swept = || saved.objects().all(|object| store.get(&object.path).unwrap().is_none());
    let rollback = StartOptions { from: StartFrom::Savepoint(name.clone()), ..StartOptions::default() };

    // the new version has no use for any object of the old one
    let broken = Store::faulty(store.clone(), Arc::new(BrokenCopy::default()));
    let change = StartOptions { save_first: true, drop_state: true, from_now: true, ..StartOptions::default() };
    let count = "CREATE MATERIALIZED VIEW other AS SELECT count(*) AS n FROM t;";
    let run = pipeline.start(count, "64 KiB", 1, Some(broken.clone()), change);
    (0..10).for_each(|_| pipeline.commit(&run, [(0, 1)]));
    run.stop();
    let run = pipeline.start(view, "64 KiB", 2, Some(broken), rollback.clone());
    assert_eq!(final_answer(run, 10, total), ["1010"]);
    assert!(!is_copied());

    let run = pipeline.resume(view, "64 KiB", 1);
    run.wait_until("the copy", is_copied);
    run.wait_until("the end of the pin", || {
        pipeline.commit(&run, [(0, 0)]);
        is_swept()
    });
    run.stop();
    let run = pipeline.start(view, "64 KiB", 1, Some(store.clone()), rollback);
    assert_eq!(final_answer(run, 10, total), ["1010"]);
}
