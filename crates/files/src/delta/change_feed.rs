//! Reads commits as changes, by the rules of Delta's change data feed.
//!
//! A commit with `cdc` files has its changes there. Of any other they follow from its `add` and `remove` actions, so the table need not have
//! the feed enabled.

use super::log::{Action, DataFile, Log, Remove, RowIds};
use super::read::{Projection, Selection, deleted_rows, keys_of, read_rows};
use crate::file::partition::unescape;
use crate::lake::Consumer;
use crate::lake::changes::{ChangedFile, changed_files};
use highwater_core::error::{Error, Result};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The changes that one split reads from its file.
#[derive(Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Change {
    pub retracts: bool,
    rows: Rows,
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Rows {
    /// Those that are not in the file's deletion vector.
    #[default]
    Present,
    /// Those of them that are in this one, which the file has on the other side of the commit.
    DeletedBy(Value),
    /// Those of a `cdc` file whose type retracts a row, or adds one.
    OfFeed,
}

impl Change {
    /// True if all rows of the file are added.
    pub fn is_default(&self) -> bool {
        *self == Change::default()
    }

    /// True if the rows are those of the version before the commit, and so have its schema.
    pub fn is_of_earlier_version(&self) -> bool {
        self.retracts && self.rows != Rows::OfFeed
    }

    pub fn read(&self, log: &Log, projection: &Projection, file: &DataFile, consume: Consumer) -> Result<()> {
        let mut positions = deleted_rows(log, file.deletion_vector.as_ref())?;
        let selection = match &self.rows {
            Rows::Present => Selection::AllBut(&positions),
            Rows::DeletedBy(vector) => {
                positions = deleted_rows(log, Some(vector))? - positions;
                if positions.is_empty() {
                    return Ok(());
                }
                Selection::Only(&positions)
            }
            Rows::OfFeed if self.retracts => Selection::OfTypes(["delete", "update_preimage"]),
            Rows::OfFeed => Selection::OfTypes(["insert", "update_postimage"]),
        };
        read_rows(log, projection, file, &selection, consume)
    }
}

/// The files with the changes of a commit. Retractions come first, so that the new row of a key is its last change.
pub(super) fn changes(log: &Log, actions: Vec<Action>) -> Result<Vec<(DataFile, Change)>> {
    let (mut feed, mut removed, mut added) = (Vec::new(), Vec::new(), Vec::new());
    for action in actions {
        feed.extend(action.cdc);
        removed.extend(action.remove.filter(|remove| remove.data_change));
        added.extend(action.add.filter(|add| add.data_change).map(|add| add.file));
    }
    if !feed.is_empty() {
        let side = |retracts| feed.iter().map(move |file| (file.clone(), Change { retracts, rows: Rows::OfFeed }));
        return Ok(side(true).chain(side(false)).collect());
    }
    let removed: Vec<DataFile> = removed.into_iter().map(|remove| removed_file(log, remove)).collect::<Result<_>>()?;
    let change = |ChangedFile { file, other, retracts }: ChangedFile<DataFile>| {
        let rows = match other {
            Some(other) => Rows::DeletedBy(other.deletion_vector.clone()?),
            None => Rows::Present,
        };
        Some((file.clone(), Change { retracts, rows }))
    };
    Ok(changed_files(&removed, &added, |file| unescape(&file.path)).into_iter().filter_map(change).collect())
}

/// The changes that add all rows of `files`, or retract them.
pub(super) fn whole_files(files: Vec<DataFile>, retracts: bool) -> Vec<(DataFile, Change)> {
    files.into_iter().map(|file| (file, Change { retracts, rows: Rows::Present })).collect()
}

/// The file of `remove`, whose size and partition are optional in the log.
fn removed_file(log: &Log, Remove { path, size, partition_values, deletion_vector, .. }: Remove) -> Result<DataFile> {
    if partition_values.is_none()
        && !log.snapshot(None)?.table_configuration().metadata().partition_columns().is_empty()
    {
        let error = Error::invalid(format!(
            "the log removes \"{path}\" without its partition, so its rows cannot be retracted"
        ));
        return Err(error.help("set the table's delta.enableChangeDataFeed, and read it again from the start"));
    }
    let size = match size {
        Some(size) => size,
        // a file that is gone is reported when it is read
        None => log.storage.head(&keys_of(log, &path, None)?[0])?.map_or(0, |object| object.size),
    };
    let partition_values = partition_values.unwrap_or_default();
    Ok(DataFile { path, size, partition_values, deletion_vector, stats: None, row_ids: RowIds::default() })
}
