//! Queries of a running pipeline's materialized views. The runtime runs them; the front end that made the plan translates them.

mod prepared;

pub use prepared::{KeyConstant, PreparedQuery};

use crate::{Connectors, Plan, SortColumn, compared};
use arrow::compute::concat_batches;
use arrow::datatypes::{Schema, SchemaRef};
use arrow::row::{RowConverter, Rows, SortField};
use highwater_core::batch::{Batch, batch_of, from_arrow, take_rows};
use highwater_core::error::{Error, Result};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The number of rows that are sorted without a check for an [`Interrupt`].
const SORT_RUN_ROWS: usize = 1 << 16;

/// Called during long work. Its error ends the work.
pub type Interrupt<'a> = &'a dyn Fn() -> Result<()>;

/// The settings of a client that change the meaning of its queries. Nodes ignore the fields that they do not know.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct QueryOptions {
    /// If set, the query has PostgreSQL's semantics, with this time zone of the session.
    pub postgres_time_zone: Option<String>,
}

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

    /// As [`ViewPlanner::plan`], for a client with `options`. Only with `extracts_keys` may the result have keys.
    ///
    /// # Errors
    /// As [`ViewPlanner::plan`].
    fn prepare(
        &self,
        sql: &str,
        views: &[(String, SchemaRef)],
        connectors: &dyn Connectors,
        _options: &QueryOptions,
        _extracts_keys: bool,
    ) -> Result<PreparedQuery> {
        let query = self.plan(sql, views, connectors)?;
        Ok(PreparedQuery { sql: sql.to_owned(), query, keys: Vec::new(), is_small: false })
    }

    /// As [`ViewPlanner::parameters`], for a client with `options`.
    fn parameters_with(
        &self,
        sql: &str,
        views: &[(String, SchemaRef)],
        connectors: &dyn Connectors,
        _options: &QueryOptions,
    ) -> Schema {
        self.parameters(sql, views, connectors)
    }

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
        let rows = concat_batches(self.sink_schema()?, rows).map_err(from_arrow)?;
        let count = self.skip.saturating_add(self.limit.unwrap_or(usize::MAX)).min(rows.num_rows());
        let first = if sorted { self.first_rows(&rows, count, &|| Ok(()))? } else { (0..count as u32).collect() };
        self.result_of(&rows, first.into_iter().skip(self.skip).collect())
    }

    /// The indexes of the first `count` of the sink's `rows`, in the order of the result.
    pub fn first_rows(&self, rows: &Batch, count: usize, interrupt: Interrupt) -> Result<Vec<u32>> {
        let mut order: Vec<u32> = (0..rows.num_rows() as u32).collect();
        if !self.columns.is_empty() && order.len() > 1 {
            let (columns, fields): (Vec<_>, Vec<_>) = compared(&self.order, self.columns.len(), &[])
                .into_iter()
                .map(|(column, options)| {
                    let column = rows.column(column);
                    (Arc::clone(column), SortField::new_with_options(column.data_type().clone(), options))
                })
                .unzip();
            let converter = RowConverter::new(fields).map_err(from_arrow)?;
            let keys = converter.convert_columns(&columns).map_err(from_arrow)?;
            sort_first(&mut order, count, &keys, interrupt)?;
        }
        order.truncate(count);
        Ok(order)
    }

    /// The result's columns of the `selected` ones among the sink's `rows`.
    pub fn result_of(&self, rows: &Batch, selected: Vec<u32>) -> Result<Batch> {
        let visible = rows.columns()[..self.columns.len()].to_vec();
        take_rows(&batch_of(Arc::new(self.schema()?), visible, rows.num_rows())?, selected)
    }

    /// The schema of the rows that the sink takes: the result's columns, and those to sort by.
    pub fn sink_schema(&self) -> Result<&SchemaRef> {
        let (sink, _) = self.plan.sinks().next().ok_or_else(|| Error::internal("an answer goes nowhere"))?;
        Ok(&self.plan.steps[sink].schema)
    }
}

/// Moves the `count` indexes of `order` that have the least `keys` to its beginning, sorted.
fn sort_first(order: &mut [u32], count: usize, keys: &Rows, interrupt: Interrupt) -> Result<()> {
    interrupt()?;
    let key = |row: &u32| keys.row(*row as usize);
    if count < order.len() {
        sort_first(order.select_nth_unstable_by_key(count, key).0, count, keys, interrupt)?;
    } else if order.len() <= SORT_RUN_ROWS {
        order.sort_unstable_by_key(key);
    } else if !order.is_sorted_by_key(key) {
        let (lower, _, upper) = order.select_nth_unstable_by_key(order.len() / 2, key);
        sort_first(lower, count, keys, interrupt)?;
        sort_first(upper, count, keys, interrupt)?;
    }
    Ok(())
}
