//! A table and the binary log as the server describes them, and the checks that changes can be followed.

use super::server::{Server, query};
use crate::cdc::{Layout, START_OVER, TableNames, UniqueKey, check_key};
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_format::declared::{DeclaredField, same_name};
use mysql::{Conn, Row, Value};
use std::collections::BTreeMap;
use tracing::warn;

const OF_TABLE: &str = "table_schema = DATABASE() AND table_name = ?";

/// The settings with which the log has whole rows and the names of their columns.
const SETTINGS: [(&str, &str); 4] = [
    ("binlog_format", "ROW"),
    ("binlog_row_image", "FULL"),
    ("binlog_row_metadata", "FULL"),
    ("binlog_row_value_options", ""),
];

/// The character sets whose texts in the log are UTF-8, or bytes.
pub(super) const UNCONVERTED: [&str; 5] = ["utf8mb4", "utf8mb3", "utf8", "ascii", "binary"];

/// The definition of a table that is read.
#[derive(Clone)]
pub(super) struct SourceTable {
    pub server: Server,
    pub name: String,
    pub layout: Layout,
}

/// The table as defined on the server.
pub(super) struct Relation {
    pub names: TableNames,
    engine: Option<String>,
    /// Name, type and character set of each column that is read.
    pub columns: Vec<(String, String, Option<String>)>,
}

/// `name` quoted for SQL.
pub(super) fn quoted(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

impl Relation {
    pub(super) fn describe(conn: &mut Conn, table: &SourceTable) -> Result<Self> {
        let tables = format!("SELECT table_schema, table_name, engine FROM information_schema.tables WHERE {OF_TABLE}");
        let Some((database, name, engine)) = query(conn, &tables, (&table.name,))?.pop() else {
            return Err(Error::invalid("there is no such table, or this user may not see it")
                .external()
                .help("'table-name' names one table of the database in 'url'; it is no pattern"));
        };
        let columns = format!(
            "SELECT column_name, column_type, character_set_name FROM information_schema.columns WHERE {OF_TABLE}"
        );
        let known: Vec<(String, String, Option<String>)> = query(conn, &columns, (&table.name,))?;
        let columns = table.layout.schema.fields().iter().map(|field| {
            let declared = DeclaredField::of(field).name;
            known.iter().find(|(name, ..)| same_name(name, &declared)).cloned().ok_or_else(|| {
                let names: Vec<&str> = known.iter().map(|(name, ..)| name.as_str()).collect();
                Error::invalid(format!("there is no column \"{declared}\""))
                    .help(format!("its columns are {}", names.join(", ")))
            })
        });
        let names = TableNames { database, schema: String::new(), table: name };
        Ok(Relation { names, engine, columns: columns.collect::<Result<_>>()? })
    }

    /// Fails if the log would lack something that is read.
    pub(super) fn check_logged(&self, conn: &mut Conn, layout: &Layout) -> Result<()> {
        check_settings(conn)?;
        self.check_not_filtered(conn)?;
        self.check_key(conn, layout)?;
        if self.engine.as_deref() != Some("InnoDB") {
            return Err(Error::invalid(
                "only an InnoDB table has a snapshot that is consistent with a position in the binary log",
            )
            .help("read it once, with 'scan.startup.mode' = 'snapshot'"));
        }
        for (name, kind, charset) in &self.columns {
            if let Some(charset) = charset.as_deref().filter(|set| *set != "latin1" && !UNCONVERTED.contains(set)) {
                return Err(unknown_charset(name, charset));
            }
            // the library decodes their negative values wrongly
            if matches!(kind.as_str(), "time(1)" | "time(2)") {
                return Err(Error::invalid(format!("changes of column \"{name}\", a {kind}, cannot be read"))
                    .help("make it a TIME(3), or leave it out"));
            }
        }
        let cascades = "SELECT constraint_name FROM information_schema.referential_constraints \
            WHERE constraint_schema = DATABASE() AND table_name = ? \
            AND (delete_rule IN ('CASCADE', 'SET NULL') OR update_rule IN ('CASCADE', 'SET NULL'))";
        for key in query::<String>(conn, cascades, (&self.names.table,))? {
            warn!(table = self.names.table, key, "changes that this foreign key cascades are not in the binary log");
        }
        Ok(())
    }

    /// Fails if the server leaves the table's changes out of its log.
    pub(super) fn check_not_filtered(&self, conn: &mut Conn) -> Result<()> {
        let database = &self.names.database;
        if let Some(status) = show(conn, ["BINARY LOG STATUS", "MASTER STATUS"])?.pop() {
            let list = |column: &str| status.get_opt::<String, _>(column).and_then(Result::ok).unwrap_or_default();
            let has_database = |list: &str| list.split(',').any(|name| same_name(name, database));
            let (only, ignored) = (list("Binlog_Do_DB"), list("Binlog_Ignore_DB"));
            let is_logged = if only.is_empty() { !has_database(&ignored) } else { has_database(&only) };
            if !is_logged {
                return Err(Error::invalid(format!("the server does not log changes of database {database}")).help(
                    "start it with a binlog-do-db that has the database, or without a binlog-ignore-db that has it",
                ));
            }
        }
        let logs_replicated = query::<(String, String)>(conn, "SHOW GLOBAL VARIABLES LIKE 'log\\_%\\_updates'", ())?;
        if logs_replicated.iter().any(|(_, value)| value == "OFF")
            && !show(conn, ["REPLICA STATUS", "SLAVE STATUS"])?.is_empty()
        {
            return Err(Error::invalid("the server is a replica that does not log the changes of its source")
                .help("start it with log_replica_updates = ON, or read from its source"));
        }
        Ok(())
    }

    /// Fails if the table's unique keys contradict the declared one.
    pub(super) fn check_key(&self, conn: &mut Conn, layout: &Layout) -> Result<()> {
        if !layout.has_key {
            return Ok(());
        }
        let parts = format!(
            "SELECT index_name, column_name FROM information_schema.statistics WHERE {OF_TABLE} AND non_unique = 0 \
             ORDER BY index_name <> 'PRIMARY', index_name, seq_in_index"
        );
        let parts: Vec<(String, Option<String>)> = query(conn, &parts, (&self.names.table,))?;
        // a part without a column is an expression
        let keys = parts
            .chunk_by(|one, other| one.0 == other.0)
            .filter_map(|parts| parts.iter().map(|part| part.1.clone()).collect());
        let unique: Vec<UniqueKey> = keys.map(|columns| UniqueKey { columns, is_deferrable: false }).collect();
        let declared: Vec<&str> = layout.identity.iter().map(|column| self.columns[*column].0.as_str()).collect();
        check_key(&declared, &unique)
    }

    /// The value that `column` has in changes which have only the columns `logged`, because it was added after them. None if it may be
    /// one of these under a new name, or if its default is not a constant.
    pub(super) fn value_before_added(&self, conn: &mut Conn, logged: &[String], column: &str) -> Result<Option<Value>> {
        let columns = format!(
            "SELECT column_name, data_type, column_default, is_nullable = 'YES', extra FROM information_schema.columns WHERE {OF_TABLE}"
        );
        let columns: Vec<(String, String, Option<String>, bool, String)> = query(conn, &columns, (&self.names.table,))?;
        let find = |wanted: &str| columns.iter().find(|(name, ..)| same_name(name, wanted));
        let Some((_, kind, default, is_nullable, extra)) = find(column) else { return Ok(None) };
        if !extra.is_empty() || logged.iter().any(|name| find(name).is_none()) {
            return Ok(None);
        }
        Ok(match (kind.as_str(), default) {
            (_, None) => is_nullable.then_some(Value::NULL),
            (integer, Some(default)) if integer.ends_with("int") => default.parse().ok().map(Value::Int),
            ("decimal" | "float" | "double" | "char" | "varchar" | "enum" | "set" | "date", Some(default)) => {
                Some(default.into())
            }
            _ => None,
        })
    }
}

/// The rows of a SHOW, which has the first of these names in newer servers.
fn show(conn: &mut Conn, [name, older]: [&str; 2]) -> Result<Vec<Row>> {
    match query(conn, &format!("SHOW {name}"), ()) {
        // the error of a missing privilege has advice, that of an unknown statement has none
        Err(error) if error.kind() == ErrorKind::Invalid && error.advice().is_none() => {
            query(conn, &format!("SHOW {older}"), ())
        }
        rows => rows,
    }
}

pub(super) fn unknown_charset(column: &str, charset: &str) -> Error {
    Error::invalid(format!("changes of column \"{column}\" cannot be read in character set {charset}"))
        .help("convert it to utf8mb4, or leave it out")
}

fn check_settings(conn: &mut Conn) -> Result<()> {
    let show = "SHOW GLOBAL VARIABLES WHERE variable_name LIKE 'binlog%' OR variable_name IN ('log_bin', 'version')";
    let settings: BTreeMap<String, String> = query::<(String, String)>(conn, show, ())?.into_iter().collect();
    let value = |name: &str| settings.get(name).map_or("", String::as_str);
    if value("version").contains("MariaDB") || value("binlog_row_metadata").is_empty() {
        return Err(Error::invalid(format!("changes are read from MySQL 8.0 or newer, not from {}", value("version")))
            .help("let Debezium write them to a topic: 'connector' = 'kafka', 'format' = 'debezium-json'"));
    }
    if value("log_bin") != "ON" {
        return Err(Error::invalid("the server has no binary log").help("start it with --log-bin"));
    }
    match SETTINGS.iter().find(|(name, wanted)| value(name) != *wanted) {
        Some((name, wanted)) => Err(Error::invalid(format!("the server's {name} is {}", value(name)))
            .help(format!("SET PERSIST {name} = '{wanted}'"))),
        None => Ok(()),
    }
}

/// The files of the binary log. An offset in it has the number of a file in its upper half, and a position in the lower one.
pub(super) struct LogFiles {
    /// `server_uuid`: offsets mean nothing on another server.
    pub server: String,
    /// Name and size of each file, by its number.
    files: BTreeMap<u32, (String, u64)>,
}

/// The position of a file's first event.
pub(super) const FILE_START: u32 = 4;

pub(super) fn offset(file: u32, position: u32) -> u64 {
    u64::from(file) << 32 | u64::from(position)
}

/// The number in `binlog.000017`.
pub(super) fn file_number(name: &str) -> Option<u32> {
    name.rsplit_once('.')?.1.parse().ok()
}

impl LogFiles {
    pub(super) fn list(conn: &mut Conn) -> Result<Self> {
        let file = |row: Row| {
            let name: String = row.get_opt(0)?.ok()?;
            Some((file_number(&name)?, (name, row.get_opt(1)?.ok()?)))
        };
        let files = query(conn, "SHOW BINARY LOGS", ())?.into_iter().filter_map(file).collect();
        Ok(LogFiles { server: query(conn, "SELECT @@server_uuid", ())?.pop().unwrap_or_default(), files })
    }

    /// Number and name of each file, ascending.
    pub(super) fn names(&self) -> impl DoubleEndedIterator<Item = (u32, &str)> {
        self.files.iter().map(|(number, (name, _))| (*number, name.as_str()))
    }

    pub(super) fn start(&self) -> u64 {
        self.files.keys().next().map_or(0, |number| offset(*number, FILE_START))
    }

    pub(super) fn end(&self) -> Result<u64> {
        let last = self.files.last_key_value();
        let end = last.and_then(|(number, (_, size))| Some(offset(*number, u32::try_from(*size).ok()?)));
        end.ok_or_else(|| Error::unavailable("the binary log is about to begin a new file"))
    }

    /// The number of bytes from offset `from` to the end.
    pub(super) fn bytes_after(&self, from: u64) -> u64 {
        let sizes = self.files.range((from >> 32) as u32..).map(|(_, (_, size))| size);
        sizes.sum::<u64>().saturating_sub((from as u32).into())
    }

    /// The file and the position of `offset` in the log of `server`.
    pub(super) fn find(&self, server: &str, offset: u64) -> Result<(&str, u32)> {
        let (number, position) = ((offset >> 32) as u32, offset as u32);
        let what = match self.files.get(&number) {
            _ if server != self.server => {
                "this is not the server that was read before, and no GTIDs locate the changes on it"
            }
            Some((name, size)) if u64::from(position) <= *size => return Ok((name, position)),
            _ => "the binary log was purged or reset",
        };
        Err(Error::gap(format!("{what}: the changes from file {number}, position {position} on are lost"))
            .help(format!("{START_OVER}, or skip the lost changes with --accept-gap")))
    }
}
