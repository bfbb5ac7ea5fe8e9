//! Tables as the catalog of a database or a cluster of Kafka describes them, for tables that declare no columns and for `CREATE MIRROR`.

use crate::schema_change::TableSchema;
use crate::{OptionSpec, OptionText, Preset, SplitStart, Takes};
use arrow::datatypes::DataType;
use highwater_core::error::{Error, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// `scan.added-columns`: the treatment of a column that the table does not declare.
pub const ADDED_COLUMNS: OptionSpec = OptionSpec::reading(
    "scan.added-columns",
    Takes::Choice(&["ignore", "restart"]),
    Preset::Is("ignore"),
    "for tables without declared columns: with `restart`, adding a column in the database restarts the pipeline, which takes a new snapshot that includes the column",
);

/// `scan.table-version`: the [version](DescribedTable::version) with which a mirror has planned the table.
pub const TABLE_VERSION: OptionSpec = OptionSpec::reading(
    "scan.table-version",
    Takes::Text,
    Preset::None(""),
    "set by `CREATE MIRROR`: a digest of the table's definition; the pipeline is planned again when it changes",
);

/// The value of [`TABLE_VERSION`] for a source that has no rows and never ends. It keeps a mirror without tables running.
pub const NO_TABLE: &str = "none";

/// As [`NO_TABLE`], for a source that counts as a changelog. It feeds the sink of a query that is set aside.
pub const NO_CHANGES: &str = "no changes";

/// `sink.auto-create`: whether a missing table is created.
pub const AUTO_CREATE: OptionSpec = OptionSpec::writing(
    "sink.auto-create",
    Takes::Flag,
    Preset::Is("false"),
    "whether to create the table if it is missing, to add missing columns, and to widen those of a created table",
);

/// `sink.auto-create.type.COLUMN`: the type of a created column.
pub const CREATED_TYPE: OptionSpec = OptionSpec::writing(
    "sink.auto-create.type.*",
    Takes::Text,
    Preset::None("the nearest to the declared one"),
    "the type with which this column is created, such as `uuid` or `varchar(40)`",
);

/// `sink.producer-group`: the tables that share a producer.
pub const PRODUCER_GROUP: OptionSpec = OptionSpec::writing(
    "sink.producer-group",
    Takes::Text,
    Preset::None("in a mirror, its name"),
    "the name of a group of tables that share one producer and one progress topic, or `''` for none; an exactly-once table stays in the group that it began with",
);

/// In the metadata of the schema of [`Sample::Columns`](crate::Sample::Columns): the names of the table's key columns, one on each line.
pub const SAMPLED_KEY: &str = "highwater.key";

/// Chooses tables by their schema, their name, and whether that name alone finds them.
pub type TableFilter<'a> = &'a dyn Fn(&str, &str, bool) -> bool;

/// A table of a database.
#[derive(Debug, Clone)]
pub struct CatalogTable {
    /// Its schema; in a system without schemas, its database.
    pub schema: String,
    /// Its name in that schema.
    pub name: String,
    /// The value of option `table-name` that names it.
    pub option_value: String,
    /// Its columns, without generated ones.
    pub columns: Vec<CatalogColumn>,
    /// The columns of its primary key; none if it has no such key.
    pub key: Vec<String>,
}

/// A column of a [`CatalogTable`].
#[derive(Debug, Clone)]
pub struct CatalogColumn {
    /// Its name.
    pub name: String,
    /// The type that holds its values.
    pub data_type: DataType,
    /// Its type in the database's own words, if every database of that kind has it: a value for [`CREATED_TYPE`].
    pub native_type: Option<String>,
}

/// The catalog of a database whose migrations a mirror follows. Its methods may block.
pub trait Catalog: Send + Sync {
    /// Describes the wanted tables as they are at one moment.
    fn describe(&self, is_wanted: TableFilter) -> Result<Vec<DescribedTable>>;
    /// The present versions of the wanted tables. It is called about once a second, and may keep a connection open.
    fn versions(&self, is_wanted: TableFilter) -> Result<Versions>;
    /// The renames that the database has logged after the positions of `splits`, in order. Only a database whose tables and columns
    /// have no ids needs this.
    fn renames(&self, _splits: &[SplitStart]) -> Result<Vec<Rename>> {
        Ok(Vec::new())
    }
    /// True if the source that resumes from `splits` reports a gap when a column is altered and its table rewritten at the same time.
    /// Unlike a comparison of two starts, it tells that from a new default and a later `VACUUM FULL`.
    fn notices_rewrites(&self, _splits: &[SplitStart]) -> bool {
        false
    }
    /// True if the tables get their columns from their records, as topics do. No snapshot can correct their copies, and their sources
    /// report when records have [outgrown](crate::schema_change::Outgrown) them.
    fn infers_tables(&self) -> bool {
        false
    }
    /// Makes the catalog describe these `tables` as they are known, instead of inferring them again. Fails if its options contradict them.
    fn remember(&self, _tables: Vec<KnownTable>) -> Result<()> {
        Ok(())
    }
    /// Turns the options of the `mirror` into those of the source of an inferred `table`. The default definition stands for [`NO_TABLE`].
    fn source_options(&self, _table: &TableSchema, _mirror: &mut BTreeMap<String, OptionText>) {}
}

/// What the checkpoint store knows of a table whose columns were inferred.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownTable {
    /// Its newest definition.
    pub schema: TableSchema,
    /// How far it had been copied when it was last left out of its mirror.
    pub positions: Vec<SplitStart>,
}

impl TableSchema {
    /// The table with this inferred definition, whose schema and name are `names`.
    pub fn as_table(&self, (schema, name): (String, String), option_value: &str) -> CatalogTable {
        let columns = self.columns.iter();
        let columns = columns.map(|own| CatalogColumn {
            name: own.name.clone(),
            data_type: own.data_type.clone(),
            native_type: None,
        });
        CatalogTable {
            schema,
            name,
            option_value: option_value.to_owned(),
            columns: columns.collect(),
            key: self.key.clone(),
        }
    }
}

/// The name of a table after that of its schema, if it has one.
pub fn qualified((schema, name): &(String, String)) -> String {
    if schema.is_empty() { name.clone() } else { format!("{schema}.{name}") }
}

/// For each table, by schema and name: its [version](DescribedTable::version), and whether it has an obstacle.
pub type Versions = BTreeMap<(String, String), (String, bool)>;

/// A table of a [`Catalog`].
#[derive(Debug, Clone)]
pub struct DescribedTable {
    /// What a pipeline declares of it.
    pub table: CatalogTable,
    /// What the next start compares it with. It has the same columns as `table`.
    pub schema: TableSchema,
    /// A digest that changes with the table's definition.
    pub version: String,
    /// The reason why the table cannot be read, if there is one.
    pub obstacle: Option<Error>,
}

impl DescribedTable {
    /// Its entry in [`Versions`].
    pub fn version_entry(&self) -> ((String, String), (String, bool)) {
        ((self.table.schema.clone(), self.table.name.clone()), (self.version.clone(), self.obstacle.is_some()))
    }
}

/// A rename in a database's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rename {
    /// The table whose column is renamed. None if a table is renamed.
    pub column_of: Option<String>,
    /// The old name.
    pub from: String,
    /// The new name.
    pub to: String,
}
