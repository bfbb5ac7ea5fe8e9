//! The sink of a Delta table.

use super::UPSERT;
use super::commit::{DeltaLog, check_marker_retention};
use super::files::TableFile;
use super::layout::Declaration;
use super::log::Log;
use crate::file::is_at_least_once;
use crate::lake::sink::{LakeSink, upsert_key};
use crate::lake::{TableFormat, TableLayout, TableLog};
use highwater_connector::{Sink, Table};
use highwater_core::error::Result;
use highwater_core::time::Clock;
use std::sync::Arc;
use tracing::warn;

/// The sink that `table` describes, for a query that is `updating` or not.
pub(super) fn sink_of_rows(table: &Table, updating: bool) -> Result<Arc<dyn Sink>> {
    let key = upsert_key(table, updating, &UPSERT)?;
    let format = DeltaFormat {
        declaration: Arc::new(Declaration::of(table, &key)?),
        needs_markers: !is_at_least_once(&table.options),
        ignores_key: key != table.primary_key && !table.options.is_given(&UPSERT),
    };
    Ok(Arc::new(LakeSink::new(format, table, key)?))
}

struct DeltaFormat {
    declaration: Arc<Declaration>,
    /// True for exactly once.
    needs_markers: bool,
    ignores_key: bool,
}

impl TableFormat for DeltaFormat {
    type File = TableFile;
    const HOW: &'static str = "commits with a txn marker";

    fn layout(&self, _clock: &Arc<dyn Clock>) -> Result<Arc<dyn TableLayout<TableFile>>> {
        let log = Log::open(&self.declaration.location)?;
        let snapshot = log.latest()?;
        let checked = snapshot.as_deref().filter(|_| self.needs_markers).map_or(Ok(()), check_marker_retention);
        let layout = checked.and(self.declaration.layout(snapshot.as_deref()));
        Ok(Arc::new(layout.map_err(|error| log.locate(error))?))
    }

    fn has_files(&self, _clock: &Arc<dyn Clock>) -> Result<bool> {
        let log = Log::open(&self.declaration.location)?;
        let Some(snapshot) = log.latest()? else { return Ok(false) };
        Ok(!log.files(snapshot, false)?.is_empty())
    }

    fn open(&self, markers: &[String], clock: &Arc<dyn Clock>) -> Result<Box<dyn TableLog<TableFile>>> {
        let log = DeltaLog::open(&self.declaration, markers, self.needs_markers, clock)?;
        if self.ignores_key {
            let path = format!("{}{}", self.declaration.location.origin, self.declaration.location.key);
            warn!(
                path,
                "rows with the same PRIMARY KEY are all appended; with 'write.upsert.enabled' = 'true' they replace each other"
            );
        }
        Ok(Box::new(log))
    }
}
