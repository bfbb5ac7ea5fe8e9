//! Publishes committed checkpoints exactly once: the records of all tables and shards in one transaction, with their
//! [markers](super::markers). After any error the outcome is unknown; the publisher then does nothing more, and the next one reads the markers.
//!
//! There are two exceptions. Writing a keyed row twice does no harm, so keyed tables and others differ in both:
//!
//! | | With a key | Without a key |
//! |---|---|---|
//! | A row stays [blocked](super::write) | The other rows commit, and the markers stay before its checkpoint. | The table is held back before that checkpoint. |
//! | A checkpoint is too large for the server | The markers move with the last of several transactions. | Each transaction records how many rows are written. |

use super::connection::watch::Watch;
use super::connection::{Connect, Target};
use super::markers::{Marker, Markers, PARTIAL, label_of};
use super::records::{Origin, Records, conform};
use super::replacement::delete_old_rows;
use super::write::TableWriter;
use super::writer::Writer;
use highwater_connector::groups::{Backlog, GroupPublisher, GroupShard};
use highwater_connector::markers::offer_at_least_once;
use highwater_connector::replacement::begins_replacement;
use highwater_connector::{Context, RefusedRecords, ShardName};
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::fail;
use highwater_core::time::{Clock, Epoch};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tracing::{debug, info, warn};

/// Publishes the shards of one database. A shard and its marker have the same index.
pub(super) struct DatabasePublisher {
    connect: Connect,
    watch: Arc<Watch>,
    writer: Writer,
    markers: Markers,
    shards: Vec<ShardProgress>,
    /// For each table that is held back, the row that blocks it.
    held: BTreeMap<usize, Origin>,
    /// The first checkpoint with a blocked row, and other publishers' progress towards it, when they were last looked at.
    others: Option<(Epoch, u64)>,
    /// True after a failure: it is unknown what was published. Also true while records are being published.
    is_poisoned: bool,
    clock: Arc<dyn Clock>,
}

#[derive(Default)]
struct ShardProgress {
    /// The index of its table in the writer.
    table: usize,
    /// The last checkpoint that this publisher has written, except for blocked rows.
    written: Option<Epoch>,
    /// The marker that counts the records of a [`PARTIAL`] checkpoint, once it is needed.
    counter: Option<usize>,
    /// The numbers of the records that are skipped, by checkpoint.
    left_out: BTreeMap<Epoch, BTreeSet<u64>>,
}

/// One try at a backlog. If it is rolled back, the next one is more modest.
struct Attempt<'a> {
    backlog: &'a dyn Backlog,
    /// The checkpoints and shards to write.
    pending: Vec<(Epoch, usize)>,
    /// The number of rows in the open transaction, and its limit.
    rows: usize,
    rows_max: usize,
    /// For each shard, the last record in the open transaction.
    reached: BTreeMap<usize, Origin>,
    /// False once a deferred constraint has failed at a commit, which does not tell the row.
    defers_constraints: bool,
}

/// The reason why an attempt has ended early.
enum Setback {
    /// This row of a table without a key is blocked.
    Blocked(Origin),
    DeferredConstraint,
    Failed(Error),
}

impl From<Error> for Setback {
    fn from(error: Error) -> Self {
        Setback::Failed(error)
    }
}

impl DatabasePublisher {
    /// Fences the earlier publishers of the shards of `tables`, and continues after their markers.
    pub fn open(
        connector: &str,
        connect: &Connect,
        watch: &Arc<Watch>,
        tables: Vec<(TableWriter, &[GroupShard])>,
        store: Option<&String>,
        context: &Context,
    ) -> Result<Self> {
        let connection = connect()?;
        let mut markers = Markers::new(connection.as_ref(), &tables[0].1[0].name, store);
        let mut writers = Vec::new();
        let mut progress = Vec::new();
        for (writer, shards) in tables {
            let progress_table = match &writer.target {
                Ok(target) => target.progress.clone(),
                Err(_) => connection.presumed_progress_table(&writer.definition)?,
            };
            for shard in shards {
                let key = (shard.name.table.clone(), shard.name.shard as i32);
                if store.is_some() {
                    markers.targets.insert(key.0.clone(), label_of(&writer.definition.name));
                }
                markers.rows.push(Marker { progress: progress_table.clone(), key, owner: 0, checkpoint: None });
                progress.push(ShardProgress { table: writers.len(), ..ShardProgress::default() });
            }
            writers.push(writer);
        }
        let mut publisher = DatabasePublisher {
            connect: Arc::clone(connect),
            watch: Arc::clone(watch),
            markers,
            writer: Writer::new(connection, writers, &context.clock),
            shards: progress,
            held: BTreeMap::new(),
            others: None,
            is_poisoned: false,
            clock: Arc::clone(&context.clock),
        };
        publisher.watched(Self::claim).map_err(|error| offer_at_least_once(error).within(publisher.place()))?;
        // A crash may have come between a replacement and its key.
        publisher.complete_keys(0..publisher.writer.tables.len())?;
        info!(place = publisher.place(), shards = publisher.shards.len(), "{connector}: publishes");
        Ok(publisher)
    }

    fn place(&self) -> String {
        match &self.writer.tables[..] {
            [only] => only.definition.place(self.writer.connection.as_ref()),
            _ => self.writer.connection.location().to_owned(),
        }
    }

    /// Runs `operation` on the present connection, and reports a lock that it waits for.
    fn watched<T>(&mut self, operation: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let watched = self.writer.watch_by(&self.watch);
        watched.end(operation(self))
    }

    fn claim(&mut self) -> Result<()> {
        let connection = self.writer.connection.as_mut();
        let tables = BTreeMap::from_iter(
            self.markers.rows.iter().zip(&self.shards).map(|(marker, shard)| (&marker.progress, shard.table)),
        );
        for (progress, table) in tables {
            connection
                .create_progress_table(&self.writer.tables[table].definition, progress)
                .map_err(|error| error.within(format!("table {progress}")))?;
        }
        let mut shards = self.markers.all();
        self.markers.claim(connection, &shards, self.clock.as_ref())?;
        shards.retain(|shard| self.markers.rows[*shard].checkpoint >= Some(PARTIAL));
        self.claim_counters(shards)
    }

    /// Claims the markers that count the records of those `shards` that have no key.
    fn claim_counters(&mut self, shards: Vec<usize>) -> Result<()> {
        let mut counters = Vec::new();
        for index in shards {
            let shard = &mut self.shards[index];
            if shard.counter.is_none() && !self.writer.tables[shard.table].has_key() {
                let mut counter = self.markers.rows[index].clone();
                counter.key.1 = -1 - counter.key.1;
                counters.push(*shard.counter.insert(self.markers.rows.len()));
                self.markers.rows.push(counter);
            }
        }
        self.markers.claim(self.writer.connection.as_mut(), &counters, self.clock.as_ref())
    }

    fn publish_backlog(&mut self, backlog: &dyn Backlog) -> Result<()> {
        let attempt = Attempt {
            backlog,
            pending: backlog.pending(),
            rows: 0,
            rows_max: usize::MAX,
            reached: BTreeMap::new(),
            defers_constraints: true,
        };
        let tables = BTreeSet::from_iter(attempt.pending.iter().map(|(_, shard)| self.shards[*shard].table));
        let tables = Vec::from_iter(tables);
        self.with_reconnect(|publisher| publisher.writer.refresh(&tables))?;
        tables.iter().try_for_each(|table| self.give_up_former_key(*table, &attempt))?;
        self.watched(|publisher| publisher.write_pending(attempt))?;
        self.complete_keys(tables.into_iter())
    }

    /// Lets `table` take the rows of `attempt`, if it lacks their key. Only a replacement of its contents entitles the sink to drop a key.
    fn give_up_former_key(&mut self, table: usize, attempt: &Attempt) -> Result<()> {
        let writer = &self.writer.tables[table];
        let Some(alterer) = writer.definition.alterer.as_ref().filter(|_| writer.lacks_key()) else { return Ok(()) };
        let first = attempt.pending.iter().find(|(_, shard)| self.shards[*shard].table == table);
        let records = first.and_then(|(epoch, shard)| attempt.backlog.records(*epoch, *shard).next()).transpose()?;
        let changed = if records.as_ref().is_some_and(begins_replacement) {
            alterer.begin_key_change(writer.definition.column_lists.len() > 1)
        } else {
            let is_pending = alterer.complete_key_change();
            is_pending
                .map(|is_pending| writer.definition.awaits_key.store(is_pending, Ordering::Relaxed))
                .map(|()| None)
        };
        match changed {
            Err(error) if writer.may_set_aside && error.kind() != ErrorKind::Unavailable => {
                self.writer.tables[table].target = Err(error);
                Ok(())
            }
            changed => {
                self.writer.tables[table].key_change = changed?;
                self.with_reconnect(|publisher| publisher.writer.refresh(&[table]))
            }
        }
    }

    /// Adds the keys that `tables` lack, as far as their rows fit.
    fn complete_keys(&self, tables: impl Iterator<Item = usize>) -> Result<()> {
        let waiting = tables.map(|table| &self.writer.tables[table]).filter(|table| table.lacks_key());
        let mut alterers = waiting.filter_map(|table| table.definition.alterer.as_ref());
        alterers.try_for_each(|alterer| alterer.complete_key_change().map(drop))
    }

    fn write_pending(&mut self, mut attempt: Attempt) -> Result<()> {
        while !attempt.pending.is_empty() {
            let before = self.writer.tables.clone();
            match self.write(&mut attempt) {
                Ok(()) => break,
                Err(Setback::Blocked(row)) => {
                    let table = self.shards[row.shard].table;
                    attempt.pending.retain(|(epoch, shard)| *epoch < row.epoch || self.shards[*shard].table != table);
                    self.held.insert(table, row);
                }
                Err(Setback::DeferredConstraint) => attempt.defers_constraints = false,
                Err(Setback::Failed(error)) if self.writer.connection.is_too_large(&error) => {
                    self.shrink(&mut attempt, &error)?
                }
                Err(Setback::Failed(error)) => return Err(error),
            }
            self.writer.roll_back(before)?;
            if attempt.rows_max < usize::MAX {
                self.claim_counters(attempt.pending.iter().map(|(_, shard)| *shard).collect())?;
            }
        }
        Ok(())
    }

    /// Gives the next transaction fewer checkpoints, or a part of a single one.
    fn shrink(&self, attempt: &mut Attempt, error: &Error) -> Result<()> {
        let mut epochs = Vec::from_iter(self.unwritten(attempt).map(|(epoch, _)| epoch));
        epochs.dedup();
        if epochs.len() > 1 {
            let end = epochs[epochs.len() / 2];
            attempt.pending.retain(|(epoch, shard)| *epoch < end || Some(*epoch) <= self.shards[*shard].written);
        } else if attempt.rows > 1 {
            attempt.rows_max = attempt.rows.div_ceil(4);
            warn!(%error, rows = attempt.rows_max, "a checkpoint is too large for one transaction, so it is written in parts");
        } else {
            return Err(error.clone().help("raise the server's limit for the size of a transaction"));
        }
        Ok(())
    }

    fn unwritten<'a>(&'a self, attempt: &'a Attempt) -> impl Iterator<Item = (Epoch, usize)> + 'a {
        attempt.pending.iter().copied().filter(|(epoch, shard)| Some(*epoch) > self.shards[*shard].written)
    }

    /// Runs `request` between two transactions, and repeats it on a new connection if the old one was closed meanwhile.
    fn with_reconnect<T>(&mut self, request: impl Fn(&mut Self) -> Result<T>) -> Result<T> {
        // The markers do not show whether incomplete checkpoints have survived, so a new publisher has to repeat them.
        let is_complete = self.writer.tables.iter().all(|table| table.waiting_rows() == 0);
        match self.watched(&request) {
            Err(error) if error.kind() == ErrorKind::Unavailable && is_complete => {
                debug!(%error, "connects again");
                let mut connection = (self.connect)()?;
                let tables = self.writer.definitions();
                let watched = self.watch.begin(connection.as_ref(), tables, &self.clock);
                watched.end(self.markers.lock(connection.as_mut(), &self.markers.all()))?;
                self.writer.connection = connection;
                self.watched(&request)
            }
            result => result,
        }
    }

    /// Writes and commits the records of `attempt`, table by table. A table in which too many rows wait lets the others go first.
    fn write(&mut self, attempt: &mut Attempt) -> Result<(), Setback> {
        self.begin(attempt)?;
        fail::point("publish.begun")?;
        let start = self.clock.monotonic();
        let mut by_table = BTreeMap::<usize, Vec<Origin>>::new();
        for (epoch, shard) in self.unwritten(attempt) {
            let table = self.shards[shard].table;
            let held = self.held.get(&table).filter(|row| row.epoch == epoch);
            let (since, attempts) = held.map_or((start, 0), |row| (row.since, row.attempts));
            by_table.entry(table).or_default().push(Origin { epoch, shard, since, attempts, ..Origin::default() });
        }
        let backlog = attempt.backlog;
        let mut readers =
            VecDeque::from_iter(by_table.into_iter().map(|(table, firsts)| (table, read(backlog, firsts))));
        while let Some((table, batches)) = readers.front_mut() {
            if !self.writer.tables[*table].is_congested() {
                match batches.next() {
                    Some(records) => self.add(*table, records?, attempt)?,
                    None => drop(readers.pop_front()),
                }
                continue;
            }
            self.writer.write_chunks()?;
            match readers.iter().position(|(table, _)| !self.writer.tables[*table].is_congested()) {
                Some(free) => readers.rotate_left(free),
                None => {
                    self.settle(backlog)?;
                    self.writer.pause();
                }
            }
        }
        self.settle(backlog)?;
        let blocked = Vec::from_iter(self.writer.tables.iter().map(TableWriter::first_blocked));
        let complete = attempt
            .pending
            .iter()
            .filter(|(epoch, shard)| blocked[self.shards[*shard].table].is_none_or(|row| *epoch < row.epoch));
        self.commit(attempt, complete.map(|(epoch, shard)| (*shard, *epoch)).collect())?;
        for (epoch, shard) in &attempt.pending {
            let shard = &mut self.shards[*shard];
            shard.written = shard.written.max(Some(*epoch));
            self.held.retain(|table, row| *table != shard.table || row.epoch > *epoch);
        }
        debug!(place = self.place(), rows = attempt.rows, took = ?(self.clock.monotonic() - start), "published");
        Ok(())
    }

    /// Adds `records` of one shard and checkpoint to the transaction, which is replaced by a new one when it is full.
    fn add(&mut self, table: usize, records: Records, attempt: &mut Attempt) -> Result<(), Setback> {
        let records = self.after_replacement(table, records, attempt)?;
        let mut records = self.without_skipped(records)?;
        let writer = &mut self.writer.tables[table];
        match writer.target.clone().and_then(|_| conform(&records.rows, &writer.definition, writer.may_set_aside)) {
            Ok(rows) => records.rows = rows,
            Err(error) => {
                let named = if writer.may_set_aside { 1 } else { records.count() };
                writer.refused.extend(records.origins.iter().take(named).map(|origin| (*origin, error.clone())));
                return Ok(());
            }
        }
        let mut start = 0;
        while start < records.count() {
            if attempt.rows == attempt.rows_max {
                self.commit_part(attempt)?;
            }
            let end = start + (records.count() - start).min(attempt.rows_max - attempt.rows);
            attempt.rows += end - start;
            attempt.reached.insert(records.origins[start].shard, records.origins[end - 1]);
            self.writer.add(table, records.slice(start, end))?;
            start = end;
        }
        Ok(fail::point("publish.mid")?)
    }

    /// If `records` begin with a [replacement](highwater_connector::replacement), deletes the old rows of `table`, and returns the rest.
    fn after_replacement(&mut self, table: usize, records: Records, attempt: &Attempt) -> Result<Records> {
        let writer = &mut self.writer.tables[table];
        let Some(target) = writer.target.as_ref().ok().filter(|_| begins_replacement(&records.rows)).cloned() else {
            return Ok(records);
        };
        let (connection, definition) = (self.writer.connection.as_mut(), writer.definition.as_ref());
        let origin = records.origins[0];
        let shards = attempt
            .pending
            .iter()
            .filter(|(epoch, shard)| *epoch == origin.epoch && self.shards[*shard].table == table);
        let new = shards.flat_map(|(epoch, shard)| attempt.backlog.records(*epoch, *shard)).map(|rows| {
            let rows = rows?;
            let first = usize::from(begins_replacement(&rows));
            conform(&rows.slice(first, rows.num_rows() - first), definition, false)
        });

        connection.run("SAVEPOINT replacement")?;
        let key_change = writer.key_change.take();
        let deleted = delete_old_rows(connection, definition, &target, new);
        match deleted.and_then(|()| key_change.as_ref().map_or(Ok(()), |statements| connection.alter(statements))) {
            Ok(()) => {
                if key_change.is_some() {
                    writer.target = Ok(Arc::new(Target { lacks_key: false, ..Target::clone(&target) }));
                }
                fail::point("publish.emptied")?;
            }
            // The repair of a copy deletes the rows that its table lacks.
            Err(error) if writer.may_set_aside && matches!(error.kind(), ErrorKind::Data | ErrorKind::Invalid) => {
                connection.run("ROLLBACK TO SAVEPOINT replacement")?;
                writer.refused.push((origin, error));
            }
            Err(error) => {
                return Err(error.about("its old rows cannot be replaced").within(definition.place(connection)));
            }
        }
        Ok(records.slice(1, records.count()))
    }

    /// Removes the records that are left out, and those that a part of their checkpoint has written.
    fn without_skipped(&self, records: Records) -> Result<Records> {
        let Some(&Origin { epoch, shard, .. }) = records.origins.first() else { return Ok(records) };
        let ShardProgress { counter, left_out, .. } = &self.shards[shard];
        let counter = counter.filter(|_| self.markers.rows[shard].checkpoint == Some(PARTIAL + epoch));
        let written = counter.and_then(|counter| self.markers.rows[counter].checkpoint);
        let left_out = left_out.get(&epoch);
        if written.is_none() && left_out.is_none() {
            return Ok(records);
        }
        let is_due = |number: u64| Some(number) >= written && left_out.is_none_or(|numbers| !numbers.contains(&number));
        records.filter(|row| is_due(records.origins[row].number))
    }

    /// Opens a transaction, and locks the markers of `attempt`.
    fn begin(&mut self, attempt: &mut Attempt) -> Result<()> {
        attempt.rows = 0;
        attempt.reached.clear();
        let shards = BTreeSet::from_iter(attempt.pending.iter().map(|(_, shard)| *shard));
        let counters = shards.iter().filter_map(|shard| self.shards[*shard].counter);
        let markers = Vec::from_iter(shards.iter().copied().chain(counters));
        let connection = self.writer.connection.as_mut();
        connection.begin()?;
        self.markers.lock(connection, &markers)?;
        if let Some(error) = self.markers.find_change(connection, &markers)? {
            connection.run("ROLLBACK")?;
            return Err(error);
        }
        if self.writer.tables.len() > 1 && self.writer.tables.iter().any(|table| table.may_set_aside) {
            connection.limit_lock_waits()?;
        }
        if !attempt.defers_constraints {
            connection.run("SET CONSTRAINTS ALL IMMEDIATE")?;
        }
        self.watch_others();
        Ok(())
    }

    /// Blocked rows go on waiting while another publisher of the pipeline, such as one with another user, catches up with their checkpoint.
    fn watch_others(&mut self) {
        let blocked = self.writer.tables.iter().filter_map(TableWriter::first_blocked);
        let Some(epoch) = blocked.chain(self.held.values().copied()).map(|row| row.epoch).min() else { return };
        let progress: u64 = self.markers.of_others.iter().map(|other| epoch.min(*other)).sum();
        if self.others.replace((epoch, progress)).is_some_and(|before| before.0 == epoch && before.1 < progress) {
            self.writer.waits_since = self.clock.monotonic();
        }
    }

    /// Writes all rows that can be written, and succeeds if the transaction may commit without the others.
    fn settle(&mut self, backlog: &dyn Backlog) -> Result<(), Setback> {
        self.writer.settle()?;
        if let Some((_, error)) = self.refusals().next() {
            return Err(error.clone().into());
        }
        for table in &mut self.writer.tables {
            if let Some(row) = table.first_blocked().filter(|_| !table.has_key()) {
                return Err(Setback::Blocked(row));
            }
            if let Some((row, error)) = std::mem::take(&mut table.refused).first() {
                backlog.set_aside(row.shard, error)?;
            }
        }
        Ok(())
    }

    /// The refused records that fail the transaction.
    fn refusals(&self) -> impl Iterator<Item = &(Origin, Error)> {
        self.writer.tables.iter().filter(|table| !table.may_set_aside).flat_map(|table| &table.refused)
    }

    /// Commits a part of a checkpoint, and begins the next one.
    fn commit_part(&mut self, attempt: &mut Attempt) -> Result<(), Setback> {
        if self.shards.iter().any(|shard| shard.counter.is_some()) {
            self.settle(attempt.backlog)?;
        } else {
            // No marker moves, so rows may go on waiting for a table that comes later.
            self.writer.write_chunks()?;
        }
        let mut checkpoints = BTreeMap::new();
        for (shard, last) in &attempt.reached {
            if let Some(counter) = self.shards[*shard].counter {
                checkpoints.extend([(*shard, PARTIAL + last.epoch), (counter, last.number + 1)]);
            }
        }
        self.commit(attempt, checkpoints)?;
        Ok(self.begin(attempt)?)
    }

    /// Commits the transaction with new `checkpoints` in its markers.
    fn commit(&mut self, attempt: &Attempt, checkpoints: BTreeMap<usize, u64>) -> Result<(), Setback> {
        self.markers.write(self.writer.connection.as_mut(), &checkpoints)?;
        fail::point("publish.flushed")?;
        match self.writer.connection.run("COMMIT") {
            Err(error) if error.kind() == ErrorKind::Data && attempt.defers_constraints => {
                return Err(Setback::DeferredConstraint);
            }
            committed => committed?,
        }
        fail::point("publish.committed")?;
        for (marker, checkpoint) in checkpoints {
            self.markers.rows[marker].checkpoint = Some(checkpoint);
        }
        Ok(())
    }
}

/// Reads the checkpoints of shards, each of which is given by the origin of its first record.
fn read(backlog: &dyn Backlog, firsts: Vec<Origin>) -> impl Iterator<Item = Result<Records>> {
    firsts.into_iter().flat_map(move |mut next| {
        backlog.records(next.epoch, next.shard).map(move |rows| {
            let records = Records::new(rows?, next);
            next.number += records.count() as u64;
            Ok(records)
        })
    })
}

impl GroupPublisher for DatabasePublisher {
    fn published(&self, shard: usize) -> Option<Epoch> {
        let checkpoint = self.markers.rows[shard].checkpoint?;
        if checkpoint >= PARTIAL { (checkpoint - PARTIAL).checked_sub(1) } else { Some(checkpoint) }
    }

    fn publish(&mut self, backlog: &dyn Backlog) -> Result<()> {
        if std::mem::replace(&mut self.is_poisoned, true) {
            return Err(Error::unavailable("this publisher has failed before").within(self.place()));
        }
        let published = self.publish_backlog(backlog);
        self.is_poisoned = published.is_err();
        published.map_err(|error| if error.place().is_some() { error } else { error.within(self.place()) })
    }

    fn has_lost_marker(&mut self) -> bool {
        let all = self.markers.all();
        let change = self.with_reconnect(|own| own.markers.find_change(own.writer.connection.as_mut(), &all));
        matches!(change, Ok(Some(error)) if error.kind() != ErrorKind::Fenced)
    }

    fn other_markers(&mut self) -> Vec<(ShardName, Epoch)> {
        self.with_reconnect(|own| own.markers.of_other_incarnations(own.writer.connection.as_mut())).unwrap_or_default()
    }

    fn refused(&self) -> Vec<(usize, RefusedRecords)> {
        let mut refused: Vec<(usize, RefusedRecords)> = Vec::new();
        for (row, _) in self.refusals() {
            match refused.iter_mut().find(|(shard, records)| (*shard, records.epoch) == (row.shard, row.epoch)) {
                Some((_, records)) => records.numbers.extend([row.number]),
                None => refused.push((row.shard, RefusedRecords { epoch: row.epoch, numbers: [row.number].into() })),
            }
        }
        refused
    }

    fn leave_out(&mut self, shard: usize, records: &RefusedRecords) {
        let shard = &mut self.shards[shard];
        // where rows are refused in every checkpoint, waiting for each would let the sink fall behind without end
        self.writer.tables[shard.table].waits = false;
        shard.left_out.entry(records.epoch).or_default().extend(&records.numbers);
    }
}
