//! Fits a declaration to the Iceberg table that it writes, and turns rows into the table's data files.

use super::manifest::ContentFile;
use super::metadata::{Change, Metadata, NewTable, Properties};
use super::options::{AUTO_CREATE, FORMAT_VERSION, PARTITION, PROPERTIES, UPSERT};
use super::partition::{Partition, PartitionField, Spec, Transform};
use super::retention::DeclaredRetention;
use super::scan::TableFile;
use super::schema::{Field, Schema, arrow_fields};
use super::statistics::details;
use super::table::Table;
use super::values::Literal;
use crate::file::upload::{Layout, Part};
use crate::lake::columns::Columns;
use crate::lake::parquet_file::footer_of;
use crate::lake::{Signature, TableLayout};
use crate::storage::Storage;
use arrow::array::ArrayRef;
use arrow::datatypes::{DataType, Fields, SchemaRef};
use arrow::row::{RowConverter, SortField};
use highwater_connector::Takes;
use highwater_connector::formats::PARQUET_COMPRESSION;
use highwater_core::batch::{Batch, from_arrow, select_rows};
use highwater_core::error::{Error, Result};
use highwater_format::column_mapping::find;
use highwater_format::declared::{same_name, with_names};
use highwater_format::parquet::{Compression, ParquetWriter, Settings};
use highwater_format::{WriteFile, with_variants_as};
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
    /// The columns under their declared names.
    columns: SchemaRef,
    pub new_table: NewTable,
    pub retention: DeclaredRetention,
    /// True if the table is created if it is missing, and gets the columns that it lacks.
    pub creates: bool,
    parquet: Settings,
    has_compression: bool,
}

impl Declaration {
    pub fn of(table: &highwater_connector::Table) -> Result<Declaration> {
        let (options, columns) = (&table.options, with_names(&table.schema));
        let mut last_column_id = 0;
        let mut fields =
            Field::from_arrow(&storable(columns.fields(), options.whole(&FORMAT_VERSION)?), &mut last_column_id)?;
        // other engines know a key only as identifier fields, which have to be required
        table.primary_key.iter().for_each(|index| fields[*index].required = true);
        let key: Vec<&Field> = table.primary_key.iter().map(|index| &fields[*index]).collect();
        let identifies = key.iter().all(|field| !matches!(field.kind.name(), "" | "float" | "double" | "variant"));
        let identifier_field_ids = key.iter().filter(|_| identifies).map(|field| field.id).collect();
        let schema = Schema { schema_id: 0, identifier_field_ids, fields };
        let spec = Spec::declared(options.text(&PARTITION).unwrap_or_default(), &schema);
        let spec = spec.map_err(|error| options.value_error(&PARTITION, error))?;
        let mut given = Properties::new();
        for option in PROPERTIES.iter().flat_map(|spec| options.parts(spec).map(|part| spec.of(part))) {
            if option.name != UPSERT.name {
                let value = options.required(option.clone())?;
                check_property(&option.name, value).map_err(|error| options.value_error(option.clone(), error))?;
                given.insert(option.name.to_string(), value.to_owned());
            }
        }
        let defaults = DEFAULT_PROPERTIES.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let properties = defaults.into_iter().chain(given.clone()).collect();
        Ok(Declaration {
            columns,
            retention: DeclaredRetention(given),
            new_table: NewTable {
                format_version: options.whole(&FORMAT_VERSION)?,
                schema,
                last_column_id,
                spec,
                properties,
            },
            creates: options.flag(&AUTO_CREATE)?,
            parquet: options.parquet_settings("")?,
            has_compression: options.is_given(&PARQUET_COMPRESSION),
        })
    }

    /// The change that adds the declared columns that the table lacks, if it may get them.
    pub fn added_columns(&self, metadata: &Metadata) -> Result<Option<Change>> {
        let mut schema = metadata.schema().clone();
        let is_missing = |name: &str| !schema.fields.iter().any(|field| same_name(&field.name, name));
        // the rows that the table has already have no value
        let missing = self.columns.fields().iter().filter(|field| is_missing(field.name()));
        let missing: Fields = missing.map(|field| field.as_ref().clone().with_nullable(true)).collect();
        if missing.is_empty() || !self.creates {
            return Ok(None);
        }
        let mut last_column_id = metadata.last_column_id;
        schema.fields.extend(Field::from_arrow(&storable(&missing, metadata.format_version), &mut last_column_id)?);
        schema.schema_id = metadata.schemas.iter().map(|schema| schema.schema_id + 1).max().unwrap_or(0);
        Ok(Some(Change::AddColumns { schema, last_column_id }))
    }

    /// The layout of files in the table that has `metadata` and the [added columns](Declaration::added_columns), or in a new one.
    pub fn layout(&self, table: &Table, metadata: Option<&Arc<Metadata>>) -> Result<IcebergLayout> {
        let Some(metadata) = metadata else {
            return self.fit(table, None, &self.new_table.schema, &self.new_table.spec);
        };
        if metadata.format_version < 2 {
            return Err(Error::invalid("writing to a table of format version 1 is not supported")
                .help("set its property format-version to 2"));
        }
        if metadata.properties.contains_key("encryption.key-id") {
            return Err(Error::invalid("tables with Iceberg's own encryption are not supported"));
        }
        let spec = metadata.spec(metadata.default_spec_id)?;
        metadata.partition_types(spec)?;
        let (declared, actual) =
            (self.new_table.spec.describe(&self.new_table.schema), spec.describe(metadata.schema()));
        if !declared.is_empty() && declared != actual {
            return Err(Error::invalid(format!("the table is partitioned by ({actual}), not by ({declared})"))
                .help("leave PARTITIONED BY out"));
        }
        match self.added_columns(metadata)? {
            Some(Change::AddColumns { schema, .. }) => self.fit(table, Some(metadata), &schema, spec),
            _ => self.fit(table, Some(metadata), metadata.schema(), spec),
        }
    }

    /// The conversion of rows into the columns of `schema`, in a table with `spec`.
    pub fn columns(&self, schema: &Schema, spec: &Spec) -> Result<Columns> {
        for field in &schema.fields {
            let is_declared = find(self.columns.fields(), &field.name).is_some();
            if !field.kind.is_writable() && (is_declared || field.required) {
                let kind = serde_json::json!(field.kind);
                let error =
                    Error::invalid(format!("writing column \"{}\" of type {kind} is not supported", field.name));
                return Err(
                    error.help("leave it out if it is optional, or write to a table that has it as string or binary")
                );
            }
            if !is_declared && field.write_default != field.initial_default {
                return Err(Error::invalid(format!(
                    "column \"{}\" has a default for new rows, and is not declared",
                    field.name
                ))
                .help("declare it"));
            }
        }
        // readers fill in the default of a column that a file lacks
        let is_filled =
            |field: &Field| field.initial_default.is_some() && find(self.columns.fields(), &field.name).is_none();
        let partitions = |field: &Field| spec.active_fields().any(|by| by.source_id == field.id);
        let fields =
            schema.fields.iter().filter(|field| partitions(field) || (field.kind.is_writable() && !is_filled(field)));
        let is_needed = |name: &String| schema.fields.iter().any(|field| field.name == *name && partitions(field));
        Columns::fit(&self.columns, &arrow_fields(fields)?, |field| is_needed(field.name()))
    }

    fn fit(
        &self,
        table: &Table,
        metadata: Option<&Arc<Metadata>>,
        schema: &Schema,
        spec: &Spec,
    ) -> Result<IcebergLayout> {
        let columns = self.columns(schema, spec)?;
        let transform = |field: &PartitionField| {
            let source = schema.field(field.source_id).filter(|_| field.transform != "void");
            let known = source.zip(Transform::parse(&field.transform));
            known.map(|(source, transform)| Ok((columns.select([source.name.as_str()])?, transform))).transpose()
        };
        let mut parquet = self.parquet.clone();
        let codec = metadata
            .map_or(&self.new_table.properties, |metadata| &metadata.properties)
            .get("write.parquet.compression-codec");
        parquet.compression = match codec.filter(|_| !self.has_compression).map(|codec| codec.to_lowercase()).as_deref()
        {
            Some("uncompressed") => Compression::None,
            Some("snappy") => Compression::Snappy,
            Some("gzip") => Compression::Gzip,
            _ => parquet.compression,
        };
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

/// `columns` with the types that a table of this version has. Before version 3, a VARIANT is JSON text.
fn storable(columns: &Fields, format_version: u8) -> Fields {
    if format_version >= 3 {
        return columns.clone();
    }
    with_variants_as(&arrow::datatypes::Schema::new(columns.clone()), &DataType::Utf8).fields().clone()
}

/// Refuses a value that a property of this name cannot have. It would stay in the table, and be ignored.
fn check_property(name: &str, value: &str) -> Result<()> {
    let is_number = ["-ms", "-bytes", "-max", "-to-keep", "-to-merge"].iter().any(|end| name.ends_with(end));
    let takes = match name {
        "write.parquet.compression-codec" => Takes::Choice(&["zstd", "snappy", "gzip", "uncompressed"]),
        "write.metadata.compression-codec" => Takes::Choice(&["none", "gzip"]),
        _ if name.ends_with(".enabled") => Takes::Flag,
        _ if is_number && value.parse::<u64>().is_err() => {
            return Err(Error::invalid(format!("'{value}' is not a whole number")));
        }
        _ => Takes::Text,
    };
    takes.check(&value.to_lowercase())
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
    pub parquet: Settings,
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
        Ok(Box::new(ParquetWriter::new(&self.columns.table, &self.parquet)?))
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

    fn store(&self, part: &mut Part) -> Result<TableFile> {
        let metadata = self.table.existing(self.metadata.clone())?;
        let partition = serde_json::from_str(&part.partition).map_err(|error| Error::internal(error.to_string()))?;
        self.upload(part, &metadata, self.spec.spec_id, partition)
    }

    fn temporary_file(&self, token: &str) -> Result<(Storage, String)> {
        self.table.resolve(&format!("{}{}", self.data_directory, self.signature.temporary_name(token)))
    }
}
