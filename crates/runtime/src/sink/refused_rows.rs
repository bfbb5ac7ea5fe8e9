//! Removes the rows that a sink would refuse from its input, and makes bad records of them.
//!
//! This happens before the sink and in the row's own epoch, so a checkpoint has either the row's dead letter or the input from which
//! it is made again. No state is kept: a retraction is refused for the same reason as its row, and makes no second dead letter.

use super::row_check::RowCheck;
use super::takes_insertions_only;
use crate::steps::Site;
use crate::steps::failing_rows::{bad_record, report_bad_records};
use arrow::array::{ArrayRef, StringArray, new_null_array};
use arrow::compute::cast;
use arrow::datatypes::SchemaRef;
use highwater_connector::Changes;
use highwater_core::batch::changes::{negated, weights};
use highwater_core::batch::display::values_of;
use highwater_core::batch::{Batch, batch_of, blank_column, from_arrow};
use highwater_core::error::{Error, Result};
use highwater_operator::transform::insertions;
use highwater_plan::{Action, Plan, SinkStep, StepId, stateless_inputs, upstream};
use std::sync::Arc;
use tracing::warn;

/// Screens the input of one sink on one worker.
pub(crate) struct RefusedRows {
    site: Site,
    sink: SinkStep,
    check: RowCheck,
    /// The source as whose bad records the rows count. `None` for a dead letter table, whose rows are shortened instead.
    pub source: Option<StepId>,
    /// Set if the input has weights, but only insertions are written: the columns without the weight.
    only_insertions: Option<SchemaRef>,
}

impl RefusedRows {
    /// The screen for the `sink` at `site`; none if a refused row ends the run, or if the sources find it.
    pub fn of(sink: &SinkStep, site: Site) -> Result<Option<Self>> {
        let local = &site.local;
        let plan = &local.plan;
        let mut source = plan.source_of_refused_rows(site.id);
        let has_skip_flag = local.beginning().skip_refused;
        if source.is_none() && has_skip_flag && !plan.is_behind_dead_letters(site.id) {
            source = plan.sources_of(site.id).first().copied();
        }
        let from = plan.steps[site.id].inputs[0].from;
        if source.is_none() && !emits_only_dead_letters(plan, from) {
            return Ok(None);
        }
        let check = match local.mode.recorded() {
            Some(_) => RowCheck::offline(plan, site.id),
            None => RowCheck::open(plan, site.id, &local.context)?,
        };
        let only_insertions =
            takes_insertions_only(plan, from, sink) && !local.backfill().corrected.contains_key(&site.id);
        let only_insertions = only_insertions.then(|| Arc::clone(&plan.steps[from].schema));
        Ok(Some(RefusedRows { site, sink: sink.clone(), check, source, only_insertions }))
    }

    /// The changes that the sink gets for `batch`, in order, and the dead letters of the refused rows.
    pub fn split(&self, batch: Batch) -> Result<[Vec<Batch>; 2]> {
        let mut passed = Vec::new();
        let mut refused = Vec::new();
        let mut open = vec![batch];
        while let Some(rows) = open.pop() {
            let Some(error) = self.refusal(&rows)? else {
                passed.push(rows);
                continue;
            };
            if rows.num_rows() > 1 {
                let middle = self.middle(&rows);
                open.extend([rows.slice(middle, rows.num_rows() - middle), rows.slice(0, middle)]);
            } else if self.source.is_none() {
                passed.push(self.without_record(&rows, &error)?);
            } else {
                let deletion = self.deletion(&rows)?;
                // nothing is lost with a retraction if its key is deleted anyway, or if its row was never written
                let is_harmless =
                    self.is_retraction(&rows, 0) && (deletion.is_some() || self.refusal(&negated(&rows)?)?.is_some());
                if !is_harmless {
                    refused.push(bad_record(&self.site, &rows, &self.check.name_row(&rows, error)));
                }
                passed.extend(deletion);
            }
        }
        let (Some(source), Some(first)) = (self.source, refused.first()) else { return Ok([passed, Vec::new()]) };
        let letters = report_bad_records(&self.site, source, &refused)?;
        if letters.is_empty() {
            warn!(
                table = self.sink.table,
                rows = refused.len(),
                first = first.reason,
                "skipped rows that the sink refuses"
            );
        }
        Ok([passed, letters])
    }

    /// The error with which the sink would refuse one of `rows`.
    fn refusal(&self, rows: &Batch) -> Result<Option<Error>> {
        let written = match &self.only_insertions {
            Some(schema) => insertions(rows, schema)?,
            None => rows.clone(),
        };
        Ok(if written.num_rows() == 0 { None } else { self.check.check(&written).err() })
    }

    fn table(&self) -> &SchemaRef {
        &self.site.local.plan.steps[self.site.id].schema
    }

    fn writes_retractions(&self) -> bool {
        self.only_insertions.is_none() && self.site.input.fields().len() > self.table().fields().len()
    }

    fn is_retraction(&self, rows: &Batch, row: usize) -> bool {
        self.writes_retractions() && weights(rows)[row] < 0
    }

    /// The index at which `rows` are halved. The two rows of an update are separated last, since they may become one record.
    fn middle(&self, rows: &Batch) -> usize {
        let half = rows.num_rows() / 2;
        let is_within_update = self.is_retraction(rows, half - 1) && !self.is_retraction(rows, half);
        half + usize::from(is_within_update && rows.num_rows() > 2)
    }

    /// A deletion of the key of the refused `row`, if the sink accepts one. Without it a keyed sink would keep an outdated value.
    fn deletion(&self, row: &Batch) -> Result<Option<Batch>> {
        if self.sink.sink.changes() != Changes::Keyed || !self.writes_retractions() {
            return Ok(None);
        }
        let mut deletion = if self.is_retraction(row, 0) { row.clone() } else { negated(row)? };
        if self.sink.sink.deletes_by_key_alone() && self.refusal(&deletion)?.is_some() {
            for column in (0..self.table().fields().len()).filter(|column| !self.sink.key.contains(column)) {
                deletion = self.without_value(&deletion, column)?;
            }
        }
        Ok(self.refusal(&deletion)?.is_none().then_some(deletion))
    }

    /// The dead `letter` without the record for which its table refuses it, and if need be without its headers. If that does not help, the sink ends the run.
    fn without_record(&self, letter: &Batch, error: &Error) -> Result<Batch> {
        let mut letter = letter.clone();
        if let Ok(record) = self.table().index_of("record") {
            letter = self.without_value(&letter, record)?;
        }
        if let Ok(headers) = self.table().index_of("headers")
            && self.refusal(&letter)?.is_some()
        {
            letter = self.without_value(&letter, headers)?;
        }
        let Ok(column) = self.table().index_of("reason") else { return Ok(letter) };
        // a reason may quote the record, so it is shortened as well
        let reason = values_of(&letter, 0, column + 1)?.pop().flatten().unwrap_or_default();
        // PostgreSQL stores no NUL character, for which the quoted row may have been refused
        let reason = format!("{reason} (dead letter shortened: {})", error.message()).replace('\0', "\\0");
        let reason = StringArray::from(vec![reason]);
        let noted =
            with_column(&letter, column, cast(&reason, letter.column(column).data_type()).map_err(from_arrow)?)?;
        Ok(if self.refusal(&noted)?.is_none() { noted } else { letter })
    }

    /// `row` with NULL in `column`, or with a blank value if the column is NOT NULL.
    fn without_value(&self, row: &Batch, column: usize) -> Result<Batch> {
        let field = row.schema_ref().field(column);
        let is_nullable = field.is_nullable() && self.table().field(column).is_nullable();
        let value =
            if is_nullable { new_null_array(field.data_type(), 1) } else { blank_column(field.data_type(), 1)? };
        with_column(row, column, value)
    }
}

fn with_column(row: &Batch, column: usize, value: ArrayRef) -> Result<Batch> {
    let mut columns = row.columns().to_vec();
    columns[column] = value;
    batch_of(row.schema(), columns, 1)
}

fn emits_only_dead_letters(plan: &Plan, id: StepId) -> bool {
    upstream(&plan.steps, id, stateless_inputs)
        .all(|id| matches!(plan.steps[id].action, Action::Transform(_) | Action::Union | Action::DeadLetters))
}
