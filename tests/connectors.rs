//! Connectors against real servers. Those marked `slow` are left to `make test-connectors`.

#[cfg(feature = "cassandra")]
#[path = "connectors/cassandra.rs"]
mod cassandra;
#[path = "support/contract.rs"]
mod contract;
#[path = "connectors/http_sink.rs"]
mod http_sink;
#[cfg(all(feature = "delta", feature = "iceberg"))]
#[path = "support/iceberg.rs"]
mod iceberg;
#[path = "connectors/idempotent.rs"]
mod idempotent;
#[cfg(feature = "mysql")]
#[path = "connectors/mysql_changes.rs"]
mod mysql_changes;
#[cfg(feature = "mysql")]
#[path = "connectors/mysql_recovery.rs"]
mod mysql_recovery;
#[cfg(feature = "mysql")]
#[path = "connectors/mysql_tables.rs"]
mod mysql_tables;
#[cfg(feature = "redis")]
#[path = "connectors/redis.rs"]
mod redis;
#[path = "connectors/released.rs"]
mod released;
#[path = "connectors/runs.rs"]
mod runs;
#[path = "support/sources.rs"]
mod sources;
#[path = "connectors/stores.rs"]
mod stores;
#[path = "support/web.rs"]
mod web;
#[path = "connectors/webhooks.rs"]
mod webhooks;
