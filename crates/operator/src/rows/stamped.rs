//! Finds the stored row of a retraction that comes with a [stamp](highwater_plan::Stamps) of its own.
//!
//! A join passes a retraction on with the stamp of its row, and so loses its order within the epoch. That matters to a later step that has
//! forgotten the row: (-old, +new) restores it, (+new, -old) does not. The latter retraction is *trailing*, and is marked by a negated position.

use super::{Bytes, FastMap};
use crate::rows::change_order::ChangeOrder;
use arrow::array::{AsArray, Decimal128Array, Int64Array};
use arrow::compute::concat_batches;
use arrow::datatypes::{Decimal128Type, Schema, SchemaRef};
use highwater_core::batch::changes::{consolidated, weights, with_unit_weights};
use highwater_core::batch::coder::Coder;
use highwater_core::batch::{Batch, batch_of, from_arrow, with_types};
use highwater_core::error::Result;
use highwater_core::time::Epoch;
use highwater_plan::Position;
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
}

impl StampedCoder {
    /// A coder for the columns of `schema`: the `keys`, the other values, and the `stamps`, whose last one gives the arrival order.
    pub fn new(schema: &Schema, keys: &[usize], stamps: &[usize]) -> Result<Self> {
        let is_position = |column: &usize| Position::is_type(schema.field(*column).data_type());
        let others = (0..schema.fields().len()).filter(|column| !keys.contains(column) && !stamps.contains(column));
        let values: Vec<usize> = keys.iter().copied().chain(others).collect();
        Ok(StampedCoder {
            rows: Coder::new(schema, values.iter().chain(stamps.iter().rev()).copied().collect())?,
            values: (!stamps.is_empty()).then(|| Coder::new(schema, values)).transpose()?,
            positions: stamps.iter().copied().filter(is_position).collect(),
        })
    }

    /// Gives each retraction in the [arranged](ChangeOrder::arrange) `parts` of `epoch` the stamp of its row: its own if that is stored, or
    /// else that of the oldest row with its values. `stored_from` gives the stored rows from an encoded one on, in order and with their copies.
    /// The trailing retractions become a third part.
    pub fn match_retractions<'a, Rows: Iterator<Item = (&'a [u8], i64)>>(
        &self,
        epoch: Epoch,
        parts: Vec<Batch>,
        stored_from: impl Fn(&[u8]) -> Rows,
    ) -> Result<Vec<Batch>> {
        let (Some(values), Some(schema)) = (&self.values, parts.first().map(Batch::schema)) else {
            return Ok(parts);
        };
        let batch = with_unit_weights(concat_batches(&schema, &parts).map_err(from_arrow)?)?;
        let marks = Vec::from_iter((0..batch.num_rows()).map(|row| self.is_marked(&batch, row)));
        let batch = self.toggle_marks(&batch, &marks)?;
        let (rows, values) = (self.rows.encode(&batch)?, values.encode(&batch)?);
        let mut changes = Vec::from_iter(weights(&batch).iter().enumerate().map(|(index, &weight)| Change {
            values: values.row(index),
            row: rows.row(index),
            arrival: self.arrival(&batch, index, epoch),
            weight,
            is_trailing: marks[index],
        }));
        changes.sort_by_key(|change| change.values);
        for equal in changes.chunk_by_mut(|one, other| one.values == other.values) {
            match_equal_rows(equal, &stored_from);
        }
        let others = self.batch(changes.iter().filter(|change| !change.is_trailing), &schema)?;
        let trailing = self.batch(changes.iter().filter(|change| change.is_trailing), &schema)?;
        let mut parts = ChangeOrder::RetractionsFirst.arrange(&[others], &schema)?;
        parts.push(consolidated(&[trailing], &schema)?);
        Ok(parts)
    }

    fn batch<'a>(&self, changes: impl Iterator<Item = &'a Change<'a>>, schema: &SchemaRef) -> Result<Batch> {
        let (rows, weights): (Vec<&[u8]>, Vec<i64>) = changes.map(|change| (change.row, change.weight)).unzip();
        let mut columns = self.rows.decode_in_schema_order(rows.iter().copied())?;
        columns.push(Arc::new(Int64Array::from(weights)));
        batch_of(Arc::clone(schema), with_types(&columns, schema)?, rows.len())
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

    /// The positions in the stamp of `row`, without the NULLs of outer joins and unions.
    fn positions_at(&self, changes: &Batch, row: usize) -> impl Iterator<Item = Position> {
        let columns = self.positions.iter().map(|column| changes.column(*column));
        columns.filter(move |column| column.is_valid(row)).map(move |column| Position::at(column, row))
    }

    /// The place of change `row` within `epoch`. A joined pair is added with the later of its rows, and retracted with the earlier one.
    fn arrival(&self, changes: &Batch, row: usize, epoch: Epoch) -> Position {
        let (positions, start) = (self.positions_at(changes, row), Position::new(epoch, 0, 0));
        let position = if weights(changes)[row] > 0 { positions.max() } else { positions.min() };
        position.map_or(start, |position| position.max(start))
    }

    fn is_marked(&self, changes: &Batch, row: usize) -> bool {
        weights(changes)[row] < 0 && self.positions_at(changes, row).any(|position| position < Position::UNKNOWN)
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

/// The addition or retraction of one encoded row.
struct Change<'a> {
    /// The prefix of `row` before its stamp.
    values: &'a [u8],
    row: &'a [u8],
    arrival: Position,
    /// Zero once it has cancelled out with another change.
    weight: i64,
    is_trailing: bool,
}

/// Pairs each retraction among `changes`, which have equal values, with a stored row or else with an earlier addition.
fn match_equal_rows<'a, 'stored: 'a, Rows: Iterator<Item = (&'stored [u8], i64)>>(
    changes: &mut [Change<'a>],
    stored_from: impl Fn(&[u8]) -> Rows,
) {
    let values = changes[0].values;
    let copies_of = |row: &[u8]| stored_from(row).next().filter(|stored| stored.0 == row).map_or(0, |stored| stored.1);
    let mut taken = FastMap::<&[u8], i64>::default();
    let (exact, mut open): (Vec<_>, Vec<_>) = changes.iter_mut().partition(|change| {
        change.weight < 0
            && *taken.entry(change.row).and_modify(|count| *count += 1).or_insert(1) <= copies_of(change.row)
    });
    // only the number of marks counts, so they go to the retractions that may need an addition
    let unmarked = open.iter_mut().filter(|change| change.weight < 0 && !change.is_trailing);
    for (from, to) in exact.into_iter().filter(|change| change.is_trailing).rev().zip(unmarked) {
        (from.is_trailing, to.is_trailing) = (false, true);
    }
    // the halves of an update share a stamp
    open.sort_by_key(|change| (change.is_trailing, change.arrival, change.weight, change.row));
    let mut balance = Balance::default();
    open.iter().for_each(|change| balance.add(change.weight));
    let mut stored = stored_from(values)
        .take_while(|(row, _)| row.starts_with(values))
        .flat_map(|(row, copies)| (taken.get(row).copied().unwrap_or(0)..copies).map(move |_| row));
    let mut added = VecDeque::new();
    for change in open {
        if change.weight > 0 {
            added.push_back(change);
        } else if let Some(oldest) = stored.next() {
            change.row = oldest;
            change.is_trailing |= !balance.take_leading();
        } else if let Some(oldest) = added.pop_front() {
            (oldest.weight, change.weight) = (0, 0);
        }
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
