//! Queries of a running pipeline's materialized views. The runtime runs them; the front end that made the plan translates them.

use crate::{Connectors, Plan, SortColumn};
use arrow::datatypes::{Schema, SchemaRef};
use highwater_core::error::Result;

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
