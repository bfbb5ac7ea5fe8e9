//! Drops the slot and the publication that a pipeline needs no longer, without the definition of their table.
//!
//! | stays | because |
//! |---|---|
//! | a slot that the user has named, with its publication | it may be meant for another pipeline |
//! | a slot that is ahead of the pipeline's position | the pipeline has moved to another store, and has taken it along |
//! | a publication that the user has named or made | it is not Highwater's |
//! | the shared publication, while a slot may depend on it | the server does not know which slot reads which publication |

use super::publication::{self, COMMENT, IS_SHARED, MADE_FOR, drop_statement};
use super::server::{Address, Client, Server};
use super::slot::{self, Slot};
use super::stream::Stream;
use crate::cdc::Cursor;
use highwater_connector::{Context, Release, Releaser, Reservation, SplitStart};
use highwater_core::error::{Error, Result};
use highwater_core::time::Clock;
use std::collections::BTreeMap;
use tracing::{info, warn};

const CONNECTOR: &str = "postgres";

/// Keys of [`Reservation::details`]. The last two are flags.
const LOCATION: &str = "location";
const USER: &str = "user";
const NAMED_SLOT: &str = "named_slot";
const NAMED_PUBLICATION: &str = "named_publication";

/// The facts about a slot that outlive its table.
#[derive(Default)]
pub(super) struct Details {
    pub address: Option<Address>,
    pub is_slot_named: bool,
    pub is_publication_named: bool,
}

/// The reservation of `slot` and its publication. `split` is the split of changes, if a checkpoint has it.
pub(super) fn reservation(slot: &str, facts: &Details, split: Option<&SplitStart>) -> Reservation {
    let mut description = format!("replication slot {slot}");
    let mut details = BTreeMap::new();
    if let Some(address) = &facts.address {
        description = format!("{description} at {}", address.display());
        details.insert(LOCATION.to_owned(), address.location());
        details.extend(address.config.get_user().map(|user| (USER.to_owned(), user.to_owned())));
    }
    let flags = [(NAMED_SLOT, facts.is_slot_named), (NAMED_PUBLICATION, facts.is_publication_named)];
    details.extend(flags.iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| ((*flag).to_owned(), "true".to_owned())));
    let mut command = format!("SELECT pg_drop_replication_slot('{slot}');");
    if !facts.is_publication_named {
        command = match split.and_then(|split| shared_table(split, slot)) {
            Some(oid) => format!("{command} -- and, if nothing else reads it, DROP PUBLICATION highwater_TABLE_{oid}"),
            None => format!("{command} {};", drop_statement(&publication::name_for_slot(slot, facts.is_slot_named))),
        };
    }
    let splits = split.cloned().into_iter().collect();
    Reservation { connector: CONNECTOR.to_owned(), name: slot.to_owned(), description, command, details, splits }
}

/// The reservations of the `split` of changes: of the table's own slot, and of the one that it shares.
pub(super) fn reservations_of(stream: &Stream, facts: &Details, split: &SplitStart) -> Vec<Reservation> {
    let slots = [&stream.slot].into_iter().chain(stream.shared.iter().filter(|shared| **shared != stream.slot));
    slots.map(|slot| reservation(slot, facts, Some(split))).collect()
}

/// The oid of the table of `split`, if `slot` was made for it, and it may read a shared publication that an earlier version has made.
fn shared_table(split: &SplitStart, slot: &str) -> Option<u32> {
    Stream::of(split).ok().filter(|stream| stream.slot == slot && stream.publication.is_none()).map(|stream| stream.oid)
}

/// Releases the slots on one server.
#[derive(Debug)]
pub(super) struct SlotReleaser {
    /// The server of one of the pipeline's tables. None: the one that the reservation names, without a password.
    pub server: Option<Server>,
}

impl SlotReleaser {
    fn server_for(&self, reservation: &Reservation) -> Result<Option<Server>> {
        match (&self.server, reservation.details.get(LOCATION)) {
            (None, Some(location)) => Server::at_location(location, reservation.details.get(USER).cloned()).map(Some),
            (server, _) => Ok(server.clone()),
        }
    }

    /// A connection to the database of `reservation`; none if this releaser's is another.
    fn connect(&self, reservation: &Reservation) -> Result<Option<Client>> {
        let Some(server) = self.server_for(reservation)? else { return Ok(None) };
        let client = server.connect("the database")?;
        // the address may be unknown, or written in another way
        let is_there = has_address(reservation, &server)?
            || Slot { client: &client, name: &reservation.name }.exists()?
            || publication::find_for_slot(&client, &reservation.name)?.is_some();
        Ok(is_there.then_some(client))
    }
}

fn has_address(reservation: &Reservation, server: &Server) -> Result<bool> {
    Ok(reservation.connector == CONNECTOR && reservation.details.get(LOCATION) == Some(&server.address()?.location()))
}

/// True if `server` is the database of `reservation` under another host name, so that its password serves.
fn has_alias(reservation: &Reservation, server: &Server) -> Result<bool> {
    let location = reservation.details.get(LOCATION).filter(|_| reservation.connector == CONNECTOR);
    let Some(location) = location else { return Ok(false) };
    Ok(Server::at_location(location, None)?.address()?.resolves_like(&server.address()?))
}

impl Releaser for SlotReleaser {
    fn recognize(&self, splits: &[SplitStart]) -> Vec<Reservation> {
        let found = splits.iter().find_map(|split| {
            let stream = Stream::of(split).ok().filter(|stream| stream.owned)?;
            Some(reservations_of(&stream, &Details { is_slot_named: stream.is_named(), ..Details::default() }, split))
        });
        found.unwrap_or_default()
    }

    fn release(&self, reservation: &Reservation, all: &[Reservation], context: &Context) -> Result<Release> {
        if reservation.connector != CONNECTOR {
            return Ok(Release::OutOfReach(None));
        }
        match self.connect(reservation) {
            Ok(Some(client)) => drop_reserved(&client, reservation, all, context).map(Release::Done),
            unreached => Ok(Release::OutOfReach(unreached.err())),
        }
    }

    fn identify_server(&self, reservation: &Reservation) -> Result<Option<String>> {
        let server = match self.server_for(reservation)? {
            Some(server) if has_address(reservation, &server)? || has_alias(reservation, &server)? => server,
            _ => return Ok(None),
        };
        // copies of a server have its system identifier, but not the microsecond of its start
        let query = "SELECT extract(epoch FROM pg_postmaster_start_time()) || ' ' || current_database() WHERE NOT pg_is_in_recovery()";
        let row = server.connect("the database")?.query(query, &[])?.pop();
        let standby = || {
            Error::invalid(format!("{} is on a standby, which has its primary's publications", reservation.description))
        };
        row.map(|row| Some(row.get(0))).ok_or_else(standby)
    }

    fn retained_bytes(&self, reservations: &[Reservation]) -> Result<Vec<Option<u64>>> {
        let Some(server) = &self.server else { return Ok(vec![None; reservations.len()]) };
        let is_here =
            reservations.iter().map(|reservation| has_address(reservation, server)).collect::<Result<Vec<_>>>()?;
        let retained = if is_here.contains(&true) {
            slot::retained_bytes(&server.connect("the database")?)?
        } else {
            BTreeMap::new()
        };
        let bytes = |reservation: &Reservation| retained.get(&reservation.name).copied().unwrap_or_default();
        Ok(reservations.iter().zip(is_here).map(|(reservation, is_here)| is_here.then(|| bytes(reservation))).collect())
    }
}

/// Drops the slot of `reservation` and its publications. Returns their descriptions.
fn drop_reserved(
    client: &Client,
    reservation: &Reservation,
    all: &[Reservation],
    context: &Context,
) -> Result<Vec<String>> {
    let Reservation { name, description, command, details, splits, .. } = reservation;
    let slot = Slot { client, name };
    let mut removed = Vec::new();
    if slot.exists()? {
        let position = splits.first().map(Cursor::of).transpose()?;
        if slot.confirmed()?.zip(position).is_some_and(|(confirmed, position)| confirmed > position.offset) {
            warn!("{description} stays, because another reader has moved it; if none needs it, run: {command}");
            return Ok(removed);
        }
        if details.contains_key(NAMED_SLOT) || !name.starts_with("highwater_") {
            return Err(Error::invalid("it is named by 'slot.name', so it may be meant for another reader"));
        }
        slot.await_free(None, context.clock.as_ref())?;
        removed.extend(slot.remove()?.then(|| format!("replication slot {name} of {}", client.place())));
    }
    let mut publications = Vec::from_iter(publication::find_for_slot(client, name)?);
    let oid = splits.iter().find_map(|split| shared_table(split, name));
    if let Some(oid) = oid.filter(|_| !details.contains_key(NAMED_PUBLICATION)) {
        let streams = all.iter().flat_map(|other| &other.splits).filter_map(|split| Stream::of(split).ok());
        let others: Vec<Stream> = streams.filter(|stream| stream.slot != *name).collect();
        publications.extend(find_unused_shared(client, oid, &others)?);
    }
    for publication in publications {
        client.run(&drop_statement(&publication))?;
        removed.push(format!("publication {publication} of {}", client.place()));
    }
    Ok(removed)
}

/// Drops the shared publications of table `oid` that no slot may depend on, after a slot that read one has got its own.
pub(super) fn drop_unused_shared(client: &Client, oid: u32) -> Result<()> {
    for publication in find_unused_shared(client, oid, &[])? {
        client.run(&drop_statement(&publication))?;
        info!(publication, "dropped: no slot reads it any more");
    }
    Ok(())
}

/// The shared publications of table `oid` that Highwater has made, if no slot may depend on them. Otherwise it warns of them. `others` are
/// the pipeline's other streams.
fn find_unused_shared(client: &Client, oid: u32, others: &[Stream]) -> Result<Vec<String>> {
    let shared = client.query(&format!("SELECT p.pubname::text FROM pg_publication p WHERE {IS_SHARED}"), &[&oid])?;
    let shared: Vec<String> = shared.iter().map(|row| row.get(0)).collect();
    let (same_table, other_tables): (Vec<&Stream>, Vec<&Stream>) = others.iter().partition(|stream| stream.oid == oid);
    let is_independent = |slot: &&str| same_table.iter().all(|stream| stream.read_slot() != *slot);
    let slots = other_tables.iter().flat_map(|stream| [stream.slot.as_str(), stream.read_slot()]);
    let independent: Vec<&str> = slots.filter(is_independent).collect();
    let query = format!(
        "SELECT s.slot_name::text FROM pg_replication_slots s WHERE s.database = current_database() AND s.plugin = 'pgoutput' \
         AND s.slot_name::text <> ALL ($1) AND NOT EXISTS (SELECT FROM pg_publication p WHERE {COMMENT} = $2 || s.slot_name::text)"
    );
    let Some(row) = client.query(&query, &[&independent, &MADE_FOR])?.pop() else { return Ok(shared) };
    let slot: &str = row.get(0);
    for name in shared {
        let statement = drop_statement(&name);
        warn!(
            "publication {name} of {} stays, because slot {slot} may need it; if not, run: {statement}",
            client.place()
        );
    }
    Ok(Vec::new())
}

/// Drops what the `streams` of a shared slot need no longer once a checkpoint has them: their own slots, and the publication of the table
/// whose slot it is if that has left. A failure is a warning, and the next connection tries again.
/// While the connection `admits` further tables, the one that the slot is named after may be among them.
pub(super) fn drop_replaced(client: &Client, streams: &[&Stream], admits: bool, clock: &dyn Clock) {
    let Some(shared) = &streams[0].shared else { return };
    let drop_all = || -> Result<()> {
        let slots = client
            .query("SELECT slot_name::text FROM pg_replication_slots WHERE database = current_database()", &[])?;
        for stream in streams.iter().filter(|stream| stream.slot != *shared) {
            let slot = Slot { client, name: &stream.slot };
            if slots.iter().any(|row| row.get::<_, &str>(0) == slot.name) {
                slot.await_free(Some(&stream.reader), clock)?;
                slot.remove()?;
                info!(slot = stream.slot, shared, "dropped: its table now shares a slot");
            }
        }
        let has_left = !admits && streams.iter().all(|stream| stream.slot != *shared);
        if let Some(publication) = publication::find_for_slot(client, shared)?.filter(|_| has_left) {
            client.run(&drop_statement(&publication))?;
            info!(publication, "dropped: its table has left the pipeline");
        }
        Ok(())
    };
    if let Err(error) = drop_all() {
        warn!(%error, shared, "a slot or publication that the shared slot replaces cannot be dropped now");
    }
}
