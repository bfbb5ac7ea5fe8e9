//! `json`: one object in each record; columns are found by name.
//!
//! Reading: a column is the field with its name, as the table declares it or else in another case. A field that is missing or null is NULL.
//! Unknown fields are ignored. If a field is repeated, the last one counts. A timestamp is RFC 3339 (`2024-05-01T12:00:00Z`), SQL text
//! (`2024-05-01 12:00:00.5`) or a number since 1970 in the column's own unit: microseconds for TIMESTAMP(6), milliseconds for TIMESTAMP(3).
//! BYTES are hexadecimal digits, or with `json.dialect` = `flink` base64. Numbers and booleans may come as strings, and any value becomes text in a STRING column. A record has
//! exactly one object, nested at most [`DEPTH_MAX`](crate::json_scan::DEPTH_MAX) deep.
//!
//! Writing: one object a row, without a newline in it. NULL is written (`"a":null`) as Flink does, unless `json.encode.nulls` is false.
//! Numbers that JSON does not have are strings: `"NaN"`, `"Infinity"`, `"-Infinity"`.
//! Timestamps are written as Flink does, `2024-05-01 12:00:00.5`, or with `json.timestamp-format.standard` = `ISO-8601` as
//! `2024-05-01T12:00:00.5`; with a time zone they end in its offset. With `json.dialect` = `flink` other values are as Flink writes them,
//! too.

pub(crate) mod by_name;
pub(crate) mod columns;
pub(crate) mod connect;
mod envelope;
pub mod framing;
mod non_finite;
pub(crate) mod padding;
pub(crate) mod schema;
mod writer;

use crate::column_mapping::with_field_names;
use crate::declared::{DeclaredField, has_inferred_columns, same_name, with_names};
use crate::json_scan::{Scanner, unquoted};
use crate::records::RecordWriter;
use crate::scalars::out_of_range;
use crate::unmatched::warn_if_no_column_matches;
use crate::variant::text::single_value;
use crate::{BadRecord, CONVERT, Decode, Encode, RECORD_BYTES_MAX, in_batches, reason, warn_once};
use arrow::array::{Array, ArrayRef, BinaryArray, RecordBatchOptions, StringArray, StructArray, new_empty_array};
use arrow::datatypes::{DataType, Field, Fields, Schema, SchemaRef};
use arrow::json::EncoderOptions;
use arrow::json::writer::make_encoder;
use by_name::{ABSENT, GROUP_ROWS, ValuesByName};
use columns::{ColumnReader, Context, Mismatch, QuotedJson, earlier, values_for};
use highwater_core::batch::Batch;
use highwater_core::error::{Error, Result};
use highwater_core::text::without_mark;
use padding::Padding;
use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

/// Settings of the format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// True if NULL is written, false if its field is left out.
    pub nulls: bool,
    /// True if timestamps have a `T` between date and time, false for a space.
    pub iso_timestamps: bool,
    /// True for values as Flink reads and writes them: BYTES in base64, a TIMESTAMP_LTZ with `Z`, 2.9 as the INT 2.
    pub flink: bool,
    /// The schema registry, if records begin with the id of a JSON Schema.
    pub registry: Option<crate::schemas::Registry>,
}

impl Default for Settings {
    fn default() -> Self {
        Settings { nulls: true, iso_timestamps: false, flink: false, registry: None }
    }
}

/// The end of the reason for a value that does not fit its inferred column.
#[doc(hidden)]
pub const NOT_IN_SAMPLE: &str =
    " (the sample had no such value: raise the setting 'inference_sample', or declare the columns)";

/// Decodes JSON objects into rows.
pub struct JsonDecoder {
    /// The columns that are read.
    schema: SchemaRef,
    parts: Vec<ColumnReader>,
    /// The names of all columns of the table.
    column_names: Vec<String>,
    /// True once the first records have been checked for fields of the table.
    known: bool,
    /// True if the columns are inferred, so that other fields are reported.
    is_inferred: bool,
}

impl JsonDecoder {
    /// Makes a decoder for the columns `columns` of `schema`.
    pub fn new(schema: &SchemaRef, columns: &[usize], settings: &Settings) -> Result<Self> {
        let read = Arc::new(schema.project(columns).map_err(|error| Error::internal(reason(&error)))?);
        let reader = |field| ColumnReader::new(field).map(|reader| reader.with_flink(settings.flink));
        let parts = read.fields().iter().map(reader).collect::<Result<_, _>>();
        Ok(JsonDecoder {
            schema: read,
            parts: parts.map_err(|mismatch| Error::invalid(format!("format 'json': {mismatch}")))?,
            column_names: schema.fields().iter().map(|field| DeclaredField::of(field).name).collect(),
            known: false,
            is_inferred: has_inferred_columns(schema),
        })
    }

    /// A decoder for the rows of a database, or for their changes. A VARIANT column comes as a string with the database's text, so that
    /// it keeps its white space, and `null` differs from NULL.
    pub fn for_database(schema: &SchemaRef, columns: &[usize], are_changes: bool) -> Result<Box<dyn Decode>> {
        let mut decoder = JsonDecoder::new(schema, columns, &Settings::default())?;
        for part in &mut decoder.parts {
            let columns = if are_changes { part.fields_mut() } else { std::slice::from_mut(part) };
            columns.iter_mut().for_each(|column| column.quoted_json = QuotedJson::Always);
        }
        Ok(Box::new(decoder))
    }

    /// Reads the records of `range`. A value that does not fit is NULL if `lenient`.
    fn read(&mut self, records: &BinaryArray, range: Range<usize>, lenient: bool) -> Result<Batch, BadRecord> {
        let mut found = values_for(&self.parts, range.len());
        if self.is_inferred {
            found.count_fields_except(&self.column_names);
        }
        let texts = Texts::new(records, range.clone());
        let mut bad = texts.take_all(&mut found, |index| records.is_valid(index)).err();
        let scanned = range.start..bad.as_ref().map_or(range.end, |bad| bad.index);
        if records.null_count() > 0
            && let Err(reason) = tombstone(&self.schema)
            && let Some(index) = scanned.into_iter().find(|index| records.is_null(*index))
        {
            bad = Some(BadRecord { index, reason });
        }
        let end = bad.as_ref().map_or(range.end, |bad| bad.index) - range.start;
        // earlier records may still have values that do not fit
        let (mut columns, mut first) = (Vec::with_capacity(self.parts.len()), None);
        for (column, (part, values)) in self.parts.iter().zip(&found.values).enumerate() {
            let context = Context { lenient, padding: texts.padding(), fields: found.fields(column) };
            let column = if envelope::is_payload(part, texts.all) {
                let schema_of = |row: usize| envelope::schema_of(text_of(records.value(range.start + row)).ok()?);
                envelope::payloads(part, &values[..end], schema_of, context)
            } else {
                part.column(&values[..end], context)
            };
            match column {
                Ok(column) => columns.push(column),
                Err(mut mismatch) => {
                    mismatch.path.insert(0, part.name.clone());
                    first = earlier(first, mismatch);
                }
            }
        }
        if let Some(mismatch) = first {
            let mut reason = explain(&mismatch);
            if self.parts.iter().any(|part| part.is_inferred && mismatch.path.first() == Some(&part.name)) {
                reason.push_str(NOT_IN_SAMPLE);
            }
            return Err(BadRecord { index: range.start + mismatch.row, reason });
        }
        if let Some(bad) = bad {
            return Err(bad);
        }
        found.report_new_fields("");
        if !self.known
            && let Some(index) = range.clone().find(|index| records.is_valid(*index))
        {
            self.known = true;
            let absent = self.parts.iter().zip(&found.values).filter(|(_, values)| values.iter().all(Option::is_none));
            let absent: Vec<&str> = absent.map(|(part, _)| part.name.as_str()).collect();
            self.warn_of_absent_columns(records.value(index), &absent, found.found_any);
        }
        let options = RecordBatchOptions::new().with_row_count(Some(range.len()));
        let rows = Batch::try_new_with_options(Arc::clone(&self.schema), columns, &options);
        rows.map_err(|error| BadRecord { index: range.start, reason: reason(&error) })
    }

    /// Warns if `record` shows why the columns `absent` have no value in the first records: they are in an envelope, or the records have no
    /// column of the table at all. `found_any` is true if one of them has a column that is read.
    fn warn_of_absent_columns(&self, record: &[u8], absent: &[&str], found_any: bool) {
        if absent.is_empty() {
            return;
        }
        let fields = text_of(record).map(fields_of).unwrap_or_default();
        let has = |fields: &[(Cow<str>, &str)], column: &str| fields.iter().any(|(name, _)| same_name(name, column));
        let is_envelope = |name: &str| !self.column_names.iter().any(|column| same_name(column, name));
        for (name, value) in fields.iter().filter(|(name, value)| value.starts_with('{') && is_envelope(name)) {
            let inner = fields_of(value);
            let mut nested = absent.to_vec();
            nested.retain(|column| has(&inner, column) && !has(&fields, column));
            if !nested.is_empty() {
                let is_change = has(&fields, "op") || has(&inner, "op");
                let or_changes = if is_change { ", or read changes as 'debezium-json'" } else { "" };
                return warn_once(format!(
                    "the records have {} only inside \"{name}\", so the table has NULL there: declare \"{name}\" as a ROW{or_changes}",
                    nested.join(", ")
                ));
            }
        }
        if !found_any {
            warn_if_no_column_matches(&self.column_names, &fields.iter().map(|(name, _)| name).collect::<Vec<_>>());
        }
    }
}

/// The names and values of the fields of `object`, as far as it is one.
pub fn fields_of(object: &str) -> Vec<(Cow<'_, str>, &str)> {
    let mut fields = Vec::new();
    let _ = Scanner::new(object).object(|name, value| {
        fields.extend(unquoted(name).ok().map(|name| (name, value)));
        Ok(())
    });
    fields
}

impl Decode for JsonDecoder {
    fn decode(&mut self, records: &BinaryArray) -> Result<Batch, BadRecord> {
        let schema = Arc::clone(&self.schema);
        in_batches(&schema, records.len(), |range| self.read(records, range, false))
    }

    fn decode_leniently(&mut self, record: &[u8]) -> Option<Batch> {
        self.read(&BinaryArray::from_iter_values([record]), 0..1, true).ok()
    }
}

/// Calls `each` with the name (in quotes) and the value of each field of a record, which must be one object.
pub(crate) fn object<'a>(
    record: &'a [u8],
    each: impl FnMut(&'a str, &'a str) -> Result<(), String>,
) -> Result<(), String> {
    one_object(text_of(record)?, |object| object.object(each))
}

/// The records of a range as text. All are checked for UTF-8 at once, which is cheaper than one by one.
pub(crate) struct Texts<'a> {
    records: &'a BinaryArray,
    /// All records of the range, or nothing if one is not UTF-8.
    all: &'a str,
    range: Range<usize>,
}

impl<'a> Texts<'a> {
    pub fn new(records: &'a BinaryArray, range: Range<usize>) -> Self {
        let (start, end) = (records.value_offsets()[range.start], records.value_offsets()[range.end]);
        let all = std::str::from_utf8(&records.value_data()[start as usize..end as usize]).unwrap_or_default();
        Texts { records, all, range }
    }

    pub fn padding(&self) -> Padding<'a> {
        Padding(self.all)
    }

    /// Stores the fields of each record that `is_read` in `found`.
    ///
    /// # Errors
    /// The first record that is not one object. Those before it are stored.
    pub fn take_all(&self, found: &mut ValuesByName<'a, '_>, is_read: impl Fn(usize) -> bool) -> Result<(), BadRecord> {
        for first in self.range.clone().step_by(GROUP_ROWS) {
            let group = (first..self.range.end.min(first + GROUP_ROWS)).filter(|index| is_read(*index));
            if self.take_group(found, first, group.clone()) {
                continue;
            }
            for index in group {
                let row = index - self.range.start;
                found.clear(row);
                text_of(self.records.value(index))
                    .and_then(|text| one_object(text, |object| found.take_object(row, object)))
                    .map_err(|reason| BadRecord { index, reason })?;
            }
        }
        Ok(())
    }

    /// Scans the records `group` in lockstep. False if one may be bad. Its scan can run into the next record, so the error is of no use.
    fn take_group(
        &self,
        found: &mut ValuesByName<'a, '_>,
        first: usize,
        mut group: impl Iterator<Item = usize> + Clone,
    ) -> bool {
        let offsets = self.records.value_offsets();
        let start_of = |index: usize| (offsets[index] - offsets[self.range.start]) as usize;
        let mut starts = [ABSENT; GROUP_ROWS];
        for index in group.clone() {
            if !self.all.is_char_boundary(start_of(index)) || start_of(index + 1) - start_of(index) > RECORD_BYTES_MAX {
                return false;
            }
            starts[index - first] = start_of(index) as u32;
        }
        let Ok(ends) = found.take_group(first - self.range.start, self.all, starts) else { return false };
        group.all(|index| Scanner::at(self.all, ends[index - first] as usize).ends_at(start_of(index + 1)))
    }
}

pub(crate) fn text_of(record: &[u8]) -> Result<&str, String> {
    if record.len() > RECORD_BYTES_MAX {
        return Err(format!("the record has {} bytes, more than {RECORD_BYTES_MAX}", record.len()));
    }
    let record = without_mark(record);
    std::str::from_utf8(record)
        .map_err(|error| format!("not UTF-8 at byte {} of the record: {CONVERT}", error.valid_up_to()))
}

/// Lets `consume` read the record `text`, which must be one object.
pub(crate) fn one_object<'a>(
    text: &'a str,
    consume: impl FnOnce(&mut Scanner<'a>) -> Result<(), String>,
) -> Result<(), String> {
    let mut scanner = Scanner::new(text);
    match scanner.peek() {
        None => Err("the record is empty".into()),
        Some(b'{') => consume(&mut scanner).map_err(|reason| match text.trim() {
            "{" => "an object that does not end; a large file must not mix indented objects with lines".into(),
            _ => reason,
        }),
        Some(b'[') => Err("an array, not an object: only a complete array of objects is read as rows".into()),
        Some(_) => Err("not an object".into()),
    }?;
    match scanner.peek() {
        None => Ok(()),
        Some(_) => Err("more than one value in the record".into()),
    }
}

/// A tombstone becomes a row of NULLs, which is an error if a column of `schema` is NOT NULL.
pub(crate) fn tombstone(schema: &Schema) -> Result<(), String> {
    match schema.fields().iter().find(|field| !field.is_nullable()) {
        Some(field) => Err(format!("no value, but column \"{}\" is NOT NULL", DeclaredField::of(field).name)),
        None => Ok(()),
    }
}

/// The error message for a value that does not fit, with the path of its column.
pub(crate) fn explain(mismatch: &Mismatch) -> String {
    let mut text = mismatch.reason.clone();
    // A record may be long; an error message should not be.
    if let Some((end, _)) = text.char_indices().nth(200) {
        text.truncate(end);
        text.push('…');
    }
    match mismatch.path.is_empty() {
        true => text,
        false => format!("column \"{}\": {text}", mismatch.path.join(".")),
    }
}

/// Reads JSON `values` as a column of type `to` would. If `lenient`, a part that does not fit is NULL.
///
/// # Errors
/// The reason why a value does not fit.
pub fn read_values(values: &StringArray, to: &DataType, lenient: bool) -> Result<ArrayRef, String> {
    let reader = ColumnReader::new(&Arc::new(Field::new("value", to.clone(), true)))?;
    let values: Vec<_> = values.iter().map(|value| by_name::non_null(single_value(value?)?)).collect();
    reader.column(&values, Context { lenient, ..Context::default() }).map_err(|mismatch| explain(&mismatch))
}

/// Encodes rows as JSON objects.
pub struct JsonEncoder {
    fields: Fields,
    options: EncoderOptions,
    records: RecordWriter,
}

impl JsonEncoder {
    /// Makes an encoder for rows with the columns of `schema`.
    pub fn new(schema: &SchemaRef, settings: &Settings) -> Result<Self> {
        let named = with_names(schema);
        let fields: Fields = named.fields().iter().map(|field| field.as_ref().clone().with_nullable(true)).collect();
        let options = writer::encoder_options(settings);
        // types that JSON cannot hold are refused before the first row
        for field in &fields {
            let column = new_empty_array(field.data_type());
            make_encoder(field, column.as_ref(), &options).map_err(|error| {
                Error::invalid(format!("format 'json' cannot write column \"{}\": {}", field.name(), reason(&error)))
            })?;
        }
        Ok(JsonEncoder { fields, options, records: RecordWriter::default() })
    }
}

impl Encode for JsonEncoder {
    fn encode(&mut self, rows: &Batch) -> Result<BinaryArray> {
        let mismatch = |error| Error::invalid(format!("format 'json' cannot write these columns: {}", reason(&error)));
        let own = rows.columns().iter().zip(&self.fields);
        if let Some((_, field, reason)) =
            own.clone().find_map(|(column, field)| out_of_range(column).map(|reason| (column, field, reason)))
        {
            return Err(Error::data(format!("column \"{}\": {reason}", field.name())));
        }
        let columns: Vec<ArrayRef> = own.map(|(column, field)| with_field_names(column, field.data_type())).collect();
        let objects =
            StructArray::try_new_with_length(self.fields.clone(), columns, None, rows.num_rows()).map_err(mismatch)?;
        let root = Arc::new(Field::new("row", objects.data_type().clone(), false));
        let mut encoder = make_encoder(&root, &objects, &self.options).map_err(mismatch)?;
        self.records.write(rows.num_rows(), |row, record| {
            encoder.encode(row, record);
            Ok(())
        })
    }
}

/// Each of `rows` as a JSON object, written with the default settings.
///
/// # Errors
/// [`ErrorKind::Invalid`](highwater_core::error::ErrorKind::Invalid) for a type that JSON cannot hold.
pub fn objects_of(rows: &Batch) -> Result<Vec<String>> {
    let objects = JsonEncoder::new(&rows.schema(), &Settings::default())?.encode(rows)?;
    Ok(objects.iter().map(|object| String::from_utf8_lossy(object.unwrap_or_default()).into_owned()).collect())
}
