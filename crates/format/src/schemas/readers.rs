//! Chooses the reader schema of a table among the versions of its subject.
//!
//! That is the newest version which has the table's columns, so a column keeps its values after its field was renamed or removed.

use super::{RegisteredSchema, Registry};
use crate::declared::{parts, with_names};
use arrow::datatypes::{DataType, Schema};
use highwater_core::error::Result;
use std::collections::BTreeSet;

/// Limit of the versions that are fetched for a column which the newest one lacks.
const VERSIONS_MAX: usize = 32;

/// The reader schema for records of the type `record`, in a table with these `columns`.
///
/// `parse` returns a version with the names of its fields at all depths, or none if it does not describe such records.
pub(crate) fn choose<T>(
    registry: &Registry,
    record: &str,
    columns: &Schema,
    parse: impl Fn(&RegisteredSchema) -> Option<(T, Vec<String>)>,
) -> Result<Option<T>> {
    let Some(subject) = registry.find_subject(record)? else { return Ok(None) };
    let mut wanted = BTreeSet::new();
    collect_names(&DataType::Struct(with_names(columns).fields().clone()), &mut wanted);
    let mut best: Option<(usize, T)> = None;
    for age in 0..VERSIONS_MAX {
        let Some((_, version)) = registry.schemas.version(&subject, age)? else { break };
        let Some((parsed, names)) = parse(&version) else { continue };
        let missing = wanted.difference(&names.iter().map(|name| name.to_lowercase()).collect()).count();
        if best.as_ref().is_none_or(|(fewest, _)| missing < *fewest) {
            best = Some((missing, parsed));
        }
        if missing == 0 {
            break;
        }
    }
    Ok(best.map(|(_, parsed)| parsed))
}

fn collect_names(data_type: &DataType, names: &mut BTreeSet<String>) {
    for part in parts(data_type) {
        if matches!(data_type, DataType::Struct(_)) {
            names.insert(part.name().to_lowercase());
        }
        collect_names(part.data_type(), names);
    }
}
