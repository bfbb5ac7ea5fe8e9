//! Deduplication by processing time and OVER by event time, against oracles: in memory, on disk, and moving between both over crashes.
//! Also their plans, and those of the final sort and of `current_watermark`.

use crate::row;
use crate::state::recovery::run_in_changing_lives;
use crate::support::pipeline::{Row, SECOND, Shape, Table, assert_same, expected, for_seeds, plan, run};
use highwater::connector::builtin::Builtin;
use highwater::time::SystemClock;
use rand::RngExt;
use rand::rngs::StdRng;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A table in which no two rows have the same time, and `n` is one of 40 keys or NULL.
fn table(rng: &mut StdRng) -> Table {
    let mut table = Table::random(rng);
    table.tick = table.tick.max(10);
    for (number, row) in (0..).zip(table.splits.iter_mut().flatten()) {
        row.ts += number - row.ts % 10_000;
        row.n = row.n.map(|n| n.rem_euclid(40));
    }
    table
}

/// Checks that `query`, whose result has `columns`, gives `rows` wherever its state is. Returns the number of late rows on disk.
pub fn check(rng: &mut StdRng, table: &Table, columns: &str, query: &str, rows: Vec<String>) -> u64 {
    let text = |state_memory: u64| {
        format!(
            "SET 'dialect' = 'flink'; SET 'state_memory' = '{state_memory}'; {}
             CREATE TABLE out ({columns}) WITH ('connector' = 'memory'); INSERT INTO out {query};",
            table.ddl()
        )
    };
    let rows = expected(rows);
    assert_same(&run(&text(1 << 30), table, Shape::Threads(1)).0, &rows, query);
    let (on_disk, metrics) = run(&text(0), table, Shape::Threads(rng.random_range(1..4)));
    assert_same(&on_disk, &rows, query);
    let budgets: [u64; 7] = std::array::from_fn(|_| [0, 0, 3000, 1 << 30][rng.random_range(0..4)]);
    let text_of = |life: u32| text(budgets[life as usize % budgets.len()]);
    let (over_crashes, _) = run_in_changing_lives(rng, table, &text_of, &mut |rng| rng.random_range(1..4), &|_| {
        Arc::new(SystemClock::default())
    });
    assert_same(&over_crashes, &rows, query);
    metrics.late_rows()
}

#[test]
fn the_first_rows_by_processing_time_are_those_of_the_first_epochs() {
    for_seeds(2, |rng| {
        let table = table(rng);
        let limit = rng.random_range(1..4);
        let mut counts: BTreeMap<Option<i64>, i64> = BTreeMap::new();
        let mut rows = Vec::new();
        for epoch in 0..table.epochs() {
            let mut arrived: Vec<&Row> = table.epoch(epoch).collect();
            arrived.sort_by_key(|row| row.ts);
            for row in arrived {
                let count = counts.entry(row.n).or_default();
                *count += 1;
                rows.extend((*count <= limit).then(|| row![row.n, row.ts, *count]));
            }
        }
        let query = format!(
            "SELECT n, ts, r FROM (SELECT *, row_number() OVER (PARTITION BY n ORDER BY PROCTIME(), ts) AS r FROM t) WHERE r <= {limit}"
        );
        check(rng, &table, "n BIGINT, ts TIMESTAMP(6), r BIGINT", &query, rows);
    });
}

#[test]
fn rows_of_an_epoch_are_numbered_by_their_positions() {
    for_seeds(2, |rng| {
        let table = table(rng);
        let mut before: BTreeMap<Option<i64>, i64> = BTreeMap::new();
        let arrived = (0..table.epochs()).flat_map(|epoch| table.epoch(epoch));
        let first = arrived.filter(|row| before.insert(row.n, row.ts).is_none());
        let rows = first.map(|row| row![row.n, row.ts]).collect();
        let query = "SELECT n, ts FROM (SELECT *, row_number() OVER (PARTITION BY n ORDER BY PROCTIME()) AS r FROM t) WHERE r = 1";
        check(rng, &table, "n BIGINT, ts TIMESTAMP(6)", query, rows);
        let rows = before.iter().map(|(n, last)| row![*n, *last]).collect();
        check(rng, &table, "n BIGINT, ts TIMESTAMP(6)", "SELECT n, last_value(ts) FROM t GROUP BY n EMIT FINAL", rows);
    });
}

#[test]
fn frames_by_event_time_have_the_rows_that_were_not_late() {
    // each frame with its number of rows and its span
    let frames = [
        ("ROWS BETWEEN 2 PRECEDING AND CURRENT ROW", 3, i64::MAX),
        ("RANGE BETWEEN INTERVAL '5' SECOND PRECEDING AND CURRENT ROW", usize::MAX, 5 * SECOND),
        ("", usize::MAX, i64::MAX),
    ];
    for_seeds(1, |rng| {
        for (frame, frame_rows, span) in frames {
            let table = table(rng);
            let marks = std::iter::once(i64::MIN).chain(table.marks());
            let mut times: BTreeMap<Option<i64>, Vec<i64>> = BTreeMap::new();
            for (epoch, mark) in (0..table.epochs()).zip(marks) {
                table
                    .epoch(epoch)
                    .filter(|row| row.ts >= mark)
                    .for_each(|row| times.entry(row.n).or_default().push(row.ts));
            }
            let mut rows = Vec::new();
            for (key, mut times) in times {
                times.sort_unstable();
                for (place, time) in times.iter().enumerate() {
                    let before = times[..=place].iter().rev().take(frame_rows);
                    let in_frame: Vec<i64> = before.copied().filter(|other| time - other <= span).collect();
                    rows.push(row![key, *time, in_frame.len() as i64, in_frame.last().copied()]);
                }
            }
            let late = table.rows().count() - rows.len();
            let query = format!(
                "SELECT n, ts, count(*) OVER w, min(ts) OVER w FROM t WINDOW w AS (PARTITION BY n ORDER BY ts {frame})"
            );
            let columns = "n BIGINT, ts TIMESTAMP(6), c BIGINT, oldest TIMESTAMP(6)";
            assert_eq!(check(rng, &table, columns, &query, rows), late as u64, "{query}");
        }
    });
}

const ALL_KINDS: &str = "
    SET 'dialect' = 'flink';
    CREATE TABLE t (id BIGINT, v BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH ('connector' = 'datagen');
    CREATE TABLE few (v BIGINT) WITH ('connector' = 'datagen', 'number-of-rows' = '10');
    CREATE TABLE out (v BIGINT) WITH ('connector' = 'blackhole');
    INSERT INTO out SELECT v FROM (SELECT *, row_number() OVER (PARTITION BY id ORDER BY PROCTIME(), v DESC) AS n FROM t) WHERE n <= 2;
    INSERT INTO out SELECT lag(v, 2) OVER (PARTITION BY id ORDER BY ts) FROM t;
    INSERT INTO out SELECT max(v) OVER (PARTITION BY id ORDER BY ts RANGE BETWEEN INTERVAL '1' MINUTE PRECEDING AND CURRENT ROW) FROM t;
    INSERT INTO out SELECT sum(v) OVER (PARTITION BY id ORDER BY ts) FROM t;
    INSERT INTO out SELECT v FROM t ORDER BY ts;
    INSERT INTO out SELECT v FROM few ORDER BY v DESC;
    INSERT INTO out SELECT v FROM t WHERE ts > current_watermark(ts);";

const WITH_TTL: &str = "
    SET 'dialect' = 'flink';
    SET 'state_ttl' = '1 hour';
    CREATE TABLE t (id BIGINT, v BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH ('connector' = 'datagen');
    CREATE TABLE out (v BIGINT) WITH ('connector' = 'blackhole');
    INSERT INTO out SELECT sum(v) OVER (PARTITION BY id ORDER BY ts) FROM t;";

#[test]
fn explain_shows_keys_order_and_state() {
    let explained = [ALL_KINDS, WITH_TTL].map(|text| plan(text, &Builtin::default()).explain_json());
    let text = |value: &serde_json::Value| value.as_str().unwrap().to_owned();
    let mut lines = Vec::new();
    for step in explained.iter().flat_map(|plan| plan["steps"].as_array().unwrap()) {
        let kind = text(&step["kind"]);
        if ["earliest", "over", "sort", "current watermark", "operator"].contains(&kind.as_str()) {
            let does: Vec<String> = step["does"].as_array().unwrap().iter().take(2).map(text).collect();
            lines.push(format!("{kind}: {}; state {}", does.join("; "), text(&step["state"])));
        }
    }
    assert_eq!(
        lines,
        [
            "earliest: keys id; order by wall clock NULLS FIRST, v DESC NULLS LAST, __position; state by keys, a count of rows for each",
            "over: keys id; order by ts NULLS FIRST, __position; state by watermark of t, and of each key the last 2 rows",
            "over: keys id; order by ts NULLS FIRST; state by watermark of t, and of each key the rows of the last 1m",
            "over: keys id; order by ts NULLS FIRST; state by watermark of t, and of each key running totals",
            "over: order by ts NULLS FIRST, __position; state by watermark of t",
            "sort: order by v DESC NULLS LAST; state none",
            "current watermark: adds the watermark of the previous epoch as a column; state none",
            "over: keys id; order by ts NULLS FIRST; state by watermark of t, and of each key the rows within a time to live of 1h",
        ]
    );
}
