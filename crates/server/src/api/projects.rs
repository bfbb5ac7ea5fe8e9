//! The routes about the files of versions: to upload a Python project, and to read what a version has.

use super::definitions::VersionQuery;
use super::{Failure, Json, JsonRequest, Named, Parameters, Shared, blocking};
use crate::definition::project::{Announced, CHUNK_BYTES, Project, VersionFile};
use crate::http::read_body;
use crate::node::Server;
use crate::problem::Problem;
use axum::body::Body;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use highwater_core::error::Error;
use serde::Deserialize;
use std::sync::Arc;
use std::time::Duration;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

/// The time for sending a chunk. A client sends several at once, perhaps over a slow link.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(300);

/// The routes, and their description.
pub fn routes() -> OpenApiRouter<Arc<Server>> {
    OpenApiRouter::new()
        .routes(routes!(announce_project))
        .routes(routes!(upload_chunk))
        .routes(routes!(list_files))
        .routes(routes!(read_file))
}

/// Store the manifest of a Python project, and learn which chunks to upload
#[utoipa::path(post, path = "/projects", request_body = Project, responses(
    (status = 200, description = "Its checksum, and the missing chunks", body = Announced),
    (status = 404, description = "A node of the cluster is too old for projects", body = Problem, content_type = "application/problem+json"),
    (status = 422, description = "The manifest is wrong, or the server runs no Python", body = Problem, content_type = "application/problem+json")))]
async fn announce_project(State(server): Shared, request: JsonRequest<Project>) -> Result<Json<Announced>, Failure> {
    blocking(move || server.announce(request.body)).await.map(Json)
}

/// Upload a chunk of a Python project
#[utoipa::path(put, path = "/chunks/{checksum}", params(("checksum" = String, Path, description = "Its BLAKE3 checksum, in hex digits")),
    request_body(content = String, content_type = "application/octet-stream"), responses((status = 204, description = "It is stored"),
    (status = 422, description = "It has another checksum", body = Problem, content_type = "application/problem+json")))]
async fn upload_chunk(
    State(server): Shared,
    checksum: Result<Path<String>, PathRejection>,
    body: Body,
) -> Result<StatusCode, Failure> {
    let Path(checksum) = checksum.map_err(|error| Error::invalid(error.body_text()))?;
    let content = read_body(body, (CHUNK_BYTES >> 20) as usize, UPLOAD_TIMEOUT).await?;
    blocking(move || server.keep_chunk(&checksum, content)).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// List the files of a version: its Python project, and the files that its definition names
#[utoipa::path(get, path = "/pipelines/{name}/files", params(("name" = String, Path, description = "Name of the pipeline"), VersionQuery),
    responses((status = 200, description = "The files, by path", body = [VersionFile]),
    (status = 404, description = "There is no such pipeline or version", body = Problem, content_type = "application/problem+json")))]
async fn list_files(
    State(server): Shared,
    Named(name): Named,
    query: Parameters<VersionQuery>,
) -> Result<Json<Vec<VersionFile>>, Failure> {
    let version = query?.version;
    blocking(move || server.list_files(&name, version)).await.map(Json)
}

/// Selects a file of a version.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct FileQuery {
    /// Number of the version; the present one if it is left out
    version: Option<u64>,
    /// The path that the list of files has
    path: String,
}

/// Read a text file of a version
///
/// This needs the role operate, because passwords in such files cannot be masked.
#[utoipa::path(get, path = "/pipelines/{name}/file", params(("name" = String, Path, description = "Name of the pipeline"), FileQuery),
    responses((status = 200, description = "The text", body = String, content_type = "text/plain"),
    (status = 404, description = "There is no such pipeline, version or file", body = Problem, content_type = "application/problem+json"),
    (status = 422, description = "It is no text, or has more than 1 MiB", body = Problem, content_type = "application/problem+json")))]
async fn read_file(State(server): Shared, Named(name): Named, query: Parameters<FileQuery>) -> Result<String, Failure> {
    let Query(FileQuery { version, path }) = query?;
    blocking(move || server.file_text(&name, version, &path)).await
}
