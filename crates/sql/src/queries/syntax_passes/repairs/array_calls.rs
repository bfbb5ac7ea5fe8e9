//! Lets `ARRAY[…]` and `MAP[…]` read the columns of an outer query. DataFusion plans the elements of a literal without these.

use crate::text::calls::named;
use crate::text::walk::walk_mut;
use sqlparser::ast::{Expr, Query, VisitorMut};
use sqlparser::tokenizer::Span;
use std::ops::ControlFlow;

/// Replaces each array literal in `query` by a call of `make_array`. False if there is none.
pub(super) fn call_make_array(query: &mut Query) -> bool {
    let mut calls = Calls { count: 0 };
    let _ = walk_mut(query, &mut calls);
    calls.count > 0
}

struct Calls {
    count: usize,
}

impl VisitorMut for Calls {
    type Break = ();

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        let Expr::Array(array) = expr else { return ControlFlow::Continue(()) };
        *expr = named("make_array", std::mem::take(&mut array.elem), Span::empty());
        self.count += 1;
        ControlFlow::Continue(())
    }
}
