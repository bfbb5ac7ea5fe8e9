//! Requests from one server to another: heartbeats, and requests about pipelines that run elsewhere.
//!
//! ```text
//! POST /node/v1/heartbeat                  Heartbeat, answered by a HeartbeatReply
//! GET  /node/v1/facts/NAME/ATTEMPT         facts of a run
//! …    /node/v1/door/NAME/ATTEMPT/PATH     a request to the process of an attempt, passed on as it is
//! GET  /node/v1/output/NAME/ATTEMPT?from=  a chunk of its output
//! GET  /node/v1/nodes                      the nodes in the receiver's view
//! GET  /node/v1/history/NAME               the points that the receiver has of a pipeline
//! GET  /node/v1/retained-log/NAME          the log that its replication slots hold, if the receiver has measured it
//! ```
//! Unknown fields are ignored, so that adjacent versions are compatible.

use crate::admin_socket::{self, NoFacts};
use crate::cluster::contacts::{HEARTBEAT_INTERVAL, Heartbeat, HeartbeatOutcome, HeartbeatReply};
use crate::cluster::record::{Name, Node};
use crate::cluster::state::Attempt;
use crate::model::members::NodeView;
use crate::model::samples::Samples;
use crate::node::output::{self, Chunk};
use crate::node::{Notification, Server};
use axum::body::{Body, to_bytes};
use axum::http::header::{CONTENT_TYPE, HOST, HeaderName};
use axum::http::{HeaderValue, Request, StatusCode, Uri};
use axum::response::Response;
use highwater_core::error::{Error, Result};
use highwater_core::tls::server_name;
use highwater_runtime::metrics::facts::Facts;
use serde::de::DeserializeOwned;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

/// The route of heartbeats.
pub const HEARTBEAT_PATH: &str = "/node/v1/heartbeat";

/// Timeout of a heartbeat, and of a question to the leader.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(2);

/// Connect timeout, and timeout until the response about a pipeline starts.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);

/// Timeout for facts: longer than the peer's own timeout for an unresponsive process.
const FACTS_TIMEOUT: Duration = Duration::from_secs(4);

/// Largest response that is read as a whole: facts of a pipeline with very many splits.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// Largest chunk of a pipeline's output that is read at once.
const CHUNK_BYTES_MAX: u64 = 256 << 10;

/// Position of the first byte in a response with output.
pub const FROM: HeaderName = HeaderName::from_static("highwater-from");

/// Failure of a request to a peer.
enum RequestError {
    /// The server's port is closed.
    Closed,
    /// Any other failure, with its message.
    Unresponsive(String),
}

/// Sends `request`, whose URI is a path, to `node`.
async fn send(server: &Server, node: &Node, mut request: Request<Body>) -> Result<Response, RequestError> {
    let unresponsive = |error: &dyn std::fmt::Display| RequestError::Unresponsive(error.to_string());
    let address: Uri = node.address.parse().map_err(|error| unresponsive(&error))?;
    let authority = address.authority().ok_or_else(|| unresponsive(&"it has no address"))?;
    let host = HeaderValue::from_str(authority.as_str()).map_err(|error| unresponsive(&error))?;
    request.headers_mut().insert(HOST, host);
    let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(authority.as_str())).await;
    let stream = match connected.map_err(|error| unresponsive(&error))? {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => return Err(RequestError::Closed),
        connected => connected.map_err(|error| unresponsive(&error))?,
    };
    stream.set_nodelay(true).map_err(|error| unresponsive(&error))?;
    let Some(tls) = &server.network.tls else {
        return admin_socket::exchange(stream, request).await.map_err(|error| unresponsive(&error));
    };
    let name = server_name(node.advertised_host()).map_err(|error| unresponsive(&error))?;
    let secured =
        timeout(CONNECT_TIMEOUT, TlsConnector::from(Arc::clone(&tls.configs().client)).connect(name, stream)).await;
    let stream = secured.map_err(|error| unresponsive(&error))?.map_err(|error| {
        if error.kind() == ErrorKind::InvalidData {
            tracing::warn!("no TLS with node '{}' at {}: {error}", node.name, node.address);
        }
        unresponsive(&error)
    })?;
    admin_socket::exchange(stream, request).await.map_err(|error| unresponsive(&error))
}

/// Sends a request about a pipeline to `node`.
async fn send_request(server: &Server, node: &Node, request: Request<Body>) -> Result<Response> {
    let failed = match timeout(RESPONSE_TIMEOUT, send(server, node, request)).await {
        Ok(Ok(response)) => return Ok(response),
        Ok(Err(RequestError::Closed)) => "its port is closed".to_owned(),
        Ok(Err(RequestError::Unresponsive(reason))) => reason,
        Err(_) => "it takes too long".to_owned(),
    };
    tracing::debug!("{}: {failed}", node.address);
    let error = format!("node '{}', which has the pipeline's process, does not answer", node.name);
    Err(Error::unavailable(error).help("try `highwater status` in a moment to see where the pipeline runs"))
}

async fn json<T: DeserializeOwned>(response: Response) -> Option<T> {
    let bytes = to_bytes(response.into_body(), RESPONSE_BYTES_MAX).await.ok()?;
    serde_json::from_slice(&bytes).ok()
}

fn get(path: String) -> Result<Request<Body>> {
    let request = Request::builder().uri(path).body(Body::empty());
    request.map_err(|error| Error::internal(format!("a request to another server: {error}")))
}

/// Sends heartbeats to the other servers: each second if this one leads, and when it has appended something.
pub async fn send_heartbeats(server: Arc<Server>) {
    loop {
        let standalone = server.contacts().reachable(&server.state()).next().is_none();
        // a server without others sends none until one joins
        let pause = if standalone { Duration::MAX } else { HEARTBEAT_INTERVAL };
        let notified = timeout(pause, server.appended.notified()).await;
        let (state, now) = (server.state(), server.clock.monotonic());
        let nodes: Vec<Node> = {
            let contacts = server.contacts();
            match notified {
                Ok(()) => contacts.reachable(&state).map(|node| node.node.clone()).collect(),
                Err(_) => contacts.heartbeat_targets(&state, now).map(|node| node.node.clone()).collect(),
            }
        };
        // concurrently, so that an unresponsive node delays no other
        nodes.into_iter().for_each(|node| drop(tokio::spawn(send_heartbeat(Arc::clone(&server), node))));
    }
}

async fn send_heartbeat(server: Arc<Server>, node: Node) {
    let heartbeat = server.contacts().heartbeat(&server.state(), server.clock.monotonic());
    let pending = async {
        let body = serde_json::to_string(&heartbeat).map_err(|error| RequestError::Unresponsive(error.to_string()))?;
        let request = Request::post(HEARTBEAT_PATH).header(CONTENT_TYPE, "application/json").body(Body::from(body));
        let response =
            send(&server, &node, request.map_err(|error| RequestError::Unresponsive(error.to_string()))?).await?;
        if response.status() == StatusCode::FORBIDDEN && server.network.tls.is_none() {
            tracing::warn!("node '{}' refuses this one: run all nodes under one account, or with --tls", node.name);
        }
        json::<HeartbeatReply>(response)
            .await
            .ok_or_else(|| RequestError::Unresponsive("it does not answer like a server".to_owned()))
    };
    let outcome = match timeout(HEARTBEAT_TIMEOUT, pending).await {
        Ok(Ok(reply)) => HeartbeatOutcome::Replied(reply),
        Ok(Err(RequestError::Closed)) => HeartbeatOutcome::Closed,
        Ok(Err(RequestError::Unresponsive(reason))) => {
            tracing::debug!("{}: {reason}", node.address);
            HeartbeatOutcome::NoReply
        }
        Err(_) => HeartbeatOutcome::NoReply,
    };
    let (state, now) = (server.state(), server.clock.monotonic());
    server.contacts().record(&node.name, outcome, &state, now);
    server.notify(Notification::Changed);
}

impl Server {
    /// Handles the heartbeat of another server. None if it belongs to another cluster.
    pub fn on_heartbeat(&self, heartbeat: &Heartbeat) -> Option<HeartbeatReply> {
        let state = self.state();
        let cluster = state.cluster();
        if heartbeat.cluster != cluster && !heartbeat.cluster.is_empty() && !cluster.is_empty() {
            return None;
        }
        let reply = self.contacts().receive(heartbeat, &state, self.clock.monotonic());
        if heartbeat.log > reply.log {
            self.notify(Notification::Changed);
        }
        Some(reply)
    }

    /// Sends `request` to process 0 of `attempt`, wherever it runs.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`](highwater_core::error::ErrorKind::Unavailable) if it does not respond.
    pub async fn request_process(&self, name: &Name, attempt: &Attempt, request: Request<Body>) -> Result<Response> {
        self.request_member(name, attempt, 0, request).await
    }

    /// Sends `request` to the first process on the node at `index` among those of `attempt`.
    async fn request_member(
        &self,
        name: &Name,
        attempt: &Attempt,
        index: usize,
        mut request: Request<Body>,
    ) -> Result<Response> {
        let Some(node) = self.remote_node(attempt, index) else {
            return admin_socket::send_request(&self.admin_socket(name, attempt.number), request).await;
        };
        let path = format!("/node/v1/door/{name}/{}{}", attempt.number, request.uri());
        *request.uri_mut() = path.parse().map_err(|error| Error::invalid(format!("'{path}' is no path: {error}")))?;
        send_request(self, &node, request).await
    }

    /// The leader's view of the nodes, or this server's if the leader does not respond.
    pub async fn known_nodes(&self) -> Vec<NodeView> {
        self.ask_leader("/node/v1/nodes".to_owned()).await.unwrap_or_else(|| self.nodes())
    }

    /// The leader's answer to a GET of `path`. None if this server leads, or the leader does not respond.
    pub(crate) async fn ask_leader<T: DeserializeOwned>(&self, path: String) -> Option<T> {
        let leader = self.state().leading().map(|leader| (leader.joined, leader.node.clone()));
        let (_, leader) = leader.filter(|(joined, _)| *joined != self.me().joined)?;
        let pending = async { json(send(self, &leader, get(path).ok()?).await.ok()?).await };
        timeout(HEARTBEAT_TIMEOUT, pending).await.ok()?
    }

    /// Facts of the run of `attempt`, if all of its processes respond.
    pub async fn facts(&self, name: &Name, attempt: &Attempt) -> Result<Facts, NoFacts> {
        let mut all = vec![self.facts_of_member(name, attempt, 0).await?];
        for index in 1..attempt.members.len() {
            all.push(self.facts_of_member(name, attempt, index).await.map_err(|none| match none {
                NoFacts::Unresponsive { process, pid } => {
                    NoFacts::Unresponsive { process: attempt.first_process(index) + process, pid }
                }
                NoFacts::Absent => none,
            })?);
        }
        Facts::merged(all).ok_or(NoFacts::Absent)
    }

    /// Collects samples from the responsive processes of an `attempt` on several nodes.
    pub(crate) async fn samples_of_members(&self, name: &Name, attempt: &Attempt) -> Samples {
        let mut all = highwater_runtime::metrics::samples::Samples::default();
        self.ask_members(name, attempt, "/samples/own").await.into_iter().for_each(|samples| all.merge(samples));
        all.into()
    }

    /// The answers of the responsive processes of an `attempt` on several nodes to a GET of `path`.
    pub(crate) async fn ask_members<T: DeserializeOwned>(&self, name: &Name, attempt: &Attempt, path: &str) -> Vec<T> {
        let mut answers = Vec::new();
        for index in 0..attempt.members.len() {
            let pending =
                async { json(self.request_member(name, attempt, index, get(path.to_owned()).ok()?).await.ok()?).await };
            answers.extend(timeout(FACTS_TIMEOUT, pending).await.ok().flatten());
        }
        answers
    }

    async fn facts_of_member(&self, name: &Name, attempt: &Attempt, index: usize) -> Result<Facts, NoFacts> {
        let Some(node) = self.remote_node(attempt, index) else {
            return admin_socket::facts(&self.admin_socket(name, attempt.number)).await;
        };
        let pending = async {
            let request = get(format!("/node/v1/facts/{name}/{}", attempt.number)).ok()?;
            json(send_request(self, &node, request).await.ok()?).await
        };
        timeout(FACTS_TIMEOUT, pending).await.ok().flatten().unwrap_or(Err(NoFacts::Absent))
    }

    /// A chunk of the output of `attempt` on the node at `index` among its nodes, from position `from` on.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`](highwater_core::error::ErrorKind::Unavailable) if it cannot be read.
    pub async fn read_output(&self, name: &Name, attempt: &Attempt, index: usize, from: u64) -> Result<Chunk> {
        let Some(node) = self.remote_node(attempt, index) else {
            return self.read_own_output(name, attempt.number, from).await;
        };
        let response =
            send_request(self, &node, get(format!("/node/v1/output/{name}/{}?from={from}", attempt.number))?).await?;
        let first = response.headers().get(FROM).and_then(|first| first.to_str().ok()?.parse().ok());
        let bytes = to_bytes(response.into_body(), RESPONSE_BYTES_MAX).await;
        match (first, bytes) {
            (Some(from), Ok(bytes)) => Ok(Chunk { from, bytes: bytes.to_vec() }),
            _ => Err(Error::unavailable(format!("node '{}' did not return the pipeline's output", node.name))),
        }
    }

    /// A chunk of the output of an attempt of this node.
    pub async fn read_own_output(&self, name: &Name, attempt: u64, from: u64) -> Result<Chunk> {
        let folder = self.output(name);
        let read = tokio::task::spawn_blocking(move || output::read(&folder, attempt, from, CHUNK_BYTES_MAX));
        read.await.map_err(|error| Error::internal(format!("the output cannot be read: {error}")))?
    }
}
