//! Writes rows in the transaction that is open on a connection.
//!
//! ```text
//! rows ─ the last one of each key, sorted by key ─▶ deletions, then upserts ─┬▶ written
//!                                                                            ├▶ blocked by another row ─▶ tried again
//!                                                                            └▶ refused
//! ```
//! A key may be in a statement once only. Sorted, two writers lock the rows that both have in the same order, so that
//! neither waits for the other forever. A statement that fails because of a value is repeated with halves of its rows
//! until the rows are found that the server refuses. Where halves do not fail, all is written: two keys that differ
//! here may be the same there (`citext`, `uuid`).
//!
//! The order of keys, shards and tables is not that of the source, so a row can break a unique or foreign key that the results keep.
//! It is blocked until a later row, another shard or another sink has made way. With a key, the transaction commits without it, so that
//! two shards do not wait for each other; without one it stays open, because such rows cannot be written twice.

use super::connection::{Change, Connection, Violation};
use super::folded_keys::FoldedKeys;
use arrow::array::ArrayRef;
use arrow::compute::concat_batches;
use arrow::row::{RowConverter, SortField};
use highwater_connector::Context;
use highwater_connector::chunks::{Collected, Refused, deletions, newest};
use highwater_core::batch::{Batch, from_arrow, take_rows};
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::Epoch;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of refused rows, and of blocked ones, that are looked for: each costs several statements.
const SEARCHED_MAX: usize = 1000;

/// Maximum number of blocked rows. With more, no further ones are taken.
const BLOCKED_MAX: usize = 100_000;

/// A blocked row is refused when it has waited for this time and this number of attempts. A publisher makes one with each checkpoint.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(20);
const ATTEMPTS_MIN: u32 = 4;

/// The time after which a blocked row gives up its old values, for which another shard may be waiting.
const VACATE_AFTER: Duration = Duration::from_secs(1);

/// Pause between two attempts of a writer that has nothing else to do.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// A record's place in its checkpoint, and how long its key has waited.
#[derive(Clone, Copy)]
struct Origin {
    epoch: Epoch,
    number: u64,
    since: Duration,
    attempts: u32,
    violation: Option<Violation>,
}

/// Rows, each with its origin.
struct Records {
    rows: Batch,
    origins: Vec<Origin>,
}

impl Records {
    fn take(&self, indexes: impl Iterator<Item = usize>) -> Result<Records> {
        let (indexes, origins): (Vec<u32>, _) = indexes.map(|row| (row as u32, self.origins[row])).unzip();
        Ok(Records { rows: take_rows(&self.rows, indexes)?, origins })
    }

    fn filter(&self, keep: impl Fn(usize) -> bool) -> Result<Records> {
        self.take((0..self.origins.len()).filter(|row| keep(*row)))
    }

    fn slice(&self, start: usize, end: usize) -> Records {
        Records { rows: self.rows.slice(start, end - start), origins: self.origins[start..end].to_vec() }
    }
}

/// Writes the records of one shard. After an error the transaction has to be rolled back, and the writer dropped.
pub(super) struct RowWriter {
    pub(super) connection: Box<dyn Connection>,
    /// The records that the server refuses, each with its checkpoint. If there are any, the transaction must not be committed.
    pub(super) refused: Vec<(Epoch, Refused)>,
    /// False if blocked rows are refused without waiting for other writers.
    pub(super) waits: bool,
    blocked: Vec<Records>,
    /// The time before which waiting does not count.
    waits_since: Duration,
    context: Context,
}

impl RowWriter {
    pub(super) fn new(connection: Box<dyn Connection>, context: &Context) -> Self {
        RowWriter {
            connection,
            refused: Vec::new(),
            waits: true,
            blocked: Vec::new(),
            waits_since: Duration::ZERO,
            context: context.clone(),
        }
    }

    /// Writes `collected` records of checkpoint `epoch`. With a key, a last column says which are deleted: those of weight -1.
    pub(super) fn write(&mut self, epoch: Epoch, collected: Collected) -> Result<()> {
        let Some((rows, numbers)) = collected.concat()? else { return Ok(()) };
        let since = self.context.clock.monotonic();
        let origin = |number| Origin { epoch, number, since, attempts: 0, violation: None };
        let mut records = Records { rows, origins: numbers.into_iter().map(origin).collect() };
        if self.has_key() {
            let mapping = self.connection.mapping();
            let mut order = newest(&records.rows, &mapping.key)?;
            if let Some(folded) = FoldedKeys::of(&mapping.schema, &mapping.key)
                && folded.count_in(&records.rows)? < order.len()
            {
                // of two spellings of a key, the one that came last has to be written last
                order.sort_unstable();
            }
            records = records.take(order.into_iter().map(|row| row as usize))?;
            self.supersede(&mut records)?;
        }
        self.apply(&records, true)?;
        self.wait_until_blocked_at_most(BLOCKED_MAX)
    }

    /// Tries the blocked rows again, before the commit. Only rows with a key stay blocked.
    pub(super) fn settle(&mut self) -> Result<()> {
        self.retry()?;
        self.wait_until_blocked_at_most(if self.has_key() { BLOCKED_MAX } else { 0 })
    }

    /// The earliest checkpoint of which a row is blocked.
    pub(super) fn first_blocked(&self) -> Option<Epoch> {
        self.blocked.iter().flat_map(|records| &records.origins).map(|origin| origin.epoch).min()
    }

    pub(super) fn waits_for_unique_value(&self) -> bool {
        self.blocked
            .iter()
            .flat_map(|records| &records.origins)
            .any(|origin| origin.violation == Some(Violation::Unique))
    }

    /// Lets the blocked rows wait anew.
    pub(super) fn restart_wait(&mut self) {
        self.waits_since = self.context.clock.monotonic();
    }

    /// Gives other writers time to make way for the blocked rows.
    pub(super) fn pause(&self) {
        self.context.clock.sleep(RETRY_PAUSE);
    }

    fn has_key(&self) -> bool {
        !self.connection.mapping().key.is_empty()
    }

    fn blocked_rows(&self) -> usize {
        self.blocked.iter().map(|records| records.origins.len()).sum()
    }

    fn wait_until_blocked_at_most(&mut self, count: usize) -> Result<()> {
        while self.blocked_rows() > count {
            if !self.refused.is_empty() {
                // the transaction fails anyway
                self.blocked.clear();
            }
            self.pause();
            self.retry()?;
        }
        Ok(())
    }

    /// Removes the blocked rows that are `wanted`, and returns them; none if there are none.
    fn take_blocked(&mut self, wanted: impl Fn(&Origin) -> bool) -> Result<Option<Records>> {
        let origins: Vec<Origin> = self.blocked.iter().flat_map(|records| &records.origins).copied().collect();
        if !origins.iter().any(&wanted) {
            return Ok(None);
        }
        let batches = self.blocked.iter().map(|records| &records.rows);
        let all =
            Records { rows: concat_batches(&self.blocked[0].rows.schema(), batches).map_err(from_arrow)?, origins };
        self.blocked = vec![all.filter(|row| !wanted(&all.origins[row]))?];
        all.filter(|row| wanted(&all.origins[row])).map(Some)
    }

    /// Drops the blocked rows whose keys have `newer` ones. These take over the time waited, so that a busy key cannot stay blocked forever.
    fn supersede(&mut self, newer: &mut Records) -> Result<()> {
        let Some(blocked) = self.take_blocked(|_| true)? else { return Ok(()) };
        let key = &self.connection.mapping().key;
        let columns =
            |rows: &Batch| key.iter().map(|column| Arc::clone(rows.column(*column))).collect::<Vec<ArrayRef>>();
        let fields = columns(&newer.rows).iter().map(|column| SortField::new(column.data_type().clone())).collect();
        let converter = RowConverter::new(fields).map_err(from_arrow)?;
        let old_keys = converter.convert_columns(&columns(&blocked.rows)).map_err(from_arrow)?;
        let new_keys = converter.convert_columns(&columns(&newer.rows)).map_err(from_arrow)?;
        let mut waiting: HashMap<_, _> = old_keys.iter().zip(&blocked.origins).collect();
        for (key, origin) in new_keys.iter().zip(&mut newer.origins) {
            if let Some(old) = waiting.remove(&key) {
                *origin = Origin { since: old.since, attempts: old.attempts, ..*origin };
            }
        }
        self.blocked = vec![blocked.filter(|row| waiting.contains_key(&old_keys.row(row)))?];
        Ok(())
    }

    /// One attempt for all blocked rows. Those that have waited too long are refused.
    fn retry(&mut self) -> Result<()> {
        // each row that is written may make way for another; a chain in the order of keys takes one pass in the other direction
        while let Some(records) = self.take_blocked(|_| true)? {
            let count = records.origins.len();
            self.apply(&records.take((0..count).rev())?, true)?;
            if self.blocked_rows() == count {
                break;
            }
        }
        self.break_cycles()?;
        self.blocked.iter_mut().flat_map(|records| &mut records.origins).for_each(|origin| origin.attempts += 1);
        let (waits, waits_since) = (self.waits, self.waits_since);
        let now = self.context.clock.monotonic();
        let waited = |origin: &Origin| now - origin.since.max(waits_since);
        let is_overdue =
            |origin: &Origin| !waits || (origin.attempts >= ATTEMPTS_MIN && waited(origin) >= BLOCKED_TIMEOUT);
        self.take_blocked(is_overdue)?.map_or(Ok(()), |records| self.apply(&records, false))
    }

    /// Rows that swap their unique values cannot be updated in any order, so they are deleted and inserted.
    fn break_cycles(&mut self) -> Result<()> {
        if !self.connection.can_reinsert() {
            return Ok(());
        }
        let Some(records) = self.take_blocked(|origin| origin.violation == Some(Violation::Unique))? else {
            return Ok(());
        };
        if self.attempt(&[Change::Vacate, Change::Upsert], &records.rows)?.is_none() {
            return Ok(());
        }
        // a cycle through several shards: each has to commit that its old rows are gone
        let now = self.context.clock.monotonic();
        let old = records.filter(|row| now - records.origins[row].since >= VACATE_AFTER)?;
        if self.context.workers > 1 && !old.origins.is_empty() {
            self.attempt(&[Change::Vacate], &old.rows)?;
        }
        self.blocked.push(records);
        Ok(())
    }

    /// Writes `records`. Unless they `may_block`, those that another row is in the way of are refused.
    fn apply(&mut self, records: &Records, may_block: bool) -> Result<()> {
        let is_deletion = deletions(&records.rows, self.connection.mapping().columns.len());
        if !(0..records.origins.len()).any(&is_deletion) {
            return self.change(Change::Upsert, records, may_block);
        }
        // deletions first: what was unique to a deleted row may be in a new one
        self.change(Change::Delete, &records.filter(&is_deletion)?, may_block)?;
        self.change(Change::Upsert, &records.filter(|row| !is_deletion(row))?, may_block)
    }

    /// Runs the statement for `change` with `records`, or with those of them that it takes.
    fn change(&mut self, change: Change, records: &Records, may_block: bool) -> Result<()> {
        let count = records.origins.len();
        if count == 0 || self.refused.len() >= SEARCHED_MAX {
            return Ok(());
        }
        let Some(error) = self.attempt(&[change], &records.rows)? else { return Ok(()) };
        let violation = self.connection.violation(&error);
        // rows that are only added never release a unique value
        let can_pass = violation.is_some_and(|violation| self.has_key() || violation == Violation::ForeignKey);
        if may_block && can_pass && (count == 1 || self.blocked.len() >= SEARCHED_MAX) {
            let mut blocked = records.filter(|_| true)?;
            blocked.origins.iter_mut().for_each(|origin| origin.violation = violation);
            self.blocked.push(blocked);
        } else if let [Origin { epoch, number, .. }] = records.origins[..] {
            let error = self.with_advice(error).within(self.connection.mapping().describe(&records.rows, 0));
            self.refused.push((epoch, Refused { number, error }));
        } else {
            self.change(change, &records.slice(0, count / 2), may_block)?;
            self.change(change, &records.slice(count / 2, count), may_block)?;
        }
        Ok(())
    }

    /// Makes all `changes` with `rows`, or none: then it returns the server's reason.
    fn attempt(&mut self, changes: &[Change], rows: &Batch) -> Result<Option<Error>> {
        self.connection.run("SAVEPOINT highwater")?;
        let refusal = match changes.iter().try_for_each(|change| self.connection.apply(*change, rows)) {
            Ok(()) => None,
            Err(error) if error.kind() == ErrorKind::Data => {
                self.connection.run("ROLLBACK TO SAVEPOINT highwater")?;
                Some(error)
            }
            Err(error) => return Err(error),
        };
        self.connection.run("RELEASE SAVEPOINT highwater")?;
        Ok(refusal)
    }

    fn with_advice(&self, error: Error) -> Error {
        let advice = match self.connection.violation(&error) {
            None => return error,
            Some(Violation::Unique) if !self.has_key() => {
                "without a PRIMARY KEY rows are only inserted: declare the table's PRIMARY KEY, so that a newer row replaces the one before it"
            }
            Some(Violation::Unique) if !self.connection.can_reinsert() => {
                "no other row gave the value up. Rows can swap unique values only if all columns are declared, and the table has no trigger \
                 and is not referenced: change one of the rows there by hand, or drop the constraint"
            }
            Some(Violation::Unique) => "no other row gave the value up: make the query keep the constraint, or drop it",
            Some(Violation::ForeignKey) => {
                "the other table did not follow in time: change its rows, or drop the constraint"
            }
        };
        error.help(advice)
    }
}
