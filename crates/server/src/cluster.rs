//! The cluster: its log, the state folded from it, and the decisions that follow from that state.

pub mod contacts;
pub mod decide;
pub mod handover;
pub(crate) mod load;
pub mod log;
pub mod placement;
pub(crate) mod rebalance;
pub mod record;
pub(crate) mod releases;
pub mod state;
pub mod transitions;
pub(crate) mod view_readers;
