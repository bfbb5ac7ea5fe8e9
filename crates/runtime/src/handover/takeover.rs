//! The steps of a start that a follower puts off until it is promoted, because they would disturb the primary.

use super::feed_reader::FeedReader;
use crate::process::handover::{Progress, give_up};
use highwater_start::captions::describe_output;
use highwater_start::backfill::roles::Backfill;
use highwater_start::changed_sinks::{SinkChanges, drop_outputs};
use highwater_start::beginning::Beginning;
use crate::context::checkpoints::Checkpoints;
use highwater_start::options::StartOptions;
use crate::startup::{has_stopped_cleanly, prepare_sources, published_before_stop, update_pins};
use crate::sink::unpublished::{Reason, publish_all};
use crate::context::local::Local;
use highwater_start::resumption::resume_sources;
use highwater_checkpoint::log::{Log, Order, Starter};
use highwater_checkpoint::manifest::Manifest;
use highwater_checkpoint::{pins, savepoint};
use highwater_core::error::Result;
use highwater_core::fail;
use highwater_core::time::Epoch;
use std::collections::BTreeSet;
use tracing::info;

fn options(local: &Local) -> &StartOptions {
    local.following.options.get().expect("worker 0 has begun the follower")
}

/// Appends `Start`, and returns the primary's last checkpoint.
pub(super) fn start(local: &Local, own: &Checkpoints, reader: &mut FeedReader, order: &Order) -> Result<Manifest> {
    let Beginning { generation, fingerprint, .. } = &own.beginning;
    let log = &mut reader.log;
    log.ordered_by(order.clone());
    if let Some(starter) = &options(local).starter {
        log.started_by(Starter { at: local.context.clock.wall(), ..starter.clone() });
    }
    fail::point("takeover.begin")?;
    log.start_after(generation - 1, local.context.workers as u32, fingerprint, env!("CARGO_PKG_VERSION"))?;
    fail::point("takeover.started")?;
    reader.has_started = true;
    local.control.set_generation(*generation);
    local.control.handover().set_progress(Progress::TakingOver);
    reader.latest_manifest()
}

/// Publishes what the primary's `last` checkpoint has left, and checks that the sources can go on from it in epoch `first`.
pub(super) fn resume(
    local: &Local,
    own: &Checkpoints,
    log: &mut Log,
    mut last: Manifest,
    first: Epoch,
) -> Result<Checkpoints> {
    let Checkpoints { store, beginning, .. } = own;
    let plan = local.plan.as_ref();
    let options = options(local);
    let generation = beginning.generation;
    if has_stopped_cleanly(log) {
        last.targets.mark_published();
    }
    let sinks = SinkChanges::new(&last, plan);
    if let Some(step) = sinks.unpublished(&last, plan).first() {
        return Err(give_up(format!("the former {} has records that may not be published", describe_output(step))));
    }
    if options.save_first {
        savepoint::save_before_change(store, log, generation, None)?;
    }
    store_pins(local, own, log, &last)?;
    sinks.apply(&mut last, plan);
    drop_outputs(&mut last, &published_before_stop(log, plan));
    publish_all(local, store, &beginning.incarnation, &mut last, Reason::Followed, generation, options.skip_refused)?;
    let resumption = resume_sources(local, store, &mut last, options.accept_gap, &BTreeSet::new())?;
    if let Some(table) = resumption.new_snapshots.first() {
        return Err(give_up(format!("table \"{table}\" takes a new snapshot")));
    }
    info!(generation, epoch = last.epoch, "taking over at a checkpoint");
    let beginning = Beginning { first, manifest: Some(last), backfill: Backfill::default(), ..beginning.clone() };
    let mut resumed = Checkpoints {
        offload: own.offload.clone(),
        names: own.names.clone(),
        maintenance: own.maintenance,
        ..Checkpoints::for_reading(store.clone(), beginning)
    };
    if resumed.maintenance.follow {
        prepare_sources(local, &mut resumed, options)?;
    }
    fail::point("takeover.resumed")?;
    Ok(resumed)
}

/// Stores the pins with which the follower has staged its records, unless the sinks would choose others by now.
fn store_pins(local: &Local, own: &Checkpoints, log: &Log, last: &Manifest) -> Result<()> {
    let used = &own.beginning.targets.pins;
    if used.is_empty() {
        return Ok(());
    }
    let stored = pins::update(&own.store, own.beginning.generation, |pins| {
        *pins = used.clone().into_iter().chain(std::mem::take(pins)).collect();
        update_pins(local, log, Some(last), pins)
    })?;
    if stored == *used { Ok(()) } else { Err(give_up("the topics of its sinks have changed meanwhile")) }
}
