//! Checkpoints in the dataflow: steps give their deltas, workers write them, worker 0 commits them, and a new generation restores them.

mod chain;
mod changed_inputs;
pub(crate) mod changed_schemas;
pub(crate) mod changed_sinks;
pub(crate) mod committer;
pub(crate) mod custom_state;
pub(crate) mod indexes;
mod joined_deltas;
pub(crate) mod key_log;
pub(crate) mod migration;
pub(crate) mod projected_rows;
mod projections;
pub(crate) mod restore;
pub(crate) mod restore_point;
mod savepoint_copier;
pub(crate) mod start_options;
pub(crate) mod startup;
pub(crate) mod step_checkpoint;
pub(crate) mod stored_state;
mod sweeper;
pub(crate) mod unpublished;
pub mod upgrade;
pub(crate) mod writer;
