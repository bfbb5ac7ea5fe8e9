//! Sorts rows by key and event time without comparing whole rows: keys are hashed, times are numbers, and only ties are encoded.

use super::FastMap;
use highwater_core::batch::coder::{Coder, EncodedRows};
use highwater_core::batch::{Batch, from_arrow, take_rows};
use highwater_core::error::Result;
use highwater_core::time::Micros;
use std::ops::Range;

/// The rows of a batch, key after key in ascending order, and by time within a key. Keys are either encoded or numbered.
pub struct Partitions<Keys = EncodedRows> {
    keys: Keys,
    /// The indices of the rows.
    pub rows: Vec<u32>,
    /// For each key, the end of its rows in `rows`.
    ends: Vec<usize>,
}

impl Partitions {
    /// Sorts rows with these `keys` and `times`. Rows with the same key and time stay in their order.
    pub fn new(keys: EncodedRows, times: &[Micros]) -> Self {
        let mut numbers: FastMap<&[u8], usize> = FastMap::default();
        let number = |row: usize| {
            let next = numbers.len();
            *numbers.entry(keys.row(row)).or_insert(next)
        };
        let mut key_of_row: Vec<usize> = (0..times.len()).map(number).collect();
        let mut distinct: Vec<(u128, &[u8], usize)> =
            numbers.into_iter().map(|(key, number)| (prefix(key), key, number)).collect();
        distinct.sort_unstable();
        let mut ranks = vec![0; distinct.len()];
        distinct.into_iter().enumerate().for_each(|(rank, (.., number))| ranks[number] = rank);
        key_of_row.iter_mut().for_each(|key| *key = ranks[*key]);
        let Partitions { rows, ends, .. } = Partitions::of_numbers(&key_of_row, times);
        Partitions { keys, rows, ends }
    }

    /// Each encoded key, with the range of its rows in [`Partitions::rows`].
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], Range<usize>)> {
        ranges(&self.ends).map(|range| (self.keys.row(self.rows[range.start] as usize), range))
    }
}

impl Partitions<Vec<u32>> {
    /// As [`Partitions::new`], for the numbers of keys.
    pub fn of_numbers(keys: &[usize], times: &[Micros]) -> Self {
        let limit = keys.iter().max().map_or(0, |last| last + 1);
        let mut sorted =
            if limit <= 4 * keys.len() { Self::by_counting(keys, limit) } else { Self::by_comparing(keys) };
        if sorted.ends.len() < keys.len() && !times.is_sorted() {
            let in_order: Vec<Micros> = sorted.rows.iter().map(|row| times[*row as usize]).collect();
            for range in ranges(&sorted.ends).filter(|range| !in_order[range.clone()].is_sorted()) {
                sort_by_time(&mut sorted.rows[range], times);
            }
        }
        sorted
    }

    fn by_counting(keys: &[usize], limit: usize) -> Self {
        let mut sorted = Partitions { keys: Vec::new(), rows: vec![0; keys.len()], ends: Vec::new() };
        let mut next_places = vec![0_u32; limit];
        keys.iter().for_each(|key| next_places[*key] += 1);
        let mut end = 0;
        for (key, count) in (0..).zip(&mut next_places).filter(|(_, count)| **count > 0) {
            end += std::mem::replace(count, end);
            sorted.keys.push(key);
            sorted.ends.push(end as usize);
        }
        for (row, key) in (0..).zip(keys) {
            sorted.rows[next_places[*key] as usize] = row;
            next_places[*key] += 1;
        }
        sorted
    }

    fn by_comparing(keys: &[usize]) -> Self {
        let mut pairs: Vec<u64> = (0_u64..).zip(keys).map(|(row, key)| (*key as u64) << u32::BITS | row).collect();
        pairs.sort_unstable();
        let rows = pairs.iter().map(|pair| *pair as u32).collect();
        let mut sorted =
            Partitions { keys: Vec::with_capacity(keys.len()), rows, ends: Vec::with_capacity(keys.len()) };
        let mut end = 0;
        for of_key in pairs.chunk_by(|a, b| a >> u32::BITS == b >> u32::BITS) {
            end += of_key.len();
            sorted.keys.push((of_key[0] >> u32::BITS) as u32);
            sorted.ends.push(end);
        }
        sorted
    }

    /// The number of each key, with the indices of its rows.
    pub fn rows_by_key(&self) -> impl Iterator<Item = (u32, &[u32])> {
        self.keys.iter().copied().zip(ranges(&self.ends).map(|range| &self.rows[range]))
    }
}

impl<Keys> Partitions<Keys> {
    /// Sorts the rows of `batch` that have the same key and time by the columns of `order`.
    pub fn break_ties(&mut self, batch: &Batch, times: &[Micros], order: &Coder) -> Result<()> {
        let times: Vec<Micros> = self.rows.iter().map(|row| times[*row as usize]).collect();
        let mut ties = Vec::new();
        for range in ranges(&self.ends).filter(|range| range.len() > 1) {
            ties.extend(find_ties(&times[range.clone()], range.start, Micros::eq));
        }
        sort_ties(&mut self.rows, ties, batch, order)
    }
}

/// The ranges of two or more `sorted` values that are tied. The first value has the index `offset`.
pub fn find_ties<T>(
    sorted: &[T],
    offset: usize,
    are_tied: impl FnMut(&T, &T) -> bool,
) -> impl Iterator<Item = Range<usize>> {
    let mut end = offset;
    sorted.chunk_by(are_tied).filter_map(move |tied| {
        end += tied.len();
        (tied.len() > 1).then_some(end - tied.len()..end)
    })
}

/// Sorts each of the `ties` in `rows`, which are indices of `batch`, by the columns of `order`. Only tied rows are encoded.
pub fn sort_ties(rows: &mut [u32], ties: Vec<Range<usize>>, batch: &Batch, order: &Coder) -> Result<()> {
    if ties.is_empty() || order.columns().is_empty() {
        return Ok(());
    }
    let tied = ties.iter().flat_map(|tie| &rows[tie.clone()]).copied().collect();
    let tied = take_rows(&batch.project(order.columns()).map_err(from_arrow)?, tied)?;
    let encoded = order.encode_columns(tied.columns())?;
    let mut values = (0..).map(|row| encoded.row(row));
    let mut sorted: Vec<(u32, &[u8])> = Vec::new();
    for tie in ties {
        sorted.clear();
        sorted.extend(rows[tie.clone()].iter().copied().zip(&mut values));
        sorted.sort_by_key(|(_, value)| *value);
        rows[tie].iter_mut().zip(&sorted).for_each(|(place, (row, _))| *place = *row);
    }
    Ok(())
}

/// Sorts `rows`, which are ascending indices of `times`, by their times. Rows with the same time stay in their order.
pub fn sort_by_time(rows: &mut [u32], times: &[Micros]) {
    /// Fewer rows do not repay an allocation.
    const PACKED_ROWS_MIN: usize = 32;
    let time = |row: &u32| times[*row as usize];
    let (min, max) =
        rows.iter().map(time).fold((Micros::MAX, Micros::MIN), |(min, max), time| (min.min(time), max.max(time)));
    let row_bits = usize::BITS - times.len().leading_zeros();
    if rows.len() < PACKED_ROWS_MIN || max.abs_diff(min).leading_zeros() < row_bits {
        return rows.sort_by_key(time);
    }
    // plain integers are sorted without branches and lookups
    let mut packed: Vec<u64> = rows.iter().map(|row| time(row).abs_diff(min) << row_bits | u64::from(*row)).collect();
    packed.sort_unstable();
    rows.iter_mut().zip(packed).for_each(|(row, packed)| *row = (packed & ((1 << row_bits) - 1)) as u32);
}

fn ranges(ends: &[usize]) -> impl Iterator<Item = Range<usize>> {
    std::iter::once(&0).chain(ends).zip(ends).map(|(start, end)| *start..*end)
}

/// The first 16 bytes of `key` as a number, which decides most comparisons.
pub fn prefix(key: &[u8]) -> u128 {
    if let Some(first) = key.first_chunk() {
        return u128::from_be_bytes(*first);
    }
    let mut first = [0; 16];
    first[..key.len()].copy_from_slice(key);
    u128::from_be_bytes(first)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::prelude::*;

    #[test]
    fn rows_are_in_the_order_of_a_stable_sort() {
        let mut random = StdRng::seed_from_u64(highwater_testkit::seed());
        for (keys, stride) in [(1, 1), (3, 10_000), (100, 1), (100, 100)] {
            for span in [1, 20, 1 << 55, Micros::MAX] {
                let keys: Vec<usize> = (0..300).map(|_| random.random_range(0..keys) * stride).collect();
                let times: Vec<Micros> = (0..300).map(|_| random.random_range(-span..span)).collect();
                let mut expected: Vec<(u32, u32)> = keys.iter().map(|key| *key as u32).zip(0..).collect();
                expected.sort_by_key(|(key, row)| (*key, times[*row as usize]));
                let sorted = Partitions::of_numbers(&keys, &times);
                let rows = sorted.rows_by_key().flat_map(|(key, rows)| rows.iter().map(move |row| (key, *row)));
                assert_eq!(rows.collect::<Vec<_>>(), expected);
            }
        }
    }
}
