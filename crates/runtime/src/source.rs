//! The source operator: it reads one worker's splits of one source.
//!
//! It emits batches into the open epoch. When the epoch ends, it reports the position and watermark of each split. It never
//! reads more than the worker's budget of bytes in epochs that the sinks have not finished: that is what bounds the memory of
//! the whole engine.

pub(crate) mod absent;
pub(crate) mod acknowledgements;
pub(crate) mod alignment;
pub(crate) mod bootstrap;
pub(crate) mod ceilings;
pub(crate) mod commits;
mod deletion_times;
pub(crate) mod discovery;
pub(crate) mod follow;
mod following;
pub(crate) mod footprint;
pub(crate) mod halts;
pub(crate) mod inboxes;
pub(crate) mod leftovers;
pub(crate) mod logs;
pub(crate) mod omitted_values;
pub(crate) mod pacing;
pub(crate) mod poison_row;
mod preview;
mod reading;
pub(crate) mod recorded;
mod rehearsal;
mod reporting;
pub(crate) mod reservations;
pub(crate) mod restarts;
pub(crate) mod resumption;
pub(crate) mod row_builder;
mod sampler;
pub(crate) mod shared;
mod sink_backlogs;
mod skipped_records;
pub(crate) mod skipping;
pub(crate) mod snapshots;
mod spool;
pub(crate) mod start_positions;
pub(crate) mod stored_columns;
mod waking;

use crate::context::file_scans;
use crate::context::local::{Local, Located};
use crate::epochs::orders::{AssignedSplit, Order};
use crate::epochs::output_port::OutputPort;
use crate::epochs::reports::Reports;
use crate::exchange::Packet;
use crate::metrics::StepCounters;
use crate::steps::async_lookup::pacing::lookups_of;
use crate::steps::dead_letters::dead_letters;
use crate::steps::poller::Poller;
use alignment::Alignment;
use bootstrap::{Backlog, awaited_tables, log_wait};
use commits::{CommitReader, has_whole_commits};
use footprint::Footprint;
use highwater_connector::{Gives, Phase, Polled, RowOrder, Split, SplitStart};
use highwater_core::batch::Batch;
use highwater_core::error::{Error, Result};
use highwater_core::time::{Ceiling, Epoch, Micros, Report, Reset, Watermark};
use highwater_plan::{ExpressionErrors, Interval, SourceStep, StepId, Tick};
use highwater_start::tables::{AWAITED_SNAPSHOT, is_lookup_table};
use omitted_values::{HeldEpochs, Holder, Omissions};
use pacing::Pacer;
use poison_row::LastRead;
use preview::Previews;
use recorded::ReplayCursor;
use rehearsal::{Emitted, Rehearsal};
use restarts::{restart_after_gap, restart_without_table};
use row_builder::{BadRecordCounter, RowBuilder};
use sampler::Sampler;
use shared::Sources;
use sink_backlogs::SinkBacklogs;
use skipped_records::SkippedLetters;
use spool::Spool;
use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;
use timely::dataflow::operators::Capability;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;
use timely::dataflow::{Scope, Stream};
use timely::scheduling::Activator;
use waking::Waking;

/// Bounds of the interval at which a source without new rows is polled, unless its splits wake it.
const IDLE_POLL_MIN: Duration = Duration::from_millis(10);
const IDLE_POLL_MAX: Duration = Duration::from_millis(25);

/// Time from a wake-up until the source reads. The partitions of one response arrive one after the other, and are to make one batch.
const WAKE_DELAY: Duration = Duration::from_millis(1);

/// The outputs of a source.
pub struct Streams<'scope> {
    /// The decoded rows.
    pub rows: Stream<'scope, Epoch, Packet>,
    /// The reports, a copy for each of their receivers.
    pub reports: Stream<'scope, Epoch, Reports>,
    /// Dead letters: the records that could not be read.
    pub dead_letters: Stream<'scope, Epoch, Packet>,
    /// The rows that are missing from `rows` because updates omit values; `None` if the source has no such updates.
    pub held_epochs: Option<HeldEpochs<'scope>>,
}

/// Builds the operator for source step `id`, which sends its reports to the workers `receivers`.
pub fn source<'scope>(
    scope: Scope<'scope, Epoch>,
    id: StepId,
    step: &SourceStep,
    sources: Rc<Sources>,
    receivers: Range<usize>,
    local: &Local,
) -> Streams<'scope> {
    let name = local.plan.steps[id].name.clone();
    let mut builder = OperatorBuilder::new(name.clone(), scope);
    let (mut rows, row_stream) = OutputPort::new(&mut builder);
    let (mut reports, report_stream) = OutputPort::new(&mut builder);
    let (mut dead_letters, dead_letter_stream) = OutputPort::new(&mut builder);
    let may_omit = step.source.gives() == Gives::Changes && !step.key.is_empty();
    let (mut holder, held_epochs) = may_omit.then(|| Holder::new(&mut builder)).unzip();

    let mut poller = Poller::new(scope, builder.operator_info().address);
    if let Tick::Every(every) = local.plan.settings.tick {
        // rows wait for the end of their epoch anyway
        poller = poller.with_longest((every / 4).clamp(IDLE_POLL_MIN, IDLE_POLL_MAX));
        if local.mode.recorded().is_none() {
            step.source.allow_delay(every);
        }
    }
    let waker = poller.waker();

    let clock = Arc::clone(&local.context.clock);
    let counters = local.counters(id);
    counters.set_next_epoch(Some(local.first_epoch()), clock.monotonic());
    let activator = scope.activator_for(builder.operator_info().address);
    sources.inboxes.open(id, activator.clone());
    let reader = Rc::new(RefCell::new(Reader::new(id, step.clone(), Rc::clone(&sources), local.clone(), activator)));
    let held_epochs = held_epochs.map(|epochs| HeldEpochs { epochs, reader: Rc::clone(&reader) });

    // The reader has a clone of `local`, so a strong reference from there would keep it alive for ever.
    let known = Rc::downgrade(&reader);
    let locate = move |step, error: &Error| known.upgrade()?.try_borrow().ok()?.locate(step, error);
    local.origins.locators.borrow_mut().push(Box::new(locate));

    builder.build(move |capabilities| {
        let mut capabilities: Option<Vec<Capability<Epoch>>> = Some(capabilities);
        let mut inbox: VecDeque<Order> = VecDeque::new();
        move |_| {
            sources.inboxes.take(id, &mut inbox);
            let Some(held) = capabilities.as_mut() else { return };
            let mut reader = reader.borrow_mut();
            if *held[0].time() < reader.local.first_epoch() {
                let first = reader.local.first_epoch();
                held.iter_mut().for_each(|capability| capability.downgrade(&first));
            }
            if reader.local.control.failed() {
                capabilities = None;
                return;
            }
            if poller.take_woken() && inbox.is_empty() {
                return poller.wait_at_most(WAKE_DELAY);
            }

            let _busy = counters.busy(clock.as_ref());
            let mut outbox = Vec::new();
            let next_turn = match reader.turn(&mut inbox, &mut outbox) {
                Ok(next_turn) => next_turn,
                Err(error) => {
                    counters.failed();
                    let mut error = restart_after_gap(error, &reader.step, &reader.local);
                    if reader.splits.iter().flatten().any(|open| open.split.has_failed_alone()) {
                        error = restart_without_table(error, id, &reader.step, &sources.absent, &reader.local);
                    }
                    reader.local.control.fail(error.within(name.clone()));
                    capabilities = None;
                    return;
                }
            };

            for event in outbox {
                match event {
                    Event::Rows(batch, omissions) => {
                        counters.count_output(batch.num_rows());
                        if holder.as_mut().is_some_and(|holder| holder.hold(&batch, omissions)) {
                            continue;
                        }
                        rows.send(&held[0], [Packet::Rows(batch)]);
                    }
                    Event::Truncation => {
                        let deletions = holder.as_mut().map_or(Ok(Vec::new()), Holder::delete_earlier_rows);
                        for batch in deletions.map_err(|error| reader.local.control.fail(error)).unwrap_or_default() {
                            rows.send(&held[0], [Packet::Rows(batch)]);
                        }
                    }
                    Event::DeadLetters(batch) => dead_letters.send(&held[2], [Packet::Rows(batch)]),
                    Event::Closed(report, next) => {
                        holder.iter_mut().for_each(|holder| holder.close(&held[3]));
                        let copies = receivers.clone().map(|worker| (worker as u64, report.clone()));
                        reports.send(&held[1], [Vec::from_iter(copies)]);
                        held.iter_mut().for_each(|capability| capability.downgrade(&next));
                    }
                }
            }

            match next_turn {
                Turn::Again => poller.poll_now(),
                Turn::Pause if reader.wake_on_rows(&waker) => poller.sleep(),
                Turn::Pause => poller.wait(),
                Turn::Done => {
                    reader.alignment.publish(Watermark::END);
                    reader.set_behind(false);
                    reader.local.file_scans.end_source(id);
                    sources.inboxes.close(id);
                    reader.footprint = None;
                    capabilities = None;
                }
            }
        }
    });
    Streams { rows: row_stream, reports: report_stream, dead_letters: dead_letter_stream, held_epochs }
}

/// An output of [`Reader::turn`]. Outputs are sent in order.
enum Event {
    Rows(Batch, Omissions),
    DeadLetters(Batch),
    /// The table has lost all its rows.
    Truncation,
    /// The report of a closed epoch, and the number of the epoch that is open from then on.
    Closed(Report, Epoch),
}

/// The operator's next action after a turn.
enum Turn {
    Again,
    Pause,
    Done,
}

/// Reads one worker's splits of one source.
struct Reader {
    id: StepId,
    step: SourceStep,
    row_builder: RowBuilder,
    bad_counter: BadRecordCounter,
    sampler: Sampler,
    /// The batches of the last non-empty turn, kept to locate a row that fails downstream.
    emitted: Vec<Emitted>,
    /// The lookup steps downstream of this source.
    lookups: Vec<StepId>,
    pacer: Option<Pacer>,
    /// `None` until the splits are opened, and if their system would not keep the rows that are not read.
    sink_backlogs: Option<SinkBacklogs>,
    footprint: Option<Footprint>,
    sources: Rc<Sources>,
    local: Local,
    counters: Arc<StepCounters>,
    worker: usize,
    has_peers: bool,
    /// `None` until worker 0 has assigned the splits.
    splits: Option<Vec<Open>>,
    /// The number of batches that were read.
    batches: u64,
    alignment: Alignment,
    activator: Activator,
    /// Set if splits with event time are read one after the other only for their order of arrival.
    previews: Option<Previews>,
    order: RowOrder,
    /// True if the times within a split have no order, even if the splits are read one after the other.
    is_unordered: bool,
    /// The highest watermark of the splits that have ended, and of the rows of unordered splits.
    reached: Watermark,
    /// True once all workers have read the source's snapshot.
    snapshot_read: bool,
    /// Set if epochs end between the commits of a lake table.
    commits: Option<CommitReader>,
    /// For the report of the open epoch.
    reset: Option<Reset>,
    /// Time since which this worker has had no split; `None` while it has some.
    without_splits_since: Option<Duration>,
    waking: Waking,
    /// See [`Report::ceiling`].
    ceiling: Option<Ceiling>,
    /// The sources that have to be loaded before this one reads.
    awaited_tables: BTreeSet<StepId>,
    epoch: Epoch,
    /// Wall clock at the beginning of the open epoch.
    wall: Micros,
    /// Bytes read in each epoch that the sinks have not finished.
    in_flight: VecDeque<(Epoch, usize)>,
    in_flight_bytes: usize,
    /// Set if the run replays recorded epochs.
    replay: Option<ReplayCursor>,
    /// Set in a follower until the takeover.
    following: Option<following::FollowCursor>,
}

/// A split that is being read.
struct Open {
    number: u32,
    name: Arc<str>,
    description: Option<Arc<str>>,
    phase: Phase,
    split: Box<dyn Split>,
    watermark: Watermark,
    /// Stands in for the watermark until the split has one, so that a steady flow of new splits does not hold event time for ever.
    floor: Watermark,
    ended: bool,
    /// True if it is not polled any more in this run, see [`halts`].
    is_halted: bool,
    /// True if the source does not need to know of it once it has ended.
    is_obsolete: bool,
    /// True if it was idle in the last report.
    is_idle: bool,
    rows_in_epoch: u64,
    /// [`Reader::batches`] after its last batch; 0 before the first.
    last_batch: u64,
    /// Time since which every poll has been empty, or the split has been at its end. A split that is not polled,
    /// because the sinks are slow, does not count as idle.
    empty_since: Option<Duration>,
    /// Time without new rows before `empty_since`, so that a restart does not wait for old files again. `None` until a split that the run
    /// began with is first found empty.
    quiet_before: Option<Duration>,
    backlog: Backlog,
    /// Wall clock at the end of the last epoch with rows, or when it was opened.
    last_row: Micros,
    has_read_rows: bool,
}

impl Open {
    /// Marks the split as read to its end, and raises `reached` to its last watermark.
    fn end(&mut self, reached: &mut Watermark) {
        let marks = [self.watermark, self.split.watermark()].into_iter().filter(|mark| *mark != Watermark::END);
        *reached = marks.fold(*reached, Watermark::max);
        self.ended = true;
        self.watermark = Watermark::END;
    }

    /// For how long the split has had no new rows, at the monotonic time `now` and the wall time `wall`.
    fn quiet_for(&mut self, now: Duration, wall: Micros) -> Duration {
        let Some(since) = self.empty_since else { return Duration::ZERO };
        let empty_for = now.saturating_sub(since);
        let before = self.quiet_before.get_or_insert_with(|| {
            let age = self.split.last_written().and_then(|written| u64::try_from(wall.saturating_sub(written)).ok());
            Duration::from_micros(age.unwrap_or(0)).saturating_sub(empty_for)
        });
        empty_for + *before
    }
}

/// Placeholder for a split that an earlier run has read to its end; holds its position.
struct EndedSplit(u64);

impl Split for EndedSplit {
    fn poll(&mut self, _: usize) -> Result<Polled> {
        Ok(Polled::Ended)
    }

    fn position(&self) -> u64 {
        self.0
    }

    fn place(&self, _: usize) -> String {
        "a split that has ended".into()
    }
}

/// `step` with a source that notes the rows which it reads, and leaves out those that are skipped.
pub(crate) fn tracked(step: SourceStep, last_read: &LastRead, local: &Local) -> SourceStep {
    let mut step = skipping::with_skips(step, local);
    if let Some(checkpoints) = local.mode.restores_from() {
        step.source = Arc::new(poison_row::TrackedSource {
            table: step.table.clone(),
            source: step.source,
            last: Arc::clone(last_read),
            isolate: checkpoints.isolate.clone(),
        });
    }
    step
}

/// The builder of the rows of source step `id`.
pub(crate) fn row_builder_of(id: StepId, step: &SourceStep, local: &Local) -> RowBuilder {
    let is_rehearsed = step.source.can_reject() || local.plan.settings.expression_errors == ExpressionErrors::BadRecord;
    let rehearsal = is_rehearsed.then(|| Rehearsal::new(&local.plan, id, &local.context));
    RowBuilder::new(step, &local.plan.steps[id].schema, rehearsal).with_timed_deletions(local.plan.times_deletions(id))
}

impl Reader {
    fn new(id: StepId, step: SourceStep, sources: Rc<Sources>, local: Local, activator: Activator) -> Self {
        let (worker, peers) = (local.worker, local.context.workers);
        let is_previewed = step.row_order() == RowOrder::AcrossSplits
            && step.source.row_order() == RowOrder::WithinSplits
            && step.time.is_some()
            && !step.by_processing_time()
            && matches!(local.plan.settings.tick, Tick::Every(_));
        let previews = is_previewed.then(|| Previews::new(Arc::clone(&step.source)));
        let awaited_tables = awaited_tables(&local.plan, id);
        if worker == 0 && local.mode.recorded().is_none() {
            log_wait(&local.plan, &step.table, &awaited_tables);
        }
        if let Some(ranges) =
            file_scans::ranges_of_table(&local.plan, id, &step).filter(|_| local.mode.recorded().is_none())
        {
            step.source.restrict(&ranges, local.mode.restores_from().is_some());
        }
        let step = tracked(step, &sources.last_read, &local);
        Reader {
            id,
            commits: has_whole_commits(&local.plan, &step).then(CommitReader::default),
            row_builder: row_builder_of(id, &step, &local),
            emitted: Vec::new(),
            lookups: lookups_of(&local.plan, id),
            pacer: Pacer::new(id, &sources.async_busy_times, &local),
            sink_backlogs: None,
            footprint: Footprint::new(id, &local),
            bad_counter: BadRecordCounter::default(),
            sampler: Sampler::new(id, &step, &local),
            awaited_tables,
            waking: Waking::new(&local.plan, id, &step),
            ceiling: (worker == 0 && ceilings::has_ceiling(&local.plan, &step)).then(Ceiling::default),
            order: step.row_order(),
            is_unordered: step.source.row_order() == RowOrder::Unordered,
            reached: local.beginning().reached(&step.table),
            step,
            worker,
            has_peers: peers > 1,
            counters: local.counters(id),
            splits: None,
            batches: 0,
            alignment: Alignment::new(id, activator.clone(), &sources.backlogs, &local),
            activator,
            previews,
            snapshot_read: false,
            reset: None,
            without_splits_since: None,
            epoch: local.first_epoch(),
            wall: local.context.clock.wall(),
            replay: local.mode.recorded().map(ReplayCursor::new),
            following: local.is_following().then(Default::default),
            sources,
            local,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
        }
    }

    /// Follows the metronome's orders, then reads some batches.
    fn turn(&mut self, inbox: &mut VecDeque<Order>, outbox: &mut Vec<Event>) -> Result<Turn> {
        if let Some(replay) = self.replay.take() {
            return self.replay_turn(replay, outbox);
        }
        if let Some(cursor) = self.following.take() {
            return self.follow_turn(cursor, inbox, outbox);
        }

        while let Some(order) = inbox.pop_front_if(|order| !self.must_finish_commit(order)) {
            match order {
                Order::Read { splits, wall, .. } => {
                    if self.splits.is_none() {
                        self.wall = wall;
                    }
                    self.open(splits)?;
                    self.load_snapshot()?;
                    let progress =
                        self.splits.iter().flatten().find_map(|open| logs::Progress::of(open.split.as_ref()));
                    self.sources.logs.opened(self.id, self.activator.clone(), progress);
                }
                Order::SnapshotRead { watermark, .. } => {
                    self.snapshot_read = true;
                    self.reset = self.local.takes_new_snapshot(&self.step.table).then_some(Reset::Snapshot);
                    for open in self.splits.iter_mut().flatten().filter(|open| open.phase == Phase::AfterSnapshot) {
                        open.watermark = open.watermark.max(watermark);
                    }
                }
                Order::Forget { splits, .. } => {
                    let own = self.splits.iter_mut().flatten();
                    own.for_each(|open| open.is_obsolete |= splits.binary_search(&open.number).is_ok());
                }
                Order::Admit { ends, .. } => {
                    if let Some(commits) = &mut self.commits {
                        commits.admit(ends, self.order == RowOrder::AcrossSplits);
                    }
                }
                Order::Record { .. } | Order::Replay { .. } | Order::GoLive { .. } => {}
                Order::Release { ceiling, .. } => self.ceiling = Some(ceiling),
                Order::Close { epoch, checkpoint, wall } => {
                    debug_assert_eq!(epoch, self.epoch, "the metronome and a source disagree about the open epoch");
                    let ended = self.ended();
                    let report = self.close(checkpoint, ended, ended, wall);
                    outbox.push(Event::Closed(report, self.epoch));
                    self.wall = wall;
                    if ended {
                        return Ok(Turn::Done);
                    }
                }
                Order::Stop { drain, .. } => {
                    if drain {
                        self.splits.iter_mut().flatten().for_each(|open| open.end(&mut self.reached));
                    }
                    // A follower infers the end of the input from that of the splits, so a stop must not hide it.
                    let report = self.close(true, drain || self.ended(), true, self.wall);
                    outbox.push(Event::Closed(report, self.epoch));
                    return Ok(Turn::Done);
                }
            }
        }

        self.emit_skipped_records(outbox)?;

        // A source that has ended does not wait for the order to close its last epoch.
        self.forget_finished();
        if self.ended() {
            let checkpoint = self.checkpoint_by_rows();
            let report = self.close(checkpoint, true, true, self.wall);
            outbox.push(Event::Closed(report, self.epoch));
            return Ok(Turn::Done);
        }

        // The tables that its rows are looked up in or joined with are read first.
        let (workers, epochs) = (self.local.context.workers, self.epoch + 1 - self.local.first_epoch());
        self.awaited_tables.retain(|table| !self.sources.bootstrap.is_loaded(*table, workers, epochs));
        if !self.awaited_tables.is_empty() || self.local.file_scans.must_wait(self.id, self.local.workers.len()) {
            return Ok(Turn::Pause);
        }

        let rows_per_split = match self.local.plan.settings.tick {
            Tick::Every(_) => u64::MAX,
            Tick::Rows(rows) => {
                let waiting = self
                    .in_flight
                    .front()
                    .is_some_and(|(oldest, _)| self.epoch - oldest >= self.local.plan.settings.inflight_epochs as u64);
                if waiting {
                    return Ok(Turn::Pause);
                }
                rows
            }
        };

        let read = self.read(rows_per_split, outbox)?;
        if rows_per_split != u64::MAX && self.is_epoch_full(rows_per_split) && !self.ended() {
            let checkpoint = self.checkpoint_by_rows();
            let report = self.close(checkpoint, false, false, self.wall);
            outbox.push(Event::Closed(report, self.epoch));
            return Ok(Turn::Again);
        }
        let has_order = inbox.front().is_some_and(|order| !self.must_finish_commit(order));
        Ok(if read || has_order || self.ended() { Turn::Again } else { Turn::Pause })
    }

    /// Emits the dead letters of the records that sinks have skipped since the last turn.
    fn emit_skipped_records(&self, outbox: &mut Vec<Event>) -> Result<()> {
        if !self.step.bad.dead_letters {
            return Ok(());
        }
        let letters = self.sources.skipped_letters.get_or_init(|| SkippedLetters::new(&self.local).map(RefCell::new));
        let Some(letters) = letters else { return Ok(()) };
        let refused =
            letters.borrow_mut().take(&self.step.table, self.epoch, &self.sources.acknowledgements, &self.local)?;
        if !refused.is_empty() {
            let letters = dead_letters(&self.local.plan, self.id, &self.step.table, &refused, |_| None)?;
            outbox.push(Event::DeadLetters(letters));
        }
        Ok(())
    }

    /// True if `order` would end the epoch inside a commit of a lake table, and has to wait.
    fn must_finish_commit(&mut self, order: &Order) -> bool {
        // the tables that this one waits for are loaded only as epochs end
        if !matches!(order, Order::Close { .. } | Order::Stop { .. }) || !self.awaited_tables.is_empty() {
            return false;
        }
        let unread = self.first_unread_split();
        self.commits.as_mut().is_some_and(|commits| commits.delays_end(unread, self.local.context.clock.monotonic()))
    }

    fn first_unread_split(&self) -> Option<u32> {
        self.splits.iter().flatten().find(|open| !open.ended).map(|open| open.number)
    }

    /// Asks the splits to call `waker` when they have new rows. True if all will, so that the source need not poll.
    fn wake_on_rows(&mut self, waker: &Waker) -> bool {
        if let Some(cursor) = &self.following {
            return cursor.open.is_none();
        }
        // otherwise the source ends its epochs itself, and has to notice when earlier ones are finished
        let follows_metronome =
            matches!(self.local.plan.settings.tick, Tick::Every(_)) && self.local.mode.recorded().is_none();
        // the memory of finished epochs is released in a turn, and other sources may wait for it
        follows_metronome
            && self.in_flight_bytes < alignment::TURN_BYTES
            && self.splits.iter_mut().flatten().all(|open| open.ended || open.split.wake_on_rows(waker))
    }

    /// True if no split may add rows to an epoch that ends after `rows_per_split` rows.
    fn is_epoch_full(&self, rows_per_split: u64) -> bool {
        let Some(splits) = &self.splits else { return false };
        let mut open = splits.iter().filter(|open| !open.ended);
        let is_full = |open: &Open| open.rows_in_epoch >= rows_per_split;
        if self.order == RowOrder::AcrossSplits { open.next().is_none_or(is_full) } else { open.all(is_full) }
    }

    /// Opens more splits, which are read from the open epoch on.
    fn open(&mut self, assigned: Vec<AssignedSplit>) -> Result<()> {
        // the splits of a start, even those that are new, hold the watermark where it was
        let is_start = self.splits.is_none();
        let floor = if is_start { Watermark::NONE } else { self.reached };
        let (ended, assigned): (Vec<AssignedSplit>, Vec<AssignedSplit>) =
            assigned.into_iter().partition(|split| split.watermark == Watermark::END);
        let starts: Vec<SplitStart> = assigned.iter().map(|split| split.start.clone()).collect();
        let is_absent = starts.first().is_some_and(|start| start.name == AWAITED_SNAPSHOT);
        let splits: Vec<Box<dyn Split>> = if starts.is_empty() {
            Vec::new()
        } else if is_absent {
            vec![Box::new(Spool::default())]
        } else {
            self.step.source.open(&starts, &self.local.context)?
        };
        let keeps_rows =
            |start: &SplitStart| self.step.source.log().is_some() || self.step.source.can_reread(start.id());
        if self.sink_backlogs.is_none() && starts.iter().any(keeps_rows) {
            self.sink_backlogs = Some(SinkBacklogs::new(self.id, &self.local));
        }
        if let Some(previews) = &mut self.previews {
            let unread = assigned.iter().filter(|split| split.watermark.is_none());
            unread.for_each(|split| previews.push(split.number, split.start.clone()));
        }
        let last_row = self.local.context.clock.wall();
        let has_backlog =
            is_start && (is_lookup_table(&self.local.plan, self.id) || self.local.awaits_backlog(self.id, &self.step));
        let refusal = self.local.mode.checkpoints_to().and_then(|own| own.beginning.halted.get(&self.step.table));
        if refusal.is_some() {
            self.counters.set_table_status(refusal.cloned());
        }
        let opened = |(assigned, split): (AssignedSplit, Box<dyn Split>)| Open {
            number: assigned.number,
            name: assigned.start.id().into(),
            description: self.step.source.describe(assigned.start.id()).map(Arc::from),
            phase: if is_absent { Phase::Snapshot } else { self.step.source.phase(assigned.start.id()) },
            last_row,
            has_read_rows: false,
            split,
            watermark: assigned.watermark,
            floor,
            ended: assigned.watermark == Watermark::END,
            is_halted: refusal.is_some(),
            is_obsolete: false,
            is_idle: false,
            rows_in_epoch: 0,
            last_batch: 0,
            empty_since: None,
            // a file that is moved into place later keeps the time at which it was written
            quiet_before: (!is_start).then_some(Duration::ZERO),
            backlog: if has_backlog { Backlog::Until(None) } else { Backlog::Read },
        };
        let over = ended.into_iter().map(|assigned| {
            let over: Box<dyn Split> = Box::new(EndedSplit(assigned.start.position.unwrap_or_default()));
            (assigned, over)
        });
        self.splits.get_or_insert_default().extend(assigned.into_iter().zip(splits).chain(over).map(opened));
        Ok(())
    }

    /// Begins to read the snapshot of a table that was absent, if its split of changes has just been opened.
    fn load_snapshot(&mut self) -> Result<()> {
        let Some(taken) = self.sources.absent.take_snapshot(self.id) else { return Ok(()) };
        let Some([awaited, changes]) = self.splits.as_deref_mut() else {
            return Err(Error::internal("an absent table has other splits than its snapshot and its changes"));
        };
        changes.split.log_progress().iter().for_each(|progress| progress.begun.raise(taken.end));
        // the table joins the connection while `taken` still holds the log
        changes.split.poll(0)?;
        awaited.split = Box::new(taken.rows);
        self.counters.set_table_status(None);
        Ok(())
    }

    /// True if the open epoch ends with a checkpoint. This is for pipelines whose epochs end after a number of rows; otherwise
    /// the metronome decides.
    fn checkpoint_by_rows(&self) -> bool {
        match (self.local.plan.settings.tick, self.local.checkpoint_interval()) {
            (Tick::Rows(_), Some(Interval::Epochs(epochs))) => (self.epoch + 1).is_multiple_of(epochs),
            _ => false,
        }
    }

    /// True if no more rows can come. A source that looks for new splits never ends: it may find one even for a worker that has
    /// none.
    fn ended(&self) -> bool {
        let all_ended = |splits: &Vec<Open>| splits.iter().all(|open| open.ended);
        self.splits.as_ref().is_some_and(all_ended) && self.step.source.discovery_interval().is_none()
    }

    fn forget_finished(&mut self) {
        self.pacer.iter_mut().for_each(|pacer| pacer.update(&self.local));
        self.footprint.iter_mut().for_each(|footprint| footprint.update(&self.local));
        if !self.local.takes_checkpoints() {
            self.sources.acknowledgements.run(|epoch| !self.local.probe.less_equal(&epoch));
        }
        while let Some(&(epoch, bytes)) =
            self.in_flight.front().filter(|(epoch, _)| !self.local.probe.less_equal(epoch))
        {
            self.in_flight.pop_front();
            self.in_flight_bytes -= bytes;
            debug_assert!(epoch < self.epoch);
        }
    }

    /// The record for which the later `step` has failed with `error`, if it is one of the last turn.
    fn locate(&self, step: StepId, error: &Error) -> Option<Located> {
        let rehearsal = Rehearsal::after_failure(&self.local.plan, self.id, step, &self.local.context);
        let (batch, row) = self.emitted.iter().find_map(|batch| Some((batch, rehearsal.find(&batch.rows, error)?)))?;
        let position = batch.positions.as_ref().and_then(|positions| positions.get(row));
        let record = position.and_then(|position| skipping::record_id(&self.step, &batch.split, *position));
        Some(Located { place: batch.place(row), record })
    }
}
