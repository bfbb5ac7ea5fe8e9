//! Multisets of values of any type, as a search tree for each group.

use super::flat::{Flat, ends_of};
use arrow::array::ArrayRef;
use arrow::datatypes::DataType;
use arrow::row::{RowConverter, SortField};
use datafusion_common::Result;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

/// The multiplicity of each value, by the value in Arrow's row format, whose order is that of the values.
type Tree = BTreeMap<Box<[u8]>, i64>;

pub(super) struct Trees {
    converter: RowConverter,
    groups: Vec<Tree>,
    /// The size of all entries, in bytes.
    bytes: usize,
}

fn entry_bytes(value: &[u8]) -> usize {
    value.len() + size_of::<(Box<[u8]>, i64)>()
}

impl Trees {
    pub fn new(element: DataType) -> Result<Self> {
        Ok(Trees { converter: RowConverter::new(vec![SortField::new(element)])?, groups: Vec::new(), bytes: 0 })
    }

    pub fn resize(&mut self, groups: usize) {
        self.groups.resize_with(groups, Tree::new);
    }

    /// Applies `changes`, each of which has a group, the index of one of `values`, and the number of times that this is added.
    pub fn add(&mut self, values: &ArrayRef, changes: impl Iterator<Item = (usize, usize, i64)>) -> Result<()> {
        let rows = self.converter.convert_columns(&[Arc::clone(values)])?;
        for (group, index, count) in changes {
            let value = rows.row(index);
            let known = &mut self.groups[group];
            if let Some(present) = known.get_mut(value.as_ref()).filter(|present| **present + count != 0) {
                *present += count;
                continue;
            }
            match known.entry(value.as_ref().into()) {
                Entry::Occupied(occupied) => {
                    self.bytes -= entry_bytes(occupied.key());
                    occupied.remove();
                }
                Entry::Vacant(new) => {
                    self.bytes += entry_bytes(new.key());
                    new.insert(count);
                }
            }
        }
        Ok(())
    }

    /// Reads the first `count` groups.
    pub fn read(&self, count: usize) -> Result<Flat> {
        let groups = &self.groups[..count];
        let ends = ends_of(groups.iter().map(Tree::len))?;
        let parser = self.converter.parser();
        let rows = groups.iter().flat_map(Tree::keys).map(|value| parser.parse(value));
        let values = self.converter.convert_rows(rows)?.remove(0);
        Ok(Flat { values, counts: groups.iter().flat_map(Tree::values).copied().collect(), ends })
    }

    /// Removes the first `count` groups.
    pub fn remove(&mut self, count: usize) {
        let values = self.groups.drain(..count).flat_map(Tree::into_keys);
        self.bytes -= values.map(|value| entry_bytes(&value)).sum::<usize>();
        self.groups.shrink_to_fit();
    }

    pub fn bytes(&self) -> usize {
        self.bytes + self.groups.capacity() * size_of::<Tree>()
    }
}
