//! Numbers and times that are wrapped in a JSON object, which says how they are encoded.
//!
//! - `{"$numberLong": "5"}`, `{"$date": "2026-12-18T05:06:07Z"}`: MongoDB's extended JSON.
//! - `{"scale": 2, "value": "BNI="}`: Debezium's form of an Oracle NUMBER that is declared without a scale.

use super::{is_string, scalar};
use crate::json::by_name::ValuesByName;
use crate::json_scan::{Scanner, unquoted};
use arrow::datatypes::{Decimal256Type, DecimalType, i256};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use std::borrow::Cow;

/// The values of the fields `names` of `object`; None if it has other fields.
fn fields<'a, const N: usize>(object: &'a str, names: [&str; N]) -> Option<[Option<&'a str>; N]> {
    let mut fields = ValuesByName::new(names.into_iter(), 1);
    let read = Scanner::new(object).object(|name, value| match fields.take(0, name, value) {
        true => Ok(()),
        false => Err("it is another object".into()),
    });
    read.ok()?;
    Some(std::array::from_fn(|field| fields.values[field][0]))
}

/// The number in `object`, as text; None if it is not a wrapped number.
pub(super) fn number(object: &str) -> Option<Cow<'_, str>> {
    let names = ["scale", "value", "$numberLong", "$numberInt", "$numberDouble", "$numberDecimal"];
    match fields(object, names)? {
        [Some(scale), Some(value), None, None, None, None] => unscaled(value, scale.parse().ok()?).map(Cow::Owned),
        [None, None, numbers @ ..] => scalar(numbers.into_iter().flatten().next()?),
        _ => None,
    }
}

/// The time in `value`, if that has the form `{"$date": …}`: a string in quotes, or a number of milliseconds since 1970.
pub(super) fn date(value: &str) -> Option<Cow<'_, str>> {
    if !value.starts_with('{') {
        return None;
    }
    let [date] = fields(value, ["$date"])?;
    date.and_then(|date| if date.starts_with('{') { number(date) } else { Some(Cow::Borrowed(date)) })
}

/// Decodes a decimal number as Kafka Connect writes it, for a parser of numbers. `string` is the unscaled value.
pub(super) fn unscaled(string: &str, scale: i32) -> Option<String> {
    Some(format!("{}e{}", integer(string)?.to_i128()?, -i64::from(scale)))
}

/// As [`unscaled`], for people: `12.30`.
pub(super) fn unscaled_text(string: &str, scale: i8) -> Option<String> {
    Some(Decimal256Type::format_decimal(integer(string)?, u8::MAX, scale))
}

/// As [`unscaled_text`], for an `object` that has the scale, too.
pub(super) fn variable_scale_text(object: &str) -> Option<String> {
    let [scale, value] = fields(object, ["scale", "value"])?;
    unscaled_text(value?, scale?.parse().ok()?)
}

/// Decodes `string`, which is in quotes: a signed big-endian integer in base64.
fn integer(string: &str) -> Option<i256> {
    let text = unquoted(Some(string).filter(|string| is_string(string))?).ok()?;
    let bytes = BASE64_STANDARD.decode(text.as_bytes()).ok().filter(|bytes| (1..=32).contains(&bytes.len()))?;
    let mut whole = if bytes[0] & 0x80 == 0 { [0; 32] } else { [0xff; 32] };
    whole[32 - bytes.len()..].copy_from_slice(&bytes);
    Some(i256::from_be_bytes(whole))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrapped_numbers_are_parsed() {
        let check = |object: &str, expected: Option<&str>| assert_eq!(number(object).as_deref(), expected, "{object}");
        check(r#"{"$numberLong": "5"}"#, Some("5"));
        check(r#"{"$numberDouble": "-Infinity"}"#, Some("-Infinity"));
        check(r#"{"scale": 2, "value": "BNI="}"#, Some("1234e-2"));
        check(r#"{"value": "/w==", "scale": 0}"#, Some("-1e0"));
        for other in [r#"{"n": 5}"#, r#"{"scale": 2}"#, r#"{"value": 5, "scale": 2}"#, "{}", r#"{"$numberLong": [5]}"#]
        {
            check(other, None);
        }
    }

    #[test]
    fn wrapped_times_are_parsed() {
        let check = |value: &str, expected: Option<&str>| assert_eq!(date(value).as_deref(), expected, "{value}");
        check(r#"{"$date": "2026-12-18T05:06:07Z"}"#, Some(r#""2026-12-18T05:06:07Z""#));
        check(r#"{"$date": {"$numberLong": "1766034367000"}}"#, Some("1766034367000"));
        check(r#"{"$date": 5}"#, Some("5"));
        for other in [r#"{"$date": null}"#, r#"{"date": 5}"#, "5", "{}"] {
            check(other, None);
        }
    }
}
