//! Rewrites GROUP BY with several grouping sets to a plain GROUP BY. Each row comes once for each set, with NULL for the keys that are
//! not in the set. The grouping id is one more key. The runtime [avoids these copies](highwater_plan::Plan::grouping_sets) where it can.

use crate::names::values::fallible::nullable;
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
use highwater_plan::{Old, Rules};
use std::sync::Arc;

/// Limit of keys in a CUBE, which has a set for each choice of them.
const CUBE_KEYS_MAX: usize = 12;

/// Where the empty set is computed. Apart it is a global aggregate, which has a result for an input without rows.
#[derive(Clone, Copy)]
enum Totals {
    AmongGroups,
    /// A changelog of several sets has its grouping id as a key only if one step emits them all.
    ApartIfAlone,
    Apart,
}

/// Rewrites all grouping sets in `plan`.
pub(super) fn expand_grouping_sets(plan: LogicalPlan, rules: Rules, emit_final: bool) -> Result<LogicalPlan> {
    let totals = match emit_final {
        _ if rules.has(Old::NoEmptyResults) => Totals::AmongGroups,
        false => Totals::ApartIfAlone,
        true => Totals::Apart,
    };
    let expanded = plan.transform_up(|node| match node {
        LogicalPlan::Aggregate(aggregate) if has_grouping_sets(&aggregate) => {
            expanded(&aggregate, totals).map(Transformed::yes)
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

fn expanded(aggregate: &Aggregate, totals: Totals) -> Result<LogicalPlan> {
    let (mut keys, sets) = Keys::of(aggregate)?;
    let is_apart = match totals {
        Totals::AmongGroups => false,
        Totals::ApartIfAlone => sets.len() == 1,
        Totals::Apart => true,
    };
    let (mut together, mut apart) = (Vec::<Vec<Expr>>::new(), Vec::new());
    for set in sets {
        let is_total = is_apart && set.is_empty();
        keys.has_total_apart |= is_total;
        // a repeated set, as in `k, ROLLUP (k, n)`, gives its rows again; in one aggregate it would count them twice
        let is_same = |other: &Vec<Expr>| keys.exprs.iter().all(|key| set.contains(key) == other.contains(key));
        if is_total || together.iter().any(is_same) { apart.push(set) } else { together.push(set) }
    }
    let grouped = (!together.is_empty()).then(|| keys.grouped(&together));
    keys.named(union_of(grouped.into_iter().chain(apart.iter().map(|set| keys.grouped_by(set))))?)
}

/// True for GROUPING SETS, ROLLUP and CUBE.
pub(super) fn has_grouping_sets(aggregate: &Aggregate) -> bool {
    matches!(aggregate.group_expr.as_slice(), [Expr::GroupingSet(_)])
}

/// `aggregate` as the UNION ALL of a plain aggregate for each of its grouping sets.
pub(super) fn as_union(aggregate: &Aggregate) -> Result<LogicalPlan> {
    let (keys, sets) = Keys::of(aggregate)?;
    keys.named(union_of(sets.iter().map(|set| keys.grouped_by(set)))?)
}

/// The distinct GROUP BY expressions of an aggregate with grouping sets.
struct Keys<'a> {
    aggregate: &'a Aggregate,
    exprs: Vec<Expr>,
    /// True if the empty set has an aggregate of its own.
    has_total_apart: bool,
}

impl<'a> Keys<'a> {
    /// The keys of `aggregate`, and its sets.
    fn of(aggregate: &'a Aggregate) -> Result<(Self, Vec<Vec<Expr>>)> {
        let [Expr::GroupingSet(set)] = aggregate.group_expr.as_slice() else {
            return plan_err!("grouping sets cannot be combined with other expressions in GROUP BY");
        };
        let exprs: Vec<Expr> = grouping_set_to_exprlist(&aggregate.group_expr)?.into_iter().cloned().collect();
        Ok((Keys { aggregate, exprs, has_total_apart: false }, sets_of(set)?))
    }

    /// `rows`, which have the keys, the grouping id and the results, with the names and the types of the aggregate's columns.
    fn named(&self, rows: LogicalPlan) -> Result<LogicalPlan> {
        let columns = self.aggregate.schema.iter().zip(columns_of(&rows)).enumerate();
        let named = columns.map(|(n, ((qualifier, field), column))| {
            let value = Expr::Column(column);
            let value = if n == self.exprs.len() { value.cast_to(field.data_type(), rows.schema())? } else { value };
            Ok(value.alias_qualified(qualifier.cloned(), field.name()))
        });
        let named: Vec<Expr> = named.collect::<Result<_>>()?;
        LogicalPlanBuilder::from(rows).project(named)?.build()
    }

    /// One aggregate over a UNION ALL of the input, with a branch for each of `sets`.
    fn grouped(&self, sets: &[Vec<Expr>]) -> Result<LogicalPlan> {
        let Keys { aggregate, exprs: keys, .. } = self;
        let columns: Vec<Column> = columns_of(&aggregate.input).collect();
        // a bound of windows that is in all sets would make it a window aggregate, which drops late rows that the total counts
        let value = |key: &Expr| match key.get_type(aggregate.input.schema()) {
            Ok(DataType::Timestamp(..)) if self.has_total_apart => nullable(key.clone()),
            _ => key.clone(),
        };
        let copy = |set: &Vec<Expr>| {
            let copied =
                columns.iter().enumerate().map(|(n, column)| Expr::Column(column.clone()).alias(format!("__c{n}")));
            let exprs: Vec<Expr> = copied.chain(self.of_set(set, &value)?).collect();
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

    /// The aggregate for `set` alone.
    fn grouped_by(&self, set: &[Expr]) -> Result<LogicalPlan> {
        let aggregate = self.aggregate;
        let keys: Vec<Expr> = self.exprs.iter().filter(|key| set.contains(key)).cloned().collect();
        // an aggregate needs at least one key or function
        let is_bare = keys.is_empty() && aggregate.aggr_expr.is_empty();
        let calls = if is_bare { vec![count_all()] } else { aggregate.aggr_expr.clone() };
        let plain = LogicalPlan::Aggregate(Aggregate::try_new(Arc::clone(&aggregate.input), keys.clone(), calls)?);
        let columns: Vec<Expr> = columns_of(&plain).map(Expr::Column).collect();
        let value = |key: &Expr| columns[keys.iter().take_while(|other| *other != key).count()].clone();
        let results = columns[keys.len()..].iter().take(aggregate.aggr_expr.len()).enumerate();
        let results = results.map(|(n, result)| result.clone().alias(format!("__r{n}")));
        let exprs: Vec<Expr> = self.of_set(set, &value)?.into_iter().chain(results).collect();
        LogicalPlanBuilder::from(plain).project(exprs)?.build()
    }

    /// The key columns for `set`: the `value` of each of its keys, and NULL for the others. Then its grouping id, a bitmask of those others.
    fn of_set(&self, set: &[Expr], value: &dyn Fn(&Expr) -> Expr) -> Result<Vec<Expr>> {
        let Keys { aggregate, exprs: keys, .. } = self;
        let mut exprs = Vec::new();
        for (n, key) in keys.iter().enumerate() {
            let value = match set.contains(key) {
                true => value(key),
                false => Expr::Literal(ScalarValue::try_from(key.get_type(aggregate.input.schema())?)?, None),
            };
            exprs.push(value.alias(format!("__k{n}")));
        }
        let id = keys.iter().fold(0_u64, |id, key| id << 1 | u64::from(!set.contains(key)));
        // another type makes older state incompatible: it includes the total, which would be emitted twice
        let id_type = if self.has_total_apart { DataType::Int64 } else { Aggregate::grouping_id_type(keys.len(), 0) };
        let id = ScalarValue::UInt64(Some(id)).cast_to(&id_type)?;
        exprs.push(Expr::Literal(id, None).alias("__set"));
        Ok(exprs)
    }
}

/// The UNION ALL of `parts`.
pub(super) fn union_of(mut parts: impl Iterator<Item = Result<LogicalPlan>>) -> Result<LogicalPlan> {
    let Some(first) = parts.next() else { return plan_err!("a GROUP BY has no grouping set") };
    parts.try_fold(first?, |all, part| LogicalPlanBuilder::from(all).union(part?)?.build())
}
