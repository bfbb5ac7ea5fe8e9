//! The record by which a keyed sink replaces the contents of its target (ADR 76).
//!
//! It is the first unpublished record of shard 0, and the rest of its checkpoint has all rows of the query. So it is stored, inherited and
//! repeated like any other record. The publisher removes the old rows in the transaction or commit that writes that checkpoint.

use arrow::array::{ArrayRef, AsArray, Int64Array, new_null_array};
use arrow::datatypes::{FieldRef, Int64Type, SchemaRef};
use highwater_core::batch::{Batch, WEIGHT, batch_of, blank_column};
use highwater_core::error::Result;
use std::sync::Arc;

/// Its weight, which no change has.
const REPLACEMENT: i64 = i64::MIN;

/// The record, for a sink whose [records](crate::Staging::records) have this `schema`.
pub fn replacement_record(schema: &SchemaRef) -> Result<Batch> {
    let column = |field: &FieldRef| match field.name().as_str() {
        WEIGHT => Ok(Arc::new(Int64Array::from_value(REPLACEMENT, 1)) as ArrayRef),
        _ if field.is_nullable() => Ok(new_null_array(field.data_type(), 1)),
        _ => blank_column(field.data_type(), 1),
    };
    batch_of(Arc::clone(schema), schema.fields().iter().map(column).collect::<Result<_>>()?, 1)
}

/// True if the first of `records` is such a record.
pub fn begins_replacement(records: &Batch) -> bool {
    let weights = records.column_by_name(WEIGHT).and_then(|weights| weights.as_primitive_opt::<Int64Type>());
    weights.is_some_and(|weights| weights.values().first() == Some(&REPLACEMENT))
}
