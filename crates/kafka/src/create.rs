//! Creates missing topics, if a table's options ask for it.

mod request;

use crate::client::{ClusterClient, refused_with};
use crate::config::Connection;
use highwater_connector::{Context, OptionSpec, Options, Preset, Secret, Takes};
use highwater_core::access;
use highwater_core::error::{Error, Result};
use rdkafka::client::ClientContext;
use rdkafka::error::RDKafkaErrorCode as Code;
use request::{NewTopic, Refusal};
use std::time::Duration;
use tracing::info;

/// Maximum time to retry a refused creation, because a right may have been granted a moment ago; and the pause between
/// two attempts.
const REFUSED_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

pub(crate) const CREATE: OptionSpec =
    OptionSpec::both("topic.create", Takes::Flag, Preset::Is("false"), "whether a missing topic is created");

pub(crate) const PARTITIONS: OptionSpec = OptionSpec::both(
    "topic.partitions",
    Takes::Whole(1, 100_000),
    Preset::None("the cluster's"),
    "with `topic.create`: the number of partitions of a new topic",
);

pub(crate) const REPLICATION: OptionSpec = OptionSpec::both(
    "topic.replication-factor",
    Takes::Whole(1, i16::MAX as i128),
    Preset::None("the cluster's"),
    "with `topic.create`: the replication factor of a new topic",
);

pub(crate) const CONFIG: OptionSpec = OptionSpec::both(
    "topic.config.*",
    Takes::Text,
    Preset::None("the cluster's"),
    "with `topic.create`: a new topic's settings, such as `topic.config.retention.ms` and `topic.config.cleanup.policy`",
);

/// Properties of a new topic; -1 stands for the cluster's default.
pub(crate) struct Creation {
    partitions: i32,
    replication: i32,
    config: Vec<(String, Secret)>,
    /// Further settings, which are left out if the cluster refuses the topic with them.
    tuning: &'static [(&'static str, &'static str)],
    /// Advice for any refusal, if the table's options do not describe the topic.
    help: Option<String>,
}

impl Creation {
    /// Reads the properties of new topics from `options`; none if missing topics are not to be created.
    pub(crate) fn read(options: &Options) -> Result<Option<Self>> {
        if !options.flag(&CREATE)? {
            return Ok(None);
        }
        let partitions = options.if_given(&PARTITIONS, Options::whole)?.unwrap_or(-1);
        let replication = options.if_given(&REPLICATION, Options::whole)?.unwrap_or(-1);
        let config = options.each(&CONFIG).map(|(name, option)| (name.to_owned(), Secret::new(&option.text))).collect();
        Ok(Some(Creation { partitions, replication, config, tuning: &[], help: None }))
    }

    /// A compacted topic, which keeps the newest record of each key, with so many partitions. `help` is the advice for a refusal.
    pub(crate) fn compacted(partitions: usize, help: String) -> Self {
        Creation {
            partitions: i32::try_from(partitions).unwrap_or(i32::MAX),
            replication: -1,
            config: vec![("cleanup.policy".to_owned(), Secret::new("compact"))],
            // small segments: the newest one is not compacted, and a reader has to read all of it
            tuning: &[("segment.bytes", "16777216"), ("segment.ms", "86400000")],
            help: Some(help),
        }
    }

    /// Creates `topic` unless it exists. Another worker may have created it first.
    pub(crate) fn create<C: ClientContext>(
        &self,
        topic: &str,
        cluster: &ClusterClient<C>,
        connection: &Connection,
        context: &Context,
    ) -> Result<()> {
        self.request(topic, false, cluster, connection, context)
    }

    /// Asks the cluster whether it would create `topic`.
    pub(crate) fn validate<C: ClientContext>(
        &self,
        topic: &str,
        cluster: &ClusterClient<C>,
        connection: &Connection,
        context: &Context,
    ) -> Result<()> {
        self.request(topic, true, cluster, connection, context)
    }

    fn request<C: ClientContext>(
        &self,
        topic: &str,
        is_validation: bool,
        cluster: &ClusterClient<C>,
        connection: &Connection,
        context: &Context,
    ) -> Result<()> {
        let advised = |error: Error, usual: &str| error.help(self.help.as_deref().unwrap_or(usual));
        let brokers = connection.address(context);
        let start = context.clock.monotonic();
        let config: Vec<(&str, String)> =
            self.config.iter().map(|(name, value)| Ok((name.as_str(), value.reveal()?))).collect::<Result<_>>()?;
        let mut tuning = self.tuning;
        loop {
            // a request for one topic might create it, if the broker is configured so
            let metadata = cluster.request(&brokers, context, |wait| cluster.client.fetch_metadata(None, wait))?;
            if metadata.topics().iter().any(|existing| existing.name() == topic) {
                return Ok(());
            }
            if access::is_read_only() && !is_validation {
                return Err(Error::invalid("the topic does not exist, and a preview creates nothing")
                    .help("submit the pipeline, or create the topic first"));
            }

            let settings = config.iter().map(|(name, value)| (*name, value.as_str())).chain(tuning.iter().copied());
            let new = NewTopic {
                name: topic,
                partitions: self.partitions,
                replication: self.replication,
                settings: settings.collect(),
                is_validation,
            };
            let unavailable =
                |error| Error::unavailable(format!("{brokers} did not create the topic")).caused_by(error);
            let Some(Refusal { code, message }) = new.create(cluster.client).map_err(unavailable)? else {
                if !is_validation {
                    info!(topic, "kafka: created");
                }
                return Ok(());
            };

            let reason = self.describe_refusal(code, message, &config);
            let error = match code {
                Code::TopicAlreadyExists => return Ok(()),
                Code::TopicAuthorizationFailed | Code::ClusterAuthorizationFailed => advised(
                    refused_with(code, &reason),
                    "let this user Create the topic (an ACL at the broker), or create it beforehand",
                ),
                _ if is_transient(code) => Error::unavailable(format!("it is not created yet: {reason}")),
                // Managed clusters limit or forbid the settings of segments, and use different codes to say so.
                _ if !tuning.is_empty() => {
                    info!(topic, reason, "kafka: the topic is refused; retrying with the cluster's segment settings");
                    tuning = &[];
                    continue;
                }
                _ => {
                    let usual = "check 'topic.partitions', 'topic.replication-factor' and 'topic.config.…', or create the topic beforehand";
                    return Err(advised(Error::invalid(format!("it cannot be created: {reason}")), usual));
                }
            };
            if context.clock.monotonic() - start >= REFUSED_TIMEOUT {
                return Err(error);
            }
            std::thread::sleep(RETRY_PAUSE);
        }
    }

    /// `code` and the broker's `message`. That may repeat a setting, so those that were `resolved` from references are masked.
    fn describe_refusal(&self, code: Code, message: Option<String>, resolved: &[(&str, String)]) -> String {
        let Some(mut message) = message else { return code.to_string() };
        for ((_, given), (_, value)) in self.config.iter().zip(resolved) {
            if given.is_reference() && !value.is_empty() {
                message = message.replace(value.as_str(), "***");
            }
        }
        format!("{code}: {message}")
    }
}

/// True for errors of a cluster that is busy or has just started.
fn is_transient(code: Code) -> bool {
    matches!(
        code,
        Code::RequestTimedOut
            | Code::OperationTimedOut
            | Code::NotController
            | Code::BrokerNotAvailable
            | Code::CoordinatorNotAvailable
            | Code::NetworkException
            | Code::ThrottlingQuotaExceeded
    )
}
