//! Reads one data file as rows of the declared columns.
//!
//! Delta Kernel finds columns by their physical names or ids, fills those that are newer than the file, and widens types.
//! Partition values come from the log.

use super::engine::ROOT;
use super::log::{DataFile, Log};
use arrow::array::{ArrayRef, BooleanArray, StringArray, UInt32Array};
use arrow::compute::{CastOptions, cast_with_options, filter_record_batch, take};
use arrow::datatypes::{FieldRef, Schema, SchemaRef};
use delta_kernel::actions::deletion_vector::DeletionVectorDescriptor;
use delta_kernel::engine::arrow_conversion::TryFromKernel;
use delta_kernel::engine::arrow_data::EngineDataArrowExt;
use delta_kernel::schema::{MetadataColumnSpec, StructField, StructType};
use delta_kernel::table_features::Operation;
use delta_kernel::{FileDataReadResultIterator, FileMeta, Snapshot};
use highwater_core::batch::{Batch, from_arrow};
use highwater_core::error::{Error, Result};
use highwater_format::column_mapping::ColumnMapping;
use highwater_format::{Missing, with_field_names};
use std::sync::Arc;
use url::Url;

/// The columns of a table that a query reads.
pub(super) struct Projection {
    /// Each column as the table's schema has it, and as files have it.
    pub columns: Vec<(FieldRef, StructField)>,
    mapping: ColumnMapping,
}

impl Projection {
    /// Finds the `declared` columns in `snapshot`, and refuses a table that cannot be read.
    pub fn new(log: &Log, snapshot: &Snapshot, declared: &SchemaRef) -> Result<Projection> {
        let table = snapshot.table_configuration();
        log.kernel.call(|_| table.ensure_operation_supported(Operation::Scan))?;
        let logical = Schema::try_from_kernel(snapshot.schema().as_ref()).map_err(from_arrow)?;
        let mapping =
            ColumnMapping::new(logical.fields(), declared, Missing::Refused).map_err(|error| log.locate(error))?;
        let physical: Vec<StructField> = table.physical_schema().fields().cloned().collect();
        let columns =
            mapping.reads().iter().map(|index| (Arc::clone(&logical.fields()[*index]), physical[*index].clone()));
        Ok(Projection { columns: columns.collect(), mapping })
    }
}

/// An open data file.
pub(super) struct FileReader<'a> {
    log: &'a Log,
    projection: &'a Projection,
    file: &'a DataFile,
    batches: FileDataReadResultIterator,
    /// Indexes of the deleted rows, in order.
    deleted: Vec<u64>,
    /// Index of the next row in the file.
    row: u64,
}

impl<'a> FileReader<'a> {
    pub fn open(log: &'a Log, projection: &'a Projection, file: &'a DataFile) -> Result<Self> {
        let root = Url::parse(ROOT).expect("it is a URL");
        let location = root.join(&file.path).ok().filter(|url| url.as_str().starts_with(ROOT));
        let location =
            location.filter(|_| file.deletion_vector.as_ref().is_none_or(|vector| vector["storageType"] != "p"));
        let location = location.ok_or_else(|| {
            Error::invalid("paths that are absolute or leave the table's directory are not supported")
                .help("instead of a shallow clone, read its source or a deep clone")
        })?;
        let stored = projection.columns.iter().map(|(_, physical)| physical.clone());
        let mut stored: Vec<_> =
            stored.filter(|physical| !file.partition_values.contains_key(physical.name())).collect();
        if stored.is_empty() {
            // Delta Kernel panics on a batch without columns.
            stored.push(StructField::create_metadata_column("_row_index", MetadataColumnSpec::RowIndex));
        }
        log.kernel.call(|engine| {
            let deleted = match file.deletion_vector.clone() {
                Some(vector) => serde_json::from_value::<DeletionVectorDescriptor>(vector)?
                    .row_indexes(engine.storage_handler(), &root)?,
                None => Vec::new(),
            };
            let (files, schema) = ([FileMeta::new(location, 0, file.size)], Arc::new(StructType::try_new(stored)?));
            let batches = engine.parquet_handler().read_parquet_files(&files, schema, None)?;
            Ok(FileReader { log, projection, file, batches, deleted, row: 0 })
        })
    }

    /// The next rows, of which there may be none; `None` at the end.
    pub fn next(&mut self) -> Result<Option<Batch>> {
        let stored =
            self.log.kernel.call(|_| self.batches.next().map(|data| data.try_into_record_batch()).transpose())?;
        let Some(stored) = stored else { return Ok(None) };
        let stored = self.without_deleted(stored)?;
        let mut read = stored.columns().iter();
        let column =
            |(logical, physical): &(FieldRef, StructField)| match self.file.partition_values.get(physical.name()) {
                Some(value) => partition_column(logical, value.as_deref(), stored.num_rows()),
                None => Ok(with_field_names(read.next().expect("all other columns are read"), logical.data_type())),
            };
        let columns = self.projection.columns.iter().map(column).collect::<Result<Vec<_>>>()?;
        self.projection.mapping.apply(&columns, stored.num_rows()).map(Some).map_err(|bad| Error::data(bad.reason))
    }

    fn without_deleted(&mut self, rows: Batch) -> Result<Batch> {
        let indexes = self.row..self.row + rows.num_rows() as u64;
        self.row = indexes.end;
        if self.deleted.is_empty() {
            return Ok(rows);
        }
        let kept: Vec<bool> = indexes.map(|index| self.deleted.binary_search(&index).is_err()).collect();
        filter_record_batch(&rows, &BooleanArray::from(kept)).map_err(from_arrow)
    }
}

/// A column of `rows` times a partition value. In Delta an empty one is NULL.
fn partition_column(field: &FieldRef, value: Option<&str>, rows: usize) -> Result<ArrayRef> {
    let text = StringArray::from(vec![value.filter(|value| !value.is_empty())]);
    let value = cast_with_options(&text, field.data_type(), &CastOptions { safe: false, ..CastOptions::default() })
        .map_err(|error| Error::data(format!("partition column \"{}\": {error}", field.name())))?;
    take(&value, &UInt32Array::from(vec![0; rows]), None).map_err(from_arrow)
}
