//! Looks for transactions that stay open in the targets of a pipeline's sinks: they block `read_committed` consumers.
//!
//! A search costs connections to brokers, so it runs only while facts are being requested, and facts never wait for it.

use highwater_connector::{Context, Sink};
use highwater_core::error::poison::lock;
use highwater_plan::{Plan, StepId};
use highwater_runtime::metrics::facts::OpenTransaction;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Minimum age at which an open transaction is reported.
const REPORTED_AGE_MIN: Duration = Duration::from_secs(2);

/// Interval between searches while facts are requested. Results of twice that age are dropped.
const SEARCH_INTERVAL: Duration = Duration::from_secs(15);

/// Finds and remembers the open transactions of one pipeline's targets.
pub struct TransactionMonitor {
    sinks: Vec<(StepId, Arc<dyn Sink>)>,
    context: Context,
    /// Held during a search.
    searching: Arc<tokio::sync::Mutex<()>>,
    /// End of the last search, by the monotonic clock, and its results.
    found: Mutex<(Option<Duration>, Vec<OpenTransaction>)>,
}

impl TransactionMonitor {
    /// A monitor for the sinks of `plan`.
    pub fn new(plan: &Plan, context: Context) -> Arc<Self> {
        let sinks = plan.sinks().map(|(id, step)| (id, Arc::clone(&step.sink))).collect();
        Arc::new(TransactionMonitor { sinks, context, searching: Arc::default(), found: Mutex::default() })
    }

    /// The results of the last search, if it is recent. Starts the next one when that is due.
    pub(crate) fn recent(self: Arc<Self>) -> Vec<OpenTransaction> {
        let (at, found) = lock(&self.found).clone();
        let age = at.map_or(Duration::MAX, |at| self.context.clock.monotonic().saturating_sub(at));
        if age >= SEARCH_INTERVAL {
            self.start_search();
        }
        if age < 2 * SEARCH_INTERVAL { found } else { Vec::new() }
    }

    /// Waits for a new search, or for the one that is in progress.
    pub(crate) async fn refresh(self: Arc<Self>) {
        Arc::clone(&self).start_search();
        drop(self.searching.lock().await);
    }

    fn start_search(self: Arc<Self>) {
        let Ok(searching) = Arc::clone(&self.searching).try_lock_owned() else { return };
        tokio::task::spawn_blocking(move || {
            let _searching = searching;
            self.search();
        });
    }

    fn search(&self) {
        let clock = &self.context.clock;
        let (mut open, seen) = (self.list(), clock.wall());
        if !open.is_empty() {
            clock.sleep(REPORTED_AGE_MIN);
            let still_open = self.list();
            open.retain(|transaction| still_open.contains(transaction));
        }
        let mut found = lock(&self.found);
        let with_start_time = |(step, place): (StepId, String)| {
            let known = found.1.iter().find(|known| known.step == step && known.place == place);
            OpenTransaction { step, since: known.map_or(seen, |known| known.since), place }
        };
        *found = (Some(clock.monotonic()), open.into_iter().map(with_start_time).collect());
    }

    fn list(&self) -> Vec<(StepId, String)> {
        let mut open = Vec::new();
        for (step, sink) in &self.sinks {
            match sink.open_transactions(&self.context) {
                Ok(places) => open.extend(places.into_iter().map(|place| (*step, place))),
                // the sink itself reports a target that is unreachable
                Err(error) => tracing::debug!(%error, "cannot look for open transactions"),
            }
        }
        open
    }
}
