//! Rewrites data files: for a compaction, or to delete rows of a table without deletion vectors.

use super::files::TableFile;
use super::layout::DeltaLayout;
use super::log::Log;
use super::read::{Projection, Selection, read_rows};
use crate::file::partition::unescape;
use crate::file::upload::OpenPart;
use crate::lake::Positions;
use arrow::datatypes::{Fields, Schema};
use delta_kernel::Snapshot;
use delta_kernel::engine::arrow_conversion::TryFromKernel;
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
    let all = Schema::try_from_kernel(table.schema().as_ref()).map_err(from_arrow)?;
    let partition_columns = table.table_configuration().metadata().partition_columns();
    let stored: Fields =
        all.fields().iter().filter(|field| !partition_columns.contains(field.name())).cloned().collect();
    let stored = Arc::new(Schema::new(stored));
    let projection = Projection::new(log, table, &stored)?;
    let directory = unescape(&first.path[..first.path.rfind('/').map_or(0, |slash| slash + 1)]);
    let mut part = OpenPart::new(&directory, Box::new(ParquetWriter::new(&stored, &layout.parquet)?));
    for (file, deleted) in files {
        let read = read_rows(log, &projection, &file.add, &Selection::AllBut(deleted), &mut |rows| part.write(&rows));
        read.map_err(|error| error.within(format!("file \"{}\"", file.add.path)))?;
    }
    layout.upload(&mut part.finish()?, &stored, first.partition_values.clone())
}
