//! `highwater apply`: carries out the plan of a project, one pipeline at a time, and undoes its changes if one fails (ADR 83).
//!
//! It holds no lock. Each submission names the version that it replaces, so of two commands that race, one stops. The server knows
//! all progress, so a command that was interrupted is simply repeated.

use super::client::{Client, Output};
use super::plan::model::{Action, PipelinePlan, PlanOptions, ProjectPlan};
use super::plan::{Places, text};
use super::rollback::resubmission;
use super::submit::{POLL_INTERVAL, wait};
use crate::cli::local::definition::read;
use crate::cli::{print_data, print_line, print_note};
use clap::Args;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::{Clock, SystemClock};
use highwater_server::definition::start_options::StartOptions;
use highwater_server::definition::submission::Submission;
use highwater_server::model::footprint::Deployed;
use highwater_server::model::view::{Details, Status, Summary};
use reqwest::Method;
use serde::Serialize;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Arguments of `apply`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// A plan that `highwater plan --out` has saved; it is refused if the project or the server has changed since
    #[arg(value_name = "FILE")]
    saved: Option<PathBuf>,
    #[command(flatten)]
    options: PlanOptions,
    /// Time for each pipeline to commit its first checkpoint
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = humantime::parse_duration)]
    timeout: Duration,
    /// Output format
    #[arg(long, value_enum, default_value_t = Output::Text)]
    format: Output,
    #[command(flatten)]
    places: Places,
}

/// Something that has happened to a pipeline.
#[derive(Serialize)]
struct Event {
    name: String,
    /// `created`, `changed`, `renamed`, `adopted`, `removed` or `rolled back`.
    outcome: &'static str,
    /// Its version afterwards; 0 if it is gone.
    version: u64,
}

/// A plan that is being carried out.
struct Rollout<'a> {
    client: &'a Client,
    arguments: &'a Arguments,
    /// The pipelines whose submissions the server has accepted, each with its new version.
    submitted: Vec<(&'a PipelinePlan, u64)>,
    events: Vec<Event>,
}

/// Makes the server match the project.
pub fn run(arguments: &Arguments) -> Result<()> {
    let saved = arguments.saved.as_deref().map(|file| read_saved(file, &arguments.options)).transpose()?;
    let options = saved.as_ref().map_or(&arguments.options, |saved| &saved.options);
    let (client, plan) = arguments.places.plan(options, false)?;
    saved.iter().try_for_each(|saved| expect_same(saved, &plan))?;
    if arguments.format == Output::Text {
        print_line(text::as_text(&plan))?;
    }

    let mut rollout = Rollout { client: &client, arguments, submitted: Vec::new(), events: Vec::new() };
    let outcome = plan.expect_no_refusal().and_then(|()| rollout.carry_out(&plan));
    if arguments.format == Output::Json {
        print_data(format!("{:#}", serde_json::json!({ "plan": plan, "events": rollout.events })))?;
    }
    outcome
}

fn read_saved(file: &Path, given: &PlanOptions) -> Result<ProjectPlan> {
    let saved: ProjectPlan = serde_json::from_str(&read(file)?).map_err(|error| {
        Error::invalid(format!("{} is not a saved plan: {error}", file.display()))
            .help("save one with `highwater plan --out FILE`")
    })?;
    let env = given.env.clone().or(saved.options.env.clone());
    let only_environment = PlanOptions { env: saved.options.env.clone(), ..PlanOptions::default() };
    if ![&saved.options, &only_environment].contains(&&PlanOptions { env, ..given.clone() }) {
        return Err(Error::invalid(format!("{} was planned with other flags", file.display()))
            .help("leave them out, because a saved plan has its own"));
    }
    Ok(saved)
}

/// Refuses the `saved` plan unless it equals the `present` one in all that decides what is done.
fn expect_same(saved: &ProjectPlan, present: &ProjectPlan) -> Result<()> {
    let difference = |name: &String| {
        let [old, new] = [saved, present].map(|plan| plan.pipelines.iter().find(|pipeline| pipeline.name == *name));
        let (Some(old), Some(new)) = (old, new) else { return Some(format!("pipeline '{name}' was added or removed")) };
        if old.version != new.version {
            Some(format!("pipeline '{name}' had version {}, and now has version {}", old.version, new.version))
        } else if old.digest != new.digest {
            Some(format!("pipeline '{name}' has changed in the project"))
        } else {
            let is_same =
                (old.action, &old.changes, old.stays_stopped) == (new.action, &new.changes, new.stays_stopped);
            (!is_same).then(|| format!("pipeline '{name}' has changed on the server"))
        }
    };
    let found = saved.pipelines.iter().chain(&present.pipelines).find_map(|pipeline| difference(&pipeline.name));
    found.map_or(Ok(()), |found| {
        Err(Error::new(ErrorKind::Fenced, format!("the saved plan is out of date: {found}"))
            .help("plan and review it again"))
    })
}

impl<'a> Rollout<'a> {
    fn carry_out(&mut self, plan: &'a ProjectPlan) -> Result<()> {
        for pipeline in &plan.pipelines {
            let Err(error) = self.apply(pipeline) else { continue };
            // Whoever else is deploying may rely on our changes, and a removal cannot spoil them.
            if pipeline.action == Action::Remove || self.is_overtaken(pipeline) {
                print_note("note: the changes so far stay; plan again to see what is left");
                return Err(error);
            }
            print_note("note: a pipeline has failed, so all changes are rolled back");
            for (changed, version) in std::mem::take(&mut self.submitted).into_iter().rev() {
                if let Err(error) = self.roll_back(changed, version) {
                    print_note(format!("warning: {} could not be rolled back: {error}", changed.name));
                }
            }
            return Err(error);
        }
        Ok(())
    }

    fn apply(&mut self, pipeline: &'a PipelinePlan) -> Result<()> {
        let name = pipeline.name.as_str();
        if pipeline.action == Action::Remove {
            let present = self.summary(name)?;
            if present.version != pipeline.version
                || Some(&present.owner) != pipeline.deployed.as_ref().map(|it| &it.summary.owner)
            {
                return Err(Error::new(
                    ErrorKind::Fenced,
                    format!("{name} has changed meanwhile, so it is not removed"),
                ));
            }
            self.client.delete::<Summary>(&["pipelines", name])?;
            return self.report(name, "removed", 0);
        }
        let Some(submission) = &pipeline.submission else {
            // An interrupted command may have left this version on its way, and its readers must not overtake it.
            let is_on_its_way = |it: &Summary| it.status == Status::Starting && it.rollback.is_none();
            let mut starting =
                pipeline.deployed.iter().filter(|it| pipeline.file.is_some() && is_on_its_way(&it.summary));
            return starting.try_for_each(|it| wait(self.client, &it.summary, self.arguments.timeout).map(drop));
        };

        let summary: Summary =
            self.client.send(Method::PUT, &["pipelines", name], submission).map_err(|error| error.within(name))?;
        self.submitted.push((pipeline, summary.version));
        if matches!(pipeline.action, Action::Create | Action::Change) && !pipeline.stays_stopped {
            wait(self.client, &summary, self.arguments.timeout)?;
            self.expect_no_rollback()?;
        }
        let outcome = match pipeline.action {
            Action::Create => "created",
            Action::Rename => "renamed",
            Action::Adopt => "adopted",
            Action::Change | Action::Remove | Action::Nothing => "changed",
        };
        self.report(name, outcome, summary.version)
    }

    /// Fails if the server has rolled back one of our changes. A sink that had no rows at its turn was still on probation.
    fn expect_no_rollback(&self) -> Result<()> {
        let is_ours = |it: &Summary| self.submitted.iter().any(|(pipeline, _)| pipeline.name == it.name);
        let all: Vec<Summary> = self.client.get(&["pipelines"])?;
        match all.into_iter().filter(is_ours).find_map(|it| Some((it.name, it.rollback?))) {
            Some((name, rollback)) => {
                Err(rollback.error.into_error().within(format!("{name}: {} was rolled back", rollback.failed)))
            }
            None => Ok(()),
        }
    }

    /// True if somebody else has given `pipeline` a version since it was planned.
    fn is_overtaken(&self, pipeline: &PipelinePlan) -> bool {
        let own = self.submitted.iter().find(|(known, _)| known.name == pipeline.name).map(|(_, version)| *version);
        let is_foreign = |present: Summary| present.version != pipeline.version && Some(present.version) != own;
        self.summary(&pipeline.name).is_ok_and(is_foreign)
    }

    /// Returns `pipeline` from our `version` to the one that it had, or removes it if it had none.
    fn roll_back(&mut self, pipeline: &PipelinePlan, version: u64) -> Result<()> {
        let name = pipeline.name.as_str();
        let present = self.summary(name)?;
        if present.version != version && present.version != pipeline.version {
            return Err(Error::new(ErrorKind::Fenced, format!("it has version {} meanwhile", present.version)));
        }
        let Some(Deployed { summary: earlier, version: stored, .. }) = &pipeline.deployed else {
            self.client.delete::<Summary>(&["pipelines", name])?;
            return self.report(name, "rolled back", 0);
        };

        // The server may have rolled it back already, and then shows the reason until the next submission.
        let resources = |it: &Summary| (it.version, it.workers, it.autoscale, it.processes, it.standby);
        let has_other_owner = earlier.owner.is_some() && earlier.owner != present.owner;
        if resources(&present) != resources(earlier) || has_other_owner {
            let undo = present.version != earlier.version && !pipeline.stays_stopped;
            let submission = Submission {
                first_start: StartOptions { undo, ..StartOptions::default() },
                replaces: Some(present.version),
                workers: Some(earlier.workers),
                autoscale: earlier.autoscale,
                processes: Some(earlier.processes),
                standby: Some(earlier.standby),
                owner: earlier.owner.clone(),
                keep_stopped: true,
                ..resubmission(self.client, name, stored)?
            };
            let summary: Summary = self.client.send(Method::PUT, &["pipelines", name], &submission)?;
            summary.outdated_outputs.iter().for_each(|output| print_note(format!("warning: {name}: {}", output.text)));
        }
        self.await_checkpoint(name)?;
        self.report(name, "rolled back", earlier.version)
    }

    /// Waits until the desired version of pipeline `name` has a checkpoint, unless it is not to run. Unlike [`wait`], this expects a rollback.
    fn await_checkpoint(&self, name: &str) -> Result<()> {
        let clock = SystemClock::default();
        loop {
            let Details { summary, attempts, checkpoint, .. } = self.client.get(&["pipelines", name])?;
            let has_committed = attempts.first().is_some_and(|newest| checkpoint > newest.after_checkpoint);
            match (summary.status, summary.error) {
                (Status::Running, _) if has_committed => return Ok(()),
                (Status::Stopping | Status::Stopped | Status::Finished, _) => return Ok(()),
                (Status::Failed, Some(error)) => return Err(error.into_error()),
                _ if clock.monotonic() > self.arguments.timeout => {
                    return Err(Error::unavailable(
                        "the earlier version has no checkpoint yet; the server keeps trying",
                    ));
                }
                _ => clock.sleep(POLL_INTERVAL),
            }
        }
    }

    fn summary(&self, name: &str) -> Result<Summary> {
        self.client.get::<Details>(&["pipelines", name]).map(|details| details.summary)
    }

    fn report(&mut self, name: &str, outcome: &'static str, version: u64) -> Result<()> {
        self.events.push(Event { name: name.to_owned(), outcome, version });
        match (self.arguments.format, version) {
            (Output::Json, _) => Ok(()),
            (Output::Text, 0) => print_line(format!("{name}: {outcome}; its state is kept")),
            (Output::Text, _) => print_line(format!("{name}: {outcome}, version {version}")),
        }
    }
}
