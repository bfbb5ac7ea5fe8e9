//! The logins of a registry with Confluent's interface: a password, a token, OAuth's client credentials, or a client certificate.

use crate::certificates::Authorities;
use crate::cloud::{Caches, Issued};
use crate::oauth::{Client, TokenEndpoint};
use crate::{OptionSpec, Options, Preset, Secret, Takes};
use highwater_core::error::{Error, Result};
use highwater_core::time::{Clock, Micros, SystemClock};
use openssl::pkey::PKey;
use reqwest::{ClientBuilder, Identity, RequestBuilder};
use std::sync::Arc;
use std::time::Duration;

use super::{CA_CERTIFICATE, PASSWORD, USERNAME};

pub(super) const TOKEN: OptionSpec = OptionSpec::both(
    "schema.registry.token",
    Takes::Secret,
    Preset::None(""),
    "a bearer token for the registry; a file is read again for each request",
);

pub(super) const TOKEN_URL: OptionSpec = OptionSpec::both(
    "schema.registry.oauth.url",
    Takes::Text,
    Preset::None(""),
    "the token endpoint at which the registry's client logs in with OAuth's client credentials",
);

pub(super) const CLIENT_ID: OptionSpec = OptionSpec::both(
    "schema.registry.oauth.client-id",
    Takes::Secret,
    Preset::None(""),
    "with `schema.registry.oauth.url`: the client's id",
);

pub(super) const CLIENT_SECRET: OptionSpec = OptionSpec::both(
    "schema.registry.oauth.client-secret",
    Takes::Secret,
    Preset::None(""),
    "with `schema.registry.oauth.url`: the client's secret",
);

pub(super) const SCOPE: OptionSpec = OptionSpec::both(
    "schema.registry.oauth.scope",
    Takes::Text,
    Preset::None(""),
    "with `schema.registry.oauth.url`: the scopes to ask for",
);

pub(super) const CLUSTER: OptionSpec = OptionSpec::both(
    "schema.registry.oauth.logical-cluster",
    Takes::Text,
    Preset::None(""),
    "with a token, for Confluent Cloud: the registry's id, `lsrc-…`",
);

pub(super) const POOL: OptionSpec = OptionSpec::both(
    "schema.registry.oauth.identity-pool",
    Takes::Text,
    Preset::None(""),
    "with a token, for Confluent Cloud: the identity pool, `pool-…`",
);

pub(super) const CERTIFICATE: OptionSpec = OptionSpec::both(
    "schema.registry.certificate.pem",
    Takes::Secret,
    Preset::None(""),
    "a client certificate for the registry in PEM format: `${file:client.pem}`",
);

pub(super) const KEY: OptionSpec = OptionSpec::both(
    "schema.registry.key.pem",
    Takes::Secret,
    Preset::None(""),
    "the key of that certificate in PEM format, without a passphrase",
);

/// Lifetime of a token whose endpoint names none, and the longest that is believed.
const LIFETIME: Duration = Duration::from_secs(5 * 60);
const LIFETIME_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The tokens of each client. All tables of a process that name it share them.
static TOKENS: Caches<Credentials, String> = Caches::new();

/// See the module.
pub(super) struct Login {
    method: Method,
    /// Headers that tell Confluent Cloud whose token it is.
    headers: Vec<(&'static str, String)>,
    certificate: Option<(Secret, Secret)>,
}

enum Method {
    None,
    Basic { username: String, password: Option<Secret> },
    Token(Secret),
    OAuth(Arc<TokenEndpoint>, Credentials),
}

#[derive(Clone, PartialEq)]
struct Credentials {
    url: String,
    id: Secret,
    secret: Secret,
    scope: Option<String>,
}

impl Login {
    /// Reads the options with `prefix`.
    pub(super) fn read(options: &Options, prefix: &str) -> Result<Self> {
        let text = |option: &OptionSpec| options.text(option.under(prefix)).map(str::to_owned);
        let secret = |option: &OptionSpec| options.secret(option.under(prefix));
        let needed = |option: &OptionSpec| {
            let name = option.under(prefix).name;
            secret(option).ok_or_else(|| {
                Error::invalid(format!("option '{name}' is missing")).help(format!("add '{name}' = '…' to WITH"))
            })
        };
        let method = match (text(&USERNAME), secret(&PASSWORD), secret(&TOKEN), text(&TOKEN_URL)) {
            (None, None, None, None) => Method::None,
            (Some(username), password, None, None) => Method::Basic { username, password },
            (None, Some(_), None, None) => {
                let error = options.wrong(PASSWORD.under(prefix), "a password is given without a username");
                return Err(error.help("add 'schema.registry.username'"));
            }
            (None, None, Some(token), None) => Method::Token(token),
            (None, None, None, Some(url)) => {
                let endpoint = TokenEndpoint::new(&url, Authorities::read(options, CA_CERTIFICATE.under(prefix)));
                let endpoint = endpoint.map_err(|error| options.value_error(TOKEN_URL.under(prefix), error))?;
                Method::OAuth(
                    Arc::new(endpoint),
                    Credentials { url, id: needed(&CLIENT_ID)?, secret: needed(&CLIENT_SECRET)?, scope: text(&SCOPE) },
                )
            }
            _ => {
                return Err(Error::invalid("the options describe several ways to log in to the registry")
                    .help("give only one of 'schema.registry.username', 'schema.registry.token' and 'schema.registry.oauth.url'"));
            }
        };

        let mut headers = Vec::new();
        if matches!(method, Method::Token(_) | Method::OAuth(..)) {
            headers.extend(text(&CLUSTER).map(|cluster| ("target-sr-cluster", cluster)));
            headers.extend(text(&POOL).map(|pool| ("confluent-identity-pool-id", pool)));
        }
        let has_certificate = options.is_given(CERTIFICATE.under(prefix)) || options.is_given(KEY.under(prefix));
        let certificate = if has_certificate { Some((needed(&CERTIFICATE)?, needed(&KEY)?)) } else { None };
        Ok(Login { method, headers, certificate })
    }

    /// True if requests say who sends them.
    pub(super) fn has_credentials(&self) -> bool {
        !matches!(self.method, Method::None) || self.certificate.is_some()
    }

    /// Adds the client certificate to `client`.
    pub(super) fn identify(&self, client: ClientBuilder) -> Result<ClientBuilder> {
        let Some((certificate, key)) = &self.certificate else { return Ok(client) };
        let unusable = || {
            Error::invalid("the client certificate or its key cannot be used").external().help(format!(
                "give '{}' and '{}' in PEM, and the key without a passphrase",
                CERTIFICATE.name, KEY.name
            ))
        };
        // The library takes only PKCS #8. Without a passphrase OpenSSL would ask for one at the terminal.
        let key = PKey::private_key_from_pem_passphrase(key.reveal()?.as_bytes(), b"")
            .and_then(|key| key.private_key_to_pem_pkcs8());
        let identity = Identity::from_pkcs8_pem(certificate.reveal()?.as_bytes(), &key.map_err(|_| unusable())?);
        Ok(client.identity(identity.map_err(|_| unusable())?))
    }

    /// Adds the password or the token to `request`. May block until a token endpoint answers.
    pub(super) fn authorize(&self, request: RequestBuilder) -> Result<RequestBuilder> {
        let token = match &self.method {
            Method::None => return Ok(request),
            Method::Basic { username, password } => {
                return Ok(request.basic_auth(username, password.as_ref().map(Secret::reveal).transpose()?));
            }
            Method::Token(token) => token.reveal()?.trim().to_owned(),
            Method::OAuth(endpoint, credentials) => {
                let (endpoint, client) = (Arc::clone(endpoint), credentials.clone());
                TOKENS.get(credentials, move |_| client.fetch(&endpoint))?.value
            }
        };
        Ok(self.headers.iter().fold(request.bearer_auth(token), |request, (name, value)| request.header(*name, value)))
    }

    /// Advice for a registry that denies access.
    pub(super) fn help(&self) -> &'static str {
        match self.method {
            Method::None if self.certificate.is_some() => "look at 'schema.registry.certificate.pem' and its rights",
            Method::None | Method::Basic { .. } => "look at 'schema.registry.username' and 'schema.registry.password'",
            Method::Token(_) | Method::OAuth(..) => {
                "look at the token's rights; Confluent Cloud also needs 'schema.registry.oauth.logical-cluster' and 'schema.registry.oauth.identity-pool'"
            }
        }
    }
}

impl Credentials {
    fn fetch(&self, endpoint: &TokenEndpoint) -> Result<Issued<String>> {
        let clock = SystemClock::default();
        let client = Client { id: self.id.reveal()?, secret: self.secret.reveal()?, scope: self.scope.clone() };
        let token = endpoint.fetch(&client, &clock).map_err(|error| match error.advice() {
            Some(_) => error,
            None => error.help("check 'schema.registry.oauth.url', and the client's id, secret and scope"),
        })?;
        let lifetime = token.lifetime.unwrap_or(LIFETIME).min(LIFETIME_MAX).as_micros() as Micros;
        Ok(Issued {
            value: token.text,
            expiry: Some(clock.wall() + lifetime),
            name: "the registry's client".to_owned(),
        })
    }
}
