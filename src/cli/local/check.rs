//! `highwater check`: plans pipelines without running them, and reports their mistakes.

use super::definition::{Definition, key_value};
use super::{connections, files, upgrade};
use crate::cli::remote::client::{Output, ServerArguments};
use crate::cli::{print_data, print_error, print_line, print_note};
use crate::project::manifest::{MANIFEST, Project};
use crate::project::views::{Failure, Siblings};
use clap::Args;
use highwater_core::error::{Error, Result};
use highwater_plan::{Connectors, Offline, Plan};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// Arguments of `check`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Pipelines in SQL or YAML, or folders with pipelines; `-` reads SQL from standard input [default: the project around the current folder]
    #[arg(value_name = "PATH")]
    paths: Vec<PathBuf>,
    /// Override a setting of the file, like `SET 'KEY' = 'VALUE'`
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = key_value)]
    set: Vec<(String, String)>,
    /// Need no variable, secret or checkpoint store, and name the tables whose columns cannot be inferred
    #[arg(long, conflicts_with = "connect")]
    offline: bool,
    /// Also try the logins, permissions and features that its tables and its checkpoint store need; nothing is changed
    #[arg(long)]
    connect: bool,
    /// With --connect: try them on this server, with the rights that its pipelines have
    #[arg(long, value_name = "URL", requires = "connect")]
    server: Option<String>,
    /// The same for a server that was saved with `highwater server context set`
    #[arg(long, value_name = "NAME", requires = "connect", conflicts_with = "server")]
    context: Option<String>,
    /// Output format
    #[arg(long, value_enum, default_value_t = Output::Text)]
    format: Output,
}

/// The findings about a definition without mistakes.
#[derive(Default)]
pub struct Checked {
    /// None if the file only has declarations, or if all its queries are left out.
    plan: Option<Plan>,
    /// The tables whose columns could not be inferred offline, with the reasons.
    uninferred: BTreeMap<String, Error>,
    /// True if queries are not checked, because they use such tables.
    is_partial: bool,
    flink_note: Option<String>,
}

/// Checks all pipelines that the arguments name. Fails with the mistakes of all of them.
pub fn run(arguments: &Arguments, connectors: &dyn Connectors) -> Result<()> {
    let definition = |file| Definition { file, set: arguments.set.clone() };
    let project = match arguments.paths.as_slice() {
        [] => Some(Project::open(None)?),
        [folder] if folder.join(MANIFEST).is_file() => Some(Project::open(Some(folder))?),
        _ => None,
    };
    let files = match &project {
        Some(project) => project.pipelines.values().map(|pipeline| project.root.join(&pipeline.file)).collect(),
        None => files::pipelines(&arguments.paths)?,
    };
    let definitions = Vec::from_iter(files.into_iter().map(definition));
    if arguments.connect {
        let [definition] = definitions.as_slice() else {
            return Err(Error::invalid("connections are tried for one pipeline at a time").help("name a single file"));
        };
        let server = ServerArguments::named(arguments.server.clone(), arguments.context.clone());
        return connections::check(definition, server.as_ref(), arguments.format, connectors);
    }

    let is_only_file = matches!(arguments.paths.as_slice(), [path] if !path.is_dir());
    let outcomes = definitions.iter().map(|definition| {
        let outcome = match check(definition, arguments.offline || project.is_some(), connectors) {
            // In a folder, a file with only declarations is valid, even if no pipeline includes it yet.
            Err(_) if !is_only_file && project.is_none() && definition.only_declares(connectors) => {
                Ok(Checked::default())
            }
            outcome => outcome,
        };
        (definition.file.display().to_string(), outcome)
    });
    report(outcomes, is_only_file, arguments.format)
}

/// Plans `definition`. If it `is_offline`, it needs nothing of its deployment.
pub fn check(definition: &Definition, is_offline: bool, connectors: &dyn Connectors) -> Result<Checked, Failure> {
    let connectors = &Siblings::of(&definition.file, connectors)?;
    let offline = Offline::new(connectors);
    let mut plan = if is_offline { definition.plan_offline(&offline)? } else { Some(definition.plan(connectors)?) };
    if let Some(plan) = &mut plan {
        plan.check()?;
        let effects = upgrade::preview(plan)?;
        plan.warnings.extend(effects);
    }
    Ok(Checked {
        plan,
        uninferred: offline.omissions.tables(),
        is_partial: offline.omissions.has_queries(),
        flink_note: definition.flink_note(),
    })
}

/// Prints the outcome of each file as it comes, and fails with all mistakes. Messages name their file unless it `is_only_file`.
pub fn report(
    outcomes: impl Iterator<Item = (String, Result<Checked, Failure>)>,
    is_only_file: bool,
    format: Output,
) -> Result<()> {
    let mut reports = Vec::new();
    let mut wrong: Vec<(String, Error)> = Vec::new();
    let mut wrong_upstreams = BTreeMap::new();
    for (file, outcome) in outcomes {
        match &outcome {
            _ if format == Output::Json => reports.push(as_json(&file, &outcome)),
            Ok(checked) => {
                checked.print_remarks(&if is_only_file { String::new() } else { format!("{file}: ") });
                print_line(format!("{file}: {}", checked.summary()))?;
            }
            Err(Failure { upstream: Some(upstream), .. }) => {
                print_line(format!("{file}: not checked, because its upstream {upstream} has errors"))?;
            }
            Err(_) if is_only_file => {}
            Err(Failure { error, .. }) => print_line(format!("{file}: {}", count(error.each().count(), "error")))?,
        }
        match outcome {
            Ok(_) => {}
            Err(Failure { upstream: Some(upstream), error }) => {
                wrong_upstreams.insert(upstream, *error);
            }
            Err(Failure { upstream: None, error }) => wrong.push((file, *error)),
        }
    }
    if format == Output::Json {
        print_data(format!("{:#}", json!({ "files": reports })))?;
    }

    // The errors of an upstream that was itself checked are in `wrong` already.
    wrong_upstreams.retain(|upstream, _| wrong.iter().all(|(file, _)| file != upstream));
    let with_file = |(file, error): (String, Error)| {
        let names_file = is_only_file || error.excerpt().is_some() || error.to_string().contains(&file);
        if names_file { error } else { error.within(file) }
    };
    let mut wrong = Vec::from_iter(wrong.into_iter().chain(wrong_upstreams).map(with_file));
    // A mistake in an included file comes once for each pipeline.
    let mut seen = BTreeSet::new();
    wrong.retain(|error| seen.insert(Vec::from_iter(error.each().map(Error::to_string))));
    let last = wrong.pop();
    wrong.iter().for_each(print_error);
    last.map_or(Ok(()), Err)
}

impl Checked {
    fn warnings(&self) -> impl Iterator<Item = &String> {
        self.plan.iter().flat_map(|plan| &plan.warnings)
    }

    fn print_remarks(&self, prefix: &str) {
        if let Some(note) = &self.flink_note {
            print_note(format!("note: {prefix}{note}"));
        }
        for (table, reason) in &self.uninferred {
            print_note(format!("note: {prefix}the columns of \"{table}\" are not inferred: {}", reason.message()));
        }
        for warning in self.warnings() {
            print_note(format!("warning: {prefix}{warning}"));
        }
    }

    fn summary(&self) -> String {
        let mut parts = Vec::new();
        if let Some(plan) = &self.plan {
            parts.extend([count(plan.sources().count(), "source"), count(plan.sinks().count(), "sink")]);
            parts
                .extend(Some(plan.views().count()).filter(|views| *views > 0).map(|views| count(views, "served view")));
            parts.push(count(plan.steps.len(), "step"));
        }
        if self.is_partial {
            let tables = Vec::from_iter(self.uninferred.keys().map(String::as_str));
            parts.push(format!("not checked: the queries that use {}", tables.join(" or ")));
        }
        if parts.is_empty() { "only declarations".to_owned() } else { parts.join(", ") }
    }
}

fn as_json(file: &str, outcome: &Result<Checked, Failure>) -> Value {
    let checked = match outcome {
        Ok(checked) => checked,
        Err(Failure { upstream: Some(upstream), .. }) => {
            return json!({ "file": file, "outcome": "skipped", "upstream": upstream });
        }
        Err(Failure { upstream: None, error }) => {
            let errors = Vec::from_iter(error.each().map(Error::to_string));
            return json!({ "file": file, "outcome": "wrong", "errors": errors });
        }
    };
    let plan = checked.plan.as_ref();
    let uninferred =
        checked.uninferred.iter().map(|(table, reason)| json!({ "table": table, "reason": reason.message() }));
    json!({
        "file": file,
        "outcome": if checked.is_partial { "partial" } else { "ok" },
        "sources": plan.map_or(0, |plan| plan.sources().count()),
        "sinks": plan.map_or(0, |plan| plan.sinks().count()),
        "views": plan.map_or(0, |plan| plan.views().count()),
        "steps": plan.map_or(0, |plan| plan.steps.len()),
        "warnings": Vec::from_iter(checked.flink_note.iter().chain(checked.warnings())),
        "not_inferred": Vec::from_iter(uninferred),
    })
}

fn count(number: usize, what: &str) -> String {
    format!("{number} {what}{}", if number == 1 { "" } else { "s" })
}
