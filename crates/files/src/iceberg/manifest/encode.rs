//! Writes manifests and manifest lists of format versions 2 and 3.
//!
//! Each record is described once, as a list of its [`Column`]s, from which follow both its Avro schema and its values.

use super::accept_any_field_name;
use super::{ContentFile, Count, Details, Entry, Manifest, PartitionSummary, Status};
use crate::iceberg::metadata::{Metadata, Snapshot};
use crate::iceberg::partition::Spec;
use crate::iceberg::schema::Type;
use crate::iceberg::values::Literal;
use apache_avro::types::Value;
use apache_avro::{Codec, DeflateSettings, Schema, Writer};
use highwater_core::error::{Error, Result};
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;

/// A field of the records that stand for values of `T`.
struct Column<'a, T> {
    name: String,
    schema: Json,
    value: Box<dyn Fn(&T) -> Value + 'a>,
}

fn required<'a, T, V: Into<Value>>(
    id: i32,
    name: &str,
    kind: impl Into<Json>,
    value: impl Fn(&T) -> V + 'a,
) -> Column<'a, T> {
    let schema = json!({"name": name, "type": kind.into(), "field-id": id});
    Column { name: name.to_owned(), schema, value: Box::new(move |of| value(of).into()) }
}

fn optional<'a, T, V: Into<Value>>(
    id: i32,
    name: &str,
    kind: impl Into<Json>,
    value: impl Fn(&T) -> Option<V> + 'a,
) -> Column<'a, T> {
    let schema = json!({"name": name, "type": ["null", kind.into()], "default": null, "field-id": id});
    let value = move |of: &T| match value(of) {
        Some(value) => Value::Union(1, Box::new(value.into())),
        None => Value::Union(0, Box::new(Value::Null)),
    };
    Column { name: name.to_owned(), schema, value: Box::new(value) }
}

fn record_schema<T>(name: &str, columns: &[Column<T>]) -> Json {
    json!({"type": "record", "name": name, "fields": Vec::from_iter(columns.iter().map(|column| &column.schema))})
}

fn record<T>(columns: &[Column<T>], of: &T) -> Value {
    Value::Record(columns.iter().map(|column| (column.name.clone(), (column.value)(of))).collect())
}

fn list_schema(element_id: i32, items: impl Into<Json>) -> Json {
    json!({"type": "array", "items": items.into(), "element-id": element_id})
}

fn list<V: Clone + Into<Value>>(items: &Option<Vec<V>>) -> Option<Value> {
    Some(Value::Array(items.as_ref()?.iter().cloned().map(Into::into).collect()))
}

/// A map of statistics by field id. Its key has the id `key_id`, and its value the next.
fn statistics<V: Clone + Into<Value> + 'static>(
    (id, key_id): (i32, i32),
    name: &str,
    kind: &str,
    map: fn(&Details) -> &BTreeMap<i32, V>,
) -> Column<'static, ContentFile> {
    let pair = [
        required(key_id, "key", "int", |(id, _): &(i32, V)| *id),
        required(key_id + 1, "value", kind, |(_, value): &(i32, V)| value.clone()),
    ];
    let schema = json!({"type": "array", "logicalType": "map", "items": record_schema(&format!("k{key_id}_v{}", key_id + 1), &pair)});
    optional(id, name, schema, move |file: &ContentFile| {
        let map = file.details.as_deref().map(map).filter(|map| !map.is_empty())?;
        Some(Value::Array(map.clone().into_iter().map(|entry| record(&pair, &entry)).collect()))
    })
}

fn encode<'t, T: 't>(
    name: &str,
    columns: &[Column<T>],
    header: &[(&str, String)],
    rows: impl IntoIterator<Item = &'t T>,
) -> Result<Vec<u8>> {
    accept_any_field_name();
    let written = || {
        let text = record_schema(name, columns).to_string();
        let schema = Schema::parse_str(&text)?;
        let marker = uuid::Uuid::new_v4().into_bytes();
        let start = file_header(text, header, marker);
        let mut writer =
            Writer::append_to_with_codec(&schema, start, Codec::Deflate(DeflateSettings::default()), marker)?;
        for row in rows {
            writer.unvalidated_append_value(record(columns, row))?;
        }
        writer.into_inner()
    };
    written().map_err(|error| Error::internal(format!("cannot write a {name}: {error}")))
}

/// The header of an Avro file. In the library's own, the schema would lack the attributes of logical types, such as `adjust-to-utc`.
fn file_header(schema: String, metadata: &[(&str, String)], marker: [u8; 16]) -> Vec<u8> {
    fn push_length(bytes: &mut Vec<u8>, length: usize) {
        let mut zigzag = length << 1;
        while zigzag >= 0x80 {
            bytes.push(zigzag as u8 | 0x80);
            zigzag >>= 7;
        }
        bytes.push(zigzag as u8);
    }
    let mut entries = vec![("avro.schema", schema), ("avro.codec", "deflate".to_owned())];
    entries.extend_from_slice(metadata);
    let mut bytes = b"Obj\x01".to_vec();
    push_length(&mut bytes, entries.len());
    for text in entries.iter().flat_map(|(key, value)| [*key, value.as_str()]) {
        push_length(&mut bytes, text.len());
        bytes.extend(text.as_bytes());
    }
    push_length(&mut bytes, 0);
    bytes.extend(marker);
    bytes
}

/// Writes the manifests of one snapshot for one partition spec.
pub struct ManifestWriter<'a> {
    metadata: &'a Metadata,
    snapshot: &'a Snapshot,
    spec: &'a Spec,
    types: Vec<Type>,
}

impl<'a> ManifestWriter<'a> {
    pub fn new(metadata: &'a Metadata, snapshot: &'a Snapshot, spec_id: i32) -> Result<Self> {
        let spec = metadata.spec(spec_id)?;
        Ok(ManifestWriter { metadata, snapshot, spec, types: metadata.partition_types(spec)? })
    }

    /// The content of a manifest with `entries`, and its line in the list, with `path`.
    pub fn write(&self, path: String, has_deletes: bool, entries: &[Entry]) -> Result<(Vec<u8>, Manifest)> {
        let file = self.file_columns();
        let columns = [
            required(0, "status", "int", |entry: &Entry| entry.status as i32),
            optional(1, "snapshot_id", "long", |entry: &Entry| Some(entry.snapshot_id)),
            optional(3, "sequence_number", "long", |entry: &Entry| entry.file.sequence_number),
            optional(4, "file_sequence_number", "long", |entry: &Entry| entry.file_sequence_number),
            required(2, "data_file", record_schema("r2", &file), |entry: &Entry| record(&file, &entry.file)),
        ];
        let header = [
            ("schema", json!(self.metadata.schema()).to_string()),
            ("schema-id", self.metadata.current_schema_id.to_string()),
            ("partition-spec", json!(self.spec.fields).to_string()),
            ("partition-spec-id", self.spec.spec_id.to_string()),
            ("format-version", self.metadata.format_version.to_string()),
            ("content", if has_deletes { "deletes" } else { "data" }.to_owned()),
        ];
        let content = encode("manifest_entry", &columns, &header, entries)?;
        let mut counts = [Count::default(); 3];
        for entry in entries {
            counts[entry.status as usize].files += 1;
            counts[entry.status as usize].rows += entry.file.rows;
        }
        let live = entries.iter().filter(|entry| entry.status != Status::Deleted);
        let manifest = Manifest {
            path,
            size: content.len() as i64,
            spec_id: self.spec.spec_id,
            has_deletes,
            sequence_number: self.snapshot.sequence_number,
            min_sequence_number: live
                .filter_map(|entry| entry.file.sequence_number)
                .min()
                .unwrap_or(self.snapshot.sequence_number),
            snapshot_id: self.snapshot.snapshot_id,
            counts: Some(counts),
            partitions: self.types.iter().enumerate().map(|(field, kind)| summary(entries, field, kind)).collect(),
            first_row_id: None,
        };
        Ok((content, manifest))
    }

    fn file_columns(&self) -> Vec<Column<'_, ContentFile>> {
        type File = ContentFile;
        let fields = self.spec.fields.iter().zip(&self.types).enumerate();
        let partition = Vec::from_iter(fields.map(|(index, (field, kind))| {
            let value = move |file: &File| Some(partition_value(file.partition.get(index)?.as_ref()?, kind));
            optional(field.field_id, &avro_name(&field.name), avro_type(kind, field.field_id), value)
        }));
        let mut columns = vec![
            required(134, "content", "int", |file: &File| file.content as i32),
            required(100, "file_path", "string", |file: &File| file.path.clone()),
            required(101, "file_format", "string", |file: &File| file.format.clone()),
            required(102, "partition", record_schema("r102", &partition), move |file: &File| record(&partition, file)),
            required(103, "record_count", "long", |file: &File| file.rows),
            required(104, "file_size_in_bytes", "long", |file: &File| file.size),
            statistics((108, 117), "column_sizes", "long", |details| &details.column_sizes),
            statistics((109, 119), "value_counts", "long", |details| &details.value_counts),
            statistics((110, 121), "null_value_counts", "long", |details| &details.null_counts),
            statistics((137, 138), "nan_value_counts", "long", |details| &details.nan_counts),
            statistics((125, 126), "lower_bounds", "bytes", |details| &details.lower_bounds),
            statistics((128, 129), "upper_bounds", "bytes", |details| &details.upper_bounds),
            optional(131, "key_metadata", "bytes", |_: &File| None::<Vec<u8>>),
            optional(132, "split_offsets", list_schema(133, "long"), |file: &File| {
                list(&file.details.as_ref()?.split_offsets)
            }),
            optional(135, "equality_ids", list_schema(136, "int"), |file: &File| list(&file.equality_ids)),
            optional(140, "sort_order_id", "int", |file: &File| file.details.as_ref()?.sort_order_id),
            optional(143, "referenced_data_file", "string", |file: &File| file.referenced_file.clone()),
        ];
        if self.metadata.format_version >= 3 {
            columns.extend([
                optional(142, "first_row_id", "long", |file: &File| file.first_row_id),
                optional(144, "content_offset", "long", |file: &File| Some(file.vector?.0)),
                optional(145, "content_size_in_bytes", "long", |file: &File| Some(file.vector?.1)),
            ]);
        }
        columns
    }
}

/// The values of partition field number `field`. None for floating-point numbers, which would need bounds without NaN.
fn summary(entries: &[Entry], field: usize, kind: &Type) -> Option<PartitionSummary> {
    let values = || entries.iter().map(|entry| entry.file.partition.get(field).and_then(Option::as_ref));
    (!matches!(kind.name(), "float" | "double")).then(|| PartitionSummary {
        contains_null: values().any(|value| value.is_none()),
        contains_nan: Some(false),
        lower_bound: values().flatten().min().map(|value| value.to_bytes(kind)),
        upper_bound: values().flatten().max().map(|value| value.to_bytes(kind)),
    })
}

/// `name` with the characters that Avro forbids escaped as Iceberg's libraries do it.
fn avro_name(name: &str) -> String {
    let escaped = |(at, c): (usize, char)| match c {
        '0'..='9' if at == 0 => format!("_{c}"),
        'a'..='z' | 'A'..='Z' | '0'..='9' | '_' => c.to_string(),
        _ => format!("_x{:X}", c as u32),
    };
    name.char_indices().map(escaped).collect()
}

/// The number of bytes that hold each decimal of this `precision`.
fn decimal_length(precision: u8) -> usize {
    (1..16).find(|bytes| 10_u128.saturating_pow(precision.into()) <= 1 << (8 * bytes - 1)).unwrap_or(16)
}

fn avro_type(kind: &Type, field_id: i32) -> Json {
    let fixed = |size| json!({"type": "fixed", "name": format!("fixed_{field_id}"), "size": size});
    if let Some((precision, scale)) = kind.decimal() {
        let mut decimal = fixed(decimal_length(precision));
        decimal["logicalType"] = json!("decimal");
        decimal["precision"] = json!(precision);
        decimal["scale"] = json!(scale);
        return decimal;
    }
    let timestamp =
        |name: &str| json!({"type": "long", "logicalType": name, "adjust-to-utc": kind.name().contains("tz")});
    match kind.name() {
        "date" => json!({"type": "int", "logicalType": "date"}),
        "time" => json!({"type": "long", "logicalType": "time-micros"}),
        "timestamp" | "timestamptz" => timestamp("timestamp-micros"),
        "timestamp_ns" | "timestamptz_ns" => timestamp("timestamp-nanos"),
        "binary" => json!("bytes"),
        "uuid" => json!({"type": "fixed", "name": format!("uuid_{field_id}"), "size": 16, "logicalType": "uuid"}),
        name => kind.fixed_length().map_or_else(|| json!(name), fixed),
    }
}

fn partition_value(value: &Literal, kind: &Type) -> Value {
    match (value, kind.name()) {
        (Literal::Boolean(value), _) => Value::Boolean(*value),
        (Literal::Integer(value), "int" | "date") => Value::Int(*value as i32),
        (Literal::Integer(value), _) => Value::Long(*value),
        (Literal::Float(bits), "float") => Value::Float(f64::from_bits(*bits) as f32),
        (Literal::Float(bits), _) => Value::Double(f64::from_bits(*bits)),
        (Literal::Decimal(value), _) => {
            let length = kind.decimal().map_or(16, |(precision, _)| decimal_length(precision));
            Value::Fixed(length, value.to_be_bytes()[16 - length..].to_vec())
        }
        (Literal::Text(text), _) => Value::String(text.clone()),
        (Literal::Bytes(bytes), "binary") => Value::Bytes(bytes.clone()),
        (Literal::Bytes(bytes), _) => Value::Fixed(bytes.len(), bytes.clone()),
    }
}

/// The content of the manifest list of `snapshot`. All `manifests` have their counts.
pub fn write_list(format_version: u8, snapshot: &Snapshot, manifests: &[Manifest]) -> Result<Vec<u8>> {
    type Summary = PartitionSummary;
    let summary = [
        required(509, "contains_null", "boolean", |summary: &Summary| summary.contains_null),
        optional(518, "contains_nan", "boolean", |summary: &Summary| summary.contains_nan),
        optional(510, "lower_bound", "bytes", |summary: &Summary| summary.lower_bound.clone()),
        optional(511, "upper_bound", "bytes", |summary: &Summary| summary.upper_bound.clone()),
    ];
    let count = |manifest: &Manifest, status: Status| manifest.counts.unwrap_or_default()[status as usize];
    let files =
        |id, name, status| required(id, name, "int", move |manifest: &Manifest| count(manifest, status).files as i32);
    let rows = |id, name, status| required(id, name, "long", move |manifest: &Manifest| count(manifest, status).rows);
    let mut columns = vec![
        required(500, "manifest_path", "string", |manifest: &Manifest| manifest.path.clone()),
        required(501, "manifest_length", "long", |manifest: &Manifest| manifest.size),
        required(502, "partition_spec_id", "int", |manifest: &Manifest| manifest.spec_id),
        required(517, "content", "int", |manifest: &Manifest| i32::from(manifest.has_deletes)),
        required(515, "sequence_number", "long", |manifest: &Manifest| manifest.sequence_number),
        required(516, "min_sequence_number", "long", |manifest: &Manifest| manifest.min_sequence_number),
        required(503, "added_snapshot_id", "long", |manifest: &Manifest| manifest.snapshot_id),
        files(504, "added_files_count", Status::Added),
        files(505, "existing_files_count", Status::Existing),
        files(506, "deleted_files_count", Status::Deleted),
        rows(512, "added_rows_count", Status::Added),
        rows(513, "existing_rows_count", Status::Existing),
        rows(514, "deleted_rows_count", Status::Deleted),
        optional(507, "partitions", list_schema(508, record_schema("r508", &summary)), |manifest: &Manifest| {
            Some(Value::Array(manifest.partitions.as_ref()?.iter().map(|field| record(&summary, field)).collect()))
        }),
        optional(519, "key_metadata", "bytes", |_: &Manifest| None::<Vec<u8>>),
    ];
    let mut header = vec![
        ("snapshot-id", snapshot.snapshot_id.to_string()),
        ("parent-snapshot-id", json!(snapshot.parent_snapshot_id).to_string()),
        ("sequence-number", snapshot.sequence_number.to_string()),
        ("format-version", format_version.to_string()),
    ];
    if let Some(first_row_id) = snapshot.first_row_id {
        columns.push(optional(520, "first_row_id", "long", |manifest: &Manifest| manifest.first_row_id));
        header.push(("first-row-id", first_row_id.to_string()));
    }
    encode("manifest_file", &columns, &header, manifests)
}
