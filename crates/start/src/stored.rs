//! Chooses the checkpoint that a start restores, and collects what the pipeline's log knows beside it.
//!
//! A restart takes the newest checkpoint. So does `highwater rollback`, which goes back only for the steps that need it.
//! [`StartFrom`] names a savepoint or an earlier checkpoint for all of them.

use crate::backfill::History;
use crate::beginning::skips;
use crate::lost_future::{due_checks, renumber_unchecked_records, retain_checks};
use crate::options::StartFrom;
use crate::suspect::Skip;
use highwater_checkpoint::control::LeftBacklog;
use highwater_checkpoint::legacy::read_tables;
use highwater_checkpoint::log::{Committed, Log, Record};
use highwater_checkpoint::manifest::Manifest;
use highwater_checkpoint::markers::{self, MarkerCheck};
use highwater_checkpoint::object::SectionKind;
use highwater_checkpoint::savepoint;
use highwater_checkpoint::store::Store;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::{Epoch, Micros};
use std::collections::BTreeSet;

/// The version that the log records with each start.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// What earlier runs have left for a start.
#[derive(Default)]
pub struct Stored {
    /// The checkpoint to restore; `None` if the run begins without state.
    pub checkpoint: Option<Manifest>,
    /// The store that has the objects of `checkpoint`, if that is a savepoint.
    pub savepoint_store: Option<Store>,
    /// True if another release has written the newest checkpoint.
    pub is_of_other_release: bool,
    /// True if the input had ended at `checkpoint`.
    pub(crate) has_ended: bool,
    /// The newest checkpoint of a pipeline that reads its input again. Its records are still to be published.
    pub(crate) abandoned: Option<Manifest>,
    /// Set if a run has stopped since the newest checkpoint, and so has published it: the sinks whose backlog it has left nevertheless.
    pub(crate) left_at_stop: Option<BTreeSet<String>>,
    /// The fingerprint of the newest run's plan, if that run has taken no checkpoint.
    pub(crate) plan_without_checkpoint: Option<String>,
    /// The first epoch after all that were ever committed.
    pub(crate) next_epoch: Epoch,
    /// The processing time of the last epoch of `checkpoint`.
    pub(crate) wall: Option<Micros>,
    pub(crate) history: Option<History>,
    pub(crate) location: String,
    pub(crate) incarnation: String,
    pub(crate) skips: Vec<Skip>,
}

impl Stored {
    /// Reads the checkpoint that `from` names, and all else that a new generation needs.
    ///
    /// # Errors
    /// `Invalid` if there is no such checkpoint or savepoint, and those of the store.
    pub fn read(store: &Store, log: &Log, from: &StartFrom) -> Result<Stored> {
        let mut stored = Stored::choose(store, log, from)?;
        if matches!(from, StartFrom::Input(_)) {
            stored.abandoned = checkpoint_of(store, log, &StartFrom::Latest)?;
        }

        let restored = stored.checkpoint.as_ref().and_then(|manifest| log.checkpoint(manifest.epoch));
        stored.wall = restored.and_then(|committed| Some(committed.bindings.last()?.wall));
        stored.next_epoch = log.last_epoch().map_or(0, |epoch| epoch + 1);
        let mut records = log.records().iter().rev().map(|(_, record)| record);
        if let Some(Record::Start { fingerprint, .. }) =
            records.find(|record| matches!(record, Record::Start { .. } | Record::Checkpoint { .. }))
        {
            stored.plan_without_checkpoint = Some(fingerprint.clone());
        }
        if *from != StartFrom::Latest {
            stored.pass_markers(store, log)?;
        }
        Ok(stored)
    }

    /// Lets a deliberate start from an earlier point begin after all markers, even one that was found ahead of the `log`.
    fn pass_markers(&mut self, store: &Store, log: &Log) -> Result<()> {
        let ahead = markers::find_ahead(store)?;
        self.next_epoch = self.next_epoch.max(ahead.map_or(0, |marker| marker + 1));
        let Some(manifest) = &mut self.checkpoint else { return Ok(()) };
        let mut due = due_checks(manifest);
        if due.is_empty() {
            return Ok(());
        }

        // The record of a comparison that has passed is swept once the newest checkpoint no longer lists it.
        let newest = match checkpoint_of(store, log, &StartFrom::Latest) {
            // A user may start from elsewhere because it is damaged.
            Err(error) if error.kind() != ErrorKind::Unavailable => None,
            newest => newest?,
        };
        let due_in_newest = newest.as_ref().map(due_checks).unwrap_or_default();
        let passed = markers::find_passed(store)?;
        let is_behind = |check: &MarkerCheck| ahead >= Some(check.first);
        due.retain(|check| !passed.contains(check) && (is_behind(check) || due_in_newest.contains(check)));
        retain_checks(manifest, &due);
        if due.iter().any(is_behind) {
            self.next_epoch = renumber_unchecked_records(manifest, self.next_epoch);
        }
        Ok(())
    }

    /// For a caller that has its `checkpoint` already, as a follower has from its primary.
    pub fn with_checkpoint(store: &Store, log: &Log, checkpoint: Option<Manifest>) -> Result<Stored> {
        let is_later_stop = |latest: &Committed<'_>, (number, record): &(u64, Record)| {
            *number > latest.number && matches!(record, Record::Stop { .. })
        };
        let left_at_stop = match log.latest_checkpoint() {
            Some(latest) if log.records().iter().any(|it| is_later_stop(&latest, it)) => Some(BTreeSet::new()),
            Some(latest) if latest.stopped => LeftBacklog::find(store, latest.generation)?.map(|left| left.sinks),
            _ => None,
        };
        let writer = log.latest_checkpoint().map(|latest| latest.generation);
        let is_of_other_release = log.records().iter().any(|(_, record)| {
            matches!(record, Record::Start { generation, version, .. } if Some(*generation) == writer && version != VERSION)
        });
        Ok(Stored {
            checkpoint,
            is_of_other_release,
            left_at_stop,
            history: Some(History::new(store, log)),
            location: store.location().to_owned(),
            incarnation: log.incarnation().unwrap_or_default().to_owned(),
            skips: skips(log),
            ..Stored::default()
        })
    }

    /// Reads only the checkpoint that `from` names.
    pub fn choose(store: &Store, log: &Log, from: &StartFrom) -> Result<Stored> {
        let mut stored = Stored::with_checkpoint(store, log, None)?;
        let committed = match from {
            StartFrom::Input(_) => None,
            StartFrom::Latest => log.latest_checkpoint(),
            StartFrom::Checkpoint(epoch) => Some(log.checkpoint(*epoch).ok_or_else(|| {
                Error::invalid(format!("there is no checkpoint {epoch}"))
                    .help("`highwater state ls FILE` lists those that are kept")
            })?),
            StartFrom::Savepoint(name) => {
                (stored.savepoint_store, stored.checkpoint) = Some(savepoint::open_savepoint(name, store)?).unzip();
                None
            }
        };

        if let Some(committed) = committed {
            stored.checkpoint = Some(Manifest::read(store, &committed.manifest_ref())?);
            stored.has_ended = committed.ended;
        }
        if let Some(manifest) = &mut stored.checkpoint {
            read_tables(manifest, stored.savepoint_store.as_ref().unwrap_or(store))?;
        }
        if let (StartFrom::Latest, Some(manifest), Some(left)) = (from, &mut stored.checkpoint, &stored.left_at_stop) {
            manifest.mark_published(left);
        }
        Ok(stored)
    }

    /// Removes the records that `shard` of the sink `step` has published, as its target's `marker` shows.
    pub fn forget_published(&mut self, step: &str, shard: usize, marker: Epoch) {
        let Some(manifest) = &mut self.checkpoint else { return };
        let table = shard.to_string();
        for object in manifest.outputs.iter_mut().filter(|object| object.epoch <= marker) {
            object.sections.retain(|it| it.kind != SectionKind::Output || it.step != step || it.table != table);
        }
        manifest.outputs.retain(|object| object.sections.iter().any(|section| section.kind == SectionKind::Output));
        manifest.waiting.retain(|rows| rows.step != step || rows.shard as usize != shard || rows.epoch > marker);
    }

    /// Counts the records of the checkpoint as published, as they are once its run has stopped.
    pub fn assume_published(&mut self) {
        let manifests = self.checkpoint.iter_mut().chain(&mut self.abandoned);
        manifests.for_each(|manifest| manifest.mark_published(&BTreeSet::new()));
    }
}

/// The checkpoint in `store` that a run would restore; `None` if it would begin without state.
pub fn checkpoint_to_restore(store: &Store, from: &StartFrom) -> Result<Option<Manifest>> {
    checkpoint_of(store, &Log::read(store)?, from)
}

fn checkpoint_of(store: &Store, log: &Log, from: &StartFrom) -> Result<Option<Manifest>> {
    Ok(Stored::choose(store, log, from)?.checkpoint)
}
