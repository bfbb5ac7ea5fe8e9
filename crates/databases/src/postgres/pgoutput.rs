//! Turns the messages of pgoutput, version 1, into records. Transactions come whole, in the order of their commits:
//!
//! ```text
//! (Begin (Relation | Insert | Update | Delete | Truncate)* Commit)*
//! ```
//! A Relation comes before the first change of a table on a connection, and again after the table was altered. That of a partitioned table
//! is followed by that of the partition whose change comes next.

use super::catalog::{Relation, check_version};
use super::history::{self, Location};
use super::overlap::Overlap;
use super::server::Client;
use super::wire::{Fields, malformed};
use crate::cdc::{Feed, Layout, START_OVER};
use highwater_core::error::{Error, Result};
use highwater_core::time::Micros;
use highwater_format::change::event::Operation;
use std::collections::BTreeMap;
use std::sync::Arc;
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

/// A column that is read.
struct Column {
    location: Location,
    /// Type and type modifier; none if it is not logged.
    kind: Option<u64>,
}

/// The fields of a Relation message after the oid.
struct Description<'a> {
    name: &'a str,
    has_full_identity: bool,
    columns: Vec<&'a str>,
    kinds: Vec<u64>,
    /// The columns of the replica identity.
    logged: Vec<String>,
}

impl<'a> Description<'a> {
    fn parse(mut fields: Fields<'a>) -> Result<Self> {
        let text = |bytes| str::from_utf8(bytes).map_err(|_| malformed());
        let (_schema, name, has_full_identity) = (fields.name()?, text(fields.name()?)?, fields.u8()? == b'f');
        let mut description =
            Description { name, has_full_identity, columns: Vec::new(), kinds: Vec::new(), logged: Vec::new() };
        for _ in 0..fields.u16()? {
            let (flags, name) = (fields.u8()?, text(fields.name()?)?);
            description.logged.extend((flags & 1 == 1).then(|| name.to_owned()));
            description.columns.push(name);
            description.kinds.push(fields.u64()?);
        }
        Ok(description)
    }
}

/// A partition's replica identity, which its changes do not show: they look as if it had that of its parent.
struct Partition {
    name: String,
    logged: Vec<String>,
    /// The columns that a retraction needs, and that are NULL in its old rows.
    unlogged: Vec<usize>,
}

/// Decodes the messages of one connection.
pub(super) struct Decoder<'a> {
    client: &'a Client,
    relation: &'a Relation,
    layout: &'a Layout,
    /// Has the values that updates omit, until the log has come to it.
    overlap: &'a mut Option<Arc<Overlap>>,
    columns: Vec<Column>,
    /// Why the last description cannot be read, if it came in a transaction that is ignored.
    unreadable: Option<Error>,
    /// Set when the table is described, which it is after most changes of its definition.
    pub is_altered: bool,
    /// The table of the last Relation message, unless it is this one. It is a partition if a change of this one follows.
    described: Option<(u32, Partition)>,
    /// The partitions whose old rows lack columns, by oid.
    partitions: BTreeMap<u32, Partition>,
    /// When the open transaction was committed.
    commit_time: Micros,
    /// The id of the open transaction.
    xid: u32,
}

impl<'a> Decoder<'a> {
    pub(super) fn new(
        client: &'a Client,
        relation: &'a Relation,
        layout: &'a Layout,
        overlap: &'a mut Option<Arc<Overlap>>,
    ) -> Self {
        Decoder {
            client,
            relation,
            layout,
            overlap,
            columns: Vec::new(),
            unreadable: None,
            is_altered: false,
            described: None,
            partitions: BTreeMap::new(),
            commit_time: 0,
            xid: 0,
        }
    }

    /// Lets the snapshot of a resumption go, if all its transactions are before `offset`.
    pub(super) fn end_overlap(&mut self, offset: u64) {
        self.overlap.take_if(|overlap| offset >= overlap.end);
    }

    /// If the message begins or ends a transaction: the offset that the log has come to, and true for a beginning.
    pub(super) fn boundary(mut fields: Fields) -> Result<Option<(u64, bool)>> {
        Ok(match fields.u8()? {
            b'B' => Some((fields.u64()?, true)),
            b'C' => {
                let (_flags, _commit, end) = (fields.u8()?, fields.u64()?, fields.u64()?);
                Some((end, false))
            }
            _ => None,
        })
    }

    pub(super) fn on_message(&mut self, mut fields: Fields, feed: &mut Feed) -> Result<()> {
        let described = self.described.take();
        match fields.u8()? {
            b'B' => {
                // the LSN of the commit record: a connection that starts there gets this transaction first
                feed.begin(fields.u64()?);
                self.commit_time = fields.u64()?.cast_signed().saturating_add(EPOCH_MICROS);
                self.xid = fields.u32()?;
            }
            b'C' => {
                let (_flags, _commit, end) = (fields.u8()?, fields.u64()?, fields.u64()?);
                feed.advance(end);
            }
            b'T' if !feed.is_in_old_transaction() => {
                let (tables, _options) = (fields.u32()?, fields.u8()?);
                for _ in 0..tables {
                    if fields.u32()? == self.relation.oid {
                        self.layout.on_truncate(feed)?;
                    }
                }
            }
            b'R' => match (fields.u32()?, Description::parse(fields)?) {
                (oid, table) if oid == self.relation.oid => match self.on_relation(&table) {
                    Err(error) if !feed.is_in_old_transaction() => return Err(error),
                    described => self.unreadable = described.err(),
                },
                (oid, table) => self.described = Some((oid, self.as_partition(table))),
            },
            b'U' | b'D' if !self.layout.retracts => {}
            kind @ (b'I' | b'U' | b'D') if fields.u32()? == self.relation.oid => {
                if let Some((oid, partition)) = described {
                    self.partitions.insert(oid, partition);
                    self.partitions.retain(|_, partition| !partition.unlogged.is_empty());
                }
                if !feed.is_in_old_transaction() {
                    self.unreadable.take().map_or(Ok(()), Err)?;
                    feed.push(|out| self.write_change(kind != b'I', fields, out))?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Finds the columns by their names, so that other columns may be added or dropped.
    fn on_relation(&mut self, table: &Description) -> Result<()> {
        history::wait_until_visible(self.client, self.relation, self.xid)?;
        self.is_altered = true;
        let before = std::mem::take(&mut self.columns);
        for (column, (name, _)) in self.relation.columns.iter().enumerate() {
            let location = match table.columns.iter().position(|other| other == name) {
                Some(place) => Location::Logged(place),
                None => {
                    check_version(self.client, &self.relation.name, self.layout)?;
                    history::locate(self.client, self.relation, &table.columns, name)?
                        .ok_or_else(|| self.layout.missing(column))?
                }
            };
            let kind = if let Location::Logged(place) = location { Some(table.kinds[place]) } else { None };
            if self.layout.version.is_none()
                && before.get(column).is_some_and(|before| before.kind.is_some() && before.kind != kind)
            {
                let table = &self.relation.name;
                warn!(
                    table,
                    column = name,
                    "its type has changed; earlier rows keep their old values, and new ones may be rounded to the old type; restart the \
                     pipeline to correct both, with the new type if the table declares its columns"
                );
            }
            self.columns.push(Column { location, kind });
        }
        let is_logged = |column: &usize| match self.columns[*column].location {
            Location::Logged(place) => table.logged.iter().any(|name| name == table.columns[place]),
            Location::Added(_) => false,
        };
        let has_identity =
            table.has_full_identity || (self.layout.has_key && self.layout.identity.iter().all(is_logged));
        if self.layout.retracts && !has_identity {
            Err(self.relation.no_identity(&self.relation.name, &table.logged))
        } else {
            Ok(())
        }
    }

    fn as_partition(&self, table: Description) -> Partition {
        let is_unlogged = |column: &usize| {
            let name = &self.relation.columns[*column].0;
            !table.has_full_identity && table.columns.contains(&name.as_str()) && !table.logged.contains(name)
        };
        let unlogged = self.layout.identity.iter().copied().filter(is_unlogged).collect();
        Partition { name: table.name.to_owned(), logged: table.logged, unlogged }
    }

    /// Writes an insertion, or a change that `retracts` a row.
    fn write_change<'b>(&'b self, retracts: bool, mut fields: Fields<'b>, out: &mut Vec<u8>) -> Result<()> {
        let (mut before, mut after) = (None, None);
        while !fields.0.is_empty() {
            match fields.u8()? {
                b'K' | b'O' => before = Some(tuple(&mut fields)?),
                b'N' => after = Some(tuple(&mut fields)?),
                _ => return Err(malformed()),
            }
        }
        let cell = |row: &[Cell<'b>], column: usize| -> Result<Cell<'b>> {
            let place = match &self.columns.get(column).ok_or_else(malformed)?.location {
                Location::Logged(place) => *place,
                Location::Added(value) => return Ok(Cell::Value(value.as_ref().map(String::as_bytes))),
            };
            match (row.get(place).ok_or_else(malformed)?, before.as_ref().and_then(|before| before.get(place))) {
                (Cell::Unchanged, Some(old @ Cell::Value(Some(_)))) => Ok(*old),
                (new, _) => Ok(*new),
            }
        };
        let is_missing =
            |column: &usize| before.as_ref().is_none_or(|row| matches!(cell(row, *column), Ok(Cell::Value(None))));
        if retracts
            && let Some(partition) =
                self.partitions.values().find(|partition| partition.unlogged.iter().all(is_missing))
        {
            let error = self.relation.no_identity(&partition.name, &partition.logged);
            let advice = format!("{}; then {START_OVER}", error.advice().unwrap_or_default());
            return Err(error.help(advice).within(format!("partition {}", partition.name)));
        }
        let is_omitted =
            |column: &usize| after.as_ref().is_some_and(|row| matches!(cell(row, *column), Ok(Cell::Unchanged)));
        let mut omitted: Vec<usize> = (0..self.columns.len()).filter(is_omitted).collect();
        let (mut old, mut new, mut later) = (before.as_deref(), after.as_deref(), None);
        if let Some((overlap, row)) = self.overlap.as_ref().zip(new).filter(|_| !omitted.is_empty()) {
            let key_value = |column: &usize| match cell(row, *column)? {
                Cell::Value(value) => Ok((*column, value.unwrap_or_default())),
                Cell::Unchanged => Err(self.left_out(&self.relation.columns[*column].0)),
            };
            let key = self.layout.identity.iter().map(key_value).collect::<Result<Vec<_>>>()?;
            later = overlap.row(self.relation, &key)?;
            if later.is_none() {
                // a later change before that snapshot removes the row anyway
                (old, new) = (old.or(new), None);
            }
            omitted.clear();
        }
        let operation = Operation::of(retracts, new.is_some());
        self.layout.write(
            out,
            (&self.relation.names, self.commit_time, operation),
            (old, new),
            |out, row, column| {
                let (name, conversion) = &self.relation.columns[column];
                match cell(row, column)? {
                    Cell::Value(value) => conversion.write(out, value),
                    Cell::Unchanged if !self.layout.identity.contains(&column) => {
                        conversion.write(out, later.as_ref().and_then(|row| row.get(column)?.as_deref()))
                    }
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
