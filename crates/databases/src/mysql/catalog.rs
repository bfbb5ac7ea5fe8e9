//! A table and the binary log as the server describes them, and the checks that changes can be followed.

use super::child_rows::ChildRows;
use super::foreign_keys::ForeignKeys;
use super::retention::{KEEP_LONGER, warn_if_short};
use super::server::{Server, query};
use super::values::{UNCONVERTED, unknown_charset};
use crate::cdc::{Layout, START_OVER, TableNames, UniqueKey, check_key};
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_format::declared::{DeclaredField, same_name};
use mysql::{Conn, Row, Value};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

const OF_TABLE: &str = "table_schema = DATABASE() AND table_name = ?";

/// The settings with which the log has whole rows and the names of their columns.
const SETTINGS: [(&str, &str); 4] = [
    ("binlog_format", "ROW"),
    ("binlog_row_image", "FULL"),
    ("binlog_row_metadata", "FULL"),
    ("binlog_row_value_options", ""),
];

/// The definition of a table that is read.
#[derive(Clone)]
pub(super) struct SourceTable {
    pub server: Server,
    pub name: String,
    pub layout: Layout,
    pub follows_cascades: bool,
    /// Set by [`find_cascades`].
    pub children: Arc<OnceLock<Option<ChildRows>>>,
}

impl SourceTable {
    /// The index of its rows, if it has foreign keys whose actions are followed.
    pub(super) fn child_rows(&self) -> Option<&ChildRows> {
        self.children.get()?.as_ref()
    }

    /// Identifies these foreign keys in a checkpoint.
    pub(super) fn cascades_digest(&self) -> Option<String> {
        self.child_rows().map(|rows| rows.links.digest())
    }
}

/// The table as defined on the server.
pub(super) struct Relation {
    pub names: TableNames,
    pub engine: Option<String>,
    /// Name, type and character set of each column that is read.
    pub columns: Vec<(String, String, Option<String>)>,
    unique_keys: Vec<UniqueKey>,
}

/// `name` quoted for SQL.
pub(super) fn quoted(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

/// What the catalog has about a table.
#[derive(Default)]
struct Definition {
    database: String,
    engine: Option<String>,
    /// Name, type and character set of all columns.
    columns: Vec<(String, String, Option<String>)>,
    /// Index and column of each part of a unique key. A part without a column is an expression.
    key_parts: Vec<(String, Option<String>)>,
}

impl Relation {
    pub(super) fn describe(conn: &mut Conn, table: &SourceTable) -> Result<Self> {
        Relation::describe_all(conn, &[table])?.remove(0)
    }

    /// Describes one or more `tables` by three queries.
    pub(super) fn describe_all(conn: &mut Conn, tables: &[&SourceTable]) -> Result<Vec<Result<Self>>> {
        let names = Vec::from_iter(tables.iter().map(|table| table.name.as_str()));
        let wanted = format!("table_schema = DATABASE() AND table_name IN ({})", vec!["?"; names.len()].join(", "));
        let mut found: BTreeMap<String, Definition> = BTreeMap::new();
        let mut ignores_case = false;
        let select = format!(
            "SELECT table_name, table_schema, engine, @@lower_case_table_names <> 0 FROM information_schema.tables WHERE {wanted}"
        );
        for (name, database, engine, is_folded) in
            query::<(String, String, Option<String>, bool)>(conn, &select, names.clone())?
        {
            found.insert(name, Definition { database, engine, ..Definition::default() });
            ignores_case = is_folded;
        }
        let select = format!(
            "SELECT table_name, column_name, column_type, character_set_name FROM information_schema.columns WHERE {wanted} \
             ORDER BY ordinal_position"
        );
        for (table, name, kind, charset) in
            query::<(String, String, String, Option<String>)>(conn, &select, names.clone())?
        {
            found.entry(table).and_modify(|table| table.columns.push((name, kind, charset)));
        }
        let select = format!(
            "SELECT table_name, index_name, column_name FROM information_schema.statistics WHERE {wanted} AND non_unique = 0 \
             ORDER BY index_name <> 'PRIMARY', index_name, seq_in_index"
        );
        for (table, index, column) in query::<(String, String, Option<String>)>(conn, &select, names)? {
            found.entry(table).and_modify(|table| table.key_parts.push((index, column)));
        }
        let describe = |table: &&SourceTable| {
            let folded =
                || found.iter().find(|(name, _)| ignores_case && name.to_lowercase() == table.name.to_lowercase());
            let Some((name, definition)) = found.get_key_value(&table.name).or_else(folded) else {
                table.layout.check_version(|| Ok(None))?;
                return Err(Error::invalid("there is no such table, or this user may not see it")
                    .external()
                    .help("'table-name' names one table of the database in 'url'; it is no pattern"));
            };
            Relation::new(table, name, definition)
        };
        Ok(tables.iter().map(describe).collect())
    }

    fn new(table: &SourceTable, name: &str, definition: &Definition) -> Result<Self> {
        let known = &definition.columns;
        let key = definition.key_parts.iter().filter(|(index, _)| index == "PRIMARY").flat_map(|(_, column)| column);
        table.layout.check_version(|| Ok(Some(version_of(known, key))))?;
        let columns = table.layout.schema.fields().iter().map(|field| {
            let declared = DeclaredField::of(field).name;
            known.iter().find(|(name, ..)| same_name(name, &declared)).cloned().ok_or_else(|| {
                let names: Vec<&str> = known.iter().map(|(name, ..)| name.as_str()).collect();
                Error::invalid(format!("there is no column \"{declared}\""))
                    .help(format!("its columns are {}", names.join(", ")))
            })
        });
        let keys = definition.key_parts.chunk_by(|one, other| one.0 == other.0);
        let keys = keys.filter_map(|parts| parts.iter().map(|part| part.1.clone()).collect());
        Ok(Relation {
            names: TableNames { database: definition.database.clone(), schema: String::new(), table: name.to_owned() },
            engine: definition.engine.clone(),
            columns: columns.collect::<Result<_>>()?,
            unique_keys: keys.map(|columns| UniqueKey { columns, is_deferrable: false }).collect(),
        })
    }

    /// Fails unless the server logs whole rows for the table's database.
    pub(super) fn check_server(&self, conn: &mut Conn) -> Result<()> {
        check_settings(conn)?;
        warn_if_short(conn);
        self.check_not_filtered(conn)
    }

    /// Fails if the log would lack something that is read.
    pub(super) fn check_logged(&self, layout: &Layout) -> Result<()> {
        self.check_key(layout)?;
        check_readable(self.engine.as_deref(), &self.columns)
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
    pub(super) fn check_key(&self, layout: &Layout) -> Result<()> {
        if !layout.has_key {
            return Ok(());
        }
        let declared: Vec<&str> = layout.identity.iter().map(|column| self.columns[*column].0.as_str()).collect();
        check_key(&declared, &self.unique_keys)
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

/// Finds the foreign keys by which the server changes `tables` without logging it, and prepares the indexes of those that are followed.
pub(super) fn find_cascades(conn: &mut Conn, tables: &[&SourceTable]) -> Result<()> {
    let keys = ForeignKeys::read(conn)?;
    for table in tables.iter().filter(|table| table.follows_cascades) {
        table.children.get_or_init(|| {
            let links = keys.links_of(&table.name, &table.layout);
            keys.warn_of_unfollowed(&table.name, links.as_ref());
            links.map(|links| ChildRows::new(links, &table.layout))
        });
    }
    Ok(())
}

/// Fails if the changes of a table with this `engine` and these `columns` cannot be read.
pub(super) fn check_readable(engine: Option<&str>, columns: &[(String, String, Option<String>)]) -> Result<()> {
    if engine != Some("InnoDB") {
        return Err(Error::invalid(
            "only an InnoDB table has a snapshot that is consistent with a position in the binary log",
        )
        .help("read it once, with 'scan.startup.mode' = 'snapshot'"));
    }
    for (name, kind, charset) in columns {
        if let Some(charset) = charset.as_deref().filter(|set| *set != "latin1" && !UNCONVERTED.contains(set)) {
            return Err(unknown_charset(name, charset));
        }
        // the library decodes their negative values wrongly
        if matches!(kind.as_str(), "time(1)" | "time(2)") {
            return Err(Error::invalid(format!("changes of column \"{name}\", a {kind}, cannot be read"))
                .help("make it a TIME(3), or leave it out"));
        }
    }
    Ok(())
}

/// A digest of a table's `columns`, each with type and character set, and of its primary `key`.
pub(super) fn version_of<'a>(
    columns: &[(String, String, Option<String>)],
    key: impl Iterator<Item = &'a String>,
) -> String {
    let text = serde_json::json!([columns, Vec::from_iter(key)]).to_string();
    blake3::hash(text.as_bytes()).to_hex()[..16].to_owned()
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

fn check_settings(conn: &mut Conn) -> Result<()> {
    let show = "SHOW GLOBAL VARIABLES WHERE variable_name LIKE 'binlog%' OR variable_name IN ('log_bin', 'version')";
    let settings: BTreeMap<String, String> = query::<(String, String)>(conn, show, ())?.into_iter().collect();
    let value = |name: &str| settings.get(name).map_or("", String::as_str);
    if value("version").contains("MariaDB") || value("binlog_row_metadata").is_empty() {
        return Err(Error::invalid(format!("changes are read from MySQL 8.0 or newer, not from {}", value("version")))
            .help("let Debezium write them to a topic: 'connector' = 'kafka', 'format' = 'debezium-json'"));
    }
    if value("log_bin") != "ON" {
        return Err(Error::invalid("the server has no binary log")
            .help("start it with --log-bin; on Amazon RDS, turn automated backups on"));
    }
    match SETTINGS.iter().find(|(name, wanted)| value(name) != *wanted) {
        Some((name, wanted)) => Err(Error::invalid(format!("the server's {name} is {}", value(name))).help(format!(
            "SET PERSIST {name} = '{wanted}'; on a managed server, such as Amazon RDS, set it in the parameter group"
        ))),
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

/// The size of an encrypted file includes this header, but positions do not count it.
const ENCRYPTION_HEADER_BYTES: u64 = 512;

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
            let size: u64 = row.get_opt(1)?.ok()?;
            let is_encrypted = row.get_opt::<String, _>(2).and_then(Result::ok).as_deref() == Some("Yes");
            let header = if is_encrypted { ENCRYPTION_HEADER_BYTES } else { 0 };
            Some((file_number(&name)?, (name, size.saturating_sub(header))))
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
        let retention =
            if server == self.server && offset < self.start() { format!(" ({KEEP_LONGER})") } else { String::new() };
        Err(Error::gap(format!("{what}: the changes from file {number}, position {position} on are lost{retention}"))
            .help(format!("{START_OVER}, or skip the lost changes with --accept-gap")))
    }
}
