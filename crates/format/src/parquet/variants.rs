//! Annotates encoded variants with Parquet's logical type VARIANT. The library does that only with an experimental feature.

use arrow::datatypes::Schema;
use parquet::arrow::ArrowSchemaConverter;
use parquet::basic::{LogicalType, Repetition, Type as PhysicalType};
use parquet::errors::Result;
use parquet::schema::types::{SchemaDescriptor, Type, TypePtr};
use std::sync::Arc;

/// The Parquet schema of a file with the columns of `schema`.
pub(super) fn parquet_schema(schema: &Schema) -> Result<SchemaDescriptor> {
    Ok(SchemaDescriptor::new(annotate(&ArrowSchemaConverter::new().convert(schema)?.root_schema_ptr())?))
}

fn annotate(node: &TypePtr) -> Result<TypePtr> {
    let Type::GroupType { basic_info, fields } = node.as_ref() else { return Ok(Arc::clone(node)) };
    let has_parts = matches!(&fields[..], [first, second] if is_part(first, "metadata") && is_part(second, "value"));
    if node.is_schema() || !has_parts {
        let fields = fields.iter().map(annotate).collect::<Result<_>>()?;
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
