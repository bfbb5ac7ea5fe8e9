//! Executes the [`Start`] of a run on worker 0, and sends its [`Beginning`] to all workers before they build their dataflow.
//!
//! ```text
//! dry run ─ append Start ─ ask the targets ─ prepare ─ alter copies ─ publish what cannot be inherited ─ resume the sources ─▶ Beginning, to every worker
//! ```
//! The record `Start` makes this generation the newest: after it no older one can commit. So the checkpoint is chosen after it, and a dry
//! run before it refuses a plan that does not fit while the older generation is still undisturbed.

pub(crate) mod announcement;
mod copies;
pub(crate) mod occupied_copies;
mod refused_copies;
pub(crate) mod sinks;
mod takeovers;
mod targets;

use crate::checkpointing::sweeper::make_room;
use crate::context::checkpoints::Checkpoints;
use crate::context::local::Local;
use crate::sink::markers::forget_published;
use crate::sink::unpublished::publish_all;
use crate::source::halts::read_halted;
use crate::source::leftovers::Leftovers;
use crate::source::reservations::record_reservations;
use crate::source::resumption::{Resumption, resume_sources};
use crate::source::start_positions::StartPositions;
use copies::alter_copies;
use highwater_checkpoint::control::LeftBacklog;
use highwater_checkpoint::log::{Log, Record};
use highwater_checkpoint::manifest::Manifest;
use highwater_checkpoint::savepoint;
use highwater_checkpoint::store::Store;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::fail;
use highwater_start::beginning::{Beginning, skips};
use highwater_start::suspect::Skip;
use highwater_start::unpublished::{Reason, Unpublished};
use highwater_start::{Purpose, Start, StartFrom, StartOptions, Stored, prepare};
use occupied_copies::find_occupied;
use refused_copies::{expect_copies_accepted, set_aside};
use sinks::{expect_targets, pin_sinks};
use std::collections::BTreeSet;
use takeovers::with_takeover_count;
use targets::{compare_markers, must_be_only_copy, refuse_abandoned_store, refuse_second_store};
use tracing::{info, warn};

pub(crate) use highwater_start::VERSION;

/// The `how` of a [`Record::Stop`] after the end of the input.
const FINISHED: &str = "finished";

/// Makes this run the newest generation of `store`, and does all that has to precede its first epoch.
pub(crate) fn begin(local: &Local, store: &Store, options: &StartOptions) -> Result<Beginning> {
    let (plan, context) = (local.plan.as_ref(), &local.context);
    let within = |error: Error| error.within(format!("checkpoint store {}", store.location()));
    let mut log = read_log(local, store, options).map_err(within)?;

    let stored = Stored::read(store, &log, &options.from).map_err(within)?;
    let dry_run = prepare(plan, stored, options, Purpose::DryRun, context)?;
    dry_run.accept(plan)?;
    if dry_run.beginning.finished {
        dry_run.report(plan);
        finish(local, store, &mut log, &dry_run).map_err(within)?;
        return dry_run.late_refusal.map_or(Ok(dry_run.beginning), Err);
    }

    let generation = append_start(local, store, &mut log, &dry_run.beginning, &options.from).map_err(within)?;
    fail::point("begin.started")?;
    save_before_change(store, &mut log, generation, &dry_run, options).map_err(within)?;
    let pins = pin_sinks(local, store, &log, generation, &options.from)?;
    let is_only_copy = must_be_only_copy(plan, &log, options);
    if is_only_copy {
        refuse_second_store(local, store, &log, &dry_run.beginning, options)?;
    } else if options.has_default_store && log.last_epoch().is_some() {
        refuse_abandoned_store(local, &log, &dry_run.beginning, options)?;
    }
    compare_markers(local, store, &mut log, generation, &dry_run.beginning, &options.from)?;

    let mut stored = Stored::read(store, &log, &options.from).map_err(within)?;
    import_savepoint(&mut stored, store, generation)?;
    forget_published(local, &mut stored, &dry_run, log.incarnation().unwrap_or_default())?;
    let start = prepare(plan, stored, options, Purpose::Run(store, generation), context)?;
    start.accept(plan)?;
    start.report(plan);
    record_skips(&mut log, &start.beginning).map_err(within)?;
    let mut beginning = execute(local, store, start, options)?;

    match (&beginning.manifest, beginning.rewind) {
        (Some(manifest), _) => info!(generation, epoch = manifest.epoch, "resuming from a checkpoint"),
        (None, Some(rewind)) => info!(generation, from = %rewind, "reads its input again, with empty state"),
        (None, None) => {}
    }
    beginning.targets.pins.extend(pins);
    beginning.is_only_copy = is_only_copy;
    fail::point("begin.recovered")?;
    Ok(beginning)
}

/// Keeps the newest checkpoint as a savepoint, if the `start` changes the pipeline. A server decides that for its attempts.
fn save_before_change(
    store: &Store,
    log: &mut Log,
    generation: u64,
    start: &Start,
    options: &StartOptions,
) -> Result<()> {
    let (restored, goes_back) = match &options.from {
        StartFrom::Savepoint(name) => (Some(name), true),
        from => (start.decision.savepoint.as_ref(), *from != StartFrom::Latest),
    };
    if !options.save_first && !(start.is_change && options.order.attempt.is_none()) {
        return Ok(());
    }
    match savepoint::save_before_change(store, log, generation, restored.map(String::as_str)) {
        // The damage may be the very reason for going back.
        Err(error) if goes_back && error.kind() == ErrorKind::Corrupt => {
            warn!("the newest checkpoint cannot be kept as a savepoint: {error}");
            Ok(())
        }
        saved => saved,
    }
}

/// Brings the targets and the sources to where `start` needs them.
fn execute(local: &Local, store: &Store, start: Start, options: &StartOptions) -> Result<Beginning> {
    let Start { mut beginning, mut unpublished, schemas, decision, .. } = start;
    let publish = |records: Unpublished| publish_all(local, store, &beginning, &records);
    // The records of an abandoned checkpoint are for the copies as they were, and altering may empty a copy for its new rows.
    unpublished.take_if(|records| records.reason == Reason::Rewound).map_or(Ok(()), publish)?;
    let restored = beginning.manifest.as_ref();
    set_aside(&find_occupied(local, &schemas.before, restored)?, &local.plan, store, restored)?;
    let altered = alter_copies(schemas, local, store)?;
    sinks::prepare_replacements(&local.plan, &beginning)?;
    expect_targets(&local.plan, &beginning);
    expect_copies_accepted(altered, local, store, &beginning)?;
    unpublished.map_or(Ok(()), publish)?;

    let resumption = match &mut beginning.manifest {
        Some(manifest) => resume_sources(local, store, manifest, options.accept_gap, &decision)?,
        None => Resumption::default(),
    };
    beginning.absent =
        resumption.choose_absent(&local.plan, store, beginning.manifest.as_ref(), &beginning.backfill)?;
    beginning.halted = read_halted(&local.plan, store, beginning.generation)?;
    beginning.new_snapshots = &resumption.new_snapshots | &beginning.backfill.awaited_tables;
    Ok(beginning)
}

/// Reads the log, and fails unless it admits this run.
fn read_log(local: &Local, store: &Store, options: &StartOptions) -> Result<Log> {
    let mut log = Log::read(store)?;
    log.ordered_by(options.order.clone());
    log.expect_admitted()?;
    if let Some(starter) = &options.starter {
        log.expect_definition(&starter.definition)?;
        let is_attempt = options.order.attempt.is_some();
        log.started_by(with_takeover_count(&log, starter, is_attempt, local.context.clock.wall())?);
    }
    Ok(log)
}

/// Fences all earlier generations, and returns the number of this one.
fn append_start(local: &Local, store: &Store, log: &mut Log, beginning: &Beginning, from: &StartFrom) -> Result<u64> {
    let (workers, fingerprint) = (local.context.workers as u32, &beginning.fingerprint);
    let is_stuck = matches!(log.records().last(), Some((_, Record::Start { .. })));
    if matches!(from, StartFrom::Input(_)) {
        log.reprocess();
    }
    let generation = match *from {
        StartFrom::Checkpoint(epoch) => log.start_from(workers, fingerprint, VERSION, Some(epoch)),
        _ => log.start(workers, fingerprint, VERSION),
    };

    // The store may be full, and only a commit would lead to the next sweep.
    if *from == StartFrom::Latest && (generation.is_err() || is_stuck) {
        make_room(store, local.plan.settings.checkpoint_retain, local.context.clock.wall());
    }
    generation
}

/// Appends the skips of `beginning` that the log lacks, so that later runs, followers and replays leave their records out, too.
fn record_skips(log: &mut Log, beginning: &Beginning) -> Result<()> {
    let known = skips(log);
    for Skip { table, split, position, reason } in beginning.skips.iter().filter(|skip| !known.contains(skip)).cloned()
    {
        log.append(beginning.generation, Record::SkipRow { table, split, position, reason })?;
    }
    Ok(())
}

/// Copies the objects of a savepoint into `store`, so that later checkpoints can name them.
fn import_savepoint(stored: &mut Stored, store: &Store, generation: u64) -> Result<()> {
    let Some(folder) = &stored.savepoint_store else { return Ok(()) };
    let import = |mut saved: Manifest| {
        // How far the sinks have published is recorded under the names of the pipeline that the savepoint is of. Only the comparisons of
        // markers that are still due in this store stay.
        saved.sinks.retain(|sink| !sink.unchecked.is_empty());
        saved.sinks.iter_mut().for_each(|sink| sink.shards.clear());
        savepoint::import(folder, saved, store, generation)
    };
    stored.checkpoint = stored.checkpoint.take().map(import).transpose()?;
    Ok(())
}

/// Publishes the records that are left of a pipeline whose input has ended.
fn finish(local: &Local, store: &Store, log: &mut Log, start: &Start) -> Result<()> {
    let has_stopped = matches!(log.records().last(), Some((_, Record::Stop { .. })));
    let Some(unpublished) = start.unpublished.as_ref().filter(|_| !has_stopped) else { return Ok(()) };
    let generation = log.start(local.context.workers as u32, &unpublished.manifest.fingerprint, VERSION)?;
    pin_sinks(local, store, log, generation, &StartFrom::Latest)?;
    publish_all(local, store, &Beginning { generation, ..start.beginning.clone() }, unpublished)?;
    log.append(generation, Record::Stop { generation, how: FINISHED.into() }).map(drop)
}

/// Records that the run has ended, and has published everything that it has not left to its successor.
pub fn record_end(local: &Local, checkpoints: &Checkpoints) -> Result<()> {
    let generation = checkpoints.beginning.generation;
    let sinks = BTreeSet::from_iter(local.deliveries.left().iter().map(|id| local.plan.steps[*id].name.clone()));
    if !sinks.is_empty() {
        info!(?sinks, "the next run publishes the rows that still wait for these sinks");
        return LeftBacklog { sinks }.record(&checkpoints.store, generation);
    }
    let how = if local.ended.get() { FINISHED } else { "stopped" };
    Log::read(&checkpoints.store)?.append(generation, Record::Stop { generation, how: how.into() }).map(drop)
}

/// What the coordinator needs about the sources beside the checkpoint.
#[derive(Default)]
pub struct PreparedSources {
    /// The start positions of tables that the checkpoint does not have.
    pub starts: StartPositions,
    /// The reservations to release after the first commit.
    pub leftovers: Option<Leftovers>,
}

/// Loads the stored start positions of the sources, and records their reservations. A run that will not be resumed has neither.
pub(crate) fn prepare_sources(
    local: &Local,
    checkpoints: &Checkpoints,
    options: &StartOptions,
) -> Result<PreparedSources> {
    if !checkpoints.maintenance.follow {
        return Ok(PreparedSources::default());
    }
    let beginning = &checkpoints.beginning;
    let new = local.plan.sources().map(|(_, step)| step).filter(|step| beginning.splits(&step.table).is_none());
    let starts = StartPositions::load(new, &checkpoints.store, beginning.rewind, options.accept_gap, &local.context)?;
    let from_latest = options.from == StartFrom::Latest;
    let leftovers = record_reservations(local, checkpoints, &starts, from_latest, &options.releasers)?;
    Ok(PreparedSources { starts, leftovers })
}
