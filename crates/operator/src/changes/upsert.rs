//! Turns upserts into a changelog: for each key that changes, its old row with weight -1 and its new row with weight +1.
//!
//! Of a key's rows in an epoch only the last one counts. They arrive in the order of their records: all come from one split, and edges keep
//! the order. A row of weight -1 deletes its key; a row that equals the key's present one changes nothing. If every row counts, rows before
//! the last one are added and retracted at once. State: the row of each key. A delta has the keys that were deleted since the last delta,
//! and the new rows of the others that changed.
//!
//! The first release forwarded changes of `debezium-json` without keeping rows. After a restart from such a checkpoint those rows are
//! *untracked*: if a key has no row here, the first row of it that is retracted is the one that was forwarded.

mod events;
mod keys;

use super::stable_positions;
use crate::event_time::timestamps;
use crate::results::push_sliced;
use crate::rows::equality::RowEquality;
use crate::rows::segments::Segments;
use arrow::array::{Array, ArrayRef, AsArray, Int64Array, TimestampMicrosecondArray, UInt32Array, new_null_array};
use arrow::compute::{concat, concat_batches, take, take_arrays};
use arrow::datatypes::{DataType, Field, Fields, Int64Type, Schema, SchemaRef};
use arrow::row::{RowConverter, Rows, SortField};
use highwater_core::batch::changes::{self, added};
use highwater_core::batch::keys::{KEY_GROUPS, hash_keys};
use highwater_core::batch::{BATCH_ROWS, Batch, batch_of, from_arrow, take_rows, with_weight};
use highwater_core::error::{Error, Result};
use highwater_core::state::{Delta, Table};
use highwater_core::time::{Epoch, Micros, Watermark};
use highwater_plan::events::event_column;
use highwater_plan::operator::{Operator, Output};
use highwater_plan::{Position, StablePosition};
use keys::Keys;
use std::cmp::max_by_key;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// Names of the tables in a delta.
#[doc(hidden)]
pub const DELETED: &str = highwater_plan::state::tables::DELETED;
#[doc(hidden)]
pub const ROWS: &str = highwater_plan::state::tables::ROWS;
#[doc(hidden)]
pub const UNTRACKED: &str = highwater_plan::state::tables::UNTRACKED;

/// The upsert operator.
pub struct Upsert {
    key: Vec<usize>,
    every: bool,
    /// True if a row that equals the key's present one is an update, too.
    repeats: bool,
    /// True if deleted keys that have no row are emitted, too.
    forwards_deletions: bool,
    /// The event-time column, if deletions are followed by [tombstones](highwater_plan::Plan::emits_tombstones).
    tombstone_time: Option<usize>,
    /// True if rows are kept with NULL outside their keys.
    keeps_only_keys: bool,
    stable_positions: Vec<StablePosition>,
    /// The columns of the input, including the weight. They may be NULL where the output's may not.
    input: SchemaRef,
    /// The columns of a row, without the weight.
    schema: SchemaRef,
    key_coder: RowConverter,
    keys: Keys,
    /// By key number.
    rows: Segments,
    /// Rows of the open epoch.
    pending: Vec<Batch>,
    /// The numbers of the keys that changed since the last delta; None if the pipeline takes no deltas.
    changed: Option<Vec<u32>>,
    /// Key groups that may have untracked rows, each with a number that hashes into it, so that a delta can be split by key group like any
    /// other. `untracked_saved` is true once a delta has them.
    untracked: BTreeMap<usize, i64>,
    untracked_saved: bool,
}

/// The state of a step that resumes from a checkpoint without rows: every key group may have untracked rows.
pub fn untracked() -> Result<Delta> {
    let mut numbers = BTreeMap::new();
    let mut next = 0_i64;
    while numbers.len() < KEY_GROUPS {
        let column: ArrayRef = Arc::new((next..next + BATCH_ROWS as i64).collect::<Int64Array>());
        let groups = groups(&[column], BATCH_ROWS)?;
        for (number, group) in (next..).zip(groups) {
            numbers.entry(group).or_insert(number);
        }
        next += BATCH_ROWS as i64;
    }
    untracked_table(&numbers).map(|table| vec![table])
}

fn untracked_table(numbers: &BTreeMap<usize, i64>) -> Result<Table> {
    let column: ArrayRef = Arc::new(numbers.values().copied().collect::<Int64Array>());
    Ok(Table::new(UNTRACKED, batch_of(untracked_schema(), vec![column], numbers.len())?, vec![0]))
}

fn untracked_schema() -> SchemaRef {
    Arc::new(Schema::new(vec![Field::new("number", DataType::Int64, false)]))
}

/// The key group of each of `rows` rows with these key columns.
fn groups(keys: &[ArrayRef], rows: usize) -> Result<Vec<usize>> {
    let mut hashes = Vec::new();
    hash_keys(keys, rows, &mut hashes)?;
    Ok(hashes.into_iter().map(|hash| (hash % KEY_GROUPS as u64) as usize).collect())
}

/// The change of a key in an epoch.
struct Change {
    /// The number of the key.
    key: u32,
    /// Place of the key's old row among the old rows of all changed keys; None if it had none.
    before: Option<u32>,
    /// Its part of [`EpochChanges::between`].
    between: Range<u32>,
    /// Place in the epoch of the key's new row; None if the key is deleted.
    after: Option<u32>,
}

/// The changes of all keys in an epoch.
#[derive(Default)]
struct EpochChanges {
    of_keys: Vec<Change>,
    /// The old rows of the epoch's keys, as columns.
    before: Vec<ArrayRef>,
    /// Places in the epoch of rows that were replaced within it if every row counts, and of deletions that get tombstones.
    between: Vec<u32>,
    /// Places in the epoch of deletions that find no row.
    unknown: Vec<u32>,
}

/// The keys of an epoch's rows.
struct EpochKeys {
    /// The place of the last row of each key, in ascending order, and the number of the key.
    newest: Vec<(u32, u32)>,
    /// By row: the place of the row of its key before it. Empty unless every row counts.
    previous: Vec<Option<u32>>,
}

impl Upsert {
    /// Makes the operator for rows of `input`, which includes the weight. `key` are the columns that identify a row. `every` is true if
    /// every row of a key counts, false if only the last one of an epoch does. The output has the columns of `schema`, followed by the
    /// weight.
    pub fn new(key: &[usize], every: bool, input: SchemaRef, schema: &SchemaRef) -> Result<Self> {
        let fields = key.iter().map(|column| SortField::new(schema.field(*column).data_type().clone()));
        Ok(Upsert {
            key_coder: RowConverter::new(fields.collect()).map_err(from_arrow)?,
            key: key.to_vec(),
            every,
            repeats: false,
            forwards_deletions: false,
            tombstone_time: None,
            keeps_only_keys: false,
            stable_positions: Vec::new(),
            input,
            schema: Arc::clone(schema),
            keys: Keys::default(),
            rows: Segments::default(),
            pending: Vec::new(),
            changed: None,
            untracked: BTreeMap::new(),
            untracked_saved: false,
        })
    }

    /// The operator that, if it `repeats`, emits updates that change nothing: they renew the row in steps that would forget it.
    pub fn with_repeats(self, repeats: bool) -> Self {
        Upsert { repeats, ..self }
    }

    /// The operator that, if it `forwards_deletions`, also emits the deleted keys that have no row. They are no part of the changelog:
    /// their batches have only the key columns.
    pub fn with_forwarded_deletions(self, forwards_deletions: bool) -> Self {
        Upsert { forwards_deletions, ..self }
    }

    /// Enables a tombstone after each deletion, with its event time in column `tombstone_time`.
    pub fn with_tombstones(self, tombstone_time: Option<usize>) -> Self {
        Upsert { tombstone_time, ..self }
    }

    /// The operator that, if it `keeps_only_keys`, emits every new row without retracting the old one, and deletions with NULL outside the
    /// key. So only sinks that write and delete by key may follow.
    pub fn with_only_keys(self, keeps_only_keys: bool) -> Self {
        Upsert { keeps_only_keys, ..self }
    }

    /// Sets the columns that the operator fills with positions which survive updates.
    pub fn with_stable_positions(self, stable_positions: Vec<StablePosition>) -> Self {
        Upsert { stable_positions, ..self }
    }

    /// The columns of `rows` as they are kept.
    fn kept_columns(&self, rows: &Batch) -> Vec<ArrayRef> {
        let kept = |(number, column): (usize, &ArrayRef)| {
            let is_kept = !self.keeps_only_keys || self.key.contains(&number);
            if is_kept { Arc::clone(column) } else { new_null_array(column.data_type(), column.len()) }
        };
        rows.columns()[..rows.num_columns() - 1].iter().enumerate().map(kept).collect()
    }

    /// Adds the untracked rows that `rows` retract: for a key without a row, its first change if that has weight -1.
    fn add_untracked(&mut self, rows: &Batch) -> Result<()> {
        let weights = rows.column(rows.num_columns() - 1).as_primitive::<Int64Type>();
        let columns: Vec<ArrayRef> = self.key.iter().map(|column| Arc::clone(rows.column(*column))).collect();
        let (keys, groups) = (self.keys_of(rows)?, groups(&columns, rows.num_rows())?);
        let mut met = BTreeSet::new();
        let (mut found, mut numbers) = (Vec::new(), Vec::new());
        for (row, group) in groups.iter().enumerate() {
            let key = keys.row(row).data();
            let first = self.untracked.contains_key(group) && self.keys.find_with_row(key).is_none() && met.insert(key);
            if first && weights.value(row) < 0 {
                found.push(row as u32);
            }
        }
        for row in &found {
            numbers.push(self.keys.number(keys.row(*row as usize).data()));
        }
        let found = take_rows(rows, found)?;
        self.put(numbers, found.columns()[..found.num_columns() - 1].to_vec())
    }

    fn keys_of(&self, rows: &Batch) -> Result<Rows> {
        let columns: Vec<ArrayRef> = self.key.iter().map(|column| Arc::clone(rows.column(*column))).collect();
        self.key_coder.convert_columns(&columns).map_err(from_arrow)
    }

    /// Gives the keys with these `numbers` the rows of `columns`.
    fn put(&mut self, numbers: Vec<u32>, columns: Vec<ArrayRef>) -> Result<()> {
        numbers.iter().for_each(|number| self.keys.slots[*number as usize].has_row = true);
        self.rows.put(numbers, columns)
    }

    /// Removes the rows of those keys with these `numbers` that have one.
    fn remove(&mut self, mut numbers: Vec<u32>) -> Result<()> {
        numbers.retain(|number| {
            let had_row = std::mem::take(&mut self.keys.slots[*number as usize].has_row);
            self.keys.remove_if_unused(*number);
            had_row
        });
        self.rows.remove(numbers.into_iter().map(|number| number as usize))
    }

    /// `table` of a delta, with [`Position::UNKNOWN`] if positions are needed and it was stored without.
    fn with_positions(&self, table: Table) -> Result<Table> {
        let (field, stored) = (Position::field(), table.rows.schema());
        if self.schema.index_of(field.name()).is_err() || stored.index_of(field.name()).is_ok() {
            return Ok(table);
        }
        let (count, fields) = (table.rows.num_rows(), stored.fields().iter().cloned().chain([field]));
        let columns = [table.rows.columns(), &[Position::UNKNOWN.column(std::iter::repeat_n(0, count))]].concat();
        Ok(Table { rows: batch_of(Arc::new(Schema::new(fields.collect::<Fields>())), columns, count)?, ..table })
    }

    /// The schema of the key columns.
    fn key_schema(&self) -> Result<SchemaRef> {
        Ok(Arc::new(self.schema.project(&self.key).map_err(from_arrow)?))
    }

    /// Makes a table of a delta from the rows with these `numbers`.
    fn table(&self, numbers: &[u32]) -> Result<Option<Table>> {
        let columns = self.rows.get(numbers.iter().map(|number| *number as usize))?;
        if numbers.is_empty() {
            return Ok(None);
        }
        let rows = batch_of(Arc::clone(&self.schema), columns, numbers.len())?;
        Table::of_batches(ROWS, &self.schema, &[rows], self.key.clone())
    }

    /// Makes the table of the deleted keys with these `numbers`.
    fn deleted(&self, numbers: &[u32]) -> Result<Option<Table>> {
        let parser = self.key_coder.parser();
        let keys = numbers.iter().map(|number| parser.parse(&self.keys.slots[*number as usize].key));
        let columns = self.key_coder.convert_rows(keys).map_err(from_arrow)?;
        let schema = self.key_schema()?;
        let rows = batch_of(Arc::clone(&schema), columns, numbers.len())?;
        Table::of_batches(DELETED, &schema, &[rows], (0..self.key.len()).collect())
    }

    /// Looks up the key of each of `rows`, and adds those that are new.
    fn number_keys(&mut self, rows: &Batch) -> Result<EpochKeys> {
        let keys = self.keys_of(rows)?;
        let mut newest: Vec<(u32, u32)> = Vec::with_capacity(rows.num_rows());
        let mut previous = Vec::new();
        for (row, key) in (0..).zip(&keys) {
            // the old and the new row of an update are adjacent
            let same = newest.pop_if(|(last, _)| keys.row(*last as usize) == key);
            let number = same.map_or_else(|| self.keys.number(key.data()), |(_, number)| number);
            let slot = &mut self.keys.slots[number as usize];
            if self.every {
                previous.push(slot.is_touched.then_some(slot.last));
            }
            slot.is_touched = true;
            slot.last = row;
            newest.push((row, number));
        }
        newest.retain(|(row, number)| {
            let slot = &mut self.keys.slots[*number as usize];
            slot.is_touched = false;
            slot.last == *row
        });
        Ok(EpochKeys { newest, previous })
    }

    /// Works out the change of each of the `keys` of `rows`.
    fn changes(&self, rows: &Batch, keys: &EpochKeys) -> Result<EpochChanges> {
        let weights = changes::weights(rows);
        let times = self.tombstone_time.map(|time| timestamps(rows.column(time))).transpose()?;
        // the old row of an update has the time of the new one
        let leaves_gap = |deletion: usize, next: usize| {
            times.as_ref().is_some_and(|times| weights[next] < 0 || time_at(times, deletion) != time_at(times, next))
        };
        let has_row = |key: &usize| self.keys.slots[*key].has_row;
        let before = self.rows.get(keys.newest.iter().map(|(_, key)| *key as usize).filter(has_row))?;
        let equality = RowEquality::new(&before, rows.columns())?;
        let mut changes = EpochChanges { before, of_keys: Vec::with_capacity(keys.newest.len()), ..Default::default() };
        let mut places = 0..;
        for &(row, key) in &keys.newest {
            let stays = weights[row as usize] > 0;
            let before = if has_row(&(key as usize)) { places.next() } else { None };
            let before = before.filter(|_| !(stays && self.keeps_only_keys));
            let is_same = before.map_or(!stays, |before| stays && !self.repeats && equality.are_equal(before, row));
            let start = changes.between.len();
            let mut next = row as usize;
            while let Some(&Some(replaced)) = keys.previous.get(next) {
                let counts = weights[replaced as usize] > 0 || leaves_gap(replaced as usize, next);
                changes.between.extend(counts.then_some(replaced));
                next = replaced as usize;
            }
            changes.between[start..].reverse();
            changes.unknown.extend((!stays && before.is_none()).then_some(row));
            if !is_same || changes.between.len() > start {
                changes.between.extend((!stays && times.is_some()).then_some(row));
                let between = start as u32..changes.between.len() as u32;
                changes.of_keys.push(Change { key, before, between, after: stays.then_some(row) });
            }
        }
        Ok(changes)
    }

    /// Makes the changelog of `changes`: rows with weights, taken from the old rows and the epoch's `rows`.
    fn changelog(&self, changes: &EpochChanges, rows: &Batch) -> Result<Batch> {
        let before = &changes.before;
        let old_rows = before.first().map_or(0, |column| column.len()) as u32;
        let with_old_rows = |(n, now): (usize, &ArrayRef)| match before.get(n) {
            Some(then) => concat(&[then.as_ref(), now.as_ref()]).map_err(from_arrow),
            None => Ok(Arc::clone(now)),
        };
        let all = rows.columns()[..rows.num_columns() - 1]
            .iter()
            .enumerate()
            .map(with_old_rows)
            .collect::<Result<Vec<_>>>()?;
        let is_added = |row: u32| changes::weights(rows)[row as usize] > 0;
        let (mut picks, mut weights) = (Vec::new(), Vec::new());
        // each with its index in `picks`, and the place of its deletion
        let mut tombstones = Vec::new();
        for change in &changes.of_keys {
            picks.extend(change.before);
            weights.extend(change.before.map(|_| -1));
            let mut present = change.before;
            for row in &changes.between[change.between.start as usize..change.between.end as usize] {
                if is_added(*row) {
                    present = Some(old_rows + row);
                    picks.extend([old_rows + row; 2]);
                    weights.extend([1, -1]);
                } else if let Some(deleted) = present.take() {
                    tombstones.push((picks.len(), old_rows + row));
                    picks.push(deleted);
                    weights.push(0);
                }
            }
            picks.extend(change.after.map(|row| old_rows + row));
            weights.extend(change.after.map(|_| 1));
        }
        let (count, picks) = (picks.len(), UInt32Array::from(picks));
        let mut columns = take_arrays(&all, &picks, None).map_err(from_arrow)?;
        if let Some(time) = self.tombstone_time.filter(|_| !tombstones.is_empty()) {
            columns[time] = times_with_tombstones(&all[time], &picks, &tombstones)?;
        }
        columns.push(Arc::new(Int64Array::from(weights)));
        batch_of(with_weight(&self.schema), columns, count)
    }
}

/// The `picks` of `times`. Each of the `tombstones` has the time of its deletion, unless that is missing or before the time of its row.
fn times_with_tombstones(times: &ArrayRef, picks: &UInt32Array, tombstones: &[(usize, u32)]) -> Result<ArrayRef> {
    let micros = timestamps(times)?;
    let mut picks = picks.values().to_vec();
    for &(index, deletion) in tombstones {
        picks[index] = max_by_key(picks[index], deletion, |row| time_at(&micros, *row as usize));
    }
    take(times, &UInt32Array::from(picks), None).map_err(from_arrow)
}

fn time_at(times: &TimestampMicrosecondArray, row: usize) -> Option<Micros> {
    times.is_valid(row).then(|| times.value(row))
}

impl Operator for Upsert {
    fn on_batch(&mut self, batch: Batch, _: &mut Output) -> Result<()> {
        self.pending.push(batch);
        Ok(())
    }

    fn on_epoch(&mut self, _: Epoch, _: Watermark, out: &mut Output) -> Result<()> {
        if self.pending.is_empty() {
            return Ok(());
        }
        let mut rows = concat_batches(&self.input, &std::mem::take(&mut self.pending)).map_err(from_arrow)?;
        if !self.untracked.is_empty() {
            self.add_untracked(&rows)?;
        }
        if !self.stable_positions.is_empty() {
            let kept = self.rows_of_keys(&rows.project(&self.key).map_err(from_arrow)?)?;
            rows = stable_positions::fill(&rows, kept, &self.key, &self.stable_positions)?;
        }
        let keys = self.number_keys(&rows)?;
        let mut changes = self.changes(&rows, &keys)?;
        if self.forwards_deletions {
            let unknown = std::mem::take(&mut changes.unknown);
            push_sliced(take_rows(&rows.project(&self.key).map_err(from_arrow)?, unknown)?, out);
        }
        if let Some(event) = event_column(&self.schema).filter(|_| self.every) {
            self.emit_every_change(&rows, &keys, &changes.before, event, out)?;
        } else if !changes.of_keys.is_empty() {
            push_sliced(self.changelog(&changes, &rows)?, out);
        }
        if let Some(changed) = &mut self.changed {
            let is_first = |key: &u32| !std::mem::replace(&mut self.keys.slots[*key as usize].is_unsaved, true);
            changed.extend(changes.of_keys.iter().map(|change| change.key).filter(is_first));
        }
        let (numbers, kept) = changes.of_keys.iter().filter_map(|change| Some((change.key, change.after?))).unzip();
        self.put(numbers, self.kept_columns(&take_rows(&rows, kept)?))?;
        let weights = changes::weights(&rows);
        self.remove(keys.newest.iter().filter(|(row, _)| weights[*row as usize] <= 0).map(|(_, key)| *key).collect())
    }

    fn track(&mut self) {
        self.changed.get_or_insert_default();
    }

    fn delta(&mut self) -> Result<Delta> {
        let changed = self.changed.as_mut().map(std::mem::take).unwrap_or_default();
        let (kept, deleted): (Vec<u32>, Vec<u32>) =
            changed.iter().partition(|number| self.keys.slots[**number as usize].has_row);
        let deleted = self.deleted(&deleted)?;
        for number in changed {
            self.keys.slots[number as usize].is_unsaved = false;
            self.keys.remove_if_unused(number);
        }
        let untracked = (!self.untracked.is_empty() && !self.untracked_saved)
            .then(|| untracked_table(&self.untracked))
            .transpose()?;
        self.untracked_saved = true;
        Ok(untracked.into_iter().chain(deleted).chain(self.table(&kept)?).collect())
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        for table in saved {
            if table.name == UNTRACKED {
                let rows = table.into_rows(UNTRACKED, &untracked_schema())?;
                let groups = groups(rows.columns(), rows.num_rows())?;
                let numbers = rows.column(0).as_primitive::<Int64Type>();
                self.untracked.extend(groups.into_iter().zip(numbers.values().iter().copied()));
                continue;
            }
            if table.name == DELETED {
                let keys = table.into_rows(DELETED, &self.key_schema()?)?;
                let keys = self.key_coder.convert_columns(keys.columns()).map_err(from_arrow)?;
                self.remove(keys.iter().filter_map(|key| self.keys.find_with_row(key.data())).collect())?;
                continue;
            }
            // earlier releases left each delta with the columns that were read at its time
            let rows = self.with_positions(table)?.into_named_rows(ROWS, &self.schema)?;
            let numbers: Vec<u32> = self.number_keys(&rows)?.newest.into_iter().map(|(_, number)| number).collect();
            if numbers.len() < rows.num_rows() {
                return Err(Error::corrupt("a key has two rows in the saved state"));
            }
            self.put(numbers, rows.columns().to_vec())?;
        }
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        let numbers = self.rows.all();
        let untracked = (!self.untracked.is_empty()).then(|| untracked_table(&self.untracked)).transpose()?;
        Ok(untracked.into_iter().chain(self.table(&numbers)?).collect())
    }

    fn emit_results(&mut self, out: &mut Output) -> Result<()> {
        let numbers = self.rows.all();
        for numbers in numbers.chunks(BATCH_ROWS) {
            let Some(table) = self.table(numbers)? else { continue };
            out.push(added(&table.rows, &with_weight(&self.schema))?);
        }
        Ok(())
    }

    fn rows_of_keys(&self, keys: &Batch) -> Result<Option<Batch>> {
        let keys = self.key_coder.convert_columns(keys.columns()).map_err(from_arrow)?;
        let numbers: BTreeSet<u32> = keys.iter().filter_map(|key| self.keys.find_with_row(key.data())).collect();
        Ok(self.table(&Vec::from_iter(numbers))?.map(|table| table.rows))
    }

    fn state_bytes(&self) -> usize {
        self.rows.bytes() + self.keys.bytes()
    }
}
