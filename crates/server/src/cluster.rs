//! The cluster: its log, the state folded from it, and the decisions that follow from that state.

pub mod contacts;
pub mod decide;
pub(crate) mod features;
pub mod handover;
pub(crate) mod load;
pub mod log;
pub(crate) mod peers;
pub mod placement;
pub(crate) mod readiness;
pub(crate) mod rebalance;
pub mod record;
pub mod request;
pub mod scaling;
pub mod state;
pub mod transitions;
