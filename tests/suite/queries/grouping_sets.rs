//! Grouping sets that are computed from the finest one, compared with a plain GROUP BY for each set.

use crate::support::pipeline::{Shape, Table, for_seeds, plan, run};
use highwater::connector::builtin::Builtin;
use highwater_runtime::metrics::Snapshot;
use rand::RngExt;
use std::collections::BTreeMap;

const CALLS: &str = "count(*) AS c, sum(n % 100) AS s, count(word) FILTER (WHERE n > 0) AS f";
const MORE_CALLS: &str = ", max(word) AS m, avg(ratio) AS r, min(price) AS p";

/// Each clause with its sets, which say whether they have the keys `a` and `b`.
const CLAUSES: [(&str, &[[bool; 2]]); 3] = [
    ("ROLLUP (a, b)", &[[true, true], [true, false], [false, false]]),
    ("CUBE (a, b)", &[[true, true], [true, false], [false, true], [false, false]]),
    ("GROUPING SETS ((a, b), (b))", &[[true, true], [false, true]]),
];

/// The rows that `query` leaves, with their numbers.
fn result(table: &Table, query: &str, is_updating: bool, workers: usize) -> (BTreeMap<String, i64>, Snapshot) {
    let text =
        format!("{} {} CREATE TABLE out WITH ('connector' = 'memory') AS {query};", table.ddl(), table.newest_ddl());
    let (changes, snapshot) = run(&text, table, Shape::Threads(workers));
    let mut rows = BTreeMap::<String, i64>::new();
    for change in &changes {
        let (row, weight) = if is_updating { change.rsplit_once(' ').unwrap() } else { (change.as_str(), "1") };
        *rows.entry(row.to_owned()).or_default() += weight.parse::<i64>().unwrap();
    }
    rows.retain(|_, count| *count != 0);
    (rows, snapshot)
}

#[test]
fn grouping_sets_equal_a_group_by_for_each_set_and_copy_no_rows() {
    let bounds = "window_start, window_end,";
    // the input, the keys that are in all sets, the key `b`, and the EMIT clause
    let inputs = [
        ("t", "", "ratio", ""),
        ("t", "", "n % 3", "EMIT FINAL"),
        ("newest", "", "n % 3", ""),
        ("tumble(t, ts, INTERVAL '5' SECOND)", bounds, "n > 0", ""),
        ("hop(t, ts, INTERVAL '4' SECOND, INTERVAL '10' SECOND)", bounds, "n % 3", ""),
        ("cumulate(t, ts, INTERVAL '4' SECOND, INTERVAL '12' SECOND)", bounds, "n % 3", ""),
    ];
    for_seeds(2, |rng| {
        let table = Table { tick: 50, ..Table::random(rng) };
        let first = rng.random_range(0..6_usize);
        for (number, (input, bounds, b, emit)) in (first..).zip(inputs) {
            let (clause, sets) = CLAUSES[number % CLAUSES.len()];
            let calls = format!("{CALLS}{}", if input == "newest" { "" } else { MORE_CALLS });
            let from = format!("FROM (SELECT *, upper(word) AS a, {b} AS b FROM {input})");
            let of_set = |[has_a, has_b]: &[bool; 2]| {
                let keys = format!("{bounds} CASE WHEN {has_a} THEN a END, CASE WHEN {has_b} THEN b END");
                let named = keys.replace("a END", "a END AS x").replace("b END", "b END AS y");
                format!("SELECT {named}, {calls} {from} GROUP BY {keys}")
            };
            let plain = format!("{} {emit}", sets.iter().map(of_set).collect::<Vec<_>>().join(" UNION ALL "));
            let query = format!("SELECT {bounds} a, b, {calls} {from} GROUP BY {bounds} {clause} {emit}");
            let is_updating = bounds.is_empty() && emit.is_empty();
            let (found, snapshot) = result(&table, &query, is_updating, 1 + number % 2);
            if table.rows().next().is_none() {
                continue;
            }
            assert_eq!(found, result(&table, &plain, is_updating, 1).0, "{query}");
            let partial =
                snapshot.steps.iter().find(|step| step.name.contains("__set") && step.name.ends_with("partial"));
            assert!((1..=table.rows().count() as u64).contains(&partial.unwrap().rows), "{query}");
        }
    });
}

#[test]
fn grouping_sets_into_a_keyed_sink_are_computed_from_the_finest_one() {
    let topic = "'connector' = 'kafka', 'properties.bootstrap.servers' = '127.0.0.1:1', 'format' = 'json', 'topic'";
    let text = format!(
        "CREATE TABLE t (a STRING, b STRING) WITH ({topic} = 't');
         CREATE TABLE o (a STRING, b STRING, n BIGINT, PRIMARY KEY (a, b) NOT ENFORCED) WITH ({topic} = 'o');
         INSERT INTO o SELECT coalesce(a, '*'), coalesce(b, '*'), count(*) FROM t GROUP BY CUBE (a, b);"
    );
    let explained = plan(&text, &Builtin::default()).explain_text();
    assert!(explained.contains("computes its grouping sets from the finest one"), "{explained}");
}
