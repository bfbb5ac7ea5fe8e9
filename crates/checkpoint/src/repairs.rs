//! Durable requests to repair the copies of a mirror. The running pipeline carries them out, and deletes each one when it is done.

use crate::seal::{seal, unseal};
use crate::store::{Store, nonce};
use highwater_core::error::Result;
use serde::{Deserialize, Serialize};

const FOLDER: &str = "repairs";

/// A request to make copies equal to their source.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Repair {
    /// The pipeline's names for the tables that write the copies.
    pub sinks: Vec<String>,
    /// The cause, as a clause.
    pub reason: String,
    /// What is known about the copies.
    pub kind: RepairKind,
}

/// The kind of a [`Repair`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RepairKind {
    /// The target has lost or refused rows. The rows that the pipeline keeps are right.
    Incomplete,
    /// A user has found differences. The kept rows may be wrong, too, so the tables first take a new snapshot.
    BeforeSnapshot,
    /// The same, once that snapshot is ordered.
    AfterSnapshot,
}

impl Repair {
    /// Requests the repair of copies that lack rows which the pipeline has written. It replaces earlier requests for these copies.
    pub fn request(store: &Store, sinks: Vec<String>, reason: &str) -> Result<()> {
        let mut replaced = Repair::list(store)?;
        replaced
            .retain(|(_, old)| old.kind == RepairKind::Incomplete && old.sinks.iter().all(|sink| sinks.contains(sink)));
        Repair { sinks, reason: reason.to_owned(), kind: RepairKind::Incomplete }.send(store)?;
        replaced.iter().try_for_each(|(path, _)| store.delete(path))
    }

    /// Stores the request, unless it names no table.
    pub fn send(&self, store: &Store) -> Result<()> {
        if self.sinks.is_empty() {
            return Ok(());
        }
        store.create(&format!("{FOLDER}/{}.json", nonce()?), seal(self)?).map(drop)
    }

    /// The open requests, each with its path.
    pub fn list(store: &Store) -> Result<Vec<(String, Repair)>> {
        'listing: loop {
            let mut requests = Vec::new();
            for entry in store.list(FOLDER)? {
                // a request that has vanished may have been replaced by one that this listing lacks
                let Some(bytes) = store.get(&entry.path)? else { continue 'listing };
                let request = unseal(&bytes).map_err(|error| store.about(&entry.path, error))?;
                requests.push((entry.path, request));
            }
            return Ok(requests);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::Log;
    use crate::sweep::sweep;
    use std::time::Duration;

    #[test]
    fn a_request_replaces_earlier_ones_and_outlasts_a_sweep() {
        let store = Store::in_memory("shop");
        let mut log = Log::read(&store).unwrap();
        log.start(1, "00", "0.4.0").unwrap();
        for reason in ["first", "second"] {
            Repair::request(&store, vec!["orders".to_owned()], reason).unwrap();
        }
        store.put("control/old", "x".into()).unwrap();
        assert_eq!(sweep(&store, &mut log, 1, &[], i64::MAX, Duration::ZERO).unwrap().objects, 1);
        let open = Repair::list(&store).unwrap();
        assert_eq!(Vec::from_iter(open.iter().map(|(_, request)| request.reason.as_str())), ["second"]);
    }
}
