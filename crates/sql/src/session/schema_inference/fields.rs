//! Makes columns of what formats have inferred from records and schemas.

use crate::text::create_table::typed::{has_column_type, with_precision};
use crate::text::types::timestamp_ltz_type;
use arrow::datatypes::{DataType, Field, Fields, TimeUnit};
use highwater_core::batch::variant::variant_type;
use highwater_format::column_mapping::warn_not_inferred;
use highwater_format::inference::Kind;
use highwater_plan::type_name;

/// A column for each name and kind. Without `has_instants`, a time with an offset is a TIMESTAMP.
pub(crate) fn of_kinds(kinds: &[(String, Kind)], has_instants: bool) -> Vec<Field> {
    kinds.iter().map(|(name, kind)| field(name, kind, has_instants)).collect()
}

fn field(name: &str, kind: &Kind, has_instants: bool) -> Field {
    let data_type = match kind {
        Kind::Null | Kind::Text | Kind::Mixed | Kind::HugeInteger => DataType::Utf8,
        Kind::Variant => variant_type(),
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
