//! Timers and wakers of sources, and of other operators that wait for something outside the dataflow.

use highwater_core::time::PollInterval;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};
use std::time::{Duration, Instant};
use timely::dataflow::Scope;
use timely::progress::Timestamp;
use timely::scheduling::{Activator, SyncActivator};

/// Interval at which an operator with nothing in progress notices that the run has failed or is to stop.
const REST: Duration = Duration::from_millis(100);

/// Interval at which an operator that waits for its waker checks its timeouts.
const SLEEP: Duration = Duration::from_millis(500);

/// Runs an operator at the request of another thread.
struct Wakeup {
    activator: SyncActivator,
    is_woken: AtomicBool,
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        // it fails only if the worker has ended
        _ = self.activator.activate();
    }
}

/// When a state machine needs its next turn, even if no message comes and no frontier moves.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum NextTurn {
    /// At once: it has more to do, but lets other operators run first.
    Now,
    /// After the shortest pause: it has made progress, and now has to poll for more.
    Soon,
    /// After a pause that grows each time: it has polled in vain.
    Later,
    /// When the [waker](Poller::waker) is called.
    WhenWoken,
}

/// Runs an operator again after a while, less often the longer it finds nothing.
pub struct Poller {
    activator: Activator,
    wakeup: Arc<Wakeup>,
    /// Start of the worker's timers. None in a simulation, where they fire at once.
    timer: Option<Instant>,
    interval: PollInterval,
    /// When the pending timer fires. Messages run the operator, too, and must not add a timer each time.
    next: Duration,
}

impl Poller {
    /// For the operator with this address in `scope`.
    pub fn new<T: Timestamp>(scope: Scope<'_, T>, address: Rc<[usize]>) -> Self {
        let activator = scope.worker().sync_activator_for(address.to_vec());
        Poller {
            wakeup: Arc::new(Wakeup { activator, is_woken: AtomicBool::new(false) }),
            activator: scope.activator_for(address),
            timer: scope.worker().timer(),
            interval: PollInterval::default(),
            next: Duration::ZERO,
        }
    }

    /// Sets the longest interval between two polls; otherwise it is 10 ms.
    pub fn with_longest(mut self, longest: Duration) -> Self {
        self.interval = PollInterval::up_to(longest);
        self
    }

    /// A waker by which any thread can run the operator.
    pub fn waker(&self) -> Waker {
        Waker::from(Arc::clone(&self.wakeup))
    }

    /// True if a [waker](Poller::waker) was called since the last call.
    pub fn take_woken(&self) -> bool {
        self.wakeup.is_woken.swap(false, Ordering::AcqRel)
    }

    /// Records that the operator has found something to do: the next poll comes soon.
    pub fn found(&mut self) {
        self.interval.reset();
    }

    /// Runs the operator again at `next`. With `None` it waits for its input.
    pub fn schedule(&mut self, next: Option<NextTurn>) {
        if next != Some(NextTurn::Later) {
            self.found();
        }
        match next {
            Some(NextTurn::Now) => self.poll_now(),
            Some(NextTurn::Soon | NextTurn::Later) => self.wait(),
            Some(NextTurn::WhenWoken) => self.sleep(),
            None => {}
        }
    }

    /// Runs the operator again at once.
    pub fn poll_now(&mut self) {
        self.found();
        self.activator.activate();
    }

    /// Runs the operator again after a while.
    pub fn wait(&mut self) {
        self.wait_at_most(Duration::MAX);
    }

    /// Runs the operator again after `limit` at the latest.
    pub fn wait_at_most(&mut self, limit: Duration) {
        let now = self.timer.map_or(Duration::ZERO, |timer| timer.elapsed());
        let pause = self.interval.next(now).min(limit);
        self.run_after(pause);
    }

    /// Lets the operator sleep until a message comes or `limit` is over, because nothing is in progress that it would
    /// have to poll.
    pub fn rest(&mut self, limit: Duration) {
        self.sleep_at_most(REST.min(limit));
    }

    /// Lets the operator sleep until a message comes or its [waker](Poller::waker) is called.
    pub fn sleep(&mut self) {
        self.sleep_at_most(SLEEP);
    }

    fn sleep_at_most(&mut self, limit: Duration) {
        self.found();
        // the end of a short run is noticed in a fraction of its length
        let age = self.timer.map_or(Duration::ZERO, |timer| timer.elapsed());
        self.run_after(limit.min(age / 8));
    }

    fn run_after(&mut self, pause: Duration) {
        let Some(timer) = self.timer else { return self.activator.activate() };
        let (now, pause) = (timer.elapsed(), pause.max(PollInterval::MIN));
        if self.next <= now || now + pause < self.next {
            self.next = now + pause;
            self.activator.activate_after(pause);
        }
    }
}
