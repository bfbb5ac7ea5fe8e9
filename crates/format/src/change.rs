//! Batches of changes: the form between the records of a change stream and rows with weights.
//!
//! A batch of changes has two columns, `before` and `after`. Each is a struct of the row's columns, or NULL if there is no such row. A
//! change with only `after` adds a row, with only `before` retracts it, with both replaces it, and with neither does nothing.
//!
//! In a table with a key a third column, [`OMITTED`], may follow. It names the columns whose values a change has left out of `after`
//! because they are those of the replaced row. They are NULL there.
//!
//! ```text
//! record ─ Decode ─▶ change ─ opened ─▶ rows with weights          rows with weights ─ closed ─▶ change ─ Encode ─▶ record
//! ```

pub mod event;

use arrow::array::{Array, ArrayRef, AsArray, Int64Array, StructArray, UInt32Array};
use arrow::buffer::NullBuffer;
use arrow::compute::{interleave, take};
use arrow::datatypes::{DataType, Field, Fields, Int64Type, Schema, SchemaRef};
use arrow::row::{RowConverter, SortField};
use highwater_core::batch::{Batch, batch_of, from_arrow};
use highwater_core::error::{Error, Result};
use std::sync::Arc;

/// The name of the column with the names of omitted columns. It is NULL for a change that omits none.
pub const OMITTED: &str = "omitted";

/// The column [`OMITTED`].
pub fn omitted_field() -> Field {
    Field::new_list(OMITTED, Field::new_list_field(DataType::Utf8, true), true)
}

/// The index of each of `changes` that omits values, with the indexes that their columns have in `row`.
pub fn omitted_columns(changes: &Batch, row: &Schema) -> Result<Vec<(usize, Vec<usize>)>> {
    let Some(omitted) = changes.column_by_name(OMITTED) else { return Ok(Vec::new()) };
    let of_change = |(change, names): (usize, ArrayRef)| {
        let columns = names.as_string::<i32>().iter().flatten().map(|name| row.index_of(name).map_err(from_arrow));
        Ok((change, columns.collect::<Result<_>>()?))
    };
    let changes = omitted.as_list::<i32>().iter().enumerate();
    changes.filter_map(|(change, names)| Some((change, names?))).map(of_change).collect()
}

/// The schema of changes of rows with the columns of `row`.
pub fn schema(row: &Schema) -> SchemaRef {
    let side = |name| Field::new(name, DataType::Struct(row.fields().clone()), true);
    Arc::new(Schema::new(vec![side("before"), side("after")]))
}

/// Turns `changes` into rows with weights, in order: retracted rows with -1, added ones with +1. They have the columns of `weighted`, which
/// are the row's columns and the weight. Also returns for each row the index of its change.
pub fn to_weighted_rows(changes: &Batch, weighted: &SchemaRef) -> Result<(Batch, Vec<usize>)> {
    let [before, after] = sides(changes)?;
    let (mut picks, mut weights, mut origins) = (Vec::new(), Vec::new(), Vec::new());
    for change in 0..changes.num_rows() {
        for (side, (rows, weight)) in [(before, -1), (after, 1)].into_iter().enumerate() {
            if rows.is_valid(change) {
                picks.push((side, change));
                weights.push(weight);
                origins.push(change);
            }
        }
    }
    let column = |column: usize| {
        let sides: [&dyn Array; 2] = [before.column(column).as_ref(), after.column(column).as_ref()];
        interleave(&sides, &picks).map_err(from_arrow)
    };
    let mut columns = (0..before.num_columns()).map(column).collect::<Result<Vec<_>>>()?;
    columns.push(Arc::new(Int64Array::from(weights)));
    Ok((batch_of(Arc::clone(weighted), columns, origins.len())?, origins))
}

fn sides(changes: &Batch) -> Result<[&StructArray; 2]> {
    match changes.columns() {
        [before, after, ..] => before.as_struct_opt().zip(after.as_struct_opt()).map(|(before, after)| [before, after]),
        _ => None,
    }
    .ok_or_else(|| Error::internal(format!("these are no changes: {:?}", changes.schema())))
}

/// Turns `rows` into changes. Rows have the columns `fields`, and the weight last; without a weight all are added. A retraction directly
/// followed by a row with the same `key` columns becomes one change that replaces it; without a key there are no replacements. Also returns
/// for each change the index of its row: the added one, or else the retracted one.
pub fn from_weighted_rows(rows: &Batch, fields: &Fields, key: &[usize]) -> Result<(Batch, UInt32Array)> {
    of_pairs(rows, fields, &pairs(rows, rows.columns().get(fields.len()), key, &|_| !key.is_empty())?)
}

pub(crate) fn of_pairs(rows: &Batch, fields: &Fields, pairs: &[Pair]) -> Result<(Batch, UInt32Array)> {
    let side = |of: fn(&Pair) -> Option<u32>| -> Result<ArrayRef> {
        let picks: UInt32Array = pairs.iter().map(of).collect();
        let columns = rows.columns()[..fields.len()].iter();
        let columns =
            columns.map(|column| take(column, &picks, None).map_err(from_arrow)).collect::<Result<Vec<_>>>()?;
        let valid = NullBuffer::from_iter(picks.iter().map(|pick| pick.is_some()));
        let nullable = fields.iter().map(|field| field.as_ref().clone().with_nullable(true)).collect::<Fields>();
        let side = StructArray::try_new_with_length(nullable, columns, Some(valid), pairs.len());
        Ok(Arc::new(side.map_err(from_arrow)?))
    };
    let (before, after) = (side(|pair| pair.before)?, side(|pair| pair.after)?);
    let field = |name, column: &ArrayRef| Field::new(name, column.data_type().clone(), true);
    let schema = Arc::new(Schema::new(vec![field("before", &before), field("after", &after)]));
    let row_indices = pairs.iter().filter_map(|pair| pair.after.or(pair.before)).collect();
    Ok((batch_of(schema, vec![before, after], pairs.len())?, row_indices))
}

/// A change, as indexes of its rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Pair {
    pub before: Option<u32>,
    pub after: Option<u32>,
}

/// Pairs each added row that `may_replace` another with the retraction before it, if both have the same `key`.
pub(crate) fn pairs(
    rows: &Batch,
    weights: Option<&ArrayRef>,
    key: &[usize],
    may_replace: &dyn Fn(usize) -> bool,
) -> Result<Vec<Pair>> {
    let Some(weights) = weights else {
        return Ok((0..rows.num_rows() as u32).map(|row| Pair { before: None, after: Some(row) }).collect());
    };
    let weights = weights.as_primitive_opt::<Int64Type>().ok_or_else(|| Error::internal("a weight is a number"))?;
    let keys = match key.is_empty() {
        true => None,
        false => {
            let fields = key.iter().map(|column| SortField::new(rows.column(*column).data_type().clone())).collect();
            let columns: Vec<ArrayRef> = key.iter().map(|column| Arc::clone(rows.column(*column))).collect();
            let converter = RowConverter::new(fields).map_err(from_arrow)?;
            Some(converter.convert_columns(&columns).map_err(from_arrow)?)
        }
    };
    let mut pairs: Vec<Pair> = Vec::with_capacity(rows.num_rows());
    for row in 0..rows.num_rows() {
        let weight = weights.value(row);
        let at = Some(row as u32);
        let replaces = weight == 1
            && row > 0
            && weights.value(row - 1) == -1
            && may_replace(row)
            && keys.as_ref().is_none_or(|keys| keys.row(row - 1) == keys.row(row));
        match pairs.last_mut() {
            Some(last) if replaces => last.after = at,
            _ => {
                let (before, after) = if weight < 0 { (at, None) } else { (None, at) };
                let times = usize::try_from(weight.unsigned_abs()).unwrap_or(usize::MAX);
                pairs.extend(std::iter::repeat_n(Pair { before, after }, times));
            }
        }
    }
    Ok(pairs)
}

/// The columns of the rows in a Debezium change event, if `fields` are those of one.
pub(crate) fn changed_rows(fields: &Fields) -> Option<&Fields> {
    fields.find("op")?;
    ["before", "after"].into_iter().find_map(|side| match fields.find(side)?.1.data_type() {
        DataType::Struct(row) => Some(row),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::StringArray;

    fn rows(all: &[(&str, i64, i64)]) -> Batch {
        let names: ArrayRef = Arc::new(all.iter().map(|row| Some(row.0)).collect::<StringArray>());
        let numbers: ArrayRef = Arc::new(all.iter().map(|row| row.1).collect::<Int64Array>());
        let weights: ArrayRef = Arc::new(all.iter().map(|row| row.2).collect::<Int64Array>());
        let field = |name, kind| Field::new(name, kind, false);
        let schema = Schema::new(vec![
            field("name", DataType::Utf8),
            field("n", DataType::Int64),
            field("__weight", DataType::Int64),
        ]);
        Batch::try_new(Arc::new(schema), vec![names, numbers, weights]).unwrap()
    }

    /// Checks the changes that `all` become with `key`, each as the indexes of its rows.
    fn check(all: &[(&str, i64, i64)], key: &[usize], expected: &[(Option<u32>, Option<u32>)]) {
        let rows = rows(all);
        let found = pairs(&rows, rows.columns().get(2), key, &|_| !key.is_empty()).unwrap();
        assert_eq!(found.iter().map(|pair| (pair.before, pair.after)).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn retraction_and_insert_of_a_key_form_an_update() {
        let all = [("a", 1, -1), ("a", 2, 1), ("b", 3, -1), ("c", 4, 1)];
        check(&all, &[0], &[(Some(0), Some(1)), (Some(2), None), (None, Some(3))]);
        check(&all, &[], &[(Some(0), None), (None, Some(1)), (Some(2), None), (None, Some(3))]);
        check(&[("a", 1, 2), ("a", 2, 1)], &[0], &[(None, Some(0)), (None, Some(0)), (None, Some(1))]);
    }

    #[test]
    fn changes_round_trip() {
        let all = rows(&[("a", 1, -1), ("a", 2, 1), ("b", 3, -1), ("c", 4, 1), ("c", 5, 1)]);
        let fields = all.schema().fields()[..2].iter().cloned().collect::<Fields>();
        let (changes, row_indices) = from_weighted_rows(&all, &fields, &[0]).unwrap();
        assert_eq!(changes.num_rows(), 4);
        assert_eq!(row_indices.values(), &[1, 2, 3, 4]);
        let (again, origins) = to_weighted_rows(&changes, &all.schema()).unwrap();
        assert_eq!(again, all);
        assert_eq!(origins, [0, 0, 1, 2, 3]);
    }

    #[test]
    fn rows_without_weights_are_added() {
        let all = rows(&[("a", 1, 1), ("b", 2, 1)]).project(&[0, 1]).unwrap();
        let fields = all.schema().fields().clone();
        let (changes, _) = from_weighted_rows(&all, &fields, &[0]).unwrap();
        assert_eq!(changes.column(0).null_count(), 2);
        assert_eq!(changes.column(1).null_count(), 0);
    }
}
