//! Prints integers, decimals, dates and timestamps for JSON and CSV.
//!
//! The texts are those of Arrow's formatter, which prints all other columns. That parses a timestamp's format again for each value, and
//! allocates strings for each decimal.

use crate::swar::{ZEROS, append_chunk, split_digits};
use arrow::array::{Array, AsArray};
use arrow::datatypes::{
    DataType, Date32Type, Decimal128Type, Int32Type, Int64Type, TimeUnit, TimestampMicrosecondType,
};
use chrono::{Datelike, NaiveDate};

const DAY_MICROS: i64 = 86_400_000_000;

/// The first number with more digits than a word has bytes.
const WORD_LIMIT: u64 = 100_000_000;

/// The formats that make Arrow print timestamps in the default [`TimeStyle`], without and with a time zone.
pub(crate) const SQL_TIMESTAMP: &str = "%Y-%m-%d %H:%M:%S%.f";
pub(crate) const SQL_TIMESTAMP_WITH_ZONE: &str = "%Y-%m-%d %H:%M:%S%.f%:z";

/// The form of timestamps. The default is `2024-05-01 12:00:00.500+00:00`.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct TimeStyle {
    /// True for a `T` between date and time, and `Z` for UTC.
    pub iso: bool,
    /// True for fractions without zeros at the end, and all instants in UTC with `Z`.
    pub flink: bool,
}

/// Prints the values of one column.
pub(crate) enum Printer<'a> {
    Int32(&'a [i32]),
    Int64(&'a [i64]),
    /// The values have at most 18 digits.
    Decimal {
        values: &'a [i128],
        scale: usize,
    },
    Date(&'a [i32]),
    Timestamp {
        values: &'a [i64],
        style: TimeStyle,
        zone: &'static str,
    },
}

impl<'a> Printer<'a> {
    /// None if `column` is left to Arrow. It must have passed [`out_of_range`](crate::out_of_range).
    pub fn new(column: &'a dyn Array, style: TimeStyle) -> Option<Self> {
        match column.data_type() {
            DataType::Int32 => Some(Printer::Int32(column.as_primitive::<Int32Type>().values())),
            DataType::Int64 => Some(Printer::Int64(column.as_primitive::<Int64Type>().values())),
            DataType::Decimal128(precision, scale @ 0..=18) => {
                let values = column.as_primitive::<Decimal128Type>().values();
                let limit = 10_u128.pow(u32::from(*precision).min(18));
                let are_short = values.iter().all(|value| value.unsigned_abs() < limit);
                are_short.then_some(Printer::Decimal { values, scale: *scale as usize })
            }
            DataType::Date32 => Some(Printer::Date(column.as_primitive::<Date32Type>().values())),
            DataType::Timestamp(TimeUnit::Microsecond, zone) => {
                let zone = match zone.as_deref() {
                    None => "",
                    Some(_) if style.flink => "Z",
                    Some("+00:00" | "UTC") if style.iso => "Z",
                    Some("+00:00" | "UTC") => "+00:00",
                    Some(_) => return None,
                };
                let values = column.as_primitive::<TimestampMicrosecondType>().values();
                Some(Printer::Timestamp { values, style, zone })
            }
            _ => None,
        }
    }

    /// Appends the value in `row`, which is not NULL.
    #[inline(always)]
    pub fn print(&self, row: usize, out: &mut Vec<u8>) {
        match *self {
            Printer::Int32(values) => print_integer(values[row].into(), out),
            Printer::Int64(values) => print_integer(values[row], out),
            Printer::Decimal { values, scale } => print_decimal(values[row] as i64, scale, out),
            Printer::Date(values) => print_date(values[row], false, out),
            Printer::Timestamp { values, style, zone } => {
                print_timestamp(values[row], style, out);
                zone.bytes().for_each(|byte| out.push(byte));
            }
        }
    }
}

#[inline(always)]
fn print_integer(number: i64, out: &mut Vec<u8>) {
    append_chunk(out, b"-", usize::from(number < 0));
    print_digits(number.unsigned_abs(), 1, out);
}

/// Prints `number`, padded with zeros to `width` digits.
#[inline(always)]
fn print_digits(number: u64, width: usize, out: &mut Vec<u8>) {
    if number >= WORD_LIMIT || width > 8 {
        return print_many_digits(number, width, out);
    }
    let digits = split_digits(number as u32);
    let skipped = (digits.trailing_zeros() as usize / 8).min(8 - width.max(1));
    append_chunk(out, &((digits | ZEROS) >> (8 * skipped)).to_le_bytes(), 8 - skipped);
}

#[inline(never)]
fn print_many_digits(number: u64, width: usize, out: &mut Vec<u8>) {
    print_digits(number / WORD_LIMIT, width.saturating_sub(8), out);
    out.extend_from_slice(&eight_digits((number % WORD_LIMIT) as u32));
}

#[inline(always)]
fn eight_digits(number: u32) -> [u8; 8] {
    (split_digits(number) | ZEROS).to_le_bytes()
}

fn print_decimal(unscaled: i64, scale: usize, out: &mut Vec<u8>) {
    let unit = 10_u64.pow(scale as u32);
    append_chunk(out, b"-", usize::from(unscaled < 0));
    print_digits(unscaled.unsigned_abs() / unit, 1, out);
    if scale > 0 {
        out.push(b'.');
        print_digits(unscaled.unsigned_abs() % unit, scale, out);
    }
}

/// A year that is negative or has more than four digits gets a sign and four digits at least, except in the timestamps of `flink`.
fn print_date(days: i32, flink: bool, out: &mut Vec<u8>) {
    let date = NaiveDate::from_epoch_days(days).expect("`out_of_range` has refused dates that cannot be written");
    let year = date.year();
    if year < 0 {
        out.push(b'-');
    } else if year > 9999 && !flink {
        out.push(b'+');
    }
    print_digits(year.unsigned_abs().into(), if flink && year < 0 { 3 } else { 4 }, out);
    let mut text = eight_digits(date.month() * 100_000 + date.day() * 100);
    text[0] = b'-';
    text[3] = b'-';
    out.extend_from_slice(&text[.."-05-01".len()]);
}

/// Prints a timestamp without its time zone.
pub(crate) fn print_timestamp(micros: i64, style: TimeStyle, out: &mut Vec<u8>) {
    print_date(micros.div_euclid(DAY_MICROS) as i32, style.flink, out);
    out.push(if style.iso { b'T' } else { b' ' });

    let seconds = (micros.rem_euclid(DAY_MICROS) / 1_000_000) as u32;
    let mut time = eight_digits(seconds / 3600 * 1_000_000 + seconds / 60 % 60 * 1000 + seconds % 60);
    time[2] = b':';
    time[5] = b':';
    out.extend_from_slice(&time);

    let fraction = micros.rem_euclid(1_000_000) as u32;
    if fraction > 0 {
        let digits = split_digits(fraction * 100);
        let length = 8 - digits.leading_zeros() as usize / 8;
        out.push(b'.');
        append_chunk(
            out,
            &(digits | ZEROS).to_le_bytes(),
            if style.flink { length } else { length.next_multiple_of(3) },
        );
    }
}
