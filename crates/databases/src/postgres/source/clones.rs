//! Gives a pipeline that starts from another's savepoint a slot and publications of its own. Those of the original are never changed.
//!
//! If the original's slot still has the changes since the savepoint, it is copied, and nothing is skipped or read twice. The server
//! cannot decode them with a publication that is newer than they are, so the original's is read until the log has caught up. Otherwise
//! the table has a gap, after which the start takes a new snapshot if it can.
//!
//! A pipeline that keeps its name has only moved to another store. It takes its slot along, unless that is still being read.

use super::gaps::end_of_open_transactions;
use super::{PostgresSource, Startup, reader_of};
use crate::cdc::{self, Cursor, START_OVER};
use crate::postgres::catalog::Relation;
use crate::postgres::facts::Facts;
use crate::postgres::server::Client;
use crate::postgres::slot::Slot;
use crate::postgres::stream::Stream;
use highwater_connector::log::LogTable;
use highwater_connector::{Context, Owner, SplitStart};
use highwater_core::error::{Error, Result};
use std::collections::HashMap;
use tracing::warn;

/// The end of the original's publication, until all tables have their own.
const UNKNOWN_SWITCH: u64 = u64::MAX;

/// For each slot of the original, the one that takes its place; none if it is taken along.
#[derive(Default)]
pub(super) struct InheritedSlots(HashMap<String, Option<String>>);

impl InheritedSlots {
    /// The splits with which each of `tables` goes on. These connect in the same way.
    pub(super) fn replace(
        &mut self,
        client: &Client,
        tables: &[(&PostgresSource, &LogTable)],
        accept_gap: bool,
        context: &Context,
    ) -> Result<Vec<Result<Vec<SplitStart>>>> {
        let mut results = Vec::new();
        for (source, table) in tables {
            let mut splits = table.starts();
            let changes = splits.iter_mut().find(|split| Stream::of(split).is_ok());
            let replaced = match changes.zip(table.owner.as_ref()) {
                Some((split, owner)) => self.replace_in(client, source, owner, split, accept_gap, context),
                None => Ok(()),
            };
            results.push(replaced.map(|()| splits).map_err(|error| error.within(source.place().unwrap_or_default())));
        }

        let mut switch = None;
        for ((source, _), splits) in tables.iter().zip(&mut results) {
            for split in splits.iter_mut().flatten() {
                let Ok(mut stream) = Stream::of(split) else { continue };
                let Some((former, _)) = stream.former.take().filter(|(_, end)| *end == UNKNOWN_SWITCH) else {
                    continue;
                };
                if switch.is_none() {
                    let mut wire =
                        Relation::describe(client, &source.table)?.connect_replication(stream.application())?;
                    switch = Some(end_of_open_transactions(&mut wire)?);
                }
                stream.former = switch.map(|switch| (former, switch));
                cdc::rename(split, stream.name());
            }
        }
        Ok(results)
    }

    /// Lets the `split` of changes name the slot and the publication of `owner`.
    fn replace_in(
        &mut self,
        client: &Client,
        source: &PostgresSource,
        owner: &Owner,
        split: &mut SplitStart,
        accept_gap: bool,
        context: &Context,
    ) -> Result<()> {
        let inherited = Stream::of(split)?;
        let reader = reader_of(owner);
        if inherited.reader == reader {
            return Ok(());
        }
        let original = Slot { client, name: inherited.read_slot() };
        let slot = source.slot.clone().unwrap_or_else(|| reader.clone());
        if !self.0.contains_key(original.name) {
            let has_moved =
                inherited.reader.strip_prefix("highwater_").is_some_and(|other| owner.is_namesake_of(other));
            let is_of_use = accept_gap || original.name == slot || original.check(Cursor::of(split)?.offset).is_ok();
            let successor = if has_moved && is_of_use && !original.is_active()? { None } else { Some(slot.clone()) };
            if successor.is_some() {
                leave_to_original(&original, &slot)?;
            }
            self.0.insert(original.name.to_owned(), successor);
        }
        let Some(successor) = &self.0[original.name] else { return Ok(()) };

        let shared = inherited.shared.as_ref().map(|_| successor.clone());
        let own = Stream { slot, shared, reader, former: None, ..inherited.clone() };
        // The cursor counts only with a position, which a stored start lacks.
        split.position.get_or_insert(0);
        match source.continue_in_copy(client, &inherited, own.clone(), split, context) {
            Err(gap) if gap.is_gap() && accept_gap && source.startup != Startup::Committed => {
                warn!(%gap, "the savepoint is another pipeline's");
                source.recreate_publication(client, own, split, context)
            }
            Err(gap) if gap.is_gap() => Err(gap.about("the savepoint is another pipeline's")),
            continued => continued,
        }
    }
}

/// Refuses a clone whose own `slot` is that of the `original`. Otherwise tells that the original's stays, in case that pipeline is gone.
fn leave_to_original(original: &Slot, slot: &str) -> Result<()> {
    let name = original.name;
    if name == slot {
        return Err(Error::invalid(format!(
            "replication slot \"{name}\" belongs to the pipeline that the savepoint is of"
        ))
        .help("give another name in 'slot.name', and the slot is copied"));
    }
    if original.exists()? && !original.is_active()? {
        warn!(
            "replication slot {name} stays with the pipeline that the savepoint is of, and keeps the server's log. If that is retired, \
             remove its state, or run: SELECT pg_drop_replication_slot('{name}')"
        );
    }
    Ok(())
}

impl PostgresSource {
    /// Lets `split` go on as `own`, in a copy of the slot that is `inherited`. The error is a gap if changes since its cursor are lost.
    fn continue_in_copy(
        &self,
        client: &Client,
        inherited: &Stream,
        mut own: Stream,
        split: &mut SplitStart,
        context: &Context,
    ) -> Result<()> {
        let layout = &self.table.layout;
        let offset = Cursor::of(split)?.offset;
        let former = inherited.describe(client, &self.table)?;
        let facts: Option<Facts> = cdc::facts(split);
        let is_published =
            facts.as_ref().map_or(Ok(true), |facts| facts.is_still_published(client, &former, layout))?;
        if !is_published || inherited.former_at(offset).is_some() {
            let error = Error::gap(format!("publication \"{}\" lacks changes since then", former.publication));
            return Err(error.help(START_OVER));
        }

        // Another table, or an earlier attempt at this start, may have made the copy.
        let copy = Slot { client, name: own.read_slot() };
        if copy.confirmed()?.is_none_or(|confirmed| confirmed > offset) {
            let original = Slot { client, name: inherited.read_slot() };
            original.check(offset)?;
            if !own.is_named() {
                copy.await_free(Some(own.application()), context.clock.as_ref())?;
                copy.remove()?;
            } else if copy.exists()? {
                return copy.check(offset);
            }
            copy.copy_from(&original)?;
        }

        if self.startup != Startup::Committed {
            let mut relation = Relation::describe(client, &self.table)?;
            self.publish(client, &mut relation, &own.slot, &own.reader)?;
            if let Some(facts) = facts {
                cdc::set_facts(split, &facts.with_publication(client, &relation, layout)?)?;
            }
            own.publication = self.chosen_publication(&relation);
            own.former = (relation.publication != former.publication).then_some((former.publication, UNKNOWN_SWITCH));
        }
        cdc::rename(split, own.name());
        Ok(())
    }
}
