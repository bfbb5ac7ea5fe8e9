//! Reads encoded variants, which may be shredded: a writer has moved the parts with a common type to the Parquet columns of `typed_value`.
//!
//! At each level a value is in `value` or in `typed_value`. An object may have members in both, and a member that is in neither is absent.

use super::binary::{Encoded, decimal, to_json};
use crate::panics::{Failure, guarded};
use arrow::array::{Array, ArrayRef, AsArray, StructArray};
use arrow::datatypes::*;
use highwater_core::error::Error;
use parquet_variant::{ObjectFieldBuilder, Uuid, Variant, VariantBuilder, VariantBuilderExt, VariantMetadata};

/// The JSON of one row of `variants`, whose type [is encoded](super::binary::is_encoded).
pub(crate) fn decode(variants: &StructArray, row: usize) -> Result<String, String> {
    if part(variants, "typed_value", row).is_none() {
        return without_panic(&|| {
            to_json(&untyped(variants, row, &metadata_of(variants, row)).unwrap_or(Variant::Null))
        });
    }
    let (metadata, value) = unshred(variants, row)?;
    without_panic(&|| to_json(&Variant::new(&metadata, &value)))
}

/// One row of `variants` in one piece. Unlike JSON, this keeps the types of all scalars, as the compaction of a table must.
pub(crate) fn unshred(variants: &StructArray, row: usize) -> Result<Encoded, String> {
    without_panic(&|| {
        let mut builder = VariantBuilder::new();
        append(variants, row, &metadata_of(variants, row), &mut builder)?;
        Ok(builder.finish())
    })
}

fn without_panic<T>(read: &dyn Fn() -> Result<T, String>) -> Result<T, String> {
    guarded(|| read().map_err(|reason| Failure(Error::data(reason)))).map_err(|error| error.to_string())
}

/// The column `name` of `group`, if it has a value in `row`.
fn part<'a>(group: &'a StructArray, name: &str, row: usize) -> Option<&'a ArrayRef> {
    group.column_by_name(name).filter(|column| group.is_valid(row) && column.is_valid(row))
}

fn bytes<'a>(group: &'a StructArray, name: &str, row: usize) -> Option<&'a [u8]> {
    Some(part(group, name, row)?.as_binary::<i32>().value(row))
}

fn metadata_of(variants: &StructArray, row: usize) -> VariantMetadata<'_> {
    VariantMetadata::new(bytes(variants, "metadata", row).unwrap_or_default())
}

fn untyped<'a>(group: &'a StructArray, row: usize, metadata: &VariantMetadata<'a>) -> Option<Variant<'a, 'a>> {
    Some(Variant::new_with_metadata(metadata.clone(), bytes(group, "value", row)?))
}

fn append(
    group: &StructArray,
    row: usize,
    metadata: &VariantMetadata,
    builder: &mut impl VariantBuilderExt,
) -> Result<(), String> {
    let rest = untyped(group, row, metadata).unwrap_or(Variant::Null);
    if matches!(rest, Variant::Object(_) | Variant::List(_)) {
        // the library would copy it without a limit of depth or size
        to_json(&rest)?;
    }
    let Some(typed) = part(group, "typed_value", row) else {
        builder.append_value(rest);
        return Ok(());
    };
    match typed.data_type() {
        DataType::Struct(fields) => {
            let mut object = builder.new_object();
            if let Variant::Object(others) = &rest {
                others
                    .iter()
                    .filter(|(key, _)| fields.find(key).is_none())
                    .for_each(|(key, value)| object.insert(key, value));
            }
            for (field, member) in fields.iter().zip(typed.as_struct().columns()) {
                let member = member.as_struct();
                if part(member, "value", row).or(part(member, "typed_value", row)).is_some() {
                    append(member, row, metadata, &mut ObjectFieldBuilder::new(field.name(), &mut object))?;
                }
            }
            object.finish();
        }
        DataType::List(_) => {
            let lists = typed.as_list::<i32>();
            let mut list = builder.new_list();
            for element in lists.value_offsets()[row]..lists.value_offsets()[row + 1] {
                append(lists.values().as_struct(), element as usize, metadata, &mut list)?;
            }
            list.finish();
        }
        other => builder.append_value(
            scalar(typed, row).ok_or_else(|| format!("a VARIANT cannot have this value of type {other}"))?,
        ),
    }
    Ok(())
}

fn scalar(column: &ArrayRef, row: usize) -> Option<Variant<'_, '_>> {
    use DataType as T;
    Some(match column.data_type() {
        T::Boolean => Variant::from(column.as_boolean().value(row)),
        T::Int8 => Variant::Int8(column.as_primitive::<Int8Type>().value(row)),
        T::Int16 => Variant::Int16(column.as_primitive::<Int16Type>().value(row)),
        T::Int32 => Variant::Int32(column.as_primitive::<Int32Type>().value(row)),
        T::Int64 => Variant::Int64(column.as_primitive::<Int64Type>().value(row)),
        T::Float32 => Variant::Float(column.as_primitive::<Float32Type>().value(row)),
        T::Float64 => Variant::Double(column.as_primitive::<Float64Type>().value(row)),
        T::Decimal128(_, scale) => {
            decimal(column.as_primitive::<Decimal128Type>().value(row), u8::try_from(*scale).ok()?)?
        }
        T::Utf8 => Variant::from(column.as_string::<i32>().value(row)),
        T::Binary => Variant::Binary(column.as_binary::<i32>().value(row)),
        T::FixedSizeBinary(16) => Variant::Uuid(Uuid::from_slice(column.as_fixed_size_binary().value(row)).ok()?),
        T::Date32 => Variant::Date(column.as_primitive::<Date32Type>().value_as_date(row)?),
        T::Time64(TimeUnit::Microsecond) => {
            Variant::Time(column.as_primitive::<Time64MicrosecondType>().value_as_time(row)?)
        }
        T::Timestamp(TimeUnit::Microsecond, zone) => {
            let time = column.as_primitive::<TimestampMicrosecondType>().value_as_datetime(row)?;
            if zone.is_some() { Variant::TimestampMicros(time.and_utc()) } else { Variant::TimestampNtzMicros(time) }
        }
        T::Timestamp(TimeUnit::Nanosecond, zone) => {
            let time = column.as_primitive::<TimestampNanosecondType>().value_as_datetime(row)?;
            if zone.is_some() { Variant::TimestampNanos(time.and_utc()) } else { Variant::TimestampNtzNanos(time) }
        }
        _ => return None,
    })
}
