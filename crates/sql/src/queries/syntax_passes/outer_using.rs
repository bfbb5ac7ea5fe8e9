//! `USING` in a RIGHT or FULL JOIN becomes `ON`, and each merged column an expression over those of both sides.
//!
//! DataFusion would take the left side's column, which is NULL for the rows that only the right side has.

use super::repairs::ambiguous_names::{place_of_ambiguous_outer, place_of_unknown};
use super::repairs::outer_names::add_aliases;
use super::repairs::using_joins::{name_of, replace_columns, wildcard_without};
use crate::text::calls::named;
use crate::text::dialect::normal;
use crate::text::walk::walk_mut;
use datafusion_common::Result;
use datafusion_expr::logical_plan::LogicalPlan;
use sqlparser::ast::{
    BinaryOperator, Expr, Ident, Join, JoinConstraint, JoinOperator, Query, Select, SelectItem, SetExpr, TableFactor,
    TableWithJoins, VisitMut, VisitorMut,
};
use sqlparser::tokenizer::{Location, Span};
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// Rewrites each SELECT in `query` that has such a join. One stays as it is if only the tables' schemas tell which of them has a key.
pub(super) fn rewrite_outer_using(query: &mut Query) -> NestedNames {
    let mut selects = Selects(NestedNames::default());
    let _ = walk_mut(query, &mut selects);
    selects.0
}

/// The places at which a subquery has the name of a merged column, each with the value of that column.
#[derive(Default)]
pub(crate) struct NestedNames(BTreeMap<Location, Expr>);

impl NestedNames {
    /// Replaces those names in `query` that `plan` does not find in their subqueries' own tables.
    pub(crate) fn resolve(mut self, query: &mut Query, plan: &dyn Fn(Query) -> Result<LogicalPlan>) {
        while !self.0.is_empty()
            && let Err(error) = plan(query.clone())
            && let Some(place) =
                place_of_unknown(query, &error, plan).or_else(|| place_of_ambiguous_outer(query, &error, plan))
            && let Some(value) = self.0.remove(&place)
        {
            add_aliases(query, &|name| name.span.start == place);
            replace_columns(query, &mut |name, _| (name.span.start == place).then(|| value.clone()));
        }
    }
}

/// The first RIGHT or FULL JOIN of `select` that has USING or NATURAL.
pub(super) fn outer_join_by_names(select: &Select) -> Option<&Join> {
    use JoinOperator::{FullOuter, Right, RightOuter};
    select.from.iter().flat_map(|table| &table.joins).find(|join| {
        let (Right(by) | RightOuter(by) | FullOuter(by)) = &join.join_operator else { return false };
        matches!(by, JoinConstraint::Using(_) | JoinConstraint::Natural)
    })
}

struct Selects(NestedNames);

impl VisitorMut for Selects {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        if let SetExpr::Select(select) = query.body.as_mut()
            && let Some(unselected) = rewrite_select(select, &mut self.0)
        {
            substitute(&mut query.order_by, &unselected, &mut self.0);
        }
        ControlFlow::Continue(())
    }

    /// For the parts of set operations, which have no ORDER BY.
    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        rewrite_select(select, &mut self.0);
        ControlFlow::Continue(())
    }
}

/// A column that USING has merged.
struct Merged {
    name: Ident,
    value: Expr,
    /// The tables whose columns it stands for.
    tables: Vec<Ident>,
}

impl Merged {
    fn is_named(&self, name: &Ident) -> bool {
        normal(&self.name) == normal(name)
    }
}

/// Rewrites `select`, if it can be. Returns the merged columns that no selected one hides from ORDER BY.
fn rewrite_select(select: &mut Select, nested: &mut NestedNames) -> Option<Vec<Merged>> {
    outer_join_by_names(select)?;
    let [table] = select.from.as_slice() else { return None };
    let mut table = table.clone();
    let mut merged = Vec::new();
    for (number, join) in table.joins.iter_mut().enumerate() {
        // a lateral relation sees the columns that are merged so far
        match &mut join.relation {
            TableFactor::UNNEST { array_exprs, .. } => substitute(array_exprs, &merged, nested),
            TableFactor::Function { lateral: true, args, .. } => substitute(args, &merged, nested),
            relation => substitute(relation, &merged, nested),
        }
        rewrite_join(join, name_of(&table.relation).filter(|_| number == 0), &mut merged, nested)?;
    }
    let mut items = Vec::new();
    for item in &select.projection {
        match item {
            SelectItem::Wildcard(options) if options.to_string().is_empty() => {
                items.extend(all_columns(&table, &merged)?)
            }
            SelectItem::Wildcard(_) => return None,
            SelectItem::UnnamedExpr(Expr::Identifier(name)) if merged.iter().any(|column| column.is_named(name)) => {
                items.push(with_own_name(name));
            }
            other => items.push(other.clone()),
        }
    }
    let mut distinct = select.distinct.take();
    select.projection = items;
    select.from.clear();
    substitute(select, &merged, nested);
    let hides = |item: &SelectItem, column: &Merged| match item {
        SelectItem::ExprWithAlias { alias, .. } => column.is_named(alias),
        SelectItem::UnnamedExpr(Expr::CompoundIdentifier(path)) => {
            path.last().is_some_and(|name| column.is_named(name))
        }
        _ => false,
    };
    merged.retain(|column| !select.projection.iter().any(|item| hides(item, column)));
    substitute(&mut distinct, &merged, nested);
    select.distinct = distinct;
    select.from = vec![table];
    Some(merged)
}

/// Turns the USING of `join` into ON, and moves its columns to the front of `merged`. `left` names the left side if that is one table.
fn rewrite_join(
    join: &mut Join,
    left: Option<&Ident>,
    merged: &mut Vec<Merged>,
    nested: &mut NestedNames,
) -> Option<()> {
    use JoinOperator as J;
    let (constraint, merge): (_, fn(Expr, Expr) -> Expr) = match &mut join.join_operator {
        J::Join(by) | J::Inner(by) | J::Left(by) | J::LeftOuter(by) | J::CrossJoin(by) => (by, |left, _| left),
        J::Right(by) | J::RightOuter(by) => (by, |_, right| right),
        J::FullOuter(by) => (by, |left, right| named("coalesce", vec![left, right], Span::empty())),
        _ => return None,
    };
    let names = match constraint {
        JoinConstraint::Using(names) => names,
        JoinConstraint::Natural => return None,
        JoinConstraint::On(_) | JoinConstraint::None => {
            substitute(constraint, merged, nested);
            return Some(());
        }
    };
    let right = name_of(&join.relation)?;
    let binary = |left, op, right| Expr::BinaryOp { left: Box::new(left), op, right: Box::new(right) };
    let mut equalities = Vec::new();
    let mut columns = Vec::new();
    for name in names.iter() {
        let name = name.0.first().filter(|_| name.0.len() == 1)?.as_ident()?;
        let column_of =
            |table: &Ident| Expr::CompoundIdentifier(vec![Ident { span: name.span, ..table.clone() }, name.clone()]);
        let mut column = match merged.iter().position(|column| column.is_named(name)) {
            Some(index) => merged.remove(index),
            None => Merged { name: name.clone(), value: column_of(left?), tables: vec![left?.clone()] },
        };
        equalities.push(binary(column.value.clone(), BinaryOperator::Eq, column_of(right)));
        column.value = merge(column.value, column_of(right));
        column.tables.push(right.clone());
        columns.push(column);
    }
    merged.splice(0..0, columns);
    *constraint =
        JoinConstraint::On(equalities.into_iter().reduce(|all, next| binary(all, BinaryOperator::And, next))?);
    Some(())
}

/// The items for `*`: the merged columns, then the others of each table.
fn all_columns(table: &TableWithJoins, merged: &[Merged]) -> Option<Vec<SelectItem>> {
    let mut items: Vec<SelectItem> = merged.iter().map(|column| with_own_name(&column.name)).collect();
    for relation in [&table.relation].into_iter().chain(table.joins.iter().map(|join| &join.relation)) {
        let name = name_of(relation)?;
        let keys = merged.iter().filter(|column| column.tables.contains(name));
        items.push(wildcard_without(name, keys.map(|column| vec![column.name.clone()].into()).collect()));
    }
    Some(items)
}

/// `name AS name`, which keeps the name when the column is replaced by its value.
fn with_own_name(name: &Ident) -> SelectItem {
    SelectItem::ExprWithAlias { expr: Expr::Identifier(name.clone()), alias: name.clone() }
}

/// Replaces the names of `merged` columns in `tree` by their values. Those in subqueries are only noted, in `nested`.
fn substitute(tree: &mut impl VisitMut, merged: &[Merged], nested: &mut NestedNames) {
    replace_columns(tree, &mut |name, is_nested| {
        let value = merged.iter().find(|column| column.is_named(name))?.value.clone();
        if is_nested {
            nested.0.insert(name.span.start, value);
            return None;
        }
        Some(value)
    });
}
