//! Stateless stages, fused: filter, project, unnest, assign windows.
//!
//! Stages hold no rows back and have no state. On an updating stream the weight stays the last column through all of them.

mod hoist;

pub use highwater_core::batch::with_weight;

use crate::aggregate::panes::pane_runs;
use crate::event_time::event_times;
use arrow::array::{Array, ArrayRef, AsArray, Int64Array, ListArray, TimestampMicrosecondArray, UInt32Array};
use arrow::compute::{FilterBuilder, take};
use arrow::datatypes::{Schema, SchemaRef};
use highwater_core::batch::{BATCH_ROWS, Batch, WEIGHT, batch_of, from_arrow, take_rows};
use highwater_core::error::{Error, Result};
use highwater_plan::expr::{Expr, allowance};
use highwater_plan::operator::{Operator, Output};
use highwater_plan::{Position, Stage, Transform, Windows};
use std::cell::OnceCell;
use std::sync::Arc;

/// Number of rows processed at a time if each may become several, so that their output stays in the processor's cache.
const ROWS_TO_UNNEST: usize = BATCH_ROWS / 8;

/// The operator that runs the stages of one step.
pub struct Transforms {
    stages: Vec<Stage>,
    /// `stages` with invariant expressions hoisted out of UNNEST; a batch for which they fail falls back to `stages`. Built on the first
    /// batch, which supplies the input schema.
    hoisted: OnceCell<Option<Vec<Stage>>>,
    updating: bool,
    rows_at_a_time: usize,
}

impl Transforms {
    /// Makes an operator that runs `stages` in order. If the input is `updating`, its last column is the weight, and so is the output's.
    pub fn new(stages: &[Stage], updating: bool) -> Self {
        let grows = |stage: &Stage| match stage.transform {
            Transform::Unnest { .. } => true,
            Transform::AssignWindows { windows, .. } => windows.overlap(),
            Transform::Filter(_) | Transform::Project(_) => false,
        };
        Transforms {
            stages: if updating { weighted(stages) } else { stages.to_vec() },
            hoisted: OnceCell::new(),
            updating,
            rows_at_a_time: if stages.iter().any(grows) { ROWS_TO_UNNEST } else { usize::MAX },
        }
    }

    fn pass(&self, rows: Batch, out: &mut Output) -> Result<()> {
        let hoisted = self.hoisted.get_or_init(|| match self.updating {
            true => hoist::hoisted(&unweighted(&self.stages), rows.schema_ref()).map(|stages| weighted(&stages)),
            false => hoist::hoisted(&self.stages, rows.schema_ref()),
        });
        let passed = allowance::keeping_only_result(|| match hoisted {
            Some(hoisted) => run_all(hoisted, rows.clone()).or_else(|_| run_all(&self.stages, rows)),
            None => run_all(&self.stages, rows),
        });
        passed?.into_iter().for_each(|rows| out.push(rows));
        Ok(())
    }
}

fn weighted(stages: &[Stage]) -> Vec<Stage> {
    stages.iter().map(|stage| Stage { schema: with_weight(&stage.schema), ..stage.clone() }).collect()
}

fn unweighted(stages: &[Stage]) -> Vec<Stage> {
    let without = |schema: &Schema| Arc::new(Schema::new(&schema.fields()[..schema.fields().len() - 1]));
    stages.iter().map(|stage| Stage { schema: without(&stage.schema), ..stage.clone() }).collect()
}

/// The output of `stages`; None if no row gets to the last one.
fn run_all(stages: &[Stage], mut rows: Batch) -> Result<Option<Batch>> {
    for (index, stage) in stages.iter().enumerate() {
        if rows.num_rows() == 0 {
            return Ok(None);
        }
        rows = run(stage, stages.get(index + 1), rows)?;
    }
    Ok(Some(rows))
}

/// Adds a weight of 1 to rows of an append-only stream. The field is the output's schema, which includes the weight.
pub struct AddWeights(pub SchemaRef);

impl Operator for AddWeights {
    fn on_batch(&mut self, batch: Batch, out: &mut Output) -> Result<()> {
        out.push(highwater_core::batch::changes::added(&batch, &self.0)?);
        Ok(())
    }
}

impl Operator for Transforms {
    fn on_batch(&mut self, batch: Batch, out: &mut Output) -> Result<()> {
        let count = batch.num_rows();
        (0..count)
            .step_by(self.rows_at_a_time)
            .try_for_each(|from| self.pass(batch.slice(from, self.rows_at_a_time.min(count - from)), out))
    }
}

fn run(stage: &Stage, next: Option<&Stage>, rows: Batch) -> Result<Batch> {
    match &stage.transform {
        Transform::Filter(keep) => filter(keep, next, rows),
        Transform::Project(columns) => {
            let mut values = columns.iter().map(|column| column.evaluate(&rows)).collect::<Result<Vec<_>>>()?;
            if values.len() < stage.schema.fields().len() {
                values.extend(rows.columns().last().cloned()); // the weight
            }
            // with 'expression_errors' = 'null', an overflow can put a NULL into a non-nullable column
            let mut results = columns.iter().zip(&values).zip(stage.schema.fields());
            if let Some(((column, _), _)) =
                results.find(|((_, value), field)| !field.is_nullable() && value.null_count() > 0)
            {
                let error = Error::data(format!(
                    "expression {column} has failed, and cannot be NULL because its operands cannot"
                ));
                return Err(error.help("guard it with TRY_CAST or NULLIF"));
            }
            batch_of(Arc::clone(&stage.schema), values, rows.num_rows())
        }
        Transform::Unnest { column, numbered } => unnest(stage, rows, *column, *numbered),
        Transform::AssignWindows { time, windows } => assign_windows(stage, rows, *time, *windows),
    }
}

/// Keeps the rows for which `keep` is true. If the `next` stage is a projection, columns that it does not read are only cut to length.
fn filter(keep: &Expr, next: Option<&Stage>, rows: Batch) -> Result<Batch> {
    let Some(Stage { transform: Transform::Project(values), schema }) = next else { return keep.filter(&rows) };
    let mut read = Vec::new();
    values.iter().for_each(|value| value.collect_columns(&mut read));
    if values.len() < schema.fields().len() {
        read.push(rows.num_columns() - 1); // the weight
    }
    let mut kept = FilterBuilder::new(&keep.truth(&rows)?);
    if read.len() > 1 {
        kept = kept.optimize();
    }
    let kept = kept.build();
    let columns = rows.columns().iter().enumerate().map(|(index, column)| {
        if read.contains(&index) { kept.filter(column).map_err(from_arrow) } else { Ok(column.slice(0, kept.count())) }
    });
    batch_of(rows.schema(), columns.collect::<Result<_>>()?, kept.count())
}

/// Emits one row for each element of the list; the other columns are repeated.
fn unnest(stage: &Stage, rows: Batch, column: usize, numbered: bool) -> Result<Batch> {
    let lists = rows.column(column).as_list_opt::<i32>();
    let lists = lists.ok_or_else(|| Error::internal(format!("UNNEST of a {}", rows.column(column).data_type())))?;
    let elements = elements(lists)?;
    let count = elements.len();
    allowance::check(|| {
        let others = rows.columns().iter().enumerate().filter(|(index, _)| *index != column);
        let row_bytes = others.map(|(_, values)| allowance::bytes_of(values)).sum::<u64>() / lists.len().max(1) as u64;
        row_bytes.saturating_mul(count as u64)
    })?;
    let parents = (rows.num_columns() > 1).then(|| parents(lists, count));
    let columns = rows.columns().iter().enumerate().map(|(index, values)| match &parents {
        Some(parents) if index != column => take(values, parents, None).map_err(from_arrow),
        _ => Ok(Arc::clone(&elements)),
    });
    let mut columns = columns.collect::<Result<Vec<_>>>()?;
    if numbered {
        let weight = columns.pop_if(|_| has_weight(&rows));
        let lengths = (0..lists.len()).filter(|&row| lists.is_valid(row)).map(|row| lists.value_length(row) as usize);
        columns.push(Position::new(0, 0, 0).column(lengths.flat_map(|length| 0..length)));
        columns.extend(weight);
    }
    batch_of(Arc::clone(&stage.schema), columns, count)
}

fn has_weight(rows: &Batch) -> bool {
    rows.schema_ref().fields().last().is_some_and(|field| field.name() == WEIGHT)
}

/// The elements of all lists in order, without those that a NULL list may have in the array.
fn elements(lists: &ListArray) -> Result<ArrayRef> {
    let offsets = lists.value_offsets();
    let (first, last) = (offsets[0] as usize, offsets[lists.len()] as usize);
    let hidden = (0..lists.len()).any(|row| lists.is_null(row) && offsets[row] != offsets[row + 1]);
    if !hidden {
        return Ok(lists.values().slice(first, last - first));
    }
    let visible = (0..lists.len())
        .filter(|&row| lists.is_valid(row))
        .flat_map(|row| offsets[row] as u32..offsets[row + 1] as u32);
    take(lists.values(), &UInt32Array::from_iter_values(visible), None).map_err(from_arrow)
}

/// For each element the row of its list.
fn parents(lists: &ListArray, count: usize) -> UInt32Array {
    let mut parents = Vec::with_capacity(count);
    for row in (0..lists.len()).filter(|&row| lists.is_valid(row)) {
        parents.resize(parents.len() + lists.value_length(row) as usize, row as u32);
    }
    UInt32Array::from(parents)
}

/// Adds `window_start`, `window_end` and `window_time`; rows in several windows are repeated, the earliest window first.
fn assign_windows(stage: &Stage, rows: Batch, time: usize, windows: Windows) -> Result<Batch> {
    let times = event_times(rows.column(time))?;
    let (mut starts, mut ends) = (Vec::with_capacity(times.len()), Vec::with_capacity(times.len()));
    let (mut indices, mut spans) = (Vec::new(), Vec::new());
    for (pane, run) in pane_runs(&times, windows) {
        spans.clear();
        spans.extend(windows.covering(pane));
        if let (false, [span]) = (windows.overlap(), spans.as_slice()) {
            starts.resize(run.end, span.start);
            ends.resize(run.end, span.end);
            continue;
        }
        for row in run {
            starts.extend(spans.iter().map(|span| span.start));
            ends.extend(spans.iter().map(|span| span.end));
            indices.resize(ends.len(), row as u32);
        }
    }
    let rows = if windows.overlap() { take_rows(&rows, indices)? } else { rows };
    let window_times = ends.iter().map(|end| end - 1).collect();
    let mut columns = rows.columns().to_vec();
    let weight = columns.pop_if(|_| has_weight(&rows));
    columns
        .extend([starts, ends, window_times].map(|times| Arc::new(TimestampMicrosecondArray::from(times)) as ArrayRef));
    columns.extend(weight);
    batch_of(Arc::clone(&stage.schema), columns, rows.num_rows())
}

/// The added rows of an updating stream, without their weight.
pub fn insertions(rows: &Batch, schema: &SchemaRef) -> Result<Batch> {
    let weights = rows.column(rows.num_columns() - 1).as_primitive::<arrow::datatypes::Int64Type>();
    let zero = Int64Array::new_scalar(0);
    let added = arrow::compute::kernels::cmp::gt(weights, &zero).map_err(from_arrow)?;
    let rows = arrow::compute::filter_record_batch(rows, &added).map_err(from_arrow)?;
    batch_of(Arc::clone(schema), rows.columns()[..rows.num_columns() - 1].to_vec(), rows.num_rows())
}
