//! Replay: recorded epochs are processed again, and their results go to the caller instead of the sinks.
//!
//! ```text
//! log ─ Epochs ─▶ sources read the recorded input ─▶ the same steps, restored from the checkpoint before ─▶ tap ─▶ results by
//! epoch
//! ```
//! All results follow from the epochs, so the number of workers may differ from that of the original run. The store is only
//! read: a replay is no generation, takes no checkpoint, and opens no sink.

pub mod changed;
pub mod scans;
pub mod stateless;

pub use crate::context::replay::{EpochResults, Replay};
pub use crate::context::replayed_inputs::EpochInput;

use crate::context::replay::Extras;
use crate::metrics::Snapshot;
use crate::run::{Environment, Running, Workers, start_with};
use arrow::datatypes::SchemaRef;
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};
use highwater_checkpoint::decide::{Match, Verdict, match_states};
use highwater_checkpoint::history::{RecordedEpochs, ReplayStart};
use highwater_checkpoint::log::Log;
use highwater_checkpoint::manifest::SplitState;
use highwater_checkpoint::store::Store;
use highwater_connector::{Context, SplitStart};
use highwater_core::batch::Batch;
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use highwater_core::time::{Clock, Epoch, Watermark};
use highwater_plan::{Action, Emit, Plan, Route, SourceStep, Step, StepId};
use highwater_start::backfill::decision::state_names;
use highwater_start::beginning::{Beginning, migrations, skips};
use highwater_start::lowered_watermarks::lower_steps;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tracing::warn;

/// Number of complete epochs that may wait for the caller. When there are more, the sources pause.
const WAITING: usize = 2;

/// Interval at which the end of the run is checked for.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// A table that the pipeline writes.
#[derive(Debug, Clone)]
pub struct Written {
    /// The table's name.
    pub table: String,
    /// The sink's step in the plan.
    pub step: StepId,
    /// The table's columns, without the weight.
    pub schema: SchemaRef,
    /// True if the rows have a weight as an additional last column, because they may be retractions.
    pub updating: bool,
    /// The key columns, by which rows replace each other, as indexes into `schema`; empty if there is no key.
    pub key: Vec<usize>,
}

/// A replay that is running.
pub struct RunningReplay {
    /// The tables that the pipeline writes.
    pub tables: Vec<Written>,
    /// The number that the first recorded epoch has in it. Results of earlier ones are made of the past.
    pub first: Epoch,
    /// The steps that get the rows from before that epoch.
    pub with_past: BTreeSet<StepId>,
    extras: Extras,
    running: Running,
    results: Receiver<EpochResults>,
    /// The parts of the range that follow a reset of a watermark. Each is started when the one before it has ended.
    later: VecDeque<StartPart>,
    /// The error of a part that has ended, or could not start.
    failure: Option<Error>,
}

type StartPart = Box<dyn FnOnce() -> Result<RunningReplay> + Send>;

/// The tables that `plan` writes, in the order of its steps.
pub fn written(plan: &Plan) -> Vec<Written> {
    outputs(plan, false)
}

/// The sinks of `plan`, and `with_views` those, too, in the order of its steps.
fn outputs(plan: &Plan, with_views: bool) -> Vec<Written> {
    let output = |(id, step): (StepId, &Step)| {
        let table = match &step.action {
            Action::Sink(sink) => sink.table.clone(),
            Action::View(name) if with_views => name.clone(),
            _ => return None,
        };
        let input = &step.inputs[0];
        let key = match &input.route {
            Route::Key(columns) => columns.clone(),
            Route::Forward | Route::Single => Vec::new(),
        };
        let updating = plan.steps[input.from].emit == Emit::Updating;
        Some(Written { table, step: id, schema: Arc::clone(&step.schema), updating, key })
    };
    plan.steps.iter().enumerate().filter_map(output).collect()
}

/// Starts to replay the epochs `recorded` of the pipeline in `store`, on `workers` threads.
///
/// # Errors
/// [`ErrorKind::Invalid`](highwater_core::error::ErrorKind::Invalid) if `plan` cannot take the state; the source's error if input is
/// gone. Other differences to the original run are found later, and returned by [`RunningReplay::finish`].
pub fn start(
    plan: Plan,
    store: &Store,
    recorded: RecordedEpochs,
    workers: usize,
    embedded_broker: Option<String>,
    clock: Arc<dyn Clock>,
) -> Result<RunningReplay> {
    if plan.sinks().next().is_none() {
        return Err(Error::invalid("the pipeline writes no table, so there is nothing to replay")
            .help("`highwater run FILE --ask` queries its views"));
    }
    let context = Context { embedded_broker, clock, workers };
    let mut parts = recorded.split_at_resets(store)?.into_iter();
    let first = parts.next().ok_or_else(|| Error::internal("a replay has no epochs"))?;
    let deferred = |part| -> StartPart {
        let (plan, store, context) = (plan.clone(), store.clone(), context.clone());
        Box::new(move || start_part(plan, &store, part, &context))
    };
    let later = parts.map(deferred).collect();
    Ok(RunningReplay { later, ..start_part(plan, store, first, &context)? })
}

/// Starts to replay epochs between which no watermark was lowered.
fn start_part(plan: Plan, store: &Store, recorded: RecordedEpochs, context: &Context) -> Result<RunningReplay> {
    let matches = fit(&plan, &recorded)?;
    let states = recorded.checkpoint.as_ref().map(|manifest| state_names(manifest, &matches)).unwrap_or_default();
    let splits = splits(plan.sources().map(|(_, step)| step), &recorded, context)?;
    let mut beginning =
        Beginning::for_replay(recorded.checkpoint.clone(), states, recorded.first(), skips(&Log::read(store)?));
    beginning.migrations = migrations(&matches);
    lower_steps(&plan, &mut beginning, recorded.bindings[0].lowered_watermarks());
    let replay =
        |results| Replay { recorded, splits, results, extras: Extras::default(), beginning, store: store.clone() };
    launch(plan, replay, context)
}

/// Starts the workers of the `replay` that sends its results to a channel.
fn launch(plan: Plan, replay: impl FnOnce(Sender<EpochResults>) -> Replay, context: &Context) -> Result<RunningReplay> {
    let (sender, results) = bounded(WAITING);
    let replay = replay(sender);
    let (tables, first, extras) = (outputs(&plan, replay.extras.views), replay.beginning.first, replay.extras.clone());
    let with_past = replay.beginning.backfill.takers.clone();
    let (embedded_broker, replay) = (context.embedded_broker.clone(), Some(Arc::new(replay)));
    let environment = Environment { embedded_broker, replay, ..Environment::new(Arc::clone(&context.clock)) };
    let running = start_with(plan, Workers::Threads(context.workers), environment)?;
    Ok(RunningReplay { tables, first, with_past, extras, running, results, later: VecDeque::new(), failure: None })
}

/// A table with all its rows.
pub struct Rows {
    /// The table.
    pub table: Written,
    /// Batches in the order of their epochs, each with its epoch.
    pub rows: Vec<(Epoch, Batch)>,
}

/// Replays all recorded epochs of the pipeline in `store`, on one worker. The result is the content of its tables if every row
/// is written exactly once.
///
/// # Errors
/// As [`RecordedEpochs::read`], [`start`] and [`RunningReplay::finish`].
pub fn replay_all(
    plan: Plan,
    store: &Store,
    embedded_broker: Option<String>,
    clock: Arc<dyn Clock>,
) -> Result<Vec<Rows>> {
    let recorded = RecordedEpochs::read(store, ReplayStart::Start, None)?;
    let mut replaying = start(plan, store, recorded, 1, embedded_broker, clock)?;
    let mut tables: Vec<Rows> =
        replaying.tables.iter().map(|table| Rows { table: table.clone(), rows: Vec::new() }).collect();
    while let Some(EpochResults { epoch, rows }) = replaying.next_epoch() {
        rows.into_iter().for_each(|(table, batch)| tables[table].rows.push((epoch, batch)));
    }
    replaying.finish().1?;
    Ok(tables)
}

impl RunningReplay {
    /// Waits for the next epoch that has results; `None` at the end.
    pub fn next_epoch(&mut self) -> Option<EpochResults> {
        loop {
            if let Some(results) = self.next_of_part() {
                return Some(results);
            }
            let start_next =
                self.later.pop_front().filter(|_| self.failure.is_none() && !self.running.control().failed())?;
            match start_next() {
                Ok(next) => {
                    self.results = next.results;
                    self.failure = std::mem::replace(&mut self.running, next.running).wait().1.err();
                }
                Err(error) => self.failure = Some(error),
            }
        }
    }

    fn next_of_part(&mut self) -> Option<EpochResults> {
        while self.failure.is_none() {
            match self.results.recv_timeout(CHECK_INTERVAL) {
                Ok(results) => return Some(results),
                // results that were sent before the end are still in the channel
                Err(RecvTimeoutError::Timeout) if self.running.finished() => return self.results.try_recv().ok(),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return None,
            }
        }
        None
    }

    /// What the sources of a [stateless] replay have read in its closed epochs, in their order.
    pub fn take_inputs(&self) -> Vec<EpochInput> {
        let mut inputs =
            self.extras.inputs.as_ref().map_or_else(Vec::new, |inputs| std::mem::take(&mut lock(inputs).closed));
        inputs.sort_by_key(|input| (input.epoch, input.source));
        inputs
    }

    /// Ends the replay, even if there are more epochs. Returns the last counters, and the error if it failed.
    pub fn finish(self) -> (Snapshot, Result<()>) {
        let RunningReplay { running, results, failure, .. } = self;
        running.control().stop();
        // without a receiver no worker blocks on a full channel
        drop(results);
        let (counters, result) = running.wait();
        (counters, failure.map_or(result, Err))
    }
}

/// Refuses a plan that cannot take the state or does not read the recorded tables. Warns if the plan may give other results.
/// Returns the matches of its steps with the states in the checkpoint before them.
fn fit(plan: &Plan, recorded: &RecordedEpochs) -> Result<Vec<Match>> {
    let hint = "replay with the definition as it was then";
    let mut matches = Vec::new();
    if let Some(manifest) = &recorded.checkpoint {
        matches = match_states(manifest, plan)?;
        if let Some(other) = matches.iter().find(|matched| matched.verdict != Verdict::Kept) {
            return Err(Error::invalid(format!(
                "the definition has changed since checkpoint {}: step \"{}\" differs",
                manifest.epoch, other.step
            ))
            .help(hint));
        }
    }
    let read = |table: &str| plan.sources().any(|(_, source)| source.table == table);
    let bound = recorded.bindings.iter().flat_map(|binding| &binding.sources);
    if let Some(missing) = bound.map(|bound| &bound.source).find(|table| !read(table)) {
        let error = Error::invalid(format!(
            "the recorded epochs have rows of table \"{missing}\", which the definition does not read"
        ));
        return Err(error.help(hint));
    }
    // a server names the store by its full path
    let mut on_server = plan.clone();
    let full_path = plan.settings.checkpoint_store.as_ref().and_then(|store| std::fs::canonicalize(store).ok());
    on_server.settings.checkpoint_store = full_path.map(|path| path.display().to_string());
    if !recorded.are_of_plan(plan) && !recorded.are_of_plan(&on_server) {
        warn!("the definition or a setting is not what it was when these epochs were recorded: rows may differ");
    }
    Ok(matches)
}

/// The positions of the splits before the recorded epochs. Fails if the input behind them is gone.
fn splits<'a>(
    sources: impl Iterator<Item = &'a SourceStep>,
    recorded: &RecordedEpochs,
    context: &Context,
) -> Result<BTreeMap<String, Vec<SplitState>>> {
    let mut splits = BTreeMap::new();
    for source in sources {
        let place = |error: Error| error.within(format!("table \"{}\"", source.table));
        let saved = recorded.checkpoint.iter().flat_map(|manifest| &manifest.sources);
        let before = saved.clone().find(|saved| saved.table == source.table);
        let before = before.map(|saved| saved.splits.clone()).unwrap_or_default();
        let (open, mut known): (Vec<SplitState>, Vec<SplitState>) =
            before.into_iter().partition(|split| split.watermark != Watermark::END);
        let starts: Vec<SplitStart> = open.iter().map(|split| split.start.clone()).collect();
        let starts = source.source.resume(starts, false, context).map_err(place)?;
        known.extend(open.into_iter().zip(starts).map(|(split, start)| SplitState { start, ..split }));
        // splits that first appear in these epochs are read from their beginning
        let later = recorded.names.get(&source.table).into_iter().flat_map(BTreeMap::iter);
        let later = later.filter(|(number, _)| !known.iter().any(|split| split.number == **number));
        let starts = later.map(|(_, name)| SplitStart::whole(name.clone())).collect();
        source.source.resume(starts, false, context).map_err(place)?;
        known.sort_by_key(|split| split.number);
        splits.insert(source.table.clone(), known);
    }
    Ok(splits)
}
