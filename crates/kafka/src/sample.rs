//! Samples the subjects and the newest records of topics, for schema inference.

use crate::config::{BOOTSTRAP, is_of_connection};
use crate::metadata::METADATA;
use crate::record::value_prefix;
use crate::source::{KafkaSource, PartitionRange};
use crate::topics::{TOPIC, Topics};
use arrow::array::AsArray;
use arrow::datatypes::{DataType, Field, Fields, Schema};
use highwater_connector::aws::CredentialChain;
use highwater_connector::registry::{self, ID, URL, id_text};
use highwater_connector::{
    Completion, Context, MetadataColumn, OptionText, Options, Polled, Sample, Source, SplitStart, Table, find_metadata,
};
use highwater_core::batch::BATCH_ROWS;
use highwater_core::error::{Error, Result, nearest};
use highwater_format::Format;
use highwater_format::glue::Translator;
use highwater_format::inference::growth::{Growth, merged};
use highwater_format::inference::{SAMPLE_BYTES_MAX, Subject, registered_columns};
use highwater_format::protobuf::inference::declared_columns;
use highwater_format::schemas::{Language, RegisteredSchema, Registry, split_guid, split_schema_id, without_schema_id};
use std::collections::{BTreeMap, BTreeSet};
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

/// The newest records of a topic, partition by partition.
#[derive(Default)]
pub(crate) struct Sampled {
    pub keys: Vec<Vec<u8>>,
    pub values: Vec<Vec<u8>>,
}

/// Samples the topics of a table.
pub(crate) struct Sampler<'a> {
    pub options: &'a Options,
    pub aws: Option<CredentialChain>,
    pub context: &'a Context,
}

impl Sampler<'_> {
    fn format(&self, topic: &str) -> Result<Format> {
        Ok(self.options.topic_format(value_prefix(self.options))?.with_topic(topic, "value"))
    }

    /// The sample that the options of the table give by themselves, if any.
    fn of_options(&self) -> Result<Option<Sample>> {
        Ok(match self.format("")? {
            Format::Raw | Format::RawNumber(_) | Format::Csv(_) => Some(Sample::Nameless),
            Format::Json(_) | Format::DebeziumJson(_) => None,
            Format::Avro(settings) => settings.schema.map(Sample::Avro),
            Format::DebeziumAvro(settings) => settings.avro.schema.map(Sample::Avro),
            Format::Protobuf(settings) if settings.message.is_none() && settings.registry.is_none() => {
                let error = Error::invalid("the records of a Protobuf table do not name their fields");
                return Err(error.help("set 'schema.registry.url' or 'protobuf.descriptor', or declare the columns"));
            }
            Format::Protobuf(settings) => settings.message.as_ref().map(declared_columns).transpose()?.map(sample_of),
        })
    }

    /// The sample of releases up to 0.4.0: the schema of the first topic's newest record, or else its newest `records`.
    pub(crate) fn first_topic(&self, records: usize) -> Result<Sample> {
        if let Some(sample) = self.of_options()? {
            return Ok(sample);
        }
        let (_, topic) = place_of(self.options)?;
        let existing = self.existing_topics()?;
        if !existing.iter().any(|own| own == topic) {
            return Err(missing(topic, &existing));
        }
        let format = self.format(topic)?;
        let mut records = self.read(&[topic], records as u64)?.remove(topic).unwrap_or_default().values;
        if let Some(registry) = format.registry().filter(|registry| registry.schemas.is_glue()) {
            records = translated(&records, registry)?;
        }
        let Some(newest) = records.last() else {
            return Err(Error::data(format!("topic \"{topic}\" has no records yet")));
        };
        let Some(registry) = format.registry().filter(|_| !format.is_json()) else {
            let is_framed = format.registry().is_some();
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

    /// What the subjects of all topics of the table say, or else the newest `records` of them all.
    pub(crate) fn all_topics(&self, records: usize) -> Result<Completion> {
        let topics = Topics::read(self.options)?;
        let has_registry = self.format("")?.registry().is_some();
        if self.of_options()?.is_some() || (topics.only().is_some() && !has_registry) {
            return Ok(Completion::default());
        }
        let mut existing = self.existing_topics()?;
        existing.retain(|topic| topics.includes(topic) && !crate::progress::is_default_name(topic));
        let mut samples = self.read(&Vec::from_iter(existing.iter().map(String::as_str)), records as u64)?;
        // a topic may have its subject before it is created
        topics.spelled_out().into_iter().for_each(|topic| _ = samples.entry(topic).or_default());

        let (mut columns, mut ids) = (Fields::empty(), BTreeSet::new());
        for (topic, sample) in &samples {
            let format = self.format(topic)?;
            let Some(registry) = format.registry() else { break };
            let subject = Subject::find(&registry, &sample.values)?;
            // the columns of changes are those of their rows, which a plain format does not read
            if subject.is_of_changes == format.changes() {
                columns = merged(&columns, &subject.columns, Growth::BySchema);
                ids.insert(subject.id.map(|id| id_text(&registry, id)));
            }
        }
        if !columns.is_empty() {
            let id = ids.pop_first().flatten().filter(|_| ids.is_empty());
            let options =
                id.map(|id| (ID.under(value_prefix(self.options)).name.into_owned(), id)).into_iter().collect();
            return Ok(Completion { sample: Some(sample_of(columns)), options });
        }
        let texts = samples.values().flat_map(|sample| &sample.values);
        let texts =
            Vec::from_iter(texts.map(|text| if has_registry { without_schema_id(text) } else { text }.to_vec()));
        if topics.pattern().is_some() && (texts.is_empty() || !self.format("")?.is_json()) {
            return Err(Error::data(format!("{} have no records with fields yet", topics.describe())));
        }
        let is_more = topics.only().is_none() && !texts.is_empty() && self.format("")?.is_json();
        Ok(Completion { sample: is_more.then_some(Sample::Records(texts)), ..Completion::default() })
    }

    fn source(&self, topics: &[&str]) -> Result<KafkaSource> {
        let mut source = raw_source(&topics.join(";"), connection_options(self.options))?;
        source.connection.aws_credentials = self.aws;
        if self.format("")?.registry().is_some() {
            source.layout.read_id_headers();
        }
        Ok(source)
    }

    fn existing_topics(&self) -> Result<Vec<String>> {
        let brokers = self.options.required(&BOOTSTRAP)?;
        if !is_reachable(brokers) {
            return Err(Error::unavailable(format!("{brokers} does not answer")));
        }
        existing_topics(&self.source(&["any"])?, self.context)
    }

    /// The newest `records` of each partition of `topics`, which exist.
    pub(crate) fn read(&self, topics: &[&str], records: u64) -> Result<BTreeMap<String, Sampled>> {
        if topics.is_empty() { Ok(BTreeMap::new()) } else { read(&self.source(topics)?, records, self.context) }
    }
}

fn missing(topic: &str, existing: &[String]) -> Error {
    let error = Error::invalid(format!("there is no topic \"{topic}\" yet"));
    match nearest(topic, existing.iter().map(String::as_str)) {
        Some(near) => error.help(format!("did you mean '{near}'?")),
        None => error,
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
    let source = raw_source(topic, [(BOOTSTRAP.name.to_owned(), brokers.into())])?;
    let existing = existing_topics(&source, context)?;
    if !existing.iter().any(|own| own == topic) {
        return Ok(Found::Missing(existing));
    }
    Ok(Found::Records(read(&source, records, context)?.remove(topic).unwrap_or_default().values))
}

/// A source of the values and the keys that `topics` have now.
fn raw_source(topics: &str, connection: impl IntoIterator<Item = (String, OptionText)>) -> Result<KafkaSource> {
    let own = [("topic", topics), ("scan.bounded.mode", "latest-offset"), ("format", "raw")];
    let own = own.map(|(name, value)| (name.to_owned(), value.into()));
    let columns = Schema::new(["value", "key"].map(|name| Field::new(name, DataType::Binary, true)).to_vec());
    let mut table = Table::new(topics, Arc::new(columns), Options::new(connection.into_iter().chain(own)));
    table.metadata.insert(1, MetadataColumn { spec: find_metadata(METADATA, "kafka", "key")?, is_virtual: true });
    KafkaSource::new(&table, &[0, 1])
}

fn existing_topics(source: &KafkaSource, context: &Context) -> Result<Vec<String>> {
    source.with_consumer(context, |requests| {
        // a request for one topic might create it, if the broker is configured so
        let metadata = requests
            .cluster
            .request(&requests.brokers, context, |wait| requests.cluster.client.fetch_metadata(None, wait))?;
        Ok(metadata.topics().iter().map(|existing| existing.name().to_owned()).collect())
    })
}

fn read(source: &KafkaSource, records: u64, context: &Context) -> Result<BTreeMap<String, Sampled>> {
    let (mut starts, mut partitions) = (Vec::new(), Vec::new());
    let mut bytes_read: BTreeMap<String, usize> = BTreeMap::new();
    for name in source.splits(context)? {
        let range = PartitionRange::named(&name)?;
        let end = range.end.unwrap_or(range.start);
        let from = end.saturating_sub_unsigned(records).max(range.start);
        starts.push(SplitStart { name, position: u64::try_from(from).ok() });
        bytes_read.insert(range.topic.clone(), 0);
        partitions.push((range.topic, Sampled::default()));
    }
    let bytes_max = SAMPLE_BYTES_MAX / bytes_read.len().max(1);
    let mut open = Vec::from_iter(source.open(&starts, context)?.into_iter().enumerate());
    let mut last_rows = context.clock.monotonic();
    while !open.is_empty() && context.clock.monotonic().saturating_sub(last_rows) < READ_TIMEOUT {
        let mut unended = Vec::new();
        for (index, mut split) in open {
            let (topic, sample) = &mut partitions[index];
            let topic_bytes = bytes_read.entry(topic.clone()).or_default();
            match split.poll(BATCH_ROWS)? {
                Polled::Rows { rows, bytes } => {
                    (*topic_bytes, last_rows) = (*topic_bytes + bytes, context.clock.monotonic());
                    for (parts, column) in [&mut sample.values, &mut sample.keys].into_iter().zip(rows.columns()) {
                        parts.extend(column.as_binary::<i32>().iter().flatten().map(<[u8]>::to_vec));
                    }
                }
                Polled::Pending => {}
                Polled::Ended => continue,
            }
            unended.extend((*topic_bytes < bytes_max).then_some((index, split)));
        }
        open = unended;
        std::thread::sleep(Duration::from_millis(1));
    }
    let mut samples: BTreeMap<String, Sampled> = BTreeMap::new();
    for (topic, Sampled { keys, values }) in partitions {
        let sample = samples.entry(topic).or_default();
        sample.keys.extend(keys);
        sample.values.extend(values);
    }
    Ok(samples)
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
