//! Durable markers for tables whose change stream has a gap. After a restart these tables take a new snapshot.
//!
//! A gap is often found in the middle of a database's log, where the next generation would find it only by running into it again. A record is
//! settled by the first checkpoint of a later generation, which has the new snapshot or says that it is awaited.

use crate::seal::{checksum, seal, unseal};
use crate::store::Store;
use highwater_connector::table_status::TableStatus;
use highwater_core::error::Result;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

const FOLDER: &str = "gaps";

/// Follows the name in the record of a table that could not be read.
const UNREADABLE: &str = "\0unreadable";

/// The tables with unsettled gaps.
#[derive(Default)]
pub struct Gaps {
    digests: BTreeSet<String>,
}

impl Gaps {
    /// Records that `generation` has found a gap in `table`.
    pub fn record(store: &Store, generation: u64, table: &str) -> Result<()> {
        store.create(&format!("{FOLDER}/{generation}-{}", digest(table)), table.to_owned().into()).map(drop)
    }

    /// Records that `generation` could not read `table`, so that its snapshot may fail as well.
    pub fn record_unreadable(store: &Store, generation: u64, table: &str) -> Result<()> {
        Gaps::record(store, generation, &format!("{table}{UNREADABLE}"))
    }

    /// True if `table` could not be read.
    pub fn is_unreadable(&self, table: &str) -> bool {
        !self.digests.is_empty() && self.contains(&format!("{table}{UNREADABLE}"))
    }

    /// The gaps behind a checkpoint of `generation`. The records of earlier generations are deleted.
    pub fn after(store: &Store, generation: u64) -> Result<Gaps> {
        let mut digests = BTreeSet::new();
        for entry in store.list(FOLDER)? {
            let name = entry.path.rsplit('/').next().and_then(|name| name.split_once('-'));
            match name.filter(|(found_by, _)| found_by.parse().is_ok_and(|found_by: u64| found_by >= generation)) {
                Some((_, digest)) => drop(digests.insert(digest.to_owned())),
                None => store.delete(&entry.path)?,
            }
        }
        Ok(Gaps { digests })
    }

    /// True if `table` has a gap.
    pub fn contains(&self, table: &str) -> bool {
        self.digests.contains(&digest(table))
    }
}

/// A table that is set aside because its copy has refused a row. Only the next generation learns of it, so any other restart tries the table at once.
#[derive(Serialize, Deserialize)]
pub struct Refusal {
    /// The row and the reason.
    pub status: TableStatus,
    /// The number of snapshots that have been refused since.
    pub repeats: u32,
}

#[derive(Serialize, Deserialize)]
struct Refusals {
    tables: BTreeMap<String, Refusal>,
}

impl Refusal {
    /// Records the `refusals` with which `generation` ends, by table.
    pub fn record(store: &Store, generation: u64, refusals: BTreeMap<String, Refusal>) -> Result<()> {
        store.create(&refusals_path(generation), seal(&Refusals { tables: refusals })?).map(drop)
    }

    /// The refusals that the predecessor of `generation` has recorded.
    pub fn read_before(store: &Store, generation: u64) -> Result<BTreeMap<String, Refusal>> {
        let path = refusals_path(generation.saturating_sub(1));
        let Some(bytes) = store.get(&path)? else { return Ok(BTreeMap::new()) };
        unseal(&bytes).map(|Refusals { tables }| tables).map_err(|error| store.about(&path, error))
    }
}

fn refusals_path(generation: u64) -> String {
    format!("{FOLDER}/{generation}-refusals")
}

fn digest(table: &str) -> String {
    checksum(table.as_bytes())[..16].to_owned()
}
