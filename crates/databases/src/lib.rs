//! The connectors of databases: PostgreSQL, MySQL, Redis and Cassandra, each behind the cargo feature of its name.

pub mod cassandra;
#[cfg(any(feature = "mysql", feature = "postgres"))]
mod cdc;
pub mod database;
pub mod mysql;
pub mod postgres;
pub mod redis;
mod scan;
