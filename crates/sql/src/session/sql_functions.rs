//! Scalar functions in SQL. The expression is compiled once, over the arguments, and is then called like any other user-defined function.
//! So each argument is evaluated once, and no name in the expression can refer to a column of the caller.

use super::Session;
use crate::names::values::compile::compile;
use crate::names::values::postgres::casts::assigned;
use crate::names::values::postgres::derived_types::PostgresType;
use crate::names::values::value_passes::{coerce_value, simplify_value};
use crate::queries::row_casts::cast_row;
use crate::text::create_function::CreateFunction;
use crate::text::dialect::normal;
use crate::text::types::assignable;
use crate::text::walk::{has_expr, walk_mut};
use arrow::datatypes::{DataType, Field, Schema};
use datafusion_common::DFSchema;
use datafusion_expr::{Expr, ExprSchemable, ident, when};
use highwater_core::error::{Error, Result};
use highwater_functions::json::casts::convert_variants;
use highwater_functions::volatile::{has_part, nondeterministic_function};
use highwater_plan::expr::{ScalarFunction, from_datafusion};
use highwater_plan::type_name;
use sqlparser::ast::{self, Ident, Value, ValueWithSpan, VisitorMut};
use std::ops::ControlFlow;

const PASS_AS_ARGUMENT: &str = "call it in the query, and pass its result as an argument";

impl Session<'_> {
    /// Declares `function`, which computes `body`. Returns a description of the code.
    pub(super) fn add_sql_function(&mut self, function: &CreateFunction, body: &ast::Expr) -> Result<String> {
        let fields = function.arguments.iter().map(|(name, of)| Field::new(name, of.clone(), true));
        let arguments = Schema::new(fields.collect::<Vec<_>>());
        let scope = DFSchema::try_from(arguments.clone()).map_err(from_datafusion)?;
        let mut value = self.plan_body(function, body.clone(), &scope)?;
        let is_complete = function.arguments.iter().map(|(name, _)| ident(name).is_not_null()).reduce(Expr::and);
        if let Some(is_complete) = is_complete.filter(|_| function.strict) {
            value = when(is_complete, value).end().map_err(from_datafusion)?;
        }
        let value = compile(&value, &scope, &arguments)?;
        self.add_scalar(ScalarFunction::of_expression(normal(&function.name), arguments, value)?);
        Ok(format!("SQL: {body}"))
    }

    /// Plans `body` over the arguments in `scope`, and converts it to the declared type as an INSERT would.
    fn plan_body(&self, function: &CreateFunction, mut body: ast::Expr, scope: &DFSchema) -> Result<Expr> {
        let at = function.body.1;
        let refuse = |message: String, help: &str| Err(self.text.error_at(Error::invalid(message).help(help), at));
        let is_query = |part: &ast::Expr| {
            matches!(part, ast::Expr::Subquery(_) | ast::Expr::Exists { .. } | ast::Expr::InSubquery { .. })
        };
        if has_expr(&body, &is_query) {
            let help = "for an array, use a lambda: transform(items, i -> i.price); for a table, use a view";
            return refuse("a function in SQL cannot contain a subquery".into(), help);
        }
        if let ControlFlow::Break(number) = walk_mut(&mut body, &mut NumberedArguments(&function.arguments)) {
            return refuse(format!("the function has no argument {number}"), "$1 is its first argument");
        }
        let value = self.queries().value(&body, scope, at)?;
        if has_part(&value, |part| matches!(part, Expr::AggregateFunction(_) | Expr::WindowFunction(_))) {
            let message = "a function in SQL cannot contain an aggregate or a window function";
            return refuse(message.into(), PASS_AS_ARGUMENT);
        }
        if let Some(name) = nondeterministic_function(&value) {
            let message = format!("a function in SQL cannot call {name}(), whose result may differ between calls");
            return refuse(message, PASS_AS_ARGUMENT);
        }
        let given = value.get_type(scope).map_err(from_datafusion)?;
        let wanted = &function.returns;
        if given == *wanted {
            return Ok(value);
        }
        let (value, converted) = convert_variants(value, &given, wanted, false).map_err(from_datafusion)?;
        if !assignable(&converted, wanted) {
            let message = format!("the function returns {}, but this is {}", type_name(wanted), type_name(&given));
            return refuse(message, "change RETURNS, or add a CAST");
        }
        let rounded =
            assigned(&value, scope, wanted, PostgresType::of(&given)).filter(|_| self.catalog.has_postgres_values());
        let value = rounded.map_or_else(|| cast_row(value, &converted, wanted, &self.catalog), Ok);
        let value = value.and_then(|value| coerce_value(value, scope, &self.catalog));
        value.and_then(|value| simplify_value(value, scope, &self.catalog)).map_err(from_datafusion)
    }
}

/// Replaces `$1`, `$2` and so on by the names of these arguments. Breaks with a number that none has.
struct NumberedArguments<'a>(&'a [(String, DataType)]);

impl VisitorMut for NumberedArguments<'_> {
    type Break = String;

    fn pre_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<String> {
        if let ast::Expr::Value(ValueWithSpan { value: Value::Placeholder(number), span }) = expr {
            let index = number.strip_prefix('$').and_then(|digits| digits.parse::<usize>().ok()?.checked_sub(1));
            let Some((name, _)) = index.and_then(|index| self.0.get(index)) else {
                return ControlFlow::Break(number.clone());
            };
            *expr = ast::Expr::Identifier(Ident::with_quote_and_span('"', *span, name));
        }
        ControlFlow::Continue(())
    }
}
