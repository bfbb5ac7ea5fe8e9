//! `highwater rollback`: submits an earlier version again, from the text and the files that the server has kept.

use super::client::{Client, ServerArguments};
use super::submit::{Deployment, LocalFiles, deploy};
use crate::cli::print_note;
use clap::Args;
use highwater_checkpoint::savepoint::parse_automatic_name;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_server::definition::files::SentFile;
use highwater_server::definition::start_options::StartOptions;
use highwater_server::definition::submission::Submission;
use highwater_server::model::view::{Details, Version};

/// Arguments of `rollback`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Name of the pipeline
    name: String,
    /// The version to return to [default: the earlier version that ran last, or that of a `before-change` savepoint]
    #[arg(long, value_name = "VERSION")]
    to: Option<u64>,
    #[command(flatten)]
    deployment: Deployment,
    #[command(flatten)]
    server: ServerArguments,
}

/// Makes an earlier version the current one, and undoes what the later ones have done, unless a flag chooses another way to start.
pub fn run(arguments: &Arguments) -> Result<()> {
    let name = arguments.name.as_str();
    let client = arguments.server.client()?.patient();
    // `Client::get` would escape the control characters in settings
    let details: Details = serde_json::from_str(&client.text(&["pipelines", name], &[])?)
        .map_err(|error| client.invalid_response(&error.to_string()))?;
    let current = details.summary.version;
    // The version with the next lower number may be one that was itself rolled back.
    let mut earlier = details.attempts.iter().map(|attempt| attempt.version).filter(|version| *version < current);
    let ran_last = earlier.find(|version| details.versions.iter().any(|known| known.version == *version));
    let to = arguments.to.or_else(|| version_of_savepoint(arguments, &details));
    let is_wanted = |known: &Version| to.or(ran_last).map_or(known.version < current, |to| known.version == to);
    let version = details.versions.into_iter().find(is_wanted).ok_or_else(|| {
        let wanted = to.map_or_else(|| format!("before {current}"), |to| to.to_string());
        Error::new(ErrorKind::NotFound, format!("pipeline '{name}' has no version {wanted}"))
            .help(format!("`highwater status {name}` lists its versions"))
    })?;
    print_note(format!("note: {name} goes back from version {current} to version {}", version.version));
    let chosen = arguments.deployment.first_start.clone();
    let undo = chosen.from_savepoint.is_none() && chosen.reprocess.is_none() && !chosen.from_now;
    let submission = Submission {
        first_start: StartOptions { undo, ..StartOptions::default() },
        replaces: Some(current),
        ..resubmission(&client, name, &version)?
    };
    deploy(&client, Some(name), submission, &arguments.deployment, &LocalFiles::default())
}

/// The submission of a `version` that the server has kept of pipeline `name`, without options.
pub(super) fn resubmission(client: &Client, name: &str, version: &Version) -> Result<Submission> {
    let Version { version, file, folder, directory, settings, files, project, .. } = version.clone();
    Ok(Submission {
        definition: client.text(&["pipelines", name, "definition"], &[("version", version.to_string())])?,
        file,
        folder: Some(folder),
        directory: Some(directory),
        settings,
        files: files.into_iter().map(|(path, checksum)| (path, SentFile::Blake3(checksum))).collect(),
        project,
        directory_optional: true,
        ..Submission::default()
    })
}

/// The version that ran until the change whose savepoint is to be restored. After a plain rollback, that is the current one.
fn version_of_savepoint(arguments: &Arguments, details: &Details) -> Option<u64> {
    let epoch = parse_automatic_name(arguments.deployment.first_start.from_savepoint.as_deref()?)?;
    details.attempts.iter().find(|attempt| attempt.after_checkpoint < Some(epoch)).map(|attempt| attempt.version)
}
