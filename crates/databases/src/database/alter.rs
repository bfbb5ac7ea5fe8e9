//! Applies the schema changes of a mirrored table to its copy in an SQL database. Each step first looks at the copy, so it can be repeated.

use super::creation::Creation;
use highwater_connector::schema_change::type_names::{can_stand_for, is_wider};
use highwater_connector::schema_change::{Evolution, SchemaChange};
use highwater_core::error::{ErrorKind, Result};
use highwater_format::declared::same_name;
use std::sync::Arc;
use std::time::Duration;
use tracing::info;

/// Time limit for a statement, which may rewrite a large table.
pub const ALTER_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

/// A column that the copy has.
pub struct ExistingColumn {
    pub name: String,
    pub type_name: String,
    pub is_not_null: bool,
}

/// A connection with the statements of one kind of database. Tables are named as by option `table-name`.
pub trait Ddl {
    /// Table and server, for messages.
    fn place(&self) -> String;
    fn quote_column(&self, name: &str) -> String;
    fn quote_table(&self, table: &str) -> Result<String>;
    /// The columns of `table`; none if it is missing.
    fn columns(&mut self, table: &str) -> Result<Vec<ExistingColumn>>;
    fn run(&mut self, statement: &str) -> Result<()>;
    fn rename_table_statement(&self, from: &str, to: &str) -> Result<String>;
    /// The clause of ALTER TABLE that changes a column's type. Unless it `converts`, the column has no values.
    fn retype_clause(&self, column: &ExistingColumn, type_name: &str, converts: bool) -> String;
    fn allow_null_clause(&self, column: &ExistingColumn) -> String;
    /// None if `table` has no primary key.
    fn drop_key_clause(&mut self, table: &str) -> Result<Option<String>>;
}

/// Opens a [`Ddl`].
pub type ConnectDdl = Box<dyn Fn() -> Result<Box<dyn Ddl>> + Send + Sync>;

/// Alters a table that its sink may create.
pub struct Alterer {
    pub table: String,
    pub wanted: Arc<Creation>,
    pub connect: ConnectDdl,
}

impl Evolution for Alterer {
    fn apply(&self, changes: &[SchemaChange]) -> Result<()> {
        let mut ddl = (self.connect)()?;
        let place = ddl.place();
        let existing = ddl.columns(&self.table).map_err(|error| error.within(&place))?;
        let mut copy = Alteration { ddl, table: &self.table, wanted: &self.wanted, changes, existing };
        changes.iter().try_for_each(|change| copy.apply(change)).map_err(|error| error.within(place))
    }
}

struct Alteration<'a> {
    ddl: Box<dyn Ddl>,
    table: &'a str,
    wanted: &'a Creation,
    changes: &'a [SchemaChange],
    existing: Vec<ExistingColumn>,
}

impl Alteration<'_> {
    fn apply(&mut self, change: &SchemaChange) -> Result<()> {
        match change {
            SchemaChange::RenameTable(from) if self.existing.is_empty() && !self.ddl.columns(from)?.is_empty() => {
                self.run(self.ddl.rename_table_statement(from, self.table)?)
            }
            SchemaChange::DropTable(other) => {
                self.run(format!("DROP TABLE IF EXISTS {}", self.ddl.quote_table(other)?))
            }
            _ if self.existing.is_empty() => Ok(()),
            SchemaChange::DeleteRows => self.run(format!("DELETE FROM {}", self.ddl.quote_table(self.table)?)),
            SchemaChange::ChangeKey => self.change_key(),
            SchemaChange::ClearColumn(name) => self.clear_column(name),
            // The type of a column may depend on whether it is in the key, so both change together.
            SchemaChange::ChangeType(_) | SchemaChange::WidenColumn(_)
                if self.changes.contains(&SchemaChange::ChangeKey) =>
            {
                Ok(())
            }
            SchemaChange::ChangeType(name) => self.change_type(name),
            _ => self.alter(self.column_clause(change)),
        }
    }

    /// The clause for a change of one column; none if nothing is left to do.
    fn column_clause(&self, change: &SchemaChange) -> Option<String> {
        let quote = |name: &str| self.ddl.quote_column(name);
        match change {
            SchemaChange::RenameColumn { from, to } => {
                let old = &self.find(from)?.name;
                let is_free = self.find(to).is_none_or(|other| other.name == *old && old != to);
                let is_wanted = self.wanted.type_of(to).is_some();
                (is_free && is_wanted).then(|| format!("RENAME COLUMN {} TO {}", quote(old), quote(to)))
            }
            SchemaChange::AddColumn(name) if self.find(name).is_none() => {
                Some(format!("ADD COLUMN {} {}", quote(name), self.wanted.type_of(name)?))
            }
            SchemaChange::WidenColumn(name) => {
                let (column, wanted) = self.find(name).zip(self.wanted.type_of(name))?;
                is_wider(wanted, &column.type_name).then(|| self.ddl.retype_clause(column, wanted, true))
            }
            SchemaChange::AllowNull(name) if !self.wanted.key().iter().any(|key| same_name(key, name)) => {
                self.find(name).filter(|column| column.is_not_null).map(|column| self.ddl.allow_null_clause(column))
            }
            SchemaChange::DropColumn(name) if self.wanted.type_of(name).is_none() => {
                Some(format!("DROP COLUMN {}", quote(&self.find(name)?.name)))
            }
            _ => None,
        }
    }

    fn retype_clause(&self, name: &str, converts: bool) -> Option<String> {
        let (column, wanted) = self.find(name).zip(self.wanted.type_of(name))?;
        (!can_stand_for(&column.type_name, wanted)).then(|| self.ddl.retype_clause(column, wanted, converts))
    }

    /// Converts the values if the server can, so that readers have them until the snapshot is written.
    fn change_type(&mut self, name: &str) -> Result<()> {
        match self.alter(self.retype_clause(name, true)) {
            Err(error) if error.kind() == ErrorKind::Data => {
                self.alter(self.column_clause(&SchemaChange::AllowNull(name.to_owned())))?;
                let column = self.ddl.quote_column(self.find(name).map_or(name, |column| &column.name));
                self.run(format!("UPDATE {} SET {column} = NULL", self.ddl.quote_table(self.table)?))?;
                self.alter(self.retype_clause(name, false))
            }
            altered => altered,
        }
    }

    /// Gives all rows the value that new rows get. Unlike NULL, DEFAULT is also accepted if the copy generates the column itself.
    fn clear_column(&mut self, name: &str) -> Result<()> {
        let Some(column) = self.find(name).filter(|_| self.wanted.type_of(name).is_none()) else { return Ok(()) };
        let column = self.ddl.quote_column(&column.name);
        let table = self.ddl.quote_table(self.table)?;
        self.run(format!("UPDATE {table} SET {column} = DEFAULT WHERE {column} IS NOT NULL"))
    }

    fn change_key(&mut self) -> Result<()> {
        let has_rows = !self.changes.contains(&SchemaChange::DeleteRows);
        let mut clauses = Vec::from_iter(self.ddl.drop_key_clause(self.table)?);
        for name in self.wanted.names() {
            let Some((column, wanted)) = self.find(name).zip(self.wanted.type_of(name)) else { continue };
            let is_retyped = if has_rows { is_wider(wanted, &column.type_name) } else { wanted != column.type_name };
            clauses.extend(is_retyped.then(|| self.ddl.retype_clause(column, wanted, has_rows)));
        }
        let key = Vec::from_iter(self.wanted.key().iter().map(|name| self.ddl.quote_column(name)));
        clauses.extend((!key.is_empty()).then(|| format!("ADD PRIMARY KEY ({})", key.join(", "))));
        self.alter((!clauses.is_empty()).then(|| clauses.join(", ")))
    }

    fn find(&self, name: &str) -> Option<&ExistingColumn> {
        let exact = self.existing.iter().find(|column| column.name == name);
        exact.or_else(|| self.existing.iter().find(|column| same_name(&column.name, name)))
    }

    fn alter(&mut self, clause: Option<String>) -> Result<()> {
        let Some(clause) = clause else { return Ok(()) };
        self.run(format!("ALTER TABLE {} {clause}", self.ddl.quote_table(self.table)?))
    }

    fn run(&mut self, statement: String) -> Result<()> {
        self.ddl.run(&statement).map_err(|error| error.about(&statement))?;
        info!("the copy follows a migration: {statement}");
        self.existing = self.ddl.columns(self.table)?;
        Ok(())
    }
}
