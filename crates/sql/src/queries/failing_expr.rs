//! Finds the expression that causes an error which has no place.
//!
//! An expression causes the error if the query can be planned with NULL in its place. Among nested ones the innermost is chosen that does
//! so alone: in `a + 'x'` replacing either operand would help, so the sum is blamed.

use crate::text::walk::{walk, walk_mut};
use sqlparser::ast::{Expr, Query, Spanned, Value, Visitor, VisitorMut};
use sqlparser::tokenizer::Span;
use std::ops::ControlFlow;

/// Limit of expressions that are tried, so that reporting an error does not take long.
const ATTEMPTS_MAX: usize = 100;

/// The place of the expression for which `fails` is true of `query`, if one can be found.
pub(super) fn find_failing(query: &Query, fails: impl Fn(&Query) -> bool) -> Option<Span> {
    let mut tree = Tree::default();
    let _ = walk(query, &mut tree);
    let mut attempts = 0;
    let mut found = None;
    loop {
        let parts = tree.parents.iter().enumerate().filter(|(_, parent)| **parent == found).map(|(part, _)| part);
        let mut failing_parts = Vec::new();
        for part in parts {
            attempts += 1;
            if attempts > ATTEMPTS_MAX {
                break;
            }
            let mut without = query.clone();
            let _ = walk_mut(&mut without, &mut Replace { left: part });
            if !fails(&without) {
                failing_parts.push(part);
            }
        }
        match failing_parts.as_slice() {
            [part] => found = Some(*part),
            // of two incompatible expressions, the later one is more likely wrong
            [.., part] if found.is_none() => found = Some(*part),
            _ => break,
        }
    }
    found.map(|part| tree.spans[part]).filter(|span| span.start.line > 0)
}

/// The innermost expression of `query` that contains `place` and is not at one of `others`: its number and its place.
pub(super) fn around(query: &Query, place: Span, others: &[Span]) -> Option<(usize, Span)> {
    let mut tree = Tree::default();
    let _ = walk(query, &mut tree);
    // an expression is numbered before its parts
    let part = tree.spans.iter().rposition(|span| holds(*span, place) && !others.contains(span))?;
    Some((part, tree.spans[part]))
}

/// Replaces expression number `part` of `query` by NULL.
pub(super) fn replace_with_null(query: &mut Query, part: usize) {
    let _ = walk_mut(query, &mut Replace { left: part });
}

/// True if `outer` contains all of `inner`.
pub(super) fn holds(outer: Span, inner: Span) -> bool {
    outer.start.line > 0 && outer.start <= inner.start && inner.end <= outer.end
}

/// The expressions of a query in the order of visits: the number of the one around each, and its place.
#[derive(Default)]
struct Tree {
    parents: Vec<Option<usize>>,
    spans: Vec<Span>,
    open: Vec<usize>,
}

impl Visitor for Tree {
    type Break = ();

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        self.parents.push(self.open.last().copied());
        self.open.push(self.spans.len());
        self.spans.push(expr.span());
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, _expr: &Expr) -> ControlFlow<()> {
        self.open.pop();
        ControlFlow::Continue(())
    }
}

/// Replaces the expression with number `left` by NULL.
struct Replace {
    left: usize,
}

impl VisitorMut for Replace {
    type Break = ();

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if self.left == 0 {
            // NULL keeps the place of the expression
            *expr = Expr::Value(Value::Null.with_span(expr.span()));
            return ControlFlow::Break(());
        }
        self.left -= 1;
        ControlFlow::Continue(())
    }
}
