//! The OAUTHBEARER login with client credentials, under the properties of librdkafka and of Java's client.
//!
//! librdkafka is built without curl, so the token is fetched here. The clients of a table share it, and the secret is read again for
//! each new one.

use crate::jaas;
use crate::msk::LOGIN_HANDLER;
use crate::token::Token;
use highwater_connector::certificates::Authorities;
use highwater_connector::oauth::{Client, TokenEndpoint};
use highwater_connector::options::OptionSpec;
use highwater_connector::{Options, Secret};
use highwater_core::error::{Error, Result};
use highwater_core::time::Clock;
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

pub(crate) const URL: &str = "sasl.oauthbearer.token.endpoint.url";
const METHOD: &str = "sasl.oauthbearer.method";
const SCOPE: &str = "sasl.oauthbearer.scope";
const CA: &str = "https.ca.pem";
/// Each of these has two names.
const ID: [&str; 2] = ["sasl.oauthbearer.client.id", "sasl.oauthbearer.client.credentials.client.id"];
const SECRET: [&str; 2] = ["sasl.oauthbearer.client.secret", "sasl.oauthbearer.client.credentials.client.secret"];

/// The properties of this login. None of them reaches librdkafka.
pub(crate) const NAMES: &[&str] = &[URL, METHOD, SCOPE, CA, ID[0], ID[1], SECRET[0], SECRET[1]];

/// Advice for a login that fails.
pub(crate) const HELP: &str = "check 'properties.sasl.oauthbearer.token.endpoint.url', the client's id, secret and scope, and the extensions; \
    'properties.https.ca.pem' takes the authority of the endpoint's certificate";

/// Time for which all clients get the same failure, so that not each of them waits for an endpoint that is down. librdkafka asks again
/// after 10 s.
const FAILURE_MILLIS: i64 = 5000;

/// A table's client credentials, and its newest token.
pub(crate) struct OidcLogin {
    endpoint: TokenEndpoint,
    identity: Identity,
    scope: Option<Secret>,
    /// The outcome of the last request, and the time until which it is used, in milliseconds since 1970.
    last: Mutex<Option<(Result<Token>, i64)>>,
}

enum Identity {
    Given {
        id: Secret,
        secret: Secret,
    },
    /// `sasl.jaas.config`, if it can be read only once its references are resolved.
    Jaas(Secret),
}

impl OidcLogin {
    /// Reads the login, if `properties` ask for it, and removes those that belong to it. `spec` is their option.
    pub(crate) fn read(
        options: &Options,
        spec: &OptionSpec,
        properties: &mut BTreeMap<String, Secret>,
    ) -> Result<Option<Self>> {
        let about = |name: &str, error: Error| error.about(format!("option 'properties.{name}'"));
        let Some(url) = properties.remove(URL) else {
            let Some(name) = NAMES.iter().find(|name| properties.contains_key(**name)) else { return Ok(None) };
            return Err(about(
                name,
                Error::invalid("it needs a token endpoint").help(format!("add 'properties.{URL}'")),
            ));
        };
        let authorities = Authorities::read(options, spec.of(CA));
        let url = url.reveal().map_err(|error| about(URL, error))?;
        authorities.check_urls([url.as_str()])?;
        let endpoint = TokenEndpoint::new(&url, authorities).map_err(|error| about(URL, error))?;
        let text = |name: &str| properties.get(name).map(Secret::reveal).transpose();
        if text(METHOD)?.is_some_and(|method| !method.eq_ignore_ascii_case("oidc")) {
            return Err(about(METHOD, Error::invalid("with a token endpoint it must be 'oidc'")));
        }
        if !text("sasl.mechanism")?
            .or(text("sasl.mechanisms")?)
            .is_some_and(|name| name.eq_ignore_ascii_case("OAUTHBEARER"))
        {
            let error = Error::invalid("it needs the mechanism OAUTHBEARER");
            return Err(about(URL, error.help("set 'properties.sasl.mechanism' = 'OAUTHBEARER'")));
        }
        // its package depends on the version of Kafka, and Flink shades it
        if text(LOGIN_HANDLER)?.is_some_and(|class| class.ends_with(".OAuthBearerLoginCallbackHandler")) {
            properties.remove(LOGIN_HANDLER);
        }
        let mut scope = properties.remove(SCOPE);
        let given = |names: [&str; 2]| names.iter().find_map(|name| properties.get(*name).cloned());
        let written = options.each(spec).find(|(name, _)| *name == jaas::PROPERTY);
        let identity = match (given(ID), given(SECRET), written.map(|(_, option)| option.text.as_str())) {
            (Some(id), Some(secret), _) => Identity::Given { id, secret },
            (None, None, Some(config)) => match jaas::oauth_client(config) {
                Ok(client) => {
                    scope = scope.or(client.scope.map(Secret::new));
                    Identity::Given { id: Secret::new(client.id), secret: Secret::new(client.secret) }
                }
                Err(_) if config.trim_start().starts_with("${") => Identity::Jaas(Secret::new(config)),
                Err(error) => return Err(jaas::about(error)),
            },
            _ => {
                let help = format!("set 'properties.{}' and 'properties.{}'", ID[0], SECRET[0]);
                return Err(about(URL, Error::invalid("the client's id or secret is missing").help(help)));
            }
        };
        properties.retain(|name, _| name != jaas::PROPERTY && !NAMES.contains(&name.as_str()));
        Ok(Some(OidcLogin { endpoint, identity, scope, last: Mutex::default() }))
    }

    /// The newest token during the first half of its life, and then a new one.
    pub(crate) fn token(&self, clock: &dyn Clock) -> Result<Token> {
        let now_ms = || clock.wall() / 1000;
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((token, _)) = last.as_ref().filter(|(_, until_ms)| now_ms() < *until_ms) {
            return token.clone();
        }
        let fetched = self.client().and_then(|client| self.endpoint.fetch(&client, clock));
        let token = fetched.map(|fetched| Token::new(fetched.text, fetched.lifetime, clock));
        let until_ms = token.as_ref().map_or(now_ms() + FAILURE_MILLIS, |token| now_ms().midpoint(token.expiry_ms));
        *last = Some((token.clone(), until_ms));
        token
    }

    fn client(&self) -> Result<Client> {
        let scope = self.scope.as_ref().map(Secret::reveal).transpose()?;
        match &self.identity {
            Identity::Given { id, secret } => Ok(Client { id: id.reveal()?, secret: secret.reveal()?, scope }),
            Identity::Jaas(config) => {
                let client = config.reveal().and_then(|config| jaas::oauth_client(&config));
                let client = client.map_err(|error| jaas::about(error).external())?;
                Ok(Client { scope: scope.or(client.scope), ..client })
            }
        }
    }
}
