//! `http`: a table whose rows are looked up in a web service, with a `GET` request for each key.
//!
//! ```text
//! 'url' = 'https://crm.example.com/customers/{name}'      {name} stands for the value of column `name`, percent-encoded
//! ```
//! A response has the matches in the table's format; 404 and 410 mean that there is no row. If there is no response in
//! time, or the service cannot respond now (408, 429, 5xx), the request is repeated after a pause that grows each time,
//! or after `Retry-After`, which pauses all lookups of the table. Any other response ends the run, unless it concerns
//! only its key and `on_error` tolerates it. Messages show references in the address as they are written, not their values.
//!
//! A table can be [written](sink), too.

mod answer;
#[doc(hidden)]
pub mod content_encoding;
mod headers;
mod json_array;
mod listener;
mod probe;
mod request;
pub mod sink;
pub mod source;

pub use highwater_connector::lookup_options::{CACHE_ROWS, CACHE_TTL, PARALLELISM, RETRIES, TIMEOUT};
use highwater_connector::passwords::mask_passwords;

use answer::{Answer, AnswerReader, SKIP_ADVICE};
use arrow::array::ArrayRef;
use arrow::datatypes::{DataType, SchemaRef};
use content_encoding::ContentEncoding;
use headers::Header;
use highwater_connector::bad::Refused;
use highwater_connector::certificates::Authorities;
use highwater_connector::key_text::{described, texts};
use highwater_connector::lookup_options::lookup_limits;
use highwater_connector::pause::{PAUSE_MAX, Pause};
use highwater_connector::probe::Probe;
use highwater_connector::redirects::within_origin;
use highwater_connector::retry::{Failure, RetryPolicy, describe, is_transient};
use highwater_connector::{
    Asker, Asking, Connector, ConnectorSpec, Context, Lookup, OptionSpec, Options, Preset, Secret, Sink, SinkInput,
    Source, Table, Takes,
};
use highwater_core::batch::{Batch, batch_of, from_arrow, take_rows};
use highwater_core::error::{Error, ErrorKind, Result, nearest};
use highwater_core::tasks::local_runtime;
use highwater_core::time::Clock;
use highwater_format::Format;
use highwater_format::bad_records::OnBad;
use highwater_format::declared::column_called;
use reqwest::header::{self, CONTENT_ENCODING};
use reqwest::redirect::Policy;
use reqwest::{ClientBuilder, Response, StatusCode, Url};
use std::sync::Arc;
use std::time::Duration;
use tracing::warn;

/// `url`: the address of a row.
pub const URL: OptionSpec = OptionSpec::both(
    "url",
    Takes::Secret,
    Preset::Required,
    "the URL; `{column}` is replaced by the value of that column, and such columns form the key of a lookup",
);

/// `http.authorization`: the request's header `Authorization`.
pub const AUTHORIZATION: OptionSpec = OptionSpec::both(
    "http.authorization",
    Takes::Secret,
    Preset::None(""),
    "the value of the `Authorization` header, preferably with a secret reference: `Bearer ${env:TOKEN}`",
);

/// `http.source.lookup.header.*`: a header of each lookup.
pub const LOOKUP_HEADER: OptionSpec = OptionSpec::both(
    "http.source.lookup.header.*",
    Takes::Secret,
    Preset::None(""),
    "a header to add to each lookup; use references for secrets",
);

/// `http.ca-certificate`: the trusted authorities.
pub const CA_CERTIFICATE: OptionSpec = OptionSpec::both(
    "http.ca-certificate",
    Takes::Secret,
    Preset::None(""),
    "for lookups and sinks: CA certificates in PEM format, trusted in addition to the system's: `${file:ca.pem}`",
);

/// The options of the connector.
pub const OPTIONS: &[&OptionSpec] = &[
    &URL,
    &AUTHORIZATION,
    &LOOKUP_HEADER,
    &CA_CERTIFICATE,
    &CACHE_ROWS,
    &CACHE_TTL,
    &PARALLELISM,
    &TIMEOUT,
    &RETRIES,
    &source::BIND,
    &source::CERTIFICATE,
    &source::KEY,
    &source::BODY_BYTES,
    &sink::METHOD,
    &sink::HEADER,
    &sink::BATCH_SIZE,
    &sink::IN_FLIGHT,
    &sink::REQUEST_TIMEOUT,
    &sink::SUCCESS_CODES,
    &sink::RETRY_CODES,
];

/// The connector `http`.
pub struct HttpConnector;

impl Connector for HttpConnector {
    fn spec(&self) -> ConnectorSpec {
        ConnectorSpec {
            reads: true,
            writes: true,
            answers: true,
            formats: &[""],
            options: OPTIONS,
            ..ConnectorSpec::new("http", "HTTP services and webhooks")
        }
    }

    fn source(&self, table: &Table, columns: &[usize]) -> Result<Arc<dyn Source>> {
        Ok(Arc::new(source::Webhook::new(table, columns)?))
    }

    fn sink(&self, table: &Table, _: &SinkInput) -> Result<Arc<dyn Sink>> {
        sink::new(table)
    }

    fn lookup(&self, table: &Table, columns: &[usize]) -> Result<Arc<dyn Lookup>> {
        Ok(Arc::new(HttpLookup::new(table, columns)?))
    }

    fn is_lookup(&self, table: &Table, joined: bool) -> bool {
        joined || source::has_key(table)
    }
}

/// Maximum size of a response; a larger one is an error.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// A lookup table that is queried over HTTP.
pub struct HttpLookup {
    schema: SchemaRef,
    key: Vec<usize>,
    service: Arc<Service>,
    limits: Asking,
}

/// The parts of the definition that all threads share.
struct Service {
    schema: SchemaRef,
    key: Vec<usize>,
    /// The columns that a response has, by index into `schema`.
    values: Vec<usize>,
    format: Format,
    on_bad: OnBad,
    /// See [`AnswerReader::is_unique`].
    is_unique: bool,
    /// The URL as written in the definition, with secrets masked, for messages.
    url: String,
    parts: Vec<Part>,
    headers: Vec<Header>,
    authorities: Authorities,
    timeout: Duration,
    retry: RetryPolicy,
    pause: Pause,
}

/// A segment of a URL template, with columns by name.
enum Segment {
    Text(String),
    /// The name in braces, and whether it is in the path, before `?`.
    Name(String, bool),
}

/// A segment of a URL template, with columns by index.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Part {
    Text(String),
    /// The value of a column of the key. In a path it must not be empty, `.` or `..`; after `?` it may be anything.
    Key {
        place: usize,
        in_path: bool,
    },
}

/// The option `url` of a table, checked.
struct Address {
    /// The URL as written in the definition, with secrets masked, for messages.
    url: String,
    parts: Vec<Part>,
    /// The columns in the template, by index into the table's.
    columns: Vec<usize>,
}

impl Address {
    fn read(table: &Table) -> Result<Self> {
        let options = &table.options;
        let Some(url) = options.unresolved(&URL) else {
            return Err(options.name_error(&URL, Error::invalid("'url' is missing")));
        };
        let wrong = |reason: &str| options.wrong(&URL, reason);
        if !has_scheme(url) && !url.starts_with("${") {
            return Err(wrong("it does not begin with http:// or https://"));
        }
        if has_scheme(url) && url.split(['/', '?']).nth(2).is_some_and(|host| host.contains('@')) {
            return Err(wrong("a password in a URL is visible to everyone").help("use 'http.authorization'"));
        }
        Authorities::read(options, (&CA_CERTIFICATE).into()).check_urls([url])?;
        let segments =
            segments(url).map_err(|reason| wrong(&reason).help("write {column}, and nothing else in braces"))?;
        let mut named = Vec::new();
        for segment in &segments {
            let Segment::Name(name, _) = segment else { continue };
            let Some(column) = column_called(&table.schema, name) else {
                let names = table.schema.fields().iter().map(|field| field.name().as_str());
                let error = wrong(&format!("the table has no column '{name}'"));
                return Err(match nearest(name, names) {
                    Some(near) => error.help(format!("did you mean {{{near}}}?")),
                    None => error.help("braces must contain the name of a column"),
                });
            };
            if !has_one_text(table.schema.field(column).data_type()) {
                return Err(wrong(&format!("column '{name}' is not text, a whole number, a BOOLEAN or a DATE")));
            }
            if !named.contains(&column) {
                named.push(column);
            }
        }
        let part = |segment: Segment| match segment {
            Segment::Text(text) => Part::Text(text),
            Segment::Name(name, in_path) => {
                let known = "columns were found before";
                let column = column_called(&table.schema, &name).expect(known);
                Part::Key { place: named.iter().position(|other| *other == column).expect(known), in_path }
            }
        };
        Ok(Address { url: mask_passwords(url), parts: segments.into_iter().map(part).collect(), columns: named })
    }
}

fn has_scheme(url: &str) -> bool {
    url.starts_with("http://") || url.starts_with("https://")
}

/// `parts` with their references resolved. The first one may have the scheme and the host in a reference, and is never shown.
fn resolved(parts: &[Part]) -> Result<Vec<Part>> {
    let resolve = |part: &Part| match part {
        Part::Text(text) => Ok(Part::Text(Secret::new(text.as_str()).reveal()?)),
        key => Ok(key.clone()),
    };
    let parts = parts.iter().map(resolve).collect::<Result<Vec<_>>>()?;
    if !matches!(parts.first(), Some(Part::Text(start)) if has_scheme(start)) {
        let error = Error::invalid("option 'url' resolves to a value that does not begin with http:// or https://");
        return Err(error.external().help("correct the variable or the file that it refers to"));
    }
    Ok(parts)
}

impl HttpLookup {
    /// Checks the definition of `table`. Lookups return `columns` and those of the key.
    pub fn new(table: &Table, columns: &[usize]) -> Result<Self> {
        let options = &table.options;
        let Address { url, parts, columns: named } = Address::read(table)?;
        if named.is_empty() {
            return Err(options
                .wrong(&URL, "it has no {column} placeholder, so every row would get the same response")
                .help("put the key there: 'http://host/customers/{name}'"));
        }
        let mut wanted = [columns, &named].concat();
        wanted.sort_unstable();
        wanted.dedup();
        let schema: SchemaRef = Arc::new(table.schema.project(&wanted).map_err(from_arrow)?);
        let place = |column: &usize| wanted.iter().position(|other| other == column).expect("it is wanted");
        let key: Vec<usize> = named.iter().map(place).collect();
        let format = options.format("")?;
        if format.changes() {
            return Err(options.wrong(&highwater_connector::formats::FORMAT, "a lookup cannot use a changelog format"));
        }
        let values: Vec<usize> = (0..schema.fields().len()).filter(|column| !key.contains(column)).collect();
        let service = Service {
            schema: Arc::clone(&schema),
            key: key.clone(),
            values,
            format,
            on_bad: answer::on_bad(options)?,
            is_unique: !table.primary_key.is_empty() && table.primary_key.iter().all(|column| named.contains(column)),
            parts,
            url,
            headers: lookup_headers(options)?,
            authorities: Authorities::read(options, (&CA_CERTIFICATE).into()),
            timeout: options.duration(&TIMEOUT)?,
            retry: RetryPolicy { retries: options.whole(&RETRIES)?, retry_after_max: PAUSE_MAX },
            pause: Pause::default(),
        };
        // fails now if the format does not support these columns
        service.reader()?;
        let limits = lookup_limits(options, 1)?;
        Ok(HttpLookup { schema, key, service: Arc::new(service), limits })
    }
}

impl Lookup for HttpLookup {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn key(&self) -> &[usize] {
        &self.key
    }

    fn asking(&self) -> Asking {
        self.limits
    }

    fn open(&self, context: &Context) -> Result<Box<dyn Asker>> {
        let service = Arc::clone(&self.service);
        let parts = resolved(&service.parts)?;
        let runtime = local_runtime()?;
        let client = service.authorities.client()?.default_headers(headers::resolve(&service.headers)?);
        let built = |client: ClientBuilder| {
            client.timeout(service.timeout).build().map_err(|error| Error::unavailable(describe(&error)))
        };
        let has_own_headers = !service.headers.is_empty();
        let redirects = if has_own_headers { within_origin() } else { Policy::default() };
        Ok(Box::new(HttpClient {
            parts,
            reader: service.reader()?,
            runtime,
            client: built(client.redirect(redirects))?,
            without_headers: has_own_headers.then(|| built(service.authorities.client()?)).transpose()?,
            clock: Arc::clone(&context.clock),
            service,
        }))
    }

    fn probe(&self, findings: &mut Probe) {
        probe::probe(&self.service.url, &self.service.parts, &self.service.authorities, findings);
    }
}

impl Service {
    fn reader(&self) -> Result<AnswerReader> {
        Ok(AnswerReader {
            format: self.format.clone(),
            decoder: self.format.decoder(&self.schema, &self.values)?,
            on_bad: self.on_bad,
            is_unique: self.is_unique,
            refused: Vec::new(),
        })
    }
}

/// Sends a request for each key, one after the other.
struct HttpClient {
    service: Arc<Service>,
    /// The address, with its references resolved.
    parts: Vec<Part>,
    reader: AnswerReader,
    runtime: tokio::runtime::Runtime,
    client: reqwest::Client,
    /// Follows the redirects to other origins, at which `client` stops.
    without_headers: Option<reqwest::Client>,
    clock: Arc<dyn Clock>,
}

impl Asker for HttpClient {
    fn ask(&mut self, keys: &Batch) -> Result<Vec<Batch>> {
        (0..keys.num_rows()).map(|row| self.fetch_rows(&keys.slice(row, 1))).collect()
    }

    fn take_refused(&mut self) -> Vec<Refused> {
        std::mem::take(&mut self.reader.refused)
    }
}

impl HttpClient {
    fn fetch_rows(&mut self, key: &Batch) -> Result<Batch> {
        let values = texts(key)?;
        let service = Arc::clone(&self.service);
        let request = format!("GET {} for {}", service.url, described(key, &values));
        let place = |error: Error| error.within(request.clone());
        let no_rows = || Ok(Batch::new_empty(Arc::clone(&service.schema)));
        let Some(url) = self.address(&values) else { return no_rows() };
        let url = Url::parse(&url).map_err(|error| place(Error::invalid(format!("it is not an address: {error}"))))?;
        let clock = self.clock.as_ref();
        let answer = service.retry.run(clock, || {
            service.pause.wait(clock);
            let answer = self.send(url.clone());
            // A request that does not wait for the pause ends the run, which the others must not hold up.
            if let Err(Failure::Transient(_, Some(after))) = answer
                && after <= PAUSE_MAX
                && service.retry.retries > 0
            {
                service.pause.extend(after, clock);
            }
            answer
        });
        let answer = answer.map_err(|error| match error.kind() {
            ErrorKind::Unavailable if error.advice().is_none() => {
                place(error.help("check that the service answers, or raise 'lookup.retries' and 'lookup.timeout'"))
            }
            _ => place(error),
        })?;
        let found = self.reader.read(answer, &request).map_err(place)?;
        found.map_or_else(no_rows, |found| self.with_key(key, &found))
    }

    /// Adds the columns of `key` to each of the `found` rows.
    fn with_key(&self, key: &Batch, found: &Batch) -> Result<Batch> {
        let schema = Arc::clone(&self.service.schema);
        let keys = take_rows(key, vec![0; found.num_rows()])?;
        let mut columns: Vec<Option<ArrayRef>> = vec![None; schema.fields().len()];
        for (place, column) in self.service.key.iter().enumerate() {
            columns[*column] = Some(Arc::clone(keys.column(place)));
        }
        for (place, column) in self.service.values.iter().enumerate() {
            columns[*column] = Some(Arc::clone(found.column(place)));
        }
        let columns = columns.into_iter().map(|column| column.expect("a column is of the key or of the answer"));
        batch_of(schema, columns.collect(), found.num_rows())
    }

    /// The address for the values of a key; none if no address can name it.
    fn address(&self, values: &[String]) -> Option<String> {
        let mut url = String::new();
        for part in &self.parts {
            match part {
                Part::Text(text) => url.push_str(text),
                // a path has no empty names, and `.` and `..` have another meaning
                Part::Key { place, in_path: true } if matches!(values[*place].as_str(), "" | "." | "..") => {
                    return None;
                }
                Part::Key { place, .. } => encode(&values[*place], &mut url),
            }
        }
        Some(url)
    }

    /// Sends the request once.
    fn send(&self, url: Url) -> std::result::Result<Answer, Failure> {
        self.runtime.block_on(async {
            let failure = |error| self.service.authorities.failure(error);
            let mut response = self.client.get(url).send().await.map_err(failure)?;
            if let (Some(client), Some(next)) = (&self.without_headers, redirect_of(&response)) {
                response = client.get(next).send().await.map_err(failure)?;
            }
            let status = response.status();
            let unexpected = || Error::invalid(format!("the service answered with status {status}"));
            match status {
                StatusCode::NOT_FOUND | StatusCode::GONE | StatusCode::NO_CONTENT => Ok(Answer::Missing),
                _ if status.is_success() => read_body(response).await,
                _ if is_transient(status) => Err(Failure::of_status(status, response.headers(), self.clock.wall())),
                StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                    let error = Error::invalid(format!("the service denies access: {status}")).external();
                    Err(error.help("look at 'http.authorization' and 'http.source.lookup.header.*'").into())
                }
                StatusCode::BAD_REQUEST | StatusCode::URI_TOO_LONG | StatusCode::UNPROCESSABLE_ENTITY => {
                    Ok(Answer::Bad(unexpected().help(format!("look at 'url'; {SKIP_ADVICE}"))))
                }
                _ => Err(unexpected().help("look at 'url'").external().into()),
            }
        })
    }
}

/// Reads and decompresses the body of a successful `response`.
async fn read_body(mut response: Response) -> std::result::Result<Answer, Failure> {
    let bad = |reason: String| Answer::Bad(Error::data(reason).help(SKIP_ADVICE));
    let too_large = || bad(format!("its answer has more than {RESPONSE_BYTES_MAX} bytes"));
    let mut body = Vec::new();
    while let Some(more) = response.chunk().await? {
        body.extend_from_slice(&more);
        if body.len() > RESPONSE_BYTES_MAX {
            return Ok(too_large());
        }
    }
    let encoding = response.headers().get(CONTENT_ENCODING).and_then(|name| ContentEncoding::named(name.as_bytes()));
    let Some(encoding) = encoding else { return Ok(Answer::Body(body)) };
    Ok(match encoding.decompress(&body, RESPONSE_BYTES_MAX) {
        Ok(content) => content.map_or_else(too_large, Answer::Body),
        Err(error) => bad(format!("its answer cannot be decompressed: {error}")),
    })
}

/// The headers of a lookup. Of those with the same name, the last one counts.
fn lookup_headers(options: &Options) -> Result<Vec<Header>> {
    let mut all = Vec::new();
    for header in headers::read(options, &sink::HEADER, &[]) {
        // Releases have accepted any name of this form in a lookup table.
        all.extend(header.inspect_err(|error| warn!("http: {error}, so lookups do not send it")).ok());
    }
    all.extend(options.unresolved(&AUTHORIZATION).map(|text| (header::AUTHORIZATION, Secret::new(text))));
    all.into_iter().map(Ok).chain(headers::read(options, &LOOKUP_HEADER, &[])).collect()
}

/// The address that `response` redirects to, if any.
fn redirect_of(response: &Response) -> Option<Url> {
    let location = response.headers().get(header::LOCATION).filter(|_| response.status().is_redirection())?;
    response.url().join(location.to_str().ok()?).ok()
}

/// True for types whose values can be written in one way only.
fn has_one_text(data_type: &DataType) -> bool {
    use DataType::{Boolean, Date32, LargeUtf8, Utf8, Utf8View};
    data_type.is_integer() || matches!(data_type, Utf8 | LargeUtf8 | Utf8View | Boolean | Date32)
}

/// Appends `value` to `url`. All bytes but letters, digits and `-._~` are percent-encoded.
fn encode(value: &str, url: &mut String) {
    for byte in value.bytes() {
        match byte {
            b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' => url.push(char::from(byte)),
            _ => url.push_str(&format!("%{byte:02X}")),
        }
    }
}

/// Splits an address into texts and the names in braces between them. The flag of a name is true before `?`.
fn segments(url: &str) -> std::result::Result<Vec<Segment>, String> {
    let (mut found, mut text, mut rest) = (Vec::new(), String::new(), url);
    let mut in_path = true;
    while let Some(at) = rest.find(['{', '}', '?']) {
        let (before, mark) = (&rest[..at], &rest[at..=at]);
        text.push_str(before);
        rest = &rest[at + 1..];
        match mark {
            "?" => {
                in_path = false;
                text.push('?');
            }
            "}" => return Err("a } has no { before it".into()),
            _ => {
                let (name, after) = rest.split_once('}').ok_or("a { has no closing }")?;
                rest = after;
                // a reference to the environment or a file
                if text.ends_with('$') {
                    text.push_str(&format!("{{{name}}}"));
                    continue;
                }
                found.push(Segment::Text(std::mem::take(&mut text)));
                found.push(Segment::Name(name.to_owned(), in_path));
            }
        }
    }
    text.push_str(rest);
    found.push(Segment::Text(text));
    let host = match found.first() {
        Some(Segment::Text(text)) if text.starts_with("${") => text.split_once('}').map_or("", |(_, rest)| rest),
        Some(Segment::Text(text)) => text.split_once("//").map_or("", |(_, host)| host),
        _ => "",
    };
    if !host.contains(['/', '?']) && found.len() > 1 {
        return Err("a {column} placeholder cannot be in the host or port".into());
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_url_templates() {
        let display = |url: &str| match segments(url) {
            Err(reason) => reason,
            Ok(segments) => segments
                .into_iter()
                .map(|segment| match segment {
                    Segment::Text(text) => text,
                    Segment::Name(name, true) => format!("[{name}]"),
                    Segment::Name(name, false) => format!("<{name}>"),
                })
                .collect::<Vec<_>>()
                .join("|"),
        };
        assert_eq!(display("http://h/a/{b}/c?d={e}"), "http://h/a/|[b]|/c?d=|<e>|");
        assert_eq!(display("http://h/${env:A}/{b}"), "http://h/${env:A}/|[b]|");
        assert_eq!(display("http://h/a"), "http://h/a");
        assert_eq!(display("http://h/{a"), "a { has no closing }");
        assert_eq!(display("http://h/a}"), "a } has no { before it");
        assert_eq!(display("http://{a}.h/x"), "a {column} placeholder cannot be in the host or port");
    }

    #[test]
    fn values_cannot_escape_their_url_segment() {
        let mut url = String::new();
        encode("a/../b?c=d&é %", &mut url);
        assert_eq!(url, "a%2F..%2Fb%3Fc%3Dd%26%C3%A9%20%25");
    }
}
