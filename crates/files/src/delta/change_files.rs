//! Writes the `cdc` files of a commit of upserts, for a table with a change data feed.
//!
//! A key that the commit both deletes and adds is an update. Readers ignore the other actions of such a commit, so the files have its
//! insertions too.

use super::files::TableFile;
use super::layout::DeltaLayout;
use super::log::{Log, PartitionValues};
use super::read::{Projection, Selection, read_rows};
use super::schema::physical_schema;
use crate::file::upload::{Key, OpenPart};
use crate::lake::columns::keys_of;
use crate::lake::{RowChange, TableLayout};
use arrow::array::{ArrayRef, StringArray};
use arrow::datatypes::{DataType, Field, Schema};
use delta_kernel::Snapshot;
use highwater_core::batch::{batch_of, from_arrow};
use highwater_core::error::Result;
use highwater_format::parquet::ParquetWriter;
use serde_json::{Value, json};
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

/// Stores a file for each partition of the `changes`, and returns their actions. `key` has indexes of declared columns.
pub(super) fn write(
    log: &Log,
    table: &Snapshot,
    layout: &DeltaLayout,
    key: &[usize],
    changes: &[RowChange<TableFile>],
) -> Result<Vec<Value>> {
    let all = &layout.columns().table;
    let key = layout.columns().of_key(key)?.table;
    let updated = updated_keys(log, &Projection::new(log, table, &key)?, changes)?;
    let key = Vec::from_iter(key.fields().iter().filter_map(|field| all.index_of(field.name()).ok()));
    let stored = layout.stored_columns();
    let mut fields = all.project(&stored).map_err(from_arrow)?.fields().to_vec();
    fields.push(Arc::new(Field::new("_change_type", DataType::Utf8, true)));
    let schema = Arc::new(Schema::new(fields));
    let projection = Projection::new(log, table, all)?;
    let mut partitions: BTreeMap<&PartitionValues, Vec<&RowChange<TableFile>>> = BTreeMap::new();
    for change in changes {
        partitions.entry(&change.file.add.partition_values).or_default().push(change);
    }
    let mut actions = Vec::new();
    for (values, changes) in partitions {
        let mut part =
            OpenPart::new("", Box::new(ParquetWriter::new(&physical_schema(schema.fields()), &layout.parquet)?));
        for RowChange { file, rows, is_added } in changes {
            let [alone, in_update] =
                if *is_added { ["insert", "update_postimage"] } else { ["delete", "update_preimage"] };
            read_rows(log, &projection, &file.add, &Selection::Only(rows), &mut |rows| {
                let keys = keys_of(&rows.project(&key).map_err(from_arrow)?)?;
                let types = keys.iter().map(|key| if updated.contains(key) { in_update } else { alone });
                let mut columns: Vec<ArrayRef> = stored.iter().map(|column| Arc::clone(rows.column(*column))).collect();
                columns.push(Arc::new(StringArray::from_iter_values(types)));
                part.write(&batch_of(Arc::clone(&schema), columns, rows.num_rows())?)
            })?;
        }
        let mut part = part.finish()?;
        let path = format!("_change_data/{}", layout.signature.new_name("cdc", "parquet"));
        part.upload(&log.storage, &format!("{}{path}", log.directory))?;
        actions.push(json!({"cdc": {"path": path, "partitionValues": values, "size": part.size, "dataChange": false}}));
    }
    Ok(actions)
}

/// The keys that are both deleted and added.
fn updated_keys(log: &Log, key: &Projection, changes: &[RowChange<TableFile>]) -> Result<HashSet<Key>> {
    let mut deleted = HashSet::new();
    let mut added = HashSet::new();
    for RowChange { file, rows, is_added } in changes {
        let keys = if *is_added { &mut added } else { &mut deleted };
        read_rows(log, key, &file.add, &Selection::Only(rows), &mut |rows| {
            keys_of(&rows).map(|more| keys.extend(more))
        })?;
    }
    deleted.retain(|key| added.contains(key));
    Ok(deleted)
}
