//! Converts values without nested ones. The result is NULL where a value would change, with these exceptions.
//!
//! Reading drops the digits of a time below a microsecond, and rounds a DECIMAL to a declared scale, as CAST does. Writing drops the
//! digits of a time beyond its column's declared precision, and rounds a fraction to the nearest floating-point number.

use super::UUID;
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, FixedSizeBinaryArray, Int64Array, StringArray, make_array};
use arrow::compute::kernels::cmp::distinct;
use arrow::compute::{can_cast_types, cast, nullif};
use arrow::datatypes::{DataType, Decimal128Type, Field, Float32Type, Float64Type, Int64Type, TimeUnit};
use arrow::error::ArrowError;
use std::sync::Arc;

/// Converts a column of scalars to one type.
#[derive(Debug)]
pub struct ScalarConversion {
    to: DataType,
    method: Method,
}

#[derive(Debug)]
enum Method {
    /// Arrow's cast, which finds by itself what does not fit.
    Cast,
    /// A cast that must give the value again when it is reversed.
    Reversible,
    /// From floating-point numbers without a fraction.
    Whole,
    /// From DECIMAL to a floating-point number: a whole number must be exact.
    NearestFraction,
    /// To FLOAT, within its range.
    Float,
    /// Between units of time: a count is cut to a multiple of `step`, divided by `divisor` without a rest, and multiplied by `factor`.
    Ticks { step: i64, divisor: i64, factor: i64 },
    /// To DATE, from texts and timestamps without a time of day.
    Midnight,
    /// From bytes of a fixed size.
    Fixed,
    /// From 16 bytes to the text of a UUID.
    Uuid,
    /// From the text of a UUID to its 16 bytes.
    UuidBytes,
}

impl ScalarConversion {
    /// The conversion from a schema's field to a column. None if the types are of different kinds.
    pub fn for_reading(from: &Field, to: &DataType) -> Option<Self> {
        use DataType as T;
        let method = match (from.data_type(), to) {
            (from, to) if from == to => Method::Cast,
            (T::Dictionary(_, values), T::Utf8 | T::Binary) if values.is_string() => Method::Cast,
            (from, to) if from.is_integer() && (to.is_integer() || to.is_decimal()) => Method::Cast,
            // Lakes and databases store an unsigned BIGINT as such a DECIMAL.
            (T::Decimal128(_, 0), to) if to.is_integer() => Method::Cast,
            (from, T::Float32 | T::Float64) if from.is_integer() => Method::Reversible,
            (T::Float16, T::Float32) | (T::Float16 | T::Float32, T::Float64) => Method::Cast,
            (from, T::Decimal128(..)) if from.is_decimal() => Method::Cast,
            // no DECIMAL holds them all
            (T::Decimal256(..), T::Utf8) => Method::Cast,
            (T::FixedSizeBinary(16), T::Utf8) if from.metadata().contains_key(UUID) => Method::Uuid,
            (T::FixedSizeBinary(_), T::Utf8 | T::Binary) => Method::Fixed,
            (T::Utf8, T::FixedSizeBinary(16)) => Method::UuidBytes,
            (T::Binary, T::FixedSizeBinary(_)) => Method::Cast,
            (T::Binary | T::LargeBinary | T::BinaryView, T::Utf8 | T::Binary) => Method::Cast,
            (from, T::Utf8 | T::Binary) if from.is_string() => Method::Cast,
            (T::Date64, T::Date32) | (T::Date32 | T::Date64, T::Timestamp(_, None)) => {
                rescale(from.data_type(), to, 0)?
            }
            (T::Timestamp(..), T::Timestamp(..)) | (T::Time32(_) | T::Time64(_), T::Time64(_)) => {
                rescale(from.data_type(), to, 0)?
            }
            _ => return None,
        };
        Some(ScalarConversion { to: to.clone(), method })
    }

    /// As [`ScalarConversion::for_reading`], for a column whose type is inferred. Nobody has asked for its scale, so a DECIMAL is not rounded.
    pub(crate) fn for_inferred(from: &Field, to: &DataType) -> Option<Self> {
        use DataType as T;
        match (from.data_type(), to) {
            (
                T::Decimal32(_, given) | T::Decimal64(_, given) | T::Decimal128(_, given) | T::Decimal256(_, given),
                T::Decimal128(_, kept),
            ) if given > kept => Some(ScalarConversion { to: to.clone(), method: Method::Reversible }),
            // the column has grown since the schema of these values
            (T::Boolean, T::Int32 | T::Int64 | T::Utf8) => {
                Some(ScalarConversion { to: to.clone(), method: Method::Cast })
            }
            (given, T::Utf8) if given.is_primitive() => Some(ScalarConversion { to: to.clone(), method: Method::Cast }),
            _ => ScalarConversion::for_reading(from, to),
        }
    }

    /// As [`ScalarConversion::for_reading`], for values that people write and data frames hold: times and decimals as text, whole numbers
    /// and decimals as floating-point numbers.
    pub fn for_frames(from: &Field, to: &DataType) -> Option<Self> {
        use DataType as T;
        let method = match (from.data_type(), to) {
            (T::Dictionary(_, values), to) if values.as_ref() == to => Method::Cast,
            (from, T::Date32) if from.is_string() || matches!(from, T::Timestamp(_, None)) => Method::Midnight,
            (from, T::Time64(_) | T::Timestamp(..) | T::Decimal128(..)) if from.is_string() => Method::Cast,
            (from, T::Decimal128(..)) if from.is_floating() => Method::Cast,
            (from, to) if from.is_floating() && to.is_integer() => Method::Whole,
            (T::Float64, T::Float32) => Method::Float,
            _ => return ScalarConversion::for_reading(from, to),
        };
        Some(ScalarConversion { to: to.clone(), method })
    }

    /// The conversion from a column to a schema's field. None if there is no cast between the types.
    ///
    /// `precision` is the number of decimal places of seconds that a time column declares; further digits may be dropped.
    pub fn for_writing(from: &DataType, to: &DataType, precision: Option<u8>) -> Option<Self> {
        use DataType as T;
        let is_time = |kind: &DataType| tick_ns(kind).is_some();
        let method = match (from, to) {
            _ if from == to => Method::Cast,
            (T::Timestamp(..), T::Timestamp(..)) | (T::Time32(_) | T::Time64(_), T::Time32(_) | T::Time64(_)) => {
                rescale(from, to, precision.unwrap_or(9))?
            }
            // an integer counts in the unit of the other side
            _ if (is_time(from) && to.is_integer()) || (from.is_integer() && is_time(to)) => {
                Method::Ticks { step: 1, divisor: 1, factor: 1 }
            }
            _ if !can_cast_types(from, to) => return None,
            (T::Float64, T::Float32) => Method::Float,
            _ if from.is_floating() && (to.is_integer() || is_time(to)) => Method::Whole,
            _ if from.is_integer() && to.is_floating() => Method::Reversible,
            (T::Decimal128(..), T::Float32 | T::Float64) => Method::NearestFraction,
            _ if from.is_decimal() && (to.is_integer() || to.is_decimal()) => Method::Reversible,
            _ if from.is_numeric() && *to == T::Boolean => Method::Reversible,
            _ => Method::Cast,
        };
        Some(ScalarConversion { to: to.clone(), method })
    }

    /// True if the target has fewer digits of a second.
    pub(crate) fn is_coarser(&self) -> bool {
        matches!(self.method, Method::Ticks { divisor: 2.., .. })
    }

    /// Converts `column`, with NULL for each value that does not fit.
    pub fn apply(&self, column: &ArrayRef) -> Result<ArrayRef, ArrowError> {
        let to = &self.to;
        match self.method {
            Method::Cast if column.data_type() == to => Ok(Arc::clone(column)),
            Method::Cast => cast(column, to),
            Method::Reversible => {
                let converted = cast(column, to)?;
                nullif(&converted, &distinct(column, &cast(&converted, column.data_type())?)?)
            }
            Method::Whole => {
                let numbers = cast(column, &DataType::Float64)?;
                let has_fraction = |number: f64| number.fract() != 0.0;
                nullif(
                    &cast(column, to)?,
                    &BooleanArray::from_unary(numbers.as_primitive::<Float64Type>(), has_fraction),
                )
            }
            Method::NearestFraction => {
                let decimals = column.as_primitive::<Decimal128Type>();
                let unit = 10_i128.pow(decimals.scale().try_into().unwrap_or_default());
                let digits = if *to == DataType::Float32 { f32::MANTISSA_DIGITS } else { f64::MANTISSA_DIGITS };
                let is_rounded = |value: i128| {
                    let whole = (value / unit).unsigned_abs();
                    value % unit == 0 && whole.leading_zeros() + whole.trailing_zeros() + digits < u128::BITS
                };
                nullif(&cast(column, to)?, &BooleanArray::from_unary(decimals, is_rounded))
            }
            Method::Float => {
                let narrow = |number: f64| Some(number as f32).filter(|float| float.is_finite() == number.is_finite());
                Ok(Arc::new(column.as_primitive::<Float64Type>().unary_opt::<_, Float32Type>(narrow)))
            }
            Method::Ticks { step, divisor, factor } => {
                let mut counts = ticks(column)?;
                if divisor > 1 {
                    counts = counts.unary_opt(|count: i64| {
                        let count = count.checked_sub(count.rem_euclid(step))?;
                        (count % divisor == 0).then_some(count / divisor)
                    });
                }
                if factor > 1 {
                    counts = counts.unary_opt(|count: i64| count.checked_mul(factor));
                }
                retype(cast(&counts, &storage_type(to))?.as_ref(), to)
            }
            Method::Midnight => {
                let moments = cast(column, &DataType::Timestamp(TimeUnit::Microsecond, None))?;
                let days = cast(&moments, to)?;
                nullif(&days, &distinct(&moments, &cast(&days, moments.data_type())?)?)
            }
            Method::Fixed => cast(&cast(column, &DataType::Binary)?, to),
            Method::UuidBytes => {
                let bytes =
                    column.as_string::<i32>().iter().map(|text| Some(parse_uuid(text?.as_bytes())?.to_be_bytes()));
                Ok(Arc::new(FixedSizeBinaryArray::try_from_sparse_iter_with_size(bytes, 16)?))
            }
            Method::Uuid => {
                let texts = column
                    .as_fixed_size_binary()
                    .iter()
                    .map(|bytes| Some(format_uuid(u128::from_be_bytes(bytes?.try_into().ok()?))));
                Ok(Arc::new(texts.collect::<StringArray>()))
            }
        }
    }
}

/// Changes the unit of a time. Digits that `to` lacks are dropped if they are beyond `precision`.
fn rescale(from: &DataType, to: &DataType, precision: u8) -> Option<Method> {
    let [from, to] = [tick_ns(from)?, tick_ns(to)?];
    let divisor = (to / from).max(1);
    let declared_ns = 10_i64.pow(9_u32.saturating_sub(precision.into()));
    Some(Method::Ticks { step: (declared_ns / from).clamp(1, divisor), divisor, factor: (from / to).max(1) })
}

/// The unit of a date or time, in nanoseconds.
fn tick_ns(kind: &DataType) -> Option<i64> {
    match kind {
        DataType::Date32 => Some(86_400_000_000_000),
        DataType::Date64 => Some(1_000_000),
        DataType::Timestamp(unit, _) | DataType::Time32(unit) | DataType::Time64(unit) | DataType::Duration(unit) => {
            Some(match unit {
                TimeUnit::Second => 1_000_000_000,
                TimeUnit::Millisecond => 1_000_000,
                TimeUnit::Microsecond => 1_000,
                TimeUnit::Nanosecond => 1,
            })
        }
        _ => None,
    }
}

/// The integer type in which Arrow keeps a date or time. Other types are returned as they are.
fn storage_type(kind: &DataType) -> DataType {
    match tick_ns(kind).and(kind.primitive_width()) {
        Some(4) => DataType::Int32,
        Some(_) => DataType::Int64,
        None => kind.clone(),
    }
}

/// The numbers that stand for the integers, dates or times in `column`.
pub(crate) fn ticks(column: &ArrayRef) -> Result<Int64Array, ArrowError> {
    let stored = retype(column, &storage_type(column.data_type()))?;
    Ok(cast(&stored, &DataType::Int64)?.as_primitive::<Int64Type>().clone())
}

/// Gives `column` another type with the same layout. Nothing is copied.
pub(crate) fn retype(column: &dyn Array, to: &DataType) -> Result<ArrayRef, ArrowError> {
    column.to_data().into_builder().data_type(to.clone()).build().map(make_array)
}

/// Writes a UUID in the form that [`parse_uuid`] reads.
pub(crate) fn format_uuid(uuid: u128) -> String {
    let mut text = format!("{uuid:032x}");
    [8, 13, 18, 23].into_iter().for_each(|index| text.insert(index, '-'));
    text
}

/// Parses the form of RFC 4122: 32 hex digits in groups of 8, 4, 4, 4 and 12.
pub(crate) fn parse_uuid(text: &[u8]) -> Option<u128> {
    let add_digit = |uuid: u128, (index, byte): (usize, &u8)| match index {
        8 | 13 | 18 | 23 => (*byte == b'-').then_some(uuid),
        _ => Some(uuid << 4 | u128::from(char::from(*byte).to_digit(16)?)),
    };
    text.iter().enumerate().try_fold(0, add_digit).filter(|_| text.len() == 36)
}
