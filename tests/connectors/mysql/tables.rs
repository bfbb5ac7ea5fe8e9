//! Tables that are written and looked up in a real MySQL and a real MariaDB. Values are checked against literals that the server parses.

use crate::idempotent::{
    Rows, batch, context, keeps_the_contract_with_a_marker, mistake, plan, publisher, sink, stager, write_now,
};
use crate::runs::{CHECKPOINTS, INPUT, OUTPUT, Run, Server, assert_says, copied, eventually, looking_up, writing};
use crate::sql_targets::{
    Driven, a_created_table_keeps_values_that_outgrow_their_types,
    columns_follow_the_definition_only_in_a_created_table,
};
use crate::support::sources::refused;
use highwater::connector::Publisher;
use highwater::error::Result;
use mysql::Conn;
use mysql::prelude::Queryable;
use serde_json::{Value, json};
use std::os::unix::process::ExitStatusExt;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

const PAIR: &str = "id BIGINT, txt STRING";

/// Runs each test on both servers.
macro_rules! on_both_servers {
    ($($test:ident),* $(,)?) => {
        mod on_mysql {
            $(#[test] #[ignore = "needs MySQL"] fn $test() { super::$test(&super::Database::of("mysql")) })*
        }
        mod on_mariadb {
            $(#[test] #[ignore = "needs MariaDB"] fn $test() { super::$test(&super::Database::of("mariadb")) })*
        }
    };
}

on_both_servers!(
    publishers_keep_the_contract,
    rows_without_a_key_are_written_once_through_kills,
    a_server_that_is_away_is_waited_for,
    all_types_are_written_and_looked_up,
    tables_and_values_that_do_not_fit_are_named,
    keys_find_their_rows_or_none,
    a_second_unique_key_never_changes_another_row,
    unique_indexes_may_change_while_a_table_is_written,
    a_lost_marker_is_not_overwritten,
    tables_that_share_a_request_get_exact_values,
    a_statement_that_takes_too_long_is_interrupted_and_halved,
    locks_are_named,
    the_markers_of_a_second_copy_are_found,
    only_a_created_table_is_widened,
    an_insert_leaves_the_columns_alone_that_it_omits,
    a_key_is_never_rounded_or_padded,
    keys_that_a_collation_merges_fail_the_run,
    a_refill_spares_the_dependents_that_its_user_cannot_see,
    a_new_key_does_not_cascade,
);

/// Database `shop`, for one test at a time, because one of them kills the server.
struct Database {
    server: MutexGuard<'static, Server>,
    kind: &'static str,
}

impl Database {
    fn of(kind: &'static str) -> Database {
        static SHARED: [OnceLock<Mutex<Server>>; 2] = [const { OnceLock::new() }; 2];
        let shared = SHARED[usize::from(kind == "mysql")].get_or_init(|| {
            let server = Server::start(kind, "start", &[]);
            let mut conn = Conn::new(server.address.as_str()).unwrap();
            conn.query_drop("CREATE DATABASE shop CHARACTER SET utf8mb4").unwrap();
            Mutex::new(server)
        });
        Database { server: shared.lock().unwrap_or_else(PoisonError::into_inner), kind }
    }

    fn connect(&self) -> Conn {
        Conn::new(format!("{}/shop", self.server.address).as_str()).unwrap()
    }

    fn sql(&self, statements: &str) {
        let mut conn = self.connect();
        conn.query_drop("SET NAMES utf8mb4, time_zone = '+00:00'").unwrap();
        statements.split(';').for_each(|statement| conn.query_drop(statement).expect(statement));
    }

    fn rows(&self, table: &str) -> Rows {
        self.connect().query(format!("SELECT id, txt FROM {table}")).unwrap().into_iter().collect()
    }

    /// Runs a `check` that holds for PostgreSQL, too. Its sinks log in as `user`.
    fn check(&self, user: &str, check: impl FnOnce(&crate::migrations::Database)) {
        check_at(&format!("{}/shop", self.server.address), user, check);
    }

    /// The options of `table` as Flink's users write them.
    fn options(&self, table: &str) -> String {
        let (_, host) = self.server.address.split_once('@').unwrap();
        format!(
            "'connector' = 'jdbc', 'url' = 'jdbc:{}://{host}/shop?useSSL=false&serverTimezone=UTC&characterEncoding=utf8', \
             'table-name' = '{table}', 'username' = 'root', 'driver' = 'com.mysql.cj.jdbc.Driver', 'sink.max-retries' = '3'",
            self.kind
        )
    }
}

fn check_at(url: &str, user: &str, check: impl FnOnce(&crate::migrations::Database)) {
    check(&crate::migrations::Database {
        options: format!("'connector' = 'mysql', 'url' = '{}?ssl-mode=DISABLED'", url.replace("root", user)),
        query: &|statement| Conn::new(url).unwrap().query(statement).expect(statement),
        change_type: |column, data_type| format!("MODIFY {column} {data_type}"),
    });
}

fn an_insert_leaves_the_columns_alone_that_it_omits(database: &Database) {
    database.check("root", |database| database.check_column_lists());
}

fn a_key_is_never_rounded_or_padded(database: &Database) {
    let cases = [
        ("TIMESTAMP(3)", "datetime", json!("2026-01-02 03:04:05"), json!("2026-01-02 03:04:05.1")),
        ("DOUBLE", "double(5, 1)", json!(1.5), json!(1.51)),
        ("BYTES", "binary(2)", json!("ff00"), json!("ff")),
    ];
    database.check("root", |database| database.check_altered_keys(&cases));
}

fn keys_that_a_collation_merges_fail_the_run(database: &Database) {
    let cases = [("varchar(9) CHARACTER SET latin1", "ANN"), ("varchar(9) COLLATE utf8mb4_bin", "ann ")];
    database.check("root", |database| database.check_collisions(&cases));
}

fn a_refill_spares_the_dependents_that_its_user_cannot_see(database: &Database) {
    // A privilege on a table can be granted only while it exists, and outlives it.
    database.sql(
        "CREATE USER writer@'127.0.0.1'; CREATE TABLE referred (a int); GRANT SELECT, INSERT, UPDATE, DELETE ON referred TO writer@'127.0.0.1';
         DROP TABLE referred; GRANT CREATE, SELECT, INSERT, UPDATE ON highwater_progress TO writer@'127.0.0.1'",
    );
    database.check("writer", |database| database.check_refill_of_a_referenced_table());
}

fn a_new_key_does_not_cascade(database: &Database) {
    database.check("root", |database| database.check_new_key_does_not_cascade());
}

#[test]
#[ignore = "needs MySQL"]
fn a_table_that_needs_a_key_has_one_throughout_a_refill() {
    let settings = ["--sql-require-primary-key=ON", "--sql-generate-invisible-primary-key=ON"];
    let server = Server::start("mysql", "start", &settings);
    Conn::new(server.address.as_str()).unwrap().query_drop("CREATE DATABASE shop").unwrap();
    check_at(&format!("{}/shop", server.address), "root", |database| {
        database.check_refills();
        database.check_refill_of_a_referenced_table();
    });
}

#[test]
#[ignore = "needs MariaDB"]
fn a_refill_changes_the_key_where_mariadb_forces_one() {
    let server = Server::start("mariadb", "start", &[]);
    let setup = "CREATE DATABASE shop; SET GLOBAL innodb_force_primary_key = ON";
    Conn::new(server.address.as_str()).unwrap().query_drop(setup).unwrap();
    check_at(&format!("{}/shop", server.address), "root", |database| database.check_refills());
}

fn a_statement_that_takes_too_long_is_interrupted_and_halved(database: &Database) {
    database.sql(
        "CREATE TABLE slow (id bigint PRIMARY KEY, txt text);
         CREATE TRIGGER work BEFORE INSERT ON slow FOR EACH ROW
           SET @count = coalesce(@count, 0) + 1, NEW.txt = @count, @slept = IF(@count = 3, sleep(6000), 0)",
    );
    let driven = Driven::new(&database.options("slow"), "slow");
    let mut conn = database.connect();
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| driven.publish(0..4));
        let asleep = "SELECT id FROM information_schema.processlist WHERE state = 'User sleep'";
        eventually("the statement hangs", || {
            conn.query_first::<u64, _>(asleep).unwrap().is_some() || writer.is_finished()
        });
        driven.clock.seconds.fetch_add(60, SeqCst);
        writer.join().unwrap().unwrap();
    });
    // The first three calls of the trigger were rolled back.
    assert_eq!(Vec::from_iter(database.rows("slow").into_values()), ["4", "5", "6", "7"]);
}

/// Holds a lock by the statements `lock` until `driven` reports it. Returns the report, with ID for the holder's connection.
fn report_of_lock(driven: &Driven, mut holder: Conn, lock: &str) -> String {
    let id = holder.connection_id();
    holder.query_drop(lock).unwrap();
    let delay = driven.wait_for_lock(|| driven.publish(0..2), || drop(holder));
    let report = format!("{}; {}.", delay.detail, delay.advice);
    assert!(!report.contains("secret"), "{report}");
    report.replace(&format!("connection {id} "), "connection ID ").replace(&format!("KILL {id}."), "KILL ID.")
}

const ROW_LOCK: &str = "START TRANSACTION; UPDATE locked SET txt = 'a secret'";
const TABLE_LOCK: &str = "LOCK TABLES locked READ";
const NAMED: [&str; 3] = ["connection ID (user \"root\"", "locked", "KILL ID."];
const UNNAMED: [&str; 2] = ["another session holds a lock", "SHOW PROCESSLIST"];

/// These servers run without the performance schema. Only MariaDB has the holders of rows elsewhere.
fn locks_are_named(database: &Database) {
    database.sql("CREATE TABLE locked (id bigint PRIMARY KEY, txt text)");
    let driven = Driven::new(&database.options("locked"), "locked");
    driven.publish(0..2).unwrap();
    let of_row = if database.kind == "mariadb" { &NAMED[..] } else { &UNNAMED[..] };
    assert_says(&report_of_lock(&driven, database.connect(), ROW_LOCK), of_row);
    assert_says(&report_of_lock(&driven, database.connect(), TABLE_LOCK), &UNNAMED);
}

#[test]
#[ignore = "needs MySQL"]
fn the_performance_schema_names_the_holders_of_locks() {
    let server = Server::start("mysql", "start", &["--performance-schema=ON"]);
    let create = "CREATE DATABASE shop; CREATE TABLE shop.locked (id bigint PRIMARY KEY, txt text)";
    Conn::new(server.address.as_str()).unwrap().query_drop(create).unwrap();
    let url = format!("{}/shop", server.address);
    let driven = Driven::new(&format!("'connector' = 'mysql', 'url' = '{url}', 'table-name' = 'locked'"), "p");
    driven.publish(0..2).unwrap();
    let report = |lock| report_of_lock(&driven, Conn::new(url.as_str()).unwrap(), lock);
    assert_says(&report(ROW_LOCK), &[&NAMED[..], &["in a transaction for"]].concat());
    assert_says(&report(TABLE_LOCK), &NAMED);
}

fn the_markers_of_a_second_copy_are_found(database: &Database) {
    database.sql("CREATE TABLE doubled (id bigint PRIMARY KEY, txt text)");
    Driven::new(&database.options("doubled"), "doubled").sees_only_other_incarnations_of_its_own_sink();
}

fn only_a_created_table_is_widened(database: &Database) {
    let count = |rows: &str| database.connect().query_first(format!("SELECT count(*) FROM {rows}")).unwrap().unwrap();
    columns_follow_the_definition_only_in_a_created_table(
        &|table| database.options(table),
        &|text| database.sql(text),
        &count,
    );
    a_created_table_keeps_values_that_outgrow_their_types(
        &|table| database.options(table),
        &|text| database.sql(text),
        &count,
    );
}

fn publishers_keep_the_contract(database: &Database) {
    let create = |name: &str| {
        database.sql(&format!("CREATE TABLE {name} (id bigint PRIMARY KEY, txt text)"));
        database.options(name)
    };
    let mut other = database.connect();
    let leave_open = move || {
        other.query_drop("START TRANSACTION").unwrap();
        other.query_drop("INSERT INTO highwater_progress VALUES ('other', '', '', 0, 1, 1, '', now())").unwrap();
    };
    keeps_the_contract_with_a_marker(&create, &|name| database.rows(name), Box::new(leave_open));
}

fn rows_without_a_key_are_written_once_through_kills(database: &Database) {
    database.sql("CREATE TABLE events (n bigint AUTO_INCREMENT PRIMARY KEY, id bigint, txt text)");
    let rows: Vec<Value> = (0..20_000).map(|id| json!({"id": id, "txt": "a"})).collect();
    let run = Run::new(&format!(
        "{CHECKPOINTS} SET 'checkpoint_interval' = '1 epochs'; SET 'tick' = '1000 rows'; CREATE TABLE i ({PAIR}) {INPUT};
         CREATE TABLE t ({PAIR}) WITH ({}); INSERT INTO t SELECT * FROM i",
        database.options("events")
    ));
    let run = run.with_input(&rows);
    for (fail, workers) in [("publish.flushed@1:kill", "2"), ("publish.committed@1:kill", "1")] {
        assert_eq!(run.start(&["--workers", workers], Some(fail)).wait().signal(), Some(9), "{}", run.log());
    }
    assert!(run.start(&["--workers", "2"], Some("publish.committed@1:error")).wait().success(), "{}", run.log());
    let counts = database.connect().query_first("SELECT count(*), count(DISTINCT id) FROM events").unwrap();
    assert_eq!(counts, Some((20_000, 20_000)));
}

#[test]
#[ignore = "needs MySQL"]
fn a_checkpoint_beyond_the_transaction_limit_is_written_once() {
    let database = Database::of("mysql");
    database.sql(
        "CREATE TABLE large_log (id bigint, txt text); CREATE TABLE large_keyed (id bigint PRIMARY KEY, txt text)",
    );
    let run = Run::new(&format!(
        "{CHECKPOINTS} SET 'checkpoint_interval' = '1000 epochs'; CREATE TABLE i ({PAIR}) {INPUT}; CREATE TABLE l ({PAIR}) WITH ({});
         CREATE TABLE k ({PAIR}, PRIMARY KEY (id) NOT ENFORCED) WITH ({}); INSERT INTO l SELECT * FROM i; INSERT INTO k SELECT * FROM i",
        database.options("large_log"),
        database.options("large_keyed")
    ));
    let run = run.with_input(&Vec::from_iter((0..1000).map(|id| json!({"id": id, "txt": "a".repeat(400)}))));
    let counts = |table: &str| -> (u32, u32) {
        database.connect().query_first(format!("SELECT count(*), count(DISTINCT id) FROM {table}")).unwrap().unwrap()
    };
    database.sql("SET GLOBAL max_binlog_cache_size = 131072");
    let killed = run.start(&["--workers", "2"], Some("publish.committed@2:kill")).wait();
    let (partial, _) = counts("large_log");
    let finished = run.start(&["--workers", "1"], None).wait();
    database.sql("SET GLOBAL max_binlog_cache_size = DEFAULT");
    assert!(killed.signal() == Some(9) && finished.success(), "{}", run.log());
    assert!((1..1000).contains(&partial), "{partial}");
    assert_eq!([counts("large_log"), counts("large_keyed")], [(1000, 1000); 2]);
}

/// The oracle is a table that is written alone, and so with parameters.
fn tables_that_share_a_request_get_exact_values(database: &Database) {
    let columns = "id BIGINT, txt STRING, d DOUBLE, f FLOAT, n DECIMAL(30, 10), b BYTES, ts TIMESTAMP(6), t TIME(6)";
    let rows = [
        json!({"id": i64::MIN, "txt": "'\\'; ?\0\n\u{1a}\"é😀", "d": 1.5e300, "f": 0.1, "n": "12345678901234567890.0123456789", "b": "ff00275c"}),
        json!({"id": 2, "txt": "", "d": 1e-300, "f": f32::MAX, "b": "c3a9005c", "ts": "2026-01-02 03:04:05.000006", "t": "01:02:03.000004"}),
    ];
    for tables in [&["alone"][..], &["shared_a", "shared_b"]] {
        let mut text = format!("{CHECKPOINTS} CREATE TABLE i ({columns}) {INPUT};");
        for table in tables {
            text += &format!(
                "CREATE TABLE {table} ({columns}, PRIMARY KEY (id) NOT ENFORCED) WITH ({}, 'sink.auto-create' = 'true');
                 INSERT INTO {table} SELECT * FROM i;",
                database.options(table)
            );
        }
        Run::new(&text).with_input(&rows).succeeds(&[]);
    }
    let values = |table: &str| {
        database.connect().exec_map(format!("SELECT * FROM {table} ORDER BY id"), (), mysql::Row::unwrap).unwrap()
    };
    assert_eq!(values("alone").len(), 2);
    assert_eq!(values("shared_b"), values("alone"));
}

fn a_server_that_is_away_is_waited_for(database: &Database) {
    let has_rows = || sink(&database.options("away")).has_rows(&context()).unwrap();
    assert!(!has_rows());
    database.sql("CREATE TABLE away (id bigint PRIMARY KEY, txt text)");
    assert!(!has_rows());
    database.server.restart_during(&writing(PAIR, &database.options("away"), &[json!({"id": 1, "txt": "a"})]));
    assert_eq!(database.rows("away")[&1], "a");
    assert!(has_rows());
}

/// Our type, the server's, a value in our JSON, and the same as a literal of the server.
const TYPES: &str = r#"BOOLEAN | boolean | true | 1
BOOLEAN | bit(1) | false | b'0'
TINYINT | tinyint | -128 | -128
INT | tinyint unsigned | 255 | 255
SMALLINT | smallint | 32767 | 32767
INT | mediumint | -8388608 | -8388608
BIGINT | int unsigned | 4294967295 | 4294967295
BIGINT | bigint | -9223372036854775808 | -9223372036854775808
DECIMAL(20, 0) | bigint unsigned | "18446744073709551615" | 18446744073709551615
INT | year | 2026 | 2026
INT | bit(10) | 513 | b'1000000001'
BIGINT | double | 9007199254740992 | 9007199254740992
BIGINT | varchar(3) | -12 | '-12'
DECIMAL(38, 10) | decimal(65, 30) | "-1234567890123456789012345678.0123456789" | -1234567890123456789012345678.0123456789
DOUBLE | decimal(30, 20) | 123.456 | 123.456
STRING | decimal(5, 2) | "1.50" | 1.5
FLOAT | float | 1.2345678 | 1.2345678
DOUBLE | double | -1e300 | -1e300
STRING | text | "é'😀\\?\u0000" | 'é''😀\\?\0'
STRING | varchar(3) character set latin1 | "é€" | 'é€'
STRING | char(3) | "" | ''
STRING | enum('a', 'é') | "é" | 'é'
STRING | set('x', 'y', 'z') | "x,z" | 'z,x'
BYTES | blob | "00ff" | x'00ff'
BYTES | binary(2) | "c328" | x'c328'
DATE | date | "9999-12-31" | '9999-12-31'
TIME | time(6) | "23:59:59.000001" | '23:59:59.000001'
TIME | time | "00:00:00" | '00:00:00'
TIMESTAMP(6) | datetime(6) | "1000-01-01 00:00:00.999999" | '1000-01-01 00:00:00.999999'
TIMESTAMP_LTZ(3) | timestamp(3) NULL | "2026-01-02 03:04:05.678Z" | '2026-01-02 03:04:05.678'
STRING | json | "[1, 2]" | '[1, 2]'
ARRAY<DOUBLE> | json | [0.5, null, "NaN"] | '[0.5,null,"NaN"]'
MAP<STRING, INT> | json | {"a": 1} | '{"a":1}'
ROW<zipCode INT> | json | {"zipCode": 1} | '{"zipCode":1}'"#;

fn all_types_are_written_and_looked_up(database: &Database) {
    let list = |part: usize, pattern: &str| -> String {
        let parts = TYPES.lines().map(|line| line.split(" | ").nth(part).unwrap()).enumerate();
        parts.map(|(index, part)| pattern.replace('#', &format!("Col :c{index}?")).replace('$', part)).collect()
    };
    let (ours, theirs) = (format!("id INT{}", list(0, ", `#` $")), list(1, ", `#` $"));
    database.sql(&format!(
        "CREATE TABLE written (id int PRIMARY KEY{theirs}); CREATE TABLE literals LIKE written;
         INSERT INTO literals (id) VALUES (1); INSERT INTO literals VALUES (2{})",
        list(3, ", $")
    ));
    let rows = [json!({"id": 1}), format!("{{\"id\": 2{}}}", list(2, ", \"#\": $")).parse().unwrap()];
    writing(&ours, &database.options("written"), &rows).succeeds(&[]);
    let stored = |table| {
        let rows: Vec<mysql::Row> = database.connect().exec(format!("SELECT * FROM {table} ORDER BY id"), ()).unwrap();
        rows.into_iter().map(mysql::Row::unwrap).collect::<Vec<_>>()
    };
    assert_eq!(stored("written"), stored("literals"));
    let keys = [json!({"id": 3}), json!({"id": 2}), json!({}), json!({"id": 1})];
    assert_eq!(looking_up(&ours, &database.options("literals"), &keys).output(), copied(&ours, &rows));
}

fn tables_and_values_that_do_not_fit_are_named(database: &Database) {
    database.sql(
        "CREATE TABLE strict (id bigint PRIMARY KEY, txt varchar(3) CHECK (txt <> 'no'), n tinyint, m mediumint, d decimal(5, 2),
           f double, e enum('a'), l text CHARACTER SET latin1, twice bigint AS (id * 2));
         CREATE TABLE keyless (id bigint, txt text); CREATE TABLE plain (id bigint PRIMARY KEY, txt text) ENGINE = MyISAM;
         CREATE TABLE needy (id bigint PRIMARY KEY, txt text, needed int NOT NULL);
         CREATE USER reader@'127.0.0.1'; GRANT SELECT ON shop.* TO reader@'127.0.0.1'",
    );
    let odd = json!({"id": 2, "txt": "äöüß", "n": 300, "m": 1 << 23, "d": 0.125, "f": "NaN", "e": "b", "l": "😀"});
    for (table, column, said) in [
        ("strikt", "txt STRING", "did you mean 'strict'?"),
        ("strict", "other STRING", "there is no column \"other\""),
        ("strict", "twice BIGINT", "is GENERATED in MySQL"),
        ("keyless", "txt STRING", "ALTER TABLE `keyless` ADD PRIMARY KEY (`id`)"),
        ("plain", "txt STRING", "ENGINE = InnoDB"),
        ("needy", "txt STRING", "column \"needed\" is NOT NULL in MySQL"),
        ("strict", "txt STRING", "id = 2: column \"txt\": the text has 4 characters"),
        ("strict", "n INT", "id = 2: column \"n\": 300 does not fit tinyint"),
        ("strict", "d DOUBLE", "id = 2: column \"d\": 0.125 does not fit decimal(5,2)"),
        ("strict", "f DOUBLE", "id = 2: column \"f\": MySQL cannot store NaN"),
        ("strict", "m INT", "id = 2: Out of range value for column 'm'"),
        ("strict", "e STRING", "id = 2: Data truncated for column 'e'"),
        ("strict", "l STRING", "row with id = 2: "),
    ] {
        writing(&format!("id BIGINT, {column}"), &database.options(table), std::slice::from_ref(&odd)).fails(&[said]);
    }
    let options = database.options("strict");
    writing("id BIGINT, n DATE", &options, &[]).fails(&["in MySQL, but is declared as DATE"]);
    writing(PAIR, &options.replace("'root'", "'reader'"), &[]).fails(&["a sink needs INSERT"]);
    let run = writing(PAIR, &options, &[json!({"id": 1, "txt": "a"}), json!({"id": 2, "txt": "no"})]);
    run.fails(&["id = 2", "--skip-refused"]);
    run.succeeds(&["--skip-refused"]);
    assert_eq!(database.rows("strict"), Rows::from([(1, "a".into())]));
}

fn keys_find_their_rows_or_none(database: &Database) {
    database.sql(
        "CREATE TABLE names (id varchar(9) CHARACTER SET latin1, n tinyint, KEY (id));
         INSERT INTO names VALUES ('ann', 1), ('ann', 2), ('?', 3);
         CREATE TABLE moments (id datetime PRIMARY KEY); CREATE TABLE tokens (id binary(2) PRIMARY KEY)",
    );
    let options = database.options("names");
    let keys: Vec<Value> = ["😀", "ann", "eve"].map(|name| json!({"id": name})).into();
    let found = looking_up("id STRING, n INT", &options, &keys).output();
    assert_eq!(found, [json!({"id": "ann", "n": 1}), json!({"id": "ann", "n": 2})]);
    let by_number = |kind: &str, keys: &[Value]| {
        let join = "INSERT INTO o SELECT t.id FROM i JOIN t FOR SYSTEM_TIME AS OF PROCTIME() ON t.n = i.n";
        Run::new(&format!(
            "CREATE TABLE i (n {kind}) {INPUT}; CREATE TABLE o (id STRING) {OUTPUT};
             CREATE TABLE t (id STRING, n {kind}) WITH ({options}, 'lookup.key' = 'n'); {join}"
        ))
        .with_input(keys)
    };
    let keys: Vec<Value> = (3..1000).map(|n| json!({"n": n})).collect();
    assert_eq!(by_number("BIGINT", &keys).output(), [json!({"id": "?"})]);
    by_number("STRING", &[json!({"n": "x"})]).fails(&["but is declared as STRING"]);
    for (table, columns, id) in [("moments", "id TIMESTAMP(3)", "2026-01-01 00:00:00"), ("tokens", "id BYTES", "ff00")]
    {
        let key = [json!({"id": id})];
        writing(columns, &database.options(table), &key).succeeds(&[]);
        assert_eq!(looking_up(columns, &database.options(table), &key).output(), copied(columns, &key));
    }
}

fn a_second_unique_key_never_changes_another_row(database: &Database) {
    database.sql("CREATE TABLE mails (id bigint PRIMARY KEY, txt varchar(9) UNIQUE)");
    let write = |rows: &[(i64, &str)]| {
        let changes: Vec<_> = rows.iter().map(|(id, text)| (*id, (*text).to_owned(), 1)).collect();
        write_now(&database.options("mails"), &changes, &context()).unwrap();
        database.rows("mails").into_iter().map(|(id, text)| format!("{id}{text}")).collect::<String>()
    };
    assert_eq!(write(&[(2, "a"), (3, "b")]), "2a3b");
    assert_eq!(write(&[(3, "c"), (2, "b"), (1, "a")]), "1a2b3c");
    assert_eq!(write(&[(1, "c"), (3, "a")]), "1c2b3a");
}

/// Publishes `rows` as checkpoint `epoch` of the table with `options`. `meanwhile` runs before the table is written.
fn publish(
    publisher: &mut dyn Publisher,
    options: &str,
    epoch: u64,
    rows: &[(i64, &str)],
    meanwhile: impl Fn(),
) -> Result<()> {
    let changes: Vec<_> = rows.iter().map(|(id, text)| (*id, (*text).to_owned(), 1)).collect();
    let records = stager(options, &context()).stage(batch(&changes));
    let end = std::iter::from_fn(|| {
        meanwhile();
        None
    });
    publisher.publish(epoch, &mut [records].into_iter().chain(end))
}

fn unique_indexes_may_change_while_a_table_is_written(database: &Database) {
    database
        .sql("CREATE TABLE indexed (id bigint PRIMARY KEY, txt varchar(9)); CREATE TABLE indexed_late LIKE indexed");
    let options = database.options("indexed");
    let mut swapping = publisher(&options).unwrap();
    publish(swapping.as_mut(), &options, 1, &[(1, "a"), (2, "b")], || ()).unwrap();
    database.sql("ALTER TABLE indexed ADD UNIQUE (txt)");
    publish(swapping.as_mut(), &options, 2, &[(1, "b"), (2, "a")], || ()).unwrap();
    assert_eq!(database.rows("indexed"), Rows::from([(1, "b".into()), (2, "a".into())]));
    let records = stager(&options, &context()).stage(batch(&[(1, "c".into(), 1)]));
    database.sql("ALTER TABLE indexed DROP PRIMARY KEY");
    refused(swapping.publish(3, &mut [records].into_iter()), "ADD PRIMARY KEY");

    let options = database.options("indexed_late");
    database.sql("INSERT INTO indexed_late VALUES (1, 'a')");
    let add_index = || database.sql("ALTER TABLE indexed_late ADD UNIQUE (txt)");
    publish(publisher(&options).unwrap().as_mut(), &options, 1, &[(2, "a")], add_index).unwrap();
    assert_eq!(database.rows("indexed_late"), Rows::from([(1, "a".into())]));
}

fn a_lost_marker_is_not_overwritten(database: &Database) {
    database.sql("CREATE TABLE lagging (id bigint PRIMARY KEY, txt text)");
    let options = database.options("lagging") + ", 'sink.progress-table' = 'lagging_progress'";
    let mut first = publisher(&options).unwrap();
    publish(first.as_mut(), &options, 2, &[(2, "b")], || ()).unwrap();
    assert!(!first.has_lost_marker());
    database.sql("UPDATE lagging_progress SET checkpoint = 1");
    assert!(first.has_lost_marker());
    refused(publish(first.as_mut(), &options, 3, &[(3, "c")], || ()), "moved backwards");
    assert_eq!(publisher(&options).unwrap().published(), Some(1));
}

#[test]
fn jdbc_urls_are_checked_when_a_pipeline_is_planned() {
    let options = |url: &str| format!("'connector' = 'jdbc', 'url' = 'jdbc:{url}', 'table-name' = 't'");
    for url in
        ["mysql://db/shop?useSSL=false&rewriteBatchedStatements=true&user=ann", "mariadb://db/shop?sslMode=trust"]
    {
        assert_eq!(plan(&options(url)).unwrap().sinks().next().unwrap().1.connector, "mysql");
    }
    for (url, said) in [
        ("mysql://db/shop?password=p", "a password in a URL"),
        ("mysql://db/shop?useSSL=false&ssl-ca=ca.pem", "'ca.pem' has no effect"),
        ("mysql://db/shop?useSSL=false&requireSSL=true", "another one overrides it"),
        ("mysql://db/shop?sslMode=REQUIRED&verifyServerCertificate=true", "another one overrides it"),
        ("mysql://db/shop?useSSL=maybe", "parameter 'useSSL' is 'maybe'"),
        ("mariadb://db/shop?sessionVariables=a", "there is no parameter 'sessionVariables'"),
    ] {
        assert_says(&mistake(&options(url)), &[said]);
    }
}
