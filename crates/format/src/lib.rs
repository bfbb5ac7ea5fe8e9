//! Formats: they decode bytes into batches and encode batches as bytes. Each format has its own module. A bad record is returned as a
//! value, [`BadRecord`].
//!
//! Records are a [`BinaryArray`] with one value for each record, null for a tombstone. A format handles many records at a time, because
//! decoding them one by one is slow.
//!
//! ```text
//! byte stream ── Framing::first ──▶ records ── Decode ──▶ batch          batch ── Encode ──▶ records
//! ```
//! A [`Format`] is a set of checked settings. The decoders and encoders that it makes are bound to a schema and belong to one worker.

pub mod avro;
pub mod bad_records;
pub mod change;
pub mod codecs;
pub mod column_mapping;
mod conversion;
pub mod csv;
pub mod debezium;
pub mod declared;
mod encrypted_fields;
mod field_identity;
mod file_format;
pub mod glue;
pub mod inference;
pub mod json;
pub mod json_scan;
mod lines;
mod messages;
pub mod new_fields;
mod objects;
mod panics;
pub mod parquet;
mod precision;
mod printer;
pub mod protobuf;
pub mod ranges;
pub mod raw;
mod records;
mod scalars;
pub mod schemas;
pub mod swar;
mod time_types;
mod unmatched;
pub mod variant;
mod variant_columns;
pub mod zones;

// the paths that releases have made public
pub use avro::{inference as avro_inference, messages as avro_messages};
pub use debezium::avro as debezium_avro;
pub use raw::number as raw_number;

pub use column_mapping::Missing;
pub use column_mapping::with_field_names;
pub use conversion::scalar::ScalarConversion;
pub use conversion::{UUID, display_value};
pub use file_format::FileFormat;
pub use lines::FileCompression;
pub use objects::{FileStream, ReadAt, ReadRows, WriteFile};
pub use precision::Precisions;
pub use records::{Frame, Framing, RECORD_BYTES_MAX, Records, SkippedLines};
pub use scalars::out_of_range;
pub use variant_columns::{with_json_texts, with_variants_as};

use arrow::array::{Array, BinaryArray};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::compute::concat_batches;
use arrow::datatypes::{DataType, SchemaRef};
use arrow::error::ArrowError;
use avro::scalars::with_scalars;
use encrypted_fields::EncryptionCheck;
use highwater_core::batch::{BATCH_ROWS, Batch, from_arrow, select_rows};
use highwater_core::error::{Error, Result, nearest};
use json::schema::{FramedDecoder, FramedEncoder};
use schemas::Registry;
use schemas::guids::GuidDecoder;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};
use unmatched::UnmatchedCheck;
use variant_columns::{JsonTextDecoder, JsonTextEncoder, has_variants};

/// Decodes records into rows of a fixed schema.
pub trait Decode: Send {
    /// Fetches what is needed to decode `records`, such as schemas from a registry. They are decoded next. May block until an external
    /// service answers.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`](highwater_core::error::ErrorKind::Unavailable) if there is no answer. Errors in a record are left to
    /// [`Decode::decode`].
    fn prepare(&mut self, _records: &BinaryArray) -> Result<()> {
        Ok(())
    }
    /// Examines the first record of a file, before the others. Returns true if it is a header, which names the columns and is not a row.
    ///
    /// # Errors
    /// [`ErrorKind::Data`](highwater_core::error::ErrorKind::Data) if it should be a header of the table and is not, with the most likely cause.
    fn header(&mut self, _record: &[u8]) -> Result<bool> {
        Ok(false)
    }
    /// True if `record`, which has several lines of a file, is several records that a stray quote has joined.
    fn joins_records(&self, _record: &[u8]) -> bool {
        false
    }
    /// Decodes each record into one row, in order.
    ///
    /// # Errors
    /// The first record that cannot be read, with the reason. The decoder can be used again afterwards.
    fn decode(&mut self, records: &BinaryArray) -> Result<Batch, BadRecord>;
    /// Decodes a bad record as far as possible, with NULL where a value does not fit its column. None if nothing can be read.
    fn decode_leniently(&mut self, _record: &[u8]) -> Option<Batch> {
        None
    }
    /// True if no value of a bad record can be read.
    fn is_unreadable(&mut self, record: &[u8]) -> bool {
        self.decode_leniently(record).is_none()
    }
}

/// Encodes rows of a fixed schema as records.
pub trait Encode: Send {
    /// Encodes each row as one record, in order.
    fn encode(&mut self, rows: &Batch) -> Result<BinaryArray>;
}

/// Encodes those of `rows` that are no deletions, and gives NULL for the others. Their values need not fit the format.
pub fn encode_unless_deleted(
    encoder: &mut dyn Encode,
    rows: &Batch,
    is_deletion: impl Fn(usize) -> bool,
) -> Result<BinaryArray> {
    let written = (0..rows.num_rows()).filter(|row| !is_deletion(*row));
    let values = encoder.encode(&select_rows(rows, written.map(|row| row as u32).collect())?)?;
    if values.len() == rows.num_rows() {
        return Ok(values);
    }
    let mut offsets = Vec::with_capacity(rows.num_rows() + 1);
    let mut has_value = Vec::with_capacity(rows.num_rows());
    let mut next = 0;
    offsets.push(values.value_offsets()[0]);
    for is_written in (0..rows.num_rows()).map(|row| !is_deletion(row)) {
        has_value.push(is_written && values.is_valid(next));
        next += usize::from(is_written);
        offsets.push(values.value_offsets()[next]);
    }
    Ok(BinaryArray::new(OffsetBuffer::new(offsets.into()), values.values().clone(), Some(NullBuffer::from(has_value))))
}

/// Returns the records in a message or a line; None if it is one record.
pub type MessageSplitter = fn(&[u8]) -> Option<Vec<&[u8]>>;

/// A record that a format cannot read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BadRecord {
    /// Index of the record among those given.
    pub index: usize,
    /// The reason, without the record's place: `expected a number in column "price", found "cheap"`.
    pub reason: String,
}

/// The names that [`Format::named`] accepts, the usual spelling first.
const NAMES: [&str; 8] = ["json", "csv", "raw", "text", "debezium-json", "debezium-avro", "avro", "protobuf"];

/// A format of records, with its settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Format {
    /// One column, which has the whole record.
    Raw,
    /// One column of numbers or booleans, whose bytes are the whole record.
    RawNumber(raw::number::Endianness),
    /// One JSON object in each record.
    Json(json::Settings),
    /// Fields between delimiters.
    Csv(csv::Settings),
    /// One change of a row in each record, in JSON.
    DebeziumJson(debezium::Settings),
    /// One change of a row in each record, in Avro.
    DebeziumAvro(debezium::avro::Settings),
    /// One Avro value in each record.
    Avro(avro::messages::Settings),
    /// One Protocol Buffers message in each record.
    Protobuf(protobuf::Settings),
}

impl Format {
    /// The format called `name`, with its default settings. `text` is another name for `raw`.
    pub fn named(name: &str) -> Result<Format> {
        match name {
            "json" => Ok(Format::Json(json::Settings::default())),
            "csv" => Ok(Format::Csv(csv::Settings::default())),
            "raw" | "text" => Ok(Format::Raw),
            "protobuf" => Ok(Format::Protobuf(protobuf::Settings::default())),
            "avro" => Ok(Format::Avro(avro::messages::Settings::default())),
            "debezium-json" => Ok(Format::DebeziumJson(debezium::Settings::default())),
            "debezium-avro" => Ok(Format::DebeziumAvro(debezium::avro::Settings::default())),
            _ => Err(Error::invalid(format!("unknown format '{name}'")).help(match nearest(name, NAMES) {
                Some(near) => format!("did you mean '{near}'?"),
                None => format!("the formats are {}", NAMES.join(", ")),
            })),
        }
    }

    /// True if the format's records are [changes](change) of rows.
    pub fn changes(&self) -> bool {
        matches!(self, Format::DebeziumJson(_) | Format::DebeziumAvro(_))
    }

    /// Sets the columns of the PRIMARY KEY, for formats that use it.
    pub fn with_key(self, key: &[usize]) -> Format {
        match self {
            Format::DebeziumJson(settings) => {
                Format::DebeziumJson(debezium::Settings { key: key.to_vec(), ..settings })
            }
            Format::DebeziumAvro(settings) => {
                Format::DebeziumAvro(debezium::avro::Settings { key: key.to_vec(), ..settings })
            }
            other => other,
        }
    }

    /// Sets the topic, and the `part` of its records (`key` or `value`), for formats that derive the subject of a schema from them.
    pub fn with_topic(mut self, topic: &str, part: &'static str) -> Format {
        if let Some(registry) = self.registry_mut() {
            registry.topic = (topic.to_owned(), part);
        }
        self
    }

    /// The schema registry, if records name their schemas.
    pub fn registry(&self) -> Option<Registry> {
        self.clone().registry_mut().cloned()
    }

    fn registry_mut(&mut self) -> Option<&mut Registry> {
        match self {
            Format::Json(json) | Format::DebeziumJson(debezium::Settings { json, .. }) => json.registry.as_mut(),
            Format::Avro(avro) | Format::DebeziumAvro(debezium::avro::Settings { avro, .. }) => avro.registry.as_mut(),
            Format::Protobuf(protobuf) => protobuf.registry.as_mut(),
            Format::Raw | Format::RawNumber(_) | Format::Csv(_) => None,
        }
    }

    /// Makes a decoder of records that have the columns of `schema`. It returns the columns `columns`, given by index, in order and
    /// possibly none; or, if records are changes, the columns of [`change::schema`].
    pub fn decoder(&self, schema: &SchemaRef, columns: &[usize]) -> Result<Box<dyn Decode>> {
        if has_variants(schema) && !matches!(self, Format::Json(_)) && !self.changes() {
            let strings = self.decoder(&with_variants_as(schema, &DataType::Utf8), columns)?;
            let schema = Arc::new(schema.project(columns).map_err(from_arrow)?);
            return Ok(Box::new(JsonTextDecoder { strings, schema }));
        }
        let mut decoder = self.with_avro_scalars(schema)?.own_decoder(schema, columns)?;
        if declared::has_inferred_columns(schema) && (self.is_json() || self.registry().is_some()) {
            decoder = Box::new(inference::InferredDecoder::new(decoder, self, schema));
        }
        let Some(registry) = self.registry() else { return Ok(decoder) };
        if matches!(self, Format::Json(_)) {
            decoder = Box::new(FramedDecoder::new(decoder, registry.clone())?);
        }
        if registry.schemas.is_glue() {
            return Ok(Box::new(glue::GlueDecoder::new(decoder, registry)));
        }
        let mut read = declared::with_names(&schema.project(columns).map_err(from_arrow)?);
        if self.changes() {
            read = debezium::events::envelope(&read);
        }
        let decoder = Box::new(EncryptionCheck::new(decoder, registry.clone(), read.fields().clone()));
        Ok(Box::new(GuidDecoder::new(decoder, registry)))
    }

    /// This format, for which an Avro value that is not a record is the only column of `schema`.
    fn with_avro_scalars(&self, schema: &SchemaRef) -> Result<Format> {
        match self {
            Format::Avro(settings) => with_scalars(settings, schema).map(Format::Avro),
            other => Ok(other.clone()),
        }
    }

    /// The decoder of the format itself, without the forms that Confluent's serializers add.
    fn own_decoder(&self, schema: &SchemaRef, columns: &[usize]) -> Result<Box<dyn Decode>> {
        Ok(match self {
            Format::Raw => Box::new(raw::RawDecoder::new(schema, columns)?),
            Format::RawNumber(order) => Box::new(raw::number::NumberDecoder::new(schema, columns, *order)?),
            Format::Json(settings) => Box::new(json::JsonDecoder::new(schema, columns, settings)?),
            Format::Csv(settings) => Box::new(csv::CsvDecoder::new(schema, columns, settings)?),
            Format::DebeziumJson(settings) => {
                UnmatchedCheck::wrap(debezium::DebeziumDecoder::new(schema, columns, settings)?, self, schema)
            }
            Format::DebeziumAvro(settings) => {
                UnmatchedCheck::wrap(debezium::avro::DebeziumAvroDecoder::new(schema, columns, settings)?, self, schema)
            }
            Format::Avro(settings) => {
                UnmatchedCheck::wrap(avro::messages::AvroDecoder::new(schema, columns, settings)?, self, schema)
            }
            Format::Protobuf(settings) => {
                UnmatchedCheck::wrap(protobuf::ProtobufDecoder::new(schema, columns, settings)?, self, schema)
            }
        })
    }

    /// Makes an encoder of rows with the columns of `schema`, or of changes of such rows. Columns of a batch are matched by position, not
    /// by name.
    pub fn encoder(&self, schema: &SchemaRef) -> Result<Box<dyn Encode>> {
        if has_variants(schema) && !matches!(self, Format::Json(_) | Format::DebeziumJson(_)) {
            return Ok(Box::new(JsonTextEncoder(self.encoder(&with_variants_as(schema, &DataType::Utf8))?)));
        }
        let encoder = self.with_avro_scalars(schema)?.own_encoder(schema)?;
        let encoder: Box<dyn Encode> = match (self, self.registry()) {
            (Format::Json(settings), Some(registry)) => {
                Box::new(FramedEncoder::new(encoder, schema, registry, Some(settings.clone())))
            }
            (Format::DebeziumJson(_), Some(registry)) => {
                Box::new(FramedEncoder::new(encoder, &debezium::events::envelope(schema), registry, None))
            }
            _ => encoder,
        };
        Ok(match self.registry().filter(|registry| registry.schemas.is_glue()) {
            Some(registry) => Box::new(glue::GlueEncoder::new(encoder, registry)),
            None => encoder,
        })
    }

    /// As [`Format::own_decoder`], the encoder.
    fn own_encoder(&self, schema: &SchemaRef) -> Result<Box<dyn Encode>> {
        let declared = schema;
        let schema = &declared::with_names(schema);
        let encoder: Box<dyn Encode> = match self {
            Format::Raw => Box::new(raw::RawEncoder::new(schema)?),
            Format::RawNumber(order) => Box::new(raw::number::NumberEncoder(*order)),
            Format::Json(settings) => Box::new(json::JsonEncoder::new(schema, settings)?),
            Format::Csv(settings) => Box::new(csv::CsvEncoder::new(schema, settings)?),
            Format::DebeziumJson(settings) => Box::new(debezium::DebeziumEncoder::new(schema, settings)?),
            Format::DebeziumAvro(settings) => {
                let named = debezium::avro::envelope(schema);
                let inner =
                    avro::messages::AvroEncoder::new(&debezium::avro::envelope(declared), &named, &settings.avro)?;
                Box::new(debezium::DebeziumEncoder::with(Box::new(inner)))
            }
            Format::Avro(settings) => Box::new(avro::messages::AvroEncoder::new(declared, schema, settings)?),
            Format::Protobuf(settings) => Box::new(protobuf::ProtobufEncoder::new(schema, settings)?),
        };
        let precisions = match self {
            Format::Json(json::Settings { flink: true, .. }) | Format::Csv(csv::Settings { flink: true, .. }) => {
                Precisions::of(declared)
            }
            Format::DebeziumJson(settings) if settings.json.flink => Precisions::of(declared).of_changes(),
            _ => return Ok(encoder),
        };
        Ok(Box::new(precision::CuttingEncoder(precisions, encoder)))
    }

    /// True if records are JSON objects. A stream need not have one on each line: see [`json::framing`].
    pub fn is_json(&self) -> bool {
        matches!(self, Format::Json(_) | Format::DebeziumJson(_))
    }

    /// The function that takes apart a message of this format with several records.
    pub fn message_splitter(&self) -> MessageSplitter {
        match self {
            Format::Json(json::Settings { flink: true, .. }) => |message| json::framing::split_message(message, true),
            Format::Json(_) | Format::DebeziumJson(_) => |message| json::framing::split_message(message, false),
            _ => |_| None,
        }
    }

    /// Rule by which a byte stream is split into records.
    pub fn framing(&self) -> Framing {
        match self {
            Format::Raw => Framing::Lines { skips: SkippedLines::Nothing },
            Format::Json(_) | Format::DebeziumJson(_) => Framing::Lines { skips: SkippedLines::Blank },
            Format::Csv(settings) => settings.framing(),
            // a placeholder: these formats have no files that are streams of records
            Format::RawNumber(_) | Format::Avro(_) | Format::DebeziumAvro(_) | Format::Protobuf(_) => {
                Framing::Lines { skips: SkippedLines::Nothing }
            }
        }
    }

    /// The number of lines that are skipped at the start of a file.
    pub fn title_lines(&self) -> usize {
        if let Format::Csv(settings) = self { settings.title_lines } else { 0 }
    }

    /// The file extension, without the dot.
    pub fn extension(&self) -> &'static str {
        match self {
            Format::Raw | Format::RawNumber(_) => "txt",
            Format::Json(_) | Format::DebeziumJson(_) => "jsonl",
            Format::Csv(_) => "csv",
            Format::Avro(_) | Format::DebeziumAvro(_) => "avro",
            Format::Protobuf(_) => "pb",
        }
    }
}

/// Advice for text that is not UTF-8.
const CONVERT: &str = "convert it, or set a file's 'encoding', such as 'windows-1252'";

/// Logs a warning only once in this process, because every decoder of a table notices the same problem.
fn warn_once(text: String) {
    static WARNED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let mut warned = WARNED.lock().unwrap_or_else(PoisonError::into_inner);
    if !warned.contains(&text) {
        tracing::warn!("{text}");
        warned.insert(text);
    }
}

/// Decodes `records` records in ranges of at most [`BATCH_ROWS`], which is a decoder's capacity.
fn in_batches(
    schema: &SchemaRef,
    records: usize,
    mut decode: impl FnMut(Range<usize>) -> Result<Batch, BadRecord>,
) -> Result<Batch, BadRecord> {
    match records {
        0 => Ok(Batch::new_empty(Arc::clone(schema))),
        1..=BATCH_ROWS => decode(0..records),
        _ => {
            let starts = (0..records).step_by(BATCH_ROWS);
            let parts =
                starts.map(|start| decode(start..(start + BATCH_ROWS).min(records))).collect::<Result<Vec<_>, _>>()?;
            Ok(concat_batches(schema, &parts).expect("the parts have one schema"))
        }
    }
}

/// Finds the first bad record in `range`, which must have one. The binary search decodes about twice as many records as there are.
fn first_bad(range: Range<usize>, mut decode: impl FnMut(Range<usize>) -> Result<(), String>) -> BadRecord {
    let Range { mut start, mut end } = range;
    while end - start > 1 {
        let middle = start + (end - start) / 2;
        match decode(start..middle) {
            Ok(()) => start = middle,
            Err(_) => end = middle,
        }
    }
    let reason = decode(start..end)
        .err()
        .unwrap_or_else(|| "the record cannot be decoded together with the others of its batch".into());
    BadRecord { index: start, reason }
}

/// Arrow's message, without the name of the error's kind.
fn reason(error: &ArrowError) -> String {
    match error {
        ArrowError::JsonError(text) | ArrowError::CsvError(text) | ArrowError::ParseError(text) => text.clone(),
        ArrowError::InvalidArgumentError(text) => text.clone(),
        other => other.to_string(),
    }
}
