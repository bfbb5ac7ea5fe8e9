//! Subscriptions of views: as server-sent events for the API, and as lines with Arrow's format for SQL clients.
//!
//! Clients never block the pipeline. A subscriber of the API that leaves pending events unread for too long is disconnected, and its
//! buffered changes are dropped.

use super::{AdminState, SubscriptionQuery, arrow_stream, unless_failed};
use crate::http::{Failure, JsonRequest, Parameters, blocking, failure, to_json};
use crate::model::rows::{columns_of, diff_of, rows_json};
use crate::problem::Problem;
use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::sse::{self, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use futures_util::{Stream, StreamExt, stream};
use highwater_core::batch::Batch;
use highwater_core::error::{Error, Result};
use highwater_core::time::{Clock, Epoch, SystemClock, format_micros};
use highwater_plan::views::QueryOptions;
use highwater_runtime::views::{Event, Subscription};
use serde::{Deserialize, Serialize};
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

/// Subscriptions that are open at the same time; others are refused.
pub(super) const SUBSCRIPTIONS_MAX: usize = 64;

/// Maximum time for which a subscriber may leave pending events unread.
pub(super) const STALL_MAX: Duration = Duration::from_secs(20);

/// Largest number of rows in an event.
const EVENT_ROWS_MAX: usize = 5_000;

/// Events that wait for a subscriber before the next one is made.
const EVENTS_MAX: usize = 4;

/// Interval at which a closed connection is detected, and at which an idle subscription reports its epoch.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// A line of `POST /changes`, as JSON. The first one has no rows, and tells the columns.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ChangeLine {
    /// Changes of an epoch.
    Rows {
        /// The epoch.
        epoch: Epoch,
        /// An Arrow IPC stream of one batch whose last column is the weight, in Base64.
        arrow: String,
    },
    /// All changes up to the end of this epoch have been sent.
    Epoch(Epoch),
    /// The error that ends the subscription.
    Problem(Box<Problem>),
}

/// Serves `GET /subscribe`.
pub(super) async fn events(
    State(admin): State<AdminState>,
    request: Parameters<SubscriptionQuery>,
) -> Result<Response, Failure> {
    let (_, events) = subscribe(admin, request?.0.sql).await?;
    let problem =
        |error| sse::Event::default().event("problem").data(to_json(&Problem::of(&error)).unwrap_or_default());
    Ok(Sse::new(encoded(events, event_of, problem)).keep_alive(KeepAlive::default()).into_response())
}

/// Serves `POST /changes`. A cursor may take longer for one event than any limit, so the SQL port decides when its client has stalled.
pub(super) async fn lines(
    State(admin): State<AdminState>,
    options: Parameters<QueryOptions>,
    request: JsonRequest<SubscriptionQuery>,
) -> Result<Response, Failure> {
    let admin = AdminState { views: admin.views.with_options(options?.0), ..admin };
    let (no_rows, events) = subscribe(AdminState { stall_max: Duration::MAX, ..admin }, request.body.sql).await?;
    let events = stream::iter([Ok(Event::Changes { epoch: 0, rows: no_rows })]).chain(events);
    let problem = |error| to_json(&ChangeLine::Problem(Problem::of(&error).into())).unwrap_or_default() + "\n";
    Ok(([(CONTENT_TYPE, "application/x-ndjson")], Body::from_stream(encoded(events, line_of, problem))).into_response())
}

/// Encodes `events`, and ends after the first error.
fn encoded<T>(
    events: impl Stream<Item = Result<Event>>,
    encode: fn(Event) -> Result<T>,
    problem: fn(Error) -> T,
) -> impl Stream<Item = Result<T, Infallible>> {
    stream::unfold(Some(Box::pin(events)), move |events| async move {
        let mut events = events?;
        Some(match events.next().await?.and_then(encode) {
            Ok(item) => (Ok(item), Some(events)),
            Err(error) => (Ok(problem(error)), None),
        })
    })
}

fn event_of(event: Event) -> Result<sse::Event> {
    Ok(match event {
        Event::Changes { epoch, rows } => {
            let (columns, diff) = (to_json(&columns_of(&rows.schema()))?, to_json(&diff_of(&rows))?);
            let rows = rows_json(&rows, true)?;
            let data = format!("{{\"epoch\":{epoch},\"columns\":{columns},\"rows\":{rows},\"diff\":{diff}}}");
            sse::Event::default().event("rows").data(data)
        }
        Event::Progress { epoch, watermark } => {
            let watermark = to_json(&watermark.moment().map(format_micros))?;
            sse::Event::default().event("epoch").data(format!("{{\"epoch\":{epoch},\"watermark\":{watermark}}}"))
        }
    })
}

fn line_of(event: Event) -> Result<String> {
    let line = match event {
        Event::Changes { epoch, rows } => {
            ChangeLine::Rows { epoch, arrow: BASE64_STANDARD.encode(arrow_stream(&rows)?) }
        }
        Event::Progress { epoch, .. } => ChangeLine::Epoch(epoch),
    };
    Ok(to_json(&line)? + "\n")
}

/// Opens a subscription. Returns an empty batch with its columns, and its events; an error comes after those that were buffered.
async fn subscribe(admin: AdminState, sql: String) -> Result<(Batch, impl Stream<Item = Result<Event>>), Failure> {
    let AdminState { views, subscriptions, stall_max, .. } = admin;
    let permit = subscriptions.try_acquire_owned().map_err(|_| {
        let error = Error::unavailable(format!(
            "{SUBSCRIPTIONS_MAX} subscriptions of the pipeline are open, which is the limit"
        ));
        failure(&error.help("close one, or query the view instead"), StatusCode::TOO_MANY_REQUESTS)
    })?;
    let open = move || views.subscribe(&sql).map_err(|error| unless_failed(&views, error));
    let subscription = blocking(open).await?.in_batches();
    let no_rows = Batch::new_empty(subscription.schema());
    let (sender, mut receiver) = mpsc::channel(EVENTS_MAX);
    let (report_end, end) = oneshot::channel();
    tokio::spawn(async move {
        let _permit = permit;
        // a subscriber that has gone needs no report
        let _ = report_end.send(send_events(subscription, sender, stall_max).await);
    });
    let events = stream::poll_fn(move |context| receiver.poll_recv(context)).map(Ok);
    let error = stream::once(end).filter_map(|end| std::future::ready(end.ok().and_then(Result::err).map(Err)));
    Ok((no_rows, events.chain(error)))
}

/// Sends the events of `subscription` until it or its subscriber ends.
async fn send_events(mut subscription: Subscription, events: mpsc::Sender<Event>, stall_max: Duration) -> Result<()> {
    let clock = SystemClock::default();
    let (mut changed, mut last_sent) = (true, clock.monotonic());
    while !subscription.ended() && !events.is_closed() {
        let wait = move || {
            let event = subscription.poll(PROGRESS_INTERVAL);
            (subscription, event)
        };
        let (back, event) =
            tokio::task::spawn_blocking(wait).await.map_err(|error| Error::internal(error.to_string()))?;
        subscription = back;
        match event? {
            None => {}
            Some(Event::Changes { epoch, rows }) => {
                changed = true;
                for from in (0..rows.num_rows()).step_by(EVENT_ROWS_MAX) {
                    let rows = rows.slice(from, EVENT_ROWS_MAX.min(rows.num_rows() - from));
                    send(&events, Event::Changes { epoch, rows }, stall_max).await?;
                }
            }
            Some(progress @ Event::Progress { .. }) => {
                let now = clock.monotonic();
                if changed || subscription.ended() || now.saturating_sub(last_sent) >= PROGRESS_INTERVAL {
                    (changed, last_sent) = (false, now);
                    send(&events, progress, stall_max).await?;
                }
            }
        }
    }
    Ok(())
}

/// Sends an event to a subscriber. A closed connection is no error.
async fn send(events: &mpsc::Sender<Event>, event: Event, stall_max: Duration) -> Result<()> {
    timeout(stall_max, events.send(event)).await.map(drop).map_err(|_| {
        Error::unavailable(format!("the subscriber has read nothing for {}", humantime::format_duration(stall_max)))
            .help("subscribe again: a new subscription begins with the view's current rows")
    })
}
