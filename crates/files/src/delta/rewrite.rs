//! Rewrites data files: for a compaction, or to delete rows of a table without deletion vectors.

use super::files::TableFile;
use super::layout::DeltaLayout;
use super::log::Log;
use super::read::{Projection, Selection, read_rows};
use super::schema::physical_schema;
use crate::file::partition::unescape;
use crate::file::upload::OpenPart;
use crate::lake::{Positions, TableLayout};
use delta_kernel::Snapshot;
use highwater_core::batch::from_arrow;
use highwater_core::error::Result;
use highwater_format::parquet::ParquetWriter;
use std::sync::Arc;

/// Writes the remaining rows of `files`, with all columns of the table, into a new file beside the first.
pub(super) fn rewrite(
    log: &Log,
    table: &Snapshot,
    layout: &DeltaLayout,
    files: &[(TableFile, Positions)],
) -> Result<TableFile> {
    let first = &files[0].0.add;
    let columns = Arc::new(layout.columns().table.project(&layout.stored_columns()).map_err(from_arrow)?);
    let projection = Projection::new(log, table, &columns)?;
    let stored = physical_schema(columns.fields());
    let directory = unescape(&first.path[..first.path.rfind('/').map_or(0, |slash| slash + 1)]);
    // Another writer's path may be absolute, or have a random prefix under which nothing is vacuumed.
    let is_partition = directory.split_terminator('/').all(|name| name.contains('='));
    let directory = if is_partition { directory.as_str() } else { "" };
    let mut part = OpenPart::new(directory, Box::new(ParquetWriter::new(&stored, &layout.parquet)?));
    for (file, deleted) in files {
        let read = read_rows(log, &projection, &file.add, &Selection::AllBut(deleted), &mut |rows| part.write(&rows));
        read.map_err(|error| error.within(format!("file \"{}\"", file.add.path)))?;
    }
    layout.upload(&mut part.finish()?, &stored, first.partition_values.clone())
}
