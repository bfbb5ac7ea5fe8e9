//! PostgreSQL's values in the default dialect (ADR 58).
//!
//! This file has the operators and types that DataFusion's planner would refuse, or would not tell apart, while it resolves names.
//! [`expressions`] then corrects the values.

pub(crate) mod calls;
pub(crate) mod casts;
pub(crate) mod derived_types;
pub(crate) mod expressions;
pub(crate) mod operators;
pub(crate) mod types;

use crate::text::types::arrow_type;
use arrow::datatypes::{DataType, Field};
use datafusion_common::{DFSchema, Result};
use datafusion_expr::planner::{ContextProvider, ExprPlanner, PlannerResult, RawBinaryExpr, RawFieldAccessExpr};
use datafusion_expr::{Expr, ExprSchemable, GetFieldAccess, Operator, cast, lit};
use datafusion_functions::regex::regexp_match;
use datafusion_functions_nested::expr_fn::array_element;
use highwater_core::batch::opaque::Opaque;
use highwater_core::batch::variant::is_variant;
use highwater_functions::json::constructors::cast_to_jsonb;
use highwater_functions::json::variant::SUBSCRIPT;
use highwater_functions::numeric::decimals;
use highwater_functions::postgres::numbers::arithmetic;
use highwater_functions::postgres::numeric::{DIGITS_MAX, QUOTIENT_DIGITS, is_wide, places_of, wide_type};
use highwater_functions::temporal::times::{INTERVAL, date_part, is_length};
use sqlparser::ast::{BinaryOperator, DataType as SqlType, ExactNumberInfo};
use std::sync::Arc;

/// The alias that tells `EXTRACT`, which is a `numeric` in PostgreSQL, from `date_part`, which is a `double precision`.
pub(crate) const EXTRACT: &str = "extract";

/// The names of the fields from [`cast_target`]. That of a time with a precision is the number of its digits.
pub(crate) const JSON: &str = "json";
pub(crate) const JSONB: &str = "jsonb";
pub(crate) const NUMERIC: &str = "numeric";
pub(crate) const STRING: &str = "string";

/// A sentinel function name. Looking it up tells planners that have only a `ContextProvider` whether PostgreSQL's semantics apply.
pub(crate) const MARKER: &str = "values of PostgreSQL";

/// True if the expressions that are planned with `catalog` have PostgreSQL's values.
pub(crate) fn applies_in(catalog: &dyn ContextProvider) -> bool {
    catalog.get_function_meta(MARKER).is_some()
}

/// The target of a cast to `sql`, if Arrow's type does not say all about it. The field's name says the rest.
pub(crate) fn cast_target(sql: &SqlType, is_port: bool) -> Option<Field> {
    use ExactNumberInfo::{None as NoDigits, Precision};
    Some(match sql {
        SqlType::JSON if is_port => Field::new(JSON, Opaque::Variant.data_type(), true),
        SqlType::JSONB => Field::new(JSONB, Opaque::Variant.data_type(), true),
        SqlType::String(_) if !is_port => Field::new(STRING, DataType::Utf8, true),
        SqlType::Float(NoDigits | Precision(25..)) => Field::new("", DataType::Float64, true),
        SqlType::Numeric(NoDigits) | SqlType::Decimal(NoDigits) | SqlType::Dec(NoDigits) => {
            Field::new(NUMERIC, wide_type(QUOTIENT_DIGITS), true)
        }
        SqlType::Timestamp(Some(digits @ ..6), _) | SqlType::Time(Some(digits @ ..6), _) => {
            Field::new(digits.to_string(), arrow_type(sql).ok()?, true)
        }
        _ => return None,
    })
}

/// The value of a string literal.
pub(crate) fn string_of(expr: &Expr) -> Option<&str> {
    expr.as_literal()?.try_as_str()?
}

/// True for a field access on a VARIANT in dot notation, such as `v.tags`. PostgreSQL has no such syntax.
pub(crate) fn is_dotted(value: &Expr) -> bool {
    match value {
        Expr::Alias(alias) => matches!(&*alias.expr, Expr::ScalarFunction(call) if call.name() == SUBSCRIPT),
        Expr::ScalarFunction(call) if call.name() == SUBSCRIPT => is_dotted(&call.args[0]),
        _ => false,
    }
}

/// Gives `expr` this type if it is a parameter.
pub(crate) fn set_parameter_type(expr: &mut Expr, data_type: &DataType) {
    if let Expr::Placeholder(parameter) = expr {
        parameter.field = Some(Arc::new(Field::new("", data_type.clone(), true)));
    }
}

/// True if `op` of these types needs [`arithmetic`]: it divides a decimal, or Arrow's decimal may have too few digits for its result.
pub(crate) fn needs_more_digits(op: Operator, left: &DataType, right: &DataType, is_port: bool) -> bool {
    let Some(((left_whole, left_scale), (right_whole, right_scale))) = places_of(left).zip(places_of(right)) else {
        return false;
    };
    if is_wide(left) || is_wide(right) {
        return true;
    }
    let digits = match op {
        Operator::Divide => i8::MAX,
        Operator::Multiply => left_whole + left_scale + right_whole + right_scale,
        _ => left_whole.max(right_whole) + 1 + left_scale.max(right_scale),
    };
    // A pipeline would narrow the result again, so it takes the function for 128 bits if that loses no place.
    let exact_scale = if op == Operator::Multiply { left_scale + right_scale } else { left_scale.max(right_scale) };
    let narrow = || decimals::instead_of(op, left, right, false)?.return_type(&[left.clone(), right.clone()]).ok();
    let is_exact = || narrow().as_ref().and_then(places_of).is_some_and(|(_, scale)| scale == exact_scale);
    digits > DIGITS_MAX
        && (left.is_decimal() || right.is_decimal())
        && (is_port || op == Operator::Divide || !is_exact())
}

/// Plans PostgreSQL's operators.
#[derive(Debug)]
pub(crate) struct PostgresOperators {
    pub is_port: bool,
}

impl ExprPlanner for PostgresOperators {
    fn plan_binary_op(&self, mut raw: RawBinaryExpr, schema: &DFSchema) -> Result<PlannerResult<RawBinaryExpr>> {
        use BinaryOperator::{And, Divide, Minus, Multiply, Or, Plus, StringConcat};
        if matches!(raw.op, And | Or) {
            return Ok(PlannerResult::Original(raw));
        }
        let (Ok(left), Ok(right)) = (raw.left.get_type(schema), raw.right.get_type(schema)) else {
            return Ok(PlannerResult::Original(raw));
        };
        // a NULL without a type counts as an array, not as an element
        match (&raw.op, &left, &right) {
            (StringConcat, DataType::List(_), DataType::Null) if raw.right.as_literal().is_some() => {
                return Ok(PlannerResult::Planned(raw.left));
            }
            (StringConcat, DataType::Null, DataType::List(_)) if raw.left.as_literal().is_some() => {
                return Ok(PlannerResult::Planned(raw.right));
            }
            _ => {}
        }
        // VALUES casts its rows to the types that they have now
        let operators = [
            (Plus, Operator::Plus),
            (Minus, Operator::Minus),
            (Multiply, Operator::Multiply),
            (Divide, Operator::Divide),
        ];
        if let Some((_, op)) = operators.into_iter().find(|(written, _)| *written == raw.op)
            && needs_more_digits(op, &left, &right, self.is_port)
        {
            return Ok(PlannerResult::Planned(arithmetic(op).call(vec![raw.left, raw.right])));
        }
        // Elsewhere a string beside a VARIANT need not be JSON.
        if self.is_port || !(is_variant(&left) || is_variant(&right)) {
            resolve_unknown(&mut raw.left, &raw.op, &right);
            resolve_unknown(&mut raw.right, &raw.op, &left);
        }
        Ok(PlannerResult::Original(raw))
    }

    fn plan_extract(&self, args: Vec<Expr>) -> Result<PlannerResult<Vec<Expr>>> {
        Ok(PlannerResult::Planned(Arc::unwrap_or_clone(date_part()).with_aliases([EXTRACT]).call(args)))
    }

    /// `substring(text FROM 'regex')` is the first group of the match, or all of it.
    fn plan_substring(&self, args: Vec<Expr>) -> Result<PlannerResult<Vec<Expr>>> {
        if args.len() == 2 && string_of(&args[1]).is_some_and(|pattern| pattern.parse::<i64>().is_err()) {
            return Ok(PlannerResult::Planned(array_element(regexp_match().call(args), lit(1_i64))));
        }
        Ok(PlannerResult::Original(args))
    }

    /// Gives types to the parameters in subscripts.
    fn plan_field_access(
        &self,
        mut access: RawFieldAccessExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawFieldAccessExpr>> {
        if let GetFieldAccess::ListIndex { key } = &mut access.field_access
            && matches!(access.expr.get_type(schema), Ok(DataType::List(_)))
        {
            set_parameter_type(key, &DataType::Int32);
        }
        if let GetFieldAccess::ListRange { start, stop, .. } = &mut access.field_access {
            for bound in [start, stop] {
                set_parameter_type(bound, &DataType::Int32);
            }
        }
        Ok(PlannerResult::Original(access))
    }
}

/// Gives a string literal or a parameter the type that `op` expects beside an operand of type `other`.
fn resolve_unknown(operand: &mut Expr, op: &BinaryOperator, other: &DataType) {
    use BinaryOperator::{Divide, Eq, Gt, GtEq, Lt, LtEq, Minus, Multiply, NotEq, Plus};
    let is_string = string_of(operand).is_some();
    let wanted = match (op, other) {
        (Multiply | Divide, _) if is_length(other) => DataType::Float64,
        (Eq | NotEq | Gt | GtEq | Lt | LtEq, _) if is_string && is_length(other) => INTERVAL,
        (Plus, DataType::Timestamp(..)) => INTERVAL,
        (Minus, DataType::Timestamp(..)) if is_string => other.clone(),
        // DataFusion would compare nanoseconds, which end in the year 2262
        (Gt | GtEq | Lt | LtEq, DataType::Timestamp(..)) => other.clone(),
        (Minus, DataType::Date32) | (Eq | NotEq, DataType::Boolean) => other.clone(),
        (Eq | NotEq, _) if is_variant(other) => {
            *operand = cast_to_jsonb().call(vec![std::mem::take(operand)]);
            return;
        }
        _ => return,
    };
    set_parameter_type(operand, &wanted);
    if is_string {
        *operand = cast(std::mem::take(operand), wanted);
    }
}
