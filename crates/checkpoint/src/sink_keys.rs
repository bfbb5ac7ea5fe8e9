//! The place in a checkpoint of the keys that a pipeline has written to a sink, and not deleted (ADR 48).

use serde::{Deserialize, Serialize};

/// The stored state whose keys are those of a sink. It can be read without the plan that wrote it: the last row of a key decides.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SinkKeys {
    /// The name of the state in objects.
    pub state: String,
    /// True for a key log, which belongs to no step. Releases without key logs ignore it, and drop it with their next fold.
    pub is_log: bool,
    /// The columns of the sink's PRIMARY KEY, in the order of the table's columns.
    pub columns: Vec<KeyColumn>,
    /// The column of the stored rows that is above 0 if the sink has the key. None if it has the key of every row.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub count_column: Option<usize>,
}

/// A column of a sink's PRIMARY KEY.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyColumn {
    /// Its name in the sink.
    pub name: String,
    /// Its SQL type in the sink.
    pub data_type: String,
    /// Its index among the key columns of the stored tables.
    pub index: usize,
}
