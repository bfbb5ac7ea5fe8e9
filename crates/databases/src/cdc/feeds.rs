//! The thread that fills the feeds of one connection: of a part of a snapshot, or of all tables whose changes it reads.

use super::feed::{Feed, POLL_INTERVAL, Shared, Thread};
use crossbeam_channel::bounded;
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::{Backoff, Clock};
use std::ops::{Deref, DerefMut};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;
use tracing::warn;

/// Pauses between attempts to reconnect.
const BACKOFF: Backoff = Backoff { first: POLL_INTERVAL, longest: Duration::from_secs(5) };

/// The feeds are looked over after this time, or after so many bytes of the log, and not after each message: there may be thousands.
const REVIEW_EVERY: Duration = Duration::from_millis(5);
const REVIEW_BYTES: usize = 64 << 10;

/// Reads the changes of tables, which are in the order of their feeds, until the splits are dropped or [more tables wait](Splits::has_newcomers).
type Read<T> = fn(&mut [T], &mut Feeds) -> Result<()>;

/// Collects the tables of one connection as their splits are first polled. The last expected one starts the thread, and later ones join it.
pub struct Gathering<T> {
    expected: usize,
    joined: Mutex<(Vec<T>, Vec<Feed>)>,
    thread: OnceLock<Arc<Thread>>,
}

impl<T: Send + 'static> Gathering<T> {
    pub fn of(expected: usize) -> Arc<Self> {
        Arc::new(Gathering { expected, joined: Mutex::default(), thread: OnceLock::new() })
    }

    fn join(self: &Arc<Self>, table: T, feed: Feed, read: Read<T>) -> Result<()> {
        let mut joined = lock(&self.joined);
        joined.0.push(table);
        joined.1.push(feed);
        if let Some(thread) = self.thread.get() {
            joined.1.last().iter().for_each(|feed| attach(feed, thread));
            thread.has_newcomers.store(true, SeqCst);
        } else if joined.0.len() == self.expected {
            let (tables, feeds) = std::mem::take(&mut *joined);
            let gathering = Arc::clone(self);
            let thread = Feeds::spawn(feeds, move |feeds| gathering.run(tables, feeds, read))?;
            self.thread.get_or_init(|| thread);
        }
        Ok(())
    }

    fn run(&self, mut tables: Vec<T>, feeds: &mut Feeds, read: Read<T>) -> Result<()> {
        loop {
            read(&mut tables, feeds)?;
            let mut joined = lock(&self.joined);
            if joined.0.is_empty() || feeds.splits.are_closed() {
                return Ok(());
            }
            tables.append(&mut joined.0);
            feeds.all.append(&mut joined.1);
            feeds.splits.shared = feeds.all.iter().map(|feed| Arc::clone(&feed.shared)).collect();
            feeds.splits.thread.has_newcomers.store(false, SeqCst);
        }
    }
}

/// Lets `thread` live as long as the split of `feed`.
fn attach(feed: &Feed, thread: &Arc<Thread>) {
    thread.open_splits.fetch_add(1, SeqCst);
    feed.shared.thread.get_or_init(|| Arc::clone(thread));
}

/// The connection over which the changes of a table are read.
pub struct Membership<T> {
    /// The one that its next split of changes joins; none if that gets its own.
    next: Mutex<Option<Arc<Gathering<T>>>>,
    current: Mutex<Weak<Gathering<T>>>,
}

impl<T> Default for Membership<T> {
    fn default() -> Self {
        Membership { next: Mutex::default(), current: Mutex::default() }
    }
}

impl<T: Send + 'static> Membership<T> {
    pub fn assign(&self, gathering: Option<&Arc<Gathering<T>>>) {
        *lock(&self.next) = gathering.cloned();
    }

    /// Adds `table` to its connection.
    pub fn join(&self, table: T, feed: Feed, read: Read<T>) -> Result<()> {
        let gathering = lock(&self.next).take().unwrap_or_else(|| Gathering::of(1));
        *lock(&self.current) = Arc::downgrade(&gathering);
        gathering.join(table, feed, read)
    }

    /// Assigns `other` to the running connection of this table.
    pub fn admit(&self, other: &Self) -> Result<()> {
        let gathering = lock(&self.current).upgrade();
        let thread = gathering.as_ref().and_then(|gathering| gathering.thread.get());
        *lock(
            &thread
                .ok_or_else(|| {
                    Error::unavailable("the table cannot join the replication stream, which has not started yet")
                })?
                .admits,
        ) = true;
        other.assign(gathering.as_ref());
        Ok(())
    }
}

/// Starts a thread that fills `feed` alone.
pub fn fill(feed: Feed, fetch: impl FnOnce(&mut Feed) -> Result<()> + Send + 'static) -> Result<()> {
    Feeds::spawn(vec![feed], |feeds| fetch(&mut feeds[0])).map(drop)
}

/// The feeds of one thread.
pub struct Feeds {
    all: Vec<Feed>,
    pub splits: Splits,
    /// The time of the last review, and the bytes of the log since then.
    reviewed_at: Duration,
    unreviewed: usize,
}

/// The state of the splits of [`Feeds`], which can be used while a feed waits.
#[derive(Clone)]
pub struct Splits {
    pub clock: Arc<dyn Clock>,
    shared: Arc<[Arc<Shared>]>,
    must_restart: Arc<AtomicBool>,
    thread: Arc<Thread>,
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

    /// True if further tables wait for the connection. It has to flush the feeds and end; the next one begins at the least cursor.
    pub fn has_newcomers(&self) -> bool {
        self.thread.has_newcomers.load(SeqCst)
    }

    /// Runs `work` with a flag that is true if further tables are on their way. None is admitted meanwhile.
    pub fn with_admissions(&self, work: impl FnOnce(bool)) {
        let admits = lock(&self.thread.admits);
        work(*admits);
    }

    /// The offset before which none needs the log any more; 0 until each has acknowledged.
    pub fn acknowledged(&self) -> u64 {
        let least = self.shared.iter().map(|split| split.acknowledged.load(SeqCst)).min();
        least.filter(|_| !self.has_newcomers()).unwrap_or(0)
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
    fn spawn(all: Vec<Feed>, fetch: impl FnOnce(&mut Feeds) -> Result<()> + Send + 'static) -> Result<Arc<Thread>> {
        let (is_alive, alive) = bounded::<()>(0);
        let thread =
            Arc::new(Thread { open_splits: 0.into(), alive, has_newcomers: false.into(), admits: false.into() });
        all.iter().for_each(|feed| attach(feed, &thread));
        let splits = Splits {
            clock: Arc::clone(&all[0].clock),
            shared: all.iter().map(|feed| Arc::clone(&feed.shared)).collect(),
            must_restart: Arc::default(),
            thread: Arc::clone(&thread),
        };
        let mut feeds = Feeds { all, splits, reviewed_at: Duration::ZERO, unreviewed: 0 };
        let spawned = std::thread::Builder::new().name("database".into()).spawn(move || {
            let _is_alive = is_alive;
            if let Err(error) = fetch(&mut feeds) {
                feeds.fail(error);
            }
        });
        spawned
            .map(|_| thread)
            .map_err(|error| Error::unavailable("no thread is left to read the table").caused_by(error))
    }

    /// Passes `error` to the table that it names, or else to the first one.
    fn fail(&mut self, error: Error) {
        self.flush(|| ());
        let named = self.all.iter().position(|feed| error.place() == Some(feed.place()) && feed.is_read());
        let Some(failed) = named.or_else(|| self.all.iter().position(Feed::is_read)) else { return };
        self.all[failed].shared.has_failed_alone.fetch_or(named.is_some(), SeqCst);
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

    /// Counts `bytes` of the log, which are 0 after a wait. True if it is time for the work that concerns all feeds, such as [`Feeds::is_due`].
    pub fn needs_review(&mut self, bytes: usize) -> bool {
        let now = self.splits.clock.monotonic();
        self.unreviewed += bytes;
        let is_needed = bytes == 0 || self.unreviewed >= REVIEW_BYTES || now >= self.reviewed_at + REVIEW_EVERY;
        if is_needed {
            (self.reviewed_at, self.unreviewed) = (now, 0);
        }
        is_needed
    }

    /// The time after which [`Feeds::needs_review`] should be asked again.
    pub fn poll_timeout(&self) -> Duration {
        if self.unreviewed > 0 {
            return REVIEW_EVERY;
        }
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
        let mut due = Vec::from_iter(self.all.iter_mut().filter(|feed| feed.has_records() || feed.is_due(now)));
        // the queue of a table that is ahead stays full until those behind it have caught up
        due.sort_by_key(|feed| feed.shared.progress.fetched.get());
        for feed in due {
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
                Err(error) if error.kind() == ErrorKind::Unavailable && !error.is_replan() && goes_on => error,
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
