//! The properties of a Delta table: those that a definition sets, and the table's flags and retentions as Spark reads them.
//!
//! Delta Kernel's parser is not safe for these: it takes `30 days` and `False` for unset, and `interval 1 day 12 hours` for one day.

use super::PROPERTIES;
use crate::lake::{differing_property, invalid_property, parse_flag};
use delta_kernel::actions::Metadata;
use delta_kernel::{KernelResult, Snapshot};
use highwater_connector::options::bytes;
use highwater_connector::{Options, Takes};
use highwater_core::error::{Error, Result};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;

pub(super) const MARKER_RETENTION: &str = "delta.setTransactionRetentionDuration";
pub(super) const AUTO_COMPACT: &str = "delta.autoOptimize.autoCompact";
pub(super) const DELETION_VECTORS: &str = "delta.enableDeletionVectors";
pub(super) const APPEND_ONLY: &str = "delta.appendOnly";
const FILE_SIZE: &str = "delta.targetFileSize";
const FILE_RETENTION: &str = "delta.deletedFileRetentionDuration";
const LOG_RETENTION: &str = "delta.logRetentionDuration";
const LOG_CLEANUP: &str = "delta.enableExpiredLogCleanup";

/// Longer than the age of any table, and short enough for Delta Kernel's arithmetic.
const FOREVER: Duration = Duration::from_secs(1000 * 365 * 86_400);

const INTERVAL_FORM: &str = "an interval in weeks or smaller units, such as 'interval 30 days'";

/// The properties that a definition may set. Highwater follows each of them.
const ACCEPTED: &[(&str, Takes)] = &[
    (APPEND_ONLY, Takes::Flag),
    (AUTO_COMPACT, Takes::Flag),
    ("delta.checkpointInterval", Takes::Whole(1, i32::MAX as i128)),
    ("delta.columnMapping.mode", Takes::Choice(&["none", "name", "id"])),
    ("delta.dataSkippingNumIndexedCols", Takes::Whole(-1, i32::MAX as i128)),
    ("delta.dataSkippingStatsColumns", Takes::Text),
    (FILE_RETENTION, Takes::Duration),
    ("delta.enableChangeDataFeed", Takes::Flag),
    (DELETION_VECTORS, Takes::Flag),
    (LOG_CLEANUP, Takes::Flag),
    ("delta.enableTypeWidening", Takes::Flag),
    (LOG_RETENTION, Takes::Duration),
    (FILE_SIZE, Takes::Bytes),
];

/// The properties that a definition sets, in a spelling that all libraries read.
#[derive(Clone)]
pub(super) struct Declared(BTreeMap<&'static str, String>);

impl Declared {
    pub fn of(options: &Options, upserts: bool) -> Result<Declared> {
        let mut declared = BTreeMap::new();
        for option in options.parts(&PROPERTIES).map(|part| PROPERTIES.of(part)) {
            let Some(&(name, takes)) = ACCEPTED.iter().find(|(name, _)| name.eq_ignore_ascii_case(&option.name)) else {
                let names: Vec<&str> = ACCEPTED.iter().map(|(name, _)| *name).collect();
                let error = Error::invalid(format!("the table property '{}' is not supported", option.name))
                    .help(format!("leave it out; the supported ones are {}", names.join(", ")));
                return Err(options.name_error(option, error));
            };
            let value = normalize(options.required(option.clone())?, takes);
            let value = value.map_err(|error| options.value_error(option.clone(), error))?;
            if upserts && name == APPEND_ONLY && value == "true" {
                return Err(options.wrong(option, "the query replaces rows by their key").help("leave the option out"));
            }
            declared.insert(name, value);
        }
        Ok(Declared(declared))
    }

    /// The properties of a new table.
    pub fn with_defaults(&self, upserts: bool) -> BTreeMap<&str, &str> {
        let mut all = BTreeMap::from([
            (AUTO_COMPACT, "true"),
            (FILE_RETENTION, "interval 7 days"),
            (LOG_RETENTION, "interval 30 days"),
        ]);
        all.extend(upserts.then_some((DELETION_VECTORS, "true")));
        all.extend(self.0.iter().map(|(name, value)| (*name, value.as_str())));
        all
    }

    pub fn is_append_only(&self) -> bool {
        self.0.get(APPEND_ONLY).is_some_and(|value| value == "true")
    }

    pub fn sets_file_retention(&self) -> bool {
        self.0.contains_key(FILE_RETENTION)
    }

    /// A warning for each property that the table of `snapshot` has otherwise.
    fn differences(&self, snapshot: &Snapshot) -> Vec<String> {
        let mut warnings = Vec::new();
        for &(name, takes) in ACCEPTED {
            let Some(declared) = self.0.get(name) else { continue };
            let stored = values(snapshot, name).next();
            if stored.and_then(|text| normalize(text, takes).ok()).as_ref() == Some(declared) {
                continue;
            }
            let effect = match name {
                FILE_RETENTION | LOG_RETENTION | LOG_CLEANUP => "Highwater follows the value that deletes less",
                _ => "the table keeps its own",
            };
            let difference = differing_property(name, declared, stored);
            warnings.push(format!("{difference}; {effect}: alter the table with another engine, or remove the option"));
        }
        warnings
    }
}

/// Checks the value of a property, and gives equal values the same spelling.
fn normalize(text: &str, takes: Takes) -> Result<String> {
    let lower = text.trim().to_ascii_lowercase();
    match takes {
        Takes::Text => Ok(text.to_owned()),
        Takes::Bytes => Ok(bytes(&lower)?.to_string()),
        Takes::Duration => {
            let interval =
                parse_interval(text).ok_or_else(|| Error::invalid(format!("'{text}' is not {INTERVAL_FORM}")))?;
            let millis = interval.min(FOREVER).as_millis();
            let units = [("days", 86_400_000), ("hours", 3_600_000), ("minutes", 60_000), ("seconds", 1000)];
            let (unit, length) =
                units.into_iter().find(|(_, length)| millis.is_multiple_of(*length)).unwrap_or(("milliseconds", 1));
            Ok(format!("interval {} {unit}", millis / length))
        }
        _ => takes.check(&lower).map(|()| lower.replace('_', "")),
    }
}

/// The size of data files that the table asks for.
pub(super) fn target_bytes(snapshot: &Snapshot) -> Option<u64> {
    values(snapshot, FILE_SIZE).find_map(|text| bytes(text).ok())
}

/// How long a table keeps its history. None is forever.
///
/// Without a property nothing is deleted, unlike in Spark: tables of earlier releases lack them, and their users may rely on old versions.
pub(super) struct Retention {
    pub log: Option<Duration>,
    pub files: Option<Duration>,
    /// One for each property that differs from the definition's, or that cannot be parsed, in which case nothing is deleted.
    pub warnings: Vec<String>,
}

impl Retention {
    pub fn of(snapshot: &Snapshot, declared: &Declared) -> Retention {
        let mut warnings = Vec::new();
        for name in [FILE_RETENTION, LOG_RETENTION, MARKER_RETENTION] {
            let invalid = values(snapshot, name).filter(|text| parse_interval(text).is_none());
            warnings.extend(invalid.map(|text| invalid_property(name, text, INTERVAL_FORM)));
        }
        let invalid = values(snapshot, LOG_CLEANUP).filter(|text| parse_flag(text).is_none());
        warnings.extend(invalid.map(|text| invalid_property(LOG_CLEANUP, text, "true or false")));
        let cleans_log = values(snapshot, LOG_CLEANUP).all(|text| parse_flag(text) == Some(true))
            && declared.0.get(LOG_CLEANUP).is_none_or(|text| text == "true");
        let is_valid = warnings.is_empty();
        warnings.extend(declared.differences(snapshot));
        Retention {
            log: interval(snapshot, declared, LOG_RETENTION).filter(|_| cleans_log && is_valid),
            files: interval(snapshot, declared, FILE_RETENTION).filter(|_| is_valid),
            warnings,
        }
    }
}

/// The values of the property `name`. Spark ignores the case of names but other writers store them as typed, so there may be several.
pub(super) fn values<'a>(snapshot: &'a Snapshot, name: &'a str) -> impl Iterator<Item = &'a str> {
    let properties = snapshot.metadata_configuration().iter();
    properties.filter(move |(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value.as_str())
}

/// True if the flag `name` is set to anything but false. A value that cannot be parsed may have been meant as true.
pub(super) fn may_be_enabled(snapshot: &Snapshot, name: &str) -> bool {
    values(snapshot, name).any(|text| parse_flag(text) != Some(false))
}

/// True if the flag `name` is set to true.
pub(super) fn is_enabled(snapshot: &Snapshot, name: &str) -> bool {
    values(snapshot, name).map(parse_flag).min() == Some(Some(true))
}

/// The table's metadata with its retentions in Delta Kernel's spelling. They decide which tombstones and markers a checkpoint keeps.
pub(super) fn metadata_for_checkpoint(snapshot: &Snapshot, declared: &Declared) -> KernelResult<Metadata> {
    let mut metadata = serde_json::to_value(snapshot.table_configuration().metadata())?;
    for name in [FILE_RETENTION, MARKER_RETENTION] {
        if let Some(retention) = interval(snapshot, declared, name) {
            metadata["configuration"][name] = json!(format!("interval {} milliseconds", retention.as_millis()));
        }
    }
    Ok(serde_json::from_value(metadata)?)
}

/// The retention called `name`, if the table sets it. The definition can only raise it, and one that cannot be parsed never ends.
fn interval(snapshot: &Snapshot, declared: &Declared, name: &str) -> Option<Duration> {
    let parse = |text: &str| parse_interval(text).unwrap_or(FOREVER).min(FOREVER);
    let stored = values(snapshot, name).map(parse).max()?;
    Some(declared.0.get(name).map_or(stored, |text| stored.max(parse(text))))
}

/// Parses `[interval] number unit ...`. Delta allows no months or years, whose lengths vary.
fn parse_interval(text: &str) -> Option<Duration> {
    let text = text.to_ascii_lowercase();
    let mut words = text.split_whitespace().peekable();
    words.next_if_eq(&"interval");
    words.peek()?;
    let mut seconds = 0.0;
    while let Some(number) = words.next() {
        let unit = words.next()?;
        let unit_seconds = match unit.strip_suffix('s').unwrap_or(unit) {
            "week" => 604_800.0,
            "day" => 86_400.0,
            "hour" => 3600.0,
            "minute" => 60.0,
            "second" => 1.0,
            "millisecond" => 1e-3,
            "microsecond" => 1e-6,
            "nanosecond" => 1e-9,
            _ => return None,
        };
        seconds += number.trim_matches('\'').parse::<f64>().ok()? * unit_seconds;
    }
    Duration::try_from_secs_f64(seconds).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intervals_are_parsed_completely_or_not_at_all() {
        for text in
            ["30 days", " INTERVAL  720 Hours ", "interval 4 weeks 2 day", "+31 days -24 hours", "2592000.0 seconds"]
        {
            assert_eq!(parse_interval(text), Some(Duration::from_secs(30 * 86_400)), "{text}");
        }
        for text in ["", "interval", "30", "30d", "1 month", "-1 days", "nan days", "inf days", "interval 1 day or so"]
        {
            assert_eq!(parse_interval(text), None, "{text}");
        }
    }
}
