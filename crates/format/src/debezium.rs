//! `debezium-json`: one change in each record, as Debezium writes it.
//!
//! ```json
//! {"before": {"id": 7, "name": "a"}, "after": {"id": 7, "name": "b"}, "op": "u"}
//! ```
//! Reading: `op` is `c` (inserted), `r` (read in a snapshot), `u` (replaced) or `d` (deleted). A truncated table, `t`, is a bad record,
//! because it does not say which rows were in the table. Other fields that Debezium adds are ignored, and so is the envelope
//! `{"schema": …, "payload": …}` of Kafka Connect, which a record may have or not; only the encodings of values are taken from its schema,
//! or from the one in a registry: the unit of a time, the scale of a DECIMAL. Rows are read as in [`json`]. A record without a value is no
//! change.
//!
//! A retraction must equal the row that was added, so `before` must be a whole row. If the table has a PRIMARY KEY the key's columns are
//! enough, and `before` may be missing when a row is replaced: the newest row of a key counts.
//!
//! This file decodes and encodes JSON. What an event means is in the folder, which [`avro`] shares.
//!
//! Writing: `op` is `c` or `d`, or `u` for a row that replaces the one with its PRIMARY KEY.

pub mod avro;
pub mod event_encoder;
pub(crate) mod events;
pub mod metadata;
#[doc(hidden)]
pub mod mongodb;
mod placeholders;
pub(crate) mod whole_rows;

use crate::declared::with_names;
use crate::json::by_name::{Values, ValuesByName};
use crate::json::columns::{ColumnReader, Context, QuotedJson};
use crate::json::connect::Node;
use crate::json::padding::Padding;
use crate::json::{self, JsonEncoder, Texts, explain, fields_of, one_object, text_of};
use crate::json_scan::{Scanner, unquoted};
use crate::schemas::{Language, Registry, SchemaCache, split_schema_id};
use crate::{BadRecord, Decode, Encode};
use arrow::array::{Array, ArrayRef, AsArray, BinaryArray, StringArray, StructArray, new_empty_array};
use arrow::compute::concat;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use events::{ChangeBuilder, Events, SIDES, envelope, nullable_fields, used_sides};
use highwater_core::batch::{Batch, from_arrow};
use highwater_core::error::{Error, Result};
use serde_json::Value;
use std::sync::Arc;
use whole_rows::{Evidence, WholeEvents, logs_whole_rows};

/// Settings of the format.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Settings {
    /// Settings for writing rows as JSON.
    pub json: json::Settings,
    /// The columns of the PRIMARY KEY; empty if the table has none.
    pub key: Vec<usize>,
    /// True if `before` is known to be a whole row, so that it is not checked.
    pub whole_rows: bool,
}

/// The fields of a record, or of its envelope, that are read.
const PARTS: [&str; 6] = ["before", "after", "op", "source", "payload", "schema"];

/// Decodes records into [changes](crate::change).
pub struct DebeziumDecoder {
    events: EventReader,
    changes: ChangeBuilder,
}

/// Decodes records into [`Events`].
struct EventReader {
    /// Reads rows with the columns that are read.
    row: ColumnReader,
    /// Reads rows with all columns of the table; None if `row` does.
    whole_row: Option<ColumnReader>,
    keyed: bool,
    /// True if a `before` with one field or value is suspect. In a table of one column that is a whole row.
    checks_single_values: bool,
    registry: Option<Registry>,
    /// The texts of the registry's schemas.
    schemas: SchemaCache<Arc<str>>,
    last_schema: LastSchema,
}

/// The schema that was parsed last. Most events have that of the one before.
#[derive(Default)]
struct LastSchema {
    text: String,
    parsed: Value,
}

/// One record: the JSON of `before` and `after`, each only if its `op` uses it, and its schema.
#[derive(Default)]
struct Event<'a> {
    sides: [Option<&'a str>; 2],
    embedded_schema: Option<&'a str>,
    registered_schema: Option<Arc<str>>,
    source: Option<&'a str>,
}

impl DebeziumDecoder {
    /// Makes a decoder for the columns `columns` of `schema`.
    pub fn new(schema: &SchemaRef, columns: &[usize], settings: &Settings) -> Result<Self> {
        let reader = |row: &Schema| {
            let reader = ColumnReader::new(&Arc::new(Field::new("row", DataType::Struct(nullable_fields(row)), true)));
            let reader = reader.map_err(|mismatch| Error::invalid(format!("format 'debezium-json': {mismatch}")));
            reader.map(|reader| reader.with_flink(settings.json.flink).with_quoted_json(QuotedJson::IfNested))
        };
        let keyed = !settings.key.is_empty();
        let events = EventReader {
            row: reader(&schema.project(columns).map_err(from_arrow)?)?.with_table(schema),
            whole_row: reader(schema).ok().filter(|_| columns.len() < schema.fields().len()),
            keyed,
            checks_single_values: !keyed && !settings.whole_rows && schema.fields().len() > 1,
            registry: settings.json.registry.clone(),
            schemas: SchemaCache::default(),
            last_schema: LastSchema::default(),
        };
        Ok(DebeziumDecoder {
            events,
            changes: ChangeBuilder::new(schema, columns, &settings.key, settings.whole_rows)?,
        })
    }
}

impl Decode for DebeziumDecoder {
    fn prepare(&mut self, records: &BinaryArray) -> Result<()> {
        let Some(registry) = &self.events.registry else { return Ok(()) };
        self.events.schemas.fetch(records, registry, Language::Json, |_, found| Ok(found.text.as_str().into()))
    }

    fn decode(&mut self, records: &BinaryArray) -> Result<Batch, BadRecord> {
        self.changes.decode(records, |records, is_whole| self.events.read(records, is_whole))
    }
}

impl EventReader {
    fn read(&mut self, records: &BinaryArray, is_whole: bool) -> Result<Events, BadRecord> {
        let mut events = Vec::with_capacity(records.len());
        let mut parts = [&PARTS[..], &PARTS[..4]].map(|parts| ValuesByName::new(parts.iter().copied(), records.len()));
        let row = self.row.clone();
        for side in 0..SIDES.len() {
            parts[0].nest(side, row.values_for_fields(records.len()));
        }
        let texts = Texts::new(records, 0..records.len());
        let padding = texts.padding();
        // a tombstone follows a deletion so that the topic can drop the key; Flink takes an empty value for one, too
        let is_tombstone = |index: usize| records.is_null(index) || records.value(index).is_empty();
        if self.registry.is_none() {
            texts.take_all(&mut parts[0], |index| !is_tombstone(index))?;
        }
        for index in 0..records.len() {
            let event = if is_tombstone(index) {
                Ok(Event::default())
            } else if self.registry.is_some() {
                self.parse_framed(records.value(index), index, &mut parts)
            } else {
                self.parse(records.value(index), padding, index, &mut parts)
            };
            events.push(event.map_err(|reason| BadRecord { index, reason })?);
        }
        let documents = quoted_documents(&events)?;
        for (index, side, document) in &documents {
            events[*index].sides[*side] = Some(document.as_str());
        }
        let contexts = [0, 1].map(|side| {
            // rows are scanned again if one is in a payload, or is not used by its `op`
            let scanned = parts[0].values[side].iter().map(|row| row.map(str::as_ptr));
            let are_used = scanned.eq(events.iter().map(|event| event.sides[side].map(str::as_ptr)));
            Context { lenient: false, padding, fields: parts[0].fields(side).filter(|_| are_used) }
        });
        let read = read_rows(&row, &events, &mut self.last_schema, contexts)?;
        let lenient = Context { lenient: true, padding, fields: None };
        let sides = match &self.whole_row {
            _ if !is_whole || events.iter().all(|event| event.source.is_none()) => None,
            // a column that is not read makes no record bad
            Some(reader) => read_rows(reader, &events, &mut self.last_schema, [lenient; 2]).ok(),
            None => Some(read.clone()),
        };
        let whole = sides
            .map(|sides| WholeEvents { sides, evidence: events.iter().map(|event| self.evidence(event)).collect() });
        Ok(Events { read, whole })
    }

    /// What the source and the schema of `event` show about its `before`.
    fn evidence(&mut self, event: &Event) -> Evidence {
        let [Some(before), after] = event.sides else { return Evidence::None };
        let connector = connector_of(event.source);
        let mut values = fields_of(before);
        values.retain(|(_, value)| *value != "null");
        let has_value = |field: &str| values.iter().any(|(name, _)| name == field);
        let row = self.last_schema.row(event.schema());
        if logs_whole_rows(connector) || row.is_some_and(|row| row.optional_fields().any(has_value)) {
            Evidence::WholeRow
        } else if row.is_some_and(|row| !row.required_fields().all(has_value)) {
            Evidence::Key
        } else if self.checks_single_values && connector == "postgresql" && after.is_none() && values.len() == 1 {
            Evidence::LikelyKey
        } else {
            Evidence::None
        }
    }

    /// Scans and parses a record that begins with a schema id.
    fn parse_framed<'a>(
        &mut self,
        record: &'a [u8],
        row: usize,
        parts: &mut [ValuesByName<'a, '_>; 2],
    ) -> Result<Event<'a>, String> {
        let (id, text) = split_schema_id(record)?;
        let registered_schema = Some(Arc::clone(self.schemas.get(id)?));
        let text = str::from_utf8(text).map_err(|_| "it is not UTF-8 after its schema id")?;
        one_object(text, |object| parts[0].take_object(row, object))?;
        Ok(Event { registered_schema, ..self.parse(text.as_bytes(), Padding::default(), row, parts)? })
    }

    /// Makes an event of `record`, whose [`PARTS`] are in `row` of `outer`. `row` of `inner` gets those of its payload.
    fn parse<'a>(
        &self,
        record: &[u8],
        padding: Padding<'a>,
        row: usize,
        [outer, inner]: &mut [ValuesByName<'a, '_>; 2],
    ) -> Result<Event<'a>, String> {
        let embedded_schema = outer.values[5][row];
        let found = match outer.values[4][row].filter(|payload| payload.starts_with('{')) {
            Some(payload) => inner.take_object(row, &mut Scanner::new(padding.text(payload))).map(|()| inner)?,
            None => outer,
        };
        let [before, after, op, source] = [0, 1, 2, 3].map(|part| found.values[part][row]);
        // a tombstone, as Connect's early versions wrap it
        if op.is_none() && fields_of(text_of(record)?) == [("schema".into(), "null"), ("payload".into(), "null")] {
            return Ok(Event::default());
        }
        let op = op.filter(|op| op.starts_with('"')).map(unquoted).transpose()?;
        let given = [before.is_some(), after.is_some()];
        let [retracts, adds] = used_sides(op.as_deref(), given, self.keyed).map_err(|reason| {
            let is_mongodb = connector_of(source) == mongodb::CONNECTOR;
            mongodb::missing_document(op.as_deref(), given).filter(|_| is_mongodb).unwrap_or(reason)
        })?;
        if let Some(before) = before.filter(|_| retracts && self.checks_single_values) {
            refuse_single_field(before, source)?;
        }
        let sides = [before.filter(|_| retracts), after.filter(|_| adds)];
        Ok(Event {
            sides,
            embedded_schema,
            registered_schema: None,
            source: source.filter(|source| source.starts_with('{')),
        })
    }
}

impl Event<'_> {
    fn schema(&self) -> Option<&str> {
        self.embedded_schema.or(self.registered_schema.as_deref())
    }
}

impl LastSchema {
    /// The type of the rows in the schema `text`.
    fn row(&mut self, text: Option<&str>) -> Option<Node<'_>> {
        let text = text?;
        if self.text != text {
            *self = LastSchema { text: text.to_owned(), parsed: serde_json::from_str(text).unwrap_or_default() };
        }
        Node::new(&self.parsed).row()
    }
}

/// The [documents](mongodb::document) of the rows that are strings, each after the indexes of its event and its side.
fn quoted_documents(events: &[Event]) -> Result<Vec<(usize, usize, String)>, BadRecord> {
    let mut documents = Vec::new();
    for (index, event) in events.iter().enumerate() {
        for (side, row) in event.sides.into_iter().enumerate() {
            if let Some(string) = row.filter(|row| row.starts_with('"')) {
                let bad = |reason: String| BadRecord { index, reason: format!("\"{}\" is {reason}", SIDES[side]) };
                documents.push((index, side, mongodb::document(string).map_err(bad)?));
            }
        }
    }
    Ok(documents)
}

/// Reads the rows `before` and `after` of `events` with `reader`.
fn read_rows(
    reader: &ColumnReader,
    events: &[Event],
    schema: &mut LastSchema,
    contexts: [Context; 2],
) -> Result<[StructArray; 2], BadRecord> {
    let mut sides = [Vec::new(), Vec::new()];
    let mut start = 0;
    // a tombstone has no schema, and belongs to any run
    let has_rows = |event: &&Event| event.sides.iter().any(Option::is_some);
    while start < events.len() {
        let rest = &events[start..];
        let first = rest.iter().find(has_rows).unwrap_or(&rest[0]);
        let is_other = |event: &Event| {
            (event.embedded_schema, &event.registered_schema) != (first.embedded_schema, &first.registered_schema)
        };
        let run = &rest[..rest.iter().position(|event| has_rows(&event) && is_other(event)).unwrap_or(rest.len())];
        let mut reader = reader.clone();
        if let Some(row) = schema.row(first.schema()) {
            row.configure(&mut reader);
        }
        for (side, rows) in sides.iter_mut().enumerate() {
            let values: Values = run.iter().map(|event| event.sides[side]).collect();
            let context = Context { fields: contexts[side].fields.filter(|_| start == 0), ..contexts[side] };
            rows.push(reader.column(&values, context).map_err(|mut mismatch| {
                mismatch.path.insert(0, SIDES[side].into());
                BadRecord { index: start + mismatch.row, reason: explain(&mismatch) }
            })?);
        }
        start += run.len();
    }
    let join = |runs: &[ArrayRef]| match runs {
        [] => Ok(new_empty_array(reader.field.data_type())),
        runs => concat(&runs.iter().map(AsRef::as_ref).collect::<Vec<_>>())
            .map_err(|error| BadRecord { index: 0, reason: crate::reason(&error) }),
    };
    Ok([join(&sides[0])?.as_struct().clone(), join(&sides[1])?.as_struct().clone()])
}

/// The name of Debezium's connector in the `source` of an event; empty if there is none.
fn connector_of(source: Option<&str>) -> &str {
    let fields = fields_of(source.unwrap_or_default());
    fields.iter().find(|(name, _)| name == "connector").map_or("", |(_, value)| value.trim_matches('"'))
}

/// Refuses `before` if it has one field, which is a key. Unlike other keys, this shows without a `source` and without earlier rows.
fn refuse_single_field(before: &str, source: Option<&str>) -> Result<(), String> {
    let mut row = Scanner::new(before);
    let has_value = row.take(b'{') && row.name().is_ok() && row.value().is_ok_and(|value| value != "null");
    if has_value && row.take(b'}') && !logs_whole_rows(connector_of(source)) {
        let advice = whole_rows::ADVICE;
        return Err(format!("\"before\" has only one value, which is most likely the key of its row: {advice}"));
    }
    Ok(())
}

/// Makes all columns of one side of a change nullable.
fn as_nullable(side: &ArrayRef) -> Result<ArrayRef> {
    let rows = side.as_struct_opt().ok_or_else(|| Error::internal("a change has rows"))?;
    let fields = rows.fields().iter().map(|field| field.as_ref().clone().with_nullable(true)).collect();
    let (columns, nulls) = (rows.columns().to_vec(), rows.nulls().cloned());
    let nullable_rows = StructArray::try_new_with_length(fields, columns, nulls, rows.len());
    Ok(Arc::new(nullable_rows.map_err(highwater_core::batch::from_arrow)?))
}

/// Encodes [changes](crate::change) as records.
pub struct DebeziumEncoder {
    /// Encodes rows with the columns `before`, `after` and `op`.
    inner: Box<dyn Encode>,
}

impl DebeziumEncoder {
    /// Makes an encoder for changes of rows with the columns of `row`.
    pub fn new(row: &SchemaRef, settings: &Settings) -> Result<Self> {
        let inner = JsonEncoder::new(&envelope(&with_names(row)), &settings.json)?;
        Ok(DebeziumEncoder { inner: Box::new(inner) })
    }

    /// Makes an encoder that leaves rows with the columns `before`, `after` and `op` to `inner`.
    pub fn with(inner: Box<dyn Encode>) -> Self {
        DebeziumEncoder { inner }
    }
}

impl Encode for DebeziumEncoder {
    fn encode(&mut self, changes: &Batch) -> Result<BinaryArray> {
        let [before, after] = changes.columns() else {
            return Err(Error::internal(format!("these are no changes: {:?}", changes.schema())));
        };
        let op = (0..changes.num_rows()).map(|row| match (before.is_valid(row), after.is_valid(row)) {
            (true, true) => "u",
            (true, false) => "d",
            (false, _) => "c",
        });
        let op: ArrayRef = Arc::new(StringArray::from_iter_values(op));
        let [before, after] = [as_nullable(before)?, as_nullable(after)?];
        let field = |name, column: &ArrayRef| Field::new(name, column.data_type().clone(), true);
        let schema = Schema::new(vec![field("before", &before), field("after", &after), field("op", &op)]);
        let columns = vec![before, after, op];
        self.inner.encode(&highwater_core::batch::batch_of(Arc::new(schema), columns, changes.num_rows())?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Format, change};
    use arrow::array::RecordBatch;
    use arrow::datatypes::TimeUnit;

    fn schema() -> SchemaRef {
        Arc::new(Schema::new(vec![
            Field::new("id", DataType::Int64, false),
            Field::new("name", DataType::Utf8, true),
            Field::new("at", DataType::Timestamp(arrow::datatypes::TimeUnit::Microsecond, None), true),
        ]))
    }

    fn read(columns: &[usize], records: &[Option<&str>]) -> Result<Vec<String>, BadRecord> {
        let records: BinaryArray = records.iter().map(|record| record.map(str::as_bytes)).collect();
        let row = schema().project(columns).unwrap();
        let changes = DebeziumDecoder::new(&schema(), columns, &Settings::default()).unwrap().decode(&records)?;
        assert_eq!(changes.num_rows(), records.len());
        let weight = Field::new("w", DataType::Int64, false);
        let weighted = Schema::new(row.fields().iter().cloned().chain([Arc::new(weight)]).collect::<Vec<_>>());
        let (rows, origins) = change::to_weighted_rows(&changes, &Arc::new(weighted)).unwrap();
        Ok(texts(&rows).into_iter().zip(origins).map(|(text, origin)| format!("{origin}: {text}")).collect())
    }

    fn texts(rows: &RecordBatch) -> Vec<String> {
        let mut encoder = Format::named("csv").unwrap().encoder(&rows.schema()).unwrap();
        let lines = encoder.encode(rows).unwrap();
        lines.iter().map(|line| String::from_utf8(line.unwrap().to_vec()).unwrap()).collect()
    }

    #[test]
    fn changes_are_read_with_and_without_an_envelope() {
        let records = [
            Some(r#"{"before":null,"after":{"id":1,"name":"a","extra":[1]},"op":"c","source":{"db":"x"}}"#),
            Some(r#"{"schema":{"type":"struct"},"payload":{"op":"r","after":{"id":2,"name":null},"ts_ms":7}}"#),
            Some(r#"{"before":{"id":1,"name":"a"},"after":{"id":1,"name":"b"},"op":"u"}"#),
            None,
            Some(r#"{"payload":{"before":{"id":2,"name":null},"after":null,"op":"d"}}"#),
            Some(r#"{"schema":null,"payload":null}"#),
            Some(""),
        ];
        let expected = ["0: 1,a,1", "1: 2,,1", "2: 1,a,-1", "2: 1,b,1", "4: 2,,-1"];
        assert_eq!(read(&[0, 1], &records).unwrap(), expected);
        assert_eq!(read(&[], &records).unwrap(), ["0: 1", "1: 1", "2: -1", "2: 1", "4: -1"]);
    }

    #[test]
    fn invalid_changes_are_rejected() {
        let rejected = |record: &str, reason: &str| {
            let good = r#"{"after":{"id":1},"op":"c"}"#;
            let bad = read(&[0, 1], &[Some(good), None, Some(record)]).unwrap_err();
            assert_eq!(bad.index, 2);
            assert!(bad.reason.contains(reason), "{record}: {}", bad.reason);
        };
        rejected(r#"{"op":"t","before":null,"after":null}"#, "truncated");
        rejected(r#"{"op":"u","before":null,"after":{"id":1}}"#, "has no \"before\"");
        rejected(r#"{"op":"d","before":null}"#, "has no \"before\"");
        rejected(r#"{"op":"c"}"#, "has no \"after\"");
        rejected(r#"{"op":"m"}"#, "unknown op \"m\"");
        rejected(r#"{"id":1}"#, "no \"op\"");
        rejected("{}", "no \"op\"");
        rejected(r#"{"id":1,"payload":null}"#, "no \"op\"");
        rejected(r#"{"op":"d","before":{"name":"a","at":0}}"#, "NULL, but it is NOT NULL");
        rejected(r#"{"op":"d","before":{"id":1}}"#, "has only one value");
        let source = r#""source":{"connector":"postgresql"}"#;
        rejected(&format!(r#"{{"op":"d","before":{{"id":2,"name":null}},{source}}}"#), "declare a PRIMARY KEY");
        rejected(r#"{"op":"c","after":{"id":"x"}}"#, "after");
        rejected("7", "not an object");
    }

    #[test]
    fn keyed_retraction_needs_only_the_key() {
        let strict = Arc::new(Schema::new(vec![
            Field::new("id", DataType::Int64, true),
            Field::new("name", DataType::Utf8, false),
        ]));
        let keyed = Settings { key: vec![0], ..Settings::default() };
        let read = |records: &[&str]| {
            let mut decoder = DebeziumDecoder::new(&strict, &[0, 1], &keyed).unwrap();
            let changes = decoder.decode(&BinaryArray::from_iter_values(records))?;
            Ok::<_, BadRecord>([0, 1].map(|side| changes.column(side).null_count()))
        };
        // as PostgreSQL writes them: no `before` for an update, and only the key for a delete
        let changes = [
            r#"{"before":null,"after":{"id":1,"name":"b"},"op":"u"}"#,
            r#"{"before":{"id":1,"name":null},"after":null,"op":"d"}"#,
            r#"{"before":{"id":1},"op":"d"}"#,
        ];
        assert_eq!(read(&changes), Ok([1, 2]));
        let rejected = |record: &str| read(&[record]).unwrap_err().reason;
        assert_eq!(rejected(r#"{"before":{"name":"a"},"op":"d"}"#), "column \"before.id\": NULL, but it is NOT NULL");
        assert_eq!(rejected(r#"{"after":{"id":1},"op":"c"}"#), "column \"after.name\": NULL, but it is NOT NULL");
    }

    #[test]
    fn envelope_schema_sets_encodings() {
        let field = |name: &str, kind: &str, more: &str| format!(r#"{{"field":"{name}","name":"{kind}"{more}}}"#);
        let record = |kind: &str, at: &str| {
            let fields = [
                field("AT", kind, ""),
                field("price", "org.apache.kafka.connect.data.Decimal", r#","parameters":{"scale":"2"}"#),
            ];
            let schema = format!(r#"{{"fields":[{{"field":"after","fields":[{}]}}]}}"#, fields.join(","));
            // the price is 12.34
            format!(r#"{{"schema":{schema},"payload":{{"op":"c","after":{{"AT":{at},"price":"BNI="}}}}}}"#)
        };
        let schema = Arc::new(Schema::new(vec![
            Field::new("at", DataType::Timestamp(TimeUnit::Microsecond, None), true),
            Field::new("price", DataType::Decimal128(10, 1), true),
        ]));
        let records = [
            record("io.debezium.time.Timestamp", "1767261600123"),
            record("io.debezium.time.MicroTimestamp", "1767261600123000"),
            record("io.debezium.time.NanoTimestamp", "1767261600123000000"),
            record("io.debezium.time.ZonedTimestamp", r#""2026-01-01T10:00:00.123Z""#),
        ];
        let records = BinaryArray::from_iter_values(records.iter().map(String::as_bytes));
        let changes = DebeziumDecoder::new(&schema, &[0, 1], &Settings::default()).unwrap().decode(&records).unwrap();
        let after = changes.column(1).as_struct();
        let rows = RecordBatch::try_new(schema, after.columns().to_vec()).unwrap();
        assert_eq!(texts(&rows), ["2026-01-01 10:00:00.123,12.3"; 4]);
    }

    #[test]
    fn round_trip() {
        let records = [
            Some(r#"{"before":null,"after":{"id":1,"name":"a","at":"2026-01-02 03:04:05.500"},"op":"c"}"#),
            Some(r#"{"before":{"id":3,"name":null,"at":null},"after":{"id":3,"name":"b","at":null},"op":"u"}"#),
            Some(r#"{"before":{"id":2,"name":null,"at":null},"after":null,"op":"d"}"#),
        ];
        let given: BinaryArray = records.iter().map(|record| record.map(str::as_bytes)).collect();
        let changes =
            DebeziumDecoder::new(&schema(), &[0, 1, 2], &Settings::default()).unwrap().decode(&given).unwrap();
        let mut encoder = DebeziumEncoder::new(&schema(), &Settings::default()).unwrap();
        let written = encoder.encode(&changes).unwrap();
        let written: Vec<_> = written.iter().map(|record| record.map(|bytes| str::from_utf8(bytes).unwrap())).collect();
        assert_eq!(written, records);
    }
}
