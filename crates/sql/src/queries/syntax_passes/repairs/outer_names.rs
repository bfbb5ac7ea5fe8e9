//! A column of an outer query keeps its name when a query in FROM or WITH selects it.
//!
//! DataFusion calls it `outer_ref(t.k)`. A reader of `k` then fails, or binds to the outer query again.

use crate::names::error_texts;
use crate::queries::syntax_passes::expressions::column_of;
use crate::text::dialect::normal;
use crate::text::walk::walk_mut;
use datafusion_common::tree_node::TreeNodeRecursion;
use datafusion_common::{Column, Result};
use datafusion_expr::logical_plan::LogicalPlan;
use sqlparser::ast::{Expr, Ident, Query, SelectItem, SetExpr, TableFactor, VisitorMut};
use std::collections::BTreeSet;
use std::ops::ControlFlow;

/// Plans `query` by `plan`, and again while that shows columns that may have lost their names. The first outcome stays if that fails,
/// unless both are errors and the second one is about an unknown column.
pub(crate) fn plan_with_outer_names(
    mut query: Query,
    plan: &dyn Fn(Query) -> Result<LogicalPlan>,
) -> Result<LogicalPlan> {
    let planned = plan(query.clone());
    let names: BTreeSet<String> = match &planned {
        Ok(planned) => selected_outer_columns(planned)?,
        Err(error) => {
            let unknown = error_texts::unknown_column(error).map(Column::name);
            unknown.into_iter().chain(error_texts::offered_outer_columns(error)).map(str::to_owned).collect()
        }
    };
    if names.is_empty() || !add_aliases(&mut query, &|name| names.contains(&normal(name))) {
        return planned;
    }
    match plan_with_outer_names(query, plan) {
        Err(error) if planned.is_ok() || error_texts::unknown_column(&error).is_none() => planned,
        again => again,
    }
}

/// The names of the outer columns that `plan` selects without an alias.
fn selected_outer_columns(plan: &LogicalPlan) -> Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    plan.apply_with_subqueries(|node| {
        if let LogicalPlan::Projection(projection) = node {
            names.extend(projection.expr.iter().filter_map(|value| match value {
                datafusion_expr::Expr::OuterReferenceColumn(_, column) => Some(column.name.clone()),
                _ => None,
            }));
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(names)
}

/// Writes `k AS k` for each column that `is_wanted` in the select lists of the queries in FROM and WITH. False if there is none.
pub(crate) fn add_aliases(query: &mut Query, is_wanted: &dyn Fn(&Ident) -> bool) -> bool {
    let mut aliases = Aliases { is_wanted, has_changed: false };
    let _ = walk_mut(query, &mut aliases);
    aliases.has_changed
}

/// True for the name of a column, also in parentheses.
fn is_column(expr: &Expr) -> bool {
    match expr {
        Expr::Nested(inner) => is_column(inner),
        _ => matches!(expr, Expr::Identifier(_) | Expr::CompoundIdentifier(_)),
    }
}

struct Aliases<'a> {
    is_wanted: &'a dyn Fn(&Ident) -> bool,
    has_changed: bool,
}

impl Aliases<'_> {
    fn add_to(&mut self, body: &mut SetExpr) {
        let select = match body {
            SetExpr::Select(select) => select,
            SetExpr::Query(query) => return self.add_to(&mut query.body),
            SetExpr::SetOperation { left, .. } => return self.add_to(left),
            _ => return,
        };
        for item in &mut select.projection {
            if let SelectItem::UnnamedExpr(expr) = &*item
                && is_column(expr)
                && let Some(name) = column_of(expr).filter(|name| (self.is_wanted)(name))
            {
                *item = SelectItem::ExprWithAlias { expr: expr.clone(), alias: name.clone() };
                self.has_changed = true;
            }
        }
    }
}

impl VisitorMut for Aliases<'_> {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        query.with.iter_mut().flat_map(|with| &mut with.cte_tables).for_each(|cte| self.add_to(&mut cte.query.body));
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, relation: &mut TableFactor) -> ControlFlow<()> {
        if let TableFactor::Derived { subquery, .. } = relation {
            self.add_to(&mut subquery.body);
        }
        ControlFlow::Continue(())
    }
}
