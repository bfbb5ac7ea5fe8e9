//! Samples the newest records of a topic, for schema inference.

use crate::config::{BOOTSTRAP, is_of_connection};
use crate::source::{KafkaSource, PartitionRange};
use crate::topics::TOPIC;
use arrow::array::AsArray;
use arrow::datatypes::{Fields, Schema};
use highwater_connector::aws::CredentialChain;
use highwater_connector::registry::{self, URL};
use highwater_connector::{Context, OptionText, Options, Polled, Sample, Source, SplitStart, Table};
use highwater_core::batch::BATCH_ROWS;
use highwater_core::error::{Error, Result, nearest};
use highwater_format::Format;
use highwater_format::inference::{SAMPLE_BYTES_MAX, registered_columns};
use highwater_format::protobuf::inference::declared_columns;
use highwater_format::schemas::glue::Translator;
use highwater_format::schemas::{Language, RegisteredSchema, Registry, split_guid, split_schema_id, without_schema_id};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

/// Maximum time to wait for records.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Time in which a broker must accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of [`newest`].
pub enum Found {
    /// The values of its newest records.
    Records(Vec<Vec<u8>>),
    /// The topic does not exist; these are the names of those that do.
    Missing(Vec<String>),
}

/// Samples a table with `options`: its schema from the options or the registry, or else the newest `records` of its first topic.
pub(crate) fn of_table(
    options: &Options,
    records: usize,
    aws: Option<CredentialChain>,
    context: &Context,
) -> Result<Sample> {
    let part = if options.has_format("value.") { "value." } else { "" };
    let topic = place_of(options).map_or("", |(_, topic)| topic);
    let format = options.topic_format(part)?.with_topic(topic, "value");
    let is_framed = format.registry().is_some();
    let glue = format.registry().filter(|registry| registry.schemas.is_glue());
    let (registry, schema) = match format {
        Format::Raw | Format::RawNumber(_) | Format::Csv(_) => return Ok(Sample::Nameless),
        Format::Json(_) | Format::DebeziumJson(_) => (None, None),
        Format::Avro(settings) => (settings.registry, settings.schema),
        Format::DebeziumAvro(settings) => (settings.avro.registry, settings.avro.schema),
        Format::Protobuf(settings) => match (settings.message, settings.registry) {
            (Some(message), _) => return declared_columns(&message).map(sample_of),
            (None, None) => {
                let error = Error::invalid("the records of a Protobuf table do not name their fields");
                return Err(error.help("set 'schema.registry.url' or 'protobuf.descriptor', or declare the columns"));
            }
            (None, registry) => (registry, None),
        },
    };
    if let Some(schema) = schema {
        return Ok(Sample::Avro(schema.to_string()));
    }
    let (brokers, topic) = place_of(options)?;
    if !is_reachable(brokers) {
        return Err(Error::unavailable(format!("{brokers} does not answer")));
    }
    let mut source = raw_source(topic, connection_options(options))?;
    source.connection.aws_credentials = aws;
    if is_framed {
        source.layout.read_id_headers();
    }
    let records = match read(&source, topic, records as u64, context)? {
        Found::Records(records) => records,
        Found::Missing(there) => {
            let error = Error::invalid(format!("there is no topic \"{topic}\" yet"));
            return Err(match nearest(topic, there.iter().map(String::as_str)) {
                Some(near) => error.help(format!("did you mean '{near}'?")),
                None => error,
            });
        }
    };
    let records = match glue {
        Some(registry) => translated(&records, registry)?,
        None => records,
    };
    let Some(newest) = records.last() else {
        return Err(Error::data(format!("topic \"{topic}\" has no records yet")));
    };
    let Some(registry) = registry else {
        let text = |record: Vec<u8>| if is_framed { without_schema_id(&record).to_vec() } else { record };
        return Ok(Sample::Records(records.into_iter().map(text).collect()));
    };
    let id = match split_guid(newest) {
        Some((guid, _)) => {
            let id = registry.schemas.id_of_guid(guid)?;
            id.ok_or_else(|| Error::invalid(format!("the schema registry has no schema {guid}")))?
        }
        None => split_schema_id(newest).map_err(Error::data)?.0,
    };
    let schema = registry.schema(id)?;
    let schema = schema.ok_or_else(|| Error::invalid(format!("the schema registry has no schema {id}")))?;
    match schema.language {
        Language::Avro => highwater_format::avro_messages::self_contained(&schema).map(Sample::Avro),
        _ => registered_columns(&schema, without_schema_id(newest)).map(sample_of),
    }
}

/// `records` of Glue's `registry` in Confluent's format. Those that cannot be translated are left out, unless all are.
fn translated(records: &[Vec<u8>], registry: Registry) -> Result<Vec<Vec<u8>>> {
    let mut translator = Translator::new(registry);
    records.iter().try_for_each(|record| translator.prepare(record))?;
    let good = Vec::from_iter(records.iter().filter_map(|record| translator.translate(record).ok()));
    match records.last().filter(|_| good.is_empty()) {
        Some(newest) => translator.translate(newest).map(|record| vec![record]).map_err(Error::data),
        None => Ok(good),
    }
}

fn sample_of(columns: Fields) -> Sample {
    Sample::Columns(Arc::new(Schema::new(columns)))
}

/// True if one of the addresses in `brokers` accepts a connection.
pub fn is_reachable(brokers: &str) -> bool {
    let mut addresses = brokers.split(',').filter_map(|broker| broker.trim().to_socket_addrs().ok()).flatten();
    addresses.any(|address| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_ok())
}

/// The addresses of the brokers, and the first topic, that the options of a table name.
///
/// # Errors
/// If the options lack one of them.
pub fn place_of(options: &Options) -> Result<(&str, &str)> {
    let topics = options.required(&TOPIC)?;
    Ok((options.required(&BOOTSTRAP)?, topics.split(';').next().unwrap_or(topics).trim()))
}

/// The options of a table by which it reaches its brokers.
fn connection_options(options: &Options) -> impl Iterator<Item = (String, OptionText)> {
    // if the keys of AWS are only for Glue, they must not choose the login of Amazon MSK
    let has_token = options.all().any(|(name, _)| name.starts_with("properties.sasl.oauthbearer.token"));
    let connection =
        options.all().filter(move |(name, _)| is_of_connection(name) && !(has_token && name.starts_with("aws.")));
    connection.map(|(name, option)| (name.to_owned(), option.clone()))
}

/// The values of the newest records of `topic` at `brokers`, at most `records` of each partition.
///
/// # Errors
/// [`ErrorKind::Unavailable`](highwater_core::error::ErrorKind::Unavailable) if no broker answers; and all errors with which a broker
/// refuses.
pub fn newest(brokers: &str, topic: &str, records: u64, context: &Context) -> Result<Found> {
    read(&raw_source(topic, [(BOOTSTRAP.name.to_owned(), brokers.into())])?, topic, records, context)
}

/// A source of the values that `topic` has now.
fn raw_source(topic: &str, connection: impl IntoIterator<Item = (String, OptionText)>) -> Result<KafkaSource> {
    let own = [("topic", topic), ("scan.bounded.mode", "latest-offset"), ("format", "raw")];
    let own = own.map(|(name, value)| (name.to_owned(), value.into()));
    let table = Table::of_records(topic, Options::new(connection.into_iter().chain(own)));
    KafkaSource::new(&table, &[0])
}

fn read(source: &KafkaSource, topic: &str, records: u64, context: &Context) -> Result<Found> {
    let topics: Vec<String> = source.with_consumer(context, |requests| {
        // a request for one topic might create it, if the broker is configured so
        let metadata = requests
            .cluster
            .request(&requests.brokers, context, |wait| requests.cluster.client.fetch_metadata(None, wait))?;
        Ok(metadata.topics().iter().map(|existing| existing.name().to_owned()).collect())
    })?;
    if !topics.iter().any(|existing| existing == topic) {
        return Ok(Found::Missing(topics));
    }
    let mut starts = Vec::new();
    for name in source.splits(context)? {
        let range = PartitionRange::named(&name)?;
        let end = range.end.unwrap_or(range.start);
        let from = end.saturating_sub_unsigned(records).max(range.start);
        starts.push(SplitStart { name, position: u64::try_from(from).ok() });
    }
    let (mut values, start) = (Vec::new(), context.clock.monotonic());
    let mut bytes_read = 0;
    for mut split in source.open(&starts, context)? {
        while bytes_read < SAMPLE_BYTES_MAX && context.clock.monotonic().saturating_sub(start) < READ_TIMEOUT {
            match split.poll(BATCH_ROWS)? {
                Polled::Rows { rows, bytes } => {
                    bytes_read += bytes;
                    values.extend(rows.column(0).as_binary::<i32>().iter().flatten().map(<[u8]>::to_vec));
                }
                Polled::Pending => std::thread::sleep(Duration::from_millis(1)),
                Polled::Ended => break,
            }
        }
    }
    Ok(Found::Records(values))
}

/// The schema with id `id` in the registry at `url`.
///
/// # Errors
/// If there is no such schema, or the registry does not respond.
pub fn registered(url: &str, id: u32) -> Result<Arc<RegisteredSchema>> {
    let options = Options::new([(URL.name.to_owned(), url.into())]);
    let registry = registry::named(&options, "")?.ok_or_else(|| Error::internal("a registry without a URL"))?;
    registry.schemas.schema(id)?.ok_or_else(|| Error::invalid(format!("schema registry {url}: it has no schema {id}")))
}
