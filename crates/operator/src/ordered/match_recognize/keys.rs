//! The state of each key of a pattern: its attempts, the rows that they need, and its timer.

use super::partition::{Partition, Place};
use crate::rows::key_table::KeyTable;
use crate::rows::new_indices;
use crate::rows::recent_rows::RecentRows;
use arrow::datatypes::SchemaRef;
use highwater_core::batch::Batch;
use highwater_core::error::Result;
use highwater_core::time::Micros;
use highwater_plan::Matching;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// Number of keys without attempts that is always allowed.
const IDLE_KEYS_MIN: usize = if cfg!(test) { 1 } else { 1024 };

/// Keys without attempts are small and often return. They are removed when there are this many keys for each one in use.
const KEYS_PER_USED_MAX: usize = if cfg!(test) { 1 } else { 16 };

/// The states of all keys.
pub struct Keys {
    pub table: KeyTable<KeyState>,
    pub rows: RecentRows<StoredRow>,
    within: Option<Micros>,
    /// At most one timer for each key. It may fire early, because it is not moved when an attempt ends.
    timers: BinaryHeap<Reverse<(Micros, u32)>>,
    /// The keys whose earliest attempt has changed since the last delta; None if the pipeline takes no deltas.
    unsaved: Option<Vec<usize>>,
    /// The number of keys with attempts, now and at the last sweep.
    open: usize,
    open_at_sweep: usize,
    /// The number of keys at which the next sweep is due.
    keys_max: usize,
}

/// The state of one key.
#[derive(Default)]
pub struct KeyState {
    /// The place of the earliest attempt.
    pub begin: Option<Place>,
    /// The attempts. After a restore they are missing until the rows have been mapped again.
    partition: Option<Box<Partition>>,
    has_timer: bool,
    /// True if the deltas so far have an attempt of this key.
    is_stored: bool,
    /// True if the key is in [`Keys::unsaved`].
    is_unsaved: bool,
}

/// The time and the key of a row that was mapped.
pub struct StoredRow {
    pub time: Micros,
    pub key: u32,
}

impl KeyState {
    /// Sets the place of the earliest attempt, as a delta has it.
    pub fn restore(&mut self, begin: Option<Place>) {
        self.begin = begin;
        self.is_stored = begin.is_some();
    }

    /// True if a mapped row at `time` is needed. Rows with the time of the earliest attempt are, because its place counts them.
    pub fn needs(&self, time: Micros) -> bool {
        self.begin.is_some_and(|begin| begin.time <= time)
    }
}

impl StoredRow {
    fn is_needed(&self, table: &KeyTable<KeyState>) -> bool {
        table.values[self.key as usize].needs(self.time)
    }
}

impl Keys {
    pub fn new(spec: &Matching, input: SchemaRef) -> Result<Self> {
        Ok(Keys {
            table: KeyTable::new(&input, &spec.keys)?,
            rows: RecentRows::new(input),
            within: spec.within,
            timers: BinaryHeap::new(),
            unsaved: None,
            open: 0,
            open_at_sweep: 0,
            keys_max: IDLE_KEYS_MIN,
        })
    }

    /// Takes the partition of `key`, which must be [put back](Keys::put_back).
    pub fn take(&mut self, key: u32) -> Box<Partition> {
        let state = &mut self.table.values[key as usize];
        self.open -= usize::from(state.partition.is_some());
        state.partition.take().unwrap_or_else(|| Box::new(Partition::restored(state.begin)))
    }

    /// Records the earliest attempt of `partition`, which is dropped if it has none. But while more rows with the time of its last row
    /// would be on time, it is kept: a restore has to know how many of that time are mapped.
    pub fn put_back(&mut self, key: u32, partition: Box<Partition>, on_time_from: Micros) {
        let next_peer = partition.next_peer().filter(|place| place.time >= on_time_from);
        let timeout = if partition.begin().is_some() { self.within } else { Some(1) };
        let state = &mut self.table.values[key as usize];
        let before = std::mem::replace(&mut state.begin, partition.begin().or(next_peer));
        if let Some(unsaved) = self.unsaved.as_mut().filter(|_| state.begin != before && !state.is_unsaved) {
            state.is_unsaved = true;
            unsaved.push(key as usize);
        }
        let Some(begin) = state.begin else { return };
        state.partition = Some(partition);
        self.open += 1;
        if let Some(timeout) = timeout.filter(|_| !state.has_timer) {
            state.has_timer = true;
            self.timers.push(Reverse((begin.time.saturating_add(timeout), key)));
        }
    }

    /// The next key with attempts whose timer is before `mark`. Putting its partition back sets a new timer.
    pub fn next_expiring(&mut self, mark: Micros) -> Option<u32> {
        while let Some(&Reverse((time, key))) = self.timers.peek()
            && time < mark
        {
            self.timers.pop();
            let state = &mut self.table.values[key as usize];
            state.has_timer = false;
            if state.partition.is_some() {
                return Some(key);
            }
        }
        None
    }

    /// Removes the rows and keys that no attempt needs, once enough of them have come or most attempts have ended.
    pub fn sweep(&mut self) -> Result<()> {
        let keys = self.table.values.len();
        if !self.rows.is_removal_due(keys) && 4 * self.open >= self.open_at_sweep && keys < self.keys_max {
            return Ok(());
        }
        let numbers = self.rows.retain(|row| row.is_needed(&self.table))?;
        let partitions = self.table.values.iter_mut().filter_map(|state| state.partition.as_mut());
        partitions.for_each(|partition| partition.renumber(&numbers));
        let is_used: Vec<bool> =
            self.table.values.iter().map(|state| state.begin.is_some() || state.is_stored).collect();
        if KEYS_PER_USED_MAX * is_used.iter().filter(|is_used| **is_used).count() < keys {
            self.retain_keys(&is_used)?;
        }
        self.open_at_sweep = self.open;
        self.keys_max = 2 * self.table.values.len() + IDLE_KEYS_MIN;
        Ok(())
    }

    fn retain_keys(&mut self, is_kept: &[bool]) -> Result<()> {
        let numbers = new_indices(is_kept);
        self.rows.entries.iter_mut().for_each(|row| row.key = numbers[row.key as usize]);
        let timers = std::mem::take(&mut self.timers).into_iter().filter(|Reverse((_, key))| is_kept[*key as usize]);
        self.timers = timers.map(|Reverse((time, key))| Reverse((time, numbers[key as usize]))).collect();
        if let Some(unsaved) = &mut self.unsaved {
            unsaved.retain(|key| is_kept[*key]);
            unsaved.iter_mut().for_each(|key| *key = numbers[*key] as usize);
        }
        self.table.retain(is_kept)
    }

    /// Starts recording changes for deltas.
    pub fn track(&mut self) {
        self.unsaved.get_or_insert_default();
    }

    /// The keys whose earliest attempts have changed since the last call, and the needed rows that were in no delta before.
    pub fn delta(&mut self) -> Result<(Vec<usize>, Vec<Batch>)> {
        let mut changed = self.unsaved.as_mut().map(std::mem::take).unwrap_or_default();
        changed.retain(|key| {
            let state = &mut self.table.values[*key];
            state.is_unsaved = false;
            let was_stored = std::mem::replace(&mut state.is_stored, state.begin.is_some());
            was_stored || state.is_stored
        });
        Ok((changed, self.rows.delta(|row| row.is_needed(&self.table))?))
    }

    /// Returns the keys that have partial matches, and the buffered rows that these matches can still read.
    pub fn snapshot(&self) -> Result<(Vec<usize>, Vec<Batch>)> {
        let open = (0..self.table.values.len()).filter(|key| self.table.values[*key].begin.is_some());
        Ok((open.collect(), self.rows.snapshot(|row| row.is_needed(&self.table))?))
    }

    /// Approximate memory in use, in bytes.
    pub fn bytes(&self) -> usize {
        self.table.bytes() + self.rows.bytes() + size_of_val(self.timers.as_slice()) + self.open * Partition::BYTES
    }
}
