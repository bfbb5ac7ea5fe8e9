//! Dates, times and intervals as text, in `DateStyle` ISO and `IntervalStyle` postgres. Times are in microseconds.

use super::Value;
use arrow::compute::kernels::cast_utils::parse_interval_month_day_nano;
use chrono::{DateTime, Datelike, NaiveDate};

const SECOND: i64 = 1_000_000;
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

pub fn format_timestamp(micros: i64, zone: &str) -> String {
    format_date(micros.div_euclid(DAY), &format!(" {}{zone}", format_time(micros.rem_euclid(DAY))))
}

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

/// The time of day and the offset from UTC in `text`; 0 for one that is left out.
pub fn parse_time(text: &str) -> Option<(i64, i64)> {
    let (time, zone) = text.split_at(text.find(['+', '-', 'Z', 'U']).unwrap_or(text.len()));
    let time = if time.trim().is_empty() { 0 } else { parse_span(time.trim())? };
    let offset = match zone {
        "" | "Z" | "UTC" => 0,
        _ if zone.len() == 5 && !zone.contains(':') => parse_span(&format!("{}:{}", zone.get(..3)?, zone.get(3..)?))?,
        _ => parse_span(zone)?,
    };
    (time <= DAY && offset.abs() < DAY).then_some((time, offset))
}

/// The local time and the offset from UTC in `text`.
pub fn parse_timestamp(text: &str) -> Option<(i64, i64)> {
    let (date, time) = text.split_once([' ', 'T']).unwrap_or((text, ""));
    let midnight = date.parse::<NaiveDate>().ok()?.and_hms_opt(0, 0, 0)?.and_utc().timestamp_micros();
    parse_time(time).map(|(time, offset)| (midnight + time, offset))
}

pub fn parse_interval(text: &str) -> Option<Value> {
    let (units, time) =
        if text.contains(':') { text.rsplit_once(' ').unwrap_or(("0 days", text)) } else { (text, "0") };
    let units = parse_interval_month_day_nano(units).ok()?;
    let micros = parse_span(time)?.checked_add(units.nanoseconds / 1000)?;
    Some(Value::Interval { months: units.months, days: units.days, micros })
}
