//! Finds queries that choose rows by the clock. Planning warns of those in which that is no temporal filter.

use super::{PROCTIME, value_of};
use crate::text::calls::is_call;
use crate::text::walk::{has_expr, walk};
use sqlparser::ast::{BinaryOperator, Expr, Query, Select, Visit, Visitor};
use std::ops::ControlFlow;

/// True if `query` compares a column with processing time, as `ts > now()` does, in WHERE, ON, HAVING, QUALIFY or an aggregate call.
pub(crate) fn filters_by_clock(query: &Query, is_aggregate: &dyn Fn(&str) -> bool) -> bool {
    let in_aggregate = |expr: &Expr| is_call(expr, is_aggregate) && compares_with_clock(expr);
    walk(query, &mut Conditions).is_break() || has_expr(query, &in_aggregate)
}

/// True if `tree` calls `now()`, `current_date` or the like. `PROCTIME()` does not count: it always means the time of arrival.
pub(crate) fn calls_now(tree: &impl Visit) -> bool {
    has_expr(tree, &|expr| {
        matches!(expr, Expr::Function(call)
            if value_of(call, PROCTIME).is_some() && !call.name.to_string().eq_ignore_ascii_case(PROCTIME))
    })
}

/// Breaks at the first SELECT with such a condition.
struct Conditions;

impl Visitor for Conditions {
    type Break = ();

    fn pre_visit_select(&mut self, select: &Select) -> ControlFlow<()> {
        let mut joins = select.from.iter().flat_map(|table| &table.joins);
        let is_found = [&select.selection, &select.having, &select.qualify].into_iter().any(compares_with_clock)
            || joins.any(|join| compares_with_clock(&join.join_operator));
        if is_found { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }
}

fn compares_with_clock(tree: &impl Visit) -> bool {
    use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
    let is_column = |expr: &Expr| matches!(expr, Expr::Identifier(_) | Expr::CompoundIdentifier(_));
    has_expr(tree, &|expr| {
        matches!(expr, Expr::BinaryOp { op: Eq | Gt | GtEq | Lt | LtEq | NotEq, .. } | Expr::Between { .. })
            && calls_now(expr)
            && has_expr(expr, &is_column)
    })
}
