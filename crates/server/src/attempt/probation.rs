//! Decides whether a version that has failed permanently is rolled back by itself, or whether its error advises a rollback (ADR 75).
//!
//! ```text
//! first attempt ─ first checkpoint ─── probation ───┬─ every sink has taken rows ─┬─ a failure is left to the user
//!                                                   └─ ten minutes have passed ───┘
//! ```

use crate::cluster::record::{Definition, Ended, FirstStart, Name, Outcome};
use crate::cluster::state::{Attempt, Pipeline};
use crate::definition::upgrade::DryRun;
use crate::model::outputs::{Effect, OutputKind};
use crate::node::Server;
use crate::problem::Problem;
use highwater_checkpoint::probation::has_passed_since;
use highwater_core::error::{Cause, Result};
use highwater_core::time::{Epoch, Micros};
use highwater_start::captions::describe_table;

/// The longest probation, from the first attempt of a version.
const PROBATION: Micros = 10 * 60 * 1_000_000;

/// The time after a change in which it is a likely cause of a failure.
const RECENT_CHANGE: Micros = 24 * 60 * 60 * 1_000_000;

impl Server {
    /// Completes the `end` of the newest attempt of `pipeline`, if that is a permanent failure which the version before might not have.
    pub(super) fn with_way_back(&self, name: &Name, pipeline: &Pipeline, mut end: Ended) -> Ended {
        let is_final = end.how == Outcome::Failed && !end.restart;
        // A change without a checkpoint is rolled back in any case, and has nothing to undo.
        let is_pending = pipeline.pending_upgrade(end.checkpoint).is_some_and(|upgrade| upgrade.previous.is_some());
        let Some((first, earlier)) = last_change(pipeline).filter(|_| is_final && !is_pending) else { return end };
        let age = self.clock.wall() - first.at;
        let Some(error) = end.error.as_mut().filter(|_| age < RECENT_CHANGE) else { return end };
        // A version inherits the records that its predecessor has not published, and a correction of the query does not replace them.
        let inherited = refused_checkpoint(error).filter(|refused| Some(*refused) <= first.checkpoint);
        let (suspect, earlier) = match inherited.map(|refused| change_before(pipeline, refused)) {
            Some(Some(versions)) => versions,
            Some(None) => return end,
            None => (first.version, earlier),
        };
        let undo = match self.preview_undo(name, earlier) {
            Ok(undo) if undo.refusal.is_none() => undo,
            Ok(_) => return end,
            Err(error) => {
                tracing::warn!(
                    pipeline = name.as_str(),
                    "cannot tell whether version {earlier} could undo the change: {error}"
                );
                return end;
            }
        };
        // The earlier version would fail on the same records.
        if refused_checkpoint(error).is_some()
            && error.sink.as_ref().is_some_and(|sink| undo.keep_records.contains(&describe_table(sink)))
        {
            return end;
        }

        if suspect < first.version {
            let advice = format!(
                "these records are from version {suspect}, so before you submit its correction, run `highwater rollback {name} --to {earlier}`"
            );
            advise_first(error, advice, &undo);
            return end;
        }
        end.is_undone =
            undo.stay_wrong.is_empty() && age < PROBATION && is_on_probation(name, pipeline, first, earlier);
        if end.is_undone {
            explain_rollback(error, &undo);
        } else {
            advise_first(error, format!("if version {suspect} is the cause, run `highwater rollback {name}`"), &undo);
        }
        end
    }

    /// What would happen if the `earlier` version of pipeline `name` undid the later ones.
    fn preview_undo(&self, name: &Name, earlier: u64) -> Result<DryRun> {
        let (definition, draft) = self.submitted(name, Some(earlier))?;
        let broker = definition.embedded_broker.then(|| self.embedded_broker()).transpose()?;
        let options = FirstStart { undo: true, ..FirstStart::default() };
        self.compare(&draft.placed(name, &definition), &options, false, broker.as_deref())
    }
}

/// Adapts the `error` of a version to its automatic `undo`.
fn explain_rollback(error: &mut Problem, undo: &DryRun) {
    let outdated =
        undo.effects.iter().filter(|output| output.effect == Effect::Outdated && output.kind == OutputKind::Table);
    error
        .detail
        .extend(outdated.filter_map(|output| Some(format!("; table \"{}\" {}", output.name, output.notes.last()?))));

    // The flags of a start are of no use for a version that no longer runs.
    let remedies = error.help.iter().flat_map(|help| help.split("; or ")).filter(|remedy| !remedy.contains("--"));
    error.help = Some(Vec::from_iter(remedies).join("; or ")).filter(|help| !help.is_empty());
}

/// Puts `help`, which advises `undo`, first among the remedies for `error`.
fn advise_first(error: &mut Problem, mut help: String, undo: &DryRun) {
    if !undo.stay_wrong.is_empty() {
        help += &format!(", which may not correct {}", undo.stay_wrong.join(", "));
    }
    help.extend(error.help.iter().map(|others| format!("; or {others}")));
    error.help = Some(help);
}

/// The older version that ran last, to which a rollback returns, and the first attempt since then of the version that `pipeline` runs.
fn last_change(pipeline: &Pipeline) -> Option<(&Attempt, u64)> {
    let version = pipeline.last()?.version;
    let before = pipeline.attempts.iter().rposition(|attempt| attempt.version < version)?;
    let first = pipeline.attempts.iter().skip(before).find(|attempt| attempt.version == version)?;
    Some((first, pipeline.attempts[before].version))
}

/// The checkpoint whose records a target has refused, if `error` is about that.
fn refused_checkpoint(error: &Problem) -> Option<Epoch> {
    let Cause::RefusedRecords { checkpoint } = error.cause? else { return None };
    Some(checkpoint)
}

/// The version that has committed `checkpoint`, and the older one that ran before it.
fn change_before(pipeline: &Pipeline, checkpoint: Epoch) -> Option<(u64, u64)> {
    let mut attempts = pipeline.attempts.iter().rev().skip_while(|attempt| attempt.checkpoint >= Some(checkpoint));
    let version = attempts.next()?.version;
    Some((version, attempts.find(|attempt| attempt.version < version)?.version))
}

/// True unless a run has passed its probation since the attempt `first`, or a user has taken the matter in hand.
fn is_on_probation(name: &Name, pipeline: &Pipeline, first: &Attempt, earlier: u64) -> bool {
    let Some(recorded) =
        pipeline.spec.as_ref().filter(|recorded| pipeline.last().is_some_and(|last| last.spec == recorded.record))
    else {
        return false;
    };
    let previous = recorded.spec.upgrade.and_then(|upgrade| upgrade.previous);
    let has_passed = |definition| has_passed_since(&Definition::open_store(definition, name)?, first.checkpoint);
    previous.is_some_and(|previous| previous.version == earlier)
        && pipeline.definition(first.version).is_some_and(|definition| matches!(has_passed(definition), Ok(false)))
}
