//! Fetches access tokens with the client credentials grant of OAuth 2 (RFC 6749, section 4.4).
//!
//! No error shows the client's secret or the body of a response, which may have a token.

use crate::certificates::Authorities;
use crate::retry::{Failure, RetryPolicy, is_transient};
use highwater_core::error::{Error, Result};
use highwater_core::tasks::local_runtime;
use highwater_core::time::Clock;
use reqwest::{Url, redirect};
use serde_json::Value;
use std::time::Duration;

/// Timeout and retries of a request. They are short because a worker may block meanwhile.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY: RetryPolicy = RetryPolicy { retries: 1, retry_after_max: Duration::from_secs(2) };

/// Maximum size of a response.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// The error codes of RFC 6749, section 5.2, which are safe to show.
const ERROR_CODES: [&str; 6] = [
    "invalid_request",
    "invalid_client",
    "invalid_grant",
    "unauthorized_client",
    "unsupported_grant_type",
    "invalid_scope",
];

/// The token endpoint of an identity provider.
pub struct TokenEndpoint {
    url: Url,
    authorities: Authorities,
}

/// The identity of a client, with its references resolved.
pub struct Client {
    /// The client's id.
    pub id: String,
    /// The client's secret.
    pub secret: String,
    /// The scopes to ask for, separated by spaces.
    pub scope: Option<String>,
}

/// A token that an endpoint has issued.
pub struct AccessToken {
    /// The token itself.
    pub text: String,
    /// Its lifetime, if the endpoint has named one.
    pub lifetime: Option<Duration>,
}

impl TokenEndpoint {
    /// Checks `url`, but does not connect.
    pub fn new(url: &str, authorities: Authorities) -> Result<Self> {
        let is_valid = |url: &Url| {
            matches!(url.scheme(), "http" | "https") && url.username().is_empty() && url.password().is_none()
        };
        let url = Url::parse(url).ok().filter(is_valid).ok_or_else(|| {
            Error::invalid("it must be an http or https URL without a user")
                .help("write it as in 'https://host/oauth2/token'")
        })?;
        Ok(TokenEndpoint { url, authorities })
    }

    /// Requests a token for `client`.
    ///
    /// # Errors
    /// `Unavailable` if the endpoint does not respond or is overloaded; an [external](Error::external) error if it refuses.
    pub fn fetch(&self, client: &Client, clock: &dyn Clock) -> Result<AccessToken> {
        let runtime = local_runtime()?;
        let token = RETRY.run(clock, || runtime.block_on(self.request(client, clock)));
        token.map_err(|error| error.within("the token endpoint"))
    }

    async fn request(&self, client: &Client, clock: &dyn Clock) -> Result<AccessToken, Failure> {
        // a form is encoded like a query
        let mut form = self.url.clone();
        let scope = client.scope.iter().map(|scope| ("scope", scope));
        form.query_pairs_mut().clear().append_pair("grant_type", "client_credentials").extend_pairs(scope);
        // a redirect would take the secret elsewhere
        let http = self.authorities.client()?.redirect(redirect::Policy::none()).timeout(REQUEST_TIMEOUT).build()?;
        let request = http
            .post(self.url.clone())
            .basic_auth(&client.id, Some(&client.secret))
            .header("accept", "application/json")
            .header("content-type", "application/x-www-form-urlencoded")
            .body(form.query().unwrap_or_default().to_owned());
        let mut response = request.send().await.map_err(|error| self.authorities.failure(error))?;
        let status = response.status();
        if is_transient(status) {
            return Err(Failure::of_status(status, response.headers(), clock.wall()));
        }
        let mut bytes = Vec::new();
        while bytes.len() < RESPONSE_BYTES_MAX
            && let Some(more) = response.chunk().await?
        {
            bytes.extend_from_slice(&more);
        }
        let body: Value = serde_json::from_slice(&bytes).unwrap_or_default();
        let Some(text) = body["access_token"].as_str().filter(|_| status.is_success()) else {
            let code = ERROR_CODES.into_iter().find(|code| body["error"] == *code).unwrap_or("no access token");
            return Err(Error::invalid(format!("it answers {status} with {code}")).external().into());
        };
        // some providers send the number as a string
        let seconds = body["expires_in"].as_u64().or_else(|| body["expires_in"].as_str()?.parse().ok());
        Ok(AccessToken { text: text.to_owned(), lifetime: seconds.map(Duration::from_secs) })
    }
}
