//! State beyond memory. Once the state of a process exceeds its budget, the largest steps move theirs to sorted runs on the local disk.
//!
//! ```text
//! an epoch's rows, by token ─▶ a slice of the keys ─▶ new operator ─▶ results
//!                                    │ lookup      restore ▲ │ snapshot
//!                                    ▼                     │ ▼
//!                               runs, oldest to newest ────┘ the epoch's run ─▶ merged on a thread
//! ```
//! Spilling is transparent to operators: rescaling already requires that they can be restored for any set of keys.
//! Arrangements use the same trees (`collections/cold.rs`). docs/adr/0016-state-beyond-memory.md has the reasons.

mod by_token;
pub(crate) mod downloads;
pub(crate) mod operator;
pub(crate) mod recording;
pub mod runs;
pub(crate) mod stored_runs;
mod table;
mod timers;
pub mod tree;
