//! Flink's `printf`, whose formats are those of Java's `Formatter`.

use crate::Rowwise;
use crate::arguments::texts;
use crate::cast::flink_text::java_text;
use crate::rowwise::type_mismatch;
use arrow::array::{Array, ArrayRef, AsArray, StringArray};
use arrow::datatypes::DataType::{self, Boolean, Decimal128, Float64, Int32, Int64, Utf8};
use arrow::datatypes::{Decimal128Type, Float64Type, Int32Type, Int64Type};
use datafusion_common::{Result, exec_err};
use datafusion_expr::ScalarUDF;
use std::fmt::Write;
use std::str::Chars;
use std::sync::Arc;

/// Functions that are the same in both dialects.
pub(crate) fn all() -> Vec<Arc<ScalarUDF>> {
    vec![
        Rowwise::new("printf", types, |columns, _| printf(columns))
            .partial()
            .documented(
                "printf(format, value, …)",
                "The values as a format says, such as %s, %05d or %.2f; NULL if they do not fit it.",
                "printf('%s has %d', 'a', 5) = 'a has 5'",
            )
            .planned(),
    ]
}

fn types(arguments: &[DataType]) -> Result<(Vec<DataType>, DataType)> {
    match arguments.split_first() {
        Some((format, values)) if format.is_string() || format.is_null() => {
            let value = |value: &DataType| match value {
                // its hexadecimal digits depend on its size
                Int32 => Int32,
                _ if value.is_integer() => Int64,
                _ if value.is_floating() => Float64,
                Boolean | Decimal128(..) => value.clone(),
                _ => Utf8,
            };
            Ok(([Utf8].into_iter().chain(values.iter().map(value)).collect(), Utf8))
        }
        _ => type_mismatch("printf", arguments),
    }
}

fn printf(columns: &[ArrayRef]) -> Result<ArrayRef> {
    let formats = texts(columns, 0);
    // kept from row to row, as formats are usually constants
    let mut known: Option<(&str, Option<Vec<Segment>>)> = None;
    let mut written = Vec::with_capacity(formats.len());
    for row in 0..formats.len() {
        if formats.is_null(row) {
            written.push(None);
            continue;
        }
        let format = formats.value(row);
        let segments = match &known {
            Some((last, segments)) if *last == format => segments,
            _ => &known.insert((format, read(format)?)).1,
        };
        written.push(segments.as_ref().and_then(|segments| filled(segments, &columns[1..], row)));
    }
    Ok(Arc::new(StringArray::from(written)))
}

/// A part of a format.
enum Segment {
    Text(String),
    Value(Place, Conversion),
}

/// The argument that a conversion formats.
#[derive(Clone, Copy)]
enum Place {
    Next,
    Last,
    /// The value with this index, from 0.
    At(usize),
}

/// A conversion such as `%-8.2f`.
#[derive(Default, Clone)]
struct Conversion {
    letter: char,
    upper: bool,
    flags: String,
    width: Option<usize>,
    precision: Option<usize>,
}

/// The parts of `format`. None if Java refuses it.
fn read(format: &str) -> Result<Option<Vec<Segment>>> {
    let mut segments = Vec::new();
    let mut rest = format;
    while let Some((text, behind)) = rest.split_once('%') {
        segments.push(Segment::Text(text.to_owned()));
        let mut characters = behind.chars();
        let Some((place, conversion)) = Conversion::read(&mut characters) else { return Ok(None) };
        rest = characters.as_str();
        if matches!(conversion.letter, 'a' | 'h' | 't') {
            return exec_err!("printf: %{} is not supported; format the value by another function", conversion.letter);
        }
        segments.push(match conversion.letter {
            'n' if conversion.width.is_none() => Segment::Text("\n".into()),
            '%' => Segment::Text(conversion.pad("%".into())),
            _ if conversion.is_valid() => Segment::Value(place, conversion),
            _ => return Ok(None),
        });
    }
    segments.push(Segment::Text(rest.to_owned()));
    Ok(Some(segments))
}

/// The format's text for a row. None if a value is missing or does not fit its conversion.
fn filled(segments: &[Segment], columns: &[ArrayRef], row: usize) -> Option<String> {
    let mut text = String::new();
    let (mut next, mut last) = (0, None);
    for segment in segments {
        match segment {
            Segment::Text(plain) => text.push_str(plain),
            Segment::Value(place, conversion) => {
                let index = match place {
                    Place::Next => {
                        next += 1;
                        next - 1
                    }
                    Place::Last => last?,
                    Place::At(index) => *index,
                };
                last = Some(index);
                text.push_str(&conversion.written(&Value::of(columns.get(index)?, row))?);
            }
        }
    }
    Some(text)
}

enum Value<'a> {
    Null,
    Text(&'a str),
    /// An integer, and its bits as a number that is not negative.
    Integer(i64, u64),
    Boolean(bool),
    Double(f64),
    /// A number and its decimal places.
    Decimal(i128, i8),
}

impl<'a> Value<'a> {
    fn of(column: &'a ArrayRef, row: usize) -> Self {
        match column.data_type() {
            _ if column.is_null(row) => Value::Null,
            Int32 => {
                let number = column.as_primitive::<Int32Type>().value(row);
                Value::Integer(number.into(), number.cast_unsigned().into())
            }
            Int64 => {
                let number = column.as_primitive::<Int64Type>().value(row);
                Value::Integer(number, number.cast_unsigned())
            }
            Float64 => Value::Double(column.as_primitive::<Float64Type>().value(row)),
            Decimal128(_, scale) => Value::Decimal(column.as_primitive::<Decimal128Type>().value(row), *scale),
            Boolean => Value::Boolean(column.as_boolean().value(row)),
            _ => Value::Text(column.as_string::<i32>().value(row)),
        }
    }

    fn text(&self) -> String {
        match self {
            Value::Null => "null".into(),
            Value::Text(text) => (*text).into(),
            Value::Integer(number, _) => number.to_string(),
            Value::Boolean(value) => value.to_string(),
            Value::Decimal(number, scale) => {
                let digits = Digits::of_decimal(*number, *scale).fixed(usize::try_from(*scale).unwrap_or_default());
                format!("{}{digits}", if *number < 0 { "-" } else { "" })
            }
            Value::Double(number) => java_text(*number),
        }
    }
}

impl Conversion {
    /// Reads what follows a `%`.
    fn read(characters: &mut Chars) -> Option<(Place, Self)> {
        let mut place = Place::Next;
        let mut conversion = Conversion::default();
        let (number, behind) = leading_number(characters.as_str());
        if let (Some(number), Some(behind)) = (number, behind.strip_prefix('$')) {
            place = Place::At(number.checked_sub(1)?);
            *characters = behind.chars();
        }
        let mut flags = characters.as_str();
        while let Some(flag) = flags.chars().next().filter(|flag| "-#+ 0,(<".contains(*flag)) {
            match flag {
                '<' => place = Place::Last,
                _ if conversion.flags.contains(flag) => return None,
                _ => conversion.flags.push(flag),
            }
            flags = &flags[1..];
        }
        let (width, mut rest) = leading_number(flags);
        if width.is_none() && rest.len() < flags.len() {
            return None;
        }
        conversion.width = width;
        if let Some(behind) = rest.strip_prefix('.') {
            (conversion.precision, rest) = leading_number(behind);
            conversion.precision?;
        }
        *characters = rest.chars();
        let letter = characters.next()?;
        conversion.letter = letter.to_ascii_lowercase();
        conversion.upper = letter.is_ascii_uppercase();
        Some((place, conversion))
    }

    fn has(&self, flag: char) -> bool {
        self.flags.contains(flag)
    }

    fn is_valid(&self) -> bool {
        let allowed = match self.letter {
            's' | 'b' | 'c' => "-",
            'd' => "-+ 0,(",
            'x' | 'o' => "-#0",
            'f' => "-#+ 0,(",
            'e' => "-#+ 0(",
            'g' => "-+ 0,(",
            _ => return false,
        };
        let exact = matches!(self.letter, 'c' | 'd' | 'x' | 'o') && self.precision.is_some();
        let lower_only = self.upper && matches!(self.letter, 'd' | 'o' | 'f');
        let lacks_width = self.width.is_none() && (self.has('-') || self.has('0'));
        let conflicting = self.has('-') && self.has('0') || self.has('+') && self.has(' ');
        self.flags.chars().all(|flag| allowed.contains(flag)) && !exact && !lower_only && !lacks_width && !conflicting
    }

    /// `value` in this form. None if the conversion does not take it.
    fn written(&self, value: &Value) -> Option<String> {
        let cut = |text: String| match self.precision {
            Some(length) => text.chars().take(length).collect(),
            None => text,
        };
        let text = match (self.letter, value) {
            ('s', value) => cut(value.text()),
            ('b', value) => cut(match value {
                Value::Null => "false".into(),
                Value::Boolean(value) => value.to_string(),
                _ => "true".into(),
            }),
            (_, Value::Null) => cut("null".into()),
            ('c', Value::Integer(number, _)) => char::from_u32(u32::try_from(*number).ok()?)?.into(),
            ('d', Value::Integer(number, _)) => self.signed(*number < 0, number.unsigned_abs().to_string()),
            ('x', Value::Integer(_, bits)) => self.unsigned("0x", format!("{bits:x}")),
            ('o', Value::Integer(_, bits)) => self.unsigned("0", format!("{bits:o}")),
            ('f' | 'e' | 'g', Value::Double(number)) if !number.is_finite() => match number.is_nan() {
                true => "NaN".into(),
                false => Conversion { width: None, ..self.clone() }.signed(*number < 0.0, "Infinity".into()),
            },
            ('f' | 'e' | 'g', Value::Double(number)) => {
                self.signed(number.is_sign_negative(), self.point(&Digits::of_double(*number)))
            }
            ('f' | 'e' | 'g', Value::Decimal(number, scale)) => {
                self.signed(*number < 0, self.point(&Digits::of_decimal(*number, *scale)))
            }
            _ => return None,
        };
        Some(self.pad(if self.upper { text.to_uppercase() } else { text }))
    }

    /// `text` with spaces up to the width.
    fn pad(&self, text: String) -> String {
        match self.width {
            Some(width) if self.has('-') => format!("{text:<width$}"),
            Some(width) => format!("{text:>width$}"),
            None => text,
        }
    }

    /// A number without its sign, as text, in decimal with or without an exponent.
    fn point(&self, digits: &Digits) -> String {
        let precision = self.precision.unwrap_or(6);
        let text = match self.letter {
            'f' => digits.fixed(precision),
            'e' => digits.scientific(precision),
            _ => {
                let precision = precision.max(1);
                let rounded = digits.rounded(i64::try_from(precision).unwrap_or(i64::MAX));
                match usize::try_from(i64::try_from(precision).unwrap_or(i64::MAX) - rounded.exponent) {
                    // from 0.0001 on, and below 10 to the power of the precision
                    Ok(places) if rounded.is_zero() || rounded.exponent > -4 => {
                        rounded.fixed(if rounded.is_zero() { precision - 1 } else { places })
                    }
                    _ => rounded.scientific(precision - 1),
                }
            }
        };
        if self.has('#') && !text.contains('.') { text + "." } else { text }
    }

    /// Adds the sign, separators of thousands and zeros up to the width.
    fn signed(&self, negative: bool, mut digits: String) -> String {
        if self.has(',') {
            let whole = digits.find('.').unwrap_or(digits.len());
            for at in (1..whole).rev().filter(|at| (whole - at).is_multiple_of(3)) {
                digits.insert(at, ',');
            }
        }
        let (before, behind) = match negative {
            true if self.has('(') => ("(", ")"),
            true => ("-", ""),
            false if self.has('+') => ("+", ""),
            false if self.has(' ') => (" ", ""),
            false => ("", ""),
        };
        let zeros = self.zeros(before.len() + digits.len() + behind.len());
        [before, &zeros, &digits, behind].concat()
    }

    fn unsigned(&self, prefix: &str, digits: String) -> String {
        let prefix = if self.has('#') { prefix } else { "" };
        [prefix, &self.zeros(prefix.len() + digits.len()), &digits].concat()
    }

    /// The zeros that a text of this length lacks, if the format asks for them.
    fn zeros(&self, length: usize) -> String {
        let width = if self.has('0') { self.width.unwrap_or_default() } else { 0 };
        "0".repeat(width.saturating_sub(length))
    }
}

/// The number at the start of `text`, if it is not longer than any text should be, and what is after it.
fn leading_number(text: &str) -> (Option<usize>, &str) {
    let end = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (digits, behind) = text.split_at(end);
    (digits.parse::<u16>().ok().map(usize::from), behind)
}

/// A number that is not negative: `0.digits` times 10 to the power of `exponent`. Zero has no digits.
struct Digits {
    digits: String,
    exponent: i64,
}

impl Digits {
    /// The shortest digits that identify a double uniquely.
    fn of_double(number: f64) -> Self {
        let written = format!("{:e}", number.abs());
        let (digits, exponent) = written.split_once('e').expect("the format has an exponent");
        let exponent: i64 = exponent.parse().expect("an exponent is an integer");
        Digits { digits: digits.replace('.', ""), exponent: exponent + 1 }.normal()
    }

    fn of_decimal(number: i128, scale: i8) -> Self {
        let digits = number.unsigned_abs().to_string();
        let exponent = i64::try_from(digits.len()).expect("it has at most 39 digits") - i64::from(scale);
        Digits { digits, exponent }.normal()
    }

    fn normal(self) -> Self {
        if self.digits.bytes().all(|digit| digit == b'0') {
            return Digits { digits: String::new(), exponent: 0 };
        }
        self
    }

    fn is_zero(&self) -> bool {
        self.digits.is_empty()
    }

    /// The first `kept` digits, rounded by the next one.
    fn rounded(&self, kept: i64) -> Digits {
        let Ok(kept) = usize::try_from(kept) else { return Digits { digits: String::new(), exponent: 0 } };
        let Some(next) = self.digits.as_bytes().get(kept) else {
            return Digits { digits: self.digits.clone(), exponent: self.exponent };
        };
        let mut digits = self.digits.as_bytes()[..kept].to_vec();
        let mut exponent = self.exponent;
        if *next >= b'5' {
            let nines = digits.iter().rev().take_while(|digit| **digit == b'9').count();
            digits.truncate(kept - nines);
            match digits.last_mut() {
                Some(last) => *last += 1,
                None => {
                    digits.push(b'1');
                    exponent += 1;
                }
            }
        }
        Digits { digits: digits.into_iter().map(char::from).collect(), exponent }.normal()
    }

    /// The number with so many decimal places.
    fn fixed(&self, places: usize) -> String {
        let places_wanted = i64::try_from(places).unwrap_or(i64::MAX);
        let rounded = self.rounded(self.exponent.saturating_add(places_wanted));
        let whole = usize::try_from(rounded.exponent).unwrap_or_default();
        let before = usize::try_from(-rounded.exponent).unwrap_or_default().min(places);
        let digits = |from: usize| rounded.digits.get(from..).unwrap_or_default();
        let mut text = match whole {
            0 => "0".to_owned(),
            _ => format!("{:0<whole$}", &rounded.digits[..whole.min(rounded.digits.len())]),
        };
        if places > 0 {
            let rest = places - before;
            let _ = write!(text, ".{}{:0<rest$}", "0".repeat(before), digits(whole));
        }
        text
    }

    /// The number with one digit before the point, so many after it, and an exponent.
    fn scientific(&self, places: usize) -> String {
        let rounded = self.rounded(i64::try_from(places).unwrap_or(i64::MAX).saturating_add(1));
        let exponent = if rounded.is_zero() { 0 } else { rounded.exponent - 1 };
        let mut text = rounded.digits.get(..1).unwrap_or("0").to_owned();
        if places > 0 {
            let _ = write!(text, ".{:0<places$}", rounded.digits.get(1..).unwrap_or_default());
        }
        let sign = if exponent < 0 { '-' } else { '+' };
        let _ = write!(text, "e{sign}{:02}", exponent.abs());
        text
    }
}
