//! The transaction log of a database, which the tables of a pipeline read in step, so that each epoch ends at a commit.
//!
//! Transactions come whole, in the order of their *offsets*. Offsets grow along the log, and mean the same for all its tables.

use crate::{Owner, Source, SplitStart};
use arrow::datatypes::Fields;
use highwater_core::batch::Batch;
use highwater_core::error::Result;
use std::any::Any;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// The log that a source reads, in its split of [`Phase::AfterSnapshot`](crate::Phase::AfterSnapshot).
pub struct Log<'a> {
    /// The same for all tables whose transactions are in this log, such as the address of their database.
    pub name: String,
    /// The connector's own source, for [`Source::read_together`].
    pub source: &'a dyn Any,
}

/// A table with a [`Log`] at the start of a run.
pub struct LogTable<'a> {
    /// Its name in the pipeline.
    pub name: &'a str,
    /// Its source.
    pub source: &'a dyn Source,
    /// As for [`Source::reserve`]; none if the run will not be resumed. [`Source::resume_together`] gets one only if the splits come from
    /// a savepoint and name reservations that the store has no record of, which may be another pipeline's.
    pub owner: Option<Owner>,
    /// The restored splits that have not ended; none if the table was not read before.
    pub splits: Option<Vec<SplitStart>>,
}

impl LogTable<'_> {
    /// A copy of the restored splits.
    pub fn starts(&self) -> Vec<SplitStart> {
        self.splits.clone().unwrap_or_default()
    }
}

/// A table with a [`Log`] whose current rows are read once: see [`Source::scan_together`].
pub struct TableScan<'a> {
    /// Its source.
    pub source: &'a dyn Source,
    /// The columns to read in addition to those of [`Source::schema`].
    pub extra_columns: Fields,
}

/// An index by which a source finds the rows whose changes its log lacks. It is not stored, but rebuilt from the kept rows.
pub trait RowIndex {
    /// Adds rows that the table has at the restored position. Columns are identified by name.
    fn restore(&self, rows: &Batch) -> Result<()>;
    /// Records that one of all `workers` has passed its rows on.
    fn finish_restore(&self, workers: usize);
}

/// An offset that several threads share.
#[derive(Debug, Default)]
pub struct Offset(AtomicU64);

impl Offset {
    /// Greater than the offset of every transaction.
    pub const END: u64 = u64::MAX;

    /// The present value.
    pub fn get(&self) -> u64 {
        self.0.load(SeqCst)
    }

    /// Replaces the value.
    pub fn set(&self, offset: u64) {
        self.0.store(offset, SeqCst);
    }

    /// Raises the value to `offset`, unless it is greater already.
    pub fn raise(&self, offset: u64) {
        self.0.fetch_max(offset, SeqCst);
    }
}

/// How far a split has come in its log. The connector sets all but `limit`.
#[derive(Debug)]
pub struct LogProgress {
    /// The records of all transactions before it can be polled without waiting for the database.
    pub fetched: Offset,
    /// True while no more can be fetched until some records are polled.
    pub is_backed_up: AtomicBool,
    /// No record of a transaction from here on was polled, and the snapshot has none of their effects.
    pub begun: Offset,
    /// The records of all transactions before it were polled.
    pub finished: Offset,
    /// The split gives no record of a transaction from here on. The runtime sets it.
    pub limit: Offset,
}

impl LogProgress {
    /// The progress of a split that has read the log up to `finished` and knows nothing from `begun` on. It has no limit.
    pub fn new(finished: u64, begun: u64) -> Self {
        let at = |offset: u64| Offset(offset.into());
        LogProgress {
            fetched: at(finished),
            is_backed_up: false.into(),
            begun: at(begun),
            finished: at(finished),
            limit: at(Offset::END),
        }
    }
}
