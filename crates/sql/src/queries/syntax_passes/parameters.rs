//! Gives the parameters of lambdas names that no column has.
//!
//! Otherwise the passes that rewrite columns would rewrite a parameter of the same name, and DataFusion would let a parameter hide the
//! columns of a subquery within its lambda.

use crate::text::dialect::normal;
use crate::text::lambdas::PARAMETER_MARK;
use crate::text::walk::walk_mut;
use sqlparser::ast::{AccessExpr, Expr, OneOrManyWithParens, Query, SelectItem, TableFactor, VisitMut, VisitorMut};
use std::iter::once;
use std::ops::ControlFlow;

/// Marks the parameters in `tree`, and the names that refer to them.
pub(super) fn mark_parameters(tree: &mut impl VisitMut) {
    let _ = walk_mut(tree, &mut Lambdas);
}

struct Lambdas;

impl VisitorMut for Lambdas {
    type Break = ();

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if let Expr::Lambda(lambda) = expr
            && let OneOrManyWithParens::Many(parameters) = &mut lambda.params
        {
            for parameter in parameters {
                let _ = walk_mut(
                    &mut lambda.body,
                    &mut References { name: normal(&parameter.name), is_hidden: Vec::new() },
                );
                parameter.name.value.push(PARAMETER_MARK);
            }
        }
        ControlFlow::Continue(())
    }
}

/// Marks the references to one parameter.
struct References {
    name: String,
    /// For each open query, whether it has something of that name at the present place.
    is_hidden: Vec<bool>,
}

impl References {
    fn is_declared_by(&self, table: &TableFactor) -> bool {
        use TableFactor::{Derived, Function, Table, TableFunction, UNNEST};
        let is_named =
            |item: &SelectItem| matches!(item, SelectItem::ExprWithAlias { alias, .. } if normal(alias) == self.name);
        match table {
            Derived { subquery, .. }
                if subquery.body.as_select().is_some_and(|select| select.projection.iter().any(is_named)) =>
            {
                true
            }
            Derived { alias, .. }
            | Function { alias, .. }
            | Table { alias, .. }
            | TableFunction { alias, .. }
            | UNNEST { alias, .. } => {
                let mut names =
                    alias.iter().flat_map(|alias| alias.columns.iter().map(|column| &column.name).chain([&alias.name]));
                names.any(|name| normal(name) == self.name)
            }
            _ => false,
        }
    }

    /// In `UNNEST(x) AS x` the argument is still the parameter.
    fn set_hidden_by(&mut self, table: &TableFactor, is_hidden: bool) -> ControlFlow<()> {
        if self.is_declared_by(table) {
            self.is_hidden.pop();
            self.is_hidden.push(is_hidden);
        }
        ControlFlow::Continue(())
    }
}

impl VisitorMut for References {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        let from = query.body.as_select().into_iter().flat_map(|select| &select.from);
        let mut tables = from.flat_map(|item| once(&item.relation).chain(item.joins.iter().map(|join| &join.relation)));
        let is_hidden = tables.any(|table| self.is_declared_by(table));
        self.is_hidden.push(is_hidden);
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &mut Query) -> ControlFlow<()> {
        self.is_hidden.pop();
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        self.set_hidden_by(table, false)
    }

    fn post_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        self.set_hidden_by(table, true)
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        let first = match expr {
            Expr::Identifier(name) => Some(name),
            Expr::CompoundIdentifier(names) => names.first_mut(),
            // the names of its fields have been visited as if they were values
            Expr::CompoundFieldAccess { access_chain, .. } => {
                for access in access_chain {
                    if let AccessExpr::Dot(Expr::Identifier(field)) = access {
                        field.value = field.value.trim_end_matches(PARAMETER_MARK).to_owned();
                    }
                }
                None
            }
            _ => None,
        };
        if let Some(name) = first.filter(|name| normal(name) == self.name && !self.is_hidden.contains(&true)) {
            name.value.push(PARAMETER_MARK);
        }
        ControlFlow::Continue(())
    }
}
