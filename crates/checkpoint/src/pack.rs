//! Packing of columns, cheap in CPU time: the values of a delta are much alike.
//!
//! A column of one value is run-end encoded, with one run. Whole numbers take as many bytes as the greatest of them needs. String and
//! binary views, which have 16 bytes for each value, become plain strings and bytes. Each packed column has its original type in its
//! field's metadata, so it can be unpacked without other knowledge.

use arrow::array::{Array, ArrayRef, AsArray, Int32Array, RunArray, UInt32Array, UInt64Array};
use arrow::compute::{bit_or, cast, take};
use arrow::datatypes::{DataType, Field, Int32Type, Schema, UInt8Type, UInt16Type, UInt32Type};
use highwater_core::batch::{Batch, batch_of, bits_of, from_arrow};
use highwater_core::error::{Error, Result};
use std::sync::Arc;

/// Metadata key of a packed field: its value is the original type of the column.
const ORIGINAL_TYPE_KEY: &str = "highwater.was";
const CONSTANT: &str = "constant";

/// Columns with fewer rows are not narrowed or run-end encoded.
const ROWS_MIN: usize = 64;

/// Row limit of a column that is stored as one value: a few damaged bytes must not cause an unbounded allocation.
const ROWS_MAX: usize = 1 << 27;

/// Packs the columns of `batch`. The result holds only the visible rows, even if `batch` is a slice of a large one.
pub fn pack(batch: &Batch) -> Result<Batch> {
    let schema = batch.schema();
    let (mut fields, mut columns) = (Vec::new(), Vec::new());
    for (field, column) in schema.fields().iter().zip(batch.columns()) {
        match packed(column)? {
            Some((original, column)) => {
                let mut metadata = field.metadata().clone();
                metadata.insert(ORIGINAL_TYPE_KEY, original);
                let field = Field::new(field.name(), column.data_type().clone(), field.is_nullable());
                fields.push(Arc::new(field.with_metadata(metadata)));
                columns.push(column);
            }
            None => {
                fields.push(Arc::clone(field));
                columns.push(Arc::clone(column));
            }
        }
    }
    let schema = Schema::new_with_metadata(fields, schema.metadata().clone());
    batch_of(Arc::new(schema), columns, batch.num_rows())
}

/// Packs `column` and names its original type; none if it stays as it is.
fn packed(column: &ArrayRef) -> Result<Option<(&'static str, ArrayRef)>> {
    let cast_to = |to: &DataType| cast(column, to).map_err(from_arrow);
    if (ROWS_MIN..=ROWS_MAX).contains(&column.len()) && is_constant(column) {
        let first = take(column, &UInt32Array::from(vec![0]), None).map_err(from_arrow)?;
        let runs = RunArray::<Int32Type>::try_new(&Int32Array::from(vec![column.len() as i32]), &first);
        return Ok(Some((CONSTANT, Arc::new(runs.map_err(from_arrow)?))));
    }
    Ok(match column.data_type() {
        DataType::Utf8View => Some(("Utf8View", cast_to(&DataType::Utf8)?)),
        DataType::BinaryView => Some(("BinaryView", cast_to(&DataType::Binary)?)),
        DataType::Int64 if column.len() >= ROWS_MIN => narrow(column).map(|narrow| ("Int64", narrow)),
        DataType::UInt64 if column.len() >= ROWS_MIN => narrow(column).map(|narrow| ("UInt64", narrow)),
        _ => None,
    })
}

/// Converts 64-bit integers to the narrowest unsigned type that holds them; none if one is negative or needs more than 32 bits.
fn narrow(column: &ArrayRef) -> Option<ArrayRef> {
    let values = UInt64Array::new(bits_of(column), column.nulls().cloned());
    // unlike a minimum, a maximum and a checked cast, these loops are vectorized
    Some(match bit_or(&values)? {
        0..=0xff => Arc::new(values.unary::<_, UInt8Type>(|value| value as u8)),
        0x100..=0xffff => Arc::new(values.unary::<_, UInt16Type>(|value| value as u16)),
        0x1_0000..=0xffff_ffff => Arc::new(values.unary::<_, UInt32Type>(|value| value as u32)),
        _ => return None,
    })
}

/// True if all rows have the same value. Only columns of fixed width without nulls are looked at: bounds of windows, and numbers.
fn is_constant(column: &ArrayRef) -> bool {
    let Some(width) = column.data_type().primitive_width().filter(|_| column.null_count() == 0) else { return false };
    let data = column.to_data();
    let bytes =
        data.buffers().first().and_then(|values| values.get(data.offset() * width..)?.get(..data.len() * width));
    bytes.is_some_and(|bytes| bytes[width..] == bytes[..bytes.len() - width])
}

/// Restores the columns that [`pack`] was given.
///
/// # Errors
/// `Corrupt` for columns that [`pack`] has not made.
pub fn unpack(batch: &Batch) -> Result<Batch> {
    let schema = batch.schema();
    if schema.fields().iter().all(|field| !field.metadata().contains_key(ORIGINAL_TYPE_KEY)) {
        return Ok(batch.clone());
    }
    let (mut fields, mut columns) = (Vec::new(), Vec::new());
    for (field, column) in schema.fields().iter().zip(batch.columns()) {
        let mut metadata = field.metadata().clone();
        let Some(original) = metadata.remove(ORIGINAL_TYPE_KEY) else {
            fields.push(Arc::clone(field));
            columns.push(Arc::clone(column));
            continue;
        };
        let column = unpacked(&original, column).ok_or_else(|| {
            Error::corrupt(format!(
                "its column \"{}\" does not match its declared encoding: {original:?}",
                field.name()
            ))
        })?;
        let field = Field::new(field.name(), column.data_type().clone(), field.is_nullable());
        fields.push(Arc::new(field.with_metadata(metadata)));
        columns.push(column);
    }
    let schema = Schema::new_with_metadata(fields, schema.metadata().clone());
    batch_of(Arc::new(schema), columns, batch.num_rows())
        .map_err(|error| Error::corrupt("its columns do not fit").caused_by(error))
}

/// None if no column of type `original` is packed like this.
fn unpacked(original: &str, column: &ArrayRef) -> Option<ArrayRef> {
    let narrow = matches!(column.data_type(), DataType::UInt8 | DataType::UInt16 | DataType::UInt32);
    match (original, column.data_type()) {
        (CONSTANT, DataType::RunEndEncoded(..)) => {
            let runs = column.as_run_opt::<Int32Type>()?;
            let one = runs.values().len() == 1 && runs.offset() == 0 && column.len() <= ROWS_MAX;
            let rows = UInt32Array::from(vec![0; column.len()]);
            one.then(|| take(runs.values(), &rows, None).ok()).flatten()
        }
        ("Utf8View", DataType::Utf8) => cast(column, &DataType::Utf8View).ok(),
        ("BinaryView", DataType::Binary) => cast(column, &DataType::BinaryView).ok(),
        ("Int64", _) if narrow => cast(column, &DataType::Int64).ok(),
        ("UInt64", _) if narrow => cast(column, &DataType::UInt64).ok(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::{BinaryViewArray, Int64Array, StringViewArray, TimestampMicrosecondArray};

    fn check(column: ArrayRef, packed: &DataType) {
        let field = Field::new("c", column.data_type().clone(), true)
            .with_metadata([("of".to_owned(), "the user's".to_owned())]);
        let schema = Arc::new(Schema::new(vec![field]));
        let batch = Batch::try_new(schema, vec![column]).unwrap();
        let small = pack(&batch).unwrap();
        assert_eq!(small.column(0).data_type(), packed);
        assert_eq!(unpack(&small).unwrap(), batch);
    }

    #[test]
    fn packed_columns_round_trip() {
        let int = |values: Vec<Option<i64>>| -> ArrayRef { Arc::new(Int64Array::from(values)) };
        let numbers = |greatest: i64| int((0..100).map(|n| (n % 7 > 0).then_some(n * greatest / 99)).collect());
        check(numbers(255), &DataType::UInt8);
        check(numbers(256), &DataType::UInt16);
        check(numbers(65_536), &DataType::UInt32);
        check(numbers(1 << 32), &DataType::Int64);
        check(numbers(-1), &DataType::Int64);
        check(int(vec![Some(1); 10]), &DataType::Int64);
        check(int(vec![None; 100]), &DataType::Int64);
        check(Arc::new(UInt64Array::from_iter_values((0..100).map(|n| n * 600))), &DataType::UInt16);
        check(Arc::new(UInt64Array::from_iter_values((0..100).map(|n| u64::MAX - n))), &DataType::UInt64);
        let words = || (0..100).map(|n| (n % 5 > 0).then(|| "word, a long one, ".repeat(n % 3)));
        check(Arc::new(StringViewArray::from_iter(words())), &DataType::Utf8);
        check(Arc::new(BinaryViewArray::from_iter(words())), &DataType::Binary);
    }

    #[test]
    fn constant_column_is_stored_as_one_value() {
        let times: ArrayRef = Arc::new(TimestampMicrosecondArray::from_value(17, 1000).with_timezone("UTC"));
        let batch = Batch::try_from_iter([("t", Arc::clone(&times))]).unwrap();
        let small = pack(&batch).unwrap();
        assert!(matches!(small.column(0).data_type(), DataType::RunEndEncoded(..)));
        assert!(small.get_array_memory_size() < 1000, "{}", small.get_array_memory_size());
        assert_eq!(unpack(&small).unwrap(), batch);
        let slice = batch.slice(10, 500);
        assert_eq!(unpack(&pack(&slice).unwrap()).unwrap(), slice);
    }

    #[test]
    fn packing_that_mismatches_its_metadata_is_corrupt() {
        let column: ArrayRef = Arc::new(Int64Array::from_iter_values(0..100));
        for original in [CONSTANT, "Utf8View", "BinaryView", "Int64", "UInt64", "something"] {
            let field = Field::new("c", DataType::Int64, false)
                .with_metadata([(ORIGINAL_TYPE_KEY.to_owned(), original.to_owned())]);
            let batch = Batch::try_new(Arc::new(Schema::new(vec![field])), vec![Arc::clone(&column)]).unwrap();
            assert_eq!(unpack(&batch).unwrap_err().kind(), highwater_core::error::ErrorKind::Corrupt);
        }
    }
}
