//! The options and metadata that the change streams of all databases have.

use arrow::datatypes::{DataType, TimeUnit};
use highwater_connector::{MetadataSpec, OptionSpec, Preset, Takes};

/// `scan.changes`: the kinds of changes that are read.
pub const CHANGES: OptionSpec = OptionSpec::reading(
    "scan.changes",
    Takes::Choice(&["all", "inserts"]),
    Preset::Is("all"),
    "with `inserts`, updates and deletes are ignored and the table is append-only, which suits event tables",
);

/// `scan.every-change`: whether copies in topics get an event for each change.
pub const EVERY_CHANGE: OptionSpec = OptionSpec::reading(
    "scan.every-change",
    Takes::Flag,
    Preset::Is("false"),
    "whether a copy in a Kafka topic with a Debezium format gets one event for each change, with `source` and `ts_ms`; otherwise quick changes of a row are merged",
);

/// `scan.truncate`: the treatment of TRUNCATE.
pub const TRUNCATE: OptionSpec = OptionSpec::reading(
    "scan.truncate",
    Takes::Choice(&["fail", "ignore"]),
    Preset::Is("fail"),
    "whether a `TRUNCATE` fails the pipeline or is ignored; if this is not set, a table with a `PRIMARY KEY` and a snapshot retracts its rows",
);

/// `scan.snapshot.version`: raising it takes a new snapshot.
pub const SNAPSHOT_VERSION: OptionSpec = OptionSpec::reading(
    "scan.snapshot.version",
    Takes::Whole(1, u32::MAX as i128),
    Preset::Is("1"),
    "increase this to take a new snapshot of a table with a `PRIMARY KEY`; only differences from the rows in state are sent downstream",
);

/// `scan.snapshot.resumable`: whether checkpoints are taken during the first snapshot.
pub const RESUMABLE: OptionSpec = OptionSpec::reading(
    "scan.snapshot.resumable",
    Takes::Flag,
    Preset::Is("false"),
    "whether checkpoints are taken during the initial snapshot, so that a restart resumes it; sinks then show a partial snapshot",
);

/// `scan.on-gap`: the treatment of changes that are missing from the log.
pub const ON_GAP: OptionSpec = OptionSpec::reading(
    "scan.on-gap",
    Takes::Choice(&["fail", "snapshot"]),
    Preset::Is("fail"),
    "whether a gap in the database's log fails the pipeline, or restarts it with a new snapshot of the table; in a mirror the default is `snapshot`",
);

/// `scan.keep`: the state that is kept of a table with a key.
pub const KEEP: OptionSpec = OptionSpec::reading(
    "scan.keep",
    Takes::Choice(&["rows", "keys"]),
    Preset::Is("rows"),
    "with `keys` only the `PRIMARY KEY` of each row is kept in state: for a table that is just copied into keyed sinks",
);

/// `heartbeat.interval`: how often the cursor of an idle table moves.
pub const HEARTBEAT: OptionSpec = OptionSpec::reading(
    "heartbeat.interval",
    Takes::Duration,
    Preset::Is("10 s"),
    "how often the log position advances while only other tables change",
);

/// The METADATA columns, under the names that they have in Flink CDC.
pub const COMMIT_TIME: MetadataSpec = MetadataSpec {
    name: "op_ts",
    data_type: || DataType::Timestamp(TimeUnit::Microsecond, Some("+00:00".into())),
    writable: false,
    about: "the time of the change; 1970-01-01 for rows of the initial snapshot, and the snapshot's time for differences that a later snapshot finds",
};
pub const DATABASE: MetadataSpec = MetadataSpec {
    name: "database_name",
    data_type: || DataType::Utf8,
    writable: false,
    about: "the table's database",
};
pub const SCHEMA: MetadataSpec = MetadataSpec { name: "schema_name", about: "the table's schema", ..DATABASE };
pub const TABLE: MetadataSpec = MetadataSpec { name: "table_name", about: "the table's name", ..DATABASE };
