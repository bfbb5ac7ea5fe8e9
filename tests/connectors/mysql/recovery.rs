//! MySQL after an interruption: a replica that takes over, a snapshot that is resumed, a gap. Each test starts servers of its own.

use crate::http::webhooks::json_lines;
use crate::outages::{Pipeline, wait_for_retry};
use crate::support::sources::{Program, folder_with, wait_for};
use mysql::Conn;
use mysql::prelude::Queryable;
use nix::sys::signal::Signal;
use std::path::PathBuf;
use std::process::Command;

const SETTINGS: &str =
    "SET 'checkpoint_store' = 'store'; SET 'checkpoint_interval' = '1 epochs'; SET 'tick' = '100 ms';";

/// A server with GTIDs and database `shop`.
struct Server {
    directory: PathBuf,
    url: String,
}

impl Server {
    fn start(id: u32) -> Server {
        let directory = tempfile::tempdir().unwrap().keep();
        let mut script = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tools/mysql.sh"));
        script.arg("start").arg(&directory).args(["--watch-pid", &std::process::id().to_string()]);
        let output = script
            .args(["--gtid-mode=ON", "--enforce-gtid-consistency", &format!("--server-id={id}")])
            .output()
            .unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let mut server = Server { directory, url: String::from_utf8(output.stdout).unwrap().trim().to_owned() };
        server.sql("SET sql_log_bin = 0; CREATE DATABASE shop");
        server.url += "/shop";
        server
    }

    fn start_replica(&self, id: u32) -> Server {
        let (replica, port) = (Server::start(id), self.url.rsplit([':', '/']).nth(1).unwrap());
        replica.sql(&format!(
            "CHANGE REPLICATION SOURCE TO source_host = '127.0.0.1', source_port = {port}, source_user = 'root', \
             source_auto_position = 1; START REPLICA"
        ));
        replica
    }

    fn await_transactions_of(&self, other: &Server) {
        let executed = other.texts("SELECT @@gtid_executed").concat();
        assert_eq!(self.texts(&format!("SELECT CAST(WAIT_FOR_EXECUTED_GTID_SET('{executed}', 60) AS char)")), ["0"]);
    }

    fn sql(&self, statements: &str) {
        let mut conn = Conn::new(self.url.as_str()).unwrap();
        statements.split("; ").for_each(|statement| conn.query_drop(statement).expect(statement));
    }

    fn texts(&self, query: &str) -> Vec<String> {
        Conn::new(self.url.as_str()).unwrap().query(query).unwrap()
    }

    /// A pipeline that copies table `t`, which has `columns`, into `t_copy`.
    fn copy(&self, columns: &str, more: &str) -> String {
        let table = |name: &str, more: &str| {
            format!(
                "CREATE TABLE {name} ({columns}) WITH ('connector' = 'mysql', 'url' = '{}', 'table-name' = '{name}'{more});",
                self.url
            )
        };
        format!("{SETTINGS} {} {} INSERT INTO t_copy SELECT * FROM t;", table("t", more), table("t_copy", ""))
    }

    fn is_copied(&self) -> bool {
        self.texts("SELECT 'x' FROM ((TABLE t EXCEPT TABLE t_copy) UNION ALL (TABLE t_copy EXCEPT TABLE t)) d LIMIT 1")
            .is_empty()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tools/mysql.sh");
        let _ = Command::new(script).arg("kill").arg(&self.directory).status();
        let _ = std::fs::remove_dir_all(&self.directory);
    }
}

/// Without a key nothing hides a transaction that is read twice.
#[test]
#[ignore = "slow, needs MySQL"]
fn a_replica_that_takes_over_is_read_from_the_same_transaction_on() {
    let primary = Server::start(1);
    let (replica, behind) = (primary.start_replica(2), primary.start_replica(3));
    // so the logs differ in their offsets and begin with different transactions
    replica.sql("CREATE TABLE own (id int)");
    primary.sql("CREATE TABLE events (id int); CREATE TABLE rare (id int); INSERT INTO events VALUES (1)");
    behind.await_transactions_of(&primary);
    behind.sql("STOP REPLICA");
    let pipeline = |server: &Server| {
        let tables = ["events", "rare"].map(|name| {
            format!(
                "CREATE TABLE {name} (id INT) WITH ('connector' = 'mysql', 'url' = '{}', 'table-name' = '{name}', 'scan.changes' = 'inserts');",
                server.url
            )
        });
        format!(
            "{SETTINGS} {} CREATE TABLE seen (id INT) WITH ('connector' = 'file', 'path' = 'seen/', 'format' = 'json', 'sink.rolling.interval' = '10 ms');
             INSERT INTO seen SELECT id FROM events UNION ALL SELECT id FROM rare;",
            tables.concat()
        )
    };
    let folder = folder_with(&pipeline(&primary));
    let run_on = |server: &Server| {
        std::fs::write(folder.path().join("pipeline.sql"), pipeline(server)).unwrap();
        Program::run(folder.path(), "", None)
    };
    let has_seen = |last: i64| {
        let mut ids =
            Vec::from_iter(json_lines(&folder.path().join("seen")).iter().map(|row| row["id"].as_i64().unwrap()));
        ids.sort_unstable();
        assert!(ids.is_sorted_by(|one, next| one < next), "{ids:?}");
        ids.into_iter().eq(1..=last)
    };
    let mut run = run_on(&primary);
    run.until(|_| has_seen(1));
    primary.sql("INSERT INTO rare VALUES (2); SET gtid_next = 'AUTOMATIC:tagged'; INSERT INTO events VALUES (3), (4)");
    run.until(|_| has_seen(4));
    primary.sql("INSERT INTO events VALUES (5); FLUSH LOCAL BINARY LOGS; INSERT INTO events VALUES (6)");
    run.until(|_| has_seen(6));
    run.stop();
    primary.sql("BEGIN; INSERT INTO events VALUES (7); INSERT INTO rare VALUES (8); COMMIT");
    replica.await_transactions_of(&primary);
    drop(primary);

    let mut refused = run_on(&behind);
    assert!(
        !refused.wait().success() && refused.log().contains("lacks transactions that were read"),
        "{}",
        refused.log()
    );
    replica.sql("STOP REPLICA; RESET REPLICA ALL; FLUSH LOCAL BINARY LOGS; INSERT INTO events VALUES (9)");
    run_on(&replica).until(|_| has_seen(9));
    replica.sql("INSERT INTO rare VALUES (10)");
    run_on(&replica).until(|_| has_seen(10));
}

#[test]
#[ignore = "slow, needs MySQL"]
fn a_first_snapshot_goes_on_behind_the_last_key() {
    let server = Server::start(1);
    server.sql(
        "CREATE TABLE t (part varchar(9), id int, x int, PRIMARY KEY (part, id)); CREATE TABLE t_copy LIKE t; SET cte_max_recursion_depth = 60000; \
         INSERT INTO t WITH RECURSIVE s (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < 60000) SELECT ELT(n % 3 + 1, 'a''\\\\', 'B', 'é'), n, n FROM s",
    );
    let copy = server.copy(
        "part STRING, id INT, x INT, PRIMARY KEY (part, id) NOT ENFORCED",
        ", 'scan.snapshot.resumable' = 'true'",
    );
    // The long tick throttles the source to the speed of the sink. Otherwise the snapshot ends before the test can interrupt it.
    let folder = folder_with(&format!("SET 'inflight_bytes' = '65536'; {}", copy.replace("'100 ms'", "'1500 ms'")));
    let copied = || server.texts("SELECT CAST(count(*) AS char) FROM t_copy").concat().parse::<u32>().unwrap();
    for (rows, signal) in [(11_000, Signal::SIGKILL), (31_000, Signal::SIGTERM)] {
        let mut run = Program::run(folder.path(), "--workers 2", None);
        run.until(|_| copied() > rows);
        run.signal(signal);
        run.wait();
        assert!(copied() < 58_000, "the snapshot was not interrupted");
        server.sql("UPDATE t SET x = -x WHERE id % 997 = 0; DELETE FROM t WHERE id % 1009 = 0; UPDATE t SET part = 'a' WHERE id = 59999");
    }
    let mut run = Program::run(folder.path(), "", None);
    run.until(|_| server.is_copied());
    run.signal(Signal::SIGTERM);
    run.wait();
    assert!(run.rows_read() < 32_000, "{}", run.log());
}

#[test]
#[ignore = "slow, needs MySQL"]
fn a_supervised_pipeline_takes_a_snapshot_after_each_gap() {
    let server = Server::start(1);
    server.sql("CREATE TABLE t (id int PRIMARY KEY, x int); CREATE TABLE t_copy LIKE t; INSERT INTO t VALUES (1, 1), (2, 2), (3, 3)");
    let options = ", 'scan.on-gap' = 'snapshot', 'scan.keep' = 'keys'";
    let folder = folder_with(&server.copy("id INT, x INT, PRIMARY KEY (id) NOT ENFORCED", options));
    for changes in ["DO 0", "UPDATE t SET x = 0; RESET BINARY LOGS AND GTIDS TO 100"] {
        server.sql(changes);
        let run = Program::start(folder.path(), "run pipeline.sql", None);
        wait_for(|| server.is_copied().then_some(()));
        server.sql("SET binlog_format = 'STATEMENT'; DELETE FROM t ORDER BY id LIMIT 1");
        wait_for(|| server.is_copied().then_some(()));
        assert!(run.log().contains("a change was logged without"), "{}", run.log());
        run.stop();
    }
}

/// The log grows again to the same offsets, with the same GTIDs.
#[test]
#[ignore = "slow, needs MySQL"]
fn a_log_that_was_reset_and_has_grown_again_is_a_gap() {
    let server = Server::start(1);
    server.sql("CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE t_copy LIKE t");
    let folder = folder_with(&server.copy("id INT, PRIMARY KEY (id) NOT ENFORCED", ""));
    let reset_and_insert = |ids: std::ops::Range<u32>| {
        server.sql("DO SLEEP(1); RESET BINARY LOGS AND GTIDS");
        ids.for_each(|id| server.sql(&format!("INSERT INTO t VALUES ({id})")));
    };
    let copy_one_more = |id: u32, more: &str| {
        let mut run = Program::run(folder.path(), more, None);
        run.until(|run| run.log().contains("resuming") || server.is_copied());
        server.sql(&format!("INSERT INTO t VALUES ({id})"));
        run.until(|_| !server.texts(&format!("SELECT 'x' FROM t_copy WHERE id = {id}")).is_empty());
        run.stop();
    };
    reset_and_insert(0..3);
    copy_one_more(3, "");
    reset_and_insert(100..400);
    let mut refused = Program::run(folder.path(), "", None);
    assert!(!refused.wait().success() && refused.log().contains("was replaced"), "{}", refused.log());
    copy_one_more(4, "--accept-gap");
}

#[test]
#[ignore = "slow, needs MySQL"]
fn an_exhausted_quota_is_waited_for() {
    let server = Server::start(1);
    server.sql("CREATE TABLE t (id bigint PRIMARY KEY, txt text); CREATE USER ann; GRANT ALL ON *.* TO ann");
    let pipeline = Pipeline::writing(&format!(
        "'connector' = 'mysql', 'url' = '{}', 'username' = 'ann', 'table-name' = 't'",
        server.url
    ));
    let mut run = pipeline.start("");
    run.until(|_| pipeline.has_worked());
    run.stop();
    server.sql("ALTER USER ann WITH MAX_CONNECTIONS_PER_HOUR 1");
    pipeline.append(2);
    let mut run = pipeline.start("");
    wait_for_retry(&mut run, "max_connections_per_hour");
    server.sql("ALTER USER ann WITH MAX_CONNECTIONS_PER_HOUR 0");
    run.until(|_| server.texts("SELECT txt FROM t").len() == 2);
}
