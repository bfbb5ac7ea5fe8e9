//! The bodies of requests and answers: tables, each an Arrow IPC stream of one batch.

use arrow::array::ArrayRef;
use arrow::datatypes::{Field, Fields, Schema};
use arrow::ipc::reader::StreamReader;
use arrow::ipc::writer::StreamWriter;
use highwater_core::batch::{Batch, from_arrow, with_types};
use highwater_core::error::{Error, Result};
use std::sync::Arc;

/// A request to a function.
pub(super) struct Message {
    /// The name of the method of its class in `worker/` that answers.
    pub method: &'static str,
    pub tables: Vec<u8>,
}

impl Message {
    pub fn new(method: &'static str) -> Self {
        Message { method, tables: Vec::new() }
    }

    /// Appends `columns` as one Arrow IPC stream.
    pub fn table<'a>(self, columns: impl IntoIterator<Item = (&'a str, ArrayRef)>) -> Result<Self> {
        let field = |(name, column): (&str, ArrayRef)| (Field::new(name, column.data_type().clone(), true), column);
        let (fields, columns): (Vec<Field>, Vec<ArrayRef>) = columns.into_iter().map(field).unzip();
        self.batch(&Batch::try_new(Arc::new(Schema::new(fields)), columns).map_err(from_arrow)?)
    }

    /// Appends `batch` as one Arrow IPC stream.
    pub fn batch(mut self, batch: &Batch) -> Result<Self> {
        let mut writer = StreamWriter::try_new(&mut self.tables, batch.schema_ref()).map_err(from_arrow)?;
        writer.write(batch).map_err(from_arrow)?;
        writer.finish().map_err(from_arrow)?;
        Ok(self)
    }
}

/// Takes the next table from `answer`, and returns its columns with the types of `fields`.
pub(super) fn columns_of(answer: &mut &[u8], fields: Fields) -> Result<Vec<ArrayRef>> {
    let batches = StreamReader::try_new(answer, None).and_then(Iterator::collect::<Result<Vec<Batch>, _>>);
    match batches.map_err(from_arrow)?.as_slice() {
        [batch] if batch.num_columns() == fields.len() => with_types(batch.columns(), &Schema::new(fields)),
        _ => Err(Error::internal("Python has answered with another table than was expected")),
    }
}
