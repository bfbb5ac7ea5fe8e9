//! Deletes the kept rows that a table no longer has after a TRUNCATE or a new snapshot (ADR 32).
//!
//! The step that keeps the newest rows gets a deletion for each of its keys that has had no row in the epoch of the TRUNCATE, or since the
//! snapshot began. It passes on only what changes, so a row that comes again as it was reaches no later step. Columns
//! that tell when or where a row was read would always differ, so rows of a new snapshot are compared without them here.

use super::Site;
use crate::spill::operator_state::OperatorState;
use arrow::array::BooleanArray;
use arrow::compute::filter_record_batch;
use arrow::datatypes::SchemaRef;
use arrow::row::{RowConverter, SortField};
use highwater_core::batch::changes::{added, negated};
use highwater_core::batch::{Batch, from_arrow};
use highwater_core::error::Result;
use highwater_core::time::{Report, Reset};
use highwater_operator::changes::upsert::ROWS;
use highwater_plan::operator::Output;
use highwater_plan::{Action, SourceStep};
use std::collections::HashSet;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_128;

/// Notes the keys that one worker's part of the step gets.
pub(super) struct StaleKeys {
    key: Vec<usize>,
    /// The columns that have a row's values, if they are kept and there are others.
    values: Option<Vec<usize>>,
    /// The columns of the step's input, with the weight.
    input: SchemaRef,
    /// The rows of the open epoch.
    of_epoch: Vec<Batch>,
    /// Hashes of the keys of earlier epochs, while a new snapshot is read. No checkpoint is taken meanwhile.
    of_snapshot: Option<HashSet<u128>>,
}

impl StaleKeys {
    /// None unless the step at `site` keeps the newest rows of a database's table.
    pub(super) fn of(site: &Site) -> Option<Self> {
        let steps = &site.local.plan.steps;
        let Action::Upsert { key, .. } = &steps[site.id].action else { return None };
        let from = steps[site.id].inputs[0].from;
        let Action::Source(source) = &steps[from].action else { return None };
        site.local.logs.number_of(from).map(|_| StaleKeys {
            key: key.clone(),
            values: Some(value_columns(source))
                .filter(|values| values.len() < steps[from].schema.fields().len() && !source.source.keeps_only_keys()),
            input: Arc::clone(&site.input),
            of_epoch: Vec::new(),
            of_snapshot: site.local.takes_new_snapshot(&source.table).then(HashSet::new),
        })
    }

    /// Notes `rows`. Returns them, unless they wait for the end of their epoch, which tells whether they are of a snapshot.
    pub(super) fn on_batch(&mut self, rows: Batch) -> Option<Batch> {
        self.of_epoch.push(rows.clone());
        (!self.holds_rows()).then_some(rows)
    }

    fn holds_rows(&self) -> bool {
        self.values.is_some() && self.of_snapshot.is_some()
    }

    /// Ends the epoch of `reports`, before the operator in `state` does. If they have a reset, the operator gets its deletions.
    pub(super) fn on_epoch(&mut self, reports: &[Report], state: &mut OperatorState) -> Result<()> {
        let rows = std::mem::take(&mut self.of_epoch);
        let reset = reports.iter().filter_map(|report| report.reset).max();
        if reset.is_none() && self.of_snapshot.is_none() {
            return Ok(());
        }
        for batch in rows.iter().filter(|_| self.holds_rows()) {
            // changes are read from the epoch of the reset on
            let passed = if reset.is_none() { self.without_unchanged(batch, state)? } else { batch.clone() };
            state.operator().on_batch(0, passed, &mut Output::default())?;
        }
        let mut present = self.of_snapshot.take().filter(|_| reset != Some(Reset::Truncation)).unwrap_or_default();
        for batch in &rows {
            present.extend(hashes(batch, &self.key)?);
        }
        if reset.is_none() {
            self.of_snapshot = Some(present);
            return Ok(());
        }
        let parts = state.parts();
        for part in 0..parts {
            for kept in state.part(part, parts)?.into_iter().filter(|table| table.name == ROWS) {
                let stale = without(&kept.rows, &self.key, &present)?;
                state.operator().on_batch(0, negated(&added(&stale, &self.input)?)?, &mut Output::default())?;
            }
        }
        Ok(())
    }

    /// The `rows` of a snapshot whose values are not those of their keys' kept rows.
    fn without_unchanged(&self, rows: &Batch, state: &mut OperatorState) -> Result<Batch> {
        let kept = state.operator().rows_of_keys(&rows.project(&self.key).map_err(from_arrow)?)?;
        let (Some(kept), Some(values)) = (kept, &self.values) else { return Ok(rows.clone()) };
        without(rows, values, &hashes(&kept, values)?.into_iter().collect())
    }
}

/// The columns of `source` that depend neither on the time of a change, nor on the clock, nor on the position.
fn value_columns(source: &SourceStep) -> Vec<usize> {
    let (times, clock) = (source.source.change_time_columns(), source.source.schema().fields().len());
    let is_value = |column: &usize| {
        let mut inputs = Vec::new();
        source.columns[*column].collect_columns(&mut inputs);
        source.key.contains(column) || !inputs.iter().any(|input| *input == clock || times.contains(input))
    };
    (0..source.columns.len()).filter(is_value).collect()
}

/// The `rows` whose `columns` have none of the `known` hashes.
fn without(rows: &Batch, columns: &[usize], known: &HashSet<u128>) -> Result<Batch> {
    let is_unknown: BooleanArray = hashes(rows, columns)?.iter().map(|hash| Some(!known.contains(hash))).collect();
    filter_record_batch(rows, &is_unknown).map_err(from_arrow)
}

fn hashes(rows: &Batch, columns: &[usize]) -> Result<Vec<u128>> {
    let rows = rows.project(columns).map_err(from_arrow)?;
    let fields = rows.columns().iter().map(|column| SortField::new(column.data_type().clone())).collect();
    let encoded = RowConverter::new(fields).and_then(|converter| converter.convert_columns(rows.columns()));
    Ok(encoded.map_err(from_arrow)?.iter().map(|row| xxh3_128(row.data())).collect())
}
