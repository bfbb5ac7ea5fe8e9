//! Types of arguments and iteration over their rows, for functions that [`crate::Rowwise`] defines.

use crate::rowwise::type_mismatch;
use arrow::array::{Array, ArrayRef, AsArray, StringArray};
use arrow::buffer::NullBuffer;
use arrow::datatypes::{DataType, Int64Type};
use datafusion_common::{Result, exec_datafusion_err};
use highwater_pgtext::Zone;

/// The types to cast `arguments` to, with the type `result` of the function: those of `wanted`, of which the last `optional`
/// may be missing.
pub(crate) fn coerce_arguments(
    function: &str,
    arguments: &[DataType],
    wanted: &[DataType],
    optional: usize,
    result: DataType,
) -> Result<(Vec<DataType>, DataType)> {
    let count = arguments.len();
    let fits = (wanted.len() - optional..=wanted.len()).contains(&count)
        && arguments.iter().zip(wanted).all(|(given, wanted)| fits(given, wanted));
    if fits { Ok((wanted[..count].to_vec(), result)) } else { type_mismatch(function, arguments) }
}

fn fits(given: &DataType, wanted: &DataType) -> bool {
    given.is_null()
        || match wanted {
            DataType::Utf8 => given.is_string(),
            DataType::Binary => given.is_binary(),
            DataType::Int64 => given.is_integer(),
            DataType::Float64 => given.is_numeric(),
            _ => given == wanted,
        }
}

/// The results of `of`, which is called with the number of each row. Rows in which an argument is NULL give NULL.
pub(crate) fn by_row<'a, T>(
    columns: &'a [ArrayRef],
    mut of: impl FnMut(usize) -> Option<T> + 'a,
) -> impl Iterator<Item = Option<T>> + 'a {
    let nulls = columns.iter().fold(None, |nulls: Option<NullBuffer>, column| {
        NullBuffer::union(nulls.as_ref(), column.logical_nulls().as_ref())
    });
    let rows = columns.first().map_or(1, |column| column.len());
    (0..rows).map(move |row| if nulls.as_ref().is_none_or(|nulls| nulls.is_valid(row)) { of(row) } else { None })
}

/// As [`by_row`], for a function that can fail. It is behind a pointer, so that each type of result is compiled once.
pub(crate) fn try_by_row<T>(columns: &[ArrayRef], of: &mut dyn FnMut(usize) -> Result<T>) -> Result<Vec<Option<T>>> {
    by_row(columns, |row| Some(of(row))).map(Option::transpose).collect()
}

/// Looks up the time zone that a row of the last column names, once for a run of equal names.
pub(crate) fn zones(columns: &[ArrayRef]) -> impl FnMut(usize) -> Result<Zone> {
    let names = texts(columns, columns.len() - 1);
    let mut last = ("UTC", Zone::UTC);
    move |row| {
        let name = names.value(row);
        if name != last.0 {
            let unknown = || exec_datafusion_err!("'{name}' is not a time zone: write a name such as 'Europe/Berlin'");
            last = (name, Zone::named(name).ok_or_else(unknown)?);
        }
        Ok(last.1)
    }
}

/// The column of texts at `index`.
pub(crate) fn texts(columns: &[ArrayRef], index: usize) -> &StringArray {
    columns[index].as_string()
}

/// The values of the column of integers at `index`. None if the argument was left out.
pub(crate) fn numbers(columns: &[ArrayRef], index: usize) -> Option<&[i64]> {
    columns.get(index).map(|numbers| numbers.as_primitive::<Int64Type>().values().as_ref())
}
