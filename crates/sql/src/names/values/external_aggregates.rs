//! Plans a call of an aggregate function in Python as the aggregate of its states, inside the function that gives the result of a state.

use crate::names::errors::to_datafusion;
use datafusion_common::Result;
use datafusion_expr::expr::AggregateFunction;
use datafusion_expr::planner::{ExprPlanner, PlannerResult, RawAggregateExpr, RawWindowExpr};
use datafusion_expr::{Expr, ScalarUDF};
use highwater_core::error::Error;

#[derive(Debug)]
pub(crate) struct ExternalAggregate {
    pub name: String,
    pub result: ScalarUDF,
}

impl ExprPlanner for ExternalAggregate {
    fn plan_aggregate(&self, call: RawAggregateExpr) -> Result<PlannerResult<RawAggregateExpr>> {
        if call.func.name() != self.name {
            return Ok(PlannerResult::Original(call));
        }
        let RawAggregateExpr { func, args, distinct, filter, order_by, null_treatment } = call;
        let states =
            Expr::AggregateFunction(AggregateFunction::new_udf(func, args, distinct, filter, order_by, null_treatment));
        let name = states.schema_name().to_string();
        Ok(PlannerResult::Planned(self.result.call(vec![states]).alias(name)))
    }

    fn plan_window(&self, call: RawWindowExpr) -> Result<PlannerResult<RawWindowExpr>> {
        if call.func_def.name() != self.name {
            return Ok(PlannerResult::Original(call));
        }
        let error = Error::invalid(format!("{}() is an aggregate in Python, which OVER does not support", self.name));
        Err(to_datafusion(error.help("write a keyed function: it sees the rows of a key in the order of their time")))
    }
}
