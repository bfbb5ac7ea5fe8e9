//! Reads one data file as rows of the declared columns.
//!
//! A field is found by its physical name, or by its id if that is the mode of column mapping. Partition values come from the log.

use super::engine::ROOT;
use super::log::{DataFile, Log};
use crate::file::partition::unescape;
use crate::lake::parquet_file::{Matching, ParquetFile, PositionCursor, repeated, stored_field, stored_fields};
use crate::lake::pruning::Conditions;
use crate::lake::{Consumer, Positions};
use arrow::array::timezone::Tz;
use arrow::array::{ArrayRef, AsArray, BooleanArray, StringArray};
use arrow::compute::{CastOptions, cast_with_options, filter_record_batch};
use arrow::datatypes::{DataType, Field, FieldRef, Fields, Schema, SchemaRef};
use arrow::error::ArrowError;
use chrono::NaiveDateTime;
use delta_kernel::Snapshot;
use delta_kernel::actions::deletion_vector::DeletionVectorDescriptor;
use delta_kernel::engine::arrow_conversion::TryFromKernel;
use delta_kernel::table_features::{ColumnMappingMode, Operation};
use highwater_core::batch::from_arrow;
use highwater_core::error::{Error, Result};
use highwater_format::column_mapping::ColumnMapping;
use highwater_format::ranges::ValueSet;
use highwater_format::{Missing, with_field_names};
use serde_json::Value;
use std::sync::Arc;
use url::Url;

/// The columns of one version of a table.
pub(super) struct TableColumns {
    pub logical: Fields,
    /// The same columns as files have them.
    pub physical: Fields,
    matching: Matching,
    /// The zone of timestamp partitions without one, if it is not UTC.
    pub zone: Option<Tz>,
}

impl TableColumns {
    /// Refuses a table that cannot be read.
    pub fn new(log: &Log, snapshot: &Snapshot, zone: Option<Tz>) -> Result<TableColumns> {
        let table = snapshot.table_configuration();
        log.kernel.call(|_| table.ensure_operation_supported(Operation::Scan))?;
        Ok(TableColumns {
            logical: Schema::try_from_kernel(snapshot.schema().as_ref()).map_err(from_arrow)?.fields,
            physical: Schema::try_from_kernel(table.physical_schema().as_ref()).map_err(from_arrow)?.fields,
            matching: if table.column_mapping_mode() == ColumnMappingMode::Id {
                Matching::IdOrName
            } else {
                Matching::Name
            },
            zone,
        })
    }

    /// The columns that `mapping` reads, with `conditions` on them.
    pub fn project(&self, mapping: ColumnMapping, conditions: &Conditions) -> Projection {
        let columns = mapping.reads().iter().map(|index| (self.logical[*index].clone(), self.physical[*index].clone()));
        let needed = conditions.iter().map(|(index, values)| (*index, ValueSet::clone(values))).collect();
        Projection { columns: columns.collect(), mapping, needed, matching: self.matching, zone: self.zone }
    }
}

/// The columns of a table that a query reads.
pub(super) struct Projection {
    /// Each column as the table's schema has it, and as files have it.
    pub columns: Vec<(FieldRef, FieldRef)>,
    mapping: ColumnMapping,
    /// The values of some `columns`, without which a row group is skipped.
    needed: Vec<(usize, ValueSet)>,
    matching: Matching,
    zone: Option<Tz>,
}

impl Projection {
    /// Finds the `declared` columns in `snapshot`, and refuses a table that cannot be read.
    pub fn new(log: &Log, snapshot: &Snapshot, declared: &SchemaRef) -> Result<Projection> {
        let table = TableColumns::new(log, snapshot, None)?;
        let mapping =
            ColumnMapping::new(&table.logical, declared, Missing::Refused).map_err(|error| log.locate(error))?;
        Ok(table.project(mapping, &[]))
    }
}

/// The rows of a data file that are read.
pub(super) enum Selection<'a> {
    AllBut(&'a Positions),
    Only(&'a Positions),
    /// Of a file of the change data feed, those with one of these types of change.
    OfTypes([&'static str; 2]),
}

/// Reads the `selection` of the rows of `file`.
pub(super) fn read_rows(
    log: &Log,
    projection: &Projection,
    file: &DataFile,
    selection: &Selection,
    consume: Consumer,
) -> Result<()> {
    let parquet = ParquetFile::open(&log.storage, key_of(log, root().join(&file.path).ok())?, file.size)?;
    let physical = projection.columns.iter().map(|(_, physical)| Arc::clone(physical));
    let mut physical: Vec<_> =
        physical.filter(|physical| !file.partition_values.contains_key(physical.name())).collect();
    let none = Positions::new();
    let mut cursor = PositionCursor::new(match selection {
        Selection::AllBut(positions) | Selection::Only(positions) => positions,
        Selection::OfTypes(_) => {
            physical.push(Arc::new(Field::new("_change_type", DataType::Utf8, false)));
            &none
        }
    });
    let columns = Arc::new(Schema::new(stored_fields(&physical.into(), &parquet.fields(), projection.matching)));
    let ranges = projection.needed.iter().filter_map(|(index, values)| {
        let (_, physical) = &projection.columns[*index];
        let stored = stored_field(physical, &parquet.fields(), projection.matching)?;
        (!file.partition_values.contains_key(physical.name())).then(|| (Arc::new(stored), values.clone()))
    });
    parquet.read_within(&columns, &ranges.collect(), &mut |position, stored| {
        cursor.seek(position);
        let selected = match selection {
            Selection::AllBut(_) => BooleanArray::from(!&cursor.advance(stored.num_rows())),
            Selection::Only(_) => cursor.advance(stored.num_rows()).into(),
            Selection::OfTypes(types) => {
                BooleanArray::from_unary(stored.column(stored.num_columns() - 1).as_string::<i32>(), |own| {
                    types.contains(&own)
                })
            }
        };
        let stored = filter_record_batch(&stored, &selected).map_err(from_arrow)?;
        let mut read = stored.columns().iter();
        let column = |(logical, physical): &(FieldRef, FieldRef)| match file.partition_values.get(physical.name()) {
            Some(value) => repeated(&partition_value(logical, value.as_deref(), projection.zone)?, stored.num_rows()),
            None => Ok(with_field_names(read.next().expect("all other columns are read"), logical.data_type())),
        };
        let columns = projection.columns.iter().map(column).collect::<Result<Vec<_>>>()?;
        consume(projection.mapping.apply(&columns, stored.num_rows()).map_err(|bad| Error::data(bad.reason))?)
    })
}

/// The rows in a file's deletion `vector`.
pub(super) fn deleted_rows(log: &Log, vector: Option<&Value>) -> Result<Positions> {
    let Some(vector) = deletion_vector(vector)? else { return Ok(Positions::new()) };
    log.kernel.call(|engine| vector.read(engine.storage_handler(), &root())).map_err(|error| {
        match key_of(log, vector.absolute_path(&root()).ok().flatten()) {
            Ok(key) => error.about(format!("deletion vector {}", log.storage.place(&key))),
            Err(_) => error.about("inline deletion vector"),
        }
    })
}

/// True if the data of `file` or its deletion vector does not exist.
pub(super) fn is_vacuumed(log: &Log, file: &DataFile) -> Result<bool> {
    for key in keys_of(log, &file.path, file.deletion_vector.as_ref())? {
        if log.storage.head(&key)?.is_none() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The keys of the data file with `path` in the log, and of the file of its deletion `vector`.
pub(super) fn keys_of(log: &Log, path: &str, vector: Option<&Value>) -> Result<Vec<String>> {
    let vector = deletion_vector(vector)?.and_then(|vector| vector.absolute_path(&root()).ok().flatten());
    [root().join(path).ok()].into_iter().chain(vector.map(Some)).map(|url| key_of(log, url)).collect()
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

fn deletion_vector(vector: Option<&Value>) -> Result<Option<DeletionVectorDescriptor>> {
    if vector.is_some_and(|vector| vector["storageType"] == "p") {
        return Err(outside_of_table());
    }
    let vector = vector.cloned().map(serde_json::from_value).transpose();
    vector.map_err(|error| Error::invalid(format!("the log is damaged: {error}")))
}

/// A column with one partition value. In Delta an empty one is NULL.
pub(super) fn partition_value(field: &Field, value: Option<&str>, zone: Option<Tz>) -> Result<ArrayRef> {
    let value = value.filter(|value| !value.is_empty());
    let with_zone = || {
        let zone = zone.filter(|_| matches!(field.data_type(), DataType::Timestamp(_, Some(_))))?;
        let local = NaiveDateTime::parse_from_str(value?, "%Y-%m-%d %H:%M:%S%.f").ok()?;
        // like Spark, take the first of a time that occurs twice
        Some(local.and_local_timezone(zone).earliest()?.to_utc().to_rfc3339())
    };
    parse_value(with_zone().as_deref().or(value), field.data_type())
        .map_err(|error| Error::data(format!("partition column \"{}\": {error}", field.name())))
}

/// A column with the one value that the log has as `text`.
pub(super) fn parse_value(text: Option<&str>, data_type: &DataType) -> Result<ArrayRef, ArrowError> {
    cast_with_options(&StringArray::from(vec![text]), data_type, &CastOptions { safe: false, ..CastOptions::default() })
}
