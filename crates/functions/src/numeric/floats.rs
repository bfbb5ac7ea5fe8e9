//! One zero and one NaN, for whatever compares floating-point numbers by their bits, and likewise one text for equal variants.
//!
//! Arrow tells -0.0 from 0.0, and sorts a NaN with a sign below all numbers. The NaN that x86 processors compute has that sign.

use crate::Rowwise;
use crate::json_text::variants::canonical_texts;
use arrow::array::{Array, ArrayRef, AsArray, make_array};
use arrow::datatypes::{DataType, Float32Type, Float64Type};
use datafusion_common::Result;
use datafusion_expr::ScalarUDF;
use highwater_core::batch::opaque::Opaque;
use highwater_core::batch::variant::{has_variant, is_variant, json_texts};
use highwater_plan::expr::{NAN_HIGH, NAN_LOW, NORMALIZED};
use std::sync::Arc;

/// `normalized(key)`: the key with 0.0 for -0.0, and with one NaN, which is greater than all numbers.
pub fn normalized() -> Arc<ScalarUDF> {
    Rowwise::new(NORMALIZED, same_type, |columns, _| normalize(&columns[0], 1.0)).transparent().planned()
}

/// As [`normalized`], for an operand of a comparison.
pub fn nan_high() -> Arc<ScalarUDF> {
    Rowwise::new(NAN_HIGH, same_type, |columns, _| normalize(&columns[0], 1.0)).transparent().planned()
}

/// As [`nan_high`], but its NaN is less than all numbers.
pub fn nan_low() -> Arc<ScalarUDF> {
    Rowwise::new(NAN_LOW, same_type, |columns, _| normalize(&columns[0], -1.0)).transparent().planned()
}

/// True for FLOAT and DOUBLE, and for types that have one of them inside.
pub fn has_floats(data_type: &DataType) -> bool {
    match data_type {
        DataType::List(inner) | DataType::Map(inner, _) => has_floats(inner.data_type()),
        DataType::Struct(fields) => fields.iter().any(|field| has_floats(field.data_type())),
        other => other.is_floating(),
    }
}

/// True if equal values of this type can have different bytes.
pub fn needs_normalizing(data_type: &DataType) -> bool {
    has_floats(data_type) || has_variant(data_type)
}

fn same_type(arguments: &[DataType]) -> Result<(Vec<DataType>, DataType)> {
    Ok((arguments.to_vec(), arguments[0].clone()))
}

/// `values` with 0.0 for -0.0, with one NaN, which has `sign`, and with canonical variants.
pub fn normalize(values: &ArrayRef, sign: f32) -> Result<ArrayRef> {
    Ok(match values.data_type() {
        DataType::Float32 => {
            let normal = |value: f32| if value.is_nan() { f32::NAN.copysign(sign) } else { value + 0.0 };
            Arc::new(values.as_primitive::<Float32Type>().unary::<_, Float32Type>(normal))
        }
        DataType::Float64 => {
            let normal = |value: f64| if value.is_nan() { f64::NAN.copysign(sign.into()) } else { value + 0.0 };
            Arc::new(values.as_primitive::<Float64Type>().unary::<_, Float64Type>(normal))
        }
        variant if is_variant(variant) => Opaque::Variant.wrap(canonical_texts(&json_texts(values))),
        nested if needs_normalizing(nested) => {
            let data = values.to_data();
            let parts = data.child_data().iter().map(|part| Ok(normalize(&make_array(part.clone()), sign)?.to_data()));
            let parts = parts.collect::<Result<_>>()?;
            make_array(data.into_builder().child_data(parts).build()?)
        }
        _ => Arc::clone(values),
    })
}

/// True if the aggregate or window `function` compares the values of its first argument, which must then be [`normalized`].
pub fn compares_values(function: &str) -> bool {
    matches!(function, "collect" | "max" | "median" | "min" | "mode" | "percentile" | "percentile_disc")
}
