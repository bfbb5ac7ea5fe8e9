//! Connections to a server: its address, encryption, time limits, and what its errors mean for the caller.

use super::jdbc::{JdbcParameters, ssl_mode};
use super::{PASSWORD, URL, USERNAME};
use crate::cdc::START_OVER;
use crate::database::login::{self, TokenLogin};
use crate::database::tls::{Mode, Tls, read_pem};
use highwater_connector::certificates::is_about_certificate;
use highwater_connector::probe::Probe;
use highwater_connector::{Options, Secret};
use highwater_core::error::{Error, Result};
use highwater_core::time::Clock;
use mysql::prelude::{FromRow, Queryable};
use mysql::{Conn, DriverError, Opts, OptsBuilder, Params, SslOpts};
use std::path::PathBuf;
use std::time::Duration;

/// Maximum time for a connection, and that a server may be unavailable when a pipeline starts.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for a response from the server.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// The largest event that a server sends.
const PACKET_BYTES_MAX: usize = 1 << 30;

/// Values must not depend on the server's defaults, slow sinks may hold a reader up, and writers queue behind a lock that is waited for.
const SETTINGS: &str = "\
SET NAMES utf8mb4, time_zone = '+00:00', sql_mode = '', net_write_timeout = 86400, lock_wait_timeout = 10, autocommit = 1";

/// The parameters with which the server's certificate is verified.
const VERIFYING: &str = "ssl-mode=VERIFY_IDENTITY and ssl-ca";

/// Connection settings of a database. References to secrets are resolved for each connection.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Server {
    url: Secret,
    username: Option<String>,
    password: Option<Secret>,
    login: Option<TokenLogin>,
}

struct Address {
    options: Opts,
    /// `ssl-mode` and `ssl-ca`.
    tls: Tls,
}

impl Server {
    pub(super) fn read(options: &Options) -> Result<Self> {
        let url = Secret::new(options.unresolved(&URL).unwrap_or_default());
        if !url.is_reference() {
            let address = Address::parse(&url.reveal()?).map_err(|error| options.value_error(&URL, error))?;
            if address.options.get_pass().is_some() {
                let error = options.wrong(&URL, "a password in a URL is visible to everyone");
                return Err(error.help("write 'password' = '${env:MYSQL_PWD}'"));
            }
        }
        let password = options.unresolved(&PASSWORD).map(Secret::new);
        let login = TokenLogin::read(options, || url.reveal().unwrap_or_default())?;
        let server = Server { url, username: options.text(&USERNAME).map(str::to_owned), password, login };
        if server.login.is_some() && !server.url.is_reference() && server.address()?.mode() < Mode::VerifyCa {
            return Err(options.value_error(&URL, login::unverified(VERIFYING)));
        }
        Ok(server)
    }

    /// Notes the address and the user in `probe`.
    pub(super) fn describe_in(&self, probe: &mut Probe) {
        let Ok(Address { options, .. }) = self.address() else { return };
        probe.address = self.display().ok();
        probe.identity = login::describe(self.username.as_deref().or(options.get_user()), self.login.as_ref());
    }

    fn address(&self) -> Result<Address> {
        Address::parse(&self.url.reveal()?).map_err(|error| error.within("option 'url'"))
    }

    /// Host and database, for messages.
    pub(super) fn display(&self) -> Result<String> {
        let options = self.address()?.options;
        let database = options.get_db_name().unwrap_or_default();
        Ok(format!("{}:{}/{database}", options.get_ip_or_hostname(), options.get_tcp_port()))
    }

    /// Host and port. All databases of a server have one log.
    pub(super) fn endpoint(&self) -> Result<String> {
        let options = self.address()?.options;
        Ok(format!("{}:{}", options.get_ip_or_hostname(), options.get_tcp_port()))
    }

    /// The database that `url` names.
    pub(super) fn database(&self) -> Option<String> {
        self.address().ok()?.options.get_db_name().map(str::to_owned)
    }

    pub(super) fn connect(&self) -> Result<Conn> {
        self.connect_with_timeout(RESPONSE_TIMEOUT)
    }

    /// Connects. The server may stay silent for `timeout`.
    pub(super) fn connect_with_timeout(&self, timeout: Duration) -> Result<Conn> {
        let address = self.address()?;
        let mode = address.mode();
        let Address { options, tls } = address;
        let tls = ssl_options(mode, tls.authorities)?;
        let user = self.username.as_deref().or(options.get_user());
        let password = match &self.login {
            Some(_) if mode < Mode::VerifyCa => return Err(login::unverified(VERIFYING)),
            Some(login) => Some(login.token(&options.get_ip_or_hostname(), options.get_tcp_port(), user)?),
            None => self.password.as_ref().map(Secret::reveal).transpose()?,
        };
        let builder = OptsBuilder::from_opts(options.clone())
            .user(user)
            // servers ask for tokens in clear text, also for one that another program has put into the password's file
            .enable_cleartext_plugin(mode >= Mode::VerifyCa)
            .pass(password.as_deref().or(options.get_pass()))
            .prefer_socket(false)
            .tcp_connect_timeout(Some(CONNECT_TIMEOUT))
            .read_timeout(Some(timeout))
            .write_timeout(Some(timeout))
            .max_allowed_packet(Some(PACKET_BYTES_MAX))
            .init(vec![SETTINGS]);
        match Conn::new(builder.clone().ssl_opts(tls)) {
            Err(mysql::Error::DriverError(DriverError::TlsNotSupported)) if mode == Mode::Prefer => Conn::new(builder),
            connected => connected,
        }
        .map_err(|error| match (&self.login, &error) {
            (Some(login), mysql::Error::MySqlError(refusal)) if refusal.code == 1045 => {
                error_of(error).help(login.help())
            }
            _ => error_of(error),
        })
    }

    /// Connects, and waits for a server that is about to start.
    pub(super) fn connect_at_start(&self, clock: &dyn Clock) -> Result<Conn> {
        crate::database::at_start(clock, || self.connect())
    }
}

impl Address {
    fn mode(&self) -> Mode {
        self.tls.mode_or(Mode::Prefer)
    }

    fn parse(url: &str) -> Result<Self> {
        let url = url.strip_prefix("jdbc:").unwrap_or(url);
        let (base, query) = url.split_once('?').unwrap_or((url, ""));
        let mariadb = base.strip_prefix("mariadb:").map(|rest| format!("mysql:{rest}"));
        let options =
            Opts::from_url(mariadb.as_deref().unwrap_or(base)).ok().filter(|options| options.get_db_name().is_some());
        let options = options.ok_or_else(|| {
            Error::invalid("it is not the URL of a MySQL database").help("write 'mysql://host:3306/database'")
        })?;
        let mut tls = Tls::default();
        let mut jdbc = JdbcParameters::default();
        for (name, value) in form_urlencoded::parse(query.as_bytes()) {
            match &*name {
                "ssl-mode" | "sslMode" => tls.mode = Some(ssl_mode(&value)?),
                "ssl-ca" | "serverSslCert" => tls.authorities = Some(value.into_owned()),
                _ if jdbc.read(&name, &value)? => {}
                _ => {
                    return Err(Error::invalid(format!("there is no parameter '{name}'")).help(
                        "the supported parameters are ssl-mode, ssl-ca, and the JDBC parameters listed in docs/reference/connectors/mysql.md",
                    ));
                }
            }
        }
        tls.mode = tls.mode.or(jdbc.mode(mariadb.is_some()));
        tls.expect_files_used("the URL")?;
        jdbc.expect_met(tls.mode_or(Mode::Prefer))?;
        let user = jdbc.user.or(options.get_user().map(str::to_owned));
        let password = jdbc.password.or(options.get_pass().map(str::to_owned));
        Ok(Address { options: OptsBuilder::from_opts(options).user(user).pass(password).into(), tls })
    }
}

/// The driver's settings; none without TLS.
fn ssl_options(mode: Mode, authorities: Option<String>) -> Result<Option<SslOpts>> {
    if mode == Mode::Disable {
        return Ok(None);
    }
    // the driver reads the file itself, but neither asks the server's policy nor names the file in its errors
    authorities.as_deref().map(read_pem).transpose()?;
    let options = SslOpts::default().with_root_cert_path(authorities.map(PathBuf::from));
    let options = options.with_danger_accept_invalid_certs(mode < Mode::VerifyCa);
    Ok(Some(options.with_danger_skip_domain_validation(mode == Mode::VerifyCa)))
}

/// The rows of a statement. The library's own methods panic if a value has another type.
pub(super) fn query<T: FromRow>(conn: &mut Conn, statement: &str, parameters: impl Into<Params>) -> Result<Vec<T>> {
    let rows = match parameters.into() {
        Params::Empty => conn.query_opt(statement),
        parameters => conn.exec_opt(statement, parameters),
    };
    rows.map_err(error_of)?.into_iter().map(|row| row.map_err(|error| Error::invalid(error.to_string()))).collect()
}

/// The error for a request that the server calls wrong, marked if the cause may pass.
pub(super) fn invalid_request(refusal: &mysql::MySqlError) -> Error {
    const LOGIN: [u16; 3] = [1045, 1130, 3159];
    const PRIVILEGE: [u16; 6] = [1044, 1095, 1142, 1143, 1227, 1370];
    const MISSING_DATABASE_OR_TABLE: [u16; 2] = [1049, 1146];
    /// Too many connections of this user, queries in an hour, or prepared statements.
    const QUOTA: [u16; 3] = [1203, 1226, 1461];
    let error = Error::invalid(refusal.message.as_str());
    let may_pass = [&LOGIN[..], &PRIVILEGE, &MISSING_DATABASE_OR_TABLE, &QUOTA].concat().contains(&refusal.code);
    if may_pass { error.external() } else { error }
}

/// Converts an error of the client library.
pub(super) fn error_of(error: mysql::Error) -> Error {
    let refusal = match error {
        mysql::Error::MySqlError(refusal) => refusal,
        mysql::Error::DriverError(DriverError::TlsNotSupported) => {
            return Error::invalid("the server does not support TLS").external().help("look at ssl-mode in 'url'");
        }
        mysql::Error::DriverError(DriverError::CleartextPluginDisabled) => return asks_for_clear_text(),
        mysql::Error::DriverError(DriverError::UnknownAuthPlugin(name)) if name == "mysql_clear_password" => {
            return asks_for_clear_text();
        }
        mysql::Error::TlsError(error) if is_about_certificate(&error) => {
            return Error::invalid(error.to_string()).external().help("look at ssl-mode and ssl-ca in 'url'");
        }
        mysql::Error::DriverError(error) => return Error::unavailable(error.to_string()),
        other => return Error::unavailable(other.to_string()),
    };
    let invalid = invalid_request(&refusal);
    match refusal.code {
        1045 => invalid.help("look at 'username' and 'password'; to read changes the user needs REPLICATION SLAVE"),
        1044 | 1142 | 1143 | 1227 => invalid.help(
            "the user needs SELECT and LOCK TABLES on the database, REPLICATION SLAVE and REPLICATION CLIENT on *.*",
        ),
        1205 => Error::unavailable(refusal.message)
            .help("a snapshot waits for open transactions that have written the table"),
        1412 => Error::unavailable(refusal.message)
            .help("the table was altered during its snapshot, which has to begin again"),
        1236 => Error::gap(refusal.message)
            .help(format!("if the log was purged, {START_OVER}, or skip the lost changes with --accept-gap")),
        // the host, a connection without TLS, or a setting is refused
        1130 | 1193 | 3159 => invalid,
        _ if refusal.state.starts_with("42") => invalid,
        _ => Error::unavailable(refusal.message),
    }
}

fn asks_for_clear_text() -> Error {
    login::unverified(VERIFYING).about("the server asks for the password in clear text")
}
