//! The warning for records that have none of a table's columns. Formats take a missing field for NULL, so nothing else would tell.

use crate::declared::{DeclaredField, same_name};
use crate::{BadRecord, Decode, Format, warn_once};
use arrow::array::{Array, ArrayRef, AsArray, BinaryArray};
use arrow::datatypes::SchemaRef;
use highwater_core::batch::Batch;
use highwater_core::error::Result;
use std::sync::Arc;

/// Number of names that the warning lists at most.
const NAMES_MAX: usize = 20;

/// Warns if none of the `fields` of records is one of the `columns`, which are all of the table's, whether or not they are read.
pub(crate) fn warn_if_no_column_matches(columns: &[String], fields: &[impl AsRef<str>]) {
    let columns: Vec<&str> = columns.iter().map(String::as_str).collect();
    let fields: Vec<&str> = fields.iter().map(AsRef::as_ref).collect();
    let is_column = |field: &&str| columns.iter().any(|column| same_name(column, field));
    if columns.is_empty() || fields.is_empty() || fields.iter().any(is_column) {
        return;
    }
    warn_once(format!(
        "the records have none of the table's columns, so {} is NULL: their fields are {}",
        list(&columns),
        list(&fields)
    ));
}

/// Wraps a decoder of any format, and warns if its first records have no value in any column of the table.
pub(crate) struct UnmatchedCheck {
    decoder: Box<dyn Decode>,
    /// The format and all columns of the table, until the first records have been checked.
    table: Option<(Format, SchemaRef)>,
}

impl UnmatchedCheck {
    /// Wraps `decoder`, which reads `format` for some columns of `table`.
    pub fn wrap(decoder: impl Decode + 'static, format: &Format, table: &SchemaRef) -> Box<dyn Decode> {
        Box::new(UnmatchedCheck { decoder: Box::new(decoder), table: Some((format.clone(), Arc::clone(table))) })
    }
}

impl Decode for UnmatchedCheck {
    fn prepare(&mut self, records: &BinaryArray) -> Result<()> {
        self.decoder.prepare(records)
    }

    fn decode(&mut self, records: &BinaryArray) -> Result<Batch, BadRecord> {
        let rows = self.decoder.decode(records)?;
        if let Some((format, table)) = self.table.take_if(|_| records.null_count() < records.len()) {
            check_first_rows(&rows, records, &format, &table);
        }
        Ok(rows)
    }

    fn decode_leniently(&mut self, record: &[u8]) -> Option<Batch> {
        self.decoder.decode_leniently(record)
    }

    fn is_unreadable(&mut self, record: &[u8]) -> bool {
        self.decoder.is_unreadable(record)
    }
}

/// Warns if `records`, which gave `rows`, have no value in any column of `table`.
fn check_first_rows(rows: &Batch, records: &BinaryArray, format: &Format, table: &SchemaRef) {
    let sides: Vec<&[ArrayRef]> = if format.changes() {
        rows.columns().iter().filter_map(|side| Some(side.as_struct_opt()?.columns())).collect()
    } else {
        vec![rows.columns()]
    };
    let read = sides.first().map_or(0, |columns| columns.len());
    if read == 0 || sides.concat().iter().any(|column| column.logical_null_count() < column.len()) {
        return;
    }
    if read < table.fields().len() {
        // the decoder of all columns has this check, too; its errors are of columns that nobody reads
        let all: Vec<usize> = (0..table.fields().len()).collect();
        if let Ok(mut decoder) = format.decoder(table, &all)
            && decoder.prepare(records).is_ok()
        {
            let _ = decoder.decode(records);
        }
        return;
    }
    let names: Vec<String> = table.fields().iter().map(|field| DeclaredField::of(field).name).collect();
    let advice = if matches!(format, Format::Avro(_)) { ", and changes need 'debezium-avro'" } else { "" };
    warn_once(format!(
        "the first records have none of the table's columns, so {} is NULL: columns have the names of fields{advice}",
        list(&names.iter().map(String::as_str).collect::<Vec<_>>())
    ));
}

/// `names` with commas between them, and only the first ones of many.
pub(crate) fn list(names: &[&str]) -> String {
    let more = if names.len() > NAMES_MAX { ", …" } else { "" };
    format!("{}{more}", names[..names.len().min(NAMES_MAX)].join(", "))
}
