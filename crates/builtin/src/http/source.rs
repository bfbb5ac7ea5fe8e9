//! `http` as a source: a table whose rows are posted to the pipeline, as webhooks are.
//!
//! ```text
//! POST ─ listener ─▶ queue ─ poll ─▶ one batch ─ its checkpoint is committed ─▶ 200
//! ```
//! Nothing can be read twice, so recovery relies on the sender, which retries a request without a response. A request
//! is one batch, so its rows are kept or refused together.

use super::listener::{Endpoint, Listener, Reply, tls};
use super::{AUTHORIZATION, Segment, URL, segments};
use arrow::datatypes::SchemaRef;
use highwater_connector::bad::{OnError, Origin, RecordDecoder, Refused};
use highwater_connector::formats::FORMAT;
use highwater_connector::probe::Probe;
use highwater_connector::{
    Acknowledgement, Context, OptionSpec, Options, Polled, Preset, Recovery, Secret, Source, Split, SplitStart, Table,
    Takes,
};
use highwater_core::access;
use highwater_core::batch::{Batch, from_arrow};
use highwater_core::error::{Error, Result};
use highwater_format::bad_records::OnBad;
use highwater_format::{Format, RECORD_BYTES_MAX};
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use url::Url;

/// `http.bind`: the interface that takes requests.
pub const BIND: OptionSpec = OptionSpec::reading(
    "http.bind",
    Takes::Form("IP address"),
    Preset::Is("127.0.0.1"),
    "the interface on which to receive [webhooks](webhooks.md); any other than loopback requires `https` and `http.authorization`",
);

/// `http.tls.certificate`: the listener's certificates.
pub const CERTIFICATE: OptionSpec = OptionSpec::reading(
    "http.tls.certificate",
    Takes::Text,
    Preset::None(""),
    "for webhooks over `https`: the file with the chain of certificates, in PEM",
);

/// `http.tls.key`: the listener's private key.
pub const KEY: OptionSpec = OptionSpec::reading(
    "http.tls.key",
    Takes::Text,
    Preset::None(""),
    "for webhooks over `https`: the file with the private key, in PEM",
);

/// `http.max-body-size`: the limit of a request's body.
pub const BODY_BYTES: OptionSpec = OptionSpec::reading(
    "http.max-body-size",
    Takes::Bytes,
    Preset::Is("1 MiB"),
    "the maximum size of a webhook's body, also after decompression, up to 64 MiB",
);

/// True if the URL of `table` has a column placeholder, so that it is a lookup table and not a source.
pub(crate) fn has_key(table: &Table) -> bool {
    let segments = table.options.unresolved(&URL).and_then(|url| segments(url).ok());
    segments.is_some_and(|segments| segments.iter().any(|segment| matches!(segment, Segment::Name(..))))
}

/// A table whose rows are posted.
pub struct Webhook {
    schema: SchemaRef,
    format: Format,
    on_bad: OnBad,
    address: SocketAddr,
    path: String,
    authorization: Option<Secret>,
    /// The files with certificates and key.
    identity: Option<(String, String)>,
    body_bytes_max: usize,
}

impl Webhook {
    /// Checks the definition of `table`, of which `columns` are read.
    pub fn new(table: &Table, columns: &[usize]) -> Result<Self> {
        let options = &table.options;
        let url = Url::parse(options.required(&URL)?).ok().filter(|url| {
            matches!(url.scheme(), "http" | "https") && url.query().is_none() && !url.authority().contains('@')
        });
        let url = url.ok_or_else(|| {
            options.wrong(&URL, "it is no address to listen at").help("write 'http://localhost:8080/events'")
        })?;
        let bind: IpAddr = options.required(&BIND)?.parse().map_err(|_| options.wrong(&BIND, "it is no IP address"))?;
        let authorization = options.unresolved(&AUTHORIZATION).map(Secret::new);
        let identity = match url.scheme() {
            "https" => Some((options.required(&CERTIFICATE)?.to_owned(), options.required(&KEY)?.to_owned())),
            _ => None,
        };
        if !bind.is_loopback() && (authorization.is_none() || identity.is_none()) {
            let error = options.wrong(&BIND, "beyond loopback, requests need a token and TLS");
            return Err(error.help("begin 'url' with https://, and add 'http.authorization' = 'Bearer ${env:TOKEN}'"));
        }
        let body_bytes_max = usize::try_from(options.bytes(&BODY_BYTES)?).unwrap_or(usize::MAX);
        if !(1..=RECORD_BYTES_MAX).contains(&body_bytes_max) {
            return Err(options.wrong(&BODY_BYTES, "it is not from 1 byte to 64 MiB"));
        }
        let webhook = Webhook {
            schema: Arc::new(table.schema.project(columns).map_err(from_arrow)?),
            format: json_format(options)?,
            on_bad: OnError::of(options)?.on_bad,
            address: SocketAddr::new(bind, url.port_or_known_default().expect("both schemes have a port")),
            path: url.path().to_owned(),
            authorization,
            identity,
            body_bytes_max,
        };
        // fails now if the format does not support these columns
        webhook.decoder()?;
        Ok(webhook)
    }

    fn decoder(&self) -> Result<RecordDecoder> {
        let all: Vec<usize> = (0..self.schema.fields().len()).collect();
        Ok(RecordDecoder::new(self.format.decoder(&self.schema, &all)?, self.on_bad))
    }

    fn listen(&self, context: &Context) -> Result<Listener> {
        if access::is_read_only() {
            return Err(Error::invalid(
                "a preview cannot receive webhooks: it would acknowledge rows that are not stored",
            ));
        }
        Listener::start(self.address, self.endpoint()?, context.clock.as_ref())
    }

    fn endpoint(&self) -> Result<Endpoint> {
        let authorization = self.authorization.as_ref().map(Secret::reveal).transpose()?;
        if authorization.as_ref().is_some_and(|header| header.is_empty() || header.ends_with(' ')) {
            return Err(Error::invalid("the token in 'http.authorization' is empty").external());
        }
        Ok(Endpoint {
            path: self.path.clone(),
            authorization: authorization.map(|header| blake3::hash(header.as_bytes())),
            tls: self.identity.as_ref().map(|(certificate, key)| tls(certificate, key)).transpose()?,
            body_bytes_max: self.body_bytes_max,
        })
    }
}

fn json_format(options: &Options) -> Result<Format> {
    match options.text(&FORMAT) {
        None => Format::named("json"),
        Some("json") => options.format(""),
        Some(_) => Err(options.wrong(&FORMAT, "the bodies of webhooks are in format 'json'")),
    }
}

impl Source for Webhook {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn bounded(&self) -> bool {
        false
    }

    fn can_reject(&self) -> bool {
        true
    }

    fn recovery(&self) -> Recovery {
        Recovery::Acknowledge
    }

    fn guarantee(&self, checkpoints: bool) -> Option<String> {
        let safe = if checkpoints { "are in a committed checkpoint" } else { "are processed; state is not kept" };
        Some(format!("at least once: a request is answered when its rows {safe}"))
    }

    fn splits(&self, _: &Context) -> Result<Vec<String>> {
        Ok(vec!["requests".to_owned()])
    }

    fn open(&self, splits: &[SplitStart], context: &Context) -> Result<Vec<Box<dyn Split>>> {
        let open = |start: &SplitStart| -> Result<Box<dyn Split>> {
            Ok(Box::new(Requests {
                pending_replies: Vec::new(),
                listener: Rc::new(self.listen(context)?),
                decoder: self.decoder()?,
                schema: Arc::clone(&self.schema),
                position: start.position.unwrap_or_default(),
            }))
        };
        splits.iter().map(open).collect()
    }

    fn probe(&self, probe: &mut Probe) {
        probe.address = Some(format!("{}{}", self.address, self.path));
        if self.authorization.is_some() || self.identity.is_some() {
            probe.require("read its token and its certificate", self.endpoint());
        }
        probe.unknown("listen at its port", "trying that would take the port from the pipeline");
    }
}

/// The only split. Its position counts requests.
struct Requests {
    /// The requests of the open epoch. Declared before `listener`, whose drop waits for their responses.
    pending_replies: Vec<Reply>,
    listener: Rc<Listener>,
    decoder: RecordDecoder,
    schema: SchemaRef,
    position: u64,
}

fn place_of(record: usize) -> String {
    format!("record {} of the request", record + 1)
}

impl Split for Requests {
    /// A request is never divided. The listener refuses those that are larger than a batch.
    fn poll(&mut self, _rows_max: usize) -> Result<Polled> {
        let Some((records, reply)) = self.listener.next()? else { return Ok(Polled::Pending) };
        let bytes = records.values().len();
        self.position += 1;
        self.pending_replies.push(reply);
        let rows = self.decoder.decode(records).unwrap_or_else(|bad| {
            self.reject(&Error::data(bad.reason).within(place_of(bad.index)));
            Batch::new_empty(Arc::clone(&self.schema))
        });
        Ok(Polled::Rows { rows, bytes })
    }

    fn position(&self) -> u64 {
        self.position
    }

    fn reject(&mut self, error: &Error) -> bool {
        self.pending_replies.pop().map(|reply| reply.send(Err(error.to_string()))).is_some()
    }

    fn acknowledgement(&mut self) -> Option<Acknowledgement> {
        if self.pending_replies.is_empty() {
            return None;
        }
        let (replies, listener) = (std::mem::take(&mut self.pending_replies), Rc::clone(&self.listener));
        Some(Box::new(move || {
            // a sender that has disconnected will repeat its request
            replies.into_iter().for_each(|reply| drop(reply.send(Ok(()))));
            // the last checkpoint is committed after the split was dropped
            drop(listener);
        }))
    }

    fn place(&self, row: usize) -> String {
        place_of(self.decoder.record_map().record_of(row))
    }

    fn record(&self, row: usize) -> Option<Vec<u8>> {
        self.decoder.record(self.decoder.record_map().record_of(row))
    }

    fn take_refused(&mut self) -> Vec<Refused> {
        let bad = self.decoder.take_bad();
        Refused::all(bad, |at| (self.decoder.record(at), Origin { place: place_of(at), ..Origin::default() }))
    }
}
