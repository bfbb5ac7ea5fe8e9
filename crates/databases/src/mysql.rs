//! `mysql`: a table of MySQL as a snapshot, followed by its changes from the binary log.
//!
//! The server keeps its log for a time and not for a reader, so nothing is reserved or confirmed there.

#[cfg(feature = "mysql")]
mod binlog;
#[cfg(feature = "mysql")]
mod catalog;
#[cfg(feature = "mysql")]
mod commits;
#[cfg(feature = "mysql")]
mod facts;
#[cfg(feature = "mysql")]
mod server;
#[cfg(feature = "mysql")]
pub mod source;
#[cfg(feature = "mysql")]
mod statement;
#[cfg(feature = "mysql")]
mod values;

use crate::scan::{CHANGES, COMMIT_TIME, DATABASE, HEARTBEAT, TABLE, TRUNCATE};
use highwater_connector::{Connector, ConnectorSpec, OptionSpec, Preset, Source, Table, Takes};
use highwater_core::error::Result;
use std::sync::Arc;

/// `url`: the address of the database.
pub const URL: OptionSpec = OptionSpec::both(
    "url",
    Takes::Secret,
    Preset::Required,
    "the address of the database: `mysql://host:3306/database`; behind `?` may stand `ssl-mode` and `ssl-ca`",
);

/// `table-name`: the table in the database.
pub const TABLE_NAME: OptionSpec =
    OptionSpec::both("table-name", Takes::Text, Preset::Required, "the table in that database");

/// `username`: the user that connects.
pub const USERNAME: OptionSpec =
    OptionSpec::both("username", Takes::Text, Preset::None("the one in `url`"), "the user that connects");

/// `password`: the password of the user.
pub const PASSWORD: OptionSpec = OptionSpec::both(
    "password",
    Takes::Secret,
    Preset::None(""),
    "its password, best by reference: `${env:MYSQL_PWD}`",
);

/// `scan.startup.mode`: where reading begins.
pub const STARTUP_MODE: OptionSpec = OptionSpec::reading(
    "scan.startup.mode",
    Takes::Choice(&["initial", "snapshot", "latest-offset"]),
    Preset::Is("initial"),
    "the table's rows and then its changes, the rows alone, or changes from now on",
);

/// The options of the connector.
pub const OPTIONS: &[&OptionSpec] =
    &[&URL, &TABLE_NAME, &USERNAME, &PASSWORD, &STARTUP_MODE, &CHANGES, &TRUNCATE, &HEARTBEAT];

/// The connector `mysql`.
pub struct MysqlConnector;

impl Connector for MysqlConnector {
    fn spec(&self) -> ConnectorSpec {
        ConnectorSpec {
            reads: true,
            metadata: &[COMMIT_TIME, DATABASE, TABLE],
            options: OPTIONS,
            ..ConnectorSpec::new("mysql", "Tables of MySQL, with their changes")
        }
    }

    fn source(&self, table: &Table, columns: &[usize]) -> Result<Arc<dyn Source>> {
        source(table, columns)
    }
}

/// The source that `table` describes. Its rows have `columns` and the key columns.
#[cfg(feature = "mysql")]
pub fn source(table: &Table, columns: &[usize]) -> Result<Arc<dyn Source>> {
    Ok(Arc::new(source::MysqlSource::new(table, columns)?))
}

/// Rejects `table`: this build lacks the cargo feature `mysql`.
#[cfg(not(feature = "mysql"))]
pub fn source(table: &Table, _columns: &[usize]) -> Result<Arc<dyn Source>> {
    Err(highwater_connector::not_built(&table.options, "mysql"))
}
