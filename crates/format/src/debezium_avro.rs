//! `debezium-avro`: one change in each record, as Debezium writes it with an Avro converter. Its fields mean what they mean in
//! [`debezium`](crate::debezium); values and schemas are those of [`avro_messages`].

use crate::avro_messages::{self, AvroDecoder};
use crate::debezium::{parts, row_changes, sides};
use crate::{BadRecord, Decode};
use arrow::array::{Array, ArrayRef, AsArray, BinaryArray, StructArray};
use arrow::buffer::NullBuffer;
use arrow::datatypes::{DataType, Field, FieldRef, Fields, Schema, SchemaRef};
use highwater_core::batch::{Batch, batch_of};
use highwater_core::error::{Error, Result};
use std::sync::Arc;

/// Settings of the format.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Settings {
    /// Schemas of the messages.
    pub avro: avro_messages::Settings,
    /// The columns of the PRIMARY KEY; empty if the table has none.
    pub key: Vec<usize>,
}

/// Decodes records into [changes](crate::change).
pub struct DebeziumAvroDecoder {
    inner: AvroDecoder,
    /// The columns that are read, by index into the table's.
    columns: Vec<usize>,
    sides: [FieldRef; 2],
    /// True if the table has a PRIMARY KEY; then `before` needs only the key's columns.
    keyed: bool,
    schema: SchemaRef,
}

impl DebeziumAvroDecoder {
    /// Makes a decoder for the columns `columns` of `schema`.
    pub fn new(schema: &SchemaRef, columns: &[usize], settings: &Settings) -> Result<Self> {
        let row: Fields = schema.fields().iter().map(|field| field.as_ref().clone().with_nullable(true)).collect();
        let inner = AvroDecoder::new(&Arc::new(Schema::new(parts(&row))), &[0, 1, 2], &settings.avro)?;
        let sides = sides(schema, columns, &settings.key)?;
        let schema = Arc::new(Schema::new(Fields::from(sides.to_vec())));
        Ok(DebeziumAvroDecoder { inner, columns: columns.to_vec(), sides, keyed: !settings.key.is_empty(), schema })
    }

    /// The rows of one side of the changes, where `kept` is true.
    fn rows(&self, side: usize, found: &StructArray, kept: &[bool]) -> Result<ArrayRef, BadRecord> {
        let DataType::Struct(fields) = self.sides[side].data_type() else { unreachable!("a side has rows") };
        let columns: Vec<ArrayRef> = self.columns.iter().map(|column| Arc::clone(found.column(*column))).collect();
        for (field, column) in fields.iter().zip(&columns).filter(|(field, _)| !field.is_nullable()) {
            if let Some(index) = (0..kept.len()).find(|row| kept[*row] && column.is_null(*row)) {
                let name = field.name();
                let reason = format!("column \"{}.{name}\": NULL, but it is NOT NULL", self.sides[side].name());
                return Err(BadRecord { index, reason });
            }
        }
        let nulls = NullBuffer::from(kept.to_vec());
        let rows = StructArray::try_new_with_length(fields.clone(), columns, Some(nulls), kept.len());
        rows.map(|rows| Arc::new(rows) as ArrayRef)
            .map_err(|error| BadRecord { index: 0, reason: crate::reason(&error) })
    }
}

impl Decode for DebeziumAvroDecoder {
    fn prepare(&mut self, records: &BinaryArray) -> Result<()> {
        self.inner.prepare(records)
    }

    fn decode(&mut self, records: &BinaryArray) -> Result<Batch, BadRecord> {
        let found = self.inner.decode(records)?;
        let wrong = |error: Error| BadRecord { index: 0, reason: error.to_string() };
        let [before, after, op] = found.columns() else {
            return Err(wrong(Error::internal("a change has three parts")));
        };
        let (mut kept, op) = ([Vec::new(), Vec::new()], op.as_string::<i32>());
        for index in 0..found.num_rows() {
            let changes = match records.is_valid(index) {
                true => {
                    let op = op.is_valid(index).then(|| op.value(index));
                    row_changes(op, (before.is_valid(index), after.is_valid(index)), self.keyed)
                }
                // a tombstone, which follows a deletion so that the topic can drop the key
                false => Ok((false, false)),
            };
            let (retracted, added) = changes.map_err(|reason| BadRecord { index, reason })?;
            kept[0].push(retracted);
            kept[1].push(added);
        }
        let before = self.rows(0, before.as_struct(), &kept[0])?;
        let after = self.rows(1, after.as_struct(), &kept[1])?;
        batch_of(Arc::clone(&self.schema), vec![before, after], found.num_rows()).map_err(wrong)
    }
}

/// The columns of written records: `before`, `after` and `op`, for rows with the columns of `row`.
pub(crate) fn envelope(row: &SchemaRef) -> SchemaRef {
    let nullable = row.fields().iter().map(|field| Field::clone(field).with_nullable(true)).collect();
    Arc::new(Schema::new(parts(&nullable)))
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
    fn changes_are_read_as_debezium_writes_them() {
        let avro = avro_messages::Settings { schema: Some(ENVELOPE.into()), ..Default::default() };
        let read = |key: &[usize], records: &[&[u8]]| {
            let format = Format::DebeziumAvro(Settings { avro: avro.clone(), key: key.to_vec() });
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
