//! Keys of a column of string views, such as the words of a split text.
//!
//! The keys stay views. One of up to 12 bytes is hashed and compared as a number, and is emitted unchanged.

use super::index::{Index, KeyStore, Missing};
use arrow::array::{Array, ByteView, MAX_INLINE_VIEW_LEN, StringViewArray};
use arrow::buffer::{Buffer, NullBuffer};
use foldhash::fast::RandomState;
use std::hash::BuildHasher;
use std::ops::Deref;

/// Sentinel for NULL: length 0 with a padding bit set, so that it differs from the empty string.
const NULL: u128 = 1 << 32;

/// Size from which a buffer takes no more keys: views address it with 32 bits.
const BUFFER_BYTES: usize = if cfg!(test) { 1 << 16 } else { 1 << 26 };

/// Distinct keys, by their numbers.
#[derive(Default)]
pub struct ViewKeys {
    views: Vec<u128>,
    /// The content of the keys that are not inline.
    buffers: Vec<Vec<u8>>,
    has_null: bool,
}

impl ViewKeys {
    /// The number of keys.
    pub fn len(&self) -> usize {
        self.views.len()
    }

    /// Memory in use, in bytes.
    pub fn bytes(&self) -> usize {
        size_of_val(self.views.as_slice()) + self.buffers.iter().map(Vec::len).sum::<usize>()
    }

    /// Writes the number of each value of `column` into `numbers`. `index` is that of these keys.
    pub fn look_up(&mut self, column: &StringViewArray, index: &mut Index, numbers: &mut [usize], missing: Missing) {
        self.has_null |= missing == Missing::Insert && column.null_count() > 0;
        let views = column.views().iter().copied();
        let mut store = WithInput { keys: self, input: column.data_buffers() };
        match column.nulls() {
            None => index.look_up(views, &mut store, numbers, missing),
            Some(nulls) => index.look_up(
                views.zip(nulls).map(|(view, valid)| if valid { view } else { NULL }),
                &mut store,
                numbers,
                missing,
            ),
        }
    }

    /// The keys with these `numbers`, as a column.
    pub fn column_of(&self, numbers: &[usize]) -> StringViewArray {
        let views = numbers.iter().map(|number| self.views[*number]).collect();
        let mut chosen = ViewKeys { views, buffers: Vec::new(), has_null: self.has_null };
        for view in chosen.views.iter_mut().filter(|view| !is_inline(**view)) {
            *view = copy(*view, &self.buffers, &mut chosen.buffers);
        }
        chosen.into_column()
    }

    /// The keys as a column, in the order of their numbers.
    #[expect(unsafe_code, reason = "validating each key again would cost more than inserting it")]
    pub fn into_column(mut self) -> StringViewArray {
        let nulls = self.has_null.then(|| self.views.iter().map(|view| *view != NULL).collect::<NullBuffer>());
        if self.has_null {
            self.views.iter_mut().filter(|view| **view == NULL).for_each(|view| *view = 0);
        }
        let buffers: Vec<Buffer> = self.buffers.into_iter().map(Buffer::from_vec).collect();
        // SAFETY: each view is the empty string's, an inline one of a valid column, or one that `copy` has pointed at a copy of
        // its bytes in these buffers. `nulls` has a bit for each.
        let column = unsafe { StringViewArray::new_unchecked(self.views.into(), buffers.into(), nulls) };
        debug_assert!(column.to_data().validate_full().is_ok());
        column
    }
}

#[inline]
fn is_inline(view: u128) -> bool {
    view as u32 <= MAX_INLINE_VIEW_LEN
}

/// The bytes of a `view` that is not inline.
#[inline]
fn content(view: u128, buffers: &[impl Deref<Target = [u8]>]) -> &[u8] {
    let ByteView { length, buffer_index, offset, .. } = view.into();
    &buffers[buffer_index as usize][offset as usize..][..length as usize]
}

/// Copies the content of `key`, which is not inline, from `input` to `buffers`, and returns the view of the copy.
fn copy(key: u128, input: &[impl Deref<Target = [u8]>], buffers: &mut Vec<Vec<u8>>) -> u128 {
    if buffers.last().is_none_or(|last| last.len() >= BUFFER_BYTES) {
        buffers.push(Vec::new());
    }
    let last = buffers.len() - 1;
    let view = ByteView::from(key).with_buffer_index(last as u32).with_offset(buffers[last].len() as u32);
    buffers[last].extend_from_slice(content(key, input));
    view.as_u128()
}

/// The distinct keys, and the buffers into which the views of input rows point.
struct WithInput<'a> {
    keys: &'a mut ViewKeys,
    input: &'a [Buffer],
}

impl KeyStore for WithInput<'_> {
    type Key = u128;

    #[inline]
    fn len(&self) -> usize {
        self.keys.len()
    }

    #[inline(always)]
    fn hash(&self, key: u128, hasher: &RandomState) -> u64 {
        if is_inline(key) { hasher.hash_one(key) } else { hasher.hash_one(content(key, self.input)) }
    }

    #[inline(always)]
    fn matches(&self, number: usize, key: u128) -> bool {
        let stored = self.keys.views[number];
        match is_inline(key) {
            true => stored == key,
            // the lower half has the length and the first four bytes
            false => stored as u64 == key as u64 && content(stored, &self.keys.buffers) == content(key, self.input),
        }
    }

    #[inline]
    fn push(&mut self, key: u128) {
        let view = if is_inline(key) { key } else { copy(key, self.input, &mut self.keys.buffers) };
        self.keys.views.push(view);
    }
}
