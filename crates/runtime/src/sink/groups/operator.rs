//! The operators that empty the outboxes of a group at each commit, and on worker 0 have the records published.

use super::backlog::Shards;
use super::members::Member;
use super::publisher::{GroupTarget, Outputs};
use crate::checkpointing::{Commits, CommittedOutputs};
use crate::sink::publisher::driver::{Adapter, Driver};
use crate::sink::publisher::machine::{MARKER_CHECK_INTERVAL, Progress};
use crate::sink::publisher::operator::{operator, watch};
use crate::sink::publisher::setup::Setup;
use crate::state::step_checkpoint::SharedOutbox;
use highwater_core::time::Epoch;
use highwater_start::inheritance::Inheritance;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use timely::dataflow::Stream;
use timely::dataflow::operators::Inspect;

/// Limit for the stored size of the checkpoints that wait behind the one being published. Above it the sinks accept no further epoch.
const BACKLOG_BYTES_MAX: u64 = 256 << 20;

/// Builds the operators for the group of `members`.
pub fn publish_group(
    commits: Stream<'_, Epoch, Commits>,
    outputs: &CommittedOutputs,
    members: Vec<Member>,
    setup: &Rc<Setup>,
) {
    let sinks = Vec::from_iter(members.iter().map(|member| member.id));
    let outboxes = Vec::from_iter(sinks.iter().filter_map(|id| setup.outboxes.get(id).cloned()));
    let (outputs, emptied) = (outputs.clone(), outboxes.clone());
    let open = move |setup: &Setup, inheritance: &Inheritance| {
        if setup.local.worker != 0 {
            return Vec::new();
        }
        outputs.replace(Arc::new(inheritance.outputs.clone()));
        let shards = Arc::new(Shards::new(members, inheritance.shards));
        let mut adapter = GroupAdapter {
            shards: Arc::clone(&shards),
            outputs,
            outboxes,
            has_new_outputs: true,
            delivered: None,
            first_untaken: None,
            acknowledgements: 0,
        };
        adapter.measure_backlog();
        vec![Driver::new(adapter, GroupTarget::new(Arc::clone(&shards)), &shards.ids(), setup, inheritance)]
    };

    let commits = Inspect::<Epoch, Commits>::inspect(commits, move |(_, epoch)| {
        emptied.iter().for_each(|outbox| outbox.borrow_mut().forget_until(*epoch));
    });
    let published = operator(commits.clone(), &sinks, setup, open);
    watch(commits, published.receipts, published.waker, setup.local.deliveries.add(sinks), setup);
}

/// Gives each task all records that are committed by then.
struct GroupAdapter {
    shards: Arc<Shards>,
    outputs: CommittedOutputs,
    outboxes: Vec<SharedOutbox>,
    has_new_outputs: bool,
    delivered: Option<Epoch>,
    first_untaken: Option<Epoch>,
    /// The sum of the members' acknowledgements when they were last asked.
    acknowledgements: u64,
}

impl Adapter for GroupAdapter {
    type Message = (u64, Epoch);
    type Target = GroupTarget;
    const NAME: &str = "publish group";
    const IS_SHARED: bool = true;

    fn on_message(&mut self, (_, epoch): (u64, Epoch)) -> Option<Epoch> {
        self.has_new_outputs = true;
        self.measure_backlog();
        Some(epoch)
    }

    fn next_piece(&mut self) -> Option<Outputs> {
        std::mem::take(&mut self.has_new_outputs).then(|| Arc::clone(&self.outputs.borrow()))
    }

    fn on_success(&mut self, progress: &Progress, _: Option<&()>) {
        self.delivered = progress.delivered;
        self.measure_backlog();
    }

    fn first_untaken(&self) -> Option<Epoch> {
        self.first_untaken
    }

    fn check_interval(&self) -> Option<Duration> {
        Some(MARKER_CHECK_INTERVAL)
    }

    fn take_has_advanced(&mut self) -> bool {
        let stagings = self.shards.members.iter().filter_map(|member| member.sink.staging());
        let count = stagings.map(|staging| staging.acknowledgements()).sum();
        let has_read = self.shards.has_advanced.swap(false, Ordering::Relaxed);
        std::mem::replace(&mut self.acknowledgements, count) != count || has_read
    }
}

impl GroupAdapter {
    fn measure_backlog(&mut self) {
        let mut waiting = BTreeMap::<Epoch, u64>::new();
        for object in self.outputs.borrow().iter().filter(|object| Some(object.epoch) > self.delivered) {
            self.shards.in_object(object).for_each(|(_, bytes)| *waiting.entry(object.epoch).or_default() += bytes);
        }
        self.first_untaken = waiting.keys().next().copied();
        let is_full = waiting.values().skip(1).sum::<u64>() > BACKLOG_BYTES_MAX;
        self.outboxes.iter().for_each(|outbox| outbox.borrow_mut().is_backlog_full = is_full);
    }
}
