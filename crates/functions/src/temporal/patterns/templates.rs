//! PostgreSQL's templates in a time zone: `to_timestamp` and `to_date` read times by them, and `to_char` writes times and intervals.

use super::{Case, DAYS, MONTHS, Name, Number, Part, reader, template};
use crate::arguments::{coerce_arguments, texts, try_by_row, zones};
use crate::rowwise::Rowwise;
use crate::temporal::spans::naive;
use crate::temporal::times::INTERVAL;
use crate::temporal::units::{DAY, HOUR, MINUTE, SECOND, instant_type, micros_of, times_of};
use arrow::array::{Array, ArrayRef, AsArray, StringArray};
use arrow::datatypes::DataType::{self, Date32, Utf8};
use arrow::datatypes::{IntervalMonthDayNano, IntervalMonthDayNanoType};
use chrono::{NaiveDate, NaiveTime, Weekday};
use datafusion_common::{Result, exec_datafusion_err, exec_err};
use datafusion_expr::{Expr, ScalarUDF, lit};
use highwater_pgtext::Zone;
use std::fmt::Write;
use std::sync::Arc;

/// Words of PostgreSQL that are refused, so that they do not pass for plain text.
const UNSUPPORTED: [&str; 7] = ["IDDD", "Y,YYY", "RM", "BC", "AD", "B.C.", "A.D."];

/// `date_by_template(text, template, zone)` and `timestamp_by_template(text, template, zone)`.
pub(crate) fn hidden(name: &str) -> Option<Arc<ScalarUDF>> {
    let function = match name {
        "date_by_template" => Rowwise::new(
            "date_by_template",
            |given| coerce_arguments("to_date", given, &[Utf8, Utf8, Utf8], 0, Date32),
            read_times,
        ),
        "timestamp_by_template" => Rowwise::new(
            "timestamp_by_template",
            |given| coerce_arguments("to_timestamp", given, &[Utf8, Utf8, Utf8], 0, instant_type()),
            read_times,
        ),
        _ => return None,
    };
    Some(function.planned())
}

/// True unless `pattern` reads a date in one of the other notations: with `%`, or with Java's letters.
pub fn is_template(pattern: &str) -> bool {
    let Some(specifiers) = reader(pattern) else { return !pattern.contains('%') };
    let has = |any: &[&str]| any.iter().any(|specifier| specifiers.contains(specifier));
    let has_day = if has(&["%m", "%b", "%B"]) { has(&["%d"]) } else { has(&["%j"]) && !has(&["%M-", "%M/"]) };
    !has_day || has(&["%H24", "%H12", "%I24", "%I12"])
}

/// `to_char(time, template)` for a TIMESTAMP, or for an instant in `zone`.
pub fn format_time(time: Expr, template: Expr, zone: Zone) -> Expr {
    let types = |given: &[DataType]| Ok((vec![given[0].clone(), Utf8, Utf8], Utf8));
    Rowwise::new("format_by_template", types, write_times).planned().call(vec![time, template, lit(zone.to_string())])
}

/// `to_char(interval, template)`.
pub fn format_interval(interval: Expr, template: Expr) -> Expr {
    let values = |columns: &[ArrayRef], _: &DataType| -> Result<ArrayRef> {
        let intervals = columns[0].as_primitive::<IntervalMonthDayNanoType>();
        let mut words = Words::default();
        let written = try_by_row(columns, &mut |row| {
            let template = texts(columns, 1).value(row);
            let parts = words.of(template)?.iter().map(|word| interval_part(intervals.value(row), word));
            parts.collect::<Option<String>>().ok_or_else(|| {
                exec_datafusion_err!(
                    "'{template}' is no template for an interval: use YYYY, MM, DD, HH24, MI, SS, MS and US"
                )
            })
        })?;
        Ok(Arc::new(StringArray::from(written)))
    };
    Rowwise::new("format_interval", |_| Ok((vec![INTERVAL, Utf8], Utf8)), values)
        .planned()
        .call(vec![interval, template])
}

enum Word {
    Part(Part),
    ZoneHours,
    ZoneMinutes,
    ZoneName(Case),
}

/// The words of the latest template. Most columns of templates are constant.
#[derive(Default)]
struct Words<'a>(&'a str, Vec<Word>);

impl<'a> Words<'a> {
    fn of(&mut self, text: &'a str) -> Result<&[Word]> {
        if self.0 != text {
            *self = Words(text, parse_template(text)?);
        }
        Ok(&self.1)
    }
}

fn parse_template(text: &str) -> Result<Vec<Word>> {
    let mut words = Vec::new();
    let mut rest = text.strip_prefix("FX").unwrap_or(text);
    while let Some(first) = rest.chars().next() {
        let case_of = |word: &str| Case::of(rest, word).filter(|case| *case != Case::Title);
        if let Some(word) = UNSUPPORTED.iter().find(|word| case_of(word).is_some()) {
            return exec_err!("{word} in the template '{text}' is not supported: put literal text in double quotes");
        }
        let (word, length) = if case_of("TZH").is_some() {
            (Word::ZoneHours, 3)
        } else if case_of("TZM").is_some() {
            (Word::ZoneMinutes, 3)
        } else if let Some(case) = case_of("TZ") {
            (Word::ZoneName(case), 2)
        } else if case_of("TM").is_some()
            && let (Part::Name(name), length) = template(&rest[2..], ' ')
        {
            // a translated name is English, and has no padding
            (Word::Part(Part::Name(Name { width: 0, ..name })), length + 2)
        } else {
            let (part, length) = template(rest, first);
            (Word::Part(part), length)
        };
        words.push(word);
        rest = &rest[length..];
    }
    Ok(words)
}

fn write_times(columns: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let times = micros_of(&columns[0])?;
    let is_instant = matches!(columns[0].data_type(), DataType::Timestamp(_, Some(_)));
    let mut zone_at = zones(columns);
    let mut words = Words::default();
    let written = try_by_row(columns, &mut |row| {
        let time = times.value(row);
        let zone = zone_at(row)?;
        let offset = if is_instant { zone.offset_at(time) } else { 0 };
        let local = naive(time.saturating_add(offset)).ok_or_else(|| exec_datafusion_err!("a time is out of range"))?;
        let mut out = String::new();
        for word in words.of(texts(columns, 1).value(row))? {
            match word {
                Word::Part(part) => part.write(&mut out, local, (offset / SECOND) as i32)?,
                Word::ZoneHours => write!(out, "{}{:02}", if offset < 0 { '-' } else { '+' }, offset.abs() / HOUR)?,
                Word::ZoneMinutes => write!(out, "{:02}", offset.abs() % HOUR / MINUTE)?,
                Word::ZoneName(case) if is_instant => out.push_str(&case.written(&zone.abbreviation(time))),
                Word::ZoneName(_) => {}
            }
        }
        Ok(out)
    })?;
    Ok(Arc::new(StringArray::from(written)))
}

/// The text for `word`; None if it needs a date. Each part has its own sign, and hours are not carried into days.
fn interval_part(interval: IntervalMonthDayNano, word: &Word) -> Option<String> {
    let micros = interval.nanoseconds / 1000;
    let (months, days) = (i64::from(interval.months), i64::from(interval.days));
    let (number, digits) = match word {
        Word::Part(Part::Text(text)) => return Some(text.clone()),
        Word::Part(Part::Fraction(digits)) => {
            return Some(format!("{:0digits$}", micros % SECOND / 10_i64.pow(6 - *digits as u32)));
        }
        Word::Part(Part::Number(number, digits)) => (*number, *digits),
        _ => return None,
    };
    let value = match number {
        Number::Year => months / 12,
        Number::YearEnd(modulus) => months / 12 % i64::from(modulus),
        Number::Month => months % 12,
        Number::DayOfYear => return Some(format!("{:0digits$}", months * 30 + days)),
        Number::DayOfMonth => return Some(format!("{days:0digits$}")),
        Number::Hour => micros / HOUR,
        Number::HourOf12 => Some(micros / HOUR % 12).filter(|hour| *hour != 0).unwrap_or(12),
        Number::Minute => micros % HOUR / MINUTE,
        Number::Second => micros % MINUTE / SECOND,
        Number::SecondOfDay => micros / SECOND,
        _ => return None,
    };
    // unlike in days, a minus sign does not count as a digit
    let width = digits + usize::from(value < 0);
    Some(format!("{value:0width$}"))
}

fn read_times(columns: &[ArrayRef], result: &DataType) -> Result<ArrayRef> {
    let mut zone_at = zones(columns);
    let mut words = Words::default();
    let times = try_by_row(columns, &mut |row| {
        let text = texts(columns, 0).value(row);
        let template = texts(columns, 1).value(row);
        let invalid = || exec_datafusion_err!("'{text:.100}' cannot be read as a time by the template '{template}'");
        let fields = Fields::read(text, words.of(template)?).ok_or_else(invalid)?;
        let local = fields.local_time().ok_or_else(invalid)?;
        Ok(match fields.offset {
            _ if *result == Date32 => local,
            Some(offset) if fields.is_west => local + offset,
            Some(offset) => local - offset,
            None => zone_at(row)?.instant(local),
        })
    })?;
    times_of(times.into(), result)
}

/// The parts of a time that a text has.
#[derive(Default)]
struct Fields {
    numbers: Vec<(Number, u32)>,
    micros: i64,
    is_afternoon: Option<bool>,
    /// The distance from UTC in microseconds.
    offset: Option<i64>,
    is_west: bool,
}

impl Fields {
    /// As in PostgreSQL, any separator matches any other, and the text may end before the template or after it.
    fn read(text: &str, words: &[Word]) -> Option<Fields> {
        let mut fields = Fields::default();
        let mut rest = text;
        for (index, word) in words.iter().enumerate() {
            let next = words.get(index + 1);
            if let Word::Part(Part::Text(literal)) = word {
                let precedes_sign = matches!(next, Some(Word::ZoneHours | Word::Part(Part::ShortOffset)));
                let is_separator = |found: char| !(found.is_alphanumeric() || precedes_sign && found == '-');
                for expected in literal.chars() {
                    rest = if expected == ' ' { rest } else { rest.trim_start() };
                    rest = rest
                        .strip_prefix(|found: char| expected.is_alphanumeric() || is_separator(found))
                        .unwrap_or(rest);
                }
                continue;
            }
            rest = rest.trim_start();
            if rest.is_empty() {
                break;
            }
            let is_packed = matches!(
                next,
                Some(Word::ZoneMinutes | Word::Part(Part::Number(..) | Part::Ordinal(..) | Part::Fraction(_)))
            );
            fields.read_word(&mut rest, word, is_packed)?;
        }
        Some(fields)
    }

    /// Consumes the text of `word`. If another number follows directly (`is_packed`), a number has no more than its usual digits.
    fn read_word(&mut self, rest: &mut &str, word: &Word, is_packed: bool) -> Option<()> {
        let limit = |digits: usize| if is_packed { digits } else { usize::MAX };
        match word {
            Word::Part(Part::Number(number, digits)) => self.set(*number, take_number(rest, limit(*digits))?)?,
            Word::Part(Part::Ordinal(number, ..)) => {
                self.set(*number, take_number(rest, usize::MAX)?)?;
                take_word(rest, &["st", "nd", "rd", "th"], None)?;
            }
            Word::Part(Part::Fraction(digits)) => {
                let (value, length) = take_number(rest, limit(*digits)).filter(|(_, length)| length <= digits)?;
                self.micros += i64::from(value) * 10_i64.pow(6 - length as u32);
            }
            Word::Part(Part::Name(Name { day: true, letters, .. })) => {
                self.set(Number::IsoDay, (take_word(rest, &DAYS, *letters)? + 1, 1))?
            }
            Word::Part(Part::Name(Name { letters, .. })) => {
                self.set(Number::Month, (take_word(rest, &MONTHS, *letters)? + 1, 2))?
            }
            Word::Part(Part::Half(..)) => {
                self.is_afternoon = Some(take_word(rest, &["am", "a.m.", "pm", "p.m."], None)? >= 2)
            }
            Word::ZoneHours => {
                self.is_west = take_word(rest, &["-", "+"], None) == Some(0);
                let (hours, _) = take_number(rest, limit(2)).filter(|(hours, _)| *hours < 16)?;
                *self.offset.get_or_insert(0) += i64::from(hours) * HOUR;
            }
            Word::ZoneMinutes => {
                let (minutes, _) = take_number(rest, limit(2)).filter(|(minutes, _)| *minutes < 60)?;
                *self.offset.get_or_insert(0) += i64::from(minutes) * MINUTE;
            }
            Word::Part(Part::ShortOffset) => {
                self.read_word(rest, &Word::ZoneHours, false)?;
                if take_word(rest, &[":"], None).is_some() {
                    self.read_word(rest, &Word::ZoneMinutes, false)?;
                }
            }
            _ => return None,
        }
        Some(())
    }

    /// Records a number of `length` digits. None if it contradicts an earlier one, or cannot be used for reading.
    fn set(&mut self, number: Number, (value, length): (u32, usize)) -> Option<()> {
        // a short year is the one nearest to 2020
        let year = match value {
            0..70 | 100..520 if length < 4 => value + 2000,
            70..100 if length < 4 => value + 1900,
            520..1000 if length < 4 => value + 1000,
            _ => value,
        };
        let (number, value) = match number {
            Number::YearEnd(_) => (Number::Year, year),
            Number::WeekYearEnd(_) => (Number::WeekYear, year),
            Number::PlainWeek => (Number::DayOfYear, value.checked_mul(7)?.checked_sub(6)?),
            Number::PlainWeekOfMonth => (Number::DayOfMonth, value.checked_mul(7)?.checked_sub(6)?),
            Number::Century | Number::Julian => return None,
            _ => (number, value),
        };
        self.numbers.push((number, value));
        (self.get(number) == Some(value)).then_some(())
    }

    fn get(&self, number: Number) -> Option<u32> {
        self.numbers.iter().find(|(known, _)| *known == number).map(|(_, value)| *value)
    }

    fn date(&self) -> Option<NaiveDate> {
        let or_first = |number| self.get(number).unwrap_or(1);
        if let Some(year) = self.get(Number::WeekYear) {
            let day = Weekday::try_from(u8::try_from(or_first(Number::IsoDay).checked_sub(1)?).ok()?).ok()?;
            return NaiveDate::from_isoywd_opt(year.try_into().ok()?, self.get(Number::Week)?, day);
        }
        let year = self.get(Number::Year).unwrap_or(0).try_into().ok()?;
        match self.get(Number::DayOfYear) {
            // an ISO week needs its own kind of year
            _ if self.get(Number::Week).is_some() => None,
            Some(day) => NaiveDate::from_yo_opt(year, day),
            None => NaiveDate::from_ymd_opt(year, or_first(Number::Month), or_first(Number::DayOfMonth)),
        }
    }

    fn local_time(&self) -> Option<i64> {
        let below = |number, limit: i64| Some(i64::from(self.get(number).unwrap_or(0))).filter(|value| *value < limit);
        let hour = match self.get(Number::HourOf12).or(self.is_afternoon.and(self.get(Number::Hour))) {
            Some(hour @ 1..=12) => i64::from(hour % 12) + if self.is_afternoon == Some(true) { 12 } else { 0 },
            Some(_) => return None,
            None => below(Number::Hour, 24)?,
        };
        let seconds = below(Number::Second, 60)? + below(Number::SecondOfDay, DAY / SECOND)?;
        let midnight = self.date()?.and_time(NaiveTime::MIN).and_utc().timestamp_micros();
        Some(midnight + hour * HOUR + below(Number::Minute, 60)? * MINUTE + seconds * SECOND + self.micros)
    }
}

/// Consumes up to `limit` digits. Returns their value and their number.
fn take_number(rest: &mut &str, limit: usize) -> Option<(u32, usize)> {
    let (digits, after) = rest.split_at(rest.bytes().take(limit).take_while(u8::is_ascii_digit).count());
    *rest = after;
    Some((digits.parse().ok()?, digits.len()))
}

/// Consumes one of `words` in any case, or its first `letters`. Returns its index.
fn take_word(rest: &mut &str, words: &[&str], letters: Option<usize>) -> Option<u32> {
    let mut words = words.iter().map(|word| &word[..letters.unwrap_or(word.len())]).zip(0..);
    let (word, index) =
        words.find(|(word, _)| rest.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word)))?;
    *rest = &rest[word.len()..];
    Some(index)
}
