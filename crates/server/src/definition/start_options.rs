//! The options of a start: the flags of every command that starts a pipeline, and their fields in the API.

use crate::cluster::record::FirstStart;
use clap::{Args, Command};
use highwater_checkpoint::store::nonce;
use highwater_core::error::{Error, Result};
use highwater_core::time::Rewind;
use highwater_start::repairs::{RecordId, Repairs, WatermarkReset};
use serde::{Deserialize, Serialize};
use std::ops::Not;
use std::str::FromStr;
use utoipa::ToSchema;

/// Options that apply until the pipeline has a checkpoint of its own
#[derive(Debug, Clone, Default, PartialEq, Eq, Args, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct StartOptions {
    /// Start from a savepoint, given by its name or by the directory or URL to which it was moved
    #[arg(long, value_name = "NAME|PLACE", help_heading = "Checkpoints")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from_savepoint: Option<String>,
    /// Drop all state and process the input again into the same sinks, from `beginning` or from a timestamp
    #[arg(long, value_name = "FROM", value_parser = spelled_as::<Rewind>, help_heading = "Checkpoints", conflicts_with = "from_savepoint")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reprocess: Option<String>,
    /// Allow dropping state that nothing gives again, such as unpublished records or the rows of a table with other types
    #[arg(long, help_heading = "Checkpoints")]
    #[serde(default)]
    pub allow_dropped_state: bool,
    /// Apply new and changed queries only to the rows to come, and keep the results so far
    #[arg(long, help_heading = "Checkpoints")]
    #[serde(default, skip_serializing_if = "Not::not")]
    pub from_now: bool,
    /// Compute all outdated results again, also those of queries with lookups or external functions, and replace the rows of a source that reads another input
    #[arg(long, help_heading = "Checkpoints", conflicts_with_all = ["from_now", "reprocess"])]
    #[serde(default, skip_serializing_if = "Not::not")]
    pub recompute: bool,
    /// Replace the contents of this keyed sink's target by all rows of its query; rows of other writers are deleted. Can be repeated
    #[arg(long, value_name = "TABLE", help_heading = "Checkpoints", conflicts_with_all = ["from_now", "reprocess"])]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refill: Vec<String>,
    /// A rollback: undo what later versions have done, and go on even if some results cannot be corrected
    #[arg(skip)]
    #[serde(default, skip_serializing_if = "Not::not")]
    pub undo: bool,
    /// Continue even if some input is no longer available, such as records that a topic has deleted
    #[arg(long, help_heading = "Checkpoints")]
    #[serde(default)]
    pub accept_gap: bool,
    /// Skip records that a sink or its target permanently rejects
    #[arg(long, help_heading = "Checkpoints")]
    #[serde(default, skip_serializing_if = "Not::not")]
    pub skip_refused: bool,
    /// Take the pipeline over from the server that runs it
    #[arg(long, help_heading = "Checkpoints")]
    #[serde(default)]
    pub take_over: bool,
    /// Start without a checkpoint although the targets have rows that the pipeline wrote with another store; they get all rows again
    #[arg(long, help_heading = "Checkpoints")]
    #[serde(default, skip_serializing_if = "Not::not")]
    pub write_again: bool,
    /// Skip this one record, named as in its error. Can be repeated
    #[arg(long, value_name = "RECORD", value_parser = spelled_as::<RecordId>, help_heading = "Repairs")]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skip_record: Vec<String>,
    /// Lower this table's watermark to the present, or with TABLE@TIME to that time, so that windows open again. Can be repeated
    #[arg(long, value_name = "TABLE", value_parser = spelled_as::<WatermarkReset>, help_heading = "Repairs")]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reset_watermark: Vec<String>,
    /// Sinks that this start treats as if they had the option `sink.shared`, because their project lists their targets
    #[arg(skip)]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shared_sinks: Vec<String>,
}

impl StartOptions {
    /// The options in their stored form; none if no option is set.
    ///
    /// # Errors
    /// If they contradict each other, or a value cannot be read.
    pub fn kept(&self) -> Result<Option<FirstStart>> {
        if *self == StartOptions::default() {
            return Ok(None);
        }
        let StartOptions {
            from_savepoint,
            reprocess,
            allow_dropped_state,
            from_now,
            recompute,
            refill,
            undo,
            accept_gap,
            skip_refused,
            skip_record,
            reset_watermark,
            take_over,
            write_again,
            shared_sinks,
        } = self.clone();
        Repairs::parse(&skip_record, &reset_watermark)?;
        if from_savepoint.is_some() && reprocess.is_some() {
            return Err(Error::invalid("a pipeline can start from a savepoint or read its input again, but not both"));
        }
        if recompute && (from_now || reprocess.is_some()) {
            return Err(Error::invalid("`recompute` cannot be given with `from_now` or `reprocess`"));
        }
        if !refill.is_empty() && (from_now || reprocess.is_some()) {
            return Err(Error::invalid("`refill` cannot be given with `from_now` or `reprocess`"));
        }
        if undo && (from_savepoint.is_some() || from_now || reprocess.is_some()) {
            return Err(Error::invalid("`undo` cannot be given with `from_savepoint`, `from_now` or `reprocess`"));
        }
        let reprocess =
            reprocess.map(|text| text.parse()).transpose().map_err(|reason: String| Error::invalid(reason))?;
        Ok(Some(FirstStart {
            key: nonce()?,
            from_savepoint,
            reprocess,
            allow_dropped_state,
            from_now,
            recompute,
            refill,
            undo,
            accept_gap,
            skip_refused,
            skip_record,
            reset_watermark,
            take_over,
            write_again,
            shared_sinks,
        }))
    }

    /// All flags, each with whether it takes a value.
    pub fn flags() -> Vec<(String, bool)> {
        let command = StartOptions::augment_args(Command::new("start"));
        let flags = command.get_arguments();
        flags.filter_map(|flag| Some((format!("--{}", flag.get_long()?), flag.get_action().takes_values()))).collect()
    }
}

/// Accepts a value that reads as a `T`, in that type's spelling.
fn spelled_as<T: FromStr + ToString>(text: &str) -> Result<String, T::Err> {
    text.parse::<T>().map(|value| value.to_string())
}
