//! Names in catalogs of lakes, and the options that their tables get. The warehouse does not exist, so a name that is mistaken for one of
//! its tables is an error.

use crate::support::pipeline::plan;
use highwater::connector::builtin::Builtin;
use highwater::sql::{self, Text};

const HEAD: &str = "SET 'dialect' = 'flink';
    CREATE TABLE t (id INT) WITH ('connector' = 'datagen');
    CREATE CATALOG lake COMMENT 'c' WITH ('type' = 'iceberg', 'catalog-type' = 'hadoop', 'warehouse' = 'no-such-lake', 'scope' = 'all',
      'default-database' = 'a', 'table-default.format-version' = '3', 'table-override.compaction-enabled' = 'false');
    USE CATALOG lake;
    CREATE TABLE t (id INT, ts TIMESTAMP(3), tags ARRAY<INT>, WATERMARK FOR ts AS ts, PRIMARY KEY (id) NOT ENFORCED);
    CREATE TABLE b.t LIKE t;
    CREATE TEMPORARY TABLE g (id INT) WITH ('connector' = 'datagen');";

#[test]
fn names_resolve_as_in_flink_wherever_a_table_can_stand() {
    for (query, expected) in [
        ("SELECT t.id, a.t.ts, lake.a.t.tags FROM t", "lake.a.t"),
        ("SELECT t.* FROM `lake`.`b`.`t`", "lake.b.t"),
        ("USE b; CREATE TABLE IF NOT EXISTS a.t (id INT); SELECT ts FROM a.t", "lake.a.t"),
        ("USE CATALOG default_catalog; SELECT t.id FROM t JOIN lake.a.g ON t.id = g.id", "g t"),
        ("INSERT INTO t (id) SELECT id FROM default_catalog.default_database.t", "t"),
        ("SELECT g.id FROM g, b.t AS u, t WHERE g.id = u.id AND u.id = t.id", "g lake.a.t lake.b.t"),
        ("SELECT g.id FROM t JOIN g ON t.id IS NOT DISTINCT FROM g.id", "g lake.a.t"),
        ("SELECT EXTRACT(DAY FROM ts), tag FROM t, UNNEST(tags) AS u (tag)", "lake.a.t"),
        ("WITH t (n) AS (SELECT id FROM t), u AS (SELECT n FROM t) SELECT n FROM u", "lake.a.t"),
        ("SELECT id FROM t WHERE id IN (SELECT id FROM b.t) GROUP BY id, ts", "lake.a.t lake.b.t"),
        ("SELECT id FROM TABLE(TUMBLE(TABLE b.t, DESCRIPTOR(ts), INTERVAL '1' DAY))", "lake.b.t"),
        ("SELECT count(t.id) FROM t GROUP BY TUMBLE(ts, INTERVAL '1' DAY)", "lake.a.t"),
        ("SELECT t.id FROM b.t u JOIN t FOR SYSTEM_TIME AS OF u.ts ON u.id = t.id", "lake.a.t lake.b.t"),
        ("SELECT * FROM t MATCH_RECOGNIZE (ORDER BY ts MEASURES x.id AS n PATTERN (x) DEFINE x AS id > 0)", "lake.a.t"),
        ("SELECT t.id FROM t /*+ OPTIONS('streaming' = 'true') */ WHERE id > 0", "lake.a.t_hint1"),
        ("CREATE VIEW b.v AS SELECT id FROM t; USE lake.b; SELECT v.id FROM v", "lake.a.t"),
        ("SELECT * FROM (VALUES (1), (2)) AS v (id) JOIN g USING (id); DROP TABLE g", "g"),
    ] {
        let plan = plan(&format!("{HEAD} {query}"), &Builtin::default());
        let mut read = Vec::from_iter(plan.sources().map(|(_, source)| source.table.as_str()));
        read.retain(|table| !table.to_lowercase().contains("values"));
        read.sort_unstable();
        assert_eq!(read.join(" "), expected, "{query}");
    }
}

#[test]
fn a_table_has_the_options_of_its_catalog() {
    for (statement, present, absent) in [
        ("CREATE TABLE lake.x.y.Big (id INT)", "'catalog-database' = 'x.y', 'catalog-table' = 'Big'", "table-default"),
        ("CREATE TABLE u (id INT) WITH ('format-version' = '2', 'compaction-enabled' = 'true')", "'2'", "'true'"),
        ("CREATE TABLE u (id INT); ALTER TABLE lake.a.u SET ('tag' = 'old')", "'tag' = 'old'", "'2'"),
        ("CREATE TABLE u LIKE g", "'connector' = 'iceberg', 'format-version' = '3'", "datagen"),
        ("CREATE TEMPORARY TABLE u WITH ('connector' = 'print') LIKE t", "tags", "warehouse"),
        ("CREATE TEMPORARY TABLE u (n AS id + 1) LIKE b.t", "'catalog-database' = 'b', 'catalog-table' = 't'", "'u'"),
    ] {
        let sql = format!("{HEAD} {statement}");
        let relation =
            highwater_sql::relations(Text { name: "job", sql: &sql }, &Builtin::default()).unwrap().pop().unwrap();
        let declaration = relation.declaration.unwrap().replace("\n  ", " ");
        assert!(declaration.contains(present) && !declaration.contains(absent), "{declaration}");
    }
}

#[test]
fn each_mistake_gives_one_error_with_advice() {
    let catalog = |options: &str| {
        format!(
            "CREATE CATALOG c WITH ({options}); USE c.d; CREATE TABLE u (id INT) WITH ('table-path' = 'u'); INSERT INTO u SELECT id FROM w"
        )
    };
    for (statements, expected) in [
        (catalog("'type' = 'iceberg', 'uri' = 'thrift://metastore', 'token' = 'hunter'"), "Hive Metastore 4.1"),
        (catalog("'type' = 'iceberg', 'catalog-impl' = 'org.apache.iceberg.aws.glue.GlueCatalog'"), "'sigv4'"),
        (catalog("'type' = 'iceberg', 'catalog-type' = 'rest', 's3.secret-access-key' = 'hunter'"), "has no 'uri'"),
        (catalog("'type' = 'jdbc', 'password' = 'hunter'"), "CREATE MIRROR"),
        (catalog("'type' = 'delta-catalog'"), "unknown table 'c.d.w'"),
        ("SELECT * FROM missing".into(), "there is no such table"),
        ("SELECT * FROM lakes.a.t".into(), "there is no catalog 'lakes'"),
        ("SELECT 1 FROM a.t WHERE EXISTS (SELECT 1 FROM b.t WHERE b.t.id = a.t.id)".into(), "give each an alias"),
        ("DROP TABLE g; SELECT * FROM g".into(), "'g' was dropped"),
    ] {
        let sql = format!("{HEAD} {statements}");
        let Err(error) = sql::plan(Text { name: "job", sql: &sql }, &[], &Builtin::default()) else { panic!("{sql}") };
        let shown = format!("{error} {:?} {:?}", error.advice(), error.excerpt());
        assert!(error.each().count() == 1 && shown.contains(expected) && !shown.contains("hunter"), "{shown}");
    }
}

#[test]
fn reading_a_table_that_the_same_job_fills_is_refused() {
    let job =
        "CREATE TABLE u (id INT); CREATE TABLE v (id INT); INSERT INTO u VALUES (1); INSERT INTO v SELECT * FROM u";
    let sql = format!("{HEAD} {job}");
    let error =
        highwater::sql::plan(highwater::sql::Text { name: "test", sql: &sql }, &[], &Builtin::default()).err().unwrap();
    assert!(error.to_string().contains("an earlier statement writes table 'lake.a.u'"), "{error}");
}

#[test]
fn dropping_a_table_of_a_lake_is_a_warning() {
    let text = format!("{HEAD} DROP TABLE IF EXISTS u; CREATE TABLE u (id INT); INSERT INTO u VALUES (1)");
    assert!(plan(&text, &Builtin::default()).warnings.concat().contains("\"lake.a.u\" keeps the rows"));
}
