//! PostgreSQL's statements that alter a copy.

use super::TABLE_NAME;
use super::server::{Client, Server, has_code};
use super::target::type_of;
use super::target::{TableName, quoted};
use crate::database::alter::{ALTER_TIMEOUT, Alterer, Ddl, ExistingColumn};
use crate::database::creation::Creation;
use highwater_connector::Table;
use highwater_core::error::{Error, Result};
use tokio_postgres::error::SqlState;

/// The means to create and alter `table`, if its sink may.
pub(super) fn alterer(table: &Table) -> Result<Option<Alterer>> {
    let Some(wanted) = Creation::of(table, type_of)? else { return Ok(None) };
    let server = Server::read(&table.options)?;
    let table = table.options.required(&TABLE_NAME)?.to_owned();
    let name = table.clone();
    let connect = move || -> Result<Box<dyn Ddl>> {
        let mut client = server.connect(&format!("table {name}"))?;
        // Readers queue behind a statement that waits for its lock.
        client.set("SET lock_timeout TO '10s'; SET statement_timeout TO 0")?;
        client.set_timeout(ALTER_TIMEOUT);
        Ok(Box::new(PostgresDdl(client)))
    };
    Ok(Some(Alterer { table, wanted, connect: Box::new(connect) }))
}

struct PostgresDdl(Client);

impl Ddl for PostgresDdl {
    fn place(&self) -> String {
        self.0.place().to_owned()
    }

    fn quote_column(&self, name: &str) -> String {
        quoted(name)
    }

    fn quote_table(&self, table: &str) -> Result<String> {
        Ok(TableName::parse(table)?.sql())
    }

    fn columns(&mut self, table: &str) -> Result<Vec<ExistingColumn>> {
        let query = "SELECT attname::text, format_type(atttypid, atttypmod), attnotnull FROM pg_attribute \
            WHERE attrelid = to_regclass($1) AND attnum > 0 AND NOT attisdropped";
        let rows = self.0.query(query, &[&self.quote_table(table)?])?;
        Ok(rows
            .iter()
            .map(|row| ExistingColumn { name: row.get(0), type_name: row.get(1), is_not_null: row.get(2) })
            .collect())
    }

    fn run(&mut self, statement: &str) -> Result<()> {
        match self.0.run(statement) {
            Err(error) if has_code(&error, &SqlState::CANNOT_COERCE) => Err(Error::data(error.message())),
            Err(error) if has_code(&error, &SqlState::DEPENDENT_OBJECTS_STILL_EXIST) => {
                Err(Error::invalid(error.message()))
            }
            result => result,
        }
    }

    fn finds(&mut self, query: &str) -> Result<bool> {
        Ok(!self.0.query(query, &[])?.is_empty())
    }

    fn rename_table_statement(&self, from: &str, to: &str) -> Result<String> {
        let from = TableName::parse(from)?;
        let to = TableName::parse(to)?;
        let mut statements = Vec::new();
        if from.table() != to.table() {
            statements.push(format!("ALTER TABLE {} RENAME TO {}", from.sql(), quoted(to.table())));
        }
        if let Some(schema) = to.schema().filter(|_| from.schema() != to.schema()).map(quoted) {
            statements.push(format!("CREATE SCHEMA IF NOT EXISTS {schema}"));
            statements.push(format!("ALTER TABLE {} SET SCHEMA {schema}", from.sibling(to.table()).sql()));
        }
        Ok(statements.join("; "))
    }

    fn retype_clause(&self, column: &ExistingColumn, type_name: &str, converts: bool) -> String {
        let name = quoted(&column.name);
        let value = match (column.type_name.as_str(), type_name) {
            _ if !converts => "NULL".to_owned(),
            // a cast would read backslashes as escapes
            ("text", "bytea") => format!("convert_to({name}, 'UTF8')"),
            ("boolean", "bigint") => format!("{name}::integer"),
            _ => name.clone(),
        };
        format!("ALTER COLUMN {name} TYPE {type_name} USING {value}::{type_name}")
    }

    fn allow_null_clause(&self, column: &ExistingColumn) -> String {
        format!("ALTER COLUMN {} DROP NOT NULL", quoted(&column.name))
    }

    fn drop_key_clause(&mut self, table: &str) -> Result<Option<String>> {
        let query = "SELECT conname::text FROM pg_constraint WHERE conrelid = to_regclass($1) AND contype = 'p'";
        let key = self.0.query(query, &[&self.quote_table(table)?])?.pop();
        Ok(key.map(|row| format!("DROP CONSTRAINT {}", quoted(row.get(0)))))
    }

    fn key_columns(&mut self, table: &str) -> Result<Vec<String>> {
        let query = "SELECT attname::text FROM pg_constraint JOIN pg_attribute ON attrelid = conrelid AND attnum = ANY (conkey) \
            WHERE conrelid = to_regclass($1) AND contype = 'p'";
        Ok(self.0.query(query, &[&self.quote_table(table)?])?.iter().map(|row| row.get(0)).collect())
    }

    fn suspend_key_clause(&mut self, table: &str) -> Result<Option<String>> {
        let query = "SELECT pubname::text FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace \
            JOIN pg_publication_tables ON schemaname = nspname AND tablename = relname JOIN pg_publication USING (pubname) \
            WHERE c.oid = to_regclass($1) AND relreplident IN ('d', 'n') AND (pubupdate OR pubdelete)";
        let name = self.quote_table(table)?;
        if let Some(row) = self.0.query(query, &[&name])?.pop() {
            let publication: &str = row.get(0);
            return Err(Error::invalid(format!(
                "its rows fit no key until they are replaced, and publication \"{publication}\" allows no DELETE without one"
            ))
            .help(format!("ALTER TABLE {name} REPLICA IDENTITY FULL")));
        }
        self.drop_key_clause(table)
    }

    fn alters_in_transactions(&self) -> bool {
        true
    }

    fn find_cascade(&mut self, table: &str) -> Result<Option<String>> {
        let query = "SELECT conrelid::regclass::text FROM pg_constraint \
            WHERE confrelid = to_regclass($1) AND conrelid <> confrelid AND confdeltype IN ('c', 'n', 'd')";
        Ok(self.0.query(query, &[&self.quote_table(table)?])?.pop().map(|row| row.get(0)))
    }

    fn drop_index_statement(&mut self, table: &str, prefix: &str) -> Result<Option<String>> {
        let query = "SELECT indexrelid::regclass::text FROM pg_index JOIN pg_class ON pg_class.oid = indexrelid \
            WHERE indrelid = to_regclass($1) AND strpos(relname::text, $2) = 1";
        let index = self.0.query(query, &[&self.quote_table(table)?, &prefix])?.pop();
        Ok(index.map(|row| format!("DROP INDEX {}", row.get::<_, &str>(0))))
    }
}
