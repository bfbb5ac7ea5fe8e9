//! The source of a query: it streams the needed columns of a view, and uses an index where a WHERE allows that.

use crate::materialized::index::Keys;
use crate::materialized::scan::Scan;
use crate::materialized::view_rows::ViewRows;
use crate::metrics::Metrics;
use crate::views::ViewInfo;
use arrow::array::{ArrayRef, Scalar};
use arrow::compute::filter_record_batch;
use arrow::compute::kernels::cmp::eq;
use arrow::datatypes::SchemaRef;
use highwater_connector::{Context, Polled, Source, Split, SplitStart};
use highwater_core::batch::{BATCH_ROWS, Batch, batch_of, from_arrow};
use highwater_core::error::Result;
use highwater_plan::expr::{AllowedValues, Expr};
use highwater_plan::{Action, Plan, SourceStep, StepId, Transform};
use std::sync::Arc;

/// Batches begin small and grow, so that a LIMIT, or the memory limit of very wide results, is reached without computing many more rows.
const FIRST_ROWS: usize = 16;
const GROWTH_FACTOR: usize = 4;

/// The size that is reported for each batch. It ends the source's turn, so the query is checked after every batch.
const BATCH_BYTES: usize = 1 << 24;

/// Lets source `id` of `plan` read those `rows` of `view` that have the `required` value in some columns. `metrics` are those of the query.
pub fn read_view(
    plan: &mut Plan,
    id: StepId,
    view: &ViewInfo,
    rows: &ViewRows,
    required: &AllowedValues,
    metrics: &Arc<Metrics>,
) -> Result<()> {
    let Action::Source(step) = &plan.steps[id].action else { return Ok(()) };
    let schema = step.source.schema();
    let columns = schema.fields().iter().map(|field| view.schema.index_of(field.name()).map_err(from_arrow));
    let mut columns: Vec<usize> = columns.collect::<Result<_>>()?;
    let allowed = allowed_values(plan, id, step).into_iter().map(|(column, values)| (columns[column], values));
    let keys = Keys::of(allowed.chain(required.clone()).collect(), rows.seed())?;
    let mut conditions = Vec::new();
    for (column, value) in required {
        let place = columns.iter().position(|read| read == column).unwrap_or(columns.len());
        if place == columns.len() {
            columns.push(*column);
        }
        conditions.push((place, Scalar::new(Arc::clone(value))));
    }
    // of a small view, a LIMIT chooses the same rows every time
    let limit = subquery_limit(plan, id).filter(|_| rows.count() > BATCH_ROWS);
    let source = Arc::new(ViewSource {
        name: view.name.clone(),
        schema,
        rows: rows.clone(),
        columns,
        keys,
        conditions,
        limit,
        metrics: Arc::clone(metrics),
    });
    plan.steps[id].action = Action::Source(SourceStep { source, ..step.clone() });
    Ok(())
}

/// A view while a query is planned. It has no rows, because a cached plan would keep them alive.
pub struct PlannedSource {
    pub schema: SchemaRef,
    /// The present size of the view, for the order of joins.
    pub rows: Option<u64>,
}

impl Source for PlannedSource {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn bounded(&self) -> bool {
        true
    }

    fn estimated_rows(&self) -> Option<u64> {
        self.rows
    }

    fn splits(&self, _: &Context) -> Result<Vec<String>> {
        Ok(Vec::new())
    }

    fn open(&self, _: &[SplitStart], _: &Context) -> Result<Vec<Box<dyn Split>>> {
        Ok(Vec::new())
    }
}

#[derive(Clone)]
struct ViewSource {
    name: String,
    schema: SchemaRef,
    rows: ViewRows,
    /// The view's columns that are scanned: those of `schema`, then those that only `conditions` need.
    columns: Vec<usize>,
    keys: Option<Keys>,
    /// Places in `columns`, and the values that a row must have there. An index may find other rows, too.
    conditions: Vec<(usize, Scalar<ArrayRef>)>,
    /// The scan ends when this step has emitted so many rows.
    limit: Option<(StepId, u64)>,
    metrics: Arc<Metrics>,
}

impl ViewSource {
    fn select(&self, mut rows: Batch) -> Result<Batch> {
        for (place, value) in &self.conditions {
            let matches = eq(rows.column(*place), value).map_err(from_arrow)?;
            rows = filter_record_batch(&rows, &matches).map_err(from_arrow)?;
        }
        batch_of(Arc::clone(&self.schema), rows.columns()[..self.schema.fields().len()].to_vec(), rows.num_rows())
    }
}

impl Source for ViewSource {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn bounded(&self) -> bool {
        true
    }

    fn splits(&self, _: &Context) -> Result<Vec<String>> {
        Ok(vec![self.name.clone()])
    }

    fn open(&self, _: &[SplitStart], _: &Context) -> Result<Vec<Box<dyn Split>>> {
        let scan = self.rows.scan(&self.columns, self.keys.clone());
        Ok(vec![Box::new(ViewSplit { source: self.clone(), scan, rest: None, position: 0 })])
    }
}

struct ViewSplit {
    source: ViewSource,
    scan: Scan,
    /// The rows of the last scanned batch that were not emitted yet.
    rest: Option<Batch>,
    position: usize,
}

impl Split for ViewSplit {
    fn poll(&mut self, rows_max: usize) -> Result<Polled> {
        if self.source.limit.is_some_and(|(step, rows)| self.source.metrics.rows_out(step) >= rows) {
            return Ok(Polled::Ended);
        }
        let next = self.rest.take().map(Ok).or_else(|| self.scan.next().map(|rows| self.source.select(rows?)));
        let Some(mut rows) = next.transpose()? else { return Ok(Polled::Ended) };
        let count = (self.position * GROWTH_FACTOR).max(FIRST_ROWS).min(rows_max.max(1));
        if rows.num_rows() > count {
            self.rest = Some(rows.slice(count, rows.num_rows() - count));
            rows = rows.slice(0, count);
        }
        self.position += rows.num_rows();
        Ok(Polled::Rows { rows, bytes: BATCH_BYTES })
    }

    fn position(&self) -> u64 {
        self.position as u64
    }

    fn place(&self, _: usize) -> String {
        format!("view \"{}\"", self.source.name)
    }
}

/// The step that reads step `id`, if there is exactly one.
fn only_reader(plan: &Plan, id: StepId) -> Option<StepId> {
    let reads = |reader: &StepId| plan.steps[*reader].inputs.iter().any(|input| input.from == id);
    let mut readers = (0..plan.steps.len()).filter(reads);
    readers.next().filter(|_| readers.next().is_none())
}

/// If the rows of step `id` go only through filters and projections to a LIMIT without an order: its input, and its number of rows.
fn subquery_limit(plan: &Plan, id: StepId) -> Option<(StepId, u64)> {
    let reader = only_reader(plan, id)?;
    match &plan.steps[reader].action {
        Action::Transform(_) => subquery_limit(plan, reader),
        Action::Earliest(first) if first.keys.is_empty() && first.order.is_empty() => Some((id, first.limit as u64)),
        _ => None,
    }
}

/// The values that the filters behind source `id` allow in the columns of its connector. None if another step reads it, too.
fn allowed_values(plan: &Plan, id: StepId, source: &SourceStep) -> AllowedValues {
    let Some(Action::Transform(stages)) = only_reader(plan, id).map(|reader| &plan.steps[reader].action) else {
        return AllowedValues::new();
    };
    let mut origins: Vec<Option<usize>> = source.columns.iter().map(Expr::as_column).collect();
    let origin = |origins: &[Option<usize>], column: usize| origins.get(column).copied().flatten();
    let (mut schema, mut allowed) = (&plan.steps[id].schema, AllowedValues::new());
    for stage in stages {
        match &stage.transform {
            Transform::Filter(keep) => {
                let found = keep.allowed_values(schema).into_iter();
                allowed.extend(found.filter_map(|(column, values)| Some((origin(&origins, column)?, values))));
            }
            Transform::Project(values) => {
                origins = values.iter().map(|value| origin(&origins, value.as_column()?)).collect();
            }
            Transform::Unnest { .. } | Transform::AssignWindows { .. } => break,
        }
        schema = &stage.schema;
    }
    allowed
}
