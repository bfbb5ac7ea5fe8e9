//! File formats: reading and writing whole files, some of which are more than a sequence of records.
//!
//! ```text
//! batch ── WriteFile ──▶ bytes of one file          ReadAt ── ReadRows ──▶ batch
//! ```
//! Parquet and Avro's object container files have their own schema and are not a stream of records, so a topic cannot carry them.

use crate::column_mapping::ColumnMapping;
use crate::ranges::ColumnRanges;
use highwater_core::batch::Batch;
use highwater_core::error::{Error, Result};
use std::io::{self, Read};
use std::sync::Arc;

/// A file with random access.
pub trait ReadAt: Send + Sync {
    /// The size in bytes.
    fn size(&self) -> u64;
    /// Fills `buffer` with the bytes from `offset` on.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
}

/// Reads the rows of one split of a file, in order.
pub trait ReadRows {
    /// Skips the first `rows` rows. Called before any row is read.
    ///
    /// # Errors
    /// If there are fewer rows.
    fn skip(&mut self, rows: u64) -> Result<()>;
    /// Skips the next rows as far as the file's statistics show that they are outside of `ranges`. Returns their number.
    fn skip_outside(&mut self, _ranges: &ColumnRanges) -> u64 {
        0
    }
    /// Returns the next rows as the file stores them, with the columns that the mapping reads: at least one row, or None at the end.
    ///
    /// # Errors
    /// The problem with the file, and its place in the file, without the file's name.
    fn next_stored(&mut self) -> Result<Option<Batch>>;
    /// The mapping from stored rows to those of the table.
    fn mapping(&self) -> &ColumnMapping;
    /// Returns the next rows of the table, at least one; None at the end.
    ///
    /// # Errors
    /// The problem with the file or one of its rows, and its place in the file, without the file's name.
    fn next(&mut self) -> Result<Option<Batch>> {
        let Some(stored) = self.next_stored()? else { return Ok(None) };
        let rows = self.mapping().apply(stored.columns(), stored.num_rows());
        rows.map(Some).map_err(|bad| Error::data(bad.reason).within(self.place(bad.index)))
    }
    /// The place in the file of row `row` of the last batch: `row group 3, row 17`.
    fn place(&self, row: usize) -> String;
}

/// Writes rows into one file.
pub trait WriteFile: Send {
    /// Adds rows. Their columns are matched with those of the table by position.
    fn write(&mut self, rows: &Batch) -> Result<()>;
    /// Takes the bytes that are ready. They follow those of the last call.
    fn take(&mut self) -> Result<Vec<u8>>;
    /// Approximate size of the file so far in bytes, including bytes already taken.
    fn size(&self) -> u64;
    /// Completes the file and returns its last bytes.
    fn finish(self: Box<Self>) -> Result<Vec<u8>>;
}

/// Reads a file sequentially from an offset on.
pub struct FileStream {
    file: Arc<dyn ReadAt>,
    offset: u64,
}

impl FileStream {
    /// Starts at the beginning of `file`.
    pub fn new(file: Arc<dyn ReadAt>) -> Self {
        FileStream::at(file, 0)
    }

    /// Starts at `offset`.
    pub fn at(file: Arc<dyn ReadAt>, offset: u64) -> Self {
        FileStream { file, offset }
    }
}

impl Read for FileStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let rest = self.file.size().saturating_sub(self.offset);
        let length = buffer.len().min(usize::try_from(rest).unwrap_or(usize::MAX));
        self.file.read_exact_at(&mut buffer[..length], self.offset)?;
        self.offset += length as u64;
        Ok(length)
    }
}

/// The error for a file with only `available` rows, of which `rows` were read before.
pub(crate) fn too_few(available: u64, rows: u64) -> Error {
    Error::unavailable(format!("{rows} rows of it were read before, and it has only {available} now"))
}
