//! The options of a table in Python.

use highwater_connector::formats::FORMAT;
use highwater_connector::{OptionSpec, Options, Preset, Recovery, Takes};
use highwater_core::error::Result;
use highwater_format::Format;

pub const SOURCE: OptionSpec = OptionSpec::reading(
    "source",
    Takes::Text,
    Preset::Required,
    "the generator or class that reads the table, as `file.py:name` or `module:name`, or a ready source",
);
pub const SINK: OptionSpec = OptionSpec::writing(
    "sink",
    Takes::Text,
    Preset::Required,
    "the function or class that writes the table, as `file.py:name` or `module:name`, or a ready sink",
);
pub const ARGUMENT: OptionSpec = OptionSpec::both(
    "arg.*",
    Takes::Secret,
    Preset::None(""),
    "a keyword argument of the function or class; use references for secrets",
);
pub const RECOVERY: OptionSpec = OptionSpec::reading(
    "recovery",
    Takes::Choice(&["none", "position", "acknowledge"]),
    Preset::Is("none"),
    "how your own source continues after a restart: anew, from a position, or with the messages that it has not acknowledged",
);
pub const BOUNDED: OptionSpec = OptionSpec::reading(
    "bounded",
    Takes::Flag,
    Preset::None("unbounded, but its end is no outage"),
    "`true` if the generator always ends; with `false` its end counts as an outage",
);
pub const BATCH_ROWS: OptionSpec = OptionSpec::writing(
    "batch.rows",
    Takes::Whole(1, 1_000_000),
    Preset::Is("10000"),
    "the maximum number of rows in a batch",
);
pub const SINGLE_WRITER: OptionSpec = OptionSpec::writing(
    "single-writer",
    Takes::Flag,
    Preset::Is("false"),
    "whether one Python process gets all rows, rather than one for each worker",
);
pub const TIMEOUT: OptionSpec = OptionSpec::both(
    "timeout",
    Takes::Duration,
    Preset::Is("1 min"),
    "the longest time to write a batch, list splits or acknowledge; a generator has no limit",
);
pub const MEMORY: OptionSpec = OptionSpec::both(
    "memory",
    Takes::Bytes,
    Preset::Is("2 GiB"),
    "the memory that each Python process of the table may use",
);

pub const OPTIONS: &[&OptionSpec] =
    &[&SOURCE, &SINK, &ARGUMENT, &RECOVERY, &BOUNDED, &BATCH_ROWS, &SINGLE_WRITER, &TIMEOUT, &MEMORY];

/// How the table's source continues after a restart. It is declared in SQL because planning runs no Python, and is checked when the code
/// is loaded.
pub fn recovery_of(options: &Options) -> Result<Recovery> {
    Ok(match options.choice(&RECOVERY)? {
        "position" => Recovery::Position,
        "acknowledge" => Recovery::Acknowledge,
        _ => Recovery::None,
    })
}

/// The guarantee of a source with this `recovery` in a pipeline with checkpoints.
pub fn guarantee_of(recovery: Recovery) -> &'static str {
    match recovery {
        Recovery::None => "no guarantee: a restart calls the generator anew, so rows may be lost or repeated",
        Recovery::Position => "exactly once: the generator resumes from the position in the checkpoint",
        Recovery::Acknowledge => "at least once: a message is acknowledged when its rows are in a committed checkpoint",
    }
}

/// The format of the table's messages, if it names one.
pub fn message_format(options: &Options) -> Result<Option<Format>> {
    if !options.has_format("") {
        return Ok(None);
    }
    let format = options.format("")?;
    if format.changes() || format.registry().is_some() {
        let error =
            options.wrong(&FORMAT, "a table in Python supports neither changelog formats nor a schema registry");
        return Err(error.help("decode or encode such messages in Python"));
    }
    Ok(Some(format))
}
