//! Retries HTTP requests after transient failures, with exponential backoff or after the service's `Retry-After`.

use chrono::{DateTime, NaiveDateTime};
use highwater_core::error::{Error, Result};
use highwater_core::time::{Backoff, Clock, Micros};
use reqwest::StatusCode;
use reqwest::header::{DATE, HeaderMap, HeaderName, RETRY_AFTER};
use std::time::Duration;

const BACKOFF: Backoff = Backoff { first: Duration::from_millis(100), longest: Duration::from_secs(10) };

/// Failure of a request.
pub enum Failure {
    /// A retry may help, after this time if the service specifies one.
    Transient(String, Option<Duration>),
    /// No retry will help.
    Permanent(Error),
}

impl Failure {
    /// The failure for a retryable status, with `Retry-After` from `headers`; `wall` is the local wall clock.
    pub fn of_status(status: StatusCode, headers: &HeaderMap, wall: Micros) -> Self {
        let after = retry_after(headers, wall);
        let detail = match after {
            Some(after) => format!("{status}, retry after {}", humantime::format_duration(after)),
            None => status.to_string(),
        };
        Failure::Transient(detail, after)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Failure::Permanent(error)
    }
}

impl From<reqwest::Error> for Failure {
    fn from(error: reqwest::Error) -> Self {
        Failure::Transient(describe(&error.without_url()), None)
    }
}

/// True if a request that was answered with `status` may succeed when it is repeated.
pub fn is_transient(status: StatusCode) -> bool {
    status.is_server_error() || matches!(status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS)
}

/// Limits for the retries of a request.
#[derive(Debug, Clone, Copy)]
pub struct RetryPolicy {
    /// Maximum number of retries. A retry after `Retry-After` does not count.
    pub retries: u32,
    /// Maximum time to wait for `Retry-After`, summed over all retries of a request.
    pub retry_after_max: Duration,
}

impl RetryPolicy {
    /// Calls `request` until it succeeds, fails permanently, or the limits are reached.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`](highwater_core::error::ErrorKind::Unavailable) when the limits are reached; a permanent failure's own
    /// error.
    pub fn run<T>(self, clock: &dyn Clock, mut request: impl FnMut() -> std::result::Result<T, Failure>) -> Result<T> {
        let (mut times, mut retries_left, mut retry_after_left) = (0_u32, self.retries, self.retry_after_max);
        let mut pause = Duration::ZERO;
        loop {
            let (detail, after) = match request() {
                Ok(response) => return Ok(response),
                Err(Failure::Permanent(error)) => return Err(error),
                Err(Failure::Transient(detail, after)) => (detail, after),
            };
            pause = BACKOFF.after(pause);
            times += 1;
            let wait = after.filter(|after| !after.is_zero()).unwrap_or(pause);
            match after {
                // these retries are not counted: a service with a rate limit only makes the pipeline slower
                Some(_) if self.retries > 0 && wait <= retry_after_left => retry_after_left -= wait,
                None if retries_left > 0 => retries_left -= 1,
                _ => {
                    let times = if times == 1 { "once".to_owned() } else { format!("{times} times") };
                    let error = Error::unavailable(format!("{detail}, tried {times}"));
                    return Err(match after.filter(|_| self.retries > 0) {
                        Some(_) => error.help(format!(
                            "a request waits {} at most: call the service less often, or have its rate limit raised",
                            humantime::format_duration(self.retry_after_max)
                        )),
                        None => error,
                    });
                }
            }
            clock.sleep(wait);
        }
    }
}

/// Reads `Retry-After`: a number of seconds, or a time by the service's clock. `wall` is the time by our clock.
fn retry_after(headers: &HeaderMap, wall: Micros) -> Option<Duration> {
    let text = |name: HeaderName| headers.get(name)?.to_str().ok();
    let header = text(RETRY_AFTER)?;
    if let Ok(seconds) = header.trim().parse() {
        return Some(Duration::from_secs(seconds));
    }
    let now = text(DATE).and_then(parse_time).unwrap_or(wall.div_euclid(1_000_000));
    Some(Duration::from_secs(u64::try_from(parse_time(header)? - now).unwrap_or_default()))
}

/// Reads a time in any of the three forms of RFC 9110, section 5.6.7, as seconds since 1970.
fn parse_time(text: &str) -> Option<i64> {
    let obsolete = |form| NaiveDateTime::parse_from_str(text.trim(), form).ok().map(|time| time.and_utc().timestamp());
    let preferred = DateTime::parse_from_rfc2822(text.trim()).ok().map(|time| time.timestamp());
    preferred.or_else(|| ["%A, %d-%b-%y %T GMT", "%a %b %e %T %Y"].into_iter().find_map(obsolete))
}

/// The error with its last cause, because the library's own message says only that something failed.
pub fn describe(error: &reqwest::Error) -> String {
    let mut text = match (error.is_timeout(), error.is_connect()) {
        (true, _) => "no answer in time".to_owned(),
        (_, true) => "cannot connect".to_owned(),
        _ => "no answer".to_owned(),
    };
    let mut cause = std::error::Error::source(error);
    while let Some(next) = cause {
        cause = next.source();
        if cause.is_none() {
            text.push_str(&format!(": {next}"));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_retry_after_as_seconds_or_date() {
        // 1994-11-06 08:49:37
        const WALL: Micros = 784_111_777_000_000;
        let after = |header: &str, date: Option<&str>| {
            let mut headers = HeaderMap::new();
            headers.insert(RETRY_AFTER, header.parse().unwrap());
            date.map(|date| headers.insert(DATE, date.parse().unwrap()));
            retry_after(&headers, WALL).map(|after| after.as_secs())
        };
        assert_eq!(after("120", None), Some(120));
        assert_eq!(after("Sun, 06 Nov 1994 08:50:07 GMT", None), Some(30));
        assert_eq!(after("Sun, 06 Nov 1994 08:50:07 GMT", Some("Sun, 06 Nov 1994 08:50:00 GMT")), Some(7));
        assert_eq!(after("Sun, 06 Nov 1994 08:00:00 GMT", None), Some(0), "that is over");
        assert_eq!(after("Sunday, 06-Nov-94 08:50:07 GMT", None), Some(30));
        assert_eq!(after("Sun Nov  6 08:50:07 1994", None), Some(30));
        assert_eq!(after("soon", None), None);
        assert_eq!(retry_after(&HeaderMap::new(), WALL), None);
    }
}
