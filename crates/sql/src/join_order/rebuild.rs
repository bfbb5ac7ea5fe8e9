//! Builds the logical plan of a join graph in a given order.

use super::graph::{JoinGraph, Set, left_keys_and_filter, sides_of};
use crate::names::nodes::with_filter;
use datafusion_common::{Column, JoinConstraint, JoinType, NullEquality, Result};
use datafusion_expr::Expr;
use datafusion_expr::logical_plan::{Join, LogicalPlan, Projection};
use datafusion_expr::utils::conjunction;
use std::sync::Arc;

/// Joins the plans of the `inputs` of `graph` in the order `joins`, and projects the result to `columns`.
pub(super) fn rebuild(
    graph: &JoinGraph,
    joins: &[[Set; 2]],
    inputs: &[LogicalPlan],
    columns: Vec<Column>,
) -> Result<LogicalPlan> {
    let columns: Vec<Expr> = columns.into_iter().map(Expr::Column).collect();
    let read: Vec<&Expr> = columns.iter().chain(graph.last_conditions.iter().copied()).collect();
    let joined = Builder { graph, joins, inputs }.build(graph.all(), &read)?;
    let filtered = with_filter(graph.last_conditions.iter().copied().cloned(), joined);
    Projection::try_new(columns, Arc::new(filtered)).map(LogicalPlan::Projection)
}

struct Builder<'a> {
    graph: &'a JoinGraph<'a>,
    joins: &'a [[Set; 2]],
    inputs: &'a [LogicalPlan],
}

impl Builder<'_> {
    /// The join of `inputs`, with the columns that the expressions `later` read.
    fn build(&self, inputs: Set, later: &[&Expr]) -> Result<LogicalPlan> {
        if inputs.is_power_of_two() {
            return Ok(self.inputs[inputs.trailing_zeros() as usize].clone());
        }
        let sides = sides_of(self.joins, inputs).expect("the graph allows the order");
        let mut condition = conjunction(self.graph.conditions_at(sides).cloned());
        let mut read = later.to_vec();
        read.extend(self.graph.conditions_at(sides));
        let (kind, on, filter) = if let Some((_, join)) = self.graph.as_filtering(sides[1]) {
            read.extend(left_keys_and_filter(join));
            (join.join_type, join.on.clone(), join.filter.clone())
        } else {
            let keys = self.keys_between(sides);
            read.extend(keys.iter().flatten().copied());
            let on = keys.into_iter().map(|[left, right]| (left.clone(), right.clone())).collect();
            (JoinType::Inner, on, condition.take())
        };
        let [left, right] = sides.map(|side| self.build(side, &read).map(Arc::new));
        let nulls = NullEquality::NullEqualsNothing;
        let join = Join::try_new(left?, right?, on, filter, kind, JoinConstraint::On, nulls, false)?;
        let joined = with_filter(condition, LogicalPlan::Join(join));

        let schema = joined.schema();
        let needed = later.iter().flat_map(|value| value.column_refs());
        let mut needed: Vec<usize> = needed.filter_map(|column| schema.maybe_index_of_column(column)).collect();
        needed.sort_unstable();
        needed.dedup();
        let columns = needed.into_iter().map(|index| Expr::Column(schema.qualified_field(index).into())).collect();
        Projection::try_new(columns, Arc::new(joined)).map(LogicalPlan::Projection)
    }

    /// The keys that make all values of each equivalence class equal, if it has values on both `sides`.
    fn keys_between(&self, sides: [Set; 2]) -> Vec<[&Expr; 2]> {
        let mut keys = Vec::new();
        for class in &self.graph.classes {
            let [left, right] = sides.map(|side| {
                let mut values: Vec<_> = class.iter().filter(|(input, _)| side & (1 << *input) != 0).collect();
                // values of several inputs have been compared already
                if values.iter().any(|(input, _)| *input != values[0].0) {
                    values.truncate(1);
                }
                values
            });
            if let (Some(first_left), Some(first_right)) = (left.first(), right.first()) {
                keys.extend(left.iter().map(|value| [value.1, first_right.1]));
                keys.extend(right[1..].iter().map(|value| [first_left.1, value.1]));
            }
        }
        keys
    }
}
