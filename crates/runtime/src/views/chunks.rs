//! The rows of a layer: immutable chunks of columns, all in memory or all in one scratch file.
//!
//! Equal rows of a chunk are stored once. Only a chunk that has such rows has a further column, with the number of copies of each row.

use super::usage::{Charge, Sizes, Usage};
use arrow::array::{Array, ArrayRef, AsArray};
use arrow::buffer::{Buffer, ScalarBuffer};
use arrow::datatypes::{Int64Type, Schema, SchemaRef};
use highwater_checkpoint::sstable::{SCRATCH_DIRECTORY, ScratchContent};
use highwater_core::batch::changes::weights;
use highwater_core::batch::coder::Coder;
use highwater_core::batch::{BATCH_ROWS, Batch, batch_of, bytes_of, take_rows, wire};
use highwater_core::error::{Error, Result};
use std::ops::Range;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

/// Limit for the rows of a chunk.
pub const CHUNK_ROWS: usize = BATCH_ROWS;

/// Chunks of wide rows have about this size, because a read by key loads the columns of a whole chunk from the disk.
const CHUNK_BYTES: usize = 1 << 20;

/// Rows count as at least this large, so that a limit for the size of rows also limits their indexes.
const ROW_BYTES_MIN: usize = 32;

/// The size of `rows` by which chunks and layers are cut, in bytes.
pub fn size_of_rows(rows: &Batch) -> usize {
    let strings = rows.columns().iter().filter_map(|column| column.as_string_view_opt());
    let string_bytes: usize = strings.map(|column| column.total_buffer_bytes_used()).sum();
    (bytes_of([rows]) + string_bytes).max(rows.num_rows() * ROW_BYTES_MIN)
}

/// True if `rows` rows with a total of `size` bytes fill at least half of a chunk.
pub fn is_half_full(rows: usize, size: usize) -> bool {
    2 * rows >= CHUNK_ROWS || 2 * size >= CHUNK_BYTES
}

/// Some rows of a view.
#[derive(Clone)]
pub struct Chunk {
    /// The number of distinct rows.
    pub rows: usize,
    /// Their [size](size_of_rows).
    pub size: usize,
    columns: Vec<Column>,
}

#[derive(Clone)]
enum Column {
    Memory(ArrayRef),
    Disk { range: Range<u64>, checksum: u64 },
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
        let columns = columns.map(|column| compact(column).map(Column::Memory)).collect::<Result<_>>()?;
        Ok(Chunk { rows: rows.num_rows(), size: size_of_rows(rows), columns })
    }
}

/// The chunks of a layer.
pub struct Chunks {
    /// The view's columns and the weight.
    pub schema: SchemaRef,
    /// The chunks.
    pub list: Vec<Chunk>,
    file: ScratchContent,
    charge: Charge,
}

impl Chunks {
    /// Takes a `list` of chunks that are in memory.
    pub fn new(schema: &SchemaRef, list: Vec<Chunk>, usage: &Arc<Usage>) -> Self {
        let memory = |column: &Column| match column {
            Column::Memory(array) => array.get_array_memory_size(),
            Column::Disk { .. } => 0,
        };
        let state = list.iter().flat_map(|chunk| &chunk.columns).map(memory).sum();
        let charge = usage.charge(Sizes { state, ..Sizes::default() });
        Chunks { schema: Arc::clone(schema), list, file: ScratchContent::default(), charge }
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
        columns.iter().map(|column| self.read_column(&self.list[chunk], *column)).collect()
    }

    /// The number of copies of each row of a chunk; `None` if it is always one.
    pub fn read_copies(&self, chunk: usize) -> Result<Option<ScalarBuffer<i64>>> {
        let weight = self.all_columns().end;
        if self.list[chunk].columns.len() == weight {
            return Ok(None);
        }
        Ok(Some(self.read_column(&self.list[chunk], weight)?.as_primitive::<Int64Type>().values().clone()))
    }

    /// Writes the chunks to a scratch file, which lasts as long as the result.
    pub fn spill(&self, usage: &Arc<Usage>) -> Result<Chunks> {
        let mut file = ScratchContent::default();
        let mut encoder = wire::Encoder::default();
        let mut list = Vec::new();
        let mut end = 0;
        for chunk in &self.list {
            let mut columns = Vec::new();
            for column in 0..chunk.columns.len() {
                let array = self.read_column(chunk, column)?;
                let bytes = encoder.encode(&batch_of(self.schema_of(column), vec![array], chunk.rows)?)?;
                file.append(&bytes)?;
                columns.push(Column::Disk { range: end..end + bytes.len() as u64, checksum: xxh3_64(&bytes) });
                end += bytes.len() as u64;
            }
            list.push(Chunk { columns, ..*chunk });
        }
        let file = file.finish()?;
        let charge = usage.charge(Sizes { state: 0, filters: file.memory(), disk: end as usize });
        Ok(Chunks { schema: Arc::clone(&self.schema), list, file, charge })
    }

    fn read_column(&self, chunk: &Chunk, column: usize) -> Result<ArrayRef> {
        let (range, checksum) = match &chunk.columns[column] {
            Column::Memory(array) => return Ok(Arc::clone(array)),
            Column::Disk { range, checksum } => (range.clone(), *checksum),
        };
        let unreadable = |cause: &str| {
            let directory = SCRATCH_DIRECTORY.display();
            Error::unavailable(format!("the rows of a view cannot be read from {directory}: {cause}"))
                .help("check the disk, and restart the pipeline to rebuild the view")
        };
        let bytes = self.file.read(range).map_err(|error| unreadable(&error.to_string()))?;
        if xxh3_64(&bytes) != checksum {
            return Err(unreadable("their checksum differs"));
        }
        Ok(Arc::clone(wire::decode(Buffer::from_vec(bytes), self.schema_of(column))?.column(0)))
    }

    fn schema_of(&self, column: usize) -> SchemaRef {
        Arc::new(Schema::new([Arc::clone(&self.schema.fields()[column])]))
    }
}
