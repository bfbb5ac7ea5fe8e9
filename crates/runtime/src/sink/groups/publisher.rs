//! Drives the connector's publisher of a group, on a thread that may wait. After any error a new one is opened, which reads the markers.

use super::backlog::{Shards, StoredBacklog};
use super::members::{Member, group_member_of};
use crate::sink::shard::{Refusals, check_history, check_not_ahead};
use highwater_checkpoint::log::Log;
use highwater_checkpoint::object::ObjectRef;
use highwater_checkpoint::repairs::Repair;
use highwater_checkpoint::store::Store;
use highwater_connector::Context;
use highwater_connector::groups::{Backlog, GroupPublisher, GroupShard, REPUBLISH_PAUSE};
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::Epoch;
use std::sync::Arc;
use tracing::{info, warn};

/// A publisher that is behind catches up by putting several checkpoints into a transaction, until they have this stored size.
const MERGED_BYTES_MAX: u64 = 16 << 20;

/// The state of a backlog after a transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Remainder {
    None,
    /// More can be published at once.
    Ready,
    /// Records wait for those of a later checkpoint, or for another writer.
    Blocked,
}

/// Publishes one group.
pub struct GroupDriver {
    pub(super) shards: Arc<Shards>,
    /// For each shard, the last checkpoint that is known to be published.
    pub(super) published: Vec<Option<Epoch>>,
    /// The last checkpoint that a publisher has taken.
    pub(super) offered: Option<Epoch>,
    /// The last committed checkpoint, as far as is known here.
    pub(super) committed: Option<Epoch>,
    refusals: Vec<Refusals>,
    publisher: Option<Box<dyn GroupPublisher>>,
    store: Store,
    context: Context,
}

impl GroupDriver {
    /// For the shards that `members` have with this number of `workers`. `describe` gives the handling of a shard's refused records, and
    /// the checkpoint that its marker must have reached.
    pub fn new(
        members: Vec<Member>,
        workers: usize,
        describe: &impl Fn(&Member, usize) -> (Refusals, Option<Epoch>),
        store: &Store,
        context: &Context,
    ) -> Self {
        let shards = Arc::new(Shards::new(members, workers));
        let (refusals, published) =
            shards.places.iter().map(|(member, number)| describe(&shards.members[*member], *number)).unzip();
        GroupDriver {
            shards,
            published,
            offered: None,
            committed: None,
            refusals,
            publisher: None,
            store: store.clone(),
            context: context.clone(),
        }
    }

    /// Publishes all records in `outputs`.
    pub fn publish_all(&mut self, outputs: &[ObjectRef]) -> Result<()> {
        loop {
            match self.publish(outputs)? {
                Remainder::None => return Ok(()),
                Remainder::Ready => {}
                Remainder::Blocked => self.context.clock.sleep(REPUBLISH_PAUSE),
            }
        }
    }

    /// Closes the publisher if its target has lost commits. The next one finds out which.
    pub(super) fn check_markers(&mut self) {
        self.publisher.take_if(|publisher| publisher.has_lost_marker());
    }

    /// Publishes the next checkpoints in `outputs`.
    pub(super) fn publish(&mut self, outputs: &[ObjectRef]) -> Result<Remainder> {
        loop {
            let mut publisher = self.publisher.take().map_or_else(|| self.open(), Ok)?;
            let error = match self.offer(publisher.as_mut(), outputs) {
                Ok(remainder) => {
                    self.publisher = Some(publisher);
                    return Ok(remainder);
                }
                Err(error) => error,
            };
            let refused = publisher.refused();
            if error.kind() != ErrorKind::Data || refused.is_empty() {
                return Err(self.about_group(error));
            }
            for (shard, records) in refused {
                self.refusals[shard]
                    .leave_out(records, error.clone())
                    .map_err(|error| self.about_shard(shard, error))?;
            }
        }
    }

    fn offer(&mut self, publisher: &mut dyn GroupPublisher, outputs: &[ObjectRef]) -> Result<Remainder> {
        let mut backlog = StoredBacklog::new(&self.store, &self.shards, outputs, &self.published);
        let has_more = backlog.truncate(self.offered, MERGED_BYTES_MAX);
        let pending = backlog.pending();
        let Some(&(epoch, _)) = pending.last() else {
            self.offered = outputs.iter().map(|object| object.epoch).max().max(self.offered);
            return Ok(Remainder::None);
        };
        let _span = tracing::debug_span!("publish checkpoint", step = self.shards.members[0].step, epoch).entered();
        publisher.publish(&backlog)?;
        self.offered = self.offered.max(Some(epoch));
        for (_, shard) in &pending {
            self.published[*shard] = publisher.published(*shard);
        }
        Ok(match pending.iter().find(|(epoch, shard)| self.published[*shard] < Some(*epoch)) {
            None if !has_more => Remainder::None,
            Some((oldest, _)) if !has_more && *oldest == pending[0].0 => Remainder::Blocked,
            _ => Remainder::Ready,
        })
    }

    fn open(&mut self) -> Result<Box<dyn GroupPublisher>> {
        let shards = Vec::from_iter(self.refusals.iter().enumerate().map(|(shard, refusals)| {
            let Member { sink, may_set_aside, .. } = self.shards.member(shard);
            let member = group_member_of(sink.as_ref()).expect("the sink was found in a group");
            GroupShard { member, name: refusals.name().clone(), may_set_aside: *may_set_aside }
        }));
        let mut publisher =
            shards[0].member.group_publisher(&shards, &self.context).map_err(|error| self.about_group(error))?;
        let generation = self.refusals[0].generation;
        if self.shards.members[0].sink.staging().is_some_and(|staging| staging.needs_generation_check()) {
            Log::read(&self.store)?.expect_newest(generation)?;
        }
        let markers = Vec::from_iter((0..shards.len()).map(|shard| publisher.published(shard)));
        let newest = markers.iter().copied().max().flatten();
        check_not_ahead(newest, &mut self.committed, &self.store, generation)
            .map_err(|error| self.about_group(error))?;
        self.handle_lost_commits(&markers)?;
        self.set_unusable_copies_aside()?;
        self.published = markers;
        if let Some(published) = newest {
            info!(table = self.shards.members[0].table, published, "publishing continues");
        }
        for (shard, refusals) in self.refusals.iter().enumerate() {
            refusals.left_out.iter().for_each(|records| publisher.leave_out(shard, records));
        }
        Ok(publisher)
    }

    /// Requests the repair of the copies whose `markers` have moved backwards. Fails if that has happened to another sink.
    fn handle_lost_commits(&self, markers: &[Option<Epoch>]) -> Result<()> {
        let mut copies = Vec::new();
        for (shard, marker) in markers.iter().enumerate() {
            let member = self.shards.member(shard);
            match check_history(*marker, self.published[shard]) {
                Err(_) if member.is_repairable => copies.push(member.table.clone()),
                checked => checked.map_err(|error| self.about_shard(shard, error))?,
            }
        }
        copies.dedup();
        if copies.is_empty() {
            return Ok(());
        }
        warn!(
            copies = copies.len(),
            "the target has lost commits, so the affected copies will be compared and repaired"
        );
        Repair::request(&self.store, copies, "the target has lost commits, as in a failover to a lagging replica")
    }

    /// Requests the repair of copies that cannot be written, such as dropped ones. Without new rows, nothing else would name them.
    fn set_unusable_copies_aside(&self) -> Result<()> {
        for member in self.shards.members.iter().filter(|member| member.may_set_aside) {
            match member.sink.staging().map(|staging| staging.stager(0, 1, &self.context)) {
                Some(Err(error)) if error.kind() == ErrorKind::Invalid => {
                    Repair::request(&self.store, vec![member.table.clone()], &error.to_string())?
                }
                Some(Err(error)) => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    fn about_shard(&self, shard: usize, error: Error) -> Error {
        error.within(format!("table \"{}\"", self.shards.member(shard).table))
    }

    fn about_group(&self, error: Error) -> Error {
        let is_retried = matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Fenced);
        if self.shards.members.len() == 1 && !is_retried { self.about_shard(0, error) } else { error }
    }
}
