//! Kafka topics as tables, through librdkafka.
//!
//! Sources never join a consumer group, though checkpoints may commit offsets to one for monitoring. Worker 0 looks up
//! every partition with its start and end offsets, the runtime distributes the partitions, and the workers assign them
//! to consumers that they share. So a split is a pure function of its name, and nothing rebalances. Sinks choose the partition
//! of each record here, and hand records over grouped by partition.
//!
//! ```text
//! source: topics ─ config ─▶ ranges {topic, partition, start, end} ─ consume ─▶ records ─ formats ─▶ rows
//! sink:   rows ─ formats ─▶ keys, values, headers ─ partitioner ─▶ runs of one partition ─▶ librdkafka ─▶ delivery reports
//! ```
//! Errors of brokers are of two kinds. Transient ones (a connection, an election) are waited out, and logged when they
//! begin and end. Permanent ones (a wrong password, a topic that is gone, records that were deleted) end the pipeline,
//! with their place.

mod brokers;
mod catalog;
pub mod client;
mod config;
#[doc(hidden)]
pub mod consume;
mod create;
mod error_texts;
mod google_login;
mod ids;
mod jaas;
mod limits;
mod metadata;
mod msk;
mod oauth;
mod offsets;
mod oidc;
mod partitioner;
mod probe;
pub mod progress;
mod record;
mod refusal;
mod renewal;
pub mod sample;
mod settings;
mod shared;
mod sink;
pub mod source;
#[doc(hidden)]
pub mod staged;
mod token;
mod topics;

pub use metadata::METADATA;
pub use sink::KafkaSink;
pub use source::KafkaSource;

use highwater_connector::aws::{self, CredentialChain};
use highwater_connector::catalog::Catalog;
use highwater_connector::google;
use highwater_connector::options::joined;
use highwater_connector::{
    Completion, Connector, ConnectorSpec, Context, OptionSpec, Options, Sample, Sink, SinkInput, Source, Table,
};
use highwater_core::error::Result;
use sample::Sampler;
use std::sync::Arc;

/// Options of the connector, without those of its formats.
pub const OPTIONS: &[&OptionSpec] =
    &joined::<{ OWN_OPTIONS.len() + aws::OPTIONS.len() + google::OPTIONS.len() + 2 }>(&[
        OWN_OPTIONS,
        aws::OPTIONS,
        google::OPTIONS,
        &[&google_login::PRINCIPAL, &config::PROPERTIES],
    ]);

const OWN_OPTIONS: &[&OptionSpec] = &[
    &topics::TOPIC,
    &topics::PATTERN,
    &topics::DISCOVERY,
    &config::BOOTSTRAP,
    &source::STARTUP_MODE,
    &source::STARTUP_FALLBACK,
    &source::STARTUP_TIMESTAMP,
    &source::STARTUP_OFFSETS,
    &source::BOUNDED_MODE,
    &source::BOUNDED_TIMESTAMP,
    &source::BOUNDED_OFFSETS,
    &source::follow::COMMIT,
    &record::KEY_FIELDS,
    &record::KEY_PREFIX,
    &record::VALUE_INCLUDE,
    &record::CHANGELOG,
    &highwater_connector::catalog::TABLE_VERSION,
    &sink::PARTITIONER,
    &sink::keys::KEY_PARTITIONS,
    &sink::COMPRESSION,
    &sink::WORKERS_PER_PRODUCER,
    &sink::names::ID_PREFIX,
    &highwater_connector::catalog::PRODUCER_GROUP,
    &progress::TOPIC,
    &sink::publish::BYTES,
    &create::CREATE,
    &create::PARTITIONS,
    &create::REPLICATION,
    &create::CONFIG,
];

/// The connector `kafka`.
pub struct Kafka;

/// The connector `kafka`, for an application that has its own way to find keys for Amazon MSK.
pub struct KafkaConnector {
    /// Finds the credentials for Amazon MSK, if a table has none of its own.
    pub aws_credentials: CredentialChain,
}

impl Connector for Kafka {
    fn spec(&self) -> ConnectorSpec {
        ConnectorSpec {
            reads: true,
            writes: true,
            metadata: METADATA,
            formats: &["", "value.", "key."],
            options: OPTIONS,
            ..ConnectorSpec::new("kafka", "Topics in Apache Kafka or the development broker")
        }
    }

    fn source(&self, table: &Table, columns: &[usize]) -> Result<Arc<dyn Source>> {
        Ok(Arc::new(KafkaSource::new(table, columns)?))
    }

    fn sink(&self, table: &Table, _: &SinkInput) -> Result<Arc<dyn Sink>> {
        Ok(Arc::new(KafkaSink::new(table)?))
    }

    fn is_key_metadata(&self, name: &str) -> bool {
        name == "offset" || metadata::identifies_rows(name)
    }

    fn sample(&self, options: &Options, records: usize, context: &Context) -> Result<Sample> {
        Sampler { options, aws: None, context }.first_topic(records)
    }

    fn complete_sample(&self, options: &Options, records: usize, context: &Context) -> Result<Completion> {
        Sampler { options, aws: None, context }.all_topics(records)
    }

    fn open_catalog(&self, options: &Options, context: &Context) -> Result<Option<Arc<dyn Catalog>>> {
        Ok(Some(Arc::new(catalog::TopicCatalog::new(options, None, context)?)))
    }
}

impl Connector for KafkaConnector {
    fn spec(&self) -> ConnectorSpec {
        Kafka.spec()
    }

    fn source(&self, table: &Table, columns: &[usize]) -> Result<Arc<dyn Source>> {
        let mut source = KafkaSource::new(table, columns)?;
        source.connection.aws_credentials = Some(self.aws_credentials);
        Ok(Arc::new(source))
    }

    fn sink(&self, table: &Table, _: &SinkInput) -> Result<Arc<dyn Sink>> {
        Ok(Arc::new(KafkaSink::with_credentials(table, Some(self.aws_credentials))?))
    }

    fn is_key_metadata(&self, name: &str) -> bool {
        Kafka.is_key_metadata(name)
    }

    fn sample(&self, options: &Options, records: usize, context: &Context) -> Result<Sample> {
        Sampler { options, aws: Some(self.aws_credentials), context }.first_topic(records)
    }

    fn complete_sample(&self, options: &Options, records: usize, context: &Context) -> Result<Completion> {
        Sampler { options, aws: Some(self.aws_credentials), context }.all_topics(records)
    }

    fn open_catalog(&self, options: &Options, context: &Context) -> Result<Option<Arc<dyn Catalog>>> {
        Ok(Some(Arc::new(catalog::TopicCatalog::new(options, Some(self.aws_credentials), context)?)))
    }
}
