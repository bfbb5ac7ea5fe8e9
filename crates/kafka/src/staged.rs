//! Final records, as sinks send them. An exactly-once sink first keeps them with a checkpoint.
//!
//! ```text
//! rows ─ layout ─▶ keys, values, headers ─ partitioner ─▶ partition ─▶ records
//! ```
//! The partition is chosen before the checkpoint, so that a record that is published again goes to the same one. Records that the broker
//! would refuse are refused then, too: once a record is in a checkpoint it has to be published.
//!
//! Records stay in the order of their rows, and in the buffers into which they were encoded.

use crate::metadata::headers_type;
use crate::record::Records;
use arrow::array::{
    Array, ArrayRef, AsArray, BinaryArray, BinaryBuilder, Int32Array, Int64Array, MapArray, StringArray, new_null_array,
};
use arrow::datatypes::{DataType, Field, Int32Type, Int64Type, Schema, SchemaRef};
use highwater_core::batch::{Batch, from_arrow};
use highwater_core::error::{Error, Result};
use rdkafka::message::{Header, OwnedHeaders};
use std::sync::{Arc, LazyLock};

/// Upper bounds, as librdkafka calculates them, for the size of a record on the wire without key, value and headers, and of
/// a header without name and value.
pub(crate) const RECORD_BYTES: usize = 36;
const HEADER_BYTES: usize = 10;

/// The size of librdkafka's structure for a record.
const MESSAGE_BYTES: usize = 160;

/// The columns of final records. A timestamp is in milliseconds; a record without one gets the time of its publication.
pub fn schema() -> SchemaRef {
    static SCHEMA: LazyLock<SchemaRef> = LazyLock::new(|| {
        Arc::new(Schema::new(vec![
            Field::new("partition", DataType::Int32, false),
            Field::new("key", DataType::Binary, true),
            Field::new("value", DataType::Binary, true),
            Field::new("timestamp", DataType::Int64, true),
            Field::new("headers", headers_type(), true),
        ]))
    });
    Arc::clone(&SCHEMA)
}

/// The columns of final records that name their topics.
pub fn schema_with_topics() -> SchemaRef {
    static SCHEMA: LazyLock<SchemaRef> = LazyLock::new(|| {
        let mut fields = schema().fields().to_vec();
        fields.push(Arc::new(Field::new("topic", DataType::Utf8, false)));
        Arc::new(Schema::new(fields))
    });
    Arc::clone(&SCHEMA)
}

/// Final `records` that all name `topic`.
pub(crate) fn with_topic(records: &Batch, topic: &str) -> Result<Batch> {
    let mut columns = records.columns().to_vec();
    columns.push(Arc::new(StringArray::from_iter_values(std::iter::repeat_n(topic, records.num_rows()))));
    Batch::try_new(schema_with_topics(), columns).map_err(from_arrow)
}

/// The final form of `records`.
pub(crate) fn batch_of(records: Records, partition_of_row: Vec<u32>) -> Result<Batch> {
    let rows = records.count();
    let partitions = Int32Array::from_iter_values(partition_of_row.into_iter().map(u32::cast_signed));
    let keys = records.keys.map_or_else(|| BinaryArray::new_null(rows), trim);
    let timestamps: Int64Array = match records.timestamps {
        Some(times) => times.unary(|micros| micros.div_euclid(1000)),
        None => Int64Array::new_null(rows),
    };
    let headers = match records.headers {
        Some(headers) => Arc::new(headers) as ArrayRef,
        None => new_null_array(&headers_type(), rows),
    };
    let columns: [ArrayRef; 5] =
        [Arc::new(partitions), Arc::new(keys), Arc::new(trim(records.values)), Arc::new(timestamps), headers];
    Batch::try_new(schema(), columns.into()).map_err(from_arrow)
}

/// Copies `parts` if they would keep a much larger buffer alive, as a slice of a `raw` column does.
fn trim(parts: BinaryArray) -> BinaryArray {
    let offsets = parts.value_offsets();
    let bytes = (offsets[parts.len()] - offsets[0]) as usize;
    if parts.values().capacity() <= 2 * bytes {
        return parts;
    }
    let mut copy = BinaryBuilder::with_capacity(parts.len(), bytes);
    copy.extend(&parts);
    copy.finish()
}

/// Final records, with an array for each part.
pub struct Staged {
    partitions: Int32Array,
    keys: BinaryArray,
    values: BinaryArray,
    timestamps: Int64Array,
    headers: MapArray,
    has_headers: bool,
    topics: Option<StringArray>,
}

impl Staged {
    /// The records of `batch`, which comes from the sink's stager, perhaps via a checkpoint.
    pub fn of(batch: &Batch) -> Result<Self> {
        let topics = batch.columns().get(schema().fields().len());
        let schema = if topics.is_some() { schema_with_topics() } else { schema() };
        let fits = batch.num_columns() == schema.fields().len()
            && batch
                .columns()
                .iter()
                .zip(schema.fields())
                .all(|(column, field)| column.data_type() == field.data_type());
        if !fits {
            return Err(Error::internal(format!("these are not staged Kafka records: {:?}", batch.schema())));
        }
        Ok(Staged {
            partitions: batch.column(0).as_primitive::<Int32Type>().clone(),
            keys: batch.column(1).as_binary().clone(),
            values: batch.column(2).as_binary().clone(),
            timestamps: batch.column(3).as_primitive::<Int64Type>().clone(),
            headers: batch.column(4).as_map().clone(),
            topics: topics.map(|topics| topics.as_string().clone()),
            has_headers: !batch.column(4).as_map().entries().is_empty(),
        })
    }

    pub fn rows(&self) -> usize {
        self.partitions.len()
    }

    /// The topic of `row`; none if it is the only one of the sink.
    #[inline]
    pub fn topic(&self, row: usize) -> Option<&str> {
        self.topics.as_ref().map(|topics| topics.value(row))
    }

    #[inline]
    pub fn partition(&self, row: usize) -> i32 {
        self.partitions.value(row)
    }

    #[inline]
    pub fn key(&self, row: usize) -> Option<&[u8]> {
        self.keys.is_valid(row).then(|| self.keys.value(row))
    }

    #[inline]
    pub fn value(&self, row: usize) -> Option<&[u8]> {
        self.values.is_valid(row).then(|| self.values.value(row))
    }

    /// The timestamp in milliseconds since 1970.
    pub fn timestamp(&self, row: usize) -> Option<i64> {
        self.timestamps.is_valid(row).then(|| self.timestamps.value(row))
    }

    /// The headers of `row`, in order.
    pub fn headers(&self, row: usize) -> Option<OwnedHeaders> {
        if self.headers.is_null(row) {
            return None;
        }
        let (names, values) = (self.headers.keys().as_string::<i32>(), self.headers.values().as_binary::<i32>());
        let offsets = self.headers.value_offsets();
        let range = offsets[row] as usize..offsets[row + 1] as usize;
        let empty = OwnedHeaders::new_with_capacity(range.len());
        Some(range.fold(empty, |all, at| {
            let value = values.is_valid(at).then(|| values.value(at));
            all.insert(Header { key: names.value(at), value })
        }))
    }

    pub(crate) fn has_timestamps_or_headers(&self) -> bool {
        self.timestamps.null_count() < self.rows() || self.has_headers
    }

    /// The size of the key and the value of `row`. It includes any bytes that a NULL hides, so that no bitmap is read.
    #[inline]
    pub(crate) fn payload_bytes(&self, row: usize) -> usize {
        self.keys.value_length(row) as usize + self.values.value_length(row) as usize
    }

    /// The memory that record `row` takes until it is acknowledged, without its headers.
    #[inline]
    pub(crate) fn queued_bytes(&self, row: usize) -> u64 {
        (MESSAGE_BYTES + self.payload_bytes(row)) as u64
    }

    /// Upper bound for the size of record `row` on the wire.
    #[inline]
    pub fn bytes(&self, row: usize) -> usize {
        RECORD_BYTES + self.payload_bytes(row) + if self.has_headers { self.header_bytes(row) } else { 0 }
    }

    fn header_bytes(&self, row: usize) -> usize {
        if self.headers.is_null(row) {
            return 0;
        }
        let (names, values) = (self.headers.keys().as_string::<i32>(), self.headers.values().as_binary::<i32>());
        let entries = self.headers.value_offsets();
        let (first, end) = (entries[row] as usize, entries[row + 1] as usize);
        let span = |offsets: &[i32]| (offsets[end] - offsets[first]) as usize;
        span(names.value_offsets()) + span(values.value_offsets()) + HEADER_BYTES * (end - first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_staged_batch_is_rejected() {
        let values: ArrayRef = Arc::new(Int32Array::from(vec![1]));
        let batch = Batch::try_from_iter([("partition", values)]).unwrap();
        assert!(Staged::of(&batch).is_err());
        let none = Batch::new_empty(schema());
        assert_eq!(Staged::of(&none).unwrap().rows(), 0);
    }
}
