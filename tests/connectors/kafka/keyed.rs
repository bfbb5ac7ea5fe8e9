//! Whole pipelines over keyed topics: metadata in keys, keys that change their topic, and the replay of dead letters.

use super::*;
use crate::support::kafka::create_topic_named;
use crate::support::pipeline::{Shape, plan, run_with, sorted};
use crate::support::sources::{Program, folder_with, refused};
use crate::support::web::Web;
use highwater::connector::builtin::Builtin;
use highwater::connector::memory::MemorySink;
use highwater::sql::{self, Text};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::BaseRecord;

const UPSERTS: &str = "'format' = 'json', 'scan.changelog' = 'upsert'";

/// A development broker with the topics `a`, `b` and `dead`.
struct Topics(Broker);

impl Topics {
    fn new() -> Self {
        let broker = development_broker();
        ["a", "b", "dead"].iter().for_each(|topic| create_topic_named(&broker.address(), topic, 2));
        Topics(broker)
    }

    /// Declares a table that ends where `topics` end now.
    fn declare(&self, name: &str, columns: &str, topics: &str, options: &str) -> String {
        format!(
            "CREATE TABLE {name} ({columns}) WITH ('connector' = 'kafka', '{BOOTSTRAP}' = '{}', 'topic' = '{topics}',
             'scan.bounded.mode' = 'latest-offset', {options});",
            self.0.address()
        )
    }

    /// Sends keys and values, each with the header `trace`. An empty value is a tombstone.
    fn send(&self, topic: &str, partition: i32, records: &[(&str, &str)]) {
        let client = producer(&self.0.address(), &[]);
        for (key, value) in records {
            let headers = OwnedHeaders::new().insert(Header { key: "trace", value: Some(&format!("of {key}")) });
            let mut record = BaseRecord::<str, str>::to(topic).partition(partition).key(*key).headers(headers);
            record.payload = Some(*value).filter(|value| !value.is_empty());
            client.send(record.timestamp(1_700_000_000_000)).map_err(|(error, _)| error).unwrap();
        }
        client.flush(PATIENCE).unwrap();
    }

    /// The rows that are left in the topics `a` and `b`.
    fn content(&self) -> Vec<String> {
        let columns = "topic STRING METADATA, id BIGINT, n BIGINT, PRIMARY KEY (topic, id) NOT ENFORCED";
        query(&self.declare("t", columns, "a;b", UPSERTS), "SELECT topic, id, n FROM t EMIT FINAL")
    }

    /// The number of tombstones in the topics `a` and `b`.
    fn tombstones(&self) -> usize {
        query(&self.declare("t", "v STRING", "a;b", "'format' = 'raw'"), "SELECT v FROM t WHERE v IS NULL").len()
    }
}

fn query(tables: &str, select: &str) -> Vec<String> {
    let sink = MemorySink::new();
    let connectors = Builtin::default().with_sink("out", Arc::new(sink.clone()));
    let text = format!("{tables} CREATE TABLE out WITH ('connector' = 'memory') AS {select};");
    run_with(&text, &connectors, Shape::Threads(2)).1.unwrap();
    sorted(&sink).iter().map(|row| row.replace('"', "")).collect()
}

fn execute(text: &str) {
    run_with(text, &Builtin::default(), Shape::Threads(2)).1.unwrap();
}

#[test]
fn metadata_tells_the_rows_of_an_upsert_table_apart() {
    let topics = Topics::new();
    topics.send("a", 0, &[("7", r#"{"id":7,"n":1}"#), ("8", r#"{"id":8,"n":2}"#), ("7", r#"{"id":7,"n":3}"#)]);
    topics.send("a", 1, &[("9", r#"{"id":9,"n":4}"#), ("9", "")]);
    topics.send("b", 1, &[("7", r#"{"id":7,"n":5}"#), ("8", r#"{"id":8,"n":6}"#), ("8", "")]);
    for key in ["topic, id", "id, part", "topic, part, id", "topic, bytes"] {
        let columns = format!(
            "topic STRING METADATA, id BIGINT, part INT METADATA FROM 'partition', n BIGINT, bytes BYTES METADATA FROM 'key',
             PRIMARY KEY ({key}) NOT ENFORCED"
        );
        let table = topics.declare("t", &columns, "a;b", UPSERTS);
        assert_eq!(query(&table, "SELECT n FROM t EMIT FINAL"), ["2", "3", "5"], "{key}");
    }
}

#[test]
fn metadata_tells_the_rows_of_a_changelog_apart() {
    let topics = Topics::new();
    for (topic, table) in [("a", "east"), ("b", "west")] {
        let change = |change: &str| format!(r#"{{{change},"source":{{"table":"{table}"}}}}"#);
        let first = change(r#""op":"c","after":{"id":1,"n":1}"#);
        let second = change(r#""op":"c","after":{"id":2,"n":2}"#);
        let last = if topic == "a" { r#""op":"u","after":{"id":1,"n":3}"# } else { r#""op":"d","before":{"id":2}"# };
        topics.send(topic, 0, &[("1", &first), ("2", &second), ("2", &change(last)), ("2", "")]);
    }
    for metadata in ["topic", "value.source.table"] {
        let columns = format!(
            "shard STRING METADATA FROM '{metadata}', id BIGINT, n BIGINT, PRIMARY KEY (shard, id) NOT ENFORCED"
        );
        let table = topics.declare("t", &columns, "a;b", "'format' = 'debezium-json'");
        assert_eq!(query(&table, "SELECT id, n FROM t EMIT FINAL"), ["1 1", "1 3", "2 2"], "{metadata}");
    }
}

#[test]
fn keys_that_cannot_identify_a_row_are_refused() {
    let topics = Topics::new();
    let planned = |key: &str, options: &str, statement: &str| {
        let columns = format!(
            "id BIGINT, topic STRING METADATA, pos BIGINT METADATA FROM 'offset' VIRTUAL, PRIMARY KEY ({key}) NOT ENFORCED"
        );
        let text = topics.declare("t", &columns, "a;b", options) + statement;
        sql::plan(Text { name: "test", sql: &text }, &[], &Builtin::default())
    };
    let (json, debezium, read) = ("'format' = 'json'", "'format' = 'debezium-json'", "SELECT id FROM t");
    planned("topic, pos", json, read).unwrap();
    refused(planned("id, pos", UPSERTS, read), "column \"pos\" of the PRIMARY KEY is metadata 'offset'");
    refused(planned("id, pos", debezium, read), "column \"pos\" of the PRIMARY KEY is metadata 'offset'");
    refused(planned("topic", debezium, read), "the PRIMARY KEY has only metadata");
    refused(planned("topic", json, "INSERT INTO t VALUES (1, 'a')"), "no column for the key of a record");
}

/// A pipeline that reads `n` and `id` from the file `path`, one row in each epoch, and writes `select` to the topics `a` and `b`.
fn routing(topics: &Topics, path: &str, key: &str, select: &str) -> String {
    let columns = format!("id BIGINT, n BIGINT, topic STRING METADATA, PRIMARY KEY ({key}) NOT ENFORCED");
    format!(
        "SET 'tick' = '1 rows'; CREATE TABLE s (id BIGINT, n BIGINT) WITH ('connector' = 'file', 'path' = '{path}', 'format' = 'csv');
         CREATE VIEW sums AS SELECT id, sum(n) AS n FROM s GROUP BY id; {} INSERT INTO o {select};",
        topics.declare("o", &columns, "a;b", "'format' = 'json'")
    )
}

const BY_SIZE: &str = "SELECT id, n, CASE WHEN n < 10 THEN 'a' ELSE 'b' END FROM sums";

#[test]
fn an_update_deletes_its_key_from_the_former_topic() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("in.csv");
    // Key 1 stays, 2 moves, 3 moves and returns, and 4 moves and then exceeds 99.
    std::fs::write(&path, "1,1\n2,1\n3,1\n4,1\n1,1\n2,10\n3,10\n4,10\n3,-8\n4,100\n").unwrap();
    let filtered = format!("{BY_SIZE} WHERE n < 100");
    for key in ["id", "topic, id"] {
        for (select, last, tombstones) in [(BY_SIZE, Some("b 4 111"), 4), (filtered.as_str(), None, 5)] {
            let topics = Topics::new();
            execute(&routing(&topics, path.to_str().unwrap(), key, select));
            assert_eq!(
                topics.content(),
                Vec::from_iter(["a 1 2", "a 3 3", "b 2 11"].into_iter().chain(last)),
                "{key}: {select}"
            );
            assert_eq!(topics.tombstones(), tombstones, "{key}: {select}");
        }
    }
}

#[test]
fn only_a_topic_that_can_change_needs_a_step_or_is_refused() {
    let topics = Topics::new();
    let has_step = |select: &str| {
        let plan = plan(&routing(&topics, "in.csv", "id", select), &Builtin::default());
        plan.steps.iter().any(|step| step.name == "changes for o")
    };
    let by_key = BY_SIZE.replace("n < 10", "id < 10");
    assert_eq!([BY_SIZE, &by_key, &by_key.replace("sums", "s")].map(has_step), [true, false, false]);

    let appended = routing(&topics, "in.csv", "id", &BY_SIZE.replace("sums", "s"));
    let planned = |sql: &str| sql::plan(Text { name: "test.sql", sql }, &[], &Builtin::default());
    refused(planned(&appended), "would stay in the former one");
    let with_key_fields =
        appended.replace(", PRIMARY KEY (id) NOT ENFORCED", "").replace("'json'", "'json', 'key.fields' = 'id'");
    planned(&with_key_fields).unwrap();
}

#[test]
fn an_edit_moves_keys_to_their_new_topics() {
    let topics = Topics::new();
    let folder = folder_with("");
    std::fs::write(folder.path().join("in.csv"), "1,1\n2,7\n3,5\n3,20\n").unwrap();
    for (limit, size, expected) in [
        (99, "n < 10", ["a 1 1", "a 2 7", "b 3 25"]),
        (20, "n < 10", ["a 1 1", "a 2 7", "a 3 5"]),
        (20, "n < 6", ["a 1 1", "a 3 5", "b 2 7"]),
    ] {
        let text = routing(&topics, "in.csv", "id", &BY_SIZE.replace("n < 10", size))
            .replace("GROUP BY", &format!("WHERE n < {limit} GROUP BY"))
            .replace("'tick' = '1 rows'", "'checkpoint_store' = 'store'; SET 'checkpoint_interval' = '100 ms'")
            .replace("'csv'", "'csv', 'scan.follow' = 'true'");
        std::fs::write(folder.path().join("pipeline.sql"), text).unwrap();
        let mut run = Program::run(folder.path(), "--workers 2", None);
        run.until(|_| topics.content() == expected);
        run.stop();
    }
}

#[test]
fn dead_letters_are_replayed_as_upserts() {
    let topics = Topics::new();
    // The second record cannot be decoded, and a computed column fails for the third.
    topics.send("a", 0, &[("1", r#"{"n":1}"#), ("2", r#"{"n":2.5}"#), ("3", r#"{"n":0}"#)]);
    let source = |topic: &str, columns: &str, options: &str| {
        let columns = format!("id BIGINT, {columns}, PRIMARY KEY (id) NOT ENFORCED");
        topics.declare("t", &columns, topic, &format!("{UPSERTS}, 'value.fields-include' = 'EXCEPT_KEY'{options}"))
    };
    let records = |name: &str, topic: &str| {
        let columns = "record BYTES, id BYTES METADATA FROM 'key', headers MAP<STRING, BYTES> METADATA,
                       made TIMESTAMP_LTZ(3) METADATA FROM 'timestamp'";
        topics.declare(name, columns, topic, "'format' = 'raw'")
    };
    let strict = source("a", "n BIGINT, part AS 6 / n", ", 'on_error' = 'dead_letter(dead)'");
    assert_eq!(query(&(records("dead", "dead") + &strict), "SELECT id, part FROM t EMIT FINAL"), ["1 6"]);

    execute(&format!("{} {} INSERT INTO b SELECT * FROM dead;", records("dead", "dead"), records("b", "b")));
    let lenient = source(
        "b",
        "n DOUBLE, headers MAP<STRING, BYTES> METADATA, made TIMESTAMP_LTZ(3) METADATA FROM 'timestamp'",
        "",
    );
    assert_eq!(
        query(&lenient, "SELECT id, n, CAST(headers['trace'] AS STRING) AS trace, made FROM t EMIT FINAL"),
        ["2 2.5 of 2 1700000000000000", "3 0.0 of 3 1700000000000000"]
    );
}

#[test]
fn the_dead_letter_of_an_incomplete_update_has_its_key() {
    let topics = Topics::new();
    topics.send("a", 0, &[("k1", r#"{"op":"u","after":{"id":1,"note":"__debezium_unavailable_value"}}"#)]);
    let options = "'format' = 'debezium-json', 'on_error' = 'dead_letter(dead)'";
    let tables = topics.declare("dead", "key STRING", "dead", "'format' = 'raw'")
        + &topics.declare("t", "id BIGINT, note STRING, PRIMARY KEY (id) NOT ENFORCED", "a", options);
    assert_eq!(query(&tables, "SELECT note FROM t EMIT FINAL").len(), 0);
    assert_eq!(query(&topics.declare("t", "v STRING", "dead", "'format' = 'raw'"), "SELECT v FROM t"), ["k1"]);
}

#[test]
fn a_dead_letter_has_its_schema_id_only_once() {
    let topics = Topics::new();
    let columns = "record STRING, headers MAP<STRING, BYTES> METADATA";
    let raw = |name: &str| topics.declare(name, columns, name, "'format' = 'raw'");
    let headers = "MAP['trace', X'01', '__value_schema_id', X'0000000007']";
    execute(&format!("{} INSERT INTO a SELECT '{{', {headers};", raw("a")));

    let registry = Web::start(|_| (200, r#"{"schemaType": "JSON", "schema": "{}"}"#.into()));
    let options =
        format!("'format' = 'json', 'schema.registry.url' = '{}', 'on_error' = 'dead_letter(dead)'", registry.address);
    assert_eq!(query(&(raw("dead") + &topics.declare("t", "n BIGINT", "a", &options)), "SELECT n FROM t").len(), 0);
    let select = "SELECT CAST(octet_length(record) AS BIGINT) AS size, array_to_string(map_keys(headers), ',') AS names FROM dead";
    assert_eq!(query(&raw("dead"), select), ["6 trace"]);
}
