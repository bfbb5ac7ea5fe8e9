//! Keeps the ranges by which a source skips data files.
//!
//! Without checkpoints a skipped file is not listed. With them it is, and the name of its split has a *mark*: a digest of the ranges. So a
//! replay skips the same files, a run with other conditions reads them, and so does the backfill of a new query.

use highwater_core::error::poison::lock;
use highwater_format::ranges::{ColumnRanges, ValueSet};
use std::sync::{Arc, Mutex};

/// The needed values of some columns, each by its index.
pub type Conditions<'a> = [(usize, &'a ValueSet)];

/// The restriction of a source. A replay sets none.
#[derive(Default)]
pub struct Pruning(Mutex<Option<Restriction>>);

#[derive(Clone, Default)]
pub struct Restriction {
    pub ranges: ColumnRanges,
    /// The mark of skipped files; none if they are not listed.
    pub mark: Option<u64>,
}

impl Pruning {
    /// See [`Source::restrict`](highwater_connector::Source::restrict).
    pub fn restrict(&self, ranges: &ColumnRanges, is_recorded: bool) {
        let text = format!("{:?}", Vec::from_iter(ranges.iter().map(|(column, values)| (column.name(), values))));
        let mark = is_recorded.then(|| xxhash_rust::xxh3::xxh3_64(text.as_bytes()));
        *lock(&self.0) = Some(Restriction { ranges: Arc::clone(ranges), mark });
    }

    pub fn restriction(&self) -> Restriction {
        lock(&self.0).clone().unwrap_or_default()
    }

    /// True if the file of a split with this `mark` is not read.
    pub fn skips(&self, mark: Option<u64>) -> bool {
        mark.is_some() && lock(&self.0).as_ref().is_none_or(|restriction| restriction.mark == mark)
    }
}
