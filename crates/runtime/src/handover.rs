//! Handover: a *follower* catches up beside the running generation, the *primary*, and takes over at a checkpoint. ADR 70 has the protocol.
//!
//! ```text
//! primary    recorder, on each worker ─▶ feeder, in the committer ─▶ store
//! follower   start ─▶ feed reader ─▶ pacemaker, in the metronome ─▶ sources ─▶ … ─▶ shadow checkpoints ─▶ takeover
//! ```

pub(crate) mod control;
mod feed_reader;
pub(crate) mod feeder;
pub(crate) mod following;
mod obstacles;
pub(crate) mod pacemaker;
mod readiness;
pub(crate) mod recorder;
pub(crate) mod shadow;
mod splits;
pub(crate) mod start;
pub(crate) mod stored_columns;
mod takeover;

use control::give_up;
pub use control::{Handover, Progress};
pub use obstacles::obstacle;
