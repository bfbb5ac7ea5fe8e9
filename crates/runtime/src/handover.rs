//! Handover: a *follower* catches up beside the running generation, the *primary*, and takes over at a checkpoint. ADR 70 has the protocol.
//!
//! ```text
//! primary    recorder, on each worker ─▶ feeder, in the committer ─▶ store
//! follower   start ─▶ feed reader ─▶ pacemaker, in the metronome ─▶ sources ─▶ … ─▶ shadow checkpoints ─▶ takeover
//! ```

mod feed_reader;
pub(crate) mod feeder;
pub(crate) mod pacemaker;
mod readiness;
pub(crate) mod shadow;
mod splits;
pub(crate) mod start;
mod takeover;

pub use crate::process::handover::{Handover, Progress};
pub use highwater_start::obstacles::obstacle;
