//! The distinct keys of a join's complete input.
//!
//! Most keys are integers from a narrow range, and most probing rows of a selective join have no partner. A bitmap over that range rejects
//! them without hashing or branching, and the rank of a bit is the number of its key. Other keys are in a hash table.

use crate::rows::key_table::columns_of;
use arrow::array::{Array, ArrayRef, UInt32Array};
use arrow::compute::take_arrays;
use arrow::datatypes::Schema;
use highwater_core::batch::keys::nulls_in;
use highwater_core::batch::{Batch, from_arrow};
use highwater_core::error::Result;
use highwater_plan::expr::Groups;
use highwater_plan::ranges::{ValueRange, integers_of};
use std::sync::Arc;

/// With so many bits for each row, a bitmap is no larger than a hash table.
const BITS_PER_ROW: u64 = 64;

/// A bitmap of up to [`CACHED_BITS`], which stays in the processor's cache, may have so many bits for each row.
const CACHED_BITS_PER_ROW: u64 = 1 << 13;
const CACHED_BITS: u64 = 1 << 23;

/// Numbers distinct keys from 0. A key with a NULL matches no row.
pub(super) enum KeyIndex {
    Bitmap(Bitmap),
    Hashed {
        groups: Box<Groups>,
        /// One column of a compound key with its values, which are tested first.
        filter: Option<(usize, Bitmap)>,
    },
}

/// The rows of a batch whose keys are in an index, in ascending order, and the numbers of these keys.
pub(super) struct Matches {
    pub rows: Vec<u32>,
    pub keys: Vec<usize>,
}

impl Matches {
    /// Leaves out the rows that have a NULL in their key `columns`, or whose number in `keys` is that of an unknown key.
    fn of_numbers(columns: &[ArrayRef], mut keys: Vec<usize>) -> Self {
        if let Some(nulls) = nulls_in(columns) {
            (!nulls.inner()).set_indices().for_each(|row| keys[row] = usize::MAX);
        }
        let rows = rows_where(&keys, |key| key != usize::MAX);
        if rows.len() < keys.len() {
            keys = rows.iter().map(|row| keys[*row as usize]).collect();
        }
        Matches { rows, keys }
    }
}

impl KeyIndex {
    /// Indexes the columns `keys` of `batches`. The matches of each batch are added to `own`, if it is given.
    pub fn new(batches: &[Batch], schema: &Schema, keys: &[usize], mut own: Option<&mut Vec<Matches>>) -> Result<Self> {
        let bitmaps = keys.iter().enumerate().filter_map(|(part, key)| Some((part, Bitmap::new(batches, *key)?)));
        let filter = match bitmaps.max_by_key(|(_, bitmap)| bitmap.sparseness()) {
            Some((_, bitmap)) if keys.len() == 1 => {
                if let Some(own) = own {
                    own.extend(batches.iter().map(|batch| bitmap.find(batch.column(keys[0]))));
                }
                return Ok(KeyIndex::Bitmap(bitmap));
            }
            sparsest => sparsest.filter(|(_, bitmap)| bitmap.sparseness() >= 4),
        };
        let mut groups = Box::new(Groups::new(Arc::new(schema.project(keys).map_err(from_arrow)?))?);
        for batch in batches {
            let columns = columns_of(batch, keys);
            let mut numbers = Vec::new();
            groups.intern(&columns, batch.num_rows(), &mut numbers)?;
            if let Some(own) = &mut own {
                own.push(Matches::of_numbers(&columns, numbers));
            }
        }
        Ok(KeyIndex::Hashed { groups, filter })
    }

    /// Looks up the columns `keys` of `rows`.
    pub fn find(&mut self, rows: &Batch, keys: &[usize]) -> Result<Matches> {
        let columns = columns_of(rows, keys);
        match self {
            KeyIndex::Bitmap(bitmap) => Ok(bitmap.find(&columns[0])),
            KeyIndex::Hashed { groups, filter: None } => find_hashed(groups, &columns, rows.num_rows()),
            KeyIndex::Hashed { groups, filter: Some((part, bitmap)) } => {
                let candidates = UInt32Array::from(bitmap.find(&columns[*part]).rows);
                let columns = take_arrays(&columns, &candidates, None).map_err(from_arrow)?;
                let mut matches = find_hashed(groups, &columns, candidates.len())?;
                matches.rows.iter_mut().for_each(|row| *row = candidates.value(*row as usize));
                Ok(matches)
            }
        }
    }

    /// The number of keys.
    pub fn count(&self) -> usize {
        match self {
            KeyIndex::Bitmap(bitmap) => bitmap.count,
            KeyIndex::Hashed { groups, .. } => groups.len(),
        }
    }

    /// Memory in use, in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            KeyIndex::Bitmap(bitmap) => bitmap.bytes(),
            KeyIndex::Hashed { groups, filter } => {
                groups.bytes() + filter.as_ref().map_or(0, |(_, bitmap)| bitmap.bytes())
            }
        }
    }
}

fn find_hashed(groups: &mut Groups, columns: &[ArrayRef], rows: usize) -> Result<Matches> {
    let mut numbers = Vec::new();
    groups.find(columns, rows, &mut numbers)?;
    Ok(Matches::of_numbers(columns, numbers))
}

/// The indexes of the `values` that pass `test`. The loop does not branch on the outcome.
pub(super) fn rows_where<T: Copy>(values: &[T], test: impl Fn(T) -> bool) -> Vec<u32> {
    let mut rows = vec![0; values.len()];
    let mut count = 0;
    for (row, value) in values.iter().enumerate() {
        rows[count] = row as u32;
        count += usize::from(test(*value));
    }
    rows.truncate(count);
    rows
}

/// A set of integers.
pub(super) struct Bitmap {
    min: i64,
    /// The number of bits in the range. The bit after them is never set, and stands for all values outside of it.
    width: u64,
    words: Vec<u64>,
    /// For each word, the number of set bits before it.
    ranks: Vec<u32>,
    count: usize,
}

impl Bitmap {
    /// The values in `column` of `batches`. None if they are not integers, or too far apart.
    fn new(batches: &[Batch], column: usize) -> Option<Self> {
        let range = batches.iter().map(|batch| ValueRange::of(batch.column(column))).reduce(ValueRange::cover)?;
        let rows = batches.iter().map(Batch::num_rows).sum::<usize>() as u64;
        let limit = (rows * BITS_PER_ROW).max(CACHED_BITS.min(rows * CACHED_BITS_PER_ROW)).min(u32::MAX.into());
        let width = range.max.abs_diff(range.min).checked_add(1).filter(|width| *width <= limit)?;
        let mut words = vec![0_u64; width as usize / 64 + 1];
        for batch in batches {
            for value in integers_of(batch.column(column))?.iter().flatten() {
                let bit = (value - range.min) as usize;
                words[bit / 64] |= 1 << (bit % 64);
            }
        }
        let mut ranks = Vec::with_capacity(words.len());
        let mut count = 0;
        for word in &words {
            ranks.push(count);
            count += word.count_ones();
        }
        Some(Bitmap { min: range.min, width, words, ranks, count: count as usize })
    }

    /// The number of bits for each value.
    fn sparseness(&self) -> u64 {
        self.width / self.count as u64
    }

    fn find(&self, column: &ArrayRef) -> Matches {
        let column = integers_of(column).expect("the keys of both inputs have the same types");
        let values: &[i64] = column.values();
        let words = self.words.as_slice();
        let Bitmap { min, width, .. } = *self;
        let bit_of = |value: i64| (value.wrapping_sub(min) as u64).min(width) as usize;
        let mut rows = rows_where(values, |value| (words[bit_of(value) / 64] >> (bit_of(value) % 64)) & 1 == 1);
        if let Some(nulls) = column.nulls() {
            rows.retain(|row| nulls.is_valid(*row as usize));
        }
        let bits = rows.iter().map(|row| bit_of(values[*row as usize]));
        let rank =
            |bit: usize| (self.ranks[bit / 64] + (words[bit / 64] & !(u64::MAX << (bit % 64))).count_ones()) as usize;
        let keys = if self.count as u64 == width { bits.collect() } else { bits.map(rank).collect() };
        Matches { rows, keys }
    }

    fn bytes(&self) -> usize {
        size_of_val(self.words.as_slice()) + size_of_val(self.ranks.as_slice())
    }
}
