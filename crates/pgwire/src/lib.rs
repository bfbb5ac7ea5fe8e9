//! PostgreSQL's protocol for materialized views: a pipeline is a database, its views are tables, and a token is the password.
//!
//! ```text
//! client ─ wire ─▶ login ─▶ session ─ statement ─▶ engine ─┬─▶ interpreter ─▶ catalog      pg_catalog and information_schema, here
//!                                                          └─▶ template ─▶ database       views, in the pipeline's process
//! ```
//! Each session has a thread, and none shares the API's. The time, memory and depth of everything that a client sends are limited.

mod cancel;
mod catalog;
mod copy;
mod database;
mod engine;
mod error;
mod interpreter;
mod login;
mod pipelines;
mod rows;
mod session;
mod settings;
mod statement;
mod subscription;
mod syntax;
mod template;
mod types;
mod value;
mod wire;

pub use pipelines::{ArrowStream, Change, ChangeStream, Pipelines, QueryError, ResultKind};

use axum::serve::Listener;
use cancel::{CancelKeys, ClientWatch};
use error::{SqlError, code};
use highwater_core::error::{Error, Result};
use highwater_core::tasks::local_runtime_with_stack;
use rows::MemoryPool;
use socket2::{SockRef, TcpKeepalive};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

/// Sessions at a time; further clients are refused.
const CONNECTIONS_MAX: usize = 100;

/// Number and lifetime of connections that have not logged in. Further ones wait in the kernel's backlog.
const HANDSHAKES_MAX: usize = 64;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Queries that this process parses or evaluates at a time; others wait.
const INTERPRETERS_MAX: usize = 2;

/// Idle time after which TCP checks that the client is still there.
const KEEPALIVE_TIME: Duration = Duration::from_secs(60);

/// A session's stack: enough for the deepest query that is parsed, in a build without optimisation. Only touched pages take memory.
const STACK_BYTES: usize = 256 << 20;

/// Returns the current TLS configuration.
pub type TlsSource = Arc<dyn Fn() -> Arc<rustls::ServerConfig> + Send + Sync>;

/// Checks whether a password is valid now.
pub type PasswordCheck = Arc<dyn Fn(&str) -> bool + Send + Sync>;

/// TLS and password requirements for clients. By default there are none.
#[derive(Clone, Default)]
pub struct Access {
    /// Called for each connection. With it, connections without TLS are refused before they are asked for a password.
    pub tls: Option<TlsSource>,
    /// Called at login and for each statement, so a token that is withdrawn ends its sessions.
    pub accepts: Option<PasswordCheck>,
    /// True if this process's own account and root need no password on loopback.
    pub admits_owner: bool,
    /// Tells a refused client how to get a token.
    pub token_advice: Option<String>,
}

impl Access {
    /// Refuses a `password` that is not valid now. A client that was not asked for one has none.
    fn check(&self, user: &str, password: Option<&str>) -> Result<(), SqlError> {
        if self.accepts.as_ref().zip(password).is_none_or(|(accepts, password)| accepts(password)) {
            return Ok(());
        }
        let error =
            SqlError::new(code::INVALID_PASSWORD, format!("password authentication failed for user \"{user}\""));
        let advice = self.token_advice.as_ref().map_or(String::new(), |advice| format!("; {advice}"));
        Err(error.hint(format!("give a valid token of the server as the password{advice}")))
    }
}

/// The state that all connections share.
struct Shared {
    pipelines: Arc<dyn Pipelines>,
    access: Access,
    connections: Arc<Semaphore>,
    interpreters: Semaphore,
    memory: MemoryPool,
    keys: CancelKeys,
}

/// Serves PostgreSQL's clients at `listener` until the process ends.
///
/// # Errors
/// [`ErrorKind::Unavailable`](highwater_core::error::ErrorKind::Unavailable) if the port or a thread is not available.
pub fn serve(pipelines: Arc<dyn Pipelines>, listener: std::net::TcpListener, access: Access) -> Result<()> {
    let failed =
        |error: std::io::Error| Error::unavailable(format!("SQL clients cannot be served: {error}")).caused_by(error);
    let address = listener.local_addr().map_err(failed)?;
    listener.set_nonblocking(true).map_err(failed)?;
    let runtime = local_runtime_with_stack("sql session", STACK_BYTES)?;
    let listener = {
        let _context = runtime.enter();
        TcpListener::from_std(listener).map_err(failed)?
    };
    let shared = Arc::new(Shared {
        memory: MemoryPool::within(pipelines.memory_limit()),
        pipelines,
        access,
        connections: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
        interpreters: Semaphore::new(INTERPRETERS_MAX),
        keys: CancelKeys::default(),
    });
    let accept = move || runtime.block_on(accept_all(listener, shared));
    std::thread::Builder::new().name("postgres".into()).spawn(accept).map_err(failed)?;
    tracing::info!("views for SQL clients at postgresql://{address}/PIPELINE");
    Ok(())
}

async fn accept_all(mut listener: TcpListener, shared: Arc<Shared>) {
    let handshakes = Arc::new(Semaphore::new(HANDSHAKES_MAX));
    while let Ok(permit) = Arc::clone(&handshakes).acquire_owned().await {
        // unlike the listener's own method, this one waits out errors such as a lack of file descriptors
        let (socket, _) = Listener::accept(&mut listener).await;
        // a socket that refuses an option is closed already
        let _ = socket.set_nodelay(true);
        let _ = SockRef::from(&socket).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE_TIME));
        let shared = Arc::clone(&shared);
        tokio::spawn(async move {
            let _permit = permit;
            let client = ClientWatch::of(&socket);
            let accepted = tokio::time::timeout(HANDSHAKE_TIMEOUT, login::accept(socket, &shared)).await;
            if let Ok(Some((connection, login, settings))) = accepted {
                tokio::task::spawn_blocking(move || {
                    session::run(connection, &engine::Engine::new(shared, login, settings, client))
                });
            }
        });
    }
}
