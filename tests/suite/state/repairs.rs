//! A watermark that is taken back after a row from the future, against a run that has had only the later rows.

use crate::support::landing::{Run, net_rows, newest_manifest};
use crate::support::pipeline::{for_seeds, plan, random_state_memory};
use highwater::connector::builtin::Builtin;
use highwater::connector::memory::MemorySink;
use highwater::time::{Clock, SystemClock};
use highwater_checkpoint::store::Store;
use highwater_core::time::format_micros;
use highwater_runtime::replay::replay_all;
use highwater_runtime::{Environment, StartOptions};
use rand::RngExt;
use rand::rngs::StdRng;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::sync::Arc;
use tempfile::TempDir;

const SECOND: i64 = 1_000_000;

/// Queries of two numbers, whose state has no row left that is two hours behind the watermark.
const QUERIES: [&str; 10] = [
    "SELECT k, sum(v) FROM tumble(events, ts, INTERVAL '10' SECOND) GROUP BY window_start, window_end, k",
    "SELECT min(v), sum(v) FROM tumble(events, ts, INTERVAL '10' SECOND) GROUP BY window_start, window_end",
    "SELECT k, sum(v) FROM hop(events, ts, INTERVAL '5' SECOND, INTERVAL '20' SECOND) GROUP BY window_start, window_end, k",
    "SELECT k, sum(v) FROM cumulate(events, ts, INTERVAL '5' SECOND, INTERVAL '20' SECOND) GROUP BY window_start, window_end, k",
    "SELECT k, sum(v) FROM TABLE(SESSION(TABLE events PARTITION BY k, DESCRIPTOR(ts), INTERVAL '4' SECOND)) GROUP BY window_start, window_end, k",
    "SELECT k, v FROM (SELECT *, row_number() OVER (PARTITION BY window_start, window_end ORDER BY v DESC, t) AS n
       FROM tumble(events, ts, INTERVAL '10' SECOND)) WHERE n <= 2",
    "SELECT a.v, b.v FROM events a JOIN events b ON a.k = b.k AND b.ts BETWEEN a.ts + INTERVAL '1' SECOND AND a.ts + INTERVAL '5' SECOND",
    "SELECT k, sum(v) OVER (PARTITION BY k ORDER BY ts RANGE BETWEEN INTERVAL '9' SECOND PRECEDING AND CURRENT ROW) FROM events
     EMIT ON WINDOW CLOSE",
    "SELECT a.v, b.v FROM tumble(events, ts, INTERVAL '5' SECOND) a JOIN tumble(events, ts, INTERVAL '5' SECOND) b
       ON a.k = b.k AND a.window_start = b.window_start AND a.window_end = b.window_end",
    "SELECT max(s), sum(s) FROM tumble(sums, ts, INTERVAL '20' SECOND) GROUP BY window_start, window_end",
];

/// A followed file of events, and the checkpoints of a query over it.
struct World {
    folder: TempDir,
    store: Store,
    /// The time of the first event, in seconds: an hour ago.
    first: i64,
}

impl World {
    fn new() -> World {
        let first = SystemClock::default().wall() / SECOND - 3600;
        World { folder: tempfile::tempdir().unwrap(), store: Store::in_memory("p"), first }
    }

    /// A line for each of these seconds after the first event.
    fn events(&self, seconds: impl Iterator<Item = i64>, rng: &mut StdRng) -> String {
        seconds
            .map(|second| format!("{},{},{}\n", self.first + second, rng.random_range(0..4), rng.random_range(1..100)))
            .collect()
    }

    fn append(&self, lines: &str) {
        let file = OpenOptions::new().create(true).append(true).open(self.folder.path().join("events.csv"));
        file.unwrap().write_all(lines.as_bytes()).unwrap();
    }

    fn text(&self, settings: &str, file: &str, query: &str) -> String {
        format!(
            "SET 'tick' = '10 ms'; {settings}
             CREATE TABLE events (t BIGINT NOT NULL, k BIGINT NOT NULL, v BIGINT NOT NULL, ts AS to_timestamp_seconds(t),
               WATERMARK FOR ts AS ts - INTERVAL '1' SECOND)
             WITH ('connector' = 'file', 'path' = '{}/{file}', 'format' = 'csv', 'scan.follow' = '{}');
             CREATE VIEW sums AS SELECT sum(v) AS s, window_time AS ts FROM tumble(events, ts, INTERVAL '5' SECOND)
               GROUP BY window_start, window_end, window_time, k;
             CREATE TABLE out (a BIGINT, b BIGINT) WITH ('connector' = 'memory');
             INSERT INTO out {query};",
            self.folder.path().display(),
            file == "events.csv",
        )
    }

    /// Starts `text`, and waits until it has read the `lines` that are appended first.
    fn run(&self, text: &str, workers: usize, reset: Option<&str>, lines: &str) -> Run {
        self.append(lines);
        let mut start_options = StartOptions::default();
        start_options.repairs.resets.extend(reset.map(|reset| reset.parse().unwrap()));
        let store = Some(self.store.clone());
        let environment = Environment { start_options, store, ..Environment::new(Arc::new(SystemClock::default())) };
        let run = Run::start_in(text, Builtin::default(), workers, environment);
        run.wait_for_input(lines.lines().count());
        run
    }

    /// The watermark of the file in the newest checkpoint, in seconds after the first event.
    fn watermark(&self) -> i64 {
        newest_manifest(&self.store).unwrap().sources[0].splits[0].watermark.micros() / SECOND - self.first
    }
}

const KEPT: &str = "SET 'checkpoint_interval' = '20 ms'; SET 'checkpoint_retain' = '10000';";
const TWO_HOURS_AHEAD: i64 = 3 * 3600;

fn sorted(parts: &[&[String]]) -> Vec<String> {
    let mut rows = parts.concat();
    rows.sort();
    rows
}

#[test]
fn windows_open_again_without_their_former_rows_and_a_replay_agrees() {
    for_seeds(1, |rng| {
        for query in QUERIES {
            let world = World::new();
            let memory =
                random_state_memory(rng).map_or(String::new(), |bytes| format!("SET 'state_memory' = '{bytes} B';"));
            let text = world.text(&format!("{KEPT} {memory}"), "events.csv", query);
            let mut workers = [0; 4].map(|_| rng.random_range(1..4)).into_iter();
            let mut run = |reset, lines: &str| world.run(&text, workers.next().unwrap(), reset, lines);

            // The first checkpoint has rows of open windows, and the second only the watermark that has closed them.
            let future = world.events([TWO_HOURS_AHEAD].into_iter(), rng);
            let before = sorted(&[&run(None, &world.events(0..27, rng)).stop(), &run(None, &future).stop()]);

            // Rows for the same times follow, and the last run has to find the repair in a checkpoint.
            let later = [world.events(10..23, rng), world.events(23..45, rng)];
            let reset = format!("events@{}", format_micros(world.first * SECOND));
            let after = sorted(&[&run(Some(&reset), &later[0]).stop(), &run(None, &later[1]).drain()]);

            fs::write(world.folder.path().join("fresh.csv"), later.concat() + &future).unwrap();
            assert_eq!(after, Run::start(&world.text("", "fresh.csv", query), 1, None).finish(), "{query}");

            let plan = plan(&text, &Builtin::default().with_sink("out", Arc::new(MemorySink::new())));
            let replayed = replay_all(plan, &world.store, None, Arc::new(SystemClock::default())).unwrap();
            let batches = Vec::from_iter(replayed[0].rows.iter().map(|(_, batch)| batch.clone()));
            assert_eq!(net_rows(&batches), sorted(&[&before, &after]), "{query}");
        }
    });
}

#[test]
fn a_partial_match_from_the_future_does_not_block_its_key() {
    let world = World::new();
    let query = "SELECT a, b FROM events MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts MEASURES A.v AS a, B.v AS b
        PATTERN (A B) DEFINE B AS B.v = A.v + 1)";
    let text = world.text(KEPT, "events.csv", query);
    let lines = |rows: [(i64, i64); 2]| rows.map(|(second, v)| format!("{},1,{v}\n", world.first + second)).concat();
    world.run(&text, 1, None, &lines([(TWO_HOURS_AHEAD, 50), (TWO_HOURS_AHEAD + 5, 51)])).stop();

    let reset = format!("events@{}", format_micros(world.first * SECOND));
    let mut rows = world.run(&text, 1, Some(&reset), &lines([(1, 7), (2, 8)])).stop();
    rows.extend(world.run(&text, 1, None, "").drain());
    assert_eq!(rows.len(), 2, "7 and 8 match, and 50 and 51: {rows:?}");
}

#[test]
fn only_a_limit_that_forbids_the_watermark_lowers_it() {
    for_seeds(1, |rng| {
        let world = World::new();
        let text = |limit: &str| world.text(&format!("{KEPT} SET 'max_future' = '{limit}';"), "events.csv", QUERIES[0]);
        world.run(&text("24 h"), 1, None, &world.events([0, TWO_HOURS_AHEAD].into_iter(), rng)).stop();
        world.run(&text("3 h"), 1, None, "").stop();
        assert_eq!(world.watermark(), TWO_HOURS_AHEAD - 1);

        let stopped = newest_manifest(&world.store).unwrap().created / SECOND - world.first;
        world.run(&text("5 min"), 2, None, "").stop();
        assert_eq!(world.watermark(), stopped - 1, "the time of the checkpoint, less the watermark's delay");
        let rows = world.run(&text("5 min"), 1, None, &format!("{},7,500\n", world.first + stopped)).drain();
        assert!(rows.iter().any(|row| row.contains("500")), "{rows:?}");
    });
}
