//! Formats times by a pattern: letters as in Java and Flink (`yyyy-MM-dd`), or templates as in PostgreSQL (`YYYY-MM-DD HH24:MI`).

mod reading;
pub mod templates;

pub(crate) use reading::{ParseMode, Reader, plain_time};

use chrono::{Datelike, Duration, FixedOffset, NaiveDateTime, Timelike};
use datafusion_common::{Result, exec_err};
use std::fmt::Write;

/// The notation of a pattern.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Style {
    /// Java's, `yyyy-MM-dd`: a letter for each part, repeated for the number of digits.
    Letters,
    /// PostgreSQL's, `YYYY-MM-DD`: a word for each part, in either case.
    Template,
}

/// A parsed pattern.
#[derive(Debug)]
pub(crate) struct Pattern(Vec<Part>);

#[derive(Debug, Clone, PartialEq)]
enum Part {
    Text(String),
    /// The begin (true) or the end of a part that a text may lack. It is always written.
    Optional(bool),
    /// A number, padded with zeros to this many digits.
    Number(Number, usize),
    /// `1st` or `1ST`.
    Ordinal(Number, usize, Case),
    /// The fraction of a second, with this many digits.
    Fraction(usize),
    Name(Name),
    /// AM or PM, in this case; with points if true.
    Half(Case, bool),
    /// `Q4`.
    Quarter,
    /// The offset from UTC: `+02:00`, or without the colon. With `z`, UTC is written as `Z`.
    Offset {
        colon: bool,
        z: bool,
    },
    /// The offset from UTC as `+02`, with minutes only if there are some.
    ShortOffset,
}

/// The name of a month or of a day of the week.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Name {
    day: bool,
    /// The number of letters, if the name is cut.
    letters: Option<usize>,
    case: Case,
    /// Padded with spaces to this length.
    width: usize,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Number {
    Year,
    /// The year modulo this number.
    YearEnd(i32),
    /// The year that the ISO week belongs to.
    WeekYear,
    WeekYearEnd(i32),
    Century,
    /// The year that the week belongs to, if weeks begin on Sunday and the first one contains 1 January.
    SundayWeekYear,
    Quarter,
    Month,
    Week,
    /// Weeks of seven days from the first of the year or of the month, whatever weekday that is.
    PlainWeek,
    PlainWeekOfMonth,
    SundayWeek,
    /// The week of the month, if weeks begin on Sunday and the first one contains the first of the month.
    SundayWeekOfMonth,
    DayOfYear,
    DayOfMonth,
    /// Days since 24 November 4714 BC.
    Julian,
    /// Day of the week, Monday is 1.
    IsoDay,
    /// Day of the week, Sunday is 1.
    SundayFirst,
    /// 0 to 23.
    Hour,
    /// 1 to 24.
    HourFrom1,
    /// 1 to 12.
    HourOf12,
    /// 0 to 11.
    HourFrom0Of12,
    Minute,
    Second,
    SecondOfDay,
    MilliOfDay,
    Nano,
    NanoOfDay,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Case {
    Upper,
    Lower,
    Title,
}

const MONTHS: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];
const DAYS: [&str; 7] = ["Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday"];

/// The words of templates. A word comes before any shorter one that it begins with. Numbers have their minimum of digits.
const TEMPLATES: &[(&str, Part)] = &[
    ("SSSSS", Part::Number(Number::SecondOfDay, 1)),
    ("SSSS", Part::Number(Number::SecondOfDay, 1)),
    ("SS", Part::Number(Number::Second, 2)),
    ("HH24", Part::Number(Number::Hour, 2)),
    ("HH12", Part::Number(Number::HourOf12, 2)),
    ("HH", Part::Number(Number::HourOf12, 2)),
    ("MI", Part::Number(Number::Minute, 2)),
    ("MS", Part::Fraction(3)),
    ("MM", Part::Number(Number::Month, 2)),
    ("US", Part::Fraction(6)),
    ("FF1", Part::Fraction(1)),
    ("FF2", Part::Fraction(2)),
    ("FF3", Part::Fraction(3)),
    ("FF4", Part::Fraction(4)),
    ("FF5", Part::Fraction(5)),
    ("FF6", Part::Fraction(6)),
    ("YYYY", Part::Number(Number::Year, 4)),
    ("YYY", Part::Number(Number::YearEnd(1000), 3)),
    ("YY", Part::Number(Number::YearEnd(100), 2)),
    ("Y", Part::Number(Number::YearEnd(10), 1)),
    ("IYYY", Part::Number(Number::WeekYear, 4)),
    ("IYY", Part::Number(Number::WeekYearEnd(1000), 3)),
    ("IY", Part::Number(Number::WeekYearEnd(100), 2)),
    ("IW", Part::Number(Number::Week, 2)),
    ("ID", Part::Number(Number::IsoDay, 1)),
    ("I", Part::Number(Number::WeekYearEnd(10), 1)),
    ("CC", Part::Number(Number::Century, 2)),
    ("DDD", Part::Number(Number::DayOfYear, 3)),
    ("DD", Part::Number(Number::DayOfMonth, 2)),
    ("D", Part::Number(Number::SundayFirst, 1)),
    ("WW", Part::Number(Number::PlainWeek, 2)),
    ("W", Part::Number(Number::PlainWeekOfMonth, 1)),
    ("J", Part::Number(Number::Julian, 1)),
    ("Q", Part::Number(Number::Quarter, 1)),
    ("OF", Part::ShortOffset),
];

/// The length to which templates pad the names of months and days.
const NAME_WIDTH: usize = 9;

/// Makes a part in the case in which its word is written in the template.
type Cased = fn(Case) -> Part;

/// The words of templates that set the case of the output.
const NAMES: &[(&str, Cased)] = &[
    ("MONTH", |case| Part::Name(Name { day: false, letters: None, case, width: NAME_WIDTH })),
    ("DAY", |case| Part::Name(Name { day: true, letters: None, case, width: NAME_WIDTH })),
    ("MON", |case| Part::Name(Name { day: false, letters: Some(3), case, width: 0 })),
    ("DY", |case| Part::Name(Name { day: true, letters: Some(3), case, width: 0 })),
    ("AM", |case| Part::Half(case, false)),
    ("PM", |case| Part::Half(case, false)),
    ("A.M.", |case| Part::Half(case, true)),
    ("P.M.", |case| Part::Half(case, true)),
];

impl Pattern {
    pub fn read(text: &str, style: Style) -> Result<Self> {
        let mut parts = Vec::new();
        let mut rest = text;
        while let Some(first) = rest.chars().next() {
            let (part, length) = match style {
                Style::Letters => letters(text, rest, first)?,
                Style::Template => template(rest, first),
            };
            match (parts.last_mut(), part) {
                (Some(Part::Text(before)), Part::Text(more)) => before.push_str(&more),
                (_, part) => parts.push(part),
            }
            rest = &rest[length..];
        }
        Ok(Pattern(parts))
    }

    /// The length in microseconds of the periods of local time within which all times have the same text.
    pub fn resolution_micros(&self) -> i64 {
        self.0.iter().map(Part::resolution_micros).min().unwrap_or(1)
    }

    /// Writes the instant `utc` as local time at the given offset from UTC.
    pub fn write(&self, out: &mut impl Write, utc: NaiveDateTime, offset: Option<FixedOffset>) {
        let seconds = offset.map_or(0, |offset| offset.local_minus_utc());
        let time = utc + Duration::seconds(seconds.into());
        let written = self.0.iter().try_for_each(|part| part.write(out, time, seconds));
        written.expect("a text takes all that is written");
    }
}

/// Parses the next part of a pattern of letters. Returns it with its length in bytes.
fn letters(all: &str, rest: &str, first: char) -> Result<(Part, usize)> {
    if first == '\'' {
        // a doubled quote stands for one quote, inside of quotes and outside
        let quoted = &rest[1..];
        if quoted.starts_with('\'') {
            return Ok((Part::Text("'".into()), 2));
        }
        let mut from = 0;
        loop {
            let Some(end) = quoted[from..].find('\'').map(|at| from + at) else {
                return exec_err!("the pattern '{all}' has an unclosed '");
            };
            if !quoted[end + 1..].starts_with('\'') {
                return Ok((Part::Text(quoted[..end].replace("''", "'")), end + 2));
            }
            from = end + 2;
        }
    }
    if matches!(first, '[' | ']') {
        return Ok((Part::Optional(first == '['), 1));
    }
    if !first.is_ascii_alphabetic() {
        return Ok((Part::Text(first.into()), first.len_utf8()));
    }
    let count = rest.chars().take_while(|letter| *letter == first).count();
    let name = |day| {
        let letters = match count {
            4 => None,
            5 => Some(1),
            _ => Some(3),
        };
        Part::Name(Name { day, letters, case: Case::Title, width: 0 })
    };
    let part = match first {
        'y' | 'u' if count == 2 => Part::Number(Number::YearEnd(100), 2),
        'y' | 'u' => Part::Number(Number::Year, count),
        'Y' => Part::Number(Number::SundayWeekYear, count),
        'G' => Part::Text("AD".into()),
        'Q' | 'q' if count == 3 => Part::Quarter,
        'Q' | 'q' => Part::Number(Number::Quarter, count),
        'M' | 'L' if count > 2 => name(false),
        'M' | 'L' => Part::Number(Number::Month, count),
        'w' => Part::Number(Number::SundayWeek, count),
        'W' => Part::Number(Number::SundayWeekOfMonth, count),
        'D' => Part::Number(Number::DayOfYear, count),
        'd' => Part::Number(Number::DayOfMonth, count),
        'E' => name(true),
        'e' => Part::Number(Number::SundayFirst, count),
        'a' => Part::Half(Case::Upper, false),
        'H' => Part::Number(Number::Hour, count),
        'k' => Part::Number(Number::HourFrom1, count),
        'K' => Part::Number(Number::HourFrom0Of12, count),
        'h' => Part::Number(Number::HourOf12, count),
        'm' => Part::Number(Number::Minute, count),
        's' => Part::Number(Number::Second, count),
        'S' => Part::Fraction(count),
        'n' => Part::Number(Number::Nano, count),
        'N' => Part::Number(Number::NanoOfDay, count),
        'A' => Part::Number(Number::MilliOfDay, count),
        'X' => Part::Offset { colon: count > 2, z: true },
        // the zone of the session
        'z' => Part::Text("UTC".into()),
        'x' | 'Z' => Part::Offset { colon: count > 2, z: false },
        _ => {
            return exec_err!(
                "the pattern '{all}' has the unknown pattern letter '{first}': put literal text in quotes"
            );
        }
    };
    Ok((part, count))
}

/// Parses the next part of a template. Returns it with its length in bytes.
fn template(rest: &str, first: char) -> (Part, usize) {
    if first == '"' {
        let inner = rest[1..].split('"').next().unwrap_or_default();
        return (Part::Text(inner.to_owned()), (inner.len() + 2).min(rest.len()));
    }
    // FM before a part turns its padding off
    if let Some(filled) = rest.strip_prefix("FM").or_else(|| rest.strip_prefix("fm"))
        && let Some(next) = filled.chars().next()
    {
        let (part, length) = template(filled, next);
        let unfilled = match part {
            Part::Number(number, _) => Part::Number(number, 1),
            Part::Ordinal(number, _, case) => Part::Ordinal(number, 1, case),
            Part::Name(name) => Part::Name(Name { width: 0, ..name }),
            part => part,
        };
        return (unfilled, length + 2);
    }
    if let Some((word, part, case)) = NAMES.iter().find_map(|(word, part)| Some((word, part, Case::of(rest, word)?))) {
        return (part(case), word.len());
    }
    let number = |(word, _): &&(&str, Part)| Case::of(rest, word).is_some_and(|case| case != Case::Title);
    let Some((word, part)) = TEMPLATES.iter().find(number) else {
        return (Part::Text(first.into()), first.len_utf8());
    };
    match (part, Case::of(&rest[word.len()..], "TH")) {
        (Part::Number(number, digits), Some(case)) => (Part::Ordinal(*number, *digits, case), word.len() + 2),
        _ => (part.clone(), word.len()),
    }
}

/// Writes `value`, padded with zeros to `digits`. The usual widths avoid the cost of `write!`.
fn write_padded(out: &mut impl Write, value: i64, digits: usize) -> std::fmt::Result {
    if !(1..=4).contains(&digits) || !(0..10_i64.pow(digits as u32)).contains(&value) {
        return write!(out, "{value:0digits$}");
    }
    let all = [value / 1000, value / 100 % 10, value / 10 % 10, value % 10];
    all[all.len() - digits..].iter().try_for_each(|digit| out.write_char(char::from(b'0' + *digit as u8)))
}

impl Part {
    /// As [`Pattern::resolution_micros`], and at most an hour.
    fn resolution_micros(&self) -> i64 {
        let number = match self {
            Part::Number(number, _) | Part::Ordinal(number, ..) => *number,
            Part::Fraction(_) => Number::Nano,
            _ => Number::Hour,
        };
        match number {
            Number::MilliOfDay | Number::Nano | Number::NanoOfDay => 1,
            Number::Second | Number::SecondOfDay => 1_000_000,
            Number::Minute => 60_000_000,
            _ => 3_600_000_000,
        }
    }

    fn write(&self, out: &mut impl Write, time: NaiveDateTime, offset: i32) -> std::fmt::Result {
        match self {
            Part::Text(text) => out.write_str(text),
            Part::Optional(_) => Ok(()),
            Part::Number(number, digits) => write_padded(out, number.of(time), *digits),
            Part::Ordinal(number, digits, case) => {
                let (value, digits) = (number.of(time), *digits);
                let ending = match (value % 10, value % 100 / 10) {
                    (1, 0 | 2..) => "st",
                    (2, 0 | 2..) => "nd",
                    (3, 0 | 2..) => "rd",
                    _ => "th",
                };
                write!(out, "{value:0digits$}{}", case.written(ending))
            }
            Part::Fraction(digits) => {
                let known = (*digits).min(9);
                let value = time.nanosecond() % 1_000_000_000 / 10_u32.pow(9 - known as u32);
                write_padded(out, value.into(), known)?;
                (known..*digits).try_for_each(|_| out.write_char('0'))
            }
            Part::Name(name) => {
                let Name { day, letters, case, width } = *name;
                let name = match day {
                    true => DAYS[time.weekday().num_days_from_monday() as usize],
                    false => MONTHS[time.month0() as usize],
                };
                write!(out, "{:width$}", case.written(&name[..letters.unwrap_or(name.len())]))
            }
            Part::Half(case, points) => out.write_str(&case.written(match (time.hour() < 12, *points) {
                (true, false) => "Am",
                (false, false) => "Pm",
                (true, true) => "A.m.",
                (false, true) => "P.m.",
            })),
            Part::Quarter => write!(out, "Q{}", Number::Quarter.of(time)),
            Part::Offset { z: true, .. } if offset == 0 => out.write_str("Z"),
            Part::Offset { colon, .. } => {
                let (sign, minutes) = (if offset < 0 { '-' } else { '+' }, offset.abs() / 60);
                write!(out, "{sign}{:02}{}{:02}", minutes / 60, if *colon { ":" } else { "" }, minutes % 60)
            }
            Part::ShortOffset => {
                let (sign, minutes) = (if offset < 0 { '-' } else { '+' }, offset.abs() / 60);
                write!(out, "{sign}{:02}", minutes / 60)?;
                if minutes % 60 == 0 { Ok(()) } else { write!(out, ":{:02}", minutes % 60) }
            }
        }
    }
}

impl Case {
    /// The case in which `text` begins with `word`, which is in capitals. None if it does not begin with it.
    fn of(text: &str, word: &str) -> Option<Self> {
        let written = text.get(..word.len()).filter(|start| start.eq_ignore_ascii_case(word))?;
        let small = |letters: &str| !letters.contains(|letter: char| letter.is_ascii_uppercase());
        match (small(written), small(&written[1..])) {
            (true, _) => Some(Case::Lower),
            // a single capital letter is upper case, not title case
            (false, true) if word.len() > 1 => Some(Case::Title),
            _ => (written == word).then_some(Case::Upper),
        }
    }

    /// `name`, which has at most a capital at its start, in this case.
    fn written(self, name: &str) -> String {
        match self {
            Case::Title => name.to_owned(),
            Case::Upper => name.to_uppercase(),
            Case::Lower => name.to_lowercase(),
        }
    }
}

impl Number {
    fn of(self, time: NaiveDateTime) -> i64 {
        let of_12 = time.hour() % 12;
        let nanos = i64::from(time.num_seconds_from_midnight()) * 1_000_000_000 + i64::from(time.nanosecond());
        // a Sunday-based week belongs to the year of its Saturday
        let saturday = || time + Duration::days(6 - i64::from(time.weekday().num_days_from_sunday()));
        match self {
            Number::Year => time.year().into(),
            Number::YearEnd(divisor) => time.year().rem_euclid(divisor).into(),
            Number::WeekYear => time.iso_week().year().into(),
            Number::WeekYearEnd(divisor) => time.iso_week().year().rem_euclid(divisor).into(),
            Number::Century => ((time.year() - 1).div_euclid(100) + 1).into(),
            Number::SundayWeekYear => saturday().year().into(),
            Number::SundayWeek => (saturday().ordinal0() / 7 + 1).into(),
            Number::SundayWeekOfMonth => {
                let first = (time.weekday().num_days_from_sunday() + 35 - time.day0()) % 7;
                ((time.day0() + first) / 7 + 1).into()
            }
            Number::Quarter => (time.month0() / 3 + 1).into(),
            Number::Month => time.month().into(),
            Number::Week => time.iso_week().week().into(),
            Number::PlainWeek => (time.ordinal0() / 7 + 1).into(),
            Number::PlainWeekOfMonth => (time.day0() / 7 + 1).into(),
            Number::DayOfYear => time.ordinal().into(),
            Number::DayOfMonth => time.day().into(),
            Number::Julian => i64::from(time.num_days_from_ce()) + 1_721_425,
            Number::IsoDay => time.weekday().number_from_monday().into(),
            Number::SundayFirst => time.weekday().number_from_sunday().into(),
            Number::Hour => time.hour().into(),
            Number::HourFrom1 => {
                if time.hour() == 0 {
                    24
                } else {
                    time.hour().into()
                }
            }
            Number::HourOf12 => {
                if of_12 == 0 {
                    12
                } else {
                    of_12.into()
                }
            }
            Number::HourFrom0Of12 => of_12.into(),
            Number::Minute => time.minute().into(),
            Number::Second => time.second().into(),
            Number::SecondOfDay => time.num_seconds_from_midnight().into(),
            Number::MilliOfDay => nanos / 1_000_000,
            Number::Nano => time.nanosecond().into(),
            Number::NanoOfDay => nanos,
        }
    }
}

/// Translates a pattern of letters to the one with `%` that parses the same texts. None if a part has no such form.
pub fn reader(pattern: &str) -> Option<String> {
    if pattern.contains('%') {
        return None;
    }
    let Pattern(parts) = Pattern::read(pattern, Style::Letters).ok()?;
    let mut text = String::new();
    for part in &parts {
        let specifier = match part {
            Part::Text(plain) => plain.as_str(),
            Part::Optional(_) => "",
            Part::Number(Number::Year, _) => "%Y",
            Part::Number(Number::YearEnd(_), _) => "%y",
            Part::Number(Number::Month, _) => "%m",
            Part::Number(Number::DayOfMonth, _) => "%d",
            Part::Number(Number::DayOfYear, _) => "%j",
            Part::Number(Number::Hour, _) => "%H",
            Part::Number(Number::HourOf12, _) => "%I",
            Part::Number(Number::Minute, _) => "%M",
            Part::Number(Number::Second, _) => "%S",
            // after a point, `%.f` accepts any number of digits
            Part::Fraction(_) if text.ends_with('.') => {
                text.pop();
                "%.f"
            }
            Part::Fraction(3) => "%3f",
            Part::Fraction(6) => "%6f",
            Part::Fraction(9) => "%9f",
            Part::Name(Name { day: false, letters: Some(_), .. }) => "%b",
            Part::Name(Name { day: false, .. }) => "%B",
            Part::Name(Name { letters: Some(_), .. }) => "%a",
            Part::Name(_) => "%A",
            Part::Half(..) => "%p",
            Part::Offset { z: true, .. } => "%#z",
            Part::Offset { .. } => "%z",
            _ => return None,
        };
        text.push_str(specifier);
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use chrono::NaiveDate;

    fn written(pattern: &str, style: Style) -> String {
        let time = NaiveDate::from_ymd_opt(2026, 12, 8).unwrap().and_hms_micro_opt(3, 4, 5, 123_456).unwrap();
        let mut out = String::new();
        Pattern::read(pattern, style).unwrap().write(&mut out, time, FixedOffset::east_opt(3600));
        out
    }

    #[test]
    fn letter_patterns_match_java() {
        for (pattern, expected) in [
            ("yyyy-MM-dd HH:mm:ss.SSS", "2026-12-08 04:04:05.123"),
            ("d.M.yy h:m a", "8.12.26 4:4 AM"),
            ("EEE, dd MMM yyyy", "Tue, 08 Dec 2026"),
            ("EEEE d MMMM", "Tuesday 8 December"),
            ("yyyy-MM-dd'T'HH:mm:ssXXX", "2026-12-08T04:04:05+01:00"),
            ("'it''s' H 'o''clock'", "it's 4 o'clock"),
            ("D w W Q QQQ k K", "342 50 2 4 Q4 4 4"),
            ("EEEEE MMMMM G [HH]", "T D AD 04"),
            ("SSSSSSSSS", "123456000"),
            ("", ""),
        ] {
            assert_eq!(written(pattern, Style::Letters), expected, "{pattern}");
        }
        assert!(Pattern::read("yyyy-BB", Style::Letters).is_err() && Pattern::read("'", Style::Letters).is_err());
    }

    #[test]
    fn template_patterns_match_postgresql() {
        for (pattern, expected) in [
            ("YYYY-MM-DD HH24:MI:SS.MS", "2026-12-08 04:04:05.123"),
            ("yyyy/mm/dd", "2026/12/08"),
            ("FMDD FMMonth YYYY", "8 December 2026"),
            ("DY DD MON", "TUE 08 DEC"),
            ("HH12:MI pm \"Uhr\"", "04:04 am Uhr"),
            ("IYYY-IW-ID", "2026-50-2"),
            ("Month|DAY|day", "December |TUESDAY  |tuesday  "),
            ("DDth MITH FMDDth", "08th 04TH 8th"),
            ("YYY Y CC WW W J", "026 6 21 49 2 2461383"),
            ("OF a.m. Mi", "+01 a.m. M6"),
        ] {
            assert_eq!(written(pattern, Style::Template), expected, "{pattern}");
        }
    }

    #[test]
    fn letter_patterns_round_trip() {
        assert_eq!(reader("dd.MM.yy HH:mm").as_deref(), Some("%d.%m.%y %H:%M"));
        assert_eq!(reader("yyyy-MM-dd'T'HH:mm:ss.SSSXXX").as_deref(), Some("%Y-%m-%dT%H:%M:%S%.f%#z"));
        assert_eq!(reader("%Y"), None);
    }
}
