//! Collects a sink's records into chunks that are written together, and reduces a chunk to the last change of each key.

use crate::RefusedRecords;
use arrow::array::{Array, ArrayRef, AsArray};
use arrow::compute::concat_batches;
use arrow::datatypes::Int64Type;
use arrow::row::{Row, RowConverter, SortField};
use highwater_core::batch::{Batch, from_arrow, take_rows};
use highwater_core::error::{Error, Result};
use highwater_core::time::Epoch;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hash;
use std::sync::Arc;

/// Size at which a chunk is written.
const CHUNK_ROWS: usize = 16_384;
const CHUNK_BYTES: usize = 16 << 20;

/// Records that wait to be written together, each with its number among the records of its checkpoint.
#[derive(Default)]
pub struct Collected {
    batches: Vec<Batch>,
    numbers: Vec<u64>,
    bytes: usize,
}

impl Collected {
    /// Adds `records`, which are numbered from `first`, except those whose numbers are `left_out`.
    pub fn add(&mut self, mut records: Batch, first: u64, left_out: Option<&BTreeSet<u64>>) -> Result<()> {
        let numbers = first..first + records.num_rows() as u64;
        match left_out {
            None => self.numbers.extend(numbers),
            Some(left_out) => {
                let kept = numbers.filter(|number| !left_out.contains(number));
                records = take_rows(&records, kept.clone().map(|number| (number - first) as u32).collect())?;
                self.numbers.extend(kept);
            }
        }
        self.bytes += records.get_array_memory_size();
        self.batches.push(records);
        Ok(())
    }

    /// True if the chunk has reached its limit of rows or bytes.
    pub fn is_full(&self) -> bool {
        self.numbers.len() >= CHUNK_ROWS || self.bytes >= CHUNK_BYTES
    }

    /// The records as one batch, and their numbers; none if nothing was added.
    pub fn concat(self) -> Result<Option<(Batch, Vec<u64>)>> {
        let Some(first) = self.batches.first() else { return Ok(None) };
        Ok(Some((concat_batches(&first.schema(), &self.batches).map_err(from_arrow)?, self.numbers)))
    }
}

/// A record that the server refuses permanently.
pub struct Refused {
    /// The record's number in its checkpoint.
    pub number: u64,
    /// The server's reason.
    pub error: Error,
}

/// Tracks the records that the server refuses permanently.
#[derive(Default)]
pub struct Refusals {
    /// The records for which the last checkpoint failed.
    pub last: Option<RefusedRecords>,
    /// Records that are skipped, by checkpoint.
    pub left_out: BTreeMap<Epoch, BTreeSet<u64>>,
}

impl Refusals {
    /// Fails with the error of the first of the `refused` records, if there are any.
    pub fn check(&mut self, epoch: Epoch, refused: Vec<Refused>) -> Result<()> {
        let numbers: BTreeSet<u64> = refused.iter().map(|refused| refused.number).collect();
        let Some(first) = refused.into_iter().next() else { return Ok(()) };
        self.last = Some(RefusedRecords { epoch, numbers });
        Err(first.error)
    }

    /// Skips `records` from now on.
    pub fn leave_out(&mut self, records: &RefusedRecords) {
        self.left_out.entry(records.epoch).or_default().extend(&records.numbers);
    }
}

/// Writes `records`, which belong to no checkpoint, chunk by chunk. A refused record is an error.
pub fn write_all(records: &[Batch], mut write: impl FnMut(Collected, &mut Vec<Refused>) -> Result<()>) -> Result<()> {
    let mut collected = Collected::default();
    for (index, batch) in records.iter().enumerate() {
        collected.add(batch.clone(), 0, None)?;
        if collected.is_full() || index + 1 == records.len() {
            let mut refused = Vec::new();
            write(std::mem::take(&mut collected), &mut refused)?;
            if let Some(first) = refused.into_iter().next() {
                return Err(first.error);
            }
        }
    }
    Ok(())
}

/// Tells by its index whether a row is a deletion. `rows` have the table's `columns`, and a weight only if keys can be deleted.
pub fn deletions(rows: &Batch, columns: usize) -> impl Fn(usize) -> bool {
    let weights = rows.columns().get(columns).and_then(|weights| weights.as_primitive_opt::<Int64Type>());
    move |row| weights.is_some_and(|weights| weights.value(row) < 0)
}

/// Of `count` rows, the indexes of those that are the last of their `key`, in order.
pub fn last_of_each<K: Hash + Eq>(count: usize, key: impl Fn(usize) -> K) -> Vec<u32> {
    let mut seen = hashbrown::HashSet::with_capacity(count);
    let mut last: Vec<u32> = (0..count).rev().filter(|row| seen.insert(key(*row))).map(|row| row as u32).collect();
    last.reverse();
    last
}

/// The indexes of the rows that are the last of their key, sorted by key.
pub fn newest(rows: &Batch, key: &[usize]) -> Result<Vec<u32>> {
    let columns: Vec<ArrayRef> = key.iter().map(|column| Arc::clone(rows.column(*column))).collect();
    let fields = columns.iter().map(|column| SortField::new(column.data_type().clone())).collect();
    let keys =
        RowConverter::new(fields).and_then(|converter| converter.convert_columns(&columns)).map_err(from_arrow)?;
    // most keys differ in their first bytes, which compare much faster as a number, with the index in its last four
    let entry = |(index, key): (u32, Row)| {
        let (mut bytes, length) = ([0; 16], key.data().len().min(12));
        bytes[..length].copy_from_slice(&key.data()[..length]);
        u128::from_be_bytes(bytes) | u128::from(index)
    };
    let mut entries: Vec<u128> = (0..).zip(&keys).map(entry).collect();
    entries.sort_unstable();
    let (key_of, mut order) = (|entry: &u128| keys.row(*entry as u32 as usize), Vec::with_capacity(entries.len()));
    for alike in entries.chunk_by_mut(|one, other| one >> 32 == other >> 32) {
        // stable: the rows of a key keep their order
        alike.sort_by_key(key_of);
        order.extend(alike.chunk_by(|one, other| key_of(one) == key_of(other)).map(|same| same[same.len() - 1] as u32));
    }
    Ok(order)
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::{Int32Array, StringArray};

    #[test]
    fn keeps_the_last_row_per_key_in_key_order() {
        let numbers: ArrayRef = Arc::new(Int32Array::from(vec![3, -1, 3, 2, -1]));
        let texts: ArrayRef = Arc::new(StringArray::from(vec!["a", "a", "a", "b", "b"]));
        let rows = Batch::try_from_iter([("n", numbers), ("t", texts)]).unwrap();
        assert_eq!(newest(&rows, &[0]).unwrap(), [4, 3, 2]);
        assert_eq!(newest(&rows, &[1, 0]).unwrap(), [1, 2, 4, 3]);
    }
}
