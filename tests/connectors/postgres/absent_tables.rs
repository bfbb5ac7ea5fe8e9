//! The tables of a mirror go on while one of them takes a snapshot or cannot be read, and share their connections.

use super::backfill::with_database;
use super::changes::database;
use crate::support::postgres::{Server, sql};
use crate::support::sources::{Program, folder_with, refused, source, wait_for};
use highwater::connector::{Context, Polled, SplitStart};
use highwater::time::SystemClock;
use std::sync::Arc;

const TABLES: &str = "CREATE TABLE a (id int PRIMARY KEY, day date); CREATE TABLE b (LIKE a INCLUDING ALL); \
    INSERT INTO a VALUES (1), (2); INSERT INTO b VALUES (1); \
    CREATE SCHEMA copies; CREATE TABLE copies.a (LIKE a INCLUDING ALL); CREATE TABLE copies.b (LIKE a INCLUDING ALL)";

const SUPERVISED: &str = "run pipeline.sql --no-progress --log info --workers 2";

fn mirror(from: &str, into: &str, statements: &str) -> tempfile::TempDir {
    folder_with(&format!(
        "SET 'pipeline.name' = 'p'; SET 'checkpoint_store' = 'store'; SET 'checkpoint_interval' = '200 ms';
         CREATE MIRROR m FROM ('connector' = 'postgres', 'url' = '{from}?sslmode=disable', 'table-name' = 'public.*')
         INTO ('connector' = 'postgres', 'url' = '{into}?sslmode=disable', 'table-name' = 'copies.{{table}}'); {statements}"
    ))
}

/// Such a transaction would hold up the snapshots of other tests on a shared server.
fn server_with_prepared_transactions() -> Server {
    let mut server = Server::start();
    server.sql("ALTER SYSTEM SET max_prepared_transactions = 1");
    server.stop();
    server.restart();
    server
}

/// The keys in the copies of `a` and `b`.
fn copied(url: &str) -> String {
    sql(url, "SELECT concat(ARRAY(SELECT id FROM copies.a ORDER BY 1), ARRAY(SELECT id FROM copies.b ORDER BY 1))")
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_table_joins_a_mirror_at_a_commit() {
    let transfer = "WITH taken AS (UPDATE late_a SET x = x - 1) UPDATE late_b SET x = x + 1 WHERE id = $id";
    with_database("late_table", |database| database.check_late_table(transfer));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_table_with_an_unreadable_value_is_set_aside_and_its_views_wait() {
    let url = database("unreadable", TABLES);
    let views = "CREATE MATERIALIZED VIEW of_b AS SELECT sum(id) + 7000 AS n FROM m_from_public_b;
        CREATE MATERIALIZED VIEW of_both AS SELECT sum(id) + 8000 AS n FROM m_from_public_a JOIN m_from_public_b USING (id);";
    let folder = mirror(&url, &url, views);
    let mut run = Program::start(folder.path(), SUPERVISED, None);
    run.until(|_| copied(&url) == "{1,2}{1}");
    sql(
        &url,
        "BEGIN; DELETE FROM a WHERE id = 1; INSERT INTO a VALUES (3, 'infinity'); INSERT INTO b VALUES (3); COMMIT",
    );
    run.until(|run| copied(&url) == "{1,2}{1,3}" && run.log().contains("is set aside"));
    run.stop();

    let mut run = Program::run(folder.path(), "--ask", None);
    run.until(|run| run.log().contains("is set aside"));
    assert!(run.ask("SELECT 0 AS k, n FROM of_b;").contains("7004"));
    sql(&url, "UPDATE a SET day = NULL");
    assert!(run.ask("SELECT 0 AS k, n FROM of_both;").contains("8003"));
    sql(&url, "INSERT INTO a VALUES (4)");
    run.until(|_| copied(&url) == "{2,3,4}{1,3}");
}

#[test]
#[ignore = "slow, needs PostgreSQL"]
fn a_table_without_a_privilege_is_left_out_of_the_first_snapshot() {
    let url = database("unprivileged", TABLES);
    sql(
        &url,
        "CREATE ROLE half_reader LOGIN REPLICATION; ALTER TABLE a OWNER TO half_reader; ALTER TABLE b OWNER TO half_reader; \
         REVOKE SELECT ON a FROM half_reader",
    );
    sql(&url, &format!("GRANT CREATE ON DATABASE {} TO half_reader", sql(&url, "SELECT current_database()")));
    let folder = mirror(&url.replace("postgres@", "half_reader@"), &url, "");
    let mut run = Program::start(folder.path(), SUPERVISED, None);
    run.until(|run| copied(&url) == "{}{1}" && run.log().contains("is set aside"));
    let slots = "SELECT count(*) FROM pg_replication_slots WHERE database = current_database() AND NOT temporary";
    run.until(|_| sql(&url, slots) == "1");
    sql(&url, "GRANT SELECT ON a TO half_reader");
    run.until(|_| copied(&url) == "{1,2}{1}");
    run.stop();
}

#[test]
#[ignore = "slow, needs PostgreSQL"]
fn other_tables_go_on_while_a_snapshot_waits_for_a_transaction() {
    let server = server_with_prepared_transactions();
    let url = server.database("postgres");
    sql(&url, TABLES);
    let folder = mirror(&url, &url, "");
    let mut run = Program::start(folder.path(), SUPERVISED, None);
    run.until(|_| copied(&url) == "{1,2}{1}");
    server.sql("BEGIN; SELECT txid_current(); PREPARE TRANSACTION 'report'");
    sql(&url, "ALTER TABLE a ALTER id TYPE int USING id + 10");
    let waiting = "SELECT count(*) FROM pg_replication_slots WHERE temporary";
    run.until(|_| sql(&url, waiting) == "1");
    sql(&url, "INSERT INTO a VALUES (3); INSERT INTO b VALUES (2)");
    run.until(|_| copied(&url) == "{1,2}{1,2}");
    drop(run);

    let mut run = Program::start(folder.path(), SUPERVISED, None);
    sql(&url, "INSERT INTO b VALUES (3)");
    run.until(|_| copied(&url) == "{1,2}{1,2,3}" && sql(&url, waiting) == "1");
    server.sql("COMMIT PREPARED 'report'");
    run.until(|_| copied(&url) == "{3,11,12}{1,2,3}");
    run.stop();
}

#[test]
#[ignore = "slow, needs PostgreSQL"]
fn a_start_and_a_restart_open_fewer_connections_than_there_are_tables() {
    const COUNT: usize = 60;
    let more = String::from_iter((0..COUNT).map(|number| format!("; CREATE TABLE t{number} (id int PRIMARY KEY)")));
    let from = database("many_tables", &format!("{TABLES}{more}"));
    let into = database("many_copies", TABLES);
    let folder = mirror(&from, &into, "");
    for (id, expected) in [(2, "{1,2}{1,2}"), (3, "{1,2}{1,2,3}")] {
        sql(&from, &format!("INSERT INTO b VALUES ({id})"));
        let mut run = Program::run(folder.path(), "", None);
        run.until(|_| copied(&into) == expected);
        run.stop();
    }
    let sessions = sql(&from, "SELECT sessions FROM pg_stat_database WHERE datname = current_database()");
    assert!(sessions.parse::<usize>().unwrap() < COUNT, "{sessions}");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_scan_gives_way_to_a_migration() {
    // more rows than the split's queue takes
    let url = database(
        "giving_way",
        "CREATE TABLE t AS SELECT generate_series(1, 60000) AS id; ALTER TABLE t ADD PRIMARY KEY (id)",
    );
    let options = format!("'connector' = 'postgres', 'url' = '{url}', 'table-name' = 't', 'scan.on-gap' = 'snapshot'");
    let source = source("id INT, PRIMARY KEY (id) NOT ENFORCED", &options).unwrap();
    let context = Context { embedded_broker: None, clock: Arc::new(SystemClock::default()), workers: 1 };
    let starts = Vec::from_iter(source.splits(&context).unwrap().into_iter().map(SplitStart::whole));
    let mut splits = source.open(&starts, &context).unwrap();
    wait_for(|| matches!(splits[1].poll(1).unwrap(), Polled::Rows { .. }).then_some(()));
    sql(&url, "SET lock_timeout = '60 s'; ALTER TABLE t ADD v int");
    refused(wait_for(|| Some(splits[1].poll(60_000)).filter(Result::is_err)), "has given way");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn other_tables_go_on_while_a_copy_waits_to_be_written_again() {
    let server = server_with_prepared_transactions();
    let url = server.database("postgres");
    sql(&url, &format!("{TABLES}; INSERT INTO a VALUES (3); UPDATE a SET day = '2024-01-01'"));
    let folder = mirror(&url, &url, "");
    let mut run = Program::start(folder.path(), SUPERVISED, None);
    run.until(|_| copied(&url) == "{1,2,3}{1}");
    run.stop();
    server.sql("BEGIN; SELECT txid_current(); PREPARE TRANSACTION 'report'");
    // The kept rows have NULL under the new name, so a mere comparison would miss the update.
    sql(&url, "ALTER TABLE a RENAME day TO due; DELETE FROM a WHERE id = 1; UPDATE a SET due = NULL WHERE id = 2");
    let start_and_write = |id: u32| {
        let mut run = Program::start(folder.path(), SUPERVISED, None);
        sql(&url, &format!("UPDATE b SET id = {id}"));
        run.until(|_| copied(&url) == format!("{{1,2,3}}{{{id}}}"));
        assert_eq!(sql(&url, "SELECT count(due) FROM copies.a"), "3");
        run
    };
    start_and_write(2).stop();
    let mut run = start_and_write(3);
    server.sql("COMMIT PREPARED 'report'");
    run.until(|_| copied(&url) == "{2,3}{3}");
    assert_eq!(sql(&url, "TABLE copies.a ORDER BY id"), sql(&url, "TABLE a ORDER BY id"));
}

#[test]
#[ignore = "slow, needs PostgreSQL"]
fn a_locked_copy_stops_no_other_and_catches_up_later() {
    let server = server_with_prepared_transactions();
    let url = server.database("postgres");
    sql(&url, TABLES);
    let folder = mirror(&url, &url, "");
    let mut run = Program::run(folder.path(), "", None);
    run.until(|_| copied(&url) == "{1,2}{1}");
    sql(&url, "BEGIN; LOCK copies.a IN SHARE MODE; PREPARE TRANSACTION 'index'");
    sql(&url, "UPDATE a SET id = 3 WHERE id = 1; INSERT INTO b VALUES (2)");
    run.until(|run| run.log().contains("another session has locked") && copied(&url) == "{1,2}{1,2}");
    sql(&url, "COMMIT PREPARED 'index'");
    run.until(|_| copied(&url) == "{2,3}{1,2}");
}
