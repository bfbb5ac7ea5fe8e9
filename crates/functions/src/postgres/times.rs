//! Times in a zone, and intervals. Each `zone` is an expression whose values [`Zone::named`] reads.

use crate::arguments::{try_by_row, zones};
use crate::rowwise::Rowwise;
use crate::temporal::spans::{bounds, months_later, periods};
use crate::temporal::times::{INTERVAL, with_days};
use crate::temporal::units::{
    ByUnit, DAY, Length, TIMESTAMP, date_of, instant_type, micros_of, start_of_month, times_of,
};
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Float64Array};
use arrow::datatypes::DataType::{self, Float64, Utf8};
use arrow::datatypes::{Float64Type, Int64Type, IntervalMonthDayNanoType};
use chrono::Datelike;
use datafusion_common::{Result, exec_datafusion_err};
use datafusion_expr::{Expr, ScalarUDF, cast, lit};
use highwater_pgtext::Zone;
use std::sync::Arc;

/// The TIMESTAMP that clocks in `zone` show at `instant`.
pub fn local_time(instant: Expr, zone: Expr) -> Expr {
    let function = Rowwise::new(
        "local_time",
        |_| Ok((vec![instant_type(), Utf8], TIMESTAMP)),
        |columns, result| map_times(columns, result, &|_, time, zone| Some(zone.local_time(time))),
    );
    function.planned().call(vec![cast(instant, instant_type()), zone])
}

/// The instant at which clocks in `zone` show the date or TIMESTAMP `local`.
pub fn instant(local: Expr, zone: Expr) -> Expr {
    let function = Rowwise::new(
        "instant",
        |_| Ok((vec![TIMESTAMP, Utf8], instant_type())),
        |columns, result| map_times(columns, result, &|_, time, zone| Some(zone.instant(time))),
    );
    function.planned().call(vec![cast(local, TIMESTAMP), zone])
}

/// `to_timestamp(seconds)`.
pub fn instant_of_seconds(seconds: Expr) -> Expr {
    let types =
        |given: &[DataType]| Ok((vec![if given[0].is_integer() { DataType::Int64 } else { Float64 }], instant_type()));
    let values = |columns: &[ArrayRef], result: &DataType| {
        let too_large = || exec_datafusion_err!("a time is out of range: to_timestamp takes seconds");
        let checked = |micros: Option<i64>| micros.ok_or_else(too_large);
        let micros = match columns[0].as_primitive_opt::<Int64Type>() {
            Some(seconds) => seconds.try_unary(|seconds| checked(seconds.checked_mul(1_000_000)))?,
            None => columns[0].as_primitive::<Float64Type>().try_unary(|seconds| {
                checked(arrow::compute::kernels::cast::num_cast((seconds * 1e6).round_ties_even()))
            })?,
        };
        times_of(micros, result)
    };
    Rowwise::new("instant_of_seconds", types, values).planned().call(vec![seconds])
}

/// `instant + interval`. Months and days are those of the calendar in `zone`, so a day may have 23 or 25 hours.
pub fn add_interval(instant: Expr, interval: Expr, zone: Expr) -> Expr {
    let values = |columns: &[ArrayRef], result: &DataType| {
        let intervals = columns[1].as_primitive::<IntervalMonthDayNanoType>();
        map_times(columns, result, &|row, mut time, zone| {
            let interval = intervals.value(row);
            if interval.months != 0 {
                time = zone.instant(months_later(zone.local_time(time), interval.months.into())?);
            }
            if interval.days != 0 {
                time = zone.instant(zone.local_time(time).checked_add(DAY.checked_mul(interval.days.into())?)?);
            }
            time.checked_add(interval.nanoseconds / 1000)
        })
    };
    let function = Rowwise::new("add_interval", |_| Ok((vec![instant_type(), INTERVAL, Utf8], instant_type())), values);
    function.planned().call(vec![instant, interval, zone])
}

/// The hidden function `name`.
pub(crate) fn hidden(name: &str) -> Option<Arc<ScalarUDF>> {
    (name == "date_trunc_in_zone").then(date_trunc)
}

/// `date_trunc(unit, instant, zone)`.
pub fn date_trunc() -> Arc<ScalarUDF> {
    Arc::new(ScalarUDF::from(ByUnit {
        name: "date_trunc_in_zone",
        unit_at: 0,
        arguments: 3,
        types: |_| Ok(vec![Utf8, instant_type(), Utf8]),
        returns: |unit, _| unit.length().map(|_| instant_type()),
        values: |unit, columns, result| {
            let length = unit.length()?;
            map_times(&columns[1..], result, &|_, time, zone| truncate(time, length, zone))
        },
    }))
}

fn truncate(instant: i64, unit: Length, zone: Zone) -> Option<i64> {
    const FIRST_MONDAY: i64 = 4 * DAY;
    let local = zone.local_time(instant);
    let start = match unit {
        // the offset stays, so an hour that clocks repeat remains two hours
        Length::Micros(length) if length < DAY => return instant.checked_sub(local.rem_euclid(length)),
        Length::Micros(length) => local.checked_sub(local.checked_sub(FIRST_MONDAY)?.rem_euclid(length))?,
        Length::Months(length) => {
            let date = date_of(local).ok()?;
            let month = date.year() * 12 + date.month0() as i32;
            // centuries and millennia begin with the year 1
            let origin = if length >= 1200 { 12 } else { 0 };
            start_of_month(month - (month - origin).rem_euclid(length)).ok()?
        }
    };
    Some(zone.instant(start))
}

/// Rounds `time`, which has microseconds, to a multiple of `unit_micros`.
pub fn round_time(time: Expr, unit_micros: i64) -> Expr {
    let values = |columns: &[ArrayRef], result: &DataType| {
        let units = columns[1].as_primitive::<Int64Type>();
        map_times(columns, result, &|row, time, _| {
            // PostgreSQL rounds a half away from the beginning of 2000.
            let time = time.checked_add(units.value(row) / 2 - i64::from(time < 946_684_800_000_000))?;
            time.checked_sub(time.rem_euclid(units.value(row)))
        })
    };
    let function = Rowwise::new("round_time", |given| Ok((given.to_vec(), given[0].clone())), values);
    function.planned().call(vec![time, lit(unit_micros), lit("UTC")])
}

/// `(start, end) OVERLAPS (start, end)`. A period does not include its end, unless that is its start.
pub fn overlaps(ends: Vec<Expr>) -> Expr {
    let values = |columns: &[ArrayRef], _: &DataType| -> Result<ArrayRef> {
        let sides = [bounds(&columns[0], &columns[1])?, bounds(&columns[2], &columns[3])?];
        let overlap = |row: usize| {
            let [first, second] = sides.each_ref().map(|(starts, ends)| {
                match [starts, ends].map(|times| times.is_valid(row).then(|| times.value(row))) {
                    [Some(start), Some(end)] => Some((start.min(end), Some(start.max(end)))),
                    [start, end] => Some((start.or(end)?, None)),
                }
            });
            let (start, end) = first?.min(second?);
            let (later_start, later_end) = first?.max(second?);
            if later_start < end? { Some(true) } else { later_end.map(|_| later_start == start) }
        };
        Ok(Arc::new((0..columns[0].len()).map(overlap).collect::<BooleanArray>()))
    };
    Rowwise::new("overlaps_half_open", periods, values).partial().planned().call(ends)
}

/// The difference of two timestamps as an interval of days and a time.
pub fn as_interval(duration: Expr) -> Expr {
    let function =
        Rowwise::new("as_interval", |given| Ok((given.to_vec(), INTERVAL)), |columns, _| with_days(&columns[0]));
    function.planned().call(vec![duration])
}

/// `EXTRACT(EPOCH FROM interval)`: a year has 365.25 days, and each further month 30.
pub fn interval_seconds(interval: Expr) -> Expr {
    let values = |columns: &[ArrayRef], _: &DataType| {
        let seconds: Float64Array = columns[0].as_primitive::<IntervalMonthDayNanoType>().unary(|interval| {
            let days = f64::from(interval.months / 12) * 365.25
                + f64::from(interval.months % 12 * 30)
                + f64::from(interval.days);
            (days * DAY as f64 + (interval.nanoseconds / 1000) as f64) / 1e6
        });
        Ok(Arc::new(seconds) as ArrayRef)
    };
    Rowwise::new("interval_seconds", |_| Ok((vec![INTERVAL], Float64)), values).planned().call(vec![interval])
}

/// Calls `change` with each row's number, its time in the first column and its zone in the last.
fn map_times(
    columns: &[ArrayRef],
    result: &DataType,
    change: &dyn Fn(usize, i64, Zone) -> Option<i64>,
) -> Result<ArrayRef> {
    let times = micros_of(&columns[0])?;
    let mut zone_at = zones(columns);
    let changed = try_by_row(columns, &mut |row| {
        change(row, times.value(row), zone_at(row)?).ok_or_else(|| exec_datafusion_err!("a time is out of range"))
    })?;
    times_of(changed.into(), result)
}
