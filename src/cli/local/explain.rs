//! `highwater show plan`: prints the plan of a pipeline.

use super::definition::Definition;
use super::plan_format::Format;
use crate::cli::remote::client::ServerChoice;
use crate::cli::{print_data, print_line};
use clap::{Args, ValueEnum};
use highwater_core::error::Result;
use highwater_plan::Connectors;

/// Arguments of `show plan`.
#[derive(Debug, Args)]
pub struct Arguments {
    #[command(flatten)]
    definition: Definition,
    /// Format of the plan
    #[arg(long, value_enum, default_value_t = Format::Text)]
    format: Format,
    #[command(flatten)]
    server: ServerChoice,
}

/// Prints the plan. A name without a file is that of a pipeline on a server.
pub fn explain(arguments: &Arguments, connectors: &dyn Connectors) -> Result<()> {
    let Arguments { definition, server, .. } = arguments;
    let format = arguments.format;
    let explained = match server.for_text().pipeline_named(&definition.file, &definition.set)? {
        Some((client, name)) => {
            let value = format.to_possible_value().filter(|_| format != Format::Text);
            let query = value.map(|value| ("format", value.get_name().to_owned()));
            client.text(&["pipelines", &name, "plan"], query.as_slice())?
        }
        None => {
            let plan = definition.plan(connectors)?;
            plan.check()?;
            format.explain(&plan)
        }
    };
    if format == Format::Text { print_line(explained.trim_end()) } else { print_data(explained.trim_end()) }
}
