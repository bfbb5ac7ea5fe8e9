//! The API: REST below `/api/v1`, and a description of it in OpenAPI that is made of the same code.
//!
//! Errors are problem details with the command line's messages. A request that changes something may be repeated with
//! the same `Idempotency-Key`: it is applied once.

mod authorize;
pub mod connections;
mod definitions;
pub(crate) mod guard;
mod live;
pub(crate) mod metrics;
mod nodes;
pub(crate) mod page;
mod projects;
mod stored_state;
mod trace;

pub use crate::http::{Failure, failure};
pub use live::forward;

use crate::api::authorize::Masking;
use crate::api::guard::guard;
use crate::api::metrics::metrics;
use crate::attempt::{handover, memory};
use crate::cluster::record::Name;
use crate::cluster::state::find_pipeline;
use crate::definition::project::sweep;
use crate::definition::start_options::StartOptions;
use crate::definition::submission::Submission;
use crate::http::{JSON, Json, JsonRequest, PROBLEM, Parameters, blocking};
use crate::model::audit::Caller;
use crate::model::view::{Details, Summary};
use crate::model::vocabulary::LazyVocabulary;
use crate::monitor::{history, readiness, retained_logs};
use crate::node::output::Chunk;
use crate::node::{Server, peers};
use crate::problem::Problem;
use crate::request::repair::{RepairReport, RepairRequest};
use crate::request::{Change, StopOptions};
use axum::body::{Body, Bytes};
use axum::extract::{FromRequestParts, Path, Query, Request as Received, State};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router, middleware};
use futures_util::stream;
use highwater_core::error::{Cause, Error, ErrorKind, Result};
use highwater_core::tasks::local_runtime;
use serde::Deserialize;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;
use utoipa::openapi::path::{ParameterBuilder, ParameterIn};
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityRequirement, SecurityScheme};
use utoipa::{IntoParams, OpenApi, openapi};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

/// Interval at which new output is polled.
const FOLLOW_PAUSE: Duration = Duration::from_millis(200);

type Shared = State<Arc<Server>>;

/// The answer to a change that takes effect later.
type Accepted<T> = Result<(StatusCode, Json<T>), Failure>;

/// A submission may be larger than other requests: it has the code of its functions.
type SubmissionRequest = JsonRequest<Submission, 64>;

/// The pipeline that a path names.
struct Named(Name);

impl<S: Send + Sync> FromRequestParts<S> for Named {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Failure> {
        let name = Path::<String>::from_request_parts(parts, state).await;
        let Path(name) = name.map_err(|error| Error::invalid(error.body_text()))?;
        Ok(Named(Name::new(&name)?))
    }
}

/// List the pipelines
#[utoipa::path(get, path = "/pipelines", responses((status = 200, description = "All pipelines, by name", body = [Summary])))]
async fn list(State(server): Shared) -> Json<Vec<Summary>> {
    server.refresh_all_outdated().await;
    Json(server.list())
}

/// Submit a pipeline under the name that its definition or its file has
#[utoipa::path(post, path = "/pipelines", request_body = Submission, responses(
    (status = 200, description = "The pipeline", body = Summary),
    (status = 409, description = "It has another version than `replaces`", body = Problem, content_type = "application/problem+json"),
    (status = 422, description = "The definition is wrong", body = Problem, content_type = "application/problem+json")))]
async fn submit(State(server): Shared, request: SubmissionRequest) -> Result<Json<Summary>, Failure> {
    submitted(server, None, request).await
}

/// Submit a pipeline, or a new version of it
#[utoipa::path(put, path = "/pipelines/{name}", params(("name" = String, Path, description = "Its name")), request_body = Submission,
    responses((status = 200, description = "The pipeline", body = Summary),
    (status = 409, description = "It has another version than `replaces`", body = Problem, content_type = "application/problem+json"),
    (status = 422, description = "The definition is wrong", body = Problem, content_type = "application/problem+json")))]
async fn define(
    State(server): Shared,
    Named(name): Named,
    request: SubmissionRequest,
) -> Result<Json<Summary>, Failure> {
    submitted(server, Some(name), request).await
}

async fn submitted(
    server: Arc<Server>,
    name: Option<Name>,
    request: SubmissionRequest,
) -> Result<Json<Summary>, Failure> {
    definitions::planning(move || server.submit(name, request.body, &request.caller)).await.map(Json)
}

/// Show a pipeline with its definition, versions, attempts and checkpoints
#[utoipa::path(get, path = "/pipelines/{name}", params(("name" = String, Path, description = "Its name")), responses(
    (status = 200, description = "The pipeline", body = Details),
    (status = 404, description = "There is none", body = Problem, content_type = "application/problem+json")))]
async fn describe(State(server): Shared, Named(name): Named, masking: Masking) -> Result<Json<Details>, Failure> {
    let mut details = blocking(move || server.describe(&name)).await?;
    let settings = details.versions.iter_mut().flat_map(|version| &mut version.settings);
    settings.for_each(|(name, value)| masking.apply_to_setting(name, value));
    masking.apply(&mut details.definition);
    Ok(Json(details))
}

async fn changed(server: Arc<Server>, name: Name, change: Change, caller: Caller) -> Accepted<Summary> {
    let work = move || {
        server.change(&name, &change, &caller)?;
        let state = server.state();
        // a pipeline that was deleted is shown a last time
        Ok(state.pipelines.get(&name).map(|pipeline| server.summary(&state, &name, pipeline)))
    };
    let summary = blocking(work).await?.ok_or_else(|| Error::internal("the pipeline is gone"))?;
    Ok((StatusCode::ACCEPTED, Json(summary)))
}

/// Start a pipeline that does not run
#[utoipa::path(post, path = "/pipelines/{name}/start", params(("name" = String, Path, description = "Its name")),
    request_body = StartOptions, responses((status = 202, description = "It starts", body = Summary),
    (status = 404, description = "There is none", body = Problem, content_type = "application/problem+json")))]
async fn start(State(server): Shared, Named(name): Named, request: JsonRequest<StartOptions>) -> Accepted<Summary> {
    changed(server, name, Change::Start(request.body), request.caller).await
}

/// Skip a record, reset the watermark of a table, or refill a sink
///
/// The pipeline is started, or restarted if it runs. The repairs are in effect once it has a new checkpoint.
#[utoipa::path(post, path = "/pipelines/{name}/repairs", params(("name" = String, Path, description = "Its name")),
    request_body = RepairRequest, responses((status = 200, description = "The effects of a dry run", body = RepairReport),
    (status = 202, description = "It starts with the repairs", body = RepairReport),
    (status = 404, description = "There is none", body = Problem, content_type = "application/problem+json"),
    (status = 422, description = "A repair is refused", body = Problem, content_type = "application/problem+json")))]
async fn repair(
    State(server): Shared,
    Named(name): Named,
    request: JsonRequest<RepairRequest>,
) -> Accepted<RepairReport> {
    let status = if request.body.dry_run { StatusCode::OK } else { StatusCode::ACCEPTED };
    let report = definitions::planning(move || server.repair(&name, &request.body, &request.caller)).await?;
    Ok((status, Json(report)))
}

/// Nothing that can be chosen
#[derive(Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
struct Nothing {}

/// Stop a pipeline with a checkpoint, and start it again
#[utoipa::path(post, path = "/pipelines/{name}/restart", params(("name" = String, Path, description = "Its name")),
    request_body = Nothing, responses((status = 202, description = "It stops, and starts again", body = Summary),
    (status = 404, description = "There is none", body = Problem, content_type = "application/problem+json")))]
async fn restart(State(server): Shared, Named(name): Named, request: JsonRequest<Nothing>) -> Accepted<Summary> {
    changed(server, name, Change::Restart, request.caller).await
}

/// Stop a pipeline with a last checkpoint
#[utoipa::path(post, path = "/pipelines/{name}/stop", params(("name" = String, Path, description = "Its name")),
    request_body = StopOptions, responses((status = 202, description = "It stops", body = Summary),
    (status = 404, description = "There is none", body = Problem, content_type = "application/problem+json"),
    (status = 422, description = "It does not run", body = Problem, content_type = "application/problem+json")))]
async fn stop(State(server): Shared, Named(name): Named, request: JsonRequest<StopOptions>) -> Accepted<Summary> {
    changed(server, name, Change::Stop(request.body), request.caller).await
}

/// Stop a pipeline and forget it; its checkpoints stay
#[utoipa::path(delete, path = "/pipelines/{name}", params(("name" = String, Path, description = "Its name")), responses(
    (status = 202, description = "It stops, and is not listed any more", body = Summary),
    (status = 404, description = "There is none", body = Problem, content_type = "application/problem+json")))]
async fn delete(State(server): Shared, Named(name): Named, request: JsonRequest<Nothing>) -> Accepted<Summary> {
    changed(server, name, Change::Delete, request.caller).await
}

/// The part of an output that is asked for.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct LogQuery {
    /// Go on with what is printed from now on, later attempts included
    #[serde(default)]
    follow: bool,
    /// Number of the attempt; the newest if it is left out
    attempt: Option<u64>,
    /// For a pipeline on several nodes, the one whose output is read; else that of process 0
    node: Option<String>,
}

/// Read what a pipeline has printed: rows of `print`, and log lines
#[utoipa::path(get, path = "/pipelines/{name}/logs", params(("name" = String, Path, description = "Its name"), LogQuery), responses(
    (status = 200, description = "The last megabytes of its output", body = String, content_type = "text/plain"),
    (status = 404, description = "There is none", body = Problem, content_type = "application/problem+json")))]
async fn logs(State(server): Shared, Named(name): Named, query: Parameters<LogQuery>) -> Result<Response, Failure> {
    let Query(query) = query?;
    let newest = find_pipeline(&server.state(), &name)?.last().map(|last| last.number);
    let attempt = query.attempt.or(newest).unwrap_or(1);
    let node = query.node.as_deref().map(Name::of_node).transpose()?;
    let reading = OutputReader { server, name, attempt, node, from: 0, follow: query.follow };
    let text = [(CONTENT_TYPE, "text/plain; charset=utf-8")];
    Ok((text, Body::from_stream(stream::unfold(reading, OutputReader::next))).into_response())
}

/// A reader of a pipeline's output.
struct OutputReader {
    server: Arc<Server>,
    name: Name,
    attempt: u64,
    node: Option<Name>,
    from: u64,
    follow: bool,
}

impl OutputReader {
    /// The next chunk; none at the end. A reader that follows never ends.
    async fn next(mut self) -> Option<(Result<Bytes>, Self)> {
        loop {
            let state = self.server.state();
            let pipeline = find_pipeline(&state, &self.name).ok()?;
            let follower = pipeline.followers.back().map(|follower| &follower.attempt);
            let attempt = pipeline.attempts.iter().chain(follower).find(|known| known.number == self.attempt);
            if let Some(attempt) = attempt
                && let Some(index) = self.node.as_ref().map_or(Some(0), |node| attempt.index_of(node))
            {
                match self.server.read_output(&self.name, attempt, index, self.from).await {
                    Ok(Chunk { from, bytes }) if !bytes.is_empty() => {
                        self.from = from + bytes.len() as u64;
                        return Some((Ok(bytes.into()), self));
                    }
                    Err(error) if !self.follow => return Some((Err(error), self)),
                    // after an error its node may be back soon, or another attempt begins elsewhere
                    _ => {}
                }
            }
            if !self.follow {
                return None;
            }
            match pipeline.attempts.iter().find(|next| next.number > self.attempt) {
                Some(next) => (self.attempt, self.from) = (next.number, 0),
                None => tokio::time::sleep(FOLLOW_PAUSE).await,
            }
        }
    }
}

#[derive(OpenApi)]
#[openapi(info(
    title = "Highwater",
    description = "Pipelines of a server. A request that changes something is `application/json`, and may be repeated with the same `Idempotency-Key`: it is granted once."
))]
struct Description;

/// Adds token authentication, the default error response, and `Idempotency-Key` for the operations that change a pipeline.
fn describe_common_parts(description: &mut openapi::OpenApi) {
    let content = openapi::Content::new(Some(openapi::Ref::from_schema_name("Problem")));
    let problem = openapi::ResponseBuilder::new()
        .description("The request is refused or has failed")
        .content(PROBLEM, content)
        .build();
    let text =
        openapi::ObjectBuilder::new().schema_type(openapi::Type::String).min_length(Some(1)).max_length(Some(200));
    let key = ParameterBuilder::new().name("Idempotency-Key").parameter_in(ParameterIn::Header).schema(Some(text));
    let key = key.description(Some("A request that is repeated with the same key is granted once")).build();
    let bearer = SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer));
    description.components.get_or_insert_default().add_security_scheme("token", bearer);
    // on loopback, the server's own account needs no token
    description.security =
        Some(vec![SecurityRequirement::default(), SecurityRequirement::new("token", Vec::<String>::new())]);
    let paths = description.paths.paths.values_mut();
    for operation in paths.flat_map(|path| [&mut path.get, &mut path.put, &mut path.post, &mut path.delete]).flatten() {
        operation.responses.responses.insert("default".to_owned(), problem.clone().into());
        if matches!(
            operation.operation_id.as_deref(),
            Some("submit" | "define" | "start" | "repair" | "restart" | "stop" | "delete")
        ) {
            operation.parameters.get_or_insert_default().push(key.clone().into());
        }
    }
}

async fn not_found(received: Received) -> Failure {
    let error = Error::new(ErrorKind::NotFound, format!("there is nothing at {}", received.uri().path()))
        .with_cause(Cause::UnknownRoute);
    error.help("/api/v1/openapi.json describes what there is").into()
}

async fn not_allowed(received: Received) -> Failure {
    let error = Error::invalid(format!("{} does not allow the method {}", received.uri().path(), received.method()));
    failure(&error.help("/api/v1/openapi.json describes what there is"), StatusCode::METHOD_NOT_ALLOWED)
}

/// The readiness probe. It needs no token, so it does not name pipelines.
async fn ready(State(server): Shared) -> (StatusCode, String) {
    match server.awaited_pipelines().len() {
        0 => (StatusCode::OK, "ready\n".to_owned()),
        count => (StatusCode::SERVICE_UNAVAILABLE, format!("pipelines that are starting or restoring: {count}\n")),
    }
}

/// All routes, and their description.
fn routes(server: Arc<Server>) -> Router {
    let routes = OpenApiRouter::new()
        .routes(routes!(list, submit))
        .routes(routes!(describe, define, delete))
        .routes(routes!(start))
        .routes(routes!(repair))
        .routes(routes!(restart))
        .routes(routes!(stop))
        .routes(routes!(logs))
        .merge(definitions::routes())
        .merge(projects::routes())
        .merge(stored_state::routes())
        .merge(live::routes())
        .merge(nodes::routes());
    let (router, mut description) =
        OpenApiRouter::with_openapi(Description::openapi()).nest("/api/v1", routes).split_for_parts();
    describe_common_parts(&mut description);
    let document = description.to_pretty_json().unwrap_or_default();
    router
        .route_layer(middleware::from_fn(trace::traced))
        .route("/api/v1/openapi.json", get(move || std::future::ready(([(CONTENT_TYPE, JSON)], document.clone()))))
        .route("/livez", get(|| std::future::ready("alive\n")))
        .route("/readyz", get(ready))
        .route("/metrics", get(|State(server): Shared| async move { metrics(&server).await }))
        .merge(page::routes())
        .merge(nodes::between())
        .fallback(not_found)
        .method_not_allowed_fallback(not_allowed)
        .layer(middleware::from_fn_with_state(Arc::clone(&server), authorize::authorize))
        .layer(middleware::from_fn_with_state(Arc::clone(&server), guard))
        .with_state(server)
}

/// Serves the API on `listener`, on up to `connections_max` connections at a time, until the process ends.
///
/// # Errors
/// [`ErrorKind::Unavailable`] if the port or a thread is not available.
pub fn serve(
    server: Arc<Server>,
    vocabulary: LazyVocabulary,
    listener: TcpListener,
    connections_max: usize,
) -> Result<()> {
    let failed = |error: std::io::Error| {
        Error::new(ErrorKind::Unavailable, format!("the API cannot be served: {error}")).caused_by(error)
    };
    listener.set_nonblocking(true).map_err(failed)?;
    let runtime = local_runtime()?;
    let router = routes(Arc::clone(&server)).layer(Extension(Arc::new(vocabulary)));
    let network = server.network.clone();
    let serve = move || {
        let served = runtime.block_on(async {
            tokio::spawn(history::record(Arc::clone(&server)));
            tokio::spawn(readiness::watch(Arc::clone(&server)));
            tokio::spawn(memory::adjust_shares(Arc::clone(&server)));
            tokio::spawn(handover::watch(Arc::clone(&server)));
            tokio::spawn(retained_logs::measure(Arc::clone(&server)));
            tokio::spawn(sweep::run(Arc::clone(&server)));
            tokio::spawn(peers::send_heartbeats(server));
            connections::serve(tokio::net::TcpListener::from_std(listener)?, router, connections_max, &network).await;
            std::io::Result::Ok(())
        });
        if let Err(error) = served {
            tracing::error!("the API is not served any more: {error}");
        }
    };
    std::thread::Builder::new().name("api".into()).spawn(serve).map_err(failed)?;
    Ok(())
}
