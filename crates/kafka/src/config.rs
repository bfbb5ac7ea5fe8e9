//! The properties of librdkafka: those that users may set, and those that Highwater sets itself.
//!
//! The list for users is closed, because some of librdkafka's properties load code, run commands, write files or print
//! secrets, and others would break what the connector promises. Values are secrets until shown otherwise: nothing here
//! prints one.

mod security;

use crate::client::ClientMonitor;
use crate::google_login::GoogleLogin;
use crate::jaas::{self, PROPERTY as JAAS};
use crate::msk::{self, IamLogin};
use crate::oauth::{EXTENSIONS, TokenSource, Tokens, parse_extensions};
use crate::oidc::{self, OidcLogin};
use crate::refusal::STATISTICS_INTERVAL;
use crate::renewal::{self, Monitored};
use crate::token::UNNAMED;
use highwater_connector::aws::CredentialChain;
use highwater_connector::certificates::system_authorities;
use highwater_connector::{Context, OptionSpec, Options, Preset, Secret, Takes};
use highwater_core::error::{Error, Result, nearest};
use rdkafka::config::FromClientConfigAndContext;
use rdkafka::consumer::BaseConsumer;
use rdkafka::error::KafkaError;
use rdkafka::{ClientConfig, ClientContext};
use security::Security;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Time without a response after which a publisher considers a broker lost, and the least that librdkafka allows.
const SOCKET_TIMEOUT_MS: u64 = 10_000;
const SOCKET_TIMEOUT_MS_LEAST: u64 = 10;

/// The address that means the pipeline's own development broker.
const EMBEDDED: &str = "embedded";

pub(crate) const BOOTSTRAP: OptionSpec = OptionSpec::both(
    "properties.bootstrap.servers",
    Takes::Text,
    Preset::Required,
    "comma-separated `host:port` addresses, or `embedded` for a development broker that runs inside the pipeline",
);

pub(crate) const PROPERTIES: OptionSpec = OptionSpec::both(
    "properties.*",
    Takes::Secret,
    Preset::None("librdkafka's"),
    "librdkafka properties, limited to those that are safe to change; `properties.isolation.level` defaults to `read_committed`",
);

/// Side of a table for which the properties are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    Source,
    Sink,
}

impl Side {
    fn own(self) -> &'static [&'static str] {
        match self {
            Side::Source => CONSUMER,
            Side::Sink => PRODUCER,
        }
    }
}

/// Address and properties of a cluster. Not `Debug`: it holds passwords.
#[derive(Clone)]
pub(crate) struct Connection {
    pub(crate) bootstrap: String,
    /// See [`identity`].
    pub(crate) identity: blake3::Hash,
    /// The properties that the user has set, by librdkafka's names.
    properties: BTreeMap<String, Secret>,
    /// Tokens for SASL OAUTHBEARER.
    token: Option<TokenSource>,
    /// The properties that may have the extensions of those tokens: [`EXTENSIONS`] and `sasl.jaas.config`.
    extensions: [Option<Secret>; 2],
    /// Finds the credentials of the process for Amazon MSK.
    pub(crate) aws_credentials: Option<CredentialChain>,
    /// `sasl.jaas.config`, if it can be read only once its references are resolved.
    jaas: Option<Secret>,
    security: Security,
}

/// Not one of librdkafka's own properties: it requests tokens by a callback.
const TOKEN: &str = "sasl.oauthbearer.token";

/// Properties for both sides.
const COMMON: &[&str] = &[
    "bootstrap.servers",
    "broker.address.family",
    "broker.address.ttl",
    "client.dns.lookup",
    "client.id",
    "client.rack",
    "connections.max.idle.ms",
    "metadata.max.age.ms",
    "reconnect.backoff.max.ms",
    "reconnect.backoff.ms",
    "request.timeout.ms",
    "retry.backoff.max.ms",
    "retry.backoff.ms",
    JAAS,
    msk::CLIENT_HANDLER,
    msk::LOGIN_HANDLER,
    "sasl.mechanism",
    "sasl.mechanisms",
    EXTENSIONS,
    TOKEN,
    "sasl.password",
    "sasl.username",
    "security.protocol",
    "socket.connection.setup.timeout.ms",
    "socket.keepalive.enable",
    "socket.nagle.disable",
    "socket.receive.buffer.bytes",
    "socket.send.buffer.bytes",
    "socket.timeout.ms",
    "ssl.ca.pem",
    "ssl.certificate.pem",
    "ssl.endpoint.identification.algorithm",
    "ssl.key.password",
    "ssl.key.pem",
    "topic.metadata.propagation.max.ms",
    "topic.metadata.refresh.interval.ms",
];

/// Properties for sources alone.
const CONSUMER: &[&str] = &[
    "check.crcs",
    "fetch.error.backoff.ms",
    "fetch.max.bytes",
    "fetch.message.max.bytes",
    "fetch.min.bytes",
    "fetch.wait.max.ms",
    "group.id",
    "isolation.level",
    "max.partition.fetch.bytes",
    "receive.message.max.bytes",
];

/// Properties for sinks alone.
const PRODUCER: &[&str] = &[
    "batch.num.messages",
    "batch.size",
    "compression.level",
    "delivery.timeout.ms",
    "linger.ms",
    "message.max.bytes",
    "message.send.max.retries",
    "message.timeout.ms",
    "queue.buffering.max.kbytes",
    "queue.buffering.max.messages",
    "queue.buffering.max.ms",
    "retries",
    "transaction.timeout.ms",
];

/// Properties that users must not set, each with the reason. `*` at the start or end of a name stands for any text.
const REFUSED: &[(&str, &str)] = &[
    ("plugin.library.paths", "it loads code into the process"),
    ("sasl.kerberos.*", "it runs commands on every worker's machine"),
    ("https.ca.location", "give the PEM text as 'properties.https.ca.pem' = '${file:/path}'"),
    (
        "sasl.oauthbearer.*",
        "give a token as 'properties.sasl.oauthbearer.token', or a client's id and secret with 'properties.sasl.oauthbearer.token.endpoint.url'",
    ),
    (
        "*.location",
        "it names a file on every worker's machine; give the PEM text itself, as in 'properties.ssl.ca.pem'",
    ),
    (
        "ssl.truststore.*",
        "Java's key stores are not supported; give the authority's PEM text as 'properties.ssl.ca.pem'",
    ),
    (
        "ssl.keystore.*",
        "Java's key stores are not supported; give the PEM text as 'properties.ssl.certificate.pem' and '….key.pem'",
    ),
    ("debug", "it prints what passes the wire, passwords included"),
    ("enable.ssl.certificate.verification", "an unverified broker could be an impostor"),
    ("fetch.queue.backoff.ms", "the source sets it, since the default starves a fast reader"),
    ("queued.*", "the source sets it, to bound the memory of all partitions together"),
    ("compression.*", "set 'sink.compression'"),
    ("max.in.flight*", "more than five requests at once would lose the order"),
    (
        "transactional.id",
        "it is derived from the names of pipeline, table and worker, so that a restart finds its open transaction",
    ),
    ("partitioner", "set 'sink.partitioner'"),
];

impl Connection {
    /// Reads this side's `properties.…` from `options` and checks their values. A definition may be both read and written,
    /// so it may also have properties of the other side.
    pub(crate) fn read(options: &Options, side: Side) -> Result<Self> {
        let bootstrap = options.required(&BOOTSTRAP)?.to_owned();
        let mut properties = BTreeMap::new();
        for (name, option) in options.each(&PROPERTIES) {
            allowed(name).map_err(|error| options.name_error(PROPERTIES.of(name), error))?;
            if COMMON.contains(&name) || oidc::NAMES.contains(&name) || side.own().contains(&name) {
                properties.insert(name.to_owned(), Secret::new(&option.text));
            }
        }
        properties.remove("bootstrap.servers");
        let extensions = [properties.remove(EXTENSIONS), properties.get(JAAS).cloned()];
        let token = read_token_source(options, &bootstrap, &mut properties)?;
        if let Some(list) = &extensions[0] {
            let about = |error: Error| options.value_error(PROPERTIES.of(EXTENSIONS), error);
            if token.is_none() {
                return Err(about(Error::invalid("extensions are sent only with the tokens of OAUTHBEARER")));
            }
            if !list.is_reference() {
                parse_extensions(&list.reveal()?).map_err(about)?;
            }
        }
        let jaas = expand_jaas(options, &mut properties).map_err(jaas::about)?;
        for (name, value) in properties.iter().filter(|(_, value)| !value.is_reference()) {
            check_value(name, &value.reveal()?, is_secret(name)).map_err(|error| match is_secret(name) {
                // an error with its place would show the line, which has the secret in it
                true => error.about(format!("option 'properties.{name}'")),
                false => options.value_error(PROPERTIES.of(name), error),
            })?;
        }
        let bearer = |name| {
            let value = properties.get(name).filter(|value| !value.is_reference())?.reveal().ok()?;
            value.eq_ignore_ascii_case("OAUTHBEARER").then_some(name)
        };
        if let (Some(name), None) = (bearer("sasl.mechanism").or(bearer("sasl.mechanisms")), &token) {
            let error = options.wrong(PROPERTIES.of(name), "there is no token");
            return Err(
                error.help(format!("add 'properties.{TOKEN}' = '${{file:/path}}', or 'properties.{}'", oidc::URL))
            );
        }
        let security = Security::read(options);
        security.check_unresolved(&properties)?;
        Ok(Connection {
            bootstrap,
            identity: identity(options),
            properties,
            token,
            extensions,
            aws_credentials: None,
            jaas,
            security,
        })
    }

    /// True if the broker is the development broker that the process starts.
    pub(crate) fn embedded(&self) -> bool {
        self.bootstrap == EMBEDDED
    }

    /// The tokens with which this client authenticates, if it uses any.
    fn tokens(&self, context: &Context) -> Option<Tokens> {
        let [extensions, jaas] = self.extensions.clone();
        self.token.clone().map(|source| Tokens {
            source,
            extensions,
            jaas,
            aws_credentials: self.aws_credentials,
            clock: Arc::clone(&context.clock),
        })
    }

    /// The identity that logs in, in words; none if that is not known. It may ask for a token.
    pub(crate) fn principal(&self, context: &Context) -> Option<String> {
        if let Some(tokens) = self.tokens(context) {
            return tokens.next().ok().map(|token| token.principal).filter(|name| name != UNNAMED);
        }
        match self.properties.get("sasl.username") {
            // a value that is referred to is never shown
            Some(user) if user.is_reference() => Some("the user in 'properties.sasl.username'".to_owned()),
            Some(user) => user.reveal().ok().map(|user| format!("user {user}")),
            None if self.jaas.is_some() => Some(format!("the user in 'properties.{JAAS}'")),
            None if self.properties.contains_key("ssl.certificate.pem") => Some("the client certificate".to_owned()),
            None => Some("anonymous".to_owned()),
        }
    }

    /// The consumer group that the user has named; none if a reference in the name cannot be resolved now.
    pub(crate) fn group(&self) -> Option<String> {
        self.properties.get("group.id")?.reveal().ok()
    }

    /// Creates a client with `config`, whose tokens are renewed for as long as it lives. `events` has its [monitor](Connection::monitor).
    pub(crate) fn open<T, C>(&self, config: &ClientConfig, events: C, context: &Context) -> Result<Arc<T>>
    where
        T: Monitored + FromClientConfigAndContext<C>,
        C: ClientContext,
    {
        renewal::create(config, events, self.tokens(context), *self.identity.as_bytes())
    }

    /// Creates a consumer with `config`.
    pub(crate) fn consumer(
        &self,
        config: &ClientConfig,
        context: &Context,
    ) -> Result<Arc<BaseConsumer<ClientMonitor>>> {
        self.open(config, self.monitor(config, context), context)
    }

    /// Creates the [`ClientMonitor`] for a client with `config`.
    pub(crate) fn monitor(&self, config: &ClientConfig, context: &Context) -> ClientMonitor {
        let wait = self.properties.iter().find(|(name, _)| *name == "fetch.wait.max.ms");
        let wait = wait.and_then(|(_, value)| value.reveal().ok()?.parse().ok()).map(Duration::from_millis);
        let bootstrap = context.embedded_broker.as_ref().filter(|_| self.embedded()).unwrap_or(&self.bootstrap);
        let password = ["sasl.username", "sasl.password"].map(|name| config.get(name));
        let credentials = blake3::hash(format!("{} {password:?}", self.identity).as_bytes());
        let help = self.tokens(context).map(|tokens| tokens.help());
        ClientMonitor::new(bootstrap, *credentials.as_bytes(), help).with_retry_timeout(wait)
    }

    /// The client's configuration: `defaults`, replaced by what users have set, which [`Connection::read`] has limited.
    pub(crate) fn client(&self, context: &Context, defaults: &[(&str, &str)]) -> Result<ClientConfig> {
        let bootstrap = match (self.bootstrap.as_str(), &context.embedded_broker) {
            (EMBEDDED, Some(address)) => address,
            (EMBEDDED, None) => {
                return Err(Error::invalid("'properties.bootstrap.servers' is 'embedded', but no development broker runs here")
                    .help("start the pipeline on one machine, where it brings its own broker, or give the address of a cluster"));
            }
            (address, _) => address,
        };
        let mut config = ClientConfig::new();
        config
            .set("client.id", "highwater")
            .set("reconnect.backoff.max.ms", "1000")
            .set("log.connection.close", "false");
        // librdkafka's own recovery forgets its backoff, so `ClientMonitor::rebootstrap` does that job
        config.set("metadata.recovery.strategy", "none");
        // statistics show when a broker responds again: see `ClientMonitor`
        config.set("statistics.interval.ms", STATISTICS_INTERVAL.as_millis().to_string());
        for (name, value) in defaults {
            config.set(*name, *value);
        }
        for (name, value) in &self.properties {
            let about = |error: Error| error.about(format!("option 'properties.{name}'"));
            let revealed = value.reveal().map_err(about)?;
            if value.is_reference() {
                check_value(name, &revealed, true).map_err(Error::external).map_err(about)?;
            }
            config.set(name, revealed);
        }
        self.security.check(&self.properties)?;
        if let Some(text) = &self.jaas {
            for (name, value) in
                text.reveal().and_then(|text| jaas::login(&text).map_err(Error::external)).map_err(jaas::about)?
            {
                config.set(name, value);
            }
        }
        // librdkafka would trust the location in addition to the table's own authorities.
        if config.get("ssl.ca.pem").is_none()
            && let Some(location) = system_authorities()
        {
            config.set("ssl.ca.location", location.to_string_lossy());
        }
        config.set("bootstrap.servers", bootstrap);
        reconcile(&mut config);
        Ok(config)
    }

    /// Timeout for the requests of a client whose transactions end after `transaction_ms`; none if the user has set one. It
    /// is short, so that a broker that is gone is noticed soon. librdkafka requires it to be shorter than a transaction by
    /// 100 ms.
    pub(crate) fn socket_timeout(&self, transaction_ms: &str) -> Option<String> {
        if self.properties.contains_key("socket.timeout.ms") {
            return None;
        }
        let transaction = match self.properties.get("transaction.timeout.ms") {
            Some(given) => given.reveal().ok(),
            None => Some(transaction_ms.to_owned()),
        };
        let most = transaction?.parse::<u64>().ok()?.saturating_sub(100);
        Some(SOCKET_TIMEOUT_MS.min(most).max(SOCKET_TIMEOUT_MS_LEAST).to_string())
    }

    /// The brokers' address, for messages.
    pub(crate) fn address(&self, context: &Context) -> String {
        match (self.bootstrap.as_str(), &context.embedded_broker) {
            (EMBEDDED, Some(address)) => format!("the development broker at {address}"),
            (address, _) => format!("the brokers at {address}"),
        }
    }
}

/// Reads the source of the table's tokens, if it has one, and removes the `properties` that belong to it.
fn read_token_source(
    options: &Options,
    bootstrap: &str,
    properties: &mut BTreeMap<String, Secret>,
) -> Result<Option<TokenSource>> {
    let oidc = OidcLogin::read(options, &PROPERTIES, properties)?.map(|login| TokenSource::Oidc(Arc::new(login)));
    let google = GoogleLogin::read(options, properties)?.map(|login| TokenSource::Google(Arc::new(login)));
    let given = properties.remove(TOKEN).map(TokenSource::Given);
    let has_token = oidc.is_some() || google.is_some() || given.is_some();
    let iam = IamLogin::read(options, bootstrap, properties, has_token)?.map(|login| TokenSource::Iam(Arc::new(login)));
    if given.is_some() {
        // Java's module has the extensions of a given token
        properties.retain(|name, value| name != JAAS || !value.reveal().is_ok_and(|config| jaas::is_bearer(&config)));
    }
    match (given, iam.or(google), oidc) {
        (Some(_), Some(_), _) => {
            let error = Error::invalid(format!("option 'properties.{TOKEN}' cannot be used with the IAM login"));
            Err(error.help("leave it out: tokens are signed here"))
        }
        (Some(_), _, Some(_)) | (_, Some(_), Some(_)) => {
            let error = format!("option 'properties.{}' cannot be used with a given token or the IAM login", oidc::URL);
            Err(Error::invalid(error).help("leave one of them out"))
        }
        (given, iam, oidc) => Ok(given.or(iam).or(oidc)),
    }
}

/// Replaces `sasl.jaas.config` among `properties` by its user and password, whose references stay unresolved. Returns the property
/// instead if its references have to be resolved first.
fn expand_jaas(options: &Options, properties: &mut BTreeMap<String, Secret>) -> Result<Option<Secret>> {
    let Some(secret) = properties.remove(JAAS) else { return Ok(None) };
    if properties.contains_key("sasl.username") || properties.contains_key("sasl.password") {
        return Err(Error::invalid("the user is given twice")
            .help("leave it out, or 'properties.sasl.username' and 'properties.sasl.password'"));
    }
    let written = options.each(&PROPERTIES).find(|(name, _)| *name == JAAS);
    match jaas::login(written.map_or("", |(_, option)| &option.text)) {
        Ok(login) => properties.extend(login.map(|(name, value)| (name.to_owned(), Secret::new(value)))),
        Err(_) if secret.is_reference() => return Ok(Some(secret)),
        Err(error) => return Err(error),
    }
    Ok(None)
}

/// True if the value of property `name` must never be shown, even if the definition has it in plain text.
fn is_secret(name: &str) -> bool {
    ["password", ".pem", "token"].iter().any(|part| name.contains(part))
}

/// Refuses a value that librdkafka does not accept. Its error repeats the value, so it is not passed on if the value is
/// `hidden`.
fn check_value(name: &str, value: &str, hidden: bool) -> Result<()> {
    match ClientConfig::new().set(name, value).create_native_config() {
        Err(KafkaError::ClientConfig(..)) if hidden => Err(Error::invalid("librdkafka does not accept its value")),
        Err(KafkaError::ClientConfig(_, reason, ..)) => Err(Error::invalid(reason)),
        _ => Ok(()),
    }
}

/// Refuses a property that users may not set, with the reason or the nearest name.
fn allowed(name: &str) -> Result<()> {
    let listed = || COMMON.iter().chain(oidc::NAMES).chain(CONSUMER).chain(PRODUCER).copied();
    if listed().any(|known| known == name) {
        return Ok(());
    }
    if let Some((_, reason)) = REFUSED.iter().find(|(pattern, _)| matches(pattern, name)) {
        return Err(Error::invalid(format!("option 'properties.{name}' is not available: {reason}")));
    }
    let error = Error::invalid(format!("unknown option 'properties.{name}'"));
    Err(match nearest(name, listed()) {
        Some(near) => error.help(format!("did you mean 'properties.{near}'?")),
        None => {
            error.help("only properties of librdkafka that are safe in a pipeline are passed on; the manual lists them")
        }
    })
}

/// True if `name` matches `pattern`, in which a star at one end stands for anything.
fn matches(pattern: &str, name: &str) -> bool {
    match (pattern.strip_suffix('*'), pattern.strip_prefix('*')) {
        (Some(prefix), _) => name.starts_with(prefix),
        (_, Some(suffix)) => name.ends_with(suffix),
        _ => name == pattern,
    }
}

/// Adjusts the pairs of properties that Java's client accepts and librdkafka refuses as inconsistent.
fn reconcile(config: &mut ClientConfig) {
    const MESSAGE_BYTES_DEFAULT: u64 = 1_000_000;
    const MESSAGE_BYTES_MIN: u64 = 1000;
    let number = |config: &ClientConfig, name: &str| config.get(name)?.parse::<u64>().ok();
    if let Some(backoff) = number(config, "reconnect.backoff.ms").max(number(config, "reconnect.backoff.max.ms")) {
        config.set("reconnect.backoff.max.ms", backoff.to_string());
    }
    // a consumer still gets larger records, one batch at a time
    if let Some(bytes) = number(config, "fetch.max.bytes").filter(|bytes| *bytes < MESSAGE_BYTES_DEFAULT) {
        let bytes = bytes.max(MESSAGE_BYTES_MIN).to_string();
        config.set("message.max.bytes", &bytes).set("fetch.max.bytes", bytes);
    }
    // no record can be delivered after its transaction has timed out
    let transaction = config.get("transactional.id").and_then(|_| number(config, "transaction.timeout.ms"));
    for name in ["delivery.timeout.ms", "message.timeout.ms"] {
        if let Some((own, transaction)) = number(config, name).zip(transaction) {
            config.set(name, own.min(transaction).to_string());
        }
    }
}

/// A digest of the options that configure a client. Tables with the same one may share clients, none of which uses their consumer group.
fn identity(options: &Options) -> blake3::Hash {
    // `all` does not mark an option as used
    let own = options.all().filter(|(name, _)| is_of_connection(name) && *name != "properties.group.id");
    blake3::hash(format!("{:?}", Vec::from_iter(own.map(|(name, option)| (name, &option.text)))).as_bytes())
}

/// True if option `name` says how to reach the brokers, or who connects.
pub(crate) fn is_of_connection(name: &str) -> bool {
    ["properties.", "aws.", "google."].iter().any(|prefix| name.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_connector::OptionText;
    use highwater_core::time::SystemClock;

    fn read(side: Side, given: &[(&str, &str)]) -> Result<Connection> {
        let given = [("bootstrap.servers", "localhost:9092")].iter().chain(given);
        let option = |(name, text): &(&str, &str)| (format!("properties.{name}"), OptionText::from(*text));
        Connection::read(&Options::new(given.map(option)), side)
    }

    fn refusal(side: Side, name: &str, value: &str) -> String {
        let error = read(side, &[(name, value)]).err().expect("refused");
        format!("{error}{}", error.advice().map(|hint| format!(" / {hint}")).unwrap_or_default())
    }

    #[test]
    fn a_dangerous_property_is_refused_by_name_with_the_reason() {
        assert_eq!(
            refusal(Side::Source, "plugin.library.paths", "x.so"),
            "option 'properties.plugin.library.paths' is not available: it loads code into the process"
        );
        assert!(refusal(Side::Sink, "ssl.ca.location", "/x").contains("PEM text itself"));
        assert!(refusal(Side::Source, "sasl.kerberos.kinit.cmd", "x").contains("runs commands"));
        assert!(refusal(Side::Source, "debug", "all").contains("passwords"));
        assert!(refusal(Side::Source, "group.idd", "x").ends_with("/ did you mean 'properties.group.id'?"));
    }

    #[test]
    fn each_side_takes_its_own_properties() {
        let given = [("linger.ms", "1"), ("isolation.level", "read_uncommitted"), ("client.id", "x")];
        let taken = |side| read(side, &given).unwrap().properties.into_keys().collect::<Vec<_>>();
        assert_eq!(taken(Side::Source), ["client.id", "isolation.level"]);
        assert_eq!(taken(Side::Sink), ["client.id", "linger.ms"]);
    }

    #[test]
    fn a_wrong_value_is_refused() {
        assert!(
            refusal(Side::Source, "isolation.level", "sometimes").starts_with("option 'properties.isolation.level': ")
        );
    }

    #[test]
    fn references_resolve_at_client_creation_and_are_redacted() {
        let context = Context { embedded_broker: None, clock: Arc::new(SystemClock::default()), workers: 1 };
        let client = |value: &str| match read(Side::Source, &[("isolation.level", value)]) {
            Ok(connection) => connection.client(&context, &[]).err().map(|error| error.to_string()),
            Err(error) => panic!("{error} before a client is made"),
        };
        let option = "option 'properties.isolation.level'";
        assert_eq!(
            client("${env:NO_SUCH_THING}"),
            Some(format!("{option}: environment variable 'NO_SUCH_THING' is not set"))
        );
        assert_eq!(client("${env:PATH}"), Some(format!("{option}: librdkafka does not accept its value")));
        assert_eq!(client("read_committed"), None);
    }

    #[test]
    fn the_login_of_a_java_client_is_passed_on() {
        let context = Context { embedded_broker: None, clock: Arc::new(SystemClock::default()), workers: 1 };
        let password = |jaas: &str| -> Result<String> {
            let config = read(Side::Sink, &[("security.protocol", "SASL_SSL"), (JAAS, jaas)])?.client(&context, &[])?;
            assert_eq!((config.get("sasl.username"), config.get(JAAS)), (Some("shop"), None));
            Ok(config.get("sasl.password").unwrap().to_owned())
        };
        let login = |password: &str| format!("PlainLoginModule required username=shop password=\"{password}\";");
        assert_eq!(password(&login("x")).unwrap(), "x");
        assert_eq!(password(&login("${env:PATH}")).unwrap(), std::env::var("PATH").unwrap());
        let whole = "option 'properties.sasl.jaas.config': it is not one login module with a username and a password";
        assert_eq!(password("${env:PATH}").unwrap_err().to_string(), whole);
    }

    #[test]
    fn a_bearer_needs_a_token() {
        assert_eq!(
            refusal(Side::Source, "sasl.mechanism", "OAUTHBEARER"),
            "option 'properties.sasl.mechanism': there is no token / add 'properties.sasl.oauthbearer.token' = '${file:/path}', or 'properties.sasl.oauthbearer.token.endpoint.url'"
        );
        assert!(refusal(Side::Source, "sasl.oauthbearer.config", "x").contains("'properties.sasl.oauthbearer.token'"));
    }

    #[test]
    fn librdkafka_accepts_the_values_that_java_does() {
        let reconciled = |given: &[(&str, &str)]| {
            let mut config: ClientConfig =
                given.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
            reconcile(&mut config);
            config
        };
        let consumer = reconciled(&[("fetch.max.bytes", "524288"), ("reconnect.backoff.ms", "20000")]);
        consumer.create::<rdkafka::consumer::BaseConsumer>().unwrap();
        let producer = reconciled(&[
            ("transactional.id", "t"),
            ("transaction.timeout.ms", "60000"),
            ("delivery.timeout.ms", "120000"),
        ]);
        producer.create::<rdkafka::producer::BaseProducer>().unwrap();
    }

    #[test]
    fn socket_timeout_is_below_the_transaction_timeout() {
        let timeout = |given: &[(&str, &str)]| read(Side::Sink, given).unwrap().socket_timeout("60000");
        assert_eq!(timeout(&[]).as_deref(), Some("10000"));
        assert_eq!(timeout(&[("transaction.timeout.ms", "3000")]).as_deref(), Some("2900"));
        assert_eq!(timeout(&[("socket.timeout.ms", "2000")]), None);
    }

    #[test]
    fn embedded_needs_a_development_broker() {
        let given = [("properties.bootstrap.servers".to_owned(), OptionText::from("embedded"))];
        let connection = Connection::read(&Options::new(given), Side::Source).unwrap();
        let mut context = Context { embedded_broker: None, clock: Arc::new(SystemClock::default()), workers: 1 };
        let error = connection.client(&context, &[]).err().unwrap();
        assert!(error.to_string().contains("no development broker runs here") && error.advice().is_some());
        context.embedded_broker = Some("127.0.0.1:1".into());
        assert_eq!(connection.client(&context, &[]).unwrap().get("bootstrap.servers"), Some("127.0.0.1:1"));
    }
}
