//! The backlogs of the other workers' sources, and the channel over which the workers tell them to each other.
//!
//! Reports would be too late, since an epoch of a backlog lasts for seconds. A notice belongs to no epoch and changes no result, so it takes a
//! channel without progress tracking. A source that keeps up sends none.

use highwater_core::time::Watermark;
use highwater_plan::StepId;
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::collections::BTreeMap;
use timely::Bincode;
use timely::communication::{Pull, Push};
use timely::scheduling::Activator;
use timely::worker::Worker;

/// Says that the least watermark of a worker's splits with more rows is now `backlog`.
#[derive(Clone, Serialize, Deserialize)]
struct Notice {
    source: StepId,
    worker: usize,
    backlog: Watermark,
}

/// One worker's knowledge of the others.
#[derive(Default)]
pub struct PeerBacklogs {
    /// By source and worker. Those without a backlog have no entry.
    backlogs: RefCell<BTreeMap<(StepId, usize), Watermark>>,
    /// The backlogs of this worker that have not been sent.
    unsent: RefCell<BTreeMap<StepId, Watermark>>,
    /// The sources that wait for the next notice.
    waiting: RefCell<BTreeMap<StepId, Activator>>,
}

impl PeerBacklogs {
    /// The least backlog of `source` on any other worker.
    pub(super) fn least(&self, source: StepId) -> Watermark {
        let backlogs = self.backlogs.borrow();
        let of_source = backlogs.range((source, 0)..=(source, usize::MAX));
        of_source.map(|(_, backlog)| *backlog).min().unwrap_or(Watermark::END)
    }

    pub(super) fn announce(&self, source: StepId, backlog: Watermark) {
        self.unsent.borrow_mut().insert(source, backlog);
    }

    /// Runs the `operator` of `source` when the next notice arrives.
    pub(super) fn wait(&self, source: StepId, operator: &Activator) {
        self.waiting.borrow_mut().insert(source, operator.clone());
    }

    fn on_notice(&self, notice: &Notice) {
        let key = (notice.source, notice.worker);
        if notice.backlog == Watermark::END {
            self.backlogs.borrow_mut().remove(&key);
        } else {
            self.backlogs.borrow_mut().insert(key, notice.backlog);
        }
        self.waiting.take().values().for_each(Activator::activate);
    }
}

/// One worker's end of the channel.
pub struct BacklogChannel {
    worker: usize,
    sender: Box<dyn Push<Bincode<Notice>>>,
    receiver: Box<dyn Pull<Bincode<Notice>>>,
}

impl BacklogChannel {
    /// For the dataflow that `worker` builds next. `None` if it is the only worker.
    pub fn new(worker: &Worker) -> Option<Self> {
        (worker.peers() > 1).then(|| {
            let (sender, receiver) = worker.broadcast(worker.new_identifier(), [worker.next_dataflow_index()].into());
            BacklogChannel { worker: worker.index(), sender, receiver }
        })
    }

    /// Sends the unsent backlogs of `peers`, and adds those that have arrived. The arrival of a notice ends the worker's sleep.
    pub fn exchange(&mut self, peers: &PeerBacklogs) {
        for (source, backlog) in peers.unsent.take() {
            self.sender.send(Notice { source, worker: self.worker, backlog }.into());
            self.sender.done();
        }
        while let Some(notice) = self.receiver.recv() {
            if notice.worker != self.worker {
                peers.on_notice(&notice);
            }
        }
    }
}
