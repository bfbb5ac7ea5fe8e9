//! Deletes the kept rows that a table no longer has after a TRUNCATE or a new snapshot (ADR 32).
//!
//! The step that keeps the newest rows gets a deletion for each of its keys that has had no row in the epoch of the TRUNCATE, or since the
//! snapshot began. It passes on only what changes, so a row that comes again as it was reaches no later step.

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
use highwater_plan::Action;
use highwater_plan::operator::Output;
use std::collections::HashSet;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_128;

/// Notes the keys that one worker's part of the step gets.
pub(super) struct StaleKeys {
    key: Vec<usize>,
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
            input: Arc::clone(&site.input),
            of_epoch: Vec::new(),
            of_snapshot: site.local.takes_new_snapshot(&source.table).then(HashSet::new),
        })
    }

    pub(super) fn on_batch(&mut self, rows: &Batch) {
        self.of_epoch.push(rows.clone());
    }

    /// Ends the epoch of `reports`, before the operator in `state` does. If they have a reset, the operator gets its deletions.
    pub(super) fn on_epoch(&mut self, reports: &[Report], state: &mut OperatorState) -> Result<()> {
        let rows = std::mem::take(&mut self.of_epoch);
        let reset = reports.iter().filter_map(|report| report.reset).max();
        if reset.is_none() && self.of_snapshot.is_none() {
            return Ok(());
        }
        let mut present = self.of_snapshot.take().filter(|_| reset != Some(Reset::Truncation)).unwrap_or_default();
        for batch in &rows {
            present.extend(self.hashes(batch)?);
        }
        if reset.is_none() {
            self.of_snapshot = Some(present);
            return Ok(());
        }
        let parts = state.parts();
        for part in 0..parts {
            for kept in state.part(part, parts)?.into_iter().filter(|table| table.name == ROWS) {
                let is_stale: BooleanArray =
                    self.hashes(&kept.rows)?.iter().map(|hash| Some(!present.contains(hash))).collect();
                let stale = filter_record_batch(&kept.rows, &is_stale).map_err(from_arrow)?;
                state.operator().on_batch(0, negated(&added(&stale, &self.input)?)?, &mut Output::default())?;
            }
        }
        Ok(())
    }

    fn hashes(&self, rows: &Batch) -> Result<Vec<u128>> {
        let keys = rows.project(&self.key).map_err(from_arrow)?;
        let fields = keys.columns().iter().map(|column| SortField::new(column.data_type().clone())).collect();
        let encoded = RowConverter::new(fields).and_then(|converter| converter.convert_columns(keys.columns()));
        Ok(encoded.map_err(from_arrow)?.iter().map(|key| xxh3_128(key.data())).collect())
    }
}
