//! `array_agg` and `string_agg` with ORDER BY and FILTER, compared with lists that the test sorts.

use crate::support::pipeline::{Row, Shape, Table, for_seeds, run};
use std::cmp::Reverse;
use std::collections::BTreeMap;

const QUERY: &str = "
    SELECT n % 40 AS k, array_agg(word ORDER BY price DESC NULLS LAST) AS a,
      CAST(string_agg(word, '--' ORDER BY price DESC NULLS LAST) FILTER (WHERE ratio > 0) AS STRING) AS s
    FROM t GROUP BY n % 40 EMIT FINAL";

fn cell(value: Option<impl std::fmt::Debug>) -> String {
    value.map_or("NULL".to_owned(), |value| format!("{value:?}"))
}

fn expected_row((key, mut rows): (Option<i64>, Vec<&Row>)) -> String {
    rows.sort_by_key(|row| Reverse(row.price));
    let all: Vec<String> = rows.iter().map(|row| cell(row.word.as_ref())).collect();
    let words: Vec<&str> =
        rows.iter().filter(|row| row.ratio > Some(0.0)).filter_map(|row| row.word.as_deref()).collect();
    format!("{} [{}] {}", cell(key), all.join(","), cell((!words.is_empty()).then(|| words.join("--"))))
}

#[test]
fn lists_are_sorted_by_their_keys_and_then_by_the_input() {
    for_seeds(4, |rng| {
        let table = Table::random(rng);
        let mut groups = BTreeMap::<_, Vec<&Row>>::new();
        table.splits.iter().flatten().for_each(|row| groups.entry(row.n.map(|n| n % 40)).or_default().push(row));
        let mut expected: Vec<String> = groups.into_iter().map(expected_row).collect();
        expected.sort_unstable();
        let text = format!("{} CREATE TABLE out WITH ('connector' = 'memory') AS {QUERY};", table.ddl());
        for workers in [1, 3] {
            assert_eq!(run(&text, &table, Shape::Threads(workers)).0, expected);
        }
    });
}
