//! Finds the subqueries in expressions.

use datafusion_expr::Expr;
use datafusion_expr::expr::{Exists, InSubquery, SetComparison};
use datafusion_expr::logical_plan::Subquery;
use highwater_functions::volatile::has_part;

pub(super) use crate::names::nodes::subquery_of;

/// The subquery whose rows `expr` tests.
pub(super) fn rows_of(expr: &Expr) -> Option<&Subquery> {
    subquery_of(expr).filter(|_| !matches!(expr, Expr::ScalarSubquery(_)))
}

/// As [`subquery_of`].
pub(super) fn subquery_mut(expr: &mut Expr) -> Option<&mut Subquery> {
    match expr {
        Expr::ScalarSubquery(subquery)
        | Expr::Exists(Exists { subquery, .. })
        | Expr::InSubquery(InSubquery { subquery, .. })
        | Expr::SetComparison(SetComparison { subquery, .. }) => Some(subquery),
        _ => None,
    }
}

/// True if `expr` contains a subquery.
pub(super) fn has_subquery(expr: &Expr) -> bool {
    has_part(expr, |part| subquery_of(part).is_some())
}
