//! Fields that Flink reads and writes differently: empty texts, BYTES in base64, timestamps as in its JSON, and an ARRAY or ROW, whose
//! parts are in one field with a delimiter of their own. That delimiter has no escape, so parts cannot be nested.

use super::{Settings, of_texts};
use crate::declared::parts;
use crate::printer::{TimeStyle, print_timestamp};
use crate::{reason, scalars};
use arrow::array::{Array, ArrayRef, AsArray, BinaryArray, ListArray, StringArray, StructArray};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::compute::cast;
use arrow::datatypes::{DataType, TimeUnit, TimestampMicrosecondType};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use std::sync::Arc;

/// True if a field can have values of type `kind`.
pub(super) fn has_type(kind: &DataType) -> bool {
    match kind {
        DataType::List(_) | DataType::Struct(_) => parts(kind).iter().all(|part| !part.data_type().is_nested()),
        _ => !kind.is_nested(),
    }
}

/// Parses fields into a column of type `kind`. In `texts` those that stand for NULL are NULL.
pub(super) fn parse(texts: &StringArray, kind: &DataType, settings: &Settings) -> Result<ArrayRef, String> {
    let values = || texts.iter().map(|text| text.or(settings.keeps_empty.then_some("")));
    match kind {
        DataType::Utf8 if settings.keeps_empty && texts.null_count() > 0 => {
            Ok(Arc::new(values().collect::<StringArray>()))
        }
        DataType::Binary => {
            let decode =
                |text: &str| BASE64_STANDARD.decode(text).map_err(|_| scalars::unreadable(&format!("'{text}'"), kind));
            Ok(Arc::new(values().map(|text| text.map(decode).transpose()).collect::<Result<BinaryArray, _>>()?))
        }
        DataType::List(item) => {
            let lists: Vec<Vec<Option<&str>>> = values().map(|text| split(text, settings)).collect();
            let elements = parse(&lists.iter().flatten().copied().collect(), item.data_type(), settings)?;
            let offsets = OffsetBuffer::from_lengths(lists.iter().map(Vec::len));
            let nulls: NullBuffer = values().map(|text| text.is_some()).collect();
            let lists = ListArray::try_new(Arc::clone(item), offsets, elements, Some(nulls));
            Ok(Arc::new(lists.map_err(|error| reason(&error))?))
        }
        DataType::Struct(fields) => {
            let rows: Vec<Vec<Option<&str>>> = values().map(|text| split(text, settings)).collect();
            if let Some(row) = rows.iter().find(|row| !row.is_empty() && row.len() != fields.len()) {
                return Err(format!("expected a ROW of {} fields, found {}", fields.len(), row.len()));
            }
            let column = |index: usize| {
                let texts = rows.iter().map(|row| row.get(index).copied().flatten()).collect();
                parse(&texts, fields[index].data_type(), settings)
            };
            let columns = (0..fields.len()).map(column).collect::<Result<_, _>>()?;
            let nulls: NullBuffer = rows.iter().map(|row| !row.is_empty()).collect();
            Ok(Arc::new(StructArray::try_new(fields.clone(), columns, Some(nulls)).map_err(|error| reason(&error))?))
        }
        _ => of_texts(texts, kind),
    }
}

/// The parts of an ARRAY or ROW; None for those that stand for NULL. An empty field has no parts.
fn split<'a>(field: Option<&'a str>, settings: &Settings) -> Vec<Option<&'a str>> {
    let Some(field) = field.filter(|field| !field.is_empty()) else { return Vec::new() };
    field.split(&settings.element_delimiter).map(|part| Some(part).filter(|part| *part != settings.null)).collect()
}

/// Turns `column` into texts if the library would write it differently, or not at all.
pub(super) fn format(column: &ArrayRef, settings: &Settings) -> Result<ArrayRef, String> {
    let format_part = |part: &ArrayRef| -> Result<StringArray, String> {
        let texts = cast(&format(part, settings)?, &DataType::Utf8).map_err(|error| reason(&error))?;
        Ok(texts.as_string().clone())
    };
    let texts: StringArray = match column.data_type() {
        DataType::Binary => {
            column.as_binary::<i32>().iter().map(|bytes| Some(BASE64_STANDARD.encode(bytes?))).collect()
        }
        DataType::Timestamp(TimeUnit::Microsecond, zone) => {
            let text = |micros: i64| {
                let mut text = Vec::new();
                print_timestamp(micros, TimeStyle { iso: false, flink: true }, &mut text);
                text.extend(zone.as_ref().map(|_| b'Z'));
                String::from_utf8(text).expect("a timestamp is ASCII")
            };
            column.as_primitive::<TimestampMicrosecondType>().iter().map(|micros| micros.map(text)).collect()
        }
        DataType::List(_) => {
            let text = |list: ArrayRef| join(format_part(&list)?.iter(), settings);
            column.as_list::<i32>().iter().map(|list| list.map(text).transpose()).collect::<Result<_, _>>()?
        }
        DataType::Struct(_) => {
            let fields = column.as_struct().columns().iter().map(format_part).collect::<Result<Vec<_>, _>>()?;
            let text = |row| join(fields.iter().map(|field| field.is_valid(row).then(|| field.value(row))), settings);
            let rows = (0..column.len()).map(|row| column.is_valid(row).then(|| text(row)).transpose());
            rows.collect::<Result<_, _>>()?
        }
        _ => return Ok(Arc::clone(column)),
    };
    Ok(Arc::new(texts))
}

/// Joins the parts of an ARRAY or ROW. Refuses a part that would be read back as several.
fn join<'a>(parts: impl Iterator<Item = Option<&'a str>>, settings: &'a Settings) -> Result<String, String> {
    let delimiter = settings.element_delimiter.as_str();
    let parts: Vec<&str> = parts.map(|part| part.unwrap_or(&settings.null)).collect();
    if parts.iter().any(|part| part.contains(delimiter)) {
        return Err(format!("an element contains '{delimiter}': set another 'csv.array-element-delimiter'"));
    }
    Ok(parts.join(delimiter))
}
