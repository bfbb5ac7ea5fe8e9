//! Reads what a record of `debezium-json` says about its change: when it was made, and in which table.

use crate::json::by_name::{ValuesByName, non_null};
use crate::json::columns::{ColumnReader, Context, Encoding};
use crate::json::{explain, object};
use crate::json_scan::Scanner;
use crate::schemas::without_schema_id;
use crate::{BadRecord, glue};
use arrow::array::{ArrayRef, BinaryArray};
use arrow::datatypes::{DataType, Field, TimeUnit};
use highwater_core::error::{Error, Result};
use std::borrow::Cow;
use std::sync::Arc;

/// Reads one field of each record into a column.
pub struct MetadataReader {
    /// The names of the field and of the objects around it, outermost first.
    path: &'static [&'static str],
    column: ColumnReader,
}

impl MetadataReader {
    /// Makes a reader of the metadata that Flink calls `name`, such as `source.table`, as values of `data_type`.
    pub fn new(name: &str, data_type: DataType) -> Result<Self> {
        let path: &[&str] = match name {
            "schema" => &["schema"],
            "ingestion-timestamp" => &["ts_ms"],
            "source.timestamp" => &["source", "ts_ms"],
            "source.database" => &["source", "db"],
            "source.schema" => &["source", "schema"],
            "source.table" => &["source", "table"],
            "source.properties" => &["source"],
            _ => return Err(Error::internal(format!("format 'debezium-json' has no metadata '{name}'"))),
        };
        let mut column = ColumnReader::new(&Arc::new(Field::new(name, data_type, true))).map_err(Error::internal)?;
        column.encoding = Encoding::Unit(TimeUnit::Millisecond);
        Ok(MetadataReader { path, column })
    }

    /// The metadata of each record; NULL if it lacks the field, or has no value.
    pub fn read(&self, records: &BinaryArray) -> Result<ArrayRef, BadRecord> {
        let is_compressed = |record| matches!(glue::decompressed(record), Cow::Owned(_));
        let inflate = || records.iter().map(|record| record.map(glue::decompressed)).collect::<BinaryArray>();
        let inflated = records.iter().flatten().any(is_compressed).then(inflate);
        let records = inflated.as_ref().unwrap_or(records);
        let find = |(index, record)| match record {
            Some(record) => self.find(record).map_err(|reason| BadRecord { index, reason }),
            None => Ok(None),
        };
        let values = records.iter().enumerate().map(find).collect::<Result<Vec<_>, _>>()?;
        self.column.column(&values, Context::default()).map_err(|mismatch| BadRecord {
            index: mismatch.row,
            reason: format!("field \"{}\": {}", self.path.join("."), explain(&mismatch)),
        })
    }

    /// The JSON of the field in `record`.
    fn find<'a>(&self, record: &'a [u8]) -> Result<Option<&'a str>, String> {
        let mut found = ValuesByName::new([self.path[0], "payload"].into_iter(), 1);
        object(without_schema_id(record), |name, value| {
            found.take(0, name, value);
            Ok(())
        })?;
        // in Kafka Connect's envelope only the schema is outside the payload
        let outermost = found.values[0][0].or_else(|| field(found.values[1][0]?, self.path[0]));
        Ok(outermost.and_then(|value| self.path[1..].iter().try_fold(value, |object, name| field(object, name))))
    }
}

/// The JSON of field `name`; None if it is null or missing, or if `object` is no object.
fn field<'a>(object: &'a str, name: &str) -> Option<&'a str> {
    let mut found = None;
    let read = Scanner::new(object).object(|quoted, value| {
        if quoted.trim_matches('"') == name {
            found = non_null(value);
        }
        Ok(())
    });
    read.ok().and(found)
}
