//! A table as readers and writers reach it: its metadata through the catalog, its files through their stores.

use super::catalog::{Catalog, Service, TableName, catalog};
use super::metadata::{Change, Metadata, NewTable};
use super::retention::DeclaredRetention;
use crate::lake::Signature;
use crate::storage::stores::Stores;
use crate::storage::{Object, Storage, canonical_url, retry_pause};
use crate::threads::map_on_threads;
use bytes::Bytes;
use highwater_connector::Options;
use highwater_connector::probe::Probe;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::Clock;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tracing::warn;

/// The age at which credentials of the catalog are fetched anew. Those of the clouds last for at least 15 minutes.
const CREDENTIALS_AGE: Duration = Duration::from_secs(120);
/// Number of retries while a run starts: about 20 s. After them the run fails, and one with checkpoints is restarted.
const START_RETRIES: u32 = 8;
/// Number of files of metadata that are read at once.
const CONCURRENT_READS: usize = 8;

/// The table that a definition names. All workers of a process share it.
pub(super) struct Address {
    name: TableName,
    catalog: Box<dyn Catalog>,
    service: Service,
    /// With the time at which the table was last loaded.
    stores: Mutex<(Stores, Duration)>,
}

impl Address {
    pub fn of(options: &Options) -> Result<Arc<Address>> {
        Address::for_writing(options, &DeclaredRetention::default())
    }

    /// A catalog without a server needs the `retention`, because its commits delete old metadata files.
    pub fn for_writing(options: &Options, retention: &DeclaredRetention) -> Result<Arc<Address>> {
        let name = TableName::of(options)?;
        let stores = Stores::of(options)?;
        Ok(Arc::new(Address {
            catalog: catalog(options, &name, &stores, retention)?,
            service: Service::of(options),
            name,
            stores: Mutex::new((stores, Duration::ZERO)),
        }))
    }

    pub fn table(self: &Arc<Self>, clock: &Arc<dyn Clock>) -> Table {
        Table { address: Arc::clone(self), clock: Arc::clone(clock) }
    }

    /// The catalog, the namespace and the name, with slashes between them.
    pub fn path(&self) -> String {
        format!("{}/{}/{}", self.catalog.describe(), self.name.namespace.join("."), self.name.name)
    }

    /// Notes the address in `probe`, and the identity unless a catalog has to name the table's store first.
    pub fn describe_in(&self, probe: &mut Probe) {
        probe.address = Some(self.describe());
        let stores = &self.stores.lock().unwrap_or_else(PoisonError::into_inner).0;
        probe.identity = stores.identity_at(self.catalog.describe().trim_matches('"'));
    }

    /// The table in words.
    pub fn describe(&self) -> String {
        format!("Iceberg table {} at {}", self.name, self.catalog.describe())
    }
}

/// See the module.
#[derive(Clone)]
pub(super) struct Table {
    address: Arc<Address>,
    pub clock: Arc<dyn Clock>,
}

impl Table {
    /// The table in words.
    pub fn describe(&self) -> String {
        self.address.describe()
    }

    /// Adds the table's place to `error`, unless it begins with it already.
    pub fn locate(&self, error: Error) -> Error {
        let place = self.describe();
        if error.place() == Some(place.as_str()) { error } else { error.within(place) }
    }

    /// The signature of the files that are written through this catalog entry.
    pub fn signature(&self, table_uuid: &str) -> Signature {
        let Address { name, catalog, .. } = self.address.as_ref();
        let entry = catalog.directory().and_then(canonical_url);
        Signature::of(table_uuid).with_entry(&entry.unwrap_or_else(|| format!("{} {name}", catalog.describe())))
    }

    /// True if `metadata` was found in another directory than the location that it names.
    pub fn is_copy(&self, metadata: &Metadata) -> bool {
        self.address.catalog.directory().is_some_and(|found| canonical_url(found) != canonical_url(&metadata.location))
    }

    fn stores(&self) -> MutexGuard<'_, (Stores, Duration)> {
        self.address.stores.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The current metadata; none if there is no table.
    pub fn load(&self) -> Result<Option<Arc<Metadata>>> {
        let Some(loaded) = self.address.catalog.load(self.clock.as_ref()).map_err(|error| self.locate(error))? else {
            return Ok(None);
        };
        let (stores, loaded_at) = &mut *self.stores();
        stores.set_vended(loaded.vended);
        *loaded_at = self.clock.monotonic();
        Ok(Some(loaded.metadata))
    }

    /// As [`Table::load`], at the start of a run: a catalog that is away is waited for.
    pub fn load_with_retries(&self) -> Result<Option<Arc<Metadata>>> {
        for failures in 0..START_RETRIES {
            match self.load() {
                Err(error) if error.kind() == ErrorKind::Unavailable => {
                    warn!(%error, "cannot load the table now; trying again")
                }
                outcome => return outcome,
            }
            self.clock.sleep(retry_pause(failures));
        }
        self.load()
    }

    /// The metadata of a table that has to exist.
    pub fn existing(&self, metadata: Option<Arc<Metadata>>) -> Result<Arc<Metadata>> {
        metadata.ok_or_else(|| {
            let help = if self.address.name.name.contains('$') {
                "metadata tables such as t$snapshots are not supported: query them with Spark, Trino or PyIceberg"
            } else {
                "check its database and name, and quote those with capitals; a declared table exists only once it is written"
            };
            self.locate(Error::invalid("there is no such table").external().help(help))
        })
    }

    pub fn create(&self, table: &NewTable) -> Result<()> {
        self.address.catalog.create(table, self.clock.as_ref()).map_err(|error| self.locate(error))
    }

    pub fn drop_table(&self) -> Result<()> {
        self.address.catalog.drop_table(self.clock.as_ref()).map_err(|error| self.locate(error))
    }

    pub fn service(&self) -> Service {
        self.address.service
    }

    /// See [`Catalog::commit`].
    pub fn commit(&self, base: &Arc<Metadata>, change: &Change) -> Result<Option<Arc<Metadata>>> {
        self.address.catalog.commit(base, change, self.clock.as_ref()).map_err(|error| self.locate(error))
    }

    /// The store of the file at `url`, and its key. The table must have been loaded before.
    pub fn resolve(&self, url: &str) -> Result<(Storage, String)> {
        let may_expire = {
            let (stores, loaded_at) = &*self.stores();
            stores.has_vended_credentials() && self.clock.monotonic().saturating_sub(*loaded_at) >= CREDENTIALS_AGE
        };
        if may_expire {
            self.load()?;
        }
        self.stores().0.resolve(url)
    }

    /// The content of the file at `url`, or `range` of it.
    pub fn read(&self, url: &str, range: Option<Range<u64>>) -> Result<Bytes> {
        let (storage, key) = self.resolve(url)?;
        let missing = || Error::invalid(format!("\"{url}\" does not exist: has its snapshot expired?"));
        storage.get(&key, range)?.map(|(_, content)| content).ok_or_else(missing)
    }

    /// The files at any depth below `directory`, each with its path relative to it.
    pub fn list(&self, directory: &str) -> Result<Vec<(String, Object)>> {
        let (storage, key) = self.resolve(directory)?;
        let with_path =
            |object: Object| Some((object.key.strip_prefix(&key)?.trim_start_matches('/').to_owned(), object));
        Ok(storage.list(&key, None)?.into_iter().filter_map(with_path).collect())
    }

    pub fn exists(&self, url: &str) -> Result<bool> {
        let (storage, key) = self.resolve(url)?;
        Ok(storage.head(&key)?.is_some())
    }

    pub fn write(&self, url: &str, mut content: &[u8]) -> Result<()> {
        let (storage, key) = self.resolve(url)?;
        let size = content.len() as u64;
        storage.upload(&key, &mut content, size)
    }

    pub fn delete(&self, url: &str) -> Result<()> {
        let (storage, key) = self.resolve(url)?;
        storage.delete(&key)
    }
}

/// The results of `request` for each of `items`, in their order. Several wait for the store at once.
pub(super) fn concurrently<I: Sync, T: Send>(items: &[I], request: impl Fn(&I) -> Result<T> + Sync) -> Result<Vec<T>> {
    map_on_threads("read metadata", if items.len() <= 2 { 1 } else { CONCURRENT_READS }, items, request)
}
