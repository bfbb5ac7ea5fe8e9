//! Turns rows into records that the topic accepts, each with its partition.

use super::watch::TopicWatch;
use crate::limits::{RecordSummary, encoded_bytes};
use crate::partitioner::PartitionAssigner;
use crate::record::{Records, RowWriter};
use crate::staged::{self, RECORD_BYTES};
use arrow::array::{Array, BinaryArray};
use highwater_connector::Stager;
use highwater_core::batch::Batch;
use highwater_core::error::Result;
use std::sync::Arc;

/// Encodes the rows of one worker.
pub(super) struct Encoder {
    pub(super) watch: Arc<TopicWatch>,
    pub(super) writer: RowWriter,
    pub(super) spread: PartitionAssigner,
    /// See [`RecordSummary::is_compressed`].
    pub(super) is_compressed: bool,
}

impl Encoder {
    fn check(&self, records: &Records) -> Result<()> {
        if self.worst_case_passes(records) {
            return Ok(());
        }
        self.watch.check((0..records.count()).map(|row| RecordSummary {
            bytes: encoded_bytes(records, row),
            is_compressed: self.is_compressed,
            keyed: records.key(row).is_some(),
            timestamp: records.timestamp(row),
        }))
    }

    /// True if `records` need not be checked one by one, because the topic would take their longest key with their longest value.
    fn worst_case_passes(&self, records: &Records) -> bool {
        if records.timestamps.is_some() || records.headers.is_some() {
            return false;
        }
        let longest = |parts: &BinaryArray| parts.offsets().lengths().max().unwrap_or(0);
        let worst = RecordSummary {
            bytes: RECORD_BYTES + records.keys.as_ref().map_or(0, longest) + longest(&records.values),
            is_compressed: self.is_compressed,
            keyed: records.keys.as_ref().is_some_and(|keys| keys.null_count() == 0),
            timestamp: None,
        };
        self.watch.limits().check(worst, self.watch.context.clock.wall()).is_ok()
    }
}

impl Stager for Encoder {
    fn stage(&mut self, rows: Batch) -> Result<Batch> {
        let checked = self.writer.records(&rows).and_then(|records| self.check(&records).map(|()| records));
        let records = checked.map_err(|error| error.within(format!("topic \"{}\"", self.watch.topic)))?;
        if let Some(partitions) = self.watch.resized() {
            self.spread.grow_to(partitions);
        }
        let partition_of_row = self.spread.partitions_of(records.count(), records.keys.as_ref());
        staged::batch_of(records, partition_of_row)
    }
}
