//! Connections through a pool, such as PgBouncer in transaction mode, where each transaction may get another session of the server.
//!
//! A pool shows itself by announcing a process id of its own. Such a connection leaves nothing in a session: it prepares no statements,
//! and repeats its settings in each transaction. That is right for any proxy, so only sources, which cannot work in this way, find out
//! whether sessions are really shared.

use bytes::BytesMut;
use tokio_postgres::types::{ToSql, Type};

/// Advice for a feature that a pool does not have.
pub(super) const DIRECT_HELP: &str = "put the server's direct address into 'url'";

/// A pattern for the `application_name` of a transaction that goes through a pool.
pub(super) const APPLICATION_PATTERN: &str = " #[0-9a-f]{8}$";

/// The types of all parameters.
const TYPES: [Type; 19] = [
    Type::TEXT,
    Type::BOOL,
    Type::INT2,
    Type::INT4,
    Type::INT8,
    Type::OID,
    Type::TEXT_ARRAY,
    Type::BOOL_ARRAY,
    Type::INT2_ARRAY,
    Type::INT4_ARRAY,
    Type::INT8_ARRAY,
    Type::OID_ARRAY,
    Type::FLOAT4_ARRAY,
    Type::FLOAT8_ARRAY,
    Type::BYTEA_ARRAY,
    Type::DATE_ARRAY,
    Type::TIME_ARRAY,
    Type::TIMESTAMP_ARRAY,
    Type::TIMESTAMPTZ_ARRAY,
];

/// The settings that each transaction of a connection begins with.
#[derive(Default)]
pub(super) struct Transactions {
    /// The arguments of SET.
    settings: Vec<String>,
    is_open: bool,
}

impl Transactions {
    /// Adds `statements`, each of which is a SET.
    pub(super) fn set(&mut self, statements: &str) {
        self.settings.extend(statements.split("; ").map(|statement| statement.trim_start_matches("SET ").to_owned()));
    }

    pub(super) fn reset(&mut self, name: &str) {
        self.settings.retain(|setting| setting.split(' ').next() != Some(name));
    }

    /// The statements that a new transaction begins with, each with its semicolon; none while one is open.
    pub(super) fn preamble(&self) -> Option<String> {
        (!self.is_open)
            .then(|| self.settings.iter().flat_map(|setting| ["SET LOCAL ", setting.as_str(), "; "]).collect())
    }

    /// The text to send for `statements`. The statements of one text are one transaction, which a BEGIN among them extends.
    pub(super) fn enclose(&mut self, statements: &str) -> String {
        let text = self.preamble().unwrap_or_default() + statements;
        let ends = matches!(statements.rsplit("; ").next(), Some("COMMIT" | "ROLLBACK"));
        self.is_open = (self.is_open || statements.starts_with("BEGIN")) && !ends;
        text
    }
}

/// A new name by which the transactions of one connection are found in `pg_stat_activity`. It needs no escaping.
pub(super) fn application_name(of_url: &str) -> String {
    let plain = of_url.chars().filter(|letter| letter.is_ascii_alphanumeric() || " ._-".contains(*letter));
    format!("{} #{:08x}", String::from_iter(plain.take(50)), rand::random::<u32>())
}

/// `parameter` with its type, which the server tells only for a statement that is prepared.
pub(super) fn with_type(parameter: &(dyn ToSql + Sync)) -> (&(dyn ToSql + Sync), Type) {
    let found = TYPES.into_iter().find(|candidate| parameter.to_sql_checked(candidate, &mut BytesMut::new()).is_ok());
    // the driver reports a value that fits no type
    (parameter, found.unwrap_or(Type::TEXT))
}
