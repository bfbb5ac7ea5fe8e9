//! `delta`: tables of Delta Lake, in a directory, an object store or HDFS.
//!
//! ```text
//! source: snapshot, then commits ─▶ a split for each data file ─▶ Parquet without the rows of its deletion vector
//! sink:   rows ─▶ Parquet files ─▶ the log's next version, created if absent: `add` and `remove` for files, `txn` for markers
//! ```
//! Delta's kernel library replays the log, reads deletion vectors and writes the log's checkpoints. Commits are written here: one that
//! loses a race needs to look at the commits in between, not at a new snapshot. Module `lake` has what is the same for Iceberg.

#[cfg(feature = "delta")]
mod alter;
#[cfg(feature = "delta")]
mod change_feed;
#[cfg(feature = "delta")]
mod change_files;
#[cfg(feature = "delta")]
mod checkpoint;
#[cfg(feature = "delta")]
mod cleanup;
#[cfg(feature = "delta")]
mod commit;
#[cfg(feature = "delta")]
mod engine;
#[cfg(feature = "delta")]
mod files;
#[cfg(feature = "delta")]
mod layout;
#[cfg(feature = "delta")]
mod log;
#[cfg(feature = "delta")]
mod properties;
#[cfg(feature = "delta")]
mod pruning;
#[cfg(feature = "delta")]
mod read;
#[cfg(feature = "delta")]
mod rewrite;
#[cfg(feature = "delta")]
mod rollback;
#[cfg(feature = "delta")]
mod row_ids;
#[cfg(feature = "delta")]
mod scan;
#[cfg(feature = "delta")]
mod schema;
#[cfg(feature = "delta")]
mod sink;
#[cfg(feature = "delta")]
pub mod source;
#[cfg(feature = "delta")]
mod statistics;

use highwater_connector::options::joined;
#[cfg(not(feature = "delta"))]
use not_built::sink_of_rows;
#[cfg(not(feature = "delta"))]
pub use not_built::{columns, source};
#[cfg(feature = "delta")]
use sink::sink_of_rows;
#[cfg(feature = "delta")]
pub use source::{columns, source};

use crate::file::sink::{OPEN_MAX, ROLLING_BYTES};
use crate::lake::evolution::{AUTO_CREATE, RENAMED_FROM};
use crate::lake::sink::{ROLLING_INTERVAL, SHUFFLE, UPSERT};
use crate::{file, storage};
use highwater_connector::formats::{PARQUET_COMPRESSION, PARQUET_GROUP_BYTES};
use highwater_connector::{
    Connector, ConnectorSpec, Context, OptionSpec, Options, Preset, Sample, Sink, SinkInput, Source, Table, Takes,
};
use highwater_core::error::Result;
use std::sync::Arc;

const PATH: OptionSpec = OptionSpec::both(
    "path",
    Takes::Text,
    Preset::Required,
    "the directory of the table; local, or a URL that begins with `s3://`, `gs://`, `az://` or `hdfs://`",
);

const FOLLOW: OptionSpec =
    OptionSpec::reading("scan.follow", Takes::Flag, Preset::Is("false"), "whether to keep reading new commits");

const FOLLOW_INTERVAL: OptionSpec = OptionSpec::reading(
    "scan.follow.interval",
    Takes::Duration,
    Preset::Is("1 s"),
    "how often `scan.follow` looks for new commits",
);

const VERSION: OptionSpec = OptionSpec::reading(
    "versionAsOf",
    Takes::Whole(0, i64::MAX as i128),
    Preset::None("the latest"),
    "the version whose snapshot is read",
);

const STARTING_VERSION: OptionSpec = OptionSpec::reading(
    "startingVersion",
    Takes::Form("number or `latest`"),
    Preset::None(""),
    "the first commit that `scan.follow` reads, instead of a snapshot; `latest` is the next one",
);

const IGNORE_DELETES: OptionSpec = OptionSpec::reading(
    "ignoreDeletes",
    Takes::Flag,
    Preset::Is("false"),
    "whether `scan.follow` skips commits that only remove files",
);

const SKIP_CHANGES: OptionSpec = OptionSpec::reading(
    "skipChangeCommits",
    Takes::Flag,
    Preset::Is("false"),
    "whether `scan.follow` skips all commits that delete or update rows",
);

const IGNORE_CHANGES: OptionSpec = OptionSpec::reading(
    "ignoreChanges",
    Takes::Flag,
    Preset::Is("false"),
    "whether `scan.follow` reads the files that deletes and updates rewrite; their unchanged rows are read again",
);

const CHANGE_FEED: OptionSpec = OptionSpec::reading(
    "readChangeFeed",
    Takes::Flag,
    Preset::Is("false"),
    "whether `scan.follow` reads updates and deletes too, as a changelog",
);

const PARTITION_ZONE: OptionSpec = OptionSpec::reading(
    "scan.partition.time-zone",
    Takes::Form("time zone"),
    Preset::Is("UTC"),
    "the writer's time zone, for values of `timestamp` partitions that have none in the log",
);

const PROPERTIES: OptionSpec = OptionSpec::writing(
    "delta.*",
    Takes::Text,
    Preset::None(""),
    "a property of a new table, such as `delta.logRetentionDuration`",
);

/// The options of the connector.
pub const OPTIONS: &[&OptionSpec] =
    &joined::<{ OWN_OPTIONS.len() + storage::options::OPTIONS.len() }>(&[OWN_OPTIONS, storage::options::OPTIONS]);

/// The connector `delta`.
pub struct DeltaConnector;

impl Connector for DeltaConnector {
    fn spec(&self) -> ConnectorSpec {
        ConnectorSpec {
            reads: true,
            writes: true,
            options: OPTIONS,
            ..ConnectorSpec::new("delta", "Delta Lake tables")
        }
    }

    fn source(&self, table: &Table, columns: &[usize]) -> Result<Arc<dyn Source>> {
        source(table, columns)
    }

    fn sink(&self, table: &Table, input: &SinkInput) -> Result<Arc<dyn Sink>> {
        sink_of_rows(table, input.updating)
    }

    fn sample(&self, options: &Options, _: usize, _: &Context) -> Result<Sample> {
        columns(options).map(Sample::Columns)
    }
}

/// The sink that `table` describes, for rows that are never retracted.
pub fn sink(table: &Table) -> Result<Arc<dyn Sink>> {
    sink_of_rows(table, false)
}

const OWN_OPTIONS: &[&OptionSpec] = &[
    &PATH,
    &FOLLOW,
    &FOLLOW_INTERVAL,
    &VERSION,
    &STARTING_VERSION,
    &IGNORE_DELETES,
    &SKIP_CHANGES,
    &IGNORE_CHANGES,
    &CHANGE_FEED,
    &crate::lake::split::WHOLE_COMMITS,
    &PARTITION_ZONE,
    &file::PARTITION,
    &AUTO_CREATE,
    &RENAMED_FROM,
    &UPSERT,
    &PROPERTIES,
    &ROLLING_BYTES,
    &ROLLING_INTERVAL,
    &OPEN_MAX,
    &SHUFFLE,
    &PARQUET_COMPRESSION,
    &PARQUET_GROUP_BYTES,
];

/// Rejects all tables: this build lacks the cargo feature `delta`.
#[cfg(not(feature = "delta"))]
mod not_built {
    use highwater_connector::{Options, Sink, Source, Table};
    use highwater_core::error::Result;
    use std::sync::Arc;

    /// Fails: this build has no Delta Lake.
    pub fn source(table: &Table, _columns: &[usize]) -> Result<Arc<dyn Source>> {
        Err(highwater_connector::not_built(&table.options, "delta"))
    }

    /// Fails: this build has no Delta Lake.
    pub fn sink_of_rows(table: &Table, _updating: bool) -> Result<Arc<dyn Sink>> {
        Err(highwater_connector::not_built(&table.options, "delta"))
    }

    /// Fails: this build has no Delta Lake.
    pub fn columns(options: &Options) -> Result<arrow::datatypes::SchemaRef> {
        Err(highwater_connector::not_built(options, "delta"))
    }
}
