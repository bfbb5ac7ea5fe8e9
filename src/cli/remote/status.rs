//! `highwater status`: chooses among the reports on the pipelines of a server.

use super::client::ServerArguments;
use super::pipelines::{self, ListArguments, PipelineArguments};
use super::{top, why};
use clap::Args;
use highwater_core::error::Result;
use std::time::Duration;

/// Arguments of `status`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Show the tables, attempts, versions and checkpoints of this pipeline, instead of the list of all
    name: Option<String>,
    /// Diagnose why the pipeline is slow or stalled, and suggest a fix
    #[arg(long, requires = "name")]
    why: bool,
    /// Monitor the throughput, lag and bottlenecks of all pipelines
    #[arg(long, conflicts_with_all = ["name", "why"])]
    watch: bool,
    /// Refresh interval of --watch
    #[arg(long, value_name = "DURATION", default_value = "2s", requires = "watch", value_parser = humantime::parse_duration)]
    interval: Duration,
    #[command(flatten)]
    server: ServerArguments,
}

/// Prints the report that the arguments ask for.
pub fn run(arguments: Arguments) -> Result<()> {
    let Arguments { name, why, watch, interval, server } = arguments;
    match name {
        Some(name) if why => why::run(&PipelineArguments { name, server }),
        Some(name) => pipelines::describe(&PipelineArguments { name, server }),
        None if watch => top::run(&server, interval),
        None => pipelines::list(&ListArguments { server }),
    }
}
