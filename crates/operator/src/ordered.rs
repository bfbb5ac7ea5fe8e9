//! Operators whose result depends on an order of rows: rankings, sorts, window functions, patterns and keyed functions.

pub mod earliest;
pub mod earliest_by_time;
mod frames;
pub mod group;
mod key_expiry;
pub mod keyed_function;
pub mod match_recognize;
pub mod over_time;
pub mod over_within_ttl;
pub mod rank;
mod ranking_state;
pub mod sort;
pub mod top;
pub mod top_within_ttl;
pub mod updating_over;
pub mod updating_rank;
pub mod updating_top;
