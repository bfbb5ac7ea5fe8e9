//! Backfill: before the first epoch of a run, the steps that are new since its checkpoint get the rows that were read until then (ADR 35).
//!
//! ```text
//! former keys or rows of sinks ─ rows from state ─ sources read again ─▶ first epoch
//! ```
//! All of it has times before the first epoch, and only some steps take rows of such times. No checkpoint has a part of it, so a run that
//! dies meanwhile leaves nothing, and the next one begins again.

pub(crate) mod captions;
mod decide;
mod decision;
pub(crate) mod deferred_changes;
mod derived;
pub(crate) mod dropped_tables;
pub(crate) mod edges;
mod empty_targets;
pub(crate) mod former_keys;
pub(crate) mod incomplete_rows;
mod inexact;
mod kept_inputs;
mod last_changes;
mod lineages;
pub(crate) mod reread;
mod resyncs;
pub(crate) mod roles;
pub(crate) mod sink_keys;
mod supply;

pub use captions::describe_step;
pub use decision::Decision;
pub use inexact::{Inexact, InexactOutput, inexact_outputs};
pub(crate) use resyncs::Resyncs;
pub use supply::BackfillOptions;
