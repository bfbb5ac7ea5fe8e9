//! Containers of rows, in which operators keep their state.

pub mod batch_buffer;
pub(crate) mod encoded_changes;
pub(crate) mod free_list;
pub(crate) mod key_table;
pub(crate) mod keyed_rows;
pub(crate) mod multiset;
pub(crate) mod partitions;
pub(crate) mod ranked_rows;
pub(crate) mod row_log;
pub mod row_store;
pub mod segments;
pub(crate) mod stamped;
pub(crate) mod timeline;
pub mod waiting;

/// A row or a value in Arrow's row encoding. Short ones need no allocation, and no second cache miss.
pub(crate) type Bytes = smallvec::SmallVec<[u8; 40]>;

/// A hash map whose order of iteration is the same in every run.
pub(crate) type FastMap<K, V> = hashbrown::HashMap<K, V, foldhash::fast::FixedState>;

/// The set that goes with [`FastMap`].
pub(crate) type FastSet<K> = hashbrown::HashSet<K, foldhash::fast::FixedState>;
