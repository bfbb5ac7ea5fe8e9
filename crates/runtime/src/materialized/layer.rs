//! A layer of a view: immutable chunks with their indexes, and a mask of the rows that have not been retracted.
//!
//! A clone is a snapshot. It shares the chunks and the indexes, and a retraction copies only the masks that it changes.

use super::chunks::{Chunk, Chunks, is_half_full, size_of_rows};
use super::index::{Entry, Index, Keys, Match};
use super::usage::Usage;
use arrow::array::{BooleanArray, BooleanBufferBuilder, Int64Array};
use arrow::buffer::BooleanBuffer;
use arrow::compute::filter_record_batch;
use highwater_checkpoint::sstable::SsTable;
use highwater_core::batch::changes::consolidated;
use highwater_core::batch::{Batch, batch_of, from_arrow};
use highwater_core::error::Result;
use highwater_core::error::poison::lock;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, OnceLock};

/// Limit for the indexes that queries build of a layer. A further one replaces the least recently used.
const KEY_INDEXES_MAX: usize = 4;

/// An index on the disk, with its columns. The index for retractions has none.
pub type IndexFile = (Vec<usize>, Arc<SsTable>);

/// Some rows of a view, as of one epoch.
#[derive(Clone)]
pub struct Layer {
    shared: Arc<Shared>,
    /// The live rows of each chunk; `None` if all are.
    masks: Arc<Vec<Option<BooleanBuffer>>>,
    /// The number of live rows, without their copies.
    live_rows: usize,
}

/// The part of a layer that all of its snapshots share.
struct Shared {
    chunks: Chunks,
    /// The sums over all chunks.
    rows: usize,
    size: usize,
    /// The index of whole rows, for retractions. It is apart from the others, so that the pipeline never waits for a query's lock.
    row_index: OnceLock<Arc<Index>>,
    /// The indexes of queries, each with its columns.
    key_indexes: Mutex<VecDeque<(Vec<usize>, Arc<Index>)>>,
    /// Those of them that are on the disk, for checkpoints, which must not wait for that lock either.
    key_files: Mutex<Vec<IndexFile>>,
    /// The seed of the view's fingerprints.
    seed: u64,
    usage: Arc<Usage>,
}

impl Shared {
    fn new(chunks: Chunks, seed: u64, usage: &Arc<Usage>) -> Self {
        Shared {
            rows: chunks.list.iter().map(|chunk| chunk.rows).sum(),
            size: chunks.list.iter().map(|chunk| chunk.size).sum(),
            chunks,
            row_index: OnceLock::new(),
            key_indexes: Mutex::default(),
            key_files: Mutex::default(),
            seed,
            usage: Arc::clone(usage),
        }
    }
}

impl Layer {
    /// A layer of at least one chunk, whose indexes will have fingerprints with this `seed`.
    pub fn new(chunks: Chunks, seed: u64, usage: &Arc<Usage>) -> Layer {
        let masks = Arc::new(vec![None; chunks.list.len()]);
        let shared = Arc::new(Shared::new(chunks, seed, usage));
        Layer { live_rows: shared.rows, shared, masks }
    }

    /// Gives a new layer the `masks` and the `indexes` that a checkpoint has of it.
    pub fn restore(&mut self, masks: Vec<Option<BooleanBuffer>>, indexes: Vec<IndexFile>) {
        self.live_rows -= masks.iter().flatten().map(|mask| mask.len() - mask.count_set_bits()).sum::<usize>();
        self.masks = Arc::new(masks);
        for (columns, file) in indexes {
            let index = Arc::new(Index::of_file(Arc::clone(&file), &self.shared.usage));
            if columns.is_empty() {
                self.shared.row_index.get_or_init(|| index);
            } else {
                lock(&self.shared.key_indexes).push_back((columns.clone(), index));
                lock(&self.shared.key_files).push((columns, file));
            }
        }
    }

    /// The indexes for a checkpoint. Those of a layer in memory are built again.
    pub fn index_files(&self) -> Vec<IndexFile> {
        if !self.chunks().is_spilled() {
            return Vec::new();
        }
        let mut files = lock(&self.shared.key_files).clone();
        files.extend(self.shared.row_index.get().and_then(|index| Some((Vec::new(), index.file()?))));
        files
    }

    /// The seed of its fingerprints.
    pub fn seed(&self) -> u64 {
        self.shared.seed
    }

    /// The number of live rows, without their copies.
    pub fn live_rows(&self) -> usize {
        self.live_rows
    }

    /// One layer in memory with the live rows of `layers`, of which there must be some.
    pub fn merge(layers: &[Layer]) -> Result<Layer> {
        let schema = &layers[0].chunks().schema;
        let mut merged = Vec::new();
        let mut parts = Vec::new();
        let (mut rows, mut size) = (0, 0);
        for layer in layers {
            for (number, chunk) in layer.chunks().list.iter().enumerate() {
                if layer.mask(number).is_none() && is_half_full(chunk.rows, chunk.size) && !layer.chunks().is_spilled()
                {
                    merged.push(chunk.clone());
                    continue;
                }
                let part = layer.read_live_rows(number)?;
                let part_size = size_of_rows(&part);
                if is_half_full(part.num_rows(), part_size) {
                    merged.extend(Chunk::cut(&part)?);
                    continue;
                }
                rows += part.num_rows();
                size += part_size;
                parts.push(part);
                if is_half_full(rows, size) {
                    merged.extend(Chunk::cut(&consolidated(&std::mem::take(&mut parts), schema)?)?);
                    (rows, size) = (0, 0);
                }
            }
        }
        if rows > 0 {
            merged.extend(Chunk::cut(&consolidated(&parts, schema)?)?);
        }
        let usage = &layers[0].shared.usage;
        Ok(Layer::new(Chunks::new(schema, merged, usage), layers[0].seed(), usage))
    }

    /// The live rows of a chunk, with weights.
    fn read_live_rows(&self, chunk: usize) -> Result<Batch> {
        let chunks = self.chunks();
        let rows = chunks.list[chunk].rows;
        let mut columns = chunks.read(chunk, &Vec::from_iter(chunks.all_columns()))?;
        let copies = chunks.read_copies(chunk)?.unwrap_or_else(|| vec![1; rows].into());
        columns.push(Arc::new(Int64Array::new(copies, None)));
        self.without_retracted(chunk, batch_of(Arc::clone(&chunks.schema), columns, rows)?)
    }

    /// Removes the retracted rows from `rows`, which are columns of `chunk`.
    pub fn without_retracted(&self, chunk: usize, rows: Batch) -> Result<Batch> {
        let Some(mask) = self.mask(chunk) else { return Ok(rows) };
        filter_record_batch(&rows, &BooleanArray::new(mask.clone(), None)).map_err(from_arrow)
    }

    /// The chunks, which include retracted rows.
    pub fn chunks(&self) -> &Chunks {
        &self.shared.chunks
    }

    /// The live rows of a chunk; `None` if all are.
    pub fn mask(&self, chunk: usize) -> Option<&BooleanBuffer> {
        self.masks[chunk].as_ref()
    }

    /// True if a row has not been retracted.
    pub fn is_live(&self, chunk: usize, row: usize) -> bool {
        self.mask(chunk).is_none_or(|mask| mask.value(row))
    }

    /// The estimated size of the live rows, in bytes. It is 0 only if there are none.
    pub fn live_size(&self) -> usize {
        self.shared.size * self.live_rows / self.shared.rows
    }

    /// True if most rows have been retracted.
    pub fn is_sparse(&self) -> bool {
        2 * self.live_rows < self.shared.rows
    }

    /// The memory that spilling would free at least, in bytes.
    pub fn memory(&self) -> usize {
        self.chunks().memory() + self.shared.row_index.get().map_or(0, |index| index.memory())
    }

    /// Moves the layer to the disk. Queries have to build their indexes again.
    pub fn spill(&mut self) -> Result<()> {
        let usage = &self.shared.usage;
        let mut spilled = Shared::new(self.chunks().spill(usage)?, self.seed(), usage);
        if let Some(index) = self.shared.row_index.get() {
            spilled.row_index = OnceLock::from(index.spill(usage)?);
        }
        self.shared = Arc::new(spilled);
        Ok(())
    }

    /// The index for retractions, which is built on first use.
    pub fn row_index(&self) -> Result<&Arc<Index>> {
        let Shared { chunks, row_index, usage, .. } = self.shared.as_ref();
        if let Some(index) = row_index.get() {
            return Ok(index);
        }
        let index = Index::build(chunks, &Vec::from_iter(chunks.all_columns()), self.seed(), usage)?;
        Ok(row_index.get_or_init(|| Arc::new(index)))
    }

    /// Removes all copies of the `sought` rows, and adds their number to the `weights` at the entries' numbers.
    pub fn remove(&mut self, sought: &[Entry], weights: &mut [i64]) -> Result<()> {
        let found = self.find_live_rows(self.row_index()?, sought)?;
        for of_chunk in found.chunk_by(|one, next| one.chunk() == next.chunk()) {
            let chunk = of_chunk[0].chunk();
            let rows = self.chunks().list[chunk].rows;
            let mut mask = BooleanBufferBuilder::new(rows);
            match self.mask(chunk) {
                Some(before) => mask.append_buffer(before),
                None => mask.append_n(rows, true),
            }
            let copies = self.chunks().read_copies(chunk)?;
            for found in of_chunk {
                mask.set_bit(found.row(), false);
                weights[found.sought as usize] += copies.as_ref().map_or(1, |copies| copies[found.row()]);
            }
            Arc::make_mut(&mut self.masks)[chunk] = Some(mask.finish());
        }
        self.live_rows -= found.len();
        Ok(())
    }

    /// The live rows that have one of `keys`, in their order. The first query of these columns builds their index.
    pub fn look_up(&self, keys: &Keys) -> Result<Vec<Match>> {
        // held while an index is built, so that concurrent queries build it once
        let mut indexes = lock(&self.shared.key_indexes);
        let known = indexes.iter().position(|(columns, _)| *columns == keys.columns);
        let index = match known.and_then(|at| indexes.remove(at)) {
            Some((_, index)) => index,
            None => {
                indexes.truncate(KEY_INDEXES_MAX - 1);
                Arc::new(Index::build(self.chunks(), &keys.columns, self.seed(), &self.shared.usage)?)
            }
        };
        indexes.push_front((keys.columns.clone(), Arc::clone(&index)));
        if known.is_none() {
            let files = indexes.iter().filter_map(|(columns, index)| Some((columns.clone(), index.file()?)));
            *lock(&self.shared.key_files) = files.collect();
        }
        drop(indexes);
        self.find_live_rows(&index, &keys.entries)
    }

    fn find_live_rows(&self, index: &Index, sought: &[Entry]) -> Result<Vec<Match>> {
        let mut found = index.look_up(sought)?;
        found.retain(|found| self.is_live(found.chunk(), found.row()));
        Ok(found)
    }
}
