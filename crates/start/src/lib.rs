//! Decides what the start of a run will do, before any of it is done.
//!
//! ```text
//! the pipeline's log ─ Stored::read ─▶ Stored ─┐
//!                     the plan, the options ───┼─ prepare ─▶ Start ─▶ a run executes it; a dry run, `diff` and the planner read it
//!                     the Purpose ─────────────┘
//! ```
//! [`prepare()`] may read the checkpoint store and ask sources and targets, as far as its [`Purpose`] allows. It changes nothing.

pub mod backfill;
pub mod beginning;
pub mod captions;
mod changed_inputs;
pub mod changed_schemas;
mod changed_sinks;
pub mod comparison;
pub mod custom_state;
pub mod fit;
pub mod inheritance;
mod lost_future;
pub mod lowered_watermarks;
pub mod obstacles;
mod options;
mod prepare;
pub mod renamed_sources;
pub mod repairs;
mod stored;
pub mod suspect;
pub mod tables;
pub mod unpublished;
mod versions;

pub use options::{StartFrom, StartOptions};
pub use prepare::{Purpose, Start, prepare};
pub use stored::{Stored, VERSION, checkpoint_to_restore};
