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
use crate::epochs::output_port::OutputPort;
use crate::epochs::reports::Reports;
use crate::epochs::watermarks::Watermarks;
use crate::exchange::Packet;
use crate::process::io_thread::IoThread;
use crate::state::indexes::has_index;
use crate::state::restore::FoldJob;
use crate::state::step_checkpoint::{Parts, SharedOutbox, StepDelta};
use crate::steps::epoch_buffer::{EpochBuffer, EpochInput};
use crate::steps::least;
use crate::steps::poller::{NextTurn, Poller};
use crate::steps::setup::with_state;
use highwater_checkpoint::manifest::WaitingRows;
use highwater_checkpoint::markers::MarkerCheck;
use highwater_checkpoint::object::{self, ObjectRef, Section};
use highwater_checkpoint::spilled::SpilledState;
use highwater_checkpoint::sstable::SsTable;
use highwater_connector::Delivery;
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
use std::task::Waker;
use timely::dataflow::channels::pact::Pipeline;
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
    /// The comparisons of markers that its publishers still have to make.
    pub unchecked: Vec<MarkerCheck>,
    /// The rows that its sinks have staged for this checkpoint.
    pub staged: Vec<WaitingRows>,
    /// The numbers of rows that the targets of its at-least-once sinks have acknowledged since the last checkpoint, unless they are 0.
    pub written: Vec<(StepId, u64)>,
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

/// Runs this worker's [`Writer`] on timely. Its acknowledgements are addressed to worker 0.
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
    let (mut output, acks) = OutputPort::new(&mut builder);
    let mut poller = Poller::new(scope, builder.operator_info().address);
    let writer = Writer::new(outboxes, inputs.log_parts, local, checkpoints, poller.waker());
    let (builder, mut writer) = with_state(builder, writer)?;

    builder.build(move |_| {
        move |frontiers| {
            reports.for_each(|message, reports| writer.on_reports(output.hold(&message), reports));
            step_deltas.for_each(|message, deltas| writer.on_deltas(output.hold(&message), deltas));
            done.for_each(|_, _| {});
            let mut acknowledge = |epoch, ack| output.send(&output.at(epoch), [vec![(0, ack)]]);
            poller.schedule(writer.on_frontier(least(frontiers), &mut acknowledge));
            output.release_before(writer.unfinished());
        }
    });
    Ok(acks)
}

/// Stores one worker's part of each checkpoint. A delta passes from `stash` through `gathered` and `pending` into `chain`.
struct Writer {
    local: Local,
    checkpoints: Arc<Checkpoints>,
    /// The input of incomplete epochs.
    stash: EpochBuffer<StepDelta>,
    /// Follows all sources, to tell which epochs end with a checkpoint.
    watermarks: Watermarks,
    /// The deltas for the next checkpoint. A step whose sources have ended hands in its last one at an earlier epoch.
    gathered: Gathered,
    /// The watermark of each step at its last delta.
    marks: BTreeMap<StepId, Watermark>,
    /// The checkpoints that are not acknowledged yet, in order.
    pending: VecDeque<Pending>,
    io_thread: IoThread<(Epoch, Gathered), Result<Written>>,
    outboxes: Vec<(StepId, SharedOutbox)>,
    /// For each at-least-once sink, the rows that acknowledgements have counted.
    reported_rows: Vec<(StepId, u64)>,
    /// See [`Inputs::log_parts`]. The `early_log_parts` have been received before their checkpoint.
    log_parts: Receiver<ObjectRef>,
    early_log_parts: Vec<ObjectRef>,
    /// The objects and the runs that have this worker's state, as of the last acknowledged checkpoint.
    chain: Chain,
    spilled: Vec<SpilledState>,
    folder: IoThread<FoldJob, Result<Vec<ObjectRef>>>,
}

/// A checkpoint that is being written.
struct Pending {
    epoch: Epoch,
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

impl Writer {
    /// The writer of this worker, whose sinks have the `outboxes`. Its threads call `waker` when they have finished a job.
    fn new(
        outboxes: Vec<(StepId, SharedOutbox)>,
        log_parts: Receiver<ObjectRef>,
        local: &Local,
        checkpoints: &Arc<Checkpoints>,
        waker: Waker,
    ) -> Result<Self> {
        let (worker, workers) = (local.worker, local.context.workers);
        let groups = (local.groups().start, local.groups().end);
        let shared = Arc::clone(checkpoints);
        let io_thread = IoThread::start("checkpoint", &checkpoints.offload, move |(epoch, gathered)| {
            write(&shared, epoch, worker, groups, gathered)
        })?;
        let (shared, plan, budget) = (Arc::clone(checkpoints), Arc::clone(&local.plan), Arc::clone(&local.budget));
        let folder = IoThread::start("fold", &checkpoints.offload, move |job: FoldJob| {
            job.run(&plan, &shared, worker, workers, budget.fold_bytes())
        })?;
        io_thread.wake_with(waker.clone());
        folder.wake_with(waker);

        let mut maintenance = checkpoints.maintenance;
        if !checkpoints.store.is_local() {
            maintenance.deltas_min = maintenance.deltas_min.min(BUCKET_DELTAS_MAX);
        }
        let sources: Vec<u32> = local.plan.sources().map(|(id, _)| id as u32).collect();
        let unstaged = local.plan.sinks().filter(|(_, sink)| sink.delivery != Delivery::ExactlyOnce);
        Ok(Writer {
            local: local.clone(),
            checkpoints: Arc::clone(checkpoints),
            stash: EpochBuffer::new(),
            watermarks: Watermarks::new(&sources, workers, 0),
            gathered: Gathered::default(),
            marks: BTreeMap::new(),
            pending: VecDeque::new(),
            io_thread,
            outboxes,
            reported_rows: unstaged.map(|(id, _)| (id, 0)).collect(),
            log_parts,
            early_log_parts: Vec::new(),
            chain: Chain::new(&checkpoints.beginning.state(), groups, maintenance),
            spilled: checkpoints.beginning.spilled().to_vec(),
            folder,
        })
    }

    fn on_reports(&mut self, epoch: Epoch, reports: &mut Reports) {
        self.stash.add_reports(epoch, reports);
    }

    fn on_deltas(&mut self, epoch: Epoch, deltas: &mut Vec<StepDelta>) {
        self.stash.of(epoch).items.append(deltas);
    }

    /// Begins to write the checkpoints before `frontier`, and acknowledges those that are durable, in order. The frontier covers the
    /// at-least-once sinks, too: they must have flushed an epoch, because a restore does not repeat its rows.
    fn on_frontier(&mut self, frontier: Option<Epoch>, acknowledge: &mut dyn FnMut(Epoch, Ack)) -> Option<NextTurn> {
        if self.local.control.failed() {
            self.stash.clear();
            self.pending.clear();
            return None;
        }
        while let Some((epoch, input)) = self.stash.pop_complete(frontier) {
            self.gather(epoch, input);
        }

        let writes = self.io_thread.in_flight();
        if let Err(error) = self.collect_results() {
            self.local.control.fail(error.within("checkpoint"));
            self.pending.clear();
            return None;
        }
        while let Some((epoch, ack)) = self.next_ack() {
            acknowledge(epoch, ack);
        }

        if self.pending.front().is_some_and(|checkpoint| checkpoint.written.is_some()) {
            // It waits for parts of staged records. Their threads belong to the sinks, and do not call the waker.
            return Some(if self.io_thread.in_flight() < writes { NextTurn::Soon } else { NextTurn::Later });
        }
        (!self.pending.is_empty() || self.folder.in_flight() > 0).then_some(NextTurn::WhenWoken)
    }

    /// The earliest epoch that the writer may acknowledge without further input.
    fn unfinished(&self) -> Option<Epoch> {
        self.pending.front().map(|checkpoint| checkpoint.epoch).or(self.stash.first_epoch())
    }

    /// Adds the deltas of the complete `epoch` to the next checkpoint, and begins to write that if the epoch ends with it.
    fn gather(&mut self, epoch: Epoch, EpochInput { reports, items: deltas }: EpochInput<StepDelta>) {
        self.watermarks.complete(reports);
        if self.watermarks.has_ended() {
            self.local.ended.set(self.watermarks.reports().all(|report| report.ended));
        }

        for delta in deltas {
            if !has_index(&self.local.plan.steps[delta.step]) {
                self.marks.insert(delta.step, delta.mark);
            }
            self.gathered.sections.extend(delta.sections);
            self.gathered.spilled.extend(delta.spilled.map(|runs| (delta.step, runs)));
        }

        if self.watermarks.checkpoint() {
            self.gathered.recorded = self.local.recorder.take_until(epoch);
            // A worker that never has anything to store needs no thread for it.
            let Gathered { sections, spilled, recorded } = &self.gathered;
            let written = (sections.is_empty() && spilled.is_empty() && recorded.is_none()).then(Written::default);
            if written.is_none() {
                self.io_thread.submit((epoch, std::mem::take(&mut self.gathered)));
            }
            self.pending.push_back(Pending { epoch, marks: Vec::from_iter(self.marks.clone()), written });
        }
    }

    /// Takes the results of the jobs that have finished: a fold, this worker's objects, and parts of staged records.
    fn collect_results(&mut self) -> Result<()> {
        if let Some(folded) = self.folder.poll()? {
            self.chain.end_compaction(folded?);
        }
        while let Some(written) = self.io_thread.poll()? {
            let checkpoint = self.pending.iter_mut().find(|checkpoint| checkpoint.written.is_none());
            let checkpoint = checkpoint.expect("each job was given with a pending checkpoint");
            if let Some(object) = &checkpoint.written.insert(written?).object {
                self.outboxes.iter().for_each(|(_, outbox)| outbox.borrow_mut().stored(object));
            }
        }
        self.outboxes.iter().try_for_each(|(_, outbox)| outbox.borrow_mut().collect())
    }

    /// Ends the earliest pending checkpoint, if its object and all parts of its staged records are written.
    fn next_ack(&mut self) -> Option<(Epoch, Ack)> {
        let epoch = self.pending.front().filter(|checkpoint| checkpoint.written.is_some())?.epoch;
        // The first checkpoint after a takeover must have the progress that the publishers inherit.
        let lacks_publishers = self.outboxes.iter().any(|(_, outbox)| outbox.borrow().unopened_publishers > 0);
        if lacks_publishers && !self.local.mode.is_before_takeover(epoch) {
            return None;
        }
        let parts = self.outboxes.iter().map(|(_, outbox)| outbox.borrow().parts_of(epoch));
        let parts: Vec<Vec<ObjectRef>> = parts.collect::<Option<_>>()?;
        let Pending { marks, written, .. } = self.pending.pop_front()?;
        let Written { object, spilled, recorded } = written?;

        // The parts of key logs are older than the checkpoint's own object, so they precede it in the chain.
        self.early_log_parts.extend(self.log_parts.try_iter());
        let due = self.early_log_parts.extract_if(.., |part| part.epoch <= epoch);
        let (added, replaced) = self.chain.add(due.map(|part| ObjectRef { epoch, ..part }).chain(object));
        spilled.iter().for_each(|state| state.clone().replace_in(&mut self.spilled));
        self.compact(epoch, &marks);

        let mut published = Vec::new();
        let mut unchecked = Vec::new();
        let mut staged = Vec::new();
        for (id, outbox) in &self.outboxes {
            let outbox = outbox.borrow();
            published.extend(outbox.published.iter().map(|(shard, epoch)| (*id, *shard, *epoch)));
            unchecked.extend(outbox.unchecked.iter().flat_map(|report| report()));
            staged.extend(outbox.rows_of(&self.local.plan.steps[*id].name, epoch));
        }
        let ack = Ack {
            worker: self.local.worker as u32,
            objects: parts.into_iter().flatten().chain(added).collect(),
            replaced,
            pinned: self.chain.pinned(),
            spilled,
            marks,
            published,
            unchecked,
            staged,
            written: self.take_written_rows(),
            left_out: self.local.left_out.take_until(epoch),
            recorded,
        };
        Some((epoch, ack))
    }

    /// See [`Ack::written`].
    fn take_written_rows(&mut self) -> Vec<(StepId, u64)> {
        let mut written = Vec::new();
        for (id, reported) in &mut self.reported_rows {
            let delivered = self.local.counters(*id).account().facts().delivered_rows;
            written.extend((delivered > *reported).then(|| (*id, delivered - *reported)));
            *reported = delivered;
        }
        written
    }

    /// Drops the objects that have expired at the `marks` of checkpoint `epoch`, and begins a fold or a merge if one is due.
    fn compact(&mut self, epoch: Epoch, marks: &[(StepId, Watermark)]) {
        let state_name = |id: StepId| self.checkpoints.beginning.state_name(&self.local.plan.steps[id].name);
        self.chain.forget_expired(|name| marks.iter().find(|(id, _)| state_name(*id) == name).map(|(_, mark)| *mark));
        if let Some((compaction, objects)) = self.chain.begin_compaction(self.local.budget.fold_bytes()) {
            let spilled = self.spilled.clone();
            self.folder.submit(FoldJob { compaction, objects, spilled, marks: marks.to_vec(), epoch });
        }
    }
}

/// Writes a worker's object for a checkpoint, and the SSTables that are new since the last one.
fn write(
    Checkpoints { store, beginning, .. }: &Checkpoints,
    epoch: Epoch,
    worker: usize,
    groups: (usize, usize),
    Gathered { sections, spilled, recorded }: Gathered,
) -> Result<Written> {
    let (generation, path_of) = (beginning.generation, beginning.object_paths());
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::step_checkpoint::{PART_BYTES_MIN, StepCheckpointer};
    use crate::steps::Site;
    use crate::steps::tests::{echo, outbox, reports, rows, site};
    use highwater_plan::operator::Output;
    use std::sync::mpsc::{Sender, channel};

    /// The writer of the worker of `site`, and the sender for parts of key logs.
    fn writer_at(site: &Site, outbox: Option<SharedOutbox>) -> (Writer, Sender<ObjectRef>) {
        let (sender, log_parts) = channel();
        let outboxes = Vec::from_iter(outbox.map(|outbox| (site.id, outbox)));
        let checkpoints = site.local.mode.checkpoints_to().unwrap();
        (Writer::new(outboxes, log_parts, &site.local, checkpoints, Waker::noop().clone()).unwrap(), sender)
    }

    /// The delta for `epoch` of a state called `name` that has `count` new rows.
    fn deltas(site: &Site, epoch: Epoch, name: &str, count: usize, outbox: Option<SharedOutbox>) -> Vec<StepDelta> {
        let (mut state, _) = echo(site);
        state.operator().on_batch(0, rows(site, count), &mut Output::default()).unwrap();
        let checkpointer = StepCheckpointer { step: site.id, name: name.into(), outbox };
        vec![checkpointer.step_delta(epoch, Watermark::NONE, &mut state).unwrap()]
    }

    /// Gives `writer` turns at `frontier` for as long as it asks for them. Returns its acknowledgements.
    fn settle(writer: &mut Writer, frontier: Epoch) -> Vec<(Epoch, Ack)> {
        let mut acks = Vec::new();
        let is_settled = |_| writer.on_frontier(Some(frontier), &mut |epoch, ack| acks.push((epoch, ack))).is_none();
        assert!((0..100).any(is_settled));
        acks
    }

    fn paths(acks: &[(Epoch, Ack)]) -> Vec<(Epoch, &str)> {
        acks.iter().flat_map(|(epoch, ack)| ack.objects.iter().map(|object| (*epoch, object.path.as_str()))).collect()
    }

    #[test]
    fn a_checkpoint_is_acknowledged_once_its_epoch_is_complete_and_its_object_is_stored() {
        let site = site(0);
        let (mut writer, _) = writer_at(&site, None);
        let is_stored = || site.local.mode.checkpoints_to().unwrap().store.get("g0/e3/w0.hw").unwrap().is_some();
        writer.on_reports(3, &mut reports(0, true));
        writer.on_deltas(3, &mut deltas(&site, 3, "one", 1, None));
        // Another step may still send a delta, or a sink has not flushed.
        assert!(settle(&mut writer, 3).is_empty());

        writer.on_deltas(3, &mut deltas(&site, 3, "other", 1, None));
        assert_eq!(writer.on_frontier(Some(4), &mut |_, _| panic!("too early")), Some(NextTurn::WhenWoken));
        assert!(!is_stored());
        assert_eq!(writer.unfinished(), Some(3));

        let acks = settle(&mut writer, 4);
        assert!(is_stored());
        assert_eq!(paths(&acks), [(3, "g0/e3/w0.hw")]);
        assert_eq!(acks[0].1.objects[0].sections.len(), 2);
        assert_eq!(writer.unfinished(), None);
    }

    #[test]
    fn a_delta_between_checkpoints_holds_no_epoch_and_is_stored_with_the_next_one() {
        let site = site(0);
        let (mut writer, _) = writer_at(&site, None);
        writer.on_reports(0, &mut reports(0, false));
        writer.on_deltas(0, &mut deltas(&site, 0, "ended", 1, None));
        assert!(settle(&mut writer, 1).is_empty());
        assert_eq!(writer.unfinished(), None);

        writer.on_reports(1, &mut reports(0, true));
        let acks = settle(&mut writer, 2);
        assert_eq!(paths(&acks), [(1, "g0/e1/w0.hw")]);
        assert_eq!(acks[0].1.objects[0].sections[0].step, "ended");
    }

    #[test]
    fn a_checkpoint_waits_for_the_parts_of_its_staged_records_and_so_does_the_next_one() {
        let site = site(0);
        let outbox = outbox(&site, 10);
        let (mut writer, _) = writer_at(&site, Some(outbox.clone()));
        writer.on_deltas(0, &mut deltas(&site, 0, "sink", PART_BYTES_MIN / 8, Some(outbox)));
        writer.on_reports(0, &mut reports(0, true));
        writer.on_reports(1, &mut reports(0, true));
        let turns = [(); 7].map(|()| writer.on_frontier(Some(2), &mut |_, _| panic!("too early")));
        assert_eq!(turns[6], Some(NextTurn::Later));

        let acks = settle(&mut writer, 2);
        assert_eq!(Vec::from_iter(acks.iter().map(|(epoch, _)| *epoch)), [0, 1]);
        assert_eq!(paths(&acks), [(0, "part")]);
    }

    #[test]
    fn a_part_of_a_key_log_belongs_to_the_first_checkpoint_at_or_after_its_epoch() {
        let (mut writer, log_parts) = writer_at(&site(0), None);
        for epoch in 0..4 {
            log_parts.send(ObjectRef { path: format!("of {epoch}"), epoch, ..ObjectRef::default() }).unwrap();
            writer.on_reports(epoch, &mut reports(0, epoch % 2 == 1));
        }
        let acks = settle(&mut writer, 4);
        assert_eq!(paths(&acks), [(1, "of 0"), (1, "of 1"), (3, "of 2"), (3, "of 3")]);
        assert!(acks.iter().all(|(epoch, ack)| ack.objects.iter().all(|object| object.epoch == *epoch)));
    }
}
