//! `highwater stop` and `highwater state save`: control a pipeline through its checkpoint store.
//!
//! A request to stop is an object in the store, which the running generation polls for. The response is the `Stop`
//! record in the log. So it works from any machine that reaches the store, and needs no open port.

use super::definition::Definition;
use super::run::progress::waiting_rows_text;
use super::run::requested_repairs::restart_for_repair;
use crate::cli::remote::client::{Output, ServerArguments};
use crate::cli::remote::pipelines;
use crate::cli::{print_data, print_line, print_note};
use clap::Args;
use highwater_checkpoint::control::{RequestedRepairs, StopRequest};
use highwater_checkpoint::log::{Log, Record};
use highwater_checkpoint::manifest::Manifest;
use highwater_checkpoint::savepoint;
use highwater_checkpoint::store::Store;
use highwater_core::error::{Error, Result};
use highwater_core::time::{Clock, SystemClock};
use highwater_plan::Connectors;
use highwater_runtime::process::control::RunControl;
use highwater_server::definition::stored_state::Savepoint;
use highwater_server::request::StopOptions;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

/// Interval at which requests and responses are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The time after which a stop says what it waits for.
const PATIENCE: Duration = Duration::from_secs(3);

/// A running pipeline looks for requests in a bucket only after so many intervals: each look costs money.
const BUCKET_INTERVALS: u32 = 24;

/// Arguments of `stop`.
#[derive(Debug, Args)]
pub struct StopArguments {
    #[command(flatten)]
    definition: Definition,
    /// Close all windows first, as if the input had ended; the pipeline is then finished
    #[arg(long)]
    drain: bool,
    /// Save the final checkpoint as a savepoint with this name
    #[arg(long, value_name = "NAME")]
    savepoint: Option<String>,
    /// Time to wait for the pipeline to stop
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = humantime::parse_duration)]
    timeout: Duration,
    #[command(flatten)]
    server: ServerArguments,
}

/// Arguments of `state save`.
#[derive(Debug, Args)]
pub struct SavepointArguments {
    #[command(flatten)]
    definition: Definition,
    /// Name of the savepoint: letters, digits, `-` and `_`
    #[arg(value_name = "NAME")]
    name: String,
    #[command(flatten)]
    server: ServerArguments,
}

/// Stops the pipeline wherever it runs, with a last checkpoint. A name without a file is that of a pipeline on a server.
pub fn stop(arguments: &StopArguments, connectors: &dyn Connectors) -> Result<()> {
    if let Some((client, name)) = arguments.server.pipeline_named(&arguments.definition.file, &[])? {
        let options = StopOptions { drain: arguments.drain, savepoint: arguments.savepoint.clone() };
        return pipelines::stop(&client, &name, &options, arguments.timeout);
    }
    let (store, mut log) = arguments.definition.stored(&arguments.definition.planned_to_manage(connectors)?)?;
    let generation = log.generation();
    let within = |error: Error| error.within(format!("checkpoint store {}", store.location()));
    if let Some((_, Record::Stop { how, .. })) = log.records().last() {
        return Err(within(Error::invalid(format!("the pipeline does not run: generation {generation} has {how}"))));
    }
    if generation == 0 {
        return Err(within(Error::invalid("the pipeline has never run")));
    }
    StopRequest { drain: arguments.drain }.send(&store, generation)?;
    let clock = SystemClock::default();
    let mut waiting = None;
    let stopped = loop {
        log.refresh()?;
        let end = log.records().iter().find_map(|(_, record)| match record {
            Record::Stop { generation: of, how } if *of == generation => Some(how.clone()),
            _ => None,
        });
        if let Some(how) = end {
            break how;
        }
        if log.generation() > generation {
            return Err(within(
                Error::unavailable("a new generation has begun meanwhile").help("stop the new generation"),
            ));
        }
        // The store learns nothing of the progress after the last checkpoint.
        let last = log.latest_checkpoint().filter(|last| last.stopped && last.generation == generation);
        if let Some(last) = last.filter(|_| waiting.is_none() && clock.monotonic() >= PATIENCE) {
            let rows = Manifest::read(&store, &last.manifest_ref())?.waiting.iter().map(|rows| rows.rows).sum();
            if *waiting.insert(rows) > 0 {
                print_note(format!(
                    "at checkpoint {}, {} for the targets of its sinks",
                    last.epoch,
                    waiting_rows_text(rows)
                ));
            }
        }
        if clock.monotonic() >= arguments.timeout {
            let waited = humantime::format_duration(arguments.timeout);
            let help = if waiting > Some(0) {
                "it goes on writing the rows that wait; its own progress line and metrics show how many are left"
            } else {
                "is it still running? a run that has died leaves only its last checkpoint, and needs no stopping"
            };
            let error = Error::unavailable(format!("generation {generation} has not stopped within {waited}"));
            return Err(within(error).help(help));
        }
        std::thread::sleep(POLL_INTERVAL);
    };
    match (arguments.server.output, log.last_epoch()) {
        (Output::Json, epoch) => {
            print_data(json!({ "generation": generation, "status": stopped, "checkpoint": epoch }))?;
        }
        (Output::Text, Some(epoch)) => {
            print_line(format!("generation {generation} has {stopped} with checkpoint {epoch}"))?;
        }
        (Output::Text, None) => print_line(format!("generation {generation} has {stopped} without a checkpoint"))?,
    }
    match &arguments.savepoint {
        Some(name) => print_line(describe(&keep(&store, &mut log, name)?)),
        None => Ok(()),
    }
}

/// Keeps the newest checkpoint as a savepoint. A name without a file is that of a pipeline on a server.
pub fn save(arguments: &SavepointArguments, connectors: &dyn Connectors) -> Result<()> {
    let SavepointArguments { definition, name, server } = arguments;
    let saved = match server.pipeline_named(&definition.file, &definition.set)? {
        Some((client, pipeline)) => client.put(&["pipelines", &pipeline, "savepoints", name])?,
        None => {
            let (store, mut log) = definition.stored(&definition.planned_to_manage(connectors)?)?;
            keep(&store, &mut log, name)?
        }
    };
    match server.output {
        Output::Text => print_line(describe(&saved)),
        Output::Json => print_data(json!(saved)),
    }
}

fn keep(store: &Store, log: &mut Log, name: &str) -> Result<Savepoint> {
    let (checkpoint, place) = savepoint::save_newest(store, log, name)?;
    Ok(Savepoint { name: name.to_owned(), checkpoint, place })
}

fn describe(Savepoint { name, checkpoint, place }: &Savepoint) -> String {
    format!("savepoint {name}: checkpoint {checkpoint}, in {place}")
}

/// Polls for requests and stops the run by `run_control`, until `over` returns true. Called on a dedicated thread.
pub fn listen(store: &Store, run_control: &Arc<RunControl>, over: &dyn Fn() -> bool) {
    let intervals = if store.is_local() { 1 } else { BUCKET_INTERVALS };
    for interval in (0..intervals).cycle().take_while(|_| !over()) {
        std::thread::sleep(POLL_INTERVAL);
        if interval > 0 {
            continue;
        }
        let generation = run_control.generation();
        // if the store does not respond now, the next poll may succeed
        let found = (generation > 0).then(|| StopRequest::find(store, generation));
        let Some(Ok(Some(request))) = found else { continue };
        if RequestedRepairs::is_restart(store, generation) {
            return run_control.stop_to_replan(restart_for_repair());
        }
        match request.drain {
            true => run_control.drain(),
            false => run_control.stop(),
        }
        tracing::info!("stopping, because `highwater stop` asks for it");
        return;
    }
}
