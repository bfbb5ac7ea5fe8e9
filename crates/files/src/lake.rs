//! What Delta and Iceberg tables have in common: Parquet files that never change, and a log of commits that add and remove them.
//!
//! ```text
//! each shard:  rows ─▶ Parts ─▶ TableLayout::store ─▶ Prepared
//! committer:   Prepared of all shards ─▶ Upserts: the rows that they replace ─▶ Commit ─▶ TableLog::try_commit
//!              after it: compaction, TableLog::clean_up
//! source:      a split for each data file, read on a thread
//! ```
//! A format implements the traits below. Fencing, retries after a lost race, upserts and the choice of files to compact are here, once.

pub mod binding;
pub mod changes;
pub mod columns;
mod committer;
mod compaction;
mod current_layout;
pub mod deletion_vectors;
pub mod evolution;
pub mod fields;
mod key_index;
pub mod parquet_file;
pub mod pruning;
pub mod read_schema;
pub mod removal;
mod signature;
pub mod sink;
pub mod split;
mod upserts;
mod writer;

pub use signature::Signature;

use crate::file::upload::{Layout, Part};
use crate::storage::Storage;
use arrow::array::ArrayRef;
use arrow::datatypes::{DataType, SchemaRef};
use columns::Columns;
use evolution::DeclaredTable;
use highwater_connector::probe::Probe;
use highwater_connector::schema_change::SchemaChange;
use highwater_core::batch::Batch;
use highwater_core::error::{Error, Result};
use highwater_core::time::{Clock, Micros};
use roaring::RoaringTreemap;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::HashSet;
use std::sync::Arc;
use tracing::warn;

pub const HOUR: Micros = 3_600_000_000;
/// The age from which a file that no commit has added is deleted. A younger one may be about to be committed.
pub const ORPHAN_AGE: Micros = 72 * HOUR;
/// Time between searches for such files, each of which lists the whole table.
pub const ORPHAN_INTERVAL: Micros = 24 * HOUR;

/// The beginning of the names of all markers.
pub const MARKER_PREFIX: &str = "highwater/";
/// The end of the name of the marker that counts the committers of a shard.
pub const OWNER_SUFFIX: &str = "/owner";

/// Numbers of rows in a data file, from 0.
pub type Positions = RoaringTreemap;

/// Takes the batches of a file, one after the other.
pub type Consumer<'a> = &'a mut dyn FnMut(Batch) -> Result<()>;

/// A table that a sink writes, as its definition describes it.
pub trait TableFormat: Send + Sync + 'static {
    /// The description of its data files.
    type File: DataFile;
    /// The mechanism of exactly once, for EXPLAIN.
    const HOW: &'static str;
    fn declared(&self) -> &DeclaredTable;
    /// The layout that the table will have after [`TableFormat::open`]. Its new fields may then get other ids.
    fn expected_layout(&self, clock: &Arc<dyn Clock>) -> Result<Arc<dyn TableLayout<Self::File>>>;
    /// The layout of the table as it is.
    fn layout(&self, clock: &Arc<dyn Clock>) -> Result<Arc<dyn TableLayout<Self::File>>>;
    /// False if a mirror's column cannot keep its values in this change of type.
    fn can_widen(&self, _from: &DataType, _to: &DataType) -> bool {
        true
    }
    /// Applies a mirror's `changes`, if the table exists.
    fn migrate(&self, changes: &[SchemaChange], clock: &Arc<dyn Clock>) -> Result<()>;
    /// The name by which another copy of the same mirror can [drop](TableFormat::drop_copy) the table.
    fn copy_name(&self) -> String;
    /// Drops the table called `name`. False if it is in another catalog or store.
    fn drop_copy(&self, name: &str, clock: &Arc<dyn Clock>) -> Result<bool>;
    /// True if the table exists and has data files.
    fn has_files(&self, clock: &Arc<dyn Clock>) -> Result<bool>;
    /// The names and values of the markers of all writers. It creates no table.
    fn all_markers(&self, clock: &Arc<dyn Clock>) -> Result<Vec<(String, i64)>>;
    /// True if the table exists and has a property of this `name`.
    fn has_property(&self, name: &str, clock: &Arc<dyn Clock>) -> Result<bool>;
    /// Notes the address and the identity in `probe`.
    fn describe_in(&self, probe: &mut Probe);
    /// Opens the table for commits with these `markers`, after it is created or altered to fit the declaration.
    fn open(&self, markers: &[String], clock: &Arc<dyn Clock>) -> Result<Box<dyn TableLog<Self::File>>>;
}

/// A data file with its deletes, as of one version of the table.
pub trait DataFile: Clone + Send + Sync + Serialize + DeserializeOwned + 'static {
    /// Identifies the file within its table.
    fn path(&self) -> &str;
    /// Equal for the files of one partition.
    fn partition(&self) -> String;
    fn size(&self) -> u64;
    /// The number of rows, with the deleted ones.
    fn rows(&self) -> u64;
    /// The number of rows that are deleted by position, as far as the log tells.
    fn deleted_count(&self) -> u64;
    /// Changes whenever the rows change that are deleted by position.
    fn deletes_version(&self) -> String;
    /// True if other engines may mishandle the file's path, so that compaction has to move its rows.
    fn has_unsafe_path(&self) -> bool {
        false
    }
}

/// Turns declared rows into data files of a table.
pub trait TableLayout<F>: Layout {
    fn columns(&self) -> &Columns;
    /// Refuses rows that cannot be written.
    fn check(&self, rows: &Batch) -> Result<()>;
    /// Columns that are equal for the `rows` of one partition; none without partitions.
    fn partition_keys(&self, rows: &Batch) -> Result<Vec<ArrayRef>>;
    /// The size of data files that the table's properties ask for.
    fn target_bytes(&self) -> Option<u64>;
    /// Uploads `part` as a new data file.
    fn store(&self, part: &mut Part) -> Result<F>;
    /// The store and the key of a temporary file beside the data files. `token` makes its name unique.
    fn temporary_file(&self, token: &str) -> Result<(Storage, String)>;
}

/// The log of a table, as of the version that was last read or written.
pub trait TableLog<F>: Send + Sync {
    /// Adds the table's place to `error`.
    fn locate(&self, error: Error) -> Error;
    /// The layout for new files.
    fn layout(&self) -> Arc<dyn TableLayout<F>>;
    /// Moves to the latest version.
    ///
    /// # Errors
    /// If the table was replaced, or files of an earlier layout no longer fit.
    fn refresh(&mut self) -> Result<()>;
    /// True if an attempt at the commit with `id` has succeeded, although [`TableLog::try_commit`] did not say so.
    fn has_commit(&mut self, id: &str) -> bool;
    fn marker(&self, name: &str) -> Option<i64>;
    /// Markers of any pipeline: at least those of others that have moved since the table was opened.
    fn known_markers(&self) -> Vec<(&str, i64)>;
    /// Makes `commit` the next version. False if another writer was first.
    fn try_commit(&mut self, commit: &Commit<F>) -> Result<bool>;
    /// Records the declared key in a table that has [given up](evolution::SchemaEditor::release_key) its former one. All rows fit it now.
    fn declare_key(&mut self) -> Result<()> {
        Ok(())
    }

    /// The data files. If the sink only appends, those that it [may not compact](TableLog::may_compact) may be missing.
    fn files(&mut self) -> Result<Vec<F>>;
    /// True if the data of `file` is in the store.
    fn exists(&self, file: &F) -> Result<bool>;
    /// Deletes the data of `file`, which no version has.
    fn discard(&self, file: &F) -> Result<()>;
    /// Reads the `columns`, which are the table's, of all rows of `file`, with the deleted ones.
    fn read(&self, file: &F, columns: &SchemaRef, consume: Consumer) -> Result<()>;
    fn deleted_rows(&self, file: &F) -> Result<Positions>;
    /// False if rows can only be deleted by [rewriting](TableLog::rewrite) their file.
    fn can_delete_rows(&self) -> bool;
    /// Stores all deleted rows of each file, and returns the files with these deletes.
    fn write_deletes(&self, files: &[Deleted<F>]) -> Result<Vec<F>>;
    /// Writes the remaining rows of `files`, which are of one partition, into a new file.
    fn rewrite(&self, files: &[(F, Positions)]) -> Result<F>;

    /// True if this sink compacts files at all.
    fn compacts(&self) -> bool;
    /// True if `file` can be rewritten without its deleted rows, whoever wrote it.
    fn may_rewrite(&self, file: &F) -> bool;
    /// True if `file` is Highwater's own, and may also be merged with others.
    fn may_compact(&self, file: &F) -> bool;
    /// Removes expired versions and the files that nothing refers to, as far as that is due.
    fn clean_up(&mut self) -> Result<()>;
}

/// A data file, and all its rows that are to be deleted.
pub struct Deleted<F> {
    pub file: F,
    /// The number of its rows.
    pub rows: u64,
    pub positions: Positions,
}

/// The rows of a data file that upserts add to a table, or delete from it.
pub struct RowChange<F> {
    pub file: F,
    pub rows: Positions,
    pub is_added: bool,
}

/// A change of a table.
pub struct Commit<F> {
    /// The same for all attempts at it.
    pub id: String,
    /// True if the table has the same rows afterwards.
    pub is_compaction: bool,
    /// True if the commit only fences earlier writers.
    pub is_takeover: bool,
    pub added: Vec<F>,
    pub removed: Vec<F>,
    /// Files that get other deletes: as they are, and as they will be.
    pub updated: Vec<(F, F)>,
    /// The effect of upserts, for a change feed.
    pub row_changes: Vec<RowChange<F>>,
    pub markers: Vec<(String, i64)>,
}

impl<F> Commit<F> {
    pub fn new(id: &str) -> Self {
        Commit {
            id: id.to_owned(),
            is_compaction: false,
            is_takeover: false,
            added: Vec::new(),
            removed: Vec::new(),
            updated: Vec::new(),
            row_changes: Vec::new(),
            markers: Vec::new(),
        }
    }

    /// True if the commit deletes no row and replaces no file.
    pub fn only_appends(&self) -> bool {
        self.removed.is_empty() && self.updated.is_empty()
    }
}

/// Logs each warning about the maintenance of a table once, although its cause is found again after every commit.
pub struct Warnings {
    table: String,
    logged: HashSet<String>,
}

impl Warnings {
    pub fn new(table: String) -> Warnings {
        Warnings { table, logged: HashSet::new() }
    }

    pub fn log(&mut self, message: &str) {
        if self.logged.insert(message.to_owned()) {
            warn!(table = self.table, "{message}");
        }
    }
}

/// The warning for a table property that controls deletion and cannot be parsed.
pub fn invalid_property(name: &str, value: &str, expected: &str) -> String {
    format!(
        "nothing is deleted, because the table property {name} has the invalid value {value:?}: set it to {expected}"
    )
}

/// The warning for a property that the definition sets, and an existing table has otherwise.
pub fn differing_property(name: &str, declared: &str, stored: Option<&str>) -> String {
    format!("{name} is {declared} in the definition, but {} in the table", stored.map_or("not set", str::trim))
}

/// Parses a Boolean table property. Spark accepts any case.
pub fn parse_flag(text: &str) -> Option<bool> {
    text.trim().to_ascii_lowercase().parse().ok()
}

/// Reports that `table` has lost commits of the sink. `event` completes "the table".
pub fn warn_of_rollback(table: &str, event: &str) {
    warn!(
        table,
        "the table {event}, which undid changes that this pipeline had written; they are not written again unless you start the \
        pipeline from a savepoint before them, or reprocess its input"
    );
}

/// The error of a reader or writer that finds another table in the place of its own.
pub fn replaced(help: &str) -> Error {
    Error::invalid("the table was replaced by another").help(help)
}
