//! Turns the messages of pgoutput, version 1, into records. Transactions come whole, in the order of their commits:
//!
//! ```text
//! (Begin (Relation | Insert | Update | Delete | Truncate)* Commit)*
//! ```
//! A Relation comes before the first change of a table on a connection, and again after the table was altered.

use super::catalog::Relation;
use super::wire::{Fields, malformed};
use crate::cdc::{Feed, Layout, START_OVER};
use highwater_core::error::{Error, Result};
use highwater_core::time::Micros;
use tracing::warn;

/// 2000-01-01, from which PostgreSQL counts time.
pub(super) const EPOCH_MICROS: i64 = 946_684_800_000_000;

/// A column's value in a change.
#[derive(Clone, Copy)]
enum Cell<'a> {
    Value(Option<&'a [u8]>),
    /// A large value (TOAST) that an update has kept, and that the new row leaves out.
    Unchanged,
}

/// A column in a Relation message.
struct Column {
    /// Index in the rows of changes.
    place: usize,
    /// Type and type modifier.
    kind: u64,
}

/// Decodes the messages of one connection.
pub(super) struct Decoder<'a> {
    relation: &'a Relation,
    layout: &'a Layout,
    /// The columns that are read.
    columns: Vec<Column>,
    pub in_transaction: bool,
    /// When the open transaction was committed.
    commit_time: Micros,
}

impl<'a> Decoder<'a> {
    pub(super) fn new(relation: &'a Relation, layout: &'a Layout) -> Self {
        Decoder { relation, layout, columns: Vec::new(), in_transaction: false, commit_time: 0 }
    }

    pub(super) fn on_message(&mut self, mut fields: Fields, feed: &mut Feed) -> Result<()> {
        match fields.u8()? {
            b'B' => {
                // the LSN of the commit record: a connection that starts there gets this transaction first
                feed.begin(fields.u64()?);
                self.commit_time = fields.u64()?.cast_signed().saturating_add(EPOCH_MICROS);
                self.in_transaction = true;
            }
            b'C' => {
                let (_flags, _commit, end) = (fields.u8()?, fields.u64()?, fields.u64()?);
                feed.advance(end);
                self.in_transaction = false;
            }
            b'T' => {
                let (tables, _options) = (fields.u32()?, fields.u8()?);
                for _ in 0..tables {
                    if fields.u32()? == self.relation.oid {
                        self.layout.on_truncate()?;
                    }
                }
            }
            b'R' if fields.u32()? == self.relation.oid => self.on_relation(fields)?,
            b'U' | b'D' if !self.layout.retracts => {}
            b'I' | b'U' | b'D' if fields.u32()? == self.relation.oid => {
                feed.push(|out| self.write_change(fields, out))?
            }
            _ => {}
        }
        Ok(())
    }

    /// Finds the columns by their names, so that other columns may be added or dropped.
    fn on_relation(&mut self, mut fields: Fields) -> Result<()> {
        let (_schema, _name, identity) = (fields.name()?, fields.name()?, fields.u8()?);
        let (mut all, mut logged) = (Vec::new(), Vec::new());
        for _ in 0..fields.u16()? {
            let (flags, name) = (fields.u8()?, String::from_utf8_lossy(fields.name()?));
            logged.extend((flags & 1 == 1).then(|| name.to_string()));
            all.push((name, fields.u64()?));
        }
        let before = std::mem::take(&mut self.columns);
        for (column, (name, _)) in self.relation.columns.iter().enumerate() {
            let place = all.iter().position(|(other, _)| other == name).ok_or_else(|| self.layout.missing(column))?;
            let kind = all[place].1;
            if before.get(column).is_some_and(|before| before.kind != kind) {
                let table = &self.relation.name;
                warn!(table, column = name, "its type has changed; rows that were already read keep their old values");
            }
            self.columns.push(Column { place, kind });
        }
        let is_logged = |column: &usize| logged.contains(&self.relation.columns[*column].0);
        let has_identity = identity == b'f' || (self.layout.has_key && self.layout.identity.iter().all(is_logged));
        if self.layout.retracts && !has_identity {
            Err(self.relation.no_identity(&self.relation.name, &logged))
        } else {
            Ok(())
        }
    }

    fn write_change<'b>(&self, mut fields: Fields<'b>, out: &mut Vec<u8>) -> Result<()> {
        let (mut before, mut after) = (None, None);
        while !fields.0.is_empty() {
            match fields.u8()? {
                b'K' | b'O' => before = Some(tuple(&mut fields)?),
                b'N' => after = Some(tuple(&mut fields)?),
                _ => return Err(malformed()),
            }
        }
        let cell = |row: &[Cell<'b>], column: usize| -> Result<Cell<'b>> {
            let place = self.columns.get(column).ok_or_else(malformed)?.place;
            match (row.get(place).ok_or_else(malformed)?, before.as_ref().and_then(|before| before.get(place))) {
                (Cell::Unchanged, Some(old @ Cell::Value(Some(_)))) => Ok(*old),
                (new, _) => Ok(*new),
            }
        };
        let is_omitted =
            |column: &usize| after.as_ref().is_some_and(|row| matches!(cell(row, *column), Ok(Cell::Unchanged)));
        let omitted: Vec<usize> = (0..self.columns.len()).filter(is_omitted).collect();
        self.layout.write(
            out,
            (&self.relation.names, self.commit_time),
            (before.as_deref(), after.as_deref()),
            |out, row, column| {
                let (name, conversion) = &self.relation.columns[column];
                match cell(row, column)? {
                    Cell::Value(value) => conversion.write(out, value),
                    Cell::Unchanged if !self.layout.identity.contains(&column) => conversion.write(out, None),
                    Cell::Unchanged => return Err(self.left_out(name)),
                }
                Ok(())
            },
        )?;
        if !omitted.is_empty() {
            self.layout.write_omitted(out, &omitted);
        }
        Ok(())
    }

    /// The error for an unchanged value that identifies its row, and that the old row lacks, too.
    fn left_out(&self, name: &str) -> Error {
        let full_identity = self.relation.advise_full_identity(&self.relation.name);
        Error::invalid(format!(
            "an update leaves out the large, unchanged value of column \"{name}\", which identifies its row"
        ))
        .help(format!("{full_identity}, and {START_OVER}"))
    }
}

fn tuple<'a>(fields: &mut Fields<'a>) -> Result<Vec<Cell<'a>>> {
    let count = fields.u16()?;
    let mut cells = Vec::with_capacity(count.into());
    for _ in 0..count {
        cells.push(match fields.u8()? {
            b'n' => Cell::Value(None),
            b't' => Cell::Value(fields.value()?),
            b'u' => Cell::Unchanged,
            _ => return Err(malformed()),
        });
    }
    Ok(cells)
}
