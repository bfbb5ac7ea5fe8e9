//! Catalogs: they know the current metadata of a table, and replace it atomically.

mod client;
mod directory;
mod rest;
mod service;

pub(super) use service::Service;

use super::metadata::{Change, Metadata, NewTable};
use super::options::{CATALOG_TYPE, DATABASE, TABLE, URI};
use super::retention::DeclaredRetention;
use crate::storage::stores::{Stores, Vended};
use highwater_connector::Options;
use highwater_connector::flink::instead_of_catalog;
use highwater_core::error::Result;
use highwater_core::time::Clock;
use std::sync::Arc;

/// The entry of one table in its catalog. Making one sends no request.
pub(super) trait Catalog: Send + Sync {
    /// The catalog in words, without secrets. File names have a hash of this text, so it must stay the same between releases.
    fn describe(&self) -> String;
    /// The URL of the table's directory, if the catalog finds tables by their path.
    fn directory(&self) -> Option<&str> {
        None
    }
    /// The current state of the table; none if there is no table.
    fn load(&self, clock: &dyn Clock) -> Result<Option<Loaded>>;
    /// Creates the table and its namespace, unless someone else does.
    fn create(&self, table: &NewTable, clock: &dyn Clock) -> Result<()>;
    /// Removes the table, if it exists.
    fn drop_table(&self, clock: &dyn Clock) -> Result<()>;
    /// Applies `change`, which was made from `base`, and returns the metadata after it; none if another writer was first.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`](highwater_core::error::ErrorKind::Unavailable) also if the change may have been applied.
    fn commit(&self, base: &Arc<Metadata>, change: &Change, clock: &dyn Clock) -> Result<Option<Arc<Metadata>>>;
}

/// The result of [`Catalog::load`].
pub(super) struct Loaded {
    pub metadata: Arc<Metadata>,
    pub vended: Vended,
}

/// The name of a table in its catalog.
#[derive(Clone)]
pub(super) struct TableName {
    pub namespace: Vec<String>,
    pub name: String,
}

impl TableName {
    pub fn of(options: &Options) -> Result<TableName> {
        let name =
            options.text(&TABLE).or(options.table_name()).map_or_else(|| options.required(&TABLE), Ok)?.to_owned();
        let namespace: Vec<String> = options.required(&DATABASE)?.split('.').map(str::to_owned).collect();
        let is_wrong = |part: &String| {
            matches!(part.as_str(), "" | "." | "..") || part.contains(|c: char| c == '/' || c.is_control())
        };
        for (option, is_wrong) in [(&DATABASE, namespace.iter().any(is_wrong)), (&TABLE, is_wrong(&name))] {
            if is_wrong {
                return Err(
                    options.wrong(option, "a name cannot be empty or only dots, or have '/' or a control character")
                );
            }
        }
        Ok(TableName { namespace, name })
    }
}

impl std::fmt::Display for TableName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}", self.namespace.join("."), self.name)
    }
}

/// The catalog that `options` describe, for the table called `name`.
pub(super) fn catalog(
    options: &Options,
    name: &TableName,
    stores: &Stores,
    retention: &DeclaredRetention,
) -> Result<Box<dyn Catalog>> {
    match options.required(&CATALOG_TYPE)?.to_lowercase().as_str() {
        "rest" if options.text(&URI).is_some_and(|uri| uri.starts_with("thrift:")) => {
            Err(options.wrong(&URI, "Hive's Thrift protocol is not supported").help(instead_of_catalog("hive")))
        }
        "rest" => Ok(Box::new(rest::RestCatalog::new(options, name, stores)?)),
        "hadoop" => Ok(Box::new(directory::DirectoryCatalog::new(options, name, stores, retention)?)),
        other => {
            Err(options.wrong(&CATALOG_TYPE, "only 'rest' and 'hadoop' are supported").help(instead_of_catalog(other)))
        }
    }
}
