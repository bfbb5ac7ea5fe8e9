//! Attempts: the server starts a process for each, watches it, and decides what follows its end.

pub(crate) mod ending;
pub(crate) mod errand;
pub mod handover;
pub(crate) mod launch;
pub(crate) mod log_relay;
pub mod memory;
mod probation;
pub(crate) mod process;
pub mod supervisor;

/// The target under which a server logs the lines of its pipelines.
pub const PIPELINE_LOG_TARGET: &str = "highwater::pipelines";
