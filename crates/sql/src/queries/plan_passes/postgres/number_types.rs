//! The type that a number would have in PostgreSQL.

use crate::names::values::postgres::EXTRACT;
use arrow::datatypes::DataType;
use datafusion_common::ScalarValue;
use datafusion_expr::Expr;

/// PostgreSQL's type of a number, or of the elements of an array. An operation has the greatest type of its operands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum NumberType {
    /// The value is no number.
    Other,
    Integer,
    BigInt,
    Numeric,
    Float,
}

impl NumberType {
    /// The type that the port announces for a column.
    pub fn of(data_type: &DataType) -> Self {
        match data_type {
            DataType::List(element) => Self::of(element.data_type()),
            DataType::Int64 | DataType::UInt32 => Self::BigInt,
            DataType::UInt64 => Self::Numeric,
            _ if data_type.is_integer() => Self::Integer,
            _ if data_type.is_decimal() => Self::Numeric,
            _ if data_type.is_floating() => Self::Float,
            _ => Self::Other,
        }
    }

    /// The type of `expr`, which has `data_type` here. `operands` are those of its children, or of the column or subquery that it reads.
    pub fn of_expr(expr: &Expr, data_type: &DataType, operands: &[Self]) -> Self {
        let own = Self::of(data_type);
        let derived = match expr {
            _ if own == Self::Other => None,
            Expr::Literal(ScalarValue::Int64(Some(value)), _) => i32::try_from(*value).is_ok().then_some(Self::Integer),
            Expr::Cast(_) | Expr::TryCast(_) => None,
            Expr::Case(case) => {
                let branches = operands[usize::from(case.expr.is_some())..].chunks(2);
                branches.filter_map(<[Self]>::last).copied().max()
            }
            Expr::ScalarFunction(call) if call.func.aliases().iter().any(|alias| alias == EXTRACT) => {
                Some(Self::Numeric)
            }
            Expr::ScalarFunction(call) => Self::of_call(call.name(), operands),
            Expr::AggregateFunction(call) => Self::of_call(call.func.name(), operands),
            Expr::WindowFunction(call) => Self::of_call(call.fun.name(), operands),
            // the difference of two dates is an integer
            Expr::BinaryExpr(_) => operands.iter().copied().max().max(Some(Self::Integer)),
            _ => operands.first().copied(),
        };
        derived.filter(|derived| *derived != Self::Other).unwrap_or(own)
    }

    fn of_call(name: &str, arguments: &[Self]) -> Option<Self> {
        let first = arguments.first().copied();
        let greatest = arguments.iter().copied().max();
        match name {
            "sum" if first == Some(Self::Integer) => Some(Self::BigInt),
            "sum" | "avg" | "stddev" | "stddev_pop" | "var" | "var_pop" => first.max(Some(Self::Numeric)),
            "round" | "trunc" | "log" if arguments.len() == 2 => first.max(Some(Self::Numeric)),
            "round" | "trunc" | "floor" | "ceil" | "signum" | "sqrt" | "power" | "exp" | "ln" | "log" | "log10" => {
                Some(if greatest == Some(Self::Numeric) { Self::Numeric } else { Self::Float })
            }
            "abs" | "array_agg" | "array_element" | "first_value" | "labeled" | "lag" | "last_value" | "lead"
            | "max" | "min" | "mode" | "nth_value" | "nullif" | "percentile_disc" => first,
            "add" | "coalesce" | "divide" | "generate_series" | "greatest" | "if" | "least" | "make_array"
            | "multiply" | "nvl" | "subtract" => greatest,
            "array_length" | "array_position" | "cardinality" | "ntile" => Some(Self::Integer),
            "dense_rank" | "rank" | "regr_count" | "row_number" => Some(Self::BigInt),
            "date_part" => Some(Self::Float),
            _ => None,
        }
    }
}
