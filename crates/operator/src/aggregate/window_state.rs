//! State of one window's aggregation in two layers: the lower one has what earlier deltas have saved, the upper one what is new since.
//!
//! Both are accumulators over the same keys, whose table all deltas leave as it is. A key that is new or changed since the last delta has a
//! place in the upper layer; places are assigned in the order in which keys change. So a delta takes the upper layer's states without
//! looking at the rest, and merging them into the lower layer needs no hashing. Until its first delta a window has no lower layer: every
//! key is new, and its place is its number. If most keys change between deltas, their places are their numbers, too, and a bit for each key
//! says whether it has changed: then a delta looks at all keys, and a row costs nothing more. A window for which no deltas are taken is a
//! single [`GroupedAccumulators`].

use super::grouped_accumulators::{Drained, GroupedAccumulators};
use arrow::array::{Array, ArrayRef, UInt32Array};
use arrow::compute::{concat, interleave, take};
use arrow::datatypes::Schema;
use highwater_core::batch::wire::compact;
use highwater_core::batch::{Batch, column_bytes, from_arrow};
use highwater_core::error::Result;
use highwater_plan::Aggregation;
use highwater_plan::expr::{Accumulators, Groups};
use std::sync::Arc;

/// Marks a key that has not changed, in place of its place in the upper layer.
const UNCHANGED: u32 = u32::MAX;

/// The aggregation state of one window.
pub struct WindowState {
    spec: Arc<Aggregation>,
    /// Restored partial results that are not merged yet, oldest first.
    restored: Vec<Drained>,
    layers: Layers,
}

enum Layers {
    Plain(Box<GroupedAccumulators>),
    Tracked(Box<Tracked>),
}

/// The two layers of a window for which deltas are taken.
struct Tracked {
    groups: Groups,
    keys: Keys,
    /// True while the lower layer is empty: a group's place is its number, and `places` and `changed` are empty.
    fresh: bool,
    lower: Accumulators,
    upper: Accumulators,
    /// True if most keys changed before the last delta: a group's place is its number, and `touched` has a bit for each, set if it has
    /// changed.
    dense: bool,
    /// True if these accumulators allow `dense`.
    may_be_dense: bool,
    touched: Vec<u64>,
    /// By group: its place in the upper layer, or [`UNCHANGED`]. Empty if `dense`.
    places: Vec<u32>,
    /// By place: the group.
    changed: Vec<usize>,
    numbers: Vec<usize>,
}

/// Keys in the order of their groups. They come in chunks. Chunks of similar length are concatenated, so that no key is copied more often
/// than the logarithm of their number.
#[derive(Default)]
struct Keys {
    /// Chunks of keys, each with the number of its first group.
    chunks: Vec<(usize, Vec<ArrayRef>)>,
    /// The number of groups in `chunks`.
    rows: usize,
    /// Keys that came since the chunks were last concatenated.
    new: Vec<Vec<ArrayRef>>,
    new_rows: usize,
}

impl WindowState {
    /// Makes an empty state. If it is `tracked`, [`WindowState::take_delta`] returns what is new.
    pub fn new(spec: &Arc<Aggregation>, tracked: bool) -> Result<Self> {
        let layers = match tracked {
            true => Layers::Tracked(Box::new(Tracked::new(spec)?)),
            false => Layers::Plain(Box::new(GroupedAccumulators::new(spec)?)),
        };
        Ok(WindowState { spec: Arc::clone(spec), restored: Vec::new(), layers })
    }

    /// Makes the state that `block` has, without tracking.
    pub fn of(spec: &Arc<Aggregation>, block: GroupedAccumulators) -> Self {
        WindowState { spec: Arc::clone(spec), restored: Vec::new(), layers: Layers::Plain(Box::new(block)) }
    }

    /// Starts tracking: from now on [`WindowState::take_delta`] returns what is new. Present state does not count as new.
    pub fn track(&mut self) -> Result<()> {
        if let Layers::Plain(block) = &mut self.layers {
            if !block.is_empty() {
                self.restored.insert(0, block.drain_states()?);
            }
            self.layers = Layers::Tracked(Box::new(Tracked::new(&self.spec)?));
        }
        Ok(())
    }

    /// Adds input rows.
    pub fn update(&mut self, rows: &Batch) -> Result<()> {
        self.merge_restored()?;
        match &mut self.layers {
            Layers::Plain(block) => block.update(rows),
            Layers::Tracked(tracked) => {
                let keys = self.spec.evaluate_keys(rows)?;
                tracked.place(&keys, rows.num_rows())?;
                let places = tracked.places();
                tracked.upper.update(rows, &tracked.numbers, places)
            }
        }
    }

    /// Adds partial results: key columns and state columns.
    pub fn merge(&mut self, keys: &[ArrayRef], states: &[ArrayRef], rows: usize) -> Result<()> {
        self.merge_restored()?;
        match &mut self.layers {
            Layers::Plain(block) => block.merge(keys, states, rows),
            Layers::Tracked(tracked) => {
                tracked.place(keys, rows)?;
                let places = tracked.places();
                tracked.upper.merge(states, &tracked.numbers, places)
            }
        }
    }

    /// Queues restored partial results, the key and state columns of `rows`. They are not new. [`Self::merge_restored`] merges them.
    pub fn queue_restored(&mut self, rows: &Batch) {
        let (keys, values) = rows.columns().split_at(self.spec.keys.len());
        self.restored.push(Drained { rows: rows.num_rows(), keys: keys.to_vec(), values: values.to_vec() });
    }

    /// Merges the partial results queued by `queue_restored`.
    pub fn merge_restored(&mut self) -> Result<()> {
        for Drained { rows, keys, values } in self.restored.drain(..).filter(|put| put.rows > 0) {
            match &mut self.layers {
                Layers::Plain(block) => block.merge(&keys, &values, rows)?,
                Layers::Tracked(tracked) => tracked.merge_lower(&keys, &values, rows)?,
            }
        }
        Ok(())
    }

    /// Takes the partial results that are new since the last call, for a delta. None if there are none.
    pub fn take_delta(&mut self) -> Result<Option<Drained>> {
        match &mut self.layers {
            Layers::Plain(_) => Ok(None),
            Layers::Tracked(tracked) => tracked.take_delta(&self.spec.input),
        }
    }

    /// The results of all keys, in the order in which the keys came.
    pub fn into_results(mut self) -> Result<Drained> {
        self.merge_restored()?;
        match self.layers {
            Layers::Plain(mut block) => block.drain_results(),
            Layers::Tracked(mut tracked) => {
                let rows = tracked.groups.len();
                let values = match tracked.fresh {
                    true => tracked.upper.results()?,
                    false => {
                        tracked.merge_upper()?;
                        tracked.lower.results()?
                    }
                };
                Ok(Drained { rows, keys: tracked.groups.drain()?, values })
            }
        }
    }

    /// Takes the partial results of all keys; the state is empty afterwards. None if it was already.
    pub fn drain(&mut self) -> Result<Option<Drained>> {
        self.merge_restored()?;
        let drained = match &mut self.layers {
            Layers::Plain(block) => block.drain_states()?,
            Layers::Tracked(tracked) => {
                let rows = tracked.groups.len();
                let values = match tracked.fresh {
                    true => tracked.upper.states()?,
                    false => {
                        tracked.merge_upper()?;
                        tracked.lower.states()?
                    }
                };
                tracked.changed.clear();
                (tracked.keys, tracked.places, tracked.fresh) = (Keys::default(), Vec::new(), true);
                (tracked.touched, tracked.dense) = (Vec::new(), false);
                Drained { rows, keys: tracked.groups.drain()?, values }
            }
        };
        Ok(Some(drained).filter(|drained| drained.rows > 0))
    }

    /// Memory in use, in bytes.
    pub fn bytes(&self) -> usize {
        let restored = self.restored.iter().flat_map(|partials| partials.keys.iter().chain(&partials.values));
        let layers = match &self.layers {
            Layers::Plain(block) => block.bytes(),
            Layers::Tracked(tracked) => {
                let keys = tracked.keys.chunks.iter().map(|(_, keys)| keys).chain(&tracked.keys.new).flatten();
                keys.map(column_bytes).sum::<usize>()
                    + tracked.groups.bytes()
                    + tracked.lower.bytes()
                    + tracked.upper.bytes()
            }
        };
        layers + restored.map(column_bytes).sum::<usize>()
    }
}

impl Tracked {
    fn new(spec: &Arc<Aggregation>) -> Result<Self> {
        Ok(Tracked {
            groups: Groups::new(spec.key_schema())?,
            keys: Keys::default(),
            fresh: true,
            dense: false,
            may_be_dense: spec.calls.iter().all(|call| call.allows_empty_groups()),
            touched: Vec::new(),
            lower: Accumulators::new(&spec.calls)?,
            upper: Accumulators::new(&spec.calls)?,
            places: Vec::new(),
            changed: Vec::new(),
            numbers: Vec::new(),
        })
    }

    /// The number of places in the upper layer.
    fn places(&self) -> usize {
        if self.fresh || self.dense { self.groups.len() } else { self.changed.len() }
    }

    /// Writes the group of each row of `keys` into `numbers`.
    fn intern(&mut self, keys: &[ArrayRef], rows: usize) -> Result<()> {
        let known = self.groups.len();
        self.groups.intern(keys, rows, &mut self.numbers)?;
        if self.groups.len() == known {
            return Ok(());
        }
        // groups are numbered in the order in which they come
        let mut next = known;
        let mut first_rows = Vec::with_capacity(self.groups.len() - known);
        for (row, number) in self.numbers.iter().enumerate() {
            if *number == next {
                first_rows.push(row as u32);
                next += 1;
            }
        }
        self.keys.add(keys, first_rows)?;
        match (self.fresh, self.dense) {
            (true, _) => {}
            (false, true) => self.touched.resize(self.groups.len().div_ceil(64), 0),
            (false, false) => self.places.resize(self.groups.len(), UNCHANGED),
        }
        Ok(())
    }

    /// Writes the place in the upper layer of each row of `keys` into `numbers`.
    fn place(&mut self, keys: &[ArrayRef], rows: usize) -> Result<()> {
        self.intern(keys, rows)?;
        if self.fresh {
            return Ok(());
        }
        if self.dense {
            self.numbers.iter().for_each(|number| self.touched[number / 64] |= 1 << (number % 64));
            return Ok(());
        }
        for number in &mut self.numbers {
            let place = &mut self.places[*number];
            if *place == UNCHANGED {
                *place = self.changed.len() as u32;
                self.changed.push(*number);
            }
            *number = *place as usize;
        }
        Ok(())
    }

    /// Begins the lower layer, if there is none. The upper layer's content stays there.
    fn begin_lower(&mut self) {
        if std::mem::take(&mut self.fresh) {
            self.changed = (0..self.groups.len()).collect();
            self.places = (0..self.groups.len() as u32).collect();
        }
    }

    /// Merges partial results into the lower layer.
    fn merge_lower(&mut self, keys: &[ArrayRef], states: &[ArrayRef], rows: usize) -> Result<()> {
        self.begin_lower();
        self.intern(keys, rows)?;
        self.lower.merge(states, &self.numbers, self.groups.len())
    }

    /// Merges the upper layer into the lower one. Returns the states that the upper one had, in the order of `changed`.
    fn merge_upper(&mut self) -> Result<Vec<ArrayRef>> {
        self.begin_lower();
        if self.dense {
            let bits = |(word, bits): (usize, &u64)| {
                let bits = *bits;
                (0..64).filter(move |bit| bits >> bit & 1 == 1).map(move |bit| 64 * word + bit)
            };
            self.changed.extend(self.touched.iter().enumerate().flat_map(bits));
            self.touched.fill(0);
        }
        if self.changed.is_empty() {
            return Ok(Vec::new());
        }
        let mut states = self.upper.states()?;
        if self.dense {
            let changed: UInt32Array = self.changed.iter().map(|group| *group as u32).collect();
            let of_changed = |states: &ArrayRef| take(states, &changed, None).map_err(from_arrow);
            states = states.iter().map(of_changed).collect::<Result<_>>()?;
        }
        self.lower.merge(&states, &self.changed, self.groups.len())?;
        Ok(states)
    }

    /// Takes the states that are new, as [`WindowState::take_delta`]. `input` is the schema of input rows.
    fn take_delta(&mut self, input: &Schema) -> Result<Option<Drained>> {
        let in_order = self.fresh;
        let values = self.merge_upper()?;
        if self.changed.is_empty() {
            return Ok(None);
        }
        self.keys.merge_chunks()?;
        let keys = match in_order {
            true => self.keys.all()?,
            false => self.keys.of(&self.changed)?,
        };
        let rows = self.changed.len();
        let dense = self.may_be_dense && rows >= self.groups.len().div_ceil(2);
        if dense {
            self.changed.clear();
            self.places = Vec::new();
            self.touched.resize(self.groups.len().div_ceil(64), 0);
        } else if self.dense {
            self.changed.clear();
            self.touched = Vec::new();
            self.places.resize(self.groups.len(), UNCHANGED);
        } else {
            self.changed.drain(..).for_each(|group| self.places[group] = UNCHANGED);
        }
        self.dense = dense;
        if dense {
            // without this an accumulator assumes, until it meets a NULL, that every group has had a value
            self.upper.add_empty_group(input)?;
        }
        Ok(Some(Drained { rows, keys, values }))
    }
}

impl Keys {
    /// Adds the keys in the rows `first_rows` of `keys`.
    fn add(&mut self, keys: &[ArrayRef], first_rows: Vec<u32>) -> Result<()> {
        self.new_rows += first_rows.len();
        let first_rows = UInt32Array::from(first_rows);
        let keys = keys.iter().map(|key| take(key, &first_rows, None).map_err(from_arrow)).collect::<Result<_>>()?;
        self.new.push(keys);
        Ok(())
    }

    /// Moves new keys into the chunks, and concatenates chunks of similar length.
    fn merge_chunks(&mut self) -> Result<()> {
        if self.new.is_empty() {
            return Ok(());
        }
        let new = std::mem::take(&mut self.new);
        let (mut start, mut length) = (self.rows, std::mem::take(&mut self.new_rows));
        // copies the keys, so that the batches they came in can be freed
        let mut chunk: Vec<ArrayRef> = concat_columns(&new)?.iter().map(compact).collect();
        self.rows += length;
        while let Some((before, keys)) = self.chunks.pop_if(|(before, _)| start - *before <= length) {
            chunk = concat_columns(&[keys, chunk])?;
            (start, length) = (before, length + start - before);
        }
        self.chunks.push((start, chunk));
        Ok(())
    }

    /// All keys. Call [`Keys::merge_chunks`] first.
    fn all(&self) -> Result<Vec<ArrayRef>> {
        match self.chunks.as_slice() {
            [(_, only)] => Ok(only.clone()),
            several => concat_columns(&several.iter().map(|(_, keys)| keys.clone()).collect::<Vec<_>>()),
        }
    }

    /// The keys of `groups`. Call [`Keys::merge_chunks`] first.
    fn of(&self, groups: &[usize]) -> Result<Vec<ArrayRef>> {
        if let [(_, only)] = self.chunks.as_slice() {
            let groups: UInt32Array = groups.iter().map(|group| *group as u32).collect();
            return only.iter().map(|key| take(key, &groups, None).map_err(from_arrow)).collect();
        }
        let place = |group: &usize| {
            let chunk = self.chunks.partition_point(|(start, _)| start <= group) - 1;
            (chunk, *group - self.chunks[chunk].0)
        };
        let places: Vec<(usize, usize)> = groups.iter().map(place).collect();
        let column = |column: usize| {
            let chunks: Vec<&dyn Array> = self.chunks.iter().map(|(_, keys)| keys[column].as_ref()).collect();
            interleave(&chunks, &places).map_err(from_arrow)
        };
        (0..self.chunks.first().map_or(0, |(_, keys)| keys.len())).map(column).collect()
    }
}

/// Concatenates pieces column by column.
fn concat_columns(chunks: &[Vec<ArrayRef>]) -> Result<Vec<ArrayRef>> {
    let column = |column: usize| {
        concat(&chunks.iter().map(|chunk| chunk[column].as_ref()).collect::<Vec<_>>()).map_err(from_arrow)
    };
    (0..chunks.first().map_or(0, Vec::len)).map(column).collect()
}
