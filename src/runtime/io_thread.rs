//! Background work outside a worker's thread: one job after the other, with the answers in the same order.
//!
//! A request to a store or a broker may block, and a worker must not. In a simulation there are no threads beside the workers.
//! There a job is done inside [`IoThread::poll`], after as many calls without an answer as the simulation chooses.

use crate::error::{Error, Result};
use crossbeam_channel::{Receiver, Sender, TryRecvError, bounded};
use std::collections::VecDeque;
use std::sync::Arc;

/// Number of jobs that are handed to the thread in advance; the others wait in the backlog.
const AHEAD: usize = 2;

/// Place of background work: threads, or the worker itself in simulations.
#[derive(Clone, Default)]
pub enum Offload {
    /// Each [`IoThread`] is a thread of its own.
    #[default]
    Threads,
    /// On the worker's thread. For each job the function returns how many calls of [`IoThread::poll`] give no answer yet.
    Inline(Arc<dyn Fn() -> usize + Send + Sync>),
}

/// A queue of background jobs, and of their answers.
pub struct IoThread<J, A> {
    place: Place<J, A>,
    /// Jobs that are not handed to the thread yet.
    backlog: VecDeque<J>,
    in_flight: usize,
}

enum Place<J, A> {
    Thread { jobs: Sender<J>, answers: Receiver<A> },
    Inline { work: Box<dyn FnMut(J) -> A + Send>, patience: usize, delay: Arc<dyn Fn() -> usize + Send + Sync> },
}

impl<J: Send + 'static, A: Send + 'static> IoThread<J, A> {
    /// Starts a thread called `name`, which does its jobs by `work`.
    pub fn start(name: &str, offload: &Offload, mut work: impl FnMut(J) -> A + Send + 'static) -> Result<Self> {
        let place = match offload {
            Offload::Inline(delay) => {
                Place::Inline { work: Box::new(work), patience: delay(), delay: Arc::clone(delay) }
            }
            Offload::Threads => {
                let (jobs, given) = bounded::<J>(AHEAD);
                // room for one more answer than there can be jobs under way, so that the thread never blocks on it
                let (answer, answers) = bounded(AHEAD + 2);
                let run = move || {
                    for job in given {
                        if answer.send(work(job)).is_err() {
                            return;
                        }
                    }
                };
                let thread = std::thread::Builder::new().name(name.to_owned()).spawn(run);
                thread.map_err(|error| Error::unavailable(format!("no thread is left: {error}")))?;
                Place::Thread { jobs, answers }
            }
        };
        Ok(IoThread { place, backlog: VecDeque::new(), in_flight: 0 })
    }

    /// Adds a job. Never blocks.
    pub fn submit(&mut self, job: J) {
        self.backlog.push_back(job);
        self.in_flight += 1;
        self.dispatch();
    }

    /// Number of jobs whose answers were not taken yet.
    pub fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// The next answer, if it is there. Never blocks, except for inline work.
    ///
    /// # Errors
    /// [`ErrorKind::Internal`](crate::error::ErrorKind::Internal) if the thread panicked.
    pub fn poll(&mut self) -> Result<Option<A>> {
        self.dispatch();
        let answer = match &mut self.place {
            Place::Inline { patience, .. } if *patience > 0 => {
                *patience -= 1;
                None
            }
            Place::Inline { work, patience, delay } => {
                let answer = self.backlog.pop_front().map(work);
                if answer.is_some() {
                    *patience = delay();
                }
                answer
            }
            Place::Thread { answers, .. } => match answers.try_recv() {
                Ok(answer) => Some(answer),
                Err(TryRecvError::Empty) => None,
                Err(TryRecvError::Disconnected) => return Err(panicked()),
            },
        };
        self.in_flight -= usize::from(answer.is_some());
        Ok(answer)
    }

    /// The next answer, for which it blocks. There must be a job in flight.
    ///
    /// # Errors
    /// As [`IoThread::poll`].
    pub fn wait(&mut self) -> Result<A> {
        self.dispatch();
        let answer = match &mut self.place {
            Place::Inline { work, .. } => self.backlog.pop_front().map(work),
            Place::Thread { answers, .. } => answers.recv().ok(),
        };
        self.in_flight -= 1;
        answer.ok_or_else(panicked)
    }

    fn dispatch(&mut self) {
        if let Place::Thread { jobs, .. } = &self.place {
            while self.in_flight - self.backlog.len() < AHEAD {
                let Some(job) = self.backlog.pop_front() else { return };
                if let Err(refused) = jobs.try_send(job) {
                    // a thread that has ended is noticed when answers are received
                    self.backlog.push_front(refused.into_inner());
                    return;
                }
            }
        }
    }
}

fn panicked() -> Error {
    Error::internal("a thread beside a worker panicked")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_come_in_the_order_of_the_jobs_on_a_thread_and_without() {
        let delays: Offload = Offload::Inline(Arc::new(|| 3));
        for offload in [Offload::Threads, delays] {
            let mut lane = IoThread::start("test", &offload, |job: u32| job * 2).unwrap();
            (0..20).for_each(|job| lane.submit(job));
            let mut answers = Vec::new();
            while lane.in_flight() > 0 {
                answers.extend(lane.poll().unwrap());
            }
            assert_eq!(answers, (0..20).map(|job| job * 2).collect::<Vec<_>>());
        }
    }

    #[test]
    fn a_panic_in_a_job_is_an_error_for_who_waits() {
        let mut lane = IoThread::start("test", &Offload::Threads, |(): ()| -> () { panic!("on purpose") }).unwrap();
        lane.submit(());
        while lane.poll().is_ok() {
            std::thread::yield_now();
        }
    }
}
