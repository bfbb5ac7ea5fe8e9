//! The columns that plan revision 1 infers from JSON and CSV. The state of its pipelines has their types.

use arrow::csv::reader::Format as ArrowFormat;
use highwater_connector::Sample;
use highwater_core::error::{Error, Result};
use highwater_format::inference::{Inferred, Kind, changed_row};
use highwater_format::{BYTE_ORDER_MARK, Format};
use std::sync::Arc;

/// `sample` as revision 1 saw it: the lines of all files as one text, of which Arrow infers the columns of CSV.
pub(super) fn flatten(sample: Sample) -> Result<Sample> {
    let Sample::Files(files, format) = sample else { return Ok(sample) };
    let text: Vec<u8> = files.into_iter().flat_map(|file| file.text).collect();
    let Format::Csv(settings) = *format else {
        return Ok(Sample::Records(text.split(|byte| *byte == b'\n').map(<[u8]>::to_vec).collect()));
    };
    let mut csv = ArrowFormat::default().with_header(true).with_delimiter(settings.delimiter).with_truncated_rows(true);
    csv = settings.quote.into_iter().fold(csv, ArrowFormat::with_quote);
    csv = settings.escape.into_iter().fold(csv, ArrowFormat::with_escape);
    csv = settings.comments.then_some(b'#').into_iter().fold(csv, ArrowFormat::with_comment);
    let found = csv.infer_schema(text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&text), None);
    let (schema, _) = found.map_err(|error| Error::data(format!("its first lines are no CSV: {error}")))?;
    Ok(Sample::Columns(Arc::new(schema)))
}

/// The columns of the `records` that are strict JSON; of their rows if all are changes, whatever the table's format.
pub(super) fn infer(records: &[Vec<u8>]) -> Result<Inferred> {
    let is_object =
        |record: &&Vec<u8>| serde_json::from_slice(record).is_ok_and(|value: serde_json::Value| value.is_object());
    let objects: Vec<&[u8]> = records.iter().filter(is_object).map(Vec::as_slice).collect();
    let rows: Option<Vec<&[u8]>> = objects.iter().map(|object| changed_row(object).map(str::as_bytes)).collect();
    let mut columns = Inferred::from_records(&rows.unwrap_or(objects), &Format::named("json")?)?.columns;
    columns.iter_mut().for_each(|(_, kind)| narrow(kind));
    Ok(Inferred { columns, warnings: Vec::new() })
}

fn narrow(kind: &mut Kind) {
    match kind {
        Kind::WideInteger | Kind::HugeInteger => *kind = Kind::Double,
        Kind::Timestamp(precision) => *precision = 3,
        Kind::List(element) => narrow(element),
        Kind::Row(fields) => fields.iter_mut().for_each(|(_, kind)| narrow(kind)),
        _ => {}
    }
}
