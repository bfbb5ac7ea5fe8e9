//! The change stream, split by split.

use crate::support::postgres::{Server, sql};
use crate::support::sources::{Changes, refused, source, wait_for};
use highwater::connector::Source;
use highwater::error::Result;
use std::sync::{Arc, OnceLock};

const KEYED: &str = "id INT, v STRING, PRIMARY KEY (id) NOT ENFORCED";
const INSERTS: &str = ", 'scan.changes' = 'inserts'";

/// Not the server of the sinks' tests: a new slot would wait for the transactions of their frozen publishers.
pub fn server() -> &'static Server {
    static SHARED: OnceLock<Server> = OnceLock::new();
    SHARED.get_or_init(|| {
        let server = Server::start();
        server.sql("CREATE ROLE with_password");
        server
    })
}

fn table(server: &Server, name: &str, columns: &str, more: &str) -> Result<Arc<dyn Source>> {
    source(columns, &format!("'connector' = 'postgres', 'url' = '{}', 'table-name' = '{name}'{more}", server.url))
}

#[test]
#[ignore = "needs PostgreSQL"]
fn values_are_the_same_in_the_snapshot_and_in_changes() {
    let server = server();
    let cases = [
        ("boolean", "BOOLEAN", "t", "true"),
        ("boolean", "STRING", "f", "false"),
        ("smallint", "SMALLINT", "-32768", "-32768"),
        ("bigint", "BIGINT", "9223372036854775807", "9223372036854775807"),
        ("numeric", "DECIMAL(30, 2)", "-12345678901234567890.125", "-12345678901234567890.13"),
        ("real", "FLOAT", "-Infinity", "-inf"),
        ("float8", "DOUBLE", "0.30000000000000004", "0.30000000000000004"),
        ("text", "STRING", "a\"\\\n\t\u{1}é🙂", "a\"\\\n\t\u{1}é🙂"),
        ("text", "STRING", "", ""),
        ("char(5)", "STRING", "ab", "ab"),
        ("interval", "STRING", "36 hours", "36:00:00"),
        ("bytea", "BYTES", "\\x00ff", "00ff"),
        ("date", "DATE", "1969-12-31", "1969-12-31"),
        ("time", "TIME", "23:59:59.5", "23:59:59.500"),
        ("timestamp", "TIMESTAMP(6)", "2026-01-02 03:04:05.678901", "2026-01-02T03:04:05.678901"),
        ("timestamptz", "TIMESTAMP_LTZ(3)", "2026-01-02 03:04:05+02", "2026-01-02T01:04:05"),
        ("int[]", "ARRAY<INT>", "[0:2]={1,NULL,3}", "[1, NULL, 3]"),
        ("int[]", "ARRAY<ARRAY<INT>>", "{{1},{2}}", "[[1], [2]]"),
        ("text[]", "ARRAY<STRING>", r#"{"a,\"}","",b}"#, r#"[a,"}, , b]"#),
        ("bytea[]", "ARRAY<BYTES>", r#"{"\\x01"}"#, "[01]"),
        ("jsonb", "STRING", r#"{"a":1}"#, r#"{"a": 1}"#),
        ("json", "ROW<a INT, b MAP<STRING, INT>>", "{\"a\":1,\n\"b\":{\"k\":2}}", "{a: 1, b: {k: 2}}"),
    ];
    let list = |part: &dyn Fn(usize) -> String| (0..cases.len()).map(part).collect::<Vec<_>>().join(", ");
    let name = r#""Odd ""one""""#;
    let insert = format!(
        "INSERT INTO {name} VALUES ({}); INSERT INTO {name} DEFAULT VALUES",
        list(&|n| format!("'{}'", cases[n].2))
    );
    server.sql(&format!(
        "CREATE TABLE {name} ({}); ALTER TABLE {name} REPLICA IDENTITY FULL; {insert}; CREATE ROLE odd SUPERUSER LOGIN; \
         ALTER ROLE odd SET DateStyle = German; ALTER ROLE odd SET bytea_output = escape; ALTER ROLE odd SET extra_float_digits = 0",
        list(&|n| format!("\"C{n}\" {}", cases[n].0))
    ));
    let columns = list(&|n| format!("C{n} {}", cases[n].1));
    let mut changes = Changes::begin(table(server, name, &columns, ", 'username' = 'odd'")).unwrap();
    let expected = [list(&|n| format!("c{n}: {}", cases[n].3)), list(&|n| format!("c{n}: NULL"))];
    let found: Vec<String> = changes.snapshot.iter().map(|line| line.replace('Z', "")).collect();
    assert_eq!(found, expected.map(|row| format!("NULL | {{{row}}}")));
    server.sql(&insert);
    assert_eq!(changes.next(2).unwrap(), changes.snapshot);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn metadata_has_the_names_of_the_table_and_the_time_of_the_commit() {
    let server = server();
    server.sql("CREATE TABLE named (id int PRIMARY KEY, v text); INSERT INTO named VALUES (1, 'a')");
    let metadata =
        "op_ts TIMESTAMP(3) METADATA VIRTUAL, schema_name STRING METADATA VIRTUAL, table_name STRING METADATA VIRTUAL";
    let mut changes = Changes::begin(table(server, "named", &format!("{metadata}, {KEYED}"), "")).unwrap();
    let row = |v: &str, time: &str| format!("{{id: 1, v: {v}, op_ts: {time}, schema_name: public, table_name: named}}");
    assert_eq!(changes.snapshot, [format!("NULL | {}", row("a", "1970-01-01T00:00:00"))]);
    let now = || sql(&server.url, "SELECT to_char(now() AT TIME ZONE 'UTC', 'YYYY-MM-DD\"T\"HH24:MI:SS')");
    let before = now();
    server.sql("DELETE FROM named");
    let change = changes.next(1).unwrap().remove(0);
    let time = change.split("op_ts: ").nth(1).unwrap().split(',').next().unwrap();
    assert_eq!(change, format!("{} | NULL", row("NULL", time)));
    assert!((before..=now()).contains(&time[..19].to_owned()), "{time}");
    refused(table(server, "named", &format!("{metadata}, id INT"), ""), "a retraction differs from the row");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_key_is_enough_and_a_large_value_that_is_left_out_is_named() {
    let server = server();
    server.sql("CREATE TABLE large (id int PRIMARY KEY, v text); ALTER TABLE large ALTER v SET STORAGE EXTERNAL");
    let mut changes = Changes::begin(table(server, "large", KEYED, "")).unwrap();
    server
        .sql("INSERT INTO large VALUES (1, 'a'); UPDATE large SET v = 'b'; UPDATE large SET id = 2; DELETE FROM large");
    assert_eq!(
        changes.next(4).unwrap(),
        ["NULL | {id: 1, v: a}", "NULL | {id: 1, v: b}", "{id: 1, v: NULL} | {id: 2, v: b}", "{id: 2, v: NULL} | NULL"]
    );
    server.sql("ALTER TABLE large REPLICA IDENTITY FULL; INSERT INTO large VALUES (3, repeat('x', 300000)); UPDATE large SET id = 4");
    assert!(changes.next(2).unwrap()[1] == format!("{{id: 3, v: NULL}} | {{id: 4, v: {}}}", "x".repeat(300_000)));
    server.sql("ALTER TABLE large REPLICA IDENTITY DEFAULT; UPDATE large SET id = 5");
    assert_eq!(changes.next(1).unwrap(), ["{id: 4, v: NULL} | {id: 5, v: NULL} | [v]"]);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_large_transaction_is_read_once_through_checkpoints_and_a_crash_of_the_server() {
    let mut server = Server::start();
    server.sql("CREATE TABLE bulk (id int)");
    let mut changes = Changes::begin(table(&server, "bulk", "id INT", INSERTS)).unwrap();
    // the rows of a page that COPY fills share one place in the log
    server.sql("COPY bulk FROM PROGRAM 'seq 1 200000'");
    let mut found = Vec::new();
    for count in [1, 10_001] {
        found.extend(changes.next(count).unwrap());
        changes = Changes::resume(table(&server, "bulk", "id INT", INSERTS), &changes.checkpoint(), false).unwrap();
    }
    found.extend(changes.next(5).unwrap());
    server.kill();
    server.restart();
    server.sql("DELETE FROM bulk WHERE id = 1; INSERT INTO bulk VALUES (200001)");
    found.extend(changes.next(200_001 - found.len()).unwrap());
    // a reader with unconfirmed changes must not keep the server from shutting down
    server.stop();
    server.restart();
    server.sql("INSERT INTO bulk VALUES (200002)");
    found.extend(changes.next(1).unwrap());
    assert!(found.into_iter().eq((1..=200_002).map(|id| id.to_string())));

    let start = changes.checkpoint();
    server.sql("ALTER SYSTEM SET max_slot_wal_keep_size = 0");
    wait_for(|| {
        server.sql("SELECT pg_reload_conf(), pg_switch_wal(); CHECKPOINT");
        (server.sql("SELECT wal_status FROM pg_replication_slots") == "lost").then_some(())
    });
    refused(Changes::resume(table(&server, "bulk", "id INT", INSERTS), &start, false), "was invalidated");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn an_idle_slot_moves_when_it_is_acknowledged_and_not_before() {
    let server = server();
    server.sql("CREATE TABLE quiet (id int PRIMARY KEY, v text)");
    let options = ", 'slot.name' = 'quiet', 'heartbeat.interval' = '50 ms'";
    let mut changes = Changes::begin(table(server, "quiet", KEYED, options)).unwrap();
    server.sql("CREATE TABLE busy AS SELECT generate_series(1, 10000)");
    let end: u64 = server.sql("SELECT pg_current_wal_flush_lsn() - '0/0'").parse().unwrap();
    let lag = wait_for(|| {
        changes.split.poll(1).unwrap();
        let offset: u64 = changes.split.cursor()?.split_once('+')?.0.parse().unwrap();
        changes.split.lag_bytes().filter(|_| offset >= end && changes.split.caught_up())
    });
    assert!(lag > 100_000, "{lag}");
    let moved =
        format!("SELECT confirmed_flush_lsn - '0/0' >= {end} FROM pg_replication_slots WHERE slot_name = 'quiet'");
    assert_eq!(server.sql(&moved), "f");
    changes.split.acknowledgement().unwrap()();
    wait_for(|| (server.sql(&moved) == "t").then_some(()));
    server.sql("DROP TABLE quiet");
    refused(changes.next(1), "the table was dropped");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_lost_slot_is_a_gap_that_a_person_has_to_accept() {
    let server = server();
    server.sql("CREATE TABLE lost (id int PRIMARY KEY, v text)");
    let source = || table(server, "lost", KEYED, ", 'slot.name' = 'lost'");
    let start = Changes::begin(source()).unwrap().checkpoint();
    server.sql("SELECT pg_drop_replication_slot('lost'); INSERT INTO lost VALUES (1, 'a')");
    refused(Changes::resume(source(), &start, false), "replication slot \"lost\" is gone");
    let mut changes = Changes::resume(source(), &start, true).unwrap();
    server.sql("INSERT INTO lost VALUES (2, 'b')");
    assert_eq!(changes.next(1).unwrap(), ["NULL | {id: 2, v: b}"]);
    refused(Changes::resume(source(), &start, false), "was moved to");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn changes_of_the_schema_are_followed_or_refused() {
    let server = server();
    server.sql("CREATE TABLE altered (old int, id int PRIMARY KEY, v text)");
    let mut changes = Changes::begin(table(server, "altered", KEYED, ", 'scan.truncate' = 'fail'")).unwrap();
    server.sql(
        "INSERT INTO altered VALUES (0, 1, 'a'); ALTER TABLE altered DROP old, ADD new int, ALTER id TYPE bigint; \
         INSERT INTO altered VALUES (2, 'b', 0); TRUNCATE altered",
    );
    assert_eq!(changes.next(2).unwrap(), ["NULL | {id: 1, v: a}", "NULL | {id: 2, v: b}"]);
    refused(changes.next(1), "was truncated");
    let (start, ignore) = (changes.checkpoint(), ", 'scan.truncate' = 'ignore'");
    server.sql("INSERT INTO altered VALUES (5000000000, 'c'), (3, 'd')");
    let resume = |more: &str| Changes::resume(table(server, "altered", KEYED, more), &start, false).unwrap();
    refused(resume(ignore).next(1), "5000000000");
    let mut changes = resume(&format!("{ignore}, 'on_error' = 'skip'"));
    assert_eq!(changes.next(1).unwrap(), ["NULL | {id: 3, v: d}"]);
    server.sql("ALTER TABLE altered RENAME v TO w; INSERT INTO altered VALUES (4, 'e')");
    refused(changes.next(1), "no column \"v\"");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn partitions_are_one_table() {
    let server = server();
    server.sql(
        "CREATE TABLE parted (id int PRIMARY KEY, v text) PARTITION BY RANGE (id); CREATE TABLE high PARTITION OF parted DEFAULT; \
         CREATE TABLE low (v text, id int NOT NULL); ALTER TABLE parted ATTACH PARTITION low FOR VALUES FROM (0) TO (5000); \
         INSERT INTO parted SELECT generate_series(1, 20000), 'a'",
    );
    let mut changes = Changes::begin(table(server, "parted", KEYED, "")).unwrap();
    assert_eq!(changes.snapshot.len(), 20_000);
    server.sql("UPDATE parted SET id = 0 WHERE id = 9000");
    assert_eq!(changes.next(2).unwrap(), ["{id: 9000, v: NULL} | NULL", "NULL | {id: 0, v: a}"]);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn tables_that_cannot_be_followed_are_refused_and_left_as_they_are() {
    let server = server();
    server.sql(
        "CREATE TABLE bare (id int, v text, g int GENERATED ALWAYS AS (id + 1) STORED); INSERT INTO bare VALUES (1, 'a'); \
         CREATE VIEW seen AS SELECT * FROM bare; CREATE TABLE keyed (id int PRIMARY KEY, v text); \
         CREATE PUBLICATION partial FOR TABLE keyed WITH (publish = 'insert')",
    );
    for (name, columns, more, expected) in [
        ("bare", KEYED, "", "ALTER TABLE bare REPLICA IDENTITY FULL"),
        ("bare", "g INT", INSERTS, "is GENERATED"),
        ("bare", "v DATE", INSERTS, "is text in PostgreSQL, but is declared as DATE"),
        ("bare", "id INT", ", 'slot.name' = 'A b'", "lower-case letters"),
        ("seen", KEYED, "", "no changes of views"),
        ("keyed", "id INT", "", "declare PRIMARY KEY (id)"),
        ("keyed", KEYED, ", 'publication.name' = 'partial'", "leaves rows or kinds of changes out"),
    ] {
        refused(Changes::begin(table(server, name, columns, more)), expected);
    }
    server.sql("UPDATE bare SET v = 'b'");
    let jdbc = format!("'connector' = 'jdbc', 'url' = 'jdbc:{}', 'table-name' = 'seen'", server.url);
    assert_eq!(Changes::begin(source(KEYED, &jdbc)).unwrap().snapshot, ["1 | b"]);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_role_with_a_password_reads_in_flinks_names_and_over_tls() {
    let server = server();
    server.sql(
        "CREATE ROLE ann LOGIN PASSWORD 'pä ss' IN ROLE with_password; CREATE SCHEMA sales; \
         CREATE TABLE sales.t (id int PRIMARY KEY, v text); GRANT USAGE ON SCHEMA sales TO ann; GRANT SELECT ON sales.t TO ann",
    );
    let port = sql(&server.url, "SHOW port");
    let begin = |address: &str| {
        let options = "'connector' = 'postgres-cdc', 'schema-name' = 'sales', 'table-name' = 't', 'username' = 'ann', \
            'password' = 'pä ss', 'decoding.plugin.name' = 'pgoutput', 'debezium.publication.name' = 'Ann''s'";
        Changes::begin(source(KEYED, &format!("{options}, {address}")))
    };
    let flink = format!("'hostname' = '127.0.0.1', 'port' = '{port}', 'database-name' = 'postgres'");
    refused(begin(&flink), "REPLICATION");
    server.sql("ALTER ROLE ann REPLICATION");
    refused(begin(&flink), "let the table's owner run: CREATE PUBLICATION");
    server.sql("CREATE PUBLICATION \"Ann's\" FOR TABLE sales.t");
    let url = |query: &str| format!("'url' = 'postgres://localhost:{port}/postgres?{query}'");
    let verified =
        format!("sslmode=verify-full&channel_binding=require&sslrootcert={}", server.file("server.crt").display());
    for (id, address) in [flink, url("sslmode=disable"), url(&verified)].iter().enumerate() {
        let mut changes = begin(address).unwrap();
        server.sql(&format!("INSERT INTO sales.t VALUES ({id}, 'a')"));
        assert_eq!(changes.next(1).unwrap(), [format!("NULL | {{id: {id}, v: a}}")]);
    }
}
