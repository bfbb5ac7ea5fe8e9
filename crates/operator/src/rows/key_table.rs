//! State by key, in a vector: the keys of a batch are looked up together, and then stand for their places.

use super::flagged_indices;
use arrow::array::{ArrayRef, UInt32Array};
use arrow::compute::take_arrays;
use arrow::datatypes::{DataType, Field, Fields, Schema};
use highwater_core::batch::{Batch, from_arrow, with_types};
use highwater_core::error::Result;
use highwater_plan::expr::Groups;
use std::sync::Arc;

/// Fewest new keys between two searches for unused ones, so that small tables are not rebuilt all the time.
const UNUSED_KEYS_MIN: usize = if cfg!(test) { 2 } else { 1024 };

/// Interns keys to consecutive numbers, and has a value for each.
pub struct KeyTable<T> {
    keys: Groups,
    /// By key number, `values_per_key` for each.
    pub values: Vec<T>,
    values_per_key: usize,
    /// The number of keys when unused ones were last looked for.
    checked: usize,
}

/// An interner for the columns `keys` of `input`. It uses 64-bit offsets, as all distinct keys are one array, which may exceed 2 GiB.
pub fn key_numbers(input: &Schema, keys: &[usize]) -> Result<Groups> {
    let field = |key: &usize| {
        let large = match input.field(*key).data_type() {
            DataType::Utf8 => DataType::LargeUtf8,
            DataType::Binary => DataType::LargeBinary,
            other => other.clone(),
        };
        Field::new("key", large, true)
    };
    Groups::new(Arc::new(Schema::new(keys.iter().map(field).collect::<Fields>())))
}

/// The columns `columns` of `rows`.
pub fn columns_of(rows: &Batch, columns: &[usize]) -> Vec<ArrayRef> {
    columns.iter().map(|column| Arc::clone(rows.column(*column))).collect()
}

impl<T: Default> KeyTable<T> {
    /// An empty table for keys with the types of the columns `keys` of `input`.
    pub fn new(input: &Schema, keys: &[usize]) -> Result<Self> {
        Ok(KeyTable { keys: key_numbers(input, keys)?, values: Vec::new(), values_per_key: 1, checked: 0 })
    }

    /// Gives each key of an empty table several adjacent values.
    pub fn with_values_per_key(self, values_per_key: usize) -> Self {
        KeyTable { values_per_key, ..self }
    }

    /// The values of the key with this number.
    pub fn values_of(&self, key: usize) -> &[T] {
        &self.values[key * self.values_per_key..][..self.values_per_key]
    }

    /// As [`KeyTable::values_of`], for changing them.
    pub fn values_of_mut(&mut self, key: usize) -> &mut [T] {
        &mut self.values[key * self.values_per_key..][..self.values_per_key]
    }

    /// The keys with these `numbers`, in the types of [`key_numbers`].
    pub fn keys_of(&self, numbers: &[usize]) -> Result<Vec<ArrayRef>> {
        self.keys.keys_of(numbers)
    }

    /// The number of the key of each of `rows` rows. A new key gets the default value.
    pub fn numbers(&mut self, keys: &[ArrayRef], rows: usize) -> Result<Vec<usize>> {
        let mut numbers = Vec::new();
        self.keys.intern(&with_types(keys, self.keys.schema())?, rows, &mut numbers)?;
        self.values.resize_with(self.keys.len() * self.values_per_key, T::default);
        Ok(numbers)
    }

    /// Removes the unused keys once they are more than a quarter of all, at amortized constant cost. That renumbers the others.
    pub fn remove_unused(&mut self, is_used: impl Fn(&T) -> bool) -> Result<()> {
        if self.keys.len() < 2 * self.checked + UNUSED_KEYS_MIN {
            return Ok(());
        }
        let is_used: Vec<bool> =
            self.values.chunks(self.values_per_key).map(|values| values.iter().any(&is_used)).collect();
        if 4 * is_used.iter().filter(|is_used| **is_used).count() < 3 * self.keys.len() {
            self.retain(&is_used)?;
        }
        self.checked = self.keys.len();
        Ok(())
    }

    /// Keeps the keys whose flags in `is_kept` are set, and numbers them from 0 in their order.
    pub fn retain(&mut self, is_kept: &[bool]) -> Result<()> {
        let width = self.values_per_key;
        let kept = flagged_indices(is_kept);
        let count = kept.len();
        for (new, old) in kept.iter().enumerate() {
            (0..width).for_each(|value| self.values.swap(new * width + value, *old as usize * width + value));
        }
        self.values.truncate(count * width);
        self.values.shrink_to(2 * count * width);
        let keys = take_arrays(&self.keys.drain()?, &UInt32Array::from(kept), None).map_err(from_arrow)?;
        self.keys.intern(&keys, count, &mut Vec::new())
    }

    /// Memory in use, in bytes, without what the values point to.
    pub fn bytes(&self) -> usize {
        self.keys.bytes() + size_of_val(self.values.as_slice())
    }
}
