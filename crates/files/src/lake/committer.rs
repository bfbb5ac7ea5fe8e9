//! Commits the files of a sink's shards, exactly once, and keeps the table fast to read.
//!
//! Each shard has two markers in the table. `<shard>` is the last checkpoint that is in it. `<shard>/owner` counts the shard's committers:
//! a new one raises it first. A commit succeeds only on top of the version that its committer has read. So an earlier committer finds that
//! it is fenced, and a commit of its that is still in flight loses.

use super::columns::outdated_files;
use super::compaction::{Activity, Urgency};
use super::current_layout::CurrentLayout;
use super::upserts::Upserts;
use super::writer::{Prepared, check_writable, deleted_before_commit};
use super::{Commit, DataFile, HOUR, MARKER_PREFIX, OWNER_SUFFIX, TableFormat, TableLayout, TableLog, compaction};
use crate::storage::unique_token;
use crate::threads::map_on_threads;
use arrow::datatypes::DataType;
use highwater_connector::commits::{Committable, Committer};
use highwater_connector::{Context, ShardName};
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::fail;
use highwater_core::time::{Clock, Epoch, Micros};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use tracing::{debug, warn};

/// Number of races for a version that a commit may lose before it is reported as failed.
const ATTEMPTS_MAX: usize = 200;
/// The age from which files are looked for before they are committed: others delete files that are old and in no commit.
const CHECKED_AGE: Micros = HOUR;
/// The time without new files after which a partition counts as complete.
const SETTLED_AFTER: Duration = Duration::from_secs(30 * 60);
/// The time after which a compaction begins no further file. Commits wait for it.
const COMPACTION_TIME: Duration = Duration::from_secs(10);
/// A committer has as many threads as the pipeline has workers, up to this number.
const THREADS_MAX: usize = 16;
/// The time between reports of failed cleanups. Without the right to list or delete, every one fails.
const CLEANUP_WARNING_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// See the module.
pub struct TableCommitter<F> {
    log: Box<dyn TableLog<F>>,
    current_layout: Arc<CurrentLayout<F>>,
    /// The declared columns of the key, and the types in which the index has them.
    key: (Vec<usize>, Vec<DataType>),
    clock: Arc<dyn Clock>,
    /// Empty without checkpoints.
    shards: Vec<ShardMarkers>,
    /// None if the sink only appends.
    upserts: Option<Upserts<F>>,
    /// The size of files that compaction aims at.
    target_bytes: u64,
    opened: Duration,
    /// The number of threads that rewrite files and index keys.
    threads: usize,
    /// The partitions that are not settled.
    written: HashMap<String, Activity>,
    next_compaction: Duration,
    next_cleanup_warning: Duration,
}

struct ShardMarkers {
    name: String,
    published: Option<Epoch>,
    /// The number of this committer among those of the shard.
    owner: i64,
}

fn key_types<F>(log: &dyn TableLog<F>, key: &[usize]) -> Result<Vec<DataType>> {
    let columns = log.layout().columns().of_key(key).map_err(|error| log.locate(error))?;
    Ok(columns.table.fields().iter().map(|field| field.data_type().clone()).collect())
}

fn marker_name(ShardName { pipeline, incarnation, table, shard }: &ShardName) -> String {
    format!("{MARKER_PREFIX}{pipeline}/{incarnation}/{table}/{shard}")
}

/// The shard of a [`marker_name`].
pub(super) fn shard_of(marker: &str) -> Option<ShardName> {
    let (pipeline, rest) = marker.strip_prefix(MARKER_PREFIX)?.split_once('/')?;
    let (incarnation, rest) = rest.split_once('/')?;
    let (table, shard) = rest.rsplit_once('/')?;
    let shard = shard.parse().ok()?;
    Some(ShardName { pipeline: pipeline.into(), incarnation: incarnation.into(), table: table.into(), shard })
}

fn owner_marker(shard: &str) -> String {
    format!("{shard}{OWNER_SUFFIX}")
}

impl<F: DataFile> TableCommitter<F> {
    /// Opens the table, and fences the earlier committers of `shards`. `key` has the indexes of the columns by which rows are replaced.
    pub fn open(
        table: &impl TableFormat<File = F>,
        current_layout: &Arc<CurrentLayout<F>>,
        shards: &[ShardName],
        key: &[usize],
        target_bytes: impl FnOnce(&dyn TableLayout<F>) -> u64,
        context: &Context,
    ) -> Result<Self> {
        let clock = &context.clock;
        let threads = context.workers.clamp(1, THREADS_MAX);
        let names: Vec<String> = shards.iter().map(marker_name).collect();
        let markers: Vec<String> = names.iter().flat_map(|name| [name.clone(), owner_marker(name)]).collect();
        let log = table.open(&markers, clock)?;
        let key_columns = (!key.is_empty()).then(|| log.layout().columns().of_key(key)).transpose()?;
        let target_bytes = target_bytes(log.layout().as_ref());
        current_layout.set(log.layout(), clock.as_ref());
        let mut committer = TableCommitter {
            current_layout: Arc::clone(current_layout),
            key: (key.to_vec(), key_types(log.as_ref(), key)?),
            log,
            clock: Arc::clone(clock),
            shards: Vec::new(),
            upserts: key_columns.map(|columns| Upserts::new(columns.table, threads)),
            target_bytes,
            opened: clock.monotonic(),
            threads,
            written: HashMap::new(),
            next_compaction: Duration::ZERO,
            next_cleanup_warning: Duration::ZERO,
        };
        if !names.is_empty() {
            // The sink counts as having worked long before its first data file is due.
            check_writable(committer.layout().as_ref())?;
            committer.take_over(&names)?;
        }
        Ok(committer)
    }

    pub fn layout(&self) -> Arc<dyn TableLayout<F>> {
        self.log.layout()
    }

    /// Moves to the table's latest version, and passes its layout on to the writers.
    fn refresh(&mut self) -> Result<()> {
        self.log.refresh()?;
        let (key, indexed_types) = &self.key;
        if key_types(self.log.as_ref(), key)? != *indexed_types {
            return Err(self.log.locate(outdated_files()));
        }
        self.current_layout.set(self.log.layout(), self.clock.as_ref());
        Ok(())
    }

    fn take_over(&mut self, names: &[String]) -> Result<()> {
        let mut shards = Vec::new();
        self.commit_with(&unique_token(), |committer, commit| {
            let markers = |name: &String| ShardMarkers {
                name: name.clone(),
                published: committer.log.marker(name).and_then(|epoch| epoch.try_into().ok()),
                owner: committer.log.marker(&owner_marker(name)).map_or(0, |owner| owner + 1),
            };
            shards = names.iter().map(markers).collect();
            commit.is_takeover = true;
            commit.markers.extend(shards.iter().map(|shard| (owner_marker(&shard.name), shard.owner)));
            Ok(Some(()))
        })?;
        self.shards = shards;
        Ok(())
    }

    /// Commits the `prepared` files, which are those of the shards in `writers`, and moves the markers of shards to the `epochs`.
    pub fn commit_files(
        &mut self,
        prepared: &[Prepared<F>],
        writers: &[usize],
        epochs: &[(usize, Epoch)],
    ) -> Result<()> {
        let Some(first) = prepared.first() else { return Ok(()) };
        let rounds: Vec<_> = prepared.iter().flat_map(|prepared| prepared.rounds.clone()).collect();
        let files = || rounds.iter().flat_map(|round| &round.files);
        let markers: Vec<_> =
            epochs.iter().map(|(shard, epoch)| (self.shards[*shard].name.clone(), *epoch as i64)).collect();
        let since = prepared.iter().filter_map(|prepared| prepared.since).min();
        let replaces_contents = prepared.iter().any(|prepared| prepared.replaces_contents);
        // Merging takes time, so an attempt after a lost race does without.
        let mut merges = self.log.compacts();
        let mut added = HashSet::new();
        let resolved = self.commit_with(&first.token, |committer, commit| {
            // the commit itself may have expired since its answer was lost
            if markers.first().is_some_and(|(name, epoch)| committer.log.marker(name) >= Some(*epoch)) {
                return Ok(None);
            }
            if since.is_some_and(|since| committer.clock.wall() - since > CHECKED_AGE) {
                files().try_for_each(|file| committer.check_exists(file))?;
            }
            commit.markers.clone_from(&markers);
            let Some(upserts) = &mut committer.upserts else {
                commit.added.extend(files().cloned());
                return Ok(Some(None));
            };
            let log = committer.log.as_mut();
            let resolved = if replaces_contents {
                upserts.replace_all(log, &rounds, commit)?
            } else {
                upserts.resolve(log, &rounds, std::mem::take(&mut merges), commit)?
            };
            added = commit.added.iter().map(|file| file.path().to_owned()).collect();
            Ok(Some(Some(resolved)))
        })?;
        if let Some((upserts, resolved)) = self.upserts.as_mut().zip(resolved.flatten()) {
            upserts.committed(resolved);
            let mut unused = files().filter(|file| !added.contains(file.path()));
            if let Err(error) = unused.try_for_each(|file| self.log.discard(file)) {
                debug!(%error, "a file that was replaced before its commit stays until it is deleted as an orphan");
            }
        }
        if replaces_contents && let Err(error) = self.log.declare_key() {
            warn!(%error, "the table does not name the columns of its new key");
        }
        epochs.iter().for_each(|(shard, epoch)| self.shards[*shard].published = Some(*epoch));
        prepared.iter().zip(writers).for_each(|(prepared, shard)| self.note_activity(prepared, *shard));
        if let Err(error) = rounds.iter().try_for_each(|round| round.delete_temporary_file(self.layout().as_ref())) {
            debug!(%error, "a temporary file stays until it is deleted as an orphan");
        }
        Ok(())
    }

    fn note_activity(&mut self, prepared: &Prepared<F>, shard: usize) {
        let mut bytes: HashMap<String, u64> = HashMap::new();
        for file in prepared.rounds.iter().flat_map(|round| &round.files) {
            *bytes.entry(file.partition()).or_default() += file.size();
        }
        let now = self.clock.monotonic();
        for (partition, bytes) in bytes {
            self.written.entry(partition).or_default().on_commit(shard, bytes, now);
        }
    }

    fn check_exists(&self, file: &F) -> Result<()> {
        if self.log.exists(file)? { Ok(()) } else { Err(deleted_before_commit(file.path())) }
    }

    /// Makes the commit with `id`, which `build` fills in anew for each version that it is tried on. Returns the result of `build` if
    /// that attempt has succeeded; none if an earlier one had, or if `build` gives up by returning none.
    fn commit_with<T>(
        &mut self,
        id: &str,
        mut build: impl FnMut(&mut Self, &mut Commit<F>) -> Result<Option<T>>,
    ) -> Result<Option<T>> {
        for _ in 0..ATTEMPTS_MAX {
            self.refresh()?;
            if self.log.has_commit(id) {
                return Ok(None);
            }
            if self.shards.iter().any(|shard| self.log.marker(&owner_marker(&shard.name)) > Some(shard.owner)) {
                let error = Error::new(ErrorKind::Fenced, "another run of the pipeline is writing the table now");
                return Err(self.log.locate(error));
            }
            let is_lost = |shard: &ShardMarkers| self.log.marker(&shard.name) < shard.published.map(u64::cast_signed);
            if self.shards.iter().any(is_lost) {
                // Repeating this commit cannot help. The next committer's markers tell whether a checkpoint still has the lost rows.
                let error =
                    Error::new(ErrorKind::Fenced, "the marker has moved backwards, so the table has lost commits");
                return Err(self.log.locate(error));
            }
            let mut commit = Commit::new(id);
            let Some(built) = build(self, &mut commit)? else { return Ok(None) };
            if self.log.try_commit(&commit)? {
                fail::point("publish.committed")?;
                return Ok(Some(built));
            }
        }
        Err(self.log.locate(Error::unavailable(format!("other writers took the next version {ATTEMPTS_MAX} times"))))
    }

    /// Rewrites files, in a commit of its own that readers of appended rows skip. It takes at most half of the time.
    fn compact(&mut self) -> Result<()> {
        let start = self.clock.monotonic();
        self.written.retain(|_, activity| start - activity.written_at < SETTLED_AFTER);
        if !self.log.compacts() || start < self.next_compaction {
            return Ok(());
        }
        let files = self.log.files()?;
        let (own, others): (Vec<F>, Vec<F>) = files.into_iter().partition(|file| self.log.may_compact(file));
        let urgency = |partition: &str| match self.written.get(partition) {
            Some(activity) => activity.urgency(),
            None if start - self.opened >= SETTLED_AFTER => Urgency::Settled,
            None => Urgency::Normal,
        };
        let mut groups = compaction::choose(own, self.target_bytes, urgency);
        for group in groups.iter().filter(|group| group.len() > 1) {
            self.written.entry(group[0].partition()).and_modify(Activity::on_merge);
        }
        // Another engine cannot rewrite these while upserts arrive, because its commit conflicts with their deletes.
        let sparse = others.into_iter().filter(|file| compaction::is_sparse(file) && self.log.may_rewrite(file));
        groups.extend(sparse.map(|file| vec![file]));
        let outcome = self.rewrite(groups, start + COMPACTION_TIME);
        let end = self.clock.monotonic();
        self.next_compaction = end + (end - start);
        // the next choice must not be made from files that another writer has replaced
        outcome.or_else(|error| self.log.refresh().and(Err(error)))
    }

    fn rewrite(&mut self, groups: Vec<Vec<F>>, deadline: Duration) -> Result<()> {
        let (log, clock) = (self.log.as_ref(), self.clock.as_ref());
        let outputs = map_on_threads("rewrite files", self.threads, &groups, |group| {
            // The first group is rewritten in any case, so that every compaction makes progress.
            if clock.monotonic() >= deadline && !std::ptr::eq(group, &groups[0]) {
                return Ok(None);
            }
            let with_deletes = |file: &F| Ok((file.clone(), log.deleted_rows(file)?));
            let inputs: Vec<_> = group.iter().map(with_deletes).collect::<Result<_>>()?;
            log.rewrite(&inputs).map(Some)
        })?;
        let with_inputs = |(output, inputs): (Option<F>, Vec<F>)| Some((output?, inputs));
        let rewritten = Vec::from_iter(outputs.into_iter().zip(groups).filter_map(with_inputs));
        if rewritten.is_empty() {
            return Ok(());
        }
        let committed = self.commit_with(&unique_token(), |committer, commit| {
            let files = committer.log.files()?;
            let files = files.iter().filter(|file| committer.log.may_rewrite(file));
            let versions: HashMap<&str, String> = files.map(|file| (file.path(), file.deletes_version())).collect();
            let is_unchanged = |file: &F| versions.get(file.path()) == Some(&file.deletes_version());
            for (output, inputs) in rewritten.iter().filter(|(_, inputs)| inputs.iter().all(is_unchanged)) {
                commit.added.extend((output.rows() > 0).then(|| output.clone()));
                commit.removed.extend(inputs.iter().cloned());
            }
            commit.is_compaction = true;
            Ok((!commit.removed.is_empty()).then_some(()))
        });
        committed.map(drop)
    }
}

impl<F: DataFile> Committer for TableCommitter<F> {
    fn published(&self, shard: usize) -> Option<Epoch> {
        self.shards.get(shard)?.published
    }

    fn commit(&mut self, committables: &[Committable]) -> Result<()> {
        let parse = |committable: &Committable| serde_json::from_slice(&committable.content);
        let prepared: Result<Vec<Prepared<F>>, _> = committables.iter().map(parse).collect();
        let prepared = prepared.map_err(|error| Error::internal(format!("a committable cannot be read: {error}")))?;
        let epochs: Vec<_> = committables.iter().map(|committable| (committable.shard, committable.epoch)).collect();
        self.commit_files(&prepared, &Vec::from_iter(epochs.iter().map(|(shard, _)| *shard)), &epochs)
    }

    /// Sends no request, since each commit reads the commits of others.
    fn other_markers(&mut self) -> Vec<(ShardName, Epoch)> {
        let Some(own) = self.shards.first().and_then(|shard| shard_of(&shard.name)) else { return Vec::new() };
        let is_of_copy = |other: &ShardName| {
            other.pipeline == own.pipeline && other.table == own.table && other.incarnation != own.incarnation
        };
        let markers = self.log.known_markers().into_iter();
        markers.filter_map(|(name, epoch)| Some((shard_of(name).filter(is_of_copy)?, epoch.try_into().ok()?))).collect()
    }

    fn maintain(&mut self) -> Result<()> {
        let compacted = self.compact();
        let Err(error) = self.log.clean_up() else { return compacted };
        let now = self.clock.monotonic();
        if now < self.next_cleanup_warning {
            debug!(%error, "the cleanup has failed again");
            return compacted;
        }
        self.next_cleanup_warning = now + CLEANUP_WARNING_INTERVAL;
        Err(error)
    }
}
