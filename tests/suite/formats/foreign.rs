//! Avro, Protobuf and Parquet against the bytes and values of other projects' libraries.
//!
//! The scripts in tools/foreign make tests/suite/formats/foreign; tools/foreign/cases.py describes a case. What is read must have the values that the
//! other library was given. Records that are written must have its bytes, and files the schema of one that it has read.

use crate::support::pipeline::{Shape, run_with};
use arrow::array::{Array, ArrayRef, AsArray, BinaryArray, RecordBatch, StructArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Float64Type, Int64Type};
use arrow::util::display::array_value_to_string;
use highwater::connector::builtin::Builtin;
use highwater::connector::memory::MemorySink;
use highwater::connector::{Connectors, Sink, SinkInput, Source, Table};
use highwater::error::{Error, Result};
use highwater::sql::{self, Text};
use highwater_format::bad_records::{Decoding, OnBad, decode_with_policy};
use highwater_format::schemas::{Language, RegisteredSchema, Registry, SchemaRegistry, SubjectNameStrategy};
use highwater_format::{Format, avro_inference, avro_messages};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::io::BufReader;
use std::sync::{Arc, OnceLock};

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/suite/formats/foreign");

#[test]
fn avro_agrees_with_fastavro() {
    check_cases("avro");
}

#[test]
fn protobuf_agrees_with_googles_library() {
    check_cases("protobuf");
}

#[test]
fn parquet_agrees_with_pyarrow() {
    check_cases("parquet");
}

#[test]
fn types_of_other_subjects_are_inferred() {
    let text = r#"{"type": "record", "name": "Order", "fields": [{"name": "buyer", "type": "people.Person"}]}"#;
    let person = r#"{"type": "record", "name": "people.Person", "fields": [{"name": "age", "type": "int"}]}"#;
    let references = vec![("people.Person".to_owned(), person.to_owned())];
    let schema = RegisteredSchema::new(Language::Avro, text.into(), references);
    let columns = avro_inference::columns_of(&avro_messages::self_contained(&schema).unwrap(), false, true).unwrap();
    assert_eq!(columns[0].data_type().to_string(), "Struct(\"age\": Int32)");
}

#[test]
fn the_times_of_debezium_are_inferred_from_avro_as_from_json() {
    let time = |name: &str, kind: &str| json!({ "name": name, "type": { "type": kind, "connect.name": format!("io.debezium.time.{name}") } });
    let row = json!({ "type": "record", "name": "Value", "fields": [time("Date", "int"), time("Timestamp", "long")] });
    let fields = json!([{ "name": "before", "type": ["null", row] }, { "name": "op", "type": "string" }]);
    let columns =
        highwater_sql::avro_columns(&json!({ "type": "record", "name": "Envelope", "fields": fields }).to_string())
            .unwrap();
    assert_eq!(columns.iter().map(|(_, kind)| kind).collect::<Vec<_>>(), ["DATE", "TIMESTAMP(3)"]);
}

#[test]
fn of_two_columns_that_differ_in_case_each_takes_only_its_own_field() {
    let schema = r#"{"type": "record", "name": "R", "fields": [{"name": "t", "type": "int"}]}"#;
    let (table, format) =
        declare("avro", &json!({ "columns": "t INT, \"T\" INT", "options": { "avro.schema": schema } })).unwrap();
    for (columns, expected) in [(&[0, 1][..], &[0, 1][..]), (&[0], &[0]), (&[1], &[1])] {
        let rows =
            format.decoder(&table.schema, columns).unwrap().decode(&BinaryArray::from_iter_values([[2]])).unwrap();
        let nulls: Vec<usize> = rows.columns().iter().map(|column| column.null_count()).collect();
        assert_eq!(nulls, expected, "columns {columns:?}");
    }
}

fn check_cases(format: &str) {
    let mut wrong = Vec::new();
    for line in fs::read_to_string(format!("{FOLDER}/{format}.jsonl")).unwrap().lines() {
        let case: Value = serde_json::from_str(line).unwrap();
        let found = if case["path"].is_string() { check_files(format, &case) } else { check_records(format, &case) };
        match (found.map_err(|error| error.to_string()), case["error"].as_str()) {
            (Ok(()), None) => {}
            (Err(error), Some(expected)) if error.contains(expected) => {}
            (found, expected) => {
                wrong.push(format!("{}: {found:?}, and the error should be {expected:?}", case["name"]))
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

fn compare(what: &str, found: Value, expected: &Value) -> Result<()> {
    if found == *expected { Ok(()) } else { Err(Error::internal(format!("{what}: {found}, not {expected}"))) }
}

/// The statement that creates table `name` with the columns and options of `case`.
fn create_table(name: &str, format: &str, connector: &str, case: &Value) -> String {
    let columns = case["columns"].as_str().map(|columns| format!("({columns})")).unwrap_or_default();
    let options = case["options"].as_object().into_iter().flatten();
    let options: String = options.map(|(name, value)| format!(", '{name}' = '{}'", value.as_str().unwrap())).collect();
    format!("CREATE TABLE {name} {columns} WITH ({connector}, 'format' = '{format}'{options});")
        .replace("FOLDER", FOLDER)
}

fn check_files(format: &str, case: &Value) -> Result<()> {
    let table =
        |name, path: &str| create_table(name, format, &format!("'connector' = 'file', 'path' = '{path}'"), case);
    let read = |path: &str| {
        let sink = MemorySink::new();
        let text = format!("{} CREATE TABLE out WITH ('connector' = 'memory') AS SELECT * FROM t;", table("t", path));
        run_with(&text, &Builtin::default().with_sink("out", Arc::new(sink.clone())), Shape::Threads(1)).1?;
        let mut rows: Vec<Value> = sink.batches().iter().flat_map(rows_of).collect();
        // files are read in any order
        rows.sort_by_key(|row| row["id"].as_i64());
        compare(path, rows.into(), &case["rows"])
    };
    let path = format!("{FOLDER}/{}", case["path"].as_str().unwrap());
    read(&path)?;
    let Some(approved) = case["approved"].as_str() else { return Ok(()) };
    let folder = tempfile::tempdir().unwrap();
    let copy = format!("{}/copy.{format}", folder.path().display());
    let text = format!("{} {} INSERT INTO copy SELECT * FROM t;", table("t", &path), table("copy", &copy));
    run_with(&text, &Builtin::default(), Shape::Threads(1)).1?;
    read(&copy)?;
    compare("the schema", schema_of_file(&copy), &schema_of_file(&format!("{FOLDER}/{approved}")))
}

fn schema_of_file(path: &str) -> Value {
    let file = File::open(path).unwrap();
    if path.ends_with(".avro") {
        let header = arrow_avro::reader::read_header_info(BufReader::new(file)).unwrap();
        return header.writer_schema().unwrap().json_string.into();
    }
    let reader = parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder::try_new(file).unwrap();
    format!("{:?}", reader.parquet_schema().root_schema()).into()
}

/// The built-in connectors, which keep the table that is read and then end the planning.
#[derive(Default)]
struct Recording(Builtin, OnceLock<Table>);

impl Connectors for Recording {
    fn wrapped(&self) -> Option<&dyn Connectors> {
        Some(&self.0)
    }

    fn source(&self, table: &Table, _columns: &[usize]) -> Result<Arc<dyn Source>> {
        self.1.get_or_init(|| table.clone());
        Err(Error::invalid("only the table is needed"))
    }

    fn sink(&self, table: &Table, input: &SinkInput) -> Result<Arc<dyn Sink>> {
        self.0.sink(table, input)
    }
}

/// A registry that has these schemas, with their indexes as ids, and takes no others.
struct Registered(Vec<Value>);

impl SchemaRegistry for Registered {
    fn schema(&self, id: u32) -> Result<Option<Arc<RegisteredSchema>>> {
        let text = self.0[id as usize].to_string();
        Ok(Some(Arc::new(RegisteredSchema::new(Language::Avro, text, Vec::new()))))
    }

    fn id_of(&self, _subject: &str, schema: &RegisteredSchema) -> Result<u32> {
        let wanted: Value = serde_json::from_str(&schema.text).unwrap();
        let id = self.0.iter().position(|known| *known == wanted);
        id.map(|id| id as u32).ok_or_else(|| Error::invalid(format!("{wanted} is not registered")))
    }
}

/// The table of a topic as `case` declares it, and its format.
fn declare(format: &str, case: &Value) -> Result<(Table, Format)> {
    let topic = "'connector' = 'kafka', 'topic' = 't', 'properties.bootstrap.servers' = 'embedded'";
    let dialect = case["dialect"].as_str().unwrap_or("highwater");
    let text = format!("SET 'dialect' = '{dialect}'; {} SELECT * FROM t;", create_table("t", format, topic, case));
    let connectors = Recording::default();
    let error = sql::plan(Text { name: "case.sql", sql: &text }, &[], &connectors).err();
    let table = connectors.1.into_inner().unwrap_or_else(|| panic!("{error:?}"));
    let mut format = table.options.format("")?;
    if let (Format::Avro(settings), Some(schemas)) = (&mut format, case["registered"].as_array()) {
        let schemas = Arc::new(Registered(schemas.clone()));
        let naming = SubjectNameStrategy::TopicName;
        settings.registry = Some(Registry { schemas, naming, subject: None, topic: ("t".into(), "value") });
    }
    Ok((table, format))
}

fn check_records(format: &str, case: &Value) -> Result<()> {
    let (table, format) = declare(format, case)?;
    let all: Vec<usize> = (0..table.schema.fields().len()).collect();
    let rows = match case["given"].as_array() {
        Some(given) => {
            let records = BinaryArray::from_iter_values(given.iter().map(Value::to_string));
            Format::named("json")?.decoder(&table.schema, &all)?.decode(&records).unwrap()
        }
        None => {
            let records = case["records"].as_array().unwrap().iter();
            let records = BinaryArray::from_iter_values(records.map(|own| hex::decode(own.as_str().unwrap()).unwrap()));
            let decode = |columns: &[usize]| -> Result<_> {
                let mut decoder = format.decoder(&table.schema, columns)?;
                decoder.prepare(&records)?;
                Ok(decode_with_policy(Decoding { decoder: decoder.as_mut(), records: &records }, OnBad::LeaveOut)
                    .unwrap())
            };
            let decoded = decode(&all)?;
            let bad = decoded.bad.iter().map(|bad| format!("{}: {}", bad.index, bad.reason));
            compare("bad records", bad.collect(), case.get("bad").unwrap_or(&json!([])))?;
            compare("rows", rows_of(&decoded.rows).into(), &case["rows"])?;
            // a column is the same if the others are skipped
            for columns in all.chunks(1).chain([&[][..]]).filter(|_| decoded.bad.is_empty()) {
                let expected = rows_of(&decoded.rows.project(columns).unwrap());
                compare("one column", rows_of(&decode(columns)?.rows).into(), &expected.into())?;
            }
            if case["writes"] != true {
                return Ok(());
            }
            decoded.rows
        }
    };
    // the first row is sliced off, so that nested values do not begin at offset 0
    let twice = arrow::compute::concat_batches(&rows.schema(), [&rows.slice(0, 1), &rows]).unwrap();
    let written = format.encoder(&table.schema)?.encode(&twice.slice(1, rows.num_rows()))?;
    compare("records", written.iter().flatten().map(hex::encode).collect(), &case["records"])
}

fn rows_of(rows: &RecordBatch) -> Vec<Value> {
    let column: ArrayRef = Arc::new(StructArray::from(rows.clone()));
    (0..rows.num_rows()).map(|row| value_of(&column, row)).collect()
}

/// A value as tools/foreign/cases.py writes it.
fn value_of(column: &ArrayRef, row: usize) -> Value {
    let elements = |column: &ArrayRef| (0..column.len()).map(|index| value_of(column, index)).collect::<Vec<_>>();
    let text = || array_value_to_string(column, row).unwrap();
    match column.data_type() {
        _ if column.is_null(row) => Value::Null,
        DataType::Struct(fields) => {
            let parts = fields.iter().zip(column.as_struct().columns());
            parts.map(|(field, part)| (field.name().to_lowercase(), value_of(part, row))).collect()
        }
        DataType::List(_) => elements(&column.as_list::<i32>().value(row)).into(),
        DataType::Map(..) => {
            let entries = column.as_map().value(row);
            let key = |index| array_value_to_string(entries.column(0), index).unwrap();
            (0..entries.len()).map(key).zip(elements(entries.column(1))).collect()
        }
        DataType::Float32 | DataType::Float64 => {
            format!("{:e}", cast(column, &DataType::Float64).unwrap().as_primitive::<Float64Type>().value(row)).into()
        }
        DataType::Date32 | DataType::Time64(_) | DataType::Timestamp(..) => {
            cast(column, &DataType::Int64).unwrap().as_primitive::<Int64Type>().value(row).into()
        }
        kind if kind.is_integer() || *kind == DataType::Boolean => text().parse().unwrap(),
        _ => text().into(),
    }
}
