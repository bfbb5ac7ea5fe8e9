//! Reads the rows of a table in one transaction. A resumable snapshot notes the primary key of the last row now and then.
//!
//! A transaction keeps a metadata lock on each table that it has read, and all queries queue behind an ALTER that waits for this lock. Rolling
//! back to a savepoint releases the lock and keeps the snapshot. So a table is read in short chunks, if its key allows that.

use super::catalog::{Relation, SourceTable, quoted};
use super::lock_watch::yielding;
use super::server::{error_of, query};
use super::values;
use crate::cdc::{self, Feed, field};
use highwater_connector::{Phase, SplitStart};
use highwater_core::error::Result;
use highwater_core::time::Micros;
use highwater_format::change::event::Operation;
use mysql::prelude::Queryable;
use mysql::{Conn, Row, Value};
use serde::{Deserialize, Serialize};

/// Rows between two resume points of a resumable snapshot.
const MARK_EVERY: usize = 10_000;

/// The size that a chunk aims at, and the number of rows before their size is known.
const CHUNK_BYTES: usize = 2 << 20;
const FIRST_CHUNK_ROWS: usize = 1000;

/// The columns of the table's primary key: name, type with collation, and whether a literal is compared with it as the index sorts it.
const KEY: &str = "\
SELECT c.column_name, concat_ws(' ', c.column_type, c.collation_name), s.sub_part IS NULL AND s.collation = 'A' AND c.data_type IN \
  ('tinyint', 'smallint', 'mediumint', 'int', 'bigint', 'char', 'varchar', 'binary', 'varbinary', 'date', 'datetime', 'timestamp') \
FROM information_schema.statistics s JOIN information_schema.columns c USING (table_schema, table_name, column_name) \
WHERE s.table_schema = DATABASE() AND s.table_name = ? AND s.index_name = 'PRIMARY' ORDER BY s.seq_in_index";

/// The row up to which a snapshot was read.
#[derive(Serialize, Deserialize)]
struct Progress {
    /// Name and type of the first columns of the primary key. If they change, so does the order.
    key: Vec<(String, String)>,
    /// The row's values of these columns, as literals.
    values: Vec<String>,
}

impl Progress {
    /// The condition for the later rows, and perhaps this one. The server would not use the index for a comparison of rows.
    fn condition(&self, is_inclusive: bool) -> String {
        let columns = self.key.iter().map(|(name, _)| quoted(name)).zip(&self.values);
        columns.rev().fold(is_inclusive.to_string(), |rest, (column, value)| {
            format!("{column} > {value} OR {column} = {value} AND ({rest})")
        })
    }
}

/// Reads the rows that are left of `split`, in the open transaction of `conn`.
pub(super) fn read(conn: &mut Conn, table: &SourceTable, split: &SplitStart, feed: &mut Feed) -> Result<()> {
    conn.query_drop("SAVEPOINT unlocked").map_err(error_of)?;
    let relation = Relation::describe(conn, table)?;
    let parts = query::<(String, String, bool)>(conn, KEY, (&relation.names.table,))?;
    let is_chunked = !parts.is_empty()
        && parts.iter().all(|(.., is_comparable)| *is_comparable)
        && relation.engine.as_deref() == Some("InnoDB");
    let is_resumable = cdc::phase(split.id()) == Phase::ResumableSnapshot;
    let key = parts.into_iter().filter(|_| is_chunked || is_resumable);
    let key = Vec::from_iter(key.map_while(|(name, kind, is_comparable)| is_comparable.then_some((name, kind))));
    let progress = cdc::facts::<Progress>(split).filter(|progress| progress.key == key);
    let rest = progress.map_or("true".to_owned(), |progress| progress.condition(true));
    if let Some(rows) = table.child_rows().filter(|_| split.position.is_none()) {
        rows.begin_snapshot();
    }
    let mut scan = Scan { table, relation, key, time: field(split, "time").unwrap_or(0), is_resumable, rows: 0, feed };
    if is_chunked { scan.read_chunks(conn, rest) } else { scan.read_whole(conn, &rest) }?;
    scan.feed.end(|| ())
}

fn release_lock(conn: &mut Conn) -> Result<()> {
    conn.query_drop("ROLLBACK TO SAVEPOINT unlocked").map_err(error_of)
}

struct Scan<'a> {
    table: &'a SourceTable,
    relation: Relation,
    /// The first columns of the primary key, by which a place in the table can be found again.
    key: Vec<(String, String)>,
    time: Micros,
    is_resumable: bool,
    rows: usize,
    feed: &'a mut Feed,
}

impl Scan<'_> {
    /// Passes each chunk on only after the lock is released, because the feed may wait for long.
    fn read_chunks(&mut self, conn: &mut Conn, mut rest: String) -> Result<()> {
        let mut limit = FIRST_CHUNK_ROWS;
        loop {
            let mut chunk = Vec::new();
            let mut bytes = 0;
            let mut found = 0;
            for row in conn.exec_iter(format!("{} LIMIT {limit}", self.select(&rest)), ()).map_err(error_of)? {
                let row = row.map_err(error_of)?;
                found += 1;
                // if rows are far larger than those before, the next chunk has the rest
                if bytes < 4 * CHUNK_BYTES {
                    bytes += size_in_memory(&row);
                    chunk.push(row);
                }
            }
            release_lock(conn)?;
            chunk.iter().try_for_each(|row| self.push(row))?;
            let Some(last) = chunk.last().filter(|_| found == limit || found > chunk.len()) else { return Ok(()) };
            rest = self.progress_at(last).condition(false);
            limit = (chunk.len() * CHUNK_BYTES / bytes).max(1);
        }
    }

    fn read_whole(&mut self, conn: &mut Conn, rest: &str) -> Result<()> {
        let id = conn.connection_id();
        // a result that is dropped early would read the rest of the table first
        let mut rows = std::mem::ManuallyDrop::new(conn.exec_iter(self.select(rest), ()).map_err(error_of)?);
        yielding(self.table, id, || rows.try_for_each(|row| self.push(&row.map_err(error_of)?)))?;
        release_lock(conn)
    }

    /// The query for the columns that are read and then those of the key, in its order, of the rows that meet the condition `rest`.
    fn select(&self, rest: &str) -> String {
        let order: Vec<String> = self.key.iter().map(|(name, _)| quoted(name)).collect();
        let columns: Vec<String> =
            self.relation.columns.iter().map(|(name, ..)| quoted(name)).chain(order.clone()).collect();
        let all = format!("SELECT {} FROM {}", columns.join(", "), quoted(&self.relation.names.table));
        if order.is_empty() {
            all
        } else {
            format!("{all} FORCE INDEX (PRIMARY) WHERE {rest} ORDER BY {}", order.join(", "))
        }
    }

    fn progress_at(&self, row: &Row) -> Progress {
        let values = (self.relation.columns.len()..row.len()).map(|column| row[column].as_sql(false)).collect();
        Progress { key: self.key.clone(), values }
    }

    fn push(&mut self, row: &Row) -> Result<()> {
        let layout = &self.table.layout;
        let kind = |column: usize| row.columns_ref()[column].column_type();
        self.feed.push(|out| {
            layout.write(
                out,
                (&self.relation.names, self.time, Operation::Read),
                (None, Some(row)),
                |out, row, column| {
                    values::write(out, &row[column], kind(column), layout.schema.field(column).data_type());
                    Ok(())
                },
            )
        })?;
        if let Some(rows) = self.table.child_rows() {
            let linked = rows.links.columns.iter().enumerate();
            rows.insert(
                &linked.map(|(position, (_, column))| rows.encode(position, &row[*column], kind(*column))).collect(),
            );
        }
        self.rows += 1;
        if self.is_resumable && !self.key.is_empty() && self.rows.is_multiple_of(MARK_EVERY) {
            let progress = self.progress_at(row);
            self.feed.mark(&progress)?;
        }
        self.feed.flush_if_due()
    }
}

fn size_in_memory(row: &Row) -> usize {
    let size =
        |column: usize| size_of::<Value>() + if let Value::Bytes(bytes) = &row[column] { bytes.len() } else { 0 };
    (0..row.len()).map(size).sum()
}
