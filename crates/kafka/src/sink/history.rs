//! What each shard of a publisher has published, and the checks that the cluster has not lost it.

use super::destinations::{Destinations, place_of};
use crate::ids::TopicId;
use crate::progress::Marker;
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use highwater_core::time::Epoch;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

/// Progress of the shards as this process has last seen it, to detect a cluster that has lost data.
pub(super) type Histories = Arc<Mutex<BTreeMap<String, History>>>;

/// Publishing progress of a shard, and the ids of the topics.
#[derive(Debug, Clone)]
pub(super) struct History {
    /// The last marker's epoch, and how many records of it are published.
    reached: (Epoch, u64),
    written: TopicId,
    progress: TopicId,
}

/// The ids of the topics that exist, by their names.
pub(super) type TopicIds = BTreeMap<String, TopicId>;

/// One shard of a publisher.
pub(super) struct ShardProgress {
    /// The key of its markers.
    pub(super) key: String,
    pub(super) destinations: Arc<Destinations>,
    pub(super) histories: Histories,
    /// The last marker that is committed.
    pub(super) marker: Option<Marker>,
    /// Records that are skipped, by checkpoint, because brokers refuse them permanently.
    pub(super) left_out: BTreeMap<Epoch, BTreeSet<u64>>,
}

impl ShardProgress {
    /// Its topic; none if the table has several.
    pub(super) fn topic(&self) -> Option<&str> {
        self.destinations.allowed.only()
    }

    /// The marker, if it is about that topic. A table that names another topic now continues after its marker, but has no history there.
    pub(super) fn marker_of_topic(&self) -> Option<&Marker> {
        let topic = self.topic()?;
        self.marker.as_ref().filter(|marker| marker.topic.as_ref().is_none_or(|written| written == topic))
    }

    /// The id of that topic, or else an empty text.
    pub(super) fn topic_id(&self, ids: &TopicIds) -> TopicId {
        self.topic().and_then(|topic| ids.get(topic)).cloned().unwrap_or_default()
    }

    /// Fails unless the topics with `ids` are those that the shard has written, and `progress` has its newest marker.
    pub(super) fn check(&self, ids: &TopicIds, progress: &str) -> Result<()> {
        let known = lock(&self.histories).get(&self.key).cloned();
        if let Some(missing) = self.topic().into_iter().chain([progress]).find(|topic| !ids.contains_key(*topic)) {
            if self.marker_of_topic().is_some() || known.is_some() {
                return Err(lost(missing, "it is gone"));
            }
            // nothing was published, so nothing can be lost
            return Err(Error::unavailable("the brokers do not know it yet").within(place_of(missing)));
        }
        let topic = self.topic().unwrap_or_default();
        if let Some(marker) = self.marker_of_topic().filter(|marker| marker.topic_id != self.topic_id(ids)) {
            let reason = format!("it was deleted and created again since checkpoint {} was published", marker.epoch);
            return Err(lost(topic, &reason));
        }
        known.map_or(Ok(()), |before| before.check(&self.history(ids, progress), topic, progress))
    }

    /// Notes the marker and the `ids` for the checks of later publishers.
    pub(super) fn remember(&self, ids: &TopicIds, progress: &str) {
        lock(&self.histories).insert(self.key.clone(), self.history(ids, progress));
    }

    fn history(&self, ids: &TopicIds, progress: &str) -> History {
        let reached = self.marker.as_ref().map_or((0, 0), |marker| (marker.epoch, marker.rows_done));
        History { reached, written: self.topic_id(ids), progress: ids[progress].clone() }
    }
}

impl History {
    /// Fails if the cluster reports less progress `now` than before, or other topics.
    fn check(&self, now: &History, written: &str, progress: &str) -> Result<()> {
        if self.written != now.written {
            return Err(lost(written, "it was deleted and created again"));
        }
        if self.progress != now.progress {
            return Err(lost(progress, "it was deleted and created again"));
        }
        if self.reached > now.reached {
            let ((epoch, rows), (now, rows_now)) = (self.reached, now.reached);
            let reason = format!(
                "it says that checkpoint {now} is published up to record {rows_now}, but earlier it said checkpoint {epoch}, record {rows}"
            );
            return Err(lost(progress, &reason));
        }
        Ok(())
    }
}

pub(super) fn lost(topic: &str, reason: &str) -> Error {
    Error::invalid(format!("sink history lost: {reason}")).within(format!("topic \"{topic}\"")).help(
        "it is no longer known what was published; to write everything again, remove the pipeline's checkpoints or rename the pipeline",
    )
}
