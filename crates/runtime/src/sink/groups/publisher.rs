//! Drives the connector's publisher of a group, on a thread that may wait. After any error a new one is opened, which reads the markers.

use super::backlog::{Shards, StoredBacklog};
use super::members::group_member_of;
use crate::sink::publisher::ledger::Ledger;
use crate::sink::publisher::machine::{Progress, Remainder, Task};
use crate::sink::publisher::target::{Outcome, Target};
use highwater_checkpoint::object::ObjectRef;
use highwater_checkpoint::repairs::Repair;
use highwater_connector::groups::{Backlog, GroupPublisher, GroupShard};
use highwater_core::batch::Batch;
use highwater_core::error::{ErrorKind, Result};
use highwater_core::time::Epoch;
use std::sync::Arc;
use std::time::Duration;
use tracing::warn;

/// A publisher that is behind catches up by putting several checkpoints into a transaction, until they have this stored size.
const MERGED_BYTES_MAX: u64 = 16 << 20;

/// It merges no more than a slow target writes in this time, since readers see nothing of a transaction before its end.
const MERGED_TIME_MAX: Duration = Duration::from_secs(20);

/// The objects with staged records that a committed checkpoint names.
pub type Outputs = Arc<Vec<ObjectRef>>;

/// Publishes one group.
pub struct GroupTarget {
    shards: Arc<Shards>,
    /// Those of the last checkpoint that the target was given.
    outputs: Outputs,
    delivered: Option<Epoch>,
    /// The stored size from which no further checkpoint is added to a transaction.
    merged_bytes: u64,
    publisher: Option<Box<dyn GroupPublisher>>,
}

impl Target for GroupTarget {
    type Piece = Outputs;
    type Notice = ();

    fn attempt(&mut self, task: Task, outputs: Option<&mut Outputs>, ledger: &mut Ledger) -> Outcome<()> {
        if let Some(outputs) = outputs {
            self.outputs = Arc::clone(outputs);
        }
        // A transaction reads only the markers of the shards that it writes, so it does not replace this check.
        if task.checks_target {
            self.publisher.take_if(|publisher| publisher.has_lost_marker());
        }

        let mut publisher = self.publisher.take().map_or_else(|| self.open(ledger), Ok)?;
        let offered = self.offer(publisher.as_mut(), ledger);
        let remainder = offered.map_err(|error| ledger.failure(error, || publisher.refused()))?;
        ledger.detect_other_copies(|| publisher.other_markers())?;
        self.publisher = Some(publisher);

        if remainder != Remainder::Ready {
            self.delivered = self.delivered.max(task.committed);
        }
        let unpublished = StoredBacklog::new(&ledger.store, &self.shards, &self.outputs, &ledger.published).pending();
        let visible = unpublished.first().map_or(self.delivered, |(epoch, _)| epoch.checked_sub(1));
        Ok((Progress { remainder, visible, ..ledger.progress(self.delivered) }, None))
    }

    fn read_refused<T>(
        &self,
        _: Option<&Outputs>,
        (shard, epoch): (usize, Epoch),
        ledger: &Ledger,
        read: impl FnOnce(&mut dyn Iterator<Item = Result<Batch>>) -> T,
    ) -> T {
        let backlog = StoredBacklog::new(&ledger.store, &self.shards, &self.outputs, &ledger.published);
        read(&mut backlog.records(epoch, shard))
    }
}

impl GroupTarget {
    pub fn new(shards: Arc<Shards>) -> Self {
        GroupTarget {
            shards,
            outputs: Outputs::default(),
            delivered: None,
            // The first transaction shows how fast the target is.
            merged_bytes: 1,
            publisher: None,
        }
    }

    /// Gives the publisher the next checkpoints that have records.
    fn offer(&mut self, publisher: &mut dyn GroupPublisher, ledger: &mut Ledger) -> Result<Remainder> {
        let mut backlog = StoredBacklog::new(&ledger.store, &self.shards, &self.outputs, &ledger.published);
        let has_more = backlog.truncate(self.delivered, self.merged_bytes);
        let pending = backlog.pending();
        let Some(&(epoch, _)) = pending.last() else {
            // Restored records that turn out to be published must not count as a backlog.
            self.delivered = self.outputs.iter().map(|object| object.epoch).max().max(self.delivered);
            return Ok(Remainder::None);
        };

        let _span = tracing::debug_span!("publish checkpoint", step = ledger.step(0), epoch).entered();
        let start = ledger.context.clock.monotonic();
        publisher.publish(&backlog)?;
        let elapsed = ledger.context.clock.monotonic().saturating_sub(start);
        let affordable = backlog.bytes() as f64 * MERGED_TIME_MAX.div_duration_f64(elapsed);
        self.merged_bytes = (affordable as u64).clamp(1, MERGED_BYTES_MAX);
        self.delivered = self.delivered.max(Some(epoch));
        for (_, shard) in &pending {
            ledger.published[*shard] = publisher.published(*shard);
        }

        Ok(match pending.iter().find(|(epoch, shard)| ledger.published[*shard] < Some(*epoch)) {
            None if !has_more => Remainder::None,
            Some((oldest, _)) if !has_more && *oldest == pending[0].0 => Remainder::Blocked,
            _ => Remainder::Ready,
        })
    }

    fn open(&self, ledger: &mut Ledger) -> Result<Box<dyn GroupPublisher>> {
        let shards = Vec::from_iter(ledger.names.iter().enumerate().map(|(shard, name)| {
            let of_sink = self.shards.member(shard);
            let member = group_member_of(of_sink.sink.as_ref()).expect("the sink was found in a group");
            GroupShard { member, name: name.clone(), may_set_aside: of_sink.may_set_aside }
        }));
        let mut publisher = shards[0].member.group_publisher(&shards, &ledger.context)?;

        let markers = Vec::from_iter((0..shards.len()).map(|shard| publisher.published(shard)));
        self.check_markers(&markers, ledger)?;
        self.set_unusable_copies_aside(ledger)?;
        ledger.published = markers;
        ledger.left_out.iter().for_each(|(shard, records)| publisher.leave_out(*shard, records));
        Ok(publisher)
    }

    /// Requests the repair of the copies whose `markers` have moved backwards. Fails if that has happened to another sink.
    fn check_markers(&self, markers: &[Option<Epoch>], ledger: &mut Ledger) -> Result<()> {
        let mut copies = Vec::new();
        ledger.check_markers(markers, |shard| {
            let member = self.shards.member(shard);
            copies.push(member.table.clone());
            member.is_repairable
        })?;
        copies.dedup();
        if copies.is_empty() {
            return Ok(());
        }
        warn!(
            copies = copies.len(),
            "the target has lost commits, so the affected copies will be compared and repaired"
        );
        Repair::request(&ledger.store, copies, "the target has lost commits, as in a failover to a lagging replica")
    }

    /// Requests the repair of copies that cannot be written, such as dropped ones. Without new rows, nothing else would name them.
    fn set_unusable_copies_aside(&self, ledger: &Ledger) -> Result<()> {
        for member in self.shards.members.iter().filter(|member| member.may_set_aside) {
            match member.sink.staging().map(|staging| staging.stager(0, 1, &ledger.context)) {
                Some(Err(error)) if error.kind() == ErrorKind::Invalid => {
                    Repair::request(&ledger.store, vec![member.table.clone()], &error.to_string())?
                }
                Some(Err(error)) => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }
}
