//! Reads times by a pattern of letters, as Java's two readers do.

use super::{DAYS, MONTHS, Name, Number, Part, Pattern, Style};
use chrono::{Datelike, Days, Duration, NaiveDate, NaiveDateTime, NaiveTime};
use datafusion_common::{Result, exec_err};

/// The strictness of parsing.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum ParseMode {
    /// Java's `SimpleDateFormat`: numbers of any length, months and days that overflow into the next ones, any text behind. The offset
    /// from UTC is taken into account.
    Lenient,
    /// Java's `DateTimeFormatter`: as many digits as letters, and nothing behind. Sections in brackets may be missing. The result is the
    /// local time as it is written; the offset from UTC is not taken into account.
    Exact,
}

/// A pattern that times can be read by.
#[derive(Debug)]
pub(crate) struct Reader {
    parts: Vec<Part>,
    parse_mode: ParseMode,
}

/// The parts of a time that a text has.
#[derive(Debug, Clone, Copy, Default)]
struct ParsedFields {
    year: Option<i64>,
    month: Option<i64>,
    day: Option<i64>,
    day_of_year: Option<i64>,
    /// Monday is 0.
    weekday: Option<usize>,
    hour: Option<i64>,
    hour_of_12: Option<i64>,
    is_pm: Option<bool>,
    minute: Option<i64>,
    second: Option<i64>,
    nanos: Option<i64>,
    /// Seconds to the east of UTC.
    offset: Option<i64>,
}

/// The first year that two digits mean in the 20th century. Java takes the century from 80 years before today to 20 after; as functions do
/// not read the clock, today is fixed to 2026 here.
const LENIENT_1900S: i64 = 46;

/// The longest number that fits into 64 bits.
const DIGITS_MAX: usize = 18;

impl Reader {
    pub fn new(pattern: &str, parse_mode: ParseMode) -> Result<Self> {
        let Pattern(parts) = Pattern::read(pattern, Style::Letters)?;
        let unreadable = |part: &&Part| match part {
            Part::Number(number, _) => number.place(&mut ParsedFields::default()).is_none(),
            Part::Quarter | Part::Name(Name { letters: Some(1), .. }) => true,
            _ => false,
        };
        match parts.iter().find(unreadable) {
            Some(_) => {
                exec_err!(
                    "the pattern '{pattern}' cannot be used to parse a time: use the letters y M d D H h a m s S E X"
                )
            }
            None => Ok(Reader { parts, parse_mode }),
        }
    }

    /// The time in `text`. None if the text does not follow the pattern. Parts that the pattern lacks are those of 1970-01-01 00:00:00.
    pub fn read(&self, text: &str) -> Option<NaiveDateTime> {
        let (rest, found) = self.section(0, text, ParsedFields::default())?;
        match self.parse_mode {
            ParseMode::Lenient => found.normalized(),
            ParseMode::Exact if rest.is_empty() => found.checked(),
            ParseMode::Exact => None,
        }
    }

    /// The offset from UTC in `text`, in seconds. None if it has none, or does not follow the pattern.
    pub fn offset(&self, text: &str) -> Option<i64> {
        self.parts.iter().find(|part| matches!(part, Part::Offset { .. }))?;
        self.section(0, text, ParsedFields::default())?.1.offset
    }

    /// Reads the parts from number `at` on, up to the end of the section that they are in. Returns the remaining text.
    fn section<'t>(
        &self,
        mut at: usize,
        mut text: &'t str,
        mut found: ParsedFields,
    ) -> Option<(&'t str, ParsedFields)> {
        while let Some(part) = self.parts.get(at) {
            match part {
                Part::Optional(true) if self.parse_mode == ParseMode::Exact => {
                    if let Some(parsed) = self.section(at + 1, text, found) {
                        (text, found) = parsed;
                    }
                    at = self.end_of_section(at);
                }
                Part::Optional(false) if self.parse_mode == ParseMode::Exact => return Some((text, found)),
                _ => text = self.part(at, text, &mut found)?,
            }
            at += 1;
        }
        Some((text, found))
    }

    /// The number of the bracket that closes the one at `start`.
    fn end_of_section(&self, start: usize) -> usize {
        let mut open = 0;
        let closes = |part: &Part| {
            open += match part {
                Part::Optional(true) => 1,
                Part::Optional(false) => -1,
                _ => 0,
            };
            open == 0
        };
        self.parts[start..].iter().position(closes).map_or(self.parts.len(), |length| start + length)
    }

    /// Reads part `at` from the start of `text` into `found`. Returns the text after it.
    fn part<'t>(&self, at: usize, text: &'t str, found: &mut ParsedFields) -> Option<&'t str> {
        let lenient = self.parse_mode == ParseMode::Lenient;
        match &self.parts[at] {
            Part::Text(plain) => text.strip_prefix(plain.as_str()),
            // a lenient pattern has no optional sections: brackets are characters
            Part::Optional(starts) => text.strip_prefix(if *starts { '[' } else { ']' }),
            Part::Number(number, digits) => {
                let (value, rest) = self.number(at, *digits, text)?;
                let value = match number {
                    Number::YearEnd(_) if text.len() - rest.len() != 2 => value,
                    Number::YearEnd(_) if lenient && value >= LENIENT_1900S => value + 1900,
                    Number::YearEnd(_) => value + 2000,
                    Number::HourFrom1 => value % 24,
                    Number::HourOf12 => value % 12,
                    _ => value,
                };
                *number.place(found)? = Some(value);
                Some(rest)
            }
            Part::Fraction(_) if lenient => {
                let (millis, rest) = self.number(at, DIGITS_MAX, text)?;
                found.nanos = Some(millis.checked_mul(1_000_000)?);
                Some(rest)
            }
            Part::Fraction(digits) => {
                let (value, rest) = number(text, *digits, *digits)?;
                let scale = u32::try_from(*digits).ok()?;
                found.nanos = Some(match scale {
                    0..=9 => value * 10_i64.pow(9 - scale),
                    _ => value / 10_i64.checked_pow(scale - 9)?,
                });
                Some(rest)
            }
            Part::Name(Name { day, letters, .. }) => {
                let (index, rest) = name(text, if *day { &DAYS } else { &MONTHS }, *letters, lenient)?;
                match day {
                    true => found.weekday = Some(index),
                    false => found.month = Some(index as i64 + 1),
                }
                Some(rest)
            }
            Part::Half(..) => {
                let half = text.get(..2)?;
                found.is_pm = Some(match half {
                    "AM" => false,
                    "PM" => true,
                    _ if lenient && half.eq_ignore_ascii_case("AM") => false,
                    _ if lenient && half.eq_ignore_ascii_case("PM") => true,
                    _ => return None,
                });
                Some(&text[2..])
            }
            Part::Offset { z, .. } => {
                let (seconds, rest) = offset(text, *z)?;
                found.offset = Some(seconds);
                Some(rest)
            }
            Part::Quarter | Part::Ordinal(..) | Part::ShortOffset => None,
        }
    }

    /// Reads the number of part `at`, which has `digits` letters.
    fn number<'t>(&self, at: usize, digits: usize, text: &'t str) -> Option<(i64, &'t str)> {
        let numeric = |part: &&Part| matches!(part, Part::Number(..) | Part::Fraction(_));
        let followed = self.parts.get(at + 1).as_ref().is_some_and(numeric);
        match self.parse_mode {
            ParseMode::Lenient => {
                number(text.trim_start_matches([' ', '\t']), 1, if followed { digits } else { DIGITS_MAX })
            }
            // a single letter takes all digits but those that the numbers right after it need
            ParseMode::Exact if digits == 1 => {
                let next = self.parts[at + 1..].iter().take_while(numeric);
                let taken: usize =
                    next.map(|part| if let Part::Number(_, n) | Part::Fraction(n) = part { *n } else { 0 }).sum();
                let available = text.bytes().take_while(u8::is_ascii_digit).count();
                number(text, 1, available.saturating_sub(taken).clamp(1, DIGITS_MAX))
            }
            ParseMode::Exact => number(text, digits, digits),
        }
    }
}

/// Reads a number of `least` to `most` digits.
fn number(text: &str, least: usize, most: usize) -> Option<(i64, &str)> {
    let digits = text.bytes().take(most).take_while(u8::is_ascii_digit).count();
    let value = match digits {
        _ if digits < least => return None,
        0 => 0,
        _ => text[..digits].parse().ok()?,
    };
    Some((value, &text[digits..]))
}

/// Finds which of `names` the text begins with, whole or cut to `letters`.
fn name<'t>(text: &'t str, names: &[&str], letters: Option<usize>, lenient: bool) -> Option<(usize, &'t str)> {
    let starts = |name: &str| {
        let start = text.get(..name.len())?;
        (start == name || lenient && start.eq_ignore_ascii_case(name)).then(|| &text[name.len()..])
    };
    let find = |letters: Option<usize>| {
        let each = names.iter().enumerate();
        each.filter_map(|(index, name)| Some((index, starts(&name[..letters.unwrap_or(name.len())])?))).next()
    };
    match lenient {
        true => find(None).or_else(|| find(Some(3))),
        false => find(letters),
    }
}

/// Reads an offset from UTC such as `+02:00`, `+0200`, `+02` or, with `z`, `Z`. In seconds.
fn offset(text: &str, z: bool) -> Option<(i64, &str)> {
    if let Some(rest) = text.strip_prefix('Z').filter(|_| z) {
        return Some((0, rest));
    }
    let (sign, rest) = match text.split_at_checked(1)? {
        ("+", rest) => (1, rest),
        ("-", rest) => (-1, rest),
        _ => return None,
    };
    let (hours, rest) = number(rest, 2, 2)?;
    let (minutes, rest) = number(rest.strip_prefix(':').unwrap_or(rest), 2, 2).unwrap_or((0, rest));
    (hours < 24 && minutes < 60).then_some((sign * (hours * 3600 + minutes * 60), rest))
}

impl Number {
    /// The field of `found` that holds a number of this kind. None if times cannot be parsed from such numbers.
    fn place(self, found: &mut ParsedFields) -> Option<&mut Option<i64>> {
        Some(match self {
            Number::Year | Number::YearEnd(_) => &mut found.year,
            Number::Month => &mut found.month,
            Number::DayOfMonth => &mut found.day,
            Number::DayOfYear => &mut found.day_of_year,
            Number::Hour | Number::HourFrom1 => &mut found.hour,
            Number::HourOf12 | Number::HourFrom0Of12 => &mut found.hour_of_12,
            Number::Minute => &mut found.minute,
            Number::Second => &mut found.second,
            Number::Nano => &mut found.nanos,
            _ => return None,
        })
    }
}

impl ParsedFields {
    /// The hour of the day. `otherwise` is the half of the day that an hour of twelve belongs to without AM and PM.
    fn hour(&self, otherwise: Option<bool>) -> i64 {
        let of_12 = || Some(self.hour_of_12? + if self.is_pm.or(otherwise)? { 12 } else { 0 });
        self.hour.or_else(of_12).unwrap_or_default()
    }

    /// The instant in UTC. Parts that are too large are carried over: 30 February is 2 March.
    fn normalized(self) -> Option<NaiveDateTime> {
        let months = self.month.unwrap_or(1).checked_sub(1)?;
        let year = self.year.unwrap_or(1970).checked_add(months.div_euclid(12))?;
        let first = match self.day_of_year {
            Some(_) => NaiveDate::from_ymd_opt(i32::try_from(year).ok()?, 1, 1)?,
            None => NaiveDate::from_ymd_opt(i32::try_from(year).ok()?, months.rem_euclid(12) as u32 + 1, 1)?,
        };
        let days = self.day_of_year.or(self.day).unwrap_or(1).checked_sub(1)?;
        let parts = [
            Duration::try_days(days)?,
            Duration::try_hours(self.hour(Some(false)))?,
            Duration::try_minutes(self.minute.unwrap_or_default())?,
            Duration::try_seconds(self.second.unwrap_or_default())?,
            Duration::nanoseconds(self.nanos.unwrap_or_default()),
            Duration::try_seconds(-self.offset.unwrap_or_default())?,
        ];
        parts.into_iter().try_fold(first.and_time(NaiveTime::MIN), NaiveDateTime::checked_add_signed)
    }

    /// The local time, if it exists. The 29th to 31st of shorter months are their last day, and 24:00 is the next day's 00:00.
    /// An hour of twelve without AM or PM is none, as in Java.
    fn checked(self) -> Option<NaiveDateTime> {
        let part =
            |value: Option<i64>, otherwise: u32| value.map_or(Some(otherwise), |value| u32::try_from(value).ok());
        let year = i32::try_from(self.year.unwrap_or(1970)).ok()?;
        let date = match self.day_of_year {
            Some(day) => NaiveDate::from_yo_opt(year, u32::try_from(day).ok()?)?,
            None => {
                let first = NaiveDate::from_ymd_opt(year, part(self.month, 1)?, 1)?;
                match part(self.day, 1)? {
                    day @ 1..=31 => first.with_day(day.min(first.num_days_in_month().into()))?,
                    _ => return None,
                }
            }
        };
        if self.weekday.is_some_and(|weekday| date.weekday().num_days_from_monday() as usize != weekday) {
            return None;
        }
        let (minute, second, nanos) = (part(self.minute, 0)?, part(self.second, 0)?, part(self.nanos, 0)?);
        match self.hour(None) {
            24 if minute == 0 && second == 0 && nanos == 0 => date.checked_add_days(Days::new(1))?.and_hms_opt(0, 0, 0),
            hour => date.and_hms_nano_opt(u32::try_from(hour).ok()?, minute, second, nanos),
        }
    }
}

/// Reads `yyyy-MM-dd`, followed or not by ` HH:mm:ss` and a fraction. All numbers but the year may have a single digit.
pub(crate) fn plain_time(text: &str) -> Option<NaiveDateTime> {
    let short = |text, before: char| number(str::strip_prefix(text, before)?, 1, 2);
    let (year, rest) = number(text, 4, 4)?;
    let (month, rest) = short(rest, '-')?;
    let (day, rest) = short(rest, '-')?;
    let mut found = ParsedFields { year: Some(year), month: Some(month), day: Some(day), ..ParsedFields::default() };
    if !rest.is_empty() {
        let (hour, rest) = short(rest, ' ')?;
        let (minute, rest) = short(rest, ':')?;
        let (second, rest) = short(rest, ':')?;
        (found.hour, found.minute, found.second) = (Some(hour), Some(minute), Some(second));
        if !rest.is_empty() {
            let digits = rest.strip_prefix('.').filter(|digits| digits.len() <= 9)?;
            let (fraction, "") = number(digits, 0, 9)? else { return None };
            found.nanos = Some(fraction * 10_i64.pow(9 - digits.len() as u32));
        }
    }
    found.checked()
}
