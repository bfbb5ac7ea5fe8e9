//! Tables that declare no columns: they have those of their records.

use crate::support::kafka::{create_topic, produce, produce_texts, producer};
use crate::support::pipeline::{Shape, run_with};
use crate::support::web::Web;
use arrow::array::AsArray;
use arrow::array::BinaryArray;
use arrow::datatypes::{DataType, Field, Schema};
use highwater::connector::builtin::Builtin;
use highwater::connector::memory::MemorySink;
use highwater::sql::Text;
use highwater_broker::{Broker, Config};
use highwater_format::bad_records::{Decoding, OnBad, decode_with_policy};
use highwater_format::declared::mark_inferred;
use highwater_format::{Format, new_fields};
use serde_json::json;
use std::fs;
use std::sync::Arc;

/// The columns of the only table of `text`, and its watermark, as its declaration is written down.
fn declared(text: &str) -> Result<String, String> {
    let relations = highwater_sql::relations(Text { name: "p.sql", sql: text }, &Builtin::default());
    let declaration = relations.map_err(|error| error.to_string())?.remove(0).declaration.expect("it is a table");
    // what is written down declares the same
    let again =
        highwater_sql::relations(Text { name: "p.sql", sql: &declaration }, &Builtin::default()).unwrap().remove(0);
    assert_eq!(again.declaration.as_ref(), Some(&declaration));
    let columns = declaration.split_once("(\n  ").unwrap().1.split_once("\n) WITH").unwrap().0;
    Ok(columns.replace("\n  ", " "))
}

/// The texts that `query`, with its tables, gives.
fn given(query: &str) -> Vec<String> {
    let sink = MemorySink::new();
    let connectors = Builtin::default().with_sink("out", Arc::new(sink.clone()));
    let text = format!(
        "{query}; CREATE TABLE out (line STRING) WITH ('connector' = 'memory'); INSERT INTO out SELECT line FROM v;"
    );
    run_with(&text, &connectors, Shape::Threads(1)).1.unwrap();
    let mut lines: Vec<String> = Vec::new();
    for batch in sink.batches() {
        lines.extend(batch.column(0).as_string::<i32>().iter().map(|line| line.unwrap_or("NULL").to_owned()));
    }
    lines.sort();
    lines
}

#[test]
fn files_say_what_their_columns_are() {
    let folder = tempfile::tempdir().unwrap();
    let options = |name: &str, format: &str| {
        let path = folder.path().join(name).display().to_string();
        format!("WITH ('connector' = 'file', 'path' = '{path}', 'format' = '{format}')")
    };
    for (format, columns) in [
        (
            "parquet",
            "id BIGINT, userName STRING, at TIMESTAMP(6), price DECIMAL(10, 2), tags ARRAY<STRING>, \"order\" ROW<n INT>",
        ),
        (
            "avro",
            "id BIGINT, userName STRING, at TIMESTAMP(6), price DECIMAL(10, 2), tags ARRAY<STRING>, \"order\" ROW<n INT>",
        ),
        (
            "json",
            "id BIGINT, userName STRING, at TIMESTAMP(3), price DOUBLE, tags ARRAY<STRING>, \"order\" ROW<n BIGINT>",
        ),
    ] {
        let with = options(&format!("t.{format}"), format);
        let write = format!(
            "CREATE TABLE t (id BIGINT, userName STRING, at TIMESTAMP(6), price DECIMAL(10, 2), tags ARRAY<STRING>, \"order\" ROW<n INT>) {with}; \
             INSERT INTO t SELECT 7, 'ann', TIMESTAMP '2026-01-01 10:00:00', 1.25, ARRAY['a'], named_struct('n', 1);"
        );
        run_with(&write, &Builtin::default(), Shape::Threads(1)).1.unwrap();
        let table = format!("CREATE TABLE t {with};");
        let expected = format!("{columns}, WATERMARK FOR at AS at - INTERVAL '5' SECOND");
        assert_eq!(declared(&table).unwrap(), expected, "{format}");
        let line = "CREATE VIEW v AS SELECT username || ' ' || CAST(id + t.\"order\".n AS STRING) || ' ' || tags[1] AS line FROM t";
        assert_eq!(given(&format!("{table}{line}")), ["ann 8 a"], "{format}");
    }
    fs::write(folder.path().join("t.csv"), "Id,note,paid,day\n1,\"a, b\",1.5,2026-01-01\n2,,3,2026-01-02\n").unwrap();
    let with = options("t.csv", "csv").replace("'csv')", "'csv', 'csv.header' = 'true')");
    assert_eq!(declared(&format!("CREATE TABLE t {with};")).unwrap(), "Id BIGINT, note STRING, paid DOUBLE, day DATE");
    let line = "CREATE VIEW v AS SELECT coalesce(note, '-') || CAST(id AS STRING) AS line FROM t";
    assert_eq!(given(&format!("CREATE TABLE t {with};{line}")), ["-2", "a, b1"]);
    // the time of the records becomes event time beside the columns that are found
    let with = options("t.json", "json");
    let table = format!("CREATE TABLE t (WATERMARK FOR at AS at - INTERVAL '1' SECOND, more AS id + 1) {with};");
    let line = "CREATE VIEW v AS SELECT CAST(sum(more) AS STRING) AS line FROM tumble(t, at, INTERVAL '1' MINUTE) GROUP BY window_start";
    assert_eq!(given(&format!("{table}{line}")), ["8"]);
}

#[test]
fn avro_files_in_flinks_dialect_have_its_units() {
    let folder = tempfile::tempdir().unwrap();
    let options =
        format!("WITH ('connector' = 'file', 'path' = '{}/f.avro', 'format' = 'avro')", folder.path().display());
    let at = "TIMESTAMP '1969-12-31 23:59:58.9999'";
    let of_flink = options.replace("'format'", "'avro.timestamp_mapping.legacy' = 'false', 'format'");
    let text = format!(
        "SET 'dialect' = 'flink'; CREATE TABLE f (a TIMESTAMP(3), b TIMESTAMP(6), c TIME, d ROW<e ARRAY<TIMESTAMP(0)>>) {of_flink};
         INSERT INTO f VALUES ({at}, {at}, TIME '00:00:01', ROW(ARRAY[{at}]));"
    );
    run_with(&text, &Builtin::default(), Shape::Threads(1)).1.unwrap();
    let numbers = format!(
        "CREATE TABLE f (a BIGINT, b BIGINT, c INT, d ROW<e ARRAY<BIGINT>>) {options};
         CREATE VIEW v AS SELECT concat_ws(' ', CAST(a AS STRING), CAST(b AS STRING), CAST(c AS STRING), CAST(d.e[1] AS STRING)) AS line FROM f"
    );
    assert_eq!(given(&numbers), ["-1001 -1000100 1000 -2000"]);
}

#[test]
fn what_has_no_columns_is_said() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("t.txt"), "1,2\n").unwrap();
    let path = folder.path().display();
    for (options, reason) in [
        (format!("'connector' = 'file', 'path' = '{path}/t.txt', 'format' = 'csv'"), "its records have no field names"),
        (format!("'connector' = 'file', 'path' = '{path}/t.txt', 'format' = 'raw'"), "its records have no field names"),
        (format!("'connector' = 'file', 'path' = '{path}/none.json', 'format' = 'json'"), "none.json"),
        ("'connector' = 'datagen'".to_owned(), "its records have no field names"),
    ] {
        let wrong = declared(&format!("CREATE TABLE t WITH ({options});")).unwrap_err();
        assert!(wrong.contains(reason), "{options}: {wrong}");
    }
}

#[test]
fn topics_say_what_their_columns_are() {
    let broker = Broker::start(Config { listen: "127.0.0.1:0".into(), ..Config::default() }).unwrap();
    let address = broker.address().to_string();
    let options = |topic: &str, format: &str| {
        format!(
            "WITH ('connector' = 'kafka', 'topic' = '{topic}', 'properties.bootstrap.servers' = '{address}', \
             'scan.bounded.mode' = 'latest-offset', 'format' = {format})"
        )
    };
    let topic = create_topic(&address, "visits", 2);
    let empty = declared(&format!("CREATE TABLE t {};", options(&topic, "'json'"))).unwrap_err();
    assert!(empty.contains("has no records yet"), "{empty}");
    produce_texts(
        &address,
        &topic,
        1,
        &[r#"{"userId": 3, "at": "2026-01-01 10:00:00"}"#, r#"{"userId": 4, "page": "/"}"#],
    );
    let table = format!("CREATE TABLE t {};", options(&topic, "'json'"));
    let expected = "userId BIGINT, at TIMESTAMP(3), page STRING, WATERMARK FOR at AS at - INTERVAL '5' SECOND";
    assert_eq!(declared(&table).unwrap(), expected);
    let line = "CREATE VIEW v AS SELECT CAST(userId AS STRING) || coalesce(page, '') AS line FROM t";
    assert_eq!(given(&format!("{table}{line}")), ["3", "4/"]);

    let registry = Web::start(|path| match path.contains("/schemas/ids/7") {
        true => {
            let fields =
                r#"[{\"name\": \"id\", \"type\": \"long\"}, {\"name\": \"who\", \"type\": [\"null\", \"string\"]}]"#;
            (200, format!(r#"{{"schema": "{{\"type\": \"record\", \"name\": \"r\", \"fields\": {fields}}}"}}"#))
        }
        false => (404, "{}".to_owned()),
    });
    let topic = create_topic(&address, "people", 1);
    // the number of the schema, 3 as a long, the second type of the union, and a text of one letter
    let record: &[u8] = &[0, 0, 0, 0, 7, 6, 2, 2, b'a'];
    produce(&producer(&address, &[]), &topic, 0, [(Some(record), 0)]);
    let avro = format!("'avro', 'schema.registry.url' = '{}'", registry.address);
    let table = format!("CREATE TABLE t {};", options(&topic, &avro));
    assert_eq!(declared(&table).unwrap(), "id BIGINT, who STRING");
    let line = "CREATE VIEW v AS SELECT CAST(id AS STRING) || who AS line FROM t";
    assert_eq!(given(&format!("{table}{line}")), ["3a"]);

    let time = |name: &str, kind: &str| json!({ "name": name, "type": { "type": "long", "logicalType": kind } });
    let fields = [time("a", "timestamp-millis"), time("b", "local-timestamp-millis")];
    let avro = format!("'avro', 'avro.schema' = '{}'", json!({ "type": "record", "name": "r", "fields": fields }));
    let table = format!("CREATE TABLE t {};", options(&topic, &avro));
    assert!(declared(&table).unwrap().starts_with("a TIMESTAMP_LTZ(3), b TIMESTAMP(3)"));

    let proto = r#"syntax = "proto3"; import "google/protobuf/timestamp.proto"; import "google/protobuf/struct.proto";
        message Other { bool b = 1; }
        message Visit { int64 userId = 1; google.protobuf.Timestamp at = 2; map<string, Other> m = 3; repeated string tags = 4;
                        Visit parent = 5; google.protobuf.Value v = 6; }"#;
    let registry = Web::start(move |_| (200, json!({ "schemaType": "PROTOBUF", "schema": proto }).to_string()));
    let visits = create_topic(&address, "visits", 1);
    // schema 8, its second message, and the fields 1, 2 and 6
    let record: &[u8] = &[0, 0, 0, 0, 8, 2, 2, 8, 5, 18, 2, 8, 60, 50, 2, 32, 1];
    produce(&producer(&address, &[]), &visits, 0, [(Some(record), 0)]);
    let protobuf = format!("'protobuf', 'schema.registry.url' = '{}'", registry.address);
    let table = format!("CREATE TABLE t {};", options(&visits, &protobuf));
    let expected = "userId BIGINT, at TIMESTAMP_LTZ(6), m MAP<STRING, ROW<b BOOLEAN>>, tags ARRAY<STRING>, v VARIANT";
    assert_eq!(declared(&table).unwrap().split(", WATERMARK").next(), Some(expected));
    let line = "CREATE VIEW v AS SELECT CAST(userId + minute(at) AS STRING) || json_string(v) AS line FROM t";
    assert_eq!(given(&format!("{table}{line}")), ["6true"]);

    let batches = create_topic(&address, "batches", 1);
    let messages =
        ["{\"s\":\"a\"}{\"s\":\"b\"}\n{\n \"s\":\"c\"\n}", r#"[{"s":"d"},{"s":"e"}]"#, r#"{"s":"}{"}"#, "[]"];
    produce_texts(&address, &batches, 0, &messages);
    let query = format!("CREATE TABLE t {}; CREATE VIEW v AS SELECT s AS line FROM t", options(&batches, "'json'"));
    assert_eq!(given(&query), ["a", "b", "c", "d", "e", "}{"]);

    let row = r#"{"type": "record", "name": "row", "fields": [{"name": "id", "type": "long"}]}"#;
    let fields = format!(r#"[{{"name": "after", "type": ["null", {row}]}}, {{"name": "op", "type": "string"}}]"#);
    let schema = format!(r#"'avro.schema' = '{{"type": "record", "name": "change", "fields": {fields}}}'"#);
    let table = |format: &str| format!("CREATE TABLE t {};", options(&topic, &format!("'{format}', {schema}")));
    assert_eq!(declared(&table("debezium-avro")).unwrap(), "id BIGINT");
    assert!(declared(&table("avro")).unwrap_err().contains("changes as Debezium writes them"));
}

#[test]
fn each_value_of_a_new_field_is_counted_once() {
    let number = |name: &str| Field::new(name, DataType::Int64, true);
    let mut fields = vec![Field::new_struct("r", vec![number("x")], true), number("unread")];
    fields.iter_mut().for_each(mark_inferred);
    let schema = Arc::new(Schema::new(fields));
    let rows = [r#"{"unread":1,"r":{"x":1}}"#, r#"{"new":1,"r":{"y":1}}"#, r#"{"new":1}"#, r#"{"r":7}"#].repeat(25);
    for (format, envelope) in [("json", "ROW"), ("debezium-json", r#"{"op":"c","ts_ms":1,"after":ROW}"#)] {
        let records = BinaryArray::from_iter_values(rows.iter().map(|row| envelope.replace("ROW", row)));
        let mut decoder = Format::named(format).unwrap().decoder(&schema, &[0]).unwrap();
        let decoding = Decoding { decoder: decoder.as_mut(), records: &records };
        let (decoded, values) = new_fields::count("t", || decode_with_policy(decoding, OnBad::LeaveOut));
        assert_eq!((decoded.unwrap().bad.len(), values), (25, 75), "{format}");
    }
}
