//! The properties of Kafka's Java client, and those that Flink's connector adds, where librdkafka has another name or the pipeline
//! decides by itself. Properties that both clients have, such as `linger.ms`, need no rule: the connector passes them on.

use super::ALWAYS_RETRIED;
use super::Rule::{self, Defaults, Ignored, IgnoredAt, Maps, Only, Refused, Renamed};

const NO_GROUP: &str = "partitions are assigned by the pipeline, which joins no consumer group";
const COMMITS: &str = "offsets are committed with each checkpoint, and never without a 'checkpoint_store'";
const DISCOVERY: &str = "'scan.topic-partition-discovery.interval' says how often to look for new partitions";
const IDEMPOTENT: &str = "writing is always idempotent, and keeps the order of records";
const ALL_REPLICAS: &str = "a record counts as written when all in-sync replicas have it";
const FORMATS: &str = "the table's formats encode and decode its records";
const JAVA_METRICS: &str = "the pipeline has metrics of its own, and the Java client's do not exist";
const PEM: &str = "Java's key stores are not supported: give PEM text as 'properties.ssl.ca.pem', '….certificate.pem' and '….key.pem'";
const LOGIN: &str =
    "Java classes are not loaded: log in with PLAIN or SCRAM, or give a token as 'properties.sasl.oauthbearer.token'";
const PARTITIONER: &str = "choose 'sink.partitioner' = 'default', 'round-robin' or 'fixed'";

/// Java's value for the operating system's default, and librdkafka's.
const SYSTEM_DEFAULT: &[(&str, &str)] = &[("-1", "0")];

/// The largest size that Java takes, and the largest that librdkafka does.
const UNLIMITED: &[(&str, &str)] = &[("2147483647", "1000000000")];

/// The rules, of which the first that matches counts. `*` stands for any text.
pub(super) const PROPERTIES: &[(&str, Rule)] = &[
    // both clients
    ("properties.client.id.prefix", Renamed("properties.client.id")),
    ("properties.send.buffer.bytes", Maps("properties.socket.send.buffer.bytes", SYSTEM_DEFAULT)),
    ("properties.receive.buffer.bytes", Maps("properties.socket.receive.buffer.bytes", SYSTEM_DEFAULT)),
    ("properties.connections.max.idle.ms", Maps("properties.connections.max.idle.ms", &[("-1", "0")])),
    ("properties.default.api.timeout.ms", Ignored(ALWAYS_RETRIED)),
    ("properties.socket.connection.setup.timeout.max.ms", Ignored(ALWAYS_RETRIED)),
    ("properties.metadata.recovery.strategy", Only("rebootstrap", "a client that reaches no broker starts over")),
    ("properties.zookeeper.connect", Ignored("clients talk only to the brokers")),
    ("properties.key.*serializer", Ignored(FORMATS)),
    ("properties.value.*serializer", Ignored(FORMATS)),
    ("properties.interceptor.classes", Only("", "Java classes are not loaded: leave it out")),
    ("properties.metric*", Ignored(JAVA_METRICS)),
    ("properties.register.*.metrics", Ignored(JAVA_METRICS)),
    ("properties.flink.disable-metrics", Ignored(JAVA_METRICS)),
    ("properties.enable.metrics.push", Ignored(JAVA_METRICS)),
    ("properties.auto.include.jmx.reporter", Ignored(JAVA_METRICS)),
    // security
    ("properties.ssl.truststore.certificates", Renamed("properties.ssl.ca.pem")),
    ("properties.ssl.keystore.certificate.chain", Renamed("properties.ssl.certificate.pem")),
    ("properties.ssl.keystore.key", Renamed("properties.ssl.key.pem")),
    ("properties.ssl.*store.type", Only("PEM", PEM)),
    ("properties.ssl.protocol", Ignored("client and broker agree on the newest version of TLS that both have")),
    ("properties.ssl.enabled.protocols", Refused("leave it out, and limit the versions of TLS at the brokers")),
    // the connector knows the classes of Amazon MSK, and refuses others
    ("properties.sasl.*.callback.handler.class", IgnoredAt("", "it names no class")),
    ("properties.sasl.*.class", Refused(LOGIN)),
    // the consumer
    (
        "properties.auto.offset.reset",
        Defaults(
            "scan.startup.fallback",
            &[("earliest", "earliest-offset"), ("latest", "latest-offset"), ("none", "fail")],
        ),
    ),
    ("properties.enable.auto.commit", Ignored(COMMITS)),
    ("properties.auto.commit.interval.ms", Ignored(COMMITS)),
    ("properties.commit.offsets.on.checkpoint", Renamed("scan.commit-offsets")),
    ("properties.fetch.max.wait.ms", Renamed("properties.fetch.wait.max.ms")),
    ("properties.max.poll.records", Ignored("records are read in batches, as fast as the pipeline takes them")),
    ("properties.max.poll.interval.ms", Ignored(NO_GROUP)),
    ("properties.session.timeout.ms", Ignored(NO_GROUP)),
    ("properties.heartbeat.interval.ms", Ignored(NO_GROUP)),
    ("properties.group.instance.id", Ignored(NO_GROUP)),
    ("properties.group.protocol", Ignored(NO_GROUP)),
    ("properties.group.remote.assignor", Ignored(NO_GROUP)),
    ("properties.partition.assignment.strategy", Ignored(NO_GROUP)),
    ("properties.partition.discovery.interval.ms", Ignored(DISCOVERY)),
    ("properties.flink.partition-discovery.interval-millis", Ignored(DISCOVERY)),
    ("properties.allow.auto.create.topics", Only("false", "write 'topic.create' = 'true'")),
    ("properties.exclude.internal.topics", Only("true", "a 'topic-pattern' that starts with __ reads internal topics")),
    // the producer
    ("properties.acks", Ignored(ALL_REPLICAS)),
    ("properties.request.required.acks", Ignored(ALL_REPLICAS)),
    ("properties.enable.idempotence", Ignored(IDEMPOTENT)),
    ("properties.max.in.flight.requests.per.connection", Ignored(IDEMPOTENT)),
    ("properties.retries", IgnoredAt("0", "writing is idempotent, so a retry neither duplicates nor reorders records")),
    ("properties.compression.type", Renamed("sink.compression")),
    ("properties.compression.codec", Renamed("sink.compression")),
    ("properties.compression.*.level", Renamed("properties.compression.level")),
    ("properties.max.request.size", Maps("properties.message.max.bytes", UNLIMITED)),
    ("properties.buffer.memory", Ignored("each worker buffers 64 MiB, or 'properties.queue.buffering.max.kbytes'")),
    ("properties.max.block.ms", Ignored("while the buffer is full the pipeline reads no more rows")),
    ("properties.metadata.max.idle.ms", Ignored("a sink keeps the metadata of its topics")),
    ("properties.partitioner.class", Refused(PARTITIONER)),
    ("properties.partitioner.ignore.keys", Only("false", PARTITIONER)),
    ("properties.partitioner.*", Ignored("records without a key go to the partitions in turn, batch by batch")),
];
