//! Publishes the sinks of a [group](highwater_connector::groups) together, such as the tables of one database (ADR 64).
//!
//! Workers stage and store records as for any sink, and forget them at the commit. Worker 0 reads the records of all workers from the
//! store, so it needs no messages for them, and treats those that an earlier run has left like its own.

pub(super) mod backlog;
pub(crate) mod members;
pub(super) mod operator;
pub(super) mod publisher;
