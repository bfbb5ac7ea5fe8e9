//! Publishes one shard of a sink on its own, checkpoint by checkpoint.
//!
//! After any failure a new [`Publisher`] is opened, which reads the marker to find out where to continue.

use super::publisher::driver::{Adapter, Driver, Setup, operator};
use super::publisher::ledger::Ledger;
use super::publisher::machine::{End, MARKER_CHECK_INTERVAL, Progress, Remainder, Task};
use super::publisher::target::{Outcome, Target};
use crate::checkpointing::Commits;
use crate::metrics::StepCounters;
use crate::state::step_checkpoint::{SharedOutbox, Staged};
use highwater_checkpoint::object::ObjectRef;
use highwater_connector::{Publisher, Sink};
use highwater_core::error::{Error, Result};
use highwater_core::time::{Clock, Epoch};
use highwater_plan::StepId;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use timely::dataflow::Stream;

/// Builds the operator that publishes this worker's shard of the `sink` of step `id`.
pub(super) fn publish_shard(commits: Stream<'_, Epoch, Commits>, id: StepId, sink: &dyn Sink, setup: &Setup) {
    let driver = setup.outboxes.get(&id).map(|outbox| {
        let adapter = ShardAdapter {
            outbox: OutboxReader::new(id, setup),
            watches_marker: sink.staging().is_some_and(|staging| staging.watches_marker()),
        };
        let shard = outbox.borrow().shard as usize;
        Driver::new(adapter, ShardTarget::default(), &[(id, shard)], setup)
    });
    operator(commits, &setup.local.plan.steps[id].name, driver);
}

/// Takes committed records from the outbox of a shard. They count against its memory until the target has them.
pub(super) struct OutboxReader {
    outbox: SharedOutbox,
    taken_bytes: usize,
    counters: Arc<StepCounters>,
    clock: Arc<dyn Clock>,
}

impl OutboxReader {
    pub fn new(id: StepId, Setup { local, outboxes, .. }: &Setup) -> Self {
        let clock = Arc::clone(&local.context.clock);
        OutboxReader { outbox: outboxes[&id].clone(), taken_bytes: 0, counters: local.counters(id), clock }
    }

    pub fn on_commit(&self, epoch: Epoch) {
        self.outbox.borrow_mut().committed(epoch);
    }

    /// The next committed checkpoint with records, unless it is after `epoch`.
    pub fn next_until(&mut self, epoch: Epoch) -> Option<Staged> {
        let staged = self.outbox.borrow_mut().next_until(epoch)?;
        self.taken_bytes += staged.bytes();
        Some(staged)
    }

    /// Records that the target has all records that were taken.
    pub fn on_delivery(&mut self, has_open_file: bool) {
        self.outbox.borrow_mut().release(std::mem::take(&mut self.taken_bytes));
        self.counters.publishing().set_open_file(has_open_file, self.clock.wall());
    }
}

struct ShardAdapter {
    outbox: OutboxReader,
    watches_marker: bool,
}

impl Adapter for ShardAdapter {
    type Message = (u64, Epoch);
    type Target = ShardTarget;
    const NAME: &str = "publish";

    fn on_message(&mut self, (_, epoch): (u64, Epoch)) -> Option<Epoch> {
        self.outbox.on_commit(epoch);
        Some(epoch)
    }

    fn next_piece(&mut self) -> Option<Staged> {
        self.outbox.next_until(Epoch::MAX)
    }

    fn on_success(&mut self, progress: &Progress, _: Option<&()>) {
        self.outbox.on_delivery(progress.remainder == Remainder::OpenFile);
    }

    fn check_interval(&self) -> Option<Duration> {
        self.watches_marker.then_some(MARKER_CHECK_INTERVAL)
    }
}

#[derive(Default)]
pub(super) struct ShardTarget {
    publisher: Option<Box<dyn Publisher>>,
    /// The checkpoints with records that are delivered, but perhaps not published yet.
    kept: VecDeque<Staged>,
    delivered: Option<Epoch>,
}

impl Target for ShardTarget {
    type Piece = Staged;
    type Notice = ();

    fn attempt(&mut self, task: Task, staged: Option<&mut Staged>, ledger: &mut Ledger) -> Outcome<()> {
        if task.checks_target {
            self.publisher.take_if(|publisher| publisher.has_lost_marker());
        }
        let is_new = self.publisher.is_none();
        let mut publisher = self.publisher.take().map_or_else(|| open(ledger), Ok)?;

        // A new publisher first gets the records that its predecessor may not have published.
        let mut repeated = self.kept.iter().filter(|_| is_new);
        let outcome = repeated.try_for_each(|kept| publish_staged(publisher.as_mut(), kept, ledger));
        if let Err(error) = outcome.and_then(|()| self.deliver(publisher.as_mut(), task, staged.as_deref(), ledger)) {
            return Err(ledger.failure(error, || Vec::from_iter(publisher.refused().map(|records| (0, records)))));
        }

        // Only checkpoints with records count as published, because the marker need not record the others.
        let marker = publisher.published();
        while let Some(published) = self.kept.pop_front_if(|kept| Some(kept.epoch) <= marker) {
            ledger.published[0] = ledger.published[0].max(Some(published.epoch));
        }

        let remainder = if publisher.has_open_file() { Remainder::OpenFile } else { Remainder::None };
        self.publisher = Some(publisher);
        Ok((Progress { remainder, has_checked: staged.is_some(), ..ledger.progress(self.delivered) }, None))
    }
}

impl ShardTarget {
    fn deliver(
        &mut self,
        publisher: &mut dyn Publisher,
        task: Task,
        staged: Option<&Staged>,
        ledger: &Ledger,
    ) -> Result<()> {
        if let Some(staged) = staged {
            if !staged.is_stored() {
                return Err(Error::internal("records are committed, but were never stored"));
            }
            publish_staged(publisher, staged, ledger)?;
            self.kept.push_back(staged.kept());
            self.delivered = Some(staged.epoch);
        } else if let Some(epoch) = task.committed.filter(|_| task.committed > self.delivered) {
            if publisher.published() < Some(epoch) {
                publisher.publish(epoch, &mut std::iter::empty())?;
            }
            self.delivered = Some(epoch);
        }
        task.end.map_or(Ok(()), |end| publisher.finish(end == End::InputEnded))
    }
}

fn open(ledger: &mut Ledger) -> Result<Box<dyn Publisher>> {
    let mut publisher = ledger.staging(0)?.publisher(&ledger.names[0], &ledger.context)?;
    ledger.check_markers(&[publisher.published()], |_| false)?;
    ledger.left_out.iter().for_each(|(_, records)| publisher.leave_out(records));
    Ok(publisher)
}

/// Gives the publisher the records of `staged`, unless it has published them already. Stored objects are read one at a time, as the
/// publisher asks for more.
fn publish_staged(publisher: &mut dyn Publisher, staged: &Staged, ledger: &Ledger) -> Result<()> {
    if publisher.published() >= Some(staged.epoch) {
        return Ok(());
    }
    let shard = ledger.names[0].shard;
    let _span =
        tracing::debug_span!("publish checkpoint", step = ledger.step(0), shard, epoch = staged.epoch).entered();
    let read = |object: &ObjectRef| match ledger.read_records(0, object) {
        Ok(records) => records.into_iter().map(Ok).collect(),
        Err(error) => vec![Err(error)],
    };
    let in_memory = staged.records.iter().flatten().cloned().map(Ok);
    publisher.publish(staged.epoch, &mut staged.objects().flat_map(read).chain(in_memory))
}
