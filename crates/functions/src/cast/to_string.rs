//! `CAST(… AS STRING)` as Flink writes values: `[1, NULL]`, `{a=2}`, `(a, TRUE)`.

use super::flink_text::{float_texts, time_texts};
use crate::nested::bitmaps;
use crate::nested::objects::attribute_names;
use crate::rowwise::{Rowwise, type_mismatch};
use arrow::array::{Array, ArrayRef, AsArray, StringArray, StringBuilder};
use arrow::compute::cast;
use arrow::datatypes::{
    DataType, Float32Type, Float64Type, Int64Type, IntervalMonthDayNano, IntervalMonthDayNanoType, IntervalUnit,
};
use datafusion_common::Result;
use datafusion_expr::ScalarUDF;
use highwater_core::batch::opaque::Opaque;
use std::ops::Range;
use std::sync::Arc;

/// The hidden function `name`, to which a CAST is rewritten: `text_of_value(value [, digits])`. Times have at least `digits`, a constant,
/// in the fraction of the second.
pub(crate) fn hidden(name: &str) -> Option<Arc<ScalarUDF>> {
    let types = |arguments: &[DataType]| match arguments {
        [_] => Ok((arguments.to_vec(), DataType::Utf8)),
        [value, digits] if digits.is_integer() => Ok((vec![value.clone(), DataType::Int64], DataType::Utf8)),
        _ => type_mismatch("text_of_value", arguments),
    };
    let values = |columns: &[ArrayRef], _: &DataType| -> Result<ArrayRef> {
        let digits = columns.get(1).filter(|digits| !digits.is_empty() && digits.is_valid(0));
        let digits = digits.map(|digits| digits.as_primitive::<Int64Type>().value(0).clamp(0, 9) as usize);
        Ok(Arc::new(texts_of(&columns[0], digits)?))
    };
    (name == "text_of_value").then(|| Rowwise::new("text_of_value", types, values).transparent().planned())
}

/// The text of each value; NULL for a NULL.
fn texts_of(values: &ArrayRef, digits: Option<usize>) -> Result<StringArray> {
    Ok(match values.data_type() {
        DataType::List(_) => {
            let lists = values.as_list::<i32>();
            let elements = texts_of(lists.values(), digits)?;
            let element = |text: &mut String, place| text.push_str(text_or_null(&elements, place));
            written(values, '[', ']', |row| range(lists.value_offsets(), row), element)
        }
        DataType::Map(..) => {
            let maps = values.as_map();
            let (keys, of) = (texts_of(maps.keys(), digits)?, texts_of(maps.values(), digits)?);
            let entry =
                |text: &mut String, place| text.extend([text_or_null(&keys, place), "=", text_or_null(&of, place)]);
            written(values, '{', '}', |row| range(maps.value_offsets(), row), entry)
        }
        other if let Some(opaque) = Opaque::of(other) => match opaque {
            Opaque::Bitmap => bitmaps::texts(values)?,
            Opaque::Variant => Opaque::content(values)?.as_string().clone(),
        },
        DataType::Struct(fields) => {
            let names = attribute_names(fields);
            let fields = values.as_struct().columns().iter().map(|field| texts_of(field, digits));
            let fields = fields.collect::<Result<Vec<_>>>()?;
            let field = |text: &mut String, place: usize| {
                let (row, index) = (place / fields.len(), place % fields.len());
                text.extend(names.iter().flat_map(|names| [names[index], "="]));
                text.push_str(text_or_null(&fields[index], row));
            };
            written(values, '(', ')', |row| row * fields.len()..(row + 1) * fields.len(), field)
        }
        DataType::Boolean => {
            values.as_boolean().iter().map(|value| value.map(|value| if value { "TRUE" } else { "FALSE" })).collect()
        }
        DataType::Float32 => float_texts(values.as_primitive::<Float32Type>().iter()),
        DataType::Float64 => float_texts(values.as_primitive::<Float64Type>().iter()),
        DataType::Timestamp(..) | DataType::Time64(_) | DataType::Date32 => {
            time_texts(values, digits.unwrap_or_default())?
        }
        DataType::Interval(IntervalUnit::MonthDayNano) => {
            values.as_primitive::<IntervalMonthDayNanoType>().iter().map(|length| length.map(interval_text)).collect()
        }
        _ => cast(values, &DataType::Utf8)?.as_string::<i32>().clone(),
    })
}

fn text_or_null(texts: &StringArray, place: usize) -> &str {
    if texts.is_valid(place) { texts.value(place) } else { "NULL" }
}

fn range(offsets: &[i32], row: usize) -> Range<usize> {
    offsets[row] as usize..offsets[row + 1] as usize
}

/// Writes the parts of each row between brackets.
fn written(
    values: &ArrayRef,
    open: char,
    close: char,
    parts: impl Fn(usize) -> Range<usize>,
    write: impl Fn(&mut String, usize),
) -> StringArray {
    let (mut texts, mut text) = (StringBuilder::new(), String::new());
    for row in 0..values.len() {
        if values.is_null(row) {
            texts.append_null();
            continue;
        }
        text.clear();
        text.push(open);
        for (number, part) in parts(row).enumerate() {
            text.push_str(if number == 0 { "" } else { ", " });
            write(&mut text, part);
        }
        text.push(close);
        texts.append_value(&text);
    }
    texts.finish()
}

/// An interval as `+1 02:03:04.000`, in days and a time, or as `+1-02`, in years and months. One that has both begins with the latter.
fn interval_text(length: IntervalMonthDayNano) -> String {
    let sign = |negative: bool| if negative { '-' } else { '+' };
    let months = length.months.unsigned_abs();
    let long = format!("{}{}-{:02}", sign(length.months < 0), months / 12, months % 12);
    let millis = i128::from(length.days) * 86_400_000 + i128::from(length.nanoseconds / 1_000_000);
    let (rest, of_second) = (millis.unsigned_abs() / 1000, millis.unsigned_abs() % 1000);
    let (days, hours, minutes, seconds) = (rest / 86_400, rest / 3600 % 24, rest / 60 % 60, rest % 60);
    let short = format!("{}{days} {hours:02}:{minutes:02}:{seconds:02}.{of_second:03}", sign(millis < 0));
    match (length.months, millis) {
        (0, _) => short,
        (_, 0) => long,
        _ => format!("{long} {short}"),
    }
}
