//! The checkpointed state of a step on one worker: deltas of its operator, or staged records if it is an exactly-once sink.
//!
//! At a checkpoint's epoch each operator emits its delta. The module `checkpoint` defines how deltas are stored.
//!
//! Staged records need not stay in memory until the next checkpoint. If there are many, they are written early, as a part of
//! it, although its epoch is not known yet. The checkpoint then names its parts. Parts that no checkpoint names are swept.
//! The newest parts also stay in memory while there is room, so that the publisher need not read them back.

use super::operator_state::OperatorState;
use crate::metrics::StepCounters;
use crate::metrics::account::Arrivals;
use crate::process::budget::Reservation;
use crate::process::io_thread::IoThread;
use highwater_checkpoint::manifest::{SinkState, WaitingRows};
use highwater_checkpoint::markers::MarkerCheck;
use highwater_checkpoint::object::{ObjectRef, Section, SectionInfo, SectionKind};
use highwater_checkpoint::spilled::SpilledState;
use highwater_checkpoint::sstable::SsTable;
use highwater_core::batch::{Batch, bytes_of};
use highwater_core::error::Result;
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::StepId;
use highwater_plan::operator::MultiInputOperator;
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

/// Limit for committed records that wait to be published, in bytes. Above it a sink accepts no further epoch.
const WAITING_BYTES_MAX: usize = 256 << 20;

/// Limit for the number of parts that are being written. Above it a sink accepts no further epoch.
const PARTS_MAX: usize = 2;

/// Written parts stay in memory while all unpublished records there are no larger than so many parts.
const CACHED_PARTS_MAX: usize = 4;

/// A small budget makes parts no smaller than this, because each is a request to the store.
pub const PART_BYTES_MIN: usize = 1 << 20;

/// Writes parts of a checkpoint outside the worker. A job has the records, and the last epoch that they are of.
pub type Parts = IoThread<(Epoch, Vec<Batch>), Result<ObjectRef>>;

/// The state that a step hands in for a checkpoint.
#[derive(Clone)]
pub struct StepDelta {
    /// The step.
    pub step: StepId,
    /// The step's watermark.
    pub mark: Watermark,
    /// The step's delta, or its staged records.
    pub sections: Vec<Section>,
    /// The step's runs, if its state has been on disk since the last checkpoint.
    pub spilled: Option<SpilledState<Arc<SsTable>>>,
}

/// Takes the state of a step for checkpoints.
pub struct StepCheckpointer {
    /// The step.
    pub step: StepId,
    /// The name of the step's state in checkpoints.
    pub name: String,
    /// For a sink: the outbox for its staged records.
    pub outbox: Option<SharedOutbox>,
}

impl StepCheckpointer {
    /// Takes the operator's delta for checkpoint `epoch`.
    pub fn step_delta(&self, epoch: Epoch, mark: Watermark, state: &mut OperatorState) -> Result<StepDelta> {
        let (delta, spilled) = state.checkpoint(&self.name, epoch, mark)?;
        let sections = match &self.outbox {
            None => {
                delta.into_iter().filter(|table| table.rows.num_rows() > 0).map(|table| self.state(table)).collect()
            }
            Some(outbox) => {
                let records: Vec<Batch> = delta.into_iter().map(|table| table.rows).collect();
                let mut outbox = outbox.borrow_mut();
                let shard = outbox.shard;
                let records = outbox.stage(epoch, records);
                match records.is_empty() {
                    true => Vec::new(),
                    false => vec![Section::Output { step: self.name.clone(), shard, records }],
                }
            }
        };
        Ok(StepDelta { step: self.step, mark, sections, spilled })
    }

    fn state(&self, table: highwater_core::state::Table) -> Section {
        Section::State { step: self.name.clone(), table }
    }

    /// Writes the operator's staged records as a part of the next checkpoint if they are too many to wait for it. `epoch` is
    /// the open one.
    pub fn write_part_early(&self, epoch: Epoch, operator: &mut dyn MultiInputOperator) -> Result<()> {
        let Some(outbox) = &self.outbox else { return Ok(()) };
        let mut outbox = outbox.borrow_mut();
        if operator.waiting_bytes() >= outbox.part_bytes() {
            let records: Vec<Batch> = operator.delta()?.into_iter().map(|table| table.rows).collect();
            outbox.write_part(epoch, records);
            outbox.evict_parts();
        }
        outbox.open_bytes = operator.waiting_bytes();
        Ok(())
    }

    /// True while too many bytes wait to be published, or too many parts to be written. The sink then accepts no further epoch. A run that
    /// `is_stopping` reads nothing more, and must not need the target for its last checkpoint.
    pub fn is_backpressured(&self, is_stopping: bool) -> Result<bool> {
        let Some(outbox) = &self.outbox else { return Ok(false) };
        let mut outbox = outbox.borrow_mut();
        outbox.collect()?;
        Ok((outbox.is_full() && !is_stopping) || outbox.parts.in_flight() > PARTS_MAX)
    }
}

/// The staged records of one shard until they are published. On one worker the sink, the writer of checkpoints and the
/// publisher share it.
pub type SharedOutbox = Rc<RefCell<Outbox>>;

/// See [`SharedOutbox`].
pub struct Outbox {
    /// The shard.
    pub shard: u32,
    /// See [`WaitingRows::other_workers`].
    pub other_workers: u32,
    waiting: VecDeque<Staged>,
    /// Memory of records whose checkpoint is committed, in bytes.
    committed_bytes: usize,
    /// Size of the committed records that were evicted from memory, in bytes. They are read back from the store.
    evicted_bytes: usize,
    /// Memory of the records that the sink still holds for the next checkpoint, in bytes.
    open_bytes: usize,
    memory: Reservation,
    /// For each shard that this worker publishes, the last checkpoint whose records are all published.
    pub published: BTreeMap<u32, Option<Epoch>>,
    /// For each of these publishers, a function that reports the comparisons of markers that are still due.
    pub unchecked: Vec<Box<dyn Fn() -> Vec<MarkerCheck>>>,
    /// The number of publishers that a follower has not made yet.
    pub unopened_publishers: usize,
    counters: Arc<StepCounters>,
    /// True while too many records of the sink's group wait in the store.
    pub is_backlog_full: bool,
    parts: Parts,
    /// Limit for staged records in memory, in bytes. Above it they are written as a part.
    part_bytes: usize,
    /// Number of parts since the last checkpoint that were handed to the writer.
    given: usize,
    /// The records of the last of those parts, each with their memory in bytes.
    cached: VecDeque<(Vec<Batch>, usize)>,
    /// Written parts that are not assigned to a checkpoint yet.
    written: VecDeque<ObjectRef>,
}

/// The records of one checkpoint, in order: first the parts that were written early, then the rest.
#[derive(Clone, Default)]
pub struct Staged {
    /// The checkpoint.
    pub epoch: Epoch,
    /// The parts that were written early.
    pub parts: Vec<ObjectRef>,
    /// The records in memory: those of the cached parts, and the rest. `None` if all are to be read from the store.
    pub records: Option<Vec<Batch>>,
    /// The number of the last parts that are in `records`.
    cached_parts: usize,
    /// True if some records are in no part.
    has_rest: bool,
    /// The object with the rest, once it is written.
    pub object: Option<ObjectRef>,
    /// Number of parts that are not written yet.
    due: usize,
    committed: bool,
    bytes: usize,
    /// The memory that its records took, if they were evicted.
    evicted_bytes: usize,
    /// The rows from which the records were made.
    arrivals: Option<Arrivals>,
}

impl Outbox {
    /// The outbox of `shard`, whose sink has these `counters`.
    pub fn new(shard: u32, counters: Arc<StepCounters>, parts: Parts, part_bytes: usize, memory: Reservation) -> Self {
        Outbox {
            shard,
            other_workers: 0,
            waiting: VecDeque::new(),
            committed_bytes: 0,
            evicted_bytes: 0,
            open_bytes: 0,
            memory,
            published: BTreeMap::new(),
            unchecked: Vec::new(),
            unopened_publishers: 0,
            counters,
            is_backlog_full: false,
            parts,
            part_bytes,
            given: 0,
            cached: VecDeque::new(),
            written: VecDeque::new(),
        }
    }

    /// The size from which staged records are written as a part. Half of the shard's memory is for the open part and those being written.
    fn part_bytes(&self) -> usize {
        let affordable = self.memory.fair_share() as usize / 2 / (PARTS_MAX + 2);
        self.part_bytes.min(affordable.max(PART_BYTES_MIN))
    }

    fn waiting_bytes_max(&self) -> usize {
        WAITING_BYTES_MAX.min(self.memory.fair_share() as usize / 2)
    }

    fn is_full(&self) -> bool {
        self.is_backlog_full
            || self.committed_bytes > self.waiting_bytes_max()
            || self.committed_bytes + self.evicted_bytes > WAITING_BYTES_MAX
    }

    /// The memory of the cached parts, and of the checkpoints that are not published yet.
    fn held_bytes(&self) -> usize {
        let uncommitted = self.waiting.iter().rev().take_while(|staged| !staged.committed).map(Staged::bytes);
        uncommitted.chain(self.cached.iter().map(|(_, bytes)| *bytes)).sum::<usize>() + self.committed_bytes
    }

    fn write_part(&mut self, epoch: Epoch, records: Vec<Batch>) {
        self.cached.push_back((records.clone(), memory_of(&records)));
        self.parts.submit((epoch, records));
        self.given += 1;
    }

    /// Drops the oldest cached parts that exceed the limit. That is low enough for the cache to cause no backpressure by itself.
    fn evict_parts(&mut self) {
        let limit = self.part_bytes().saturating_mul(CACHED_PARTS_MAX).min(self.waiting_bytes_max() / 2);
        while !self.cached.is_empty() && self.held_bytes() > limit {
            self.cached.pop_front();
        }
    }

    /// Ends checkpoint `epoch` with the `rest` of its records. Returns those that belong into the worker's object.
    fn stage(&mut self, epoch: Epoch, mut rest: Vec<Batch>) -> Vec<Batch> {
        self.open_bytes = 0;
        // in one object with state, published records would be kept and read until the next fold
        if bytes_of(&rest) >= PART_BYTES_MIN {
            self.write_part(epoch, std::mem::take(&mut rest));
        }
        let due = std::mem::take(&mut self.given);
        if rest.is_empty() && due == 0 {
            return rest;
        }
        let cached_parts = self.cached.len();
        let records: Vec<Batch> = self.cached.drain(..).flat_map(|(part, _)| part).chain(rest.clone()).collect();
        self.waiting.push_back(Staged {
            epoch,
            bytes: memory_of(&records),
            records: Some(records),
            cached_parts,
            has_rest: !rest.is_empty(),
            due,
            arrivals: self.counters.account().seal(epoch),
            ..Staged::default()
        });
        self.assign_parts();
        rest
    }

    /// Collects the parts that have been written, and updates the budget.
    pub fn collect(&mut self) -> Result<()> {
        while let Some(part) = self.parts.poll()? {
            self.written.push_back(part?);
        }
        self.assign_parts();
        self.evict_parts();
        let in_parts = self.parts.in_flight() * self.part_bytes();
        self.memory.resize(self.open_bytes + in_parts + self.held_bytes());
        Ok(())
    }

    /// Assigns written parts to the checkpoints that wait for them.
    fn assign_parts(&mut self) {
        for staged in &mut self.waiting {
            while staged.due > 0 {
                let Some(part) = self.written.pop_front() else { return };
                staged.parts.push(ObjectRef { epoch: staged.epoch, ..part });
                staged.due -= 1;
            }
        }
    }

    /// The parts of checkpoint `epoch`; `None` while some are still being written.
    pub fn parts_of(&self, epoch: Epoch) -> Option<Vec<ObjectRef>> {
        match self.waiting.iter().find(|staged| staged.epoch == epoch) {
            Some(staged) if staged.due > 0 => None,
            Some(staged) => Some(staged.parts.clone()),
            None => Some(Vec::new()),
        }
    }

    /// The rows that the sink called `step` has staged for checkpoint `epoch`, if there are any.
    pub fn rows_of(&self, step: &str, epoch: Epoch) -> Option<WaitingRows> {
        let Arrivals { rows, since } = self.waiting.iter().rfind(|staged| staged.epoch == epoch)?.arrivals?;
        let Outbox { shard, other_workers, .. } = *self;
        Some(WaitingRows { step: step.to_owned(), shard, epoch, rows, since, other_workers })
    }

    /// Records that the records of a checkpoint that were in memory are now stored in `object`.
    pub fn stored(&mut self, object: &ObjectRef) {
        for staged in self.waiting.iter_mut().filter(|staged| staged.epoch == object.epoch && staged.has_rest) {
            staged.object.get_or_insert_with(|| without_sections(object));
        }
    }

    /// Records that all checkpoints up to `epoch` are committed. A long backlog is evicted from memory, so that a small memory limit does
    /// not stop checkpoints.
    pub fn committed(&mut self, epoch: Epoch) {
        let cached_max = self.waiting_bytes_max() / 2;
        for staged in self.waiting.iter_mut().filter(|staged| staged.epoch <= epoch && !staged.committed) {
            staged.committed = true;
            if self.committed_bytes > 0 && self.committed_bytes + staged.bytes > cached_max && staged.is_stored() {
                *staged = Staged { bytes: 0, evicted_bytes: staged.bytes, ..staged.kept() };
            }
            self.committed_bytes += staged.bytes;
            self.evicted_bytes += staged.evicted_bytes;
        }
    }

    /// Drops the records up to the committed checkpoint `epoch`, because their publisher reads them from the store.
    pub fn forget_until(&mut self, epoch: Epoch) {
        self.waiting.retain(|staged| staged.epoch > epoch);
    }

    /// The first committed checkpoint with records.
    pub fn first_committed(&self) -> Option<Epoch> {
        self.waiting.front().filter(|staged| staged.committed).map(|staged| staged.epoch)
    }

    /// The next committed checkpoint to publish, unless it is after `epoch`.
    pub fn next_until(&mut self, epoch: Epoch) -> Option<Staged> {
        let staged = self.waiting.pop_front_if(|staged| staged.committed && staged.epoch <= epoch)?;
        self.evicted_bytes -= staged.evicted_bytes;
        Some(staged)
    }

    /// Records that this many bytes of records, which [`Outbox::next_until`] returned, are no longer in memory.
    pub fn release(&mut self, bytes: usize) {
        self.committed_bytes = self.committed_bytes.saturating_sub(bytes);
    }
}

impl Staged {
    /// The records that `outputs` have for `shard` of sink step `step`, in order, unless `sinks` list them as published. An object stays for
    /// as long as any sink needs it.
    pub fn of_shard(outputs: &[ObjectRef], sinks: &[SinkState], step: &str, shard: usize) -> VecDeque<Staged> {
        let published = sinks.iter().find(|sink| sink.step == step).and_then(|sink| *sink.shards.get(shard)?);
        let stored =
            outputs.iter().filter(|object| Some(object.epoch) > published && holds_output(object, step, shard));
        let stored = Vec::from_iter(stored.map(without_sections));
        let of_epoch = |objects: &[ObjectRef]| Staged {
            epoch: objects[0].epoch,
            parts: objects.to_vec(),
            committed: true,
            ..Staged::default()
        };
        stored.chunk_by(|one, other| one.epoch == other.epoch).map(of_epoch).collect()
    }

    /// A copy without the records in memory: they are read from the store when they are needed.
    pub fn kept(&self) -> Staged {
        Staged {
            epoch: self.epoch,
            parts: self.parts.clone(),
            records: None,
            cached_parts: 0,
            object: self.object.clone(),
            ..*self
        }
    }

    /// The objects to read from the store for this checkpoint.
    pub fn objects(&self) -> impl Iterator<Item = &ObjectRef> {
        let uncached = &self.parts[..self.parts.len() - self.cached_parts];
        uncached.iter().chain(self.object.iter().filter(|_| self.records.is_none()))
    }

    /// True if the store has all its records.
    pub fn is_stored(&self) -> bool {
        self.due == 0 && (self.object.is_some() || !self.has_rest)
    }

    /// Size of its records in memory.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

/// A reference that suffices to read `object`. With the list of its sections, memory would be quadratic in the number of sinks.
fn without_sections(object: &ObjectRef) -> ObjectRef {
    ObjectRef { path: object.path.clone(), blake3: object.blake3.clone(), sections: Vec::new(), ..*object }
}

fn memory_of(records: &[Batch]) -> usize {
    records.iter().map(Batch::get_array_memory_size).sum()
}

/// True if `object` has records of `shard` of sink step `step`.
fn holds_output(object: &ObjectRef, step: &str, shard: usize) -> bool {
    let shard = shard.to_string();
    let of_shard =
        |section: &SectionInfo| section.kind == SectionKind::Output && section.step == step && section.table == shard;
    object.sections.iter().any(of_shard)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::budget::Budget;
    use crate::process::io_thread::Offload;
    use arrow::array::{ArrayRef, Int64Array};
    use highwater_plan::Settings;

    #[test]
    fn a_backlog_beyond_the_memory_budget_is_left_to_the_store() {
        let offload = Offload::Inline(Arc::new(|| 0));
        let settings = Settings { memory_limit: Some(256 << 20), ..Settings::default() };
        let budget = Budget::of(&settings, 1, &offload).unwrap();
        let parts = IoThread::start("parts", &offload, |_| Ok(ObjectRef::default())).unwrap();
        let mut outbox = Outbox::new(0, Arc::new(StepCounters::new()), parts, usize::MAX, budget.staged.reserve());
        let records = Batch::try_from_iter([("n", Arc::new(Int64Array::from(vec![0; 1 << 16])) as ArrayRef)]).unwrap();

        let mut checkpoints = 0;
        while !outbox.is_full() {
            outbox.stage(checkpoints, vec![records.clone()]);
            outbox.stored(&ObjectRef { epoch: checkpoints, ..ObjectRef::default() });
            outbox.committed(checkpoints);
            checkpoints += 1;
        }
        assert_eq!(checkpoints as usize, WAITING_BYTES_MAX / memory_of(&[records]) + 1);
        assert!(outbox.held_bytes() < 32 << 20);

        // Each checkpoint has exactly one copy to read: its batches in memory, or its object in the store.
        let copies = |staged: Staged| staged.objects().count() + usize::from(staged.records.is_some());
        let taken = Vec::from_iter(std::iter::from_fn(|| outbox.next_until(Epoch::MAX)).map(copies));
        assert_eq!((taken, outbox.evicted_bytes), (vec![1; checkpoints as usize], 0));
    }
}
