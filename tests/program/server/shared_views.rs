//! A pipeline reads the materialized views of another one.

use super::{Machine, wait_for};
use highwater_runtime::process::spawn::descendants;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;

const KEYS: u64 = 50;

const NUMBERS: &str = "SET 'checkpoint_interval' = '200 ms';
    CREATE TABLE numbers (n BIGINT, ts AS to_timestamp_millis(n * 1000), WATERMARK FOR ts AS ts)
      WITH ('connector' = 'file', 'path' = 'in.jsonl', 'format' = 'json', 'scan.follow' = 'true');";

/// Sums the numbers by key, each multiplied by `factor`.
fn upstream(factor: u64) -> String {
    format!(
        "{NUMBERS} SET 'view_retention' = '2 s';
         CREATE MATERIALIZED VIEW sums AS SELECT n % {KEYS} AS k, count(*) AS c, sum({factor} * n) AS s FROM numbers GROUP BY 1;"
    )
}

/// Its epochs are so small that a checkpoint of the upstream can take several.
const READER: &str = "SET 'checkpoint_interval' = '200 ms'; SET 'inflight_bytes' = '1024';
    CREATE TABLE changes (k BIGINT, c BIGINT, s BIGINT) WITH ('connector' = 'file', 'path' = 'out/', 'format' = 'debezium-json',
      'sink.rolling.interval' = '100 ms');
    INSERT INTO changes SELECT k, c, s FROM up.sums;
    CREATE MATERIALIZED VIEW copied AS SELECT sums.k, up.sums.c, s FROM up.sums;";

const TOTAL: &str = "CREATE MATERIALIZED VIEW total AS SELECT sum(c) AS c FROM up.sums;";

/// The rows of `sums` after the numbers up to `end`.
fn sums(end: u64, factor: u64) -> Vec<[u64; 3]> {
    let row = |k: u64| {
        let numbers = (k..end).step_by(KEYS as usize);
        [k, numbers.clone().count() as u64, factor * numbers.sum::<u64>()]
    };
    (0..KEYS.min(end)).map(row).collect()
}

impl Machine {
    /// The rows of the reader's copy, if it answers. They must be those of the upstream after some of its input.
    fn copied_sums(&self) -> Option<Vec<[u64; 3]>> {
        let answer = self.post("/pipelines/down/query", &[], &json!({ "sql": "SELECT * FROM copied ORDER BY k" }));
        let rows = (answer.status == 200).then(|| answer.json()["rows"].clone())?;
        let rows: Vec<[u64; 3]> = serde_json::from_value(rows).unwrap();
        let end = rows.iter().map(|row| row[1]).sum();
        assert!(rows == sums(end, 1) || rows == sums(end, 2), "the upstream never had these rows: {rows:?}");
        Some(rows)
    }

    /// The rows to which the changes in the reader's sink add up, each with its number of copies.
    fn written_sums(&self) -> BTreeMap<[u64; 3], i64> {
        let files = fs::read_dir(self.path("out")).into_iter().flatten().map(|entry| entry.unwrap().path());
        let parts = files.filter(|path| path.file_name().unwrap().to_str().unwrap().starts_with("part-"));
        let text: String = parts.map(|path| fs::read_to_string(path).unwrap_or_default()).collect();
        let mut copies: BTreeMap<[u64; 3], i64> = BTreeMap::new();
        for change in text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()) {
            for (row, weight) in [(&change["before"], -1), (&change["after"], 1)] {
                if !row.is_null() {
                    *copies.entry(["k", "c", "s"].map(|column| row[column].as_u64().unwrap())).or_default() += weight;
                }
            }
        }
        copies.retain(|_, copies| *copies != 0);
        copies
    }

    fn wait_for_sums(&self, end: u64, factor: u64) {
        let expected = sums(end, factor);
        wait_for("the reader's view", || self.copied_sums().filter(|rows| *rows == expected));
        let once = BTreeMap::from_iter(expected.into_iter().map(|row| (row, 1)));
        wait_for("the reader's sink", || (self.written_sums() == once).then_some(()));
    }

    fn kill_pipeline(&self, name: &str) {
        let is_its = |process: &u32| {
            let arguments = fs::read_to_string(format!("/proc/{process}/cmdline")).unwrap_or_default();
            arguments.contains(&format!("pipeline.name={name}\0"))
        };
        for process in descendants(self.server.as_ref().unwrap().id()).into_iter().filter(is_its) {
            _ = kill(Pid::from_raw(process as i32), Signal::SIGKILL);
        }
    }

    /// The numbers of the entries in the log of the upstream's only view, ascending.
    fn view_entries(&self) -> Vec<u64> {
        let views = fs::read_dir(self.path("state/store/_cluster/views/up")).into_iter().flatten();
        let entries = views.flat_map(|view| fs::read_dir(view.unwrap().path().join("entries")).into_iter().flatten());
        let mut numbers = Vec::from_iter(entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok()));
        numbers.sort_unstable();
        numbers
    }

    /// Submits `definition` as pipeline `name`, first as a dry run. Both must be refused with `message`.
    #[track_caller]
    fn assert_breaks(&self, name: &str, definition: &str, message: &str) {
        fs::write(self.path("refused.sql"), definition).unwrap();
        for options in [&["--dry-run"][..], &[]] {
            let (code, _, error) = self.run(&[&["submit", "refused.sql", "--name", name], options].concat());
            assert!(code == 2 && error.contains(message), "{code}: {error}");
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum Event {
    Kill(&'static str),
    Restart(&'static str),
    /// The upstream gets a wrong version, and is rolled back.
    SpoilUpstream,
    /// The reader gets a new view, which has to be backfilled, and is rolled back.
    EditReader,
    /// The reader is stopped until changes that it has not read have expired.
    OutwaitRetention,
}

#[test]
fn a_reader_equals_a_recomputation_whatever_happens_to_either_pipeline() {
    let mut random = StdRng::seed_from_u64(highwater_testkit::seed());
    let machine = Machine::new(&[]);
    let mut end = 120;
    machine.append(0..end);
    machine.submit("up", &upstream(1), &["--wait"]);
    assert_eq!(machine.view_entries(), [0; 0], "nobody reads the view yet");
    machine.submit("down", READER, &["--wait", "--workers", "2"]);
    machine.wait_for_sums(end, 1);
    assert_eq!(machine.describe("up")["attempt"], 1, "its first reader has restarted the upstream");

    let mut events = vec![Event::SpoilUpstream, Event::EditReader, Event::OutwaitRetention];
    for _ in 0..highwater_testkit::depth(1, 5) {
        events.extend(["up", "down"].into_iter().flat_map(|name| [Event::Kill(name), Event::Restart(name)]));
    }
    events.shuffle(&mut random);
    let mut send = |end: &mut u64| {
        let count = random.random_range(1..200);
        machine.append(*end..*end + count);
        *end += count;
        std::thread::sleep(std::time::Duration::from_millis(random.random_range(0..400)));
        machine.copied_sums();
    };
    for event in events {
        println!("{event:?}");
        send(&mut end);
        match event {
            Event::Kill(name) => machine.kill_pipeline(name),
            Event::Restart(name) => _ = machine.ask(&["start", name, "--restart"]),
            Event::SpoilUpstream => {
                machine.submit("up", &upstream(2), &["--wait", "--recompute"]);
                send(&mut end);
                machine.wait_for_sums(end, 2);
                machine.ask(&["rollback", "up", "--wait"]);
            }
            Event::EditReader => {
                machine.submit("down", &format!("{READER}{TOTAL}"), &["--wait"]);
                assert_eq!(machine.describe("down")["attempts"][0]["took_over"], true);
                send(&mut end);
                machine.wait_for_answer("down", "SELECT c FROM total", json!([[end]]));
                machine.ask(&["rollback", "down", "--wait"]);
            }
            Event::OutwaitRetention => {
                machine.ask(&["stop", "down"]);
                machine.wait_for_status("down", "stopped");
                let last = machine.view_entries().pop().unwrap();
                // Fifteen checkpoints take at least 3 s.
                for later in 1..=15 {
                    send(&mut end);
                    wait_for("a later entry", || machine.view_entries().pop().filter(|newest| *newest >= last + later));
                }
                machine.ask(&["start", "down"]);
            }
        }
        send(&mut end);
        machine.wait_for_sums(end, 1);
    }
}

#[test]
fn windows_of_a_reader_close_by_the_watermark_of_the_view() {
    let machine = Machine::new(&[]);
    machine.append(0..26);
    // The view has no row after second 9, so only its watermark can close the first window.
    let early = "SET 'unbounded_state' = 'true';
        CREATE MATERIALIZED VIEW early AS SELECT n, ts FROM numbers WHERE n < 10 OR n >= 30;";
    machine.submit("up", &format!("{NUMBERS}{early}"), &["--wait"]);
    let reader = "SET 'checkpoint_interval' = '200 ms';
        CREATE TABLE counts (n BIGINT) WITH ('connector' = 'file', 'path' = 'out/', 'format' = 'json', 'sink.rolling.interval' = '100 ms');
        INSERT INTO counts SELECT sum(n) FROM TABLE(TUMBLE(TABLE up.early, DESCRIPTOR(ts), INTERVAL '20' SECOND))
        GROUP BY window_start, window_end;";
    machine.submit("down", reader, &["--wait"]);
    wait_for("the first window", || (machine.copies() == [45]).then_some(()));

    machine.append(26..35);
    machine.kill_pipeline("up");
    machine.append(35..41);
    wait_for("the second window", || (machine.copies() == [45, 345]).then_some(()));

    machine.ask(&["stop", "up"]);
    machine.wait_for_status("up", "stopped");
    let why = machine.run(&["status", "down", "--why"]).1;
    assert!(why.contains("view 'up.early' does not change, because pipeline 'up' is stopped"), "{why}");
}

#[test]
fn a_change_that_would_break_a_reader_is_refused_by_name() {
    let machine = Machine::new(&[]);
    machine.append(0..3);
    machine.assert_breaks("down", TOTAL, "unknown table 'up.sums'");
    machine.submit("up", &upstream(1), &["--wait"]);
    machine.submit("down", TOTAL, &["--wait"]);
    machine.wait_for_answer("down", "SELECT c FROM total", json!([[3]]));

    let reads = "pipeline 'down' reads view 'up.sums', which after this change";
    let edited = |from: &str, to: &str| upstream(1).replace(from, to);
    machine.assert_breaks("up", &edited("VIEW sums", "VIEW other"), &format!("{reads} does not exist"));
    machine.assert_breaks("up", &edited("AS c", "AS d"), &format!("{reads} has no column 'c'"));
    machine.assert_breaks(
        "up",
        &edited("count(*)", "avg(n)"),
        &format!("{reads} has column 'c' as DOUBLE instead of BIGINT"),
    );
    machine.assert_breaks("up", &edited("VIEW sums", "VIEW other"), "to rename a view");
    machine.assert_breaks("up", &edited("AS c", "AS d"), "to rename or retype a column");
    let cycle = format!("{} CREATE MATERIALIZED VIEW back AS SELECT c FROM down.total;", upstream(1));
    machine.assert_breaks("up", &cycle, "cycle: 'up' reads 'down.total', whose pipeline reads 'up.sums'");
    let (code, _, error) = machine.run(&["rm", "up"]);
    assert!(code == 2 && error.contains("pipeline 'down' reads view 'up.sums'"), "{error}");

    // The reader does not notice a column that it does not read.
    machine.submit("up", &edited("AS s ", "AS renamed "), &["--wait"]);
    machine.append(3..5);
    machine.wait_for_answer("down", "SELECT c FROM total", json!([[5]]));
    let log = machine.ask(&["logs", "down"]);
    assert!(!log.contains("new splits are read"), "{log}");
    machine.ask(&["rm", "down"]);
    machine.ask(&["rm", "up"]);
}

#[test]
fn the_view_of_a_finished_pipeline_can_be_read_later() {
    let machine = Machine::new(&[]);
    machine.submit("up", "CREATE MATERIALIZED VIEW sums AS SELECT * FROM (VALUES (2), (2), (3)) AS t (c);", &[]);
    machine.wait_for_status("up", "finished");
    machine.submit("down", &format!("SET 'unbounded_state' = 'true'; {TOTAL}"), &["--wait"]);
    machine.wait_for_answer("down", "SELECT c FROM total", json!([[7]]));
}

#[test]
fn the_reader_of_an_append_only_view_fails_rather_than_keep_replaced_rows() {
    let machine = Machine::new(&[]);
    let recent = |c: &str, other: &str| {
        format!(
            "{NUMBERS} SET 'state_ttl' = '10 seconds';
             CREATE MATERIALIZED VIEW sums AS SELECT {c} AS c, {other} AS other, ts FROM numbers;"
        )
    };
    let send = |numbers: std::ops::Range<u64>, total: u64| {
        machine.append(numbers);
        machine.wait_for_answer("down", "SELECT c FROM total", json!([[total]]));
    };
    let fails = || {
        machine.wait_for_status("down", "failed");
        let error = machine.describe("down")["error"].to_string();
        assert!(error.contains("view 'up.sums' was computed again") && error.contains("--accept-gap"), "{error}");
    };
    machine.append(0..5);
    machine.submit("up", &recent("n", "n + 1"), &["--wait"]);
    machine.submit(
        "down",
        &format!("SET 'checkpoint_interval' = '200 ms'; SET 'unbounded_state' = 'true'; {TOTAL}"),
        &["--wait"],
    );
    send(5..6, 15);

    // A new column is NULL in the earlier rows, which must not count as new when it is filled.
    let widened = recent("n", "n + 7 AS added, n + 1");
    fs::write(machine.path("widened.sql"), &widened).unwrap();
    let dry_run = machine.ask(&["submit", "widened.sql", "--name", "up", "--dry-run", "--from-now"]);
    assert!(dry_run.contains("outdated view \"sums\""), "{dry_run}");
    machine.submit("up", &widened, &["--wait", "--from-now"]);
    send(6..7, 21);

    // The reader keeps the rows that expire, and notices neither another column's recomputation nor an edit without one.
    machine.submit("up", &recent("n", "n + 7 AS added, n + 2"), &["--wait", "--recompute"]);
    send(20..21, 41);
    fs::write(machine.path("up.sql"), recent("2 * n", "n + 2")).unwrap();
    let (code, _, error) = machine.run(&["submit", "up.sql"]);
    assert!(code == 2 && error.contains("pipeline 'down' cannot take back"), "{error}");
    machine.submit("up", &recent("2 * n", "n + 2"), &["--wait", "--from-now"]);
    send(21..22, 83);

    machine.submit("up", &recent("2 * n", "n + 2"), &["--wait", "--recompute"]);
    fails();
    machine.ask(&["start", "down", "--accept-gap"]);
    send(22..23, 127);

    machine.submit("up", &recent("3 * n", "n + 2"), &["--wait", "--recompute"]);
    fails();
    machine.ask(&["start", "down", "--reprocess", "beginning"]);
    send(23..24, 3 * (20 + 21 + 22 + 23));
}
