//! State beyond memory. Once the state of a process exceeds its budget, the largest steps move theirs to sorted runs on the local disk.
//!
//! ```text
//! an epoch's rows, by token ─▶ a slice of the keys ─▶ new operator ─▶ results
//!                                    │ lookup      restore ▲ │ snapshot
//!                                    ▼                     │ ▼
//!                               runs, oldest to newest ────┘ the epoch's run ─▶ merged on a thread
//! ```
//! Operators know nothing of it: they can be restored for any set of keys, because workers come and go. Arrangements use the same trees
//! (`collections/cold.rs`). docs/adr/0016-state-beyond-memory.md has the reasons.

pub mod budget;
mod by_token;
mod operator;
pub mod operator_state;
pub mod runs;
mod scheme;
mod table;
mod timers;
pub mod tree;
