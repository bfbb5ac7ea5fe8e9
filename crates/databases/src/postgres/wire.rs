//! A blocking connection that speaks PostgreSQL's protocol itself, for replication, which tokio-postgres does not have, and for
//! snapshots, whose values must have the same text as those of changes.

use super::pool::Transactions;
use super::security::asks_for_clear_text;
use super::server::{Address, CONNECT_TIMEOUT, KEEPALIVE, TEXT_SETTINGS, TLS_HELP, server_error};
use bytes::{Buf, BytesMut};
use highwater_connector::certificates::is_about_certificate;
use highwater_core::error::{Error, Result};
use native_tls::HandshakeError;
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{ChannelBinding, SCRAM_SHA_256, SCRAM_SHA_256_PLUS, ScramSha256};
use postgres_protocol::message::frontend;
use socket2::{Socket, TcpKeepalive};
use std::io::{self, BufReader, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::unix::net::UnixStream;
use std::time::Duration;
use tokio_postgres::Config;
use tokio_postgres::config::{self, Host, SslMode, TargetSessionAttrs};
use tokio_postgres::error::SqlState;

/// Timeout for the response to a command; longer than [`LOCK_SETTING`].
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

const READ_BYTES: usize = 128 << 10;

/// Pause after a read that found little. The server sends each change by itself, and waking up for each costs more than decoding it.
const COALESCE_DELAY: Duration = Duration::from_millis(1);

/// A snapshot may take long.
const LOCK_SETTING: &str = "SET lock_timeout TO '50s'";

/// The statements that lift the other time limits, as far as the server has them.
const LIMITS: &str = "\
SELECT string_agg('SET ' || name || ' TO 0', '; ') FROM pg_settings WHERE setting <> '0' AND name IN \
('statement_timeout', 'transaction_timeout', 'idle_in_transaction_session_timeout', 'idle_session_timeout')";

/// The hash of the server's certificate, to which SCRAM binds the password; none without TLS.
type EndPoint = Option<Vec<u8>>;

trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

/// A socket that is read in large chunks, also below TLS.
#[derive(Debug)]
struct BufferedSocket {
    socket: BufReader<Socket>,
    found_little: bool,
}

impl Read for BufferedSocket {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let refills = self.socket.buffer().is_empty();
        if refills && std::mem::take(&mut self.found_little) {
            std::thread::sleep(COALESCE_DELAY);
        }
        let read = self.socket.read(into)?;
        self.found_little |= refills && read + self.socket.buffer().len() < READ_BYTES / 4;
        Ok(read)
    }
}

impl Write for BufferedSocket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.socket.get_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Values as the server writes them; none is NULL.
pub(super) type Row = Vec<Option<Vec<u8>>>;

/// A connection.
pub(super) struct Wire {
    stream: Box<dyn Stream>,
    /// The socket below `stream`, and its timeout for reads.
    socket: Socket,
    timeout: Duration,
    received: BytesMut,
    scratch: Vec<u8>,
    is_standby: bool,
    /// The process id that the server has announced.
    pid: u32,
    /// Set if it goes through a [pool](super::pool).
    transactions: Option<Transactions>,
}

/// What a connection is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Transactions that depend on nothing in their session.
    Transactions,
    Snapshots,
    /// The server's process takes commands of replication, too.
    Replication,
}

impl Wire {
    /// Connects to the first host of `address` that fits.
    pub(super) fn connect(address: &Address, purpose: Purpose) -> Result<Wire> {
        let mut connected = Err(Error::invalid("'url' names no host"));
        for number in 0..address.config.get_hosts().len() {
            connected = connected.or_else(|_| Wire::connect_host(address, number, purpose));
        }
        connected
    }

    fn connect_host(address: &Address, number: usize, purpose: Purpose) -> Result<Wire> {
        let config = &*address.for_connection()?;
        let socket = dial(config, number).map_err(broken)?;
        let (stream, end_point) = encrypt(socket.try_clone().map_err(broken)?, address, &config.get_hosts()[number])?;
        let mut wire = Wire {
            stream,
            socket,
            timeout: CONNECT_TIMEOUT,
            received: BytesMut::new(),
            scratch: vec![0; READ_BYTES],
            is_standby: false,
            pid: 0,
            transactions: None,
        };
        let parameters = [
            ("user", config.get_user()),
            ("database", config.get_dbname()),
            ("options", config.get_options()),
            ("application_name", config.get_application_name()),
            ("client_encoding", Some("UTF8")),
            ("replication", (purpose == Purpose::Replication).then_some("database")),
        ];
        let parameters = parameters.into_iter().filter_map(|(name, value)| Some((name, value?)));
        wire.send(|out| frontend::startup_message(parameters, out))?;
        wire.authenticate(config, end_point, address.guards_password()).map_err(|error| address.advise(error))?;
        wire.results::<0>()?;
        let [read_only, in_recovery, pid, limits] = wire.query(&format!(
            "SELECT current_setting('transaction_read_only'), pg_is_in_recovery(), pg_backend_pid(), ({LIMITS})"
        ))?;
        let is_pooled = purpose == Purpose::Transactions && pid != wire.pid.to_string();
        wire.transactions = is_pooled.then(Transactions::default);
        for settings in [TEXT_SETTINGS, LOCK_SETTING, &limits].into_iter().filter(|settings| !settings.is_empty()) {
            wire.set(settings)?;
        }
        wire.is_standby = in_recovery == "t";
        match (config.get_target_session_attrs(), read_only.as_str()) {
            (TargetSessionAttrs::ReadWrite, "on") | (TargetSessionAttrs::ReadOnly, "off") => {
                Err(Error::unavailable("no host satisfies target_session_attrs"))
            }
            _ => Ok(wire),
        }
    }

    /// As [`Client::set`](super::server::Client::set).
    pub(super) fn set(&mut self, statements: &str) -> Result<()> {
        let Some(transactions) = &mut self.transactions else {
            // before PostgreSQL 14.2 a connection for replication takes one statement at a time
            return statements.split("; ").try_for_each(|statement| self.run(statement));
        };
        transactions.set(statements);
        Ok(())
    }

    /// True if it goes through a [pool](super::pool).
    pub(super) fn is_pooled(&self) -> bool {
        self.transactions.is_some()
    }

    /// True if the server was a standby when the connection began.
    pub(super) fn is_standby(&self) -> bool {
        self.is_standby
    }

    fn authenticate(&mut self, config: &Config, end_point: EndPoint, guards_password: bool) -> Result<()> {
        let (user, password) = (config.get_user().unwrap_or_default(), config.get_password().unwrap_or_default());
        let (method, data) = self.challenge()?;
        let offered =
            method == 10 && data[..].split(|byte| *byte == 0).any(|name| name == SCRAM_SHA_256_PLUS.as_bytes());
        let end_point = end_point.filter(|_| config.get_channel_binding() != config::ChannelBinding::Disable);
        if config.get_channel_binding() == config::ChannelBinding::Require && !(offered && end_point.is_some()) {
            return Err(Error::invalid("the server offers no channel binding, which 'url' requires"));
        }
        match (method, end_point) {
            (0, _) => return Ok(()),
            (3, _) if guards_password => return Err(asks_for_clear_text()),
            (3, _) => self.send(|out| frontend::password_message(password, out))?,
            (5, _) => {
                let hash = md5_hash(user.as_bytes(), password, Fields(&data).array()?);
                self.send(|out| frontend::password_message(hash.as_bytes(), out))?;
            }
            (10, Some(hash)) if offered => {
                self.scram(SCRAM_SHA_256_PLUS, password, ChannelBinding::tls_server_end_point(hash))?
            }
            (10, Some(_)) => self.scram(SCRAM_SHA_256, password, ChannelBinding::unrequested())?,
            (10, None) => self.scram(SCRAM_SHA_256, password, ChannelBinding::unsupported())?,
            _ => return Err(Error::invalid("the server asks for neither a password nor a certificate")),
        }
        self.challenge().map(drop)
    }

    fn scram(&mut self, mechanism: &str, password: &[u8], binding: ChannelBinding) -> Result<()> {
        let failed = |error: io::Error| Error::invalid(format!("authentication error: {error}")).external();
        let mut scram = ScramSha256::new(password, binding);
        self.send(|out| frontend::sasl_initial_response(mechanism, scram.message(), out))?;
        scram.update(&self.challenge()?.1).map_err(failed)?;
        self.send(|out| frontend::sasl_response(scram.message(), out))?;
        scram.finish(&self.challenge()?.1).map_err(failed)
    }

    /// The next message of authentication: its number and its data.
    fn challenge(&mut self) -> Result<(u32, BytesMut)> {
        match self.response()? {
            (b'R', mut body) => Ok((Fields(&body).u32()?, body.split_off(4))),
            _ => Err(malformed()),
        }
    }

    fn send(&mut self, write: impl FnOnce(&mut BytesMut) -> io::Result<()>) -> Result<()> {
        let mut message = BytesMut::new();
        write(&mut message).and_then(|()| self.stream.write_all(&message)).map_err(broken)
    }

    /// Sends statements, and does not wait for their results.
    pub(super) fn start(&mut self, statements: &str) -> Result<()> {
        let enclosed = self.transactions.as_mut().map(|transactions| transactions.enclose(statements));
        self.send(|out| frontend::query(enclosed.as_deref().unwrap_or(statements), out))
    }

    /// Sends a message of the replication protocol.
    pub(super) fn send_data(&mut self, data: &[u8]) -> Result<()> {
        self.send(|out| frontend::CopyData::new(data).map(|message| message.write(out)))
    }

    /// Runs statements to their end, or until replication has begun.
    pub(super) fn run(&mut self, statements: &str) -> Result<()> {
        self.query::<0>(statements).map(drop)
    }

    /// The first values of the last row of `statements`. NULL is empty.
    pub(super) fn query<const N: usize>(&mut self, statements: &str) -> Result<[String; N]> {
        self.start(statements)?;
        self.results()
    }

    /// The last row of `statements`, if they have one.
    pub(super) fn last_row(&mut self, statements: &str) -> Result<Option<Row>> {
        self.start(statements)?;
        self.await_last_row()
    }

    fn results<const N: usize>(&mut self) -> Result<[String; N]> {
        let mut values = self.await_last_row()?.into_iter().flatten();
        Ok(std::array::from_fn(|_| String::from_utf8_lossy(&values.next().flatten().unwrap_or_default()).into_owned()))
    }

    fn await_last_row(&mut self) -> Result<Option<Row>> {
        let mut last = None;
        while let Some(row) = self.await_row()? {
            last = Some(row);
        }
        Ok(last)
    }

    /// The next row of the statements that were started; none at their end.
    pub(super) fn await_row(&mut self) -> Result<Option<Row>> {
        loop {
            match self.response()? {
                (b'Z' | b'W', _) => return Ok(None),
                (b'K', body) => self.pid = Fields(&body).u32()?,
                (b'D', body) => {
                    return Ok(Some(Fields(&body).row()?.into_iter().map(|value| value.map(Vec::from)).collect()));
                }
                _ => {}
            }
        }
    }

    fn response(&mut self) -> Result<(u8, BytesMut)> {
        self.next(RESPONSE_TIMEOUT)?.ok_or_else(|| timeout_error(RESPONSE_TIMEOUT))
    }

    /// Type and body of the next message; none if the server sends nothing for `timeout`. A connection that has failed
    /// is of no more use.
    pub(super) fn next(&mut self, timeout: Duration) -> Result<Option<(u8, BytesMut)>> {
        loop {
            if let [tag, a, b, c, d, ..] = self.received[..] {
                let length = (u32::from_be_bytes([a, b, c, d]) as usize).checked_sub(4).ok_or_else(malformed)?;
                if self.received.len() >= 5 + length {
                    self.received.advance(5);
                    let body = self.received.split_to(length);
                    match tag {
                        b'E' => return Err(refusal(&body)),
                        b'N' => log_notice(&body),
                        _ => return Ok(Some((tag, body))),
                    }
                    continue;
                }
            }
            if std::mem::replace(&mut self.timeout, timeout) != timeout {
                self.socket.set_read_timeout(Some(timeout)).map_err(broken)?;
            }
            match self.stream.read(&mut self.scratch) {
                Ok(0) => return Err(Error::unavailable("the server has closed the connection")),
                Ok(read) => self.received.extend_from_slice(&self.scratch[..read]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(broken(error)),
            }
        }
    }
}

impl Drop for Wire {
    fn drop(&mut self) {
        // Terminate only keeps a complaint out of the server's log
        let _ = self.stream.write_all(b"X\0\0\0\x04");
    }
}

/// Opens a socket to host `number`.
fn dial(config: &Config, number: usize) -> io::Result<Socket> {
    let port = config.get_ports().get(number).or(config.get_ports().first()).copied().unwrap_or(5432);
    let socket = match &config.get_hosts()[number] {
        Host::Unix(folder) => Socket::from(UnixStream::connect(folder.join(format!(".s.PGSQL.{port}")))?),
        Host::Tcp(name) => {
            let name = config.get_hostaddrs().get(number).map_or(name.clone(), ToString::to_string);
            let mut stream = Err(io::Error::other("the host has no address"));
            for address in (name, port).to_socket_addrs()? {
                stream = stream.or_else(|_| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT));
            }
            let socket = Socket::from(stream?);
            socket.set_tcp_nodelay(true)?;
            socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE))?;
            socket
        }
    };
    socket.set_read_timeout(Some(CONNECT_TIMEOUT))?;
    socket.set_write_timeout(Some(CONNECT_TIMEOUT))?;
    Ok(socket)
}

/// Negotiates TLS according to `sslmode`.
fn encrypt(mut socket: Socket, address: &Address, host: &Host) -> Result<(Box<dyn Stream>, EndPoint)> {
    let buffered =
        |socket| BufferedSocket { socket: BufReader::with_capacity(READ_BYTES, socket), found_little: false };
    let mode = address.config.get_ssl_mode();
    let (Host::Tcp(name), false) = (host, mode == SslMode::Disable) else {
        return Ok((Box::new(buffered(socket)), None));
    };
    let (mut request, mut response) = (BytesMut::new(), [0]);
    frontend::ssl_request(&mut request);
    socket.write_all(&request).and_then(|()| socket.read_exact(&mut response)).map_err(broken)?;
    match (&response, mode) {
        (b"S", _) => {
            let stream = address.security.connector()?.connect(name, buffered(socket));
            let stream = stream.map_err(|error| match error {
                HandshakeError::Failure(error) if is_about_certificate(&error) => {
                    Error::invalid(format!("TLS: {error}")).external().help(TLS_HELP)
                }
                error => Error::unavailable(format!("TLS: {error}")),
            })?;
            let end_point = stream.tls_server_end_point().ok().flatten();
            Ok((Box::new(stream), end_point))
        }
        (_, SslMode::Prefer) => Ok((Box::new(buffered(socket)), None)),
        _ => Err(Error::invalid("the server does not support TLS").external().help("look at sslmode in 'url'")),
    }
}

/// Logs a NoticeResponse.
fn log_notice(body: &[u8]) {
    let text = String::from_utf8_lossy(body);
    let field = |tag: char| text.split('\0').find_map(|field| field.strip_prefix(tag));
    let message = field('M').unwrap_or_default();
    if field('V') == Some("WARNING") {
        tracing::warn!(detail = field('D'), hint = field('H'), "PostgreSQL warns: {message}");
    } else {
        tracing::debug!(detail = field('D'), "PostgreSQL notes: {message}");
    }
}

/// Converts an ErrorResponse.
fn refusal(body: &[u8]) -> Error {
    let text = String::from_utf8_lossy(body);
    let field = |tag: char| text.split('\0').find_map(|field| field.strip_prefix(tag));
    let code = SqlState::from_code(field('C').unwrap_or_default());
    let error = server_error(&code, field('M').unwrap_or_default(), field('D'), field('H'));
    match code {
        SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE => Error::invalid(error.message()),
        SqlState::LOCK_NOT_AVAILABLE => {
            error.help("a snapshot waits for all open transactions that have written: pg_stat_activity lists them")
        }
        _ => error,
    }
}

fn broken(error: io::Error) -> Error {
    Error::unavailable(format!("the connection has failed: {error}"))
}

/// The error for a server that has sent nothing for `time`.
pub(super) fn timeout_error(time: Duration) -> Error {
    Error::unavailable(format!("no answer within {} s", time.as_secs()))
}

pub(super) fn malformed() -> Error {
    Error::data("the server has sent a message that PostgreSQL's protocol does not have")
}

/// The unread fields of a message.
pub(super) struct Fields<'a>(pub &'a [u8]);

impl<'a> Fields<'a> {
    pub(super) fn bytes(&mut self, length: usize) -> Result<&'a [u8]> {
        self.0.split_off(..length).ok_or_else(malformed)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        Ok(self.bytes(N)?.try_into().expect("it has that length"))
    }

    pub(super) fn u8(&mut self) -> Result<u8> {
        self.array().map(u8::from_be_bytes)
    }

    pub(super) fn u16(&mut self) -> Result<u16> {
        self.array().map(u16::from_be_bytes)
    }

    pub(super) fn u32(&mut self) -> Result<u32> {
        self.array().map(u32::from_be_bytes)
    }

    pub(super) fn u64(&mut self) -> Result<u64> {
        self.array().map(u64::from_be_bytes)
    }

    /// A text that ends with a zero.
    pub(super) fn name(&mut self) -> Result<&'a [u8]> {
        let length = memchr::memchr(0, self.0).ok_or_else(malformed)?;
        Ok(&self.bytes(length + 1)?[..length])
    }

    /// A value after its length; none for NULL.
    pub(super) fn value(&mut self) -> Result<Option<&'a [u8]>> {
        match self.u32()? {
            u32::MAX => Ok(None),
            length => self.bytes(length as usize).map(Some),
        }
    }

    /// The values of a DataRow.
    pub(super) fn row(&mut self) -> Result<Vec<Option<&'a [u8]>>> {
        (0..self.u16()?).map(|_| self.value()).collect()
    }
}
