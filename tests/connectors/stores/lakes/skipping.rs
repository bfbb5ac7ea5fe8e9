//! WHERE skips manifests, files and row groups, and changes no result.

use super::*;
use crate::support::landing::{self, net_rows};
use crate::support::pipeline::{Shape, plan, run_with};
use highwater::connector::memory::MemorySink;
use highwater_checkpoint::store::Store;
use highwater_runtime::replay::replay_all;
use rand::RngExt;
use rand::seq::IndexedRandom;
use std::fs;

fn selection(table: &Definition, condition: &str) -> String {
    format!(
        "CREATE TABLE t WITH ({}); CREATE TABLE out (id BIGINT) WITH ('connector' = 'memory'); INSERT INTO out SELECT id FROM t WHERE {condition};",
        table.sql()
    )
}

/// The result of `text`, and the number of rows that its source has read.
fn execute(text: &str) -> (Vec<String>, u64) {
    let sink = MemorySink::new();
    let (snapshot, outcome) =
        run_with(text, &Builtin::default().with_sink("out", Arc::new(sink.clone())), Shape::Threads(1));
    outcome.unwrap_or_else(|error| panic!("{error}: {text}"));
    (net_rows(&sink.batches()), snapshot.steps[0].rows)
}

/// Columns, each with its value as a function of `#`. Dates and times are on both sides of 1970, and statistics truncate the long string.
const VALUES: [(&str, &str, &str); 7] = [
    ("k", "INT", "CAST(# - 20 AS INT)"),
    ("d", "DATE", "CAST(TIMESTAMP '1969-11-01 00:00:00' + # * INTERVAL '3' DAY AS DATE)"),
    ("ts", "TIMESTAMP(6)", "CAST(TIMESTAMP '1969-12-29 23:59:59.999999' + # * INTERVAL '3' HOUR AS TIMESTAMP(6))"),
    ("s", "STRING", "concat('é', #)"),
    ("long", "STRING", "concat(# / 10, repeat('😀', 70), #)"),
    ("m", "DECIMAL(9, 2)", "CAST((# - 20) * 0.25 AS DECIMAL(9, 2))"),
    ("b", "BOOLEAN", "(# > 25)"),
];

fn random_condition(rng: &mut StdRng, depth: u32) -> String {
    if depth > 0 && rng.random_bool(0.5) {
        let operator = ["AND", "OR", "AND NOT"].choose(rng).unwrap();
        return format!("({}) {operator} ({})", random_condition(rng, depth - 1), random_condition(rng, depth - 1));
    }
    let (column, _, value) = VALUES.choose(rng).unwrap();
    let values = [(); 4].map(|()| value.replace('#', &rng.random_range(0..42).to_string()));
    let operator = ["=", "=", "<>", "<", "<=", ">", ">="].choose(rng).unwrap();
    match rng.random_range(0..9) {
        0 => format!("`{column}` IS NULL"),
        1 => format!("`{column}` IN ({})", values.join(", ")),
        2 => format!("s LIKE 'é{}%'", rng.random_range(0..5)),
        3 => format!("CAST(ts AS DATE) {operator} DATE '{}'", ["1969-12-31", "1970-01-01"].choose(rng).unwrap()),
        _ => format!("`{column}` {operator} {}", values[0]),
    }
}

#[test]
fn random_conditions_give_the_rows_of_a_full_read() {
    let (seed, mut rng) = random();
    let folder = tempfile::tempdir().unwrap();
    let iceberg = || in_directory(server::local(&folder));
    let columns = VALUES.map(|(name, kind, _)| format!("`{name}` {kind}")).join(", ");
    let values =
        VALUES.map(|(_, _, value)| format!("CASE WHEN i % 17 > 0 THEN {} END", value.replace('#', "i"))).join(", ");
    for (table, partitions) in [
        (iceberg(), "day(ts), bucket(2, s), b"),
        (iceberg(), "month(d), bucket(2, k), truncate(2, s), truncate(500, m)"),
        (server::local(&folder).delta(), "b"),
    ] {
        for part in 0..3 {
            let columns = format!("(id BIGINT, {columns}) PARTITIONED BY ({partitions})");
            table.insert_select(&columns, 42, &format!("SELECT i, {values} FROM g WHERE i / 14 = {part}"));
        }
        for condition in ["b", "k IN (-19, 21)", "s = 'é30'", "m > 4", "CAST(ts AS DATE) = DATE '1970-01-01'"] {
            assert!(execute(&selection(&table, condition)).1 < 30, "{condition}: {}", table.sql());
        }
        for _ in 0..highwater_testkit::depth(8, 300) {
            let text = selection(&table, &random_condition(&mut rng, 2));
            // epochs that are counted in rows need all of them
            let (expected, read) = execute(&format!("SET 'tick' = '100 rows'; {text}"));
            assert!(read == 42 || expected.is_empty());
            assert_eq!(execute(&text).0, expected, "seed {seed}: {text}");
        }
    }
}

#[test]
fn one_day_needs_only_its_share_of_the_bytes() {
    let folder = tempfile::tempdir().unwrap();
    let days = highwater_testkit::depth(30, 365);
    for (table, partitions) in
        [(in_directory(server::local(&folder)), "day(ts)"), (server::local(&folder).delta(), "d")]
    {
        let insert = |condition: &str| {
            let times = "SELECT i, TIMESTAMP '2026-01-01 00:00:00' + i * INTERVAL '1' HOUR AS ts FROM g";
            let columns = format!("(id BIGINT, ts TIMESTAMP(3), d DATE) PARTITIONED BY ({partitions})");
            table.insert_select(
                &columns,
                24 * days,
                &format!("SELECT i, ts, CAST(ts AS DATE) FROM ({times}) WHERE {condition}"),
            );
        };
        insert("i >= 72");
        let other_manifests = table.files_like("*.avro");
        insert("i < 72");
        let bytes =
            || table.files_like("part-*.parquet").iter().map(|path| fs::metadata(path).unwrap().len()).sum::<u64>();
        let total = bytes();
        // reading any of these would fail
        let other_days = table
            .files_like("part-*.parquet")
            .into_iter()
            .filter(|path| !path.to_str().unwrap().contains("=2026-01-02"));
        other_days.chain(other_manifests).for_each(|path| fs::remove_file(path).unwrap());
        assert!(bytes() * (days as u64) < total * 11 / 10);
        let (rows, read) = execute(&selection(&table, "ts >= '2026-01-02' AND ts < '2026-01-03'"));
        assert_eq!((rows.len(), read), (24, 24));
    }
}

#[test]
fn deleted_rows_keep_their_positions_when_row_groups_are_skipped() {
    let folder = tempfile::tempdir().unwrap();
    for table in [in_directory(server::local(&folder)), server::local(&folder).delta()] {
        let mut run = Run::start(&table.with("parquet.row-group.bytes", "65536"), 1);
        run.commit(&inserts(0..20_000));
        run.commit(&[(3, None), (19_998, None)]);
        let (rows, read) = execute(&selection(&table, "id > 19996"));
        assert_eq!(rows, ["19997", "19999"]);
        assert!(read < 10_000, "{read}");
    }
}

#[test]
fn files_that_a_run_with_checkpoints_skips_are_left_out_of_a_replay_and_read_for_a_new_query() {
    let folder = tempfile::tempdir().unwrap();
    for table in [in_directory(server::local(&folder)), server::local(&folder).delta()] {
        table.insert_select("(id BIGINT, s STRING) PARTITIONED BY (s)", 4, "SELECT i, concat('p', i) FROM g");
        let text = selection(&table, "s = 'p2'")
            + &format!(
                "SET 'tick' = '5 ms'; SET 'checkpoint_retain' = '10000'; CREATE TABLE f WITH ({});
                 INSERT INTO out SELECT id FROM f WHERE id = 3;",
                table.followed(false).sql()
            );
        let store = Store::in_memory("skipping");
        let run = landing::Run::start(&text, 2, Some(&store));
        run.wait_for_output(&["2", "3"]);
        run.wait_until("a checkpoint", || landing::newest_manifest(&store).is_some());
        assert!(run.running.snapshot().steps.iter().all(|step| step.rows <= 2));
        run.stop();
        let plan = plan(&text, &Builtin::default().with_sink("out", Arc::new(MemorySink::new())));
        let replayed = replay_all(plan, &store, None, context().clock).unwrap().remove(0);
        assert_eq!(net_rows(&Vec::from_iter(replayed.rows.into_iter().map(|(_, rows)| rows))), ["2", "3"]);

        let run =
            landing::Run::start(&(text + "CREATE MATERIALIZED VIEW v AS SELECT sum(id) AS n FROM t;"), 1, Some(&store));
        let total = || run.running.views().query("SELECT * FROM v").map(|answer| net_rows(&answer.batches));
        run.wait_until("the backfill", || total().is_ok_and(|rows| rows == ["6"]));
        run.stop();
    }
}
