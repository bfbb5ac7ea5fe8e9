//! The requests of Confluent's schema registry, and of those with the same interface.

use super::login::Login;
use super::{NEW_SCHEMA_TIMEOUT, Name, REQUEST_TIMEOUT, RETRY, read_body};
use crate::certificates::{Authorities, is_about_certificate, is_server_untrusted};
use crate::redirects::within_origin;
use crate::retry::{Failure, describe, is_transient};
use highwater_core::error::{Error, ErrorKind, Result, nearest};
use highwater_core::tasks::local_runtime;
use highwater_core::time::{Clock, SystemClock};
use highwater_format::protobuf::imports_of;
use highwater_format::schemas::encryption::EncryptionRule;
use highwater_format::schemas::{Language, RegisteredSchema};
use reqwest::{Method, StatusCode, Url};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

/// Pause between two requests for a schema that may be new.
const NEW_PAUSE: Duration = Duration::from_millis(300);

/// Maximum number of schemas to which one refers, directly or via others.
const REFERENCES_MAX: usize = 200;

/// One registry.
pub(super) struct Confluent {
    /// The addresses of its nodes, and the index of the one that answered last.
    nodes: Vec<Url>,
    preferred: AtomicUsize,
    authorities: Authorities,
    login: Login,
    /// True once a schema was looked up in vain.
    has_missed: AtomicBool,
    clock: SystemClock,
}

/// A request to a registry: a GET, or a POST if there is a body.
#[derive(Clone, Copy, Default)]
struct Request<'a> {
    path: &'a [&'a str],
    query: Option<(&'a str, &'a str)>,
    body: Option<&'a Value>,
}

/// Response of a registry.
enum Response {
    Found(Value),
    /// Refused, with the registry's own error code and message.
    Refused(StatusCode, i64, String),
}

/// The context that `subject` is qualified with, such as `:.eu:`; empty if there is none.
fn context_of(subject: &str) -> &str {
    subject.strip_prefix(":.").and_then(|rest| rest.find(':')).map_or("", |end| &subject[..end + ":.:".len()])
}

fn id_in(response: &Value) -> Option<u32> {
    response["id"].as_u64().and_then(|id| u32::try_from(id).ok())
}

impl Confluent {
    pub(super) fn new(nodes: Vec<Url>, authorities: Authorities, login: Login) -> Self {
        Confluent {
            nodes,
            preferred: AtomicUsize::new(0),
            authorities,
            login,
            has_missed: AtomicBool::new(false),
            clock: SystemClock::default(),
        }
    }

    pub(super) fn place(&self) -> String {
        let nodes: Vec<&str> = self.nodes.iter().map(|node| node.as_str().trim_end_matches('/')).collect();
        format!("schema registry {}", nodes.join(", "))
    }

    /// Fails unless the registry accepts this client. Any client may list the subjects, and sees those that it has a right to.
    pub(super) fn check_login(&self) -> Result<()> {
        match self.request(Request { path: &["subjects"], ..Request::default() })? {
            Response::Found(_) => Ok(()),
            Response::Refused(status, ..) => {
                Err(Error::invalid(format!("it answers {status} when asked for its subjects"))
                    .help("look at 'schema.registry.url'"))
            }
        }
    }

    /// Sends a request, and repeats it if there is no response.
    fn request(&self, call: Request<'_>) -> Result<Response> {
        RETRY.run(&self.clock, || self.send_to_any(call)).map_err(|error| error.within(self.place()))
    }

    /// The failure of a request without a response. Waiting does not make the registry accept this client's certificate.
    fn failure(&self, error: reqwest::Error) -> Failure {
        if is_about_certificate(&error) && !is_server_untrusted(&error) {
            let refused = Error::invalid(format!("it refuses this client: {}", describe(&error))).external();
            return refused.help("check 'schema.registry.certificate.pem' and 'schema.registry.key.pem'").into();
        }
        self.authorities.failure(error)
    }

    /// Retries "not found" until `timeout`, because another node of the registry may have the item already.
    fn until_found(&self, timeout: Duration, request: impl Fn() -> Result<Response>) -> Result<Response> {
        let mut response = request()?;
        // the first request may have spent the timeout on retries
        let start = self.clock.monotonic();
        while matches!(response, Response::Refused(StatusCode::NOT_FOUND, ..))
            && self.clock.monotonic() - start < timeout
        {
            self.clock.sleep(NEW_PAUSE);
            response = request()?;
        }
        Ok(response)
    }

    /// Sends a request to each node in turn, until one answers.
    fn send_to_any(&self, call: Request<'_>) -> std::result::Result<Response, Failure> {
        let mut node = self.preferred.load(Ordering::Relaxed);
        let mut response = self.send(&self.nodes[node], call);
        for _ in 1..self.nodes.len() {
            if matches!(response, Err(Failure::Transient(..))) {
                node = (node + 1) % self.nodes.len();
                response = self.send(&self.nodes[node], call);
            }
        }
        self.preferred.store(node, Ordering::Relaxed);
        response
    }

    fn send(&self, node: &Url, call: Request<'_>) -> std::result::Result<Response, Failure> {
        let Request { path, query, body } = call;
        let mut url = node.clone();
        url.path_segments_mut().map_err(|()| Error::internal("a registry without a path"))?.pop_if_empty().extend(path);
        url.set_query(None);
        if let Some((name, value)) = query {
            url.query_pairs_mut().append_pair(name, value);
        }
        let mut client = self.login.identify(self.authorities.client()?)?.timeout(REQUEST_TIMEOUT);
        if self.login.has_credentials() {
            client = client.redirect(within_origin());
        }
        let client = client.build()?;
        let method = if body.is_some() { Method::POST } else { Method::GET };
        let request =
            client.request(method, url).header("accept", "application/vnd.schemaregistry.v1+json, application/json");
        let mut request = self.login.authorize(request)?;
        if let Some(body) = body {
            request = request.header("content-type", "application/vnd.schemaregistry.v1+json").body(body.to_string());
        }
        // the runtime lives as long as the call: calls are rare, and threads come and go
        let runtime = local_runtime()?;
        runtime.block_on(async {
            let mut response = request.send().await.map_err(|error| self.failure(error))?;
            let (status, response_body) = (response.status(), read_body(&mut response).await?);
            match status {
                _ if status.is_success() => response_body.map(Response::Found).ok_or_else(|| {
                    let error =
                        Error::invalid("the server is not a schema registry: its response is not JSON").external();
                    error.help("look at 'schema.registry.url'").into()
                }),
                // a subject that is only a guess may be forbidden where the id is not
                StatusCode::FORBIDDEN
                    if query.is_some_and(|(name, subject)| name == "subject" && context_of(subject).is_empty()) =>
                {
                    Ok(Response::Refused(status, 0, String::new()))
                }
                StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                    let error = Error::invalid(format!("the service denies access: {status}")).external();
                    Err(error.help(self.login.help()).into())
                }
                _ if is_transient(status) => Err(Failure::of_status(status, response.headers(), self.clock.wall())),
                _ if status.is_redirection() => {
                    let error =
                        Error::invalid(format!("it answers {status}, and a login is not sent to another origin"));
                    Err(error.external().help("write the address that it redirects to in 'schema.registry.url'").into())
                }
                _ => {
                    let response_body = response_body.unwrap_or_default();
                    let words = response_body["message"].as_str().unwrap_or_default().chars().take(500).collect();
                    Ok(Response::Refused(status, response_body["error_code"].as_i64().unwrap_or_default(), words))
                }
            }
        })
    }

    /// Requests the schema called `name`.
    fn request_schema(&self, name: &Name) -> Result<Response> {
        let get = |path: &[&str], query| self.request(Request { path, query, body: None });
        let (id, subject) = match name {
            Name::Guid(guid) => return get(&["schemas", "guids", &guid.to_string()], None),
            Name::Id(id, subject) => (id.to_string(), subject.as_deref()),
        };
        let path = ["schemas", "ids", &id];
        match get(&path, subject.map(|subject| ("subject", subject)))? {
            // the producer may name subjects in another way, and some registries then refuse the id
            Response::Refused(..) if subject.is_some_and(|subject| context_of(subject).is_empty()) => get(&path, None),
            response => Ok(response),
        }
    }

    /// Fetches a schema with all schemas to which it refers; none if it is unknown.
    pub(super) fn fetch(&self, name: &Name, timeout: Duration) -> Result<Option<RegisteredSchema>> {
        let response = match self.until_found(timeout, || self.request_schema(name))? {
            Response::Found(response) => response,
            Response::Refused(StatusCode::NOT_FOUND, ..) => return Ok(None),
            Response::Refused(status, code, words) => {
                return Err(Error::invalid(format!(
                    "the registry did not return the schema: {status}, {code}: {words}"
                ))
                .external());
            }
        };
        let language = match response["schemaType"].as_str() {
            None | Some("AVRO") => Language::Avro,
            Some("PROTOBUF") => Language::Protobuf,
            Some("JSON") => Language::Json,
            Some(_) => Language::Other,
        };
        let text =
            response["schema"].as_str().ok_or_else(|| Error::data("the registry's response has no schema text"))?;
        let context = match name {
            Name::Id(_, Some(subject)) if !context_of(subject).is_empty() => context_of(subject),
            _ => context_of(response["subject"].as_str().unwrap_or_default()),
        };
        let references = self.references(&response, context, timeout)?;
        let encryption = EncryptionRule::all_of(&response);
        Ok(Some(RegisteredSchema { language, text: text.to_owned(), references, encryption }))
    }

    /// Fetches the name and text of each schema that `schema`, a response of the registry, refers to, directly or indirectly.
    ///
    /// An unqualified subject is resolved in the schema context of the schema that refers to it. `context` is that of `schema`.
    fn references(&self, schema: &Value, context: &str, timeout: Duration) -> Result<Vec<(String, String)>> {
        let mut found: Vec<(String, String)> = Vec::new();
        let listed = |schema: &Value, context: &str| -> Vec<(Value, String)> {
            let references = schema["references"].as_array().into_iter().flatten();
            references.map(|reference| (reference.clone(), context.to_owned())).collect()
        };
        let mut open = listed(schema, context);
        while let Some((reference, context)) = open.pop() {
            let name = reference["name"].as_str().unwrap_or_default().to_owned();
            if found.iter().any(|(known, _)| *known == name) {
                continue;
            }
            if found.len() == REFERENCES_MAX {
                return Err(Error::data(format!("the schema refers to more than {REFERENCES_MAX} other schemas")));
            }
            let subject = reference["subject"].as_str().unwrap_or_default();
            let subject = if context_of(subject).is_empty() { context + subject } else { subject.to_owned() };
            let version = reference["version"].to_string();
            // a deleted schema is kept for those that refer to it
            let path = &["subjects", &subject, "versions", &version];
            let call = Request { path, query: Some(("deleted", "true")), body: None };
            let text = match self.until_found(timeout, || self.request(call))? {
                Response::Found(response) => {
                    open.extend(listed(&response, context_of(&subject)));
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

    /// The id of the version of `subject` that has `age` newer ones.
    pub(super) fn id_of_version(&self, subject: &str, age: usize) -> Result<Option<u32>> {
        let get = |path: &[&str]| {
            Ok::<_, Error>(match self.request(Request { path, ..Request::default() })? {
                Response::Found(response) => response,
                Response::Refused(..) => Value::Null,
            })
        };
        let mut number = "latest".to_owned();
        if age > 0 {
            let numbers = get(&["subjects", subject, "versions"])?;
            let Some(older) = numbers.as_array().and_then(|all| all.iter().rev().nth(age)) else { return Ok(None) };
            number = older.to_string();
        }
        Ok(id_in(&get(&["subjects", subject, "versions", &number])?))
    }

    /// The id of `schema` under `subject`. With `registers` a missing one is added, and so are the files that it imports.
    pub(super) fn id_of(&self, subject: &str, schema: &RegisteredSchema, registers: bool) -> Result<u32> {
        self.refuse_encrypted_subject(subject)?;
        let mut imported: Vec<Value> = Vec::new();
        let references_of = |text: &str, imported: &[Value]| {
            let names = if imported.is_empty() { Vec::new() } else { imports_of(text) };
            Vec::from_iter(imported.iter().filter(|known| names.iter().any(|name| known["name"] == *name)).cloned())
        };
        // As with Confluent's serializers, the subject of an import is its name.
        for (name, text) in &schema.references {
            let subject = format!("{}{name}", context_of(subject));
            let references = references_of(text, &imported);
            let post = |registers| {
                let response = self.post(&subject, schema.language, text, &references, registers);
                response.map_err(|error| error.within(format!("import \"{name}\"")))
            };
            // only a lookup returns the version
            let found = if registers { post(true).and_then(|_| post(false)) } else { post(false) }?;
            imported.push(json!({ "name": name, "subject": subject, "version": found["version"] }));
        }
        let references = references_of(&schema.text, &imported);
        let response = self.post(subject, schema.language, &schema.text, &references, registers)?;
        EncryptionRule::refuse_writing(&EncryptionRule::all_of(&response), "the table's schema")?;
        id_in(&response).ok_or_else(|| Error::invalid("the registry returned no id for the schema"))
    }

    /// Fails if the newest version of `subject` has an encryption rule. A new version would inherit it, and an older one would evade it.
    fn refuse_encrypted_subject(&self, subject: &str) -> Result<()> {
        match self.request(Request { path: &["subjects", subject, "versions", "latest"], ..Request::default() }) {
            Ok(Response::Found(newest)) => {
                EncryptionRule::refuse_writing(&EncryptionRule::all_of(&newest), "its newest version")
            }
            Err(error) if error.kind() == ErrorKind::Unavailable => Err(error),
            // A client may have only the right to look up its own schema, and the answer to that has its rules.
            _ => Ok(()),
        }
    }

    /// Looks the schema `text` up under `subject`, or `registers` it there.
    fn post(
        &self,
        subject: &str,
        language: Language,
        text: &str,
        references: &[Value],
        registers: bool,
    ) -> Result<Value> {
        let mut body = json!({ "schema": text });
        if !references.is_empty() {
            body["references"] = references.into();
        }
        match language {
            Language::Protobuf => body["schemaType"] = "PROTOBUF".into(),
            Language::Json => body["schemaType"] = "JSON".into(),
            Language::Avro | Language::Other => {}
        }
        let path: &[&str] = if registers { &["subjects", subject, "versions"] } else { &["subjects", subject] };
        let call = Request { path, query: None, body: Some(&body) };
        // A sink that writes with its subject's schema misses its own in each worker, and waits for it only the first time.
        let timeout = if self.has_missed.load(Ordering::Relaxed) { Duration::ZERO } else { NEW_SCHEMA_TIMEOUT };
        match self.until_found(timeout, || self.request(call))? {
            Response::Found(response) => Ok(response),
            Response::Refused(StatusCode::NOT_FOUND, code, _) if !registers => {
                self.has_missed.store(true, Ordering::Relaxed);
                let what = if code == 40401 {
                    "there is no such subject"
                } else {
                    "the table's schema is not registered under this subject"
                };
                Err(self.with_known_subjects(Error::invalid(what).external(), subject))
            }
            Response::Refused(StatusCode::CONFLICT, _, words) => {
                Err(Error::invalid(format!("the table's schema is incompatible with those of the subject: {words}"))
                    .help("change the columns to be compatible, or change the subject's compatibility level"))
            }
            Response::Refused(status, code, words) => {
                Err(Error::invalid(format!("the registry rejects the schema: {status}, {code}: {words}")).external())
            }
        }
    }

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
