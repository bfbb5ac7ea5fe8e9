//! Reads the column `payload` of Kafka Connect's envelope, `{"schema": …, "payload": …}`, by the logical types in each record's schema.
//!
//! STRING and VARIANT keep the encoded value, so a copy of the envelope still fits its schema.

use super::columns::{ColumnReader, Context, Encoding, Mismatch, QuotedJson};
use crate::declared::same_name;
use crate::json::connect::Node;
use crate::json_scan::Scanner;
use arrow::array::{Array, ArrayRef};
use arrow::compute::concat;
use arrow::datatypes::{DataType, TimeUnit};
use serde_json::Value;

const SCHEMA: &str = "\"schema\"";

/// True if `column` may be the payload of envelopes in `records`, and has a declared type that a schema can affect. `records` is empty
/// if one of them is not UTF-8.
pub(super) fn is_payload(column: &ColumnReader, records: &str) -> bool {
    same_name(&column.name, "payload")
        && !column.is_inferred
        && *column.field.data_type() != DataType::Utf8
        && (records.is_empty() || memchr::memmem::find(records.as_bytes(), SCHEMA.as_bytes()).is_some())
}

/// The field `schema` of `record`.
pub(super) fn schema_of(record: &str) -> Option<&str> {
    let mut schema = None;
    let scanned = Scanner::new(record).object(|name, value| {
        if name == SCHEMA {
            schema = Some(value);
        }
        Ok(())
    });
    scanned.ok().and(schema)
}

/// Builds the column of `values`. Each run of rows with the same schema is read by that schema.
pub(super) fn payloads<'a>(
    reader: &ColumnReader,
    values: &[Option<&str>],
    schema_of: impl Fn(usize) -> Option<&'a str>,
    context: Context,
) -> Result<ArrayRef, Mismatch> {
    if values.is_empty() {
        return reader.column(values, context);
    }
    let schemas: Vec<Option<&str>> = (0..values.len()).map(schema_of).collect();
    let mut columns = Vec::new();
    let mut start = 0;
    for run in schemas.chunk_by(|one, next| one == next) {
        let schema: Value = run[0].and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
        let mut reader = reader.clone();
        Node::new(&schema).configure(&mut reader);
        keep_texts(&mut reader);

        // The scanned fields begin with the first row.
        let context = Context { fields: context.fields.filter(|_| start == 0), ..context };
        let column = reader.column(&values[start..start + run.len()], context);
        columns.push(column.map_err(|mismatch| Mismatch { row: start + mismatch.row, ..mismatch })?);
        start += run.len();
    }
    let columns: Vec<&dyn Array> = columns.iter().map(AsRef::as_ref).collect();
    concat(&columns).map_err(|error| Mismatch { row: 0, path: Vec::new(), reason: error.to_string() })
}

/// Undoes the encodings of the STRING and VARIANT parts of `reader`.
fn keep_texts(reader: &mut ColumnReader) {
    reader.quoted_json = QuotedJson::Never;
    if *reader.field.data_type() == DataType::Utf8 {
        reader.encoding = Encoding::Unit(TimeUnit::Microsecond);
    }
    reader.fields_mut().iter_mut().for_each(keep_texts);
}
