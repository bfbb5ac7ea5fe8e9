//! Reads one data file as rows of the declared columns.
//!
//! The file is read by the Parquet reader of connector `file`, as a table with the columns of the log under the names that they have
//! in this file. That reader fills columns and fields that are newer than the file, and widens types. Partition values come from the log.

use super::engine::ROOT;
use super::log::{DataFile, Log};
use crate::file::partition::unescape;
use crate::storage::Object;
use crate::storage::download::Download;
use arrow::array::{ArrayRef, BooleanArray, StringArray, UInt32Array};
use arrow::compute::{CastOptions, cast_with_options, filter_record_batch, take};
use arrow::datatypes::{DataType, Field, FieldRef, Fields, Schema, SchemaRef};
use delta_kernel::Snapshot;
use delta_kernel::actions::deletion_vector::DeletionVectorDescriptor;
use delta_kernel::engine::arrow_conversion::TryFromKernel;
use delta_kernel::table_features::Operation;
use highwater_core::batch::{Batch, from_arrow};
use highwater_core::error::{Error, Result};
use highwater_format::column_mapping::{ColumnMapping, find};
use highwater_format::parquet::{Footer, ParquetReader};
use highwater_format::{Missing, ReadRows, with_field_names};
use parquet::arrow::PARQUET_FIELD_ID_META_KEY;
use std::ops::Range;
use std::sync::Arc;
use url::Url;

/// Bytes at the end of a file that usually hold its footer.
const FOOTER_BYTES: u64 = 1 << 20;

/// The columns of a table that a query reads.
pub(super) struct Projection {
    /// Each column as the table's schema has it, and as files have it.
    pub columns: Vec<(FieldRef, FieldRef)>,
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
        let physical = Schema::try_from_kernel(table.physical_schema().as_ref()).map_err(from_arrow)?;
        let columns =
            mapping.reads().iter().map(|index| (logical.fields()[*index].clone(), physical.fields()[*index].clone()));
        Ok(Projection { columns: columns.collect(), mapping })
    }
}

/// An open data file.
pub(super) struct FileReader<'a> {
    projection: &'a Projection,
    file: &'a DataFile,
    download: Arc<Download>,
    footer: Footer,
    /// The columns that are read, under their names in the file.
    stored: SchemaRef,
    /// The row groups that are not opened yet, and the reader of the one before them.
    groups: Range<usize>,
    reader: Option<ParquetReader>,
    /// Indexes of the deleted rows, in order.
    deleted: Vec<u64>,
    /// Index of the next row in the file.
    row: u64,
}

impl<'a> FileReader<'a> {
    pub fn open(log: &Log, projection: &'a Projection, file: &'a DataFile) -> Result<Self> {
        let object = Object { key: key_of(log, root().join(&file.path).ok())?, size: file.size, modified: 0, tag: 0 };
        let deleted = match deletion_vector(file)? {
            Some(vector) => log.kernel.call(|engine| vector.row_indexes(engine.storage_handler(), &root()))?,
            None => Vec::new(),
        };
        let download = Arc::new(Download::new(log.storage.clone(), object));
        download.load(std::slice::from_ref(&(file.size.saturating_sub(FOOTER_BYTES)..file.size)))?;
        let footer = Footer::read(&(Arc::clone(&download) as _))?;
        let physical = projection.columns.iter().map(|(_, physical)| Arc::clone(physical));
        let physical: Fields =
            physical.filter(|physical| !file.partition_values.contains_key(physical.name())).collect();
        let stored = Arc::new(Schema::new(stored_fields(&physical, footer.schema().fields())?));
        let groups = 0..footer.group_bytes().len();
        Ok(FileReader { projection, file, download, footer, stored, groups, reader: None, deleted, row: 0 })
    }

    /// The next rows as they are stored. One row group is in memory at a time.
    fn next_stored(&mut self) -> Result<Option<Batch>> {
        loop {
            if let Some(reader) = &mut self.reader
                && let Some(rows) = reader.next()?
            {
                return Ok(Some(rows));
            }
            let Some(group) = self.groups.next() else { return Ok(None) };
            let chunks = self.footer.column_chunks(group..group + 1, &self.stored, Missing::Null)?;
            self.download.release_before(chunks.iter().map(|chunk| chunk.start).min().unwrap_or(0));
            self.download.load(&chunks)?;
            let file = Arc::clone(&self.download);
            self.reader =
                Some(ParquetReader::new(file, self.footer.clone(), group..group + 1, &self.stored, Missing::Null)?);
        }
    }

    /// The next rows, of which there may be none; `None` at the end.
    pub fn next(&mut self) -> Result<Option<Batch>> {
        let Some(stored) = self.next_stored()? else { return Ok(None) };
        let stored = self.without_deleted(stored)?;
        let mut read = stored.columns().iter();
        let column = |(logical, physical): &(FieldRef, FieldRef)| match self.file.partition_values.get(physical.name())
        {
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

/// True if the data of `file` or its deletion vector does not exist.
pub(super) fn is_vacuumed(log: &Log, file: &DataFile) -> Result<bool> {
    let vector = deletion_vector(file)?.and_then(|vector| vector.absolute_path(&root()).ok().flatten());
    for url in [root().join(&file.path).ok()].into_iter().chain(vector.map(Some)) {
        if log.storage.head(&key_of(log, url)?)?.is_none() {
            return Ok(true);
        }
    }
    Ok(false)
}

fn root() -> Url {
    Url::parse(ROOT).expect("it is a URL")
}

/// The key of the file that Delta Kernel knows as `url`.
fn key_of(log: &Log, url: Option<Url>) -> Result<String> {
    let name = url.as_ref().and_then(|url| url.as_str().strip_prefix(ROOT)).ok_or_else(outside_of_table)?;
    Ok(format!("{}{}", log.directory, unescape(name)))
}

fn outside_of_table() -> Error {
    Error::invalid("paths that are absolute or leave the table's directory are not supported")
        .help("instead of a shallow clone, read its source or a deep clone")
}

fn deletion_vector(file: &DataFile) -> Result<Option<DeletionVectorDescriptor>> {
    if file.deletion_vector.as_ref().is_some_and(|vector| vector["storageType"] == "p") {
        return Err(outside_of_table());
    }
    let vector = file.deletion_vector.clone().map(serde_json::from_value).transpose();
    vector.map_err(|error| Error::invalid(format!("the log is damaged: {error}")))
}

/// The `physical` fields of the table, at every depth under the names that they have among the fields of a `file`. With column mapping
/// a field is found by its id, or else by its physical name.
fn stored_fields(physical: &Fields, file: &Fields) -> Result<Fields> {
    let id = |field: &Field| field.metadata().get(PARQUET_FIELD_ID_META_KEY).cloned();
    let stored = |field: &FieldRef| {
        let by_id = file.iter().find(|stored| id(field).is_some() && id(stored) == id(field));
        match by_id.or_else(|| find(file, field.name()).map(|index| &file[index])) {
            Some(stored) => Ok(with_stored_type(field, stored)?.with_name(stored.name())),
            None => Ok(Field::clone(field)),
        }
    };
    physical.iter().map(stored).collect()
}

/// `field` with the names of `stored` inside its type.
fn with_stored_type(field: &Field, stored: &Field) -> Result<Field> {
    let data_type = match (field.data_type(), stored.data_type()) {
        (DataType::Struct(fields), DataType::Struct(parts)) => {
            if fields.iter().map(|field| field.name()).eq(["metadata", "value"]) && parts.find("typed_value").is_some()
            {
                return Err(Error::invalid(format!(
                    "\"{}\" is a shredded VARIANT, which is not supported",
                    field.name()
                )));
            }
            DataType::Struct(stored_fields(fields, parts)?)
        }
        (DataType::List(item), DataType::List(stored)) => DataType::List(with_stored_type(item, stored)?.into()),
        (DataType::Map(entries, sorted), DataType::Map(stored, _)) => {
            let [key, value] = entry_fields(entries);
            let [stored_key, stored_value] = entry_fields(stored);
            let pair = vec![with_stored_type(key, stored_key)?, with_stored_type(value, stored_value)?];
            DataType::Map(Field::new_struct(entries.name(), pair, false).into(), *sorted)
        }
        (other, _) => other.clone(),
    };
    Ok(Field::new(field.name(), data_type, field.is_nullable()))
}

/// The key and the value of a map.
fn entry_fields(entries: &Field) -> [&Field; 2] {
    match entries.data_type() {
        DataType::Struct(fields) if fields.len() == 2 => [&fields[0], &fields[1]],
        _ => [entries; 2],
    }
}

/// A column of `rows` times a partition value. In Delta an empty one is NULL.
fn partition_column(field: &FieldRef, value: Option<&str>, rows: usize) -> Result<ArrayRef> {
    let text = StringArray::from(vec![value.filter(|value| !value.is_empty())]);
    let value = cast_with_options(&text, field.data_type(), &CastOptions { safe: false, ..CastOptions::default() })
        .map_err(|error| Error::data(format!("partition column \"{}\": {error}", field.name())))?;
    take(&value, &UInt32Array::from(vec![0; rows]), None).map_err(from_arrow)
}
