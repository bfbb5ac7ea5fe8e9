//! Reads manifests and manifest lists of all format versions.

use super::accept_any_field_name;
use super::{Content, ContentFile, Count, Details, Entry, FILE_PATH_ID, Manifest, PartitionSummary, Status};
use crate::iceberg::metadata::{Snapshot, damaged};
use crate::iceberg::table::Table;
use crate::iceberg::values::{Literal, decimal_of};
use apache_avro::types::Value;
use highwater_core::error::{Error, Result};
use std::collections::BTreeMap;

/// The manifests of `snapshot`.
pub fn read_list(table: &Table, snapshot: &Snapshot) -> Result<Vec<Manifest>> {
    if snapshot.key_id.is_some() {
        return Err(encrypted());
    }
    if let Some(urls) = snapshot.manifests.as_ref().filter(|_| snapshot.manifest_list.is_empty()) {
        return urls.iter().map(|url| unlisted_manifest(table, url, snapshot)).collect();
    }
    read_records(table, &snapshot.manifest_list, |record| {
        let count = |status: &str| {
            // version 1 had other names for the same field ids
            let files = record
                .integer(&format!("{status}_files_count"))
                .or(record.integer(&format!("{status}_data_files_count")));
            Some(Count { files: files?, rows: record.integer(&format!("{status}_rows_count"))? })
        };
        let summary = |summary: Record| PartitionSummary {
            contains_null: summary.boolean("contains_null").unwrap_or(true),
            contains_nan: summary.boolean("contains_nan"),
            lower_bound: summary.bytes("lower_bound"),
            upper_bound: summary.bytes("upper_bound"),
        };
        record.check_not_encrypted()?;
        Ok(Manifest {
            path: record.required("manifest_path", Record::text)?,
            size: record.required("manifest_length", Record::integer)?,
            spec_id: record.required("partition_spec_id", Record::integer)? as i32,
            has_deletes: record.integer("content") == Some(1),
            sequence_number: record.integer("sequence_number").unwrap_or(0),
            min_sequence_number: record.integer("min_sequence_number").unwrap_or(0),
            snapshot_id: record.integer("added_snapshot_id").unwrap_or(snapshot.snapshot_id),
            counts: (|| Some([count("existing")?, count("added")?, count("deleted")?]))(),
            partitions: record.list("partitions").map(|all| all.iter().filter_map(Record::of).map(summary).collect()),
            first_row_id: record.integer("first_row_id"),
        })
    })
}

/// The entries of `manifest` whose files are in its snapshots, with or without their [details](ContentFile::details).
pub fn read_manifest(table: &Table, manifest: &Manifest, with_details: bool) -> Result<Vec<Entry>> {
    let mut next_row_id = manifest.first_row_id;
    let entries = read_records(table, &manifest.path, |record| {
        let status = match record.required("status", Record::integer)? {
            0 => Status::Existing,
            1 => Status::Added,
            _ => return Ok(None),
        };
        let mut file = content_file(record.required("data_file", Record::record)?, manifest.spec_id, with_details)?;
        file.sequence_number = record.integer("sequence_number").or(Some(manifest.sequence_number));
        if file.first_row_id.is_none() {
            file.first_row_id = next_row_id;
            next_row_id = next_row_id.map(|id| id.wrapping_add(file.rows));
        }
        let inherited = (status == Status::Added || manifest.sequence_number == 0).then_some(manifest.sequence_number);
        Ok(Some(Entry {
            status,
            snapshot_id: record.integer("snapshot_id").unwrap_or(manifest.snapshot_id),
            file_sequence_number: record.integer("file_sequence_number").or(inherited),
            file,
        }))
    })?;
    Ok(entries.into_iter().flatten().collect())
}

/// Describes the manifest at `url` for a `snapshot` of format version 1 that has no manifest list.
fn unlisted_manifest(table: &Table, url: &str, snapshot: &Snapshot) -> Result<Manifest> {
    accept_any_field_name();
    let content = table.read(url, None)?;
    let mut entries = apache_avro::Reader::new(&content[..]).map_err(|error| damaged(format!("\"{url}\": {error}")))?;
    let spec_id: Option<i32> =
        entries.user_metadata().get("partition-spec-id").and_then(|id| std::str::from_utf8(id).ok()?.parse().ok());
    // Added and deleted entries name the snapshot that has written the manifest.
    let writer = entries.find_map(|entry| {
        let entry = entry.ok()?;
        let entry = Record::of(&entry)?;
        entry.integer("snapshot_id").filter(|_| entry.integer("status") != Some(Status::Existing as i64))
    });
    Ok(Manifest {
        path: url.to_owned(),
        size: content.len() as i64,
        spec_id: spec_id.unwrap_or(0),
        snapshot_id: writer.unwrap_or(snapshot.snapshot_id),
        ..Manifest::default()
    })
}

fn content_file(record: Record, spec_id: i32, with_details: bool) -> Result<ContentFile> {
    record.check_not_encrypted()?;
    let content = match record.integer("content") {
        None | Some(0) => Content::Data,
        Some(1) => Content::PositionDeletes,
        Some(2) => Content::EqualityDeletes,
        Some(other) => return Err(damaged(format!("a file has content of kind {other}"))),
    };
    let bounds = |name| record.map(name, Record::bytes);
    let counts = |name| record.map(name, Record::integer);
    // before `referenced_data_file`, equal bounds said that all deletes are of one file
    let only_path = || {
        let [lower, upper] = ["lower_bounds", "upper_bounds"].map(|name| bounds(name).remove(&FILE_PATH_ID));
        String::from_utf8(lower.filter(|lower| Some(lower) == upper.as_ref())?).ok()
    };
    let details = || Details {
        column_sizes: counts("column_sizes"),
        value_counts: counts("value_counts"),
        null_counts: counts("null_value_counts"),
        nan_counts: counts("nan_value_counts"),
        lower_bounds: bounds("lower_bounds"),
        upper_bounds: bounds("upper_bounds"),
        split_offsets: record.list("split_offsets").map(|all| all.iter().filter_map(integer).collect()),
        sort_order_id: record.integer("sort_order_id").map(|id| id as i32),
    };
    Ok(ContentFile {
        content,
        path: record.required("file_path", Record::text)?,
        format: record.required("file_format", Record::text)?.to_uppercase(),
        spec_id,
        partition: record.required("partition", Record::record)?.0.iter().map(|(_, value)| literal(value)).collect(),
        rows: record.required("record_count", Record::integer)?,
        size: record.required("file_size_in_bytes", Record::integer)?,
        sequence_number: None,
        first_row_id: record.integer("first_row_id"),
        equality_ids: record
            .list("equality_ids")
            .map(|all| all.iter().filter_map(integer).map(|id| id as i32).collect()),
        referenced_file: record
            .text("referenced_data_file")
            .or_else(|| (content == Content::PositionDeletes).then(only_path)?),
        vector: record.integer("content_offset").zip(record.integer("content_size_in_bytes")),
        details: with_details.then(details).map(Box::new),
    })
}

fn encrypted() -> Error {
    Error::invalid("tables with Iceberg's own encryption are not supported")
}

fn read_records<T>(table: &Table, url: &str, mut decode: impl FnMut(Record) -> Result<T>) -> Result<Vec<T>> {
    accept_any_field_name();
    let content = table.read(url, None)?;
    let decoded = apache_avro::Reader::new(&content[..]).map_err(damaged).and_then(|records| {
        let decode = |value: apache_avro::AvroResult<Value>| {
            decode(Record::of(&value.map_err(damaged)?).ok_or_else(|| damaged("a line is no record"))?)
        };
        records.map(decode).collect()
    });
    decoded.map_err(|error| error.within(format!("\"{url}\"")))
}

/// `value` out of its union.
fn plain(value: &Value) -> &Value {
    match value {
        Value::Union(_, value) => value,
        value => value,
    }
}

fn integer(value: &Value) -> Option<i64> {
    match plain(value) {
        Value::Int(value) | Value::Date(value) => Some((*value).into()),
        Value::Long(value)
        | Value::TimeMicros(value)
        | Value::TimestampMicros(value)
        | Value::TimestampNanos(value)
        | Value::LocalTimestampMicros(value)
        | Value::LocalTimestampNanos(value) => Some(*value),
        _ => None,
    }
}

fn literal(value: &Value) -> Option<Literal> {
    Some(match plain(value) {
        Value::Boolean(value) => Literal::Boolean(*value),
        Value::Float(value) => Literal::Float(f64::from(*value).to_bits()),
        Value::Double(value) => Literal::Float(value.to_bits()),
        Value::String(text) => Literal::Text(text.clone()),
        Value::Bytes(bytes) | Value::Fixed(_, bytes) => Literal::Bytes(bytes.clone()),
        Value::Uuid(id) => Literal::Bytes(id.as_bytes().to_vec()),
        Value::Decimal(value) => Literal::Decimal(decimal_of(&Vec::try_from(value).ok()?)),
        other => Literal::Integer(integer(other)?),
    })
}

/// The fields of a record. One that is absent, NULL or of another type is none.
#[derive(Clone, Copy)]
struct Record<'a>(&'a [(String, Value)]);

impl<'a> Record<'a> {
    fn of(value: &'a Value) -> Option<Record<'a>> {
        if let Value::Record(fields) = plain(value) { Some(Record(fields)) } else { None }
    }

    fn get(self, name: &str) -> Option<&'a Value> {
        self.0.iter().find(|(own, _)| own == name).map(|(_, value)| plain(value))
    }

    fn required<T>(self, name: &str, read: fn(Self, &str) -> Option<T>) -> Result<T> {
        read(self, name).ok_or_else(|| damaged(format!("a line has no {name}")))
    }

    fn check_not_encrypted(self) -> Result<()> {
        if self.bytes("key_metadata").is_some_and(|key| !key.is_empty()) { Err(encrypted()) } else { Ok(()) }
    }

    fn integer(self, name: &str) -> Option<i64> {
        integer(self.get(name)?)
    }

    fn boolean(self, name: &str) -> Option<bool> {
        if let Value::Boolean(value) = self.get(name)? { Some(*value) } else { None }
    }

    fn text(self, name: &str) -> Option<String> {
        if let Value::String(text) = self.get(name)? { Some(text.clone()) } else { None }
    }

    fn bytes(self, name: &str) -> Option<Vec<u8>> {
        if let Value::Bytes(bytes) = self.get(name)? { Some(bytes.clone()) } else { None }
    }

    fn list(self, name: &str) -> Option<&'a [Value]> {
        if let Value::Array(items) = self.get(name)? { Some(items) } else { None }
    }

    fn record(self, name: &str) -> Option<Record<'a>> {
        Record::of(self.get(name)?)
    }

    /// A map by field id, which is stored as a list of pairs.
    fn map<T>(self, name: &str, value: fn(Self, &str) -> Option<T>) -> BTreeMap<i32, T> {
        let pairs = self.list(name).unwrap_or_default().iter().filter_map(Record::of);
        pairs.filter_map(|pair| Some((pair.integer("key")? as i32, value(pair, "value")?))).collect()
    }
}
