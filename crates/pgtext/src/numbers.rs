//! Floating-point numbers as text.

use std::fmt::{Display, LowerExp};

/// The shortest text that is read as `number`, with an exponent if it has more than `digits` before the point.
pub fn format_float(number: impl Display + LowerExp, digits: u32) -> String {
    let scientific = format!("{number:e}");
    let Some((mantissa, exponent)) = scientific.split_once('e') else { return scientific.replace("inf", "Infinity") };
    match exponent.parse::<i64>() {
        Ok(exponent) if !(-4..digits.into()).contains(&exponent) => format!("{mantissa}e{exponent:+03}"),
        _ => number.to_string(),
    }
}
