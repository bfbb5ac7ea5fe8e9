//! `highwater state reconcile`: compares the copies of a mirror with their source. It only reads them, and leaves a repair to the running pipeline.

mod text;

use super::copies::{StoredProgress, find_obstacle};
use super::definition::Definition;
use crate::cli::remote::client::{Output, ServerArguments};
use crate::cli::{exit_code, print_data, print_error, print_line};
use clap::Args;
use highwater_checkpoint::repairs::{Repair, RepairKind};
use highwater_checkpoint::store::Store;
use highwater_connector::mirror_copy::MirrorCopy;
use highwater_core::access;
use highwater_core::error::{Error, Result, nearest};
use highwater_core::time::{Clock, SystemClock};
use highwater_databases::reconcile::{Difference, Outcome, Progress, Settings, reconcile};
use highwater_plan::{Connectors, Plan};
use highwater_server::child::watch_supervisor;
use highwater_server::definition::reconciliation::{DifferingKeys, ReconcileRequest, ReconciledTable, Reconciliation};
use serde_json::json;
use std::process::ExitCode;
use std::time::Duration;

/// Interval at which the end of a repair is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Arguments of `state reconcile`.
#[derive(Debug, Args)]
pub struct Arguments {
    #[command(flatten)]
    comparison: Comparison,
    #[command(flatten)]
    server: ServerArguments,
}

/// Arguments of `reconcile-copies`, which a server runs.
#[derive(Debug, Args)]
pub struct Comparison {
    #[command(flatten)]
    definition: Definition,
    /// Compare only this source table; can be repeated
    #[arg(long = "table", value_name = "NAME")]
    tables: Vec<String>,
    /// Let the pipeline repair the copies that differ; rows that only a copy has are deleted
    #[arg(long)]
    repair: bool,
    /// Maximum number of keys to list for each table
    #[arg(long, value_name = "N", default_value_t = ReconcileRequest::default().keys)]
    keys: u32,
    /// Time to wait for the mirror to catch up, and for a repair
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = humantime::parse_duration)]
    wait: Duration,
}

/// Prints the differences. The exit code is 1 if some are left, and otherwise 4 if a table could not be compared.
pub fn run(arguments: &Arguments, connectors: &dyn Connectors) -> ExitCode {
    report(arguments, connectors).unwrap_or_else(|error| {
        print_error(&error);
        exit_code(&error)
    })
}

fn report(Arguments { comparison, server }: &Arguments, connectors: &dyn Connectors) -> Result<ExitCode> {
    let Comparison { definition, tables, repair, keys, wait } = comparison;
    let result = match server.pipeline_named(&definition.file, &definition.set)? {
        Some((client, name)) => {
            let request =
                ReconcileRequest { tables: tables.clone(), repair: *repair, keys: *keys, wait_seconds: wait.as_secs() };
            client.post_without_timeout(&["pipelines", &name, "reconcile"], &request)?
        }
        None => comparison.run(connectors)?,
    };
    match server.output {
        Output::Text => print_line(text::text(&result))?,
        Output::Json => print_data(format!("{:#}", json!(result)))?,
    }
    if result.tables.iter().any(ReconciledTable::differs) {
        return Ok(ExitCode::FAILURE);
    }
    if result.tables.iter().any(|table| table.error.is_some()) {
        return Err(Error::unavailable("some tables could not be compared"));
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints the differences for a server.
pub fn run_for_server(comparison: &Comparison, connectors: &dyn Connectors) -> Result<()> {
    watch_supervisor()?;
    print_data(json!(comparison.run(connectors)?))
}

impl Comparison {
    fn run(&self, connectors: &dyn Connectors) -> Result<Reconciliation> {
        access::set_read_only();
        let planned = self.definition.planned(connectors)?;
        let (copies, mut notes) = self.select(&planned.plan)?;
        let (store, _) = self.definition.stored(&planned)?;
        let mut progress = StoredProgress::new(&store, None)?;
        let settings = Settings { repairs: false, wait: self.wait, keys_max: self.keys as usize };
        let outcomes = reconcile(&copies, settings, &mut progress, &SystemClock::default())?;
        let mut tables = Vec::from_iter(copies.iter().zip(&outcomes).map(|(copy, outcome)| table_of(copy, outcome)));
        if progress.has_stopped() && tables.iter().any(ReconciledTable::differs) {
            notes.push("the pipeline is stopped, so later changes of the source count as differences".to_owned());
        }
        if self.repair {
            let wait = if progress.has_stopped() { Duration::ZERO } else { self.wait };
            request_repair(&store, &copies, &mut tables, wait)?;
            if tables.iter().any(ReconciledTable::differs) {
                notes.push(
                    "the repair is requested and not complete; the pipeline carries it out while it runs".to_owned(),
                );
            }
        }
        let set_aside = planned.plan.set_aside.iter().filter(|_| self.tables.is_empty());
        tables.extend(set_aside.map(|status| ReconciledTable {
            name: status.table.clone(),
            error: Some(format!("it is set aside: {}", status.reason)),
            ..ReconciledTable::default()
        }));
        Ok(Reconciliation { tables, notes })
    }

    /// The copies to compare, and notes about those that cannot be.
    fn select<'a>(&self, plan: &'a Plan) -> Result<(Vec<&'a MirrorCopy>, Vec<String>)> {
        let is_called = |copy: &MirrorCopy, name: &String| *name == copy.table.name || *name == name_of(copy);
        if let Some(name) = self.tables.iter().find(|name| !plan.copies.iter().any(|copy| is_called(copy, name))) {
            let near = nearest(name, plan.copies.iter().map(|copy| copy.table.name.as_str()));
            let help =
                near.map_or("name a table of the source database".to_owned(), |near| format!("did you mean '{near}'?"));
            return Err(Error::invalid(format!("the pipeline copies no table '{name}'")).help(help));
        }
        let is_wanted =
            |copy: &&MirrorCopy| self.tables.is_empty() || self.tables.iter().any(|name| is_called(copy, name));
        let mut copies = Vec::new();
        let mut notes = Vec::new();
        for copy in plan.copies.iter().filter(is_wanted) {
            match find_obstacle(copy, &plan.copies) {
                Some(obstacle) => notes.push(format!("{} is not compared: {obstacle}", name_of(copy))),
                None => copies.push(copy),
            }
        }
        if copies.is_empty() {
            return Err(Error::invalid(notes.first().map_or("the pipeline has no mirror", String::as_str)).help(
                "this command compares the tables that CREATE MIRROR copies between PostgreSQL and MySQL databases",
            ));
        }
        Ok((copies, notes))
    }
}

/// Asks the pipeline to repair the `tables` that differ, and marks those that it has repaired within `wait`.
fn request_repair(store: &Store, copies: &[&MirrorCopy], tables: &mut [ReconciledTable], wait: Duration) -> Result<()> {
    let mut differing = Vec::from_iter(copies.iter().zip(tables).filter(|(_, table)| table.differs()));
    let sinks = differing.iter().map(|(copy, _)| copy.sink.clone()).collect();
    Repair {
        sinks,
        reason: "`highwater state reconcile` has found differences".to_owned(),
        kind: RepairKind::BeforeSnapshot,
    }
    .send(store)?;
    let clock = SystemClock::default();
    while clock.monotonic() < wait && differing.iter().any(|(_, table)| !table.repaired) {
        clock.sleep(POLL_INTERVAL);
        let open = Repair::list(store)?;
        for (copy, table) in &mut differing {
            table.repaired = !open.iter().any(|(_, request)| request.sinks.contains(&copy.sink));
        }
    }
    Ok(())
}

fn name_of(copy: &MirrorCopy) -> String {
    format!("{}.{}", copy.table.schema, copy.table.name)
}

fn table_of(copy: &MirrorCopy, outcome: &Outcome) -> ReconciledTable {
    let keys = |kind: Difference| DifferingKeys {
        count: outcome.differences.get(&kind).copied().unwrap_or(0),
        keys: outcome.keys.iter().filter(|(own, _)| *own == kind).map(|(_, key)| key.clone()).collect(),
    };
    let describe = |error: &Error| error.advice().map_or(error.to_string(), |advice| format!("{error}; {advice}"));
    ReconciledTable {
        name: name_of(copy),
        key: copy.table.key.clone(),
        rows: outcome.rows,
        missing: keys(Difference::Missing),
        extra: keys(Difference::Extra),
        changed: keys(Difference::Changed),
        busy: outcome.busy,
        repaired: false,
        error: outcome.error.as_ref().map(describe),
    }
}
