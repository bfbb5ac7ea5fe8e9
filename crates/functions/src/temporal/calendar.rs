//! Parts of times, and their rounding to units, with the names and meaning of Flink.

use super::units::{
    ByUnit, DAY, HOUR, Length, MILLISECOND, MINUTE, SECOND, Unit, date_of, micros_of, moment, start_of_month, times_of,
};
use crate::rowwise::{Rowwise, type_mismatch};
use arrow::array::{ArrayRef, AsArray, Int64Array};
use arrow::datatypes::{DataType, IntervalMonthDayNano, IntervalMonthDayNanoType, IntervalUnit};
use chrono::Datelike;
use datafusion_common::{Result, exec_datafusion_err, exec_err};
use datafusion_expr::ScalarUDF;
use std::sync::Arc;

const INTERVAL: DataType = DataType::Interval(IntervalUnit::MonthDayNano);

/// A call that takes one part out of a time.
macro_rules! part {
    ($name:literal, $unit:ident, $description:literal, $example:literal) => {
        Rowwise::new($name, |arguments| timed($name, arguments), |columns, _| parts(Unit::$unit, &columns[0]))
            .documented(concat!($name, "(time)"), $description, $example)
            .planned()
    };
}

pub(crate) fn all() -> Vec<Arc<ScalarUDF>> {
    vec![
        part!("year", Year, "The year of a date or time.", "year(DATE '1994-09-27') -- 1994"),
        part!("quarter", Quarter, "The quarter of the year, 1 to 4.", "quarter(DATE '1994-09-27') -- 3"),
        part!("month", Month, "The month of the year, 1 to 12.", "month(DATE '1994-09-27') -- 9"),
        part!("week", Week, "The ISO week of the year, 1 to 53.", "week(DATE '1994-09-27') -- 39"),
        part!("dayofyear", DayOfYear, "The day of the year, 1 to 366.", "dayofyear(DATE '1994-09-27') -- 270"),
        part!("dayofmonth", Day, "The day of the month, 1 to 31.", "dayofmonth(DATE '1994-09-27') -- 27"),
        part!("dayofweek", DayOfWeek, "The day of the week, Sunday is 1.", "dayofweek(DATE '1994-09-27') -- 3"),
        part!("hour", Hour, "The hour of the day, 0 to 23.", "hour(TIMESTAMP '1994-09-27 13:14:15') -- 13"),
        part!("minute", Minute, "The minute of the hour, 0 to 59.", "minute(TIMESTAMP '1994-09-27 13:14:15') -- 14"),
        part!("second", Second, "The second of the minute, 0 to 59.", "second(TIMESTAMP '1994-09-27 13:14:15') -- 15"),
    ]
}

/// `date_part`, which is also EXTRACT, with Flink's numbering: Sunday is 1, and a part of a second is that of one second.
pub(crate) fn of_flink() -> Vec<Arc<ScalarUDF>> {
    let types = |arguments: &[DataType]| Ok(vec![DataType::Utf8, timed("date_part", &arguments[1..])?.0.remove(0)]);
    let extract = ByUnit {
        name: "date_part",
        unit_at: 0,
        arguments: 2,
        types,
        returns: |_, _| Ok(DataType::Int64),
        values: |unit, columns, _| parts(unit, &columns[1]),
    };
    vec![Arc::new(extract.into())]
}

/// `floor_time(time, unit)` and `ceil_time(time, unit)`, for `FLOOR(time TO unit)` and `CEIL(time TO unit)`.
pub(crate) fn hidden(name: &str) -> Option<Arc<ScalarUDF>> {
    let rounding = |name, values| ByUnit {
        name,
        unit_at: 1,
        arguments: 2,
        types: |arguments| match moment(&arguments[0]) {
            Some(time) => Ok(vec![time, DataType::Utf8]),
            None => type_mismatch("floor", arguments),
        },
        returns: |_, arguments| Ok(arguments[0].clone()),
        values,
    };
    let function = match name {
        "floor_time" => rounding("floor_time", |unit, columns, given| rounded(unit, &columns[0], given, false)),
        "ceil_time" => rounding("ceil_time", |unit, columns, given| rounded(unit, &columns[0], given, true)),
        _ => return None,
    };
    Some(Arc::new(function.into()))
}

/// The types of a function that takes a time or an interval and returns a number.
fn timed(name: &str, arguments: &[DataType]) -> Result<(Vec<DataType>, DataType)> {
    match arguments {
        [DataType::Interval(_) | DataType::Duration(_)] => Ok((vec![INTERVAL], DataType::Int64)),
        [time] if moment(time).is_some() => Ok((moment(time).into_iter().collect(), DataType::Int64)),
        _ => type_mismatch(name, arguments),
    }
}

fn parts(unit: Unit, times: &ArrayRef) -> Result<ArrayRef> {
    if matches!(times.data_type(), DataType::Time64(_)) && !unit.is_of_day() {
        return exec_err!("a TIME has no {unit}");
    }
    let parts: Int64Array = match times.data_type() {
        DataType::Interval(_) => {
            times.as_primitive::<IntervalMonthDayNanoType>().try_unary(|interval| part_of_interval(unit, interval))?
        }
        _ => micros_of(times)?.try_unary(|micros| part(unit, micros))?,
    };
    Ok(Arc::new(parts))
}

/// The part `unit` of a time in microseconds since 1970.
fn part(unit: Unit, micros: i64) -> Result<i64> {
    let date = || date_of(micros);
    Ok(match unit {
        Unit::Nanosecond => micros.rem_euclid(SECOND) * 1000,
        Unit::Microsecond => micros.rem_euclid(SECOND),
        Unit::Millisecond => micros.rem_euclid(SECOND) / MILLISECOND,
        Unit::Second => micros.rem_euclid(MINUTE) / SECOND,
        Unit::Minute => micros.rem_euclid(HOUR) / MINUTE,
        Unit::Hour => micros.rem_euclid(DAY) / HOUR,
        Unit::Epoch => micros / SECOND,
        Unit::Day => date()?.day().into(),
        Unit::DayOfWeek => date()?.weekday().number_from_sunday().into(),
        Unit::IsoDayOfWeek => date()?.weekday().number_from_monday().into(),
        Unit::DayOfYear => date()?.ordinal().into(),
        Unit::Week => date()?.iso_week().week().into(),
        Unit::Month => date()?.month().into(),
        Unit::Quarter => date()?.quarter().into(),
        Unit::Year => date()?.year().into(),
        Unit::IsoYear => date()?.iso_week().year().into(),
        Unit::Decade => (date()?.year() / 10).into(),
        // there is no year 0: the first century begins with the year 1
        Unit::Century => ((date()?.year() - 1).div_euclid(100) + 1).into(),
        Unit::Millennium => ((date()?.year() - 1).div_euclid(1000) + 1).into(),
    })
}

/// The part `unit` of an interval, excluding larger units: 3 hours of `1 03:00:00`.
fn part_of_interval(unit: Unit, interval: IntervalMonthDayNano) -> Result<i64> {
    let micros = interval.nanoseconds / 1000;
    let months = i64::from(interval.months);
    Ok(match unit {
        Unit::Nanosecond => interval.nanoseconds % (SECOND * 1000),
        Unit::Microsecond => micros % SECOND,
        Unit::Millisecond => micros % SECOND / MILLISECOND,
        Unit::Second => micros % MINUTE / SECOND,
        Unit::Minute => micros % HOUR / MINUTE,
        Unit::Hour => micros % DAY / HOUR,
        Unit::Day => i64::from(interval.days) + micros / DAY,
        Unit::Epoch => i64::from(interval.days) * (DAY / SECOND) + micros / SECOND,
        Unit::Month => months % 12,
        Unit::Quarter => months % 12 / 3 + 1,
        Unit::Year => months / 12,
        _ => return Err(exec_datafusion_err!("EXTRACT: an interval has no {unit}")),
    })
}

/// Rounds times to a unit, down or up.
fn rounded(unit: Unit, times: &ArrayRef, given: &DataType, up: bool) -> Result<ArrayRef> {
    let length = unit.length()?;
    let month_of = |micros| date_of(micros).map(|date| date.year() * 12 + date.month0() as i32);
    let floor = |micros: i64| match length {
        Length::Micros(length) => {
            // 1970 began on a Thursday, four days after a Sunday
            let shift = if unit == Unit::Week { 4 * DAY } else { 0 };
            Ok(micros.checked_sub((micros.rem_euclid(length) + shift) % length))
        }
        Length::Months(length) => {
            // centuries begin with years that end in 01
            let shift = if length >= 1200 { 12 } else { 0 };
            let month = month_of(micros)?;
            start_of_month(month - (month - shift).rem_euclid(length)).map(Some)
        }
    };
    let next = |floor: i64| match length {
        Length::Micros(length) => Ok(floor.checked_add(length)),
        Length::Months(length) => start_of_month(month_of(floor)? + length).map(Some),
    };
    let each = |micros: i64| {
        let rounded = match floor(micros)? {
            Some(floor) if up && floor != micros => next(floor)?,
            floor => floor,
        };
        rounded.ok_or_else(|| exec_datafusion_err!("a time is out of range"))
    };
    let rounded: Int64Array = micros_of(times)?.try_unary(each)?;
    times_of(rounded, given)
}
