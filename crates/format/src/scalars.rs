//! Parses numbers, dates and times from the text of CSV fields and JSON values.
//!
//! A declared DECIMAL is rounded to its scale, half away from zero, as CAST does. Nothing else is rounded, or truncated unasked: 2.75 is an error in a
//! BIGINT. So is a time beyond the year 9999, which is most likely a number in another unit.

use arrow::array::temporal_conversions::{date32_to_datetime, timestamp_us_to_datetime};
use arrow::array::timezone::Tz;
use arrow::array::{Array, ArrayRef, AsArray};
use arrow::compute::kernels::cast_utils::{Parser, string_to_datetime};
use arrow::compute::{max, min};
use arrow::datatypes::{
    ArrowPrimitiveType, DataType, Date32Type, Time64MicrosecondType, TimeUnit, TimestampMicrosecondType,
};
use arrow::error::ArrowError;
use chrono::NaiveDate;
use highwater_core::batch::type_name;
use std::cell::Cell;
use std::str::FromStr;

/// The years 1 to 9999, in days and in microseconds since 1970.
const DAYS: std::ops::RangeInclusive<i32> = -719_162..=2_932_896;
const TIMESTAMP_RANGE: std::ops::RangeInclusive<i64> = -62_135_596_800_000_000..=253_402_300_799_999_999;
const DAY_MICROS: i64 = 86_400_000_000;

/// Length of a date as text.
const DATE_BYTES: usize = "2026-12-18".len();

pub(crate) const POWERS_OF_TEN: [u128; 39] = {
    let (mut powers, mut exponent) = ([1; 39], 1);
    while exponent < powers.len() {
        powers[exponent] = powers[exponent - 1] * 10;
        exponent += 1;
    }
    powers
};

/// A decimal number as digits; `before_point` of them are before the point.
struct Digits {
    negative: bool,
    digits: Vec<u8>,
    before_point: i64,
}

impl Digits {
    fn of(text: &str) -> Option<Digits> {
        let (negative, rest) = match text.as_bytes() {
            [b'-', rest @ ..] => (true, rest),
            [b'+', rest @ ..] => (false, rest),
            rest => (false, rest),
        };
        let end = rest.iter().position(|byte| matches!(byte, b'e' | b'E')).unwrap_or(rest.len());
        let exponent: i64 = match rest.get(end + 1..) {
            Some(exponent) => std::str::from_utf8(exponent).ok()?.parse().ok()?,
            None => 0,
        };
        let mut before_point = None;
        let mut digits = Vec::with_capacity(end);
        for byte in &rest[..end] {
            match byte {
                b'0'..=b'9' => digits.push(byte - b'0'),
                b'.' if before_point.is_none() => before_point = Some(digits.len() as i64),
                _ => return None,
            }
        }
        let before_point = before_point.unwrap_or(digits.len() as i64).checked_add(exponent)?;
        (!digits.is_empty()).then_some(Digits { negative, digits, before_point })
    }

    /// The number times ten to the power of `scale`, and true if it is exact, false if it was rounded. None if it is too large.
    fn scaled(&self, scale: i64) -> Option<(i128, bool)> {
        let kept = self.before_point.saturating_add(scale);
        let first = usize::try_from(kept).unwrap_or(0).min(self.digits.len());
        let (whole, rest) = self.digits.split_at(first);
        let mut value =
            whole.iter().try_fold(0_i128, |value, digit| value.checked_mul(10)?.checked_add((*digit).into()))?;
        if value != 0 {
            let missing = u32::try_from(kept - first as i64).ok()?;
            value = value.checked_mul(10_i128.checked_pow(missing)?)?;
        }
        // below 0 there are zeros between the last digit kept and the rest, which then is less than a tenth
        if kept >= 0 && rest.first().is_some_and(|digit| *digit >= 5) {
            value = value.checked_add(1)?;
        }
        let exact = rest.iter().all(|digit| *digit == 0);
        Some((if self.negative { -value } else { value }, exact))
    }
}

/// Parses an integer of type `N`.
pub(crate) fn whole<N: TryFrom<i128>>(text: &str) -> Option<N> {
    let text = text.trim_ascii();
    let number = match text.parse::<i64>() {
        Ok(number) => number.into(),
        Err(_) => Digits::of(text)?.scaled(0).filter(|(_, exact)| *exact)?.0,
    };
    N::try_from(number).ok()
}

/// Parses a number and drops its fraction.
pub(crate) fn truncate(text: &str) -> Option<i128> {
    let mut number = Digits::of(text)?;
    number.digits.truncate(usize::try_from(number.before_point).unwrap_or(0));
    number.scaled(0).map(|(whole, _)| whole)
}

/// Parses a FLOAT or a DOUBLE. It is infinite only if the text says so: 1e999 is too large.
pub(crate) fn real<N: FromStr + Into<f64> + Copy>(text: &str) -> Option<N> {
    let number: N = text.trim_ascii().parse().ok()?;
    let finite = number.into().is_finite() || !text.contains(|c: char| c.is_ascii_digit());
    finite.then_some(number)
}

/// Parses a DECIMAL with this precision and scale.
pub(crate) fn decimal(text: &str, precision: u8, scale: i8) -> Option<i128> {
    let exact = short_decimal(text.as_bytes(), scale);
    let value = exact.or_else(|| Some(Digits::of(text.trim_ascii())?.scaled(scale.into())?.0))?;
    fits_precision(value, precision).then_some(value)
}

/// As [`decimal`], but None for a number that would be rounded.
pub(crate) fn exact_decimal(text: &str, precision: u8, scale: i8) -> Option<i128> {
    let long = || Some(Digits::of(text.trim_ascii())?.scaled(scale.into()).filter(|(_, exact)| *exact)?.0);
    short_decimal(text.as_bytes(), scale).or_else(long).filter(|value| fits_precision(*value, precision))
}

/// True if `text` is a finite number, of any size.
pub(crate) fn is_number(text: &str) -> bool {
    Digits::of(text.trim_ascii()).is_some()
}

/// Parses a DECIMAL of up to 18 digits that has no exponent and needs no rounding.
fn short_decimal(text: &[u8], scale: i8) -> Option<i128> {
    let unsigned = text.strip_prefix(b"-").unwrap_or(text);
    if !unsigned.first()?.is_ascii_digit() || unsigned.len() > 18 {
        return None;
    }
    let (mut value, mut decimals) = (0_i64, None);
    for (at, byte) in unsigned.iter().enumerate() {
        match byte {
            b'0'..=b'9' => value = value * 10 + i64::from(byte - b'0'),
            b'.' if decimals.is_none() => decimals = Some(unsigned.len() - at - 1),
            _ => return None,
        }
    }
    let zeros = usize::try_from(scale).ok()?.checked_sub(decimals.unwrap_or(0)).filter(|zeros| *zeros <= 18)?;
    let value = i128::from(value) * POWERS_OF_TEN[zeros] as i128;
    Some(if unsigned.len() < text.len() { -value } else { value })
}

/// True if `value` has at most `precision` digits.
pub(crate) fn fits_precision(value: i128, precision: u8) -> bool {
    POWERS_OF_TEN.get(usize::from(precision)).is_none_or(|limit| value.unsigned_abs() < *limit)
}

/// Parses a BOOLEAN: the words that CAST accepts, in any case. PostgreSQL writes `t`, MySQL `1`.
pub(crate) fn boolean(text: &str) -> Option<bool> {
    let is_one_of = |words: [&str; 6]| words.iter().any(|word| text.trim_ascii().eq_ignore_ascii_case(word));
    match is_one_of(["true", "t", "1", "yes", "y", "on"]) {
        true => Some(true),
        false => is_one_of(["false", "f", "0", "no", "n", "off"]).then_some(false),
    }
}

/// Parses a DATE, as days since 1970. Of a text with a time it takes the day as written, whatever the time zone.
pub(crate) fn date(text: &str) -> Option<i32> {
    let text = text.trim_ascii();
    let day = match text.starts_with(|c: char| c.is_ascii_digit()) && text.len() > DATE_BYTES {
        true => timestamp(text, &Zone::named(None).ok()?).and(text.get(..DATE_BYTES))?,
        false => text,
    };
    Date32Type::parse(day).filter(|days| DAYS.contains(days))
}

/// Parses a TIME, as microseconds since midnight. Seconds may be missing, and a `Z` at the end is ignored.
pub(crate) fn time(text: &str) -> Option<i64> {
    let text = text.trim_ascii();
    let text = text.strip_suffix('Z').unwrap_or(text);
    // the library reads a number without a colon as microseconds
    let parse = || Time64MicrosecondType::parse(text).or_else(|| Time64MicrosecondType::parse(&with_point(text)?));
    let micros = text.contains(':').then(parse).flatten();
    micros.filter(|micros| (0..DAY_MICROS).contains(micros))
}

/// The time zone of timestamps that are written without an offset.
pub(crate) struct Zone {
    rules: Tz,
    is_utc: bool,
    last_minute: LastMinute,
}

/// The text of the last timestamp up to its minute, and its seconds since 1970. Most events of a stream share it with the one before.
type LastMinute = Cell<Option<([u8; 16], i64)>>;

impl Zone {
    /// UTC if there is no name.
    pub fn named(name: Option<&str>) -> Result<Zone, ArrowError> {
        let name = name.unwrap_or("+00:00");
        Ok(Zone { rules: name.parse()?, is_utc: matches!(name, "+00:00" | "UTC"), last_minute: LastMinute::default() })
    }
}

/// Parses a TIMESTAMP in RFC 3339 or SQL form, as microseconds since 1970. A text without an offset is in `zone`. Seconds may be missing.
pub(crate) fn timestamp(text: &str, zone: &Zone) -> Option<i64> {
    let in_utc = text.strip_suffix('Z').or(zone.is_utc.then_some(text));
    if let Some(micros) = in_utc.and_then(|text| usual_timestamp(text.as_bytes(), &zone.last_minute)) {
        return Some(micros);
    }
    let (text, zone) = (text.trim_ascii(), &zone.rules);
    let parsed = string_to_datetime(zone, text).ok();
    let parsed = parsed.or_else(|| string_to_datetime(zone, &with_seconds(text)?).ok());
    let parsed = parsed.or_else(|| string_to_datetime(zone, &with_point(text)?).ok());
    parsed.map(|timestamp| timestamp.timestamp_micros())
}

/// Parses `2026-12-18 05:06:07`, perhaps with a `T` and up to six decimals, without the cost of applying a time zone.
fn usual_timestamp(text: &[u8], last_minute: &LastMinute) -> Option<i64> {
    let (start, [b':', tens @ b'0'..=b'5', ones, fraction @ ..]) = text.split_first_chunk::<16>()? else { return None };
    let number = |digits: &[u8]| {
        digits.iter().try_fold(0, |number, digit| digit.is_ascii_digit().then(|| number * 10 + u32::from(digit - b'0')))
    };
    let minute = match last_minute.get() {
        Some((last, minute)) if last == *start => minute,
        _ => {
            let [_, _, _, _, b'-', _, _, b'-', _, _, b' ' | b'T', _, _, b':', _, _] = start else { return None };
            let day =
                NaiveDate::from_ymd_opt(number(&start[..4])? as i32, number(&start[5..7])?, number(&start[8..10])?)?;
            let minute = day.and_hms_opt(number(&start[11..13])?, number(&start[14..])?, 0)?.and_utc().timestamp();
            last_minute.set(Some((*start, minute)));
            minute
        }
    };
    let micros = match fraction {
        [] => 0,
        [b'.', digits @ ..] if (1..=6).contains(&digits.len()) => {
            number(digits)? * POWERS_OF_TEN[6 - digits.len()] as u32
        }
        _ => return None,
    };
    Some((minute + i64::from(number(&[*tens, *ones])?)) * 1_000_000 + i64::from(micros))
}

/// Adds seconds to a text that begins like `2026-12-18 05:06`; None if it has another form or has seconds.
fn with_seconds(text: &str) -> Option<String> {
    const MINUTE_END: usize = "2026-12-18 05:06".len();
    let (minute, rest) = text.split_at_checked(MINUTE_END)?;
    (minute.as_bytes()[MINUTE_END - 3] == b':' && !rest.starts_with(':')).then(|| format!("{minute}:00{rest}"))
}

/// Replaces the comma in `05:06:07,123`, as ISO 8601 allows and logs have it, by a point; None if there is no comma.
fn with_point(text: &str) -> Option<String> {
    text.contains(',').then(|| text.replacen(',', ".", 1))
}

/// True if `text` is a count of units since 1970: digits that are no date without separators, such as `20261218` or `20261218050607`.
pub(crate) fn is_epoch_number(text: &str) -> bool {
    let digits = text.strip_prefix('-').unwrap_or(text);
    let is_date =
        || matches!(text.len(), 8 | 12 | 14) && matches!(&text[..2], "19" | "20") && date(&text[..8]).is_some();
    !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit()) && !is_date()
}

/// Reads a number as a DATE, in days since 1970.
pub(crate) fn date_of_number(text: &str) -> Result<i32, String> {
    let days = whole(text).filter(|days| DAYS.contains(days));
    days.ok_or_else(|| format!("{text} days since 1970 is not a date in the years 1 to 9999"))
}

/// Reads a number of `unit`s since 1970 as a TIMESTAMP, in microseconds.
pub(crate) fn timestamp_of_number(text: &str, unit: TimeUnit) -> Result<i64, String> {
    let timestamp = micros(text, unit).filter(|micros| TIMESTAMP_RANGE.contains(micros));
    timestamp.ok_or_else(|| {
        let units = [TimeUnit::Millisecond, TimeUnit::Microsecond, TimeUnit::Nanosecond];
        let likely = units.iter().zip([3, 6, 9]).find(|(unit, _)| micros(text, **unit).is_some_and(|at| at < 1 << 52));
        let advice = likely.map_or(String::new(), |(unit, precision)| {
            format!(": declare TIMESTAMP({precision}) if they are {}", plural(*unit))
        });
        format!("{text} {} since 1970 is not a time in the years 1 to 9999{advice}", plural(unit))
    })
}

/// Reads a number of `unit`s since midnight as a TIME, in microseconds.
pub(crate) fn time_of_number(text: &str, unit: TimeUnit) -> Result<i64, String> {
    let micros = micros(text, unit).filter(|micros| (0..DAY_MICROS).contains(micros));
    micros.ok_or_else(|| format!("{text} {} since midnight is not a time of day", plural(unit)))
}

fn plural(unit: TimeUnit) -> &'static str {
    match unit {
        TimeUnit::Second => "seconds",
        TimeUnit::Millisecond => "milliseconds",
        TimeUnit::Microsecond => "microseconds",
        TimeUnit::Nanosecond => "nanoseconds",
    }
}

/// Converts a number of `unit`s to microseconds, rounded down.
fn micros(text: &str, unit: TimeUnit) -> Option<i64> {
    let per_unit = match unit {
        TimeUnit::Second => 6,
        TimeUnit::Millisecond => 3,
        TimeUnit::Microsecond => 0,
        TimeUnit::Nanosecond => -3,
    };
    if let (Ok(number), 0..) = (text.parse::<i64>(), per_unit) {
        return number.checked_mul(10_i64.pow(per_unit as u32));
    }
    // three digits more, so that nothing is rounded into the next microsecond
    let (thousandths, _) = Digits::of(text)?.scaled(per_unit + 3)?;
    i64::try_from(thousandths.div_euclid(1000)).ok()
}

/// True for digits that a number would change: `02134`, `+4930123`.
pub(crate) fn is_code(text: &str) -> bool {
    matches!(text.strip_prefix('-').unwrap_or(text).as_bytes(), [b'+', ..] | [b'0', b'0'..=b'9', ..])
}

/// Refuses `text` for a column whose type `kind` is inferred, if reading would lose a part of it.
pub(crate) fn check_inferred(text: &str, kind: &DataType) -> Result<(), String> {
    let text = text.trim_ascii();
    let is_integer = kind.is_integer() || matches!(kind, DataType::Decimal128(_, 0));
    let has_fraction = || {
        text.contains(['.', 'e', 'E'])
            && Digits::of(text).and_then(|number| number.scaled(0)).is_some_and(|(_, exact)| !exact)
    };
    let fitting = match kind {
        DataType::Date32 if text.len() > DATE_BYTES && date(text).is_some() => "TIMESTAMP",
        _ if kind.is_numeric() && is_code(text) => "STRING",
        _ if is_integer && has_fraction() => "DOUBLE",
        _ => return Ok(()),
    };
    let inferred = type_name(kind);
    Err(format!(
        "'{text}' would change in the inferred type {inferred}: declare the column, as {fitting} to keep the value"
    ))
}

/// The error message for a `value` that has more digits, or a greater size, than the inferred type `kind`.
pub(crate) fn exceeds_inferred(value: &str, kind: &DataType) -> String {
    format!(
        "{value} does not fit the inferred type {}: declare the column, with a type that holds the value",
        type_name(kind)
    )
}

/// The error message for a `value` that is not of type `kind`, with advice on forms that are common elsewhere.
pub(crate) fn unreadable(value: &str, kind: &DataType) -> String {
    let digits = value.trim_matches(['\'', '"']);
    let advice = match kind {
        _ if !value.contains(|c: char| c.is_ascii_digit()) => "",
        DataType::Date32 => {
            ": dates are written 2026-12-31; for others declare a STRING and use to_date(…, 'dd.MM.yyyy')"
        }
        DataType::Timestamp(..) if digits.bytes().all(|byte| byte.is_ascii_digit()) => {
            ": for a number since 1970 declare a BIGINT and use to_timestamp_millis(…)"
        }
        DataType::Timestamp(..) => {
            ": times are written 2026-12-31 23:59:59; for others declare a STRING and use to_timestamp(…, 'dd.MM.yyyy HH:mm')"
        }
        kind if kind.is_numeric() && value.contains(',') => {
            ": a number has no comma; declare a STRING and use replace(…)"
        }
        _ => "",
    };
    format!("cannot read {value} as {}{advice}", type_name(kind))
}

/// The error message for a date or time in `column` that is too large to print. Arrow would write its own error in place of the value.
pub fn out_of_range(column: &ArrayRef) -> Option<String> {
    fn extreme<T: ArrowPrimitiveType>(column: &ArrayRef, is_printable: impl Fn(T::Native) -> bool) -> Option<T::Native>
    where
        T::Native: arrow::datatypes::ArrowNativeType,
    {
        let column = column.as_primitive::<T>();
        [min(column), max(column)].into_iter().flatten().find(|value| !is_printable(*value))
    }
    match column.data_type() {
        DataType::Date32 => extreme::<Date32Type>(column, |days| date32_to_datetime(days).is_some())
            .map(|days| format!("{days} days since 1970 are too many for a date")),
        DataType::Timestamp(TimeUnit::Microsecond, _) => {
            extreme::<TimestampMicrosecondType>(column, |micros| timestamp_us_to_datetime(micros).is_some())
                .map(|micros| format!("{micros} microseconds since 1970 are too many for a timestamp"))
        }
        DataType::Time64(TimeUnit::Microsecond) => {
            extreme::<Time64MicrosecondType>(column, |micros| (0..DAY_MICROS).contains(&micros))
                .map(|micros| format!("{micros} microseconds since midnight is not a time of day"))
        }
        DataType::Struct(_) => column.as_struct().columns().iter().find_map(out_of_range),
        DataType::List(_) => out_of_range(column.as_list::<i32>().values()),
        DataType::LargeList(_) => out_of_range(column.as_list::<i64>().values()),
        DataType::FixedSizeList(..) => out_of_range(column.as_fixed_size_list().values()),
        DataType::Dictionary(..) => out_of_range(column.as_any_dictionary().values()),
        DataType::Map(..) => column.as_map().entries().columns().iter().find_map(out_of_range),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_forms_are_parsed_like_all_others() {
        let utc: Tz = "+00:00".parse().unwrap();
        for day in ["0001-01-01", "1969-12-31", "2024-02-29", "9999-12-31"] {
            for time in [" 00:00:00", "T23:59:59.5", " 12:00:01.000001", "T05:06:07.123"] {
                let text = format!("{day}{time}");
                let expected = string_to_datetime(&utc, &text).unwrap().timestamp_micros();
                assert_eq!(usual_timestamp(text.as_bytes(), &LastMinute::default()), Some(expected), "{text}");
            }
        }
        for text in ["2023-02-29 00:00:00", "2024-01-01 24:00:00", "2024-01-01 00:00:00.", "2024-01-01 00:00:0x"] {
            assert_eq!(usual_timestamp(text.as_bytes(), &LastMinute::default()), None, "{text}");
        }
        for text in ["0", "-0.5", "12.", "007.25", "999999999999999999", "-1.23456"] {
            for scale in [5, 6, 18] {
                let expected = Digits::of(text).unwrap().scaled(scale.into()).unwrap().0;
                assert_eq!(short_decimal(text.as_bytes(), scale), Some(expected), "{text}");
            }
        }
    }

    #[test]
    fn decimals_are_parsed_like_cast() {
        let check = |text: &str, expected: Option<i128>| assert_eq!(decimal(text, 10, 2), expected, "{text}");
        check("10.999", Some(1100));
        check("0.005", Some(1));
        check("-0.005", Some(-1));
        check("0.0049999", Some(0));
        check("0.0005", Some(0));
        check("12", Some(1200));
        check("1.5e3", Some(150_000));
        check("125e-3", Some(13));
        check("5e-3", Some(1));
        check("9e-9", Some(0));
        check("0e99", Some(0));
        check("99999999.99", Some(9_999_999_999));
        check("99999999.995", None);
        check("1e300", None);
        check("1e99999999999999999999", None);
        for text in ["", "-", ".", "1.2.3", "1,5", "e5", "NaN", "1e"] {
            check(text, None);
        }
        assert_eq!(decimal("0.99999999999999999999999999999999999999", 38, 38), Some(10_i128.pow(38) - 1));
        assert_eq!(decimal("0.10000000000000000000000000000000000000000000000001", 38, 1), Some(1));
    }

    #[test]
    fn integers_are_never_truncated() {
        let check = |text: &str, expected: Option<i128>| assert_eq!(whole::<i128>(text), expected, "{text}");
        check("17", Some(17));
        check("2.0", Some(2));
        check("2E1", Some(20));
        check("-9223372036854775809", Some(-9_223_372_036_854_775_809));
        check("2.75", None);
        check("1e-1", None);
        assert_eq!((whole::<i8>("127"), whole::<i8>("128"), whole::<u8>("-1")), (Some(127), None, None));
    }

    #[test]
    fn float_overflow_is_an_error() {
        assert_eq!((real::<f64>(" 1.5e3"), real::<f64>("-Infinity")), (Some(1500.0), Some(f64::NEG_INFINITY)));
        assert!(real::<f64>("nan").is_some_and(f64::is_nan));
        assert_eq!((real::<f64>("1e999"), real::<f32>("1e39"), real::<f64>("1,5")), (None, None, None));
    }

    #[test]
    fn booleans_accept_common_literals() {
        for (yes, no) in [("true", "FALSE"), ("t", "f"), ("1", "0"), ("Yes", "no"), ("on", "off")] {
            assert_eq!((boolean(yes), boolean(no)), (Some(true), Some(false)));
        }
        assert_eq!((boolean("2"), boolean("")), (None, None));
    }

    #[test]
    fn dates_ignore_the_time_zone() {
        for text in ["2026-01-01", "20260101", " 2026-1-1 ", "2026-01-01 00:30", "2026-01-01T00:30:00+02:00"] {
            assert_eq!(date(text), Some(20_454), "{text}");
        }
        for text in ["01.01.2026", "2026-13-01", "2026-01-01 soon", "+12026-01-01", "2026", "0000-00-00"] {
            assert_eq!(date(text), None, "{text}");
        }
    }

    #[test]
    fn numeric_times_use_their_unit() {
        let micros = 1_767_261_600_123_000;
        assert_eq!(timestamp_of_number("1767261600123", TimeUnit::Millisecond), Ok(micros));
        assert_eq!(timestamp_of_number("1767261600.123", TimeUnit::Second), Ok(micros));
        assert_eq!(timestamp_of_number("1767261600123000999", TimeUnit::Nanosecond), Ok(micros));
        assert_eq!(timestamp_of_number("-1", TimeUnit::Nanosecond), Ok(-1));
        let wrong = timestamp_of_number("1767261600123000", TimeUnit::Millisecond).unwrap_err();
        let expected = "1767261600123000 milliseconds since 1970 is not a time in the years 1 to 9999";
        assert_eq!(wrong, format!("{expected}: declare TIMESTAMP(6) if they are microseconds"));
        assert!(timestamp_of_number("1e300", TimeUnit::Second).is_err_and(|wrong| wrong.ends_with("9999")));
        assert_eq!(date_of_number("20440"), Ok(20_440));
        assert!(date_of_number("20251218").is_err() && date_of_number("1766034367").is_err());
        assert_eq!(time_of_number("3600", TimeUnit::Second), Ok(3_600_000_000));
        assert!(time_of_number("86400", TimeUnit::Second).is_err());
    }

    #[test]
    fn seconds_may_be_missing() {
        let utc = Zone::named(None).unwrap();
        for text in ["2026-12-18 05:06", "2026-12-18T05:06Z", "2026-12-18T07:06+02:00", "2026-12-18 05:06:00"] {
            assert_eq!(timestamp(text, &utc), Some(1_797_570_360_000_000), "{text}");
        }
        for text in ["2026-12-18 05", "2026-12-18 05:6", "2026-12-18 05:061", "20261218"] {
            assert_eq!(timestamp(text, &utc), None, "{text}");
        }
        assert_eq!((time("05:06"), time("05:06:07.5Z")), (Some(18_360_000_000), Some(18_367_500_000)));
        assert_eq!((time("506"), time("24:00")), (None, None));
    }
}
