//! A client for schema registries: it fetches the schemas of messages over HTTP, from Confluent's registry and those with
//! the same interface.
//!
//! An id always stands for the same schema, so each is requested once in the life of a table. The caller blocks on the
//! request, which happens when a table meets a schema for the first time. An unknown id is not conclusive: the writer
//! of the message may have registered its schema a moment ago, at another node. So it is requested again, at first for
//! some seconds and later periodically.

use crate::retry::{Failure, RetryPolicy};
use crate::{OptionSpec, Options, Preset, Secret, Takes};
use highwater_core::error::{Error, ErrorKind, Result, nearest};
use highwater_core::tasks::local_runtime;
use highwater_core::time::{Clock, SystemClock};
use highwater_format::schemas::{Language, RegisteredSchema, Registry, SchemaRegistry, SubjectNameStrategy};
use reqwest::{Method, StatusCode, Url};
use serde_json::{Value, json};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// `schema.registry.url`: the address of the registry.
pub const URL: OptionSpec = OptionSpec::both(
    "schema.registry.url",
    Takes::Text,
    Preset::None("messages have no number of a schema"),
    "for `avro` and `protobuf` in topics: the schema registry that has the schemas of messages, which then open with the number of theirs",
);

/// `schema.registry.username`: the name for basic authentication.
pub const USERNAME: OptionSpec =
    OptionSpec::both("schema.registry.username", Takes::Text, Preset::None(""), "the name that the registry wants");

/// `schema.registry.password`: the password for basic authentication.
pub const PASSWORD: OptionSpec = OptionSpec::both(
    "schema.registry.password",
    Takes::Secret,
    Preset::None(""),
    "the password to it, best by reference: `${env:NAME}`",
);

/// `schema.registry.name-strategy`: how the subject of a schema is named.
pub const STRATEGY: OptionSpec = OptionSpec::writing(
    "schema.registry.name-strategy",
    Takes::Choice(&["TopicName", "RecordName", "TopicRecordName"]),
    Preset::Is("TopicName"),
    "what the subject of a schema is called after: `TopicName` is `<topic>-value` or `<topic>-key`, `RecordName` the record's full name, `TopicRecordName` both",
);

/// `schema.registry.subject`: the subject itself.
pub const SUBJECT: OptionSpec = OptionSpec::writing(
    "schema.registry.subject",
    Takes::Text,
    Preset::None("by `schema.registry.name-strategy`"),
    "the subject itself",
);

/// `schema.registry.auto-register`: whether a missing schema is registered.
pub const REGISTER: OptionSpec = OptionSpec::writing(
    "schema.registry.auto-register",
    Takes::Flag,
    Preset::Is("false"),
    "whether the table's schema is added to its subject if it is not there; otherwise that is an error",
);

/// The options of a format that can have its schemas in a registry.
pub const OPTIONS: &[&OptionSpec] = &[&URL, &USERNAME, &PASSWORD, &STRATEGY, &SUBJECT, &REGISTER];

/// Timeout and retries of a request. The worker blocks meanwhile.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY: RetryPolicy = RetryPolicy { retries: 3, retry_after_max: Duration::from_secs(60) };

/// Maximum time that a new schema may take to reach all nodes, and the pause between two requests for it.
const NEW_SCHEMA_TIMEOUT: Duration = Duration::from_secs(3);
const NEW_PAUSE: Duration = Duration::from_millis(300);

/// Time before an unknown id is requested again, and the maximum number of unknown ids that are remembered.
const MISSING_WAIT: Duration = Duration::from_secs(5);
const MISSING_MAX: usize = 1000;

/// Maximum size of a response; a larger one is an error.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// Maximum number of schemas to which one refers, directly or via others.
const REFERENCES_MAX: usize = 200;

/// The registry of the options `{prefix}schema.registry.…`; none if they name none.
pub fn named(options: &Options, prefix: &str) -> Result<Option<Registry>> {
    let Some(text) = options.text(URL.under(prefix)) else { return Ok(None) };
    let wrong = |reason: String| options.wrong(URL.under(prefix), reason);
    let url = Url::parse(text).map_err(|error| wrong(format!("it is not a URL: {error}")))?;
    if !matches!(url.scheme(), "http" | "https") {
        return Err(wrong("it is not one of http or https".into()));
    }
    if !url.username().is_empty() || url.password().is_some() {
        let error = options.wrong(URL.under(prefix), "a password in a URL is visible to everyone");
        return Err(error.help("use 'schema.registry.username' and 'schema.registry.password'"));
    }
    let naming = match options.choice(STRATEGY.under(prefix))? {
        "RecordName" => SubjectNameStrategy::RecordName,
        "TopicRecordName" => SubjectNameStrategy::TopicRecordName,
        _ => SubjectNameStrategy::TopicName,
    };
    // the text as written: references in it are resolved when the password is needed
    let own = PASSWORD.under(prefix);
    let written = options.all().find(|(name, _)| *name == own.name).map(|(_, option)| option.text.clone());
    let password = options.text(own.clone()).and(written).map(Secret::new);
    let username = match (options.text(USERNAME.under(prefix)), &password) {
        (None, Some(_)) => {
            let error = options.wrong(PASSWORD.under(prefix), "a password is given without a username");
            return Err(error.help("add 'schema.registry.username'"));
        }
        (username, _) => username.map(str::to_owned),
    };
    let client = Client {
        base: text.trim_end_matches('/').to_owned(),
        username,
        password,
        registers: options.flag(REGISTER.under(prefix))?,
        schemas: Mutex::default(),
        missing: Mutex::default(),
        ids: Mutex::default(),
        clock: SystemClock::default(),
    };
    let subject = options.text(SUBJECT.under(prefix)).map(str::to_owned);
    Ok(Some(Registry { schemas: Arc::new(client), naming, subject, topic: (String::new(), "value") }))
}

/// A registry client with a cache.
struct Client {
    base: String,
    username: Option<String>,
    password: Option<Secret>,
    /// True if missing schemas are registered.
    registers: bool,
    schemas: Mutex<HashMap<u32, Arc<RegisteredSchema>>>,
    missing: Mutex<HashMap<u32, Missing>>,
    ids: Mutex<HashMap<(String, String), u32>>,
    clock: SystemClock,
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

/// A request to a registry: a GET, or a POST if there is a body.
#[derive(Clone, Copy, Default)]
struct Request<'a> {
    path: &'a [&'a str],
    query: Option<&'a str>,
    body: Option<&'a Value>,
}

/// Response of a registry.
enum Response {
    Found(Value),
    /// Refused, with the registry's own error code and message.
    Refused(StatusCode, i64, String),
}

fn locked<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Client {
    /// Sends a request, and repeats it if there is no response.
    fn request(&self, call: Request<'_>) -> Result<Response> {
        let response = RETRY.run(&self.clock, || self.send(call));
        response.map_err(|error| error.within(format!("schema registry {}", self.base)))
    }

    /// Retries "not found" until `timeout`, because another node of the registry may have the item already.
    fn request_until_found(&self, call: Request<'_>, timeout: Duration) -> Result<Response> {
        let start = self.clock.monotonic();
        loop {
            match self.request(call)? {
                Response::Refused(StatusCode::NOT_FOUND, ..) if self.clock.monotonic() - start < timeout => {
                    self.clock.sleep(NEW_PAUSE);
                }
                response => return Ok(response),
            }
        }
    }

    fn send(&self, call: Request<'_>) -> std::result::Result<Response, Failure> {
        let Request { path, query, body } = call;
        let mut url = Url::parse(&self.base).map_err(|error| Error::internal(error.to_string()))?;
        url.path_segments_mut().map_err(|()| Error::internal("a registry without a path"))?.pop_if_empty().extend(path);
        url.set_query(query);
        let password = self.password.as_ref().map(Secret::reveal).transpose()?;
        // the runtime lives as long as the call: calls are rare, and threads come and go
        let runtime = local_runtime()?;
        runtime.block_on(async {
            let client = reqwest::Client::builder().timeout(REQUEST_TIMEOUT).build()?;
            let method = if body.is_some() { Method::POST } else { Method::GET };
            let mut request = client
                .request(method, url)
                .header("accept", "application/vnd.schemaregistry.v1+json, application/json");
            if let Some(name) = &self.username {
                request = request.basic_auth(name, password.as_ref());
            }
            if let Some(body) = body {
                request =
                    request.header("content-type", "application/vnd.schemaregistry.v1+json").body(body.to_string());
            }
            let mut response = request.send().await?;
            let (status, mut bytes) = (response.status(), Vec::new());
            while let Some(more) = response.chunk().await? {
                bytes.extend_from_slice(&more);
                if bytes.len() > RESPONSE_BYTES_MAX {
                    return Err(Error::data(format!("its answer has more than {RESPONSE_BYTES_MAX} bytes")).into());
                }
            }
            let response_body: Option<Value> = serde_json::from_slice(&bytes).ok();
            match status {
                _ if status.is_success() => response_body.map(Response::Found).ok_or_else(|| {
                    let error = Error::invalid("the server is not a schema registry: its response is not JSON");
                    error.help("look at 'schema.registry.url'").into()
                }),
                StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                    let error = Error::invalid(format!("the service denies access: {status}"));
                    Err(error.help("look at 'schema.registry.username' and 'schema.registry.password'").into())
                }
                _ if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS => {
                    Err(Failure::of_status(status, response.headers(), self.clock.wall()))
                }
                _ => {
                    let response_body = response_body.unwrap_or_default();
                    let words = response_body["message"].as_str().unwrap_or_default().chars().take(500).collect();
                    Ok(Response::Refused(status, response_body["error_code"].as_i64().unwrap_or_default(), words))
                }
            }
        })
    }

    /// Fetches schema `id` with all schemas to which it refers; none if it is unknown.
    fn fetch(&self, id: u32, timeout: Duration) -> Result<Option<RegisteredSchema>> {
        let path: &[&str] = &["schemas", "ids", &id.to_string()];
        let response = match self.request_until_found(Request { path, ..Request::default() }, timeout)? {
            Response::Found(response) => response,
            Response::Refused(StatusCode::NOT_FOUND, ..) => return Ok(None),
            Response::Refused(status, code, words) => {
                return Err(Error::invalid(format!(
                    "the registry did not return the schema: {status}, {code}: {words}"
                )));
            }
        };
        let language = match response["schemaType"].as_str() {
            None | Some("AVRO") => Language::Avro,
            Some("PROTOBUF") => Language::Protobuf,
            Some(_) => Language::Other,
        };
        let text =
            response["schema"].as_str().ok_or_else(|| Error::data("the registry's response has no schema text"))?;
        Ok(Some(RegisteredSchema { language, text: text.to_owned(), references: self.references(&response, timeout)? }))
    }

    /// Fetches the schemas to which `schema` refers, as pairs of name and text. `schema` is a response of the registry.
    fn references(&self, schema: &Value, timeout: Duration) -> Result<Vec<(String, String)>> {
        let mut found: Vec<(String, String)> = Vec::new();
        let mut open: Vec<Value> = schema["references"].as_array().cloned().unwrap_or_default();
        while let Some(reference) = open.pop() {
            let name = reference["name"].as_str().unwrap_or_default().to_owned();
            if found.iter().any(|(known, _)| *known == name) {
                continue;
            }
            if found.len() == REFERENCES_MAX {
                return Err(Error::data(format!("the schema refers to more than {REFERENCES_MAX} other schemas")));
            }
            let (subject, version) =
                (reference["subject"].as_str().unwrap_or_default(), reference["version"].to_string());
            // a deleted schema is kept for those that refer to it
            let path = &["subjects", subject, "versions", &version];
            let call = Request { path, query: Some("deleted=true"), body: None };
            let text = match self.request_until_found(call, timeout)? {
                Response::Found(response) => {
                    open.extend(response["references"].as_array().cloned().unwrap_or_default());
                    response["schema"].as_str().map(str::to_owned)
                }
                Response::Refused(..) => None,
            };
            let missing = || {
                Error::data(format!("it refers to \"{name}\", version {version} of \"{subject}\", which is not there"))
            };
            found.push((name.clone(), text.ok_or_else(missing)?));
        }
        Ok(found)
    }
}

impl SchemaRegistry for Client {
    fn schema(&self, id: u32) -> Result<Option<Arc<RegisteredSchema>>> {
        if let Some(found) = locked(&self.schemas).get(&id) {
            return Ok(Some(Arc::clone(found)));
        }
        let now = self.clock.monotonic();
        let is_recent = |missing: &Missing| now.saturating_sub(missing.since) < MISSING_WAIT;
        let timeout = {
            let missing = locked(&self.missing);
            match missing.get(&id) {
                Some(missing) if is_recent(missing) => return missing.result(),
                // the full timeout has passed for this id before
                Some(_) => Duration::ZERO,
                // if other ids are unknown, too, they are probably no ids
                None if missing.values().any(is_recent) => Duration::ZERO,
                None => NEW_SCHEMA_TIMEOUT,
            }
        };
        let fault = match self.fetch(id, timeout) {
            Ok(Some(found)) => {
                let found = Arc::new(found);
                locked(&self.missing).remove(&id);
                locked(&self.schemas).insert(id, Arc::clone(&found));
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
        missing.insert(id, last);
        result
    }

    fn id_of(&self, subject: &str, schema: &RegisteredSchema) -> Result<u32> {
        let key = (subject.to_owned(), schema.text.clone());
        if let Some(id) = locked(&self.ids).get(&key) {
            return Ok(*id);
        }
        let mut body = json!({ "schema": schema.text });
        if schema.language == Language::Protobuf {
            body["schemaType"] = "PROTOBUF".into();
        }
        let path: &[&str] = if self.registers { &["subjects", subject, "versions"] } else { &["subjects", subject] };
        let call = Request { path, query: None, body: Some(&body) };
        let id = match self.request_until_found(call, NEW_SCHEMA_TIMEOUT)? {
            Response::Found(response) => response["id"].as_u64().and_then(|id| u32::try_from(id).ok()),
            Response::Refused(StatusCode::NOT_FOUND, code, _) if !self.registers => {
                let what = if code == 40401 {
                    "there is no such subject"
                } else {
                    "the table's schema is not registered under this subject"
                };
                return Err(self.with_known_subjects(Error::invalid(what), subject));
            }
            Response::Refused(StatusCode::CONFLICT, _, words) => {
                return Err(Error::invalid(format!(
                    "the table's schema is incompatible with those of the subject: {words}"
                ))
                .help("change the columns to be compatible, or change the subject's compatibility level"));
            }
            Response::Refused(status, code, words) => {
                return Err(Error::invalid(format!("the registry rejects the schema: {status}, {code}: {words}")));
            }
        };
        let id = id.ok_or_else(|| Error::invalid("the registry returned no id for the schema"))?;
        locked(&self.ids).insert(key, id);
        Ok(id)
    }
}

impl Client {
    /// Adds advice to `error`, which is about `subject`.
    fn with_known_subjects(&self, error: Error, subject: &str) -> Error {
        let subjects: Vec<String> = match self.request(Request { path: &["subjects"], ..Request::default() }) {
            Ok(Response::Found(Value::Array(all))) => {
                all.iter().filter_map(|name| name.as_str().map(str::to_owned)).collect()
            }
            _ => Vec::new(),
        };
        match nearest(subject, subjects.iter().map(String::as_str)).filter(|near| *near != subject) {
            Some(near) => error.help(format!("did you mean 'schema.registry.subject' = '{near}'?")),
            None => error.help("add 'schema.registry.auto-register' = 'true', or register the schema"),
        }
    }
}
