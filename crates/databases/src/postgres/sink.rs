//! The statements that write a table: `DELETE … USING unnest(…)` and `INSERT … SELECT … FROM unnest(…) ON CONFLICT … DO UPDATE`.

use super::parameters::{Values, converted, equals, unnest};
use super::server::{Client, Server, Statement, has_code};
use super::target::{
    COLUMNS, COMMENT, NOTICES_DELETIONS, RIGHTS, TableName, UNIQUE, check_rights, for_sink, progress_table, quoted,
    read_description,
};
use super::{PROGRESS_TABLE, TABLE_NAME, alter, ddl, locks, marker};
use crate::database::connection::watch::{Activity, Lock};
use crate::database::connection::{
    Change, Connection, Definition, MarkerRow, STATEMENT_TIMEOUT, Target, Violation, Write,
};
use crate::database::sink::{Inspector, TableSink};
use highwater_connector::Table;
use highwater_connector::probe::Probe;
use highwater_core::error::{Error, Result};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio_postgres::Row;
use tokio_postgres::error::SqlState;

/// The sink that `table` describes. The server is not contacted yet.
pub(super) fn new(table: &Table) -> Result<TableSink> {
    let options = &table.options;
    let server = Server::read(options)?;
    let name = TableName::read(options, &TABLE_NAME)?;
    let progress = options.text(&PROGRESS_TABLE);
    progress.map(|_| TableName::read(options, &PROGRESS_TABLE)).transpose()?;
    let alterer = alter::alterer(table)?;
    alterer.iter().try_for_each(|alterer| ddl::check_names(&name, &alterer.wanted))?;
    let inspector = Box::new(TableInspector { server: server.clone(), name: name.clone() });
    let connect = move || {
        let address = server.address()?;
        let mut client = server.connect(&name.display())?;
        client.cancel_after(STATEMENT_TIMEOUT);
        marker::limit_idle_time(&client)?;
        let activity = Activity::new(client.session());
        Ok(Box::new(SinkConnection {
            client,
            activity,
            location: address.display(),
            statements: HashMap::new(),
            limits_lock_waits: false,
        }) as Box<dyn Connection>)
    };
    Ok(TableSink::new(
        "postgres",
        table,
        options.required(&TABLE_NAME)?,
        progress,
        Arc::new(connect),
        inspector,
        alterer,
    ))
}

struct TableInspector {
    server: Server,
    name: TableName,
}

impl Inspector for TableInspector {
    fn probe(&self, definition: &Definition, probe: &mut Probe) {
        super::probe::sink(&self.server, &self.name, definition, probe);
    }

    fn has_rows(&self) -> Result<bool> {
        let TableInspector { server, name } = self;
        let client = server.connect(&name.display())?;
        // a policy that hides rows is then an error
        client.set("SET row_security TO off")?;
        match client.query(format!("SELECT FROM {} LIMIT 1", name.sql()).as_str(), &[]) {
            Err(error) if has_code(&error, &SqlState::UNDEFINED_TABLE) => Ok(false),
            rows => Ok(!rows.map_err(|error| error.within(client.place()))?.is_empty()),
        }
    }
}

struct SinkConnection {
    client: Client,
    activity: Arc<Activity>,
    location: String,
    /// The prepared statements, by their texts.
    statements: HashMap<String, Statement>,
    limits_lock_waits: bool,
}

impl SinkConnection {
    fn prepare_statements(&mut self, texts: &[String]) -> Result<()> {
        let missing = Vec::from_iter(texts.iter().filter(|text| !self.statements.contains_key(*text)));
        let prepared = self.client.prepare_all(&missing)?;
        self.statements.extend(missing.into_iter().cloned().zip(prepared));
        Ok(())
    }

    /// The rows of `query`, which is about table `to_regclass($1)`, for each of `tables`.
    fn query_each(&mut self, query: &str, tables: &[&Definition]) -> Result<Vec<Vec<Row>>> {
        let text = format!(
            "SELECT answer.*, asked.number FROM (SELECT to_regclass(name) AS relation, number \
             FROM unnest($1::text[]) WITH ORDINALITY AS names(name, number) OFFSET 0) AS asked, LATERAL ({}) AS answer",
            query.replace("to_regclass($1)", "asked.relation")
        );
        self.prepare_statements(std::slice::from_ref(&text))?;
        let names = tables.iter().map(|table| Ok(TableName::parse(&table.name)?.sql())).collect::<Result<Vec<_>>>()?;
        let mut answers = vec![Vec::new(); tables.len()];
        for row in self.client.query(&self.statements[&text], &[&names])? {
            answers[row.get::<_, i64>(row.len() - 1) as usize - 1].push(row);
        }
        Ok(answers)
    }

    /// The columns of each unique key of each of `tables`.
    fn unique_keys(&mut self, tables: &[&Definition]) -> Result<Vec<Vec<Vec<String>>>> {
        let of_table = |rows: Vec<Row>| rows.iter().map(|row| row.get(0)).collect();
        Ok(self.query_each(UNIQUE, tables)?.into_iter().map(of_table).collect())
    }

    /// Reads the rows of [`COLUMNS`] for each of `tables`.
    fn read_targets(
        &self,
        tables: &[&Definition],
        columns: &[Vec<Row>],
        unique: &[Vec<Vec<String>>],
    ) -> Vec<Result<Target>> {
        let target = |((table, rows), unique): ((&&Definition, &Vec<Row>), &Vec<Vec<String>>)| {
            table.expect_not_dropped(rows.is_empty())?;
            for_sink(read_description(&self.client, &TableName::parse(&table.name)?, rows)?, unique, table)
        };
        tables.iter().zip(columns).zip(unique).map(target).collect()
    }
}

impl Connection for SinkConnection {
    fn location(&self) -> &str {
        &self.location
    }

    fn prepare(&mut self, tables: &[&Definition]) -> Result<Vec<Result<Target>>> {
        let mut columns = self.query_each(COLUMNS, tables)?;
        let mut statements = Vec::new();
        for (table, rows) in tables.iter().zip(&columns) {
            let Some(creation) = table.creation().filter(|_| table.expect_not_dropped(rows.is_empty()).is_ok()) else {
                continue;
            };
            let name = TableName::parse(&table.name)?;
            let existing: Vec<String> = rows.iter().map(|row| row.get(2)).collect();
            let statement = ddl::creation_statement(&name, creation, &existing);
            statements.extend(statement.map(|statement| (name, statement)));
        }
        if !statements.is_empty() {
            ddl::create(&self.client, &statements)?;
            columns = self.query_each(COLUMNS, tables)?;
        }
        let unique = self.unique_keys(tables)?;
        let denied = self.query_each(RIGHTS, tables)?;
        let check = |(index, target): (usize, Result<Target>)| {
            let target = target?;
            if !target.lacks_key {
                target.mapping.check_key(&unique[index], &target.name, quoted)?;
            }
            check_rights(&denied[index], &target.name, !target.mapping.key.is_empty())?;
            Ok(target)
        };
        Ok(self.read_targets(tables, &columns, &unique).into_iter().enumerate().map(check).collect())
    }

    fn describe(&mut self, tables: &[&Definition]) -> Result<Vec<Result<Target>>> {
        let columns = self.query_each(COLUMNS, tables)?;
        let awaits_key = tables.iter().any(|table| table.awaits_key.load(Ordering::Relaxed));
        let unique = if awaits_key { self.unique_keys(tables)? } else { vec![Vec::new(); tables.len()] };
        Ok(self.read_targets(tables, &columns, &unique))
    }

    fn comments(&mut self, tables: &[&Definition]) -> Result<Vec<String>> {
        Ok(self
            .query_each(COMMENT, tables)?
            .iter()
            .map(|rows| rows.first().map(|row| row.get(0)).unwrap_or_default())
            .collect())
    }

    fn comment_statement(&self, table: &Target, comment: &str) -> String {
        format!("COMMENT ON TABLE {} IS {}", table.name, self.literal(comment))
    }

    fn notices_deletions(&mut self, table: &Definition) -> Result<bool> {
        Ok(self.query_each(NOTICES_DELETIONS, &[table])?[0].iter().any(|row| row.get(0)))
    }

    fn begin(&mut self) -> Result<()> {
        self.client.run("BEGIN ISOLATION LEVEL READ COMMITTED")
    }

    fn limit_lock_waits(&mut self) -> Result<()> {
        self.limits_lock_waits = true;
        self.client.run("SET LOCAL lock_timeout TO '1s'")
    }

    fn is_lock_timeout(&self, error: &Error) -> bool {
        self.limits_lock_waits && has_code(error, &SqlState::LOCK_NOT_AVAILABLE)
    }

    fn run(&mut self, statement: &str) -> Result<()> {
        self.client.run(statement)
    }

    fn apply(&mut self, writes: &[Write]) -> Result<()> {
        let text = |write: &Write| {
            if write.change == Change::Upsert { upsert(&write.target) } else { deletion(&write.target) }
        };
        let texts = Vec::from_iter(writes.iter().map(text));
        self.prepare_statements(&texts)?;
        let mut statements = Vec::new();
        for (write, text) in writes.iter().zip(&texts) {
            let values = write
                .columns()
                .into_iter()
                .map(|column| Values::as_declared(write.rows.column(column), &write.target.mapping, column));
            statements.push((&self.statements[text], values.collect::<Result<Vec<_>>>()?));
        }
        self.client.execute_all(&statements)
    }

    fn delete_some(&mut self, table: &str, condition: &str, limit: u64) -> Result<u64> {
        let statement = format!(
            "WITH deleted AS (DELETE FROM {table} WHERE (tableoid, ctid) IN \
             (SELECT tableoid, ctid FROM {table} WHERE {condition} LIMIT {limit}) RETURNING 1) SELECT count(*) FROM deleted"
        );
        Ok(self.client.query(statement.as_str(), &[])?[0].get::<_, i64>(0).cast_unsigned())
    }

    fn copy_keys(&mut self, table: &str, key: &str, copy: &str) -> Result<()> {
        self.client.run(&format!(
            "DROP TABLE IF EXISTS pg_temp.{copy}; CREATE TEMPORARY TABLE {copy} ON COMMIT DROP AS SELECT {key} FROM {table}; \
             CREATE INDEX ON {copy} ({key}); ANALYZE {copy}"
        ))
    }

    fn violation(&self, error: &Error) -> Option<Violation> {
        let is_any = |codes: [SqlState; 2]| codes.iter().any(|code| has_code(error, code));
        if is_any([SqlState::UNIQUE_VIOLATION, SqlState::EXCLUSION_VIOLATION]) {
            return Some(Violation::Unique);
        }
        is_any([SqlState::FOREIGN_KEY_VIOLATION, SqlState::RESTRICT_VIOLATION]).then_some(Violation::ForeignKey)
    }

    /// Among other things, this code stands for a transaction that has locked too many tables.
    fn is_too_large(&self, error: &Error) -> bool {
        has_code(error, &SqlState::OUT_OF_MEMORY)
    }

    fn is_cancelled(&self, error: &Error) -> bool {
        has_code(error, &SqlState::QUERY_CANCELED)
    }

    fn activity(&self) -> &Arc<Activity> {
        &self.activity
    }

    fn find_lock(&mut self, session: &str) -> Result<Option<Lock>> {
        locks::find(&self.client, session)
    }

    fn quote(&self, name: &str) -> String {
        quoted(name)
    }

    fn literal(&self, text: &str) -> String {
        postgres_protocol::escape::escape_literal(text)
    }

    fn backend(&mut self) -> Result<String> {
        Ok("pg_backend_pid()".to_owned())
    }

    fn presumed_progress_table(&self, table: &Definition) -> Result<String> {
        progress_table(&TableName::parse(&table.name)?, table)
    }

    fn create_progress_table(&mut self, _: &Definition, progress: &str) -> Result<()> {
        marker::create_table(&self.client, progress)
    }

    fn claim(&mut self, progress: &str, rows: &str) -> Result<Option<Vec<MarkerRow>>> {
        marker::claim(&self.client, progress, rows)
    }

    fn end_predecessors(&mut self, progress: &str, condition: &str) -> Result<bool> {
        marker::end_predecessors(&self.client, progress, condition)
    }

    fn read_markers(&mut self, progress: &str, condition: &str) -> Result<Vec<MarkerRow>> {
        marker::read(&self.client, progress, condition)
    }

    fn read_incarnations(&mut self, query: &str) -> Result<Vec<(String, String, u64)>> {
        let rows = self.client.query(query, &[])?;
        Ok(rows.iter().map(|row| (row.get(0), row.get(1), row.get::<_, i64>(2).cast_unsigned())).collect())
    }
}

fn upsert(target: &Target) -> String {
    let mapping = &target.mapping;
    let columns: Vec<usize> = (0..mapping.columns.len()).collect();
    let name = |column: &usize| quoted(&mapping.columns[*column].name);
    let value = |column: &usize| converted(mapping, *column);
    let list = |of: &dyn Fn(&usize) -> String, columns: &[usize]| columns.iter().map(of).collect::<Vec<_>>().join(", ");
    let mut text = format!(
        "INSERT INTO {} ({}){} SELECT {} FROM {}",
        target.name,
        list(&name, &columns),
        if target.writes_identity { " OVERRIDING SYSTEM VALUE" } else { "" },
        list(&value, &columns),
        unnest(mapping, &columns, false)
    );
    if !mapping.key.is_empty() && !target.lacks_key {
        let others: Vec<usize> = columns.into_iter().filter(|column| !mapping.key.contains(column)).collect();
        let replaced = |column: &usize| format!("{0} = excluded.{0}", name(column));
        text.push_str(&match others.is_empty() {
            true => format!(" ON CONFLICT ({}) DO NOTHING", list(&name, &mapping.key)),
            false => format!(" ON CONFLICT ({}) DO UPDATE SET {}", list(&name, &mapping.key), list(&replaced, &others)),
        });
    }
    text
}

fn deletion(target: &Target) -> String {
    let mapping = &target.mapping;
    let keys = unnest(mapping, &mapping.key, false);
    format!("DELETE FROM {} AS t USING {keys} WHERE {}", target.name, equals(mapping))
}
