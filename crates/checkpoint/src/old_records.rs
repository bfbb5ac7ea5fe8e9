//! Keeps the records that a sweep drops from the log for as long as their checkpoints are still in the store, so that a replay can use them.
//!
//! Every start reads the whole log, so it has to stay short. The dropped records go into one object beside the oldest checkpoint that stays.
//! Nothing refers to that object, so it is swept by its age, like the state of those checkpoints.

use crate::log::{Log, Record};
use crate::seal::{seal, unseal};
use crate::store::Store;
use crate::sweep::kept_checkpoints;
use highwater_core::error::Result;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How far a replay can go back from the newest checkpoint.
pub const REACH: Duration = Duration::from_mins(10);

const NAME: &str = "old-records.json";

#[derive(Serialize, Deserialize)]
struct OldRecords {
    records: Vec<(u64, Record)>,
}

/// Saves the records of `log` that the next sweep drops if it keeps `retain` checkpoints.
pub fn save(store: &Store, log: &Log, retain: usize) -> Result<()> {
    let Some(oldest) = kept_checkpoints(log, retain).min_by_key(|committed| committed.number) else { return Ok(()) };
    let numbers = log.journal().boundary().number + 1..oldest.number;
    let records = Vec::from_iter(log.records().iter().filter(|(number, _)| numbers.contains(number)).cloned());
    if records.is_empty() {
        return Ok(());
    }
    store.create(&format!("g{}/e{}/{NAME}", oldest.generation, oldest.epoch), seal(&OldRecords { records })?).map(drop)
}

/// The log in `store` together with its saved records of the last [`REACH`]. It is only for reading.
pub(crate) fn read_log(store: &Store) -> Result<Log> {
    // Records are saved before they are dropped, so none is missed in this order.
    let mut log = Log::read(store)?;
    let newest = log.checkpoints().flat_map(|committed| committed.bindings.last()).next_back();
    let Some(newest) = newest.map(|binding| binding.wall).filter(|_| log.journal().boundary().number > 0) else {
        return Ok(log);
    };
    let paths = BTreeSet::from_iter(store.list("")?.into_iter().map(|entry| entry.path));
    let saved = Vec::from_iter(paths.iter().filter(|path| path.rsplit('/').next() == Some(NAME)));
    // A replay only reaches less far without an object that was swept meanwhile, or is damaged.
    let read = |path: &&String| Ok(store.get(path)?.and_then(|bytes| unseal::<OldRecords>(&bytes).ok()));
    let mut records =
        BTreeMap::from_iter(store.concurrently(&saved, read)?.into_iter().flatten().flat_map(|old| old.records));

    // The last checkpoint before that time is the one that a replay restores.
    let since = newest.saturating_sub(REACH.as_micros() as i64);
    let first = records.iter().rev().find_map(|(number, record)| match record {
        Record::Checkpoint { manifest, .. } if !paths.contains(manifest) => Some(number + 1),
        Record::Checkpoint { bindings, .. } if bindings.last().is_some_and(|last| last.wall <= since) => Some(*number),
        _ => None,
    });
    log.journal_mut().add_dropped(records.split_off(&first.unwrap_or_default()));
    Ok(log)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{RecordedEpochs, ReplayStart};
    use crate::log::Binding;
    use crate::manifest::{Manifest, ManifestRef};
    use crate::sweep::find_old_records;

    /// A store with a checkpoint in each of 30 minutes, whose log is swept after every fourth.
    fn store_of_half_an_hour() -> Store {
        let store = Store::in_memory("p");
        let mut log = Log::read(&store).unwrap();
        let generation = log.start(1, "", "").unwrap();
        for epoch in 0..30 {
            let manifest = serde_json::json!({
                "version": 3, "generation": generation, "epoch": epoch, "workers": 1, "fingerprint": "", "created": 0,
                "has_descriptors": true, "steps": [], "sources": [], "sinks": [], "state": [], "outputs": [],
            });
            let manifest: Manifest = serde_json::from_value(manifest).unwrap();
            let ManifestRef { path: manifest, blake3, bytes } = manifest.write(&store).unwrap();
            let bindings = vec![Binding { epoch, wall: epoch as i64 * 60_000_000, sources: Vec::new() }];
            let record = Record::Checkpoint {
                generation,
                epoch,
                manifest,
                blake3,
                bytes,
                ended: false,
                stopped: false,
                bindings,
            };
            log.append(generation, record).unwrap();
            if epoch % 4 == 1 {
                save(&store, &log, 3).unwrap();
                find_old_records(&store, &mut log, 3).unwrap().delete(&store, 1).unwrap();
            }
        }
        store
    }

    fn replayed(store: &Store, begin: ReplayStart) -> (u64, u64) {
        let recorded = RecordedEpochs::read(store, begin, None).unwrap();
        (recorded.first(), recorded.last())
    }

    #[test]
    fn a_replay_reaches_back_ten_minutes_while_the_log_stays_short() {
        let store = store_of_half_an_hour();
        assert_eq!(Log::read(&store).unwrap().checkpoints().count(), 3);
        assert_eq!(replayed(&store, ReplayStart::Oldest), (20, 29));
        assert_eq!(replayed(&store, ReplayStart::Newest { records: 1 }), (20, 29));
    }

    #[test]
    fn a_replay_begins_after_a_checkpoint_that_is_gone() {
        let store = store_of_half_an_hour();
        store.list("g1/e22").unwrap().iter().for_each(|entry| store.delete(&entry.path).unwrap());
        assert_eq!(replayed(&store, ReplayStart::Oldest), (24, 29));
    }
}
