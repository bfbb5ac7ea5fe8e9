//! The contract of sinks that are published together, such as the tables of one database.
//!
//! ```text
//! each worker:  rows ─▶ Stager ─▶ records in the checkpoint store
//! worker 0:     the committed records of all shards of all sinks ─▶ GroupPublisher: one transaction, with the shards' markers
//! ```
//! Shards are identified by their index in the list with which the publisher was opened.

use crate::{Context, Publisher, RefusedRecords, ShardName, Stager};
use highwater_core::batch::Batch;
use highwater_core::error::{Error, Result};
use highwater_core::time::{Clock, Epoch};
use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The pause after which a publisher is offered the records again that it has left unpublished.
pub const REPUBLISH_PAUSE: Duration = Duration::from_millis(200);

/// A sink that shares its publisher with others. See [`Staging::group_member`](crate::Staging::group_member).
pub trait GroupMember: Any + Send + Sync {
    /// Equal for the sinks of one connector that form a group. It is neither shown nor stored.
    fn group(&self) -> &str;
    /// Introduces the `members` of the group to each other. Each worker calls it on the first of them, before anything is opened.
    /// It does no I/O.
    fn join(&self, _members: &[&dyn GroupMember]) {}
    /// Tells the sink that it is the copy of a mirror in `pipeline`, which must refuse a value that other sinks may round.
    fn mark_as_copy(&self, _pipeline: &str) {}
    /// Opens a stager that refuses no row, for a shard that [may be set aside](GroupShard::may_set_aside). None if the sink has none.
    fn unchecked_stager(&self, _shard: usize, _context: &Context) -> Result<Option<Box<dyn Stager>>> {
        Ok(None)
    }
    /// Opens the publisher of `shards`, and fences their earlier publishers. Called on a thread that may wait.
    fn group_publisher(&self, shards: &[GroupShard], context: &Context) -> Result<Box<dyn GroupPublisher>>;
}

impl dyn GroupMember {
    /// The member as the connector's own type.
    pub fn downcast<T: GroupMember>(&self) -> Option<&T> {
        (self as &dyn Any).downcast_ref()
    }
}

/// A shard of a group. The shards of one sink are adjacent in the list.
pub struct GroupShard<'a> {
    /// Its sink.
    pub member: &'a dyn GroupMember,
    /// The name of its marker.
    pub name: ShardName,
    /// True if refused records are reported by [`Backlog::set_aside`] instead of an error.
    pub may_set_aside: bool,
}

/// The committed records that are after the markers of their shards. It consists of whole checkpoints.
pub trait Backlog {
    /// Each checkpoint and shard that has records, in ascending order.
    fn pending(&self) -> Vec<(Epoch, usize)>;
    /// Reads the records of `shard` in checkpoint `epoch`. They can be read any number of times.
    fn records(&self, epoch: Epoch, shard: usize) -> Box<dyn Iterator<Item = Result<Batch>> + '_>;
    /// Records durably that the sink of `shard` lacks rows because of `error`. It must succeed before the marker passes these rows.
    fn set_aside(&self, _shard: usize, error: &Error) -> Result<()> {
        Err(error.clone())
    }
}

/// Publishes the records of all shards of a group, each once. The methods correspond to those of [`Publisher`].
pub trait GroupPublisher: Send {
    /// The checkpoint in the marker of `shard`.
    fn published(&self, shard: usize) -> Option<Epoch>;
    /// Publishes `backlog`, which is not empty. Records that stay after their marker are part of the next backlog, too.
    fn publish(&mut self, backlog: &dyn Backlog) -> Result<()>;
    /// True if a marker has moved backwards.
    fn has_lost_marker(&mut self) -> bool;
    /// See [`Publisher::other_markers`].
    fn other_markers(&mut self) -> Vec<(ShardName, Epoch)> {
        Vec::new()
    }
    /// The records for which [`GroupPublisher::publish`] failed, with their shards.
    fn refused(&self) -> Vec<(usize, RefusedRecords)>;
    /// Skips these `records` of `shard` from now on.
    fn leave_out(&mut self, shard: usize, records: &RefusedRecords);
}

/// A group of one shard as a [`Publisher`], for programs that drive a sink themselves. It keeps unpublished records in memory.
pub struct SingleShard {
    publisher: Box<dyn GroupPublisher>,
    backlog: InMemory,
    clock: Arc<dyn Clock>,
}

struct InMemory(BTreeMap<Epoch, Vec<Batch>>);

impl Backlog for InMemory {
    fn pending(&self) -> Vec<(Epoch, usize)> {
        self.0.keys().map(|epoch| (*epoch, 0)).collect()
    }

    fn records(&self, epoch: Epoch, _shard: usize) -> Box<dyn Iterator<Item = Result<Batch>> + '_> {
        Box::new(self.0[&epoch].iter().cloned().map(Ok))
    }
}

impl SingleShard {
    /// Opens the publisher of `shard` of `member`.
    pub fn open(member: &dyn GroupMember, shard: &ShardName, context: &Context) -> Result<Self> {
        let shard = GroupShard { member, name: shard.clone(), may_set_aside: false };
        let publisher = member.group_publisher(&[shard], context)?;
        Ok(SingleShard { publisher, backlog: InMemory(BTreeMap::new()), clock: Arc::clone(&context.clock) })
    }

    fn publish_backlog(&mut self) -> Result<()> {
        if !self.backlog.0.is_empty() {
            self.publisher.publish(&self.backlog)?;
        }
        let published = self.published();
        self.backlog.0.retain(|epoch, _| Some(*epoch) > published);
        Ok(())
    }
}

impl Publisher for SingleShard {
    fn published(&self) -> Option<Epoch> {
        self.publisher.published(0)
    }

    fn publish(&mut self, epoch: Epoch, records: &mut dyn Iterator<Item = Result<Batch>>) -> Result<()> {
        let records = records.collect::<Result<Vec<_>>>()?;
        if records.iter().any(|batch| batch.num_rows() > 0) {
            self.backlog.0.insert(epoch, records);
        }
        self.publish_backlog()
    }

    fn has_lost_marker(&mut self) -> bool {
        self.publisher.has_lost_marker()
    }

    fn other_markers(&mut self) -> Vec<(ShardName, Epoch)> {
        self.publisher.other_markers()
    }

    fn finish(&mut self, _ended: bool) -> Result<()> {
        while !self.backlog.0.is_empty() {
            self.clock.sleep(REPUBLISH_PAUSE);
            self.publish_backlog()?;
        }
        Ok(())
    }

    fn refused(&self) -> Option<RefusedRecords> {
        self.publisher.refused().into_iter().next().map(|(_, records)| records)
    }

    fn leave_out(&mut self, records: &RefusedRecords) {
        self.publisher.leave_out(0, records);
    }
}
