//! `highwater check --connect`: tries what a pipeline needs of other systems, here or on a server, and prints the findings.

use super::definition::Definition;
use crate::cli::remote::client::{Output, ServerArguments};
use crate::cli::remote::submit;
use crate::cli::wrapping::fit_to_stdout;
use crate::cli::{print_data, print_line};
use highwater_connector::Context;
use highwater_connector::probe::Outcome;
use highwater_core::access;
use highwater_core::error::{Error, Result};
use highwater_core::terminal::visible;
use highwater_core::time::SystemClock;
use highwater_plan::Connectors;
use highwater_server::definition::connections::{Connection, Connections, try_all};
use std::sync::Arc;

/// Tries the definition on `server`, or else in this process. Fails if something is missing.
pub fn check(
    definition: &Definition,
    server: Option<&ServerArguments>,
    output: Output,
    connectors: &dyn Connectors,
) -> Result<()> {
    let connections = if let Some(server) = server {
        submit::try_connections(&server.client()?.patient(), definition)?
    } else {
        access::set_read_only();
        let plan = definition.plan(connectors)?;
        plan.check()?;
        try_all(&plan, &Context { embedded_broker: None, clock: Arc::new(SystemClock::default()), workers: 1 })
    };
    if output == Output::Json {
        print_data(serde_json::to_string_pretty(&connections).map_err(|error| Error::internal(error.to_string()))?)?;
    } else {
        print_line(fit_to_stdout(&text(&connections)))?;
    }
    match connections.count(Outcome::Failed) {
        0 => Ok(()),
        failed => Err(Error::invalid(format!("{}: {} failed", definition.file.display(), checks(failed)))),
    }
}

fn checks(count: usize) -> String {
    format!("{count} check{}", if count == 1 { "" } else { "s" })
}

fn text(connections: &Connections) -> String {
    let mut paragraphs = Vec::from_iter(connections.targets.iter().map(paragraph));
    let mut counts = vec![format!("{} passed", checks(connections.count(Outcome::Ok)))];
    for (outcome, words) in
        [(Outcome::Failed, "failed"), (Outcome::Warning, "with a warning"), (Outcome::Unknown, "unknown")]
    {
        counts.extend(
            Some(connections.count(outcome)).filter(|count| *count > 0).map(|count| format!("{count} {words}")),
        );
    }
    let place = connections.node.as_ref().map(|node| format!(", on node {node}")).unwrap_or_default();
    paragraphs.push(format!("{}{place}. Nothing was changed.", counts.join(", ")));
    paragraphs.join("\n\n")
}

fn paragraph(target: &Connection) -> String {
    let mut lines = vec![match (&target.table, &target.connector) {
        (Some(table), Some(connector)) => format!("{} \"{}\" ({connector})", target.role, visible(table)),
        _ => target.role.clone(),
    }];
    let mut add = |label: &str, text: &str| lines.push(format!("  {label:<9} {}", visible(text)));
    for (label, text) in [("address", &target.address), ("identity", &target.identity)] {
        text.iter().for_each(|text| add(label, text));
    }
    for check in &target.checks {
        let label = match check.outcome {
            Outcome::Ok => "ok",
            Outcome::Failed => "FAILED",
            Outcome::Warning => "warning",
            Outcome::Unknown => "unknown",
        };
        add(label, &check.need);
        check.reason.iter().for_each(|reason| add("", reason));
        check.fix.iter().for_each(|fix| add("", &format!("fix: {fix}")));
    }
    lines.join("\n")
}
