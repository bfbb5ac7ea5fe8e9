//! The login of Google's Managed Service for Apache Kafka: SASL OAUTHBEARER, with an access token wrapped in the form of a JSON web token.

use crate::jaas;
use crate::msk::LOGIN_HANDLER;
use crate::token::Token;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use highwater_connector::google::{CLOUD_PLATFORM, Identity};
use highwater_connector::{OptionSpec, Options, Preset, Secret, Takes};
use highwater_core::access;
use highwater_core::error::{Error, Result};
use highwater_core::time::Clock;
use serde_json::json;
use std::collections::BTreeMap;

const PRINCIPAL_VARIABLE: &str = "GOOGLE_MANAGED_KAFKA_AUTH_PRINCIPAL";

pub(crate) const PRINCIPAL: OptionSpec = OptionSpec::both(
    "google.principal",
    Takes::Text,
    Preset::None("`GOOGLE_MANAGED_KAFKA_AUTH_PRINCIPAL`, or the account of the credentials"),
    "for Google's IAM: the principal that logs in, if the credentials do not name it",
);

/// The class by which Java clients choose this login.
const HANDLER: &str = "com.google.cloud.hosted.kafka.auth.GcpLoginCallbackHandler";

/// Advice for a login that fails.
pub(crate) const HELP: &str = "set 'google.service-account-key', or GOOGLE_APPLICATION_CREDENTIALS, or 'google.credentials' = 'instance', \
    for an account with the role managedkafka.client; a server needs --env 'GOOGLE_*', or --env HIGHWATER_INSTANCE_CREDENTIALS";

/// Lifetime of an access token that does not state its own.
const LIFETIME_SECONDS: i64 = 300;

/// The identity with which a table logs in.
pub(crate) struct GoogleLogin {
    identity: Identity,
    principal: Option<String>,
}

impl GoogleLogin {
    /// Reads the login, if `properties` ask for it. Then they are changed to those that librdkafka needs for it.
    pub(crate) fn read(options: &Options, properties: &mut BTreeMap<String, Secret>) -> Result<Option<Self>> {
        if properties.get(LOGIN_HANDLER).map(Secret::reveal).transpose()?.as_deref() != Some(HANDLER) {
            return Ok(None);
        }
        properties.retain(|name, _| ![LOGIN_HANDLER, jaas::PROPERTY, "sasl.mechanisms"].contains(&name.as_str()));
        properties.insert("sasl.mechanism".into(), Secret::new("OAUTHBEARER"));
        properties.entry("security.protocol".into()).or_insert_with(|| Secret::new("SASL_SSL"));
        let variable =
            || access::check_variable(PRINCIPAL_VARIABLE).ok().and_then(|()| std::env::var(PRINCIPAL_VARIABLE).ok());
        let principal = options.text(&PRINCIPAL).map(str::to_owned).or_else(variable);
        Ok(Some(GoogleLogin { identity: Identity::read(options)?, principal }))
    }

    pub(crate) fn token(&self, clock: &dyn Clock) -> Result<Token> {
        let access = self.identity.token(CLOUD_PLATFORM)?;
        let principal = self.principal.clone().or(access.email).ok_or_else(|| {
            Error::invalid("the credentials do not name their account").help("set 'google.principal'")
        })?;
        let now = clock.wall() / 1_000_000;
        let expiry = access.expiry.map_or(now + LIFETIME_SECONDS, |expiry| expiry / 1_000_000);
        let header = json!({ "typ": "JWT", "alg": "GOOG_OAUTH2_TOKEN" });
        let claims = json!({ "exp": expiry, "iat": now, "iss": "Google", "scope": "kafka", "sub": principal });
        let parts = [header.to_string(), claims.to_string(), access.text];
        Ok(Token::new(parts.map(|part| BASE64_URL_SAFE_NO_PAD.encode(part)).join("."), None, clock))
    }
}
