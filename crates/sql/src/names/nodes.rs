//! Inspects and builds single nodes of a logical plan.

use arrow::array::{ListArray, new_null_array};
use arrow::buffer::OffsetBuffer;
use arrow::datatypes::DataType;
use datafusion_common::{Column, Result, ScalarValue, UnnestOptions};
use datafusion_expr::expr::{Exists, InSubquery, SetComparison};
use datafusion_expr::logical_plan::{Distinct, DistinctOn, Filter, LogicalPlan, LogicalPlanBuilder, Subquery};
use datafusion_expr::utils::conjunction;
use datafusion_expr::{Expr, ExprSchemable, lit, when};
use datafusion_functions_nested::expr_fn::array_length;
use std::sync::Arc;

/// The name of the column that holds a list before its elements become rows. The planner recognises it by its prefix.
pub(crate) const LIST: &str = "__unnest_placeholder(list)";

/// As [`LogicalPlan::with_new_exprs`], which panics at a DISTINCT ON with an ORDER BY.
pub(crate) fn with_parts(
    node: &LogicalPlan,
    mut exprs: Vec<Expr>,
    mut inputs: Vec<LogicalPlan>,
) -> Result<LogicalPlan> {
    let LogicalPlan::Distinct(Distinct::On(DistinctOn { on_expr, select_expr, sort_expr: Some(order), .. })) = node
    else {
        return node.with_new_exprs(exprs, inputs);
    };
    let sorted = exprs.split_off(on_expr.len() + select_expr.len());
    let selected = exprs.split_off(on_expr.len());
    let order = order.iter().zip(sorted).map(|(sort, value)| sort.with_expr(value)).collect();
    let rebuilt = DistinctOn::try_new(exprs, selected, Some(order), Arc::new(inputs.remove(0)))?;
    Ok(LogicalPlan::Distinct(Distinct::On(rebuilt)))
}

pub(crate) fn columns_of(plan: &LogicalPlan) -> impl Iterator<Item = Column> + use<> {
    plan.schema().columns().into_iter()
}

pub(crate) fn project(plan: LogicalPlan, exprs: Vec<Expr>) -> Result<LogicalPlan> {
    LogicalPlanBuilder::from(plan).project(exprs)?.build()
}

/// The rows of `input` that meet all `conditions`.
pub(crate) fn with_filter(conditions: impl IntoIterator<Item = Expr>, input: LogicalPlan) -> LogicalPlan {
    match conjunction(conditions) {
        Some(condition) => LogicalPlan::Filter(Filter::new(condition, Arc::new(input))),
        None => input,
    }
}

/// True if `side` of a join is a LATERAL subquery.
pub(crate) fn is_lateral(side: &LogicalPlan) -> bool {
    match side {
        LogicalPlan::SubqueryAlias(alias) => is_lateral(&alias.input),
        side => matches!(side, LogicalPlan::Subquery(_)),
    }
}

/// The subquery of `expr`, of whichever kind.
pub(crate) fn subquery_of(expr: &Expr) -> Option<&Subquery> {
    match expr {
        Expr::ScalarSubquery(subquery)
        | Expr::Exists(Exists { subquery, .. })
        | Expr::InSubquery(InSubquery { subquery, .. })
        | Expr::SetComparison(SetComparison { subquery, .. }) => Some(subquery),
        _ => None,
    }
}

/// `rows`, each once for every element of `list`, which is the last column: [`LIST`]. With `outer`, a row without elements stays, with NULL.
pub(crate) fn unnest(rows: LogicalPlan, mut list: Expr, outer: bool) -> Result<LogicalPlan> {
    if outer {
        let nothing = one_null(&list.get_type(rows.schema())?)?;
        list = when(array_length(list.clone()).gt(lit(0_u64)), list).otherwise(lit(nothing))?;
    }
    let columns: Vec<Expr> = columns_of(&rows).map(Expr::Column).chain([list.alias(LIST)]).collect();
    let options = UnnestOptions::new().with_preserve_nulls(false);
    LogicalPlanBuilder::from(rows)
        .project(columns)?
        .unnest_column_with_options(Column::from_name(LIST), options)?
        .build()
}

/// A list of this type with one element, which is NULL.
fn one_null(data_type: &DataType) -> Result<ScalarValue> {
    let DataType::List(element) = data_type else { return ScalarValue::try_from(data_type) };
    let element = Arc::new(element.as_ref().clone().with_nullable(true));
    let null = new_null_array(element.data_type(), 1);
    Ok(ScalarValue::List(Arc::new(ListArray::new(element, OffsetBuffer::from_lengths([1]), null, None))))
}
