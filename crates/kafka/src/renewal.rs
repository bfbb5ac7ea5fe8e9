//! Creates clients, and gives each of them a new token before its old one expires.
//!
//! librdkafka asks for a token through an event, but a client that is idle, or that waits for a slow sink, is not polled. So a thread
//! sets the tokens unasked. There is one for each identity, so that a token service that hangs holds up no other cluster.
#![allow(unsafe_code)]

use crate::client::{ClientMonitor, not_created};
use crate::oauth::Tokens;
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, ErrorKind, Result};
use rdkafka::ClientConfig;
use rdkafka::config::FromClientConfigAndContext;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::RDKafkaErrorCode as Code;
use rdkafka_sys as sys;
use std::collections::BTreeMap;
use std::ffi::{CStr, CString};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tracing::warn;

/// Time between two looks at the clients, and between two attempts to get a token.
const PAUSE: Duration = Duration::from_millis(250);
const RETRY_MILLIS: i64 = 1000;

/// The OAUTHBEARER clients, by the digest of their connection options. Each entry has one refresh thread, which removes it when it ends.
static CLIENTS: Mutex<BTreeMap<[u8; 32], Vec<Renewal>>> = Mutex::new(BTreeMap::new());

/// A consumer or a producer.
pub(crate) trait Monitored: Send + Sync + 'static {
    fn monitor(&self) -> &ClientMonitor;
    fn native(&self) -> *mut sys::rd_kafka_t;
}

impl Monitored for BaseConsumer<ClientMonitor> {
    fn monitor(&self) -> &ClientMonitor {
        self.context()
    }

    fn native(&self) -> *mut sys::rd_kafka_t {
        self.client().native_ptr()
    }
}

/// The token of one client. Times are in milliseconds since 1970.
struct Renewal {
    client: Weak<dyn Monitored>,
    tokens: Tokens,
    expiry_ms: i64,
    due_ms: i64,
    has_warned: bool,
}

/// Creates a client, with its first token if it has `tokens`. Clients with the same `identity` share a thread.
pub(crate) fn create<T, C>(
    config: &ClientConfig,
    context: C,
    tokens: Option<Tokens>,
    identity: [u8; 32],
) -> Result<Arc<T>>
where
    T: Monitored + FromClientConfigAndContext<C>,
    C: rdkafka::ClientContext,
{
    let client: Arc<T> = Arc::new(config.create_with_context(context).map_err(not_created)?);
    let Some(tokens) = tokens.filter(|_| uses_tokens(config)) else { return Ok(client) };
    let weak: Weak<T> = Arc::downgrade(&client);
    let mut renewal = Renewal { client: weak, tokens, expiry_ms: i64::MIN, due_ms: i64::MIN, has_warned: false };
    renewal.renew_if_due();
    client.monitor().check()?;

    let mut clients = lock(&CLIENTS);
    if !clients.contains_key(&identity) {
        let thread = std::thread::Builder::new().name("kafka-tokens".into()).spawn(move || renew_all(identity));
        thread.map_err(|error| Error::unavailable(format!("no thread for the renewal of tokens: {error}")))?;
    }
    clients.entry(identity).or_default().push(renewal);
    Ok(client)
}

/// False if a table has a token, but a protocol or a mechanism that does not use it.
fn uses_tokens(config: &ClientConfig) -> bool {
    let has =
        |name: &str, start: &str| config.get(name).is_some_and(|value| value.to_ascii_uppercase().starts_with(start));
    has("security.protocol", "SASL") && (has("sasl.mechanism", "OAUTHBEARER") || has("sasl.mechanisms", "OAUTHBEARER"))
}

/// Renews the tokens of `identity` until it has no client left.
fn renew_all(identity: [u8; 32]) {
    loop {
        std::thread::sleep(PAUSE);
        let mut renewals = lock(&CLIENTS).get_mut(&identity).map(std::mem::take).unwrap_or_default();
        renewals.retain(|renewal| renewal.client.strong_count() > 0);
        renewals.iter_mut().for_each(Renewal::renew_if_due);

        let mut clients = lock(&CLIENTS);
        let all = clients.entry(identity).or_default();
        all.append(&mut renewals);
        if all.is_empty() {
            clients.remove(&identity);
            return;
        }
    }
}

impl Renewal {
    fn now_ms(&self) -> i64 {
        self.tokens.clock.wall() / 1000
    }

    /// A failure concerns the client only once its token has expired.
    fn renew_if_due(&mut self) {
        if self.now_ms() < self.due_ms {
            return;
        }
        // the client is not kept alive while a service is asked
        let next = self.tokens.next();
        let Some(client) = self.client.upgrade() else { return };
        let set = next.and_then(|token| {
            set_token(client.as_ref(), &token.text, &token.principal, token.expiry_ms, &self.tokens.extensions()?)?;
            Ok(token.expiry_ms)
        });

        let now_ms = self.now_ms();
        match set {
            Ok(expiry_ms) => {
                // Sources of tokens renew theirs after half of its life, and a connection logs in again after nine tenths.
                self.due_ms = now_ms + expiry_ms.saturating_sub(now_ms) / 5 * 3;
                (self.expiry_ms, self.has_warned) = (expiry_ms, false);
                client.monitor().note_token_delay(None);
            }
            Err(error) => {
                self.due_ms = now_ms + RETRY_MILLIS;
                let is_valid = now_ms < self.expiry_ms;
                if is_valid && !std::mem::replace(&mut self.has_warned, true) {
                    warn!("kafka: the token was not renewed, and is still valid: {error}");
                }
                if is_valid || error.kind() == ErrorKind::Unavailable {
                    client.monitor().note_token_delay(Some(&error));
                } else {
                    client.monitor().note_missing_token(&error, self.tokens.help());
                }
            }
        }
    }
}

/// rdkafka sets a token only while a client is polled, and without `extensions`, so this calls librdkafka itself.
fn set_token(
    client: &dyn Monitored,
    token: &str,
    principal: &str,
    expiry_ms: i64,
    extensions: &[(String, String)],
) -> Result<()> {
    let text = |text: &str| CString::new(text).map_err(|_| Error::invalid("the token has a zero byte in it"));
    let (token, principal) = (text(token)?, text(principal)?);
    let extensions =
        extensions.iter().flat_map(|(name, value)| [text(name), text(value)]).collect::<Result<Vec<_>>>()?;
    let mut pointers: Vec<_> = extensions.iter().map(|text| text.as_ptr()).collect();
    let mut reason = [0; 256];
    // SAFETY: the client is alive; all texts are C strings, which the call copies; the array has as many of them as it is said to have;
    // the reason is written within its size and ends in a zero.
    let code = unsafe {
        sys::rd_kafka_oauthbearer_set_token(
            client.native(),
            token.as_ptr(),
            expiry_ms,
            principal.as_ptr(),
            pointers.as_mut_ptr(),
            pointers.len(),
            reason.as_mut_ptr(),
            reason.len(),
        )
    };
    if Code::from(code) == Code::NoError {
        return Ok(());
    }
    // SAFETY: see above; the array lives until the text is copied.
    let reason = unsafe { CStr::from_ptr(reason.as_ptr()) };
    Err(Error::invalid(reason.to_string_lossy()).external())
}
