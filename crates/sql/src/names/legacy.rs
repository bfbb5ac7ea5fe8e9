//! Windows in a time zone before 0.3.0, which had a fixed offset from UTC.

use crate::names::errors::to_datafusion;
use arrow::array::timezone::Tz;
use chrono::{NaiveDate, Offset, TimeZone};
use datafusion_common::Result;
use highwater_core::error::Error;
use highwater_plan::{WindowShape, Windows};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

/// The years whose offsets from UTC align the windows of the first plan revision.
const YEARS: RangeInclusive<i32> = 2025..=2035;

/// The windows of the first plan revision, whose bounds are in UTC: `windows` shifted by the offset of `zone`.
pub(crate) fn align_to_zone(windows: Windows, zone: Tz) -> Result<Windows> {
    let period = if windows.shape == WindowShape::Cumulate { windows.size } else { windows.slide };
    let months = YEARS.flat_map(|year| (1..=12).filter_map(move |month| NaiveDate::from_ymd_opt(year, month, 1)));
    let ahead = months.map(|day| i64::from(zone.offset_from_utc_date(&day).fix().local_minus_utc()) * 1_000_000);
    let offsets: BTreeSet<i64> = ahead.map(|ahead| (windows.offset - ahead).rem_euclid(period)).collect();
    match offsets.first() {
        Some(&offset) if offsets.len() == 1 => Ok(Windows { offset, ..windows }),
        _ => Err(to_datafusion(Error::invalid(format!(
            "these windows would change their length when the clocks of {zone} change"
        )))),
    }
}
