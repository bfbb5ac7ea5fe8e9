//! The whole program with tables of a lake: commits and files, types, and the example in pipelines/.

use super::*;
use crate::support::sources::{Program, folder_with};
use serde_json::json;

fn sql_of(columns: &str, table: &Definition, settings: &str, query: &str) -> String {
    let generator = "'connector' = 'datagen', 'number-of-rows' = '3000', 'fields.id.kind' = 'sequence'";
    format!(
        "{settings} CREATE TABLE g (id BIGINT) WITH ({generator}); CREATE TABLE t {columns} WITH ({}); INSERT INTO t {query};",
        table.sql()
    )
}

const CHECKPOINTS: &str = "SET 'pipeline.name' = 'p'; SET 'checkpoint_store' = 'c'; SET 'checkpoint_interval' = '1 epochs'; SET 'tick' = '200 rows';";

#[test]
fn all_workers_make_one_commit_with_a_file_for_each_partition() {
    let folder = tempfile::tempdir().unwrap();
    let local = || server::local(&folder);
    // the last is the commits: one that creates a Delta table, a takeover, and the rows
    for (table, commits) in [
        (in_directory(local()), ("snap-*.avro", 2)),
        (local().delta(), ("0*.json", 3)),
        (local().delta().with("delivery", "at-least-once"), ("0*.json", 3)),
        (local().files("parquet"), ("0*.json", 0)),
    ] {
        let sql =
            sql_of("(id BIGINT, shop BIGINT) PARTITIONED BY (shop)", &table, CHECKPOINTS, "SELECT id, id % 7 FROM g");
        succeed(highwater("run", &sql, tempfile::tempdir().unwrap().path()).args([
            "--processes",
            "2",
            "--workers",
            "2",
        ]));
        assert_eq!(
            (table.files_like("part-*.parquet").len(), table.files_like(commits.0).len()),
            (7, commits.1),
            "{}",
            table.sql()
        );
        assert_eq!(
            query("(id BIGINT)", &table, "SELECT count(DISTINCT id) AS n, count(*) AS m FROM t EMIT FINAL"),
            [r#"{"n":3000,"m":3000}"#]
        );
    }
}

#[test]
fn a_changing_result_is_written_with_and_without_checkpoints() {
    let folder = tempfile::tempdir().unwrap();
    for (table, settings) in [(in_directory(server::local(&folder)), ""), (server::local(&folder).delta(), CHECKPOINTS)]
    {
        let table = table.with("sink.rolling.interval", "0 s");
        let columns = "(id BIGINT, kind STRING, n BIGINT, PRIMARY KEY (id) NOT ENFORCED)";
        let counts = "SELECT id % 7, CAST(NULL AS STRING), count(*) FROM g GROUP BY id % 7 HAVING count(*) < 429";
        let sql =
            sql_of(columns, &table, if settings.is_empty() { "SET 'tick' = '200 rows';" } else { settings }, counts);
        succeed(highwater("run", &sql, tempfile::tempdir().unwrap().path()).args(["--workers", "2"]));
        let lines = query("", &table, "SELECT n FROM t");
        assert_eq!(lines, [r#"{"n":428}"#; 3], "{}", table.sql());
    }
}

#[test]
#[ignore = "needs Iceberg"]
fn iceberg_reads_each_type_and_skips_files_by_partitions_and_bounds() {
    let folder = tempfile::tempdir().unwrap();
    let values = "id, CAST(id - 1500 AS DECIMAL(9, 2)), CAST(id AS DECIMAL(30, 3)), concat(repeat('é', 20), id), TIMESTAMP '1969-12-31 00:00:00' + id * INTERVAL '1' MINUTE, \
        CAST(TIMESTAMP '2026-01-01 00:00:00' AS TIMESTAMP_LTZ), DATE '2026-02-03', TIME '04:05:06', id % 2 = 0, CAST(CASE WHEN id = 7 THEN 'NaN' ELSE '1.5' END AS DOUBLE), \
        CAST('ab' AS BYTES), ARRAY[id], MAP['k', id], ROW(id, 'x')";
    let columns = "(id BIGINT, price DECIMAL(9, 2), wide DECIMAL(30, 3), name STRING, `at` TIMESTAMP(6), zoned TIMESTAMP_LTZ, born DATE, clock TIME, flag BOOLEAN, \
        ratio DOUBLE, bytes BYTES, ids ARRAY<BIGINT>, named MAP<STRING, BIGINT>, pair ROW<a BIGINT, b STRING>) \
        PARTITIONED BY (day(`at`), bucket(2, name), truncate(100000, price), zoned, born, clock, flag, bytes)";
    for table in [
        in_catalog(crate::support::iceberg::catalog()),
        in_directory(server::local(&folder)).with("format-version", "3"),
    ] {
        succeed(&mut highwater(
            "run",
            &sql_of(columns, &table, "", &format!("SELECT {values} FROM g WHERE id < 2900")),
            folder.path(),
        ));
        let name = format!("{}7", "é".repeat(20));
        let all_files = java("files", &table.java_name(), &[]).len();
        let row = format!(
            "7\t-1493.00\t7.000\t{name}\t1969-12-31T00:07\t2026-01-01T00:00Z\t2026-02-03\t04:05:06\tfalse\tNaN\t[97, 98]\t[7]\t{{k=7}}\tRecord(7, x)"
        );
        for (column, value) in [
            ("id", json!(7)),
            ("price", json!("-1493.00")),
            ("wide", json!("7.000")),
            ("name", json!(name)),
            ("at", json!("1969-12-31T00:07:00")),
        ] {
            let filter = json!({"type": "eq", "term": column, "value": value}).to_string();
            assert_eq!(java("rows", &table.java_name(), &[("where", &filter)]), [row.as_str()], "{column}");
            assert!(java("files", &table.java_name(), &[("where", &filter)]).len() < all_files, "{column}");
        }
        assert_eq!(java("rows", &table.java_name(), &[("where", r#"{"type": "is-nan", "term": "ratio"}"#)]), [row]);
        assert_eq!(
            query("", &table, "SELECT * FROM t WHERE ids[1] = pair.a AND named['k'] = id").len(),
            table.java_lines().len()
        );
    }
}

#[test]
#[ignore = "needs Iceberg"]
fn the_example_writes_a_topic_to_the_catalog() {
    let table = in_catalog(crate::support::iceberg::catalog());
    let example = include_str!("../../../../pipelines/topic_to_iceberg.sql")
        .replace("127.0.0.1:9092", "embedded")
        .replace("http://127.0.0.1:8181", &table.0["uri"])
        .replace("'1 min'", "'1 s'");
    let generator = "CREATE TABLE g (user_id BIGINT, url STRING, clicked TIMESTAMP_LTZ(3)) WITH ('connector' = 'datagen', 'number-of-rows' = '5000'); \
        INSERT INTO clicks SELECT * FROM g;";
    let folder = folder_with(&(example + generator));
    let mut run = Program::run(folder.path(), "--workers 2", None);
    run.until(|_| crate::support::iceberg::try_java("rows", "web.clicks", &[]).is_ok_and(|rows| rows.len() == 5000));
    run.stop();
}

#[test]
fn a_hint_keeps_the_name_of_its_table() {
    let folder = tempfile::tempdir().unwrap();
    let mut table = in_directory(server::local(&folder));
    table.0.remove("catalog-table");
    let hinted = "/*+ OPTIONS('upsert-enabled' = 'true') */ SELECT id % 2 FROM g";
    succeed(&mut highwater(
        "run",
        &sql_of("(id BIGINT, PRIMARY KEY (id) NOT ENFORCED)", &table, "", hinted),
        folder.path(),
    ));
    assert_eq!(query("", &table, "SELECT id FROM t /*+ OPTIONS('branch' = 'main') */"), [r#"{"id":0}"#, r#"{"id":1}"#]);
    assert!(
        std::fs::read_to_string(&table.files_like("v1.metadata.json")[0])
            .unwrap()
            .contains(r#""identifier-field-ids":[1]"#)
    );
}

#[test]
#[ignore = "slow"]
fn verify_compares_the_newest_rows_of_keys() {
    let folder = tempfile::tempdir().unwrap();
    for (table, query) in [
        (
            server::local(&folder).delta(),
            "SELECT id % 50, count(*) FROM g GROUP BY id % 50 HAVING count(*) < 60 OR id % 50 < 9",
        ),
        (in_directory(server::local(&folder)), "SELECT id % 50, id % 50 FROM g"),
    ] {
        let sql = sql_of("(k BIGINT, n BIGINT, PRIMARY KEY (k) NOT ENFORCED)", &table, "", query);
        succeed(highwater("dev verify", &sql, tempfile::tempdir().unwrap().path()).args(["--kills", "2"]));
    }
}

#[test]
fn a_replaced_row_expires_while_no_rows_arrive() {
    let folder = tempfile::tempdir().unwrap();
    let iceberg = in_directory(server::local(&folder)).with("history.expire.max-snapshot-age-ms", "2000");
    let delta = server::local(&folder).delta().with("delta.deletedFileRetentionDuration", "2 seconds");
    let runs = [(iceberg, "SET 'pipeline.name' = 'p'; SET 'checkpoint_store' = 'c';"), (delta, "")].map(|(table, settings)| {
        Run::start(&table, 1).commit(&inserts(0..1));
        let replaced = table.files_like("part-*").remove(0);
        let sql = format!(
            "{settings} CREATE TABLE s (id BIGINT) WITH ('connector' = 'file', 'path' = 'in.csv', 'format' = 'csv', 'scan.follow' = 'true');
             CREATE TABLE t (id BIGINT, PRIMARY KEY (id) NOT ENFORCED) WITH ({}); INSERT INTO t SELECT id FROM s;",
            table.with("sink.shared", "true").with("sink.rolling.interval", "0 s").sql()
        );
        let input = folder_with(&sql);
std::fs::write(input.path().join("in.csv"), "0\n").unwrap();
(Program::start(input.path(), if settings.is_empty() { "run pipeline.sql" } else { "run pipeline.sql --no-restart" }, None), input, replaced)
    });
    for (mut program, _input, replaced) in runs {
        program.until(|_| !replaced.exists());
    }
}
