//! The HTTP client of `highwater server`, shared by the commands that use its API.

use super::context::file::{Context, Contexts, local_address};
use crate::cli::local::definition::read;
use crate::cli::{print_data, print_styled};
use clap::{Args, ValueEnum};
use futures_util::{TryStreamExt, stream};
use highwater_connector::certificates::is_server_untrusted;
use highwater_core::error::{Cause, Error, Result};
use highwater_core::loopback::is_loopback;
use highwater_core::tasks::local_runtime;
use highwater_core::terminal::{visible, visible_json, visible_lines};
use highwater_core::tls::certificates;
use highwater_server::cluster::record::Name;
use highwater_server::problem::Problem;
use reqwest::header::CONTENT_TYPE;
use reqwest::{Method, RequestBuilder, Response, Url};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::io::{ErrorKind, IsTerminal, Write};
use std::path::Path;
use std::time::Duration;

/// Connect timeout and response timeout. Planning a definition may take a minute.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);

/// The response timeout for requests that upload or load Python, which may have large models, and for those that remove state.
const PATIENT_TIMEOUT: Duration = Duration::from_secs(900);

/// The number of chunks that are uploaded at once.
const UPLOADS_MAX: usize = 4;

/// The advice of an error by which a server shows that it lacks a route or a field.
const OLDER_SERVER: &str = "the server is older than this program, and cannot do that";

/// The server to ask.
#[derive(Debug, Clone, Args)]
pub struct ServerChoice {
    /// Address of the server [default: HIGHWATER_SERVER, the current context, or the server on this machine]
    #[arg(long, value_name = "URL", help_heading = "Server")]
    server: Option<String>,
    /// Use a server that was saved with `highwater server context set`
    #[arg(long, value_name = "NAME", conflicts_with = "server", help_heading = "Server")]
    context: Option<String>,
}

/// The server to ask, and the format of its answer.
#[derive(Debug, Clone, Args)]
pub struct ServerArguments {
    #[command(flatten)]
    choice: ServerChoice,
    /// Output format
    #[arg(long = "format", value_enum, default_value_t = Output::Text, value_name = "FORMAT")]
    pub output: Output,
}

/// A format of answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// Human-readable text
    Text,
    /// Machine-readable JSON
    Json,
}

/// A connection to a server.
pub struct Client {
    address: Url,
    token: Option<String>,
    http: reqwest::Client,
    runtime: tokio::runtime::Runtime,
    output: Output,
    timeout: Duration,
}

/// Parses the address of a server.
pub fn parse_address(address: &str) -> Result<Url> {
    let wrong = |problem: &str| {
        Error::invalid(format!("'{address}' is not the address of a server: {problem}"))
            .help(format!("it looks like {}", local_address()))
    };
    let url = Url::parse(address).map_err(|error| wrong(&error.to_string()))?;
    match url.scheme() {
        "http" | "https" => Ok(url),
        _ => Err(wrong("it begins with http:// or https://")),
    }
}

/// True unless a token would leave this machine in clear text. A server at such an address has `--insecure`, and needs none.
pub fn may_send_token(address: &Url) -> bool {
    address.scheme() == "https" || address.host_str().is_some_and(is_loopback)
}

/// Parses a response. If it is shown as text, its strings are escaped.
fn parse<T: DeserializeOwned>(reply: &str, output: Output) -> serde_json::Result<T> {
    let mut value = serde_json::from_str(reply)?;
    if output == Output::Text {
        escape_strings(&mut value);
    }
    serde_json::from_value(value)
}

fn escape_strings(value: &mut Value) {
    match value {
        Value::String(text) => *text = visible(text).into_owned(),
        Value::Array(items) => items.iter_mut().for_each(escape_strings),
        Value::Object(fields) => {
            // the report of an error makes its excerpt safe itself; escapes here would shift it under the underline
            let others = fields.iter_mut().filter(|(name, value)| !(*name == "place" && value.is_object()));
            others.for_each(|(_, value)| escape_strings(value));
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

impl ServerChoice {
    /// This server, for a command that has formats of its own.
    pub fn for_text(&self) -> ServerArguments {
        ServerArguments { choice: self.clone(), output: Output::Text }
    }

    /// The address that `--server` gives, or the environment if no option names a server.
    fn given_address(&self) -> Option<String> {
        let inherited =
            || std::env::var("HIGHWATER_SERVER").ok().filter(|address| !address.is_empty() && self.context.is_none());
        self.server.clone().or_else(inherited)
    }

    /// True if an option or the environment names a server.
    fn is_given(&self) -> bool {
        self.context.is_some() || self.given_address().is_some()
    }
}

impl ServerArguments {
    /// The server at an `address`, or that of a `context`; none without either.
    pub fn named(address: Option<String>, context: Option<String>) -> Option<Self> {
        (address.is_some() || context.is_some()).then(|| ServerChoice { server: address, context }.for_text())
    }

    /// The server at an `address`, that of a `context`, or else the usual one. The strings in its answers are not escaped.
    pub fn for_data(address: Option<String>, context: Option<String>) -> Self {
        ServerArguments { choice: ServerChoice { server: address, context }, output: Output::Json }
    }

    /// For commands that take a file or a pipeline of a server: the client and the name, if `argument` is a name, no such file exists,
    /// and there is a server. `settings` are those of `--set`, which only a file can take.
    pub fn pipeline_named(&self, argument: &Path, settings: &[(String, String)]) -> Result<Option<(Client, String)>> {
        let is_name = |text: &&str| *text != "-" && Name::new(text).is_ok() && !argument.is_file();
        let Some(name) = argument.to_str().filter(is_name) else { return Ok(None) };
        let Some(client) = self.client_if_any()? else { return Ok(None) };
        if let Some((setting, _)) = settings.first() {
            let error =
                Error::invalid(format!("there is no file '{name}', and --set cannot change '{setting}' on a server"));
            return Err(error.help("leave --set out for the server's pipeline of this name"));
        }
        Ok(Some((client, name.to_owned())))
    }

    /// A client, unless no server is named and none answers at the default address.
    pub fn client_if_any(&self) -> Result<Option<Client>> {
        Ok(Some(self.client()?).filter(|client| self.choice.is_given() || client.is_reachable()))
    }

    /// A client for this server. Nothing is sent yet.
    pub fn client(&self) -> Result<Client> {
        let context = match self.choice.given_address() {
            Some(server) => Context { server, ..Context::default() },
            None => Contexts::read()?.get(self.choice.context.as_deref())?,
        };
        let address = parse_address(&context.server)?;
        let inherited = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let token = context.token_file.as_deref().map(read).transpose()?.or_else(|| inherited("HIGHWATER_TOKEN"));
        let token = token.filter(|_| may_send_token(&address)).map(|token| token.trim().to_owned());
        if token.as_ref().is_some_and(|token| !token.chars().all(|c| c.is_ascii_graphic())) {
            return Err(Error::invalid("the token is not one word")
                .help("use what `highwater server token` has printed, not the server's file"));
        }
        let cannot = |error: &dyn std::fmt::Display| Error::unavailable(format!("no client: {error}"));
        // a proxy is for remote hosts, and cannot reach this machine's loopback
        let mut http = reqwest::Client::builder().connect_timeout(CONNECT_TIMEOUT).no_proxy();
        if let Some(file) = context.ca.or_else(|| inherited("HIGHWATER_CA").map(Into::into)) {
            let roots: Result<Vec<_>, _> =
                certificates(&file)?.iter().map(|der| reqwest::Certificate::from_der(der)).collect();
            http = http.tls_certs_only(roots.map_err(|error| cannot(&error))?);
        }
        // the server closes idle connections, which a client that sleeps between its requests would not notice
        let http = http.pool_max_idle_per_host(0).build();
        let runtime = local_runtime()?;
        Ok(Client {
            address,
            token,
            http: http.map_err(|error| cannot(&error))?,
            runtime,
            output: self.output,
            timeout: RESPONSE_TIMEOUT,
        })
    }
}

impl Client {
    /// This client with enough time for a server that loads Python.
    pub fn patient(self) -> Client {
        Client { timeout: PATIENT_TIMEOUT, ..self }
    }

    /// True if answers are shown to people, and not as JSON.
    pub fn shows_text(&self) -> bool {
        self.output == Output::Text
    }

    /// True if something listens at the server's address. A TLS address was configured explicitly, so its errors are
    /// worth showing.
    pub fn is_reachable(&self) -> bool {
        let reply =
            self.runtime.block_on(async { self.http.get(self.address.clone()).timeout(CONNECT_TIMEOUT).send().await });
        !reply.is_err_and(|error| error.is_connect() && self.address.scheme() == "http")
    }

    /// Sends a request without a body.
    pub fn get<T: DeserializeOwned>(&self, path: &[&str]) -> Result<T> {
        self.parse_response(&self.text(path, &[])?)
    }

    /// Sends requests without a body, all at once. `None` stands for one that fails, or has no response within `limit`.
    pub fn get_all<T: DeserializeOwned>(&self, paths: &[[&str; 3]], limit: Duration) -> Vec<Option<T>> {
        let get = async |path: &[&str; 3]| {
            let response = self.respond(Method::GET, path, &[], None, Some(limit)).await.ok()?;
            parse(&response.text().await.ok()?, self.output).ok()
        };
        self.runtime.block_on(futures_util::future::join_all(paths.iter().map(get)))
    }

    /// Sends a request without a body, and returns the response as it is, with its control characters.
    pub fn text(&self, path: &[&str], query: &[(&str, String)]) -> Result<String> {
        self.request_text(Method::GET, path, query, None)
    }

    /// Sends a request that changes something.
    pub fn send<T: DeserializeOwned>(&self, method: Method, path: &[&str], body: &impl Serialize) -> Result<T> {
        self.send_with(method, path, &[], body)
    }

    /// Creates what `path` names.
    pub fn put<T: DeserializeOwned>(&self, path: &[&str]) -> Result<T> {
        self.send(Method::PUT, path, &json!({}))
    }

    /// Removes what `path` names.
    pub fn delete<T: DeserializeOwned>(&self, path: &[&str]) -> Result<T> {
        self.send(Method::DELETE, path, &json!({}))
    }

    /// As [`Client::send`], with parameters.
    pub fn send_with<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &[&str],
        query: &[(&str, String)],
        body: &impl Serialize,
    ) -> Result<T> {
        let body = serde_json::to_string(body).map_err(|error| Error::internal(error.to_string()))?;
        self.parse_response(&self.request_text(method, path, query, Some(body))?)
    }

    fn parse_response<T: DeserializeOwned>(&self, text: &str) -> Result<T> {
        parse(text, self.output).map_err(|error| self.invalid_response(&error.to_string()))
    }

    /// Sends a request, and returns the response as it is, with its control characters.
    pub fn request_text(
        &self,
        method: Method,
        path: &[&str],
        query: &[(&str, String)],
        body: Option<String>,
    ) -> Result<String> {
        self.runtime.block_on(async {
            let response = self.respond(method, path, query, body, Some(self.timeout)).await?;
            response.text().await.map_err(|error| self.failed(&error))
        })
    }

    /// Uploads the chunks of a Python project, each with its checksum. They are taken from `chunks` as they are sent.
    pub fn upload_chunks<'a>(&self, chunks: impl Iterator<Item = Result<(&'a str, Vec<u8>)>>) -> Result<()> {
        self.runtime.block_on(stream::iter(chunks).try_for_each_concurrent(
            UPLOADS_MAX,
            |(checksum, content)| async move {
                let request = self.request(Method::PUT, &["chunks", checksum], &[], Some(PATIENT_TIMEOUT))?;
                self.response_to(request.header(CONTENT_TYPE, "application/octet-stream").body(content)).await.map(drop)
            },
        ))
    }

    /// Sends a request that may take hours, and returns the response with its control characters.
    pub fn post_without_timeout<T: DeserializeOwned>(&self, path: &[&str], body: &impl Serialize) -> Result<T> {
        let text = self.runtime.block_on(async {
            let response = self.respond(Method::POST, path, &[], Some(json!(body).to_string()), None).await?;
            response.text().await.map_err(|error| self.failed(&error))
        })?;
        serde_json::from_str(&text).map_err(|error| self.invalid_response(&error.to_string()))
    }

    /// Sends a request whose response is in Arrow's IPC format.
    pub fn post_for_arrow(&self, path: &[&str], body: String) -> Result<Vec<u8>> {
        self.runtime.block_on(async {
            let query = [("arrow", true.to_string())];
            let response = self.respond(Method::POST, path, &query, Some(body), Some(self.timeout)).await?;
            Ok(response.bytes().await.map_err(|error| self.failed(&error))?.into())
        })
    }

    /// Writes the lines at `path` to standard output as they come, until they end or the pipe is closed.
    pub fn copy(&self, path: &[&str], query: &[(&str, String)]) -> Result<()> {
        self.runtime.block_on(async {
            let mut response = self.respond(Method::GET, path, query, None, None).await?;
            let mut out = std::io::stdout().lock();
            let (mut pending, mut ended) = (Vec::new(), false);
            while !ended {
                let chunk = response.chunk().await.map_err(|error| self.failed(&error))?;
                ended = chunk.is_none();
                pending.extend_from_slice(&chunk.unwrap_or_default());
                // a chunk may end within a line, or within a character
                let whole =
                    if ended { pending.len() } else { memchr::memrchr(b'\n', &pending).map_or(0, |last| last + 1) };
                let lines = String::from_utf8_lossy(&pending[..whole]);
                let text = match self.output {
                    Output::Text => visible_lines(&lines).into_owned(),
                    Output::Json => lines.lines().map(|line| json!({ "line": line }).to_string() + "\n").collect(),
                };
                pending.drain(..whole);
                let text = if out.is_terminal() { visible_json(&text) } else { text.as_str().into() };
                match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
                    Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(()),
                    Err(error) => return Err(Error::unavailable(format!("standard output: {error}")).caused_by(error)),
                    Ok(()) => {}
                }
            }
            Ok(())
        })
    }

    async fn respond(
        &self,
        method: Method,
        path: &[&str],
        query: &[(&str, String)],
        body: Option<String>,
        timeout: Option<Duration>,
    ) -> Result<Response> {
        let mut request = self.request(method, path, query, timeout)?;
        if let Some(body) = body {
            request = request.header(CONTENT_TYPE, "application/json").body(body);
        }
        self.response_to(request).await
    }

    fn request(
        &self,
        method: Method,
        path: &[&str],
        query: &[(&str, String)],
        timeout: Option<Duration>,
    ) -> Result<RequestBuilder> {
        let mut url = self.address.clone();
        let segments = url.path_segments_mut().map_err(|()| Error::internal("the address has no path"));
        segments?.pop_if_empty().extend(["api", "v1"]).extend(path);
        if !query.is_empty() {
            url.query_pairs_mut().extend_pairs(query);
        }
        let mut request = self.http.request(method, url);
        if let Some(token) = &self.token {
            request = request.bearer_auth(token);
        }
        if let Some(timeout) = timeout {
            request = request.timeout(timeout);
        }
        Ok(request)
    }

    async fn response_to(&self, request: RequestBuilder) -> Result<Response> {
        let response = request.send().await.map_err(|error| self.failed(&error))?;
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        let text = response.text().await.map_err(|error| self.failed(&error))?;
        match serde_json::from_str::<Problem>(&text) {
            // A field that the server lacks is reported by serde, which has only its words for that.
            Ok(problem) if problem.cause == Some(Cause::UnknownRoute) || problem.detail.contains("unknown field `") => {
                Err(problem.into_error().help(OLDER_SERVER))
            }
            Ok(problem) => Err(problem.into_error()),
            Err(_) => Err(self.invalid_response(&status.to_string())),
        }
    }

    fn place(&self) -> String {
        self.address.as_str().trim_end_matches('/').to_owned()
    }

    fn failed(&self, error: &reqwest::Error) -> Error {
        if is_server_untrusted(error) {
            let causes = std::iter::successors(std::error::Error::source(error), |&cause| cause.source());
            // native-tls shows OpenSSL's reason only in its text, in brackets at the end
            let text = causes.map(ToString::to_string).find(|cause| cause.ends_with(')')).unwrap_or_default();
            let reason = text.rsplit('(').next().unwrap_or_default().trim_end_matches(')');
            return Error::invalid(format!("the certificate of {} is not trusted: {reason}", self.place())).help(
                "name its certificate authority in HIGHWATER_CA or with `highwater server context set NAME URL --ca FILE`, and use a host name that is in the certificate",
            );
        }
        if error.is_connect() {
            return Error::unavailable(format!("no server answers at {}", self.place()))
                .help("start one with `highwater server`, or name another with --server or --context");
        }
        let problem = if error.is_timeout() { "it does not answer in time" } else { "the connection broke" };
        let failure = Error::unavailable(format!("{}: {problem}", self.place()));
        let may_need_tls = error.is_request() && !error.is_timeout() && self.address.scheme() == "http";
        if may_need_tls { failure.help("a server with --tls is reached by https://") } else { failure }
    }

    /// The error for a response that cannot be parsed.
    pub fn invalid_response(&self, what: &str) -> Error {
        Error::unavailable(format!("the response of {} is not that of a Highwater server: {what}", self.place()))
    }

    /// Prints `reply` as JSON if that output is selected, else formatted by `text`. The strings of a reply have been escaped for that.
    pub fn show<T: Serialize>(&self, reply: &T, text: impl FnOnce(&T) -> String) -> Result<()> {
        match self.output {
            Output::Text => print_styled(text(reply)),
            Output::Json => {
                let value: Value = serde_json::to_value(reply).map_err(|error| Error::internal(error.to_string()))?;
                print_data(format!("{value:#}"))
            }
        }
    }
}
