//! The index of an interval join: for each key and input, its rows in the order of their event times.
//!
//! Streams are often joined by an ID, so that most keys have one row. Such a key takes four bytes for each input, and no allocation.

use crate::rows::key_table::KeyTable;
use arrow::array::ArrayRef;
use arrow::datatypes::Schema;
use highwater_core::error::Result;
use highwater_core::time::Micros;

/// The key number of a row that matches nothing because its key has a NULL.
pub(super) const NULL_KEY: u32 = u32::MAX;

/// The event time and the number of a row.
pub(super) type TimedRow = (Micros, u32);

/// A slot is 0 without rows, the number of its only row plus 1, or this bit and the index of a list.
const LIST: u32 = 1 << 31;

/// Row numbers by key and input. Nothing is removed: the join builds a new index when it drops expired rows.
pub(super) struct Index {
    slots: KeyTable<[u32; 2]>,
    /// For each input, sorted lists of rows.
    lists: [Vec<Vec<TimedRow>>; 2],
    listed_rows: usize,
}

impl Index {
    pub fn new(input: &Schema, keys: &[usize]) -> Result<Self> {
        Ok(Index { slots: KeyTable::new(input, keys)?, lists: Default::default(), listed_rows: 0 })
    }

    /// As [`KeyTable::numbers`].
    pub fn numbers(&mut self, keys: &[ArrayRef], rows: usize) -> Result<Vec<usize>> {
        self.slots.numbers(keys, rows)
    }

    /// Adds the last rows of input `side`, which have these `keys`. `times` has the event times of all its rows.
    pub fn insert(&mut self, side: usize, keys: &[u32], times: &[Micros]) {
        let lists = &mut self.lists[side];
        let timed = |row: u32| (times[row as usize], row);
        // for each row that is out of order: its list, its time and its place
        let mut disorder = Vec::new();
        for (row, &key) in ((times.len() - keys.len()) as u32..).zip(keys) {
            let Some(slots) = self.slots.values.get_mut(key as usize) else { continue };
            let slot = &mut slots[side];
            if *slot == 0 && row + 1 < LIST {
                *slot = row + 1;
                continue;
            }
            if *slot < LIST {
                let mut list = Vec::with_capacity(2);
                list.extend(slot.checked_sub(1).map(timed));
                self.listed_rows += list.len();
                *slot = LIST | lists.len() as u32;
                lists.push(list);
            }
            let list = &mut lists[(*slot - LIST) as usize];
            if list.last().is_some_and(|last| timed(row) < *last) {
                disorder.push((*slot - LIST, times[row as usize], list.len() as u32));
            }
            list.push(timed(row));
            self.listed_rows += 1;
        }
        disorder.sort_unstable();
        for of_list in disorder.chunk_by(|a, b| a.0 == b.0) {
            let (list, earliest, _) = of_list[0];
            let list = &mut lists[list as usize];
            let sorted = of_list.iter().map(|(.., place)| *place as usize).min().unwrap_or_default();
            let start = list[..sorted].partition_point(|(time, _)| *time <= earliest);
            list[start..].sort();
        }
    }

    /// True if input `side` has rows of `key`.
    #[inline]
    pub fn has_rows(&self, key: u32, side: usize) -> bool {
        self.slots.values.get(key as usize).is_some_and(|slots| slots[side] != 0)
    }

    /// The rows of `key` in input `side`, whose event times are `times`. A single row is returned in `buffer`.
    #[inline]
    pub fn rows<'a>(&'a self, key: u32, side: usize, times: &[Micros], buffer: &'a mut TimedRow) -> &'a [TimedRow] {
        match self.slots.values[key as usize][side] {
            0 => &[],
            slot @ LIST.. => &self.lists[side][(slot - LIST) as usize],
            slot => {
                *buffer = (times[slot as usize - 1], slot - 1);
                std::slice::from_ref(buffer)
            }
        }
    }

    /// Memory in use, in bytes.
    pub fn bytes(&self) -> usize {
        let lists: usize = self.lists.iter().map(|lists| size_of_val(lists.as_slice())).sum();
        self.slots.bytes() + lists + self.listed_rows * size_of::<TimedRow>()
    }
}
