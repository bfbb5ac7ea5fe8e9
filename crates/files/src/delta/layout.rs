//! Fits a declaration to the Delta table that it writes: columns, partitions, and the table features that bind writers.

use super::PATH;
use super::files::TableFile;
use super::log::{DataFile, PartitionValues, RowIds};
use super::properties;
use super::schema::{TableDefinition, physical_schema, struct_type};
use super::statistics::{StatisticsColumns, statistics};
use crate::file::PARTITION;
use crate::file::partition::{NAME_BYTES_MAX, NULL, Partition, unescape};
use crate::file::sink::Rolling;
use crate::file::upload::{Layout, Part};
use crate::lake::binding::Binding;
use crate::lake::columns::Columns;
use crate::lake::evolution::{AUTO_CREATE, DeclaredTable, SchemaEditor};
use crate::lake::fields::{created_columns, id_of};
use crate::lake::{Signature, TableLayout};
use crate::storage::{Location, Storage};
use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::{DataType, Field, Fields, Schema, SchemaRef};
use delta_kernel::Snapshot;
use highwater_connector::Table;
use highwater_connector::schema_change::SchemaChange;
use highwater_core::batch::variant::has_variant;
use highwater_core::batch::{Batch, from_arrow};
use highwater_core::error::{Error, Result};
use highwater_format::WriteFile;
use highwater_format::declared::{column_called, with_names};
use highwater_format::parquet::{ParquetWriter, Settings};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Table features whose rules this writer follows, or that require nothing unless [`check_writable`] finds them in use.
const WRITER_FEATURES: &[&str] = &[
    "allowColumnDefaults",
    "appendOnly",
    "changeDataFeed",
    "checkConstraints",
    "checkpointProtection",
    "clustering",
    "collations",
    "collations-preview",
    "columnMapping",
    "deletionVectors",
    "domainMetadata",
    "generatedColumns",
    "icebergCompatV1",
    "icebergCompatV2",
    "icebergCompatV3",
    "identityColumns",
    "inCommitTimestamp",
    "invariants",
    "rowTracking",
    "timestampNtz",
    "typeWidening",
    "v2Checkpoint",
    "vacuumProtocolCheck",
    "variantShredding",
    "variantShredding-preview",
    "variantType",
    "variantType-preview",
];

/// The properties of UniForm. Its writers keep Iceberg's metadata beside the log, so Iceberg's readers would miss this writer's rows.
const UNIFORM: [&str; 3] =
    ["delta.enableIcebergCompatV1", "delta.enableIcebergCompatV2", "delta.enableIcebergCompatV3"];

/// Beginnings of keys in the metadata of columns that bind writers, and the names of those features.
const COLUMN_RULES: &[(&str, &str)] = &[
    ("delta.invariants", "invariants"),
    ("delta.generationExpression", "generated columns"),
    ("delta.identity.", "identity columns"),
];

/// The property that lets a sink rewrite all files to widen a column. Tables that Highwater creates have it.
const REWRITES: &str = "highwater.rewriteToWiden";

/// The table as its definition declares it.
pub(super) struct Declaration {
    pub location: Location,
    /// True if rows replace each other by key.
    pub upserts: bool,
    /// The indexes of the columns by which they do.
    pub key: Vec<usize>,
    pub table: DeclaredTable,
    /// True if `sink.auto-create` is set explicitly, as in a mirror. That allows any change that rewrites the table.
    allows_rewrites: bool,
    pub rolling: Rolling,
    /// Delta's schema for these columns.
    schema: Value,
    partition_columns: Vec<String>,
    parquet: Settings,
    pub properties: properties::Declared,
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
        let schema = struct_type(&created_columns(table))?;
        let declaration = Declaration {
            location,
            upserts: !key.is_empty(),
            properties: properties::Declared::of(options, !key.is_empty())?,
            key: key.to_vec(),
            table: DeclaredTable::of(table, partition_columns.join(", ").to_lowercase())?,
            allows_rewrites: options.is_given(&AUTO_CREATE) && options.flag(&AUTO_CREATE)?,
            rolling: Rolling::of_uploads(options, true)?,
            schema,
            partition_columns,
            parquet: options.parquet_settings("")?,
        };
        declaration.expected_layout(&declaration.creation(0)?)?;
        Ok(declaration)
    }

    /// The table that is created.
    pub fn creation(&self, now_ms: i64) -> Result<TableDefinition> {
        let schema = self.schema.to_string();
        let mut features = Vec::from_iter(schema.contains("\"timestamp_ntz\"").then_some("timestampNtz"));
        if self.table.columns.fields().iter().any(|field| has_variant(field.data_type())) {
            features.push("variantType");
        }
        let configuration = json!(self.properties.with_defaults(self.upserts));
        if configuration[properties::DELETION_VECTORS] == "true" {
            features.push("deletionVectors");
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
        let mut table = TableDefinition::created(protocol, metadata)?;
        let binding = self.table.bind(&Binding::default(), &table.fields()?);
        table.set_property(&self.table.property(), &binding.to_json());
        table.set_property(REWRITES, "true");
        Ok(table)
    }

    /// The table of `snapshot`, if it can be written.
    pub fn definition(&self, snapshot: &Snapshot) -> Result<TableDefinition> {
        check_writable(snapshot)?;
        let mut table = TableDefinition::of(snapshot)?;
        if self.upserts && properties::may_be_enabled(snapshot, properties::APPEND_ONLY) {
            return Err(Error::invalid("upserts into a table with delta.appendOnly are not supported")
                .help("remove that from the table; to append all rows of a key, leave the PRIMARY KEY out"));
        }
        table.may_rewrite = (self.allows_rewrites || table.is_enabled(REWRITES)) && !table.has_feature("rowTracking");
        Ok(table)
    }

    fn stored_binding(&self, table: &TableDefinition) -> Result<Binding> {
        let fields = table.fields()?;
        let before_mapping = || fields.iter().map(|field| Field::clone(field).with_name(id_of(field))).collect();
        Ok(self.table.stored_binding(table.property(&self.table.property()), before_mapping))
    }

    /// A new property fails the open transactions of other writers, so a table gets one only if it can rename columns.
    fn store_binding(&self, table: &mut TableDefinition, binding: &Binding) {
        if table.has_column_mapping() || table.property(&self.table.property()).is_some() {
            table.set_property(&self.table.property(), &binding.to_json());
        }
    }

    /// The `present` table after the declared renames and a mirror's `changes`.
    pub fn migrated(&self, present: &TableDefinition, changes: &[SchemaChange]) -> Result<TableDefinition> {
        let former = self.stored_binding(present)?;
        let mut table = present.clone();
        self.table.migrate(&mut table, &former, changes)?;
        if table != *present {
            let binding = former.renew(self.table.columns.fields(), &table.fields()?);
            self.store_binding(&mut table, &binding);
        }
        Ok(table)
    }

    /// The `present` table after the conversions among a mirror's `changes`.
    pub fn converted(&self, present: &TableDefinition, changes: &[SchemaChange]) -> Result<TableDefinition> {
        let mut table = present.clone();
        self.table.convert(&mut table, &self.stored_binding(present)?, changes)?;
        Ok(table)
    }

    /// The `present` table with the declared fields, types and partitions.
    pub fn extended(&self, present: &TableDefinition) -> Result<TableDefinition> {
        let former = self.stored_binding(present)?;
        let mut table = present.clone();
        self.table.extend(&mut table, &former)?;
        let fields = table.fields()?;
        let binding = self.table.bind(&former, &fields);
        if self.table.changes_partitioning(&former, &table.partitioning()) {
            let error = self.table.partitioning_error(&table.partitioning()).help("leave PARTITIONED BY out");
            if table.has_feature("clustering") || table.has_feature("rowTracking") {
                return Err(error);
            }
            if !self.allows_rewrites {
                return Err(
                    error.help("leave PARTITIONED BY out, or set 'sink.auto-create' = 'true' to rewrite the table")
                );
            }
            let stored_name = |name: &String| {
                let link = binding.links.iter().find(|link| link.name == *name)?;
                Some(fields[link.find(&fields)?].name().clone())
            };
            table.partition_columns =
                self.partition_columns.iter().map(stored_name).collect::<Option<_>>().ok_or(error)?;
            table.needs_rewrite = true;
        }
        self.store_binding(&mut table, &binding);
        Ok(table)
    }

    /// A layout that checks and routes the rows for a `table` that is not committed yet.
    pub fn expected_layout(&self, table: &TableDefinition) -> Result<DeltaLayout> {
        self.fit(table, self.columns(table, &self.stored_binding(table)?)?, &self.key)
    }

    /// The layout of files in the table of `snapshot`. A running sink passes its `former` binding.
    pub fn layout(&self, snapshot: &Snapshot, former: Option<&Binding>) -> Result<DeltaLayout> {
        let table = self.definition(snapshot)?;
        let columns = self.columns(&table, former.unwrap_or(&self.stored_binding(&table)?))?;
        Ok(self.fit(&table, columns, &self.key)?.with_settings_of(snapshot))
    }

    /// The layout that writes rows with all `columns` of `snapshot` into the table `next`.
    pub fn layout_for_rewrite(
        &self,
        snapshot: &Snapshot,
        columns: &Fields,
        next: &TableDefinition,
    ) -> Result<DeltaLayout> {
        let fields = next.fields()?;
        let columns = Columns::fit(columns, Binding::default().renew(columns, &fields), &fields, &|_| Ok(None))?;
        Ok(self.fit(next, columns, &[])?.with_settings_of(snapshot))
    }

    fn columns(&self, table: &TableDefinition, former: &Binding) -> Result<Columns> {
        let fields = table.fields()?;
        // A default is an expression in Spark's SQL.
        let refuse_default = |field: &Field| {
            if !table.has_default(field.name()) {
                return Ok(None);
            }
            Err(Error::invalid(format!("column \"{}\" has a default, and is not declared", field.name()))
                .help("add it to the sink's columns and give it a value, because Highwater does not evaluate Delta's defaults"))
        };
        Columns::fit(self.table.columns.fields(), self.table.bind(former, &fields), &fields, &refuse_default)
    }

    fn fit(&self, table: &TableDefinition, columns: Columns, key: &[usize]) -> Result<DeltaLayout> {
        let names = &table.partition_columns;
        let partition_columns = columns.of_partitions(names.iter().map(String::as_str))?;
        let partition =
            if names.is_empty() { Partition::default() } else { Partition::parse(&names.join(";"), &columns.table)? };
        let key = columns.of_key(key)?.table;
        let physical = physical_schema(columns.table.fields());
        Ok(DeltaLayout {
            definition: table.clone(),
            partitioning_keys: names.iter().filter(|name| key.index_of(name).is_ok()).cloned().collect(),
            location: self.location.clone(),
            stored: partition.rest(&physical),
            physical,
            partition_columns,
            columns,
            partition,
            parquet: self.parquet.clone(),
            signature: Signature::of(""),
            statistics_columns: StatisticsColumns::default(),
            target_bytes: None,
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
    } else if let Some(property) = UNIFORM.iter().find(|name| properties::may_be_enabled(snapshot, name)) {
        format!("UniForm ({property})")
    } else if let Some((_, name)) = COLUMN_RULES.iter().find(|(key, _)| in_schema(key)) {
        (*name).to_owned()
    } else if properties.keys().any(|key| key.starts_with("delta.constraints.")) {
        "CHECK constraints".to_owned()
    } else {
        return Ok(());
    };
    Err(Error::invalid(format!("writing to a table with {feature} is not supported"))
        .help("drop that from the table, or write to another one"))
}

/// Turns declared rows into those of the table's files.
pub(super) struct DeltaLayout {
    location: Location,
    pub definition: TableDefinition,
    columns: Columns,
    /// The same columns under the names that files and the log use.
    physical: SchemaRef,
    /// The written columns that are stored in files, and the others.
    stored: SchemaRef,
    partition_columns: Columns,
    /// The names of those of the latter that are in the key of upserts.
    partitioning_keys: Vec<String>,
    partition: Partition,
    pub parquet: Settings,
    pub signature: Signature,
    statistics_columns: StatisticsColumns,
    target_bytes: Option<u64>,
}

impl DeltaLayout {
    fn with_settings_of(self, snapshot: &Snapshot) -> DeltaLayout {
        DeltaLayout {
            signature: Signature::of(snapshot.table_configuration().metadata().id()),
            statistics_columns: StatisticsColumns::of(snapshot, self.columns.table.fields()),
            target_bytes: properties::target_bytes(snapshot),
            ..self
        }
    }

    /// True if files of the `earlier` layout can still be added to the table.
    pub fn accepts_files_of(&self, earlier: &DeltaLayout) -> bool {
        let [new, old] =
            [self, earlier].map(|layout| layout.partition_columns.table.fields().iter().map(|field| id_of(field)));
        new.eq(old) && self.columns.accepts_files_of(&earlier.columns, self.definition.has_type_widening())
    }

    /// The indexes of the table's columns that are stored in files.
    pub fn stored_columns(&self) -> Vec<usize> {
        (0..self.physical.fields().len()).filter(|column| !self.partition.has(*column)).collect()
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
        let name = format!("{}{}", ascii_directory(&part.partition), self.signature.new_name("part", "parquet"));
        let stats = Some(statistics(part, stored, &self.statistics_columns)?);
        part.upload(&self.location.connect()?, &format!("{}{name}", self.location.directory()))?;
        let file = DataFile {
            path: url_encoded(&name),
            size: part.size,
            partition_values,
            deletion_vector: None,
            stats,
            row_ids: RowIds::default(),
        };
        Ok(TableFile::new(file))
    }

    /// The values in the name of a partition's `directory`, as the log has them.
    fn partition_values(&self, directory: &str) -> Result<PartitionValues> {
        let value = |(name, text): (&str, &str)| {
            let field = self.physical.field_with_name(&unescape(name)).map_err(from_arrow)?;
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
        self.partition.distribute(&self.convert(rows)?, &self.physical)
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
        let directories = self.partition.directories(&self.convert(rows)?, &self.physical)?;
        directories.keys().try_for_each(|directory| {
            Partition::check_length(directory).and(self.partition_values(directory).map(drop))
        })
    }

    fn partition_keys(&self, rows: &Batch) -> Result<Vec<ArrayRef>> {
        Ok(self.partition_columns.convert(rows)?.columns().to_vec())
    }

    fn target_bytes(&self) -> Option<u64> {
        self.target_bytes
    }

    fn store(&self, part: &mut Part) -> Result<TableFile> {
        self.upload(part, &self.stored, self.partition_values(&part.partition)?)
    }

    fn temporary_file(&self, token: &str) -> Result<(Storage, String)> {
        Ok((self.location.connect()?, self.location.directory() + &self.signature.temporary_name(token)))
    }
}

/// `directory` in ASCII, with its names cut to the maximum length. Readers take partition values from the log.
///
/// No spelling of `ü` in the log suits all engines, because they compare paths as text. With `%C3%BC` Spark's VACUUM deletes the file,
/// and with `ü` a compaction by delta-rs duplicates its rows.
fn ascii_directory(directory: &str) -> String {
    let escape = |name: &str| {
        let mut name = percent_encoded(name, |byte| byte.is_ascii());
        name.truncate(NAME_BYTES_MAX);
        name + "/"
    };
    directory.split_terminator('/').map(escape).collect()
}

/// Escapes only the characters that Java's URIs escape in a path. delta-rs fails to compact a file whose path has `%2B` for `+`.
fn url_encoded(path: &str) -> String {
    percent_encoded(path, |byte| byte.is_ascii_alphanumeric() || b"-._~/=!$&()+,;@".contains(&byte))
}

fn percent_encoded(text: &str, is_plain: impl Fn(u8) -> bool) -> String {
    let encode = |byte: u8| if is_plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") };
    text.bytes().map(encode).collect()
}
