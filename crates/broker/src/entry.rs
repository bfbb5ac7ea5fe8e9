//! Journal entries: the broker's durable metadata events, and the state that results from them.
//!
//! [`BrokerState`] changes only by [`BrokerState::apply`], and every entry is written to the journal before it is
//! applied. So a replay of the entries in their order rebuilds the same state. [`BrokerState::entries`] is a shorter
//! list with the same result.

use crate::topics::PARTITIONS_MAX;
use crate::wire::{Disconnect, Reader, WireResult, Writer};
use std::collections::{BTreeMap, BTreeSet};

/// A partition by name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TopicPartition {
    pub topic: String,
    pub partition: i32,
}

/// Offset that a consumer group has committed for one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Committed {
    pub offset: i64,
    pub metadata: String,
}

/// A durable event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JournalEntry {
    /// Topic and producer ids below these may be in use.
    Numbers {
        next_topic_id: i64,
        next_producer_id: i64,
    },
    /// A random number that identifies this broker. It is the first half of its topics' UUIDs.
    Instance {
        number: i64,
    },
    /// A topic was created, or got more partitions.
    Topic {
        name: String,
        id: i64,
        partitions: i32,
    },
    TopicDeleted {
        name: String,
    },
    /// A topic was created with a `cleanup.policy`.
    CleanupPolicy {
        name: String,
        policy: String,
    },
    /// A transactional producer began a new epoch.
    Producer {
        transactional_id: String,
        producer_id: i64,
        epoch: i16,
        timeout_ms: i32,
    },
    /// The open transaction writes to these partitions.
    PartitionsAdded {
        transactional_id: String,
        places: Vec<TopicPartition>,
    },
    /// The open transaction commits offsets of this group.
    GroupAdded {
        transactional_id: String,
        group: String,
    },
    /// Offsets that are committed with the open transaction.
    OffsetsPending {
        transactional_id: String,
        group: String,
        offsets: Vec<(TopicPartition, Committed)>,
    },
    /// The open transaction ended. Its markers may still be missing from some logs.
    TransactionEnded {
        transactional_id: String,
        epoch: i16,
        commit: bool,
    },
    Offsets {
        group: String,
        offsets: Vec<(TopicPartition, Committed)>,
    },
    GroupDeleted {
        group: String,
    },
}

/// A transactional producer and its open transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transaction {
    pub producer_id: i64,
    pub epoch: i16,
    pub timeout_ms: i32,
    pub places: BTreeSet<TopicPartition>,
    pub groups: BTreeSet<String>,
    pub pending: BTreeMap<(String, TopicPartition), Committed>,
    /// True if the last transaction of this epoch was committed, false if it was aborted; none if none has ended.
    pub last_commit: Option<bool>,
}

impl Transaction {
    pub fn is_open(&self) -> bool {
        !self.places.is_empty() || !self.groups.is_empty()
    }
}

/// The state that results from applying all entries.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct BrokerState {
    /// See [`JournalEntry::Instance`]; 0 before the first start.
    pub instance: i64,
    pub next_topic_id: i64,
    pub next_producer_id: i64,
    /// Id and number of partitions by name.
    pub topics: BTreeMap<String, (i64, i32)>,
    /// The `cleanup.policy` of the topics that were created with one.
    pub cleanup_policies: BTreeMap<String, String>,
    pub transactions: BTreeMap<String, Transaction>,
    pub offsets: BTreeMap<String, BTreeMap<TopicPartition, Committed>>,
}

impl BrokerState {
    pub fn apply(&mut self, entry: JournalEntry) {
        match entry {
            JournalEntry::Numbers { next_topic_id, next_producer_id } => {
                self.next_topic_id = self.next_topic_id.max(next_topic_id);
                self.next_producer_id = self.next_producer_id.max(next_producer_id);
            }
            JournalEntry::Instance { number } => self.instance = number,
            JournalEntry::Topic { name, id, partitions } => {
                self.next_topic_id = self.next_topic_id.max(id + 1);
                self.topics.insert(name, (id, partitions));
            }
            JournalEntry::CleanupPolicy { name, policy } => {
                self.cleanup_policies.insert(name, policy);
            }
            JournalEntry::TopicDeleted { name } => {
                self.topics.remove(&name);
                self.cleanup_policies.remove(&name);
                for transaction in self.transactions.values_mut() {
                    // `places` stays: a transaction is open until it ends, even if its topics are deleted.
                    transaction.pending.retain(|(_, place), _| place.topic != name);
                }
                for offsets in self.offsets.values_mut() {
                    offsets.retain(|place, _| place.topic != name);
                }
            }
            JournalEntry::Producer { transactional_id, producer_id, epoch, timeout_ms } => {
                self.next_producer_id = self.next_producer_id.max(producer_id + 1);
                let (places, groups, pending) = Default::default();
                let new_epoch =
                    Transaction { producer_id, epoch, timeout_ms, places, groups, pending, last_commit: None };
                self.transactions.insert(transactional_id, new_epoch);
            }
            JournalEntry::PartitionsAdded { transactional_id, places } => {
                self.with(&transactional_id, |transaction| transaction.places.extend(places));
            }
            JournalEntry::GroupAdded { transactional_id, group } => {
                self.with(&transactional_id, |transaction| transaction.groups.extend([group]));
            }
            JournalEntry::OffsetsPending { transactional_id, group, offsets } => {
                let offsets = offsets.into_iter().map(|(place, committed)| ((group.clone(), place), committed));
                self.with(&transactional_id, |transaction| transaction.pending.extend(offsets));
            }
            JournalEntry::TransactionEnded { transactional_id, epoch, commit } => {
                self.end(&transactional_id, epoch, commit)
            }
            JournalEntry::Offsets { group, offsets } => self.offsets.entry(group).or_default().extend(offsets),
            JournalEntry::GroupDeleted { group } => {
                self.offsets.remove(&group);
            }
        }
    }

    fn with(&mut self, transactional_id: &str, change: impl FnOnce(&mut Transaction)) {
        if let Some(transaction) = self.transactions.get_mut(transactional_id) {
            change(transaction);
        }
    }

    fn end(&mut self, transactional_id: &str, epoch: i16, commit: bool) {
        let Some(transaction) = self.transactions.get_mut(transactional_id) else { return };
        transaction.epoch = epoch;
        transaction.last_commit = Some(commit);
        transaction.places.clear();
        transaction.groups.clear();
        let pending = std::mem::take(&mut transaction.pending);
        if commit {
            for ((group, place), committed) in pending {
                self.offsets.entry(group).or_default().insert(place, committed);
            }
        }
    }

    /// The shortest list of entries that rebuilds this `BrokerState` from an empty one.
    pub fn entries(&self) -> Vec<JournalEntry> {
        let (next_topic_id, next_producer_id) = (self.next_topic_id, self.next_producer_id);
        let mut entries = vec![JournalEntry::Numbers { next_topic_id, next_producer_id }];
        if self.instance != 0 {
            entries.push(JournalEntry::Instance { number: self.instance });
        }
        for (name, (id, partitions)) in &self.topics {
            entries.push(JournalEntry::Topic { name: name.clone(), id: *id, partitions: *partitions });
        }
        for (name, policy) in &self.cleanup_policies {
            entries.push(JournalEntry::CleanupPolicy { name: name.clone(), policy: policy.clone() });
        }
        for (group, offsets) in &self.offsets {
            let offsets = offsets.iter().map(|(place, committed)| (place.clone(), committed.clone())).collect();
            entries.push(JournalEntry::Offsets { group: group.clone(), offsets });
        }
        for (id, transaction) in &self.transactions {
            let transactional_id = || id.clone();
            let Transaction { producer_id, epoch, timeout_ms, .. } = *transaction;
            entries.push(JournalEntry::Producer {
                transactional_id: transactional_id(),
                producer_id,
                epoch,
                timeout_ms,
            });
            if let Some(commit) = transaction.last_commit {
                entries.push(JournalEntry::TransactionEnded { transactional_id: transactional_id(), epoch, commit });
            }
            let places = transaction.places.iter().cloned().collect();
            entries.push(JournalEntry::PartitionsAdded { transactional_id: transactional_id(), places });
            for group in &transaction.groups {
                entries.push(JournalEntry::GroupAdded { transactional_id: transactional_id(), group: group.clone() });
            }
            for ((group, place), committed) in &transaction.pending {
                let (group, offsets) = (group.clone(), vec![(place.clone(), committed.clone())]);
                entries.push(JournalEntry::OffsetsPending { transactional_id: transactional_id(), group, offsets });
            }
        }
        entries
    }
}

impl JournalEntry {
    /// Encodes the entry for the journal: a number for its kind, then its fields in order.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut writer = Writer::default();
        let out = &mut writer;
        match self {
            JournalEntry::Numbers { next_topic_id, next_producer_id } => {
                out.i8(0);
                out.i64(*next_topic_id);
                out.i64(*next_producer_id);
            }
            JournalEntry::Topic { name, id, partitions } => {
                out.i8(1);
                out.text(name);
                out.i64(*id);
                out.i32(*partitions);
            }
            JournalEntry::TopicDeleted { name } => {
                out.i8(2);
                out.text(name);
            }
            JournalEntry::Producer { transactional_id, producer_id, epoch, timeout_ms } => {
                out.i8(3);
                out.text(transactional_id);
                out.i64(*producer_id);
                out.i16(*epoch);
                out.i32(*timeout_ms);
            }
            JournalEntry::PartitionsAdded { transactional_id, places } => {
                out.i8(4);
                out.text(transactional_id);
                out.list(places, write_topic_partition);
            }
            JournalEntry::GroupAdded { transactional_id, group } => {
                out.i8(5);
                out.text(transactional_id);
                out.text(group);
            }
            JournalEntry::OffsetsPending { transactional_id, group, offsets } => {
                out.i8(6);
                out.text(transactional_id);
                out.text(group);
                out.list(offsets, write_offset);
            }
            JournalEntry::TransactionEnded { transactional_id, epoch, commit } => {
                out.i8(7);
                out.text(transactional_id);
                out.i16(*epoch);
                out.bool(*commit);
            }
            JournalEntry::Offsets { group, offsets } => {
                out.i8(8);
                out.text(group);
                out.list(offsets, write_offset);
            }
            JournalEntry::GroupDeleted { group } => {
                out.i8(9);
                out.text(group);
            }
            JournalEntry::Instance { number } => {
                out.i8(10);
                out.i64(*number);
            }
            JournalEntry::CleanupPolicy { name, policy } => {
                out.i8(11);
                out.text(name);
                out.text(policy);
            }
        }
        writer.into_bytes()
    }

    pub fn from_bytes(bytes: &[u8]) -> WireResult<JournalEntry> {
        let input = &mut Reader::new(bytes);
        let entry = match input.i8()? {
            0 => JournalEntry::Numbers { next_topic_id: read_id(input)?, next_producer_id: read_id(input)? },
            1 => JournalEntry::Topic { name: input.text()?, id: read_id(input)?, partitions: read_partitions(input)? },
            2 => JournalEntry::TopicDeleted { name: input.text()? },
            3 => JournalEntry::Producer {
                transactional_id: input.text()?,
                producer_id: read_id(input)?,
                epoch: input.i16()?,
                timeout_ms: input.i32()?,
            },
            4 => JournalEntry::PartitionsAdded {
                transactional_id: input.text()?,
                places: input.list(read_topic_partition)?,
            },
            5 => JournalEntry::GroupAdded { transactional_id: input.text()?, group: input.text()? },
            6 => JournalEntry::OffsetsPending {
                transactional_id: input.text()?,
                group: input.text()?,
                offsets: input.list(read_offset)?,
            },
            7 => JournalEntry::TransactionEnded {
                transactional_id: input.text()?,
                epoch: input.i16()?,
                commit: input.bool()?,
            },
            8 => JournalEntry::Offsets { group: input.text()?, offsets: input.list(read_offset)? },
            9 => JournalEntry::GroupDeleted { group: input.text()? },
            10 => JournalEntry::Instance { number: input.i64()? },
            11 => JournalEntry::CleanupPolicy { name: input.text()?, policy: input.text()? },
            _ => return Err(Disconnect("unknown kind of ledger entry")),
        };
        if input.is_empty() { Ok(entry) } else { Err(Disconnect("ledger entry is too long")) }
    }
}

/// Reads a topic or producer id. The bound keeps later increments from overflowing.
fn read_id(input: &mut Reader) -> WireResult<i64> {
    let id = input.i64()?;
    if (0..i64::MAX / 2).contains(&id) { Ok(id) } else { Err(Disconnect("no topic or producer has this number")) }
}

fn read_partitions(input: &mut Reader) -> WireResult<i32> {
    let partitions = input.i32()?;
    let possible = usize::try_from(partitions).is_ok_and(|partitions| partitions <= PARTITIONS_MAX);
    if possible { Ok(partitions) } else { Err(Disconnect("no topic has so many partitions")) }
}

fn write_topic_partition(out: &mut Writer, place: &TopicPartition) {
    out.text(&place.topic);
    out.i32(place.partition);
}

fn read_topic_partition(input: &mut Reader) -> WireResult<TopicPartition> {
    Ok(TopicPartition { topic: input.text()?, partition: input.i32()? })
}

fn write_offset(out: &mut Writer, (place, committed): &(TopicPartition, Committed)) {
    write_topic_partition(out, place);
    out.i64(committed.offset);
    out.text(&committed.metadata);
}

fn read_offset(input: &mut Reader) -> WireResult<(TopicPartition, Committed)> {
    let place = read_topic_partition(input)?;
    Ok((place, Committed { offset: input.i64()?, metadata: input.text()? }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(topic: &str) -> TopicPartition {
        TopicPartition { topic: topic.into(), partition: 1 }
    }

    fn script() -> Vec<JournalEntry> {
        let id = || "tx".to_owned();
        let offset = |offset| (place("in"), Committed { offset, metadata: "epoch=1".into() });
        vec![
            JournalEntry::Instance { number: -7 },
            JournalEntry::Topic { name: "in".into(), id: 4, partitions: 2 },
            JournalEntry::Topic { name: "out".into(), id: 5, partitions: 2 },
            JournalEntry::CleanupPolicy { name: "out".into(), policy: "compact".into() },
            JournalEntry::Producer { transactional_id: id(), producer_id: 9, epoch: 0, timeout_ms: 60_000 },
            JournalEntry::PartitionsAdded { transactional_id: id(), places: vec![place("out")] },
            JournalEntry::GroupAdded { transactional_id: id(), group: "g".into() },
            JournalEntry::OffsetsPending { transactional_id: id(), group: "g".into(), offsets: vec![offset(7)] },
            JournalEntry::TransactionEnded { transactional_id: id(), epoch: 0, commit: true },
            JournalEntry::GroupAdded { transactional_id: id(), group: "g".into() },
            JournalEntry::OffsetsPending { transactional_id: id(), group: "g".into(), offsets: vec![offset(8)] },
            JournalEntry::Offsets { group: "h".into(), offsets: vec![offset(3)] },
            JournalEntry::GroupDeleted { group: "h".into() },
            JournalEntry::TopicDeleted { name: "out".into() },
        ]
    }

    #[test]
    fn compacted_entries_rebuild_the_same_state() {
        let mut known = BrokerState::default();
        for entry in script() {
            assert_eq!(JournalEntry::from_bytes(&entry.to_bytes()), Ok(entry.clone()));
            known.apply(entry);
            let mut rebuilt = BrokerState::default();
            known.entries().into_iter().for_each(|entry| rebuilt.apply(entry));
            assert_eq!(rebuilt, known);
        }
        assert_eq!(known.offsets["g"][&place("in")].offset, 7);
    }
}
