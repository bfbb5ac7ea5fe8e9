//! The columns for the kinds of values that inference has found.

use super::kind::Kind;
use crate::declared::with_precision;
use arrow::datatypes::{DataType, Field, TimeUnit};
use highwater_core::batch::variant::variant_type;
use std::collections::HashMap;

/// The metadata key that marks a VARIANT of [`Kind::Untyped`].
const UNTYPED_KEY: &str = "highwater.untyped";

/// True for a field that [`of_kinds`] has made of [`Kind::Untyped`].
pub fn is_untyped(field: &Field) -> bool {
    field.metadata().contains_key(UNTYPED_KEY)
}

/// A column for each name and kind. Without `has_instants`, a time with an offset is a TIMESTAMP.
pub fn of_kinds(kinds: &[(String, Kind)], has_instants: bool) -> Vec<Field> {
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
        Kind::Instant(_) if has_instants => DataType::Timestamp(TimeUnit::Microsecond, Some("+00:00".into())),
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
