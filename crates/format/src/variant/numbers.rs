//! JSON numbers as text, with any number of digits.

/// A number is written without an exponent if that takes at most this many zeros.
const ZEROS_MAX: i64 = 40;

/// True if `text` is a number in JSON's grammar.
#[inline]
pub(crate) fn is_number(text: &[u8]) -> bool {
    fn skip_digits(text: &[u8]) -> Option<&[u8]> {
        let count = text.iter().take_while(|byte| byte.is_ascii_digit()).count();
        (count > 0).then(|| &text[count..])
    }
    let unsigned = text.strip_prefix(b"-").unwrap_or(text);
    let mut rest = unsigned.strip_prefix(b"0").or_else(|| skip_digits(unsigned));
    if let Some([b'.', fraction @ ..]) = rest {
        rest = skip_digits(fraction);
    }
    if let Some([b'e' | b'E', b'+' | b'-', exponent @ ..] | [b'e' | b'E', exponent @ ..]) = rest {
        rest = skip_digits(exponent);
    }
    rest.is_some_and(<[u8]>::is_empty)
}

/// The one text of all numbers that equal `number`: `1.50` and `15e-1` give `1.5`. None for other texts, and for an exponent beyond 32 bits.
pub fn canonical_number(number: &str) -> Option<String> {
    if !is_number(number.as_bytes()) {
        return None;
    }
    let (sign, unsigned) = number.split_at(usize::from(number.starts_with('-')));
    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let all = [whole, fraction].concat();
    let significant = all.trim_start_matches('0');
    let digits = significant.trim_end_matches('0');
    // the number of digits before the decimal point, and that of the zeros among them that follow `digits`
    let point = i64::from(exponent.parse::<i32>().ok()?) + significant.len() as i64 - fraction.len() as i64;
    let zeros = point - digits.len() as i64;
    Some(if digits.is_empty() {
        "0".to_owned()
    } else if zeros > ZEROS_MAX || point < -ZEROS_MAX {
        format!("{sign}{digits}e{zeros}")
    } else if zeros >= 0 {
        format!("{sign}{digits}{}", "0".repeat(zeros as usize))
    } else if point > 0 {
        format!("{sign}{}.{}", &digits[..point as usize], &digits[point as usize..])
    } else {
        format!("{sign}0.{}{digits}", "0".repeat(-point as usize))
    })
}
