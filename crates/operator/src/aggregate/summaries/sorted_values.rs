//! An order-statistic B-tree: a multiset of encoded values, in which adding, removing and finding the n-th take logarithmic time.

/// A node with more entries is split. Nodes are not merged, but they shrink, and an empty one is removed.
const ENTRIES_MAX: usize = if cfg!(test) { 4 } else { 64 };

/// The multiset.
#[derive(Default)]
pub struct SortedValues {
    root: Node,
    /// The size of the entries of all leaves.
    entry_bytes: usize,
}

/// A leaf has an entry for each value. An inner node has one for each child, with a lower bound of its values. The bound of its first
/// child is never read.
#[derive(Default)]
struct Node {
    /// The values of the entries, one after the other.
    bytes: Vec<u8>,
    entries: Vec<Entry>,
    children: Vec<Node>,
}

struct Entry {
    /// The end of its value in [`Node::bytes`].
    end: usize,
    /// The number of copies of the value, or of all values in the child.
    copies: i64,
}

impl SortedValues {
    /// Adds `weight` copies of `value`, or removes some that it has. Returns the number of copies before.
    pub fn add(&mut self, value: &[u8], weight: i64) -> i64 {
        let before = self.root.add(value, weight);
        if before == 0 {
            self.entry_bytes += size_of::<Entry>() + value.len();
        } else if before + weight == 0 {
            self.entry_bytes -= size_of::<Entry>() + value.len();
        }
        if self.root.entries.len() > ENTRIES_MAX {
            let full = std::mem::take(&mut self.root);
            self.root.insert_child(0, full);
            self.root.split_child(0);
        } else if self.root.children.len() == 1 {
            self.root = self.root.children.remove(0);
        }
        before
    }

    /// The value that has `rank` copies before it.
    pub fn nth(&self, mut rank: i64) -> Option<&[u8]> {
        let mut node = &self.root;
        loop {
            let mut index = 0;
            while rank >= node.entries.get(index)?.copies {
                rank -= node.entries[index].copies;
                index += 1;
            }
            match node.children.get(index) {
                Some(child) => node = child,
                None => return Some(node.value(index)),
            }
        }
    }

    /// Calls `each` with every value and the number of its copies, in ascending order.
    pub fn for_each<'a>(&'a self, each: &mut dyn FnMut(&'a [u8], i64)) {
        self.root.for_each(each);
    }

    /// Approximate memory in use, in bytes. A node is about two thirds full.
    pub fn bytes(&self) -> usize {
        self.entry_bytes * 3 / 2
    }
}

impl Node {
    fn start(&self, index: usize) -> usize {
        index.checked_sub(1).map_or(0, |previous| self.entries[previous].end)
    }

    fn value(&self, index: usize) -> &[u8] {
        &self.bytes[self.start(index)..self.entries[index].end]
    }

    /// The index of the first entry from `low` on that is greater than `value`.
    fn upper_bound(&self, mut low: usize, value: &[u8]) -> usize {
        let mut high = self.entries.len();
        while low < high {
            let middle = low.midpoint(high);
            if self.value(middle) <= value {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }

    fn add(&mut self, value: &[u8], weight: i64) -> i64 {
        let is_leaf = self.children.is_empty();
        let next = self.upper_bound(usize::from(!is_leaf), value);
        if is_leaf && (next == 0 || self.value(next - 1) != value) {
            self.insert(next, value, weight);
            return 0;
        }
        let index = next - 1;
        let before = if is_leaf { self.entries[index].copies } else { self.children[index].add(value, weight) };
        self.entries[index].copies += weight;
        if self.entries[index].copies == 0 {
            self.remove(index);
        } else if !is_leaf && self.children[index].entries.len() > ENTRIES_MAX {
            self.split_child(index);
        }
        before
    }

    fn insert(&mut self, index: usize, value: &[u8], copies: i64) {
        let start = self.start(index);
        let end = self.bytes.len();
        self.bytes.extend_from_slice(value);
        self.bytes.copy_within(start..end, start + value.len());
        self.bytes[start..start + value.len()].copy_from_slice(value);
        self.entries.insert(index, Entry { end: start, copies });
        self.entries[index..].iter_mut().for_each(|entry| entry.end += value.len());
    }

    fn insert_child(&mut self, index: usize, child: Node) {
        self.insert(index, child.value(0), child.entries.iter().map(|entry| entry.copies).sum());
        self.children.insert(index, child);
    }

    fn remove(&mut self, index: usize) {
        let start = self.start(index);
        let end = self.entries.remove(index).end;
        self.bytes.drain(start..end);
        self.entries[index..].iter_mut().for_each(|entry| entry.end -= end - start);
        if !self.children.is_empty() {
            self.children.remove(index);
        }
        if 4 * self.entries.len() < self.entries.capacity() {
            self.shrink();
        }
    }

    fn split_child(&mut self, index: usize) {
        let left = &mut self.children[index];
        let half = left.entries.len() / 2;
        let start = left.start(half);
        let mut right = Node {
            bytes: left.bytes.split_off(start),
            entries: left.entries.split_off(half),
            children: left.children.split_off(half.min(left.children.len())),
        };
        left.shrink();
        right.entries.iter_mut().for_each(|entry| entry.end -= start);
        self.insert_child(index + 1, right);
        self.entries[index].copies -= self.entries[index + 1].copies;
    }

    fn shrink(&mut self) {
        self.bytes.shrink_to_fit();
        self.entries.shrink_to_fit();
        self.children.shrink_to_fit();
    }

    fn for_each<'a>(&'a self, each: &mut dyn FnMut(&'a [u8], i64)) {
        for (index, entry) in self.entries.iter().enumerate() {
            match self.children.get(index) {
                Some(child) => child.for_each(each),
                None => each(self.value(index), entry.copies),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::prelude::*;

    #[test]
    fn ranks_are_those_of_a_sorted_vector() {
        let mut random = StdRng::seed_from_u64(highwater_testkit::seed());
        let mut tree = SortedValues::default();
        let mut model: Vec<Vec<u8>> = Vec::new();
        for step in 0..4000 {
            if model.is_empty() || random.random_bool(if step / 500 % 2 == 0 { 0.8 } else { 0.15 }) {
                let value = vec![random.random::<u8>(); random.random_range(0..3)];
                assert_eq!(tree.add(&value, 1), model.iter().filter(|known| **known == value).count() as i64);
                model.insert(model.partition_point(|known| *known < value), value);
            } else {
                assert!(tree.add(&model.remove(random.random_range(0..model.len())), -1) > 0);
            }
            let rank = random.random_range(0..=model.len());
            assert_eq!(tree.nth(rank as i64), model.get(rank).map(Vec::as_slice));
            assert_eq!(tree.bytes() == 0, model.is_empty());
        }
    }
}
