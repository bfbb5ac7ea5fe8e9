//! Temporal join: each row of the first input is joined with the version of its key that the second input had at the row's time.
//!
//! A version is valid from its event time to that of the next version of its key. A row of the first input waits until the watermark, the
//! lesser of both inputs', has passed its time. By then all versions that it may match have arrived, except late ones, and it is emitted
//! with the newest of them, or without any. So the output does not depend on which input was read faster. A row of the first input is late
//! when the watermark had passed its time in an *earlier* epoch. A late version is valid from the watermark on, unless there is a newer
//! one.
//!
//! Where versions can be retracted, a version that is replaced in the same epoch ends where the new one begins. A
//! [tombstone](highwater_plan::Plan::emits_tombstones) ends the versions that came before it at its time. Without one, those of a key that
//! has no row at the end of an epoch end at its watermark. Of several versions with the same key and time the last one counts if the
//! input has tombstones; otherwise the one with the greatest columns, but never a retracted one if there is another.
//!
//! If the first input is a changelog, its weights are passed on and none of its rows is dropped. A late one is joined with the versions
//! that are left, and is counted if it finds none. Under a [history](highwater_plan::Plan::version_history) versions are dropped only at a
//! *horizon* behind the watermark, and only rows before that are late.
//!
//! Under a time to live a version is valid for so long at most.
//!
//! State: the waiting rows, and for each key the version that is valid at the horizon and all later ones.

mod changing_rows;
mod deltas;
mod versions;

pub(crate) use deltas::with_deleted_at;
pub use deltas::{DELETED_AT, VERSIONS, WAITING};
pub use versions::NEVER;

use super::window_join::SLICES;
use crate::event_time::event_times;
use crate::rows::FastMap;
use crate::rows::partitions::Partitions;
use crate::rows::waiting::{Waiting, earlier_by, pending_rows};
use arrow::array::{ArrayRef, AsArray, UInt32Array, new_null_array};
use arrow::buffer::NullBuffer;
use arrow::compute::{concat_batches, take};
use arrow::datatypes::{Int64Type, SchemaRef};
use changing_rows::ChangingRows;
use deltas::Unsaved;
use highwater_core::batch::changes::{self, consolidated};
use highwater_core::batch::coder::{Coder, EncodedRows};
use highwater_core::batch::keys::nulls_in;
use highwater_core::batch::{BATCH_ROWS, Batch, batch_of, from_arrow, take_rows};
use highwater_core::error::Result;
use highwater_core::state::Delta;
use highwater_core::time::{Epoch, Micros, Watermark};
use highwater_plan::operator::{MultiInputOperator, Output};
use highwater_plan::{AsOf, JoinKind, JoinStep};
use std::collections::VecDeque;
use std::sync::Arc;
use versions::{Key, Version, Versions};

/// The temporal join operator (`FOR SYSTEM_TIME AS OF`).
pub struct TemporalJoin {
    spec: Arc<JoinStep>,
    as_of: AsOf,
    /// The columns of both inputs, the second without its weight.
    inputs: [SchemaRef; 2],
    schema: SchemaRef,
    /// Encodes the key columns of the second input.
    keys: Coder,
    /// Set if the first input is a changelog.
    changing: Option<ChangingRows>,
    waiting: Waiting,
    /// Rows of the second input in the open epoch.
    pending: Vec<Batch>,
    versions: Versions,
    reads_tombstones: bool,
    /// Retention of replaced and deleted versions, in microseconds behind the watermark.
    version_retention: Micros,
    /// The columns of [`VERSIONS`].
    stored_versions: SchemaRef,
    /// Rows whose time the watermark has passed, ready to be emitted.
    ready: VecDeque<Batch>,
    /// The watermark of the last complete epoch.
    mark: Watermark,
    /// True once all rows of that epoch have been emitted and the versions that it made obsolete are removed.
    settled: bool,
    /// Changes since the last delta; None if the pipeline takes no deltas.
    unsaved: Option<Unsaved>,
    grace: Micros,
    late_rows: u64,
}

impl TemporalJoin {
    /// Makes the operator of `spec` over rows of `inputs`, the second one with its weight column if versions can be retracted. The output
    /// has the columns of `schema`.
    pub fn new(spec: Arc<JoinStep>, as_of: AsOf, inputs: [SchemaRef; 2], schema: SchemaRef) -> Result<Self> {
        let [left, mut right] = inputs;
        if as_of.changes {
            let columns: Vec<usize> = (0..right.fields().len() - 1).collect();
            right = Arc::new(right.project(&columns).map_err(from_arrow)?);
        }
        Ok(TemporalJoin {
            keys: Coder::new(&right, spec.sides[1].keys.clone())?,
            versions: Versions::new(&right)?,
            reads_tombstones: false,
            version_retention: 0,
            stored_versions: Arc::clone(&right),
            inputs: [left, right],
            spec,
            as_of,
            schema,
            changing: None,
            waiting: Waiting::default(),
            pending: Vec::new(),
            ready: VecDeque::new(),
            mark: Watermark::NONE,
            settled: true,
            unsaved: None,
            grace: 0,
            late_rows: 0,
        })
    }

    /// The operator with versions that are valid for `ttl` microseconds at most, if that is given.
    pub fn with_ttl(mut self, ttl: Option<Micros>) -> Self {
        self.versions.ttl = ttl;
        self
    }

    /// Accepts rows that are up to `grace` microseconds behind the watermark: see [`Step::grace`](highwater_plan::Step::grace).
    pub fn with_grace(self, grace: Micros) -> Self {
        Self { grace, ..self }
    }

    /// Enables tombstones in the versioned input, whose changes must arrive in order for each key.
    pub fn with_tombstones(self) -> Self {
        TemporalJoin { reads_tombstones: true, stored_versions: with_deleted_at(&self.inputs[1]), ..self }
    }

    /// Treats the first input as a changelog, whose last columns are a due time and the weight. The old row of an update stays until the
    /// new one with the same `unique_key` is emitted. Versions are kept for `version_retention` microseconds behind the watermark.
    pub fn with_changing_rows(self, unique_key: Option<&[usize]>, version_retention: Micros) -> Result<Self> {
        let changing = ChangingRows::new(&self.inputs[0], &self.spec.sides[0].keys, self.as_of.times[0], unique_key)?;
        // also without a history, so that a changed query can restore the state of one that had it
        let stored_versions = with_deleted_at(&self.inputs[1]);
        Ok(TemporalJoin { changing: Some(changing), version_retention, stored_versions, ..self })
    }

    /// The earliest time whose versions are all kept at the watermark `mark`.
    fn horizon(&self, mark: Watermark) -> Micros {
        earlier_by(mark, self.grace).micros().saturating_sub(self.version_retention)
    }

    /// The column by which rows of the first input wait.
    fn due_column(&self) -> usize {
        self.changing.as_ref().map_or(self.as_of.times[0], ChangingRows::due_column)
    }

    /// Buffers the epoch's probe-side changes until they are due. Counts as late the insertions behind the horizon that find no version.
    fn admit_changes(&mut self, earlier_mark: Watermark) -> Result<()> {
        let Some(changing) = self.changing.as_ref().filter(|_| !self.waiting.arrived.is_empty()) else { return Ok(()) };
        let changes =
            concat_batches(&self.inputs[0], &std::mem::take(&mut self.waiting.arrived)).map_err(from_arrow)?;
        let late = changing.late_additions(&changes, self.horizon(earlier_mark))?;
        let (times, keys) = (event_times(late.column(self.as_of.times[0]))?, self.keys_of(&late, 0)?);
        let lacks_version = |(row, time): &(u32, &Micros)| {
            keys.get(*row).is_some_and(|key| self.versions.at(key, **time, self.as_of.before).is_none())
        };
        self.late_rows += (0..).zip(times.iter()).filter(lacks_version).count() as u64;
        let admitted = changing.admit(&changes, earlier_mark, &mut self.waiting)?;
        if let Some(unsaved) = &mut self.unsaved {
            unsaved.rows.extend(admitted);
        }
        Ok(())
    }

    /// The keys of `rows`, which are of input `side`.
    fn keys_of(&self, rows: &Batch, side: usize) -> Result<Keys> {
        let columns = self.spec.sides[side].keys.iter().map(|column| Arc::clone(rows.column(*column)));
        Keys::new(&self.keys, &columns.collect::<Vec<_>>())
    }

    /// Applies the epoch's rows of the second input to the versions.
    fn apply_versions(&mut self) -> Result<()> {
        let Some(first) = self.pending.first() else { return Ok(()) };
        let rows = concat_batches(&first.schema(), &std::mem::take(&mut self.pending)).map_err(from_arrow)?;
        if !self.reads_tombstones || !changes::weights(&rows).contains(&0) {
            return self.apply_round(&rows);
        }
        let rounds = rounds_by_tombstones(&self.keys_of(&rows, 1)?.rows, changes::weights(&rows));
        rounds.into_iter().try_for_each(|round| self.apply_round(&take_rows(&rows, round)?))
    }

    /// Applies `rows` of the second input, in which no row of a key follows its tombstone.
    fn apply_round(&mut self, rows: &Batch) -> Result<()> {
        let times = event_times(rows.column(self.as_of.times[1]))?;
        let Keys { rows: keys, nulls } = self.keys_of(rows, 1)?;
        let weights = self.as_of.changes.then(|| rows.column(rows.num_columns() - 1).as_primitive::<Int64Type>());
        let weight = |row: u32| weights.map_or(1, |weights| weights.value(row as usize));
        let sorted = Partitions::new(keys, &times);
        let columns = &rows.columns()[..self.inputs[1].fields().len()];
        let (mut selected, mut numbers) = (Vec::new(), Vec::new());
        for (key, range) in sorted.iter() {
            let of_key = &sorted.rows[range];
            if nulls.as_ref().is_some_and(|nulls| nulls.is_null(of_key[0] as usize)) {
                continue;
            }
            let key: Key = key.into();
            let current = self.versions.start_of_current(&key);
            let existed = i64::from(current.is_some());
            let earliest = of_key.iter().find(|row| weight(**row) > 0).map(|row| times[*row as usize]);
            if let Some(earliest) = earliest.filter(|_| self.as_of.changes) {
                self.versions.supersede(&key, earliest)?;
            }
            for same in of_key.chunk_by(|&a, &b| times[a as usize] == times[b as usize]) {
                let time = times[same[0] as usize];
                let newest = match self.reads_tombstones {
                    // the changes of such a table come in their order
                    true => same.iter().copied().filter(|row| weight(*row) > 0).max(),
                    false => self.versions.newest_of(&key, time, same, weight, columns)?,
                };
                if let Some(row) = newest {
                    selected.push(row);
                    numbers.push(self.versions.number(&key, time));
                }
            }
            let is_ending = existed + of_key.iter().map(|row| weight(*row)).sum::<i64>() <= 0;
            if let Some(tombstone) = of_key.iter().find(|row| weight(**row) == 0) {
                self.versions.delete(&key, times[*tombstone as usize]);
            // an update of a key whose versions have expired retracts a row that is not there
            } else if is_ending && (existed > 0 || !adds_a_row(&take_rows(rows, of_key.to_vec())?)?) {
                self.versions.delete(&key, self.mark.micros().min(NEVER - 1));
            }
            if let Some(unsaved) = &mut self.unsaved {
                let only_grows = self.version_retention > 0 && self.versions.has_row(&key);
                match current.zip(earliest).filter(|(current, earliest)| only_grows && current <= earliest) {
                    Some((_, earliest)) => _ = unsaved.appended.entry(key).or_insert(earliest),
                    None => _ = unsaved.dirty_keys.insert(key),
                }
            }
        }
        let selected = take_rows(rows, selected)?;
        self.versions.rows.put(numbers, selected.columns()[..self.inputs[1].fields().len()].to_vec())
    }

    /// Joins `rows` of the first input, whose time the watermark has passed, with their versions.
    fn join_versions(&self, rows: &Batch) -> Result<Batch> {
        let times = event_times(rows.column(self.as_of.times[0]))?;
        let keys = self.keys_of(rows, 0)?;
        let (mut found, mut numbers) = (Vec::new(), Vec::new());
        for row in 0..rows.num_rows() as u32 {
            let version = keys.get(row).and_then(|key| self.versions.at(key, times[row as usize], self.as_of.before));
            if let Some(number) = version {
                found.push(row);
                numbers.push(number as usize);
            }
        }
        let mut met = self.versions.rows.get(numbers.iter().copied())?;
        if let Some(condition) = self.spec.condition.as_ref().filter(|_| !found.is_empty()) {
            let picks = UInt32Array::from(found.clone());
            let read = |&(side, column): &(usize, usize)| match side {
                0 => take(rows.column(column), &picks, None).map_err(from_arrow),
                _ => Ok(Arc::clone(&met[column])),
            };
            let columns = condition.reads.iter().map(read).collect::<Result<Vec<_>>>()?;
            let holds = condition.expr.holds(&batch_of(Arc::clone(&condition.schema), columns, found.len())?)?;
            let kept: Vec<u32> = (0..found.len() as u32).filter(|&n| holds[n as usize]).collect();
            if kept.len() < found.len() {
                found = kept.iter().map(|&n| found[n as usize]).collect();
                let kept = UInt32Array::from(kept);
                met = met.iter().map(|column| take(column, &kept, None).map_err(from_arrow)).collect::<Result<_>>()?;
            }
        }
        let has_unmatched = self.spec.kind == JoinKind::Left && found.len() < rows.num_rows();
        let count = if has_unmatched { rows.num_rows() } else { found.len() };
        let whole = found.len() == rows.num_rows();
        let picks = UInt32Array::from(found.clone());
        let mut places = vec![None; if has_unmatched { count } else { 0 }];
        if has_unmatched {
            found.iter().enumerate().for_each(|(n, &row)| places[row as usize] = Some(n as u32));
        }
        let places = UInt32Array::from(places);
        let [left, right] = &self.spec.sides;
        let mut columns = Vec::with_capacity(self.schema.fields().len());
        for &column in &left.output {
            columns.push(match has_unmatched || whole {
                true => Arc::clone(rows.column(column)),
                false => take(rows.column(column), &picks, None).map_err(from_arrow)?,
            });
        }
        for &column in &right.output {
            columns.push(match met.get(column) {
                Some(met) if has_unmatched => take(met, &places, None).map_err(from_arrow)?,
                Some(met) => Arc::clone(met),
                // no row has matched a version
                None => new_null_array(self.inputs[1].field(column).data_type(), count),
            });
        }
        if self.changing.is_some() {
            // the plan has made it a left join, which has a result for each row
            columns.extend(rows.columns().last().cloned());
        }
        batch_of(Arc::clone(&self.schema), columns, count)
    }

    /// Removes versions that no later row can match.
    fn settle(&mut self) -> Result<()> {
        self.settled = true;
        let horizon = self.horizon(self.mark);
        self.versions.remove_deleted(horizon)?;
        self.versions.expire(horizon)?;
        self.versions.forget(horizon, self.as_of.before)
    }
}

impl MultiInputOperator for TemporalJoin {
    fn on_batch(&mut self, port: usize, batch: Batch, _: &mut Output) -> Result<()> {
        if port == 1 {
            self.pending.push(batch);
            return Ok(());
        }
        if self.changing.is_some() {
            self.waiting.arrived.push(batch);
            return Ok(());
        }
        let on_time_from = earlier_by(self.mark, self.grace).micros();
        let late = |time: &Micros| *time < on_time_from;
        let times = event_times(batch.column(self.as_of.times[0]))?;
        let count = times.iter().filter(|time| late(time)).count();
        self.late_rows += count as u64;
        let batch = match count {
            0 => batch,
            _ => take_rows(&batch, (0..times.len() as u32).filter(|row| !late(&times[*row as usize])).collect())?,
        };
        if let Some(unsaved) = &mut self.unsaved {
            unsaved.rows.push(batch.clone());
        }
        self.waiting.arrived.push(batch);
        Ok(())
    }

    fn on_epoch(&mut self, _: Epoch, mark: Watermark, _: &mut Output) -> Result<()> {
        let earlier_mark = std::mem::replace(&mut self.mark, mark);
        self.apply_versions()?;
        self.admit_changes(earlier_mark)?;
        let due = self.due_column();
        self.waiting.pass(mark.micros(), due, &mut self.ready)?;
        if let Some(unsaved) = &mut self.unsaved {
            let rows: usize = unsaved.rows.iter().map(Batch::num_rows).sum();
            if rows > 2 * self.waiting.rows() + BATCH_ROWS {
                unsaved.rows = pending_rows(&unsaved.rows, mark.micros(), due)?;
            }
        }
        self.settled = false;
        Ok(())
    }

    fn emit_next(&mut self, out: &mut Output) -> Result<bool> {
        for _ in 0..SLICES {
            let Some(batch) = self.ready.pop_front() else { break };
            let rows = batch.slice(0, BATCH_ROWS.min(batch.num_rows()));
            if rows.num_rows() < batch.num_rows() {
                self.ready.push_front(batch.slice(rows.num_rows(), batch.num_rows() - rows.num_rows()));
            }
            out.push(self.join_versions(&rows)?);
        }
        if !self.ready.is_empty() {
            return Ok(true);
        }
        if !self.settled {
            self.settle()?;
        }
        Ok(false)
    }

    fn take_late_rows(&mut self) -> u64 {
        std::mem::take(&mut self.late_rows)
    }

    fn track(&mut self) {
        self.unsaved.get_or_insert_default();
    }

    fn delta(&mut self) -> Result<Delta> {
        self.take_delta()
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        self.apply_delta(saved)
    }

    fn restored(&mut self, mark: Watermark) -> Result<()> {
        self.mark = mark;
        // rows whose time the watermark had passed were emitted before the checkpoint
        self.waiting.pass(mark.micros(), self.due_column(), &mut VecDeque::new())?;
        self.settle()
    }

    fn snapshot(&mut self) -> Result<Delta> {
        self.take_snapshot()
    }

    fn state_bytes(&self) -> usize {
        self.waiting.bytes()
            + self.versions.rows.bytes()
            + self.versions.rows.numbers() * size_of::<Version>()
            + self.versions.keys.capacity() * size_of::<(Key, Vec<Version>)>()
    }
}

/// Groups changes by the number of tombstones that their key has had before them.
fn rounds_by_tombstones(keys: &EncodedRows, weights: &[i64]) -> Vec<Vec<u32>> {
    let mut tombstones: FastMap<&[u8], usize> = FastMap::default();
    let mut rounds: Vec<Vec<u32>> = Vec::new();
    for (row, weight) in weights.iter().enumerate() {
        let round = tombstones.entry(keys.row(row)).or_default();
        rounds.resize_with(rounds.len().max(*round + 1), Vec::new);
        rounds[*round].push(row as u32);
        *round += usize::from(*weight == 0);
    }
    rounds
}

/// True if some row is added more often than it is retracted.
fn adds_a_row(rows: &Batch) -> Result<bool> {
    let sum = consolidated(std::slice::from_ref(rows), rows.schema_ref())?;
    Ok(changes::weights(&sum).iter().any(|weight| *weight > 0))
}

/// The encoded keys of some rows.
struct Keys {
    rows: EncodedRows,
    nulls: Option<NullBuffer>,
}

impl Keys {
    fn new(coder: &Coder, columns: &[ArrayRef]) -> Result<Self> {
        Ok(Keys { rows: coder.encode_columns(columns)?, nulls: nulls_in(columns) })
    }

    /// The key of `row`; None if one of its columns is NULL.
    fn get(&self, row: u32) -> Option<&[u8]> {
        match &self.nulls {
            Some(nulls) if nulls.is_null(row as usize) => None,
            _ => Some(self.rows.row(row as usize)),
        }
    }
}
