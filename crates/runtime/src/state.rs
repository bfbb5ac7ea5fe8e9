//! The state of a step on one worker: where it is held, what a checkpoint stores of it, and how it is restored.

pub(crate) mod indexes;
pub(crate) mod joined_deltas;
pub(crate) mod key_log;
pub(crate) mod lowered;
mod migration;
pub(crate) mod operator_state;
pub(crate) mod projections;
pub(crate) mod restore;
pub(crate) mod step_checkpoint;
pub(crate) mod stored_state;
