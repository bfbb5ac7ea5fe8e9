//! `highwater explain` and `highwater check`: plan a pipeline without running it.

use super::connections;
use super::definition::Definition;
use super::plan_format::Format;
use crate::cli::remote::client::{Output, ServerArguments};
use crate::cli::{print_data, print_line};
use clap::{Args, ValueEnum};
use highwater_core::error::Result;
use highwater_core::terminal::visible;
use highwater_plan::Connectors;

/// Arguments of `explain`.
#[derive(Debug, Args)]
pub struct Arguments {
    #[command(flatten)]
    definition: Definition,
    /// Format of the plan
    #[arg(long, value_enum, default_value_t = Format::Text)]
    format: Format,
    #[command(flatten)]
    server: ServerArguments,
}

/// Arguments of `check`.
#[derive(Debug, Args)]
pub struct CheckArguments {
    #[command(flatten)]
    definition: Definition,
    /// Also try the logins, permissions and features that its tables and its checkpoint store need; nothing is changed
    #[arg(long)]
    connect: bool,
    /// With --connect: try them on this server, with the rights that its pipelines have
    #[arg(long, value_name = "URL", requires = "connect")]
    server: Option<String>,
    /// The same for a server that was saved with `highwater context set`
    #[arg(long, value_name = "NAME", requires = "connect", conflicts_with = "server")]
    context: Option<String>,
    /// With --connect: the output format
    #[arg(long, value_enum, value_name = "FORMAT", requires = "connect")]
    output: Option<Output>,
}

/// Prints the plan. A name without a file is that of a pipeline on a server.
pub fn explain(arguments: &Arguments, connectors: &dyn Connectors) -> Result<()> {
    let Arguments { definition, server, .. } = arguments;
    let format = if server.output == Output::Json { Format::Json } else { arguments.format };
    let explained = match server.pipeline_named(&definition.file, &definition.set)? {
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

/// Checks the definition, and prints how many sources, sinks and steps it has.
pub fn check(arguments: &CheckArguments, connectors: &dyn Connectors) -> Result<()> {
    if arguments.connect {
        let server = ServerArguments::named(arguments.server.clone(), arguments.context.clone());
        return connections::check(
            &arguments.definition,
            server.as_ref(),
            arguments.output.unwrap_or(Output::Text),
            connectors,
        );
    }
    let plan = arguments.definition.plan(connectors)?;
    plan.check()?;
    let other = arguments.definition.other_in_flink()?;
    if !other.is_empty() {
        let mean = if other.len() == 1 { "means" } else { "mean" };
        eprintln!(
            "note: {} {mean} something else in Flink, for which this definition seems to be written: SET 'dialect' = 'flink'",
            other.join(", ")
        );
    }
    for warning in &plan.warnings {
        eprintln!("warning: {}", visible(warning));
    }
    let count = |number: usize, what: &str| format!("{number} {what}{}", if number == 1 { "" } else { "s" });
    let mut counts = vec![count(plan.sources().count(), "source"), count(plan.sinks().count(), "sink")];
    counts.extend(Some(plan.views().count()).filter(|views| *views > 0).map(|views| count(views, "served view")));
    counts.push(count(plan.steps.len(), "step"));
    print_line(format!("{}: {}", arguments.definition.file.display(), counts.join(", ")))
}
