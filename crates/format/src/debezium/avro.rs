//! `debezium-avro`: one change in each record, as Debezium writes it with an Avro converter. Its fields mean what they mean in
//! [`debezium`](crate::debezium); values and schemas are those of [`messages`].
//!
//! A value that only its `connect.name` makes a time or a number is decoded as it is stored, and then read as it would be in JSON. So both
//! formats give the same rows.

use crate::avro::messages::{self, AvroDecoder};
use crate::conversion::find;
use crate::debezium::events::{self, ChangeBuilder, Events, SIDES, nullable_fields, struct_array, used_sides};
use crate::debezium::whole_rows::{Evidence, WholeEvents, logs_whole_rows};
use crate::json::columns::{ColumnReader, Context};
use crate::json::connect::Node;
use crate::json::{self, JsonEncoder, explain};
use crate::messages::{decode_grouped, select};
use crate::schemas::{Language, SchemaCache, frame, split_schema_id, unsupported_schema};
use crate::{BadRecord, Decode, Encode};
use arrow::array::{Array, ArrayRef, AsArray, BinaryArray, StructArray};
use arrow::buffer::NullBuffer;
use arrow::datatypes::{DataType, Field, Fields, Schema, SchemaRef};
use highwater_core::batch::{Batch, batch_of, from_arrow};
use highwater_core::error::{Error, Result};
use serde_json::Value;
use std::sync::Arc;

pub(crate) use events::envelope;

/// Settings of the format.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Settings {
    /// Schemas of the messages.
    pub avro: messages::Settings,
    /// The columns of the PRIMARY KEY; empty if the table has none.
    pub key: Vec<usize>,
    /// True if `before` is known to be a whole row, so that it is not checked.
    pub whole_rows: bool,
}

/// Decodes records into [changes](crate::change).
pub struct DebeziumAvroDecoder {
    events: EventReader,
    /// Reads all columns of the table, for the check of whole rows; None if `events` does, or if they do not suit the schema.
    whole_events: Option<EventReader>,
    /// The columns that are read, by index into the table's.
    columns: Vec<usize>,
    reads_all: bool,
    changes: ChangeBuilder,
}

/// Decodes records into their rows `before` and `after`.
struct EventReader {
    settings: Settings,
    /// The columns that are decoded.
    table: SchemaRef,
    /// The columns that are read, by index into those, and their nullable fields.
    columns: Vec<usize>,
    fields: Fields,
    versions: SchemaCache<Version>,
}

impl DebeziumAvroDecoder {
    /// Makes a decoder for the columns `columns` of `schema`.
    pub fn new(schema: &SchemaRef, columns: &[usize], settings: &Settings) -> Result<Self> {
        let all: Vec<usize> = (0..schema.fields().len()).collect();
        let reads_all = columns.len() == all.len();
        let is_checked = !reads_all && settings.key.is_empty() && !settings.whole_rows;
        Ok(DebeziumAvroDecoder {
            events: EventReader::new(schema, columns, settings)?,
            whole_events: is_checked.then(|| EventReader::new(schema, &all, settings).ok()).flatten(),
            columns: columns.to_vec(),
            reads_all,
            changes: ChangeBuilder::new(schema, columns, &settings.key, settings.whole_rows)?,
        })
    }
}

impl Decode for DebeziumAvroDecoder {
    fn prepare(&mut self, records: &BinaryArray) -> Result<()> {
        [&mut self.events].into_iter().chain(&mut self.whole_events).try_for_each(|reader| reader.prepare(records))
    }

    fn decode(&mut self, records: &BinaryArray) -> Result<Batch, BadRecord> {
        self.changes.decode(records, |records, is_whole| {
            let mut has_source = |record| self.events.version_of(record).is_some_and(|version| version.has_source);
            let whole = match &mut self.whole_events {
                _ if !is_whole || !records.iter().any(&mut has_source) => None,
                // a column that is not read makes no record bad
                Some(reader) => reader.read_whole(records).ok(),
                None => self.reads_all.then(|| self.events.read_whole(records)).transpose()?,
            };
            let project = |rows: &StructArray| {
                let columns = self.columns.iter().map(|column| Arc::clone(rows.column(*column))).collect();
                struct_array(&self.events.fields, columns, rows.nulls().cloned(), rows.len())
            };
            let read = match &whole {
                Some(whole) => whole.sides.each_ref().map(project),
                None => self.events.read(records)?,
            };
            Ok(Events { read, whole })
        })
    }
}

impl EventReader {
    fn new(schema: &SchemaRef, columns: &[usize], settings: &Settings) -> Result<Self> {
        let read = Arc::new(schema.project(columns).map_err(from_arrow)?);
        let fields = nullable_fields(&read);
        // a derived schema follows from all columns, and Arrow cannot interleave rows without any
        let is_derived = settings.avro.registry.is_none() && settings.avro.schema.is_none();
        let (table, columns) = if is_derived || columns.is_empty() {
            (Arc::clone(schema), columns.to_vec())
        } else {
            (read, (0..columns.len()).collect())
        };
        let mut versions = SchemaCache::default();
        if settings.avro.registry.is_none() {
            let text = settings.avro.schema.as_deref().unwrap_or_default();
            versions.set(0, Version::new(text, &[], &table, &settings.avro)?);
        }
        Ok(EventReader { settings: settings.clone(), table, columns, fields, versions })
    }

    fn prepare(&mut self, records: &BinaryArray) -> Result<()> {
        let EventReader { settings, table, versions, .. } = self;
        let Some(registry) = &settings.avro.registry else { return Ok(()) };
        versions.fetch(records, registry, Language::Avro, |id, found| {
            let mut version = Version::new(&found.text, &found.references, table, &settings.avro)?;
            version.decoder.prepare(&BinaryArray::from_iter_values([frame(id)]))?;
            Ok(version)
        })
    }

    /// The version of the schema of `record`; None if it has none that can be used.
    fn version_of(&mut self, record: Option<&[u8]>) -> Option<&Version> {
        let record = record?;
        let id = if self.settings.avro.registry.is_some() { split_schema_id(record).ok()?.0 } else { 0 };
        self.versions.get(id).ok().map(|version| &*version)
    }

    /// Decodes `records` for the check of whole rows. This reader must read all columns.
    fn read_whole(&mut self, records: &BinaryArray) -> Result<WholeEvents, BadRecord> {
        let sides = self.read(records)?;
        let before = &sides[0];
        let evidence = |(index, record): (usize, Option<&[u8]>)| {
            let has_value = |column: &usize| before.column(*column).is_valid(index);
            let version = self.version_of(record.filter(|_| before.is_valid(index)));
            let is_whole = version.is_some_and(|own| own.logs_whole_rows || own.optional.iter().any(has_value));
            if is_whole { Evidence::WholeRow } else { Evidence::None }
        };
        let evidence = records.iter().enumerate().map(evidence).collect();
        Ok(WholeEvents { sides, evidence })
    }

    fn read(&mut self, records: &BinaryArray) -> Result<[StructArray; 2], BadRecord> {
        let count = records.len();
        let framed = self.settings.avro.registry.is_some();
        let found = decode_grouped(records, 0..count, &envelope(&self.table), framed, |id, members| {
            let version = self.versions.get(id).map_err(|reason| BadRecord { index: 0, reason })?;
            version.decode(&select(records, members, 0))
        })?;
        let mut used = Vec::with_capacity(count);
        for (index, op) in found.column(2).as_string::<i32>().iter().enumerate() {
            let given = [0, 1].map(|side| found.column(side).is_valid(index));
            // a tombstone follows a deletion so that the topic can drop the key
            let sides = records.is_valid(index).then(|| used_sides(op, given, !self.settings.key.is_empty()));
            used.push(sides.transpose().map_err(|reason| BadRecord { index, reason })?.unwrap_or_default());
        }
        Ok([0, 1].map(|side| {
            let rows = found.column(side).as_struct();
            let nulls: NullBuffer = used.iter().map(|used: &[bool; 2]| used[side]).collect();
            let columns = self.columns.iter().map(|column| Arc::clone(rows.column(*column))).collect();
            struct_array(&self.fields, columns, Some(nulls), count)
        }))
    }
}

/// Decodes the records of one schema into the columns `before`, `after` and `op`.
struct Version {
    /// Decodes the `logical` columns as they are stored.
    decoder: AvroDecoder,
    has_source: bool,
    /// True if the source's database always logs whole rows.
    logs_whole_rows: bool,
    /// The columns that have a value only in a whole row, by index into the table's.
    optional: Vec<usize>,
    fields: Fields,
    /// The columns whose values need their `connect.name`, by index into the table's.
    logical: Vec<usize>,
    /// Write these columns as JSON, and read them from it.
    encoder: JsonEncoder,
    reader: ColumnReader,
}

impl Version {
    /// Makes the decoder for the schema `text`, which may use the types of `references`.
    fn new(text: &str, references: &[(String, String)], table: &Schema, avro: &messages::Settings) -> Result<Self> {
        let parse = |text: &str| serde_json::from_str::<Value>(text).unwrap_or_default();
        let schema = parse(text);
        let row = Node::new(&schema).row().unwrap_or(Node::new(&Value::Null));
        let referenced = references.iter().find(|(name, _)| name == row.name()).map(|(_, text)| parse(text));
        let row = referenced.as_ref().map_or(row, Node::new);
        let fields = nullable_fields(table);
        let mut stored: Vec<Field> = fields.iter().map(|field| Field::clone(field)).collect();
        let mut logical = Vec::new();
        for (column, field) in stored.iter_mut().enumerate() {
            if let Some(stored_type) = row.stored_type(field) {
                field.set_data_type(stored_type);
                logical.push(column);
            }
        }
        let stored = Schema::new(stored);
        let targets = DataType::Struct(logical.iter().map(|column| Arc::clone(&fields[*column])).collect());
        let reader = ColumnReader::new(&Arc::new(Field::new("row", targets, true)));
        let mut reader = reader.map_err(|reason| unsupported_schema("debezium-avro", reason))?;
        row.configure(&mut reader);
        // Flink's dialect has bytes in base64, as Connect does
        let settings = json::Settings { flink: true, ..json::Settings::default() };
        let encoder = JsonEncoder::new(&Arc::new(stored.project(&logical).map_err(from_arrow)?), &settings)?;
        let source = Node::new(&schema).field("source");
        // such as io.debezium.connector.mysql.Source
        let connector =
            source.and_then(|source| source.name().strip_prefix("io.debezium.connector.")?.split('.').next());
        Ok(Version {
            decoder: AvroDecoder::new(&envelope(&stored), &[0, 1, 2], avro)?,
            has_source: source.is_some(),
            logs_whole_rows: connector.is_some_and(logs_whole_rows),
            optional: row.optional_fields().filter_map(|name| find(&fields, name)).collect(),
            fields,
            logical,
            encoder,
            reader,
        })
    }

    fn decode(&mut self, records: &BinaryArray) -> Result<Batch, BadRecord> {
        let found = self.decoder.decode(records)?;
        if self.logical.is_empty() {
            return Ok(found);
        }
        let mut columns = found.columns().to_vec();
        for (side, rows) in SIDES.into_iter().zip(&mut columns) {
            *rows = self.convert(side, rows.as_struct())?;
        }
        batch_of(envelope(&Schema::new(self.fields.clone())), columns, records.len()).map_err(unexpected)
    }

    /// Gives the logical columns of `rows` the types of the table.
    fn convert(&mut self, side: &str, rows: &StructArray) -> Result<ArrayRef, BadRecord> {
        let fields: Fields = self.logical.iter().map(|column| Arc::clone(&rows.fields()[*column])).collect();
        let stored = self.logical.iter().map(|column| Arc::clone(rows.column(*column))).collect();
        let objects =
            self.encoder.encode(&struct_array(&fields, stored, None, rows.len()).into()).map_err(unexpected)?;
        let text = |row: usize| str::from_utf8(objects.value(row)).ok().filter(|_| rows.is_valid(row));
        let converted = self.reader.column(&(0..rows.len()).map(text).collect::<Vec<_>>(), Context::default());
        let converted = converted.map_err(|mut mismatch| {
            mismatch.path.insert(0, side.into());
            BadRecord { index: mismatch.row, reason: explain(&mismatch) }
        })?;
        let mut columns = rows.columns().to_vec();
        for (column, values) in self.logical.iter().zip(converted.as_struct().columns()) {
            columns[*column] = Arc::clone(values);
        }
        Ok(Arc::new(struct_array(&self.fields, columns, rows.nulls().cloned(), rows.len())))
    }
}

fn unexpected(error: Error) -> BadRecord {
    BadRecord { index: 0, reason: error.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Format, change};

    fn schema() -> SchemaRef {
        Arc::new(Schema::new(vec![Field::new("id", DataType::Int64, false), Field::new("name", DataType::Utf8, true)]))
    }

    /// The schema that Debezium registers: `after` names the type that `before` declares.
    const ENVELOPE: &str = r#"{"type": "record", "name": "Envelope", "namespace": "shop.orders", "fields": [
        {"name": "before", "type": ["null", {"type": "record", "name": "Value", "fields": [
            {"name": "id", "type": "long"}, {"name": "name", "type": ["null", "string"]}]}]},
        {"name": "after", "type": ["null", "Value"]},
        {"name": "op", "type": "string"}]}"#;

    /// The rows of `changes` with their weights, as CSV.
    fn texts(changes: &Batch) -> Vec<String> {
        let weight = Arc::new(Field::new("w", DataType::Int64, false));
        let weighted = Schema::new(schema().fields().iter().cloned().chain([weight]).collect::<Vec<_>>());
        let (rows, _) = change::to_weighted_rows(changes, &Arc::new(weighted)).unwrap();
        let lines = Format::named("csv").unwrap().encoder(&rows.schema()).unwrap().encode(&rows).unwrap();
        lines.iter().map(|line| String::from_utf8(line.unwrap().to_vec()).unwrap()).collect()
    }

    #[test]
    fn a_column_that_is_not_read_need_not_fit() {
        let avro = messages::Settings { schema: Some(ENVELOPE.into()), ..Default::default() };
        let format = Format::DebeziumAvro(Settings { avro, ..Settings::default() });
        let unfit = Field::clone(schema().field(1)).with_data_type(DataType::Boolean);
        let table = Arc::new(Schema::new(vec![schema().field(0).clone(), unfit]));
        assert!(format.decoder(&table, &[0]).is_ok());
        assert!(format.decoder(&table, &[0, 1]).is_err());
    }

    #[test]
    fn changes_are_read_as_debezium_writes_them() {
        let avro = messages::Settings { schema: Some(ENVELOPE.into()), ..Default::default() };
        let read = |key: &[usize], records: &[&[u8]]| {
            let format = Format::DebeziumAvro(Settings { avro: avro.clone(), key: key.to_vec(), whole_rows: false });
            let records = BinaryArray::from_iter_values(records);
            format.decoder(&schema(), &[0, 1]).unwrap().decode(&records).map(|changes| texts(&changes))
        };
        // the parts of a union begin with their number; numbers and lengths are doubled
        let created: &[u8] = b"\x00\x02\x0e\x02\x02a\x02c";
        let replaced: &[u8] = b"\x02\x0e\x02\x02a\x02\x0e\x02\x02b\x02u";
        let deleted: &[u8] = b"\x02\x0e\x00\x00\x02d";
        assert_eq!(read(&[], &[created, replaced, deleted]).unwrap(), ["7,a,1", "7,a,-1", "7,b,1", "7,,-1"]);
        let half: &[u8] = b"\x00\x02\x0e\x02\x02b\x02u";
        assert_eq!(read(&[0], &[half]).unwrap(), ["7,b,1"]);
        let bad = read(&[], &[created, half]).unwrap_err();
        assert_eq!(bad.index, 1);
        assert!(bad.reason.contains("has no \"before\""), "{}", bad.reason);
    }

    #[test]
    fn the_schema_shows_that_a_row_with_blanks_is_whole() {
        let read = |connector: &str, note: &[u8]| {
            let text = format!(
                r#"{{"type": "record", "name": "Envelope", "fields": [
                {{"name": "before", "type": ["null", {{"type": "record", "name": "Value", "fields": [
                    {{"name": "id", "type": "long"}}, {{"name": "n", "type": "long"}}, {{"name": "note", "type": ["null", "string"]}}]}}]}},
                {{"name": "after", "type": ["null", "Value"]}}, {{"name": "op", "type": "string"}},
                {{"name": "source", "type": {{"type": "record", "name": "Source", "fields": [],
                    "connect.name": "io.debezium.connector.{connector}.Source"}}}}]}}"#
            );
            let avro = messages::Settings { schema: Some(text), ..Default::default() };
            let columns = [("id", DataType::Int64), ("n", DataType::Int64), ("note", DataType::Utf8)];
            let table = Arc::new(Schema::new(columns.map(|(name, kind)| Field::new(name, kind, true)).to_vec()));
            // (7, 5, NULL) is added, and (7, 0, note) deleted
            let records = [b"\x00\x02\x0e\x0a\x00\x02c".to_vec(), [b"\x02\x0e\x00", note, b"\x00\x02d"].concat()];
            let mut decoder =
                Format::DebeziumAvro(Settings { avro, ..Settings::default() }).decoder(&table, &[1]).unwrap();
            decoder.decode(&BinaryArray::from_iter_values(records)).is_ok()
        };
        assert!(!read("postgresql", b"\x00"));
        assert!(read("postgresql", b"\x02\x00"));
        assert!(read("mysql", b"\x00"));
    }

    #[test]
    fn round_trip() {
        let json = [
            r#"{"before":null,"after":{"id":1,"name":"a"},"op":"c"}"#,
            r#"{"before":{"id":1,"name":"a"},"after":{"id":1,"name":null},"op":"u"}"#,
            r#"{"before":{"id":1,"name":null},"after":null,"op":"d"}"#,
        ];
        let json = BinaryArray::from_iter_values(json.iter().map(|record| record.as_bytes()));
        let changes = Format::named("debezium-json").unwrap().decoder(&schema(), &[0, 1]).unwrap().decode(&json);
        let changes = changes.unwrap();
        let format = Format::named("debezium-avro").unwrap();
        let written = format.encoder(&schema()).unwrap().encode(&changes).unwrap();
        let again = format.decoder(&schema(), &[0, 1]).unwrap().decode(&written).unwrap();
        assert_eq!(texts(&again), texts(&changes));
    }
}
