//! Operators that DataFusion plans differently from SQL, or not at all: dates plus intervals with a time of day, multiples of intervals,
//! decimals of many digits. Also EXTRACT, for which DataFusion always takes its own `date_part`, even if the catalog has another.

use crate::text::settings::Dialect;
use arrow::datatypes::{DataType, TimeUnit};
use datafusion_common::{DFSchema, Result, ScalarValue};
use datafusion_expr::expr::ScalarFunction;
use datafusion_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion_expr::{BinaryExpr, Cast, Expr, ExprSchemable, Operator, ScalarUDF, lit};
use highwater_functions::is_length;
use highwater_functions::numeric::decimals;
use highwater_functions::temporal::times;
use sqlparser::ast::BinaryOperator;
use std::sync::Arc;

/// Plans these operators.
#[derive(Debug)]
pub(crate) struct Arithmetic(pub Dialect);

impl ExprPlanner for Arithmetic {
    fn plan_extract(&self, args: Vec<Expr>) -> Result<PlannerResult<Vec<Expr>>> {
        Ok(PlannerResult::Planned(Expr::ScalarFunction(ScalarFunction::new_udf(times::date_part(), args))))
    }

    fn plan_binary_op(&self, raw: RawBinaryExpr, schema: &DFSchema) -> Result<PlannerResult<RawBinaryExpr>> {
        let op = match raw.op {
            BinaryOperator::Plus => Operator::Plus,
            BinaryOperator::Minus => Operator::Minus,
            BinaryOperator::Multiply => Operator::Multiply,
            BinaryOperator::Divide => Operator::Divide,
            _ => return Ok(PlannerResult::Original(raw)),
        };
        // in a long chain the right side is short, and its type alone rules out most cases
        let Ok(right) = raw.right.get_type(schema) else { return Ok(PlannerResult::Original(raw)) };
        let additive = matches!(op, Operator::Plus | Operator::Minus);
        if additive && (right.is_floating() || right.is_integer() && !matches!(raw.left, Expr::Literal(..))) {
            return Ok(PlannerResult::Original(raw));
        }
        let Ok(left) = raw.left.get_type(schema) else { return Ok(PlannerResult::Original(raw)) };
        Ok(match Replacement::of(&raw, op, &left, &right, self.0) {
            Some(wanted) => PlannerResult::Planned(wanted.planned(raw, op)),
            None => PlannerResult::Original(raw),
        })
    }
}

/// The replacement for an operator.
enum Replacement {
    /// The date on this side is cast to the timestamp of its midnight.
    Midnight { left: bool },
    /// The interval on this side is multiplied by the number on the other.
    Times { left: bool },
    /// The interval on the left is multiplied by a floating-point number.
    TimesFloat,
    /// The interval is divided by a number.
    Part,
    /// A function for decimals is called.
    Call(Arc<ScalarUDF>),
}

impl Replacement {
    fn of(raw: &RawBinaryExpr, op: Operator, left: &DataType, right: &DataType, dialect: Dialect) -> Option<Self> {
        let date = |t: &DataType| matches!(t, DataType::Date32);
        let additive = matches!(op, Operator::Plus | Operator::Minus);
        Some(match (op, is_length(left), is_length(right)) {
            (_, _, true) if additive && date(left) && !has_days_only(&raw.right) => {
                Replacement::Midnight { left: true }
            }
            (Operator::Plus, true, _) if date(right) && !has_days_only(&raw.left) => {
                Replacement::Midnight { left: false }
            }
            (Operator::Multiply, true, _) if right.is_floating() => Replacement::TimesFloat,
            (Operator::Multiply, true, _) if right.is_numeric() => Replacement::Times { left: true },
            (Operator::Multiply, _, true) if left.is_numeric() => Replacement::Times { left: false },
            (Operator::Divide, true, _) if right.is_numeric() => Replacement::Part,
            _ => {
                let (left, right) = (type_in_text(&raw.left, left), type_in_text(&raw.right, right));
                let literal = || has_decimal_literal(&raw.left) || has_decimal_literal(&raw.right);
                let exactly = op == Operator::Divide && (dialect == Dialect::Flink || literal());
                Replacement::Call(decimals::instead_of(op, &left, &right, exactly)?)
            }
        })
    }

    fn planned(self, raw: RawBinaryExpr, op: Operator) -> Expr {
        let RawBinaryExpr { left, right, .. } = raw;
        let binary = |left, op, right| Expr::BinaryExpr(BinaryExpr::new(Box::new(left), op, Box::new(right)));
        let call = |function, args| Expr::ScalarFunction(ScalarFunction::new_udf(function, args));
        match self {
            Replacement::Midnight { left: true } => binary(midnight(left), op, right),
            Replacement::Midnight { left: false } => binary(left, op, midnight(right)),
            Replacement::Times { left: true } => call(times::interval_times(), vec![left, right]),
            Replacement::Times { left: false } => call(times::interval_times(), vec![right, left]),
            // `has_days_only` takes a bare column or call for a whole number, but not a product
            Replacement::TimesFloat => call(times::interval_times(), vec![left, binary(lit(1.0_f64), op, right)]),
            Replacement::Part => {
                let divisor = Expr::Cast(Cast::new(Box::new(right), DataType::Float64));
                call(times::interval_times(), vec![left, binary(lit(1.0_f64), op, divisor)])
            }
            Replacement::Call(function) => call(function, vec![short(left), short(right)]),
        }
    }
}

/// Casts a date to the timestamp of its midnight.
fn midnight(date: Expr) -> Expr {
    Expr::Cast(Cast::new(Box::new(date), DataType::Timestamp(TimeUnit::Microsecond, None)))
}

/// True for an interval that certainly has no hours, minutes or less. A date plus such an interval stays a date.
fn has_days_only(interval: &Expr) -> bool {
    match interval {
        Expr::Literal(ScalarValue::IntervalMonthDayNano(Some(interval)), _) => interval.nanoseconds == 0,
        Expr::Literal(value, _) => value.is_null(),
        Expr::Negative(inner) => has_days_only(inner),
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Plus | Operator::Minus, right }) => {
            has_days_only(left) && has_days_only(right)
        }
        Expr::ScalarFunction(call) if call.func.name() == "interval_times" => {
            let whole = |number: &Expr| !matches!(number, Expr::Literal(value, _) if !value.data_type().is_integer());
            has_days_only(&call.args[0]) && whole(&call.args[1]) && !matches!(call.args[1], Expr::BinaryExpr(_))
        }
        _ => false,
    }
}

/// Turns a literal integer into an INT, as Flink does, if it fits.
fn short(expr: Expr) -> Expr {
    match expr {
        Expr::Literal(ScalarValue::Int64(Some(value)), _) if i32::try_from(value).is_ok() => lit(value as i32),
        other => other,
    }
}

/// The type of `expr` after [`short`]; `data_type` is the one before.
fn type_in_text(expr: &Expr, data_type: &DataType) -> DataType {
    match expr {
        Expr::Literal(ScalarValue::Int64(Some(value)), _) if i32::try_from(*value).is_ok() => DataType::Int32,
        _ => data_type.clone(),
    }
}

/// True if `expr` contains a literal number with a point.
fn has_decimal_literal(expr: &Expr) -> bool {
    match expr {
        Expr::Literal(value, _) => matches!(value.data_type(), DataType::Decimal128(..)),
        Expr::Negative(inner) => has_decimal_literal(inner),
        Expr::BinaryExpr(binary) => has_decimal_literal(&binary.left) || has_decimal_literal(&binary.right),
        Expr::ScalarFunction(call) => call.args.iter().any(has_decimal_literal),
        _ => false,
    }
}
