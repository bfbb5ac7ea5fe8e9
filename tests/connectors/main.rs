//! Connectors against real servers.

#[cfg(feature = "cassandra")]
mod cassandra;
mod column_lists;
#[cfg(any(feature = "mysql", feature = "postgres"))]
mod diffs;
#[cfg(any(feature = "mysql", feature = "postgres"))]
mod events;
mod files;
mod http;
mod idempotent;
mod kafka;
#[cfg(any(feature = "mysql", feature = "postgres"))]
mod late_tables;
#[cfg(any(feature = "mysql", feature = "postgres"))]
mod migrations;
#[cfg(any(feature = "mysql", feature = "postgres"))]
mod mirror_migrations;
#[cfg(feature = "mysql")]
mod mysql;
mod outages;
mod outgrown;
#[cfg(feature = "postgres")]
mod postgres;
mod probes;
#[cfg(feature = "redis")]
mod redis;
mod released;
mod replacement;
mod runs;
#[cfg(any(feature = "mysql", feature = "postgres"))]
mod sql_targets;
mod start_positions;
mod starts;
mod stores;
#[path = "../support/mod.rs"]
mod support;
#[cfg(any(feature = "mysql", feature = "postgres"))]
mod target_keys;
mod variants;
