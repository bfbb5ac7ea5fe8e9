//! `age`: the difference between two times in years, months and days.

use super::times::INTERVAL;
use super::units::{DAY, TIMESTAMP, date_of, micros_of};
use crate::arguments::try_by_row;
use crate::rowwise::{Rowwise, type_mismatch};
use arrow::array::{ArrayRef, IntervalMonthDayNanoArray};
use arrow::datatypes::{DataType, IntervalMonthDayNano};
use chrono::Datelike;
use datafusion_common::Result;
use datafusion_expr::ScalarUDF;
use std::sync::Arc;

pub(crate) fn all() -> Vec<Arc<ScalarUDF>> {
    let age = Rowwise::new("age", types, ages).documented(
        "age(end, start)",
        "Returns the interval from one time to another in years, months, days and a time.",
        "EXTRACT(YEAR FROM age(DATE '2026-03-01', DATE '2000-06-15')) -- 25",
    );
    vec![age.planned()]
}

fn types(given: &[DataType]) -> Result<(Vec<DataType>, DataType)> {
    let is_time =
        |of: &DataType| matches!(of, DataType::Timestamp(..) | DataType::Date32 | DataType::Null) || of.is_string();
    if given.len() == 2 && given.iter().all(is_time) {
        Ok((vec![TIMESTAMP; 2], INTERVAL))
    } else {
        type_mismatch("age", given)
    }
}

fn ages(columns: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let ends = micros_of(&columns[0])?;
    let starts = micros_of(&columns[1])?;
    let ages = try_by_row(columns, &mut |row| age(ends.value(row), starts.value(row)))?;
    Ok(Arc::new(IntervalMonthDayNanoArray::from(ages)))
}

/// Subtracts field by field. As in PostgreSQL, a borrowed month has the length of the earlier time's month.
fn age(end: i64, start: i64) -> Result<IntervalMonthDayNano> {
    if end < start {
        return age(start, end).map(IntervalMonthDayNano::wrapping_neg);
    }
    let last = date_of(end)?;
    let first = date_of(start)?;
    let micros = end.rem_euclid(DAY) - start.rem_euclid(DAY);
    let days = last.day() as i32 - first.day() as i32 - i32::from(micros < 0);
    let months = (last.year() - first.year()) * 12 + last.month() as i32 - first.month() as i32 - i32::from(days < 0);
    let days = if days < 0 { days + i32::from(first.num_days_in_month()) } else { days };
    Ok(IntervalMonthDayNano::new(months, days, micros.rem_euclid(DAY) * 1000))
}
