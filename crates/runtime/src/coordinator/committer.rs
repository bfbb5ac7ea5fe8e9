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

use crate::state::projections::choose_projection;
use highwater_start::beginning::Beginning;
use crate::context::checkpoints::{Checkpoints, Maintenance};
use super::manifest_builder::SplitNames;
use crate::checkpointing::savepoint_copier::SavepointCopier;
use crate::checkpointing::sweeper::Sweeper;
use crate::checkpointing::writer::{Ack, Acks};
use highwater_start::captions::describe_steps;
use highwater_start::beginning::describe_sink_keys;
use crate::context::local::Local;
use crate::epochs::watermarks::{Watermarks, are_waking};
use crate::legacy::partition_keys::partition_key;
use crate::process::io_thread::{IoThread, Offload};
use crate::epochs::reports::Reports;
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
