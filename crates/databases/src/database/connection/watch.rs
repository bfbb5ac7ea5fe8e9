//! Watches the connections of a sink from outside, because a connection that waits can neither tell why nor end its statement.
//!
//! A thread looks at the operations that are under way. Only for one that has lasted some seconds does it open a connection of its own, and
//! ask the server whether that session waits for a lock. It also interrupts a statement whose client cannot do so itself.

use super::{Connect, Connection, Definition, STATEMENT_TIMEOUT};
use highwater_connector::delay::{Delay, DelayKind};
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::Clock;
use std::sync::{Arc, Mutex, Once, Weak};
use std::time::Duration;
use tracing::{debug, warn};

/// The polling interval, and the age from which an operation is checked for lock waits.
const INTERVAL: Duration = Duration::from_secs(1);
const WATCHED_AGE: Duration = Duration::from_secs(2);

/// A lock that a session waits for, as far as the user may see it. The holder's query is left out, since it may contain data.
pub struct Lock {
    pub table: Option<String>,
    /// Of a queue of sessions, the one at its head. None if the server does not show it.
    pub holder: Option<Holder>,
    /// How to end the holder, or how to find it.
    pub advice: String,
}

/// A session that holds a lock.
pub struct Holder {
    /// Its number in the server's words: `process 4711`.
    pub name: String,
    pub user: Option<String>,
    pub application: Option<String>,
    /// The age of its transaction.
    pub seconds: Option<u64>,
}

impl Lock {
    /// The lock as a clause: `process 4711 (user "ann", in a transaction for 5m) holds a lock on table orders`.
    fn describe(&self) -> String {
        let table = self.table.as_ref().map_or(String::new(), |table| format!(" on table {table}"));
        let Some(Holder { name, user, application, seconds }) = &self.holder else {
            return format!("another session holds a lock{table}");
        };
        let named = |what: &str, text: &Option<String>| {
            text.as_ref().filter(|text| !text.is_empty()).map(|text| format!("{what} {text:?}"))
        };
        let age = seconds.map(|seconds| humantime::format_duration(Duration::from_secs(seconds)));
        let facts = [
            named("user", user),
            named("application", application),
            age.map(|age| format!("in a transaction for {age}")),
        ];
        let facts = Vec::from_iter(facts.into_iter().flatten()).join(", ");
        let facts = if facts.is_empty() { facts } else { format!(" ({facts})") };
        format!("{name}{facts} holds a lock{table}")
    }
}

/// What a connection is doing, as it shares that with the watch.
pub struct Activity {
    /// An expression for the number of its session. None if the server has not told it.
    session: Option<String>,
    operation: Mutex<Option<Operation>>,
}

/// A transaction, or other work of several statements.
struct Operation {
    /// The tables that wait for it.
    tables: Vec<Arc<Definition>>,
    clock: Arc<dyn Clock>,
    since: Duration,
    /// The start time of the write request in flight.
    request_since: Option<Duration>,
    /// True if a lock was reported during that request.
    has_waited: bool,
    /// True if the last look found a lock. Short waits are usual, so only one that two looks in a row find is reported.
    was_locked: bool,
    delay: Option<Delay>,
}

impl Activity {
    pub fn new(session: Option<String>) -> Arc<Self> {
        Arc::new(Activity { session, operation: Mutex::new(None) })
    }

    /// Runs a write `request`, and returns its result and its latency. The latency is `None` if it was blocked by a lock.
    pub(crate) fn timed<T>(&self, request: impl FnOnce() -> T) -> (T, Option<Duration>) {
        if let Some(operation) = &mut *lock(&self.operation) {
            operation.request_since = Some(operation.clock.monotonic());
            operation.has_waited = false;
        }
        let result = request();
        let took = lock(&self.operation).as_mut().and_then(|operation| {
            let since = operation.request_since.take()?;
            (!operation.has_waited).then(|| operation.clock.monotonic() - since)
        });
        (result, took)
    }

    /// The age of the operation; none between two of them.
    fn age(&self) -> Option<Duration> {
        lock(&self.operation).as_ref().map(|operation| operation.clock.monotonic() - operation.since)
    }

    fn is_request_overdue(&self) -> bool {
        let is_overdue = |operation: &Operation| {
            operation.request_since.is_some_and(|since| operation.clock.monotonic() >= since + STATEMENT_TIMEOUT)
        };
        lock(&self.operation).as_ref().is_some_and(is_overdue)
    }

    /// Asks the server about this connection over `probe`.
    fn inspect(&self, probe: &mut dyn Connection) -> Result<()> {
        let Some(session) = &self.session else { return Ok(()) };
        let found = probe.find_lock(session);
        self.record(found.as_ref().ok().and_then(Option::as_ref), probe.location());
        if self.is_request_overdue() {
            probe.interrupt(session)?;
        }
        found.map(drop)
    }

    fn record(&self, found: Option<&Lock>, location: &str) {
        let mut operation = lock(&self.operation);
        let Some(operation) = operation.as_mut() else { return };
        let was_locked = std::mem::replace(&mut operation.was_locked, found.is_some());
        let delay = found.filter(|_| was_locked).map(|found| Delay {
            kind: DelayKind::Locked,
            detail: format!("{} at {location}", found.describe()),
            advice: found.advice.clone(),
        });
        if let Some(delay) = delay.as_ref().filter(|_| operation.delay.is_none()) {
            warn!("the sink waits: {}", delay.detail);
        }
        operation.has_waited |= delay.is_some();
        operation.delay = delay;
    }
}

/// The watch over the connections to one database. Its thread ends with it.
pub(crate) struct Watch {
    connect: Connect,
    /// The connections that have an operation.
    busy: Mutex<Vec<Arc<Activity>>>,
    thread: Once,
}

/// An operation is watched until this is dropped.
pub(crate) struct Watched {
    watch: Arc<Watch>,
    activity: Arc<Activity>,
}

impl Watch {
    pub fn new(connect: &Connect) -> Arc<Self> {
        Arc::new(Watch { connect: Arc::clone(connect), busy: Mutex::default(), thread: Once::new() })
    }

    /// Watches an operation of `connection`, for which `tables` wait.
    pub fn begin(
        self: &Arc<Self>,
        connection: &dyn Connection,
        tables: Vec<Arc<Definition>>,
        clock: &Arc<dyn Clock>,
    ) -> Watched {
        self.thread.call_once(|| {
            let watch = Arc::downgrade(self);
            // Without the thread, rows are still written.
            let _ = std::thread::Builder::new().name("lock-watch".into()).spawn(move || Watch::run(&watch));
        });
        let activity = Arc::clone(connection.activity());
        *lock(&activity.operation) = Some(Operation {
            tables,
            clock: Arc::clone(clock),
            since: clock.monotonic(),
            request_since: None,
            has_waited: false,
            was_locked: false,
            delay: None,
        });
        lock(&self.busy).push(Arc::clone(&activity));
        Watched { watch: Arc::clone(self), activity }
    }

    /// The lock for which `table` waits.
    pub fn delay_of(&self, table: &Arc<Definition>) -> Option<Delay> {
        lock(&self.busy).iter().find_map(|activity| {
            let operation = lock(&activity.operation);
            let Operation { delay, tables, .. } = operation.as_ref()?;
            delay.as_ref().filter(|_| tables.iter().any(|waiting| Arc::ptr_eq(waiting, table))).cloned()
        })
    }

    fn run(watch: &Weak<Watch>) {
        let mut probe = None;
        while let Some(watch) = watch.upgrade() {
            probe = watch.look(probe).unwrap_or_else(|error| {
                debug!(%error, "cannot ask whether the sink waits for a lock");
                None
            });
            drop(watch);
            std::thread::sleep(INTERVAL);
        }
    }

    /// Inspects the operations that take long. Returns the connection for that, which is kept only while there are some.
    fn look(&self, probe: Option<Box<dyn Connection>>) -> Result<Option<Box<dyn Connection>>> {
        let long =
            Vec::from_iter(lock(&self.busy).iter().filter(|activity| activity.age() >= Some(WATCHED_AGE)).cloned());
        if long.is_empty() {
            return Ok(None);
        }
        let mut probe = probe.map_or_else(|| (self.connect)(), Ok)?;
        long.iter().try_for_each(|activity| activity.inspect(probe.as_mut()))?;
        Ok(Some(probe))
    }
}

impl Watched {
    /// Ends the operation. If its `result` is an outage while it waits for a lock, the error names the holder.
    pub fn end<T>(self, result: Result<T>) -> Result<T> {
        let delay = lock(&self.activity.operation).as_mut().and_then(|operation| operation.delay.take());
        result.map_err(|error: Error| match delay {
            Some(delay) if error.kind() == ErrorKind::Unavailable => error.about(delay.detail).help(delay.advice),
            _ => error,
        })
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        lock(&self.watch.busy).retain(|activity| !Arc::ptr_eq(activity, &self.activity));
        *lock(&self.activity.operation) = None;
    }
}
