//! The routes about the checkpoints and savepoints of a pipeline.

use super::definitions::planning;
use super::{Failure, JSON, Json, JsonRequest, Named, Nothing, Parameters, Shared, blocking};
use crate::cluster::record::Name;
use crate::definition::stored_state::{Removed, Savepoint, StateQuery};
use crate::node::Server;
use crate::problem::Problem;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, Query, State};
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use highwater_core::error::{Error, Result};
use std::sync::Arc;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

/// The routes, and their description.
pub fn routes() -> OpenApiRouter<Arc<Server>> {
    OpenApiRouter::new().routes(routes!(state, remove_state)).routes(routes!(save, remove_savepoint))
}

/// List the checkpoints and savepoints of a pipeline, or show what one is made of
#[utoipa::path(get, path = "/pipelines/{name}/state", params(("name" = String, Path, description = "Name of the pipeline"), StateQuery),
    responses((status = 200, description = "The output of `highwater state ls` or `state show`",
        content((String = "text/plain"), (Object = "application/json"))),
    (status = 404, description = "There is no such pipeline", body = Problem, content_type = "application/problem+json")))]
async fn state(State(server): Shared, Named(name): Named, query: Parameters<StateQuery>) -> Result<Response, Failure> {
    let Query(query) = query?;
    let kind = if query.json { JSON } else { "text/plain; charset=utf-8" };
    let text = planning(move || server.describe_state(&name, &query)).await?;
    Ok(([(CONTENT_TYPE, kind)], text).into_response())
}

/// Remove all checkpoints and savepoints of a pipeline that does not run, and drop its replication slots
#[utoipa::path(delete, path = "/pipelines/{name}/state", params(("name" = String, Path, description = "Name of the pipeline")),
    responses((status = 200, description = "What was removed", body = Removed),
    (status = 404, description = "There is no such pipeline", body = Problem, content_type = "application/problem+json"),
    (status = 422, description = "It has not stopped", body = Problem, content_type = "application/problem+json")))]
async fn remove_state(
    State(server): Shared,
    Named(name): Named,
    request: JsonRequest<Nothing>,
) -> Result<Json<Removed>, Failure> {
    planning(move || server.remove_state(&name, &request.caller)).await.map(Json)
}

/// The names of a pipeline and of its savepoint.
type SavepointPath = Result<Path<(String, String)>, PathRejection>;

fn names(path: SavepointPath) -> Result<(Name, String)> {
    let Path((pipeline, savepoint)) = path.map_err(|error| Error::invalid(error.body_text()))?;
    Ok((Name::new(&pipeline)?, savepoint))
}

/// Keep the newest checkpoint of a pipeline under a name
#[utoipa::path(put, path = "/pipelines/{name}/savepoints/{savepoint}", request_body = Nothing,
    params(("name" = String, Path, description = "Name of the pipeline"), ("savepoint" = String, Path, description = "Name of the savepoint")),
    responses((status = 200, description = "The savepoint", body = Savepoint),
    (status = 404, description = "There is no such pipeline", body = Problem, content_type = "application/problem+json"),
    (status = 422, description = "The name is taken, or there is no checkpoint", body = Problem, content_type = "application/problem+json")))]
async fn save(
    State(server): Shared,
    path: SavepointPath,
    request: JsonRequest<Nothing>,
) -> Result<Json<Savepoint>, Failure> {
    let (pipeline, name) = names(path)?;
    blocking(move || server.save(&pipeline, &name, &request.caller)).await.map(Json)
}

/// Remove a savepoint
#[utoipa::path(delete, path = "/pipelines/{name}/savepoints/{savepoint}",
    params(("name" = String, Path, description = "Name of the pipeline"), ("savepoint" = String, Path, description = "Name of the savepoint")),
    responses((status = 200, description = "What was removed", body = Removed),
    (status = 404, description = "There is no such pipeline", body = Problem, content_type = "application/problem+json"),
    (status = 422, description = "There is no such savepoint", body = Problem, content_type = "application/problem+json")))]
async fn remove_savepoint(
    State(server): Shared,
    path: SavepointPath,
    request: JsonRequest<Nothing>,
) -> Result<Json<Removed>, Failure> {
    let (pipeline, name) = names(path)?;
    let removed = Removed { removed: vec![format!("savepoint {name}")] };
    blocking(move || server.remove_savepoint(&pipeline, &name, &request.caller)).await?;
    Ok(Json(removed))
}
