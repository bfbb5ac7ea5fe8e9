//! Decides which tables of a pipeline read one slot (ADR 31).
//!
//! Tables share a slot if they have the same `url`, role, `publication.name` and `scan.bounded.mode`, and no `slot.name`. Each keeps its own
//! publication and cursor. So tables that had slots of their own go on with the one that is furthest behind, and a new table joins where its
//! snapshot ends. Tables that have shared a slot stay together.

use super::{Joining, NewTable, PostgresSource, begin_streams, reader_of, resumed, sources_of};
use crate::cdc::{self, Cursor, Gathering};
use crate::postgres::catalog::Relation;
use crate::postgres::nesting::nested;
use crate::postgres::server::Client;
use crate::postgres::stream::Stream;
use highwater_connector::log::LogTable;
use highwater_connector::{Context, SplitStart};
use highwater_core::access;
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};

/// A table that may share a slot.
struct Candidate<'a> {
    /// Its index among the tables of the pipeline that have a log.
    index: usize,
    name: &'a str,
    source: &'a PostgresSource,
    /// The slot that it would read alone; none if that is a temporary one.
    slot: Option<String>,
    /// Its split of changes and its cursor, if it was read before.
    restored: Option<(Stream, Cursor)>,
}

impl<'a> Candidate<'a> {
    /// None for a table that reads a named slot, or whose changes have ended.
    fn of(index: usize, table: &LogTable<'a>, source: &'a PostgresSource) -> Result<Option<Self>> {
        let (slot, restored) = match &table.splits {
            None if source.slot.is_some() => return Ok(None),
            None => (table.owner.as_ref().map(reader_of), None),
            Some(splits) => {
                let found = splits.iter().find_map(|split| Some((Stream::of(split).ok()?, split)));
                let Some((stream, split)) = found.filter(|(stream, _)| stream.owned && !stream.is_named()) else {
                    return Ok(None);
                };
                (Some(stream.read_slot().to_owned()), Some((stream, Cursor::of(split)?)))
            }
        };
        Ok(Some(Candidate { index, name: table.name, source, slot, restored }))
    }

    fn has_slot_of(&self, other: &Candidate) -> bool {
        self.slot.is_some() && self.slot == other.slot
    }

    fn is_read_like(&self, other: &Candidate) -> bool {
        let (own, other) = (self.source, other.source);
        own.table.server == other.table.server
            && own.table.publication == other.table.publication
            && own.bounded == other.bounded
    }

    fn has_shared(&self) -> bool {
        self.restored.as_ref().is_some_and(|(stream, _)| stream.shared.is_some())
    }
}

/// See [`Source::read_together`](highwater_connector::Source::read_together).
pub(super) fn read_together(tables: &mut [LogTable], context: &Context) -> Result<()> {
    let sources = sources_of(tables)?;
    sources.iter().for_each(|source| source.forget_start());
    check_slot_names(tables, &sources)?;
    if access::is_read_only() {
        return Ok(());
    }
    let candidates = tables.iter().zip(&sources).enumerate();
    let candidates = candidates.filter_map(|(index, (table, source))| Candidate::of(index, table, source).transpose());
    for group in group(candidates.collect::<Result<_>>()?)?.into_iter().filter(|group| group.len() > 1) {
        let client = group[0].source.table.server.connect_at_start("the database", context.clock.as_ref())?;
        start(&client, group, tables, context)
            .inspect_err(|_| sources.iter().for_each(|source| source.forget_start()))?;
    }
    resumed::resume_snapshots(tables, &sources, context)
        .inspect_err(|_| sources.iter().for_each(|source| source.forget_start()))
}

/// Lists the splits of `tables`, which are to join the running connection of `host`.
pub(super) fn admit(host: &PostgresSource, tables: &[LogTable], context: &Context) -> Result<Vec<Result<Vec<String>>>> {
    let slot = lock(&host.running_slot).clone().ok_or_else(|| Error::internal("the other tables read no slot"))?;
    let client = host.table.server.connect("the database")?;
    // the snapshots that earlier runs have asked for may still be waiting for a transaction, and each takes a slot
    let abandoned = "SELECT pg_terminate_backend(a.pid) FROM pg_replication_slots s JOIN pg_stat_activity a ON a.pid = s.active_pid \
        WHERE s.temporary AND a.application_name = $1";
    client.query(abandoned, &[&slot])?;
    let described =
        client.map(Vec::from_iter(sources_of(tables)?.into_iter().zip(tables)), |(source, table)| -> Result<_> {
            host.membership.admit(&source.membership)?;
            Ok(NewTable { source, owner: table.owner.as_ref(), relation: Relation::describe(&client, &source.table)? })
        });
    let errors = Vec::from_iter(described.iter().map(|table| table.as_ref().err().cloned()));
    let new = Vec::from_iter(described.into_iter().flatten());
    let listed = if new.is_empty() { Vec::new() } else { begin_streams(&client, new, Joining::Later(&slot), context)? };
    let mut listed = listed.into_iter();
    Ok(errors.into_iter().filter_map(|error| error.map(Err).or_else(|| listed.next())).collect())
}

/// Refuses two tables with one `slot.name`.
fn check_slot_names(tables: &[LogTable], sources: &[&PostgresSource]) -> Result<()> {
    let slot_of = |index: usize| Some((sources[index].slot.as_ref()?, tables[index].source.log()?.name));
    for (later, table) in tables.iter().enumerate() {
        let Some(slot) = slot_of(later).filter(|_| table.splits.is_none()) else { continue };
        if let Some(other) = (0..tables.len()).find(|other| *other != later && slot_of(*other).as_ref() == Some(&slot))
        {
            let error = format!(
                "tables \"{}\" and \"{}\" have the same 'slot.name', \"{}\"",
                table.name, tables[other].name, slot.0
            );
            return Err(Error::invalid(error)
                .help("leave the option out, and they share a slot; or give each a name of its own"));
        }
    }
    Ok(())
}

/// Groups the tables by the slots that they are to read. The first of a group has shared its slot, if any has.
fn group(mut candidates: Vec<Candidate>) -> Result<Vec<Vec<Candidate>>> {
    candidates.sort_by_key(|candidate| !candidate.has_shared());
    let mut groups: Vec<Vec<Candidate>> = Vec::new();
    for candidate in candidates {
        let same_slot = groups.iter().position(|group| candidate.has_slot_of(&group[0]));
        if let Some(first) = same_slot.map(|found| &groups[found][0])
            && first.source.table.server != candidate.source.table.server
        {
            let error = format!(
                "tables \"{}\" and \"{}\" read one replication slot, but connect in different ways",
                first.name, candidate.name
            );
            return Err(Error::invalid(error).help("give them the same 'url', 'username' and 'password'"));
        }
        let alike = || groups.iter().position(|group| candidate.is_read_like(&group[0]) && !candidate.has_shared());
        match same_slot.or_else(alike) {
            Some(found) => groups[found].push(candidate),
            None => groups.push(vec![candidate]),
        }
    }
    Ok(groups)
}

/// Lets the restored tables of `group` go on with one slot, and lists the splits of the new ones.
fn start(client: &Client, group: Vec<Candidate>, tables: &mut [LogTable], context: &Context) -> Result<()> {
    let described = client.map(group, |candidate| {
        let place = candidate.source.place()?;
        let relation = Relation::describe(client, &candidate.source.table).map_err(|error| error.within(place))?;
        Ok((candidate, relation))
    });
    let described = described.into_iter().collect::<Result<_>>()?;
    let (restored, new): (Vec<_>, Vec<_>) =
        without_nested(client, described)?.into_iter().partition(|(candidate, _)| candidate.restored.is_some());
    if restored.len() + new.len() < 2 {
        return Ok(());
    }
    let gathering = Gathering::of(restored.len() + new.len());
    restored.iter().chain(&new).for_each(|(candidate, _)| candidate.source.membership.assign(Some(&gathering)));

    let streams = restored.iter().filter_map(|(candidate, _)| Some((candidate.index, candidate.restored.as_ref()?)));
    // a slot has all changes from the cursors of its tables on
    let shared =
        streams.clone().min_by_key(|(_, (_, cursor))| cursor.offset).map(|(_, (stream, _))| stream.read_slot());
    for (index, (stream, _)) in streams {
        let stream = Stream { shared: shared.map(str::to_owned), ..stream.clone() };
        let splits = tables[index].splits.iter_mut().flatten();
        splits.filter(|split| Stream::of(split).is_ok()).for_each(|split| cdc::rename(split, stream.name()));
    }
    if new.is_empty() {
        return Ok(());
    }
    let indexes: Vec<usize> = new.iter().map(|(candidate, _)| candidate.index).collect();
    let new_table = |(Candidate { index, source, .. }, relation)| {
        let table: &LogTable = &tables[index];
        NewTable { source, owner: table.owner.as_ref(), relation }
    };
    let listed = begin_streams(
        client,
        Vec::from_iter(new.into_iter().map(new_table)),
        shared.map_or(Joining::No, Joining::AtStart),
        context,
    );
    let listed = listed.map_err(|error| if error.place().is_some() { error } else { error.within(client.place()) })?;
    for (index, names) in indexes.into_iter().zip(listed) {
        tables[index].splits = Some(names?.into_iter().map(SplitStart::whole).collect());
    }
    Ok(())
}

/// Leaves a table out where both a partition and its parent are read.
fn without_nested<'a>(client: &Client, all: Vec<(Candidate<'a>, Relation)>) -> Result<Vec<(Candidate<'a>, Relation)>> {
    let pairs = nested(client, all.iter().map(|(_, relation)| relation))?;
    let mut kept: Vec<(Candidate, Relation)> = Vec::new();
    for (candidate, relation) in all {
        let is_nested = |(_, other): &(Candidate, Relation)| {
            pairs.contains(&(relation.oid, other.oid)) || pairs.contains(&(other.oid, relation.oid))
        };
        if kept.first().is_some_and(|(first, _)| candidate.has_slot_of(first)) || !kept.iter().any(is_nested) {
            kept.push((candidate, relation));
        }
    }
    Ok(kept)
}
