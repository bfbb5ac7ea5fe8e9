//! Data types as JSON: `"int64"`, `["decimal", 10, 2]`, `["list", ["item", "text", true]]`.

use arrow::datatypes::{DataType, Field, FieldRef, IntervalUnit, TimeUnit};
use serde_json::{Value, json};
use std::sync::Arc;

/// The types without parameters.
static PLAIN: [(&str, DataType); 24] = [
    ("null", DataType::Null),
    ("boolean", DataType::Boolean),
    ("int8", DataType::Int8),
    ("int16", DataType::Int16),
    ("int32", DataType::Int32),
    ("int64", DataType::Int64),
    ("uint8", DataType::UInt8),
    ("uint16", DataType::UInt16),
    ("uint32", DataType::UInt32),
    ("uint64", DataType::UInt64),
    ("float16", DataType::Float16),
    ("float32", DataType::Float32),
    ("float64", DataType::Float64),
    ("text", DataType::Utf8),
    ("large_text", DataType::LargeUtf8),
    ("text_view", DataType::Utf8View),
    ("bytes", DataType::Binary),
    ("large_bytes", DataType::LargeBinary),
    ("bytes_view", DataType::BinaryView),
    ("date", DataType::Date32),
    ("date64", DataType::Date64),
    ("interval", DataType::Interval(IntervalUnit::MonthDayNano)),
    ("interval_months", DataType::Interval(IntervalUnit::YearMonth)),
    ("interval_days", DataType::Interval(IntervalUnit::DayTime)),
];

const UNITS: [(&str, TimeUnit); 4] = [
    ("s", TimeUnit::Second),
    ("ms", TimeUnit::Millisecond),
    ("us", TimeUnit::Microsecond),
    ("ns", TimeUnit::Nanosecond),
];

/// Encodes `data_type` without the metadata of its fields. A type that no column can have, such as a union, becomes `null`.
pub(crate) fn encode(data_type: &DataType) -> Value {
    let unit = |unit: &TimeUnit| UNITS.iter().find(|(_, known)| known == unit).map(|(name, _)| *name);
    let field = |field: &FieldRef| json!([field.name(), encode(field.data_type()), field.is_nullable()]);
    match data_type {
        DataType::Decimal32(digits, scale) => json!(["decimal32", digits, scale]),
        DataType::Decimal64(digits, scale) => json!(["decimal64", digits, scale]),
        DataType::Decimal128(digits, scale) => json!(["decimal", digits, scale]),
        DataType::Decimal256(digits, scale) => json!(["decimal256", digits, scale]),
        DataType::Timestamp(precision, zone) => json!(["timestamp", unit(precision), zone.as_deref()]),
        DataType::Time32(precision) => json!(["time32", unit(precision)]),
        DataType::Time64(precision) => json!(["time64", unit(precision)]),
        DataType::Duration(precision) => json!(["duration", unit(precision)]),
        DataType::FixedSizeBinary(length) => json!(["fixed_bytes", length]),
        DataType::List(element) => json!(["list", field(element)]),
        DataType::LargeList(element) => json!(["large_list", field(element)]),
        DataType::FixedSizeList(element, length) => json!(["fixed_list", field(element), length]),
        DataType::Map(entry, is_sorted) => json!(["map", field(entry), is_sorted]),
        DataType::Struct(fields) => json!(["row", Value::from_iter(fields.iter().map(field))]),
        DataType::Dictionary(key, value) => json!(["dictionary", encode(key), encode(value)]),
        plain => json!(PLAIN.iter().find(|(_, known)| known == plain).map(|(name, _)| *name)),
    }
}

/// The inverse of [`encode`]. None for a type that this program does not know.
pub(crate) fn decode(value: &Value) -> Option<DataType> {
    fn number<T: TryFrom<i64>>(value: &Value) -> Option<T> {
        value.as_i64()?.try_into().ok()
    }
    if let Some(name) = value.as_str() {
        return PLAIN.iter().find(|(known, _)| *known == name).map(|(_, plain)| plain.clone());
    }
    let (first, second) = (&value[1], &value[2]);
    let unit = || UNITS.iter().find(|(name, _)| first.as_str() == Some(*name)).map(|(_, unit)| *unit);
    let field = |field: &Value| Some(Arc::new(Field::new(field[0].as_str()?, decode(&field[1])?, field[2].as_bool()?)));
    Some(match value[0].as_str()? {
        "decimal32" => DataType::Decimal32(number(first)?, number(second)?),
        "decimal64" => DataType::Decimal64(number(first)?, number(second)?),
        "decimal" => DataType::Decimal128(number(first)?, number(second)?),
        "decimal256" => DataType::Decimal256(number(first)?, number(second)?),
        "timestamp" => DataType::Timestamp(unit()?, second.as_str().map(Arc::from)),
        "time32" => DataType::Time32(unit()?),
        "time64" => DataType::Time64(unit()?),
        "duration" => DataType::Duration(unit()?),
        "fixed_bytes" => DataType::FixedSizeBinary(number(first)?),
        "list" => DataType::List(field(first)?),
        "large_list" => DataType::LargeList(field(first)?),
        "fixed_list" => DataType::FixedSizeList(field(first)?, number(second)?),
        "map" => DataType::Map(field(first)?, second.as_bool()?),
        "row" => DataType::Struct(first.as_array()?.iter().map(field).collect::<Option<_>>()?),
        "dictionary" => DataType::Dictionary(Box::new(decode(first)?), Box::new(decode(second)?)),
        _ => return None,
    })
}

/// `data_type` as a manifest gives it back.
pub fn as_stored(data_type: &DataType) -> DataType {
    decode(&encode(data_type)).unwrap_or(DataType::Null)
}

/// The complete type as an operand of a digest. Arrow's own text may change with its version.
pub fn exact(data_type: &DataType) -> String {
    encode(data_type).to_string()
}

/// The part of a type that can decide the result of an operation. Its width only decides whether the operation fails.
pub(crate) fn family(data_type: &DataType) -> String {
    match data_type {
        DataType::Decimal128(_, scale) | DataType::Decimal256(_, scale) => format!("decimal {scale}"),
        _ if data_type.is_integer() => "integer".to_owned(),
        _ if is_text(data_type) => "text".to_owned(),
        _ if data_type.is_nested() => "nested".to_owned(),
        _ => exact(data_type),
    }
}

/// True if a cast between these types either fails or returns the same value.
pub(crate) fn preserves_values(from: &DataType, to: &DataType) -> bool {
    let scale = |data_type: &DataType| match data_type {
        DataType::Decimal128(_, scale) | DataType::Decimal256(_, scale) => Some(*scale),
        _ => data_type.is_integer().then_some(0),
    };
    from == to || (is_text(from) && is_text(to)) || scale(from).zip(scale(to)).is_some_and(|(from, to)| from <= to)
}

/// True if every value of type `old` is also one of type `new`, which is the same type or a longer one of its kind.
pub fn is_widening(old: &DataType, new: &DataType) -> bool {
    match (old, new) {
        _ if old == new => true,
        (DataType::Decimal128(old_digits, old_scale), DataType::Decimal128(digits, scale))
        | (DataType::Decimal256(old_digits, old_scale), DataType::Decimal256(digits, scale)) => {
            scale >= old_scale
                && i16::from(*digits) - i16::from(*scale) >= i16::from(*old_digits) - i16::from(*old_scale)
        }
        (DataType::List(old), DataType::List(new)) => {
            is_widening(old.data_type(), new.data_type()) && (new.is_nullable() || !old.is_nullable())
        }
        _ => old.is_integer() && new.is_signed_integer() && new.primitive_width() > old.primitive_width(),
    }
}

fn is_text(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View)
}
