//! Stores the parts of one shard, and keeps the list of them for the next commit.

use super::{DataFile, TableLayout};
use crate::file::upload::{Key, Part, PartKind, temporary_error};
use crate::storage::unique_token;
use arrow::array::{ArrayRef, AsArray, FixedSizeBinaryArray, RecordBatch};
use arrow::buffer::Buffer;
use bytes::Bytes;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::{Clock, Micros};
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_reader::ParquetRecordBatchReader;
use parquet::errors::ParquetError;
use serde::{Deserialize, Serialize};
use std::io::{Read, Seek};
use std::sync::Arc;

/// The files of one shard for one commit.
#[derive(Clone, Serialize, Deserialize)]
pub struct Prepared<F> {
    /// Makes the id of its commit unique.
    pub token: String,
    /// When the first file was stored.
    pub since: Option<Micros>,
    pub rounds: Vec<Round<F>>,
    /// True if the commit removes all files that the table has.
    pub replaces_contents: bool,
}

/// Files in which no key is twice. They replace the rows of earlier rounds. Appended files are all of one round.
#[derive(Clone, Serialize, Deserialize)]
pub struct Round<F> {
    pub files: Vec<F>,
    /// The token of the temporary file with the keys that the round deletes, if there are any.
    deleted_keys: Option<String>,
}

impl<F> Round<F> {
    fn new() -> Self {
        Round { files: Vec::new(), deleted_keys: None }
    }

    pub fn is_empty(&self) -> bool {
        self.files.is_empty() && self.deleted_keys.is_none()
    }

    /// The keys that the round deletes, in order.
    pub fn read_deleted_keys(&self, layout: &dyn TableLayout<F>) -> Result<Vec<Key>> {
        let Some(token) = &self.deleted_keys else { return Ok(Vec::new()) };
        let (storage, key) = layout.temporary_file(token)?;
        let (_, bytes) = storage.get(&key, None)?.ok_or_else(|| deleted_before_commit(&storage.url(&key)))?;
        decode_keys(bytes).map_err(|error| Error::corrupt(format!("file \"{}\": {error}", storage.url(&key))))
    }

    pub fn delete_temporary_file(&self, layout: &dyn TableLayout<F>) -> Result<()> {
        let Some(token) = &self.deleted_keys else { return Ok(()) };
        let (storage, key) = layout.temporary_file(token)?;
        storage.delete(&key)
    }
}

/// A Parquet file with the `keys` of a part. Table buckets accept no other kind of file beside the data.
fn encode_keys(keys: Vec<u8>) -> Result<Vec<u8>, ParquetError> {
    let column: ArrayRef =
        Arc::new(FixedSizeBinaryArray::try_new(size_of::<Key>() as i32, Buffer::from_vec(keys), None)?);
    let rows = RecordBatch::try_from_iter([("key", column)])?;
    let mut writer = ArrowWriter::try_new(Vec::new(), rows.schema(), None)?;
    writer.write(&rows)?;
    writer.into_inner()
}

fn decode_keys(file: Bytes) -> Result<Vec<Key>, ParquetError> {
    let mut keys = Vec::new();
    for rows in ParquetRecordBatchReader::try_new(file, 8192)? {
        let rows = rows?;
        let column = rows.columns().first().and_then(|column| column.as_fixed_size_binary_opt());
        let column = column.ok_or_else(|| ParquetError::General("it has no column of keys".into()))?;
        keys.extend(column.value_data().as_chunks().0.iter().copied().map(Key::from_le_bytes));
    }
    Ok(keys)
}

/// Fails unless files can be written beside the data files. Like any temporary file, a probe that stays is deleted as an orphan.
pub fn check_writable<F>(layout: &dyn TableLayout<F>) -> Result<()> {
    let (storage, key) = layout.temporary_file(&unique_token())?;
    let file = encode_keys(Vec::new()).map_err(|error| Error::internal(format!("an empty file: {error}")))?;
    storage.probe(&key, &file)
}

/// The error for a file that someone has taken for an orphan.
pub fn deleted_before_commit(path: &str) -> Error {
    Error::new(ErrorKind::Fenced, format!("file \"{path}\" was deleted before it was committed"))
}

/// See the module.
pub struct Uploads<F> {
    layout: Arc<dyn TableLayout<F>>,
    clock: Arc<dyn Clock>,
    pub prepared: Prepared<F>,
}

impl<F: DataFile> Uploads<F> {
    pub fn new(layout: &Arc<dyn TableLayout<F>>, clock: &Arc<dyn Clock>) -> Self {
        let prepared =
            Prepared { token: unique_token(), since: None, rounds: vec![Round::new()], replaces_contents: false };
        Uploads { layout: Arc::clone(layout), clock: Arc::clone(clock), prepared }
    }

    pub fn upload(&mut self, part: &mut Part) -> Result<()> {
        self.prepared.since.get_or_insert(self.clock.wall());
        let round = self.prepared.rounds.last_mut().expect("a round is always open");
        if part.kind == PartKind::Rows {
            round.files.push(self.layout.store(part)?);
            return Ok(());
        }
        if part.size > 0 {
            let token = unique_token();
            let (storage, key) = self.layout.temporary_file(&token)?;
            let mut keys = Vec::new();
            part.content.rewind().and_then(|()| part.content.read_to_end(&mut keys)).map_err(temporary_error)?;
            let file = encode_keys(keys).map_err(|error| Error::internal(format!("deleted keys: {error}")))?;
            storage.upload(&key, &mut file.as_slice(), file.len() as u64)?;
            round.deleted_keys = Some(token);
        }
        self.prepared.rounds.push(Round::new());
        Ok(())
    }

    /// Returns the files so far, and begins the next commit.
    pub fn take(&mut self) -> Prepared<F> {
        std::mem::replace(self, Uploads::new(&self.layout, &self.clock)).prepared
    }
}
