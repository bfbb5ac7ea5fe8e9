//! Values as the texts that Flink makes of them in a CAST.

use crate::temporal::units::{DAY, SECOND, micros_of};
use arrow::array::{Array, ArrayRef, StringArray, StringBuilder};
use arrow::datatypes::DataType;
use chrono::Datelike;
use datafusion_common::Result;
use std::fmt::{LowerExp, Write};

/// Writes times in ISO 8601 with a space. The fraction of a second has at least `precision` digits, and more if others than zeros follow.
/// Of a time of day, only the first of its zeros is written.
pub(crate) fn time_texts(times: &ArrayRef, precision: usize) -> Result<StringArray> {
    let micros = micros_of(times)?;
    let (dated, timed) = match times.data_type() {
        DataType::Date32 => (true, false),
        DataType::Time64(_) => (false, true),
        _ => (true, true),
    };
    let mut texts = StringBuilder::with_capacity(micros.len(), micros.len() * 26);
    for row in 0..micros.len() {
        if micros.is_null(row) {
            texts.append_null();
            continue;
        }
        let time = micros.value(row);
        if dated {
            write_date(&mut texts, time)?;
        }
        if dated && timed {
            push(&mut texts, b" ");
        }
        if timed {
            let most = if dated { 9 } else { 1 };
            write_time(&mut texts, time.rem_euclid(DAY), precision.min(most));
        }
        texts.append_value("");
    }
    Ok(texts.finish())
}

fn write_date(out: &mut StringBuilder, micros: i64) -> Result<()> {
    let date = crate::temporal::units::date_of(micros)?;
    match date.year() {
        year @ 0..=9999 => {
            let mut text = *b"0000-00-00";
            fill(&mut text[..4], year.into());
            fill(&mut text[5..7], date.month().into());
            fill(&mut text[8..], date.day().into());
            push(out, &text);
        }
        year => write!(out, "{year}-{:02}-{:02}", date.month(), date.day()).expect("a text takes all that is written"),
    }
    Ok(())
}

fn write_time(out: &mut StringBuilder, of_day: i64, digits: usize) {
    let (seconds, mut fraction) = (of_day / SECOND, *b".000000000");
    let mut text = *b"00:00:00";
    fill(&mut text[..2], seconds / 3600);
    fill(&mut text[3..5], seconds / 60 % 60);
    fill(&mut text[6..], seconds % 60);
    push(out, &text);
    fill(&mut fraction[1..7], of_day % SECOND);
    let needed = fraction[1..].iter().rposition(|digit| *digit != b'0').map_or(0, |last| last + 1);
    match needed.max(digits) {
        0 => {}
        digits => push(out, &fraction[..=digits]),
    }
}

/// Writes a number over all of `digits`, with leading zeros.
fn fill(digits: &mut [u8], mut number: i64) {
    for digit in digits.iter_mut().rev() {
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
}

fn push(out: &mut StringBuilder, ascii: &[u8]) {
    out.write_str(std::str::from_utf8(ascii).expect("digits are ASCII")).expect("a text takes all that is written");
}

/// Writes floating-point numbers as Java does.
pub(crate) fn float_texts<T: LowerExp + Copy>(numbers: impl Iterator<Item = Option<T>>) -> StringArray {
    let mut texts = StringBuilder::new();
    let mut digits = String::new();
    for number in numbers {
        match number {
            Some(number) => {
                digits.clear();
                write!(digits, "{number:e}").expect("a text takes all that is written");
                write_as_java(&mut texts, &digits).expect("a text takes all that is written");
                texts.append_value("");
            }
            None => texts.append_null(),
        }
    }
    texts.finish()
}

/// A floating-point number as Java writes it.
pub(crate) fn java_text(number: f64) -> String {
    let mut text = String::new();
    write_as_java(&mut text, &format!("{number:e}")).expect("a text takes all that is written");
    text
}

/// Writes a number, given as in `1.25e-7`, as Java does: with an exponent below 0.001 and from ten million on, always with a point.
fn write_as_java(out: &mut impl Write, number: &str) -> std::fmt::Result {
    let Some((digits, exponent)) = number.split_once('e') else {
        return out.write_str(match number {
            "inf" => "Infinity",
            "-inf" => "-Infinity",
            _ => "NaN",
        });
    };
    let (sign, digits) = digits.strip_prefix('-').map_or(("", digits), |digits| ("-", digits));
    let (first, rest) = digits.split_once('.').unwrap_or((digits, ""));
    let exponent: i32 = exponent.parse().map_err(|_| std::fmt::Error)?;
    out.write_str(sign)?;
    match usize::try_from(exponent) {
        Ok(0) => write!(out, "{first}.{}", if rest.is_empty() { "0" } else { rest }),
        Ok(places @ 1..=6) if rest.len() > places => write!(out, "{first}{}.{}", &rest[..places], &rest[places..]),
        Ok(places @ 1..=6) => write!(out, "{first}{rest:0<places$}.0"),
        Err(_) if exponent >= -3 => {
            write!(out, "0.{:0>places$}{rest}", first, places = exponent.unsigned_abs() as usize)
        }
        _ => write!(out, "{first}.{}E{exponent}", if rest.is_empty() { "0" } else { rest }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::{Time64MicrosecondArray, TimestampMicrosecondArray};
    use std::sync::Arc;

    #[test]
    fn times_have_the_digits_of_their_precision() {
        let texts = |times: ArrayRef, precision| {
            let texts = time_texts(&times, precision).unwrap();
            texts.iter().map(|text| text.unwrap_or("null").to_owned()).collect::<Vec<_>>()
        };
        let timestamps: ArrayRef =
            Arc::new(TimestampMicrosecondArray::from(vec![Some(0), Some(-1_880_000), Some(1), None]));
        assert_eq!(
            texts(Arc::clone(&timestamps), 0),
            ["1970-01-01 00:00:00", "1969-12-31 23:59:58.12", "1970-01-01 00:00:00.000001", "null"]
        );
        assert_eq!(texts(timestamps, 3)[..2], ["1970-01-01 00:00:00.000", "1969-12-31 23:59:58.120"]);
        let of_day: ArrayRef = Arc::new(Time64MicrosecondArray::from(vec![47_655_000_000, 47_655_120_000, 1000]));
        assert_eq!(texts(Arc::clone(&of_day), 0), ["13:14:15", "13:14:15.12", "00:00:00.001"]);
        assert_eq!(texts(of_day, 3)[..2], ["13:14:15.0", "13:14:15.12"]);
    }

    #[test]
    fn doubles_are_written_as_in_java() {
        for (number, expected) in [
            (0.0, "0.0"),
            (-0.0, "-0.0"),
            (1.0, "1.0"),
            (-1.5, "-1.5"),
            (1234567.891, "1234567.891"),
            (9999999.0, "9999999.0"),
            (1e7, "1.0E7"),
            (12345678.0, "1.2345678E7"),
            (120.0, "120.0"),
            (0.001, "0.001"),
            (0.0123, "0.0123"),
            (0.000999, "9.99E-4"),
            (1e100, "1.0E100"),
            (f64::NAN, "NaN"),
            (f64::NEG_INFINITY, "-Infinity"),
        ] {
            assert_eq!(float_texts([Some(number)].into_iter()).value(0), expected);
        }
    }
}
