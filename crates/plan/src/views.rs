//! Queries of a running pipeline's materialized views. The runtime runs them; the front end that made the plan translates them.

use crate::{Connectors, Plan, SortColumn, compared};
use arrow::compute::concat_batches;
use arrow::datatypes::{Schema, SchemaRef};
use arrow::row::{RowConverter, SortField};
use highwater_core::batch::{Batch, batch_of, from_arrow, take_rows};
use highwater_core::error::{Error, Result};
use std::sync::Arc;

/// Translates queries of views. `views` are given by name and schema.
pub trait ViewPlanner: Send + Sync {
    /// Plans the query `sql`. `connectors` must have a source for each view that is read, and the sink.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](highwater_core::error::ErrorKind::Invalid) for a wrong query, with the place in its text.
    fn plan(&self, sql: &str, views: &[(String, SchemaRef)], connectors: &dyn Connectors) -> Result<ViewQuery>;

    /// A field for each placeholder in `sql` whose type follows from its context. A wrong query has none: its errors are reported
    /// when it is planned with values.
    fn parameters(&self, sql: &str, views: &[(String, SchemaRef)], connectors: &dyn Connectors) -> Schema;

    /// If `text` is only the name of a view: that name, and the query for all its rows.
    fn whole_view(&self, text: &str) -> Option<(String, String)>;
}

/// A planned query of views.
pub struct ViewQuery {
    /// The steps. The only sink takes the rows of the result, unsorted. After the result's columns they have those to sort by.
    pub plan: Plan,
    /// The names of the result's columns.
    pub columns: Vec<String>,
    /// The order of the result. Rows that are equal in it are sorted by all columns.
    pub order: Vec<SortColumn>,
    /// Number of rows that are skipped in that order (`OFFSET`).
    pub skip: usize,
    /// Row limit after that (`LIMIT`).
    pub limit: Option<usize>,
}

impl ViewQuery {
    /// The columns of the result.
    pub fn schema(&self) -> Result<Schema> {
        let named = self.sink_schema()?.fields().iter().zip(&self.columns);
        Ok(Schema::new(named.map(|(field, name)| field.as_ref().clone().with_name(name)).collect::<Vec<_>>()))
    }

    /// The result, from the `rows` that the sink was given. Unless it is `sorted`, they stay in their order.
    pub fn arranged(&self, rows: &[Batch], sorted: bool) -> Result<Batch> {
        let schema = self.sink_schema()?;
        let rows = concat_batches(schema, rows).map_err(from_arrow)?;
        let width = self.columns.len();
        let mut order: Vec<u32> = (0..rows.num_rows() as u32).collect();
        if sorted && width > 0 && !order.is_empty() {
            let (columns, fields): (Vec<_>, Vec<_>) = compared(&self.order, width, &[])
                .into_iter()
                .map(|(column, options)| {
                    let field = SortField::new_with_options(schema.field(column).data_type().clone(), options);
                    (Arc::clone(rows.column(column)), field)
                })
                .unzip();
            let converter = RowConverter::new(fields).map_err(from_arrow)?;
            let keys = converter.convert_columns(&columns).map_err(from_arrow)?;
            order.sort_unstable_by(|a, b| keys.row(*a as usize).cmp(&keys.row(*b as usize)));
        }
        let selected: Vec<u32> = order.into_iter().skip(self.skip).take(self.limit.unwrap_or(usize::MAX)).collect();
        let count = selected.len();
        let visible = take_rows(&rows, selected)?.columns()[..width].to_vec();
        batch_of(Arc::new(self.schema()?), visible, count)
    }

    /// The schema of the rows that the sink takes: the result's columns, and those to sort by.
    fn sink_schema(&self) -> Result<&SchemaRef> {
        let (sink, _) = self.plan.sinks().next().ok_or_else(|| Error::internal("an answer goes nowhere"))?;
        Ok(&self.plan.steps[sink].schema)
    }
}
