//! Flink's configuration: what `SET` of one of its keys means here.

use super::Kind;
use Key::{DurationSetting, Restricted, Setting, Unused};
use highwater_connector::OptionText;
use highwater_core::error::{Error, Result};

/// The meaning of a key of Flink.
#[derive(Debug, Clone, Copy)]
enum Key {
    /// The setting of this name, with the value as it is.
    Setting(&'static str),
    /// The setting of this name. The value is a duration; 0 is `off`.
    DurationSetting(&'static str),
    /// Has no effect; the text is the reason.
    Unused(&'static str),
    /// Has no effect with one of these values. Any other is refused with the advice.
    Restricted(&'static [&'static str], &'static str),
}

/// The key of the local time zone, which only Flink's dialect has.
pub(crate) const TIME_ZONE: &str = "table.local-time-zone";

/// The key of Flink's time to live, which no setting of Highwater equals.
pub(crate) const STATE_TTL: &str = "table.exec.state.ttl";

/// The key that says whether the rows of a sink's key are kept if the key is not proven unique.
pub(crate) const UPSERT_MATERIALIZE: &str = "table.exec.sink.upsert-materialize";

/// The key that gives every GROUP BY in windows `EMIT CHANGES`.
pub(crate) const EARLY_FIRE: &str = "table.exec.emit.early-fire.enabled";

const EXACTLY_ONCE: &str = "state is always exactly once";
const SHELL: &str = "it is about Flink's shell";
const CLUSTER: &str = "it is about Flink's cluster";
const PLANNING: &str = "it is about how Flink plans and runs, not about results";
const STATE: &str =
    "Flink's state cannot be read: leave the setting out, and set where the pipeline starts reading its topics";
const LATE: &str = "to update a window's results with late rows, end the INSERT with EMIT CHANGES ALLOWED LATENESS";
const WORKERS: &str = "`highwater run --workers` says on how many workers a pipeline runs";

/// The keys. A trailing `*` matches any suffix; the first match counts.
const KEYS: &[(&str, Key)] = &[
    (STATE_TTL, DurationSetting(STATE_TTL)),
    ("table.exec.source.idle-timeout", DurationSetting("idle_timeout")),
    ("table.exec.mini-batch.allow-latency", DurationSetting("tick")),
    ("execution.checkpointing.interval", DurationSetting("checkpoint_interval")),
    ("execution.checkpointing.dir", Setting("checkpoint_store")),
    ("state.checkpoints.dir", Setting("checkpoint_store")),
    ("execution.checkpointing.num-retained", Setting("checkpoint_retain")),
    ("state.checkpoints.num-retained", Setting("checkpoint_retain")),
    ("execution.checkpointing.mode", Unused(EXACTLY_ONCE)),
    ("execution.checkpointing.*", Unused("only one checkpoint runs at a time, and it does not block rows")),
    ("parallelism.default", Unused(WORKERS)),
    ("table.exec.resource.default-parallelism", Unused(WORKERS)),
    (TIME_ZONE, Setting(TIME_ZONE)),
    (
        "execution.runtime-mode",
        Restricted(
            &["streaming", "automatic"],
            "remove this setting, and end each INSERT that aggregates, joins or ranks with EMIT FINAL",
        ),
    ),
    (
        "table.exec.sink.not-null-enforcer",
        Restricted(
            &["error"],
            "a row with NULL in a NOT NULL column ends the pipeline: leave such rows out with WHERE … IS NOT NULL",
        ),
    ),
    (EARLY_FIRE, Setting(EARLY_FIRE)),
    ("table.exec.emit.early-fire.delay", Unused("open windows are updated in each epoch, whose length 'tick' sets")),
    ("table.exec.emit.late-fire.enabled", Restricted(&["false"], LATE)),
    ("table.exec.emit.allow-lateness", Restricted(&["0", "0ms", "0 ms", "0s", "0 s"], LATE)),
    (
        "table.exec.legacy-cast-behaviour",
        Restricted(&["disabled"], "a CAST that fails ends the pipeline: write TRY_CAST where NULL is wanted"),
    ),
    (
        "table.exec.sink.type-length-enforcer",
        Restricted(&["ignore"], "columns take texts of any length: write CAST(… AS VARCHAR(n)) or rpad in the query"),
    ),
    (
        "table.exec.sink.nested-constraint-enforcer",
        Restricted(&["ignore"], "NOT NULL within a ROW or an ARRAY is not checked: leave such rows out with WHERE"),
    ),
    (UPSERT_MATERIALIZE, Setting(UPSERT_MATERIALIZE)),
    ("table.exec.sort.default-limit", Restricted(&["-1"], "write ORDER BY … LIMIT n")),
    (
        "table.exec.source.cdc-events-duplicate",
        Unused("in a table of changes with a PRIMARY KEY, duplicates never count"),
    ),
    ("table.sql-dialect", Restricted(&["default"], "queries are in the SQL of Flink; Hive's has to be rewritten")),
    ("execution.savepoint.*", Restricted(&[], STATE)),
    ("execution.state-recovery.*", Restricted(&[], STATE)),
    ("sql-client.*", Unused(SHELL)),
    ("table.display.*", Unused(SHELL)),
    ("table.dml-sync", Unused("`highwater run` returns when the pipeline has ended")),
    // all keys of Flink 2.3 that change results are above
    ("table.exec.*", Unused(PLANNING)),
    ("table.optimizer.*", Unused(PLANNING)),
    ("table.dynamic-table-options.enabled", Unused("the hint OPTIONS is always allowed")),
    ("table.generated-code.*", Unused(PLANNING)),
    ("table.planner", Unused(PLANNING)),
    ("table.plan.*", Unused(PLANNING)),
    ("pipeline.name", Setting("pipeline.name")),
    ("pipeline.auto-watermark-interval", Unused("the watermark advances with each epoch")),
    ("pipeline.max-parallelism", Unused(PLANNING)),
    ("pipeline.object-reuse", Unused(PLANNING)),
    ("pipeline.operator-chaining*", Unused(PLANNING)),
    ("pipeline.global-job-parameters", Unused(PLANNING)),
    ("pipeline.jars", Unused("connectors and formats are built in")),
    ("pipeline.classpaths", Unused("connectors and formats are built in")),
    ("execution.*", Unused(PLANNING)),
    ("state.*", Unused("state is in memory, and beyond `state_memory` on the local disk")),
    ("restart-strategy*", Unused("a pipeline with a `checkpoint_store` starts again by itself")),
    ("taskmanager.*", Unused(CLUSTER)),
    ("jobmanager.*", Unused(CLUSTER)),
    ("akka.*", Unused(CLUSTER)),
    ("pekko.*", Unused(CLUSTER)),
    ("heartbeat.*", Unused(CLUSTER)),
    ("cluster.*", Unused(CLUSTER)),
    ("rest.*", Unused(CLUSTER)),
    ("web.*", Unused(CLUSTER)),
    ("env.*", Unused(CLUSTER)),
    ("high-availability*", Unused(CLUSTER)),
    ("kubernetes.*", Unused(CLUSTER)),
    ("yarn.*", Unused(CLUSTER)),
    ("classloader.*", Unused(CLUSTER)),
    ("metrics.*", Unused("`highwater run --metrics-port` serves metrics")),
];

/// Translates `SET 'key' = 'value'` to a statement.
///
/// # Errors
/// With advice, if the value of a key of Flink has no equivalent. The error has no place yet.
pub(super) fn setting(key: String, mut value: OptionText) -> Result<Kind> {
    let named = key.to_lowercase();
    let fits = |pattern: &str| match pattern.strip_suffix('*') {
        Some(start) => named.starts_with(start),
        None => named == pattern,
    };
    let Some((_, mapping)) = KEYS.iter().find(|(pattern, _)| fits(pattern)) else {
        return Ok(Kind::Set { key, value });
    };
    let set = |key: &str, value| Ok(Kind::Set { key: key.to_owned(), value });
    match *mapping {
        Setting("pipeline.name") => {
            value.text = pipeline_name(&value.text);
            set(&key, value)
        }
        Setting(own_name) => {
            let local = value.text.strip_prefix("file://").or_else(|| value.text.strip_prefix("file:"));
            value.text = local.unwrap_or(&value.text).to_owned();
            set(own_name, value)
        }
        DurationSetting(own_name) => {
            value.text = duration(&value.text);
            set(own_name, value)
        }
        Unused(reason) => Ok(Kind::Ignored(format!("setting '{key}' is not needed: {reason}"))),
        Restricted(values, _) if values.iter().any(|only| only.eq_ignore_ascii_case(&value.text)) => {
            Ok(Kind::Ignored(format!("setting '{key}' is not needed: this value is always in effect")))
        }
        Restricted(_, advice) => {
            let error =
                Error::invalid(format!("value '{}' of setting '{key}' has no equivalent in Highwater", value.text))
                    .help(advice);
            Err(match value.places {
                Some((_, place)) => error.at(place),
                None => error,
            })
        }
    }
}

/// True for Java's names of UTC.
pub(crate) fn is_utc(zone: &str) -> bool {
    ["UTC", "Z", "GMT", "Etc/UTC", "GMT+00:00", "UTC+00:00"].iter().any(|name| name.eq_ignore_ascii_case(zone))
}

/// A duration as Flink reads it: a number without a unit is of milliseconds, and 0 stands for none.
pub(crate) fn duration(text: &str) -> String {
    let text = text.trim();
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    match text[..digits].parse::<u64>() {
        Ok(0) => "off".to_owned(),
        Ok(_) if digits == text.len() => format!("{text} ms"),
        _ => text.to_owned(),
    }
}

/// The name of a job of Flink, which may have any characters, as that of a pipeline.
fn pipeline_name(text: &str) -> String {
    let kept = |c: char| if c.is_ascii_alphanumeric() || c == '_' { c } else { '-' };
    text.trim().chars().map(kept).take(64).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(key: &str, value: &str, expected: &str) {
        let found = match setting(key.to_owned(), OptionText::from(value)) {
            Ok(Kind::Set { key, value }) => format!("{key} = {}", value.text),
            Ok(Kind::Ignored(note)) => note,
            Ok(other) => panic!("{other:?}"),
            Err(error) => error.advice().unwrap_or_default().to_owned(),
        };
        assert!(found.starts_with(expected), "{key} = {value}: {found}");
    }

    #[test]
    fn keys_of_flink_are_settings() {
        check("table.exec.state.ttl", "1 d", "table.exec.state.ttl = 1 d");
        check("table.exec.state.ttl", "3600000", "table.exec.state.ttl = 3600000 ms");
        check("table.exec.state.ttl", "0 ms", "table.exec.state.ttl = off");
        check("table.exec.source.idle-timeout", "30 s", "idle_timeout = 30 s");
        check("execution.checkpointing.interval", "10s", "checkpoint_interval = 10s");
        check("state.checkpoints.dir", "file:///var/checkpoints", "checkpoint_store = /var/checkpoints");
        check("pipeline.name", "Orders: by hour", "pipeline.name = Orders--by-hour");
        check("tick", "5 s", "tick = 5 s");
    }

    #[test]
    fn flink_only_keys_are_ignored_or_rejected() {
        check("parallelism.default", "4", "setting 'parallelism.default' is not needed: `highwater run --workers`");
        check(
            "table.optimizer.agg-phase-strategy",
            "ONE_PHASE",
            "setting 'table.optimizer.agg-phase-strategy' is not needed",
        );
        check(
            "table.sql-dialect",
            "default",
            "setting 'table.sql-dialect' is not needed: this value is always in effect",
        );
        check("execution.runtime-mode", "batch", "remove this setting");
    }
}
