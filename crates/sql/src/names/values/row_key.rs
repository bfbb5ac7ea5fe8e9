//! Values encoded as bytes, which are never NULL. A plain equality of these is IS NOT DISTINCT FROM, and tells -0.0 from 0.0.

use arrow::array::{ArrayRef, AsArray, new_null_array};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use arrow::row::{RowConverter, SortField};
use datafusion_common::{Result, ScalarValue};
use datafusion_expr::{Expr, ScalarUDF, lit};
use highwater_functions::Rowwise;
use std::sync::{Arc, LazyLock};

static ENCODE: LazyLock<Arc<ScalarUDF>> =
    LazyLock::new(|| Rowwise::new("row_key", |given| Ok((given.to_vec(), DataType::Binary)), encode).planned());

/// Its second argument is a NULL of the first one's type: to try a condition, the optimiser puts an untyped NULL in place of columns.
static ENCODE_VALUE: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    let types = |given: &[DataType]| Ok((vec![given[1].clone(); 2], DataType::Binary));
    Rowwise::new("encode_value", types, |columns, bytes| encode(&[cast(&columns[0], columns[1].data_type())?], bytes))
        .planned()
});

/// Its second argument is a NULL of the result's type.
static DECODE_VALUE: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
    Rowwise::new("decode_value", |given| Ok((vec![DataType::Binary, given[1].clone()], given[1].clone())), decode)
        .planned()
});

/// The bytes of `values`.
pub(crate) fn row_key(values: Vec<Expr>) -> Expr {
    ENCODE.call(values)
}

/// True if `expr` is a [`row_key`].
pub(crate) fn is_row_key(expr: &Expr) -> bool {
    matches!(expr, Expr::ScalarFunction(call) if call.func == *ENCODE)
}

/// The bytes of `value`, which has `data_type`.
pub(crate) fn encode_value(value: Expr, data_type: &DataType) -> Result<Expr> {
    Ok(ENCODE_VALUE.call(vec![value, lit(ScalarValue::try_from(data_type)?)]))
}

/// The inverse of [`encode_value`].
pub(crate) fn decode_value(key: Expr, data_type: &DataType) -> Result<Expr> {
    Ok(DECODE_VALUE.call(vec![key, lit(ScalarValue::try_from(data_type)?)]))
}

fn encode(columns: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let fields = columns.iter().map(|column| SortField::new(column.data_type().clone())).collect();
    Ok(Arc::new(RowConverter::new(fields)?.convert_columns(columns)?.try_into_binary()?))
}

fn decode(columns: &[ArrayRef], data_type: &DataType) -> Result<ArrayRef> {
    let converter = RowConverter::new(vec![SortField::new(data_type.clone())])?;
    let parser = converter.parser();
    // an outer join may have put NULL in place of a key
    let null = converter.convert_columns(&[new_null_array(data_type, 1)])?;
    let keys = cast(&columns[0], &DataType::Binary)?;
    let rows = keys.as_binary::<i32>().iter().map(|key| key.map_or(null.row(0), |key| parser.parse(key)));
    Ok(converter.convert_rows(rows)?.remove(0))
}
