//! Finds the stored row of a retraction that comes with a [stamp](highwater_plan::Stamps) of its own.

use super::FastMap;
use crate::forgetting::ChangeOrder;
use arrow::array::Int64Array;
use arrow::compute::concat_batches;
use arrow::datatypes::Schema;
use highwater_core::batch::changes::{weights, with_unit_weights};
use highwater_core::batch::coder::Coder;
use highwater_core::batch::{Batch, batch_of, from_arrow, with_types};
use highwater_core::error::Result;
use std::collections::VecDeque;
use std::sync::Arc;

/// Encodes rows with their stamps last, so that rows with equal values sort together, oldest first.
pub struct StampedCoder {
    /// Encodes all columns.
    pub rows: Coder,
    /// Encodes the prefix of a row before its stamp. None if rows have no stamps.
    pub values: Option<Coder>,
}

impl StampedCoder {
    /// A coder for the columns of `schema`: the `keys`, the other values, and the `stamps`, whose last one gives the arrival order.
    pub fn new(schema: &Schema, keys: &[usize], stamps: &[usize]) -> Result<Self> {
        let others = (0..schema.fields().len()).filter(|column| !keys.contains(column) && !stamps.contains(column));
        let values: Vec<usize> = keys.iter().copied().chain(others).collect();
        Ok(StampedCoder {
            rows: Coder::new(schema, values.iter().chain(stamps.iter().rev()).copied().collect())?,
            values: (!stamps.is_empty()).then(|| Coder::new(schema, values)).transpose()?,
        })
    }

    /// Gives each retraction in the [arranged](ChangeOrder::arrange) `parts` of an epoch the stamp of its row: its own if that is stored, or
    /// else that of the oldest row with its values. `stored_from` gives the stored rows from an encoded one on, in order and with their copies.
    pub fn match_retractions<'a, Rows: Iterator<Item = (&'a [u8], i64)>>(
        &self,
        parts: Vec<Batch>,
        stored_from: impl Fn(&[u8]) -> Rows,
    ) -> Result<Vec<Batch>> {
        let (Some(values), Some(schema)) = (&self.values, parts.first().map(Batch::schema)) else { return Ok(parts) };
        let changes = with_unit_weights(concat_batches(&schema, &parts).map_err(from_arrow)?)?;
        let (encoded, values, mut weights) =
            (self.rows.encode(&changes)?, values.encode(&changes)?, weights(&changes).to_vec());
        let mut rows: Vec<&[u8]> = (0..changes.num_rows()).map(|row| encoded.row(row)).collect();
        let mut taken = FastMap::<&[u8], i64>::default();
        let mut take_stored = |row: &[u8]| {
            let Some((stored, copies)) = stored_from(row).next().filter(|(stored, _)| *stored == row) else {
                return false;
            };
            let taken = taken.entry(stored).or_default();
            *taken += 1;
            *taken <= copies
        };
        let mut open =
            Vec::from_iter((0..rows.len()).filter(|index| weights[*index] > 0 || !take_stored(rows[*index])));
        // the halves of an update share a stamp
        open.sort_by_key(|index| (rows[*index], weights[*index]));
        let untaken = |(row, copies): (&'a [u8], i64)| (taken.get(row).copied().unwrap_or(0)..copies).map(move |_| row);
        for equal in open.chunk_by(|one, other| values.row(*one) == values.row(*other)) {
            let (prefix, mut added) = (values.row(equal[0]), VecDeque::new());
            let mut stored = stored_from(prefix).take_while(|(row, _)| row.starts_with(prefix)).flat_map(untaken);
            for &index in equal {
                if weights[index] > 0 {
                    added.push_back(index);
                } else if let Some(oldest) = stored.next() {
                    rows[index] = oldest;
                } else if let Some(oldest) = added.pop_front() {
                    (weights[oldest], weights[index]) = (0, 0);
                }
            }
        }
        let mut columns = self.rows.decode_in_schema_order(rows)?;
        columns.push(Arc::new(Int64Array::from(weights)));
        let matched = batch_of(Arc::clone(&schema), with_types(&columns, &schema)?, changes.num_rows())?;
        ChangeOrder::RetractionsFirst.arrange(&[matched], &schema)
    }
}
