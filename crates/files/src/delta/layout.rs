//! Fits a declaration to the Delta table that it writes: columns, partitions, and the table features that bind writers.

use super::PATH;
use super::files::TableFile;
use super::log::{DataFile, PartitionValues};
use super::properties;
use super::statistics::{StatisticsColumns, statistics};
use crate::file::PARTITION;
use crate::file::partition::{NULL, Partition, unescape};
use crate::file::upload::{Layout, Part};
use crate::lake::columns::{Columns, entry_fields};
use crate::lake::{Signature, TableLayout, parse_flag};
use crate::storage::{Location, Storage};
use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::{DataType, Field, Fields, Schema, SchemaRef};
use delta_kernel::Snapshot;
use delta_kernel::engine::arrow_conversion::TryFromKernel;
use delta_kernel::schema::StructType;
use highwater_connector::Table;
use highwater_core::batch::variant::{has_variant, is_variant};
use highwater_core::batch::{Batch, from_arrow, type_name};
use highwater_core::error::{Error, Result};
use highwater_format::WriteFile;
use highwater_format::declared::{column_called, same_name, with_names};
use highwater_format::parquet::{ParquetWriter, Settings};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Table features that require nothing of this writer, or nothing unless [`check_writable`] finds them in use.
const WRITER_FEATURES: &[&str] = &[
    "appendOnly",
    "changeDataFeed",
    "checkConstraints",
    "columnMapping",
    "deletionVectors",
    "domainMetadata",
    "generatedColumns",
    "identityColumns",
    "invariants",
    "timestampNtz",
    "typeWidening",
    "v2Checkpoint",
    "vacuumProtocolCheck",
    "variantShredding",
    "variantShredding-preview",
    "variantType",
    "variantType-preview",
];

/// Beginnings of keys in the metadata of columns that bind writers, and the names of those features.
const COLUMN_RULES: &[(&str, &str)] = &[
    ("delta.invariants", "invariants"),
    ("delta.generationExpression", "generated columns"),
    ("delta.identity.", "identity columns"),
];

/// The table as its definition declares it.
pub(super) struct Declaration {
    pub location: Location,
    /// True if rows replace each other by key.
    pub upserts: bool,
    /// The names of the columns by which they do.
    key: Vec<String>,
    /// The columns under their declared names.
    columns: SchemaRef,
    /// Delta's schema for these columns.
    schema: Value,
    partition_columns: Vec<String>,
    parquet: Settings,
}

impl Declaration {
    pub fn of(table: &Table, key: &[usize]) -> Result<Declaration> {
        let (options, columns) = (&table.options, with_names(&table.schema));
        let location = Location::of(options, &PATH)?;
        let mut partition_columns = Vec::new();
        if let Some(text) = options.text(&PARTITION) {
            Partition::parse(text, &table.schema).map_err(|error| options.value_error(&PARTITION, error))?;
            let indexes = text.split(';').filter_map(|name| column_called(&table.schema, name.trim()));
            partition_columns.extend(indexes.map(|index| columns.field(index).name().clone()));
        }
        let schema = struct_type(columns.fields())?;
        let key: Vec<String> = key.iter().map(|index| columns.field(*index).name().clone()).collect();
        let declaration = Declaration {
            location,
            upserts: !key.is_empty(),
            key,
            columns,
            schema,
            partition_columns,
            parquet: options.parquet_settings("")?,
        };
        declaration.layout(None)?;
        Ok(declaration)
    }

    /// The actions that create the table.
    pub fn creation(&self, now_ms: i64) -> [Value; 2] {
        let schema = self.schema.to_string();
        let mut features = Vec::from_iter(schema.contains("\"timestamp_ntz\"").then_some("timestampNtz"));
        if self.columns.fields().iter().any(|field| has_variant(field.data_type())) {
            features.push("variantType");
        }
        let mut configuration = json!({
            "delta.autoOptimize.autoCompact": "true",
            "delta.deletedFileRetentionDuration": "interval 7 days",
            "delta.logRetentionDuration": "interval 30 days",
        });
        if self.upserts {
            features.push("deletionVectors");
            configuration["delta.enableDeletionVectors"] = json!("true");
        }
        let protocol = if features.is_empty() {
            json!({"minReaderVersion": 1, "minWriterVersion": 2})
        } else {
            let of_writers = [features.as_slice(), &["appendOnly", "invariants"]].concat();
            json!({"minReaderVersion": 3, "readerFeatures": features, "minWriterVersion": 7, "writerFeatures": of_writers})
        };
        let metadata = json!({
            "id": uuid::Uuid::new_v4().to_string(),
            "format": {"provider": "parquet", "options": {}},
            "schemaString": schema,
            "partitionColumns": self.partition_columns,
            "configuration": configuration,
            "createdTime": now_ms,
        });
        [json!({"protocol": protocol}), json!({"metaData": metadata})]
    }

    /// The layout of files in the table of `snapshot`, or in the table that [`Declaration::creation`] makes.
    pub fn layout(&self, snapshot: Option<&Snapshot>) -> Result<DeltaLayout> {
        let Some(snapshot) = snapshot else {
            let schema =
                serde_json::from_str(&self.schema.to_string()).map_err(|error| Error::invalid(error.to_string()))?;
            return self.fit(&schema, &self.partition_columns);
        };
        check_writable(snapshot)?;
        if self.upserts {
            check_replaceable(snapshot)?;
        }
        let stored = snapshot.table_configuration().metadata().partition_columns();
        let (declared, actual) = (self.partition_columns.join(", "), stored.join(", "));
        if !declared.is_empty() && declared.to_lowercase() != actual.to_lowercase() {
            return Err(Error::invalid(format!("the table is partitioned by ({actual}), not by ({declared})"))
                .help("leave PARTITIONED BY out"));
        }
        Ok(DeltaLayout {
            signature: Signature::of(snapshot.table_configuration().metadata().id()),
            statistics_columns: StatisticsColumns::of(snapshot),
            ..self.fit(&snapshot.schema(), stored)?
        })
    }

    fn fit(&self, schema: &StructType, partition_columns: &[String]) -> Result<DeltaLayout> {
        let all = Schema::try_from_kernel(schema).map_err(from_arrow)?;
        let columns = Columns::fit(&self.columns, all.fields(), |field| partition_columns.contains(field.name()))?;
        let partition = match partition_columns {
            [] => Partition::default(),
            names => Partition::parse(&names.join(";"), &columns.table)?,
        };
        let is_key = |name: &&String| self.key.iter().any(|key| same_name(key, name));
        Ok(DeltaLayout {
            partitioning_keys: partition_columns.iter().filter(is_key).cloned().collect(),
            location: self.location.clone(),
            stored: partition.rest(&columns.table),
            partition_columns: columns.select(partition_columns.iter().map(String::as_str))?,
            columns,
            partition,
            parquet: self.parquet.clone(),
            signature: Signature::of(""),
            statistics_columns: StatisticsColumns::default(),
        })
    }
}

/// Refuses a table whose rows cannot be replaced.
fn check_replaceable(snapshot: &Snapshot) -> Result<()> {
    for name in ["delta.appendOnly", "delta.enableChangeDataFeed"] {
        // A value that cannot be parsed may have been meant as true.
        if properties::values(snapshot, name).any(|text| parse_flag(text) != Some(false)) {
            return Err(Error::invalid(format!("upserts into a table with {name} are not supported"))
                .help("unset that property of the table, or write to another one"));
        }
    }
    Ok(())
}

/// Refuses a table whose rules for writers are not implemented here.
fn check_writable(snapshot: &Snapshot) -> Result<()> {
    let (table, properties) = (snapshot.table_configuration(), snapshot.metadata_configuration());
    let mut features = table.protocol().writer_features().into_iter().flatten().map(ToString::to_string);
    let in_schema = |key: &str| table.metadata().schema_string().contains(&format!("\"{key}"));
    let feature = if table.protocol().min_writer_version() > 7 {
        format!("writer version {}", table.protocol().min_writer_version())
    } else if let Some(feature) = features.find(|feature| !WRITER_FEATURES.contains(&feature.as_str())) {
        format!("the feature {feature}")
    } else if let Some((_, name)) = COLUMN_RULES.iter().find(|(key, _)| in_schema(key)) {
        (*name).to_owned()
    } else if properties.keys().any(|key| key.starts_with("delta.constraints.")) {
        "CHECK constraints".to_owned()
    } else if properties.get("delta.columnMapping.mode").is_some_and(|mode| mode != "none") {
        "column mapping".to_owned()
    } else {
        return Ok(());
    };
    Err(Error::invalid(format!("writing to a table with {feature} is not supported"))
        .help("drop that from the table, or write to another one"))
}

fn struct_type(fields: &Fields) -> Result<Value> {
    let field = |field: &Arc<Field>| {
        let kind =
            delta_type(field.data_type()).map_err(|error| error.about(format!("column \"{}\"", field.name())))?;
        Ok(json!({"name": field.name(), "type": kind, "nullable": field.is_nullable(), "metadata": {}}))
    };
    Ok(json!({"type": "struct", "fields": fields.iter().map(field).collect::<Result<Vec<_>>>()?}))
}

fn delta_type(data_type: &DataType) -> Result<Value> {
    use DataType as T;
    Ok(match data_type {
        T::Boolean => json!("boolean"),
        T::Int8 => json!("byte"),
        T::Int16 | T::UInt8 => json!("short"),
        T::Int32 | T::UInt16 => json!("integer"),
        T::Int64 | T::UInt32 | T::UInt64 => json!("long"),
        T::Float32 => json!("float"),
        T::Float64 => json!("double"),
        T::Decimal128(precision, scale) => json!(format!("decimal({precision},{scale})")),
        T::Utf8 => json!("string"),
        T::Binary => json!("binary"),
        T::Date32 => json!("date"),
        T::Timestamp(_, Some(_)) => json!("timestamp"),
        T::Timestamp(_, None) => json!("timestamp_ntz"),
        _ if is_variant(data_type) => json!("variant"),
        T::Struct(fields) => struct_type(fields)?,
        T::List(item) => json!({"type": "array", "elementType": delta_type(item.data_type())?, "containsNull": true}),
        T::Map(entries, _) => {
            let [key, value] = entry_fields(entries).map(|field| delta_type(field.data_type()));
            json!({"type": "map", "keyType": key?, "valueType": value?, "valueContainsNull": true})
        }
        other => {
            return Err(Error::invalid(format!("Delta has no type for {}", type_name(other)))
                .help("CAST it to STRING or a number"));
        }
    })
}

/// Turns declared rows into those of the table's files.
pub(super) struct DeltaLayout {
    location: Location,
    columns: Columns,
    /// The written columns that are stored in files, and the others.
    stored: SchemaRef,
    partition_columns: Columns,
    /// The names of those of the latter that are in the key of upserts.
    partitioning_keys: Vec<String>,
    partition: Partition,
    pub parquet: Settings,
    pub signature: Signature,
    statistics_columns: StatisticsColumns,
}

impl DeltaLayout {
    /// True if the files of `other` have the same columns and partitions.
    pub fn is_same(&self, other: &DeltaLayout) -> bool {
        (&self.columns.table, &self.stored) == (&other.columns.table, &other.stored)
    }

    /// Converts `rows`. It refuses a key that would be read as NULL, whose row no later change of that key would find.
    fn convert(&self, rows: &Batch) -> Result<Batch> {
        let rows = self.columns.convert(rows)?;
        for name in &self.partitioning_keys {
            let texts = rows.column_by_name(name).and_then(|column| column.as_string_opt::<i32>());
            if let Some(text) = texts.into_iter().flatten().flatten().find(|text| text.is_empty() || *text == NULL) {
                let error = Error::data(format!(
                    "column \"{name}\" of the key is '{text}', which in Delta stands for the partition of NULL"
                ));
                return Err(error.help("replace that value in the query, or do not partition by this column"));
            }
        }
        Ok(rows)
    }

    /// Uploads `part`, which has the columns `stored`, into the directory of its partition.
    pub fn upload(&self, part: &mut Part, stored: &Schema, partition_values: PartitionValues) -> Result<TableFile> {
        let name = format!("{}{}", part.partition, self.signature.new_name("part", "parquet"));
        let stats = Some(statistics(part, stored, &self.statistics_columns)?);
        part.upload(&self.location.connect()?, &format!("{}{name}", self.location.directory()))?;
        let file =
            DataFile { path: url_encoded(&name), size: part.size, partition_values, deletion_vector: None, stats };
        Ok(TableFile::new(file))
    }

    /// The values in the name of a partition's `directory`, as the log has them.
    fn partition_values(&self, directory: &str) -> Result<PartitionValues> {
        let value = |(name, text): (&str, &str)| {
            let field = self.columns.table.field_with_name(&unescape(name)).map_err(from_arrow)?;
            let value = match (text, field.data_type()) {
                (NULL, _) if field.is_nullable() => None,
                (NULL, _) => {
                    return Err(Error::data(format!(
                        "column \"{name}\" is NOT NULL, and in Delta an empty partition value is NULL"
                    )));
                }
                (_, DataType::Timestamp(_, None)) => Some(unescape(text).replace('T', " ")),
                _ => Some(unescape(text)),
            };
            Ok((field.name().clone(), value))
        };
        directory.split('/').filter_map(|name| name.split_once('=')).map(value).collect()
    }
}

impl Layout for DeltaLayout {
    fn distribute(&self, rows: &Batch) -> Result<BTreeMap<String, Batch>> {
        self.partition.distribute(&self.convert(rows)?, &self.columns.table)
    }

    fn writer(&self) -> Result<Box<dyn WriteFile>> {
        Ok(Box::new(ParquetWriter::new(&self.stored, &self.parquet)?))
    }
}

impl TableLayout<TableFile> for DeltaLayout {
    fn columns(&self) -> &Columns {
        &self.columns
    }

    fn check(&self, rows: &Batch) -> Result<()> {
        let directories = self.partition.directories(&self.convert(rows)?, &self.columns.table)?;
        directories.keys().try_for_each(|directory| {
            Partition::check_length(directory).and(self.partition_values(directory).map(drop))
        })
    }

    fn partition_keys(&self, rows: &Batch) -> Result<Vec<ArrayRef>> {
        Ok(self.partition_columns.convert(rows)?.columns().to_vec())
    }

    fn store(&self, part: &mut Part) -> Result<TableFile> {
        self.upload(part, &self.stored, self.partition_values(&part.partition)?)
    }

    fn temporary_file(&self, token: &str) -> Result<(Storage, String)> {
        Ok((self.location.connect()?, self.location.directory() + &self.signature.temporary_name(token)))
    }
}

/// Escapes only the characters that Java's URIs escape in a path. delta-rs fails to compact a file whose path has `%2B` for `+`. Spark's VACUUM
/// compares paths as text, and deletes a file of the table whose path has `%C3%BC` for `ü`.
fn url_encoded(path: &str) -> String {
    let is_plain = |c: char| {
        c.is_ascii_alphanumeric()
            || "-._~/=!$&()+,;@".contains(c)
            || !(c.is_ascii() || c.is_whitespace() || c.is_control())
    };
    let encode = |c: char| {
        if is_plain(c) { c.to_string() } else { c.to_string().bytes().map(|byte| format!("%{byte:02X}")).collect() }
    };
    path.chars().map(encode).collect()
}
