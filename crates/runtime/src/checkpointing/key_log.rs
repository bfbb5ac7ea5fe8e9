//! Key logs: write-only state with the keys that a sink has, for sinks whose keys are not those of another state (ADR 48).
//!
//! An entry is a key and a weight, which is positive if the key was written and negative if it was deleted. The last entry of a key decides.
//! A run never restores its log, so only the entries since the last checkpoint are in memory. If those are many, they are written early,
//! as parts of the next checkpoint.

use super::restore_point::Checkpoints;
use crate::backfill::roles::KeyRecord;
use crate::backfill::sink_keys::KeyedSink;
use crate::steps::kept_rows::hashes;
use arrow::compute::concat_batches;
use arrow::datatypes::SchemaRef;
use highwater_checkpoint::decide::parts_of;
use highwater_checkpoint::object::{self, ObjectRef, Section};
use highwater_core::batch::changes::{consolidated, weights};
use highwater_core::batch::{BATCH_ROWS, Batch, bytes_of, from_arrow, select_rows, with_schema};
use highwater_core::error::Result;
use highwater_core::state::{Delta, Table};
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::Plan;
use highwater_plan::operator::{Operator, Output};
use std::collections::{BTreeMap, HashSet};
use std::ops::Range;

/// Name of the table in a delta.
const TABLE: &str = "keys";

/// The memory that an entry takes besides its values while entries are reduced, in bytes.
const ENTRY_OVERHEAD: usize = 80;

/// A pass of a fold may take this much memory under any budget, because each pass reads all objects.
const FOLD_BYTES_MIN: u64 = 32 << 20;

/// Collects the entries of the next delta.
pub(crate) struct KeyLog {
    /// The key columns and the weight.
    schema: SchemaRef,
    /// True if the input is a changelog of exactly the sink's rows. Weights are then added up, so that an update leaves no entry.
    sums_weights: bool,
    entries: Vec<Batch>,
    /// The number of rows in `entries`, now and after they were last reduced.
    rows: usize,
    reduced_rows: usize,
    /// The footprint of `entries`.
    bytes: usize,
}

impl KeyLog {
    pub(crate) fn new(schema: SchemaRef, sums_weights: bool) -> Self {
        KeyLog { schema, sums_weights, entries: Vec::new(), rows: 0, reduced_rows: 0, bytes: 0 }
    }

    fn add(&mut self, entries: Batch) -> Result<()> {
        self.rows += entries.num_rows();
        self.bytes += footprint(&entries);
        self.entries.push(with_schema(entries, &self.schema)?);
        // reducing at each doubling bounds the memory by the number of keys, at a constant cost for each entry
        if self.rows > 2 * self.reduced_rows + BATCH_ROWS {
            let reduced = self.take_reduced()?;
            self.put_reduced(reduced);
        }
        Ok(())
    }

    fn put_reduced(&mut self, entries: Batch) {
        self.rows = entries.num_rows();
        self.reduced_rows = self.rows;
        self.bytes = footprint(&entries);
        self.entries = vec![entries];
    }

    /// Removes all entries, and returns at most one for each key.
    fn take_reduced(&mut self) -> Result<Batch> {
        let entries = std::mem::take(&mut self.entries);
        self.rows = 0;
        self.reduced_rows = 0;
        self.bytes = 0;
        if self.sums_weights {
            return consolidated(&entries, &self.schema);
        }
        let all = concat_batches(&self.schema, &entries).map_err(from_arrow)?;
        let keys = hashes(&all, &self.key())?;
        let mut seen = HashSet::new();
        let mut last: Vec<u32> = (0..keys.len() as u32).rev().filter(|row| seen.insert(keys[*row as usize])).collect();
        last.reverse();
        select_rows(&all, last)
    }

    /// The key columns of the entries.
    pub(crate) fn key(&self) -> Vec<usize> {
        (0..self.schema.fields().len() - 1).collect()
    }

    fn table_of(&self, entries: Batch) -> Option<Table> {
        (entries.num_rows() > 0).then(|| Table::new(TABLE, entries, self.key()))
    }
}

/// The operator of a log.
pub(crate) struct LogWriter {
    pub log: KeyLog,
    /// Limit for the memory of the entries, in bytes.
    pub bytes_max: usize,
    /// Stores a table as a part, for the checkpoint at or after an epoch.
    pub write_part: Box<dyn FnMut(Table, Epoch) -> Result<()> + Send>,
    /// The epoch after the last complete one, and at least the first of the run.
    pub open_epoch: Epoch,
}

impl LogWriter {
    fn limit_memory(&mut self) -> Result<()> {
        if self.log.bytes <= self.bytes_max {
            return Ok(());
        }
        let entries = self.log.take_reduced()?;
        if footprint(&entries) <= self.bytes_max / 2 {
            self.log.put_reduced(entries);
            return Ok(());
        }
        self.log.table_of(entries).map_or(Ok(()), |table| (self.write_part)(table, self.open_epoch))
    }
}

impl Operator for LogWriter {
    fn on_batch(&mut self, entries: Batch, _: &mut Output) -> Result<()> {
        self.log.add(entries)?;
        // the two halves of an update may come in any order, so sums have a meaning only between epochs
        if self.log.sums_weights { Ok(()) } else { self.limit_memory() }
    }

    fn on_epoch(&mut self, epoch: Epoch, _: Watermark, _: &mut Output) -> Result<()> {
        self.limit_memory()?;
        self.open_epoch = self.open_epoch.max(epoch + 1);
        Ok(())
    }

    fn delta(&mut self) -> Result<Delta> {
        let entries = self.log.take_reduced()?;
        Ok(self.log.table_of(entries).into_iter().collect())
    }
}

fn footprint(entries: &Batch) -> usize {
    bytes_of([entries]) + entries.num_rows() * ENTRY_OVERHEAD
}

/// The number of passes in which the logs in `objects` can be folded within `memory` bytes. Logs do not spill, so unlike other deltas
/// they may be much larger than the memory.
pub(super) fn passes_for_key_logs(plan: &Plan, checkpoints: &Checkpoints, objects: &[ObjectRef], memory: u64) -> u64 {
    let logs = empty_logs(plan, checkpoints);
    let sections =
        objects.iter().flat_map(|object| &object.sections).filter(|section| logs.contains_key(&section.step));
    let bytes: u64 = sections.map(|section| 2 * section.bytes + section.rows * ENTRY_OVERHEAD as u64).sum();
    bytes.div_ceil(memory.max(FOLD_BYTES_MIN))
}

/// The logs of the run, by name.
fn empty_logs(plan: &Plan, checkpoints: &Checkpoints) -> BTreeMap<String, KeyLog> {
    let log_of = |sink: KeyedSink| match sink.record(&checkpoints.beginning)? {
        KeyRecord::Log(role) => Some((role.name, KeyLog::new(sink.entry_schema(), false))),
        KeyRecord::State => None,
    };
    KeyedSink::all(plan).filter_map(log_of).collect()
}

/// For each log of the run, the last entry that `objects` have of each key in `groups`. A base needs no deletions, because no older
/// entry is left.
pub(super) fn compact_key_logs(
    plan: &Plan,
    checkpoints: &Checkpoints,
    objects: &[ObjectRef],
    groups: &Range<usize>,
    is_base: bool,
) -> Result<Vec<Section>> {
    let mut logs = empty_logs(plan, checkpoints);
    for (object, parts) in parts_of(objects, groups) {
        if !object.sections.iter().any(|section| logs.contains_key(&section.step)) {
            continue;
        }
        for section in object::read(&checkpoints.store, object)? {
            if let Section::State { step, table } = section
                && let Some(log) = logs.get_mut(&step)
            {
                parts.iter().try_for_each(|groups| log.add(table.share(groups)?.rows))?;
            }
        }
    }
    let mut sections = Vec::new();
    for (step, mut log) in logs {
        let entries = log.take_reduced()?;
        let needed = (0..).zip(weights(&entries)).filter(|(_, weight)| !is_base || **weight > 0);
        let table = log.table_of(select_rows(&entries, needed.map(|(row, _)| row).collect())?);
        sections.extend(table.map(|table| Section::State { step, table }));
    }
    Ok(sections)
}
