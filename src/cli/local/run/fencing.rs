//! Warns of a checkpoint store that cannot fence an earlier run. A server refuses such a store, but `run` has always accepted it.

use highwater_checkpoint::store::{Store, nonce};
use highwater_core::error::{Error, Result};
use std::thread::JoinHandle;
use tracing::{debug, warn};

/// Tests `store` on a thread, so that the start need not wait for it. None for a directory, whose links are always exclusive.
pub(super) fn start_probe(store: &Store) -> Result<Option<JoinHandle<()>>> {
    if store.is_local() {
        return Ok(None);
    }
    let store = store.clone();
    // The run itself reports a store that fails.
    let probe =
        move || probe(&store).unwrap_or_else(|error| debug!("the test of conditional writes has failed: {error}"));
    let thread = std::thread::Builder::new().name("fencing".into()).spawn(probe);
    thread.map(Some).map_err(|error| Error::unavailable("no thread is left").caused_by(error))
}

fn probe(store: &Store) -> Result<()> {
    // A sweep removes the object if the run dies before it does.
    let path = format!("control/probe-{}", nonce()?);
    if store.create_and_verify(&path, nonce)?.is_none() {
        warn!(
            "the checkpoint store at {} ignores conditional writes (If-None-Match), so it cannot fence an earlier run: two runs at once \
             can corrupt the checkpoints and write rows twice. Use a store that supports them",
            store.location()
        );
    }
    store.delete(&path)
}
