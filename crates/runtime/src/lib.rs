//! The only crate that uses timely: workers, epoch progress, exchange, and the adapters that run operators on timely.
//!
//! ```text
//! metronome ─orders─▶ sources ─batches─▶ stateless ─▶ exchange by key ─▶ stateful operators ─▶ sinks ─▶ probe
//!                        └─ reports of each epoch ─▶ every worker's stateful operators
//! ```
//! Every worker of every process builds the same dataflow. No queue has a bound of its own. The sources bound them all:
//! they stop reading while too many bytes are in epochs that the probe has not passed. A run ends in one of three ways,
//! which [`process::control::RunControl`] distinguishes: its input ended, a stop was requested, or something failed. The first
//! failure ends all workers of all processes.

pub mod backfill;
pub mod checkpointing;
mod collections;
mod context;
mod coordinator;
#[doc(hidden)]
pub mod dataflow;
mod epochs;
#[doc(hidden)]
pub mod exchange;
pub mod handover;
mod legacy;
mod materialized;
pub mod metrics;
pub mod process;
pub mod replay;
mod run;
pub mod simulate;
mod sink;
mod source;
mod spill;
mod startup;
mod state;
mod steps;
pub mod views;
mod worker;

pub use context::checkpoints::Maintenance;
pub use highwater_mesh as mesh;
#[doc(hidden)]
pub use highwater_operator::construction as operators;
pub use highwater_start::suspect::Suspect;
pub use highwater_start::{StartFrom, StartOptions, checkpoint_to_restore};
pub use run::{Environment, Running, Workers, start, start_follower, start_with};
pub use source::reservations::{release_all, retained_logs};
