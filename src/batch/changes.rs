//! Changelogs: batches whose last column is a weight, +1 for an insertion and -1 for a retraction.

use super::{Batch, batch_of, from_arrow, take_rows};
use crate::error::Result;
use arrow::array::{Array, ArrayRef, AsArray, Int64Array};
use arrow::compute::concat_batches;
use arrow::datatypes::{Int64Type, SchemaRef};
use arrow::row::{RowConverter, Rows, SortField};
use std::sync::Arc;

/// A converter from whole rows to bytes, in which they can be compared and kept.
///
/// # Errors
/// [`ErrorKind::Invalid`](crate::error::ErrorKind::Invalid) for a type that cannot be compared.
pub fn row_converter(columns: &[ArrayRef]) -> Result<RowConverter> {
    RowConverter::new(columns.iter().map(|column| SortField::new(column.data_type().clone())).collect())
        .map_err(from_arrow)
}

/// The weight column of `changes`.
pub fn weights(changes: &Batch) -> &[i64] {
    changes.column(changes.num_columns() - 1).as_primitive::<Int64Type>().values()
}

/// `rows` with a weight of 1 each; `schema` has the weight.
pub fn added(rows: &Batch, schema: &SchemaRef) -> Result<Batch> {
    let mut columns = rows.columns().to_vec();
    columns.push(Arc::new(Int64Array::from_value(1, rows.num_rows())));
    batch_of(Arc::clone(schema), columns, rows.num_rows())
}

/// The rows that are present after consolidated changes, without weights: each as often as its weight says.
pub fn present_rows(changes: &Batch) -> Result<Batch> {
    let copies = weights(changes).iter().enumerate();
    let copies =
        copies.flat_map(|(row, weight)| std::iter::repeat_n(row as u32, usize::try_from(*weight).unwrap_or(0)));
    let rows = take_rows(changes, copies.collect())?;
    rows.project(&(0..rows.num_columns() - 1).collect::<Vec<_>>()).map_err(from_arrow)
}

/// `changes` with weights of 1 and -1 only. Rows with other weights are repeated.
pub fn with_unit_weights(changes: Batch) -> Result<Batch> {
    let before = weights(&changes);
    if before.iter().all(|weight| weight.abs() == 1) {
        return Ok(changes);
    }
    let copies = before.iter().enumerate();
    let copies: Vec<u32> =
        copies.flat_map(|(row, weight)| std::iter::repeat_n(row as u32, weight.unsigned_abs() as usize)).collect();
    let signs: Int64Array = copies.iter().map(|row| before[*row as usize].signum()).collect();
    let rows = take_rows(&changes, copies)?;
    let mut columns = rows.columns().to_vec();
    *columns.last_mut().expect("changes have a weight") = Arc::new(signs);
    batch_of(changes.schema(), columns, rows.num_rows())
}

/// `changes` with the opposite weights.
pub fn negated(changes: &Batch) -> Result<Batch> {
    let mut columns = changes.columns().to_vec();
    let opposite: Int64Array = weights(changes).iter().map(|weight| -weight).collect();
    *columns.last_mut().expect("changes have a weight") = Arc::new(opposite);
    batch_of(changes.schema(), columns, changes.num_rows())
}

/// Consolidates `changes`: equal rows become one with the sum of their weights. Rows whose sum is 0 are dropped, the others are in the
/// order of their bytes.
pub fn consolidated(changes: &[Batch], schema: &SchemaRef) -> Result<Batch> {
    let all = concat_batches(schema, changes).map_err(from_arrow)?;
    let rows = all.num_rows();
    let values = &all.columns()[..all.num_columns() - 1];
    let weights = weights(&all);
    let mut selected: Vec<u32> = Vec::with_capacity(rows);
    let mut sums: Vec<i64> = Vec::with_capacity(rows);
    if values.is_empty() {
        let sum: i64 = weights.iter().sum();
        if sum != 0 {
            selected.push(0);
            sums.push(sum);
        }
    } else {
        let encoded = row_converter(values)?.convert_columns(values).map_err(from_arrow)?;
        for_equal_rows(&encoded, |run| {
            let sum: i64 = run.iter().map(|key| weights[*key as u32 as usize]).sum();
            if sum != 0 {
                selected.push(run[0] as u32);
                sums.push(sum);
            }
        });
    }
    let count = selected.len();
    let mut columns = take_rows(&all, selected)?.columns().to_vec();
    *columns.last_mut().expect("changes have a weight") = Arc::new(Int64Array::from(sums));
    batch_of(Arc::clone(schema), columns, count)
}

/// Calls `each` with every run of equal `rows`, in their order. A row is given as a number whose lowest 32 bits are its index.
///
/// The other bits are the row's bytes at the first 12 positions where rows differ at all, so that sorting numbers decides nearly every
/// comparison. A plain prefix would not: most bytes of small integers and of times are the same in all rows.
fn for_equal_rows(rows: &Rows, mut each: impl FnMut(&[u128])) {
    const PREFIX_BYTES: usize = 64;
    let Some(shortest) = rows.iter().map(|row| row.data()).min_by_key(|row| row.len()) else { return };
    let mut differences = vec![0; shortest.len().min(PREFIX_BYTES)];
    for row in rows {
        differences.iter_mut().zip(row.data().iter().zip(shortest)).for_each(|(bits, (a, b))| *bits |= a ^ b);
    }
    let positions: Vec<usize> = (0..differences.len()).filter(|at| differences[*at] != 0).take(12).collect();
    let abbreviated = |row: &[u8]| positions.iter().fold(0, |key: u128, at| key << 8 | u128::from(row[*at]));
    let mut keys: Vec<u128> = rows.iter().zip(0..).map(|(row, index)| abbreviated(row.data()) << 32 | index).collect();
    keys.sort_unstable();
    let row = |key: &u128| rows.row(*key as u32 as usize);
    for tied in keys.chunk_by_mut(|a, b| a >> 32 == b >> 32) {
        tied.sort_unstable_by_key(row);
        tied.chunk_by(|a, b| row(a) == row(b)).for_each(&mut each);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::StringArray;
    use arrow::datatypes::{DataType, Field, Schema};

    fn schema() -> SchemaRef {
        let fields = vec![Field::new("name", DataType::Utf8, false), Field::new("weight", DataType::Int64, false)];
        Arc::new(Schema::new(fields))
    }

    fn changes(rows: &[(&str, i64)]) -> Batch {
        let names: ArrayRef = Arc::new(StringArray::from_iter_values(rows.iter().map(|(name, _)| name)));
        let weights: ArrayRef = Arc::new(Int64Array::from_iter_values(rows.iter().map(|(_, weight)| *weight)));
        batch_of(schema(), vec![names, weights], rows.len()).unwrap()
    }

    #[test]
    fn equal_rows_are_one_with_the_sum_of_their_weights() {
        let some = [changes(&[("b", 1), ("a", 1), ("c", -1)]), changes(&[("b", -1), ("a", 2), ("c", -1)])];
        let sum = consolidated(&some, &schema()).unwrap();
        assert_eq!(sum, changes(&[("a", 3), ("c", -2)]));
        let nothing = consolidated(&[sum.clone(), negated(&sum).unwrap()], &schema()).unwrap();
        assert_eq!(nothing.num_rows(), 0);
    }
}
