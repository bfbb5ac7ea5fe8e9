//! `CREATE CATALOG` in the whole program: one job creates tables, and others use them without declaring them.

use super::*;

/// The lines that the shell prints for `statements`.
fn shell(folder: &Path, statements: &str) -> Vec<String> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_highwater"));
    let output = command.args(["sql", "--format", "json", "-c", statements]).current_dir(folder).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().lines().map(Into::into).collect()
}

fn check_iceberg(options: &str, database: &str) {
    let folder = tempfile::tempdir().unwrap();
    let catalog = format!("SET 'dialect' = 'flink'; CREATE CATALOG lake WITH ('type' = 'iceberg', {options});");
    let job = format!(
        "{catalog} CREATE DATABASE IF NOT EXISTS lake.{database};
         CREATE TABLE IF NOT EXISTS lake.{database}.`Pages` (`pageId` INT, n INT, PRIMARY KEY (`pageId`) NOT ENFORCED);
         INSERT INTO lake.{database}.`Pages` VALUES (1, 1), (2, 2);
         CREATE TABLE lake.{database}.days PARTITIONED BY (day(ts)) AS SELECT TIMESTAMP '2026-01-02 03:04:05' AS ts;"
    );
    succeed(&mut highwater("run", &job, folder.path()));
    // Both INSERTs replace a row, by the key that the table has in the catalog.
    let statements = format!(
        "{catalog} USE CATALOG lake; USE {database};
         INSERT INTO Pages VALUES (1, 10);
         INSERT INTO Pages /*+ OPTIONS('upsert-enabled' = 'true') */ VALUES (2, 20);
         SELECT sum(Pages.n) AS n FROM Pages EMIT FINAL;
         DESCRIBE lake.{database}.days;"
    );
    let lines = shell(folder.path(), &statements);
    assert_eq!(lines[0], r#"{"n":30}"#);
    assert!(lines.concat().contains("TIMESTAMP") && !lines.concat().contains("day("), "{lines:?}");
}

#[test]
fn tables_of_a_directory_catalog_are_used_by_name() {
    check_iceberg("'catalog-type' = 'hadoop', 'warehouse' = 'lake', 'property-version' = '1'", "web");
}

#[test]
#[ignore = "needs Iceberg"]
fn tables_of_a_rest_catalog_are_used_by_name() {
    let database = format!("n{:x}", rand::random::<u64>());
    let uri = crate::support::iceberg::catalog();
    check_iceberg(&format!("'catalog-impl' = 'org.apache.iceberg.rest.RESTCatalog', 'uri' = '{uri}'"), &database);
    assert_eq!(sorted(java("rows", &format!("{database}.Pages"), &[])), ["1\t10", "2\t20"]);
}

#[test]
fn tables_of_a_delta_catalog_are_used_by_name() {
    let folder = tempfile::tempdir().unwrap();
    let statements = "CREATE CATALOG d WITH ('type' = 'delta-catalog', 'warehouse' = 'wrong'); DROP CATALOG d;
        CREATE CATALOG d WITH ('type' = 'delta-catalog', 'catalog-type' = 'in-memory', 'warehouse' = 'lake');
        CREATE TABLE d.web.a (n INT); INSERT INTO d.web.a VALUES (1); DROP TABLE d.web.a;
        CREATE TABLE d.web.b (n INT) WITH ('connector' = 'delta', 'table-path' = 'lake/other/c');
        INSERT INTO d.web.b SELECT n + 1 FROM d.web.a;
        SELECT * FROM d.other.c /*+ OPTIONS('mode' = 'batch') */;";
    assert_eq!(shell(folder.path(), statements), [r#"{"n":2}"#]);
}
