//! Key logs: write-only state with the keys that a sink has, for sinks whose keys are not those of another state (ADR 48).
//!
//! An entry is a key and a weight, which is positive if the key was written and negative if it was deleted. The last entry of a key decides.
//! A run never restores its log, so only the entries since the last checkpoint are in memory.

use super::restore_point::Checkpoints;
use crate::backfill::roles::KeyRecord;
use crate::backfill::sink_keys::KeyedSink;
use crate::steps::kept_rows::hashes;
use arrow::compute::concat_batches;
use arrow::datatypes::SchemaRef;
use highwater_checkpoint::decide::parts_of;
use highwater_checkpoint::object::{self, ObjectRef, Section};
use highwater_core::batch::changes::{consolidated, weights};
use highwater_core::batch::{BATCH_ROWS, Batch, from_arrow, select_rows, with_schema};
use highwater_core::error::Result;
use highwater_core::state::{Delta, Table};
use highwater_plan::Plan;
use highwater_plan::operator::{Operator, Output};
use std::collections::{BTreeMap, HashSet};
use std::ops::Range;

/// Name of the table in a delta.
const TABLE: &str = "keys";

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
}

impl KeyLog {
    pub(crate) fn new(schema: SchemaRef, sums_weights: bool) -> Self {
        KeyLog { schema, sums_weights, entries: Vec::new(), rows: 0, reduced_rows: 0 }
    }

    fn add(&mut self, entries: Batch) -> Result<()> {
        self.rows += entries.num_rows();
        self.entries.push(with_schema(entries, &self.schema)?);
        // reducing at each doubling bounds the memory by the number of keys, at a constant cost for each entry
        if self.rows > 2 * self.reduced_rows + BATCH_ROWS {
            let reduced = self.take_reduced()?;
            self.rows = reduced.num_rows();
            self.reduced_rows = self.rows;
            self.entries.push(reduced);
        }
        Ok(())
    }

    /// Removes all entries, and returns at most one for each key.
    fn take_reduced(&mut self) -> Result<Batch> {
        let entries = std::mem::take(&mut self.entries);
        self.rows = 0;
        self.reduced_rows = 0;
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

impl Operator for KeyLog {
    fn on_batch(&mut self, entries: Batch, _: &mut Output) -> Result<()> {
        self.add(entries)
    }

    fn delta(&mut self) -> Result<Delta> {
        let entries = self.take_reduced()?;
        Ok(self.table_of(entries).into_iter().collect())
    }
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
    let mut logs = BTreeMap::new();
    for sink in KeyedSink::all(plan) {
        if let Some(KeyRecord::Log(role)) = sink.record(&checkpoints.beginning) {
            logs.insert(role.name, KeyLog::new(sink.entry_schema(), false));
        }
    }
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
