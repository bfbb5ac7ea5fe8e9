//! Accepts the API's connections, up to a limit.
//!
//! A connection beyond the limit gets one response and is closed: a refusal, unless it asks for a health check or
//! brings a heartbeat. So busy clients do not make the server look dead. When too many of those are open, too, further
//! ones wait in the kernel's backlog.

use crate::http::{REQUEST_TIMEOUT, failure};
use crate::node::Network;
use crate::node::peers::HEARTBEAT_PATH;
use axum::Router;
use axum::extract::{Request, State};
use axum::http::header::RETRY_AFTER;
use axum::http::{Extensions, StatusCode};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::serve::Listener;
use highwater_core::error::Error;
use highwater_core::loopback::Peer;
use highwater_core::tls::Stream;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

/// Number and lifetime of connections beyond the limit.
const OVERFLOW_MAX: usize = 64;
const OVERFLOW_TIMEOUT: Duration = Duration::from_secs(5);

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The client's certificate, which the cluster's authority has signed: an extension of the requests that came with one.
#[derive(Clone)]
pub struct PeerCertificate(pub rustls::pki_types::CertificateDer<'static>);

/// An extension of the requests that need no token, because they come from the server's own account or from root.
#[derive(Clone)]
pub struct FromOwner;

/// Serves `router` on up to `limit` connections at a time, until the process ends.
pub async fn serve(mut listener: TcpListener, router: Router, limit: usize, network: &Network) {
    let (regular, all) = (Arc::new(Semaphore::new(limit)), Arc::new(Semaphore::new(limit + OVERFLOW_MAX)));
    let overflow_router = router.clone().layer(middleware::from_fn_with_state(limit, refuse));
    while let Ok(open) = Arc::clone(&all).acquire_owned().await {
        // unlike the listener's own method, this one waits out errors such as a lack of file descriptors
        let (stream, _) = Listener::accept(&mut listener).await;
        // events are small, and must not wait for more; a socket that refuses the option is closed already
        let _ = stream.set_nodelay(true);
        let admitted = Arc::clone(&regular).try_acquire_owned().ok();
        let (router, lifetime) =
            if admitted.is_some() { (&router, Duration::MAX) } else { (&overflow_router, OVERFLOW_TIMEOUT) };
        let (router, keep_alive) = (router.clone(), admitted.is_some());
        let admits_owner = network.admits_owner;
        let acceptor = network.tls.as_ref().map(|tls| TlsAcceptor::from(Arc::clone(&tls.configs().public)));
        // the handshake is a part of the task, so that a stalled client blocks no other
        let connection = async move {
            let mut client = Extensions::new();
            if admits_owner && Peer::of_async(&stream).await == Peer::Owner {
                client.insert(FromOwner);
            }
            let Some(acceptor) = acceptor else {
                return serve_http(Box::new(stream), router, client, keep_alive).await;
            };
            let stream = timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await??;
            if let Some(certificate) = stream.get_ref().1.peer_certificates().and_then(<[_]>::first) {
                client.insert(PeerCertificate(certificate.clone()));
            }
            serve_http(Box::new(stream), router, client, keep_alive).await
        };
        tokio::spawn(async move {
            let _permits = (open, admitted);
            if let Ok(Err(error)) = timeout(lifetime, connection).await {
                tracing::debug!(%error, "a connection to the API has ended");
            }
        });
    }
}

/// Serves one connection. Each request gets the extensions that describe the `client`.
async fn serve_http(
    stream: Box<dyn Stream>,
    router: Router,
    client: Extensions,
    keep_alive: bool,
) -> std::io::Result<()> {
    let routes = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: Request<hyper::body::Incoming>| {
        request.extensions_mut().extend(client.clone());
        routes.call(request)
    });
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(REQUEST_TIMEOUT).keep_alive(keep_alive);
    builder.serve_connection(TokioIo::new(stream), service).await.map_err(std::io::Error::other)
}

async fn refuse(State(limit): State<usize>, request: Request, next: Next) -> Response {
    if ["/livez", "/readyz", HEARTBEAT_PATH].contains(&request.uri().path()) {
        return next.run(request).await;
    }
    let error = Error::unavailable(format!("{limit} connections to the server are open, which is the limit"))
        .help("close pages, subscriptions or `logs -f`, or start the server with a higher --max-connections");
    ([(RETRY_AFTER, "1")], failure(&error, StatusCode::SERVICE_UNAVAILABLE)).into_response()
}
