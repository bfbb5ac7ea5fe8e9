//! The rows of a layer: immutable chunks of columns, all in memory or all in one SSTable, with a record for each column of a chunk.
//!
//! Equal rows of a chunk are stored once. Only a chunk that has such rows has a further column, with the number of copies of each row.

use super::usage::{Charge, Sizes, Usage};
use crate::process::budget::bytes_with_strings;
use arrow::array::{Array, ArrayRef, AsArray};
use arrow::buffer::{Buffer, ScalarBuffer};
use arrow::datatypes::{Int64Type, Schema, SchemaRef};
use highwater_checkpoint::sstable::{SsTable, SsTableWriter};
use highwater_core::batch::changes::weights;
use highwater_core::batch::coder::Coder;
use highwater_core::batch::{BATCH_ROWS, Batch, batch_of, take_rows, wire};
use highwater_core::error::{Error, Result};
use highwater_core::state::records::{Records, Token};
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::{Arc, OnceLock};

/// Limit for the rows of a chunk.
pub const CHUNK_ROWS: usize = BATCH_ROWS;

/// Chunks of wide rows have about this size, because a read by key loads the columns of a whole chunk from the disk.
const CHUNK_BYTES: usize = 1 << 20;

/// Rows count as at least this large, so that a limit for the size of rows also limits their indexes.
const ROW_BYTES_MIN: usize = 32;

/// The size of `rows` by which chunks and layers are cut, in bytes.
pub fn size_of_rows(rows: &Batch) -> usize {
    bytes_with_strings(rows).max(rows.num_rows() * ROW_BYTES_MIN)
}

/// True if `rows` rows with a total of `size` bytes fill at least half of a chunk.
pub fn is_half_full(rows: usize, size: usize) -> bool {
    2 * rows >= CHUNK_ROWS || 2 * size >= CHUNK_BYTES
}

/// Some rows of a view.
#[derive(Clone, Serialize, Deserialize)]
pub struct Chunk {
    /// The number of distinct rows.
    pub rows: usize,
    /// Their [size](size_of_rows).
    pub size: usize,
    /// The number of its columns, which may include that of the copies.
    width: usize,
    /// Empty if the chunk is on the disk.
    #[serde(skip)]
    columns: Vec<ArrayRef>,
}

impl Chunk {
    /// Copies `rows`, whose weights are positive, into chunks of equal length.
    pub fn cut(rows: &Batch) -> Result<Vec<Chunk>> {
        let total = rows.num_rows();
        let count = total.div_ceil(CHUNK_ROWS).max(size_of_rows(rows).div_ceil(CHUNK_BYTES)).min(total);
        let start = |chunk: usize| (total * chunk / count) as u32;
        (0..count).map(|chunk| Chunk::new(&take_rows(rows, (start(chunk)..start(chunk + 1)).collect())?)).collect()
    }

    fn new(rows: &Batch) -> Result<Chunk> {
        let is_distinct = weights(rows).iter().all(|weight| *weight == 1);
        // string views, also those inside a nested column, would keep the buffers of other rows alive
        let compact = |column: usize| -> Result<ArrayRef> {
            if !rows.column(column).data_type().is_nested() {
                return Ok(wire::compact(rows.column(column)));
            }
            let coder = Coder::new(rows.schema_ref(), vec![column])?;
            let encoded = coder.encode(rows)?;
            Ok(coder.decode((0..rows.num_rows()).map(|row| encoded.row(row)))?.remove(0))
        };
        let columns = 0..rows.num_columns() - usize::from(is_distinct);
        let columns: Vec<ArrayRef> = columns.map(compact).collect::<Result<_>>()?;
        Ok(Chunk { rows: rows.num_rows(), size: size_of_rows(rows), width: columns.len(), columns })
    }
}

/// The chunks of a layer.
pub struct Chunks {
    /// The view's columns and the weight.
    pub schema: SchemaRef,
    /// The chunks.
    pub list: Vec<Chunk>,
    /// Chunks in memory have one only if a checkpoint has asked for it.
    file: OnceLock<Arc<SsTable>>,
    charge: Charge,
}

impl Chunks {
    /// Takes a `list` of chunks that are in memory.
    pub fn new(schema: &SchemaRef, list: Vec<Chunk>, usage: &Arc<Usage>) -> Self {
        let state = list.iter().flat_map(|chunk| &chunk.columns).map(|array| array.get_array_memory_size()).sum();
        let charge = usage.charge(Sizes { state, ..Sizes::default() });
        Chunks { schema: Arc::clone(schema), list, file: OnceLock::new(), charge }
    }

    /// The chunks of `list`, whose columns are read from `file`.
    pub fn of_file(schema: &SchemaRef, list: &[Chunk], file: Arc<SsTable>, usage: &Arc<Usage>) -> Self {
        let list = list.iter().map(|chunk| Chunk { columns: Vec::new(), ..*chunk }).collect();
        let charge = usage.charge(Sizes { state: 0, filters: file.memory(), disk: file.bytes() as usize });
        Chunks { schema: Arc::clone(schema), list, file: OnceLock::from(file), charge }
    }

    /// Reads spilled chunks into memory. If they `keep_file`, checkpoints need not store them again.
    pub fn load(self, keep_file: bool, usage: &Arc<Usage>) -> Result<Chunks> {
        let mut list = self.list.clone();
        for (number, chunk) in list.iter_mut().enumerate() {
            chunk.columns = self.read(number, &Vec::from_iter(0..chunk.width))?;
        }
        let loaded = Chunks::new(&self.schema, list, usage);
        Ok(if keep_file { Chunks { file: self.file, ..loaded } } else { loaded })
    }

    /// The memory that spilling would free, in bytes.
    pub fn memory(&self) -> usize {
        self.charge.sizes.state
    }

    /// True if the chunks are in a file.
    pub fn is_spilled(&self) -> bool {
        self.charge.sizes.disk > 0
    }

    /// The view's columns, without the weight.
    pub fn all_columns(&self) -> Range<usize> {
        0..self.schema.fields().len() - 1
    }

    /// The `columns` of chunk number `chunk`.
    pub fn read(&self, chunk: usize, columns: &[usize]) -> Result<Vec<ArrayRef>> {
        columns.iter().map(|column| self.read_column(chunk, *column)).collect()
    }

    /// True if a chunk has a row more than once.
    pub fn has_copies(&self, chunk: usize) -> bool {
        self.list[chunk].width > self.all_columns().end
    }

    /// The number of copies of each row of a chunk; `None` if it is always one.
    pub fn read_copies(&self, chunk: usize) -> Result<Option<ScalarBuffer<i64>>> {
        if !self.has_copies(chunk) {
            return Ok(None);
        }
        let weight = self.all_columns().end;
        Ok(Some(self.read_column(chunk, weight)?.as_primitive::<Int64Type>().values().clone()))
    }

    /// The same chunks on the disk.
    pub fn spill(&self, usage: &Arc<Usage>) -> Result<Chunks> {
        Ok(Chunks::of_file(&self.schema, &self.list, self.file()?, usage))
    }

    /// The SSTable with the chunks, which is written on first use.
    pub fn file(&self) -> Result<Arc<SsTable>> {
        if let Some(file) = self.file.get() {
            return Ok(Arc::clone(file));
        }
        let mut writer = SsTableWriter::default();
        let mut encoder = wire::Encoder::default();
        for (number, chunk) in self.list.iter().enumerate() {
            for (column, array) in chunk.columns.iter().enumerate() {
                let values = batch_of(self.schema_of(column), vec![Arc::clone(array)], chunk.rows)?;
                writer.push(token_of(number, column), &encoder.encode(&values)?)?;
            }
        }
        let file = writer.finish(false)?.ok_or_else(|| Error::internal("a layer of a view is empty"))?;
        Ok(Arc::clone(self.file.get_or_init(|| Arc::new(file))))
    }

    fn read_column(&self, chunk: usize, column: usize) -> Result<ArrayRef> {
        if let Some(array) = self.list[chunk].columns.get(column) {
            return Ok(Arc::clone(array));
        }
        let mut found = Records::default();
        self.file()?.lookup(&[token_of(chunk, column)], &mut found)?;
        let (_, bytes) = found.iter().next().ok_or_else(|| Error::corrupt("a layer of a view lacks a column"))?;
        Ok(Arc::clone(wire::decode(Buffer::from(bytes), self.schema_of(column))?.column(0)))
    }

    fn schema_of(&self, column: usize) -> SchemaRef {
        Arc::new(Schema::new([Arc::clone(&self.schema.fields()[column])]))
    }
}

fn token_of(chunk: usize, column: usize) -> Token {
    (chunk as Token) << u32::BITS | column as Token
}
