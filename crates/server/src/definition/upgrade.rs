//! Changes of a pipeline that has state.
//!
//! ```text
//! dry run ─▶ stop with a checkpoint ─▶ savepoint ─▶ new deployment ─┬▶ first checkpoint: the change is final
//!    └▶ refused: the pipeline runs on                               └▶ fails before it: the previous deployment goes on
//! ```
//! A rollback has nothing to undo in tables that are written exactly once: nothing is published before a checkpoint.

use crate::api::problem::Problem;
use crate::cluster::record::{Spec, Upgrade};
use crate::cluster::state::Pipeline;
use highwater_checkpoint::decide::{Match, Verdict};
use highwater_checkpoint::manifest::Manifest;
use highwater_connector::Context;
use highwater_core::error::Result;
use highwater_core::time::Epoch;
use highwater_plan::{Caption, Plan, StepId};
use highwater_runtime::backfill::{BackfillOptions, Decision};
use highwater_runtime::checkpointing::upgrade::Comparison;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// The effect that a submission would have on a pipeline's state
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct DryRun {
    /// Name of the pipeline
    pub name: String,
    /// Epoch of the checkpoint or savepoint that was compared; null if there is none
    pub checkpoint: Option<Epoch>,
    /// Steps that keep their state
    pub kept: Vec<String>,
    /// Steps that begin without state
    pub new: Vec<String>,
    /// State that is lost: of steps, and positions of tables
    pub dropped: Vec<String>,
    /// For each new step or sink, and each that is computed again: where its past comes from
    #[serde(default)]
    pub pasts: BTreeMap<String, String>,
    /// The steps and sinks that go on with rows of an older query, each with what can be done about it
    #[serde(default)]
    pub outdated: BTreeMap<String, String>,
    /// For each step above that the new definition has: its clause, and the views and tables that it is for
    #[serde(default)]
    pub captions: BTreeMap<String, String>,
    /// The error that the submission would get; null if it would be taken
    pub refusal: Option<Problem>,
}

impl DryRun {
    /// Compares `plan` with the checkpoint that it would restore.
    pub fn new(plan: &Plan, manifest: &Manifest, options: BackfillOptions, context: &Context) -> Result<DryRun> {
        let comparison = Comparison::new(manifest, plan, context)?;
        let mut decision = Decision::new(manifest, plan, &comparison, options, context)?;
        let mut matches = comparison.matches.clone();
        decision.apply(plan, manifest, &mut matches);
        let of_past = decision.expect_possible().and_then(|()| decision.check_targets(false, context));
        decision.outdated.extend(of_past.clone().unwrap_or_default());
        let named = |step: &str| format!("step \"{step}\"");
        let steps = |verdicts: &[Verdict]| {
            let matches = matches.iter().filter(|matched| verdicts.contains(&matched.verdict));
            matches.map(|Match { step, .. }| named(step)).collect()
        };
        let by_name = |texts: &BTreeMap<StepId, String>| {
            texts.iter().map(|(id, text)| (named(&plan.steps[*id].name), text.clone())).collect()
        };
        let is_listed = |id: &StepId, name: &str| {
            matches.iter().any(|matched| matched.step == name)
                || decision.pasts.contains_key(id)
                || decision.outdated.contains_key(id)
        };
        let listed = (0..).zip(plan.captions()).filter(|(id, _)| is_listed(id, &plan.steps[*id].name));
        let captions =
            listed.map(|(id, Caption { clause, relations })| (id, format!("{}: {clause}", relations.join(", "))));
        let of_state = comparison.expect_nothing_dropped().err().filter(|_| !options.drop_state);
        Ok(DryRun {
            name: plan.settings.name.clone(),
            checkpoint: Some(manifest.epoch),
            kept: steps(&[Verdict::Kept]),
            new: steps(&[Verdict::New, Verdict::Changed]),
            pasts: by_name(&decision.pasts),
            outdated: by_name(&decision.outdated),
            captions: by_name(&captions.collect()),
            refusal: of_state.or(of_past.err()).as_ref().map(Problem::of),
            dropped: comparison.dropped,
        })
    }

    /// The effect if all state is rebuilt from the input.
    pub(crate) fn reprocessed(mut self) -> DryRun {
        self.dropped.extend_from_slice(&self.kept);
        self.new.append(&mut self.kept);
        DryRun { refusal: None, pasts: BTreeMap::new(), outdated: BTreeMap::new(), ..self }
    }
}

/// The upgrade options for replacing the desired state of `pipeline` by `spec`. `checkpoint` is its newest one. None if
/// it has no state, or if nothing changes.
pub(crate) fn upgrade_options(
    pipeline: &Pipeline,
    spec: &Spec,
    checkpoint: Option<Epoch>,
    savepoint: bool,
) -> Option<Upgrade> {
    let before = &checkpoint.and(pipeline.spec.as_ref())?.spec;
    let previous = match pipeline.pending_upgrade(checkpoint) {
        // a deployment without a checkpoint is not a rollback target
        Some(pending) => pending.previous,
        None if before.deployment() == spec.deployment() && before.first_start == spec.first_start => return None,
        None => pipeline.is_due().then(|| before.deployment()),
    };
    Some(Upgrade { savepoint, previous })
}
