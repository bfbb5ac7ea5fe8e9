//! The sink of a Delta table: each worker writes files and commits of its own.

use super::PATH;
use super::commit::{Committer, check_marker_retention};
use super::layout::{Declaration, DeltaLayout};
use super::log::Log;
use crate::file::sink::Rolling;
use crate::file::upload::{Parts, UploadPublisher, UploadShard, commits_each_epoch};
use crate::storage::Location;
use arrow::datatypes::SchemaRef;
use highwater_connector::{Changes, Context, Publisher, Shard, ShardName, Sink, Stager, Staging, Table};
use highwater_core::batch::Batch;
use highwater_core::error::Result;
use highwater_format::column_mapping::renamed;
use std::sync::{Arc, Once};
use tracing::warn;

/// The sink that `table` describes.
pub fn sink(table: &Table) -> Result<Arc<dyn Sink>> {
    Ok(Arc::new(DeltaSink {
        location: Location::of(&table.options, &PATH)?,
        schema: Arc::clone(&table.schema),
        declaration: Arc::new(Declaration::of(table)?),
        rolling: Rolling::of_uploads(&table.options, true)?,
        each_epoch: commits_each_epoch(&table.options),
        has_primary_key: !table.primary_key.is_empty(),
        warned: Once::new(),
    }))
}

struct DeltaSink {
    location: Location,
    schema: SchemaRef,
    declaration: Arc<Declaration>,
    rolling: Rolling,
    each_epoch: bool,
    has_primary_key: bool,
    warned: Once,
}

impl DeltaSink {
    fn writer(&self, shard: Option<&ShardName>, context: &Context) -> Result<(Parts, Box<Committer>)> {
        let committer = Committer::open(Log::open(&self.location)?, &self.declaration, shard, &context.clock)?;
        if self.has_primary_key {
            self.warned.call_once(|| {
                let path = format!("{}{}", self.location.origin, self.location.key);
                warn!(path, "a Delta sink only appends: rows with the same PRIMARY KEY are all written");
            });
        }
        let parts = Parts::new(Arc::clone(&committer.layout) as _, Some(self.rolling.clone()), &context.clock);
        Ok((parts, Box::new(committer)))
    }
}

impl Sink for DeltaSink {
    fn single(&self) -> bool {
        false
    }

    fn open(&self, _shard: usize, _shards: usize, context: &Context) -> Result<Box<dyn Shard>> {
        let (parts, committer) = self.writer(None, context)?;
        Ok(Box::new(UploadShard::new(parts, committer, self.each_epoch)))
    }

    fn changes(&self) -> Changes {
        Changes::AppendOnly
    }

    fn staging(&self) -> Option<&dyn Staging> {
        Some(self)
    }
}

impl Staging for DeltaSink {
    fn how(&self) -> &'static str {
        "commits with a txn marker"
    }

    fn records(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn stager(&self, _shard: usize, _shards: usize, _context: &Context) -> Result<Box<dyn Stager>> {
        let log = Log::open(&self.location)?;
        let snapshot = log.latest()?;
        let layout = snapshot
            .as_deref()
            .map_or(Ok(()), check_marker_retention)
            .and(self.declaration.layout(snapshot.as_deref()));
        Ok(Box::new(DeltaStager { records: self.records(), layout: layout.map_err(|error| log.locate(error))? }))
    }

    fn publisher(&self, shard: &ShardName, context: &Context) -> Result<Box<dyn Publisher>> {
        let (parts, committer) = self.writer(Some(shard), context)?;
        let published = committer.published();
        Ok(Box::new(UploadPublisher::new(parts, committer, published)))
    }
}

/// Keeps rows that the table cannot take out of checkpoints.
struct DeltaStager {
    records: SchemaRef,
    layout: DeltaLayout,
}

impl Stager for DeltaStager {
    fn stage(&mut self, rows: Batch) -> Result<Batch> {
        self.layout.check(&rows)?;
        renamed(&rows, &self.records)
    }
}
