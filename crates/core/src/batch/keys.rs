//! Partitioning of rows by key.
//!
//! Row → hash of its key columns → key group `hash % 4096` → worker, by contiguous ranges of groups. The hash is XXH3
//! with 64 bits over the key's bytes: the first column is hashed with seed 0, each further one with the hash so far as
//! its seed. A value's bytes are its UTF-8 or binary content, or its little-endian memory; -0.0 counts as 0.0 and every NaN as one;
//! NULL adds one to the hash so far. Other types are hashed in Arrow's row encoding. Never change this: stored state finds its owner by it.

use super::selected::Selected;
use super::{Batch, bits_of, from_arrow, is_64_bit};
use crate::error::Result;
use arrow::array::{Array, ArrayRef, AsArray, downcast_primitive_array};
use arrow::buffer::NullBuffer;
use arrow::datatypes::{DataType, Float32Type, Float64Type, ToByteSlice};
use arrow::row::{RowConverter, SortField};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Number of key groups. A key group is the unit in which keys move between workers.
pub const KEY_GROUPS: usize = 4096;

/// Writes the hash of each of `rows` rows over the key `columns` into `hashes`. Without columns every hash is 0.
pub fn hash_keys(columns: &[ArrayRef], rows: usize, hashes: &mut Vec<u64>) -> Result<()> {
    hashes.clear();
    hashes.resize(rows, 0);
    columns.iter().try_for_each(|column| mix_column(column, hashes))
}

/// The hash of each row of `batch` over its key `columns`.
pub fn hash_rows(batch: &Batch, columns: &[usize]) -> Result<Vec<u64>> {
    let mut hashes = vec![0; batch.num_rows()];
    columns.iter().try_for_each(|column| mix_column(batch.column(*column), &mut hashes))?;
    Ok(hashes)
}

/// The rows in which one of the key `columns` is NULL; None if there are none.
pub fn nulls_in(columns: &[ArrayRef]) -> Option<NullBuffer> {
    columns.iter().fold(None, |nulls, column| NullBuffer::union(nulls.as_ref(), column.logical_nulls().as_ref()))
}

/// The worker, of `workers`, that owns keys with this hash.
#[inline]
pub fn owner(hash: u64, workers: usize) -> usize {
    let group = (hash % KEY_GROUPS as u64) as usize;
    group * workers / KEY_GROUPS
}

/// Splits `batch` by the owner of its key `columns`: worker and rows, each in input order, none empty.
pub fn split_by_key(batch: &Batch, columns: &[usize], workers: usize) -> Result<Vec<(usize, Batch)>> {
    select_by_key(batch, columns, workers)?.into_iter().map(|(worker, rows)| Ok((worker, rows.into_batch()?))).collect()
}

/// As [`split_by_key`], without copying the rows.
pub fn select_by_key(batch: &Batch, columns: &[usize], workers: usize) -> Result<Vec<(usize, Selected)>> {
    if workers == 1 {
        return Ok(vec![(0, Selected::all(batch.clone()))]);
    }
    Ok(select_by_hash(batch, &hash_rows(batch, columns)?, workers))
}

/// As [`select_by_key`], by `keys` that are not columns of `batch`.
pub fn select_by_values(batch: &Batch, keys: &[ArrayRef], workers: usize) -> Result<Vec<(usize, Selected)>> {
    let mut hashes = Vec::new();
    hash_keys(keys, batch.num_rows(), &mut hashes)?;
    Ok(select_by_hash(batch, &hashes, workers))
}

fn select_by_hash(batch: &Batch, hashes: &[u64], workers: usize) -> Vec<(usize, Selected)> {
    let owners: Vec<u32> = hashes.iter().map(|&hash| owner(hash, workers) as u32).collect();
    let shares = rows_by_owner(&owners, workers).into_iter().enumerate().filter(|(_, rows)| !rows.is_empty());
    shares.map(|(worker, rows)| (worker, Selected::new(batch.clone(), rows))).collect()
}

/// For each worker the indices of its rows.
fn rows_by_owner(owners: &[u32], workers: usize) -> Vec<Vec<u32>> {
    if workers > 4 {
        let mut rows = vec![Vec::new(); workers];
        (0..).zip(owners).for_each(|(row, owner)| rows[*owner as usize].push(row));
        return rows;
    }
    // A pass for each worker, without a branch. A single pass would wait for its few counters, which every row rewrites.
    let of_worker = |worker: u32| {
        let (mut rows, mut count) = (vec![0; owners.len()], 0);
        for (row, owner) in (0..).zip(owners) {
            rows[count] = row;
            count += usize::from(*owner == worker);
        }
        rows.truncate(count);
        rows
    };
    (0..workers as u32).map(of_worker).collect()
}

fn mix_column(column: &ArrayRef, hashes: &mut [u64]) -> Result<()> {
    macro_rules! mix {
        ($array:expr, $value:ident => $bytes:expr) => {{
            let array = $array;
            for (row, hash) in hashes.iter_mut().enumerate() {
                if array.is_null(row) {
                    *hash = hash.wrapping_add(1);
                } else {
                    let $value = array.value(row);
                    *hash = xxh3_64_with_seed($bytes, *hash);
                }
            }
        }};
    }
    match column.data_type() {
        of if is_64_bit(of) && column.null_count() == 0 => {
            for (hash, bits) in hashes.iter_mut().zip(&bits_of(column)) {
                *hash = xxh3_64_with_seed(&bits.to_le_bytes(), *hash);
            }
        }
        DataType::Utf8 => mix!(column.as_string::<i32>(), value => value.as_bytes()),
        DataType::LargeUtf8 => mix!(column.as_string::<i64>(), value => value.as_bytes()),
        DataType::Utf8View => mix!(column.as_string_view(), value => value.as_bytes()),
        DataType::Binary => mix!(column.as_binary::<i32>(), value => value),
        DataType::Boolean => mix!(column.as_boolean(), value => &[u8::from(value)]),
        DataType::Float32 => {
            mix!(column.as_primitive::<Float32Type>(), value => (normalize_float(value.into()) as f32).to_byte_slice())
        }
        DataType::Float64 => {
            mix!(column.as_primitive::<Float64Type>(), value => normalize_float(value).to_byte_slice())
        }
        other => downcast_primitive_array!(
            column => mix!(column, value => value.to_byte_slice()),
            _ => {
                let converter = RowConverter::new(vec![SortField::new(other.clone())]).map_err(from_arrow)?;
                let rows = converter.convert_columns(std::slice::from_ref(column)).map_err(from_arrow)?;
                hashes.iter_mut().zip(rows.iter()).for_each(|(hash, row)| *hash = xxh3_64_with_seed(row.as_ref(), *hash));
            }
        ),
    }
    Ok(())
}

/// Maps -0.0 to 0.0 and all NaN to one, because SQL groups them together.
fn normalize_float(value: f64) -> f64 {
    if value.is_nan() { f64::NAN } else { value + 0.0 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::{Float64Array, Int64Array, ListArray, StringArray, StringViewArray, StructArray};
    use arrow::datatypes::Int32Type;
    use std::sync::Arc;

    fn hashes(columns: &[ArrayRef]) -> Vec<u64> {
        let mut hashes = Vec::new();
        hash_keys(columns, columns[0].len(), &mut hashes).unwrap();
        hashes
    }

    #[test]
    fn the_hash_is_the_documented_one_for_ever() {
        let words: ArrayRef = Arc::new(StringArray::from(vec![Some("water"), Some(""), None]));
        assert_eq!(hashes(&[words]), [14_270_394_014_325_247_290, 0x2d06800538d394c2, 1]);
        let numbers: ArrayRef = Arc::new(Int64Array::from(vec![7]));
        assert_eq!(hashes(&[numbers]), [xxh3_64_with_seed(&7_i64.to_le_bytes(), 0)]);
    }

    /// Arrow does not promise to keep its row encoding. If this fails after an upgrade, write the old encoding here.
    #[test]
    fn nested_keys_are_hashed_in_the_same_row_encoding_for_ever() {
        let list: ArrayRef = Arc::new(ListArray::from_iter_primitive::<Int32Type, _, _>([Some([Some(7), None])]));
        let seven = [2, 1, 0x80, 0, 0, 7, 0, 0, 0, 5];
        let null = [2, 0, 0, 0, 0, 0, 0, 0, 0, 5];
        let encoded_list = [&seven[..], &null, &[1]].concat();
        assert_eq!(hashes(std::slice::from_ref(&list)), [xxh3_64_with_seed(&encoded_list, 0)]);

        let word: ArrayRef = Arc::new(StringArray::from(vec!["ab"]));
        let row = StructArray::try_from(vec![("word", word), ("list", list)]).unwrap();
        let encoded_row = [&[1, 2, b'a', b'b', 0, 0, 0, 0, 0, 0, 2], &encoded_list[..]].concat();
        assert_eq!(hashes(&[Arc::new(row)]), [xxh3_64_with_seed(&encoded_row, 0)]);
    }

    #[test]
    fn equal_keys_have_equal_hashes_in_any_representation() {
        let plain: ArrayRef = Arc::new(StringArray::from(vec!["a", "a longer string than twelve bytes"]));
        let views: ArrayRef = Arc::new(StringViewArray::from(vec!["a", "a longer string than twelve bytes"]));
        assert_eq!(hashes(&[plain]), hashes(&[views]));
        let zeros: ArrayRef = Arc::new(Float64Array::from(vec![0.0, -0.0]));
        let zeros = hashes(&[zeros]);
        assert_eq!(zeros[0], zeros[1]);
        let lists: ArrayRef =
            Arc::new(ListArray::from_iter_primitive::<Int32Type, _, _>([Some(vec![Some(1)]), Some(vec![Some(1)])]));
        let lists = hashes(&[lists]);
        assert_eq!(lists[0], lists[1]);
    }

    #[test]
    fn a_split_keeps_every_row_once_and_in_order() {
        let numbers: ArrayRef = Arc::new(Int64Array::from_iter_values(0..1000));
        let batch = Batch::try_from_iter([("n", numbers)]).unwrap();
        for workers in [1, 2, 3, 7] {
            let mut seen = Vec::new();
            for (worker, share) in split_by_key(&batch, &[0], workers).unwrap() {
                let values = share.column(0).as_primitive::<arrow::datatypes::Int64Type>().values().to_vec();
                assert!(values.is_sorted());
                let mut hashes = Vec::new();
                hash_keys(&[share.column(0).clone()], values.len(), &mut hashes).unwrap();
                assert!(hashes.iter().all(|&hash| owner(hash, workers) == worker));
                seen.extend(values);
            }
            seen.sort_unstable();
            assert_eq!(seen, (0..1000).collect::<Vec<_>>());
        }
    }
}
