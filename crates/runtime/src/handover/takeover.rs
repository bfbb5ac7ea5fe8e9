//! The steps of a start that a follower puts off until it is promoted, because they would disturb the primary.

use super::feed_reader::FeedReader;
use crate::context::checkpoints::Checkpoints;
use crate::context::local::Local;
use crate::process::handover::{Progress, give_up};
use crate::sink::unpublished::publish_all;
use crate::source::resumption::resume_sources;
use crate::startup::sinks::update_pins;
use crate::startup::{PreparedSources, VERSION, prepare_sources};
use highwater_checkpoint::log::{Log, Order, Starter};
use highwater_checkpoint::manifest::Manifest;
use highwater_checkpoint::{pins, savepoint};
use highwater_core::error::Result;
use highwater_core::fail;
use highwater_core::time::Epoch;
use highwater_start::backfill::Decision;
use highwater_start::backfill::roles::Backfill;
use highwater_start::beginning::Beginning;
use highwater_start::{Purpose, StartOptions, Stored, prepare};
use tracing::info;

/// Appends `Start`, and returns the primary's last checkpoint.
pub(super) fn start(local: &Local, options: &StartOptions, reader: &mut FeedReader, order: &Order) -> Result<Manifest> {
    let Beginning { generation, fingerprint, .. } = local.beginning();
    let log = &mut reader.log;
    log.ordered_by(order.clone());
    if let Some(starter) = &options.starter {
        log.started_by(Starter { at: local.context.clock.wall(), ..starter.clone() });
    }
    fail::point("takeover.begin")?;
    log.start_after(generation - 1, local.context.workers as u32, fingerprint, VERSION)?;
    fail::point("takeover.started")?;
    reader.has_started = true;
    local.control.set_generation(*generation);
    local.control.handover().set_progress(Progress::TakingOver);
    reader.latest_manifest()
}

/// Checks that the sinks and the sources can go on from the primary's `last` checkpoint in epoch `first`.
pub(super) fn resume(
    local: &Local,
    own: &Checkpoints,
    options: &StartOptions,
    log: &mut Log,
    last: Manifest,
    first: Epoch,
) -> Result<(Checkpoints, PreparedSources)> {
    let store = &own.store;
    let (generation, epoch) = (own.beginning.generation, last.epoch);
    let stored = Stored::with_checkpoint(store, log, Some(last))?;
    let start = prepare(&local.plan, stored, options, Purpose::TakeOver, &local.context)?;
    if let Some(reason) = &start.obstacle {
        return Err(give_up(reason));
    }

    if options.save_first {
        savepoint::save_before_change(store, log, generation, None)?;
    }
    store_pins(local, own, log, start.checkpoint.as_ref())?;
    let (manifest, backfill) = (start.beginning.manifest, Backfill::default());
    let mut beginning = Beginning { first, manifest, backfill, ..own.beginning.clone() };
    start.unpublished.iter().try_for_each(|records| publish_all(local, store, &beginning, records))?;

    if let Some(manifest) = &mut beginning.manifest
        && let Some(table) =
            resume_sources(local, store, manifest, options.accept_gap, &Decision::default())?.new_snapshots.first()
    {
        return Err(give_up(format!("table \"{table}\" takes a new snapshot")));
    }
    info!(generation, epoch, "taking over at a checkpoint");

    let resumed = Checkpoints {
        offload: own.offload.clone(),
        maintenance: own.maintenance,
        ..Checkpoints::for_reading(store.clone(), beginning)
    };
    let prepared = prepare_sources(local, &resumed, options)?;
    fail::point("takeover.resumed")?;
    Ok((resumed, prepared))
}

/// Stores the pins with which the follower has staged its records, unless the sinks would choose others by now.
fn store_pins(local: &Local, own: &Checkpoints, log: &Log, last: Option<&Manifest>) -> Result<()> {
    let used = &own.beginning.targets.pins;
    if used.is_empty() {
        return Ok(());
    }
    let stored = pins::update(&own.store, own.beginning.generation, |pins| {
        *pins = used.clone().into_iter().chain(std::mem::take(pins)).collect();
        update_pins(local, log, last, pins)
    })?;
    if stored == *used { Ok(()) } else { Err(give_up("the topics of its sinks have changed meanwhile")) }
}
