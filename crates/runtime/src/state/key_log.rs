//! Key logs: write-only state with the keys that a sink has, for sinks whose keys are not those of another state (ADR 48).
//!
//! An entry is a key and a weight, which is positive if the key was written and negative if it was deleted. The last entry of a key decides.
//! A run never restores its log, so only the entries since the last checkpoint are in memory. If those are many, they are written early,
//! as parts of the next checkpoint.

use crate::context::checkpoints::Checkpoints;
use arrow::array::{ArrayRef, Int64Array, make_array};
use arrow::datatypes::{DataType, Field, FieldRef, Fields, Schema, SchemaRef};
use highwater_checkpoint::decide::parts_of;
use highwater_checkpoint::object::{self, ObjectRef, Section};
use highwater_checkpoint::sink_keys::LAST_RECENT_KEYS;
use highwater_core::batch::changes::weights;
use highwater_core::batch::{Batch, batch_of, bytes_of, from_arrow, select_rows, with_schema};
use highwater_core::error::Result;
use highwater_core::state::{Delta, Table};
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::Plan;
use highwater_plan::expr::Groups;
use highwater_plan::operator::{Operator, Output};
use highwater_start::backfill::roles::KeyRecord;
use highwater_start::backfill::sink_keys::KeyedSink;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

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
    /// Floating-point columns are held as their bits, because a sink may tell -0.0 from 0.0.
    keys: Groups,
    /// The weight of each key.
    weights: Vec<i64>,
}

impl KeyLog {
    pub(crate) fn new(schema: SchemaRef, sums_weights: bool) -> Result<Self> {
        let as_bits = |field: &FieldRef| match field.data_type() {
            DataType::Float32 => Field::new(field.name(), DataType::UInt32, true),
            DataType::Float64 => Field::new(field.name(), DataType::UInt64, true),
            _ => field.as_ref().clone(),
        };
        let key: Fields = schema.fields()[..schema.fields().len() - 1].iter().map(as_bits).collect();
        Ok(KeyLog { schema, sums_weights, keys: Groups::new(Arc::new(Schema::new(key)))?, weights: Vec::new() })
    }

    fn add(&mut self, entries: Batch) -> Result<()> {
        let entries = with_schema(entries, &self.schema)?;
        let keys = reinterpret(entries.columns(), self.keys.schema())?;
        let mut numbers = Vec::new();
        self.keys.intern(&keys, entries.num_rows(), &mut numbers)?;
        self.weights.resize(self.keys.len(), 0);
        for (number, weight) in numbers.into_iter().zip(weights(&entries)) {
            self.weights[number] = if self.sums_weights { self.weights[number] + weight } else { *weight };
        }
        Ok(())
    }

    /// Removes all entries, and returns at most one for each key.
    fn take_reduced(&mut self) -> Result<Batch> {
        let empty = KeyLog::new(Arc::clone(&self.schema), self.sums_weights)?;
        let KeyLog { schema, sums_weights, mut keys, weights } = std::mem::replace(self, empty);
        let count = weights.len();
        let changed: Vec<u32> = (0..count as u32).filter(|key| !sums_weights || weights[*key as usize] != 0).collect();
        if changed.is_empty() {
            return Ok(Batch::new_empty(schema));
        }
        let mut columns = reinterpret(&keys.drain()?, &schema)?;
        columns.push(Arc::new(Int64Array::from(weights)));
        select_rows(&batch_of(schema, columns, count)?, changed)
    }

    /// The memory of the entries, and of the copy that storing them takes.
    fn bytes(&self) -> usize {
        2 * (self.keys.bytes() + size_of_val(self.weights.as_slice()))
    }

    /// The key columns of the entries.
    pub(crate) fn key(&self) -> Vec<usize> {
        (0..self.schema.fields().len() - 1).collect()
    }

    fn table_of(&self, entries: Batch) -> Option<Table> {
        (entries.num_rows() > 0).then(|| Table::new(TABLE, entries, self.key()))
    }
}

/// Gives the leading `columns` the types of the leading fields of `schema`, without changing their bits.
fn reinterpret(columns: &[ArrayRef], schema: &Schema) -> Result<Vec<ArrayRef>> {
    let convert = |(column, field): (&ArrayRef, &FieldRef)| {
        if column.data_type() == field.data_type() {
            return Ok(Arc::clone(column));
        }
        column.to_data().into_builder().data_type(field.data_type().clone()).build().map(make_array).map_err(from_arrow)
    };
    columns.iter().zip(schema.fields()).map(convert).collect()
}

/// The operator of a log.
pub(crate) struct LogWriter {
    pub log: KeyLog,
    /// Limit for the memory of the entries, in bytes.
    pub bytes_max: usize,
    /// In a log of recent keys, the number of entries that may still be stored.
    pub room: Option<u64>,
    /// Set when no room is left, so that no further keys are sent to the log.
    pub is_full: Arc<AtomicBool>,
    /// Stores a table as a part, for the checkpoint at or after an epoch.
    pub write_part: Box<dyn FnMut(Table, Epoch) -> Result<()> + Send>,
    /// The epoch after the last complete one, and at least the first of the run.
    pub open_epoch: Epoch,
}

impl LogWriter {
    fn limit_memory(&mut self) -> Result<()> {
        if self.log.bytes() <= self.bytes_max {
            return Ok(());
        }
        let entries = self.log.take_reduced()?;
        if footprint(&entries) <= self.bytes_max / 4 {
            return self.log.add(entries);
        }
        self.table_to_store(entries).map_or(Ok(()), |table| (self.write_part)(table, self.open_epoch))
    }

    fn table_to_store(&mut self, entries: Batch) -> Option<Table> {
        self.room = self.room.map(|room| room.saturating_sub(entries.num_rows() as u64));
        self.is_full.store(self.room == Some(0), Ordering::Relaxed);
        let name = if self.room == Some(0) { LAST_RECENT_KEYS } else { TABLE };
        (entries.num_rows() > 0).then(|| Table::new(name, entries, self.log.key()))
    }
}

impl Operator for LogWriter {
    fn on_batch(&mut self, entries: Batch, _: &mut Output) -> Result<()> {
        if self.room == Some(0) {
            return Ok(());
        }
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
        Ok(self.table_to_store(entries).into_iter().collect())
    }
}

fn footprint(entries: &Batch) -> usize {
    bytes_of([entries]) + entries.num_rows() * ENTRY_OVERHEAD
}

/// The number of passes in which the logs in `objects` can be folded within `memory` bytes. Logs do not spill, so unlike other deltas
/// they may be much larger than the memory.
pub(super) fn passes_for_key_logs(
    plan: &Plan,
    checkpoints: &Checkpoints,
    objects: &[ObjectRef],
    memory: u64,
) -> Result<u64> {
    let logs = empty_logs(plan, checkpoints)?;
    let sections =
        objects.iter().flat_map(|object| &object.sections).filter(|section| logs.contains_key(&section.step));
    let bytes: u64 = sections.map(|section| 2 * section.bytes + section.rows * ENTRY_OVERHEAD as u64).sum();
    Ok(bytes.div_ceil(memory.max(FOLD_BYTES_MIN)))
}

/// The logs of the run, by name.
fn empty_logs(plan: &Plan, checkpoints: &Checkpoints) -> Result<BTreeMap<String, KeyLog>> {
    let log_of = |sink: KeyedSink| match checkpoints.beginning.key_record(&sink)? {
        KeyRecord::Log(role) => Some(KeyLog::new(sink.entry_schema(), false).map(|log| (role.name, log))),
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
    let mut logs = empty_logs(plan, checkpoints)?;
    for (object, parts) in parts_of(objects, groups) {
        let tables = object::read_states(&checkpoints.store, object, &|state| logs.contains_key(state))?;
        for (state, table) in tables {
            if let Some(log) = logs.get_mut(&state) {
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
