//! Rewrites a row-valued IN subquery, `(a, b) IN (SELECT x, y …)`, to a correlated `EXISTS`. DataFusion supports only one column.

use crate::names::catalog::Catalog;
use crate::names::rephrase::ROW_VALUE;
use crate::text::calls::has_call;
use crate::text::dialect::DIALECT;
use crate::text::walk::walk_mut;
use highwater_core::error::Error;
use sqlparser::ast::{BinaryOperator, Expr, Query, Select, SelectItem, SetExpr, VisitorMut};
use sqlparser::parser::Parser;
use std::ops::ControlFlow;

/// Rewrites each `[NOT] IN` between a row of values and a query with as many columns.
pub(super) fn rewrite_row_lists(query: &mut Query, catalog: &Catalog) {
    let _ = walk_mut(query, &mut RowLists(catalog));
}

/// The reason why [`rewrite_row_lists`] has left `expr`, if that is such an `IN`.
pub(super) fn refusal(expr: &Expr, catalog: &Catalog) -> Option<Error> {
    RowTest::of(expr)?.refusal(catalog)
}

struct RowLists<'a>(&'a Catalog);

impl RowLists<'_> {
    fn supported<'a>(&self, expr: &'a Expr) -> Option<RowTest<'a>> {
        RowTest::of(expr).filter(|test| test.refusal(self.0).is_none())
    }

    /// In the conjuncts of a WHERE, NULL counts as false, so one subquery is enough.
    fn rewrite_conjuncts(&self, condition: &mut Expr) {
        match condition {
            Expr::Nested(inner) => self.rewrite_conjuncts(inner),
            Expr::BinaryOp { left, op: BinaryOperator::And, right } => {
                self.rewrite_conjuncts(left);
                self.rewrite_conjuncts(right);
            }
            _ => {
                let Some(test) = self.supported(condition) else { return };
                let exists = if test.negated { format!("NOT {}", test.may_be_found()) } else { test.is_found() };
                *condition = test.expression(&exists);
            }
        }
    }
}

impl VisitorMut for RowLists<'_> {
    type Break = ();

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        select.selection.iter_mut().for_each(|condition| self.rewrite_conjuncts(condition));
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if let Some(test) = self.supported(expr) {
            let (found, undecided, negated) = (test.is_found(), test.may_be_found(), test.negated);
            let value = format!("CASE WHEN {found} THEN {} WHEN {undecided} THEN NULL ELSE {negated} END", !negated);
            *expr = test.expression(&value);
        }
        ControlFlow::Continue(())
    }
}

/// `(values) [NOT] IN (rows)`.
struct RowTest<'a> {
    values: &'a [Expr],
    rows: &'a Query,
    negated: bool,
}

impl<'a> RowTest<'a> {
    fn of(expr: &'a Expr) -> Option<Self> {
        let Expr::InSubquery { expr, subquery, negated } = expr else { return None };
        let Expr::Tuple(values) = expr.as_ref() else { return None };
        // a single column may be a ROW
        (width(&subquery.body) != Some(1)).then_some(RowTest { values, rows: subquery, negated: *negated })
    }

    fn refusal(&self, catalog: &Catalog) -> Option<Error> {
        if let Some(width) = width(&self.rows.body).filter(|width| *width != self.values.len()) {
            let error = format!("{} values are compared with the {width} columns of a query", self.values.len());
            return Some(
                Error::invalid(error).help("make the subquery select as many columns as there are values before IN"),
            );
        }
        // the values are copied into subqueries, where these would be computed anew
        let cannot_move = |name: &str| catalog.has_window_function(name) || catalog.is_random_function(name);
        self.values.iter().any(|value| has_call(value, &cannot_move)).then(|| {
            Error::unsupported(
                "an aggregate, a window function or a random value in a row before IN is not yet supported",
            )
            .help("compute that value in a subquery in FROM, and use its column before IN")
        })
    }

    /// An EXISTS template: the comparison with some row is TRUE.
    fn is_found(&self) -> String {
        self.exists(|column, value| format!("{column} = {value}"))
    }

    /// An EXISTS template: the comparison with some row is TRUE or UNKNOWN.
    fn may_be_found(&self) -> String {
        self.exists(|column, value| format!("({column} = {value} OR {column} IS NULL OR {value} IS NULL)"))
    }

    fn exists(&self, compare: fn(&str, &str) -> String) -> String {
        let columns: Vec<String> = (0..self.values.len()).map(|n| format!("\"{ROW_VALUE} {n}\"")).collect();
        let conditions: Vec<String> =
            columns.iter().enumerate().map(|(n, column)| compare(column, &format!("v{n}"))).collect();
        format!(
            "EXISTS (SELECT 1 FROM (VALUES (0)) AS \"row list\" ({}) WHERE {})",
            columns.join(", "),
            conditions.join(" AND ")
        )
    }

    /// Parses `template`, and puts the values in place of `v0`, `v1`, … and the rows in place of its VALUES.
    fn expression(mut self, template: &str) -> Expr {
        let parsed = Parser::new(&DIALECT).try_with_sql(template).and_then(|mut parser| parser.parse_expr());
        let mut expr = parsed.expect("a template has no text of the user's");
        let _ = walk_mut(&mut expr, &mut self);
        expr
    }
}

impl VisitorMut for RowTest<'_> {
    type Break = ();

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        if let SetExpr::Values(_) = *query.body {
            query.clone_from(self.rows);
        }
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if let Expr::Identifier(name) = expr
            && let Some(Ok(number)) = name.value.strip_prefix('v').map(str::parse::<usize>)
        {
            *expr = Expr::Nested(Box::new(self.values[number].clone()));
        }
        ControlFlow::Continue(())
    }
}

/// The number of columns of `rows`, if its text tells.
fn width(rows: &SetExpr) -> Option<usize> {
    let is_one_column = |item| matches!(item, &SelectItem::UnnamedExpr(_) | &SelectItem::ExprWithAlias { .. });
    match rows {
        SetExpr::Select(select) => select.projection.iter().all(is_one_column).then_some(select.projection.len()),
        SetExpr::Query(query) => width(&query.body),
        SetExpr::SetOperation { left, .. } => width(left),
        _ => None,
    }
}
