//! What a query of views reads, keeps and reuses.

use crate::support::pipeline::{LIMIT, for_seeds, within};
use arrow::array::AsArray;
use arrow::datatypes::Int64Type;
use highwater::connector::builtin::Builtin;
use highwater::runtime::views::Views;
use highwater::runtime::{self, Workers};
use highwater::sql::{self, Text};
use highwater::time::SystemClock;
use rand::RngExt;
use rand::seq::IndexedRandom;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The view `v` with the ids from 1 to `rows`.
fn views_of(rows: usize) -> Views {
    serve(&format!(
        "CREATE TABLE t (id BIGINT) WITH
           ('connector' = 'datagen', 'fields.id.kind' = 'sequence', 'fields.id.start' = '1', 'fields.id.end' = '{rows}');
         CREATE MATERIALIZED VIEW v AS SELECT id, CAST(NULLIF(id % 7, 3) AS TINYINT) AS small, 'r' || NULLIF(id % 5, 2) AS region,
           CASE id % 50 WHEN 0 THEN CAST('NaN' AS DOUBLE) WHEN 1 THEN NULL ELSE CAST(id * 7919 % 101 - 50 AS DOUBLE) END AS score,
           id % 2 = 0 AS even, ARRAY[id % 3] AS list FROM t;"
    ))
}

fn serve(sql: &str) -> Views {
    let plan = sql::plan(Text { name: "v", sql }, &[], &Builtin::default()).unwrap();
    let running = runtime::start(plan, Workers::Threads(1), None, Arc::new(SystemClock::default())).unwrap();
    let views = running.views();
    running.wait().1.unwrap();
    views
}

fn numbers(views: &Views, sql: &str) -> Vec<i64> {
    let rows = views.query(sql).unwrap_or_else(|error| panic!("{sql}: {error}")).whole().unwrap();
    rows.column(0).as_primitive::<Int64Type>().values().to_vec()
}

#[test]
fn a_limit_stops_the_scan_and_its_pages_have_each_row_once() {
    let views = views_of(10_000);
    for (clauses, rows) in [
        ("v LIMIT 10", 10),
        ("v WHERE id % 10 = 0 LIMIT 10 OFFSET 5", 10),
        ("v ORDER BY id LIMIT 0", 0),
        ("(SELECT * FROM v WHERE id % 3 = 0 LIMIT 20) ORDER BY id", 20),
    ] {
        let answer = views.query(&format!("SELECT * FROM {clauses}")).unwrap();
        assert_eq!(answer.rows(), rows, "{clauses}");
        assert!(answer.rows_read < 2500, "{clauses}: {}", answer.rows_read);
    }
    let page = |page| numbers(&views, &format!("SELECT id FROM v LIMIT 3000 OFFSET {}", page * 3000));
    let mut ids: Vec<i64> = (0..5).flat_map(page).collect();
    ids.sort();
    assert!(ids.into_iter().eq(1..=10_000));
    assert_eq!(numbers(&views, "SELECT a.id FROM v a, v b LIMIT 3").len(), 3);
}

#[test]
fn a_top_n_is_the_beginning_of_the_whole_order() {
    let views = views_of(1500);
    for_seeds(30, |rng| {
        let columns = ["id", "small", "region", "score", "score * 0", "even", "list"].sample(rng, 2);
        let directions = ["NULLS FIRST", "NULLS LAST", "DESC NULLS FIRST", "DESC NULLS LAST"];
        let order: Vec<_> = columns.map(|column| format!("{column} {}", directions.choose(rng).unwrap())).collect();
        let sorted = format!("SELECT id FROM v ORDER BY {}", order.join(", "));
        let limit = *[1, 10, 40, 400].choose(rng).unwrap();
        let skip: usize = rng.random_range(0..3);
        let top = format!("{sorted} LIMIT {limit} OFFSET {skip}");
        assert_eq!(numbers(&views, &top), numbers(&views, &sorted)[skip..skip + limit], "{top}");
    });
}

#[test]
fn json_operators_see_the_declared_names_of_fields() {
    let views = serve(
        r#"CREATE TABLE t (id BIGINT) WITH ('connector' = 'datagen', 'number-of-rows' = '1');
        CREATE MATERIALIZED VIEW v AS SELECT id, CAST('{"zipCode": 7, "nearBy": [{"houseNumber": 7}]}'::jsonb
          AS ROW<zipCode INT, nearBy ARRAY<ROW<houseNumber INT>>>) AS address FROM t;"#,
    );
    for value in [
        "address ->> 'zipCode'",
        "address.zipcode",
        "address -> 'nearBy' -> 0 ->> 'houseNumber'",
        "to_json(address.nearBy) #>> '{0,houseNumber}'",
    ] {
        assert_eq!(numbers(&views, &format!("SELECT count(*) FROM v WHERE CAST({value} AS INT) = 7")), [1], "{value}");
    }
    let whole = views.query("SELECT address FROM v").unwrap();
    assert!(!format!("{:?}", whole.schema).contains("zipCode"), "clients receive the names in lower case");
}

#[test]
fn a_large_result_is_sorted() {
    let sql = "SELECT ((a.id - 1) * 300 + b.id - 1) * 7919 % 90000 FROM v a, v b";
    assert!(numbers(&views_of(300), sql).into_iter().eq(0..90_000));
}

#[test]
fn a_plan_that_is_used_for_other_keys_gives_their_rows() {
    let views = views_of(300);
    let integers = ["1", "5", "005", "261", "-1", "1.5", "1 + 1", "1 OR id < 3", "99999999999999999999", "NULL", "x"];
    let strings = ["r1", "r4", "", "é", "r1''", "r1' || '", "r0' OR region = 'r1"];
    for (query, constants) in [
        ("SELECT * FROM v WHERE small = ?", &integers[..]),
        ("SELECT count(*) FROM v w\nWHERE (? = w.ID) AND region = 'r1'", &integers),
        ("SELECT id FROM v WHERE id = CAST('?' AS TINYINT)", &integers[..5]),
        ("SELECT 'é', max(id) FROM v WHERE region = '?' GROUP BY small ORDER BY 2 LIMIT 3", &strings),
        ("SELECT id FROM v WHERE id = 1 AND id = ?", &integers[..2]),
        ("SELECT small AS id FROM v WHERE id = ?", &integers[..4]),
        ("SELECT (SELECT count(*) FROM v) AS n FROM v WHERE id = ?", &integers[..2]),
        ("SELECT small FROM v AS w (small, id, a, b, c, d) WHERE id = ?", &integers[..2]),
    ] {
        for constant in constants {
            let sql = query.replace('?', constant);
            let rows = |sql: &str| views.query(sql).ok().map(|answer| answer.whole().unwrap().columns().to_vec());
            // a query with WITH is planned with its constants
            let expected = rows(&format!("WITH unused AS (SELECT 1) {sql}"));
            assert!(expected.is_some() || *constant != constants[0], "{sql}");
            assert_eq!(rows(&sql), expected, "{sql}");
        }
    }
}

#[test]
fn reads_by_key_share_a_plan() {
    let views = views_of(1).list().into_iter().map(|view| (view.name, view.schema)).collect::<Vec<_>>();
    let source = highwater::connector::memory::MemorySource::new(Arc::clone(&views[0].1), Vec::new(), 1);
    let connectors = Builtin::default().with_source("v", Arc::new(source));
    let text = |id, region| format!("SELECT * FROM v WHERE id = CAST('{id}' AS bigint) AND region = '{region}'");
    let prepared =
        highwater_sql::VIEW_PLANNER.prepare(&text(1, "a"), &views, &connectors, &Default::default(), true).unwrap();
    assert!(prepared.is_small);
    assert_eq!(prepared.bind(&text(250, "other")).unwrap().len(), 2);
}

#[test]
fn a_canceled_query_stops_in_the_middle_of_a_join() {
    within(LIMIT, "the queries end", || {
        let views = views_of(20_000);
        for join in ["JOIN", "FULL JOIN"] {
            let canceled = AtomicBool::new(false);
            let sql = format!("SELECT count(*) FROM v a {join} v b ON a.even = b.even AND a.id + b.id = 0");
            let error = std::thread::scope(|scope| {
                scope.spawn(|| {
                    std::thread::sleep(Duration::from_millis(700));
                    canceled.store(true, Ordering::Relaxed);
                });
                views.query_until(&sql, &canceled).unwrap_err()
            });
            assert_eq!(error.to_string(), "the query was canceled");
        }
    });
}
