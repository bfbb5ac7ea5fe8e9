//! `highwater submit`: sends a definition with its files to a server, and may wait until it has a checkpoint.

use super::client::{Client, ServerArguments};
use super::effects::{
    dry_run_text, note_effects, note_idle_recompute, note_recomputed, print_wrapped, warn_of_outdated,
};
use super::pipelines::headline;
use super::project::{self, Scope};
use crate::cli::local::definition::{Definition, read};
use crate::cli::print_note;
use crate::project::manifest::Workers;
use crate::project::variables::project_of;
use clap::Args;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::{Clock, SystemClock};
use highwater_server::cluster::record::Autoscale;
use highwater_server::definition::connections::Connections;
use highwater_server::definition::diff::{Diff, DiffQuery};
use highwater_server::definition::files::encoded;
use highwater_server::definition::start_options::StartOptions;
use highwater_server::definition::submission::Submission;
use highwater_server::definition::upgrade::DryRun;
use highwater_server::model::live::Live;
use highwater_server::model::outputs::OutdatedOutput;
use highwater_server::model::view::{Details, Status, Summary};
use highwater_sql::{self as sql, Outline, Text, graph};
use reqwest::Method;
use serde::Serialize;
use std::path::Path;
use std::time::Duration;

/// Interval at which `--wait` polls the pipeline.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Time after the first checkpoint for which `--wait` waits for sinks that have no rows of the version yet.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(10);

/// Arguments of `submit`.
#[derive(Debug, Args)]
pub struct Arguments {
    #[command(flatten)]
    definition: Definition,
    /// Name of the pipeline on the server [default: the name in the definition, or the file's name]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Worker threads in each process, or a range such as 2..8 to scale by load [default: unchanged; 1 for a new pipeline]
    #[arg(long, short, value_name = "N", value_parser = Workers::parse)]
    workers: Option<Workers>,
    /// With a range of workers: add some after an overload of this length, and remove some after ten times as long [default: 3m]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    scale_after: Option<Duration>,
    /// Number of processes, which are placed on separate nodes if possible [default: unchanged; 1 for a new pipeline]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    processes: Option<u16>,
    /// Keep a copy of the pipeline on another node, which takes over after a failure [default: unchanged]
    #[arg(long)]
    standby: bool,
    /// Remove the pipeline's standby
    #[arg(long, conflicts_with = "standby")]
    no_standby: bool,
    /// Submit only if this is the pipeline's current version; 0 requires that the pipeline does not exist
    #[arg(long, value_name = "VERSION")]
    replaces: Option<u64>,
    #[command(flatten)]
    deployment: Deployment,
    #[command(flatten)]
    server: ServerArguments,
}

/// The options with which a version replaces the running one.
#[derive(Debug, Args)]
pub struct Deployment {
    /// Wait until this version has committed a checkpoint and its sinks have taken their first rows, or until it has failed
    #[arg(long, conflicts_with = "dry_run")]
    wait: bool,
    /// Timeout of --wait
    #[arg(long, value_name = "DURATION", default_value = "5m", requires = "wait", value_parser = humantime::parse_duration)]
    timeout: Duration,
    /// Report what would become of each view and sink, without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Stop the running version first, instead of keeping it until the new one has caught up
    #[arg(long)]
    restart: bool,
    /// Do not take a savepoint before changing a stateful pipeline
    #[arg(long, help_heading = "Checkpoints")]
    no_savepoint: bool,
    #[command(flatten)]
    pub(super) first_start: StartOptions,
}

/// The files that a submission has looked for on this machine.
#[derive(Default)]
pub struct LocalFiles {
    /// The paths in its Python project.
    project: Vec<String>,
    /// The files that the definition names, and that cannot be read.
    missing: Vec<String>,
}

/// The server's answer, with the list of the Python project for `--format json`.
#[derive(Serialize)]
struct Report<'a, T> {
    #[serde(flatten)]
    answer: &'a T,
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    project_files: &'a [String],
}

/// Submits a definition. It runs as it would with `highwater run` in this folder.
pub fn run(arguments: &Arguments) -> Result<()> {
    let (workers, autoscale) = match (arguments.workers, arguments.scale_after) {
        (Some(Workers::Between(min, max)), after) => {
            let seconds = after.map(|after| u32::try_from(after.as_secs()).unwrap_or(u32::MAX));
            (None, Some(Autoscale { min, max, after_seconds: seconds.unwrap_or(Autoscale::default_after_seconds()) }))
        }
        (_, Some(_)) => {
            return Err(Error::invalid("--scale-after needs a range of workers").help("pass one, as in --workers 2..8"));
        }
        (Some(Workers::Fixed(workers)), None) => (Some(workers), None),
        (None, None) => (None, None),
    };
    if let Some(note) = arguments.definition.flink_note() {
        print_note(format!("note: {note}"));
    }
    let client = arguments.server.client()?.patient();
    let (submission, local) = prepare(&client, &arguments.definition)?;
    let Arguments { replaces, processes, .. } = *arguments;
    let standby = (arguments.standby || arguments.no_standby).then_some(arguments.standby);
    let submission = Submission { replaces, standby, workers, autoscale, processes, ..submission };
    deploy(&client, arguments.name.as_deref(), submission, &arguments.deployment, &local)
}

/// Sends `submission` as pipeline `name`, and reports the outcome.
pub fn deploy(
    client: &Client,
    name: Option<&str>,
    submission: Submission,
    arguments: &Deployment,
    local: &LocalFiles,
) -> Result<()> {
    let LocalFiles { project: project_files, missing } = local;
    let options = arguments.first_start.clone();
    let undo = submission.first_start.undo;
    let goes_back = undo || options.from_savepoint.is_some();
    let submission = Submission {
        first_start: StartOptions { undo, ..options },
        no_savepoint: arguments.no_savepoint,
        restart: arguments.restart,
        ..submission
    };
    // the server looks for such a file on its own disk, and its error speaks of that
    let note_missing = |_: &Error| {
        missing.iter().for_each(|name| print_note(format!("note: '{name}' cannot be read here, so it was not sent")))
    };
    if arguments.dry_run {
        let name = name.map(|name| ("name", name.to_owned()));
        let effect: DryRun =
            client.send_with(Method::POST, &["dry-run"], name.as_slice(), &submission).inspect_err(note_missing)?;
        client.show(&Report { answer: &effect, project_files }, |_| dry_run_text(&effect))?;
        effect.warnings.iter().for_each(|warning| print_wrapped(&format!("warning: {warning}")));
        if effect.refusal.is_none() {
            warn_of_outdated([(&effect.name, &effect.outdated_outputs)]);
        }
        return effect.refusal.map_or(Ok(()), |refusal| Err(refusal.into_error()));
    }
    let mut summary: Summary = match name {
        Some(name) => {
            client.send_with(Method::PUT, &["pipelines", name], &[], &submission).inspect_err(note_missing)?
        }
        None => client.send_with(Method::POST, &["pipelines"], &[], &submission).inspect_err(note_missing)?,
    };
    summary.warnings.iter().for_each(|warning| print_wrapped(&format!("warning: {warning}")));
    if !missing.is_empty() {
        note_files_from_server(client, &summary, missing)?;
    }
    if goes_back {
        note_effects(&summary.effects);
    } else {
        note_recomputed(&summary.effects);
    }
    if arguments.first_start.recompute {
        note_idle_recompute(&summary.name, &summary.effects);
    }
    if arguments.wait {
        let running = wait(client, &summary, arguments.timeout).map_err(|error| advise_refill(error, &summary))?;
        // only the response to the submission names the results that age out
        let Summary { effects, outdated_outputs, warnings, .. } = summary;
        summary = Summary { effects, outdated_outputs, warnings, ..running };
    } else if let Some(note) =
        handover_note(&summary).filter(|_| summary.status == Status::Restarting && !arguments.restart)
    {
        print_wrapped(&note);
    }
    client.show(&Report { answer: &summary, project_files }, |_| headline(&summary))?;
    warn_of_outdated([(&summary.name, &summary.outdated_outputs)]);
    Ok(())
}

/// Puts a refill first among the remedies for the `error` of a `submitted` version, if it is about a table that needs one.
fn advise_refill(error: Error, submitted: &Summary) -> Error {
    let needs_refill = |output: &&OutdatedOutput| output.needs_refill && error.sink() == Some(&output.name);
    let Some(OutdatedOutput { name, .. }) = submitted.outdated_outputs.iter().find(needs_refill) else { return error };
    let refill = format!(
        "if its key has changed, repeat the command with --refill {name}, which also deletes the rows of other writers"
    );
    let help = Vec::from_iter([refill.as_str()].into_iter().chain(error.advice())).join("; or ");
    error.help(help)
}

/// Prints a note for each of the files that are `missing` on this machine, and that the server has read from its own disk instead.
fn note_files_from_server(client: &Client, submitted: &Summary, missing: &[String]) -> Result<()> {
    let details: Details = client.get(&["pipelines", &submitted.name])?;
    let version = details.versions.iter().find(|version| version.version == submitted.version);
    for name in missing.iter().filter(|name| version.is_some_and(|version| version.files.contains_key(*name))) {
        print_note(format!("note: '{name}' cannot be read here, so this version has the server's file of that name"));
    }
    Ok(())
}

/// Asks how `definition`, if it were submitted with `first_start`, would differ from the present version of pipeline `name`.
pub fn diff(
    client: &Client,
    name: &str,
    definition: &Definition,
    first_start: StartOptions,
    query: DiffQuery,
) -> Result<Diff> {
    let DiffQuery { from, until, examples } = query;
    let query =
        [("from", from), ("until", until.map(|until| until.to_string())), ("examples", Some(examples.to_string()))];
    let query: Vec<_> = query.into_iter().filter_map(|(name, value)| Some((name, value?))).collect();
    let submission = Submission { first_start, ..prepare(client, definition)?.0 };
    client.send_with(Method::POST, &["pipelines", name, "diff"], &query, &submission)
}

/// Asks the server to try what `definition` needs of other systems.
pub fn try_connections(client: &Client, definition: &Definition) -> Result<Connections> {
    client.post_without_timeout(&["connections"], &prepare(client, definition)?.0)
}

/// Uploads the Python project of a definition, and returns its submission without options.
fn prepare(client: &Client, Definition { file, set }: &Definition) -> Result<(Submission, LocalFiles)> {
    let (text, path) = (read(file)?, file.display().to_string());
    if let Some(project) = project_of(Text { name: &path, sql: &text })? {
        return Err(Error::invalid(format!(
            "{path} uses the variables of project '{}', which depend on the environment",
            project.name
        ))
        .help("preview it with `highwater plan`, and deploy it with `highwater apply`"));
    }
    let files_of = if graph::is_graph(&path) { graph::files_of } else { sql::files_of };
    let parts = files_of(Text { name: &path, sql: &text });
    let outline_of = if graph::is_graph(&path) { graph::outline } else { Outline::of_sql };
    let mut outline = outline_of(Text { name: &path, sql: &text });
    outline.options.extend(set.iter().map(|(name, value)| (name.to_lowercase(), value.clone())));
    let directory =
        std::env::current_dir().map_err(|error| Error::unavailable(format!("the current directory: {error}")))?;
    let is_input = file == Path::new("-");
    let folder = file.parent().filter(|_| !is_input).map(|folder| directory.join(folder));
    let name = file.file_name().filter(|_| !is_input).map(|name| name.to_string_lossy().into_owned());
    let (project, paths) =
        project::send(client, &outline, folder.as_deref().unwrap_or(&directory), Scope::File)?.unzip();
    let submission = Submission {
        project,
        definition: text,
        file: name.unwrap_or_else(|| "pipeline.sql".to_owned()),
        folder: folder.map(|folder| folder.display().to_string()),
        directory: Some(directory.display().to_string()),
        settings: set.iter().cloned().collect(),
        files: encoded(&parts.found),
        directory_optional: true,
        ..Submission::default()
    };
    Ok((submission, LocalFiles { project: paths.unwrap_or_default(), missing: parts.missing }))
}

/// The progress of a handover, or the reason why there is none.
fn handover_note(summary: &Summary) -> Option<String> {
    match &summary.follower {
        Some(follower) if !follower.standby => {
            (follower.phase.is_some() || follower.error.is_some()).then(|| format!("note: {}", follower.text))
        }
        _ => summary.restart_reason.as_ref().map(|reason| format!("note: the output pauses for a restart: {reason}")),
    }
}

/// The time until which `--wait` waits for the sinks of pipeline `name`, if they may still refuse the new version. It is the `timeout` while
/// one has rows to prove itself with, and otherwise the `deadline`. A process that does not answer may have failed on them.
fn end_of_wait_for_sinks(client: &Client, name: &str, deadline: Duration, timeout: Duration) -> Option<Duration> {
    let live = client.get::<Live>(&["pipelines", name, "live"]).ok()?;
    if live.awaits_first_rows {
        return Some(timeout);
    }
    (live.awaits_first_publish || live.steps.is_empty()).then_some(deadline)
}

/// Waits until the `submitted` version has committed and published a checkpoint of its own, and returns the pipeline as it is then.
pub fn wait(client: &Client, submitted: &Summary, timeout: Duration) -> Result<Summary> {
    let Summary { name, version, .. } = submitted;
    let clock = SystemClock::default();
    let mut reported = None;
    let mut last_note = None;
    let mut publish_deadline = None;
    loop {
        let Details { summary, attempts, checkpoint, .. } = client.get(&["pipelines", name])?;
        if let Some(rollback) = summary.rollback {
            return Err(rollback.error.into_error().within(format!("{name}: {} was rolled back", rollback.failed)));
        }
        if summary.version != *version {
            let message = format!("{name}: version {} has replaced version {version} meanwhile", summary.version);
            return Err(Error::new(ErrorKind::Fenced, message));
        }
        let note = handover_note(&summary).filter(|_| submitted.status != Status::Running);
        if let Some(text) = note.as_ref().filter(|_| note != last_note) {
            print_wrapped(text);
            last_note.clone_from(&note);
        }
        let has_committed = attempts.first().is_some_and(|newest| checkpoint > newest.after_checkpoint);
        match (summary.status, &summary.error) {
            (Status::Running, _) if has_committed => {
                let deadline = *publish_deadline.get_or_insert(timeout.min(clock.monotonic() + PUBLISH_TIMEOUT));
                let Some(end) = end_of_wait_for_sinks(client, name, deadline, timeout) else { return Ok(summary) };
                // A slow or unreachable target is no fault of the version.
                if clock.monotonic() >= end {
                    print_wrapped(&format!(
                        "note: a sink has not written the first checkpoint yet: `highwater status {name} --why` says what it waits for"
                    ));
                    return Ok(summary);
                }
                clock.sleep(POLL_INTERVAL);
                continue;
            }
            (Status::Finished, _) => return Ok(summary),
            (Status::Failed, Some(error)) => return Err(error.clone().into_error().within(name)),
            (Status::Stopped | Status::Failed, _) => {
                return Err(Error::new(ErrorKind::Fenced, format!("{name} was stopped meanwhile")));
            }
            _ => {}
        }
        let failed = attempts.iter().take_while(|attempt| Some(attempt.attempt) > submitted.attempt);
        let failed = failed.filter_map(|attempt| Some((attempt.attempt, attempt.error.clone()?))).next();
        if let Some((attempt, error)) = failed.as_ref().filter(|_| failed != reported) {
            print_note(format!("note: attempt {attempt} has failed, and the server tries again: {}", error.detail));
            reported.clone_from(&failed);
        }
        if clock.monotonic() >= timeout {
            let waited = humantime::format_duration(timeout);
            return Err(Error::unavailable(format!("{name}: version {version} has no checkpoint after {waited}"))
                .help(format!("the server keeps running it: `highwater status {name} --why` says what it waits for")));
        }
        clock.sleep(POLL_INTERVAL);
    }
}
