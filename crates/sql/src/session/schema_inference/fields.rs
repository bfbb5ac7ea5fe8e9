//! Makes columns of what formats have inferred from records and schemas.

use crate::text::create_table::typed::{has_column_type, with_precision};
use crate::text::types::timestamp_ltz_type;
use arrow::datatypes::{DataType, Field, FieldRef, Fields, TimeUnit};
use highwater_core::batch::variant::variant_type;
use highwater_format::column_mapping::warn_not_inferred;
use highwater_format::inference::Kind;
use highwater_plan::type_name;
use std::collections::HashMap;
use std::sync::Arc;

/// The metadata key that marks a VARIANT of [`Kind::Untyped`].
const UNTYPED_KEY: &str = "highwater.untyped";

/// True for a field that [`of_kinds`] has made of [`Kind::Untyped`].
pub(super) fn is_untyped(field: &Field) -> bool {
    field.metadata().contains_key(UNTYPED_KEY)
}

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

/// A column for each name and kind. Without `has_instants`, a time with an offset is a TIMESTAMP.
pub(crate) fn of_kinds(kinds: &[(String, Kind)], has_instants: bool) -> Vec<Field> {
    kinds.iter().map(|(name, kind)| field(name, kind, has_instants)).collect()
}

fn field(name: &str, kind: &Kind, has_instants: bool) -> Field {
    let data_type = match kind {
        Kind::Null | Kind::Text | Kind::Mixed | Kind::HugeInteger => DataType::Utf8,
        Kind::Variant | Kind::Untyped => variant_type(),
        Kind::Boolean => DataType::Boolean,
        Kind::Integer | Kind::LongInteger => DataType::Int64,
        Kind::WideInteger => DataType::Decimal128(38, 0),
        Kind::Double | Kind::RoundedDouble => DataType::Float64,
        Kind::Decimal(whole, scale) => DataType::Decimal128(whole + scale, *scale as i8),
        Kind::VariableDecimal => DataType::Decimal128(38, 18),
        Kind::Date => DataType::Date32,
        Kind::Time(_) => DataType::Time64(TimeUnit::Microsecond),
        Kind::Instant(_) if has_instants => timestamp_ltz_type(),
        Kind::Timestamp(_) | Kind::Instant(_) => DataType::Timestamp(TimeUnit::Microsecond, None),
        Kind::InexactTime(kind) => return field(name, kind, has_instants),
        Kind::Bytes => DataType::Binary,
        Kind::List(element) => DataType::List(field("item", element, has_instants).into()),
        Kind::Map(value) => {
            let key = Field::new("key", DataType::Utf8, false);
            return Field::new_map(name, "entries", key, field("value", value, has_instants), false, true);
        }
        // the fields are not known
        Kind::Row(fields) if fields.is_empty() => DataType::Utf8,
        Kind::Row(fields) => DataType::Struct(of_kinds(fields, has_instants).into()),
    };
    let field = Field::new(name, data_type, true);
    match kind {
        Kind::Time(digits) | Kind::Timestamp(digits) | Kind::Instant(digits) => with_precision(field, *digits),
        Kind::Untyped => field.with_metadata(HashMap::from([(UNTYPED_KEY.to_owned(), String::new())])),
        _ => field,
    }
}

/// The `fields` of a schema. Those whose type no column can have are left out, with a warning.
pub(crate) fn supported(fields: &Fields) -> Vec<Field> {
    let (kept, others): (Vec<Field>, _) =
        fields.iter().map(|field| Field::clone(field)).partition(|field| has_column_type(field.data_type()));
    others.iter().for_each(|field| warn_not_inferred(field.name(), &type_name(field.data_type())));
    kept
}
