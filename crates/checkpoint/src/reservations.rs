//! The record of a pipeline's [reservations](Reservation): one object for each, named by its checksum.
//!
//! A reservation is recorded before it is made, and its object is deleted after it is released. So the store knows all
//! that exist, whenever a run dies and whatever its next definition is.

use crate::seal::{checksum, seal, unseal};
use crate::store::Store;
use highwater_connector::Reservation;
use highwater_core::error::{ErrorKind, Result};
use serde::{Deserialize, Serialize};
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
        let mut all = Vec::new();
        for entry in store.list(FOLDER)? {
            let bytes = store.get_within(&entry.path, BYTES_MAX);
            match bytes.and_then(|bytes| bytes.map(|bytes| unseal::<Reserved>(&bytes)).transpose()) {
                Ok(reserved) => all.extend(reserved),
                Err(error) if error.kind() == ErrorKind::Corrupt => {
                    warn!(object = entry.path, %error, "the record of a reservation, such as a replication slot, is damaged");
                }
                Err(error) => return Err(error),
            }
        }
        Ok(all)
    }
}
