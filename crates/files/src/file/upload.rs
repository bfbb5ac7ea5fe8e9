//! Encodes rows into parts that are uploaded whole, for files in stores and for tables of a lake.
//!
//! ```text
//! rows ─▶ Parts: an open part for each partition ─▶ complete Part ── Destination::upload … Destination::commit
//! ```
//! A part grows in memory, and then in a temporary file without a name, which no crash leaves behind. So a store that
//! is unavailable breaks no open upload, and a failed upload can be repeated.

mod publisher;
mod shard;
mod upserts;

pub(crate) use publisher::UploadPublisher;
pub(crate) use shard::UploadShard;
pub(crate) use upserts::{Key, UpsertBuffer};

use super::backlog::Backlog;
use super::sink::Rolling;
use crate::storage::Storage;
use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::{Float32Type, Float64Type};
use highwater_connector::ShardName;
use highwater_core::batch::Batch;
use highwater_core::error::{Error, Result};
use highwater_core::fail;
use highwater_core::time::{Clock, Epoch};
use highwater_format::WriteFile;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, Seek, Write};
use std::sync::Arc;
use std::time::Duration;
use tempfile::SpooledTempFile;

/// Size at which a part moves from memory to a temporary file.
const MEMORY_BYTES: usize = 1 << 20;

/// The directories and the format of a table's files.
pub(crate) trait Layout: Send + Sync {
    /// The rows of each [partition](Part::partition), with only the columns that are stored in files.
    fn distribute(&self, rows: &Batch) -> Result<BTreeMap<String, Batch>>;
    /// A writer for the next file.
    fn writer(&self) -> Result<Box<dyn WriteFile>>;
}

/// Receives the parts of one shard.
pub(crate) trait Destination: Send {
    /// Stores a part.
    fn upload(&mut self, part: &mut Part) -> Result<()>;
    /// Makes the parts since the last commit visible. They have all rows up to checkpoint `epoch`, if there are checkpoints.
    fn commit(&mut self, epoch: Option<Epoch>) -> Result<()>;
    /// True if the end of the input needs a commit even without rows.
    fn needs_commit(&self) -> bool {
        false
    }
    /// See [`Publisher::other_markers`](highwater_connector::Publisher::other_markers).
    fn other_markers(&mut self) -> Vec<(ShardName, Epoch)> {
        Vec::new()
    }
    /// The time without uploads after which [`Destination::maintain`] is called, if ever.
    fn maintenance_interval(&self) -> Option<Duration> {
        None
    }
    /// Compacts and expires files. Failures are only logged.
    fn maintain(&mut self) {}
}

/// The content of a file.
pub struct Part {
    pub kind: PartKind,
    /// The partition as the layout names it: usually its directory with a slash at the end, which is empty without partitions.
    pub partition: String,
    pub content: SpooledTempFile,
    pub size: u64,
    /// Indexes of the columns that have a NaN, which the statistics of Parquet leave out.
    pub nan_columns: BTreeSet<usize>,
}

/// The meaning of a part's content.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum PartKind {
    Rows,
    /// The [keys](Key) that a round of upserts deletes, 16 bytes each. It follows the round's parts, which have no key twice.
    DeletedKeys,
}

impl Part {
    fn new(kind: PartKind, partition: &str) -> Part {
        let content = SpooledTempFile::new(MEMORY_BYTES);
        Part { kind, partition: partition.to_owned(), content, size: 0, nan_columns: BTreeSet::new() }
    }

    /// Writes the part to `key`.
    pub fn upload(&mut self, storage: &Storage, key: &str) -> Result<()> {
        self.content.rewind().map_err(temporary_error)?;
        storage.upload(key, &mut self.content, self.size)
    }

    fn append(&mut self, bytes: &[u8]) -> Result<()> {
        self.size += bytes.len() as u64;
        self.content.write_all(bytes).map_err(temporary_error)
    }
}

fn has_nan(column: &ArrayRef) -> bool {
    column.as_primitive_opt::<Float64Type>().is_some_and(|values| values.iter().flatten().any(f64::is_nan))
        || column.as_primitive_opt::<Float32Type>().is_some_and(|values| values.iter().flatten().any(f32::is_nan))
}

pub(crate) fn temporary_error(error: io::Error) -> Error {
    Error::unavailable(format!("cannot use a temporary file in {}: {error}", std::env::temp_dir().display()))
        .help("make room there, or set TMPDIR")
}

/// The parts of a shard since its last commit.
pub(crate) struct Parts {
    layout: Arc<dyn Layout>,
    /// None for a single file.
    rolling: Option<Rolling>,
    clock: Arc<dyn Clock>,
    open: BTreeMap<String, OpenPart>,
    complete: VecDeque<Part>,
    upserts: Option<UpsertBuffer>,
    backlog: Backlog,
    writes: u64,
    /// Time of the first row since the last commit.
    since: Option<Duration>,
    /// True if a part has reached `sink.rolling.bytes`, or the upserts their limit.
    full: bool,
}

/// A part that is being encoded.
pub(crate) struct OpenPart {
    part: Part,
    writer: Box<dyn WriteFile>,
    /// Number of its last write, to find the part that was written longest ago.
    written: u64,
}

impl OpenPart {
    pub fn new(partition: &str, writer: Box<dyn WriteFile>) -> OpenPart {
        OpenPart { part: Part::new(PartKind::Rows, partition), writer, written: 0 }
    }

    pub fn write(&mut self, rows: &Batch) -> Result<()> {
        self.writer.write(rows)?;
        self.part.nan_columns.extend((0..rows.num_columns()).filter(|index| has_nan(rows.column(*index))));
        self.part.append(&self.writer.take()?)
    }

    pub fn finish(mut self) -> Result<Part> {
        self.part.append(&self.writer.finish()?)?;
        Ok(self.part)
    }
}

impl Parts {
    pub fn new(layout: Arc<dyn Layout>, rolling: Option<Rolling>, clock: &Arc<dyn Clock>) -> Parts {
        let clock = Arc::clone(clock);
        Parts {
            layout,
            rolling,
            clock,
            open: BTreeMap::new(),
            complete: VecDeque::new(),
            upserts: None,
            backlog: Backlog::default(),
            writes: 0,
            since: None,
            full: false,
        }
    }

    /// Encodes later rows by `layout`. No part may be open.
    pub fn set_layout(&mut self, layout: Arc<dyn Layout>) {
        self.layout = layout;
    }

    /// Buffers rows in `upserts`, so that only the last change of each key in a round is written.
    pub fn with_upserts(self, upserts: Option<UpsertBuffer>) -> Parts {
        Parts { upserts, ..self }
    }

    pub fn write(&mut self, rows: &Batch) -> Result<()> {
        if rows.num_rows() == 0 {
            return Ok(());
        }
        self.since.get_or_insert(self.clock.monotonic());
        let Some(upserts) = &mut self.upserts else { return self.encode(rows) };
        upserts.add(rows)?;
        if upserts.is_full() {
            self.close_round()?;
            self.full = true;
        }
        Ok(())
    }

    /// Gives the complete parts to `upload`. One for which it fails is given again in the next call.
    pub fn upload_complete(&mut self, mut upload: impl FnMut(&mut Part) -> Result<()>) -> Result<()> {
        while let Some(part) = self.complete.front_mut() {
            upload(part)?;
            self.complete.pop_front();
            fail::point("publish.mid")?;
        }
        Ok(())
    }

    fn encode(&mut self, rows: &Batch) -> Result<()> {
        for (directory, rows) in self.layout.distribute(rows)? {
            if !self.backlog.keep(&directory, &rows)? {
                self.write_part(&directory, &rows)?;
            }
        }
        if self.backlog.is_full() { self.write_backlog() } else { Ok(()) }
    }

    fn write_part(&mut self, directory: &str, rows: &Batch) -> Result<()> {
        let mut open = self.open.remove(directory).map_or_else(|| self.begin(directory), Ok)?;
        self.writes += 1;
        open.written = self.writes;
        open.write(rows)?;
        if self.rolling.as_ref().is_some_and(|rolling| open.writer.size() >= rolling.bytes) {
            self.full = true;
            return self.close(open);
        }
        self.open.insert(directory.to_owned(), open);
        Ok(())
    }

    fn write_backlog(&mut self) -> Result<()> {
        for (directory, batches) in self.backlog.take() {
            batches.iter().try_for_each(|rows| self.write_part(&directory, rows))?;
        }
        Ok(())
    }

    fn begin(&mut self, directory: &str) -> Result<OpenPart> {
        if self.rolling.as_ref().is_some_and(|rolling| self.open.len() >= rolling.open_max) {
            let oldest = self.open.iter().min_by_key(|(_, open)| open.written).map(|(directory, _)| directory.clone());
            if let Some(oldest) = oldest.and_then(|directory| self.open.remove(&directory)) {
                self.backlog.defer(&oldest.part.partition);
                self.close(oldest)?;
            }
        }
        Ok(OpenPart::new(directory, self.layout.writer()?))
    }

    fn close(&mut self, open: OpenPart) -> Result<()> {
        self.complete.push_back(open.finish()?);
        Ok(())
    }

    /// Completes all parts, for a commit.
    pub fn close_all(&mut self) -> Result<()> {
        if self.is_single() && self.open.is_empty() {
            // There is a file even if there are no rows.
            let empty = self.begin("")?;
            self.close(empty)?;
        }
        self.close_round()?;
        (self.since, self.full) = (None, false);
        Ok(())
    }

    /// Encodes the rows that wait, and completes the open parts.
    fn close_round(&mut self) -> Result<()> {
        let round = self.upserts.as_mut().and_then(UpsertBuffer::take);
        let deleted_keys = round.map(|round| round.reduce(|rows| self.encode(rows))).transpose()?;
        self.write_backlog()?;
        self.backlog = Backlog::default();
        std::mem::take(&mut self.open).into_values().try_for_each(|open| self.close(open))?;
        if let Some(keys) = deleted_keys {
            let mut part = Part::new(PartKind::DeletedKeys, "");
            part.append(&Vec::from_iter(keys.into_iter().flat_map(Key::to_le_bytes)))?;
            self.complete.push_back(part);
        }
        Ok(())
    }

    fn is_single(&self) -> bool {
        self.rolling.is_none()
    }

    pub fn is_full(&self) -> bool {
        self.full
    }

    fn has_rows(&self) -> bool {
        self.since.is_some()
    }

    /// True if the rolling policy asks for a commit.
    fn is_due(&self) -> bool {
        let age = self.since.map(|since| self.clock.monotonic().saturating_sub(since));
        let interval = self.rolling.as_ref().and_then(|rolling| rolling.interval);
        self.full || age.zip(interval).is_some_and(|(age, interval)| age >= interval)
    }
}
