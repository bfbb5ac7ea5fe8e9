//! Rewrites GROUP BY with several grouping sets to a plain GROUP BY. Each row comes once for each set, with NULL for the keys that are
//! not in the set. The grouping id is one more key.
//!
//! For final results the empty set becomes a separate global aggregate, which emits a row even for empty input.

use crate::names::late;
use crate::queries::columns_of;
use arrow::datatypes::DataType;
use datafusion_common::tree_node::Transformed;
use datafusion_common::{Column, Result, ScalarValue, plan_err};
use datafusion_expr::expr::GroupingSet;
use datafusion_expr::logical_plan::{Aggregate, LogicalPlan};
use datafusion_expr::utils::grouping_set_to_exprlist;
use datafusion_expr::{Expr, ExprSchemable, LogicalPlanBuilder};
use datafusion_functions_aggregate::count::count_all;
use highwater_plan::expr::tree::Tree;
use std::sync::Arc;

/// Limit of keys in a CUBE, which has a set for each choice of them.
const CUBE_KEYS_MAX: usize = 12;

/// Rewrites all grouping sets in `plan`; the empty one to a global aggregate if `has_total_apart`.
pub(super) fn expand_grouping_sets(plan: LogicalPlan, has_total_apart: bool) -> Result<LogicalPlan> {
    let expanded = plan.transform_up(|node| match node {
        LogicalPlan::Aggregate(aggregate) if matches!(aggregate.group_expr.as_slice(), [Expr::GroupingSet(_)]) => {
            expanded(&aggregate, has_total_apart).map(Transformed::yes)
        }
        other => Ok(Transformed::no(other)),
    });
    expanded.map(|expanded| expanded.data)
}

fn sets_of(set: &GroupingSet) -> Result<Vec<Vec<Expr>>> {
    Ok(match set {
        GroupingSet::Rollup(keys) => (0..=keys.len()).map(|count| keys[..count].to_vec()).collect(),
        GroupingSet::GroupingSets(sets) => sets.clone(),
        GroupingSet::Cube(keys) if keys.len() > CUBE_KEYS_MAX => {
            return plan_err!(
                "CUBE of {} columns has too many grouping sets; the limit is {CUBE_KEYS_MAX} columns",
                keys.len()
            );
        }
        GroupingSet::Cube(keys) => (0..1_usize << keys.len())
            .map(|chosen| (0..keys.len()).filter(|key| chosen >> key & 1 == 1).map(|key| keys[key].clone()).collect())
            .collect(),
    })
}

fn expanded(aggregate: &Aggregate, has_total_apart: bool) -> Result<LogicalPlan> {
    let [Expr::GroupingSet(set)] = aggregate.group_expr.as_slice() else {
        return plan_err!("grouping sets cannot be combined with other expressions in GROUP BY");
    };
    let keys: Vec<Expr> = grouping_set_to_exprlist(&aggregate.group_expr)?.into_iter().cloned().collect();
    let sets = sets_of(set)?;
    for (number, set) in sets.iter().enumerate() {
        if sets[..number].iter().any(|other| other.len() == set.len() && set.iter().all(|key| other.contains(key))) {
            return plan_err!("a GROUP BY has the same grouping set twice");
        }
    }
    // without the empty set the rest could be planned as a window aggregate, which drops late rows
    let is_time = |key: &Expr| matches!(key.get_type(aggregate.input.schema()), Ok(DataType::Timestamp(..)));
    let is_apart = has_total_apart && !(keys.iter().any(is_time) && late::has_windows(&aggregate.input));
    let (total, sets): (Vec<_>, Vec<_>) = sets.into_iter().partition(|set| is_apart && set.is_empty());
    // another type of grouping id makes older state incompatible: it includes the total, which would be emitted twice
    let id_type = if total.is_empty() { Aggregate::grouping_id_type(keys.len(), 0) } else { DataType::Int64 };
    let keys = Keys { aggregate, exprs: keys, id_type };
    let parts = [(!sets.is_empty()).then(|| keys.grouped(&sets)), (!total.is_empty()).then(|| keys.grand_total())];
    let all = union_of(parts.into_iter().flatten())?;
    let named = aggregate.schema.iter().zip(columns_of(&all)).enumerate().map(|(n, ((qualifier, field), column))| {
        let value = Expr::Column(column);
        let value = if n == keys.exprs.len() { value.cast_to(field.data_type(), all.schema())? } else { value };
        Ok(value.alias_qualified(qualifier.cloned(), field.name()))
    });
    let named: Vec<Expr> = named.collect::<Result<_>>()?;
    LogicalPlanBuilder::from(all).project(named)?.build()
}

/// The distinct GROUP BY expressions of an aggregate with grouping sets.
struct Keys<'a> {
    aggregate: &'a Aggregate,
    exprs: Vec<Expr>,
    /// The type of the grouping id, a bitmask of the keys that a set leaves out.
    id_type: DataType,
}

impl Keys<'_> {
    /// One aggregate over a UNION ALL of the input, with a branch for each of `sets`.
    fn grouped(&self, sets: &[Vec<Expr>]) -> Result<LogicalPlan> {
        let Keys { aggregate, exprs: keys, .. } = self;
        let columns: Vec<Column> = columns_of(&aggregate.input).collect();
        let copy = |set: &Vec<Expr>| {
            let copied =
                columns.iter().enumerate().map(|(n, column)| Expr::Column(column.clone()).alias(format!("__c{n}")));
            let exprs: Vec<Expr> = copied.chain(self.of_set(set)?).collect();
            LogicalPlanBuilder::new_from_arc(Arc::clone(&aggregate.input)).project(exprs)?.build()
        };
        let all = union_of(sets.iter().map(copy))?;
        let column = |place: usize| Expr::Column(Column::from(all.schema().qualified_field(place)));
        let moved = |call: &Expr| {
            call.clone().transform_up(|part| match &part {
                Expr::Column(name) => match columns.iter().position(|column| column == name) {
                    Some(place) => Ok(Transformed::yes(column(place))),
                    None => plan_err!("no column {name}"),
                },
                _ => Ok(Transformed::no(part)),
            })
        };
        let calls =
            aggregate.aggr_expr.iter().map(|call| moved(call).map(|call| call.data)).collect::<Result<Vec<_>>>()?;
        let group: Vec<Expr> = (columns.len()..=columns.len() + keys.len()).map(column).collect();
        LogicalPlanBuilder::from(all.clone()).aggregate(group, calls)?.build()
    }

    /// The global aggregate for the empty set, with NULL for each key.
    fn grand_total(&self) -> Result<LogicalPlan> {
        let aggregate = self.aggregate;
        // an aggregate needs at least one key or function
        let calls = if aggregate.aggr_expr.is_empty() { vec![count_all()] } else { aggregate.aggr_expr.clone() };
        let total = LogicalPlan::Aggregate(Aggregate::try_new(Arc::clone(&aggregate.input), Vec::new(), calls)?);
        let results = columns_of(&total).take(aggregate.aggr_expr.len()).map(Expr::Column);
        let exprs: Vec<Expr> = self.of_set(&[])?.into_iter().chain(results).collect();
        LogicalPlanBuilder::from(total).project(exprs)?.build()
    }

    /// The key columns for `set`, NULL where it leaves one out, followed by its grouping id.
    fn of_set(&self, set: &[Expr]) -> Result<Vec<Expr>> {
        let Keys { aggregate, exprs: keys, id_type } = self;
        let mut exprs = Vec::new();
        for (n, key) in keys.iter().enumerate() {
            let value = match set.contains(key) {
                true => key.clone(),
                false => Expr::Literal(ScalarValue::try_from(key.get_type(aggregate.input.schema())?)?, None),
            };
            exprs.push(value.alias(format!("__k{n}")));
        }
        let id = keys.iter().fold(0_u64, |id, key| id << 1 | u64::from(!set.contains(key)));
        let id = ScalarValue::UInt64(Some(id)).cast_to(id_type)?;
        exprs.push(Expr::Literal(id, None).alias("__set"));
        Ok(exprs)
    }
}

fn union_of(mut parts: impl Iterator<Item = Result<LogicalPlan>>) -> Result<LogicalPlan> {
    let Some(first) = parts.next() else { return plan_err!("a GROUP BY has no grouping set") };
    parts.try_fold(first?, |all, part| LogicalPlanBuilder::from(all).union(part?)?.build())
}
