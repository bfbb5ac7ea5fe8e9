//! Parquet's binary encoding of a VARIANT, which Iceberg and Delta Lake also use: a struct of `metadata` and `value`.
//!
//! A number is written as an integer, a decimal or a double, whichever holds it exactly; if none does, it is refused. Dates, times, UUIDs
//! and bytes, which only other programs write, are read as strings.

use super::numbers::canonical_number;
use super::text::quote;
use crate::RECORD_BYTES_MAX;
use crate::json_scan::{DEPTH_MAX, Scanner, unquoted};
use arrow::array::{ArrayRef, BinaryArray, StructArray};
use arrow::datatypes::{DataType, Decimal128Type, DecimalType, Field, FieldRef, Fields};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use highwater_core::batch::variant::{retype, variant_type};
use parquet_variant::{
    ObjectFieldBuilder, Variant, VariantBuilder, VariantBuilderExt, VariantDecimal4, VariantDecimal8, VariantDecimal16,
};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The metadata and the value of one variant.
pub(crate) type Encoded = (Vec<u8>, Vec<u8>);

fn encoded_fields() -> Fields {
    ["metadata", "value"].into_iter().map(|name| Field::new(name, DataType::Binary, false)).collect()
}

/// The type of encoded variants that are not shredded.
pub fn encoded_type() -> DataType {
    DataType::Struct(encoded_fields())
}

/// True for the type of encoded variants, shredded or not. The shape decides, because early writers left out Parquet's annotation.
pub fn is_encoded(data_type: &DataType) -> bool {
    let DataType::Struct(fields) = data_type else { return false };
    let is_part = |field: &FieldRef| match field.name().as_str() {
        "metadata" => *field.data_type() == DataType::Binary && !field.is_nullable(),
        "value" => *field.data_type() == DataType::Binary,
        name => name == "typed_value",
    };
    fields.len() > 1 && fields.find("metadata").is_some() && fields.iter().all(is_part)
}

/// The `field` of a file, with VARIANT in place of each encoded type.
pub fn decoded_field(field: &FieldRef) -> FieldRef {
    let decoded = match field.data_type() {
        stored if is_encoded(stored) => variant_type(),
        DataType::Struct(fields) => DataType::Struct(fields.iter().map(decoded_field).collect()),
        DataType::List(element) => DataType::List(decoded_field(element)),
        DataType::Map(entries, sorted) => DataType::Map(decoded_field(entries), *sorted),
        other => other.clone(),
    };
    retype(field, &decoded)
}

/// A column of the [`encoded_type`].
pub(crate) fn encoded_column(variants: &[Option<Encoded>]) -> ArrayRef {
    let none = Encoded::default();
    let all = || variants.iter().map(|variant| variant.as_ref().unwrap_or(&none));
    let metadata = Arc::new(BinaryArray::from_iter_values(all().map(|variant| &variant.0)));
    let values = Arc::new(BinaryArray::from_iter_values(all().map(|variant| &variant.1)));
    let nulls = variants.iter().map(Option::is_some).collect();
    Arc::new(StructArray::new(encoded_fields(), vec![metadata, values], Some(nulls)))
}

pub(crate) fn encode(json: &str) -> Result<Encoded, String> {
    let mut builder = VariantBuilder::new();
    append_json(Scanner::new(json).value()?, &mut builder)?;
    Ok(builder.finish())
}

fn append_json(json: &str, builder: &mut impl VariantBuilderExt) -> Result<(), String> {
    if json.starts_with('{') {
        // the encoding allows no duplicate keys, so the last one counts
        let mut members = BTreeMap::new();
        Scanner::new(json).object(|key, value| unquoted(key).map(|key| members.extend([(key, value)])))?;
        let mut object = builder.new_object();
        for (key, value) in &members {
            append_json(value, &mut ObjectFieldBuilder::new(key, &mut object))?;
        }
        object.finish();
    } else if json.starts_with('[') {
        let mut elements = Vec::new();
        Scanner::new(json).array(|element| elements.push(element))?;
        let mut list = builder.new_list();
        for element in elements {
            append_json(element, &mut list)?;
        }
        list.finish();
    } else if json.starts_with('"') {
        builder.append_value(Variant::from(&*unquoted(json)?));
    } else {
        builder.append_value(encode_word(json)?);
    }
    Ok(())
}

fn encode_word(word: &str) -> Result<Variant<'static, 'static>, String> {
    match word {
        "null" => Ok(Variant::Null),
        "true" | "false" => Ok(Variant::from(word == "true")),
        _ => encode_number(word).ok_or_else(|| {
            format!("Parquet's VARIANT cannot hold the number {word:.100} exactly: declare the column STRING to store JSON text")
        }),
    }
}

fn encode_number(text: &str) -> Option<Variant<'static, 'static>> {
    if let Ok(number) = text.parse::<i64>() {
        let narrow = i8::try_from(number).map(Variant::Int8).or(i16::try_from(number).map(Variant::Int16));
        return Some(narrow.or(i32::try_from(number).map(Variant::Int32)).unwrap_or(Variant::Int64(number)));
    }
    let parse_decimal = |text: &str| {
        let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
        decimal([whole, fraction].concat().parse().ok()?, fraction.len().try_into().ok()?)
    };
    parse_decimal(text).or_else(|| {
        let exact = canonical_number(text)?;
        let double: f64 = text.parse().ok()?;
        let is_exact = canonical_number(&format!("{double:?}")).is_some_and(|read| read == exact);
        if is_exact { Some(Variant::Double(double)) } else { parse_decimal(&exact) }
    })
}

/// The narrowest decimal with these digits.
pub(super) fn decimal(digits: i128, scale: u8) -> Option<Variant<'static, 'static>> {
    let short = || VariantDecimal4::try_new(digits.try_into().ok()?, scale).ok().map(Variant::Decimal4);
    let medium = || VariantDecimal8::try_new(digits.try_into().ok()?, scale).ok().map(Variant::Decimal8);
    short().or_else(medium).or_else(|| VariantDecimal16::try_new(digits, scale).ok().map(Variant::Decimal16))
}

/// The JSON of `variant`. The library panics for damaged bytes; its own validation is not used, because that has no limit of depth.
pub(super) fn to_json(variant: &Variant) -> Result<String, String> {
    let mut json = String::new();
    write_json(variant, 0, &mut json)?;
    Ok(json)
}

fn write_json(variant: &Variant, depth: usize, out: &mut String) -> Result<(), String> {
    // the members of an object can share their bytes, so a small value may stand for a huge one
    if depth > DEPTH_MAX || out.len() > RECORD_BYTES_MAX {
        return Err(format!("a VARIANT has more than {DEPTH_MAX} levels or {RECORD_BYTES_MAX} bytes"));
    }
    match variant {
        Variant::Object(object) => {
            out.push('{');
            for (index, (key, value)) in object.iter().enumerate() {
                out.extend([if index > 0 { "," } else { "" }, quote(key).as_str(), ":"]);
                write_json(&value, depth + 1, out)?;
            }
            out.push('}');
        }
        Variant::List(list) => {
            out.push('[');
            for (index, element) in list.iter().enumerate() {
                out.extend((index > 0).then_some(','));
                write_json(&element, depth + 1, out)?;
            }
            out.push(']');
        }
        scalar => out.push_str(&scalar_to_json(scalar)),
    }
    Ok(())
}

fn scalar_to_json(scalar: &Variant) -> String {
    let decimal = |digits: i128, scale: u8| Decimal128Type::format_decimal(digits, 38, scale as i8);
    let non_finite = |number: f64| quote(&number.to_string().replace("inf", "Infinity"));
    match scalar {
        Variant::Null | Variant::Object(_) | Variant::List(_) => "null".to_owned(),
        Variant::BooleanTrue => "true".to_owned(),
        Variant::BooleanFalse => "false".to_owned(),
        Variant::Int8(number) => number.to_string(),
        Variant::Int16(number) => number.to_string(),
        Variant::Int32(number) => number.to_string(),
        Variant::Int64(number) => number.to_string(),
        Variant::Decimal4(number) => decimal(number.integer().into(), number.scale()),
        Variant::Decimal8(number) => decimal(number.integer().into(), number.scale()),
        Variant::Decimal16(number) => decimal(number.integer(), number.scale()),
        Variant::Float(number) if number.is_finite() => format!("{number:?}"),
        Variant::Double(number) if number.is_finite() => format!("{number:?}"),
        Variant::Float(number) => non_finite(f64::from(*number)),
        Variant::Double(number) => non_finite(*number),
        Variant::String(text) => quote(text),
        Variant::ShortString(text) => quote(text.as_str()),
        Variant::Binary(bytes) => quote(&BASE64_STANDARD.encode(bytes)),
        Variant::Uuid(uuid) => format!("\"{uuid}\""),
        Variant::Date(date) => format!("\"{date}\""),
        Variant::Time(time) => format!("\"{time}\""),
        // chrono's `Debug` writes ISO 8601
        Variant::TimestampMicros(time) | Variant::TimestampNanos(time) => format!("\"{time:?}\""),
        Variant::TimestampNtzMicros(time) | Variant::TimestampNtzNanos(time) => format!("\"{time:?}\""),
    }
}
