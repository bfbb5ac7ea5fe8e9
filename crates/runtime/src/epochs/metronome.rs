//! The metronome: an operator that ends epochs and assigns splits to workers, new splits included. It works on worker 0 only.
//!
//! Its orders travel inside the dataflow, so workers need not compare their clocks. While too many epochs are open, or a source is behind,
//! it delays the next tick: under load epochs grow, and the cost of a row falls. It ticks early when sources would otherwise use up
//! their budget and wait for the end of the epoch. A tick waits for the next commit in the [logs](crate::source::logs) of databases.

use super::assignment::{Assignment, warn_of_idle_workers};
use super::orders::{AssignedSplit, Order, Orders};
use super::processing_time::ProcessingTime;
use crate::checkpointing::restore_point::SplitNames;
use crate::dataflow::local::Local;
use crate::handover::feeder::Admissions;
use crate::handover::pacemaker::{Beat, Pacemaker};
use crate::source::absent::{AWAITED_SNAPSHOT, AbsentTable};
use crate::source::bootstrap::is_lookup_table;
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

/// The number of workers that read the snapshots of more tables than that. Each needs a connection.
const SNAPSHOT_WORKERS: usize = 4;

/// Least interval between checkpoints that are taken early to free memory.
const EARLY_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);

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

/// Decides when a run that was asked to stop may do so. Its last checkpoint must have no part of a transaction, or of a snapshot that
/// cannot be resumed.
#[derive(Default)]
struct StopCondition {
    has_warned: bool,
    /// The epoch in which it began to wait for a lake table.
    first_epoch: Option<Epoch>,
}

impl StopCondition {
    /// Warns once that a stop waits for the backfill.
    fn note_backfill(&mut self, local: &Local) {
        if local.control.stopping() && !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!(
                "the pipeline stops once its new steps are backfilled; if it is killed, the next run restarts the backfill"
            );
        }
    }

    fn is_met(&mut self, epoch: Epoch, local: &Local) -> bool {
        if local.takes_checkpoints() && local.snapshots.delay_stop(local.control.draining()) {
            return false;
        }
        if local.takes_checkpoints() && local.rounds.borrow().is_reading() {
            // the reports of a small commit take a few epochs, too
            let is_slow = epoch > *self.first_epoch.get_or_insert(epoch) + local.plan.settings.inflight_epochs as u64;
            if is_slow && !std::mem::replace(&mut self.has_warned, true) {
                tracing::warn!(
                    "the pipeline stops once it has read up to a commit of its lake tables; if it is killed, the next run resumes from the last checkpoint"
                );
            }
            return false;
        }
        let cut = local.logs.cut(epoch, &local.snapshots, local.context.clock.monotonic());
        let is_delayed = cut == Cut::InTransaction && local.takes_checkpoints();
        if is_delayed && !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!(
                "the pipeline stops once it has read up to a commit of its database; if it is killed, the next run resumes from the last checkpoint"
            );
        }
        cut != Cut::NotYet && !is_delayed
    }
}

/// Decides which epochs end with a checkpoint.
struct CheckpointSchedule {
    every: Option<Interval>,
    /// When the last checkpoint was ordered. `None` after a restore: then the first one comes as soon as the sources have read
    /// something, so that readers of the output need not wait for another interval.
    last: Option<Duration>,
    /// The last epoch that was ordered to end with a checkpoint.
    requested: Option<Epoch>,
    /// The footprint of the rows that this process had read by then.
    admitted: u64,
}

impl CheckpointSchedule {
    fn new(local: &Local) -> Self {
        let is_first_run = local.first_epoch() == 0;
        let last = is_first_run.then(|| local.context.clock.monotonic());
        CheckpointSchedule { every: local.checkpoint_interval(), last, requested: None, admitted: 0 }
    }

    fn is_under_way(&self, local: &Local) -> bool {
        self.requested.is_some_and(|requested| local.committed.get().is_none_or(|committed| committed < requested))
    }

    /// The monotonic time at which the interval ends; [`Duration::MAX`] while that would not cause a checkpoint.
    fn due_at(&self, local: &Local) -> Duration {
        match self.every {
            Some(Interval::Every(every)) if !self.is_under_way(local) => {
                self.last.map_or(Duration::ZERO, |last| last.saturating_add(every))
            }
            _ => Duration::MAX,
        }
    }

    /// True if `epoch` ends with a checkpoint. A checkpoint that is due by time waits while another one is under way.
    fn ends_with_checkpoint(&mut self, epoch: Epoch, local: &Local) -> bool {
        let now = local.context.clock.monotonic();
        // deltas and staged records are held until a checkpoint, and grow with the rows since the last one
        let admitted = local.budget.admitted();
        let frees_memory = local.recorder.wants_checkpoint()
            || (local.budget.is_short() && admitted - self.admitted > local.budget.staged.limit());
        let due = match self.every {
            None => false,
            Some(Interval::Every(every)) => match self.last {
                Some(last) if frees_memory => now.saturating_sub(last) >= every.min(EARLY_CHECKPOINT_INTERVAL),
                Some(last) => now.saturating_sub(last) >= every,
                // the first epoch is the one in which sources are opened
                None => epoch > local.first_epoch(),
            },
            Some(Interval::Epochs(epochs)) => (epoch + 1).is_multiple_of(epochs),
        };
        if !due || (self.is_under_way(local) && matches!(self.every, Some(Interval::Every(_)))) {
            return false;
        }
        (self.last, self.requested) = (Some(now), Some(epoch));
        self.admitted = admitted;
        true
    }
}

/// Assigns splits to workers.
struct SplitAssigner {
    peers: u64,
    assignment: Assignment,
    /// The number of workers that read the snapshots of tables with a log.
    snapshot_workers: usize,
    /// For the committer, if there is one.
    names: Option<SplitNames>,
    wall: Micros,
}

impl SplitAssigner {
    /// Lists and assigns the splits of all sources, and starts to look for new ones. The first epoch begins at `wall`.
    fn start(local: &Local, peers: u64, wall: Micros) -> Result<(Self, Discovery, Orders)> {
        let names = local.checkpoints.as_ref().map(|checkpoints| checkpoints.names.clone());
        let mut known = BTreeMap::new();
        let mut listed: BTreeMap<StepId, Vec<AssignedSplit>> = BTreeMap::new();
        let mut of_logs = start_logs(local)?;
        let mut refusals = match local.checkpoints.as_ref().filter(|own| !own.beginning.absent.is_empty()) {
            Some(checkpoints) => Refusal::read_before(&checkpoints.store, checkpoints.beginning.generation)?,
            None => BTreeMap::new(),
        };
        for (id, source) in local.plan.sources() {
            if let Some(host_id) = local.host_of(id)
                && let Action::Source(host) = &local.plan.steps[host_id].action
            {
                let table = AbsentTable {
                    id,
                    name: source.table.clone(),
                    source: Arc::clone(&source.source),
                    owner: owner_in_run(source, local),
                    refusal: refusals.remove(&source.table),
                    counters: local.counters(id),
                };
                local.absent.add(table, host_id, &host.source);
                listed.insert(id, vec![AssignedSplit::whole((0, AWAITED_SNAPSHOT.to_owned()))]);
                continue;
            }
            let mut started = of_logs.remove(&id).map(Vec::into_iter);
            let before = local.checkpoints.as_ref().and_then(|checkpoints| checkpoints.resumed_splits(&source.table));
            let new = match before {
                Some(before) => added_during_stop(source, before, &local.context),
                None => first_splits(source, started.take().map(|all| all.map(|split| split.name).collect()), local),
            };
            let new = new.map_err(|error| error.within(format!("table \"{}\"", source.table)))?;
            let restored = |split: &SplitState| AssignedSplit {
                number: split.number,
                start: started
                    .as_mut()
                    .filter(|_| split.watermark != Watermark::END)
                    .and_then(Iterator::next)
                    .unwrap_or_else(|| split.start.clone()),
                watermark: split.watermark,
            };
            let mut splits: Vec<AssignedSplit> = before.unwrap_or_default().iter().map(restored).collect();
            let next = splits.last().map_or(0, |last| last.number + 1);
            splits.extend((next..).zip(new).map(AssignedSplit::whole));
            let open = splits.iter().filter(|split| split.watermark != Watermark::END);
            let phases = open.map(|split| (split.number, source.source.phase(split.start.id())));
            local.snapshots.watch(id, local.logs.number_of(id), local.takes_new_snapshot(&source.table), phases);
            if local.snapshots.pending() && matches!(local.plan.settings.tick, Tick::Rows(_)) {
                let error = Error::invalid("a database cannot be read when 'tick' is a number of rows");
                return Err(error.help("SET 'tick' to a duration").within(format!("table \"{}\"", source.table)));
            }
            known.insert(id, splits.iter().map(|split| (split.number, split.start.name.clone())).collect());
            listed.insert(id, splits);
        }
        warn_of_idle_workers(&local.plan, listed.values().map(Vec::len).sum(), peers as usize);
        let assignment = Assignment::new(&local.plan, peers as usize, |id, _| listed[&id].len());
        let snapshot_workers = if local.logs.tables() > SNAPSHOT_WORKERS { SNAPSHOT_WORKERS } else { usize::MAX };
        let assigner = SplitAssigner { peers, assignment, snapshot_workers, names, wall };
        let sources = local.plan.sources().zip(listed.into_values());
        let orders = sources.flat_map(|((id, source), splits)| assigner.assign(id, source, splits, local)).collect();
        Ok((assigner, Discovery::start(local, known)?, orders))
    }

    /// The orders that follow from a search during the run.
    fn more(&self, Found { source, new, obsolete, ceiling }: Found, local: &Local) -> Orders {
        let (_, step) = local.plan.sources().find(|(id, _)| *id == source).expect("only sources find splits");
        let mut orders = self.assign(source, step, new.into_iter().map(AssignedSplit::whole).collect(), local);
        orders.retain(|(_, order)| !matches!(order, Order::Read { splits, .. } if splits.is_empty()));
        if !obsolete.is_empty() {
            let forget = Order::Forget { source: source as u32, splits: obsolete };
            orders.extend((0..self.peers).map(|worker| (worker, forget.clone())));
        }
        orders.extend(ceiling.map(|ceiling| (0, Order::Release { source: source as u32, ceiling })));
        orders
    }

    /// The orders by which absent tables load their complete snapshots from `epoch` on.
    fn load_snapshots(&self, epoch: Epoch, local: &Local) -> Orders {
        let load = |(source, start): (StepId, SplitStart)| {
            let phases = [(0, Phase::Snapshot), (1, Phase::AfterSnapshot)];
            local.snapshots.watch(source, local.logs.number_of(source), true, phases.into_iter());
            self.names.iter().for_each(|names| names.note(source, 1, &start.name));
            let splits = vec![AssignedSplit { number: 1, start, watermark: Watermark::NONE }];
            (0, Order::Read { source: source as u32, splits, wall: self.wall })
        };
        local.absent.poll(epoch, &local.control, &local.context).into_iter().map(load).collect()
    }

    /// Assigns splits: one order for each worker.
    fn assign(&self, source: StepId, step: &SourceStep, splits: Vec<AssignedSplit>, local: &Local) -> Orders {
        if has_whole_commits(&local.plan, step) {
            let unread = splits.iter().filter(|split| split.watermark != Watermark::END);
            let commits = unread.map(|split| (split.number, step.source.commit_of(split.start.id())));
            local.rounds.borrow_mut().add(source, &Vec::from_iter(commits));
        }
        let mut shares: Vec<Vec<AssignedSplit>> = vec![Vec::new(); self.peers as usize];
        for split in splits {
            self.names.iter().for_each(|names| names.note(source, split.number, &split.start.name));
            let worker = match step.source.phase(split.start.id()) {
                _ if step.source.log().is_none() => self.assignment.worker_of(source, split.number),
                phase if phase == Phase::AfterSnapshot || split.start.name == AWAITED_SNAPSHOT => 0,
                _ => self.assignment.worker_of(source, split.number) % self.snapshot_workers,
            };
            shares[worker].push(split);
        }
        let (source, wall) = (source as u32, self.wall);
        let order = |(worker, splits): (usize, _)| (worker as u64, Order::Read { source, splits, wall });
        shares.into_iter().enumerate().map(order).collect()
    }
}

/// The splits of a source that has no position in a checkpoint. They may have been `listed` with those of other tables.
fn first_splits(step: &SourceStep, listed: Option<Vec<String>>, local: &Local) -> Result<Vec<String>> {
    if let Some(rewind) = local.checkpoints.as_ref().and_then(|checkpoints| checkpoints.beginning.rewind) {
        match step.source.rewound_splits(rewind, &local.context)? {
            Some(splits) => return Ok(splits),
            None if rewind == Rewind::Beginning => {}
            None => {
                tracing::warn!(table = step.table, "the table cannot seek to a time: it is read as at a first start")
            }
        }
    }
    let splits = listed.map_or_else(|| reserve_splits(step, local), Ok)?;
    if let Some(checkpoints) = &local.checkpoints {
        checkpoints.starts.record(&checkpoints.store, &step.table, &splits)?;
    }
    Ok(splits)
}
