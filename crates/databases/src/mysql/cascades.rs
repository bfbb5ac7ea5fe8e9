//! Repeats the actions of foreign keys, `CASCADE` and `SET NULL`, whose rows are not in the binary log (ADR 65).
//!
//! ```text
//! a parent's logged change ─▶ ChildRows ─▶ records of the children, in the same transaction ─▶ their children …
//! ```
//! An action reaches grandchildren only through the index of the table between. If that table's snapshot is of another moment than theirs,
//! some are missed. So each connection searches for orphans once it has caught up, and asks the server what has become of them.
//! A key that is [updated and reused](super::reused_keys) meanwhile cannot be followed, so its children take their snapshots again.

mod child;

use super::catalog::SourceTable;
use super::child_rows::{NULL, Values, hash, project};
use super::foreign_keys::{Action, ForeignKey, ForeignKeys, UpdatedKey};
use super::values::{LoggedColumn, undecodable};
use crate::cdc::{Feeds, TableNames, unlogged};
use child::{Child, Reference};
use highwater_core::error::{Error, Result};
use highwater_core::time::Micros;
use highwater_format::declared::same_name;
use mysql::Conn;
use mysql::binlog::RowsEventFlags;
use mysql::binlog::events::{Event, EventData, RowsEventData, TableMapEvent};
use mysql::binlog::row::BinlogRow;
use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// InnoDB refuses a cascade through more tables.
const DEPTH_MAX: usize = 15;

/// Records belong to a transaction. If none comes for this long, a table with orphans takes a new snapshot instead.
const IDLE_MAX: Duration = Duration::from_secs(3);

const RESTORE_POLL: Duration = Duration::from_millis(5);

/// The foreign keys of the tables that one connection reads.
pub(super) struct Cascades<'a> {
    /// In the order of their feeds.
    tables: &'a [Arc<SourceTable>],
    children: Vec<Child<'a>>,
    /// An ordinary connection.
    monitor: &'a RefCell<Conn>,
    charsets: &'a HashMap<u16, String>,
    is_case_sensitive: bool,
    /// The parents and children in the log, by their ids.
    mapped: HashMap<u64, Mapped>,
    /// The offset from which all tables are in step; none once orphans have been searched for.
    search_from: Option<u64>,
    idle_since: Option<Duration>,
    /// True if a table between two others is not read, as during its snapshot.
    lacks_parents: bool,
    /// The time of the last event.
    time: Micros,
}

/// The way by which an action has reached a table.
#[derive(Clone, Copy)]
struct Chain {
    depth: usize,
    /// True if the indexes may not match the log, so that the server is asked about each row.
    is_doubtful: bool,
}

impl Chain {
    const CERTAIN: Chain = Chain { depth: 0, is_doubtful: false };
    const DOUBTFUL: Chain = Chain { depth: 0, is_doubtful: true };
}

/// A table as the log describes it.
struct Mapped {
    map: TableMapEvent<'static>,
    columns: Vec<LoggedColumn>,
    /// The children that read this table.
    readers: Vec<usize>,
    referrers: Vec<Reference>,
    /// The children that an update of this table can reach, each with the index of that [`UpdatedKey`].
    updated: Vec<(usize, usize)>,
}

impl<'a> Cascades<'a> {
    /// Waits until the indexes of `tables` are complete. Their snapshots and cursors are not beyond `log_end`.
    pub(super) fn new(
        tables: &'a [Arc<SourceTable>],
        monitor: &'a RefCell<Conn>,
        charsets: &'a HashMap<u16, String>,
        is_case_sensitive: bool,
        log_end: u64,
        feeds: &Feeds,
    ) -> Result<Self> {
        let mut children = Vec::new();
        for (feed, table) in tables.iter().enumerate() {
            let Some(rows) = table.child_rows() else { continue };
            let is_from_snapshot = rows.state().is_from_snapshot;
            while !is_from_snapshot && !rows.state().is_restored && !feeds.splits.are_closed() {
                feeds.splits.clock.sleep(RESTORE_POLL);
            }
            let mut state = rows.state();
            // the index has a part of the transaction, so reading that again would give other records
            if state.snapshot_end.is_some() && feeds[feed].cursor().skip > 0 {
                return Err(Error::replan("the connection broke within a transaction that may cascade"));
            }
            let snapshot_end = *state.snapshot_end.get_or_insert(if is_from_snapshot { log_end } else { 0 });
            let names = TableNames {
                database: table.server.database().unwrap_or_default(),
                schema: String::new(),
                table: table.name.clone(),
            };
            children.push(Child { feed, table, names, rows, snapshot_end, referrers: Vec::new() });
        }
        let is_read = |name: &str| children.iter().any(|child| same_name(&child.names.table, name));
        let lacks_parents = children
            .iter()
            .flat_map(|child| &child.rows.links.keys)
            .any(|key| key.is_parent_a_child && !is_read(&key.parent));
        let mut cascades = Cascades {
            tables,
            children,
            monitor,
            charsets,
            is_case_sensitive,
            mapped: HashMap::new(),
            search_from: Some(log_end),
            idle_since: None,
            lacks_parents,
            time: 0,
        };
        for index in 0..cascades.children.len() {
            let Child { names, rows, .. } = &cascades.children[index];
            let positions = |reference: Reference| {
                Some((reference, rows.links.positions(&cascades.key_of(reference).parent_columns)?))
            };
            let referrers =
                cascades.references_to(&names.database, &names.table).into_iter().filter_map(positions).collect();
            cascades.children[index].referrers = referrers;
        }
        cascades.check_definitions()?;
        Ok(cascades)
    }

    /// Fails if the foreign keys are no longer those for which the indexes were built.
    fn check_definitions(&self) -> Result<()> {
        if self.tables.iter().all(|table| table.layout.version.is_none()) {
            return Ok(());
        }
        let keys = ForeignKeys::read(&mut self.monitor.borrow_mut())?;
        for table in self.tables.iter().filter(|table| table.follows_cascades) {
            if keys.links_of(&table.name, &table.layout).as_ref() != table.child_rows().map(|rows| &rows.links) {
                return Err(Error::replan(format!("the foreign keys of table {} have changed", table.name)));
            }
        }
        Ok(())
    }

    fn is_same(&self, one: &str, other: &str) -> bool {
        one == other || (!self.is_case_sensitive && same_name(one, other))
    }

    fn references_to(&self, database: &str, table: &str) -> Vec<Reference> {
        let mut references = Vec::new();
        for (child, Child { rows, .. }) in self.children.iter().enumerate() {
            let keys = rows.links.keys.iter().enumerate();
            let keys = keys
                .filter(|(_, key)| self.is_same(&key.parent, table) && self.is_same(&key.parent_database, database));
            references.extend(keys.map(|(key, _)| Reference { child, key }));
        }
        references
    }

    fn key_of(&self, reference: Reference) -> &ForeignKey {
        &self.children[reference.child].rows.links.keys[reference.key]
    }

    /// Called after the tables have made their own records of the event.
    pub(super) fn on_event(&mut self, event: &Event, data: &EventData, feeds: &mut Feeds) -> Result<()> {
        self.time = Micros::from(event.header().timestamp()) * 1_000_000;
        match data {
            EventData::TableMapEvent(map) => self.on_map(map, event.fde().split_version()),
            EventData::RowsEvent(rows) => {
                self.mapped.get(&rows.table_id()).map_or(Ok(()), |mapped| self.on_rows(mapped, rows, feeds))
            }
            EventData::QueryEvent(statement) => {
                let has_word =
                    |word: &[u8]| statement.query_raw().windows(word.len()).any(|own| own.eq_ignore_ascii_case(word));
                if has_word(b"ALTER") || has_word(b"RENAME") { self.check_definitions() } else { Ok(()) }
            }
            _ => Ok(()),
        }
    }

    fn on_map(&mut self, map: &TableMapEvent, version: (u8, u8, u8)) -> Result<()> {
        if self.children.is_empty() || self.mapped.get(&map.table_id()).is_some_and(|known| known.map == *map) {
            return Ok(());
        }
        let (database, table) = (map.database_name(), map.table_name());
        let is_read =
            |names: &TableNames| self.is_same(&names.table, &table) && self.is_same(&names.database, &database);
        let readers = Vec::from_iter((0..self.children.len()).filter(|child| is_read(&self.children[*child].names)));
        let referrers = self.references_to(&database, &table);
        let mut updated = Vec::new();
        for (child, Child { rows, .. }) in self.children.iter().enumerate() {
            let keys = rows.links.updated_keys.iter().enumerate();
            let keys =
                keys.filter(|(_, key)| self.is_same(&key.table, &table) && self.is_same(&key.database, &database));
            updated.extend(keys.map(|(key, _)| (child, key)));
        }
        self.mapped.remove(&map.table_id());
        if !readers.is_empty() || !referrers.is_empty() || !updated.is_empty() {
            // a table gets a new id whenever the server opens it again
            self.mapped.retain(|_, known| known.map.table_name() != table || known.map.database_name() != database);
            let map = map.clone().into_owned();
            let columns = LoggedColumn::all(&map, version).map_err(undecodable)?;
            self.mapped.insert(map.table_id(), Mapped { map, columns, readers, referrers, updated });
        }
        Ok(())
    }

    fn on_rows(&self, mapped: &Mapped, rows: &RowsEventData, feeds: &mut Feeds) -> Result<()> {
        for (child, key) in &mapped.updated {
            let child = &self.children[*child];
            let feed = &feeds[child.feed];
            if !feed.is_in_old_transaction() {
                self.check_updated_key(child, *key, mapped, rows, feed.cursor().offset)
                    .map_err(|error| error.within(feed.place()))?;
            }
        }
        let is_in_step = self.search_from.is_none() && !self.lacks_parents;
        let may_have_orphans = |reference: &Reference| !is_in_step && self.key_of(*reference).is_parent_a_child;
        let acts = (rows.columns_before_image().is_some() || mapped.referrers.iter().any(may_have_orphans))
            && !rows.flags().contains(RowsEventFlags::NO_FOREIGN_KEY_CHECKS);
        if !acts && mapped.readers.is_empty() {
            return Ok(());
        }
        let changes = rows.rows(&mapped.map).collect::<std::io::Result<Vec<_>>>().map_err(undecodable)?;
        for child in mapped
            .readers
            .iter()
            .map(|child| &self.children[*child])
            .filter(|child| !feeds[child.feed].is_in_old_transaction())
        {
            let columns = Vec::from_iter(child.rows.links.columns.iter().map(|(name, _)| name).enumerate());
            for (before, after) in &changes {
                let old = self.values_of(before.as_ref(), mapped, child, &columns, feeds)?;
                let new = self.values_of(after.as_ref(), mapped, child, &columns, feeds)?;
                old.iter().for_each(|old| child.rows.remove(old));
                new.iter().for_each(|new| child.rows.insert(new));
            }
        }
        for (before, after) in changes.iter().filter(|_| acts) {
            for reference in mapped.referrers.iter().copied() {
                let child = &self.children[reference.child];
                if feeds[child.feed].is_in_old_transaction() {
                    continue;
                }
                let columns = Vec::from_iter(
                    child.rows.foreign_keys[reference.key].iter().copied().zip(&self.key_of(reference).parent_columns),
                );
                let new = self.values_of(after.as_ref(), mapped, child, &columns, feeds)?;
                match (self.values_of(before.as_ref(), mapped, child, &columns, feeds)?, new) {
                    (Some(old), new) => self.act(reference, &old, new.as_ref(), Chain::CERTAIN, feeds)?,
                    // rows that refer to a new parent already are orphans of an earlier one, which it would hide from the search
                    (None, Some(new)) if may_have_orphans(&reference) => {
                        self.act(reference, &new, None, Chain::DOUBTFUL, feeds)?
                    }
                    (None, _) => {}
                }
            }
        }
        Ok(())
    }

    /// Reports a gap if the effect on `child` of `rows`, which are at `offset` and may change its [`UpdatedKey`] of this `index`, is unknown.
    fn check_updated_key(
        &self,
        child: &Child,
        index: usize,
        mapped: &Mapped,
        rows: &RowsEventData,
        offset: u64,
    ) -> Result<()> {
        let UpdatedKey { table, columns, through, .. } = &child.rows.links.updated_keys[index];
        let find = |name: &String| self.children.iter().find(|other| same_name(&other.names.table, name));
        let unread = through.iter().find(|name| find(name).is_none());
        let is_ahead =
            child.may_be_ahead_of(offset) || through.iter().filter_map(find).any(|other| other.may_be_ahead_of(offset));
        if !is_ahead && unread.is_none() {
            return Ok(());
        }
        let key_of = |row: BinlogRow| -> Result<Values> {
            let own = mapped.columns.iter().filter(|column| columns.iter().any(|name| same_name(&column.name, name)));
            own.map(|column| Ok(column.value(&row, self.charsets)?.as_sql(false))).collect()
        };
        for change in rows.rows(&mapped.map) {
            let (before, after) = change.map_err(undecodable)?;
            let old = before.map(key_of).transpose()?;
            let new = after.map(key_of).transpose()?;
            if old == new {
                continue;
            }
            if let Some(between) = unread.filter(|_| old.is_some() && new.is_some()) {
                return Err(unlogged(&format!(
                    "an update of a key of table {table} may have cascaded through table {between}, which is not being read"
                )));
            }
            let [old, new] = [old, new].map(|key| key.map(|key| hash(index, &key)));
            if is_ahead && child.rows.state().reused_keys.note(old, new) {
                return Err(unlogged(&format!("a key of table {table} was updated and used again during a snapshot")));
            }
        }
        Ok(())
    }

    /// The values of `row` in the named `columns`, each as `child` has it at that position.
    fn values_of(
        &self,
        row: Option<&BinlogRow>,
        mapped: &Mapped,
        child: &Child,
        columns: &[(usize, &String)],
        feeds: &Feeds,
    ) -> Result<Option<Values>> {
        let Some(row) = row else { return Ok(None) };
        let value = |(position, name): &(usize, &String)| {
            let column = mapped
                .columns
                .iter()
                .find(|column| same_name(&column.name, name))
                .filter(|_| row.len() == mapped.columns.len());
            let column = column.ok_or_else(|| {
                unlogged(&format!(
                    "a change of table {} lacks column \"{name}\" of a foreign key",
                    mapped.map.table_name()
                ))
            })?;
            Ok(child.rows.encode(*position, &column.value(row, self.charsets)?, column.kind))
        };
        columns
            .iter()
            .map(value)
            .collect::<Result<_>>()
            .map(Some)
            .map_err(|error| error.within(feeds[child.feed].place()))
    }

    /// Carries out the action of a foreign key whose parent row had the values `old`, and is deleted or has the values `new`.
    fn act(
        &self,
        reference: Reference,
        old: &Values,
        new: Option<&Values>,
        chain: Chain,
        feeds: &mut Feeds,
    ) -> Result<()> {
        let child = &self.children[reference.child];
        let key = self.key_of(reference);
        let positions = &child.rows.foreign_keys[reference.key];
        let action = if new.is_some() { key.on_update } else { key.on_delete };
        if action == Action::None
            || new == Some(old)
            || chain.depth > DEPTH_MAX
            || feeds[child.feed].is_in_old_transaction()
        {
            return Ok(());
        }
        let candidates = child.rows.candidates(reference.key, old);
        // a row of the snapshot may refer to a later parent with the same key
        let is_doubtful = chain.is_doubtful || feeds[child.feed].cursor().offset < child.snapshot_end;
        let mut present =
            child.fetch(if is_doubtful { &candidates } else { &[] }, &mut self.monitor.borrow_mut())?.into_iter();
        for candidate in &candidates {
            let present = present.next().flatten();
            // an earlier candidate's actions may have come back to this table
            let Some(row) = child.rows.get(candidate) else { continue };
            if !child.refers_to(&row, reference.key, old, &mut self.monitor.borrow_mut())? {
                continue;
            }
            let changed = match action {
                Action::SetNull => Some(replace(&row, positions, &vec![NULL.to_owned(); positions.len()])),
                _ => new.map(|new| replace(&row, positions, new)),
            };
            // if the action did happen to such a row, a later change in the log replaces the row anyway
            let is_contradicted = present.is_some_and(|present| match action {
                Action::SetNull => positions.iter().any(|position| present[*position] != NULL),
                _ => new.is_none() || project(&present, positions) == project(&row, positions),
            });
            if !is_contradicted {
                child.push(&row, changed.as_ref(), self.time, feeds)?;
            }
            self.act_on_referrers(child, &row, changed.as_ref(), Chain { depth: chain.depth + 1, is_doubtful }, feeds)?;
        }
        Ok(())
    }

    fn act_on_referrers(
        &self,
        parent: &Child,
        old: &Values,
        new: Option<&Values>,
        chain: Chain,
        feeds: &mut Feeds,
    ) -> Result<()> {
        parent.referrers.iter().try_for_each(|(reference, positions)| {
            self.act(
                *reference,
                &project(old, positions),
                new.map(|new| project(new, positions)).as_ref(),
                chain,
                feeds,
            )
        })
    }

    /// Called at the commit that ends at offset `end`, or while the log `is_idle` there.
    pub(super) fn on_boundary(&mut self, end: u64, is_idle: bool, feeds: &mut Feeds) -> Result<()> {
        if self.search_from.is_none_or(|from| end < from) {
            return Ok(());
        }
        let now = feeds.splits.clock.monotonic();
        let can_search = if is_idle {
            now - *self.idle_since.get_or_insert(now) >= IDLE_MAX
        } else {
            self.children.iter().all(|child| !feeds[child.feed].is_in_old_transaction())
        };
        if can_search {
            self.search_from = None;
            self.children.iter().try_for_each(|parent| self.correct_orphans(parent, is_idle, feeds))?;
        }
        Ok(())
    }

    fn correct_orphans(&self, parent: &Child, is_idle: bool, feeds: &mut Feeds) -> Result<()> {
        for (reference, positions) in &parent.referrers {
            let child = &self.children[reference.child];
            let orphans = child.rows.orphans(reference.key, parent.rows, positions);
            let present = child.fetch(&orphans, &mut self.monitor.borrow_mut())?;
            let own = &child.rows.foreign_keys[reference.key];
            // a row that is missing on the server may then exist under another key
            let may_move =
                parent.has_cascaded_updates(positions) && child.has_cascaded_updates(&child.rows.primary_key);
            for (orphan, present) in orphans.iter().zip(present) {
                let Some(row) = child.rows.get(orphan) else { continue };
                let changed = present.map(|present| replace(&row, own, &project(&present, own)));
                // with foreign_key_checks = 0 the server has orphans, too
                if changed.as_ref() == Some(&row) {
                    continue;
                }
                if is_idle || may_move {
                    return Err(
                        unlogged("a foreign key has cascaded during a snapshot").within(feeds[child.feed].place())
                    );
                }
                child.push(&row, changed.as_ref(), self.time, feeds)?;
                self.act_on_referrers(child, &row, changed.as_ref(), Chain::DOUBTFUL, feeds)?;
            }
        }
        Ok(())
    }
}

/// `row` with `values` at `positions`.
fn replace(row: &Values, positions: &[usize], values: &Values) -> Values {
    let mut row = row.clone();
    positions.iter().zip(values).for_each(|(position, value)| row[*position].clone_from(value));
    row
}
