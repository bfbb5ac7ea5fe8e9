//! The names that a query reads.

use super::create_function;
use super::dialect::normal;
use super::walk::walk;
use sqlparser::ast::{self, ObjectName, TableFactor, Visitor};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

/// The names that `query` may read as tables or views. Unlike [`Reads`], this has columns only if they are in a call in FROM.
pub(crate) fn relations_in(query: &ast::Query) -> BTreeSet<String> {
    struct InFrom(Reads);

    impl Visitor for InFrom {
        type Break = ();

        fn pre_visit_table_factor(&mut self, factor: &TableFactor) -> ControlFlow<()> {
            match factor {
                TableFactor::Derived { .. } | TableFactor::NestedJoin { .. } => ControlFlow::Continue(()),
                _ => walk(factor, &mut self.0),
            }
        }
    }

    let mut found = InFrom(Reads(BTreeMap::new()));
    let _ = walk(query, &mut found);
    found.0.0.into_keys().collect()
}

/// Counts how often names are read: relations and bare columns by name, functions by name with `()`.
pub(crate) struct Reads(pub BTreeMap<String, usize>);

impl Visitor for Reads {
    type Break = ();

    fn pre_visit_relation(&mut self, relation: &ObjectName) -> ControlFlow<()> {
        if let Some(name) = relation.0.last().and_then(|part| part.as_ident()) {
            *self.0.entry(normal(name)).or_default() += 1;
        }
        ControlFlow::Continue(())
    }

    // The argument of a window function is a table, but is parsed as a column.
    fn pre_visit_expr(&mut self, expr: &ast::Expr) -> ControlFlow<()> {
        if let ast::Expr::Identifier(name) = expr {
            *self.0.entry(normal(name)).or_default() += 1;
        }
        if let ast::Expr::Function(function) = expr
            && let Some(name) = function.name.0.last().and_then(|part| part.as_ident())
        {
            *self.0.entry(create_function::catalog_key(&normal(name))).or_default() += 1;
        }
        ControlFlow::Continue(())
    }
}
