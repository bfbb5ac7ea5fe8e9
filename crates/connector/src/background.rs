//! A shard that writes rows as they come, on another thread, because its client blocks. Writes are retried while
//! the server is unavailable.

use crate::threads::{JobQueue, SharedThread};
use crate::{Shard, Stager};
use crossbeam_channel::TryRecvError;
use highwater_core::batch::Batch;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::{Backoff, Clock, PollInterval};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tracing::warn;

/// Pause between two attempts to write: doubles from the first value up to the second.
const BACKOFF: Backoff = Backoff { first: Duration::from_millis(100), longest: Duration::from_secs(5) };

/// Time for which a write is retried while the server is unavailable, in a run without checkpoints.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// Tries once to write records. After [`ErrorKind::Unavailable`] it is called again with the same ones.
pub(crate) type Attempt = Box<dyn FnMut(&[Batch]) -> Result<()> + Send>;

/// Hands rows to a thread that writes them as they come.
pub struct BackgroundShard {
    stager: Box<dyn Stager>,
    waiting: Vec<Batch>,
    jobs: JobQueue<Vec<Batch>, Result<()>>,
    is_writing: bool,
    /// Makes the thread stop retrying.
    closed: Arc<AtomicBool>,
    /// The error after which the thread retries.
    retried: Arc<Mutex<Option<String>>>,
    clock: Arc<dyn Clock>,
}

impl BackgroundShard {
    /// Starts the thread, which is named after `connector`.
    pub fn start(
        connector: &'static str,
        stager: Box<dyn Stager>,
        attempt: Attempt,
        clock: &Arc<dyn Clock>,
    ) -> Result<Self> {
        Ok(Self::on_thread(SharedThread::new(connector), connector, stager, attempt, clock))
    }

    /// A shard that writes on `thread`.
    pub fn on_thread(
        thread: Arc<SharedThread>,
        connector: &'static str,
        stager: Box<dyn Stager>,
        attempt: Attempt,
        clock: &Arc<dyn Clock>,
    ) -> Self {
        let closed = Arc::new(AtomicBool::new(false));
        let retried = Arc::default();
        let mut writer = WriterThread {
            retried: Arc::clone(&retried),
            connector,
            attempt,
            closed: Arc::clone(&closed),
            clock: Arc::clone(clock),
        };
        let jobs = JobQueue::new(thread, 1, Box::new(move |rows: Vec<Batch>| writer.write(&rows)));
        let clock = Arc::clone(clock);
        BackgroundShard { stager, waiting: Vec::new(), jobs, is_writing: false, closed, retried, clock }
    }

    /// Hands waiting rows over if the thread is idle. Returns true if there are none and all others are written.
    fn send_pending(&mut self) -> Result<bool> {
        let thread_ended = || Error::internal("the thread that writes the table is gone");
        if self.is_writing {
            match self.jobs.results.try_recv() {
                Ok(written) => written?,
                Err(TryRecvError::Empty) => return Ok(false),
                Err(TryRecvError::Disconnected) => return Err(thread_ended()),
            }
            self.is_writing = false;
        }
        if self.waiting.is_empty() {
            return Ok(true);
        }
        self.jobs.submit(std::mem::take(&mut self.waiting), Arc::default())?;
        self.is_writing = true;
        Ok(false)
    }
}

impl Shard for BackgroundShard {
    fn write(&mut self, rows: Batch) -> Result<()> {
        if rows.num_rows() > 0 {
            self.waiting.push(self.stager.stage(rows)?);
        }
        self.send_pending().map(drop)
    }

    fn flush(&mut self) -> Result<bool> {
        self.send_pending()
    }

    fn retried_error(&self) -> Option<String> {
        self.retried.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn finish(&mut self) -> Result<()> {
        let mut interval = PollInterval::default();
        while !self.send_pending()? {
            self.clock.sleep(interval.next(self.clock.monotonic()));
        }
        Ok(())
    }
}

impl Drop for BackgroundShard {
    fn drop(&mut self) {
        self.closed.store(true, Ordering::Relaxed);
    }
}

/// The side of a [`BackgroundShard`] that waits for the server.
struct WriterThread {
    connector: &'static str,
    attempt: Attempt,
    closed: Arc<AtomicBool>,
    retried: Arc<Mutex<Option<String>>>,
    clock: Arc<dyn Clock>,
}

impl WriterThread {
    /// Writes `rows`, and retries while the server is unavailable.
    fn write(&mut self, rows: &[Batch]) -> Result<()> {
        let start = self.clock.monotonic();
        let mut pause = BACKOFF.first;
        loop {
            let written = (self.attempt)(rows);
            *self.retried.lock().unwrap_or_else(PoisonError::into_inner) = written.as_ref().err().map(Error::to_string);
            let Err(error) = written else { return Ok(()) };
            let waited = self.clock.monotonic() - start;
            if error.kind() != ErrorKind::Unavailable || waited > RETRY_TIMEOUT || self.closed.load(Ordering::Relaxed) {
                return Err(error);
            }
            warn!(%error, "{}: cannot write now; trying again", self.connector);
            self.clock.sleep(pause);
            pause = BACKOFF.after(pause);
        }
    }
}
