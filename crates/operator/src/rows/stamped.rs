//! Finds the stored row of a retraction that comes with a [stamp](highwater_plan::Stamps) of its own.
//!
//! A join passes a retraction on with the stamp of its row, and so loses its order within the epoch. That matters to a later step that has
//! forgotten the row: (-old, +new) restores it, (+new, -old) does not. The latter retraction is *trailing*, and is marked by a negated position.

use super::{Bytes, FastMap};
use crate::forgetting::ChangeOrder;
use arrow::array::{AsArray, Decimal128Array, Int64Array};
use arrow::compute::concat_batches;
use arrow::datatypes::{Decimal128Type, Schema};
use highwater_core::batch::changes::{consolidated, weights, with_unit_weights};
use highwater_core::batch::coder::Coder;
use highwater_core::batch::{Batch, batch_of, from_arrow, take_rows, with_types};
use highwater_core::error::Result;
use highwater_plan::{Position, UnmatchedStamps};
use std::collections::VecDeque;
use std::ops::Neg;
use std::sync::Arc;

/// Encodes rows with their stamps last, so that rows with equal values sort together, oldest first.
pub struct StampedCoder {
    /// Encodes all columns.
    pub rows: Coder,
    /// Encodes the prefix of a row before its stamp. None if rows have no stamps.
    pub values: Option<Coder>,
    /// The columns of a stamp that are positions.
    positions: Vec<usize>,
    are_of_source: bool,
}

impl StampedCoder {
    /// A coder for the columns of `schema`: the `keys`, the other values, and the `stamps`, whose last one gives the arrival order.
    pub fn new(schema: &Schema, keys: &[usize], stamps: &UnmatchedStamps) -> Result<Self> {
        let (are_of_source, stamps) = (stamps.are_of_source, &stamps.columns);
        let is_position = |column: &usize| schema.field(*column).data_type() == Position::field().data_type();
        let others = (0..schema.fields().len()).filter(|column| !keys.contains(column) && !stamps.contains(column));
        let values: Vec<usize> = keys.iter().copied().chain(others).collect();
        Ok(StampedCoder {
            rows: Coder::new(schema, values.iter().chain(stamps.iter().rev()).copied().collect())?,
            values: (!stamps.is_empty()).then(|| Coder::new(schema, values)).transpose()?,
            positions: stamps.iter().copied().filter(is_position).collect(),
            are_of_source,
        })
    }

    /// Gives each retraction in the [arranged](ChangeOrder::arrange) `parts` of an epoch the stamp of its row: its own if that is stored, or
    /// else that of the oldest row with its values. `stored_from` gives the stored rows from an encoded one on, in order and with their copies.
    /// The trailing retractions become a third part.
    pub fn match_retractions<'a, Rows: Iterator<Item = (&'a [u8], i64)>>(
        &self,
        parts: Vec<Batch>,
        stored_from: impl Fn(&[u8]) -> Rows,
    ) -> Result<Vec<Batch>> {
        let (Some(values), Some(schema)) = (&self.values, parts.first().map(Batch::schema)) else {
            return Ok(parts);
        };
        let changes = with_unit_weights(concat_batches(&schema, &parts).map_err(from_arrow)?)?;
        let mut is_trailing = Vec::from_iter((0..changes.num_rows()).map(|row| self.is_marked(&changes, row)));
        let changes = self.toggle_marks(&changes, &is_trailing)?;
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
        let (mut open, exact): (Vec<usize>, _) =
            (0..rows.len()).partition(|index| weights[*index] > 0 || !take_stored(rows[*index]));
        // among equal rows only the number of marks counts, so they go to the retractions that may need an addition
        let mut spare_marks = FastMap::<&[u8], Vec<usize>>::default();
        for index in exact.into_iter().filter(|index| is_trailing[*index]) {
            spare_marks.entry(values.row(index)).or_default().push(index);
        }
        for &index in open.iter().filter(|index| weights[**index] < 0) {
            if !is_trailing[index]
                && let Some(marked) = spare_marks.get_mut(values.row(index)).and_then(Vec::pop)
            {
                is_trailing.swap(index, marked);
            }
        }
        // the halves of an update share a stamp; behind a join all retractions but the trailing ones come first
        open.sort_by_key(|&index| {
            let stamped = (self.are_of_source || weights[index] > 0).then_some(rows[index]);
            (values.row(index), is_trailing[index], stamped, weights[index])
        });
        let untaken = |(row, copies): (&'a [u8], i64)| (taken.get(row).copied().unwrap_or(0)..copies).map(move |_| row);
        for equal in open.chunk_by(|one, other| values.row(*one) == values.row(*other)) {
            let (prefix, mut added) = (values.row(equal[0]), VecDeque::new());
            let mut stored = stored_from(prefix).take_while(|(row, _)| row.starts_with(prefix)).flat_map(untaken);
            let mut balance = Balance::default();
            equal.iter().for_each(|index| balance.add(weights[*index]));
            for &index in equal {
                if weights[index] > 0 {
                    added.push_back(index);
                } else if let Some(oldest) = stored.next() {
                    rows[index] = oldest;
                    is_trailing[index] |= !balance.take_leading();
                } else if let Some(oldest) = added.pop_front() {
                    (weights[oldest], weights[index]) = (0, 0);
                }
            }
        }
        let mut columns = self.rows.decode_in_schema_order(rows)?;
        columns.push(Arc::new(Int64Array::from(weights)));
        let matched = batch_of(Arc::clone(&schema), with_types(&columns, &schema)?, changes.num_rows())?;
        let (trailing, others): (Vec<u32>, _) =
            (0..matched.num_rows() as u32).partition(|row| is_trailing[*row as usize]);
        let mut parts = ChangeOrder::RetractionsFirst.arrange(&[take_rows(&matched, others)?], &schema)?;
        parts.push(consolidated(&[take_rows(&matched, trailing)?], &schema)?);
        Ok(parts)
    }

    /// Marks the trailing retractions in `parts`, which are what remains of the ordered `changes` of an epoch, with unit weights.
    pub fn mark_trailing(&self, parts: Vec<Batch>, changes: &[Batch]) -> Result<Vec<Batch>> {
        let Some(coder) = &self.values else { return Ok(parts) };
        let mut balances = FastMap::<Bytes, Balance>::default();
        for changes in changes {
            let values = coder.encode(changes)?;
            for (row, weight) in weights(changes).iter().enumerate() {
                balances.entry(values.row(row).into()).or_default().add(*weight);
            }
        }
        let marked = |part: &Batch| {
            let values = coder.encode(part)?;
            let is_trailing = |(row, weight): (usize, &i64)| {
                *weight < 0 && !balances.get_mut(values.row(row)).is_some_and(Balance::take_leading)
            };
            self.toggle_marks(part, &Vec::from_iter(weights(part).iter().enumerate().map(is_trailing)))
        };
        parts.iter().map(marked).collect()
    }

    fn is_marked(&self, changes: &Batch, row: usize) -> bool {
        let mut columns =
            self.positions.iter().map(|column| changes.column(*column)).filter(|column| column.is_valid(row));
        weights(changes)[row] < 0 && columns.any(|column| column.as_primitive::<Decimal128Type>().value(row) < 0)
    }

    /// Negates the positions of the `chosen` rows.
    fn toggle_marks(&self, changes: &Batch, chosen: &[bool]) -> Result<Batch> {
        let mut columns = changes.columns().to_vec();
        for &column in &self.positions {
            let positions = columns[column].as_primitive::<Decimal128Type>().iter().zip(chosen);
            let toggled: Decimal128Array = positions
                .map(|(position, is_chosen)| if *is_chosen { position.map(Neg::neg) } else { position })
                .collect();
            columns[column] = Arc::new(toggled.with_data_type(columns[column].data_type().clone()));
        }
        batch_of(changes.schema(), columns, changes.num_rows())
    }
}

/// Counts the ordered changes of rows with equal values in one epoch.
#[derive(Default)]
struct Balance {
    sum: i64,
    /// The number of retractions that no earlier addition offsets. All others are trailing.
    leading: i64,
}

impl Balance {
    fn add(&mut self, weight: i64) {
        self.sum += weight;
        self.leading = self.leading.max(-self.sum);
    }

    /// Uses up a leading retraction. False if none is left.
    fn take_leading(&mut self) -> bool {
        self.leading -= 1;
        self.leading >= 0
    }
}
