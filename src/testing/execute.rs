//! One run of a test: workers that are stepped one at a time, a clock that the test advances, and perhaps crashes.
//!
//! ```text
//! release an epoch's rows ─▶ all read ─▶ the clock moves: the epoch closes ─▶ complete: its changes are taken out
//! ```
//! Epochs follow each other one by one, so the rows that sinks have received belong to the open epoch. A run that is killed restarts from
//! its newest checkpoint. The changes after that are dropped and come again.

use super::input::TestInput;
use super::rows::{Row, rows_of};
use super::script::Script;
use super::simulation::{ManualClock, Moment, STEPS_MAX, remove_future_limit};
use super::subject::{Subject, TICK, Tables};
use arrow::array::AsArray;
use arrow::datatypes::Int64Type;
use highwater_checkpoint::log::Log;
use highwater_checkpoint::store::Store;
use highwater_connector::{Changes, Context, Lookup, Shard, Sink, Source};
use highwater_core::batch::Batch;
use highwater_core::error::{Error, Result};
use highwater_core::time::{Clock, Micros};
use highwater_plan::{Interval, SourceStep};
use highwater_runtime::Environment;
use highwater_runtime::process::io_thread::Offload;
use highwater_runtime::simulate::Simulated;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Within an epoch a run is killed after at most 2 to the power of this many steps, which is about as long as an epoch takes.
const KILL_STEPS_LOG_MAX: u32 = 6;

/// A variant of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Variant {
    /// Seed of the order in which workers move, and of all other random choices.
    pub seed: u64,
    /// Number of workers at the start; each table has as many splits.
    pub workers: usize,
    /// True if the rows of each epoch come in another order.
    pub shuffled: bool,
    /// True if the run is killed and restarts from a checkpoint.
    pub killed: bool,
}

/// Result of a run.
pub struct RunResult {
    /// Changes of each complete epoch, by table: rows and their weights, below 0 for retractions.
    pub epochs: Vec<BTreeMap<String, Vec<(Row, i64)>>>,
    /// The error that ended the run, in the epoch after these.
    pub failed: Option<Error>,
    /// Number of restarts from a checkpoint.
    pub restores: usize,
}

/// The moment at which a run is killed.
#[derive(Debug, Clone, Copy)]
enum KillPoint {
    /// After the epoch is complete, and this checkpoint is committed if there is one.
    AfterEpoch(Option<u64>),
    /// Within the epoch, after this many steps.
    WithinEpoch(u64),
}

/// Runs `script` on `subject`.
///
/// # Errors
/// Only if the test cannot be run at all. An error that ends the pipeline is in [`RunResult::failed`].
pub fn execute(subject: &Subject, script: &Script, variant: &Variant) -> Result<RunResult> {
    let mut rng = StdRng::seed_from_u64(variant.seed);
    let mut order = StdRng::seed_from_u64(rng.random());
    let input = TestInput::new(subject, script, variant.workers, variant.shuffled.then_some(&mut order))?;
    let collected = Collected::default();
    let mut plan = subject.with(&TestConnectors { input: &input, collected: &collected })?;
    if script.wall.is_none() {
        remove_future_limit(&mut plan);
    }
    let moments = moments(script, subject.orders_by_clock());
    let clock = Arc::new(ManualClock::default());
    clock.set(moments[0]);
    let store = variant.killed.then(|| Store::in_memory_by("test", Arc::clone(&clock) as Arc<dyn Clock>));
    let interval = rng.random_range(1..=2);
    plan.settings.checkpoint_interval = Some(Interval::Epochs(interval));
    let mut kills = if variant.killed { kill_points(script.epochs.len(), interval, &mut rng) } else { Vec::new() };
    let mut restores = 0;
    let mut epochs: Vec<BTreeMap<String, Vec<(Row, i64)>>> = Vec::new();
    let mut workers = variant.workers;
    while epochs.len() < script.epochs.len() {
        let environment = Environment {
            store: store.clone(),
            offload: Offload::Inline(Arc::new(|| 0)),
            ..Environment::new(Arc::clone(&clock) as Arc<dyn Clock>)
        };
        input.begin(epochs.len());
        clock.set(moments[epochs.len()]);
        let mut generation = Generation {
            simulation: Simulated::new(plan.clone(), workers, environment)?,
            store: store.as_ref(),
            rng: &mut rng,
            steps_left: None,
        };
        while epochs.len() < script.epochs.len() {
            let epoch = epochs.len();
            input.release(epoch + 1);
            let kill = kills.iter().position(|(at, _)| *at == epoch).map(|index| kills.swap_remove(index));
            generation.steps_left = match kill {
                Some((_, KillPoint::WithinEpoch(steps))) => Some(steps),
                _ => None,
            };
            // A restart turns the clock back to the end of the checkpoint's epoch, but processing time resumes no earlier than the
            // checkpoint's commit. So the commit has to come before the clock moves on.
            let clock_moves = moments[epoch + 1].wall > moments[epoch].wall;
            let awaited = checkpoint_before(epoch, interval).filter(|_| clock_moves);
            match generation.complete(epoch as u64, &input, awaited, || clock.set(moments[epoch + 1])) {
                Ok(true) => epochs.push(collected.take(subject)?),
                Ok(false) => break,
                Err(error) => return Ok(RunResult { epochs, failed: Some(error), restores }),
            }
            if let Some((_, KillPoint::AfterEpoch(checkpoint))) = kill {
                generation.commit(checkpoint)?;
                break;
            }
        }
        drop(generation);
        let Some(store) = store.as_ref().filter(|_| epochs.len() < script.epochs.len()) else { break };
        let kept = Log::read(store)?.latest_checkpoint().map_or(0, |committed| committed.epoch as usize + 1);
        if kept > epochs.len() {
            // the checkpoint has that epoch's end, which this loop has not seen
            epochs.push(collected.take(subject)?);
        }
        epochs.truncate(kept);
        restores += usize::from(kept > 0);
        collected.lock().clear();
        workers = rng.random_range(1..=workers + 1);
    }
    Ok(RunResult { epochs, failed: None, restores })
}

/// The time at the beginning of each epoch of `script`, and at the end of the last.
///
/// The wall clock moves only as the test says. But if the pipeline `orders_by_clock`, an epoch with rows takes at least a microsecond.
fn moments(script: &Script, orders_by_clock: bool) -> Vec<Moment> {
    let mut now = Moment { wall: script.wall.unwrap_or(0), passed: Duration::ZERO };
    let mut moments = vec![now];
    for stage in &script.epochs {
        let passes = stage.time.max(TICK);
        let on_wall = if orders_by_clock && !stage.rows.is_empty() { passes } else { stage.time };
        let on_wall = Micros::try_from(on_wall.as_micros()).unwrap_or(Micros::MAX);
        now = Moment { wall: now.wall.saturating_add(on_wall), passed: now.passed.saturating_add(passes) };
        moments.push(now);
    }
    moments
}

/// The last epoch before `epoch` that ends with a checkpoint, if one in `interval` does.
fn checkpoint_before(epoch: usize, interval: u64) -> Option<u64> {
    (epoch as u64 / interval * interval).checked_sub(1)
}

/// Moments at which a run of `epochs` epochs is killed: once after a checkpoint if there is one before the end, and once or twice
/// anywhere.
fn kill_points(epochs: usize, interval: u64, rng: &mut StdRng) -> Vec<(usize, KillPoint)> {
    let mut kills = Vec::new();
    if epochs > 1 {
        let first = usize::try_from(interval - 1).unwrap_or(0).min(epochs - 2);
        let at = rng.random_range(first..epochs - 1);
        kills.push((at, KillPoint::AfterEpoch(checkpoint_before(at + 1, interval))));
    }
    for _ in 0..rng.random_range(1..=2) {
        let steps = 2_u64.pow(rng.random_range(0..KILL_STEPS_LOG_MAX)) + rng.random_range(0..8);
        kills.push((rng.random_range(0..epochs.max(1)), KillPoint::WithinEpoch(steps)));
    }
    kills
}

/// One generation of the run.
struct Generation<'a> {
    simulation: Simulated,
    /// None if the run takes no checkpoints.
    store: Option<&'a Store>,
    rng: &'a mut StdRng,
    /// Steps until it is killed; None if it is not.
    steps_left: Option<u64>,
}

impl Generation<'_> {
    /// Completes `epoch`. `pass` moves the clock once all rows of the epoch are read and the checkpoint `awaited` is committed. False if
    /// the run was killed on the way.
    fn complete(&mut self, epoch: u64, input: &TestInput, awaited: Option<u64>, pass: impl FnOnce()) -> Result<bool> {
        if !self.step_until(|_| input.all_consumed())? || !self.commit(awaited)? {
            return Ok(false);
        }
        pass();
        self.step_until(|simulation| simulation.complete() > epoch)
    }

    /// Steps workers until `checkpoint` is committed. False if the run was killed on the way.
    fn commit(&mut self, checkpoint: Option<u64>) -> Result<bool> {
        let (Some(checkpoint), Some(store)) = (checkpoint, self.store) else { return Ok(true) };
        let committed = |simulation: &Simulated| {
            // a restored run may not have made one yet
            let stored = || Some(Log::read(store).ok()?.latest_checkpoint()?.epoch);
            simulation.checkpoint().or_else(stored).is_some_and(|epoch| epoch >= checkpoint)
        };
        self.step_until(committed)
    }

    fn step_until(&mut self, done: impl Fn(&Simulated) -> bool) -> Result<bool> {
        for _ in 0..STEPS_MAX {
            if let Some(error) = self.simulation.control().error() {
                return Err(error);
            }
            if done(&self.simulation) || self.simulation.finished() {
                return Ok(true);
            }
            if self.steps_left == Some(0) {
                return Ok(false);
            }
            self.steps_left = self.steps_left.map(|left| left - 1);
            let worker = self.rng.random_range(0..self.simulation.workers());
            self.simulation.step(worker);
        }
        Err(Error::internal("an epoch of a test comes to no end"))
    }
}

struct TestConnectors<'a> {
    input: &'a TestInput,
    collected: &'a Collected,
}

impl Tables for TestConnectors<'_> {
    fn source(&self, name: &str, step: &SourceStep) -> Result<Option<Arc<dyn Source>>> {
        Ok(self.input.source(name, step))
    }

    fn lookup(&self, name: &str, own: &dyn Lookup) -> Arc<dyn Lookup> {
        self.input.lookup(name, own)
    }

    fn sink(&self, name: &str, single: bool) -> Arc<dyn Sink> {
        Arc::new(Collector { table: name.to_owned(), single, into: self.collected.clone() })
    }
}

/// Rows that the sinks have received since the last `take`.
#[derive(Clone, Default)]
struct Collected(Arc<Mutex<Vec<(String, Batch)>>>);

impl Collected {
    fn lock(&self) -> MutexGuard<'_, Vec<(String, Batch)>> {
        // a panic leaves the batches consistent
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take(&self, subject: &Subject) -> Result<BTreeMap<String, Vec<(Row, i64)>>> {
        let mut changes: BTreeMap<String, Vec<(Row, i64)>> = BTreeMap::new();
        for (table, batch) in std::mem::take(&mut *self.lock()) {
            let written = subject.sinks.get(&table);
            let written = written.ok_or_else(|| Error::internal("a table is written that is not known"))?;
            let columns: Vec<usize> =
                (0..written.schema.fields().len() + usize::from(written.has_column_lists)).collect();
            let rows = rows_of(&batch, &columns)?;
            let weights: Vec<i64> = match written.updating {
                true => batch.column(columns.len()).as_primitive::<Int64Type>().values().to_vec(),
                false => vec![1; rows.len()],
            };
            changes.entry(table).or_default().extend(rows.into_iter().zip(weights));
        }
        Ok(changes)
    }
}

/// A sink that collects every change.
struct Collector {
    table: String,
    single: bool,
    into: Collected,
}

impl Sink for Collector {
    fn single(&self) -> bool {
        self.single
    }

    fn open(&self, _: usize, _: usize, _: &Context) -> Result<Box<dyn Shard>> {
        Ok(Box::new(CollectorShard { table: self.table.clone(), into: self.into.clone() }))
    }

    fn changes(&self) -> Changes {
        Changes::All
    }
}

struct CollectorShard {
    table: String,
    into: Collected,
}

impl Shard for CollectorShard {
    fn write(&mut self, rows: Batch) -> Result<()> {
        self.into.lock().push((self.table.clone(), rows));
        Ok(())
    }

    fn flush(&mut self) -> Result<bool> {
        Ok(true)
    }
}
