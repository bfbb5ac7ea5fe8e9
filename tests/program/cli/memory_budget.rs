//! Every kind of step that can spill catches up with many keys, and restores them, with no setting but the memory limit.
//!
//! The tick is an hour, so only the budget ends epochs: a debug build then has epochs as large as the fastest machine would.

use std::fmt::Write;
use std::path::Path;
use std::process::Command;

/// `a` and `b` have each of `{n}` keys once. `again` has a tenth of them a second time, at its end.
const TABLES: &str = "
SET 'tick' = '1 h'; SET 'inflight_bytes' = '1 GiB';
SET 'checkpoint_store' = 'store'; SET 'checkpoint_interval' = '3 epochs'; SET 'checkpoint_retain' = '3';
CREATE TABLE a {generator} '{n}');
CREATE TABLE b {generator} '{n}');
CREATE TABLE longer {generator} '{n+}');
CREATE VIEW again AS SELECT k % {n} AS k, k AS v, ts FROM longer;
CREATE TABLE changes (k BIGINT, v BIGINT, PRIMARY KEY (k) NOT ENFORCED)
  WITH ('connector' = 'file', 'path' = 'changes.json', 'format' = 'debezium-json');";

const GENERATOR: &str = "(k BIGINT, ts TIMESTAMP(6), WATERMARK FOR ts AS ts) WITH ('connector' = 'datagen', 'splits' = '1',
  'fields.k.kind' = 'sequence', 'fields.ts.start' = '2026-01-01T00:00:00Z', 'fields.ts.step' = '1 us', 'number-of-rows' =";

/// Runs the program in `folder`, and returns its output and its messages.
fn highwater(folder: &Path, arguments: &str) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_highwater"));
    if arguments.contains("--ask") {
        command.stdin(std::fs::File::open(folder.join("ask.sql")).unwrap());
    }
    let output = command.args(arguments.split(' ')).current_dir(folder).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.success(), "{arguments}: {text}");
    text
}

/// Checks that `query` over `keys` keys gives a tenth as many rows within `limit`, also from an earlier checkpoint on other workers.
/// Returns the log of the first run.
fn check(query: &str, keys: u64, limit: &str) -> String {
    check_statements(&format!("CREATE VIEW result AS {query}; {COUNT};"), None, keys, limit)
}

/// As [`check`], for a materialized view with the columns `k` and `v`. It is scanned, indexed and subscribed to.
fn check_view(query: &str, keys: u64, limit: &str) -> String {
    let ask = format!(
        "\\wait\nSUBSCRIBE (SELECT 'sent ' || CAST(k AS STRING) FROM result WHERE v = {keys});
         SELECT 'newest ' || CAST(max(v) AS STRING) FROM result WHERE k = 0; {COUNT} WHERE v >= {keys};"
    );
    let log = check_statements(&format!("CREATE MATERIALIZED VIEW result AS {query};"), Some(&ask), keys, limit);
    assert!(log.contains("+I[sent 0]") && log.contains(&format!("newest {keys}")), "{log}");
    log
}

const COUNT: &str = "SELECT 'found ' || CAST(count(*) AS STRING) || ' rows' AS answer FROM result";

fn check_statements(statements: &str, ask: Option<&str>, keys: u64, limit: &str) -> String {
    let folder = tempfile::tempdir().unwrap();
    let rows = keys + keys / 10;
    std::fs::write(folder.path().join("ask.sql"), ask.unwrap_or_default()).unwrap();
    let mode = if ask.is_some() { "--ask" } else { "--no-restart" };
    let text = format!("{TABLES} {statements}");
    let text =
        text.replace("{generator}", GENERATOR).replace("{n}", &keys.to_string()).replace("{n+}", &rows.to_string());
    std::fs::write(folder.path().join("p.sql"), text).unwrap();
    if statements.contains("changes") {
        let mut lines = String::new();
        (0..rows).for_each(|v| writeln!(lines, r#"{{"op":"c","after":{{"k":{},"v":{v}}}}}"#, v % keys).unwrap());
        std::fs::write(folder.path().join("changes.json"), lines).unwrap();
    }
    let run = |arguments: &str| {
        let text = highwater(folder.path(), &format!("run p.sql {mode} --set memory_limit={limit} {arguments}"));
        let last = text.lines().rfind(|line| line.contains("found ")).unwrap_or_default();
        assert!(last.contains(&format!("found {} rows", keys / 10)), "{arguments}: {text}");
        text
    };
    let log = run("--workers 2");
    let listed = highwater(folder.path(), "state ls store");
    let before_the_end = listed.lines().take_while(|line| !line.contains("restarts begin here")).last().unwrap();
    let epoch = before_the_end.split_whitespace().next().unwrap();
    run(&format!("--workers 1 --fall-back-to {epoch}"));
    log
}

const LEFT_JOIN: &str = "SELECT a.k FROM a LEFT JOIN b ON a.k = {n} - 1 - b.k WHERE coalesce(b.k, 1) % 10 = 0";

#[test]
fn a_backlog_spills_before_it_outgrows_the_limit() {
    assert!(check(LEFT_JOIN, 200_000, "128MiB").contains("state moves to disk"));
}

#[test]
#[ignore = "slow"]
fn a_view_may_be_larger_than_the_limit() {
    // the budget cannot foresee that an expression makes rows a hundred times as wide, so the epochs are kept small
    let query = "SELECT k, v, repeat(CAST(1000000 + v AS STRING), 400) AS text FROM again";
    let log = check_view(query, 50_000, "128MiB --set tick=500rows --set state_memory=8MiB");
    assert!(log.lines().any(|line| line.contains("state moves to disk") && line.contains("view result")), "{log}");
}

macro_rules! ten_million_keys_in_a_gibibyte {
    ($check:ident; $($name:ident: $query:expr,)*) => {$(
        #[test]
        #[ignore = "a measurement that needs an optimized build"]
        fn $name() {
            $check($query, 10_000_000, "1GiB");
        }
    )*};
}

ten_million_keys_in_a_gibibyte! {
    check_view;
    view_of_an_aggregate: "SELECT k, max(v) AS v, count(*) AS c, min(ts) AS ts FROM again GROUP BY k",
    view_of_a_keyed_table: "SELECT k, v FROM changes",
    view_of_appended_rows: "SELECT k, v, ts, lpad(CAST(v AS STRING), 40) AS text FROM again",
}

ten_million_keys_in_a_gibibyte! {
    check;
    aggregate: "SELECT k FROM again GROUP BY k HAVING count(*) = 2",
    distinct: "SELECT * FROM (SELECT DISTINCT k FROM again) WHERE k % 10 + random() < 1",
    window: "SELECT k FROM tumble(again, ts, INTERVAL '1' DAY) GROUP BY window_start, k HAVING count(*) = 2",
    open_window: "SELECT k FROM tumble(again, ts, INTERVAL '1' DAY) GROUP BY window_start, k HAVING count(*) = 2 EMIT CHANGES",
    hopping_window: "SELECT k FROM hop(again, ts, INTERVAL '1' DAY, INTERVAL '2' DAY) GROUP BY window_start, k HAVING count(*) = 2 AND min(v) % 2 = 0",
    session: "SELECT k FROM session(again, ts, INTERVAL '1' HOUR) GROUP BY window_start, window_end, k HAVING count(*) = 2",
    deduplication: "SELECT k FROM (SELECT k, v, row_number() OVER (PARTITION BY k ORDER BY ts) AS r FROM again) WHERE r = 1 AND v % 10 = 0",
    top_n: "SELECT k FROM (SELECT k, v, row_number() OVER (PARTITION BY k ORDER BY v DESC) AS r FROM again) WHERE r = 2",
    window_top_n: "SELECT k FROM (SELECT k, row_number() OVER (PARTITION BY window_start, window_end, k ORDER BY v) AS r FROM tumble(again, ts, INTERVAL '1' DAY)) WHERE r = 2",
    window_function: "SELECT k FROM (SELECT k, count(*) OVER (PARTITION BY k ORDER BY v) AS c FROM again) WHERE c = 2",
    window_function_by_time: "SELECT k FROM (SELECT k, count(*) OVER (PARTITION BY k ORDER BY ts RANGE INTERVAL '1' HOUR PRECEDING) AS c FROM again) WHERE c = 2",
    upsert_source: "SELECT k FROM changes WHERE v % 10 = 0",
    inner_join: "SELECT a.k FROM a JOIN b ON a.k = {n} - 1 - b.k WHERE (a.k + 2 * b.k) % 10 = 0",
    left_join: LEFT_JOIN,
    join_of_arrangements: "SELECT a.k FROM a LEFT JOIN b ON a.k = {n} - 1 - b.k AND a.k <> b.k WHERE coalesce(b.k, 1) % 10 = 0",
    interval_join: "SELECT a.k FROM a JOIN b ON a.k = {n} - 1 - b.k AND b.ts BETWEEN a.ts - INTERVAL '1' HOUR AND a.ts + INTERVAL '1' HOUR WHERE (a.k + 2 * b.k) % 10 = 0",
    temporal_join: "SELECT a.k FROM a ASOF JOIN b MATCH_CONDITION (a.ts >= b.ts) ON a.k / 10 = b.k WHERE a.k <= 10 * b.k",
}
