//! Reads a snapshot of a view, one chunk at a time.

use super::chunks::is_half_full;
use super::index::{Keys, Match};
use super::layer::Layer;
use arrow::compute::concat_batches;
use arrow::datatypes::{Fields, Schema, SchemaRef};
use highwater_core::batch::{BATCH_ROWS, Batch, batch_of, from_arrow, take_rows};
use highwater_core::error::Result;
use std::collections::VecDeque;
use std::sync::Arc;

/// Limit for the size of a batch of repeated rows, in bytes.
const REPEATED_BYTES_MAX: usize = 1 << 20;

/// The number of rows after whose layers a step stops searching. It may have had to index them.
const SEARCHED_ROWS_MAX: usize = 1 << 18;

/// Some columns of a view's rows, without weights, in batches of at most [`BATCH_ROWS`] rows.
///
/// A step reads up to a chunk's worth of rows or searches a few layers, so that the reader can stop soon. Its batch may be empty.
pub struct Scan {
    columns: Vec<usize>,
    schema: SchemaRef,
    keys: Option<Keys>,
    /// The layers that are left. Dropping each after its last chunk frees those that the view has replaced meanwhile.
    layers: VecDeque<Layer>,
    /// Without keys, the next chunk of the first layer.
    next_chunk: usize,
    /// With keys, the unread matches in the first layer. Empty until it is searched.
    matches: VecDeque<Match>,
    selection: Option<Selection>,
}

/// The rows of a chunk that are still to be returned.
struct Selection {
    chunk: Batch,
    /// The number of each row, and of its copies.
    rows: VecDeque<(u32, usize)>,
    batch_rows: usize,
}

impl Scan {
    /// A scan of the `columns` of `layers`, which have `schema`. With `keys`, it returns only the rows that have one of them.
    pub fn new(schema: &Schema, layers: &[Layer], columns: &[usize], keys: Option<Keys>) -> Self {
        let fields: Fields = columns.iter().map(|column| Arc::clone(&schema.fields()[*column])).collect();
        Scan {
            columns: columns.to_vec(),
            schema: Arc::new(Schema::new_with_metadata(fields, schema.metadata().clone())),
            keys,
            layers: layers.iter().cloned().collect(),
            next_chunk: 0,
            matches: VecDeque::new(),
            selection: None,
        }
    }

    /// Reads the next chunk, and joins it with the following ones while they are small. Each shard has several such chunks.
    fn read_next_chunks(&mut self) -> Result<Batch> {
        let mut batches = Vec::new();
        let (mut rows, mut size) = (0, 0);
        while let Some(layer) = self.layers.front().cloned() {
            let chunk = &layer.chunks().list[self.next_chunk];
            rows += chunk.rows;
            size += chunk.size;
            if is_half_full(rows, size) || layer.chunks().has_copies(self.next_chunk) {
                if batches.is_empty() {
                    return self.read_next_chunk(&layer);
                }
                break;
            }
            batches.push(self.read_next_chunk(&layer)?);
        }
        concat_batches(&self.schema, &batches).map_err(from_arrow)
    }

    fn read_next_chunk(&mut self, layer: &Layer) -> Result<Batch> {
        let chunk = self.next_chunk;
        self.next_chunk += 1;
        if self.next_chunk == layer.chunks().list.len() {
            self.next_chunk = 0;
            self.layers.pop_front();
        }
        if layer.mask(chunk).is_some_and(|mask| mask.count_set_bits() == 0) {
            return Ok(Batch::new_empty(Arc::clone(&self.schema)));
        }
        let Some(copies) = layer.chunks().read_copies(chunk)? else {
            return layer.without_retracted(chunk, self.read_columns(layer, chunk)?);
        };
        let live = (0..copies.len()).filter(|row| layer.is_live(chunk, *row));
        self.select(layer, chunk, live.map(|row| (row as u32, copies[row] as usize)).collect())
    }

    /// Drops the first layers as long as they have none of the keys. Most layers have none, and each worker adds its own.
    fn search_layers(&mut self) -> Result<()> {
        let mut searched = 0;
        while let Some((layer, keys)) = self.layers.front().zip(self.keys.as_ref())
            && self.matches.is_empty()
            && searched < SEARCHED_ROWS_MAX
        {
            self.matches = layer.look_up(keys)?.into();
            searched += layer.live_rows();
            if self.matches.is_empty() {
                self.layers.pop_front();
            }
        }
        Ok(())
    }

    fn read_next_matches(&mut self) -> Result<Batch> {
        self.search_layers()?;
        let Some(chunk) = self.matches.front().map(|found| found.chunk()) else {
            return Ok(Batch::new_empty(Arc::clone(&self.schema)));
        };
        let layer = &self.layers[0].clone();
        let count = self.matches.partition_point(|found| found.chunk() == chunk);
        if count == self.matches.len() {
            self.layers.pop_front();
        }
        let copies = layer.chunks().read_copies(chunk)?;
        let with_copies = |row: usize| (row as u32, copies.as_ref().map_or(1, |copies| copies[row] as usize));
        let rows = self.matches.drain(..count).map(|found| with_copies(found.row())).collect();
        self.select(layer, chunk, rows)
    }

    fn read_columns(&self, layer: &Layer, chunk: usize) -> Result<Batch> {
        let columns = layer.chunks().read(chunk, &self.columns)?;
        batch_of(Arc::clone(&self.schema), columns, layer.chunks().list[chunk].rows)
    }

    /// Begins to return the `rows` of a chunk.
    fn select(&mut self, layer: &Layer, chunk: usize, rows: VecDeque<(u32, usize)>) -> Result<Batch> {
        let stored = &layer.chunks().list[chunk];
        let batch_rows = (REPEATED_BYTES_MAX * stored.rows / stored.size).clamp(1, BATCH_ROWS);
        let chunk = self.read_columns(layer, chunk)?;
        self.selection.insert(Selection { chunk, rows, batch_rows }).take_batch()
    }
}

impl Iterator for Scan {
    type Item = Result<Batch>;

    fn next(&mut self) -> Option<Result<Batch>> {
        self.selection.take_if(|selection| selection.rows.is_empty());
        if let Some(selection) = &mut self.selection {
            return Some(selection.take_batch());
        }
        self.layers.front()?;
        let rows = if self.keys.is_some() { self.read_next_matches() } else { self.read_next_chunks() };
        Some(rows.inspect_err(|_| self.layers.clear()))
    }
}

impl Selection {
    fn take_batch(&mut self) -> Result<Batch> {
        let mut taken = Vec::new();
        while taken.len() < self.batch_rows {
            let Some((row, copies)) = self.rows.pop_front() else { break };
            let count = copies.min(self.batch_rows - taken.len());
            taken.extend(std::iter::repeat_n(row, count));
            if count < copies {
                self.rows.push_front((row, copies - count));
            }
        }
        take_rows(&self.chunk, taken)
    }
}
