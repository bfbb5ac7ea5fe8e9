//! The outcome of comparing a plan with its checkpoint: the part of a [`Start`](crate::Start) that concerns state and backfills.

use super::empty_targets::EmptyTarget;
use super::inexact::InexactOutput;
use super::roles::{Backfill, holds_rows};
use super::verdict::{Caveat, Past, Refusal, Verdict};
use crate::captions::describe_steps;
use crate::comparison::Comparison;
use highwater_checkpoint::decide::{Match, Verdict as Fit};
use highwater_checkpoint::manifest::Manifest;
use highwater_checkpoint::object::SectionKind;
use highwater_connector::Context;
use highwater_core::error::{Error, Result};
use highwater_plan::{Action, Plan, StepId};
use std::collections::{BTreeMap, BTreeSet};
use tracing::{debug, info, warn};

/// The way in which a plan starts from a checkpoint: what is restored, what is backfilled from where, and what is refused.
#[derive(Default)]
pub struct Decision {
    /// The steps with state, of the plan and of the checkpoint. A step that is computed again takes no state.
    pub matches: Vec<Match>,
    /// Descriptions of the state that is lost.
    pub dropped: Vec<String>,
    /// The new steps, sinks among them, and those that are computed again; each with the origin of its past.
    pub pasts: BTreeMap<StepId, Past>,
    /// The steps that go on with other rows than their queries give, or may do so.
    pub caveats: BTreeMap<StepId, Caveat>,
    /// The steps that keep the plan from starting. Their errors are among the `refusals`.
    pub(super) refused: BTreeMap<StepId, Refusal>,
    /// The views and sinks that will differ from those of a fresh run.
    pub inexact: Vec<InexactOutput>,
    /// The refusal to lose what is `dropped`, unless the user has allowed that.
    pub(super) refusal_of_losses: Option<Error>,
    /// The other reasons why the plan may not run.
    pub(super) refusals: Vec<Error>,
    /// The sinks that are filled only if their targets are empty.
    pub(super) empty_targets: BTreeMap<StepId, EmptyTarget>,
    /// The new steps that lack a part of their past.
    pub(super) incomplete: BTreeSet<StepId>,
    /// The steps whose past is what is left in a source.
    pub(super) lossy: BTreeSet<StepId>,
    /// The restored steps and the sinks whose queries have changed since the checkpoint.
    pub edited: BTreeSet<StepId>,
    /// True if `--recompute` has found no results of an earlier query.
    pub(super) recomputes_nothing: bool,
    pub(crate) comparison: Comparison,
    pub(crate) backfill: Backfill,
    /// The tables that have to take a new snapshot.
    pub snapshots: BTreeSet<String>,
    /// The tables that take one if their logs no longer reach back to the checkpoint.
    pub snapshots_after_gap: BTreeSet<String>,
    /// True if the checkpoint is a savepoint, which may be another pipeline's.
    pub restores_savepoint: bool,
    /// The savepoint that an undo has chosen.
    pub savepoint: Option<String>,
    /// The views and sinks that keep results of the definition that the start goes back from. Appended rows do not count.
    pub stay_wrong: BTreeSet<StepId>,
    /// The append-only sinks that keep rows of that definition.
    pub keep_appended_rows: BTreeSet<StepId>,
    /// The sinks whose unpublished records are dropped, because they get their rows in another way.
    pub superseded: BTreeSet<StepId>,
    /// The sinks that still have to publish records of the definition that is undone.
    pub keep_records: BTreeSet<StepId>,
    /// The sources that cannot catch up after all. The decision has to be made again without that.
    pub(crate) conflicts: BTreeSet<StepId>,
}

impl Decision {
    /// What the start does with step `id`.
    pub fn verdict(&self, id: StepId) -> Verdict<'_> {
        if let Some(refusal) = self.refused.get(&id) {
            return Verdict::Refuse(refusal);
        }
        match (self.pasts.get(&id), self.caveats.get(&id)) {
            (Some(past), _) if self.incomplete.contains(&id) => Verdict::FromNow(Some(past)),
            (Some(past @ (Past::Filled { .. } | Past::Reprocessed)), _) => Verdict::Fill(past),
            (Some(past @ (Past::SinceSavepoint(..) | Past::Unpublished | Past::FromRestoredCheckpoint)), _) => {
                Verdict::CatchUp(past)
            }
            (_, None | Some(Caveat::Readdressed(_))) => Verdict::Restore,
            (past, Some(_)) => Verdict::FromNow(past),
        }
    }

    /// A line with the verdict of each step of `plan` that has rows, or is refused.
    pub fn table(&self, plan: &Plan) -> Vec<String> {
        let line = |(id, caption): (StepId, String)| {
            let step = &plan.steps[id];
            let verdict = self.verdict(id);
            let text = match verdict {
                Verdict::Refuse(refusal) => refusal.error(&caption).to_string(),
                Verdict::Restore if !holds_rows(step) && !matches!(step.action, Action::Sink(_)) => return None,
                _ => {
                    let past = self.pasts.get(&id).map(ToString::to_string);
                    let notes = Vec::from_iter(past.into_iter().chain(self.caveats.get(&id).map(ToString::to_string)));
                    format!("{caption} {}", notes.join("; it "))
                }
            };
            Some(format!("{:8} {}", verdict.name(), text.trim_end()))
        };
        describe_steps(plan).into_iter().enumerate().filter_map(line).collect()
    }

    /// Refuses a plan that would lose state, or whose steps cannot get the past that they need.
    pub fn expect_possible(&self) -> Result<()> {
        Error::join(self.refusal_of_losses.iter().chain(&self.refusals).cloned().collect()).map_or(Ok(()), Err)
    }

    pub(crate) fn expect_nothing_lost(&self) -> Result<()> {
        self.refusal_of_losses.clone().map_or(Ok(()), Err)
    }

    /// True if some target is filled only if it is empty.
    pub(crate) fn fills_targets(&self) -> bool {
        !self.empty_targets.is_empty()
    }

    /// Asks the targets that are to be filled, and refuses those that may have their past already. Returns warnings for those that are
    /// filled anyway. The start `is_repeated` if one of the same plan has ended without a checkpoint.
    pub fn check_targets(&self, is_repeated: bool, context: &Context) -> Result<BTreeMap<StepId, String>> {
        let (mut warnings, mut refusals) = (BTreeMap::new(), Vec::new());
        for (id, target) in &self.empty_targets {
            match target.check(is_repeated, context) {
                Ok(warning) => warnings.extend(warning.map(|warning| (*id, warning))),
                Err(error) => refusals.push(error),
            }
        }
        Error::join(refusals).map_or(Ok(warnings), Err)
    }

    /// Leaves `manifest` the states and positions that the run restores. Returns the name of each step's state in its checkpoints.
    pub(crate) fn restore(&self, manifest: &mut Manifest) -> BTreeMap<String, String> {
        self.comparison.drop_former_inputs(manifest);
        let names = state_names(manifest, &self.matches);
        retain_taken(manifest, &self.matches);
        names
    }

    /// Logs the decision. A restart of the same definition repeats no warning.
    pub(crate) fn report(&self, plan: &Plan, manifest: &Manifest) {
        let captions = describe_steps(plan);
        // an edit that the fingerprint does not cover shows in the lineages
        let is_changed = !self.comparison.is_same_plan || !self.edited.is_empty();
        for Match { step, verdict, .. } in self.matches.iter().filter(|_| is_changed) {
            let planned = plan.steps.iter().position(|planned| planned.name == *step).map(|id| &captions[id]);
            let (effect, of) = match verdict {
                Fit::Kept => ("kept", planned),
                Fit::New => ("new", planned),
                Fit::Changed => ("dropped: the step has changed", planned),
                Fit::Dropped => (
                    "dropped: the pipeline has no such step any more",
                    manifest.lineages.get(step).map(|stored| &stored.caption).filter(|caption| !caption.is_empty()),
                ),
            };
            info!(step, "state {effect}{}", of.map(|caption| format!(" ({caption})")).unwrap_or_default());
        }
        for (id, past) in &self.pasts {
            if self.incomplete.contains(id) || self.lossy.contains(id) {
                warn!(step = plan.steps[*id].name, "{} {past}", captions[*id]);
            } else {
                info!(step = plan.steps[*id].name, "{} {past}", captions[*id]);
            }
        }
        if self.recomputes_nothing {
            warn!(
                "--recompute has corrected nothing, because no query has outdated results; to write all rows of a keyed sink again, pass \
                 --refill TABLE"
            );
        }
        for (id, rows) in self.caveats.iter().filter(|_| is_changed) {
            warn!(step = plan.steps[*id].name, "{} {rows}", captions[*id]);
        }
        for (id, columns) in self.backfill.null_columns.iter().filter(|_| is_changed) {
            warn!(
                step = plan.steps[*id].name,
                columns = Vec::from_iter(columns.iter().map(String::as_str)).join(", "),
                "the stored rows of {} lack these columns: they are NULL if no query has read them before, or else have their former values",
                captions[*id]
            );
        }
        self.comparison.report(manifest, plan, &self.dropped);
        debug!("the verdicts of this start:\n{}", self.table(plan).join("\n"));
    }
}

/// Removes the state that no step of `matches` takes from `manifest`.
fn retain_taken(manifest: &mut Manifest, matches: &[Match]) {
    manifest.steps.retain(|state| matches.iter().any(|matched| matched.takes.as_ref() == Some(&state.name)));
    manifest.spilled.retain(|spilled| manifest.steps.iter().any(|state| state.name == spilled.step));
}

/// For each step of `matches`, the name that checkpoints will use for its state. A step that takes over existing state keeps
/// that state's name. Any other gets a name that no state in `manifest` has, because objects contain dropped state until they
/// are folded.
pub fn state_names(manifest: &Manifest, matches: &[Match]) -> BTreeMap<String, String> {
    let sections = manifest.state.iter().flat_map(|object| &object.sections);
    let states = sections.filter(|section| section.kind == SectionKind::State).map(|section| &section.step);
    let mut taken: BTreeSet<String> = states.chain(manifest.steps.iter().map(|state| &state.name)).cloned().collect();
    let mut names = BTreeMap::new();
    for Match { step, takes, verdict, .. } in matches.iter().filter(|matched| matched.verdict != Fit::Dropped) {
        debug_assert_eq!(takes.is_some(), *verdict == Fit::Kept);
        let free = || {
            let numbered = (2..).map(|number| format!("{step} #{number}"));
            std::iter::once(step.clone()).chain(numbered).find(|name| !taken.contains(name))
        };
        let name = takes.clone().or_else(free).expect("there are fewer states than numbers");
        taken.insert(name.clone());
        names.insert(step.clone(), name);
    }
    names
}
