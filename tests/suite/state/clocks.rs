//! Processing time on a clock that is earlier than the one before: within a run, after a restart, and after a handover.

use crate::support::clock::SkippingClock;
use crate::support::landing::Run;
use highwater::connector::builtin::Builtin;
use highwater::time::Clock;
use highwater_checkpoint::log::{Log, Order};
use highwater_checkpoint::savepoint::save;
use highwater_checkpoint::store::Store;
use highwater_runtime::handover::Progress;
use highwater_runtime::{Environment, StartFrom, StartOptions};
use std::fs;
use std::io::Write;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

const HOUR: Duration = Duration::from_secs(60 * 60);

const PROCTIME: &str = "seen AS PROCTIME()";
const WINDOWS: &str = "SELECT sum(k) FROM tumble(t, seen, INTERVAL '1' SECOND) GROUP BY window_start";

/// A pipeline that reads numbers from a file into table `t`, which has the further column `time`.
struct Pipeline {
    folder: TempDir,
    text: String,
}

impl Pipeline {
    fn new(time: &str, query: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().display();
        let text = format!(
            "SET 'pipeline.name' = 'p'; SET 'tick' = '10 ms'; SET 'checkpoint_interval' = '20 ms'; SET 'checkpoint_store' = '{path}/store';
             CREATE TABLE t (k BIGINT, {time}) WITH ('connector' = 'file', 'path' = '{path}/t.csv', 'format' = 'csv', 'scan.follow' = 'true');
             CREATE TABLE out (n BIGINT) WITH ('connector' = 'memory');
             INSERT INTO out {query};"
        );
        fs::write(folder.path().join("t.csv"), "").unwrap();
        Pipeline { folder, text }
    }

    fn start(&self, clock: &Arc<SkippingClock>, follower: Option<u64>, from: StartFrom) -> Run {
        let start_options = StartOptions { from, ..StartOptions::default() };
        let environment = Environment { start_options, ..Environment::new(clock.clone()) };
        Run::start_as(follower, &self.text, Builtin::default(), 2, environment)
    }

    /// Appends `number`, and waits until `run` has read it as its row number `row`.
    fn feed(&self, run: &Run, number: i64, row: usize) {
        let mut file = fs::OpenOptions::new().append(true).open(self.folder.path().join("t.csv")).unwrap();
        file.write_all(format!("{number}\n").as_bytes()).unwrap();
        run.wait_for_input(row);
    }

    fn save(&self, name: &str) {
        let store = Store::open(self.folder.path().join("store").to_str().unwrap(), "p").unwrap();
        let mut log = Log::read(&store).unwrap();
        let epoch = log.latest_checkpoint().unwrap().epoch;
        let generation = log.generation();
        save(&store, &mut log, generation, epoch, name).unwrap();
    }
}

fn clock_ahead() -> Arc<SkippingClock> {
    let clock = Arc::new(SkippingClock::default());
    clock.skip(HOUR);
    clock
}

fn total(rows: &[Vec<String>]) -> i64 {
    rows.concat().iter().map(|row| row.parse::<i64>().unwrap()).sum()
}

fn wait_until_held(run: &Run, is_held: bool) {
    let metrics = run.running.metrics();
    run.wait_until("a change of processing time", || metrics.facts().held_processing_time.is_some() == is_held);
}

#[test]
fn a_restart_on_an_earlier_clock_drops_no_row_and_loses_no_match() {
    let join = "SELECT a.k + b.k FROM t a JOIN t b ON a.k + 1 = b.k AND b.seen BETWEEN a.seen AND a.seen + INTERVAL '30' MINUTE";
    let ingestion_time = "seen AS now(), WATERMARK FOR seen AS seen";
    for (time, query) in [(PROCTIME, WINDOWS), (PROCTIME, join), (ingestion_time, WINDOWS)] {
        let pipeline = Pipeline::new(time, query);
        let clock = clock_ahead();
        let first = pipeline.start(&clock, None, StartFrom::Latest);
        pipeline.feed(&first, 1, 1);
        // The last checkpoint is then taken on the corrected clock, so its own time does not tell how far the rows are.
        clock.set_back(HOUR);
        wait_until_held(&first, true);
        let before = first.stop();

        let second = pipeline.start(&clock, None, StartFrom::Latest);
        pipeline.feed(&second, 2, 1);
        assert_eq!(total(&[before, second.drain()]), 3, "{time}: {query}");
    }
}

#[test]
fn a_savepoint_holds_processing_time_until_the_clock_has_caught_up() {
    let pipeline = Pipeline::new(PROCTIME, WINDOWS);
    let clock = clock_ahead();
    let first = pipeline.start(&clock, None, StartFrom::Latest);
    pipeline.feed(&first, 1, 1);
    clock.set_back(HOUR);
    let before = first.stop();
    pipeline.save("ahead");
    let store = pipeline.folder.path().join("store");
    let moved = pipeline.folder.path().join("moved");
    fs::rename(store.join("p/savepoints/ahead"), &moved).unwrap();
    fs::remove_dir_all(store).unwrap();

    let second = pipeline.start(&clock, None, StartFrom::Savepoint(moved.display().to_string()));
    pipeline.feed(&second, 2, 1);
    wait_until_held(&second, true);
    let metrics = second.running.metrics().exposition().unwrap();
    let lead = metrics.lines().find_map(|line| line.strip_prefix("highwater_processing_time_ahead_seconds"));
    assert!(lead.unwrap().rsplit(' ').next().unwrap().parse::<f64>().unwrap() > 1800.0, "{metrics}");

    clock.skip(2 * HOUR);
    wait_until_held(&second, false);
    second.wait_until("the windows", || total(&[before.clone(), second.output()]) == 3);
    second.stop();
}

#[test]
fn a_follower_on_an_earlier_clock_drops_no_row() {
    let pipeline = Pipeline::new(PROCTIME, WINDOWS);
    let primary = pipeline.start(&clock_ahead(), None, StartFrom::Latest);
    pipeline.feed(&primary, 1, 1);
    primary.wait_for_output(&["1"]);
    primary.running.control().handover().admit(Some(1));
    let follower = pipeline.start(&Arc::default(), Some(1), StartFrom::Latest);
    let control = follower.running.control();
    follower.wait_until("a ready follower", || control.handover().progress() == Some(Progress::Ready));
    primary.stop();
    control.handover().promote(Order::default());
    follower.wait_until("the takeover", || control.handover().progress() == Some(Progress::Live));
    pipeline.feed(&follower, 2, 1);
    assert_eq!(follower.drain(), ["2"]);
}

#[test]
fn a_restart_returns_to_the_clock_if_no_watermark_follows_it() {
    let pipeline = Pipeline::new("seen AS now()", "SELECT CAST(extract(epoch FROM seen) AS BIGINT) FROM t");
    let first = pipeline.start(&clock_ahead(), None, StartFrom::Latest);
    pipeline.feed(&first, 1, 1);
    first.stop();
    let clock = Arc::new(SkippingClock::default());
    let second = pipeline.start(&clock, None, StartFrom::Latest);
    pipeline.feed(&second, 2, 1);
    let stamped = total(&[second.stop()]);
    assert!((1..=clock.wall() / 1_000_000 + 1).contains(&stamped), "{stamped}");
}
