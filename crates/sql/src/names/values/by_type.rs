//! Expressions that are rewritten by the types of their arguments: `typeof`, and casts from and to opaque types.

use super::simplifier::changed;
use super::variant_origins::{InferredTables, Origin, Origins};
use super::variants::gives_variant;
use arrow::datatypes::DataType;
use datafusion_common::tree_node::Transformed;
use datafusion_common::{Column, DFSchema, Result};
use datafusion_expr::logical_plan::{LogicalPlan, LogicalPlanBuilder};
use datafusion_expr::{Cast, Expr, ExprSchemable, TryCast, cast, try_cast};
use highwater_core::batch::opaque::Opaque;
use highwater_core::batch::variant::{has_variant, is_variant};
use highwater_functions as functions;
use highwater_functions::cast::type_of;
use highwater_functions::json::casts::{AS_JSON, AS_TEXT, as_json, as_text, convert_variants};
use highwater_plan::expr::tree::{Tree, rewrite_plan};

/// The hidden function for Flink's cast to a text.
const TEXT_OF_VALUE: &str = "text_of_value";

/// Rewrites all such expressions in `plan`.
pub(crate) fn rewrite_by_type(plan: LogicalPlan, tables: &InferredTables) -> Result<LogicalPlan> {
    let rewritten = rewrite_plan(plan, |node| {
        let with_variants = node
            .inputs()
            .into_iter()
            .filter(|input| input.schema().fields().iter().any(|field| has_variant(field.data_type())));
        let inputs: Vec<LogicalPlan> = with_variants.cloned().collect();
        let inputs: Vec<&LogicalPlan> = inputs.iter().collect();
        changed(node, |expr, schema| rewrite(expr, schema, Origins { inputs: &inputs, tables }))
    });
    Ok(rewritten?.data)
}

/// Rewrites an expression over `schema`.
pub(crate) fn rewrite_value_by_type(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    rewrite(expr, schema, Origins { inputs: &[], tables: &InferredTables::new() })
}

fn rewrite(expr: Expr, schema: &DFSchema, origins: Origins) -> Result<Transformed<Expr>> {
    expr.transform_up(|part| {
        let rewritten = match &part {
            Expr::Cast(Cast { expr, field }) | Expr::TryCast(TryCast { expr, field }) => {
                let wanted = field.data_type();
                match expr.get_type(schema) {
                    Ok(given) if wanted.is_string() => opaque_as_text(expr, &given, origins),
                    Ok(given) if has_variant(&given) || has_variant(wanted) => {
                        let is_lenient = matches!(part, Expr::TryCast(_));
                        let (value, _) = convert_variants(expr.as_ref().clone(), &given, wanted, is_lenient)?;
                        Some(if is_lenient { try_cast(value, wanted.clone()) } else { cast(value, wanted.clone()) })
                    }
                    _ => None,
                }
            }
            Expr::ScalarFunction(call)
                if [AS_TEXT, AS_JSON, TEXT_OF_VALUE].contains(&call.name())
                    && call.args.first().is_some_and(|value| gives_variant(value, schema)) =>
            {
                let variant = call.args[0].clone();
                match (call.name(), origins.of(&variant)) {
                    (_, Some(Origin::Database)) => Some(as_json(variant)),
                    (_, Some(Origin::Sample)) | (TEXT_OF_VALUE, None) => Some(as_text(variant)),
                    _ => None,
                }
            }
            other => type_of::evaluated(other, schema)?,
        };
        Ok(rewritten.map_or(Transformed::no(part), Transformed::yes))
    })
}

/// The text of `value`, if its type `given` has a BITMAP or a VARIANT in it.
pub(crate) fn opaque_as_text(value: &Expr, given: &DataType, origins: Origins) -> Option<Expr> {
    Opaque::within(given)?;
    Some(match origins.of(value) {
        Some(Origin::Database) if is_variant(given) => as_json(value.clone()),
        Some(Origin::Sample) | None if is_variant(given) => as_text(value.clone()),
        _ => functions::hidden(TEXT_OF_VALUE)?.call(vec![value.clone()]),
    })
}

/// `plan` with texts in place of its bitmaps, and of the results of `parse_json`.
pub(crate) fn printable(plan: LogicalPlan) -> Result<LogicalPlan> {
    let origins = Origins { inputs: &[&plan], tables: &InferredTables::new() };
    map_columns(&plan, |index, column| {
        let given = plan.schema().field(index).data_type();
        let is_text = Opaque::Bitmap.is_within(given) || origins.of(column) == Some(Origin::Parsed);
        opaque_as_text(column, given, origins).filter(|_| is_text)
    })
}

/// Replaces the columns of `plan` for which `change`, given index and column, returns a value. They keep their names.
pub(crate) fn map_columns(plan: &LogicalPlan, change: impl Fn(usize, &Expr) -> Option<Expr>) -> Result<LogicalPlan> {
    let value = |(index, column): (usize, Column)| match change(index, &Expr::Column(column.clone())) {
        Some(value) => value.alias_qualified(column.relation, column.name),
        None => Expr::Column(column),
    };
    let values: Vec<Expr> = plan.schema().columns().into_iter().enumerate().map(value).collect();
    match values.iter().all(|value| matches!(value, Expr::Column(_))) {
        true => Ok(plan.clone()),
        false => LogicalPlanBuilder::from(plan.clone()).project(values)?.build(),
    }
}
