//! The table as the cluster has it, matched with the columns of the definition.

use super::client::{Client, Cluster};
use super::encode::encode;
use super::wire::find;
use arrow::array::{Array, ArrayRef, BinaryArray};
use arrow::datatypes::{FieldRef, Schema};
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_format::declared::DeclaredField;
use scylla::frame::response::result::{CollectionType, ColumnType};

/// Maximum size of a value in a primary key.
const KEY_BYTES_MAX: usize = 65_535;

/// A column of the table.
pub(super) struct Column {
    pub(super) name: String,
    pub(super) cql_type: ColumnType<'static>,
}

impl Column {
    /// Adds the column's name to `error`.
    pub(super) fn locate(&self, error: Error) -> Error {
        error.within(format!("column '{}'", self.name))
    }
}

/// Schema of the Cassandra table or materialized view that is written or looked up.
pub(super) struct Target {
    /// Keyspace and table, quoted for CQL.
    pub(super) name: String,
    /// The Cassandra column for each declared column.
    pub(super) columns: Vec<Column>,
    /// Primary key columns, of which the first `partition` are the partition key.
    pub(super) key: Vec<String>,
    pub(super) partition: usize,
}

impl Target {
    pub(super) fn describe(client: &Client, cluster: &Cluster, schema: &Schema) -> Result<Self> {
        let name = format!("{}.{}", quoted(&cluster.keyspace), quoted(&cluster.table));
        // only the server can tell a missing table from metadata that could not be fetched
        client.prepare(&format!("SELECT * FROM {name}")).map_err(|error| match (error.kind(), error.advice()) {
            (ErrorKind::Invalid, None) => {
                error.help("create it; a name that was created without quotes is in lower case")
            }
            _ => error,
        })?;
        let state = client.session.get_cluster_state();
        let table = state.get_keyspace(&cluster.keyspace).and_then(|keyspace| {
            keyspace.tables.get(&cluster.table).or(keyspace.views.get(&cluster.table).map(|view| &view.view_metadata))
        });
        let table = table.ok_or_else(|| Error::unavailable("the table's columns cannot be read from system_schema"))?;
        let mut names: Vec<&str> = table.columns.keys().map(String::as_str).collect();
        names.sort_unstable();
        let column = |field: &FieldRef| {
            let name = names[find("column", &DeclaredField::of(field).name, &names)?];
            Ok(Column { name: name.to_owned(), cql_type: table.columns[name].typ.clone() })
        };
        let columns = schema.fields().iter().map(column).collect::<Result<_>>()?;
        let key = [&table.partition_key[..], &table.clustering_key].concat();
        Ok(Target { name, columns, key, partition: table.partition_key.len() })
    }

    /// Serializes `values` of column `index`, and checks the rules for keys if it is in the primary key.
    pub(super) fn encode(&self, index: usize, values: &ArrayRef) -> Result<BinaryArray> {
        let column = &self.columns[index];
        let values = encode(values, &column.cql_type).map_err(|error| column.locate(error))?;
        let Some(place) = self.key.iter().position(|name| *name == column.name) else { return Ok(values) };
        let sizes = usize::from(place == 0 && self.partition == 1)..=KEY_BYTES_MAX;
        match values.null_count() == 0 && values.offsets().lengths().all(|size| sizes.contains(&size)) {
            true => Ok(values),
            false => Err(column.locate(Error::data(
                "a Cassandra key cannot be NULL or over 64 KiB, and a partition key cannot be empty",
            ))),
        }
    }

    /// True if a column is a list that is not frozen.
    pub(super) fn has_lists(&self) -> bool {
        let is_list = |column: &Column| {
            matches!(column.cql_type, ColumnType::Collection { frozen: false, typ: CollectionType::List(_) })
        };
        self.columns.iter().any(is_list)
    }

    /// `"a", "b"` for `columns`.
    pub(super) fn list(&self, columns: impl Iterator<Item = usize>) -> String {
        columns.map(|column| quoted(&self.columns[column].name)).collect::<Vec<_>>().join(", ")
    }

    /// `"a" = ? AND "b" = ?` for `columns`.
    pub(super) fn condition(&self, columns: &[usize]) -> String {
        let equal = |column: &usize| format!("{} = ?", quoted(&self.columns[*column].name));
        columns.iter().map(equal).collect::<Vec<_>>().join(" AND ")
    }
}

fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
