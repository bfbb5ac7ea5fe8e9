//! Offers the copies that their targets have refused again, and restarts the run once one is accepted (ADR 63).

use highwater_checkpoint::schemas::{StoredCopies, delete_refusal};
use highwater_checkpoint::store::Store;
use highwater_connector::Context;
use highwater_core::error::{Error, Result};
use highwater_core::time::Clock;
use highwater_plan::mirrors::{Mirror, RefusedCopy};
use highwater_runtime::process::control::RunControl;
use std::sync::Arc;
use std::time::Duration;
use tracing::debug;

const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Starts a thread that tries the refused copies of the `mirrors` of `pipeline`, if there are any.
pub(super) fn retry(
    mirrors: &[Mirror],
    pipeline: String,
    store: &Store,
    control: Arc<RunControl>,
    clock: &Arc<dyn Clock>,
) -> Result<()> {
    let copies = Vec::from_iter(mirrors.iter().flat_map(|mirror| mirror.refused.clone()));
    if copies.is_empty() {
        return Ok(());
    }
    let store = store.clone();
    let context = Context { embedded_broker: None, clock: Arc::clone(clock), workers: 1 };
    let retry = move || {
        context.clock.sleep(RETRY_INTERVAL);
        while !control.stopping() && !control.is_ending() {
            let generation = control.generation();
            let is_accepted = |copy: &&RefusedCopy| {
                let offered = offer(copy, &pipeline, &store, generation, &context);
                offered.inspect_err(|error| debug!(table = copy.source, %error, "the copy is still refused")).is_ok()
            };
            if generation > 0 && !control.handover().is_following() && copies.iter().filter(is_accepted).count() > 0 {
                return control.stop_to_replan(Error::replan("a target has accepted a copy that it refused before"));
            }
            context.clock.sleep(RETRY_INTERVAL);
        }
    };
    let thread = std::thread::Builder::new().name("refused copies".into()).spawn(retry);
    thread.map(drop).map_err(|error| Error::unavailable("no thread is left").caused_by(error))
}

/// Does for `copy` what a start would, and deletes its refusal if that succeeds.
fn offer(copy: &RefusedCopy, pipeline: &str, store: &Store, generation: u64, context: &Context) -> Result<()> {
    let stored = StoredCopies::read(store, generation + 1)?;
    copy.sink
        .staging()
        .and_then(|staging| staging.group_member())
        .iter()
        .for_each(|member| member.mark_as_copy(pipeline));
    if !copy.is_shared && !stored.has_target(&copy.target) && copy.sink.has_rows_of_others(None, context)? {
        return Err(Error::invalid("its target has rows of others"));
    }
    let stored = stored.copies.values().find(|own| own.source == copy.source);
    stored.map_or(Ok(()), |stored| stored.expect_rows_of_others_kept(copy.is_shared))?;
    if let Some((stored, evolution)) = stored.zip(copy.sink.evolution()) {
        evolution.apply(&stored.changes_to_apply(stored.is_replaced))?;
    }
    if let Some(staging) = copy.sink.staging() {
        if stored.is_some_and(|stored| stored.is_replaced) {
            staging.expect_replacement();
        }
        staging.stager(0, 1, context)?;
    }
    delete_refusal(store, &copy.digest)
}
