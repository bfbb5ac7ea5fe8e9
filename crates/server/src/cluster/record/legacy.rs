//! Reads the records that 0.4.0 and 0.5.0 have disguised for the nodes of still earlier releases.

use super::{Event, Record};
use highwater_core::time::Micros;
use serde::Deserialize;

/// An entry without content among the files of a definition, which made a node without Python projects fail.
const NEEDS_PROJECT: &str = "the Python project, which needs Highwater 0.4.0 or later";

/// A record as any release has written it.
#[derive(Deserialize)]
pub(super) struct StoredRecord {
    at: Micros,
    #[serde(default)]
    by: Option<String>,
    #[serde(flatten)]
    event: Event,
    /// A handover. `event` is then a challenge to term 0, which no leader has.
    #[serde(default)]
    newer: Option<Event>,
}

impl From<StoredRecord> for Record {
    fn from(StoredRecord { at, by, event, newer }: StoredRecord) -> Self {
        let mut event = newer.unwrap_or(event);
        if let Event::Define { definition, .. } = &mut event {
            definition.files.remove(NEEDS_PROJECT);
        }
        Record { at, by, event }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_handover_is_read_with_and_without_its_disguise() {
        let step = json!({ "reached": { "follower": 7, "phase": "ready" } });
        let plain = json!({ "at": 1, "kind": "handover", "pipeline": "p", "step": step });
        let disguised = json!({ "at": 1, "kind": "doubt", "term": 0, "newer": plain });
        for stored in [&plain, &disguised] {
            assert_eq!(json!(Record::deserialize(stored).unwrap()), plain);
        }
    }
}
