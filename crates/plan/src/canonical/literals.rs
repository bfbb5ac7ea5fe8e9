//! Constants. An exact number is encoded by its value alone, because the planner gives it the type of the column beside it.

use super::{node, types};
use arrow::array::{Array, AsArray};
use arrow::compute::cast;
use arrow::datatypes::{DECIMAL256_MAX_PRECISION, DataType, Decimal256Type, i256};

/// Encodes the value in `row` of `values`.
pub(crate) fn literal(values: &dyn Array, row: usize) -> String {
    let list = |elements: &dyn Array| node("list", (0..elements.len()).map(|row| literal(elements, row)));
    match values.data_type() {
        data_type if data_type.is_null() || values.is_null(row) => "null".to_owned(),
        data_type if data_type.is_integer() => number(values, row, 0),
        DataType::Decimal128(_, scale) | DataType::Decimal256(_, scale) => number(values, row, *scale),
        DataType::Boolean => values.as_boolean().value(row).to_string(),
        DataType::Utf8 => node("text", [values.as_string::<i32>().value(row)]),
        DataType::LargeUtf8 => node("text", [values.as_string::<i64>().value(row)]),
        DataType::Utf8View => node("text", [values.as_string_view().value(row)]),
        DataType::Binary => node("bytes", [values.as_binary::<i32>().value(row)]),
        DataType::LargeBinary => node("bytes", [values.as_binary::<i64>().value(row)]),
        DataType::BinaryView => node("bytes", [values.as_binary_view().value(row)]),
        DataType::FixedSizeBinary(_) => node("bytes", [values.as_fixed_size_binary().value(row)]),
        DataType::List(_) => list(&values.as_list::<i32>().value(row)),
        DataType::LargeList(_) => list(&values.as_list::<i64>().value(row)),
        DataType::FixedSizeList(..) => list(&values.as_fixed_size_list().value(row)),
        DataType::Map(..) => list(&values.as_map().value(row)),
        DataType::Struct(fields) => {
            let columns = fields.iter().zip(values.as_struct().columns());
            node("row", columns.flat_map(|(field, column)| [field.name().clone(), literal(column, row)]))
        }
        DataType::Dictionary(..) => {
            let dictionary = values.as_any_dictionary();
            literal(dictionary.values(), dictionary.normalized_keys()[row])
        }
        // floats, times and intervals have the bytes that Arrow's columnar format specifies
        data_type => {
            let data = values.to_data();
            let bytes = |width: usize| &data.buffers()[0].as_slice()[(data.offset() + row) * width..][..width];
            node(&types::exact(data_type), data_type.primitive_width().map(bytes))
        }
    }
}

/// Encodes an integer or a decimal without trailing zeros.
fn number(values: &dyn Array, row: usize, scale: i8) -> String {
    let wide = cast(&values.slice(row, 1), &DataType::Decimal256(DECIMAL256_MAX_PRECISION, scale));
    let mut digits =
        wide.expect("the widest decimal holds every exact number").as_primitive::<Decimal256Type>().value(0);
    let mut scale = scale;
    let ten = i256::from_i128(10);
    while scale > 0 && digits % ten == i256::ZERO {
        digits = digits.wrapping_div(ten);
        scale -= 1;
    }
    node("number", [&digits.to_le_bytes()[..], &scale.to_le_bytes()[..]])
}
