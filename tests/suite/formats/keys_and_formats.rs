//! The forms that other programs give to records: keys, Debezium's metadata, and Flink's CSV, JSON and partitions.

use crate::support::kafka;
use crate::support::pipeline::{Shape, run_with, sorted};
use highwater::connector::builtin::Builtin;
use highwater::connector::memory::MemorySink;
use highwater_broker::{Broker, Config};
use rdkafka::producer::{BaseRecord, Producer};
use std::fs;
use std::sync::Arc;
use std::time::Duration;

/// A key and a value; an empty value is a tombstone.
type Record<'a> = (&'a [u8], &'a str);

fn broker() -> Broker {
    Broker::start(Config { listen: "127.0.0.1:0".into(), ..Config::default() }).unwrap()
}

/// Makes a topic of `records`, and returns the options that read it to its end.
fn topic(broker: &Broker, records: &[Record]) -> String {
    let address = broker.address();
    let topic = kafka::create_topic(&address, "records", 1);
    let producer = kafka::producer(&address, &[]);
    for (key, value) in records {
        let mut record = BaseRecord::<[u8], str>::to(&topic).key(key).partition(0);
        record.payload = Some(*value).filter(|value| !value.is_empty());
        producer.send(record).map_err(|(error, _)| error).unwrap();
    }
    producer.flush(Duration::from_secs(20)).unwrap();
    format!(
        "'connector' = 'kafka', 'topic' = '{topic}', 'properties.bootstrap.servers' = '{address}', 'scan.bounded.mode' = 'latest-offset'"
    )
}

/// Runs `text`. Returns the rows of its table `out`, or its error.
fn run(text: &str) -> String {
    let sink = MemorySink::new();
    let (_, result) = run_with(text, &Builtin::default().with_sink("out", Arc::new(sink.clone())), Shape::Threads(1));
    result.map_or_else(|error| error.to_string(), |()| sorted(&sink).join(", "))
}

/// The values of `value` in the final rows of a table with `columns` and `options`.
fn read(columns: &str, options: &str, value: &str) -> String {
    run(&format!(
        "SET 'dialect' = 'flink'; CREATE TABLE t ({columns}) WITH ({options}); CREATE TABLE out (v STRING) WITH ('connector' = 'memory');
         INSERT INTO out SELECT CAST({value} AS STRING) FROM t EMIT FINAL;"
    ))
    .replace('"', "")
}

#[test]
fn a_tombstone_finds_its_row_or_the_mismatch_is_named() {
    const TEXT: &str = "id STRING, n INT, PRIMARY KEY (id) NOT ENFORCED";
    const NUMBER: &str = "id INT, n INT, PRIMARY KEY (id) NOT ENFORCED";
    const BOTH: &str = "id INT, n INT, PRIMARY KEY (id, n) NOT ENFORCED";
    let disagree = |how: &str| {
        format!(
            "offset 2: a tombstone cannot find its row, because keys and values disagree: the key of the row with {how}"
        )
    };
    let found = || "20".to_owned();
    // the keys of the rows with id 1 and 2; the first is deleted
    let cases: [(&str, &str, [&[u8]; 2], String); 15] = [
        (TEXT, "", [b"1", b"2"], found()),
        (TEXT, "", [br#"{"id":"1"}"#, br#"{"id":"2"}"#], found()),
        (TEXT, "", [br#"{"schema":{},"payload":{"id":"1"}}"#, br#"{"schema":{},"payload":{"id":"2"}}"#], found()),
        (TEXT, ", 'key.format' = 'json'", [br#""1""#, br#""2""#], found()),
        (NUMBER, "", [b"1", b"2"], found()),
        (NUMBER, "", [br#"{"schema":{},"payload":1}"#, br#"{"schema":{},"payload":2}"#], found()),
        (NUMBER, ", 'key.format' = 'raw'", [b"\0\0\0\x01", b"\0\0\0\x02"], found()),
        (
            NUMBER,
            ", 'key.format' = 'raw', 'key.raw.endianness' = 'little-endian'",
            [b"\x01\0\0\0", b"\x02\0\0\0"],
            found(),
        ),
        (BOTH, "", [br#"{"n":10,"id":1}"#, br#"{"n":20,"id":2}"#], found()),
        (BOTH, ", 'key.format' = 'csv', 'key.fields' = 'n;id'", [b"10,1", b"20,2"], found()),
        (
            BOTH,
            ", 'key.format' = 'csv'",
            [b"10,1", b"20,2"],
            disagree("id = '1', n = '10' is read as id = '10', n = '1'"),
        ),
        (TEXT, "", [b"user-1", b"user-2"], disagree("id = '1' is read as id = 'user-1'")),
        (TEXT, "", [b"\0\0\0\0\x07\x021", b"\0\0\0\0\x07\x022"], disagree("id = '1' is read as")),
        (
            NUMBER,
            ", 'key.format' = 'raw'",
            [b"\x01\0\0\0", b"\x02\0\0\0"],
            disagree("id = '1' is read as id = '16777216'"),
        ),
        (NUMBER, ", 'on_error' = 'skip'", [b"\0\0\0\x01", b"\0\0\0\x02"], disagree("id = '1' cannot be read")),
    ];
    let broker = broker();
    let upserts =
        |records: &[Record]| format!("{}, 'format' = 'json', 'scan.changelog' = 'upsert'", topic(&broker, records));
    let [first, second] = [r#"{"id":1,"n":10}"#, r#"{"id":2,"n":20}"#];
    kafka::side_by_side(8, cases, |(columns, options, [one, two], expected)| {
        let rows = read(columns, &(upserts(&[(one, first), (two, second), (one, "")]) + options), "n");
        assert!(if expected == found() { rows == expected } else { rows.contains(&expected) }, "{one:?}: {rows}");
    });
    // without a tombstone the keys do not matter, and one odd key does not make them wrong
    assert_eq!(read(TEXT, &upserts(&[(b"x", first), (b"y", second)]), "n"), "10, 20");
    assert_eq!(read(TEXT, &upserts(&[(b"x", second), (b"1", first), (b"2", second), (b"1", "")]), "n"), "20");
}

#[test]
fn a_retraction_cancels_its_row_whatever_metadata_the_change_has() {
    let change = |op: &str, before: &str, after: &str, millis: u32| {
        let source = format!(r#"{{"db":"shop","table":"orders","ts_ms":{millis},"lsn":{millis}}}"#);
        format!(r#"{{"op":"{op}","before":{before},"after":{after},"source":{source},"ts_ms":9000}}"#)
    };
    let [one, newer, two] = [r#"{"id":1,"n":1}"#, r#"{"id":1,"n":5}"#, r#"{"id":2,"n":2}"#];
    let update = format!(r#"{{"schema":{{"type":"struct"}},"payload":{}}}"#, change("u", one, newer, 3000));
    let changes = [
        change("c", "null", one, 1000),
        change("c", "null", two, 2000),
        update,
        change("d", two, "null", 4000),
        String::new(),
    ];
    let broker = broker();
    let records: Vec<Record> = changes.iter().map(|change| (b"k".as_slice(), change.as_str())).collect();
    let options = format!("{}, 'format' = 'debezium-json'", topic(&broker, &records));
    let columns = "changed TIMESTAMP(3) METADATA FROM 'value.source.timestamp' VIRTUAL, `offset` BIGINT METADATA VIRTUAL, id INT,
        seen TIMESTAMP(3) METADATA FROM 'value.ingestion-timestamp' VIRTUAL, db STRING METADATA FROM 'value.source.database' VIRTUAL, n INT,
        name STRING METADATA FROM 'value.source.table' VIRTUAL, envelope STRING METADATA FROM 'value.schema' VIRTUAL,
        source MAP<STRING, STRING> METADATA FROM 'value.source.properties' VIRTUAL, part STRING METADATA FROM 'value.source.schema' VIRTUAL";
    let all = "concat_ws(' ', CAST(changed AS STRING), CAST(`offset` AS STRING), CAST(seen AS STRING), db, CAST(n AS STRING), name, source['lsn'], part)";
    let keyed = format!("{columns}, PRIMARY KEY (id) NOT ENFORCED");
    assert_eq!(read(&keyed, &options, all), "1970-01-01 00:00:03.000 2 1970-01-01 00:00:09.000 shop 5 orders 3000");
    assert_eq!(read(&keyed, &options, "char_length(envelope)"), r#"{"type":"struct"}"#.len().to_string());
    assert_eq!(read(columns, &options, "db || name || CAST(n AS STRING)"), "shoporders5");
}

#[test]
fn an_array_in_a_record_is_a_row_for_each_element() {
    let broker = broker();
    let records: [Record; 3] = [(b"k", r#" [{"n":1}, {"n":2.9}]"#), (b"k", "[]"), (b"k", r#"{"n":3}"#)];
    let options = format!("{}, 'format' = 'json'", topic(&broker, &records));
    assert_eq!(read("n INT, `offset` BIGINT METADATA VIRTUAL", &options, "`offset` * 10 + n"), "1, 2, 23");
}

#[test]
fn a_group_without_offsets_is_an_error_if_no_reset_is_allowed() {
    let broker = broker();
    let options = format!("{}, 'format' = 'raw', 'properties.group.id' = 'g'", topic(&broker, &[(b"k", "a")]));
    let with_reset =
        |reset: &str| read("v STRING", &format!("{options}, 'properties.auto.offset.reset' = '{reset}'"), "v");
    assert_eq!(with_reset("EARLIEST"), "a");
    assert!(
        with_reset("none").ends_with("partition 0: the consumer group has committed no offset that is still there")
    );
}

#[test]
fn files_are_written_as_flink_writes_them() {
    let folder = tempfile::tempdir().unwrap();
    let columns = "p STRING, s STRING, t0 TIMESTAMP(0), t3 TIMESTAMP_LTZ(3), b BYTES, l ARRAY<INT>, r ROW<s STRING, t TIMESTAMP(0)>";
    let time = "TIMESTAMP '2026-01-02 03:04:05.6789'";
    let row = format!("'a', {time}, {time}, X'00ff', ARRAY[1, NULL, 3], ROW('x', {time})");
    for (format, file, expected) in [
        ("csv", "part-0-0.csv", "a,2026-01-02 03:04:05,2026-01-02 03:04:05.678Z,AP8=,1;;3,x;2026-01-02 03:04:05\n"),
        (
            "json",
            "part-0-0.jsonl",
            r#"{"s":"a","t0":"2026-01-02 03:04:05","t3":"2026-01-02 03:04:05.678Z","b":"AP8=","l":[1,null,3],"r":{"s":"x","t":"2026-01-02 03:04:05"}}"#,
        ),
    ] {
        let path = folder.path().join(format);
        let options = format!(
            "'connector' = 'filesystem', 'path' = '{}', 'format' = '{format}', 'partition.by' = 'p'",
            path.display()
        );
        let insert = format!("INSERT INTO t SELECT p, {row} FROM (VALUES (CAST(NULL AS STRING)), ('')) AS v (p);");
        assert_eq!(run(&format!("SET 'dialect' = 'flink'; CREATE TABLE t ({columns}) WITH ({options}); {insert}")), "");
        let written = fs::read_to_string(path.join("p=__DEFAULT_PARTITION__").join(file)).unwrap();
        assert_eq!(written.lines().collect::<Vec<_>>(), [expected.trim_end(); 2]);
        let value = "COALESCE(p, 'none') || CAST(l[3] AS STRING) || r.s";
        assert_eq!(read(columns, &options, value), "none3x, none3x");
    }
}

#[test]
fn generated_lists_and_maps_have_their_length() {
    let options = "'connector' = 'datagen', 'number-of-rows' = '2', 'fields.l.length' = '5'";
    let lengths = "CARDINALITY(array_distinct(l)) * 100 + CARDINALITY(m) * 10 + CARDINALITY(r.l)";
    assert_eq!(read("l ARRAY<BIGINT>, m MAP<STRING, INT>, r ROW<l ARRAY<ROW<n INT>>>", options, lengths), "533, 533");
}

#[test]
fn the_documents_in_the_events_of_mongodb_are_rows() {
    const COLUMNS: &str = "_id STRING, n BIGINT, friends ARRAY<ROW<id STRING>>, seen TIMESTAMP(3)";
    let document = |id: &str, n: u8| {
        let id = format!(r#"{{"$oid": "{id}"}}"#);
        format!(
            r#" {{"_id": {id}, "n": {{"$numberLong": "{n}"}}, "friends": [{{"id": {id}}}], "seen": {{"$date": 1500}}}}"#
        )
    };
    let event = |op: &str, before: Option<String>, after: Option<String>| {
        serde_json::json!({"op": op, "before": before, "after": after, "source": {"connector": "mongodb"}}).to_string()
    };
    let broker = broker();
    let rows_after = |columns: &str, last: &str| {
        let events =
            [event("r", None, Some(document("a1", 1))), event("c", None, Some(document("b2", 2))), last.into()];
        let key = br#"{"id": "{\"$oid\" : \"a1\"}"}"#;
        let records: Vec<Record> = events.iter().map(|event| (key.as_slice(), event.as_str())).collect();
        let options = format!("{}, 'format' = 'debezium-json'", topic(&broker, &records));
        read(columns, &options, "concat_ws(' ', _id, CAST(n AS STRING), friends[1].id, CAST(seen AS STRING))")
    };
    let keyed = format!("{COLUMNS}, PRIMARY KEY (_id) NOT ENFORCED");
    let second = "b2 2 b2 1970-01-01 00:00:01.500";

    let update = event("u", None, Some(document("a1", 3)));
    assert_eq!(rows_after(&keyed, &update), format!("a1 3 a1 1970-01-01 00:00:01.500, {second}"));
    let delete = event("d", Some(document("a1", 1)), None);
    let enveloped = format!(
        r#"{{"schema":{{"fields":[{{"field":"before","name":"io.debezium.data.Json"}}]}},"payload":{delete}}}"#
    );
    assert_eq!(rows_after(&keyed, &enveloped), second);
    assert_eq!(rows_after(COLUMNS, &delete), second);
    assert_eq!(rows_after(&keyed, &event("d", None, None)), second);

    for (columns, last, advice) in [
        (COLUMNS, update, "declare PRIMARY KEY (_id)"),
        (keyed.as_str(), event("u", None, None), "capture.mode to change_streams_update_full"),
        (COLUMNS, event("d", None, None), "change_streams_update_full_with_pre_image"),
        (keyed.as_str(), event("c", None, Some(r#"{"_id": "#.into())), "after is a string that has no document"),
    ] {
        let said = rows_after(columns, &last);
        assert!(said.contains("offset 2") && said.contains(advice), "{said}");
    }
}
