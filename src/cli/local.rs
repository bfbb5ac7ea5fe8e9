//! Commands that work on a pipeline's definition or its checkpoint store, without a server.

pub(super) mod check;
mod connections;
mod copies;
pub(super) mod default_store;
pub(super) mod definition;
pub(super) mod diff;
pub(super) mod explain;
mod files;
pub(super) mod init;
pub(super) mod plan_format;
pub(super) mod reconcile;
pub(super) mod repair;
pub(super) mod replay;
pub(super) mod run;
pub(super) mod state;
pub(super) mod stop;
pub(super) mod tables;
pub(super) mod test;
mod upgrade;
pub(crate) mod verify;
