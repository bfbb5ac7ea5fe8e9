//! A shard of a view as a part of a [stored index](crate::state::indexes): a list of SSTables.
//!
//! The first one is the *directory*, which has all that changes: the list of layers and their masks. Each layer follows with its rows and then
//! its indexes. These are immutable, so a checkpoint stores only the new ones.

use super::chunks::{Chunk, Chunks};
use super::layer::Layer;
use super::usage::Usage;
use crate::context::local::Local;
use crate::spill::downloads::Downloads;
use crate::state::indexes::StoredIndex;
use arrow::array::{ArrayRef, AsArray, BooleanArray, BooleanBufferBuilder};
use arrow::buffer::BooleanBuffer;
use arrow::datatypes::SchemaRef;
use highwater_checkpoint::object::{decode_table, encode_table};
use highwater_checkpoint::spilled::{Fragment, SpilledState, SpilledTable};
use highwater_checkpoint::sstable::{SsTable, SsTableWriter};
use highwater_checkpoint::store::Store;
use highwater_core::batch::keys::KEY_GROUPS;
use highwater_core::batch::{Batch, from_arrow};
use highwater_core::error::{Error, Result};
use highwater_core::state::Table;
use highwater_core::state::records::{Records, TokenRange};
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

/// The name of the list among the tables of a checkpoint.
const TABLE: &str = "(layers)";

/// A restored view returns to memory as a whole if this many times its size are free.
const RETURN_FACTOR: usize = 8;

/// The part of a shard that is in no layer.
#[derive(Serialize, Deserialize)]
pub struct Totals {
    /// The seed of its fingerprints.
    pub seed: u64,
    /// The number of its rows.
    pub count: i64,
    /// The fingerprints and weights of rows that were retracted more often than inserted.
    pub deficits: Vec<(u128, i64)>,
}

/// The first record of the directory, as JSON. The second has the masks of all chunks that have one, as one column.
#[derive(Serialize, Deserialize)]
struct Directory {
    totals: Totals,
    layers: Vec<LayerEntry>,
}

#[derive(Serialize, Deserialize)]
struct LayerEntry {
    chunks: Vec<Chunk>,
    has_mask: Vec<bool>,
    /// Masks only lose rows, so those of a layer are unchanged as long as this number is.
    live_rows: usize,
    is_spilled: bool,
    /// The columns of each index.
    indexes: Vec<Vec<usize>>,
}

/// Opens a shard from a checkpoint, and lists it for the next ones.
pub struct StoredView {
    index: StoredIndex,
    /// The key groups of the shard.
    groups: Range<usize>,
    /// The restored files that are still in a bucket.
    pub downloads: Downloads,
    /// True once a layer of any shard has a file that is in the store. From then on every checkpoint has to name it, or the sweep would delete it.
    has_stored_files: Arc<AtomicBool>,
    /// The JSON and the SSTables of the last checkpoint. An unchanged view keeps its directory, so that an idle pipeline writes nothing.
    last_json: Vec<u8>,
    last_files: Vec<Arc<SsTable>>,
}

impl StoredView {
    /// The shard with the key `groups` of the view that checkpoints have as `index`. All its shards share `has_stored_files`.
    pub fn new(index: StoredIndex, groups: Range<usize>, has_stored_files: Arc<AtomicBool>) -> Self {
        StoredView {
            index,
            groups,
            downloads: Downloads::default(),
            has_stored_files,
            last_json: Vec::new(),
            last_files: Vec::new(),
        }
    }

    /// Opens the stored shards that make up this one; none if the view is rebuilt. `schema` includes the weight.
    pub fn open(&mut self, store: &Store, schema: &SchemaRef, usage: &Arc<Usage>) -> Result<Vec<(Totals, Vec<Layer>)>> {
        let mut restored = std::mem::take(&mut self.index.restored);
        restored.retain(|stored| self.groups.contains(&stored.groups.start));
        restored.iter().map(|stored| self.open_part(stored, store, schema, usage)).collect()
    }

    fn open_part(
        &mut self,
        stored: &SpilledState,
        store: &Store,
        schema: &SchemaRef,
        usage: &Arc<Usage>,
    ) -> Result<(Totals, Vec<Layer>)> {
        let fragments = Vec::from_iter(stored.tables[0].runs.iter().flatten());
        let files = store.concurrently(&fragments, |fragment| SsTable::open(store, &fragment.sstable, true))?;
        let mut files = files.into_iter().map(Arc::new);
        let mut next_file = || files.next().ok_or_else(malformed);
        let (directory, mut bits) = read_directory(next_file()?.as_ref())?;
        let size_of = |entry: &LayerEntry| entry.chunks.iter().map(|chunk| chunk.size).sum::<usize>();
        let has_spilled = directory.layers.iter().any(|entry| entry.is_spilled);
        // The other shards are opened at the same time, and are about as large.
        let size_of_view = directory.layers.iter().map(size_of).sum::<usize>() * KEY_GROUPS / stored.groups.len();
        let returns = has_spilled && usage.excess(RETURN_FACTOR * size_of_view) == 0;
        self.has_stored_files.fetch_or(!returns, Relaxed);
        let mut layers = Vec::new();
        for entry in &directory.layers {
            let file = next_file()?;
            let mut chunks = Chunks::of_file(schema, &entry.chunks, Arc::clone(&file), usage);
            let mut indexes = Vec::new();
            for columns in &entry.indexes {
                indexes.push((columns.clone(), next_file()?));
            }
            if returns || (!entry.is_spilled && usage.excess(size_of(entry)) == 0) {
                file.download(TokenRange::ALL, &drop)?;
                chunks = chunks.load(!returns, usage)?;
                indexes.clear();
            }
            for file in indexes.iter().map(|(_, index)| index).chain([&file]) {
                self.downloads.add(&Fragment::whole(Arc::clone(file)));
            }
            let mut layer = Layer::new(chunks, directory.totals.seed, usage);
            layer.restore(take_masks(entry, &mut bits)?, indexes);
            layers.push(layer);
        }
        Ok((directory.totals, layers))
    }

    /// True if the next checkpoint is to have the view.
    pub fn is_wanted(&self, local: &Local) -> bool {
        self.has_stored_files.load(Relaxed) || self.index.has_group_spilled(local)
    }

    /// The entry of the shard with these `layers` in a checkpoint.
    pub fn checkpoint(&mut self, totals: Totals, layers: &[Layer]) -> Result<Option<SpilledState<Arc<SsTable>>>> {
        self.has_stored_files.store(true, Relaxed);
        let mut directory = Directory { totals, layers: Vec::new() };
        let mut files = Vec::new();
        for layer in layers {
            let chunks = layer.chunks();
            let (indexes, index_files): (Vec<_>, Vec<_>) = layer.index_files().into_iter().unzip();
            files.push(chunks.file()?);
            files.extend(index_files);
            directory.layers.push(LayerEntry {
                chunks: chunks.list.clone(),
                has_mask: (0..chunks.list.len()).map(|chunk| layer.mask(chunk).is_some()).collect(),
                live_rows: layer.live_rows(),
                is_spilled: chunks.is_spilled(),
                indexes,
            });
        }
        let json = serde_json::to_vec(&directory).map_err(|error| Error::internal(error.to_string()))?;
        if json != self.last_json || !files.iter().map(Arc::as_ptr).eq(self.last_files.iter().skip(1).map(Arc::as_ptr))
        {
            files.insert(0, Arc::new(write_directory(&json, layers)?));
            self.last_files = files;
            self.last_json = json;
        }
        let runs = self.last_files.iter().map(|file| vec![Fragment::whole(Arc::clone(file))]).collect();
        Ok(self.index.entry(self.groups.clone(), vec![SpilledTable::opaque(TABLE, runs)]))
    }
}

fn write_directory(json: &[u8], layers: &[Layer]) -> Result<SsTable> {
    let mut bits = BooleanBufferBuilder::new(0);
    for layer in layers {
        (0..layer.chunks().list.len()).filter_map(|chunk| layer.mask(chunk)).for_each(|mask| bits.append_buffer(mask));
    }
    let column: ArrayRef = Arc::new(BooleanArray::new(bits.finish(), None));
    let masks = Table::new("masks", Batch::try_from_iter([("is_live", column)]).map_err(from_arrow)?, Vec::new());
    let mut writer = SsTableWriter::default();
    writer.push(0, json)?;
    writer.push(1, &encode_table(masks)?)?;
    Ok(writer.finish(false)?.expect("it has two records"))
}

fn read_directory(file: &SsTable) -> Result<(Directory, BooleanArray)> {
    let mut records = Records::default();
    file.scan(TokenRange::ALL, &mut records)?;
    let records = Vec::from_iter(records.iter());
    let [(_, json), (_, masks)] = records[..] else { return Err(malformed()) };
    let masks = decode_table(masks)?.rows;
    let bits = masks.columns().first().and_then(|column| column.as_boolean_opt()).ok_or_else(malformed)?;
    Ok((serde_json::from_slice(json).map_err(|error| malformed().caused_by(error))?, bits.clone()))
}

/// Takes the masks of a layer from the front of `bits`.
fn take_masks(entry: &LayerEntry, bits: &mut BooleanArray) -> Result<Vec<Option<BooleanBuffer>>> {
    let mut masks = Vec::new();
    for (chunk, has_mask) in entry.chunks.iter().zip(&entry.has_mask) {
        let length = if *has_mask { chunk.rows } else { 0 };
        let rest = bits.len().checked_sub(length).ok_or_else(malformed)?;
        masks.push(has_mask.then(|| bits.values().slice(0, length)));
        *bits = bits.slice(length, rest);
    }
    Ok(masks)
}

fn malformed() -> Error {
    Error::corrupt("the checkpoint has a damaged index of a materialized view")
}
