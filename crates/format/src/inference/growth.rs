//! Schema evolution of inferred columns: adds new fields, and widens types.
//!
//! Nothing is ever removed or reordered, so a column keeps its index.

use crate::conversion::find;
use crate::declared::{parts, with_parts};
use arrow::datatypes::{DECIMAL128_MAX_PRECISION, DataType, Field, Fields, TimeUnit};
use highwater_core::batch::variant::is_variant;

/// The ways in which columns may grow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Growth {
    /// By new fields and wider numbers. A text among numbers is more likely a mistake than a new type.
    ByValues,
    /// Also from numbers to texts, and from texts to bytes, as the owners of the schema have declared it.
    BySchema,
    /// As `BySchema`, but without new fields.
    TypesOnly,
}

/// The `known` columns, grown to hold the values of `seen` as far as that is possible.
pub fn merged(known: &Fields, seen: &Fields, growth: Growth) -> Fields {
    let mut fields = Vec::from_iter(known.iter().map(|field| Field::clone(field)));
    for field in seen {
        let is_taken =
            |index: &usize| known[*index].name() != field.name() && seen.find(known[*index].name()).is_some();
        match find(known, field.name()).filter(|index| !is_taken(index)) {
            Some(index) => fields[index].set_data_type(wider(known[index].data_type(), field.data_type(), growth)),
            None if growth == Growth::TypesOnly => {}
            None => fields.push(Field::clone(field)),
        }
    }
    fields.into()
}

/// A type for the values of both `known` and `seen`, or else `known`.
fn wider(known: &DataType, seen: &DataType, growth: Growth) -> DataType {
    use DataType as T;
    let is_declared = growth != Growth::ByValues;
    let is_printable = |kind: &T| kind.is_primitive() || *kind == T::Boolean;
    match (known, seen) {
        _ if known == seen || is_variant(known) || is_variant(seen) => known.clone(),
        (T::Struct(own), T::Struct(other)) => T::Struct(merged(own, other, growth)),
        (T::List(_), T::List(_)) | (T::Map(..), T::Map(..)) => {
            let pairs = parts(known).into_iter().zip(parts(seen));
            with_parts(known, pairs.map(|(own, other)| wider(own.data_type(), other.data_type(), growth)).collect())
        }
        // A few objects of a map look like rows.
        (T::Map(..), T::Struct(entries)) => {
            let [key, value] = [0, 1].map(|index| parts(known)[index].data_type().clone());
            with_parts(
                known,
                vec![key, entries.iter().fold(value, |value, entry| wider(&value, entry.data_type(), growth))],
            )
        }
        (T::Float32, T::Float64) => T::Float64,
        (T::Float32, other) | (other, T::Float32 | T::Float64) if other.is_integer() => T::Float64,
        _ if let Some(exact) = wider_exact_number(known, seen) => exact,
        (T::Boolean, number) if is_declared && number.is_integer() => number.clone(),
        (own, T::Utf8) if is_declared && is_printable(own) => T::Utf8,
        (T::Utf8, T::Binary) if is_declared => T::Binary,
        _ => known.clone(),
    }
}

/// As [`wider`], for integers and decimals.
fn wider_exact_number(known: &DataType, seen: &DataType) -> Option<DataType> {
    let digits = |kind: &DataType| match *kind {
        DataType::Int8 | DataType::Int16 | DataType::Int32 | DataType::UInt32 => Some((10, 0)),
        DataType::Int64 => Some((19, 0)),
        DataType::UInt64 => Some((20, 0)),
        DataType::Decimal128(precision, scale) => Some((precision.saturating_sub_signed(scale), scale)),
        _ => None,
    };
    let ((own_whole, own_scale), (whole, scale)) = digits(known).zip(digits(seen))?;
    let (whole, scale) = (whole.max(own_whole), scale.max(own_scale));
    if known.is_integer() && seen.is_integer() && whole <= 19 {
        return Some(DataType::Int64);
    }
    let precision = whole.saturating_add_signed(scale);
    (precision <= DECIMAL128_MAX_PRECISION).then_some(DataType::Decimal128(precision, scale))
}

/// `fields` with the types that lakes and databases share, and without those that have no values.
pub fn plain(fields: &Fields) -> Fields {
    fields.iter().filter_map(|field| Some(Field::new(field.name(), plain_type(field.data_type())?, true))).collect()
}

fn plain_type(data_type: &DataType) -> Option<DataType> {
    use DataType as T;
    Some(match data_type {
        T::Null => return None,
        _ if is_variant(data_type) => data_type.clone(),
        T::Struct(fields) => T::Struct(Some(plain(fields)).filter(|fields| !fields.is_empty())?),
        T::List(element) => T::new_list(plain_type(element.data_type())?, true),
        T::Map(..) => {
            let [key, value] = [0, 1].map(|index| plain_type(parts(data_type)[index].data_type()));
            let (key, value) = (Field::new("key", key?, false), Field::new("value", value?, true));
            Field::new_map("", "entries", key, value, false, true).data_type().clone()
        }
        T::UInt32 => T::Int64,
        T::UInt64 => T::Decimal128(20, 0),
        T::Decimal256(..) => T::Utf8,
        T::Time32(_) | T::Time64(_) => T::Time64(TimeUnit::Microsecond),
        T::Timestamp(_, zone) => T::Timestamp(TimeUnit::Microsecond, zone.as_ref().map(|_| "+00:00".into())),
        other => other.clone(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(text: &str) -> Fields {
        let Ok(DataType::Struct(fields)) = format!("Struct({text})").parse() else { panic!("{text}") };
        fields
    }

    #[test]
    fn a_type_grows_only_to_one_that_keeps_its_values() {
        for (known, seen, by_values, by_schema) in [
            ("Int32", "Int64", "Int64", "Int64"),
            ("Int64", "Int32", "Int64", "Int64"),
            ("Int64", "Float64", "Float64", "Float64"),
            ("Int32", "Float32", "Float64", "Float64"),
            ("Float64", "Int64", "Float64", "Float64"),
            ("Int64", "UInt64", "Decimal128(20, 0)", "Decimal128(20, 0)"),
            ("Decimal128(10, 2)", "Decimal128(6, 4)", "Decimal128(12, 4)", "Decimal128(12, 4)"),
            ("Decimal128(38, 0)", "Decimal128(6, 4)", "Decimal128(38, 0)", "Decimal128(38, 0)"),
            ("Int64", "Utf8", "Int64", "Utf8"),
            ("Utf8", "Int64", "Utf8", "Utf8"),
            ("Utf8", "Binary", "Utf8", "Binary"),
            ("List(Int32)", "List(Int64)", "List(Int64)", "List(Int64)"),
            ("Int64", "List(Int64)", "Int64", "Int64"),
        ] {
            let column = |kind: &str| row(&format!("\"a\": {kind}"));
            let grown =
                [Growth::ByValues, Growth::BySchema].map(|growth| merged(&column(known), &column(seen), growth));
            assert_eq!(grown, [column(by_values), column(by_schema)], "{known} and {seen}");
        }
    }

    #[test]
    fn new_fields_come_last_at_every_depth() {
        let known = row(r#""id": Int32, "to": Struct("city": Utf8)"#);
        let seen = row(r#""note": Utf8, "TO": Struct("zip": Int64), "id": Int64, "ID": Utf8"#);
        let grown = row(r#""id": Int64, "to": Struct("city": Utf8, "zip": Int64), "note": Utf8, "ID": Utf8"#);
        assert_eq!(merged(&known, &seen, Growth::BySchema), grown);
        assert_eq!(merged(&known, &seen, Growth::TypesOnly), row(r#""id": Int64, "to": Struct("city": Utf8)"#));
    }
}
