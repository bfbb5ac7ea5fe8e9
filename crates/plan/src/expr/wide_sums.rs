//! Sums that are NULL while they are out of range. Their states have more digits than their results, so a sum that comes back is exact.

use arrow::datatypes::{DECIMAL128_MAX_PRECISION, DECIMAL256_MAX_PRECISION, DataType, FieldRef};
use datafusion_physical_expr::aggregate::AggregateFunctionExpr;
use std::sync::Arc;

const WIDE_INTEGER: DataType = DataType::Decimal128(DECIMAL128_MAX_PRECISION, 0);

/// True for a sum of integers or decimals.
pub(super) fn can_overflow(call: &AggregateFunctionExpr) -> bool {
    let field = call.field();
    let is_exact = field.data_type().is_integer() || matches!(field.data_type(), DataType::Decimal128(..));
    call.fun().name() == "sum" && is_exact
}

/// The type that sums of type `result` are kept in. None for Flink's sums of narrow integers, which have a count and a wide sum anyway.
pub(super) fn wide_type(result: &DataType) -> Option<DataType> {
    match result {
        DataType::Int64 | DataType::UInt64 => Some(WIDE_INTEGER),
        DataType::Decimal128(_, scale) => Some(DataType::Decimal256(DECIMAL256_MAX_PRECISION, *scale)),
        _ => None,
    }
}

/// The state of a sum whose usual one has `fields`.
pub(super) fn state_fields(fields: Vec<FieldRef>) -> Vec<FieldRef> {
    match fields.as_slice() {
        [sum] if let Some(wide) = wide_type(sum.data_type()) => {
            vec![Arc::new(sum.as_ref().clone().with_data_type(wide))]
        }
        _ => fields,
    }
}
