//! Containers of rows, in which operators keep their state.

pub mod batch_buffer;
pub mod change_order;
pub(crate) mod encoded_changes;
pub(crate) mod equality;
pub(crate) mod free_list;
pub(crate) mod key_table;
pub(crate) mod keyed_rows;
pub(crate) mod multiset;
pub(crate) mod partitions;
pub(crate) mod ranked_rows;
pub(crate) mod recent_rows;
pub(crate) mod row_log;
pub mod row_store;
pub(crate) mod stamped;
pub(crate) mod timeline;
pub mod waiting;

pub use highwater_core::state::segments;

/// A row or a value in Arrow's row encoding. Short ones need no allocation, and no second cache miss.
pub(crate) type Bytes = smallvec::SmallVec<u8, 40>;

/// A hash map whose order of iteration is the same in every run.
pub(crate) type FastMap<K, V> = hashbrown::HashMap<K, V, foldhash::fast::FixedState>;

/// The set that goes with [`FastMap`].
pub(crate) type FastSet<K> = hashbrown::HashSet<K, foldhash::fast::FixedState>;

/// Reads `values` to bring their memory into the processor's cache. In so short a loop the cache misses overlap, whereas a loop that also
/// works on each value waits for them one by one.
pub(crate) fn prefetch(values: impl Iterator<Item = usize>) {
    std::hint::black_box(values.fold(0, usize::wrapping_add));
}

/// Keeps the `values` whose flags in `is_kept` are set.
pub(crate) fn retain_flagged<T>(values: &mut Vec<T>, is_kept: &[bool]) {
    let mut flags = is_kept.iter();
    values.retain(|_| flags.next() == Some(&true));
    values.shrink_to(4 * values.len());
}

/// The indices of the `flags` that are set.
pub(crate) fn flagged_indices(flags: &[bool]) -> Vec<u32> {
    (0..).zip(flags).filter(|(_, is_set)| **is_set).map(|(index, _)| index).collect()
}

/// The index that each kept value has after [`retain_flagged`], by its index before.
pub(crate) fn new_indices(is_kept: &[bool]) -> Vec<u32> {
    let mut count = 0;
    let index = |is_kept: &bool| {
        let index = count;
        count += u32::from(*is_kept);
        index
    };
    is_kept.iter().map(index).collect()
}
