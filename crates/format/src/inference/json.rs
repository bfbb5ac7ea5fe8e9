//! Infers columns from JSON objects, or from the rows in Debezium's changes.

use super::values::ValueInference;
use super::{Inferred, Kind, Mode, Sampled, connect, good_records, quoted_list};
use crate::Format;
use crate::json::{fields_of, object, text_of};
use highwater_core::error::{Error, Result};

/// Infers the columns of `records`.
pub(super) fn infer(records: Vec<Sampled>, format: &Format, mode: Mode) -> Result<Inferred> {
    let mut rows = Vec::new();
    for record in &records {
        let elements = format.message_splitter()(record.bytes);
        for element in elements.unwrap_or_else(|| vec![record.bytes]) {
            let bad =
                |reason| Error::data(reason).within(&record.place).help("fix the records, or choose another 'format'");
            rows.push(row_of(element, format).map_err(bad));
        }
    }
    let rows = good_records(rows)?;
    let mut schemas: Vec<&str> = rows.iter().filter_map(|(_, schema)| *schema).collect();
    schemas.dedup();
    let mut all = Kind::Null;
    for row in schemas.into_iter().filter_map(connect::row_kind) {
        all.widen(row);
    }
    if let Kind::Row(columns) = all {
        return Ok(Inferred::new(columns, Vec::new()));
    }
    let mut inference = ValueInference::new(mode);
    let columns = inference.columns(&rows.iter().map(|(row, _)| *row).collect::<Vec<_>>())?;
    let left_out = Vec::from_iter(inference.left_out);
    let warning = (!left_out.is_empty()).then(|| {
        format!("{}: left out, as the name is empty or has a quote or a control character", quoted_list(&left_out))
    });
    Ok(Inferred::new(columns, warning.into_iter().collect()))
}

/// The object in `record` that has the columns, and the schema in the envelope of a change.
fn row_of<'a>(record: &'a [u8], format: &Format) -> Result<(&'a str, Option<&'a str>), String> {
    object(record, |_, _| Ok(()))?;
    let text = text_of(record)?.trim_ascii();
    if !format.changes() {
        return Ok((text, None));
    }
    let row = changed_row(record).ok_or("it has no \"op\" and row: not a change as Debezium writes it")?;
    Ok((row, field(text, "schema")))
}

/// The row in a change as Debezium writes it, with or without the envelope of Kafka Connect. None if `record` is no such change.
pub fn changed_row(record: &[u8]) -> Option<&str> {
    let record = text_of(record).ok()?;
    let change = field(record, "payload").filter(|payload| payload.starts_with('{')).unwrap_or(record);
    field(change, "op").filter(|op| op.starts_with('"'))?;
    ["after", "before"].into_iter().filter_map(|name| field(change, name)).find(|row| row.starts_with('{'))
}

fn field<'a>(object: &'a str, name: &str) -> Option<&'a str> {
    fields_of(object).into_iter().rfind(|(own, _)| own == name).map(|(_, value)| value)
}
