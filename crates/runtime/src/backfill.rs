//! Backfill: before the first epoch of a run, the steps that are new since its checkpoint get the rows that were read until then (ADR 35).
//!
//! ```text
//! former keys or rows of sinks ─ rows from state ─ sources read again ─▶ first epoch
//! ```
//! All of it has times before the first epoch, and only some steps take rows of such times. No checkpoint has a part of it, so a run that
//! dies meanwhile leaves nothing, and the next one begins again.

pub(crate) mod closed_windows;
pub(crate) mod deferred_changes;
pub(crate) mod edges;
pub(crate) mod former_keys;
pub(crate) mod incomplete_rows;
mod last_changes;
pub(crate) mod reread;

pub use highwater_start::backfill::{BackfillOptions, Decision, Inexact, InexactOutput, inexact_outputs};
pub use highwater_start::captions::describe_step;
