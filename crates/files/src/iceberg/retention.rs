//! Decides how much history an Iceberg table keeps, from its properties and the options of its definition.
//!
//! Where the two differ, the value that deletes less applies. If a value cannot be parsed, nothing is deleted.

use super::metadata::Properties;
use crate::lake::{differing_property, invalid_property, parse_flag};

const GC_ENABLED: &str = "gc.enabled";
/// Without this property no snapshot expires: the table's owner may rely on its history.
const SNAPSHOT_AGE: &str = "history.expire.max-snapshot-age-ms";
const SNAPSHOTS_MIN: &str = "history.expire.min-snapshots-to-keep";
const REFERENCE_AGE: &str = "history.expire.max-ref-age-ms";
const DELETES_VERSIONS: &str = "write.metadata.delete-after-commit.enabled";
const VERSIONS_MAX: &str = "write.metadata.previous-versions-max";

pub(super) const PROPERTIES: [&str; 6] =
    [GC_ENABLED, SNAPSHOT_AGE, SNAPSHOTS_MIN, REFERENCE_AGE, DELETES_VERSIONS, VERSIONS_MAX];

const FOREVER: u64 = i64::MAX as u64;

/// The limits that maintenance follows.
pub(super) struct Retention {
    /// False if no snapshot may expire, and no data file or manifest may be deleted.
    pub deletes_files: bool,
    /// None if snapshots never expire.
    pub snapshot_age_ms: Option<i64>,
    pub snapshots_min: usize,
    /// For tags and branches without an age of their own.
    pub reference_age_ms: i64,
    /// True if metadata files beyond the last `versions_max` are deleted.
    pub deletes_versions: bool,
    pub versions_max: usize,
    pub warnings: Vec<String>,
}

/// The table properties that a definition sets explicitly, without the defaults for new tables.
#[derive(Clone, Default)]
pub(super) struct DeclaredRetention(pub Properties);

impl DeclaredRetention {
    /// The retention of a table that has the `stored` properties.
    pub fn merge(&self, stored: &Properties) -> Retention {
        let mut merge = Merge { declared: &self.0, stored, is_valid: true, warnings: Vec::new() };
        let age_ms = merge.limit(SNAPSHOT_AGE, FOREVER);
        let snapshots_min = merge.limit(SNAPSHOTS_MIN, 1) as usize;
        let reference_age_ms = merge.limit(REFERENCE_AGE, FOREVER).min(FOREVER) as i64;
        let versions_max = merge.limit(VERSIONS_MAX, 100).max(1) as usize;
        let deletes_files = merge.flag(GC_ENABLED, true);
        let deletes_versions = merge.flag(DELETES_VERSIONS, false);
        if deletes_files && !stored.contains_key(SNAPSHOT_AGE) {
            merge.warnings.push(format!(
                "no snapshot expires, so the metadata grows with each commit: set the table's {SNAPSHOT_AGE}, or expire them with another tool"
            ));
        }
        Retention {
            deletes_files: deletes_files && merge.is_valid,
            snapshot_age_ms: (age_ms < FOREVER).then_some(age_ms as i64),
            snapshots_min,
            reference_age_ms,
            deletes_versions: deletes_versions && merge.is_valid,
            versions_max,
            warnings: merge.warnings,
        }
    }
}

struct Merge<'a> {
    declared: &'a Properties,
    stored: &'a Properties,
    is_valid: bool,
    warnings: Vec<String>,
}

impl Merge<'_> {
    fn limit(&mut self, name: &str, default: u64) -> u64 {
        self.value(name, default, "a whole number that is not negative", |text| text.trim().parse().ok(), Ord::max)
    }

    fn flag(&mut self, name: &str, default: bool) -> bool {
        self.value(name, default, "true or false", parse_flag, Ord::min)
    }

    fn value<T: Copy + PartialEq>(
        &mut self,
        name: &str,
        default: T,
        expected: &str,
        parse: fn(&str) -> Option<T>,
        safer: fn(T, T) -> T,
    ) -> T {
        let text = self.stored.get(name).map(String::as_str);
        let Some(stored) = text.map_or(Some(default), parse) else {
            self.is_valid = false;
            self.warnings.push(invalid_property(name, text.unwrap_or_default(), expected));
            return default;
        };
        // A definition with an invalid value was refused when it was planned.
        let declared = self.declared.get(name).and_then(|text| parse(text)).unwrap_or(stored);
        let value = safer(stored, declared);
        if declared != stored {
            self.warnings.push(format!(
                "{}; Highwater follows the {}, which deletes less: \
                 set both to the same value, because other engines and REST catalogs follow only the table",
                differing_property(name, &self.declared[name], text),
                if value == stored { "table" } else { "definition" },
            ));
        }
        value
    }
}
