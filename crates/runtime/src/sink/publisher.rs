//! Publishes the staged records of exactly-once sinks once their checkpoint is committed.
//!
//! ```text
//!                 the worker                        │          a background thread
//! commits ─▶ Adapter ── piece ─▶ Machine ── job ────┼─▶ Attempts ─▶ Target ─▶ the connector
//!                                   ▲────── outcome ┼──────┘           └───── Ledger
//! ```
//! The [`machine`] has all rules, and no I/O. The [`driver`] connects it to the clock and to a thread, and the [`operator`] to timely. A kind of sink adds an
//! [`Adapter`](driver::Adapter), which says what the next piece of work is, and a [`Target`](target::Target), which does it:
//!
//! | Kind | A piece of work | Publishers |
//! |---|---|---|
//! | [a shard](super::shard) | its records of one checkpoint | one on each worker, and one for each further shard of an earlier run |
//! | [a group](super::groups) | all committed records of its tables | one on worker 0 |
//! | [a lake table](super::shared_commits) | an order to write files; the commit of all shards' files | one on each worker; one on worker 0 |

pub(super) mod driver;
pub(crate) mod ledger;
mod lineage;
pub(crate) mod machine;
pub(super) mod operator;
mod other_copies;
pub(super) mod read_ahead;
pub(super) mod setup;
pub(super) mod target;
