//! Fits a declaration to the Delta table that it writes: columns, partitions, and the table features that bind writers.

use crate::file::PARTITION;
use crate::file::partition::{NULL, Partition, unescape};
use crate::file::upload::Layout;
use arrow::datatypes::{DataType, Field, Fields, Schema, SchemaRef};
use delta_kernel::Snapshot;
use delta_kernel::engine::arrow_conversion::TryFromKernel;
use delta_kernel::schema::StructType;
use highwater_connector::Table;
use highwater_core::batch::{Batch, from_arrow, type_name};
use highwater_core::error::{Error, Result};
use highwater_format::column_mapping::{ColumnMapping, find, renamed};
use highwater_format::declared::{column_called, with_names};
use highwater_format::parquet::{ParquetWriter, Settings};
use highwater_format::{Missing, WriteFile};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Table features that require nothing of a writer that appends, or nothing unless [`check_writable`] finds them in use.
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
    "variantType",
];

/// Beginnings of keys in the metadata of columns that bind writers, and the names of those features.
const COLUMN_RULES: &[(&str, &str)] = &[
    ("delta.invariants", "invariants"),
    ("delta.generationExpression", "generated columns"),
    ("delta.identity.", "identity columns"),
];

/// The table as its definition declares it.
pub(super) struct Declaration {
    /// The columns under their declared names.
    columns: SchemaRef,
    /// Delta's schema for these columns.
    schema: Value,
    partition_columns: Vec<String>,
    parquet: Settings,
}

impl Declaration {
    pub fn of(table: &Table) -> Result<Declaration> {
        let (options, columns) = (&table.options, with_names(&table.schema));
        let mut partition_columns = Vec::new();
        if let Some(text) = options.text(&PARTITION) {
            Partition::parse(text, &table.schema).map_err(|error| options.value_error(&PARTITION, error))?;
            let indexes = text.split(';').filter_map(|name| column_called(&table.schema, name.trim()));
            partition_columns.extend(indexes.map(|index| columns.field(index).name().clone()));
        }
        let schema = struct_type(columns.fields())?;
        let declaration = Declaration { columns, schema, partition_columns, parquet: options.parquet_settings("")? };
        declaration.layout(None)?;
        Ok(declaration)
    }

    /// The actions that create the table.
    pub fn creation(&self, now_ms: i64) -> [Value; 2] {
        let schema = self.schema.to_string();
        let protocol = match schema.contains("\"timestamp_ntz\"") {
            true => json!({
                "minReaderVersion": 3, "readerFeatures": ["timestampNtz"],
                "minWriterVersion": 7, "writerFeatures": ["timestampNtz", "appendOnly", "invariants"],
            }),
            false => json!({"minReaderVersion": 1, "minWriterVersion": 2}),
        };
        let metadata = json!({
            "id": uuid::Uuid::new_v4().to_string(),
            "format": {"provider": "parquet", "options": {}},
            "schemaString": schema,
            "partitionColumns": self.partition_columns,
            "configuration": {"delta.logRetentionDuration": "interval 30 days"},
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
        let stored = snapshot.table_configuration().metadata().partition_columns();
        let (declared, actual) = (self.partition_columns.join(", "), stored.join(", "));
        if !declared.is_empty() && declared.to_lowercase() != actual.to_lowercase() {
            return Err(Error::invalid(format!("the table is partitioned by ({actual}), not by ({declared})"))
                .help("leave PARTITIONED BY out"));
        }
        self.fit(&snapshot.schema(), stored)
    }

    fn fit(&self, schema: &StructType, partition_columns: &[String]) -> Result<DeltaLayout> {
        let all = Schema::try_from_kernel(schema).map_err(from_arrow)?;
        check_fields(self.columns.fields(), all.fields())?;
        let mut written = Vec::new();
        for field in all.fields() {
            let declared = find(self.columns.fields(), field.name()).is_some();
            if !declared && (!field.is_nullable() || partition_columns.contains(field.name())) {
                let wrong =
                    format!("column \"{}\" is NOT NULL or partitions the table, and is not declared", field.name());
                return Err(Error::invalid(wrong).help("declare it"));
            }
            written.extend(declared.then(|| Field::new(field.name(), field.data_type().clone(), field.is_nullable())));
        }
        let table = Arc::new(Schema::new(written));
        let partition = match partition_columns {
            [] => Partition::default(),
            names => Partition::parse(&names.join(";"), &table)?,
        };
        Ok(DeltaLayout {
            declared: Arc::clone(&self.columns),
            mapping: ColumnMapping::new(self.columns.fields(), &table, Missing::Refused)?,
            stored: partition.rest(&table),
            table,
            partition,
            parquet: self.parquet.clone(),
        })
    }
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

/// Checks that the table has each of the `declared` fields, with a type that holds all its values.
fn check_fields(declared: &Fields, table: &Fields) -> Result<()> {
    for field in declared {
        let Some(index) = find(table, field.name()) else {
            let names: Vec<&str> = table.iter().map(|field| field.name().as_str()).collect();
            return Err(Error::invalid(format!("the table has no column \"{}\"", field.name()))
                .help(format!("its columns are {}", names.join(", "))));
        };
        let (declared_type, stored) = (field.data_type(), table[index].data_type());
        if !holds(declared_type, stored) {
            let wrong = format!(
                "column \"{}\" is declared as {}, but is {}",
                field.name(),
                type_name(declared_type),
                type_name(stored)
            );
            return Err(Error::invalid(wrong).help("declare it as the Delta table has it, and CAST in the query"));
        }
    }
    Ok(())
}

/// True if values of type `declared_type` can be stored as `stored` unchanged. The range of numbers is checked for each row.
fn holds(declared_type: &DataType, stored: &DataType) -> bool {
    use DataType as T;
    match (declared_type, stored) {
        (T::Struct(declared_type), T::Struct(stored)) => {
            declared_type.len() == stored.len() && check_fields(declared_type, stored).is_ok()
        }
        (T::List(declared_type), T::List(stored)) => holds(declared_type.data_type(), stored.data_type()),
        (T::Map(declared_type, _), T::Map(stored, _)) => {
            entry_types(declared_type).into_iter().zip(entry_types(stored)).all(|(a, b)| holds(a, b))
        }
        (T::Decimal128(_, declared_type), T::Decimal128(_, stored)) => declared_type <= stored,
        (T::Timestamp(..), T::Timestamp(..)) | (T::Float32, T::Float64) => true,
        _ => declared_type == stored || (declared_type.is_integer() && stored.is_integer()),
    }
}

/// The types of the key and the value of a map.
fn entry_types(entries: &Field) -> [&DataType; 2] {
    match entries.data_type() {
        DataType::Struct(fields) if fields.len() == 2 => [fields[0].data_type(), fields[1].data_type()],
        _ => [&DataType::Null; 2],
    }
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
        T::Struct(fields) => struct_type(fields)?,
        T::List(item) => json!({"type": "array", "elementType": delta_type(item.data_type())?, "containsNull": true}),
        T::Map(entries, _) => {
            let [key, value] = entry_types(entries).map(delta_type);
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
    declared: SchemaRef,
    mapping: ColumnMapping,
    /// The columns that are written, as the table has them; and those of them that are stored in files.
    table: SchemaRef,
    pub stored: SchemaRef,
    partition: Partition,
    parquet: Settings,
}

impl DeltaLayout {
    /// True if the files of `other` have the same columns and partitions.
    pub fn is_same(&self, other: &DeltaLayout) -> bool {
        (&self.table, &self.stored) == (&other.table, &other.stored)
    }

    /// Refuses rows that cannot be written.
    pub fn check(&self, rows: &Batch) -> Result<()> {
        let directories = self.partition.directories(&self.convert(rows)?, &self.table)?;
        directories.keys().try_for_each(|directory| {
            Partition::check_length(directory).and(self.partition_values(directory).map(drop))
        })
    }

    fn convert(&self, rows: &Batch) -> Result<Batch> {
        let rows = renamed(rows, &self.declared)?;
        self.mapping.apply(rows.columns(), rows.num_rows()).map_err(|bad| Error::data(bad.reason))
    }

    /// The values in the name of a partition's `directory`, as the log has them.
    pub fn partition_values(&self, directory: &str) -> Result<BTreeMap<String, Option<String>>> {
        let value = |(name, text): (&str, &str)| {
            let field = self.table.field_with_name(&unescape(name)).map_err(from_arrow)?;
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
        self.partition.distribute(&self.convert(rows)?, &self.table)
    }

    fn writer(&self) -> Result<Box<dyn WriteFile>> {
        Ok(Box::new(ParquetWriter::new(&self.stored, &self.parquet)?))
    }
}
