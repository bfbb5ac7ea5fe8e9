//! The unit of work: an Arrow record batch.
//!
//! Nothing between a source's decoding and a sink's encoding handles single rows. On an updating stream the last column
//! is the row's weight (see [`WEIGHT`]).

pub mod changes;
pub mod coder;
pub mod display;
#[doc(hidden)]
pub mod equal_rows;
pub mod keys;
pub mod opaque;
pub mod selected;
mod types;
pub mod variant;
pub mod wire;

pub use types::type_name;

use crate::error::{Error, Result};
use arrow::array::{Array, ArrayData, ArrayRef, UInt32Array, make_array};
use arrow::buffer::ScalarBuffer;
use arrow::compute::{SortOptions, cast, take_record_batch};
use arrow::datatypes::{DataType, Field, FieldRef, Schema, SchemaRef, TimeUnit};
use arrow::error::ArrowError;
use arrow::record_batch::RecordBatchOptions;
use std::sync::Arc;

/// Rows of one schema, preferably [`BATCH_ROWS`] of them.
pub type Batch = arrow::record_batch::RecordBatch;

/// Preferred number of rows in a batch.
pub const BATCH_ROWS: usize = 8192;

/// A batch of `columns` with `rows` rows. There may be no columns, as in `count(*)`.
///
/// # Errors
/// [`ErrorKind::Data`](crate::error::ErrorKind::Data) for a NULL in a NOT NULL column, which input can cause.
pub fn batch_of(schema: SchemaRef, columns: Vec<ArrayRef>, rows: usize) -> Result<Batch> {
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    Batch::try_new_with_options(schema, columns, &options).map_err(from_arrow)
}

/// Converts `batch` to `schema`. Several steps may feed one edge, and what one of them guarantees, such as a column without NULL, need
/// not hold for the others.
///
/// # Errors
/// As [`batch_of`].
pub fn with_schema(batch: Batch, schema: &SchemaRef) -> Result<Batch> {
    if batch.schema_ref() == schema {
        return Ok(batch);
    }
    batch_of(Arc::clone(schema), with_types(batch.columns(), schema)?, batch.num_rows())
}

/// `columns` with the types of `schema`.
pub fn with_types(columns: &[ArrayRef], schema: &Schema) -> Result<Vec<ArrayRef>> {
    let column = |(column, field): (&ArrayRef, &FieldRef)| match column.data_type() == field.data_type() {
        true => Ok(Arc::clone(column)),
        // fields inside a list or a row may differ in whether they allow NULL
        false => cast(column, field.data_type()).map_err(from_arrow),
    };
    columns.iter().zip(schema.fields()).map(column).collect()
}

/// True for 64-bit integers and timestamps.
pub fn is_64_bit(of: &DataType) -> bool {
    matches!(of, DataType::Int64 | DataType::UInt64 | DataType::Timestamp(..))
}

/// The bits of each value of a column whose type [`is_64_bit`].
pub fn bits_of(column: &ArrayRef) -> ScalarBuffer<u64> {
    let data = column.to_data();
    ScalarBuffer::new(data.buffers()[0].clone(), data.offset(), data.len())
}

/// Maps the values of `column`, whose type [`is_64_bit`], to unsigned integers that sort in `order`. NULL becomes 0 or `u64::MAX`.
pub fn ordinals(column: &ArrayRef, order: SortOptions) -> Vec<u64> {
    let sign = u64::from(*column.data_type() != DataType::UInt64) << 63;
    let flipped = if order.descending { !sign } else { sign };
    let mut ordinals: Vec<u64> = bits_of(column).iter().map(|bits| bits ^ flipped).collect();
    if let Some(nulls) = column.nulls() {
        let of_null = if order.nulls_first { 0 } else { u64::MAX };
        ordinals.iter_mut().zip(nulls).filter(|(_, valid)| !valid).for_each(|(ordinal, _)| *ordinal = of_null);
    }
    ordinals
}

/// A column of `rows` zeros, empty texts or empty lists, for a NOT NULL column whose values are not known.
pub fn blank_column(of: &DataType, rows: usize) -> Result<ArrayRef> {
    fn without_nulls(data: &ArrayData) -> std::result::Result<ArrayData, ArrowError> {
        let children = data.child_data().iter().map(without_nulls).collect::<std::result::Result<_, _>>()?;
        data.clone().into_builder().nulls(None).child_data(children).build()
    }
    without_nulls(&ArrayData::new_null(of, rows)).map(make_array).map_err(from_arrow)
}

/// The rows of `batch` at `indices`, in that order.
pub fn take_rows(batch: &Batch, indices: Vec<u32>) -> Result<Batch> {
    if batch.num_columns() == 0 {
        return batch_of(batch.schema(), Vec::new(), indices.len());
    }
    take_record_batch(batch, &UInt32Array::from(indices)).map_err(from_arrow)
}

/// As [`take_rows`] for `indices` that ascend strictly. If they are all rows, nothing is copied.
pub fn select_rows(batch: &Batch, indices: Vec<u32>) -> Result<Batch> {
    if indices.len() == batch.num_rows() { Ok(batch.clone()) } else { take_rows(batch, indices) }
}

/// Size of the rows of `batches` in bytes. Of a buffer that slices share, each counts only its part.
pub fn bytes_of<'a>(batches: impl IntoIterator<Item = &'a Batch>) -> usize {
    batches.into_iter().flat_map(Batch::columns).map(column_bytes).sum()
}

/// As [`bytes_of`], for a column.
pub fn column_bytes(column: &ArrayRef) -> usize {
    column.to_data().get_slice_memory_size().unwrap_or_else(|_| column.get_array_memory_size())
}

/// Formats a size: `17 B`, `3.2 MiB`.
pub fn format_bytes(bytes: u64) -> String {
    let units = ["B", "KiB", "MiB", "GiB", "TiB"];
    let mut amount = bytes as f64;
    let mut unit = 0;
    while amount >= 1024.0 && unit + 1 < units.len() {
        amount /= 1024.0;
        unit += 1;
    }
    match unit {
        0 => format!("{bytes} B"),
        unit => format!("{amount:.1} {}", units[unit]),
    }
}

/// Turns Arrow's error into ours: an error caused by values is the input's fault, any other is a bug.
pub fn from_arrow(error: ArrowError) -> Error {
    match error {
        ArrowError::InvalidArgumentError(text) if text.contains("non-nullable") => Error::data(text),
        ArrowError::CastError(text) | ArrowError::ParseError(text) | ArrowError::ArithmeticOverflow(text) => {
            Error::data(text)
        }
        ArrowError::DivideByZero => Error::data("division by zero"),
        other => Error::internal(other.to_string()),
    }
}

/// Name of the weight column of a changelog: +1 adds the row, -1 retracts it. Always the last column.
pub const WEIGHT: &str = "__weight";

/// `schema` with the weight as its last column.
pub fn with_weight(schema: &Schema) -> SchemaRef {
    let weight = Arc::new(Field::new(WEIGHT, DataType::Int64, false));
    Arc::new(Schema::new(schema.fields().iter().cloned().chain([weight]).collect::<Vec<_>>()))
}

/// The type of event-time columns and window bounds.
pub fn event_time_type() -> DataType {
    DataType::Timestamp(TimeUnit::Microsecond, None)
}
