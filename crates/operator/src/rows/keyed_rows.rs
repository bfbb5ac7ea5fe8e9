//! State with one row for each key, and its deltas: the keys that were removed, and the rows of the others that have changed.

use super::free_list::FreeList;
use super::segments::Segments;
use super::{Bytes, FastMap, FastSet};
use arrow::array::{ArrayRef, new_null_array};
use arrow::compute::interleave;
use arrow::datatypes::{Fields, Schema, SchemaRef};
use highwater_core::batch::coder::{Coder, EncodedRows};
use highwater_core::batch::{batch_of, from_arrow, with_types};
use highwater_core::error::Result;
use highwater_core::state::{Delta, Table};
use std::sync::Arc;

/// Names of the tables in a delta. The rows have the columns of the key, then the values.
const ROWS: &str = "keyed";
const REMOVED: &str = "removed";

/// Values by key. Keys are in Arrow's row encoding.
pub struct KeyedRows {
    schema: SchemaRef,
    key_schema: SchemaRef,
    value_schema: Schema,
    coder: Coder,
    numbers: FastMap<Bytes, u32>,
    free: FreeList,
    values: Segments,
    /// Keys that have changed since the last delta; None if the pipeline takes no deltas.
    changed: Option<FastSet<Bytes>>,
}

impl KeyedRows {
    /// An empty state. The `values` must be nullable.
    pub fn new(keys: Fields, values: Fields) -> Result<Self> {
        let schema = Arc::new(Schema::new(keys.iter().chain(&values).cloned().collect::<Fields>()));
        Ok(KeyedRows {
            coder: Coder::new(&schema, (0..keys.len()).collect())?,
            key_schema: Arc::new(Schema::new(keys)),
            value_schema: Schema::new(values),
            schema,
            numbers: FastMap::default(),
            free: FreeList::default(),
            values: Segments::default(),
            changed: None,
        })
    }

    pub fn encode(&self, keys: &[ArrayRef]) -> Result<EncodedRows> {
        self.coder.encode_columns(keys)
    }

    pub fn decode(&self, keys: &[&[u8]]) -> Result<Vec<ArrayRef>> {
        with_types(&self.coder.decode(keys.iter().copied())?, &self.key_schema)
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.numbers.contains_key(key)
    }

    /// All keys, in no order.
    pub fn keys(&self) -> Vec<&[u8]> {
        self.numbers.keys().map(|key| key.as_slice()).collect()
    }

    /// The values of `keys`; NULL for a key that has none.
    pub fn get(&self, keys: &[&[u8]]) -> Result<Vec<ArrayRef>> {
        let numbers: Vec<Option<usize>> = keys.iter().map(|key| Some(*self.numbers.get(*key)? as usize)).collect();
        if numbers.iter().all(Option::is_none) {
            let nulls = self.value_schema.fields().iter().map(|field| new_null_array(field.data_type(), keys.len()));
            return Ok(nulls.collect());
        }
        let found = self.values.get(numbers.iter().flatten().copied())?;
        let mut rows = 0..;
        let places: Vec<(usize, usize)> =
            numbers.iter().map(|number| number.and_then(|_| rows.next()).map_or((1, 0), |row| (0, row))).collect();
        let padded = |found: &ArrayRef| interleave(&[found, &new_null_array(found.data_type(), 1)], &places);
        found.iter().map(|found| padded(found).map_err(from_arrow)).collect()
    }

    /// Sets the `values` of `keys`, which must be distinct.
    pub fn put(&mut self, keys: &[&[u8]], values: &[ArrayRef]) -> Result<()> {
        self.changed.iter_mut().for_each(|changed| changed.extend(keys.iter().map(|key| Bytes::from(*key))));
        let number = |key: &&[u8]| *self.numbers.entry(Bytes::from(*key)).or_insert_with(|| self.free.allocate());
        let numbers = keys.iter().map(number).collect();
        self.values.put(numbers, with_types(values, &self.value_schema)?)
    }

    pub fn remove(&mut self, keys: &[&[u8]]) -> Result<()> {
        let (keys, numbers): (Vec<Bytes>, Vec<u32>) =
            keys.iter().filter_map(|key| self.numbers.remove_entry(*key)).unzip();
        if let Some(changed) = &mut self.changed {
            changed.extend(keys);
        }
        self.values.remove(numbers.iter().map(|number| *number as usize))?;
        self.free.release(numbers);
        Ok(())
    }

    pub fn track(&mut self) {
        self.changed.get_or_insert_default();
    }

    pub fn delta(&mut self) -> Result<Delta> {
        let changed = self.changed.as_mut().map(std::mem::take).unwrap_or_default();
        let (kept, removed): (Vec<&[u8]>, Vec<&[u8]>) =
            changed.iter().map(Bytes::as_slice).partition(|key| self.contains(key));
        let removed = self.table(REMOVED, &self.key_schema, self.decode(&removed)?, removed.len())?;
        Ok(removed.into_iter().chain(self.rows_of(&kept)?).collect())
    }

    pub fn snapshot(&self) -> Result<Delta> {
        Ok(self.rows_of(&self.keys())?.into_iter().collect())
    }

    /// Applies a table of a delta.
    pub fn restore(&mut self, table: Table) -> Result<()> {
        let is_removal = table.name == REMOVED;
        let rows = if is_removal {
            table.into_rows(REMOVED, &self.key_schema)?
        } else {
            table.into_rows(ROWS, &self.schema)?
        };
        let (keys, values) = rows.columns().split_at(self.key_schema.fields().len());
        let encoded = self.encode(keys)?;
        let keys: Vec<&[u8]> = (0..rows.num_rows()).map(|row| encoded.row(row)).collect();
        let changed = self.changed.take();
        let restored = if is_removal { self.remove(&keys) } else { self.put(&keys, values) };
        self.changed = changed;
        restored
    }

    /// Memory in use, in bytes. One key stands for all, so that measuring does not walk over them.
    pub fn bytes(&self) -> usize {
        let on_heap = self.numbers.keys().next().filter(|key| key.spilled()).map_or(0, |key| key.len());
        self.values.bytes() + self.numbers.capacity() * size_of::<(Bytes, u32)>() + self.numbers.len() * on_heap
    }

    fn rows_of(&self, keys: &[&[u8]]) -> Result<Option<Table>> {
        self.table(ROWS, &self.schema, [self.decode(keys)?, self.get(keys)?].concat(), keys.len())
    }

    fn table(&self, name: &str, schema: &SchemaRef, columns: Vec<ArrayRef>, rows: usize) -> Result<Option<Table>> {
        let rows = batch_of(Arc::clone(schema), columns, rows)?;
        Table::of_batches(name, schema, &[rows], (0..self.key_schema.fields().len()).collect())
    }
}
