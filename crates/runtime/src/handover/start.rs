//! The start of a follower: it waits to be admitted, and decides as any start would, but appends nothing to the log.

use highwater_start::obstacles::{is_filled, obstacle};
use highwater_start::obstacles::last_states;
use highwater_start::obstacles::missing_columns;
use super::feed_reader;
use crate::process::handover::give_up;
use highwater_start::backfill::Decision;
use highwater_start::changed_schemas::ChangedSchemas;
use highwater_start::custom_state;
use highwater_start::beginning::{Beginning, FollowerRole, migrations, skips};
use highwater_start::options::{StartFrom, StartOptions};
use crate::startup;
use crate::startup::{check_targets, fingerprint_of, incarnation};
use crate::context::local::Local;
use highwater_checkpoint::feed::{Base, FollowerId};
use highwater_checkpoint::log::Log;
use highwater_checkpoint::store::Store;
use highwater_core::error::{Error, Result};
use std::collections::BTreeSet;
use tracing::info;

/// Chooses how the run begins. A follower that is promoted before it is admitted begins like any other run.
pub(crate) fn begin(local: &Local, store: &Store, options: &StartOptions) -> Result<Beginning> {
    let handover = local.control.handover();
    let workers = local.context.workers;
    let Some(&number) = handover.number.get() else { return startup::begin(local, store, workers, options) };
    if options.from != StartFrom::Latest {
        return Err(give_up("it does not begin at the latest checkpoint"));
    }
    let mut log = Log::read(store)?;
    loop {
        if let Some(order) = handover.promotion.get() {
            return startup::begin(local, store, workers, &StartOptions { order: order.clone(), ..options.clone() });
        }
        expect_wanted(local)?;
        let follower = FollowerId { generation: log.generation() + 1, number };
        if let Some(base) = Base::read(store, follower)?
            && log.latest_checkpoint().is_some_and(|latest| latest.epoch >= base.manifest.epoch)
        {
            local.following.options.get_or_init(|| options.clone());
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
    custom_state::check_plan(plan)?;
    let mut manifest = base.manifest.clone();
    if plan.choices.is_guess && !manifest.is_of_plan(plan) {
        return Err(Error::unavailable("the checkpoint store could not be read while the pipeline was planned"));
    }
    // The primary publishes these, or else the takeover.
    manifest.outputs.clear();
    let schemas = ChangedSchemas::find(plan, store, follower.generation, Some(&mut manifest), options.accept_gap)?;
    if !schemas.are_none() {
        return Err(give_up("the copies of its mirror have to be altered"));
    }
    let decision = Decision::new(&manifest, plan, options.backfill(), &local.context)?;
    decision.expect_possible()?;
    if let Some(reason) = obstacle(plan, &manifest, &decision).or_else(|| missing_columns(plan, &base)) {
        return Err(give_up(reason));
    }
    check_targets(&decision, false, local)?;
    decision.report(plan, &manifest);
    decision.comparison.sinks.apply(&mut manifest, plan);
    startup::update_pins(local, log, Some(&base.manifest), &mut manifest.targets.pins)?;
    let states = decision.restore(&mut manifest);

    let (filled_sinks, continued): (BTreeSet<_>, BTreeSet<_>) =
        plan.sinks().map(|(id, _)| id).partition(|id| is_filled(plan, *id, &decision));
    let last = continued.into_iter().flat_map(|sink| last_states(plan, sink));
    let names = BTreeSet::from_iter(last.filter_map(|id| states.get(&plan.steps[id].name)));
    let compared = base.compared.into_iter().filter(|(name, _)| names.contains(name)).collect();

    info!(follower = follower.number, epoch = manifest.epoch, "following the running pipeline from a checkpoint");
    let first = manifest.epoch + 1 + decision.backfill.epochs();
    Ok(Beginning {
        generation: follower.generation,
        incarnation: incarnation(log)?,
        fingerprint: fingerprint_of(plan),
        migrations: migrations(&decision.matches),
        skip_refused: options.skip_refused,
        targets: manifest.targets.clone(),
        backfill: decision.backfill,
        follower: Some(FollowerRole { number: follower.number, wall: base.wall, filled_sinks, compared }),
        ..Beginning::for_replay(Some(manifest), states, first, skips(log))
    })
}
