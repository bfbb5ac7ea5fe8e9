//! Rows that may have made a worker panic, and rows that are left out for it. `source/poison_row.rs` finds them.

use serde::{Deserialize, Serialize};

/// The rows that a worker had read last when it panicked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suspect {
    /// The table.
    pub table: String,
    /// The split's name.
    pub split: String,
    /// Position of the first row.
    pub from: u64,
    /// Position behind the last row.
    pub to: u64,
    /// Number of rows.
    pub rows: u64,
    /// Human-readable origin of the first row.
    pub place: String,
}

/// A row to leave out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Skip {
    /// The table.
    pub table: String,
    /// The split's name.
    pub split: String,
    /// The row's position in the split.
    pub position: u64,
    /// Why it is left out.
    pub reason: String,
}
