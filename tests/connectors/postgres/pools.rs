//! Pipelines behind PgBouncer, whose clients take turns with the server's sessions.

use super::changes::database;
use super::eventually;
use super::publish::wake_beside_successors;
use super::source::server;
use crate::support::postgres::sql;
use crate::support::sources::{Program, folder_with};
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::process::{Child, Command, Stdio};

const STORE: &str =
    "SET 'pipeline.name' = 'p'; SET 'checkpoint_store' = 'store'; SET 'checkpoint_interval' = '100 ms';";

/// A PgBouncer for one database, on a Unix socket.
struct Pool {
    process: Child,
    folder: tempfile::TempDir,
}

impl Pool {
    fn start(database: &str) -> Pool {
        let folder = tempfile::tempdir().unwrap();
        fs::set_permissions(folder.path(), Permissions::from_mode(0o777)).unwrap();
        let target = format!("host=127.0.0.1 port={} user=postgres dbname={database}", server().sql("SHOW port"));
        // With round robin, a client's next transaction gets another session whenever there is one.
        let settings = format!(
            "[databases]\ntransaction = {target} pool_mode=transaction\nsession = {target} pool_mode=session\n\
             [pgbouncer]\nunix_socket_dir = {}\nlisten_port = 5432\nauth_type = any\nserver_round_robin = 1\n",
            folder.path().display()
        );
        let file = folder.path().join("pool.ini");
        fs::write(&file, settings).unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o644)).unwrap();

        // PgBouncer refuses to run as root.
        let user = (file.metadata().unwrap().uid() == 0).then_some("--user=postgres");
        let process = Command::new("pgbouncer").args(user).arg(&file).stderr(Stdio::null()).spawn().unwrap();
        let pool = Pool { process, folder };
        eventually("the pool listens", || pool.folder.path().join(".s.PGSQL.5432").exists());
        std::thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| sql(&pool.url("transaction"), "SELECT pg_sleep(0.5)"));
            }
        });
        pool
    }

    fn url(&self, mode: &str) -> String {
        format!("postgres:///{mode}?user=postgres&host={}", self.folder.path().display())
    }

    /// Fails if a session has a prepared statement, a temporary table, or a setting that the pool does not keep for each client.
    fn assert_clean(&self) {
        let left = "SELECT name FROM pg_settings WHERE source = 'session' AND name NOT IN ('application_name', 'client_encoding', 'TimeZone') \
            UNION ALL SELECT name FROM pg_prepared_statements UNION ALL SELECT relname FROM pg_class WHERE relnamespace = pg_my_temp_schema()";
        // Each call is two transactions, and the pool has at most 20 sessions.
        for _ in 0..20 {
            assert_eq!(sql(&self.url("transaction"), left), "");
            sql(&self.url("transaction"), "BEGIN; COMMIT");
        }
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

fn table(url: &str, name: &str) -> String {
    format!("'connector' = 'postgres', 'url' = '{url}', 'table-name' = '{name}'")
}

#[test]
#[ignore = "needs PostgreSQL and PgBouncer"]
fn sinks_and_lookups_work_across_restarts_and_leave_nothing_behind() {
    let url = database(
        "pooled",
        "CREATE TABLE orders (id int PRIMARY KEY, day date); CREATE TABLE days (day date PRIMARY KEY, noon timestamptz);
         INSERT INTO days VALUES ('2026-01-02', '2026-01-02 12:00Z');
         ALTER DATABASE pooled SET TimeZone TO 'Asia/Tokyo'; ALTER DATABASE pooled SET synchronous_commit TO off",
    );
    let pool = Pool::start("pooled");
    let pooled = pool.url("transaction");
    let folder = folder_with("");
    for (id, kind) in [(1, "FLOAT"), (2, "DOUBLE"), (3, "DOUBLE")] {
        let text = format!(
            "{STORE} CREATE TABLE orders WITH ({});
             CREATE TABLE days (`day` DATE PRIMARY KEY, noon TIMESTAMP_LTZ) WITH ({});
             CREATE TABLE noons (id INT PRIMARY KEY, x {kind}, noon TIMESTAMP_LTZ) WITH ({}, 'sink.auto-create' = 'true');
             INSERT INTO noons SELECT o.id, CAST(o.id AS {kind}), d.noon FROM orders o JOIN days FOR SYSTEM_TIME AS OF PROCTIME() d ON d.`day` = o.`day`;",
            table(&url, "orders") + ", 'scan.changes' = 'inserts'",
            table(&pooled, "days"),
            table(&pooled, "noons"),
        );
        fs::write(folder.path().join("pipeline.sql"), text).unwrap();
        sql(&url, &format!("INSERT INTO orders VALUES ({id}, '2026-01-02')"));
        let mut run = Program::run(folder.path(), "--from-now", None);
        run.until(|_| sql(&url, "SELECT to_regclass('noons')") != "NULL");
        run.until(|_| sql(&url, "SELECT count(*) FROM noons WHERE noon = '2026-01-02 12:00Z'") == id.to_string());
        run.stop();
    }
    assert_eq!(sql(&url, "SELECT DISTINCT pg_typeof(x) FROM noons"), "double precision");
    pool.assert_clean();
}

#[test]
#[ignore = "needs PostgreSQL and PgBouncer"]
fn a_mirror_alters_and_compares_its_copies() {
    let from = database("pooled_source", "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)");
    let into = database("pooled_copies", "SELECT");
    let pool = Pool::start("pooled_copies");
    let (source, target) = (table(&from, "public.*"), table(&pool.url("transaction"), "{table}"));
    let folder = folder_with(&format!("{STORE} CREATE MIRROR m FROM ({source}) INTO ({target});"));
    let is_copied =
        || sql(&into, "SELECT to_regclass('t')") != "NULL" && sql(&into, "TABLE t") == sql(&from, "TABLE t");
    let mut run = Program::start(folder.path(), "run pipeline.sql --no-progress --log info", None);
    run.until(|_| is_copied());
    sql(&from, "ALTER TABLE t ADD price numeric(5, 2); UPDATE t SET price = 1.25");
    run.until(|_| is_copied());

    let mut comparison = Program::start(folder.path(), "state reconcile pipeline.sql", None);
    assert!(comparison.wait().success() && comparison.log().contains("equal"), "{}", comparison.log());
    run.stop();
    pool.assert_clean();
}

#[test]
#[ignore = "needs PostgreSQL and PgBouncer"]
fn a_frozen_publisher_is_ended_although_its_session_has_changed() {
    database("pooled_frozen", "SELECT");
    let pool = Pool::start("pooled_frozen");
    wake_beside_successors(&pool.url("transaction"));
}

#[test]
#[ignore = "needs PostgreSQL and PgBouncer"]
fn sources_need_a_session_of_their_own() {
    let url = database("pooled_reads", "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (4711)");
    let pool = Pool::start("pooled_reads");
    let read = |pool_mode: &str, startup: &str| {
        let options = table(&pool.url(pool_mode), "t");
        let folder = folder_with(&format!(
            "CREATE TABLE t (id INT PRIMARY KEY) WITH ({options}, 'scan.startup.mode' = '{startup}'); SELECT * FROM t;"
        ));
        let mut run = Program::run(folder.path(), "", None);
        (run.wait().success(), run.log())
    };
    for startup in ["initial", "snapshot"] {
        let (has_succeeded, log) = read("transaction", startup);
        assert!(!has_succeeded && log.contains("connection pool") && log.contains("direct address"), "{log}");
    }
    assert_eq!(sql(&url, "SELECT count(*) FROM pg_publication"), "0");
    pool.assert_clean();

    let (has_succeeded, log) = read("session", "snapshot");
    assert!(has_succeeded && log.contains("4711"), "{log}");
    // PgBouncer passes on no settings that it does not know.
    let options = table(&format!("{}&currentSchema=public", pool.url("session")), "t");
    let folder = folder_with(&format!("CREATE TABLE t (id INT) WITH ({options}); INSERT INTO t VALUES (1);"));
    let mut run = Program::run(folder.path(), "", None);
    assert!(!run.wait().success() && run.log().contains("connection pool, which refuses"), "{}", run.log());
}
