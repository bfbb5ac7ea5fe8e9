//! The start of a follower: it waits to be admitted, and decides as any start would, but appends nothing to the log.

use super::feed_reader;
use crate::context::local::Local;
use crate::process::handover::give_up;
use crate::startup;
use crate::startup::sinks::update_pins;
use highwater_checkpoint::feed::{Base, FollowerId};
use highwater_checkpoint::log::Log;
use highwater_checkpoint::store::Store;
use highwater_core::error::{Error, Result};
use highwater_start::beginning::Beginning;
use highwater_start::{Purpose, StartFrom, StartOptions, Stored, prepare};
use tracing::info;

/// Chooses how the run begins. A follower that is promoted before it is admitted begins like any other run.
pub(crate) fn begin(local: &Local, store: &Store, options: &StartOptions) -> Result<Beginning> {
    let handover = local.control.handover();
    let Some(&number) = handover.number.get() else { return startup::begin(local, store, options) };
    if options.from != StartFrom::Latest {
        return Err(give_up("it does not begin at the latest checkpoint"));
    }
    let mut log = Log::read(store)?;
    loop {
        if let Some(order) = handover.promotion.get() {
            return startup::begin(local, store, &StartOptions { order: order.clone(), ..options.clone() });
        }
        expect_wanted(local)?;
        let follower = FollowerId { generation: log.generation() + 1, number };
        if let Some(base) = Base::read(store, follower)?
            && log.latest_checkpoint().is_some_and(|latest| latest.epoch >= base.manifest.epoch)
        {
            return follow(local, store, &log, follower, base, options);
        }
        local.context.clock.sleep(feed_reader::poll_interval(store));
        log.refresh()?;
    }
}

/// Ends a follower that is asked to stop. It has nothing to commit.
pub(super) fn expect_wanted(local: &Local) -> Result<()> {
    if local.control.stopping() || local.control.failed() {
        return Err(Error::unavailable("the follower was stopped before it took over"));
    }
    Ok(())
}

fn follow(
    local: &Local,
    store: &Store,
    log: &Log,
    follower: FollowerId,
    base: Base,
    options: &StartOptions,
) -> Result<Beginning> {
    let plan = local.plan.as_ref();
    let stored = Stored::with_checkpoint(store, log, Some(base.manifest.clone()))?;
    let mut start = prepare(plan, stored, options, Purpose::Follow(store, follower, &base), &local.context)?;
    start.accept(plan)?;
    if let Some(reason) = &start.obstacle {
        return Err(give_up(reason));
    }

    start.report(plan);
    update_pins(local, log, Some(&base.manifest), &mut start.beginning.targets.pins)?;
    info!(follower = follower.number, epoch = base.manifest.epoch, "following the running pipeline from a checkpoint");
    Ok(start.beginning)
}
