//! Annotates variants and UUIDs with Parquet's logical types. The library does that only with further features.

use crate::conversion::UUID;
use arrow::datatypes::Schema;
use parquet::arrow::{ArrowSchemaConverter, PARQUET_FIELD_ID_META_KEY};
use parquet::basic::{LogicalType, Repetition, Type as PhysicalType};
use parquet::errors::Result;
use parquet::schema::types::{SchemaDescriptor, Type, TypePtr};
use std::sync::Arc;

/// The Parquet schema of a file with the columns of `schema`.
pub(super) fn parquet_schema(schema: &Schema) -> Result<SchemaDescriptor> {
    let uuids = schema.flattened_fields().into_iter().filter(|field| field.metadata().contains_key(UUID));
    let uuids: Vec<i32> =
        uuids.filter_map(|field| field.metadata().get(PARQUET_FIELD_ID_META_KEY)?.parse().ok()).collect();
    Ok(SchemaDescriptor::new(annotate(&ArrowSchemaConverter::new().convert(schema)?.root_schema_ptr(), &uuids)?))
}

/// `uuids` has the field ids of the UUIDs.
fn annotate(node: &TypePtr, uuids: &[i32]) -> Result<TypePtr> {
    let info = node.get_basic_info();
    if info.has_id() && uuids.contains(&info.id()) {
        let leaf = Type::primitive_type_builder(node.name(), PhysicalType::FIXED_LEN_BYTE_ARRAY)
            .with_length(16)
            .with_repetition(info.repetition())
            .with_id(Some(info.id()));
        return leaf.with_logical_type(Some(LogicalType::Uuid)).build().map(Arc::new);
    }
    let Type::GroupType { basic_info, fields } = node.as_ref() else { return Ok(Arc::clone(node)) };
    let has_parts = matches!(&fields[..], [first, second] if is_part(first, "metadata") && is_part(second, "value"));
    if node.is_schema() || !has_parts {
        let fields = fields.iter().map(|field| annotate(field, uuids)).collect::<Result<_>>()?;
        return Ok(Arc::new(Type::GroupType { basic_info: basic_info.clone(), fields }));
    }
    let group = Type::group_type_builder(node.name())
        .with_repetition(basic_info.repetition())
        .with_id(basic_info.has_id().then(|| basic_info.id()))
        .with_logical_type(Some(LogicalType::variant(Some(1))));
    group.with_fields(fields.clone()).build().map(Arc::new)
}

/// No field of a ROW passes for a part of a variant: it is optional, or has an id from Iceberg.
fn is_part(field: &Type, name: &str) -> bool {
    let info = field.get_basic_info();
    let is_bytes = field.is_primitive()
        && field.get_physical_type() == PhysicalType::BYTE_ARRAY
        && info.logical_type_ref().is_none();
    field.name() == name && is_bytes && info.repetition() == Repetition::REQUIRED && !info.has_id()
}
