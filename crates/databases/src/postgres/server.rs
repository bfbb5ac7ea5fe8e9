//! Connections to a server: its address, encryption, time limits, and what its errors mean for the caller.

mod sessions;

use super::handshake::{self, Handshake};
use super::jdbc::JdbcParameters;
use super::pool::{self, Transactions};
use super::security::{self, Parameters, Security};
use super::{PASSWORD, URL, USERNAME};
use crate::database::connection::CANCEL_TIMEOUT;
use crate::database::login::{self, TokenLogin};
use crate::database::tls::Mode;
use form_urlencoded::{Serializer, parse};
use futures_util::future::{join_all, join3};
use highwater_connector::certificates::is_about_certificate;
use highwater_connector::probe::Probe;
use highwater_connector::{OptionSpec, Options, Secret};
use highwater_core::error::poison::lock;
use highwater_core::error::{Cause, Error, ErrorKind, Result};
use highwater_core::tasks::local_runtime;
use highwater_core::time::Clock;
use std::borrow::Cow;
use std::collections::HashMap;
use std::future::Future;
use std::net::{SocketAddr, ToSocketAddrs};
use std::pin::pin;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::time::timeout;
use tokio_postgres::config::Host;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::ToSql;
use tokio_postgres::{Config, Row, SimpleQueryMessage};

/// Maximum time until a host has accepted a connection and its password.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum time that a statement may take, unless it is set. A stalled server keeps its connections open, so nothing
/// else notices it.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// The number of requests that [`Client::map`] keeps under way.
const PIPELINE_DEPTH: usize = 32;

/// The number of statements that a connection keeps prepared.
const PREPARED_MAX: usize = 100;

/// Idle time after which a connection is probed: firewalls drop connections that are idle between two checkpoints.
pub(super) const KEEPALIVE: Duration = Duration::from_secs(30);

/// The texts of values must not depend on the settings of role or database. Times without a zone are in UTC.
pub(super) const TEXT_SETTINGS: &str = "\
SET TimeZone TO 'UTC'; SET DateStyle TO 'ISO'; SET IntervalStyle TO 'postgres'; SET bytea_output TO 'hex'; SET extra_float_digits TO 3";

/// Connection settings of a database. References to secrets are resolved for each connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Server {
    url: Secret,
    username: Option<String>,
    password: Option<Secret>,
    login: Option<TokenLogin>,
    /// True if its connections cannot do with the changing sessions of a [pool].
    needs_session: bool,
}

impl Server {
    /// Reads the server from the options of a table.
    pub(super) fn read(options: &Options) -> Result<Self> {
        let written = |option: &OptionSpec| {
            let found = options.all().find(|(name, _)| *name == option.name);
            options.text(option).and(found.map(|(_, option)| Secret::new(option.text.clone())))
        };
        let Some(url) = written(&URL) else { return Err(options.name_error(&URL, Error::invalid("'url' is missing"))) };
        if !url.is_reference() {
            let address = Address::parse(&url.reveal()?).map_err(|error| options.value_error(&URL, error))?;
            if address.config.get_password().is_some() {
                let error = options.wrong(&URL, "a password in a URL is visible to everyone");
                return Err(error.help("write 'password' = '${env:PGPASSWORD}'"));
            }
        }
        let login = TokenLogin::read(options, || url.reveal().unwrap_or_default())?;
        let server = Server {
            url,
            username: options.text(&USERNAME).map(str::to_owned),
            password: written(&PASSWORD),
            login,
            needs_session: false,
        };
        if server.login.is_some() && !server.url.is_reference() {
            server.address()?.host_for_token().map_err(|error| options.value_error(&URL, error))?;
        }
        Ok(server)
    }

    /// As [`Server::read`], for snapshots and changes.
    pub(super) fn read_for_source(options: &Options) -> Result<Self> {
        Ok(Server { needs_session: true, ..Server::read(options)? })
    }

    /// The server at `location`, as [`Address::location`] writes it, for a role without a password. Nothing else is taken
    /// from the text, so that one from a checkpoint store cannot refer to a secret or a file.
    pub(super) fn at_location(location: &str, username: Option<String>) -> Result<Self> {
        let url = Secret::new(Address::parse(location)?.location());
        Ok(Server { url, username, password: None, login: None, needs_session: false })
    }

    /// Connects. `subject` names the table in messages.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`] if the server does not respond now; [`ErrorKind::Invalid`] if it refuses this client.
    pub(super) fn connect(&self, subject: &str) -> Result<Client> {
        let address = self.address()?;
        let place = format!("{subject} at {}", address.display());
        Client::connect(&address, &place, self.needs_session).map_err(|error| error.within(place))
    }

    /// The address with role and password.
    pub(super) fn address(&self) -> Result<Address> {
        let mut address = Address::parse(&self.url.reveal()?).map_err(|error| error.within("option 'url'"))?;
        if let Some(username) = &self.username {
            address.config.user(username);
        }
        if let Some(password) = &self.password {
            address.config.password(password.reveal()?);
        }
        address.login.clone_from(&self.login);
        Ok(address)
    }

    /// Notes the address and the role in `probe`.
    pub(super) fn describe_in(&self, probe: &mut Probe) {
        let Ok(address) = self.address() else { return };
        probe.address = Some(address.display());
        probe.identity = login::describe(address.config.get_user(), self.login.as_ref());
    }

    /// A connection for short queries, which all callers in the process share as long as one of them keeps it.
    pub(super) fn shared_client(&self) -> Result<Arc<Client>> {
        static CLIENTS: Mutex<Vec<(Server, Weak<Client>)>> = Mutex::new(Vec::new());
        let mut clients = lock(&CLIENTS);
        clients.retain(|(_, client)| client.upgrade().is_some_and(|client| !client.client.is_closed()));
        if let Some(client) =
            clients.iter().filter(|(server, _)| server == self).find_map(|(_, client)| client.upgrade())
        {
            return Ok(client);
        }
        let client = Arc::new(self.connect("the database")?);
        clients.push((self.clone(), Arc::downgrade(&client)));
        Ok(client)
    }

    /// Connects, and waits for a server that is about to start.
    pub(super) fn connect_at_start(&self, subject: &str, clock: &dyn Clock) -> Result<Client> {
        crate::database::at_start(clock, || self.connect(subject))
    }
}

/// An address, with the parameters that are not the library's own.
pub(super) struct Address {
    pub(super) config: Config,
    pub(super) security: Security,
    login: Option<TokenLogin>,
}

impl Address {
    fn parse(url: &str) -> Result<Self> {
        let bare = url.strip_prefix("jdbc:").unwrap_or(url);
        if !bare.starts_with("postgres://") && !bare.starts_with("postgresql://") {
            let error = Error::invalid("it is not a PostgreSQL URL");
            return Err(error.help(match bare.len() < url.len() {
                true => "PostgreSQL, MySQL and MariaDB are supported; other databases can be filled from a topic, by Kafka Connect",
                false => "write 'postgres://host:5432/database'",
            }));
        }
        let (base, query) = bare.split_once('?').unwrap_or((bare, ""));
        let mut parameters = Parameters::default();
        let mut others = Vec::new();
        let mut jdbc = JdbcParameters::default();
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let Some((name, value)) = parse(pair.as_bytes()).next() else { continue };
            if !parameters.read(&name, &value) && !jdbc.read(&name, &value)? {
                others.push(pair.to_owned());
            }
        }
        others.extend(jdbc.target_session_attrs.map(|kind| format!("target_session_attrs={kind}")));
        let text = format!("{base}?{}", others.join("&"));
        let mut config: Config = text.trim_end_matches('?').parse().map_err(|error| {
            let error = Error::invalid(reason(&error));
            error.help("write 'postgres://host:5432/database', optionally followed by ? and libpq parameters")
        })?;
        if let Some(path) = &jdbc.search_path {
            let path = path.replace('\\', "\\\\").replace(' ', "\\ ");
            config.options(format!("{} -c search_path={path}", config.get_options().unwrap_or_default()));
        }
        let security = Security::new(parameters, &jdbc, &mut config)?;
        config.keepalives_idle(KEEPALIVE).tcp_user_timeout(KEEPALIVE);
        if config.get_application_name().is_none() {
            config.application_name(jdbc.application_name.as_deref().unwrap_or("highwater"));
        }
        Ok(Address { config, security, login: None })
    }

    /// The settings of a new connection. An address may be kept for hours, so a token is made only now.
    pub(super) fn for_connection(&self) -> Result<Cow<'_, Config>> {
        let Some(login) = &self.login else { return Ok(Cow::Borrowed(&self.config)) };
        let (host, port) = self.host_for_token()?;
        let mut config = self.config.clone();
        config.password(login.token(host, port, self.config.get_user())?);
        Ok(Cow::Owned(config))
    }

    /// The one host and port to which a token may be sent.
    fn host_for_token(&self) -> Result<(&str, u16)> {
        let [Host::Tcp(host)] = self.config.get_hosts() else {
            return Err(Error::invalid("a login with a token needs one host").help("name the endpoint of the cluster"));
        };
        if self.security.mode() < Mode::VerifyCa {
            return Err(login::unverified("sslmode=verify-full and sslrootcert"));
        }
        Ok((host, self.config.get_ports().first().copied().unwrap_or(5432)))
    }

    /// Gives the refusal of a token its own advice.
    pub(super) fn advise(&self, error: Error) -> Error {
        match &self.login {
            Some(login) if error.cause() == Some(Cause::RefusedLogin) => error.help(login.help()),
            _ => error,
        }
    }

    /// True if there is a password, and the server may not have it in clear text.
    pub(super) fn guards_password(&self) -> bool {
        self.config.get_password().is_some() && !self.security.allows_clear_text
    }

    /// A URL with the hosts, the ports and the database, and nothing else.
    pub(super) fn location(&self) -> String {
        let hosts = self.config.get_hosts().iter().map(|host| match host {
            Host::Tcp(name) => ("host", name.clone()),
            Host::Unix(path) => ("host", path.display().to_string()),
        });
        let ports = self.config.get_ports().iter().map(|port| ("port", port.to_string()));
        let database = self.config.get_dbname().map(|name| ("dbname", name.to_owned()));
        let query = Serializer::new(String::new()).extend_pairs(hosts.chain(ports).chain(database)).finish();
        // libpq does not take + for a space
        format!("postgres://?{}", query.replace('+', "%20"))
    }

    /// True if both addresses name the same database and one host each, and these resolve to a common socket.
    pub(super) fn resolves_like(&self, other: &Address) -> bool {
        let sockets = |config: &Config| -> Vec<SocketAddr> {
            let [Host::Tcp(name)] = config.get_hosts() else { return Vec::new() };
            let port = config.get_ports().first().copied().unwrap_or(5432);
            (name.as_str(), port).to_socket_addrs().map(Iterator::collect).unwrap_or_default()
        };
        self.config.get_dbname() == other.config.get_dbname() && {
            let own = sockets(&self.config);
            sockets(&other.config).iter().any(|socket| own.contains(socket))
        }
    }

    /// Hosts and database, for messages.
    pub(super) fn display(&self) -> String {
        let ports = self.config.get_ports();
        let host = |(number, host): (usize, &Host)| {
            let port = ports.get(number).or(ports.first()).copied().unwrap_or(5432);
            match host {
                Host::Tcp(name) => format!("{name}:{port}"),
                Host::Unix(path) => path.display().to_string(),
            }
        };
        let hosts: Vec<String> = self.config.get_hosts().iter().enumerate().map(host).collect();
        format!("{}/{}", hosts.join(","), self.config.get_dbname().unwrap_or_default())
    }
}

/// A blocking connection. It is driven only during a call.
pub(super) struct Client {
    client: tokio_postgres::Client,
    runtime: Runtime,
    place: String,
    /// Maximum time that a statement may take.
    timeout: Duration,
    /// True if a statement is cancelled after that time, which takes another connection.
    cancels: bool,
    handshake: Handshake,
    /// Set if it goes through a [pool].
    transactions: Option<Mutex<Transactions>>,
    /// An expression for the process id of its session. A database that is only compatible may have none.
    session: Option<String>,
    /// The statements by their texts, once the connection has been used for [many tables](Client::map).
    prepared: OnceLock<Mutex<HashMap<String, Statement>>>,
}

/// A statement that is run repeatedly.
#[derive(Clone)]
pub(super) enum Statement {
    Prepared(tokio_postgres::Statement),
    /// Behind a [pool] it is sent each time.
    Text(Arc<str>),
}

/// A statement, or its text.
pub(super) trait Query {
    fn statement(&self, client: &Client) -> Result<Statement>;
}

impl Query for Statement {
    fn statement(&self, _: &Client) -> Result<Statement> {
        Ok(self.clone())
    }
}

impl Query for str {
    fn statement(&self, client: &Client) -> Result<Statement> {
        let Some(mut prepared) = client.prepared.get().map(lock) else { return client.prepare(self) };
        if let Some(statement) = prepared.get(self) {
            return Ok(statement.clone());
        }
        let statement = client.prepare(self)?;
        if prepared.len() < PREPARED_MAX {
            prepared.insert(self.to_owned(), statement.clone());
        }
        Ok(statement)
    }
}

impl Query for String {
    fn statement(&self, client: &Client) -> Result<Statement> {
        self.as_str().statement(client)
    }
}

impl Client {
    fn connect(address: &Address, place: &str, needs_session: bool) -> Result<Self> {
        let mut client = Client::log_in(address, place)?;
        let pid = match client.value("SELECT pg_backend_pid()") {
            Err(error) if error.kind() == ErrorKind::Invalid => None,
            pid => pid?,
        };
        let announced = client.runtime.block_on(handshake::announced_pid(client.client.cancel_token()));
        let is_proxied = pid.as_ref().is_some_and(|pid| pid.parse().ok() != announced);
        client.session = pid;
        if is_proxied && needs_session {
            sessions::expect_own_session(&client, address, || Client::log_in(address, place))?;
        } else if is_proxied {
            client.use_pool(address)?;
            return Ok(client);
        }

        // An acknowledged commit must outlive a crash of the server. Compiling a query of the catalog for many tables would take far longer
        // than running it.
        client.run(&format!(
            "{TEXT_SETTINGS}; SELECT set_config('jit', 'off', false) WHERE current_setting('jit', true) = 'on'; \
             SELECT set_config('synchronous_commit', 'on', false) WHERE current_setting('synchronous_commit') = 'off'"
        ))?;
        Ok(client)
    }

    /// A connection without settings.
    fn log_in(address: &Address, place: &str) -> Result<Self> {
        let mut config = address.for_connection()?.into_owned();
        let handshake = Handshake::new(&address.security, address.guards_password(), &mut config)?;
        let runtime = local_runtime()?;
        let limit = CONNECT_TIMEOUT * u32::try_from(address.config.get_hosts().len()).unwrap_or(1);
        let connected = runtime.block_on(async { timeout(limit, config.connect(handshake.clone())).await });
        let (client, connection) = match connected {
            Ok(connected) => connected.map_err(|error| address.advise(error_of(error)))?,
            Err(_) => return Err(Error::unavailable(format!("no answer within {} s", limit.as_secs()))),
        };
        // a connection error is returned by the pending call
        runtime.spawn(async move { drop(connection.await) });
        Ok(Client {
            client,
            runtime,
            place: place.to_owned(),
            timeout: RESPONSE_TIMEOUT,
            cancels: false,
            handshake,
            transactions: None,
            session: None,
            prepared: OnceLock::new(),
        })
    }

    /// Gives each transaction the settings that a direct connection gives its session.
    fn use_pool(&mut self, address: &Address) -> Result<()> {
        let application = pool::application_name(address.config.get_application_name().unwrap_or_default());
        let mut transactions = Transactions::default();
        transactions.set(&format!("{TEXT_SETTINGS}; SET application_name TO '{application}'"));
        for (name, unwanted, wanted) in [("jit", "on", "off"), ("synchronous_commit", "off", "on")] {
            if self.value(&format!("SELECT current_setting('{name}', true)"))?.as_deref() == Some(unwanted) {
                transactions.set(&format!("SET {name} TO {wanted}"));
            }
        }
        self.transactions = Some(Mutex::new(transactions));
        self.session =
            Some(format!("(SELECT pid FROM pg_stat_activity WHERE application_name = '{application}' LIMIT 1)"));
        Ok(())
    }

    /// An expression for the process id of its session, for the queries of another connection.
    pub(super) fn session(&self) -> Option<String> {
        self.session.clone()
    }

    /// Table, host and database, for messages.
    pub(super) fn place(&self) -> &str {
        &self.place
    }

    /// Sets the maximum time that a statement may take.
    pub(super) fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout;
    }

    /// Has statements cancelled after `timeout`. One that is only abandoned runs on in the server, and keeps its locks.
    pub(super) fn cancel_after(&mut self, timeout: Duration) {
        self.timeout = timeout;
        self.cancels = true;
    }

    fn wait<T>(&self, response: impl Future<Output = Result<T, tokio_postgres::Error>>) -> Result<T> {
        let mut response = pin!(response);
        if let Ok(response) = self.runtime.block_on(async { timeout(self.timeout, &mut response).await }) {
            return response.map_err(error_of);
        }
        let silent = Error::unavailable(format!("no answer within {}", humantime::format_duration(self.timeout)));
        if !self.cancels {
            return Err(silent);
        }
        let cancelled = async {
            self.client.cancel_token().cancel_query(self.handshake.clone()).await.ok()?;
            response.await.err()
        };
        // A late success is a failure, too: the request may yet hit the next statement, or has ended a commit's wait for a standby.
        match self.runtime.block_on(async { timeout(CANCEL_TIMEOUT, cancelled).await }) {
            Ok(Some(cause)) => Err(silent.caused_by(cause)),
            _ => Err(silent),
        }
    }

    /// Runs `statements`, each of which is a SET. They hold for all later transactions, and reach no other client of a pool.
    pub(super) fn set(&self, statements: &str) -> Result<()> {
        let Some(transactions) = &self.transactions else { return self.run(statements) };
        lock(transactions).set(statements);
        Ok(())
    }

    /// Takes back what [`Client::set`] has done to the setting `name`.
    pub(super) fn reset(&self, name: &str) -> Result<()> {
        let Some(transactions) = &self.transactions else { return self.run(&format!("RESET {name}")) };
        lock(transactions).reset(name);
        Ok(())
    }

    /// Runs statements without parameters. They must leave nothing in the session: see [`Client::set`]. A transaction begins with the
    /// first statement of a call, and ends with the last one of a call.
    pub(super) fn run(&self, statements: &str) -> Result<()> {
        self.value(statements).map(drop)
    }

    /// As [`Client::run`]. Returns the first value of the last row.
    pub(super) fn value(&self, statements: &str) -> Result<Option<String>> {
        let mut transactions = self.transactions.as_ref().map(lock);
        let enclosed = transactions.as_mut().map(|transactions| transactions.enclose(statements));
        let messages = self.wait(self.client.simple_query(enclosed.as_deref().unwrap_or(statements)))?;
        let last = messages.iter().rev().find_map(|message| match message {
            SimpleQueryMessage::Row(row) => Some(row),
            _ => None,
        });
        Ok(last.and_then(|row| row.try_get(0).ok()?).map(str::to_owned))
    }

    async fn start_preparing(&self, text: &str) -> Result<Statement, tokio_postgres::Error> {
        if self.transactions.is_some() {
            return Ok(Statement::Text(text.into()));
        }
        self.client.prepare(text).await.map(Statement::Prepared)
    }

    pub(super) fn prepare(&self, statement: &str) -> Result<Statement> {
        self.wait(self.start_preparing(statement))
    }

    /// Prepares `statements` in one round trip.
    pub(super) fn prepare_all(&self, statements: &[&String]) -> Result<Vec<Statement>> {
        let responses = join_all(statements.iter().map(|statement| self.start_preparing(statement)));
        self.wait(async { responses.await.into_iter().collect() })
    }

    async fn start_query(
        &self,
        statement: &Statement,
        parameters: &[&(dyn ToSql + Sync)],
    ) -> Result<Vec<Row>, tokio_postgres::Error> {
        match statement {
            Statement::Prepared(statement) => self.client.query(statement, parameters).await,
            Statement::Text(text) => {
                self.client.query_typed(text, &Vec::from_iter(parameters.iter().copied().map(pool::with_type))).await
            }
        }
    }

    /// Runs statements with their parameters in order, and in one round trip of the open transaction. Returns the first error.
    pub(super) fn execute_all(&self, statements: &[(&Statement, Vec<impl ToSql + Sync>)]) -> Result<()> {
        let responses = join_all(statements.iter().map(|(statement, values)| async move {
            self.start_query(statement, &Vec::from_iter(values.iter().map(|value| value as &(dyn ToSql + Sync)))).await
        }));
        self.wait(async { responses.await.into_iter().try_for_each(|response| response.map(drop)) })
    }

    /// Runs a statement and returns its rows.
    pub(super) fn query<S: Query + ?Sized>(
        &self,
        statement: &S,
        parameters: &[&(dyn ToSql + Sync)],
    ) -> Result<Vec<Row>> {
        let statement = statement.statement(self)?;
        let rows = self.start_query(&statement, parameters);
        let transactions = self.transactions.as_ref().map(lock);
        let Some(preamble) = transactions.as_ref().and_then(|transactions| transactions.preamble()) else {
            return self.wait(rows);
        };

        // The three are sent at once, in this order. After an error, COMMIT rolls back.
        let begin = format!("BEGIN; {preamble}");
        self.wait(async {
            let (begun, rows, ended) =
                join3(self.client.batch_execute(&begin), rows, self.client.batch_execute("COMMIT")).await;
            begun.and(rows).and_then(|rows| ended.map(|()| rows))
        })
    }

    /// The results of `work` for all `items`, in their order. It runs for many at once, so that their requests on this connection do not wait for
    /// each other's round trips. It must not leave a transaction open.
    pub(super) fn map<T: Send, R: Send>(&self, items: Vec<T>, work: impl Fn(T) -> R + Sync) -> Vec<R> {
        let threads = if self.transactions.is_some() { 1 } else { items.len().min(PIPELINE_DEPTH) };
        let waiting = Mutex::new(items.into_iter().enumerate());
        let results = Mutex::new(Vec::from_iter((0..lock(&waiting).len()).map(|_| None)));
        let next = || lock(&waiting).next();
        self.run_on_threads(threads, &|| {
            while let Some((index, item)) = next() {
                let result = work(item);
                lock(&results)[index] = Some(result);
            }
        });
        lock(&results).drain(..).flatten().collect()
    }

    fn run_on_threads(&self, threads: usize, work: &(dyn Fn() + Sync)) {
        if threads > 1 && self.prepared.set(Mutex::default()).is_ok() {
            // Planning a query of the catalog takes longer than running it. If the connection is broken, `work` reports that.
            let _ = self.run(
                "SELECT set_config(name, 'force_generic_plan', false) FROM pg_settings WHERE name = 'plan_cache_mode'",
            );
        }
        std::thread::scope(|scope| {
            for _ in 1..threads {
                // with fewer threads the work only takes longer
                let _ = std::thread::Builder::new().name("catalog".into()).spawn_scoped(scope, work);
            }
            work();
        });
    }
}

/// Converts an error of the client library.
fn error_of(error: tokio_postgres::Error) -> Error {
    let converted = match error.as_db_error() {
        Some(refusal) => server_error(refusal.code(), refusal.message(), refusal.detail(), refusal.hint()),
        None if handshake::is_clear_text_request(&error) => security::asks_for_clear_text(),
        None => {
            let reason = reason(&error);
            match advice_by_text(&reason) {
                Some(help) => Error::invalid(reason).external().help(help),
                None if is_about_certificate(&error) => Error::invalid(reason).external().help(TLS_HELP),
                None => Error::unavailable(reason),
            }
        }
    };
    converted.caused_by(error)
}

const PASSWORD_HELP: &str = "look at 'username' and 'password', and at the server's pg_hba.conf";

/// Advice for a connection whose encryption is not as `url` demands.
pub(super) const TLS_HELP: &str = "look at sslmode and sslrootcert in 'url'";

/// Advice for the permanent errors that only the library's text tells apart: it keeps their kind private. `tests/suite/library_errors/mod.rs`
/// provokes each text.
fn advice_by_text(reason: &str) -> Option<&'static str> {
    if reason.contains("password missing") || reason.contains("authentication error") {
        Some("write 'username' and 'password'")
    } else {
        reason.contains("does not support TLS").then_some(TLS_HELP)
    }
}

/// The message of an error with its causes: the library's own says only that something failed.
fn reason(error: &tokio_postgres::Error) -> String {
    let mut text = error.to_string();
    let mut cause = std::error::Error::source(error);
    while let Some(next) = cause {
        let more = next.to_string();
        if !text.contains(&more) {
            text = format!("{text}: {more}");
        }
        cause = next.source();
    }
    text
}

/// The refusals that may pass: of a login, for a privilege, and for a missing database, schema or table.
const EXTERNAL_CODES: &[SqlState] = &[
    SqlState::INVALID_PASSWORD,
    SqlState::INVALID_AUTHORIZATION_SPECIFICATION,
    SqlState::INSUFFICIENT_PRIVILEGE,
    SqlState::INVALID_CATALOG_NAME,
    SqlState::INVALID_SCHEMA_NAME,
    SqlState::UNDEFINED_TABLE,
];

/// Converts an error that the server has sent. Its kind follows from the class of its SQLSTATE.
pub(super) fn server_error(code: &SqlState, message: &str, detail: Option<&str>, hint: Option<&str>) -> Error {
    // PgBouncer has one code for all of its errors, most of which pass.
    if *code == SqlState::PROTOCOL_VIOLATION && message.starts_with("unsupported startup parameter") {
        return Error::invalid(format!("'url' names a connection pool, which refuses: {message}"))
            .help(pool::DIRECT_HELP);
    }
    let kind = match code.code().get(..2).unwrap_or_default() {
        // data exceptions, constraint violations, row limits, and errors of triggers and views
        "21" | "22" | "23" | "44" | "54" | "P0" => ErrorKind::Data,
        "0A" | "28" | "3D" | "3F" | "42" => ErrorKind::Invalid,
        _ => ErrorKind::Unavailable,
    };
    let mut text = message.to_owned();
    if let Some(detail) = detail {
        text = format!("{text}: {}", detail.trim_end_matches('.'));
    }
    let error = Error::new(kind, text);
    let error = if EXTERNAL_CODES.contains(code) { error.external() } else { error };
    match *code {
        SqlState::INVALID_PASSWORD | SqlState::INVALID_AUTHORIZATION_SPECIFICATION => {
            error.help(PASSWORD_HELP).with_cause(Cause::RefusedLogin)
        }
        SqlState::INVALID_CATALOG_NAME => error.help("the last part of 'url' is the name of the database"),
        SqlState::READ_ONLY_SQL_TRANSACTION => {
            error.help("it is a standby: name all hosts in 'url', and add target_session_attrs=read-write")
        }
        SqlState::TOO_MANY_CONNECTIONS => {
            error.help("raise the server's max_connections, or the connection limit of the role")
        }
        _ => match hint {
            Some(hint) => error.help(hint),
            None => error,
        },
    }
}

/// True if `error` is the server's, with this code.
pub(super) fn has_code(error: &Error, code: &SqlState) -> bool {
    let cause = std::error::Error::source(error).and_then(|cause| cause.downcast_ref::<tokio_postgres::Error>());
    cause.and_then(tokio_postgres::Error::code) == Some(code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_libpq_and_jdbc_urls() {
        let check = |url: &str, expected: &str| {
            let found = match Address::parse(url) {
                Ok(address) => {
                    format!("{} {}", address.display(), Mode::LIBPQ[address.security.mode() as usize])
                }
                Err(error) => format!("error: {error}"),
            };
            assert_eq!(found, expected, "{url}");
        };
        check("postgres://db/shop", "db:5432/shop prefer");
        check("jdbc:postgresql://db:5433/shop?sslmode=verify-full&connect_timeout=3", "db:5433/shop verify-full");
        check("postgres://ann@a:1,b:2/shop?target_session_attrs=read-write", "a:1,b:2/shop prefer");
        check("jdbc:postgresql://db/shop?ssl=true&reWriteBatchedInserts=true", "db:5432/shop verify-full");
        check("jdbc:postgresql://db/shop?ssl=true&sslmode=require&targetServerType=primary", "db:5432/shop require");
        check("jdbc:postgresql://db/shop?sslfactory=my.Own", "error: sslfactory=my.Own is not supported");
        check("jdbc:mysql://db/shop", "error: it is not a PostgreSQL URL");
        check("postgres://db/shop?sslmode=on", "error: there is no sslmode 'on'");
        check("postgres://db/shop?sslcert=a.pem", "error: sslcert and sslkey belong together: one of them is missing");
        check("postgres://db/shop?sslrootcert=ca.pem", "db:5432/shop verify-ca");
        check("postgres://db/shop?sslmode=prefer&sslrootcert=ca.pem", "db:5432/shop verify-ca");
        check("postgres://db/shop?sslrootcert=system", "db:5432/shop verify-full");
        check("postgres://db/shop?colour=red", "error: invalid connection string: unknown option `colour`");
    }

    #[test]
    fn only_a_server_that_is_known_may_have_the_password_in_clear_text() {
        for (url, is_guarded) in [
            ("postgres://db/shop?", true),
            ("postgres://db/shop?sslmode=require", true),
            ("postgres://db/shop?sslmode=disable", true),
            ("postgres://localhost/shop?", true),
            ("postgres://localhost,db/shop?sslmode=disable", true),
            ("postgres://localhost/shop?sslmode=disable&hostaddr=192.0.2.1", true),
            ("postgres://localhost/shop?sslmode=disable", false),
            ("postgres://%2Frun%2Fpostgresql/shop?", false),
            ("postgres://db/shop?sslrootcert=ca.pem", false),
            ("postgres://db/shop?require_auth=password", false),
        ] {
            assert_eq!(Address::parse(&format!("{url}&password=p")).unwrap().guards_password(), is_guarded, "{url}");
        }
    }

    #[test]
    fn a_location_has_no_credentials_and_no_references() {
        let url = "postgres://ann:secret@a:1,[::1]:2/my%20$%7Benv:X%7D?sslcert=a.pem&sslkey=b.pem&password=secret";
        let location = Address::parse(url).unwrap().location();
        assert_eq!(location, "postgres://?host=a&host=%3A%3A1&port=1&port=2&dbname=my%20%24%7Benv%3AX%7D");
        let server = Server::at_location(&format!("{location}&password=${{env:X}}"), None).unwrap();
        assert_eq!(server.address().unwrap().location(), location);
        assert_eq!(server.address().unwrap().config.get_password(), None);
    }
}
