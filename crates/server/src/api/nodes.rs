//! Routes that manage the nodes of a cluster, and the internal routes between nodes: see `peers`.

use super::{Accepted, Failure, Json, JsonRequest, Named, Nothing, Shared, blocking, failure};
use crate::admin_socket;
use crate::cluster::contacts::{Heartbeat, HeartbeatReply};
use crate::cluster::record::Name;
use crate::model::audit::AuditEntry;
use crate::model::history::History;
use crate::model::members::NodeView;
use crate::model::retained_logs::RetainedLog;
use crate::node::Server;
use crate::node::peers::{FROM, HEARTBEAT_PATH};
use crate::problem::Problem;
use axum::Router;
use axum::extract::{Path, Query, Request, State};
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get, post};
use highwater_core::error::Error;
use serde::Deserialize;
use std::sync::Arc;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

/// The public routes, and their description.
pub fn routes() -> OpenApiRouter<Arc<Server>> {
    OpenApiRouter::new().routes(routes!(list)).routes(routes!(drain)).routes(routes!(audit))
}

/// List the servers of the cluster
#[utoipa::path(get, path = "/nodes", operation_id = "list_nodes", responses((status = 200, description = "All nodes, by name", body = [NodeView])))]
async fn list(State(server): Shared) -> Json<Vec<NodeView>> {
    Json(server.known_nodes().await)
}

/// Take the pipelines of a node elsewhere, and give it no new ones until it is started again
#[utoipa::path(post, path = "/nodes/{name}/drain", params(("name" = String, Path, description = "Its name")), request_body = Nothing, responses(
    (status = 202, description = "Its pipelines are handed over to other nodes", body = NodeView),
    (status = 404, description = "There is none", body = Problem, content_type = "application/problem+json"),
    (status = 422, description = "No other node could take them", body = Problem, content_type = "application/problem+json")))]
async fn drain(State(server): Shared, Named(name): Named, request: JsonRequest<Nothing>) -> Accepted<NodeView> {
    let node = blocking(move || {
        server.drain(&name, &request.caller)?;
        Ok(server.nodes().into_iter().find(|node| node.name == name.as_str()))
    });
    let node = node.await?.ok_or_else(|| Error::unavailable("the node has ended"))?;
    Ok((StatusCode::ACCEPTED, Json(node)))
}

/// List who has changed which pipeline or node
#[utoipa::path(get, path = "/audit", responses((status = 200, description = "The last 200 changes, the newest first", body = [AuditEntry])))]
async fn audit(State(server): Shared) -> Json<Vec<AuditEntry>> {
    Json(server.audit())
}

/// The routes for other servers.
pub fn between() -> Router<Arc<Server>> {
    Router::new()
        .route("/node/v1/nodes", get(own_list))
        .route("/node/v1/history/{name}", get(own_history))
        .route("/node/v1/retained-log/{name}", get(own_retained_log))
        .route(HEARTBEAT_PATH, post(heartbeat))
        .route("/node/v1/facts/{name}/{attempt}", get(facts))
        .route("/node/v1/door/{name}/{attempt}/{*path}", any(pass))
        .route("/node/v1/output/{name}/{attempt}", get(output))
}

async fn heartbeat(State(server): Shared, request: JsonRequest<Heartbeat>) -> Result<Json<HeartbeatReply>, Failure> {
    let other = || failure(&Error::invalid("this server belongs to another cluster"), StatusCode::CONFLICT);
    server.on_heartbeat(&request.body).map(Json).ok_or_else(other)
}

async fn own_list(State(server): Shared) -> Json<Vec<NodeView>> {
    Json(server.nodes())
}

async fn own_history(State(server): Shared, Named(name): Named) -> Json<History> {
    Json(server.own_history(&name))
}

async fn own_retained_log(State(server): Shared, Named(name): Named) -> Json<Option<RetainedLog>> {
    Json(server.own_retained_log(&server.state(), &name))
}

async fn facts(State(server): Shared, Path((name, attempt)): Path<(Name, u64)>) -> Response {
    Json(admin_socket::facts(&server.admin_socket(&name, attempt)).await).into_response()
}

/// Passes a request on to the process of an attempt.
async fn pass(
    State(server): Shared,
    Path((name, attempt, path)): Path<(Name, u64, String)>,
    mut request: Request,
) -> Result<Response, Failure> {
    let query = request.uri().query().map(|query| format!("?{query}")).unwrap_or_default();
    let inner: Result<Uri, _> = format!("/{path}{query}").parse();
    *request.uri_mut() = inner.map_err(|error| Error::invalid(format!("'{path}' is no path: {error}")))?;
    Ok(admin_socket::send_request(&server.admin_socket(&name, attempt), request).await?)
}

/// The requested range of an output.
#[derive(Deserialize)]
struct OutputQuery {
    from: u64,
}

async fn output(
    State(server): Shared,
    Path((name, attempt)): Path<(Name, u64)>,
    Query(OutputQuery { from }): Query<OutputQuery>,
) -> Result<Response, Failure> {
    let chunk = server.read_own_output(&name, attempt, from).await?;
    Ok(([(FROM, chunk.from.to_string())], chunk.bytes).into_response())
}
