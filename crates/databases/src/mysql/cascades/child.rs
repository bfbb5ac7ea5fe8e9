//! A table whose rows the actions of foreign keys change: the records for such changes, and the questions to the server about them.

use crate::cdc::{Feeds, TableNames};
use crate::mysql::catalog::{LogFiles, SourceTable, quoted};
use crate::mysql::child_rows::{ChildRows, Values};
use crate::mysql::foreign_keys::Action;
use crate::mysql::server::query;
use arrow::datatypes::DataType;
use highwater_core::error::Result;
use highwater_core::time::Micros;
use highwater_format::change::event::Operation;
use mysql::{Conn, Row, Value};
use std::collections::HashMap;

/// Number of keys in one query.
const KEYS_MAX: usize = 500;

const COLLATION: &str = "\
SELECT character_set_name, collation_name FROM information_schema.columns \
WHERE table_schema = DATABASE() AND table_name = ? AND column_name = ? AND collation_name IS NOT NULL";

pub(super) struct Child<'a> {
    /// The index of its feed.
    pub feed: usize,
    pub table: &'a SourceTable,
    pub names: TableNames,
    pub rows: &'a ChildRows,
    /// The offset before which `rows` may be ahead of the log.
    pub snapshot_end: u64,
    /// The foreign keys that refer to this table, with the positions of their values among its linked columns.
    pub referrers: Vec<(Reference, Vec<usize>)>,
}

/// A foreign key: the index of its table among the children, and its number there.
#[derive(Clone, Copy)]
pub(super) struct Reference {
    pub child: usize,
    pub key: usize,
}

impl Child<'_> {
    /// True if a snapshot or a [fetch](Child::fetch) may have seen the effects of the transaction at `offset`.
    pub fn may_be_ahead_of(&self, offset: u64) -> bool {
        offset < self.snapshot_end.max(self.rows.state().fetched_at)
    }

    /// True if `ON UPDATE CASCADE` can change a linked column at one of `positions`.
    pub fn has_cascaded_updates(&self, positions: &[usize]) -> bool {
        let mut keys = self.rows.links.keys.iter().zip(&self.rows.foreign_keys);
        keys.any(|(key, own)| {
            key.on_update == Action::Cascade && own.iter().any(|position| positions.contains(position))
        })
    }

    /// Deletes the row `old`, or replaces its linked columns. The pipeline takes the other values from the row that it keeps.
    pub fn push(&self, old: &Values, new: Option<&Values>, time: Micros, feeds: &mut Feeds) -> Result<()> {
        self.rows.remove(old);
        new.into_iter().for_each(|new| self.rows.insert(new));
        let layout = &self.table.layout;
        let position = |column: usize| self.rows.links.columns.iter().position(|(_, own)| *own == column);
        feeds[self.feed].push(|out| {
            layout.write(
                out,
                (&self.names, time, Operation::of(true, new.is_some())),
                (Some(old), new),
                |out, row, column| {
                    out.extend_from_slice(
                        position(column).map_or("null", |position| row[position].as_str()).as_bytes(),
                    );
                    Ok(())
                },
            )?;
            let omitted =
                Vec::from_iter((0..layout.schema.fields().len()).filter(|column| position(*column).is_none()));
            if new.is_some() && !omitted.is_empty() {
                layout.write_omitted(out, &omitted);
            }
            Ok(())
        })?;
        // one deletion may cascade to millions of rows
        if feeds[self.feed].is_due(feeds.splits.clock.monotonic()) {
            feeds.flush(|| ());
        }
        Ok(())
    }

    /// True if foreign key number `key` of `row` refers to `parent`. Only the server knows which different texts are equal.
    pub fn refers_to(&self, row: &Values, key: usize, parent: &Values, conn: &mut Conn) -> Result<bool> {
        for (position, value) in self.rows.foreign_keys[key]
            .iter()
            .copied()
            .zip(parent)
            .filter(|(position, value)| row[*position] != **value)
        {
            let (column, _) = &self.rows.links.columns[position];
            let Some((charset, collation)) =
                query::<(String, String)>(conn, COLLATION, (&self.table.name, column))?.pop()
            else {
                return Ok(false);
            };
            let [own, other] = [&row[position], value]
                .map(|text| format!("CONVERT({} USING {charset})", self.literal(position, text)));
            if query::<bool>(conn, &format!("SELECT {own} COLLATE {collation} <=> {other}"), ())? != [true] {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The values that the server has now for the primary key of each of `rows`.
    pub fn fetch(&self, rows: &[Values], conn: &mut Conn) -> Result<Vec<Option<Values>>> {
        let width = self.rows.primary_key.len();
        let columns = Vec::from_iter(self.rows.links.columns.iter().map(|(name, _)| quoted(name)));
        let select = format!(
            "SELECT {} FROM {} WHERE ({}) IN",
            columns.join(", "),
            quoted(&self.table.name),
            columns[..width].join(", ")
        );
        let tuple = |row: &Values| {
            format!(
                "({})",
                Vec::from_iter((0..width).map(|position| self.literal(position, &row[position]))).join(", ")
            )
        };
        let mut found = HashMap::new();
        for rows in rows.chunks(KEYS_MAX) {
            // The parameter forces a prepared statement, so values arrive in the binary protocol, as those of a snapshot do.
            let statement = format!("{select} ({}) LIMIT ?", Vec::from_iter(rows.iter().map(tuple)).join(", "));
            for row in query::<Row>(conn, &statement, (KEYS_MAX,))? {
                let encode = |position: usize| {
                    self.rows.encode(position, &row[position], row.columns_ref()[position].column_type())
                };
                let values = Values::from_iter((0..row.len()).map(encode));
                found.insert(values[..width].to_vec(), values);
            }
        }
        if !rows.is_empty() && !self.rows.links.updated_keys.is_empty() {
            let end = LogFiles::list(conn)?.end()?;
            self.rows.state().fetched_at = end;
        }
        Ok(rows.iter().map(|row| found.remove(&row[..width])).collect())
    }

    /// The value `json` of the linked column at `position`, in SQL.
    fn literal(&self, position: usize, json: &str) -> String {
        let text: Option<String> = serde_json::from_str(json).unwrap_or_default();
        match (self.rows.data_type(position), text) {
            (DataType::Binary, Some(digits)) => format!("x'{digits}'"),
            (number, Some(digits)) if number.is_numeric() && digits.parse::<f64>().is_ok() => digits,
            (_, text) => Value::from(text).as_sql(false),
        }
    }
}
