//! Containers of rows, in which operators keep their state.

pub mod batch_buffer;
pub mod row_store;
pub mod segments;
pub mod waiting;
