//! Writes the numbers that JSON does not have as strings, as Flink and PostgreSQL do. Arrow would write `null`.

use arrow::array::{Array, AsArray};
use arrow::datatypes::{DataType, FieldRef, Float32Type, Float64Type};
use arrow::error::ArrowError;
use arrow::json::writer::{NullableEncoder, make_encoder};
use arrow::json::{Encoder, EncoderFactory, EncoderOptions};
use std::sync::LazyLock;

/// Makes the encoders of columns that have such a number. Other columns keep Arrow's.
#[derive(Debug)]
pub(super) struct NonFiniteEncoders;

impl EncoderFactory for NonFiniteEncoders {
    fn make_default_encoder<'a>(
        &self,
        field: &'a FieldRef,
        array: &'a dyn Array,
        _options: &'a EncoderOptions,
    ) -> Result<Option<NullableEncoder<'a>>, ArrowError> {
        static WITHOUT_FACTORY: LazyLock<EncoderOptions> = LazyLock::new(EncoderOptions::default);
        let numbers = match array.data_type() {
            DataType::Float32 => widen_if_non_finite(array.as_primitive::<Float32Type>().values()),
            DataType::Float64 => widen_if_non_finite(array.as_primitive::<Float64Type>().values()),
            _ => None,
        };
        let Some(numbers) = numbers else { return Ok(None) };
        let encoder = NonFiniteEncoder { numbers, finite: make_encoder(field, array, &WITHOUT_FACTORY)? };
        Ok(Some(NullableEncoder::new(Box::new(encoder), array.nulls().cloned())))
    }
}

/// `numbers` as doubles; None if all are finite.
fn widen_if_non_finite<N: Copy + Into<f64>>(numbers: &[N]) -> Option<Vec<f64>> {
    let doubles = numbers.iter().map(|number| (*number).into());
    (!doubles.clone().all(f64::is_finite)).then(|| doubles.collect())
}

struct NonFiniteEncoder<'a> {
    numbers: Vec<f64>,
    finite: NullableEncoder<'a>,
}

impl Encoder for NonFiniteEncoder<'_> {
    fn encode(&mut self, row: usize, out: &mut Vec<u8>) {
        match self.numbers[row] {
            f64::INFINITY => out.extend_from_slice(b"\"Infinity\""),
            f64::NEG_INFINITY => out.extend_from_slice(b"\"-Infinity\""),
            number if number.is_nan() => out.extend_from_slice(b"\"NaN\""),
            _ => self.finite.encode(row, out),
        }
    }
}
