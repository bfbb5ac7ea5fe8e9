//! The server behind a table of webhooks. It checks requests, cuts their bodies into records, and delays the responses
//! until the rows are durable.

use super::content_encoding::ContentEncoding;
use arrow::array::{Array, BinaryArray};
use axum::body::{Body, HttpBody};
use axum::http::header::{ACCEPT_ENCODING, ALLOW, AUTHORIZATION, CONTENT_ENCODING, CONTENT_TYPE, ORIGIN, RETRY_AFTER};
use axum::http::{Method, Request, Response, StatusCode};
use crossbeam_channel::{Receiver, Sender, TryRecvError, bounded};
use futures_util::StreamExt;
use highwater_core::access;
use highwater_core::batch::BATCH_ROWS;
use highwater_core::error::{Error, Result};
use highwater_core::tasks::local_runtime;
use highwater_core::text::without_mark;
use highwater_core::time::Clock;
use highwater_format::RECORD_BYTES_MAX;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde::de::IgnoredAny;
use serde_json::json;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tracing::{debug, info};

/// Maximum number of connections, and so of requests. As many more wait in the kernel's backlog.
const CONNECTIONS_MAX: u32 = 512;

/// Maximum size of all bodies that the pipeline has not taken yet.
const QUEUE_BYTES: usize = RECORD_BYTES_MAX;

/// Time for a client's handshake, for the head of its next request, and for the body.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum time that a request waits for its checkpoint.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// Time for the last responses at the end of a run.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Time for an earlier generation to notice that it is fenced, and to free the port.
const BIND_TIMEOUT: Duration = Duration::from_secs(15);
const BIND_PAUSE: Duration = Duration::from_millis(100);

/// Completes a request: its rows are durable, or rejected for this reason. If it is dropped, the client gets a retryable error.
pub(super) type Reply = oneshot::Sender<Result<(), String>>;

type Refusal = (StatusCode, String);

/// Requirements for incoming requests.
pub(super) struct Endpoint {
    pub path: String,
    /// The hash of the expected header. Hashes are compared in constant time.
    pub authorization: Option<blake3::Hash>,
    pub tls: Option<TlsAcceptor>,
    pub body_bytes_max: usize,
}

struct QueuedRequest {
    records: BinaryArray,
    reply: Reply,
    _permit: OwnedSemaphorePermit,
}

/// A server on a dedicated thread, which ends when this is dropped.
pub(super) struct Listener {
    queue: Receiver<QueuedRequest>,
    stop: watch::Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Listener {
    pub(super) fn start(address: SocketAddr, endpoint: Endpoint, clock: &dyn Clock) -> Result<Self> {
        let failed = |error: io::Error| {
            Error::unavailable(format!("cannot listen on {address}: {error}"))
                .help("each table needs a free port of its own in 'url'")
        };
        let runtime = local_runtime()?;
        let deadline = clock.monotonic() + BIND_TIMEOUT;
        let socket = loop {
            match runtime.block_on(async { bind(address) }) {
                Err(error) if error.kind() == io::ErrorKind::AddrInUse && clock.monotonic() < deadline => {
                    clock.sleep(BIND_PAUSE)
                }
                bound => break bound.map_err(failed)?,
            }
        };
        info!("takes webhooks on {}", socket.local_addr().map_err(failed)?);
        let ((sender, queue), (stop, stopped)) = (bounded(CONNECTIONS_MAX as usize), watch::channel(()));
        let server =
            Arc::new(Server { endpoint, queue: sender, capacity: Arc::new(Semaphore::new(QUEUE_BYTES)), stopped });
        let thread = std::thread::Builder::new().name("webhooks".into());
        let thread = thread.spawn(move || runtime.block_on(server.run(socket))).map_err(failed)?;
        Ok(Listener { queue, stop, thread: Some(thread) })
    }

    /// The records of the next request whose sender still waits.
    pub(super) fn next(&self) -> Result<Option<(BinaryArray, Reply)>> {
        loop {
            match self.queue.try_recv() {
                Ok(queued) if queued.reply.is_closed() => {}
                Ok(queued) => return Ok(Some((queued.records, queued.reply))),
                Err(TryRecvError::Empty) => return Ok(None),
                Err(TryRecvError::Disconnected) => return Err(Error::internal("the listener's thread has died")),
            }
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.stop.send_replace(());
        drop(self.thread.take().map(JoinHandle::join));
    }
}

fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    socket.set_nodelay(true)?;
    socket.bind(address)?;
    socket.listen(CONNECTIONS_MAX)
}

/// The server's side of TLS, from files in PEM.
pub(super) fn tls(certificate: &str, key: &str) -> Result<TlsAcceptor> {
    let wrong = |path: &str, error: &dyn std::fmt::Display| {
        Error::invalid(format!("file '{path}' cannot be used for TLS: {error}")).external()
    };
    [certificate, key].iter().try_for_each(|path| access::check_secret(path.as_ref()))?;
    let chain = CertificateDer::pem_file_iter(certificate).and_then(|chain| chain.collect::<Result<Vec<_>, _>>());
    let chain = chain.map_err(|error| wrong(certificate, &error))?;
    let key = PrivateKeyDer::from_pem_file(key).map_err(|error| wrong(key, &error))?;
    let config = rustls::ServerConfig::builder_with_provider(highwater_core::tls::provider())
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key));
    Ok(Arc::new(config.map_err(|error| wrong(certificate, &error))?).into())
}

struct Server {
    endpoint: Endpoint,
    queue: Sender<QueuedRequest>,
    /// Free bytes of the queue.
    capacity: Arc<Semaphore>,
    stopped: watch::Receiver<()>,
}

impl Server {
    async fn stopped(&self) {
        // an error means that the listener is gone, too
        let _ = self.stopped.clone().changed().await;
    }

    async fn run(self: Arc<Self>, mut socket: TcpListener) {
        let connections = Arc::new(Semaphore::new(CONNECTIONS_MAX as usize));
        let accept = async {
            while let Ok(permit) = Arc::clone(&connections).acquire_owned().await {
                // unlike the socket's own method, this one waits out a lack of file descriptors
                let (stream, _) = axum::serve::Listener::accept(&mut socket).await;
                tokio::spawn(Arc::clone(&self).connection(stream, permit));
            }
        };
        tokio::select! {
            () = accept => {}
            () = self.stopped() => {}
        }
        drop(socket);
        drop(timeout(CLOSE_TIMEOUT, connections.acquire_many(CONNECTIONS_MAX)).await);
    }

    async fn connection(self: Arc<Self>, stream: TcpStream, _permit: OwnedSemaphorePermit) {
        let served = async {
            match &self.endpoint.tls {
                Some(tls) => self.serve(timeout(REQUEST_TIMEOUT, tls.accept(stream)).await??).await,
                None => self.serve(stream).await,
            }
        };
        if let Err(error) = served.await {
            debug!(%error, "a connection for webhooks has ended");
        }
    }

    async fn serve(self: &Arc<Self>, stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
        let server = Arc::clone(self);
        let service = service_fn(move |request| Arc::clone(&server).respond(request));
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(REQUEST_TIMEOUT)
            .serve_connection(TokioIo::new(stream), service);
        let mut connection = std::pin::pin!(connection);
        tokio::select! {
            ended = connection.as_mut() => return ended.map_err(io::Error::other),
            () = self.stopped() => connection.as_mut().graceful_shutdown(),
        }
        connection.await.map_err(io::Error::other)
    }

    async fn respond(self: Arc<Self>, request: Request<Incoming>) -> axum::http::Result<Response<String>> {
        let (status, body) = match self.take(request).await {
            Ok(records) => (StatusCode::OK, json!({ "records": records })),
            Err((status, reason)) => {
                debug!(%status, reason, "a webhook is refused");
                (status, json!({ "error": reason }))
            }
        };
        let response = Response::builder().status(status).header(CONTENT_TYPE, "application/json");
        let response = match status {
            StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS => response.header(RETRY_AFTER, "1"),
            StatusCode::UNSUPPORTED_MEDIA_TYPE => response.header(ACCEPT_ENCODING, ContentEncoding::NAMES),
            StatusCode::METHOD_NOT_ALLOWED => response.header(ALLOW, "POST"),
            _ => response,
        };
        response.body(format!("{body}\n"))
    }

    /// Queues the records of `request` and waits until they are safe. Returns their number.
    async fn take(&self, request: Request<Incoming>) -> Result<usize, Refusal> {
        self.admit(&request).map_err(|(status, reason)| (status, reason.to_owned()))?;
        let encoding = content_encoding(&request)?;
        let read = timeout(REQUEST_TIMEOUT, self.read(request.into_body(), encoding)).await;
        let (records, _permit) =
            read.map_err(|_| (StatusCode::REQUEST_TIMEOUT, "the body came too slowly".to_owned()))??;
        let (count, (reply, result)) = (records.len(), oneshot::channel());
        if count == 0 {
            return Ok(0);
        }
        self.queue.try_send(QueuedRequest { records, reply, _permit }).map_err(|_| full())?;
        let result = tokio::select! {
            biased;
            result = timeout(COMMIT_TIMEOUT, result) => result.ok().and_then(Result::ok),
            () = self.stopped() => None,
        };
        match result {
            Some(Ok(())) => Ok(count),
            Some(Err(reason)) => Err((StatusCode::BAD_REQUEST, reason)),
            None => Err((StatusCode::SERVICE_UNAVAILABLE, "the rows may not have been kept: send them again".into())),
        }
    }

    fn admit(&self, request: &Request<Incoming>) -> Result<(), (StatusCode, &'static str)> {
        let headers = request.headers();
        let given = headers.get(AUTHORIZATION).map(|header| blake3::hash(header.as_bytes()));
        Err(match self.endpoint.authorization {
            Some(expected) if given != Some(expected) => {
                (StatusCode::UNAUTHORIZED, "header Authorization is missing or wrong")
            }
            // any page in a browser can post to loopback
            None if headers.contains_key(ORIGIN) => (StatusCode::FORBIDDEN, "requests of web pages need a token"),
            _ if request.uri().path() != self.endpoint.path => (StatusCode::NOT_FOUND, "no table has this path"),
            _ if request.method() != Method::POST => (StatusCode::METHOD_NOT_ALLOWED, "rows are sent by POST"),
            _ => return Ok(()),
        })
    }

    /// The records of `body`, and their reserved capacity in the queue.
    async fn read(
        &self,
        body: Incoming,
        encoding: Option<ContentEncoding>,
    ) -> Result<(BinaryArray, OwnedSemaphorePermit), Refusal> {
        let limit = self.endpoint.body_bytes_max;
        let too_large = || (StatusCode::PAYLOAD_TOO_LARGE, format!("the body has more than {limit} bytes"));
        let reserve =
            |bytes: usize| Arc::clone(&self.capacity).try_acquire_many_owned(bytes as u32).map_err(|_| full());
        if body.size_hint().lower() > limit as u64 {
            return Err(too_large());
        }
        let (mut bytes, mut capacity, mut parts) = (Vec::new(), reserve(0)?, Body::new(body).into_data_stream());
        while let Some(part) = parts.next().await {
            let part = part.map_err(|error| (StatusCode::BAD_REQUEST, error.to_string()))?;
            if bytes.len() + part.len() > limit {
                return Err(too_large());
            }
            capacity.merge(reserve(part.len())?);
            bytes.extend_from_slice(&part);
        }
        if let Some(encoding) = encoding {
            let content = encoding.decompress(&bytes, limit);
            let content = content
                .map_err(|error| (StatusCode::BAD_REQUEST, format!("the body cannot be decompressed: {error}")))?;
            bytes = content.ok_or_else(too_large)?;
            capacity.merge(reserve(bytes.len().saturating_sub(capacity.num_permits()))?);
        }
        let records =
            records(&bytes).map_err(|error| (StatusCode::BAD_REQUEST, format!("the body is not JSON: {error}")))?;
        match records.len() > BATCH_ROWS {
            true => Err((StatusCode::PAYLOAD_TOO_LARGE, format!("the body has more than {BATCH_ROWS} records"))),
            false => Ok((BinaryArray::from_vec(records), capacity)),
        }
    }
}

/// The compression of the body of `request`, if it has one.
fn content_encoding(request: &Request<Incoming>) -> Result<Option<ContentEncoding>, Refusal> {
    let Some(name) = request.headers().get(CONTENT_ENCODING).filter(|name| *name != "identity") else {
        return Ok(None);
    };
    let unknown =
        || (StatusCode::UNSUPPORTED_MEDIA_TYPE, format!("Content-Encoding must be one of {}", ContentEncoding::NAMES));
    ContentEncoding::named(name.as_bytes()).map(Some).ok_or_else(unknown)
}

fn full() -> Refusal {
    (StatusCode::TOO_MANY_REQUESTS, "the pipeline is behind, and its queue is full".to_owned())
}

/// The JSON values in `body`, with the elements of an array in its place. It stops when they are more than a batch.
fn records(body: &[u8]) -> serde_json::Result<Vec<&[u8]>> {
    let values_of = |text| serde_json::Deserializer::from_slice(text).into_iter::<IgnoredAny>();
    let body = without_mark(body);
    let (mut records, mut values, mut start) = (Vec::new(), values_of(body), 0);
    while records.len() <= BATCH_ROWS && values.next().transpose()?.is_some() {
        let value = body[start..values.byte_offset()].trim_ascii();
        start = values.byte_offset();
        let [b'[', elements @ .., b']'] = value else {
            records.push(value);
            continue;
        };
        let mut rest = elements.trim_ascii();
        while records.len() <= BATCH_ROWS && !rest.is_empty() {
            let mut first = values_of(rest);
            first.next().transpose()?;
            let (element, after) = rest.split_at(first.byte_offset());
            records.push(element);
            rest = after.trim_ascii().strip_prefix(b",").unwrap_or_default().trim_ascii();
        }
    }
    Ok(records)
}
