//! Collects the output of operators that keep their rows encoded, and decodes it a batch at a time.

use arrow::array::{ArrayRef, Int64Array};
use arrow::datatypes::SchemaRef;
use highwater_core::batch::changes::{weights, with_unit_weights};
use highwater_core::batch::coder::Coder;
use highwater_core::batch::{Batch, batch_of, with_weight};
use highwater_core::error::Result;
use highwater_core::state::Table;
use std::ops::Range;
use std::sync::Arc;

/// Encoded rows with weights.
#[derive(Default)]
pub struct EncodedChanges {
    bytes: Vec<u8>,
    changes: Vec<Change>,
}

struct Change {
    row: Range<usize>,
    /// One more value of the row, which is not encoded: its number in a ranking.
    tag: u64,
    weight: i64,
}

/// The weight of each row of `rows`, which have `width` columns and perhaps a weight.
pub fn weights_of(rows: &Batch, width: usize) -> impl Iterator<Item = i64> {
    let given = if rows.num_columns() > width { weights(rows) } else { &[] };
    (0..rows.num_rows()).map(move |row| given.get(row).copied().unwrap_or(1))
}

impl EncodedChanges {
    /// The number of changes.
    pub fn len(&self) -> usize {
        self.changes.len()
    }

    /// Adds the row that is the concatenation of `parts`.
    pub fn push(&mut self, parts: &[&[u8]], tag: u64, weight: i64) {
        let start = self.bytes.len();
        parts.iter().for_each(|part| self.bytes.extend_from_slice(part));
        self.changes.push(Change { row: start..self.bytes.len(), tag, weight });
    }

    /// Consolidates the changes from number `start` on, and sorts them by tag and row.
    pub fn consolidate_from(&mut self, start: usize) {
        let value = |change: &Change| (change.tag, &self.bytes[change.row.clone()]);
        self.changes[start..].sort_by(|a, b| value(a).cmp(&value(b)));
        let mut kept = start;
        for next in start..self.changes.len() {
            if kept > start && value(&self.changes[kept - 1]) == value(&self.changes[next]) {
                self.changes[kept - 1].weight += self.changes[next].weight;
                kept -= usize::from(self.changes[kept - 1].weight == 0);
            } else {
                self.changes.swap(kept, next);
                kept += 1;
            }
        }
        self.changes.truncate(kept);
    }

    /// Puts the retractions from number `start` on before the insertions of their tags, so that a reader never sees an old row beside its
    /// new one.
    pub fn retract_first_from(&mut self, start: usize) {
        self.changes[start..].sort_by_key(|change| (change.tag, change.weight > 0));
    }

    /// As [`EncodedChanges::retract_first_from`], whatever their tags.
    pub fn retract_all_first_from(&mut self, start: usize) {
        self.changes[start..].sort_by_key(|change| change.weight > 0);
    }

    /// The row, the tag and the weight of each change.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], u64, i64)> {
        self.changes.iter().map(|change| (&self.bytes[change.row.clone()], change.tag, change.weight))
    }

    /// Memory in use, in bytes.
    pub fn memory(&self) -> usize {
        self.bytes.capacity() + self.changes.capacity() * size_of::<Change>()
    }

    /// The tag of each change.
    pub fn tags(&self) -> impl Iterator<Item = u64> {
        self.changes.iter().map(|change| change.tag)
    }

    /// Decodes the rows. Each of `places` is an index among the coder's columns.
    pub fn columns(&self, coder: &Coder, places: &[usize]) -> Result<Vec<ArrayRef>> {
        let decoded = coder.decode(self.changes.iter().map(|change| &self.bytes[change.row.clone()]))?;
        Ok(places.iter().map(|place| Arc::clone(&decoded[*place])).collect())
    }

    /// Takes the changes as a changelog with the values `columns`. `schema` includes the weight.
    pub fn finish(&mut self, columns: Vec<ArrayRef>, schema: &SchemaRef) -> Result<Batch> {
        let rows = self.with_weights(columns, schema)?;
        self.bytes.clear();
        self.changes.clear();
        with_unit_weights(rows)
    }

    /// The changes as table `name` of a snapshot. `coder` has all columns of `input`, in any order.
    pub fn table(&self, name: &str, coder: &Coder, input: &SchemaRef, keys: &[usize]) -> Result<Table> {
        let rows = self.with_weights(self.columns(coder, &coder.places())?, &with_weight(input))?;
        Ok(Table::new(name, rows, keys.to_vec()))
    }

    /// The changes as a batch with the values `columns` and weights of any size. `schema` includes the weight.
    pub fn with_weights(&self, mut columns: Vec<ArrayRef>, schema: &SchemaRef) -> Result<Batch> {
        columns.push(Arc::new(Int64Array::from_iter_values(self.changes.iter().map(|change| change.weight))));
        batch_of(Arc::clone(schema), columns, self.changes.len())
    }
}
