//! Tables without a server, as Iceberg's `HadoopCatalog` keeps them.
//!
//! Version N of `warehouse/namespace/table` is the file `metadata/vN.metadata.json` or `vN.gz.metadata.json`, created only if absent. `version-hint.text` beside it
//! names a recent version, and the latest is the last one that follows it without a gap.

use super::{Catalog, Loaded, TableName};
use crate::iceberg::metadata::{Change, METADATA_LOG, Metadata, NewTable, Properties, damaged};
use crate::iceberg::options::WAREHOUSE;
use crate::iceberg::retention::DeclaredRetention;
use crate::lake::removal::delete_table;
use crate::storage::stores::{Stores, Vended};
use crate::storage::{Object, Storage, is_url};
use bytes::Bytes;
use flate2::Compression;
use flate2::read::{GzDecoder, GzEncoder};
use highwater_connector::Options;
use highwater_core::access;
use highwater_core::error::{Error, Result};
use highwater_core::time::Clock;
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::io::{BufReader, Read};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tracing::warn;

const PLAIN: &str = ".metadata.json";
const COMPRESSED: &str = ".gz.metadata.json";
const HINT: &str = "version-hint.text";

pub(super) struct DirectoryCatalog {
    warehouse: String,
    /// The URL of the table, without a slash at its end.
    location: String,
    retention: DeclaredRetention,
    stores: Mutex<Stores>,
    /// The version that was last read or written. It is large, and mostly still the latest.
    known: Mutex<Option<Version>>,
    /// The file names of obsolete versions that could not be deleted yet, the oldest first.
    undeleted: Mutex<VecDeque<String>>,
}

#[derive(Clone)]
struct Version {
    number: u64,
    object: Object,
    metadata: Arc<Metadata>,
}

/// The directory `metadata` of the table.
struct Versions {
    storage: Storage,
    key: String,
}

impl Versions {
    fn key_of(&self, number: u64, extension: &str) -> String {
        format!("{}v{number}{extension}", self.key)
    }

    fn head(&self, number: u64) -> Result<Option<Object>> {
        let plain = self.storage.head(&self.key_of(number, PLAIN))?;
        if plain.is_some() { Ok(plain) } else { self.storage.head(&self.key_of(number, COMPRESSED)) }
    }

    /// The key and the content of version `number`. Writers exclude each other only by the same name, so all follow the `properties`.
    fn encode(&self, number: u64, json: String, properties: &Properties) -> Result<(String, Bytes)> {
        if !properties.get("write.metadata.compression-codec").is_some_and(|codec| codec.eq_ignore_ascii_case("gzip")) {
            return Ok((self.key_of(number, PLAIN), json.into()));
        }
        let mut content = Vec::new();
        GzEncoder::new(json.as_bytes(), Compression::fast())
            .read_to_end(&mut content)
            .map_err(|error| Error::internal(error.to_string()))?;
        Ok((self.key_of(number, COMPRESSED), content.into()))
    }

    fn read(&self, key: &str) -> Result<Arc<Metadata>> {
        let (_, content) =
            self.storage.get(key, None)?.ok_or_else(|| Error::unavailable("its metadata has just been deleted"))?;
        let parsed: serde_json::Result<Metadata> = if key.ends_with(COMPRESSED) {
            serde_json::from_reader(BufReader::new(GzDecoder::new(&content[..])))
        } else {
            serde_json::from_slice(&content)
        };
        parsed.map_err(|error| damaged(format!("{}: {error}", self.storage.place(key))))?.checked()
    }

    /// The number and the file of the latest version.
    fn latest(&self) -> Result<Option<(u64, Object)>> {
        let hint = self.storage.get(&format!("{}{HINT}", self.key), None)?;
        let hinted: Option<u64> = hint.and_then(|(_, text)| std::str::from_utf8(&text).ok()?.trim().parse().ok());
        let mut latest = hinted.zip(hinted.map(|number| self.head(number)).transpose()?.flatten());
        if latest.is_none() {
            latest = self.last_listed()?;
        }
        while let Some((number, _)) = latest
            && let Some(next) = self.head(number + 1)?
        {
            latest = Some((number + 1, next));
        }
        Ok(latest)
    }

    fn last_listed(&self) -> Result<Option<(u64, Object)>> {
        let mut objects = self.storage.list(&self.key, None)?;
        objects.retain(|object| object.key.contains(PLAIN) && !object.key.ends_with(".crc"));
        let number = |object: &Object| version_number(object.key.strip_prefix(&self.key)?);
        if let Some(other) = objects.iter().find(|object| number(object).is_none()) {
            let error = Error::invalid(format!(
                "{} is of a table that another catalog manages",
                self.storage.place(&other.key)
            ));
            return Err(error.help("use the table through its REST catalog"));
        }
        Ok(objects.into_iter().filter_map(|object| Some((number(&object)?, object))).max_by_key(|(number, _)| *number))
    }

    fn write_hint(&self, number: u64) -> Result<()> {
        let text = number.to_string();
        self.storage.upload(&format!("{}{HINT}", self.key), &mut text.as_bytes(), text.len() as u64)
    }
}

/// The 7 of `v7.metadata.json`.
fn version_number(name: &str) -> Option<u64> {
    name.strip_suffix(COMPRESSED).or(name.strip_suffix(PLAIN))?.strip_prefix('v')?.parse().ok()
}

impl DirectoryCatalog {
    pub fn new(options: &Options, name: &TableName, stores: &Stores, retention: &DeclaredRetention) -> Result<Self> {
        let text = options.required(&WAREHOUSE)?;
        let mut warehouse = text.to_owned();
        if !is_url(text) {
            let path = text.strip_prefix("file://").or_else(|| text.strip_prefix("file:")).unwrap_or(text);
            access::check_file(path.as_ref()).map_err(|error| options.value_error(&WAREHOUSE, error))?;
            let path = access::resolve(path.as_ref()).map_err(|error| options.wrong(&WAREHOUSE, error.to_string()))?;
            warehouse = format!("file://{}", path.display());
        }
        let warehouse = warehouse.trim_end_matches('/').to_owned();
        let location = format!("{warehouse}/{}/{}", name.namespace.join("/"), name.name);
        Ok(DirectoryCatalog {
            warehouse,
            location,
            retention: retention.clone(),
            stores: Mutex::new(stores.clone()),
            known: Mutex::default(),
            undeleted: Mutex::default(),
        })
    }

    fn versions(&self) -> Result<Versions> {
        let mut stores = self.stores.lock().unwrap_or_else(PoisonError::into_inner);
        let (storage, key) = stores.resolve(&format!("{}/metadata", self.location))?;
        Ok(Versions { storage, key: key + "/" })
    }

    fn known(&self) -> MutexGuard<'_, Option<Version>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Deletes the `obsolete` versions. A failure does not fail the commit, and the next one tries again, so that no gap is left.
    fn delete_versions(&self, versions: &Versions, obsolete: Vec<String>) {
        let mut undeleted = self.undeleted.lock().unwrap_or_else(PoisonError::into_inner);
        let has_warned = !undeleted.is_empty();
        undeleted.extend(obsolete);
        while let Some(name) = undeleted.front() {
            if let Err(error) = versions.storage.delete(&format!("{}{name}", versions.key)) {
                if !has_warned {
                    warn!(table = self.location, %error, "old metadata files cannot be deleted");
                }
                return;
            }
            undeleted.pop_front();
        }
    }

    /// Notes `version` in the metadata of the next one. Returns the file names of the versions that are to be deleted.
    fn log_version(&self, next: &mut Metadata, version: &Version) -> Vec<String> {
        let retention = self.retention.merge(&next.properties);
        let kept = retention.versions_max;
        let mut log = next.others.get(METADATA_LOG).and_then(Value::as_array).cloned().unwrap_or_default();
        let name = version.object.key.rsplit('/').next().unwrap_or_default();
        log.push(json!({"timestamp-ms": version.metadata.last_updated_ms, "metadata-file": format!("{}/metadata/{name}", self.location)}));
        let dropped: Vec<Value> =
            log.drain(..log.len().saturating_sub(kept)).filter(|_| retention.deletes_versions).collect();
        next.others.insert(METADATA_LOG.to_owned(), log.into());
        let names = dropped.iter().filter_map(|entry| entry["metadata-file"].as_str()?.rsplit('/').next());
        // Metadata that was imported from elsewhere logs another table's versions, whose names may be those of recent ones here.
        let last_obsolete = version.number.saturating_sub(kept as u64);
        names
            .filter(|name| version_number(name).is_some_and(|number| number <= last_obsolete))
            .map(str::to_owned)
            .collect()
    }
}

impl Catalog for DirectoryCatalog {
    fn describe(&self) -> String {
        self.warehouse.clone()
    }

    fn directory(&self) -> Option<&str> {
        Some(&self.location)
    }

    fn load(&self, _clock: &dyn Clock) -> Result<Option<Loaded>> {
        let versions = self.versions()?;
        let Some((number, object)) = versions.latest()? else { return Ok(None) };
        let is_same = |known: &Version| {
            known.number == number && known.object.is_same(&object) && known.object.modified == object.modified
        };
        let known = self.known().clone().filter(is_same);
        let metadata = known.map_or_else(|| versions.read(&object.key), |known| Ok(known.metadata))?;
        *self.known() = Some(Version { number, object, metadata: Arc::clone(&metadata) });
        Ok(Some(Loaded { metadata, vended: Vended::new() }))
    }

    fn create(&self, table: &NewTable, clock: &dyn Clock) -> Result<()> {
        let mut metadata = json!({
            "format-version": table.format_version,
            "table-uuid": uuid::Uuid::new_v4().to_string(),
            "location": self.location,
            "last-sequence-number": 0,
            "last-updated-ms": clock.wall() / 1000,
            "last-column-id": table.last_column_id,
            "schemas": [table.schema],
            "current-schema-id": table.schema.schema_id,
            "partition-specs": [table.spec],
            "default-spec-id": table.spec.spec_id,
            "last-partition-id": table.spec.fields.last().map_or(999, |field| field.field_id),
            "sort-orders": [{"order-id": 0, "fields": []}],
            "default-sort-order-id": 0,
            "properties": table.properties,
        });
        if table.format_version >= 3 {
            metadata["next-row-id"] = json!(0);
        }
        let versions = self.versions()?;
        let (key, content) = versions.encode(1, metadata.to_string(), &table.properties)?;
        if versions.storage.create(&key, content.clone())? {
            versions.storage.check_conditional_writes(&key, content)?;
            versions.write_hint(1)?;
        }
        Ok(())
    }

    fn drop_table(&self, _clock: &dyn Clock) -> Result<()> {
        let (storage, key) = self.stores.lock().unwrap_or_else(PoisonError::into_inner).resolve(&self.location)?;
        delete_table(&storage, &format!("{key}/"), "metadata/")
    }

    fn commit(&self, base: &Arc<Metadata>, change: &Change, clock: &dyn Clock) -> Result<Option<Arc<Metadata>>> {
        let Some(known) = self.known().clone().filter(|known| Arc::ptr_eq(&known.metadata, base)) else {
            return Ok(None);
        };
        let mut next = Metadata::clone(base);
        // readers require monotonic timestamps in the metadata log
        next.last_updated_ms = base.last_updated_ms.max(clock.wall() / 1000);
        next.apply(change);
        let obsolete = self.log_version(&mut next, &known);
        let (versions, number) = (self.versions()?, known.number + 1);
        let json = serde_json::to_string(&next).map_err(|error| Error::internal(error.to_string()))?;
        let (key, content) = versions.encode(number, json, &next.properties)?;
        if !versions.storage.create(&key, content)? {
            return Ok(None);
        }
        // Versions are deleted from the oldest on. If the parent is gone, this number may have been free only for that reason.
        let (Some(_), Some(object)) = (versions.head(known.number)?, versions.head(number)?) else { return Ok(None) };
        let metadata = Arc::new(next);
        *self.known() = Some(Version { number, object, metadata: Arc::clone(&metadata) });
        versions.write_hint(number)?;
        self.delete_versions(&versions, obsolete);
        Ok(Some(metadata))
    }
}
