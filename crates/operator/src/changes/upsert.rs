//! Turns upserts into a changelog: for each key that changes, its old row with weight -1 and its new row with weight +1.
//!
//! Of a key's rows in an epoch only the last one counts. They arrive in the order of their records: all come from one split, and edges keep
//! the order. A row of weight -1 deletes its key; a row that equals the key's present one changes nothing. If every row counts, rows before
//! the last one are added and retracted at once. State: the row of each key. A delta has the keys that were deleted since the last delta,
//! and the new rows of the others that changed.
//!
//! The first release forwarded changes of `debezium-json` without keeping rows. After a restart from such a checkpoint those rows are
//! *untracked*: if a key has no row here, the first row of it that is retracted is the one that was forwarded.

use super::stable_positions;
use crate::aggregate::panes::timestamps;
use crate::aggregate::windowed::push_sliced;
use crate::rows::segments::Segments;
use crate::rows::{Bytes, FastMap, FastSet};
use arrow::array::{Array, ArrayRef, AsArray, Int64Array, TimestampMicrosecondArray, UInt32Array, new_null_array};
use arrow::compute::{concat, concat_batches, take, take_arrays};
use arrow::datatypes::{DataType, Field, Fields, Int64Type, Schema, SchemaRef};
use arrow::row::{RowConverter, Rows, SortField};
use highwater_core::batch::changes::{self, added};
use highwater_core::batch::keys::{KEY_GROUPS, hash_keys};
use highwater_core::batch::with_weight;
use highwater_core::batch::{BATCH_ROWS, Batch, batch_of, from_arrow, take_rows};
use highwater_core::error::{Error, Result};
use highwater_core::state::{Delta, Table};
use highwater_core::time::{Epoch, Micros, Watermark};
use highwater_plan::operator::{Operator, Output};
use highwater_plan::{Position, StablePosition};
use std::cmp::max_by_key;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Names of the tables in a delta.
#[doc(hidden)]
pub const DELETED: &str = "gone";
#[doc(hidden)]
pub const ROWS: &str = "rows";
#[doc(hidden)]
pub const UNTRACKED: &str = "untracked";

/// A key's columns, in Arrow's row encoding.
type Key = Bytes;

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
    keys: RowConverter,
    values: RowConverter,
    /// The number of each key that has a row. `free` has numbers that can be used again.
    numbers: FastMap<Key, u32>,
    free: Vec<u32>,
    rows: Segments,
    /// Rows of the open epoch.
    pending: Vec<Batch>,
    /// Keys that changed since the last delta; None if the pipeline takes no deltas.
    changed: Option<FastSet<Key>>,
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
    key: Key,
    /// Place of the key's old row among the old rows of all changed keys; None if it had none.
    before: Option<u32>,
    /// Places in the epoch of rows that were replaced within it, and of deletions that get tombstones; empty unless every row counts.
    between: Vec<u32>,
    /// Place in the epoch of the key's new row; None if the key is deleted.
    after: Option<u32>,
}

impl Upsert {
    /// Makes the operator for rows of `input`, which includes the weight. `key` are the columns that identify a row. `every` is true if
    /// every row of a key counts, false if only the last one of an epoch does. The output has the columns of `schema`, followed by the
    /// weight.
    pub fn new(key: &[usize], every: bool, input: SchemaRef, schema: &SchemaRef) -> Result<Self> {
        let converter = |columns: &mut dyn Iterator<Item = usize>| {
            let field = |column: usize| SortField::new(schema.field(column).data_type().clone());
            RowConverter::new(columns.map(field).collect()).map_err(from_arrow)
        };
        Ok(Upsert {
            keys: converter(&mut key.iter().copied())?,
            values: converter(&mut (0..schema.fields().len()))?,
            key: key.to_vec(),
            every,
            repeats: false,
            forwards_deletions: false,
            tombstone_time: None,
            keeps_only_keys: false,
            stable_positions: Vec::new(),
            input,
            schema: Arc::clone(schema),
            numbers: FastMap::default(),
            free: Vec::new(),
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
            let first = self.untracked.contains_key(group) && !self.numbers.contains_key(key) && met.insert(key);
            if first && weights.value(row) < 0 {
                found.push(row as u32);
            }
        }
        for row in &found {
            numbers.push(self.number(keys.row(*row as usize).data().into()));
        }
        let found = take_rows(rows, found)?;
        self.rows.put(numbers, found.columns()[..found.num_columns() - 1].to_vec())
    }

    fn keys_of(&self, rows: &Batch) -> Result<Rows> {
        let columns: Vec<ArrayRef> = self.key.iter().map(|column| Arc::clone(rows.column(*column))).collect();
        self.keys.convert_columns(&columns).map_err(from_arrow)
    }

    /// The number of `key`; assigns one if it has none.
    fn number(&mut self, key: Key) -> u32 {
        let (free, next) = (&mut self.free, self.numbers.len() as u32);
        // the numbers in use and the free ones together have no gaps
        let fresh = |free: &mut Vec<u32>| free.pop().unwrap_or(next);
        *self.numbers.entry(key).or_insert_with(|| fresh(free))
    }

    /// Removes the rows of `keys`.
    fn remove(&mut self, keys: impl Iterator<Item = Key>) -> Result<()> {
        let numbers: Vec<u32> = keys.filter_map(|key| self.numbers.remove(&key)).collect();
        self.rows.remove(numbers.iter().map(|number| *number as usize))?;
        self.free.extend(numbers);
        Ok(())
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

    /// Makes the table of deleted `keys`.
    fn deleted(&self, keys: &[&Key]) -> Result<Option<Table>> {
        let parser = self.keys.parser();
        let columns = self.keys.convert_rows(keys.iter().map(|key| parser.parse(key))).map_err(from_arrow)?;
        let schema = self.key_schema()?;
        let rows = batch_of(Arc::clone(&schema), columns, keys.len())?;
        Table::of_batches(DELETED, &schema, &[rows], (0..self.key.len()).collect())
    }

    /// Works out the change of each key in `rows`. Also returns the old rows of those keys, as columns, and the places in `rows` of
    /// deletions that find no row.
    fn changes(&self, rows: &Batch) -> Result<(Vec<Change>, Vec<ArrayRef>, Vec<u32>)> {
        let weights = rows.column(rows.num_columns() - 1).as_primitive::<Int64Type>();
        let keys = self.keys_of(rows)?;
        let mut last: FastMap<&[u8], u32> = FastMap::with_capacity_and_hasher(rows.num_rows(), Default::default());
        let mut between: FastMap<u32, Vec<u32>> = FastMap::default();
        let times = self.tombstone_time.map(|time| timestamps(rows.column(time))).transpose()?;
        // the old row of an update has the time of the new one
        let leaves_gap = |deletion: usize, next: usize| {
            times
                .as_ref()
                .is_some_and(|times| weights.value(next) < 0 || time_at(times, deletion) != time_at(times, next))
        };
        for row in 0..rows.num_rows() {
            let replaced = last.insert(keys.row(row).data(), row as u32);
            if let Some(replaced) = replaced.filter(|_| self.every) {
                let mut rows = between.remove(&replaced).unwrap_or_default();
                let counts = weights.value(replaced as usize) > 0 || leaves_gap(replaced as usize, row);
                rows.extend(counts.then_some(replaced));
                between.insert(row as u32, rows);
            }
        }
        let mut newest: Vec<u32> = last.into_values().collect();
        newest.sort_unstable();
        let old: Vec<Option<u32>> =
            newest.iter().map(|&row| self.numbers.get(keys.row(row as usize).data()).copied()).collect();
        let before = self.rows.get(old.iter().flatten().map(|number| *number as usize))?;
        let encode = |columns: &[ArrayRef]| self.values.convert_columns(columns).map_err(from_arrow);
        let previous = if before.is_empty() { None } else { Some(encode(&before)?) };
        let picks = UInt32Array::from(newest.clone());
        let has = rows.columns()[..rows.num_columns() - 1].iter();
        let has = has.map(|column| take(column, &picks, None).map_err(from_arrow)).collect::<Result<Vec<_>>>()?;
        let has = encode(&has)?;
        let (mut changes, mut unknown) = (Vec::new(), Vec::new());
        let mut places = 0..;
        for (at, (&row, old)) in newest.iter().zip(&old).enumerate() {
            let before = old.and_then(|_| places.next());
            let stays = weights.value(row as usize) > 0;
            let before = before.filter(|_| !(stays && self.keeps_only_keys));
            let same = match (&previous, before) {
                (Some(previous), Some(before)) => {
                    stays && !self.repeats && previous.row(before as usize) == has.row(at)
                }
                _ => !stays,
            };
            let mut between = between.remove(&row).unwrap_or_default();
            unknown.extend((!stays && before.is_none()).then_some(row));
            if !same || !between.is_empty() {
                let key = keys.row(row as usize).data().into();
                between.extend((!stays && times.is_some()).then_some(row));
                changes.push(Change { key, before, between, after: stays.then_some(row) });
            }
        }
        Ok((changes, before, unknown))
    }

    /// Makes the changelog of `changes`: rows with weights, taken from the old rows `before` and the epoch's `rows`.
    fn changelog(&self, changes: &[Change], before: &[ArrayRef], rows: &Batch) -> Result<Batch> {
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
        for change in changes {
            picks.extend(change.before);
            weights.extend(change.before.map(|_| -1));
            let mut present = change.before;
            for row in &change.between {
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
        let (changes, before, unknown) = self.changes(&rows)?;
        if self.forwards_deletions {
            push_sliced(take_rows(&rows.project(&self.key).map_err(from_arrow)?, unknown)?, out);
        }
        if changes.is_empty() {
            return Ok(());
        }
        push_sliced(self.changelog(&changes, &before, &rows)?, out);
        if let Some(changed) = &mut self.changed {
            changed.extend(changes.iter().map(|change| change.key.clone()));
        }
        let (mut deleted, mut kept, mut numbers) = (Vec::new(), Vec::new(), Vec::new());
        for change in changes {
            match change.after {
                None => deleted.push(change.key),
                Some(row) => {
                    kept.push(row);
                    numbers.push(self.number(change.key));
                }
            }
        }
        let kept = take_rows(&rows, kept)?;
        self.rows.put(numbers, self.kept_columns(&kept))?;
        self.remove(deleted.into_iter())
    }

    fn track(&mut self) {
        self.changed.get_or_insert_default();
    }

    fn delta(&mut self) -> Result<Delta> {
        let changed = self.changed.as_mut().map(std::mem::take).unwrap_or_default();
        let (mut deleted, mut numbers) = (Vec::new(), Vec::new());
        for key in &changed {
            match self.numbers.get(key) {
                Some(number) => numbers.push(*number),
                None => deleted.push(key),
            }
        }
        let untracked = (!self.untracked.is_empty() && !self.untracked_saved)
            .then(|| untracked_table(&self.untracked))
            .transpose()?;
        self.untracked_saved = true;
        Ok(untracked.into_iter().chain(self.deleted(&deleted)?).chain(self.table(&numbers)?).collect())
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
                let keys = self.keys.convert_columns(keys.columns()).map_err(from_arrow)?;
                let keys: Vec<Key> = keys.iter().map(|key| key.data().into()).collect();
                self.remove(keys.into_iter())?;
                continue;
            }
            // earlier releases left each delta with the columns that were read at its time
            let rows = self.with_positions(table)?.into_named_rows(ROWS, &self.schema)?;
            let keys = self.keys_of(&rows)?;
            let numbers: Vec<u32> = keys.iter().map(|key| self.number(key.data().into())).collect();
            if numbers.iter().collect::<BTreeSet<_>>().len() < numbers.len() {
                return Err(Error::corrupt("a key has two rows in the saved state"));
            }
            self.rows.restore(numbers, rows.columns().to_vec())?;
        }
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        let mut numbers: Vec<u32> = self.numbers.values().copied().collect();
        numbers.sort_unstable();
        let untracked = (!self.untracked.is_empty()).then(|| untracked_table(&self.untracked)).transpose()?;
        Ok(untracked.into_iter().chain(self.table(&numbers)?).collect())
    }

    fn emit_results(&mut self, out: &mut Output) -> Result<()> {
        let mut numbers: Vec<u32> = self.numbers.values().copied().collect();
        numbers.sort_unstable();
        for numbers in numbers.chunks(BATCH_ROWS) {
            let Some(table) = self.table(numbers)? else { continue };
            out.push(added(&table.rows, &with_weight(&self.schema))?);
        }
        Ok(())
    }

    fn rows_of_keys(&self, keys: &Batch) -> Result<Option<Batch>> {
        let keys = self.keys.convert_columns(keys.columns()).map_err(from_arrow)?;
        let numbers: BTreeSet<u32> = keys.iter().filter_map(|key| self.numbers.get(key.data()).copied()).collect();
        Ok(self.table(&Vec::from_iter(numbers))?.map(|table| table.rows))
    }

    fn state_bytes(&self) -> usize {
        self.rows.bytes() + self.numbers.capacity() * size_of::<(Key, u32)>()
    }
}
