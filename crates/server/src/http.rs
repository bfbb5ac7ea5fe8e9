//! Bodies of requests, responses and failures, as the server's API and the admin sockets of its processes share them.

use crate::cluster::record::Request;
use crate::model::audit::Caller;
use crate::problem::Problem;
use crate::tokens::Principal;
use axum::body::{Body, Bytes, to_bytes};
use axum::extract::rejection::QueryRejection;
use axum::extract::{FromRequest, Query, Request as Received};
use axum::http::header::{CONTENT_TYPE, HeaderName};
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use highwater_checkpoint::seal::checksum;
use highwater_core::error::{Error, Result};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Duration;

pub const JSON: &str = "application/json";

pub const PROBLEM: &str = "application/problem+json";

const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// Time for a client to send the head of its next request, and again for the body.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// A response as JSON.
pub(crate) struct Json<T>(pub T);

impl<T: Serialize> IntoResponse for Json<T> {
    fn into_response(self) -> Response {
        match to_json(&self.0) {
            Ok(text) => ([(CONTENT_TYPE, JSON)], text).into_response(),
            Err(error) => Failure::from(error).into_response(),
        }
    }
}

/// The parameters in a URL. A handler turns their rejection into a [`Failure`].
pub(crate) type Parameters<T> = Result<Query<T>, QueryRejection>;

/// `value` as the body of a request or response.
pub(crate) fn to_json(value: &impl Serialize) -> Result<String> {
    serde_json::to_string(value).map_err(|error| Error::internal(error.to_string()))
}

/// A request that is refused or has failed.
#[derive(Debug)]
pub struct Failure(Box<Problem>);

/// `error` with an HTTP status of its own.
pub fn failure(error: &Error, status: StatusCode) -> Failure {
    Failure(Box::new(Problem::of(error).with_status(status.as_u16())))
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Failure(Box::new(Problem::of(&error)))
    }
}

impl From<QueryRejection> for Failure {
    fn from(rejection: QueryRejection) -> Self {
        Error::invalid(rejection.body_text()).help("/api/v1/openapi.json has the parameters").into()
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.0.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let text = serde_json::to_string(&self.0).unwrap_or_default();
        (status, [(CONTENT_TYPE, PROBLEM)], text).into_response()
    }
}

/// The body of a request, of at most `MIB_MAX` MiB, and its sender. An empty body is an empty object.
pub(crate) struct JsonRequest<T, const MIB_MAX: usize = 4> {
    pub body: T,
    pub caller: Caller,
}

impl<S: Send + Sync, T: DeserializeOwned, const MIB_MAX: usize> FromRequest<S> for JsonRequest<T, MIB_MAX> {
    type Rejection = Failure;

    async fn from_request(received: Received, _: &S) -> Result<Self, Failure> {
        let (parts, body) = received.into_parts();
        let bytes = read_body(body, MIB_MAX, REQUEST_TIMEOUT).await?;
        let request = match parts.headers.get(IDEMPOTENCY_KEY) {
            Some(key) => Some(keyed(key.to_str().unwrap_or_default(), &parts.method, parts.uri.path(), &bytes)?),
            None => None,
        };
        let text: &[u8] = if bytes.is_empty() { b"{}" } else { &bytes };
        let body = serde_json::from_slice(text).map_err(|error| {
            let error = Error::invalid(format!("the request is invalid: {error}"));
            failure(&error.help("/api/v1/openapi.json has the fields"), StatusCode::UNPROCESSABLE_ENTITY)
        })?;
        let name = parts.extensions.get::<Principal>().map(|principal| principal.name.clone());
        Ok(JsonRequest { body, caller: Caller { name, request } })
    }
}

/// Reads a body of at most `mib_max` MiB.
pub(crate) async fn read_body(body: Body, mib_max: usize, timeout: Duration) -> Result<Bytes, Failure> {
    let read = tokio::time::timeout(timeout, to_bytes(body, mib_max << 20)).await.map_err(|_| {
        let error = Error::invalid(format!("the request's body has not arrived within {} s", timeout.as_secs()));
        failure(&error.help("send as many bytes as Content-Length says"), StatusCode::REQUEST_TIMEOUT)
    })?;
    read.map_err(|error| {
        let error = Error::invalid(format!("the request cannot be read: {error}"));
        failure(
            &error.help(format!("send a smaller body: this route takes at most {mib_max} MiB")),
            StatusCode::PAYLOAD_TOO_LARGE,
        )
    })
}

/// The request with idempotency `key`, identified by a hash of its content.
fn keyed(key: &str, method: &Method, path: &str, body: &Bytes) -> Result<Request, Failure> {
    if !(1..=200).contains(&key.len()) {
        return Err(Error::invalid("Idempotency-Key must have 1 to 200 visible characters").into());
    }
    let mut content = format!("{method} {path}\n").into_bytes();
    content.extend_from_slice(body);
    Ok(Request { key: key.to_owned(), blake3: checksum(&content) })
}

/// Runs `work`, which may block on a store or a process, outside the async runtime.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T, Failure> {
    let span = tracing::Span::current();
    match tokio::task::spawn_blocking(move || span.in_scope(work)).await {
        Ok(done) => Ok(done?),
        Err(error) => Err(Error::internal(format!("the request has failed: {error}")).into()),
    }
}
