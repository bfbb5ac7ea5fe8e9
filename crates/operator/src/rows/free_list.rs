//! Allocates indices, such as the numbers of rows in [`Segments`](super::segments::Segments), and reuses those that were released.

/// An index allocator. The index that was released last is reused first.
#[derive(Default)]
pub struct FreeList {
    free: Vec<u32>,
    /// The lowest index that has never been allocated.
    next: u32,
}

impl FreeList {
    pub fn allocate(&mut self) -> u32 {
        self.free.pop().unwrap_or_else(|| {
            self.next += 1;
            self.next - 1
        })
    }

    pub fn release(&mut self, indices: impl IntoIterator<Item = u32>) {
        self.free.extend(indices);
    }

    /// The number of indices that are allocated and not released.
    pub fn in_use(&self) -> usize {
        self.next as usize - self.free.len()
    }
}
