//! The parts of a session that exist only for the state of earlier releases.

pub(super) mod inference;
mod scope;
