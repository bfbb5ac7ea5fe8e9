//! Tries the permissions and features that a table needs of its cluster, without a change.

use crate::client::{ClientMonitor, ClusterClient, REQUEST_TIMEOUT, RESPONSE_TIMEOUT, refused};
use crate::config::Connection;
use crate::create::Creation;
use crate::ids::{Description, describe_topics};
use crate::offsets::READER_SETTINGS;
use crate::settings::creates_topics_on_demand;
use crate::topics::Topics;
use highwater_connector::probe::Probe;
use highwater_core::error::{Error, Result, nearest};
use highwater_format::schemas::Registry;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code};
use rdkafka::{Offset, TopicPartitionList};
use std::sync::Arc;
use std::time::Duration;

/// The most topics of a pattern that are tried.
const TOPICS_MAX: usize = 20;

/// The group that librdkafka needs for an assignment. It is never joined, and it is no pipeline's.
const GROUP: &str = "highwater-check";

const POLL_TIMEOUT: Duration = Duration::from_millis(100);

/// The number of times that a fetch is tried, each for [`REQUEST_TIMEOUT`].
const FETCH_ATTEMPTS: usize = 8;

/// A cluster that has accepted the login.
pub(crate) struct Cluster<'a> {
    pub(crate) connection: &'a Connection,
    consumer: Arc<BaseConsumer<ClientMonitor>>,
    brokers: String,
    /// The topics that this user may describe.
    topics: Vec<String>,
    /// The id of some broker.
    broker: Option<i32>,
}

/// An operation on a topic that an ACL allows.
#[derive(Clone, Copy)]
pub(crate) enum Operation {
    Read,
    Write,
}

impl Operation {
    /// Its name in ACLs.
    fn name(self) -> &'static str {
        match self {
            Operation::Read => "Read",
            Operation::Write => "Write",
        }
    }

    fn need(self, topic: &str) -> String {
        format!("{} topic \"{topic}\"", self.name().to_lowercase())
    }

    fn report_denied(self, topic: &str, probe: &mut Probe) {
        let help = format!("let this user {} the topic (an ACL at the broker)", self.name());
        probe.require::<()>(self.need(topic), Err(refused(Code::TopicAuthorizationFailed).help(help)));
    }
}

impl<'a> Cluster<'a> {
    /// Logs in. None if that fails, or if the pipeline brings its own broker.
    pub(crate) fn log_in(connection: &'a Connection, probe: &mut Probe) -> Option<Self> {
        let context = probe.context;
        probe.address = Some(connection.bootstrap.clone());
        if connection.embedded() && context.embedded_broker.is_none() {
            probe.unknown("log in", "the development broker runs only inside the pipeline");
            return None;
        }
        probe.identity = connection.principal(context);
        let open = || -> Result<Self> {
            let mut config = connection.client(context, &[READER_SETTINGS, &[("debug", "feature")]].concat())?;
            config.set("group.id", GROUP).set("fetch.wait.max.ms", "50").set("fetch.min.bytes", "1");
            config.set_log_level(rdkafka::config::RDKafkaLogLevel::Debug);
            let consumer = connection.consumer(&config, context)?;
            let mut cluster = Cluster {
                connection,
                consumer,
                brokers: connection.address(context),
                topics: Vec::new(),
                broker: None,
            };
            // a request for one topic might create it, if the broker is configured so
            let metadata = cluster.with_client(|client| {
                client.request(&cluster.brokers, context, |wait| client.client.fetch_metadata(None, wait))
            })?;
            cluster.topics = metadata.topics().iter().map(|topic| topic.name().to_owned()).collect();
            cluster.broker = metadata.brokers().first().map(|broker| broker.id());
            Ok(cluster)
        };
        probe.require("log in", open())
    }

    pub(crate) fn with_client<T>(&self, work: impl FnOnce(&ClusterClient<ClientMonitor>) -> T) -> T {
        let poll_events = || {
            (0..crate::consume::waiting_events(&self.consumer)).for_each(|_| drop(self.consumer.poll(Duration::ZERO)))
        };
        work(&ClusterClient {
            client: self.consumer.client(),
            monitor: self.consumer.context(),
            poll_events: &poll_events,
        })
    }

    pub(crate) fn has_topic(&self, topic: &str) -> bool {
        self.topics.iter().any(|existing| existing == topic)
    }

    /// Fails if the cluster has no transactions.
    pub(crate) fn check_transactions(&self) -> Result<()> {
        self.consumer.context().check_transactions()
    }

    /// Tries `operation` on each of `topics`, or the `creation` of those that are missing.
    pub(crate) fn try_topics(
        &self,
        topics: &Topics,
        creation: Option<&Creation>,
        operation: Operation,
        probe: &mut Probe,
    ) {
        let names: Vec<&String> = match topics {
            Topics::Named(names) => names.iter().collect(),
            Topics::Matching { .. } => {
                self.topics.iter().filter(|name| topics.includes(name)).take(TOPICS_MAX).collect()
            }
        };
        if names.is_empty() {
            probe.recommend::<()>("find a topic", Err(topics.none(&self.brokers)));
        }
        for topic in names {
            match creation {
                _ if self.has_topic(topic) => self.try_operation(topic, operation, probe),
                Some(creation) => self.try_creation(topic, creation, &[operation], probe),
                None => self.report_missing(topic, operation, probe),
            }
        }
    }

    /// Tries to create `topic`, and finds out as much about the later `operations` as a missing topic allows.
    pub(crate) fn try_creation(&self, topic: &str, creation: &Creation, operations: &[Operation], probe: &mut Probe) {
        let validated = self.with_client(|client| creation.validate(topic, client, self.connection, probe.context));
        probe.require(format!("create topic \"{topic}\""), validated);
        let is_forbidden = self.is_forbidden(topic);
        for operation in operations {
            if is_forbidden {
                operation.report_denied(topic, probe);
            } else {
                probe.unknown(operation.need(topic), "the topic does not exist yet");
            }
        }
    }

    fn describe(&self, topic: &str) -> KafkaResult<Vec<Option<Description>>> {
        self.with_client(|client| describe_topics(client.client, &[topic], true, RESPONSE_TIMEOUT))
    }

    /// True if this user may not describe `topic`, whether it exists or not. The rights to read and to write both include that one.
    fn is_forbidden(&self, topic: &str) -> bool {
        self.describe(topic).is_err_and(|error| error.rdkafka_error_code() == Some(Code::TopicAuthorizationFailed))
    }

    fn report_missing(&self, topic: &str, operation: Operation, probe: &mut Probe) {
        if self.is_forbidden(topic) {
            return operation.report_denied(topic, probe);
        }
        let error = Error::invalid("it does not exist");
        let error = error.help(match nearest(topic, self.topics.iter().map(String::as_str)) {
            Some(near) => format!("did you mean \"{near}\"?"),
            None => "create it, or set 'topic.create' = 'true'".to_owned(),
        });
        let need = format!("find topic \"{topic}\"");
        if matches!(operation, Operation::Write)
            && self.broker.is_some_and(|broker| creates_topics_on_demand(self.consumer.client(), broker))
        {
            return probe.unknown(need, "it does not exist, and the brokers create topics on demand");
        }
        probe.require::<()>(need, Err(error));
    }

    /// Reads the topic, or asks the broker whether it may be written.
    pub(crate) fn try_operation(&self, topic: &str, operation: Operation, probe: &mut Probe) {
        let is_allowed = match operation {
            Operation::Read => self.may_fetch(topic, probe),
            Operation::Write => match self.describe(topic).ok().and_then(|mut topics| topics.pop()??.may_write) {
                Some(may_write) => Ok(may_write),
                None => return probe.needs_write(operation.need(topic)),
            },
        };
        match is_allowed {
            Ok(false) => operation.report_denied(topic, probe),
            tried => _ = probe.require(operation.need(topic), tried),
        }
    }

    /// Fetches from the end of the topic's first partition. A throttled login makes librdkafka rebootstrap, so each attempt refreshes metadata.
    fn may_fetch(&self, topic: &str, probe: &Probe) -> Result<bool> {
        for _ in 0..FETCH_ATTEMPTS {
            self.with_client(|client| {
                client.request(&self.brokers, probe.context, |wait| client.client.fetch_metadata(Some(topic), wait))
            })?;
            let answer = self.fetch_once(topic, probe).map_err(|error| Error::unavailable(error.to_string()))?;
            if let Some(is_allowed) = answer {
                return Ok(is_allowed);
            }
        }
        Err(Error::unavailable("the leader of its first partition gave no answer"))
    }

    /// Whether the fetch is allowed; none if no broker has answered in time.
    fn fetch_once(&self, topic: &str, probe: &Probe) -> KafkaResult<Option<bool>> {
        let mut assignment = TopicPartitionList::new();
        assignment.add_partition_offset(topic, 0, Offset::End)?;
        self.consumer.assign(&assignment)?;
        let clock = &probe.context.clock;
        let deadline = clock.monotonic() + REQUEST_TIMEOUT;
        let mut answer = None;
        while answer.is_none() && clock.monotonic() < deadline {
            answer = match self.consumer.poll(POLL_TIMEOUT) {
                Some(Ok(_) | Err(KafkaError::PartitionEOF(_))) => Some(true),
                Some(Err(error)) if error.rdkafka_error_code() == Some(Code::TopicAuthorizationFailed) => Some(false),
                Some(Err(_)) | None => None,
            };
        }
        self.consumer.unassign()?;
        Ok(answer)
    }
}

/// Tries the login at each of `registries`, which are those of the keys and the values. Returns false if one refuses.
pub(crate) fn try_registries(registries: impl Iterator<Item = Registry>, probe: &mut Probe) -> bool {
    let mut tried = Vec::new();
    let mut all_answer = true;
    for registry in registries {
        let name = registry.schemas.describe();
        if !tried.contains(&name) {
            all_answer &= probe.require(format!("log in to {name}"), registry.schemas.check_login()).is_some();
            tried.push(name);
        }
    }
    all_answer
}
