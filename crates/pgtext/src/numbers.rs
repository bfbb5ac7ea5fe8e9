//! Numbers as text.

use std::fmt::{Display, LowerExp};

/// The scale that PostgreSQL gives to a quotient between 0.0001 and 1.
pub const FRACTION_SCALE: i8 = 20;

/// The `digits` of a decimal of 256 bits, without the zeros after [`FRACTION_SCALE`] places. Its column has those places only for the sake
/// of very small values.
pub fn trim_places(digits: &str) -> &str {
    let Some(point) = digits.find('.') else { return digits };
    let kept = digits.trim_end_matches('0').len().max(point + 1 + FRACTION_SCALE as usize);
    digits.get(..kept).unwrap_or(digits)
}

/// The shortest text that is read as `number`, with an exponent if it has more than `digits` before the point.
pub fn format_float(number: impl Display + LowerExp, digits: u32) -> String {
    let scientific = format!("{number:e}");
    let Some((mantissa, exponent)) = scientific.split_once('e') else { return scientific.replace("inf", "Infinity") };
    match exponent.parse::<i64>() {
        Ok(exponent) if !(-4..digits.into()).contains(&exponent) => format!("{mantissa}e{exponent:+03}"),
        _ => number.to_string(),
    }
}
