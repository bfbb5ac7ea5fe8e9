//! Flink's functions of `BITMAP`, a set of 32-bit numbers. An INT counts without its sign, so -1 is the greatest.

mod aggregates;

pub(crate) use aggregates::all_aggregates;

use crate::arguments::coerce_arguments;
use crate::rowwise::{Rowwise, type_mismatch};
use arrow::array::{ArrayRef, AsArray, BinaryArray, Int64Array, ListArray, StringArray};
use arrow::datatypes::{DataType, Int32Type};
use datafusion_common::{Result, exec_datafusion_err, exec_err};
use datafusion_expr::ScalarUDF;
use highwater_core::batch::opaque::Opaque::{self, Bitmap};
use roaring::RoaringBitmap;
use std::sync::Arc;

/// Limit of numbers that one batch lists: a few bytes of runs can stand for billions, and a column of texts holds 2 GiB.
const LISTED_MAX: u64 = 1 << 27;

type Bitmaps = Vec<Option<RoaringBitmap>>;

/// Defines a scalar function for a binary set operation on bitmaps, such as union.
macro_rules! set_operation {
    ($name:literal, $operation:expr, $description:literal, $result:literal) => {
        Rowwise::new(
            $name,
            |given| coerce_arguments($name, given, &[Bitmap.data_type(), Bitmap.data_type()], 0, Bitmap.data_type()),
            |columns, _| combined(columns, $operation),
        )
        .documented(
            concat!($name, "(bitmap, bitmap)"),
            $description,
            concat!($name, "(bitmap_build(ARRAY[1, 2]), bitmap_build(ARRAY[2, 3])) -- ", $result),
        )
    };
}

pub(crate) fn all() -> Vec<Arc<ScalarUDF>> {
    let functions = [
        set_operation!("bitmap_and", |a, b| a & b, "The numbers that are in both.", "{2}"),
        set_operation!("bitmap_or", |a, b| a | b, "The numbers that are in either.", "{1,2,3}"),
        set_operation!("bitmap_xor", |a, b| a ^ b, "The numbers that are in exactly one.", "{1,3}"),
        set_operation!("bitmap_andnot", |a, b| a - b, "The numbers that are only in the first.", "{1}"),
        Rowwise::new("bitmap_build", build_types, build).documented(
            "bitmap_build(array)",
            "A BITMAP of the numbers in an array, without its NULLs.",
            "bitmap_build(ARRAY[2, 1, 2]) -- {1,2}",
        ),
        Rowwise::new(
            "bitmap_cardinality",
            |given| unary("bitmap_cardinality", given, DataType::Int64),
            |columns, _| Ok(cardinalities(&read(&columns[0])?)),
        )
        .documented(
            "bitmap_cardinality(bitmap)",
            "The count of its numbers.",
            "bitmap_cardinality(bitmap_build(ARRAY[2, 1])) -- 2",
        ),
        Rowwise::new(
            "bitmap_to_array",
            |given| unary("bitmap_to_array", given, DataType::new_list(DataType::Int32, true)),
            to_array,
        )
        .documented(
            "bitmap_to_array(bitmap)",
            "Its numbers in order, negative ones last.",
            "bitmap_to_array(bitmap_build(ARRAY[2, 1])) -- [1, 2]",
        ),
        Rowwise::new(
            "bitmap_to_string",
            |given| unary("bitmap_to_string", given, DataType::Utf8),
            |columns, _| Ok(Arc::new(texts(&columns[0])?)),
        )
        .documented(
            "bitmap_to_string(bitmap)",
            "Its numbers in order and without sign, as a text.",
            "bitmap_to_string(bitmap_build(ARRAY[2, 1])) -- {1,2}",
        ),
        Rowwise::new(
            "bitmap_to_bytes",
            |given| unary("bitmap_to_bytes", given, DataType::Binary),
            |columns, _| Ok(Opaque::content(&columns[0])?),
        )
        .documented(
            "bitmap_to_bytes(bitmap)",
            "The bitmap in Roaring's portable format.",
            "bitmap_to_bytes(bitmap_build(ARRAY[2, 1]))",
        ),
        Rowwise::new(
            "bitmap_from_bytes",
            |given| coerce_arguments("bitmap_from_bytes", given, &[DataType::Binary], 0, Bitmap.data_type()),
            |columns, _| Ok(column_of(decode(columns[0].as_binary())?)),
        )
        .documented(
            "bitmap_from_bytes(bytes)",
            "The BITMAP in bytes of Roaring's portable format.",
            "bitmap_from_bytes(x'3A30000000000000') -- {}",
        ),
    ];
    functions.map(Rowwise::planned).into()
}

fn unary(function: &str, given: &[DataType], result: DataType) -> Result<(Vec<DataType>, DataType)> {
    coerce_arguments(function, given, &[Bitmap.data_type()], 0, result)
}

fn build_types(given: &[DataType]) -> Result<(Vec<DataType>, DataType)> {
    match given {
        [DataType::List(element)] if element.data_type().is_integer() || element.data_type().is_null() => {}
        [DataType::Null] => {}
        _ => return type_mismatch("bitmap_build", given),
    }
    Ok((vec![DataType::new_list(DataType::Int32, true)], Bitmap.data_type()))
}

fn decode(bytes: &BinaryArray) -> Result<Bitmaps> {
    let bitmaps = bytes.iter().map(|bytes| bytes.map(RoaringBitmap::deserialize_from).transpose());
    bitmaps.collect::<Result<_, _>>().map_err(|error| {
        exec_datafusion_err!("these bytes are no 32-bit Roaring bitmap ({error}): write them with bitmap_to_bytes")
    })
}

fn read(column: &ArrayRef) -> Result<Bitmaps> {
    decode(Opaque::content(column)?.as_binary())
}

fn column_of(bitmaps: impl IntoIterator<Item = Option<RoaringBitmap>>) -> ArrayRef {
    Bitmap.wrap(bitmaps.into_iter().map(|bitmap| bitmap.map(encode)).collect::<BinaryArray>())
}

/// Equal sets get equal bytes, however they were made: comparisons and retractions use the bytes.
fn encode(mut bitmap: RoaringBitmap) -> Vec<u8> {
    bitmap.remove_run_compression();
    bitmap.optimize();
    let mut bytes = Vec::with_capacity(bitmap.serialized_size());
    bitmap.serialize_into(&mut bytes).expect("a vector takes all bytes");
    bytes
}

fn build(columns: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let bitmap = |list: ArrayRef| list.as_primitive::<Int32Type>().iter().flatten().map(i32::cast_unsigned).collect();
    Ok(column_of(columns[0].as_list::<i32>().iter().map(|list| list.map(bitmap))))
}

fn combined(columns: &[ArrayRef], operation: fn(RoaringBitmap, RoaringBitmap) -> RoaringBitmap) -> Result<ArrayRef> {
    let pairs = read(&columns[0])?.into_iter().zip(read(&columns[1])?);
    Ok(column_of(pairs.map(|(left, right)| Some(operation(left?, right?)))))
}

fn cardinalities(bitmaps: &[Option<RoaringBitmap>]) -> ArrayRef {
    Arc::new(bitmaps.iter().map(|bitmap| Some(bitmap.as_ref()?.len().cast_signed())).collect::<Int64Array>())
}

fn read_to_list(column: &ArrayRef) -> Result<Bitmaps> {
    let bitmaps = read(column)?;
    match bitmaps.iter().flatten().map(RoaringBitmap::len).sum::<u64>() {
        ..=LISTED_MAX => Ok(bitmaps),
        count => exec_err!("bitmaps with {count} numbers are too large to be listed: use bitmap_to_bytes"),
    }
}

fn to_array(columns: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let numbers = |bitmap: RoaringBitmap| bitmap.into_iter().map(|number| Some(number.cast_signed()));
    let lists = read_to_list(&columns[0])?.into_iter().map(|bitmap| bitmap.map(numbers));
    Ok(Arc::new(ListArray::from_iter_primitive::<Int32Type, _, _>(lists)))
}

/// Each bitmap as `{1,2}`.
pub(crate) fn texts(column: &ArrayRef) -> Result<StringArray> {
    let text = |bitmap: RoaringBitmap| {
        let numbers: String = bitmap.iter().map(|number| number.to_string() + ",").collect();
        format!("{{{}}}", numbers.trim_end_matches(','))
    };
    Ok(read_to_list(column)?.into_iter().map(|bitmap| bitmap.map(text)).collect())
}
