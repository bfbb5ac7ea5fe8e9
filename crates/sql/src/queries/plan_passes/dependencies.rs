//! Corrects the functional dependencies by which DataFusion drops a DISTINCT, a join or a key of GROUP BY.
//!
//! It takes a key that is unique in one side of a join for unique in any aggregate that groups by it and by further keys. It also takes
//! a key for unique behind an unnest. Schemas are derived anew all the time, so they are corrected just before each use.

use datafusion_common::tree_node::Transformed;
use datafusion_common::{
    DFSchemaRef, Dependency, FunctionalDependence, FunctionalDependencies, NullEquality, Result,
    get_target_functional_dependencies,
};
use datafusion_expr::logical_plan::{Aggregate, LogicalPlan, Unnest};
use datafusion_expr::planner::{PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning};
use datafusion_optimizer::replace_distinct_aggregate::ReplaceDistinctWithAggregate;
use datafusion_optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule};
use highwater_plan::expr::tree::rewrite_plan;
use sqlparser::ast::TableFactor;
use std::cell::Cell;
use std::sync::Arc;

/// The correction: as a rule of the optimiser, and for each item in FROM, whose dependent columns DataFusion adds to a GROUP BY.
#[derive(Debug)]
pub(crate) struct CorrectDependencies;

impl OptimizerRule for CorrectDependencies {
    fn name(&self) -> &str {
        "correct_dependencies"
    }

    fn rewrite(&self, plan: LogicalPlan, _: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        correct_dependencies(plan)
    }
}

/// The rule that makes an aggregate of DISTINCT, or drops it. It reads the schemas of the aggregates that it has just made.
#[derive(Debug)]
pub(super) struct ReplaceDistinct;

impl OptimizerRule for ReplaceDistinct {
    fn name(&self) -> &str {
        "replace_distinct_aggregate"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::BottomUp)
    }

    fn rewrite(&self, plan: LogicalPlan, config: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        let plan = if matches!(plan, LogicalPlan::Distinct(_)) { correct_dependencies(plan)?.data } else { plan };
        ReplaceDistinctWithAggregate::new().rewrite(plan, config)
    }
}

thread_local! {
    /// True between asking DataFusion to plan an item and being offered that item again.
    static IS_DELEGATED: Cell<bool> = const { Cell::new(false) };
}

impl RelationPlanner for CorrectDependencies {
    fn plan_relation(&self, item: TableFactor, context: &mut dyn RelationPlannerContext) -> Result<RelationPlanning> {
        if IS_DELEGATED.take() {
            return Ok(RelationPlanning::Original(Box::new(item)));
        }
        IS_DELEGATED.set(true);
        let mut plan = context.plan(item)?;
        if !plan.schema().functional_dependencies().is_empty() {
            plan = correct_dependencies(plan)?.data;
        }
        Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(plan, None))))
    }
}

/// `plan` without false dependencies in its schemas.
pub(super) fn correct_dependencies(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let mut is_changed = false;
    rewrite_plan(plan, |node| {
        if node.schema().functional_dependencies().is_empty() {
            return Ok(Transformed::no(node));
        }
        let mut node = if is_changed { node.recompute_schema()? } else { node };
        match &mut node {
            LogicalPlan::Aggregate(aggregate) if let Some(corrected) = of_aggregate(aggregate) => {
                set_dependencies(&mut aggregate.schema, corrected)?;
            }
            LogicalPlan::Unnest(unnest) => {
                let corrected = of_unnest(unnest);
                set_dependencies(&mut unnest.schema, corrected)?;
            }
            _ => return Ok(Transformed::new_transformed(node, is_changed)),
        }
        is_changed = true;
        Ok(Transformed::yes(node))
    })
}

/// The true dependencies of `aggregate`, if its schema has a key that does not determine all of its GROUP BY.
fn of_aggregate(Aggregate { group_expr, input, schema, .. }: &Aggregate) -> Option<Vec<FunctionalDependence>> {
    let keys = || 0..group_expr.len();
    let input_index = |key: &usize| input.schema().maybe_index_of_column(group_expr.get(*key)?.try_as_col()?);
    let narrow = |dependency: &FunctionalDependence| {
        let source = &dependency.source_indices;
        let inputs: Vec<Option<usize>> = source.iter().map(input_index).collect();
        let determined = get_target_functional_dependencies(input.schema(), &inputs).unwrap_or_default();
        let is_determined =
            |column| input.schema().maybe_index_of_column(column).is_some_and(|index| determined.contains(&index));
        let targets =
            keys().filter(|key| source.contains(key) || group_expr[*key].column_refs().into_iter().all(is_determined));
        with_targets(dependency, targets.collect())
    };
    let narrowed: Vec<FunctionalDependence> = schema.functional_dependencies().iter().map(narrow).collect();
    let is_partial = |dependency: &FunctionalDependence| dependency.target_indices.len() < group_expr.len();
    let whole = FunctionalDependence::new(keys().collect(), (0..schema.fields().len()).collect(), true)
        .with_null_equality(NullEquality::NullEqualsNull);
    let partial: Vec<FunctionalDependence> = narrowed.into_iter().filter(is_partial).collect();
    (!partial.is_empty()).then(|| [partial, vec![whole.with_mode(Dependency::Single)]].concat())
}

/// The dependencies among the columns that `unnest` leaves as they are. None of them is unique.
fn of_unnest(Unnest { input, schema, .. }: &Unnest) -> Vec<FunctionalDependence> {
    let is_kept = |index: &usize| schema.fields().get(*index) == input.schema().fields().get(*index);
    let narrow = |dependency: &FunctionalDependence| {
        let targets = dependency.target_indices.iter().copied().filter(is_kept).collect();
        dependency.source_indices.iter().all(is_kept).then(|| with_targets(dependency, targets))
    };
    input.schema().functional_dependencies().iter().filter_map(narrow).collect()
}

/// `dependency` with other dependent columns, and no longer unique.
fn with_targets(dependency: &FunctionalDependence, target_indices: Vec<usize>) -> FunctionalDependence {
    FunctionalDependence { target_indices, mode: Dependency::Multi, ..dependency.clone() }
}

fn set_dependencies(schema: &mut DFSchemaRef, dependencies: Vec<FunctionalDependence>) -> Result<()> {
    *schema =
        Arc::new(schema.as_ref().clone().with_functional_dependencies(FunctionalDependencies::new(dependencies))?);
    Ok(())
}
