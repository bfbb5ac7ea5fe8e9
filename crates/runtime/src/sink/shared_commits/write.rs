//! The operator that writes the committed records of one shard into files, and describes them at each cut.

use super::{Notice, Notices, Order, Orders, Target, required};
use crate::checkpointing::Commits;
use crate::sink::jobs::{Failure, Jobs};
use crate::sink::shard::stored_records;
use crate::state::step_checkpoint::Staged;
use crate::steps::poller::Poller;
use highwater_checkpoint::object::ObjectRef;
use highwater_checkpoint::store::Store;
use highwater_connector::Context;
use highwater_connector::commits::{Committable, ShardWriter, SharedCommits};
use highwater_core::batch::Batch;
use highwater_core::error::Result;
use highwater_core::time::Epoch;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use timely::container::CapacityContainerBuilder;
use timely::dataflow::Stream;
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::generic::OutputBuilder;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;

/// The work for one [`Order::Write`].
struct Job {
    backlog: Backlog,
    cut: bool,
    /// The memory that the outbox counts for the records.
    bytes: usize,
}

/// Builds the operator.
pub(super) fn write<'scope>(
    commits: Stream<'scope, Epoch, Commits>,
    orders: Stream<'scope, Epoch, Orders>,
    target: Target,
) -> Result<Stream<'scope, Epoch, Notices>> {
    let scope = commits.scope();
    let mut builder = OperatorBuilder::new(format!("write {}", target.site.name()), scope);
    let mut commits = builder.new_input(commits, Pipeline);
    let mut orders = builder.new_input(orders, Pipeline);
    let (output, notices) = builder.new_output();
    let mut output: OutputBuilder<Epoch, CapacityContainerBuilder<Notices>> = OutputBuilder::from(output);
    let mut poller = Poller::new(scope, builder.operator_info().address);
    let shard = scope.index();
    let sink = Arc::clone(&target.sink);
    let mut writer = Writer::new(&target.checkpoints.store, &target.site.name(), shard, &target.site.local.context);
    let mut jobs = Jobs::start("publish", &target.site, &target.checkpoints, move |job: &mut Job| {
        writer.write(required(sink.as_ref())?, &mut job.backlog)?;
        let notice =
            if job.cut { Some(Notice::Prepared(writer.prepare()?)) } else { writer.is_full().then_some(Notice::Full) };
        Ok((notice, writer.epoch.is_some()))
    })?;
    builder.build(move |mut capabilities| {
        let mut held = capabilities.pop();
        let mut waiting: VecDeque<(Option<Epoch>, bool)> = VecDeque::new();
        let mut marker = None;
        move |frontiers| {
            let mut outbox = target.outbox.borrow_mut();
            commits.for_each(|_, batch| batch.drain(..).for_each(|(_, epoch)| outbox.committed(epoch)));
            orders.for_each(|_, batch| {
                for (_, order) in batch.drain(..) {
                    match order {
                        Order::Resume(published) => marker = published,
                        Order::Write { epoch, cut } => waiting.push_back((epoch, cut)),
                    }
                }
            });
            if target.site.local.control.failed() {
                held = None;
            }
            let Some(capability) = &held else { return };
            match jobs.poll() {
                Ok(None) => {}
                Ok(Some((job, (notice, has_open_file)))) => {
                    target.site.counters.publishing().done(has_open_file, target.site.local.context.clock.wall());
                    outbox.release(job.bytes);
                    let notices = notice.into_iter().map(|notice| (shard, notice));
                    output.activate().session_with_builder(capability).give_iterator(notices);
                    poller.found();
                }
                Err(error) => {
                    held = None;
                    return target.fail(error);
                }
            }
            if jobs.is_idle()
                && let Some((epoch, cut)) = waiting.pop_front()
            {
                // an order may overtake the news of its checkpoint
                epoch.into_iter().for_each(|epoch| outbox.committed(epoch));
                let staged: Vec<Staged> = std::iter::from_fn(|| outbox.next_until(epoch?)).collect();
                let bytes = staged.iter().map(Staged::bytes).sum();
                jobs.submit(Job { backlog: Backlog::of(&staged, marker), cut, bytes });
                poller.found();
            }
            if !jobs.is_idle() || !waiting.is_empty() {
                poller.wait();
            } else if frontiers[1].frontier().is_empty() {
                held = None;
            } else {
                poller.rest(Duration::MAX);
            }
        }
    });
    Ok(notices)
}

/// Records that are still to be written, in order, each with its checkpoint.
pub(super) struct Backlog(VecDeque<(Epoch, Records)>);

enum Records {
    Stored(ObjectRef),
    InMemory(Batch),
}

impl Backlog {
    /// The records of the `checkpoints` after `marker`.
    pub fn of(checkpoints: &[Staged], marker: Option<Epoch>) -> Backlog {
        let mut backlog = VecDeque::new();
        for staged in checkpoints.iter().filter(|staged| Some(staged.epoch) > marker) {
            let stored = staged.objects().cloned().map(Records::Stored);
            let in_memory = staged.records.iter().flatten().cloned().map(Records::InMemory);
            backlog.extend(stored.chain(in_memory).map(|records| (staged.epoch, records)));
        }
        Backlog(backlog)
    }
}

/// The connector's writer of one shard, which is opened for the first records.
pub(super) struct Writer {
    store: Store,
    step: String,
    shard: usize,
    context: Context,
    opened: Option<Box<dyn ShardWriter>>,
    /// The last checkpoint that had records, unless they are prepared.
    epoch: Option<Epoch>,
}

impl Writer {
    pub fn new(store: &Store, step: &str, shard: usize, context: &Context) -> Writer {
        Writer {
            store: store.clone(),
            step: step.to_owned(),
            shard,
            context: context.clone(),
            opened: None,
            epoch: None,
        }
    }

    /// Writes and removes the records of `backlog`. Stored objects are read one at a time.
    pub fn write(&mut self, shared: &dyn SharedCommits, backlog: &mut Backlog) -> Result<(), Failure> {
        if self.opened.is_none() && !backlog.0.is_empty() {
            self.opened = Some(shared.writer(&self.context)?);
        }
        let Some(writer) = &mut self.opened else { return Ok(()) };
        loop {
            writer.upload()?;
            let Some(&(epoch, ref records)) = backlog.0.front() else { return Ok(()) };
            let read = match records {
                Records::Stored(object) => stored_records(&self.store, &self.step, self.shard, object)?,
                Records::InMemory(records) => {
                    writer.write(records).map_err(Failure::Final)?;
                    self.epoch = Some(epoch);
                    Vec::new()
                }
            };
            backlog.0.pop_front();
            read.into_iter().rev().for_each(|records| backlog.0.push_front((epoch, Records::InMemory(records))));
        }
    }

    fn is_full(&self) -> bool {
        self.opened.as_ref().is_some_and(|writer| writer.is_full())
    }

    /// The committable for the records since the last call, if there were any.
    pub fn prepare(&mut self) -> Result<Option<Committable>, Failure> {
        let Some((writer, epoch)) = self.opened.as_mut().zip(self.epoch) else { return Ok(None) };
        writer.close_files().map_err(Failure::Final)?;
        let content = writer.prepare()?;
        self.epoch = None;
        Ok(Some(Committable { shard: self.shard, epoch, content }))
    }
}
