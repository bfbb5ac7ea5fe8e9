//! A layer of a view: consolidated changes that never change again, and hash indexes of them.
//!
//! An index is built by the first query that compares its columns with constants, on that query's thread, and ends with its layer. So the
//! pipeline pays nothing for it, and a row is indexed again only as often as it is merged.

use arrow::array::ArrayRef;
use highwater_core::batch::keys::{hash_keys, hash_rows};
use highwater_core::batch::{Batch, take_rows};
use highwater_core::error::Result;
use highwater_core::error::poison::lock;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

/// Indexes of a layer; a further one replaces the oldest. Each takes 8 bytes for a row.
const INDEXES_MAX: usize = 4;

/// The upper half of each row's hash with the row's number, in ascending order.
type Index = Arc<[(u32, u32)]>;

/// Indexes, each with its columns.
type Indexes = VecDeque<(Vec<usize>, Index)>;

/// Changes with weights. Clones share the indexes.
#[derive(Clone)]
pub struct Layer {
    /// The changes.
    pub rows: Batch,
    indexes: Arc<Mutex<Indexes>>,
}

/// The keys that a query looks for.
pub struct Keys {
    columns: Vec<usize>,
    /// The upper halves of their hashes, each once.
    hashes: Vec<u32>,
}

impl Keys {
    /// The keys that are the `rows` rows of `values`, for these `columns` of a view.
    pub fn new(columns: Vec<usize>, values: &[ArrayRef], rows: usize) -> Result<Keys> {
        let mut hashes = Vec::new();
        hash_keys(values, rows, &mut hashes)?;
        let mut hashes: Vec<u32> = hashes.into_iter().map(upper_half).collect();
        hashes.sort_unstable();
        hashes.dedup();
        Ok(Keys { columns, hashes })
    }
}

fn upper_half(hash: u64) -> u32 {
    (hash >> 32) as u32
}

impl Layer {
    /// A layer without indexes.
    pub fn new(rows: Batch) -> Layer {
        Layer { rows, indexes: Arc::default() }
    }

    /// The changes that have one of `keys`, in their order, and the few others whose hash is the same.
    pub fn look_up(&self, keys: &Keys) -> Result<Batch> {
        let index = self.index(&keys.columns)?;
        let with_hash = |hash: &u32| {
            let hash = *hash;
            let first = index.partition_point(|(other, _)| *other < hash);
            index[first..].iter().take_while(move |(other, _)| *other == hash).map(|(_, row)| *row)
        };
        let mut rows: Vec<u32> = keys.hashes.iter().flat_map(with_hash).collect();
        rows.sort_unstable();
        take_rows(&self.rows, rows)
    }

    fn index(&self, columns: &[usize]) -> Result<Index> {
        // held while an index is built, so that queries which come together build it once
        let mut indexes = lock(&self.indexes);
        if let Some((_, index)) = indexes.iter().find(|(known, _)| known == columns) {
            return Ok(Arc::clone(index));
        }
        let mut index: Vec<(u32, u32)> = hash_rows(&self.rows, columns)?.into_iter().map(upper_half).zip(0..).collect();
        index.sort_unstable();
        let index = Index::from(index);
        indexes.truncate(INDEXES_MAX - 1);
        indexes.push_front((columns.to_vec(), Arc::clone(&index)));
        Ok(index)
    }
}
