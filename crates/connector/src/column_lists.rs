//! The columns that an INSERT fills, for sinks that [leave the others alone](crate::Sink::keeps_omitted_columns).
//!
//! A *column list* is a text with a character for each column of the table: `+` if it is filled, and `-` if it is omitted. An omitted
//! column is NULL in the rows. If the INSERTs into a table have different lists, each row has its own in the column [`COLUMN_LIST`].

use crate::chunks::last_of_each;
use arrow::array::{ArrayRef, AsArray, StringArray};
use arrow::datatypes::{DataType, Field};
use arrow::row::{RowConverter, SortField};
use highwater_core::batch::{Batch, from_arrow};
use highwater_core::error::Result;
use std::sync::Arc;

/// The name of the column. In rows it follows the table's columns, and in staged records it is the last.
pub const COLUMN_LIST: &str = "[column list]";

/// The field of that column.
pub fn column_list_field() -> Field {
    Field::new(COLUMN_LIST, DataType::Utf8, true)
}

/// The list that says for each column whether it is `filled`.
pub fn column_list(filled: impl IntoIterator<Item = bool>) -> String {
    filled.into_iter().map(|is_filled| if is_filled { '+' } else { '-' }).collect()
}

/// True unless `list` omits `column`. The empty list omits none.
pub fn fills(list: &str, column: usize) -> bool {
    list.as_bytes().get(column) != Some(&b'-')
}

/// The lists of `rows`, if they have any.
pub fn lists_of(rows: &Batch) -> Option<&StringArray> {
    rows.column_by_name(COLUMN_LIST)?.as_string_opt()
}

/// Removes the lists from `rows`, and returns them.
pub fn take_lists(rows: &mut Batch) -> Option<ArrayRef> {
    let (index, _) = rows.schema_ref().fields().find(COLUMN_LIST)?;
    Some(rows.remove_column(index))
}

/// Divides `rows` with different lists into rounds that have each `key` once, and are to be written in order. A row is left out if a later
/// one has its key and its list. None if all rows have the same list, so that only the last row of a key counts.
pub fn rounds(rows: &Batch, key: &[usize]) -> Result<Option<Vec<Vec<u32>>>> {
    let differ = |lists: &&StringArray| (1..rows.num_rows()).any(|row| lists.value(row) != lists.value(0));
    let Some(lists) = lists_of(rows).filter(|lists| !key.is_empty() && differ(lists)) else { return Ok(None) };
    let columns = Vec::from_iter(key.iter().map(|column| Arc::clone(rows.column(*column))));
    let fields = columns.iter().map(|column| SortField::new(column.data_type().clone())).collect();
    let keys =
        RowConverter::new(fields).and_then(|converter| converter.convert_columns(&columns)).map_err(from_arrow)?;

    let mut rounds: Vec<Vec<u32>> = Vec::new();
    let mut next_rounds = hashbrown::HashMap::new();
    for row in last_of_each(rows.num_rows(), |row| (keys.row(row), lists.value(row))) {
        let round: &mut usize = next_rounds.entry(keys.row(row as usize)).or_default();
        if *round == rounds.len() {
            rounds.push(Vec::new());
        }
        rounds[*round].push(row);
        *round += 1;
    }
    Ok(Some(rounds))
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::Int32Array;

    #[test]
    fn a_key_keeps_the_last_row_of_each_list_in_order() {
        let keys: ArrayRef = Arc::new(Int32Array::from(vec![1, 1, 2, 1]));
        let lists: ArrayRef = Arc::new(StringArray::from(vec!["++-", "+-+", "++-", "++-"]));
        let rows = Batch::try_from_iter([("id", keys), (COLUMN_LIST, lists)]).unwrap();
        assert_eq!(rounds(&rows, &[0]).unwrap(), Some(vec![vec![1, 2], vec![3]]));
        assert_eq!(rounds(&rows.slice(2, 2), &[0]).unwrap(), None);
    }
}
