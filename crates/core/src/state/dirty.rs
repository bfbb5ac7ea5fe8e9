//! The numbers of the keys or rows that have changed since some point, such as the last checkpoint.

/// A set of small numbers that is listed in the order of insertion, at a cost in proportion to its size.
#[derive(Debug, Default)]
pub struct DirtySet {
    is_dirty: Vec<bool>,
    numbers: Vec<usize>,
}

impl DirtySet {
    /// Adds `number`.
    #[inline]
    pub fn insert(&mut self, number: usize) {
        if number >= self.is_dirty.len() {
            self.is_dirty.resize(number + 1, false);
        }
        if !std::mem::replace(&mut self.is_dirty[number], true) {
            self.numbers.push(number);
        }
    }

    /// Adds `numbers`. They and all earlier ones are below `bound`.
    pub fn extend(&mut self, numbers: &[usize], bound: usize) {
        let mut length = self.numbers.len();
        self.is_dirty.resize(self.is_dirty.len().max(bound), false);
        self.numbers.resize(length + numbers.len(), 0);
        let is_dirty = self.is_dirty.as_mut_slice();
        let listed = self.numbers.as_mut_slice();
        // A branch on the flag would often be mispredicted, so each number is written, and overwritten if it is not new.
        for &number in numbers {
            listed[length] = number;
            length += usize::from(!std::mem::replace(&mut is_dirty[number], true));
        }
        self.numbers.truncate(length);
    }

    /// Adds the `numbers` of interned keys, which have raised the number of keys from `known` to `keys`.
    pub fn extend_interned(&mut self, numbers: &[usize], known: usize, keys: usize) {
        if self.numbers.len() < known {
            return self.extend(numbers, keys);
        }
        // All known keys are dirty already, so the rows need not be visited.
        self.is_dirty.resize(keys, true);
        self.numbers.extend(known..keys);
    }

    /// True if `number` is in the set.
    #[inline]
    pub fn contains(&self, number: usize) -> bool {
        self.is_dirty.get(number) == Some(&true)
    }

    /// The numbers, in the order in which they were first added.
    pub fn numbers(&self) -> &[usize] {
        &self.numbers
    }

    /// Takes the numbers, and leaves the set empty.
    pub fn take(&mut self) -> Vec<usize> {
        self.numbers.iter().for_each(|number| self.is_dirty[*number] = false);
        std::mem::take(&mut self.numbers)
    }

    /// Memory in use, in bytes.
    pub fn bytes(&self) -> usize {
        self.is_dirty.len() + size_of_val(self.numbers.as_slice())
    }
}
