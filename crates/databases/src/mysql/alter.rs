//! MySQL's statements that alter a copy.

use super::TABLE_NAME;
use super::catalog::quoted;
use super::server::Server;
use super::session::Session;
use super::target::type_of;
use crate::database::alter::{ALTER_TIMEOUT, Alterer, Ddl, ExistingColumn};
use crate::database::creation::Creation;
use highwater_connector::Table;
use highwater_core::error::Result;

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
        self.0.run(statement)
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
        let query = "SELECT 1 FROM information_schema.statistics \
            WHERE table_schema = DATABASE() AND table_name = ? AND index_name = 'PRIMARY'";
        Ok(self.0.query::<i64>(query, (table,))?.pop().map(|_| "DROP PRIMARY KEY".to_owned()))
    }
}
