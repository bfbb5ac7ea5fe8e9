//! The choice among the formats of files.

use crate::declared::with_names;
use crate::lines::{FileCompression, LinesWriter};
use crate::objects::WriteFile;
use crate::variant::binary::encoded_type;
use crate::variant_columns::{has_variants, to_stored, with_variants_as};
use crate::{Format, avro, parquet};
use arrow::datatypes::SchemaRef;
use highwater_core::batch::Batch;
use highwater_core::error::Result;

/// The format of a file's content.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FileFormat {
    /// Records, each followed by a newline.
    Records(Format),
    /// Parquet: columns in row groups.
    Parquet(parquet::Settings),
    /// An Avro object container file: a schema, then blocks of rows.
    Avro(avro::Settings),
}

impl FileFormat {
    /// Makes a writer of files with the columns of `schema`. Columns of a batch are matched by position. `compression` is for records.
    pub fn writer(&self, schema: &SchemaRef, compression: FileCompression) -> Result<Box<dyn WriteFile>> {
        Ok(match self {
            FileFormat::Records(format) => Box::new(LinesWriter::new(schema, format, compression)?),
            FileFormat::Parquet(settings) => Box::new(parquet::ParquetWriter::new(&with_names(schema), settings)?),
            FileFormat::Avro(settings) => Box::new(avro::AvroWriter::new(schema, settings)?),
        })
    }

    /// Refuses `rows` if a writer would refuse one of their variants.
    pub fn check_variants(&self, rows: &Batch) -> Result<()> {
        let schema = rows.schema_ref();
        if matches!(self, FileFormat::Parquet(_)) && has_variants(schema) {
            to_stored(rows, schema, &with_variants_as(schema, &encoded_type()))?;
        }
        Ok(())
    }

    /// The file extension, without the dot.
    pub fn extension(&self) -> &'static str {
        match self {
            FileFormat::Records(format) => format.extension(),
            FileFormat::Parquet(_) => "parquet",
            FileFormat::Avro(_) => "avro",
        }
    }
}
