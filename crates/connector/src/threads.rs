//! Background threads that several sinks can share, so that the number of threads does not grow with that of the tables.

use crossbeam_channel::{Receiver, Sender, bounded};
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::task::Waker;

type Task = Box<dyn FnOnce() + Send>;

/// A thread that starts with its first job, and ends after its last owner. Its queue is bounded by those of its [`JobQueue`]s.
pub struct SharedThread {
    name: String,
    tasks: OnceLock<Result<mpsc::Sender<Task>>>,
}

impl SharedThread {
    /// A thread called `name`.
    pub fn new(name: &str) -> Arc<Self> {
        Arc::new(SharedThread { name: name.to_owned(), tasks: OnceLock::new() })
    }

    fn run(&self, task: Task) -> Result<()> {
        let tasks = self.tasks.get_or_init(|| {
            let (sender, tasks) = mpsc::channel::<Task>();
            let run = move || tasks.into_iter().for_each(|task| drop(catch_unwind(AssertUnwindSafe(task))));
            let spawned = std::thread::Builder::new().name(self.name.clone()).spawn(run);
            spawned.map(|_| sender).map_err(|error| Error::unavailable(format!("no thread is left: {error}")))
        });
        let tasks = tasks.as_ref().map_err(Error::clone)?;
        tasks.send(task).map_err(|_| Error::internal("a background thread has ended"))
    }
}

/// A fixed number of threads that are handed out in turn.
pub struct ThreadPool {
    threads: Vec<Arc<SharedThread>>,
    assigned: AtomicUsize,
}

impl ThreadPool {
    /// A pool of `size` threads called `name`.
    pub fn new(name: &str, size: usize) -> Self {
        ThreadPool { threads: (0..size).map(|_| SharedThread::new(name)).collect(), assigned: AtomicUsize::new(0) }
    }

    /// The thread for a new owner.
    pub fn assign(&self) -> Arc<SharedThread> {
        Arc::clone(&self.threads[self.assigned.fetch_add(1, Ordering::Relaxed) % self.threads.len()])
    }
}

/// The jobs of one owner, which a [`SharedThread`] does in order.
pub struct JobQueue<J: 'static, A: Send + 'static> {
    thread: Arc<SharedThread>,
    /// Empty during a job, and after one has panicked.
    handler: Arc<Mutex<Option<Handler<J, A>>>>,
    /// The results. The channel is disconnected if a job has panicked, or the thread could not start.
    pub results: Receiver<A>,
}

struct Handler<J, A> {
    work: Box<dyn FnMut(J) -> A + Send>,
    results: Sender<A>,
}

impl<J: Send + 'static, A: Send + 'static> JobQueue<J, A> {
    /// A queue whose jobs are done by `work`. The owner must have at most `capacity` jobs whose results it has not taken.
    pub fn new(thread: Arc<SharedThread>, capacity: usize, work: Box<dyn FnMut(J) -> A + Send>) -> Self {
        let (sender, results) = bounded(capacity);
        JobQueue { thread, handler: Arc::new(Mutex::new(Some(Handler { work, results: sender }))), results }
    }

    /// Adds a job, after which `waker` is called. Never blocks.
    pub fn submit(&self, job: J, waker: Arc<OnceLock<Waker>>) -> Result<()> {
        let shared = Arc::clone(&self.handler);
        let task = move || {
            let Some(mut handler) = lock(&shared).take() else { return };
            let result = (handler.work)(job);
            if handler.results.send(result).is_ok() {
                *lock(&shared) = Some(handler);
                waker.get().into_iter().for_each(Waker::wake_by_ref);
            }
        };
        self.thread.run(Box::new(task)).inspect_err(|_| *lock(&self.handler) = None)
    }
}

impl<J: 'static, A: Send + 'static> Drop for JobQueue<J, A> {
    fn drop(&mut self) {
        // Closing a client may block, so the thread does it.
        if self.thread.tasks.get().is_some() {
            let handler = std::mem::take(&mut self.handler);
            _ = self.thread.run(Box::new(move || drop(handler)));
        }
    }
}
