//! Background work outside a worker's thread: one job after the other, with the results in the same order.
//!
//! A request to a store or a broker may block, and a worker must not. In a simulation there are no threads beside the
//! workers. There a job is done inside [`IoThread::poll`], after as many calls without a result as the simulation
//! chooses.

use crossbeam_channel::{RecvTimeoutError, TryRecvError};
use highwater_connector::threads::{JobQueue, SharedThread};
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
    /// Each [`IoThread`] has a thread, which it may share with others.
    #[default]
    Threads,
    /// On the worker's thread. For each job the function returns how many calls of [`IoThread::poll`] give no result yet.
    Inline(Arc<dyn Fn() -> usize + Send + Sync>),
}

/// A queue of background jobs, and of their results.
pub struct IoThread<J: 'static, A: Send + 'static> {
    place: Place<J, A>,
    /// Jobs that are not handed to the thread yet.
    backlog: VecDeque<J>,
    in_flight: usize,
    start_error: Option<Error>,
    waker: Arc<OnceLock<Waker>>,
}

enum Place<J: 'static, A: Send + 'static> {
    Thread(JobQueue<J, A>),
    Inline { work: Box<dyn FnMut(J) -> A + Send>, polls_left: usize, delay: Arc<dyn Fn() -> usize + Send + Sync> },
}

impl<J: Send + 'static, A: Send + 'static> IoThread<J, A> {
    /// A thread called `name`, which starts with the first job and does its jobs by `work`.
    pub fn start(name: &str, offload: &Offload, work: impl FnMut(J) -> A + Send + 'static) -> Result<Self> {
        Ok(Self::on_thread(SharedThread::new(name), offload, work))
    }

    /// As [`IoThread::start`], on a `thread` that others may use, too.
    pub fn on_thread(thread: Arc<SharedThread>, offload: &Offload, work: impl FnMut(J) -> A + Send + 'static) -> Self {
        let place = match offload {
            Offload::Inline(delay) => {
                Place::Inline { work: Box::new(work), polls_left: delay(), delay: Arc::clone(delay) }
            }
            Offload::Threads => Place::Thread(JobQueue::new(thread, AHEAD, Box::new(work))),
        };
        IoThread { place, backlog: VecDeque::new(), in_flight: 0, start_error: None, waker: Arc::default() }
    }

    /// Calls `waker` after each job from now on, so that the owner need not poll for results. Only the first waker counts.
    pub fn wake_with(&self, waker: Waker) {
        _ = self.waker.set(waker);
    }

    /// Adds a job. Never blocks.
    pub fn submit(&mut self, job: J) {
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
            Place::Thread(queue) => match queue.results.try_recv() {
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
            Place::Thread(queue) => queue.results.recv().ok(),
        };
        self.in_flight -= 1;
        result.ok_or_else(|| self.ended())
    }

    /// As [`IoThread::wait`], but for `time` at most. Inline work takes no time.
    pub fn wait_within(&mut self, time: Duration) -> Result<Option<A>> {
        self.dispatch();
        let Place::Thread(queue) = &self.place else { return self.wait().map(Some) };
        match queue.results.recv_timeout(time) {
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
        if let Place::Thread(queue) = &self.place {
            while self.in_flight - self.backlog.len() < AHEAD {
                let Some(job) = self.backlog.pop_front() else { return };
                if let Err(error) = queue.submit(job, Arc::clone(&self.waker)) {
                    // it is reported when results are received
                    self.start_error = Some(error);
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
