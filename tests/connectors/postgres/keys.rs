//! The keys and columns that a sink writes, and those that it must leave alone.

use super::backfill::with_database;
use crate::runs::{INPUT, Run, writing};
use serde_json::json;

#[test]
#[ignore = "needs PostgreSQL"]
fn an_insert_leaves_the_columns_alone_that_it_omits() {
    with_database("column_lists", |database| database.check_column_lists());
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_key_is_never_rounded_or_padded() {
    let cases = [("TIMESTAMP(3)", "timestamp(0)", json!("2026-01-02 03:04:05"), json!("2026-01-02 03:04:05.1"))];
    with_database("altered_keys", |database| database.check_altered_keys(&cases));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn keys_that_a_type_or_a_collation_merges_fail_the_run() {
    with_database("collisions", |database| {
        (database.query)("CREATE EXTENSION citext");
        (database.query)(
            "CREATE COLLATION caseless (provider = icu, locale = 'und-u-ks-level2', deterministic = false)",
        );
        database.check_collisions(&[("citext", "Ann"), ("text COLLATE caseless", "ANN")]);
    });
}

#[test]
#[ignore = "needs PostgreSQL"]
fn null_is_a_key_where_nulls_are_not_distinct() {
    with_database("null_keys", |database| {
        (database.query)("CREATE TABLE t (id text UNIQUE NULLS NOT DISTINCT, n int)");
        let options = format!("{}, 'table-name' = 't'", database.options);
        for n in [1, 2] {
            writing("id STRING, n INT", &options, &[json!({"n": n}), json!({"id": "a", "n": 0})]).succeeds(&[]);
        }
        assert_eq!(database.lines("n", "t"), ["0", "2"]);
        let deletion = Run::new(&format!(
            "CREATE TABLE i (id STRING, n INT) {INPUT}; CREATE TABLE t (id STRING, n BIGINT, PRIMARY KEY (id) NOT ENFORCED) WITH ({options});
             SET 'tick' = '1 rows'; INSERT INTO t SELECT id, count(*) FROM i GROUP BY id HAVING count(*) < 2"
        ));
        deletion.with_input(&[json!({}), json!({})]).succeeds(&["--workers", "1"]);
        assert_eq!(database.lines("n", "t"), ["0"]);
    });
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_published_table_keeps_a_key_throughout_a_refill() {
    with_database("published_refills", |database| {
        (database.query)("CREATE PUBLICATION everything FOR ALL TABLES");
        database.check_refills();
    });
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_new_key_does_not_cascade() {
    with_database("cascading_key", |database| database.check_new_key_does_not_cascade());
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_column_that_cannot_be_widened_fails_the_start() {
    with_database("viewed_column", |database| {
        let options = format!("{}, 'table-name' = 't', 'sink.auto-create' = 'true'", database.options);
        writing("id INT, x FLOAT", &options, &[json!({"id": 1, "x": 1})]).succeeds(&[]);
        (database.query)("CREATE VIEW report AS TABLE t");
        let widened = writing("id INT, x DOUBLE", &options, &[json!({"id": 2, "x": 123_456_789.25})]);
        widened.fails(&["cannot follow its definition", "ALTER COLUMN \"x\"", "used by a view"]);
        (database.query)("DROP VIEW report");
        widened.succeeds(&[]);
        assert_eq!(database.lines("x", "t"), ["1", "123456789.25"]);
    });
}
