//! A client for schema registries: it fetches the schemas of messages over HTTP, from Confluent's registry and those with
//! the same interface, or from AWS Glue's.
//!
//! In its context an id always stands for the same schema, so each is requested once for a subject. The caller blocks on the
//! request, which happens when a table meets a schema for the first time. An unknown id is not conclusive: the writer
//! of the message may have registered its schema a moment ago, at another node. So it is requested again, at first for
//! some seconds and later periodically.

mod confluent;
mod glue;
mod login;

use crate::aws;
use crate::certificates::{Authorities, require_tls};
use crate::retry::{Failure, RetryPolicy};
use crate::{OptionSpec, Options, Preset, Takes};
use confluent::Confluent;
use glue::Glue;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::{Clock, SystemClock};
use highwater_format::schemas::{Guid, RegisteredSchema, Registry, SchemaRegistry, SubjectNameStrategy, Version};
use login::Login;
use reqwest::Url;
use serde_json::Value;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// `schema.registry.url`: the address of the registry.
pub const URL: OptionSpec = OptionSpec::both(
    "schema.registry.url",
    Takes::Text,
    Preset::None("no registry"),
    "the URL of the schema registry, or a comma-separated list of its nodes; for Avro, Protobuf and, in topics, JSON. Each message then carries a schema ID",
);

const GLUE: OptionSpec = OptionSpec::both(
    "schema.registry.glue",
    Takes::Text,
    Preset::None(""),
    "the name of a registry in AWS Glue, which is reached with the table's `aws.*` options; `schema.registry.url` is then optional",
);

/// `schema.registry.username`: the name for basic authentication.
pub const USERNAME: OptionSpec =
    OptionSpec::both("schema.registry.username", Takes::Text, Preset::None(""), "the user name for the registry");

/// `schema.registry.password`: the password for basic authentication.
pub const PASSWORD: OptionSpec = OptionSpec::both(
    "schema.registry.password",
    Takes::Secret,
    Preset::None(""),
    "the password for the registry, preferably as a secret reference: `${env:NAME}`",
);

/// `schema.registry.ca-certificate`: the trusted authorities.
pub const CA_CERTIFICATE: OptionSpec = OptionSpec::both(
    "schema.registry.ca-certificate",
    Takes::Secret,
    Preset::None(""),
    "CA certificates for the registry in PEM format, trusted in addition to the system's: `${file:ca.pem}`",
);

/// `schema.registry.name-strategy`: how the subject of a schema is named.
pub const STRATEGY: OptionSpec = OptionSpec::writing(
    "schema.registry.name-strategy",
    Takes::Choice(&["TopicName", "RecordName", "TopicRecordName"]),
    Preset::Is("TopicName"),
    "how the subject is named: `TopicName` is `<topic>-value` or `<topic>-key`, `RecordName` the record's full name, `TopicRecordName` both",
);

/// `schema.registry.subject`: the subject itself.
pub const SUBJECT: OptionSpec = OptionSpec::both(
    "schema.registry.subject",
    Takes::Text,
    Preset::None("by `schema.registry.name-strategy`"),
    "an explicit subject name; `:.eu:orders-value` is a subject in the context `.eu`",
);

/// `schema.registry.id`: the version of the subject that the table uses.
pub const ID: OptionSpec = OptionSpec::both(
    "schema.registry.id",
    Takes::Form("a schema ID"),
    Preset::None("the subject's newest schema that fits"),
    "the ID of the reader schema, and of the schema that a sink writes with; in Glue, the UUID of a version",
);

/// `schema.registry.auto-register`: whether a missing schema is registered.
pub const REGISTER: OptionSpec = OptionSpec::writing(
    "schema.registry.auto-register",
    Takes::Flag,
    Preset::Is("false"),
    "whether to register the table's schema if the subject lacks it; otherwise the sink writes with the subject's newest schema",
);

/// The options of a format that can have its schemas in a registry.
pub const OPTIONS: &[&OptionSpec] = &[
    &URL,
    &GLUE,
    &USERNAME,
    &PASSWORD,
    &login::TOKEN,
    &login::TOKEN_URL,
    &login::CLIENT_ID,
    &login::CLIENT_SECRET,
    &login::SCOPE,
    &login::CLUSTER,
    &login::POOL,
    &login::CERTIFICATE,
    &login::KEY,
    &CA_CERTIFICATE,
    &STRATEGY,
    &SUBJECT,
    &ID,
    &REGISTER,
];

/// Timeout and retries of a request. The worker blocks meanwhile.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY: RetryPolicy = RetryPolicy { retries: 3, retry_after_max: Duration::from_secs(60) };

/// Maximum time that a new schema may take to reach all nodes.
const NEW_SCHEMA_TIMEOUT: Duration = Duration::from_secs(3);

/// Time before an unknown id is requested again, and the maximum number of unknown ids that are remembered.
const MISSING_WAIT: Duration = Duration::from_secs(5);
const MISSING_MAX: usize = 1000;

/// Maximum size of a response; a larger one is an error.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// The registry of the options `{prefix}schema.registry.…`; none if they name none.
pub fn named(options: &Options, prefix: &str) -> Result<Option<Registry>> {
    let (urls, glue) = (options.text(URL.under(prefix)), options.text(GLUE.under(prefix)));
    if urls.is_none() && glue.is_none() {
        return Ok(None);
    }
    let wrong = |reason: String| options.wrong(URL.under(prefix), reason);
    let parse = |text: &str| {
        let url = Url::parse(text.trim()).map_err(|error| wrong(format!("it is not a URL: {error}")))?;
        if !matches!(url.scheme(), "http" | "https") {
            return Err(wrong("it is not one of http or https".into()));
        }
        if !url.username().is_empty() || url.password().is_some() {
            let error = wrong("a password in a URL is visible to everyone".into());
            return Err(error.help("use 'schema.registry.username' and 'schema.registry.password'"));
        }
        Ok(url)
    };
    let nodes = urls.iter().flat_map(|urls| urls.split(',')).map(parse).collect::<Result<Vec<_>>>()?;
    let naming = match options.choice(STRATEGY.under(prefix))? {
        "RecordName" => SubjectNameStrategy::RecordName,
        "TopicRecordName" => SubjectNameStrategy::TopicRecordName,
        _ => SubjectNameStrategy::TopicName,
    };
    let authorities = Authorities::read(options, CA_CERTIFICATE.under(prefix));
    let api = match glue {
        Some(name) => {
            let brokers = options.all().find(|(name, _)| *name == "properties.bootstrap.servers");
            let identity =
                aws::Choice::read(options)?.into_identity(options, brokers.map_or("", |(_, option)| &option.text))?;
            if let Some(url) = nodes.first() {
                authorities.check_urls([url.as_str()])?;
            }
            Api::Glue(Box::new(Glue::new(name, identity, nodes.into_iter().next(), authorities)?))
        }
        None => {
            let login = Login::read(options, prefix)?;
            let urls = nodes.iter().map(Url::as_str);
            authorities.check_urls(urls.clone().chain(options.text(login::TOKEN_URL.under(prefix))))?;
            if options.is_given(login::CERTIFICATE.under(prefix)) {
                require_tls(&login::CERTIFICATE.under(prefix).name, urls)?;
            }
            Api::Confluent(Box::new(Confluent::new(nodes, authorities, login)))
        }
    };
    let pinned = options.text(ID.under(prefix)).map(|text| {
        let name = text.parse().ok().map(|id| Name::Id(id, None)).or_else(|| parse_guid(text).map(Name::Guid));
        name.ok_or_else(|| options.wrong(ID.under(prefix), format!("'{text}' is neither a number nor a UUID")))
    });
    let client = Client {
        api,
        pinned: pinned.transpose()?,
        versions: Mutex::default(),
        registers: options.flag(REGISTER.under(prefix))?,
        schemas: Mutex::default(),
        missing: Mutex::default(),
        guids: Mutex::default(),
        ids: Mutex::default(),
        clock: SystemClock::default(),
    };
    let subject = options.text(SUBJECT.under(prefix)).map(str::to_owned);
    Ok(Some(Registry { schemas: Arc::new(client), naming, subject, topic: (String::new(), "value") }))
}

/// The value of option [`ID`] for the schema that `registry` knows by `id`.
pub fn id_text(registry: &Registry, id: u32) -> String {
    registry.schemas.guid_of(id).map_or_else(|| id.to_string(), |guid| guid.to_string())
}

fn parse_guid(text: &str) -> Option<Guid> {
    let digits = Some(text.replace('-', "")).filter(|digits| digits.len() == 32)?;
    u128::from_str_radix(&digits, 16).ok().map(Guid)
}

/// A registry client with a cache.
struct Client {
    api: Api,
    /// See [`ID`].
    pinned: Option<Name>,
    /// The versions of subjects, by their ages.
    versions: Mutex<HashMap<(String, usize), Option<Version>>>,
    /// True if missing schemas are registered.
    registers: bool,
    schemas: Mutex<HashMap<Name, Arc<RegisteredSchema>>>,
    missing: Mutex<HashMap<Name, Missing>>,
    /// The GUIDs that were found. They get ids from the largest downwards, which no registry uses: its ids are signed.
    guids: Mutex<Vec<Guid>>,
    ids: Mutex<HashMap<(String, String), u32>>,
    clock: SystemClock,
}

enum Api {
    Confluent(Box<Confluent>),
    Glue(Box<Glue>),
}

/// The name by which a schema is requested.
#[derive(Clone, PartialEq, Eq, Hash)]
enum Name {
    /// An id, and the subject that says in which context it counts.
    Id(u32, Option<String>),
    Guid(Guid),
}

/// A schema that is unknown or cannot be used.
struct Missing {
    /// Time of the last request.
    since: Duration,
    /// The error, if the schema exists but cannot be used.
    fault: Option<String>,
}

impl Missing {
    /// The result for the caller: none for an unknown schema, or the error.
    fn result(&self) -> Result<Option<Arc<RegisteredSchema>>> {
        self.fault.as_ref().map_or(Ok(None), |fault| Err(Error::data(fault.clone())))
    }
}

/// The JSON in `response`; none if it has something else.
async fn read_body(response: &mut reqwest::Response) -> Result<Option<Value>, Failure> {
    let mut bytes = Vec::new();
    while let Some(more) = response.chunk().await? {
        bytes.extend_from_slice(&more);
        if bytes.len() > RESPONSE_BYTES_MAX {
            return Err(Error::data(format!("its answer has more than {RESPONSE_BYTES_MAX} bytes")).into());
        }
    }
    Ok(serde_json::from_slice(&bytes).ok())
}

fn locked<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Client {
    /// The name of the schema with `id`, which may be that of a GUID.
    fn name_of(&self, id: u32, subject: Option<&str>) -> Name {
        self.guid_of(id).map_or_else(|| Name::Id(id, subject.map(str::to_owned)), Name::Guid)
    }

    /// The id that stands for `guid` in this process.
    fn number(&self, guid: Guid) -> u32 {
        let mut guids = locked(&self.guids);
        let index = guids.iter().position(|known| *known == guid).unwrap_or_else(|| {
            guids.push(guid);
            guids.len() - 1
        });
        u32::MAX - index as u32
    }

    fn fetch_version(&self, subject: &str, age: usize) -> Result<Option<Version>> {
        let id = match (&self.pinned, &self.api) {
            (Some(_), _) if age > 0 => None,
            (Some(Name::Id(id, _)), _) => Some(*id),
            (Some(Name::Guid(guid)), _) => Some(self.number(*guid)),
            (None, Api::Confluent(registry)) => registry.id_of_version(subject, age)?,
            (None, Api::Glue(registry)) => registry.guid_of_version(subject, age)?.map(|guid| self.number(guid)),
        };
        let Some(id) = id else { return Ok(None) };
        let schema = self.find(self.name_of(id, Some(subject).filter(|subject| !subject.is_empty())))?;
        schema
            .map(|schema| Some((id, schema)))
            .ok_or_else(|| Error::invalid(format!("the registry has no schema {id}")))
    }

    /// Returns a schema from the cache, or fetches it.
    fn find(&self, name: Name) -> Result<Option<Arc<RegisteredSchema>>> {
        if let Some(found) = locked(&self.schemas).get(&name) {
            return Ok(Some(Arc::clone(found)));
        }
        let now = self.clock.monotonic();
        let is_recent = |missing: &Missing| now.saturating_sub(missing.since) < MISSING_WAIT;
        let timeout = {
            let missing = locked(&self.missing);
            match missing.get(&name) {
                Some(missing) if is_recent(missing) => return missing.result(),
                // the full timeout has passed for this id before
                Some(_) => Duration::ZERO,
                // if other ids are unknown, too, they are probably no ids
                None if missing.values().any(is_recent) => Duration::ZERO,
                None => NEW_SCHEMA_TIMEOUT,
            }
        };
        let fetched = match (&self.api, &name) {
            (Api::Confluent(registry), _) => registry.fetch(&name, timeout),
            (Api::Glue(registry), Name::Guid(guid)) => registry.fetch(*guid),
            (Api::Glue(_), Name::Id(..)) => Ok(None),
        };
        let fault = match fetched {
            Ok(Some(found)) => {
                let found = Arc::new(found);
                locked(&self.missing).remove(&name);
                locked(&self.schemas).insert(name, Arc::clone(&found));
                return Ok(Some(found));
            }
            Ok(None) => None,
            Err(error) if error.kind() == ErrorKind::Data => Some(error.to_string()),
            Err(error) => return Err(error),
        };
        let mut missing = locked(&self.missing);
        if missing.len() >= MISSING_MAX {
            missing.clear();
        }
        let last = Missing { since: self.clock.monotonic(), fault };
        let result = last.result();
        missing.insert(name, last);
        result
    }
}

impl SchemaRegistry for Client {
    fn schema(&self, id: u32) -> Result<Option<Arc<RegisteredSchema>>> {
        self.find(self.name_of(id, None))
    }

    fn schema_of_subject(&self, id: u32, subject: &str) -> Result<Option<Arc<RegisteredSchema>>> {
        self.find(self.name_of(id, Some(subject)))
    }

    fn id_of_guid(&self, guid: Guid) -> Result<Option<u32>> {
        Ok(self.find(Name::Guid(guid))?.map(|_| self.number(guid)))
    }

    fn guid_of(&self, id: u32) -> Option<Guid> {
        locked(&self.guids).get((u32::MAX - id) as usize).copied()
    }

    fn version(&self, subject: &str, age: usize) -> Result<Option<Version>> {
        let key = (subject.to_owned(), age);
        if let Some(known) = locked(&self.versions).get(&key) {
            return Ok(known.clone());
        }
        let found = match self.fetch_version(subject, age) {
            // Records need only their own schemas, so a table may have been given no right to more.
            Err(error) if error.kind() != ErrorKind::Unavailable => {
                tracing::warn!(
                    "subject \"{subject}\" gives no defaults, aliases or columns, because it cannot be read: {error}"
                );
                None
            }
            found => found?,
        };
        Ok(locked(&self.versions).entry(key).or_insert(found).clone())
    }

    fn is_pinned(&self) -> bool {
        self.pinned.is_some()
    }

    fn is_glue(&self) -> bool {
        matches!(self.api, Api::Glue(_))
    }

    fn registers(&self) -> bool {
        self.registers
    }

    fn describe(&self) -> String {
        match &self.api {
            Api::Confluent(registry) => registry.place(),
            Api::Glue(registry) => registry.place(),
        }
    }

    fn check_login(&self) -> Result<()> {
        match &self.api {
            Api::Confluent(registry) => registry.check_login(),
            Api::Glue(registry) => registry.check_login(),
        }
    }

    fn id_of(&self, subject: &str, schema: &RegisteredSchema) -> Result<u32> {
        let key = (subject.to_owned(), schema.text.clone());
        if let Some(id) = locked(&self.ids).get(&key) {
            return Ok(*id);
        }
        let id = match &self.api {
            Api::Confluent(registry) => registry.id_of(subject, schema, self.registers)?,
            Api::Glue(_) if let Some((name, _)) = schema.references.first() => {
                let error = Error::invalid(format!("the schema imports \"{name}\", and Glue has no references"));
                return Err(error.help("put its messages into the file itself"));
            }
            Api::Glue(registry) => self.number(registry.guid_of(subject, schema, self.registers)?),
        };
        locked(&self.ids).insert(key, id);
        Ok(id)
    }
}
