//! Whether a step's output is computed again after a restore.

use super::Properties;
use crate::{Action, PresentEpochs, Step, is_volatile};

/// The part of a step in collections, whose results are not stored in checkpoints.
#[derive(Debug, PartialEq, Eq)]
pub struct Recovery {
    /// True if collections compute the output: after a restore it is computed again, not read from a checkpoint.
    pub is_recomputed: bool,
    /// True if all rows are computed again, not only those that can still find a match.
    pub is_fully_recomputed: bool,
    /// True if the step is part of a recursion: it depends on the rows of a round.
    pub is_in_recursion: bool,
}

impl Recovery {
    pub(super) fn derive(step: &Step, inputs: &[&Properties]) -> Self {
        let is_recomputed = match &step.action {
            Action::CollectionInput(_) | Action::Round => true,
            // where some inputs are not computed again, the next step with state has to keep the rows of all of them
            Action::Union => inputs.iter().all(|input| input.recovery.is_recomputed),
            // random values would come out differently
            Action::Transform(stages) => inputs[0].recovery.is_recomputed && !stages.iter().any(is_volatile),
            action => action.over_collections(),
        };
        let is_fully_recomputed = match &step.action {
            Action::CollectionInput(spec) => matches!(spec.presence, PresentEpochs::Before | PresentEpochs::WhileOpen),
            Action::Round => true,
            _ => is_recomputed && inputs.iter().all(|input| input.recovery.is_fully_recomputed),
        };
        let is_in_recursion = match step.action {
            Action::Round => true,
            Action::Recurse { .. } => false,
            _ => inputs.iter().any(|input| input.recovery.is_in_recursion),
        };
        Recovery { is_recomputed, is_fully_recomputed, is_in_recursion }
    }
}
