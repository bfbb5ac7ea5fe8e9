//! The statements that write a table: `DELETE` and `INSERT … ON DUPLICATE KEY UPDATE`, each for many rows.
//!
//! A prepared statement takes a round trip of its own. So if several tables have few rows each, their statements are sent together as text.

mod replacement;

use super::catalog::quoted;
use super::parameters::parameters;
use super::server::Server;
use super::session::{LOCK_WAIT_TIMEOUT, NO_SUCH_TABLE, SEVERAL_ROWS, Session, code};
use super::target::{NOTICES_DELETIONS, column_names, comments, for_sinks};
use super::{PROGRESS_TABLE, TABLE_NAME, alter, ddl, locks, marker};
use crate::database::connection::watch::{Activity, Lock};
use crate::database::connection::{
    CANCEL_TIMEOUT, Change, Connection, Definition, MarkerRow, PROGRESS, STATEMENT_TIMEOUT, Target, Violation, Write,
};
use crate::database::mapping::{Mapping, Storage};
use crate::database::rounding::second_digits;
use crate::database::sink::{Inspector, TableSink};
use highwater_connector::probe::Probe;
use highwater_connector::{SinkInput, Table};
use highwater_core::batch::Batch;
use highwater_core::error::{Error, Result};
use mysql::Value;
use std::sync::Arc;

/// Limits of a statement. A `DELETE` of more keys may scan the table; the protocol has no more parameters.
const ROWS_MAX: usize = 512;
const PARAMETERS_MAX: usize = 65_535;

/// Size up to which rows share a statement.
const STATEMENT_BYTES: usize = 1 << 20;

/// The bytes of a parameter besides those of a text, at most.
const PARAMETER_OVERHEAD: usize = 16;

/// Maximum number of rows in a statement that is sent as text.
const TEXT_ROWS_MAX: usize = 128;

/// Maximum number of tables whose privileges are checked at the start, which takes a round trip for each.
const CHECKED_TABLES_MAX: usize = 16;

/// Codes of errors about a transaction that is too large: for Galera, the cache of the binary log, InnoDB's locks, or Group Replication.
const TOO_LARGE: [u16; 6] = [1180, 1197, 1206, 1534, 3100, 3231];

/// Codes of errors about a statement that was ended: by KILL QUERY, or by MariaDB's `max_statement_time`.
const CANCELLED: [u16; 2] = [1317, 1969];

/// The sink that `table` describes. The server is not contacted yet.
pub(super) fn new(table: &Table, input: &SinkInput) -> Result<TableSink> {
    let options = &table.options;
    let server = Arc::new(Server::read(options)?);
    let name = options.required(&TABLE_NAME)?.to_owned();
    let alterer = alter::alterer(table)?;
    alterer.iter().try_for_each(|alterer| ddl::check_names(&name, &alterer.wanted))?;
    let definition = Definition::new(table, input, &name, options.text(&PROGRESS_TABLE), alterer);
    let inspector = Box::new(TableInspector { server: Arc::clone(&server) });
    let connect = move || {
        let mut session = Session::open(&server, &name, STATEMENT_TIMEOUT + CANCEL_TIMEOUT)?;
        let packet_bytes = session.query("SELECT @@max_allowed_packet", ())?.pop().unwrap_or(STATEMENT_BYTES);
        let connection = SinkConnection {
            activity: Activity::new(locks::session(&mut session)),
            session,
            location: server.display()?,
            backend: None,
            packet_bytes,
            limits_lock_waits: false,
        };
        Ok(Box::new(connection) as Box<dyn Connection>)
    };
    Ok(TableSink::new("mysql", table, definition, Arc::new(connect), inspector))
}

struct TableInspector {
    server: Arc<Server>,
}

impl Inspector for TableInspector {
    fn probe(&self, definition: &Definition, probe: &mut Probe) {
        super::probe::sink(&self.server, definition, check_privileges, probe);
    }
}

/// A statement for any number of rows.
struct Statement {
    start: String,
    /// The text before each value of a row. A parenthesis follows the last one.
    row: Vec<String>,
    separator: &'static str,
    end: String,
}

impl Statement {
    /// The upsert of the `filled` columns.
    fn upsert(target: &Target, filled: &[usize]) -> Statement {
        let Mapping { columns, key, .. } = &target.mapping;
        let name = |column: usize| quoted(&columns[column].name);
        let names = Vec::from_iter(filled.iter().map(|column| name(*column)));
        let same = |name: &String| format!("{name} = VALUES({name})");
        let mut assignments = Vec::new();
        if let Some(first) = key.first() {
            // The server would update a row that it finds by another unique index, which can be added at any moment, or whose key only its
            // collation takes for this one. For such a row the subquery fails.
            let same_bytes = |column| format!("CAST({0} AS BINARY) = CAST(VALUES({0}) AS BINARY)", name(column));
            let same_key =
                key.iter().map(|column| same(&name(*column))).chain(target.mapping.text_keys().map(same_bytes));
            let same_key = Vec::from_iter(same_key).join(" AND ");
            assignments.push(format!("{0} = IF({same_key} OR (SELECT 1 UNION SELECT 2), {0}, NULL)", name(*first)));
        }
        assignments.extend(names.iter().map(same));
        Statement {
            start: format!("INSERT INTO {} ({}) VALUES ", target.name, names.join(", ")),
            row: (0..filled.len()).map(|column| if column == 0 { "(" } else { "," }.to_owned()).collect(),
            separator: ",",
            end: if key.is_empty() {
                String::new()
            } else {
                format!(" ON DUPLICATE KEY UPDATE {}", assignments.join(", "))
            },
        }
    }

    fn deletion(target: &Target) -> Statement {
        Statement::by_exact_key(&format!("DELETE FROM {}", target.name), &target.mapping)
    }

    /// `start`, for the rows whose keys have these values by `operator`.
    fn by_key(start: &str, mapping: &Mapping, operator: &str) -> Statement {
        let before_value = |(place, column): (usize, &usize)| {
            format!("{}{} {operator} ", if place == 0 { "(" } else { " AND " }, quoted(&mapping.columns[*column].name))
        };
        Statement {
            start: format!("{start} WHERE "),
            row: mapping.key.iter().enumerate().map(before_value).collect(),
            separator: " OR ",
            end: String::new(),
        }
    }

    /// `start`, for the rows that have these keys byte for byte. The texts of a key follow its values once more.
    fn by_exact_key(start: &str, mapping: &Mapping) -> Statement {
        let same_bytes = |column: usize| {
            format!(" AND CAST(CONVERT({} USING utf8mb4) AS BINARY) = ", quoted(&mapping.columns[column].name))
        };
        let mut statement = Statement::by_key(start, mapping, "=");
        statement.row.extend(mapping.text_keys().map(same_bytes));
        statement
    }

    fn with_parameters(&self, rows: usize) -> String {
        self.with_rows(&vec![self.row.join("?") + "?)"; rows])
    }

    fn with_literals(&self, columns: &[Vec<Value>]) -> String {
        let row = |row: usize| {
            let values = self.row.iter().zip(columns).map(|(before, values)| before.clone() + &literal(&values[row]));
            String::from_iter(values) + ")"
        };
        self.with_rows(&Vec::from_iter((0..columns[0].len()).map(row)))
    }

    fn with_rows(&self, rows: &[String]) -> String {
        format!("{}{}{}", self.start, rows.join(self.separator), self.end)
    }
}

/// `value` in SQL. The session's mode has escapes with backslashes.
fn literal(value: &Value) -> String {
    match value {
        // Without an exponent the server would read a DECIMAL, which has 65 digits at most.
        Value::Float(number) => format!("{:e}", f64::from(*number)),
        Value::Double(number) => format!("{number:e}"),
        other => other.as_sql(false),
    }
}

/// True if `write` has the same effect with literals. A text would be compared with a numeric key as a DOUBLE.
fn allows_literals(write: &Write) -> bool {
    let mapping = &write.target.mapping;
    let is_exact = |column: &usize| match &mapping.columns[*column].storage {
        Storage::Scalar(kind) if kind.is_integer() => mapping.schema.field(*column).data_type().is_numeric(),
        storage => !storage.is_numeric(),
    };
    write.change == Change::Upsert || (write.change == Change::Delete && mapping.key.iter().all(is_exact))
}

/// `a = ? AND b = ?` for the columns of the key.
pub(super) fn key_condition(mapping: &Mapping) -> String {
    let equal = |column: &usize| format!("{} = ?", quoted(&mapping.columns[*column].name));
    mapping.key.iter().map(equal).collect::<Vec<_>>().join(" AND ")
}

struct SinkConnection {
    session: Session,
    activity: Arc<Activity>,
    location: String,
    /// The name by which markers know the connection, once it has one.
    backend: Option<String>,
    /// The server's `max_allowed_packet`. It closes the connection for a larger statement.
    packet_bytes: usize,
    limits_lock_waits: bool,
}

/// Prepares the statements that write `target`, for which the server checks the privileges.
fn check_privileges(session: &mut Session, target: &Target) -> Result<()> {
    let columns = Vec::from_iter(0..target.mapping.columns.len());
    session.prepare(&Statement::upsert(target, &columns).with_parameters(1))?;
    if !target.mapping.key.is_empty() {
        session.prepare(&Statement::deletion(target).with_parameters(1))?;
    }
    Ok(())
}

impl SinkConnection {
    fn check_privileges(&mut self, target: Target) -> Result<Target> {
        check_privileges(&mut self.session, &target)?;
        Ok(target)
    }

    fn request_bytes_max(&self) -> usize {
        STATEMENT_BYTES.min(self.packet_bytes / 2)
    }

    /// Runs `statement` for the rows whose values are in `columns`.
    fn execute(&mut self, statement: &Statement, columns: Vec<Vec<Value>>) -> Result<()> {
        self.query(statement, columns, drop)
    }

    /// As [`SinkConnection::execute`], and passes the rows of the results to `take`.
    fn query(
        &mut self,
        statement: &Statement,
        mut columns: Vec<Vec<Value>>,
        mut take: impl FnMut(Vec<Value>),
    ) -> Result<()> {
        let size = |value: &Value| PARAMETER_OVERHEAD + if let Value::Bytes(bytes) = value { bytes.len() } else { 0 };
        let sizes: Vec<usize> =
            (0..columns[0].len()).map(|row| columns.iter().map(|values| size(&values[row])).sum()).collect();
        let mut start = 0;
        while start < sizes.len() {
            if sizes[start] + PARAMETER_OVERHEAD > self.packet_bytes {
                let message = format!("it has {} bytes, and the server takes {}", sizes[start], self.packet_bytes);
                return Err(Error::data(message).help("raise the server's max_allowed_packet"));
            }
            let count = rows_of_statement(&sizes[start..], columns.len(), self.request_bytes_max());
            let mut values = Vec::with_capacity(count * columns.len());
            for row in start..start + count {
                values.extend(columns.iter_mut().map(|column| std::mem::replace(&mut column[row], Value::NULL)));
            }
            self.session.for_each_row(&statement.with_parameters(count), values, &mut take)?;
            start += count;
        }
        Ok(())
    }
}

/// How many of the rows with `sizes` the next statement takes: a power of two, so that few statements are prepared.
fn rows_of_statement(sizes: &[usize], columns: usize, bytes_max: usize) -> usize {
    let mut bytes = 0;
    let fitting = sizes.iter().take(ROWS_MAX.min(PARAMETERS_MAX / columns)).take_while(|size| {
        bytes += *size;
        bytes <= bytes_max
    });
    1 << fitting.count().max(1).ilog2()
}

/// The values of each column that the statement of `write` needs.
fn values_of(write: &Write) -> Result<Vec<Vec<Value>>> {
    let mapping = &write.target.mapping;
    let of_column = |index: usize| {
        let column = &mapping.columns[index];
        // MySQL would round further digits of a second, and then not find the row by its key.
        parameters(write.rows.column(index), mapping.schema.field(index), column, second_digits(column).unwrap_or(0))
    };
    if write.change == Change::Upsert {
        return write.columns().into_iter().map(of_column).collect();
    }

    // A CHAR is stored without the blanks at its end.
    let of_key = |index: usize| {
        let mut values = of_column(index)?;
        for value in values.iter_mut().filter(|_| mapping.columns[index].base == "char") {
            if let Value::Bytes(text) = value {
                text.truncate(text.iter().rposition(|byte| *byte != b' ').map_or(0, |last| last + 1));
            }
        }
        Ok(values)
    };
    write.columns().into_iter().chain(mapping.text_keys()).map(of_key).collect()
}

impl Connection for SinkConnection {
    fn location(&self) -> &str {
        &self.location
    }

    fn prepare(&mut self, tables: &[&Definition]) -> Result<Vec<Result<Target>>> {
        let created = Vec::from_iter(tables.iter().filter_map(|table| Some((*table, table.creation()?))));
        let names = Vec::from_iter(created.iter().map(|(table, _)| table.name.as_str()));
        let mut missing = Vec::new();
        for ((table, creation), existing) in created.into_iter().zip(column_names(&mut self.session, &names)?) {
            let name = table.name.as_str();
            if existing.is_empty() {
                let comment = self.literal(table.copy_comment.get().map_or("", String::as_str));
                missing.extend(creation.expect_new().is_ok().then_some((name, creation, comment)));
            } else {
                ddl::add_columns(&mut self.session, name, creation, &existing)
                    .map_err(|error| error.within(format!("table {name}")))?;
            }
        }
        ddl::create(&mut self.session, &missing)?;
        let targets = self.describe(tables)?;
        if tables.len() > CHECKED_TABLES_MAX {
            return Ok(targets);
        }
        Ok(targets.into_iter().map(|target| self.check_privileges(target?)).collect())
    }

    fn describe(&mut self, tables: &[&Definition]) -> Result<Vec<Result<Target>>> {
        for_sinks(&mut self.session, tables)
    }

    fn comments(&mut self, tables: &[&Definition]) -> Result<Vec<String>> {
        comments(&mut self.session, &Vec::from_iter(tables.iter().map(|table| table.name.as_str())))
    }

    fn comment_statement(&self, table: &Target, comment: &str) -> String {
        format!("ALTER TABLE {} COMMENT = {}", table.name, self.literal(comment))
    }

    fn has_rows(&mut self, table: &Definition) -> Result<bool> {
        match self.session.query::<i64>(&format!("SELECT 1 FROM {} LIMIT 1", quoted(&table.name)), ()) {
            Err(error) if code(&error) == Some(NO_SUCH_TABLE) => Ok(false),
            rows => Ok(!rows?.is_empty()),
        }
    }

    /// A user sees only the foreign keys of tables on which they have a privilege, and triggers only with the privilege TRIGGER.
    fn shows_all_dependents(&self) -> bool {
        false
    }

    fn notices_deletions(&mut self, table: &Definition) -> Result<bool> {
        Ok(self.session.query::<bool>(NOTICES_DELETIONS, (&table.name, &table.name))? != [false])
    }

    fn begin(&mut self) -> Result<()> {
        self.session.run("START TRANSACTION")
    }

    fn limit_lock_waits(&mut self) -> Result<()> {
        self.limits_lock_waits = true;
        self.session.run("SET lock_wait_timeout = 1, innodb_lock_wait_timeout = 1")
    }

    fn is_lock_timeout(&self, error: &Error) -> bool {
        self.limits_lock_waits && code(error) == Some(LOCK_WAIT_TIMEOUT)
    }

    fn run(&mut self, statement: &str) -> Result<()> {
        self.session.run(statement)
    }

    fn apply(&mut self, writes: &[Write]) -> Result<()> {
        let has_several_tables = writes.iter().any(|write| !Arc::ptr_eq(&write.target, &writes[0].target));
        let bytes_max = self.request_bytes_max();
        let mut texts = Vec::new();
        let mut bytes = 0;
        for write in writes {
            let Write { target, change, rows } = write;
            let statement = if *change == Change::Upsert {
                Statement::upsert(target, &write.columns())
            } else {
                Statement::deletion(target)
            };
            let values = values_of(write)?;
            let is_text = has_several_tables && rows.num_rows() <= TEXT_ROWS_MAX && allows_literals(write);
            let text = is_text.then(|| statement.with_literals(&values)).filter(|text| text.len() <= bytes_max);
            if text.as_ref().is_none_or(|text| bytes + text.len() > bytes_max) {
                self.session.run_all(&std::mem::take(&mut texts))?;
                bytes = 0;
            }
            if let Some(text) = text {
                bytes += text.len();
                texts.push(text);
            } else if *change == Change::Vacate {
                // a foreign key that this user cannot see must not cascade
                self.session.run("SET foreign_key_checks = 0")?;
                let written = self.execute(&statement, values);
                self.session.run("SET foreign_key_checks = 1")?;
                written?;
            } else {
                self.execute(&statement, values)?;
            }
        }
        self.session.run_all(&texts)
    }

    fn delete_some(&mut self, table: &str, condition: &str, limit: u64) -> Result<u64> {
        self.session.run(&format!("DELETE FROM {table} WHERE {condition} LIMIT {limit}"))?;
        Ok(self.session.affected_rows())
    }

    fn delete_other_keys(
        &mut self,
        table: &Definition,
        target: &Arc<Target>,
        new: &mut dyn Iterator<Item = Result<Batch>>,
    ) -> Result<()> {
        replacement::delete_other_keys(self, table, target, new)
    }

    fn is_collision(&mut self, upsert: &Write, error: &Error) -> Result<bool> {
        let Target { name, mapping, .. } = upsert.target.as_ref();
        if code(error) != Some(SEVERAL_ROWS) || mapping.text_keys().next().is_none() {
            return Ok(false);
        }
        let select = format!("SELECT 1 FROM {name}");
        let values = values_of(&Write { change: Change::Delete, ..upsert.clone() })?;
        let mut is_taken = false;
        self.query(&Statement::by_key(&select, mapping, "="), values[..mapping.key.len()].to_vec(), |_| {
            is_taken = true
        })?;
        let mut is_own = false;
        self.query(&Statement::by_exact_key(&select, mapping), values, |_| is_own = true)?;
        Ok(is_taken && !is_own)
    }

    fn violation(&self, error: &Error) -> Option<Violation> {
        match code(error)? {
            SEVERAL_ROWS | 1062 | 1586 => Some(Violation::Unique),
            1216 | 1217 | 1451 | 1452 => Some(Violation::ForeignKey),
            _ => None,
        }
    }

    fn is_too_large(&self, error: &Error) -> bool {
        code(error).is_some_and(|code| TOO_LARGE.contains(&code))
    }

    fn is_cancelled(&self, error: &Error) -> bool {
        code(error).is_some_and(|code| CANCELLED.contains(&code))
    }

    fn activity(&self) -> &Arc<Activity> {
        &self.activity
    }

    fn find_lock(&mut self, session: &str) -> Result<Option<Lock>> {
        locks::find(&mut self.session, session)
    }

    fn interrupt(&mut self, session: &str) -> Result<()> {
        locks::interrupt(&mut self.session, session)
    }

    fn literal(&self, text: &str) -> String {
        literal(&text.into())
    }

    fn backend(&mut self) -> Result<String> {
        match &self.backend {
            Some(name) => Ok(name.clone()),
            None => Ok(self.backend.insert(marker::name_connection(&mut self.session)?).clone()),
        }
    }

    fn presumed_progress_table(&self, table: &Definition) -> Result<String> {
        Ok(quoted(table.progress.as_deref().unwrap_or(PROGRESS)))
    }

    fn create_progress_table(&mut self, table: &Definition, _: &str) -> Result<()> {
        marker::create_table(&mut self.session, table.progress.as_deref().unwrap_or(PROGRESS))
    }

    fn claim(&mut self, progress: &str, rows: &str) -> Result<Option<Vec<MarkerRow>>> {
        let backend = self.backend()?;
        marker::claim(&mut self.session, progress, rows, &backend)
    }

    fn end_predecessors(&mut self, progress: &str, condition: &str) -> Result<bool> {
        marker::end_predecessors(&mut self.session, progress, condition)
    }

    fn read_markers(&mut self, progress: &str, condition: &str) -> Result<Vec<MarkerRow>> {
        marker::read(&mut self.session, progress, condition)
    }

    fn read_incarnations(&mut self, query: &str) -> Result<Vec<(String, String, u64)>> {
        self.session.query(query, ())
    }
}
