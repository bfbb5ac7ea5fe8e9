//! Schema changes of mirrored tables, described once for all sources and sinks (ADR 63).
//!
//! ```text
//! stored TableSchema ─┐             ┌─▶ SchemaChanges, which the sink applies to its target
//!                     ├─ Difference ┤
//! present TableSchema ┘             └─▶ a Resync, by which the runtime corrects the rows
//! ```

#[doc(hidden)]
pub mod stored_types;
pub mod type_names;

use arrow::datatypes::{DataType, Field, Fields};
use highwater_core::error::{Error, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use type_names::is_wider;

/// The cause of a refusal whose advice is to widen a column of the target. That keeps the rows, so nobody is advised to skip them.
#[derive(Debug)]
pub struct NarrowColumn;

impl NarrowColumn {
    /// True if `error` has this cause.
    pub fn is_cause_of(error: &Error) -> bool {
        std::error::Error::source(error).is_some_and(|cause| cause.is::<NarrowColumn>())
    }
}

impl std::fmt::Display for NarrowColumn {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the column is narrower than its declared type")
    }
}

impl std::error::Error for NarrowColumn {}

/// The definition of a mirrored table, as far as its copy depends on it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableSchema {
    /// The database's identity of the table, which survives a rename.
    pub id: Option<u64>,
    /// The columns that are copied.
    pub columns: Vec<ColumnSchema>,
    /// The names of the generated columns that are not copied.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub generated_columns: Vec<String>,
    /// The highest id that any column of the table has had.
    pub last_column_id: Option<u32>,
    /// The names of the key's columns.
    pub key: Vec<String>,
    /// A text that changes when the table is rewritten.
    pub storage: String,
    /// The partitions, by a text that changes when one is attached again.
    pub partitions: BTreeMap<String, Partition>,
    /// For a definition that was inferred from records: the options with which they are read by it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub options: BTreeMap<String, String>,
}

/// The cause of a split's error if its next records need this definition of their table. The split's position is before them.
#[derive(Debug)]
pub struct Outgrown(pub TableSchema);

impl Outgrown {
    /// The definition that `error` asks for.
    pub fn in_error(error: &Error) -> Option<&TableSchema> {
        std::error::Error::source(error)?.downcast_ref::<Outgrown>().map(|Outgrown(schema)| schema)
    }
}

impl std::fmt::Display for Outgrown {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the records have outgrown the inferred columns")
    }
}

impl std::error::Error for Outgrown {}

/// A column of a [`TableSchema`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColumnSchema {
    /// The database's identity of the column within its table, which survives a rename.
    pub id: Option<u32>,
    /// Its name.
    pub name: String,
    /// Its type in the pipeline.
    #[serde(with = "stored_types")]
    pub data_type: DataType,
    /// Its type in the database, with length and digits.
    pub source_type: String,
    /// False if it is NOT NULL.
    pub is_nullable: bool,
    /// True if the rows that existed when it was added got NULL, unless the table was rewritten.
    pub began_as_null: bool,
    /// A text that changes when the column is altered.
    pub altered_by: String,
}

impl ColumnSchema {
    /// A column that no database has declared.
    pub fn inferred(id: Option<u32>, name: &str, data_type: DataType) -> Self {
        let (name, source_type, altered_by) = (name.to_owned(), String::new(), String::new());
        ColumnSchema { id, name, data_type, source_type, is_nullable: true, began_as_null: true, altered_by }
    }
}

/// A partition of a [`TableSchema`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partition {
    /// A text that changes when the partition is truncated or rewritten.
    pub storage: String,
    /// False if it may have had rows when it was attached.
    pub began_empty: bool,
}

/// A change of a copy. New names, types and keys are those of the sink's own table. Changes sort in the order in which they are applied.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum SchemaChange {
    /// The copy was the target with this name.
    RenameTable(String),
    /// All rows are deleted, before a snapshot fills the copy again. A sink that can keep them until then gets
    /// [`SchemaChange::ReplaceRows`] instead.
    DeleteRows,
    /// A column gets another name, unless the copy has that one already.
    RenameColumn {
        /// The old name.
        from: String,
        /// The new name.
        to: String,
    },
    /// The column is added, with NULL in existing rows.
    AddColumn(String),
    /// The column is widened if it is too narrow. It keeps its values.
    WidenColumn(String),
    /// The column gets another type. All rows are written again, so values that cannot be converted may become NULL.
    ChangeType(String),
    /// The column gets another type and keeps its values, because no snapshot could bring them back. The change is refused if one of them
    /// would be altered.
    ConvertColumn(String),
    /// The primary key has other columns. It comes with [`SchemaChange::DeleteRows`] or [`SchemaChange::ReplaceRows`], if a snapshot
    /// can be taken.
    ChangeKey,
    /// The column may be NULL from now on, or is no longer written.
    AllowNull(String),
    /// The column is dropped. Only on the user's request.
    DropColumn(String),
    /// The column loses its values, because the table now has a generated column of this name. It is never stored as pending.
    ClearColumn(String),
    /// Another copy of the same mirror, the target with this name, is dropped. Only on the user's request.
    DropTable(String),
    /// The rows stay until their [replacement](crate::replacement), and need not fit the key. It is never stored as pending.
    ReplaceRows,
}

/// A sink that can alter its target.
pub trait Evolution {
    /// Applies `changes` in order. Called on worker 0, which may wait, before the sink is opened. A crash repeats the call, so changes
    /// that were made already, and those of a table or column that is missing, must be skipped.
    fn apply(&self, changes: &[SchemaChange]) -> Result<()>;
    /// The name by which changes refer to this target, if that is not its option `table-name`.
    fn target_name(&self) -> Option<String> {
        None
    }
    /// False if a renamed table starts a new copy, and leaves the old one like that of a dropped table.
    fn renames_tables(&self) -> bool {
        true
    }
    /// False if a column cannot keep its values when it is widened in this way. It then gets [`SchemaChange::ChangeType`].
    fn can_widen(&self, _from: &DataType, _to: &DataType) -> bool {
        true
    }
}

/// What it takes to correct the rows of a copy, from the cheapest to the most thorough.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Resync {
    /// The log has all changes.
    #[default]
    None,
    /// A snapshot is compared with the rows in state, and the differences are written.
    Compare,
    /// As `Compare`, but all rows are written, because the copy's values may differ from those in state.
    Rewrite,
    /// The state does not have the copy's keys. All rows of a snapshot are written, and all others are deleted.
    Refill,
}

/// The difference between two schemas of a table.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Difference {
    /// The changes of the copy.
    pub changes: Vec<SchemaChange>,
    /// The correction of its rows.
    pub resync: Resync,
    /// The event that has changed rows without logging them, if there was one.
    pub gap: Option<String>,
}

impl Difference {
    /// Compares two schemas. `present_name` follows the renames of a column that has no id.
    pub fn between(before: &TableSchema, now: &TableSchema, present_name: &dyn Fn(&str) -> String) -> Difference {
        let mut difference = Difference::default();
        if before.id != now.id {
            difference.note_gap("another table has taken its name".to_owned());
        }
        let is_rewritten = difference.compare_partitions(before, now) || before.storage != now.storage;
        let is_same_column = |old: &ColumnSchema, new: &ColumnSchema| match new.id {
            Some(_) if before.id == now.id => old.id == new.id,
            _ => present_name(&old.name) == new.name,
        };
        for new in &now.columns {
            let name = &new.name;
            let old = before.columns.iter().find(|old| is_same_column(old, new));
            match old {
                Some(old) if old.name == *name => {
                    if is_rewritten && old.altered_by != new.altered_by {
                        difference.note_gap(format!("column \"{name}\" was altered and the table rewritten"));
                    }
                    difference.compare_column(old, new, now);
                }
                None if !before.has_column(name) => {
                    let was_generated = before.generated_columns.iter().any(|old| present_name(old) == *name);
                    let is_new = !was_generated && (new.id.is_none() || new.id > before.last_column_id);
                    let is_null = new.began_as_null && is_new && !is_rewritten;
                    let resync = if is_null { Resync::None } else { Resync::Compare };
                    difference.add(SchemaChange::AddColumn(name.clone()), resync);
                }
                _ => {
                    let rename = old.map(|old| SchemaChange::RenameColumn { from: old.name.clone(), to: name.clone() });
                    difference.changes.extend(rename);
                    difference.replace_column(name, now);
                }
            }
        }
        for old in before.columns.iter().filter(|old| !now.has_column(&old.name)) {
            difference.changes.push(SchemaChange::AllowNull(old.name.clone()));
            difference.changes.push(SchemaChange::DropColumn(old.name.clone()));
        }
        if before.key != now.key {
            difference.add(SchemaChange::ChangeKey, Resync::Refill);
            difference.changes.extend(before.key.iter().cloned().map(SchemaChange::AllowNull));
        }
        difference
    }

    /// Notes that the copy may have other values, or another type, under the name of `column` of `table`.
    pub fn replace_column(&mut self, column: &str, table: &TableSchema) {
        self.changes.push(SchemaChange::AddColumn(column.to_owned()));
        self.add(SchemaChange::ChangeType(column.to_owned()), Resync::Rewrite);
        if table.key.iter().any(|name| name == column) {
            self.add(SchemaChange::ChangeKey, Resync::Refill);
        }
    }

    fn add(&mut self, change: SchemaChange, resync: Resync) {
        self.changes.push(change);
        self.resync = self.resync.max(resync);
    }

    fn note_gap(&mut self, event: String) {
        self.gap.get_or_insert(event);
        self.resync = self.resync.max(Resync::Compare);
    }

    /// Returns true if a partition was truncated or rewritten.
    fn compare_partitions(&mut self, before: &TableSchema, now: &TableSchema) -> bool {
        if before.partitions.keys().any(|id| !now.partitions.contains_key(id)) {
            self.note_gap("a partition was dropped or detached".to_owned());
        }
        let mut is_rewritten = false;
        for (id, partition) in &now.partitions {
            match before.partitions.get(id) {
                Some(old) => is_rewritten |= old.storage != partition.storage,
                None if partition.began_empty => {}
                None => self.note_gap("a partition was attached".to_owned()),
            }
        }
        if is_rewritten {
            self.resync = self.resync.max(Resync::Compare);
        }
        is_rewritten
    }

    fn compare_column(&mut self, old: &ColumnSchema, new: &ColumnSchema, table: &TableSchema) {
        if new.is_nullable && !old.is_nullable {
            self.changes.push(SchemaChange::AllowNull(new.name.clone()));
        }
        let has_same_type = old.data_type == new.data_type;
        if has_same_type && old.source_type == new.source_type {
            return;
        }
        let are_both = |is_of_kind: fn(&DataType) -> bool| is_of_kind(&old.data_type) && is_of_kind(&new.data_type);
        let are_comparable = has_same_type || are_both(DataType::is_integer) || are_both(DataType::is_decimal);
        let widen = SchemaChange::WidenColumn(new.name.clone());
        if are_comparable && is_wider(&new.source_type, &old.source_type) {
            self.add(widen, if has_same_type { Resync::None } else { Resync::Compare });
        } else if has_same_type && is_wider(&old.source_type, &new.source_type) {
            self.resync = self.resync.max(Resync::Compare);
        } else {
            self.replace_column(&new.name, table);
        }
    }
}

impl TableSchema {
    /// The definition with these inferred `columns`. They are never removed or reordered, so their positions are their ids.
    pub fn of_inferred(columns: &[Field]) -> Self {
        let column =
            |(id, field): (u32, &Field)| ColumnSchema::inferred(Some(id), field.name(), field.data_type().clone());
        TableSchema { columns: (1..).zip(columns).map(column).collect(), ..TableSchema::default() }
    }

    /// Its columns as fields.
    pub fn fields(&self) -> Fields {
        self.columns.iter().map(|column| Field::new(&column.name, column.data_type.clone(), true)).collect()
    }

    /// True if it has a column of this name.
    pub fn has_column(&self, name: &str) -> bool {
        self.columns.iter().any(|column| column.name == name)
    }
}
