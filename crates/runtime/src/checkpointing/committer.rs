//! The operator that commits checkpoints. It works on worker 0 only.
//!
//! When all workers have acknowledged a checkpoint, its manifest is written and a record is appended to the pipeline's
//! log. That record is the commit. Then all workers are notified, at the checkpoint's time. If nothing has changed
//! since the last checkpoint of the generation, none is written: the last one is as good, and an idle pipeline costs
//! the store nothing.
//!
//! A generation also detects on append that a newer one has begun. But its next checkpoint may take long to complete,
//! so it reads the log periodically: at-least-once output that it writes meanwhile is written by its successor, too.

use crate::handover::feeder::{FeedObject, Feeder, common_follower, has_rows};
use crate::handover::shadow::ShadowCheckpoints;

use super::projections::choose_projection;
use super::restore_point::{Beginning, Checkpoints, Maintenance, SplitNames};
use super::savepoint_copier::SavepointCopier;
use super::sweeper::Sweeper;
use super::writer::{Ack, Acks};
use crate::backfill::captions::describe_steps;
use crate::backfill::sink_keys::describe_sink_keys;
use crate::dataflow::local::Local;
use crate::epochs::watermarks::{Watermarks, are_waking};
use crate::legacy::partition_keys::partition_key;
use crate::process::io_thread::{IoThread, Offload};
use crate::source::Reports;
use crate::source::follow::{Followers, Positions};
use crate::source::leftovers::Leftovers;
use crate::source::snapshots::limit_bindings;
use crate::steps::epoch_buffer::{EpochBuffer, EpochInput};
use crate::steps::poller::Poller;
use highwater_checkpoint::decide::{expired, superseded};
use highwater_checkpoint::legacy::add_digests;
use highwater_checkpoint::log::{Binding, Log, Record, SourceBinding};
use highwater_checkpoint::manifest::{
    FailingRows, Manifest, ManifestRef, SinkState, SourceState, SplitState, StepState, StoredLineage, Targets,
    lowest_version,
};
use highwater_checkpoint::object::{ObjectRef, SectionKind};
use highwater_checkpoint::sink_keys::SinkKeys;
use highwater_checkpoint::spilled::SpilledState;
use highwater_checkpoint::store::Store;
use highwater_checkpoint::sweep::{find_garbage, find_old_records};
use highwater_connector::SplitStart;
use highwater_core::error::{ErrorKind, Result};
use highwater_core::fail;
use highwater_core::time::{Clock, Epoch, Micros, Report, Watermark};
use highwater_plan::{LeavingOut, Plan, Step, StepId};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use timely::container::CapacityContainerBuilder;
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::generic::OutputBuilder;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;
use timely::dataflow::operators::{Capability, Exchange};
use timely::dataflow::{Scope, Stream};
use tracing::debug;

/// Time after a commit or a read of the log after which to check for a newer generation.
const FENCE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The same in a bucket, where requests cost money, while no rows are read. Then there is no output to write twice.
const IDLE_FENCE_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// The number of a generation's first checkpoint that is followed by a sweep. It is early, so that short-lived generations do
/// not leave more and more objects behind, but not before anything was published.
const SWEEP_FIRST: u64 = 2;

/// Sweeps list all objects at most this often within [`Maintenance::sweep_age`]: the store has all checkpoints of that time, and few of
/// them have become old enough since the last listing.
const LISTINGS_PER_SWEEP_AGE: u32 = 10;

/// Committed checkpoints, each with the number of the worker that it is sent to.
pub type Commits = Vec<(u64, Epoch)>;

/// On worker 0, the objects with staged records that the last committed checkpoint names.
pub type CommittedOutputs = Rc<RefCell<Arc<Vec<ObjectRef>>>>;

/// Builds the operator, which keeps `committed_outputs` up to date.
pub fn committer<'scope>(
    scope: Scope<'scope, Epoch>,
    acks: Stream<'scope, Epoch, Acks>,
    reports: Stream<'scope, Epoch, Reports>,
    committed_outputs: CommittedOutputs,
    local: &Local,
    checkpoints: &Arc<Checkpoints>,
) -> Result<Stream<'scope, Epoch, Commits>> {
    let mut builder = OperatorBuilder::new("commit".into(), scope);
    let mut acks = builder.new_input(acks.exchange(|(worker, _)| *worker), Pipeline);
    let mut reports = builder.new_input(reports, Pipeline);
    let (output, commits) = builder.new_output();
    let mut output: OutputBuilder<Epoch, CapacityContainerBuilder<Commits>> = OutputBuilder::from(output);
    let activator = scope.activator_for(builder.operator_info().address);
    let mut poller = Poller::new(scope, builder.operator_info().address);
    let (index, peers) = (scope.index(), scope.peers());
    let mut tail = None;
    if index == 0 {
        let log_writer = LogWriter {
            store: checkpoints.store.clone(),
            log: None,
            generation: checkpoints.beginning.generation,
            retain: local.plan.settings.checkpoint_retain,
            clock: Arc::clone(&local.context.clock),
            commits: 0,
            listed_at: None,
            maintenance: checkpoints.maintenance,
            leftovers: checkpoints.leftovers.clone(),
            savepoints: SavepointCopier::start(&checkpoints.store, &checkpoints.offload, Arc::clone(&local.budget))?,
            sweeper: Sweeper::start(&checkpoints.store, &checkpoints.offload, Arc::clone(&local.metrics))?,
        };
        let io_thread = IoThread::start("commit", &checkpoints.offload, log_writer.work())?;
        io_thread.wake_with(poller.waker());
        tail = Some((ManifestBuilder::new(&local.plan, peers, checkpoints), io_thread));
    }
    // in a simulation timers fire at once, whatever their delay
    let is_simulated = matches!(checkpoints.offload, Offload::Inline(_));
    let followers = Followers::start(&local.plan, local, checkpoints, index == 0 && checkpoints.maintenance.follow)?;
    let is_local = checkpoints.store.is_local();
    let local = local.clone();
    let checkpoints = Arc::clone(checkpoints);
    builder.build(move |_| {
        let mut stash: EpochBuffer<Ack> = EpochBuffer::new();
        let mut pending: VecDeque<Pending> = VecDeque::new();
        let mut followers = followers;
        // held after the last checkpoint until its positions are reported to the sources' systems
        let mut last: Option<Capability<Epoch>> = None;
        let now = move |local: &Local| local.context.clock.monotonic();
        let mut checked_at = now(&local);
        let mut wake_at = checked_at;
        let mut has_read = true;
        let mut feeder = Feeder::default();
        let mut shadow = ShadowCheckpoints::default();
        move |frontiers| {
            let Some((manifest_builder, io_thread)) = tail.as_mut() else {
                acks.for_each(|_, _| {});
                reports.for_each(|_, _| {});
                return;
            };
            acks.for_each(|message, batch| stash.of(&message).items.extend(batch.drain(..).map(|(_, ack)| ack)));
            reports.for_each(|message, batch| {
                stash.of(&message).reports.extend(batch.drain(..).map(|(_, report)| report));
            });
            if local.control.failed() {
                stash.clear();
                pending.clear();
                last = None;
                return;
            }
            while let Some((epoch, EpochInput { capability, reports, items: mut acks })) = stash.complete(frontiers) {
                has_read |= reports.iter().flat_map(|report| &report.splits).any(|split| split.rows > 0);
                if local.snapshots.delay_checkpoint() {
                    limit_bindings(&mut manifest_builder.bindings);
                }
                let recorded = Vec::from_iter(acks.iter_mut().filter_map(|ack| ack.recorded.take()));
                if local.is_before_takeover(epoch) {
                    acks.iter().for_each(|ack| shadow.note_objects(ack));
                } else if let Some(resumed) = local.following.resumed.take() {
                    manifest_builder.resume(&resumed.beginning);
                    io_thread.submit(Task::TakeOver(resumed.leftovers.clone().map(Box::new)));
                }
                if let Some(mut job) = manifest_builder.complete(epoch, reports, acks, local.context.clock.wall()) {
                    if local.is_before_takeover(epoch) {
                        shadow
                            .verify(&job.manifest, recorded, &local)
                            .unwrap_or_else(|error| local.control.fail(error));
                        io_thread.submit(Task::Delete(shadow.take_garbage(&job.manifest, &job.pinned)));
                        continue;
                    }
                    job.manifest.follower = common_follower(&recorded, peers).filter(|_| !job.ended);
                    // an earlier one that is still being committed may fail
                    if pending.is_empty() && manifest_builder.is_unchanged(&job) && !has_rows(&recorded) {
                        local.committed.set(Some(epoch));
                        local.metrics.checkpoint_unchanged(epoch);
                        continue;
                    }
                    job.feed = feeder.feed(&job.manifest, &job.bindings, recorded, &local.plan, &checkpoints.beginning);
                    manifest_builder.last = Some(job.manifest.clone());
                    let positions = followers.positions(&job.manifest);
                    let (last, bytes) = (job.ended || job.stopped, job.bytes);
                    let outputs = job.manifest.outputs.clone();
                    io_thread.submit(Task::Commit(Box::new(job)));
                    let since = local.context.clock.monotonic();
                    pending.push_back(Pending { epoch, capability, since, positions, last, bytes, outputs });
                }
            }
            let interval = if is_local || has_read { FENCE_CHECK_INTERVAL } else { IDLE_FENCE_CHECK_INTERVAL };
            if io_thread.in_flight() == 0 && !local.is_following() && now(&local).saturating_sub(checked_at) >= interval
            {
                has_read = false;
                io_thread.submit(Task::CheckFenced);
            }
            loop {
                match io_thread.poll().and_then(Option::transpose) {
                    Ok(None) => break,
                    Ok(Some(Done::Nothing)) => {}
                    Ok(Some(Done::Checked)) => checked_at = now(&local),
                    Ok(Some(Done::Committed)) => {
                        poller.found();
                        checked_at = now(&local);
                        let Pending { epoch, capability, since, positions, last: is_last, bytes, outputs } =
                            pending.pop_front().expect("each job was given with a pending checkpoint");
                        debug!(epoch, "checkpoint committed");
                        committed_outputs.replace(Arc::new(outputs));
                        if !local.ended.get() {
                            local.control.on_commit();
                        }
                        local.committed.set(Some(epoch));
                        let elapsed = local.context.clock.monotonic().saturating_sub(since);
                        local.metrics.checkpoint_committed(epoch, elapsed, bytes);
                        let notifications = (0..peers as u64).map(|worker| (worker, epoch));
                        output.activate().session_with_builder(&capability).give_iterator(notifications);
                        followers.report(positions);
                        last = Some(capability).filter(|_| is_last);
                    }
                    Err(error) => {
                        local.control.fail(error.within("checkpoint"));
                        pending.clear();
                        return;
                    }
                }
            }
            if !followers.poll() {
                last = None;
            }
            if last.is_some() {
                poller.wait();
            } else if io_thread.in_flight() > 0 {
                poller.sleep();
            } else {
                poller.found();
                if is_simulated || now(&local) >= wake_at {
                    wake_at = now(&local) + FENCE_CHECK_INTERVAL;
                    activator.activate_after(FENCE_CHECK_INTERVAL);
                }
            }
        }
    });
    Ok(commits.exchange(|(worker, _)| *worker))
}

/// A checkpoint that is being committed, or waits for that.
struct Pending {
    epoch: Epoch,
    capability: Capability<Epoch>,
    since: Duration,
    positions: Positions,
    last: bool,
    bytes: u64,
    outputs: Vec<ObjectRef>,
}

/// Background work of the committer.
enum Task {
    Commit(Box<Job>),
    /// Check the log for a newer generation.
    CheckFenced,
    /// Delete objects that no shadow checkpoint needs any more.
    Delete(Vec<String>),
    /// The follower has taken over, and has these reservations to release.
    TakeOver(Option<Box<Leftovers>>),
}

enum Done {
    Committed,
    Checked,
    Nothing,
}

/// Everything to write for the commit of a checkpoint.
struct Job {
    manifest: Manifest,
    ended: bool,
    stopped: bool,
    bindings: Vec<Binding>,
    /// The paths of the objects that workers are reading.
    pinned: Vec<String>,
    feed: Option<FeedObject>,
    /// Size of the objects that were written for the checkpoint.
    bytes: u64,
}

/// Writes manifests and log records, and sweeps old objects. It runs outside the worker.
struct LogWriter {
    store: Store,
    log: Option<Log>,
    generation: u64,
    retain: usize,
    clock: Arc<dyn Clock>,
    commits: u64,
    /// When a sweep last listed all objects, by the wall clock.
    listed_at: Option<Micros>,
    maintenance: Maintenance,
    leftovers: Option<Leftovers>,
    savepoints: SavepointCopier,
    sweeper: Sweeper,
}

impl LogWriter {
    fn work(mut self) -> impl FnMut(Task) -> Result<Done> + Send {
        move |task| match task {
            Task::Commit(job) => self.commit(*job).map(|()| Done::Committed),
            Task::Delete(paths) => paths.iter().try_for_each(|path| self.store.delete(path)).map(|()| Done::Nothing),
            Task::TakeOver(leftovers) => {
                self.leftovers = leftovers.map(|leftovers| *leftovers);
                Ok(Done::Nothing)
            }
            Task::CheckFenced => self.check_fenced().map(|()| Done::Checked),
        }
    }

    /// Fails if the log has a newer generation.
    fn check_fenced(&mut self) -> Result<()> {
        let newest = read(&mut self.log, &self.store).and_then(|log| {
            log.refresh()?;
            log.expect_newest(self.generation)
        });
        match newest {
            Err(error) if error.kind() != ErrorKind::Fenced => {
                // the store matters only for the next commit, which reads the log again
                debug!(%error, "cannot look for a newer generation now");
                self.log = None;
                Ok(())
            }
            newest => newest,
        }
    }

    fn commit(&mut self, job: Job) -> Result<()> {
        let epoch = job.manifest.epoch;
        let _span = tracing::debug_span!("commit checkpoint", epoch, bytes = job.bytes).entered();
        fail::point("commit.begin")?;
        let ManifestRef { path, blake3, bytes } = job.manifest.write(&self.store)?;
        job.feed.iter().try_for_each(|feed| feed.write(&self.store))?;
        fail::point("commit.manifest")?;
        let record = Record::Checkpoint {
            generation: self.generation,
            epoch,
            manifest: path,
            blake3,
            bytes,
            ended: job.ended,
            stopped: job.stopped,
            bindings: job.bindings,
        };
        let log = read(&mut self.log, &self.store)?;
        log.append(self.generation, record)?;
        fail::point("commit.recorded")?;
        // until this commit the earlier definition could be resumed
        if let Some(leftovers) = self.leftovers.take() {
            leftovers.release(&self.store, log);
        }
        self.savepoints.on_commit(log, job.ended);
        self.commits += 1;
        let (every, first) = (self.maintenance.sweep_every, SWEEP_FIRST.min(self.maintenance.sweep_every));
        if self.commits % every == first % every {
            let pause = self.maintenance.sweep_age / LISTINGS_PER_SWEEP_AGE;
            let is_recent = |at: Micros| Duration::from_micros(self.clock.wall().abs_diff(at)) < pause;
            let skips_objects = self.sweeper.has_succeeded() && self.listed_at.is_some_and(is_recent);
            self.sweeper.sweep(|| {
                if skips_objects {
                    return find_old_records(&self.store, log, self.retain);
                }
                self.listed_at = Some(self.clock.wall());
                // objects' ages are by the store's clock, and the newest of them was written just now
                let written = self.store.list(&format!("g{}/e{epoch}", self.generation))?;
                let now = written.iter().map(|entry| entry.modified).max();
                let now = now.map_or(self.clock.wall(), |now| now.min(self.clock.wall()));
                find_garbage(&self.store, log, self.retain, &job.pinned, now, self.maintenance.sweep_age)
            });
        }
        Ok(())
    }
}

/// The log; read from the store at the first use.
fn read<'a>(log: &'a mut Option<Log>, store: &Store) -> Result<&'a mut Log> {
    match log {
        Some(log) => Ok(log),
        None => Ok(log.insert(Log::read(store)?)),
    }
}

/// The state of the run as manifests record it: positions of splits, objects, and how far each shard has published.
struct ManifestBuilder {
    generation: u64,
    fingerprint: String,
    steps: Vec<(StepId, StepState)>,
    sources: BTreeMap<u32, (String, BTreeMap<u32, SplitState>)>,
    inputs: BTreeMap<u32, Option<String>>,
    /// For each source, the highest watermark of the splits that have ended.
    reached: BTreeMap<u32, Watermark>,
    names: SplitNames,
    sinks: BTreeMap<(StepId, u32), Option<Epoch>>,
    sink_names: BTreeMap<StepId, (String, String)>,
    state: Vec<ObjectRef>,
    spilled: Vec<SpilledState>,
    outputs: Vec<ObjectRef>,
    failing_rows: FailingRows,
    lineages: BTreeMap<String, StoredLineage>,
    targets: Targets,
    sink_keys: BTreeMap<String, SinkKeys>,
    choices: highwater_plan::Choices,
    /// For each step that leaves out changes: its name and its expressions.
    leaving_out: BTreeMap<StepId, (String, LeavingOut)>,
    watermarks: Watermarks,
    bindings: Vec<Binding>,
    workers: u32,
    /// The last manifest of this generation that was given to the store.
    last: Option<Manifest>,
}

impl ManifestBuilder {
    fn new(plan: &Plan, workers: usize, checkpoints: &Arc<Checkpoints>) -> Self {
        let beginning = &checkpoints.beginning;
        let sources: Vec<u32> = plan.sources().map(|(id, _)| id as u32).collect();
        let state_name = |step: &Step| beginning.state_name(&step.name).to_owned();
        let states = plan.state_descriptors().into_iter().zip(plan.identities()).map(|((id, descriptor), identity)| {
            let step = &plan.steps[id];
            let state = StepState {
                descriptor,
                watermark: beginning.mark_of(&step.name),
                partition_key: partition_key(step),
                projection: choose_projection(plan, id, beginning),
                ..StepState::new(state_name(step), identity.stored())
            };
            (id, state)
        });
        let mut lineages = beginning.backfill.lineages(plan, state_name);
        add_digests(&mut lineages, plan, &state_name);
        let failing_rows = beginning.manifest.as_ref().map(|old| old.failing_rows.clone()).unwrap_or_default();
        let captions = describe_steps(plan);
        let mut builder = ManifestBuilder {
            generation: beginning.generation,
            fingerprint: beginning.fingerprint.clone(),
            steps: states.collect(),
            sources: plan.sources().map(|(id, source)| (id as u32, (source.table.clone(), BTreeMap::new()))).collect(),
            inputs: plan.sources().map(|(id, step)| (id as u32, step.source.input())).collect(),
            reached: plan.sources().map(|(id, source)| (id as u32, beginning.reached(&source.table))).collect(),
            names: checkpoints.names.clone(),
            sinks: BTreeMap::new(),
            sink_names: plan
                .sinks()
                .map(|(id, sink)| (id, (plan.steps[id].name.clone(), sink.table.clone())))
                .collect(),
            state: beginning.state(),
            spilled: beginning.spilled().to_vec(),
            outputs: beginning.outputs(),
            failing_rows: failing_rows.continued_by(plan),
            lineages,
            targets: beginning.targets.clone(),
            sink_keys: describe_sink_keys(plan, beginning),
            choices: plan.choices.clone(),
            leaving_out: plan
                .steps_leaving_out_changes()
                .into_iter()
                .map(|step| (step.step, (captions[step.step].clone(), step)))
                .collect(),
            watermarks: Watermarks::new(&sources, workers, 0),
            bindings: Vec::new(),
            workers: workers as u32,
            last: None,
        };
        builder.resume(beginning);
        builder
    }

    /// Goes on from the positions of `beginning`.
    fn resume(&mut self, beginning: &Beginning) {
        self.bindings.clear();
        for (table, splits) in self.sources.values_mut() {
            *splits = beginning.splits_of(table).iter().map(|split| (split.number, split.clone())).collect();
        }
    }

    /// Adds the reports and acknowledgements of a complete epoch. If the epoch ends with a checkpoint, returns what to commit.
    fn complete(&mut self, epoch: Epoch, mut reports: Vec<Report>, acks: Vec<Ack>, wall: i64) -> Option<Job> {
        reports.sort_by_key(|report| report.source);
        self.bind(epoch, &reports);
        self.watermarks.complete(reports);
        let mut pinned = Vec::new();
        for ack in acks {
            pinned.extend(ack.pinned);
            self.state.retain(|object| !ack.replaced.contains(&object.path));
            for object in ack.objects {
                let holds = |kind| object.sections.iter().any(|section| section.kind == kind);
                if holds(SectionKind::Output) {
                    self.outputs.push(object.clone());
                }
                if holds(SectionKind::State) || object.base {
                    self.state.push(object);
                }
            }
            ack.spilled.into_iter().for_each(|state| state.replace_in(&mut self.spilled));
            for (step, mark) in ack.marks {
                if let Some((_, state)) = self.steps.iter_mut().find(|(id, _)| *id == step) {
                    state.watermark = mark;
                }
            }
            for (step, weight) in ack.left_out {
                if let Some((name, leaving_out)) = self.leaving_out.get(&step) {
                    self.failing_rows.add(leaving_out, name, weight);
                }
            }
            self.sinks.extend(ack.published.into_iter().map(|(step, shard, epoch)| ((step, shard), epoch)));
        }
        if !self.watermarks.checkpoint() {
            return None;
        }
        self.forget_splits();
        self.prune();
        let manifest = self.manifest(epoch, wall);
        // the result of a compaction belongs to an earlier epoch
        let written = manifest.objects().filter(|object| object.epoch == epoch);
        let bytes = written.map(|object| object.bytes).sum();
        let over = self.watermarks.has_ended();
        let ended = over && self.watermarks.reports().all(|report| report.ended);
        Some(Job {
            manifest,
            ended,
            stopped: over && !ended,
            bindings: std::mem::take(&mut self.bindings),
            pinned,
            feed: None,
            bytes,
        })
    }

    /// True if a restore of the last checkpoint gives the same as one of `job`, and no record waits to be published.
    fn is_unchanged(&self, job: &Job) -> bool {
        let Some(last) = &self.last else { return false };
        let now = &job.manifest;
        let read = job.bindings.iter().flat_map(|binding| &binding.sources).any(|source| !source.splits.is_empty());
        let same_state = now.steps == last.steps
            && now.sources == last.sources
            && now.state == last.state
            && now.spilled == last.spilled
            && now.follower == last.follower;
        !job.ended && !job.stopped && !read && same_state && now.outputs.is_empty() && last.outputs.is_empty()
    }

    /// Records the position of every split at the end of `epoch`. `reports` are sorted by their sources.
    fn bind(&mut self, epoch: Epoch, reports: &[Report]) {
        let mut bound: BTreeMap<u32, SourceBinding> = BTreeMap::new();
        for report in reports {
            let Some((table, splits)) = self.sources.get_mut(&report.source) else { continue };
            let first = reports.partition_point(|other| other.source < report.source);
            let shares = reports[first..].iter().take_while(|other| other.source == report.source);
            let binding = bound.entry(report.source).or_insert_with(|| SourceBinding {
                source: table.clone(),
                waits: true,
                waking: are_waking(shares.clone()),
                ceiling: shares.clone().find_map(|share| share.ceiling),
                when_all_idle: Watermark::NONE,
                reached: Watermark::NONE,
                floor: shares.filter_map(|share| share.floor).min().unwrap_or_default(),
                splits: Vec::new(),
            });
            let reached = self.reached.entry(report.source).or_default();
            *reached = report.reached.max(*reached);
            binding.reached = *reached;
            binding.waits &= report.waits;
            binding.when_all_idle = binding.when_all_idle.max(report.when_all_idle);
            for split in &report.splits {
                let known = splits.entry(split.split).or_insert_with(|| SplitState {
                    number: split.split,
                    start: SplitStart::whole(self.names.name(report.source, split.split)),
                    watermark: Watermark::NONE,
                    idle: false,
                });
                let same = known.start.position == Some(split.position)
                    && known.watermark == split.watermark
                    && known.idle == split.idle;
                if same && split.rows == 0 {
                    continue;
                }
                known.start.position = Some(split.position);
                (known.watermark, known.idle) = (split.watermark, split.idle);
                binding.splits.push(split.clone());
            }
            for (number, cursor) in &report.cursors {
                splits.entry(*number).and_modify(|known| {
                    // a restored split may have been renamed at the start
                    known.start.name = self.names.name(report.source, *number);
                    known.start.set_cursor(cursor);
                });
            }
        }
        let wall = reports.iter().map(|report| report.wall).max().unwrap_or_default();
        self.bindings.push(Binding { epoch, wall, sources: bound.into_values().collect() });
    }

    /// Removes the ended splits that their workers do not report any more.
    fn forget_splits(&mut self) {
        for (source, (_, splits)) in &mut self.sources {
            let reports = self.watermarks.reports_of(*source);
            let reported: BTreeSet<u32> = reports.flat_map(|report| &report.splits).map(|split| split.split).collect();
            let forgotten =
                splits.extract_if(.., |number, split| split.watermark == Watermark::END && !reported.contains(number));
            forgotten.for_each(|(number, _)| self.names.forget(*source, number));
        }
    }

    /// Removes objects that are not needed any more: state that is folded or expired, and records that are published.
    fn prune(&mut self) {
        self.state.sort_by_key(|object| (object.epoch, !object.base));
        let obsolete = superseded(&self.state);
        let mut obsolete = obsolete.into_iter();
        self.state.retain(|_| !obsolete.next().unwrap_or(false));
        let marks = BTreeMap::from_iter(self.steps.iter().map(|(_, step)| (step.name.as_str(), step.watermark)));
        let mark_of = |name: &str| marks.get(name).copied();
        self.state.retain(|object| !expired(object, mark_of));
        self.spilled.retain(|spilled| !spilled.is_obsolete(&self.state));
        let (names, sinks) = (&self.sink_names, &self.sinks);
        let step_of = |name: &str| names.iter().find(|(_, (step, _))| step == name).map(|(id, _)| *id);
        let wanted = |object: &ObjectRef| {
            object.sections.iter().filter(|section| section.kind == SectionKind::Output).any(|section| {
                let shard: Option<u32> = section.table.parse().ok();
                let published = step_of(&section.step).zip(shard).and_then(|key| sinks.get(&key).copied().flatten());
                published.is_none_or(|published| object.epoch > published)
            })
        };
        self.outputs.retain(wanted);
    }

    fn manifest(&self, epoch: Epoch, wall: i64) -> Manifest {
        let mut sinks: BTreeMap<StepId, SinkState> = BTreeMap::new();
        for (&(step, shard), published) in &self.sinks {
            let Some((name, table)) = self.sink_names.get(&step) else { continue };
            let state = sinks.entry(step).or_insert_with(|| SinkState {
                step: name.clone(),
                table: table.clone(),
                shards: Vec::new(),
            });
            state.shards.resize(state.shards.len().max(shard as usize + 1), None);
            state.shards[shard as usize] = *published;
        }
        let sources = self.sources.iter().map(|(id, (table, splits))| SourceState {
            table: table.clone(),
            input: self.inputs[id].clone(),
            splits: splits.values().cloned().collect(),
            reached: self.reached[id],
        });
        let steps: Vec<StepState> = self.steps.iter().map(|(_, state)| state.clone()).collect();
        Manifest {
            version: lowest_version(&steps, &self.spilled),
            generation: self.generation,
            epoch,
            workers: self.workers,
            fingerprint: self.fingerprint.clone(),
            has_descriptors: true,
            steps,
            sources: sources.collect(),
            sinks: sinks.into_values().collect(),
            state: self.state.clone(),
            spilled: self.spilled.clone(),
            outputs: self.outputs.clone(),
            failing_rows: self.failing_rows.clone(),
            lineages: self.lineages.clone(),
            targets: self.targets.clone(),
            sink_keys: self.sink_keys.clone(),
            choices: Some(self.choices.clone()),
            revision: Some(self.choices.oldest().revision.number()),
            follower: None,
            created: wall,
        }
    }
}
