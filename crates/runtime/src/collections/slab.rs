//! Memory layout of arrangements: the bytes of all rows of a batch are in one buffer. So a merge of batches copies memory and
//! frees no single rows, and a row costs its bytes and an offset.

use super::Row;
use differential_dataflow::trace::implementations::{BatchContainer, OffsetList};
use std::ops::Deref;
use timely::container::PushInto;

/// A row in an arrangement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Slice<'a>(pub &'a [u8]);

impl Deref for Slice<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.0
    }
}

impl PartialEq<&Row> for Slice<'_> {
    fn eq(&self, other: &&Row) -> bool {
        self.0 == other.as_ref()
    }
}

/// Rows in one buffer, one after the other.
pub struct Slab {
    /// End of each row in `bytes`.
    ends: OffsetList,
    bytes: Vec<u8>,
}

impl Slab {
    /// Memory in use, in bytes, with an offset for each row in the next layer of its batch.
    pub fn bytes(&self) -> usize {
        self.bytes.len() + self.ends.len() * 2 * size_of::<u32>()
    }

    fn push(&mut self, row: &[u8]) {
        self.bytes.extend_from_slice(row);
        self.ends.push(self.bytes.len());
    }
}

impl PushInto<Slice<'_>> for Slab {
    fn push_into(&mut self, row: Slice<'_>) {
        self.push(row.0);
    }
}

impl PushInto<Row> for Slab {
    fn push_into(&mut self, row: Row) {
        self.push(&row);
    }
}

impl BatchContainer for Slab {
    type Owned = Row;
    type ReadItem<'a> = Slice<'a>;

    fn into_owned(item: Slice<'_>) -> Row {
        item.0.into()
    }

    fn push_ref(&mut self, item: Slice<'_>) {
        self.push(item.0);
    }

    fn push_own(&mut self, item: &Row) {
        self.push(item);
    }

    fn clear(&mut self) {
        self.ends.clear();
        self.bytes.clear();
    }

    fn with_capacity(size: usize) -> Self {
        Slab { ends: OffsetList::with_capacity(size), bytes: Vec::new() }
    }

    fn merge_capacity(one: &Self, other: &Self) -> Self {
        Slab {
            ends: OffsetList::with_capacity(one.ends.len() + other.ends.len()),
            bytes: Vec::with_capacity(one.bytes.len() + other.bytes.len()),
        }
    }

    fn reborrow<'b, 'a: 'b>(item: Slice<'a>) -> Slice<'b> {
        item
    }

    fn index(&self, index: usize) -> Slice<'_> {
        let start = if index == 0 { 0 } else { self.ends.index(index - 1) };
        Slice(&self.bytes[start..self.ends.index(index)])
    }

    fn len(&self) -> usize {
        self.ends.len()
    }
}

/// Containers of an arrangement by key: keys, other columns, times, weights, offsets.
pub type KeyedLayout<T> = (Slab, Slab, Vec<T>, Vec<i64>, OffsetList);
