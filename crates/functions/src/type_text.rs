//! The text of declared types in the digest of a function.
//!
//! Stored lineages and descriptors contain that digest, so the text must never change. It is written here, and not by Arrow.

use arrow::datatypes::{DataType, FieldRef, IntervalUnit, TimeUnit};
use highwater_plan::state::encode_type;
use std::collections::BTreeMap;

/// The text of one type.
pub(crate) fn of_type(data_type: &DataType) -> String {
    let unit = |unit: &TimeUnit| match unit {
        TimeUnit::Second => "Second",
        TimeUnit::Millisecond => "Millisecond",
        TimeUnit::Microsecond => "Microsecond",
        TimeUnit::Nanosecond => "Nanosecond",
    };
    let bits = data_type.primitive_width().unwrap_or_default() * 8;
    match data_type {
        DataType::Boolean => "Boolean".to_owned(),
        DataType::Utf8 => "Utf8".to_owned(),
        DataType::Binary => "Binary".to_owned(),
        DataType::Date32 => "Date32".to_owned(),
        DataType::Interval(IntervalUnit::MonthDayNano) => "Interval(MonthDayNano)".to_owned(),
        _ if data_type.is_signed_integer() => format!("Int{bits}"),
        _ if data_type.is_unsigned_integer() => format!("UInt{bits}"),
        _ if data_type.is_floating() => format!("Float{bits}"),
        DataType::Decimal128(digits, scale) | DataType::Decimal256(digits, scale) => {
            format!("Decimal{bits}({digits}, {scale})")
        }
        DataType::Time32(precision) | DataType::Time64(precision) => format!("Time{bits}({})", unit(precision)),
        DataType::Timestamp(precision, zone) => format!("Timestamp({}, {zone:?})", unit(precision)),
        DataType::List(element) => format!("List({})", of_field(element)),
        DataType::Map(entry, is_sorted) => format!("Map({}, {is_sorted})", of_field(entry)),
        DataType::Struct(fields) => format!("Struct({})", of_fields(fields)),
        // SQL declares no other types.
        other => encode_type(other),
    }
}

/// The text of a list of types.
pub(crate) fn of_types<'a>(types: impl IntoIterator<Item = &'a DataType>) -> String {
    format!("[{}]", Vec::from_iter(types.into_iter().map(of_type)).join(", "))
}

/// The text of a list of named types.
pub(crate) fn of_fields(fields: &[FieldRef]) -> String {
    format!("[{}]", Vec::from_iter(fields.iter().map(of_field)).join(", "))
}

fn of_field(field: &FieldRef) -> String {
    let metadata = BTreeMap::from_iter(field.metadata().iter());
    let parts = [
        (field.name() != "item").then(|| format!("name: {:?}", field.name())),
        Some(format!("data_type: {}", of_type(field.data_type()))),
        field.is_nullable().then(|| "nullable: true".to_owned()),
        (!metadata.is_empty()).then(|| format!("metadata: {metadata:?}")),
    ];
    format!("Field {{ {} }}", Vec::from_iter(parts.into_iter().flatten()).join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::datatypes::Field;

    #[test]
    fn text_is_that_of_stored_digests() {
        let at = Field::new("at", DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into())), false);
        let types = [DataType::new_list(DataType::Decimal128(10, 2), true), DataType::Struct(vec![at].into())];
        let expected = r#"[List(Field { data_type: Decimal128(10, 2), nullable: true }), Struct([Field { name: "at", data_type: Timestamp(Microsecond, Some("UTC")) }])]"#;
        assert_eq!(of_types(&types), expected);
    }
}
