//! Keys of variable length: strings, and rows in Arrow's row format.
//!
//! A key of up to 15 bytes lies inline in a 128-bit view, so it is hashed and compared as a number, without a branch on its length.

use super::index::{Index, KeyStore, Missing};
use arrow::array::{Array, GenericByteArray};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::datatypes::{ArrowNativeType, ByteArrayType};
use foldhash::fast::RandomState;
use highwater_core::batch::from_arrow;
use highwater_core::error::{Error, Result};
use std::hash::BuildHasher;
use std::ops::Range;

/// Limit of the length of an inline key.
const INLINE_MAX: usize = 15;

/// By length: the bits of a view that an inline key takes.
const MASKS: [u128; INLINE_MAX + 1] = {
    let (mut masks, mut length) = ([0; INLINE_MAX + 1], 0);
    while length <= INLINE_MAX {
        masks[length] = (1 << (8 * length)) - 1;
        length += 1;
    }
    masks
};

/// A key in 128 bits. A short key is inline, with its length in the highest byte. A long key is a range in a buffer, tagged [`View::LONG`].
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct View(u128);

impl View {
    const LONG: u128 = 0x80 << 120;
    /// Sentinel for NULL: length 0 with a padding bit set, so that it differs from the empty string.
    const NULL: View = View(1);

    #[inline]
    fn new(buffer: &[u8], range: Range<usize>) -> View {
        let length = range.end - range.start;
        if length > INLINE_MAX {
            return View::long(range);
        }
        let rest = &buffer[range.start..];
        let bytes = rest.first_chunk().copied().unwrap_or_else(|| padded(rest));
        View(u128::from_le_bytes(bytes) & MASKS[length] | (length as u128) << 120)
    }

    #[inline]
    fn long(range: Range<usize>) -> View {
        View(View::LONG | (range.end as u128) << 64 | range.start as u128)
    }

    /// The key's range in its buffer; `None` if it is inline.
    #[inline]
    fn range(self) -> Option<Range<usize>> {
        (self.0 >= View::LONG).then_some(self.0 as u64 as usize..((self.0 ^ View::LONG) >> 64) as usize)
    }

    #[inline]
    fn len(self) -> usize {
        self.range().map_or((self.0 >> 120) as usize, |range| range.len())
    }
}

#[cold]
fn padded(bytes: &[u8]) -> [u8; 16] {
    std::array::from_fn(|at| bytes.get(at).copied().unwrap_or(0))
}

/// Distinct keys, by their numbers.
#[derive(Default)]
pub struct ByteKeys {
    views: Vec<View>,
    /// The content of the keys that are not inline.
    buffer: Vec<u8>,
}

impl ByteKeys {
    /// The number of keys.
    pub fn len(&self) -> usize {
        self.views.len()
    }

    /// Memory in use, in bytes.
    pub fn bytes(&self) -> usize {
        size_of_val(self.views.as_slice()) + self.buffer.len()
    }

    /// Writes the number of each value of `column` into `numbers`. `index` is that of these keys.
    pub fn look_up<T: ByteArrayType>(
        &mut self,
        column: &GenericByteArray<T>,
        index: &mut Index,
        numbers: &mut [usize],
        missing: Missing,
    ) {
        let input = column.value_data();
        let views =
            column.value_offsets().windows(2).map(|ends| View::new(input, ends[0].as_usize()..ends[1].as_usize()));
        let mut store = WithInput { keys: self, input };
        match column.nulls() {
            None => index.look_up(views, &mut store, numbers, missing),
            Some(nulls) => {
                let views = views.zip(nulls).map(|(view, valid)| if valid { view } else { View::NULL });
                index.look_up(views, &mut store, numbers, missing);
            }
        }
    }

    /// The keys as a column, in the order of their numbers.
    pub fn into_column<T: ByteArrayType>(self) -> Result<GenericByteArray<T>> {
        self.column(&self.views)
    }

    /// The keys with these `numbers`, as a column.
    pub fn column_of<T: ByteArrayType>(&self, numbers: &[usize]) -> Result<GenericByteArray<T>> {
        self.column(&numbers.iter().map(|number| self.views[*number]).collect::<Vec<_>>())
    }

    fn column<T: ByteArrayType>(&self, views: &[View]) -> Result<GenericByteArray<T>> {
        let bytes: usize = views.iter().map(|view| view.len()).sum();
        if T::Offset::from_usize(bytes).is_none() {
            return Err(Error::invalid("its distinct keys take more than 2 GiB on one worker")
                .help("run it on more workers, or lower 'state_memory' so that they go to disk"));
        }
        let mut values = Vec::with_capacity(bytes + size_of::<View>());
        for view in views {
            let end = values.len() + view.len();
            match view.range() {
                Some(range) => values.extend_from_slice(&self.buffer[range]),
                None => values.extend_from_slice(&view.0.to_le_bytes()),
            }
            values.truncate(end);
        }
        let offsets = OffsetBuffer::from_lengths(views.iter().map(|view| view.len()));
        let nulls =
            views.contains(&View::NULL).then(|| views.iter().map(|view| *view != View::NULL).collect::<NullBuffer>());
        GenericByteArray::try_new(offsets, values.into(), nulls).map_err(from_arrow)
    }
}

/// The distinct keys, and the buffer into which the views of input rows point.
struct WithInput<'a> {
    keys: &'a mut ByteKeys,
    input: &'a [u8],
}

impl KeyStore for WithInput<'_> {
    type Key = View;

    #[inline]
    fn len(&self) -> usize {
        self.keys.len()
    }

    #[inline(always)]
    fn hash(&self, key: View, hasher: &RandomState) -> u64 {
        match key.range() {
            None => hasher.hash_one(key.0),
            Some(range) => hasher.hash_one(&self.input[range]),
        }
    }

    #[inline(always)]
    fn matches(&self, number: usize, key: View) -> bool {
        let stored = self.keys.views[number];
        match key.range() {
            None => stored == key,
            Some(range) => stored.range().is_some_and(|stored| self.keys.buffer[stored] == self.input[range]),
        }
    }

    #[inline]
    fn push(&mut self, key: View) {
        let ByteKeys { views, buffer } = self.keys;
        views.push(key.range().map_or(key, |range| {
            let start = buffer.len();
            buffer.extend_from_slice(&self.input[range]);
            View::long(start..buffer.len())
        }));
    }
}
