//! The metronome: an operator that ends epochs and assigns splits to workers, new splits included. It works on worker 0 only.
//!
//! Its orders travel inside the dataflow, so workers need not compare their clocks. While too many epochs are open, or a source is behind,
//! it delays the next tick: under load epochs grow, and the cost of a row falls. It ticks early when sources would otherwise use up
//! their budget and wait for the end of the epoch. A tick waits for the next commit in the [logs](crate::source::logs) of databases.

use crate::epochs::assignment::{Assignment, warn_of_idle_workers};
use crate::epochs::orders::{AssignedSplit, Order, Orders};
use super::processing_time::ProcessingTime;
use super::manifest_builder::SplitNames;
use crate::context::local::Local;
use crate::handover::feeder::Admissions;
use crate::handover::pacemaker::{Beat, Pacemaker};
use highwater_start::tables::AWAITED_SNAPSHOT;
use crate::source::absent::AbsentTable;
use highwater_start::tables::is_lookup_table;
use crate::source::commits::has_whole_commits;
use crate::source::discovery::{Discovery, Found, added_during_stop};
use crate::source::logs::Cut;
use crate::source::reservations::{owner_in_run, reserve_splits, start_logs};
use crate::steps::poller::Poller;
use highwater_checkpoint::gaps::Refusal;
use highwater_checkpoint::manifest::SplitState;
use highwater_connector::{Phase, SplitStart};
use highwater_core::error::{Error, Result};
use highwater_core::time::{Epoch, Micros, Rewind, Watermark};
use highwater_plan::{Action, Interval, SourceStep, StepId, Tick};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use timely::container::CapacityContainerBuilder;
use timely::dataflow::operators::generic::OutputBuilder;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;
use timely::dataflow::{Scope, Stream};

/// If an epoch has half of a source's budget of bytes, it ends early, but not before 1/`EARLY` of a tick.
const EARLY: u32 = 4;

/// While a source is behind, an epoch lasts [`GROWTH`] times as long as the last one took to finish, but at most [`TICKS_MAX`] ticks.
/// Otherwise an epoch that takes longer than a tick to finish would leave the next one no time to read.
const GROWTH: u32 = 4;
const TICKS_MAX: u32 = 30;

/// Interval at which a tick that waits for a commit looks for a stall. The sources wake it when they are there.
const CUT_POLL: Duration = Duration::from_millis(10);

/// The length of an epoch for each table that reads a log. Idle tables take part in every epoch, and this bounds their share of the CPU.
/// A checkpoint that is due shortens the epoch, at most to 1/[`EARLY`].
const TICK_PER_TABLE: Duration = Duration::from_millis(1);

/// Builds the metronome's operator.
pub fn metronome<'scope>(scope: Scope<'scope, Epoch>, local: &Local) -> Stream<'scope, Epoch, Orders> {
    let mut builder = OperatorBuilder::new("metronome".into(), scope);
    let (output, orders) = builder.new_output::<Orders>();
    let mut output: OutputBuilder<Epoch, CapacityContainerBuilder<Orders>> = OutputBuilder::from(output);
    let mut poller = Poller::new(scope, builder.operator_info().address);
    let (index, peers) = (scope.index(), scope.peers() as u64);
    local.early_tick.wakes(scope.activator_for(builder.operator_info().address));
    local.logs.wakes(scope.activator_for(builder.operator_info().address));
    let mut local = local.clone();
    builder.build(move |mut capabilities| {
        // a replay takes the ends of its epochs from the log
        let mut capability = capabilities.pop().filter(|_| index == 0 && local.replay.is_none());
        let mut assigner: Option<(SplitAssigner, Discovery)> = None;
        let mut last = local.context.clock.monotonic();
        let mut processing_time = ProcessingTime::new(&local.plan);
        if index == 0 {
            processing_time.resume(&local, None);
        }
        let mut checkpoint_schedule = CheckpointSchedule::new(&local);
        let mut open: VecDeque<(Epoch, Duration)> = VecDeque::new();
        let mut latency = Duration::ZERO;
        let mut stop_condition = StopCondition::default();
        let mut admissions = Admissions::default();
        let pacemaker = if index == 0 { Pacemaker::new(&local, poller.waker()) } else { Ok(None) };
        let mut pacemaker = pacemaker.map_err(|error| local.control.fail(error)).unwrap_or_default();
        move |_| {
            let Some(now) = capability.as_mut() else { return };
            if *now.time() < local.first_epoch() {
                now.downgrade(&local.first_epoch());
            }
            if assigner.is_none() {
                local.metrics.begin(local.first_epoch(), local.backfill().epochs());
            }
            if local.control.failed() {
                capability = None;
                return;
            }
            // new rows must not overtake the past on their way into a sink
            let is_backfilling = local.backfill().is_active() && local.probe.less_than(&local.first_epoch());
            local.metrics.is_backfilling.store(is_backfilling, Relaxed);
            if is_backfilling && pacemaker.is_none() {
                stop_condition.note_backfill(&local);
                return poller.wait();
            }
            let send = |output: &mut OutputBuilder<_, _>, now: &_, orders: Orders| {
                output.activate().session_with_builder(now).give_iterator(orders.into_iter());
            };
            while let Some(following) = &mut pacemaker {
                match following.beat(*now.time(), &local) {
                    Ok(Beat::Epoch(orders, next)) => {
                        send(&mut output, now, orders);
                        now.downgrade(&next);
                        poller.found();
                    }
                    Ok(Beat::Wait) => return poller.wait(),
                    Ok(Beat::Live(checkpoints)) => {
                        local.checkpoints = Some(checkpoints);
                        processing_time.resume(&local, Some(following.wall()));
                        pacemaker = None;
                        last = local.context.clock.monotonic();
                        return poller.poll_now();
                    }
                    Err(error) => {
                        capability = None;
                        return local.control.fail(error);
                    }
                }
            }
            if let Some(order) = admissions.next_order(&local) {
                send(&mut output, now, (0..peers).map(|worker| (worker, order.clone())).collect());
                // The follower begins at the next checkpoint.
                checkpoint_schedule.last = None;
            }
            let reads = match &mut assigner {
                None => SplitAssigner::start(&local, peers, processing_time.advance(&local)).map(
                    |(started, discovery, orders)| {
                        assigner = Some((started, discovery));
                        orders
                    },
                ),
                Some((assigner, discovery)) => discovery
                    .poll(&local)
                    .map(|found| found.into_iter().flat_map(|found| assigner.more(found, &local)).collect()),
            };
            match reads.map(|orders| Orders::from_iter(orders.into_iter().chain(admit_commits(&local, peers)))) {
                Ok(orders) if orders.is_empty() => {}
                Ok(orders) => send(&mut output, now, orders),
                Err(error) => {
                    local.control.fail(error);
                    capability = None;
                    return;
                }
            }
            while let Some(&(epoch, since)) = open.front().filter(|(epoch, _)| !local.probe.less_equal(epoch)) {
                latency = local.context.clock.monotonic().saturating_sub(since);
                local.metrics.epoch_finished(latency);
                local.metrics.epochs_finished.store(epoch + 1, Relaxed);
                open.pop_front();
                poller.found();
            }
            if local.control.stopping() && stop_condition.is_met(*now.time(), &local) {
                let drain = local.control.draining();
                send(&mut output, now, (0..peers).map(|worker| (worker, Order::Stop { drain })).collect());
                capability = None;
                return;
            }
            if local.probe.done() {
                local.metrics.epochs_finished.store(now.time() + 1, Relaxed);
                local.metrics.epochs_opened.store(now.time() + 1, Relaxed);
                capability = None;
                return;
            }
            let mut until_tick = Duration::MAX;
            if let Tick::Every(every) = local.plan.settings.tick {
                let of_tables = TICK_PER_TABLE * local.logs.tables() as u32;
                let has_many_tables = of_tables > every;
                let every = every.max(of_tables / EARLY);
                let tick = of_tables.min(checkpoint_schedule.due_at(&local).saturating_sub(last)).max(every);
                let elapsed = local.context.clock.monotonic().saturating_sub(last);
                let full = local.early_tick.take() && elapsed >= every / EARLY;
                // each epoch is a pass over the state on disk, so a backlog is best worked off in few, large ones;
                // with many tables even empty epochs take long, and a change must not queue behind several
                let open_max =
                    if local.budget.has_spilled() || has_many_tables { 1 } else { local.plan.settings.inflight_epochs };
                let grown = match open.front() {
                    _ if local.behind.borrow().is_empty() => Duration::ZERO,
                    Some((_, since)) => GROWTH * latency.max(local.context.clock.monotonic().saturating_sub(*since)),
                    None => GROWTH * latency,
                };
                let epoch = *now.time();
                // while earlier epochs are open, it is their end that frees memory
                let frees_memory = open.is_empty() && local.budget.is_full(epoch);
                let is_due = elapsed >= grown.clamp(tick, every.saturating_mul(TICKS_MAX)) || full || frees_memory;
                let cut = ((is_due || local.logs.is_cutting(epoch)) && open.len() < open_max)
                    .then(|| local.logs.cut(epoch, &local.snapshots, local.context.clock.monotonic()));
                if let Some(cut @ (Cut::AtCommit | Cut::InTransaction)) = cut {
                    // until the logs are read, the state stays where the restored checkpoint has left it
                    let is_still_split = local.snapshots.pending() && local.may_begin_in_transaction();
                    let is_whole = cut == Cut::AtCommit && !local.snapshots.delay_checkpoint() && !is_still_split;
                    if !is_whole {
                        local.partial_epochs.insert(epoch);
                    }
                    local.rounds.borrow_mut().on_tick();
                    let checkpoint = is_whole
                        && !local.rounds.borrow().is_reading()
                        && checkpoint_schedule.ends_with_checkpoint(epoch, &local);
                    let close = Order::Close { epoch, checkpoint, wall: processing_time.advance(&local) };
                    send(&mut output, now, (0..peers).map(|worker| (worker, close.clone())).collect());
                    now.downgrade(&(epoch + 1));
                    let may_load = is_whole && !local.snapshots.pending() && !local.control.stopping();
                    if let Some((assigner, _)) = assigner.as_ref().filter(|_| may_load) {
                        send(&mut output, now, assigner.load_snapshots(epoch + 1, &local));
                    }
                    for (source, watermark) in local.snapshots.take_read() {
                        let read = Order::SnapshotRead { source, watermark };
                        send(&mut output, now, (0..peers).map(|worker| (worker, read.clone())).collect());
                    }
                    last = local.context.clock.monotonic();
                    open.push_back((epoch, last));
                    poller.found();
                    local.metrics.epochs_opened.store(epoch + 2, Relaxed);
                }
                until_tick = match cut {
                    Some(Cut::NotYet) => CUT_POLL,
                    _ if open.len() >= open_max => Duration::MAX,
                    _ => (last + tick).saturating_sub(local.context.clock.monotonic()),
                };
            }
            // the sources of other workers cannot wake it when they run out of memory
            let is_filling = local.budget.in_flight.used() > local.budget.in_flight.limit() / 16;
            if is_filling {
                poller.wait_at_most(until_tick);
            } else {
                // the end of an epoch wakes it, and so does a source that may read no further
                poller.rest(until_tick);
            }
        }
    });
    orders
}

/// The orders that begin the next round of commits, if it is due.
fn admit_commits(local: &Local, peers: u64) -> Orders {
    let mut orders = Orders::new();
    if !local.control.stopping() {
        for (source, ends) in local.rounds.borrow_mut().begin(|source| is_lookup_table(&local.plan, source)) {
            orders
                .extend((0..peers).map(|worker| (worker, Order::Admit { source: source as u32, ends: ends.clone() })));
        }
    }
    orders
}
