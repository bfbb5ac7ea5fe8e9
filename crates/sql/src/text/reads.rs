//! The names that a query reads.

use super::create_function;
use super::dialect::normal;
use sqlparser::ast::{self, ObjectName, Visitor};
use std::collections::BTreeMap;
use std::ops::ControlFlow;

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
