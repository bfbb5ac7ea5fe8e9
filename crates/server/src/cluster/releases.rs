//! The releases that can share a cluster: this one and the last.
//!
//! An older node drops the fields of the log that it does not know, and cannot read what our pipelines store. The log does not tell
//! whether a member is alive, and that of a stopped cluster must open. So a server joins in any case, and leaves again if an older node
//! that was there before replies to its heartbeat. One that joins later cannot be made to stop: it is drained, and submissions are
//! refused until it has left.

use super::record::{Name, Node};
use highwater_core::error::Error;

const LAST_RELEASE: &str = "0.5.0";

/// True if `version` of the program was released before `other`.
pub(super) fn is_older(version: &str, other: &str) -> bool {
    let numbers = |version: &str| -> Vec<u64> {
        version.split(['.', '-', '+']).map_while(|number| number.parse().ok()).collect()
    };
    numbers(version) < numbers(other)
}

impl Node {
    /// True if it cannot share a cluster with this program.
    pub(crate) fn is_too_old(&self) -> bool {
        is_older(&self.version, LAST_RELEASE)
    }
}

/// The refusal of a cluster with `node`. It does not quote the node's version, because several releases report the same one.
pub(crate) fn too_old(node: &Name) -> Error {
    let own = env!("CARGO_PKG_VERSION");
    Error::invalid(format!(
        "node '{node}' runs a release before {LAST_RELEASE}, which cannot share a cluster with {own}"
    ))
    .help(format!(
        "stop all such nodes before you start them with {own}, or upgrade them to {LAST_RELEASE} one by one first; \
             one that has died is removed after ten minutes"
    ))
}
