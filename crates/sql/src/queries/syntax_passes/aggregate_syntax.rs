//! Aggregates that are another way to write others: `arg_min`, `arg_max`, `grouping_id`, `percentile_cont`, `percentile_disc`, and the standard's `mode() WITHIN GROUP (ORDER BY x)`.

use crate::text::calls::unnamed;
use highwater_plan::{Old, Rules};
use sqlparser::ast::{
    BinaryOperator, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentClause, FunctionArguments, Ident,
    ObjectName, OrderByExpr, OrderByOptions, OrderBySort, Spanned, Value,
};

/// Rewrites `function` if it is one of these. `name` is its name in lower case.
pub(super) fn rewrite(name: &str, function: &mut Function, rules: Rules) {
    let (FunctionArguments::List(list), None) = (&mut function.args, &function.over) else { return };
    match (name, list.args.as_slice(), function.within_group.as_slice()) {
        ("arg_min" | "min_by" | "arg_max" | "max_by", [value, order], []) if list.clauses.is_empty() => {
            let (Some(value), Some(order)) = (unnamed(value).cloned(), unnamed(order).cloned()) else { return };
            let known = [value, order.clone()].map(|expr| Expr::IsNotNull(Box::new(Expr::Nested(Box::new(expr)))));
            let and =
                |left, right| Expr::BinaryOp { left: Box::new(left), op: BinaryOperator::And, right: Box::new(right) };
            function.filter =
                known.into_iter().chain(function.filter.take().map(Expr::Nested)).reduce(and).map(Box::new);
            let sort = if name.contains("min") { OrderBySort::Asc } else { OrderBySort::Desc };
            let options = OrderByOptions { sort: Some(sort), nulls_first: Some(false) };
            list.args.truncate(1);
            list.clauses.push(FunctionArgumentClause::OrderBy(vec![OrderByExpr {
                expr: order,
                options,
                with_fill: None,
            }]));
            function.name = ObjectName::from(vec![Ident::with_span(function.name.span(), "first_value")]);
        }
        ("grouping_id", ..) => {
            function.name = ObjectName::from(vec![Ident::with_span(function.name.span(), "grouping")])
        }
        // DataFusion interpolates with six digits
        ("percentile_cont", [share], [order]) if !rules.has(Old::UncorrectedFunctions) => {
            let Some(mut share) = unnamed(share).cloned() else { return };
            if order.options.sort == Some(OrderBySort::Desc) {
                let one = Box::new(Expr::value(Value::Number("1".into(), false)));
                share = Expr::BinaryOp {
                    left: one,
                    op: BinaryOperator::Minus,
                    right: Box::new(Expr::Nested(Box::new(share))),
                };
            }
            list.args =
                [order.expr.clone(), share].map(|value| FunctionArg::Unnamed(FunctionArgExpr::Expr(value))).into();
            function.within_group.clear();
            function.name = ObjectName::from(vec![Ident::with_span(function.name.span(), "percentile")]);
        }
        ("percentile_disc", [_], [order]) => {
            let argument = |value| FunctionArg::Unnamed(FunctionArgExpr::Expr(value));
            list.args.insert(0, argument(order.expr.clone()));
            list.args.extend(
                (order.options.sort == Some(OrderBySort::Desc)).then(|| argument(Expr::value(Value::Boolean(true)))),
            );
            function.within_group.clear();
        }
        ("mode", [], [order]) if order.options.sort != Some(OrderBySort::Desc) => {
            list.args.push(FunctionArg::Unnamed(FunctionArgExpr::Expr(order.expr.clone())));
            function.within_group.clear();
        }
        _ => {}
    }
}
