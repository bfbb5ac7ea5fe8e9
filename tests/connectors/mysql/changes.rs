//! MySQL's change stream against a real server, started by `tools/mysql.sh`. Tests take turns, because some kill it or purge its log.

mod cascades;
#[cfg(feature = "postgres")]
mod reconcile;
#[cfg(feature = "postgres")]
mod refused_copies;
mod snapshots;

use crate::http::webhooks::json_lines;
use crate::migrations::Database;
use crate::support::sources::{Changes, Program, folder_with, refused, source, wait_for};
use highwater::connector::{Context, Source, SplitStart};
use highwater::error::Result;
use highwater::time::SystemClock;
use mysql::prelude::Queryable;
use mysql::{Conn, LocalInfileHandler};
use std::collections::BTreeMap;
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::Waker;
use std::time::Duration;

const KEYED: &str = "id INT, v STRING, PRIMARY KEY (id) NOT ENFORCED";
const INSERTS: &str = ", 'scan.changes' = 'inserts'";

fn directory() -> PathBuf {
    std::env::temp_dir().join(format!("highwater-mysql-{}", std::process::id()))
}

fn script(command: &str) -> String {
    let mut script = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tools/mysql.sh"));
    let output =
        script.arg(command).arg(directory()).args(["--watch-pid", &std::process::id().to_string()]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

struct Server(String);

impl Server {
    fn turn() -> MutexGuard<'static, Server> {
        static SHARED: OnceLock<Mutex<Server>> = OnceLock::new();
        let shared = SHARED.get_or_init(|| {
            let server = Server(script("start"));
            server.sql("CREATE DATABASE shop CHARACTER SET utf8mb4");
            Mutex::new(Server(format!("{}/shop", server.0)))
        });
        shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A new database of this server.
    fn database(&self, name: &str) -> Server {
        self.sql(&format!("CREATE DATABASE {name} CHARACTER SET utf8mb4"));
        Server(format!("{}/{name}", self.0.rsplit_once('/').unwrap().0))
    }

    fn connect(&self) -> Conn {
        Conn::new(self.0.as_str()).unwrap()
    }

    fn sql(&self, statements: &str) {
        let mut conn = self.connect();
        conn.set_local_infile_handler(Some(LocalInfileHandler::new(|_, file| file.write_all(b"9\n"))));
        conn.query_drop("SET sql_mode = '', time_zone = '+02:00', cte_max_recursion_depth = 1000000").unwrap();
        statements.split("; ").for_each(|statement| conn.query_drop(statement).expect(statement));
    }

    fn table(&self, name: &str, columns: &str, more: &str) -> Result<Arc<dyn Source>> {
        source(columns, &format!("'connector' = 'mysql', 'url' = '{}', 'table-name' = '{name}'{more}", self.0))
    }
}

/// A mirror of all tables between the databases with these URLs.
fn mirror_between(from: &str, into: &str) -> tempfile::TempDir {
    let side = |url: &str| format!("'connector' = '{}', 'url' = '{url}'", url.split_once(':').unwrap().0);
    folder_with(&format!(
        "SET 'checkpoint_store' = 'store'; SET 'checkpoint_interval' = '200 ms';
         CREATE MIRROR m FROM ({}, 'table-name' = '*', 'heartbeat.interval' = '200 ms') INTO ({}, 'table-name' = '{{table}}')",
        side(from),
        side(into)
    ))
}

fn numbers(from: u32, to: u32) -> String {
    format!("WITH RECURSIVE s (n) AS (SELECT {from} UNION ALL SELECT n + 1 FROM s WHERE n < {to}) SELECT n, n FROM s")
}

#[test]
#[ignore = "needs MySQL"]
fn values_are_the_same_in_the_snapshot_and_in_changes() {
    let server = Server::turn();
    let cases = [
        ("boolean", "BOOLEAN", "2", "true"),
        ("year", "INT", "0", "0"),
        ("tinyint unsigned", "INT", "255", "255"),
        ("mediumint", "INT", "-5", "-5"),
        ("mediumint unsigned", "INT", "16777215", "16777215"),
        ("bigint unsigned", "DECIMAL(20, 0)", "18446744073709551615", "18446744073709551615"),
        ("decimal(30, 12)", "DECIMAL(30, 12)", "-1000000001.000000000012", "-1000000001.000000000012"),
        ("decimal(5, 2)", "DECIMAL(5, 2)", "-0.05", "-0.05"),
        ("float", "FLOAT", "1.2345678", "1.2345678"),
        ("double", "DOUBLE", "0.1", "0.1"),
        ("bit(10)", "INT", "513", "513"),
        ("point", "BYTES", "POINT(0, 0)", "00000000010100000000000000000000000000000000000000"),
        ("varchar(300)", "STRING", "'a\"\n🙂'", "a\"\n🙂"),
        ("char(100)", "STRING", "'ab '", "ab"),
        ("text character set latin1", "STRING", "'é€Ÿ'", "é€Ÿ"),
        ("binary(3)", "BYTES", "x'ff'", "ff0000"),
        ("longblob", "BYTES", "x'00ff'", "00ff"),
        ("enum('a', 'é')", "STRING", "'é'", "é"),
        ("set('x', 'y', 'z')", "STRING", "'z,x'", "x,z"),
        ("date", "STRING", "'1969-12-31'", "1969-12-31"),
        ("date", "DATE", "'0000-00-00'", "NULL"),
        ("time(3)", "STRING", "'-100:00:00.5'", "-100:00:00.500000"),
        ("time", "TIME", "'23:59:59'", "23:59:59"),
        ("datetime(6)", "TIMESTAMP(6)", "'2026-01-02 03:04:05.678901'", "2026-01-02T03:04:05.678901"),
        ("timestamp(3)", "TIMESTAMP(3)", "'2026-01-02 03:04:05.05'", "2026-01-02T01:04:05.050"),
        ("json", "STRING", "JSON_OBJECT('aa', 1.50, 'b', JSON_ARRAY(true, 'x'))", r#"{"b": [true, "x"], "aa": 1.50}"#),
        ("json", "ARRAY<INT>", "'[1, null]'", "[1, NULL]"),
    ];
    let list = |part: &dyn Fn(usize) -> String| (0..cases.len()).map(part).collect::<Vec<_>>().join(", ");
    let insert =
        format!("INSERT INTO `Odd one` VALUES ({}); INSERT INTO `Odd one` VALUES ()", list(&|n| cases[n].2.into()));
    server.sql(&format!("CREATE TABLE `Odd one` ({}); {insert}", list(&|n| format!("C{n} {}", cases[n].0))));
    let mut changes =
        Changes::begin(server.table("Odd one", &list(&|n| format!("c{n} {}", cases[n].1)), INSERTS)).unwrap();
    let found: Vec<String> = changes.snapshot.iter().map(|line| line.replace('Z', "")).collect();
    assert_eq!(found, [cases.map(|case| case.3).join(" | "), cases.map(|_| "NULL").join(" | ")]);
    server.sql(&insert);
    assert_eq!(changes.next(2).unwrap(), changes.snapshot);
}

#[test]
#[ignore = "slow, needs MySQL"]
fn metadata_has_the_names_of_the_table_and_the_time_of_the_change() {
    let server = Server::turn();
    server.sql("CREATE TABLE named (id int); INSERT INTO named VALUES (1)");
    let columns = "op_ts TIMESTAMP(3) METADATA VIRTUAL, id INT, database_name STRING METADATA VIRTUAL, table_name STRING METADATA VIRTUAL";
    let mut changes = Changes::begin(server.table("named", columns, INSERTS)).unwrap();
    assert_eq!(changes.snapshot, ["1 | 1970-01-01T00:00:00 | shop | named"]);
    server.sql("SET timestamp = 1767323045; INSERT INTO named VALUES (2)");
    assert_eq!(changes.next(1).unwrap(), ["2 | 2026-01-02T03:04:05 | shop | named"]);
}

#[test]
#[ignore = "needs MySQL"]
fn transactions_are_read_once_through_checkpoints_new_files_and_a_crash_of_the_server() {
    let server = Server::turn();
    server.sql("CREATE TABLE big (id int, v int)");
    let source = || server.table("big", "id INT", INSERTS);
    let mut changes = Changes::begin(source()).unwrap();
    server.sql(&format!(
        "INSERT INTO big {}; FLUSH BINARY LOGS; SET binlog_transaction_compression = ON; INSERT INTO big {}",
        numbers(1, 20_000),
        numbers(20_001, 40_000)
    ));
    let mut found = Vec::new();
    for count in [1, 19_999, 777] {
        found.extend(changes.next(count).unwrap());
        changes = Changes::resume(source(), &changes.checkpoint(), false).unwrap();
    }
    found.extend(changes.next(1).unwrap());
    script("kill");
    script("start");
    server.sql("DELETE FROM big WHERE id = 1; INSERT INTO big VALUES (40001, 0)");
    found.extend(changes.next(40_001 - found.len()).unwrap());
    assert!(found.into_iter().eq((1..=40_001).map(|id| id.to_string())));

    let start = changes.checkpoint();
    server.sql("RESET BINARY LOGS AND GTIDS TO 100; INSERT INTO big VALUES (7, 0)");
    refused(Changes::resume(source(), &start, false), "was purged or reset");
    assert_eq!(Changes::resume(source(), &start, true).unwrap().next(1).unwrap(), ["7"]);
}

#[test]
#[ignore = "slow, needs MySQL"]
fn changes_without_rows_are_followed_or_refused() {
    let server = Server::turn();
    server.sql("CREATE DATABASE other; CREATE TABLE other.t (id int); SET GLOBAL local_infile = ON");
    for (statements, expected) in [
        ("/* all */ truncate `shop`.`t`", "was truncated"),
        ("DROP TABLE t", "was dropped"),
        ("ALTER TABLE t DROP v, ADD v text", "column \"v\" was dropped or renamed"),
        ("ALTER TABLE shop.t CHANGE COLUMN `v` w text", "column \"v\" was dropped or renamed"),
        ("ALTER TABLE t DROP PRIMARY KEY, ADD PRIMARY KEY (id, v(9))", "only a part of the table's key (id, V)"),
        ("SET binlog_format = STATEMENT; WITH w AS (SELECT 1) UPDATE other.t o, t SET v = ''", "binlog_format"),
        ("SET binlog_format = STATEMENT; LOAD DATA LOCAL INFILE 'ids' INTO TABLE t (id)", "binlog_format"),
        (
            "CREATE TRIGGER copies AFTER INSERT ON sums FOR EACH ROW DELETE FROM t; SET binlog_format = STATEMENT; INSERT sums VALUES (1)",
            "a trigger of shop.sums",
        ),
        ("SET binlog_format = STATEMENT; DELETE FROM t", "binlog_format"),
        ("SET binlog_row_image = MINIMAL; DELETE FROM t", "binlog_row_image"),
        ("XA START 'x'; DELETE FROM t; XA END 'x'; XA PREPARE 'x'; XA ROLLBACK 'x'", "XA transaction"),
    ] {
        server.sql(
            "DROP TABLE IF EXISTS t, sums; CREATE TABLE t (id int PRIMARY KEY, v text); CREATE TABLE sums (n int)",
        );
        let mut changes = Changes::begin(server.table("t", KEYED, ", 'scan.truncate' = 'fail'")).unwrap();
        server.sql(
            "INSERT INTO t VALUES (1, 'a'); INSERT INTO other.t VALUES (9); TRUNCATE other.t; \
             CREATE TABLE T (id int); DROP TABLE T; SET binlog_format = STATEMENT; REPLACE INTO sums SELECT count(*) FROM t; \
             DELETE FROM sums WHERE n IN (SELECT id FROM t); SET binlog_format = ROW; \
             ALTER TABLE t ADD new int FIRST, CHANGE v V text; UPDATE t SET id = 2",
        );
        assert_eq!(changes.next(2).unwrap(), ["NULL | {id: 1, v: a}", "{id: 1, v: NULL} | {id: 2, v: a}"]);
        server.sql(statements);
        refused(changes.next(1), expected);
    }
    server.sql("SET GLOBAL binlog_row_metadata = MINIMAL");
    let begun = Changes::begin(server.table("t", KEYED, ""));
    server.sql("SET GLOBAL binlog_row_metadata = FULL");
    refused(begun, "SET PERSIST binlog_row_metadata = 'FULL'");
}

#[test]
#[ignore = "slow, needs MySQL"]
fn a_definition_that_changes_while_the_pipeline_is_stopped_is_followed_or_refused() {
    let server = Server::turn();
    server.sql("CREATE TABLE moved (id int PRIMARY KEY, v decimal(5, 2)); CREATE TABLE wide (id int, v int, PRIMARY KEY (id, v))");
    refused(Changes::begin(server.table("wide", KEYED, "")), "declare PRIMARY KEY (id, v)");
    let mut changes = Changes::begin(server.table("moved", KEYED, "")).unwrap();
    server.sql("INSERT INTO moved VALUES (1, 1)");
    changes.next(1).unwrap();
    let start = changes.checkpoint();
    server.sql("INSERT INTO moved VALUES (2, 2); ALTER TABLE moved ADD n int, ADD b boolean NOT NULL DEFAULT true");
    let source = || server.table("moved", &format!("n INT, b BOOLEAN, {KEYED}"), "");
    let added = ["NULL | {n: NULL, b: true, id: 2, v: 2.00}"];
    assert_eq!(Changes::resume(source(), &start, false).unwrap().next(1).unwrap(), added);
    server.sql("ALTER TABLE moved MODIFY v decimal(5, 1); INSERT INTO moved (id) VALUES (3)");
    refused(Changes::resume(source(), &start, false).unwrap().next(2), "column \"v\" has got a type with fewer digits");
    server.sql("ALTER TABLE moved DROP v, ADD v int; INSERT INTO moved (id) VALUES (4)");
    assert_eq!(Changes::resume(source(), &start, true).unwrap().next(3).unwrap().len(), 3);
}

#[test]
#[ignore = "slow, needs MySQL"]
fn a_table_with_a_key_is_read_without_a_lock_and_without_losing_a_commit() {
    let server = Server::turn();
    let server = &*server;
    server.sql("CREATE TABLE busy (id int PRIMARY KEY, v text)");
    let mut writer = server.connect();
    writer.query_drop("BEGIN; INSERT INTO busy VALUES (2, 'open')").unwrap();
    let log_end = || server.connect().query_first::<mysql::Row, _>("SHOW BINARY LOG STATUS").unwrap().unwrap();
    let before = log_end();
    // the server then waits between logging a transaction and committing it
    server.sql("SET GLOBAL binlog_group_commit_sync_delay = 1000000");
    let changes = std::thread::scope(|scope| {
        scope.spawn(|| server.sql("INSERT INTO busy VALUES (1, 'logged')"));
        wait_for(|| (log_end() != before).then_some(()));
        Changes::begin(server.table("busy", KEYED, ""))
    });
    server.sql("SET GLOBAL binlog_group_commit_sync_delay = 0");
    let mut changes = changes.unwrap();
    assert_eq!(changes.snapshot, ["NULL | {id: 1, v: logged}"]);
    writer.query_drop("COMMIT").unwrap();
    assert_eq!(changes.next(1).unwrap(), ["NULL | {id: 2, v: open}"]);

    // the cursor leaves the last transaction, which a server with GTIDs would not send
    wait_for(|| changes.split.poll(1).ok().and(changes.split.cursor()).filter(|cursor| cursor.contains("+0")));
}

#[test]
#[ignore = "slow, needs MySQL"]
fn a_user_with_a_password_reads_in_flinks_names_and_over_tls() {
    let server = Server::turn();
    server.sql("CREATE TABLE safe (id int PRIMARY KEY, v text); CREATE USER ann IDENTIFIED BY 'pä ss' REQUIRE SSL; GRANT SELECT ON shop.* TO ann");
    let port: u16 = server.connect().query_first("SELECT @@port").unwrap().unwrap();
    let begin = |address: &str| {
        let options = "'connector' = 'mysql-cdc', 'table-name' = 'safe', 'username' = 'ann', 'password' = 'pä ss', 'server-id' = '5400-5404'";
        Changes::begin(source(KEYED, &format!("{options}, {address}")))
    };
    let flink = format!("'hostname' = '127.0.0.1', 'port' = '{port}', 'database-name' = 'shop'");
    refused(begin(&flink), "the user needs SELECT and LOCK TABLES");
    server.sql("GRANT LOCK TABLES ON shop.* TO ann; GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO ann");
    let url = |query: &str| format!("'url' = '{}?{query}'", server.0);
    refused(begin(&url("ssl-mode=DISABLED")), "Access denied");
    refused(begin(&url("ssl-mode=VERIFY_CA")), "look at ssl-mode");
    for (id, address) in [flink, url(&format!("ssl-ca={}/data/ca.pem", directory().display()))].iter().enumerate() {
        let mut changes = begin(address).unwrap();
        server.sql(&format!("INSERT INTO safe VALUES ({id}, 'a')"));
        assert_eq!(changes.next(1).unwrap(), [format!("NULL | {{id: {id}, v: a}}")]);
    }
}

/// Without a key, as with `inserts`, nothing hides a row that is in both the snapshot and the log.
#[test]
#[ignore = "slow, needs MySQL"]
fn the_history_of_a_busy_table_sums_to_the_table_through_kills() {
    let server = Server::turn();
    let server = &*server;
    let changes = "; UPDATE orders SET amount = amount + 1 ORDER BY id LIMIT 9; DELETE FROM orders ORDER BY id LIMIT 1";
    for (more, changes) in [("", changes), (INSERTS, "")] {
        server.sql(
            "DROP TABLE IF EXISTS orders; CREATE TABLE orders (id bigint AUTO_INCREMENT PRIMARY KEY, amount bigint)",
        );
        server.sql(&format!("INSERT INTO orders {}", numbers(1, 10_000)));
        let text = include_str!("../../../pipelines/mysql.sql")
            .replace("mysql://root@localhost:3306/shop'", &format!("{}'{more}", server.0));
        let folder = folder_with(&(text + "SET 'checkpoint_interval' = '1 epochs';"));
        std::thread::scope(|scope| {
            let (_writing, ended) = channel::<()>();
            scope.spawn(move || {
                while ended.recv_timeout(Duration::from_millis(10)) == Err(RecvTimeoutError::Timeout) {
                    server.sql(&format!("INSERT INTO orders (amount) VALUES (1), (2){changes}"));
                }
            });
            for (workers, place) in
                [(1, "database.chunk@2"), (2, "commit.recorded@1"), (3, "commit.manifest@6"), (1, "database.chunk@20")]
            {
                Program::run(folder.path(), &format!("--workers {workers}"), Some(&format!("{place}:kill"))).dies();
            }
        });
        let rows: Vec<(i64, i64)> = server.connect().query("SELECT id, amount FROM orders").unwrap();
        Program::run(folder.path(), "--workers 2", None).until(|_| {
            let mut weights: BTreeMap<(i64, i64), i64> = rows.iter().map(|row| (*row, -1)).collect();
            for change in json_lines(&folder.path().join("history")) {
                for (row, weight) in [(&change["before"], -1), (&change["after"], 1)] {
                    let Some(row) = row["id"].as_i64().zip(row["amount"].as_i64()) else { continue };
                    *weights.entry(row).or_default() += weight;
                }
            }
            weights.values().all(|weight| *weight == 0)
        });
    }
}

#[test]
#[ignore = "slow, needs MySQL"]
fn tables_share_a_connection_and_no_checkpoint_has_a_part_of_a_transaction() {
    let server = Server::turn();
    let server = &*server;
    server.sql(
        "CREATE TABLE debits (id int PRIMARY KEY, x bigint); CREATE TABLE credits LIKE debits; CREATE TABLE balance LIKE debits; \
         CREATE TABLE balances (x bigint); INSERT INTO debits VALUES (1, 1000), (2, 0); INSERT INTO credits VALUES (1, 0); \
         CREATE TRIGGER first_balance AFTER INSERT ON balance FOR EACH ROW INSERT INTO balances VALUES (new.x); \
         CREATE TRIGGER later_balance AFTER UPDATE ON balance FOR EACH ROW INSERT INTO balances VALUES (new.x)",
    );
    let pipeline = |version: u32| {
        let table = |name: &str, more: &str| {
            let columns = "id INT, x BIGINT, PRIMARY KEY (id) NOT ENFORCED";
            format!(
                "CREATE TABLE {name} ({columns}) WITH ('connector' = 'mysql', 'url' = '{}', 'table-name' = '{name}'{more});",
                server.0
            )
        };
        format!(
            "SET 'checkpoint_store' = 'store'; SET 'checkpoint_interval' = '1 epochs'; SET 'tick' = '30 ms'; {} {} {}
             INSERT INTO balance SELECT 1, sum(x) FROM (SELECT x FROM debits UNION ALL SELECT x FROM credits);",
            table("debits", &format!(", 'scan.snapshot.version' = '{version}'")),
            table("credits", ""),
            table("balance", "")
        )
    };
    let numbers = |query: &str| server.connect().query::<i64, _>(query).unwrap();
    let folder = folder_with(&pipeline(1));
    std::thread::scope(|scope| {
        let (_writing, ended) = channel::<()>();
        scope.spawn(move || {
            while ended.recv_timeout(Duration::from_millis(2)) == Err(RecvTimeoutError::Timeout) {
                server.sql("BEGIN; UPDATE debits SET x = x - 1 WHERE id = 1; UPDATE credits SET x = x + 1; COMMIT");
            }
        });
        for (version, workers, place) in
            [(1, 2, "commit.recorded@9"), (2, 1, "commit.manifest@9"), (2, 3, "commit.recorded@9")]
        {
            std::fs::write(folder.path().join("pipeline.sql"), pipeline(version)).unwrap();
            Program::run(folder.path(), &format!("--workers {workers}"), Some(&format!("{place}:kill"))).dies();
        }
    });
    assert_eq!(numbers("SELECT DISTINCT x FROM balances"), [1000]);
    let mut run = Program::run(folder.path(), "--workers 2", None);
    server.sql("TRUNCATE debits; TRUNCATE credits; INSERT INTO debits VALUES (3, 7)");
    run.until(|_| numbers("SELECT x FROM balance") == [7]);
    run.until(|_| numbers("SELECT count(*) FROM information_schema.processlist WHERE command LIKE 'Binlog%'") == [1]);
}

#[test]
#[ignore = "slow, needs MySQL"]
fn a_mirror_creates_its_copies_and_follows_a_new_column() {
    let server = Server::turn();
    server.sql(
        "CREATE DATABASE copies; CREATE TABLE mirrored_kinds (code varchar(9) PRIMARY KEY, big bigint unsigned, flag boolean, bits bit(10), year year, \
         price decimal(50, 2), span time(3), at datetime(6), stamp timestamp(3) NULL, mood enum('a', 'b'), doc json, bytes blob, twice int AS (flag * 2)); \
         INSERT INTO mirrored_kinds VALUES ('k', 18446744073709551615, 2, 513, 2026, 1e40, '-100:00:00.5', '2026-01-02 03:04:05.678901', \
         '2026-01-02 03:04:05.05', 'b', '{\"a\": 1}', x'00ff', DEFAULT); CREATE TABLE mirrored_plain (id int PRIMARY KEY); INSERT INTO mirrored_plain VALUES (1)",
    );
    server.sql("CREATE TABLE mirrored_blanks (k varchar(9) COLLATE utf8mb4_0900_bin PRIMARY KEY, v tinytext CHARACTER SET latin1)");
    let side = |url: &str, name: &str| format!("('connector' = 'mysql', 'url' = '{url}', 'table-name' = '{name}')");
    let (from, into) = (side(&server.0, "mirrored_*"), side(&server.0.replace("/shop", "/copies"), "{table}"));
    let folder = folder_with(&format!("SET 'checkpoint_store' = 'store'; CREATE MIRROR m FROM {from} INTO {into};"));
    let is_copied = |columns: &str, table: &str| {
        let rows = |database: &str| {
            let mut conn = server.connect();
            conn.query_drop("SET time_zone = '+00:00'").unwrap();
            conn.query::<String, _>(format!("SELECT concat_ws('|', {columns}) FROM {database}.{table} ORDER BY 1")).ok()
        };
        rows("shop") == rows("copies")
    };
    let kinds = "code, big, flag, bits + 0, year, price, CAST(span AS TIME(6)), at, CAST(stamp AS DATETIME(6)), mood, doc, hex(bytes)";
    let mut run = Program::start(folder.path(), "run pipeline.sql --no-progress", None);
    run.until(|_| is_copied(kinds, "mirrored_kinds") && is_copied("id", "mirrored_plain"));
    server.sql("INSERT INTO mirrored_blanks VALUES ('a ', repeat('é', 200)); DELETE FROM mirrored_blanks WHERE k = 'a'; INSERT INTO mirrored_blanks VALUES ('a', '')");
    run.until(|_| is_copied("hex(k), char_length(v)", "mirrored_blanks"));
    server.sql("UPDATE mirrored_kinds SET code = 'l'; ALTER TABLE mirrored_plain ADD v int DEFAULT 7 FIRST; INSERT INTO mirrored_plain VALUES (8, 2)");
    run.until(|_| is_copied(kinds, "mirrored_kinds") && is_copied("id, v", "mirrored_plain"));
    run.stop();
}

#[test]
#[ignore = "slow, needs MySQL"]
fn a_snapshot_waits_for_a_prepared_transaction() {
    let server = Server::turn();
    server.sql("CREATE TABLE prepared (id int PRIMARY KEY, v text); XA START 'p'; INSERT INTO prepared VALUES (1, 'a'); XA END 'p'; XA PREPARE 'p'");
    let begun = Changes::begin(server.table("prepared", KEYED, ""));
    server.sql("XA COMMIT 'p'");
    refused(begun, "is prepared, and a snapshot would miss its rows");
    assert_eq!(Changes::begin(server.table("prepared", KEYED, "")).unwrap().snapshot, ["NULL | {id: 1, v: a}"]);
}

fn with_database(check: impl FnOnce(&Database)) {
    let server = Server::turn();
    check(&Database {
        options: format!("'connector' = 'mysql', 'url' = '{}?ssl-mode=DISABLED'", server.0),
        query: &|statement| server.connect().query(statement).expect(statement),
        change_type: |column, data_type| format!("MODIFY {column} {data_type}"),
    });
}

#[test]
#[ignore = "needs MySQL"]
fn a_refill_replaces_all_rows_and_the_key_at_once() {
    with_database(|database| database.check_refills());
}

#[test]
#[ignore = "needs MySQL"]
fn a_sink_that_is_added_again_loses_only_the_keys_that_it_has_left() {
    with_database(|database| database.check_sink_that_is_added_again());
}

#[test]
#[ignore = "needs MySQL"]
fn a_refill_spares_the_rows_that_refer_to_remaining_keys() {
    with_database(|database| database.check_refill_of_a_referenced_table());
}

#[test]
#[ignore = "needs MySQL"]
fn a_copy_keeps_its_rows_until_a_refill_brings_those_of_the_new_key() {
    with_database(|database| database.check_copy_keeps_its_rows_until_it_is_replaced("DROP PRIMARY KEY"));
}

#[test]
#[ignore = "needs MySQL"]
fn following_the_advice_after_a_type_change_gives_right_results() {
    with_database(|database| database.check_advice_after_type_changes());
}

#[test]
#[ignore = "needs MySQL"]
fn rows_deleted_during_a_stop_leave_a_refilled_sink() {
    with_database(|database| database.check_deletions_from_refilled_sinks());
}

#[test]
#[ignore = "needs MySQL"]
fn latest_offset_survives_an_early_crash() {
    let server = Server::turn();
    server.sql("CREATE TABLE latest (id bigint PRIMARY KEY)");
    let table = format!("'connector' = 'mysql', 'url' = '{}', 'table-name' = 'latest'{INSERTS}", server.0);
    crate::start_positions::check_start_survives_crash(
        &format!("{table}, 'scan.startup.mode' = 'latest-offset'"),
        |id| server.sql(&format!("INSERT INTO latest VALUES ({id})")),
    );
}

#[test]
#[ignore = "slow, needs MySQL"]
fn a_diff_equals_the_except_of_both_queries() {
    with_database(|database| crate::diffs::check_diffs(database, "SHOW TABLES LIKE '%item%'"));
}

#[test]
#[ignore = "needs MySQL"]
fn a_mirror_follows_some_random_migrations() {
    with_database(|database| database.check_random_migrations("few", 5));
}

#[test]
#[ignore = "needs MySQL"]
fn a_migration_that_logs_no_rows_reaches_the_copy_by_at_most_one_snapshot() {
    with_database(|database| database.check_cost_of_migrations());
}

#[test]
#[ignore = "slow, needs MySQL"]
fn a_mirror_follows_all_migrations_in_a_random_order() {
    with_database(|database| database.check_random_migrations("many", usize::MAX));
}

#[test]
#[ignore = "slow, needs MySQL"]
fn a_query_over_mirrored_tables_stays_right_through_migrations_and_crashes() {
    with_database(|database| database.check_queries_over_migrated_tables("shop"));
}

#[test]
#[ignore = "slow, needs MySQL"]
fn a_mirror_follows_a_table_from_its_creation_to_its_end() {
    with_database(|database| database.check_life_of_a_table());
}

#[test]
#[ignore = "slow, needs MySQL"]
fn a_mirror_drops_copies_and_fails_at_a_gap_on_request() {
    with_database(|database| database.check_mirror_options("shop"));
}

#[test]
#[ignore = "needs MySQL and kcat"]
fn a_mirror_writes_an_event_for_each_kind_of_change() {
    with_database(|database| crate::events::check_each_kind_of_change(database, "mysql"));
}

#[test]
#[ignore = "needs MySQL"]
fn a_check_of_connections_changes_nothing_and_disturbs_no_run() {
    with_database(|database| database.check_probes_beside_a_run("SHOW TABLES"));
}

#[test]
#[ignore = "needs MySQL"]
fn a_table_joins_a_mirror_at_a_commit() {
    let transfer = "UPDATE late_a a, late_b b SET a.x = a.x - 1, b.x = b.x + 1 WHERE b.id = $id";
    with_database(|database| database.check_late_table(transfer));
}

#[test]
#[ignore = "needs MySQL"]
fn json_columns_are_variants() {
    with_database(crate::variants::databases::check_json_columns);
}

#[test]
#[ignore = "slow, needs MySQL"]
fn a_locked_copy_stops_no_other_and_catches_up_later() {
    let server = Server::turn();
    let (source, copy) = (server.database("locking"), server.database("locking_copy"));
    for database in [&source, &copy] {
        database.sql("CREATE TABLE a (id int PRIMARY KEY, n int); CREATE TABLE b LIKE a");
    }
    source.sql("INSERT INTO a VALUES (1, 0); INSERT INTO b VALUES (1, 0)");
    let folder = mirror_between(&source.0, &copy.0);
    let mut run = Program::run(folder.path(), "", None);
    let mut reader = copy.connect();
    let mut copied = || reader.query_first::<(i32, i32), _>("SELECT a.n, b.n FROM a, b").unwrap();
    run.until(|_| copied() == Some((0, 0)));
    for (n, lock) in [(1, "LOCK TABLES a READ"), (2, "SELECT * FROM a FOR UPDATE")] {
        let mut holder = copy.connect();
        ["BEGIN", lock].iter().for_each(|statement| holder.query_drop(statement).unwrap());
        source.sql(&format!("UPDATE a, b SET a.n = {n}, b.n = {n}"));
        run.until(|_| copied() == Some((n - 1, n)));
        drop(holder);
        run.until(|_| copied() == Some((n, n)));
    }
}

#[test]
#[ignore = "needs MySQL"]
fn a_mirror_takes_a_unique_key_for_a_missing_primary_key() {
    with_database(|database| database.check_unique_key_as_key());
}

#[test]
#[ignore = "needs MySQL"]
fn a_quiet_table_stays_caught_up_while_others_are_written() {
    let server = Server::turn();
    server.sql("CREATE TABLE unwritten (id int PRIMARY KEY, v text); CREATE TABLE beside_unwritten (id int)");
    let options = ", 'scan.startup.mode' = 'latest-offset', 'heartbeat.interval' = '100 ms'";
    let source = server.table("unwritten", KEYED, options).unwrap();
    let context = Context { embedded_broker: None, clock: Arc::new(SystemClock::default()), workers: 1 };
    let starts = Vec::from_iter(source.splits(&context).unwrap().into_iter().map(SplitStart::whole));
    let mut split = source.open(&starts, &context).unwrap().remove(0);
    wait_for(|| split.poll(1).ok().filter(|_| split.caught_up()));
    server.sql("INSERT INTO beside_unwritten VALUES (1)");
    wait_for(|| (!split.wake_on_rows(Waker::noop())).then_some(()));
    assert!(split.caught_up());
    server.sql("INSERT INTO unwritten VALUES (1, 'a')");
    wait_for(|| (!split.caught_up()).then_some(()));
}

#[test]
#[ignore = "needs MySQL"]
fn a_change_that_is_not_copied_restarts_nothing() {
    with_database(|database| database.check_changes_that_are_not_copied());
}

#[test]
#[ignore = "slow, needs MySQL"]
fn a_query_that_a_migration_breaks_is_set_aside_and_returns() {
    with_database(|database| database.check_queries_that_migrations_break("shop"));
}
