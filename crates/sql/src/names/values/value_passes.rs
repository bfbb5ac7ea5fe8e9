//! The passes over an expression that is in no logical plan: a computed column, a watermark, a condition, a part of MATCH_RECOGNIZE.
//!
//! They are passes of `queries/plan_passes.rs`, which says what each does, in the same order.

use super::postgres::types::Context;
use super::postgres::{self, expressions};
use super::row_queries::RowQueries;
use super::{by_type, doubles, flink_casts, operands, simplifier};
use crate::names::time::time_zone;
use crate::text::settings::Dialect;
use datafusion_common::{DFSchema, Result};
use datafusion_expr::Expr;
use datafusion_expr::planner::ContextProvider;
use datafusion_expr::simplify::SimplifyContext;
use datafusion_optimizer::simplify_expressions::ExprSimplifier;
use std::sync::Arc;

/// Coerces types in `value`, an expression over `schema` from DataFusion's planner, and simplifies it.
pub(crate) fn rewrite_value(value: Expr, schema: &DFSchema, catalog: &dyn ContextProvider) -> Result<Expr> {
    let queries = RowQueries {
        coerce: &|value, schema| coerce_value(value, schema, catalog),
        finish: &|value, schema| finish_value(value, schema, catalog),
        failures_are_null: false,
        takes_subqueries: true,
    };
    let value = if postgres::applies_in(catalog) { expressions::rewrite_value(value, schema)? } else { value };
    let value = queries.compile_in(value, schema)?.data;
    finish_value(coerce_value(value, schema, catalog)?, schema, catalog)
}

/// The passes of [`rewrite_value`] that give `value` its final type.
pub(crate) fn coerce_value(value: Expr, schema: &DFSchema, catalog: &dyn ContextProvider) -> Result<Expr> {
    let value = by_type::rewrite_value_by_type(value, schema)?.data;
    let value = if flink_casts::apply_in(catalog) { flink_casts::rewrite_casts(value, schema)?.data } else { value };
    let value = doubles::cast_decimals_in_value(value, schema)?.data;
    simplifier_over(schema).coerce(value, schema)
}

/// The passes after [`coerce_value`].
pub(crate) fn finish_value(value: Expr, schema: &DFSchema, catalog: &dyn ContextProvider) -> Result<Expr> {
    let value = if postgres::applies_in(catalog) {
        expressions::localize_value(value, Context::new(schema, None))?.data
    } else {
        time_zone::localize_value(value, schema, catalog.options())?
    };
    simplify_value(value, schema, catalog)
}

fn simplifier_over(schema: &DFSchema) -> ExprSimplifier {
    ExprSimplifier::new(SimplifyContext::builder().with_schema(Arc::new(schema.clone())).build())
}

/// The last passes of [`rewrite_value`], for a `value` whose types are coerced and whose times are localized.
pub(crate) fn simplify_value(value: Expr, schema: &DFSchema, catalog: &dyn ContextProvider) -> Result<Expr> {
    let value = simplifier::guard_value(value, schema)?.data;
    let dialect = if flink_casts::apply_in(catalog) { Dialect::Flink } else { Dialect::Highwater };
    let value = operands::wrap_where(value, schema, dialect, &|part| !part.any_column_refs())?.data;
    // an aggregate of MATCH_RECOGNIZE must stay the call that it is
    let value =
        if matches!(value, Expr::AggregateFunction(_)) { value } else { simplifier_over(schema).simplify(value)? };
    let value = simplifier::unguard_value(value)?.data;
    Ok(operands::wrap_where(value, schema, dialect, &|_| true)?.data)
}
