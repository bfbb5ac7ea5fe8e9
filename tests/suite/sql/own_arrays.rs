//! The plans of queries over a row's own arrays. Their results are in slt/own_arrays.slt.

use highwater::connector::builtin::Builtin;
use highwater::plan::Plan;
use highwater::sql::{self, Text};
use highwater_plan::Emit;

const TOTAL: &str = "(SELECT sum(i.price) FROM UNNEST(items) AS i)";

fn plan_of(query: &str) -> Plan {
    let sql = format!(
        "CREATE TABLE orders (id INT, items ARRAY<ROW<price INT, due TIMESTAMP_LTZ>>, ts TIMESTAMP(3), WATERMARK FOR ts AS ts)
         WITH ('connector' = 'kafka', 'topic' = 't', 'properties.bootstrap.servers' = 'embedded', 'format' = 'json');
         {query};"
    );
    sql::plan(Text { name: "orders", sql: &sql }, &[], &Builtin::default())
        .unwrap_or_else(|error| panic!("{query}: {error}"))
}

#[test]
fn a_topic_stays_append_only_and_keeps_its_event_time() {
    for rows in [
        &format!("SELECT ts, {TOTAL} AS n FROM orders"),
        "SELECT ts, id AS n FROM orders WHERE NOT EXISTS (SELECT 1 FROM UNNEST(items) AS i WHERE i.due < now())",
        "SELECT ts, id AS n FROM orders WHERE id NOT IN (SELECT i.price FROM UNNEST(items) AS i)",
        "SELECT ts, ARRAY(SELECT i.price FROM UNNEST(items) AS i ORDER BY i.due LIMIT 2)[1] AS n FROM orders",
        "SELECT ts, i.price AS n FROM orders LEFT JOIN UNNEST(items) AS i ON i.price > id",
        "SELECT ts, n FROM orders, LATERAL (SELECT count(*) AS n FROM UNNEST(items) AS i) AS counted",
        "SELECT ts, reduce(items, 0, (n, i) -> n + i.price) AS n FROM orders",
    ] {
        let plan = plan_of(&format!("SELECT sum(n) FROM ({rows}) GROUP BY TUMBLE(ts, INTERVAL '1' MINUTE)"));
        let text = plan.explain_text();
        assert!(plan.steps.iter().all(|step| step.emit == Emit::Append) && !text.contains("join"), "{text}");
    }
}

#[test]
fn deeply_nested_calls_have_short_names() {
    let plan = plan_of(&format!("SELECT {}id{} FROM orders", "abs(".repeat(120), ")".repeat(120)));
    let name = plan.steps.last().unwrap().schema.field(0).name();
    assert!(name.matches("abs").count() <= 4, "{name}");
}
