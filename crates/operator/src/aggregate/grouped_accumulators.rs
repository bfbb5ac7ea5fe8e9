//! The state of a GROUP BY: groups and their accumulators, updated with rows or with partial results.
//!
//! They are always drained all at once: as results if they are final, as accumulator states if they are to be merged elsewhere. Groups
//! come out in the order in which their keys first came. A window's deltas are increments: partial results that add up to its state.

use arrow::array::ArrayRef;
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{DataType, Schema, SchemaRef};
use highwater_core::batch::{Batch, batch_of, column_bytes, type_name};
use highwater_core::error::{Error, Result};
use highwater_core::state::Table;
use highwater_core::state::dirty::DirtySet;
use highwater_plan::Aggregation;
use highwater_plan::expr::{Accumulators, Groups};
use std::sync::Arc;

/// Groups and accumulators of one window, or of one epoch.
pub struct GroupedAccumulators {
    spec: Arc<Aggregation>,
    groups: Groups,
    accumulators: Accumulators,
    numbers: Vec<usize>,
    unsaved: Unsaved,
}

/// The groups that the next delta has.
enum Unsaved {
    /// No deltas are taken.
    Untracked,
    /// There has been no delta yet. Most windows close before their first, so this costs nothing for a row.
    All,
    Changed(DirtySet),
}

impl GroupedAccumulators {
    /// Makes accumulators without groups.
    pub fn new(spec: &Arc<Aggregation>) -> Result<Self> {
        Ok(GroupedAccumulators {
            groups: Groups::new(spec.key_schema())?,
            accumulators: Accumulators::new(&spec.calls)?,
            spec: Arc::clone(spec),
            numbers: Vec::new(),
            unsaved: Unsaved::Untracked,
        })
    }

    /// Makes accumulators for no rows, with the one group of a GROUP BY without keys. Its results are what SQL defines for no rows,
    /// such as 0 for `count(*)`.
    pub fn of_nothing(spec: &Arc<Aggregation>) -> Result<Self> {
        let mut block = GroupedAccumulators::new(spec)?;
        block.groups.intern(&[], 1, &mut block.numbers)?;
        block.accumulators = spec.empty_group()?;
        Ok(block)
    }

    /// Starts recording changes for [`Self::take_delta`], unless it does already. The present groups count as saved.
    pub fn track(&mut self) -> Result<()> {
        match self.unsaved {
            Unsaved::Untracked if self.is_empty() => self.unsaved = Unsaved::All,
            Unsaved::Untracked => self.mark_saved()?,
            Unsaved::All | Unsaved::Changed(_) => {}
        }
        Ok(())
    }

    fn mark_saved(&mut self) -> Result<()> {
        self.unsaved = Unsaved::Changed(DirtySet::default());
        self.accumulators.begin_increments()
    }

    fn intern(&mut self, keys: &[ArrayRef], rows: usize) -> Result<()> {
        let known = self.groups.len();
        self.groups.intern(keys, rows, &mut self.numbers)?;
        if let Unsaved::Changed(changed) = &mut self.unsaved {
            changed.extend_interned(&self.numbers, known, self.groups.len());
        }
        Ok(())
    }

    /// Adds input rows.
    pub fn update(&mut self, rows: &Batch) -> Result<()> {
        let keys = self.spec.evaluate_keys(rows)?;
        self.intern(&keys, rows.num_rows())?;
        self.accumulators.update(rows, &self.numbers, self.groups.len())
    }

    /// Returns the keys and states of `rows`, each as a partial result of its own. The groups stay as they are.
    pub fn states_of_rows(&mut self, rows: &Batch) -> Result<Drained> {
        let keys = self.spec.evaluate_keys(rows)?;
        Ok(Drained { rows: rows.num_rows(), keys, values: self.accumulators.states_of_rows(rows)? })
    }

    /// The greatest number of rows that a group had in the last update.
    pub fn most_rows_of_a_group(&self) -> usize {
        let mut rows = vec![0; self.len()];
        self.numbers.iter().for_each(|number| rows[*number] += 1);
        rows.into_iter().max().unwrap_or_default()
    }

    /// Adds partial results: key columns and state columns.
    pub fn merge(&mut self, keys: &[ArrayRef], states: &[ArrayRef], rows: usize) -> Result<()> {
        self.intern(keys, rows)?;
        self.accumulators.merge(states, &self.numbers, self.groups.len())
    }

    /// The number of groups.
    pub fn len(&self) -> usize {
        self.groups.len()
    }

    /// True if there are no groups.
    pub fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Memory in use, in bytes.
    pub fn bytes(&self) -> usize {
        let changed = if let Unsaved::Changed(changed) = &self.unsaved { changed.bytes() } else { 0 };
        self.groups.bytes() + self.accumulators.bytes() + changed
    }

    /// Takes the increments of the groups that have changed since the last call. None if there are none.
    pub fn take_delta(&mut self) -> Result<Option<Drained>> {
        let (numbers, values) = match &mut self.unsaved {
            Unsaved::All if !self.groups.is_empty() => {
                let all = Vec::from_iter(0..self.groups.len());
                let states = self.accumulators.states_of(&all)?;
                self.mark_saved()?;
                (all, states)
            }
            Unsaved::Changed(changed) if !changed.numbers().is_empty() => {
                let changed = changed.take();
                let increments = self.accumulators.take_increments(&changed, self.groups.len())?;
                (changed, increments)
            }
            _ => return Ok(None),
        };
        Ok(Some(Drained { rows: numbers.len(), keys: self.groups.keys_of(&numbers)?, values }))
    }

    /// Takes the keys and results; there are no groups afterwards.
    pub fn drain_results(&mut self) -> Result<Drained> {
        self.drain(Accumulators::results)
    }

    /// Takes the keys and accumulator states; there are no groups afterwards.
    pub fn drain_states(&mut self) -> Result<Drained> {
        self.drain(Accumulators::states)
    }

    /// The keys and accumulator states, and the last delta.
    pub fn into_states_and_delta(mut self) -> Result<(Drained, Option<Drained>)> {
        if matches!(self.unsaved, Unsaved::All) {
            return self.drain_states().map(|states| (states.clone(), Some(states)));
        }
        let delta = self.take_delta()?;
        Ok((self.drain_states()?, delta))
    }

    fn drain(&mut self, take: fn(&mut Accumulators) -> Result<Vec<ArrayRef>>) -> Result<Drained> {
        let rows = self.len();
        if let Unsaved::Changed(changed) = std::mem::replace(&mut self.unsaved, Unsaved::Untracked) {
            self.accumulators.end_increments(changed.numbers(), rows)?;
        }
        Ok(Drained { rows, keys: self.groups.drain()?, values: take(&mut self.accumulators)? })
    }
}

/// The drained content of [`GroupedAccumulators`].
#[derive(Clone)]
pub struct Drained {
    /// The number of groups.
    pub rows: usize,
    /// The key columns.
    pub keys: Vec<ArrayRef>,
    /// The results or the accumulator states, in columns.
    pub values: Vec<ArrayRef>,
}

impl Drained {
    /// The size of the columns, in bytes.
    pub fn bytes(&self) -> usize {
        self.keys.iter().chain(&self.values).map(column_bytes).sum()
    }
}

/// As [`Table::into_rows`], for partial results. The width of their sums depends on `expression_errors`, which may have changed.
pub(super) fn restored_partials(table: Table, name: &str, schema: &SchemaRef) -> Result<Batch> {
    let (stored, mut columns, count) = table.rows.clone().into_parts();
    let mut fields = stored.fields().to_vec();
    let is_sum = |of: &DataType| of.is_integer() || of.is_decimal();
    for ((column, field), wanted) in columns.iter_mut().zip(&mut fields).zip(schema.fields()) {
        let (from, to) = (column.data_type(), wanted.data_type());
        if from != to && is_sum(from) && is_sum(to) {
            let out_of_range = |_| {
                Error::invalid(format!("a stored sum is out of range for {}", type_name(to)))
                    .help("SET 'expression_errors' to 'null' again")
            };
            *column = cast_with_options(column, to, &CastOptions { safe: false, ..CastOptions::default() })
                .map_err(out_of_range)?;
            *field = Arc::clone(wanted);
        }
    }
    Table { rows: batch_of(Arc::new(Schema::new(fields)), columns, count)?, ..table }.into_rows(name, schema)
}
