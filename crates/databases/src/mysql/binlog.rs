//! Streams the changes of tables from the binary log, as a replica does.
//!
//! ```text
//! (Rotate FormatDescription (Gtid (Query | TableMap | Rows | TransactionPayload | Xid)*)*)*
//! ```
//! The cursor is the place of a transaction's Gtid event, which servers without GTIDs write, too.

use super::cascades::Cascades;
use super::catalog::{FILE_START, LogFiles, Relation, SourceTable, file_number, offset};
use super::facts::{Facts, FileIdentity};
use super::failover::Learner;
use super::server::{Server, error_of, query};
use super::statement::{Effect, Statement, Target};
use super::values::{self, LoggedColumn, undecodable};
use crate::cdc::{Feed, Feeds, Gtid, START_OVER, unlogged};
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::Micros;
use highwater_format::change::event::Operation;
use highwater_format::declared::same_name;
use mysql::binlog::events::{Event, EventData, RotateEvent, RowsEventData, StatusVarVal, StatusVars, TableMapEvent};
use mysql::binlog::{EventType, StatusVarKey};
use mysql::consts::{ColumnType, SqlMode};
use mysql::prelude::Queryable;
use mysql::{BinlogRequest, Conn, Value};
use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tracing::warn;

/// Reading blocks, so the server's heartbeats, every 0.1 s, trigger the flush of the last records.
const HEARTBEATS: &str = "SET @master_heartbeat_period = 100000000, @source_heartbeat_period = 100000000";

/// The columns of a table that are not generated.
const STORED_COLUMNS: &str = "\
SELECT column_name FROM information_schema.columns WHERE table_schema = DATABASE() AND table_name = ? AND generation_expression = ''";

/// Interval at which the lag and new columns are looked for.
const MONITOR_EVERY: Duration = Duration::from_secs(5);

/// Types of events: Gtid, anonymous, and with a tag, which not every version of the library knows.
const GTIDS: [u8; 3] = [33, 34, 42];

/// A table whose changes are read.
pub(super) struct Member {
    pub table: Arc<SourceTable>,
    /// The server in whose log its cursor is.
    pub server: String,
    /// The table's definition as of the cursor.
    pub facts: Option<Facts>,
}

/// Reads until the splits are dropped, or further tables want to join.
pub(super) fn read(members: &mut [Member], feeds: &mut Feeds) -> Result<()> {
    let result = feeds.reconnecting(|feeds| session(members, feeds));
    result.map_err(|error| if error.place().is_none() { error.of_whole_log() } else { error })
}

/// Fetches the identity of binlog file `number` over a new connection; none if `log` does not list the file.
pub(super) fn fetch_file_identity(server: &Server, log: &LogFiles, number: u32) -> Result<Option<FileIdentity>> {
    let Some((_, name)) = log.names().find(|(other, _)| *other == number) else { return Ok(None) };
    for event in server.connect()?.get_binlog_stream(request(name, FILE_START)).map_err(error_of)? {
        if let Some(file) = file_identity_of(&event.map_err(error_of)?, number) {
            return Ok(Some(file));
        }
    }
    Ok(None)
}

fn request(file: &str, position: u32) -> BinlogRequest<'_> {
    // the server ends another connection with the same id
    BinlogRequest::new(rand::random::<u32>() | 1 << 31).with_filename(file.as_bytes()).with_pos(position)
}

/// The identity of binlog file `number`, if `event` is its FormatDescription event. The server sends that first, at any start position.
fn file_identity_of(event: &Event, number: u32) -> Option<FileIdentity> {
    let header = event.header();
    (header.event_type() == Ok(EventType::FORMAT_DESCRIPTION_EVENT))
        .then(|| FileIdentity { number, created: header.timestamp() })
}

/// Reads over one connection, from the least of the cursors. Tables ignore the transactions that they have had.
fn session(members: &mut [Member], feeds: &mut Feeds) -> Result<()> {
    let server = &members[0].table.server;
    let (monitor, mut conn) = (RefCell::new(server.connect()?), server.connect()?);
    let (log, start) = (LogFiles::list(&mut conn)?, feeds.offset());
    if log.server != members[0].server && feeds.iter().all(Feed::has_gtids) {
        let error =
            Error::unavailable("another server has taken over, so the pipeline restarts to read its binary log");
        return Err(feeds.splits.restart(error));
    }
    let ((file, position), backlog_end) = (log.find(&members[0].server, start)?, log.end()?);
    let collations =
        query::<(u16, String)>(&mut conn, "SELECT id, character_set_name FROM information_schema.collations", ())?;
    let charsets = collations.into_iter().collect();
    let is_case_sensitive = query::<u8>(&mut conn, "SELECT @@lower_case_table_names", ())? == [0];
    let tables = Vec::from_iter(members.iter().map(|member| Arc::clone(&member.table)));
    let mut cascades = Cascades::new(&tables, &monitor, &charsets, is_case_sensitive, backlog_end, feeds)?;
    let mut decoders = Vec::new();
    let relations = Relation::describe_all(&mut conn, &Vec::from_iter(members.iter().map(|member| &*member.table)))?;
    // the tables of a connection are in one database
    relations.iter().flatten().take(1).try_for_each(|relation| relation.check_not_filtered(&mut conn))?;
    for ((member, relation), feed) in members.iter_mut().zip(relations).zip(feeds.iter_mut()) {
        let relation = relation.map_err(|error| error.within(feed.place()))?;
        if member.facts.is_none() {
            member.facts = Some(Facts::adopt(&relation, &member.table.layout, 0)?);
        }
        let facts = member.facts.as_mut().expect("a table that was described has facts");
        facts.cascades = member.table.cascades_digest();
        feed.set_facts(facts);
        decoders.push(Decoder {
            monitor: &monitor,
            table: &member.table,
            relation,
            facts,
            is_case_sensitive,
            charsets: &charsets,
            mapped: None,
            triggering: None,
            in_xa: false,
            is_altered: false,
        });
    }
    conn.query_drop(HEARTBEATS).map_err(error_of)?;
    let mut events = conn.get_binlog_stream(request(file, position)).map_err(error_of)?;
    let mut place = Place { file: (start >> 32) as u32, position: Some(position), has_format: false };
    let (splits, mut monitor_due) = (feeds.splits.clone(), Duration::ZERO);
    let mut learner: Option<Learner> = None;
    while !splits.are_closed() {
        let event =
            events.next().ok_or_else(|| Error::unavailable("the server is shutting down"))?.map_err(error_of)?;
        let kind = event.header().event_type();
        let is_heartbeat = kind == Ok(EventType::HEARTBEAT_EVENT);
        if !is_heartbeat {
            place.on_event(&event, feeds)?;
            if let Some(file) = file_identity_of(&event, place.file) {
                for (decoder, feed) in decoders.iter_mut().zip(feeds.iter_mut()) {
                    decoder.facts.enter(file)?;
                    feed.set_facts(decoder.facts);
                }
            }
            if GTIDS.contains(&event.header().event_type_raw()) {
                // where transactions cannot be told apart by their offsets, a cursor has no exact set
                let gtid = gtid_of(&event).filter(|_| place.position.is_some());
                feeds.iter_mut().for_each(|feed| feed.identify(gtid.as_ref()));
                learner = learner.zip(gtid).map(|(learner, gtid)| learner.with_transaction(&gtid));
            }
            decode(&event, &mut decoders, &mut cascades, feeds)?;
        }
        // After a heartbeat all is sent, so the last transaction is complete. A server that gets GTIDs meanwhile would refuse to send it again.
        let ends_transaction =
            is_heartbeat || matches!(kind, Ok(EventType::XID_EVENT | EventType::TRANSACTION_PAYLOAD_EVENT));
        if let Some(end) = place.position.filter(|_| ends_transaction) {
            cascades.on_boundary(offset(place.file, end), is_heartbeat, feeds)?;
            feeds.iter_mut().for_each(|feed| feed.advance(offset(place.file, end)));
            learner.take_if(|learner| learner.finish(offset(place.file, end), feeds));
        }
        if ends_transaction && splits.has_newcomers() {
            feeds.flush(|| ());
            break;
        }
        // reading blocks, so the end of a transaction may be the last chance for a while
        if !feeds.needs_review(event.header().event_size() as usize) && !ends_transaction {
            continue;
        }
        splits.set_caught_up(is_heartbeat || feeds.offset() >= backlog_end);
        if feeds.is_due() {
            feeds.flush(|| ());
        }
        if splits.clock.monotonic() >= monitor_due {
            splits.set_lag_bytes(
                LogFiles::list(&mut monitor.borrow_mut())?.bytes_after(splits.acknowledged().max(start)),
            );
            for (decoder, feed) in decoders.iter().zip(feeds.iter()) {
                let stored = || query(&mut monitor.borrow_mut(), STORED_COLUMNS, (&decoder.table.name,));
                if let Some(error) = decoder.table.layout.added_column(stored)? {
                    return Err(splits.restart(error.within(feed.place())));
                }
            }
            if learner.is_none() && !feeds.iter().all(Feed::has_gtids) {
                learner = Learner::begin(&mut monitor.borrow_mut(), splits.clock.as_ref())?;
            }
            monitor_due = splits.clock.monotonic() + MONITOR_EVERY;
        }
    }
    Ok(())
}

/// The GTID of the transaction that `event` begins; none if it is anonymous.
fn gtid_of(event: &Event) -> Option<Gtid> {
    let Ok(Some(EventData::GtidEvent(gtid))) = event.read_data() else { return None };
    Some(Gtid::new(gtid.sid(), gtid.tag().map_or("", |tag| tag.as_str()), gtid.gno()))
}

/// Passes `event` to the `decoders`, which are in the order of their `feeds`.
fn decode(event: &Event, decoders: &mut [Decoder], cascades: &mut Cascades, feeds: &mut Feeds) -> Result<()> {
    if GTIDS.contains(&event.header().event_type_raw()) {
        decoders.iter_mut().for_each(|decoder| decoder.in_xa = false);
        return Ok(());
    }
    let data = match event.read_data().map_err(undecodable)? {
        None => return Ok(()),
        Some(EventData::TransactionPayloadEvent(payload)) => {
            // compressed events have no checksums
            let mut footer = event.fde().footer();
            footer.set_checksum_enabled(false);
            let format = event.fde().clone().with_footer(footer);
            let mut events = payload.decompressed().map_err(undecodable)?;
            while events.has_data_left().map_err(undecodable)? {
                decode(&Event::read(&format, &mut events).map_err(undecodable)?, decoders, cascades, feeds)?;
                if feeds.is_due() {
                    feeds.flush(|| ());
                }
            }
            return Ok(());
        }
        Some(data) => data,
    };
    for (decoder, feed) in decoders.iter_mut().zip(feeds.iter_mut()).filter(|(_, feed)| !feed.is_in_old_transaction()) {
        decoder.on_event(event, &data, feed).map_err(|error| error.within(feed.place()))?;
    }
    cascades.on_event(event, &data, feeds)
}

/// The position of a connection in the log.
struct Place {
    file: u32,
    /// None beyond 4 GiB, where no connection can start. The rest of such a file counts as one transaction.
    position: Option<u32>,
    /// False until the format is known, without which the name in a Rotate cannot be told from its checksum.
    has_format: bool,
}

impl Place {
    fn on_event(&mut self, event: &Event, feeds: &mut [Feed]) -> Result<()> {
        let header = event.header();
        match header.event_type() {
            Ok(EventType::FORMAT_DESCRIPTION_EVENT) => self.has_format = true,
            Ok(EventType::ROTATE_EVENT) if !self.has_format => {}
            Ok(EventType::ROTATE_EVENT) => {
                let rotate: RotateEvent = event.read_event().map_err(undecodable)?;
                self.file =
                    file_number(&rotate.name()).ok_or_else(|| Error::data("a file of the log has no number"))?;
                self.position = Some(FILE_START);
                feeds.iter_mut().for_each(|feed| feed.advance(offset(self.file, FILE_START)));
            }
            _ => {
                self.position = self.position.filter(|before| *before <= header.log_pos()).map(|_| header.log_pos());
                if let Some(end) = self.position.filter(|_| GTIDS.contains(&header.event_type_raw())) {
                    feeds
                        .iter_mut()
                        .for_each(|feed| feed.begin(offset(self.file, end.saturating_sub(header.event_size()))));
                }
            }
        }
        Ok(())
    }
}

/// Where changes have the value of a column that is read.
enum Column {
    Logged(LoggedColumn),
    /// Nowhere: it was added later, and older rows have this value.
    Added(Value),
}

/// Turns events into records.
struct Decoder<'a> {
    /// An ordinary connection.
    monitor: &'a RefCell<Conn>,
    table: &'a SourceTable,
    relation: Relation,
    facts: &'a mut Facts,
    is_case_sensitive: bool,
    charsets: &'a HashMap<u16, String>,
    /// The table's last description, and the columns that are read.
    mapped: Option<(TableMapEvent<'static>, Vec<Column>)>,
    /// Database and name of the tables whose triggers write this one; None if they have to be looked up.
    triggering: Option<Vec<(String, String)>>,
    /// True in an XA transaction, whose rows are logged before it is known whether it commits.
    in_xa: bool,
    /// True from an ALTER TABLE, which is logged a moment before the catalog shows it, to the next change of a row.
    is_altered: bool,
}

impl Decoder<'_> {
    fn on_event(&mut self, event: &Event, data: &EventData, feed: &mut Feed) -> Result<()> {
        match data {
            EventData::TableMapEvent(map) => self.on_map(map, event.fde().split_version()),
            EventData::RowsEvent(rows) => {
                self.on_rows(rows, Micros::from(event.header().timestamp()) * 1_000_000, feed)
            }
            EventData::QueryEvent(statement) if statement.query_raw() != b"BEGIN" => {
                self.in_xa |= statement.query_raw().starts_with(b"XA START");
                let is_strict = is_strict(statement.status_vars());
                self.on_statement(&Statement::parse(&statement.query(), &statement.schema()), is_strict, feed)
            }
            EventData::ExecuteLoadQueryEvent(load) => {
                self.on_statement(&Statement::parse(&load.query(), &load.schema()), is_strict(load.status_vars()), feed)
            }
            EventData::IncidentEvent(_) => {
                Err(Error::gap("the binary log has an incident event: changes are missing from it").help(START_OVER))
            }
            _ => Ok(()),
        }
    }

    /// Finds the columns by their names, so that other columns may be added or dropped.
    fn on_map(&mut self, map: &TableMapEvent, version: (u8, u8, u8)) -> Result<()> {
        // with lower_case_table_names = 2 the catalog keeps capitals, and the log does not
        let target = self.target();
        if !target.is_same(&map.table_name(), target.table) || !target.is_same(&map.database_name(), target.database) {
            // a server that restarts gives ids again
            self.mapped.take_if(|(known, _)| known.table_id() == map.table_id());
        } else if self.mapped.as_ref().is_none_or(|(known, _)| known != map) {
            if std::mem::take(&mut self.is_altered) {
                self.check_version()?;
            }
            let map = map.clone().into_owned();
            let mut all = LoggedColumn::all(&map, version).map_err(undecodable)?;
            if all.is_empty() {
                return Err(logged_without("binlog_row_metadata = 'FULL'"));
            }
            let names: Vec<String> = all.iter().map(|logged| logged.name.clone()).collect();
            let mut columns = Vec::new();
            for (column, (name, ..)) in self.relation.columns.iter().enumerate() {
                columns.push(match all.iter().position(|logged| same_name(&logged.name, name)) {
                    Some(place) => Column::Logged(all.swap_remove(place)),
                    None => {
                        let value = self.relation.value_before_added(&mut self.monitor.borrow_mut(), &names, name)?;
                        Column::Added(value.ok_or_else(|| self.table.layout.missing(column))?)
                    }
                });
            }
            self.mapped = Some((map, columns));
        }
        Ok(())
    }

    fn on_rows(&self, rows: &RowsEventData, time: Micros, feed: &mut Feed) -> Result<()> {
        let Some((map, columns)) = &self.mapped else { return Ok(()) };
        if map.table_id() != rows.table_id() || (!self.table.layout.retracts && rows.columns_before_image().is_some()) {
            return Ok(());
        }
        if self.in_xa {
            return Err(Error::gap("an XA transaction has changed the table, and may still be rolled back")
                .help(format!("write it in ordinary transactions, and {START_OVER}")));
        }
        for change in rows.rows(map) {
            let (before, after) = change.map_err(undecodable)?;
            if before.iter().chain(&after).any(|row| row.len() as u64 != map.columns_count()) {
                return Err(logged_without("binlog_row_image = 'FULL'"));
            }
            feed.push(|out| {
                self.table.layout.write(
                    out,
                    (&self.relation.names, time, Operation::of(before.is_some(), after.is_some())),
                    (before.as_ref(), after.as_ref()),
                    |out, row, column| {
                        let local = self.table.layout.schema.field(column).data_type();
                        match &columns[column] {
                            Column::Logged(remote) => {
                                values::write(out, &remote.value(row, self.charsets)?, remote.kind, local)
                            }
                            Column::Added(value) => values::write(out, value, ColumnType::MYSQL_TYPE_STRING, local),
                        }
                        Ok(())
                    },
                )
            })?;
        }
        Ok(())
    }

    fn on_statement(&mut self, statement: &Statement, is_strict: bool, feed: &mut Feed) -> Result<()> {
        let type_of = |column: &str| {
            let found = self.relation.columns.iter().find(|(name, ..)| same_name(name, column));
            found.map(|(_, kind, _)| kind.as_str())
        };
        match statement.effect(self.target()) {
            Some(Effect::Truncates) => {
                self.table.child_rows().into_iter().for_each(|rows| rows.clear());
                self.table.layout.on_truncate(feed)
            }
            Some(Effect::TruncatesPartition) => self.table.layout.on_rows_removed("a partition"),
            Some(Effect::Drops) => Err(Error::gap("the table was dropped").help(START_OVER)),
            Some(Effect::Writes) => Err(logged_without("binlog_format = 'ROW'")),
            Some(Effect::Renames) if self.table.layout.expects_exact_rows() && self.is_past_accepted_gap(feed) => {
                Err(unlogged("the table was renamed or replaced"))
            }
            Some(Effect::Alters(_))
                if self.table.layout.snapshots_after_gap
                    && self.table.layout.version.is_some()
                    && statement.may_change_values(is_strict, type_of) =>
            {
                Err(unlogged("the table was altered"))
            }
            // tools for online schema changes swap in a copy with the same rows
            Some(Effect::Renames) => {
                let table = &self.relation.names.table;
                warn!(table, "the table was renamed: from now on changes are read from whichever table has this name");
                self.check_definition(feed)
            }
            Some(Effect::Alters(removed)) => {
                self.is_altered = true;
                self.check_version()?;
                let is_read = |column: &&String| self.relation.columns.iter().any(|(name, ..)| same_name(name, column));
                match removed.iter().find(is_read).filter(|_| self.is_past_accepted_gap(feed)) {
                    Some(column) => Err(unlogged(&format!("column \"{column}\" was dropped or renamed"))),
                    None => self.check_definition(feed),
                }
            }
            None if statement.is_write() => self.check_triggers(statement),
            None => {
                self.triggering.take_if(|_| statement.is_about_triggers());
                Ok(())
            }
        }
    }

    fn target(&self) -> Target<'_> {
        let names = &self.relation.names;
        Target { database: &names.database, table: &names.table, is_case_sensitive: self.is_case_sensitive }
    }

    fn is_past_accepted_gap(&self, feed: &Feed) -> bool {
        feed.cursor().offset >= self.facts.accepted_until
    }

    /// Fails if a mirror has planned the table with another definition.
    fn check_version(&self) -> Result<()> {
        if self.table.layout.version.is_some() {
            Relation::describe(&mut self.monitor.borrow_mut(), self.table)?;
        }
        Ok(())
    }

    /// Compares the table as it is now with the facts.
    fn check_definition(&mut self, feed: &mut Feed) -> Result<()> {
        let mut monitor = self.monitor.borrow_mut();
        match Relation::describe(&mut monitor, self.table) {
            // in the middle of a migration; the log will tell of a table or a column that stays away
            Err(error) if error.kind() == ErrorKind::Invalid => {}
            relation => self.facts.check(&relation?, &self.table.layout)?,
        }
        feed.set_facts(self.facts);
        Ok(())
    }

    /// Fails if `statement` writes a table whose triggers write this one. The log has nothing of what they do.
    fn check_triggers(&mut self, statement: &Statement) -> Result<()> {
        if self.triggering.is_none() {
            let all =
                "SELECT event_object_schema, event_object_table, action_statement FROM information_schema.triggers";
            let all = query::<(String, String, String)>(&mut self.monitor.borrow_mut(), all, ())?.into_iter();
            let writing =
                all.filter(|(database, _, body)| Statement::parse(body, database).writes_anywhere(self.target()));
            self.triggering = Some(writing.map(|(database, table, _)| (database, table)).collect());
        }
        for (database, table) in self.triggering.iter().flatten() {
            if statement.effect(Target { database, table, ..self.target() }).is_some() {
                return Err(logged_without("binlog_format = 'ROW'").within(format!("a trigger of {database}.{table}")));
            }
        }
        Ok(())
    }
}

/// True if the statement that was logged with `variables` ran in a strict `sql_mode`.
fn is_strict<'a>(variables: &'a StatusVars<'a>) -> bool {
    let Some(variable) = variables.get_status_var(StatusVarKey::SqlMode) else { return false };
    let strict = SqlMode::MODE_STRICT_TRANS_TABLES | SqlMode::MODE_STRICT_ALL_TABLES;
    matches!(variable.get_value(), Ok(StatusVarVal::SqlMode(mode)) if mode.get().intersects(strict))
}

fn logged_without(setting: &str) -> Error {
    Error::gap(format!("a change was logged without {setting}"))
        .help(format!("set that for all sessions, and {START_OVER}"))
}
