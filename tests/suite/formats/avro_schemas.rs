//! Rows written by a given Avro schema, against the bytes that another library writes for the same values.

use crate::support::pipeline::{Shape, run_with};
use arrow::array::{Array, ArrayRef, BinaryArray, RecordBatch, StructArray};
use arrow::buffer::NullBuffer;
use arrow::compute::concat_batches;
use arrow::datatypes::SchemaRef;
use highwater::connector::builtin::Builtin;
use highwater::connector::memory::MemorySink;
use highwater::connector::{Connectors, Sink, SinkInput, Source, Table};
use highwater::error::Result;
use highwater_format::schemas::{RegisteredSchema, Registry, SchemaRegistry, SubjectNameStrategy};
use highwater_format::{Format, avro_messages, debezium_avro};
use std::sync::{Arc, OnceLock};

/// The built-in connectors, which keep the columns of the table that is written, as a format gets them.
struct Recording {
    builtin: Builtin,
    columns: OnceLock<SchemaRef>,
}

impl Connectors for Recording {
    fn wrapped(&self) -> Option<&dyn Connectors> {
        Some(&self.builtin)
    }

    fn source(&self, table: &Table, columns: &[usize]) -> Result<Arc<dyn Source>> {
        self.builtin.source(table, columns)
    }

    fn sink(&self, table: &Table, input: &SinkInput) -> Result<Arc<dyn Sink>> {
        self.columns.get_or_init(|| Arc::clone(&table.schema));
        self.builtin.sink(table, input)
    }
}

/// The declared `columns`, and the `row` as their table gets it.
fn insert(columns: &str, row: &str) -> (SchemaRef, RecordBatch) {
    let sink = MemorySink::new();
    let builtin = Builtin::default().with_sink("out", Arc::new(sink.clone()));
    let connectors = Recording { builtin, columns: OnceLock::new() };
    let text = format!("CREATE TABLE out ({columns}) WITH ('connector' = 'memory'); INSERT INTO out VALUES ({row});");
    run_with(&text, &connectors, Shape::Threads(1)).1.unwrap();
    (connectors.columns.into_inner().unwrap(), sink.batches().remove(0))
}

fn settings(fields: &str) -> avro_messages::Settings {
    let schema = format!(r#"{{"type": "record", "name": "R", "fields": [{fields}]}}"#);
    avro_messages::Settings { schema: Some(schema), ..Default::default() }
}

/// The last record in hex digits, or `!` and the error.
fn encode(format: &Format, columns: &SchemaRef, rows: &RecordBatch) -> String {
    match format.encoder(columns).and_then(|mut encoder| encoder.encode(rows)) {
        Ok(records) => hex::encode(records.value(records.len() - 1)),
        Err(error) => format!("! {error}"),
    }
}

#[test]
fn values_are_written_as_the_schema_says_or_refused() {
    let mut wrong = Vec::new();
    for case in include_str!("avro_schemas.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let [columns, fields, row, expected] = case.split(" | ").collect::<Vec<_>>()[..] else { panic!("{case}") };
        let (columns, row) = insert(columns, row);
        // a slice, whose nested values do not begin at offset 0
        let rows = concat_batches(&row.schema(), [&row, &row, &row]).unwrap().slice(1, 2);
        let found = encode(&Format::Avro(settings(fields)), &columns, &rows);
        if found != expected && !expected.strip_prefix("! ").is_some_and(|part| found.contains(part)) {
            wrong.push(format!("{case}\n  found: {found}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// A registry in which every schema has the id 258.
struct OneId;

impl SchemaRegistry for OneId {
    fn schema(&self, _id: u32) -> Result<Option<Arc<RegisteredSchema>>> {
        Ok(None)
    }

    fn id_of(&self, _subject: &str, _schema: &RegisteredSchema) -> Result<u32> {
        Ok(258)
    }
}

#[test]
fn a_change_is_converted_inside_its_envelope_and_follows_the_id_of_its_schema() {
    let fields = r#"
        {"name": "before", "type": ["null", {"type": "record", "name": "Value", "fields": [
            {"name": "paidAt", "type": {"type": "long", "connect.name": "io.debezium.time.Timestamp"}}]}]},
        {"name": "after", "type": ["null", "Value"]},
        {"name": "op", "type": "string"},
        {"name": "ts_ms", "type": ["null", "long"], "default": null}"#;
    let topic = ("t".into(), "value");
    let registry = Registry { schemas: Arc::new(OneId), naming: SubjectNameStrategy::TopicName, subject: None, topic };
    let avro = avro_messages::Settings { registry: Some(registry), ..settings(fields) };
    let (columns, row) = insert("paidAt TIMESTAMP(3)", "TIMESTAMP '1970-01-01 00:00:00.003999'");
    let side = |is_there: bool| -> ArrayRef {
        let nulls = NullBuffer::from(vec![is_there]);
        Arc::new(StructArray::new(row.schema().fields().clone(), row.columns().to_vec(), Some(nulls)))
    };
    let change = RecordBatch::try_from_iter([("before", side(false)), ("after", side(true))]).unwrap();
    let format = Format::DebeziumAvro(debezium_avro::Settings { avro, ..Default::default() });
    // the id; no `before`; `after` with 3 ms; "c"; no `ts_ms`
    assert_eq!(encode(&format, &columns, &change), ["0000000102", "00", "0206", "0263", "00"].concat());
}

#[test]
fn a_decimal_that_only_kafka_connect_names_is_read_as_a_number_or_as_its_bytes() {
    let field = r#"{"name": "v", "type": {"type": "bytes", "connect.name": "org.apache.kafka.connect.data.Decimal",
        "connect.parameters": {"scale": "2"}}}"#;
    let record = BinaryArray::from_iter_values([[0x04, 0xff, 0x7e]]);
    for (column, value) in [("v DECIMAL(10, 3)", "-1.3"), ("v BYTES", "X'ff7e'")] {
        let (_, expected) = insert(column, value);
        let mut decoder = Format::Avro(settings(field)).decoder(&expected.schema(), &[0]).unwrap();
        assert_eq!(decoder.decode(&record).ok().unwrap().columns(), expected.columns(), "{column}");
    }
}
