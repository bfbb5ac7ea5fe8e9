//! Reuses connections to admin sockets: a new one costs more than a read by key.

use axum::body::Body;
use axum::http::Request;
use axum::response::Response;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use std::cell::RefCell;
use std::io::{Error, Result};
use std::path::{Path, PathBuf};
use tokio::net::UnixStream;
use tokio::runtime::{Handle, Id};

/// The connections that a thread keeps. The last one may not be ready yet when the next request comes.
const KEPT_MAX: usize = 2;

struct Connection {
    path: PathBuf,
    /// The runtime that drives it.
    runtime: Id,
    sender: SendRequest<Body>,
}

thread_local! {
    /// The most recently used first.
    static KEPT: RefCell<Vec<Connection>> = const { RefCell::new(Vec::new()) };
}

/// Sends `request` to the socket at `path`. Dropping the future or an unfinished response closes the connection, which cancels a query.
pub async fn send(path: &Path, request: Request<Body>) -> Result<Response> {
    let runtime = Handle::current().id();
    let is_usable = |kept: &Connection| kept.runtime == runtime && kept.path == path && kept.sender.is_ready();
    let idle = KEPT.with_borrow_mut(|kept| kept.iter().position(is_usable).map(|index| kept.remove(index)));
    let mut connection = match idle {
        Some(connection) => connection,
        None => {
            let stream = TokioIo::new(UnixStream::connect(path).await?);
            let (sender, driver) = handshake(stream).await.map_err(Error::other)?;
            tokio::spawn(driver);
            Connection { path: path.to_owned(), runtime, sender }
        }
    };
    let response = connection.sender.send_request(request).await.map_err(Error::other)?;
    KEPT.with_borrow_mut(|kept| {
        kept.truncate(KEPT_MAX - 1);
        kept.insert(0, connection);
    });
    Ok(response.map(Body::new))
}
