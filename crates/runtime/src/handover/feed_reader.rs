//! Reads a follower's feeds in order, each once its checkpoint is committed.

use crate::process::handover::give_up;
use crate::source::shared::StoredBatches;
use highwater_checkpoint::feed::{Feed, FollowerId};
use highwater_checkpoint::log::{Binding, Log};
use highwater_checkpoint::manifest::Manifest;
use highwater_checkpoint::object::{self, Section};
use highwater_checkpoint::store::Store;
use highwater_core::error::{Error, Result};
use highwater_core::time::Epoch;
use std::collections::BTreeMap;
use std::time::Duration;

/// Number of polls without a feed after which the log is asked whether the follower is still admitted.
const POLLS_PER_CHECK: u64 = 40;

/// The pause after a poll that has found no feed. In a bucket, requests cost money.
pub(super) fn poll_interval(store: &Store) -> Duration {
    Duration::from_millis(if store.is_local() { 50 } else { 250 })
}

/// A committed feed with its stored input.
pub(super) struct Fetched {
    pub feed: Feed,
    /// By the primary's epoch.
    pub inputs: BTreeMap<Epoch, StoredBatches>,
    /// The time from its end to the latest checkpoint; `None` if it is the latest.
    pub behind: Option<Duration>,
}

pub(super) struct FeedReader {
    store: Store,
    follower: FollowerId,
    pub log: Log,
    /// True once `log` ends with the follower's own `Start`, so that all feeds are there.
    pub has_started: bool,
    sequence: u64,
    empty_polls: u64,
}

impl FeedReader {
    pub fn new(store: &Store, follower: FollowerId) -> Result<Self> {
        let log = Log::read(store)?;
        Ok(FeedReader { store: store.clone(), follower, log, has_started: false, sequence: 1, empty_polls: 0 })
    }

    pub fn poll(&mut self) -> Result<Option<Fetched>> {
        let Some(feed) = Feed::read(&self.store, self.follower, self.sequence)? else {
            if self.has_started {
                return Err(give_up("the feed of a checkpoint is missing"));
            }
            self.empty_polls += 1;
            if self.empty_polls.is_multiple_of(POLLS_PER_CHECK) {
                self.refresh()?;
                self.latest_manifest()?;
            }
            return Ok(None);
        };
        if !self.has_started {
            self.refresh()?;
        }
        let Some(latest) = self.log.latest_checkpoint().filter(|latest| latest.epoch >= feed.epoch) else {
            return Ok(None);
        };
        let end = |bindings: &[Binding]| bindings.last().map_or(0, |binding| binding.wall);
        let behind = Duration::from_micros(end(latest.bindings).abs_diff(end(&feed.bindings)));
        let behind = (latest.epoch > feed.epoch).then_some(behind);
        let inputs = self.read_inputs(&feed)?;
        if !self.has_started {
            feed.delete(&self.store, self.follower, self.sequence)?;
        }
        self.sequence += 1;
        Ok(Some(Fetched { feed, inputs, behind }))
    }

    fn refresh(&mut self) -> Result<()> {
        self.log.refresh()?;
        let is_current = self.log.generation() < self.follower.generation;
        if is_current { Ok(()) } else { Err(give_up("the running pipeline has restarted")) }
    }

    /// The primary's latest checkpoint. Fails unless it names the follower.
    pub fn latest_manifest(&self) -> Result<Manifest> {
        let latest = self.log.latest_checkpoint().map(|latest| Manifest::read(&self.store, &latest.manifest_ref()));
        let latest = latest.transpose()?.filter(|manifest| FollowerId::of(manifest) == Some(self.follower));
        latest.ok_or_else(|| give_up("the running pipeline has stopped recording its epochs for the follower"))
    }

    fn read_inputs(&self, feed: &Feed) -> Result<BTreeMap<Epoch, StoredBatches>> {
        let mut inputs = BTreeMap::<Epoch, StoredBatches>::new();
        for input in &feed.inputs {
            let batches = object::read(&self.store, &input.object)?.into_iter().flat_map(|section| match section {
                Section::Output { records, .. } => records,
                Section::State { .. } => Vec::new(),
            });
            let batches = Vec::from_iter(batches);
            if batches.len() != input.origins.len() {
                return Err(Error::corrupt(format!("{} has other batches than its feed lists", input.object.path)));
            }
            for (origin, rows) in input.origins.iter().zip(batches) {
                inputs.entry(origin.epoch).or_default().push_back((origin.clone(), rows));
            }
        }
        Ok(inputs)
    }
}
