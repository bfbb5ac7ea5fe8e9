//! Fits a declaration to the Iceberg table that it writes, and turns rows into the table's data files.

use super::alter::Altered;
use super::catalog::Service;
use super::manifest::ContentFile;
use super::metadata::{Metadata, NewTable};
use super::options::{FORMAT_VERSION, PARTITION};
use super::partition::{Partition, PartitionField, Spec, Transform};
use super::properties::{self, ParquetOptions};
use super::retention::DeclaredRetention;
use super::scan::TableFile;
use super::schema::{Field, Schema, storable};
use super::statistics::details;
use super::table::Table;
use super::values::{Literal, default_to_array};
use crate::file::upload::{Layout, Part};
use crate::lake::binding::Binding;
use crate::lake::columns::{Columns, convert_column};
use crate::lake::evolution::DeclaredTable;
use crate::lake::fields::{created_columns, id_of};
use crate::lake::parquet_file::footer_of;
use crate::lake::{Signature, TableLayout};
use crate::storage::Storage;
use arrow::array::ArrayRef;
use arrow::row::{RowConverter, SortField};
use highwater_connector::schema_change::SchemaChange;
use highwater_core::batch::{Batch, from_arrow, select_rows};
use highwater_core::error::{Error, Result};
use highwater_format::WriteFile;
use highwater_format::parquet::ParquetWriter;
use parquet::file::properties::WriterPropertiesBuilder;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// The properties of a new table, unless the definition has others. With a commit a minute, Iceberg's own defaults would let the
/// metadata grow without end.
const DEFAULT_PROPERTIES: [(&str, &str); 4] = [
    ("history.expire.max-snapshot-age-ms", "86400000"),
    ("write.metadata.delete-after-commit.enabled", "true"),
    ("write.metadata.previous-versions-max", "10"),
    ("commit.manifest.min-count-to-merge", "16"),
];

/// The table as its definition declares it.
pub(super) struct Declaration {
    pub table: DeclaredTable,
    pub new_table: NewTable,
    pub retention: DeclaredRetention,
    parquet: ParquetOptions,
}

impl Declaration {
    pub fn of(table: &highwater_connector::Table) -> Result<Declaration> {
        let options = &table.options;
        let mut last_column_id = 0;
        let fields = Field::from_arrow(
            &storable(&created_columns(table), options.whole(&FORMAT_VERSION)?),
            &mut last_column_id,
        )?;
        let mut schema = Schema { schema_id: 0, identifier_field_ids: Vec::new(), fields };
        schema.set_key(&table.primary_key);
        let spec = Spec::declared(options.text(&PARTITION).unwrap_or_default(), &schema);
        let spec = spec.map_err(|error| options.value_error(&PARTITION, error))?;
        let given = properties::declared(options)?;
        let defaults = DEFAULT_PROPERTIES.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let expires_itself = Service::of(options) == Service::S3Tables;
        let defaults = defaults.into_iter().filter(|(name, _)| !expires_itself || name.starts_with("commit."));
        let properties = defaults.chain(given.clone()).collect();
        Ok(Declaration {
            table: DeclaredTable::of(table, spec.describe(&schema))?,
            retention: DeclaredRetention(given),
            new_table: NewTable {
                format_version: options.whole(&FORMAT_VERSION)?,
                schema,
                last_column_id,
                spec,
                properties,
            },
            parquet: ParquetOptions::of(options)?,
        })
    }

    /// The table with `metadata`, as it will be after a mirror's `changes` and those that the declaration needs.
    pub fn alter<'a>(&self, metadata: &'a Metadata, changes: &[SchemaChange]) -> Result<Altered<'a>> {
        if metadata.format_version < 2 {
            return Err(Error::invalid("writing to a table of format version 1 is not supported")
                .help("set its property format-version to 2"));
        }
        if metadata.properties.contains_key("encryption.key-id") {
            return Err(Error::invalid("tables with Iceberg's own encryption are not supported"));
        }
        metadata.partition_types(metadata.spec(metadata.default_spec_id)?)?;
        Altered::new(metadata, &self.table, &self.new_table.spec, changes)
    }

    /// The layout of files in the table that has `metadata`, for a sink with the `former` binding.
    pub fn layout(&self, table: &Table, metadata: &Arc<Metadata>, former: &Binding) -> Result<IcebergLayout> {
        let spec = metadata.spec(metadata.default_spec_id)?;
        metadata.partition_types(spec)?;
        self.fit(table, Some(metadata), metadata.schema(), spec, former)
    }

    /// As [`Declaration::layout`], with any `schema` and `spec`.
    pub fn fit(
        &self,
        table: &Table,
        metadata: Option<&Arc<Metadata>>,
        schema: &Schema,
        spec: &Spec,
        former: &Binding,
    ) -> Result<IcebergLayout> {
        let fields = schema.written_fields();
        let binding = self.table.bind(former, &fields);
        let columns =
            Columns::fit(self.table.columns.fields(), binding, &fields, &|field| write_default(schema, field))?;
        let transform = |field: &PartitionField| {
            let source = schema.field(field.source_id).filter(|_| field.transform != "void");
            let known = source.zip(Transform::parse(&field.transform));
            known.map(|(source, transform)| Ok((columns.of_partitions([source.name.as_str()])?, transform))).transpose()
        };
        let parquet =
            self.parquet.for_table(metadata.map_or(&self.new_table.properties, |metadata| &metadata.properties));
        Ok(IcebergLayout {
            table: table.clone(),
            signature: table.signature(metadata.map_or("", |metadata| &metadata.table_uuid)),
            data_directory: metadata.map(|metadata| metadata.directory("data")).unwrap_or_default(),
            metadata: metadata.cloned(),
            transforms: spec.fields.iter().map(transform).collect::<Result<_>>()?,
            spec: spec.clone(),
            columns,
            parquet,
        })
    }
}

/// The value that new rows get in the field `written` of `schema`, if they have none.
fn write_default(schema: &Schema, written: &arrow::datatypes::Field) -> Result<Option<ArrayRef>> {
    let field = id_of(written).parse().ok().and_then(|id| schema.find(id));
    let Some(Field { name, kind, write_default: Some(default), .. }) = field else { return Ok(None) };
    let value = default_to_array(default, kind).and_then(|value| convert_column(&value, written));
    value.map(Some).map_err(|error| error.about(format!("the default of column \"{name}\"")).help("declare the column"))
}

/// Turns declared rows into data files. A [partition](Part::partition) is named by its values in JSON.
pub(super) struct IcebergLayout {
    pub table: Table,
    /// None if the table is not created yet. Such a layout only checks and routes rows.
    metadata: Option<Arc<Metadata>>,
    pub signature: Signature,
    data_directory: String,
    columns: Columns,
    pub spec: Spec,
    /// For each field of the spec that is not void, its source column and its transform.
    transforms: Vec<Option<(Columns, Transform)>>,
    pub parquet: WriterPropertiesBuilder,
}

impl IcebergLayout {
    /// The URL of a new file in `directory` of the table's data.
    pub fn new_url(&self, directory: &str, prefix: &str, extension: &str) -> String {
        format!("{}{directory}{}", self.data_directory, self.signature.new_name(prefix, extension))
    }

    /// Uploads `part` as a data file, under the partition spec `spec_id` of `metadata`.
    pub fn upload(
        &self,
        part: &mut Part,
        metadata: &Metadata,
        spec_id: i32,
        partition: Partition,
    ) -> Result<TableFile> {
        let spec = metadata.spec(spec_id)?;
        let path = self.new_url(&spec.directory(&partition, &metadata.partition_types(spec)?), "part", "parquet");
        let footer = footer_of(part)?;
        let (storage, key) = self.table.resolve(&path)?;
        part.upload(&storage, &key)?;
        Ok(TableFile::new(ContentFile {
            path,
            format: "PARQUET".into(),
            spec_id,
            partition,
            rows: footer.file_metadata().num_rows(),
            size: part.size as i64,
            details: Some(Box::new(details(&footer, &part.nan_columns, &metadata.properties))),
            ..ContentFile::default()
        }))
    }

    /// The name of the partition of `row`, whose `values` are those of [`TableLayout::partition_keys`].
    fn partition_name(&self, values: &[ArrayRef], row: usize) -> Result<String> {
        let mut values = values.iter();
        let value = |transform: &Option<_>| {
            transform.as_ref().and_then(|_| values.next()).map_or(Ok(None), |column| Literal::of(column, row))
        };
        let partition: Partition = self.transforms.iter().map(value).collect::<Result<_>>()?;
        serde_json::to_string(&partition).map_err(|error| Error::internal(error.to_string()))
    }
}

impl Layout for IcebergLayout {
    fn distribute(&self, rows: &Batch) -> Result<BTreeMap<String, Batch>> {
        let (converted, values) = (self.columns.convert(rows)?, self.partition_keys(rows)?);
        if values.is_empty() {
            return Ok([(self.partition_name(&values, 0)?, converted)].into());
        }
        let converter =
            RowConverter::new(values.iter().map(|column| SortField::new(column.data_type().clone())).collect());
        let encoded = converter.and_then(|converter| converter.convert_columns(&values)).map_err(from_arrow)?;
        let mut partitions: HashMap<_, Vec<u32>> = HashMap::new();
        let numbers = Vec::from_iter(0..rows.num_rows() as u32);
        for run in numbers.chunk_by(|one, next| encoded.row(*one as usize) == encoded.row(*next as usize)) {
            partitions.entry(encoded.row(run[0] as usize)).or_default().extend(run);
        }
        let named = |numbers: Vec<u32>| {
            Ok((self.partition_name(&values, numbers[0] as usize)?, select_rows(&converted, numbers)?))
        };
        partitions.into_values().map(named).collect()
    }

    fn writer(&self) -> Result<Box<dyn WriteFile>> {
        Ok(Box::new(ParquetWriter::with_properties(&self.columns.table, self.parquet.clone())?))
    }
}

impl TableLayout<TableFile> for IcebergLayout {
    fn columns(&self) -> &Columns {
        &self.columns
    }

    fn check(&self, rows: &Batch) -> Result<()> {
        self.columns.convert(rows)?;
        self.partition_keys(rows).map(drop)
    }

    fn partition_keys(&self, rows: &Batch) -> Result<Vec<ArrayRef>> {
        let values = |(source, transform): &(Columns, Transform)| {
            let column = source.convert(rows)?;
            let place = || format!("column \"{}\"", column.schema_ref().field(0).name());
            transform.apply(column.column(0)).map_err(|error| Error::data(from_arrow(error).message()).about(place()))
        };
        self.transforms.iter().flatten().map(values).collect()
    }

    fn target_bytes(&self) -> Option<u64> {
        self.metadata.as_ref()?.property("write.target-file-size-bytes")
    }

    fn store(&self, part: &mut Part) -> Result<TableFile> {
        let metadata = self.table.existing(self.metadata.clone())?;
        let partition = serde_json::from_str(&part.partition).map_err(|error| Error::internal(error.to_string()))?;
        self.upload(part, &metadata, self.spec.spec_id, partition)
    }

    fn temporary_file(&self, token: &str) -> Result<(Storage, String)> {
        self.table.resolve(&format!("{}{}", self.data_directory, self.signature.temporary_name(token)))
    }
}
