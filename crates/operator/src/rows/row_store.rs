//! Append-only rows in columns, read by their numbers.
//!
//! Rows stay in the batches in which they were added, so a row is written once however large the store grows. Only small batches are
//! concatenated. Rows are removed only in bulk, which renumbers the others.

use arrow::array::{Array, ArrayRef};
use arrow::compute::{concat_batches, interleave};
use arrow::datatypes::SchemaRef;
use highwater_core::batch::wire::compact_views;
use highwater_core::batch::{BATCH_ROWS, Batch, batch_of, bytes_of, from_arrow, select_rows};
use highwater_core::error::{Error, Result};
use std::sync::Arc;

/// Batches with fewer rows are concatenated with their neighbours.
const CHUNK_ROWS_MIN: usize = BATCH_ROWS / 16;

/// Stride of the sparse index from rows to chunks. It is shorter than most chunks, so a lookup rarely scans further.
const DIRECTORY_ROWS: usize = 128;

/// Mean length from which ranges of consecutive rows are copied as slices, rather than row by row.
const RANGE_ROWS_MIN: usize = 24;

/// Limit of rows in a store. It leaves callers some numbers of their own, for rows that they are about to add and for "none".
const ROWS_MAX: usize = 4_000_000_000;

/// Rows, numbered from 0 in the order in which they were added.
pub struct RowStore {
    schema: SchemaRef,
    chunks: Vec<Batch>,
    /// The number of the first row of each chunk.
    starts: Vec<u32>,
    /// The chunk of every [`DIRECTORY_ROWS`]th row. A binary search of `starts` would cost more than reading a row does.
    directory: Vec<u32>,
    rows: u32,
    bytes: usize,
}

/// Some rows of a store, located once for all columns that are read of them.
pub enum Selection<'a> {
    /// Consecutive rows of one chunk, as in a join where each row of a batch has one partner.
    Slice(Batch),
    /// Rows in any order, which are gathered from their chunks.
    Scattered {
        /// The chunks that are read.
        chunks: Vec<&'a Batch>,
        /// For each row: its chunk in `chunks`, and its index there.
        indices: Vec<(usize, usize)>,
    },
}

impl RowStore {
    /// An empty store for rows of `schema`.
    pub fn new(schema: SchemaRef) -> Self {
        RowStore { schema, chunks: Vec::new(), starts: Vec::new(), directory: Vec::new(), rows: 0, bytes: 0 }
    }

    /// The number of rows, which is also the number that the next row gets.
    pub fn rows(&self) -> u32 {
        self.rows
    }

    /// Memory in use, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds `rows`, as a copy if they would keep much other memory alive: the rest of a sliced batch, or a network buffer.
    pub fn push_trimmed(&mut self, rows: &Batch) -> Result<()> {
        let bytes = bytes_of([rows]);
        if rows.get_array_memory_size() <= bytes + bytes / 16 && rows.columns().iter().all(starts_its_buffers) {
            return self.push(rows.clone());
        }
        // Arrow returns a single batch as it is
        self.push(concat_batches(&self.schema, [rows, &rows.slice(0, 0)]).map_err(from_arrow)?)
    }

    /// Adds `rows`, which own their buffers.
    pub fn push(&mut self, rows: Batch) -> Result<()> {
        let mut chunk = compact_views(&rows)?;
        // chunks of similar length only, so that no row is copied more often than the logarithm of CHUNK_ROWS_MIN
        while let Some(last) = self.chunks.pop_if(|last| last.num_rows() < CHUNK_ROWS_MIN.min(2 * chunk.num_rows())) {
            self.rows = self.starts.pop().expect("each chunk has a start");
            self.bytes -= last.get_array_memory_size();
            chunk = concat_batches(&self.schema, [&last, &chunk]).map_err(from_arrow)?;
        }
        self.push_shared(chunk)
    }

    /// Adds `rows` without any copy, to a store that is dropped soon.
    pub fn push_shared(&mut self, rows: Batch) -> Result<()> {
        if self.rows as usize + rows.num_rows() > ROWS_MAX {
            return Err(Error::invalid(format!("it holds more than {ROWS_MAX} rows on one worker"))
                .help("run it on more workers, or SET 'state_ttl'"));
        }
        if rows.num_rows() > 0 {
            self.bytes += rows.get_array_memory_size();
            self.starts.push(self.rows);
            // the entries of chunks that were concatenated into this one are replaced
            self.directory.truncate((self.rows as usize).div_ceil(DIRECTORY_ROWS));
            self.rows += rows.num_rows() as u32;
            self.directory.resize((self.rows as usize).div_ceil(DIRECTORY_ROWS), self.chunks.len() as u32);
            self.chunks.push(rows);
        }
        Ok(())
    }

    /// The stored batches, as `(number of the first row, batch)`.
    pub fn chunks(&self) -> impl Iterator<Item = (u32, &Batch)> {
        self.starts.iter().copied().zip(&self.chunks)
    }

    /// Locates the rows with these `numbers`, of which there must be at least one. Consecutive rows of one chunk will not be copied.
    pub fn select(&self, numbers: &[u32]) -> Selection<'_> {
        let chunk = self.chunk_of(numbers[0]);
        let (rows, offset) = (&self.chunks[chunk], (numbers[0] - self.starts[chunk]) as usize);
        match offset + numbers.len() <= rows.num_rows() && numbers.is_sorted_by(|a, b| a + 1 == *b) {
            true => Selection::Slice(rows.slice(offset, numbers.len())),
            false => self.scattered(numbers),
        }
    }

    fn scattered(&self, numbers: &[u32]) -> Selection<'_> {
        let mut chunks = Vec::new();
        // Arrow looks at every array that it is given, so it gets only the chunks that are read
        let mut selected = vec![u32::MAX; self.chunks.len()];
        let locate = |number: &u32| {
            let chunk = self.chunk_of(*number);
            if selected[chunk] == u32::MAX {
                selected[chunk] = chunks.len() as u32;
                chunks.push(&self.chunks[chunk]);
            }
            (selected[chunk] as usize, (number - self.starts[chunk]) as usize)
        };
        let indices = numbers.iter().map(locate).collect();
        Selection::Scattered { chunks, indices }
    }

    #[inline]
    fn chunk_of(&self, number: u32) -> usize {
        let mut chunk = self.directory[number as usize / DIRECTORY_ROWS] as usize;
        while self.starts.get(chunk + 1).is_some_and(|next| *next <= number) {
            chunk += 1;
        }
        chunk
    }

    fn slices(&self, numbers: &[u32]) -> Vec<Batch> {
        let mut slices = Vec::new();
        for mut range in numbers.chunk_by(|a, b| a + 1 == *b) {
            while let Some(&first) = range.first() {
                let chunk = self.chunk_of(first);
                let offset = (first - self.starts[chunk]) as usize;
                let length = range.len().min(self.chunks[chunk].num_rows() - offset);
                slices.push(self.chunks[chunk].slice(offset, length));
                range = &range[length..];
            }
        }
        slices
    }

    fn copy_ranges(&self, numbers: &[u32]) -> Result<Batch> {
        let mut slices = self.slices(numbers);
        if let [only] = slices.as_slice() {
            // Arrow returns a single batch as it is
            slices.push(only.slice(0, 0));
        }
        concat_batches(&self.schema, &slices).map_err(from_arrow)
    }

    /// The rows with these `numbers`. If they form long ranges, they share the memory of the store.
    pub fn shared_batches(&self, numbers: &[u32]) -> Result<Vec<Batch>> {
        if count_ranges(numbers) * CHUNK_ROWS_MIN <= numbers.len() {
            return Ok(self.slices(numbers));
        }
        self.batches(numbers).collect()
    }

    /// The rows with these `numbers`, as one batch.
    pub fn batch(&self, numbers: &[u32]) -> Result<Batch> {
        concat_batches(&self.schema, &self.shared_batches(numbers)?).map_err(from_arrow)
    }

    /// Keeps the rows whose flags in `is_kept` are set, and numbers them from 0 in their order.
    pub fn retain(&mut self, is_kept: &[bool]) -> Result<()> {
        let old = std::mem::replace(self, RowStore::new(Arc::clone(&self.schema)));
        for (start, chunk) in old.starts.into_iter().zip(old.chunks) {
            let kept = super::flagged_indices(&is_kept[start as usize..][..chunk.num_rows()]);
            if !kept.is_empty() {
                self.push(select_rows(&chunk, kept)?)?;
            }
        }
        Ok(())
    }

    /// Copies of the rows with these `numbers`, in batches of [`BATCH_ROWS`].
    pub fn batches(&self, numbers: &[u32]) -> impl Iterator<Item = Result<Batch>> {
        numbers.chunks(BATCH_ROWS).map(|numbers| {
            if count_ranges(numbers) * RANGE_ROWS_MIN <= numbers.len() {
                return self.copy_ranges(numbers);
            }
            let selection = self.scattered(numbers);
            let columns = (0..self.schema.fields().len()).map(|column| selection.column(column));
            batch_of(Arc::clone(&self.schema), columns.collect::<Result<_>>()?, numbers.len())
        })
    }
}

/// The number of ranges of consecutive `numbers`.
fn count_ranges(numbers: &[u32]) -> usize {
    1 + numbers.windows(2).filter(|pair| pair[0] + 1 != pair[1]).count()
}

/// False for a column that was decoded in place from a message. Arrow does not know the size of the allocation around that.
fn starts_its_buffers(column: &ArrayRef) -> bool {
    let data = column.to_data();
    data.child_data().is_empty() && data.buffers().iter().all(|buffer| buffer.ptr_offset() == 0)
}

impl Selection<'_> {
    /// The rows' values in `column`.
    pub fn column(&self, column: usize) -> Result<ArrayRef> {
        match self {
            Selection::Slice(rows) => Ok(Arc::clone(rows.column(column))),
            Selection::Scattered { chunks, indices } => {
                let arrays: Vec<&dyn Array> = chunks.iter().map(|chunk| chunk.column(column).as_ref()).collect();
                interleave(&arrays, indices).map_err(from_arrow)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::{AsArray, UInt32Array};
    use arrow::datatypes::UInt32Type;

    #[test]
    fn rows_keep_their_numbers_whatever_the_batches() {
        let all = Batch::try_from_iter([("n", Arc::new(UInt32Array::from_iter_values(0..50_000)) as _)]).unwrap();
        let mut store = RowStore::new(all.schema());
        for length in [1, 0, 9000, 3, 2, 5000].into_iter().chain([7; 1000]) {
            store.push_trimmed(&all.slice(store.rows() as usize, length)).unwrap();
        }
        assert!(store.chunks.len() < 20, "{} chunks", store.chunks.len());
        assert!(store.bytes() < 5 * store.rows() as usize, "slices do not keep their batch: {}", store.bytes());
        let numbers: Vec<u32> = (0..store.rows()).map(|n| n * 7919 % store.rows()).collect();
        let values = |rows: Result<Batch>| rows.unwrap().column(0).as_primitive::<UInt32Type>().values().to_vec();
        assert_eq!(store.batches(&numbers).flat_map(values).collect::<Vec<_>>(), numbers);
        for start in (0..store.rows() - 40).step_by(13) {
            let numbers: Vec<u32> = (start..start + 40).collect();
            let column = store.select(&numbers).column(0).unwrap();
            assert_eq!(column.as_primitive::<UInt32Type>().values()[..], numbers);
        }
        let is_kept: Vec<bool> = (0..store.rows()).map(|n| n % 100 > 0 && !(9000..15_000).contains(&n)).collect();
        let kept = crate::rows::flagged_indices(&is_kept);
        assert_eq!(values(store.batch(&kept)), kept);
        store.retain(&is_kept).unwrap();
        assert_eq!(values(store.batch(&Vec::from_iter(0..store.rows()))), kept);
    }
}
