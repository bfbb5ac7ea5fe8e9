//! Lists the splits of the first snapshot, and those of the snapshots that follow a position.
//!
//! The changes of a snapshot are the difference between its files and those of its parent. Any two snapshots can be compared in this way, so
//! a follower needs no history between them: it passes a rollback, and the commits that a catalog such as Nessie does not show.

use super::name::{Change, Deletes, SnapshotAddress, SplitName, without_statistics};
use super::reader::{GAP_HELP, Scan, TableSchema};
use super::start::Position;
use super::transactions::Transactions;
use crate::iceberg::manifest::{ContentFile, Manifest, Status, read_list, read_manifest};
use crate::iceberg::metadata::{MAIN, Metadata, Snapshot};
use crate::iceberg::options::{BRANCH, CHANGELOG, MONITOR_INTERVAL, SKIP_DELETES, SKIP_OVERWRITES};
use crate::iceberg::pruning::{FileFilter, may_delete_from};
use crate::iceberg::scan::{ManifestCache, TableFile};
use crate::iceberg::table::{Table, concurrently};
use crate::lake::DataFile;
use crate::lake::changes::{ChangedFile, changed_files};
use crate::lake::pruning::Restriction;
use crate::lake::split::WHOLE_COMMITS;
use highwater_connector::Options;
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use std::collections::HashSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tracing::warn;

/// The options for following a branch.
pub(super) struct Follow {
    branch: String,
    pub interval: Duration,
    pub reads_changes: bool,
    pub keeps_commits_whole: bool,
    pub skips_overwrites: bool,
    pub skips_deletes: bool,
    /// The manifests of the last snapshot that was compared. The next has most of them, too.
    manifests: Mutex<ManifestCache>,
}

impl Follow {
    pub fn of(options: &Options) -> Result<Follow> {
        let reads_changes = options.flag(&CHANGELOG)?;
        Ok(Follow {
            branch: options.text(&BRANCH).unwrap_or(MAIN).to_owned(),
            interval: options.duration(&MONITOR_INTERVAL)?,
            reads_changes,
            keeps_commits_whole: options.flag(&WHOLE_COMMITS)?,
            skips_overwrites: !reads_changes && options.flag(&SKIP_OVERWRITES)?,
            skips_deletes: !reads_changes && options.flag(&SKIP_DELETES)?,
            manifests: Mutex::default(),
        })
    }

    /// The way to read `snapshot` after its parent.
    fn method_for(&self, snapshot: &Snapshot) -> Result<Method> {
        let refused = |does: &str, option: &str| {
            let id = snapshot.snapshot_id;
            let error = Error::invalid(format!("snapshot {id} {does}, and only appended rows can be followed"));
            Err(error.help(format!(
                "set 'streaming-changelog' = 'true' to read the changes, or '{option}' = 'true' to skip such snapshots"
            )))
        };
        match snapshot.summary.get("operation").map_or("append", String::as_str) {
            "append" => Ok(Method::AddedFiles),
            "replace" => Ok(Method::Skip),
            _ if self.reads_changes => Ok(Method::Compare),
            "delete" if self.skips_deletes => Ok(Method::Skip),
            "delete" => refused("deletes rows", SKIP_DELETES.name),
            _ if self.skips_overwrites => Ok(Method::Skip),
            _ => refused("updates or overwrites rows", SKIP_OVERWRITES.name),
        }
    }
}

/// The way to find the new rows or the changes of a snapshot.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Method {
    Skip,
    AddedFiles,
    /// By the files and deletes that differ.
    Compare,
    /// All rows are retracted and added again, because the schema gives them other values.
    Reload,
}

/// A follower's move from one snapshot to another.
struct Step<'a> {
    /// None for an empty table.
    before: Option<SnapshotAddress>,
    after: &'a Arc<Snapshot>,
    /// See [`SplitName::transaction_end`].
    transaction_end: Option<i64>,
    method: Method,
    old_schema: Arc<TableSchema>,
    schema: Arc<TableSchema>,
}

/// Makes the splits of one snapshot that are read by one schema.
struct SplitMaker {
    filter: FileFilter,
    mark: Option<u64>,
    without_file: SplitName,
}

impl SplitMaker {
    fn needs_manifest(&self, manifest: &Manifest) -> bool {
        self.mark.is_some() || !self.filter.excludes_manifest(manifest)
    }

    /// The split that adds all rows of `file`; none if it is not listed because no query needs them.
    fn split_of(&self, file: &ContentFile) -> Option<SplitName> {
        let skipped = if self.filter.excludes(file) { Some(self.mark?) } else { None };
        Some(SplitName { file: Some(without_statistics(file)), skipped, ..self.without_file.clone() })
    }
}

/// One search for splits, in one version of the table's metadata.
pub(super) struct Listing<'a> {
    pub scan: &'a Scan,
    pub table: &'a Table,
    pub metadata: &'a Metadata,
    pub restriction: Restriction,
    pub accept_gap: bool,
}

impl<'a> Listing<'a> {
    fn split_maker(&self, position: Position, schema: &TableSchema) -> SplitMaker {
        SplitMaker {
            filter: FileFilter::new(self.metadata, &schema.fields, &schema.read.conditions(&self.restriction.ranges)),
            mark: self.restriction.mark,
            without_file: SplitName::new(self.metadata, position, &schema.read.version),
        }
    }

    /// The splits with which a source begins.
    pub fn first_splits(&self, is_divisible: bool) -> Result<Vec<String>> {
        let schema = self.scan.schema(self.metadata, None)?;
        schema.read.mapping()?;
        let (position, snapshot) = self.scan.start.resolve(self.metadata)?;
        let maker = self.split_maker(position, &schema);
        let mut manifests = snapshot.map_or(Ok(Vec::new()), |snapshot| read_list(self.table, snapshot))?;
        manifests.retain(|manifest| maker.needs_manifest(manifest));
        let mut cache = ManifestCache::default();
        cache.keep_statistics(maker.filter.column_ids());
        cache.load(self.table, &manifests, |_| true)?;
        let split = |file: TableFile| {
            let split = maker.split_of(&file.data)?;
            let deletes = split.snapshot().filter(|_| !file.deletes.is_empty()).map(|own| Deletes::new(&file, &own));
            let change = deletes.map(|own| Change { retracts: false, own, other: None });
            Some(SplitName { has_deletes: change.is_some(), change, is_divisible, ..split })
        };
        let splits = cache.table_files(self.metadata)?.into_iter().filter_map(split).collect();
        Ok(SplitName::encode(splits, maker.without_file))
    }

    /// The splits of up to `limit` commits after the snapshot of the split `last`.
    pub fn next_splits(&self, follow: &Follow, last: &SplitName, limit: usize) -> Result<Vec<String>> {
        let schema = self.scan.schema(self.metadata, last.schema.as_ref())?;
        let steps = self.steps_after(follow, last, Arc::clone(&schema), limit)?;
        let schema = steps.last().map_or(&schema, |step| &step.schema);
        // a declaration that does not fit is refused before the next rows arrive
        let current = schema.read.next_version(self.metadata.current_schema_id.into());
        self.scan.schema(self.metadata, Some(&current))?.read.mapping()?;
        let reached = Position::at(steps.last().map(|step| step.after).or(self.metadata.head(&follow.branch)));
        // a split of 0.3.0 lacks the schema and the manifest list, which may be needed for the next snapshot
        if reached == last.position && last.schema.is_some() {
            return Ok(Vec::new());
        }
        let mut splits = Vec::new();
        for (step, added) in steps.iter().zip(concurrently(&steps, |step| self.added_splits(step))?) {
            for split in added.into_iter().chain(self.changed_splits(follow, step)?) {
                if !self.leaves_out(&split)? {
                    splits.push(SplitName { transaction_end: step.transaction_end, ..split });
                }
            }
        }
        Ok(SplitName::encode(splits, SplitName::new(self.metadata, reached, &schema.read.version)))
    }

    /// True if gaps are accepted and the files of `split` have expired. Otherwise reading such a split fails the run.
    pub fn leaves_out(&self, split: &SplitName) -> Result<bool> {
        let Some(file) = split.file.as_ref().filter(|_| self.accept_gap) else { return Ok(false) };
        let has_expired = split.has_expired(self.table, self.metadata)?;
        if has_expired {
            warn!(file = file.path, "a data file has expired before it was read; its rows are left out");
        }
        Ok(has_expired)
    }

    fn steps_after(
        &self,
        follow: &Follow,
        last: &SplitName,
        mut schema: Arc<TableSchema>,
        limit: usize,
    ) -> Result<Vec<Step<'a>>> {
        let target = self.target_of_jump(follow, last)?;
        let snapshots =
            target.map_or_else(|| self.snapshots_after(&follow.branch, last.position), |head| Ok(vec![head]))?;
        let current = self.metadata.current_schema_id;
        let transactions = Transactions::of(self.metadata, &follow.branch);
        let commits = snapshots.chunk_by(|snapshot, child| !transactions.was_visible(snapshot, child)).take(limit);
        let mut steps = Vec::new();
        for (after, end) in commits.flat_map(|commit| commit.iter().map(move |after| (*after, commit.last()))) {
            let transaction_end = end.map(|end| end.snapshot_id).filter(|id| *id != after.snapshot_id);
            let old_schema = Arc::clone(&schema);
            let id = after.schema_id.filter(|_| target.is_none()).unwrap_or(current);
            // a follower that begins at an old snapshot reads it by the schema of its own start
            if i64::from(id) > schema.read.version.id || id == current {
                schema = self.scan.schema(self.metadata, Some(&old_schema.read.next_version(id.into())))?;
            }
            let before = if target.is_some() || after.parent_snapshot_id == last.position.snapshot_id {
                last.snapshot()
            } else {
                after.parent_snapshot_id.map(|id| SnapshotAddress::new(id, self.metadata))
            };
            let loses_values = old_schema.read.loses_values(&schema.read, &self.table.describe());
            let mut method = match target {
                _ if loses_values && follow.reads_changes => Method::Reload,
                Some(_) => Method::Compare,
                None => follow.method_for(after)?,
            };
            if matches!(method, Method::Compare | Method::Reload) && !self.can_list(before.as_ref())? {
                let problem =
                    format!("the snapshot before {} has expired, so its changes cannot be read", after.snapshot_id);
                if !self.accept_gap {
                    return Err(Error::invalid(problem).help(GAP_HELP));
                }
                warn!(table = self.table.describe(), "{problem}; only its new files are");
                method = Method::AddedFiles;
            }
            steps.push(Step { before, after, transaction_end, method, old_schema, schema: Arc::clone(&schema) });
        }
        Ok(steps)
    }

    fn can_list(&self, snapshot: Option<&SnapshotAddress>) -> Result<bool> {
        let hidden = snapshot.filter(|snapshot| self.metadata.snapshot(snapshot.id).is_none());
        hidden.map_or(Ok(true), |snapshot| snapshot.exists(self.table, self.metadata))
    }

    /// The head of the branch, if no chain of snapshots leads there from that of `last`, and the two can be compared instead.
    fn target_of_jump(&self, follow: &Follow, last: &SplitName) -> Result<Option<&'a Arc<Snapshot>>> {
        let position = last.position;
        let head = self.metadata.head(&follow.branch).filter(|head| Some(head.snapshot_id) != position.snapshot_id);
        let Some(head) = head.filter(|head| position != Position::before(Some(head))) else { return Ok(None) };
        let is_first = position.snapshot_id.is_none() && head.sequence_number == 1;
        let jumps = if self.metadata.snapshots.len() == 1 && head.parent_snapshot_id.is_none() && !is_first {
            follow.reads_changes || position.is_before(head)
        } else {
            let history = self.metadata.history(&follow.branch);
            follow.reads_changes && history.iter().all(|snapshot| snapshot.parent_snapshot_id != position.snapshot_id)
        };
        // a start at the latest snapshot has no id if the catalog hides its parent
        let is_known = position.snapshot_id.is_some() || position == Position::default();
        if jumps && !is_known && !self.accept_gap {
            let error = Error::invalid("the catalog no longer shows the snapshot with which reading was to begin");
            return Err(error.help(
                "start with --accept-gap to begin with the current snapshot, which loses the changes before it",
            ));
        }
        Ok((jumps && is_known && self.can_list(last.snapshot().as_ref())?).then_some(head))
    }

    /// The snapshots of `branch` after `position`, the oldest first.
    fn snapshots_after(&self, branch: &str, position: Position) -> Result<Vec<&'a Arc<Snapshot>>> {
        let mut newer = self.metadata.history(branch);
        let child = newer.iter().position(|snapshot| snapshot.parent_snapshot_id == position.snapshot_id);
        let is_head = newer.first().map(|head| head.snapshot_id) == position.snapshot_id;
        if child.is_some() || is_head {
            newer.truncate(child.map_or(0, |child| child + 1));
        } else if self.accept_gap {
            warn!(
                table = self.table.describe(),
                "snapshots are missing; reading continues with the next that the branch has"
            );
            newer.retain(|snapshot| position.is_before(snapshot));
        } else if newer.last().is_some_and(|oldest| position.is_before(oldest) && oldest.parent_snapshot_id.is_some()) {
            return Err(Error::invalid("snapshots have expired before they were read").help(GAP_HELP));
        } else {
            let error = Error::invalid(format!(
                "branch '{branch}' was rolled back, replaced or removed after its rows were read"
            ));
            return Err(error.help(
                "start with --accept-gap to continue with its next snapshot, without retracting the rows that were read",
            ));
        }
        newer.reverse();
        Ok(newer)
    }

    /// The splits of a step with [`Method::AddedFiles`].
    fn added_splits(&self, step: &Step) -> Result<Vec<SplitName>> {
        let mut splits = Vec::new();
        if step.method != Method::AddedFiles {
            return Ok(splits);
        }
        let maker = self.split_maker(Position::at(Some(step.after)), &step.schema);
        let id = step.after.snapshot_id;
        for manifest in read_list(self.table, step.after)? {
            if manifest.snapshot_id == id && !manifest.has_deletes && maker.needs_manifest(&manifest) {
                let entries = read_manifest(self.table, &manifest, !self.restriction.ranges.is_empty())?;
                let added = entries.iter().filter(|entry| entry.status == Status::Added && entry.snapshot_id == id);
                splits.extend(added.filter_map(|entry| maker.split_of(&entry.file)));
            }
        }
        Ok(splits)
    }

    /// The splits of a step with [`Method::Compare`] or [`Method::Reload`].
    fn changed_splits(&self, follow: &Follow, step: &Step) -> Result<Vec<SplitName>> {
        if matches!(step.method, Method::Skip | Method::AddedFiles) {
            return Ok(Vec::new());
        }
        let [old, new] =
            [&step.old_schema, &step.schema].map(|schema| self.split_maker(Position::at(Some(step.after)), schema));
        let mut cache = lock(&follow.manifests);
        cache.keep_statistics([new.filter.column_ids(), self.metadata.schema().identifier_field_ids.clone()].concat());
        let changes = self.compare(step, &mut cache)?;
        if !follow.reads_changes && changes.iter().any(|(_, change)| change.retracts || change.other.is_some()) {
            let net_of = Vec::from_iter(changes.into_iter().map(|(file, change)| (without_statistics(&file), change)));
            // This file is not read. It is a part of the split's name, which checkpoints have stored.
            let file = ContentFile { format: "a split of Highwater 0.4".into(), ..ContentFile::clone(&net_of[0].0) };
            return Ok(vec![SplitName { file: Some(Arc::new(file)), net_of, ..new.without_file }]);
        }
        let split = |(file, change): (Arc<ContentFile>, Change)| {
            let split = if change.retracts { old.split_of(&file)? } else { new.split_of(&file)? };
            let has_deletes = change.own.files.as_ref().is_none_or(|files| !files.is_empty());
            Some(if follow.reads_changes {
                SplitName { change: Some(change), ..split }
            } else {
                SplitName { has_deletes, ..split }
            })
        };
        Ok(changes.into_iter().filter_map(split).collect())
    }

    /// The data files whose rows may differ between the snapshots of `step`.
    fn compare(&self, step: &Step, cache: &mut ManifestCache) -> Result<Vec<(Arc<ContentFile>, Change)>> {
        let mut files_of = |snapshot: &SnapshotAddress| -> Result<Vec<TableFile>> {
            cache.load(self.table, &snapshot.manifests(self.table, self.metadata)?, |_| true)?;
            cache.table_files(self.metadata)
        };
        let after = SnapshotAddress::new(step.after.snapshot_id, self.metadata);
        let old_files = step.before.as_ref().map_or(Ok(Vec::new()), &mut files_of)?;
        let new_files = files_of(&after)?;
        let before = step.before.as_ref().unwrap_or(&after);
        let is_child = step.after.parent_snapshot_id == Some(before.id);
        let change = |ChangedFile { file, other, retracts }: ChangedFile<TableFile>| {
            let other = other.filter(|_| step.method == Method::Compare);
            if other.is_some_and(|other| !self.deletes_more(other, file, is_child && !retracts)) {
                return None;
            }
            let [own_side, other_side] = if retracts { [before, &after] } else { [&after, before] };
            let other = other.map(|other| Deletes::new(other, other_side));
            Some((Arc::clone(&file.data), Change { retracts, own: Deletes::new(file, own_side), other }))
        };
        Ok(changed_files(&old_files, &new_files, |file| file.data.path.clone())
            .into_iter()
            .filter_map(change)
            .collect())
    }

    /// True if `one` state of a data file may delete rows that the `other` has. If it `is_parent`, a larger delete file for this data file
    /// has taken over the positions of the one that it replaces.
    fn deletes_more(&self, one: &TableFile, other: &TableFile, is_parent: bool) -> bool {
        let shared: HashSet<_> = other.deletes.iter().map(|deletes| deletes.id()).collect();
        let is_merged = is_parent && other.deleted_count() > one.deleted_count();
        one.deletes.iter().any(|deletes| {
            let is_covered = shared.contains(&deletes.id()) || (is_merged && deletes.referenced_file.is_some());
            !is_covered && may_delete_from(deletes, &one.data, self.metadata)
        })
    }
}
