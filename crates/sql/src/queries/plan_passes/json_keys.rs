//! Gives the fields of a ROW their declared spelling wherever their names become data: in functions of JSON, and in casts to VARIANT.

use super::row_casts::with_names;
use crate::names::catalog::Catalog;
use crate::names::spelling::Speller;
use crate::names::values::simplifier::changed;
use datafusion_common::tree_node::Transformed;
use datafusion_common::{DFSchema, Result};
use datafusion_expr::logical_plan::LogicalPlan;
use datafusion_expr::{Cast, Expr, ExprSchemable, TryCast};
use highwater_core::batch::variant::has_variant;
use highwater_functions::volatile::has_part;
use highwater_plan::Old;
use highwater_plan::expr::row_query::RowQuery;
use highwater_plan::expr::tree::{Tree, rewrite_plan};

/// Renames the fields of such ROWs in `plan`.
pub(super) fn spell_keys(plan: LogicalPlan, speller: &Speller, catalog: &Catalog) -> Result<LogicalPlan> {
    let spelled = rewrite_plan(plan, |node| {
        if !node.expressions().iter().any(|expr| has_part(expr, |part| shows_names(part, catalog))) {
            return Ok(Transformed::no(node));
        }
        changed(node.clone(), |expr, schema| spell_keys_in_value(expr, schema, &node.inputs(), speller, catalog))
    });
    Ok(spelled?.data)
}

/// As [`spell_keys`], for an expression over `schema`. That has the columns of `inputs`, or else those of the current declaration.
pub(crate) fn spell_keys_in_value(
    expr: Expr,
    schema: &DFSchema,
    inputs: &[&LogicalPlan],
    speller: &Speller,
    catalog: &Catalog,
) -> Result<Transformed<Expr>> {
    let spell = |value: Expr| {
        let Ok(given) = value.get_type(schema) else { return Ok(Transformed::no(value)) };
        let spelled = speller.value_type(&value, inputs, &given);
        Ok(Transformed::new_transformed(with_names(value, &given, &spelled)?, spelled != given))
    };
    expr.transform_up(
        |part| if shows_names(&part, catalog) { part.map_children(spell) } else { Ok(Transformed::no(part)) },
    )
}

/// True if the result of `expr` may have the names of the fields of its operands.
fn shows_names(expr: &Expr, catalog: &Catalog) -> bool {
    let is_of_json = |name: &str| (name.contains("json") || name.contains("variant")) && !catalog.is_user_defined(name);
    match expr {
        _ if catalog.rules.has(Old::LowerCaseFields) => false,
        Expr::ScalarFunction(call) => is_of_json(call.name()) && !call.func.inner().is::<RowQuery>(),
        Expr::Cast(Cast { field, .. }) | Expr::TryCast(TryCast { field, .. }) => has_variant(field.data_type()),
        _ => false,
    }
}
