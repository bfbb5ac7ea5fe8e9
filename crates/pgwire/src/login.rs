//! The start of a connection: TLS, the startup message, the password, and only then the database.

use crate::cancel::CancelKey;
use crate::database::Database;
use crate::error::{Result, SqlError, code};
use crate::settings::{REPORTED, Settings};
use crate::wire::{Connection, Fields, PROTOCOL_3_0, Reply, violation};
use crate::{CONNECTIONS_MAX, Shared};
use highwater_core::loopback::Peer;
use highwater_core::tls::Stream;
use rustls::ServerConfig;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio_rustls::TlsAcceptor;

/// Limit for a message of a client that has not logged in.
const MESSAGE_BYTES_MAX: usize = 10_000;

/// Request codes that are sent in place of a protocol version.
const CANCEL_REQUEST: u32 = 80_877_102;
const SSL_REQUEST: u32 = 80_877_103;
const GSSENC_REQUEST: u32 = 80_877_104;

/// The first byte from a client that begins TLS without asking (`sslnegotiation=direct`).
const TLS_HANDSHAKE: u8 = 0x16;

/// A client that has logged in.
pub struct Login {
    pub user: String,
    /// None if the client needs none.
    pub password: Option<String>,
    pub database: Database,
    pub key: Arc<CancelKey>,
    _permit: OwnedSemaphorePermit,
}

/// Logs a client in. None if it is refused, or only came to cancel a query.
pub async fn accept(socket: TcpStream, shared: &Shared) -> Option<(Connection, Login, Settings)> {
    let is_owner = shared.access.admits_owner && Peer::of_async(&socket).await == Peer::Owner;
    let negotiated = negotiate(socket, shared).await;
    let (mut connection, startup, encrypted) = negotiated
        .inspect_err(|error| tracing::debug!("the handshake with an SQL client has failed: {}", error.message))
        .ok()?;
    if let Some(mut key) = startup.strip_prefix(&CANCEL_REQUEST.to_be_bytes()).map(Fields) {
        // libpq sends this request without TLS
        shared.keys.cancel(key.integer(4).ok()?, key.integer(4).ok()?);
        return None;
    }
    match log_in(&mut connection, &startup, encrypted, is_owner, shared).await {
        Ok((login, settings)) => Some((connection, login, settings)),
        Err(error) => {
            connection.fail(&error).await;
            None
        }
    }
}

/// Answers requests for encryption. Returns the first other message, and whether it came over TLS.
async fn negotiate(socket: TcpStream, shared: &Shared) -> Result<(Connection, Vec<u8>, bool)> {
    let mut first = [0];
    socket.peek(&mut first).await?;
    let (mut connection, mut encrypted) = match &shared.access.tls {
        Some(config) if first == [TLS_HANDSHAKE] => (encrypt(Box::new(socket), &config()).await?, true),
        _ => (Connection::new(socket), false),
    };
    loop {
        let message = connection.read_untagged(MESSAGE_BYTES_MAX).await?;
        match (Fields(&message).integer(4)?, &shared.access.tls) {
            (SSL_REQUEST, Some(config)) if !encrypted => {
                connection.stream.write_u8(b'S').await?;
                (connection, encrypted) = (encrypt(connection.stream, &config()).await?, true);
            }
            (SSL_REQUEST | GSSENC_REQUEST, _) if !encrypted => connection.stream.write_u8(b'N').await?,
            _ => return Ok((connection, message, encrypted)),
        }
    }
}

async fn encrypt(stream: Box<dyn Stream>, config: &ServerConfig) -> Result<Connection> {
    let mut config = config.clone();
    config.alpn_protocols = vec![b"postgresql".to_vec()];
    Ok(Connection::new(TlsAcceptor::from(Arc::new(config)).accept(stream).await?))
}

async fn log_in(
    connection: &mut Connection,
    startup: &[u8],
    encrypted: bool,
    is_owner: bool,
    shared: &Shared,
) -> Result<(Login, Settings)> {
    let refused = |message| SqlError::new(code::INVALID_AUTHORIZATION_SPECIFICATION, message);
    if shared.access.tls.is_some() && !encrypted {
        return Err(refused("the server only takes connections with TLS").hint("connect with sslmode=verify-full"));
    }
    let parameters = read_startup(connection, Fields(startup))?;
    let user = parameters.get("user").ok_or_else(|| refused("the startup message names no user"))?.clone();
    let needs_password = shared.access.accepts.is_some() && !is_owner;
    let password = if needs_password { Some(read_password(connection).await?) } else { None };
    shared.access.check(&user, password.as_deref())?;
    let _permit = Arc::clone(&shared.connections).try_acquire_owned().map_err(|_| {
        let message = format!("{CONNECTIONS_MAX} connections of SQL clients are open, which is the limit");
        SqlError::new(code::TOO_MANY_CONNECTIONS, message).hint("close one, or make connection pools smaller")
    })?;
    connection.send(Reply::AuthenticationOk);
    let name = parameters.get("database").filter(|name| !name.is_empty()).unwrap_or(&user);
    let database = Database::open(Arc::clone(&shared.pipelines), name, shared.memory.clone())?;
    let (settings, key) = (Settings::new(&parameters)?, shared.keys.issue()?);
    for (name, value) in REPORTED.into_iter().chain([("session_authorization", user.as_str())]) {
        connection.send(Reply::ParameterStatus(name, value));
    }
    connection.send(Reply::BackendKeyData(key.id, key.secret));
    Ok((Login { user, password, database, key, _permit }, settings))
}

/// The parameters of a startup message. A client that asks for a newer protocol is offered 3.0.
fn read_startup(connection: &mut Connection, mut fields: Fields) -> Result<BTreeMap<String, String>> {
    let version = fields.integer(4)?;
    if version >> 16 != PROTOCOL_3_0 >> 16 {
        let message =
            format!("unsupported frontend protocol {}.{}: the server supports 3.0", version >> 16, version & 0xffff);
        return Err(SqlError::new(code::FEATURE_NOT_SUPPORTED, message));
    }
    let mut parameters = BTreeMap::new();
    while let Some(name) = Some(fields.string()?).filter(|name| !name.is_empty()) {
        parameters.insert(name.to_owned(), fields.string()?.to_owned());
    }
    let options: Vec<_> = parameters.keys().map(String::as_str).filter(|name| name.starts_with("_pq_.")).collect();
    if version != PROTOCOL_3_0 || !options.is_empty() {
        connection.send(Reply::NegotiateProtocolVersion(&options));
    }
    Ok(parameters)
}

async fn read_password(connection: &mut Connection) -> Result<String> {
    connection.send(Reply::AuthenticationCleartextPassword);
    connection.flush().await?;
    match connection.read(MESSAGE_BYTES_MAX).await? {
        (b'p', body) => Ok(Fields(&body).string()?.to_owned()),
        _ => Err(violation("expected a password")),
    }
}
