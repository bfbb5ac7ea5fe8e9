//! Redirects of HTTP requests that carry credentials.

use reqwest::redirect::Policy;

/// Follows only redirects to the same scheme, host and port.
///
/// The library's own policy is not enough. It keeps all headers but `Authorization` and cookies, and sends even those again when the
/// other origin redirects to itself.
pub fn within_origin() -> Policy {
    Policy::custom(|attempt| {
        let is_same_origin = attempt.previous().iter().all(|url| url.origin() == attempt.url().origin());
        if is_same_origin { Policy::default().redirect(attempt) } else { attempt.stop() }
    })
}
