//! The metronome: it ends epochs, and assigns splits to workers, new splits included.
//!
//! Its control messages travel inside the dataflow, so workers need no shared clock. Under backpressure, or while a source lags,
//! it delays the next tick, so that epochs become larger batches. It ticks early when sources would otherwise use up
//! their budget and wait for the end of the epoch. A tick waits for the next commit in the [logs](crate::source::logs) of databases.

use super::Coordinator;
use super::processing_time::ProcessingTime;
use super::schedule::{CheckpointSchedule, StopCondition};
use super::split_assigner::SplitAssigner;
use crate::context::local::Local;
use crate::context::mode::Mode;
use crate::epochs::orders::{Order, Orders};
use crate::handover::feeder::Admissions;
use crate::handover::pacemaker::{Beat, Pacemaker};
use crate::source::logs::Cut;
use crate::steps::poller::Poller;
use crate::steps::setup::with_state;
use highwater_core::error::Result;
use highwater_core::error::poison::lock;
use highwater_core::time::Epoch;
use highwater_plan::{StepId, Tick};
use highwater_start::tables::is_lookup_table;
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Waker;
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

/// The length of an epoch for each table that reads a log or a mirrored topic. Idle tables take part in every epoch, and this bounds their share of the CPU.
/// A checkpoint that is due shortens the epoch, at most to 1/[`EARLY`].
const TICK_PER_TABLE: Duration = Duration::from_millis(1);

/// Builds the metronome's operator. It is idle without a `coordinator`, and in a replay, which takes the ends of its epochs from the log.
pub fn metronome<'scope>(
    scope: Scope<'scope, Epoch>,
    coordinator: Option<&Rc<Coordinator>>,
    local: &Local,
) -> Result<Stream<'scope, Epoch, Orders>> {
    let mut builder = OperatorBuilder::new("metronome".into(), scope);
    let (output, orders) = builder.new_output::<Orders>();
    let mut output: OutputBuilder<Epoch, CapacityContainerBuilder<Orders>> = OutputBuilder::from(output);
    let mut poller = Poller::new(scope, builder.operator_info().address);
    let coordinator = coordinator.filter(|_| local.mode.recorded().is_none());
    coordinator.inspect(|own| own.sources.wakes(scope.activator_for(builder.operator_info().address)));
    let metronome = coordinator.map(|coordinator| Metronome::new(local, coordinator, poller.waker()));
    let (builder, metronome) = with_state(builder, metronome.transpose())?;

    builder.build(move |mut capabilities| {
        let mut running = metronome.zip(capabilities.pop());
        move |_| {
            let Some((metronome, capability)) = &mut running else { return };
            let next = metronome.on_turn(metronome.local.probe.with_frontier(|frontier| frontier.first().copied()));
            for (epoch, orders) in metronome.orders.drain(..) {
                capability.downgrade(&epoch);
                output.activate().session_with_builder(&*capability).give_iterator(orders.into_iter());
            }
            capability.downgrade(&metronome.epoch);
            if std::mem::take(&mut metronome.has_advanced) {
                poller.found();
            }
            match next.map_err(|error| metronome.local.control.fail(error)) {
                Ok(Next::Now) => poller.poll_now(),
                Ok(Next::Poll(limit)) => poller.wait_at_most(limit),
                Ok(Next::Rest(limit)) => poller.rest(limit),
                Ok(Next::Never) | Err(()) => running = None,
            }
        }
    });
    Ok(orders)
}

/// When the metronome needs its next turn.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    Now,
    /// Soon, because it waits for something that cannot wake it; after this time at the latest.
    Poll(Duration),
    /// When it is woken, or after this time.
    Rest(Duration),
    /// The last epoch has been ordered.
    Never,
}

/// Decides when epochs end, and which of them are checkpoints.
pub(super) struct Metronome {
    local: Local,
    coordinator: Rc<Coordinator>,
    /// The number of sources that are the topics of mirrors.
    mirrored_topics: usize,
    /// The epoch in which the sources are reading.
    epoch: Epoch,
    /// The orders to send, each at its epoch.
    pub orders: Vec<(Epoch, Orders)>,
    /// True if an epoch has ended or finished since the last turn, so that the next one may do so soon.
    has_advanced: bool,
    /// In a follower, it orders the epochs until the takeover.
    pacemaker: Option<Pacemaker>,
    /// `None` until the splits have been listed.
    assigner: Option<SplitAssigner>,
    admissions: Admissions,
    processing_time: ProcessingTime,
    schedule: CheckpointSchedule,
    stop_condition: StopCondition,
    /// When `epoch` has begun, by the monotonic clock.
    ticked_at: Duration,
    /// When the request to stop was first seen.
    stopping_since: Option<Duration>,
    /// The epochs that have ended and that the sinks have not finished, each with the time of its end.
    in_flight: VecDeque<(Epoch, Duration)>,
    /// The time that the last finished epoch has taken from its end through the sinks.
    latency: Duration,
}

impl Metronome {
    /// `waker` requests a turn.
    pub fn new(local: &Local, coordinator: &Rc<Coordinator>, waker: Waker) -> Result<Self> {
        let mut processing_time = ProcessingTime::new(&local.plan);
        processing_time.resume(local, None);
        Ok(Metronome {
            local: local.clone(),
            coordinator: Rc::clone(coordinator),
            mirrored_topics: local
                .plan
                .sources()
                .filter(|(_, step)| local.plan.is_of_topic_mirror(&step.table))
                .count(),
            epoch: local.first_epoch(),
            orders: Vec::new(),
            has_advanced: false,
            pacemaker: Pacemaker::new(local, &coordinator.sources, &coordinator.options, waker)?,
            assigner: None,
            admissions: Admissions::default(),
            processing_time,
            schedule: CheckpointSchedule::new(local),
            stop_condition: StopCondition::default(),
            ticked_at: local.context.clock.monotonic(),
            stopping_since: None,
            in_flight: VecDeque::new(),
            latency: Duration::ZERO,
        })
    }

    /// Gives the orders that are due. `unfinished` is the first epoch that the sinks have not finished; `None` once they have finished all.
    pub fn on_turn(&mut self, unfinished: Option<Epoch>) -> Result<Next> {
        let local = &self.local;
        if self.assigner.is_none() {
            local.metrics.begin(local.first_epoch(), local.backfill().epochs());
        }
        if local.control.failed() {
            return Ok(Next::Never);
        }

        // New rows must not overtake the past on their way into a sink.
        let is_backfilling =
            local.backfill().is_active() && unfinished.is_some_and(|epoch| epoch < local.first_epoch());
        local.metrics.is_backfilling.store(is_backfilling, Relaxed);
        if self.pacemaker.is_some() {
            return self.follow();
        }
        if is_backfilling {
            self.stop_condition.note_backfill(local);
            return Ok(Next::Poll(Duration::MAX));
        }

        self.admit_follower();
        self.assign_splits()?;
        self.on_finished(unfinished);
        let is_undecided = self.awaits_targets();
        if self.local.control.stopping()
            && !is_undecided
            && self.stop_condition.is_met(self.epoch, &self.local, &self.coordinator)
        {
            self.broadcast(Order::Stop { drain: self.local.control.draining(), left: self.sinks_to_leave() });
            return Ok(Next::Never);
        }
        if unfinished.is_none() {
            self.local.metrics.epochs_finished.store(self.epoch + 1, Relaxed);
            self.local.metrics.epochs_opened.store(self.epoch + 1, Relaxed);
            return Ok(Next::Never);
        }

        let until_tick = match self.local.plan.settings.tick {
            Tick::Every(every) => self.tick_if_due(every),
            Tick::Rows(_) => Duration::MAX,
        };
        // The sources of other workers cannot wake the metronome when they run out of memory. All else that it waits for can.
        let in_flight = &self.local.budget.in_flight;
        let is_filling = in_flight.used() > in_flight.limit() / 16;
        Ok(if is_filling || is_undecided { Next::Poll(until_tick) } else { Next::Rest(until_tick) })
    }

    /// True while a stop for a successor has to wait until each target has either taken its checkpoints or proven slow.
    fn awaits_targets(&mut self) -> bool {
        let Local { control, deliveries, .. } = &self.local;
        if !control.stopping() || control.draining() || lock(&control.handover().successor).is_none() {
            return false;
        }
        let now = self.now();
        deliveries.may_prove_slow(*self.stopping_since.get_or_insert(now), now)
    }

    /// The slow sinks whose backlog the successor of this run can publish, if one is announced.
    fn sinks_to_leave(&self) -> BTreeSet<StepId> {
        let Local { control, deliveries, plan, .. } = &self.local;
        let successor = lock(&control.handover().successor).take().filter(|_| !control.draining());
        let inherited = successor.map(|successor| successor.inherited_sinks(plan)).unwrap_or_default();
        deliveries.slow_sinks(self.now(), |id| inherited.contains(&id))
    }

    /// Orders the primary's epochs as far as they are known, and then the takeover.
    fn follow(&mut self) -> Result<Next> {
        while let Some(pacemaker) = &mut self.pacemaker {
            let (orders, next) =
                match pacemaker.beat(self.epoch, &mut self.coordinator.shadow.borrow_mut(), &self.local)? {
                    Beat::Wait => return Ok(Next::Poll(Duration::MAX)),
                    Beat::Epoch(orders, next) => (orders, next),
                    Beat::TakeOver(orders, resumed, prepared) => {
                        let first = resumed.beginning.first;
                        self.coordinator.prepared.replace(*prepared);
                        self.coordinator.resumed.set(Some(resumed));
                        (orders, first)
                    }
                    Beat::Live(resumed) => {
                        self.local.mode = Mode::Durable(resumed);
                        self.processing_time.resume(&self.local, Some(pacemaker.wall()));
                        break;
                    }
                };
            self.orders.push((self.epoch, orders));
            self.epoch = next;
            self.has_advanced = true;
        }
        self.pacemaker = None;
        self.ticked_at = self.now();
        Ok(Next::Now)
    }

    /// Has the workers begin or cease to record for a follower, if the server has asked for that.
    fn admit_follower(&mut self) {
        if let Some(order) = self.admissions.next_order(&self.local) {
            self.broadcast(order);
            // The follower begins at the next checkpoint.
            self.schedule.hurry();
        }
    }

    /// Assigns all splits in the first turn, and later those that searches have found.
    fn assign_splits(&mut self) -> Result<()> {
        let orders = match &self.assigner {
            Some(assigner) => assigner.assign_found(&self.local)?,
            None => {
                let wall = self.processing_time.advance(&self.local);
                let (assigner, orders) = SplitAssigner::start(&self.local, &self.coordinator, wall)?;
                self.assigner = Some(assigner);
                orders
            }
        };
        self.send(orders);

        if !self.local.control.stopping() {
            let round = self.coordinator.rounds.borrow_mut().begin(|source| is_lookup_table(&self.local.plan, source));
            for (source, ends) in round {
                self.broadcast(Order::Admit { source: source as u32, ends });
            }
        }
        Ok(())
    }

    /// Notes that the sinks have finished the epochs before `unfinished`.
    fn on_finished(&mut self, unfinished: Option<Epoch>) {
        while let Some((epoch, ended_at)) =
            self.in_flight.pop_front_if(|(epoch, _)| unfinished.is_none_or(|unfinished| *epoch < unfinished))
        {
            self.latency = self.now().saturating_sub(ended_at);
            self.local.metrics.epoch_finished(self.latency);
            self.local.metrics.epochs_finished.store(epoch + 1, Relaxed);
            self.has_advanced = true;
        }
    }

    /// Ends the epoch if its time is over and the logs are at a commit. `every` is the pipeline's tick. Returns the time until the next try.
    fn tick_if_due(&mut self, every: Duration) -> Duration {
        let Metronome { local, coordinator, epoch, .. } = &*self;
        let logs = &coordinator.sources.logs;
        let of_tables = TICK_PER_TABLE * (logs.tables() + self.mirrored_topics) as u32;
        let has_many_tables = of_tables > every;
        let every = every.max(of_tables / EARLY);
        let tick = of_tables.min(self.schedule.due_at(coordinator).saturating_sub(self.ticked_at)).max(every);

        // Each epoch is a pass over the state on disk, so a backlog is best worked off in few, large ones. With many tables even empty
        // epochs take long, and a change must not queue behind several.
        let one_at_a_time = local.budget.has_spilled() || has_many_tables;
        let in_flight_max = if one_at_a_time { 1 } else { local.plan.settings.inflight_epochs };

        let elapsed = self.now().saturating_sub(self.ticked_at);
        let is_full = coordinator.sources.early_tick.take() && elapsed >= every / EARLY;
        // While earlier epochs are in flight, it is their end that frees memory.
        let frees_memory = self.in_flight.is_empty() && local.budget.is_full(*epoch);
        let is_over = elapsed >= self.length_under_load().clamp(tick, every.saturating_mul(TICKS_MAX));
        let is_due = is_over || is_full || frees_memory || logs.is_cutting(*epoch);

        if is_due && self.in_flight.len() < in_flight_max {
            match logs.cut(*epoch, &coordinator.snapshots, self.now()) {
                Cut::NotYet => return CUT_POLL,
                cut => self.end_epoch(cut),
            }
        }
        if self.in_flight.len() >= in_flight_max {
            return Duration::MAX;
        }
        (self.ticked_at + tick).saturating_sub(self.now())
    }

    /// The least length of an epoch while a source is behind; see [`GROWTH`].
    fn length_under_load(&self) -> Duration {
        if self.coordinator.sources.behind.borrow().is_empty() {
            return Duration::ZERO;
        }
        let of_oldest = self.in_flight.front().map(|(_, ended_at)| self.now().saturating_sub(*ended_at));
        GROWTH * self.latency.max(of_oldest.unwrap_or_default())
    }

    /// Closes the epoch at `cut`, and begins the next.
    fn end_epoch(&mut self, cut: Cut) {
        let coordinator = Rc::clone(&self.coordinator);
        let Coordinator { snapshots, rounds, .. } = coordinator.as_ref();
        let epoch = self.epoch;

        // Until the logs are read, the state stays where the restored checkpoint has left it.
        let is_still_split = snapshots.pending() && self.local.may_begin_in_transaction();
        let is_whole = cut == Cut::AtCommit && !snapshots.delay_checkpoint() && !is_still_split;
        if !is_whole {
            coordinator.partial_epochs.insert(epoch);
        }
        rounds.borrow_mut().on_tick();
        let may_checkpoint = is_whole && !rounds.borrow().is_reading();
        let checkpoint = may_checkpoint && self.schedule.ends_with_checkpoint(epoch, &self.local, &coordinator);
        let wall = self.processing_time.advance(&self.local);
        self.broadcast(Order::Close { epoch, checkpoint, wall });
        self.epoch += 1;

        // A table's snapshot is loaded, and its log is opened, only at the beginning of an epoch.
        let may_load = is_whole && !snapshots.pending() && !self.local.control.stopping();
        if let Some(assigner) = self.assigner.as_ref().filter(|_| may_load) {
            self.send(assigner.load_snapshots(self.epoch, &self.local));
        }
        for (source, watermark) in snapshots.take_read() {
            self.broadcast(Order::SnapshotRead { source, watermark });
        }

        self.ticked_at = self.now();
        self.in_flight.push_back((epoch, self.ticked_at));
        self.has_advanced = true;
        self.local.metrics.epochs_opened.store(self.epoch + 1, Relaxed);
    }

    fn broadcast(&mut self, order: Order) {
        self.send((0..self.local.context.workers as u64).map(|worker| (worker, order.clone())).collect());
    }

    fn send(&mut self, orders: Orders) {
        if !orders.is_empty() {
            self.orders.push((self.epoch, orders));
        }
    }

    fn now(&self) -> Duration {
        self.local.context.clock.monotonic()
    }
}
