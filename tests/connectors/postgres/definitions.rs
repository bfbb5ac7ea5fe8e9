//! A table's definition is checked all along: a change of it is followed, or ends the pipeline by name.

use super::changes::database;
use super::writers::{KEYED, begin_as_released, table};
use crate::support::postgres::{Server, sql};
use crate::support::sources::{Changes, Program, folder_with, refused, wait_for};
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};

const PLAIN: &str = "CREATE TABLE t (id int PRIMARY KEY, v text)";
const NAMED: &str = ", 'publication.name' = 'p'";

/// Empties a database, whose slots would otherwise use those of the server up.
fn reset(url: &str) {
    let slots = "FROM pg_replication_slots WHERE database = current_database()";
    wait_for(|| (sql(url, &format!("SELECT count(*) {slots} AND active")) == "0").then_some(()));
    sql(url, &format!("SELECT pg_drop_replication_slot(slot_name) {slots}"));
    sql(url, "DROP PUBLICATION IF EXISTS p; DROP SCHEMA public CASCADE; CREATE SCHEMA public");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_table_whose_rows_would_be_lost_is_refused_but_an_older_pipeline_goes_on() {
    let url = database("flawed", "SELECT");
    for (tables, expected) in [
        (
            "CREATE TABLE t (id int PRIMARY KEY DEFERRABLE, v text); ALTER TABLE t REPLICA IDENTITY FULL",
            "key (id) is DEFERRABLE",
        ),
        ("CREATE TABLE t (id int, v text, PRIMARY KEY (id, v))", "only a part of the table's key (id, v)"),
        (&format!("{PLAIN}; CREATE TABLE child () INHERITS (t)"), "table child inherits from it"),
    ] {
        sql(&url, tables);
        refused(Changes::begin(table(&url, KEYED, "")), expected);
        let start = begin_as_released(&url, "highwater_flawed");
        sql(&url, "INSERT INTO t VALUES (1, 'a')");
        assert_eq!(
            Changes::resume(table(&url, KEYED, ""), &start, false).unwrap().next(1).unwrap(),
            ["NULL | {id: 1, v: a}"]
        );
        reset(&url);
    }
    sql(&url, "CREATE TABLE t (id int UNIQUE, v text, PRIMARY KEY (id, v)); CREATE PUBLICATION p FOR TABLE t (id)");
    refused(Changes::begin(table(&url, KEYED, NAMED)), "the column list of publication \"p\" lacks column \"v\"");
}

#[test]
#[ignore = "slow, needs PostgreSQL"]
fn a_change_that_the_log_lacks_ends_the_pipeline_until_it_is_accepted() {
    const ENUM: &str = "CREATE TYPE e AS ENUM ('1'); CREATE DOMAIN d AS e; CREATE TABLE t (id int PRIMARY KEY, v d)";
    const PARTED: &str = "CREATE TABLE t (id int PRIMARY KEY, v text) PARTITION BY LIST (id); \
        CREATE TABLE one PARTITION OF t FOR VALUES IN (7); CREATE TABLE rest PARTITION OF t FOR VALUES IN (1, 2, 3)";
    const ALTERED: &str = "publication \"p\" was altered or has lacked the table";
    let url = database("redefined", "SELECT");
    for (tables, harmless, harmful, expected) in [
        (
            PLAIN,
            "ALTER TABLE t ADD w int",
            "ALTER TABLE t DROP v, ADD v text",
            "another column has taken the name \"v\"",
        ),
        (
            ENUM,
            "ALTER TYPE e ADD VALUE '0'",
            "ALTER TYPE e RENAME VALUE '0' TO 'x'",
            "enum of column \"v\" was renamed",
        ),
        (PLAIN, "ALTER TABLE t ALTER id TYPE numeric(9, 0)", "CREATE TABLE child () INHERITS (t)", "child inherits"),
        (PLAIN, "ALTER TABLE t ALTER id TYPE float8", "ALTER TABLE t ALTER id TYPE int", "fewer digits"),
        (
            PLAIN,
            "VACUUM (FULL, FREEZE) pg_publication",
            "ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (id, v)",
            "only a part",
        ),
        (PARTED, "CREATE TABLE two PARTITION OF t FOR VALUES IN (8)", "DROP TABLE two", "a partition was dropped"),
        (
            PARTED,
            "VACUUM (FULL, FREEZE) pg_inherits",
            "ALTER TABLE t DETACH PARTITION one; INSERT INTO one VALUES (7); ALTER TABLE t ATTACH PARTITION one FOR VALUES IN (7)",
            "a partition was dropped",
        ),
        (
            PLAIN,
            "ALTER PUBLICATION p SET TABLE t",
            "ALTER PUBLICATION p DROP TABLE t; ALTER PUBLICATION p ADD TABLE t",
            ALTERED,
        ),
        (
            PLAIN,
            "ALTER PUBLICATION p OWNER TO pg_monitor",
            "ALTER PUBLICATION p SET (publish = 'insert'); ALTER PUBLICATION p SET (publish = 'insert, update, delete, truncate')",
            ALTERED,
        ),
        (PLAIN, "ANALYZE t", "DROP PUBLICATION p; CREATE PUBLICATION p FOR TABLE t", ALTERED),
    ] {
        let source = || table(&url, KEYED, NAMED);
        let insert = |id: i32| sql(&url, &format!("INSERT INTO t (id, v) VALUES ({id}, '1')"));
        sql(&url, tables);
        let mut changes = Changes::begin(source()).unwrap();
        sql(&url, harmless);
        insert(1);
        assert_eq!(changes.next(1).unwrap(), ["NULL | {id: 1, v: 1}"], "{harmless}");
        sql(&url, harmful);
        insert(2);
        // a new child and a dropped partition change no later row, which may therefore come first
        refused(changes.next(2), expected);
        let start = changes.checkpoint();
        refused(Changes::resume(source(), &start, false).unwrap().next(1), expected);
        let mut changes = Changes::resume(source(), &start, true).unwrap();
        insert(3);
        while changes.next(1).unwrap() != ["NULL | {id: 3, v: 1}"] {}
        drop(changes);
        reset(&url);
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn old_rows_of_a_partition_without_full_identity_are_not_taken_for_whole_ones() {
    let url = database(
        "partly_logged",
        "CREATE TABLE t (id int PRIMARY KEY, v text) PARTITION BY LIST (id); CREATE TABLE one PARTITION OF t FOR VALUES IN (1); \
         ALTER TABLE t REPLICA IDENTITY FULL; ALTER TABLE one REPLICA IDENTITY FULL",
    );
    let mut changes = Changes::begin(table(&url, "id INT, v STRING", "")).unwrap();
    sql(
        &url,
        "CREATE TABLE two PARTITION OF t DEFAULT; INSERT INTO t VALUES (1, 'a'), (2, 'b'); DELETE FROM t WHERE id = 1",
    );
    assert_eq!(changes.next(3).unwrap()[2], "{id: 1, v: a} | NULL");
    sql(&url, "DELETE FROM t");
    refused(changes.next(1), "ALTER TABLE two REPLICA IDENTITY FULL");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn changes_from_before_a_column_was_added_or_renamed_are_read() {
    let url = database("migrated", PLAIN);
    let start = Changes::begin(table(&url, KEYED, "")).unwrap().checkpoint();
    sql(&url, "INSERT INTO t VALUES (1, 'a')");
    sql(&url, "ALTER TABLE t RENAME v TO w; ALTER TABLE t ADD n int, ADD d date NOT NULL DEFAULT '2026-01-02'");
    sql(&url, "INSERT INTO t VALUES (2, 'b', 7, '2000-01-01')");
    let source = table(&url, "id INT, w STRING, n INT, d DATE, PRIMARY KEY (id) NOT ENFORCED", "");
    assert_eq!(
        Changes::resume(source, &start, false).unwrap().next(2).unwrap(),
        ["NULL | {id: 1, w: a, n: NULL, d: 2026-01-02}", "NULL | {id: 2, w: b, n: 7, d: 2000-01-01}"]
    );
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_copy_from_the_latest_offset_loses_the_older_rows_that_are_deleted() {
    let url = database(
        "latest",
        "CREATE TABLE t (id int PRIMARY KEY, v text NOT NULL); INSERT INTO t VALUES (1, 'a'), (2, 'b'), (3, 'c'); \
         CREATE TABLE copy (LIKE t INCLUDING ALL); INSERT INTO copy TABLE t",
    );
    let options = format!("'connector' = 'postgres', 'url' = '{url}', 'table-name'");
    let folder = folder_with(&format!(
        "CREATE TABLE t ({KEYED}) WITH ({options} = 't', 'scan.startup.mode' = 'latest-offset');
         CREATE TABLE copy ({KEYED}) WITH ({options} = 'copy'); INSERT INTO copy SELECT id, upper(v) FROM t;"
    ));
    let mut run = Program::run(folder.path(), "--workers 2 --set checkpoint_store=store", None);
    let streams = "SELECT count(*) FROM pg_stat_replication r JOIN pg_stat_activity a USING (pid) \
        WHERE datname = current_database() AND r.state = 'streaming'";
    run.until(|_| sql(&url, streams) == "1");
    sql(&url, "UPDATE t SET v = 'z' WHERE id < 3; DELETE FROM t WHERE id > 1");
    run.until(|_| sql(&url, "TABLE copy") == "1|Z");
}

#[test]
#[ignore = "needs PostgreSQL 18"]
fn a_lock_on_another_table_of_the_publication_holds_no_changes_up() {
    let url = database(
        "locked",
        &format!("{PLAIN}; CREATE TABLE other (id int PRIMARY KEY); CREATE PUBLICATION p FOR TABLE t, other"),
    );
    let mut changes = Changes::begin(table(&url, KEYED, NAMED)).unwrap();
    let mut locker =
        Command::new("psql").args([&url, "-XqAt"]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    // an exclusive lock makes the transaction one that has written, and the slots of other tests wait for it
    writeln!(locker.stdin.as_ref().unwrap(), "BEGIN; LOCK other; SELECT 1;").unwrap();
    BufReader::new(locker.stdout.take().unwrap()).read_line(&mut String::new()).unwrap();
    sql(&url, "INSERT INTO t VALUES (1, 'a')");
    let found = changes.next(1);
    locker.wait().unwrap();
    assert_eq!(found.unwrap(), ["NULL | {id: 1, v: a}"]);
}

#[test]
#[ignore = "needs PostgreSQL 18"]
fn a_promoted_standby_has_the_slot_and_changes_that_it_lacks_are_noticed() {
    let primary = Server::start();
    primary.sql("ALTER SYSTEM SET autovacuum = off");
    primary.sql(&format!("SELECT pg_reload_conf(); {PLAIN}; CREATE PUBLICATION p FOR TABLE t"));
    let standby = primary.start_standby();
    let mut changes = Changes::begin(table(&primary.url, KEYED, NAMED)).unwrap();
    // a standby copies no slot that is behind its own transactions, so nothing is written before
    let end = primary.sql("SELECT pg_current_wal_flush_lsn()");
    wait_for(|| (standby.sql(&format!("SELECT pg_last_wal_replay_lsn() >= '{end}'")) == "t").then_some(()));
    standby.sql("SELECT pg_sync_replication_slots()");
    primary.sql("INSERT INTO t VALUES (1, 'a')");
    changes.next(1).unwrap();
    let start = changes.checkpoint();
    primary.sql("INSERT INTO t VALUES (2, 'b')");
    wait_for(|| (standby.sql("SELECT count(*) FROM t") == "2").then_some(()));
    standby.sql("SELECT pg_promote()");
    standby.sql("INSERT INTO t VALUES (3, 'c'); CREATE TABLE filler AS SELECT generate_series(1, 50000)");
    let resume = |start, accept_gap| Changes::resume(table(&standby.url, KEYED, NAMED), start, accept_gap).unwrap();
    assert_eq!(resume(&start, false).next(2).unwrap(), ["NULL | {id: 2, v: b}", "NULL | {id: 3, v: c}"]);

    let mut changes = Changes::resume(table(&primary.url, KEYED, NAMED), &start, false).unwrap();
    primary.sql("INSERT INTO t VALUES (4, 'lost')");
    changes.next(2).unwrap();
    let ahead = changes.checkpoint();
    refused(resume(&ahead, false).next(1), "the server was promoted");
    assert_eq!(resume(&ahead, true).next(1).unwrap(), ["NULL | {id: 3, v: c}"]);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_former_primary_and_a_two_phase_slot_are_refused() {
    let url = database("former", &format!("{PLAIN}; CREATE PUBLICATION p FOR TABLE t"));
    let options = format!("{NAMED}, 'scan.on-gap' = 'snapshot'");
    let mut changes = Changes::begin(table(&url, KEYED, &options)).unwrap();
    sql(&url, "INSERT INTO t VALUES (1, 'a')");
    changes.next(1).unwrap();
    let mut start = changes.checkpoint();
    // as if these changes had been read from a promoted standby
    start.name = start.name.replace("\"timeline\":1", "\"timeline\":2");
    refused(Changes::resume(table(&url, KEYED, &options), &start, false), "it may be a former primary");

    sql(&url, "SELECT pg_create_logical_replication_slot('prepared', 'pgoutput', false, true)");
    let options = format!("{NAMED}, 'scan.startup.mode' = 'committed-offset', 'slot.name' = 'prepared'");
    refused(Changes::begin(table(&url, KEYED, &options)), "two_phase");
    reset(&url);
}
