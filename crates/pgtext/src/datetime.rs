//! Dates, times and intervals as text, in `DateStyle` ISO and `IntervalStyle` postgres. Times are in microseconds.

use crate::zone::{Zone, format_offset};
use arrow::compute::kernels::cast_utils::{
    IntervalParseConfig, IntervalUnit, parse_interval_month_day_nano_config, string_to_datetime,
};
use chrono::{DateTime, Datelike, NaiveDate, Utc};

const SECOND: i64 = 1_000_000;
/// The length of a day.
pub const DAY: i64 = 86_400 * SECOND;

/// The date `days` after 1970-01-01. `time` comes between the date and its era.
pub fn format_date(days: i64, time: &str) -> String {
    let Some(date) = DateTime::from_timestamp(days.saturating_mul(DAY / SECOND), 0) else {
        return if days < 0 { "-infinity" } else { "infinity" }.to_owned();
    };
    let (common_era, year) = date.year_ce();
    format!("{year:04}-{:02}-{:02}{time}{}", date.month(), date.day(), if common_era { "" } else { " BC" })
}

/// Hours, minutes and seconds, without a sign.
pub fn format_time(micros: i64) -> String {
    let (seconds, fraction) = ((micros / SECOND).abs(), (micros % SECOND).abs());
    let text = format!("{:02}:{:02}:{:02}.{fraction:06}", seconds / 3600, seconds / 60 % 60, seconds % 60);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// The local time of `instant` in `zone`, with its offset.
pub fn format_instant(instant: i64, zone: Zone) -> String {
    let offset = zone.offset_at(instant);
    format_timestamp(instant.saturating_add(offset), &format_offset(offset))
}

/// A date and a time of day, followed by the text `zone`.
pub fn format_timestamp(micros: i64, zone: &str) -> String {
    format_date(micros.div_euclid(DAY), &format!(" {}{zone}", format_time(micros.rem_euclid(DAY))))
}

/// An interval such as `1 year 2 mons 3 days 04:05:06`.
pub fn format_interval(months: i32, days: i32, micros: i64) -> String {
    // a positive part has a sign only after a negative one
    let (mut parts, mut plus) = (Vec::new(), "");
    for (count, unit) in [(months / 12, "year"), (months % 12, "mon"), (days, "day")] {
        if count != 0 {
            let (sign, plural) = (if count > 0 { plus } else { "" }, if count == 1 { "" } else { "s" });
            parts.push(format!("{sign}{count} {unit}{plural}"));
            plus = if count < 0 { "+" } else { "" };
        }
    }
    if micros != 0 || parts.is_empty() {
        parts.push(format!("{}{}", if micros < 0 { "-" } else { plus }, format_time(micros)));
    }
    parts.join(" ")
}

/// Parses `[sign]hours[:minutes[:seconds]]`.
fn parse_span(text: &str) -> Option<i64> {
    let mut parts = text.strip_prefix(['+', '-']).unwrap_or(text).splitn(3, ':');
    let hours: u32 = parts.next()?.parse().ok()?;
    let minutes: u8 = parts.next().unwrap_or("0").parse().ok().filter(|minutes| *minutes < 60)?;
    let seconds: f64 = parts.next().unwrap_or("0").parse().ok().filter(|seconds| (0.0..=60.0).contains(seconds))?;
    let micros = (i64::from(hours) * 60 + i64::from(minutes)).checked_mul(60 * SECOND)?;
    let micros = micros.checked_add((seconds * 1e6).round() as i64)?;
    Some(if text.starts_with('-') { -micros } else { micros })
}

/// The time of day in `text`, which is midnight if it is left out, and the rest of the text.
fn split_time(text: &str) -> Option<(i64, &str)> {
    let end = text.find(|character: char| !character.is_ascii_digit() && !":. ".contains(character));
    let (time, rest) = text.split_at(end.unwrap_or(text.len()));
    let time = match time.trim() {
        "" => 0,
        time if time.len() == 6 && !time.contains(':') => {
            parse_span(&format!("{}:{}:{}", &time[..2], &time[2..4], &time[4..]))?
        }
        time => parse_span(time)?,
    };
    (time <= DAY).then_some((time, rest))
}

/// The instant of `local`, whose text ends with `suffix`: an offset, the name of a zone, or nothing for `zone`.
fn instant_of(local: i64, suffix: &str, zone: Zone) -> Option<i64> {
    if !suffix.starts_with(['+', '-']) {
        let zone = if suffix.is_empty() { zone } else { Zone::named(suffix)? };
        return Some(zone.instant(local));
    }
    let offset = if suffix.len() == 5 && !suffix.contains(':') {
        parse_span(&format!("{}:{}", suffix.get(..3)?, suffix.get(3..)?))?
    } else {
        parse_span(suffix)?
    };
    (offset.abs() < DAY).then(|| local - offset)
}

/// The time of day in `text`. A zone after it is ignored.
pub fn parse_time(text: &str) -> Option<i64> {
    let (time, suffix) = split_time(text)?;
    instant_of(time, suffix, Zone::UTC).map(|_| time)
}

/// The beginning of the day in `text`. Its time of day must be valid, but is not rounded up into the next day.
pub fn parse_date(text: &str) -> Option<i64> {
    let whole = parse_timestamp(text, Zone::UTC)?;
    let day = text.split_once([' ', 'T', 't']).map_or(Some(whole), |(date, _)| parse_timestamp(date, Zone::UTC));
    day.map(|(local, _)| local)
}

/// The local time in `text`, and its instant. `zone` applies unless the text has its own.
pub fn parse_timestamp(text: &str, zone: Zone) -> Option<(i64, i64)> {
    // Arrow reads the usual form several times as fast. It would truncate a seventh digit of the fraction.
    let plain = text.strip_suffix('Z').unwrap_or(text);
    if matches!(plain.len(), 19..=26)
        && plain.bytes().skip(19).all(|byte| byte.is_ascii_digit() || byte == b'.')
        && plain.as_bytes()[16] == b':'
        && let Ok(time) = string_to_datetime(&Utc, plain)
    {
        let local = time.timestamp_micros();
        return Some((local, if plain == text { zone.instant(local) } else { local }));
    }
    let (date, time) = text.split_once([' ', 'T', 't']).unwrap_or((text, ""));
    // PostgreSQL takes a first number of one or two digits for a month
    if matches!(date.find(['-', '/']), Some(1 | 2)) {
        return None;
    }
    let other_forms = || ["%Y/%m/%d", "%Y%m%d"].iter().find_map(|form| NaiveDate::parse_from_str(date, form).ok());
    let date = date.parse::<NaiveDate>().ok().or_else(|| other_forms().filter(|_| date.len() >= 8))?;
    let (time, suffix) = split_time(time)?;
    let local = date.and_hms_opt(0, 0, 0)?.and_utc().timestamp_micros() + time;
    Some((local, instant_of(local, suffix, zone)?))
}

/// The months, days and microseconds of an interval. A number without a unit is seconds, or days before a time.
pub fn parse_interval(text: &str) -> Option<(i32, i32, i64)> {
    let (text, sign) = text.strip_suffix(" ago").map_or((text, 1), |text| (text, -1));
    let ((units, time), default_unit) = if text.contains(':') {
        (text.rsplit_once(' ').unwrap_or(("0", text)), IntervalUnit::Day)
    } else {
        ((text, "0"), IntervalUnit::Second)
    };
    let units =
        parse_interval_month_day_nano_config(&units.replace('+', ""), IntervalParseConfig::new(default_unit)).ok()?;
    let micros = parse_span(time)?.checked_add(units.nanoseconds / 1000)?;
    Some((units.months.checked_mul(sign)?, units.days.checked_mul(sign)?, micros.checked_mul(sign.into())?))
}
