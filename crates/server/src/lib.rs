//! The server: keeps submitted pipelines running, and serves an HTTP API for them.
//!
//! ```text
//! highwater submit ─▶ api ─▶ log: Define, SetSpec ─▶ state ─▶ decide, as leader ─▶ log: Place
//!                                                      ▲                                │
//!                                                      │       decide, on its node ◀────┘
//!                                                      │                 │
//!                                                      └─ log: Ended ◀─ a process: `highwater run`
//! ```
//! All durable state is in the cluster's log, a [`Journal`](highwater_checkpoint::journal::Journal) in the checkpoint store:
//!
//! ```text
//! <store>/_cluster/log/…                           desired states and attempts
//! <store>/_cluster/definitions/<pipeline>/<n>      version n of a definition
//! <store>/<pipeline>/…                             the pipeline's checkpoints
//! ```
//! [`cluster::state`] folds the log into the current state. [`cluster::decide`] compares that with the processes that run here, and
//! returns the next actions; it reads no clock and has no side effects. [`attempt::supervisor`] executes the actions. So a
//! server that dies loses nothing: the next one reads the log and continues.
//!
//! Several servers in one store are a cluster. [`cluster::contacts`] does failure detection and leader election; [`cluster::placement`]
//! chooses the nodes of an attempt. [`definition::upgrade`] guards changes of a running pipeline.
//!
//! A pipeline's process reports its statistics to the server through its [`admin_socket`]. [`model::live`] serves them, and
//! [`diagnosis::why`] diagnoses stalls from them.
//!
//! Each attempt to run a pipeline has a number, which is in the log before a process starts. The process writes it into
//! the pipeline's own log, which refuses an older attempt that starts late. So two processes never both commit, even if
//! the server's state is stale.

pub mod admin_socket;
pub mod api;
pub mod attempt;
pub mod child;
pub mod cluster;
pub mod definition;
pub mod diagnosis;
mod http;
pub mod model;
mod monitor;
pub mod node;
pub mod postgres;
pub mod problem;
pub mod request;
pub mod restarts;
pub mod scaling;
pub mod tokens;
