//! The generator of a column, chosen by its type and options.

use super::draw::{RANKS_MAX, Ranks, Shape};
use super::options::{
    DEVIATION, DISORDER, DISTRIBUTION, END, EXPONENT, KIND, LENGTH, MAX, MEAN, MIN, NULL_RATE, START, STEP, VOCABULARY,
    WORDS,
};
use super::vocabulary::Vocabulary;
use arrow::array::Int64Array;
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{DataType, Field};
use highwater_connector::{OptionSpec, Options};
use highwater_core::batch::variant::is_variant;
use highwater_core::error::{Error, Result};
use highwater_core::time::Micros;
use std::sync::Arc;

/// The number of elements of an ARRAY or MAP: Flink's default, and the number of random streams that a column has for its parts.
const ELEMENTS: usize = 3;
const ELEMENTS_MAX: usize = 255;

/// A way to generate values, with its parameters.
#[derive(Debug, Clone)]
pub(super) enum Kind {
    Integers {
        min: i64,
        max: i64,
    },
    Floats {
        min: f64,
        max: f64,
    },
    /// Numbers of a distribution that has a formula, limited to the range from `min` to `max`.
    Shaped {
        shape: Shape,
        start: f64,
        min: f64,
        max: f64,
        whole: bool,
    },
    /// `first` plus a random rank.
    Ranked {
        first: i64,
        ranks: Arc<Ranks>,
    },
    Booleans,
    Letters {
        length: usize,
    },
    Bytes {
        length: usize,
    },
    Sequence {
        start: i64,
    },
    Words {
        words: usize,
        vocabulary: Arc<Vocabulary>,
    },
    Time {
        start: Option<Micros>,
        step: Micros,
        disorder: Micros,
    },
    /// A value for each field of a ROW.
    Row(Vec<Kind>),
    /// `length` elements of an ARRAY, or entries of a MAP.
    List {
        element: Box<Kind>,
        length: usize,
    },
}

impl Kind {
    /// Reads the options of a column. Also returns the number of rows after which its values end, if they do.
    pub fn new(field: &Field, options: &Options) -> Result<(Kind, Option<u64>)> {
        let name = field.name();
        let unsupported = |kinds: &str| {
            let text = format!("column \"{}\" of type {} can be {kinds}", field.name(), field.data_type());
            options.wrong(KIND.of(name), text)
        };
        let data_type = field.data_type();
        let kind = options.text(KIND.of(name));
        let kind = match (data_type, kind) {
            _ if is_variant(data_type) => {
                let error =
                    options.wrong(KIND.of(name), format!("column \"{name}\" is a VARIANT, which cannot be generated"));
                return Err(error.help("generate a ROW, and convert it with to_json(…) in a computed column"));
            }
            (DataType::Struct(_), None | Some("random")) => {
                let parts = parts_of(field).iter().map(|part| Kind::new(part, options)).collect::<Result<Vec<_>>>()?;
                let end = parts.iter().filter_map(|(_, end)| *end).min();
                return Ok((Kind::Row(parts.into_iter().map(|(kind, _)| kind).collect()), end));
            }
            (DataType::List(item) | DataType::Map(item, _), None | Some("random")) if has_distinct_keys(data_type) => {
                let length = options.if_given(LENGTH.of(name), Options::whole)?.unwrap_or(ELEMENTS);
                if length > ELEMENTS_MAX {
                    return Err(options.wrong(LENGTH.of(name), format!("at most {ELEMENTS_MAX} elements are possible")));
                }
                let (element, end) = match parts_of(field).first() {
                    Some(element) => Kind::new(element, options)?,
                    // options could make the keys of a MAP repeat
                    None => Kind::new(item, &Options::default())?,
                };
                return Ok((Kind::List { element: Box::new(element), length }, end));
            }
            // in Flink, `random` for a time means a time before the wall clock
            (DataType::Timestamp(..) | DataType::Date32 | DataType::Time64(_), None | Some("time" | "random")) => {
                let micros = |option: &OptionSpec| -> Result<Micros> {
                    let duration = options.duration(option.of(name))?;
                    Micros::try_from(duration.as_micros()).map_err(|_| options.wrong(option.of(name), "too long"))
                };
                let start = options.if_given(START.of(name), Options::time)?;
                // without `start` times come from the clock, and there is no step
                let step = if start.is_some() { micros(&STEP)? } else { 0 };
                Kind::Time { start, step, disorder: micros(&DISORDER)? }
            }
            (DataType::Timestamp(..), Some(_)) => return Err(unsupported("'time'")),
            (DataType::Utf8, Some("words")) => {
                let (words, size): (usize, usize) =
                    (options.whole(WORDS.of(name))?, options.whole(VOCABULARY.of(name))?);
                let middle = (size as f64 / 2.0, size as f64 / 8.0);
                let shape = shape(field, options, &["zipf", "uniform", "normal", "exponential"], middle)?;
                let ranks = ranks(size, shape).map_err(|text| options.wrong(DISTRIBUTION.of(name), text))?;
                Kind::Words { words, vocabulary: Arc::new(Vocabulary::new(ranks)) }
            }
            (DataType::Utf8, None | Some("random")) => Kind::Letters { length: options.whole(LENGTH.of(name))? },
            (DataType::Utf8, Some(_)) => return Err(unsupported("'random' or 'words'")),
            (DataType::Binary, None | Some("random")) => Kind::Bytes { length: options.whole(LENGTH.of(name))? },
            (DataType::Boolean, None | Some("random")) => Kind::Booleans,
            (DataType::Float32 | DataType::Float64, None | Some("random")) => {
                let shape = shape(field, options, &["uniform", "normal", "exponential"], (0.0, 1.0))?;
                let (least, most) = match shape {
                    Shape::Normal { .. } => (f64::MIN, f64::MAX),
                    Shape::Exponential { .. } => (0.0, f64::MAX),
                    _ => (0.0, 1.0),
                };
                let min = options.if_given(MIN.of(name), Options::real)?.unwrap_or(least);
                let max = options.if_given(MAX.of(name), Options::real)?.unwrap_or(most);
                if min > max {
                    return Err(options.wrong(MAX.of(name), format!("it is below '{}'", MIN.of(name).name)));
                }
                let start = if matches!(shape, Shape::Exponential { .. }) { min } else { 0.0 };
                match shape {
                    Shape::Uniform => Kind::Floats { min, max },
                    shape => Kind::Shaped { shape, start, min, max, whole: false },
                }
            }
            (DataType::Binary | DataType::Boolean | DataType::Float32 | DataType::Float64, Some(_)) => {
                return Err(unsupported("'random'"));
            }
            (integer, Some("sequence")) if integer.is_integer() => {
                let start: i64 = options.if_given(START.of(name), Options::whole)?.unwrap_or(0);
                let end: Option<i64> = options.if_given(END.of(name), Options::whole)?;
                let Some(end) = end else { return Ok((Kind::Sequence { start }, None)) };
                fits(data_type, start, end).map_err(|text| options.wrong(END.of(name), text))?;
                let rows = u64::try_from(i128::from(end) - i128::from(start) + 1).unwrap_or(0);
                return Ok((Kind::Sequence { start }, Some(rows)));
            }
            (number, None | Some("random")) if number.is_integer() || matches!(number, DataType::Decimal128(..)) => {
                let shape = shape(field, options, &["uniform", "normal", "exponential", "zipf"], (0.0, 1.0))?;
                let (least, most) = range(number);
                let least = match shape {
                    Shape::Exponential { .. } => 0,
                    Shape::Zipf { .. } => 1,
                    _ => least,
                };
                let min = options.if_given(MIN.of(name), Options::whole)?.unwrap_or(least);
                let max = options.if_given(MAX.of(name), Options::whole)?.unwrap_or(most);
                if min > max {
                    return Err(options.wrong(MAX.of(name), format!("it is below '{}'", MIN.of(name).name)));
                }
                fits(data_type, min, max).map_err(|text| options.wrong(MAX.of(name), text))?;
                match shape {
                    Shape::Uniform => Kind::Integers { min, max },
                    Shape::Zipf { .. } => {
                        let count = usize::try_from(i128::from(max) - i128::from(min) + 1).unwrap_or(usize::MAX);
                        let ranks = ranks(count, shape).map_err(|text| options.wrong(MAX.of(name), text))?;
                        Kind::Ranked { first: min, ranks: Arc::new(ranks) }
                    }
                    shape => {
                        let start = if matches!(shape, Shape::Exponential { .. }) { min as f64 } else { 0.0 };
                        Kind::Shaped { shape, start, min: min as f64, max: max as f64, whole: true }
                    }
                }
            }
            (integer, Some(_)) if integer.is_integer() => return Err(unsupported("'random' or 'sequence'")),
            (other, _) => {
                let text = format!("connector 'datagen' has no values for column \"{}\" of type {other}", field.name());
                return Err(Error::invalid(text).help("cast a generated column of another type in the query"));
            }
        };
        Ok((kind, None))
    }

    /// Number of random words that each row takes.
    pub fn draws(&self) -> u64 {
        match self {
            Kind::Sequence { .. } | Kind::Row(_) | Kind::List { .. } => 0,
            Kind::Integers { .. } | Kind::Floats { .. } | Kind::Ranked { .. } | Kind::Booleans | Kind::Time { .. } => 1,
            Kind::Shaped { shape, .. } => shape.draws(),
            Kind::Letters { length } | Kind::Bytes { length } => length.div_ceil(8) as u64,
            Kind::Words { words, .. } => *words as u64,
        }
    }
}

/// The fields of a ROW or the element of an ARRAY, named as in options: `address.city`, `tags.element`.
pub(super) fn parts_of(field: &Field) -> Vec<Field> {
    let named = |part: &Field, name: &str| part.clone().with_name(format!("{}.{name}", field.name()));
    match field.data_type() {
        DataType::Struct(parts) => parts.iter().map(|part| named(part, part.name())).collect(),
        DataType::List(element) => vec![named(element, "element")],
        _ => Vec::new(),
    }
}

/// False for a MAP whose keys have so few values that random ones would repeat.
fn has_distinct_keys(data_type: &DataType) -> bool {
    let DataType::Map(entries, _) = data_type else { return true };
    let DataType::Struct(entry) = entries.data_type() else { return false };
    matches!(entry[0].data_type(), DataType::Utf8 | DataType::Int32 | DataType::Int64)
}

/// Fraction of the rows that are NULL in this column.
pub(super) fn null_rate(field: &Field, options: &Options) -> Result<f64> {
    let option = NULL_RATE.of(field.name());
    let rate = options.real(option.clone())?;
    match rate {
        0.0..=1.0 if rate == 0.0 || field.is_nullable() => Ok(rate),
        0.0..=1.0 => Err(options.wrong(option, format!("column \"{}\" is NOT NULL", field.name()))),
        _ => Err(options.wrong(option, "from 0 to 1 are possible")),
    }
}

/// The column's distribution. `names` are those that it may have, the default first; `normal` is the default mean and
/// deviation.
fn shape(field: &Field, options: &Options, names: &[&'static str], normal: (f64, f64)) -> Result<Shape> {
    let name = field.name();
    let number = |spec: &OptionSpec, default| -> Result<f64> {
        Ok(options.if_given(spec.of(name), Options::real)?.unwrap_or(default))
    };
    let above_0 = |spec: &OptionSpec, default| match number(spec, default)? {
        value if value > 0.0 => Ok(value),
        _ => Err(options.wrong(spec.of(name), "it must be above 0")),
    };
    let given = options.if_given(DISTRIBUTION.of(name), Options::choice)?.unwrap_or(names[0]);
    if !names.contains(&given) {
        let text = format!("'{given}' is not one of the distributions that this column can have: {}", names.join(", "));
        return Err(options.wrong(DISTRIBUTION.of(name), text));
    }
    Ok(match given {
        "zipf" => Shape::Zipf { exponent: above_0(&EXPONENT, 1.0)? },
        "normal" => Shape::Normal { mean: number(&MEAN, normal.0)?, deviation: above_0(&DEVIATION, normal.1)? },
        "exponential" => Shape::Exponential { mean: above_0(&MEAN, normal.1)? },
        _ => Shape::Uniform,
    })
}

fn ranks(count: usize, shape: Shape) -> Result<Ranks, String> {
    if count > RANKS_MAX {
        return Err(format!(
            "{count} different values are too many for this distribution; at most {RANKS_MAX} are possible"
        ));
    }
    Ranks::new(count, shape).ok_or_else(|| "the distribution gives every value a probability of 0".to_owned())
}

/// The least and the greatest integer of a type, within the range of i64.
fn range(data_type: &DataType) -> (i64, i64) {
    match data_type {
        DataType::Int8 => (i8::MIN.into(), i8::MAX.into()),
        DataType::Int16 => (i16::MIN.into(), i16::MAX.into()),
        DataType::Int32 => (i32::MIN.into(), i32::MAX.into()),
        DataType::UInt8 => (0, u8::MAX.into()),
        DataType::UInt16 => (0, u16::MAX.into()),
        DataType::UInt32 => (0, u32::MAX.into()),
        DataType::UInt64 => (0, i64::MAX),
        DataType::Decimal128(precision, scale) => {
            let digits = (i32::from(*precision) - i32::from(*scale)).clamp(0, 18);
            (0, 10_i64.pow(digits as u32) - 1)
        }
        _ => (i64::MIN, i64::MAX),
    }
}

fn fits(data_type: &DataType, min: i64, max: i64) -> Result<(), String> {
    let options = CastOptions { safe: false, ..CastOptions::default() };
    let cast = cast_with_options(&Int64Array::from(vec![min, max]), data_type, &options);
    cast.map(drop).map_err(|_| format!("{data_type} does not hold {min} to {max}"))
}
