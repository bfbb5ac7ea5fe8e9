//! Recognises a TLS connection that failed for a certificate, which no retry mends.
//!
//! The clients of HTTP, buckets and databases all use OpenSSL, and keep its error among the causes of theirs. Its codes tell.

use openssl::error::ErrorStack;
use std::error::Error;

/// OpenSSL's `ERR_LIB_SSL`: the library within which the reasons below have their meaning.
const LIBRARY_SSL: i32 = 20;

/// OpenSSL's `SSL_R_CERTIFICATE_VERIFY_FAILED`.
const VERIFY_FAILED: i32 = 134;

/// OpenSSL's `SSL_AD_REASON_OFFSET`: the reason for an alert from the peer is this plus the alert's number.
const ALERT_OFFSET: i32 = 1000;

/// The alerts of RFC 8446 for a certificate that is bad, unsupported, revoked, expired, unknown, of an unknown authority, or missing.
const CERTIFICATE_ALERTS: [i32; 7] = [42, 43, 44, 45, 46, 48, 116];

/// True if this client does not trust the server's certificate: for its authority, its dates or its host name.
pub fn is_server_untrusted(error: &(dyn Error + 'static)) -> bool {
    ssl_reasons(error).any(|reason| reason == VERIFY_FAILED)
}

/// True if [`is_server_untrusted`], or if the server does not accept this client's certificate.
pub fn is_about_certificate(error: &(dyn Error + 'static)) -> bool {
    ssl_reasons(error).any(|reason| reason == VERIFY_FAILED || CERTIFICATE_ALERTS.contains(&(reason - ALERT_OFFSET)))
}

/// OpenSSL's reason codes in `error` and its causes.
fn ssl_reasons<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = i32> + 'a {
    std::iter::successors(Some(error), |&error| error.source())
        .filter_map(|cause| cause.downcast_ref::<ErrorStack>())
        .flat_map(ErrorStack::errors)
        .filter(|error| error.library_code() == LIBRARY_SSL)
        .map(openssl::error::Error::reason_code)
}
