//! `width_bucket`: the bucket of a histogram that a number falls into.

use crate::arguments::{coerce_arguments, try_by_row};
use crate::rowwise::Rowwise;
use arrow::array::{Array, ArrayRef, AsArray, Int32Array};
use arrow::datatypes::DataType::{self, Decimal128, Float64, Int32, Int64};
use arrow::datatypes::{Decimal128Type, Float64Type, Int64Type, i256};
use datafusion_common::{Result, exec_err};
use datafusion_expr::ScalarUDF;
use std::sync::Arc;

const NAME: &str = "width_bucket";

pub(crate) fn all() -> Vec<Arc<ScalarUDF>> {
    let function = Rowwise::new(NAME, types, buckets).documented(
        "width_bucket(value, {low, high, count | lower_bounds})",
        "Returns the number of a value's bucket in a histogram: 0 before the first one, and count + 1 after the last.",
        "width_bucket(5, 0, 10, 5) -- 3",
    );
    vec![function.planned()]
}

fn types(given: &[DataType]) -> Result<(Vec<DataType>, DataType)> {
    if let [value, DataType::List(bound)] = given
        && value.is_numeric()
        && bound.data_type().is_numeric()
    {
        return Ok((vec![Float64, DataType::new_list(Float64, true)], Int32));
    }
    let (mut wanted, result) = coerce_arguments(NAME, given, &[Float64, Float64, Float64, Int64], 0, Int32)?;
    // decimals stay exact, so that a value on a boundary is in the upper bucket
    let scale = given.iter().filter_map(|of| if let Decimal128(_, scale) = of { Some(*scale) } else { None }).max();
    if let Some(scale) = scale.filter(|_| !given.iter().any(DataType::is_floating)) {
        wanted[..3].fill(Decimal128(38, scale));
    }
    Ok((wanted, result))
}

fn buckets(columns: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let bucket = if columns.len() == 2 { among_bounds } else { of_equal_width };
    Ok(Arc::new(Int32Array::from(try_by_row(columns, &mut |row| bucket(columns, row))?)))
}

fn among_bounds(columns: &[ArrayRef], row: usize) -> Result<i32> {
    let value = columns[0].as_primitive::<Float64Type>().value(row);
    let bounds = columns[1].as_list::<i32>().value(row);
    if bounds.null_count() > 0 {
        return exec_err!("{NAME}: the bounds must not contain NULL");
    }
    Ok(bounds.as_primitive::<Float64Type>().values().partition_point(|bound| *bound <= value || value.is_nan()) as i32)
}

fn of_equal_width(columns: &[ArrayRef], row: usize) -> Result<i32> {
    let count = columns[3].as_primitive::<Int64Type>().value(row);
    if !(1..i64::from(i32::MAX)).contains(&count) {
        return exec_err!("{NAME}: the number of buckets must be a positive INT, not {count}");
    }
    let bucket = if columns[0].data_type().is_floating() {
        let [value, low, high] = [0, 1, 2].map(|index| columns[index].as_primitive::<Float64Type>().value(row));
        let is_valid = low != high && (high - low).is_finite() && !value.is_nan();
        is_valid.then(|| ((count as f64 * (value - low) / (high - low)).floor() + 1.0) as i64)
    } else {
        let [value, low, high] =
            [0, 1, 2].map(|index| i256::from_i128(columns[index].as_primitive::<Decimal128Type>().value(row)));
        let bucket = (i256::from(count) * (value - low) + (high - low)).checked_div(high - low);
        bucket.map(|bucket| bucket.clamp(i256::ZERO, i256::from(count + 1)).as_i128() as i64)
    };
    match bucket {
        Some(bucket) => Ok(bucket.clamp(0, count + 1) as i32),
        None => exec_err!("{NAME}: the bounds must be finite and different, and the value must not be NaN"),
    }
}
