//! Samples of late rows and refused records: the newest of each in this process, in memory only.

use highwater_core::time::Micros;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Number of samples that are kept of each kind.
pub const SAMPLES_MAX: usize = 100;

/// A row that was late, or a record that was refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sample {
    /// Time at which it was read.
    pub at: Micros,
    /// The table that it was read from.
    pub table: String,
    /// Position in the table: topic, partition and offset, or file and line.
    pub place: String,
    /// The reason why it was late or refused.
    pub reason: String,
    /// The row's values or the record's bytes as text, if they were still in memory.
    pub content: Option<String>,
}

/// Samples of both kinds, the newest first.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Samples {
    /// Late rows.
    pub late: VecDeque<Sample>,
    /// Refused records.
    pub refused: VecDeque<Sample>,
}

impl Samples {
    /// Adds the samples of another worker or process, and keeps the newest.
    pub fn merge(&mut self, other: Samples) {
        for (own, more) in [(&mut self.late, other.late), (&mut self.refused, other.refused)] {
            more.into_iter().rev().for_each(|sample| own.push_front(sample));
            own.make_contiguous().sort_by_key(|sample| std::cmp::Reverse(sample.at));
            own.truncate(SAMPLES_MAX);
        }
    }
}

/// The samples of a process.
#[derive(Debug, Default)]
pub struct SampleStore {
    samples: Mutex<Samples>,
    wants_late_rows: AtomicBool,
}

impl SampleStore {
    /// Makes sources look for late rows, which costs a pass over the event times of each batch.
    pub fn enable_late_rows(&self) {
        self.wants_late_rows.store(true, Relaxed);
    }

    /// True after [`SampleStore::enable_late_rows`].
    pub fn wants_late_rows(&self) -> bool {
        self.wants_late_rows.load(Relaxed)
    }

    /// Locks the samples.
    pub fn lock(&self) -> MutexGuard<'_, Samples> {
        self.samples.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
