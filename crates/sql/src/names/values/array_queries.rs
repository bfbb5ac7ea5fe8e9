//! `ARRAY(SELECT …)`: a scalar subquery with `array_agg` in the order of the query, and an empty array if it has no rows.

use crate::names::nodes::project;
use crate::text::calls::hidden;
use arrow::array::{Array, ArrayRef, AsArray, ListArray, Scalar, new_empty_array};
use arrow::buffer::OffsetBuffer;
use arrow::compute::is_null;
use arrow::compute::kernels::zip::zip;
use arrow::datatypes::DataType;
use datafusion_common::tree_node::Transformed;
use datafusion_common::{DFSchema, Result, internal_err};
use datafusion_expr::expr::{AggregateFunction, Sort};
use datafusion_expr::logical_plan::{Aggregate, Limit, LogicalPlan};
use datafusion_expr::{Expr, ScalarUDF};
use datafusion_functions_aggregate::array_agg::array_agg_udaf;
use highwater_functions::Rowwise;
use highwater_plan::expr::tree::Tree;
use std::sync::{Arc, LazyLock};

/// The hidden function that stands for `ARRAY` while names are resolved. Its argument is the query, as a scalar subquery.
pub(crate) const ARRAY: &str = "array";

static MARKER: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    let types = |given: &[DataType]| Ok((given.to_vec(), DataType::new_list(given[0].clone(), true)));
    Rowwise::new(ARRAY, types, |_, _| internal_err!("ARRAY(SELECT …) was not rewritten")).partial().planned()
});

static OR_EMPTY: LazyLock<Arc<ScalarUDF>> =
    LazyLock::new(|| Rowwise::new("or_empty", |given| Ok((given.to_vec(), given[0].clone())), or_empty).planned());

/// The function for [`ARRAY`], if `name` is its hidden name.
pub(crate) fn function(name: &str) -> Option<Arc<ScalarUDF>> {
    (hidden(name) == Some(ARRAY)).then(|| Arc::clone(&MARKER))
}

/// Rewrites the calls of [`ARRAY`] in `expr`.
pub(crate) fn aggregate_arrays(expr: Expr, _: &DFSchema) -> Result<Transformed<Expr>> {
    expr.transform_up(|part| {
        let Expr::ScalarFunction(call) = &part else { return Ok(Transformed::no(part)) };
        let query = match call.args.as_slice() {
            [Expr::ScalarSubquery(query)] if call.func == *MARKER => query,
            _ => return Ok(Transformed::no(part)),
        };
        let (rows, element, order) = split_order(&query.subquery, false);
        let array = AggregateFunction::new_udf(array_agg_udaf(), vec![element], false, None, order, None);
        let arrays =
            LogicalPlan::Aggregate(Aggregate::try_new(rows, Vec::new(), vec![Expr::AggregateFunction(array)])?);
        let array = first_column(&arrays);
        let query = query.with_plan(Arc::new(project(arrays, vec![array])?));
        Ok(Transformed::yes(OR_EMPTY.call(vec![Expr::ScalarSubquery(query)])))
    })
}

/// The rows of `query` with the columns that its ORDER BY reads, its selected value, and that order. Rows stay sorted only for a LIMIT.
fn split_order(query: &Arc<LogicalPlan>, is_limited: bool) -> (Arc<LogicalPlan>, Expr, Vec<Sort>) {
    match query.as_ref() {
        LogicalPlan::Limit(limit) => {
            let (input, element, order) = split_order(&limit.input, true);
            (Arc::new(LogicalPlan::Limit(Limit { input, ..limit.clone() })), element, order)
        }
        LogicalPlan::Projection(projection) if matches!(*projection.input, LogicalPlan::Sort(_)) => {
            let (rows, _, order) = split_order(&projection.input, is_limited);
            (rows, projection.expr[0].clone().unalias(), order)
        }
        LogicalPlan::Sort(sort) => {
            (Arc::clone(if is_limited { query } else { &sort.input }), first_column(query), sort.expr.clone())
        }
        _ => (Arc::clone(query), first_column(query), Vec::new()),
    }
}

fn first_column(rows: &LogicalPlan) -> Expr {
    Expr::from(rows.schema().qualified_field(0))
}

fn or_empty(columns: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let lists = &columns[0];
    if lists.null_count() == 0 {
        return Ok(Arc::clone(lists));
    }
    let (element, ..) = lists.as_list::<i32>().clone().into_parts();
    let elements = new_empty_array(element.data_type());
    let empty = ListArray::try_new(element, OffsetBuffer::new_zeroed(1), elements, None)?;
    Ok(zip(&is_null(lists)?, &Scalar::new(empty), lists)?)
}
