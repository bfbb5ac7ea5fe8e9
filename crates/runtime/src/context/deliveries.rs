//! How far the targets of the exactly-once sinks are behind the commits, on all workers together.
//!
//! Each publisher holds a capability at the first checkpoint that its target has not taken. So timely's progress tracking tells every
//! worker, and no message is needed.

use highwater_core::time::Epoch;
use highwater_plan::StepId;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

/// The time for which a committed checkpoint has waited when its sink counts as slow. A successor would take it no later than that.
const SLOW_AFTER: Duration = Duration::from_secs(2);

/// The queues of all publishers, as one worker sees them.
#[derive(Default)]
pub struct Deliveries {
    queues: RefCell<Vec<Rc<DeliveryQueue>>>,
    /// The sinks whose backlog the stopping run leaves to its successor.
    left: RefCell<BTreeSet<StepId>>,
    /// On worker 0: the sinks that have got rows in this run.
    with_rows: RefCell<BTreeSet<StepId>>,
    /// Those of them whose targets have taken none of these yet, each with the checkpoint of its first rows.
    first_rows: RefCell<BTreeMap<StepId, Epoch>>,
}

impl Deliveries {
    /// Adds the queue of the publisher of `sinks`.
    pub fn add(&self, sinks: Vec<StepId>) -> Rc<DeliveryQueue> {
        let queue = Rc::new(DeliveryQueue { sinks, ..DeliveryQueue::default() });
        self.queues.borrow_mut().push(Rc::clone(&queue));
        queue
    }

    pub fn queues(&self) -> Vec<Rc<DeliveryQueue>> {
        self.queues.borrow().clone()
    }

    /// The sinks whose targets have left a checkpoint waiting for a while before `now`. Those that are published together count only if all
    /// of them are `eligible`.
    pub fn slow_sinks(&self, now: Duration, eligible: impl Fn(StepId) -> bool) -> BTreeSet<StepId> {
        let queues = self.queues.borrow();
        let slow = queues.iter().filter(|queue| queue.waiting_since().is_some_and(|since| now >= since + SLOW_AFTER));
        slow.filter(|queue| queue.sinks.iter().all(|id| eligible(*id))).flat_map(|queue| queue.sinks.clone()).collect()
    }

    /// True if a checkpoint that was committed by the time `until` still waits at the time `now`, but too briefly to make its sink slow.
    pub fn may_prove_slow(&self, until: Duration, now: Duration) -> bool {
        let is_young = |since: Duration| since <= until && now < since + SLOW_AFTER;
        self.queues.borrow().iter().any(|queue| queue.waiting_since().is_some_and(is_young))
    }

    /// Records that the committed checkpoint `epoch` has rows for `sinks`.
    pub fn on_rows(&self, sinks: BTreeSet<StepId>, epoch: Epoch) {
        let first = sinks.into_iter().filter(|id| self.with_rows.borrow_mut().insert(*id));
        self.first_rows.borrow_mut().extend(first.map(|id| (id, epoch)));
    }

    /// The sinks whose targets have taken their first rows since the last call. One without a queue has written them before the commit.
    pub fn take_proven_sinks(&self) -> Vec<StepId> {
        let queues = self.queues.borrow();
        let is_waiting = |id: &StepId, epoch: Epoch| {
            queues.iter().any(|queue| queue.frontier() <= epoch && queue.sinks.contains(id))
        };
        self.first_rows.borrow_mut().extract_if(.., |id, epoch| !is_waiting(id, *epoch)).map(|(id, _)| id).collect()
    }

    pub fn leave(&self, sinks: &BTreeSet<StepId>) {
        self.left.borrow_mut().clone_from(sinks);
    }

    pub fn left(&self) -> BTreeSet<StepId> {
        self.left.borrow().clone()
    }

    /// True if the publisher of `sink` is to begin nothing more.
    pub fn is_left(&self, sink: StepId) -> bool {
        self.left.borrow().contains(&sink)
    }
}

/// The committed checkpoints that wait for one publisher. Times are those of a monotonic clock.
#[derive(Default)]
pub struct DeliveryQueue {
    pub sinks: Vec<StepId>,
    /// The target has taken all records of earlier epochs.
    frontier: Cell<Epoch>,
    /// The checkpoints from the frontier on, each with the time of its commit.
    waiting: RefCell<VecDeque<(Epoch, Duration)>>,
    /// The time since which checkpoints have been waiting without a break.
    busy_since: Cell<Option<Duration>>,
}

impl DeliveryQueue {
    pub fn on_commit(&self, epoch: Epoch, now: Duration) {
        if epoch >= self.frontier.get() {
            self.waiting.borrow_mut().push_back((epoch, now));
            self.busy_since.update(|since| since.or(Some(now)));
        }
    }

    pub fn on_frontier(&self, frontier: Epoch) {
        self.frontier.set(frontier);
        let mut waiting = self.waiting.borrow_mut();
        while waiting.pop_front_if(|(epoch, _)| *epoch < frontier).is_some() {}
        if waiting.is_empty() {
            self.busy_since.set(None);
        }
    }

    pub fn frontier(&self) -> Epoch {
        self.frontier.get()
    }

    pub fn busy_since(&self) -> Option<Duration> {
        self.busy_since.get()
    }

    /// The first epoch and the last checkpoint that wait.
    pub fn untaken(&self) -> Option<(Epoch, Epoch)> {
        self.waiting.borrow().back().map(|(last, _)| (self.frontier.get(), *last))
    }

    fn waiting_since(&self) -> Option<Duration> {
        self.waiting.borrow().front().map(|(_, since)| *since)
    }
}
