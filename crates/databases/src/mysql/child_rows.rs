//! The index that finds the rows of a table which refer to a parent row. It has the rows that the table's splits have given so far.
//!
//! It is filled from the snapshot, or after a restart from the rows that the pipeline keeps. The database cannot be asked instead: by the
//! time that the log shows a parent's deletion, the children are gone.

use super::foreign_keys::Links;
use super::reused_keys::ReusedKeys;
use super::values;
use crate::cdc::{Layout, write_text};
use arrow::datatypes::{DataType, FieldRef};
use arrow::util::display::{ArrayFormatter, FormatOptions};
use highwater_connector::log::RowIndex;
use highwater_core::batch::{Batch, from_arrow};
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use highwater_core::memory::{Account, Purpose};
use mysql::Value;
use mysql::consts::ColumnType;
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hasher};
use std::sync::{Arc, Mutex, MutexGuard};
use unicode_normalization::UnicodeNormalization;

/// Values of [linked columns](Links::columns), each as the JSON that a record has for it.
pub(super) type Values = Vec<String>;

pub(super) const NULL: &str = "null";

/// Estimates for an entry with its share of a B-tree's free room, and for the reference counts and the padding of a row.
const ENTRY_BYTES: usize = 44;
const ROW_OVERHEAD_BYTES: usize = 24;

const TIME_FORMAT: &str = "%Y-%m-%d %H:%M:%S%.6f";

/// The rows of a table whose foreign keys are followed.
pub(super) struct ChildRows {
    pub links: Links,
    /// The positions of the primary key among the linked columns, and those of each foreign key.
    pub primary_key: Vec<usize>,
    pub foreign_keys: Vec<Vec<usize>>,
    fields: Vec<FieldRef>,
    entries: Mutex<Entries>,
    state: Mutex<IndexState>,
    memory: Account,
}

/// Rows, as lines of values, by the hash of some of these.
type Index = BTreeSet<(u64, Arc<str>)>;

#[derive(Default)]
struct Entries {
    by_primary_key: Index,
    /// The hash includes the number of the key.
    by_foreign_key: Index,
    row_bytes: usize,
}

#[derive(Default)]
pub(super) struct IndexState {
    restored_workers: usize,
    pub is_restored: bool,
    pub is_from_snapshot: bool,
    /// The offset before which the snapshot may have the effects of transactions; none until the log is opened.
    pub snapshot_end: Option<u64>,
    /// The end of the log when the server was last asked about rows of the table.
    pub fetched_at: u64,
    pub reused_keys: ReusedKeys,
}

/// The `values` at `positions`.
pub(super) fn project(values: &Values, positions: &[usize]) -> Values {
    positions.iter().map(|position| values[*position].clone()).collect()
}

/// Equal for values that a collation may take for equal: it ignores case, accents and punctuation.
pub(super) fn hash(seed: usize, values: &Values) -> u64 {
    let mut hasher = DefaultHasher::new();
    for value in values {
        hasher.write_usize(seed);
        let letters = value.nfkd().flat_map(char::to_uppercase).filter(|letter| letter.is_alphanumeric());
        letters.for_each(|letter| hasher.write_u32(letter.into()));
    }
    hasher.finish()
}

fn find(index: &Index, hash: u64) -> impl Iterator<Item = &Arc<str>> {
    index.range((hash, Arc::<str>::default())..).take_while(move |(own, _)| *own == hash).map(|(_, row)| row)
}

fn split(row: &Arc<str>) -> Values {
    row.lines().map(str::to_owned).collect()
}

impl ChildRows {
    pub(super) fn new(links: Links, layout: &Layout) -> Self {
        ChildRows {
            primary_key: (0..layout.identity.len()).collect(),
            foreign_keys: links
                .keys
                .iter()
                .map(|key| links.positions(&key.columns).expect("the columns of a key are linked"))
                .collect(),
            fields: links.columns.iter().map(|(_, column)| Arc::clone(&layout.schema.fields()[*column])).collect(),
            links,
            entries: Mutex::default(),
            state: Mutex::default(),
            memory: Account::open(Purpose::Other, "the index for cascading foreign keys (option 'scan.cascades')"),
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, IndexState> {
        lock(&self.state)
    }

    pub(super) fn data_type(&self, position: usize) -> &DataType {
        self.fields[position].data_type()
    }

    /// The server's `value` of type `kind`, for the linked column at `position`.
    pub(super) fn encode(&self, position: usize, value: &Value, kind: ColumnType) -> String {
        let mut json = Vec::new();
        values::write(&mut json, value, kind, self.data_type(position));
        String::from_utf8_lossy(&json).into_owned()
    }

    /// Forgets all rows, including those that are still to be restored.
    pub(super) fn begin_snapshot(&self) {
        let mut state = self.state();
        state.is_from_snapshot = true;
        self.clear();
    }

    pub(super) fn clear(&self) {
        *lock(&self.entries) = Entries::default();
        self.memory.set_used(0);
    }

    /// The row that has the primary key of `values`.
    pub(super) fn get(&self, values: &Values) -> Option<Values> {
        let key = project(values, &self.primary_key);
        find(&lock(&self.entries).by_primary_key, hash(0, &key)).map(split).find(|row| row.starts_with(&key))
    }

    /// Adds a row, or replaces that of its primary key.
    pub(super) fn insert(&self, values: &Values) {
        self.remove(values);
        self.update_entries(values, true);
    }

    /// Removes the row that has the primary key of `values`.
    pub(super) fn remove(&self, values: &Values) {
        if let Some(row) = self.get(values) {
            self.update_entries(&row, false);
        }
    }

    fn update_entries(&self, values: &Values, is_added: bool) {
        let update = |index: &mut Index, entry| if is_added { index.insert(entry) } else { index.remove(&entry) };
        let row: Arc<str> = values.join("\n").into();
        let mut entries = lock(&self.entries);
        for (key, positions) in self.foreign_keys.iter().enumerate() {
            if positions.iter().all(|position| values[*position] != NULL) {
                update(&mut entries.by_foreign_key, (hash(key, &project(values, positions)), Arc::clone(&row)));
            }
        }
        let bytes = ROW_OVERHEAD_BYTES + row.len();
        if update(&mut entries.by_primary_key, (hash(0, &project(values, &self.primary_key)), row)) {
            entries.row_bytes = if is_added { entries.row_bytes + bytes } else { entries.row_bytes - bytes };
        }
        let count = entries.by_primary_key.len() + entries.by_foreign_key.len();
        self.memory.set_used((entries.row_bytes + count * ENTRY_BYTES) as u64);
    }

    /// The rows whose foreign key number `key` has `values`, or others that a collation may take for them.
    pub(super) fn candidates(&self, key: usize, values: &Values) -> Vec<Values> {
        find(&lock(&self.entries).by_foreign_key, hash(key, values)).map(split).collect()
    }

    /// The rows that violate the foreign key with index `key`. It references the columns of `parent` at `positions`.
    pub(super) fn orphans(&self, key: usize, parent: &ChildRows, positions: &[usize]) -> Vec<Values> {
        let mut known = Vec::from_iter(
            lock(&parent.entries).by_primary_key.iter().map(|(_, row)| hash(key, &project(&split(row), positions))),
        );
        known.sort_unstable();
        let entries = lock(&self.entries);
        let unknown = entries
            .by_foreign_key
            .iter()
            .filter(|(own, _)| known.binary_search(own).is_err())
            .map(|(own, row)| (*own, split(row)));
        unknown
            .filter(|(own, row)| *own == hash(key, &project(row, &self.foreign_keys[key])))
            .map(|(_, row)| row)
            .collect()
    }
}

impl RowIndex for ChildRows {
    fn restore(&self, rows: &Batch) -> Result<()> {
        let options =
            FormatOptions::new().with_timestamp_format(Some(TIME_FORMAT)).with_timestamp_tz_format(Some(TIME_FORMAT));
        let mut columns = Vec::new();
        for field in &self.fields {
            let missing = || Error::internal(format!("the kept rows have no column \"{}\"", field.name()));
            let column = rows.column_by_name(field.name()).ok_or_else(missing)?;
            columns.push((column, ArrayFormatter::try_new(column.as_ref(), &options).map_err(from_arrow)?));
        }
        let state = self.state();
        for row in (0..rows.num_rows()).filter(|_| !state.is_from_snapshot) {
            let values = Values::from_iter(columns.iter().map(|(column, texts)| {
                if column.is_null(row) {
                    NULL.to_owned()
                } else {
                    encode_kept(&texts.value(row).to_string(), column.data_type())
                }
            }));
            // the rest of a resumable snapshot is newer
            if self.get(&values).is_none() {
                self.insert(&values);
            }
        }
        Ok(())
    }

    fn finish_restore(&self, workers: usize) {
        let mut state = self.state();
        state.restored_workers += 1;
        state.is_restored = state.restored_workers >= workers;
    }
}

/// Arrow's `text` of a value, as [`ChildRows::encode`] gives it.
fn encode_kept(text: &str, data_type: &DataType) -> String {
    let zero_fraction = match data_type {
        DataType::Timestamp(..) => ".000000",
        DataType::Float32 | DataType::Float64 => ".0",
        _ => "",
    };
    let mut json = Vec::new();
    write_text(&mut json, text.strip_suffix(zero_fraction).unwrap_or(text).as_bytes());
    String::from_utf8_lossy(&json).into_owned()
}
