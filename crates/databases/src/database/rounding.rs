//! Finds the values that a server would round or cut without an error. It may do that only where the table's owner has chosen the type,
//! and never in a [key](super::keys) or in the copy of a mirror.

use super::convert::misfit;
use super::mapping::{Column, Mapping, Storage};
use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::{DataType, Float64Type, Time64MicrosecondType, TimeUnit, TimestampMicrosecondType};
use highwater_core::batch::Batch;
use highwater_core::error::{Cause, Error, Result};

/// Fails if column `index` of `mapping` would keep only a part of a value in `rows`.
pub fn refuse_rounding(mapping: &Mapping, index: usize, rows: &Batch) -> Result<()> {
    let column = &mapping.columns[index];
    let values = rows.column(index);
    let digits = second_digits(column).unwrap_or(mapping.dialect.second_digits);
    let Some(row) = first_rounded(values, &column.storage, digits) else { return Ok(()) };
    let (_, reason) = misfit(values, row, &column.type_name);
    Err(Error::data(format!("{}: column \"{}\": {reason}", mapping.describe(rows, row), column.name))
        .with_cause(Cause::NamedRow))
}

/// The digits of a second that a type such as `datetime(3)` names.
pub fn second_digits(column: &Column) -> Option<u32> {
    column.type_name.split(['(', ')']).nth(1)?.parse().ok()
}

/// The first of `values` that `storage` would change, if its times have `digits` digits of a second.
pub fn first_rounded(values: &ArrayRef, storage: &Storage, digits: u32) -> Option<usize> {
    use DataType as T;
    let first =
        |is_rounded: &dyn Fn(usize) -> bool| (0..values.len()).find(|row| values.is_valid(*row) && is_rounded(*row));
    let text = |row| values.as_string::<i32>().value(row);
    let step = 10_i64.pow(6_u32.saturating_sub(digits));
    match (values.data_type(), storage) {
        (T::Timestamp(TimeUnit::Microsecond, _), Storage::Scalar(_)) if step > 1 => {
            first(&|row| values.as_primitive::<TimestampMicrosecondType>().value(row) % step != 0)
        }
        (T::Time64(TimeUnit::Microsecond), Storage::Scalar(_)) if step > 1 => {
            first(&|row| values.as_primitive::<Time64MicrosecondType>().value(row) % step != 0)
        }
        (T::Float64, Storage::Scalar(T::Float32)) => first(&|row| {
            let number = values.as_primitive::<Float64Type>().value(row);
            !number.is_nan() && f64::from(number as f32) != number
        }),
        // Servers drop the spaces that exceed a column's length.
        (T::Utf8, Storage::Text(Some(most))) => {
            first(&|row| text(row).len() > *most && text(row).chars().count() > *most)
        }
        (T::Utf8, Storage::Scalar(to)) => first(&|row| is_text_rounded(text(row), to, digits)),
        (T::List(_), Storage::Array(element)) => {
            first(&|row| first_rounded(&values.as_list::<i32>().value(row), element, digits).is_some())
        }
        _ => None,
    }
}

/// True if the server would round `text` when it parses it as type `to`.
fn is_text_rounded(text: &str, to: &DataType, second_digits: u32) -> bool {
    let after_point = text.split_once('.').map_or("", |(_, rest)| rest);
    let fraction = after_point.split(|letter: char| !letter.is_ascii_digit()).next().unwrap_or_default();
    let fraction_digits = fraction.trim_end_matches('0').len();
    let significant = |number: &str| {
        let digits = number.split(['e', 'E']).next().unwrap_or_default().chars().filter(char::is_ascii_digit);
        String::from_iter(digits).trim_matches('0').to_owned()
    };
    let differs = |parsed: String| significant(&parsed) != significant(text);
    match to {
        DataType::Decimal128(_, scale) | DataType::Decimal256(_, scale) => {
            fraction_digits > usize::try_from(*scale).unwrap_or_default()
        }
        DataType::Timestamp(..) | DataType::Time64(_) => fraction_digits > second_digits as usize,
        DataType::Date32 => text.contains(':') && (fraction_digits > 0 || !text.contains("00:00:00")),
        DataType::Float32 => text.parse::<f32>().is_ok_and(|number| differs(number.to_string())),
        DataType::Float64 => text.parse::<f64>().is_ok_and(|number| differs(number.to_string())),
        _ => to.is_integer() && fraction_digits > 0,
    }
}
