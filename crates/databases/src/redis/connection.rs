//! A connection to one server: its address, TLS, the login, and the meaning of its errors.
//!
//! The library packs commands and parses replies. The socket is managed here, because the library's TLS handshake has no timeout.

use super::NODES;
use crate::database::tls::{CERTIFICATE_HELP, Tls};
use crate::database::{PASSWORD, USERNAME};
use highwater_connector::certificates::is_about_certificate;
use highwater_connector::probe::Probe;
use highwater_connector::{Options, Secret};
use highwater_core::error::{Error, Result};
use openssl::ssl::SslConnector;
use redis::{Cmd, Parser, ServerError, Value, cmd};
use std::fmt;
use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;
use url::Url;

/// Maximum time until a host has accepted a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Connection settings of a table. References to secrets are resolved for each new client.
pub(super) struct Servers {
    nodes: Secret,
    username: Option<String>,
    password: Option<Secret>,
    tls: Tls,
}

impl Servers {
    pub(super) fn read(options: &Options) -> Result<Self> {
        let nodes = Secret::new(options.unresolved(&NODES).unwrap_or_default());
        if !nodes.is_reference() {
            let urls = urls(&nodes.reveal()?).map_err(|error| options.value_error(&NODES, error))?;
            if urls.iter().any(|url| url.password().is_some()) {
                let error = options.wrong(&NODES, "a password in a URL is visible to everyone");
                return Err(error.help("write 'password' = '${env:REDIS_PASSWORD}'"));
            }
        }
        let (username, password) = (options.text(&USERNAME).map(str::to_owned), options.unresolved(&PASSWORD));
        Ok(Servers { nodes, username, password: password.map(Secret::new), tls: Tls::read(options)? })
    }

    /// Notes the address and the user in `probe`.
    pub(super) fn describe_in(&self, probe: &mut Probe) {
        let nodes = self.resolve(CONNECT_TIMEOUT).map(|(nodes, _)| nodes).unwrap_or_default();
        probe.address = Some(Vec::from_iter(nodes.iter().map(|node| format!("{}:{}", node.host, node.port))).join(","));
        probe.identity = self.username.as_ref().map(|user| format!("user {user}"));
    }

    /// The nodes that the table names, and the login for any node. The first address has the user and the database for all.
    pub(super) fn resolve(&self, timeout: Duration) -> Result<(Vec<Node>, Login)> {
        let urls = urls(&self.nodes.reveal()?).map_err(|error| error.within("option 'nodes'"))?;
        let (first, mut commands) = (&urls[0], Vec::new());
        let username = self.username.clone().or(Some(unescape(first.username())).filter(|name| !name.is_empty()));
        let password = self.password.as_ref().map(Secret::reveal).transpose()?.or(first.password().map(unescape));
        if username.is_some() || password.is_some() {
            commands.push(cmd("AUTH").arg(username).arg(password.unwrap_or_default()).clone());
        }
        if !matches!(database(first), "" | "0") {
            commands.push(cmd("SELECT").arg(database(first)).clone());
        }
        let tls = self.tls.connector(urls.iter().any(|url| matches!(url.scheme(), "rediss" | "valkeys")))?;
        let node = |url: &Url| Node {
            host: url.host_str().unwrap_or_default().trim_matches(['[', ']']).to_owned(),
            port: url.port().unwrap_or(6379),
        };
        Ok((urls.iter().map(node).collect(), Login { tls: tls.map(|tls| tls.build()), commands, timeout }))
    }
}

/// Parses option `nodes` into one address or more.
fn urls(nodes: &str) -> Result<Vec<Url>> {
    let is_valid = |url: &Url| {
        matches!(url.scheme(), "redis" | "rediss" | "valkey" | "valkeys")
            && url.host_str().is_some_and(|host| !host.is_empty())
            && url.query().is_none()
            && database(url).bytes().all(|byte| byte.is_ascii_digit())
    };
    let parse = |node: &str| Url::parse(&format!("{}{node}", if node.contains("://") { "" } else { "redis://" }));
    let urls: Option<Vec<Url>> = nodes.split(',').map(|node| parse(node.trim()).ok().filter(is_valid)).collect();
    let urls = urls.ok_or_else(|| {
        Error::invalid("it is not a Redis address").help("write 'host:6379' or 'redis://host:6379/0'")
    })?;

    // Any node may lead to the others, so the first address has the login for all.
    let first = login_in(&urls[0]);
    let differs = |url: &Url| login_in(url).into_iter().zip(first).any(|(own, first)| !own.is_empty() && own != first);
    if urls.iter().any(differs) {
        return Err(Error::invalid(
            "a later address has another user, password or database, which would have no effect",
        )
        .help("give them in the first address"));
    }
    Ok(urls)
}

/// The user, the password and the database of an address; empty where it has none or the default.
fn login_in(url: &Url) -> [&str; 3] {
    [url.username(), url.password().unwrap_or_default(), database(url).trim_start_matches('0')]
}

fn database(url: &Url) -> &str {
    url.path().trim_matches('/')
}

/// Percent-decodes the user or the password of an address.
fn unescape(text: &str) -> String {
    let pair = format!("={}", text.replace('+', "%2B").replace('&', "%26"));
    form_urlencoded::parse(pair.as_bytes()).map(|(_, value)| value).collect()
}

/// The address of a server.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Node {
    pub(super) host: String,
    pub(super) port: u16,
}

impl Node {
    /// The node that this one calls `host` and `port`. Without a host it means its own.
    pub(super) fn peer(&self, host: &str, port: u16) -> Node {
        Node { host: if matches!(host, "" | "?") { &self.host } else { host }.to_owned(), port }
    }
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Redis at {}:{}", self.host, self.port)
    }
}

/// The steps that open a connection.
pub(super) struct Login {
    tls: Option<SslConnector>,
    commands: Vec<Cmd>,
    /// Timeout for a response from a server.
    timeout: Duration,
}

trait Stream: Read + Write + Send {}

impl<S: Read + Write + Send> Stream for S {}

/// An open connection. It cannot be used after an error.
pub(super) struct Connection {
    pub(super) node: Node,
    stream: Box<dyn Stream>,
    parser: Parser,
}

impl Connection {
    pub(super) fn open(node: &Node, login: &Login) -> Result<Self> {
        let socket = dial(node, login.timeout).map_err(|error| failed(node, "cannot connect", &error))?;
        let stream: Box<dyn Stream> = match &login.tls {
            Some(tls) => Box::new(tls.connect(&node.host, socket).map_err(|error| failed(node, "TLS", &error))?),
            None => Box::new(socket),
        };
        let mut connection = Connection { node: node.clone(), stream, parser: Parser::new() };
        for command in &login.commands {
            connection.call(command)?;
        }
        Ok(connection)
    }

    /// Sends packed commands.
    pub(super) fn send(&mut self, commands: &[u8]) -> Result<()> {
        self.stream.write_all(commands).map_err(|error| failed(&self.node, "cannot send", &error))
    }

    /// Waits for the next reply, which may be [`Value::ServerError`].
    pub(super) fn receive(&mut self) -> Result<Value> {
        self.parser.parse_value(&mut self.stream).map_err(|error| match error.is_timeout() {
            true => broken(&self.node, "no answer in time".to_owned()),
            false => failed(&self.node, "no answer", &error),
        })
    }

    /// Runs one command.
    pub(super) fn call(&mut self, command: &Cmd) -> Result<Value> {
        self.send(&command.get_packed_command())?;
        match self.receive()? {
            Value::ServerError(error) => Err(server_error(&error).within(self.node.to_string())),
            reply => Ok(reply),
        }
    }
}

fn dial(node: &Node, timeout: Duration) -> io::Result<TcpStream> {
    let mut socket = Err(io::ErrorKind::AddrNotAvailable.into());
    for address in (node.host.as_str(), node.port).to_socket_addrs()? {
        socket = socket.or_else(|_: io::Error| TcpStream::connect_timeout(&address, timeout.min(CONNECT_TIMEOUT)));
    }
    let socket = socket?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(timeout))?;
    socket.set_write_timeout(Some(timeout))?;
    Ok(socket)
}

/// The error for a connection that failed in the step `what`.
fn failed(node: &Node, what: &str, error: &(dyn std::error::Error + 'static)) -> Error {
    let reason = format!("{what}: {error}");
    if is_about_certificate(error) {
        return Error::invalid(reason).external().help(CERTIFICATE_HELP).within(node.to_string());
    }
    broken(node, reason)
}

/// The error for a connection that may work again later.
fn broken(node: &Node, reason: String) -> Error {
    let error = Error::unavailable(reason).help("look at 'nodes', and whether the server wants TLS: rediss://…");
    error.within(node.to_string())
}

/// True if [`server_error`] has made `error` of the reply to a command that the server does not have.
pub(super) fn is_unknown_command(error: &Error) -> bool {
    error.message().starts_with("ERR unknown command")
}

/// Converts an error that the server has sent. Many share the code `ERR`, so two of them go by the server's words.
pub(super) fn server_error(error: &ServerError) -> Error {
    let text = format!("{} {}", error.code(), error.details().unwrap_or_default().trim_end_matches('.'));
    match error.code() {
        "WRONGTYPE" => Error::data(text).help("look at 'redis.type', or delete the key"),
        "NOAUTH" | "WRONGPASS" | "DENIED" => Error::invalid(text).external().help("look at 'username' and 'password'"),
        "NOPERM" => Error::invalid(text)
            .external()
            .help("docs/reference/connectors/redis.md lists the commands that the user needs"),
        // the server would quote the arguments, and a password with them
        "ERR" if text.contains("unknown command") => Error::invalid(text.split(',').next().unwrap_or_default()),
        // hosted services report their quotas in this way
        "ERR" if !text.contains("max number of clients") => Error::invalid(text).external(),
        // LOADING, CLUSTERDOWN, READONLY, OOM, BUSY and the like are transient
        _ => Error::unavailable(text),
    }
}
