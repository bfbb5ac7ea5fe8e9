//! Feeds rows into collections, and keeps them as the collections' state.
//!
//! Checkpoints need not have what collections compute; it can be computed again from their input rows. So this operator's state is the sum of all
//! rows that it has passed on. In memory it holds only the changes since the last delta and, with a time to live, the rows that have not
//! expired. A delta has the changes since the last one. If another state has the rows, the runtime takes no deltas (ADR 52).

use super::changelog::ChangelogState;
use crate::event_time::event_times;
use crate::rows::partitions::sort_by_time;
use crate::rows::segments::should_merge;
use arrow::datatypes::SchemaRef;
use highwater_core::batch::changes::{added, consolidated, negated, present_rows, weights};
use highwater_core::batch::{Batch, bytes_of, select_rows, take_rows, with_weight};
use highwater_core::error::Result;
use highwater_core::state::Delta;
use highwater_core::time::{Epoch, Micros, Watermark};
use highwater_plan::operator::{Operator, Output};
use highwater_plan::{CollectionInputStep, PresentEpochs, Ttl};
use std::collections::BTreeMap;

/// Number of buckets by event time into which a time to live is divided.
const PARTS: Micros = 16;

/// The operator that feeds rows into collections.
pub struct CollectionInput {
    /// Rows passed on since the last delta, and restored rows until [`Operator::replay_restored`] emits them.
    changelog: ChangelogState,
    /// True if input rows have weights.
    updating: bool,
    expiring: Option<ExpiringRows>,
    /// True if rows are retracted one epoch after the one in which they expire, so that the joins of that epoch have them.
    delays_retraction: bool,
}

/// Rows with a time to live.
pub(crate) struct ExpiringRows {
    ttl: Ttl,
    pub mark: Watermark,
    /// Rows that have not expired, in buckets by event time; see [`PARTS`].
    held: BTreeMap<Micros, Bucket>,
    late_rows: u64,
}

/// The changes in one span of event time.
#[derive(Default)]
struct Bucket {
    unsorted: Vec<Batch>,
    /// The number of unsorted changes, and of the retractions among them that came after their last consolidation.
    rows: usize,
    retractions: usize,
    /// Runs in the order of time. Changes move here once the bucket has begun to expire, so that an epoch reads only expired ones.
    sorted: Vec<Batch>,
}

impl Bucket {
    /// Adds `changes`. Consolidates when half of all may cancel out, so that a row which is updated in every epoch does not leave all its
    /// versions here.
    fn push(&mut self, changes: Batch) -> Result<()> {
        let schema = changes.schema();
        self.rows += changes.num_rows();
        self.retractions += weights(&changes).iter().filter(|weight| **weight < 0).count();
        self.unsorted.push(changes);
        if 4 * self.retractions >= self.rows {
            let net = consolidated(&self.unsorted, &schema)?;
            self.rows = net.num_rows();
            self.retractions = 0;
            self.unsorted = vec![net];
        }
        Ok(())
    }

    fn batches(&self) -> impl Iterator<Item = &Batch> {
        self.sorted.iter().chain(&self.unsorted)
    }

    /// Removes and returns the changes that have expired at the watermark `mark`.
    fn take_expired(&mut self, ttl: Ttl, mark: Micros, schema: &SchemaRef) -> Result<Vec<Batch>> {
        if !self.unsorted.is_empty() {
            let mut merged = std::mem::take(&mut self.unsorted);
            self.rows = 0;
            self.retractions = 0;
            while let Some(run) =
                self.sorted.pop_if(|run| should_merge(run.num_rows(), merged.iter().map(Batch::num_rows).sum()))
            {
                merged.push(run);
            }
            let rows = consolidated(&merged, schema)?;
            let mut order: Vec<u32> = (0..rows.num_rows() as u32).collect();
            sort_by_time(&mut order, &event_times(rows.column(ttl.time))?);
            self.sorted.push(take_rows(&rows, order)?);
        }
        let mut expired = Vec::new();
        for run in &mut self.sorted {
            let count =
                event_times(run.column(ttl.time))?.partition_point(|time| mark >= time.saturating_add(ttl.keep));
            expired.push(run.slice(0, count));
            *run = run.slice(count, run.num_rows() - count);
        }
        self.sorted.retain(|run| run.num_rows() > 0);
        Ok(expired)
    }
}

impl CollectionInput {
    /// Makes the operator for rows with the columns of `schema`, followed by a weight if they are `updating`. `keys` are the columns by
    /// which rows are routed.
    pub fn new(schema: &SchemaRef, updating: bool, keys: Vec<usize>, input_spec: &CollectionInputStep) -> Self {
        CollectionInput {
            changelog: ChangelogState::new(with_weight(schema), keys),
            updating,
            expiring: input_spec.ttl.map(ExpiringRows::new),
            delays_retraction: matches!(input_spec.presence, PresentEpochs::Through | PresentEpochs::WhileOpen),
        }
    }

    fn pass(&mut self, changes: Batch, out: &mut Output) {
        self.changelog.note(&changes);
        out.push(changes);
    }
}

impl ExpiringRows {
    /// Starts without rows.
    pub fn new(ttl: Ttl) -> Self {
        ExpiringRows { ttl, mark: Watermark::NONE, held: BTreeMap::new(), late_rows: 0 }
    }

    /// Holds the rows of `changes` that are not late, and returns them. Counts the others.
    pub fn admit(&mut self, changes: Batch) -> Result<Batch> {
        let times = event_times(changes.column(self.ttl.time))?.to_vec();
        let in_time = |row: &u32| self.mark.micros() < times[*row as usize].saturating_add(self.ttl.admit);
        let in_time: Vec<u32> = (0..times.len() as u32).filter(in_time).collect();
        self.late_rows += (times.len() - in_time.len()) as u64;
        let changes = select_rows(&changes, in_time)?;
        self.hold(&changes)?;
        Ok(changes)
    }

    /// Holds restored rows that have not expired at the watermark, and returns the others.
    pub fn restored(&mut self, rows: &Batch) -> Result<Batch> {
        let (expired, live) = self.split_expired(rows)?;
        self.hold(&live)?;
        Ok(expired)
    }

    /// Splits rows into expired ones and others.
    fn split_expired(&self, rows: &Batch) -> Result<(Batch, Batch)> {
        split_expired(rows, self.ttl.time, self.ttl.keep, self.mark.micros())
    }

    /// The number of late rows since the last call.
    pub fn take_late_rows(&mut self) -> u64 {
        std::mem::take(&mut self.late_rows)
    }

    fn hold(&mut self, changes: &Batch) -> Result<()> {
        let times = event_times(changes.column(self.ttl.time))?;
        let size = (self.ttl.keep / PARTS).max(1);
        let mut parts: BTreeMap<Micros, Vec<u32>> = BTreeMap::new();
        for (row, time) in times.iter().enumerate() {
            parts.entry(time.div_euclid(size)).or_default().push(row as u32);
        }
        for (part, rows) in parts {
            let bucket = self.held.entry(part).or_default();
            bucket.push(take_rows(changes, rows)?)?;
            if bucket.rows == 0 && bucket.sorted.is_empty() {
                self.held.remove(&part);
            }
        }
        Ok(())
    }

    /// Removes and returns the expired rows.
    pub fn take_expired(&mut self, schema: &SchemaRef) -> Result<Vec<Batch>> {
        let size = (self.ttl.keep / PARTS).max(1);
        let mut dead = Vec::new();
        while let Some(mut entry) = self.held.first_entry() {
            let start = entry.key().saturating_mul(size);
            if self.mark.micros() < start.saturating_add(self.ttl.keep) {
                break;
            }
            if self.mark.micros() < start.saturating_add(size).saturating_add(self.ttl.keep - 1) {
                dead.push(consolidated(&entry.get_mut().take_expired(self.ttl, self.mark.micros(), schema)?, schema)?);
                break;
            }
            dead.push(consolidated(&Vec::from_iter(entry.remove().batches().cloned()), schema)?);
        }
        Ok(dead)
    }

    /// The rows that are held.
    pub fn rows(&self) -> Vec<Batch> {
        self.held.values().flat_map(Bucket::batches).cloned().collect()
    }

    /// Memory in use, in bytes.
    pub fn bytes(&self) -> usize {
        bytes_of(self.held.values().flat_map(Bucket::batches))
    }
}

/// Splits `rows` into those whose column `time` is at least `keep` behind the watermark `mark`, and the others.
pub(super) fn split_expired(rows: &Batch, time: usize, keep: Micros, mark: Micros) -> Result<(Batch, Batch)> {
    let times = event_times(rows.column(time))?;
    let (expired, live): (Vec<u32>, Vec<u32>) =
        (0..rows.num_rows() as u32).partition(|row| mark >= times[*row as usize].saturating_add(keep));
    Ok((take_rows(rows, expired)?, take_rows(rows, live)?))
}

impl Operator for CollectionInput {
    fn on_batch(&mut self, batch: Batch, out: &mut Output) -> Result<()> {
        let changes = match self.updating {
            true => batch.clone(),
            // rows of an append-only input need no weights
            false if self.expiring.is_none() && !self.changelog.tracks() => {
                out.push(batch);
                return Ok(());
            }
            false => added(&batch, self.changelog.schema())?,
        };
        match &mut self.expiring {
            Some(expiring) => {
                let changes = expiring.admit(changes)?;
                self.pass(changes, out);
            }
            None if self.updating => self.pass(changes, out),
            None => {
                out.push(batch);
                self.changelog.note(&changes);
            }
        }
        Ok(())
    }

    fn on_epoch(&mut self, _: Epoch, mark: Watermark, out: &mut Output) -> Result<()> {
        let Some(expiring) = &mut self.expiring else { return Ok(()) };
        // the end of the input expires no rows
        let mark = if mark == Watermark::END { expiring.mark } else { mark };
        if !self.delays_retraction {
            expiring.mark = mark;
        }
        let dead = expiring.take_expired(self.changelog.schema())?;
        expiring.mark = mark;
        dead.iter().try_for_each(|dead| negated(dead).map(|dead| self.pass(dead, out)))
    }

    fn take_late_rows(&mut self) -> u64 {
        self.expiring.as_mut().map_or(0, ExpiringRows::take_late_rows)
    }

    fn track(&mut self) {
        self.changelog.track();
    }

    fn delta(&mut self) -> Result<Delta> {
        if self.updating || self.expiring.is_some() {
            self.changelog.delta()
        } else {
            self.changelog.delta_of_insertions()
        }
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        self.changelog.restore(saved)
    }

    fn restored(&mut self, mark: Watermark) -> Result<()> {
        let rows = self.changelog.restored()?;
        if let Some(expiring) = &mut self.expiring {
            expiring.mark = mark;
            // expired ones are retracted in the next epoch
            expiring.hold(&rows)?;
        }
        Ok(())
    }

    fn replay_restored(&mut self, out: &mut Output) -> Result<()> {
        for rows in self.changelog.take_restored() {
            if self.updating || self.expiring.is_some() {
                out.push(rows);
                continue;
            }
            out.push(present_rows(&rows)?);
        }
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        match &self.expiring {
            Some(expiring) => self.changelog.table(&expiring.rows()),
            None => self.changelog.snapshot(),
        }
    }

    fn state_bytes(&self) -> usize {
        self.changelog.bytes() + self.expiring.as_ref().map_or(0, ExpiringRows::bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::{ArrayRef, Int64Array, TimestampMicrosecondArray};
    use highwater_core::batch::WEIGHT;
    use std::sync::Arc;

    #[test]
    fn retracted_rows_without_a_time_to_live_are_freed() {
        let change = |id: i64, weight: i64| {
            let time: ArrayRef = Arc::new(TimestampMicrosecondArray::from(vec![Ttl::NEVER]));
            let [id, weight] = [id, weight].map(|value| Arc::new(Int64Array::from(vec![value])) as ArrayRef);
            Batch::try_from_iter([("time", time), ("id", id), (WEIGHT, weight)]).unwrap()
        };
        let mut rows = ExpiringRows::new(Ttl { time: 0, keep: 1000, admit: 1000 });
        rows.admit(change(0, 1)).unwrap();
        for id in 0..100 {
            rows.admit(change(id + 1, 1)).unwrap();
            rows.admit(change(id, -1)).unwrap();
        }
        assert_eq!(rows.rows(), [change(100, 1)]);
    }
}
