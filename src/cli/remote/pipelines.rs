//! Commands about pipelines of a server: `status`, `logs`, `start`, `rm`, `server audit`, and `stop` by name.

use super::accounts::tables_text;
use super::client::{Client, ServerArguments};
use super::effects::warn_of_outdated;
use crate::cli::local::run::progress::waiting_rows_text;
use crate::cli::local::tables::{Table, table};
use crate::cli::print_note;
use crate::cli::wrapping::fit_to_stdout;
use clap::Args;
use highwater_core::error::{Error, Result, report};
use highwater_core::time::{Clock, SystemClock};
use highwater_server::definition::start_options::StartOptions;
use highwater_server::definition::stored_state::Removed;
use highwater_server::diagnosis::why::{Cause, Detail, Health};
use highwater_server::model::accounts::TableAccount;
use highwater_server::model::audit::AuditEntry;
use highwater_server::model::history::History;
use highwater_server::model::live::Live;
use highwater_server::model::view::{Details, Status, Summary};
use highwater_server::problem::Problem;
use highwater_server::request::StopOptions;
use highwater_server::request::repair::{RepairReport, RepairRequest};
use reqwest::Method;
use serde::Serialize;
use serde_json::json;
use std::time::Duration;

/// Time for which `status` waits for the processes of a pipeline.
const LIVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval at which a stopping pipeline is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Interval at which a stop shows the rows that it waits for.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Time for which `rm --drop-state` waits until the pipeline has stopped.
const STOP_TIMEOUT: Duration = Duration::from_secs(120);

/// Arguments of `status` without a name, and of `server audit`.
#[derive(Debug, Args)]
pub struct ListArguments {
    #[command(flatten)]
    pub(super) server: ServerArguments,
}

/// Arguments of commands about one pipeline.
#[derive(Debug, Args)]
pub struct PipelineArguments {
    /// Name of the pipeline
    #[arg(value_name = "NAME")]
    pub name: String,
    #[command(flatten)]
    pub server: ServerArguments,
}

/// Arguments of `start`.
#[derive(Debug, Args)]
pub struct StartArguments {
    #[command(flatten)]
    pipeline: PipelineArguments,
    /// If it is running, stop it at a checkpoint first
    #[arg(long)]
    restart: bool,
    #[command(flatten)]
    first_start: StartOptions,
}

/// Arguments of `rm`.
#[derive(Debug, Args)]
pub struct RemoveArguments {
    #[command(flatten)]
    pipeline: PipelineArguments,
    /// Also remove its checkpoints and savepoints, and drop its replication slots
    #[arg(long)]
    drop_state: bool,
}

/// Arguments of `logs`.
#[derive(Debug, Args)]
pub struct LogArguments {
    /// Name of the pipeline
    #[arg(value_name = "NAME")]
    name: String,
    /// Keep printing new log lines
    #[arg(long, short)]
    follow: bool,
    /// Number of the attempt [default: the latest]
    #[arg(long, value_name = "N")]
    attempt: Option<u64>,
    /// Node whose log is shown, if the pipeline runs on several [default: the node of process 0]
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    #[command(flatten)]
    server: ServerArguments,
}

/// Prints the audit log.
pub fn audit(arguments: &ListArguments) -> Result<()> {
    let client = arguments.server.client()?;
    client.show(&client.get(&["audit"])?, |all: &Vec<AuditEntry>| {
        let mut table = table(["time", "by", "subject", "change"]);
        for AuditEntry { at, by, subject, change, .. } in all {
            table.add_row([seconds(at).as_str(), by.as_deref().unwrap_or("-"), subject, change]);
        }
        table.trim_fmt()
    })
}

/// The report of a change that was rolled back, if there is one.
fn rollback_text(summary: &Summary) -> Option<String> {
    summary.rollback.as_ref().map(|rollback| {
        error_report(&rollback.error, &format!("{}: {} was rolled back", summary.name, rollback.failed))
    })
}

/// `words: running for 3m, version 2`.
pub fn headline(summary: &Summary) -> String {
    let Summary { name, status, since_ms, version, nodes, .. } = summary;
    let since = match status {
        Status::Starting | Status::Stopping | Status::Restarting => String::new(),
        _ => format!(" for {}", short(*since_ms)),
    };
    let place = if *status == Status::Running { format!(" on {}", nodes.join(", ")) } else { String::new() };
    format!("{name}: {}{place}{since}, version {version}", status.text())
}

/// Formats a time in its greatest unit: `45s`, `3m`, `5h`, `12d`.
fn short(milliseconds: u64) -> String {
    match milliseconds / 1000 {
        seconds @ 0..60 => format!("{seconds}s"),
        seconds @ 60..3600 => format!("{}m", seconds / 60),
        seconds @ 3600..172_800 => format!("{}h", seconds / 3600),
        seconds => format!("{}d", seconds / 86_400),
    }
}

/// Lists the pipelines.
pub fn list(arguments: &ListArguments) -> Result<()> {
    let client = arguments.server.client()?;
    let all: Vec<Summary> = client.get(&["pipelines"])?;
    client.show(&all, |all| {
        if all.is_empty() {
            return "there are no pipelines: `highwater submit FILE` runs one".to_owned();
        }
        let paths: Vec<_> = all.iter().map(|summary| ["pipelines", &summary.name, "live"]).collect();
        let mut table = table(["pipeline", "status", "for", "version", "workers", "attempt", "node", "health"]);
        let mut notes = Vec::new();
        for (summary, live) in all.iter().zip(client.get_all::<Live>(&paths, LIVE_TIMEOUT)) {
            let causes = live.iter().flat_map(|live| &live.why).filter(|cause| {
                table_detail(cause).is_some()
                    || matches!(
                        cause.detail,
                        Some(Detail::Handover | Detail::Standby | Detail::Backlog | Detail::OtherCopy)
                    )
            });
            notes.extend(causes.map(|cause| fit_to_stdout(&format!("{}: {}", summary.name, cause.text))));
            let mut workers = match summary.processes {
                1 => summary.workers.to_string(),
                processes => format!("{processes} × {}", summary.workers),
            };
            workers.extend(summary.autoscale.map(|bounds| format!(" ({}..{})", bounds.min, bounds.max)));
            let attempt = summary.attempt.map_or_else(String::new, |attempt| attempt.to_string());
            let (status, since) = (summary.status.text().to_owned(), short(summary.since_ms));
            let (version, node) = (version_text(summary), summary.nodes.join(", "));
            table.add_row([summary.name.clone(), status, since, version, workers, attempt, node, health(live)]);
        }
        let failed = all.iter().filter(|summary| summary.status == Status::Failed);
        let failed = failed.filter_map(|of| Some(format!("\n\n{}", error_report(of.error.as_ref()?, &of.name))));
        let rolled_back = all.iter().filter_map(rollback_text).map(|text| format!("\n\n{text}"));
        let notes = notes.iter().map(|note| format!("\n\n{note}"));
        table.trim_fmt() + failed.chain(rolled_back).chain(notes).collect::<String>().trim_end()
    })?;
    warn_of_outdated(all.iter().map(|summary| (&summary.name, &summary.outdated_outputs)));
    Ok(())
}

/// The version of a pipeline, and during a handover the one that still runs: `4→5`.
fn version_text(summary: &Summary) -> String {
    match summary.follower.as_ref().map(|follower| follower.running_version) {
        Some(running) if running != summary.version => format!("{running}→{}", summary.version),
        _ => summary.version.to_string(),
    }
}

/// The verdict on a pipeline, or the name of the cause that makes it unhealthy.
fn health(live: Option<Live>) -> String {
    let Some(live) = live else { return Health::Unknown.text().to_owned() };
    let cause = live.why.iter().find(|cause| cause.health == Health::Unhealthy);
    let cause = cause.or_else(|| live.why.iter().find(|cause| table_detail(cause).is_some()));
    let Some(cause) = cause else { return live.health.text().to_owned() };
    // The causes of these details have names that would mislead.
    let detail = cause.detail.filter(|detail| matches!(detail, Detail::OtherCopy | Detail::SkippedRows));
    detail.or(table_detail(cause)).map_or(cause.cause.name(), Detail::name)
}

/// The detail of a cause that concerns only some tables.
fn table_detail(cause: &Cause) -> Option<Detail> {
    cause.detail.filter(|detail| matches!(detail, Detail::SetAside | Detail::Snapshotting | Detail::Repairing))
}

/// The error of pipeline `name` as the command line reports it.
fn error_report(problem: &Problem, name: &str) -> String {
    report(&problem.clone().into_error().within(name), crate::cli::colour()).trim_end().to_owned()
}

/// The output of `status NAME`.
#[derive(Serialize)]
struct Description<'a> {
    #[serde(flatten)]
    details: &'a Details,
    /// Empty unless a process runs the pipeline.
    tables: &'a [TableAccount],
}

/// Shows a pipeline with its rows and its history.
pub fn describe(arguments: &PipelineArguments) -> Result<()> {
    let client = arguments.server.client()?;
    let details: Details = client.get(&["pipelines", &arguments.name])?;
    // A pipeline must stay inspectable if its process hangs.
    let live = client.get_all::<Live>(&[["pipelines", &arguments.name, "live"]], LIVE_TIMEOUT).pop().flatten();
    let (attempt, tables) = live.map(|live| (live.attempt, live.tables)).unwrap_or_default();
    client.show(&Description { details: &details, tables: &tables }, |&Description { details, tables }| {
        let Details { summary, versions, attempts, checkpoint, savepoints, .. } = details;
        let mut parts = vec![headline(summary)];
        let checkpoint = checkpoint.map_or("no checkpoint yet".to_owned(), |epoch| format!("checkpoint {epoch}"));
        parts[0].push_str(&format!("\n{checkpoint}, in {}", folder_of(details)));
        if !savepoints.is_empty() {
            parts[0].push_str(&format!("\nsavepoints: {}", savepoints.join(", ")));
        }
        parts.extend(summary.error.as_ref().map(|error| error_report(error, &summary.name)));
        parts.extend(rollback_text(summary));
        parts.extend(summary.follower.as_ref().map(|follower| fit_to_stdout(&follower.text)));
        parts.extend(
            summary
                .restart_reason
                .as_ref()
                .map(|reason| fit_to_stdout(&format!("restarted without a handover: {reason}"))),
        );
        parts.extend(scaling_text(&client, summary));
        parts.extend(attempt.filter(|_| !tables.is_empty()).map(|attempt| tables_text(attempt, tables)));
        let mut attempt_table = table(["attempt", "version", "node", "started", "ran for", "how it ended"]);
        for attempt in attempts.iter().take(10) {
            let run_time =
                attempt.ended.as_ref().and_then(|ended| between(&attempt.started, ended)).unwrap_or_default();
            let was_followed = attempts.iter().any(|next| next.took_over && next.attempt == attempt.attempt + 1);
            let how = match (&attempt.how, &attempt.error) {
                (Some(how), Some(error)) if how == "failed" => format!("{how}: {}", error.detail),
                (Some(how), None) if how == "stopped" && was_followed => "handed over".to_owned(),
                (how, _) => how.clone().unwrap_or_default(),
            };
            let how =
                if was_followed && attempt.error.is_some() { format!("{how}; its follower took over") } else { how };
            let (number, version) = (attempt.attempt.to_string(), attempt.version.to_string());
            let node = attempt.node.clone().unwrap_or_default();
            attempt_table.add_row([number, version, node, seconds(&attempt.started), run_time, how]);
        }
        // a wrapped timestamp is hard to read; the error of an attempt may wrap
        attempt_table.keep_unwrapped(3);
        let mut defined = table(["version", "submitted", "file"]);
        for version in versions.iter().take(10) {
            let files: Vec<&str> =
                [&version.file].into_iter().chain(version.files.keys()).map(String::as_str).collect();
            defined.add_row([version.version.to_string(), seconds(&version.submitted), files.join(", ")]);
        }
        parts.extend([attempt_table, defined].iter().filter(|table| table.row_count() > 0).map(Table::trim_fmt));
        parts.join("\n\n")
    })?;
    warn_of_outdated([(&details.summary.name, &details.summary.outdated_outputs)]);
    Ok(())
}

/// The bounds of a pipeline that scales by load, and the reasons for its number of workers.
fn scaling_text(client: &Client, summary: &Summary) -> Option<String> {
    let bounds = summary.autoscale?;
    let mut text = format!("workers: {}, scaling from {} to {}", summary.workers, bounds.min, bounds.max);
    text.extend(summary.scaled.as_ref().map(|reason| format!("\nscaled because {reason}")));
    // Only the leader has the history, and a pipeline must stay inspectable without one.
    let history: Option<History> = client.get(&["pipelines", &summary.name, "history"]).ok();
    let held = history.and_then(|history| history.scaling_held);
    text.extend(held.map(|reason| format!("\noverloaded, but not scaling up: {reason}")));
    Some(text)
}

/// The time between two moments in RFC 3339.
fn between(from: &str, to: &str) -> Option<String> {
    let (from, to) = (humantime::parse_rfc3339(from).ok()?, humantime::parse_rfc3339(to).ok()?);
    Some(short(to.duration_since(from).ok()?.as_millis() as u64))
}

/// A time without fractions of a second.
pub fn seconds(time: &str) -> String {
    time.split('.').next().unwrap_or_default().replace('T', " ")
}

/// Prints the captured output of the pipeline.
pub fn logs(arguments: &LogArguments) -> Result<()> {
    let mut query = vec![("follow", arguments.follow.to_string())];
    query.extend(arguments.attempt.map(|attempt| ("attempt", attempt.to_string())));
    query.extend(arguments.node.clone().map(|node| ("node", node)));
    arguments.server.client()?.copy(&["pipelines", &arguments.name, "logs"], &query)
}

/// Starts a pipeline that does not run.
pub fn start(arguments: &StartArguments) -> Result<()> {
    if arguments.restart {
        if arguments.first_start != StartOptions::default() {
            let error =
                Error::invalid("a restart resumes from the latest checkpoint, and takes no options for checkpoints");
            return Err(error.help("stop the pipeline, and then start it with them"));
        }
        return restart(&arguments.pipeline);
    }
    let PipelineArguments { name, server } = &arguments.pipeline;
    let client = server.client()?;
    let summary: Summary = client.send(Method::POST, &["pipelines", name, "start"], &arguments.first_start)?;
    client.show(&summary, headline)
}

/// Asks for the repairs of `request`, or for their effects.
pub fn request_repair(client: &Client, name: &str, request: &RepairRequest) -> Result<RepairReport> {
    client.send(Method::POST, &["pipelines", name, "repairs"], request)
}

/// Stops a pipeline and starts it again.
fn restart(arguments: &PipelineArguments) -> Result<()> {
    let client = arguments.server.client()?;
    let summary: Summary = client.send(Method::POST, &["pipelines", &arguments.name, "restart"], &json!({}))?;
    client.show(&summary, headline)
}

/// Stops a pipeline and removes it from the server.
pub fn remove(arguments: &RemoveArguments) -> Result<()> {
    let PipelineArguments { name, server } = &arguments.pipeline;
    let client = server.client()?.patient();
    let details: Details = client.get(&["pipelines", name])?;
    let mut what_became_of_state = format!(
        "; its checkpoints stay in {}\nso does any replication slot: to drop both, submit it again and use `highwater rm {name} --drop-state`",
        folder_of(&details)
    );
    if arguments.drop_state {
        if !has_ended(&details.summary) {
            stop_and_wait(&client, name, &StopOptions::default(), STOP_TIMEOUT)?;
        }
        let Removed { removed } = client.delete(&["pipelines", name, "state"])?;
        what_became_of_state = removed.iter().map(|what| format!("\n{what} is removed")).collect();
    }
    let summary: Summary = client.delete(&["pipelines", name])?;
    client.show(&summary, |_| format!("{name} is removed{what_became_of_state}"))
}

/// The place of the pipeline's checkpoints.
fn folder_of(details: &Details) -> String {
    format!("{}/{}", details.store, details.stored_as.as_ref().unwrap_or(&details.summary.name))
}

fn has_ended(summary: &Summary) -> bool {
    matches!(summary.status, Status::Stopped | Status::Finished | Status::Failed)
}

/// Stops a pipeline, and waits until it has stopped.
pub fn stop(client: &Client, name: &str, options: &StopOptions, timeout: Duration) -> Result<()> {
    let details = stop_and_wait(client, name, options, timeout)?;
    if let Some(error) = details.summary.error.clone() {
        return Err(error.into_error().within(name));
    }
    client.show(&details, |details| {
        let with =
            details.checkpoint.map_or("without a checkpoint".to_owned(), |epoch| format!("with checkpoint {epoch}"));
        format!("{} has {} {with}", details.summary.name, details.summary.status.text())
    })
}

fn stop_and_wait(client: &Client, name: &str, options: &StopOptions, timeout: Duration) -> Result<Details> {
    let _: Summary = client.send(Method::POST, &["pipelines", name, "stop"], options)?;
    let clock = SystemClock::default();
    let mut next_note = PROGRESS_INTERVAL;
    let mut last_rows = 0;
    loop {
        let details: Details = client.get(&["pipelines", name])?;
        if has_ended(&details.summary) {
            return Ok(details);
        }
        if clock.monotonic() >= next_note {
            next_note = clock.monotonic() + PROGRESS_INTERVAL;
            let live = client.get_all::<Live>(&[["pipelines", name, "live"]], PROGRESS_INTERVAL).pop().flatten();
            let rows = live.and_then(|live| live.delivery).map_or(0, |delivery| delivery.waiting_rows);
            if rows > 0 && std::mem::replace(&mut last_rows, rows) != rows {
                print_note(format!("{name}: {} for the targets of its sinks", waiting_rows_text(rows)));
            }
        }
        if clock.monotonic() >= timeout {
            let waited = humantime::format_duration(timeout);
            return Err(Error::unavailable(format!("{name} has not stopped within {waited}"))
                .help(format!("it is still stopping: `highwater status {name}` shows the progress")));
        }
        clock.sleep(POLL_INTERVAL);
    }
}
