//! Recorded epochs that can be replayed, and the checkpoint from which a replay begins.
//!
//! The log of a pipeline may branch, because a user can go back to an earlier checkpoint. A range of epochs follows one
//! branch: from its last record back, through the checkpoint that each generation restored, as far as records and
//! manifests are kept.

use crate::legacy::{read_tables, translate};
use crate::log::{Binding, Committed, Log, Record};
use crate::manifest::{Manifest, StoredLineage};
use crate::old_records;
use crate::store::Store;
use highwater_core::error::{Error, Result};
use highwater_core::time::Epoch;
use highwater_plan::{Plan, is_comparable_fingerprint};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The number of manifests that are read together.
const MANIFESTS_AT_ONCE: usize = 32;

/// The point at which a range begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ReplayStart {
    /// At the oldest epoch that can be replayed.
    #[default]
    Oldest,
    /// At the pipeline's first epoch.
    Start,
    /// After this checkpoint.
    Checkpoint(Epoch),
    /// After the newest checkpoint, with one made-up epoch that has no records.
    Present,
    /// As early as the same queries have run, while the range has no more than so many records. It has some if those queries have read any;
    /// it may be the [present](ReplayStart::Present).
    Newest {
        /// The number of records.
        records: u64,
    },
}

/// Consecutive recorded epochs, for a replay.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RecordedEpochs {
    /// The checkpoint before the first of them; none if that is the pipeline's first epoch.
    pub checkpoint: Option<Manifest>,
    /// Input positions of each epoch, in order; at least one.
    pub bindings: Vec<Binding>,
    /// True if the input ended with the last of them.
    pub ended: bool,
    /// Names of the splits, by table and number, including splits that were found after the checkpoint.
    pub names: BTreeMap<String, BTreeMap<u32, String>>,
    /// Fingerprints of the plans that ran these epochs, each once.
    fingerprints: Vec<String>,
    /// The checkpoint that has recorded the last of them.
    end: Manifest,
    /// True if queries were added, changed or computed again after the checkpoint. Their past is in no recorded epoch.
    pub has_changes: bool,
}

impl RecordedEpochs {
    /// Reads the epochs of the pipeline in `store` from `begin` up to epoch `until`, or up to the newest checkpoint. Writes nothing.
    ///
    /// # Errors
    /// `Invalid` if the log has no record of these epochs (any more); the message says which it has. `Corrupt` for damaged objects.
    pub fn read(store: &Store, begin: ReplayStart, until: Option<Epoch>) -> Result<RecordedEpochs> {
        let log = old_records::read_log(store)?;
        let place = |error: Error| error.within(format!("checkpoint store '{}'", store.location()));
        let end = end(&log, until).map_err(place)?;
        let last = Manifest::read(store, &end.manifest_ref())?;
        let (chain, whole) = chain(store, &log, end);
        let after = |at: usize| {
            Manifest::read(store, &chain[at].manifest_ref()).map(|manifest| (Some(manifest), &chain[at + 1..]))
        };
        let (mut checkpoint, records) = match begin {
            ReplayStart::Checkpoint(epoch) => {
                let at = chain.iter().position(|committed| committed.epoch == epoch);
                after(at.ok_or_else(|| place(checkpoint_not_found(&log, &chain, epoch)))?)?
            }
            ReplayStart::Present => after(chain.len() - 1)?,
            ReplayStart::Newest { records } => match first_of_newest(store, &chain, &last, records)? {
                0 if whole => (None, &chain[..]),
                first => after(first.saturating_sub(1))?,
            },
            ReplayStart::Start | ReplayStart::Oldest if whole => (None, &chain[..]),
            ReplayStart::Start => return Err(place(swept(&chain))),
            ReplayStart::Oldest => after(0)?,
        };
        let mut bindings: Vec<Binding> = records.iter().flat_map(|committed| committed.bindings).cloned().collect();
        let ended = end.ended && until.is_none_or(|until| until >= end.epoch);
        bindings.retain(|binding| until.is_none_or(|until| binding.epoch <= until));
        if bindings.windows(2).any(|two| two[0].epoch >= two[1].epoch) {
            return Err(place(Error::corrupt("the epochs recorded in the log are out of order")));
        }
        if bindings.is_empty() && matches!(begin, ReplayStart::Present | ReplayStart::Newest { .. }) {
            bindings.push(Binding { epoch: last.epoch + 1, wall: last.created, sources: Vec::new() });
        }
        if bindings.is_empty() {
            let first_epoch = checkpoint.as_ref().map_or(0, |manifest| manifest.epoch);
            let help = match oldest(&chain[..chain.len() - 1]) {
                Some(oldest) => format!("begin with an earlier checkpoint; the oldest that is kept is {oldest}"),
                None => "resume the pipeline: the epochs after its next checkpoint can be replayed".to_owned(),
            };
            return Err(place(
                Error::invalid(format!("nothing is recorded after checkpoint {first_epoch}")).help(help),
            ));
        }
        checkpoint.iter_mut().for_each(|manifest| manifest.lower_splits(&bindings[0].lowered_watermarks()));
        let mut names: BTreeMap<String, BTreeMap<u32, String>> = BTreeMap::new();
        // splits come and go, but each is in at least one manifest
        let mut note = |manifest: &Manifest| {
            for source in &manifest.sources {
                let known = names.entry(source.table.clone()).or_default();
                known.extend(source.splits.iter().map(|split| (split.number, split.start.name.clone())));
            }
        };
        for some in records.chunks(MANIFESTS_AT_ONCE) {
            read_manifests(store, some)?.iter().for_each(&mut note);
        }
        checkpoint.iter().for_each(note);
        let has_changes = checkpoint.as_ref().is_some_and(|first| is_changed(first, &last));
        let mut fingerprints = vec![last.fingerprint.clone()];
        fingerprints.extend(generations(&log, records));
        fingerprints.dedup();
        checkpoint.iter_mut().try_for_each(|manifest| read_tables(manifest, store))?;
        Ok(RecordedEpochs { checkpoint, bindings, ended, names, fingerprints, end: last, has_changes })
    }

    /// True if `plan` has run all these epochs. Where their fingerprints are of another version, only its queries are compared.
    pub fn are_of_plan(&self, plan: &Plan) -> bool {
        let (comparable, others): (BTreeSet<_>, BTreeSet<_>) =
            self.fingerprints.iter().partition(|stored| is_comparable_fingerprint(stored));
        let mut end = self.end.clone();
        translate(&mut end, plan);
        !self.has_changes && end.is_of_plan(plan) && comparable.len() <= 1 && others.len() <= 1
    }

    /// The checkpoints within the range after which a watermark was lowered.
    fn resets(&self) -> impl DoubleEndedIterator<Item = Epoch> {
        self.bindings.windows(2).filter(|two| !two[1].lowered_watermarks().is_empty()).map(|two| two[0].epoch)
    }

    /// Cuts the range wherever a watermark was lowered. That happens only while a checkpoint is restored, so each part is replayed from its own.
    pub fn split_at_resets(self, store: &Store) -> Result<Vec<RecordedEpochs>> {
        let mut parts = vec![self];
        while let Some(rest) = parts.last_mut()
            && let Some(checkpoint) = { rest.resets().next() }
        {
            let next = RecordedEpochs::read(store, ReplayStart::Checkpoint(checkpoint), Some(rest.last()))?;
            rest.bindings.retain(|binding| binding.epoch <= checkpoint);
            rest.ended = false;
            parts.push(next);
        }
        Ok(parts)
    }

    /// Refuses a range within which a watermark was lowered, for a replay that cannot be [cut](RecordedEpochs::split_at_resets) there.
    pub fn expect_no_reset(&self) -> Result<()> {
        let Some(checkpoint) = self.resets().next_back() else { return Ok(()) };
        Err(Error::invalid(format!(
            "a watermark was reset after checkpoint {checkpoint}, which is within these epochs"
        ))
        .help(format!("begin there, with --from {checkpoint}")))
    }

    /// Removes the records of `tables` from the range.
    pub fn remove_tables(&mut self, tables: &BTreeSet<String>) {
        self.bindings.iter_mut().for_each(|binding| binding.sources.retain(|bound| !tables.contains(&bound.source)));
    }

    /// Gives the records of each table in `renamed` to its new name there.
    pub fn rename_tables(&mut self, renamed: &BTreeMap<String, String>) {
        for bound in self.bindings.iter_mut().flat_map(|binding| &mut binding.sources) {
            renamed.get(&bound.source).into_iter().for_each(|name| bound.source.clone_from(name));
        }
        for (former, name) in renamed {
            let splits = self.names.remove(former);
            self.names.extend(splits.map(|splits| (name.clone(), splits)));
        }
    }

    /// First recorded epoch of the range.
    pub fn first(&self) -> Epoch {
        self.bindings.first().map_or(0, |binding| binding.epoch)
    }

    /// The number of records that were read in the range.
    pub fn records(&self) -> u64 {
        records_of(&self.bindings)
    }

    /// Last recorded epoch of the range.
    pub fn last(&self) -> Epoch {
        self.bindings.last().map_or(0, |binding| binding.epoch)
    }
}

/// The epoch of the oldest checkpoint in `store` that a replay can restore.
pub fn first_checkpoint(store: &Store) -> Result<Option<Epoch>> {
    Ok(old_records::read_log(store)?.checkpoints().next().map(|committed| committed.epoch))
}

fn read_manifests(store: &Store, checkpoints: &[Committed<'_>]) -> Result<Vec<Manifest>> {
    store.concurrently(checkpoints, |committed| Manifest::read(store, &committed.manifest_ref()))
}

fn records_of(bindings: &[Binding]) -> u64 {
    bindings.iter().map(Binding::records).sum()
}

/// The index in `chain` of the first checkpoint whose epochs [`ReplayStart::Newest`] has. `last` is the manifest of the chain's end.
fn first_of_newest(store: &Store, chain: &[Committed<'_>], last: &Manifest, records_max: u64) -> Result<usize> {
    let mut records = 0;
    let mut manifests = Vec::new();
    for (at, committed) in chain.iter().enumerate().rev() {
        if manifests.is_empty() {
            manifests = read_manifests(store, &chain[at.saturating_sub(MANIFESTS_AT_ONCE)..at])?;
        }
        let before = manifests.pop();
        let is_too_many = records > 0 && records + records_of(committed.bindings) > records_max;
        if is_too_many || before.is_some_and(|before| is_changed(&before, last)) {
            return Ok(at + 1);
        }
        if committed.bindings.first().is_some_and(|binding| !binding.lowered_watermarks().is_empty()) {
            return Ok(at);
        }
        records += records_of(committed.bindings);
    }
    Ok(0)
}

/// True if a query or the input of a table has changed between two checkpoints.
fn is_changed(earlier: &Manifest, later: &Manifest) -> bool {
    let mut pairs = earlier.sources.iter().flat_map(|old| later.sources.iter().map(move |new| (old, new)));
    // Captions may be reworded by any release.
    let [before, after] = [earlier, later].map(|manifest| {
        manifest.lineages.iter().map(|(name, stored)| {
            (name, StoredLineage { caption: String::new(), legacy: Default::default(), ..stored.clone() })
        })
    });
    !before.eq(after) || pairs.any(|(old, new)| old.table == new.table && old.input != new.input)
}

/// The checkpoint record that binds epoch `until`, or the newest one.
fn end(log: &Log, until: Option<Epoch>) -> Result<Committed<'_>> {
    let newest = log.latest_checkpoint().ok_or_else(|| {
        Error::invalid("it has no checkpoint of the pipeline").help("epochs are recorded with the checkpoints of a run")
    })?;
    let Some(until) = until else { return Ok(newest) };
    let has = |committed: &Committed<'_>| committed.bindings.iter().any(|binding| binding.epoch == until);
    log.checkpoints().rev().find(has).ok_or_else(|| {
        let known = log.checkpoints().flat_map(|committed| committed.bindings);
        let known: Vec<Epoch> = known.map(|binding| binding.epoch).collect();
        let error = Error::invalid(format!("epoch {until} is not recorded"));
        match (known.iter().min(), known.iter().max()) {
            (Some(first), Some(last)) => error.help(format!("the recorded epochs are {first} to {last}")),
            _ => error,
        }
    })
}

/// The checkpoint records that lead to `end`, in order; true if they go back to the pipeline's first epoch.
fn chain<'a>(store: &Store, log: &'a Log, end: Committed<'a>) -> (Vec<Committed<'a>>, bool) {
    let mut chain = vec![end];
    let whole = loop {
        match before(store, log, chain[chain.len() - 1]) {
            Before::Checkpoint(committed) => chain.push(committed),
            Before::Nothing => break true,
            Before::Unknown => break false,
        }
    };
    chain.reverse();
    (chain, whole)
}

/// True if the state of `committed`, the first checkpoint of its generation, was imported from a savepoint.
fn imported(store: &Store, committed: Committed<'_>) -> bool {
    let folder = format!("g{}/import/", committed.generation);
    match Manifest::read(store, &committed.manifest_ref()) {
        Ok(manifest) => manifest.state_objects().any(|object| object.path.starts_with(&folder)),
        // the manifest is gone, so nothing is known of the epochs before
        Err(_) => true,
    }
}

enum Before<'a> {
    Checkpoint(Committed<'a>),
    /// `committed` has the pipeline's first epoch.
    Nothing,
    /// The checkpoint before is not kept, or the epochs do not go on from it.
    Unknown,
}

/// The checkpoint that `committed` follows.
fn before<'a>(store: &Store, log: &'a Log, committed: Committed<'a>) -> Before<'a> {
    // only a pipeline that begins without state has epoch 0
    if committed.bindings.first().is_some_and(|binding| binding.epoch == 0) {
        return Before::Nothing;
    }
    let of =
        |epoch: Epoch, number: u64| log.checkpoints().rev().find(|known| known.number < number && known.epoch == epoch);
    let earlier = log.records().iter().rev().filter(|(number, _)| *number < committed.number);
    // a sweep leaves some old records, such as a generation's start, without those that came after them
    let unbroken = earlier.zip((0..committed.number).rev()).take_while(|((number, _), expected)| number == expected);
    for ((number, record), _) in unbroken {
        match record {
            Record::Checkpoint { generation, epoch, .. } if *generation == committed.generation => {
                return of(*epoch, number + 1).map_or(Before::Unknown, Before::Checkpoint);
            }
            Record::Start { generation, restores, reprocesses, .. } if *generation == committed.generation => {
                if *reprocesses || imported(store, committed) {
                    return Before::Unknown;
                }
                return match restores {
                    None => Before::Nothing,
                    Some(epoch) => of(*epoch, *number).map_or(Before::Unknown, Before::Checkpoint),
                };
            }
            _ => {}
        }
    }
    Before::Unknown
}

/// Plan fingerprints of the generations that wrote `records`, as far as their starts are kept.
fn generations(log: &Log, records: &[Committed<'_>]) -> Vec<String> {
    let has_records = |generation: u64| records.iter().any(|committed| committed.generation == generation);
    let starts = log.records().iter().filter_map(|(_, record)| match record {
        Record::Start { generation, fingerprint, .. } if has_records(*generation) => Some(fingerprint.clone()),
        _ => None,
    });
    starts.collect()
}

fn oldest(chain: &[Committed<'_>]) -> Option<Epoch> {
    chain.first().map(|committed| committed.epoch)
}

fn checkpoint_not_found(log: &Log, chain: &[Committed<'_>], epoch: Epoch) -> Error {
    let mut known: Vec<String> = chain.iter().map(|committed| committed.epoch.to_string()).collect();
    if known.len() > 20 {
        known.splice(5..known.len() - 5, ["…".to_owned()]);
    }
    let error = match log.checkpoint(epoch) {
        Some(_) => Error::invalid(format!("checkpoint {epoch} is not an ancestor of the last requested epoch")),
        None => Error::invalid(format!("checkpoint {epoch} is not kept")),
    };
    error.help(format!("the retained checkpoints that lead to the last requested epoch are {}", known.join(", ")))
}

fn swept(chain: &[Committed<'_>]) -> Error {
    let error = Error::invalid("the pipeline's first epochs are no longer in the log");
    match oldest(chain) {
        Some(oldest) => error.help(format!(
            "the oldest retained checkpoint is {oldest}; 'checkpoint_retain' sets how many are retained"
        )),
        None => error,
    }
}
