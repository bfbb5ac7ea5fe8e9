//! The routes about definitions: to check and preview a new one, and to read a submitted one and its plan.

use super::{Failure, Json, JsonRequest, Masking, Named, Parameters, Shared, SubmissionRequest, blocking, failure};
use crate::cluster::record::Name;
use crate::definition::connections::Connections;
use crate::definition::diff::{Diff, DiffQuery};
use crate::definition::inspect::PlanFormat;
use crate::definition::preview::{Preview, PreviewLimits};
use crate::definition::reconciliation::{ReconcileRequest, Reconciliation};
use crate::definition::submission::{CheckRequest, Checked, Submission};
use crate::definition::upgrade::DryRun;
use crate::model::footprint::Deployed;
use crate::model::vocabulary::{LazyVocabulary, Vocabulary};
use crate::node::Server;
use crate::problem::Problem;
use axum::Extension;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use highwater_core::error::{Error, Result};
use serde::Deserialize;
use std::sync::Arc;
use tokio::sync::{Semaphore, SemaphorePermit};
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

/// Limits concurrent planning processes; further requests wait.
static PLANNERS: Semaphore = Semaphore::const_new(4);

/// Limit of concurrent previews and diffs; further requests get status 429.
const PREVIEWS_MAX: usize = 2;
static PREVIEWS: Semaphore = Semaphore::const_new(PREVIEWS_MAX);

/// Limits concurrent comparisons of copies, which may take hours; further requests wait.
static RECONCILIATIONS: Semaphore = Semaphore::const_new(4);

/// The routes, and their description.
pub fn routes() -> OpenApiRouter<Arc<Server>> {
    OpenApiRouter::new()
        .routes(routes!(check))
        .routes(routes!(vocabulary))
        .routes(routes!(dry_run))
        .routes(routes!(connections))
        .routes(routes!(preview))
        .routes(routes!(diff))
        .routes(routes!(reconcile))
        .routes(routes!(definition))
        .routes(routes!(plan))
        .routes(routes!(topology))
}

/// Runs `work`, which starts a process to plan a definition, once a permit is free.
pub async fn planning<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T, Failure> {
    // the semaphore is never closed
    let permit = PLANNERS.acquire().await.ok();
    blocking(move || {
        let _permit = permit;
        work()
    })
    .await
}

/// Check a definition without running it
#[utoipa::path(post, path = "/check", request_body = CheckRequest, responses(
    (status = 200, description = "Its mistakes, or its plan", body = Checked)))]
async fn check(State(server): Shared, request: JsonRequest<CheckRequest>) -> Result<Json<Checked>, Failure> {
    planning(move || server.check(request.body)).await.map(Json)
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct TopologyQuery {
    /// False leaves out the footprints, which change only with the versions
    footprints: Option<bool>,
    /// True adds the lag of each source, the backlog of each sink and the last checkpoint
    freshness: Option<bool>,
}

/// List the pipelines with the topics, tables and paths that they read and write
///
/// A version that was stored without its footprint is planned at the first request.
#[utoipa::path(get, path = "/topology", params(TopologyQuery), responses(
    (status = 200, description = "All pipelines, by name", body = [Deployed])))]
async fn topology(
    State(server): Shared,
    masking: Masking,
    query: Parameters<TopologyQuery>,
) -> Result<Json<Vec<Deployed>>, Failure> {
    let Query(TopologyQuery { footprints, freshness }) = query?;
    server.refresh_all_outdated().await;
    let shared = Arc::clone(&server);
    // Without footprints nothing is planned, so the request need not queue behind submissions.
    let mut all = if footprints.unwrap_or(true) {
        planning(move || shared.topology(true)).await?
    } else {
        blocking(move || shared.topology(false)).await?
    };
    if freshness.unwrap_or(false) {
        server.add_freshness(&mut all).await;
    }

    let settings = all.iter_mut().flat_map(|deployed| &mut deployed.version.settings);
    settings.for_each(|(name, value)| masking.apply_to_setting(name, value));
    Ok(Json(all))
}

/// List the functions, settings, connectors and options that definitions can use
#[utoipa::path(get, path = "/vocabulary", responses((status = 200, description = "Their names and descriptions", body = Vocabulary)))]
async fn vocabulary(Extension(vocabulary): Extension<Arc<LazyVocabulary>>) -> Result<Response, Failure> {
    blocking(move || Ok(Json::<&Vocabulary>(&vocabulary).into_response())).await
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct DryRunQuery {
    /// Name of the pipeline; else the one that the definition gives it, or that of its file
    name: Option<String>,
}

/// Say which state a submission would keep, without changing anything
#[utoipa::path(post, path = "/dry-run", params(DryRunQuery), request_body = Submission, responses(
    (status = 200, description = "The effect on the pipeline's state", body = DryRun),
    (status = 422, description = "The definition is wrong", body = Problem, content_type = "application/problem+json")))]
async fn dry_run(
    State(server): Shared,
    query: Parameters<DryRunQuery>,
    request: SubmissionRequest,
) -> Result<Json<DryRun>, Failure> {
    let name = query?.name.as_deref().map(Name::new).transpose()?;
    planning(move || server.dry_run(name, &request.body)).await.map(Json)
}

/// Try what a submission needs of other systems, without changing anything
///
/// For each table and the checkpoint store: its address, the identity, and each permission or feature.
#[utoipa::path(post, path = "/connections", params(DryRunQuery), request_body = Submission, responses(
    (status = 200, description = "The findings, also if something is missing", body = Connections),
    (status = 422, description = "The definition is wrong", body = Problem, content_type = "application/problem+json")))]
async fn connections(
    State(server): Shared,
    query: Parameters<DryRunQuery>,
    request: SubmissionRequest,
) -> Result<Json<Connections>, Failure> {
    let name = query?.name.as_deref().map(Name::new).transpose()?;
    planning(move || server.check_connections(name, &request.body)).await.map(Json)
}

/// Run a definition on its live input for some seconds, without writing anything
///
/// No sink is opened, no topic created, no checkpoint written and no offset committed.
#[utoipa::path(post, path = "/preview", params(PreviewLimits), request_body = CheckRequest, responses(
    (status = 200, description = "The first rows that it would write", body = Preview),
    (status = 422, description = "The definition is wrong", body = Problem, content_type = "application/problem+json"),
    (status = 429, description = "Too many previews run", body = Problem, content_type = "application/problem+json")))]
async fn preview(
    State(server): Shared,
    limits: Parameters<PreviewLimits>,
    request: JsonRequest<CheckRequest>,
) -> Result<Json<Preview>, Failure> {
    let limits = limits?.0.checked()?;
    let permit = preview_permit()?;
    let work = move || {
        let _permit = permit;
        server.preview(&server.draft_of(request.body)?, limits)
    };
    blocking(work).await.map(Json)
}

/// Compare a submission with a pipeline's present version, over its recorded epochs
///
/// Both are replayed from the state before these epochs. Nothing is written.
#[utoipa::path(post, path = "/pipelines/{name}/diff",
    params(("name" = String, Path, description = "Name of the pipeline"), DiffQuery), request_body = Submission, responses(
    (status = 200, description = "The rows that would appear, vanish and change", body = Diff),
    (status = 404, description = "There is no such pipeline", body = Problem, content_type = "application/problem+json"),
    (status = 422, description = "The definition is wrong, or the epochs cannot be replayed", body = Problem, content_type = "application/problem+json"),
    (status = 429, description = "Too many previews run", body = Problem, content_type = "application/problem+json")))]
async fn diff(
    State(server): Shared,
    Named(name): Named,
    query: Parameters<DiffQuery>,
    request: SubmissionRequest,
) -> Result<Json<Diff>, Failure> {
    let (Query(query), permit) = (query?, preview_permit()?);
    let work = move || {
        let _permit = permit;
        server.diff(&name, &request.body, &query)
    };
    blocking(work).await.map(Json)
}

/// Compare the copies of a pipeline's mirrors with their source, and optionally repair them
///
/// The response comes when all tables have been read.
#[utoipa::path(post, path = "/pipelines/{name}/reconcile",
    params(("name" = String, Path, description = "Name of the pipeline")), request_body = ReconcileRequest, responses(
    (status = 200, description = "The keys that differ", body = Reconciliation),
    (status = 404, description = "There is no such pipeline", body = Problem, content_type = "application/problem+json"),
    (status = 422, description = "The pipeline has no copies that can be compared", body = Problem, content_type = "application/problem+json")))]
async fn reconcile(
    State(server): Shared,
    Named(name): Named,
    request: JsonRequest<ReconcileRequest>,
) -> Result<Json<Reconciliation>, Failure> {
    let permit = RECONCILIATIONS.acquire().await.ok();
    let work = move || {
        let _permit = permit;
        server.reconcile(&name, &request.body)
    };
    blocking(work).await.map(Json)
}

fn preview_permit() -> Result<SemaphorePermit<'static>, Failure> {
    PREVIEWS.try_acquire().map_err(|_| {
        let error = Error::unavailable(format!("{PREVIEWS_MAX} previews run, which is the limit"));
        failure(&error.help("try again in some seconds"), StatusCode::TOO_MANY_REQUESTS)
    })
}

/// Selects a version of a definition.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct VersionQuery {
    /// Number of the version; the present one if it is left out
    pub version: Option<u64>,
}

/// Selects a version of a definition, and the format of its plan.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct PlanQuery {
    /// Number of the version; the present one if it is left out
    version: Option<u64>,
    #[serde(default)]
    #[param(inline)]
    format: PlanFormat,
}

/// Read a version of a pipeline's definition
#[utoipa::path(get, path = "/pipelines/{name}/definition", params(("name" = String, Path, description = "Name of the pipeline"), VersionQuery),
    responses((status = 200, description = "The text", body = String, content_type = "text/plain"),
    (status = 404, description = "There is no such pipeline or version", body = Problem, content_type = "application/problem+json")))]
async fn definition(
    State(server): Shared,
    Named(name): Named,
    query: Parameters<VersionQuery>,
    masking: Masking,
) -> Result<String, Failure> {
    let version = query?.version;
    let read = move || {
        let (version, _) = server.version_of(&name, version)?;
        server.with_log(|log| log.definition(&name, version))
    };
    let mut text = blocking(read).await?;
    masking.apply(&mut text);
    Ok(text)
}

/// Explain a version of a pipeline's definition
#[utoipa::path(get, path = "/pipelines/{name}/plan", params(("name" = String, Path, description = "Name of the pipeline"), PlanQuery),
    responses((status = 200, description = "The plan, as `highwater show plan` shows it", body = String, content_type = "text/plain"),
    (status = 404, description = "There is no such pipeline or version", body = Problem, content_type = "application/problem+json")))]
async fn plan(
    State(server): Shared,
    Named(name): Named,
    query: Parameters<PlanQuery>,
    masking: Masking,
) -> Result<String, Failure> {
    let Query(PlanQuery { version, format }) = query?;
    let explain = move || {
        let (definition, draft) = server.submitted(&name, version)?;
        let mut text = server.inspect_as(&draft.placed(&name, &definition), format)?.explain;
        match format {
            PlanFormat::Json => masking.apply_to_json(&mut text),
            PlanFormat::Text | PlanFormat::Mermaid => masking.apply(&mut text),
        }
        Ok(text + "\n")
    };
    planning(explain).await
}
