//! The flags that every command has which starts a pipeline.

use super::repair_flags::RepairFlags;
use clap::{Args, Command};
use highwater_core::time::Rewind;
use highwater_server::definition::submission::StartOptions;

/// The help of `--allow-dropped-state`.
pub(super) const ALLOW_DROPPED_STATE: &str = "Allow dropping state that nothing gives again, such as unpublished records or the rows of a table with other types";
/// The help of `--from-now`.
pub(super) const FROM_NOW: &str = "Apply new and changed queries only to the rows to come, and keep the results so far";
/// The help of `--recompute`.
pub(super) const RECOMPUTE: &str = "Compute all outdated results again, also those of queries with lookups or external functions, \
     and replace the rows of a source that reads another input";

/// Options that apply until the pipeline has a checkpoint of its own.
#[derive(Debug, Args)]
pub(super) struct StartFlags {
    /// Start from a savepoint, given by its name or by the directory or URL to which it was moved
    #[arg(long, value_name = "NAME|PLACE", help_heading = "Checkpoints")]
    pub from_savepoint: Option<String>,
    /// Drop all state and process the input again into the same sinks, from `beginning` or from a timestamp
    #[arg(long, value_name = "FROM", help_heading = "Checkpoints", conflicts_with = "from_savepoint")]
    reprocess: Option<Rewind>,
    #[arg(long, help = ALLOW_DROPPED_STATE, help_heading = "Checkpoints")]
    allow_dropped_state: bool,
    #[arg(long, help = FROM_NOW, help_heading = "Checkpoints")]
    from_now: bool,
    #[arg(long, help = RECOMPUTE, help_heading = "Checkpoints", conflicts_with_all = ["from_now", "reprocess"])]
    recompute: bool,
    /// Replace the contents of this keyed sink's target by all rows of its query; rows of other writers are deleted. Can be repeated
    #[arg(long, value_name = "TABLE", help_heading = "Checkpoints", conflicts_with_all = ["from_now", "reprocess"])]
    refill: Vec<String>,
    /// Continue even if some input is no longer available, such as records that a topic has deleted
    #[arg(long, help_heading = "Checkpoints")]
    accept_gap: bool,
    /// Skip records that a sink or its target permanently rejects
    #[arg(long, help_heading = "Checkpoints")]
    skip_refused: bool,
    /// Take the pipeline over from the server that runs it
    #[arg(long, help_heading = "Checkpoints")]
    take_over: bool,
    /// Start without a checkpoint although the targets have rows that the pipeline wrote with another store; they get all rows again
    #[arg(long, help_heading = "Checkpoints")]
    write_again: bool,
    #[command(flatten)]
    repairs: RepairFlags,
}

impl StartFlags {
    pub(super) fn options(&self) -> StartOptions {
        StartOptions {
            from_savepoint: self.from_savepoint.clone(),
            reprocess: self.reprocess.map(|rewind| rewind.to_string()),
            allow_dropped_state: self.allow_dropped_state,
            from_now: self.from_now,
            recompute: self.recompute,
            refill: self.refill.clone(),
            accept_gap: self.accept_gap,
            skip_refused: self.skip_refused,
            skip_record: self.repairs.records(),
            reset_watermark: self.repairs.resets(),
            take_over: self.take_over,
            write_again: self.write_again,
            ..StartOptions::default()
        }
    }

    /// All these flags, each with whether it takes a value.
    pub(super) fn names() -> Vec<(String, bool)> {
        let command = StartFlags::augment_args(Command::new("start"));
        let flags = command.get_arguments();
        flags.filter_map(|flag| Some((format!("--{}", flag.get_long()?), flag.get_action().takes_values()))).collect()
    }
}
