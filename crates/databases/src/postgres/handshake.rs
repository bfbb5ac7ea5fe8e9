//! Lets the driver's connections refuse a server that asks for the password in clear text.
//!
//! The driver has no setting for that, and shows its stream only to a TLS connector. So it is told to begin with TLS at once, and the
//! connector here negotiates in its place. It then sees the server's first message, with or without encryption.

use super::security::Security;
use bytes::BytesMut;
use futures_util::future::BoxFuture;
use highwater_core::error::{Error, Result};
use postgres_protocol::message::frontend;
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::{fmt, io};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio_postgres::config::{Host, SslMode, SslNegotiation};
use tokio_postgres::tls::{ChannelBinding, MakeTlsConnect, TlsConnect, TlsStream};
use tokio_postgres::{CancelToken, Config};

/// The size of the message AuthenticationCleartextPassword.
const REQUEST_BYTES: usize = 9;

type Cause = Box<dyn std::error::Error + Send + Sync>;

pub(super) trait Socket: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Socket for S {}

/// The connector for all hosts of an address.
#[derive(Clone)]
pub(super) struct Handshake {
    connector: native_tls::TlsConnector,
    /// The mode to negotiate, if the password is guarded. Otherwise the driver has agreed on TLS already.
    guarded: Option<SslMode>,
}

impl Handshake {
    /// The connector with this `security`, which `guards_password` against a request for clear text. Adapts the driver's `config` to it.
    pub(super) fn new(security: &Security, guards_password: bool, config: &mut Config) -> Result<Self> {
        let guarded = guards_password.then(|| config.get_ssl_mode());
        if guarded.is_some() {
            // The driver calls a connector only for a host with a name.
            if config.get_hosts().is_empty() || config.get_hosts().iter().any(|host| matches!(host, Host::Unix(_))) {
                return Err(Error::invalid("with a password, either all hosts have names or all are Unix sockets")
                    .help("name the hosts in 'url' in one way"));
            }
            config.ssl_mode(SslMode::Require).ssl_negotiation(SslNegotiation::Direct);
        }
        Ok(Handshake { connector: security.connector()?, guarded })
    }
}

impl<S: Socket + 'static> MakeTlsConnect<S> for Handshake {
    type Stream = Stream<S>;
    type TlsConnect = HostHandshake;
    type Error = Infallible;

    fn make_tls_connect(&mut self, host: &str) -> Result<HostHandshake, Infallible> {
        let tls = postgres_native_tls::TlsConnector::new(self.connector.clone(), host);
        Ok(HostHandshake { tls: Some(tls), guarded: self.guarded })
    }
}

/// The connector for one host.
pub(super) struct HostHandshake {
    tls: Option<postgres_native_tls::TlsConnector>,
    guarded: Option<SslMode>,
}

impl<S: Socket + 'static> TlsConnect<S> for HostHandshake {
    type Stream = Stream<S>;
    type Error = Cause;
    type Future = BoxFuture<'static, Result<Stream<S>, Cause>>;

    fn connect(self, mut socket: S) -> Self::Future {
        Box::pin(async move {
            let is_encrypted = match self.guarded {
                None => true,
                Some(SslMode::Disable) => false,
                Some(mode) => request_tls(&mut socket, mode).await?,
            };
            let channel = match self.tls.filter(|_| is_encrypted) {
                Some(tls) => Channel::Encrypted(tls.connect(socket).await?),
                None => Channel::Plain(socket),
            };
            Ok(Stream { channel, first_bytes: self.guarded.map(|_| Vec::new()) })
        })
    }
}

/// True if the server agrees to TLS.
async fn request_tls(socket: &mut impl Socket, mode: SslMode) -> Result<bool, Cause> {
    let mut request = BytesMut::new();
    frontend::ssl_request(&mut request);
    socket.write_all(&request).await?;
    let agrees = socket.read_u8().await? == b'S';
    if !agrees && mode != SslMode::Prefer {
        return Err("server does not support TLS".into());
    }
    Ok(agrees)
}

/// The stream of a connection.
pub(super) struct Stream<S> {
    channel: Channel<S>,
    /// The beginning of the server's first message, until it is known not to ask for the password.
    first_bytes: Option<Vec<u8>>,
}

enum Channel<S> {
    Plain(S),
    Encrypted(postgres_native_tls::TlsStream<S>),
}

impl<S: Socket + 'static> Stream<S> {
    fn channel(&mut self) -> Pin<&mut (dyn Socket + 'static)> {
        let channel: &mut (dyn Socket + 'static) = match &mut self.channel {
            Channel::Plain(socket) => socket,
            Channel::Encrypted(stream) => stream,
        };
        Pin::new(channel)
    }
}

impl<S: Socket + 'static> AsyncRead for Stream<S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context, buffer: &mut ReadBuf) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        ready!(self.channel().poll_read(context, buffer))?;
        if let Some(first) = &mut self.first_bytes {
            first.extend(buffer.filled()[start..].iter().take(REQUEST_BYTES - first.len()));
            if let [b'R', _, _, _, _, 0, 0, 0, 3] = first[..] {
                return Poll::Ready(Err(io::Error::other(ClearTextRequest)));
            }
            self.first_bytes.take_if(|first| first.len() == REQUEST_BYTES);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: Socket + 'static> AsyncWrite for Stream<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.channel().poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context) -> Poll<io::Result<()>> {
        self.channel().poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context) -> Poll<io::Result<()>> {
        self.channel().poll_shutdown(context)
    }
}

impl<S: Socket + 'static> TlsStream for Stream<S> {
    fn channel_binding(&self) -> ChannelBinding {
        match &self.channel {
            Channel::Plain(_) => ChannelBinding::none(),
            Channel::Encrypted(stream) => stream.channel_binding(),
        }
    }
}

#[derive(Debug)]
struct ClearTextRequest;

impl fmt::Display for ClearTextRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the server asks for the password in clear text")
    }
}

impl std::error::Error for ClearTextRequest {}

/// True if a [`Stream`] has ended the login with `error`.
pub(super) fn is_clear_text_request(error: &tokio_postgres::Error) -> bool {
    let cause = std::error::Error::source(error).and_then(|cause| cause.downcast_ref::<io::Error>());
    cause.and_then(io::Error::get_ref).is_some_and(|inner| inner.is::<ClearTextRequest>())
}

/// The process id that the server has announced at the login. The driver shows it only in a request to cancel, so one is written to memory.
pub(super) async fn announced_pid(token: CancelToken) -> Option<i32> {
    let (near, mut far) = tokio::io::duplex(64);
    far.write_all(b"S").await.ok()?;
    token.cancel_query_raw(near, HostHandshake { tls: None, guarded: None }).await.ok()?;
    let mut request = Vec::new();
    far.read_to_end(&mut request).await.ok()?;
    // It ends with the process id and a secret key.
    request.last_chunk::<8>()?.first_chunk().copied().map(i32::from_be_bytes)
}
