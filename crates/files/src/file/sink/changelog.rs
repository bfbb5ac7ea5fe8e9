//! Writes change events with the columns that they were staged with. After a migration, the unpublished ones have the table's old columns.

use arrow::datatypes::{Fields, Schema, SchemaRef};
use highwater_core::batch::{Batch, WEIGHT};
use highwater_core::error::Result;
use highwater_format::{FileCompression, FileFormat, Format, WriteFile};

/// A writer for the staged records of a table with `schema`.
pub(super) fn writer(
    format: &FileFormat,
    schema: &SchemaRef,
    compression: FileCompression,
) -> Result<Box<dyn WriteFile>> {
    let current = format.writer(schema, compression)?;
    if !matches!(format, FileFormat::Records(Format::DebeziumJson(_))) {
        return Ok(current);
    }
    Ok(Box::new(ChangelogWriter {
        format: format.clone(),
        compression,
        schema: schema.clone(),
        current,
        earlier: Vec::new(),
    }))
}

/// Lines can be concatenated, and so can their compressed streams.
struct ChangelogWriter {
    format: FileFormat,
    compression: FileCompression,
    /// The columns of `current`.
    schema: SchemaRef,
    current: Box<dyn WriteFile>,
    /// The last bytes of the writers before it.
    earlier: Vec<u8>,
}

impl WriteFile for ChangelogWriter {
    fn write(&mut self, rows: &Batch) -> Result<()> {
        let columns: Fields = rows.schema_ref().fields().iter().filter(|own| own.name() != WEIGHT).cloned().collect();
        if columns != *self.schema.fields() {
            self.schema = Schema::new(columns).into();
            let next = self.format.writer(&self.schema, self.compression)?;
            self.earlier.extend(std::mem::replace(&mut self.current, next).finish()?);
        }
        self.current.write(rows)
    }

    fn take(&mut self) -> Result<Vec<u8>> {
        let mut bytes = self.current.take()?;
        bytes.splice(0..0, self.earlier.drain(..));
        Ok(bytes)
    }

    fn size(&self) -> u64 {
        self.current.size()
    }

    fn finish(self: Box<Self>) -> Result<Vec<u8>> {
        let ChangelogWriter { earlier, current, .. } = *self;
        Ok([earlier, current.finish()?].concat())
    }
}
