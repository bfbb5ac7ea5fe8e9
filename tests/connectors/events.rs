//! Mirrors with `'scan.every-change'`, from PostgreSQL and MySQL into topics that kcat reads.

use crate::migrations::Database;
use crate::support::kafka::read_back;
use crate::support::sources::{Program, folder_with};
use highwater_broker::{Broker, Config};
use rand::distr::{Alphanumeric, SampleString};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;
use std::collections::BTreeMap;
use tempfile::TempDir;

/// A mirror of the tables whose names begin with `prefix`. They have the columns `id` and `n`.
struct Mirror<'a> {
    database: &'a Database<'a>,
    prefix: &'a str,
    broker: Broker,
    folder: TempDir,
}

impl<'a> Mirror<'a> {
    fn new(database: &'a Database<'a>, prefix: &'a str) -> Self {
        let broker = Broker::start(Config { listen: "127.0.0.1:0".into(), ..Config::default() }).unwrap();
        let mirror = Mirror { database, prefix, broker, folder: folder_with("") };
        mirror.define("", "debezium-json");
        mirror
    }

    fn define(&self, more: &str, format: &str) {
        let Mirror { database: Database { options, .. }, prefix, .. } = self;
        let text = format!(
            "SET 'pipeline.name' = '{prefix}'; SET 'checkpoint_store' = 'store'; SET 'checkpoint_interval' = '1 epochs'; SET 'tick' = '50 ms';
             CREATE MIRROR m FROM ({options}, 'table-name' = '{prefix}*', 'scan.every-change' = 'true' {more})
             INTO ('connector' = 'kafka', 'properties.bootstrap.servers' = '{}', 'topic' = '{{table}}', 'format' = '{format}',
                   'topic.create' = 'true', 'topic.partitions' = '2', 'sink.transaction.bytes' = '4000');",
            self.broker.address()
        );
        std::fs::write(self.folder.path().join("pipeline.sql"), text).unwrap();
    }

    /// Sends `statements` in one request.
    fn execute(&self, statements: &str) {
        (self.database.query)(statements);
    }

    /// The events of `table`, sorted by key. Those of one key are in the order of their partition.
    fn events(&self, table: &str) -> Vec<Value> {
        let mut records = read_back(&self.broker.address(), table);
        records.sort_by(|left, right| left.key.cmp(&right.key));
        records.iter().map(|record| serde_json::from_str(&record.value).unwrap()).collect()
    }

    /// Runs the mirror until `table` has `count` events, and returns all that it has after a stop.
    fn run_until(&self, flags: &str, table: &str, count: usize) -> Vec<Value> {
        let mut run = Program::run(self.folder.path(), flags, None);
        run.until(|run| run.log().contains("kafka: publishes") && self.events(table).len() >= count);
        run.stop();
        self.events(table)
    }
}

/// Each event as `id op before after`, with the values of `n`.
fn summaries(events: &[Value]) -> Vec<String> {
    let summary = |event: &Value| {
        let id = event["after"].get("id").unwrap_or(&event["before"]["id"]);
        format!("{id} {} {} {}", event["op"].as_str().unwrap(), event["before"]["n"], event["after"]["n"])
    };
    events.iter().map(summary).collect()
}

pub fn check_each_kind_of_change(database: &Database, connector: &str) {
    let mirror = Mirror::new(database, "audited");
    // too large and too random for PostgreSQL to log it with an update
    let note = Alphanumeric.sample_string(&mut StdRng::seed_from_u64(1), 9000);
    mirror.execute("CREATE TABLE audited (id int PRIMARY KEY, n int, note text)");
    mirror.execute(&format!("INSERT INTO audited VALUES (1, 10, '{note}'), (5, 50, ''), (6, 60, '')"));
    let mut seen = Vec::new();
    let mut expect = |flags: &str, expected: &[&str]| {
        let all = mirror.run_until(flags, "audited", seen.len() + expected.len());
        let new: Vec<Value> = all.iter().filter(|event| !seen.contains(*event)).cloned().collect();
        assert_eq!(summaries(&new), expected);
        assert_eq!(all.len(), seen.len() + new.len());
        seen = all;
        new
    };
    let read = expect("--workers 2", &["1 r null 10", "5 r null 50", "6 r null 60"]);
    assert_eq!(read[0]["source"]["snapshot"], "true");

    mirror.execute(
        "BEGIN; UPDATE audited SET n = 11 WHERE id = 1; UPDATE audited SET n = 10 WHERE id = 1; UPDATE audited SET id = 2 WHERE id = 1;
         INSERT INTO audited VALUES (3, 30, ''); UPDATE audited SET id = 1 WHERE id = 3; COMMIT",
    );
    let changed = expect(
        "--workers 3",
        &["1 u 10 11", "1 u 11 10", "1 d 10 null", "1 c null 30", "2 c null 10", "3 c null 30", "3 d 30 null"],
    );
    for row in [
        &changed[0]["before"],
        &changed[0]["after"],
        &changed[1]["before"],
        &changed[2]["before"],
        &changed[4]["after"],
    ] {
        assert!(row["note"] == note, "{}", row["note"]);
    }
    for event in &changed {
        let source = &event["source"];
        assert!(
            source["connector"] == connector && source["table"] == "audited" && source["snapshot"] == "false",
            "{source}"
        );
        // MySQL has whole seconds
        let possible = read[0]["ts_ms"].as_i64().unwrap() - 1000..event["ts_ms"].as_i64().unwrap();
        assert!(possible.contains(&source["ts_ms"].as_i64().unwrap()), "{source} {possible:?}");
    }

    mirror.execute("UPDATE audited SET n = 51 WHERE id = 5; DELETE FROM audited WHERE id = 2");
    mirror.define(", 'scan.snapshot.version' = '2'", "debezium-json");
    expect("--workers 2", &["2 d 10 null", "5 u 50 51"]);

    mirror.execute("ALTER TABLE audited ADD COLUMN stars int DEFAULT 4");
    let filled = expect("--workers 2", &["1 u 30 30", "5 u 51 51", "6 u 60 60"]);
    assert!(
        filled.iter().all(|event| event["after"]["stars"] == 4 && event["source"]["snapshot"] == "true"),
        "{filled:?}"
    );

    mirror.execute("TRUNCATE audited; INSERT INTO audited VALUES (5, 51, '', 4)");
    expect("--workers 2", &["1 d 30 null", "5 d 51 null", "5 c null 51", "6 d 60 null"]);

    for (more, format, reason) in
        [("", "json", "has no effect"), (", 'scan.keep' = 'keys'", "debezium-json", "just before its change")]
    {
        mirror.define(more, format);
        let mut check = Program::start(mirror.folder.path(), "check pipeline.sql", None);
        assert!(!check.wait().success() && check.log().contains("'scan.every-change'") && check.log().contains(reason));
    }
}

#[cfg(feature = "postgres")]
pub fn check_random_changes_through_kills(database: &Database) {
    let tables = ["killed_a", "killed_b", "killed_c"];
    let mirror = Mirror::new(database, "killed_");
    let mut random = StdRng::seed_from_u64(highwater_testkit::seed());
    let mut rows = BTreeMap::new();
    let mut expected: BTreeMap<(&str, u32), Vec<String>> = BTreeMap::new();
    for table in tables {
        mirror.execute(&format!("CREATE TABLE {table} (id int PRIMARY KEY, n int); INSERT INTO {table} VALUES (0, 0)"));
        rows.insert((table, 0), 0);
        expected.insert((table, 0), vec!["0 r null 0".to_owned()]);
    }
    mirror.run_until("--workers 2", tables[0], 1);
    let kills = [
        ("--workers 2", "publish.committed@2:kill"),
        ("--workers 2", "publish.flushed@3:kill"),
        ("--workers 3", "publish.committed@3:kill"),
        ("--workers 3 --set state_memory=0", "commit.manifest@1:kill"),
    ];
    for (flags, fail) in kills {
        let mut statements = Vec::new();
        for _ in 0..100 {
            let key @ (table, id) = (tables[random.random_range(0..3)], random.random_range(0..10));
            let n: u32 = random.random_range(0..3);
            let (statement, event) = match rows.insert(key, n) {
                None => (format!("INSERT INTO {table} VALUES ({id}, {n})"), format!("c null {n}")),
                Some(old) if random.random_bool(0.7) => {
                    (format!("UPDATE {table} SET n = {n} WHERE id = {id}"), format!("u {old} {n}"))
                }
                Some(old) => {
                    rows.remove(&key);
                    (format!("DELETE FROM {table} WHERE id = {id}"), format!("d {old} null"))
                }
            };
            statements.push(statement);
            expected.entry(key).or_default().push(format!("{id} {event}"));
        }
        mirror.execute(&statements.join("; "));
        Program::run(mirror.folder.path(), flags, Some(fail)).dies();
    }
    let of_table =
        |table| Vec::from_iter(expected.range((table, 0)..(table, 10)).flat_map(|(_, events)| events.clone()));
    let mut run = Program::run(mirror.folder.path(), "--workers 3 --set state_memory=0", None);
    run.until(|run| {
        run.log().contains("kafka: publishes")
            && tables.into_iter().all(|table| mirror.events(table).len() >= of_table(table).len())
    });
    run.stop();
    for table in tables {
        assert_eq!(summaries(&mirror.events(table)), of_table(table));
    }
    // all tables have shared one producer
    let markers = read_back(&mirror.broker.address(), "highwater.killed_.group.m.progress");
    assert!(tables.iter().all(|table| markers.iter().any(|marker| marker.key.contains(table))));
}

pub fn check_record_that_is_too_large(database: &Database) {
    let mirror = Mirror::new(database, "sized");
    let path = mirror.folder.path().join("pipeline.sql");
    let text = std::fs::read_to_string(&path).unwrap().replace("'50 ms'", "'300 ms'");
    std::fs::write(path, text.replace("'sink.transaction.bytes'", "'properties.message.max.bytes'")).unwrap();
    for table in ["sized_a", "sized_b"] {
        mirror.execute(&format!(
            "CREATE TABLE {table} (id int PRIMARY KEY, n int, note text); INSERT INTO {table} VALUES (1, 1, '')"
        ));
    }
    let mut run = Program::start(mirror.folder.path(), "run pipeline.sql --no-progress --log info --workers 2", None);
    run.until(|run| run.log().contains("kafka: publishes") && mirror.events("sized_a").len() == 1);
    mirror
        .execute("DELETE FROM sized_a; INSERT INTO sized_a VALUES (2, 2, repeat('x', 5000)); UPDATE sized_b SET n = 2");
    run.until(|run| run.log().lines().any(|line| line.contains("is set aside: ") && line.contains("too large")));
    run.until(|_| mirror.events("sized_b").len() == 2);
    assert_eq!(summaries(&mirror.events("sized_a")), ["1 r null 1"]);
    mirror.execute("UPDATE sized_a SET note = ''");
    run.until(|run| run.log().contains("no longer set aside") && mirror.events("sized_a").len() >= 3);
    assert_eq!(summaries(&mirror.events("sized_a")), ["1 r null 1", "1 d 1 null", "2 r null 2"]);
}
