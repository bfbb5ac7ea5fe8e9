//! Gives `round` and `truncate` of a DECIMAL one type throughout planning.
//!
//! They take the scale of the result from the number of places only while that is a literal. Coercion hides a literal in a cast,
//! and the optimiser makes literals of constants. So a constant becomes a literal that needs no cast, and other results are cast.

use super::compile::compile;
use arrow::datatypes::{DataType, Schema};
use datafusion_common::tree_node::Transformed;
use datafusion_common::{DFSchema, Result, ScalarValue};
use datafusion_expr::{Expr, ExprSchemable, cast, lit};
use datafusion_functions::math::round::RoundFunc;
use highwater_plan::expr::tree::Tree;

/// Makes each constant number of places a literal of the parameter's type. For an expression whose types are not yet coerced.
pub(crate) fn fold_places(expr: Expr, _: &DFSchema) -> Result<Transformed<Expr>> {
    expr.transform_up(|mut part| {
        let Some((places, data_type)) = places_of(&mut part) else { return Ok(Transformed::no(part)) };
        let Some(value) = constant_places(places, &data_type) else { return Ok(Transformed::no(part)) };
        *places = lit(value);
        Ok(Transformed::yes(part))
    })
}

/// Casts the other calls to their present type. For an expression over `schema` whose types are coerced.
pub(crate) fn pin_types(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    expr.transform_up(|mut part| {
        if places_of(&mut part).is_some_and(|(places, _)| !matches!(places, Expr::Literal(..)))
            && let Ok(data_type @ DataType::Decimal128(..)) = part.get_type(schema)
        {
            return Ok(Transformed::yes(cast(part, data_type)));
        }
        Ok(Transformed::no(part))
    })
}

/// The number of places in a call, and the type to which it is coerced.
fn places_of(expr: &mut Expr) -> Option<(&mut Expr, DataType)> {
    let Expr::ScalarFunction(call) = expr else { return None };
    let data_type = match call.func.name() {
        _ if call.func.inner().downcast_ref::<RoundFunc>().is_some() => DataType::Int32,
        "round" | "truncate" => DataType::Int64,
        _ => return None,
    };
    Some((call.args.get_mut(1)?, data_type))
}

fn constant_places(places: &Expr, data_type: &DataType) -> Option<ScalarValue> {
    let value = compile(places, &DFSchema::empty(), &Schema::empty()).ok()?.constant().ok()?;
    value.cast_to(data_type).ok().filter(|_| value.data_type().is_integer() || value.is_null())
}
