//! Decides which steps of a changed plan get the rows that were read so far, from where, and which sinks are corrected (ADR 35).

mod catch_up;
mod decide;
pub mod decision;
mod derived;
pub mod dropped_tables;
mod empty_targets;
mod history;
mod inexact;
mod kept_inputs;
mod lineages;
pub mod open_input;
mod reprocess;
mod resyncs;
pub mod roles;
pub mod sink_keys;
mod supply;
mod ties;
mod undo;
mod verdict;
mod wording;

pub(crate) use decide::refills::cannot_refill;
pub(crate) use decide::{Change, GoingBack, Requests};
pub use decision::Decision;
pub(crate) use history::History;
pub use inexact::{Inexact, InexactOutput, inexact_outputs};
pub(crate) use reprocess::decide_reprocess;
pub(crate) use resyncs::{Refills, Resyncs};
pub use supply::BackfillOptions;
pub(crate) use undo::Undo;
pub use verdict::Verdict;
