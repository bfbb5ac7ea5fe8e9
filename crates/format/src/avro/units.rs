//! The unit of a time in a bare Avro record, in Flink's dialect and without the option `avro.dialect`.
//!
//! Flink and this release write milliseconds. The releases up to f470350 wrote microseconds, and a record does not say which it has.
//! A number is taken for one unit only if it is no likely time in the other; otherwise its record is bad.

use crate::avro::input::Corrupt;
use crate::warn_once;
use std::ops::{Range, RangeInclusive};

const DAY_MS: i64 = 86_400_000;

/// The years 1 to 9999, which are all that SQL has.
const POSSIBLE_MS: Range<i64> = -62_135_596_800_000..253_402_300_800_000;

/// The years 1900 to 2100. As microseconds, these numbers are within seven weeks of 1970-01-01.
const LIKELY_MS: RangeInclusive<i64> = -2_208_988_800_000..=4_133_980_799_999;

const AMBIGUOUS: Corrupt = "a timestamp may be in milliseconds, or in microseconds: \
    set 'avro.dialect' to 'flink' for the first, or to 'highwater' for the second";

/// Converts the numbers of one column to microseconds.
#[derive(Clone)]
pub(crate) struct UnitGuess {
    is_timestamp: bool,
    has_warned: bool,
}

impl UnitGuess {
    /// For timestamps, or else for times of day.
    pub(crate) fn new(is_timestamp: bool) -> Self {
        UnitGuess { is_timestamp, has_warned: false }
    }

    pub(crate) fn micros(&mut self, number: i64) -> Result<i64, Corrupt> {
        let possible = if self.is_timestamp { POSSIBLE_MS } else { 0..DAY_MS };
        if !possible.contains(&number) {
            if !std::mem::replace(&mut self.has_warned, true) {
                let what =
                    "records of Avro have microseconds, whose times near 1970-01-01 or midnight pass for milliseconds";
                warn_once(format!("{what}: read them with 'avro.dialect' = 'highwater'"));
            }
            return Ok(number);
        }
        // the first and the last day stand for "always" and "never"
        let is_bound = number < possible.start + DAY_MS || number >= possible.end - DAY_MS;
        if is_bound || LIKELY_MS.contains(&number) { Ok(number * 1000) } else { Err(AMBIGUOUS) }
    }
}
