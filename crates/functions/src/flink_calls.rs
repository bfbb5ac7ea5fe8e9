//! Flink's defaults in calls of aggregates, and its functions behind the standard's syntax.

use datafusion_common::Result;
use datafusion_expr::expr::NullTreatment;
use datafusion_expr::planner::{ExprPlanner, PlannerResult, RawAggregateExpr, RawWindowExpr};
use datafusion_expr::{AggregateUDF, Expr, ScalarUDF, lit};
use std::sync::Arc;

/// Additional names of DataFusion's aggregates.
pub(crate) fn aggregates_of_flink() -> Vec<Arc<AggregateUDF>> {
    let named = |inner: Arc<AggregateUDF>, name| Arc::new(inner.as_ref().clone().with_aliases([name]));
    vec![
        named(datafusion_functions_aggregate::string_agg::string_agg_udaf(), "listagg"),
        named(datafusion_functions_aggregate::approx_distinct::approx_distinct_udaf(), "approx_count_distinct"),
    ]
}

/// Plans EXTRACT, SUBSTRING and OVERLAY as Flink's functions, `listagg(x)` with commas, and `first_value` and `last_value` so that
/// they ignore NULL.
#[derive(Debug)]
pub struct FlinkCalls {
    date_part: Arc<ScalarUDF>,
    substr: Arc<ScalarUDF>,
    overlay: Arc<ScalarUDF>,
}

impl FlinkCalls {
    /// `date_part`, `substr` and `overlay`: the functions that the standard's syntax calls.
    pub fn new([date_part, substr, overlay]: [Arc<ScalarUDF>; 3]) -> Self {
        FlinkCalls { date_part, substr, overlay }
    }
}

impl ExprPlanner for FlinkCalls {
    fn plan_extract(&self, args: Vec<Expr>) -> Result<PlannerResult<Vec<Expr>>> {
        Ok(PlannerResult::Planned(self.date_part.call(args)))
    }

    fn plan_overlay(&self, args: Vec<Expr>) -> Result<PlannerResult<Vec<Expr>>> {
        Ok(PlannerResult::Planned(self.overlay.call(args)))
    }

    fn plan_substring(&self, args: Vec<Expr>) -> Result<PlannerResult<Vec<Expr>>> {
        Ok(PlannerResult::Planned(self.substr.call(args)))
    }

    fn plan_aggregate(&self, mut call: RawAggregateExpr) -> Result<PlannerResult<RawAggregateExpr>> {
        with_defaults(call.func.name(), &mut call.args, &mut call.null_treatment);
        Ok(PlannerResult::Original(call))
    }

    fn plan_window(&self, mut call: RawWindowExpr) -> Result<PlannerResult<RawWindowExpr>> {
        with_defaults(call.func_def.name(), &mut call.args, &mut call.null_treatment);
        Ok(PlannerResult::Original(call))
    }
}

fn with_defaults(function: &str, args: &mut Vec<Expr>, nulls: &mut Option<NullTreatment>) {
    match function {
        "string_agg" if args.len() == 1 => args.push(lit(",")),
        "first_value" | "last_value" => *nulls = nulls.or(Some(NullTreatment::IgnoreNulls)),
        _ => {}
    }
}
