//! The effect and the result of each statement.

use super::waiting::Patience;
use super::{Portal, Prepared, Session, Transaction, no_cursor, reserve_name};
use crate::copy::CopyFormat;
use crate::error::{Result, SqlError, code};
use crate::rows::Rows;
use crate::statement::Command;
use crate::types::{Column, Type};
use crate::wire::{Formats, Reply};
use std::rc::Rc;
use std::time::Duration;

impl Prepared {
    /// Fails if `columns` have other types than the client was told before: it would misread binary values.
    fn check_result(&self, columns: &[Column]) -> Result<()> {
        let types: Vec<_> = columns.iter().map(|column| column.data_type).collect();
        if *self.result_types.get_or_init(|| types.clone()) == types {
            return Ok(());
        }
        Err(SqlError::new(code::FEATURE_NOT_SUPPORTED, "cached plan must not change result type")
            .hint("prepare the statement again"))
    }
}

impl Session<'_> {
    pub(super) fn check_transaction(&self, command: &Command) -> Result<()> {
        let is_allowed =
            matches!(command, Command::Commit | Command::Rollback | Command::RollbackToSavepoint | Command::Empty);
        if self.transaction == Transaction::Failed && !is_allowed {
            let message = "current transaction is aborted, commands ignored until end of transaction block";
            return Err(SqlError::new(code::IN_FAILED_SQL_TRANSACTION, message));
        }
        Ok(())
    }

    /// The columns of a statement that returns rows, without running it.
    pub(super) fn describe(&self, statement: &Prepared) -> Result<Option<Vec<Column>>> {
        let columns = match (&statement.command, &statement.query) {
            (Command::Select, Some(query)) => self.engine.describe(query, &statement.parameters)?,
            (Command::Show(name), _) => self.show(name.as_deref())?.columns,
            (Command::Fetch { cursor, .. }, _) => {
                let portal = self.portals.get(cursor).ok_or_else(|| no_cursor(cursor))?;
                portal.check_usable(cursor)?;
                return Ok(Some(portal.rows.as_ref().ok_or_else(|| no_cursor(cursor))?.columns.clone()));
            }
            _ => return Ok(None),
        };
        statement.check_result(&columns)?;
        Ok(Some(columns))
    }

    /// Runs the query of `portal`, unless it has run. Returns the columns, if the statement returns rows.
    pub(super) fn open(&self, portal: &mut Portal) -> Result<Option<Vec<Column>>> {
        let statement = &portal.statement;
        self.check_transaction(&statement.command)?;
        let rows = match (portal.rows.take(), &statement.command, &statement.query) {
            (Some(rows), ..) => rows,
            (None, Command::Select, Some(query)) => self.engine.run(query, &statement.parameters, &portal.values)?,
            (None, Command::Show(name), _) => self.show(name.as_deref())?,
            _ => return self.describe(statement),
        };
        statement.check_result(&rows.columns)?;
        portal.formats.check(rows.columns.len())?;
        Ok(Some(portal.rows.insert(rows).columns.clone()))
    }

    /// Executes a portal that is open, and sends up to `rows_max` rows.
    pub(super) fn execute(&mut self, portal: &mut Portal, rows_max: usize) -> Result<()> {
        let tag = match (&mut portal.rows, &portal.statement.command) {
            (Some(rows), command) => match self.send_rows(rows, &portal.formats, rows_max, Patience::Endless)? {
                sent if sent == rows_max => {
                    self.connection.send(Reply::PortalSuspended);
                    return Ok(());
                }
                _ if matches!(command, Command::Show(_)) => "SHOW".to_owned(),
                sent => format!("SELECT {sent}"),
            },
            (None, Command::Fetch { cursor, count, timeout }) => self.with_portal(cursor, |session, source| {
                let rows = source.rows.as_mut().ok_or_else(|| no_cursor(cursor))?;
                let deadline = session.engine.now().saturating_add(timeout.unwrap_or(Duration::MAX));
                let sent = session.send_rows(rows, &portal.formats, *count, Patience::FirstRow { deadline })?;
                Ok(format!("FETCH {sent}"))
            })?,
            (None, Command::Copy(format)) => {
                let Prepared { query, parameters, .. } = &*portal.statement;
                let query = query.as_ref().expect("a COPY has a query");
                format!("COPY {}", self.copy_out(self.engine.run(query, parameters, &portal.values)?, format)?)
            }
            (None, _) => self.apply(portal)?.to_owned(),
        };
        self.connection.send(if tag.is_empty() { Reply::EmptyQuery } else { Reply::CommandComplete(&tag) });
        Ok(())
    }

    fn send_rows(
        &mut self,
        rows: &mut Rows,
        formats: &Formats,
        rows_max: usize,
        mut patience: Patience,
    ) -> Result<usize> {
        for sent in 0..rows_max {
            let Some(row) = self.next_row(rows, &mut patience)? else { return Ok(sent) };
            self.connection.send(Reply::DataRow(&row, &rows.columns, formats, self.engine.zone()));
            self.flush_if_full()?;
        }
        Ok(rows_max)
    }

    /// Sends `rows` as the data of a COPY, and returns their number. Clients expect a message for each row, and the binary header in that
    /// of the first.
    fn copy_out(&mut self, mut rows: Rows, format: &CopyFormat) -> Result<usize> {
        format.check(&rows.columns)?;
        let is_binary = matches!(format, CopyFormat::Binary);
        self.connection.send(Reply::CopyOutResponse { columns: rows.columns.len(), is_binary });
        let (mut data, mut sent) = (format.header(&rows.columns), 0);
        if !is_binary {
            self.send_copy_data(&mut data)?;
        }
        while let Some(row) = self.next_row(&mut rows, &mut Patience::Endless)? {
            format.write_row(&row, &rows.columns, self.engine.zone(), &mut data);
            self.send_copy_data(&mut data)?;
            sent += 1;
        }
        data.extend(format.trailer());
        self.send_copy_data(&mut data)?;
        self.connection.send(Reply::CopyDone);
        Ok(sent)
    }

    /// Sends `data` unless it is empty, and clears it.
    fn send_copy_data(&mut self, data: &mut Vec<u8>) -> Result<()> {
        if !data.is_empty() {
            self.connection.send(Reply::CopyData(data));
            data.clear();
        }
        self.flush_if_full()
    }

    /// Executes a statement that returns no rows. Returns its tag.
    fn apply(&mut self, portal: &Portal) -> Result<&'static str> {
        let command = &portal.statement.command;
        let tag = tag_of(command, self.transaction);
        match command {
            Command::Begin { .. } if self.transaction == Transaction::Idle => self.transaction = Transaction::Open,
            Command::Commit => self.end_transaction(self.transaction != Transaction::Failed),
            Command::Rollback => self.end_transaction(false),
            Command::RollbackToSavepoint => {
                self.expect_transaction("ROLLBACK TO SAVEPOINT")?;
                self.transaction = Transaction::Open;
            }
            Command::Declare { cursor, hold } => self.declare(cursor, *hold, portal)?,
            Command::Close(Some(cursor)) => _ = self.portals.remove(cursor).ok_or_else(|| no_cursor(cursor))?,
            Command::Close(None) => self.portals.clear(),
            Command::Deallocate(Some(name)) => _ = self.statement(name).map(|_| self.statements.remove(name))?,
            Command::Deallocate(None) => self.statements.clear(),
            Command::Set { name, value: Some(value), is_local } => {
                if let Some(warning) = self.engine.settings.borrow_mut().set(name, value, *is_local)? {
                    self.connection.send(Reply::Warning(&warning));
                }
            }
            Command::Set { name, value: None, is_local } => {
                self.engine.settings.borrow_mut().reset(Some(name), *is_local)
            }
            Command::Reset(name) => self.engine.settings.borrow_mut().reset(name.as_deref(), false),
            Command::DiscardAll => {
                self.portals.clear();
                self.statements.clear();
                self.engine.settings.borrow_mut().reset(None, false);
            }
            _ => {}
        }
        if let Command::Begin { needs_snapshot: true } | Command::SetTransaction { needs_snapshot: true } = command {
            let warning = SqlError::new(code::WARNING, "the isolation level stays read committed");
            self.connection.send(Reply::Warning(&warning.hint("a single query sees all views as of the same epoch")));
        }
        Ok(tag)
    }

    fn expect_transaction(&self, statement: &str) -> Result<()> {
        match self.transaction {
            Transaction::Idle => Err(SqlError::new(
                code::NO_ACTIVE_SQL_TRANSACTION,
                format!("{statement} can only be used in transaction blocks"),
            )),
            _ => Ok(()),
        }
    }

    fn declare(&mut self, cursor: &str, hold: bool, portal: &Portal) -> Result<()> {
        if !hold {
            self.expect_transaction("DECLARE CURSOR")?;
        }
        reserve_name(&mut self.portals, cursor, "cursor", code::DUPLICATE_CURSOR)?;
        let statement = Rc::clone(&portal.statement);
        let rows = statement
            .query
            .as_ref()
            .map(|query| self.engine.run(query, &statement.parameters, &portal.values))
            .transpose()?;
        self.portals.insert(cursor.to_owned(), Portal { rows, hold, ..Portal::new(statement) });
        Ok(())
    }

    fn show(&self, name: Option<&str>) -> Result<Rows> {
        let settings = self.engine.settings.borrow();
        let (names, mut rows) = match name.map(|name| settings.get(name)).transpose()? {
            Some((name, value)) => (vec![name], vec![vec![value.into()]]),
            None => {
                let rows = settings.all().map(|(name, value)| vec![name.into(), value.into(), "".into()]);
                (vec!["name", "setting", "description"], rows.collect())
            }
        };
        rows.sort();
        Rows::new(
            names.into_iter().map(|name| Column::new(name, Type::TEXT)).collect(),
            rows,
            &self.engine.shared.memory,
        )
    }
}

/// The tag of CommandComplete for a statement that returns no rows.
fn tag_of(command: &Command, transaction: Transaction) -> &'static str {
    match command {
        Command::Begin { .. } => "BEGIN",
        Command::Commit if transaction != Transaction::Failed => "COMMIT",
        Command::Commit | Command::Rollback | Command::RollbackToSavepoint => "ROLLBACK",
        Command::Declare { .. } => "DECLARE CURSOR",
        Command::Close(Some(_)) => "CLOSE CURSOR",
        Command::Close(None) => "CLOSE CURSOR ALL",
        Command::Deallocate(Some(_)) => "DEALLOCATE",
        Command::Deallocate(None) => "DEALLOCATE ALL",
        Command::Set { .. } | Command::SetTransaction { .. } => "SET",
        Command::Reset(_) => "RESET",
        Command::DiscardAll => "DISCARD ALL",
        Command::Ignored(tag) => tag,
        Command::Empty | Command::Select | Command::Copy(_) | Command::Fetch { .. } | Command::Show(_) => "",
    }
}
