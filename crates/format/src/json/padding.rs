//! Reads short values in whole words, together with the bytes that follow them in their batch of records.

use crate::scalars::POWERS_OF_TEN;
use crate::swar::{equal_bytes, parse_digits};

/// The text that values are slices of. Values from elsewhere get no padding, and are only slower to read.
#[derive(Clone, Copy, Default)]
pub(crate) struct Padding<'a>(pub &'a str);

impl<'a> Padding<'a> {
    /// `value` and the text after it.
    #[inline(always)]
    pub fn text(self, value: &'a str) -> &'a str {
        self.0.get(self.offset_of(value)..).filter(|rest| rest.len() >= value.len()).unwrap_or(value)
    }

    /// As [`Padding::text`], without the check of a character boundary.
    #[inline(always)]
    pub fn bytes(self, value: &'a str) -> &'a [u8] {
        let rest = self.0.as_bytes().get(self.offset_of(value)..);
        rest.filter(|rest| rest.len() >= value.len()).unwrap_or(value.as_bytes())
    }

    #[inline(always)]
    fn offset_of(self, value: &str) -> usize {
        value.as_ptr().addr().wrapping_sub(self.0.as_ptr().addr())
    }

    /// Parses an integer of up to 16 digits. None if `value` has another form or too little padding.
    #[inline(always)]
    pub fn integer(self, value: &'a str) -> Option<i64> {
        let (sign, bytes, length) = self.split_sign(value)?;
        let number = match length {
            1..=8 => parse_digits(word(bytes)?, length)?,
            9..=16 => {
                parse_digits(word(bytes)?, length - 8)? * 100_000_000 + parse_digits(word(&bytes[length - 8..])?, 8)?
            }
            _ => return None,
        };
        Some(sign * number as i64)
    }

    /// Parses a DECIMAL of up to 8 characters after its sign that needs no rounding. None if `value` has another form or too little padding.
    #[inline(always)]
    pub fn decimal(self, value: &'a str, scale: i8) -> Option<i128> {
        let (sign, bytes, length @ 1..=8) = self.split_sign(value)? else { return None };
        let chunk = word(bytes)?;
        let whole = (equal_bytes(chunk, b'.').trailing_zeros() as usize / 8).min(length);
        if whole == 0 {
            return None;
        }
        let decimals = length.saturating_sub(whole + 1);
        let before_point = u64::MAX >> (64 - 8 * whole);
        let number = parse_digits((chunk & before_point) | ((chunk >> 8) & !before_point), whole + decimals)?;
        let zeros = usize::try_from(scale).ok()?.checked_sub(decimals).filter(|zeros| *zeros <= 18)?;
        Some(i128::from(sign * number as i64) * i128::from(POWERS_OF_TEN[zeros] as i64))
    }

    /// The sign of `value`, the padded bytes after it, and how many of them belong to `value`.
    #[inline(always)]
    fn split_sign(self, value: &'a str) -> Option<(i64, &'a [u8], usize)> {
        let minus = usize::from(*value.as_bytes().first()? == b'-');
        Some((1 - 2 * minus as i64, self.bytes(value).get(minus..)?, value.len() - minus))
    }
}

#[inline(always)]
fn word(bytes: &[u8]) -> Option<u64> {
    bytes.first_chunk().copied().map(u64::from_le_bytes)
}
