//! Reads the rows of a table in one query. A resumable snapshot reads them in the order of the primary key, and notes the last one now and then.

use super::catalog::{Relation, SourceTable, quoted};
use super::server::{error_of, query};
use super::values;
use crate::cdc::{self, Feed, field};
use highwater_connector::{Phase, SplitStart};
use highwater_core::error::Result;
use highwater_core::time::Micros;
use mysql::Conn;
use mysql::prelude::Queryable;
use serde::{Deserialize, Serialize};

/// Rows between two resume points of a resumable snapshot.
const MARK_EVERY: usize = 10_000;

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
    /// The condition for this row and the later ones. The server would not use the index for a comparison of rows.
    fn condition(&self) -> String {
        let columns = self.key.iter().map(|(name, _)| quoted(name)).zip(&self.values);
        columns.rev().fold("true".to_owned(), |rest, (column, value)| {
            format!("{column} > {value} OR {column} = {value} AND ({rest})")
        })
    }
}

/// Reads the rows that are left of `split`.
pub(super) fn read(conn: &mut Conn, table: &SourceTable, split: &SplitStart, feed: &mut Feed) -> Result<()> {
    let (relation, layout) = (Relation::describe(conn, table)?, &table.layout);
    let time: Micros = field(split, "time").unwrap_or(0);
    let is_resumable = cdc::phase(split.id()) == Phase::ResumableSnapshot;
    let key = if is_resumable { ordering_key(conn, &relation)? } else { Vec::new() };
    let select = select(&relation, &key, cdc::facts(split));
    // a result that is dropped early would read the rest of the table first
    let mut rows = std::mem::ManuallyDrop::new(conn.exec_iter(select, ()).map_err(error_of)?);
    for (number, row) in (1..).zip(&mut *rows) {
        let row = row.map_err(error_of)?;
        feed.push(|out| {
            layout.write(out, (&relation.names, time), (None, Some(&row)), |out, row, column| {
                let (remote, local) =
                    (row.columns_ref()[column].column_type(), layout.schema.field(column).data_type());
                values::write(out, &row[column], remote, local);
                Ok(())
            })
        })?;
        if !key.is_empty() && number % MARK_EVERY == 0 {
            let values = (relation.columns.len()..row.len()).map(|column| row[column].as_sql(false)).collect();
            feed.mark(&Progress { key: key.clone(), values })?;
        }
        feed.flush_if_due()?;
    }
    feed.end(|| ())
}

/// The first columns of the primary key by which a place in the table can be found again.
fn ordering_key(conn: &mut Conn, relation: &Relation) -> Result<Vec<(String, String)>> {
    let columns = query::<(String, String, bool)>(conn, KEY, (&relation.names.table,))?.into_iter();
    Ok(columns.map_while(|(name, kind, is_comparable)| is_comparable.then_some((name, kind))).collect())
}

/// The query for the columns that are read and then those of `key`, in its order, from `progress` on.
fn select(relation: &Relation, key: &[(String, String)], progress: Option<Progress>) -> String {
    let order: Vec<String> = key.iter().map(|(name, _)| quoted(name)).collect();
    let columns: Vec<String> = relation.columns.iter().map(|(name, ..)| quoted(name)).chain(order.clone()).collect();
    let all = format!("SELECT {} FROM {}", columns.join(", "), quoted(&relation.names.table));
    if key.is_empty() {
        return all;
    }
    let rest = progress.filter(|progress| progress.key == key).map_or("true".into(), |progress| progress.condition());
    format!("{all} FORCE INDEX (PRIMARY) WHERE {rest} ORDER BY {}", order.join(", "))
}
