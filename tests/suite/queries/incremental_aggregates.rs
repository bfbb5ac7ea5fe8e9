//! Aggregates over updating rows equal a batch query over the present rows, and a change does not read its whole group.

use crate::support::landing::Run;
use crate::support::pipeline::for_seeds;
use arrow::datatypes::DataType;
use highwater::connector::builtin::Builtin;
use highwater::connector::extensions::Extensions;
use highwater::expr::ScalarFunction;
use highwater::sql::Text;
use highwater::testing::{self, Options};
use highwater_plan::{Choices, Rules};
use rand::prelude::*;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

const TABLE: &str = "
    SET 'unbounded_state' = 'true';
    CREATE TABLE t (k INT, n INT, d DECIMAL(10, 2), x DOUBLE, s STRING, ts TIMESTAMP(3), WATERMARK FOR ts AS ts)
    WITH ('connector' = 'kafka', 'topic' = 't', 'properties.bootstrap.servers' = 'embedded', 'format' = 'debezium-json');";

/// Runs a test of a pipeline. With a `seed`, it also runs on several workers and through restores.
fn check(sql: &str, seed: Option<u64>, extensions: &Extensions) {
    let options = Options { seed: seed.unwrap_or(0), workers: NonZeroUsize::new(2).unwrap(), variants: seed.is_some() };
    for case in testing::run(Text { name: "test.sql", sql }, &options, extensions).unwrap().cases {
        assert!(case.failures.is_empty(), "{:#?}", case.failures);
    }
}

fn time(second: usize) -> String {
    format!("'2026-01-01 {:02}:{:02}:{:02}'", second / 3600, second / 60 % 60, second % 60)
}

fn random_row(rng: &mut StdRng, second: usize) -> String {
    let values = [
        u8::from(rng.random_bool(0.3)).to_string(),
        rng.random_range(-9..30).to_string(),
        format!("{:.2}", rng.random_range(-50.0..500.0)),
        (f64::from(rng.random_range(0..4000)) / 8.0).to_string(),
        format!("'s{}'", rng.random_range(0..15)),
    ];
    let values = values.map(|value| if rng.random_bool(0.1) { "NULL".to_owned() } else { value });
    format!("({}, {})", values.join(", "), time(second))
}

/// Compares `calls` with a batch query after each epoch, while groups grow beyond the size for a summary, shrink and grow again.
/// A `state_ttl` in `settings` has to be one hour.
fn compare(settings: &str, calls: &str, group_by: &str) {
    let calls: Vec<String> = calls.split(';').enumerate().map(|(n, call)| format!("{call} AS c{n}")).collect();
    let select = format!("SELECT {} FROM t", calls.join(", "));
    for_seeds(3, |rng| {
        let mut sql =
            format!("{settings} {TABLE} CREATE MATERIALIZED VIEW v AS {select} {group_by}; HOLD WATERMARK;\n");
        let mut present: Vec<String> = Vec::new();
        for (epoch, (inserted, deleted)) in [(170, 1), (20, 30), (5, 130), (90, 5), (3, 9)].into_iter().enumerate() {
            let mut rows: Vec<String> = (0..inserted).map(|row| random_row(rng, 1 + 3 * row)).collect();
            rows.push(rows[0].clone());
            sql += &format!("INSERT INTO t VALUES {};\n", rows.join(", "));
            present.extend(rows);
            present.shuffle(rng);
            sql += &format!("DELETE FROM t VALUES {};\n", Vec::from_iter(present.drain(..deleted)).join(", "));
            sql += &format!("ADVANCE WATERMARK TO TIMESTAMP {};\n", time(3600 + 20 * epoch));
            let expired = if settings.contains("'state_ttl'") { 20 * epoch } else { 0 };
            sql += &format!("ASSERT VIEW v IS {select} WHERE ts > TIMESTAMP {} {group_by};\n", time(expired));
        }
        // restores take five runs, and all calls are rebuilt in the same way
        let has_restores = group_by.is_empty() || highwater_testkit::is_soak();
        check(&sql, has_restores.then(|| rng.random()), &Extensions::new());
    });
}

#[test]
fn sums_and_moments_equal_a_batch_query() {
    let sums = "count(*); count(s); count(DISTINCT s); sum(n); sum(d); avg(d); avg(n); sum(x); sum(DISTINCT x);
        avg(x) FILTER (WHERE n > 25); sum(100 / n) FILTER (WHERE n <> 0); regr_count(x, n)";
    let moments =
        "var_pop(x); stddev(d); corr(x, n); covar_samp(x, n); regr_avgx(x, n); regr_syy(x, n); regr_slope(x, n);
        regr_intercept(x, n); regr_r2(x, n)";
    // The batch query has rounding errors. An irrational offset keeps results away from the ties of `round`.
    let moments = Vec::from_iter(moments.split(';').map(|call| format!("round({call} + pi(), 4)")));
    compare("", &format!("{sums}; {}", moments.join(";")), "GROUP BY k");
}

#[test]
fn order_statistics_equal_a_batch_query() {
    // Changing rows have no order that could break ties as that of the batch does.
    let calls = "min(x); max(x); max(s); min(d) FILTER (WHERE n > 99); arg_max(s, n || s); arg_min(x, d || ' ' || x); bool_or(n > 28);
        last_value(s ORDER BY n DESC, s); first_value(s ORDER BY x, s) IGNORE NULLS; median(d); median(DISTINCT n);
        percentile(x, ARRAY[0.25, 1]); percentile(x, 0.3, n); percentile_cont(0.9) WITHIN GROUP (ORDER BY x DESC);
        percentile_disc(0.3) WITHIN GROUP (ORDER BY n); percentile_disc(0.3) WITHIN GROUP (ORDER BY s DESC)";
    compare("", calls, "GROUP BY k");
}

#[test]
fn calls_that_read_all_values_equal_a_batch_query() {
    let calls = "avg(d); array_agg(n ORDER BY n); array_agg(s ORDER BY x DESC, s) FILTER (WHERE n > 27); string_agg(DISTINCT s, ',');
        mode(s); bit_xor(n); bit_or(n); approx_distinct(s); max(ARRAY[coalesce(n, 0)])";
    compare("", calls, "GROUP BY k");
}

#[test]
fn expiring_rows_without_keys_equal_a_batch_query() {
    compare("SET 'state_ttl' = '1 h';", "count(*); avg(d); sum(x); min(ts); median(x)", "");
}

#[test]
fn spilled_groups_equal_a_batch_query() {
    compare("SET 'state_memory' = '0';", "sum(x); median(d)", "GROUP BY k");
}

#[test]
fn flinks_integer_aggregates_equal_a_batch_query() {
    let settings = "SET 'dialect' = 'flink'; SET 'table.exec.state.ttl' = '1 d';";
    compare(settings, "sum(n); avg(n); avg(DISTINCT n); var_samp(n); stddev_pop(n); max(x)", "GROUP BY k");
}

#[test]
fn deleted_values_leave_no_trace() {
    let rows = |x: &str, copies: usize| {
        format!("t (x, ts) VALUES {}", vec![format!("('{x}', {})", time(0)); copies].join(", "))
    };
    let mut sql = format!(
        "{TABLE} CREATE MATERIALIZED VIEW v AS
         SELECT CAST(sum(x) AS STRING) AS total, var_pop(x) = 0 AS is_constant, CAST(max(x) AS STRING) AS most FROM t;"
    );
    for copies in [10, 100] {
        let unchanged = format!("ASSERT VIEW v IS VALUES ('{}', true, '0.1');", copies / 10);
        sql += &format!("TEST '{copies} rows'; INSERT INTO {}; {unchanged}", rows("0.1", copies));
        for value in ["1e+30", "1e+300", "Infinity", "NaN"] {
            let row = rows(value, 1);
            sql += &format!("INSERT INTO {row}; ASSERT VIEW v IS VALUES ('{value}', false, '{value}');");
            sql += &format!("DELETE FROM {row}; {unchanged}");
        }
    }
    check(&sql, None, &Extensions::new());
}

#[test]
fn the_retraction_of_a_row_that_never_came_is_ignored() {
    let insert = |n: i32| format!("{{\"op\":\"c\",\"after\":{{\"n\":{n}}}}}\n");
    let delete = |n: i32| format!("{{\"op\":\"d\",\"before\":{{\"n\":{n}}}}}\n");
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("t.json");
    let large_group: String = (1..=40).map(insert).collect();
    std::fs::write(
        &path,
        [delete(70), large_group, insert(70), delete(80), delete(90), insert(90), delete(40)].concat(),
    )
    .unwrap();
    let text = format!(
        "SET 'tick' = '1 rows';
         CREATE TABLE t (n BIGINT) WITH ('connector' = 'file', 'path' = '{}', 'format' = 'debezium-json');
         CREATE TABLE out (n BIGINT, most BIGINT) WITH ('connector' = 'memory');
         INSERT INTO out SELECT count(*), max(n) FROM t;",
        path.display()
    );
    assert_eq!(Run::start(&text, 1, None).finish(), ["39 39"]);
}

#[test]
fn a_change_evaluates_only_its_own_row() {
    const ROWS: usize = 101;
    for (settings, group_by) in
        [("", ""), ("SET 'state_ttl' = '1 h';", "GROUP BY k"), ("SET 'table.exec.state.ttl' = '1 h';", "")]
    {
        let evaluated = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&evaluated);
        let counted = ScalarFunction::new("counted", [DataType::Float64], DataType::Float64, move |arguments| {
            counter.fetch_add(arguments[0].len(), Ordering::Relaxed);
            Ok(Arc::clone(&arguments[0]))
        });
        let rows = Vec::from_iter((0..ROWS).map(|x| format!("({x}, {})", time(0))));
        let sql = format!(
            "{settings} {TABLE} CREATE MATERIALIZED VIEW v AS
             SELECT avg(counted(x + 1)) AS mean, max(counted(x + 2)) AS most, array_agg(x) AS each_one,
               approx_percentile_cont(0.25) WITHIN GROUP (ORDER BY x DESC) AS quartile FROM t {group_by};
             INSERT INTO t (x, ts) VALUES {}; TICK;
             DELETE FROM t (x, ts) VALUES {};
             ASSERT VIEW v (mean, most, quartile) IS VALUES (50.5, 101, 74.25);",
            rows.join(", "),
            rows[ROWS - 1]
        );
        check(&sql, None, &Extensions::new().function(counted));
        assert_eq!(evaluated.load(Ordering::Relaxed), 2 * (ROWS + 1), "{settings}");
    }
}

#[test]
fn a_query_of_an_earlier_release_keeps_its_rounding_only_where_results_are_stored() {
    let sink = "CREATE TABLE o WITH ('connector' = 'blackhole') AS";
    let view = "CREATE MATERIALIZED VIEW v AS";
    for (target, query, is_incremental) in [
        (view, "SELECT sum(x) AS a FROM t", true),
        (view, "SELECT a, count(*) AS n FROM (SELECT sum(x) AS a FROM t GROUP BY k) GROUP BY a", false),
        (sink, "SELECT sum(x) AS a FROM t", false),
        (sink, "SELECT avg(d) AS a, max(n) AS b, median(x) AS c FROM t", true),
    ] {
        let text = Text { name: "p.sql", sql: &format!("{TABLE} {target} {query};") };
        let found = [Rules::OF_0_3, Rules::default()].map(|rules| {
            let plan =
                highwater_sql::plan_with(text, &[], &Choices { rules, ..Choices::default() }, &Builtin::default());
            plan.unwrap().explain_text().contains(" incrementally")
        });
        assert_eq!(found, [is_incremental, true], "{target} {query}");
    }
}
