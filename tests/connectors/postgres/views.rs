//! Materialized views over a database.

use super::together::{accounts, table};
use crate::support::postgres::sql;
use arrow::array::AsArray;
use arrow::datatypes::Int64Type;
use highwater::connector::extensions::Extensions;
use highwater::runtime::views::Event;
use highwater::runtime::{self, Workers};
use highwater::sql::{Text, plan};
use highwater::time::SystemClock;
use std::sync::Arc;

#[test]
#[ignore = "needs PostgreSQL"]
fn a_view_shows_no_part_of_a_snapshot_or_transaction_that_spans_epochs() {
    let url = accounts("whole_views");
    sql(&url, "INSERT INTO a SELECT n, 1 FROM generate_series(101, 30100) n");
    let text = format!(
        "SET 'tick' = '10 ms'; SET 'inflight_bytes' = '4096'; {} {}
         CREATE MATERIALIZED VIEW total AS SELECT sum(x) AS x FROM (SELECT x FROM a UNION ALL SELECT x FROM b);",
        table(&url, "a", ""),
        table(&url, "b", "")
    );
    let plan = plan(Text { name: "p.sql", sql: &text }, &[], &Extensions::new()).unwrap();
    let running = runtime::start(plan, Workers::Threads(2), None, Arc::new(SystemClock::default())).unwrap();
    let mut totals = running.views().subscribe("total").unwrap().filter_map(|event| {
        let Event::Changes { rows, .. } = event.unwrap() else { return None };
        let [totals, weights] = [0, 1].map(|column| rows.column(column).as_primitive::<Int64Type>().clone());
        totals.iter().zip(weights.values()).find_map(|(total, weight)| (*weight > 0).then_some(total))
    });
    // an epoch that ends before the snapshot has begun has the sum of no rows
    assert_eq!(totals.find(Option::is_some), Some(Some(32_000)));
    sql(&url, "BEGIN; UPDATE a SET x = x + 1; UPDATE b SET x = x - 300; COMMIT");
    assert_eq!(totals.next(), Some(Some(32_100)));
    running.control().stop();
    running.wait().1.unwrap();
}
