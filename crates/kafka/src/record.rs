//! Where a Kafka record has the columns of a table: in its key, its value or its metadata.
//!
//! ```text
//! key.fields, or the PRIMARY KEY ─▶ key ─ key.format ─┐
//! all columns, or all but those  ─▶ value ─ format ───┼─ record
//! METADATA columns               ─▶ timestamp, headers, offset …
//! ```
//! METADATA columns of the PRIMARY KEY are not in the record's key.
//! A column that is in both key and value is read from the value. A tombstone, which is a record without a value, becomes a
//! row whose columns are NULL, except those of the key. Keys are decoded only where a query needs them.
//! When rows are written, a value is NULL only for a deleted row, or where format `raw` writes a column that is NULL.

mod changes;
mod keys;
mod replay;
mod schema_ids;

use crate::consume::Record;
use crate::metadata;
use arrow::array::{
    Array, ArrayBuilder, ArrayRef, AsArray, BinaryArray, BinaryBuilder, BooleanArray, Int64Array, MapArray,
    RecordBatchOptions, TimestampMicrosecondArray, UInt32Array, new_null_array,
};
use arrow::compute::kernels::zip::zip;
use arrow::compute::{take, take_record_batch};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef, TimestampMicrosecondType};
use arrow::error::ArrowError;
use changes::ChangeMetadata;
use highwater_connector::bad::OnError;
use highwater_connector::chunks::deletions;
use highwater_connector::formats::FORMAT;
use highwater_connector::metadata::convert;
use highwater_connector::{Changes, Gives, OptionSpec, Options, Preset, Table, Takes};
use highwater_core::batch::WEIGHT;
use highwater_core::batch::{BATCH_ROWS, Batch, from_arrow};
use highwater_core::error::{Error, Result, nearest};
use highwater_core::time::Micros;
use highwater_format::bad_records::Readable;
use highwater_format::change::event::event_column;
use highwater_format::change::from_weighted_rows;
use highwater_format::debezium::event_encoder::EventEncoder;
use highwater_format::debezium::mongodb::complete_delete;
use highwater_format::declared::{column_called, same_name};
use highwater_format::schemas::Registry;
use highwater_format::{BadRecord, Decode, Encode, Format, MessageSplitter, encode_unless_deleted};
use keys::{JsonKeys, KeyCheck};
use replay::ReplayMetadata;
use schema_ids::{KEY_HEADER, VALUE_HEADER, remove_headers, with_prefix};
use std::ops::Range;
use std::sync::Arc;

pub(crate) const KEY_FIELDS: OptionSpec = OptionSpec::both(
    "key.fields",
    Takes::Form("columns"),
    Preset::None("the `PRIMARY KEY`"),
    "the columns of the record's key, separated by `;`",
);

pub(crate) const KEY_PREFIX: OptionSpec = OptionSpec::both(
    "key.fields-prefix",
    Takes::Text,
    Preset::None(""),
    "with `EXCEPT_KEY`: a prefix that key columns have in the table, but not in the record",
);

pub(crate) const VALUE_INCLUDE: OptionSpec = OptionSpec::both(
    "value.fields-include",
    Takes::Choice(&["ALL", "EXCEPT_KEY"]),
    Preset::Is("ALL"),
    "whether the value also contains the key columns",
);

pub(crate) const CHANGELOG: OptionSpec = OptionSpec::reading(
    "scan.changelog",
    Takes::Choice(&["append", "upsert"]),
    Preset::Is("append"),
    "with `append`, each record is a new row; with `upsert`, it replaces the row with its `PRIMARY KEY`, and a tombstone deletes that row",
);

/// Layout of a table's columns in a record.
#[derive(Clone)]
pub(crate) struct Layout {
    table: SchemaRef,
    key: Option<Part>,
    value: Part,
    /// METADATA columns, each with the name of its metadata.
    metadata: Vec<(usize, &'static str)>,
    /// Columns of the PRIMARY KEY. If there are any, every row must have a key, and the newest row of a key replaces those
    /// before it.
    primary: Vec<usize>,
    /// True if records are read as upserts.
    upserts: bool,
    /// True if bad records become dead letters.
    has_dead_letters: bool,
    /// True if the table names no format for a key whose columns are in the value, too.
    assumes_key_format: bool,
    id_headers: IdHeaders,
}

/// The headers that may have the schema ids of the key and of the value; none for a part without a registry.
#[derive(Clone, Copy)]
struct IdHeaders {
    key: Option<&'static str>,
    value: Option<&'static str>,
}

/// The key or the value of a record.
#[derive(Clone)]
struct Part {
    format: Format,
    /// Indexes of its columns in the table.
    columns: Vec<usize>,
    /// These columns under the names that they have in the record.
    schema: SchemaRef,
}

impl Part {
    fn place(&self, column: usize) -> Option<usize> {
        self.columns.iter().position(|own| *own == column)
    }
}

impl Layout {
    /// Reads the layout from the options of `table`.
    pub(crate) fn read(table: &Table) -> Result<Self> {
        let (options, schema) = (&table.options, &table.schema);
        let is_metadata = |column: &usize| table.metadata.contains_key(column);
        let prefix = value_prefix(options);
        let format = options.topic_format(prefix)?;
        let primary_data: Vec<usize> =
            table.primary_key.iter().copied().filter(|column| !is_metadata(column)).collect();
        let key_columns: Vec<usize> = match options.text(&KEY_FIELDS) {
            None => primary_data.clone(),
            Some(text) => text.split(';').map(|name| column(table, name.trim())).collect::<Result<_>>()?,
        };
        let named = options.has_format("key.").then(|| options.topic_format("key.")).transpose()?;
        if let Some(unique) = primary_data.iter().find(|unique| !key_columns.contains(unique)) {
            let name = schema.field(*unique).name();
            return Err(options.wrong(&KEY_FIELDS, format!("column \"{name}\" of the PRIMARY KEY is missing")));
        }
        let except_key = options.choice(&VALUE_INCLUDE)? == "EXCEPT_KEY";
        let assumes_key_format = named.is_none() && !except_key;
        let no_key = |option| {
            let error = options.wrong(option, "there is no key");
            Err(error.help("give 'key.fields' or a PRIMARY KEY"))
        };
        let key = match (key_columns.is_empty(), named) {
            (true, Some(_)) => {
                let error = options.wrong(FORMAT.under("key."), "there is no key for 'key.format'");
                return Err(error.help("give 'key.fields' or a PRIMARY KEY"));
            }
            (true, None) if except_key => return no_key(&VALUE_INCLUDE),
            (true, None) if options.is_given(&KEY_PREFIX) => return no_key(&KEY_PREFIX),
            (true, None) => None,
            (false, named) => {
                let text = key_columns.len() == 1 && *schema.field(key_columns[0]).data_type() == DataType::Utf8;
                let format = match named {
                    Some(format) => format,
                    None => Format::named(if text { "raw" } else { "json" })?,
                };
                let schema = key_schema(options, schema, &key_columns, except_key)?;
                Some(Part { format: options.with_raw_numbers(format, "key.", &schema)?, columns: key_columns, schema })
            }
        };
        let in_value = |column: &usize| {
            let in_key = except_key && key.as_ref().is_some_and(|key| key.columns.contains(column));
            !is_metadata(column) && !in_key
        };
        let columns: Vec<usize> = (0..schema.fields().len()).filter(in_value).collect();
        // the value of a tombstone has no key columns: they are taken from its key
        let fields = columns.iter().map(|column| {
            let field = schema.field(*column).clone();
            let nullable = field.is_nullable() || key.as_ref().is_some_and(|key| key.columns.contains(column));
            field.with_nullable(nullable)
        });
        let value = Part { format, schema: Arc::new(Schema::new(fields.collect::<Vec<_>>())), columns };
        let metadata: Vec<(usize, &str)> =
            table.metadata.iter().map(|(column, metadata)| (*column, metadata.spec.name)).collect();
        let key_in_value: Vec<usize> = table.primary_key.iter().filter_map(|column| value.place(*column)).collect();
        let format = options.with_raw_numbers(value.format, prefix, &value.schema)?.with_key(&key_in_value);
        let value = Part { format, ..value };
        let primary = table.primary_key.clone();
        let id_headers = IdHeaders {
            key: key.as_ref().and_then(|key| key.format.registry()).map(|_| KEY_HEADER),
            value: value.format.registry().map(|_| VALUE_HEADER),
        };
        let table = Arc::clone(schema);
        let layout = Layout {
            table,
            key,
            value,
            metadata,
            primary,
            upserts: false,
            has_dead_letters: false,
            assumes_key_format,
            id_headers,
        };
        match layout.value.format.changes() {
            true if except_key => {
                let error = options.wrong(&VALUE_INCLUDE, "a changelog format needs all columns in the value");
                Err(error.help("leave the option out"))
            }
            true if primary_data.is_empty() && !layout.primary.is_empty() => {
                let error = Error::invalid(
                    "the PRIMARY KEY has only metadata, but a changelog format identifies rows by their columns",
                );
                Err(error.help("add the key columns of the changed table"))
            }
            _ if layout.key.as_ref().is_some_and(|key| key.format.changes()) => {
                let error = options.wrong(FORMAT.under("key."), "a key cannot use a changelog format");
                Err(error.help("keys can be json, csv or raw"))
            }
            _ => Ok(layout),
        }
    }

    /// Reads the layout from the options of `table`, which is a source.
    pub(crate) fn read_from(table: &Table) -> Result<Self> {
        let (layout, options) = (Layout::read(table)?, &table.options);
        let upserts = options.choice(&CHANGELOG)? == "upsert";
        if let Some((column, kind)) = layout.metadata.iter().find(|(_, kind)| kind.starts_with(metadata::IN_VALUE))
            && !matches!(layout.value.format, Format::DebeziumJson(_))
        {
            let name = table.schema.field(*column).name();
            let error = format!("column \"{name}\" is metadata '{kind}', which only format 'debezium-json' has");
            return Err(Error::invalid(error).help("leave the column out"));
        }
        if upserts && layout.value.format.changes() {
            let error = options.wrong(&CHANGELOG, "this format is a changelog already");
            return Err(error.help("leave the option out"));
        }
        if upserts && layout.primary.is_empty() {
            let error = options.wrong(&CHANGELOG, "an upsert table needs a PRIMARY KEY");
            return Err(error.help("declare PRIMARY KEY (…) NOT ENFORCED with the columns of the record's key"));
        }
        if (upserts || layout.value.format.changes())
            && let Some((name, kind)) = layout.key_metadata().find(|(_, kind)| !metadata::identifies_rows(kind))
        {
            let error = format!(
                "column \"{name}\" of the PRIMARY KEY is metadata '{kind}', in which a change differs from the row that it replaces"
            );
            return Err(Error::invalid(error).help("leave it out of the key"));
        }
        Ok(Layout { upserts, has_dead_letters: OnError::of(options)?.dead_letters.is_some(), ..layout })
    }

    /// The METADATA columns of the PRIMARY KEY: the name of each, and that of its metadata.
    fn key_metadata(&self) -> impl Iterator<Item = (&str, &'static str)> {
        let in_key = self.metadata.iter().filter(|(column, _)| self.primary.contains(column));
        in_key.map(|(column, kind)| (self.table.field(*column).name().as_str(), *kind))
    }

    /// Passes the topic to the formats, by which they find their schemas.
    pub(crate) fn for_topic(self, topic: &str) -> Self {
        let of = |part: Part, name| Part { format: part.format.with_topic(topic, name), ..part };
        Layout { key: self.key.map(|key| of(key, "key")), value: of(self.value, "value"), ..self }
    }

    /// The registries of the keys and the values.
    pub(crate) fn registries(&self) -> impl Iterator<Item = Registry> {
        self.key.iter().chain([&self.value]).filter_map(|part| part.format.registry())
    }

    /// Looks up the schemas with which records of `topic` are written, by encoding no rows. A registry that may register them does.
    pub(crate) fn find_schemas(&self, topic: &str) -> Result<()> {
        let Layout { key, value, .. } = self.clone().for_topic(topic);
        for Part { format, schema, .. } in key.into_iter().chain([value]).filter(|part| !part.format.changes()) {
            format.encoder(&schema)?.encode(&Batch::new_empty(Arc::clone(&schema)))?;
        }
        Ok(())
    }

    /// Lets values begin with the schema id in their header, though their format has no registry.
    pub(crate) fn read_id_headers(&mut self) {
        self.id_headers.value = Some(VALUE_HEADER);
    }

    /// Whether the records are read as final rows, a changelog or upserts.
    pub(crate) fn gives(&self) -> Gives {
        match self.upserts {
            true => Gives::Upserts,
            false if self.value.format.changes() => Gives::Changes,
            false => Gives::Rows,
        }
    }

    /// The kinds of changes that can be written as such records.
    pub(crate) fn carries(&self) -> Changes {
        match (self.value.format.changes(), self.primary.is_empty()) {
            (true, true) => Changes::All,
            (true, false) => Changes::Paired,
            (false, true) => Changes::AppendOnly,
            (false, false) => Changes::Keyed,
        }
    }

    /// True if the records have keys, some of which may be NULL.
    pub(crate) fn writes_keys(&self) -> bool {
        self.key.is_some() || self.metadata.iter().any(|(_, kind)| *kind == "key")
    }

    /// True if the records of different rows have different keys in a topic, so that compaction keeps each row.
    pub(crate) fn keys_identify_rows(&self) -> bool {
        let is_in_key = |column: &usize| match self.metadata.iter().find(|(own, _)| own == column) {
            Some((_, "topic")) => true,
            Some((_, "key")) if self.key.is_none() => true,
            _ => self.key.as_ref().is_some_and(|key| key.columns.contains(column)),
        };
        self.writes_keys() && !self.primary.is_empty() && self.primary.iter().all(is_in_key)
    }

    /// The column that names the topic of each row.
    pub(crate) fn topic_column(&self) -> Option<usize> {
        self.metadata.iter().find(|(_, kind)| *kind == "topic").map(|(column, _)| *column)
    }

    /// The column that names the topic, unless it is in the PRIMARY KEY.
    pub(crate) fn topic_outside_key(&self) -> Option<usize> {
        self.topic_column().filter(|column| !self.primary.contains(column))
    }

    /// The decoder for `columns` of the table.
    pub(crate) fn reader(&self, columns: &[usize]) -> Result<RowReader> {
        let schema = self.table.project(columns).map_err(from_arrow)?;
        let (mut in_value, mut in_key, mut kinds, mut places) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        let add = |list: &mut Vec<usize>, place: usize| {
            list.push(place);
            list.len() - 1
        };
        let mut of_changes = ChangeMetadata::default();
        for &column in columns {
            if let Some((_, kind)) = self.metadata.iter().find(|(own, _)| *own == column) {
                if self.gives() == Gives::Changes {
                    of_changes.add(places.len(), self.table.field(column), kind, !self.primary.is_empty())?;
                }
                // `of_changes` reads the metadata in the value, so that its place here is never used
                places.push(Place::Metadata(kinds.len()));
                kinds.extend(Some(*kind).filter(|kind| !kind.starts_with(metadata::IN_VALUE)));
                continue;
            }
            let key = self.key.as_ref().filter(|_| self.gives() != Gives::Changes);
            let key = key.and_then(|key| key.place(column)).map(|place| add(&mut in_key, place));
            let value = self.value.place(column).map(|place| add(&mut in_value, place));
            places.push(match (value, key) {
                (Some(value), None) => Place::Value(value),
                (Some(value), Some(key)) => Place::ValueOrKey(value, key),
                (None, Some(key)) => Place::Key(key),
                (None, None) => return Err(Error::internal("a column is in no part of a record")),
            });
        }
        let decodes_all_keys = places.iter().any(|place| matches!(place, Place::Key(_)));
        let key = match &self.key {
            Some(key) if !in_key.is_empty() => {
                // only tombstones' keys are decoded then, and those of other records are NULL
                let nullable =
                    |field: &Arc<Field>| field.as_ref().clone().with_nullable(!decodes_all_keys || field.is_nullable());
                let schema = Schema::new(key.schema.fields().iter().map(nullable).collect::<Vec<_>>());
                let decoder = self.key_decoder(&key.format, &Arc::new(schema), &in_key);
                Some(decoder.map_err(|error| error.within("the key"))?)
            }
            _ => None,
        };
        let value = self.value.format.decoder(&self.value.schema, &in_value)?;
        let primary = self.primary.iter().filter_map(|key| columns.iter().position(|column| column == key)).collect();
        let gives = self.gives();
        Ok(RowReader {
            schema: Arc::new(schema),
            places,
            kinds,
            key,
            decodes_all_keys,
            key_check: self.key_check()?,
            value,
            split_message: self.value.format.message_splitter(),
            id_headers: self.id_headers,
            of_changes,
            completes_deletes: matches!(self.value.format, Format::DebeziumJson(_))
                && self.primary.iter().any(|column| self.table.field(*column).name() == "_id"),
            has_dead_letters: self.has_dead_letters,
            gives,
            primary,
        })
    }

    /// The decoder for `columns` of keys in `format`, which have the columns of `schema`.
    fn key_decoder(&self, format: &Format, schema: &SchemaRef, columns: &[usize]) -> Result<Box<dyn Decode>> {
        match format {
            Format::Json(_) => Ok(Box::new(JsonKeys::new(format, schema, columns, false)?)),
            Format::Raw if self.assumes_key_format => {
                Ok(Box::new(JsonKeys::new(&Format::named("json")?, schema, columns, true)?))
            }
            _ => format.decoder(schema, columns),
        }
    }

    /// The check of an upsert table whose rows have the PRIMARY KEY from the value, and whose tombstones have it from the key.
    fn key_check(&self) -> Result<Option<KeyCheck>> {
        let Some(key) = self.key.as_ref().filter(|_| self.upserts) else { return Ok(None) };
        let compared: Vec<usize> = self.primary.iter().copied().filter(|column| key.columns.contains(column)).collect();
        let places = |part: &Part| compared.iter().map(|column| part.place(*column)).collect::<Option<Vec<_>>>();
        let (Some(in_key), Some(in_value)) = (places(key), places(&self.value)) else { return Ok(None) };
        if compared.is_empty() {
            return Ok(None);
        }
        let keys = self.key_decoder(&key.format, &key.schema, &in_key)?;
        Ok(Some(KeyCheck::new(keys, self.value.format.decoder(&self.value.schema, &in_value)?)))
    }

    /// The encoder for rows with the columns of the table.
    pub(crate) fn writer(&self) -> Result<RowWriter> {
        let find = |kind| self.metadata.iter().find(|(_, own)| *own == kind).map(|(column, _)| *column);
        let raw_key = find("key");
        let key = match &self.key {
            Some(_) if raw_key.is_some() => {
                return Err(Error::invalid("the key is written twice: from METADATA 'key' and from its columns")
                    .help("declare the METADATA column VIRTUAL, or leave 'key.fields' and the PRIMARY KEY out"));
            }
            Some(key) => {
                let encoder = key.format.encoder(&key.schema).map_err(|error| error.within("the key"))?;
                Some((key.columns.clone(), encoder))
            }
            None if !self.primary.is_empty() && !raw_key.is_some_and(|column| self.primary.contains(&column)) => {
                return Err(Error::invalid("the PRIMARY KEY has no column for the key of a record")
                    .help("add the columns that identify a row within its topic"));
            }
            None => None,
        };
        let value = (self.value.columns.clone(), self.value.format.encoder(&self.value.schema)?);
        let (timestamp, headers) = (find("timestamp"), find("headers"));
        let changes = self.value.format.changes();
        Ok(RowWriter {
            key,
            value,
            raw_key,
            timestamp,
            headers,
            id_headers: self.id_headers.key.into_iter().chain(self.id_headers.value).collect(),
            table: Arc::clone(&self.table),
            primary: self.primary.clone(),
            changes,
            value_part: self.value.clone(),
            events: None,
        })
    }
}

/// Index of the column called `name`, which must not be METADATA.
fn column(table: &Table, name: &str) -> Result<usize> {
    let (options, schema) = (&table.options, &table.schema);
    match column_called(schema, name) {
        Some(index) if table.metadata.contains_key(&index) => Err(options
            .wrong(&KEY_FIELDS, format!("column \"{name}\" is metadata, so it cannot be part of the record's key"))
            .help("name it only in the PRIMARY KEY")),
        Some(index) => Ok(index),
        None => {
            let error = options.wrong(&KEY_FIELDS, format!("there is no column \"{name}\""));
            Err(match nearest(name, schema.fields().iter().map(|field| field.name().as_str())) {
                Some(near) => error.help(format!("did you mean \"{near}\"?")),
                None => error,
            })
        }
    }
}

/// Schema of the key, with the names that its columns have in the record.
fn key_schema(options: &Options, table: &Schema, columns: &[usize], except_key: bool) -> Result<SchemaRef> {
    let prefix = options.text(&KEY_PREFIX).unwrap_or_default();
    if !prefix.is_empty() && !except_key {
        return Err(options
            .wrong(&KEY_PREFIX, "a prefix cannot be used while the key columns are in the value, too")
            .help("add 'value.fields-include' = 'EXCEPT_KEY'"));
    }
    let field = |column: &usize| {
        let field = table.field(*column);
        let starts = field.name().get(..prefix.len()).is_some_and(|start| same_name(start, prefix));
        let name = field.name().get(prefix.len()..).filter(|name| starts && !name.is_empty()).ok_or_else(|| {
            options.wrong(&KEY_PREFIX, format!("key column \"{}\" does not start with this prefix", field.name()))
        })?;
        Ok(field.clone().with_name(name))
    };
    Ok(Arc::new(Schema::new(columns.iter().map(field).collect::<Result<Vec<_>>>()?)))
}

/// Origin of a column: the part of the record, and the index among the columns decoded from it.
#[derive(Debug, Clone, Copy)]
enum Place {
    Value(usize),
    Key(usize),
    /// From the value, or for a tombstone from the key.
    ValueOrKey(usize, usize),
    Metadata(usize),
}

/// The prefix of the options for the values of a table.
pub(crate) fn value_prefix(options: &Options) -> &'static str {
    if options.has_format("value.") { "value." } else { "" }
}

/// Decodes records into rows.
pub(crate) struct RowReader {
    schema: SchemaRef,
    places: Vec<Place>,
    kinds: Vec<&'static str>,
    key: Option<Box<dyn Decode>>,
    /// True if the keys of all records are decoded, not only those of tombstones.
    decodes_all_keys: bool,
    key_check: Option<KeyCheck>,
    value: Box<dyn Decode>,
    split_message: MessageSplitter,
    id_headers: IdHeaders,
    of_changes: ChangeMetadata,
    /// True if the records may be events of MongoDB, whose deletes have the id only in their key.
    completes_deletes: bool,
    has_dead_letters: bool,
    gives: Gives,
    /// Indexes of the PRIMARY KEY's columns in `schema`.
    primary: Vec<usize>,
}

/// Collects records of one partition; only the parts that the query needs.
pub(crate) struct RecordBuffer {
    values: BinaryBuilder,
    keys: Option<BinaryBuilder>,
    decodes_all_keys: bool,
    split_message: MessageSplitter,
    id_headers: IdHeaders,
    completes_deletes: bool,
    metadata: Vec<metadata::Column>,
    replay: Option<ReplayMetadata>,
    samples: Vec<(usize, Vec<u8>)>,
    samples_max: usize,
}

/// Records of one partition, with an array for each part.
pub(crate) struct Parts {
    values: BinaryArray,
    keys: Option<BinaryArray>,
    metadata: Vec<ArrayRef>,
    /// The metadata for dead letters, if the table has them.
    replay: Option<Batch>,
    /// Index and key of the first records that have both key and value, for the [`KeyCheck`].
    samples: Vec<(usize, Vec<u8>)>,
}

impl RecordBuffer {
    /// Adds `record`, or a record for each row if its value has several. Returns the number of records that it added.
    pub(crate) fn push(&mut self, record: &Record) -> usize {
        let Some(elements) = record.value().and_then(self.split_message) else {
            self.push_with_value(record, record.value());
            return 1;
        };
        elements.iter().for_each(|element| self.push_with_value(record, Some(element)));
        elements.len()
    }

    fn push_with_value(&mut self, record: &Record, value: Option<&[u8]>) {
        let key = || record.key().map(|key| with_prefix(key, record, self.id_headers.key));
        if self.samples.len() < self.samples_max && value.is_some() {
            self.samples.extend(key().map(|key| (self.values.len(), key.into_owned())));
        }
        let completed =
            value.filter(|_| self.completes_deletes).and_then(|event| complete_delete(event, record.key()?));
        let value = completed.as_deref().or(value);
        self.values.append_option(value.map(|value| with_prefix(value, record, self.id_headers.value)));
        if let Some(keys) = &mut self.keys {
            keys.append_option((self.decodes_all_keys || value.is_none()).then(key).flatten());
        }
        self.metadata.iter_mut().for_each(|column| column.push(record));
        self.replay.iter_mut().for_each(|replay| replay.push(record));
    }

    /// The collected records.
    pub(crate) fn finish(self) -> Result<Parts> {
        let RecordBuffer { mut values, keys, metadata, replay, samples, .. } = self;
        let values = values.finish();
        let metadata = metadata.into_iter().map(|column| column.finish(values.len())).collect();
        let replay = replay.map(|replay| replay.finish(values.len())).transpose()?;
        Ok(Parts { keys: keys.map(|mut keys| keys.finish()), metadata, replay, values, samples })
    }
}

impl Parts {
    pub(crate) fn values(&self) -> &BinaryArray {
        &self.values
    }

    /// The value of record `at`; none for a tombstone.
    pub(crate) fn value(&self, at: usize) -> Option<Vec<u8>> {
        (at < self.values.len() && self.values.is_valid(at)).then(|| self.values.value(at).to_vec())
    }

    /// The metadata for the dead letter of record `at`, as one row.
    pub(crate) fn replay_metadata(&self, at: usize) -> Option<Batch> {
        Some(self.replay.as_ref()?.slice(at, 1))
    }
}

/// Records and their decoder.
pub(crate) struct Reading<'a> {
    pub reader: &'a mut RowReader,
    pub parts: &'a Parts,
}

impl Readable for Reading<'_> {
    fn records(&self) -> usize {
        self.parts.values.len()
    }

    fn read(&mut self, range: Range<usize>) -> Result<Batch, BadRecord> {
        self.reader.rows(self.parts, range)
    }

    fn read_leniently(&mut self, at: usize) -> Result<Batch, BadRecord> {
        self.reader.row_leniently(self.parts, at)
    }

    fn is_unreadable(&mut self, at: usize) -> bool {
        let values = &self.parts.values;
        values.is_valid(at) && self.reader.value.is_unreadable(values.value(at))
    }
}

impl RowReader {
    /// The columns of the rows, without a weight.
    pub(crate) fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    /// True if records are appended without their keys, so that a tombstone says nothing.
    pub(crate) fn has_blank_tombstones(&self) -> bool {
        self.gives == Gives::Rows && !self.kinds.contains(&"key")
    }

    /// An empty buffer for one partition, with capacity for `rows` records of about `bytes` in all.
    pub(crate) fn gather(&self, topic: &str, partition: i32, rows: usize, bytes: usize) -> RecordBuffer {
        let rows = rows.min(BATCH_ROWS);
        RecordBuffer {
            values: BinaryBuilder::with_capacity(rows, bytes),
            keys: self.key.is_some().then(|| BinaryBuilder::with_capacity(rows, 0)),
            decodes_all_keys: self.decodes_all_keys,
            split_message: self.split_message,
            id_headers: self.id_headers,
            completes_deletes: self.completes_deletes,
            metadata: self.kinds.iter().map(|kind| metadata::Column::new(kind, topic, partition)).collect(),
            replay: self.has_dead_letters.then(|| ReplayMetadata::new(topic, partition, self.id_headers.value)),
            samples: Vec::new(),
            samples_max: if self.key_check.is_some() { keys::SAMPLES } else { 0 },
        }
    }

    /// Fetches what the formats need to decode `parts`, such as schemas; may wait.
    pub(crate) fn prepare(&mut self, parts: &Parts) -> Result<()> {
        if let (Some(decoder), Some(keys)) = (&mut self.key, &parts.keys) {
            decoder.prepare(keys).map_err(|error| error.within("the key"))?;
        }
        self.value.prepare(&parts.values)
    }

    /// Fails if `parts` have a tombstone that would not find its row. The error comes with the index of its record.
    pub(crate) fn check_keys(&mut self, parts: &Parts) -> Result<(), (usize, Error)> {
        self.key_check.as_mut().map_or(Ok(()), |check| check.check(&parts.values, &parts.samples))
    }

    /// Decodes `range` into one row for each record, in order. Fails with the first bad record.
    fn rows(&mut self, parts: &Parts, range: Range<usize>) -> Result<Batch, BadRecord> {
        let values = parts.values.slice(range.start, range.len());
        match self.gives {
            Gives::Changes => self.of_changes.add_to(self.value.decode(&values)?, parts, range),
            Gives::Rows | Gives::Upserts => {
                let decoded = columns_of(self.value.as_mut(), &values)?;
                self.with_key_and_metadata(&decoded, parts, range)
            }
        }
    }

    /// Decodes record `at`, with NULL for the parts of its value that cannot be read.
    fn row_leniently(&mut self, parts: &Parts, at: usize) -> Result<Batch, BadRecord> {
        let value = parts.values.is_valid(at).then(|| parts.values.value(at));
        let (lenient, nothing) = (value.and_then(|value| self.value.decode_leniently(value)), BinaryArray::new_null(1));
        let decoded = match (self.gives, lenient) {
            // no change is read in part
            (Gives::Changes, _) => {
                let metadata = parts.metadata.iter().map(|column| new_null_array(column.data_type(), 1)).collect();
                let decoded = self.value.decode(&nothing)?;
                return self.of_changes.add_to(
                    decoded,
                    &Parts { values: nothing, keys: None, metadata, replay: None, samples: Vec::new() },
                    0..1,
                );
            }
            (_, Some(decoded)) => decoded.columns().to_vec(),
            (_, None) => columns_of(self.value.as_mut(), &nothing)?,
        };
        self.with_key_and_metadata(&decoded, parts, at..at + 1)
    }

    /// The rows of `range`: `decoded` has the columns of the values, to which those of keys and metadata are added.
    fn with_key_and_metadata(
        &mut self,
        decoded: &[ArrayRef],
        parts: &Parts,
        range: Range<usize>,
    ) -> Result<Batch, BadRecord> {
        let upserts = self.gives == Gives::Upserts;
        let values = parts.values.slice(range.start, range.len());
        let tombstones = values.null_count();
        let keys = match (&mut self.key, &parts.keys) {
            (Some(decoder), Some(keys)) if self.decodes_all_keys || tombstones > 0 => {
                let in_key = |bad: BadRecord| BadRecord { reason: format!("the key: {}", bad.reason), ..bad };
                Some(columns_of(decoder.as_mut(), &keys.slice(range.start, range.len())).map_err(in_key)?)
            }
            _ => None,
        };
        let metadata: Vec<ArrayRef> =
            parts.metadata.iter().map(|column| column.slice(range.start, range.len())).collect();
        let is_tombstone =
            values.nulls().filter(|_| tombstones > 0).map(|nulls| BooleanArray::new(!nulls.inner(), None));
        let mut columns = Vec::with_capacity(self.places.len());
        for (at, (place, field)) in self.places.iter().zip(self.schema.fields()).enumerate() {
            let column = match (*place, &keys, &is_tombstone) {
                (Place::Metadata(place), ..) => convert(&metadata[place], field.data_type())?,
                (Place::Key(place), Some(keys), _) => Arc::clone(&keys[place]),
                (Place::ValueOrKey(value, key), Some(keys), Some(is_tombstone)) => {
                    zip(is_tombstone, &keys[key], &decoded[value]).expect("both have the column's type")
                }
                (Place::Value(place) | Place::ValueOrKey(place, _), ..) => Arc::clone(&decoded[place]),
                (Place::Key(_), None, _) => unreachable!("keys are decoded when a column is nowhere else"),
            };
            let of_key = upserts && self.primary.contains(&at);
            let nulls = column.logical_nulls().filter(|_| of_key || !field.is_nullable());
            // a deleted row has a key only
            let skips_encoding = |row: usize| upserts && !of_key && values.is_null(row);
            if let Some(nulls) = nulls.filter(|nulls| nulls.null_count() > 0)
                && let Some(index) = (0..nulls.len()).find(|row| nulls.is_null(*row) && !skips_encoding(*row))
            {
                let name = field.name();
                let reason = match place {
                    _ if of_key => format!("column \"{name}\" of the PRIMARY KEY is NULL"),
                    Place::Value(_) if values.is_null(index) => format!("no value, but column \"{name}\" is NOT NULL"),
                    _ => format!("column \"{name}\" is NOT NULL"),
                };
                return Err(BadRecord { index, reason });
            }
            columns.push(column);
        }
        let mut schema = Arc::clone(&self.schema);
        if upserts {
            let weights = (0..values.len()).map(|row| if values.is_valid(row) { 1 } else { -1 });
            columns.push(Arc::new(Int64Array::from_iter_values(weights)));
            let nullable_fields = schema.fields().iter().map(|field| field.as_ref().clone().with_nullable(true));
            let weight = Field::new(WEIGHT, DataType::Int64, false);
            schema = Arc::new(Schema::new(nullable_fields.chain([weight]).collect::<Vec<_>>()));
        }
        let options = RecordBatchOptions::new().with_row_count(Some(range.len()));
        Ok(Batch::try_new_with_options(schema, columns, &options).expect("the columns were made for this schema"))
    }
}

/// Decodes `records` into columns, with NULL where there is no record. The decoder gets only those that exist, so that
/// tombstones and missing keys mean the same in all formats.
fn columns_of(decoder: &mut dyn Decode, records: &BinaryArray) -> Result<Vec<ArrayRef>, BadRecord> {
    let Some(nulls) = records.nulls().filter(|nulls| nulls.null_count() > 0) else {
        return Ok(decoder.decode(records)?.columns().to_vec());
    };
    let valid = UInt32Array::from_iter_values(nulls.valid_indices().map(|index| index as u32));
    let unchanged = |error: ArrowError| BadRecord { index: 0, reason: error.to_string() };
    let decoded = decoder.decode(take(records, &valid, None).map_err(unchanged)?.as_binary());
    let decoded = decoded.map_err(|bad| BadRecord { index: valid.value(bad.index) as usize, ..bad })?;
    if valid.is_empty() {
        return Ok(decoded.columns().iter().map(|column| new_null_array(column.data_type(), records.len())).collect());
    }
    let mut next = 0..;
    let places: UInt32Array = nulls.iter().map(|valid| if valid { next.next() } else { None }).collect();
    decoded.columns().iter().map(|column| take(column, &places, None).map_err(unchanged)).collect()
}

/// Encodes rows as records.
pub(crate) struct RowWriter {
    key: Option<(Vec<usize>, Box<dyn Encode>)>,
    value: (Vec<usize>, Box<dyn Encode>),
    raw_key: Option<usize>,
    timestamp: Option<usize>,
    headers: Option<usize>,
    /// The names of the headers that are not written.
    id_headers: Vec<&'static str>,
    table: SchemaRef,
    primary: Vec<usize>,
    /// True if the format of the value is a changelog.
    changes: bool,
    value_part: Part,
    /// Made for the first rows that have the event column.
    events: Option<EventEncoder>,
}

/// Encoded records, with an array for each part.
pub(crate) struct Records {
    pub(crate) values: BinaryArray,
    pub(crate) keys: Option<BinaryArray>,
    /// In microseconds since 1970.
    pub(crate) timestamps: Option<TimestampMicrosecondArray>,
    pub(crate) headers: Option<MapArray>,
}

impl RowWriter {
    /// The values of the changes that `rows` make, and for each the index of its row.
    fn encode_changes(&mut self, rows: &Batch, has_events: bool, now: Micros) -> Result<(BinaryArray, UInt32Array)> {
        let columns: Vec<usize> =
            self.value.0.iter().copied().chain(self.table.fields().len()..rows.num_columns()).collect();
        let rows = rows.project(&columns).map_err(from_arrow)?;
        if has_events {
            let encoder = match &mut self.events {
                Some(encoder) => encoder,
                none => none.insert(EventEncoder::new(&self.value_part.format, &self.value_part.schema)?),
            };
            return encoder.encode(&rows, now);
        }
        let key: Vec<usize> = self.primary.iter().filter_map(|key| self.value_part.place(*key)).collect();
        let (changes, of) = from_weighted_rows(&rows, self.value_part.schema.fields(), &key)?;
        Ok((self.value.1.encode(&changes)?, of))
    }

    /// Encodes rows as records, in order: one for each row, or in a changelog format one for each change. Rows may have a
    /// weight as one more column, after the table's; -1 retracts the row. The event column may precede it.
    pub(crate) fn records(&mut self, rows: &Batch, now: Micros) -> Result<Records> {
        let selected;
        let width = self.table.fields().len();
        let has_events = event_column(rows.schema_ref()) == Some(width);
        let is_deletion = deletions(rows, width + usize::from(has_events));
        let (rows, values) = match self.changes {
            true => {
                let (values, of) = self.encode_changes(rows, has_events, now)?;
                selected = take_record_batch(rows, &of).map_err(from_arrow)?;
                (&selected, values)
            }
            false => {
                // a NULL value is a tombstone
                let values = rows.project(&self.value.0).map_err(from_arrow)?;
                (rows, encode_unless_deleted(self.value.1.as_mut(), &values, &is_deletion)?)
            }
        };
        let part = |columns: &[usize]| rows.project(columns).map_err(from_arrow);
        let as_metadata = |column: usize, name: &str| {
            convert(rows.column(column), &metadata::type_of(name))
                .map_err(|bad| Error::data(bad.reason).within(format!("metadata '{name}'")))
        };
        let keys = match (&mut self.key, self.raw_key) {
            (Some((columns, encoder)), _) => Some(encoder.encode(&part(columns)?)?),
            (None, Some(column)) => Some(as_metadata(column, "key")?.as_binary::<i32>().clone()),
            (None, None) => None,
        };
        if !self.primary.is_empty() && keys.as_ref().is_some_and(|keys| keys.null_count() > 0) {
            return Err(Error::data("a row's PRIMARY KEY is NULL").help("filter such rows out: WHERE … IS NOT NULL"));
        }
        let timestamps = match self.timestamp {
            None => None,
            Some(column) => {
                let times = as_metadata(column, "timestamp")?.as_primitive::<TimestampMicrosecondType>().clone();
                // librdkafka takes 0 for "now", which suits only a tombstone whose time is blank
                let is_checked = |row: &usize| times.is_valid(*row) && (self.changes || !is_deletion(*row));
                let mut checked = (0..times.len()).filter(is_checked).map(|row| times.value(row));
                if let Some(early) = checked.find(|micros| *micros < 1000) {
                    let error = format!("a record's timestamp is {}", highwater_core::time::format_micros(early));
                    return Err(Error::data(error).help("write one after 1970, or NULL to use the time of writing"));
                }
                Some(times)
            }
        };
        let headers = match self.headers {
            None => None,
            Some(column) => Some(remove_headers(as_metadata(column, "headers")?.as_map().clone(), &self.id_headers)?),
        };
        Ok(Records { values, keys, timestamps, headers })
    }
}

impl Records {
    /// Number of records.
    pub(crate) fn count(&self) -> usize {
        self.values.len()
    }

    pub(crate) fn value(&self, row: usize) -> Option<&[u8]> {
        self.values.is_valid(row).then(|| self.values.value(row))
    }

    pub(crate) fn key(&self, row: usize) -> Option<&[u8]> {
        self.keys.as_ref().filter(|keys| keys.is_valid(row)).map(|keys| keys.value(row))
    }

    /// The timestamp in milliseconds since 1970.
    pub(crate) fn timestamp(&self, row: usize) -> Option<i64> {
        self.timestamps.as_ref().filter(|times| times.is_valid(row)).map(|times| times.value(row).div_euclid(1000))
    }
}
