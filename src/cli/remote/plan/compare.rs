//! Compares each pipeline of a project with its namesake on the server, without regard to the other pipelines.

use super::desired::submission_of;
use super::model::{Action, PipelinePlan, PlanOptions, ProjectPlan};
use super::replaced_views::{ReplacedViews, has_failed_on_replaced_rows};
use crate::cli::remote::client::Client;
use crate::cli::remote::rollback::resubmission;
use crate::project::manifest::{Environment, Project};
use highwater_checkpoint::seal::checksum;
use highwater_checkpoint::shared_views::CANNOT_RETRACT;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_plan::shared_views::{ViewShapes, split_name};
use highwater_server::cluster::record::{Autoscale, Owner};
use highwater_server::definition::start_options::StartOptions;
use highwater_server::definition::submission::Submission;
use highwater_server::definition::upgrade::DryRun;
use highwater_server::model::footprint::{Dataset, Deployed};
use highwater_server::model::outputs::Effect;
use highwater_server::model::view::{Status, Summary};
use highwater_server::problem::Problem;
use reqwest::Method;
use std::collections::BTreeMap;
use std::path::Path;

/// The two sides of a plan.
pub(super) struct Comparison<'a> {
    pub client: &'a Client,
    pub project: &'a Project,
    pub environment: &'a Environment,
    pub options: &'a PlanOptions,
    /// True if changed pipelines get a sample of the rows that differ.
    pub with_rows: bool,
}

impl Comparison<'_> {
    /// The plan with its pipelines in the order of their names.
    pub fn plan(&self) -> Result<ProjectPlan> {
        let is_listed = |refill: &&String| {
            refill.split_once('.').is_some_and(|(name, _)| self.project.pipelines.contains_key(name))
        };
        if let Some(refill) = self.options.refill.iter().find(|refill| !is_listed(refill)) {
            return Err(Error::invalid(format!("'{refill}' is not a table of one of the project's pipelines"))
                .help("name the table to refill as PIPELINE.TABLE"));
        }

        let mut others: Vec<Deployed> = self.client.get(&["topology"])?;
        let mut pipelines = Vec::new();
        // The views that the changed pipelines will have.
        let mut views = BTreeMap::new();
        let mut replaced = ReplacedViews::default();
        for name in self.project.upstreams_first() {
            let pipeline = &self.project.pipelines[name];
            let deployed = others.iter().position(|other| other.summary.name == name).map(|index| others.remove(index));
            let mut plan = unchanged(name, deployed);
            plan.file = Some(pipeline.file.clone());
            match self.compare(&mut plan, &pipeline.file, &views, &replaced) {
                Ok(()) => {}
                // The mistakes of all pipelines are reported together. An outage would only repeat itself.
                Err(error) if matches!(error.kind(), ErrorKind::Invalid | ErrorKind::NotFound | ErrorKind::Data) => {
                    plan.action = if plan.deployed.is_some() { Action::Change } else { Action::Create };
                    plan.refuse(&error);
                }
                Err(error) => return Err(error.within(format!("pipeline '{name}'"))),
            }
            replaced.add(&plan);
            let planned = plan.dry_run.as_mut().map(|dry_run| std::mem::take(&mut dry_run.views));
            views.extend(planned.map(|planned| (name.to_owned(), planned)));
            pipelines.push(plan);
        }
        pipelines.sort_by(|one, other| one.name.cmp(&other.name));

        let (unlisted, others): (Vec<_>, Vec<_>) = others.into_iter().partition(|other| self.owns(&other.summary));
        for deployed in unlisted {
            let mut plan = unchanged(&deployed.summary.name.clone(), Some(deployed));
            if self.options.prune {
                plan.action = Action::Remove;
                plan.footprint = None;
                plan.changes.push("it stops, and its state is kept".to_owned());
            } else {
                plan.warnings.push("the project no longer lists it; pass --prune to remove it".to_owned());
            }
            pipelines.push(plan);
        }
        warn_of_foreign_readers(&mut pipelines, &others, &replaced);
        let environment = self.environment.name.clone();
        let options = PlanOptions { env: environment.clone(), ..self.options.clone() };
        Ok(ProjectPlan { project: self.project.name.clone(), environment, options, pipelines, others })
    }

    fn owns(&self, pipeline: &Summary) -> bool {
        let is_ours = |owner: &Owner| owner.project == self.project.name && owner.environment == self.environment.name;
        pipeline.owner.as_ref().is_some_and(is_ours)
    }

    /// Fills in the action for the pipeline in `file`.
    fn compare(
        &self,
        plan: &mut PipelinePlan,
        file: &str,
        views: &BTreeMap<String, ViewShapes>,
        replaced: &ReplacedViews,
    ) -> Result<()> {
        let (mut wanted, digest) = submission_of(self.client, self.project, self.environment, &plan.name, file)?;
        let resources = (wanted.workers, wanted.autoscale, wanted.processes, wanted.standby);
        let inputs = (&digest, &wanted.settings, &wanted.project, &wanted.directory, &wanted.owner, resources);
        plan.digest = checksum(serde_json::json!(inputs).to_string().as_bytes());
        wanted.replaces = Some(plan.version);
        wanted.assumed_views = Some(views.clone());
        wanted.first_start = self.options.start_of(&plan.name);
        let Some(deployed) = plan.deployed.clone() else {
            plan.action = Action::Create;
            let dry_run = self.dry_run(&plan.name, &wanted)?;
            // The other flags concern state, which a new pipeline has only if it was removed before.
            if dry_run.checkpoint.is_none() {
                wanted.first_start = StartOptions { write_again: self.options.write_again, ..StartOptions::default() };
            }
            self.record(plan, dry_run);
            plan.submission = Some(wanted);
            return Ok(());
        };

        // Its relative paths must keep their meaning, also if `submit` has deployed it from another directory.
        let uses_directory = deployed.footprint.as_ref().is_none_or(|footprint| footprint.uses_directory);
        if uses_directory && wanted.directory.is_none() {
            wanted.directory = Some(deployed.version.directory.clone());
            wanted.directory_optional = true;
        }
        // The server's digest decides. Ours only saves asking for it, and may come from another release.
        let is_deployed = |digest: &str| deployed.footprint.as_ref().is_some_and(|present| present.digest == digest);
        let dry_run = (!is_deployed(&digest)).then(|| self.dry_run(&plan.name, &wanted)).transpose()?;
        let planned = dry_run.as_ref().and_then(|dry_run| dry_run.footprint.as_ref());
        plan.changes = sentences([
            (planned.is_some_and(|planned| !is_deployed(&planned.digest)), "its definition changes"),
            (wanted.project != deployed.version.project, "its Python project changes"),
            (wanted.settings != deployed.version.settings, "its memory or its settings change"),
            (uses_directory && wanted.directory.as_ref() != Some(&deployed.version.directory), "its directory changes"),
        ]);
        let is_redefined = !plan.changes.is_empty();
        let still_reads = |_: &String| planned.is_none_or(|planned| replaced.read_by(planned).is_some());
        let replaced_view = deployed.footprint.as_ref().and_then(|present| replaced.read_by(present));
        let replaced_view = replaced_view.map(Dataset::label).filter(still_reads);
        // Its upstream was recomputed by an interrupted command, or outside the project.
        let has_failed_on_view = self.options.reprocess_readers && has_failed_on_replaced_rows(&deployed.summary);
        let replaced_view = replaced_view.or_else(|| has_failed_on_view.then(|| "a view that it reads".to_owned()));
        // Some outputs stay outdated whatever is done, and must not make every plan a change.
        let may_correct = self.options.recompute && !is_redefined && !deployed.summary.outdated_outputs.is_empty();
        let corrects = |it: DryRun| it.refusal.is_none() && it.effects.iter().any(|it| it.effect == Effect::Recomputed);
        let corrections = sentences([
            (may_correct && corrects(self.dry_run(&plan.name, &wanted)?), "its outdated results are recomputed"),
            (!wanted.first_start.refill.is_empty(), "a table is refilled"),
        ]);
        if !is_redefined {
            // The stored text is sent again, so that an edited comment makes no version.
            let first_start = if corrections.is_empty() { Default::default() } else { wanted.first_start.clone() };
            let Submission { workers, autoscale, processes, standby, owner, replaces, keep_stopped, .. } = wanted;
            let stored = resubmission(self.client, &plan.name, &deployed.version)?;
            wanted = Submission {
                workers,
                autoscale,
                processes,
                standby,
                owner,
                replaces,
                keep_stopped,
                first_start,
                assumed_views: Some(views.clone()),
                ..stored
            };
        }
        match &replaced_view {
            Some(view) => self.reprocess(plan, &mut wanted, view),
            None => plan.changes.extend(corrections),
        }
        plan.changes.extend(changes_of_resources(&deployed.summary, &wanted));

        if !plan.changes.is_empty() {
            plan.action = Action::Change;
            let dry_run = dry_run.filter(|_| is_redefined && replaced_view.is_none());
            let dry_run = dry_run.map_or_else(|| self.dry_run(&plan.name, &wanted), Ok)?;
            self.record(plan, dry_run);
        }
        if is_redefined && replaced_view.is_none() && self.with_rows && plan.refusals.is_empty() {
            match self.client.send(Method::POST, &["pipelines", &plan.name, "diff"], &wanted) {
                Ok(diff) => plan.rows = Some(diff),
                Err(error) => plan.warnings.push(format!("its rows cannot be compared: {error}")),
            }
        }
        self.compare_owner(plan, &deployed.summary, file, is_redefined);
        plan.submission = (plan.action != Action::Nothing).then_some(wanted);
        Ok(())
    }

    /// Plans to reprocess the pipeline, because it has read rows of `view` that are replaced.
    fn reprocess(&self, plan: &mut PipelinePlan, wanted: &mut Submission, view: &str) {
        if !self.options.reprocess_readers {
            let error = Error::invalid(format!(
                "it cannot take back the old rows of append-only {view}, which is computed again"
            ));
            plan.refuse(&error.help("pass --reprocess-readers to drop its state and compute its results again"));
        } else if !wanted.first_start.refill.is_empty() {
            let error = Error::invalid("its sinks cannot be refilled while it is reprocessed");
            plan.refuse(&error.help("apply this plan without --refill, then apply again with --refill"));
        }
        plan.warnings.retain(|warning| !warning.contains(CANNOT_RETRACT));
        plan.changes.push(format!("it reprocesses all its input, because {view} is computed again"));
        let written = plan.present_footprint().into_iter().flat_map(|present| &present.writes);
        let warnings = Vec::from_iter(written.map(|target| {
            format!(
                "{} keeps its rows: without a key it gets all rows again, and with one it may keep stale keys until \
                 --refill {}.{}",
                target.label(),
                plan.name,
                target.table
            )
        }));
        plan.warnings.extend(warnings);
        let accept_gap = self.options.accept_gap;
        wanted.first_start =
            StartOptions { reprocess: Some("beginning".to_owned()), accept_gap, ..StartOptions::default() };
    }

    /// Adds to `plan` that the `present` pipeline gets another owner or another `file`.
    fn compare_owner(&self, plan: &mut PipelinePlan, present: &Summary, file: &str, is_redefined: bool) {
        let action = match &present.owner {
            Some(owner) if self.owns(present) && owner.file == file => return,
            Some(owner) if self.owns(present) => {
                plan.changes.push(format!("its file was {}", owner.file));
                Action::Rename
            }
            other => {
                let origin = other.as_ref().map_or("no project".to_owned(), describe_owner);
                if (other.is_some() || is_redefined) && !self.options.adopt {
                    let error = Error::invalid(format!(
                        "the server has another pipeline '{}', which belongs to {origin}",
                        plan.name
                    ));
                    plan.refuse(&error.help("give this one another name, or pass --adopt to replace that one"));
                }
                plan.changes.push(format!("it is adopted, and has belonged to {origin}"));
                Action::Adopt
            }
        };
        if plan.action == Action::Nothing {
            plan.action = action;
        }
    }

    fn dry_run(&self, name: &str, submission: &Submission) -> Result<DryRun> {
        let answer = self.client.send_with(Method::POST, &["dry-run"], &[("name", name.to_owned())], submission);
        answer.map_err(|error| if error.excerpt().is_some() { in_project(&error, submission) } else { error })
    }

    fn record(&self, plan: &mut PipelinePlan, dry_run: DryRun) {
        plan.footprint.clone_from(&dry_run.footprint);
        plan.refusals.extend(dry_run.refusal.clone());
        for output in dry_run.outdated_outputs.iter().filter(|_| dry_run.refusal.is_none()) {
            let advice = if self.options.recompute { "" } else { "; --recompute corrects views and keyed sinks" };
            plan.warnings.push(format!("{}{advice}", output.text));
        }
        plan.dry_run = Some(dry_run);
    }
}

/// Names the readers of `replaced` views that the plan does not reprocess, because the project does not list them.
fn warn_of_foreign_readers(pipelines: &mut [PipelinePlan], others: &[Deployed], replaced: &ReplacedViews) {
    let unlisted = pipelines.iter().filter(|it| it.file.is_none() && it.action != Action::Remove);
    let readers = others.iter().chain(unlisted.filter_map(|it| it.deployed.as_ref()));
    let reads =
        readers.filter_map(|it| Some((it.summary.name.clone(), replaced.read_by(it.footprint.as_ref()?)?.clone())));
    for (reader, view) in Vec::from_iter(reads) {
        let warning = format!(
            "pipeline '{reader}' is not in this project, and will fail because it cannot take back the old rows of {}",
            view.label()
        );
        let upstream = pipelines.iter_mut().filter(|it| it.name == split_name(&view.name).0);
        upstream.for_each(|upstream| upstream.warnings.push(warning.clone()));
    }
}

/// The plan that leaves pipeline `name` as it is `deployed`.
fn unchanged(name: &str, deployed: Option<Deployed>) -> PipelinePlan {
    let mut plan = PipelinePlan { name: name.to_owned(), ..PipelinePlan::default() };
    if let Some(Deployed { summary, is_stopped, footprint, problem, .. }) = &deployed {
        plan.version = summary.version;
        plan.stays_stopped = *is_stopped;
        plan.footprint.clone_from(footprint);
        let failure = summary.error.iter().filter(|_| summary.status == Status::Failed);
        let advice =
            if has_failed_on_replaced_rows(summary) { "; pass --reprocess-readers to start it over" } else { "" };
        plan.warnings.extend(failure.map(|error| format!("it has failed: {}{advice}", error.detail)));
        plan.warnings
            .extend(problem.iter().map(|error| format!("its present version cannot be planned: {}", error.detail)));
    }
    PipelinePlan { deployed, ..plan }
}

/// `error` with the paths that the files of `submission` have in the project. The server knows only where it would run them.
fn in_project(error: &Error, submission: &Submission) -> Error {
    let own = Path::new(submission.owner.as_ref().map_or(&submission.file, |owner| &owner.file));
    let mut problem = Problem::of(error);
    for place in problem.place.iter_mut().chain(problem.also.iter_mut().filter_map(|other| other.place.as_mut())) {
        let included = submission.files.keys().filter(|name| Path::new(&place.file).ends_with(name));
        let name = included.max_by_key(|name| name.len()).unwrap_or(&place.file);
        place.file = own.with_file_name(name).display().to_string();
    }
    problem.into_error()
}

fn sentences<const N: usize>(candidates: [(bool, &str); N]) -> Vec<String> {
    candidates.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned()).collect()
}

fn changes_of_resources(present: &Summary, wanted: &Submission) -> Vec<String> {
    let workers = |fixed: u16, autoscale: Option<Autoscale>| {
        autoscale.map_or(fixed.to_string(), |Autoscale { min, max, .. }| format!("{min}..{max}"))
    };
    let pairs = [
        (
            "workers",
            workers(present.workers, present.autoscale),
            workers(wanted.workers.unwrap_or(1), wanted.autoscale),
        ),
        ("processes", present.processes.to_string(), wanted.processes.unwrap_or(1).to_string()),
        ("standby", present.standby.to_string(), wanted.standby.unwrap_or(false).to_string()),
    ];
    pairs
        .into_iter()
        .filter(|(_, old, new)| old != new)
        .map(|(what, old, new)| format!("{what}: {old} → {new}"))
        .collect()
}

fn describe_owner(Owner { project, environment, .. }: &Owner) -> String {
    environment.iter().fold(format!("project '{project}'"), |text, name| format!("environment '{name}' of {text}"))
}
