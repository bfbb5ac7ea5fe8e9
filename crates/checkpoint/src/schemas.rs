//! The schemas with which the copies of mirrored tables were last written (ADR 63).
//!
//! Checkpoints would come too late, because a start alters the copies before its first one. Each generation writes an object of its own,
//! so a late write of a replaced generation cannot hide its successor's.

use crate::seal::{checksum, seal, unseal};
use crate::store::Store;
use highwater_connector::SplitStart;
use highwater_connector::catalog::KnownTable;
use highwater_connector::schema_change::{Resync, SchemaChange, TableSchema};
use highwater_connector::table_status::TableStatus;
use highwater_core::error::{Error, Result};
use highwater_plan::Target;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

const FOLDER: &str = "schemas";

/// Like the refusals, these objects sort after the records of all generations.
const GROWN: &str = "schemas/grown-";

/// All copies of a pipeline, and some that it no longer writes.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct StoredCopies {
    /// By the names of their sink steps.
    pub copies: BTreeMap<String, StoredCopy>,
}

/// The copy of one table.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct StoredCopy {
    /// The pipeline's name for the table that is read.
    pub source: String,
    /// Schema and name of that table in its database.
    pub table: (String, String),
    /// The name of the sink's target.
    pub target: String,
    /// The sink's option `table-name`, by which schema changes name the copy.
    pub table_name: String,
    /// The table's definition.
    pub schema: TableSchema,
    /// Whether the copy is still written.
    pub status: CopyStatus,
    /// The columns that the table has lost, and the copy may still have.
    pub former_columns: BTreeSet<String>,
    /// The changes that the target may still lack.
    pub pending: BTreeSet<SchemaChange>,
    /// Those of `former_columns` that the table has again as generated ones, until their values are cleared in the target.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub stale_columns: BTreeSet<String>,
    /// The generation that found the last change. Its checkpoints and all later ones have the rows of `schema`.
    pub changed_in: u64,
    /// The correction that the checkpoints from generation `resync_from` up to `changed_in` need.
    pub resync: Resync,
    /// The generation whose checkpoint was restored when the last change was found.
    pub resync_from: u64,
    /// True if that correction is a rewrite which checkpoints do not wait for. A checkpoint in which the table is absent still needs it.
    #[serde(default)]
    pub is_rewritten_later: bool,
    /// True if that correction is a refill which replaces all rows of the copy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_replaced: bool,
    /// For a table without snapshots: how far it had been copied when it was last left out of the mirror.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub positions: Vec<SplitStart>,
}

impl StoredCopy {
    /// All changes that the target may still lack, in the order in which they are applied.
    pub fn pending_changes(&self) -> Vec<SchemaChange> {
        let cleared = self.stale_columns.iter().cloned().map(SchemaChange::ClearColumn);
        self.pending.iter().cloned().chain(cleared).collect()
    }

    /// Fails if all rows of the copy are about to be deleted although its target `is_shared`.
    pub fn expect_rows_of_others_kept(&self, is_shared: bool) -> Result<()> {
        if is_shared && self.pending.contains(&SchemaChange::DeleteRows) {
            return Err(Error::invalid(
                "all rows of its copy have to be replaced, and that would delete the rows of others",
            )
            .help(
                "copy the table into a target of its own, or remove 'sink.shared' if the copy may lose its other rows",
            ));
        }
        Ok(())
    }

    /// The pending changes as a sink gets them. If the copy `is_replaced`, it keeps its rows until then.
    pub fn changes_to_apply(&self, is_replaced: bool) -> Vec<SchemaChange> {
        let mut changes = self.pending_changes();
        if is_replaced {
            changes.retain(|change| *change != SchemaChange::DeleteRows);
            changes.push(SchemaChange::ReplaceRows);
        }
        changes
    }
}

/// See [`StoredCopy::status`].
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CopyStatus {
    /// The pipeline writes it.
    #[default]
    Written,
    /// Its table was dropped, excluded or set aside.
    Abandoned,
    /// It was renamed or dropped in the target.
    Gone,
}

impl StoredCopies {
    /// The newest record from before `generation`.
    pub fn read(store: &Store, generation: u64) -> Result<Self> {
        let Some(path) = paths_before(store, generation)?.pop() else { return Ok(Self::default()) };
        let bytes = store.get(&path)?.ok_or_else(|| Error::unavailable("another run has just started"))?;
        let advice = "delete this object, and raise 'scan.snapshot.version' of the mirror";
        unseal(&bytes).map_err(|error| store.about(&path, error.help(advice)))
    }

    /// True if an earlier start has taken `target` for one of the copies.
    pub fn has_target(&self, target: &Target) -> bool {
        self.copies.values().any(|copy| copy.status != CopyStatus::Gone && target.has_name(&copy.target))
    }

    /// Stores the record of `generation`, before or after its changes `are_applied`, and deletes those of earlier generations.
    pub fn write(&self, store: &Store, generation: u64, are_applied: bool) -> Result<()> {
        store.put(&path(generation, are_applied), seal(self)?)?;
        paths_before(store, generation)?.iter().try_for_each(|path| store.delete(path))
    }
}

/// The definition that the records of a table need, which have outgrown its inferred columns.
#[derive(Serialize, Deserialize)]
struct GrownTable {
    table: String,
    schema: TableSchema,
}

/// The inferred definitions that the store has, by the pipeline's names for their tables: those of mirrored topics, and all that have grown.
pub fn read_known_tables(store: &Store) -> Result<BTreeMap<String, KnownTable>> {
    let mut known = BTreeMap::new();
    let copies = StoredCopies::read(store, u64::MAX)?.copies.into_values();
    for StoredCopy { source, schema, positions, .. } in copies.filter(|copy| !copy.schema.options.is_empty()) {
        known.insert(source, KnownTable { schema, positions });
    }
    for GrownTable { table, mut schema } in read_grown(store, &grown_paths(store, "")?)? {
        let KnownTable { schema: stored, .. } = known.entry(table).or_default();
        schema.options = std::mem::take(&mut stored.options).into_iter().chain(schema.options).collect();
        *stored = schema;
    }
    Ok(known)
}

/// Records that `table` needs this `schema`, unless `generation` has recorded one already. Returns false if an earlier generation has
/// asked for the same, so that planning again would not help.
pub fn record_growth(store: &Store, generation: u64, table: &str, schema: &TableSchema) -> Result<bool> {
    let prefix = format!("{}-", &checksum(table.as_bytes())[..16]);
    let own = format!("{GROWN}{prefix}{generation:020}");
    let mut earlier = grown_paths(store, &prefix)?;
    earlier.retain(|path| *path < own);
    if read_grown(store, &earlier)?.last().is_some_and(|last| last.schema == *schema) {
        return Ok(false);
    }
    store.create(&own, seal(&GrownTable { table: table.to_owned(), schema: schema.clone() })?)?;
    earlier.iter().try_for_each(|path| store.delete(path)).map(|()| true)
}

/// The records of growth whose names begin with `prefix`, the oldest of each table first.
fn grown_paths(store: &Store, prefix: &str) -> Result<Vec<String>> {
    let prefix = format!("{GROWN}{prefix}");
    Ok(store.list(FOLDER)?.into_iter().map(|entry| entry.path).filter(|path| path.starts_with(&prefix)).collect())
}

fn read_grown(store: &Store, paths: &[String]) -> Result<Vec<GrownTable>> {
    let read = |path: &String| {
        let bytes = store.get(path)?;
        bytes
            .map(|bytes| unseal(&bytes).map_err(|error| store.about(path, error.help("delete this object"))))
            .transpose()
    };
    Ok(store.concurrently(paths, read)?.into_iter().flatten().collect())
}

/// The refusals of targets to create or alter a copy, by the digests of the copies. Planning sets their tables aside.
pub fn read_refusals(store: &Store) -> Result<BTreeMap<String, TableStatus>> {
    let mut refusals = BTreeMap::new();
    let prefix = refusal_path("");
    for entry in store.list(FOLDER)? {
        if let Some(digest) = entry.path.strip_prefix(&prefix)
            && let Some(bytes) = store.get(&entry.path)?
        {
            let status = unseal(&bytes).map_err(|error| store.about(&entry.path, error.help("delete this object")))?;
            refusals.insert(digest.to_owned(), status);
        }
    }
    Ok(refusals)
}

/// Records that the target has refused the copy with this `digest`.
pub fn record_refusal(store: &Store, digest: &str, status: &TableStatus) -> Result<()> {
    store.create(&refusal_path(digest), seal(status)?).map(drop)
}

/// Lets the next start try the copy with this `digest` again.
pub fn delete_refusal(store: &Store, digest: &str) -> Result<()> {
    store.delete(&refusal_path(digest))
}

/// It sorts after the records of all generations, so that no release takes it for one of them.
fn refusal_path(digest: &str) -> String {
    format!("{FOLDER}/refused-{digest}")
}

fn path(generation: u64, are_applied: bool) -> String {
    format!("{FOLDER}/{generation:020}-{}.json", u8::from(are_applied))
}

fn paths_before(store: &Store, generation: u64) -> Result<Vec<String>> {
    let own = path(generation, false);
    Ok(store.list(FOLDER)?.into_iter().map(|entry| entry.path).filter(|path| *path < own).collect())
}
