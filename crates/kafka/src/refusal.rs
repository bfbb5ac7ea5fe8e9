//! Decides when a broker that has refused a login counts as refusing the credentials.
//!
//! One refusal says little. Amazon MSK refuses logins above a rate, a broker refuses to re-authenticate a connection whose principal has
//! changed, and the service behind a login may be down for a moment. librdkafka connects again by itself in all these cases. It reports
//! the same error only every 30 seconds, so further failures show as requests that time out, or in its statistics.

use crate::brokers::Brokers;
use crate::error_texts;
use highwater_core::error::poison::lock;
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

/// Time for which new connections must fail: with credentials that have never worked, and with others.
const PATIENCE_AT_FIRST: Duration = Duration::from_secs(2);
const PATIENCE: Duration = Duration::from_secs(20);

/// Time for which a request waits while logins are put off. Many clients start at once, and a broker may take only four a second.
const PUT_OFF_TIMEOUT: Duration = Duration::from_secs(90);

/// Time between two reports of statistics.
pub(crate) const STATISTICS_INTERVAL: Duration = Duration::from_secs(2);

/// The digests of the credentials that a broker has accepted from this process.
static ACCEPTED: Mutex<BTreeSet<[u8; 32]>> = Mutex::new(BTreeSet::new());

/// The logins of one client.
#[derive(Debug, Default)]
pub(crate) struct Logins {
    /// A digest of its credentials.
    credentials: [u8; 32],
    refusal: Option<Refusal>,
}

/// The refusals since the last login that has worked.
#[derive(Debug)]
struct Refusal {
    /// The broker's name, and its newest words.
    broker: String,
    reason: String,
    reports: u32,
    /// False if that broker has failed in another way since.
    is_newest: bool,
    /// Its number of connections in the last statistics, and the time for which that has grown without a login.
    connects: Option<i64>,
    failing_for: Duration,
}

impl Logins {
    pub(crate) fn new(credentials: [u8; 32]) -> Self {
        Logins { credentials, refusal: None }
    }

    /// Records that a broker has refused a login for `reason`, which begins with its name.
    pub(crate) fn on_refusal(&mut self, reason: &str) {
        let broker = reason.split_once(": ").map_or("", |(name, _)| name).to_owned();
        let former = self.refusal.take();
        let reports = former.as_ref().map_or(0, |former| former.reports) + 1;
        let connects = former.as_ref().filter(|former| former.broker == broker).and_then(|former| former.connects);
        let failing_for = former.map_or(Duration::ZERO, |former| former.failing_for);
        self.refusal =
            Some(Refusal { broker, reason: reason.to_owned(), reports, is_newest: true, connects, failing_for });
    }

    /// Records another error of a broker.
    pub(crate) fn on_other_error(&mut self, reason: &str) {
        if let Some(refusal) = self.refusal.as_mut().filter(|refusal| reason.starts_with(&refusal.broker)) {
            refusal.is_newest = false;
        }
    }

    /// Records that a request was answered.
    pub(crate) fn on_response(&mut self) {
        self.refusal = None;
        lock(&ACCEPTED).insert(self.credentials);
    }

    /// Records statistics. Returns the broker's reason if they show that it refuses the credentials.
    pub(crate) fn on_statistics(&mut self, brokers: &Brokers) -> Option<&str> {
        let refusal = self.refusal.as_mut()?;
        let Some(connects) = brokers.connects_of_disconnected(&refusal.broker) else {
            self.refusal = None;
            return None;
        };
        // a client that has nothing to send does not connect, and so learns nothing
        if refusal.connects.replace(connects).is_some_and(|before| connects > before) {
            refusal.failing_for += STATISTICS_INTERVAL;
        }
        let failing_for = refusal.failing_for;
        self.refused_after(failing_for)
    }

    /// The broker's reason, if it refuses the credentials, given that requests have failed for the time `failing_for`.
    pub(crate) fn refused_after(&self, failing_for: Duration) -> Option<&str> {
        let refusal = self.pending().filter(|refusal| !error_texts::is_login_put_off(&refusal.reason))?;
        (failing_for >= self.patience()).then_some(&refusal.reason)
    }

    /// The time for which a request should keep trying because of refusals; none if there are none.
    pub(crate) fn timeout(&self) -> Option<Duration> {
        let is_put_off = error_texts::is_login_put_off(&self.pending()?.reason);
        Some(if is_put_off { PUT_OFF_TIMEOUT } else { self.patience() })
    }

    /// True if the newest error is a refusal.
    pub(crate) fn is_refusing(&self) -> bool {
        self.pending().is_some()
    }

    /// A host with two addresses may refuse the login on one and the connection on the other, in turn.
    fn pending(&self) -> Option<&Refusal> {
        self.refusal.as_ref().filter(|refusal| refusal.is_newest || refusal.reports > 2)
    }

    fn patience(&self) -> Duration {
        if lock(&ACCEPTED).contains(&self.credentials) { PATIENCE } else { PATIENCE_AT_FIRST }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rdkafka::statistics::{Broker, Statistics};

    const NAME: &str = "sasl_ssl://b:9093/1";

    fn brokers(state: &str, connects: i64) -> Brokers {
        let broker = Broker { name: NAME.into(), state: state.into(), connects: Some(connects), ..Broker::default() };
        let statistics = Statistics { brokers: [(NAME.to_owned(), broker)].into(), ..Statistics::default() };
        serde_json::from_slice(&serde_json::to_vec(&statistics).unwrap()).unwrap()
    }

    fn refused(credentials: u8, words: &str) -> Logins {
        let mut logins = Logins::new([credentials; 32]);
        logins.on_refusal(&format!("{NAME}: {words}"));
        logins
    }

    #[test]
    fn only_new_connections_that_keep_failing_are_a_refusal() {
        let is_refused = |words: &str, reports: &[(&str, i64)]| {
            let mut logins = refused(1, words);
            reports.iter().any(|(state, connects)| logins.on_statistics(&brokers(state, *connects)).is_some())
        };
        assert!(is_refused("denied", &[("INIT", 1), ("TRY_CONNECT", 3)]));
        assert!(!is_refused("denied", &[("INIT", 1), ("INIT", 1), ("INIT", 1)]), "the client is idle");
        assert!(!is_refused("denied", &[("INIT", 1), ("UP", 2), ("INIT", 3), ("INIT", 5)]));
        assert!(!is_refused("[0f6c]: Too many connects", &[("INIT", 1), ("INIT", 3), ("INIT", 5)]));
    }

    #[test]
    fn credentials_that_have_worked_are_given_more_time() {
        assert!(refused(2, "denied").refused_after(PATIENCE_AT_FIRST).is_some());
        Logins::new([2; 32]).on_response();
        assert!(refused(2, "denied").refused_after(PATIENCE_AT_FIRST).is_none());
        assert!(refused(2, "denied").refused_after(PATIENCE).is_some());
    }

    #[test]
    fn an_outage_after_one_refusal_is_an_outage() {
        let mut logins = refused(3, "denied");
        logins.on_other_error(&format!("{NAME}: Connection refused"));
        assert_eq!(logins.refused_after(PATIENCE), None);
    }
}
