//! Publishes one shard of a sink on its own, checkpoint by checkpoint.
//!
//! After any failure a new [`Publisher`] is opened, which reads the marker to find out where to continue.

use super::publisher::driver::{Adapter, Driver};
use super::publisher::ledger::{Ledger, ShardId, shards_of};
use super::publisher::machine::{End, MARKER_CHECK_INTERVAL, Progress, Remainder, Task};
use super::publisher::operator::{operator, watch};
use super::publisher::setup::Setup;
use super::publisher::target::{Outcome, Target};
use super::shared_shards::workers_of_shard;
use crate::checkpointing::Commits;
use crate::context::deliveries::DeliveryQueue;
use crate::context::local::Local;
use crate::metrics::StepCounters;
use crate::state::step_checkpoint::{SharedOutbox, Staged};
use highwater_checkpoint::object::ObjectRef;
use highwater_connector::{Publisher, Sink};
use highwater_core::batch::Batch;
use highwater_core::error::{Error, Result};
use highwater_core::time::{Clock, Epoch};
use highwater_plan::StepId;
use highwater_start::inheritance::Inheritance;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use timely::dataflow::Stream;

/// Builds the operators that publish this worker's shard of the `sink` of step `id`. If an earlier run had more shards, it also finishes
/// its share of them.
pub(super) fn publish_shards(commits: Stream<'_, Epoch, Commits>, id: StepId, sink: Arc<dyn Sink>, setup: &Rc<Setup>) {
    let queue = setup.local.deliveries.add(vec![id]);
    let of_all_shards = Rc::clone(&queue);
    let open = move |setup: &Setup, inheritance: &Inheritance| {
        let Local { worker, context, plan, .. } = &setup.local;
        let workers = workers_of_shard(sink.as_ref(), &setup.local);
        if workers.start != *worker {
            return Vec::new();
        }
        let step = &plan.steps[id].name;
        let is_resharded = inheritance.is_resharded || workers.len() > 1 || inheritance.has_shared_shards(step);

        // Opening a shard fences its earlier publishers. One that has never had records has none that could still write.
        let is_unused =
            |shard: usize| shard != *worker && workers.contains(&shard) && !has_had_records(inheritance, step, shard);
        let is_own = |(_, shard): &ShardId| workers.contains(&(shard % context.workers)) && !is_unused(*shard);
        let shards = shards_of(plan, id, inheritance.shards).into_iter().filter(is_own);
        let driver = |(id, shard): ShardId| {
            let outbox = OutboxReader::new((id, shard), setup, inheritance);
            let target = ShardTarget::new(&outbox.inherited);
            let adapter = ShardAdapter {
                outbox,
                in_progress: None,
                lockstep: is_resharded.then(|| (Rc::clone(&of_all_shards), inheritance.first)),
                sink: Arc::clone(&sink),
                acknowledgements: 0,
            };
            Driver::new(adapter, target, &[(id, shard)], setup, inheritance)
        };
        shards.map(driver).collect()
    };
    let published = operator(commits.clone(), &[id], setup, open);
    watch(commits, published.receipts, published.waker, queue, setup);
}

/// True if `shard` of sink `step` has published records, or has some in the `inheritance`.
fn has_had_records(inheritance: &Inheritance, step: &str, shard: usize) -> bool {
    let progress = inheritance.sinks.iter().find(|sink| sink.step == step);
    progress.and_then(|progress| *progress.shards.get(shard)?).is_some()
        || !Staged::of_shard(&inheritance.outputs, &inheritance.sinks, step, shard).is_empty()
}

/// Takes the committed records of a shard: first the inherited ones, then those in its outbox. These count against its memory until the
/// target has them.
pub(super) struct OutboxReader {
    inherited: VecDeque<Staged>,
    /// `None` for a shard that only an earlier run had.
    outbox: Option<SharedOutbox>,
    taken_bytes: usize,
    counters: Arc<StepCounters>,
    clock: Arc<dyn Clock>,
}

impl OutboxReader {
    pub fn new((id, shard): ShardId, Setup { local, outboxes, .. }: &Setup, inheritance: &Inheritance) -> Self {
        OutboxReader {
            inherited: Staged::of_shard(&inheritance.outputs, &inheritance.sinks, &local.plan.steps[id].name, shard),
            outbox: outboxes.get(&id).filter(|_| shard == local.worker).cloned(),
            taken_bytes: 0,
            counters: local.counters(id),
            clock: Arc::clone(&local.context.clock),
        }
    }

    pub fn on_commit(&self, epoch: Epoch) {
        self.outbox.iter().for_each(|outbox| outbox.borrow_mut().committed(epoch));
    }

    /// The next committed checkpoint with records.
    fn next_epoch(&self) -> Option<Epoch> {
        self.inherited.front().map(|staged| staged.epoch).or_else(|| self.outbox.as_ref()?.borrow().first_committed())
    }

    /// Takes the next committed checkpoint with records, unless it is after `epoch`.
    pub fn next_until(&mut self, epoch: Epoch) -> Option<Staged> {
        let inherited = self.inherited.pop_front_if(|staged| staged.epoch <= epoch);
        let staged = inherited.or_else(|| self.outbox.as_ref()?.borrow_mut().next_until(epoch))?;
        self.taken_bytes += staged.bytes();
        Some(staged)
    }

    /// Records that the target has all records that were taken.
    pub fn on_delivery(&mut self, has_open_file: bool) {
        let Some(outbox) = &self.outbox else { return };
        outbox.borrow_mut().release(std::mem::take(&mut self.taken_bytes));
        self.counters.publishing().set_open_file(has_open_file, self.clock.wall());
    }
}

struct ShardAdapter {
    outbox: OutboxReader,
    /// The checkpoint that the target is being given.
    in_progress: Option<Epoch>,
    /// After keys have moved between shards: the progress of all shards, and the first epoch of the run. Up to that epoch they go together.
    lockstep: Option<(Rc<DeliveryQueue>, Epoch)>,
    sink: Arc<dyn Sink>,
    /// The sink's count when it was last asked.
    acknowledgements: u64,
}

impl Adapter for ShardAdapter {
    type Message = (u64, Epoch);
    type Target = ShardTarget;
    const NAME: &str = "publish";
    const IS_SHARED: bool = false;

    fn on_message(&mut self, (_, epoch): (u64, Epoch)) -> Option<Epoch> {
        self.outbox.on_commit(epoch);
        (!self.is_retiring()).then_some(epoch)
    }

    fn next_piece(&mut self) -> Option<Staged> {
        self.outbox.next_until(Epoch::MAX).inspect(|staged| self.in_progress = Some(staged.epoch))
    }

    fn on_success(&mut self, progress: &Progress, _: Option<&()>) {
        self.in_progress = None;
        self.outbox.on_delivery(progress.remainder == Remainder::OpenFile);
    }

    fn first_untaken(&self) -> Option<Epoch> {
        self.in_progress.or_else(|| self.outbox.next_epoch())
    }

    fn must_wait(&self) -> bool {
        let lockstep = self.lockstep.as_ref().zip(self.outbox.next_epoch());
        lockstep.is_some_and(|((queue, first), next)| queue.frontier() < next.min(*first))
    }

    fn is_retiring(&self) -> bool {
        self.outbox.outbox.is_none()
    }

    fn check_interval(&self) -> Option<Duration> {
        self.sink.staging()?.watches_marker().then_some(MARKER_CHECK_INTERVAL)
    }

    fn take_has_advanced(&mut self) -> bool {
        let count = self.sink.staging().map_or(0, |staging| staging.acknowledgements());
        std::mem::replace(&mut self.acknowledgements, count) != count
    }
}

pub(super) struct ShardTarget {
    publisher: Option<Box<dyn Publisher>>,
    /// The checkpoints with records that are delivered, but perhaps not published yet.
    kept: VecDeque<Staged>,
    delivered: Option<Epoch>,
    /// The objects of the inherited checkpoints that are not delivered.
    inherited: VecDeque<ObjectRef>,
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
        let outcome = repeated.try_for_each(|kept| self.publish_staged(publisher.as_mut(), kept, ledger));
        if let Err(error) = outcome.and_then(|()| self.deliver(publisher.as_mut(), task, staged.as_deref(), ledger)) {
            return Err(ledger.failure(error, || Vec::from_iter(publisher.refused().map(|records| (0, records)))));
        }

        // Only checkpoints with records count as published, because the marker need not record the others.
        let marker = publisher.published();
        while let Some(published) = self.kept.pop_front_if(|kept| Some(kept.epoch) <= marker) {
            ledger.published[0] = ledger.published[0].max(Some(published.epoch));
        }

        let remainder = if publisher.has_open_file() { Remainder::OpenFile } else { Remainder::None };
        let visible = self.kept.front().map_or(self.delivered, |kept| kept.epoch.checked_sub(1));
        ledger.detect_other_copies(|| publisher.other_markers())?;
        self.publisher = Some(publisher);
        Ok((Progress { remainder, visible, has_checked: staged.is_some(), ..ledger.progress(self.delivered) }, None))
    }

    fn read_refused<T>(
        &self,
        staged: Option<&Staged>,
        (_, epoch): (usize, Epoch),
        ledger: &Ledger,
        read: impl FnOnce(&mut dyn Iterator<Item = Result<Batch>>) -> T,
    ) -> T {
        let refused = self.kept.iter().chain(staged).find(|staged| staged.epoch == epoch);
        read(&mut refused.into_iter().flat_map(|staged| self.records(staged, ledger)))
    }
}

impl ShardTarget {
    /// The target of a shard whose first pieces are the `inherited` ones.
    pub fn new(inherited: &VecDeque<Staged>) -> Self {
        let inherited = inherited.iter().flat_map(Staged::objects).cloned().collect();
        ShardTarget { publisher: None, kept: VecDeque::new(), delivered: None, inherited }
    }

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
            self.publish_staged(publisher, staged, ledger)?;
            while self.inherited.pop_front_if(|object| object.epoch <= staged.epoch).is_some() {}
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

    /// Gives the publisher the records of `staged`, unless it has published them already.
    fn publish_staged(&self, publisher: &mut dyn Publisher, staged: &Staged, ledger: &Ledger) -> Result<()> {
        if publisher.published() >= Some(staged.epoch) {
            return Ok(());
        }
        let shard = ledger.names[0].shard;
        let _span =
            tracing::debug_span!("publish checkpoint", step = ledger.step(0), shard, epoch = staged.epoch).entered();
        publisher.publish(staged.epoch, &mut self.records(staged, ledger))
    }

    /// The records of `staged`. Stored objects are read as more are asked for.
    fn records<'a>(&'a self, staged: &'a Staged, ledger: &'a Ledger) -> impl Iterator<Item = Result<Batch>> {
        let read = |(index, object): (usize, &'a ObjectRef)| {
            let later = self.inherited.iter().filter(|later| later.epoch > staged.epoch);
            match ledger.read_records(0, object, staged.objects().skip(index + 1).chain(later)) {
                Ok(records) => records.into_iter().map(Ok).collect(),
                Err(error) => vec![Err(error)],
            }
        };
        staged.objects().enumerate().flat_map(read).chain(staged.records.iter().flatten().cloned().map(Ok))
    }
}

fn open(ledger: &mut Ledger) -> Result<Box<dyn Publisher>> {
    let mut publisher = ledger.staging(0)?.publisher(&ledger.names[0], &ledger.context)?;
    ledger.check_markers(&[publisher.published()], |_| false)?;
    ledger.left_out.iter().for_each(|(_, records)| publisher.leave_out(records));
    Ok(publisher)
}
