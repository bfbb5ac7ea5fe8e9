//! A decimal with more places than its column is rounded only if the column is declared.

use crate::support::pipeline::{Shape, run_with};
use arrow::array::{AsArray, BinaryArray};
use arrow::datatypes::{DataType, Decimal128Type, Field, Schema};
use highwater::connector::builtin::Builtin;
use highwater_format::declared::{DeclaredField, mark_inferred};
use highwater_format::{Format, avro_messages, debezium_avro};
use serde_json::json;
use std::sync::Arc;

const REFUSAL: &str = "1.2345 does not fit the inferred type DECIMAL(10, 2): declare the column";

#[test]
fn a_later_file_is_not_rounded_into_inferred_columns() {
    let run = |text: String| run_with(&text, &Builtin::default(), Shape::Threads(1)).1;
    let columns = [
        ("parquet", "unitPrice", "N"),
        ("parquet", "line", "named_struct('prices', ARRAY[N])"),
        ("avro", "price", "N"),
        ("avro", "prices", "MAP['a', N]"),
    ];
    for (format, name, value) in columns {
        let folder = tempfile::tempdir().unwrap();
        let with = |file: &str| {
            format!("WITH ('connector' = 'file', 'path' = '{}/{file}', 'format' = '{format}')", folder.path().display())
        };
        // the first and the last file have the old scale, so either can be the sample
        let write = |file: &str, number: &str| {
            let value = value.replace('N', &format!("CAST({number})"));
            run(format!("CREATE TABLE t {} AS SELECT {value} AS {name};", with(&format!("{file}.{format}")))).unwrap();
        };
        let table = with(&format!("*.{format}"));
        let read = || {
            run(format!("CREATE TABLE t {table}; CREATE TABLE o WITH ('connector' = 'blackhole') AS SELECT * FROM t;"))
        };
        write("a", "1.25 AS DECIMAL(10, 2)");
        write("b", "1.25 AS DECIMAL(12, 4)");
        write("d", "1.25 AS DECIMAL(10, 2)");
        read().unwrap();
        write("c", "1.2345 AS DECIMAL(12, 4)");
        let error = read().expect_err(value).to_string();
        assert!(error.contains(REFUSAL) && error.contains(name), "{error}");
    }
}

/// The unscaled `unitPrice DECIMAL(10, 2)` that `format` reads from `record`.
fn price(format: &Format, record: &[u8], is_inferred: bool) -> Result<i128, String> {
    let declared = DeclaredField { name: "unitPrice".into(), precision: None, parts: Vec::new() };
    let mut field = declared.on(Field::new("unitprice", DataType::Decimal128(10, 2), true));
    if is_inferred {
        mark_inferred(&mut field);
    }
    let mut decoder = format.decoder(&Arc::new(Schema::new(vec![field])), &[0]).unwrap();
    let rows = decoder.decode(&BinaryArray::from_iter_values([record])).map_err(|bad| bad.reason)?;
    let column = if format.changes() { rows.column(1).as_struct().column(0) } else { rows.column(0) };
    Ok(column.as_primitive::<Decimal128Type>().value(0))
}

#[test]
fn a_record_is_rounded_only_into_declared_columns() {
    let check = |format: Format, record: &[u8]| {
        assert_eq!(price(&format, record, false), Ok(123), "{format:?}");
        let reason = price(&format, record, true).unwrap_err();
        assert!(reason.contains(REFUSAL), "{reason}");
    };
    let name = "org.apache.kafka.connect.data.Decimal";

    let field = json!({ "field": "unitPrice", "type": "bytes", "name": name, "parameters": { "scale": "4" } });
    let schema = json!({ "type": "struct", "fields": [{ "field": "after", "type": "struct", "fields": [field] }] });
    for value in [json!("MDk="), json!(1.2345)] {
        let event = json!({ "schema": schema, "payload": { "op": "c", "after": { "unitPrice": value } } });
        check(Format::named("debezium-json").unwrap(), event.to_string().as_bytes());
    }

    let logical = json!({ "type": "bytes", "logicalType": "decimal", "precision": 12, "scale": 4 });
    let named = json!({ "type": "bytes", "connect.name": name, "connect.parameters": { "scale": "4" } });
    let row = |kind| json!({ "type": "record", "name": "row", "fields": [{ "name": "unitPrice", "type": kind }] });
    let settings =
        |schema: serde_json::Value| avro_messages::Settings { schema: Some(schema.to_string()), ..Default::default() };
    // two bytes with 12345
    check(Format::Avro(settings(row(&logical))), &[4, 0x30, 0x39]);
    for kind in [&logical, &named] {
        let fields = json!([{ "name": "after", "type": row(kind) }, { "name": "op", "type": "string" }]);
        let avro = settings(json!({ "type": "record", "name": "change", "fields": fields }));
        check(Format::DebeziumAvro(debezium_avro::Settings { avro, ..Default::default() }), &[4, 0x30, 0x39, 2, b'c']);
    }
}
