//! The operator that stores a worker's part of a checkpoint.
//!
//! When an epoch that ends with a checkpoint is complete, the states of all steps of this worker are written into one
//! object, on another thread. The acknowledgement, at the checkpoint's time, is sent when the object is durable.
//! Periodically delta objects are folded into a base. That also happens outside the worker, with operators of the same
//! kind.

use super::chain::{BUCKET_DELTAS_MAX, Chain};
use crate::context::checkpoints::Checkpoints;
use crate::context::local::Local;
use crate::context::recorder::{Recorded, Unstored};
use crate::epochs::reports::Reports;
use crate::epochs::watermarks::Watermarks;
use crate::exchange::Packet;
use crate::process::io_thread::IoThread;
use crate::state::indexes::has_index;
use crate::state::restore::FoldJob;
use crate::state::step_checkpoint::{Parts, SharedOutbox, StepDelta};
use crate::steps::epoch_buffer::{EpochBuffer, EpochInput};
use crate::steps::poller::Poller;
use highwater_checkpoint::object::{self, ObjectRef, Section};
use highwater_checkpoint::spilled::SpilledState;
use highwater_checkpoint::sstable::SsTable;
use highwater_checkpoint::store::Store;
use highwater_core::batch::Batch;
use highwater_core::error::Result;
use highwater_core::fail;
use highwater_core::state::groups_of;
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::{SinkStep, StepId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use timely::container::CapacityContainerBuilder;
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::Capability;
use timely::dataflow::operators::generic::OutputBuilder;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;
use timely::dataflow::{Scope, Stream};

/// A worker's acknowledgement that its part of a checkpoint is durable.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Ack {
    /// The worker.
    pub worker: u32,
    /// The objects that it wrote: deltas, and perhaps a base that replaces earlier objects.
    pub objects: Vec<ObjectRef>,
    /// The paths of deltas that it has merged into one of `objects`.
    pub replaced: Vec<String>,
    /// The paths of the objects that it is reading.
    pub pinned: Vec<String>,
    /// The runs of its steps whose state is on disk.
    pub spilled: Vec<SpilledState>,
    /// The watermarks of its steps.
    pub marks: Vec<(StepId, Watermark)>,
    /// For each shard that it publishes, with the sink's step: the last checkpoint whose records are all published.
    pub published: Vec<(StepId, u32, Option<Epoch>)>,
    /// The summed weights of the changes that its steps have left out since the last checkpoint.
    pub left_out: Vec<(StepId, i64)>,
    /// What it has recorded for a handover.
    pub recorded: Option<Recorded>,
}

/// Acknowledgements, each with the number of the worker that it is sent to.
pub type Acks = Vec<(u64, Ack)>;

/// The inputs of the operator.
pub struct Inputs<'scope> {
    /// The state that the steps emit for checkpoints.
    pub step_deltas: Stream<'scope, Epoch, Vec<StepDelta>>,
    /// The reports of all sources.
    pub reports: Stream<'scope, Epoch, Reports>,
    /// The progress of at-least-once sinks, which write rows as they come.
    pub done: Stream<'scope, Epoch, Packet>,
    /// The parts that key logs write early, in order. Each belongs to the first checkpoint at or after its epoch.
    pub log_parts: Receiver<ObjectRef>,
}

/// A checkpoint that is being written.
struct Pending {
    epoch: Epoch,
    capability: Capability<Epoch>,
    marks: Vec<(StepId, Watermark)>,
    /// Set once the write has ended.
    written: Option<Written>,
}

/// The states of a worker's steps for one checkpoint.
#[derive(Default)]
struct Gathered {
    sections: Vec<Section>,
    /// The newest runs of each step: one whose watermark has ended emits them in every epoch.
    spilled: BTreeMap<StepId, SpilledState<Arc<SsTable>>>,
    recorded: Option<Unstored>,
}

/// A worker's stored part of a checkpoint.
#[derive(Default)]
struct Written {
    /// The object with all sections; `None` if there are none.
    object: Option<ObjectRef>,
    spilled: Vec<SpilledState>,
    recorded: Option<Recorded>,
}

/// Builds the operator.
pub fn writer<'scope>(
    scope: Scope<'scope, Epoch>,
    inputs: Inputs<'scope>,
    outboxes: Vec<(StepId, SharedOutbox)>,
    local: &Local,
    checkpoints: &Arc<Checkpoints>,
) -> Result<Stream<'scope, Epoch, Acks>> {
    let mut builder = OperatorBuilder::new("checkpoint".into(), scope);
    let mut step_deltas = builder.new_input(inputs.step_deltas, Pipeline);
    let mut reports = builder.new_input(inputs.reports, Pipeline);
    let mut done = builder.new_input(inputs.done, Pipeline);
    let (output, acks) = builder.new_output();
    let mut output: OutputBuilder<Epoch, CapacityContainerBuilder<Acks>> = OutputBuilder::from(output);
    let mut poller = Poller::new(scope, builder.operator_info().address);
    let sources: Vec<u32> = local.plan.sources().map(|(id, _)| id as u32).collect();
    let mut watermarks = Watermarks::new(&sources, scope.peers(), 0);
    let worker = scope.index();
    let groups = groups_of(worker, scope.peers());
    let mut maintenance = checkpoints.maintenance;
    if !checkpoints.store.is_local() {
        maintenance.deltas_min = maintenance.deltas_min.min(BUCKET_DELTAS_MAX);
    }
    let mut chain = Chain::new(&checkpoints.beginning.state(), (groups.start, groups.end), maintenance);
    let (store, generation) = (checkpoints.store.clone(), checkpoints.beginning.generation);
    let path_of = checkpoints.beginning.object_paths();
    let mut io_thread =
        IoThread::start("checkpoint", &checkpoints.offload, move |(epoch, gathered): (Epoch, Gathered)| {
            write(&store, &path_of, generation, epoch, worker, (groups.start, groups.end), gathered)
        })?;
    let (plan, peers, folding) = (Arc::clone(&local.plan), scope.peers(), Arc::clone(checkpoints));
    let (folded_plan, budget) = (Arc::clone(&plan), Arc::clone(&local.budget));
    let mut folder = IoThread::start("fold", &checkpoints.offload, move |fold_job: FoldJob| {
        fold_job.run(&folded_plan, &folding, worker, peers, budget.fold_bytes())
    })?;
    let (local, beginning) = (local.clone(), checkpoints.beginning.clone());
    io_thread.wake_with(poller.waker());
    folder.wake_with(poller.waker());
    builder.build(move |_| {
        let mut stash: EpochBuffer<StepDelta> = EpochBuffer::new();
        let mut gathered = Gathered::default();
        // as of the last acknowledged checkpoint
        let mut all_spilled = beginning.spilled().to_vec();
        let mut known: BTreeMap<StepId, Watermark> = BTreeMap::new();
        let mut pending: VecDeque<Pending> = VecDeque::new();
        let mut log_parts: Vec<ObjectRef> = Vec::new();
        move |frontiers| {
            reports.for_each(|message, batch| {
                stash.of(&message).reports.extend(batch.drain(..).map(|(_, report)| report));
            });
            step_deltas.for_each(|message, batch| stash.of(&message).items.append(batch));
            done.for_each(|_, _| {});
            if local.control.failed() {
                stash.clear();
                pending.clear();
                return;
            }
            while let Some((epoch, EpochInput { capability, reports, items: states })) = stash.complete(frontiers) {
                watermarks.complete(reports);
                if watermarks.has_ended() {
                    local.ended.set(watermarks.reports().all(|report| report.ended));
                }
                for step_delta in states {
                    if !has_index(&plan.steps[step_delta.step]) {
                        known.insert(step_delta.step, step_delta.mark);
                    }
                    gathered.sections.extend(step_delta.sections);
                    gathered.spilled.extend(step_delta.spilled.map(|runs| (step_delta.step, runs)));
                }
                if watermarks.checkpoint() {
                    gathered.recorded = local.recorder.take_until(epoch);
                    io_thread.submit((epoch, std::mem::take(&mut gathered)));
                    let marks = known.iter().map(|(step, mark)| (*step, *mark)).collect();
                    pending.push_back(Pending { epoch, capability, marks, written: None });
                }
            }
            let mut collect = || -> Result<()> {
                if let Some(folded) = folder.poll()? {
                    chain.end_compaction(folded?);
                }
                while let Some(written) = io_thread.poll()? {
                    let checkpoint = pending.iter_mut().find(|checkpoint| checkpoint.written.is_none());
                    let checkpoint = checkpoint.expect("each job was given with a pending checkpoint");
                    poller.found();
                    if let Some(object) = &checkpoint.written.insert(written?).object {
                        outboxes.iter().for_each(|(_, outbox)| outbox.borrow_mut().stored(object));
                    }
                }
                outboxes.iter().try_for_each(|(_, outbox)| outbox.borrow_mut().collect())?;
                while let Some(checkpoint) = pending.front().filter(|checkpoint| checkpoint.written.is_some()) {
                    let epoch = checkpoint.epoch;
                    let parts = outboxes.iter().map(|(_, outbox)| outbox.borrow().parts_of(epoch));
                    let Some(parts) = parts.collect::<Option<Vec<_>>>() else { break };
                    let Pending { capability, marks, written, .. } =
                        pending.pop_front().expect("it was there a moment ago");
                    let Written { object, spilled, recorded } = written.unwrap_or_default();
                    spilled.iter().for_each(|state| state.clone().replace_in(&mut all_spilled));
                    let mut objects: Vec<ObjectRef> = parts.into_iter().flatten().collect();
                    log_parts.extend(inputs.log_parts.try_iter());
                    let due = log_parts.extract_if(.., |part| part.epoch <= epoch);
                    let (added, replaced) = chain.add(due.map(|part| ObjectRef { epoch, ..part }).chain(object));
                    objects.extend(added);
                    chain.forget_expired(|name| {
                        let has_name = |id: StepId| beginning.state_name(&plan.steps[id].name) == name;
                        marks.iter().find(|(id, _)| has_name(*id)).map(|(_, mark)| *mark)
                    });
                    let mut published = Vec::new();
                    for (step, outbox) in &outboxes {
                        published
                            .extend(outbox.borrow().published.iter().map(|(shard, epoch)| (*step, *shard, *epoch)));
                    }
                    if let Some((compaction, objects)) = chain.begin_compaction(local.budget.fold_bytes()) {
                        folder.submit(FoldJob {
                            compaction,
                            objects,
                            spilled: all_spilled.clone(),
                            marks: marks.clone(),
                            epoch,
                        });
                    }
                    let ack = Ack {
                        worker: worker as u32,
                        objects,
                        replaced,
                        pinned: chain.pinned(),
                        spilled,
                        marks,
                        published,
                        left_out: local.left_out.take_until(epoch),
                        recorded,
                    };
                    output.activate().session_with_builder(&capability).give((0, ack));
                }
                Ok(())
            };
            if let Err(error) = collect() {
                local.control.fail(error.within("checkpoint"));
                pending.clear();
                return;
            }
            if pending.front().is_some_and(|checkpoint| checkpoint.written.is_some()) {
                // it waits for parts of staged output, whose threads belong to the sinks
                poller.wait();
            } else if !pending.is_empty() || folder.in_flight() > 0 {
                poller.sleep();
            } else {
                poller.found();
            }
        }
    });
    Ok(acks)
}

/// Writes a worker's object for a checkpoint, and the SSTables that are new since the last one.
fn write(
    store: &Store,
    path_of: &dyn Fn(Epoch, &str) -> String,
    generation: u64,
    epoch: Epoch,
    worker: usize,
    groups: (usize, usize),
    Gathered { sections, spilled, recorded }: Gathered,
) -> Result<Written> {
    let recorded = recorded.map(|recorded| recorded.store(store, generation, epoch, worker)).transpose()?;
    if sections.is_empty() && spilled.is_empty() {
        return Ok(Written { recorded, ..Written::default() });
    }
    fail::point("checkpoint.write")?;
    let mut number = 0;
    let mut next_sstable = || {
        number += 1;
        ObjectRef {
            path: path_of(epoch, &format!("sst-w{worker}-{number}")),
            epoch,
            generation,
            ..ObjectRef::default()
        }
    };
    let spilled = spilled.into_values().map(|state| state.store(store, &mut next_sstable)).collect::<Result<_>>()?;
    let path = path_of(epoch, &format!("w{worker}"));
    let write = || object::write(store, &path, &sections, epoch, generation, groups, false);
    let object = (!sections.is_empty()).then(write).transpose()?;
    fail::point("checkpoint.written")?;
    Ok(Written { object, spilled, recorded })
}

/// The background job that writes records of a sink's shard early, as parts of the next checkpoint. `step` is the name of the
/// sink's step, `id` its index in the plan.
pub fn part_writer(
    id: StepId,
    sink: &SinkStep,
    step: String,
    shard: u32,
    worker: usize,
    workers: usize,
    checkpoints: &Checkpoints,
) -> Parts {
    let (store, generation) = (checkpoints.store.clone(), checkpoints.beginning.generation);
    let groups = groups_of(worker, workers);
    let path_of = checkpoints.beginning.object_paths();
    let mut number = 0_u64;
    IoThread::on_thread(
        checkpoints.threads.assign("parts", sink),
        &checkpoints.offload,
        move |(epoch, records): (Epoch, Vec<Batch>)| {
            let section = Section::Output { step: step.clone(), shard, records };
            let path = path_of(epoch, &format!("part-s{id}-w{worker}-{number}"));
            number += 1;
            fail::point("part.write")?;
            // the part gets its epoch when the checkpoint comes
            let part = object::write(&store, &path, &[section], 0, generation, (groups.start, groups.end), false)?;
            fail::point("part.written")?;
            Ok(part)
        },
    )
}
