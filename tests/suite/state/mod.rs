//! Checkpoints, recovery, replay, and changes of a definition that has state.

mod ageing;
mod backfill;
mod changed_definitions;
mod checkpoint;
mod clocks;
mod custom_state;
mod descriptors;
mod emission;
mod fallbacks;
mod hangs;
mod lazy_restore;
mod migration;
mod old_rules;
mod ordered_deltas;
mod phases;
pub mod recovery;
mod repairs;
mod replay;
mod restore;
mod temporal_filters;
