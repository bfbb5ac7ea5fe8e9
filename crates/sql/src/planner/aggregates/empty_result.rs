//! The result of an aggregate without GROUP BY while it has no rows: 0 for a count, NULL for most others.
//!
//! A reduction has no result for a key without rows. A count of changes has, so the reduction is joined to one.

use crate::planner::stream::Stream;
use crate::planner::{Planner, unaliased};
use crate::text::settings::Dialect;
use datafusion_common::{JoinType, Result as Planned};
use datafusion_expr::logical_plan::{Aggregate, LogicalPlan};
use datafusion_expr::{Expr as Logical, LogicalPlanBuilder, lit, when};
use datafusion_functions_aggregate::expr_fn::count;
use highwater_core::error::Result;
use highwater_plan::Old;
use highwater_plan::expr::from_datafusion;
use std::sync::Arc;

impl Planner<'_> {
    /// True if `aggregate`, a reduction of `stream`, has a result without rows. In Flink it has none.
    pub(in crate::planner) fn needs_empty_result(&self, stream: &Stream, aggregate: &Aggregate) -> bool {
        aggregate.group_expr.is_empty()
            && !self.rules.has(Old::NoEmptyResults)
            && self.env.dialect != Dialect::Flink
            && self.forgets_after(stream).is_none()
            && !self.steps.properties(stream.base).recovery.is_in_recursion
    }

    /// Adds the reduction of `stream` for `aggregate`, and the steps that keep its result present.
    pub(in crate::planner) fn with_empty_result(
        &mut self,
        mut stream: Stream,
        aggregate: &Aggregate,
    ) -> Result<Stream> {
        self.materialize(&mut stream)?;
        stream.exclusive = false;
        let reduced = self.group_aggregate(stream.clone(), aggregate)?;
        let known = (LogicalPlan::Aggregate(aggregate.clone()), false, self.query.context, self.rules);
        self.shared.lowered.insert(known.clone(), reduced);
        let plan = joined_to_count(aggregate).map_err(from_datafusion)?;
        let joined = self.lower_over(&mut stream, &aggregate.input, &plan);
        self.shared.lowered.remove(&known);
        joined
    }
}

fn joined_to_count(aggregate: &Aggregate) -> Planned<LogicalPlan> {
    let mut results = Vec::new();
    for (call, column) in aggregate.aggr_expr.iter().zip(aggregate.schema.columns()) {
        let data_type = aggregate.schema.field(results.len()).data_type();
        let value = Logical::Column(column.clone());
        let of_no_rows = match unaliased(call) {
            Logical::AggregateFunction(call) => Some(call.func.default_value(data_type)?),
            _ => None,
        };
        results.push(match of_no_rows.filter(|value| !value.is_null()) {
            Some(empty) => when(value.clone().is_null(), lit(empty)).otherwise(value)?.alias(column.name),
            None => value,
        });
    }
    LogicalPlanBuilder::new_from_arc(Arc::clone(&aggregate.input))
        .aggregate(Vec::<Logical>::new(), [count(lit(1_i64)).alias("__rows")])?
        .join_on(LogicalPlan::Aggregate(aggregate.clone()), JoinType::Left, [lit(true)])?
        .project(results)?
        .build()
}
