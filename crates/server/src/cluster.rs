//! The cluster: its log, the state folded from it, and the decisions that follow from that state.

pub mod contacts;
pub mod decide;
pub mod log;
pub(crate) mod peers;
pub mod placement;
pub mod record;
pub mod request;
pub mod state;
