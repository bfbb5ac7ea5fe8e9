//! Requests to the server: each is checked, and appended to the log as a new desired state.

mod replacement;

use crate::attempt::ending::store_of;
use crate::cluster::record::{Autoscale, Definition, DesiredStatus, Event, FirstStart, Name, Request, Spec};
use crate::cluster::state::{State, find_pipeline};
use crate::definition::files::{SentFile, checksums};
use crate::definition::inspect::{Draft, expect_argument};
use crate::definition::upgrade::DryRun;
use crate::model::audit::Caller;
use crate::model::view::Summary;
use crate::node::{Places, Server, local_path};
use crate::problem::Problem;
use highwater_checkpoint::log::{Log, Origin};
use highwater_checkpoint::savepoint::open_savepoint;
use highwater_checkpoint::seal::checksum;
use highwater_checkpoint::store::nonce;
use highwater_checkpoint::unnamed;
use highwater_core::access::resolve;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::Epoch;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use utoipa::ToSchema;

/// Numbers of workers and processes that a pipeline may have.
const WORKERS_MAX: u16 = 1024;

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
    /// If `directory` does not exist on the server's machine, use the server's own for it and for `folder`
    #[serde(default)]
    pub directory_optional: bool,
}

fn default_file() -> String {
    "pipeline.sql".to_owned()
}

/// Options that apply until the pipeline has a checkpoint of its own
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct StartOptions {
    /// Begin at this savepoint: its name, or the directory or URL to which it was moved
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from_savepoint: Option<String>,
    /// Drop all state and read the input again into the same tables: from `beginning`, or from a time in RFC 3339
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reprocess: Option<String>,
    /// The state of operators that the definition does not have any more may be dropped
    #[serde(default)]
    pub allow_dropped_state: bool,
    /// New queries begin with the rows to come: no table is read again for them
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub from_now: bool,
    /// Compute the steps again that hold rows of an older query, and correct their tables
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub recompute: bool,
    /// Input that is gone, such as records that a topic has deleted, may be left out
    #[serde(default)]
    pub accept_gap: bool,
    /// Records that a checkpoint has kept for a sink, and that its target refuses for good, may be left out
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skip_refused: bool,
    /// The pipeline may be taken over from another server
    #[serde(default)]
    pub take_over: bool,
}

/// Options of a stop
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct StopOptions {
    /// Close all windows first, as if the input had ended; the pipeline is then finished
    #[serde(default)]
    pub drain: bool,
    /// Keep the last checkpoint as a savepoint of this name
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub savepoint: Option<String>,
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
    /// The plan, as `highwater explain` shows it; null if something is wrong
    pub explain: Option<String>,
}

/// A change of a pipeline that the server has.
#[derive(Debug, Clone)]
pub enum Change {
    /// Start the pipeline unless it is running.
    Start(StartOptions),
    /// Stop the pipeline with a checkpoint, and start it again.
    Restart,
    /// Stop the pipeline.
    Stop(StopOptions),
    /// Stop and remove the pipeline; its checkpoints stay.
    Delete,
}

/// A submission that was checked, in the form that the log has.
struct Accepted {
    name: Name,
    definition: Definition,
    /// The text with all files that it needs.
    draft: Draft,
    first_start: Option<FirstStart>,
}

impl StartOptions {
    /// The options in their stored form; none if no option is set.
    fn kept(&self) -> Result<Option<FirstStart>> {
        if *self == StartOptions::default() {
            return Ok(None);
        }
        let StartOptions {
            from_savepoint,
            reprocess,
            allow_dropped_state,
            from_now,
            recompute,
            accept_gap,
            skip_refused,
            take_over,
        } = self.clone();
        if from_savepoint.is_some() && reprocess.is_some() {
            return Err(Error::invalid("a pipeline can start from a savepoint or read its input again, but not both"));
        }
        if recompute && (from_now || reprocess.is_some()) {
            return Err(Error::invalid("`recompute` cannot be given with `from_now` or `reprocess`"));
        }
        let reprocess =
            reprocess.map(|text| text.parse()).transpose().map_err(|reason: String| Error::invalid(reason))?;
        Ok(Some(FirstStart {
            key: nonce()?,
            from_savepoint,
            reprocess,
            allow_dropped_state,
            from_now,
            recompute,
            accept_gap,
            skip_refused,
            take_over,
        }))
    }
}

impl Server {
    /// Defines a pipeline, or a new version of it, and runs it. Its name is `name`, or the one that the definition gives it, or that of its
    /// file. A definition that runs already is left alone. Returns the pipeline as it is then.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] for a definition that `highwater check` refuses, with the same message.
    pub fn submit(&self, name: Option<Name>, submission: Submission, caller: &Caller) -> Result<Summary> {
        if let Some(name) = self.repeated(caller.request.as_ref())? {
            let state = self.state();
            return Ok(self.summary(&state, &name, find_pipeline(&state, &name)?));
        }
        let accepted = self.accept(name, &submission)?;
        let Accepted { name, definition, draft, .. } = &accepted;
        // if the pipeline's store is unavailable or damaged, its attempts report that
        let checkpoint = newest_checkpoint(name, definition).unwrap_or_default();
        let DryRun { refusal, effects, outdated_outputs, restart_reason, .. } =
            self.effect(&accepted, checkpoint).unwrap_or_default();
        if let Some(refusal) = refusal {
            return Err(refusal.into_error());
        }
        self.keep_files(&draft.files)?;
        let version = self.version(name, &draft.text, definition)?;
        let set_spec = |state: &State| {
            expect_version(state, name, submission.replaces)?;
            let spec = self.replacement(state, &accepted, &submission, version, checkpoint, restart_reason.clone());
            Ok(spec.map(|spec| Event::SetSpec { pipeline: name.clone(), spec, request: caller.request.clone() }))
        };
        let state = self.append_change(caller, set_spec)?;
        Ok(Summary { effects, outdated_outputs, ..self.summary(&state, name, find_pipeline(&state, name)?) })
    }

    /// The effect that [`Server::submit`] would have on the pipeline's state.
    pub fn dry_run(&self, name: Option<Name>, submission: &Submission) -> Result<DryRun> {
        let accepted = self.accept(name, submission)?;
        let checkpoint = newest_checkpoint(&accepted.name, &accepted.definition)?;
        self.predict_handover(self.effect(&accepted, checkpoint)?, &accepted, submission, checkpoint)
    }

    /// Checks the definition, the start options and the expected version of `submission`.
    fn accept(&self, name: Option<Name>, submission: &Submission) -> Result<Accepted> {
        let first_start = submission.first_start.kept()?;
        let (name, definition, draft) = self.defined(name, submission)?;
        expect_version(&self.state(), &name, submission.replaces)?;
        expect_savepoint(&name, &definition, &submission.first_start, &self.places)?;
        Ok(Accepted { name, definition, draft, first_start })
    }

    fn effect(&self, accepted: &Accepted, checkpoint: Option<Epoch>) -> Result<DryRun> {
        let Accepted { name, definition, draft, first_start } = accepted;
        let state = self.state();
        let pending = state.pipelines.get(name).filter(|known| known.is_first_start(checkpoint));
        let options =
            first_start.clone().or_else(|| pending?.spec.as_ref()?.spec.first_start.clone()).unwrap_or_default();
        if checkpoint.is_none() && options.from_savepoint.is_none() {
            return Ok(DryRun { name: name.to_string(), ..DryRun::default() });
        }
        let broker = definition.embedded_broker.then(|| self.embedded_broker()).transpose()?;
        let is_running = state.pipelines.get(name).is_some_and(|known| known.open().is_some());
        let mut effect =
            self.compare(&draft.clone().placed(name, definition), &options, is_running, broker.as_deref())?;
        effect.name = name.to_string();
        Ok(if options.reprocess.is_some() { effect.reprocessed() } else { effect })
    }

    /// Appends the desired state of pipeline `name` after `change`.
    ///
    /// # Errors
    /// [`ErrorKind::NotFound`] if there is no such pipeline, [`ErrorKind::Invalid`] if there is nothing to stop.
    pub fn change(&self, name: &Name, change: &Change, caller: &Caller) -> Result<()> {
        if self.repeated(caller.request.as_ref())?.is_some() {
            return Ok(());
        }
        let first_start = match change {
            Change::Start(options) => {
                let state = self.state();
                let known = find_pipeline(&state, name)?;
                let version = known.spec.as_ref().map_or(0, |recorded| recorded.spec.version);
                known
                    .definition(version)
                    .map_or(Ok(()), |definition| expect_savepoint(name, definition, options, &self.places))?;
                options.kept()?
            }
            _ => None,
        };
        let set_spec = |state: &State| {
            let known = find_pipeline(state, name)?;
            let before = &known.spec.as_ref().expect("a listed pipeline has a desired state").spec;
            let before = before.persistent();
            let spec = match change {
                Change::Start(_) => {
                    let first_start = first_start.clone().or(before.first_start.clone());
                    Spec { state: DesiredStatus::Running, first_start, ..before.clone() }
                }
                Change::Restart => Spec { state: DesiredStatus::Running, ..before.clone() },
                Change::Stop(_) if known.open().is_none() && !known.is_due() => {
                    let how =
                        known.last().and_then(|last| last.end.as_ref()).map_or("not begun", |end| end.2.how.text());
                    return Err(Error::invalid(format!("the pipeline does not run: it has {how}")));
                }
                Change::Stop(StopOptions { drain, savepoint }) => {
                    let state = if *drain { DesiredStatus::Drained } else { DesiredStatus::Stopped };
                    savepoint.as_deref().map_or(Ok(()), |name| Name::new(name).map(drop))?;
                    Spec { state, savepoint: savepoint.clone(), ..before.clone() }
                }
                Change::Delete => Spec { state: DesiredStatus::Deleted, first_start: None, ..before.clone() },
            };
            let changes = spec != before || matches!(change, Change::Restart) || known.open().is_none();
            let restarts = spec.state == DesiredStatus::Running && known.open().is_some();
            // A stop or restart that cuts a handover short keeps the savepoint and the rollback of its change.
            let is_pending = known.last().is_some_and(|last| !known.is_current(last));
            let upgrade = known.spec.as_ref().and_then(|recorded| recorded.spec.upgrade).filter(|_| is_pending);
            let spec = Spec { restart: restarts.then(|| replacement::REQUESTED.to_owned()), upgrade, ..spec };
            Ok(changes.then(|| Event::SetSpec { pipeline: name.clone(), spec, request: caller.request.clone() }))
        };
        self.append_change(caller, set_spec).map(drop)
    }

    /// The pipeline of `request`, if that was applied before.
    fn repeated(&self, request: Option<&Request>) -> Result<Option<Name>> {
        let state = self.state();
        let Some((request, (name, known))) = request.and_then(|request| Some((request, state.request(&request.key)?)))
        else {
            return Ok(None);
        };
        match known == request {
            true => Ok(Some(name.clone())),
            false => Err(Error::invalid(format!(
                "Idempotency-Key '{}' was already used for a different request",
                request.key
            ))
            .help("use a new key for each request, and the same key only for its retries")),
        }
    }

    /// Plans the submitted definition in a separate process. Returns the pipeline's name, the definition's metadata, and its text with
    /// the files that planning has read.
    fn defined(&self, name: Option<Name>, submission: &Submission) -> Result<(Name, Definition, Draft)> {
        let mut draft = self.draft_of_submission(submission)?;
        let found = self.inspect(&draft)?;
        draft.files = self.received(&found.files)?;
        let name = match name {
            Some(name) => name,
            None => Name::new(&found.name.clone().unwrap_or_else(|| unnamed::name_from_file(&draft.file)))?,
        };
        let store = match found.store {
            None => self.places.store.clone(),
            Some(url) if url.contains("://") => url,
            Some(path) => draft.directory.join(path).display().to_string(),
        };
        if let Some(path) = local_path(&store).filter(|path| Some(*path) != local_path(&self.places.store)) {
            // the pipeline writes into the folder of its name
            self.places
                .policy
                .check_file(&path.join(name.as_str()))
                .map_err(|error| error.about("setting 'checkpoint_store'"))?;
        }
        if found.uses_python {
            self.load_python(&draft)?;
        }
        let mut files = checksums(&draft.files);
        if let Some(project) = &draft.project
            && self.complete_project(project)?.chunks().any(|chunk| !files.values().any(|named| named == chunk))
        {
            files.insert(Definition::NEEDS_PROJECT.to_owned(), String::new());
        }
        let definition = Definition {
            file: draft.file.clone(),
            blake3: checksum(draft.text.as_bytes()),
            folder: draft.folder.display().to_string(),
            directory: draft.directory.display().to_string(),
            settings: draft.settings.clone(),
            stored_as: self.other_stored_name(&name, &draft, found.name.as_deref(), &store)?,
            files,
            project: draft.project.clone(),
            keeps_python_results: draft.project.is_some() && found.keeps_python_results,
            store,
            tolerant: found.tolerant,
            embedded_broker: found.embedded_broker,
            node: found.embedded_broker.then(|| self.me().node.name),
            portable: found.portable,
            memory_limit: found.memory_limit,
        };
        Ok((name, definition, draft))
    }

    /// The default name of `highwater run`, if pipeline `name` has its checkpoints under that in `store`. `declared` is the name that
    /// `draft` gives it.
    fn other_stored_name(
        &self,
        name: &Name,
        draft: &Draft,
        declared: Option<&str>,
        store: &str,
    ) -> Result<Option<Name>> {
        let before = self.version_of(name, None).ok().filter(|(_, before)| before.store == store);
        if let Some((_, before)) = before {
            return Ok(before.stored_as);
        }
        if declared.is_some() || name.as_str() != unnamed::name_from_file(&draft.file) || store == self.places.store {
            return Ok(None);
        }
        let folder = draft.folder.canonicalize().unwrap_or_else(|_| draft.folder.clone());
        let origin = Origin { file: draft.file.clone(), folder: folder.display().to_string(), named: false };
        unnamed::was_begun_by_run(store, &origin)?.then(|| Name::new(unnamed::DEFAULT_NAME)).transpose()
    }

    pub(crate) fn draft_of_submission(&self, submission: &Submission) -> Result<Draft> {
        let Submission { definition: text, file, folder, directory, settings, workers, processes, .. } = submission;
        let numbers = [("workers", workers), ("processes", processes)];
        if let Some((what, _)) =
            numbers.iter().find(|(_, number)| number.is_some_and(|n| !(1..=WORKERS_MAX).contains(&n)))
        {
            return Err(Error::invalid(format!("'{what}' must be from 1 to {WORKERS_MAX}")));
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
            file: file.clone(),
            folder,
            directory,
            settings: settings.clone(),
            files,
            project: submission.project.clone(),
        })
    }

    pub(crate) fn draft_of(&self, request: CheckRequest) -> Result<Draft> {
        let CheckRequest { text, folder, directory, settings, files, project, kind, directory_optional } = request;
        let file = match kind {
            Language::Sql => "pipeline.sql",
            Language::Yaml => "pipeline.yaml",
        };
        let [directory, folder] = folders_on_server(directory, folder, directory_optional)?;
        Ok(Draft { text, file: file.to_owned(), folder, directory, settings, files: self.received(&files)?, project })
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

    /// The version of `definition`: an old one if the pipeline had the very same before, else a new one.
    fn version(&self, name: &Name, text: &str, definition: &Definition) -> Result<u64> {
        self.with_log(|log| {
            loop {
                let state = log.state();
                let versions = state.pipelines.get(name).map(|known| &known.versions);
                let same =
                    versions.and_then(|all| all.iter().rev().find(|(_, known)| known.definition.is_same(definition)));
                if let Some((version, _)) = same {
                    return Ok(*version);
                }
                let mut next = versions.and_then(|all| all.last_key_value()).map_or(0, |(version, _)| *version) + 1;
                // a text without its record was left by a server that died between the two
                while !log.keep_definition(name, next, text)? {
                    next += 1;
                }
                let define = |state: &State| {
                    let known = state.pipelines.get(name).and_then(|known| known.versions.last_key_value());
                    let define =
                        || Event::Define { pipeline: name.clone(), version: next, definition: definition.clone() };
                    Ok(known.is_none_or(|(version, _)| *version < next).then(define))
                };
                if log.append(self.clock.wall(), define)?.is_some() {
                    return Ok(next);
                }
            }
        })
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

/// Refuses a submission that `replaces` another version than pipeline `name` has. 0 stands for no pipeline.
fn expect_version(state: &State, name: &Name, replaces: Option<u64>) -> Result<()> {
    let listed = state.pipelines.get(name).filter(|known| known.is_listed());
    let present = listed.and_then(|known| known.spec.as_ref()).map_or(0, |recorded| recorded.spec.version);
    let (message, advice) = match replaces.filter(|replaced| *replaced != present) {
        None => return Ok(()),
        Some(0) => (format!("there is a pipeline '{name}' already"), "choose another name, or change that pipeline"),
        Some(_) if present == 0 => (format!("there is no pipeline '{name}' to replace"), "submit it as a new pipeline"),
        Some(replaced) => (
            format!("pipeline '{name}' has version {present}, and this submission replaces version {replaced}"),
            "read the present definition, and make your change in that",
        ),
    };
    Err(Error::new(ErrorKind::Fenced, message).help(advice))
}

pub(crate) fn newest_checkpoint(name: &Name, definition: &Definition) -> Result<Option<Epoch>> {
    // opening a store would create its directory
    if local_path(&definition.store).is_some_and(|path| !path.join(definition.running_name(name).as_str()).exists()) {
        return Ok(None);
    }
    Ok(Log::read(&store_of(name, definition)?)?.last_epoch())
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
            .help("give its whole path on the server's machine")),
    }
}

/// Refuses a savepoint that does not exist. Otherwise the pipeline would fail at each start until another one is given.
fn expect_savepoint(name: &Name, definition: &Definition, options: &StartOptions, places: &Places) -> Result<()> {
    let Some(place) = &options.from_savepoint else { return Ok(()) };
    expect_argument(place)?;
    let store = store_of(name, definition)?;
    let is_own = Name::new(place).is_ok() && Log::read(&store)?.savepoints().any(|(_, known, ..)| known == place);
    if let Some(path) = local_path(place).filter(|_| !is_own).map(|path| Path::new(&definition.directory).join(path)) {
        // savepoints of other pipelines are in the server's store
        let in_store = local_path(&places.store).and_then(|store| resolve(store).ok()).zip(resolve(&path).ok());
        let is_misspelt_name = Name::new(place).is_ok() && !path.exists();
        if !is_misspelt_name && !in_store.is_some_and(|(store, path)| path.starts_with(store)) {
            places.policy.check_file(&path).map_err(|error| error.about("savepoint"))?;
        }
    }
    // the pipeline runs in this directory, and the server elsewhere
    let resolved = Path::new(&definition.directory).join(place);
    let found = match open_savepoint(place, &store) {
        Err(_) if resolved.is_dir() => open_savepoint(&resolved.display().to_string(), &store),
        found => found,
    };
    found.map(drop)
}
