//! The log of a table that is written. A commit is its next version, created only if absent; markers are `txn` actions.

use super::cleanup::Cleanup;
use super::files::{self, TableFile};
use super::layout::{Declaration, DeltaLayout};
use super::log::{Action, Listing, Log, parse_lines};
use super::properties::{self, AUTO_COMPACT, DELETION_VECTORS, MARKER_RETENTION, Retention};
use super::read::{deleted_rows, is_vacuumed, keys_of};
use super::rewrite::rewrite;
use super::rollback::RollbackDetector;
use super::schema::CHANGE_DATA_FEED;
use super::{alter, change_files, checkpoint, row_ids};
use crate::file::partition::unescape;
use crate::lake::columns::outdated_files;
use crate::lake::evolution::{ALTER_ATTEMPTS_MAX, too_many_races};
use crate::lake::fields::id_of;
use crate::lake::{
    Commit, Consumer, Deleted, MARKER_PREFIX, Positions, TableLayout, TableLog, Warnings, replaced, warn_of_rollback,
};
use crate::storage::unique_token;
use arrow::datatypes::{FieldRef, Fields, Schema, SchemaRef};
use bytes::Bytes;
use delta_kernel::table_features::TableFeature;
use delta_kernel::{Snapshot, SnapshotRef, Version};
use highwater_connector::schema_change::SchemaChange;
use highwater_core::error::{Error, Result};
use highwater_core::time::Clock;
use serde_json::{Value, json};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use tracing::warn;

const IN_COMMIT_TIMESTAMPS: &str = "delta.enableInCommitTimestamps";
const ROW_TRACKING: &str = "delta.enableRowTracking";
const ROW_TRACKING_SUSPENDED: &str = "delta.rowTrackingSuspended";

/// See the module.
pub(super) struct DeltaLog {
    log: Log,
    declaration: Arc<Declaration>,
    layout: Arc<DeltaLayout>,
    clock: Arc<dyn Clock>,
    /// False if markers may expire.
    needs_markers: bool,
    /// A snapshot with the table's current schema and properties.
    table: SnapshotRef,
    /// The last version that was read or written.
    version: Version,
    listing: Listing,
    /// The versions of the sink's `txn` actions, by `appId`.
    markers: BTreeMap<String, Option<i64>>,
    /// Those of other Highwater sinks, from the commits since the table was opened.
    other_markers: BTreeMap<String, i64>,
    /// The data files by their decoded path, once they are needed.
    files: Option<BTreeMap<String, TableFile>>,
    /// The commits whose outcome was unknown, by id, and whether the log has shown them since.
    doubtful: HashMap<String, bool>,
    warnings: Warnings,
    cleanup: Cleanup,
}

impl DeltaLog {
    /// Opens the table, after it is created or altered to fit the declaration.
    pub fn open(
        declaration: &Arc<Declaration>,
        markers: &[String],
        needs_markers: bool,
        clock: &Arc<dyn Clock>,
    ) -> Result<DeltaLog> {
        let log = Log::open(&declaration.location)?;
        let snapshot = match load(&log, declaration, needs_markers && !markers.is_empty())? {
            Some(snapshot) => snapshot,
            None => {
                create_table(&log, declaration, clock.wall() / 1000)?;
                log.latest()?.ok_or_else(|| log.locate(Error::unavailable("another writer is creating the table")))?
            }
        };
        let snapshot = alter_table(&log, snapshot, declaration, &[], clock)?;
        let mut opened = DeltaLog {
            layout: Arc::new(declaration.layout(&snapshot, None).map_err(|error| log.locate(error))?),
            warnings: Warnings::new(log.storage.url(&log.directory)),
            log,
            declaration: Arc::clone(declaration),
            clock: Arc::clone(clock),
            needs_markers: needs_markers && !markers.is_empty(),
            table: Arc::clone(&snapshot),
            version: snapshot.version(),
            listing: Listing::default(),
            markers: markers.iter().map(|name| (name.clone(), None)).collect(),
            other_markers: BTreeMap::new(),
            files: None,
            doubtful: HashMap::new(),
            cleanup: Cleanup::new(&declaration.properties),
        };
        opened.reset_to(snapshot)?;
        opened.report_rollback(opened.rollbacks().detect_since_last_commit(opened.version)?);
        Ok(opened)
    }

    fn rollbacks(&self) -> RollbackDetector<'_> {
        RollbackDetector { log: &self.log, markers: &self.markers, signature: &self.layout.signature }
    }

    fn report_rollback(&self, event: Option<String>) {
        if let Some(event) = event {
            warn_of_rollback(&self.log.storage.url(&self.log.directory), &event);
        }
    }

    fn assigns_row_ids(&self) -> bool {
        self.layout.definition.has_feature("rowTracking")
            && !properties::is_enabled(&self.table, ROW_TRACKING_SUSPENDED)
    }

    /// `file` with the row ids that it has in the table. The index of upserts may know it from before its commit.
    fn with_stored_row_ids(&self, file: &TableFile) -> TableFile {
        let stored = self.files.as_ref().and_then(|files| files.get(&unescape(&file.add.path)));
        let stored = stored.filter(|stored| stored.add.row_ids.base_row_id.is_some());
        stored.map_or_else(|| file.clone(), |stored| file.with_row_ids(stored.add.row_ids))
    }

    fn check_id(&self, snapshot: &Snapshot) -> Result<()> {
        if snapshot.table_configuration().metadata().id() == self.table.table_configuration().metadata().id() {
            return Ok(());
        }
        Err(self.log.locate(replaced("put it back, or start the pipeline again to write to the new one")))
    }

    /// Resumes from `snapshot`, if the table can still take this writer's files.
    fn reset_to(&mut self, snapshot: SnapshotRef) -> Result<()> {
        self.check_id(&snapshot)?;
        let former = self.layout.columns().binding.as_ref();
        let layout = self.declaration.layout(&snapshot, Some(former)).map_err(|error| self.log.locate(error))?;
        if !layout.accepts_files_of(&self.layout) {
            return Err(self.log.locate(outdated_files()));
        }
        let columns = layout.columns();
        self.declaration.table.warn_of_differences(
            &columns.binding,
            columns.table.fields(),
            &layout.definition.partitioning(),
        );
        if self.needs_markers {
            check_marker_retention(&snapshot).map_err(|error| self.log.locate(error))?;
        }
        for (id, version) in &mut self.markers {
            *version = self.log.kernel.call(|engine| snapshot.get_app_id_version(id, engine))?;
        }
        Retention::of(&snapshot, &self.declaration.properties)
            .warnings
            .iter()
            .for_each(|warning| self.warnings.log(warning));
        self.version = snapshot.version();
        self.files = None;
        self.layout = Arc::new(layout);
        self.table = snapshot;
        Ok(())
    }

    /// Notes commit `version`, which has these `actions`.
    fn advance(&mut self, version: Version, actions: Vec<Action>) {
        self.version = version;
        for Action { txn, commit_info, .. } in &actions {
            let id = txn["appId"].as_str().unwrap_or_default();
            if let Some(version) = self.markers.get_mut(id) {
                *version = txn["version"].as_i64();
            } else if id.starts_with(MARKER_PREFIX) {
                self.other_markers.extend(txn["version"].as_i64().map(|version| (id.to_owned(), version)));
            }
            if let Some(is_found) = commit_info["txnId"].as_str().and_then(|id| self.doubtful.get_mut(id)) {
                *is_found = true;
            }
        }
        let Some(files) = &mut self.files else { return };
        // a file that gets another deletion vector is removed and added, in any order
        for remove in actions.iter().filter_map(|action| action.remove.as_ref()) {
            files.remove(&unescape(&remove.path));
        }
        let added = actions.into_iter().filter_map(|action| action.add).map(|add| add.file);
        let added = added.filter(|file| self.declaration.upserts || self.layout.signature.is_in(&file.path));
        files.extend(added.map(|file| (unescape(&file.path), TableFile::new(file))));
    }

    fn content_of(&self, commit: &Commit<TableFile>) -> Result<Bytes> {
        let now_ms = self.clock.wall() / 1000;
        let txn =
            |(id, version): &(String, i64)| json!({"txn": {"appId": id, "version": version, "lastUpdated": now_ms}});
        let removed = commit.removed.iter().chain(commit.updated.iter().map(|(old, _)| old));
        let added = commit.added.iter().chain(commit.updated.iter().map(|(_, new)| new));
        let mut actions: Vec<Value> = commit.markers.iter().map(txn).collect();
        actions.extend(removed.map(|file| self.with_stored_row_ids(file).remove_action(now_ms, !commit.is_compaction)));
        let mut added = Vec::from_iter(added.map(|file| self.with_stored_row_ids(file)));
        if self.assigns_row_ids() {
            actions.extend(row_ids::assign(&self.log, self.version, &mut added)?);
        }
        actions.extend(added.iter().map(|file| file.add_action(now_ms, !commit.is_compaction)));
        let only_inserts = commit.only_appends() && commit.added.iter().all(|file| file.add.deletion_vector.is_none());
        if !only_inserts && !commit.is_compaction && properties::is_enabled(&self.table, CHANGE_DATA_FEED) {
            let key = &self.declaration.key;
            actions.extend(change_files::write(&self.log, &self.table, &self.layout, key, &commit.row_changes)?);
        }
        let operation = if commit.is_compaction { "OPTIMIZE" } else { "STREAMING UPDATE" };
        let info = commit_info(operation, !commit.is_compaction && !self.declaration.upserts, &commit.id, now_ms);
        Ok(commit_content(with_timestamp(info, &self.log, &self.table, self.version)?, &actions))
    }
}

impl TableLog<TableFile> for DeltaLog {
    fn locate(&self, error: Error) -> Error {
        self.log.locate(error)
    }

    fn layout(&self) -> Arc<dyn TableLayout<TableFile>> {
        Arc::clone(&self.layout) as _
    }

    fn refresh(&mut self) -> Result<()> {
        let listing = self.log.list(self.version, &self.listing)?;
        if !listing.is_continued {
            self.check_id(&*self.log.snapshot(None)?)?;
        }
        let versions = listing.versions.clone();
        self.listing = listing;
        if versions.first() != Some(&self.version) {
            // The log was cleaned up or deleted, so a free version need not be the next one.
            self.reset_to(self.log.snapshot(None)?)?;
        }
        for version in self.version + 1..=versions.last().copied().unwrap_or(0) {
            let missing = || self.log.locate(Error::unavailable(format!("the log has no version {version}")));
            let actions = self.log.commit(version)?.ok_or_else(missing)?;
            self.report_rollback(self.rollbacks().detect(version, &actions));
            if actions.iter().any(Action::alters_table) {
                self.reset_to(self.log.snapshot(Some(version))?)?;
            }
            self.advance(version, actions);
        }
        Ok(())
    }

    fn has_commit(&mut self, id: &str) -> bool {
        self.doubtful.get(id) == Some(&true) && self.doubtful.remove(id).is_some()
    }

    fn marker(&self, name: &str) -> Option<i64> {
        *self.markers.get(name)?
    }

    fn known_markers(&self) -> Vec<(&str, i64)> {
        self.other_markers.iter().map(|(name, version)| (name.as_str(), *version)).collect()
    }

    fn try_commit(&mut self, commit: &Commit<TableFile>) -> Result<bool> {
        let (key, content) = (self.log.commit_key(self.version + 1), self.content_of(commit)?);
        self.doubtful.insert(commit.id.clone(), false);
        if !self.log.storage.create(&key, content.clone())? {
            return Ok(false);
        }
        self.doubtful.remove(&commit.id);
        self.advance(self.version + 1, parse_lines(&content)?);
        if commit.is_takeover {
            self.log.storage.check_conditional_writes(&key, content)?;
        }
        // A failure only leaves readers a longer log.
        if let Err(error) = checkpoint::write_if_due(&self.log, &self.table, &self.declaration.properties, self.version)
        {
            warn!(version = self.version, %error, "cannot write a checkpoint of the Delta log");
        }
        Ok(true)
    }

    fn files(&mut self) -> Result<Vec<TableFile>> {
        if self.files.is_none() {
            let mut files = self.log.files(self.log.snapshot(Some(self.version))?, true)?;
            if !self.declaration.upserts {
                files.retain(|file| self.layout.signature.is_in(&file.path));
            }
            self.files = Some(files.into_iter().map(|file| (unescape(&file.path), TableFile::new(file))).collect());
        }
        Ok(self.files.iter().flat_map(BTreeMap::values).cloned().collect())
    }

    fn exists(&self, file: &TableFile) -> Result<bool> {
        is_vacuumed(&self.log, &file.add).map(|is_gone| !is_gone)
    }

    fn discard(&self, file: &TableFile) -> Result<()> {
        keys_of(&self.log, &file.add.path, None)?.iter().try_for_each(|key| self.log.storage.delete(key))
    }

    fn read(&self, file: &TableFile, columns: &SchemaRef, consume: Consumer) -> Result<()> {
        let table = self.layout.columns().table.fields();
        let with_present_name =
            |column: &FieldRef| Arc::clone(table.iter().find(|now| id_of(now) == id_of(column)).unwrap_or(column));
        let columns: Fields = columns.fields().iter().map(with_present_name).collect();
        files::read(&self.log, &self.table, file, &Arc::new(Schema::new(columns)), consume)
    }

    fn deleted_rows(&self, file: &TableFile) -> Result<Positions> {
        deleted_rows(&self.log, file.add.deletion_vector.as_ref())
    }

    fn can_delete_rows(&self) -> bool {
        let features = self.table.table_configuration().protocol().writer_features().unwrap_or_default();
        features.contains(&TableFeature::DeletionVectors) && properties::is_enabled(&self.table, DELETION_VECTORS)
    }

    fn write_deletes(&self, files: &[Deleted<TableFile>]) -> Result<Vec<TableFile>> {
        files::write_vectors(&self.log, &self.layout.signature, files)
    }

    fn rewrite(&self, files: &[(TableFile, Positions)]) -> Result<TableFile> {
        rewrite(&self.log, &self.table, &self.layout, files)
    }

    fn compacts(&self) -> bool {
        // Without the property, only files with many deleted rows are rewritten.
        let is_unset = properties::values(&self.table, AUTO_COMPACT).next().is_none();
        properties::is_enabled(&self.table, AUTO_COMPACT) || (is_unset && self.declaration.upserts)
    }

    /// Rewritten rows would lose the ids on which readers of such a table rely.
    fn may_rewrite(&self, _file: &TableFile) -> bool {
        !properties::may_be_enabled(&self.table, ROW_TRACKING)
    }

    fn may_compact(&self, file: &TableFile) -> bool {
        self.layout.signature.is_in(&file.add.path)
            && properties::is_enabled(&self.table, AUTO_COMPACT)
            && self.may_rewrite(file)
    }

    fn clean_up(&mut self) -> Result<()> {
        let now = self.clock.wall();
        if !self.cleanup.is_due(now) {
            return Ok(());
        }
        self.refresh()?;
        self.cleanup.run(&self.log, &self.table, &self.layout.signature, now)
    }
}

/// The latest snapshot; none if the table is to be created.
pub(super) fn load(log: &Log, declaration: &Declaration, needs_markers: bool) -> Result<Option<SnapshotRef>> {
    let snapshot = if declaration.table.alters { log.latest()? } else { Some(log.snapshot(None)?) };
    let checked = match &snapshot {
        Some(snapshot) if needs_markers => check_marker_retention(snapshot),
        Some(_) => Ok(()),
        None => declaration.table.check_not_dropped(),
    };
    checked.map(|()| snapshot).map_err(|error| log.locate(error))
}

/// Alters the table of `snapshot` until it fits the declaration after a mirror's `changes`, and returns its new snapshot.
pub(super) fn alter_table(
    log: &Log,
    mut snapshot: SnapshotRef,
    declaration: &Declaration,
    changes: &[SchemaChange],
    clock: &Arc<dyn Clock>,
) -> Result<SnapshotRef> {
    for _ in 0..ALTER_ATTEMPTS_MAX {
        let actions =
            alter::next_actions(log, &snapshot, declaration, changes, clock).map_err(|error| log.locate(error))?;
        let Some(first) = actions.first() else { return Ok(snapshot) };
        let operation = if first["remove"].is_object() { "DELETE" } else { "UPDATE SCHEMA" };
        let info = commit_info(operation, false, &unique_token(), clock.wall() / 1000);
        let content = commit_content(with_timestamp(info, log, &snapshot, snapshot.version())?, &actions);
        log.storage.create(&log.commit_key(snapshot.version() + 1), content)?;
        snapshot = log.snapshot(None)?;
    }
    Err(log.locate(too_many_races()))
}

/// Refuses a table whose `txn` markers expire.
fn check_marker_retention(snapshot: &Snapshot) -> Result<()> {
    match properties::values(snapshot, MARKER_RETENTION).next().is_some() {
        false => Ok(()),
        true => Err(Error::invalid(format!(
            "{MARKER_RETENTION} expires the txn markers that keep rows from being written twice"
        ))
        .help("unset that property of the table; 'delivery' = 'at-least-once' needs no markers")),
    }
}

/// Creates version 0, unless another writer does. Refuses a directory that has other files.
fn create_table(log: &Log, declaration: &Declaration, now_ms: i64) -> Result<()> {
    let objects = log.storage.list(&log.directory, None)?;
    // VACUUM spares hidden names, but not those of partitions.
    let is_hidden = |name: &str| name.starts_with(['.', '_']) && !name.contains('=');
    let mut names =
        objects.iter().filter(|object| object.size > 0).filter_map(|object| object.key.strip_prefix(&log.directory));
    // The file may be of another worker, which has created the table meanwhile.
    if let Some(name) = names.find(|name| !name.split('/').any(is_hidden))
        && log.latest()?.is_none()
    {
        let error = Error::invalid(format!("there is no Delta table, but other files, such as \"{name}\""))
            .help("a new table would not have their rows, and VACUUM would delete them: choose an empty directory, or convert them with CONVERT TO DELTA");
        return Err(log.locate(error));
    }
    let info = commit_info("CREATE TABLE", true, &unique_token(), now_ms);
    let content = commit_content(info, &declaration.creation(now_ms)?.actions());
    match log.storage.create(&log.commit_key(0), content.clone())? {
        true => log.storage.check_conditional_writes(&log.commit_key(0), content),
        false => Ok(()),
    }
}

fn commit_info(operation: &str, is_blind_append: bool, id: &str, now_ms: i64) -> Value {
    json!({
        "timestamp": now_ms,
        "operation": operation,
        "operationParameters": {},
        "isBlindAppend": is_blind_append,
        "engineInfo": concat!("highwater/", env!("CARGO_PKG_VERSION")),
        "txnId": id,
    })
}

/// Adds an in-commit timestamp to the `info` of the commit after version `parent`, if the `table` has them. They must increase.
fn with_timestamp(mut info: Value, log: &Log, table: &Snapshot, parent: Version) -> Result<Value> {
    if properties::is_enabled(table, IN_COMMIT_TIMESTAMPS) {
        let actions = log.commit(parent)?.unwrap_or_default();
        let last = actions.iter().find_map(|action| action.commit_info["inCommitTimestamp"].as_i64());
        info["inCommitTimestamp"] = json!(info["timestamp"].as_i64().max(last.map(|last| last.saturating_add(1))));
    }
    Ok(info)
}

fn commit_content(info: Value, actions: &[Value]) -> Bytes {
    let info = json!({"commitInfo": info});
    [&info].into_iter().chain(actions).map(|action| action.to_string() + "\n").collect::<String>().into()
}
