//! Window functions, ranks, hopping windows, patterns and interval joins, which are computed incrementally, against the answer over all
//! rows at once, usually DataFusion's.

use super::ordered_steps::check;
use crate::row;
use crate::support::manifests::manifest_of;
use crate::support::pipeline::{Row, SECOND, Shape, Table, assert_same, batch, expected, for_seeds, plan, run, texts};
use datafusion::prelude::{SessionConfig, SessionContext};
use highwater::connector::builtin::Builtin;
use highwater_checkpoint::decide::match_states;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use std::collections::BTreeMap;

/// A table without late rows, in which `n` is one of 6 keys or NULL. Rows have the same time only if `ties` are wanted.
fn table(rng: &mut StdRng, ties: bool) -> Table {
    let mut table = Table::random(rng);
    (table.tick, table.delay) = (table.tick.max(10), 31 * SECOND);
    for (number, row) in (0..).zip(table.splits.iter_mut().flatten()) {
        row.ts += if ties { -row.ts % SECOND } else { number - row.ts % 10_000 };
        row.n = row.n.map(|n| n.rem_euclid(6));
    }
    table
}

fn batch_answer(table: &Table, query: &str) -> Vec<String> {
    let context = SessionContext::new_with_config(SessionConfig::new().with_target_partitions(1));
    context.register_batch("t", batch(&table.rows().cloned().collect::<Vec<Row>>())).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let answer = runtime.block_on(async { context.sql(query).await?.collect().await });
    answer.unwrap_or_else(|error| panic!("{error}: {query}")).iter().flat_map(texts).collect()
}

/// Calls with the types of their results. The first ones do not depend on the order of peers.
const CALLS: [(&str, &str); 13] = [
    ("count(*)", "BIGINT"),
    ("count(word)", "BIGINT"),
    ("sum(price)", "DECIMAL(22, 2)"),
    ("sum(ratio)", "DOUBLE"),
    ("sum(n) FILTER (WHERE ratio > 0)", "BIGINT"),
    ("avg(ratio)", "DOUBLE"),
    ("min(word)", "STRING"),
    ("max(price)", "DECIMAL(12, 2)"),
    // computed anew from the past rows, beside those that are not; DataFusion gives 0 in place of NULL once all values have left a frame
    ("bit_xor(coalesce(n, 7))", "BIGINT"),
    ("first_value(word) IGNORE NULLS", "STRING"),
    ("last_value(word) IGNORE NULLS", "STRING"),
    ("first_value(ts)", "TIMESTAMP(6)"),
    ("last_value(ts)", "TIMESTAMP(6)"),
];

#[test]
fn frames_that_move_have_the_results_of_frames_that_are_computed_anew() {
    for_seeds(6, |rng| {
        let ties = rng.random();
        let table = table(rng, ties);
        let frames = [
            String::new(),
            format!("RANGE BETWEEN INTERVAL '{}' SECOND PRECEDING AND CURRENT ROW", rng.random_range(0..20)),
            format!("ROWS BETWEEN {} PRECEDING AND CURRENT ROW", rng.random_range(0..9)),
            "ROWS UNBOUNDED PRECEDING".to_owned(),
        ];
        let frame = frames[..if ties { 2 } else { 4 }].choose(rng).unwrap();
        let mut calls: Vec<_> = CALLS[..if ties { 9 } else { 13 }].sample(rng, 4).copied().collect();
        if !ties && frame.is_empty() {
            calls.extend([
                ("lag(word)", "STRING"),
                ("lag(word) IGNORE NULLS", "STRING"),
                ("lag(ratio, 3, 0.5e0)", "DOUBLE"),
            ]);
        }
        let named = |(number, (call, _)): (usize, &(&str, &str))| format!(", {call} OVER w AS c{number}");
        let column = |(number, (_, of)): (usize, &(&str, &str))| format!(", c{number} {of}");
        let selected: String = calls.iter().enumerate().map(named).collect();
        let columns: String = calls.iter().enumerate().map(column).collect();
        let keys = ["PARTITION BY n", "PARTITION BY n, word", ""].choose(rng).unwrap();
        let query = format!("SELECT ts{selected} FROM t WINDOW w AS ({keys} ORDER BY ts {frame})");
        check(rng, &table, &format!("ts TIMESTAMP(6){columns}"), &query, batch_answer(&table, &query));
    });
}

/// Most rows are far from the few that an epoch changes, so only some ranges of a key are computed again.
#[test]
fn frames_over_changes_have_the_results_of_the_rows_that_are_left() {
    for_seeds(8, |rng| {
        let ties = rng.random();
        let table = Table { tick: rng.random_range(2..6), ..table(rng, ties) };
        let by_rows = format!("ratio, id ROWS {} PRECEDING", rng.random_range(0..3));
        let windows = [by_rows.as_str(), "ts RANGE INTERVAL '1' SECOND PRECEDING", "ts DESC, id ROWS 1 PRECEDING"];
        let window = windows.choose(rng).unwrap();
        let other = match window.contains("ROWS") {
            true => ["lag(price)", "lead(price, 2)", "lag(price, 1, 0.5) IGNORE NULLS"].choose(rng).unwrap(),
            false => "max(price)",
        };
        let query = format!(
            "SELECT id, count(word) OVER w AS n, CAST({other} OVER w AS DECIMAL(12, 2)) AS other FROM (
               SELECT *, row_number() OVER (PARTITION BY id ORDER BY ts DESC, ratio NULLS LAST, word NULLS LAST) AS age
               FROM (SELECT word, price, ratio, ts, CAST(price * 100 AS BIGINT) % 100 AS id FROM t WHERE price IS NOT NULL))
             WHERE age = 1 WINDOW w AS (ORDER BY {}) ",
            window.replace("ratio,", "ratio NULLS LAST,")
        );
        check_final(&table, "id BIGINT, n BIGINT, other DECIMAL(12, 2)", &query);
    });
}

/// The rows with a price, of which the newest of each `id` is left. `m` is a small integer or NULL.
fn newest_rows(ids: usize) -> String {
    format!(
        "(SELECT * FROM (
           SELECT *, row_number() OVER (PARTITION BY id ORDER BY ts DESC) AS age
           FROM (SELECT word, n, price, ts, CAST(ratio * 4 AS INT) % 50 AS m, CAST(price * 100 AS BIGINT) % {ids} AS id FROM t WHERE price IS NOT NULL))
         WHERE age = 1)"
    )
}

/// Checks the final rows of `query`, whose results change and have `columns`.
fn check_final(table: &Table, columns: &str, query: &str) {
    let text = format!(
        "{} CREATE TABLE out ({columns}) WITH ('connector' = 'memory'); INSERT INTO out {query} EMIT FINAL;",
        table.ddl()
    );
    assert_same(&run(&text, table, Shape::Threads(1)).0, &expected(batch_answer(table, query)), query);
}

#[test]
fn bounded_frames_over_changes_have_the_results_of_the_rows_that_are_left() {
    for_seeds(4, |rng| {
        let table = Table { tick: rng.random_range(2..6), ..table(rng, false) };
        let frames = [
            "ts ROWS 3 PRECEDING",
            "ts ROWS BETWEEN 1 PRECEDING AND 2 FOLLOWING",
            "id ROWS BETWEEN 2 FOLLOWING AND 3 FOLLOWING",
            "id ROWS BETWEEN 4 PRECEDING AND 2 PRECEDING",
            "id RANGE 9 PRECEDING",
            "m NULLS LAST RANGE 2 PRECEDING",
            "ts RANGE BETWEEN INTERVAL '2' SECOND PRECEDING AND INTERVAL '1' SECOND PRECEDING",
        ];
        let frame = frames.choose(rng).unwrap();
        let calls = ["count(DISTINCT n) OVER w", "nth_value(id, 2) OVER w", "last_value(n) OVER w"];
        let call = calls[..if frame.starts_with('m') { 1 } else { 3 }].choose(rng).unwrap();
        let rows = newest_rows(200);
        let query =
            format!("SELECT id, sum(n) OVER w AS total, {call} AS other FROM {rows} WINDOW w AS (ORDER BY {frame})");
        check_final(&table, "id BIGINT, total BIGINT, other BIGINT", &query);
    });
}

/// Rows come in order, but for a few: the frames at the end of a key are kept, dropped and filled again.
#[test]
fn long_frames_that_are_kept_have_the_results_of_all_rows() {
    for_seeds(2, |rng| {
        let ties = rng.random();
        let mut rows: Vec<Row> = table(rng, ties).rows().cloned().collect();
        rows.sort_by_cached_key(|row| row.ts + if rng.random_bool(0.02) { 3 * SECOND } else { 0 });
        let table = Table { splits: vec![rows], tick: rng.random_range(2..9), delay: 31 * SECOND };
        let frame = if ties || rng.random() { "RANGE INTERVAL '15' SECOND PRECEDING" } else { "ROWS 20 PRECEDING" };
        let window = "PARTITION BY n > 2 ORDER BY ts";
        let query = format!(
            "SELECT sum(n) OVER ({window} {frame}) AS total, max(price) OVER ({window} {frame}) AS most, count(word) OVER ({window}) AS words FROM t"
        );
        check_final(&table, "total BIGINT, most DECIMAL(12, 2), words BIGINT", &query);
    });
}

#[test]
fn first_ranks_with_many_ties_are_those_of_the_rows_that_are_left() {
    for_seeds(4, |rng| {
        let table = Table { tick: rng.random_range(2..20), ..table(rng, false) };
        let (function, max) = *[("rank", 3), ("rank", 30), ("dense_rank", 2)].choose(rng).unwrap();
        let order = ["n NULLS LAST", "n DESC NULLS FIRST", "m NULLS LAST", "word DESC NULLS LAST"].choose(rng).unwrap();
        let rows = newest_rows(*[40, 1000].choose(rng).unwrap());
        let query = format!(
            "SELECT id, r FROM (SELECT id, {function}() OVER (PARTITION BY id > 0 ORDER BY {order}) AS r FROM {rows}) WHERE r <= {max}"
        );
        check_final(&table, "id BIGINT, r BIGINT", &query);
    });
}

/// Rows beyond the last rank are dropped on arrival, both between epochs and within a large one.
#[test]
fn first_ranks_of_append_only_rows_are_those_of_all_rows() {
    for_seeds(1, |rng| {
        for (tick, function, order) in [(10, "rank", "n"), (1000, "rank", "price DESC"), (50, "dense_rank", "word")] {
            let table = Table { tick, ..table(rng, false) };
            let query = format!(
                "SELECT ts, r FROM (SELECT ts, {function}() OVER (PARTITION BY ratio > 0 ORDER BY {order} NULLS LAST) AS r FROM t) WHERE r <= 3"
            );
            check_final(&table, "ts TIMESTAMP(6), r BIGINT", &query);
        }
    });
}

#[test]
fn hopping_windows_with_many_slides_have_the_results_of_their_rows() {
    for_seeds(1, |rng| {
        let table = table(rng, false);
        let size = rng.random_range(16..30);
        let mut windows: BTreeMap<(i64, Option<i64>), i64> = BTreeMap::new();
        for row in table.rows() {
            let starts = (row.ts / SECOND - size + 1..=row.ts / SECOND).filter(|start| start % 2 == 0);
            starts.for_each(|start| *windows.entry((start * SECOND, row.n)).or_default() += 1);
        }
        let rows = windows.into_iter().map(|((start, n), count)| row![start, n, count]).collect();
        let query = format!(
            "SELECT window_start, n, count(*) FROM hop(t, ts, INTERVAL '2' SECOND, INTERVAL '{size}' SECOND) GROUP BY window_start, window_end, n"
        );
        check(rng, &table, "window_start TIMESTAMP(6), n BIGINT, c BIGINT", &query, rows);
    });
}

/// Each row starts an attempt, so those with and without a prefix are evaluated together. Most values are NULL.
#[test]
fn aggregates_in_conditions_have_the_results_of_all_rows_of_an_attempt() {
    for_seeds(1, |rng| {
        let mut table = table(rng, false);
        table.splits.truncate(1);
        table.splits[0].iter_mut().for_each(|row| row.n = row.n.filter(|_| rng.random_bool(0.1)).map(|n| n + 1));
        let mut sorted: Vec<&Row> = table.rows().collect();
        sorted.sort_by_key(|row| row.ts);
        let limit = rng.random_range(5..15);
        let mut rows = Vec::new();
        for (start, first) in sorted.iter().enumerate() {
            let mut sum = 0;
            let end = sorted[start + 1..].iter().position(|row| {
                sum += row.n.unwrap_or(0);
                sum >= limit
            });
            rows.extend(end.map(|rows_of_b| row![first.ts, rows_of_b as i64]));
        }
        let query = format!(
            "SELECT * FROM t MATCH_RECOGNIZE (ORDER BY ts MEASURES a.ts AS since, count(b.ts) AS c AFTER MATCH SKIP TO NEXT ROW
               PATTERN (a b* c) DEFINE b AS coalesce(sum(b.n), 0) < {limit} AND coalesce(min(b.n), 1) > 0)"
        );
        check(rng, &table, "since TIMESTAMP(6), c BIGINT", &query, rows);
    });
}

#[test]
fn interval_joins_find_the_rows_that_have_a_partner() {
    for_seeds(4, |rng| {
        let ties = rng.random();
        let table = table(rng, ties);
        let (not, before) = (["", "NOT"].choose(rng).unwrap(), rng.random_range(-1..3));
        let query = format!(
            "SELECT n, ts FROM t a WHERE {not} EXISTS (SELECT 1 FROM t b WHERE b.price > 0 AND a.n = b.n
             AND b.ts BETWEEN a.ts - INTERVAL '{before}' SECOND AND a.ts + INTERVAL '2' SECOND)"
        );
        check(rng, &table, "n BIGINT, ts TIMESTAMP(6)", &query, batch_answer(&table, &query));
    });
}

#[test]
fn running_totals_take_the_state_of_all_rows_and_give_none_back() {
    let planned = |settings: &str| {
        let text = format!(
            "SET 'unbounded_state' = 'true'; {settings}
             CREATE TABLE t (v BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH ('connector' = 'datagen');
             SELECT sum(v) OVER (ORDER BY ts) FROM t EMIT ON WINDOW CLOSE;"
        );
        plan(&text, &Builtin::default())
    };
    let (of_totals, of_rows) = (planned(""), planned("SET 'state_ttl' = '1 day';"));
    let takes = |plan, stored| match_states(&manifest_of(stored), plan).unwrap()[0].takes.is_some();
    assert!(takes(&of_totals, &of_rows) && !takes(&of_rows, &of_totals));
}

#[test]
fn interval_joins_have_the_pairs_of_a_join_of_all_rows() {
    for_seeds(5, |rng| {
        let ties = rng.random();
        let table = table(rng, ties);
        let kind = ["", "LEFT", "RIGHT", "FULL"].choose(rng).unwrap();
        let (before, after) = (rng.random_range(-1..3), rng.random_range(1..3));
        let (least, most) = ([">", ">="].choose(rng).unwrap(), ["<", "<="].choose(rng).unwrap());
        let more = ["", "AND a.ratio < b.ratio", "AND a.word = b.word"].choose(rng).unwrap();
        let query = format!(
            "SELECT a.n, a.price, b.price AS other FROM (SELECT * FROM t WHERE price > 0) a {kind} JOIN t b ON a.n = b.n {more}
             AND b.ts {least} a.ts - INTERVAL '{before}' SECOND AND b.ts {most} a.ts + INTERVAL '{after}' SECOND"
        );
        check(
            rng,
            &table,
            "n BIGINT, price DECIMAL(12, 2), other DECIMAL(12, 2)",
            &query,
            batch_answer(&table, &query),
        );
    });
}
