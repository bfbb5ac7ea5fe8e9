//! Makes columns of what formats have inferred from records and schemas.

use crate::text::create_table::typed::has_column_type;
use arrow::datatypes::{DataType, Field, FieldRef, Fields};
use highwater_format::column_mapping::warn_not_inferred;
pub(crate) use highwater_format::inference::fields::{is_untyped, of_kinds};
use highwater_plan::type_name;
use std::sync::Arc;

/// `field` with STRING for its untyped parts, as a declaration has it.
pub(crate) fn with_untyped_as_text(field: &Field) -> Field {
    let part = |part: &FieldRef| Arc::new(with_untyped_as_text(part));
    field.clone().with_data_type(match field.data_type() {
        _ if is_untyped(field) => DataType::Utf8,
        DataType::Struct(fields) => DataType::Struct(fields.iter().map(part).collect()),
        DataType::List(element) => DataType::List(part(element)),
        DataType::Map(entries, is_sorted) => DataType::Map(part(entries), *is_sorted),
        other => other.clone(),
    })
}

/// The `fields` of a schema. Those whose type no column can have are left out, with a warning.
pub(crate) fn supported(fields: &Fields) -> Vec<Field> {
    let (kept, others): (Vec<Field>, _) =
        fields.iter().map(|field| Field::clone(field)).partition(|field| has_column_type(field.data_type()));
    others.iter().for_each(|field| warn_not_inferred(field.name(), &type_name(field.data_type())));
    kept
}
