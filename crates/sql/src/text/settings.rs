//! The settings of a pipeline: `SET` and `--set`.

use super::place::Text;
use super::{Kind, configuration, statements};
use highwater_connector::{NamedOption, OptionSpec, OptionText, Options, Preset, Takes};
use highwater_core::error::{Error, Result};
use highwater_plan::{ExpressionErrors, Interval, Settings, Tick, WhenAllIdle};
use std::time::Duration;

const NAME: OptionSpec = OptionSpec::both(
    "pipeline.name",
    Takes::Form("a name"),
    Preset::Is("pipeline"),
    "the name of the pipeline: up to 64 letters, digits, `-` and `_`",
);
const TICK: OptionSpec = OptionSpec::both(
    "tick",
    Takes::Form("a duration, or `N rows`"),
    Preset::Is("100ms"),
    "the length of an epoch: a duration or, for bounded input, a number of rows per split",
);
const INFLIGHT_BYTES: OptionSpec = OptionSpec::both(
    "inflight_bytes",
    Takes::Bytes,
    Preset::Is("64 MiB"),
    "the maximum size of the data that a worker's sources have emitted in unfinished epochs; reaching it causes backpressure",
);
const INFLIGHT_EPOCHS: OptionSpec = OptionSpec::both(
    "inflight_epochs",
    Takes::Whole(1, 1 << 20),
    Preset::Is("4"),
    "the maximum number of unfinished epochs",
);
const IDLE_TIMEOUT: OptionSpec = OptionSpec::both(
    "idle_timeout",
    Takes::DurationOrOff,
    Preset::Is("1m"),
    "the time without data after which a split is idle, and no longer holds back the watermark",
);
const WHEN_ALL_IDLE: OptionSpec = OptionSpec::both(
    "when_all_idle",
    Takes::Choice(&["hold", "highest", "wall_clock"]),
    Preset::Is("hold"),
    "how the watermark behaves when all splits are idle",
);
const MAX_FUTURE: OptionSpec =
    OptionSpec::both("max_future", Takes::Duration, Preset::Is("24h"), "how far ahead of the clock event time may be");
const EXPRESSION_ERRORS: OptionSpec = OptionSpec::both(
    "expression_errors",
    Takes::Choice(&["fail", "null", "bad_record"]),
    Preset::Is("fail"),
    "how to handle a cast, division or function that fails for a row: fail the run, return NULL, or apply the `on_error` option of the source table",
);

const CHECKPOINT_STORE: OptionSpec = OptionSpec::both(
    "checkpoint_store",
    Takes::Text,
    Preset::None("the server's, or one in the user's state folder if the pipeline needs it"),
    "where checkpoints are kept: a directory, or a URL that begins with `s3://`, `gs://` or `az://`",
);
const CHECKPOINT_INTERVAL: OptionSpec = OptionSpec::both(
    "checkpoint_interval",
    Takes::Form("a duration, or `N epochs`"),
    Preset::None("1 s in a directory, 10 s elsewhere; 10 epochs where a tick is a number of rows"),
    "the time between checkpoints",
);
const CHECKPOINT_RETAIN: OptionSpec = OptionSpec::both(
    "checkpoint_retain",
    Takes::Whole(1, 10_000),
    Preset::Is("3"),
    "the number of checkpoints to keep, not counting savepoints",
);
const VIEW_RETENTION: OptionSpec = OptionSpec::both(
    "view_retention",
    Takes::Duration,
    Preset::Is("24 h"),
    "how long a server keeps the changes of a materialized view for the pipelines that read it",
);
const SINK_BACKLOG: OptionSpec = OptionSpec::both(
    "sink_backlog",
    Takes::DurationOrOff,
    Preset::Is("5 min"),
    "how long the target of an exactly-once sink may need for the rows that wait for it, or take none, before the sources pause",
);

const STATE_TTL: OptionSpec = OptionSpec::both(
    "state_ttl",
    Takes::DurationOrOff,
    Preset::Is("off"),
    "how long rows of tables with a watermark are retained in joins, rankings and aggregates without windows, in event time",
);
const UNBOUNDED_STATE: OptionSpec = OptionSpec::both(
    "unbounded_state",
    Takes::Flag,
    Preset::Is("false"),
    "whether a step may keep all rows of an unbounded table",
);
const TEMPORAL_FILTERS: OptionSpec = OptionSpec::both(
    "temporal_filters",
    Takes::Flag,
    Preset::Is("false"),
    "whether comparisons with `now()` follow the clock in an `INSERT`, too, as they do in a materialized view",
);
const SCHEMA_INFERENCE: OptionSpec = OptionSpec::both(
    "schema_inference",
    Takes::Choice(&["auto", "lossless"]),
    Preset::Is("auto"),
    "the types for tables that declare no columns; with `lossless` an untyped field is a `VARIANT` everywhere",
);
const INFERENCE_SAMPLE: OptionSpec = OptionSpec::both(
    "inference_sample",
    Takes::Whole(1, 1_000_000),
    Preset::None("1,000"),
    "the number of lines of files, or of records of each partition, from which columns are inferred; a new value infers them again",
);
const MEMORY_LIMIT: OptionSpec = OptionSpec::both(
    "memory_limit",
    Takes::Bytes,
    Preset::None("a little below the container's limit"),
    "the memory limit of each process: sources slow down near it, and the run fails above it",
);
const STATE_MEMORY: OptionSpec = OptionSpec::both(
    "state_memory",
    Takes::Bytes,
    Preset::None("a quarter of the memory limit"),
    "the amount of state that each process keeps in memory; above it, the largest steps spill to the local disk",
);

const DIALECT: OptionSpec = OptionSpec::both(
    "dialect",
    Takes::Choice(&["highwater", "flink"]),
    Preset::Is("highwater"),
    "the SQL dialect, which decides how functions, casts and the order of NULLs behave where systems differ",
);

/// Only `highwater submit` reads this.
pub(crate) const PYTHON_FILES: OptionSpec = OptionSpec::both(
    "python.files",
    Takes::Text,
    Preset::None("the folder of the definition"),
    "the files, folders and patterns that `submit` sends as the Python project, separated by commas",
);
pub(crate) const PYTHON_REQUIREMENTS: OptionSpec = OptionSpec::both(
    "python.requirements",
    Takes::Text,
    Preset::None("none are checked"),
    "a requirements file or `pyproject.toml` whose packages the interpreter must have before the pipeline starts",
);

/// This and the next two are not among the [`SETTINGS`]: they are documented with Flink's keys.
const UPSERT_MATERIALIZE: OptionSpec = OptionSpec::both(
    configuration::UPSERT_MATERIALIZE,
    Takes::Choice(&["auto", "force", "none"]),
    Preset::Is("auto"),
    "`none` trusts that the PRIMARY KEY of a sink is unique",
);

const EARLY_FIRE: OptionSpec = OptionSpec::both(
    configuration::EARLY_FIRE,
    Takes::Choice(&["true", "false"]),
    Preset::Is("false"),
    "whether a GROUP BY updates the results of its open windows",
);

const FLINK_TTL: OptionSpec = OptionSpec::both(
    configuration::STATE_TTL,
    Takes::DurationOrOff,
    Preset::Is("off"),
    "after how much processing time state is forgotten; its results stay",
);

/// All settings, for documents and help.
pub const SETTINGS: &[&OptionSpec] = &[
    &NAME,
    &TICK,
    &INFLIGHT_BYTES,
    &INFLIGHT_EPOCHS,
    &IDLE_TIMEOUT,
    &WHEN_ALL_IDLE,
    &MAX_FUTURE,
    &EXPRESSION_ERRORS,
    &CHECKPOINT_STORE,
    &CHECKPOINT_INTERVAL,
    &CHECKPOINT_RETAIN,
    &SINK_BACKLOG,
    &STATE_TTL,
    &UNBOUNDED_STATE,
    &MEMORY_LIMIT,
    &STATE_MEMORY,
    &DIALECT,
    &TEMPORAL_FILTERS,
    &PYTHON_FILES,
    &PYTHON_REQUIREMENTS,
    &SCHEMA_INFERENCE,
    &INFERENCE_SAMPLE,
    &VIEW_RETENTION,
];

/// The meaning of names and operators that systems disagree about.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Dialect {
    /// As PostgreSQL has them.
    #[default]
    Highwater,
    /// As Flink has them.
    Flink,
}

impl From<&str> for Dialect {
    fn from(choice: &str) -> Self {
        if choice == "flink" { Dialect::Flink } else { Dialect::Highwater }
    }
}

/// True for the name of the setting `pipeline.name`, in any case.
pub fn names_pipeline(setting: &str) -> bool {
    setting.eq_ignore_ascii_case(NAME.name)
}

/// True if `setting` is `idle_timeout` or its Flink alias, ignoring case.
pub(crate) fn names_idle_timeout(setting: &str) -> bool {
    [IDLE_TIMEOUT.name, "table.exec.source.idle-timeout"].iter().any(|name| setting.eq_ignore_ascii_case(name))
}

/// True for the name of a setting that bounds state, in any case.
pub(crate) fn bounds_state(setting: &str) -> bool {
    [STATE_TTL.name, UNBOUNDED_STATE.name].iter().any(|name| setting.eq_ignore_ascii_case(name))
}

/// Replaces the defaults that change results by Flink's, if the last of the settings `given` that chooses a dialect chooses Flink's.
pub(crate) fn set_dialect_defaults<'a>(settings: &mut Settings, given: impl Iterator<Item = (&'a str, &'a str)>) {
    let dialect = given.filter(|(key, _)| key.eq_ignore_ascii_case(DIALECT.name)).last();
    if dialect.is_some_and(|(_, choice)| choice.eq_ignore_ascii_case("flink")) {
        settings.idle_timeout = None;
        settings.when_all_idle = WhenAllIdle::Highest;
        settings.max_future = Duration::MAX;
    }
}

/// True if `text` sets `pipeline.name`.
pub fn is_named(text: Text) -> bool {
    let sets_name = |kind: &Kind| matches!(kind, Kind::Set { key, .. } if names_pipeline(key));
    statements::parse(text).iter().any(|statement| sets_name(&statement.kind))
}

/// Changes one setting.
pub(crate) fn set(settings: &mut Settings, dialect: &mut Dialect, key: &str, value: OptionText) -> Result<()> {
    if key == configuration::TIME_ZONE {
        // in Flink's dialect the session takes this key itself
        let error = Error::invalid(format!("the time zone '{}' needs a SQL file in Flink's dialect", value.text))
            .help("add SET 'dialect' = 'flink', or write ts AT TIME ZONE 'Europe/Berlin' where local time is meant");
        return if configuration::is_utc(&value.text) { Ok(()) } else { Err(at_value(error, &value)) };
    }
    if key == EARLY_FIRE.name {
        let given = Options::settings([(key.to_owned(), OptionText { text: value.text.to_lowercase(), ..value })]);
        settings.fires_early = given.choice(&EARLY_FIRE)? == "true";
        return Ok(());
    }
    if key == UPSERT_MATERIALIZE.name {
        let given = Options::settings([(key.to_owned(), OptionText { text: value.text.to_lowercase(), ..value })]);
        settings.trusts_sink_keys = given.choice(&UPSERT_MATERIALIZE)? == "none";
        return Ok(());
    }
    let given = Options::settings([(key.to_lowercase(), value)]);
    if key == FLINK_TTL.name {
        settings.forget_after = given.duration_or_off(&FLINK_TTL)?;
        return Ok(());
    }
    let declared: Vec<NamedOption> = SETTINGS.iter().map(|spec| NamedOption::from(*spec)).collect();
    if let Some(error) = given.check(&declared).into_iter().next() {
        return Err(error);
    }
    if let Some(choice) = given.if_given(&DIALECT, Options::choice)? {
        *dialect = choice.into();
    }
    if let Some(text) = given.text_if_given(&NAME) {
        settings.name = name(text).map_err(|error| given.value_error(&NAME, error))?;
    }
    if let Some(text) = given.text_if_given(&TICK) {
        settings.tick = tick(text).map_err(|error| given.value_error(&TICK, error))?;
    }
    if let Some(bytes) = given.if_given(&INFLIGHT_BYTES, Options::bytes)? {
        let bytes = usize::try_from(bytes).ok().filter(|bytes| *bytes > 0);
        settings.inflight_bytes = bytes.ok_or_else(|| given.wrong(&INFLIGHT_BYTES, "at least one byte is needed"))?;
    }
    if let Some(bytes) = given.if_given(&MEMORY_LIMIT, Options::bytes)? {
        if bytes < 1 << 20 {
            return Err(given.wrong(&MEMORY_LIMIT, "no process runs in less than 1 MiB; give a unit, as in '4 GiB'"));
        }
        settings.memory_limit = Some(bytes);
    }
    if let Some(bytes) = given.if_given(&STATE_MEMORY, Options::bytes)? {
        settings.state_memory = Some(bytes);
    }
    if let Some(epochs) = given.if_given(&INFLIGHT_EPOCHS, Options::whole)? {
        settings.inflight_epochs = epochs;
    }
    if let Some(timeout) = given.if_given(&IDLE_TIMEOUT, Options::duration_or_off)? {
        settings.idle_timeout = timeout;
    }
    if let Some(choice) = given.if_given(&WHEN_ALL_IDLE, Options::choice)? {
        settings.when_all_idle = when_all_idle(choice);
    }
    if let Some(ahead) = given.if_given(&MAX_FUTURE, Options::duration)? {
        settings.max_future = ahead;
    }
    if let Some(choice) = given.if_given(&EXPRESSION_ERRORS, Options::choice)? {
        settings.expression_errors = match choice {
            "null" => ExpressionErrors::Null,
            "bad_record" => ExpressionErrors::BadRecord,
            _ => ExpressionErrors::Fail,
        };
    }
    if let Some(file) = given.text_if_given(&PYTHON_REQUIREMENTS) {
        settings.python_requirements = (!file.is_empty()).then(|| file.to_owned());
    }
    if let Some(store) = given.text_if_given(&CHECKPOINT_STORE) {
        settings.checkpoint_store = (!store.is_empty()).then(|| store.to_owned());
    }
    if let Some(text) = given.text_if_given(&CHECKPOINT_INTERVAL) {
        settings.checkpoint_interval =
            Some(interval(text).map_err(|error| given.value_error(&CHECKPOINT_INTERVAL, error))?);
    }
    if let Some(checkpoints) = given.if_given(&CHECKPOINT_RETAIN, Options::whole)? {
        settings.checkpoint_retain = checkpoints;
    }
    if let Some(retention) = given.if_given(&VIEW_RETENTION, Options::duration)? {
        if retention < Duration::from_secs(1) {
            return Err(given.value_error(&VIEW_RETENTION, Error::invalid("it must be at least 1 s")));
        }
        settings.view_retention = retention;
    }
    if let Some(limit) = given.if_given(&SINK_BACKLOG, Options::duration_or_off)? {
        settings.sink_backlog = limit;
    }
    if let Some(ttl) = given.if_given(&STATE_TTL, Options::duration_or_off)? {
        settings.state_ttl = ttl;
    }
    if let Some(allowed) = given.if_given(&UNBOUNDED_STATE, Options::flag)? {
        settings.unbounded_state = allowed;
    }
    // The session reads it where it infers columns.
    given.if_given(&SCHEMA_INFERENCE, Options::choice)?;
    if let Some(records) = given.if_given(&INFERENCE_SAMPLE, Options::whole)? {
        settings.inference_sample = Some(records);
    }
    if let Some(follows_clock) = given.if_given(&TEMPORAL_FILTERS, Options::flag)? {
        settings.temporal_filters = follows_clock;
    }
    Ok(())
}

/// Puts `error` at the place of `value`, if that is in a text.
pub(crate) fn at_value(error: Error, value: &OptionText) -> Error {
    match &value.places {
        Some((_, place)) => error.at(place.clone()),
        None => error,
    }
}

/// Parses the value of the setting `state_ttl`, which a hint has, too: a duration or `off`.
pub(crate) fn state_ttl(text: &str) -> Result<Option<Duration>> {
    let given = Options::settings([(STATE_TTL.name.to_owned(), OptionText::from(text))]);
    given.duration_or_off(&STATE_TTL)
}

/// Changes settings as `--set key=value` does; errors name that option.
pub(crate) fn set_all(settings: &mut Settings, dialect: &mut Dialect, overrides: &[(String, String)]) -> Result<()> {
    overrides.iter().try_for_each(|(key, value)| {
        match configuration::setting(key.clone(), OptionText::from(value.as_str()))? {
            Kind::Set { key, value } => set(settings, dialect, &key, value),
            // a key of Flink that needs no equivalent
            _ => Ok(()),
        }
        .map_err(|error| error.within(format!("--set {key}={value}")))
    })
}

fn name(value: &str) -> Result<String> {
    let good =
        (1..=64).contains(&value.len()) && value.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_');
    match good {
        true => Ok(value.to_owned()),
        false => Err(Error::invalid(format!("'{value}' cannot be a pipeline's name"))
            .help("a name has 1 to 64 letters, digits, hyphens and underscores")),
    }
}

fn tick(value: &str) -> Result<Tick> {
    let help = "write a duration such as '100 ms' or a number of rows such as '10000 rows'";
    let rows = value.strip_suffix("rows").or_else(|| value.strip_suffix("row"));
    let tick = match rows {
        Some(rows) => rows.trim().replace('_', "").parse().ok().filter(|rows| *rows > 0).map(Tick::Rows),
        None => humantime::parse_duration(value).ok().filter(|every| !every.is_zero()).map(Tick::Every),
    };
    tick.ok_or_else(|| Error::invalid(format!("'{value}' is not a tick")).help(help))
}

fn interval(value: &str) -> Result<Interval> {
    let epochs = value.strip_suffix("epochs").or_else(|| value.strip_suffix("epoch"));
    let interval = match epochs {
        Some(epochs) => epochs.trim().replace('_', "").parse().ok().filter(|epochs| *epochs > 0).map(Interval::Epochs),
        None => humantime::parse_duration(value).ok().filter(|every| !every.is_zero()).map(Interval::Every),
    };
    interval.ok_or_else(|| {
        Error::invalid(format!("'{value}' is not a checkpoint interval"))
            .help("write a duration such as '10 s' or a number of epochs such as '20 epochs'")
    })
}

/// Converts a value of `when_all_idle`: the watermark's behaviour while every split is idle.
pub(crate) fn when_all_idle(choice: &str) -> WhenAllIdle {
    match choice {
        "wall_clock" => WhenAllIdle::FollowWallClock,
        "highest" => WhenAllIdle::Highest,
        _ => WhenAllIdle::Hold,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn declared_defaults_match_settings() {
        let zero = Duration::ZERO;
        let mut settings = Settings {
            name: String::new(),
            tick: Tick::Rows(1),
            inflight_bytes: 0,
            inflight_epochs: 0,
            idle_timeout: None,
            when_all_idle: WhenAllIdle::FollowWallClock,
            max_future: zero,
            checkpoint_store: None,
            checkpoint_interval: None,
            checkpoint_retain: 0,
            state_ttl: Some(zero),
            unbounded_state: true,
            memory_limit: None,
            state_memory: None,
            forget_after: None,
            trusts_sink_keys: false,
            fires_early: false,
            expression_errors: ExpressionErrors::Null,
            temporal_filters: true,
            inference_sample: None,
            python_requirements: None,
            sink_backlog: None,
            view_retention: zero,
        };
        for spec in SETTINGS {
            let Preset::Is(text) = spec.preset else { continue };
            set(&mut settings, &mut Dialect::default(), spec.name, OptionText::from(text)).unwrap();
        }
        assert_eq!(settings, Settings::default());
    }
}
