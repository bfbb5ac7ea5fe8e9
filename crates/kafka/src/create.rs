//! Creates missing topics, if a table's options ask for it.

mod request;

use crate::client::{ClusterClient, refused_with};
use crate::config::Connection;
use crate::record::Layout;
use crate::topics::Topics;
use highwater_connector::{Changes, Context, OptionSpec, Options, Preset, Secret, Takes};
use highwater_core::access;
use highwater_core::error::{Error, Result};
use rdkafka::client::ClientContext;
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka::metadata::Metadata;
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
    "with `topic.create`: a new topic's settings; that of a sink with a `PRIMARY KEY` is compacted, unless they have a `cleanup.policy` or a retention",
);

const CLEANUP_POLICY: &str = "cleanup.policy";

/// The settings by which a table says itself which records its topic keeps.
const CLEANUP_SETTINGS: [&str; 3] = [CLEANUP_POLICY, "retention.ms", "retention.bytes"];

/// Kafka's default retention. A reader that stops for less than that must not be harmed by compaction.
const WEEK_MS: &str = "604800000";

/// The topics that a sink writes, and the properties that it gives to new ones.
#[derive(Clone, Copy)]
pub(crate) struct Targets<'a> {
    pub(crate) topics: &'a Topics,
    pub(crate) creation: Option<&'a Creation>,
}

/// Properties of a new topic; -1 stands for the cluster's default.
pub(crate) struct Creation {
    partitions: i32,
    replication: i32,
    /// The topics whose highest replication factor it gets, if that is higher.
    replicated_like: Option<Topics>,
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
        Ok(Some(Creation { partitions, replication, config, ..Creation::by_default() }))
    }

    /// A topic with the cluster's defaults.
    pub(crate) fn by_default() -> Self {
        Creation { partitions: -1, replication: -1, replicated_like: None, config: Vec::new(), tuning: &[], help: None }
    }

    /// Makes the topic keep the newest record of each key for ever. The table has this `layout`, whose keys identify its rows.
    pub(crate) fn keeping_keys(mut self, layout: &Layout) -> Self {
        if self.config.iter().any(|(name, _)| CLEANUP_SETTINGS.contains(&name.as_str())) {
            return self;
        }
        self.config.push((CLEANUP_POLICY.to_owned(), Secret::new("compact")));
        // A reader of upserts may miss any record but a tombstone, which by default stays for a day. A reader of events needs each one.
        self.tuning = if layout.carries() == Changes::Keyed {
            &[("delete.retention.ms", WEEK_MS)]
        } else {
            &[("min.compaction.lag.ms", WEEK_MS)]
        };
        self
    }

    /// A topic with so many partitions for the markers of `targets`, which must survive the loss of a broker if those do. `help` is the
    /// advice for a refusal.
    pub(crate) fn for_markers(partitions: usize, targets: Targets, help: String) -> Self {
        Creation {
            partitions: i32::try_from(partitions).unwrap_or(i32::MAX),
            replication: targets.creation.map_or(-1, |creation| creation.replication),
            replicated_like: Some(targets.topics.clone()),
            config: vec![(CLEANUP_POLICY.to_owned(), Secret::new("compact"))],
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

            let is_unset = |(name, _): &(&str, &str)| config.iter().all(|(given, _)| given != name);
            let given = config.iter().map(|(name, value)| (*name, value.as_str()));
            let settings = given.chain(tuning.iter().copied().filter(is_unset));
            let new = NewTopic {
                name: topic,
                partitions: self.partitions,
                replication: self.replication_in(&metadata),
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
                // Managed clusters limit or forbid the settings of segments and of compaction, and use different codes to say so.
                _ if !tuning.is_empty() => {
                    info!(
                        topic,
                        reason,
                        "kafka: the topic is refused; retrying with the cluster's settings for segments and compaction"
                    );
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

    /// The replication factor to ask for, in a cluster with this `metadata`.
    fn replication_in(&self, metadata: &Metadata) -> i32 {
        let Some(targets) = &self.replicated_like else { return self.replication };
        let existing = metadata.topics().iter().filter(|topic| targets.includes(topic.name()));
        let factors = existing.flat_map(|topic| topic.partitions()).map(|partition| partition.replicas().len() as i32);
        // No default is lower than 1, and the cluster's may be higher.
        factors.chain([self.replication]).max().filter(|factor| *factor > 1).unwrap_or(-1)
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
