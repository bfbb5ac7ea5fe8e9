//! The processing time of a pair of rows: the later of theirs.

use crate::text::types::timestamp_ltz_type;
use arrow::array::{ArrayRef, AsArray, TimestampMicrosecondArray};
use arrow::datatypes::{DataType, Field, FieldRef, TimestampMicrosecondType};
use datafusion_common::Result;
use datafusion_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use std::sync::Arc;

/// GREATEST of two processing times. It ignores NULL, which the null-padded side of an outer join has.
pub(super) fn later(left: Expr, right: Expr) -> Expr {
    ScalarUDF::new_from_impl(Later(Signature::any(2, Volatility::Immutable))).call(vec![left, right])
}

/// The time of the leftmost row, if `expr` is the time of a pair.
pub(crate) fn left_time(expr: &Expr) -> Option<&Expr> {
    match expr {
        Expr::Alias(alias) => left_time(&alias.expr),
        Expr::ScalarFunction(call) if call.func.inner().is::<Later>() => {
            call.args.first().map(|left| left_time(left).unwrap_or(left))
        }
        _ => None,
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Later(Signature);

impl ScalarUDFImpl for Later {
    fn name(&self) -> &str {
        "later"
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(timestamp_ltz_type())
    }

    fn return_field_from_args(&self, call: ReturnFieldArgs) -> Result<FieldRef> {
        let nullable = call.arg_fields.iter().all(|time| time.is_nullable());
        Ok(Arc::new(Field::new(self.name(), timestamp_ltz_type(), nullable)))
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let sides =
            call.args.iter().map(|times| times.to_array(call.number_rows)).collect::<Result<Vec<ArrayRef>>>()?;
        let [left, right] = [0, 1].map(|side| sides[side].as_primitive::<TimestampMicrosecondType>());
        let times: TimestampMicrosecondArray = left.iter().zip(right).map(|(left, right)| left.max(right)).collect();
        Ok(ColumnarValue::Array(Arc::new(times.with_data_type(timestamp_ltz_type()))))
    }
}
