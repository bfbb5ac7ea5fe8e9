//! A connection of a sink or a lookup, and what its errors mean for them.

use super::server::{Server, error_of, invalid_request};
use highwater_core::error::{Error, ErrorKind, Result};
use mysql::prelude::{FromRow, Queryable};
use mysql::{Conn, MySqlError, Params, Row, Value};
use std::time::Duration;

/// Codes without a class for a table that cannot be created or altered: it has too many columns, is a view, has too long a key, lacks a
/// required key, or a foreign key depends on the index or column.
const ABOUT_A_DEFINITION: [u16; 8] = [1117, 1347, 1709, 3750, 1553, 1832, 1833, 3780];

/// The server must refuse a value instead of cutting it, and write 0 as 0. Without gap locks shards do not wait for each other.
pub(super) const SETTINGS: [&str; 2] = [
    "SET sql_mode = 'STRICT_ALL_TABLES,NO_AUTO_VALUE_ON_ZERO,NO_ENGINE_SUBSTITUTION', foreign_key_checks = 1, unique_checks = 1",
    "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",
];

/// Codes of errors: a lock was not granted in time; a table does not exist; a subquery has several rows.
pub(super) const LOCK_WAIT_TIMEOUT: u16 = 1205;
pub(super) const NO_SUCH_TABLE: u16 = 1146;
pub(super) const SEVERAL_ROWS: u16 = 1242;

/// Codes of errors about a text that the character set of a column does not have.
pub(super) const FOREIGN_CHARACTERS: [u16; 6] = [1267, 1270, 1271, 1300, 3854, 3988];

/// Further codes of errors about a row, whose SQLSTATE does not say so: too large, cut, without a default, of the wrong type, without a
/// partition, against a CHECK.
const ABOUT_A_ROW: [u16; 6] = [1118, 1265, 1364, 1366, 1526, 3819];

/// A connection.
pub(super) struct Session {
    conn: Conn,
    /// Table, host and database, for messages.
    pub(super) place: String,
}

impl Session {
    /// Connects for `table`. A statement may take `timeout`.
    pub(super) fn open(server: &Server, table: &str, timeout: Duration) -> Result<Self> {
        let place = format!("table {table} at {}", server.display()?);
        let connected = server.connect_with_timeout(timeout).and_then(|mut conn| {
            SETTINGS.iter().try_for_each(|statement| conn.query_drop(statement)).map_err(classify)?;
            Ok(conn)
        });
        Ok(Session { conn: connected.map_err(|error| error.within(&place))?, place })
    }

    /// Runs a statement without parameters.
    pub(super) fn run(&mut self, statement: &str) -> Result<()> {
        self.conn.query_drop(statement).map_err(classify)
    }

    /// The number of rows that the last statement has changed.
    pub(super) fn affected_rows(&self) -> u64 {
        self.conn.affected_rows()
    }

    /// Runs statements without parameters in one round trip. The server stops at the first error.
    pub(super) fn run_all(&mut self, statements: &[String]) -> Result<()> {
        if statements.is_empty() {
            return Ok(());
        }
        let mut results = self.conn.query_iter(statements.join("; ")).map_err(classify)?;
        while let Some(mut rows) = results.iter() {
            rows.try_for_each(|row| row.map(drop)).map_err(classify)?;
        }
        Ok(())
    }

    /// Prepares a statement, for which the server checks the user's privileges. The driver keeps those that were used last.
    pub(super) fn prepare(&mut self, statement: &str) -> Result<()> {
        self.conn.prep(statement).map(drop).map_err(classify)
    }

    /// Passes the rows of `statement` to `take` as they arrive.
    pub(super) fn for_each_row(
        &mut self,
        statement: &str,
        parameters: impl Into<Params>,
        mut take: impl FnMut(Vec<Value>),
    ) -> Result<()> {
        let mut rows = self.conn.exec_iter(statement, parameters).map_err(classify)?;
        rows.try_for_each(|row| row.map(Row::unwrap).map(&mut take)).map_err(classify)
    }

    pub(super) fn query<T: FromRow>(&mut self, statement: &str, parameters: impl Into<Params>) -> Result<Vec<T>> {
        let rows = self.conn.exec_opt(statement, parameters).map_err(classify)?;
        rows.into_iter().map(|row| row.map_err(|error| Error::invalid(error.to_string()))).collect()
    }
}

/// Converts an error of the client library.
pub(super) fn classify(error: mysql::Error) -> Error {
    let mysql::Error::MySqlError(refusal) = error else { return error_of(error) };
    let code = refusal.code;
    let message = refusal.message.as_str();
    let converted = match (code, refusal.state.get(..2).unwrap_or_default()) {
        (SEVERAL_ROWS, _) => Error::data("another row has its value of a unique key"),
        // data exceptions, constraint violations, and signals of triggers
        (_, "22" | "23" | "45") => Error::data(message),
        _ if ABOUT_A_ROW.contains(&code) || FOREIGN_CHARACTERS.contains(&code) => Error::data(message),
        (1142 | 1143, _) => invalid_request(&refusal)
            .help("a lookup needs SELECT; a sink needs INSERT, and with a PRIMARY KEY also SELECT, UPDATE and DELETE"),
        (1665, _) => invalid_request(&refusal).help("SET GLOBAL binlog_format = 'ROW'"),
        _ if ABOUT_A_DEFINITION.contains(&code) => invalid_request(&refusal),
        (1095, _) | (_, "42") => invalid_request(&refusal),
        _ => Error::new(ErrorKind::Unavailable, message),
    };
    converted.caused_by(refusal)
}

/// The code of `error`, if it is the server's.
pub(super) fn code(error: &Error) -> Option<u16> {
    std::error::Error::source(error)?.downcast_ref::<MySqlError>().map(|refusal| refusal.code)
}
