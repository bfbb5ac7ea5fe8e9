//! Definitions as clients send them, and the checks that turn them into drafts for planning.

use super::files::{SentFile, checksums};
use super::inspect::Draft;
use super::start_options::StartOptions;
use crate::cluster::record::{Autoscale, Definition, Name, Owner};
use crate::node::Server;
use crate::problem::Problem;
use highwater_checkpoint::seal::checksum;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_plan::shared_views::ViewShapes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use utoipa::ToSchema;

/// Numbers of workers and processes that a pipeline may have.
const WORKERS_MAX: u16 = 1024;

/// Each desired state repeats its owner, and the log keeps many of them.
const OWNER_BYTES_MAX: usize = 1024;

/// A definition to run
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Submission {
    /// The text: SQL, or an operator graph in YAML
    #[schema(
        example = "CREATE TABLE t (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '1'); SELECT n FROM t;"
    )]
    pub definition: String,
    /// Name of its file, for messages; one that ends in `.yaml` or `.yml` is an operator graph
    #[serde(default = "default_file")]
    #[schema(example = "words.sql")]
    pub file: String,
    /// The folder of the file, where it names functions and other definitions; else `directory`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub folder: Option<String>,
    /// The folder in which the pipeline runs, where relative paths of its tables begin; else that of the server
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub directory: Option<String>,
    /// Settings that replace those of the text
    #[serde(default)]
    pub settings: BTreeMap<String, String>,
    /// Included files, functions and descriptors, by their paths as the text has them. Others are read on the server
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub files: BTreeMap<String, SentFile>,
    /// The checksum of its Python project, from `POST /projects` or from an earlier version
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// The version that the pipeline must have now, 0 if there must be no such pipeline; else any
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<u64>,
    /// Worker threads of each process; as before if it is left out, at first 1
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 1024)]
    pub workers: Option<u16>,
    /// Scale by load. `workers` without it ends scaling; as before if both are left out
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub autoscale: Option<Autoscale>,
    /// Number of processes; as before if it is left out, at first 1
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 1024)]
    pub processes: Option<u16>,
    /// Options that apply until the pipeline has a checkpoint of its own
    #[serde(default)]
    pub first_start: StartOptions,
    /// Take no savepoint before a pipeline with state is changed
    #[serde(default)]
    pub no_savepoint: bool,
    /// Stop the running deployment first, instead of handing over
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restart: bool,
    /// Keep a follower on another node ready to take over; as before if it is left out, at first false
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby: Option<bool>,
    /// For a dry run or a diff within a project: the `views` of the pipelines that are submitted before this one, by pipeline.
    /// The caller then checks that readers keep their views and columns
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub assumed_views: Option<BTreeMap<String, ViewShapes>>,
    /// If `directory` does not exist on the server's machine, use the server's own for it and for `folder`
    #[serde(default)]
    pub directory_optional: bool,
    /// The project that the pipeline belongs to from now on; as before if it is left out
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<Owner>,
    /// If a user has stopped the pipeline, change its definition without starting it
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keep_stopped: bool,
}

fn default_file() -> String {
    "pipeline.sql".to_owned()
}

/// A definition to check or preview
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CheckRequest {
    /// The text
    #[schema(
        example = "CREATE TABLE t (n BIGINT) WITH ('connector' = 'datagen', 'number-of-rows' = '3'); SELECT n FROM t;"
    )]
    pub text: String,
    /// The folder from which it names functions and other files; else `directory`
    #[serde(default)]
    pub folder: Option<String>,
    /// The folder where relative paths of its tables begin; else that of the server
    #[serde(default)]
    pub directory: Option<String>,
    /// Settings that replace those of the text
    #[serde(default)]
    pub settings: BTreeMap<String, String>,
    /// Included files, functions and descriptors, by their paths as the text has them. Others are read on the server
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub files: BTreeMap<String, SentFile>,
    /// The checksum of its Python project, from `POST /projects` or from an earlier version
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// Language of the text
    #[serde(default)]
    pub kind: Language,
    /// As in a submission
    #[serde(default)]
    pub directory_optional: bool,
}

/// Language of a definition
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Language {
    /// SQL
    #[default]
    Sql,
    /// An operator graph
    Yaml,
}

/// Result of checking a definition
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct Checked {
    /// The mistakes, in the order of the text; empty if it can run
    pub problems: Vec<Problem>,
    /// The plan, as `highwater show plan` shows it; null if something is wrong
    pub explain: Option<String>,
}

impl Server {
    pub(crate) fn draft_of_submission(&self, submission: &Submission) -> Result<Draft> {
        let Submission { definition: text, file, folder, directory, settings, workers, processes, .. } = submission;
        let numbers = [("workers", workers), ("processes", processes)];
        if let Some((what, _)) =
            numbers.iter().find(|(_, number)| number.is_some_and(|n| !(1..=WORKERS_MAX).contains(&n)))
        {
            return Err(Error::invalid(format!("'{what}' must be from 1 to {WORKERS_MAX}")));
        }
        if let Some(Owner { project, environment, file }) = &submission.owner
            && project.len() + environment.as_ref().map_or(0, String::len) + file.len() > OWNER_BYTES_MAX
        {
            return Err(Error::invalid(format!("the texts in 'owner' must have at most {OWNER_BYTES_MAX} bytes")));
        }
        submission.autoscale.map_or(Ok(()), expect_bounds)?;
        if Path::new(file).file_name().is_none_or(|name| name != file.as_str()) || file.len() > 200 {
            return Err(Error::invalid(format!("'{file}' is not the name of a file"))
                .help("the request's field 'file' takes a name of up to 200 bytes, such as job.sql; its folder goes into the field 'folder'"));
        }
        let [directory, folder] = folders_on_server(directory.clone(), folder.clone(), submission.directory_optional)?;
        let files = self.received(&submission.files)?;
        Ok(Draft {
            text: text.clone(),
            language: Definition::LANGUAGE,
            file: file.clone(),
            folder,
            directory,
            settings: settings.clone(),
            files,
            project: submission.project.clone(),
            upstream_views: self.offered_views(text, submission.assumed_views.as_ref()),
        })
    }

    /// The version of pipeline `name` whose text, files and settings `draft` repeats, as that of a rollback does.
    pub(crate) fn repeated_version(&self, name: &Name, draft: &Draft) -> Option<Definition> {
        let text = checksum(draft.text.as_bytes());
        let files = checksums(&draft.files);
        let is_repeated = |stored: &&Definition| {
            (&stored.file, &stored.blake3, &stored.settings) == (&draft.file, &text, &draft.settings)
                && (&stored.files, &stored.project) == (&files, &draft.project)
        };
        let state = self.state();
        state.pipelines.get(name)?.versions.values().map(|version| &version.definition).rfind(is_repeated).cloned()
    }

    pub(crate) fn draft_of(&self, request: CheckRequest) -> Result<Draft> {
        let CheckRequest { text, folder, directory, settings, files, project, kind, directory_optional } = request;
        let file = match kind {
            Language::Sql => "pipeline.sql",
            Language::Yaml => "pipeline.yaml",
        };
        let [directory, folder] = folders_on_server(directory, folder, directory_optional)?;
        let (files, upstream_views) = (self.received(&files)?, self.offered_views(&text, None));
        let language = Definition::LANGUAGE;
        Ok(Draft { text, language, file: file.to_owned(), folder, directory, settings, files, project, upstream_views })
    }

    /// Plans a definition as [`Server::submit`] does, and returns its errors.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] for a wrong request; errors in the definition are in the response.
    pub fn check(&self, request: CheckRequest) -> Result<Checked> {
        match self.inspect(&self.draft_of(request)?) {
            Ok(found) => Ok(Checked { problems: Vec::new(), explain: Some(found.explain) }),
            Err(error) if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Internal) => Err(error),
            Err(error) => {
                let first_problem = |error: &Error| Problem { also: Vec::new(), ..Problem::of(error) };
                Ok(Checked { problems: error.each().map(first_problem).collect(), explain: None })
            }
        }
    }
}

fn expect_bounds(Autoscale { min, max, after_seconds }: Autoscale) -> Result<()> {
    if min == 0 || min > max || max > WORKERS_MAX {
        return Err(Error::invalid(format!("cannot scale from {min} to {max} workers"))
            .help(format!("both bounds are from 1 to {WORKERS_MAX}, and the lower one comes first")));
    }
    if !(15..=86_400).contains(&after_seconds) {
        return Err(Error::invalid(format!("cannot scale after {after_seconds} seconds"))
            .help("give a delay from 15 seconds to 24 hours"));
    }
    Ok(())
}

fn current_directory() -> Result<PathBuf> {
    std::env::current_dir().map_err(|error| Error::unavailable(format!("no directory to run in: {error}")))
}

/// The `directory` and the `folder` of a request. If they `are_optional`, the server's own stands for one that this machine lacks.
fn folders_on_server(directory: Option<String>, folder: Option<String>, are_optional: bool) -> Result<[PathBuf; 2]> {
    let is_usable = |path: &String| !are_optional || Path::new(path).is_dir();
    let folder = folder.filter(|folder| is_usable(folder) && directory.as_ref().is_none_or(is_usable));
    let directory = absolute("directory", directory.filter(is_usable), &current_directory()?)?;
    let folder = absolute("folder", folder, &directory)?;
    Ok([directory, folder])
}

/// The folder that a request calls `what`, or `preset`.
fn absolute(what: &str, folder: Option<String>, preset: &Path) -> Result<PathBuf> {
    let folder = folder.map_or_else(|| preset.to_owned(), PathBuf::from);
    match folder.is_absolute() && folder.is_dir() {
        true => Ok(folder),
        false => Err(Error::invalid(format!("'{what}' is {}, which is not a folder on the server", folder.display()))
            .help("give the folder's absolute path on the server's machine")),
    }
}
