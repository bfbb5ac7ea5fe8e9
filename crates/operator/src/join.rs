//! Joins. Those of inputs with retractions that have a further condition, share an index or are part of a recursion are joined as
//! collections, by the runtime.

pub mod append_join;
pub mod as_of;
pub mod bounded_join;
pub mod forgetting_join;
mod hash_join;
pub mod interval_join;
mod key_index;
pub mod updating_join;
pub mod window_join;
