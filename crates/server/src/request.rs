//! Requests to the server: each is checked, and appended to the log as a new desired state.

mod collisions;
pub mod repair;
mod replacement;
mod stores;

use self::collisions::{refusal_for_readers, warn_of_readers};
use crate::cluster::record::{Definition, DesiredStatus, Event, FirstStart, Name, Request, Spec};
use crate::cluster::releases::too_old;
use crate::cluster::state::{State, find_pipeline};
use crate::definition::connections::Connections;
use crate::definition::files::checksums;
use crate::definition::inspect::{Draft, expect_argument};
use crate::definition::start_options::StartOptions;
use crate::definition::stored_state::newest_checkpoint;
use crate::definition::submission::Submission;
use crate::definition::upgrade::DryRun;
use crate::model::audit::Caller;
use crate::model::footprint::Footprint;
use crate::model::view::Summary;
use crate::model::writers::Verdict;
use crate::node::{Places, Server, local_path};
use crate::problem::Problem;
use highwater_checkpoint::log::{Log, Origin};
use highwater_checkpoint::savepoint::open_savepoint;
use highwater_checkpoint::seal::checksum;
use highwater_checkpoint::unnamed;
use highwater_core::access::resolve;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::Epoch;
use highwater_plan::shared_views::split_name;
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::path::Path;
use utoipa::ToSchema;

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
    /// True if the request has given the name, and not the definition or its file.
    is_named: bool,
    definition: Definition,
    /// The text with all files that it needs.
    draft: Draft,
    footprint: Footprint,
    first_start: Option<FirstStart>,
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
        let submission = Submission { assumed_views: None, ..submission };
        let accepted = self.accept(name, &submission)?;
        let Accepted { name, definition, draft, footprint, .. } = &accepted;
        // if the pipeline's store is unavailable or damaged, its attempts report that
        let checkpoint = newest_checkpoint(name, definition).unwrap_or_default();
        let mut compared = self.state();
        let mut warnings = self.expect_no_collision(&compared, &accepted, &submission, checkpoint)?;
        let DryRun { refusal, effects, outdated_outputs, restart_reason, .. } =
            self.effect(&accepted, &submission, checkpoint).unwrap_or_default();
        if let Some(refusal) = refusal {
            return Err(refusal.into_error());
        }

        self.keep_files(&draft.files)?;
        let version = self.version(name, &draft.text, definition)?;
        self.keep_footprint(name, version, footprint)?;
        let state = loop {
            // Another request, perhaps to another node, may have added a writer since the comparison.
            let is_outdated = Cell::new(false);
            let set_spec = |state: &State| {
                expect_version(state, name, submission.replaces)?;
                state.check_view_change(name, definition)?;
                is_outdated.set(state.present_versions() != compared.present_versions());
                if is_outdated.get() {
                    return Ok(None);
                }
                let spec = self.replacement(state, &accepted, &submission, version, checkpoint, restart_reason.clone());
                Ok(spec.map(|spec| Event::SetSpec { pipeline: name.clone(), spec, request: caller.request.clone() }))
            };
            let state = self.append_change(caller, set_spec)?;
            if !is_outdated.get() {
                break state;
            }
            compared = state;
            warnings = self.expect_no_collision(&compared, &accepted, &submission, checkpoint)?;
        };

        if submission.owner.is_none() {
            warnings.extend(warn_of_readers(&state, name, &effects));
        }
        Ok(Summary { effects, outdated_outputs, warnings, ..self.summary(&state, name, find_pipeline(&state, name)?) })
    }

    /// Refuses a submission that collides with a pipeline in `state`, and returns the warnings about one that does not.
    fn expect_no_collision(
        &self,
        state: &State,
        accepted: &Accepted,
        submission: &Submission,
        checkpoint: Option<Epoch>,
    ) -> Result<Vec<String>> {
        let has_state = checkpoint.is_some() || submission.first_start.from_savepoint.is_some();
        let Verdict { refusals, warnings } = self.collisions(state, accepted, submission, has_state)?;
        let first = refusals.into_iter().next();
        first.map_or(Ok(warnings), |refusal| Err(refusal.within(format!("pipeline '{}'", accepted.name))))
    }

    /// Tries what `submission` would need of other systems, with the rights that it would have on this node.
    pub fn check_connections(&self, name: Option<Name>, submission: &Submission) -> Result<Connections> {
        // a store that cannot be read is one of the findings
        let (name, definition, draft, _) =
            self.defined_with(name, submission, |stored_as| Ok(stored_as.unwrap_or_default()))?;
        self.try_connections(&draft.placed(&name, &definition))
    }

    /// The effect that [`Server::submit`] would have on the pipeline's state.
    pub fn dry_run(&self, name: Option<Name>, submission: &Submission) -> Result<DryRun> {
        let accepted = self.accept(name, submission)?;
        let checkpoint = newest_checkpoint(&accepted.name, &accepted.definition)?;
        let state = self.state();
        let mut warnings = self.expect_no_collision(&state, &accepted, submission, checkpoint)?;
        let dry_run =
            self.predict_handover(self.effect(&accepted, submission, checkpoint)?, &accepted, submission, checkpoint);
        if submission.owner.is_none() {
            warnings.extend(warn_of_readers(&state, &accepted.name, &dry_run.effects));
        }
        let views = accepted.definition.views.unwrap_or_default();
        Ok(DryRun { views, warnings, footprint: Some(accepted.footprint), ..dry_run })
    }

    /// Checks the definition, the start options and the expected version of `submission`.
    fn accept(&self, name: Option<Name>, submission: &Submission) -> Result<Accepted> {
        let joined = self.me().joined;
        if let Some(older) = self.state().nodes.values().find(|known| known.joined > joined && known.node.is_too_old())
        {
            return Err(too_old(&older.node.name));
        }

        let options = &submission.first_start;
        let mut first_start = options.kept()?;
        let is_named = name.is_some();
        let (name, mut definition, draft, footprint) = self.defined(name, submission)?;
        if !footprint.uses_directory {
            definition = same_from_elsewhere(&self.state(), &name, &definition).unwrap_or(definition);
        }
        expect_version(&self.state(), &name, submission.replaces)?;
        if submission.assumed_views.is_some() {
            self.state().check_view_kinds(&name, &definition)?;
        } else {
            self.state().check_view_change(&name, &definition)?;
        }
        self.expect_same_store(&name, &definition, submission)?;
        expect_savepoint(&name, &definition, &submission.first_start, &self.places)?;
        // Once there is a checkpoint the option has no effect, so it must not restart the pipeline either.
        if options.write_again && matches!(newest_checkpoint(&name, &definition), Ok(Some(_))) {
            first_start = StartOptions { write_again: false, ..options.clone() }.kept()?;
        }
        Ok(Accepted { name, is_named, definition, draft, footprint, first_start })
    }

    fn effect(&self, accepted: &Accepted, submission: &Submission, checkpoint: Option<Epoch>) -> Result<DryRun> {
        let Accepted { name, definition, draft, first_start, .. } = accepted;
        let state = self.state();
        let pending = state.pipelines.get(name).filter(|known| known.is_first_start(checkpoint));
        let inherited = || {
            let before = &pending?.spec.as_ref()?.spec;
            Some(before.first_start.as_ref()?.inherited(pending?.definition(before.version)?.is_same(definition)))
        };
        let options = first_start.clone().or_else(inherited).unwrap_or_default();
        if checkpoint.is_none() && options.from_savepoint.is_none() {
            return Ok(DryRun { name: name.to_string(), ..DryRun::default() });
        }
        let broker = definition.embedded_broker.then(|| self.embedded_broker()).transpose()?;
        let is_running = state.pipelines.get(name).is_some_and(|known| known.open().is_some());
        let mut effect =
            self.compare(&draft.clone().placed(name, definition), &options, is_running, broker.as_deref())?;
        effect.name = name.to_string();
        // The plan of a project deals with the readers itself.
        let is_chosen = options.recompute || options.undo || options.from_savepoint.is_some();
        if !is_chosen && submission.owner.is_none() && effect.refusal.is_none() {
            effect.refusal = refusal_for_readers(&state, name, &effect.replaced_views).as_ref().map(Problem::of);
        }
        Ok(effect)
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
        let repair = first_start.as_ref().and_then(FirstStart::describe_repairs);
        if let Some(options) = first_start.as_ref().filter(|_| repair.is_some()) {
            self.preview_repairs(name, options)?;
        }
        self.apply(name, change, first_start, repair, caller)
    }

    /// Appends the desired state after a `change` that has been checked. A start gets the options `first_start`, which bring the `repair`.
    fn apply(
        &self,
        name: &Name,
        change: &Change,
        first_start: Option<FirstStart>,
        repair: Option<String>,
        caller: &Caller,
    ) -> Result<()> {
        let set_spec = |state: &State| {
            let known = find_pipeline(state, name)?;
            let before = &known.spec.as_ref().expect("a listed pipeline has a desired state").spec;
            let before = before.persistent();
            let spec = match change {
                Change::Start(_) => {
                    let first_start = first_start.clone().or(before.first_start.clone());
                    Spec { state: DesiredStatus::Running, first_start, repair: repair.clone(), ..before.clone() }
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
                Change::Delete => {
                    state.check_view_removal(name)?;
                    Spec { state: DesiredStatus::Deleted, first_start: None, ..before.clone() }
                }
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

    /// Plans the submitted definition in a separate process. Returns the pipeline's name, the definition's metadata, its text with
    /// the files that planning has read, and its footprint.
    fn defined(&self, name: Option<Name>, submission: &Submission) -> Result<(Name, Definition, Draft, Footprint)> {
        self.defined_with(name, submission, |stored_as| stored_as)
    }

    /// As [`Server::defined`]. `settle` gets the outcome of looking for the pipeline's name in its store.
    fn defined_with(
        &self,
        name: Option<Name>,
        submission: &Submission,
        settle: fn(Result<Option<Name>>) -> Result<Option<Name>>,
    ) -> Result<(Name, Definition, Draft, Footprint)> {
        let mut draft = self.draft_of_submission(submission)?;
        // A pipeline's own name before one of its tables is ignored, like any unknown qualifier.
        let likely_name = name.as_ref().map_or_else(|| unnamed::name_from_file(&draft.file), Name::to_string);
        draft.upstream_views.retain(|view, _| split_name(view).0 != likely_name);

        let repeated = name.as_ref().and_then(|name| Some((name, self.repeated_version(name, &draft)?)));
        let (found, planned) = if let Some((name, stored)) = repeated {
            draft.language = stored.language;
            self.inspect_stored(name, &stored, draft.clone())?
        } else {
            (self.inspect(&draft)?, draft.clone())
        };
        // The process has seen the migrated files, but a version keeps those that were submitted.
        let submitted = std::mem::replace(&mut draft.files, self.received(&found.files)?);
        for (path, content) in submitted.0 {
            draft.files.0.entry(path).and_modify(|read| *read = content);
        }

        let name = match name {
            Some(name) => name,
            None => Name::new(&found.name.clone().unwrap_or_else(|| unnamed::name_from_file(&draft.file)))?,
        };
        let store = self.store_of(&name, &draft, found.store.as_deref(), &submission.first_start)?;
        if found.uses_python {
            self.load_python(&planned)?;
        }
        if let Some(project) = &draft.project {
            self.complete_project(project)?;
        }
        let definition = Definition {
            file: draft.file.clone(),
            blake3: checksum(draft.text.as_bytes()),
            language: draft.language,
            folder: draft.folder.display().to_string(),
            directory: draft.directory.display().to_string(),
            settings: draft.settings.clone(),
            stored_as: settle(self.other_stored_name(&name, &draft, found.name.as_deref(), &store))?,
            files: checksums(&draft.files),
            project: draft.project.clone(),
            keeps_python_results: draft.project.is_some() && found.keeps_python_results,
            store,
            sinks: found.sinks,
            views: Some(found.views),
            view_reads: found.view_reads,
            tolerant: found.tolerant,
            embedded_broker: found.embedded_broker,
            node: found.embedded_broker.then(|| self.me().node.name),
            portable: found.portable,
            memory_limit: found.memory_limit,
        };
        Ok((name, definition, draft, found.footprint))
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

/// The present definition of pipeline `name`, if `submitted` is no known version and differs from it only in its folders.
fn same_from_elsewhere(state: &State, name: &Name, submitted: &Definition) -> Option<Definition> {
    let known = find_pipeline(state, name).ok()?;
    let present = known.definition(known.spec.as_ref()?.spec.version)?;
    let moved =
        Definition { folder: present.folder.clone(), directory: present.directory.clone(), ..submitted.clone() };
    // A version with tables in files cannot start once its checkout is deleted.
    let can_start = present.portable || [&present.folder, &present.directory].iter().all(|it| Path::new(it).is_dir());
    let is_known = known.versions.values().any(|version| version.definition.is_same(submitted));
    (can_start && !is_known && present.is_same(&moved)).then(|| present.clone())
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

/// Refuses a savepoint that does not exist. Otherwise the pipeline would fail at each start until another one is given.
fn expect_savepoint(name: &Name, definition: &Definition, options: &StartOptions, places: &Places) -> Result<()> {
    let Some(place) = &options.from_savepoint else { return Ok(()) };
    expect_argument(place)?;
    let store = definition.open_store(name)?;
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
