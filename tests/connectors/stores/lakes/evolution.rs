//! Tables whose columns and partitions are changed by a declaration or by another engine, and tables that are rolled back.

use super::*;
use crate::outgrown::Outgrown;
use crate::support::iceberg::catalog;
use serde_json::{Value, json};
use std::fs;

/// Runs `INSERT INTO t VALUES …` for the table with these `columns`, and returns the log as success or as failure.
fn insert(table: &Definition, columns: &str, values: &str) -> Result<String, String> {
    let sql = format!("CREATE TABLE t {columns} WITH ({}); INSERT INTO t VALUES {values};", table.sql());
    let output = highwater("run", &sql, tempfile::tempdir().unwrap().path()).output().unwrap();
    let log = String::from_utf8(output.stderr).unwrap();
    if output.status.success() { Ok(log) } else { Err(log) }
}

/// Lets Iceberg's library make `changes`, such as `rename a b; drop c`.
fn alter(table: &Definition, changes: &str) {
    java("alter", &table.java_name(), &[("changes", changes)]);
}

/// The actions called `name` in all commits of a Delta table.
pub(super) fn actions(table: &Definition, name: &str) -> Vec<Value> {
    let log: String = table.files_like("0*.json").iter().map(|path| fs::read_to_string(path).unwrap()).collect();
    log.lines().filter_map(|line| serde_json::from_str::<Value>(line).unwrap().get(name).cloned()).collect()
}

pub(super) fn commit_action(table: &Definition, action: &Value) {
    let version = table.files_like("0*.json").len();
    fs::write(table.folder().join(format!("_delta_log/{version:020}.json")), format!("{action}\n")).unwrap();
}

/// Widens columns, adds a nested field, renames a column, drops a NOT NULL and changes the partitions.
fn evolve_by_declaration(table: &Definition) {
    let before = "(id INT, amt DECIMAL(4, 1), shop STRING, note STRING NOT NULL, items ARRAY<ROW<n INT>>)";
    insert(table, before, "(1, 1.5, 'a', 'x', ARRAY[ROW(1)])").unwrap();
    let after =
        "(id BIGINT, amount DECIMAL(12, 1), shop STRING, items ARRAY<ROW<tag STRING, n BIGINT>>) PARTITIONED BY (shop)";
    let table = table.with("sink.renamed-from.amount", "amt").with("sink.auto-create", "true");
    insert(&table, after, "(3000000000, 1234567.5, 'b', ARRAY[ROW('t', 4000000000)])").unwrap();
}

#[test]
#[ignore = "needs Iceberg"]
fn an_iceberg_table_follows_its_declaration() {
    let folder = tempfile::tempdir().unwrap();
    for table in [in_catalog(catalog()), in_directory(server::local(&folder))] {
        evolve_by_declaration(&table);
        assert_eq!(
            table.java_lines(),
            ["1\t1.5\ta\tx\t[Record(1, null)]", "3000000000\t1234567.5\tb\tnull\t[Record(4000000000, t)]"]
        );
        assert!(java("files", &table.java_name(), &[]).iter().any(|path| path.contains("/shop=b/")));
        // The table has had this schema before.
        insert(&table.with("sink.renamed-from.key", "id"), "(`key` BIGINT, shop STRING)", "(5, 'c')").unwrap();
        insert(&table.with("sink.renamed-from.id", "key"), "(id BIGINT, shop STRING)", "(6, 'c')").unwrap();
        assert_eq!(table.java_lines()[2..], ["5\tnull\tc\tnull\tnull", "6\tnull\tc\tnull\tnull"]);
    }
}

#[test]
fn a_delta_table_follows_its_declaration() {
    let folder = tempfile::tempdir().unwrap();
    let table = server::local(&folder).delta();
    evolve_by_declaration(&table);
    assert_eq!(
        query("", &table, "SELECT concat_ws(' ', id, amount, shop, note, items[1].n, items[1].tag) AS r FROM t"),
        [r#"{"r":"1 1.5 a x 1"}"#, r#"{"r":"3000000000 1234567.5 b 4000000000 t"}"#]
    );
    assert_eq!(table.files_like("shop=*/*.parquet").len(), 2);
    assert_eq!(actions(&table, "protocol").pop().unwrap()["readerFeatures"], json!(["columnMapping"]));
}

#[test]
fn an_unsigned_bigint_is_a_decimal_unless_the_table_has_a_long() {
    const COLUMNS: &str = "(id BIGINT UNSIGNED, hashes ARRAY<BIGINT UNSIGNED>, PRIMARY KEY (id) NOT ENFORCED)";
    const LARGEST: &str = "(18446744073709551615, ARRAY[18446744073709551615])";
    let [new, old] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let tables = |folder| [in_directory(server::local(folder)), server::local(folder).delta()];
    for table in tables(&new) {
        insert(&table, &format!("{COLUMNS} PARTITIONED BY (id)"), "(1, NULL)").unwrap();
        // A reader that was written for a table with `long` still works.
        assert_eq!(query("(id BIGINT)", &table, "SELECT id FROM t"), [r#"{"id":1}"#]);
        insert(&table, COLUMNS, LARGEST).unwrap();
        for columns in ["", COLUMNS] {
            let rows = query(columns, &table, "SELECT * FROM t WHERE id > 1");
            assert_eq!(rows, [r#"{"id":18446744073709551615,"hashes":[18446744073709551615]}"#]);
        }
    }
    for table in tables(&old) {
        insert(&table, &COLUMNS.replace(" UNSIGNED", ""), "(1, NULL)").unwrap();
        insert(&table, COLUMNS, "(2, ARRAY[3])").unwrap();
        let log = insert(&table, COLUMNS, LARGEST).unwrap_err();
        assert!(log.contains("does not fit BIGINT") && log.contains("write to a new table"), "{log}");
    }
}

#[test]
fn a_count_that_a_query_computes_stays_a_long() {
    let folder = tempfile::tempdir().unwrap();
    for (own, expected) in [("BIGINT", "long"), ("BIGINT UNSIGNED", "decimal(20,0)")] {
        let table = server::local(&folder).delta();
        let sql = format!(
            "CREATE TABLE s (i {own}) WITH ('connector' = 'file', 'path' = 'in.csv', 'format' = 'csv');
             CREATE TABLE t WITH ({}) AS SELECT cardinality(ARRAY[i]) AS n FROM s;",
            table.sql()
        );
        fs::write(folder.path().join("in.csv"), "1\n").unwrap();
        succeed(&mut highwater("run", &sql, folder.path()));
        let schema: Value =
            serde_json::from_str(actions(&table, "metaData")[0]["schemaString"].as_str().unwrap()).unwrap();
        assert_eq!(schema["fields"][0]["type"], expected);
    }
}

#[test]
fn the_advice_for_a_value_that_outgrows_its_inferred_type_keeps_it() {
    let lake = tempfile::tempdir().unwrap();
    for table in [in_directory(server::local(&lake)), server::local(&lake).delta()] {
        // Each row gets a file of its own.
        let count = || table.files_like("part-*.parquet").len();
        let options = table.with("sink.rolling.interval", "0 s").sql();
        Outgrown::new(&options, ["2", "2.5"], "DOUBLE", &count).write_to_a_new_column();
        assert_eq!(
            query("", &table, "SELECT * FROM t"),
            [r#"{"id":1,"v":2,"v2":null}"#, r#"{"id":2,"v":null,"v2":2.5}"#]
        );
    }
}

#[test]
#[ignore = "needs Iceberg"]
fn a_sink_follows_the_changes_of_another_engine_also_after_a_restart() {
    let table = in_catalog(catalog()).with("format-version", "3").with("partition.by", "bucket(2, id)");
    let mut run = Run::start(&table, 1);
    run.commit(&[(1, Some((Some("a"), 1))), (2, Some((Some("b"), 2)))]);
    let uncommitted = run.prepare(&[&[(2, Some((Some("c"), 3)))]]);
    alter(&table, "rename id key; rename n old; add n long; drop kind; default n 7; partition key");
    run.committer.commit(&uncommitted).unwrap();
    run.commit(&[(3, Some((Some("d"), 4)))]);
    assert!(java("files", &table.java_name(), &[]).iter().any(|path| path.contains("/key=3/")));
    let mut run = Run::start(&table, 1);
    run.commit(&[(1, Some((Some("e"), 5)))]);
    assert_eq!(table.java_lines(), ["1\t5\t7", "2\t3\tnull", "3\t4\t7"]);

    alter(&table, "add kind string");
    assert_refused(run.try_commit(&[(3, Some((Some("f"), 6)))]), "must be written again");
    Run::start(&table, 1).commit(&[(3, Some((Some("f"), 6)))]);
    assert_eq!(table.java_lines()[2], "3\t6\t7\tf");
}

#[test]
#[ignore = "needs Iceberg"]
fn nested_fields_are_known_by_id() {
    let table = in_catalog(catalog());
    let columns = "(r ROW<a INT, b INT, c INT>)";
    insert(&table, columns, "(CAST(ROW(1, 2, 3) AS ROW<a INT, b INT, c INT>))").unwrap();
    alter(&table, "rename r.a z; rename r.b a; drop r.c; add r.b string");
    let log = insert(&table, columns, "(CAST(ROW(4, 5, 6) AS ROW<a INT, b INT, c INT>))").unwrap();
    assert!(log.contains(r#""r.a" was renamed to "z""#) && log.contains(r#""r.c" was dropped"#), "{log}");
    assert_eq!(table.java_lines(), ["Record(1, 2, null)", "Record(4, 5, null)"]);
}

#[test]
#[ignore = "needs Iceberg"]
fn a_uuid_can_be_a_key_and_a_partition() {
    const ID: &str = "123e4567-e89b-12d3-a456-426614174000";
    let table = in_catalog(catalog());
    insert(&table, "(n INT)", "(0)").unwrap();
    alter(&table, "add id uuid; add code fixed[2]; partition id; bucket id");
    let columns = "(id STRING, n INT, code BYTES, PRIMARY KEY (id) NOT ENFORCED)";
    insert(&table, columns, &format!("('{ID}', 1, x'0102')")).unwrap();
    insert(&table, columns, &format!("('{}', 2, NULL)", ID.to_uppercase())).unwrap();
    let filter = json!({"type": "eq", "term": "id", "value": ID}).to_string();
    assert_eq!(java("rows", &table.java_name(), &[("where", &filter)]), [format!("2\t{ID}\tnull")]);
    assert!(insert(&table, columns, "('abc', 3, NULL)").unwrap_err().contains("abc does not fit UUID"));
}

#[test]
fn a_running_sink_follows_renames_in_a_delta_table() {
    let folder = tempfile::tempdir().unwrap();
    let table = server::local(&folder).delta().with("delta.columnMapping.mode", "id").with("partition.by", "kind");
    let rename = |pairs: [[&str; 2]; 2], partition: &str| {
        let mut metadata = actions(&table, "metaData").pop().unwrap();
        for [from, to] in pairs.map(|names| names.map(|name| format!(r#""name":"{name}""#))) {
            metadata["schemaString"] = json!(metadata["schemaString"].as_str().unwrap().replace(&from, &to));
        }
        metadata["partitionColumns"] = json!([partition]);
        commit_action(&table, &json!({"metaData": metadata}));
    };
    let mut run = Run::start(&table, 1);
    run.commit(&inserts(0..6));
    rename([["id", "key"], ["kind", "sort"]], "sort");
    run.commit(&inserts(4..8));
    Run::start(&table, 1).commit(&inserts(7..9));
    rename([["key", "id"], ["sort", "kind"]], "kind");
    assert_eq!(table.lines(), lines_after(&inserts(0..9)));
}

#[test]
fn upserts_write_a_change_data_feed() {
    let folder = tempfile::tempdir().unwrap();
    let table = server::local(&folder).delta().with("delta.enableChangeDataFeed", "true");
    let mut run = Run::start(&table, 2);
    run.commit(&inserts(0..4));
    let prepared = run.prepare(&[&[(1, Some((None, 5))), (2, None), (8, Some((None, 8)))], &[(8, Some((None, 9)))]]);
    run.committer.commit(&prepared).unwrap();
    let [cdc] = &actions(&table, "cdc")[..] else { panic!("only the second commit needs a file") };
    let path = table.folder().join(cdc["path"].as_str().unwrap());
    let file = Definition::default().with("path", path.to_str().unwrap()).files("parquet");
    assert_eq!(
        query("", &file, "SELECT concat_ws(' ', id, n, _change_type) AS r FROM t"),
        ["1 1 update_preimage", "1 5 update_postimage", "2 2 delete", "8 9 insert"]
            .map(|r| json!({"r": r}).to_string())
    );
}

#[test]
fn append_only_rows_replace_those_with_their_key() {
    let folder = tempfile::tempdir().unwrap();
    let rows_after_two_inserts = |table: Definition| {
        for status in ["open", "paid"] {
            insert(&table, "(id INT, status STRING, PRIMARY KEY (id) NOT ENFORCED)", &format!("(1, '{status}')"))
                .unwrap();
        }
        query("", &table, "SELECT status FROM t").concat().replace(['"', '{', '}'], "").replace("status:", " ")
    };
    let delta = || server::local(&folder).delta();
    assert_eq!(rows_after_two_inserts(delta()), " paid");
    assert_eq!(rows_after_two_inserts(in_directory(server::local(&folder))), " paid");
    assert_eq!(rows_after_two_inserts(delta().with("write.upsert.enabled", "false")), " open paid");
    assert_eq!(rows_after_two_inserts(delta().with("delta.appendOnly", "true")), " open paid");
}

#[test]
fn a_key_column_that_would_round_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let keyed = |kind: &str| format!("(k {kind}, PRIMARY KEY (k) NOT ENFORCED)");
    for (stored, declared) in [("DECIMAL(9, 1)", "DECIMAL(9, 2)"), ("FLOAT", "DOUBLE"), ("BIGINT", "DECIMAL(9, 2)")] {
        for table in [in_directory(server::local(&folder)), server::local(&folder).delta()] {
            insert(&table, &keyed(stored), "(1)").unwrap();
            let log = insert(&table.with("sink.auto-create", "false"), &keyed(declared), "(1.01), (1.02)").unwrap_err();
            assert!(log.contains("column \"k\" is declared as"), "{log}");
        }
    }
    // A partition's value is stored as text.
    let table = server::local(&folder).delta();
    let columns = "(k TIMESTAMP(6), n INT, PRIMARY KEY (k) NOT ENFORCED) PARTITIONED BY (k)";
    for micros in [1, 2, 1] {
        insert(&table, columns, &format!("(TIMESTAMP '2026-01-01 00:00:00.00000{micros}', 0)")).unwrap();
    }
    assert_eq!(
        query("", &table, "SELECT count(*) AS n, count(DISTINCT k) AS k FROM t EMIT FINAL"),
        [r#"{"n":2,"k":2}"#]
    );
}

#[test]
fn the_file_connector_refuses_the_files_of_a_table() {
    let folder = tempfile::tempdir().unwrap();
    for (table, data) in [(in_directory(server::local(&folder)), "data/"), (server::local(&folder).delta(), "")] {
        Run::start(&table.with("partition.by", "kind"), 1).commit(&[(1, Some((Some("a"), 1)))]);
        let root = table.folder().display().to_string();
        let root = root.trim_end_matches('/');
        for path in [format!("{root}/**/*.parquet"), format!("{root}/{data}kind=a/"), format!("{root}*/**/*.parquet")] {
            let files = Definition::default().with("path", &path).files("parquet");
            let advice = format!("read the table with 'connector' = '{}'", table.0["connector"]);
            assert_refused(files.lake_source().splits(&context()), &advice);
        }
    }
}

#[test]
fn a_rollback_is_reported_once_and_a_dropped_table_is_not_created_again() {
    use crate::support::sources::{Program, folder_with};
    let lake = tempfile::tempdir().unwrap();
    let [iceberg, delta] = [in_directory(server::local(&lake)), server::local(&lake).delta()];
    let sinks = [("i", &iceberg), ("d", &delta)].map(|(name, table)| {
        format!("CREATE TABLE {name} WITH ({}, 'sink.rolling.interval' = '0 s') AS SELECT * FROM s;", table.sql())
    });
    let folder = folder_with(&format!(
        "SET 'pipeline.name' = 'p'; SET 'checkpoint_store' = 'c'; SET 'checkpoint_interval' = '100 ms';
        CREATE TABLE s (id BIGINT) WITH ('connector' = 'file', 'path' = 'in/', 'format' = 'csv', 'scan.follow' = 'true'); {}",
        sinks.concat()
    ));
    fs::create_dir(folder.path().join("in")).unwrap();
    let warnings_of_run = |number: usize| {
        fs::write(folder.path().join(format!("in/{number}.csv")), "1\n").unwrap();
        let mut run = Program::run(folder.path(), "--workers 1", None);
        run.until(|_| [&iceberg, &delta].iter().all(|table| table.files_like("part-*.parquet").len() == number));
        let count = run.log().matches("was rolled back").count();
        run.stop();
        count
    };
    assert_eq!(warnings_of_run(1), 0);
    ownership::edit_metadata(&iceberg, |metadata| {
        metadata["current-snapshot-id"] = metadata["snapshots"][0]["snapshot-id"].clone();
    });
    commit_action(&delta, &json!({"commitInfo": {"operation": "RESTORE", "operationParameters": {"version": "1"}}}));
    assert_eq!([warnings_of_run(2), warnings_of_run(3)], [2, 0]);

    for table in [&iceberg, &delta] {
        let backup = lake.path().join("backup");
        fs::rename(table.folder(), &backup).unwrap();
        let mut run = Program::run(folder.path(), "--workers 1", None);
        assert!(!run.wait().success() && run.log().contains("was dropped or renamed"), "{}", run.log());
        assert!(!table.folder().exists());
        fs::rename(&backup, table.folder()).unwrap();
    }
}
