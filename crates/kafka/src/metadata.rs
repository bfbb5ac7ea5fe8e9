//! METADATA columns of topics: what Kafka stores of a record besides key and value, and what Debezium says about a change.

use crate::consume::{Record, TimestampType};
use arrow::array::{
    ArrayRef, BinaryBuilder, Int32Array, Int64Builder, MapBuilder, MapFieldNames, StringArray, StringBuilder,
    TimestampMicrosecondBuilder,
};
use arrow::datatypes::{DataType, Field, Fields, TimeUnit};
use highwater_connector::MetadataSpec;
use std::sync::Arc;

/// METADATA columns that a table of topics may declare, see `docs/reference/connectors/kafka.md`.
pub const METADATA: &[MetadataSpec] = &[
    MetadataSpec {
        name: "topic",
        data_type: || DataType::Utf8,
        writable: true,
        about: "the record's topic; one that is written must be in `topic` or match `topic-pattern`",
    },
    MetadataSpec { name: "partition", data_type: || DataType::Int32, writable: false, about: "its partition" },
    MetadataSpec { name: "offset", data_type: || DataType::Int64, writable: false, about: "its offset" },
    MetadataSpec {
        name: "timestamp",
        data_type: timestamp_type,
        writable: true,
        about: "its timestamp in milliseconds, or NULL if it has none; writing NULL uses the current time",
    },
    MetadataSpec {
        name: "timestamp-type",
        data_type: || DataType::Utf8,
        writable: false,
        about: "`CreateTime`, `LogAppendTime` or `NoTimestampType`",
    },
    MetadataSpec {
        name: "key",
        data_type: || DataType::Binary,
        writable: true,
        about: "its raw key, or NULL if it has none; written by tables that have no other key columns",
    },
    MetadataSpec {
        name: "headers",
        data_type: headers_type,
        writable: true,
        about: "its headers in order; a name may be there more than once",
    },
    of_change("value.source.timestamp", timestamp_type, "in `debezium-json`: when the change was made in the database"),
    of_change("value.ingestion-timestamp", timestamp_type, "when Debezium read the change"),
    of_change("value.source.database", || DataType::Utf8, "the database of the change"),
    of_change("value.source.schema", || DataType::Utf8, "its schema in that database"),
    of_change("value.source.table", || DataType::Utf8, "its table"),
    of_change("value.source.properties", || map_type(DataType::Utf8), "all fields of its `source`, as text"),
    of_change("value.schema", || DataType::Utf8, "the schema in Kafka Connect's envelope, as JSON; NULL without one"),
];

/// The start of the names of metadata that is in the value.
pub(crate) const IN_VALUE: &str = "value.";

/// The metadata that is the same in all changes of a row, so that a retraction has the value of the row that it retracts.
pub(crate) const CONSTANT: [&str; 4] = ["topic", "value.source.database", "value.source.schema", "value.source.table"];

/// True if all records of a row, its tombstone included, agree in the metadata `name`, so that it can be in the key of a changing table.
pub(crate) fn identifies_rows(name: &str) -> bool {
    CONSTANT.contains(&name) || matches!(name, "partition" | "key")
}

const fn of_change(name: &'static str, data_type: fn() -> DataType, about: &'static str) -> MetadataSpec {
    MetadataSpec { name, data_type, writable: false, about }
}

/// The type of the metadata `name`, which is one of [`METADATA`].
pub(crate) fn type_of(name: &str) -> DataType {
    (METADATA.iter().find(|spec| spec.name == name).expect("it is on the list").data_type)()
}

fn timestamp_type() -> DataType {
    DataType::Timestamp(TimeUnit::Microsecond, Some("+00:00".into()))
}

pub(crate) fn headers_type() -> DataType {
    map_type(DataType::Binary)
}

fn map_type(value: DataType) -> DataType {
    let entry = vec![Field::new("key", DataType::Utf8, false), Field::new("value", value, true)];
    let entries = Field::new("entries", DataType::Struct(Fields::from(entry)), false);
    DataType::Map(Arc::new(entries), false)
}

/// Collects one kind of metadata from records into a column.
pub(crate) enum Column {
    Topic(String),
    Partition(i32),
    Offset(Int64Builder),
    Timestamp(TimestampMicrosecondBuilder),
    TimestampType(StringBuilder),
    Key(BinaryBuilder),
    Headers(Box<MapBuilder<StringBuilder, BinaryBuilder>>),
}

impl Column {
    /// An empty column for records of one partition; `name` is one of [`METADATA`] that is not in the value.
    pub(crate) fn new(name: &str, topic: &str, partition: i32) -> Self {
        match name {
            "topic" => Column::Topic(topic.to_owned()),
            "partition" => Column::Partition(partition),
            "offset" => Column::Offset(Int64Builder::new()),
            "timestamp" => Column::Timestamp(TimestampMicrosecondBuilder::new().with_data_type(timestamp_type())),
            "timestamp-type" => Column::TimestampType(StringBuilder::new()),
            "key" => Column::Key(BinaryBuilder::new()),
            _ => {
                let names = MapFieldNames { entry: "entries".into(), key: "key".into(), value: "value".into() };
                Column::Headers(Box::new(MapBuilder::new(Some(names), StringBuilder::new(), BinaryBuilder::new())))
            }
        }
    }

    pub(crate) fn push(&mut self, record: &Record) {
        match self {
            Column::Topic(_) | Column::Partition(_) => {}
            Column::Offset(column) => column.append_value(record.offset()),
            Column::Timestamp(column) => {
                column.append_option(record.timestamp().0.map(|millis| millis.saturating_mul(1000)));
            }
            Column::TimestampType(column) => column.append_value(match record.timestamp().1 {
                TimestampType::Create => "CreateTime",
                TimestampType::LogAppend => "LogAppendTime",
                TimestampType::None => "NoTimestampType",
            }),
            Column::Key(column) => column.append_option(record.key()),
            Column::Headers(column) => {
                for (name, value) in record.headers() {
                    column.keys().append_value(name.to_string_lossy());
                    column.values().append_option(value);
                }
                column.append(true).expect("each header has a key and a value");
            }
        }
    }

    /// The column of the `rows` records that were pushed.
    pub(crate) fn finish(self, rows: usize) -> ArrayRef {
        match self {
            Column::Topic(topic) => Arc::new(StringArray::from_iter_values(std::iter::repeat_n(topic, rows))),
            Column::Partition(partition) => Arc::new(Int32Array::from_value(partition, rows)),
            Column::Offset(mut column) => Arc::new(column.finish()),
            Column::Timestamp(mut column) => Arc::new(column.finish()),
            Column::TimestampType(mut column) => Arc::new(column.finish()),
            Column::Key(mut column) => Arc::new(column.finish()),
            Column::Headers(mut column) => Arc::new(column.finish()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_has_a_column_of_its_type() {
        for spec in METADATA.iter().filter(|spec| !spec.name.starts_with(IN_VALUE)) {
            let column = Column::new(spec.name, "t", 0).finish(0);
            assert_eq!(*column.data_type(), (spec.data_type)(), "{}", spec.name);
        }
    }
}
