//! `highwater repair`: skips a record, resets the watermark of a table or refills a sink, by a start with that option (ADR 77).
//!
//! A server is asked for that start. For a file, the request waits in the checkpoint store until [a run takes it](super::run::requested_repairs).

use super::definition::Definition;
use crate::cli::remote::client::{Client, Output, ServerArguments};
use crate::cli::remote::pipelines::{headline, request_repair};
use crate::cli::remote::submit::wait;
use crate::cli::repair_flags::RepairFlags;
use crate::cli::wrapping::fit_to_stdout;
use crate::cli::{print_data, print_line};
use clap::{ArgGroup, Args};
use highwater_checkpoint::control::RequestedRepairs;
use highwater_checkpoint::log::{Log, Record};
use highwater_checkpoint::store::Store;
use highwater_connector::Context;
use highwater_core::error::{Error, Result};
use highwater_core::time::{Clock, SystemClock};
use highwater_plan::{Connectors, Plan};
use highwater_runtime::process::spawn::start_ticks;
use highwater_server::child::host;
use highwater_server::definition::upgrade::DryRun;
use highwater_server::request::repair::RepairRequest;
use highwater_start::{StartFrom, StartOptions, Stored, prepare};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

/// Interval at which the store is asked whether a run has carried the request out.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Arguments of `repair`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("repairs").args(["skip_record", "reset_watermark", "refill"]).required(true).multiple(true))]
#[command(mut_arg("file", |file| file.value_name("NAME|FILE").help("A pipeline on a server, or the file of one that `highwater run` runs")))]
pub struct Arguments {
    #[command(flatten)]
    definition: Definition,
    /// Only say what the repair would do
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
    /// Wait until the repair is in a checkpoint, and fail if the pipeline does
    #[arg(long)]
    wait: bool,
    /// Time limit for --wait
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = humantime::parse_duration, requires = "wait")]
    timeout: Duration,
    #[command(flatten)]
    flags: RepairFlags,
    /// Replace the contents of this keyed sink's target by all rows of its query; rows of other writers are deleted. Can be repeated
    #[arg(long, value_name = "TABLE", help_heading = "Repairs")]
    refill: Vec<String>,
    /// Refill from the input that is left, if some is no longer available; the rows of the rest are lost
    #[arg(long, requires = "refill", help_heading = "Repairs")]
    accept_gap: bool,
    #[command(flatten)]
    server: ServerArguments,
}

/// Asks for the repairs. A name without a file is that of a pipeline on a server.
pub fn run(arguments: &Arguments, connectors: &dyn Connectors) -> Result<()> {
    match arguments.server.pipeline_named(&arguments.definition.file, &arguments.definition.set)? {
        Some((client, name)) => repair_on_server(arguments, &client, &name),
        None => repair_file(arguments, connectors),
    }
}

fn repair_on_server(arguments: &Arguments, client: &Client, name: &str) -> Result<()> {
    let Arguments { flags, refill, dry_run, .. } = arguments;
    let request = RepairRequest {
        skip_record: flags.records(),
        reset_watermark: flags.resets(),
        refill: refill.clone(),
        accept_gap: arguments.accept_gap,
        dry_run: *dry_run,
    };
    let mut report = request_repair(client, name, &request)?;
    print_effects(arguments, &report.effects)?;
    if arguments.wait {
        report.pipeline = wait(client, &report.pipeline, arguments.timeout)?;
    }
    client.show(&report, |report| if *dry_run { UNCHANGED.to_owned() } else { headline(&report.pipeline) })
}

const UNCHANGED: &str = "this was a dry run, so nothing has changed";

fn print_effects(arguments: &Arguments, effects: &[String]) -> Result<()> {
    let mut shown = effects.iter().filter(|_| arguments.server.output == Output::Text);
    shown.try_for_each(|effect| print_line(fit_to_stdout(effect)))
}

fn repair_file(arguments: &Arguments, connectors: &dyn Connectors) -> Result<()> {
    let Arguments { definition, flags, refill, .. } = arguments;
    let planned = definition.planned(connectors)?;
    let (store, mut log) = definition.stored(&planned)?;
    log.expect_admitted().map_err(|error| error.help("pass its name on that server instead of the file"))?;
    let effects = preview(arguments, &planned.plan, &store, &log)?;
    print_effects(arguments, &effects)?;

    let (status, text) = if arguments.dry_run {
        ("unchanged", UNCHANGED.to_owned())
    } else {
        let request = RequestedRepairs {
            skip_record: flags.records(),
            reset_watermark: flags.resets(),
            refill: refill.clone(),
            accept_gap: arguments.accept_gap,
        };
        let path = request.send(&store)?;
        log.refresh()?;
        if is_running(&log) {
            RequestedRepairs::ask_for_restart(&store, log.generation())?;
            if arguments.wait {
                wait_for_run(&store, &mut log, &path, arguments.timeout)?;
                ("repaired", format!("generation {} has made the repair", log.generation()))
            } else {
                ("restarting", format!("generation {} stops, and the next one makes the repair", log.generation()))
            }
        } else {
            (
                "pending",
                format!(
                    "the pipeline does not run: the next `highwater run {}` makes the repair",
                    definition.file.display()
                ),
            )
        }
    };
    match arguments.server.output {
        Output::Text => print_line(fit_to_stdout(&text)),
        Output::Json => print_data(json!({ "effects": effects, "status": status })),
    }
}

/// Says what the repairs would do at the newest checkpoint, or fails as the start would.
fn preview(arguments: &Arguments, plan: &Plan, store: &Store, log: &Log) -> Result<Vec<String>> {
    let mut stored = Stored::read(store, log, &StartFrom::Latest)?;
    stored.assume_published();
    let refill = arguments.refill.iter().cloned().collect();
    let options = StartOptions {
        repairs: arguments.flags.repairs(),
        refill,
        accept_gap: arguments.accept_gap,
        ..StartOptions::default()
    };
    let context = Context { embedded_broker: None, clock: Arc::new(SystemClock::default()), workers: 1 };
    let mut start = prepare(plan, stored, &options, highwater_start::Purpose::DryRun, &context)?;

    // The run that has met the record may have begun at an earlier point, and will be started like that again.
    if log.latest_checkpoint().is_none_or(|latest| latest.generation < log.generation()) {
        start.repairs.retain(Result::is_ok);
    } else if start.beginning.finished {
        return Err(Error::invalid("the pipeline has finished, so a repair would have no effect"));
    }
    DryRun::new(plan, start).effects_of_repairs(&arguments.refill)
}

/// False if the newest generation has stopped, or if its process on this machine is gone.
fn is_running(log: &Log) -> bool {
    log.running()
        .is_some_and(|starter| starter.host != host() || start_ticks(starter.process) == Some(starter.start_ticks))
}

/// Waits until a run has deleted the request at `path`.
fn wait_for_run(store: &Store, log: &mut Log, path: &str, timeout: Duration) -> Result<()> {
    let (clock, asked) = (SystemClock::default(), log.generation());
    loop {
        clock.sleep(POLL_INTERVAL);
        log.refresh()?;
        // A generation has stopped before its supervisor starts the next, so only the end of that process counts.
        let has_ended = match log.newest_start() {
            Some(Record::Start { by: Some(by), .. }) => {
                by.host == host() && start_ticks(by.process) != Some(by.start_ticks)
            }
            _ => false,
        };
        let is_open = store.get(path)?.is_some();
        log.refresh()?;
        if !is_open && log.latest_checkpoint().is_some_and(|latest| latest.generation > asked) {
            return Ok(());
        }
        if has_ended || !is_open {
            return Err(Error::unavailable("the run has ended before the repair was in a checkpoint")
                .help("its messages say why"));
        }
        if clock.monotonic() >= timeout {
            let waited = humantime::format_duration(timeout);
            return Err(Error::unavailable(format!("the repair is in no checkpoint after {waited}"))
                .help("the request stays in the checkpoint store, for this run or the next"));
        }
    }
}
