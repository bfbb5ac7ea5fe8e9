//! Drops a table that has no catalog server, which a mirror does with `'on-drop' = 'drop'`.

use crate::storage::{Storage, canonical_url, is_inside};
use highwater_core::error::Result;
use tracing::warn;

/// Deletes the files in `directory`, if it has a table whose log is in the folder `log`. Both end with a slash.
pub fn delete_table(storage: &Storage, directory: &str, log: &str) -> Result<()> {
    let table = storage.url(directory);
    // The path comes from the checkpoint store, and a server's access policy applies to it too.
    if canonical_url(&table).is_none() || directory.is_empty() {
        warn!(table, "the table is not dropped, because its path may not be used");
        return Ok(());
    }
    let objects = storage.list(directory, None)?;
    let names = objects.iter().filter_map(|object| object.key.strip_prefix(directory));
    let (of_log, of_data): (Vec<&str>, Vec<&str>) = names.partition(|name| name.starts_with(log));
    if of_log.is_empty() {
        return Ok(());
    }
    if of_data.iter().any(|name| name.contains("_delta_log/") || name.ends_with(".metadata.json")) {
        warn!(table, "the table is not dropped, because its directory contains another table");
        return Ok(());
    }
    // The log goes last, so that an attempt after a crash still finds the table.
    let keys = of_data.into_iter().chain(of_log).map(|name| format!("{directory}{name}"));
    keys.filter(|key| is_inside(&storage.url(key), &table)).try_for_each(|key| storage.delete(&key))
}
