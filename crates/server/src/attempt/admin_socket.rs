//! The admin socket of a pipeline's process: HTTP on a Unix socket, through which its server fetches statistics and
//! queries views.
//!
//! ```text
//! GET /metrics, /healthz    as with --metrics-port
//! GET /facts                the facts of this process
//! GET /transactions         answers when the facts have the open transactions of this moment
//! GET /samples              late rows and refused records of all processes; /samples/own those of this one
//! GET /views                the materialized views
//! POST /query               {sql}: the rows of one epoch
//! POST /arrow               {wanted, sql}: rows, or only their schema, as an Arrow IPC stream of one batch
//! GET /subscribe?sql=…      the rows of a view and then its changes, as server-sent events
//! ```
//! A run of several processes has an admin socket for each. The views are in process 0.
//!
//! Clients never block the pipeline. A subscriber that leaves pending events unread for too long is disconnected, and
//! its buffered changes are dropped.

use crate::api::http::{Failure, Json, JsonRequest, blocking, failure};
use crate::api::problem::Problem;
use crate::diagnosis::transactions::TransactionMonitor;
use crate::model::rows::{Column, columns_of, diff_of, rows_json};
use crate::model::samples::Samples;
use arrow::datatypes::{Field, Schema};
use arrow::ipc::writer::StreamWriter;
use axum::Router;
use axum::body::{Body, Bytes, to_bytes};
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::{Method, Request, StatusCode};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use futures_util::stream;
use highwater_core::batch::{Batch, from_arrow};
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use highwater_core::tasks::local_runtime;
use highwater_core::time::{Clock, SystemClock, format_micros};
use highwater_pgwire::ResultKind;
use highwater_runtime::Running;
use highwater_runtime::metrics::Metrics;
use highwater_runtime::metrics::facts::Facts;
use highwater_runtime::views::{self, Subscription, Views};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use serde::{Deserialize, Serialize};
use std::convert::Infallible;
use std::fs;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::timeout;
use utoipa::{IntoParams, ToSchema};

/// Queries that run at the same time; others wait.
const QUERIES_MAX: usize = 4;

/// Subscriptions that are open at the same time; others are refused.
const SUBSCRIPTIONS_MAX: usize = 64;

/// Largest number of rows in a response.
const ROWS_MAX: usize = 100_000;

/// Largest response in Arrow's format.
const ARROW_BYTES_MAX: usize = 128 << 20;

/// Largest number of rows in an event of a subscription.
const EVENT_ROWS_MAX: usize = 5_000;

/// Events that wait for a subscriber before the next one is made.
const EVENTS_MAX: usize = 4;

/// Maximum time for which a subscriber may leave pending events unread.
const STALL_MAX: Duration = Duration::from_secs(20);

/// Interval at which a closed connection is detected, and at which an idle subscription reports its epoch.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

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
}

/// Parameters of a subscription.
#[derive(Debug, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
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
            work(&self.views, &canceled)
        })
        .await
    }

    fn routes(self) -> Router {
        Router::new()
            .route("/views", get(list))
            .route("/query", post(query))
            .route("/arrow", post(query_arrow))
            .route("/subscribe", get(subscribe))
            .with_state(self)
    }
}

/// The path of the admin socket of process `process`, if that of process 0 is `first`.
pub fn path_of(first: &Path, process: usize) -> PathBuf {
    match process {
        0 => first.to_owned(),
        process => first.with_extension(process.to_string()),
    }
}

/// Opens the admin socket of `running`, a run of `processes` processes on this machine, at `path`. `routes` has the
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
        Json(Facts { processes, open_transactions, ..metrics.facts() })
    });
    let routes = routes.route("/facts", facts).merge(sample_routes(path, processes, running.metrics()));
    serve(path, AdminState::new(views, STALL_MAX).routes().merge(routes))
}

/// The routes for samples. Process 0, whose admin socket is at `path`, collects the samples of the other processes.
fn sample_routes(path: &Path, processes: usize, metrics: Arc<Metrics>) -> Router {
    metrics.samples.enable_late_rows();
    let others: Vec<PathBuf> = (1..processes).map(|process| path_of(path, process)).collect();
    let own = |State(metrics): State<Arc<Metrics>>| std::future::ready(Json(metrics.samples.lock().clone()));
    let all = move |State(metrics): State<Arc<Metrics>>| async move {
        let mut all = metrics.samples.lock().clone();
        for other in others {
            let result = read(&other, "/samples/own").await;
            all.merge(result.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default());
        }
        Json(Samples::from(all))
    };
    Router::new().route("/samples", get(all)).route("/samples/own", get(own)).with_state(metrics)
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
    let runtime = local_runtime()?;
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
        let result = views.query_until(&request.body.sql, canceled)?;
        if result.rows() > ROWS_MAX {
            return Err(Error::invalid(format!(
                "the answer has {} rows, and at most {ROWS_MAX} are sent",
                result.rows()
            ))
            .help("add a WHERE or a LIMIT, or subscribe, which gives rows piece by piece"));
        }
        let rows = rows_json(&result.whole()?, false)?;
        let columns = json(&columns_of(&result.schema))?;
        let watermark = json(&result.watermark.moment().map(format_micros))?;
        Ok(format!("{{\"epoch\":{},\"watermark\":{watermark},\"columns\":{columns},\"rows\":{rows}}}", result.epoch))
    });
    Ok(([(CONTENT_TYPE, "application/json")], response.await?).into_response())
}

async fn query_arrow(State(admin): State<AdminState>, request: JsonRequest<ArrowQuery>) -> Result<Response, Failure> {
    let ArrowQuery { wanted, sql } = request.body;
    let empty = |schema: Schema| arrow_stream(&Batch::new_empty(Arc::new(schema)));
    let bytes = match wanted {
        ResultKind::Rows => {
            admin.run(move |views, canceled| arrow_stream(&views.query_until(&sql, canceled)?.whole()?)).await?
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
    if bytes.len() > ARROW_BYTES_MAX {
        let message = format!(
            "the answer has {} MiB, and at most {} are sent",
            bytes.len().div_ceil(1 << 20),
            ARROW_BYTES_MAX >> 20
        );
        return Err(Error::invalid(message).help("add a WHERE or a LIMIT, or select fewer columns"));
    }
    Ok(bytes)
}

async fn subscribe(
    State(admin): State<AdminState>,
    request: Result<Query<SubscriptionQuery>, QueryRejection>,
) -> Result<Response, Failure> {
    let Query(SubscriptionQuery { sql }) = request?;
    let permit = admin.subscriptions.try_acquire_owned().map_err(|_| {
        let error = Error::unavailable(format!(
            "{SUBSCRIPTIONS_MAX} subscriptions of the pipeline are open, which is the limit"
        ));
        failure(&error.help("close one, or query the view instead"), StatusCode::TOO_MANY_REQUESTS)
    })?;
    let views = admin.views;
    let subscription = blocking(move || views.subscribe(&sql)).await?;
    let (events, taken) = mpsc::channel(EVENTS_MAX);
    let last = Arc::new(Mutex::new(None));
    tokio::spawn(stream_events(subscription, events, Arc::clone(&last), admin.stall_max, permit));
    let events = stream::unfold((taken, last), |(mut taken, last)| async {
        let event = match taken.recv().await {
            Some(event) => event,
            None => lock(&last).take()?,
        };
        Some((Ok::<Event, Infallible>(event), (taken, last)))
    });
    Ok(Sse::new(events).keep_alive(KeepAlive::default()).into_response())
}

/// Sends the events of `subscription` until it or its subscriber ends. `last` takes an error, which is sent after the buffered events.
async fn stream_events(
    mut subscription: Subscription,
    events: mpsc::Sender<Event>,
    last: Arc<Mutex<Option<Event>>>,
    stall_max: Duration,
    _permit: OwnedSemaphorePermit,
) {
    let clock = SystemClock::default();
    let (mut changed, mut last_sent) = (true, clock.monotonic());
    while !subscription.ended() && !events.is_closed() {
        let wait = move || {
            let event = subscription.poll(PROGRESS_INTERVAL);
            (subscription, event)
        };
        let Ok((back, event)) = tokio::task::spawn_blocking(wait).await else { return };
        subscription = back;
        let ready: Result<Vec<Event>> = match event {
            Ok(None) => continue,
            Ok(Some(views::Event::Changes { epoch, rows })) => {
                changed = true;
                let chunks = (0..rows.num_rows()).step_by(EVENT_ROWS_MAX);
                let chunks = chunks.map(|from| rows.slice(from, EVENT_ROWS_MAX.min(rows.num_rows() - from)));
                chunks.map(|chunk| changes(epoch, &chunk)).collect()
            }
            Ok(Some(views::Event::Progress { epoch, watermark })) => {
                let now = clock.monotonic();
                if !changed && !subscription.ended() && now.saturating_sub(last_sent) < PROGRESS_INTERVAL {
                    continue;
                }
                (changed, last_sent) = (false, now);
                json(&watermark.moment().map(format_micros)).map(|watermark| {
                    let data = format!("{{\"epoch\":{epoch},\"watermark\":{watermark}}}");
                    vec![Event::default().event("epoch").data(data)]
                })
            }
            Err(error) => Err(error),
        };
        let failed = match ready {
            Ok(ready) => send_events(&events, ready, stall_max).await,
            Err(error) => Err(error),
        };
        if let Err(error) = failed {
            let text = json(&Problem::of(&error)).unwrap_or_default();
            *lock(&last) = Some(Event::default().event("problem").data(text));
            return;
        }
    }
}

/// Sends events to a subscriber. A closed connection is no error.
async fn send_events(events: &mpsc::Sender<Event>, ready: Vec<Event>, stall_max: Duration) -> Result<()> {
    for event in ready {
        if timeout(stall_max, events.send(event)).await.is_err() {
            let waited = humantime::format_duration(stall_max);
            return Err(Error::unavailable(format!("the subscriber has read nothing for {waited}"))
                .help("subscribe again: a new subscription begins with the view's current rows"));
        }
    }
    Ok(())
}

fn changes(epoch: u64, rows: &Batch) -> Result<Event> {
    let (columns, diff) = (json(&columns_of(&rows.schema()))?, json(&diff_of(rows))?);
    let rows = rows_json(rows, true)?;
    let data = format!("{{\"epoch\":{epoch},\"columns\":{columns},\"rows\":{rows},\"diff\":{diff}}}");
    Ok(Event::default().event("rows").data(data))
}

fn json(value: &impl Serialize) -> Result<String> {
    serde_json::to_string(value).map_err(|error| Error::internal(error.to_string()))
}

/// Forwards a request to the process behind the admin socket at `path`, and returns its response as a stream.
///
/// # Errors
/// [`ErrorKind::Unavailable`](highwater_core::error::ErrorKind::Unavailable) if the process does not respond.
pub async fn send_request(path: &Path, request: Request<Body>) -> Result<Response> {
    let unavailable = |error: &dyn std::fmt::Display| {
        tracing::debug!(%error, "{} does not answer", path.display());
        Error::unavailable("the pipeline's process does not answer")
            .help("it may be about to start or to end: try again, or look at `highwater ls`")
    };
    let connection = tokio::net::UnixStream::connect(path).await.map_err(|error| unavailable(&error))?;
    exchange(connection, request).await.map_err(|error| unavailable(&error))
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

/// The reason why the facts of a run are not known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NoFacts {
    /// A process has no admin socket: it is starting or exiting.
    Absent,
    /// A process has an admin socket, and does not respond in time.
    #[serde(rename = "Silent")]
    Unresponsive {
        /// Index of the process in the run.
        process: usize,
        /// The process id.
        pid: Option<i32>,
    },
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

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_builtin::Builtin;
    use highwater_runtime::{self as runtime, Workers};
    use highwater_sql::{self as sql, Text};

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
