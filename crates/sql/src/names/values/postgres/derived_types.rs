//! The type that a value would have in PostgreSQL, where its type here does not tell.

use super::EXTRACT;
use super::string_of;
use arrow::datatypes::DataType;
use datafusion_common::ScalarValue;
use datafusion_expr::Expr;

/// The functions that make a TIMESTAMP in UTC of a Unix time.
const UNIX_TIMES: [&str; 5] =
    ["from_unixtime", "to_timestamp_micros", "to_timestamp_millis", "to_timestamp_nanos", "to_timestamp_seconds"];

/// PostgreSQL's type of a value, or of the elements of an array. An operation has the greatest type of its operands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PostgresType {
    /// The value is none of the others.
    Other,
    /// A TIMESTAMP that stands for an instant, because it was made of a Unix time.
    Instant,
    Integer,
    BigInt,
    Numeric,
    Float,
}

impl PostgresType {
    /// The type that `self as u8` has given `number`.
    pub fn numbered(number: u8) -> Option<Self> {
        [Self::Other, Self::Instant, Self::Integer, Self::BigInt, Self::Numeric, Self::Float]
            .get(usize::from(number))
            .copied()
    }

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

    /// The type of a table's column that is computed by `value`, and has `data_type` here.
    pub fn of_computed(value: &Expr, data_type: &DataType) -> Self {
        match value {
            Expr::Alias(alias) => Self::of_computed(&alias.expr, data_type),
            Expr::Cast(cast) if matches!(data_type, DataType::Timestamp(_, None)) => {
                Self::of_computed(&cast.expr, data_type)
            }
            Expr::ScalarFunction(call) if UNIX_TIMES.contains(&call.name()) && call.args.len() == 1 => {
                Self::of_expr(value, data_type, &[Self::BigInt])
            }
            _ => Self::of_expr(value, data_type, &[]).max(Self::of(data_type)),
        }
    }

    fn of_timestamp(expr: &Expr, operands: &[Self]) -> Self {
        let is_instant = match expr {
            Expr::Cast(_) | Expr::TryCast(_) => false,
            Expr::ScalarFunction(call) if UNIX_TIMES.contains(&call.name()) => {
                operands.first().is_some_and(|time| *time > Self::Instant)
            }
            Expr::ScalarFunction(call) if call.name() == "local_time" => false,
            _ => operands.contains(&Self::Instant),
        };
        if is_instant { Self::Instant } else { Self::Other }
    }

    /// The type of `expr`, which has `data_type` here. `operands` are those of its children, or of the column or subquery that it reads.
    pub fn of_expr(expr: &Expr, data_type: &DataType, operands: &[Self]) -> Self {
        let own = Self::of(data_type);
        let derived = match expr {
            _ if matches!(data_type, DataType::Timestamp(_, None)) => return Self::of_timestamp(expr, operands),
            _ if own == Self::Other => None,
            Expr::Literal(ScalarValue::Int64(Some(value)), _) => i32::try_from(*value).is_ok().then_some(Self::Integer),
            // A literal with an exponent has become a cast of its text.
            Expr::Cast(cast) if string_of(&cast.expr).is_some_and(|text| text.contains(['e', 'E'])) => {
                Some(own.min(Self::Numeric))
            }
            Expr::Cast(_) | Expr::TryCast(_) => None,
            Expr::Case(case) => {
                let branches = operands.get(usize::from(case.expr.is_some())..).unwrap_or_default().chunks(2);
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
        derived.filter(|derived| *derived > Self::Instant).unwrap_or(own)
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
