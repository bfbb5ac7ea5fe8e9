//! The statements that write a table: `DELETE … USING unnest(…)` and `INSERT … SELECT … FROM unnest(…) ON CONFLICT … DO UPDATE`.

use super::parameters::{Values, converted, equal, unnest};
use super::server::{Client, Server, Statement, has_code};
use super::target::{
    COLUMNS, COMMENT, NOTICES_DELETIONS, RIGHTS, TableName, UNIQUE, check_rights, for_sink, progress_table, quoted,
    read_description,
};
use super::{PROGRESS_TABLE, TABLE_NAME, alter, ddl, locks, marker};
use crate::database::alter::ALTER_TIMEOUT;
use crate::database::connection::watch::{Activity, Lock};
use crate::database::connection::{
    Change, Connection, Definition, MarkerRow, STATEMENT_TIMEOUT, Target, Violation, Write,
};
use crate::database::replacement::delete_where;
use crate::database::sink::{Inspector, TableSink};
use highwater_connector::probe::Probe;
use highwater_connector::{SinkInput, Table};
use highwater_core::batch::Batch;
use highwater_core::error::{Error, Result};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio_postgres::Row;
use tokio_postgres::error::SqlState;

/// The temporary table with the keys that a table's new contents lack.
const STALE: &str = "highwater_stale_keys";

/// The sink that `table` describes. The server is not contacted yet.
pub(super) fn new(table: &Table, input: &SinkInput) -> Result<TableSink> {
    let options = &table.options;
    let server = Server::read(options)?;
    let name = TableName::read(options, &TABLE_NAME)?;
    let progress = options.text(&PROGRESS_TABLE);
    progress.map(|_| TableName::read(options, &PROGRESS_TABLE)).transpose()?;
    let alterer = alter::alterer(table)?;
    alterer.iter().try_for_each(|alterer| ddl::check_names(&name, &alterer.wanted))?;
    let definition = Definition::new(table, input, options.required(&TABLE_NAME)?, progress, alterer);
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
    Ok(TableSink::new("postgres", table, definition, Arc::new(connect), inspector))
}

struct TableInspector {
    server: Server,
    name: TableName,
}

impl Inspector for TableInspector {
    fn probe(&self, definition: &Definition, probe: &mut Probe) {
        super::probe::sink(&self.server, &self.name, definition, probe);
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

    /// The columns of each unique key of each of `tables`. Also notes which of them take NULL in their keys.
    fn unique_keys(&mut self, tables: &[&Definition]) -> Result<Vec<Vec<Vec<String>>>> {
        let of_table = |(rows, table): (Vec<Row>, &&Definition)| {
            let takes_nulls = |row: &Row| row.get::<_, bool>(1) && row.get::<_, Vec<&str>>(0).len() == table.key.len();
            table.takes_null_keys.store(rows.iter().any(takes_nulls), Ordering::Relaxed);
            rows.iter().map(|row| row.get(0)).collect()
        };
        Ok(self.query_each(UNIQUE, tables)?.into_iter().zip(tables).map(of_table).collect())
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
            let mut statement = ddl::creation_statement(&name, creation, &existing);
            if let Some((text, comment)) = statement.as_mut().zip(table.copy_comment.get()).filter(|_| rows.is_empty())
            {
                text.push_str(&format!("; COMMENT ON TABLE {} IS {}", name.sql(), self.literal(comment)));
            }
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

    fn has_rows(&mut self, table: &Definition) -> Result<bool> {
        let query = format!("SELECT FROM {} LIMIT 1", TableName::parse(&table.name)?.sql());
        // a policy that hides rows is then an error
        self.client.run("BEGIN; SET LOCAL row_security TO off")?;
        let has_rows = match self.client.query(query.as_str(), &[]) {
            Err(error) if has_code(&error, &SqlState::UNDEFINED_TABLE) => false,
            rows => !rows?.is_empty(),
        };
        self.client.run("ROLLBACK").map(|()| has_rows)
    }

    fn shows_all_dependents(&self) -> bool {
        true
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
        let text = |write: &Write| if write.change == Change::Upsert { upsert(write) } else { deletion(write) };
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

    fn delete_other_keys(
        &mut self,
        table: &Definition,
        target: &Arc<Target>,
        new: &mut dyn Iterator<Item = Result<Batch>>,
    ) -> Result<()> {
        let Target { name, mapping, .. } = target.as_ref();
        let key = Vec::from_iter(mapping.key.iter().map(|column| quoted(&mapping.columns[*column].name))).join(", ");
        self.client.run(&format!(
            "DROP TABLE IF EXISTS pg_temp.{STALE}; CREATE TEMPORARY TABLE {STALE} ON COMMIT DROP AS SELECT {key} FROM {name}; \
             CREATE INDEX ON {STALE} ({key}); ANALYZE {STALE}"
        ))?;
        let stale = Arc::new(Target { name: STALE.to_owned(), ..Target::clone(target) });
        for rows in new {
            self.apply(&[Write { target: Arc::clone(&stale), change: Change::Delete, rows: rows? }])?;
            table.answers.fetch_add(1, Ordering::Relaxed);
        }
        delete_where(self, table, target, &format!("({key}) IN (SELECT {key} FROM {STALE})"))?;
        delete_where(self, table, target, &format!("NOT ROW({key}) IS NOT NULL"))
    }

    fn alter(&mut self, statements: &str) -> Result<()> {
        // Readers queue behind a statement that waits for its lock.
        let lock_timeout = if self.limits_lock_waits { "" } else { "SET LOCAL lock_timeout TO '10s'; " };
        self.client.set_timeout(ALTER_TIMEOUT);
        let altered = self.client.run(&format!("{lock_timeout}SET LOCAL statement_timeout TO 0; {statements}"));
        self.client.set_timeout(STATEMENT_TIMEOUT);
        altered
    }

    fn is_collision(&mut self, _: &Write, error: &Error) -> Result<bool> {
        Ok(is_collision(error))
    }

    fn violation(&self, error: &Error) -> Option<Violation> {
        let is_any = |codes: [SqlState; 2]| codes.iter().any(|code| has_code(error, code));
        if is_any([SqlState::UNIQUE_VIOLATION, SqlState::EXCLUSION_VIOLATION]) || is_collision(error) {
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

fn upsert(write: &Write) -> String {
    let target = &write.target;
    let mapping = &target.mapping;
    let columns = write.columns();
    let name = |column: &usize| quoted(&mapping.columns[*column].name);
    let value = |column: &usize| converted(mapping, *column);
    let list = |of: &dyn Fn(&usize) -> String, columns: &[usize]| columns.iter().map(of).collect::<Vec<_>>().join(", ");
    let insert = format!(
        "INSERT INTO {} AS t ({}){} SELECT {} FROM {}",
        target.name,
        list(&name, &columns),
        if target.writes_identity { " OVERRIDING SYSTEM VALUE" } else { "" },
        list(&value, &columns),
        unnest(mapping, &columns, false)
    );
    if mapping.key.is_empty() || target.lacks_key {
        return insert;
    }

    let others: Vec<usize> = columns.into_iter().filter(|column| !mapping.key.contains(column)).collect();
    let texts = Vec::from_iter(mapping.text_keys());
    let replaced = |column: &usize| format!("{0} = excluded.{0}", name(column));
    let action = match (others.is_empty(), texts.is_empty()) {
        (true, true) => "NOTHING".to_owned(),
        (false, true) => format!("UPDATE SET {}", list(&replaced, &others)),
        // The subquery fails for a row whose key only a collation or a type takes for this one.
        (has_only_key, false) => {
            let same = |column: &usize| same_bytes(&name(column), &format!("excluded.{}", name(column)));
            format!(
                "UPDATE SET {} WHERE CASE WHEN {} THEN {} ELSE (SELECT true UNION ALL SELECT true) END",
                list(&replaced, if has_only_key { &texts } else { &others }),
                Vec::from_iter(texts.iter().map(same)).join(" AND "),
                !has_only_key
            )
        }
    };
    format!("{insert} ON CONFLICT ({}) DO {action}", list(&name, &mapping.key))
}

fn deletion(write: &Write) -> String {
    let Target { name: table, mapping, takes_null_keys, .. } = write.target.as_ref();
    let same = |column: &usize| {
        let name = quoted(&mapping.columns[*column].name);
        let mut same = equal(mapping, *column);
        if mapping.text_keys().any(|text| text == *column) {
            same += &format!(" AND {}", same_bytes(&name, &format!("({})", converted(mapping, *column))));
        }
        let has_nulls = *takes_null_keys && write.rows.column(*column).null_count() > 0;
        if has_nulls { format!("({same} OR t.{name} IS NULL AND r.c{column} IS NULL)") } else { same }
    };
    let condition = Vec::from_iter(mapping.key.iter().map(same)).join(" AND ");
    format!("DELETE FROM {table} AS t USING {} WHERE {condition}", unnest(mapping, &mapping.key, false))
}

/// The condition that `column` of row `t` has the same bytes as the text `value`. NULL equals NULL.
fn same_bytes(column: &str, value: &str) -> String {
    format!("t.{column}::text COLLATE \"C\" IS NOT DISTINCT FROM {value}::text COLLATE \"C\"")
}

/// True if the subquery of an [`upsert`] of one row has failed. The same error of a trigger has a context.
fn is_collision(error: &Error) -> bool {
    let cause = std::error::Error::source(error).and_then(|cause| cause.downcast_ref::<tokio_postgres::Error>());
    let refusal = cause.and_then(tokio_postgres::Error::as_db_error);
    refusal.is_some_and(|refusal| *refusal.code() == SqlState::CARDINALITY_VIOLATION && refusal.where_().is_none())
}
