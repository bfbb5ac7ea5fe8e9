//! Watches the catalog for the tables of a replication connection, on a thread of its own.
//!
//! One query gives a *stamp* for each table, which changes with any row of the catalog that its checks read. Only tables with a new stamp are
//! checked, so the cost of a turn is one round trip however many tables there are.

use super::catalog::{Relation, SourceTable};
use super::ddl;
use super::facts::Facts;
use super::nesting::check_not_nested;
use super::server::Client;
use super::slot::{Slot, log_end};
use super::synchronous::expect_named_standbys;
use super::writers::WriterGuard;
use crate::cdc::Splits;
use crossbeam_channel::{Receiver, RecvTimeoutError};
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, Result};
use std::sync::Mutex;
use std::time::Duration;

/// Interval between turns. It is short because an alteration may make the server refuse writes to a published table.
const TURN_EVERY: Duration = Duration::from_secs(1);

/// The stamps of the tables with the oids `$1`, the names `$2` and the publications `$3`. Tables with parents or children depend on the rows
/// of these, too, and have none.
const STAMPS: &str = "\
SELECT CASE WHEN NOT (c.relispartition OR c.relhassubclass) THEN concat_ws(' ', c.xmin, to_regclass(t.name)::oid, \
  (SELECT string_agg(a.xmin::text, ',') FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attnum > 0), \
  (SELECT string_agg(i.xmin::text, ',') FROM pg_index i WHERE i.indrelid = c.oid), \
  (SELECT string_agg(r.xmin::text, ',') FROM pg_publication_rel r WHERE r.prrelid = c.oid), \
  (SELECT p.xmin FROM pg_publication p WHERE p.pubname = t.publication::name), \
  (SELECT sum(e.xmin::text::int8) FROM pg_enum e), {schemas}) END \
FROM unnest($1::oid[], $2::text[], $3::text[]) WITH ORDINALITY t(oid, name, publication, place) \
LEFT JOIN pg_class c ON c.oid = t.oid ORDER BY t.place";

/// The part of a stamp for publications of whole schemas.
const PUBLISHED_SCHEMAS: &str = "(SELECT sum(n.oid::int8) FROM pg_publication_namespace n)";

/// None differs from every stamp, itself included.
pub(super) type Stamp = Option<String>;

/// The stamps of `relations`, in their order.
pub(super) fn read_stamps(client: &Client, relations: &[&Relation]) -> Result<Vec<Stamp>> {
    let Some(first) = relations.first() else { return Ok(Vec::new()) };
    let query = STAMPS.replace("{schemas}", if first.publishes_schemas() { PUBLISHED_SCHEMAS } else { "0" });
    let oids = Vec::from_iter(relations.iter().map(|relation| relation.oid));
    let names = Vec::from_iter(relations.iter().map(|relation| relation.name.as_str()));
    let publications = Vec::from_iter(relations.iter().map(|relation| relation.publication.as_str()));
    Ok(client.query(&query, &[&oids, &names, &publications])?.iter().map(|row| row.get(0)).collect())
}

/// A table during one connection.
pub(super) struct Watched<'a> {
    pub definition: &'a SourceTable,
    pub relation: &'a Relation,
    /// Table and server, for messages.
    pub place: String,
    /// Each with the stamp that the table had before its last check.
    pub facts: Mutex<(&'a mut Facts, Stamp)>,
    pub guard: Mutex<(Option<WriterGuard>, Stamp)>,
}

impl Watched<'_> {
    /// A stamp does not cover the attributes of composite types.
    fn needs_check(&self, stamp: &Stamp) -> bool {
        let (facts, checked) = &*lock(&self.facts);
        stamp.is_none() || checked != stamp || facts.has_composites()
    }

    /// Compares the catalog with the facts.
    fn check(&self, client: &Client, stamp: &Stamp) -> Result<()> {
        let mut facts = lock(&self.facts);
        *facts.0 = facts.0.check(client, self.relation, &self.definition.layout)?;
        facts.1.clone_from(stamp);
        Ok(())
    }

    fn needs_guard(&self, stamp: &Stamp) -> bool {
        let is_guarded = lock(&self.guard).1 == *stamp;
        !is_guarded || self.needs_check(stamp)
    }

    /// Does the checks that need not come before any record is handed over.
    fn guard(&self, client: &Client, stamp: &Stamp, splits: &Splits) -> Result<()> {
        let (guard, guarded) = &mut *lock(&self.guard);
        if let Some(guard) = guard {
            guard.check(client, self.relation, self.definition)?.map_or(Ok(()), Err)?;
        }
        self.check(client, stamp)?;
        let added = self.definition.layout.added_column(|| ddl::column_names(client, &self.relation.name))?;
        added.map_or(Ok(()), |error| Err(splits.restart(error)))?;
        *guarded = stamp.clone().filter(|_| !guard.as_ref().is_some_and(WriterGuard::is_armed));
        Ok(())
    }
}

/// Fails if the definition of one of `tables` has changed in a way that makes its records wrong.
pub(super) fn check_tables(client: &Client, tables: &[&Watched]) -> Result<()> {
    let stamps = read_stamps(client, &Vec::from_iter(tables.iter().map(|table| table.relation)))?;
    let changed = Vec::from_iter(tables.iter().zip(&stamps).filter(|(table, stamp)| table.needs_check(stamp)));
    let checked =
        client.map(changed, |(table, stamp)| table.check(client, stamp).map_err(|error| error.within(&table.place)));
    checked.into_iter().collect()
}

/// The periodic work for a slot.
pub(super) struct Monitor<'a> {
    pub slot: &'a Slot<'a>,
    pub splits: Splits,
    /// The first error, with which the connection has to end.
    pub error: Mutex<Option<Error>>,
}

impl Monitor<'_> {
    /// Takes turns until `ended` is disconnected. It goes on after an error, since the reader may be waiting for a queue.
    pub(super) fn run(&self, tables: &[Watched], ended: &Receiver<()>) {
        let mut log_ends = [0; 2];
        loop {
            if let Err(error) = self.take_turn(tables, &mut log_ends) {
                lock(&self.error).get_or_insert(error);
            }
            if ended.recv_timeout(TURN_EVERY) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        }
    }

    /// `log_ends` has the ends of the server's log at the last two turns.
    fn take_turn(&self, tables: &[Watched], log_ends: &mut [u64; 2]) -> Result<()> {
        let client = self.slot.client;
        let end = log_end(client)?;
        if let Some(confirmed) = self.slot.confirmed()? {
            self.splits.set_lag_bytes(end.saturating_sub(confirmed));
        }
        // The catalog of an idle server need not be read. A commit is logged a moment before it is visible, hence the turn before the last.
        let [older, newer] = *log_ends;
        *log_ends = [newer, end];
        if end == older {
            return Ok(());
        }
        expect_named_standbys(client)?;
        let relations = Vec::from_iter(tables.iter().map(|table| table.relation));
        let stamps = read_stamps(client, &relations)?;
        let changed = Vec::from_iter(tables.iter().zip(&stamps).filter(|(table, stamp)| table.needs_guard(stamp)));
        if changed.is_empty() {
            return Ok(());
        }
        let checked = client.map(changed, |(table, stamp)| {
            table.guard(client, stamp, &self.splits).map_err(|error| error.within(&table.place))
        });
        checked.into_iter().collect::<Result<()>>()?;
        check_not_nested(client, &relations)
    }
}
