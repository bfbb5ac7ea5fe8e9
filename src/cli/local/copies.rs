//! What a comparison of a mirror's copies needs to know of the pipeline: which copies it can compare, and how far they are written.

use highwater_checkpoint::log::{Log, Record};
use highwater_checkpoint::manifest::Manifest;
use highwater_checkpoint::object::SectionKind;
use highwater_checkpoint::store::Store;
use highwater_connector::SplitStart;
use highwater_connector::mirror_copy::MirrorCopy;
use highwater_core::error::Result;
use highwater_core::time::{Clock, Epoch, SystemClock, Watermark};
use highwater_databases::reconcile::Progress;
use std::collections::BTreeMap;
use std::time::Duration;

/// Minimum time between two reads of the pipeline's log.
const REFRESH_INTERVAL: Duration = Duration::from_millis(200);

/// The reason why `copy`, which is one of `all`, cannot be compared.
pub fn find_obstacle(copy: &MirrorCopy, all: &[MirrorCopy]) -> Option<String> {
    let has_same = |other: &MirrorCopy, name: &str| {
        other.into.get(name).map(|option| &option.text) == copy.into.get(name).map(|option| &option.text)
    };
    if copy.is_shared() {
        return Some("its target is shared, so its own rows cannot be told from those of others".to_owned());
    }
    let is_shared =
        all.iter().any(|other| other.sink != copy.sink && has_same(other, "table-name") && has_same(other, "url"));
    copy.comparison_obstacle().or_else(|| is_shared.then(|| "another mirror writes into the same copy".to_owned()))
}

/// The progress of a pipeline, as its checkpoints show it.
pub struct StoredProgress {
    store: Store,
    log: Log,
    /// The generation whose checkpoints alone count, if the comparison is a part of it.
    generation: Option<u64>,
    newest: Option<Manifest>,
    /// For each sink, the checkpoint whose publication is awaited, with the open splits of its source.
    awaited: BTreeMap<String, (Epoch, Vec<SplitStart>)>,
    clock: SystemClock,
    refresh_due: Duration,
}

impl StoredProgress {
    pub fn new(store: &Store, generation: Option<u64>) -> Result<Self> {
        Ok(StoredProgress {
            store: store.clone(),
            log: Log::read(store)?,
            generation,
            newest: None,
            awaited: BTreeMap::new(),
            clock: SystemClock::default(),
            refresh_due: Duration::ZERO,
        })
    }

    fn refresh(&mut self) -> Result<()> {
        if self.clock.monotonic() < self.refresh_due {
            return Ok(());
        }
        // the records that were read last may have been swept during a long comparison
        if self.log.refresh().is_err() {
            self.log = Log::read(&self.store)?;
        }
        self.generation.map_or(Ok(()), |generation| self.log.expect_newest(generation))?;
        if let Some(latest) = self.log.latest_checkpoint()
            && self.newest.as_ref().is_none_or(|known| known.epoch != latest.epoch)
        {
            self.newest = Some(Manifest::read(&self.store, &latest.manifest_ref())?);
        }
        self.refresh_due = self.clock.monotonic() + REFRESH_INTERVAL;
        Ok(())
    }
}

impl Progress for StoredProgress {
    fn has_published(&mut self, copy: &MirrorCopy, has_passed: &dyn Fn(&SplitStart) -> bool) -> Result<bool> {
        self.refresh()?;
        let counts = |manifest: &&Manifest| self.generation.is_none_or(|generation| manifest.generation == generation);
        let Some(manifest) = self.newest.as_ref().filter(counts) else { return Ok(false) };
        let is_far_enough = |splits: &[SplitStart]| !splits.is_empty() && splits.iter().all(has_passed);
        let (epoch, splits) = self.awaited.entry(copy.sink.clone()).or_default();
        if !is_far_enough(splits) {
            let all =
                manifest.sources.iter().filter(|source| source.table == copy.source).flat_map(|source| &source.splits);
            *splits = all.filter(|split| split.watermark != Watermark::END).map(|split| split.start.clone()).collect();
            *epoch = manifest.epoch;
        }
        Ok(is_far_enough(splits) && !has_staged_records(manifest, &copy.sink, *epoch))
    }

    fn has_stopped(&self) -> bool {
        let ends_newest =
            |record: &Record| matches!(record, Record::Stop { generation, .. } if *generation == self.log.generation());
        // a repair must not take the end of its own run for a mirror that has caught up
        self.generation.is_none() && self.log.records().iter().any(|(_, record)| ends_newest(record))
    }
}

/// True if `manifest` has records for the table `sink` that are of checkpoints up to `epoch`, and may not be published.
fn has_staged_records(manifest: &Manifest, sink: &str, epoch: Epoch) -> bool {
    let state = manifest.sinks.iter().find(|state| state.table == sink);
    manifest.outputs.iter().filter(|object| object.epoch <= epoch).any(|object| {
        let Some(state) = state else { return true };
        let mut own =
            object.sections.iter().filter(|section| section.kind == SectionKind::Output && section.step == state.step);
        own.any(|section| {
            section.table.parse().ok().and_then(|shard: usize| *state.shards.get(shard)?) < Some(object.epoch)
        })
    })
}
