//! Alters the copies of mirrored tables as a start has decided (ADR 63).
//!
//! ```text
//! store the schemas with their pending changes ─ alter the copies ─ store that nothing is pending
//! ```
//! A crash repeats the pending changes. The correction of the rows is repeated until a checkpoint has it.

use super::refused_copies::AlteredCopies;
use crate::context::local::Local;
use highwater_checkpoint::repairs::Repair;
use highwater_checkpoint::store::Store;
use highwater_connector::Sink;
use highwater_connector::schema_change::SchemaChange;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::fail;
use highwater_start::changed_schemas::ChangedSchemas;
use std::sync::Arc;
use std::time::Duration;
use tracing::warn;

/// Interval at which changes that a target has refused are tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Stores the schemas, and alters the copies. Returns those that had changes.
pub(super) fn alter_copies(mut schemas: ChangedSchemas, local: &Local, store: &Store) -> Result<AlteredCopies> {
    let plan = local.plan.as_ref();
    if schemas.now != schemas.before {
        schemas.now.write(store, schemas.generation, false)?;
    }
    if !schemas.with_unknown_rows.is_empty() {
        Repair::request(
            store,
            schemas.with_unknown_rows,
            "its table was renamed or not copied for a while, so it may have deleted rows",
        )?;
    }
    let mut has_applied = false;
    let mut refused = Vec::new();
    let mut altered = AlteredCopies::new();
    for (id, sink) in plan.sinks() {
        let copy = schemas.now.copies.get_mut(&plan.steps[id].name);
        let Some(copy) = copy.filter(|copy| !copy.pending_changes().is_empty()) else { continue };
        if let Err(error) = copy.expect_rows_of_others_kept(sink.is_shared) {
            altered.insert(id, Err(error));
            continue;
        }
        let is_replaced = schemas.replaced.contains(&sink.table);
        let changes = copy.changes_to_apply(is_replaced);
        fail::point("schemas.stored")?;
        let is_comparable =
            plan.copies.iter().any(|copy| copy.sink == sink.table && copy.comparison_obstacle().is_none());
        let is_late = schemas.before.copies.get(&plan.steps[id].name).is_some_and(|before| !before.pending.is_empty());
        let is_harmless = changes.iter().all(can_wait);
        match sink.sink.evolution().map_or(Ok(()), |evolution| evolution.apply(&changes)) {
            Ok(()) => {
                if is_late && is_comparable && !is_harmless {
                    Repair::request(store, vec![sink.table.clone()], "it has followed a migration late")?;
                }
                copy.pending.clear();
                copy.stale_columns.clear();
                altered.insert(id, Ok(()));
            }
            // The publisher sets the copy aside if rows do not fit it.
            Err(error) if error.kind() != ErrorKind::Unavailable && !is_replaced && (is_comparable || is_harmless) => {
                warn!("{error}; this is tried again while the other tables continue");
                refused.push((Arc::clone(&sink.sink), changes));
                altered.insert(id, Ok(()));
            }
            Err(error) if matches!(error.kind(), ErrorKind::Invalid | ErrorKind::Data) => {
                _ = altered.insert(id, Err(error))
            }
            Err(error) => return Err(error.external()),
        }
        fail::point("schemas.altered")?;
        has_applied = true;
    }
    retry_in_background(refused, local)?;
    if has_applied {
        schemas.now.write(store, schemas.generation, true)?;
    }
    Ok(altered)
}

/// Tries the `refused` changes until one sink takes them, and then restarts the run, which repairs that copy.
fn retry_in_background(refused: Vec<(Arc<dyn Sink>, Vec<SchemaChange>)>, local: &Local) -> Result<()> {
    if refused.is_empty() {
        return Ok(());
    }
    let control = Arc::clone(&local.control);
    let clock = Arc::clone(&local.context.clock);
    let retry = move || {
        clock.sleep(RETRY_INTERVAL);
        while !control.stopping() && !control.is_ending() {
            if refused
                .iter()
                .any(|(sink, changes)| sink.evolution().is_some_and(|target| target.apply(changes).is_ok()))
            {
                control.stop_to_replan(Error::replan("a copy has taken the changes that it refused before"));
            }
            clock.sleep(RETRY_INTERVAL);
        }
    };
    let thread = std::thread::Builder::new().name("alter".into()).spawn(retry);
    thread.map(drop).map_err(|error| Error::unavailable("no thread is left").caused_by(error))
}

/// True if a copy that lacks `change` gets no wrong values.
fn can_wait(change: &SchemaChange) -> bool {
    use SchemaChange::*;
    matches!(change, AddColumn(_) | WidenColumn(_) | AllowNull(_) | DropColumn(_) | ClearColumn(_))
}
