//! Applies the schema changes of a mirrored table to its copy in an SQL database. Each step first looks at the copy, so it can be repeated.

use super::creation::Creation;
use highwater_connector::schema_change::type_names::{can_stand_for, is_wider};
use highwater_connector::schema_change::{Evolution, SchemaChange};
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_format::declared::same_name;
use std::sync::Arc;
use std::time::Duration;
use tracing::info;

/// Time limit for a statement, which may rewrite a large table.
pub const ALTER_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

/// The index on the columns of a key that the table's rows do not fit yet. It shows that the change of the key is not complete.
const NEXT_KEY: &str = "highwater_next_key";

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
    /// True if `query` has a row.
    fn finds(&mut self, query: &str) -> Result<bool>;
    fn rename_table_statement(&self, from: &str, to: &str) -> Result<String>;
    /// The clause of ALTER TABLE that changes a column's type. Unless it `converts`, the column has no values.
    fn retype_clause(&self, column: &ExistingColumn, type_name: &str, converts: bool) -> String;
    fn allow_null_clause(&self, column: &ExistingColumn) -> String;
    /// None if `table` has no primary key.
    fn drop_key_clause(&mut self, table: &str) -> Result<Option<String>>;
    /// The columns of the primary key of `table`; none for a key that only numbers the rows.
    fn key_columns(&mut self, table: &str) -> Result<Vec<String>>;
    /// The clause after which `table` takes any values in its columns, and can still be written. None if it does already.
    fn suspend_key_clause(&mut self, table: &str) -> Result<Option<String>>;
    /// True if a table can be altered in the transaction that writes it.
    fn alters_in_transactions(&self) -> bool;
    /// The name of a table in which a deletion from `table` deletes or changes rows, by a foreign key.
    fn find_cascade(&mut self, table: &str) -> Result<Option<String>>;
    /// The statement that drops the index of `table` whose name begins with `prefix`; none if there is no such index.
    fn drop_index_statement(&mut self, table: &str, prefix: &str) -> Result<Option<String>>;
}

/// Opens a [`Ddl`].
pub type ConnectDdl = Box<dyn Fn() -> Result<Box<dyn Ddl>> + Send + Sync>;

/// Alters a table that its sink may create.
pub struct Alterer {
    pub table: String,
    pub wanted: Arc<Creation>,
    pub connect: ConnectDdl,
}

impl Alterer {
    /// Gives the table the wanted key, if its old rows fit that. Otherwise it returns the statements that do so in the transaction which
    /// replaces the rows, if the database allows that. If not, rows are deleted and inserted meanwhile, which fails a sink that `merges_rows`.
    pub fn begin_key_change(&self, merges_rows: bool) -> Result<Option<String>> {
        self.alter(&[SchemaChange::ChangeKey, SchemaChange::ReplaceRows], |table| {
            table.merges_rows = merges_rows;
            table.apply(&SchemaChange::ChangeKey)?;
            let statements = if table.ddl.alters_in_transactions() { table.key_statements()? } else { Vec::new() };
            Ok((!statements.is_empty()).then(|| statements.join("; ")))
        })
    }

    /// Adds the key that [`Alterer::begin_key_change`] has left out, if the rows fit it now. Returns true if it is still to be added.
    pub fn complete_key_change(&self) -> Result<bool> {
        self.alter(&[], |table| match table.key_statements()?.into_iter().try_for_each(|text| table.run(text)) {
            Err(error) if error.kind() == ErrorKind::Data => Ok(true),
            completed => completed.map(|()| false),
        })
    }

    fn alter<T>(&self, changes: &[SchemaChange], work: impl FnOnce(&mut Alteration) -> Result<T>) -> Result<T> {
        let mut ddl = (self.connect)()?;
        let place = ddl.place();
        let existing = ddl.columns(&self.table).map_err(|error| error.within(&place))?;
        let mut table =
            Alteration { ddl, table: &self.table, wanted: &self.wanted, changes, existing, merges_rows: false };
        work(&mut table).map_err(|error| error.within(place))
    }
}

impl Evolution for Alterer {
    fn apply(&self, changes: &[SchemaChange]) -> Result<()> {
        self.alter(changes, |copy| changes.iter().try_for_each(|change| copy.apply(change)))
    }
}

struct Alteration<'a> {
    ddl: Box<dyn Ddl>,
    table: &'a str,
    wanted: &'a Creation,
    changes: &'a [SchemaChange],
    existing: Vec<ExistingColumn>,
    /// True if different INSERTs fill the columns of a row.
    merges_rows: bool,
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
            SchemaChange::DeleteRows => {
                self.refuse_cascade()?;
                self.run(format!("DELETE FROM {}", self.ddl.quote_table(self.table)?))
            }
            SchemaChange::ChangeKey if self.changes.contains(&SchemaChange::ReplaceRows) => {
                self.change_key_of_old_rows()
            }
            SchemaChange::ChangeKey => self.change_key(!self.changes.contains(&SchemaChange::DeleteRows)),
            // A column of the old key stays NOT NULL until that key is dropped.
            SchemaChange::AllowNull(name)
                if self.changes.contains(&SchemaChange::ReplaceRows)
                    && self.ddl.key_columns(self.table)?.iter().any(|old| same_name(old, name)) =>
            {
                Ok(())
            }
            SchemaChange::ClearColumn(name) => self.clear_column(name),
            // The type of a column may depend on whether it is in the key, so both change together.
            SchemaChange::ChangeType(_) | SchemaChange::WidenColumn(_)
                if self.changes.contains(&SchemaChange::ChangeKey) =>
            {
                Ok(())
            }
            SchemaChange::ChangeType(name) => self.change_type(name),
            SchemaChange::ConvertColumn(name) => self.convert_exactly(name),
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
            SchemaChange::DropColumn(name) => {
                let old = &self.find(name)?.name;
                let is_written =
                    self.wanted.names().any(|own| self.find(own).is_some_and(|column| column.name == *old));
                (!is_written).then(|| format!("DROP COLUMN {}", quote(old)))
            }
            _ => None,
        }
    }

    fn conversion_clause(&self, name: &str, converts: bool) -> Option<String> {
        let (column, wanted) = self.find(name).zip(self.wanted.type_of(name))?;
        Some(self.ddl.retype_clause(column, wanted, converts))
    }

    fn change_type(&mut self, name: &str) -> Result<()> {
        let types = self.find(name).zip(self.wanted.type_of(name));
        if types.is_none_or(|(column, wanted)| can_stand_for(&column.type_name, wanted)) {
            Ok(())
        } else {
            self.convert(name)
        }
    }

    fn convert_exactly(&mut self, name: &str) -> Result<()> {
        let types = self.find(name).zip(self.wanted.type_of(name));
        let Some((column, wanted)) = types.filter(|(column, wanted)| !can_stand_for(&column.type_name, wanted)) else {
            return Ok(());
        };
        if column.type_name.starts_with("bigint") && !wanted.ends_with("[]") && wanted.starts_with("double") {
            let (table, column) = (self.ddl.quote_table(self.table)?, self.ddl.quote_column(&column.name));
            let limit = 1_i64 << f64::MANTISSA_DIGITS;
            if self
                .ddl
                .finds(&format!("SELECT 1 FROM {table} WHERE {column} NOT BETWEEN -{limit} AND {limit} LIMIT 1"))?
            {
                return Err(Error::data(format!("column \"{name}\" has integers that a DOUBLE would round"))
                    .help("name the column in 'text-columns'"));
            }
        }
        self.alter(self.conversion_clause(name, true))
    }

    /// Converts the values if the server can, so that readers have them until the snapshot is written.
    fn convert(&mut self, name: &str) -> Result<()> {
        match self.alter(self.conversion_clause(name, true)) {
            Err(error) if error.kind() == ErrorKind::Data => {
                let required = self.find(name).filter(|column| column.is_not_null);
                self.alter(required.map(|column| self.ddl.allow_null_clause(column)))?;
                let column = self.ddl.quote_column(self.find(name).map_or(name, |column| &column.name));
                self.run(format!("UPDATE {} SET {column} = NULL", self.ddl.quote_table(self.table)?))?;
                self.alter(self.conversion_clause(name, false))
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

    fn change_key(&mut self, has_rows: bool) -> Result<()> {
        let mut clauses = Vec::from_iter(self.ddl.drop_key_clause(self.table)?);
        for name in self.wanted.names() {
            let Some((column, wanted)) = self.find(name).zip(self.wanted.type_of(name)) else { continue };
            let is_retyped = if has_rows { is_wider(wanted, &column.type_name) } else { wanted != column.type_name };
            clauses.extend(is_retyped.then(|| self.ddl.retype_clause(column, wanted, has_rows)));
        }
        clauses.extend((!self.wanted.key().is_empty()).then(|| format!("ADD PRIMARY KEY ({})", self.key_list())));
        self.alter((!clauses.is_empty()).then(|| clauses.join(", ")))
    }

    /// Changes the key of a table that keeps its rows until they are replaced. They may have duplicates or NULL in the new key.
    fn change_key_of_old_rows(&mut self) -> Result<()> {
        let old_key = self.ddl.key_columns(self.table)?;
        let is_same = self.is_wanted_key(&old_key);
        let drop_key = self.ddl.drop_key_clause(self.table)?;

        let retyped = self.retyped_columns();
        let mut clauses = Vec::from_iter(drop_key.filter(|_| !is_same));
        clauses.extend(retyped.iter().filter_map(|name| self.conversion_clause(name, true)));
        clauses.extend((!is_same).then(|| format!("ADD PRIMARY KEY ({})", self.key_list())));
        match self.alter((!clauses.is_empty()).then(|| clauses.join(", "))) {
            Err(error) if error.kind() == ErrorKind::Data => self.postpone_key(&old_key, &retyped)?,
            altered => altered?,
        }
        old_key.into_iter().try_for_each(|name| self.apply(&SchemaChange::AllowNull(name)))
    }

    /// The columns that need another type, by a migration or for their place in the key.
    fn retyped_columns(&self) -> Vec<String> {
        let is_retyped = |name: &&str| {
            let Some((column, wanted)) = self.find(name).zip(self.wanted.type_of(name)) else { return false };
            let is_changed = self.changes.contains(&SchemaChange::ChangeType((*name).to_owned()));
            // MySQL limits the length of a key
            let is_limited = wanted.starts_with("var") && self.wanted.key().iter().any(|key| key == name);
            is_wider(wanted, &column.type_name)
                || (is_changed && !can_stand_for(&column.type_name, wanted))
                || (is_limited && is_wider(&column.type_name, wanted))
        };
        self.wanted.names().filter(is_retyped).map(str::to_owned).collect()
    }

    /// Prepares a table whose rows do not fit the new key or types. It keeps its `old_key` if that can be changed together with the rows.
    fn postpone_key(&mut self, old_key: &[String], retyped: &[String]) -> Result<()> {
        let is_same = self.is_wanted_key(old_key);
        let is_dropped = |name: &String| self.changes.contains(&SchemaChange::DropColumn(name.clone()));
        let mut keeps_key =
            (is_same || self.ddl.alters_in_transactions()) && !old_key.is_empty() && !old_key.iter().any(is_dropped);
        for name in retyped.iter().filter(|name| old_key.iter().any(|old| same_name(old, name))) {
            match self.alter(self.conversion_clause(name, true).filter(|_| keeps_key)) {
                Err(error) if error.kind() == ErrorKind::Data => keeps_key = false,
                converted => converted?,
            }
        }
        if is_same && keeps_key {
            return retyped.iter().try_for_each(|name| self.convert(name));
        }

        self.refuse_cascade()?;
        if self.merges_rows && !self.ddl.alters_in_transactions() {
            return Err(Error::invalid(
                "its rows do not fit the new key, which its INSERTs need to fill different columns",
            )
            .help("delete the table's rows"));
        }
        if !keeps_key {
            let clause = self.ddl.suspend_key_clause(self.table)?;
            self.alter(clause)?;
        }
        retyped.iter().try_for_each(|name| self.convert(name))?;
        if self.ddl.drop_index_statement(self.table, NEXT_KEY)?.is_some() {
            return Ok(());
        }
        // PostgreSQL wants a name that no other index of the schema has
        let digest = blake3::hash(self.table.as_bytes()).to_hex();
        let table = self.ddl.quote_table(self.table)?;
        self.run(format!("CREATE INDEX {NEXT_KEY}_{} ON {table} ({})", &digest[..8], self.key_list()))
    }

    /// The statements that give the table its postponed key; none if it waits for none.
    fn key_statements(&mut self) -> Result<Vec<String>> {
        let Some(drop_index) = self.ddl.drop_index_statement(self.table, NEXT_KEY)? else { return Ok(Vec::new()) };
        let old_key = self.ddl.key_columns(self.table)?;
        if self.is_wanted_key(&old_key) {
            return Ok(vec![drop_index]);
        }
        let mut clauses = Vec::from_iter(self.ddl.drop_key_clause(self.table)?);
        clauses.push(format!("ADD PRIMARY KEY ({})", self.key_list()));
        clauses.extend(old_key.into_iter().filter_map(|name| self.column_clause(&SchemaChange::AllowNull(name))));
        Ok(vec![format!("ALTER TABLE {} {}", self.ddl.quote_table(self.table)?, clauses.join(", ")), drop_index])
    }

    /// Fails if deleting all rows of the table would delete or change those of another.
    fn refuse_cascade(&mut self) -> Result<()> {
        let Some(other) = self.ddl.find_cascade(self.table)? else { return Ok(()) };
        let table = self.ddl.quote_table(self.table)?;
        if !self.ddl.finds(&format!("SELECT 1 FROM {table} LIMIT 1"))? {
            return Ok(());
        }
        Err(Error::invalid(format!("all its rows have to be deleted, and that would cascade into table {other}"))
            .help("drop the foreign key of that table, or delete the rows yourself"))
    }

    fn is_wanted_key(&self, columns: &[String]) -> bool {
        let key = self.wanted.key();
        columns.len() == key.len() && key.iter().all(|new| columns.iter().any(|old| same_name(old, new)))
    }

    fn key_list(&self) -> String {
        Vec::from_iter(self.wanted.key().iter().map(|name| self.ddl.quote_column(name))).join(", ")
    }

    fn find(&self, name: &str) -> Option<&ExistingColumn> {
        let exact = self.existing.iter().find(|column| column.name == name);
        exact.or_else(|| self.existing.iter().find(|column| self.wanted.can_write_to(name, &column.name)))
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
