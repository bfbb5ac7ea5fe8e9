//! Startup of a run: worker 0 chooses the checkpoint to restore from, and broadcasts it to all workers before they
//! build their dataflow.
//!
//! ```text
//! read the log ─ match the plan ─ append Start ─ publish leftover records ─ check the sources ─▶ Beginning, to every worker
//! ```
//! The record `Start` makes this generation the newest: after it no older one can commit. So the checkpoint is chosen after it.

pub(crate) mod copies;

use highwater_start::changed_schemas::ChangedSchemas;
use highwater_start::changed_sinks::{SinkChanges, drop_outputs, targets_of};
use highwater_start::beginning;
use highwater_start::beginning::{Beginning, skips};
use crate::context::checkpoints::Checkpoints;
use highwater_start::options::{StartFrom, StartOptions};
use crate::checkpointing::sweeper::make_room;
use crate::sink::unpublished::{Reason, publish_all, shard_name};
use highwater_start::captions::{describe_output, describe_step};
use highwater_start::backfill::roles::Backfill;
use highwater_start::backfill::{BackfillOptions, Decision, Resyncs};
use highwater_start::custom_state;
use crate::context::local::Local;
use crate::process::spawn::start_ticks;
use crate::source::reservations::record_reservations;
use highwater_start::resumption::{Resumption, resume_sources};
use crate::source::start_positions::StartPositions;
use highwater_checkpoint::legacy::translate;
use highwater_checkpoint::log::{Committed, Log, Record, Starter};
use highwater_checkpoint::manifest::{Manifest, Targets};
use highwater_checkpoint::savepoint;
use highwater_checkpoint::store::Store;
use highwater_connector::pins::{Pins, SinkRun};
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::fail;
use highwater_core::time::{Epoch, Micros};
use highwater_plan::{Plan, SinkStep};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;
use timely::container::CapacityContainerBuilder;
use timely::dataflow::Stream;
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::Exchange;
use timely::dataflow::operators::generic::OutputBuilder;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;
use timely::worker::Worker;
use tracing::{info, warn};

/// Maximum number of times in a row that runs on one host may take over from each other. Only takeovers within
/// [`TAKEOVERS_WITHIN`] of the one before are counted.
const TAKEOVERS_MAX: u32 = 3;
const TAKEOVERS_WITHIN: Duration = Duration::from_secs(5 * 60);

/// After the last allowed takeover, the time in which the run cannot be replaced. It is long because a service manager
/// continues trying.
const TAKEOVER_COOLDOWN: Duration = Duration::from_secs(24 * 60 * 60);

impl StartOptions {
    pub(crate) fn backfill(&self) -> BackfillOptions {
        let StartOptions { from_now, recompute, accept_gap, drop_state, .. } = *self;
        BackfillOptions { from_now, recompute, accept_gap, drop_state }
    }
}

/// Lets `begin` decide on worker 0 how the run begins, and sends that to all workers. `None` if the run fails.
pub fn agree(
    worker: &mut Worker,
    local: &Local,
    store: &Store,
    start_options: &StartOptions,
    begin: fn(&Local, &Store, &StartOptions) -> Result<Beginning>,
    step: &impl Fn(&mut Worker),
) -> Option<Beginning> {
    let received: Rc<RefCell<Option<String>>> = Rc::default();
    let (receiver, leader_local) = (Rc::clone(&received), local.clone());
    let (store, start_options) = (store.clone(), start_options.clone());
    worker.dataflow::<Epoch, _, _>(|scope| {
        let mut builder = OperatorBuilder::new("begin".into(), scope);
        let (output, announcements) = builder.new_output::<Vec<(u64, String)>>();
        let mut output: OutputBuilder<Epoch, CapacityContainerBuilder<Vec<(u64, String)>>> =
            OutputBuilder::from(output);
        let (index, peers) = (scope.index(), scope.peers());
        builder.build(move |mut capabilities| {
            let mut capability = capabilities.pop().filter(|_| index == 0);
            move |_| {
                let Some(now) = capability.take() else { return };
                let result = begin(&leader_local, &store, &start_options);
                let text = result.and_then(|beginning| {
                    serde_json::to_string(&beginning).map_err(|error| Error::internal(error.to_string()))
                });
                match text {
                    Ok(text) => {
                        let copies = (0..peers as u64).map(|worker| (worker, text.clone()));
                        output.activate().session_with_builder(&now).give_iterator(copies);
                    }
                    Err(error) => leader_local.control.fail(error),
                }
            }
        });
        let announcements: Stream<'_, Epoch, Vec<(u64, String)>> = announcements.exchange(|(worker, _)| *worker);
        let mut builder = OperatorBuilder::new("hear".into(), scope);
        let mut announcements = builder.new_input(announcements, Pipeline);
        builder.build(move |_| {
            move |_| {
                announcements.for_each(|_, batch| {
                    *receiver.borrow_mut() =
                        batch.drain(..).next().map(|(_, text)| text).or_else(|| receiver.borrow_mut().take());
                });
            }
        });
    });
    while received.borrow().is_none() && !local.control.failed() {
        step(worker);
    }
    let text = received.borrow_mut().take()?;
    match serde_json::from_str(&text) {
        Ok(beginning) => Some(beginning),
        Err(error) => {
            local.control.fail(Error::internal(format!("the start message of worker 0 cannot be read: {error}")));
            None
        }
    }
}

/// Chooses the checkpoint to begin from, and appends the `Start` record that makes this generation the newest.
pub(crate) fn begin(local: &Local, store: &Store, workers: usize, start_options: &StartOptions) -> Result<Beginning> {
    let (plan, context) = (local.plan.as_ref(), &local.context);
    custom_state::check_plan(plan)?;
    let within = |error: Error| error.within(format!("checkpoint store {}", store.location()));
    let mut log = Log::read(store).map_err(within)?;
    log.ordered_by(start_options.order.clone());
    log.expect_admitted().map_err(within)?;
    if let Some(starter) = &start_options.starter {
        log.expect_definition(&starter.definition).map_err(within)?;
        let is_attempt = start_options.order.attempt.is_some();
        let starter = with_takeover_count(&log, starter, is_attempt, context.clock.wall()).map_err(within)?;
        log.started_by(starter);
    }
    let fingerprint = fingerprint_of(plan);
    let decide = |manifest: &Manifest, has_ended: bool, resyncs: &Resyncs| {
        // a pipeline that has finished reads no source again
        let options = BackfillOptions { from_now: start_options.from_now || has_ended, ..start_options.backfill() };
        Decision::showing(manifest, plan, options, context, resyncs, false)
    };
    // a plan that does not fit is refused before anything is changed
    if let Some(mut found) = find(store, &log, &start_options.from).map_err(within)? {
        if plan.choices.is_guess && !found.manifest.is_of_plan(plan) {
            let error = Error::unavailable("it could not be read while the pipeline was planned");
            return Err(within(error.help("plan and start the pipeline again")));
        }
        translate(&mut found.manifest, plan);
        let decision = decide(&found.manifest, found.ended, &Resyncs::new())?;
        if found.ended {
            decision.comparison.expect_same_inputs()?;
            decision.expect_nothing_lost()?;
            if !decision.edited.is_empty() || !decision.pasts.is_empty() && !found.manifest.predates_lineages() {
                warn!("the pipeline has finished, so its changed queries have no effect without --reprocess beginning");
            }
            info!(epoch = found.manifest.epoch, "the input had ended: nothing is left to do");
            let has_all_outputs = expect_no_new_output(plan, &found.manifest);
            // what it has committed is published in any case
            let beginning = end(local, store, &mut log, workers, found.manifest, start_options).map_err(within)?;
            return has_all_outputs.map(|()| beginning);
        }
        decision.expect_possible()?;
        check_targets(&decision, is_repeated(&log, &fingerprint), local)?;
    }
    if matches!(start_options.from, StartFrom::Input(_))
        && !start_options.drop_state
        && let Some(Found { manifest, .. }) = find(store, &log, &StartFrom::Latest).map_err(within)?
    {
        SinkChanges::new(&manifest, plan).expect_published(&manifest, plan)?;
    }
    let version = env!("CARGO_PKG_VERSION");
    let is_stuck = matches!(log.records().last(), Some((_, Record::Start { .. })));
    if matches!(start_options.from, StartFrom::Input(_)) {
        log.reprocess();
    }
    let generation = match start_options.from {
        StartFrom::Checkpoint(epoch) => log.start_from(workers as u32, &fingerprint, version, Some(epoch)),
        _ => log.start(workers as u32, &fingerprint, version),
    };
    if matches!(start_options.from, StartFrom::Latest) && (generation.is_err() || is_stuck) {
        make_room(store, plan.settings.checkpoint_retain, context.clock.wall());
    }
    let generation = generation.map_err(within)?;
    fail::point("begin.started")?;
    let incarnation = incarnation(&log)?;
    if start_options.save_first {
        let restored = if let StartFrom::Savepoint(name) = &start_options.from { Some(name.as_str()) } else { None };
        savepoint::save_before_change(store, &mut log, generation, restored).map_err(within)?;
    }
    let rewind = if let StartFrom::Input(rewind) = start_options.from { Some(rewind) } else { None };
    let pins = pin_sinks(local, store, &log, generation, &start_options.from)?;
    let mut targets = targets_of(plan);
    if let Some(rewind) = rewind {
        if let Some(mut left) = find(store, &log, &StartFrom::Latest).map_err(within)? {
            SinkChanges::new(&left.manifest, plan).apply(&mut left.manifest, plan);
            drop_outputs(&mut left.manifest, &published_before_stop(&log, plan));
            publish_all(
                local,
                store,
                &incarnation,
                &mut left.manifest,
                Reason::Rewound,
                generation,
                start_options.skip_refused,
            )?;
            targets = left.manifest.targets;
        }
        info!(generation, from = %rewind, "reads its input again, with empty state");
    }
    let mut first = log.last_epoch().map_or(0, |epoch| epoch + 1);
    let (mut manifest, mut states, mut resumption) = (None, BTreeMap::new(), Resumption::default());
    let mut migrations = BTreeMap::new();
    let mut backfill = Backfill::default();
    if let Some(found) = find(store, &log, &start_options.from).map_err(within)? {
        let mut found = found.import(store, generation)?;
        translate(&mut found, plan);
        let schemas = ChangedSchemas::find(plan, store, generation, Some(&mut found), start_options.accept_gap)?;
        let mut decision = decide(&found, false, &schemas.resyncs)?;
        let rewritten_later = plan.sources().filter(|(_, step)| schemas.rewritten_later.contains(&step.table));
        decision.backfill.rewritten_later = rewritten_later.map(|(id, _)| id).collect();
        decision.expect_possible()?;
        schemas.apply(local, store)?;
        decision.report(plan, &found);
        decision.comparison.sinks.apply(&mut found, plan);
        targets.clone_from(&found.targets);
        migrations = restore_point::migrations(&decision.matches);
        states = decision.restore(&mut found);
        backfill = decision.backfill;
        first = first.max(found.epoch + 1) + backfill.epochs();
        if matches!(start_options.from, StartFrom::Latest) {
            drop_outputs(&mut found, &published_before_stop(&log, plan));
        }
        expect_targets(plan, &found);
        // earlier releases chose the shard of a row by its exact key
        let moves_keys = workers > 1
            && found.predates_lineages()
            && plan.sinks().any(|(_, step)| step.sink.equivalent_keys().is_some());
        if found.workers as usize != workers || moves_keys {
            publish_all(
                local,
                store,
                &incarnation,
                &mut found,
                Reason::Rescaled,
                generation,
                start_options.skip_refused,
            )?;
        }
        resumption = resume_sources(local, store, &mut found, start_options.accept_gap, &decision.snapshots)?;
        resumption.new_snapshots.extend(backfill.awaited_tables.iter().cloned());
        info!(generation, epoch = found.epoch, "resuming from a checkpoint");
        manifest = Some(found);
    } else {
        ChangedSchemas::find(plan, store, generation, None, start_options.accept_gap)?.apply(local, store)?;
    }
    let absent = resumption.choose_absent(plan, store, manifest.as_ref(), &backfill)?;
    targets.pins.extend(pins);
    fail::point("begin.recovered")?;
    let (skips, skip_refused) = (skips(&log), start_options.skip_refused);
    let wall = manifest.as_ref().and_then(|manifest| Some(log.checkpoint(manifest.epoch)?.bindings.last()?.wall));
    Ok(Beginning {
        generation,
        fingerprint,
        incarnation,
        first,
        manifest,
        wall,
        states,
        migrations,
        finished: false,
        skips,
        skip_refused,
        rewind,
        new_snapshots: resumption.new_snapshots,
        absent,
        targets,
        backfill,
        follower: None,
    })
}

pub(crate) fn fingerprint_of(plan: &Plan) -> String {
    blake3::Hash::from_bytes(plan.fingerprint()).to_hex().to_string()
}

/// Runs [`Decision::check_targets`], and logs its warnings.
pub(crate) fn check_targets(decision: &Decision, is_repeated: bool, local: &Local) -> Result<()> {
    for (id, warning) in decision.check_targets(is_repeated, &local.context)? {
        warn!(step = local.plan.steps[id].name, "{} {warning}", describe_step(&local.plan, id));
    }
    Ok(())
}

/// Refuses a sink or view that a pipeline did not have when it finished with `manifest`: it would stay empty.
fn expect_no_new_output(plan: &Plan, manifest: &Manifest) -> Result<()> {
    let mut names = plan.outputs().map(|id| &plan.steps[id].name).filter(|_| !manifest.predates_lineages());
    let Some(new) = names.find(|name| !manifest.lineages.contains_key(*name)) else { return Ok(()) };
    Err(Error::invalid(format!("the pipeline has finished, so the new {} would get no rows", describe_output(new)))
        .help("run it as a pipeline of its own, or rewrite all tables with --reprocess beginning"))
}

/// Sets the start time of `starter` and the number of takeovers in a row that led to it. A run may take over from one
/// that is still running on the same host, so that a new version can replace an old one. Two service managers that both
/// start the pipeline would do so forever, so takeovers are limited. A run that `is_attempt` of a server is none: the log admits only
/// newer attempts of a cluster, and another cluster only at a person's request.
///
/// # Errors
/// [`ErrorKind::Fenced`] if runs have taken over from each other [`TAKEOVERS_MAX`] times already, each soon after the one before.
fn with_takeover_count(log: &Log, starter: &Starter, is_attempt: bool, now: Micros) -> Result<Starter> {
    let mut starter = Starter { at: now, takeovers: 0, ..starter.clone() };
    let same_host = log.running().filter(|other| other.host == starter.host && !is_attempt);
    let Some(running) = same_host.filter(|other| start_ticks(other.process) == Some(other.start_ticks)) else {
        return Ok(starter);
    };
    if (running.process, running.start_ticks) == (starter.process, starter.start_ticks) {
        // the next generation of the same supervisor is no takeover
        return Ok(Starter { at: running.at, takeovers: running.takeovers, ..starter });
    }
    let generation = log.generation();
    let within = if running.takeovers < TAKEOVERS_MAX { TAKEOVERS_WITHIN } else { TAKEOVER_COOLDOWN };
    let is_recent = now.saturating_sub(running.at) < within.as_micros() as Micros;
    starter.takeovers = if is_recent { running.takeovers + 1 } else { 1 };
    if starter.takeovers > TAKEOVERS_MAX {
        let error = format!("generation {generation} of the pipeline runs already, as process {}", running.process);
        return Err(Error::new(ErrorKind::Fenced, error).help(format!(
            "runs have taken over from each other {TAKEOVERS_MAX} times in a row, so something starts the pipeline twice, such as two services: stop one of them"
        )));
    }
    warn!(generation, process = running.process, "the pipeline runs already: this run takes over, and that one ends");
    Ok(starter)
}

/// Publishes the records that are left of a pipeline whose input has ended.
fn end(
    local: &Local,
    store: &Store,
    log: &mut Log,
    workers: usize,
    mut manifest: Manifest,
    start_options: &StartOptions,
) -> Result<Beginning> {
    if !matches!(log.records().last(), Some((_, Record::Stop { .. }))) {
        let generation = log.start(workers as u32, &manifest.fingerprint, env!("CARGO_PKG_VERSION"))?;
        pin_sinks(local, store, log, generation, &StartFrom::Latest)?;
        publish_all(
            local,
            store,
            &incarnation(log)?,
            &mut manifest,
            Reason::Ended,
            generation,
            start_options.skip_refused,
        )?;
        log.append(generation, Record::Stop { generation, how: FINISHED.into() })?;
    }
    let (generation, incarnation) = (log.generation(), incarnation(log)?);
    let (first, manifest) = (manifest.epoch + 1, Some(manifest));
    let (states, skips, skip_refused) = (BTreeMap::new(), Vec::new(), start_options.skip_refused);
    Ok(Beginning {
        fingerprint: String::new(),
        new_snapshots: BTreeSet::new(),
        absent: BTreeMap::new(),
        targets: Targets::default(),
        backfill: Backfill::default(),
        generation,
        incarnation,
        first,
        manifest,
        wall: None,
        states,
        migrations: BTreeMap::new(),
        finished: true,
        skips,
        skip_refused,
        rewind: None,
        follower: None,
    })
}

/// Appends to the log that the run has stopped, with everything that it committed published. `ended` is true if its input has
/// ended.
pub fn record_end(checkpoints: &Checkpoints, ended: bool) -> Result<()> {
    let generation = checkpoints.beginning.generation;
    let how = if ended { FINISHED } else { "stopped" };
    Log::read(&checkpoints.store)?.append(generation, Record::Stop { generation, how: how.into() }).map(drop)
}

/// The `how` of a [`Record::Stop`] after the end of the input.
const FINISHED: &str = "finished";

pub(crate) fn incarnation(log: &Log) -> Result<String> {
    let none = || Error::internal("the log has no record of a start");
    log.incarnation().map(str::to_owned).ok_or_else(none)
}

/// A checkpoint to resume from.
struct Found {
    manifest: Manifest,
    ended: bool,
    /// The store of its objects, if that is not the pipeline's own.
    external_store: Option<Store>,
}

impl Found {
    /// Copies the objects into `store` if they are elsewhere, and returns the manifest.
    fn import(self, store: &Store, generation: u64) -> Result<Manifest> {
        match self.external_store {
            None => Ok(self.manifest),
            Some(external_store) => {
                // how far the sinks have published is recorded under the names of the pipeline that the savepoint is of
                let manifest = Manifest { sinks: Vec::new(), ..self.manifest };
                savepoint::import(&external_store, manifest, store, generation)
            }
        }
    }
}

/// The checkpoint in `store` that a run would restore; `None` if it would begin without state.
pub fn checkpoint_to_restore(store: &Store, from: &StartFrom) -> Result<Option<Manifest>> {
    Ok(find(store, &Log::read(store)?, from)?.map(|found| found.manifest))
}

fn find(store: &Store, log: &Log, from: &StartFrom) -> Result<Option<Found>> {
    let of_record = |record: Committed<'_>| -> Result<Found> {
        let manifest = Manifest::read(store, &record.manifest_ref())?;
        Ok(Found { manifest, ended: record.ended, external_store: None })
    };
    match from {
        StartFrom::Input(_) => Ok(None),
        StartFrom::Latest => {
            let mut found = log.latest_checkpoint().map(of_record).transpose()?;
            if let Some(found) = found.as_mut().filter(|_| has_stopped_cleanly(log)) {
                found.manifest.targets.mark_published();
            }
            Ok(found)
        }
        StartFrom::Checkpoint(epoch) => match log.checkpoint(*epoch) {
            Some(record) => of_record(record).map(Some),
            None => Err(Error::invalid(format!("there is no checkpoint {epoch}"))
                .help("`highwater state ls` lists those that are kept")),
        },
        StartFrom::Savepoint(name) => {
            let (external_store, manifest) = savepoint::open_savepoint(name, store)?;
            Ok(Some(Found { manifest, ended: false, external_store: Some(external_store) }))
        }
    }
}

/// The sink steps that would [repeat](highwater_connector::Staging::repeats) the records of the latest checkpoint,
/// although the log shows that they are published: the run stopped cleanly.
pub(crate) fn published_before_stop(log: &Log, plan: &Plan) -> BTreeSet<String> {
    let stopped = has_stopped_cleanly(log);
    let repeats = |sink: &SinkStep| sink.sink.staging().is_some_and(|staging| staging.repeats());
    plan.sinks().filter(|(_, sink)| stopped && repeats(sink)).map(|(id, _)| plan.steps[id].name.clone()).collect()
}

/// True if the newest run had the plan with this `fingerprint`, and has taken no checkpoint.
fn is_repeated(log: &Log, fingerprint: &str) -> bool {
    let mut records = log.records().iter().rev().map(|(_, record)| record);
    let newest = records.find(|record| matches!(record, Record::Start { .. } | Record::Checkpoint { .. }));
    matches!(newest, Some(Record::Start { fingerprint: started, .. }) if started == fingerprint)
}

/// True if a run has stopped since the latest checkpoint, and so has published it.
pub(crate) fn has_stopped_cleanly(log: &Log) -> bool {
    let Some(latest) = log.latest_checkpoint() else { return false };
    log.records().iter().any(|(number, record)| *number > latest.number && matches!(record, Record::Stop { .. }))
}

/// Tells the sinks that `manifest` has that their [targets exist](highwater_connector::Staging::expect_target).
pub fn expect_targets(plan: &Plan, manifest: &Manifest) {
    // earlier releases did not stage such a sink, and so have no progress of it
    let was_unstaged = |sink: &SinkStep| {
        manifest.predates_lineages() && sink.sink.staging().is_some_and(|staging| staging.is_required())
    };
    // a table of a lake may be created after the first checkpoint
    let has_target = |sink: &SinkStep| {
        let saved = manifest.sinks.iter().find(|saved| saved.table == sink.table);
        if sink.sink.staging().is_some_and(|staging| staging.shared_commits().is_some()) {
            return saved.is_some_and(|saved| saved.shards.iter().any(Option::is_some));
        }
        saved.is_some() || was_unstaged(sink)
    };
    let restored = plan.sinks().filter(|(_, sink)| has_target(sink));
    restored.filter_map(|(_, sink)| sink.sink.staging()).for_each(|staging| staging.expect_target());
}

/// Lets the sinks update their [pins](highwater_connector::pins) for this `generation`, and stores them.
fn pin_sinks(local: &Local, store: &Store, log: &Log, generation: u64, from: &StartFrom) -> Result<Pins> {
    let plan = local.plan.as_ref();
    if plan.sinks().all(|(_, step)| step.sink.pinning().is_none()) {
        return Ok(Pins::new());
    }
    let latest = match find(store, log, &StartFrom::Latest) {
        // a user may start from elsewhere because the latest checkpoint is damaged
        Err(error) if error.kind() != ErrorKind::Unavailable && *from != StartFrom::Latest => None,
        found => found?,
    };
    let previous = if latest.is_some() { latest } else { find(store, log, from)? };

    let pins = highwater_checkpoint::pins::update(store, generation, |pins| {
        if let Some(found) = previous.as_ref().filter(|_| pins.is_empty()) {
            pins.clone_from(&found.manifest.targets.pins);
        }
        update_pins(local, log, previous.as_ref().map(|found| &found.manifest), pins)
    })?;
    use_pins(plan, &pins);
    Ok(pins)
}

/// Lets the sinks update `pins` for a run after the checkpoint `previous`.
pub(crate) fn update_pins(local: &Local, log: &Log, previous: Option<&Manifest>, pins: &mut Pins) -> Result<()> {
    let own = previous.filter(|_| log.last_epoch().is_some());
    for (step, pinning) in local.plan.sinks().filter_map(|(_, step)| Some((step, step.sink.pinning()?))) {
        let with_table = own.filter(|manifest| manifest.sinks.iter().any(|saved| saved.table == step.table));
        let run = SinkRun {
            first_shard: shard_name(&local.plan, step, None, &incarnation(log)?, 0),
            delivery: step.delivery,
            is_resumed: previous.is_some(),
            former_shards: with_table.map_or(0, |manifest| manifest.workers as usize),
        };
        pinning.pin(&run, pins, &local.context).map_err(|error| error.within(format!("table \"{}\"", step.table)))?;
    }
    Ok(())
}

/// Loads the stored start positions of the sources, and records their reservations.
pub(crate) fn prepare_sources(local: &Local, checkpoints: &mut Checkpoints, options: &StartOptions) -> Result<()> {
    let beginning = &checkpoints.beginning;
    let new = local.plan.sources().map(|(_, step)| step).filter(|step| beginning.splits(&step.table).is_none());
    checkpoints.starts =
        StartPositions::load(new, &checkpoints.store, beginning.rewind, options.accept_gap, &local.context)?;
    let from_latest = options.from == StartFrom::Latest;
    checkpoints.leftovers = record_reservations(local, checkpoints, from_latest, &options.releasers)?;
    Ok(())
}

/// Gives the sinks of `plan` the stored `pins`.
pub fn use_pins(plan: &Plan, pins: &Pins) {
    plan.sinks().filter_map(|(_, step)| step.sink.pinning()).for_each(|pinning| pinning.use_pins(pins));
}
