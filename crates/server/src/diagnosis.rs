//! Diagnosis: why a pipeline does not run, or runs without progress.

pub(crate) mod blockers;
pub(crate) mod cause;
pub mod transactions;
pub mod why;
