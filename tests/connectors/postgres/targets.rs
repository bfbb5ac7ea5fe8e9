//! A target database as one sink: its transactions, its connections, and copies that are set aside.

use super::changes::database;
use crate::runs::{CHECKPOINTS, INPUT, Run};
use crate::support::postgres::{sql, unique};
use crate::support::sources::{Program, folder_with};
use highwater_checkpoint::log::Log;
use highwater_checkpoint::manifest::Manifest;
use highwater_checkpoint::store::Store;
use nix::sys::signal::Signal;
use serde_json::json;
use tempfile::TempDir;

/// A mirror of one database into another.
struct Mirror {
    from: String,
    into: String,
    folder: TempDir,
}

impl Mirror {
    /// Runs the statements `source` and `target` in two new databases.
    fn new(source: &str, target: &str) -> Mirror {
        let from = database(&unique("origin"), source);
        let into = database(&unique("target"), target);
        let folder = folder_with(&format!(
            "SET 'checkpoint_store' = 'store'; SET 'checkpoint_interval' = '200 ms';
             CREATE MIRROR m FROM ('connector' = 'postgres', 'url' = '{from}?sslmode=disable', 'table-name' = '*', 'heartbeat.interval' = '200 ms')
             INTO ('connector' = 'postgres', 'url' = '{into}?sslmode=disable', 'table-name' = '{{table}}')"
        ));
        Mirror { from, into, folder }
    }

    fn run(&self, flags: &str, fail: Option<&str>) -> Program {
        Program::run(self.folder.path(), flags, fail)
    }

    fn edit(&self, from: &str, to: &str) {
        let path = self.folder.path().join("pipeline.sql");
        std::fs::write(&path, std::fs::read_to_string(&path).unwrap().replace(from, to)).unwrap();
    }

    fn has_copied(&self, rows: &str) -> bool {
        let query = format!("SELECT * FROM {rows} ORDER BY 1");
        sql(&self.from, &query) == sql(&self.into, &query)
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn each_commit_has_a_state_of_the_source_through_kills_and_rescales() {
    let tables = "CREATE TABLE a (id int PRIMARY KEY, n int); CREATE TABLE b (LIKE a INCLUDING ALL);";
    // The triggers record the sum that each transaction commits.
    let audit = "CREATE TABLE sums (total bigint);
        CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS
          'BEGIN INSERT INTO sums SELECT sum(n) FROM (TABLE a UNION ALL TABLE b) AS both_tables; RETURN NULL; END';
        CREATE CONSTRAINT TRIGGER audit AFTER INSERT OR UPDATE ON a INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION audit();
        CREATE CONSTRAINT TRIGGER audit AFTER INSERT OR UPDATE ON b INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION audit()";
    let rows = "INSERT INTO a SELECT generate_series(1, 10), 50; INSERT INTO b TABLE a";
    let mirror = Mirror::new(&format!("{tables} {rows}"), &format!("{tables} {audit}"));
    let transfer = || sql(&mirror.from, "UPDATE a SET n = n - id; UPDATE b SET n = n + 11 - id");
    let is_equal = || mirror.has_copied("a") && mirror.has_copied("b");
    for (flags, fail) in [("--workers 3", "publish.flushed@1:kill"), ("--workers 2", "publish.committed@2:kill")] {
        transfer();
        mirror.run(flags, Some(fail)).dies();
    }
    transfer();
    let mut run = mirror.run("--workers 1 --processes 2", None);
    run.until(|_| is_equal());
    let connections =
        "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'highwater'";
    run.until(|_| sql(&mirror.into, connections) == "1");
    run.stop();
    assert_eq!(sql(&mirror.into, "SELECT DISTINCT total FROM sums"), "1000");
}

/// A pipeline that writes the numbers below `count` to the tables `children` and `parents` in `url`.
fn family(url: &str, child_key: &str, parent: &str, count: i32) -> Run {
    let options = format!("'connector' = 'postgres', 'url' = '{url}?sslmode=disable'");
    let run = Run::new(&format!(
        "{CHECKPOINTS} SET 'checkpoint_interval' = '1 epochs'; SET 'tick' = '100 rows'; CREATE TABLE i (id INT) {INPUT};
         CREATE TABLE children (id INT {child_key}) WITH ({options}, 'table-name' = 'children');
         CREATE TABLE parents (id INT, PRIMARY KEY (id) NOT ENFORCED) WITH ({options}, 'table-name' = 'parents');
         INSERT INTO children SELECT id FROM i; INSERT INTO parents SELECT {parent} FROM i"
    ));
    run.with_input(&Vec::from_iter((0..count).map(|id| json!({"id": id}))))
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_frozen_run_writes_nothing_after_a_rescaled_one_has_taken_over() {
    let url = database(
        &unique("frozen"),
        "CREATE TABLE parents (id int PRIMARY KEY); CREATE TABLE children (id int REFERENCES parents)",
    );
    let run = family(&url, "", "id", 500);
    let mut frozen = run.start(&["--workers", "2"], Some("publish.flushed@1:pause"));
    frozen.wait_until_frozen();
    run.succeeds(&["--workers", "1"]);
    frozen.signal(Signal::SIGCONT);
    assert!(!frozen.wait().success());
    assert_eq!(sql(&url, "SELECT count(*), count(DISTINCT id) FROM children"), "500|500");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn rows_wait_for_parents_that_come_in_a_later_checkpoint() {
    for (key, deferral) in [("", ""), (", PRIMARY KEY (id) NOT ENFORCED", "INITIALLY DEFERRED")] {
        let tables = format!(
            "CREATE TABLE parents (id int PRIMARY KEY); CREATE TABLE children (id int UNIQUE REFERENCES parents {deferral})"
        );
        let url = database(&unique("family"), &tables);
        family(&url, key, "(id + 1) % 500", 500).succeeds(&["--workers", "1"]);
        assert_eq!(sql(&url, "SELECT count(*) FROM children"), "500");
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_copy_with_refused_values_is_set_aside_and_catches_up() {
    let other = "CREATE TABLE other (id int PRIMARY KEY)";
    let mirror = Mirror::new(
        &format!(
            "{other}; CREATE TABLE t (id int PRIMARY KEY, at timestamp, price numeric, ratio float8, code text);
             INSERT INTO t VALUES (1, '2026-01-01', 1.25, 0.5, 'ab'), (2, '2026-01-01 00:00:00.5', NULL, NULL, NULL),
               (3, NULL, 1.255, NULL, NULL), (4, NULL, NULL, 0.123456789, NULL), (5, NULL, NULL, NULL, 'ab '), (13, NULL, NULL, NULL, NULL)"
        ),
        &format!(
            "{other}; CREATE TABLE t (id int PRIMARY KEY CONSTRAINT lucky CHECK (id <> 13), at timestamp(0), price numeric(6, 2),
               ratio real, code varchar(2))"
        ),
    );
    let mut run = mirror.run("--workers 1", None);
    run.until(|run| run.log().contains("set aside"));
    sql(&mirror.from, "INSERT INTO other VALUES (1)");
    run.until(|_| mirror.has_copied("other"));
    assert_eq!(sql(&mirror.into, "SELECT id FROM t"), "1");
    run.stop();
    let mut run = mirror.run("--workers 2", None);
    sql(&mirror.from, "UPDATE t SET price = 1.26, ratio = 0.25, code = 'cd'");
    run.until(|_| mirror.has_copied("t WHERE id IN (3, 4, 5)"));
    sql(&mirror.into, "ALTER TABLE t DROP CONSTRAINT lucky, ALTER at TYPE timestamp");
    run.until(|_| mirror.has_copied("t"));
}

const USERS: &str = "CREATE TABLE users (id int PRIMARY KEY, name text);";
const ZONES: &str = "CREATE TABLE zones (id int PRIMARY KEY);";

/// A mirror whose target has an empty table `zones`, and a table `users` with rows of its own.
fn mirror_into_occupied_table() -> Mirror {
    Mirror::new(
        &format!("{USERS} {ZONES} INSERT INTO users VALUES (1, 'customer'); INSERT INTO zones VALUES (1)"),
        &format!("{USERS} {ZONES} INSERT INTO users VALUES (1, 'analyst'), (2, 'auditor')"),
    )
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_table_with_rows_of_others_is_set_aside_until_it_is_empty() {
    let mirror = mirror_into_occupied_table();
    for id in [2, 3] {
        sql(&mirror.from, &format!("INSERT INTO zones VALUES ({id})"));
        let mut run = Program::start(mirror.folder.path(), "run pipeline.sql --no-progress", None);
        run.until(|_| mirror.has_copied("zones"));
        assert!(run.log().contains("set aside") && run.log().contains("'sink.shared'"), "{}", run.log());
        assert_eq!(sql(&mirror.into, "TABLE users ORDER BY 1"), "1|analyst\n2|auditor");
        if id == 3 {
            sql(&mirror.into, "TRUNCATE users");
            run.until(|_| mirror.has_copied("users"));
        }
        run.stop();
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_shared_copy_keeps_the_rows_of_others() {
    let mirror = mirror_into_occupied_table();
    mirror.edit("'{table}'", "'{table}', 'sink.shared' = 'true'");
    let users = || sql(&mirror.into, "TABLE users ORDER BY 1");
    let mut run = Program::start(mirror.folder.path(), "run pipeline.sql --no-progress", None);
    run.until(|_| users() == "1|customer\n2|auditor");

    sql(
        &mirror.from,
        "ALTER TABLE users DROP CONSTRAINT users_pkey, ADD PRIMARY KEY (name); INSERT INTO zones VALUES (2)",
    );
    run.until(|run| run.log().contains("would delete the rows of others") && mirror.has_copied("zones"));
    assert_eq!(users(), "1|customer\n2|auditor");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_mirror_without_a_store_writes_only_its_own_copies_again() {
    let mirror = Mirror::new(&format!("{USERS} INSERT INTO users VALUES (1, 'customer')"), "SELECT");
    mirror.edit(
        "SET 'checkpoint_store' = 'store'; SET 'checkpoint_interval' = '200 ms';",
        "SET 'pipeline.name' = 'nightly';",
    );
    mirror.edit("'heartbeat.interval' = '200 ms'", "'scan.startup.mode' = 'snapshot'");
    for _ in 0..2 {
        sql(&mirror.from, "UPDATE users SET name = name || '!'");
        assert!(mirror.run("--workers 2", None).wait().success() && mirror.has_copied("users"));
    }

    sql(&mirror.from, "UPDATE users SET name = 'another'");
    mirror.edit("'nightly'", "'other'");
    let mut run = mirror.run("--workers 2", None);
    assert!(!run.wait().success() && run.log().contains("'sink.shared'"), "{}", run.log());
    assert_eq!(sql(&mirror.into, "SELECT name FROM users"), "customer!!");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_copy_that_has_lost_commits_is_repaired() {
    let table = "CREATE TABLE t (id int PRIMARY KEY)";
    let mirror = Mirror::new(&format!("{table}; INSERT INTO t VALUES (1), (2)"), table);
    let mut run = mirror.run("--workers 1", None);
    run.until(|_| mirror.has_copied("t"));
    let marker = sql(&mirror.into, "SELECT checkpoint FROM highwater_progress WHERE shard = 0");
    sql(&mirror.from, "UPDATE t SET id = 3 WHERE id = 1");
    run.until(|_| mirror.has_copied("t"));
    // Once no checkpoint has the staged rows any more, only a comparison can bring them back.
    let store = Store::existing(mirror.folder.path().join("store").to_str().unwrap(), "pipeline").unwrap();
    let newest = || Log::read(&store).unwrap().latest_checkpoint().unwrap().manifest_ref();
    run.until(|_| Manifest::read(&store, &newest()).unwrap().outputs.is_empty());
    sql(
        &mirror.into,
        &format!(
            "UPDATE t SET id = 1 WHERE id = 3; UPDATE highwater_progress SET checkpoint = {marker} WHERE shard = 0"
        ),
    );
    sql(&mirror.from, "INSERT INTO t VALUES (4)");
    run.until(|_| mirror.has_copied("t"));
    assert!(run.log().contains("compared and repaired"), "{}", run.log());
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_copy_that_cannot_be_written_does_not_stop_the_others() {
    let tables = String::from_iter(
        ["dropped", "keyless", "other"].map(|name| format!("CREATE TABLE {name} (id int PRIMARY KEY);")),
    );
    let mirror = Mirror::new(&tables, &tables);
    let insert = |run: &mut Program, id: u32| {
        sql(
            &mirror.from,
            &format!(
                "INSERT INTO dropped VALUES ({id}); INSERT INTO keyless VALUES ({id}); INSERT INTO other VALUES ({id})"
            ),
        );
        run.until(|_| mirror.has_copied("other"));
    };
    let mut run = mirror.run("--workers 1", None);
    insert(&mut run, 1);
    sql(&mirror.into, "DROP TABLE dropped; ALTER TABLE keyless DROP CONSTRAINT keyless_pkey");
    insert(&mut run, 2);
    run.stop();
    let mut run = mirror.run("--workers 2", None);
    insert(&mut run, 3);
    sql(&mirror.into, "CREATE TABLE dropped (id int PRIMARY KEY); ALTER TABLE keyless ADD PRIMARY KEY (id)");
    run.until(|_| mirror.has_copied("dropped") && mirror.has_copied("keyless"));
}
