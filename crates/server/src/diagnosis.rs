//! Diagnosis: why a pipeline does not run, or runs without progress.

pub(crate) mod splits;
pub(crate) mod start_times;
pub mod transactions;
pub mod why;
