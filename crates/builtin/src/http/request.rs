//! Staged requests, and the writer that sends them.
//!
//! Requests are spread over queues, each of which has one request in flight and preserves order. When a request fails
//! all queues pause, so an overloaded service can recover. The process tracks the progress of each queue, and repeats
//! no acknowledged request. An array of rows that is too large is sent in [parts](highwater_connector::parts).

use super::headers::{self, Header};
use super::{Address, Part, json_array, resolved};
use arrow::array::{Array, ArrayRef, AsArray, BinaryBuilder, StringBuilder, UInt64Builder};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef, UInt64Type};
use futures_util::future::join_all;
use highwater_connector::certificates::Authorities;
use highwater_connector::idempotent::Writer;
use highwater_connector::parts::Parts;
use highwater_connector::passwords::mask_passwords;
use highwater_connector::pause::{PAUSE_MAX, Pause};
use highwater_connector::retry::{Failure, RetryPolicy, describe};
use highwater_core::batch::{Batch, batch_of};
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::fail;
use highwater_core::tasks::local_runtime;
use highwater_core::time::Clock;
use reqwest::{Method, Response, StatusCode, Url, redirect};
use std::cell::RefCell;
use std::collections::{HashMap, VecDeque};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tracing::warn;
use xxhash_rust::xxh3::xxh3_128;

/// Retries without any progress, after which the failure is reported. The caller then retries with a new writer.
const RETRY: RetryPolicy = RetryPolicy { retries: 2, retry_after_max: PAUSE_MAX };

/// Maximum size of a response that is read, so that its connection can be used again.
const RESPONSE_BYTES_MAX: usize = 64 << 10;

/// A staged request. It has no part of the options, so no secret gets into a checkpoint.
pub(super) struct Request<'a> {
    /// Identifies the stager.
    pub(super) series: u64,
    /// Counts the requests of the series, from 1.
    pub(super) number: u64,
    /// Requests of the same group are sent in order.
    pub(super) group: u64,
    /// The values of the columns in the address, percent-encoded, each followed by `/`.
    pub(super) values: &'a str,
    /// None for a deletion.
    pub(super) body: Option<&'a [u8]>,
}

impl<'a> Request<'a> {
    fn read(records: &'a Batch, row: usize) -> Self {
        let [series, number, group] =
            [0, 1, 2].map(|column| records.column(column).as_primitive::<UInt64Type>().value(row));
        let (values, bodies) = (records.column(3).as_string::<i32>().value(row), records.column(4).as_binary::<i32>());
        Request { series, number, group, values, body: bodies.is_valid(row).then(|| bodies.value(row)) }
    }

    /// A UUID, which some services insist on. The formula must stay, or an upgrade changes the keys of stored requests.
    /// A `part` has some of the request's rows, and a key of its own.
    fn idempotency_key(&self, part: Option<&Range<usize>>) -> String {
        let bounds = part.into_iter().flat_map(|part| [part.start as u64, part.end as u64]);
        let identity: Vec<u8> =
            [self.series, self.number].into_iter().chain(bounds).flat_map(u64::to_be_bytes).collect();
        uuid::Builder::from_random_bytes(xxh3_128(&identity).to_be_bytes()).into_uuid().to_string()
    }
}

/// The columns of staged requests.
pub(super) fn schema() -> SchemaRef {
    let numbers = ["series", "number", "group"].map(|name| Field::new(name, DataType::UInt64, false));
    let others = [Field::new("values", DataType::Utf8, false), Field::new("body", DataType::Binary, true)];
    Arc::new(Schema::new([&numbers[..], &others].concat()))
}

/// Builds a batch of staged requests.
#[derive(Default)]
pub(super) struct Requests {
    numbers: [UInt64Builder; 3],
    values: StringBuilder,
    bodies: BinaryBuilder,
}

impl Requests {
    pub(super) fn push(&mut self, request: &Request) {
        for (column, number) in self.numbers.iter_mut().zip([request.series, request.number, request.group]) {
            column.append_value(number);
        }
        self.values.append_value(request.values);
        self.bodies.append_option(request.body);
    }

    pub(super) fn finish(mut self) -> Result<Batch> {
        let mut columns = self.numbers.map(|mut column| Arc::new(column.finish()) as ArrayRef).to_vec();
        columns.extend([Arc::new(self.values.finish()) as ArrayRef, Arc::new(self.bodies.finish())]);
        let count = columns[0].len();
        batch_of(schema(), columns, count)
    }
}

/// The service that requests go to.
pub(super) struct Endpoint {
    pub(super) address: Address,
    pub(super) method: Method,
    /// A later header replaces an earlier one of the same name.
    pub(super) headers: Vec<Header>,
    pub(super) authorities: Authorities,
    pub(super) timeout: Duration,
    pub(super) queues: u64,
    pub(super) success_codes: Vec<u16>,
    pub(super) retry_codes: Vec<u16>,
    /// True if the bodies are JSON, so that an array has several rows.
    pub(super) is_json: bool,
    /// The number of the last acknowledged request, by series and queue.
    pub(super) acknowledged: Mutex<HashMap<(u64, u64), u64>>,
    /// The number of all acknowledged requests.
    pub(super) acknowledgements: AtomicU64,
    pub(super) parts: Parts,
    pub(super) pause: Pause,
}

/// The treatment of rows that the service refuses.
#[derive(Clone, Copy, PartialEq)]
enum OnRefusal {
    /// Only an array that is too large is divided. It would be repeated whole once the service takes the refused row.
    Fail,
    /// An array is divided until the refused rows are found, and those are left out.
    Skip,
}

/// The outcome of a request that need not be repeated.
enum Answer {
    Acknowledged,
    /// The status, and the start of the response.
    Refused(StatusCode, Vec<u8>),
}

/// Sends staged requests.
pub(super) struct RequestWriter {
    endpoint: Arc<Endpoint>,
    /// The address, with its references resolved.
    parts: Vec<Part>,
    client: reqwest::Client,
    runtime: tokio::runtime::Runtime,
    clock: Arc<dyn Clock>,
}

impl Writer for RequestWriter {
    fn write(&mut self, records: &Batch) -> Result<Vec<(usize, Error)>> {
        self.send_all(records, OnRefusal::Fail)
    }

    fn salvage(&mut self, record: &Batch) -> Result<()> {
        if self.rows_of(&Request::read(record, 0)).len() > 1 {
            self.send_all(record, OnRefusal::Skip)?;
        }
        Ok(())
    }
}

impl RequestWriter {
    fn send_all(&self, records: &Batch, on_refusal: OnRefusal) -> Result<Vec<(usize, Error)>> {
        let mut queues = self.unacknowledged(records);
        let waiting = |queues: &[VecDeque<usize>]| queues.iter().map(VecDeque::len).sum::<usize>();
        let mut failed = self.send_until_failure(records, &mut queues, on_refusal);
        // the retries are reset whenever a request is acknowledged
        while let Some((row, failure)) = failed {
            let place = self.place(&Request::read(records, row));
            let mut first = match failure {
                Failure::Permanent(error) if error.kind() == ErrorKind::Data => {
                    return Ok(vec![(row, error.within(place))]);
                }
                failure => Some(failure),
            };
            let before = waiting(&queues);
            let attempt = || {
                first.take().map_or(Ok(()), Err)?;
                match self.send_until_failure(records, &mut queues, on_refusal) {
                    Some((_, failure @ Failure::Transient(..))) if waiting(&queues) == before => Err(failure),
                    next => Ok(next),
                }
            };
            failed = RETRY.run(self.clock.as_ref(), attempt).map_err(|error| error.within(place))?;
        }
        Ok(Vec::new())
    }

    pub(super) fn new(endpoint: &Arc<Endpoint>, clock: &Arc<dyn Clock>) -> Result<Self> {
        let headers = headers::resolve(&endpoint.headers)?;
        // a redirect may turn a POST into a GET, whose success would acknowledge a row that was never delivered
        let client = endpoint.authorities.client()?.redirect(redirect::Policy::none());
        let client = client.default_headers(headers).timeout(endpoint.timeout).build();
        let runtime = local_runtime()?;
        Ok(RequestWriter {
            endpoint: Arc::clone(endpoint),
            parts: resolved(&endpoint.address.parts)?,
            client: client.map_err(|error| Error::unavailable(describe(&error)))?,
            runtime,
            clock: Arc::clone(clock),
        })
    }

    fn acknowledged(&self) -> MutexGuard<'_, HashMap<(u64, u64), u64>> {
        self.endpoint.acknowledged.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// For each queue the indexes of the records that it has to send.
    fn unacknowledged(&self, records: &Batch) -> Vec<VecDeque<usize>> {
        let (mut queues, acknowledged) = (vec![VecDeque::new(); self.endpoint.queues as usize], self.acknowledged());
        for row in 0..records.num_rows() {
            let request = Request::read(records, row);
            let queue = request.group % self.endpoint.queues;
            if acknowledged.get(&(request.series, queue)) < Some(&request.number) {
                queues[queue as usize].push_back(row);
            }
        }
        queues
    }

    /// Sends the requests of `queues` and removes those that are acknowledged. Returns the first failure, with its record.
    fn send_until_failure(
        &self,
        records: &Batch,
        queues: &mut [VecDeque<usize>],
        on_refusal: OnRefusal,
    ) -> Option<(usize, Failure)> {
        let failed = RefCell::new(None);
        while failed.borrow().is_none() && queues.iter().any(|rows| !rows.is_empty()) {
            // When another worker is asked for a pause, the requests in flight are completed before this thread sleeps.
            let pause_end = self.endpoint.pause.wait(self.clock.as_ref());
            let may_send = || failed.borrow().is_none() && self.endpoint.pause.end() == pause_end;
            let drain = async |queue: u64, rows: &mut VecDeque<usize>| {
                while let Some(row) = rows.front().copied().filter(|_| may_send()) {
                    let request = Request::read(records, row);
                    match self.send_next_part(&request, on_refusal).await {
                        Ok(false) => {}
                        Ok(true) => {
                            self.acknowledged().insert((request.series, queue), request.number);
                            rows.pop_front();
                        }
                        Err(failure) => {
                            failed.borrow_mut().get_or_insert((row, failure));
                        }
                    }
                }
            };
            self.runtime.block_on(join_all((0..).zip(&mut *queues).map(|(queue, rows)| drain(queue, rows))));
        }
        failed.into_inner()
    }

    /// The rows of a request whose body is an array; empty for any other.
    fn rows_of<'a>(&self, request: &Request<'a>) -> Vec<&'a [u8]> {
        request.body.filter(|_| self.endpoint.is_json).and_then(json_array::split).unwrap_or_default()
    }

    /// Sends `request`, or its next part if it is divided. Returns true if nothing of it is left to send.
    async fn send_next_part(&self, request: &Request<'_>, on_refusal: OnRefusal) -> Result<bool, Failure> {
        let parts = &self.endpoint.parts;
        let id = (request.series, request.number);
        let rows = self.rows_of(request);
        let part = parts.next(id, rows.len());
        let is_divided = part.len() < rows.len();
        let body = is_divided.then(|| json_array::join(&rows[part.clone()]));
        let request = Request { body: body.as_deref().or(request.body), ..*request };

        let key = request.idempotency_key(is_divided.then_some(&part));
        let Answer::Refused(status, content) = self.send(&request, key, &part).await? else {
            self.endpoint.acknowledgements.fetch_add(1, Relaxed);
            return Ok(parts.on_success(id, &part));
        };

        // A conflict may mean that the service has the rows, so those are never sent under other keys.
        let is_about_rows = matches!((status.as_u16(), on_refusal), (413, _) | (400 | 422, OnRefusal::Skip));
        if is_about_rows && part.len() > 1 {
            parts.divide(id, &part);
            return Ok(false);
        }
        let error = refusal(status, &request, &content);
        if error.kind() == ErrorKind::Data && on_refusal == OnRefusal::Skip {
            warn!(request = self.place(&request), rows = part.len(), %error, "rows of a refused array are left out");
            return Ok(parts.on_success(id, &part));
        }
        if error.kind() == ErrorKind::Data && part.start > 0 {
            let advice = format!(
                "the {} rows before it in its array were delivered in parts; if the service's limit is raised now, it gets them again \
                 under another Idempotency-Key",
                part.start
            );
            return Err(error.help(advice).into());
        }
        Err(error.into())
    }

    /// Sends `request` once. Its body has this `part` of the staged rows.
    async fn send(&self, request: &Request<'_>, key: String, part: &Range<usize>) -> Result<Answer, Failure> {
        if request.values.matches('/').count() != self.endpoint.address.columns.len() {
            let error = Error::invalid("the checkpoint has pending requests for a 'url' with different placeholders");
            return Err(error.help("put the earlier columns into 'url' again").into());
        }
        let url = Url::parse(&url(&self.parts, request));
        let url = url.map_err(|error| Error::invalid(format!("it is not an address: {error}")))?;
        let sending = self.client.request(self.method(request), url).header("idempotency-key", key);
        let response = sending.body(request.body.unwrap_or_default().to_vec()).send().await.map_err(|error| {
            if error.is_timeout() && !error.is_connect() {
                self.endpoint.parts.on_timeout(part);
            }
            self.endpoint.authorities.failure(error)
        })?;
        fail::point("publish.sent")?;
        let (status, code) = (response.status(), response.status().as_u16());
        let is_deleted = request.body.is_none() && matches!(code, 404 | 410);
        if status.is_success() || is_deleted || self.endpoint.success_codes.contains(&code) {
            read_body(response).await;
            return Ok(Answer::Acknowledged);
        }
        if status.is_server_error() || matches!(code, 408 | 429) || self.endpoint.retry_codes.contains(&code) {
            if status == StatusCode::GATEWAY_TIMEOUT {
                self.endpoint.parts.on_timeout(part);
            }
            let failure = Failure::of_status(status, response.headers(), self.clock.wall());
            if let Failure::Transient(_, Some(after)) = failure {
                self.endpoint.pause.extend(after, self.clock.as_ref());
            }
            return Err(failure);
        }
        Ok(Answer::Refused(status, read_body(response).await))
    }

    fn method(&self, request: &Request) -> Method {
        request.body.map_or(Method::DELETE, |_| self.endpoint.method.clone())
    }

    /// Method and address for messages, with references as they are written.
    fn place(&self, request: &Request) -> String {
        format!("{} {}", self.method(request), mask_passwords(&url(&self.endpoint.address.parts, request)))
    }
}

fn url(parts: &[Part], request: &Request) -> String {
    let texts = parts.iter().map(|part| match part {
        Part::Text(text) => text,
        Part::Key { place, .. } => request.values.split('/').nth(*place).unwrap_or_default(),
    });
    texts.collect()
}

/// The start of a response. The status has decided already, so a response that breaks off is no failure.
async fn read_body(mut response: Response) -> Vec<u8> {
    let mut content = Vec::new();
    while content.len() < RESPONSE_BYTES_MAX
        && let Ok(Some(more)) = response.chunk().await
    {
        content.extend_from_slice(&more);
    }
    content
}

/// The error for a status that ends the run: of kind `Data` if it is about this request alone.
fn refusal(status: StatusCode, request: &Request, content: &[u8]) -> Error {
    let start = |text: &[u8]| String::from_utf8_lossy(&text[..text.len().min(200)]).replace(char::is_control, " ");
    let has_own_address = !request.values.is_empty();
    match (status.as_u16(), has_own_address) {
        (400 | 409 | 412 | 413 | 422, _) | (404 | 410 | 414, true) => {
            let body = request.body.map_or("the deletion".to_owned(), start);
            Error::data(format!("{body} is refused with {status}: {}", start(content)))
                .help("if the status means something else there, name it in 'http.sink.success-codes' or 'http.sink.retry-codes'")
        }
        (401 | 403, _) => {
            Error::invalid(format!("it answers {status}")).external().help("look at 'http.authorization'")
        }
        (300..400, _) => Error::invalid(format!("it answers {status}"))
            .external()
            .help("write the address that it redirects to in 'url'"),
        _ => Error::invalid(format!("it answers {status}"))
            .external()
            .help("look at 'url', 'insert-method' and 'format'"),
    }
}
