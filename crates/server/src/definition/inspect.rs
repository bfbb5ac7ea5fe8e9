//! Plans and previews definitions in a child process, so that a panic or a huge plan ends that process and not the server.

use super::connections::Connections;
use super::files::SentFiles;
use super::ordered_start::OrderedStart;
use super::preview::{Preview, PreviewLimits};
use super::upgrade::DryRun;
use crate::child::{ChildEnvironment, ExitReport};
use crate::cluster::record::FirstStart;
use crate::cluster::record::{Definition, Name};
use crate::cluster::state::find_pipeline;
use crate::model::footprint::Footprint;
use crate::node::{Server, program, settings};
use crate::problem::Problem;
use crate::shared_views::Sharing;
use highwater_checkpoint::shared_views::Upstreams;
use highwater_core::access::Policy;
use highwater_core::bundle::Bundle;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::private;
use highwater_plan::shared_views::{ViewRead, ViewShapes};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;
use utoipa::ToSchema;

/// Timeout of the child process, beyond the time for which a preview reads.
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The time for loading the Python of a definition, which may read large models.
const LOAD_TIMEOUT: Duration = Duration::from_secs(600);

/// The time for trying all tables of a definition, whose servers may not answer.
const CONNECTIONS_TIMEOUT: Duration = Duration::from_secs(300);

/// A definition with everything that its plan depends on.
#[derive(Clone)]
pub(crate) struct Draft {
    pub text: String,
    /// See [`Definition::language`]. A process gets the draft only once it is [migrated](Draft::migrated).
    pub language: u32,
    /// Name of its file, without a folder.
    pub file: String,
    /// Base folder for paths of functions and included definitions.
    pub folder: PathBuf,
    /// Base folder for relative paths of tables.
    pub directory: PathBuf,
    pub settings: BTreeMap<String, String>,
    /// Files that are read in place of those on the disk.
    pub files: Bundle,
    /// The checksum of its Python project.
    pub project: Option<String>,
    /// The views of other pipelines that it may read.
    pub upstream_views: ViewShapes,
}

/// Output format of EXPLAIN
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum PlanFormat {
    /// A tree from the sinks down
    #[default]
    Text,
    /// Machine-readable JSON
    Json,
    /// A Mermaid flowchart
    Mermaid,
}

impl PlanFormat {
    /// The value of `--format`.
    pub fn name(self) -> &'static str {
        match self {
            PlanFormat::Text => "text",
            PlanFormat::Json => "json",
            PlanFormat::Mermaid => "mermaid",
        }
    }
}

/// Metadata of a definition, from the process that planned it.
#[derive(Debug, Serialize, Deserialize)]
pub struct Inspection {
    /// The name that the definition gives its pipeline.
    pub name: Option<String>,
    /// Location of the checkpoint store.
    pub store: Option<String>,
    /// Tables whose bad rows may be left out.
    pub tolerant: Vec<String>,
    /// True if the definition uses the development broker.
    pub embedded_broker: bool,
    /// True if the definition has no table in a local file.
    #[serde(rename = "anywhere")]
    pub portable: bool,
    /// The setting `memory_limit`, in bytes.
    pub memory_limit: Option<u64>,
    /// Its materialized views.
    #[serde(default)]
    pub views: ViewShapes,
    /// See [`Definition::view_reads`].
    #[serde(default)]
    pub view_reads: BTreeMap<String, ViewRead>,
    /// The plan as EXPLAIN prints it.
    pub explain: String,
    /// The included files, functions and descriptors that planning has read.
    pub files: SentFiles,
    /// True if the plan has code in Python, or requirements for it.
    #[serde(default)]
    pub uses_python: bool,
    /// True if the state of a step depends on a function in Python.
    #[serde(default)]
    pub keeps_python_results: bool,
    /// See [`Definition::sinks`].
    #[serde(default)]
    pub sinks: BTreeSet<String>,
    /// What it reads and writes.
    #[serde(default)]
    pub footprint: Footprint,
}

/// Refuses a text that cannot be an argument of a process.
pub(crate) fn expect_argument(text: &str) -> Result<()> {
    match text.contains('\0') {
        true => Err(Error::invalid(format!("{text:?} has a NUL character"))),
        false => Ok(()),
    }
}

impl Draft {
    /// This draft with the name and the store under which the server runs `definition` as pipeline `name`.
    pub(crate) fn placed(mut self, name: &Name, definition: &Definition) -> Draft {
        self.settings.insert("pipeline.name".to_owned(), definition.running_name(name).to_string());
        self.settings.insert("checkpoint_store".to_owned(), definition.store.clone());
        self
    }
}

/// A command of this program that is run on a draft.
pub(super) struct Job<'a> {
    /// The arguments before the draft's file.
    pub arguments: &'a [&'a str],
    /// Address of the development broker.
    pub broker: Option<&'a str>,
    /// True if it must have no side effects.
    pub read_only: bool,
    pub timeout: Duration,
}

impl<'a> Job<'a> {
    /// A command that only plans. That reads input, too, if a table declares no columns.
    pub(super) fn planning(arguments: &'a [&'a str]) -> Self {
        Job { arguments, broker: None, read_only: true, timeout: TIMEOUT }
    }
}

impl Server {
    /// A version of pipeline `name` as it was submitted; without `version` the present one.
    pub(crate) fn submitted(&self, name: &Name, version: Option<u64>) -> Result<(Definition, Draft)> {
        let (version, definition) = self.version_of(name, version)?;
        let draft = Draft {
            text: self.with_log(|log| log.definition(name, version))?,
            language: definition.language,
            file: definition.file.clone(),
            folder: self.folder(name, &definition, &definition.folder)?,
            directory: self.folder(name, &definition, &definition.directory)?,
            settings: definition.settings.clone(),
            files: self.kept_files(&definition.files)?,
            project: definition.project.clone(),
            upstream_views: definition.upstream_shapes(),
        };
        Ok((definition, draft))
    }

    /// The number and the metadata of a version of pipeline `name`; without `version` of the present one.
    pub(crate) fn version_of(&self, name: &Name, version: Option<u64>) -> Result<(u64, Definition)> {
        let state = self.state();
        let pipeline = find_pipeline(&state, name)?;
        let version = version.or(pipeline.spec.as_ref().map(|recorded| recorded.spec.version)).unwrap_or_default();
        let definition = pipeline.definition(version).cloned().ok_or_else(|| {
            Error::new(ErrorKind::NotFound, format!("pipeline '{name}' has no version {version}"))
                .help(format!("`highwater status {name}` lists its versions"))
        })?;
        Ok((version, definition))
    }

    /// Plans `draft`.
    pub(crate) fn inspect(&self, draft: &Draft) -> Result<Inspection> {
        self.inspect_as(draft, PlanFormat::Text)
    }

    /// Plans `draft`, which is the stored `definition` of pipeline `name`. Also returns the draft that was accepted: a
    /// stored one may be accepted only with the choices in the pipeline's checkpoint.
    pub(crate) fn inspect_stored(
        &self,
        name: &Name,
        definition: &Definition,
        draft: Draft,
    ) -> Result<(Inspection, Draft)> {
        match self.inspect(&draft) {
            Ok(found) => Ok((found, draft)),
            Err(error) if error.kind() == ErrorKind::Unavailable => Err(error),
            Err(_) => {
                let placed = draft.placed(name, definition);
                Ok((self.inspect(&placed)?, placed))
            }
        }
    }

    /// Plans `draft`, and has the plan explained in `format`.
    pub(crate) fn inspect_as(&self, draft: &Draft, format: PlanFormat) -> Result<Inspection> {
        let _span = tracing::debug_span!("plan", file = draft.file).entered();
        let arguments = ["inspect", "--default-store", &self.places.store, "--format", format.name()];
        self.ask_child(draft, &Job::planning(&arguments))
    }

    /// Checks the requirements of `draft` against this node's interpreter, and loads its code.
    pub(crate) fn load_python(&self, draft: &Draft) -> Result<()> {
        let arguments = ["load-python", "--default-store", &self.places.store];
        self.ask_child(draft, &Job { timeout: TIMEOUT + LOAD_TIMEOUT, ..Job::planning(&arguments) })
    }

    /// Compares `draft`, whose settings name pipeline and store, with the checkpoint that a start with `options` restores. `broker` is the
    /// address of the embedded one, if it uses that. A pipeline that `is_running` is stopped before that start.
    pub(crate) fn compare(
        &self,
        draft: &Draft,
        options: &FirstStart,
        is_running: bool,
        broker: Option<&str>,
    ) -> Result<DryRun> {
        let start = OrderedStart { first_start: options.clone(), saves_first: false }.argument();
        let mut arguments = vec!["compare", "--default-store", &self.places.store, &start];
        arguments.extend(is_running.then_some("--stops-first"));
        self.ask_child(draft, &Job { broker, ..Job::planning(&arguments) })
    }

    /// Runs `draft` on its live input within `limits`, without writing anything.
    pub(crate) fn preview(&self, draft: &Draft, limits: PreviewLimits) -> Result<Preview> {
        let broker = self.inspect(draft)?.embedded_broker.then(|| self.embedded_broker()).transpose()?;
        let (seconds, rows) = (limits.seconds.to_string(), limits.rows.to_string());
        let arguments = ["preview", "--default-store", &self.places.store, "--seconds", &seconds, "--rows", &rows];
        let timeout = TIMEOUT + Duration::from_secs(limits.seconds);
        self.ask_child(draft, &Job { broker: broker.as_deref(), timeout, ..Job::planning(&arguments) })
    }

    /// Tries what `draft`, whose settings name pipeline and store, needs of other systems.
    pub(crate) fn try_connections(&self, draft: &Draft) -> Result<Connections> {
        let arguments = ["try-connections", "--default-store", &self.places.store];
        let job = Job { timeout: CONNECTIONS_TIMEOUT, ..Job::planning(&arguments) };
        Ok(Connections { node: Some(self.me().node.name.to_string()), ..self.ask_child(draft, &job)? })
    }

    /// Runs `job` on `draft`, and returns the JSON that it prints, or its error.
    pub(super) fn ask_child<T: DeserializeOwned>(&self, draft: &Draft, job: &Job) -> Result<T> {
        let draft = draft.clone().migrated();
        let given = draft.settings.iter().flat_map(|(name, value)| [name, value]);
        given.chain([&draft.file]).try_for_each(|text| expect_argument(text))?;
        let notes = private::temporary_folder().map_err(cannot_run)?;
        // in a folder of its own, because the definition may have any name
        let (folder, bundle) = (notes.path().join("definition"), notes.path().join("files"));
        let path = folder.join(&draft.file);
        fs::create_dir(&folder).and_then(|()| fs::write(&path, &draft.text)).map_err(cannot_run)?;
        let project = draft.project.as_deref().map(|project| self.copy_project(project)).transpose()?;
        draft.files.write_to(&bundle, project.as_deref()).map_err(cannot_run)?;
        let mut command = program()?;
        command.args(job.arguments).arg(&path).args(settings(&draft.settings)).current_dir(&draft.directory);
        let store = Some(self.places.store.clone());
        let upstreams = Upstreams { shapes: draft.upstream_views.clone(), store, reader: None };
        Sharing::pass(upstreams, &self.places.directory, notes.path(), &mut command).map_err(cannot_run)?;
        let environment = ChildEnvironment {
            notes: notes.path().to_owned(),
            folder: Some(&draft.folder),
            bundle: Some(&bundle),
            broker: job.broker,
            policy: Some(&Policy { read_only: job.read_only, ..self.places.policy.clone() }),
            ..ChildEnvironment::default()
        };
        let output = self.output_of(command, &environment, job.timeout)?;
        let output =
            output.map_err(|problem| problem.renamed(&path.display().to_string(), &draft.file).into_error())?;
        serde_json::from_slice(&output)
            .map_err(|error| Error::internal(format!("`highwater {}` gives no answer: {error}", job.arguments[0])))
    }

    /// Runs `command` to its end, and returns what it prints, or the problem that it reports.
    pub(super) fn output_of(
        &self,
        mut command: Command,
        environment: &ChildEnvironment,
        timeout: Duration,
    ) -> Result<Result<Vec<u8>, Box<Problem>>> {
        let output = environment.notes.join("answer");
        environment.apply_to(&mut command)?;
        command.stdin(Stdio::null()).stderr(Stdio::null()).stdout(File::create(&output).map_err(cannot_run)?);
        let mut child = command.spawn().map_err(cannot_run)?;
        let started = self.clock.monotonic();
        let status = loop {
            match child.try_wait().map_err(cannot_run)? {
                Some(status) => break status,
                None if self.clock.monotonic().saturating_sub(started) > timeout => {
                    let _ = child.kill();
                    let _ = child.wait();
                    let waited = humantime::format_duration(timeout);
                    return Err(Error::invalid(format!("the work on the definition took more than {waited}")).help(
                        "do its brokers and services answer? `highwater run FILE` shows what it waits for; a diff can take fewer epochs",
                    ));
                }
                None => self.clock.sleep(POLL_INTERVAL),
            }
        };
        if status.success() {
            return fs::read(&output).map(Ok).map_err(cannot_run);
        }
        let crashed = || Error::invalid(format!("the process that plans the definition crashed: {status}"));
        ExitReport::take(&environment.notes).error.map(|problem| Err(Box::new(problem))).ok_or_else(crashed)
    }
}

pub(super) fn cannot_run(error: std::io::Error) -> Error {
    match error.kind() {
        std::io::ErrorKind::ArgumentListTooLong => {
            Error::invalid("the settings are too long").help("put them into the definition")
        }
        _ => Error::unavailable(format!("the definition cannot be planned: {error}")),
    }
}
