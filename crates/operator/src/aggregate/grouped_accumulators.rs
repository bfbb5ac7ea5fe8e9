//! The state of a GROUP BY: groups and their accumulators, updated with rows or with partial results.
//!
//! They are always drained all at once: as results if they are final, as accumulator states if they are to be merged elsewhere. Groups
//! come out in the order in which their keys first came.

use arrow::array::ArrayRef;
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{DataType, Schema, SchemaRef};
use highwater_core::batch::{Batch, batch_of, type_name};
use highwater_core::error::{Error, Result};
use highwater_core::state::Table;
use highwater_plan::Aggregation;
use highwater_plan::expr::{Accumulators, Groups};
use std::sync::Arc;

/// Groups and accumulators of one window, or of one epoch.
pub struct GroupedAccumulators {
    spec: Arc<Aggregation>,
    groups: Groups,
    accumulators: Accumulators,
    numbers: Vec<usize>,
}

impl GroupedAccumulators {
    /// Makes accumulators without groups.
    pub fn new(spec: &Arc<Aggregation>) -> Result<Self> {
        Ok(GroupedAccumulators {
            groups: Groups::new(spec.key_schema())?,
            accumulators: Accumulators::new(&spec.calls)?,
            spec: Arc::clone(spec),
            numbers: Vec::new(),
        })
    }

    /// Makes accumulators for no rows, with the one group of a GROUP BY without keys. Its results are what SQL defines for no rows,
    /// such as 0 for `count(*)`.
    pub fn of_nothing(spec: &Arc<Aggregation>) -> Result<Self> {
        let mut block = GroupedAccumulators::new(spec)?;
        block.groups.intern(&[], 1, &mut block.numbers)?;
        block.accumulators.add_empty_group(&spec.input)?;
        Ok(block)
    }

    /// Adds input rows.
    pub fn update(&mut self, rows: &Batch) -> Result<()> {
        let keys = self.spec.evaluate_keys(rows)?;
        self.groups.intern(&keys, rows.num_rows(), &mut self.numbers)?;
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
        self.groups.intern(keys, rows, &mut self.numbers)?;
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
        self.groups.bytes() + self.accumulators.bytes()
    }

    /// Takes the keys and results; there are no groups afterwards.
    pub fn drain_results(&mut self) -> Result<Drained> {
        let rows = self.len();
        Ok(Drained { rows, keys: self.groups.drain()?, values: self.accumulators.results()? })
    }

    /// Takes the keys and accumulator states; there are no groups afterwards.
    pub fn drain_states(&mut self) -> Result<Drained> {
        let rows = self.len();
        Ok(Drained { rows, keys: self.groups.drain()?, values: self.accumulators.states()? })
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
