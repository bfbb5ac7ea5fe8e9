//! Checks at a restart that replication can resume at a table's cursor. With `--accept-gap` it skips the changes that are lost.

use super::{PostgresSource, Startup};
use crate::cdc::{self, CHANGES, Cursor, SNAPSHOT};
use crate::postgres::catalog::Relation;
use crate::postgres::facts::Facts;
use crate::postgres::server::Client;
use crate::postgres::slot::{self, Slot};
use crate::postgres::stream::Stream;
use crate::postgres::timeline::Forks;
use crate::postgres::wire::Wire;
use crate::postgres::{publication, timeline};
use highwater_connector::{Context, SplitStart};
use highwater_core::error::poison::lock;
use highwater_core::error::{Error, ErrorKind, Result};
use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use tracing::warn;

impl PostgresSource {
    /// See [`Source::resume`](highwater_connector::Source::resume).
    pub(super) fn resume_splits(
        &self,
        client: &Client,
        forks: &Mutex<Forks>,
        mut splits: Vec<SplitStart>,
        accept_gap: bool,
        context: &Context,
    ) -> Result<Vec<SplitStart>> {
        let place = self.place()?;
        for split in &mut splits {
            if split.name.starts_with(CHANGES) {
                // the cursor after a gap counts only with a position, which a stored start lacks
                split.position.get_or_insert(0);
                self.table.layout.resume_keeping(split)?;
                self.resume_stream(client, forks, split, accept_gap, context).map_err(|error| error.within(&place))?;
            }
            // a run that is no replay gives an unfinished snapshot a new one
            self.replays.fetch_or(split.name.starts_with(SNAPSHOT), Relaxed);
        }
        Ok(splits)
    }

    fn resume_stream(
        &self,
        client: &Client,
        forks: &Mutex<Forks>,
        split: &mut SplitStart,
        accept_gap: bool,
        context: &Context,
    ) -> Result<()> {
        let (stream, layout) = (Stream::of(split)?, &self.table.layout);
        if accept_gap && stream.owned && self.startup != Startup::Committed && self.table.publication.is_none() {
            let relation = stream.describe(client, &self.table)?;
            if !publication::exists(client, &relation.publication)? {
                return self.recreate_publication(client, stream, split, context);
            }
        }
        match cdc::facts(split) {
            Some(facts) if accept_gap => self.accept_changed_facts(client, &stream, &facts, split, context)?,
            Some(facts) if layout.snapshots_after_gap => self.find_gap(client, forks, &stream, &facts, split)?,
            _ => {}
        }
        if layout.snapshot.keeps_only_keys {
            stream.describe(client, &self.table)?.check_whole_updates(client, layout)?;
        }
        let slot = Slot { client, name: stream.read_slot() };
        match slot.check(Cursor::of(split)?.offset) {
            Err(error) if accept_gap && stream.owned && error.kind() == ErrorKind::Invalid => {
                let mut wire = Relation::describe(client, &self.table)?.connect_replication(stream.application())?;
                split.set_cursor(&Cursor::at(slot.ensure(&mut wire)?).to_string());
                warn!(%error, "resuming after a gap");
                Ok(())
            }
            checked => checked,
        }
    }

    /// Fails if the catalog shows a gap. Replication would find it, too, but for one table after the other, each time with a restart.
    fn find_gap(
        &self,
        client: &Client,
        forks: &Mutex<Forks>,
        stream: &Stream,
        facts: &Facts,
        split: &SplitStart,
    ) -> Result<()> {
        let mut relation = stream.describe(client, &self.table)?;
        lock(forks).check(
            || relation.connect_replication(stream.application()),
            facts.timeline,
            Cursor::of(split)?.offset,
        )?;
        facts.check(client, &relation, &self.table.layout).err().filter(Error::is_gap).map_or(Ok(()), Err)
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
        let mut wire = relation.connect_replication(stream.application())?;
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
            remove_unless_shared(client, stream, context)?;
            let from = start_of_publication(client, stream, &mut wire)?;
            split.name = Stream { from, ..stream.clone() }.name();
            cursor = Cursor::at(from);
        }
        warn!(%error, "resuming after a gap");
        split.set_cursor(&cursor.to_string());
        Ok(())
    }

    /// Recreates a dropped publication, and moves `split` to the current LSN. The changes before that are skipped.
    pub(super) fn recreate_publication(
        &self,
        client: &Client,
        stream: Stream,
        split: &mut SplitStart,
        context: &Context,
    ) -> Result<()> {
        // first, so that a run that dies here finds the gap again
        remove_unless_shared(client, &stream, context)?;
        let mut relation = Relation::describe(client, &self.table)?;
        self.publish(client, &mut relation, &stream.slot, &stream.reader)?;
        let from = start_of_publication(client, &stream, &mut relation.connect_replication(stream.application())?)?;
        warn!(table = relation.name, "resuming after a gap: the publication was dropped");
        split.name = Stream { publication: self.chosen_publication(&relation), from, ..stream }.name();
        split.set_cursor(&Cursor::at(from).to_string());
        Ok(())
    }
}

/// Drops the slot of a table that gets a new publication, with which the slot's changes cannot be decoded. Other tables may still need them.
fn remove_unless_shared(client: &Client, stream: &Stream, context: &Context) -> Result<()> {
    if stream.shared.is_none() {
        let slot = Slot { client, name: &stream.slot };
        slot.await_free(Some(&stream.reader), context.clock.as_ref())?;
        slot.remove()?;
    }
    Ok(())
}

/// The offset from which the slot of `stream` can be read with a new publication. A missing slot is created.
fn start_of_publication(client: &Client, stream: &Stream, wire: &mut Wire) -> Result<u64> {
    let from = Slot { client, name: stream.read_slot() }.ensure(wire)?;
    if stream.shared.is_none() {
        return Ok(from);
    }
    end_of_open_transactions(wire)
}

/// An offset after which no transaction commits that has begun without the publications that exist now. A new slot waits for those.
pub(super) fn end_of_open_transactions(wire: &mut Wire) -> Result<u64> {
    let name = slot::temporary_name();
    let (from, _) = slot::create(wire, &name, "TEMPORARY LOGICAL pgoutput NOEXPORT_SNAPSHOT")?;
    wire.run(&format!("DROP_REPLICATION_SLOT {name}")).map(|()| from)
}
