//! Notices that a topic which is being read was deleted and created again.
//!
//! librdkafka reads on in the new topic at the old offset, without an error if that offset exists. Only the topic's id tells them apart.

use super::resume::recreated;
use crate::client::ClientMonitor;
use crate::ids::{TopicId, topic_ids};
use highwater_core::error::{Error, Result};
use rdkafka::consumer::{BaseConsumer, Consumer};
use std::collections::BTreeMap;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Pause between two requests for the ids, and the time limit of one.
const INTERVAL: Duration = Duration::from_secs(2);

/// A thread that compares the ids of topics with the known ones, so that no worker waits for a broker. It ends when this is dropped.
pub(super) struct IdWatch {
    replaced: Arc<OnceLock<String>>,
    _running: Sender<()>,
}

impl IdWatch {
    pub(super) fn start(consumer: &Arc<BaseConsumer<ClientMonitor>>, known: BTreeMap<String, TopicId>) -> Result<Self> {
        let (replaced, (_running, stopped)) = (Arc::new(OnceLock::new()), channel());
        let (found, consumer) = (Arc::clone(&replaced), Arc::downgrade(consumer));
        let watch = move || {
            let topics: Vec<&str> = known.keys().map(String::as_str).collect();
            while !topics.is_empty()
                && stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout)
                && let Some(consumer) = consumer.upgrade()
            {
                // an outage, or a topic that is missing, is the concern of the splits
                let ids = topic_ids(consumer.client(), &topics, INTERVAL).unwrap_or_default();
                let is_other = |((_, known), id): &((&String, &TopicId), Option<TopicId>)| {
                    id.as_ref().is_some_and(|id| id != *known)
                };
                if let Some(((topic, _), _)) = known.iter().zip(ids).find(is_other) {
                    found.get_or_init(|| topic.clone());
                    return;
                }
            }
        };
        let thread = std::thread::Builder::new().name("topic ids".into()).spawn(watch);
        thread.map_err(|error| {
            Error::unavailable("cannot start a thread").help("raise the limit on threads").caused_by(error)
        })?;
        Ok(IdWatch { replaced, _running })
    }

    /// Fails if a topic's id has changed, which means that it was recreated.
    pub(super) fn check(&self) -> Result<()> {
        self.replaced.get().map_or(Ok(()), |topic| Err(recreated().within(format!("topic \"{topic}\""))))
    }
}
