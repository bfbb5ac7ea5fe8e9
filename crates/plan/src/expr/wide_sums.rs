//! Sums that are NULL while they are out of range. Their states have more digits than their results, so a sum that comes back is exact.

use super::exact::{distinct_sums, sums_of};
use arrow::array::{ArrayRef, AsArray, BooleanArray};
use arrow::compute::{cast, nullif};
use arrow::datatypes::{
    DECIMAL128_MAX_PRECISION, DECIMAL256_MAX_PRECISION, DataType, Decimal128Type, Decimal256Type, FieldRef, UInt64Type,
};
use datafusion_common::Result;
use datafusion_expr::{EmitTo, GroupsAccumulator};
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
fn wide_type(result: &DataType) -> Option<DataType> {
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

pub(super) fn accumulator(call: &AggregateFunctionExpr) -> Result<Box<dyn GroupsAccumulator>> {
    let result = call.field().data_type().clone();
    if call.is_distinct() {
        return Ok(distinct_sums(call, move || wide_sums(&result)));
    }
    if wide_type(&result).is_some() {
        return Ok(wide_sums(&result));
    }
    Ok(Box::new(WideSums { inner: call.create_groups_accumulator()?, wide: None, result }))
}

fn wide_sums(result: &DataType) -> Box<dyn GroupsAccumulator> {
    let wide = wide_type(result).unwrap_or(WIDE_INTEGER);
    let inner = if wide == WIDE_INTEGER { sums_of::<Decimal128Type>(&wide) } else { sums_of::<Decimal256Type>(&wide) };
    Box::new(WideSums { inner, wide: Some(wide), result: result.clone() })
}

struct WideSums {
    inner: Box<dyn GroupsAccumulator>,
    /// The type in which `inner` takes values; None for their own.
    wide: Option<DataType>,
    result: DataType,
}

impl WideSums {
    fn widen(&self, values: &[ArrayRef]) -> Result<[ArrayRef; 1]> {
        Ok([cast(&values[0], self.wide.as_ref().unwrap_or(values[0].data_type()))?])
    }
}

impl GroupsAccumulator for WideSums {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        count: usize,
    ) -> Result<()> {
        self.inner.update_batch(&self.widen(values)?, groups, filter, count)
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        let state = self.inner.state(emit_to)?;
        // this cast gives NULL for a value that does not fit
        let sums = cast(&state[state.len() - 1], &self.result)?;
        let [counts, _] = state.as_slice() else { return Ok(sums) };
        Ok(nullif(&sums, &BooleanArray::from_unary(counts.as_primitive::<UInt64Type>(), |count| count == 0))?)
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        self.inner.state(emit_to)
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], count: usize) -> Result<()> {
        self.inner.merge_batch(states, groups, count)
    }

    fn convert_to_state(&self, values: &[ArrayRef], filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        self.inner.convert_to_state(&self.widen(values)?, filter)
    }

    fn size(&self) -> usize {
        self.inner.size()
    }
}
