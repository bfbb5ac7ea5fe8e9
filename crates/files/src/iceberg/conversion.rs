//! Gives columns types that Iceberg cannot promote them to, by writing all data files again.
//!
//! A converted field gets a new id, so the earlier snapshots stay readable. The schema and the files change in one commit.

use super::deletes::{DeleteCache, deleted_positions};
use super::layout::IcebergLayout;
use super::manifest::read_list;
use super::metadata::{Change, MAIN, Metadata, Properties};
use super::properties::can_write_all_columns;
use super::read::FileReader;
use super::rows::{lineage_fields, read_present};
use super::scan::ManifestCache;
use super::schema::Field;
use super::snapshot::Parent;
use crate::file::upload::OpenPart;
use crate::lake::Commit;
use crate::lake::columns::convert_exactly;
use crate::storage::unique_token;
use arrow::datatypes::{Fields, Schema};
use highwater_core::error::{Error, Result};
use highwater_format::parquet::ParquetWriter;
use std::sync::Arc;
use tracing::info;

/// The snapshot that has the rows of `base` in the schema and the `layout` of `next`; none if there are no rows. `former` has the columns
/// of `next` with the ids and types that they have in the present files.
pub(super) fn rewrite_all(
    base: &Metadata,
    next: &Metadata,
    former: Vec<Field>,
    layout: &IcebergLayout,
) -> Result<Option<Change>> {
    let table = &layout.table;
    let manifests = base.head(MAIN).map_or(Ok(Vec::new()), |snapshot| read_list(table, snapshot))?;
    let mut cache = ManifestCache::default();
    cache.load(table, &manifests, |_| true)?;
    let removed = cache.table_files(base)?;
    if removed.is_empty() {
        return Ok(None);
    }
    if !can_write_all_columns(base) {
        return Err(Error::invalid(
            "a column needs another type, and the table has others that cannot be written again",
        )
        .help("write the copy to a new table"));
    }
    info!(table = table.describe(), files = removed.len(), "rewriting the table for its new definition");

    let lineage = if base.format_version >= 3 { lineage_fields().to_vec() } else { Vec::new() };
    let read = [former, lineage.clone()].concat();
    let written =
        Arc::new(Schema::new(next.schema().fields.iter().chain(&lineage).map(Field::to_written).collect::<Fields>()));
    let (reader, deletes) = (FileReader { table, metadata: base }, DeleteCache::default());
    let mut added = Vec::new();
    for file in &removed {
        let mut part = OpenPart::new("", Box::new(ParquetWriter::with_properties(&written, layout.parquet.clone())?));
        let deleted = deleted_positions(reader, file, &deletes)?;
        let mut has_rows = false;
        read_present(reader, file, &read, &deleted, &deletes, &mut |rows| {
            has_rows |= rows.num_rows() > 0;
            part.write(&convert_exactly(&rows, &written)?)
        })?;
        if has_rows {
            added.push(layout.upload(&mut part.finish()?, next, file.data.spec_id, file.data.partition.clone())?);
        }
    }
    let commit = Commit { added, removed, is_compaction: true, ..Commit::new(&unique_token()) };
    let new = Parent { table, metadata: next, manifests: &manifests, cache: &cache }
        .write_child(&commit, &layout.signature)?;
    Ok(Some(Change::AddSnapshot(Arc::new(new.snapshot), Properties::new())))
}
