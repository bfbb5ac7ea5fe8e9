//! Facts: a snapshot of a run's statistics, with the progress of each step, split and checkpoint. They show the state
//! of a pipeline and explain what it waits for.
//!
//! Each process collects the facts of its own workers. [`Facts::merged`] combines those of all processes.

pub use super::account::DeliveryFacts;

use super::account::Account;
use super::drops::DropSeries;
use super::lag_trend::LagTrend;
use super::startup::Startup;
use super::{Metrics, REPORTED_LEAD, Role, StepCounters, UNKNOWN};
use highwater_connector::Delivery;
use highwater_connector::delay::{Delay, DelayKind};
use highwater_connector::table_status::TableStatus;
use highwater_core::error::poison::lock;
use highwater_core::time::{Epoch, Micros, Watermark};
use highwater_plan::{Action, Grouping, Interval, JoinScope, Plan, Step, StepId, Tick, WhenAllIdle, Windows};
use serde::{Deserialize, Serialize};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Facts about a run. Times are microseconds of the wall clock, durations seconds.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Facts {
    /// Number of processes on this machine that run the pipeline.
    pub processes: usize,
    /// Time of the facts.
    pub at: Micros,
    /// The last epoch that every sink has finished.
    pub epoch: Option<Epoch>,
    /// Number of epochs that have begun and that some sink has not finished.
    pub epochs_in_flight: u64,
    /// The epoch of the last committed checkpoint, that with which the run began included.
    pub committed: Option<Epoch>,
    /// The last checkpoints of this process, the newest first.
    pub checkpoints: Vec<CheckpointFacts>,
    /// Seconds between checkpoints at most, if there are some and they are taken by time.
    #[serde(default)]
    pub checkpoint_interval: Option<f64>,
    /// The error of sweeps that keep failing.
    #[serde(default)]
    pub sweep_error: Option<Retry>,
    /// Seconds that the checkpoint store takes for a small write at present, in the process for which it is slowest.
    #[serde(default)]
    pub store_latency: Option<f64>,
    /// The processing time, if it stands still because the clock is behind it.
    #[serde(default)]
    pub held_processing_time: Option<Micros>,
    /// True while new steps get their past, and no new rows are read.
    #[serde(default)]
    pub is_backfilling: bool,
    /// The progress of each worker that does not work on new rows yet.
    #[serde(default)]
    pub startups: Vec<Startup>,
    /// Time since which the process works on new rows.
    #[serde(default)]
    pub ready_since: Option<Micros>,
    /// The sinks whose targets delay their writes. Each process reports its own.
    #[serde(default)]
    pub delays: Vec<(StepId, Delay)>,
    /// The delays of kind [`DelayKind::Locked`], which are not among the others.
    #[serde(default)]
    pub locks: Vec<(StepId, Delay)>,
    /// The tables that are behind the others, sorted by state and name.
    #[serde(default)]
    pub tables: Vec<TableStatus>,
    /// Processor time of the run's processes and their Python processes, if a server has measured it.
    #[serde(default)]
    pub cpu_seconds: Option<f64>,
    /// Their memory, as the memory limit counts it.
    #[serde(default)]
    pub memory_bytes: Option<u64>,
    /// Always true. Without it, a node of the last release would not show the [delivery](WorkerFacts::delivery) of sinks.
    #[serde(default)]
    pub counts_delivery: bool,
    /// The steps, in the plan's order.
    pub steps: Vec<StepFacts>,
    /// The splits of all sources.
    pub splits: Vec<SplitFacts>,
    /// Transactions that stay open in the targets of sinks, if a search has run.
    pub open_transactions: Vec<OpenTransaction>,
}

/// A committed checkpoint.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CheckpointFacts {
    /// The last epoch that is in it.
    pub epoch: Epoch,
    /// Time of the commit.
    pub at: Micros,
    /// Seconds from the end of the epoch until the commit.
    pub duration: f64,
    /// Bytes that were written for it.
    pub bytes: u64,
    /// Time of the last checkpoint that was not written because this one has the same state; else the time of the commit.
    pub confirmed: Micros,
}

/// A step, and its state on each worker.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StepFacts {
    /// The step's name in the plan.
    pub name: String,
    /// See [`Caption::clause`](highwater_plan::Caption::clause).
    #[serde(default)]
    pub clause: String,
    /// See [`Caption::relations`](highwater_plan::Caption::relations).
    #[serde(default)]
    pub relations: Vec<String>,
    /// The kind of the step.
    pub role: Role,
    /// The steps that it reads.
    pub inputs: Vec<StepId>,
    /// When the step emits its rows.
    pub release: Release,
    /// True if it holds rows until the watermark has passed them, or their window.
    #[serde(default)]
    pub waits_for_watermark: bool,
    /// The names of the Python functions that it calls.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub functions: Vec<String>,
    /// The step's state on each worker, in order.
    pub workers: Vec<WorkerFacts>,
}

/// When a step emits its rows.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Release {
    /// At once, or when their epoch is complete.
    AtOnce,
    /// When the watermark reaches the end of their window.
    Window {
        /// Length of a window.
        size: Micros,
        /// Distance between windows.
        slide: Micros,
        /// Shift of all windows.
        offset: Micros,
        /// Allowed lateness.
        lateness: Micros,
    },
    /// When the watermark has passed the last row of a session by the gap.
    Session {
        /// Session gap and allowed lateness.
        gap: Micros,
    },
    /// When the input has ended.
    AtEnd,
    /// Of a sink that is written exactly once: when a checkpoint is committed. Of a step before it: when one is taken.
    AtCheckpoint,
    /// Of a source: as they are read.
    Source {
        /// Name of the table.
        table: String,
        /// True if the table declares a watermark.
        timed: bool,
        /// Idle timeout of the splits in seconds, if there is one.
        idle_timeout: Option<f64>,
        /// True if the watermark follows the wall clock while all splits are idle.
        follows_clock: bool,
    },
}

/// A step on one worker.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct WorkerFacts {
    /// Input rows.
    pub rows_in: u64,
    /// Output rows; of a source, the rows that it read.
    pub rows_out: u64,
    /// Rows that came after their window had closed.
    pub late_rows: u64,
    /// Rows that a source has read again for new steps.
    #[serde(default)]
    pub reread_rows: u64,
    /// Records that a source could not read.
    pub refused_rows: u64,
    /// The rows of the last seconds in which there were some.
    #[serde(default)]
    pub recent: RowCounts,
    /// The late rows or bad records of a series that is still going on; 0 if there have been none for a while.
    #[serde(default)]
    pub dropping: u64,
    /// True if a source reads less than it could, because memory is short.
    #[serde(default)]
    pub is_slowed_for_memory: bool,
    /// Of a source that is paused: the sink whose backlog has reached its limit.
    #[serde(default)]
    pub paused_by: Option<StepId>,
    /// Lag of a source, in rows.
    pub lag: Option<u64>,
    /// Seconds for which that lag has been growing.
    #[serde(default)]
    pub lag_growth: f64,
    /// The rows of a materialized view.
    pub state_rows: Option<u64>,
    /// Size of the step's state, in memory and on disk.
    #[serde(default)]
    pub state_bytes: u64,
    /// Seconds spent in the step.
    pub busy: f64,
    /// True while the step works on its first batch: it has input, and cannot have output yet.
    pub in_first_batch: bool,
    /// Share of the worker's time that was spent in the step since the facts were last collected, from 0 to 1.
    pub share: f64,
    /// Number of epochs that the step has finished, those of earlier runs included; none if it passes rows on without
    /// tracking epochs.
    pub epochs: Option<u64>,
    /// Seconds since the step finished its last epoch, or started.
    pub epoch_age: f64,
    /// Watermark of the last complete epoch.
    pub watermark: Option<Micros>,
    /// Seconds since an epoch has moved the watermark, or since the step started.
    #[serde(default)]
    pub watermark_age: f64,
    /// The error after which a sink tries to write again.
    pub retry: Option<Retry>,
    /// State of the publisher, of a sink that is written exactly once.
    pub publishing: Publishing,
    /// Of a sink: the rows that its target has, and those that wait for it.
    #[serde(default)]
    pub delivery: DeliveryFacts,
}

/// The rows that came to a step in some time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowCounts {
    /// Input rows; of a source, its records.
    pub all: u64,
    /// Those that were late; of a source, the bad records.
    pub dropped: u64,
}

/// State of a shard's publisher.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Publishing {
    /// Start time of the current job.
    pub busy_since: Option<Micros>,
    /// Time since which it has records in a file that is not complete.
    pub file_open_since: Option<Micros>,
    /// True until its target has taken a checkpoint of this run.
    #[serde(default)]
    pub is_untried: bool,
}

impl Publishing {
    /// Records whether the shard has records in a file that is not complete, at time `now`.
    pub(crate) fn set_open_file(&mut self, has_open_file: bool, now: Micros) {
        self.file_open_since = has_open_file.then(|| self.file_open_since.unwrap_or(now));
    }
}

/// A transaction that keeps readers of a sink's target from seeing later rows.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct OpenTransaction {
    /// The sink.
    pub step: StepId,
    /// Position of the transaction's first record.
    pub place: String,
    /// Time at which it was first seen.
    pub since: Micros,
}

/// An error that is being retried.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Retry {
    /// The last error.
    pub error: String,
    /// Time of the first one.
    pub since: Micros,
}

impl Retry {
    /// Sets the last error of `retry`, at wall clock time `now`.
    pub(super) fn update(retry: &Mutex<Option<Retry>>, error: Option<String>, now: Micros) {
        let mut retry = retry.lock().unwrap_or_else(PoisonError::into_inner);
        let since = retry.as_ref().map_or(now, |retry| retry.since);
        *retry = error.map(|error| Retry { error, since });
    }
}

/// A split of a source.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SplitFacts {
    /// The step that reads it.
    pub source: StepId,
    /// Name of the split.
    pub split: String,
    /// The split in words, if its name is not meant for people.
    #[serde(default)]
    pub description: Option<String>,
    /// The worker that reads it.
    pub worker: usize,
    /// Position of the next row to read.
    pub position: u64,
    /// Lag in rows, if the connector knows it.
    pub lag: Option<u64>,
    /// Watermark of the split.
    pub watermark: Option<Micros>,
    /// Seconds without rows.
    pub silent: f64,
    /// True if rows were read from it in this run.
    #[serde(default)]
    pub has_read_rows: bool,
    /// True if there is nothing more to read at the moment.
    pub caught_up: bool,
    /// True if it counts as idle and does not hold the watermark back.
    pub idle: bool,
    /// True if it was read to its end.
    pub ended: bool,
}

impl Release {
    pub(super) fn of(plan: &Plan, id: StepId) -> Release {
        let Step { action, lateness, .. } = &plan.steps[id];
        let windowed =
            |Windows { size, slide, offset, .. }: Windows| Release::Window { size, slide, offset, lateness: *lateness };
        match action {
            _ if plan.emits_at_checkpoints(id) => Release::AtCheckpoint,
            _ if plan.steps[id].updates_open_windows() => Release::AtOnce,
            Action::Source(source) => Release::Source {
                table: source.table.clone(),
                timed: source.time.is_some(),
                idle_timeout: source.idle_timeout.map(|timeout| timeout.as_secs_f64()),
                follows_clock: source.when_all_idle == WhenAllIdle::FollowWallClock,
            },
            Action::Aggregate(spec) => match spec.grouping {
                Grouping::Windowed { windows, .. } => windowed(windows),
                Grouping::Session { gap, .. } => Release::Session { gap: gap.saturating_add(*lateness) },
                Grouping::Final => Release::AtEnd,
                Grouping::Attached { .. } | Grouping::Updating => Release::AtOnce,
            },
            Action::AssignSessions(sessions) => Release::Session { gap: sessions.gap.saturating_add(*lateness) },
            Action::EmitAtEnd => Release::AtEnd,
            Action::Sink(sink) if sink.delivery == Delivery::ExactlyOnce => Release::AtCheckpoint,
            _ => Release::AtOnce,
        }
    }
}

/// True if `action` holds rows until the watermark has passed them, or their window.
pub(crate) fn waits_for_watermark(action: &Action) -> bool {
    match action {
        Action::Aggregate(spec) => !matches!(spec.grouping, Grouping::Final | Grouping::Updating),
        Action::Join(join) => {
            matches!(join.scope, JoinScope::InWindows(_) | JoinScope::AsOf(_) | JoinScope::Interval(_))
        }
        Action::AssignSessions(_) | Action::Rank(_) | Action::EmitOnClose(_) => true,
        Action::Match(_) | Action::Keyed(_) | Action::Earliest(_) | Action::OverTime(_) | Action::Sort(_) => true,
        _ => false,
    }
}

/// The longest time between two checkpoints of `plan` that are on schedule, if its settings tell.
pub(super) fn checkpoint_interval(plan: &Plan) -> Option<Duration> {
    let settings = &plan.settings;
    let Tick::Every(tick) = settings.tick else { return None };
    settings.checkpoint_store.as_ref()?;
    match settings.checkpoint_interval_for(false) {
        Interval::Every(every) => Some(every.max(tick)),
        Interval::Epochs(epochs) => tick.checked_mul(epochs.try_into().ok()?),
    }
}

/// Recent rows are those of the last one to two such intervals with rows.
const RECENT_INTERVAL: Duration = Duration::from_secs(5);

/// The counts of a step at the starts of its last two intervals.
#[derive(Debug, Default)]
pub(super) struct RecentWindow {
    older: RowCounts,
    newer: RowCounts,
    newer_at: Duration,
    /// The watermark, and the time of the first epoch that had it.
    mark: Option<(Option<Micros>, Duration)>,
    lag: LagTrend,
    drops: DropSeries,
}

/// Shortest interval over which a [`BusyShare`] is measured.
const SHARE_INTERVAL: Duration = Duration::from_secs(1);

/// Share of its time that a worker spent in a step, as last measured.
#[derive(Debug, Default)]
pub(super) struct BusyShare {
    at: Duration,
    nanos: u64,
    share: f64,
}

impl StepCounters {
    /// Locks the state of the step's publisher.
    pub(crate) fn publishing(&self) -> MutexGuard<'_, Publishing> {
        self.publishing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The account of a sink's rows.
    pub(crate) fn delivery(&self) -> DeliveryFacts {
        self.account().facts()
    }

    pub(crate) fn account(&self) -> MutexGuard<'_, Account> {
        lock(&self.account)
    }

    /// Nanoseconds spent in the step, including the turn that is in progress: that of a heavy function may take minutes.
    fn busy_until(&self, now: Duration) -> u64 {
        self.busy_nanos.load(Relaxed) + (now.as_nanos() as u64).saturating_sub(self.turn_since.load(Relaxed))
    }

    /// Share of busy time since the last measurement, which is renewed after [`SHARE_INTERVAL`].
    fn busy_share(&self, now: Duration) -> f64 {
        let mut last = self.share.lock().unwrap_or_else(PoisonError::into_inner);
        let elapsed = now.saturating_sub(last.at);
        if elapsed >= SHARE_INTERVAL {
            let nanos = self.busy_until(now);
            let share = nanos.saturating_sub(last.nanos) as f64 / elapsed.as_nanos() as f64;
            *last = BusyShare { at: now, nanos, share };
        }
        last.share
    }

    /// Measures the step's share of busy time and the age of its epoch from `now` on.
    pub(super) fn restart_measurements(&self, now: Duration) {
        *lock(&self.share) = BusyShare { at: now, nanos: self.busy_until(now), share: 0.0 };
        self.epochs_since.store(now.as_nanos() as u64, Relaxed);
    }

    fn dropping(&self, now: Duration) -> u64 {
        lock(&self.recent).drops.record(self.row_counts().dropped, now)
    }

    fn row_counts(&self) -> RowCounts {
        let [rows_in, rows_out, late, bad] =
            [&self.rows_in, &self.rows_out, &self.late_rows, &self.bad_records].map(|cell| cell.load(Relaxed));
        // a source has no input
        RowCounts { all: if rows_in == 0 { rows_out + bad } else { rows_in }, dropped: late + bad }
    }

    /// Begins a new interval of recent rows, if that is due at `now`. One without rows goes on, so that the last rows stay recent.
    pub(super) fn slide_recent(&self, now: Duration) {
        let mut window = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        let counts = self.row_counts();
        if now.saturating_sub(window.newer_at) >= RECENT_INTERVAL && counts != window.newer {
            (window.older, window.newer, window.newer_at) = (window.newer, counts, now);
        }
        window.drops.record(counts.dropped, now);
        window.lag.record(self.lag().unwrap_or_default(), now);
        let mark = self.mark().moment();
        window.mark = window.mark.filter(|(known, _)| *known == mark).or(Some((mark, now)));
    }

    fn watermark_age(&self, now: Duration) -> f64 {
        let mark = self.recent.lock().unwrap_or_else(PoisonError::into_inner).mark;
        mark.map_or(0.0, |(_, since)| now.saturating_sub(since).as_secs_f64())
    }

    fn lag_growth(&self, now: Duration) -> f64 {
        self.recent.lock().unwrap_or_else(PoisonError::into_inner).lag.growth(now).as_secs_f64()
    }

    fn recent_rows(&self) -> RowCounts {
        let older = self.recent.lock().unwrap_or_else(PoisonError::into_inner).older;
        let now = self.row_counts();
        RowCounts { all: now.all.saturating_sub(older.all), dropped: now.dropped - older.dropped }
    }

    fn facts(&self, role: Role, now: Duration) -> WorkerFacts {
        let read = |cell: &std::sync::atomic::AtomicU64| cell.load(Relaxed);
        WorkerFacts {
            rows_in: read(&self.rows_in),
            rows_out: read(&self.rows_out),
            late_rows: read(&self.late_rows),
            reread_rows: read(&self.reread_rows),
            refused_rows: read(&self.bad_records),
            recent: self.recent_rows(),
            dropping: self.dropping(now),
            is_slowed_for_memory: now < Duration::from_nanos(read(&self.slowed_until)),
            paused_by: *lock(&self.paused_by),
            lag: self.lag(),
            lag_growth: self.lag_growth(now),
            state_rows: (role == Role::View).then(|| self.held_rows()),
            state_bytes: read(&self.held_bytes) + read(&self.spilled_bytes),
            busy: self.busy_until(now) as f64 / 1e9,
            in_first_batch: read(&self.batches_in) == 1 && read(&self.turn_since) != UNKNOWN,
            share: self.busy_share(now),
            epochs: Some(read(&self.epochs)).filter(|epochs| *epochs != UNKNOWN),
            epoch_age: now.saturating_sub(Duration::from_nanos(read(&self.epochs_since))).as_secs_f64(),
            watermark: self.mark().moment(),
            watermark_age: self.watermark_age(now),
            retry: self.retry.lock().unwrap_or_else(PoisonError::into_inner).clone(),
            publishing: *self.publishing(),
            delivery: self.delivery(),
        }
    }
}

impl Metrics {
    /// The watermark that step `id` has reached in this process, and its number of late rows there.
    pub(crate) fn lateness_of(&self, id: StepId) -> (Watermark, u64) {
        let workers = self.steps[id].counters();
        workers.fold((Watermark::NONE, 0), |(mark, late), (_, cells)| {
            (mark.max(cells.mark()), late + cells.late_rows.load(Relaxed))
        })
    }

    /// The facts of this process.
    pub fn facts(&self) -> Facts {
        let (wall, now) = (self.clock.wall(), self.clock.monotonic());
        let seconds = |since: Micros| wall.saturating_sub(since).max(0) as f64 / 1e6;
        // read first, so that no measurement from a restore is taken for a later one
        let startups = lock(&self.startups).values().copied().collect();
        let ready_since = self.ready_since.load(Relaxed);
        let delay = |id: StepId| Some((id, self.steps[id].sink.as_ref()?.upgrade()?.delay(self.clock.as_ref())?));
        let (locks, delays) =
            (0..self.steps.len()).filter_map(delay).partition(|(_, delay)| delay.kind == DelayKind::Locked);
        let mut splits = Vec::new();
        let steps = self.steps.iter().enumerate().map(|(id, step)| {
            for (place, cells) in step.counters() {
                splits.extend(cells.splits().iter().map(|split| SplitFacts {
                    source: id,
                    split: split.name.to_string(),
                    description: split.description.as_deref().map(str::to_owned),
                    worker: self.first + place,
                    position: split.position,
                    lag: split.lag_rows,
                    watermark: split.watermark.moment(),
                    silent: seconds(split.last_row.max(ready_since)),
                    has_read_rows: split.has_read_rows,
                    caught_up: split.caught_up,
                    idle: split.idle,
                    ended: split.watermark == Watermark::END,
                }));
            }
            let mut facts = StepFacts {
                name: step.name.clone(),
                clause: step.caption.clause.clone(),
                relations: step.caption.relations.clone(),
                role: step.role,
                inputs: step.inputs.clone(),
                release: step.release.clone(),
                waits_for_watermark: step.waits_for_watermark,
                functions: step.functions.clone(),
                workers: step.counters().map(|(_, cells)| cells.facts(step.role, now)).collect(),
            };
            let ahead = step.zone.zip(facts.watermark()).map(|(zone, mark)| zone.offset_at(mark));
            if let (Release::Window { offset, .. }, Some(ahead)) = (&mut facts.release, ahead) {
                *offset -= ahead;
            }
            facts
        });
        let steps = steps.collect();
        let recent = self.recent_checkpoints.lock().unwrap_or_else(PoisonError::into_inner);
        let restored = self.restored.load(Relaxed).checked_sub(1);
        Facts {
            processes: 1,
            at: wall,
            epoch: self.epochs_finished.load(Relaxed).checked_sub(1),
            epochs_in_flight: self.epochs_in_flight(),
            committed: recent.front().map(|checkpoint| checkpoint.epoch).or(restored),
            checkpoints: recent.iter().cloned().collect(),
            checkpoint_interval: self.checkpoint_interval.map(|interval| interval.as_secs_f64()),
            sweep_error: self.sweep_error.lock().unwrap_or_else(PoisonError::into_inner).clone(),
            store_latency: self.store_latency.get().and_then(|latency| Some(latency.of_writes()?.as_secs_f64())),
            held_processing_time: (self.processing_time_lead() >= REPORTED_LEAD)
                .then(|| self.processing_time.load(Relaxed)),
            is_backfilling: self.is_backfilling.load(Relaxed),
            startups,
            ready_since: (ready_since != 0).then_some(ready_since),
            delays,
            locks,
            tables: self.table_statuses(),
            cpu_seconds: None,
            memory_bytes: None,
            counts_delivery: true,
            steps,
            splits,
            open_transactions: Vec::new(),
        }
    }
}

impl StepFacts {
    /// Number of epochs finished by all workers that track epochs; none if no worker does.
    pub fn epochs(&self) -> Option<u64> {
        self.workers.iter().filter_map(|worker| worker.epochs).min()
    }

    /// Of a sink: the account of its rows on all workers.
    pub fn delivery(&self) -> DeliveryFacts {
        self.workers.iter().map(|worker| worker.delivery).fold(DeliveryFacts::default(), DeliveryFacts::merged)
    }

    /// The least watermark of the workers.
    pub fn watermark(&self) -> Option<Micros> {
        self.workers.iter().filter_map(|worker| worker.watermark).min()
    }
}

impl Facts {
    /// True from the start of a process until its state is loaded and rebuilt. A backfill may follow.
    pub fn is_restoring(&self) -> bool {
        !self.startups.is_empty()
    }

    /// Name of the table that step `source` reads.
    pub fn table(&self, source: StepId) -> &str {
        match self.steps.get(source).map(|step| &step.release) {
            Some(Release::Source { table, .. }) => table,
            _ => "",
        }
    }

    /// The facts of a run, from those of its processes in their order.
    pub fn merged(processes: Vec<Facts>) -> Option<Facts> {
        let mut processes = processes.into_iter();
        // epochs and checkpoints are known where worker 0 is
        let mut all = processes.next()?;
        for other in processes {
            all.cpu_seconds = all.cpu_seconds.zip(other.cpu_seconds).map(|(sum, more)| sum + more);
            all.memory_bytes = all.memory_bytes.zip(other.memory_bytes).map(|(sum, more)| sum + more);
            all.store_latency = all.store_latency.into_iter().chain(other.store_latency).reduce(f64::max);
            all.startups.extend(other.startups);
            all.delays.extend(other.delays);
            all.locks.extend(other.locks);
            all.tables.extend(other.tables);
            all.splits.extend(other.splits);
            for (step, more) in all.steps.iter_mut().zip(other.steps) {
                step.workers.extend(more.workers);
            }
        }
        super::tables::deduplicate(&mut all.tables);
        Some(all)
    }
}
