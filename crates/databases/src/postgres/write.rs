//! Writes rows in the transaction that is open on a connection.
//!
//! ```text
//! rows ─ the last one of each key, sorted by key ─▶ DELETE, then INSERT … ON CONFLICT … DO UPDATE
//! ```
//! A key may be in a statement once only. Sorted, two writers lock the rows that both have in the same order, so that
//! neither waits for the other forever. A statement that fails because of a value is repeated with halves of its rows
//! until the rows are found that the server refuses. Where halves do not fail, all is written: two keys that differ
//! here may be the same there (`citext`, `uuid`).

use super::parameters::{Values, array_type};
use super::server::{Client, Server, has_code};
use super::target::{TableName, Target, quoted};
use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::{Int64Type, SchemaRef};
use highwater_connector::chunks::{Collected, Refused, newest};
use highwater_core::batch::{Batch, take_rows};
use highwater_core::error::{Error, ErrorKind, Result};
use std::sync::Arc;
use tokio_postgres::Statement;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::ToSql;

/// Maximum number of refused rows that are looked for: each costs several statements.
const REFUSED_MAX: usize = 1000;

/// Definition of a sink table.
pub(super) struct SinkTable {
    pub(super) server: Server,
    pub(super) name: TableName,
    pub(super) schema: SchemaRef,
    /// The columns of the PRIMARY KEY; none if rows are only added.
    pub(super) key: Vec<usize>,
}

/// A connection that can write the table.
pub(super) struct RowWriter {
    pub(super) client: Client,
    pub(super) target: Arc<Target>,
    table: Arc<SinkTable>,
    insert: Statement,
    /// None if rows are only added.
    delete: Option<Statement>,
}

/// A statement for rows.
#[derive(Clone, Copy)]
enum Change {
    Insert,
    Delete,
}

impl RowWriter {
    /// Prepares the statements for `table` on a new connection.
    pub(super) fn new(client: Client, table: &Arc<SinkTable>) -> Result<Self> {
        let prepared = || {
            let target = Target::for_sink(&client, &table.name, &table.schema, &table.key)?;
            let insert = client.prepare(&insertion(&target, table))?;
            let delete = (!table.key.is_empty()).then(|| client.prepare(&deletion(&target, table))).transpose()?;
            Ok((Arc::new(target), insert, delete))
        };
        let (target, insert, delete) = prepared().map_err(|error: Error| error.within(client.place()))?;
        Ok(RowWriter { client, target, table: Arc::clone(table), insert, delete })
    }

    /// Writes `collected` rows. With a PRIMARY KEY, a last column says which are deleted: those of weight -1.
    ///
    /// # Errors
    /// None of the rows is written then, and the transaction has to be rolled back. `refused` gets the rows that the
    /// server refuses.
    pub(super) fn write(&self, collected: Collected, refused: &mut Vec<Refused>) -> Result<()> {
        let Some((rows, numbers)) = collected.concat()? else { return Ok(()) };
        if self.table.key.is_empty() {
            return self.change(Change::Insert, &rows, &numbers, refused);
        }
        let order = newest(&rows, &self.table.key)?;
        let weights = rows.column(rows.num_columns() - 1).as_primitive::<Int64Type>();
        let (kept, deleted): (Vec<u32>, Vec<u32>) = order.into_iter().partition(|row| weights.value(*row as usize) > 0);
        // deletions first: what was unique to a deleted row may be in a new one
        for (change, order) in [(Change::Delete, deleted), (Change::Insert, kept)] {
            let numbers: Vec<u64> = order.iter().map(|row| numbers[*row as usize]).collect();
            self.change(change, &take_rows(&rows, order)?, &numbers, refused)?;
        }
        Ok(())
    }

    /// Runs the statement for `change` with `rows`.
    fn change(&self, change: Change, rows: &Batch, numbers: &[u64], refused: &mut Vec<Refused>) -> Result<()> {
        if rows.num_rows() == 0 {
            return Ok(());
        }
        let columns: Vec<&ArrayRef> = match change {
            Change::Insert => rows.columns().iter().take(self.target.columns.len()).collect(),
            Change::Delete => self.table.key.iter().map(|column| rows.column(*column)).collect(),
        };
        let statement = match (change, &self.delete) {
            (Change::Delete, Some(delete)) => delete,
            _ => &self.insert,
        };
        let values = columns.into_iter().map(Values::new).collect::<Result<Vec<_>>>()?;
        let values: Vec<&(dyn ToSql + Sync)> = values.iter().map(|values| values as _).collect();
        self.client.run("SAVEPOINT highwater")?;
        let Err(error) = self.client.execute(statement, &values) else {
            return self.client.run("RELEASE SAVEPOINT highwater");
        };
        if error.kind() != ErrorKind::Data {
            return Err(error);
        }
        self.client.run("ROLLBACK TO SAVEPOINT highwater; RELEASE SAVEPOINT highwater")?;
        if rows.num_rows() == 1 {
            refused.push(Refused { number: numbers[0], error: self.row_error(error, rows) });
            return Ok(());
        }
        let half = rows.num_rows() / 2;
        self.change(change, &rows.slice(0, half), &numbers[..half], refused)?;
        if refused.len() >= REFUSED_MAX {
            return Ok(());
        }
        self.change(change, &rows.slice(half, rows.num_rows() - half), &numbers[half..], refused)
    }

    /// `error` about the only one of `rows`, with the row and advice.
    fn row_error(&self, error: Error, rows: &Batch) -> Error {
        let is_double = self.table.key.is_empty() && has_code(&error, &SqlState::UNIQUE_VIOLATION);
        let error = if is_double {
            error.help(
                "without a PRIMARY KEY rows are only inserted: declare the table's PRIMARY KEY, so that a newer row replaces the one before it",
            )
        } else {
            error
        };
        error.within(self.target.describe(rows, 0))
    }
}

/// `unnest($1::bigint[], …) AS r(c0, …)` for `columns` of the table.
fn parameters(table: &SinkTable, columns: &[usize]) -> String {
    let array = |(place, column): (usize, &usize)| {
        format!("${}::{}", place + 1, array_type(table.schema.field(*column).data_type()))
    };
    let arrays: Vec<String> = columns.iter().enumerate().map(array).collect();
    let names: Vec<String> = (0..columns.len()).map(|place| format!("c{place}")).collect();
    format!("unnest({}) AS r({})", arrays.join(", "), names.join(", "))
}

fn insertion(target: &Target, table: &SinkTable) -> String {
    let columns: Vec<usize> = (0..target.columns.len()).collect();
    let name = |column: &usize| quoted(&target.columns[*column].name);
    let value = |column: &usize| {
        target.columns[*column].converted(&format!("r.c{column}"), table.schema.field(*column).data_type())
    };
    let list = |of: &dyn Fn(&usize) -> String, columns: &[usize]| columns.iter().map(of).collect::<Vec<_>>().join(", ");
    let mut text = format!(
        "INSERT INTO {} ({}) SELECT {} FROM {}",
        target.name.sql(),
        list(&name, &columns),
        list(&value, &columns),
        parameters(table, &columns)
    );
    if !table.key.is_empty() {
        let others: Vec<usize> = columns.into_iter().filter(|column| !table.key.contains(column)).collect();
        let replaced = |column: &usize| format!("{0} = excluded.{0}", name(column));
        text.push_str(&match others.is_empty() {
            true => format!(" ON CONFLICT ({}) DO NOTHING", list(&name, &table.key)),
            false => format!(" ON CONFLICT ({}) DO UPDATE SET {}", list(&name, &table.key), list(&replaced, &others)),
        });
    }
    text
}

fn deletion(target: &Target, table: &SinkTable) -> String {
    let same = |(place, column): (usize, &usize)| {
        let remote = &target.columns[*column];
        let value = remote.converted(&format!("r.c{place}"), table.schema.field(*column).data_type());
        format!("t.{} = {value}", quoted(&remote.name))
    };
    let same: Vec<String> = table.key.iter().enumerate().map(same).collect();
    let rows = parameters(table, &table.key);
    format!("DELETE FROM {} AS t USING {rows} WHERE {}", target.name.sql(), same.join(" AND "))
}
