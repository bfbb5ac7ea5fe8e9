//! The place in a checkpoint of the keys that a pipeline has written to a sink, and not deleted (ADR 48).

use crate::object::ObjectRef;
use crate::spilled::SpilledState;
use highwater_core::time::{Epoch, Micros};
use serde::{Deserialize, Serialize};

/// The time for which checkpoints keep the keys of a removed sink. Their objects also have other state, which must not stay for good.
const KEPT_FOR: Micros = 7 * 24 * 3_600_000_000;

/// The number of entries after which a worker gives up a log of [recent keys](RecentKeys).
pub const RECENT_KEYS_MAX: u64 = 1 << 20;

/// The name of the last table that a worker writes to such a log. The log is incomplete from then on.
pub const LAST_RECENT_KEYS: &str = "last keys";

/// The keys that a sink has got since it began, or since its query was edited. Only a limited number is logged, because no state bounds them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecentKeys {
    /// The digest of the sink's rows before the edit. Empty if there was none.
    pub replaced_query: String,
    /// True if the sink has no other keys.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_complete: bool,
    /// The log.
    pub keys: SinkKeys,
}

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
    /// Set if the state is among the [`KeptKeys`] of a removed sink: the last checkpoint that had the sink.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept_from: Option<Epoch>,
}

/// The keys that a removed sink has left in its target (ADR 76). They stay in the objects of the last checkpoint that had the sink, so a
/// removal copies nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptKeys {
    /// Their state.
    pub keys: SinkKeys,
    /// The objects that have it.
    pub state: Vec<ObjectRef>,
    /// Its sorted runs.
    pub spilled: Vec<SpilledState>,
    /// The time of that checkpoint.
    pub since: Micros,
}

impl KeptKeys {
    /// True if a checkpoint that is taken `now` drops them.
    pub fn have_expired(&self, now: Micros) -> bool {
        now - self.since > KEPT_FOR
    }

    pub(crate) fn objects(&self) -> impl Iterator<Item = &ObjectRef> {
        self.state.iter().chain(self.spilled.iter().flat_map(SpilledState::objects))
    }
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
