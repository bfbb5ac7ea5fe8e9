//! Operators whose result depends on an order of rows: rankings, sorts, window functions and patterns.

pub mod earliest;
pub mod group;
pub mod match_recognize;
pub mod over_time;
pub mod rank;
pub mod sort;
pub mod top;
