//! The costs of large values and of large definitions grow no faster than their size.

use super::{ALLOCATED, ALONE, count, plan};
use std::sync::atomic::Ordering::Relaxed;

/// Expressions over the arrays `a` and `b` of the numbers from 1, and over a MAP `m` and a VARIANT `v` with those as keys.
const EXPRESSIONS: [&str; 11] = [
    "array_sum(transform(a, x -> x * b[x]))",
    "transform(a, x -> CASE WHEN x < cardinality(b) THEN array_sum(b[x:x + 2]) END)",
    "transform(a, x -> x - array_max(b))",
    "filter(a, x -> x = ANY(b))",
    "reduce(a, 0, (total, x) -> total + b[x] + cardinality(b))",
    "transform(a, x -> element_at(m, x))",
    "transform(a, x -> v -> x)",
    "(SELECT sum(x / cardinality(a)) FROM UNNEST(a) AS u (x))",
    "(SELECT sum(x * b[i]) FROM UNNEST(a) WITH ORDINALITY AS u (x, i))",
    "ARRAY(SELECT x FROM UNNEST(a) AS u (x) WHERE b[x] > 1 ORDER BY b[-x])",
    "v @> to_json(b)",
];

#[test]
fn at_ten_times_the_length_an_element_costs_about_the_same() {
    let _alone = ALONE.lock();
    let mut dearer = Vec::new();
    for expression in EXPRESSIONS {
        let allocated = |length: usize| {
            let arrays = format!("SELECT range(1, {length} + k + 1) AS a, range(1, {length} + 4 - k) AS b FROM t");
            let values = format!("SELECT a, b, map_from_arrays(a, a) AS m, to_json(a) AS v FROM ({arrays})");
            count(&ALLOCATED, &format!("SELECT {expression} AS x FROM ({values})"), 10)
        };
        let [short, long] = [400, 4000].map(allocated);
        dearer.extend((long > 20 * short).then(|| format!("{short} bytes, and then {long}: {expression}")));
    }
    assert!(dearer.is_empty(), "{dearer:#?}");
}

/// The bytes that planning `query` after the statements `views` allocates.
fn planning(views: &str, query: &str) -> usize {
    let before = ALLOCATED.load(Relaxed);
    plan(views, query, 1);
    ALLOCATED.load(Relaxed) - before
}

#[test]
fn planning_does_not_double_with_each_lambda() {
    let _alone = ALONE.lock();
    let [shallow, deep] = [10, 20].map(|depth| {
        let nested =
            (0..depth).fold("v".to_owned(), |inner, level| format!("transform(ARRAY[k], x{level} -> {inner})"));
        planning("", &format!("SELECT {nested} AS x FROM t"))
    });
    assert!(deep < 16 * shallow, "{shallow} bytes, and at twice the depth {deep}");
}
