//! Fills in the [stable positions](StablePosition) of an epoch's upserts.

use crate::rows::FastMap;
use arrow::array::{AsArray, Decimal128Array};
use arrow::compute::concat_batches;
use arrow::datatypes::Decimal128Type;
use arrow::row::{RowConverter, SortField};
use highwater_core::batch::changes::{added, weights};
use highwater_core::batch::coder::Coder;
use highwater_core::batch::{Batch, batch_of, from_arrow};
use highwater_core::error::Result;
use highwater_plan::{Position, StablePosition};
use std::sync::Arc;

/// `upserts`, which are in order, with their `stable` positions. `kept` has the rows that their keys had before.
pub(super) fn fill(upserts: &Batch, kept: Option<Batch>, key: &[usize], stable: &[StablePosition]) -> Result<Batch> {
    let schema = upserts.schema();
    let kept = kept.map(|rows| added(&rows, &schema)).transpose()?;
    let rows = concat_batches(&schema, kept.iter().chain([upserts])).map_err(from_arrow)?;
    let first = rows.num_rows() - upserts.num_rows();
    let last_update = rows.column(schema.index_of(Position::field().name()).map_err(from_arrow)?);
    let own = last_update.as_primitive::<Decimal128Type>().values();
    let updated = updated_rows(&rows, key, own)?;
    let mut columns = upserts.columns().to_vec();
    for StablePosition { column, determinants } in stable {
        let values = determinants.iter().map(|value| value.evaluate(&rows)).collect::<Result<Vec<_>>>()?;
        let fields = values.iter().map(|value| SortField::new(value.data_type().clone())).collect();
        let encoded =
            RowConverter::new(fields).and_then(|converter| converter.convert_columns(&values)).map_err(from_arrow)?;
        // a row that was stored without a stable position counts from its last update
        let stored = rows.column(*column).as_primitive::<Decimal128Type>().iter().take(first).enumerate();
        let of_update = |row: usize| (Position::at(last_update, row) != Position::UNKNOWN).then_some(own[row]);
        let mut positions = Vec::from_iter(stored.map(|(row, stable)| stable.or_else(|| of_update(row))));
        for row in first..rows.num_rows() {
            let unchanged = updated[row].filter(|old| values.is_empty() || encoded.row(*old) == encoded.row(row));
            positions.push(unchanged.and_then(|old| positions[old]).or(Some(own[row])));
        }
        let positions = Decimal128Array::from(positions.split_off(first));
        columns[*column] = Arc::new(positions.with_data_type(Position::field().data_type().clone()));
    }
    batch_of(schema, columns, upserts.num_rows())
}

/// For each of `rows` that is an update, the index of the row that it replaces.
fn updated_rows(rows: &Batch, key: &[usize], positions: &[i128]) -> Result<Vec<Option<usize>>> {
    let keys = Coder::new(rows.schema_ref(), key.to_vec())?.encode(rows)?;
    // the last row of each key, and the position of its retraction
    let mut last: FastMap<&[u8], (usize, Option<i128>)> = FastMap::default();
    let updated = |(row, weight): (usize, &i64)| {
        if *weight < 0 {
            last.get_mut(keys.row(row))?.1.get_or_insert(positions[row]);
            return None;
        }
        let (old, retracted) = last.insert(keys.row(row), (row, None))?;
        // both rows of an update have the position of their record
        retracted.is_none_or(|position| position == positions[row]).then_some(old)
    };
    Ok(weights(rows).iter().enumerate().map(updated).collect())
}
