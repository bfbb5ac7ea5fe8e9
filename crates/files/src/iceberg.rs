//! `iceberg`: tables of Apache Iceberg, in a REST catalog or in a directory.
//!
//! ```text
//! catalog ─▶ metadata: schemas, partition specs, snapshots ─▶ manifest list ─▶ manifests ─▶ data files, and delete files
//! source: the files of a snapshot, then those that later ones change ─▶ a split for each, without its deleted rows
//! sink:   Parquet files ─▶ manifests ─▶ a snapshot, if the table is still at its parent; markers are table properties
//! ```
//! Module `lake` has what is the same for Delta. docs/adr/0039 says why the format is implemented here.

#[cfg(feature = "iceberg")]
mod alter;
#[cfg(feature = "iceberg")]
mod catalog;
#[cfg(feature = "iceberg")]
mod cleanup;
mod conversion;
#[cfg(feature = "iceberg")]
mod deletes;
#[cfg(feature = "iceberg")]
mod layout;
#[cfg(feature = "iceberg")]
mod manifest;
#[cfg(feature = "iceberg")]
mod metadata;
mod options;
#[cfg(feature = "iceberg")]
mod partition;
#[cfg(feature = "iceberg")]
mod properties;
#[cfg(feature = "iceberg")]
mod pruning;
#[cfg(feature = "iceberg")]
mod read;
#[cfg(feature = "iceberg")]
mod references;
#[cfg(feature = "iceberg")]
mod retention;
#[cfg(feature = "iceberg")]
mod rollback;
#[cfg(feature = "iceberg")]
mod rows;
#[cfg(feature = "iceberg")]
mod scan;
#[cfg(feature = "iceberg")]
mod schema;
#[cfg(feature = "iceberg")]
mod sink;
#[cfg(feature = "iceberg")]
mod snapshot;
#[cfg(feature = "iceberg")]
mod source;
#[cfg(feature = "iceberg")]
mod statistics;
#[cfg(feature = "iceberg")]
mod table;
#[cfg(feature = "iceberg")]
mod values;

pub use options::OPTIONS;

use highwater_connector::{Connector, ConnectorSpec, Context, Options, Sample, Sink, SinkInput, Source, Table};
use highwater_core::error::Result;
use std::sync::Arc;

/// The connector `iceberg`.
pub struct IcebergConnector;

const SPEC: ConnectorSpec = ConnectorSpec {
    reads: true,
    writes: true,
    options: OPTIONS,
    ..ConnectorSpec::new("iceberg", "Apache Iceberg tables")
};

#[cfg(feature = "iceberg")]
impl Connector for IcebergConnector {
    fn spec(&self) -> ConnectorSpec {
        SPEC
    }

    fn source(&self, table: &Table, columns: &[usize]) -> Result<Arc<dyn Source>> {
        source::source(table, columns)
    }

    fn sink(&self, table: &Table, input: &SinkInput) -> Result<Arc<dyn Sink>> {
        sink::sink(table, input.updating)
    }

    fn sample(&self, options: &Options, _: usize, context: &Context) -> Result<Sample> {
        source::columns(options, context).map(Sample::Columns)
    }
}

#[cfg(not(feature = "iceberg"))]
impl Connector for IcebergConnector {
    fn spec(&self) -> ConnectorSpec {
        SPEC
    }

    fn source(&self, table: &Table, _: &[usize]) -> Result<Arc<dyn Source>> {
        Err(highwater_connector::not_built(&table.options, SPEC.name))
    }

    fn sink(&self, table: &Table, _: &SinkInput) -> Result<Arc<dyn Sink>> {
        Err(highwater_connector::not_built(&table.options, SPEC.name))
    }

    fn sample(&self, options: &Options, _: usize, _: &Context) -> Result<Sample> {
        Err(highwater_connector::not_built(options, SPEC.name))
    }
}
