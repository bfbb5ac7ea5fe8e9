//! Keeps the names of deeply nested calls short. Otherwise the time for planning grows with the cube of their depth.

use crate::names::probes::with_short_name;
use crate::text::walk::walk_mut;
use sqlparser::ast::{
    Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, Query, Value, VisitMut, VisitorMut,
};
use std::ops::ControlFlow;

/// Calls keep their names up to this number of levels.
const NAMED_LEVELS_MAX: usize = 32;

/// Above those, every so many levels get a short name.
const LEVELS_PER_NAME: usize = 4;

/// Gives short names to the calls in `tree` that have many levels of calls below them.
pub(super) fn shorten_names(tree: &mut impl VisitMut) {
    let _ = walk_mut(tree, &mut Heights(Vec::new()));
}

/// For each open expression or query, the most levels of calls among its parts so far.
struct Heights(Vec<usize>);

impl VisitorMut for Heights {
    type Break = ();

    fn pre_visit_query(&mut self, _: &mut Query) -> ControlFlow<()> {
        self.0.push(0);
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &mut Query) -> ControlFlow<()> {
        self.0.pop();
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, _: &mut Expr) -> ControlFlow<()> {
        self.0.push(0);
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        let mut height = self.0.pop().unwrap_or(0);
        // the call itself may be a table function, which has to stay a call
        if let Expr::Function(Function { args: FunctionArguments::List(list), .. }) = expr {
            height += 1;
            let is_due = height > NAMED_LEVELS_MAX && height.is_multiple_of(LEVELS_PER_NAME);
            for argument in list.args.iter_mut().filter(|_| is_due) {
                if let FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) = argument
                    && matches!(value, Expr::Function(_) | Expr::BinaryOp { .. } | Expr::Cast { .. } | Expr::Nested(_))
                {
                    *value = with_short_name(std::mem::replace(value, Expr::Value(Value::Null.into())));
                }
            }
        }
        if let Some(outer) = self.0.last_mut() {
            *outer = height.max(*outer);
        }
        ControlFlow::Continue(())
    }
}
