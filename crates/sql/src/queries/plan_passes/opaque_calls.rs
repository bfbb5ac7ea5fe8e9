//! Hides properties of aggregate calls from two rules of DataFusion. With them they would choose other steps and columns than those
//! whose state is in checkpoints.

use arrow::datatypes::{DataType, FieldRef};
use datafusion_common::tree_node::Transformed;
use datafusion_common::{Result, internal_err};
use datafusion_expr::expr::{AggregateFunctionParams, Sort, WindowFunctionParams};
use datafusion_expr::function::AccumulatorArgs;
use datafusion_expr::logical_plan::LogicalPlan;
use datafusion_expr::{Accumulator, AggregateUDF, AggregateUDFImpl, Expr, Signature, WindowFunctionDefinition};
use datafusion_optimizer::common_subexpr_eliminate::CommonSubexprEliminate;
use datafusion_optimizer::eliminate_join::EliminateJoin;
use datafusion_optimizer::{OptimizerConfig, OptimizerRule};
use highwater_plan::expr::tree::{Tree, rewrite_expressions, rewrite_plan};
use std::sync::Arc;

/// The rule that removes joins or makes semi joins of them, but not because a call such as `max` ignores duplicates.
#[derive(Debug)]
pub(super) struct ReduceJoins;

impl OptimizerRule for ReduceJoins {
    fn name(&self) -> &str {
        "eliminate_join"
    }

    fn rewrite(&self, plan: LogicalPlan, config: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        // The rule takes any expression that is no call for one that counts duplicates, and does not ask for its type.
        let hidden = map_first_calls(plan, |call| Expr::Not(Box::new(call)))?;
        let reveal = |hidden| if let Expr::Not(call) = hidden { *call } else { hidden };
        EliminateJoin::new().rewrite(hidden, config)?.map_data(|plan| map_first_calls(plan, reveal))
    }
}

fn map_first_calls(plan: LogicalPlan, change: fn(Expr) -> Expr) -> Result<LogicalPlan> {
    let changed = rewrite_plan(plan, |mut node| {
        let LogicalPlan::Aggregate(aggregate) = &mut node else { return Ok(Transformed::no(node)) };
        if let Some(call) = aggregate.aggr_expr.first_mut() {
            *call = change(std::mem::take(call));
        }
        Ok(Transformed::yes(node))
    });
    Ok(changed?.data)
}

/// The rule that computes common subexpressions once, also those in the arguments of calls with a FILTER.
#[derive(Debug)]
pub(crate) struct Sharing;

impl OptimizerRule for Sharing {
    fn name(&self) -> &str {
        "common_sub_expression_eliminate"
    }

    fn rewrite(&self, plan: LogicalPlan, config: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        let shared = CommonSubexprEliminate::new().rewrite(map_calls(plan, hide_filter)?, config)?;
        shared.map_data(|plan| map_calls(plan, reveal_filter))
    }
}

/// Changes the function, the filter and the order of a call, and tells whether it has.
type Change = fn(&mut Arc<AggregateUDF>, &mut Option<Box<Expr>>, &mut Vec<Sort>) -> bool;

/// Applies `change` to each call of an aggregate function in `plan`, with or without OVER.
fn map_calls(plan: LogicalPlan, change: Change) -> Result<LogicalPlan> {
    let change = |mut part: Expr| {
        let is_changed = match &mut part {
            Expr::AggregateFunction(call) => change(&mut call.func, &mut call.params.filter, &mut call.params.order_by),
            Expr::WindowFunction(call) => match &mut call.fun {
                WindowFunctionDefinition::AggregateUDF(function) => {
                    change(function, &mut call.params.filter, &mut call.params.order_by)
                }
                WindowFunctionDefinition::WindowUDF(_) => false,
            },
            _ => false,
        };
        Ok(Transformed::new_transformed(part, is_changed))
    };
    let changed = rewrite_plan(plan, |node| match node {
        LogicalPlan::Aggregate(_) | LogicalPlan::Window(_) => {
            rewrite_expressions(node, |expr| expr.transform_up(change))
        }
        _ => Ok(Transformed::no(node)),
    });
    Ok(changed?.data)
}

fn hide_filter(function: &mut Arc<AggregateUDF>, filter: &mut Option<Box<Expr>>, order: &mut Vec<Sort>) -> bool {
    let Some(filter) = filter.take() else { return false };
    order.insert(0, filter.sort(true, true));
    *function = Arc::new(Filtered(Arc::clone(function)).into());
    true
}

fn reveal_filter(function: &mut Arc<AggregateUDF>, filter: &mut Option<Box<Expr>>, order: &mut Vec<Sort>) -> bool {
    let Some(Filtered(original)) = function.inner().downcast_ref() else { return false };
    *function = Arc::clone(original);
    *filter = Some(Box::new(order.remove(0).expr));
    true
}

/// A function whose first sort key stands for its FILTER. A call has the name that it had with the filter, since other nodes read it.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Filtered(Arc<AggregateUDF>);

impl AggregateUDFImpl for Filtered {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn schema_name(&self, params: &AggregateFunctionParams) -> Result<String> {
        let mut params = params.clone();
        params.filter = Some(Box::new(params.order_by.remove(0).expr));
        self.0.schema_name(&params)
    }

    fn window_function_schema_name(&self, params: &WindowFunctionParams) -> Result<String> {
        let mut params = params.clone();
        params.filter = Some(Box::new(params.order_by.remove(0).expr));
        self.0.window_function_schema_name(&params)
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn coerce_types(&self, given: &[DataType]) -> Result<Vec<DataType>> {
        self.0.coerce_types(given)
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        self.0.return_type(arguments)
    }

    fn return_field(&self, arguments: &[FieldRef]) -> Result<FieldRef> {
        self.0.return_field(arguments)
    }

    fn accumulator(&self, _: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        internal_err!("the filter of a call is still hidden")
    }
}
