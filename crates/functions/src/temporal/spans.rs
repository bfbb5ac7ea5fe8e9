//! Flink's arithmetic on time spans: TIMESTAMPADD, TIMESTAMPDIFF, OVERLAPS.

use super::times::is_length;
use super::units::{ByUnit, DAY, Length, Unit, micros_of, moment, times_of};
use crate::rowwise::{Rowwise, type_mismatch};
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Int64Array};
use arrow::compute::{cast, try_binary};
use arrow::datatypes::{DataType, Int64Type, IntervalMonthDayNanoType, IntervalUnit, TimeUnit};
use arrow::error::ArrowError;
use chrono::{DateTime, Datelike, Months, NaiveDateTime};
use datafusion_common::{Result, plan_err};
use datafusion_expr::ScalarUDF;
use std::sync::Arc;

/// `timestampadd(unit, number, time)`, `timestampdiff(unit, from, to)`, whose units are written without quotes in SQL, and
/// `overlaps(start, end, start, end)`, for `(start, end) OVERLAPS (start, end)`. An end may be an interval.
pub(crate) fn hidden(name: &str) -> Option<Arc<ScalarUDF>> {
    Some(match name {
        "timestampadd" => Arc::new(ScalarUDF::from(ByUnit {
            name: "timestampadd",
            unit_at: 0,
            arguments: 3,
            types: |arguments| match moment(&arguments[2]) {
                Some(time) if arguments[1].is_integer() || arguments[1].is_null() => {
                    Ok(vec![DataType::Utf8, DataType::Int64, time])
                }
                _ => type_mismatch("timestampadd", arguments),
            },
            returns: sum_type,
            values: added,
        })),
        "timestampdiff" => Arc::new(ScalarUDF::from(ByUnit {
            name: "timestampdiff",
            unit_at: 0,
            arguments: 3,
            types: |arguments| match (moment(&arguments[1]), moment(&arguments[2])) {
                (Some(from), Some(to)) => Ok(vec![DataType::Utf8, from, to]),
                _ => type_mismatch("timestampdiff", arguments),
            },
            returns: |unit, _| unit.length().map(|_| DataType::Int32),
            values: |unit, columns, given| counted(unit, columns, given),
        })),
        "date_diff" => Arc::new(ScalarUDF::from(ByUnit {
            name: "date_diff",
            unit_at: 0,
            arguments: 3,
            types: |arguments| match (moment(&arguments[1]), moment(&arguments[2])) {
                (Some(from), Some(to)) => Ok(vec![DataType::Utf8, from, to]),
                _ => type_mismatch("date_diff", arguments),
            },
            returns: |unit, _| unit.length().map(|_| DataType::Int64),
            values: |unit, columns, given| counted(unit, columns, given),
        })),
        "overlaps" => Rowwise::new("overlaps", periods, |columns, _| overlaps(columns)).partial().planned(),
        _ => return None,
    })
}

/// The type of a time and a number of units: a date and some hours make a timestamp.
fn sum_type(unit: Unit, arguments: &[DataType]) -> Result<DataType> {
    match (&arguments[2], unit.length()?) {
        (DataType::Date32, Length::Micros(length)) if length < DAY => {
            Ok(DataType::Timestamp(TimeUnit::Microsecond, None))
        }
        (DataType::Time64(_), Length::Months(_)) => plan_err!("timestampadd: a TIME has no {unit}"),
        (time, _) => Ok(time.clone()),
    }
}

fn added(unit: Unit, columns: &[ArrayRef], given: &DataType) -> Result<ArrayRef> {
    let length = unit.length()?;
    let add = |number: i64, micros: i64| match length {
        Length::Micros(length) => number.checked_mul(length).and_then(|length| micros.checked_add(length)),
        Length::Months(length) => months_later(micros, number.checked_mul(length.into())?),
    };
    let sums: Int64Array =
        try_binary(columns[1].as_primitive::<Int64Type>(), &micros_of(&columns[2])?, |number, micros| {
            add(number, micros).ok_or_else(out_of_range)
        })?;
    times_of(sums, given)
}

fn out_of_range() -> ArrowError {
    ArrowError::ComputeError("a time is out of range".into())
}

/// Adds months to a time. The day is clamped to the last one of a shorter month.
pub(crate) fn months_later(micros: i64, months: i64) -> Option<i64> {
    let (time, count) = (naive(micros)?, Months::new(u32::try_from(months.unsigned_abs()).ok()?));
    let moved = if months < 0 { time.checked_sub_months(count) } else { time.checked_add_months(count) };
    Some(moved?.and_utc().timestamp_micros())
}

pub(crate) fn naive(micros: i64) -> Option<NaiveDateTime> {
    Some(DateTime::from_timestamp_micros(micros)?.naive_utc())
}

/// Counts the whole units from the times of the second column to those of the third.
fn counted(unit: Unit, columns: &[ArrayRef], given: &DataType) -> Result<ArrayRef> {
    let length = unit.length()?;
    let count = |from: i64, to: i64| match length {
        Length::Micros(length) => to.checked_sub(from).map(|span| span / length),
        Length::Months(length) => Some(months_between(from, to)? / i64::from(length)),
    };
    let counts: Int64Array = try_binary(&micros_of(&columns[1])?, &micros_of(&columns[2])?, |from, to| {
        count(from, to).ok_or_else(out_of_range)
    })?;
    Ok(cast(&counts, given)?)
}

/// The whole months from one time to another. From the 31st to the last day of a shorter month is one.
fn months_between(from: i64, to: i64) -> Option<i64> {
    if to < from {
        return months_between(to, from).map(|months| -months);
    }
    let number = |time: NaiveDateTime| i64::from(time.year()) * 12 + i64::from(time.month0());
    let months = number(naive(to)?) - number(naive(from)?);
    Some(if months_later(from, months)? > to { months - 1 } else { months })
}

pub(crate) fn periods(arguments: &[DataType]) -> Result<(Vec<DataType>, DataType)> {
    let [start, end, other_start, other_end] = arguments else { return type_mismatch("overlaps", arguments) };
    let length = DataType::Interval(IntervalUnit::MonthDayNano);
    let end_of = |end: &DataType| if is_length(end) { Some(length.clone()) } else { moment(end) };
    match (moment(start), end_of(end), moment(other_start), end_of(other_end)) {
        (Some(a), Some(b), Some(c), Some(d)) => Ok((vec![a, b, c, d], DataType::Boolean)),
        _ => type_mismatch("overlaps", arguments),
    }
}

/// True where two periods overlap; their ends are inclusive.
fn overlaps(columns: &[ArrayRef]) -> Result<ArrayRef> {
    let (first, second) = (bounds(&columns[0], &columns[1])?, bounds(&columns[2], &columns[3])?);
    let overlap = |row: usize| {
        let [(start, end), (other_start, other_end)] = [&first, &second].map(|(starts, ends)| {
            let of = |times: &Int64Array| times.is_valid(row).then(|| times.value(row));
            match (of(starts), of(ends)) {
                (Some(start), Some(end)) => (Some(start.min(end)), Some(start.max(end))),
                // the bound that is not NULL can still prove the periods disjoint
                (start, end) => (end, start),
            }
        });
        let not_before = |end: Option<i64>, start: Option<i64>| Some(end? >= start?);
        match (not_before(end, other_start), not_before(other_end, start)) {
            (Some(false), _) | (_, Some(false)) => Some(false),
            (first, second) => first.and(second),
        }
    };
    Ok(Arc::new((0..columns[0].len()).map(overlap).collect::<BooleanArray>()))
}

/// The starts and ends of periods in microseconds.
pub(crate) fn bounds(starts: &ArrayRef, ends: &ArrayRef) -> Result<(Int64Array, Int64Array)> {
    let from = micros_of(starts)?;
    let to = match ends.data_type() {
        DataType::Interval(_) => {
            try_binary(&from, ends.as_primitive::<IntervalMonthDayNanoType>(), |micros, length| {
                let start = months_later(micros, length.months.into());
                let end =
                    start.and_then(|start| start.checked_add(i64::from(length.days) * DAY + length.nanoseconds / 1000));
                end.ok_or_else(out_of_range)
            })?
        }
        _ => micros_of(ends)?,
    };
    Ok((from, to))
}
