//! Checks of a table's definition that are the same for all databases.

use super::START_OVER;
use highwater_core::error::{Error, Result};

/// A unique constraint or index of a table.
pub struct UniqueKey {
    pub columns: Vec<String>,
    /// True if two rows may have the same key for a while.
    pub is_deferrable: bool,
}

/// Fails if the table's `unique` keys show that two rows may have the same `declared` one. A key of which they say nothing is trusted.
pub fn check_key(declared: &[&str], unique: &[UniqueKey]) -> Result<()> {
    let is_covered = |key: &&UniqueKey| key.columns.iter().all(|column| declared.contains(&column.as_str()));
    if unique.iter().filter(is_covered).any(|key| !key.is_deferrable) {
        return Ok(());
    }
    if let Some(key) = unique.iter().find(is_covered) {
        let key = key.columns.join(", ");
        return Err(Error::invalid(format!("key ({key}) is DEFERRABLE, so two rows may have it for a while"))
            .help("declare no PRIMARY KEY here and set REPLICA IDENTITY FULL there, or make the key NOT DEFERRABLE"));
    }
    let is_wider = |key: &&UniqueKey| declared.iter().all(|column| key.columns.iter().any(|other| other == column));
    let Some(key) = unique.iter().find(is_wider) else { return Ok(()) };
    let (declared, key) = (declared.join(", "), key.columns.join(", "));
    Err(Error::invalid(format!(
        "PRIMARY KEY ({declared}) is only a part of the table's key ({key}), so rows would be merged"
    ))
    .help(format!("declare PRIMARY KEY ({key}) NOT ENFORCED here, or add a unique index on ({declared}) there")))
}

/// Fails if `column` keeps fewer digits of fractions `now` than `before`: the database has rounded its values without logging that.
pub fn check_digits(column: &str, before: Option<i32>, now: Option<i32>) -> Result<()> {
    if before.zip(now).is_some_and(|(before, now)| now < before) {
        return Err(unlogged(&format!("column \"{column}\" has got a type with fewer digits")));
    }
    Ok(())
}

/// The error for a `change` of the table's definition that has changed its rows.
pub fn unlogged(change: &str) -> Error {
    Error::gap(format!("{change}, and the log does not say how that changed the rows")).help(format!(
        "{START_OVER}, or keep the rows as they were read by --accept-gap, although they differ from the table"
    ))
}
