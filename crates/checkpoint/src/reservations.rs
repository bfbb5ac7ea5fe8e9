//! The record of a pipeline's [reservations](Reservation): one object for each, named by its checksum.
//!
//! A reservation is recorded before it is made, and its object is deleted after it is released. So the store knows all
//! that exist, whenever a run dies and whatever its next definition is.

use crate::seal::{checksum, seal, unseal};
use crate::store::Store;
use highwater_connector::Reservation;
use highwater_core::error::{ErrorKind, Result};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use tracing::warn;

const FOLDER: &str = "reservations";
const BYTES_MAX: u64 = 1 << 20;

/// A reservation of a pipeline.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reserved {
    /// The table that it was made for.
    pub table: String,
    /// The reservation.
    pub reservation: Reservation,
    /// A user's savepoint of the last checkpoint that has the table. It cannot be restored without the reservation.
    pub savepoint: Option<String>,
}

impl Reserved {
    /// The path of its object.
    pub fn path(&self) -> Result<String> {
        Ok(format!("{FOLDER}/{}.json", &checksum(&seal(self)?)[..16]))
    }

    /// Records it.
    pub fn write(&self, store: &Store) -> Result<()> {
        store.create(&self.path()?, seal(self)?).map(drop)
    }

    /// Deletes its record.
    pub fn delete(&self, store: &Store) -> Result<()> {
        store.delete(&self.path()?)
    }

    /// Reads all records. A damaged one is left out with a warning: no result depends on it.
    pub fn read_all(store: &Store) -> Result<Vec<Reserved>> {
        Reserved::read_expecting(store, &[])
    }

    /// As [`Reserved::read_all`]. The `expected` records are recognized by the names of their objects, so the restart of a mirror takes
    /// one request and not one for each table.
    pub fn read_expecting(store: &Store, expected: &[Reserved]) -> Result<Vec<Reserved>> {
        let mut by_path = HashMap::new();
        for reserved in expected {
            by_path.insert(reserved.path()?, reserved);
        }
        let mut all = Vec::new();
        let mut unknown = Vec::new();
        for entry in store.list(FOLDER)? {
            match by_path.remove(&entry.path) {
                Some(reserved) => all.push(reserved.clone()),
                None => unknown.push(entry.path),
            }
        }
        all.extend(store.concurrently(&unknown, |path| read(store, path))?.into_iter().flatten());
        Ok(all)
    }

    /// Changes the records in `store` from `recorded` to `current`.
    pub fn replace_all(store: &Store, recorded: &[Reserved], current: &[Reserved]) -> Result<()> {
        let added = Vec::from_iter(current.iter().filter(|reserved| !recorded.contains(reserved)));
        store.concurrently(&added, |reserved| reserved.write(store))?;
        let removed = Vec::from_iter(recorded.iter().filter(|reserved| !current.contains(reserved)));
        store.concurrently(&removed, |reserved| reserved.delete(store)).map(drop)
    }
}

fn read(store: &Store, path: &str) -> Result<Option<Reserved>> {
    let bytes = store.get_within(path, BYTES_MAX);
    match bytes.and_then(|bytes| bytes.map(|bytes| unseal::<Reserved>(&bytes)).transpose()) {
        Err(error) if error.kind() == ErrorKind::Corrupt => {
            warn!(object = path, %error, "the record of a reservation, such as a replication slot, is damaged");
            Ok(None)
        }
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_stored_records_whichever_are_expected() {
        let reserved = |number: usize| Reserved {
            table: format!("t{number:03}"),
            reservation: Reservation {
                connector: "postgres".into(),
                name: format!("slot_{number}"),
                description: String::new(),
                command: String::new(),
                details: Default::default(),
                splits: Vec::new(),
            },
            savepoint: None,
        };
        let all = Vec::from_iter((0..100).map(reserved));
        let store = Store::in_memory("p");
        Reserved::replace_all(&store, &[], &all[..60]).unwrap();
        Reserved::replace_all(&store, &all[..60], &all[20..80]).unwrap();
        for expected in [&all[..0], &all[..50], &all[..]] {
            let mut found = Reserved::read_expecting(&store, expected).unwrap();
            found.sort_by(|one, other| one.table.cmp(&other.table));
            assert_eq!(found, all[20..80]);
        }
    }
}
