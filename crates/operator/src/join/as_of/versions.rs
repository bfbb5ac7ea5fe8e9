//! The versions of each key of a temporal join.
//!
//! The versions of a key are in the order of their times, which are distinct. The times of their deletions do not decrease along them.

use crate::rows::free_list::FreeList;
use crate::rows::segments::Segments;
use arrow::array::{ArrayRef, UInt32Array};
use arrow::compute::take;
use arrow::datatypes::Schema;
use arrow::row::{RowConverter, SortField};
use hashbrown::HashMap;
use highwater_core::batch::from_arrow;
use highwater_core::error::Result;
use highwater_core::time::Micros;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::ops::Range;
use std::sync::Arc;

/// The time of deletion of a version whose key has not been deleted since.
pub const NEVER: Micros = Micros::MAX;

/// A key's columns in Arrow's row encoding; empty if the join has no key columns.
pub(super) type Key = Arc<[u8]>;

/// A version that is valid from `time` on. `number` is the place of its row in [`Versions::rows`].
#[derive(Clone, Copy)]
pub(super) struct Version {
    time: Micros,
    pub deleted_at: Micros,
    pub number: u32,
}

/// The state of the versioned table: the row versions of each join key, sorted by event time.
pub(super) struct Versions {
    /// No list is empty.
    pub keys: HashMap<Key, Vec<Version>, foldhash::fast::FixedState>,
    pub rows: Segments,
    /// Encodes whole rows, to compare them.
    values: RowConverter,
    row_numbers: FreeList,
    /// Each key with several versions, by the time at which its second one replaces the first. Some entries are outdated.
    replaced: BinaryHeap<Reverse<(Micros, Key)>>,
    /// Each deleted key, by the time of its deletion. Some entries are outdated.
    deletions: BinaryHeap<Reverse<(Micros, Key)>>,
    /// Time to live of a version in microseconds.
    pub ttl: Option<Micros>,
    /// Under a time to live: each key, after a time that is not after the start of its last version.
    by_age: BTreeSet<(Micros, Key)>,
}

/// The index of the version that begins at `time`, or else the index at which it belongs. Most new versions belong at the end.
fn search(versions: &[Version], time: Micros) -> std::result::Result<usize, usize> {
    if versions.last().is_none_or(|last| last.time < time) {
        return Err(versions.len());
    }
    versions.binary_search_by_key(&time, |version| version.time)
}

impl Versions {
    pub fn new(schema: &Schema) -> Result<Self> {
        let fields = schema.fields().iter().map(|field| SortField::new(field.data_type().clone()));
        Ok(Versions {
            keys: HashMap::default(),
            rows: Segments::default(),
            values: RowConverter::new(fields.collect()).map_err(from_arrow)?,
            row_numbers: FreeList::default(),
            replaced: BinaryHeap::new(),
            deletions: BinaryHeap::new(),
            ttl: None,
            by_age: BTreeSet::new(),
        })
    }

    pub fn of(&self, key: &[u8]) -> Option<&[Version]> {
        self.keys.get(key).map(Vec::as_slice)
    }

    /// The versions of `key` that begin at `time` or later.
    pub fn since(&self, key: &[u8], time: Micros) -> &[Version] {
        let versions = self.of(key).unwrap_or_default();
        &versions[versions.partition_point(|version| version.time < time)..]
    }

    /// The event time from which the latest version of `key` is valid. None if the key is absent or deleted.
    pub fn start_of_current(&self, key: &[u8]) -> Option<Micros> {
        self.of(key)?.last().filter(|last| last.deleted_at == NEVER).map(|last| last.time)
    }

    /// The number of the version of `key` that is valid at `time`, or just before it if `before`.
    pub fn at(&self, key: &[u8], time: Micros, before: bool) -> Option<u32> {
        let versions = self.of(key)?;
        let count = versions.partition_point(|version| if before { version.time < time } else { version.time <= time });
        let version = versions[count.checked_sub(1)?];
        (time < version.deleted_at && !self.has_expired(version.time, time)).then_some(version.number)
    }

    /// True if a version that begins at `start` has expired at `time`.
    fn has_expired(&self, start: Micros, time: Micros) -> bool {
        self.ttl.is_some_and(|ttl| start.saturating_add(ttl) <= time)
    }

    /// Removes the keys whose last version has expired at `mark`.
    pub fn expire(&mut self, mark: Micros) -> Result<()> {
        while self.by_age.first().is_some_and(|(start, _)| self.has_expired(*start, mark)) {
            let (_, key) = self.by_age.pop_first().expect("there is a first one");
            match self.of(&key).and_then(<[Version]>::last).map(|last| last.time) {
                Some(start) if !self.has_expired(start, mark) => drop(self.by_age.insert((start, key))),
                _ => self.remove(&key)?,
            }
        }
        Ok(())
    }

    /// Picks the row that becomes the version of `key` at `time` from the epoch's rows `same`, which all have that key and time. None if
    /// the present version stays, or if no row is added. `weight` gives the weight of a row.
    pub fn newest_of(
        &self,
        key: &[u8],
        time: Micros,
        same: &[u32],
        weight: impl Fn(u32) -> i64,
        columns: &[ArrayRef],
    ) -> Result<Option<u32>> {
        let versions = self.of(key).unwrap_or_default();
        let existing = search(versions, time).ok().map(|at| versions[at].number);
        if let ([row], None) = (same, existing) {
            return Ok((weight(*row) > 0).then_some(*row));
        }
        let picks = UInt32Array::from_iter_values(same.iter().copied());
        let columns = columns.iter().map(|column| take(column, &picks, None).map_err(from_arrow));
        let encoded = self.values.convert_columns(&columns.collect::<Result<Vec<_>>>()?).map_err(from_arrow)?;
        let before = match existing {
            Some(number) => {
                Some(self.values.convert_columns(&self.rows.get([number as usize].into_iter())?).map_err(from_arrow)?)
            }
            None => None,
        };
        // consolidates the changes: each encoded row maps to its net weight and the index of its first insertion
        let mut rows: BTreeMap<&[u8], (i64, Option<u32>)> = BTreeMap::new();
        if let Some(before) = &before {
            rows.insert(before.row(0).data(), (1, None));
        }
        for (n, &row) in same.iter().enumerate() {
            let entry = rows.entry(encoded.row(n).data()).or_default();
            entry.0 += weight(row);
            entry.1 = entry.1.or((weight(row) > 0).then_some(row));
        }
        let is_existing = |bytes: &[u8]| before.as_ref().is_some_and(|before| before.row(0).data() == bytes);
        let current = rows.iter().rev().find(|(_, (weight, _))| *weight > 0);
        let added = || rows.iter().rev().find(|(_, (_, added))| added.is_some());
        Ok(current.or_else(added).filter(|(bytes, _)| !is_existing(bytes)).and_then(|(_, (_, added))| *added))
    }

    /// The number of the version of `key` that begins at `time`. Inserts one if there is none.
    pub fn number(&mut self, key: &Key, time: Micros) -> u32 {
        let versions = self.keys.entry(Arc::clone(key)).or_default();
        let at = match search(versions, time) {
            Ok(at) => return versions[at].number,
            Err(at) => at,
        };
        let number = self.row_numbers.allocate();
        if self.ttl.is_some() && versions.is_empty() {
            self.by_age.insert((time, Arc::clone(key)));
        }
        versions.insert(at, Version { time, deleted_at: NEVER, number });
        if let Some(second) = versions.get(1).filter(|_| at <= 1) {
            self.replaced.push(Reverse((second.time, Arc::clone(key))));
        }
        number
    }

    /// True if `key` has a version that is not deleted.
    pub fn has_row(&self, key: &[u8]) -> bool {
        self.start_of_current(key).is_some()
    }

    /// Ends all versions that `key` has so far at `time`, unless they end before.
    pub fn delete(&mut self, key: &Key, time: Micros) {
        let Some(versions) = self.keys.get_mut(key).filter(|_| time != NEVER) else { return };
        versions
            .iter_mut()
            .rev()
            .take_while(|version| version.deleted_at > time)
            .for_each(|version| version.deleted_at = time);
        self.deletions.push(Reverse((time, Arc::clone(key))));
    }

    /// Gives the restored version of `key` that begins at `time` the time of its deletion.
    pub fn restore_deletion(&mut self, key: &Key, time: Micros, deleted_at: Micros) {
        if let Some(versions) = self.keys.get_mut(key).filter(|_| deleted_at != NEVER)
            && let Ok(at) = search(versions, time)
        {
            versions[at].deleted_at = deleted_at;
            self.deletions.push(Reverse((deleted_at, Arc::clone(key))));
        }
    }

    /// Removes the deleted versions of `key` from `time` on, which would hide a row that is inserted with that time.
    pub fn supersede(&mut self, key: &Key, time: Micros) -> Result<()> {
        let versions = self.of(key).unwrap_or_default();
        let first = versions.partition_point(|version| version.time < time);
        let deleted = versions.partition_point(|version| version.deleted_at != NEVER);
        self.remove_range(key, first..deleted)
    }

    /// Removes the versions that are deleted at `mark`.
    pub fn remove_deleted(&mut self, mark: Micros) -> Result<()> {
        while self.deletions.peek().is_some_and(|Reverse((time, _))| *time <= mark)
            && let Some(Reverse((_, key))) = self.deletions.pop()
        {
            let is_over = |version: &Version| version.deleted_at != NEVER && version.deleted_at <= mark;
            let count = self.of(&key).unwrap_or_default().partition_point(is_over);
            self.remove_range(&key, 0..count)?;
        }
        Ok(())
    }

    fn remove_range(&mut self, key: &Key, range: Range<usize>) -> Result<()> {
        let Some(versions) = self.keys.get_mut(key).filter(|_| !range.is_empty()) else { return Ok(()) };
        let numbers: Vec<u32> = versions.drain(range).map(|version| version.number).collect();
        self.replaced.extend(versions.get(1).map(|second| Reverse((second.time, Arc::clone(key)))));
        if versions.is_empty() {
            self.keys.remove(key);
        }
        self.release(numbers)
    }

    fn release(&mut self, numbers: Vec<u32>) -> Result<()> {
        self.row_numbers.release(numbers.iter().copied());
        self.rows.remove(numbers.into_iter().map(|number| number as usize))
    }

    /// Removes all versions of `key`.
    pub fn remove(&mut self, key: &[u8]) -> Result<()> {
        let Some(versions) = self.keys.remove(key) else { return Ok(()) };
        self.release(versions.iter().map(|version| version.number).collect())
    }

    /// Removes versions that no row at or after `mark` can match.
    pub fn forget(&mut self, mark: Micros, before: bool) -> Result<()> {
        let holds = |time: Micros| if before { time < mark } else { time <= mark };
        let mut deleted = Vec::new();
        while self.replaced.peek().is_some_and(|Reverse((time, _))| holds(*time))
            && let Some(Reverse((_, key))) = self.replaced.pop()
        {
            let Some(versions) = self.keys.get_mut(&key) else { continue };
            if versions.get(1).is_some_and(|second| holds(second.time)) {
                let count = versions.partition_point(|version| holds(version.time)) - 1;
                deleted.extend(versions.drain(..count).map(|version| version.number));
                self.replaced.extend(versions.get(1).map(|second| Reverse((second.time, key))));
            }
        }
        self.release(deleted)
    }
}
