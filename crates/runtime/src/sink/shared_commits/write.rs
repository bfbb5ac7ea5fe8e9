//! The publisher that writes the committed records of one shard into files, and describes them at each cut.

use super::{Files, Notice, Order, required, restart_if_fenced};
use crate::sink::publisher::driver::Adapter;
use crate::sink::publisher::ledger::Ledger;
use crate::sink::publisher::machine::{Failure, Progress, Task};
use crate::sink::publisher::target::{Outcome, Target};
use crate::sink::shard::OutboxReader;
use crate::state::step_checkpoint::Staged;
use highwater_checkpoint::object::ObjectRef;
use highwater_connector::commits::{Committable, ShardWriter};
use highwater_core::batch::Batch;
use highwater_core::time::Epoch;
use std::collections::VecDeque;

/// The work for one [`Order::Write`].
pub(super) struct Write {
    epoch: Option<Epoch>,
    cut: bool,
    backlog: Backlog,
}

pub(super) struct WriteAdapter {
    outbox: OutboxReader,
    /// The orders that are not begun: the checkpoint of each, and whether it is a cut.
    waiting: VecDeque<(Option<Epoch>, bool)>,
    marker: Option<Epoch>,
}

impl WriteAdapter {
    pub fn new(outbox: OutboxReader) -> Self {
        WriteAdapter { outbox, waiting: VecDeque::new(), marker: None }
    }
}

impl Adapter for WriteAdapter {
    type Message = (u64, Order);
    type Target = Writer;
    const NAME: &str = "publish";
    const OWNS_MARKERS: bool = false;
    const IS_SHARED: bool = false;

    fn on_message(&mut self, (_, order): (u64, Order)) -> Option<Epoch> {
        match order {
            Order::Resume(marker) => self.marker = marker,
            Order::Write { epoch, cut } => self.waiting.push_back((epoch, cut)),
        }
        None
    }

    fn next_piece(&mut self) -> Option<Write> {
        let (epoch, cut) = self.waiting.pop_front()?;
        // An order may overtake the news of its checkpoint.
        epoch.into_iter().for_each(|epoch| self.outbox.on_commit(epoch));
        let staged = std::iter::from_fn(|| self.outbox.next_until(epoch?));
        Some(Write { epoch, cut, backlog: Backlog::of(staged, self.marker) })
    }

    fn on_success(&mut self, _: &Progress, notice: Option<&Notice>) {
        if let Some(notice) = notice {
            self.outbox.on_delivery(matches!(notice.files, Files::Open | Files::Full));
        }
    }

    /// A writer does not hold the delivery frontier back: the table's committer holds it for all shards.
    fn first_untaken(&self) -> Option<Epoch> {
        None
    }
}

/// Records that are still to be written, in order, each with its checkpoint.
pub(super) struct Backlog(VecDeque<(Epoch, Records)>);

enum Records {
    Stored(ObjectRef),
    InMemory(Batch),
}

impl Backlog {
    /// The records of the `checkpoints` after `marker`.
    pub fn of(checkpoints: impl IntoIterator<Item = Staged>, marker: Option<Epoch>) -> Backlog {
        let mut backlog = VecDeque::new();
        for staged in checkpoints.into_iter().filter(|staged| Some(staged.epoch) > marker) {
            let stored = staged.objects().cloned().map(Records::Stored);
            let in_memory = staged.records.iter().flatten().cloned().map(Records::InMemory);
            backlog.extend(stored.chain(in_memory).map(|records| (staged.epoch, records)));
        }
        Backlog(backlog)
    }

    fn objects(&self) -> impl Iterator<Item = &ObjectRef> {
        self.0.iter().filter_map(|(_, records)| if let Records::Stored(object) = records { Some(object) } else { None })
    }
}

/// The connector's writer of one shard. It is opened for the first records, and kept after a failure, because it has their files.
#[derive(Default)]
pub(super) struct Writer {
    opened: Option<Box<dyn ShardWriter>>,
    /// The last checkpoint that had records, unless they are prepared.
    epoch: Option<Epoch>,
}

impl Target for Writer {
    type Piece = Write;
    type Notice = Notice;

    fn attempt(&mut self, _: Task, order: Option<&mut Write>, ledger: &mut Ledger) -> Outcome<Notice> {
        let Some(Write { epoch, cut, backlog }) = order else { return Ok((Progress::default(), None)) };
        let shard = ledger.names[0].shard;
        self.write(backlog, 0, ledger)?;
        let files = match &self.opened {
            _ if *cut => Files::Prepared(self.prepare(shard)?),
            Some(writer) if writer.is_full() => Files::Full,
            _ if self.epoch.is_some() => Files::Open,
            _ => Files::None,
        };
        Ok((ledger.progress(*epoch), Some(Notice { shard, epoch: *epoch, files })))
    }
}

impl Writer {
    /// Writes and removes the records of `backlog`, which are those of the ledger's `shard`.
    pub fn write(&mut self, backlog: &mut Backlog, shard: usize, ledger: &Ledger) -> Result<(), Failure> {
        if self.opened.is_none() && !backlog.0.is_empty() {
            self.opened = Some(required(ledger)?.writer(&ledger.context).map_err(restart_if_fenced)?);
        }
        let Some(writer) = &mut self.opened else { return Ok(()) };
        loop {
            writer.upload().map_err(restart_if_fenced)?;
            let Some(&(epoch, ref records)) = backlog.0.front() else { return Ok(()) };
            let read = match records {
                Records::Stored(object) => ledger.read_records(shard, object, backlog.objects())?,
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

    /// The committable of `shard` for the records since the last call, if there were any.
    pub fn prepare(&mut self, shard: usize) -> Result<Option<Committable>, Failure> {
        let Some((writer, epoch)) = self.opened.as_mut().zip(self.epoch) else { return Ok(None) };
        writer.close_files().map_err(Failure::Final)?;
        let content = writer.prepare().map_err(restart_if_fenced)?;
        self.epoch = None;
        Ok(Some(Committable { shard, epoch, content }))
    }
}
