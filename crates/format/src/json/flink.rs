//! Values that Flink encodes differently: BYTES in base64, and times without zeros at the end, those of a TIMESTAMP_LTZ with `Z`.

use super::non_finite::NonFiniteEncoders;
use arrow::array::{Array, AsArray, BinaryArray, PrimitiveArray};
use arrow::datatypes::{DataType, FieldRef, TimeUnit, TimestampMicrosecondType};
use arrow::error::ArrowError;
use arrow::json::writer::NullableEncoder;
use arrow::json::{Encoder, EncoderFactory, EncoderOptions};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use chrono::{DateTime, Datelike, Timelike};
use std::io::Write;

/// Makes the encoders of columns whose values differ.
#[derive(Debug)]
pub(super) struct FlinkEncoders {
    /// True if timestamps have a `T` between date and time, false for a space.
    pub iso_timestamps: bool,
}

impl EncoderFactory for FlinkEncoders {
    fn make_default_encoder<'a>(
        &self,
        field: &'a FieldRef,
        array: &'a dyn Array,
        options: &'a EncoderOptions,
    ) -> Result<Option<NullableEncoder<'a>>, ArrowError> {
        let encoder: Box<dyn Encoder + 'a> = match array.data_type() {
            DataType::Binary => Box::new(Base64(array.as_binary())),
            DataType::Timestamp(TimeUnit::Microsecond, zone) => Box::new(TimestampEncoder {
                values: array.as_primitive(),
                between: if self.iso_timestamps { 'T' } else { ' ' },
                end: if zone.is_some() { "Z" } else { "" },
            }),
            _ => return NonFiniteEncoders.make_default_encoder(field, array, options),
        };
        Ok(Some(NullableEncoder::new(encoder, array.nulls().cloned())))
    }
}

struct Base64<'a>(&'a BinaryArray);

impl Encoder for Base64<'_> {
    fn encode(&mut self, row: usize, out: &mut Vec<u8>) {
        out.push(b'"');
        out.extend_from_slice(BASE64_STANDARD.encode(self.0.value(row)).as_bytes());
        out.push(b'"');
    }
}

struct TimestampEncoder<'a> {
    values: &'a PrimitiveArray<TimestampMicrosecondType>,
    /// The character between date and time.
    between: char,
    end: &'static str,
}

impl Encoder for TimestampEncoder<'_> {
    fn encode(&mut self, row: usize, out: &mut Vec<u8>) {
        out.push(b'"');
        write_timestamp(self.values.value(row), self.between, out);
        out.extend_from_slice(self.end.as_bytes());
        out.push(b'"');
    }
}

/// Writes a timestamp without zeros at the end of its fraction. `between` stands between date and time.
pub(crate) fn write_timestamp(micros: i64, between: char, out: &mut Vec<u8>) {
    let moment = DateTime::from_timestamp_micros(micros);
    let moment = moment.expect("`out_of_range` has refused times that cannot be written");
    let (date, time) = (moment.date_naive(), moment.time());
    let (year, month, day) = (date.year(), date.month(), date.day());
    let (hour, minute, second) = (time.hour(), time.minute(), time.second());
    let written = write!(out, "{year:04}-{month:02}-{day:02}{between}{hour:02}:{minute:02}:{second:02}");
    written.expect("a vector takes every text");
    let micros = time.nanosecond() / 1000;
    if micros > 0 {
        let fraction = format!(".{micros:06}");
        out.extend_from_slice(fraction.trim_end_matches('0').as_bytes());
    }
}
