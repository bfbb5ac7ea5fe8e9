//! Streams a table's changes from a slot, and confirms the slot as checkpoints are committed.

use super::catalog::{Relation, SourceTable, replaced};
use super::facts::Facts;
use super::pgoutput::{Decoder, EPOCH_MICROS};
use super::server::Client;
use super::slot::{Slot, log_end};
use super::target::quoted;
use super::timeline;
use super::wire::{Fields, Wire, timeout_error};
use super::writers::WriterGuard;
use crate::cdc::{CHANGES, Feed, field};
use highwater_connector::SplitStart;
use highwater_core::access;
use highwater_core::error::{Error, ErrorKind, Result};
use std::time::Duration;
use tokio_postgres::types::PgLsn;

/// Interval between status updates, without which the server ends the connection.
const STATUS_EVERY: Duration = Duration::from_secs(1);

/// Interval at which the slot's lag is looked up, and the catalog is compared with the facts.
const MONITOR_EVERY: Duration = Duration::from_secs(5);

/// Interval at which the table is checked for alterations that make the server refuse writes to it.
const GUARD_EVERY: Duration = Duration::from_secs(1);

/// Maximum time without a message, though each status update asks for one.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// The split of changes, as its name describes it.
pub(super) struct Stream {
    pub slot: String,
    /// The `application_name` of the connections that read the slot for this pipeline.
    pub reader: String,
    /// The publication that was chosen because the table names none. Without it, the shared one is read.
    pub publication: Option<String>,
    pub oid: u32,
    pub from: u64,
    /// Transactions that commit here or later are not read.
    pub until: Option<u64>,
    /// True if the pipeline has checkpoints, so that the slot moves with them.
    pub owned: bool,
}

impl Stream {
    pub(super) fn of(split: &SplitStart) -> Result<Self> {
        let slot: String = field(split, "slot")?;
        Ok(Stream {
            reader: field(split, "reader").unwrap_or_else(|_| slot.clone()),
            slot,
            publication: field(split, "publication").ok(),
            oid: field(split, "table")?,
            from: field(split, "from")?,
            until: field(split, "until").ok(),
            owned: field(split, "owned")?,
        })
    }

    pub(super) fn name(&self) -> String {
        let Stream { slot, reader, publication, oid, from, until, owned } = self;
        let mut name = format!("{CHANGES} slot={slot} table={oid} owned={owned} from={from}");
        name.extend(until.map(|until| format!(" until={until}")));
        name.extend((reader != slot).then(|| format!(" reader={reader}")));
        name.extend(publication.as_ref().map(|publication| format!(" publication={publication}")));
        name
    }

    /// The table on the server, with the publication of this stream.
    pub(super) fn describe(&self, client: &Client, table: &SourceTable) -> Result<Relation> {
        let mut relation = Relation::describe(client, table)?;
        if relation.oid != self.oid {
            return Err(replaced());
        }
        if let (None, Some(publication)) = (&table.publication, &self.publication) {
            relation.publication.clone_from(publication);
        }
        Ok(relation)
    }

    /// True if the slot lives only as long as the connection that has created it.
    fn is_temporary(&self) -> bool {
        !self.owned && self.slot == self.reader
    }

    /// Reads until the split is dropped. `exporter` is the connection that has exported the snapshot, in the run that took it.
    /// `facts` are those of the cursor.
    pub(super) fn read(
        &self,
        table: &SourceTable,
        exporter: Option<Wire>,
        mut facts: Option<Facts>,
        feed: &mut Feed,
    ) -> Result<()> {
        if let Some(wire) = exporter.filter(|_| self.is_temporary()) {
            return self.session(table, Some(wire), &mut false, &mut facts, feed).map_err(|error| match error.kind() {
                ErrorKind::Unavailable => error.help("SET 'checkpoint_store' for a slot that outlives its connection"),
                _ => error,
            });
        }
        let mut takes_over = true;
        feed.reconnecting(|feed| self.session(table, None, &mut takes_over, &mut facts, feed))
    }

    /// Reads over one connection. Only the first one `takes_over`, or a fenced generation would take the slot back from its successor.
    fn session(
        &self,
        table: &SourceTable,
        wire: Option<Wire>,
        takes_over: &mut bool,
        facts: &mut Option<Facts>,
        feed: &mut Feed,
    ) -> Result<()> {
        let client = table.server.connect(&table.name.display())?;
        let mut relation = self.describe(&client, table)?;
        let mut guard = (!access::is_read_only()).then(WriterGuard::new);
        if let Some(guard) = &mut guard {
            guard.check(&client, &relation, table)?.map_or(Ok(()), Err)?;
        }
        let facts = facts.insert(match &*facts {
            Some(facts) => facts.check(&client, &relation, &table.layout)?,
            None => Facts::adopt(&client, &relation, &table.layout)?,
        });
        let (slot, offset) = (Slot { client: &client, name: &self.slot }, feed.cursor().offset);
        slot.check(offset)?;
        if *takes_over {
            slot.await_free(Some(&self.reader), feed.clock.as_ref())?;
        }
        let mut wire = wire.map_or_else(|| relation.connect_replication(&self.reader), Ok)?;
        if let Some(fork) = timeline::fork_before(&mut wire, facts.timeline, offset)? {
            return Err(timeline::forked(fork));
        }
        facts.timeline = timeline::of_primary(&mut wire)?;
        feed.set_facts(facts);
        // earlier versions have created slots without it
        if *takes_over && self.owned && self.slot == self.reader {
            slot.enable_failover(&mut wire)?;
        }
        wire.run(&format!(
            "START_REPLICATION SLOT {} LOGICAL {} (proto_version '1', publication_names '{}')",
            quoted(&self.slot),
            PgLsn::from(offset),
            quoted(&relation.publication).replace('\'', "''"),
        ))?;
        *takes_over = false;
        // from now on no other connection can move the slot
        slot.check(offset)?;
        let mut session = Session {
            stream: self,
            table,
            relation: &relation,
            client: &client,
            wire,
            decoder: Decoder::new(&client, &relation, &table.layout),
            facts,
            guard,
            confirmed: 0,
            status_due: Duration::ZERO,
            monitor_due: Duration::ZERO,
            guard_due: feed.clock.monotonic() + GUARD_EVERY,
        };
        let result = session.read(feed);
        if feed.is_closed() {
            return session.send_status(feed);
        }
        if result.is_err() && session.check_records(feed).is_err() {
            feed.discard();
        }
        result
    }
}

/// A connection on which replication has started, and an ordinary one beside it.
struct Session<'a> {
    stream: &'a Stream,
    table: &'a SourceTable,
    relation: &'a Relation,
    client: &'a Client,
    wire: Wire,
    decoder: Decoder<'a>,
    facts: &'a mut Facts,
    /// None in a preview, which changes nothing.
    guard: Option<WriterGuard>,
    /// The last acknowledgement that this connection has passed on.
    confirmed: u64,
    status_due: Duration,
    monitor_due: Duration,
    guard_due: Duration,
}

impl Session<'_> {
    fn read(&mut self, feed: &mut Feed) -> Result<()> {
        let (backlog_end, mut idle) = (log_end(self.client)?, Duration::ZERO);
        while !feed.is_closed() {
            if self.stream.until.is_some_and(|until| feed.cursor().offset >= until) {
                return self.end(feed);
            }
            match self.wire.next(feed.poll_timeout())? {
                Some((b'd', body)) => {
                    idle = Duration::ZERO;
                    self.on_data(Fields(&body), feed)?;
                }
                Some((b'c' | b'C', _)) => return Err(Error::unavailable("the server is shutting down")),
                Some(_) => {}
                None if idle > IDLE_TIMEOUT => return Err(timeout_error(IDLE_TIMEOUT)),
                None => idle += feed.poll_timeout(),
            }
            feed.set_caught_up(!self.decoder.in_transaction && feed.cursor().offset >= backlog_end);
            if feed.is_due() {
                self.check_records(feed)?;
                // an error while the queue is full comes again in the next line
                feed.flush(|feed| drop(self.keep_alive(feed)))?;
            }
            self.keep_alive(feed)?;
        }
        Ok(())
    }

    /// Fails if the table's definition has changed in a way that makes the records wrong which are about to be handed over.
    fn check_records(&mut self, feed: &mut Feed) -> Result<()> {
        let layout = &self.table.layout;
        if self.decoder.is_altered {
            *self.facts = self.facts.check(self.client, self.relation, layout)?;
            self.decoder.is_altered = false;
        } else if layout.retracts && self.facts.has_enums() {
            // the stream does not show that a value was renamed
            *self.facts = self.facts.check_columns(self.client, self.relation, layout)?;
        }
        feed.set_facts(self.facts);
        Ok(())
    }

    fn on_data(&mut self, mut fields: Fields, feed: &mut Feed) -> Result<()> {
        match fields.u8()? {
            b'w' => {
                let (_start, _end, _time) = (fields.u64()?, fields.u64()?, fields.u64()?);
                self.decoder.on_message(fields, feed)
            }
            b'k' => {
                let (decoded, _time, wants_reply) = (fields.u64()?, fields.u64()?, fields.u8()? == 1);
                if !self.decoder.in_transaction {
                    feed.advance(decoded);
                }
                if wants_reply { self.send_status(feed) } else { Ok(()) }
            }
            _ => Ok(()),
        }
    }

    /// Ends a bounded split, and stays connected to confirm its last checkpoint.
    fn end(&mut self, feed: &mut Feed) -> Result<()> {
        self.check_records(feed)?;
        feed.end(|feed| drop(self.keep_alive(feed)))?;
        while self.stream.owned && !feed.is_closed() {
            self.wire.next(feed.poll_timeout())?;
            self.keep_alive(feed)?;
        }
        Ok(())
    }

    /// Does the periodic work that is due.
    fn keep_alive(&mut self, feed: &Feed) -> Result<()> {
        let now = feed.clock.monotonic();
        if now >= self.status_due || feed.acknowledged() > self.confirmed {
            self.send_status(feed)?;
            self.status_due = now + STATUS_EVERY;
        }
        if let Some(guard) = self.guard.as_mut().filter(|_| now >= self.guard_due) {
            self.guard_due = now + GUARD_EVERY;
            if let Some(dropped) = guard.check(self.client, self.relation, self.table)? {
                // a caller that ignores this error finds the publication missing in its next call
                self.monitor_due = Duration::ZERO;
                return Err(dropped);
            }
        }
        if now >= self.monitor_due {
            if let Some(confirmed) = (Slot { client: self.client, name: &self.stream.slot }).confirmed()? {
                feed.set_lag_bytes(log_end(self.client)?.saturating_sub(confirmed));
            }
            *self.facts = self.facts.check(self.client, self.relation, &self.table.layout)?;
            self.monitor_due = now + MONITOR_EVERY;
        }
        Ok(())
    }

    fn send_status(&mut self, feed: &Feed) -> Result<()> {
        let acknowledged = feed.acknowledged();
        let moves = acknowledged > self.confirmed && (self.stream.owned || self.stream.is_temporary());
        // A server that shuts down waits until all it has sent is flushed or, if that LSN is 0, received. So the
        // flushed LSN is sent only when it moves.
        let flushed = if moves { acknowledged } else { 0 };
        let mut status = vec![b'r'];
        status.extend([feed.cursor().offset, flushed, flushed].into_iter().flat_map(u64::to_be_bytes));
        status.extend((feed.clock.wall() - EPOCH_MICROS).to_be_bytes());
        // asks for a reply, which tells how far the log is decoded
        status.push(1);
        self.confirmed = acknowledged;
        self.wire.send_data(&status)
    }
}
