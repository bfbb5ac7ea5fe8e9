//! The port for SQL clients: gives [`highwater_pgwire`] this server's pipelines, certificates and tokens.

pub use highwater_pgwire::Access;

use crate::admin_socket::{ArrowQuery, ChangeLine, SubscriptionQuery};
use crate::api::forward;
use crate::cluster::record::Name;
use crate::node::{Network, Server};
use crate::problem::Problem;
use crate::tokens::Role;
use axum::body::{Body, BodyDataStream};
use axum::http::Method;
use axum::response::IntoResponse;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::BytesMut;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use highwater_core::error::Result;
use highwater_core::time::Clock;
use highwater_pgwire::{
    ArrowStream, Change, ChangeStream, PasswordCheck, Pipelines, QueryError, ResultKind, TlsSource,
};
use highwater_plan::views::QueryOptions;
use highwater_runtime::process::memory::container_limit;
use serde::Serialize;
use std::fmt::Display;
use std::sync::Arc;

/// Limit for the description of a failed query, which may quote the query.
const PROBLEM_BYTES_MAX: usize = 16 << 20;

/// The requirements of the server's API, for SQL clients. A token of any role may read.
pub fn access_of(network: &Network) -> Access {
    let tls = network.tls.clone();
    let tokens = network.tokens.clone();
    Access {
        admits_owner: network.admits_owner,
        token_advice: tokens.as_ref().filter(|_| network.admits_owner).map(|tokens| tokens.advice(Role::Read)),
        tls: tls.map(|tls| Arc::new(move || Arc::clone(&tls.configs().public)) as TlsSource),
        accepts: tokens.map(|tokens| Arc::new(move |token: &str| tokens.find(token).is_some()) as PasswordCheck),
    }
}

/// Serves PostgreSQL's clients at `listener` until the process ends.
///
/// # Errors
/// As [`highwater_pgwire::serve`].
pub fn serve(server: Arc<Server>, listener: std::net::TcpListener, access: Access) -> Result<()> {
    highwater_pgwire::serve(Arc::new(ClusterPipelines(server)), listener, access)
}

/// The pipelines of all nodes, as one server reaches them.
struct ClusterPipelines(Arc<Server>);

impl Pipelines for ClusterPipelines {
    fn clock(&self) -> &dyn Clock {
        self.0.clock.as_ref()
    }

    fn memory_limit(&self) -> Option<u64> {
        container_limit()
    }

    fn names(&self) -> Vec<String> {
        self.0.state().listed().map(|(name, _)| name.to_string()).collect()
    }

    fn query<'a>(
        &'a self,
        pipeline: &'a str,
        wanted: ResultKind,
        sql: &'a str,
        time_zone: &'a str,
    ) -> BoxFuture<'a, Result<ArrowStream, QueryError>> {
        Box::pin(async move {
            let options = QueryOptions { postgres_time_zone: Some(time_zone.to_owned()) };
            let body = self.post(pipeline, "/arrow", ArrowQuery { wanted, sql: sql.to_owned(), options }).await?;
            Ok(body.into_data_stream().map_err(unanswered).boxed())
        })
    }

    fn subscribe<'a>(
        &'a self,
        pipeline: &'a str,
        sql: &'a str,
        time_zone: &'a str,
    ) -> BoxFuture<'a, Result<ChangeStream, QueryError>> {
        Box::pin(async move {
            // The time zone is in the path, because a node refuses the fields of a body that it does not know.
            let time_zone: String = form_urlencoded::byte_serialize(time_zone.as_bytes()).collect();
            let path = format!("/changes?postgres_time_zone={time_zone}");
            let body = self.post(pipeline, &path, SubscriptionQuery { sql: sql.to_owned() }).await?;
            Ok(stream::try_unfold((body.into_data_stream(), BytesMut::new()), next_change).boxed())
        })
    }
}

impl ClusterPipelines {
    /// Sends `request` to the process of `pipeline`, and returns the body of a successful response.
    async fn post(&self, pipeline: &str, path: &str, request: impl Serialize) -> Result<Body, QueryError> {
        let pipeline = Name::new(pipeline).map_err(unanswered)?;
        let request = serde_json::to_string(&request).map_err(unanswered)?;
        let response = forward(&self.0, &pipeline, Method::POST, path, request).await.into_response();
        let status = response.status();
        if status.is_success() {
            return Ok(response.into_body());
        }
        let body = axum::body::to_bytes(response.into_body(), PROBLEM_BYTES_MAX).await.map_err(unanswered)?;
        Err(failed(serde_json::from_slice(&body).map_err(|_| unanswered(status))?))
    }
}

/// A response of [`ChangeLine`]s, and the bytes that were read beyond the last line.
type Lines = (BodyDataStream, BytesMut);

/// Reads the next line. A body that breaks off has ended, as it does when the pipeline's process exits.
async fn next_change((mut body, mut buffer): Lines) -> Result<Option<(Change, Lines)>, QueryError> {
    let mut searched = 0;
    let line = loop {
        if let Some(end) = buffer[searched..].iter().position(|byte| *byte == b'\n') {
            break buffer.split_to(searched + end + 1);
        }
        searched = buffer.len();
        let Some(Ok(chunk)) = body.next().await else { return Ok(None) };
        buffer.extend_from_slice(&chunk);
    };
    let change = match serde_json::from_slice(&line).map_err(unanswered)? {
        ChangeLine::Rows { epoch, arrow } => {
            Change::Rows { epoch, arrow: BASE64_STANDARD.decode(arrow).map_err(unanswered)? }
        }
        ChangeLine::Epoch(epoch) => Change::Progress(epoch),
        ChangeLine::Problem(problem) => return Err(failed(*problem)),
    };
    Ok(Some((change, (body, buffer))))
}

fn failed(problem: Problem) -> QueryError {
    let position = problem.place.map(|place| (place.line as u64, place.column as u64));
    QueryError::Failed {
        kind: problem.title,
        cause: problem.cause,
        message: problem.detail,
        help: problem.help,
        position,
    }
}

fn unanswered(cause: impl Display) -> QueryError {
    QueryError::Unanswered(cause.to_string())
}
