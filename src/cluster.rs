//! The server: it keeps pipelines running that people have submitted, and answers for them over HTTP.
//!
//! ```text
//! highwater submit ─▶ api ─▶ log: Define, SetSpec ─▶ state ─▶ decide, as leader ─▶ log: Place
//!                                                      ▲                                │
//!                                                      │       decide, on its node ◀────┘
//!                                                      │                 │
//!                                                      └─ log: Ended ◀─ a process: `highwater run`
//! ```
//! Whatever lasts is in the cluster's log, a [`Journal`](crate::checkpoint::journal::Journal) in the checkpoint store:
//!
//! ```text
//! <store>/_cluster/log/…                           what people want, and what was tried
//! <store>/_cluster/definitions/<pipeline>/<n>      version n of a definition
//! <store>/<pipeline>/…                             the pipeline's checkpoints
//! ```
//! [`state`] folds the log into what is true now. [`decide`] compares that with the processes that run here, and says what to do next;
//! it asks no clock and does nothing itself. [`supervisor`] does it. So a server that dies loses nothing: the next one reads the log and goes
//! on.
//!
//! Several servers in one store are a cluster. [`contacts`] has what one has heard of the others, and says who leads; [`placement`]
//! chooses the nodes of an attempt. [`upgrade`] guards changes of a running pipeline.
//!
//! What a process knows of its run it tells the server through a [`door`], a socket of its own. [`live`] shows it, [`why`] explains it.
//!
//! Each attempt to run a pipeline has a number, which is in the log before a process starts. The process writes it into the pipeline's own
//! log, which refuses an older attempt that starts late. So two processes never both commit, whatever the server believes.

pub mod api;
pub mod audit;
mod cause;
pub mod child;
mod connections;
pub mod contacts;
pub mod decide;
pub mod door;
mod ending;
mod guard;
mod http;
pub mod inspect;
mod launch;
pub mod live;
pub mod log;
pub mod members;
mod metrics;
mod obstacles;
mod output;
mod page;
mod peers;
pub mod placement;
pub mod postgres;
pub mod preview;
pub mod problem;
mod process;
pub mod record;
pub mod request;
pub mod restarts;
mod rows;
mod samples;
pub mod server;
pub mod state;
pub mod supervisor;
pub mod tokens;
pub mod transactions;
pub mod upgrade;
pub mod view;
pub mod why;
