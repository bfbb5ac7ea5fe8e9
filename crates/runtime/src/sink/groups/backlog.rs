//! The unpublished records of a group, as the objects of checkpoints have them.

use super::members::Member;
use crate::sink::publisher::ledger::ShardId;
use crate::sink::publisher::read_ahead::ReadAhead;
use highwater_checkpoint::object::{ObjectRef, Section, SectionKind};
use highwater_checkpoint::repairs::Repair;
use highwater_checkpoint::store::Store;
use highwater_connector::groups::Backlog;
use highwater_core::batch::Batch;
use highwater_core::error::{Error, Result};
use highwater_core::time::Epoch;
use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};

/// A group's shards, which are numbered sink by sink.
pub struct Shards {
    pub members: Vec<Member>,
    /// For each shard, the index of its member and its number there.
    places: Vec<(usize, usize)>,
    /// Set whenever records are read, which shows that a long transaction is advancing.
    pub has_advanced: AtomicBool,
    by_step: HashMap<String, Vec<usize>>,
}

impl Shards {
    /// The shards that `members` have with this number of `workers`.
    pub fn new(members: Vec<Member>, workers: usize) -> Self {
        let mut places = Vec::new();
        let mut by_step = HashMap::new();
        for (index, member) in members.iter().enumerate() {
            let count = if member.sink.single() { 1 } else { workers };
            by_step.insert(member.step.clone(), (places.len()..places.len() + count).collect());
            places.extend((0..count).map(|number| (index, number)));
        }
        Shards { members, places, has_advanced: false.into(), by_step }
    }

    pub fn ids(&self) -> Vec<ShardId> {
        self.places.iter().map(|(member, number)| (self.members[*member].id, *number)).collect()
    }

    pub fn member(&self, shard: usize) -> &Member {
        &self.members[self.places[shard].0]
    }

    fn find(&self, step: &str, number: usize) -> Option<usize> {
        self.by_step.get(step)?.get(number).copied()
    }

    /// The shards of which `object` has records, each with their stored size.
    pub fn in_object<'a>(&'a self, object: &'a ObjectRef) -> impl Iterator<Item = (usize, u64)> + 'a {
        let outputs = object.sections.iter().filter(|section| section.kind == SectionKind::Output);
        outputs.filter_map(|section| Some((self.find(&section.step, section.table.parse().ok()?)?, section.bytes)))
    }
}

type RecordsByShard = HashMap<usize, Vec<Batch>>;

/// The records in some objects that are after the markers of their shards.
pub(super) struct StoredBacklog<'a> {
    store: &'a Store,
    shards: &'a Shards,
    /// The objects of each checkpoint and shard, in order.
    objects: BTreeMap<(Epoch, usize), Vec<&'a ObjectRef>>,
    /// The stored size of each checkpoint's records.
    bytes: BTreeMap<Epoch, u64>,
    /// By path, the objects that were read and have records of several shards. These are small: many records get a part of their own.
    cache: RefCell<HashMap<String, RecordsByShard>>,
    read_ahead: RefCell<ReadAhead>,
}

impl<'a> StoredBacklog<'a> {
    pub fn new(store: &'a Store, shards: &'a Shards, outputs: &'a [ObjectRef], published: &[Option<Epoch>]) -> Self {
        let mut backlog = StoredBacklog {
            store,
            shards,
            objects: BTreeMap::new(),
            bytes: BTreeMap::new(),
            cache: RefCell::default(),
            read_ahead: RefCell::default(),
        };
        for object in outputs {
            for (shard, bytes) in shards.in_object(object).filter(|(shard, _)| published[*shard] < Some(object.epoch)) {
                let objects = backlog.objects.entry((object.epoch, shard)).or_default();
                objects.push(object);
                objects.dedup_by(|one, other| one.path == other.path);
                *backlog.bytes.entry(object.epoch).or_default() += bytes;
            }
        }
        backlog
    }

    /// Keeps the checkpoints up to `delivered`, and later ones until they reach `bytes_max`. Returns true if there were more.
    pub fn truncate(&mut self, delivered: Option<Epoch>, bytes_max: u64) -> bool {
        let mut total = 0;
        for (epoch, bytes) in self.bytes.iter().filter(|(epoch, _)| Some(**epoch) > delivered) {
            if total >= bytes_max {
                let end = *epoch;
                self.objects.retain(|(kept, _), _| *kept < end);
                self.bytes.split_off(&end);
                return true;
            }
            total += bytes;
        }
        false
    }

    /// The stored size of the records.
    pub fn bytes(&self) -> u64 {
        self.bytes.values().sum()
    }

    fn read(&self, object: &ObjectRef, shard: usize) -> Result<Vec<Batch>> {
        self.shards.has_advanced.store(true, Ordering::Relaxed);
        let of_shard = |all: &RecordsByShard| all.get(&shard).cloned().unwrap_or_default();
        if let Some(all) = self.cache.borrow().get(&object.path) {
            return Ok(of_shard(all));
        }
        // A publisher reads table by table.
        let is_of_table = |other: usize| self.shards.places[other].0 == self.shards.places[shard].0;
        let of_table = self.objects.range((object.epoch, shard)..).filter(|((_, other), _)| is_of_table(*other));
        let later = of_table.flat_map(|(_, objects)| objects).copied().skip_while(|other| other.path != object.path);
        let upcoming = later.filter(|other| !self.cache.borrow().contains_key(&other.path));
        let sections = self.read_ahead.borrow_mut().read(self.store, object, upcoming)?;

        let mut all = RecordsByShard::new();
        for section in sections {
            if let Section::Output { step, shard, records } = section
                && let Some(shard) = self.shards.find(&step, shard as usize)
            {
                all.entry(shard).or_default().extend(records);
            }
        }
        let records = of_shard(&all);
        if all.len() > 1 {
            self.cache.borrow_mut().insert(object.path.clone(), all);
        }
        Ok(records)
    }
}

impl Backlog for StoredBacklog<'_> {
    fn pending(&self) -> Vec<(Epoch, usize)> {
        self.objects.keys().copied().collect()
    }

    fn records(&self, epoch: Epoch, shard: usize) -> Box<dyn Iterator<Item = Result<Batch>> + '_> {
        let objects = self.objects.get(&(epoch, shard)).into_iter().flatten();
        Box::new(objects.flat_map(move |object| match self.read(object, shard) {
            Ok(records) => records.into_iter().map(Ok).collect(),
            Err(error) => vec![Err(error)],
        }))
    }

    fn set_aside(&self, shard: usize, error: &Error) -> Result<()> {
        Repair::request(self.store, vec![self.shards.member(shard).table.clone()], &error.to_string())
    }
}
