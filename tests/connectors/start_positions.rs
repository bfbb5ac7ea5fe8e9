//! Tables that start at the latest position keep it through a crash before their first checkpoint.

use crate::support::kafka::{create_topic, produce_texts};
use crate::support::sources::{Program, folder_with};
use highwater_broker::{Broker, Config};
use std::path::Path;

const SETTINGS: &str = "SET 'checkpoint_store' = 'store'; SET 'checkpoint_interval' = '100 ms';";

/// Statements that print each `id` of table `name` as `<name id>`.
fn printing(name: &str, options: &str) -> String {
    format!(
        "CREATE TABLE {name} (id BIGINT) WITH ({options});
         CREATE TABLE {name}_out (line STRING) WITH ('connector' = 'print');
         INSERT INTO {name}_out SELECT concat('<{name} ', id, '>') FROM {name};"
    )
}

fn define(folder: &Path, statements: &str) {
    std::fs::write(folder.join("pipeline.sql"), format!("{SETTINGS} {statements}")).unwrap();
}

fn crash_before_checkpoint(folder: &Path) {
    Program::run(folder, "--workers 1", Some("commit.begin@1:kill")).dies();
}

/// Runs the pipeline until it has printed `wanted`, and checks that it has not printed the `earlier` row.
fn expect_row(folder: &Path, wanted: &str, earlier: &str) {
    let mut run = Program::run(folder, "--workers 1", None);
    run.until(|run| run.log().contains(wanted));
    assert!(!run.log().contains(earlier));
    run.stop();
}

/// Checks a table with `options` in a new pipeline, and a second one that is added later. `insert` adds a row with an id to their input.
pub fn check_start_survives_crash(options: &str, insert: impl Fn(i64)) {
    let folder = folder_with("");
    let mut statements = String::new();
    insert(0);
    for (name, id) in [("original", 1), ("added", 2)] {
        statements += &printing(name, options);
        define(folder.path(), &statements);
        crash_before_checkpoint(folder.path());
        insert(id);
        expect_row(folder.path(), &format!("<{name} {id}>"), &format!("<{name} {}>", id - 1));
    }
}

/// The options of a new topic that is read in startup `mode`, and a function that adds a row to it.
fn topic(mode: &str) -> (String, impl Fn(i64)) {
    let broker = Broker::start(Config { listen: "127.0.0.1:0".into(), ..Config::default() }).unwrap();
    let topic = create_topic(&broker.address(), "start", 1);
    let options = format!(
        "'connector' = 'kafka', 'topic' = '{topic}', 'properties.bootstrap.servers' = '{}', 'format' = 'csv', 'scan.startup.mode' = {mode}",
        broker.address()
    );
    (options, move |id: i64| produce_texts(&broker.address(), &topic, 0, &[&id.to_string()]))
}

#[test]
fn kafka_keeps_its_start_through_an_early_crash() {
    for mode in [
        "'latest-offset'",
        "'group-offsets', 'properties.group.id' = 'g', 'scan.startup.fallback' = 'latest-offset'",
        "'timestamp', 'scan.startup.timestamp-millis' = '9000000000000'",
    ] {
        let (options, insert) = topic(mode);
        check_start_survives_crash(&options, insert);
    }
}

#[test]
fn another_startup_mode_chooses_a_new_start() {
    let (options, insert) = topic("'latest-offset'");
    let folder = folder_with("");
    insert(1);
    define(folder.path(), &printing("t", &options));
    crash_before_checkpoint(folder.path());
    let since_1970 = options.replace("'latest-offset'", "'timestamp', 'scan.startup.timestamp-millis' = '1'");
    define(folder.path(), &printing("t", &since_1970));
    Program::run(folder.path(), "--workers 1", None).until(|run| run.log().contains("<t 1>"));
}

#[cfg(feature = "postgres")]
mod postgres {
    use super::*;
    use crate::support::postgres::{Server, sql, unique};

    /// The address of a new database with table `t`, and the options that read its new rows.
    fn database() -> (String, String) {
        let name = unique("start");
        Server::shared().sql(&format!("CREATE DATABASE {name}"));
        let url = Server::shared().database(&name);
        sql(&url, "CREATE TABLE t (id bigint PRIMARY KEY)");
        let options = format!(
            "'connector' = 'postgres', 'url' = '{url}', 'table-name' = 't', 'scan.changes' = 'inserts', 'scan.startup.mode' = 'latest-offset'"
        );
        (url, options)
    }

    #[test]
    #[ignore = "needs PostgreSQL"]
    fn latest_offset_survives_an_early_crash() {
        let (url, options) = database();
        check_start_survives_crash(&options, |id| drop(sql(&url, &format!("INSERT INTO t VALUES ({id})"))));
    }

    #[test]
    #[ignore = "needs PostgreSQL"]
    fn a_slot_that_is_dropped_before_the_first_checkpoint_is_a_gap() {
        let (url, options) = database();
        let folder = folder_with("");
        define(folder.path(), &printing("t", &options));
        crash_before_checkpoint(folder.path());
        let slots = "FROM pg_replication_slots WHERE database = current_database()";
        crate::runs::eventually("the slot is free", || sql(&url, &format!("SELECT active {slots}")) == "f");
        sql(&url, &format!("SELECT pg_drop_replication_slot(slot_name) {slots}; INSERT INTO t VALUES (1)"));
        let mut refused = Program::run(folder.path(), "--workers 1", None);
        assert!(!refused.wait().success() && refused.log().contains("--accept-gap"));
        Program::run(folder.path(), "--workers 1 --accept-gap", Some("commit.recorded@1:kill")).dies();
        sql(&url, "INSERT INTO t VALUES (2)");
        expect_row(folder.path(), "<t 2>", "<t 1>");
    }
}
