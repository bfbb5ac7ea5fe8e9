//! Refuses a checkpoint store that cannot fence an earlier run.

use highwater_checkpoint::store::{Store, nonce};
use highwater_core::error::{Error, Result};
use tracing::debug;

/// Tests `store`, unless it is a directory, whose links are always exclusive.
pub(super) fn expect_conditional_writes(store: &Store) -> Result<()> {
    if store.is_local() {
        return Ok(());
    }
    // A sweep removes the object if the run does not.
    let path = format!("control/probe-{}", nonce()?);
    // The start reports a store that fails, and makes room in one that is full.
    let tested = store.create_and_verify(&path, nonce);
    let Ok(kept) = tested.inspect_err(|error| debug!("the test of conditional writes has failed: {error}")) else {
        return Ok(());
    };
    _ = store.delete(&path);
    if kept.is_some() {
        return Ok(());
    }
    Err(Error::invalid("it ignores conditional writes (If-None-Match), so two runs at once could corrupt the checkpoints and write rows twice")
        .help("use a store that supports them, such as a directory, Amazon S3, or a recent release of an S3-compatible server")
        .within(format!("checkpoint store {}", store.location())))
}
