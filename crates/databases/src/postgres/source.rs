//! A table that is read: a snapshot, then the changes that were committed after it.
//!
//! ```text
//! publication ─▶ the pipeline's slot ─▶ a temporary slot, which exports the snapshot of its place in the log
//!                        │                        └─▶ splits of the snapshot, on all workers
//!                        └─▶ the split of changes, from that place on
//! ```
//! The snapshot has a slot of its own so that a run which follows a killed one takes a new snapshot without dropping anything. Without
//! checkpoints the temporary slot is the only one. The tables of a database share both (`shared_slot`).

mod clones;
mod gaps;
mod resumed;
mod scan;
mod shared_slot;

use super::catalog::{Relation, SourceTable};
use super::facts::Facts;
use super::overlap::Overlap;
use super::publication::{self, TemporaryPublication};
use super::release::{Details, SlotReleaser, drop_unused_shared, reservation, reservations_of};
use super::replication::{self, Member};
use super::server::{Client, Server};
use super::slot::{self, Slot, log_end};
use super::snapshot::{self, Connections, Scan};
use super::stream::Stream;
use super::synchronous::expect_named_standbys;
use super::target::TableName;
use super::wire::Wire;
use super::writers::{WriterGuard, check_publishable};
use super::{BOUNDED_MODE, PUBLICATION_NAME, SLOT_NAME, STARTUP_MODE, TABLE_NAME};
use crate::cdc::{self, END, FeedSplit, Layout, Membership, SNAPSHOT, fill, scan_in_turn};
use arrow::datatypes::SchemaRef;
use highwater_connector::log::{Log, LogTable, TableScan};
use highwater_connector::probe::Probe;
use highwater_connector::{Context, Gives, Owner, Phase, Releaser, Reservation, Source, Split, SplitStart, Table};
use highwater_core::access;
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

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
    /// As option `slot.name` gives it.
    slot: Option<String>,
    /// On its way to the first split. Worker 0 both lists the splits and opens that one.
    handover: Mutex<Handover>,
    membership: Arc<Membership<Member>>,
    /// The slot from which its changes are being read.
    running_slot: Mutex<Option<String>>,
    /// The table as it was when its snapshot began, for the scans of this process.
    listed: Mutex<Option<Arc<Relation>>>,
    /// True in a replay, whose snapshot is gone. It reads the table as it is now.
    replays: AtomicBool,
}

/// The objects on the server that live as long as the first split.
#[derive(Default)]
struct Handover {
    /// The connection that keeps the snapshot alive.
    exporter: Option<Wire>,
    publication: Option<TemporaryPublication>,
    /// The snapshot in which an earlier one is resumed.
    overlap: Option<Arc<Overlap>>,
    /// The facts from before the snapshot.
    facts: Option<Facts>,
}

/// A table that was not read before, with its owner if the run will be resumed.
struct NewTable<'a> {
    source: &'a PostgresSource,
    owner: Option<&'a Owner>,
    relation: Relation,
}

/// Whether new tables join the slot of others, and its name.
#[derive(Clone, Copy)]
enum Joining<'a> {
    No,
    AtStart(&'a str),
    /// The slot is being read. An error of one table does not keep the others from joining.
    Later(&'a str),
}

/// The sources of `tables`.
fn sources_of<'a>(tables: &[LogTable<'a>]) -> Result<Vec<&'a PostgresSource>> {
    let sources = tables.iter().map(|table| table.source.log()?.source.downcast_ref::<PostgresSource>());
    sources
        .collect::<Option<_>>()
        .ok_or_else(|| Error::internal("PostgreSQL's connector was asked to start a table of another connector"))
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
            server: Server::read_for_source(options)?,
            name: TableName::read(options, &TABLE_NAME)?,
            publication: options.text(&PUBLICATION_NAME).map(str::to_owned),
            layout: Layout::new(
                table,
                columns,
                matches!(startup, Startup::Initial | Startup::Snapshot),
                startup != Startup::Snapshot,
            )?,
        });
        if bounded && table.layout.is_resumable {
            let error =
                options.wrong(&BOUNDED_MODE, "a snapshot that is resumed would have changes from after this end");
            return Err(error.help("leave 'scan.snapshot.resumable' out"));
        }
        let bounded = bounded || startup == Startup::Snapshot;
        Ok(PostgresSource {
            table,
            startup,
            bounded,
            slot,
            handover: Mutex::default(),
            membership: Arc::default(),
            running_slot: Mutex::default(),
            listed: Mutex::default(),
            replays: false.into(),
        })
    }

    /// Runs `work` on a new connection, and adds table and server to its error.
    fn connected<T>(&self, context: &Context, work: impl FnOnce(&Client) -> Result<T>) -> Result<T> {
        let client = self.table.server.connect_at_start(&self.table.name.display(), context.clock.as_ref())?;
        work(&client).map_err(|error| error.within(client.place()))
    }

    fn handover(&self) -> MutexGuard<'_, Handover> {
        self.handover.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Drops what a failed start has left for the splits.
    fn forget_start(&self) {
        *self.handover() = Handover::default();
        *lock(&self.listed) = None;
        self.membership.assign(None);
    }

    /// Table and server, for messages.
    fn place(&self) -> Result<String> {
        Ok(format!("{} at {}", self.table.name.display(), self.table.server.address()?.display()))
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
        if self.startup != Startup::Snapshot && !previews {
            let table = NewTable { source: self, owner, relation };
            return begin_streams(client, vec![table], Joining::No, context)?.remove(0);
        }
        let mut wire = relation.connect()?;
        let [id] = wire.query(&format!("{}; SELECT pg_export_snapshot()", snapshot::BEGIN))?;
        self.handover().exporter = Some(wire);
        Ok([END.to_owned()]
            .into_iter()
            .chain(snapshot::splits(&id, relation.pages(client)?, context.workers))
            .collect())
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
        }
        relation.check_logged(client, layout)?;
        if access::is_read_only() || self.startup == Startup::Committed {
            return Ok(false);
        }
        if layout.retracts {
            check_publishable(client, relation)?;
        }
        if self.table.publication.is_some() {
            return publication::ensure_named(client, &[relation], layout.retracts).map(|()| false);
        }
        let name = publication::name_for_slot(slot, slot != reader);
        publication::ensure_for_slot(client, relation, &self.table, slot, &name)
    }

    /// The publication to record in the name of the split: none if the table names one.
    fn chosen_publication(&self, relation: &Relation) -> Option<String> {
        self.table.publication.is_none().then(|| relation.publication.clone())
    }

    /// The split of changes of a new table, without its place in the log. `temporary` names the slot of a run that will not be resumed.
    fn new_stream(&self, relation: &Relation, owner: Option<&Owner>, temporary: String) -> Stream {
        let (reader, owned) = (owner.map_or(temporary, reader_of), owner.is_some());
        let slot = self.slot.clone().filter(|_| owned || self.startup == Startup::Committed).unwrap_or(reader.clone());
        Stream {
            slot,
            shared: None,
            reader,
            publication: None,
            former: None,
            oid: relation.oid,
            from: 0,
            overlap: None,
            until: None,
            owned,
            snapshot: self.table.layout.snapshot.clone(),
        }
    }

    /// Publishes a new table, and adopts its facts.
    fn prepare(
        &self,
        client: &Client,
        relation: &mut Relation,
        stream: &mut Stream,
        joining: Joining,
        context: &Context,
    ) -> Result<()> {
        let slot = Slot { client, name: &stream.slot };
        if let Joining::Later(running) = joining {
            // an earlier run may have created the table's own slot, which would keep the server's log while the table is set aside
            if running != slot.name {
                slot.remove()?;
            }
        } else if stream.owned && self.startup != Startup::Committed {
            slot.await_free(Some(&stream.reader), context.clock.as_ref())?;
        }
        let read_shared = stream.owned && slot.exists()? && publication::find_for_slot(client, &stream.slot)?.is_none();
        let has_own_publication = self.publish(client, relation, &stream.slot, &stream.reader)?;
        if has_own_publication && read_shared {
            drop_unused_shared(client, relation.oid)?;
        }
        if has_own_publication && !stream.owned {
            let server = self.table.server.clone();
            self.handover().publication = Some(TemporaryPublication { server, name: relation.publication.clone() });
        }
        self.handover().facts = Some(Facts::adopt(client, relation, &self.table.layout)?);
        stream.publication = self.chosen_publication(relation);
        Ok(())
    }

    fn open_split(&self, split: &SplitStart, context: &Context) -> Result<Box<dyn Split>> {
        let (table, layout, place) = (Arc::clone(&self.table), &self.table.layout, self.place()?);
        if split.name.starts_with(SNAPSHOT) {
            let (imported, follow) = (!self.replays.load(Relaxed), self.startup != Startup::Snapshot);
            let start = split.clone();
            let listed = lock(&self.listed).clone();
            let server = table.server.clone();
            let workers = context.workers;
            let scan = move |feed: &mut cdc::Feed, connections: Option<Connections>| -> Result<Connections> {
                let mut connections = connections.unwrap_or_default();
                let relation = match listed {
                    Some(relation) => relation,
                    None => Arc::new(Relation::describe(connections.client(&table.server)?, &table)?),
                };
                Scan::open(&table, &relation, connections, &start, imported, follow)?.read(feed)
            };
            return FeedSplit::open(split, &place, layout, context, move |feed| {
                scan_in_turn(feed, workers, server, scan)
            });
        }
        let Handover { exporter, publication, overlap, facts } = std::mem::take(&mut *self.handover());
        if split.name == END {
            // the snapshot lives until this split is polled, which is after its end
            let end = move |feed| fill(feed, move |feed| feed.end(|| ()).map(|()| drop(exporter)));
            return FeedSplit::open(split, &place, layout, context, end);
        }
        let mut split = split.clone();
        facts.iter().try_for_each(|facts| cdc::set_facts(&mut split, facts))?;
        let member = Member {
            table,
            stream: Stream::of(&split)?,
            facts: cdc::facts(&split),
            exporter,
            overlap,
            _publication: publication,
        };
        *lock(&self.running_slot) = Some(member.stream.read_slot().to_owned());
        let membership = Arc::clone(&self.membership);
        FeedSplit::open(&split, &place, layout, context, move |feed| membership.join(member, feed, replication::read))
    }
}

/// Creates the publications of `tables`, their slot unless they are `joining` one, and one snapshot. Returns the splits of each table.
fn begin_streams(
    client: &Client,
    mut tables: Vec<NewTable>,
    joining: Joining,
    context: &Context,
) -> Result<Vec<Result<Vec<String>>>> {
    let running = match joining {
        Joining::No => None,
        Joining::AtStart(slot) | Joining::Later(slot) => Some(slot),
    };
    expect_named_standbys(client)?;
    let temporary = slot::temporary_name();
    let new_stream = |(number, table): (usize, &NewTable)| {
        let name = if number == 0 { temporary.clone() } else { format!("{temporary}_{number}") };
        table.source.new_stream(&table.relation, table.owner, name)
    };
    let mut streams: Vec<Stream> = tables.iter().enumerate().map(new_stream).collect();
    let shared = running.map(str::to_owned).or((tables.len() > 1).then(|| streams[0].slot.clone()));
    streams.iter_mut().for_each(|stream| stream.shared.clone_from(&shared));
    let (first, is_owned) = (tables[0].source, streams[0].owned);
    if !is_owned {
        // shows other runs that the publications are not abandoned, until their slot exists
        client.run(&format!("SET application_name TO {temporary}"))?;
    }
    // before a table is published, so that a role without REPLICATION leaves nothing behind
    let creates_slots = first.startup != Startup::Committed;
    let wire = creates_slots.then(|| tables[0].relation.connect_replication(streams[0].application())).transpose()?;
    if tables.len() > 1 {
        create_named_publication(client, &tables)?;
    }
    if !access::is_read_only() {
        publication::drop_abandoned(client)?;
    }
    let prepared = client.map(Vec::from_iter(tables.iter_mut().zip(&mut streams)), |(table, stream)| -> Result<()> {
        let place = table.source.place()?;
        let prepared = table.source.prepare(client, &mut table.relation, stream, joining, context);
        prepared.map_err(|error| if shared.is_some() { error.within(place) } else { error })
    });
    let errors = Vec::from_iter(prepared.iter().filter_map(|prepared| prepared.clone().err()));
    if !matches!(joining, Joining::Later(_)) {
        publication::with_all_statements(errors.clone()).map_or(Ok(()), Err)?;
    }
    // the snapshot lives as long as the splits of this table
    let Some(first_ready) = prepared.iter().position(Result::is_ok) else {
        return Ok(errors.into_iter().map(Err).collect());
    };
    let now = "SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::int8";
    let now: i64 = client.query(now, &[])?.first().map_or(0, |row| row.get(0));
    let slot = Slot { client, name: streams[0].read_slot() };
    let (from, id) = if let Some(mut wire) = wire {
        slot::warn_of_open_transactions(client)?;
        if is_owned && running.is_none() {
            slot.ensure(&mut wire)?;
        }
        let created = slot::create(&mut wire, &temporary, "TEMPORARY LOGICAL pgoutput EXPORT_SNAPSHOT")?;
        tables[first_ready].source.handover().exporter = Some(wire);
        created
    } else {
        let missing = Error::invalid(format!("replication slot \"{}\" is missing or invalidated", slot.name))
            .help("'scan.startup.mode' = 'committed-offset' needs an existing slot: correct 'slot.name', or use 'initial' or 'latest-offset', which create one");
        (slot.confirmed()?.ok_or(missing)?, String::new())
    };
    let until = first.bounded.then(|| log_end(client)).transpose()?;
    let splits_of = |((table, stream), prepared): ((NewTable, Stream), Result<()>)| -> Result<Vec<String>> {
        prepared?;
        let mut names = vec![Stream { from, until, ..stream }.name()];
        if table.source.startup == Startup::Initial {
            let (layout, relation) = (&table.source.table.layout, &table.relation);
            let mut fields = layout.snapshot.time_field(|| Ok(now))?;
            if layout.is_resumable {
                fields += &snapshot::resumable_fields(client, relation)?;
            }
            let pages = if context.workers > 1 { relation.pages(client)? } else { 0 };
            names.extend(snapshot::splits(&id, pages, context.workers).map(|name| name + &fields));
            *lock(&table.source.listed) = Some(Arc::new(table.relation));
        }
        Ok(names)
    };
    Ok(client.map(Vec::from_iter(tables.into_iter().zip(streams).zip(prepared)), splits_of))
}

/// Creates the publication that all `tables` name, if they do and it is missing.
fn create_named_publication(client: &Client, tables: &[NewTable]) -> Result<()> {
    let Some(name) = &tables[0].source.table.publication else { return Ok(()) };
    if publication::exists(client, name)? {
        return Ok(());
    }
    let retracts = tables.iter().any(|table| table.source.table.layout.retracts);
    let checked = client.map(Vec::from_iter(tables), |NewTable { source, relation, .. }| {
        let checked = relation.check_logged(client, &source.table.layout);
        let checked = checked.and_then(|()| if retracts { check_publishable(client, relation) } else { Ok(()) });
        checked.map_err(|error| error.within(source.place().unwrap_or_default()))
    });
    checked.into_iter().collect::<Result<()>>()?;
    publication::ensure_named(client, &Vec::from_iter(tables.iter().map(|table| &table.relation)), retracts)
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

    fn input(&self) -> Option<String> {
        Some(format!("table '{}' of PostgreSQL", self.table.name.option_value()))
    }

    fn was_renamed(&self, splits: &[SplitStart], context: &Context) -> Result<bool> {
        let Some(stream) = splits.iter().find_map(|split| Stream::of(split).ok()) else { return Ok(false) };
        self.connected(context, |client| Ok(Relation::describe(client, &self.table)?.oid == stream.oid))
    }

    fn phase(&self, split: &str) -> Phase {
        cdc::phase(split)
    }

    fn log(&self) -> Option<Log<'_>> {
        let address = self.table.server.address().ok().filter(|_| self.startup != Startup::Snapshot)?;
        Some(Log { name: format!("postgres {}", address.display()), source: self })
    }

    fn read_together(&self, tables: &mut [LogTable], context: &Context) -> Result<()> {
        shared_slot::read_together(tables, context)
    }

    fn scan_together(&self, tables: &[TableScan], context: &Context) -> Result<Vec<Box<dyn Split>>> {
        self.scan_in_one_snapshot(tables, context)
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

    fn relative_start(&self) -> Option<String> {
        let slot = self.slot.as_deref().unwrap_or_default();
        let publication = self.table.publication.as_deref().unwrap_or_default();
        (self.startup == Startup::Latest).then(|| format!("latest-offset slot={slot} publication={publication}"))
    }

    fn splits(&self, context: &Context) -> Result<Vec<String>> {
        let listed = self.connected(context, |client| self.list(client, None, context));
        listed.inspect_err(|_| self.forget_start())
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
        let details = |is_named: bool| -> Result<Details> {
            Ok(Details {
                address: Some(self.table.server.address()?),
                is_slot_named: is_named || self.startup == Startup::Committed,
                is_publication_named: self.table.publication.is_some(),
            })
        };
        match saved {
            Some(split) => {
                Stream::of(split).and_then(|stream| Ok(reservations_of(&stream, &details(stream.is_named())?, split)))
            }
            None if self.startup == Startup::Snapshot || !splits.is_empty() => Ok(Vec::new()),
            None => {
                let slot = self.slot.clone().unwrap_or_else(|| reader_of(owner));
                Ok(vec![reservation(&slot, &details(slot != reader_of(owner))?, None)])
            }
        }
    }

    fn releaser(&self) -> Option<Arc<dyn Releaser>> {
        Some(Arc::new(SlotReleaser { server: Some(self.table.server.clone()) }))
    }

    fn change_time_columns(&self) -> Vec<usize> {
        self.table.layout.time_columns()
    }

    fn wants_new_snapshot(&self, splits: &[SplitStart]) -> bool {
        self.table.layout.wants_new_snapshot(splits)
    }

    fn snapshots_after_gap(&self) -> bool {
        self.table.layout.snapshots_after_gap
    }

    fn keeps_only_keys(&self) -> bool {
        self.table.layout.snapshot.keeps_only_keys
    }

    fn resume(&self, splits: Vec<SplitStart>, accept_gap: bool, context: &Context) -> Result<Vec<SplitStart>> {
        if splits.is_empty() {
            return Ok(splits);
        }
        let client = self.table.server.connect_at_start(&self.table.name.display(), context.clock.as_ref())?;
        self.resume_splits(&client, &Mutex::default(), splits, accept_gap, context)
    }

    fn resume_together(
        &self,
        tables: &[LogTable],
        accept_gap: bool,
        context: &Context,
    ) -> Result<Vec<Result<Vec<SplitStart>>>> {
        let tables = Vec::from_iter(sources_of(tables)?.into_iter().zip(tables));
        let mut results = Vec::new();
        let mut inherited = clones::InheritedSlots::default();
        for group in tables.chunk_by(|(one, _), (other, _)| one.table.server == other.table.server) {
            let first = &group[0].0.table;
            let client = first.server.connect_at_start(&first.name.display(), context.clock.as_ref())?;
            let forks = Mutex::default();
            let starts = inherited.replace(&client, group, accept_gap, context)?;
            let group = group.iter().map(|(source, _)| *source).zip(starts);
            let resume = |(source, starts): (&PostgresSource, Result<Vec<SplitStart>>)| {
                source.resume_splits(&client, &forks, starts?, accept_gap, context)
            };
            if accept_gap {
                // each table may find the shared slot missing, and create it
                results.extend(group.map(resume));
            } else {
                results.extend(client.map(group.collect(), resume));
            }
        }
        Ok(results)
    }

    fn can_join(&self, host: &dyn Source) -> bool {
        let host = host.log().and_then(|log| log.source.downcast_ref::<PostgresSource>());
        host.is_some_and(|host| {
            [self, host].iter().all(|source| source.slot.is_none() && !source.bounded)
                && self.table.server == host.table.server
                && self.table.publication == host.table.publication
                && self.table.layout.may_be_absent()
                && !access::is_read_only()
        })
    }

    fn admit(&self, tables: &[LogTable], context: &Context) -> Result<Vec<Result<Vec<String>>>> {
        shared_slot::admit(self, tables, context)
    }

    fn open(&self, splits: &[SplitStart], context: &Context) -> Result<Vec<Box<dyn Split>>> {
        splits.iter().map(|split| self.open_split(split, context)).collect()
    }

    fn probe(&self, probe: &mut Probe) {
        super::probe::source(&self.table, !self.skips_earlier_rows(), self.startup != Startup::Snapshot, probe);
    }
}
