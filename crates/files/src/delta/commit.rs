//! Appends files to a table. A commit is the log's next version, created only if absent.
//!
//! A publisher uses two `txn` markers. The version of `<shard>` is the last checkpoint that is in the table. That of
//! `<shard>/owner` counts the shard's publishers: a new one raises it first. A writer reads every commit before the one that it
//! creates, so an earlier publisher finds that it is fenced, and a commit of its that is still in flight finds its version taken.

use super::cleanup;
use super::layout::{Declaration, DeltaLayout};
use super::log::{Action, Listing, Log};
use super::statistics::{StatisticsColumns, statistics};
use crate::file::upload::{Destination, Part};
use crate::storage::unique_token;
use bytes::Bytes;
use delta_kernel::actions::Protocol;
use delta_kernel::table_configuration::TableConfiguration;
use delta_kernel::table_features::TableFeature;
use delta_kernel::{KernelResult, Snapshot, SnapshotRef, Version};
use highwater_connector::ShardName;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::fail;
use highwater_core::time::{Clock, Epoch, Micros};
use serde_json::{Value, json};
use std::sync::Arc;
use tracing::warn;

/// Number of races for a version that a commit may lose before it is reported as failed.
const ATTEMPTS_MAX: usize = 200;
/// Number of commits between checkpoints of the log, unless the table has `delta.checkpointInterval`.
const CHECKPOINT_INTERVAL: u64 = 10;
const EXPIRY_PROPERTY: &str = "delta.setTransactionRetentionDuration";

/// Writes the files and commits of one shard.
pub(super) struct Committer {
    log: Log,
    declaration: Arc<Declaration>,
    pub layout: Arc<DeltaLayout>,
    clock: Arc<dyn Clock>,
    table_id: String,
    checkpoint_interval: u64,
    statistics_columns: StatisticsColumns,
    /// The last version that was read or written.
    version: Version,
    listing: Listing,
    next_cleanup: Micros,
    /// None without checkpoints.
    markers: Option<Markers>,
    /// The id of the next commit, by which it is recognised if the response to it is lost.
    commit_id: String,
    /// The `add` actions of the next commit.
    added: Vec<Value>,
}

/// The two markers of a shard, each with its `appId` and its version in the table.
struct Markers {
    epoch: (String, Option<i64>),
    owner: (String, Option<i64>),
}

impl Committer {
    /// Opens the table, and creates it if there is none. With `shard`, that shard's earlier publishers are fenced.
    pub fn open(
        log: Log,
        declaration: &Arc<Declaration>,
        shard: Option<&ShardName>,
        clock: &Arc<dyn Clock>,
    ) -> Result<Committer> {
        let snapshot = match log.latest()? {
            Some(snapshot) => snapshot,
            None => {
                create_table(&log, declaration, clock.wall() / 1000)?;
                log.latest()?.ok_or_else(|| log.locate(Error::unavailable("another writer is creating the table")))?
            }
        };
        let markers = shard.map(|ShardName { pipeline, incarnation, table, shard }| {
            let id = format!("highwater/{pipeline}/{incarnation}/{table}/{shard}");
            Markers { owner: (format!("{id}/owner"), None), epoch: (id, None) }
        });
        let mut committer = Committer {
            layout: Arc::new(declaration.layout(Some(&snapshot)).map_err(|error| log.locate(error))?),
            log,
            declaration: Arc::clone(declaration),
            clock: Arc::clone(clock),
            table_id: snapshot.table_configuration().metadata().id().to_owned(),
            checkpoint_interval: CHECKPOINT_INTERVAL,
            statistics_columns: StatisticsColumns::of(&snapshot),
            version: snapshot.version(),
            listing: Listing::default(),
            next_cleanup: 0,
            markers,
            commit_id: unique_token(),
            added: Vec::new(),
        };
        committer.reset_to(&snapshot)?;
        committer.take_over()?;
        Ok(committer)
    }

    /// The last checkpoint whose rows are in the table.
    pub fn published(&self) -> Option<Epoch> {
        self.markers.as_ref()?.epoch.1?.try_into().ok()
    }

    fn owner(&self) -> Option<i64> {
        self.markers.as_ref()?.owner.1
    }

    fn take_over(&mut self) -> Result<()> {
        let Some(Markers { owner: (id, count), .. }) = &self.markers else { return Ok(()) };
        let content = self.append(vec![self.txn(id, count.map_or(0, |count| count + 1))])?;
        self.log.storage.check_conditional_writes(&self.log.commit_key(self.version), content)
    }

    fn check_id(&self, snapshot: &Snapshot) -> Result<()> {
        if snapshot.table_configuration().metadata().id() == self.table_id {
            return Ok(());
        }
        let error = Error::invalid("the table was replaced by another");
        Err(self.log.locate(error.help("put it back, or start the pipeline again to write to the new one")))
    }

    /// Resumes from `snapshot`, if the table can still take this writer's files.
    fn reset_to(&mut self, snapshot: &Snapshot) -> Result<()> {
        self.check_id(snapshot)?;
        let layout = self.declaration.layout(Some(snapshot)).map_err(|error| self.log.locate(error))?;
        if !layout.is_same(&self.layout) {
            let error = Error::invalid("columns that are written have changed").help("start the pipeline again");
            return Err(self.log.locate(error));
        }
        if let Some(Markers { epoch, owner }) = &mut self.markers {
            check_marker_retention(snapshot).map_err(|error| self.log.locate(error))?;
            for (id, version) in [epoch, owner] {
                *version = self.log.kernel.call(|engine| snapshot.get_app_id_version(id, engine))?;
            }
        }
        self.checkpoint_interval =
            snapshot.table_properties().checkpoint_interval.map_or(CHECKPOINT_INTERVAL, u64::from);
        self.statistics_columns = StatisticsColumns::of(snapshot);
        self.version = snapshot.version();
        Ok(())
    }

    /// Reads the commits after the known version. True if the pending commit is among them; it is then the known version.
    fn catch_up(&mut self) -> Result<bool> {
        let owner = self.owner();
        let listing = self.log.list(self.version, &self.listing)?;
        if !listing.is_continued {
            self.check_id(&*self.log.snapshot(None)?)?;
        }
        let versions = listing.versions.clone();
        self.listing = listing;
        if versions.first() != Some(&self.version) {
            // The log was cleaned up or deleted, so a free version need not be the next one.
            self.reset_to(&*self.log.snapshot(None)?)?;
        }
        for version in self.version + 1..=versions.last().copied().unwrap_or(0) {
            let missing = || self.log.locate(Error::unavailable(format!("the log has no version {version}")));
            let actions = self.log.commit(version)?.ok_or_else(missing)?;
            if actions.iter().any(Action::alters_table) {
                self.reset_to(&*self.log.snapshot(Some(version))?)?;
            }
            self.advance(version, actions.iter().map(|action| &action.txn));
            if actions.iter().any(|action| action.commit_info["txnId"] == self.commit_id) {
                return Ok(true);
            }
        }
        match self.owner() == owner {
            true => Ok(false),
            false => Err(self
                .log
                .locate(Error::new(ErrorKind::Fenced, "another run of the pipeline is writing the table now"))),
        }
    }

    /// Notes commit `version`, which has these `txn` actions.
    fn advance<'a>(&mut self, version: Version, txns: impl Iterator<Item = &'a Value>) {
        self.version = version;
        let Some(Markers { epoch, owner }) = &mut self.markers else { return };
        for txn in txns {
            for (_, version) in [&mut *epoch, &mut *owner].into_iter().filter(|(id, _)| txn["appId"] == *id) {
                *version = txn["version"].as_i64();
            }
        }
    }

    /// Commits `actions`, and returns the content of the commit.
    fn append(&mut self, actions: Vec<Value>) -> Result<Bytes> {
        let content = commit_content("STREAMING UPDATE", &self.commit_id, self.now_ms(), &actions);
        for _ in 0..ATTEMPTS_MAX {
            if !self.catch_up()? {
                if !self.log.storage.create(&self.log.commit_key(self.version + 1), content.clone())? {
                    continue;
                }
                self.advance(self.version + 1, actions.iter().map(|action| &action["txn"]));
            }
            self.commit_id = unique_token();
            self.added.clear();
            fail::point("publish.committed")?;
            // A failure only leaves readers a longer log.
            if let Err(error) = self.maintain_log() {
                warn!(version = self.version, %error, "cannot write a checkpoint of the Delta log, or clean it up");
            }
            return Ok(content);
        }
        Err(self.log.locate(Error::unavailable(format!("other writers took the next version {ATTEMPTS_MAX} times"))))
    }

    /// Writes a checkpoint of the log if one is due, and then deletes expired entries.
    fn maintain_log(&mut self) -> Result<()> {
        if !self.version.is_multiple_of(self.checkpoint_interval) {
            return Ok(());
        }
        let snapshot = self.log.snapshot(Some(self.version))?;
        let retention = cleanup::retention(&snapshot);
        self.log.kernel.call(|engine| without_row_rules(&snapshot)?.checkpoint(engine, None))?;
        let now = self.clock.wall();
        if let Some(retention) = retention.filter(|_| now >= self.next_cleanup) {
            self.next_cleanup = cleanup::delete_expired(&self.log, retention, now)?;
        }
        Ok(())
    }

    fn txn(&self, id: &str, version: i64) -> Value {
        json!({"txn": {"appId": id, "version": version, "lastUpdated": self.now_ms()}})
    }

    fn now_ms(&self) -> i64 {
        self.clock.wall() / 1000
    }
}

/// `snapshot` without the features that only restrict the values of new rows. Delta Kernel writes no checkpoint of a table with these, and
/// writer versions 3 to 6 imply them. A checkpoint copies its protocol from the log, so the table keeps them.
fn without_row_rules(snapshot: &Snapshot) -> KernelResult<SnapshotRef> {
    use TableFeature::{CheckConstraints, GeneratedColumns, IdentityColumns};
    let table = snapshot.table_configuration();
    let protocol = table.protocol();
    let protocol = match protocol.writer_features() {
        Some(features) => {
            let kept =
                features.iter().filter(|own| !matches!(own, CheckConstraints | GeneratedColumns | IdentityColumns));
            let readers = protocol.reader_features().map(<[_]>::to_vec);
            Protocol::try_new(
                protocol.min_reader_version(),
                protocol.min_writer_version(),
                readers,
                Some(kept.cloned()),
            )?
        }
        // the reader version 2 is for column mapping, which a table that is written does not use
        None => Protocol::try_new(1, 2, None::<Vec<TableFeature>>, None::<Vec<TableFeature>>)?,
    };
    let table = TableConfiguration::try_new(
        table.metadata().clone(),
        protocol,
        snapshot.table_root().clone(),
        snapshot.version(),
    )?;
    Ok(Arc::new(Snapshot::new(snapshot.log_segment().clone(), table)?))
}

impl Destination for Committer {
    fn upload(&mut self, part: &mut Part) -> Result<()> {
        let name = format!("{}part-{:05}-{}.parquet", part.directory, self.added.len(), self.commit_id);
        let add = json!({
            "path": url_encoded(&name),
            "partitionValues": self.layout.partition_values(&part.directory)?,
            "size": part.size,
            "modificationTime": self.now_ms(),
            "dataChange": true,
            "stats": statistics(part, &self.layout.stored, &self.statistics_columns)?,
        });
        part.upload(&self.log.storage, &format!("{}{name}", self.log.directory))?;
        self.added.push(json!({"add": add}));
        Ok(())
    }

    fn commit(&mut self, epoch: Option<Epoch>) -> Result<()> {
        let marker = self.markers.as_ref().zip(epoch).map(|(markers, epoch)| self.txn(&markers.epoch.0, epoch as i64));
        self.append(marker.into_iter().chain(self.added.clone()).collect()).map(drop)
    }
}

/// Refuses a table whose `txn` markers expire.
pub(super) fn check_marker_retention(snapshot: &Snapshot) -> Result<()> {
    match snapshot.metadata_configuration().contains_key(EXPIRY_PROPERTY) {
        false => Ok(()),
        true => Err(Error::invalid(format!(
            "{EXPIRY_PROPERTY} expires the txn markers that keep rows from being written twice"
        ))
        .help("unset that property of the table; 'delivery' = 'at-least-once' needs no markers, but commits in every epoch")),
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
    let content = commit_content("CREATE TABLE", &unique_token(), now_ms, &declaration.creation(now_ms));
    match log.storage.create(&log.commit_key(0), content.clone())? {
        true => log.storage.check_conditional_writes(&log.commit_key(0), content),
        false => Ok(()),
    }
}

fn commit_content(operation: &str, id: &str, now_ms: i64, actions: &[Value]) -> Bytes {
    let info = json!({"commitInfo": {
        "timestamp": now_ms,
        "operation": operation,
        "operationParameters": {},
        "isBlindAppend": true,
        "engineInfo": concat!("highwater/", env!("CARGO_PKG_VERSION")),
        "txnId": id,
    }});
    [&info].into_iter().chain(actions).map(|action| action.to_string() + "\n").collect::<String>().into()
}

/// Escapes only the characters that the path of a URL cannot have: delta-rs fails to compact a file whose path has `%2B` for `+`.
fn url_encoded(path: &str) -> String {
    let encode = |byte: u8| match byte.is_ascii_alphanumeric() || b"-._~/=!$&()+,;@".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    path.bytes().map(encode).collect()
}
