//! Records that a target has rejected and `--skip-refused` has dropped. They stay in the store until a run has written them to the dead
//! letter table.

use crate::seal::{checksum, seal, unseal};
use crate::store::Store;
use highwater_core::error::Result;
use serde::{Deserialize, Serialize};

pub(crate) const FOLDER: &str = "skipped";

/// Records that were refused for one reason.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SkippedRecords {
    /// The source table whose dead letters they become.
    pub source: String,
    /// Their sink, checkpoint and shard, in words.
    pub place: String,
    /// The target's reason.
    pub reason: String,
    /// A number that is unique at that place for each, and its text if it has one.
    pub records: Vec<(u64, Option<String>)>,
}

impl SkippedRecords {
    /// Stores them, unless an earlier attempt has, and returns their path.
    pub fn store(&self, store: &Store) -> Result<String> {
        let numbers = Vec::from_iter(self.records.iter().map(|(number, _)| number));
        let name = checksum(format!("{} {numbers:?}", self.place).as_bytes());
        let path = format!("{FOLDER}/{}.json", &name[..16]);
        store.create(&path, seal(self)?)?;
        Ok(path)
    }

    /// All that are stored and whose path `is_new`, each with that path.
    pub fn list(store: &Store, is_new: impl Fn(&str) -> bool) -> Result<Vec<(String, Self)>> {
        let mut found = Vec::new();
        for entry in store.list(FOLDER)?.into_iter().filter(|entry| is_new(&entry.path)) {
            let Some(bytes) = store.get(&entry.path)? else { continue };
            let records = unseal(&bytes).map_err(|error| store.about(&entry.path, error))?;
            found.push((entry.path, records));
        }
        Ok(found)
    }
}
