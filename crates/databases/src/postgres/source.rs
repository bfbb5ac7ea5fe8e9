//! A table that is read: a snapshot, then the changes that were committed after it.
//!
//! ```text
//! publication ─▶ the pipeline's slot ─▶ a temporary slot, which exports the snapshot of its place in the log
//!                        │                        └─▶ splits of the snapshot, on all workers
//!                        └─▶ the split of changes, from that place on
//! ```
//! The snapshot has a slot of its own so that a run which follows a killed one takes a new snapshot without dropping anything. Without
//! checkpoints the temporary slot is the only one.

use super::catalog::{Relation, SourceTable};
use super::facts::Facts;
use super::publication::{self, TemporaryPublication};
use super::release::{Details, SlotReleaser, drop_unused_shared, reservation};
use super::replication::Stream;
use super::server::{Client, Server};
use super::slot::{self, Slot, log_end};
use super::snapshot::{self, Scan};
use super::target::TableName;
use super::timeline;
use super::wire::Wire;
use super::writers::{WriterGuard, check_publishable};
use super::{BOUNDED_MODE, PUBLICATION_NAME, SLOT_NAME, STARTUP_MODE, TABLE_NAME};
use crate::cdc::{self, CHANGES, Cursor, END, FeedSplit, Layout, SNAPSHOT};
use arrow::datatypes::SchemaRef;
use highwater_connector::{Context, Gives, Owner, Phase, Releaser, Reservation, Source, Split, SplitStart, Table};
use highwater_core::access;
use highwater_core::error::{Error, ErrorKind, Result};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tracing::warn;

/// See [`STARTUP_MODE`].
#[derive(Clone, Copy, PartialEq, Eq)]
enum Startup {
    Initial,
    Snapshot,
    Latest,
    Committed,
}

/// A table that is read.
pub(super) struct PostgresSource {
    table: Arc<SourceTable>,
    startup: Startup,
    bounded: bool,
    slot: Option<String>,
    /// On its way to the first split. Worker 0 both lists the splits and opens that one.
    handover: Mutex<Handover>,
    /// True in a replay, whose snapshot is gone. It reads the table as it is now.
    replays: AtomicBool,
}

/// The objects on the server that live as long as the first split.
#[derive(Default)]
struct Handover {
    /// The connection that keeps the snapshot alive.
    exporter: Option<Wire>,
    publication: Option<TemporaryPublication>,
    /// The facts from before the snapshot.
    facts: Option<Facts>,
}

impl PostgresSource {
    pub(super) fn new(table: &Table, columns: &[usize]) -> Result<Self> {
        let options = &table.options;
        let bounded = options.choice(&BOUNDED_MODE)? == "latest-offset";
        let startup = match options.if_given(&STARTUP_MODE, |options, option| options.choice(option))? {
            Some("snapshot") => Startup::Snapshot,
            Some("committed-offset") => options.required(&SLOT_NAME).map(|_| Startup::Committed)?,
            Some("latest-offset") if bounded => {
                return Err(options.wrong(&BOUNDED_MODE, "starting and ending at 'latest-offset' would read nothing"));
            }
            Some("latest-offset") => Startup::Latest,
            _ if bounded => Startup::Snapshot,
            _ => Startup::Initial,
        };
        let slot = options.text(&SLOT_NAME).map(str::to_owned);
        let is_plain = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_');
        if slot.as_ref().is_some_and(|name| !(1..64).contains(&name.len()) || !name.bytes().all(is_plain)) {
            return Err(options.wrong(&SLOT_NAME, "the name of a slot has 1 to 63 lower-case letters, digits and _"));
        }
        let table = Arc::new(SourceTable {
            server: Server::read(options)?,
            name: TableName::read(options, &TABLE_NAME)?,
            publication: options.text(&PUBLICATION_NAME).map(str::to_owned),
            layout: Layout::new(table, columns, startup != Startup::Snapshot)?,
        });
        let bounded = bounded || startup == Startup::Snapshot;
        Ok(PostgresSource { table, startup, bounded, slot, handover: Mutex::default(), replays: false.into() })
    }

    /// Runs `work` on a new connection, and adds table and server to its error.
    fn connected<T>(&self, context: &Context, work: impl FnOnce(&Client) -> Result<T>) -> Result<T> {
        let client = self.table.server.connect_at_start(&self.table.name.display(), context.clock.as_ref())?;
        work(&client).map_err(|error| error.within(client.place()))
    }

    fn handover(&self) -> MutexGuard<'_, Handover> {
        self.handover.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn list(&self, client: &Client, owner: Option<&Owner>, context: &Context) -> Result<Vec<String>> {
        let mut relation = Relation::describe(client, &self.table)?;
        // a preview may not create a publication, and a new one would not cover the changes that wait in a slot
        let borrows = access::is_read_only() || self.startup == Startup::Committed;
        if borrows && self.startup != Startup::Snapshot {
            self.borrow_publication(client, &mut relation)?;
        }
        let previews = access::is_read_only()
            && self.startup == Startup::Initial
            && !publication::exists(client, &relation.publication)?;
        let (first, snapshot) = if self.startup == Startup::Snapshot || previews {
            let mut wire = relation.connect()?;
            let [id] = wire.query(&format!("{}; SELECT pg_export_snapshot()", snapshot::BEGIN))?;
            self.handover().exporter = Some(wire);
            (END.to_owned(), Some(id))
        } else {
            let (stream, id) = self.begin_stream(client, &mut relation, owner, context)?;
            (stream.name(), id)
        };
        let mut names = vec![first];
        if let Some(id) = snapshot {
            names.extend(snapshot::splits(&id, relation.pages(client)?, context.workers));
        }
        Ok(names)
    }

    /// Lets `relation` use a publication that exists, unless the table names one.
    fn borrow_publication(&self, client: &Client, relation: &mut Relation) -> Result<()> {
        if self.table.publication.is_some() {
            return Ok(());
        }
        let mut found = self.slot.as_ref().map_or(Ok(None), |slot| publication::find_for_slot(client, slot))?;
        if found.is_none() && !publication::exists(client, &relation.publication)? {
            found = publication::find_for_table(client, relation, self.table.layout.retracts)?;
        }
        if let Some(found) = found {
            relation.publication = found;
        }
        Ok(())
    }

    /// Publishes the table for `slot`, which `reader` reads. True if `relation` then uses the slot's own publication.
    fn publish(&self, client: &Client, relation: &mut Relation, slot: &str, reader: &str) -> Result<bool> {
        let layout = &self.table.layout;
        if !access::is_read_only() {
            // before the table may be refused: an earlier run may have published it
            WriterGuard::new().check(client, relation, &self.table)?;
            publication::drop_abandoned(client)?;
        }
        relation.check_logged(client, layout)?;
        if access::is_read_only() || self.startup == Startup::Committed {
            return Ok(false);
        }
        if layout.retracts {
            check_publishable(client, relation)?;
        }
        if self.table.publication.is_some() {
            return publication::ensure_named(client, relation, layout.retracts).map(|()| false);
        }
        let name = publication::name_for_slot(slot, slot != reader);
        publication::ensure_for_slot(client, relation, &self.table, slot, &name)
    }

    /// The publication to record in the name of the split: none if the table names one.
    fn chosen_publication(&self, relation: &Relation) -> Option<String> {
        self.table.publication.is_none().then(|| relation.publication.clone())
    }

    /// Creates the publication and the slots. Returns the split of changes, and the name of the snapshot if one comes before them.
    fn begin_stream(
        &self,
        client: &Client,
        relation: &mut Relation,
        owner: Option<&Owner>,
        context: &Context,
    ) -> Result<(Stream, Option<String>)> {
        let temporary = format!("highwater_temporary_{:016x}", rand::random::<u64>());
        let (reader, owned) = (owner.map_or_else(|| temporary.clone(), reader_of), owner.is_some());
        let name = self.slot.clone().filter(|_| owned || self.startup == Startup::Committed).unwrap_or(reader.clone());
        let slot = Slot { client, name: &name };
        if !owned {
            // shows other runs that the publication is not abandoned, until its slot exists
            client.run(&format!("SET application_name TO {temporary}"))?;
        } else if self.startup != Startup::Committed {
            slot.await_free(Some(&reader), context.clock.as_ref())?;
        }
        // before the table is published, so that a role without REPLICATION leaves nothing behind
        let wire = (self.startup != Startup::Committed).then(|| relation.connect_replication(&reader)).transpose()?;
        let read_shared = owned && slot.exists()? && publication::find_for_slot(client, &name)?.is_none();
        let has_own_publication = self.publish(client, relation, &name, &reader)?;
        if has_own_publication && read_shared {
            drop_unused_shared(client, relation.oid)?;
        }
        if has_own_publication && !owned {
            let server = self.table.server.clone();
            self.handover().publication = Some(TemporaryPublication { server, name: relation.publication.clone() });
        }
        self.handover().facts = Some(Facts::adopt(client, relation, &self.table.layout)?);
        let (from, snapshot) = if let Some(mut wire) = wire {
            slot::warn_of_open_transactions(client)?;
            if owned {
                slot.ensure(&mut wire)?;
            }
            let (from, id) = slot::create(&mut wire, &temporary, "TEMPORARY LOGICAL pgoutput EXPORT_SNAPSHOT")?;
            self.handover().exporter = Some(wire);
            (from, (self.startup == Startup::Initial).then_some(id))
        } else {
            let missing = Error::invalid(format!("replication slot \"{name}\" is missing or invalidated")).help(
                "'committed-offset' reads a slot that exists; the other values of 'scan.startup.mode' create one",
            );
            (slot.confirmed()?.ok_or(missing)?, None)
        };
        let until = self.bounded.then(|| log_end(client)).transpose()?;
        let publication = self.chosen_publication(relation);
        Ok((Stream { slot: name, reader, publication, oid: relation.oid, from, until, owned }, snapshot))
    }

    fn resume_stream(
        &self,
        client: &Client,
        split: &mut SplitStart,
        accept_gap: bool,
        context: &Context,
    ) -> Result<()> {
        let stream = Stream::of(split)?;
        if accept_gap && stream.owned && self.startup != Startup::Committed && self.table.publication.is_none() {
            let relation = stream.describe(client, &self.table)?;
            if !publication::exists(client, &relation.publication)? {
                return self.publish_again(client, stream, split, context);
            }
        }
        if accept_gap && let Some(facts) = cdc::facts(split) {
            self.accept_changed_facts(client, &stream, &facts, split, context)?;
        }
        let slot = Slot { client, name: &stream.slot };
        match slot.check(Cursor::of(split)?.offset) {
            Err(error) if accept_gap && stream.owned && error.kind() == ErrorKind::Invalid => {
                let mut wire = Relation::describe(client, &self.table)?.connect_replication(&stream.reader)?;
                split.set_cursor(&Cursor::at(slot.ensure(&mut wire)?).to_string());
                warn!(%error, "goes on after a gap");
                Ok(())
            }
            checked => checked,
        }
    }

    /// Removes the `facts` of `split` if they no longer hold, so that it adopts the present ones.
    fn accept_changed_facts(
        &self,
        client: &Client,
        stream: &Stream,
        facts: &Facts,
        split: &mut SplitStart,
        context: &Context,
    ) -> Result<()> {
        let mut relation = stream.describe(client, &self.table)?;
        let mut cursor = Cursor::of(split)?;
        let mut wire = relation.connect_replication(&stream.reader)?;
        let error = if let Some(fork) = timeline::fork_before(&mut wire, facts.timeline, cursor.offset)? {
            cursor = Cursor::at(fork);
            timeline::forked(fork)
        } else {
            match facts.check(client, &relation, &self.table.layout) {
                Err(error) if error.kind() == ErrorKind::Invalid => error,
                checked => return checked.map(drop),
            }
        };
        if stream.owned && self.startup != Startup::Committed && facts.is_publication_replaced(client, &relation)? {
            // the server cannot decode changes from a time without the publication
            let slot = Slot { client, name: &stream.slot };
            slot.await_free(Some(&stream.reader), context.clock.as_ref())?;
            slot.remove()?;
        }
        warn!(%error, "goes on after a gap");
        split.set_cursor(&cursor.to_string());
        Ok(())
    }

    /// Lets `split` go on from now, with a new publication in place of a dropped one.
    fn publish_again(&self, client: &Client, stream: Stream, split: &mut SplitStart, context: &Context) -> Result<()> {
        let slot = Slot { client, name: &stream.slot };
        slot.await_free(Some(&stream.reader), context.clock.as_ref())?;
        // The slot's changes from before cannot be decoded with a new publication. It goes first, so that a run that dies
        // here finds the gap again.
        slot.remove()?;
        let mut relation = Relation::describe(client, &self.table)?;
        self.publish(client, &mut relation, &stream.slot, &stream.reader)?;
        let from = slot.ensure(&mut relation.connect_replication(&stream.reader)?)?;
        warn!(table = relation.name, "goes on after a gap: the publication was dropped");
        split.name = Stream { publication: self.chosen_publication(&relation), from, ..stream }.name();
        split.set_cursor(&Cursor::at(from).to_string());
        Ok(())
    }

    fn open_split(&self, split: &SplitStart, context: &Context) -> Result<Box<dyn Split>> {
        let (table, layout) = (Arc::clone(&self.table), &self.table.layout);
        let place = format!("{} at {}", table.name.display(), table.server.address()?.display());
        if split.name.starts_with(SNAPSHOT) {
            let (imported, follow) = (!self.replays.load(Relaxed), self.startup != Startup::Snapshot);
            let scan = self.connected(context, |client| {
                Scan::open(Relation::describe(client, &table)?, split, imported, follow)
            })?;
            return FeedSplit::open(split, &place, layout, context, move |feed| scan.read(&table.layout, feed));
        }
        let stream = (split.name != END).then(|| Stream::of(split)).transpose()?;
        let Handover { exporter, publication, facts } = std::mem::take(&mut *self.handover());
        let mut split = split.clone();
        facts.iter().try_for_each(|facts| cdc::set_facts(&mut split, facts))?;
        let facts = cdc::facts(&split);
        FeedSplit::open(&split, &place, layout, context, move |feed| {
            let _dropped_at_the_end = publication;
            match stream {
                Some(stream) => stream.read(&table, exporter, facts, feed),
                None => feed.end(|_| ()),
            }
        })
    }
}

/// The application name of the connections of `owner`, and the default name of its slot.
fn reader_of(owner: &Owner) -> String {
    format!("highwater_{}", owner.as_str())
}

impl Source for PostgresSource {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.table.layout.rows)
    }

    fn bounded(&self) -> bool {
        self.bounded
    }

    fn gives(&self) -> Gives {
        self.table.layout.gives()
    }

    fn skips_earlier_rows(&self) -> bool {
        matches!(self.startup, Startup::Latest | Startup::Committed)
    }

    fn omits_no_nulls(&self) -> bool {
        true
    }

    fn phase(&self, split: &str) -> Phase {
        cdc::phase(split)
    }

    fn guarantee(&self, checkpoints: bool) -> Option<String> {
        let slot = match (self.startup, checkpoints) {
            (Startup::Snapshot, _) => return Some("one consistent snapshot".to_owned()),
            (_, true) => "exactly once, from a slot that is confirmed after each checkpoint",
            (Startup::Committed, false) => "from a slot that is never confirmed",
            (_, false) => "from a temporary slot, until its connection ends",
        };
        let first = if self.startup == Startup::Initial { "a consistent snapshot, then " } else { "" };
        Some(format!("{first}changes {slot}"))
    }

    fn splits(&self, context: &Context) -> Result<Vec<String>> {
        let listed = self.connected(context, |client| self.list(client, None, context));
        listed.inspect_err(|_| *self.handover() = Handover::default())
    }

    fn reserve(&self, owner: &Owner, context: &Context) -> Result<Vec<String>> {
        self.connected(context, |client| self.list(client, Some(owner).filter(|_| !access::is_read_only()), context))
    }

    fn release(&self, owner: &Owner, splits: &[SplitStart], context: &Context) -> Result<Vec<String>> {
        if matches!(self.startup, Startup::Snapshot | Startup::Committed) {
            return Ok(Vec::new());
        }
        let saved = splits.iter().find_map(|split| Stream::of(split).ok()).map(|stream| stream.slot);
        let name = saved.or(self.slot.clone()).unwrap_or_else(|| reader_of(owner));
        self.connected(context, |client| {
            let slot = Slot { client, name: &name };
            slot.await_free(None, context.clock.as_ref())?;
            Ok(Vec::from_iter(slot.remove()?.then(|| format!("replication slot {name} of {}", client.place()))))
        })
    }

    fn reservations(&self, owner: &Owner, splits: &[SplitStart]) -> Result<Vec<Reservation>> {
        let saved = splits.iter().find(|split| Stream::of(split).is_ok());
        let (slot, reader) = match saved.map(Stream::of).transpose()? {
            Some(stream) => (stream.slot, stream.reader),
            None if self.startup == Startup::Snapshot || !splits.is_empty() => return Ok(Vec::new()),
            None => (self.slot.clone().unwrap_or_else(|| reader_of(owner)), reader_of(owner)),
        };
        let details = Details {
            address: Some(self.table.server.address()?),
            is_slot_named: slot != reader || self.startup == Startup::Committed,
            is_publication_named: self.table.publication.is_some(),
        };
        Ok(vec![reservation(&slot, &details, saved)])
    }

    fn releaser(&self) -> Option<Arc<dyn Releaser>> {
        Some(Arc::new(SlotReleaser { server: Some(self.table.server.clone()) }))
    }

    fn resume(&self, mut splits: Vec<SplitStart>, accept_gap: bool, context: &Context) -> Result<Vec<SplitStart>> {
        for split in &mut splits {
            if split.name.starts_with(CHANGES) {
                self.connected(context, |client| self.resume_stream(client, split, accept_gap, context))?;
            }
            // no checkpoint has an unfinished snapshot
            self.replays.fetch_or(split.name.starts_with(SNAPSHOT), Relaxed);
        }
        Ok(splits)
    }

    fn open(&self, splits: &[SplitStart], context: &Context) -> Result<Vec<Box<dyn Split>>> {
        splits.iter().map(|split| self.open_split(split, context)).collect()
    }
}
