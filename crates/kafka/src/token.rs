//! A bearer token, with the principal and the expiry time that its claims state.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use highwater_core::time::Clock;
use std::time::Duration;

/// Lifetime of a token that has no expiry time of its own. Those for Amazon MSK have it, too: their temporary key may expire before they do.
const LIFETIME: Duration = Duration::from_secs(5 * 60);

/// Longer lifetimes that an endpoint names are cut to this.
const LIFETIME_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The principal of a token that names none.
pub(crate) const UNNAMED: &str = "highwater";

/// A token, with what librdkafka has to know about it.
#[derive(Clone)]
pub(crate) struct Token {
    pub(crate) text: String,
    pub(crate) principal: String,
    /// In milliseconds since 1970.
    pub(crate) expiry_ms: i64,
}

impl Token {
    /// Reads the claims of `text`. `lifetime` counts if they have no expiry time.
    pub(crate) fn new(text: String, lifetime: Option<Duration>, clock: &dyn Clock) -> Self {
        let claims = claims(&text).unwrap_or_default();
        let lifetime_ms = lifetime.unwrap_or(LIFETIME).min(LIFETIME_MAX).as_millis() as i64;
        Token {
            expiry_ms: claims["exp"]
                .as_f64()
                .map_or(clock.wall() / 1000 + lifetime_ms, |seconds| (seconds * 1000.0) as i64),
            principal: claims["sub"].as_str().filter(|name| !name.is_empty()).unwrap_or(UNNAMED).to_owned(),
            text,
        }
    }
}

/// The claims of a JSON web token; none if `token` is not one.
fn claims(token: &str) -> Option<serde_json::Value> {
    let claims = token.split('.').nth(1)?;
    let bytes = BASE64_URL_SAFE_NO_PAD.decode(claims.trim_end_matches('=')).ok()?;
    serde_json::from_slice(&bytes).ok()
}
