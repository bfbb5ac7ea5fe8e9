//! Compiles expressions of a logical plan.

use crate::names::nodes::subquery_of;
use arrow::datatypes::{DataType, Field, Schema};
use datafusion_common::tree_node::Transformed;
use datafusion_common::{DFSchema, ScalarValue};
use datafusion_expr::execution_props::ExecutionProps;
use datafusion_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion_expr::{Expr as Logical, ident};
use datafusion_functions::core::expr_fn::get_field;
use datafusion_physical_expr::aggregate::LoweredAggregateBuilder;
use datafusion_physical_expr::{create_physical_expr, expressions as physical};
use highwater_core::error::{Error, Result};
use highwater_functions::volatile::{
    calls_external, has_part, nondeterministic_function, reads_watermark, unsupported_context,
};
use highwater_plan::expr::tree::Tree;
use highwater_plan::expr::{AggregateCall, Expr, TIME_BOUND, from_datafusion};
use std::sync::Arc;

/// Compiles `expr`. `schema` describes its input under the query's names, `rows` under those that the result uses.
pub(crate) fn compile(expr: &Logical, schema: &DFSchema, rows: &Schema) -> Result<Expr> {
    refuse_volatile(expr)?;
    compile_with_random(expr, schema, rows)
}

/// As [`compile`], for an expression that is evaluated only once for each row, and so may call random functions.
pub(crate) fn compile_with_random(expr: &Logical, schema: &DFSchema, rows: &Schema) -> Result<Expr> {
    if has_part(expr, |part| matches!(part, Logical::ScalarFunction(call) if call.func.name() == TIME_BOUND)) {
        return Err(Error::unsupported("a temporal filter is not supported on this input of a join or a subquery")
            .help(
                "move the comparison with now() to the outermost WHERE, or write PROCTIME() to compare only on arrival",
            ));
    }
    if reads_watermark(expr) {
        return Err(unsupported_context("current_watermark"));
    }
    if expr
        .exists(|part| Ok(subquery_of(part).is_some_and(|query| calls_external(&query.subquery))))
        .map_err(from_datafusion)?
    {
        return Err(Error::invalid("a function in Python cannot be called here, in a correlated subquery")
            .help("call it in a subquery in FROM or in a view, and use that column here"));
    }
    if expr.exists(|part| Ok(subquery_of(part).is_some())).map_err(from_datafusion)? {
        return Err(Error::unsupported("this correlated subquery is not supported")
            .help("use the outer query's columns only in equalities in the subquery's WHERE, or write it as a JOIN"));
    }
    let compiled = create_physical_expr(expr, schema, &ExecutionProps::new(), &PhysicalPlanningContext::default());
    let renamed = compiled.and_then(|compiled| {
        compiled.transform_up(|part| match part.downcast_ref::<physical::Column>().map(physical::Column::index) {
            Some(index) => Ok(Transformed::yes(Arc::new(physical::Column::new(rows.field(index).name(), index)))),
            None => Ok(Transformed::no(part)),
        })
    });
    renamed.map(|renamed| Expr::new(renamed.data)).map_err(from_datafusion)
}

/// Compiles the access to field `name` of a struct. `row` describes the struct, and `value` computes it.
pub(crate) fn compile_field_access(row: &Field, value: &Expr, name: &str) -> Result<Expr> {
    let schema = Schema::new(vec![row.clone()]);
    let scope = DFSchema::try_from(schema.clone()).map_err(from_datafusion)?;
    compile(&get_field(ident(row.name()), name), &scope, &schema)?.replace_columns(|_, _| value.clone())
}

pub(crate) fn compile_call(expr: &Logical, schema: &DFSchema) -> Result<AggregateCall> {
    refuse_volatile(expr)?;
    let (props, context) = (ExecutionProps::new(), PhysicalPlanningContext::default());
    let lowered = LoweredAggregateBuilder::new(expr, schema, schema.as_arrow(), &props, &context)
        .build()
        .map_err(from_datafusion)?;
    Ok(AggregateCall::new(lowered.aggregate, lowered.filter.map(Expr::new)))
}

/// Refuses calls of random functions and of `current_watermark`.
pub(crate) fn refuse_volatile(expr: &Logical) -> Result<()> {
    let function =
        nondeterministic_function(expr).or_else(|| reads_watermark(expr).then(|| "current_watermark".to_owned()));
    function.map_or(Ok(()), |function| Err(unsupported_context(&function)))
}

/// A typed NULL, for a column that an INSERT leaves out.
pub(crate) fn null_of(data_type: &DataType) -> Result<Logical> {
    ScalarValue::try_from(data_type).map(|null| Logical::Literal(null, None)).map_err(from_datafusion)
}
