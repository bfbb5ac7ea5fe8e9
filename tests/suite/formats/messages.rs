//! Messages of Avro and Protocol Buffers in topics: bare, and with a schema registry that is a stub here and a real one where there is Java.

use crate::support::kafka::ClosedPort;
use crate::support::pipeline::{Shape, for_seeds, run_with, sorted, texts};
use crate::support::web::Web;
use arrow::array::{Array, ArrayRef, BinaryArray, Int64Array, RecordBatch, StringArray};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use highwater::connector::builtin::Builtin;
use highwater::connector::memory::MemorySink;
use highwater::error::Error;
use highwater_broker::{Broker, Config};
use highwater_format::bad_records::{Decoding, OnBad, decode_with_policy};
use highwater_format::schemas::{self, RegisteredSchema, Registry, SchemaRegistry, SubjectNameStrategy};
use highwater_format::{Format, avro_messages, protobuf};
use rand::RngExt;
use rand::rngs::StdRng;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

// Formats, without topics.

/// A registry in memory.
#[derive(Default)]
struct Shelf(Mutex<Vec<(String, RegisteredSchema)>>);

impl SchemaRegistry for Shelf {
    fn schema(&self, id: u32) -> highwater::error::Result<Option<Arc<RegisteredSchema>>> {
        match id {
            1000.. => Err(Error::unavailable("gone for lunch")),
            _ => Ok(self.0.lock().unwrap().get(id as usize).map(|(_, schema)| Arc::new(schema.clone()))),
        }
    }

    fn id_of(&self, subject: &str, schema: &RegisteredSchema) -> highwater::error::Result<u32> {
        let mut all = self.0.lock().unwrap();
        let own = (subject.to_owned(), schema.clone());
        let id = all.iter().position(|known| *known == own).unwrap_or_else(|| {
            all.push(own);
            all.len() - 1
        });
        Ok(id as u32)
    }
}

fn registry(shelf: &Arc<Shelf>) -> Option<Registry> {
    let schemas: Arc<dyn SchemaRegistry> = Arc::clone(shelf) as _;
    Some(Registry { schemas, naming: SubjectNameStrategy::TopicName, subject: None, topic: ("t".into(), "value") })
}

/// Both formats, bare and framed.
fn formats(shelf: &Arc<Shelf>) -> Vec<Format> {
    let mut all = Vec::new();
    for registry in [None, registry(shelf)] {
        all.push(Format::Avro(avro_messages::Settings { registry: registry.clone(), ..Default::default() }));
        all.push(Format::Protobuf(protobuf::Settings { registry, ..Default::default() }));
    }
    all
}

/// Columns of types that both have, by what a message of Protocol Buffers can tell apart.
fn schema() -> SchemaRef {
    let text = Field::new_list_field(DataType::Utf8, true);
    let row =
        DataType::Struct(vec![Field::new("x", DataType::Float64, true), Field::new("y", DataType::Utf8, true)].into());
    Arc::new(Schema::new(vec![
        Field::new("id", DataType::Int64, false),
        Field::new("name", DataType::Utf8, true),
        Field::new("flag", DataType::Boolean, true),
        Field::new("small", DataType::Int32, true),
        Field::new("ratio", DataType::Float32, true),
        Field::new("raw", DataType::Binary, true),
        Field::new("at", DataType::Timestamp(arrow::datatypes::TimeUnit::Microsecond, None), true),
        Field::new("tags", DataType::List(Arc::new(text)), false),
        Field::new("place", row, true),
    ]))
}

/// JSON is what rows are made of here.
fn rows(rng: &mut StdRng, count: usize) -> RecordBatch {
    let record = |rng: &mut StdRng| {
        let mut row = json!({ "id": rng.random_range(-5..5_i64), "tags": [] });
        let mut may = |name: &str, value: Value| {
            if rng.random_bool(0.7) {
                row[name] = value;
            }
        };
        may("name", json!("ä b"));
        may("flag", json!(true));
        may("small", json!(-7));
        may("ratio", json!(0.5));
        may("raw", json!("00ff"));
        may("at", json!("2026-01-02 03:04:05.678901"));
        may("tags", json!(["a", ""]));
        may("place", json!({ "x": 1.5, "y": null }));
        row.to_string()
    };
    let records: Vec<String> = (0..count).map(|_| record(rng)).collect();
    let mut decoder = Format::named("json").unwrap().decoder(&schema(), &(0..9).collect::<Vec<_>>()).unwrap();
    decoder.decode(&BinaryArray::from_iter_values(records.iter().map(String::as_bytes))).unwrap()
}

#[test]
fn what_is_written_is_read_again() {
    for_seeds(5, |rng| {
        let shelf = Arc::new(Shelf::default());
        for format in formats(&shelf) {
            let count = rng.random_range(0..40);
            let given = rows(rng, count);
            let records = format.encoder(&schema()).unwrap().encode(&given).unwrap();
            assert_eq!(records.len(), count);
            for columns in [vec![0, 1, 2, 3, 4, 5, 6, 7, 8], vec![8, 1], vec![6], vec![]] {
                let mut decoder = format.decoder(&schema(), &columns).unwrap();
                decoder.prepare(&records).unwrap();
                let read = decoder.decode(&records).unwrap();
                assert_eq!(texts(&read), texts(&given.project(&columns).unwrap()), "{format:?} {columns:?}");
                assert_eq!(read.num_rows(), count);
            }
        }
    });
}

#[test]
fn records_that_are_cut_or_changed_are_bad_and_no_others() {
    for_seeds(5, |rng| {
        let shelf = Arc::new(Shelf::default());
        for format in formats(&shelf) {
            let given = rows(rng, 60);
            let records = format.encoder(&schema()).unwrap().encode(&given).unwrap();
            let framed = records.value(0)[0] == 0
                && !shelf.0.lock().unwrap().is_empty()
                && format!("{format:?}").contains("Registry");
            // in a bare message of Protocol Buffers most cuts cannot be told from a shorter message
            let proto = matches!(format, Format::Protobuf(_));
            let mut bad = Vec::new();
            let mut all: Vec<Option<Vec<u8>>> = Vec::new();
            for (index, record) in records.iter().flatten().enumerate() {
                let mut record = record.to_vec();
                match rng.random_range(0..6) {
                    0 if !proto => record.truncate(rng.random_range(0..record.len())),
                    1 if !proto => record.push(0),
                    2 if framed => record[0] = 7,
                    3 if framed => record[4] = 99,
                    4 if proto => record.extend([0x0a, 0xff]),
                    _ => {
                        all.push(Some(record));
                        continue;
                    }
                }
                bad.push(index);
                all.push(Some(record));
            }
            let damaged: BinaryArray = all.into_iter().collect();
            let mut decoder = format.decoder(&schema(), &[0, 1, 7]).unwrap();
            decoder.prepare(&damaged).unwrap();
            let sifted =
                decode_with_policy(Decoding { decoder: decoder.as_mut(), records: &damaged }, OnBad::LeaveOut).unwrap();
            let found: Vec<usize> = sifted.bad.iter().map(|bad| bad.index).collect();
            assert_eq!(found, bad, "{format:?} {:?}", sifted.bad.first());
            let kept: Vec<u32> = (0..60).filter(|index| !bad.contains(&(*index as usize))).collect();
            let kept = arrow::compute::take_record_batch(
                &given.project(&[0, 1, 7]).unwrap(),
                &arrow::array::UInt32Array::from(kept),
            )
            .unwrap();
            assert_eq!(texts(&sifted.rows), texts(&kept));
        }
    });
}

#[test]
fn a_tombstone_is_a_row_of_null_and_an_unknown_schema_is_bad_but_nobody_who_answers_is_not() {
    let shelf = Arc::new(Shelf::default());
    let table = Arc::new(Schema::new(vec![Field::new("name", DataType::Utf8, true)]));
    for format in formats(&shelf) {
        let names: ArrayRef = Arc::new(StringArray::from(vec!["a", "b"]));
        let records =
            format.encoder(&table).unwrap().encode(&RecordBatch::try_from_iter([("name", names)]).unwrap()).unwrap();
        let records = BinaryArray::from_iter([Some(records.value(0)), None, Some(records.value(1))]);
        let mut decoder = format.decoder(&table, &[0]).unwrap();
        decoder.prepare(&records).unwrap();
        assert_eq!(texts(&decoder.decode(&records).unwrap()), ["\"a\"", "NULL", "\"b\""]);
        if format!("{format:?}").contains("Some(Registry") {
            let unknown = BinaryArray::from_iter_values([[0, 0, 0, 0, 77, 0]]);
            decoder.prepare(&unknown).unwrap();
            assert!(decoder.decode(&unknown).unwrap_err().reason.contains("no schema 77"));
            let away = BinaryArray::from_iter_values([[0, 0, 0, 255, 77, 0]]);
            let error = decoder.prepare(&away).unwrap_err();
            assert_eq!(error.kind(), highwater::error::ErrorKind::Unavailable);
        }
    }
}

#[test]
fn messages_of_older_and_newer_schemas_become_rows_of_the_table() {
    let shelf = Arc::new(Shelf::default());
    let field = |name, kind| Field::new(name, kind, true);
    let old = Arc::new(Schema::new(vec![field("id", DataType::Int32), field("gone", DataType::Utf8)]));
    let new = Arc::new(Schema::new(vec![field("more", DataType::Utf8), field("id", DataType::Int64)]));
    for format in formats(&shelf).split_off(2) {
        let texts_of = |value: &str| -> ArrayRef { Arc::new(StringArray::from(vec![value])) };
        let ids: ArrayRef = Arc::new(arrow::array::Int32Array::from(vec![1]));
        let first =
            RecordBatch::try_from_iter_with_nullable([("id", ids, true), ("gone", texts_of("x"), true)]).unwrap();
        let ids: ArrayRef = Arc::new(Int64Array::from(vec![1_i64 << 40]));
        let second =
            RecordBatch::try_from_iter_with_nullable([("more", texts_of("y"), true), ("id", ids, true)]).unwrap();
        let first = format.encoder(&old).unwrap().encode(&first).unwrap();
        let second = format.encoder(&new).unwrap().encode(&second).unwrap();
        assert_ne!(first.value(0)[..5], second.value(0)[..5], "each has a number of its own");
        let mixed = BinaryArray::from_iter_values([first.value(0), second.value(0), first.value(0)]);
        let mut decoder = format.decoder(&new, &[1, 0]).unwrap();
        decoder.prepare(&mixed).unwrap();
        let read = decoder.decode(&mixed).unwrap();
        assert_eq!(texts(&read), ["1 NULL", "1099511627776 \"y\"", "1 NULL"]);
    }
}

/// A schema id that the registry does not know yet is requested again for later records.
#[test]
fn a_schema_that_comes_late_is_read_when_it_is_there() {
    let (here, late) = (Arc::new(Shelf::default()), Arc::new(Shelf::default()));
    let table = Arc::new(Schema::new(vec![Field::new("name", DataType::Utf8, true)]));
    for (writes, reads) in formats(&here).into_iter().zip(formats(&late)).skip(2) {
        let names: ArrayRef = Arc::new(StringArray::from(vec!["a"]));
        let records =
            writes.encoder(&table).unwrap().encode(&RecordBatch::try_from_iter([("name", names)]).unwrap()).unwrap();
        let mut decoder = reads.decoder(&table, &[0]).unwrap();
        decoder.prepare(&records).unwrap();
        assert!(decoder.decode(&records).unwrap_err().reason.contains("has no schema"));
        late.0.lock().unwrap().clone_from(&here.0.lock().unwrap());
        decoder.prepare(&records).unwrap();
        assert_eq!(texts(&decoder.decode(&records).unwrap()), ["\"a\""]);
    }
}

/// A registry keeps what a schema refers to apart from it.
#[test]
fn schemas_that_refer_to_others_are_read_with_them() {
    let shelf = Arc::new(Shelf::default());
    let add = |language, text: &str, references: &[(&str, &str)]| {
        let references = references.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned())).collect();
        let schema = RegisteredSchema::new(language, text.to_owned(), references);
        shelf.id_of("s", &schema).unwrap() as u8
    };
    let avro = |registry| Format::Avro(avro_messages::Settings { registry, ..Default::default() });
    let person = r#"{"type":"record","name":"Person","namespace":"people","fields":[{"name":"name","type":"string"}]}"#;
    let order = r#"{"type":"record","name":"Order","namespace":"shop","fields":[
        {"name":"buyer","type":"people.Person"},{"name":"seller","type":["null","people.Person"]},{"name":"n","type":"int"}]}"#;
    let id = add(schemas::Language::Avro, order, &[("people.Person", person)]);
    let name = DataType::Struct(vec![Field::new("name", DataType::Utf8, true)].into());
    let columns = vec![Field::new("seller", name.clone(), true), Field::new("n", DataType::Int64, true)];
    let table: SchemaRef = Arc::new(Schema::new(columns));
    let record = BinaryArray::from_iter_values([[0, 0, 0, 0, id, 2, b'a', 2, 2, b'b', 14]]);
    for (columns, row) in [(vec![0, 1], r#"{name: b} 7"#), (vec![1], "7")] {
        let mut decoder = avro(registry(&shelf)).decoder(&table, &columns).unwrap();
        decoder.prepare(&record).unwrap();
        assert_eq!(texts(&decoder.decode(&record).unwrap()), [row]);
    }

    // what Kafka Connect registers: decimals and dates of files that every registry has, and a reference with the name of any file
    let text = r#"syntax = "proto3"; import "message.proto"; import "confluent/type/decimal.proto"; import "google/type/date.proto";
        message Sale { confluent.type.Decimal price = 1 [(confluent.field_meta) = { params: [{ key: "scale", value: "2" }] }];
          google.type.Date day = 2; Kind kind = 3; }"#;
    let kinds = "syntax = \"proto3\"; enum Kind { NONE = 0; CAT = 1; }";
    let id = add(schemas::Language::Protobuf, text, &[("message.proto", kinds)]);
    let columns = vec![
        Field::new("price", DataType::Decimal128(10, 2), true),
        Field::new("day", DataType::Date32, true),
        Field::new("kind", DataType::Utf8, true),
    ];
    let table: SchemaRef = Arc::new(Schema::new(columns));
    let format = Format::Protobuf(protobuf::Settings { registry: registry(&shelf), ..Default::default() });
    // 12.34, 2026-01-02, CAT
    let price = [10, 6, 10, 2, 4, 210, 24, 2];
    let day = [18, 7, 8, 234, 15, 16, 1, 24, 2];
    let message = [&[0, 0, 0, 0, id, 0][..], &price, &day, &[24, 1]].concat();
    let record = BinaryArray::from_iter_values([message]);
    let mut decoder = format.decoder(&table, &[0, 1, 2]).unwrap();
    decoder.prepare(&record).unwrap();
    assert_eq!(texts(&decoder.decode(&record).unwrap()), ["12.34 2026-01-02 \"CAT\""]);
}

/// Files are called as their authors like, lie in folders, and come from editors that mark them.
#[test]
fn a_proto_file_may_have_any_name_and_import_from_the_folders_above() {
    let folder = tempfile::tempdir().unwrap();
    let inner = folder.path().join("acme");
    fs::create_dir(&inner).unwrap();
    let write = |path: PathBuf, text: &str| fs::write(path, format!("\u{feff}syntax = \"proto3\"; {text}")).unwrap();
    write(folder.path().join("message.proto"), "package top; message Top { int32 n = 1; }");
    write(inner.join("money.proto"), "package acme; message Money { confluent.type.Decimal amount = 1; }");
    // beside a file of the same name above it
    let text =
        "import \"message.proto\"; import \"acme/money.proto\"; message Row { top.Top top = 1; acme.Money money = 2; }";
    write(inner.join("message.proto"), text);
    let error = protobuf::DeclaredMessage::read(&inner.join("message.proto"), None).unwrap_err();
    assert!(error.to_string().contains("confluent.type.Decimal"), "it is not imported: {error}");
    let text =
        "package acme; import \"confluent/type/decimal.proto\"; message Money { confluent.type.Decimal amount = 1; }";
    write(inner.join("money.proto"), text);
    let declared = protobuf::DeclaredMessage::read(&inner.join("message.proto"), None).unwrap();
    let amount = DataType::Struct(vec![Field::new("amount", DataType::Decimal128(20, 3), true)].into());
    let table: SchemaRef = Arc::new(Schema::new(vec![Field::new("money", amount, true)]));
    let format = Format::Protobuf(protobuf::Settings { message: Some(declared), registry: None });
    let given = BinaryArray::from_iter_values([&br#"{"money":{"amount":-123.456}}"#[..], b"{}"]);
    let rows = Format::named("json").unwrap().decoder(&table, &[0]).unwrap().decode(&given).unwrap();
    let records = format.encoder(&table).unwrap().encode(&rows).unwrap();
    assert_eq!(texts(&format.decoder(&table, &[0]).unwrap().decode(&records).unwrap()), texts(&rows));
}

#[test]
fn columns_from_which_no_message_follows_are_a_mistake_of_the_definition() {
    let columns = Schema::new(["userId", "user_id"].map(|name| Field::new(name, DataType::Int32, true)).to_vec());
    let error = Format::named("protobuf").unwrap().encoder(&Arc::new(columns)).err().unwrap();
    assert_eq!(error.kind(), highwater::error::ErrorKind::Invalid, "{error}");
}

#[test]
fn message_indexes_count_the_messages_that_the_text_declares() {
    let nested = "message A { int32 n = 1; } message B { int32 n = 2; }";
    let entry = "message TagsEntry { option map_entry = true; string key = 1; string value = 2; }";
    let table = Arc::new(Schema::new(vec![Field::new("n", DataType::Int32, true)]));
    let rows =
        RecordBatch::try_new(Arc::clone(&table), vec![Arc::new(arrow::array::Int32Array::from(vec![7]))]).unwrap();
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("outer.proto");
    // indexes are doubled
    for (tags, index) in
        [("map<string, string> tags = 1;".into(), 2), (format!("repeated TagsEntry tags = 1; {entry}"), 4)]
    {
        fs::write(&path, format!("syntax = \"proto3\"; message Outer {{ {tags} {nested} }}")).unwrap();
        let message = protobuf::DeclaredMessage::read(&path, Some("Outer.B")).ok();
        let format = Format::Protobuf(protobuf::Settings { message, registry: registry(&Arc::default()) });
        let written = format.encoder(&table).unwrap().encode(&rows).unwrap();
        assert_eq!(written.value(0)[5..], [4, 0, index, 0x10, 7], "{tags}");
        // the second is of a writer that counts the entry type in any case
        let records = BinaryArray::from_iter_values([written.value(0), &[0, 0, 0, 0, 0, 4, 0, 4, 0x10, 7]]);
        let mut decoder = format.decoder(&table, &[0]).unwrap();
        decoder.prepare(&records).unwrap();
        let read = decoder.decode(&records).unwrap();
        assert_eq!([read.slice(0, 1), read.slice(1, 1)], [rows.clone(), rows.clone()], "{tags}");
    }
}

#[test]
fn a_message_is_found_in_what_declares_it() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("kinds.proto"), "syntax = \"proto3\"; enum Kind { NONE = 0; CAT = 1; }").unwrap();
    let path = folder.path().join("animals.proto");
    fs::write(
        &path,
        r#"syntax = "proto3"; package zoo; import "kinds.proto"; import "google/protobuf/wrappers.proto";
           message Animal { string name = 1; Kind kind = 3; google.protobuf.Int64Value age = 4; map<string, int32> meals = 5;
             message Cage { int32 number = 1; } repeated Cage cages = 6; }
           message Other { Other other = 1; }"#,
    )
    .unwrap();
    let declared = |name: &str| protobuf::DeclaredMessage::read(&path, Some(name));
    assert!(
        protobuf::DeclaredMessage::read(&path, None)
            .unwrap_err()
            .advice()
            .unwrap()
            .contains("zoo.Animal, zoo.Animal.Cage, zoo.Other")
    );
    assert_eq!(declared("zoo.Anmal").unwrap_err().advice(), Some("did you mean 'zoo.Animal'?"));
    let format =
        Format::Protobuf(protobuf::Settings { message: Some(declared("zoo.Animal").unwrap()), registry: None });
    let item = DataType::Struct(vec![Field::new("number", DataType::Int64, true)].into());
    let entry = DataType::Struct(
        vec![Field::new("key", DataType::Utf8, false), Field::new("value", DataType::Int64, true)].into(),
    );
    let table: SchemaRef = Arc::new(Schema::new(vec![
        Field::new("name", DataType::Utf8, true),
        Field::new("kind", DataType::Utf8, true),
        Field::new("age", DataType::Int64, true),
        Field::new("meals", DataType::Map(Arc::new(Field::new("entries", entry, false)), false), true),
        Field::new("cages", DataType::List(Arc::new(Field::new_list_field(item, true))), true),
    ]));
    let text = r#"{"name":"Tom","kind":"CAT","age":9,"meals":{"fish":2},"cages":[{"number":1},{"number":2}]}"#;
    let all: Vec<usize> = (0..5).collect();
    let given = BinaryArray::from_iter_values([text.as_bytes(), b"{}"]);
    let rows = Format::named("json").unwrap().decoder(&table, &all).unwrap().decode(&given).unwrap();
    let records = format.encoder(&table).unwrap().encode(&rows).unwrap();
    let mut decoder = format.decoder(&table, &all).unwrap();
    let read = decoder.decode(&records).unwrap();
    let mut encoder = Format::named("json").unwrap().encoder(&table).unwrap();
    let written = encoder.encode(&read).unwrap();
    assert_eq!(str::from_utf8(written.value(0)).unwrap(), text);
    assert_eq!(
        str::from_utf8(written.value(1)).unwrap(),
        r#"{"name":"","kind":"NONE","age":null,"meals":{},"cages":[]}"#
    );
    let other = Format::Protobuf(protobuf::Settings { message: Some(declared("zoo.Other").unwrap()), registry: None });
    let error = other.encoder(&table).err().unwrap();
    assert!(error.to_string().contains("message \"zoo.Other\" has no field \"name\""), "{error}");
}

// Topics, with a registry over HTTP.

/// Four endpoints of a registry, on loopback.
struct Stub {
    url: String,
    asked: Arc<Mutex<Vec<String>>>,
}

impl Stub {
    fn start() -> Stub {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/api", listener.local_addr().unwrap());
        let asked: Arc<Mutex<Vec<String>>> = Arc::default();
        let noted = Arc::clone(&asked);
        thread::spawn(move || {
            let mut schemas: Vec<(String, Value)> = Vec::new();
            for stream in listener.incoming() {
                Stub::answer(stream.unwrap(), &mut schemas, &noted);
            }
        });
        Stub { url, asked }
    }

    fn answer(stream: TcpStream, schemas: &mut Vec<(String, Value)>, asked: &Mutex<Vec<String>>) {
        let mut reader = BufReader::new(stream);
        let (mut head, mut length, mut known) = (String::new(), 0, false);
        if reader.read_line(&mut head).unwrap_or(0) == 0 {
            return;
        }
        loop {
            let mut line = String::new();
            reader.read_line(&mut line).unwrap();
            let line = line.trim_end();
            if line.is_empty() {
                break;
            }
            let (name, value) = line.split_once(": ").unwrap();
            match name.to_ascii_lowercase().as_str() {
                "content-length" => length = value.parse().unwrap(),
                // user:pass
                "authorization" => known = value == "Basic dXNlcjpwYXNz",
                _ => {}
            }
        }
        let mut body = vec![0; length];
        reader.read_exact(&mut body).unwrap();
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        let words: Vec<&str> = head.split(' ').collect();
        let path: Vec<&str> =
            words[1].strip_prefix("/api/").unwrap_or("").split('?').next().unwrap().split('/').collect();
        asked.lock().unwrap().push(format!("{} {}", words[0], path.join("/")));
        let of = |subject: &str, schemas: &[(String, Value)]| {
            schemas.iter().position(|(own, schema)| own == subject && schema["schema"] == body["schema"])
        };
        let (status, answer) = match (words[0], path.as_slice()) {
            _ if !known => (401, json!({ "error_code": 401, "message": "who?" })),
            ("GET", ["schemas", "ids", id]) => match schemas.get(id.parse::<usize>().unwrap()) {
                Some((_, schema)) => (200, schema.clone()),
                None => (404, json!({ "error_code": 40403, "message": "no schema" })),
            },
            ("GET", ["subjects"]) => (200, schemas.iter().map(|(subject, _)| subject.as_str()).collect()),
            ("POST", ["subjects", subject]) => match of(subject, schemas) {
                Some(id) => (200, json!({ "id": id })),
                None => (404, json!({ "error_code": 40401, "message": "no subject" })),
            },
            ("POST", ["subjects", subject, "versions"]) => {
                let id = of(subject, schemas).unwrap_or_else(|| {
                    schemas.push(((*subject).to_owned(), body.clone()));
                    schemas.len() - 1
                });
                (200, json!({ "id": id }))
            }
            _ => (405, json!({ "error_code": 405, "message": "what?" })),
        };
        let answer = answer.to_string();
        let mut stream = reader.into_inner();
        let head = format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\nconnection: close\r\n\r\n", answer.len());
        stream.write_all(format!("{head}{answer}").as_bytes()).unwrap();
    }
}

/// Topics on a broker with a registry beside it.
struct Place {
    bootstrap: String,
    url: String,
    folder: tempfile::TempDir,
    login: &'static str,
}

impl Place {
    fn table(&self, name: &str, columns: &str, topic: &str, format: &str, more: &str) -> String {
        format!(
            "CREATE TABLE {name} ({columns}) WITH ('connector' = 'kafka', 'topic' = '{topic}', 'properties.bootstrap.servers' = '{}', \
             'format' = '{format}', 'schema.registry.url' = '{}'{}{more});",
            self.bootstrap, self.url, self.login
        )
    }

    /// Writes lines of CSV with these columns into the topic.
    fn write(&self, columns: &str, lines: &str, topic: &str, format: &str, more: &str) -> highwater::error::Result<()> {
        let path = self.folder.path().join(unique("in"));
        fs::write(&path, lines).unwrap();
        let text = format!(
            "CREATE TABLE f ({columns}) WITH ('connector' = 'file', 'path' = '{}', 'format' = 'csv'); {}
             INSERT INTO w SELECT * FROM f;",
            path.display(),
            self.table("w", columns, topic, format, more)
        );
        run_with(&text, &Builtin::default(), Shape::Threads(1)).1
    }

    /// The rows of the topic, or what is wrong.
    fn read(&self, columns: &str, topic: &str, format: &str, more: &str) -> highwater::error::Result<Vec<String>> {
        let sink = MemorySink::new();
        let connectors = Builtin::default().with_sink("out", Arc::new(sink.clone()));
        let more = format!(", 'scan.bounded.mode' = 'latest-offset'{more}");
        let text = format!(
            "{} CREATE TABLE out ({columns}) WITH ('connector' = 'memory'); INSERT INTO out SELECT * FROM r;",
            self.table("r", columns, topic, format, &more)
        );
        run_with(&text, &connectors, Shape::Threads(2)).1.map(|()| sorted(&sink))
    }

    /// What any registry must do with us.
    fn suite(&self, create: impl Fn(&str)) {
        for format in ["avro", "protobuf"] {
            let topic = unique(format);
            create(&topic);
            // a schema that is not there is not added unasked
            let error = self.write("id BIGINT, name STRING", "1,a\n", &topic, format, "").unwrap_err();
            assert!(error.to_string().contains(&format!("subject \"{topic}-value\"")), "{error}");
            let register = ", 'schema.registry.auto-register' = 'true'";
            self.write("id BIGINT, name STRING", "1,a\n2,\n", &topic, format, register).unwrap();
            self.write("id BIGINT, name STRING", "3,c\n", &topic, format, "").unwrap();
            // a later schema beside the first one
            self.write("id BIGINT, name STRING, n INT", "4,d,5\n", &topic, format, register).unwrap();
            let rows = self.read("n BIGINT, id BIGINT, name STRING", &topic, format, "").unwrap();
            assert_eq!(rows, ["5 4 \"d\"", "NULL 1 \"a\"", "NULL 2 NULL", "NULL 3 \"c\""]);
        }
    }
}

fn empty() -> Place {
    Place { bootstrap: String::new(), url: String::new(), folder: tempfile::tempdir().unwrap(), login: "" }
}

#[test]
fn topics_have_their_schemas_in_a_registry() {
    let broker = Broker::start(Config { listen: "127.0.0.1:0".into(), ..Config::default() }).unwrap();
    let stub = Stub::start();
    let login = ", 'schema.registry.username' = 'user', 'schema.registry.password' = 'pass'";
    let place =
        Place { bootstrap: broker.address(), url: stub.url.clone(), folder: tempfile::tempdir().unwrap(), login };
    place.suite(|topic| broker.create_topic(topic, 2).unwrap());

    // a reader asks once for each schema, and for the subject of each name strategy, whatever the number of records
    let topic = "once";
    broker.create_topic(topic, 1).unwrap();
    let lines: String = (0..5000).map(|n| format!("{n}\n")).collect();
    place.write("id BIGINT", &lines, topic, "avro", ", 'schema.registry.auto-register' = 'true', 'schema.registry.name-strategy' = 'TopicRecordName', 'avro.record-name' = 'a.b.C'").unwrap();
    stub.asked.lock().unwrap().clear();
    assert_eq!(place.read("id BIGINT", topic, "avro", "").unwrap().len(), 5000);
    let asked = std::mem::take(&mut *stub.asked.lock().unwrap());
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    asked.into_iter().for_each(|what| *counts.entry(what).or_default() += 1);
    assert!(counts.len() == 4 && counts.values().all(|count| *count == 1), "{counts:?}");
    let error = place.write("id BIGINT", "1\n", topic, "avro", "").unwrap_err();
    assert!(error.advice().unwrap_or_default().contains("auto-register"), "{error:?}");

    // a password may stand elsewhere, and is not in a URL
    let file = place.folder.path().join("password");
    fs::write(&file, "pass\n").unwrap();
    let login =
        format!(", 'schema.registry.username' = 'user', 'schema.registry.password' = '${{file:{}}}'", file.display());
    let elsewhere = Place { login: login.leak(), url: stub.url.clone(), bootstrap: broker.address(), ..empty() };
    assert_eq!(elsewhere.read("id BIGINT", topic, "avro", "").unwrap().len(), 5000);
    let text = place.table("r", "id BIGINT", topic, "avro", "").replace("http://", "http://user:pass@");
    let error = highwater::sql::plan(
        highwater::sql::Text { name: "test.sql", sql: &format!("{text} SELECT * FROM r;") },
        &[],
        &Builtin::default(),
    );
    let error = error.err().unwrap().to_string();
    assert!(error.contains("visible to everyone") && !error.contains("pass@"), "{error}");

    // who is not known gets a reason
    let stranger = Place { login: "", folder: tempfile::tempdir().unwrap(), ..place };
    let error = stranger.read("id BIGINT", topic, "avro", "").unwrap_err();
    assert!(error.to_string().contains("denies access: 401"), "{error}");
    // nobody there
    let closed = ClosedPort::new();
    let nobody = Place { url: format!("http://{}", closed.address), folder: tempfile::tempdir().unwrap(), ..stranger };
    let error = nobody.read("id BIGINT", topic, "avro", "").unwrap_err();
    assert_eq!(error.kind(), highwater::error::ErrorKind::Unavailable, "{error}");
}

/// A registry may be busy, or learn of a schema a moment after the producer has used it. The references of a schema are fetched, too.
#[test]
fn a_registry_is_asked_until_it_gives_a_schema_with_all_its_references() {
    let turn = AtomicUsize::new(0);
    let web = Web::start_with(move |path| match (turn.fetch_add(1, Ordering::SeqCst), path) {
        (0, _) => (503, Some("1".into()), "later".into()),
        (1, _) => (404, None, json!({ "error_code": 40403, "message": "no schema" }).to_string()),
        (_, "/schemas/ids/7") => {
            let references = json!([{ "name": "Kind", "subject": "kinds/all", "version": 3 }]);
            (200, None, json!({ "schema": "\"Kind\"", "references": references }).to_string())
        }
        (_, "/subjects/kinds/all/versions/3?deleted=true") => (200, None, json!({ "schema": "\"int\"" }).to_string()),
        _ => (404, None, String::new()),
    });
    let start = Instant::now();
    let found = highwater_kafka::sample::registered(&web.address, 7).unwrap();
    assert!(start.elapsed() >= Duration::from_secs(1));
    assert_eq!((found.text.as_str(), found.references.len()), ("\"Kind\"", 1));
    assert_eq!(found.references[0], ("Kind".to_owned(), "\"int\"".to_owned()));
    assert_eq!(web.take_asked().len(), 4);
}

/// A name that no other test and no earlier run uses.
fn unique(prefix: &str) -> String {
    format!("{prefix}-{:x}", rand::random::<u64>())
}

/// Apicurio, which speaks as Confluent's does.
struct Real(PathBuf);

/// Runs `tools/kafka/registry.sh` and returns its output.
fn registry_sh(directory: &Path, command: &str) -> String {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tools/kafka/registry.sh");
    let output = Command::new(script).args([command, "--dir"]).arg(directory).output().expect("bash runs registry.sh");
    assert!(output.status.success(), "registry.sh {command}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

impl Drop for Real {
    fn drop(&mut self) {
        registry_sh(&self.0, "stop");
    }
}

#[test]
#[ignore = "needs Apicurio"]
fn a_real_registry_passes_the_suite() {
    let real = Real(Path::new(env!("CARGO_TARGET_TMPDIR")).join(unique("registry")));
    let url = registry_sh(&real.0, "start");
    let broker = Broker::start(Config { listen: "127.0.0.1:0".into(), ..Config::default() }).unwrap();
    let place = Place { bootstrap: broker.address(), url, folder: tempfile::tempdir().unwrap(), login: "" };
    place.suite(|topic| broker.create_topic(topic, 2).unwrap());
}
