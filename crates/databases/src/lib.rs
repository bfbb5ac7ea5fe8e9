//! The connectors of databases: PostgreSQL, MySQL, Redis and Cassandra, each behind the cargo feature of its name.

pub mod cassandra;
#[cfg(any(feature = "mysql", feature = "postgres"))]
mod cdc;
mod comparison;
pub mod database;
pub mod mysql;
pub mod postgres;
pub mod reconcile;
pub mod redis;
mod scan;
