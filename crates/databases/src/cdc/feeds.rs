//! The thread that fills the feeds of one connection: of a part of a snapshot, or of all tables whose changes it reads.

use super::feed::{Feed, POLL_INTERVAL, Shared, Thread};
use crossbeam_channel::bounded;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::{Backoff, Clock};
use std::ops::{Deref, DerefMut};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tracing::warn;

/// Pauses between attempts to reconnect.
const BACKOFF: Backoff = Backoff { first: POLL_INTERVAL, longest: Duration::from_secs(5) };

/// Collects the tables of one connection as their splits are first polled. The last one starts the thread.
pub struct Gathering<T> {
    expected: usize,
    joined: Mutex<(Vec<T>, Vec<Feed>)>,
}

impl<T: Send + 'static> Gathering<T> {
    pub fn of(expected: usize) -> Arc<Self> {
        Arc::new(Gathering { expected, joined: Mutex::default() })
    }

    /// Adds `table`. `read` gets all tables, in the order of their feeds.
    pub fn join(&self, table: T, feed: Feed, read: fn(&mut [T], &mut Feeds) -> Result<()>) -> Result<()> {
        let mut joined = self.joined.lock().unwrap_or_else(PoisonError::into_inner);
        joined.0.push(table);
        joined.1.push(feed);
        if joined.0.len() < self.expected {
            return Ok(());
        }
        let (mut tables, feeds) = std::mem::take(&mut *joined);
        Feeds::spawn(feeds, move |feeds| read(&mut tables, feeds))
    }
}

/// Starts a thread that fills `feed` alone.
pub fn fill(feed: Feed, fetch: impl FnOnce(&mut Feed) -> Result<()> + Send + 'static) -> Result<()> {
    Feeds::spawn(vec![feed], |feeds| fetch(&mut feeds[0]))
}

/// The feeds of one thread.
pub struct Feeds {
    all: Vec<Feed>,
    pub splits: Splits,
}

/// The state of the splits of [`Feeds`], which can be used while a feed waits.
#[derive(Clone)]
pub struct Splits {
    pub clock: Arc<dyn Clock>,
    shared: Arc<[Arc<Shared>]>,
    must_restart: Arc<AtomicBool>,
}

impl Splits {
    /// Returns `error`, after which the run ends, although its kind is that of an outage.
    pub fn restart(&self, error: Error) -> Error {
        self.must_restart.store(true, SeqCst);
        error
    }

    /// True once all are dropped, and no more acknowledgements will come.
    pub fn are_closed(&self) -> bool {
        self.shared.iter().all(|split| split.closed.load(SeqCst))
    }

    /// The offset before which none needs the log any more; 0 until each has acknowledged.
    pub fn acknowledged(&self) -> u64 {
        self.shared.iter().map(|split| split.acknowledged.load(SeqCst)).min().unwrap_or(0)
    }

    pub fn set_caught_up(&self, caught_up: bool) {
        let changing = self.shared.iter().filter(|split| split.caught_up.load(SeqCst) != caught_up);
        changing.for_each(|split| split.caught_up.store(caught_up, SeqCst));
    }

    pub fn set_lag_bytes(&self, bytes: u64) {
        self.shared.iter().for_each(|split| split.lag_bytes.store(bytes, SeqCst));
    }
}

impl Feeds {
    fn spawn(all: Vec<Feed>, fetch: impl FnOnce(&mut Feeds) -> Result<()> + Send + 'static) -> Result<()> {
        let (is_alive, alive) = bounded::<()>(0);
        let thread = Arc::new(Thread { open_splits: all.len().into(), alive });
        let shared: Arc<[Arc<Shared>]> = all.iter().map(|feed| Arc::clone(&feed.shared)).collect();
        shared.iter().for_each(|split| drop(split.thread.set(Arc::clone(&thread))));
        let mut feeds =
            Feeds { splits: Splits { clock: Arc::clone(&all[0].clock), shared, must_restart: Arc::default() }, all };
        let spawned = std::thread::Builder::new().name("database".into()).spawn(move || {
            let _is_alive = is_alive;
            if let Err(error) = fetch(&mut feeds) {
                feeds.fail(error);
            }
        });
        spawned.map(drop).map_err(|error| Error::unavailable("no thread is left to read the table").caused_by(error))
    }

    /// Passes `error` to the table that it names, or else to the first one.
    fn fail(&mut self, error: Error) {
        self.flush(|| ());
        let named = self.all.iter().position(|feed| error.place() == Some(feed.place()) && feed.is_read());
        let Some(failed) = named.or_else(|| self.all.iter().position(Feed::is_read)) else { return };
        self.all[failed].fail(error);
        // the other splits would report the end of the thread first
        while self.all.len() > 1 && !self.all[failed].is_closed() {
            self.splits.clock.sleep(POLL_INTERVAL);
        }
    }

    /// The offset at which a new connection resumes.
    pub fn offset(&self) -> u64 {
        let offset = |feed: &Feed| feed.cursor().offset;
        let read = self.all.iter().filter(|feed| feed.is_read()).map(offset).min();
        read.or_else(|| self.all.iter().map(offset).max()).unwrap_or_default()
    }

    /// The time after which [`Feeds::is_due`] should be asked again.
    pub fn poll_timeout(&self) -> Duration {
        self.all.iter().map(Feed::poll_timeout).min().unwrap_or(POLL_INTERVAL)
    }

    /// True if a feed has something to hand over.
    pub fn is_due(&self) -> bool {
        let now = self.splits.clock.monotonic();
        self.all.iter().any(|feed| feed.is_due(now) && feed.is_read())
    }

    /// Hands the records of all feeds over, because a table gives a transaction only once the others have it, too. While a queue is full,
    /// `waiting` is called periodically.
    pub fn flush(&mut self, mut waiting: impl FnMut()) {
        let now = self.splits.clock.monotonic();
        for feed in self.all.iter_mut().filter(|feed| feed.has_records() || feed.is_due(now)) {
            // a flush fails only if the split was dropped
            if !feed.is_read() || feed.flush(&mut waiting).is_err() {
                feed.clear();
            }
        }
    }

    /// Runs `session` again, after growing pauses, while it fails because the server is unavailable.
    pub fn reconnecting(&mut self, mut session: impl FnMut(&mut Feeds) -> Result<()>) -> Result<()> {
        let mut pause = BACKOFF.first;
        while !self.splits.are_closed() {
            let before = self.offset();
            let result = session(self);
            let goes_on = !self.splits.are_closed() && !self.splits.must_restart.load(SeqCst);
            let error = match result {
                Err(error) if error.kind() == ErrorKind::Unavailable && goes_on => error,
                other => return other,
            };
            self.splits.set_caught_up(false);
            self.flush(|| ());
            pause = if self.offset() == before { BACKOFF.after(pause) } else { BACKOFF.first };
            warn!(source = self.all[0].place(), error = error.message(), "changes cannot be read now; trying again");
            self.splits.clock.sleep(pause);
        }
        Ok(())
    }
}

impl Deref for Feeds {
    type Target = [Feed];

    fn deref(&self) -> &[Feed] {
        &self.all
    }
}

impl DerefMut for Feeds {
    fn deref_mut(&mut self) -> &mut [Feed] {
        &mut self.all
    }
}
