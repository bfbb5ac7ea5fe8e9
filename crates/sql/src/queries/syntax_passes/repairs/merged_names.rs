//! Refuses the name of a column that `USING` has merged as ambiguous if a table outside that join has it, too.
//!
//! The passes that qualify such a name see no schemas. So a copy of the query is planned, with probes that count the columns of that name.

use super::ambiguous_names::ambiguous;
use super::column_names::may_select;
use super::outer_names::add_aliases;
use super::scopes::{OuterReference, visit_outer_references};
use super::using_joins::replace_columns;
use crate::names::probes::{exceeded_limit, limited, mark_of, marked};
use crate::text::dialect::normal;
use crate::text::walk::walk_mut;
use datafusion_common::Result;
use datafusion_expr::logical_plan::LogicalPlan;
use sqlparser::ast::{
    Ident, Join, JoinConstraint, JoinOperator, Query, Select, SelectItem, SetExpr, TableFactor, TableWithJoins,
    VisitMut, VisitorMut,
};
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// Fails if `query`, as it is written, has such a name. `plan` applies all syntax passes; its other errors are left to the caller.
pub(crate) fn check_merged_names(query: &Query, plan: &dyn Fn(&Query) -> Result<LogicalPlan>) -> Result<()> {
    let (mut probed, mut probes) = (query.clone(), Probes(Vec::new()));
    // a probe would hide the name of a selected column
    add_aliases(&mut probed, &|_| true);
    check_outer_names(probed.clone(), plan)?;
    let _ = walk_mut(&mut probed, &mut probes);
    if probes.0.is_empty() {
        return Ok(());
    }
    plan(&probed).err().as_ref().and_then(exceeded_limit).map_or(Ok(()), |number| Err(ambiguous(&probes.0[number])))
}

/// Checks the merged names that a subquery takes from a query around it. Also fails if one has passed over a nearer column.
fn check_outer_names(mut probed: Query, plan: &dyn Fn(&Query) -> Result<LogicalPlan>) -> Result<()> {
    let mut marks = Marks(Vec::new());
    let _ = walk_mut(&mut probed, &mut marks);
    let Some(Ok(planned)) = (!marks.0.is_empty()).then(|| plan(&probed)) else { return Ok(()) };
    visit_outer_references(&planned, &mut |OuterReference { field, column, scope, .. }| {
        let Some((name, limit)) = mark_of(field).map(|number| &marks.0[number]) else { return Ok(()) };
        let nearest = scope.schema().columns_with_unqualified_name(&column.name);
        if nearest.contains(column) && nearest.len() <= *limit { Ok(()) } else { Err(ambiguous(name)) }
    })
}

/// Marks the merged names in subqueries. Keeps each with the number of columns that the nearest join around it merges into it.
struct Marks(Vec<(Ident, usize)>);

impl Marks {
    fn add_to(&mut self, tree: &mut impl VisitMut, merges: &Merges) {
        if merges.by_name.is_empty() {
            return;
        }
        replace_columns(tree, &mut |name, is_nested| {
            let is_new = |_: &usize| is_nested && self.0.iter().all(|(known, _)| known.span != name.span);
            let limit = merges.columns(name).filter(is_new)?;
            self.0.push((name.clone(), limit));
            Some(marked(name, self.0.len() - 1))
        });
    }
}

impl VisitorMut for Marks {
    type Break = ();

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        if let SetExpr::Select(select) = query.body.as_ref() {
            self.add_to(&mut query.order_by, &Merges::of(&select.from));
        }
        ControlFlow::Continue(())
    }

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        self.add_to(select, &Merges::of(&select.from));
        ControlFlow::Continue(())
    }
}

/// Counts the relations of a scope, and the joins that merge columns.
#[derive(Default)]
struct Merges {
    relations: usize,
    by_name: BTreeMap<String, usize>,
    natural: usize,
    /// True if a relation is a join in parentheses, whose merges are not counted.
    is_nested: bool,
}

impl Merges {
    fn of(from: &[TableWithJoins]) -> Self {
        let mut merges = Merges::default();
        from.iter().for_each(|table| merges.add_relation(&table.relation));
        from.iter().flat_map(|table| &table.joins).for_each(|join| merges.add(join));
        merges
    }

    fn add_relation(&mut self, relation: &TableFactor) {
        self.relations += 1;
        self.is_nested |= matches!(relation, TableFactor::NestedJoin { .. });
    }

    fn add(&mut self, join: &Join) {
        use JoinOperator as J;
        self.add_relation(&join.relation);
        let (J::Join(by)
        | J::Inner(by)
        | J::Left(by)
        | J::LeftOuter(by)
        | J::Right(by)
        | J::RightOuter(by)
        | J::FullOuter(by)) = &join.join_operator
        else {
            return;
        };
        match by {
            JoinConstraint::Using(names) => {
                for name in names.iter().filter_map(|name| name.0.last()?.as_ident()) {
                    *self.by_name.entry(normal(name)).or_default() += 1;
                }
            }
            JoinConstraint::Natural => self.natural += 1,
            JoinConstraint::On(_) | JoinConstraint::None => {}
        }
    }

    /// The most columns that may be called `name`. None if it is not merged.
    fn columns(&self, name: &Ident) -> Option<usize> {
        Some(1 + self.by_name.get(&normal(name))? + self.natural)
    }

    /// As [`Merges::columns`], but None if all relations take part.
    fn limit(&self, name: &Ident) -> Option<usize> {
        self.columns(name).filter(|limit| *limit < self.relations)
    }
}

/// Adds the probes, and keeps their names by their numbers.
struct Probes(Vec<Ident>);

impl Probes {
    /// Wraps the merged names in `tree`, except for those that may stand for one of the `selected` items.
    fn add_to(&mut self, tree: &mut impl VisitMut, merges: &Merges, selected: &[SelectItem]) {
        if merges.by_name.is_empty() || merges.is_nested {
            return;
        }
        replace_columns(tree, &mut |name, is_nested| {
            let limit = merges.limit(name).filter(|_| !is_nested && !may_select(selected, name))?;
            self.0.push(name.clone());
            Some(limited(name, limit, self.0.len() - 1))
        });
    }
}

impl VisitorMut for Probes {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        if let SetExpr::Select(select) = query.body.as_ref() {
            self.add_to(&mut query.order_by, &Merges::of(&select.from), &select.projection);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        for table in &mut select.from {
            let mut so_far = Merges::default();
            so_far.add_relation(&table.relation);
            for join in &mut table.joins {
                so_far.add(join);
                self.add_to(&mut join.join_operator, &so_far, &[]);
            }
        }
        let merges = Merges::of(&select.from);
        self.add_to(&mut select.group_by, &merges, &select.projection);
        self.add_to(&mut select.having, &merges, &select.projection);
        self.add_to(&mut select.qualify, &merges, &select.projection);
        self.add_to(&mut select.distinct, &merges, &select.projection);
        self.add_to(&mut select.named_window, &merges, &select.projection);
        self.add_to(&mut select.selection, &merges, &[]);
        self.add_to(&mut select.projection, &merges, &[]);
        ControlFlow::Continue(())
    }
}
