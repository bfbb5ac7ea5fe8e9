//! Gives the formats that know nothing of VARIANT another type in its place.

use crate::column_mapping::{FROM_RECORDS, renamed};
use crate::conversion::{Conversion, IsUsed, collect_or_earliest};
use crate::{BadRecord, Decode, Encode};
use arrow::array::BinaryArray;
use arrow::datatypes::{DataType, FieldRef, Fields, Schema, SchemaRef};
use highwater_core::batch::variant::{has_variant, replace_variant_types, variants_as_json};
use highwater_core::batch::{Batch, batch_of};
use highwater_core::error::{Error, Result};
use std::sync::Arc;

pub(crate) fn has_variants(schema: &Schema) -> bool {
    schema.fields().iter().any(|field| has_variant(field.data_type()))
}

/// `schema` with `replacement` in place of each VARIANT.
pub fn with_variants_as(schema: &Schema, replacement: &DataType) -> SchemaRef {
    let replace =
        |field: &FieldRef| field.as_ref().clone().with_data_type(replace_variant_types(field.data_type(), replacement));
    Arc::new(Schema::new_with_metadata(
        schema.fields().iter().map(replace).collect::<Fields>(),
        schema.metadata().clone(),
    ))
}

/// `rows` with JSON text in place of each VARIANT.
pub fn with_json_texts(rows: &Batch) -> Result<Batch> {
    if !has_variants(rows.schema_ref()) {
        return Ok(rows.clone());
    }
    let columns = rows.columns().iter().map(variants_as_json).collect();
    batch_of(with_variants_as(rows.schema_ref(), &DataType::Utf8), columns, rows.num_rows())
}

/// Gives `rows` the names of the `declared` columns, and then the types in which they are `stored`.
pub(crate) fn to_stored(rows: &Batch, declared: &SchemaRef, stored: &SchemaRef) -> Result<Batch> {
    convert(&renamed(rows, declared)?, stored, &|_| true).map_err(|bad| Error::data(bad.reason))
}

/// Converts the columns of `rows` that have another type in `schema`. The error is that of the first row.
fn convert(rows: &Batch, schema: &SchemaRef, is_used: IsUsed) -> Result<Batch, BadRecord> {
    let invalid = |error: Error| BadRecord { index: 0, reason: error.to_string() };
    let fields = rows.schema_ref().fields().iter().zip(schema.fields());
    let columns = rows.columns().iter().zip(fields).map(|(column, (from, to))| {
        if from.data_type() == to.data_type() {
            return Ok(Arc::clone(column));
        }
        Conversion::new(from, to, to.name(), FROM_RECORDS).map_err(invalid)?.apply(column, is_used)
    });
    batch_of(Arc::clone(schema), collect_or_earliest(columns)?, rows.num_rows()).map_err(invalid)
}

/// Parses the JSON texts that a decoder of strings has read.
pub(crate) struct JsonTextDecoder {
    pub strings: Box<dyn Decode>,
    /// The columns that are read.
    pub schema: SchemaRef,
}

impl Decode for JsonTextDecoder {
    fn prepare(&mut self, records: &BinaryArray) -> Result<()> {
        self.strings.prepare(records)
    }

    fn header(&mut self, record: &[u8]) -> Result<bool> {
        self.strings.header(record)
    }

    fn joins_records(&self, record: &[u8]) -> bool {
        self.strings.joins_records(record)
    }

    fn decode(&mut self, records: &BinaryArray) -> Result<Batch, BadRecord> {
        match self.strings.decode(records) {
            Ok(rows) => convert(&rows, &self.schema, &|_| true),
            // an earlier record may have a text that is not JSON
            Err(bad) if bad.index > 0 => self.decode(&records.slice(0, bad.index)).and(Err(bad)),
            Err(bad) => Err(bad),
        }
    }

    fn decode_leniently(&mut self, record: &[u8]) -> Option<Batch> {
        convert(&self.strings.decode_leniently(record)?, &self.schema, &|_| false).ok()
    }
}

/// Hands JSON texts to an encoder of strings.
pub(crate) struct JsonTextEncoder(pub Box<dyn Encode>);

impl Encode for JsonTextEncoder {
    fn encode(&mut self, rows: &Batch) -> Result<BinaryArray> {
        self.0.encode(&with_json_texts(rows)?)
    }
}
