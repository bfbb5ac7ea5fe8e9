//! Deletes the kept rows that a table no longer has after a TRUNCATE or a new snapshot (ADR 32).
//!
//! The step that keeps the newest rows gets a deletion for each of its keys that has had no row in the epoch of the TRUNCATE, or since the
//! snapshot began. It passes on only what changes, so a row that comes again as it was reaches no later step. Columns
//! that tell when or where a row was read would always differ, so rows of a new snapshot are [compared](super::kept_rows) without them.

use super::Site;
use super::kept_rows::{Compared, KeptRows, hashes};
use crate::state::operator_state::OperatorState;
use arrow::array::BooleanArray;
use arrow::compute::filter_record_batch;
use arrow::datatypes::SchemaRef;
use highwater_core::batch::changes::{added, negated};
use highwater_core::batch::{Batch, from_arrow};
use highwater_core::error::Result;
use highwater_core::time::{Report, Reset};
use highwater_operator::changes::upsert::ROWS;
use highwater_plan::Action;
use highwater_plan::operator::Output;
use highwater_start::backfill::dropped_tables::Recovery;
use std::collections::HashSet;
use std::sync::Arc;

/// Notes the keys that one worker's part of the step gets.
pub(super) struct StaleKeys {
    key: Vec<usize>,
    /// None if the step can compare the rows of a snapshot itself: it keeps no values, or nothing but values.
    kept_rows: Option<KeptRows>,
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
        // such rows may have placeholders for their times and positions, so the snapshot has to replace them
        let is_approximated =
            site.local.backfill().converted.get(&from).is_some_and(|table| table.recovery == Recovery::Approximated);
        source.source.log().map(|_| StaleKeys {
            key: key.clone(),
            kept_rows: KeptRows::of(site)
                .filter(|_| !source.has_only_values() && !source.source.keeps_only_keys() && !is_approximated),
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
        self.kept_rows.is_some() && self.of_snapshot.is_some()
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
            let Compared { completed, others } = match self.kept_rows.as_ref().filter(|_| reset.is_none()) {
                Some(kept_rows) => kept_rows.compare(batch, state.operator())?,
                None => Compared { completed: None, others: batch.clone() },
            };
            for rows in completed.into_iter().chain([others]) {
                state.operator().on_batch(0, rows, &mut Output::default())?;
            }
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
}

/// Passes the restored rows in `state` to the source before `site`, if that keeps an [index](highwater_connector::log::RowIndex) of them.
pub(super) fn restore_row_index(site: &Site, state: &mut OperatorState) -> Result<()> {
    let steps = &site.local.plan.steps;
    let Action::Source(step) = &steps[steps[site.id].inputs[0].from].action else { return Ok(()) };
    let Some(index) = step.source.row_index().filter(|_| !site.local.takes_new_snapshot(&step.table)) else {
        return Ok(());
    };
    let parts = state.parts();
    for part in 0..parts {
        for kept in state.part(part, parts)?.into_iter().filter(|table| table.name == ROWS) {
            index.restore(&added(&kept.rows, &site.input)?)?;
        }
    }
    index.finish_restore(site.local.context.workers);
    Ok(())
}

/// The `rows` whose `columns` have none of the `known` hashes.
fn without(rows: &Batch, columns: &[usize], known: &HashSet<u128>) -> Result<Batch> {
    let is_unknown: BooleanArray = hashes(rows, columns)?.iter().map(|hash| Some(!known.contains(hash))).collect();
    filter_record_batch(rows, &is_unknown).map_err(from_arrow)
}
