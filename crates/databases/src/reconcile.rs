//! Compares the copies of a mirror with their source while both are written, and repairs them.
//!
//! ```text
//! key ranges ─ checksums differ ─▶ digests of rows ─ differ ─▶ suspects ─ unchanged after the mirror has caught up ─▶ differences
//! ```
//! No snapshot is held: each query reads one range. There is one connection to each side, and the number of suspects in memory is bounded.

mod pair;
mod ranges;
mod repair;
mod suspects;

pub use suspects::{Difference, Outcome, Progress, Settings};

use highwater_connector::mirror_copy::MirrorCopy;
use highwater_core::error::Result;
use highwater_core::time::Clock;
use pair::{Connections, Pair};
use ranges::Walk;
use std::rc::Rc;
use suspects::Suspects;

/// Compares `copies` with their source. Returns an outcome for each, in their order.
///
/// # Errors
/// Those of `progress`. The error of a table is in its outcome.
pub fn reconcile(
    copies: &[&MirrorCopy],
    settings: Settings,
    progress: &mut dyn Progress,
    clock: &dyn Clock,
) -> Result<Vec<Outcome>> {
    let mut connections = Connections::default();
    let mut suspects = Suspects::new(copies.len(), settings, clock);
    for (index, copy) in copies.iter().enumerate() {
        let described = Pair::describe(copy, &mut connections);
        let Some(pair) = suspects.outcomes[index].record(described).map(Rc::new) else { continue };
        let mut walk = Walk::new(&pair);
        while suspects.outcomes[index].error.is_none() {
            let range = walk.compare_next(&pair, &mut connections);
            let Some(range) = suspects.outcomes[index].record(range).flatten() else { break };
            suspects.add(index, &pair, range);
            if suspects.is_full() {
                suspects.settle(&mut connections, progress)?;
            }
        }
    }
    suspects.settle(&mut connections, progress)?;
    Ok(suspects.outcomes)
}
