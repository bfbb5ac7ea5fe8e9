//! The admin socket of a pipeline's process: HTTP on a Unix socket, through which its server fetches statistics and
//! queries views.
//!
//! ```text
//! GET /metrics, /healthz    as with --metrics-port
//! GET /facts                the facts of this process
//! GET /transactions         answers when the facts have the open transactions of this moment
//! GET /samples              late rows and refused records of all processes; /samples/own those of this node
//! GET /sinks                the newest rows of the sinks of all processes; /sinks/own those of this node
//! GET, POST /memory         the memory that this process uses, and its share of the node
//! GET, POST /handover       the progress of a follower; its admission or promotion
//! GET /views                the materialized views
//! POST /query               {sql}: the rows of one epoch
//! POST /arrow               {wanted, sql, options}: rows, or only their schema, as an Arrow IPC stream of one batch
//! GET /subscribe?sql=…      the rows of a view and then its changes, as server-sent events
//! POST /changes             {sql}: the same in Arrow's format, a ChangeLine on each line; options are in the URL
//! ```
//! A run of several processes has an admin socket for each. The views are in process 0.

mod connections;
mod subscriptions;

pub use crate::diagnosis::why::NoFacts;
pub use subscriptions::ChangeLine;

use crate::diagnosis::transactions::TransactionMonitor;
use crate::http::{Failure, Json, JsonRequest, blocking, to_json};
use crate::model::rows::{Column, columns_of, rows_json};
use crate::model::samples::Samples;
use crate::model::sinks::Sinks;
use arrow::datatypes::{Field, Schema};
use arrow::ipc::writer::StreamWriter;
use axum::Router;
use axum::body::{Body, Bytes, to_bytes};
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::http::{Method, Request};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use futures_util::future::join_all;
use highwater_core::batch::{Batch, from_arrow};
use highwater_core::error::{Cause, Error, Result};
use highwater_core::tasks::local_runtime_with_stack;
use highwater_core::time::format_micros;
use highwater_pgwire::ResultKind;
use highwater_plan::views::QueryOptions;
use highwater_runtime::Running;
use highwater_runtime::metrics::Metrics;
use highwater_runtime::metrics::facts::Facts;
use highwater_runtime::process::usage;
use highwater_runtime::views::{QueryMemory, Views};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fs;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use subscriptions::{STALL_MAX, SUBSCRIPTIONS_MAX};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use utoipa::ToSchema;

/// Queries that run at the same time; others wait.
const QUERIES_MAX: usize = 4;

/// The stack of the threads that run queries. With less, the planner would allocate one for each query.
const STACK_BYTES: usize = 256 << 20;

/// Largest number of rows in a response.
const ROWS_MAX: usize = 100_000;

/// Largest response in Arrow's format.
const ARROW_BYTES_MAX: usize = 128 << 20;

/// The expected size of rows in JSON, as a multiple of that in memory.
const JSON_FACTOR: usize = 3;

/// Timeout for facts and metrics, which a process has in memory.
const FACTS_TIMEOUT: Duration = Duration::from_secs(2);

/// Largest response with facts or metrics. A split takes about 200 bytes.
const FACTS_BYTES_MAX: usize = 64 << 20;

/// A query of views
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ViewQuery {
    /// A SELECT over the materialized views
    #[schema(example = "SELECT * FROM totals ORDER BY total DESC LIMIT 10")]
    pub sql: String,
}

/// A query whose result is returned in Arrow's format.
#[derive(Debug, Serialize, Deserialize)]
pub struct ArrowQuery {
    /// What to return of the query.
    pub wanted: ResultKind,
    /// A SELECT over the materialized views.
    pub sql: String,
    /// The settings of the client.
    #[serde(default)]
    pub options: QueryOptions,
}

/// Parameters of a subscription.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SubscriptionQuery {
    /// The name of a view, or a SELECT of its columns with a WHERE
    pub sql: String,
}

/// A materialized view
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct View {
    /// Name of the view
    pub name: String,
    /// Columns of the view
    pub columns: Vec<Column>,
}

/// The state that the admin socket's handlers share.
#[derive(Clone)]
struct AdminState {
    views: Views,
    queries: Arc<Semaphore>,
    subscriptions: Arc<Semaphore>,
    /// See [`STALL_MAX`].
    stall_max: Duration,
}

impl AdminState {
    fn new(views: Views, stall_max: Duration) -> AdminState {
        let (queries, subscriptions) = (Semaphore::new(QUERIES_MAX), Semaphore::new(SUBSCRIPTIONS_MAX));
        AdminState { views, queries: Arc::new(queries), subscriptions: Arc::new(subscriptions), stall_max }
    }

    /// Runs `work` once a query permit is free. Its flag is set if the client disconnects before the end.
    async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce(&Views, &AtomicBool) -> Result<T> + Send + 'static,
    ) -> Result<T, Failure> {
        struct SetOnDrop(Arc<AtomicBool>);
        impl Drop for SetOnDrop {
            fn drop(&mut self) {
                self.0.store(true, Ordering::Relaxed);
            }
        }
        // the semaphore is never closed
        let permit = self.queries.acquire_owned().await.ok();
        let canceled = Arc::new(AtomicBool::new(false));
        let _guard = SetOnDrop(Arc::clone(&canceled));
        blocking(move || {
            let _permit = permit;
            work(&self.views, &canceled).map_err(|error| unless_failed(&self.views, error))
        })
        .await
    }

    fn routes(self) -> Router {
        Router::new()
            .route("/views", get(list))
            .route("/query", post(query))
            .route("/arrow", post(query_arrow))
            .route("/subscribe", get(subscriptions::events))
            .route("/changes", post(subscriptions::lines))
            .with_state(self)
    }
}

/// The `error` of a query, unless the pipeline has failed. A client would take the pipeline's error for a mistake in its query.
fn unless_failed(views: &Views, error: Error) -> Error {
    let Some(failure) = views.failure() else { return error };
    Error::unavailable(format!("the pipeline is ending after an error: {failure}"))
        .help("repeat the query when the pipeline runs again; `highwater status NAME --why` shows its state")
}

/// The path of the admin socket of process `process`, if that of process 0 is `first`.
pub fn path_of(first: &Path, process: usize) -> PathBuf {
    match process {
        0 => first.to_owned(),
        process => first.with_extension(process.to_string()),
    }
}

/// Opens the admin socket of `running`, which answers for `processes` processes on this machine, at `path`. `routes` has the
/// routes for metrics; queries may call the functions registered with `views`. Process 0 has a `monitor`.
///
/// # Errors
/// [`ErrorKind::Unavailable`](highwater_core::error::ErrorKind::Unavailable) if the socket or thread cannot be created.
pub fn open(
    path: &Path,
    running: &Running,
    processes: usize,
    views: Views,
    monitor: Option<Arc<TransactionMonitor>>,
    mut routes: Router,
) -> Result<()> {
    let metrics = running.metrics();
    if let Some(monitor) = monitor.clone() {
        routes = routes.route("/transactions", get(move || monitor.refresh()));
    }
    let facts = get(move || async move {
        let open_transactions = monitor.map(TransactionMonitor::recent).unwrap_or_default();
        let cpu_seconds = usage::cpu_with_subprocesses().ok().map(|time| time.as_secs_f64());
        let memory_bytes = Some(usage::memory_with_subprocesses()).filter(|bytes| *bytes > 0);
        Json(Facts { processes, cpu_seconds, memory_bytes, open_transactions, ..metrics.facts() })
    });
    let routes = routes.route("/facts", facts).merge(sample_routes(path, processes, running.metrics()));
    serve(path, AdminState::new(views, STALL_MAX).routes().merge(routes))
}

/// The routes for samples and for the rows of sinks. The first process of a node, whose admin socket is at `path`, collects those of
/// the node's other processes.
fn sample_routes(path: &Path, processes: usize, metrics: Arc<Metrics>) -> Router {
    type Sampled = State<(Arc<Metrics>, Arc<[PathBuf]>)>;
    metrics.samples.enable_late_rows();
    let own_samples = |State((metrics, others)): Sampled| async move {
        let mut all = metrics.samples.lock().clone();
        read_all(&others, "/samples/own").await.into_iter().for_each(|samples| all.merge(samples));
        Json(all)
    };
    let samples = move |sampled: Sampled| async move { Json(Samples::from(own_samples(sampled).await.0)) };
    let own_sinks = |State((metrics, others)): Sampled| async move {
        Ok::<_, Failure>(Json(
            read_all(&others, "/sinks/own").await.into_iter().fold(Sinks::of(&metrics)?, Sinks::merge),
        ))
    };
    let sinks = move |sampled: Sampled| async move {
        Ok::<_, Failure>(([(CONTENT_TYPE, "application/json")], own_sinks(sampled).await?.0.to_json()))
    };
    Router::new()
        .route("/samples", get(samples))
        .route("/samples/own", get(own_samples))
        .route("/sinks", get(sinks))
        .route("/sinks/own", get(own_sinks))
        .with_state((metrics, (1..processes).map(|process| path_of(path, process)).collect()))
}

/// The answers to a GET of `uri` from those processes behind `sockets` that respond in time.
async fn read_all<T: DeserializeOwned>(sockets: &[PathBuf], uri: &str) -> Vec<T> {
    let answers = join_all(sockets.iter().map(|socket| read(socket, uri))).await;
    answers.into_iter().filter_map(|bytes| serde_json::from_slice(&bytes?).ok()).collect()
}

/// Serves requests at `path` until the process ends.
fn serve(path: &Path, router: Router) -> Result<()> {
    let failed = |error: std::io::Error| {
        Error::unavailable(format!("{}: the server cannot inspect this process: {error}", path.display()))
    };
    // left by a process that was killed
    let _ = fs::remove_file(path);
    let listener = UnixListener::bind(path).map_err(failed)?;
    listener.set_nonblocking(true).map_err(failed)?;
    let runtime = local_runtime_with_stack("query", STACK_BYTES)?;
    // a plain router would be copied for each connection
    let router = router.into_make_service();
    let serve = move || {
        let served =
            runtime.block_on(async { axum::serve(tokio::net::UnixListener::from_std(listener)?, router).await });
        if let Err(error) = served {
            tracing::warn!("the server can no longer inspect this process: {error}");
        }
    };
    std::thread::Builder::new().name("door".into()).spawn(serve).map_err(failed)?;
    Ok(())
}

async fn list(State(admin): State<AdminState>) -> Json<Vec<View>> {
    let views = admin.views.list().into_iter();
    Json(views.map(|view| View { name: view.name, columns: columns_of(&view.schema) }).collect())
}

async fn query(State(admin): State<AdminState>, request: JsonRequest<ViewQuery>) -> Result<Response, Failure> {
    let response = admin.run(move |views, canceled| {
        let (result, mut memory) = views.query_within(&request.body.sql, canceled, |rows, _| check_rows(rows))?;
        memory.resize(result.batches.iter().map(|rows| rows.get_array_memory_size() * JSON_FACTOR).sum())?;
        let rows = rows_json(&result.whole()?, false)?;
        let columns = to_json(&columns_of(&result.schema))?;
        let watermark = to_json(&result.watermark.moment().map(format_micros))?;
        let text =
            format!("{{\"epoch\":{},\"watermark\":{watermark},\"columns\":{columns},\"rows\":{rows}}}", result.epoch);
        UnsentResult::body(text.into_bytes(), memory)
    });
    Ok(([(CONTENT_TYPE, "application/json")], response.await?).into_response())
}

async fn query_arrow(State(admin): State<AdminState>, request: JsonRequest<ArrowQuery>) -> Result<Response, Failure> {
    let ArrowQuery { wanted, sql, options } = request.body;
    let admin = AdminState { views: admin.views.with_options(options), ..admin };
    let empty = |schema: Schema| arrow_stream(&Batch::new_empty(Arc::new(schema))).map(Bytes::from);
    let bytes = match wanted {
        ResultKind::Rows => {
            let response = admin.run(move |views, canceled| {
                let (result, memory) = views.query_within(&sql, canceled, |_, bytes| check_arrow_bytes(bytes))?;
                UnsentResult::body(arrow_stream(&result.whole()?)?, memory)
            });
            response.await?
        }
        ResultKind::Columns => admin.run(move |views, _| empty(views.describe(&sql)?)).await?,
        ResultKind::Parameters => admin.run(move |views, _| empty(views.parameters(&sql))).await?,
        ResultKind::Views => {
            let views = admin
                .views
                .list()
                .into_iter()
                .map(|view| Field::new_struct(view.name, view.schema.fields().clone(), true));
            empty(Schema::new(views.collect::<Vec<_>>()))?
        }
    };
    Ok(([(CONTENT_TYPE, "application/vnd.apache.arrow.stream")], bytes).into_response())
}

fn arrow_stream(rows: &Batch) -> Result<Vec<u8>> {
    let mut writer = StreamWriter::try_new(Vec::new(), &rows.schema()).map_err(from_arrow)?;
    let bytes = writer.write(rows).and_then(|()| writer.into_inner()).map_err(from_arrow)?;
    check_arrow_bytes(bytes.len())?;
    Ok(bytes)
}

fn check_rows(rows: usize) -> Result<()> {
    if rows > ROWS_MAX {
        let message = format!("the answer has {rows} rows or more, and at most {ROWS_MAX} are sent");
        return Err(Error::invalid(message)
            .with_cause(Cause::AnswerTooLarge)
            .help("add a WHERE or a LIMIT, or subscribe, which gives rows piece by piece"));
    }
    Ok(())
}

fn check_arrow_bytes(bytes: usize) -> Result<()> {
    if bytes > ARROW_BYTES_MAX {
        let [mebibytes, limit] = [bytes, ARROW_BYTES_MAX].map(|bytes| bytes.div_ceil(1 << 20));
        let message = format!("the answer has {mebibytes} MiB or more, and at most {limit} are sent");
        return Err(Error::invalid(message)
            .with_cause(Cause::AnswerTooLarge)
            .help("add a WHERE or a LIMIT, or select fewer columns"));
    }
    Ok(())
}

/// An encoded result. It counts against the memory for queries until its client has read it or has gone.
struct UnsentResult {
    bytes: Vec<u8>,
    _memory: QueryMemory,
}

impl UnsentResult {
    fn body(bytes: Vec<u8>, mut memory: QueryMemory) -> Result<Bytes> {
        memory.resize(bytes.len())?;
        Ok(Bytes::from_owner(UnsentResult { bytes, _memory: memory }))
    }
}

impl AsRef<[u8]> for UnsentResult {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Forwards a request to the process behind the admin socket at `path`, and returns its response as a stream.
///
/// # Errors
/// [`ErrorKind::Unavailable`](highwater_core::error::ErrorKind::Unavailable) if the process does not respond.
pub async fn send_request(path: &Path, request: Request<Body>) -> Result<Response> {
    connections::send(path, request).await.map_err(|error| {
        tracing::debug!(%error, "{} does not answer", path.display());
        Error::unavailable("the pipeline's process does not answer")
            .help("it may be starting or stopping: try again, or check `highwater status`")
    })
}

/// Sends a request over `connection`, and returns its response as a stream.
pub async fn exchange(
    connection: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Request<Body>,
) -> hyper::Result<Response> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(connection)).await?;
    // it ends when the response was read, or is dropped
    tokio::spawn(connection);
    Ok(sender.send_request(request).await?.map(Body::new))
}

/// The facts of the run whose process 0 has its admin socket at `path`.
///
/// # Errors
/// If one of its processes does not respond: sums over the others would be wrong.
pub async fn facts(path: &Path) -> Result<Facts, NoFacts> {
    let mut all = vec![facts_of(path, 0).await?];
    for process in 1..all[0].processes {
        all.push(facts_of(path, process).await?);
    }
    Facts::merged(all).ok_or(NoFacts::Absent)
}

async fn facts_of(first: &Path, process: usize) -> Result<Facts, NoFacts> {
    let connection =
        tokio::net::UnixStream::connect(path_of(first, process)).await.map_err(|error| match error.kind() {
            // the backlog of its admin socket is full
            std::io::ErrorKind::WouldBlock => NoFacts::Unresponsive { process, pid: None },
            _ => NoFacts::Absent,
        })?;
    let pid = connection.peer_cred().ok().and_then(|peer| peer.pid());
    let result = timeout(FACTS_TIMEOUT, get_bytes(connection, "/facts"))
        .await
        .map_err(|_| NoFacts::Unresponsive { process, pid })?;
    result.and_then(|bytes| serde_json::from_slice(&bytes).ok()).ok_or(NoFacts::Absent)
}

/// True if there is an admin socket at `path`, and it gives no response within `limit`.
pub async fn is_unresponsive(path: &Path, limit: Duration) -> bool {
    match tokio::net::UnixStream::connect(path).await {
        Ok(connection) => timeout(limit, get_bytes(connection, "/healthz")).await.is_err(),
        // its backlog is full
        Err(error) => error.kind() == std::io::ErrorKind::WouldBlock,
    }
}

async fn get_bytes(connection: tokio::net::UnixStream, uri: &str) -> Option<Bytes> {
    let request = Request::builder().method(Method::GET).uri(uri).body(Body::empty()).ok()?;
    let result = exchange(connection, request).await.ok().filter(|result| result.status().is_success())?;
    to_bytes(result.into_body(), FACTS_BYTES_MAX).await.ok()
}

/// Reads `uri`, facts or metrics, from the process behind the admin socket at `path`. None if it does not respond in time.
pub async fn read(path: &Path, uri: &str) -> Option<Bytes> {
    let connection = tokio::net::UnixStream::connect(path).await.ok()?;
    timeout(FACTS_TIMEOUT, get_bytes(connection, uri)).await.ok()?
}

/// Posts `body` to `uri` of the process behind the admin socket at `path`. False if it does not confirm that in time.
pub(crate) async fn write(path: &Path, uri: &str, body: &impl Serialize) -> bool {
    let body = Body::from(to_json(body).unwrap_or_default());
    let Ok(request) = Request::post(uri).header(CONTENT_TYPE, "application/json").body(body) else { return false };
    matches!(timeout(FACTS_TIMEOUT, send_request(path, request)).await, Ok(Ok(response)) if response.status().is_success())
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_builtin::Builtin;
    use highwater_core::tasks::local_runtime;
    use highwater_core::time::SystemClock;
    use highwater_runtime::{self as runtime, Workers};
    use highwater_sql::{self as sql, Text};

    #[test]
    fn the_views_of_a_failing_pipeline_are_unavailable() {
        let sql = "CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '10');
            CREATE MATERIALIZED VIEW total AS SELECT count(*) AS n FROM numbers;";
        let plan = sql::plan(Text { name: "total", sql }, &[], &Builtin::default()).unwrap();
        let running = runtime::start(plan, Workers::Threads(1), None, Arc::new(SystemClock::default())).unwrap();
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("door");
        serve(&path, AdminState::new(running.views(), STALL_MAX).routes()).unwrap();
        running.control().fail(Error::data("Divide by zero"));
        running.wait().1.unwrap_err();

        let query = Request::post("/query").header(CONTENT_TYPE, "application/json");
        let query = query.body(Body::from(r#"{"sql": "SELECT * FROM total"}"#));
        for request in [query, Request::get("/subscribe?sql=total").body(Body::empty())] {
            let response = local_runtime().unwrap().block_on(send_request(&path, request.unwrap())).unwrap();
            assert_eq!(response.status(), 503);
        }
    }

    #[test]
    fn stalled_subscriber_is_disconnected_without_blocking() {
        let sql = "SET 'tick' = '10 ms';
            CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '100000', 'fields.n.kind' = 'sequence');
            CREATE MATERIALIZED VIEW rests AS SELECT n % 1000 AS rest, count(*) AS times FROM numbers GROUP BY n % 1000;";
        let plan = sql::plan(Text { name: "rests", sql }, &[], &Builtin::default()).unwrap();
        let running = runtime::start(plan, Workers::Threads(1), None, Arc::new(SystemClock::default())).unwrap();
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("door");
        let admin = AdminState::new(running.views(), Duration::from_millis(200));
        let open = Arc::clone(&admin.subscriptions);
        serve(&path, admin.routes()).unwrap();
        let client = local_runtime().unwrap();
        client.block_on(async {
            let request = Request::builder().uri("/subscribe?sql=rests").body(Body::empty()).unwrap();
            let result = send_request(&path, request).await.unwrap();
            assert_eq!(open.available_permits(), SUBSCRIPTIONS_MAX - 1);
            // the connection buffers some events although the subscriber reads none
            while open.available_permits() < SUBSCRIPTIONS_MAX {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            let text = to_bytes(result.into_body(), usize::MAX).await.unwrap();
            let text = String::from_utf8(text.to_vec()).unwrap();
            let (_, last) = text.trim_end().rsplit_once("\n\n").unwrap();
            assert!(last.starts_with("event: problem") && last.contains("has read nothing for 200ms"), "{last}");
        });
        let (epochs, views) = (running.snapshot().epochs, running.views());
        assert_eq!(views.query("SELECT * FROM rests").unwrap().rows(), 1000);
        while running.snapshot().epochs <= epochs {
            std::thread::sleep(Duration::from_millis(10));
        }
        running.control().stop();
        running.wait().1.unwrap();
    }
}
