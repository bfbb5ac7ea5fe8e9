//! Commits the offsets of checkpoints to a consumer group, for tools that show lag. The pipeline never reads them.
//!
//! The group has no members. If an application's group with members has the same name, it refuses the offsets, which is as
//! it should be.

use super::PartitionRange;
use crate::client::ClientMonitor;
use crate::config::Connection;
use highwater_connector::{Context, Follower, OptionSpec, Preset, SplitStart, Takes};
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::{Offset, TopicPartitionList};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

pub const COMMIT: OptionSpec = OptionSpec::reading(
    "scan.commit-offsets",
    Takes::Flag,
    Preset::Is("true"),
    "whether checkpoints commit their offsets to a consumer group, `properties.group.id` or else `highwater.<pipeline>.<table>`, for tools that show lag; only `scan.startup.mode` = `group-offsets` reads it",
);

/// Maximum time that a new group or topic may be unknown to the brokers, and the pause between two attempts.
const NEW_GROUP_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Time for which a group that this user may not use is left alone. Each attempt takes seconds, which a stop would have to wait for.
const DENIED_PAUSE: Duration = Duration::from_secs(300);

const ACL_HELP: &str =
    "let this user Read the group and the topic (ACLs at the broker), or set 'scan.commit-offsets' = 'false'";

/// The identity of a connection, its brokers, and a group.
type Key = (blake3::Hash, String, String);

/// Commits offsets to one group.
pub(super) struct GroupFollower {
    pub(super) connection: Connection,
    pub(super) group: String,
    pub(super) consumer: Option<Arc<BaseConsumer<ClientMonitor>>>,
    /// The client that it has last given up, and that other tables may still have.
    pub(super) failed: Weak<BaseConsumer<ClientMonitor>>,
    /// The time at which the brokers have last denied the group.
    pub(super) denied_at: Option<Duration>,
}

impl GroupFollower {
    fn give_up_client(&mut self) {
        self.failed = self.consumer.take().as_ref().map(Arc::downgrade).unwrap_or_default();
    }

    fn consumer(&mut self, context: &Context) -> Result<&BaseConsumer<ClientMonitor>> {
        if self.consumer.is_none() {
            let config = self.connection.client(
                context,
                &[
                    ("group.id", &self.group),
                    ("enable.auto.commit", "false"),
                    ("enable.auto.offset.store", "false"),
                    // how long to wait for the group's coordinator
                    ("session.timeout.ms", "6000"),
                    ("socket.timeout.ms", "6000"),
                    ("statistics.interval.ms", "0"),
                ],
            )?;
            // the tables of a mirror have one group, and share its client
            static OPEN: Mutex<Vec<(Key, Weak<BaseConsumer<ClientMonitor>>)>> = Mutex::new(Vec::new());
            let key = (self.connection.identity, self.connection.address(context), self.group.clone());
            let mut open = lock(&OPEN);
            open.retain(|(own, consumer)| {
                consumer.strong_count() > 0 && !(*own == key && consumer.ptr_eq(&self.failed))
            });
            self.consumer = open.iter().find(|(own, _)| *own == key).and_then(|(_, consumer)| consumer.upgrade());
            if self.consumer.is_none() {
                let consumer = self.consumer.insert(self.connection.consumer(&config, context)?);
                open.push((key, Arc::downgrade(consumer)));
            }
        }
        Ok(self.consumer.as_deref().expect("it was made if there was none"))
    }
}

impl Follower for GroupFollower {
    fn committed(&mut self, splits: &[SplitStart], context: &Context) -> Result<()> {
        let mut offsets = TopicPartitionList::with_capacity(splits.len());
        for split in splits {
            let (share, Some(position)) = (PartitionRange::named(&split.name)?, split.position) else { continue };
            let offset = i64::try_from(position).map_err(|_| Error::internal("an offset that Kafka cannot have"))?;
            let added = offsets.add_partition_offset(&share.topic, share.partition, Offset::Offset(offset));
            added.map_err(|error| Error::internal(error.to_string()).within(share.place()))?;
        }
        if offsets.count() == 0 {
            return Ok(());
        }
        let group = format!("consumer group \"{}\"", self.group);
        let brokers = self.connection.address(context);
        let denied =
            || Error::unavailable("offsets are not committed: this user may not use it").within(&group).help(ACL_HELP);
        let start = context.clock.monotonic();
        if self.denied_at.is_some_and(|denied_at| start < denied_at + DENIED_PAUSE) {
            return Err(denied());
        }
        let consumer = self.consumer(context)?;
        let error = loop {
            let committed = consumer.commit(&offsets, CommitMode::Sync);
            (0..32).for_each(|_| drop(consumer.poll(Duration::ZERO)));
            match committed {
                Ok(()) => return Ok(()),
                Err(_) if consumer.context().is_group_denied() => {
                    self.give_up_client();
                    self.denied_at = Some(start);
                    return Err(denied());
                }
                // retried at once: this may be the last checkpoint, so there may be no later commit
                Err(error) if is_new(&error) && context.clock.monotonic() - start < NEW_GROUP_TIMEOUT => {
                    std::thread::sleep(RETRY_PAUSE);
                }
                Err(error) => break error,
            }
        };
        let failure = Error::unavailable(format!("offsets are not committed: {error}")).within(brokers).within(group);
        Err(match error.rdkafka_error_code() {
            Some(Code::GroupAuthorizationFailed | Code::TopicAuthorizationFailed) => failure.help(ACL_HELP),
            Some(Code::UnknownMemberId | Code::IllegalGeneration | Code::RebalanceInProgress) => failure.help(
                "the group has members; give another 'properties.group.id', or set 'scan.commit-offsets' = 'false'",
            ),
            _ => {
                // the client may have lost all brokers, and a new one begins at the bootstrap addresses
                self.give_up_client();
                failure
            }
        }
        .caused_by(error))
    }
}

/// True for the errors of brokers about a group without a coordinator yet, or a topic that they do not know yet.
fn is_new(error: &KafkaError) -> bool {
    matches!(
        error.rdkafka_error_code(),
        Some(
            Code::CoordinatorNotAvailable
                | Code::CoordinatorLoadInProgress
                | Code::NotCoordinator
                | Code::WaitingForCoordinator
                | Code::UnknownTopicOrPartition
        )
    )
}
