//! Streams the changes of the tables of one slot, and confirms the slot as checkpoints are committed.
//!
//! Each table has a cursor of its own. A connection begins at the least of them, and tables ignore the transactions that they have had.

use super::catalog::{Relation, SourceTable};
use super::ddl;
use super::facts::Facts;
use super::nesting::check_not_nested;
use super::overlap::Overlap;
use super::pgoutput::{Decoder, EPOCH_MICROS};
use super::publication::TemporaryPublication;
use super::release::drop_replaced;
use super::server::Client;
use super::slot::{Slot, log_end};
use super::stream::Stream;
use super::target::quoted;
use super::timeline;
use super::wire::{Fields, Wire, timeout_error};
use super::writers::WriterGuard;
use crate::cdc::{Feed, Feeds, Splits};
use highwater_core::access;
use highwater_core::error::{Error, ErrorKind, Result};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio_postgres::types::PgLsn;
use tracing::warn;

/// Interval between status updates, without which the server ends the connection.
const STATUS_EVERY: Duration = Duration::from_secs(1);

/// Interval at which the slot's lag is looked up, and the catalog is compared with the facts.
const MONITOR_EVERY: Duration = Duration::from_secs(5);

/// Interval at which the table is checked for alterations that make the server refuse writes to it.
const GUARD_EVERY: Duration = Duration::from_secs(1);

/// Maximum time without a message, though each status update asks for one.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// A table whose changes are read.
pub(super) struct Member {
    pub table: Arc<SourceTable>,
    pub stream: Stream,
    /// The table's definition as of the cursor.
    pub facts: Option<Facts>,
    /// The connection that has exported the snapshot, in the run that took it.
    pub exporter: Option<Wire>,
    /// The snapshot in which the table's first one was resumed, until the log has come to it.
    pub overlap: Option<Arc<Overlap>>,
    /// Dropped on the server when the reading ends.
    pub _publication: Option<TemporaryPublication>,
}

/// Why a replication connection ends without an error.
#[derive(PartialEq, Eq)]
enum Leave {
    Done,
    /// The log has come to where a table begins whose publication the connection has not asked for.
    ToSubscribe,
}

/// Reads until the splits are dropped.
pub(super) fn read(members: &mut [Member], feeds: &mut Feeds) -> Result<()> {
    let exporter = members.iter_mut().filter_map(|member| member.exporter.take()).last();
    if let Some(wire) = exporter.filter(|_| members[0].stream.is_temporary()) {
        return connect(members, Some(wire), &mut false, feeds).map(drop).map_err(|error| match error.kind() {
            ErrorKind::Unavailable if error.advice().is_none() => {
                error.help("SET 'checkpoint_store' for a slot that outlives its connection")
            }
            _ => error,
        });
    }
    let mut takes_over = true;
    feeds.reconnecting(|feeds| {
        let mut left = Ok(Leave::ToSubscribe);
        while matches!(left, Ok(Leave::ToSubscribe)) {
            left = connect(members, None, &mut takes_over, feeds);
        }
        let has_lost_snapshot = members.iter().flat_map(|member| &member.overlap).any(|overlap| overlap.is_lost());
        left.map(drop).map_err(|error| if has_lost_snapshot { feeds.splits.restart(error) } else { error })
    })
}

/// Reads over one connection. Only the first one `takes_over`, or a fenced generation would take the slot back from its successor.
fn connect(members: &mut [Member], wire: Option<Wire>, takes_over: &mut bool, feeds: &mut Feeds) -> Result<Leave> {
    let client = members[0].table.server.connect(&members[0].table.name.display())?;
    let described = members.iter_mut().zip(feeds.iter());
    let described =
        described.map(|(member, feed)| member.describe(&client).map_err(|error| error.within(feed.place())));
    let (mut relations, guards): (Vec<Relation>, Vec<Option<WriterGuard>>) = described.collect::<Result<_>>()?;
    let first = &members[0].stream;
    let (name, application) = (first.read_slot().to_owned(), first.application().to_owned());
    let (slot, offset) = (Slot { client: &client, name: &name }, feeds.offset());
    let (is_owned, is_named) = (first.owned, first.is_named());
    let is_confirmed = is_owned || first.is_temporary();
    slot.check(offset)?;
    warn_if_synchronous(&client)?;
    if *takes_over {
        slot.await_free(Some(&application), feeds.splits.clock.as_ref())?;
    }
    let mut wire = wire.map_or_else(|| relations[0].connect_replication(&application), Ok)?;
    let timeline = timeline::of_primary(&mut wire)?;
    let mut tables = Vec::new();
    for (((member, relation), guard), feed) in members.iter_mut().zip(&relations).zip(guards).zip(feeds.iter_mut()) {
        let Member { table, stream, facts, overlap, .. } = member;
        let facts = facts.as_mut().expect("a table that was described has facts");
        if let Some(fork) = timeline::fork_before(&mut wire, facts.timeline, feed.cursor().offset)? {
            return Err(timeline::forked(fork));
        }
        facts.timeline = timeline;
        feed.set_facts(facts);
        // the server cannot decode the log from a time without the publication
        let is_subscribed = stream.from <= offset;
        let (decoder, place) = (Decoder::new(&client, relation, &table.layout, overlap), feed.place().to_owned());
        tables.push(Table { definition: table, stream, relation, decoder, facts, guard, place, is_subscribed });
    }
    // earlier versions have created slots without it
    if *takes_over && is_owned && !is_named {
        slot.enable_failover(&mut wire)?;
    }
    let subscribed = tables.iter().filter(|table| table.is_subscribed);
    let publications: BTreeSet<String> = subscribed.map(|table| quoted(&table.relation.publication)).collect();
    wire.run(&format!(
        "START_REPLICATION SLOT {} LOGICAL {} (proto_version '1', publication_names '{}')",
        quoted(&name),
        PgLsn::from(offset),
        Vec::from_iter(publications).join(",").replace('\'', "''"),
    ))?;
    *takes_over = false;
    // from now on no other connection can move the slot
    slot.check(offset)?;
    let mut session = Session {
        slot: &slot,
        wire,
        tables,
        splits: feeds.splits.clone(),
        is_owned,
        is_confirmed,
        received: offset,
        in_transaction: false,
        confirmed: 0,
        status_due: Duration::ZERO,
        monitor_due: Duration::ZERO,
        monitored_at: LogEnds::default(),
        guarded_at: LogEnds::default(),
        guard_due: feeds.splits.clock.monotonic() + GUARD_EVERY,
    };
    let result = session.read(feeds).map_err(|error| session.explained(error));
    if feeds.splits.are_closed() {
        return session.send_status().map(|()| Leave::Done);
    }
    for (table, feed) in session.tables.iter_mut().zip(feeds.iter_mut()).filter(|_| result.is_err()) {
        if table.check_records(&client, feed).is_err() {
            feed.discard();
        }
    }
    drop(session);
    if matches!(result, Ok(Leave::ToSubscribe)) {
        // if the slot stays in use, the next connection says so
        let _ = slot.await_free(None, feeds.splits.clock.as_ref());
    }
    result
}

/// Warns if the server takes any replication connection for a synchronous standby. A connection has no way to decline that.
fn warn_if_synchronous(client: &Client) -> Result<()> {
    let names = client.query("SELECT current_setting('synchronous_standby_names')", &[])?;
    if names.iter().any(|row| row.get::<_, &str>(0).contains('*')) {
        warn!(
            "synchronous_standby_names of {} has a *, so this pipeline counts as a synchronous standby: commits may wait for its \
             checkpoints, and return although no real standby has them. Name the standbys in that setting",
            client.place()
        );
    }
    Ok(())
}

impl Member {
    /// The table on the server, unless the facts no longer hold, and its guard. A preview has none, since it changes nothing.
    fn describe(&mut self, client: &Client) -> Result<(Relation, Option<WriterGuard>)> {
        let relation = self.stream.describe(client, &self.table)?;
        let mut guard = (!access::is_read_only()).then(WriterGuard::new);
        if let Some(guard) = &mut guard {
            guard.check(client, &relation, &self.table)?.map_or(Ok(()), Err)?;
        }
        self.facts = Some(match &self.facts {
            Some(facts) => facts.check(client, &relation, &self.table.layout)?,
            None => Facts::adopt(client, &relation, &self.table.layout)?,
        });
        Ok((relation, guard))
    }
}

/// A [`Member`] during one connection.
struct Table<'a> {
    definition: &'a SourceTable,
    stream: &'a Stream,
    relation: &'a Relation,
    decoder: Decoder<'a>,
    facts: &'a mut Facts,
    guard: Option<WriterGuard>,
    /// Table and server, for messages.
    place: String,
    /// True if the connection has asked for its publication.
    is_subscribed: bool,
}

impl Table<'_> {
    /// Fails if the table's definition has changed in a way that makes the records wrong which are about to be handed over.
    fn check_records(&mut self, client: &Client, feed: &mut Feed) -> Result<()> {
        let (layout, within) = (&self.definition.layout, |error: Error| error.within(&self.place));
        if self.decoder.is_altered {
            *self.facts = self.facts.check(client, self.relation, layout).map_err(within)?;
            self.decoder.is_altered = false;
        } else if layout.retracts && self.facts.has_enums() && feed.has_records() {
            // the stream does not show that a value was renamed
            *self.facts = self.facts.check_columns(client, self.relation, layout).map_err(within)?;
        }
        feed.set_facts(self.facts);
        Ok(())
    }
}

/// A connection on which replication has started.
struct Session<'a> {
    /// With an ordinary connection.
    slot: &'a Slot<'a>,
    wire: Wire,
    /// In the order of their feeds.
    tables: Vec<Table<'a>>,
    splits: Splits,
    /// See [`Stream::owned`].
    is_owned: bool,
    /// True if acknowledgements move the slot.
    is_confirmed: bool,
    /// All transactions before this offset have come.
    received: u64,
    in_transaction: bool,
    /// The last acknowledgement that this connection has passed on.
    confirmed: u64,
    status_due: Duration,
    monitor_due: Duration,
    guard_due: Duration,
    monitored_at: LogEnds,
    guarded_at: LogEnds,
}

/// The ends of the server's log at the last two turns of a periodic check. The catalog of an idle server need not be read.
#[derive(Default)]
struct LogEnds([u64; 2]);

impl LogEnds {
    /// True if the log has grown since the turn before the last one. A commit is logged a moment before it is visible.
    fn has_moved(&mut self, end: u64) -> bool {
        let [older, newer] = self.0;
        self.0 = [newer, end];
        end != older
    }
}

impl Session<'_> {
    fn read(&mut self, feeds: &mut Feeds) -> Result<Leave> {
        let (backlog_end, mut idle) = (log_end(self.slot.client)?, Duration::ZERO);
        let waiting = self.tables.iter().filter(|table| !table.is_subscribed);
        let next_subscription = waiting.map(|table| table.stream.from).min();
        let is_bounded = self.tables.iter().any(|table| table.stream.until.is_some());
        while !self.splits.are_closed() {
            if next_subscription.is_some_and(|from| self.received >= from) {
                return self.flush(feeds).map(|()| Leave::ToSubscribe);
            }
            // a connection that confirms checkpoints stays for the last one
            if is_bounded && self.end_bounded(feeds)? && !self.is_owned {
                break;
            }
            let timeout = feeds.poll_timeout();
            match self.wire.next(timeout)? {
                Some((b'd', body)) => {
                    idle = Duration::ZERO;
                    self.on_data(Fields(&body), feeds)?;
                }
                Some((b'c' | b'C', _)) => return Err(Error::unavailable("the server is shutting down")),
                Some(_) => {}
                None if idle > IDLE_TIMEOUT => return Err(timeout_error(IDLE_TIMEOUT)),
                None => idle += timeout,
            }
            self.splits.set_caught_up(!self.in_transaction && self.received >= backlog_end);
            if feeds.is_due() {
                self.flush(feeds)?;
            }
            self.keep_alive()?;
        }
        Ok(Leave::Done)
    }

    fn flush(&mut self, feeds: &mut Feeds) -> Result<()> {
        let now = self.splits.clock.monotonic();
        for (table, feed) in self.tables.iter_mut().zip(feeds.iter_mut()) {
            if feed.has_records() || feed.is_due(now) {
                table.check_records(self.slot.client, feed)?;
            }
        }
        // an error while a queue is full comes again in the caller's next line
        feeds.flush(|| drop(self.keep_alive()));
        Ok(())
    }

    fn on_data(&mut self, mut fields: Fields, feeds: &mut Feeds) -> Result<()> {
        let subscribed = self.tables.iter_mut().zip(feeds.iter_mut());
        let mut subscribed = subscribed.filter(|(table, feed)| table.is_subscribed && feed.is_read());
        match fields.u8()? {
            b'w' => {
                let (_start, _end, _time) = (fields.u64()?, fields.u64()?, fields.u64()?);
                if let Some((offset, begins)) = Decoder::boundary(Fields(fields.0))? {
                    (self.received, self.in_transaction) = (offset.max(self.received), begins);
                }
                subscribed.try_for_each(|(table, feed)| {
                    table.decoder.on_message(Fields(fields.0), feed).map_err(|error| error.within(&table.place))
                })
            }
            b'k' => {
                let (decoded, _time, wants_reply) = (fields.u64()?, fields.u64()?, fields.u8()? == 1);
                if !self.in_transaction {
                    self.received = decoded.max(self.received);
                    subscribed.for_each(|(_, feed)| feed.advance(decoded));
                }
                if wants_reply { self.send_status() } else { Ok(()) }
            }
            _ => Ok(()),
        }
    }

    /// Ends the bounded splits that have come to their ends. True if no split wants more.
    fn end_bounded(&mut self, feeds: &mut Feeds) -> Result<bool> {
        for index in 0..feeds.len() {
            let until = self.tables[index].stream.until;
            if feeds[index].is_read() && until.is_some_and(|until| feeds[index].cursor().offset >= until) {
                self.tables[index].check_records(self.slot.client, &mut feeds[index])?;
                self.flush(feeds)?;
                feeds[index].end(|| drop(self.keep_alive()))?;
            }
        }
        Ok(!feeds.iter().any(Feed::is_read))
    }

    /// Does the periodic work that is due.
    fn keep_alive(&mut self) -> Result<()> {
        let (now, client) = (self.splits.clock.monotonic(), self.slot.client);
        if now >= self.status_due || self.splits.acknowledged() > self.confirmed {
            self.send_status()?;
            self.status_due = now + STATUS_EVERY;
        }
        self.tables.iter_mut().for_each(|table| table.decoder.end_overlap(self.received));
        if now >= self.guard_due {
            self.guard_due = now + GUARD_EVERY;
            let may_have_changed = self.guarded_at.has_moved(log_end(client)?);
            for table in self.tables.iter_mut().filter(|_| may_have_changed) {
                let Some(guard) = &mut table.guard else { continue };
                if let Some(dropped) = guard.check(client, table.relation, table.definition)? {
                    // a caller that ignores this error finds the publication missing in its next call
                    (self.monitor_due, self.monitored_at) = Default::default();
                    return Err(dropped.within(&table.place));
                }
            }
        }
        if now >= self.monitor_due {
            let end = log_end(client)?;
            if let Some(confirmed) = self.slot.confirmed()? {
                self.splits.set_lag_bytes(end.saturating_sub(confirmed));
            }
            if self.monitored_at.has_moved(end) {
                self.check_catalog().inspect_err(|_| self.monitored_at = LogEnds::default())?;
            }
            self.monitor_due = self.splits.clock.monotonic() + MONITOR_EVERY;
        }
        Ok(())
    }

    /// Compares the catalog with the facts of all tables.
    fn check_catalog(&mut self) -> Result<()> {
        let client = self.slot.client;
        for table in &mut self.tables {
            let layout = &table.definition.layout;
            *table.facts =
                table.facts.check(client, table.relation, layout).map_err(|error| error.within(&table.place))?;
            if let Some(error) = layout.added_column(|| ddl::column_names(client, &table.relation.name))? {
                return Err(self.splits.restart(error.within(&table.place)));
            }
        }
        check_not_nested(client, &Vec::from_iter(self.tables.iter().map(|table| table.relation)))
    }

    /// The change of the catalog that is behind `error`, if that is a bare refusal of the server, as for a dropped publication.
    fn explained(&mut self, error: Error) -> Error {
        let is_bare = error.kind() == ErrorKind::Invalid && error.advice().is_none() && error.place().is_none();
        let cause = is_bare.then(|| self.check_catalog().err()).flatten();
        cause.filter(|cause| cause.kind() == ErrorKind::Invalid).unwrap_or(error)
    }

    fn send_status(&mut self) -> Result<()> {
        let acknowledged = self.splits.acknowledged();
        // A server that shuts down waits until all it has sent is flushed or, if that LSN is 0, received. So the
        // flushed LSN is sent only when it moves.
        let flushed = if acknowledged > self.confirmed && self.is_confirmed { acknowledged } else { 0 };
        let mut status = vec![b'r'];
        status.extend([self.received, flushed, flushed].into_iter().flat_map(u64::to_be_bytes));
        status.extend((self.splits.clock.wall() - EPOCH_MICROS).to_be_bytes());
        // asks for a reply, which tells how far the log is decoded
        status.push(1);
        self.wire.send_data(&status)?;
        if std::mem::replace(&mut self.confirmed, acknowledged) == 0 && acknowledged > 0 && self.is_owned {
            let streams = Vec::from_iter(self.tables.iter().map(|table| table.stream));
            drop_replaced(self.slot.client, &streams, self.splits.clock.as_ref());
        }
        Ok(())
    }
}
