//! Background work outside a worker's thread: one job after the other, with the results in the same order.
//!
//! A request to a store or a broker may block, and a worker must not. In a simulation there are no threads beside the
//! workers. There a job is done inside [`IoThread::poll`], after as many calls without a result as the simulation
//! chooses.

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, TryRecvError, bounded};
use highwater_core::error::{Error, Result};
use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use std::task::Waker;
use std::time::Duration;

/// Number of jobs that are handed to the thread in advance; the others wait in the backlog.
const AHEAD: usize = 2;

/// Place of background work: threads, or the worker itself in simulations.
#[derive(Clone, Default)]
pub enum Offload {
    /// Each [`IoThread`] is a dedicated thread.
    #[default]
    Threads,
    /// On the worker's thread. For each job the function returns how many calls of [`IoThread::poll`] give no result yet.
    Inline(Arc<dyn Fn() -> usize + Send + Sync>),
}

/// A queue of background jobs, and of their results.
pub struct IoThread<J, A> {
    place: Place<J, A>,
    /// Jobs that are not handed to the thread yet.
    backlog: VecDeque<J>,
    in_flight: usize,
    /// The name and the body of the thread, until the first job. Many never get one.
    unstarted: Option<(String, Box<dyn FnOnce() + Send>)>,
    start_error: Option<Error>,
    waker: Arc<OnceLock<Waker>>,
}

enum Place<J, A> {
    Thread { jobs: Sender<J>, results: Receiver<A> },
    Inline { work: Box<dyn FnMut(J) -> A + Send>, polls_left: usize, delay: Arc<dyn Fn() -> usize + Send + Sync> },
}

impl<J: Send + 'static, A: Send + 'static> IoThread<J, A> {
    /// A thread called `name`, which starts with the first job and does its jobs by `work`.
    pub fn start(name: &str, offload: &Offload, mut work: impl FnMut(J) -> A + Send + 'static) -> Result<Self> {
        let mut unstarted = None;
        let waker: Arc<OnceLock<Waker>> = Arc::default();
        let place = match offload {
            Offload::Inline(delay) => {
                Place::Inline { work: Box::new(work), polls_left: delay(), delay: Arc::clone(delay) }
            }
            Offload::Threads => {
                let (jobs, given) = bounded::<J>(AHEAD);
                // capacity for one more result than there can be jobs in progress, so that the thread never blocks on it
                let (result_sender, results) = bounded(AHEAD + 2);
                let waker = Arc::clone(&waker);
                let run = move || {
                    for job in given {
                        if result_sender.send(work(job)).is_err() {
                            return;
                        }
                        waker.get().into_iter().for_each(Waker::wake_by_ref);
                    }
                };
                unstarted = Some((name.to_owned(), Box::new(run) as Box<dyn FnOnce() + Send>));
                Place::Thread { jobs, results }
            }
        };
        Ok(IoThread { place, backlog: VecDeque::new(), in_flight: 0, unstarted, start_error: None, waker })
    }

    /// Calls `waker` after each job from now on, so that the owner need not poll for results. Only the first waker counts.
    pub fn wake_with(&self, waker: Waker) {
        _ = self.waker.set(waker);
    }

    /// Adds a job. Never blocks.
    pub fn submit(&mut self, job: J) {
        if let Some((name, run)) = self.unstarted.take() {
            let failure = std::thread::Builder::new().name(name).spawn(run).err();
            self.start_error = failure.map(|error| Error::unavailable(format!("no thread is left: {error}")));
        }
        self.backlog.push_back(job);
        self.in_flight += 1;
        self.dispatch();
        self.wake_if_inline();
    }

    /// Number of jobs whose results were not taken yet.
    pub fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// The next result, if it is there. Never blocks, except for inline work.
    ///
    /// # Errors
    /// [`ErrorKind::Internal`](highwater_core::error::ErrorKind::Internal) if the thread panicked, and `Unavailable` if it could not start.
    pub fn poll(&mut self) -> Result<Option<A>> {
        self.dispatch();
        let result = match &mut self.place {
            Place::Inline { polls_left, .. } if *polls_left > 0 => {
                *polls_left -= 1;
                None
            }
            Place::Inline { work, polls_left, delay } => {
                let result = self.backlog.pop_front().map(work);
                if result.is_some() {
                    *polls_left = delay();
                }
                result
            }
            Place::Thread { results, .. } => match results.try_recv() {
                Ok(result) => Some(result),
                Err(TryRecvError::Empty) => None,
                Err(TryRecvError::Disconnected) => return Err(self.ended()),
            },
        };
        self.in_flight -= usize::from(result.is_some());
        self.wake_if_inline();
        Ok(result)
    }

    /// The next result, for which it blocks. There must be a job in flight.
    ///
    /// # Errors
    /// As [`IoThread::poll`].
    pub fn wait(&mut self) -> Result<A> {
        self.dispatch();
        let result = match &mut self.place {
            Place::Inline { work, .. } => self.backlog.pop_front().map(work),
            Place::Thread { results, .. } => results.recv().ok(),
        };
        self.in_flight -= 1;
        result.ok_or_else(|| self.ended())
    }

    /// As [`IoThread::wait`], but for `time` at most. Inline work takes no time.
    pub fn wait_within(&mut self, time: Duration) -> Result<Option<A>> {
        self.dispatch();
        let Place::Thread { results, .. } = &self.place else { return self.wait().map(Some) };
        match results.recv_timeout(time) {
            Ok(result) => {
                self.in_flight -= 1;
                Ok(Some(result))
            }
            Err(RecvTimeoutError::Timeout) => Ok(None),
            Err(RecvTimeoutError::Disconnected) => Err(self.ended()),
        }
    }

    /// Inline work advances only while it is polled.
    fn wake_if_inline(&self) {
        if self.in_flight > 0 && matches!(self.place, Place::Inline { .. }) {
            self.waker.get().into_iter().for_each(Waker::wake_by_ref);
        }
    }

    fn dispatch(&mut self) {
        if let Place::Thread { jobs, .. } = &self.place {
            while self.in_flight - self.backlog.len() < AHEAD {
                let Some(job) = self.backlog.pop_front() else { return };
                if let Err(refused) = jobs.try_send(job) {
                    // a thread that has ended is noticed when results are received
                    self.backlog.push_front(refused.into_inner());
                    return;
                }
            }
        }
    }

    /// Why the thread gives no more results.
    fn ended(&self) -> Error {
        self.start_error.clone().unwrap_or_else(|| Error::internal("a thread beside a worker panicked"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_keep_job_order_threaded_and_inline() {
        let delays: Offload = Offload::Inline(Arc::new(|| 3));
        for offload in [Offload::Threads, delays] {
            let mut io_thread = IoThread::start("test", &offload, |job: u32| job * 2).unwrap();
            (0..20).for_each(|job| io_thread.submit(job));
            let mut results = Vec::new();
            while io_thread.in_flight() > 0 {
                results.extend(io_thread.poll().unwrap());
            }
            assert_eq!(results, (0..20).map(|job| job * 2).collect::<Vec<_>>());
        }
    }

    #[test]
    fn job_panic_is_returned_as_an_error() {
        let mut io_thread =
            IoThread::start("test", &Offload::Threads, |(): ()| -> () { panic!("on purpose") }).unwrap();
        io_thread.submit(());
        while io_thread.poll().is_ok() {
            std::thread::yield_now();
        }
    }
}
