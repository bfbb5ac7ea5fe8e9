//! Writes the rows of one table in the transaction that is open on a connection.
//!
//! ```text
//! chunk: the last row of each key, sorted by key ─▶ deletions, then upserts ─┬▶ written
//!                                                                            ├▶ blocked by another row ─▶ tried again
//!                                                                            └▶ refused
//! ```
//! A key may be in a statement once only. Sorted, two writers lock the rows that both have in the same order, so that
//! neither waits for the other forever. A statement that fails because of a value is repeated with halves of its rows
//! until the rows are found that the server refuses. Where halves do not fail, all is written: two keys that differ
//! here may be the same value there, such as two spellings of a UUID.
//!
//! A table that is slow gets fewer rows in a request, by the rule of [`RequestSize`](highwater_connector::request_size::RequestSize).
//! The time spent waiting for a lock says nothing about that.
//!
//! The order of keys and tables is not that of the source, so a row can break a unique or foreign key that the results keep.
//! It is blocked until another row has made way, which usually happens in the same transaction.

use super::connection::{Change, Connection, Definition, STATEMENT_TIMEOUT, Target, Violation, Write};
use super::keys::collision;
use super::records::{Origin, Records};
use arrow::array::ArrayRef;
use arrow::row::{RowConverter, SortField};
use highwater_connector::chunks::deletions;
use highwater_core::batch::{Batch, from_arrow};
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::Clock;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tracing::info;

/// Maximum number of refused rows, and of blocked ones, that are looked for: each costs several statements.
const SEARCHED_MAX: usize = 1000;

/// The same for the refused rows in a chunk of a table that is set aside. Its repair writes the rest of the chunk.
const SEARCHED_ASIDE_MAX: usize = 16;

/// Maximum number of rows that wait for others. With more, no further ones are taken.
const WAITING_MAX: usize = 100_000;

/// A blocked row is refused when it has waited for this time and this number of attempts. A publisher makes one with each checkpoint.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(20);
const ATTEMPTS_MIN: u32 = 4;

/// The time after which a blocked row gives up its old values, for which another writer may be waiting.
const VACATE_AFTER: Duration = Duration::from_secs(1);

/// The time for which all tables wait for a lock on a copy before that is set aside, and for a lock on another table before the transaction fails.
const COPY_LOCK_WAIT: Duration = Duration::from_secs(4);
const LOCK_WAIT: Duration = Duration::from_secs(60);

/// The time for which a locked copy gets no statements, because each one delays the other tables.
const LOCKED_PAUSE: Duration = Duration::from_secs(10);

/// The time from which a request is too slow although it succeeds. The next ones then stay clear of the timeout.
const SLOW_REQUEST: Duration = Duration::from_secs(STATEMENT_TIMEOUT.as_secs() / 4);

/// The rows of a table that are not written yet.
#[derive(Clone)]
pub(super) struct TableWriter {
    pub definition: Arc<Definition>,
    /// The error if the table is set aside as a whole, for example because it was dropped. Then it gets no rows.
    pub target: Result<Arc<Target>>,
    /// They are written in this order.
    pub chunks: VecDeque<Records>,
    /// The records that the server refuses. If there are any, others may be left out as well.
    pub refused: Vec<(Origin, Error)>,
    /// True if the transaction commits without the refused rows.
    pub may_set_aside: bool,
    /// False if blocked rows are refused without waiting for later ones.
    pub waits: bool,
    /// True if other connections write further shards of the table.
    pub has_other_writers: bool,
    /// The statements that give the table its new key, once its old rows are deleted.
    pub key_change: Option<String>,
    blocked: Vec<Records>,
    /// The time of the last statement, if that found the copy locked.
    locked_at: Option<Duration>,
    clock: Arc<dyn Clock>,
}

impl TableWriter {
    pub fn new(
        definition: &Arc<Definition>,
        target: Result<Arc<Target>>,
        may_set_aside: bool,
        clock: &Arc<dyn Clock>,
    ) -> Self {
        TableWriter {
            definition: Arc::clone(definition),
            target,
            chunks: VecDeque::new(),
            refused: Vec::new(),
            may_set_aside,
            waits: !may_set_aside,
            has_other_writers: false,
            key_change: None,
            blocked: Vec::new(),
            locked_at: None,
            clock: Arc::clone(clock),
        }
    }

    fn target(&self) -> &Arc<Target> {
        self.target.as_ref().expect("only a table that could be described gets rows")
    }

    pub fn has_key(&self) -> bool {
        !self.definition.key.is_empty()
    }

    /// True if the table [lacks the declared key](Target::lacks_key).
    pub fn lacks_key(&self) -> bool {
        self.target.as_ref().is_ok_and(|target| target.lacks_key)
    }

    /// A blocked row of the earliest checkpoint that has one.
    pub fn first_blocked(&self) -> Option<Origin> {
        self.blocked.iter().flat_map(|records| &records.origins).min_by_key(|origin| origin.epoch).copied()
    }

    /// The number of rows that are neither written nor refused.
    pub fn waiting_rows(&self) -> usize {
        self.chunks.iter().chain(&self.blocked).map(Records::count).sum()
    }

    pub fn is_congested(&self) -> bool {
        self.waiting_rows() > WAITING_MAX
    }

    /// The statements for the first chunk. None if a row of it is sure to be refused, if it has too many, or if the table was locked.
    pub fn next_writes(&mut self) -> Result<Option<Vec<Write>>> {
        if self.chunks[0].count() > self.definition.request_size.rows() {
            return Ok(None);
        }
        self.supersede()?;
        let parts = self.split_by_change(&self.chunks[0])?;
        let are_accepted =
            self.locked_at.is_none() && parts.iter().all(|(change, part)| self.check(*change, &part.rows).is_ok());
        Ok(are_accepted.then(|| parts.iter().map(|(change, part)| self.write_of(*change, part)).collect()))
    }

    /// Writes the chunks. If they `may_wait`, it stops at one that violates a foreign key, because the other table may still follow.
    pub fn write_chunks(&mut self, connection: &mut dyn Connection, may_wait: bool) -> Result<()> {
        while !self.chunks.is_empty() {
            self.divide_first_chunk()?;
            let mut is_written = false;
            if let Some(writes) = self.next_writes()?.filter(|_| may_wait) {
                match attempt(connection, &writes, Some(&self.definition))? {
                    Some(error) if connection.is_cancelled(&error) => continue,
                    Some(error) if connection.violation(&error) == Some(Violation::ForeignKey) => return Ok(()),
                    refusal => is_written = refusal.is_none(),
                }
            }
            if let Some(chunk) = self.chunks.pop_front().filter(|_| !is_written) {
                self.apply(connection, &chunk, true)?;
            }
        }
        Ok(())
    }

    /// Leaves as many rows in the first chunk as the table takes in a request. Its deletions still come before its upserts.
    fn divide_first_chunk(&mut self) -> Result<()> {
        let rows = self.definition.request_size.rows();
        if self.chunks[0].count() > rows {
            let parts = Vec::from_iter(self.split_by_change(&self.chunks[0])?.into_iter().map(|(_, part)| part));
            let chunk = Records::concat(&parts)?;
            self.chunks[0] = chunk.slice(rows, chunk.count());
            self.chunks.push_front(chunk.slice(0, rows));
        }
        Ok(())
    }

    /// Tries all blocked rows again. A chain in the order of keys takes one pass in the other direction.
    pub fn retry_blocked(&mut self, connection: &mut dyn Connection) -> Result<()> {
        let Some(records) = self.take_blocked(|_| true)? else { return Ok(()) };
        self.apply(connection, &records.take((0..records.count()).rev())?, true)
    }

    /// Rows that swap their unique values cannot be updated in any order, so they are deleted and inserted.
    pub fn break_cycles(&mut self, connection: &mut dyn Connection, now: Duration) -> Result<()> {
        let Some(records) = self.take_blocked(|origin| origin.violation == Some(Violation::Unique))? else {
            return Ok(());
        };
        if self.can_reinsert(connection)? {
            let writes = [Change::Vacate, Change::Upsert].map(|change| self.write_of(change, &records));
            if attempt(connection, &writes, None)?.is_none() {
                return Ok(());
            }
            // a cycle through several writers: each has to commit that its old rows are gone
            let old = records.filter(|row| now - records.origins[row].since >= VACATE_AFTER)?;
            if self.has_other_writers && old.count() > 0 {
                attempt(connection, &[self.write_of(Change::Vacate, &old)], None)?;
            }
        }
        self.blocked.push(records);
        Ok(())
    }

    /// Counts an attempt for the blocked rows, and refuses those that have waited too long since `start`.
    pub fn refuse_overdue(&mut self, connection: &mut dyn Connection, start: Duration, now: Duration) -> Result<()> {
        self.blocked.iter_mut().flat_map(|records| &mut records.origins).for_each(|origin| origin.attempts += 1);
        let waits = self.waits;
        let is_overdue = |origin: &Origin| {
            !waits || (origin.attempts >= ATTEMPTS_MIN && now - origin.since.max(start) >= BLOCKED_TIMEOUT)
        };
        self.take_blocked(is_overdue)?.map_or(Ok(()), |records| self.apply(connection, &records, false))
    }

    /// True if nothing is lost when a row is deleted and inserted again.
    fn can_reinsert(&self, connection: &mut dyn Connection) -> Result<bool> {
        Ok(self.target().writes_all_columns && !connection.notices_deletions(&self.definition)?)
    }

    fn write_of(&self, change: Change, records: &Records) -> Write {
        Write { target: Arc::clone(self.target()), change, rows: records.rows.clone() }
    }

    /// Refuses values that the columns cannot hold. A deletion needs only its key.
    fn check(&self, change: Change, rows: &Batch) -> Result<()> {
        let (table, target) = (&self.definition, self.target());
        if change == Change::Upsert { table.check(target, rows) } else { table.check_keys(target, rows) }
    }

    /// Removes the blocked rows that are `wanted`, and returns them; none if there are none.
    fn take_blocked(&mut self, wanted: impl Fn(&Origin) -> bool) -> Result<Option<Records>> {
        if !self.blocked.iter().flat_map(|records| &records.origins).any(&wanted) {
            return Ok(None);
        }
        let all = Records::concat(&self.blocked)?;
        self.blocked = vec![all.filter(|row| !wanted(&all.origins[row]))?];
        all.filter(|row| wanted(&all.origins[row])).map(Some)
    }

    /// Drops the blocked rows whose keys are in the first chunk. The newer rows take over the time waited, so that a busy key cannot stay
    /// blocked forever.
    fn supersede(&mut self) -> Result<()> {
        let has_key = self.has_key();
        let Some(blocked) = self.take_blocked(|_| has_key)? else { return Ok(()) };
        let newer = &mut self.chunks[0];
        let key = &self.definition.key;
        let columns =
            |rows: &Batch| key.iter().map(|column| Arc::clone(rows.column(*column))).collect::<Vec<ArrayRef>>();
        let fields = columns(&newer.rows).iter().map(|column| SortField::new(column.data_type().clone())).collect();
        let converter = RowConverter::new(fields).map_err(from_arrow)?;
        let old_keys = converter.convert_columns(&columns(&blocked.rows)).map_err(from_arrow)?;
        let new_keys = converter.convert_columns(&columns(&newer.rows)).map_err(from_arrow)?;
        let indexes: HashMap<_, usize> = new_keys.iter().zip(0..).collect();
        let successors = Vec::from_iter(old_keys.iter().map(|key| indexes.get(&key).copied()));
        for (old, successor) in blocked.origins.iter().zip(&successors) {
            if let Some(row) = *successor {
                newer.origins[row] = Origin { since: old.since, attempts: old.attempts, ..newer.origins[row] };
            }
        }
        self.blocked = vec![blocked.without_replaced(newer, &successors, &self.definition)?];
        Ok(())
    }

    /// The deletions and the upserts of `records`. Deletions come first, because a new row may have a unique value of a deleted one.
    fn split_by_change(&self, records: &Records) -> Result<Vec<(Change, Records)>> {
        let is_deletion = deletions(&records.rows, self.definition.schema.fields().len());
        let mut parts = Vec::new();
        let upserts = if (0..records.count()).any(&is_deletion) {
            parts.push((Change::Delete, records.filter(&is_deletion)?));
            records.filter(|row| !is_deletion(row))?
        } else {
            records.clone()
        };
        parts.extend(upserts.split_by_list()?.into_iter().map(|part| (Change::Upsert, part)));
        parts.retain(|(_, part)| part.count() > 0);
        Ok(parts)
    }

    /// Writes `records`. Unless they `may_block`, those that another row is in the way of are refused.
    fn apply(&mut self, connection: &mut dyn Connection, records: &Records, may_block: bool) -> Result<()> {
        if self.may_set_aside {
            self.refused.truncate(1);
        }
        let parts = self.split_by_change(records)?;
        parts.iter().try_for_each(|(change, part)| self.change(connection, *change, part, may_block))
    }

    /// Runs the statement for `change` with `records`, or with those of them that it takes.
    fn change(
        &mut self,
        connection: &mut dyn Connection,
        change: Change,
        records: &Records,
        may_block: bool,
    ) -> Result<()> {
        let searched_max = if self.may_set_aside { SEARCHED_ASIDE_MAX } else { SEARCHED_MAX };
        if self.refused.len() >= searched_max {
            return Ok(());
        }
        let count = records.count();
        if count > self.definition.request_size.rows() {
            return self.change_halves(connection, change, records, may_block);
        }
        let error = match self.check(change, &records.rows) {
            Err(error) => error,
            Ok(()) => match self.attempt_while_locked(connection, &[self.write_of(change, records)])? {
                Some(error) if connection.is_cancelled(&error) => {
                    return self.change_halves(connection, change, records, may_block);
                }
                // No row is to blame, but something like a privilege or a lock.
                Some(error) if error.kind() == ErrorKind::Invalid => {
                    let error = error.within(self.definition.place(connection));
                    if !self.may_set_aside {
                        return Err(error);
                    }
                    self.refused.push((records.origins[0], error));
                    return Ok(());
                }
                Some(error) => error.within(self.target().mapping.describe(&records.rows, 0)),
                None => return Ok(()),
            },
        };
        let violation = connection.violation(&error);
        // rows that are only added never release a unique value
        let can_pass = violation.is_some_and(|violation| self.has_key() || violation == Violation::ForeignKey);
        if may_block && can_pass && (count == 1 || self.blocked.len() >= SEARCHED_MAX) {
            let mut blocked = records.filter(|_| true)?;
            blocked.origins.iter_mut().for_each(|origin| origin.violation = violation);
            self.blocked.push(blocked);
        } else if let [origin] = records.origins[..] {
            let may_collide = change == Change::Upsert && violation == Some(Violation::Unique);
            let error = if may_collide && connection.is_collision(&self.write_of(change, records), &error)? {
                collision(&self.target().mapping, &records.rows)
            } else {
                self.with_advice(connection, error)?
            };
            self.refused.push((origin, error.within(self.definition.place(connection))));
        } else {
            self.change_halves(connection, change, records, may_block)?;
        }
        Ok(())
    }

    fn change_halves(
        &mut self,
        connection: &mut dyn Connection,
        change: Change,
        records: &Records,
        may_block: bool,
    ) -> Result<()> {
        let count = records.count();
        self.change(connection, change, &records.slice(0, count / 2), may_block)?;
        self.change(connection, change, &records.slice(count / 2, count), may_block)
    }

    /// Repeats an [`attempt`] that has waited for a lock in vain. A copy that stays locked refuses the rows.
    fn attempt_while_locked(&mut self, connection: &mut dyn Connection, writes: &[Write]) -> Result<Option<Error>> {
        let start = self.clock.monotonic();
        while self.locked_at.is_none_or(|time| time + LOCKED_PAUSE <= start) {
            let timeout = match attempt(connection, writes, Some(&self.definition))? {
                Some(error) if connection.is_lock_timeout(&error) => error,
                outcome => {
                    self.locked_at = None;
                    return Ok(outcome);
                }
            };
            let now = self.clock.monotonic();
            if self.may_set_aside && (self.locked_at.is_some() || now - start >= COPY_LOCK_WAIT) {
                self.locked_at = Some(now);
            } else if now - start >= LOCK_WAIT {
                return Err(timeout.within(self.definition.place(connection)));
            }
        }
        Ok(Some(Error::invalid("another session has locked the table or one of its rows")))
    }

    fn with_advice(&self, connection: &mut dyn Connection, error: Error) -> Result<Error> {
        let advice = match connection.violation(&error) {
            None => return Ok(error),
            Some(Violation::Unique) if !self.has_key() => {
                "without a PRIMARY KEY rows are only inserted: declare the table's PRIMARY KEY, so that a newer row replaces the one before it"
            }
            Some(Violation::Unique) if !self.can_reinsert(connection)? => {
                "no other row gave the value up. Rows can swap unique values only if all columns are written, and the table has no trigger \
                 and is not referenced: change one of the rows there by hand, or drop the constraint"
            }
            Some(Violation::Unique) => "no other row gave the value up: make the query keep the constraint, or drop it",
            Some(Violation::ForeignKey) => {
                "the other table did not follow in time: change its rows, or drop the constraint"
            }
        };
        Ok(error.help(advice))
    }
}

/// Makes all `writes`, or none: then it returns the server's reason. That is a cancellation only if fewer rows may be written in time.
/// If the writes are those of one `table`, their outcome sizes its next requests.
pub(super) fn attempt(
    connection: &mut dyn Connection,
    writes: &[Write],
    table: Option<&Definition>,
) -> Result<Option<Error>> {
    connection.run("SAVEPOINT highwater")?;
    let activity = Arc::clone(connection.activity());
    let (applied, took) = activity.timed(|| connection.apply(&with_deletions(writes)));

    let rows = writes.iter().map(|write| write.rows.num_rows()).sum();
    let is_cancelled = applied.as_ref().is_err_and(|error| connection.is_cancelled(error));
    if let Some(table) = table.filter(|_| applied.is_ok() || (is_cancelled && took.is_some())) {
        table.answers.fetch_add(1, Ordering::Relaxed);
    }
    if let Some((table, took)) = table.zip(took) {
        let size = &table.request_size;
        if is_cancelled || took >= SLOW_REQUEST {
            if size.halve(rows) {
                info!(
                    table = table.name,
                    ?took,
                    "{rows} rows are too many for a statement, so the next have {} at most",
                    size.rows()
                );
            }
        } else if applied.is_ok() {
            size.on_success(rows);
        }
    }

    let refusal = match applied {
        Ok(()) => None,
        // Waiting for a lock is an outage.
        Err(error) if is_cancelled && took.is_none() => return Err(error),
        Err(error) if is_cancelled && rows == 1 => {
            let error = error.about("not even a single row is written before the statement times out");
            return Err(
                error.help("check the table for slow triggers and for locks; if the server has cancelled it, raise its statement_timeout, or max_statement_time in MariaDB")
            );
        }
        Err(error) if is_cancelled || matches!(error.kind(), ErrorKind::Data | ErrorKind::Invalid) => {
            connection.run("ROLLBACK TO SAVEPOINT highwater")?;
            Some(error)
        }
        Err(error) if connection.is_lock_timeout(&error) => {
            // With innodb_rollback_on_timeout, the whole transaction is gone.
            connection.run("ROLLBACK TO SAVEPOINT highwater").map_err(|_| error.clone())?;
            Some(error)
        }
        Err(error) => return Err(error),
    };
    connection.run("RELEASE SAVEPOINT highwater")?;
    Ok(refusal)
}

/// `writes`, with a deletion before each upsert into a table that has no key by which the server could replace rows.
fn with_deletions(writes: &[Write]) -> Vec<Write> {
    let mut all = Vec::new();
    for write in writes {
        if write.change == Change::Upsert && write.target.lacks_key {
            all.push(Write { change: Change::Delete, ..write.clone() });
        }
        all.push(write.clone());
    }
    all
}
