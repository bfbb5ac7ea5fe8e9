//! Writes the rows of several tables over one connection.
//!
//! Rows are collected until there are enough for a request, which then has the statements of many tables. Only if the server refuses
//! such a request are its tables [written one by one](super::write).

use super::connection::watch::{Watch, Watched};
use super::connection::{Connection, Definition, Write};
use super::records::Records;
use super::write::{TableWriter, attempt};
use highwater_connector::groups::REPUBLISH_PAUSE;
use highwater_core::batch::bytes_of;
use highwater_core::error::{ErrorKind, Result};
use highwater_core::time::Clock;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The size at which collected rows are written.
const REQUEST_ROWS: usize = 16_384;
const REQUEST_BYTES: usize = 16 << 20;

/// A connection and its tables. After an error the transaction has to be rolled back.
pub(super) struct Writer {
    pub connection: Box<dyn Connection>,
    pub tables: Vec<TableWriter>,
    /// The time before which the waiting of blocked rows does not count.
    pub waits_since: Duration,
    collected: Collected,
    clock: Arc<dyn Clock>,
}

#[derive(Default)]
struct Collected {
    by_table: BTreeMap<usize, Vec<Records>>,
    rows: usize,
    bytes: usize,
}

impl Writer {
    pub fn new(connection: Box<dyn Connection>, tables: Vec<TableWriter>, clock: &Arc<dyn Clock>) -> Self {
        Writer {
            connection,
            tables,
            waits_since: Duration::ZERO,
            collected: Collected::default(),
            clock: Arc::clone(clock),
        }
    }

    /// Begins an operation of the connection for which all its tables wait.
    pub fn watch_by(&self, watch: &Arc<Watch>) -> Watched {
        watch.begin(self.connection.as_ref(), self.definitions(), &self.clock)
    }

    pub fn definitions(&self) -> Vec<Arc<Definition>> {
        self.tables.iter().map(|table| Arc::clone(&table.definition)).collect()
    }

    /// Reads the definitions of these `tables` again. With an outdated one, the server could round values or duplicate keys.
    pub fn refresh(&mut self, tables: &[usize]) -> Result<()> {
        let definitions = Vec::from_iter(tables.iter().map(|table| self.tables[*table].definition.as_ref()));
        let targets = self.connection.describe(&definitions)?;
        for (table, target) in tables.iter().zip(targets) {
            let table = &mut self.tables[*table];
            table.target = match target.map_err(|error| error.within(table.definition.place(self.connection.as_ref())))
            {
                Err(error) if table.may_set_aside && error.kind() == ErrorKind::Invalid => Err(error),
                target => Ok(Arc::new(target?)),
            };
        }
        Ok(())
    }

    /// Rolls the transaction back, and returns to the `tables` as they were before it.
    pub fn roll_back(&mut self, tables: Vec<TableWriter>) -> Result<()> {
        self.tables = tables;
        self.collected = Collected::default();
        self.connection.run("ROLLBACK")
    }

    pub fn add(&mut self, table: usize, records: Records) -> Result<()> {
        self.collected.rows += records.count();
        self.collected.bytes += bytes_of(std::slice::from_ref(&records.rows));
        self.collected.by_table.entry(table).or_default().push(records);
        if self.collected.rows >= REQUEST_ROWS || self.collected.bytes >= REQUEST_BYTES { self.flush() } else { Ok(()) }
    }

    /// Writes the collected rows, and the chunks that no longer have to wait for another table.
    pub fn write_chunks(&mut self) -> Result<()> {
        self.flush()?;
        self.repeat(&|table, connection| table.write_chunks(connection, true))
    }

    /// Writes all rows that can be written now. The others are blocked or refused afterwards.
    pub fn settle(&mut self) -> Result<()> {
        self.write_chunks()?;
        self.repeat(&|table, connection| table.write_chunks(connection, false))?;
        self.repeat(&|table, connection| table.retry_blocked(connection))?;
        let start = self.waits_since;
        let now = self.clock.monotonic();
        self.for_each_table(&|table, connection| table.break_cycles(connection, now))?;
        self.for_each_table(&|table, connection| table.refuse_overdue(connection, start, now))
    }

    /// Gives other writers time to make way for the blocked rows.
    pub fn pause(&self) {
        self.clock.sleep(REPUBLISH_PAUSE);
    }

    fn flush(&mut self) -> Result<()> {
        let mut ready = Vec::new();
        for (index, parts) in std::mem::take(&mut self.collected).by_table {
            let table = &mut self.tables[index];
            table.chunks.extend(Records::concat(&parts)?.into_chunks(&table.definition)?);
            if table.chunks.len() == 1 {
                ready.push(index);
            }
        }
        self.write_together(&ready)
    }

    /// Writes the only chunk of each of `tables` in one request, or else each half of them.
    fn write_together(&mut self, tables: &[usize]) -> Result<()> {
        if tables.len() <= 1 {
            return tables
                .iter()
                .try_for_each(|table| self.tables[*table].write_chunks(self.connection.as_mut(), true));
        }
        let writes: Result<Option<Vec<Vec<Write>>>> =
            tables.iter().map(|table| self.tables[*table].next_writes()).collect();
        let mut part_size = tables.len().div_ceil(2);
        if let Some(writes) = writes? {
            match attempt(self.connection.as_mut(), &Vec::from_iter(writes.into_iter().flatten()), None)? {
                None => {
                    tables.iter().for_each(|table| self.tables[*table].chunks.clear());
                    return Ok(());
                }
                // Finding the slow table by halves would take a timeout for each step.
                Some(error) if self.connection.is_cancelled(&error) => part_size = 1,
                Some(_) => {}
            }
        }
        tables.chunks(part_size).try_for_each(|part| self.write_together(part))
    }

    /// Repeats `pass` while it writes rows, because each of them may make way for another.
    fn repeat(&mut self, pass: Pass) -> Result<()> {
        let waiting = |tables: &[TableWriter]| tables.iter().map(TableWriter::waiting_rows).sum::<usize>();
        loop {
            let before = waiting(&self.tables);
            self.for_each_table(pass)?;
            if waiting(&self.tables) == before {
                return Ok(());
            }
        }
    }

    fn for_each_table(&mut self, pass: Pass) -> Result<()> {
        self.tables.iter_mut().try_for_each(|table| pass(table, self.connection.as_mut()))
    }
}

type Pass<'a> = &'a dyn Fn(&mut TableWriter, &mut dyn Connection) -> Result<()>;
