//! The sink of a Delta table.

use super::commit::{DeltaLog, alter_table, load};
use super::files::TableFile;
use super::layout::Declaration;
use super::log::Log;
use super::properties;
use crate::file::is_at_least_once;
use crate::lake::evolution::DeclaredTable;
use crate::lake::removal::delete_table;
use crate::lake::sink::{LakeSink, UPSERT, upsert_key};
use crate::lake::{TableFormat, TableLayout, TableLog};
use highwater_connector::probe::Probe;
use highwater_connector::schema_change::SchemaChange;
use highwater_connector::{Sink, Table};
use highwater_core::error::Result;
use highwater_core::time::Clock;
use std::sync::Arc;

/// The sink that `table` describes, for a query that is `updating` or not.
pub(super) fn sink_of_rows(table: &Table, updating: bool) -> Result<Arc<dyn Sink>> {
    let mut key = upsert_key(table, updating)?;
    // A definition that forbids deletes has chosen to keep all rows of a key.
    if !updating
        && !table.options.is_given(&UPSERT)
        && properties::Declared::of(&table.options, false)?.is_append_only()
    {
        key.clear();
    }
    let format = DeltaFormat {
        declaration: Arc::new(Declaration::of(table, &key)?),
        needs_markers: !is_at_least_once(&table.options),
    };
    Ok(Arc::new(LakeSink::new(format, table, key)?))
}

struct DeltaFormat {
    declaration: Arc<Declaration>,
    /// True for exactly once.
    needs_markers: bool,
}

impl TableFormat for DeltaFormat {
    type File = TableFile;
    const HOW: &'static str = "commits with a txn marker";

    fn declared(&self) -> &DeclaredTable {
        &self.declaration.table
    }

    fn expected_layout(&self, _clock: &Arc<dyn Clock>) -> Result<Arc<dyn TableLayout<TableFile>>> {
        let declaration = &self.declaration;
        let log = Log::open(&declaration.location)?;
        let table = match load(&log, declaration, self.needs_markers)? {
            Some(snapshot) => declaration
                .definition(&snapshot)
                .and_then(|table| declaration.extended(&declaration.migrated(&table, &[])?)),
            None => declaration.creation(0),
        };
        Ok(Arc::new(table.and_then(|table| declaration.expected_layout(&table)).map_err(|error| log.locate(error))?))
    }

    fn layout(&self, _clock: &Arc<dyn Clock>) -> Result<Arc<dyn TableLayout<TableFile>>> {
        let log = Log::open(&self.declaration.location)?;
        let snapshot = log.snapshot(None)?;
        Ok(Arc::new(self.declaration.layout(&snapshot, None).map_err(|error| log.locate(error))?))
    }

    fn migrate(&self, changes: &[SchemaChange], clock: &Arc<dyn Clock>) -> Result<()> {
        let log = Log::open(&self.declaration.location)?;
        log.latest()?
            .map_or(Ok(()), |snapshot| alter_table(&log, snapshot, &self.declaration, changes, clock).map(drop))
    }

    fn copy_name(&self) -> String {
        format!("{}{}", self.declaration.location.origin, self.declaration.location.directory())
    }

    fn drop_copy(&self, name: &str, _clock: &Arc<dyn Clock>) -> Result<bool> {
        let location = &self.declaration.location;
        let Some(directory) = name.strip_prefix(&location.origin) else { return Ok(false) };
        delete_table(&location.connect()?, directory, "_delta_log/").map(|()| true)
    }

    fn all_markers(&self, _clock: &Arc<dyn Clock>) -> Result<Vec<(String, i64)>> {
        let log = Log::open(&self.declaration.location)?;
        log.latest()?.map_or(Ok(Vec::new()), |snapshot| log.transactions(&snapshot))
    }

    fn has_property(&self, name: &str, _clock: &Arc<dyn Clock>) -> Result<bool> {
        let snapshot = Log::open(&self.declaration.location)?.latest()?;
        Ok(snapshot.is_some_and(|snapshot| properties::values(&snapshot, name).next().is_some()))
    }

    fn has_files(&self, _clock: &Arc<dyn Clock>) -> Result<bool> {
        let log = Log::open(&self.declaration.location)?;
        let Some(snapshot) = log.latest()? else { return Ok(false) };
        Ok(!log.files(snapshot, false)?.is_empty())
    }

    fn open(&self, markers: &[String], clock: &Arc<dyn Clock>) -> Result<Box<dyn TableLog<TableFile>>> {
        Ok(Box::new(DeltaLog::open(&self.declaration, markers, self.needs_markers, clock)?))
    }

    fn describe_in(&self, probe: &mut Probe) {
        self.declaration.location.describe_in(probe);
    }
}
