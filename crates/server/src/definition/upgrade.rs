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
use highwater_plan::Plan;
use highwater_runtime::checkpointing::upgrade::Comparison;
use serde::{Deserialize, Serialize};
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
    /// The error that the submission would get; null if it would be taken
    pub refusal: Option<Problem>,
}

impl DryRun {
    /// Compares `plan` with the checkpoint that it would restore.
    pub fn new(plan: &Plan, manifest: &Manifest, context: &Context) -> Result<DryRun> {
        let comparison = Comparison::new(manifest, plan, context)?;
        let steps = |verdicts: &[Verdict]| {
            let matches = comparison.matches.iter().filter(|matched| verdicts.contains(&matched.verdict));
            matches.map(|Match { step, .. }| format!("step \"{step}\"")).collect()
        };
        Ok(DryRun {
            name: plan.settings.name.clone(),
            checkpoint: Some(manifest.epoch),
            kept: steps(&[Verdict::Kept]),
            new: steps(&[Verdict::New, Verdict::Changed]),
            refusal: comparison.expect_nothing_dropped().err().as_ref().map(Problem::of),
            dropped: comparison.dropped,
        })
    }

    /// The effect if all state is rebuilt from the input.
    pub(crate) fn reprocessed(mut self) -> DryRun {
        self.dropped.extend_from_slice(&self.kept);
        self.new.append(&mut self.kept);
        DryRun { refusal: None, ..self }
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
