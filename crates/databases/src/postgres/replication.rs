//! Streams the changes of the tables of one slot, and confirms the slot as checkpoints are committed.
//!
//! Each table has a cursor of its own. A connection begins at the least of them, and tables ignore the transactions that they have had.

use super::catalog::{Relation, SourceTable};
use super::facts::Facts;
use super::monitor::{Monitor, Watched, check_tables, read_stamps};
use super::overlap::Overlap;
use super::pgoutput::{Decoder, EPOCH_MICROS};
use super::publication::TemporaryPublication;
use super::release::drop_replaced;
use super::server::Client;
use super::slot::{Slot, log_end};
use super::stream::Stream;
use super::synchronous::expect_named_standbys;
use super::target::quoted;
use super::timeline::{self, Forks};
use super::wire::{Fields, Wire, timeout_error};
use super::writers::WriterGuard;
use crate::cdc::{Feed, Feeds, Splits};
use highwater_core::access;
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, ErrorKind, Result};
use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio_postgres::types::PgLsn;

/// Interval between status updates, without which the server ends the connection.
const STATUS_EVERY: Duration = Duration::from_secs(1);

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

/// Reads until the splits are dropped, or further tables want to join.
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
    let places = Vec::from_iter(feeds.iter().map(|feed| feed.place().to_owned()));
    let relations = client.map(Vec::from_iter(members.iter_mut().zip(&places)), |(member, place)| {
        member.stream.describe(&client, &member.table).map_err(|error| error.within(place))
    });
    let mut relations: Vec<Relation> = relations.into_iter().collect::<Result<_>>()?;
    let stamps = read_stamps(&client, &Vec::from_iter(&relations))?;
    let guards = client.map(Vec::from_iter(members.iter_mut().enumerate()), |(index, member)| {
        member.check(&client, &relations[index]).map_err(|error| error.within(&places[index]))
    });
    let guards: Vec<Option<WriterGuard>> = guards.into_iter().collect::<Result<_>>()?;
    let first = &members[0].stream;
    let (name, application) = (first.read_slot().to_owned(), first.application().to_owned());
    let (slot, offset) = (Slot { client: &client, name: &name }, feeds.offset());
    let (is_owned, is_named) = (first.owned, first.is_named());
    let is_confirmed = (is_owned && access::may_acknowledge()) || first.is_temporary();
    slot.check(offset)?;
    expect_named_standbys(&client)?;
    if *takes_over {
        slot.await_free(Some(&application), feeds.splits.clock.as_ref())?;
    }
    let mut wire = wire.map_or_else(|| relations[0].connect_replication(&application), Ok)?;
    let timeline = timeline::of_primary(&mut wire)?;
    let mut tables = Vec::new();
    let mut watched = Vec::new();
    let mut forks = Forks::default();
    let checks = guards.into_iter().zip(stamps);
    for (((member, relation), (guard, stamp)), feed) in
        members.iter_mut().zip(&relations).zip(checks).zip(feeds.iter_mut())
    {
        let Member { table, stream, facts, overlap, .. } = member;
        let facts = facts.as_mut().expect("a table that was described has facts");
        forks.check(|| Ok(&mut wire), facts.timeline, feed.cursor().offset)?;
        facts.timeline = timeline;
        feed.set_facts(facts);
        // the server cannot decode the log from a time without the publication
        let is_subscribed = stream.from <= offset;
        let decoder = Decoder::new(&client, relation, &table.layout, overlap);
        let former = stream.former_at(offset).cloned();
        tables.push(Table { stream, relation, decoder, is_subscribed, former, has_begun: false });
        watched.push(Watched {
            definition: table,
            relation,
            place: feed.place().to_owned(),
            // the monitor's first turn looks for columns that were added meanwhile
            guard: Mutex::new((guard, stamp.clone().filter(|_| !table.layout.follows_columns()))),
            facts: Mutex::new((facts, stamp)),
        });
    }
    // earlier versions have created slots without it
    if *takes_over && is_owned && !is_named {
        slot.enable_failover(&mut wire)?;
    }
    let subscribed = tables.iter().filter(|table| table.is_subscribed);
    let publications: BTreeSet<String> = subscribed.map(|table| quoted(table.publication())).collect();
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
        routes: Routes::new(&tables),
        tables,
        watched: &watched,
        begin: Vec::new(),
        begun: Vec::new(),
        splits: feeds.splits.clone(),
        is_owned,
        is_confirmed,
        received: offset,
        in_transaction: false,
        confirmed: 0,
        status_due: Duration::ZERO,
    };
    let monitor = Monitor { slot: &slot, splits: feeds.splits.clone(), error: Mutex::default() };
    let (running, ended) = crossbeam_channel::bounded::<()>(0);
    let result = std::thread::scope(|scope| {
        let _running = running;
        let spawned =
            std::thread::Builder::new().name("catalog".into()).spawn_scoped(scope, || monitor.run(&watched, &ended));
        spawned.map_err(|error| Error::unavailable("no thread is left to watch the catalog").caused_by(error))?;
        session.read(feeds, &monitor)
    });
    // the monitor may have caused the reader's error, by dropping a publication
    let cause = lock(&monitor.error).take().filter(|cause| cause.kind() == ErrorKind::Invalid);
    let result = result.map_err(|error| cause.unwrap_or_else(|| session.explained(error)));
    if feeds.splits.are_closed() {
        return session.send_status().map(|()| Leave::Done);
    }
    for (index, feed) in feeds.iter_mut().enumerate().filter(|_| result.is_err()) {
        if session.needs_check(index, feed) && check_tables(&client, &[&watched[index]]).is_err() {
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

impl Member {
    /// The table's guard, unless the facts no longer hold. A preview has none, since it changes nothing.
    fn check(&mut self, client: &Client, relation: &Relation) -> Result<Option<WriterGuard>> {
        let mut guard = (!access::is_read_only()).then(WriterGuard::new);
        if let Some(guard) = &mut guard {
            guard.check(client, relation, &self.table)?.map_or(Ok(()), Err)?;
        }
        self.facts = Some(match &self.facts {
            Some(facts) => facts.check(client, relation, &self.table.layout)?,
            None => Facts::adopt(client, relation, &self.table.layout)?,
        });
        Ok(guard)
    }
}

/// A [`Member`] during one connection.
struct Table<'a> {
    stream: &'a Stream,
    relation: &'a Relation,
    decoder: Decoder<'a>,
    /// True if the connection has asked for its publication.
    is_subscribed: bool,
    /// Set if the connection has asked for [the original's publication](Stream::former) instead.
    former: Option<(String, u64)>,
    /// True if its decoder has got the beginning of the open transaction.
    has_begun: bool,
}

impl Table<'_> {
    fn publication(&self) -> &str {
        self.former.as_ref().map_or(&self.relation.publication, |(publication, _)| publication)
    }

    /// The offset from which it needs a publication that the connection has not asked for.
    fn next_subscription(&self) -> Option<u64> {
        if self.is_subscribed { self.former.as_ref().map(|(_, switch)| *switch) } else { Some(self.stream.from) }
    }
}

/// The indexes of the subscribed tables that messages concern. The other tables do not see a transaction at all.
#[derive(Default)]
struct Routes {
    by_oid: HashMap<u32, Vec<usize>>,
    /// They get every message, since they tell the descriptions of their partitions by what follows.
    partitioned: Vec<usize>,
}

impl Routes {
    fn new(tables: &[Table]) -> Self {
        let mut routes = Routes::default();
        for (index, table) in tables.iter().enumerate().filter(|(_, table)| table.is_subscribed) {
            if table.relation.kind == "p" {
                routes.partitioned.push(index);
            } else {
                routes.by_oid.entry(table.relation.oid).or_default().push(index);
            }
        }
        routes
    }

    /// The receivers of a `message` inside a transaction.
    fn of(&self, message: &[u8]) -> Result<impl Iterator<Item = usize>> {
        let mut fields = Fields(message);
        let kind = fields.u8()?;
        let named = if matches!(kind, b'R' | b'I' | b'U' | b'D') { self.by_oid.get(&fields.u32()?) } else { None };
        let all = (kind == b'T').then(|| self.by_oid.values());
        Ok(all.into_iter().flatten().chain(named).flatten().chain(&self.partitioned).copied())
    }
}

/// A connection on which replication has started.
struct Session<'a, 'facts> {
    /// With an ordinary connection.
    slot: &'a Slot<'a>,
    wire: Wire,
    /// Both in the order of their feeds.
    tables: Vec<Table<'a>>,
    watched: &'a [Watched<'facts>],
    routes: Routes,
    /// The message that has begun the open transaction, and the tables that have got it.
    begin: Vec<u8>,
    begun: Vec<usize>,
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
}

impl Session<'_, '_> {
    fn read(&mut self, feeds: &mut Feeds, monitor: &Monitor) -> Result<Leave> {
        let (backlog_end, mut idle) = (log_end(self.slot.client)?, Duration::ZERO);
        let next_subscription = self.tables.iter().filter_map(Table::next_subscription).min();
        let is_bounded = self.tables.iter().any(|table| table.stream.until.is_some());
        while !self.splits.are_closed() {
            if self.splits.has_newcomers() {
                return self.flush(feeds).map(|()| Leave::Done);
            }
            if next_subscription.is_some_and(|from| self.received >= from) {
                return self.flush(feeds).map(|()| Leave::ToSubscribe);
            }
            // a connection that confirms checkpoints stays for the last one
            if is_bounded && self.end_bounded(feeds)? && !self.is_owned {
                break;
            }
            let timeout = feeds.poll_timeout();
            let message = self.wire.next(timeout)?;
            match &message {
                Some((b'd', body)) => {
                    idle = Duration::ZERO;
                    self.on_data(Fields(body), feeds)?;
                }
                Some((b'c' | b'C', _)) => return Err(Error::unavailable("the server is shutting down")),
                Some(_) => {}
                None if idle > IDLE_TIMEOUT => return Err(timeout_error(IDLE_TIMEOUT)),
                None => idle += timeout,
            }
            if feeds.needs_review(message.map_or(0, |(_, body)| body.len())) {
                self.advance(feeds);
                self.splits.set_caught_up(!self.in_transaction && self.received >= backlog_end);
                if feeds.is_due() {
                    self.flush(feeds)?;
                }
                self.keep_alive()?;
                lock(&monitor.error).clone().map_or(Ok(()), Err)?;
            }
        }
        Ok(Leave::Done)
    }

    /// Moves the cursors past the transactions that have not concerned their tables.
    fn advance(&mut self, feeds: &mut Feeds) {
        for (table, feed) in self.tables.iter_mut().zip(feeds.iter_mut()) {
            table.decoder.end_overlap(self.received);
            if table.is_subscribed && feed.is_read() {
                feed.advance(self.received.min(table.next_subscription().unwrap_or(u64::MAX)));
            }
        }
    }

    /// True if the catalog has to confirm the records of table `index`. The stream does not show that an enum or a composite type was altered.
    fn needs_check(&self, index: usize, feed: &Feed) -> bool {
        let table = &self.watched[index];
        let has_alterable_types = |facts: &Facts| facts.has_enums() || facts.has_composites();
        self.tables[index].decoder.is_altered
            || (feed.has_records() && table.definition.layout.retracts && has_alterable_types(lock(&table.facts).0))
    }

    fn flush(&mut self, feeds: &mut Feeds) -> Result<()> {
        self.advance(feeds);
        let now = self.splits.clock.monotonic();
        let due =
            Vec::from_iter((0..feeds.len()).filter(|index| feeds[*index].has_records() || feeds[*index].is_due(now)));
        let unconfirmed = due.iter().copied().filter(|index| self.needs_check(*index, &feeds[*index]));
        check_tables(self.slot.client, &Vec::from_iter(unconfirmed.map(|index| &self.watched[index])))?;
        for index in due {
            self.tables[index].decoder.is_altered = false;
            feeds[index].set_facts(&*lock(&self.watched[index].facts).0);
        }
        // an error while a queue is full comes again with the next message
        feeds.flush(|| drop(self.keep_alive()));
        Ok(())
    }

    fn on_data(&mut self, mut fields: Fields, feeds: &mut Feeds) -> Result<()> {
        match fields.u8()? {
            b'w' => {
                let (_start, _end, _time) = (fields.u64()?, fields.u64()?, fields.u64()?);
                self.on_message(fields.0, feeds)
            }
            b'k' => {
                let (decoded, _time, wants_reply) = (fields.u64()?, fields.u64()?, fields.u8()? == 1);
                if !self.in_transaction {
                    self.received = decoded.max(self.received);
                }
                if wants_reply { self.send_status() } else { Ok(()) }
            }
            _ => Ok(()),
        }
    }

    fn on_message(&mut self, message: &[u8], feeds: &mut Feeds) -> Result<()> {
        if let Some((offset, begins)) = Decoder::boundary(Fields(message))? {
            (self.received, self.in_transaction) = (offset.max(self.received), begins);
            if begins {
                message.clone_into(&mut self.begin);
            }
            for index in self.begun.drain(..) {
                self.tables[index].has_begun = false;
                self.tables[index].decoder.on_message(Fields(message), &mut feeds[index])?;
            }
            return Ok(());
        }
        for index in self.routes.of(message)? {
            let (table, feed) = (&mut self.tables[index], &mut feeds[index]);
            if !feed.is_read() {
                continue;
            }
            if !std::mem::replace(&mut table.has_begun, true) {
                self.begun.push(index);
                table.decoder.end_overlap(self.received);
                table.decoder.on_message(Fields(&self.begin), feed)?;
            }
            table.decoder.on_message(Fields(message), feed).map_err(|error| error.within(feed.place()))?;
        }
        Ok(())
    }

    /// Ends the bounded splits that have come to their ends. True if no split wants more.
    fn end_bounded(&mut self, feeds: &mut Feeds) -> Result<bool> {
        self.advance(feeds);
        for index in 0..feeds.len() {
            let until = self.tables[index].stream.until;
            if feeds[index].is_read() && until.is_some_and(|until| feeds[index].cursor().offset >= until) {
                feeds[index].make_due();
                self.flush(feeds)?;
                feeds[index].end(|| drop(self.keep_alive()))?;
            }
        }
        Ok(!feeds.iter().any(Feed::is_read))
    }

    /// Sends a status update if one is due.
    fn keep_alive(&mut self) -> Result<()> {
        let now = self.splits.clock.monotonic();
        if now >= self.status_due || self.splits.acknowledged() > self.confirmed {
            self.send_status()?;
            self.status_due = now + STATUS_EVERY;
        }
        Ok(())
    }

    /// The change of the catalog that is behind `error`, if that is a bare refusal of the server, as for a dropped publication.
    fn explained(&self, error: Error) -> Error {
        let is_bare = error.kind() == ErrorKind::Invalid && error.advice().is_none() && error.place().is_none();
        let cause = is_bare.then(|| check_tables(self.slot.client, &Vec::from_iter(self.watched)).err()).flatten();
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
            self.splits.with_admissions(|admits| {
                drop_replaced(self.slot.client, &streams, admits, self.splits.clock.as_ref())
            });
        }
        Ok(())
    }
}
