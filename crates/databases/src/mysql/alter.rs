//! MySQL's statements that alter a copy.

use super::TABLE_NAME;
use super::catalog::quoted;
use super::server::Server;
use super::session::{Session, code};
use super::target::type_of;
use crate::database::alter::{ALTER_TIMEOUT, Alterer, Ddl, ExistingColumn};
use crate::database::creation::Creation;
use highwater_connector::Table;
use highwater_core::error::{Error, Result};

/// Codes of errors about a table without a primary key, under `innodb_force_primary_key` or `sql_require_primary_key`.
const KEY_REQUIRED: [u16; 2] = [1173, 3750];

/// The column whose numbers are a table's key until its rows fit the declared one. Many servers allow no table without a key.
const ROW_NUMBER: &str = "highwater_row";

/// The means to create and alter `table`, if its sink may.
pub(super) fn alterer(table: &Table) -> Result<Option<Alterer>> {
    let Some(wanted) = Creation::of(table, type_of)? else { return Ok(None) };
    let server = Server::read(&table.options)?;
    let table = table.options.required(&TABLE_NAME)?.to_owned();
    let name = table.clone();
    let connect = move || -> Result<Box<dyn Ddl>> {
        let mut session = Session::open(&server, &name, ALTER_TIMEOUT)?;
        // Readers queue behind a statement that waits for its lock.
        session.run("SET lock_wait_timeout = 10")?;
        Ok(Box::new(MysqlDdl(session)))
    };
    Ok(Some(Alterer { table, wanted, connect: Box::new(connect) }))
}

struct MysqlDdl(Session);

impl MysqlDdl {
    /// The key's only column, if that is [`ROW_NUMBER`] or the one that `sql_generate_invisible_primary_key` adds.
    fn find_row_number(&mut self, table: &str) -> Result<Option<String>> {
        let query = "SELECT column_name FROM information_schema.columns WHERE table_schema = DATABASE() AND table_name = ? \
            AND column_key = 'PRI' AND (column_name = ? OR column_name = 'my_row_id' AND lower(extra) LIKE '%invisible%')";
        Ok(self.0.query(query, (table, ROW_NUMBER))?.pop())
    }
}

impl Ddl for MysqlDdl {
    fn place(&self) -> String {
        self.0.place.clone()
    }

    fn quote_column(&self, name: &str) -> String {
        quoted(name)
    }

    fn quote_table(&self, table: &str) -> Result<String> {
        Ok(quoted(table))
    }

    fn columns(&mut self, table: &str) -> Result<Vec<ExistingColumn>> {
        let query = "SELECT column_name, concat_ws(' character set ', column_type, nullif(character_set_name, 'utf8mb4')), \
            is_nullable = 'NO' FROM information_schema.columns WHERE table_schema = DATABASE() AND table_name = ?";
        let rows: Vec<(String, String, bool)> = self.0.query(query, (table,))?;
        Ok(rows
            .into_iter()
            .map(|(name, type_name, is_not_null)| ExistingColumn { name, type_name, is_not_null })
            .collect())
    }

    fn run(&mut self, statement: &str) -> Result<()> {
        match self.0.run(statement) {
            Err(error) if code(&error).is_some_and(|code| KEY_REQUIRED.contains(&code)) => {
                Err(Error::invalid(error.message()))
            }
            result => result,
        }
    }

    fn finds(&mut self, query: &str) -> Result<bool> {
        Ok(!self.0.query::<i64>(query, ())?.is_empty())
    }

    fn rename_table_statement(&self, from: &str, to: &str) -> Result<String> {
        Ok(format!("RENAME TABLE {} TO {}", quoted(from), quoted(to)))
    }

    fn retype_clause(&self, column: &ExistingColumn, type_name: &str, _converts: bool) -> String {
        format!("MODIFY {} {type_name}{}", quoted(&column.name), if column.is_not_null { " NOT NULL" } else { "" })
    }

    fn allow_null_clause(&self, column: &ExistingColumn) -> String {
        format!("MODIFY {} {} NULL", quoted(&column.name), column.type_name)
    }

    fn drop_key_clause(&mut self, table: &str) -> Result<Option<String>> {
        if let Some(column) = self.find_row_number(table)? {
            return Ok(Some(format!("DROP PRIMARY KEY, DROP COLUMN {}", quoted(&column))));
        }
        let query = "SELECT 1 FROM information_schema.statistics \
            WHERE table_schema = DATABASE() AND table_name = ? AND index_name = 'PRIMARY'";
        Ok(self.0.query::<i64>(query, (table,))?.pop().map(|_| "DROP PRIMARY KEY".to_owned()))
    }

    fn key_columns(&mut self, table: &str) -> Result<Vec<String>> {
        let query = "SELECT column_name FROM information_schema.statistics \
            WHERE table_schema = DATABASE() AND table_name = ? AND index_name = 'PRIMARY'";
        if self.find_row_number(table)?.is_some() { Ok(Vec::new()) } else { self.0.query(query, (table,)) }
    }

    fn suspend_key_clause(&mut self, table: &str) -> Result<Option<String>> {
        if self.find_row_number(table)?.is_some() {
            return Ok(None);
        }
        let drop_key = self.drop_key_clause(table)?.map(|clause| clause + ", ").unwrap_or_default();
        // MySQL and MariaDB each read one of the comments, from the version on that has invisible columns.
        Ok(Some(format!(
            "{drop_key}ADD COLUMN {ROW_NUMBER} bigint unsigned NOT NULL AUTO_INCREMENT /*!80023 INVISIBLE */ \
             /*M!100303 INVISIBLE */, ADD PRIMARY KEY ({ROW_NUMBER})"
        )))
    }

    fn alters_in_transactions(&self) -> bool {
        false
    }

    fn find_cascade(&mut self, table: &str) -> Result<Option<String>> {
        let query = "SELECT table_name FROM information_schema.referential_constraints \
            WHERE unique_constraint_schema = DATABASE() AND referenced_table_name = ? AND table_name <> referenced_table_name \
            AND delete_rule IN ('CASCADE', 'SET NULL')";
        Ok(self.0.query(query, (table,))?.pop())
    }

    fn drop_index_statement(&mut self, table: &str, prefix: &str) -> Result<Option<String>> {
        let query =
            "SELECT index_name FROM information_schema.statistics WHERE table_schema = DATABASE() AND table_name = ?";
        let index = self.0.query::<String>(query, (table,))?.into_iter().find(|name| name.starts_with(prefix));
        Ok(index.map(|name| format!("DROP INDEX {} ON {}", quoted(&name), quoted(table))))
    }
}
