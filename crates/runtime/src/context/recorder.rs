//! Collects, on one worker, what a follower cannot get from the bindings: digests of results, and rows that cannot be read again.

use highwater_checkpoint::feed::{BatchOrigin, ComparedStates, Digests, FollowerId, StoredInput};
use highwater_checkpoint::object::{self, Section};
use highwater_checkpoint::store::Store;
use highwater_core::batch::changes::weights;
use highwater_core::batch::keys::{KEY_GROUPS, hash_rows};
use highwater_core::batch::{Batch, WEIGHT, bytes_of};
use highwater_core::error::Result;
use highwater_core::time::Epoch;
use highwater_plan::operator::Output;
use highwater_plan::{Emit, Plan, Position};
use highwater_start::beginning::Beginning;
use highwater_start::obstacles::last_states;
use serde::{Deserialize, Serialize};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64;

/// The size of the input in memory from which a checkpoint is taken early, and that at which the follower is dismissed.
const INPUT_BYTES_DUE: usize = 16 << 20;
const INPUT_BYTES_MAX: usize = 128 << 20;

#[derive(Default)]
pub struct Recorder {
    recording: RefCell<Option<Recording>>,
    /// The latest epoch in which this worker has had rows.
    latest: Cell<Epoch>,
}

struct Recording {
    follower: u64,
    /// Nothing is missing of the epochs after this one.
    after: Epoch,
    compared: ComparedStates,
    digests: BTreeMap<Epoch, Digests>,
    inputs: Vec<(BatchOrigin, Batch)>,
    input_bytes: usize,
}

/// A worker's recording of the epochs since the last checkpoint. It also promises that the later ones are recorded whole.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Recorded<Input = Option<StoredInput>> {
    pub follower: u64,
    pub digests: Digests,
    pub input: Input,
}

/// A recording whose input is still in memory.
pub type Unstored = Recorded<Vec<(BatchOrigin, Batch)>>;

impl Recorder {
    /// Replaces any earlier recording.
    pub(crate) fn begin(&self, follower: u64, compared: ComparedStates) {
        let (digests, inputs, input_bytes) = Default::default();
        let after = self.latest.get();
        self.recording.replace(Some(Recording { follower, after, compared, digests, inputs, input_bytes }));
    }

    pub(crate) fn end(&self) {
        self.recording.take();
    }

    /// Notes that `epoch` has rows. True if they are to be recorded.
    pub(crate) fn note(&self, epoch: Epoch) -> bool {
        self.latest.update(|latest| latest.max(epoch));
        self.recording.borrow().is_some()
    }

    /// Adds the `results` of the step whose state is called `state`.
    pub(crate) fn add_results(&self, state: &str, epoch: Epoch, results: &Output) {
        if results.batches().is_empty() || !self.note(epoch) {
            return;
        }
        if let Some(recording) = self.recording.borrow_mut().as_mut()
            && let Some(&with_floats) = recording.compared.get(state)
        {
            let sum = recording.digests.entry(epoch).or_default().entry(state.to_owned()).or_default();
            *sum = results.batches().iter().map(|rows| digest(rows, with_floats)).fold(*sum, u64::wrapping_add);
        }
    }

    /// Adds a batch as its split has given it.
    pub(crate) fn add_input(&self, origin: BatchOrigin, rows: Batch) {
        let overflows = |recording: &mut Recording| {
            recording.input_bytes += bytes_of([&rows]);
            recording.inputs.push((origin, rows));
            recording.input_bytes > INPUT_BYTES_MAX
        };
        if self.recording.borrow_mut().take_if(overflows).is_some() {
            tracing::warn!("the follower is dismissed, because the input between two checkpoints is too large to keep");
        }
    }

    pub(crate) fn wants_checkpoint(&self) -> bool {
        self.recording.borrow().as_ref().is_some_and(|recording| recording.input_bytes > INPUT_BYTES_DUE)
    }

    /// Removes the recording up to `checkpoint`. `None` if a later epoch had begun before the recording.
    pub(crate) fn take_until(&self, checkpoint: Epoch) -> Option<Unstored> {
        let mut recording = self.recording.borrow_mut();
        let recording = recording.as_mut()?;
        let mut digests = Digests::new();
        recording.digests.extract_if(..=checkpoint, |_, _| true).for_each(|(_, more)| add_digests(&mut digests, more));
        let input = Vec::from_iter(recording.inputs.extract_if(.., |(origin, _)| origin.epoch <= checkpoint));
        recording.input_bytes = bytes_of(recording.inputs.iter().map(|(_, rows)| rows));
        (recording.after <= checkpoint).then_some(Recorded { follower: recording.follower, digests, input })
    }
}

impl Unstored {
    /// Stores the input that `worker` has read for checkpoint `epoch` of `generation`.
    pub(crate) fn store(self, store: &Store, generation: u64, epoch: Epoch, worker: usize) -> Result<Recorded> {
        let mut recorded = Recorded { follower: self.follower, digests: self.digests, input: None };
        if self.input.is_empty() {
            return Ok(recorded);
        }
        let with_section = |(origin, rows): (BatchOrigin, Batch)| {
            (Section::Output { step: origin.table.clone(), shard: origin.split, records: vec![rows] }, origin)
        };
        let (sections, origins): (Vec<_>, Vec<_>) = self.input.into_iter().map(with_section).unzip();
        let follower = FollowerId { generation: generation + 1, number: recorded.follower };
        let path = follower.path(0, &format!("input-e{epoch}-w{worker}"), "hw");
        let object = object::write(store, &path, &sections, epoch, generation, (0, KEY_GROUPS), false)?;
        recorded.input = Some(StoredInput { object, origins });
        Ok(recorded)
    }
}

pub(crate) fn add_digests(sums: &mut Digests, more: Digests) {
    for (state, digest) in more {
        let sum = sums.entry(state).or_default();
        *sum = sum.wrapping_add(digest);
    }
}

/// The states of which a primary records digests.
pub(crate) fn compared_states(plan: &Plan, beginning: &Beginning) -> ComparedStates {
    let mut compared = ComparedStates::new();
    for (id, sink) in plan.sinks() {
        let retracts_by_value = plan.steps[id].emit == Emit::Updating && !sink.replaces_by_key();
        for state in last_states(plan, id) {
            *compared.entry(beginning.state_name(&plan.steps[state].name).to_owned()).or_default() |= retracts_by_value;
        }
    }
    compared
}

/// The weighted sum of the hashes of `rows`. It depends neither on the order of rows or columns, nor on changes that cancel each other.
fn digest(rows: &Batch, with_floats: bool) -> u64 {
    let fields = rows.schema_ref().fields();
    let mut hashes = vec![1_u64; rows.num_rows()];
    for (column, field) in fields.iter().enumerate() {
        // Positions contain the epoch, which a follower numbers differently.
        let is_hidden = field.name() == WEIGHT || Position::is_type(field.data_type());
        if is_hidden || (field.data_type().is_floating() && !with_floats) {
            continue;
        }
        // Both sides leave out a column whose type cannot be hashed.
        for (hash, value) in hashes.iter_mut().zip(hash_rows(rows, &[column]).unwrap_or_default()) {
            *hash = hash.wrapping_add(xxh3_64(&value.to_le_bytes()));
        }
    }
    // Rehash each row, or values that are swapped between rows would give the same sum.
    hashes.iter_mut().for_each(|hash| *hash = xxh3_64(&hash.to_le_bytes()));
    if fields.last().is_some_and(|field| field.name() == WEIGHT) {
        hashes.iter_mut().zip(weights(rows)).for_each(|(hash, weight)| *hash = hash.wrapping_mul(*weight as u64));
    }
    hashes.into_iter().fold(0, u64::wrapping_add)
}
