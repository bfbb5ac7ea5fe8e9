//! Stores the parts of one shard, and keeps the list of them for the next commit.

use super::{DataFile, TableLayout};
use crate::file::upload::{Key, Part, PartKind};
use crate::storage::unique_token;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::{Clock, Micros};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The files of one shard for one commit.
#[derive(Clone, Serialize, Deserialize)]
pub struct Prepared<F> {
    /// Makes the id of its commit unique.
    pub token: String,
    /// When the first file was stored.
    pub since: Option<Micros>,
    pub rounds: Vec<Round<F>>,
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

    /// The keys that the round deletes, in order.
    pub fn read_deleted_keys(&self, layout: &dyn TableLayout<F>) -> Result<Vec<Key>> {
        let Some(token) = &self.deleted_keys else { return Ok(Vec::new()) };
        let (storage, key) = layout.temporary_file(token)?;
        let (_, bytes) = storage.get(&key, None)?.ok_or_else(|| deleted_before_commit(&storage.url(&key)))?;
        Ok(bytes.as_chunks().0.iter().copied().map(Key::from_le_bytes).collect())
    }

    pub fn delete_temporary_file(&self, layout: &dyn TableLayout<F>) -> Result<()> {
        let Some(token) = &self.deleted_keys else { return Ok(()) };
        let (storage, key) = layout.temporary_file(token)?;
        storage.delete(&key)
    }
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
        let prepared = Prepared { token: unique_token(), since: None, rounds: vec![Round::new()] };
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
            part.upload(&storage, &key)?;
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
