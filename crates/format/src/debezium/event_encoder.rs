//! Writes one Debezium event for each change that the [event column](crate::change::event) describes.

use super::events::envelope;
use crate::change::event::{NAMES, Operation, text_field, time_field};
use crate::change::{self, Pair, of_pairs};
use crate::{Encode, Format};
use arrow::array::{ArrayRef, AsArray, BinaryArray, Int64Array, StringArray, StructArray, UInt32Array};
use arrow::compute::take;
use arrow::datatypes::{DataType, Field, Fields, Int64Type, Schema, SchemaRef};
use highwater_core::batch::{Batch, batch_of, from_arrow};
use highwater_core::error::{Error, Result};
use highwater_core::time::Micros;
use std::sync::Arc;

fn source_fields() -> Fields {
    NAMES.map(text_field).into_iter().chain([time_field(), text_field("snapshot")]).collect()
}

/// Encodes changes as Debezium's events, with `source` and `ts_ms`.
pub struct EventEncoder {
    row: Fields,
    key: Vec<usize>,
    envelope: SchemaRef,
    inner: Box<dyn Encode>,
}

impl EventEncoder {
    /// Makes an encoder for rows with the columns of `row`. `format` is one of Debezium's.
    pub fn new(format: &Format, row: &Schema) -> Result<Self> {
        let (plain, key) = match format {
            Format::DebeziumJson(settings) => (Format::Json(settings.json.clone()), &settings.key),
            Format::DebeziumAvro(settings) => (Format::Avro(settings.avro.clone()), &settings.key),
            _ => return Err(Error::internal("only Debezium's formats have events")),
        };
        let mut fields = envelope(row).fields().to_vec();
        fields.extend([Field::new("source", DataType::Struct(source_fields()), true), time_field()].map(Arc::new));
        let envelope = Arc::new(Schema::new(fields));
        Ok(EventEncoder { row: row.fields().clone(), key: key.clone(), inner: plain.encoder(&envelope)?, envelope })
    }

    /// Encodes `rows` at the time `now`. After their own columns they have the event column, and possibly a weight. Also returns for each
    /// event the index of its row: the added one, or else the retracted one.
    pub fn encode(&mut self, rows: &Batch, now: Micros) -> Result<(BinaryArray, UInt32Array)> {
        let events = rows.column(self.row.len());
        let weights = rows.columns().get(self.row.len() + 1);
        let may_replace = |row: usize| {
            if self.key.is_empty() {
                Operation::Update.is_at(events, row)
            } else {
                !Operation::Create.is_at(events, row)
            }
        };
        let pairs = change::pairs(rows, weights, &self.key, &may_replace)?;
        let (changes, picks) = of_pairs(rows, &self.row, &pairs)?;
        let events = take(events, &picks, None).map_err(from_arrow)?;
        let now_ms = now.div_euclid(1000);
        let descriptions = Vec::from_iter(pairs.iter().enumerate().map(|(row, pair)| describe(*pair, &events, row)));

        let times = descriptions.iter().map(|description| description.time_ms.unwrap_or(now_ms));
        let snapshots =
            descriptions.iter().map(|description| if description.is_of_snapshot { "true" } else { "false" });
        let mut source = events.as_struct().columns()[2..].to_vec();
        source.push(Arc::new(Int64Array::from_iter_values(times)));
        source.push(Arc::new(StringArray::from_iter_values(snapshots)));

        let codes = descriptions.iter().map(|description| description.operation.code());
        let mut columns = changes.columns().to_vec();
        columns.push(Arc::new(StringArray::from_iter_values(codes)));
        columns.push(Arc::new(StructArray::try_new(source_fields(), source, None).map_err(from_arrow)?));
        columns.push(Arc::new(Int64Array::from_value(now_ms, pairs.len())));
        Ok((self.inner.encode(&batch_of(Arc::clone(&self.envelope), columns, pairs.len())?)?, picks))
    }
}

struct Description {
    operation: Operation,
    is_of_snapshot: bool,
    /// None if the database does not tell the time.
    time_ms: Option<i64>,
}

/// Describes the change `pair`, whose last row has `row` of `events`.
fn describe(pair: Pair, events: &ArrayRef, row: usize) -> Description {
    let adds = pair.after.is_some();
    let operation = match Operation::of(pair.before.is_some(), adds) {
        // an update without its old row comes from the state, which fills a new sink
        Operation::Create if !Operation::Create.is_at(events, row) => Operation::Read,
        operation => operation,
    };
    let is_of_snapshot = operation == Operation::Read || (adds && Operation::Read.is_at(events, row));
    let has_time = !is_of_snapshot && operation.is_at(events, row);
    let time_ms = has_time.then(|| events.as_struct().column(1).as_primitive::<Int64Type>().value(row));
    Description { operation, is_of_snapshot, time_ms }
}
