//! DataFusion's optimiser, with the rules that are valid for streams.

use super::dependencies::{CorrectDependencies, ReplaceDistinct};
use super::guards::{GuardedPushDown, GuardedSharing};
use super::in_subqueries::SubqueriesToJoins;
use super::join_keys::{ExtractEqualities, ReorderJoins};
use super::opaque_calls::ReduceJoins;
use crate::queries::legacy::optimizer::with_old_rules;
use chrono::{DateTime, Utc};
use datafusion_common::alias::AliasGenerator;
use datafusion_common::config::ConfigOptions;
use datafusion_common::{Column, DataFusionError, Result};
use datafusion_expr::Expr;
use datafusion_expr::logical_plan::{InvariantLevel, LogicalPlan};
use datafusion_expr::registry::{FunctionRegistry, MemoryFunctionRegistry};
use datafusion_optimizer::{Analyzer, Optimizer, OptimizerConfig, OptimizerContext, OptimizerRule};
use highwater_plan::Rules;
use highwater_plan::expr::tree::Tree;
use std::sync::Arc;

type RuleList = Vec<Arc<dyn OptimizerRule + Send + Sync>>;

/// Runs DataFusion's analyser, which adds the casts that operators and functions need. The optimiser checks subqueries later, when
/// they have the forms that it knows.
pub(crate) fn coerce_types(plan: LogicalPlan, options: &ConfigOptions) -> Result<LogicalPlan> {
    plan.check_invariants(InvariantLevel::Always)?;
    // With a zone, the analyser would convert a TIMESTAMP that it compares with an instant. Our own passes do that.
    let mut options = options.clone();
    options.execution.time_zone = None;
    Analyzer::new()
        .rules
        .iter()
        .try_fold(plan, |plan, rule| rule.analyze(plan, &options).map_err(|error| error.context(rule.name())))
}

/// Runs [`rules`] until the plan stops changing. `is_volatile` says that `plan` calls a volatile function.
pub(super) fn apply_rules(plan: LogicalPlan, is_volatile: bool, settings: &OptimizerSettings) -> Result<LogicalPlan> {
    let mut rules = with_old_rules(rules(), settings.rules);
    // Two rules move the reads of a ROW's fields down. They copy its expression for each, and can lose a field in nested joins.
    if !is_volatile {
        let optimized = run_rules(rules.clone(), plan.clone(), settings);
        if !has_lost_column(&optimized) {
            return optimized;
        }
    }
    rules.retain(|rule| !["extract_leaf_expressions", "push_down_leaf_projections"].contains(&rule.name()));
    run_rules(rules, plan, settings)
}

/// True if the rules have failed at an unknown column, or have left a condition that reads one.
pub(super) fn has_lost_column(optimized: &Result<LogicalPlan>) -> bool {
    let reads_unknown = |node: &LogicalPlan| {
        let is_lost =
            |column: &Column| node.inputs().iter().all(|input| input.schema().maybe_index_of_column(column).is_none());
        let is_condition = matches!(node, LogicalPlan::Join(_) | LogicalPlan::Filter(_));
        Ok(is_condition && node.expressions().iter().flat_map(Expr::column_refs).any(is_lost))
    };
    match optimized {
        Ok(plan) => plan.exists(reads_unknown).unwrap_or_default(),
        Err(error) => matches!(error.find_root(), DataFusionError::SchemaError(..)),
    }
}

fn run_rules(rules: RuleList, plan: LogicalPlan, settings: &OptimizerSettings) -> Result<LogicalPlan> {
    let run = |rules, plan| Optimizer::with_rules(rules).optimize(plan, settings, |_, _| {});
    match run(rules.clone(), plan.clone()) {
        // A rule may have put a constant of a view into a cast that a condition guards, and the cast of a constant fails at once. So only
        // the expressions as written are simplified.
        Err(error) if matches!(error.find_root(), DataFusionError::ArrowError(..)) => {
            let (simplify, others) = rules.into_iter().partition(|rule| rule.name() == "simplify_expressions");
            run(others, run(simplify, plan)?).map_err(|_| error)
        }
        optimized => optimized,
    }
}

/// Configuration of DataFusion's optimiser, with the functions that its rules look up.
#[derive(Debug)]
pub(super) struct OptimizerSettings {
    inner: OptimizerContext,
    /// Functions that its rules look up: DISTINCT ON becomes an aggregate with `first_value`.
    functions: MemoryFunctionRegistry,
    rules: Rules,
}

impl OptimizerSettings {
    pub(super) fn new(options: &ConfigOptions, rules: Rules) -> Self {
        let mut functions = MemoryFunctionRegistry::new();
        functions
            .register_udaf(datafusion_functions_aggregate::first_last::first_value_udaf())
            .expect("a registry takes every function");
        let inner = OptimizerContext::new_with_config_options(Arc::new(options.clone()));
        OptimizerSettings { inner: inner.without_query_execution_start_time(), functions, rules }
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
fn rules() -> RuleList {
    use datafusion_optimizer as o;
    vec![
        Arc::new(o::rewrite_set_comparison::RewriteSetComparison::new()),
        Arc::new(o::optimize_unions::OptimizeUnions::new()),
        Arc::new(o::simplify_expressions::SimplifyExpressions::new()),
        Arc::new(ReplaceDistinct),
        Arc::new(CorrectDependencies),
        Arc::new(ReduceJoins),
        Arc::new(SubqueriesToJoins),
        Arc::new(o::scalar_subquery_to_join::ScalarSubqueryToJoin::new()),
        Arc::new(o::decorrelate_lateral_join::DecorrelateLateralJoin::new()),
        Arc::new(ExtractEqualities),
        Arc::new(o::eliminate_duplicated_expr::EliminateDuplicatedExpr::new()),
        Arc::new(o::eliminate_filter::EliminateFilter::new()),
        Arc::new(ReorderJoins),
        Arc::new(o::propagate_empty_relation::PropagateEmptyRelation::new()),
        Arc::new(o::eliminate_outer_join::EliminateOuterJoin::new()),
        Arc::new(GuardedPushDown),
        Arc::new(o::eliminate_group_by_constant::EliminateGroupByConstant::new()),
        Arc::new(GuardedSharing),
        Arc::new(o::extract_leaf_expressions::ExtractLeafExpressions::new()),
        Arc::new(o::extract_leaf_expressions::PushDownLeafProjections::new()),
        Arc::new(CorrectDependencies),
        Arc::new(o::optimize_projections::OptimizeProjections::new()),
    ]
}
