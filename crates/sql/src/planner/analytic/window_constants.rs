//! The arguments of window functions that must be constants.

use super::rank::place_of;
use crate::names::values::compile::null_of;
use crate::planner::Planner;
use datafusion_common::{DFSchema, ScalarValue};
use datafusion_expr::expr::WindowFunction;
use datafusion_expr::{Expr as Logical, ExprSchemable};
use highwater_core::error::{Error, Result};
use highwater_plan::Old;
use highwater_plan::expr::from_datafusion;

impl Planner<'_> {
    /// Refuses the arguments of `call` that must be constants and are not. Makes `lag` and `lead` NULL if their offset is.
    pub(super) fn check_constants(&mut self, call: &mut WindowFunction, schema: &DFSchema) -> Result<()> {
        let name = call.fun.name();
        let (count, what) = match name {
            "lag" | "lead" => (call.params.args.get(1), "offset"),
            "nth_value" => (call.params.args.get(1), "position"),
            "ntile" => (call.params.args.first(), "number of buckets"),
            _ => return Ok(()),
        };
        let is_whole = |value: &ScalarValue| value.is_null() || value.data_type().is_integer();
        if let Some(count) = count.filter(|count| !count.as_literal().is_some_and(is_whole)) {
            self.query.error_location = place_of(count);
            return Err(Error::invalid(format!("the {what} of {name} must be a constant integer")));
        }
        if call.params.args.get(2).is_some_and(|default| default.as_literal().is_none()) {
            return Err(Error::unsupported(format!("this default of {name} is not supported"))
                .help("compute it in a subquery in FROM, and name its column here"));
        }
        let is_null = count.and_then(Logical::as_literal).is_some_and(ScalarValue::is_null);
        if is_null && matches!(name, "lag" | "lead") && !self.rules.has(Old::UncorrectedFunctions) {
            call.params.args = vec![null_of(&call.params.args[0].get_type(schema).map_err(from_datafusion)?)?];
        }
        Ok(())
    }
}
