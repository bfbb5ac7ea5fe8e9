//! How many workers share a client that moves records, and the one client for the recurring metadata requests of all tables that
//! connect to a cluster in the same way.
//!
//! That is not a consumer that fetches: a broker answers the requests of a connection in order, so they would wait for its long polls.

use crate::client::{ClientMonitor, ClusterClient, REQUEST_TIMEOUT};
use crate::config::Connection;
use crate::ids::{TopicId, topic_ids};
use highwater_connector::Context;
use highwater_core::error::Result;
use highwater_core::error::poison::lock;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, KafkaResult};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

/// The most workers that share a client. More would contend for its locks, and wait for its one thread for each broker.
pub(crate) const WORKERS_MAX: usize = 4;

/// The number of busy clients of a kind that are worth their threads and connections. Up to so many workers have one each.
const CLIENTS_MIN: usize = 4;

/// The number of workers, out of so many `workers`, that share a transactional producer or the consumer of a backlog.
pub(crate) fn workers_per_client(workers: usize) -> usize {
    (workers / CLIENTS_MIN).clamp(1, WORKERS_MAX)
}

/// The shared client. It is closed when no table holds it any more.
pub(crate) struct MetadataClient {
    identity: blake3::Hash,
    brokers: String,
    consumer: Arc<BaseConsumer<ClientMonitor>>,
}

impl MetadataClient {
    pub(crate) fn of(connection: &Connection, context: &Context) -> Result<Arc<Self>> {
        static OPEN: Mutex<Vec<Weak<MetadataClient>>> = Mutex::new(Vec::new());
        let (identity, brokers) = (connection.identity, connection.address(context));
        let mut open = lock(&OPEN);
        open.retain(|client| client.strong_count() > 0);
        let fits = |client: &Arc<Self>| {
            client.identity == identity && client.brokers == brokers && client.consumer.context().check().is_ok()
        };
        if let Some(client) = open.iter().filter_map(Weak::upgrade).find(fits) {
            return Ok(client);
        }
        // nothing polls its events between requests, so statistics would pile up
        let mut config = connection.client(context, &[("statistics.interval.ms", "0")])?;
        // the end of a partition includes open transactions
        config.set("isolation.level", "read_uncommitted");
        config.remove("group.id");
        let consumer = connection.open(&config, connection.monitor(&config, context).quiet(), context)?;
        let client = Arc::new(MetadataClient { identity, brokers, consumer });
        open.push(Arc::downgrade(&client));
        Ok(client)
    }

    pub(crate) fn consumer(&self) -> &BaseConsumer<ClientMonitor> {
        &self.consumer
    }

    /// See [`ClusterClient::request`].
    pub(crate) fn request<T>(
        &self,
        context: &Context,
        send: impl Fn(&BaseConsumer<ClientMonitor>, Duration) -> KafkaResult<T>,
    ) -> Result<T> {
        self.with_cluster(|cluster| cluster.request(&self.brokers, context, |wait| send(&self.consumer, wait)))
    }

    /// Requests the ids of `topics` once, over a connection that no produce quota delays.
    pub(crate) fn ids(&self, topics: &[&str], context: &Context) -> KafkaResult<Vec<Option<TopicId>>> {
        let response = self.request(context, |consumer, _| Ok(topic_ids(consumer.client(), topics, REQUEST_TIMEOUT)));
        response.unwrap_or(Err(KafkaError::Canceled))
    }

    /// Calls `requests` with the client. If they fail, it may have lost all brokers, and returns to the bootstrap addresses.
    pub(crate) fn with_cluster<T>(
        &self,
        requests: impl FnOnce(&ClusterClient<ClientMonitor>) -> Result<T>,
    ) -> Result<T> {
        let (client, monitor) = (self.consumer.client(), self.consumer.context());
        let poll_events = || (0..32).for_each(|_| drop(self.consumer.poll(Duration::ZERO)));
        let cluster = ClusterClient { client, monitor, poll_events: &poll_events };
        requests(&cluster).inspect_err(|_| monitor.force_rebootstrap(client))
    }
}
