//! DataFusion's optimiser, with the rules that are valid for streams.

use super::{grouping_sets, multiset, subqueries, volatile_calls};
use crate::names::{simplifier, time_zone};
use chrono::{DateTime, Utc};
use datafusion_common::Result;
use datafusion_common::alias::AliasGenerator;
use datafusion_common::config::ConfigOptions;
use datafusion_common::tree_node::Transformed;
use datafusion_expr::logical_plan::LogicalPlan;
use datafusion_expr::registry::{FunctionRegistry, MemoryFunctionRegistry};
use datafusion_optimizer::{Analyzer, Optimizer, OptimizerConfig, OptimizerContext, OptimizerRule};
use std::sync::Arc;

/// Coerces types in `plan` and optimises it. Expressions whose meaning DataFusion's rules would change are protected from them.
pub(super) fn optimized(plan: LogicalPlan, options: &ConfigOptions) -> Result<LogicalPlan> {
    let plan = Analyzer::new().execute_and_check(plan, options, |_, _| {})?;
    let Transformed { data: plan, transformed: is_volatile, .. } =
        volatile_calls::as_columns(time_zone::localize(plan, options)?)?;
    let mut rules = rules();
    // these rules copy the expression of a ROW to each place that reads one of its fields
    rules.retain(|rule| {
        !is_volatile || !["extract_leaf_expressions", "push_down_leaf_projections"].contains(&rule.name())
    });
    let settings = OptimizerSettings::new(options);
    let plan = subqueries::with_marks(multiset::with_multisets(simplifier::guarded(plan)?)?, &settings)?;
    let plan = Optimizer::with_rules(rules).optimize(plan, &settings, |_, _| {})?;
    grouping_sets::expand_grouping_sets(simplifier::unguarded(plan)?)
}

/// Configuration of DataFusion's optimiser, with the functions that its rules look up.
#[derive(Debug)]
struct OptimizerSettings {
    inner: OptimizerContext,
    /// Functions that its rules look up: DISTINCT ON becomes an aggregate with `first_value`.
    functions: MemoryFunctionRegistry,
}

impl OptimizerSettings {
    fn new(options: &ConfigOptions) -> Self {
        let mut functions = MemoryFunctionRegistry::new();
        functions
            .register_udaf(datafusion_functions_aggregate::first_last::first_value_udaf())
            .expect("a registry takes every function");
        let inner = OptimizerContext::new_with_config_options(Arc::new(options.clone()));
        OptimizerSettings { inner: inner.without_query_execution_start_time(), functions }
    }
}

impl OptimizerConfig for OptimizerSettings {
    fn query_execution_start_time(&self) -> Option<DateTime<Utc>> {
        self.inner.query_execution_start_time()
    }

    fn alias_generator(&self) -> &Arc<AliasGenerator> {
        self.inner.alias_generator()
    }

    fn options(&self) -> Arc<ConfigOptions> {
        self.inner.options()
    }

    fn function_registry(&self) -> Option<&dyn FunctionRegistry> {
        Some(&self.functions)
    }
}

/// The optimiser's rules that are valid for streams: none that pushes limits down, none that nests aggregates.
fn rules() -> Vec<Arc<dyn OptimizerRule + Send + Sync>> {
    use datafusion_optimizer as o;
    vec![
        Arc::new(o::rewrite_set_comparison::RewriteSetComparison::new()),
        Arc::new(o::optimize_unions::OptimizeUnions::new()),
        Arc::new(o::simplify_expressions::SimplifyExpressions::new()),
        Arc::new(o::replace_distinct_aggregate::ReplaceDistinctWithAggregate::new()),
        Arc::new(o::eliminate_join::EliminateJoin::new()),
        Arc::new(o::decorrelate_predicate_subquery::DecorrelatePredicateSubquery::new()),
        Arc::new(o::scalar_subquery_to_join::ScalarSubqueryToJoin::new()),
        Arc::new(o::decorrelate_lateral_join::DecorrelateLateralJoin::new()),
        Arc::new(o::extract_equijoin_predicate::ExtractEquijoinPredicate::new()),
        Arc::new(o::eliminate_duplicated_expr::EliminateDuplicatedExpr::new()),
        Arc::new(o::eliminate_filter::EliminateFilter::new()),
        Arc::new(o::eliminate_cross_join::EliminateCrossJoin::new()),
        Arc::new(o::propagate_empty_relation::PropagateEmptyRelation::new()),
        Arc::new(o::eliminate_outer_join::EliminateOuterJoin::new()),
        Arc::new(o::push_down_filter::PushDownFilter::new()),
        Arc::new(o::eliminate_group_by_constant::EliminateGroupByConstant::new()),
        Arc::new(o::common_subexpr_eliminate::CommonSubexprEliminate::new()),
        Arc::new(o::extract_leaf_expressions::ExtractLeafExpressions::new()),
        Arc::new(o::extract_leaf_expressions::PushDownLeafProjections::new()),
        Arc::new(o::optimize_projections::OptimizeProjections::new()),
    ]
}
