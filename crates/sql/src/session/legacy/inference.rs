//! The columns that earlier releases inferred. The state of their pipelines has these types.

use crate::session::Session;
use crate::session::schema_inference::fields;
use arrow::csv::reader::Format as ArrowFormat;
use arrow::datatypes::{DataType, Field};
use highwater_connector::Sample;
use highwater_core::error::{Error, Result};
use highwater_core::text::without_mark;
use highwater_format::inference::{Inferred, Kind, Mode, changed_row};
use highwater_format::{Format, avro_inference};
use highwater_plan::{Fallback, RetiredSetting};
use serde_json::Value;
use std::sync::Arc;

impl Session<'_> {
    /// True if each table that is sampled now gets the types of 0.3.0.
    pub fn has_only_lossy_types(&self) -> bool {
        self.choices.has_fallback(&Fallback::AllLossyTypes) || RetiredSetting::LossyInference.applies()
    }

    /// The `columns` of `table`, of which those with a [`Fallback::LossyType`] are replaced by their `lossy` namesakes.
    pub fn with_lossy_types(
        &mut self,
        table: &str,
        mut columns: Vec<Field>,
        lossy: impl FnOnce() -> Result<Vec<Field>>,
    ) -> Result<Vec<Field>> {
        let fallback = |column: &Field| Fallback::LossyType(table.to_owned(), column.name().clone());
        if self.has_only_lossy_types() {
            let lossy = lossy()?;
            let differing = lossy.iter().filter(|column| !columns.contains(column));
            self.choices.fallbacks.get_or_insert_default().extend(differing.map(fallback));
            return Ok(lossy);
        }

        let is_lossy = |column: &Field| self.choices.has_fallback(&fallback(column));
        if columns.iter().any(is_lossy) {
            for old in lossy()?.into_iter().filter(is_lossy) {
                if let Some(column) = columns.iter_mut().find(|column| column.name() == old.name()) {
                    *column = old;
                }
            }
        }
        Ok(columns)
    }
}

/// The columns that plan revision 1 infers from `sample`; none if its records have no field names.
pub(crate) fn columns(sample: Sample) -> Result<Vec<Field>> {
    let sample = flatten(sample)?;
    let mut columns = match &sample {
        Sample::Records(lines) => fields::of_kinds(&infer(lines)?.columns, false),
        Sample::Columns(schema) => fields::supported(schema.fields()),
        Sample::Avro(schema) => fields::supported(&avro_inference::columns_of(schema, false, false)?),
        Sample::Files(..) | Sample::Table(_) | Sample::Nameless => Vec::new(),
    };
    let left_out = left_out(&sample);
    columns.retain(|column| !left_out.contains(column.name()));
    Ok(columns)
}

/// `sample` as revision 1 saw it: the lines of all files as one text, of which Arrow infers the columns of CSV.
fn flatten(sample: Sample) -> Result<Sample> {
    let Sample::Files(files, format) = sample else { return Ok(sample) };
    let mut text = Vec::new();
    for file in files {
        text.extend(file.text);
        text.extend(text.last().is_some_and(|last| *last != b'\n').then_some(b'\n'));
    }
    let Format::Csv(settings) = *format else {
        return Ok(Sample::Records(text.split(|byte| *byte == b'\n').map(<[u8]>::to_vec).collect()));
    };
    let mut csv = ArrowFormat::default().with_header(true).with_delimiter(settings.delimiter).with_truncated_rows(true);
    csv = settings.quote.into_iter().fold(csv, ArrowFormat::with_quote);
    csv = settings.escape.into_iter().fold(csv, ArrowFormat::with_escape);
    csv = settings.comments.then_some(b'#').into_iter().fold(csv, ArrowFormat::with_comment);
    let found = csv.infer_schema(without_mark(&text), None);
    let (schema, _) = found.map_err(|error| Error::data(format!("its first lines are not valid CSV: {error}")))?;
    Ok(Sample::Columns(Arc::new(schema)))
}

/// The columns of the `records` that are strict JSON; of their rows if all are changes, whatever the table's format.
fn infer(records: &[Vec<u8>]) -> Result<Inferred> {
    let is_object =
        |record: &&Vec<u8>| serde_json::from_slice(record).is_ok_and(|value: serde_json::Value| value.is_object());
    let objects: Vec<&[u8]> = records.iter().filter(is_object).map(Vec::as_slice).collect();
    let rows: Option<Vec<&[u8]>> = objects.iter().map(|object| changed_row(object).map(str::as_bytes)).collect();
    let mut columns = Inferred::from_records(&rows.unwrap_or(objects), &Format::named("json")?, Mode::Legacy)?.columns;
    columns.iter_mut().for_each(|(_, kind)| narrow(kind));
    Ok(Inferred { columns, warnings: Vec::new() })
}

fn narrow(kind: &mut Kind) {
    match kind {
        Kind::WideInteger | Kind::HugeInteger => *kind = Kind::Double,
        Kind::Timestamp(precision) | Kind::Instant(precision) => *precision = 3,
        Kind::List(element) => narrow(element),
        Kind::Row(fields) => fields.iter_mut().for_each(|(_, kind)| narrow(kind)),
        _ => {}
    }
}

/// The names of the columns in `sample` that plan revision 1 does not infer. The state of its pipelines lacks them.
fn left_out(sample: &Sample) -> Vec<String> {
    fn has_wide_decimal(field: &Field) -> bool {
        match field.data_type() {
            DataType::List(inner) | DataType::Map(inner, _) => has_wide_decimal(inner),
            DataType::Struct(fields) => fields.iter().any(|field| has_wide_decimal(field)),
            other => matches!(other, DataType::Decimal256(..)),
        }
    }
    fn has_union_or_full_name(kind: &Value) -> bool {
        let fields = kind["fields"].as_array().into_iter().flatten();
        match kind {
            Value::String(name) => name == "null" || name.contains('.'),
            Value::Array(branches) => {
                let others: Vec<&Value> = branches.iter().filter(|branch| *branch != "null").collect();
                others.len() != 1 || has_union_or_full_name(others[0])
            }
            Value::Object(_) => {
                fields.chain(["type", "items", "values"].map(|key| &kind[key])).any(has_union_or_full_name)
            }
            _ => false,
        }
    }
    match sample {
        Sample::Columns(schema) => {
            schema.fields().iter().filter(|field| has_wide_decimal(field)).map(|field| field.name().clone()).collect()
        }
        Sample::Avro(text) => {
            let schema: Value = serde_json::from_str(text).unwrap_or_default();
            let fields =
                schema["fields"].as_array().into_iter().flatten().filter(|field| has_union_or_full_name(field));
            fields.filter_map(|field| field["name"].as_str().map(str::to_owned)).collect()
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn avro_unions_are_left_out() {
        let schema = r#"{"type": "record", "name": "order", "fields": [
            {"name": "note", "type": ["null", "string"]}, {"name": "either", "type": ["int", "string"]}
        ]}"#;
        assert_eq!(columns(Sample::Avro(schema.into())).unwrap(), [Field::new("note", DataType::Utf8, true)]);
    }
}
